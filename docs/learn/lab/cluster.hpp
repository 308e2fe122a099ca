// cluster.hpp - A few Raft nodes in one program, with disks, a network and clocks in memory.
//
//   Cluster cluster({.nodes = 3, .seed = 7});
//   cluster.set(1, "x", "1");                    // a client asks node 1
//   cluster.run_for(300);                        // 300 ms pass, in no time
//
// Each node runs include/seshat/raft.hpp, the same file as a real node. Nothing here waits: time is a
// number, and the next event on the agenda moves it. So the same scene gives the same result, always.
//
// The rules of include/seshat/raft.hpp for its owner are followed in Cluster::carry_out().
#ifndef SESHAT_LEARN_CLUSTER_HPP
#define SESHAT_LEARN_CLUSTER_HPP

#include <algorithm>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <random>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/raft.hpp"

namespace lab {

namespace raft = seshat::raft;
using raft::Index;
using raft::NodeId;
using raft::Term;

// ---- A node -------------------------------------------------------------------------------------

// A key's value, and the log entry that wrote it.
struct Value {
  std::string text;
  Index index;
};
using Data = std::map<std::string, Value>;

// All data up to a position in the log (§7).
struct SavedData {
  raft::Snapshot position;
  Data data;
};

// What a node has after a crash.
struct Disk {
  raft::HardState hard_state;
  std::map<Index, raft::Entry> log;
  SavedData snapshot;
};

// A clock that can be wrong: it runs at `percent` of the right speed.
struct Clock {
  std::uint64_t percent = 100;
  std::uint64_t since_ms = 0;   // when it got this speed, and
  std::uint64_t showed_ms = 0;  // what it showed then

  [[nodiscard]] std::uint64_t at(std::uint64_t now_ms) const {
    return showed_ms + (now_ms - since_ms) * percent / 100;
  }
};

struct Node {
  NodeId id;
  Disk disk;
  Clock clock;
  std::optional<raft::Raft> raft;  // empty while the node is down

  // Lost in a crash:
  std::deque<raft::Write> writing;  // on their way to the disk
  std::uint64_t disk_free_at_ms = 0;
  Data data;  // the state machine of the paper
  Index applied;
  raft::Configuration members;  // after the entry `applied`
  Index members_index;
  std::uint64_t run = 0;  // counts starts: what an earlier run began does not concern this one

  [[nodiscard]] bool is_up() const { return raft.has_value(); }
  [[nodiscard]] bool leads() const { return is_up() && raft->is_leader(); }
};

using Nodes = std::map<NodeId, Node>;

// A client's request. A read has no value.
struct Request {
  enum class State { kWaiting, kAnswered, kRefused, kUnknown };  // kUnknown: its node crashed

  std::uint64_t number = 0;
  NodeId node;
  std::string key;
  std::optional<std::string> value;
  std::uint64_t sent_ms = 0;
  State state = State::kWaiting;
  std::string answer;
  Term term;                        // of the entry that writes the value,
  Index index;                      // and its place; a read: the entry whose value was read
  std::optional<Index> read_after;  // a read is answered when this entry was applied
  bool by_lease = false;

  [[nodiscard]] std::string text() const {
    return value ? "set " + key + " to " + *value : "read " + key;
  }
};

// Receives all events. The text, the checks and the page are made from them.
class Watcher {
 public:
  Watcher() = default;
  Watcher(const Watcher&) = delete;
  Watcher& operator=(const Watcher&) = delete;
  virtual ~Watcher() = default;

  virtual void on_start(const Node&) {}
  virtual void on_crash(const Node&) {}
  virtual void on_change(const Node&) {}  // its Raft may have changed
  virtual void on_apply(const Node&, const raft::Entry&) {}
  virtual void on_send(const Node&, const raft::Message&) {}
  virtual void on_receive(const Node&, const raft::Message&) {}
  virtual void on_lose(const raft::Message&, std::string_view /*why*/) {}
  virtual void on_request(const Request&) {}
  virtual void on_answer(const Request&) {}
  virtual void on_snapshot(const Node&, std::string_view /*what*/, NodeId /*to*/, Index /*last*/) {}
  virtual void on_network(const std::vector<std::vector<NodeId>>& /*sides*/) {}
};

struct Settings {
  std::size_t nodes = 3;
  std::uint64_t seed = 7;  // of election timeouts and everything else that is random
  std::uint64_t message_min_ms = 10;
  std::uint64_t message_max_ms = 10;
  std::uint64_t disk_min_ms = 5;
  std::uint64_t disk_max_ms = 5;
  std::uint64_t lost_percent = 0;  // messages that get lost
  std::uint64_t first_term = 1;
  std::size_t log_limit = 0;  // entries on disk before the log is compacted; 0: never
  bool one_entry_a_message = false;
};

// ---- The cluster --------------------------------------------------------------------------------

class Cluster {
 public:
  // `nodes` must be empty, and must outlive the cluster.
  Cluster(Settings settings, Nodes& nodes, std::vector<Watcher*> watchers);

  [[nodiscard]] std::uint64_t now_ms() const { return now_ms_; }
  [[nodiscard]] const Nodes& nodes() const { return nodes_; }
  [[nodiscard]] const Node* find(NodeId id) const;
  // The leader of the latest term; null if there is none.
  [[nodiscard]] const Node* leader() const;
  [[nodiscard]] const std::deque<Request>& requests() const { return requests_; }
  [[nodiscard]] bool connected(NodeId a, NodeId b) const;

  // Lets time pass until `done` holds. False: it does not hold after `limit_ms`.
  bool run_until(const std::function<bool()>& done, std::uint64_t limit_ms);
  void run_for(std::uint64_t ms) {
    run_until([] { return false; }, ms);
  }

  // ---- clients
  const Request& set(NodeId node, std::string key, std::string value);
  const Request& read(NodeId node, std::string key);

  // ---- faults
  void crash(NodeId node);
  void start(NodeId node);
  // Only nodes on the same side reach each other. No sides: all do.
  void cut(std::vector<std::vector<NodeId>> sides);
  void set_clock_speed(NodeId node, std::uint64_t percent);
  // The election timers of these nodes end now, all at the same moment, before any other. False: a
  // leader keeps one of them from ending.
  bool time_out(const std::set<NodeId>& nodes);
  // Only this node's election timer runs until it leads. False: it does not win within `limit_ms`.
  bool elect(NodeId node, std::uint64_t limit_ms);

  // ---- members (§6)
  // Nodes that do not exist yet start without data.
  raft::ProposeStatus change_members(NodeId leader, const std::vector<NodeId>& voters);

 private:
  static constexpr std::uint64_t kTickMs = 10;
  static constexpr std::uint64_t kSnapshotMs = 50;  // to send one

  [[nodiscard]] raft::Config config_of(NodeId id, std::vector<NodeId> founders) const;
  [[nodiscard]] static raft::Restored restore(const Disk& disk);
  void start(NodeId id, std::vector<NodeId> founders);
  void later(std::uint64_t delay_ms, std::function<void()> action);
  // Runs the action unless the node crashes before.
  void later(std::uint64_t delay_ms, const Node& node, std::function<void(Node&)> action);
  [[nodiscard]] std::uint64_t between(std::uint64_t min, std::uint64_t max);

  void tick(Node& node);
  void carry_out(Node& node);
  void send(const Node& from, const raft::Message& message);
  void receive(const raft::Message& message);
  void write(Node& node, raft::Write write);
  void written(Node& node);
  void apply(Node& node, const raft::Entry& entry);
  void fetch(Node& node, const raft::Fetch& fetch);
  void compact(Node& node);
  void send_snapshot(Node& node, NodeId to);
  void install(Node& node, const SavedData& snapshot);
  // Gives the node's state machine the saved data.
  static void load(Node& node, const SavedData& saved);

  Request& add_request(NodeId node, std::string key, std::optional<std::string> value);
  void answer_reads(Node& node);
  void answer(Request& request, Request::State state, std::string text);

  template <class Event, class... Args>
  void tell(Event event, const Args&... args) {
    for (Watcher* watcher : watchers_) (watcher->*event)(args...);
  }

  Settings settings_;
  std::vector<Watcher*> watchers_;
  std::mt19937_64 random_;
  std::uint64_t now_ms_ = 0;
  std::multimap<std::uint64_t, std::function<void()>> agenda_;  // by time, then in order
  Nodes& nodes_;
  std::vector<NodeId> founders_;
  std::vector<std::vector<NodeId>> sides_;
  std::deque<Request> requests_;
  // While this is true, time passes only for leaders and for these nodes: `elected_`, and those that
  // wait for each other until all their timers run out.
  bool timers_stand_still_ = false;
  std::set<NodeId> waiting_to_time_out_;
  NodeId elected_;
};

// ---- Time ---------------------------------------------------------------------------------------

inline Cluster::Cluster(Settings settings, Nodes& nodes, std::vector<Watcher*> watchers)
    : settings_(settings), watchers_(std::move(watchers)), random_(settings.seed), nodes_(nodes) {
  for (std::uint64_t id = 1; id <= settings.nodes; ++id) founders_.push_back({id});
  for (const NodeId id : founders_) start(id, founders_);
}

inline void Cluster::later(std::uint64_t delay_ms, std::function<void()> action) {
  agenda_.emplace(now_ms_ + delay_ms, std::move(action));
}

inline void Cluster::later(std::uint64_t delay_ms, const Node& node,
                           std::function<void(Node&)> action) {
  later(delay_ms, [this, id = node.id, run = node.run, action = std::move(action)] {
    Node& found = nodes_.at(id);
    if (found.is_up() && found.run == run) action(found);
  });
}

inline std::uint64_t Cluster::between(std::uint64_t min, std::uint64_t max) {
  return min == max ? min : min + random_() % (max - min + 1);
}

inline bool Cluster::run_until(const std::function<bool()>& done, std::uint64_t limit_ms) {
  const std::uint64_t end_ms = now_ms_ + limit_ms;
  while (!done()) {
    if (agenda_.empty() || agenda_.begin()->first > end_ms) {
      now_ms_ = end_ms;
      return done();
    }
    now_ms_ = agenda_.begin()->first;
    const auto action = agenda_.extract(agenda_.begin());
    action.mapped()();
  }
  return true;
}

inline void Cluster::tick(Node& node) {
  const std::uint64_t fast = std::max<std::uint64_t>(node.clock.percent / 100, 1);
  later(std::max<std::uint64_t>(kTickMs / fast, 1), node, [this](Node& again) { tick(again); });
  if (timers_stand_still_ && !node.leads() && node.id != elected_) {
    if (!waiting_to_time_out_.contains(node.id)) return;
    // Would this tick end the timer? A copy tells. Then the node waits for the others.
    raft::Raft copy = *node.raft;
    copy.tick(node.clock.at(now_ms_));
    if (copy.role() != node.raft->role() || copy.current_term() != node.raft->current_term()) {
      waiting_to_time_out_.erase(node.id);
      return;
    }
  }
  node.raft->tick(node.clock.at(now_ms_));
  carry_out(node);
}

inline bool Cluster::time_out(const std::set<NodeId>& nodes) {
  waiting_to_time_out_ = nodes;
  timers_stand_still_ = true;
  const bool done = run_until([&] { return waiting_to_time_out_.empty(); }, 3000);
  timers_stand_still_ = false;
  waiting_to_time_out_.clear();
  if (!done) return false;
  for (const NodeId id : nodes) {
    Node& node = nodes_.at(id);
    node.raft->tick(node.clock.at(now_ms_));
    carry_out(node);
  }
  return true;
}

inline bool Cluster::elect(NodeId id, std::uint64_t limit_ms) {
  timers_stand_still_ = true;
  elected_ = id;
  const bool won = run_until([&] { return nodes_.at(id).leads(); }, limit_ms);
  timers_stand_still_ = false;
  elected_ = {};
  return won;
}

// ---- Starts and crashes -------------------------------------------------------------------------

inline const Node* Cluster::find(NodeId id) const {
  const auto found = nodes_.find(id);
  return found == nodes_.end() ? nullptr : &found->second;
}

inline const Node* Cluster::leader() const {
  const Node* leader = nullptr;
  for (const auto& [id, node] : nodes_) {
    if (!node.leads()) continue;
    if (leader == nullptr || leader->raft->current_term() < node.raft->current_term()) {
      leader = &node;
    }
  }
  return leader;
}

inline raft::Config Cluster::config_of(NodeId id, std::vector<NodeId> founders) const {
  raft::Config config;
  config.id = id;
  config.voters = std::move(founders);
  config.seed = settings_.seed * 100 + id.value;
  config.tick_interval_ms = kTickMs;
  config.break_pre_vote_ties = false;
  if (settings_.one_entry_a_message) config.max_append_size_bytes = 1;
  if (settings_.log_limit != 0) {
    config.applied_tail_size_bytes = 0;
    config.keep_log_for_ms = 2000;
  }
  return config;
}

inline raft::Restored Cluster::restore(const Disk& disk) {
  const raft::Snapshot& snapshot = disk.snapshot.position;
  raft::Restored restored;
  restored.hard_state = disk.hard_state;
  restored.base_index = restored.applied_index = snapshot.last_included_index;
  restored.base_term = snapshot.last_included_term;
  restored.configuration = snapshot.configuration;
  restored.configuration_index = snapshot.configuration_index;
  restored.first_index = disk.log.empty() ? restored.base_index + 1 : disk.log.begin()->first;
  for (const auto& [index, entry] : disk.log) {
    if (index > restored.base_index) restored.entries.push_back(entry);
  }
  return restored;
}

inline void Cluster::start(NodeId id) { start(id, founders_); }

inline void Cluster::start(NodeId id, std::vector<NodeId> founders) {
  Node& node = nodes_[id];
  if (node.is_up()) return;
  node.id = id;
  if (node.run == 0) node.disk.hard_state.term = {settings_.first_term - 1};
  ++node.run;
  load(node, node.disk.snapshot);
  if (node.members_index == Index{}) node.members.voters = founders;
  node.raft.emplace(config_of(id, std::move(founders)), restore(node.disk), node.clock.at(now_ms_));
  tell(&Watcher::on_start, node);
  later(kTickMs, node, [this](Node& again) { tick(again); });
}

inline void Cluster::crash(NodeId id) {
  Node& node = nodes_.at(id);
  if (!node.is_up()) return;
  tell(&Watcher::on_crash, node);
  node.raft.reset();
  node.writing.clear();
  for (Request& request : requests_) {
    if (request.node != id || request.state != Request::State::kWaiting) continue;
    answer(request, Request::State::kUnknown,
           "no answer: node " + std::to_string(id.value) + " crashed before it could answer");
  }
}

inline void Cluster::set_clock_speed(NodeId id, std::uint64_t percent) {
  Clock& clock = nodes_.at(id).clock;
  clock = {percent, now_ms_, clock.at(now_ms_)};
}

// ---- The network --------------------------------------------------------------------------------

inline void Cluster::cut(std::vector<std::vector<NodeId>> sides) {
  sides_ = std::move(sides);
  tell(&Watcher::on_network, sides_);
}

inline bool Cluster::connected(NodeId a, NodeId b) const {
  if (sides_.empty()) return true;
  return std::any_of(sides_.begin(), sides_.end(), [&](const std::vector<NodeId>& side) {
    return std::find(side.begin(), side.end(), a) != side.end() &&
           std::find(side.begin(), side.end(), b) != side.end();
  });
}

inline void Cluster::send(const Node& from, const raft::Message& message) {
  tell(&Watcher::on_send, from, message);
  const std::uint64_t travel_ms = between(settings_.message_min_ms, settings_.message_max_ms);
  const bool lost = settings_.lost_percent != 0 && random_() % 100 < settings_.lost_percent;
  later(travel_ms, [this, message, lost] {
    if (lost) return tell(&Watcher::on_lose, message, std::string_view("random"));
    receive(message);
  });
}

inline void Cluster::receive(const raft::Message& message) {
  if (!connected(message.from, message.to)) {
    return tell(&Watcher::on_lose, message, std::string_view("partition"));
  }
  const auto found = nodes_.find(message.to);
  if (found == nodes_.end() || !found->second.is_up()) {
    return tell(&Watcher::on_lose, message, std::string_view("crash"));
  }
  Node& node = found->second;
  tell(&Watcher::on_receive, node, message);
  node.raft->step(node.clock.at(now_ms_), message);
  carry_out(node);
}

// ---- What Raft asks for -------------------------------------------------------------------------

inline void Cluster::carry_out(Node& node) {
  tell(&Watcher::on_change, node);
  while (node.raft->has_ready()) {
    raft::Ready ready = node.raft->take_ready(node.clock.at(now_ms_));
    tell(&Watcher::on_change, node);
    for (const raft::Message& message : ready.messages) send(node, message);
    if (ready.write) write(node, std::move(*ready.write));
    for (const raft::Entry& entry : ready.committed) apply(node, entry);
    if (!ready.committed.empty()) node.raft->applied(node.clock.at(now_ms_), node.applied);
    for (const raft::ReadResult& result : ready.reads) {
      Request& request = requests_[result.id - 1];
      if (!result.ok) answer(request, Request::State::kRefused, "this node does not lead any more");
      if (result.ok) request.read_after = result.index;
    }
    for (const raft::Fetch& wanted : ready.fetches) fetch(node, wanted);
    for (const NodeId peer : ready.snapshots) send_snapshot(node, peer);
    answer_reads(node);
  }
  compact(node);
}

// A disk does one write after the other.
inline void Cluster::write(Node& node, raft::Write write) {
  node.writing.push_back(std::move(write));
  node.disk_free_at_ms = std::max(node.disk_free_at_ms, now_ms_) +
                         between(settings_.disk_min_ms, settings_.disk_max_ms);
  later(node.disk_free_at_ms - now_ms_, node, [this](Node& same) { written(same); });
}

inline void Cluster::written(Node& node) {
  if (node.writing.empty()) return;  // install() did not wait for it
  const raft::Write write = std::move(node.writing.front());
  node.writing.pop_front();
  if (write.hard_state) node.disk.hard_state = *write.hard_state;
  if (!write.entries.empty()) {
    auto& log = node.disk.log;
    log.erase(log.lower_bound(write.entries.front().index), log.end());
    for (const raft::Entry& entry : write.entries) log.emplace(entry.index, entry);
  }
  node.raft->synced(node.clock.at(now_ms_), write.id);
  carry_out(node);
}

// The data of an entry is "x = 1".
inline void Cluster::apply(Node& node, const raft::Entry& entry) {
  node.applied = entry.index;
  if (entry.configuration) {
    node.members = *entry.configuration;
    node.members_index = entry.index;
  }
  if (entry.data) {
    const std::size_t equals = entry.data->find(" = ");
    node.data[entry.data->substr(0, equals)] = {entry.data->substr(equals + 3), entry.index};
  }
  tell(&Watcher::on_apply, node, entry);
  for (Request& request : requests_) {
    if (request.node != node.id || !request.value || request.index != entry.index) continue;
    if (request.state != Request::State::kWaiting) continue;
    if (request.term == entry.term) {
      answer(request, Request::State::kAnswered, "OK");
    } else {
      answer(request, Request::State::kRefused, "not done: another leader's entry is in its place");
    }
  }
}

inline void Cluster::fetch(Node& node, const raft::Fetch& wanted) {
  later(0, node, [this, wanted](Node& same) {
    const auto& log = same.disk.log;
    std::vector<raft::Entry> entries;
    Term prev_term;
    const auto prev = log.find(wanted.from - 1);
    if (prev != log.end() || wanted.from == Index{1}) {
      if (prev != log.end()) prev_term = prev->second.term;
      for (auto at = log.find(wanted.from); at != log.end() && at->first <= wanted.to; ++at) {
        entries.push_back(at->second);
        if (settings_.one_entry_a_message) break;
      }
    }
    same.raft->fetched(same.clock.at(now_ms_), wanted.peer, prev_term, std::move(entries));
    carry_out(same);
  });
}

// ---- Log compaction (§7) ------------------------------------------------------------------------

inline void Cluster::compact(Node& node) {
  auto& log = node.disk.log;
  if (settings_.log_limit == 0 || log.size() <= settings_.log_limit) return;
  const Index last = std::min(node.raft->compactable_index(), node.applied);
  if (last < log.begin()->first || log.find(node.applied) == log.end()) return;
  node.disk.snapshot = {{node.applied, log.at(node.applied).term, node.members, node.members_index},
                        node.data};
  log.erase(log.begin(), log.upper_bound(last));
  node.raft->compacted(last + 1);
  tell(&Watcher::on_snapshot, node, std::string_view("made"), NodeId{}, last);
}

inline void Cluster::send_snapshot(Node& node, NodeId to) {
  const SavedData& snapshot = node.disk.snapshot;
  const Index last = snapshot.position.last_included_index;
  node.raft->sending_snapshot(to, last);
  tell(&Watcher::on_snapshot, node, std::string_view("sending"), to, last);
  later(kSnapshotMs, node, [this, to, snapshot](Node& leader) {
    const auto found = nodes_.find(to);
    Index installed;
    if (connected(leader.id, to) && found != nodes_.end() && found->second.is_up()) {
      install(found->second, snapshot);
      installed = found->second.applied;
    } else {
      tell(&Watcher::on_snapshot, leader, std::string_view("failed"), to,
           snapshot.position.last_included_index);
    }
    leader.raft->snapshot_ended(leader.clock.at(now_ms_), to, installed);
    carry_out(leader);
  });
}

inline void Cluster::install(Node& node, const SavedData& snapshot) {
  while (!node.writing.empty()) written(node);
  if (!node.raft->begin_install(node.clock.at(now_ms_), snapshot.position)) return;
  carry_out(node);
  while (!node.writing.empty()) written(node);
  node.disk.log.clear();
  node.disk.snapshot = snapshot;
  load(node, snapshot);
  node.raft->installed(node.clock.at(now_ms_));
  tell(&Watcher::on_snapshot, node, std::string_view("installed"), NodeId{}, node.applied);
  carry_out(node);
}

inline void Cluster::load(Node& node, const SavedData& saved) {
  node.data = saved.data;
  node.applied = saved.position.last_included_index;
  node.members = saved.position.configuration;
  node.members_index = saved.position.configuration_index;
}

// ---- Clients ------------------------------------------------------------------------------------

inline Request& Cluster::add_request(NodeId node, std::string key,
                                     std::optional<std::string> value) {
  Request& request = requests_.emplace_back();
  request.number = requests_.size();
  request.node = node;
  request.key = std::move(key);
  request.value = std::move(value);
  request.sent_ms = now_ms_;
  tell(&Watcher::on_request, request);
  return request;
}

inline void Cluster::answer(Request& request, Request::State state, std::string text) {
  request.state = state;
  request.answer = std::move(text);
  tell(&Watcher::on_answer, request);
}

inline const Request& Cluster::set(NodeId id, std::string key, std::string value) {
  Request& request = add_request(id, std::move(key), std::move(value));
  Node& node = nodes_.at(id);
  if (!node.is_up()) {
    answer(request, Request::State::kRefused, "this node is down");
    return request;
  }
  const raft::Proposed proposed =
      node.raft->propose(node.clock.at(now_ms_),
                         std::make_shared<const std::string>(request.key + " = " + *request.value));
  if (proposed.status != raft::ProposeStatus::kAccepted) {
    answer(request, Request::State::kRefused, "this node does not lead");
    return request;
  }
  request.term = proposed.term;
  request.index = proposed.index;
  carry_out(node);
  return request;
}

inline const Request& Cluster::read(NodeId id, std::string key) {
  Request& request = add_request(id, std::move(key), std::nullopt);
  Node& node = nodes_.at(id);
  if (!node.is_up()) {
    answer(request, Request::State::kRefused, "this node is down");
    return request;
  }
  const std::uint64_t clock_ms = node.clock.at(now_ms_);
  request.read_after = node.raft->lease_read(clock_ms);
  request.by_lease = request.read_after.has_value();
  if (!request.by_lease && !node.raft->read(clock_ms, request.number)) {
    answer(request, Request::State::kRefused, "this node does not lead");
    return request;
  }
  answer_reads(node);
  carry_out(node);
  return request;
}

inline void Cluster::answer_reads(Node& node) {
  for (Request& request : requests_) {
    if (request.node != node.id || request.state != Request::State::kWaiting) continue;
    if (!request.read_after || *request.read_after > node.applied) continue;
    const auto found = node.data.find(request.key);
    if (found != node.data.end()) request.index = found->second.index;
    answer(request, Request::State::kAnswered,
           found == node.data.end() ? "nothing" : found->second.text);
  }
}

// ---- Members ------------------------------------------------------------------------------------

inline raft::ProposeStatus Cluster::change_members(NodeId id, const std::vector<NodeId>& voters) {
  for (const NodeId voter : voters) {
    if (!nodes_.contains(voter)) start(voter, {});
  }
  Node& leader = nodes_.at(id);
  const raft::Proposed proposed = leader.raft->change_members(leader.clock.at(now_ms_), voters, {});
  carry_out(leader);
  return proposed.status;
}

}  // namespace lab

#endif  // SESHAT_LEARN_CLUSTER_HPP
