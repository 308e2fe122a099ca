// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/session.hpp - one connection of a PostgreSQL client.
//
//   first packets: optional TLS, then a startup message or a cancel request
//       │
//       ├── this node has the primary ──> authorize ──> local primary; replies pass ReplyGate
//       ├── another node has it ────────> tunnel ─────> a second Session on that node
//       └── sql.replica_addr ───────────> authorize ──> local replica
//
// PostgreSQL checks passwords and answers all queries. The session copies the bytes. It holds back
// the reply to a COMMIT until the Redis commands queued with seshat.at_commit() have run.
//
// Threads: each session has a thread for the login and other blocking work. A Relay copies the
//          bytes. Any thread may call the public functions that are declared below run().
#ifndef SESHAT_ADD_ONS_SQL_SERVER_SESSION_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_SESSION_HPP

#include <algorithm>
#include <atomic>
#include <chrono>
#include <csignal>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <thread>
#include <utility>

#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/add_ons/sql/postgres/pipe.hpp"
#include "seshat/add_ons/sql/postgres/settings.hpp"
#include "seshat/add_ons/sql/postgres/watchdog.hpp"
#include "seshat/add_ons/sql/redis_bridge.hpp"
#include "seshat/add_ons/sql/server/activity.hpp"
#include "seshat/add_ons/sql/server/gate.hpp"
#include "seshat/add_ons/sql/server/key_queries.hpp"
#include "seshat/add_ons/sql/server/logins.hpp"
#include "seshat/add_ons/sql/server/primary.hpp"
#include "seshat/add_ons/sql/server/relay.hpp"
#include "seshat/add_ons/sql/server/status.hpp"
#include "seshat/add_ons/sql/server/tls_pipe.hpp"
#include "seshat/add_ons/sql/server/tunnels.hpp"
#include "seshat/add_ons/sql/settings_text.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/pgwire.hpp"
#include "seshat/tls.hpp"

namespace seshat::sql_server {

// Serves one connection of a PostgreSQL client, from its first packet until it closes.
class Session {
 public:
  using Pipe = postgres::Pipe;
  enum class EndpointKind : std::uint8_t {
    kPrimaryPort,      // the TCP port sql.addr
    kReplicaPort,      // the TCP port sql.replica_addr
    kTunnel,           // a connection that another node forwards to this node, the leader
    kPrimarySocket,    // the Unix socket by which Seshat's own programs reach the primary
    kRedisKeysSocket,  // the Unix socket by which SQL functions reach the Redis keys
  };
  // A newly accepted connection, from which a Session is created.
  struct NewConnection {
    std::shared_ptr<Pipe> client_pipe;
    EndpointKind endpoint_kind = EndpointKind::kPrimaryPort;
    ClientKind client_kind = ClientKind::kRegularClient;
    std::string host = {};  // the client's host; empty for Seshat itself
    std::uint16_t port = 0;
    Term tunnel_term = {};  // the forwarding node's Raft term (kTunnel only)
    std::shared_ptr<const tls::Context> tls_context = {};  // null: clients can't use TLS
  };
  // The objects that all sessions share.
  struct Environment {
    const Config& config;
    const postgres::PostgresHome& home;
    const SharedStatus& shared_status;
    TunnelRegistry& tunnel_registry;
    ReplyGate& reply_gate;
    sql::RedisBridge& redis_bridge;
    const Clock& clock;
    LoginAuthorizer& login_authorizer;
    const postgres::SessionWatchdog& session_watchdog;
    const Logger& logger;
    const std::atomic<bool>& is_stopping;
    RelayEventLoopPool& relay_loop_pool;
  };

  Session(const Environment& environment, NewConnection connection)
      : environment_(environment),
        connection_(std::move(connection)),
        client_pipe_(connection_.client_pipe),
        client_kind_(connection_.client_kind),
        disconnect_deadline_ms_(environment.clock.now_ms() + kFirstPacketTimeoutMs) {}

  // Serves the client until the session ends. A refused client gets a FATAL error.
  void run() {
    if (const MaybeFatalError refusal = serve_connection()) send_fatal_error(*refusal);
    client_pipe_->half_close();
    abort();
    // Stop counting this session towards sql.max_connections.
    if (user_holding_connection_slot_)
      environment_.login_authorizer.release_connection_slot(*user_holding_connection_slot_);
  }

  // Ends the session if its PostgreSQL server has changed role, for example if the server is no
  // longer the primary. Also ends the session if the client's login has timed out.
  void close_if_stale(const ServiceStatus& status) {
    const std::lock_guard lock(mutex_);
    const bool has_server_lost_role =
        (server_route_ == ServerRoute::kPrimary &&
         (status.primary_services != primary_services_ ||
          status.own_report().primary_term != term_at_connect_)) ||
        (server_route_ == ServerRoute::kCloneSource &&
         status.own_report().clone_source_term != term_at_connect_) ||
        (server_route_ == ServerRoute::kTunnel && status.group_view.term > term_at_connect_) ||
        (server_route_ == ServerRoute::kReplica &&
         (status.group_view.is_caught_up_leader ||
          status.own_report().state != sql::PostgresState::kReplica));
    const bool is_password_now_required =
        is_passwordless_login_ &&
        environment_.redis_bridge.acl_status() == sql::RedisBridge::AclStatus::kRestricted;
    const bool must_stop = status.group_view.is_stopping && server_pipe_ != nullptr;
    if (has_server_lost_role || must_stop) must_end_now_ = true;
    if ((must_end_now_ || is_password_now_required) && !has_ended_.exchange(true)) {
      disconnect_deadline_ms_ = environment_.clock.now_ms() + kFatalErrorSendTimeoutMs;
      server_pipe_->close();
    }
    if (disconnect_deadline_ms_ != 0 && environment_.clock.now_ms() > disconnect_deadline_ms_)
      connection_.client_pipe->close();
  }
  void abort() {
    must_end_now_ = true;
    close_pipes();
  }

  // Also ends the backend of a login. One that waits for a lock does not notice that its socket is
  // closed. After the login, the signal could end a commit's wait for the replicas.
  void abort_login() {
    if (const std::lock_guard lock(mutex_); local_server_socket_ && !has_logged_in_)
      local_server_socket_->terminate_peer();
    abort();
  }

  // Which sessions drain() ends as soon as they are outside a transaction.
  enum class Drain : std::uint8_t { kOwnClients, kAllClients };
  // Returns false while a stop should wait for this session. Call it repeatedly.
  [[nodiscard]] bool drain(Drain which) {
    const std::lock_guard lock(mutex_);
    if (has_ended_ || !has_logged_in_ || uses_redis_pseudo_database_) return true;
    if (which == Drain::kOwnClients && !is_tcp_client())
      return activity_.has_finished_transaction();
    if (activity_.try_end() && !is_drained_.exchange(true)) server_pipe_->close();
    return false;
  }

  [[nodiscard]] bool has_logged_in() const { return has_logged_in_; }
  // Returns whether the client has logged in through the replica port.
  [[nodiscard]] bool is_replica_port_client() const {
    return connection_.endpoint_kind == EndpointKind::kReplicaPort && has_logged_in_;
  }

 private:
  // The PostgreSQL server to which the session connects.
  //   kTunnel:      the server of the leader, which is another node
  //   kCloneSource: this leader's replica, not yet promoted, which another node is cloning
  enum class ServerRoute : std::uint8_t { kNone, kPrimary, kTunnel, kReplica, kCloneSource };
  // The kinds of PostgreSQL messages that need extra work before they are forwarded to the client.
  enum class ReplyKind : std::uint8_t {
    kOther,
    kReadOnlyError,
    kBlockedChange,
    kPossibleDamage,  // an error that damage to the schema `seshat` could cause
    kEarlyCommit,
    kSubscriptionCreated,
    kDatabaseCreated,
    kPossibleCommit,
    kPreparedCommit
  };
  // A FATAL error for the client: an SQLSTATE code and a message.
  struct FatalError {
    std::string_view sqlstate;
    std::string text;
  };
  // The fatal error to send to the client, if any.
  using MaybeFatalError = std::optional<FatalError>;
  using FirstPacketKind = pgwire::FirstPacket::Kind;

  static constexpr std::uint64_t kFirstPacketTimeoutMs = 10'000;
  // The time limit for sending a fatal error to the client before the session closes.
  static constexpr std::uint64_t kFatalErrorSendTimeoutMs = 1'000;
  static constexpr std::uint64_t kLoginTimeoutMs = 60'000;
  static constexpr std::size_t kMaxLoginMessageBytes = 64 << 10;

  // How long a new client waits for a server to become available, as during an election.
  static constexpr std::chrono::milliseconds kServerWaitTimeout{3'000};

  // Returns the error for a client whose connection to the primary was lost.
  [[nodiscard]] static FatalError primary_lost_error() {
    return {"57P01",
            "the primary has changed or can't be reached: connect again. A COMMIT that was "
            "under way may have succeeded"};
  }
  // Builds PostgreSQL's error cannot_connect_now (57P03) with the message `reason`.
  [[nodiscard]] static FatalError make_cannot_connect_error(const std::string& reason) {
    return {"57P03", reason + "; see `seshat sql status`"};
  }
  void send_fatal_error(const FatalError& error) {
    (void)client_pipe_->write(pgwire::encode_error_or_notice("FATAL", error.sqlstate, error.text));
  }
  // Answers the Redis commands that this session sends as SQL queries, until the client disconnects.
  void serve_redis_queries(RedisQueryHandler::AtCommitCallback register_at_commit_call,
                           std::function<bool()> may_use_redis_keys = {}) {
    const std::size_t max_query_bytes = 3 * environment_.config.limits.max_request_size_bytes;
    RedisQueryHandler({environment_.redis_bridge, max_query_bytes, has_ended_,
                       std::move(register_at_commit_call), std::move(may_use_redis_keys)})
        .serve_client(*client_pipe_, unprocessed_input_);
  }
  [[nodiscard]] bool is_tcp_client() const {
    return connection_.endpoint_kind == EndpointKind::kPrimaryPort ||
           connection_.endpoint_kind == EndpointKind::kReplicaPort;
  }
  void close_pipes() {
    const std::lock_guard lock(mutex_);
    has_ended_ = true;
    if (server_pipe_) server_pipe_->close();
    connection_.client_pipe->close();
  }
  void set_disconnect_deadline(std::uint64_t deadline_ms) {
    const std::lock_guard lock(mutex_);
    if (!has_ended_) disconnect_deadline_ms_ = deadline_ms;
  }

  // Serves the connection, beginning with its startup packet. Returns the fatal error, if any.
  [[nodiscard]] MaybeFatalError serve_connection();
  [[nodiscard]] MaybeFatalError read_first_packet();
  // Connects to the PostgreSQL server that should serve this client: this node's server or the
  // leader's.
  [[nodiscard]] MaybeFatalError connect_to_server();
  [[nodiscard]] MaybeFatalError prepare_startup_parameters();
  [[nodiscard]] MaybeFatalError forward_cancel_request();
  // Serves a connection through which Seshat's SQL functions access Redis keys.
  [[nodiscard]] MaybeFatalError serve_redis_calls_from_sql();
  // Serves a connection that Seshat itself has opened, for example to make a backup.
  [[nodiscard]] MaybeFatalError serve_internal_client();
  [[nodiscard]] MaybeFatalError serve_client();
  [[nodiscard]] MaybeFatalError pause_outbox_for_backup();
  [[nodiscard]] MaybeFatalError log_in();
  // Checks that the logged-in user may connect, and reserves a connection slot for the user.
  [[nodiscard]] MaybeFatalError authorize();
  // Forwards bytes between the client and the server until the session ends.
  [[nodiscard]] MaybeFatalError relay_until_closed();
  // The next four functions decide whether the Relay may forward bytes. Only await_*() may block.
  [[nodiscard]] bool try_approve_request(std::string_view bytes);
  [[nodiscard]] bool await_request_approved();
  [[nodiscard]] bool try_approve_replies(std::string_view bytes);
  // Waits until PostgreSQL's reply `bytes` may go to the client. Returns false if the bytes must
  // never be sent.
  [[nodiscard]] bool await_replies_approved(std::string_view& bytes);
  // Classifies a message from PostgreSQL, for example as a possible commit.
  [[nodiscard]] static ReplyKind classify_reply(const pgwire::MessageScanner& reply);
  // Does the work that must precede forwarding PostgreSQL's latest message. Returns a notice for
  // the client ("" for none), or nullopt if the message must not be sent.
  [[nodiscard]] std::optional<std::string> prepare_to_forward_reply();
  // The ReadyForQuery messages among some replies.
  struct ReadyMessages {
    void count_if_ready(const pgwire::MessageScanner& reply) {
      if (reply.type() == 'Z') *this = {count + 1, reply.body() == "I" ? 'I' : 'T'};
    }
    int count = 0;
    char last_status = 'I';
  };
  // Seshat may send its own error only between messages, and not directly after one from PostgreSQL.
  void on_replies_approved(ReadyMessages ready) {
    if (ready.count != 0) activity_.on_ready(ready.count, ready.last_status);
    can_inject_error_ = reply_scanner_.is_between_messages() && reply_scanner_.type() != 'E';
  }

  const Environment& environment_;
  const NewConnection connection_;
  std::shared_ptr<Pipe> client_pipe_;  // pipe to the client; a TlsPipe if the client uses TLS
  // The kind of client: an ordinary one, a local one, or Seshat itself.
  ClientKind client_kind_;
  pgwire::FirstPacket first_packet_;
  bool uses_redis_pseudo_database_ = false;  // the client has connected to the database `keys`
  postgres::Pid backend_pid_ = 0;            // process id of the session's PostgreSQL backend
  // The oid of the client's database. It is set only after a login at this node's primary.
  postgres::Oid database_oid_ = 0;
  std::string login_error_;  // why the login has failed, for the node's log
  // The user in whose name this session holds a connection slot, if any.
  std::optional<std::string> user_holding_connection_slot_;
  // The last bytes that the client sent, kept to find a keyword that is split across two reads.
  std::string previous_request_tail_;
  // Whether the database has Seshat's schema. kNeeded: the current request names one of its functions.
  enum class Schema : std::uint8_t { kUnknown, kNeeded, kSettled } schema_ = Schema::kSettled;
  SessionActivity activity_;
  std::atomic<bool> is_drained_{false};  // the session ends between two transactions
  // If set, the client gets this error instead of primary_lost_error() when the session ends.
  std::optional<FatalError> error_to_send_on_close_;
  // Whether the client has logged in at a TCP port without a password.
  std::atomic<bool> is_passwordless_login_{false};
  std::string unprocessed_input_;  // bytes read from the client, but not processed yet
  pgwire::MessageScanner reply_scanner_{512};
  // The bytes of the last read from PostgreSQL, with Seshat's own notices inserted.
  std::string replies_with_notices_;
  // Whether Seshat may send an error of its own: the client has received only complete messages,
  // and the last one was not an error.
  bool can_inject_error_ = true;
  std::atomic<bool> has_logged_in_{false};
  std::atomic<bool> has_client_sent_terminate_{false};

  std::mutex mutex_;  // guards writes to the members below
  std::atomic<bool> has_ended_{false};
  std::atomic<bool> must_end_now_{false};  // without waiting for the backend
  // Where the session's traffic goes, such as the local primary or a tunnel to another node.
  ServerRoute server_route_ = ServerRoute::kNone;
  Term term_at_connect_;
  std::shared_ptr<PrimaryServices> primary_services_;  // set only for ServerRoute::kPrimary
  std::shared_ptr<Pipe> server_pipe_;
  std::shared_ptr<postgres::Socket> local_server_socket_;  // the same, unless that is a tunnel
  std::uint64_t disconnect_deadline_ms_;  // when close_if_stale() disconnects the client; 0: never
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Session::MaybeFatalError Session::serve_connection() {
  if (MaybeFatalError fatal_error = read_first_packet();
      fatal_error || first_packet_.kind == FirstPacketKind::kIncomplete)
    return fatal_error;
  set_disconnect_deadline(client_kind_ == ClientKind::kInternalClient
                              ? 0
                              : environment_.clock.now_ms() + kLoginTimeoutMs);
  if (connection_.endpoint_kind == EndpointKind::kRedisKeysSocket)
    return serve_redis_calls_from_sql();
  if (MaybeFatalError fatal_error = connect_to_server()) return fatal_error;
  if (first_packet_.kind == FirstPacketKind::kCancel) return forward_cancel_request();
  pgwire::StartupParameters& parameters = first_packet_.parameters;
  if (parameters["database"].empty()) parameters["database"] = parameters["user"];
  uses_redis_pseudo_database_ = server_route_ != ServerRoute::kTunnel &&
                                parameters["database"] == postgres::kRedisPseudoDatabase;
  return client_kind_ == ClientKind::kInternalClient ? serve_internal_client() : serve_client();
}

inline Session::MaybeFatalError Session::serve_redis_calls_from_sql() {
  const auto register_at_commit_call = [this](const postgres::Outbox::AtCommitCall& call) {
    const std::shared_ptr<PrimaryServices> primary_services =
        environment_.shared_status.current()->primary_services;
    return primary_services ? primary_services->outbox.register_call(call)
                            : Error{"this node has no primary"};
  };
  if (client_pipe_->write(RedisQueryHandler::login_accepted_messages()))
    serve_redis_queries(register_at_commit_call);
  return std::nullopt;
}

inline Session::MaybeFatalError Session::serve_internal_client() {
  if (uses_redis_pseudo_database_ && primary_services_) return pause_outbox_for_backup();
  first_packet_.parameters.merge(
      postgres::own_session_settings(environment_.home));  // for PostgreSQL's programs
  if (!server_pipe_->write(
          pgwire::encode_startup_message(first_packet_.parameters, first_packet_.version)))
    return primary_lost_error();
  return relay_until_closed();
}

// Pauses the delivery of the Redis commands that SQL transactions have queued with
// seshat.at_commit(). A backup requests the pause by connecting to the database `keys`, and ends
// the pause by sending its first query.
inline Session::MaybeFatalError Session::pause_outbox_for_backup() {
  const bool is_paused = primary_services_->outbox.pause_and_await_batches();
  if (is_paused && client_pipe_->write(RedisQueryHandler::login_accepted_messages()) &&
      !client_pipe_->read().empty() &&
      environment_.reply_gate.await_safe_to_reply(term_at_connect_, has_ended_)) {
    (void)client_pipe_->write(pgwire::MessageBuilder().add_bytes("I").to_message('Z'));
  }
  primary_services_->outbox.resume();
  if (is_paused) return {};
  const std::string error = primary_services_->outbox.any_worker_error();
  return make_cannot_connect_error("commands of at_commit are waiting" +
                                   (error.empty() ? " for their shards" : ": " + error));
}

// Logs a client in, and serves it until it disconnects. For the database `keys`, PostgreSQL only
// checks the password, and this node answers the queries.
inline Session::MaybeFatalError Session::serve_client() {
  const std::string user = first_packet_.parameters["user"].substr(0, 63);
  const std::string database = first_packet_.parameters["database"].substr(0, 63);
  MaybeFatalError fatal_error =
      server_route_ == ServerRoute::kTunnel ? std::nullopt : prepare_startup_parameters();
  if (!fatal_error) fatal_error = log_in();
  if (fatal_error) login_error_ = fatal_error->text;
  const std::string address = connection_.host + ":" + std::to_string(connection_.port);
  if (is_tcp_client() && !login_error_.empty()) {
    environment_.logger.warn("refused an SQL client",
                             {{"address", address}, {"user", user}, {"reason", login_error_}});
  }
  if (!has_logged_in_) return fatal_error;
  if (is_tcp_client()) {
    // An audit needs every address, and PostgreSQL's log has none.
    const bool is_audited = config::logs_connections(environment_.config.sql.settings);
    (is_audited ? environment_.logger.without_rate_limit() : environment_.logger)
        .info(
            "an SQL client has logged in",
            {{"address", address}, {"user", user}, {"database", database}, {"pid", backend_pid_}});
  }
  set_disconnect_deadline(0);
  if (!uses_redis_pseudo_database_) return relay_until_closed();
  const auto has_redis_key_access = [this] {
    const Result<LoginAuthorizer::SessionRights> rights =
        environment_.login_authorizer.query_session_rights(backend_pid_);
    return !has_ended_ && rights && rights->may_use_redis_keys;
  };
  serve_redis_queries(nullptr, has_redis_key_access);
  return std::nullopt;
}

// Reads the startup or cancel packet into `first_packet_`. Before that packet, a client may request
// GSS encryption and then TLS. The client must wait for the answer to each such request. Bytes sent
// before the answer are refused. They arrived unencrypted, so an attacker could have injected them.
inline Session::MaybeFatalError Session::read_first_packet() {
  FatalError invalid_packet_error{
      "08P01",
      "this is not the first packet of a PostgreSQL client. This port is "
      "for SQL; Redis clients use node.client_addr"};
  constexpr char kTlsHandshakeByte = 0x16;  // first byte of a client with sslnegotiation=direct
  bool has_tls = false;
  for (int encryption_request_count = 0;;) {
    if (encryption_request_count == 0 && !has_tls && connection_.tls_context &&
        unprocessed_input_.starts_with(kTlsHandshakeByte)) {
      client_pipe_ = std::make_shared<TlsPipe>(client_pipe_, connection_.tls_context,
                                               std::exchange(unprocessed_input_, {}));
      has_tls = true;
    }
    first_packet_ = pgwire::parse_first_packet(unprocessed_input_);
    if (first_packet_.kind == FirstPacketKind::kInvalid) return invalid_packet_error;
    if (first_packet_.kind == FirstPacketKind::kIncomplete) {
      const std::string_view bytes = client_pipe_->read();
      if (bytes.empty()) return std::nullopt;
      unprocessed_input_ += bytes;
      continue;
    }
    unprocessed_input_.erase(0, first_packet_.size_bytes);
    if (first_packet_.kind != FirstPacketKind::kTls && first_packet_.kind != FirstPacketKind::kGss)
      break;
    if (!unprocessed_input_.empty() || has_tls || ++encryption_request_count > 2)
      return invalid_packet_error;
    has_tls = first_packet_.kind == FirstPacketKind::kTls && connection_.tls_context != nullptr;
    (void)client_pipe_->write(has_tls ? "S" : "N");
    if (has_tls) client_pipe_ = std::make_shared<TlsPipe>(client_pipe_, connection_.tls_context);
  }
  const bool needs_tls =
      is_tcp_client() && environment_.config.sql.tls == Config::SqlTlsMode::kRequired;
  if (!needs_tls || has_tls || first_packet_.kind == FirstPacketKind::kCancel) return std::nullopt;
  return FatalError{"28000",
                    "this node takes only connections with TLS (sql.tls): use sslmode=require"};
}

inline Session::MaybeFatalError Session::connect_to_server() {
  const bool is_replica_port = connection_.endpoint_kind == EndpointKind::kReplicaPort;
  const auto choose_route = [&](const ServiceStatus& status) {
    const bool is_leader_serving =
        client_kind_ == ClientKind::kInternalClient
            ? status.leader_runs_primary() || status.can_clone_leader_replica()
            : status.is_accepting_clients();
    const bool is_stale_tunnel = connection_.endpoint_kind == EndpointKind::kTunnel &&
                                 status.group_view.term != connection_.tunnel_term;
    if (is_stale_tunnel || (is_tcp_client() && environment_.redis_bridge.acl_status() ==
                                                   sql::RedisBridge::AclStatus::kUnknown))
      return ServerRoute::kNone;
    if (is_leader_serving && status.group_view.leader == status.group_view.self)
      return status.leader_runs_primary() ? ServerRoute::kPrimary : ServerRoute::kCloneSource;
    if (is_replica_port) {
      const bool has_replica = status.own_report().state == sql::PostgresState::kReplica &&
                               status.group_view.wal_metadata.is_database_established;
      return has_replica && !status.group_view.is_caught_up_leader ? ServerRoute::kReplica
                                                                   : ServerRoute::kNone;
    }
    return is_leader_serving && connection_.endpoint_kind != EndpointKind::kTunnel
               ? ServerRoute::kTunnel
               : ServerRoute::kNone;
  };
  const auto is_stopping = [this] { return is_tcp_client() && environment_.is_stopping; };
  const SharedStatus::StatusPtr latest_status =
      environment_.shared_status.wait_until(kServerWaitTimeout, [&](const ServiceStatus& status) {
        const bool is_stale_tunnel = connection_.endpoint_kind == EndpointKind::kTunnel &&
                                     status.group_view.term > connection_.tunnel_term;
        return choose_route(status) != ServerRoute::kNone || is_stale_tunnel || is_stopping();
      });
  if (is_stopping()) return FatalError{"57P03", "this node is stopping: connect to another one"};
  const ServerRoute route = choose_route(*latest_status);
  if (route == ServerRoute::kNone) {
    const std::string reason =
        is_replica_port
            ? "this node's server is " + std::string(name_of(latest_status->own_report().state))
            : latest_status->why_not_serving();
    return make_cannot_connect_error(
        reason.empty() ? "this node is starting, or the primary has just changed" : reason);
  }
  if (is_tcp_client() &&
      environment_.redis_bridge.acl_status() != sql::RedisBridge::AclStatus::kOpen)
    client_kind_ = ClientKind::kRegularClient;
  std::shared_ptr<Pipe> server_pipe;
  if (route == ServerRoute::kTunnel) {
    server_pipe = environment_.tunnel_registry.open(latest_status->group_view.leader,
                                                    latest_status->group_view.term, client_kind_,
                                                    connection_.host);
  } else {
    auto socket = environment_.home.connect(postgres::UnixSocketPort::kLocalServer);
    if (!socket) return FatalError{"57P03", socket.error().text};
    server_pipe = *std::move(socket);
  }
  const std::lock_guard lock(mutex_);
  server_route_ = route;
  term_at_connect_ = latest_status->group_view.term;
  server_pipe_ = std::move(server_pipe);
  local_server_socket_ = std::dynamic_pointer_cast<postgres::Socket>(server_pipe_);
  if (route == ServerRoute::kPrimary) primary_services_ = latest_status->primary_services;
  return has_ended_ ? MaybeFatalError(make_cannot_connect_error(
                          "this node is stopping, or has too many connections"))
                    : std::nullopt;
}

// Checks and adjusts the client's startup parameters. While no user has a password, a local client
// may use any user name. If such a client asks for its default database (named after the user) and
// none exists, it gets the database "app".
inline Session::MaybeFatalError Session::prepare_startup_parameters() {
  pgwire::StartupParameters& parameters = first_packet_.parameters;
  const std::string user = parameters["user"];
  if (user == postgres::kSuperuserName || user == postgres::kPasswordlessLocalRole) {
    return FatalError{
        "28000", "the user " + user +
                     " is for Seshat itself; with sql.admin_password, the superuser is postgres"};
  }
  // Refuse replication clients: they would take replication slots that nodes need to clone the
  // database.
  if (parameters.contains("replication")) {
    return FatalError{"0A000",
                      "connections for replication are for Seshat itself; see `seshat backup`"};
  }
  // Turn off post_auth_delay, because a backend holds its connection slot during that delay even if
  // the client has left. A client can't override this with POST_AUTH_DELAY: parameters are sent in
  // sorted order, so the lower-case name comes last and wins.
  parameters["post_auth_delay"] = "0";
  if (uses_redis_pseudo_database_) parameters["database"] = "postgres";
  if (connection_.endpoint_kind == EndpointKind::kReplicaPort &&
      server_route_ == ServerRoute::kPrimary) {
    parameters["default_transaction_read_only"] = "on";
  }
  const Result<bool> has_passwords =
      environment_.login_authorizer.any_user_has_password(term_at_connect_);
  if (!has_passwords) return make_cannot_connect_error(has_passwords.error().text);
  if (*has_passwords) return std::nullopt;
  if (client_kind_ != ClientKind::kLocalClient) {
    return FatalError{"28000",
                      "this client needs a password, but no SQL user has one yet: set "
                      "sql.admin_password, and log in as postgres"};
  }
  if (parameters["database"] == user) {
    const Result<bool> database_exists = environment_.login_authorizer.has_database(user);
    if (database_exists && !*database_exists) parameters["database"] = postgres::kDefaultDatabase;
  }
  parameters["user"] = postgres::kPasswordlessLocalRole;
  return std::nullopt;
}

// Forwards a cancel request. There is no reply; the client waits until the connection is closed.
inline Session::MaybeFatalError Session::forward_cancel_request() {
  if (server_pipe_->write(pgwire::encode_cancel_request(first_packet_.cancel_key)))
    (void)server_pipe_->read();
  return std::nullopt;
}

// Relays the authentication between the client and PostgreSQL. Only the client's responses to
// authentication requests are forwarded, so no query runs before authorize().
inline Session::MaybeFatalError Session::log_in() {
  postgres::PgMessageReader server_reader(*server_pipe_, kMaxLoginMessageBytes);
  postgres::PgMessageReader client_reader(*client_pipe_, kMaxLoginMessageBytes,
                                          std::exchange(unprocessed_input_, {}));
  const bool needs_password = server_route_ != ServerRoute::kTunnel &&
                              first_packet_.parameters["user"] != postgres::kPasswordlessLocalRole;
  // PostgreSQL names the backend only after the login. But the backend itself declines TLS.
  const std::string tls_request =
      pgwire::MessageBuilder().add_integer(pgwire::kTlsRequestCode, 4).to_startup_packet();
  if (local_server_socket_ && !local_server_socket_->ask_and_learn_peer(tls_request, 'N'))
    return make_cannot_connect_error("the primary is changing, or can't start a process");
  (void)server_pipe_->write(
      pgwire::encode_startup_message(first_packet_.parameters, first_packet_.version));
  std::string unsent_messages;
  bool was_password_requested = false;
  while (server_reader.type() != 'Z') {
    if (!server_reader.read_next()) return make_cannot_connect_error("the primary is changing");
    const std::uint64_t pid_or_auth_code = pgwire::Reader(server_reader.body()).read_integer(4);
    if (server_reader.type() == 'K') backend_pid_ = pid_or_auth_code;
    unsent_messages += server_reader.encoded_message();
    if (server_reader.type() == 'E') {
      login_error_ = pgwire::find_error_field(server_reader.body(), 'M');
      if (pgwire::find_error_field(server_reader.body(), 'C') == "57P01")
        return make_cannot_connect_error("the primary is changing");
      (void)client_pipe_->write(unsent_messages);
      return std::nullopt;
    }
    if (server_reader.type() == 'R' && pid_or_auth_code == 0 && needs_password &&
        !was_password_requested)
      return FatalError{"28000", "this role is for Seshat itself"};
    if (server_reader.type() != 'R' || (pid_or_auth_code != 10 && pid_or_auth_code != 11))
      continue;  // only the SCRAM authentication requests (codes 10 and 11) need a response
    was_password_requested = true;
    if (!client_pipe_->write(std::exchange(unsent_messages, {})) || !client_reader.read_next())
      return std::nullopt;
    (void)server_pipe_->write(client_reader.encoded_message());
  }
  if (MaybeFatalError fatal_error = authorize()) return fatal_error;
  std::string_view unread_server_bytes = server_reader.unread_bytes();
  unprocessed_input_ = client_reader.unread_bytes();
  is_passwordless_login_ = is_tcp_client() && !was_password_requested;
  has_logged_in_ = true;

  if (!client_pipe_->write(unsent_messages) || !await_replies_approved(unread_server_bytes) ||
      !client_pipe_->write(unread_server_bytes))
    has_logged_in_ = false;
  return std::nullopt;
}

inline Session::MaybeFatalError Session::authorize() {
  // PostgreSQL truncates names to 63 bytes.
  const std::string user = first_packet_.parameters["user"].substr(0, 63);
  const Result<LoginAuthorizer::SessionRights> rights =
      server_route_ == ServerRoute::kTunnel
          ? LoginAuthorizer::SessionRights{.may_use_spare_slot = true}
          : environment_.login_authorizer.query_session_rights(backend_pid_);
  if (!rights) return make_cannot_connect_error(rights.error().text);
  if (!environment_.login_authorizer.try_acquire_connection_slot(user, rights->may_use_spare_slot))
    return FatalError{"53300", "too many SQL connections (sql.max_connections)"};
  user_holding_connection_slot_ = user;
  if (server_route_ == ServerRoute::kTunnel)
    return std::nullopt;  // the leader has done the checks below
  if (rights->is_superuser && environment_.config.sql.admin_password.empty())
    return FatalError{"28000", "a superuser may log in only if all nodes have sql.admin_password"};
  if (!rights->refusal.empty())
    return FatalError{rights->refusal.starts_with("permission") ? "42501" : "28000",
                      rights->refusal};
  if (server_route_ == ServerRoute::kReplica && environment_.session_watchdog.is_role_banned(user))
    return FatalError{
        "53200", "this replica refuses " + user +
                     " for ten minutes, because its advisory locks have filled the lock table"};
  if (uses_redis_pseudo_database_ && !rights->may_use_redis_keys)
    return FatalError{"42501", "permission denied for the keys: the user needs GRANT seshat_keys"};
  if (!primary_services_ || !primary_services_->is_known_to_have_schema(rights->database_oid))
    schema_ = Schema::kUnknown;
  if (!primary_services_) return std::nullopt;
  database_oid_ = rights->database_oid;
  Result<void> database_prepared =
      primary_services_->outbox.scan_for_pending_commands(database_oid_);
  if (rights->is_superuser) database_prepared = {};  // the administrator must be able to mend it
  if (database_prepared && !primary_services_->is_database_accepted(database_oid_))
    database_prepared = primary_services_->accept_or_drop_new_databases(
        "oid = " + std::to_string(database_oid_), *environment_.shared_status.current());
  return database_prepared ? MaybeFatalError()
                           : make_cannot_connect_error(database_prepared.error().text);
}

// Returns false if the request must wait, because it might call a function that the database lacks,
// or might drop or copy a database. The latter is unsafe until the Outbox has scanned all databases.
// It is enough to search for the word "database", because PostgreSQL does not allow DROP DATABASE and
// CREATE DATABASE in a function.
inline bool Session::try_approve_request(std::string_view bytes) {
  constexpr std::size_t kTailBytes = 24;
  has_client_sent_terminate_ = bytes.ends_with(pgwire::MessageBuilder().to_message('X'));
  if (!activity_.on_request(bytes)) {
    is_drained_ = true;
    return false;
  }
  const bool is_scanning = primary_services_ && !primary_services_->outbox.is_initial_scan_done();
  if (!is_scanning && schema_ == Schema::kSettled) return true;
  std::string& text = previous_request_tail_.append(bytes);
  if (schema_ == Schema::kUnknown && postgres::names_key_function(text)) schema_ = Schema::kNeeded;
  const bool must_wait = is_scanning && to_lower(text).find("database") != text.npos;
  text.erase(0, text.size() - std::min(text.size(), kTailBytes));
  return !must_wait && schema_ != Schema::kNeeded;
}

inline bool Session::await_request_approved() {
  if (is_drained_ || (primary_services_ && !primary_services_->outbox.await_initial_scan()))
    return false;
  if (schema_ != Schema::kNeeded) return true;
  schema_ = Schema::kUnknown;
  const auto rights = environment_.login_authorizer.query_session_rights(backend_pid_);
  if (!rights || !rights->may_use_redis_keys) return true;
  const Result<void> created = postgres::ensure_schema(environment_.home, rights->database_oid);
  if (created) schema_ = Schema::kSettled;
  if (created && primary_services_) primary_services_->record_schema(database_oid_);
  if (!created)
    environment_.logger.warn("can't create the schema seshat",
                             {{"pid", backend_pid_}, {"reason", created.error().text}});
  return true;
}

inline Session::MaybeFatalError Session::relay_until_closed() {
  Relay relay(environment_.relay_loop_pool.next_loop(), *client_pipe_, *server_pipe_,
              {std::bind_front(&Session::try_approve_request, this),
               [this](std::string_view&) { return await_request_approved(); }},
              {std::bind_front(&Session::try_approve_replies, this),
               std::bind_front(&Session::await_replies_approved, this)});
  bool does_backend_run_on = false;
  relay.run(unprocessed_input_, [&] {
    does_backend_run_on =
        backend_pid_ != 0 && local_server_socket_ && local_server_socket_->is_open();
    if (can_inject_error_ && (has_ended_ || !has_client_sent_terminate_)) {
      if (is_drained_)
        error_to_send_on_close_ = {"57P01",
                                   "a node is stopping, or the primary is moving: connect again. "
                                   "No transaction was interrupted"};
      send_fatal_error(error_to_send_on_close_.value_or(primary_lost_error()));
    }
    client_pipe_->half_close();
    close_pipes();
  });
  // A backend can outlive its client. It keeps its slot, as it keeps a connection of PostgreSQL.
  for (int pause_ms = 1;
       does_backend_run_on && !must_end_now_ && ::kill(static_cast<pid_t>(backend_pid_), 0) == 0;
       pause_ms = std::min(pause_ms + 1, 50))
    std::this_thread::sleep_for(std::chrono::milliseconds(pause_ms));
  return std::nullopt;
}

// Classifies a message from PostgreSQL. Returns ReplyKind::kPossibleCommit for any message after
// which a transaction may have committed.
inline Session::ReplyKind Session::classify_reply(const pgwire::MessageScanner& reply) {
  const char type = reply.type();
  if (type == 'E' && pgwire::find_error_field(reply.body(), 'C') == "25006")
    return ReplyKind::kReadOnlyError;
  if (type == 'E' && !postgres::explain_blocked_change(reply.body()).empty())
    return ReplyKind::kBlockedChange;
  constexpr std::string_view kMissingOrDenied = "3F000 42501 42703 42883 42P01";
  if (type == 'E' && postgres::names_schema(reply.body()) &&
      kMissingOrDenied.find(pgwire::find_error_field(reply.body(), 'C')) != std::string_view::npos)
    return ReplyKind::kPossibleDamage;
  if (type == 'N' && pgwire::find_error_field(reply.body(), 'R') == "SyncRepWaitForLSN")
    return ReplyKind::kEarlyCommit;
  const std::string_view command_tag =
      type == 'C' ? pgwire::Reader(reply.body()).read_cstring() : "";
  if (command_tag == "CREATE DATABASE") return ReplyKind::kDatabaseCreated;
  if (command_tag == "CREATE SUBSCRIPTION") return ReplyKind::kSubscriptionCreated;
  if (command_tag == "COMMIT PREPARED") return ReplyKind::kPreparedCommit;
  return (type == 'Z' && reply.body() == "I") || command_tag.starts_with("COMMIT")
             ? ReplyKind::kPossibleCommit
             : ReplyKind::kOther;
}

// Returns whether reply bytes may be forwarded without waiting. Returns false if `bytes` is
// large, because scanning it would delay the other clients of the event loop.
inline bool Session::try_approve_replies(std::string_view bytes) {
  if (bytes.size() >= Relay::kLargeReadBytes) return false;
  pgwire::MessageScanner scanner = reply_scanner_;
  ReadyMessages ready;
  while (!bytes.empty() && scanner.try_read_next_message(bytes)) {
    ready.count_if_ready(scanner);
    const ReplyKind kind = database_oid_ != 0 ? classify_reply(scanner) : ReplyKind::kOther;
    if (kind == ReplyKind::kOther) continue;
    if (kind != ReplyKind::kPossibleCommit ||
        !primary_services_->outbox.are_session_commands_done(database_oid_, backend_pid_))
      return false;
  }
  if (primary_services_ &&
      (has_ended_ || !environment_.reply_gate.is_safe_to_reply(term_at_connect_)))
    return false;
  reply_scanner_ = std::move(scanner);
  on_replies_approved(ready);
  return true;
}

// Prepares to forward PostgreSQL's latest message. After a COMMIT, for example, waits until the
// transaction's at_commit commands have run. Returns a notice for the client, "" if there is none,
// or nullopt if the message must not be sent.
inline std::optional<std::string> Session::prepare_to_forward_reply() {
  const auto encode_warning = [](std::string_view sqlstate, const std::string& text) {
    return text.empty() ? text : pgwire::encode_error_or_notice("WARNING", sqlstate, text);
  };
  const ReplyKind kind = classify_reply(reply_scanner_);
  if (kind == ReplyKind::kReadOnlyError) {
    const std::string problem_text = environment_.shared_status.current()->own_report().problem;
    return encode_warning(
        "53100", problem_text.starts_with("transactions are read-only") ? problem_text : "");
  }
  if (kind == ReplyKind::kDatabaseCreated) {
    const Result<void> accepted = primary_services_->accept_or_drop_new_databases(
        "pg_has_role((SELECT usesysid FROM pg_stat_get_activity(" + std::to_string(backend_pid_) +
            ")), datdba, 'MEMBER')",
        *environment_.shared_status.current());
    if (accepted) return "";
    error_to_send_on_close_ = {"22023", accepted.error().text};
    return std::nullopt;
  }
  if (kind == ReplyKind::kBlockedChange)
    return pgwire::encode_error_or_notice("ERROR", "0A000",
                                          postgres::explain_blocked_change(reply_scanner_.body()));
  if (kind == ReplyKind::kSubscriptionCreated)
    return encode_warning(
        "01000",
        "subscriptions run only with max_logical_replication_workers in sql.settings, and a "
        "failover can lose their rows unless they have synchronous_commit = on");
  if (kind == ReplyKind::kEarlyCommit) environment_.reply_gate.count_early_commit();
  if (kind == ReplyKind::kPossibleDamage) {
    const auto rights = environment_.login_authorizer.query_session_rights(backend_pid_);
    if (rights && rights->may_use_redis_keys) primary_services_->suspect_schema(database_oid_);
  }
  if (kind == ReplyKind::kOther || kind == ReplyKind::kEarlyCommit ||
      kind == ReplyKind::kPossibleDamage)
    return "";
  const std::optional<std::string> warning = primary_services_->outbox.await_commands(
      database_oid_, kind == ReplyKind::kPreparedCommit ? 0 : backend_pid_);
  return warning ? std::optional(encode_warning("01000", *warning)) : std::nullopt;
}

// Waits until the reply `bytes` may be forwarded, and inserts Seshat's warnings into `bytes`.
// Returns false if the bytes must never be sent. A warning goes before the message that caused it.
// If part of that message was already sent, the warning follows the message instead.
inline bool Session::await_replies_approved(std::string_view& bytes) {
  replies_with_notices_.clear();
  ReadyMessages ready;
  std::size_t copied_bytes = 0;  // how much of `bytes` was copied to `replies_with_notices_`
  for (std::string_view unscanned_bytes = bytes; !unscanned_bytes.empty();) {
    const bool is_message_start = reply_scanner_.is_between_messages();
    const std::size_t scan_start_offset = bytes.size() - unscanned_bytes.size();
    if (!reply_scanner_.try_read_next_message(unscanned_bytes)) continue;
    ready.count_if_ready(reply_scanner_);
    if (database_oid_ == 0) continue;
    const std::optional<std::string> notice = prepare_to_forward_reply();
    if (!notice) {
      has_ended_ = true;
      return false;
    }
    const bool replaces_error = notice->starts_with('E');
    if (notice->empty() || (replaces_error && !is_message_start)) continue;
    const std::size_t insert_offset =
        is_message_start ? scan_start_offset : bytes.size() - unscanned_bytes.size();
    replies_with_notices_.append(bytes.substr(copied_bytes, insert_offset - copied_bytes))
        .append(*notice);
    copied_bytes = replaces_error ? bytes.size() - unscanned_bytes.size() : insert_offset;
  }
  ReplyGate& gate = environment_.reply_gate;
  if (primary_services_ && !bytes.empty() &&
      !(client_kind_ == ClientKind::kInternalClient
            ? gate.confirm_leadership(term_at_connect_, has_ended_)
            : gate.await_safe_to_reply(term_at_connect_, has_ended_))) {
    has_ended_ = true;
    return false;
  }
  if (!replies_with_notices_.empty())
    bytes = replies_with_notices_.append(bytes.substr(copied_bytes));
  on_replies_approved(ready);
  return true;
}

}  // namespace seshat::sql_server

#endif  // SESHAT_ADD_ONS_SQL_SERVER_SESSION_HPP
