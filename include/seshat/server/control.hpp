// SPDX-License-Identifier: Apache-2.0
// seshat/server/control.hpp - what a local command can access: its request, client and server.
//
// A local command, such as PING or INFO, is one that this node answers by itself, without Raft.
//
//   LocalCall ──> Session          what the node remembers about the client of one connection
//             ──> ServerControl    what all clients share, and what a command can ask of the server
//
// server/redis_server.hpp implements ServerControl. Tests use their own implementation.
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

#include "seshat/add_on.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/process.hpp"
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
#include "seshat/server/requests/script_history.hpp"
#include "seshat/server/slow_log.hpp"
#include "seshat/server/stats.hpp"
#include "seshat/server/subscriptions.hpp"
#include "seshat/server/tracking.hpp"

namespace seshat {

inline constexpr std::string_view kClusterDisabledError =
    "ERR This instance has cluster support disabled";

// The state of one Redis client connection that commands can read and change.
struct Session {
  std::uint64_t id = 0;
  std::string address;        // host:port of the client
  std::string local_address;  // host:port that the client connected to
  std::string name;           // set by CLIENT SETNAME
  std::string lib_name;       // set by CLIENT SETINFO
  std::string lib_version;
  resp::Protocol protocol = resp::Protocol::kResp2;
  std::uint32_t database = 0;                             // set by SELECT
  std::uint32_t database_count = kStandardDatabaseCount;  // the setting client.databases
  bool read_only = false;                                 // set by READONLY
  ClientPort port;                         // the port that the client has connected to
  ServerMode mode = ServerMode::kCluster;  // the kind of server that this port is
  // Whether the node forwards requests to the leader instead of replying with MOVED. At a cluster's
  // port, only SESHAT.FORWARD sets it.
  bool wants_forwarding = false;
  // A bit mask of the Raft groups that this client has written to. WAIT checks these groups.
  std::uint64_t written_groups_mask = 0;
  GroupId last_message_shard;  // where a script has published the client's last message, or 0
  // Whether to disconnect the client when the outcome of a write is unknown. If false, the client
  // gets an error instead. Set by client.on_unknown_outcome.
  bool closes_on_unknown_outcome = false;
  TransactionQueue transaction;    // state of MULTI and WATCH
  bool close_after_reply = false;  // set by QUIT, for example
  bool has_sent_shutdown = false;
  std::uint64_t connected_at_ms = 0;  // ServerControl::now_ms() when the client connected
  std::uint64_t last_active_at_ms = 0;
  std::uint64_t topology_sent_at_ms = 0;        // time of the last CLUSTER SLOTS, SHARDS or NODES
  std::string_view last_command_name = "NULL";  // name of the latest command, for CLIENT LIST
  std::string user{acl::kDefaultUserName};
  // The Account::id of `user`. It tells this user apart from a later one with the same name.
  std::uint64_t user_id = 0;
  std::shared_ptr<const Permissions> permissions;  // null if the user may do everything
  bool may_use_quota_reserve = false;              // see acl::User
  bool authenticated = true;                       // the password was right, or none is needed
  bool has_sent_correct_password = false;          // the client has sent a correct password
  bool is_monitor = false;                         // set by MONITOR
  bool is_blocked = false;                         // the client waits in BLPOP or the like
  bool no_evict = false;                           // CLIENT NO-EVICT, which has no effect
  bool no_touch = false;                           // set by CLIENT NO-TOUCH
  bool are_replies_off = false;                    // set by CLIENT REPLY OFF
  bool skips_current_reply = false;                // CLIENT REPLY SKIP came before this request
  bool skips_next_reply = false;                   // set by CLIENT REPLY SKIP
  std::uint64_t next_trace_id = 0;  // id that SESHAT.TRACE NEXT reserved for the next request, or 0
  TraceHandle current_trace;        // trace of the request that is being executed
  // What the client has said with REPLCONF.
  struct Replica {
    bool wants_rdb_only = false;  // SYNC sends only an RDB file
    std::optional<int> valkey_major_version = {};
    std::optional<std::uint64_t> acknowledged_offset = {};
  } replica = {};
  Subscriber subscriber;      // the client's Pub/Sub subscriptions
  bool can_subscribe = true;  // false for in-process clients, which can't receive messages
  ClientTracking tracking;    // state of CLIENT TRACKING
  struct BufferSizes {
    std::size_t input_bytes = 0;
    std::size_t unsent_bytes = 0;
    std::size_t total_bytes = 0;  // what counts against maxmemory-clients
  } buffer_sizes;                 // for CLIENT LIST

  // Returns whether the client sees one Redis server that is not part of a cluster.
  [[nodiscard]] bool is_standalone() const {
    return mode == ServerMode::kStandalone || mode == ServerMode::kReplicated;
  }
  // Returns whether `command` must fail with kClusterDisabledError.
  [[nodiscard]] bool lacks_cluster_command(const Command& command) const {
    return is_standalone() && command.name.starts_with("cluster");
  }
  [[nodiscard]] bool has_database_limits() const {
    return permissions != nullptr && permissions->has_database_limits();
  }
  // Returns whether the client gets `message` if it has subscribed to it. `pattern` is the pattern that
  // matched, or null if the client has subscribed to the channel itself.
  [[nodiscard]] bool is_in_audience_of(const PublishedMessage& message,
                                       const std::string* pattern) const {
    if (has_database_limits()) {
      const std::optional<std::uint32_t> notified_database = message.notified_database();
      const std::string_view name =
          pattern != nullptr ? std::string_view(*pattern) : message.channel;
      if (notified_database &&
          !permissions->may_get_notifications(*notified_database, name, pattern != nullptr))
        return false;
    }
    return message.tls_filter.value_or(port.uses_tls) == port.uses_tls &&
           (wants_forwarding || !message.skips_cluster_clients);
  }
  // Returns whether `command` must be queued until EXEC. After MULTI, this is true of most
  // commands.
  [[nodiscard]] bool should_queue(const Command& command) const {
    return transaction.is_in_multi() && !command.has_flag(kNotQueuedInMulti);
  }
  // Returns whether CLIENT REPLY OFF or SKIP suppresses the reply to the current request.
  [[nodiscard]] bool is_reply_suppressed() const { return are_replies_off || skips_current_reply; }
  // Returns whether the client is in RESP2 subscribed mode. Such a client can't tell messages from
  // replies, so it may send only subscription commands, PING, QUIT and RESET.
  [[nodiscard]] bool is_resp2_subscriber() const {
    return subscriber.has_subscriptions() && protocol == resp::Protocol::kResp2;
  }
};

// The interface through which commands use the server and the state that all clients share.
class ServerControl {
 public:
  virtual ~ServerControl() = default;

  // ---- What clients share
  AccessControl access;
  ServerStats stats;
  RequestTracer tracer;
  MonitorFeed monitor_feed;
  Subscriptions subscriptions;
  Subscriptions sentinel_subscriptions;  // the clients of the Sentinel port get only its events
  [[nodiscard]] Subscriptions& subscriptions_for(const Session& session) {
    return session.mode == ServerMode::kSentinel ? sentinel_subscriptions : subscriptions;
  }
  TrackedKeys tracked_keys;  // keys that clients cache (CLIENT TRACKING)
  ScriptHistory script_history;
  std::vector<AddOnPart*> add_on_parts;  // of the node and of the server; see find_part()
  // Announces a new leader to Redis Sentinel clients.
  SwitchMasterAnnouncer switch_master_announcer;
  const Logger* client_event_logger = nullptr;  // logs exceeded limits and audited commands
  // The comma-separated names under which SENTINEL MASTERS lists the leader.
  std::string sentinel_master_names = "mymaster";
  // Returns those names, and "dbN" for each database that lives in one of several shards.
  [[nodiscard]] std::vector<std::string> master_names(const Session& session) const {
    std::vector<std::string> names;
    for (const std::string_view name : split(sentinel_master_names, ", ")) names.emplace_back(name);
    for (std::uint32_t i = 1; i < session.database_count; ++i) {
      if (routing().key_scope_in_database(i) == KeyScope::Kind::kDatabase)
        names.push_back("db" + std::to_string(i));
    }
    return names;
  }
  ServerMode main_port_mode = ServerMode::kCluster;  // the setting client.mode
  // Returns the initial state of a connection to `port`.
  [[nodiscard]] Session new_session(ClientPort port = {}) const {
    Session session;
    session.port = port;
    session.mode = main_port_mode;
    if (port.kind == ClientPort::Kind::kCluster) session.mode = ServerMode::kCluster;
    if (port.kind == ClientPort::Kind::kSentinel) session.mode = ServerMode::kSentinel;
    session.wants_forwarding = session.is_standalone();
    return session;
  }
  // Whether shutdown has begun. The node stops once the requests in flight are answered.
  bool is_shutting_down = false;

  // ---- The cluster
  [[nodiscard]] virtual Topology topology() const = 0;
  [[nodiscard]] virtual ClusterStatus cluster_status() const = 0;
  [[nodiscard]] virtual const RoutingTable& routing() const {
    return default_instance<RoutingTable>();
  }
  [[nodiscard]] virtual ShardUsage shard_usage(GroupId /*shard*/) const { return {}; }
  [[nodiscard]] virtual EvictionPolicy eviction_policy(std::uint32_t /*database*/) const {
    return EvictionPolicy::kNoEviction;
  }
  // Returns how many other voters are known to have every committed entry on disk, or nullopt if
  // this node does not lead the group.
  [[nodiscard]] virtual std::optional<std::size_t> caught_up_replica_count(GroupId group) const = 0;

  // ---- This node
  // Appends "key:value\r\n" lines of a section of INFO; `section` is one of kInfoSections.
  // The section "history", which INFO does not offer, is a HistorySummary (cluster/history.hpp).
  virtual void append_info(std::string_view section, std::string& out) const = 0;
  [[nodiscard]] virtual std::uint64_t now_ms() const = 0;
  [[nodiscard]] virtual std::uint64_t now_us() const = 0;        // monotonic, to measure durations
  [[nodiscard]] virtual std::uint64_t unix_time_us() const = 0;  // Unix time
  // Returns the names and values that CONFIG GET shows.
  [[nodiscard]] virtual std::vector<std::pair<std::string, std::string>> settings() const = 0;
  // Applies CONFIG SET atomically. On failure, changes nothing and returns the error text.
  [[nodiscard]] virtual std::optional<std::string> change_settings(
      std::span<const std::string_view> names_and_values) = 0;
  // Calls `done` when all nodes use the notify-keyspace-events of the last change_settings(), or
  // with false after a timeout. The callback may run before this call returns.
  virtual void when_key_event_setting_is_shared(const std::function<void(bool)>& done) {
    done(true);
  }
  // Takes over the value of notify-keyspace-events that the cluster has stored.
  virtual void on_key_event_setting_applied(const std::string& /*letters*/) {}
  // Reloads client.acl_file, for ACL LOAD. On failure, changes nothing and returns the error text.
  [[nodiscard]] virtual std::optional<std::string> reload_acl_file() {
    return "ERR This node has no client.acl_file. Other users need no file: the cluster stores "
           "them";
  }
  // Applies the settings that are fixed at startup. `logger` must outlive all requests.
  void apply_startup_settings(const Config::Client& client_settings, const Logger& logger) {
    client_event_logger = &logger;
    sentinel_master_names = client_settings.master_names;
    main_port_mode = client_settings.mode;
    if (main_port_mode == ServerMode::kReplicated) switch_master_announcer.use_one_master();
    for (const std::string_view name : split(sentinel_master_names, ", "))
      switch_master_announcer.add_master_name(name);
  }
  // Counts and logs a request that exceeded a configured limit. Many client libraries hide such
  // errors, so operators would otherwise miss them. Does nothing unless the text `error` contains
  // the name of such a limit.
  void record_if_limit_error(const Session& session, std::string_view command_name,
                             std::string_view error) {
    constexpr std::size_t kMaxSearchedErrorBytes = 256;
    if (error.substr(0, kMaxSearchedErrorBytes).find(kQuotaError) != error.npos)
      ++stats.quota_refusals_by_database[session.database];
    for (auto& [setting, refusal_count] : stats.refusal_counts_by_limit) {
      if (error.substr(0, kMaxSearchedErrorBytes).find(setting) == error.npos ||
          command_name == "config|set")
        continue;
      ++refusal_count;
      if (client_event_logger == nullptr) continue;
      client_event_logger->warn("a limit has refused a request", {{"client", session.address},
                                                                  {"name", session.name},
                                                                  {"user", session.user},
                                                                  {"command", command_name},
                                                                  {"setting", setting}});
    }
  }
  // Logs that a standalone port has refused CLUSTER, at most once an hour. This is no warning,
  // because many other clients send that command as a probe.
  void log_refused_cluster_command(const Session& session) {
    constexpr std::uint64_t kIntervalMs = 3'600'000;
    if (client_event_logger == nullptr || now_ms() < next_cluster_advice_at_ms) return;
    next_cluster_advice_at_ms = now_ms() + kIntervalMs;
    client_event_logger->info(
        "refused CLUSTER, because this port is a standalone server. Many clients only probe with "
        "it. " +
            std::string(kAdviceForClusterClients) +
            ". If you have no other clients, you can set client.mode = \"cluster\" instead",
        {{"client", session.address}, {"library", session.lib_name}});
  }
  std::uint64_t next_cluster_advice_at_ms = 0;
  // Counts and logs the disconnection of a client that used too much memory. `limit_setting` names
  // the exceeded setting, as CONFIG SET spells it.
  void on_client_evicted(const Session& session, std::uint64_t used_bytes,
                         std::string_view limit_setting) {
    // malloc would keep the buffers of a series of large clients, beyond their share of the memory.
    constexpr std::uint64_t kLargeClientBytes = 4 << 20;
    if (used_bytes >= kLargeClientBytes) release_free_memory();
    if (const auto found = stats.refusal_counts_by_limit.find(limit_setting);
        found != stats.refusal_counts_by_limit.end())
      ++found->second;
    if (client_event_logger == nullptr) return;
    client_event_logger->warn("disconnected a client that used too much memory",
                              {{"client", session.address},
                               {"bytes", used_bytes},
                               {"limit", limit_setting},
                               {"last_command", session.last_command_name}});
  }
  void reset_statistics() {
    stats.reset();
    access.acl_log.reset_denial_counts();
  }
  // Begins a graceful shutdown; see is_shutting_down.
  virtual void shut_down() = 0;

  // ---- Clients
  virtual void for_each_session(const std::function<void(const Session&)>& visit) const = 0;
  // Closes the connections for which `matches` is true, and returns their number. The caller's own
  // connection, `calling_session`, is closed only after its reply.
  virtual std::size_t kill_sessions(const std::function<bool(const Session&)>& matches,
                                    Session& calling_session) = 0;
  // Unblocks a client that waits for keys, either as if it had timed out or with an error. Returns
  // false if the client is not blocked.
  virtual bool unblock_client(std::uint64_t /*client_id*/, bool /*with_error*/) { return false; }
  // Retries paused requests. Call it after a CLIENT PAUSE has begun, changed or ended.
  virtual void on_pause_changed() = 0;

  // ---- Publish/subscribe
  // Sends a message to the subscribers of all nodes. Returns the number of receivers.
  virtual std::size_t publish(const PublishedMessage& message) = 0;
  // Calls `done` when PUBLISH on other nodes counts this node's current subscribers. The callback
  // may run before this call returns.
  virtual void when_peers_know_subscribers(const std::function<void()>& done) { done(); }
  // Records that a script has published Pub/Sub messages. Later messages wait until the script's
  // messages are delivered, which keeps them in order. The arguments identify the Raft log entry
  // that ran the script.
  virtual void record_script_publish(GroupId /*group*/, Index /*entry_index*/) {}
  [[nodiscard]] virtual PubSubMessageId last_script_message_id(GroupId /*group*/) { return {}; }
  // Returns whether PUBLISH may run now. PUBLISH must wait while earlier messages are queued for
  // delivery (server/pubsub/message_backlog.hpp). The server retries it when that queue is empty.
  [[nodiscard]] virtual bool can_publish_now() const { return true; }
  // Asks the other nodes to send their Pub/Sub messages to this node. Returns true if they already
  // do. Otherwise, the caller's request must wait. The server retries it once the other nodes have
  // confirmed.
  [[nodiscard]] virtual bool try_subscribe_to_peers() = 0;
  using EncodedPeerResponses = std::vector<std::string>;
  // Sends an encoded PUBSUB request to the other nodes; see handle_subscriber_count_rpc(). Calls
  // `on_responses` with the responses that arrive within a second. The callback may run before this
  // call returns.
  virtual void query_peer_subscriber_counts(
      const std::string& /*encoded_request*/,
      const std::function<void(const EncodedPeerResponses&)>& on_responses) {
    on_responses({});
  }
  // Returns this node's copy of the other nodes' subscriber counts, or null.
  [[nodiscard]] virtual const SubscriberCountExchange* copied_subscriber_counts() const {
    return nullptr;
  }
};

// Returns all commands, sorted by name. Defined in server/commands.hpp.
[[nodiscard]] CommandTable all_commands();

// Common combinations of command flags. A command with kNoScriptLoadingStaleFlags may run even
// while the node is loading or stale, but not in a script.
inline constexpr std::uint32_t kNoScriptLoadingStaleFlags = kNoScript | kLoading | kStale;
inline constexpr std::uint32_t kConnectionCommandFlags = kLoading | kStale | kConnectionCategory;
inline constexpr std::uint32_t kAdminCommandFlags = kAdmin | kLoading | kStale;

// Quotes the first 128 bytes of `argument`, for use in an error text.
[[nodiscard]] inline std::string quote_for_error(std::string_view argument) {
  return "'" + std::string(argument.substr(0, 128)) + "'";
}

// One call of a local command: a command that this node answers by itself, without Raft.
struct LocalCall {
  const Command& command;
  Args args;
  Session& session;
  ServerControl& server;
  std::string& out;  // buffer to which the reply is appended

  // Returns a writer for the reply. It uses the session's current protocol.
  [[nodiscard]] resp::Writer reply() const { return resp::Writer(out, session.protocol); }
  // Replies with the error for a subcommand that has too many arguments.
  void reply_subcommand_arity_error() const {
    reply().error("ERR unknown subcommand or wrong number of arguments for " +
                  quote_for_error(args[1]) + ". Try " + to_upper(args[0]) + " HELP.");
  }
};

}  // namespace seshat

#endif  // SESHAT_SERVER_CONTROL_HPP
