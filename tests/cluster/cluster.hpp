// tests/cluster/cluster.hpp - a Seshat cluster of real processes on this machine.
//
//   Cluster cluster;                       starts three empty nodes with the ids 1 to 3
//   const int leader = cluster.leader();   waits for a leader
//   cluster.kill(leader);                  kill -9; also start(node), pause(node), wipe(node), ...
//
//   Cluster growing({.nodes = 1, .spares = 2});  starts node 1, and reserves ports for nodes 2 and 3
//   growing.join(2, 1);                          starts an empty node 2 that joins through node 1
//   growing.leave(1, 2);                         runs `seshat leave 1` at node 2
//
// When a test fails, the logs of its nodes are printed (harness.hpp).
#ifndef SESHAT_TESTS_CLUSTER_CLUSTER_HPP
#define SESHAT_TESTS_CLUSTER_CLUSTER_HPP

#include <algorithm>
#include <cstdint>
#include <filesystem>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <sstream>
#include <stdexcept>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "client.hpp"
#include "process.hpp"

namespace seshat::tests {

// The fields of INFO: name -> value.
using Info = std::map<std::string, std::string>;
[[nodiscard]] Info parse_info(std::string_view text);
[[nodiscard]] std::uint64_t number(const Info& info, const std::string& name);

class Cluster;

// The logs of a test's nodes, to be printed if it fails.
struct TestLogs {
  std::string kept;               // of destroyed clusters
  std::set<const Cluster*> live;  // clusters whose logs can still be read
};
[[nodiscard]] TestLogs& test_logs();

struct ClusterOptions {
  int nodes = 3;   // the founders of the cluster
  int spares = 0;  // further nodes that may join later
  bool started = true;
  std::map<std::string, std::string> settings = {};  // name -> value in TOML
  Process::Variables variables = {};                 // environment of every node
};

class Cluster {
 public:
  explicit Cluster(ClusterOptions options = {});
  ~Cluster();
  Cluster(const Cluster&) = delete;
  Cluster& operator=(const Cluster&) = delete;

  // ---- nodes
  void start(int node);
  void start_all();
  void kill(int node) { process(node).kill_now(); }
  void kill(const std::vector<int>& nodes);  // sends all signals before it waits
  void pause(int node);
  void resume(int node);
  // Sends SIGHUP and waits until the node has read its configuration. Returns false if it has not.
  [[nodiscard]] bool reload(int node);
  // Deletes the data directory. The node must not run.
  void wipe(int node) { std::filesystem::remove_all(data_dir(node)); }
  // For this node only, from its next start.
  void set_variables(int node, Process::Variables variables) {
    own_variables_[node] = std::move(variables);
  }
  // Runs another program instead of $SESHAT_BIN.
  void set_program(int node, std::string program) {
    own_programs_[node] = std::move(program);
    write_text(config_file(node), config_text(node));
  }
  void set_settings(int node, std::map<std::string, std::string> settings) {
    own_settings_[node] = std::move(settings);
    write_text(config_file(node), config_text(node));
  }

  // ---- members
  // Like start(), but with these command line arguments.
  void start_as(int node, std::vector<std::string> arguments);
  // Starts `node` so that it joins the cluster of `member`. The node must not run. It keeps its
  // data directory, so usually wipe() comes first.
  void join(int node, int member);
  // Runs `seshat leave` at the node `at`, and removes `node` from nodes(). The node stops by
  // itself.
  [[nodiscard]] Finished leave(int node, int at, bool force = false);
  // Changes only what nodes() returns.
  void remove_from_nodes(int node) { nodes_.erase(node); }
  void add_to_nodes(int node) { nodes_.insert(node); }
  // Runs a subcommand of the program with --addr for the node `at`.
  enum class Output : std::uint8_t { kAll, kStdout };  // with or without stderr
  [[nodiscard]] Finished admin(int at, std::vector<std::string> arguments,
                               Output output = Output::kAll) const;
  // The members according to `at`: id -> state. Empty if it does not answer.
  [[nodiscard]] std::map<int, std::string> members(int at) const;
  // The nodes in a group's current configuration according to `at`; `as`: voters, outgoing or
  // learners.
  [[nodiscard]] std::set<int> configured(int at, int group, const std::string& as) const;
  // Waits until all running nodes of `ids` agree that `ids` are the voters of every group, and that
  // no change is in progress.
  [[nodiscard]] bool has_members(const std::set<int>& ids, Milliseconds bound = 30s);

  [[nodiscard]] Process& process(int node) { return *processes_.at(node); }
  [[nodiscard]] bool running(int node) const;
  [[nodiscard]] bool was_started(int node) const { return processes_.contains(node); }
  // The current members, as far as the test knows.
  [[nodiscard]] std::vector<int> nodes() const { return {nodes_.begin(), nodes_.end()}; }
  // With the nodes that have not joined yet, or have left.
  [[nodiscard]] std::vector<int> nodes_and_spares() const;
  [[nodiscard]] std::vector<int> others(int node) const;  // all except this one
  [[nodiscard]] int node_at(Port port) const;

  // ---- addresses and files ----------------------------------------------------------------------
  [[nodiscard]] Port port(int node) const { return client_ports_.at(node).number(); }
  [[nodiscard]] std::vector<Port> ports() const;  // of nodes_and_spares()
  [[nodiscard]] Port peer_port(int node) const { return peer_ports_.at(node).number(); }
  [[nodiscard]] std::string client_addr(int node) const {
    return hosts::ip(node) + ":" + std::to_string(port(node));
  }
  [[nodiscard]] std::string peer_addr(int node) const {
    return hosts::name(node) + ":" + std::to_string(peer_port(node));
  }
  [[nodiscard]] std::filesystem::path data_dir(int node) const { return file(node, "data"); }
  [[nodiscard]] std::filesystem::path config_file(int node) const { return file(node, "toml"); }
  [[nodiscard]] std::string log(int node) const { return read_text(file(node, "log")); }
  [[nodiscard]] std::string all_logs() const;  // the end of each log, with a heading
  [[nodiscard]] const std::filesystem::path& dir() const { return dir_.path(); }

  // ---- requests ---------------------------------------------------------------------------------
  // Waits until a node that was started a moment ago accepts connections.
  [[nodiscard]] Client client(int node) const;
  [[nodiscard]] ClusterClient cluster_client(Milliseconds timeout = 15s) const {
    return ClusterClient(ports(), timeout);
  }
  // Returns nullopt if the node does not answer.
  [[nodiscard]] std::optional<Info> info(int node, const std::string& section) const;
  // One number of info(). Throws if the node does not answer.
  [[nodiscard]] std::uint64_t figure(int node, const std::string& section,
                                     const std::string& name) const;

  // ---- waiting
  // The leader of the data group. If several nodes claim to lead, the one with the highest term.
  [[nodiscard]] int leader(Milliseconds bound = 30s);
  [[nodiscard]] std::optional<int> leader_now();
  // Waits for a leader other than `old`.
  [[nodiscard]] int leader_after(int old, Milliseconds bound = 30s);
  [[nodiscard]] std::vector<int> followers() { return others(leader()); }
  // Waits until every running node has applied everything in the leader's log.
  [[nodiscard]] bool caught_up(Milliseconds bound = 20s);
  // Like caught_up(). Also waits until every running node knows the members of the cluster. Before
  // that, a node that lost its data could not be refused.
  [[nodiscard]] bool settled(Milliseconds bound = 20s);
  // INFO raft of each node, to be printed when one of these functions fails.
  [[nodiscard]] std::string states() const;
  [[nodiscard]] bool log_contains(int node, const std::string& text,
                                  Milliseconds bound = 30s) const;

 private:
  [[nodiscard]] std::filesystem::path file(int node, const std::string& extension) const {
    return dir_.path() / ("node-" + std::to_string(node) + "." + extension);
  }
  [[nodiscard]] std::string config_text(int node) const;

  TemporaryDir dir_;
  ClusterOptions options_;
  std::map<int, ReservedPort> client_ports_;
  std::map<int, ReservedPort> peer_ports_;
  std::map<int, std::string> own_programs_;
  std::map<int, Process::Variables> own_variables_;
  std::map<int, std::map<std::string, std::string>> own_settings_;
  std::map<int, std::unique_ptr<Process>> processes_;
  std::set<int> paused_;
  std::set<int> nodes_;
  std::map<int, int>
      joined_at_;  // node -> the member through which it joined; other nodes are founders
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Info parse_info(std::string_view text) {
  Info info;
  while (!text.empty()) {
    const std::size_t end = std::min(text.find("\r\n"), text.size());
    const std::string_view line = text.substr(0, end);
    text.remove_prefix(std::min(end + 2, text.size()));
    const std::size_t colon = line.find(':');
    if (colon == std::string_view::npos) continue;
    info[std::string(line.substr(0, colon))] = line.substr(colon + 1);
  }
  return info;
}

inline std::uint64_t number(const Info& info, const std::string& name) {
  const auto found = info.find(name);
  if (found == info.end()) throw std::runtime_error("INFO has no " + name);
  return std::stoull(found->second);
}

inline Cluster::Cluster(ClusterOptions options) : options_(std::move(options)) {
  for (const int node : nodes_and_spares()) {
    hosts::node_of_port[client_ports_[node].number()] = static_cast<std::uint8_t>(node);
    peer_ports_[node];
  }
  for (int node = 1; node <= options_.nodes; ++node) nodes_.insert(node);
  for (const int node : nodes()) write_text(config_file(node), config_text(node));
  test_logs().live.insert(this);
  if (options_.started) start_all();
}

inline Cluster::~Cluster() {
  kill(nodes_and_spares());
  test_logs().live.erase(this);
  test_logs().kept += all_logs();
}

inline TestLogs& test_logs() {
  static TestLogs keeper;
  return keeper;
}

inline std::string Cluster::all_logs() const {
  constexpr std::size_t kEnd = 16'384;
  std::string logs;
  for (const int node : nodes_and_spares()) {
    const std::string text = log(node);
    if (text.empty()) continue;
    const std::size_t from = text.size() > kEnd ? text.find('\n', text.size() - kEnd) + 1 : 0;
    logs += "---- log of node " + std::to_string(node) + " (" + client_addr(node) + ")" +
            (from != 0 ? ", its end" : "") + "\n" + text.substr(from);
  }
  return logs;
}

// ---- Nodes --------------------------------------------------------------------------------------------

inline std::string Cluster::config_text(int node) const {
  const auto quoted = [](const std::string& text) { return '"' + text + '"'; };
  std::map<std::string, std::string> settings = {
      {"node.id", std::to_string(node)},
      {"node.client_addr", quoted(client_addr(node))},
      {"node.data_dir", quoted(data_dir(node).string())},
      {"limits.min_free_disk_mb", "16"},
  };
  if (peer_ports_.size() > 1) settings["node.internal_addr"] = quoted(peer_addr(node));
  if (hosts::are_used())
    settings.insert({{"cluster.private_network", "true"}, {"client.protected_mode", "false"}});
  // The nodes of all tests would share the default port. Older programs do not know the setting.
  if (!own_programs_.contains(node)) settings["admin.http_addr"] = quoted("");
  std::string members;
  for (int member = 1; member <= options_.nodes; ++member) {
    members += "{id = " + std::to_string(member) + ", addr = " + quoted(peer_addr(member)) + "}, ";
  }
  if (const auto joined = joined_at_.find(node); joined != joined_at_.end()) {
    settings["cluster.join_addr"] = quoted(peer_addr(joined->second));
  } else if (options_.nodes > 1) {
    settings["cluster.initial_members"] = "[" + members + "]";
  }
  for (const auto& [name, value] : options_.settings) settings[name] = value;
  if (const auto own = own_settings_.find(node); own != own_settings_.end()) {
    for (const auto& [name, value] : own->second) settings[name] = value;
  }
  // TOML allows dotted names at the top level, so sections are not needed.
  std::string text;
  for (const auto& [name, value] : settings) text += name + " = " + value + "\n";
  return text;
}

inline void Cluster::start(int node) { start_as(node, {"--config", config_file(node).string()}); }

inline void Cluster::start_as(int node, std::vector<std::string> arguments) {
  Process::Variables variables = options_.variables;
  for (const auto& [name, value] : own_variables_[node]) variables[name] = value;
  const auto own = own_programs_.find(node);
  arguments.insert(arguments.begin(),
                   own != own_programs_.end() ? own->second : required_variable("SESHAT_BIN"));
  if (hosts::are_used()) arguments.insert(arguments.begin(), hosts::enter(node));
  paused_.erase(node);
  processes_[node] = std::make_unique<Process>(arguments, file(node, "log"), variables);
}

inline void Cluster::start_all() {
  for (const int node : nodes()) start(node);
}

inline void Cluster::kill(const std::vector<int>& nodes) {
  std::vector<Process*> victims;
  for (const int node : nodes) {
    if (running(node)) victims.push_back(&process(node));
  }
  for (Process* victim : victims) (void)::kill(victim->pid(), SIGKILL);
  for (Process* victim : victims) victim->kill_now();
}

inline void Cluster::pause(int node) {
  paused_.insert(node);
  process(node).stop();
}

inline bool Cluster::reload(int node) {
  const auto lines = [&] {
    std::size_t count = 0;
    const std::string text = log(node);
    const std::string_view message = "the configuration was reloaded";
    for (auto at = text.find(message); at != std::string::npos; at = text.find(message, at + 1))
      ++count;
    return count;
  };
  const std::size_t before = lines();
  process(node).hang_up();
  return eventually(10s, [&] { return lines() > before; });
}

inline void Cluster::resume(int node) {
  paused_.erase(node);
  process(node).resume();
}

inline bool Cluster::running(int node) const {
  const auto found = processes_.find(node);
  return found != processes_.end() && found->second->running();
}

inline std::vector<int> Cluster::nodes_and_spares() const {
  std::vector<int> nodes;
  for (int node = 1; node <= options_.nodes + options_.spares; ++node) nodes.push_back(node);
  return nodes;
}

inline std::vector<int> Cluster::others(int node) const {
  std::vector<int> others = nodes();
  std::erase(others, node);
  return others;
}

inline int Cluster::node_at(Port port) const {
  for (const int node : nodes_and_spares()) {
    if (this->port(node) == port) return node;
  }
  throw std::runtime_error("no node has port " + std::to_string(port));
}

inline std::vector<Port> Cluster::ports() const {
  std::vector<Port> ports;
  for (const int node : nodes_and_spares()) ports.push_back(port(node));
  return ports;
}

// ---- Members -------------------------------------------------------------------------------------------

inline void Cluster::join(int node, int member) {
  joined_at_[node] = member;
  write_text(config_file(node), config_text(node));
  nodes_.insert(node);
  start(node);
}

inline Finished Cluster::leave(int node, int at, bool force) {
  std::vector<std::string> arguments = {"leave", std::to_string(node)};
  if (force) arguments.emplace_back("--force");
  Finished finished = admin(at, std::move(arguments));
  if (finished.status == ExitStatus{0, 0}) remove_from_nodes(node);
  return finished;
}

inline Finished Cluster::admin(int at, std::vector<std::string> arguments, Output output) const {
  std::vector<std::string> command;
  if (output == Output::kStdout) command = {"/bin/sh", "-c", "exec \"$0\" \"$@\" 2>/dev/null"};
  command.push_back(required_variable("SESHAT_BIN"));
  for (std::string& argument : arguments) command.push_back(std::move(argument));
  command.emplace_back("--addr");
  command.push_back(client_addr(at));
  const hosts::Login login(at);
  return run(command, 90s);
}

inline Client Cluster::client(int node) const {
  const hosts::Login login(node);
  const SteadyClock::time_point deadline = SteadyClock::now() + 10s;
  for (;;) {
    try {
      return Client(port(node));
    } catch (const ConnectionError&) {
      if (!running(node) || SteadyClock::now() > deadline) throw;
    }
    std::this_thread::sleep_for(5ms);
  }
}

inline std::map<int, std::string> Cluster::members(int at) const {
  std::map<int, std::string> members;
  try {
    Client client(port(at), 2s);
    client.send({"SESHAT.MEMBERS"});
    for (const resp::Value& member : client.receive_value().elements) {
      int id = 0;
      std::string state;
      for (std::size_t i = 0; i + 1 < member.elements.size(); i += 2) {
        if (member.elements[i].text == "id") id = static_cast<int>(member.elements[i + 1].integer);
        if (member.elements[i].text == "state") state = member.elements[i + 1].text;
      }
      members[id] = state;
    }
  } catch (const ConnectionError&) {
    members.clear();
  }
  return members;
}

inline std::set<int> Cluster::configured(int at, int group, const std::string& as) const {
  const Info raft = info(at, "raft").value_or(Info{});
  const auto found = raft.find("raft_group_" + std::to_string(group) + "_" + as);
  std::set<int> nodes;
  if (found == raft.end()) return nodes;
  std::istringstream list(found->second);
  for (std::string node; std::getline(list, node, ',');) nodes.insert(std::stoi(node));
  return nodes;
}

inline bool Cluster::has_members(const std::set<int>& ids, Milliseconds bound) {
  const auto agrees = [&](int node) {
    std::set<int> active;
    for (const auto& [id, state] : members(node)) {
      if (state != "active" && state != "removed") return false;
      if (state == "active") active.insert(id);
    }
    bool same = active == ids;
    for (const int group : {0, 1}) {
      same = same && configured(node, group, "voters") == ids &&
             configured(node, group, "outgoing").empty() &&
             configured(node, group, "learners").empty();
    }
    return same;
  };
  return eventually(bound, [&] {
    return std::all_of(ids.begin(), ids.end(),
                       [&](int node) { return !running(node) || agrees(node); });
  });
}

// ---- Requests and waiting -----------------------------------------------------------------------

inline std::optional<Info> Cluster::info(int node, const std::string& section) const {
  try {
    Client client(port(node), 2s);
    return parse_info(client.ask("INFO", section));
  } catch (const ConnectionError&) {
    return std::nullopt;
  }
}

inline std::uint64_t Cluster::figure(int node, const std::string& section,
                                     const std::string& name) const {
  const std::optional<Info> found = info(node, section);
  if (!found) throw std::runtime_error("node " + std::to_string(node) + " does not answer INFO");
  return number(*found, name);
}

inline std::optional<int> Cluster::leader_now() {
  std::optional<int> leader;
  std::uint64_t term = 0;
  for (const int node : nodes()) {
    if (!running(node) || paused_.contains(node)) continue;
    const std::optional<Info> raft = info(node, "raft");
    if (!raft || raft->at("raft_group_1_role") != "leader") continue;
    if (number(*raft, "raft_group_1_term") <= term) continue;
    leader = node;
    term = number(*raft, "raft_group_1_term");
  }
  return leader;
}

inline int Cluster::leader(Milliseconds bound) { return leader_after(0, bound); }

inline int Cluster::leader_after(int old, Milliseconds bound) {
  std::optional<int> leader;
  const bool found = eventually(bound, [&] {
    leader = leader_now();
    return leader && *leader != old;
  });
  if (found) return *leader;
  throw std::runtime_error("no node leads after " + std::to_string(bound.count()) + " ms");
}

// Waits only for entries that the leader has at the beginning: under load, there are always new
// ones.
inline bool Cluster::caught_up(Milliseconds bound) {
  std::string of;  // leader and term
  std::uint64_t wanted = 0;
  return eventually(bound, [&] {
    const std::optional<int> leader = leader_now();
    const std::optional<Info> lead = leader ? info(*leader, "raft") : std::nullopt;
    if (!lead) return false;
    // After a leader change, wait for the entries of the new leader: it may lack uncommitted ones.
    const std::string now = std::to_string(*leader) + " " + lead->at("raft_group_1_term");
    if (now != of) wanted = number(*lead, "raft_group_1_last_index");
    of = now;
    for (const int node : nodes()) {
      if (!running(node) || paused_.contains(node)) continue;
      const std::optional<Info> raft = info(node, "raft");
      if (!raft || number(*raft, "raft_group_1_applied_index") < wanted) return false;
    }
    return true;
  });
}

// The system group has three entries at the beginning: a no-op, the members, and the slots.
inline bool Cluster::settled(Milliseconds bound) {
  return caught_up(bound) && eventually(bound, [this] {
           std::set<std::string> seen;
           for (const int node : nodes()) {
             if (!running(node) || paused_.contains(node)) continue;
             const std::optional<Info> raft = info(node, "raft");
             if (!raft || number(*raft, "raft_group_0_applied_index") < 3) return false;
             seen.insert(raft->at("raft_group_0_applied_index"));
             seen.insert(raft->at("raft_group_0_last_index"));
           }
           return seen.size() == 1;
         });
}

inline std::string Cluster::states() const {
  std::string text;
  for (const int node : nodes()) {
    text += "node " + std::to_string(node) + ":";
    for (const auto& [name, value] : info(node, "raft").value_or(Info{{"silent", ""}})) {
      text += " " + name + "=" + value;
    }
    text += "\n";
  }
  return text;
}

inline bool Cluster::log_contains(int node, const std::string& text, Milliseconds bound) const {
  return eventually(bound, [&] { return log(node).find(text) != std::string::npos; });
}

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_CLUSTER_CLUSTER_HPP
