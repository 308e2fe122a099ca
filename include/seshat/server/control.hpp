// SPDX-License-Identifier: Apache-2.0
// seshat/server/control.hpp - what local commands get: the request, its client, and the server.
//
//   LocalCall ──> Session          what the node remembers about the client of one connection
//             ──> ServerControl    what all clients share, and what a command can ask of the server
//
// server/redis_server.hpp implements ServerControl, tests replace it.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_CONTROL_HPP
#define SESHAT_SERVER_CONTROL_HPP

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/log.hpp"
#include "seshat/base/text.hpp"
#include "seshat/cluster/raft_events.hpp"
#include "seshat/cluster/topology.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/permissions.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/kv/transaction.hpp"
#include "seshat/kv/users.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/access.hpp"
#include "seshat/server/request_traces.hpp"
#include "seshat/server/slow_log.hpp"
#include "seshat/server/stats.hpp"
#include "seshat/server/subscriptions.hpp"
#include "seshat/server/tracking.hpp"

namespace seshat {

struct Session {
  std::uint64_t id = 0;
  std::string address;        // host:port of the client
  std::string local_address;  // host:port it connected to
  std::string name;           // CLIENT SETNAME
  std::string lib_name;       // CLIENT SETINFO
  std::string lib_version;
  resp::Protocol protocol = resp::Protocol::kResp2;
  std::uint32_t database = 0;            // SELECT
  std::uint32_t databases = kDatabases;  // how many it may select (client.databases)
  bool read_only = false;                // READONLY
  bool follows_moved = false;            // CLUSTER SLOTS, SHARDS or NODES: it knows several nodes
  bool is_forwarded = false;             // SESHAT.FORWARD
  std::uint64_t written_groups = 0;      // a bit for each group, for WAIT
  bool ends_when_unknown = false;        // client.on_unknown_outcome = "disconnect"
  TransactionQueue transaction;          // MULTI and WATCH
  bool close_after_reply = false;        // QUIT
  bool awaits_exit = false;              // SHUTDOWN
  std::uint64_t connected_at_ms = 0;     // by ServerControl::now_ms()
  std::uint64_t last_active_ms = 0;
  std::uint64_t told_masters_ms = 0;       // when it last asked for the slots
  std::string_view last_command = "NULL";  // a name from the table of commands
  std::string user{acl::kDefaultUser};
  std::uint64_t user_id = 0;                       // Account::id
  std::shared_ptr<const Permissions> permissions;  // of the user; null: it may do everything
  bool authenticated = true;                       // the password was right, or none is needed
  bool gave_password = false;                      // the password was right
  bool is_monitor = false;                         // MONITOR
  bool is_blocked = false;                         // BLPOP and others wait for keys
  bool no_evict = false;                           // CLIENT NO-EVICT, which has no effect
  bool no_touch = false;                           // CLIENT NO-TOUCH
  bool replies_off = false;                        // CLIENT REPLY OFF
  bool skips_reply = false;                        // CLIENT REPLY SKIP came before this request
  bool skips_next_reply = false;                   // this request is CLIENT REPLY SKIP
  std::uint64_t next_trace = 0;  // SESHAT.TRACE NEXT: the id of the next request's trace
  Traced traced;                 // the request that is being executed
  bool by_tls = false;           // so that redirections name ports for TLS
  bool wants_only_dump = false;  // REPLCONF rdb-only 1
  Subscriber subscriber;         // SUBSCRIBE, PSUBSCRIBE and SSUBSCRIBE
  bool may_subscribe = true;     // false: nobody would read the messages
  ClientTracking tracking;       // CLIENT TRACKING

  // After MULTI, most commands are queued instead of executed.
  [[nodiscard]] bool queues(const Command& command) const {
    return transaction.active() && !command.has(kRunsInMulti);
  }
  [[nodiscard]] bool is_muted() const { return replies_off || skips_reply; }
  // In RESP2, a client could not tell messages from replies. So it may only send commands about its
  // subscriptions, PING, QUIT and RESET.
  [[nodiscard]] bool only_listens() const {
    return subscriber.has_any() && protocol == resp::Protocol::kResp2;
  }
};

class ServerControl {
 public:
  virtual ~ServerControl() = default;

  // ---- What clients share
  AccessControl access;
  ServerStats stats;
  RequestTraces traces;
  Monitor monitor;
  Subscriptions subscriptions;
  TrackedKeys tracked_keys;             // that clients cache
  MasterChanges master_changes;         // for clients of Redis Sentinel
  const Logger* clients_log = nullptr;  // for note_limit() and audit()
  // The names of the one master, for SENTINEL MASTERS; separated by commas.
  std::string master_names = "mymaster";
  // See client.mode.
  bool hides_cluster = false;
  // Whether a client is told that this is a standalone server. Tools that find a cluster use only
  // database 0.
  [[nodiscard]] bool seems_standalone(const Session& session) const {
    return hides_cluster && !session.follows_moved;
  }
  // This node stops after the requests under way have been answered.
  bool is_shutting_down = false;

  // ---- The cluster
  [[nodiscard]] virtual Topology topology() const = 0;
  [[nodiscard]] virtual ClusterStatus cluster_status() const = 0;
  [[nodiscard]] virtual const RoutingTable& routing() const {
    return shared_default<RoutingTable>();
  }
  [[nodiscard]] virtual ShardUsage usage_of(GroupId /*shard*/) const { return {}; }
  // How many other voters are known to have every committed entry on disk; nullopt: this node does
  // not lead.
  [[nodiscard]] virtual std::optional<std::size_t> caught_up_replicas(GroupId group) const = 0;

  // ---- This node
  // Appends "key:value\r\n" lines of a section of INFO; `section` is one of kInfoSections.
  virtual void append_info(std::string_view section, std::string& out) const = 0;
  [[nodiscard]] virtual std::uint64_t now_ms() const = 0;
  [[nodiscard]] virtual std::uint64_t now_us() const = 0;   // monotonic, to measure durations
  [[nodiscard]] virtual std::uint64_t wall_us() const = 0;  // since 1970
  // The names and values that CONFIG GET shows.
  [[nodiscard]] virtual std::vector<std::pair<std::string, std::string>> settings() const = 0;
  // CONFIG SET: changes all of these settings, or none and returns the error text.
  [[nodiscard]] virtual std::optional<std::string> change_settings(
      std::span<const std::string_view> names_and_values) = 0;
  // ACL LOAD: reads client.acl_file again. Returns an error text if nothing was changed.
  [[nodiscard]] virtual std::optional<std::string> load_users() {
    return "ERR This node has no client.acl_file. Other users need no file: the cluster stores "
           "them";
  }
  // Takes the settings that never change. `logger` must outlive all requests.
  void set_up(const Config::Client& settings, const Logger& logger) {
    clients_log = &logger;
    master_names = settings.master_names;
    hides_cluster =
        settings.on_follower == Config::OnFollower::kAuto && settings.mode == Config::Mode::kAuto;
    for (const std::string_view name : split(master_names, ", ")) master_changes.add_name(name);
  }
  // Counts and logs an error if a limit has caused it, because many libraries hide such errors.
  void note_limit(const Session& session, std::string_view command, std::string_view error) {
    constexpr std::size_t kLongestErrorBytes = 256;
    for (auto& [setting, count] : stats.limit_refusals) {
      if (error.substr(0, kLongestErrorBytes).find(setting) == error.npos ||
          command == "config|set")
        continue;
      ++count;
      if (clients_log == nullptr) continue;
      clients_log->warn("a limit has refused a request", {{"client", session.address},
                                                          {"name", session.name},
                                                          {"user", session.user},
                                                          {"command", command},
                                                          {"setting", setting}});
    }
  }
  // The same for a client that is disconnected. `limit`: its name for CONFIG SET.
  void note_eviction(const Session& session, std::uint64_t size_bytes, std::string_view limit) {
    if (const auto count = stats.limit_refusals.find(limit); count != stats.limit_refusals.end())
      ++count->second;
    if (clients_log == nullptr) return;
    clients_log->warn("disconnected a client that used too much memory",
                      {{"client", session.address},
                       {"bytes", size_bytes},
                       {"limit", limit},
                       {"last_command", session.last_command}});
  }
  void reset_statistics() {
    stats.reset();
    access.acl_log.reset_counts();
  }
  // Begins a BGSAVE. None may be running, see save_status().
  virtual void begin_save() = 0;
  [[nodiscard]] virtual const SaveStatus& save_status() const = 0;
  // SESHAT.SQL. `done` gets the reply in RESP3, on the event loop, perhaps before this returns.
  virtual void administer_sql(Args /*words*/, const std::function<void(std::string)>& done) {
    done("-ERR this node has no SQL: start it with sql.enabled = true\r\n");
  }
  // See is_shutting_down.
  virtual void shut_down() = 0;

  // ---- Clients
  virtual void for_each_session(const std::function<void(const Session&)>& visit) const = 0;
  // Closes the connections whose session `matches`; that of `self` only after its reply. Returns
  // how many.
  virtual std::size_t kill_sessions(const std::function<bool(const Session&)>& matches,
                                    Session& self) = 0;
  // Ends the wait of a client for keys, as if its timeout had passed, or with an error. False: it
  // does not wait.
  virtual bool unblock(std::uint64_t /*client_id*/, bool /*with_error*/) { return false; }
  // Call this after a pause has begun, changed or ended: requests that wait are tried again.
  virtual void pause_changed() = 0;

  // ---- Publish/subscribe
  // Sends a message to the subscribers of all nodes. Returns how many clients of this node get it.
  virtual std::size_t publish(const PublishedMessage& message) = 0;
  // A script of a client has published in this entry. Later messages follow those.
  virtual void published_in(GroupId /*group*/, Index /*entry*/) {}
  // False: earlier messages still wait (server/message_backlog.hpp). Requests that wait for this
  // are tried again later.
  [[nodiscard]] virtual bool may_publish() const { return true; }
  // Whether the other nodes send their messages to this one. If not, they are asked to, and
  // requests that wait are tried again when they do.
  [[nodiscard]] virtual bool hear_other_nodes() = 0;
  // Sends an RPC to pubsub_commands::answer() on the other nodes. `done` gets the answers that
  // come within a second, perhaps before this returns.
  using Answers = std::vector<std::string>;
  virtual void ask_other_nodes(const std::string& /*rpc*/,
                               const std::function<void(const Answers&)>& done) {
    done({});
  }
};

// All commands, sorted by name (server/commands.hpp).
template <class = void>
[[nodiscard]] CommandTable all_commands();

// Flags that many local commands have.
inline constexpr std::uint32_t kAnytime = kNoScript | kLoading | kStale;
inline constexpr std::uint32_t kAbout = kLoading | kStale | kAboutConnection;
inline constexpr std::uint32_t kOperator = kAdmin | kLoading | kStale;

// An argument, as errors show it.
[[nodiscard]] inline std::string shown(std::string_view argument) {
  return "'" + std::string(argument.substr(0, 128)) + "'";
}

// One request of a local command.
struct LocalCall {
  const Command& command;
  Args args;
  Session& session;
  ServerControl& server;
  std::string& out;  // the reply is appended

  // In the protocol of the session, which HELLO changes before it replies.
  [[nodiscard]] resp::Writer reply() const { return resp::Writer(out, session.protocol); }
  // For a subcommand with too many arguments.
  void refuse_arguments() const {
    reply().error("ERR unknown subcommand or wrong number of arguments for " + shown(args[1]) +
                  ". Try " + to_upper(args[0]) + " HELP.");
  }
};

}  // namespace seshat

#endif  // SESHAT_SERVER_CONTROL_HPP
