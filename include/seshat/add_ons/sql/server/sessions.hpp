// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/sessions.hpp - accepts connections, and owns their sessions.
//
// Bounds:  at most sql.max_connections clients, plus a small reserve. At that limit, a new client
//          displaces one that has not logged in yet. LoginAuthorizer limits logged-in clients.
// Threads: a dedicated thread accepts connections. Any thread may call the public functions.
#ifndef SESHAT_ADD_ONS_SQL_SERVER_SESSIONS_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_SESSIONS_HPP

#include <netinet/tcp.h>
#include <algorithm>
#include <asio/ip/tcp.hpp>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <system_error>
#include <thread>
#include <utility>

#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/add_ons/sql/postgres/pipe.hpp"
#include "seshat/add_ons/sql/server/session.hpp"
#include "seshat/add_ons/sql/settings_text.hpp"
#include "seshat/base/acceptors.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/base/unauthenticated.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/config/open_file_budget.hpp"
#include "seshat/pgwire.hpp"
#include "seshat/tls.hpp"

namespace seshat::sql_server {

// Accepts SQL connections, and owns the Session of each.
class SessionRegistry {
 public:
  using EndpointKind = Session::EndpointKind;

  SessionRegistry(const Session::Environment& environment, std::shared_ptr<const tls::Context> tls)
      : environment_(environment), tls_context_(std::move(tls)) {
    const std::size_t max_open_files = open_file_budget(environment.config).sql_files;
    max_client_sessions_ = std::min<std::size_t>(environment.config.sql.max_connections +
                                                     postgres::kFairShareExtraConnections +
                                                     postgres::kExtraLoginConnections,
                                                 std::max<std::size_t>(max_open_files * 2 / 5, 4));
  }
  ~SessionRegistry() {
    close();
    for (auto& [id, running_session] : running_sessions_) running_session.thread.join();
  }
  SessionRegistry(const SessionRegistry&) = delete;
  SessionRegistry& operator=(const SessionRegistry&) = delete;

  [[nodiscard]] Result<void> listen();
  // Ends all sessions, and stops accepting connections.
  void close() {
    is_closed_ = true;
    acceptors_.stop();
    const std::lock_guard lock(mutex_);
    for (const auto& [id, running_session] : running_sessions_) running_session.session->abort();
  }

  // Starts a session for a new connection, or refuses the connection if there are too many clients.
  // Seshat's own connections do not count towards the limit.
  void start_session(Session::NewConnection connection);
  // Removes ended sessions, and calls Session::close_if_stale() on the others. Call this function
  // whenever the SQL status changes.
  void close_stale_sessions(const ServiceStatus& status) {
    const std::lock_guard lock(mutex_);
    remove_ended_sessions();
    for (const auto& [id, running_session] : running_sessions_)
      running_session.session->close_if_stale(status);
  }
  // Calls Session::drain() on all sessions. Returns true if all of them allow the stop.
  [[nodiscard]] bool drain(Session::Drain which) {
    const std::lock_guard lock(mutex_);
    return std::ranges::count_if(running_sessions_, [which](const auto& entry) {
             return !entry.second.session->drain(which);
           }) == 0;
  }
  void set_tls_context(std::shared_ptr<const tls::Context> tls) {
    const std::lock_guard lock(mutex_);
    tls_context_ = std::move(tls);
  }
  // Returns the number of client connections, including those that other nodes forward to this one.
  [[nodiscard]] std::size_t client_session_count() const { return client_session_count_; }

  // Returns whether any client has logged in through the replica port (sql.replica_addr).
  [[nodiscard]] bool has_replica_port_clients() {
    const std::lock_guard lock(mutex_);
    return std::ranges::any_of(running_sessions_, [](const auto& id_and_session) {
      return id_and_session.second.session->is_replica_port_client();
    });
  }

 private:
  struct RunningSession {
    std::unique_ptr<Session> session;
    bool is_external_client = false;  // a client's connection, not one of Seshat's own
    std::atomic<bool> has_ended{false};
    std::thread thread;
  };

  // Listens on the TCP address `addr`. `setting_name` is the setting that holds `addr`, for the
  // error message.
  [[nodiscard]] Result<void> listen_on_tcp(const std::string& addr, const std::string& setting_name,
                                           EndpointKind endpoint_kind);
  void accept_client(Acceptors::Socket& socket, EndpointKind endpoint_kind);
  void enable_tcp_keepalive(Acceptors::Socket& socket) const;
  // The next two functions require that `mutex_` is held.
  void remove_ended_sessions();
  [[nodiscard]] bool try_make_room_for_client();

  [[nodiscard]] static std::string host_of(const Acceptors::Protocol::endpoint& address) {
    const std::string host = Acceptors::to_tcp_endpoint(address).address().to_string();
    return host.starts_with("::ffff:") ? host.substr(7) : host;
  }
  // Moves the file descriptor of an accepted socket into a new postgres::Socket.
  [[nodiscard]] static std::shared_ptr<postgres::Socket> move_socket_into_pipe(
      Acceptors::Socket& socket) {
    asio::error_code ignored;
    return std::make_shared<postgres::Socket>(postgres::FileHandle(socket.release(ignored)));
  }

  const Session::Environment& environment_;
  std::size_t max_client_sessions_ = 0;
  Acceptors acceptors_;
  std::atomic<bool> is_closed_{false};

  std::mutex mutex_;  // guards writes to the members below
  std::shared_ptr<const tls::Context> tls_context_;
  std::map<std::uint64_t, RunningSession> running_sessions_;
  std::uint64_t next_session_id_ = 0;
  std::atomic<std::size_t> client_session_count_{0};
  UnauthenticatedConnections unauthenticated_connections_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Result<void> SessionRegistry::listen() {
  using postgres::UnixSocketPort;
  const Config::Sql& config = environment_.config.sql;
  Result<void> listen_result = listen_on_tcp(config.addr, "sql.addr", EndpointKind::kPrimaryPort);
  if (listen_result && !config.replica_addr.empty()) {
    listen_result =
        listen_on_tcp(config.replica_addr, "sql.replica_addr", EndpointKind::kReplicaPort);
  }
  if (!listen_result) return listen_result;
  for (const UnixSocketPort port : {UnixSocketPort::kPrimary, UnixSocketPort::kRedisKeys}) {
    const std::string socket_name = postgres::PostgresHome::socket_file_name(port);
    const std::string path = environment_.home.syscall_path(socket_name);
    const auto endpoint_kind = port == UnixSocketPort::kRedisKeys ? EndpointKind::kRedisKeysSocket
                                                                  : EndpointKind::kPrimarySocket;
    const postgres::ScopedFilesystemUser run_as_directory_owner =
        environment_.home.impersonate_owner();
    listen_result = acceptors_.listen_unix(path, [this, endpoint_kind](int,
                                                                       Acceptors::Socket& socket) {
      start_session({move_socket_into_pipe(socket), endpoint_kind, ClientKind::kInternalClient});
    });
    if (!listen_result) {
      return Error{"can't listen on " + path + " in node.data_dir: " + listen_result.error().text};
    }
  }
  acceptors_.start("seshat-sql-port");
  return {};
}

inline Result<void> SessionRegistry::listen_on_tcp(const std::string& addr,
                                                   const std::string& setting_name,
                                                   EndpointKind endpoint_kind) {
  const HostPort address = split_host_port(addr).value_or(HostPort{});
  const Result<std::uint16_t> bound_port =
      acceptors_.listen_tcp(address.host, std::to_string(address.port),
                            [this, endpoint_kind](int, Acceptors::Socket& socket) {
                              accept_client(socket, endpoint_kind);
                            });
  if (bound_port) return {};
  return Error{
      "can't listen on " + setting_name + " " + addr + ": " + bound_port.error().text +
      "; choose another address, or stop the program that uses it, such as another PostgreSQL"};
}

inline void SessionRegistry::accept_client(Acceptors::Socket& socket, EndpointKind endpoint_kind) {
  asio::error_code error;
  const std::string host = host_of(socket.remote_endpoint(error));
  if (error) return;  // the client has disconnected
  const std::string local_host = host_of(socket.local_endpoint(error));
  socket.set_option(asio::ip::tcp::no_delay(true), error);
  enable_tcp_keepalive(socket);
  const std::uint16_t port = Acceptors::to_tcp_endpoint(socket.remote_endpoint(error)).port();
  const bool is_local =
      host == local_host || (is_loopback_host(host) && is_loopback_host(local_host));
  start_session({move_socket_into_pipe(socket), endpoint_kind,
                 is_local ? ClientKind::kLocalClient : ClientKind::kRegularClient, host, port});
}

// Enables TCP keepalive as sql.settings specifies. By default, a client whose machine has vanished
// is disconnected after two minutes. PostgreSQL then releases that client's locks.
inline void SessionRegistry::enable_tcp_keepalive(Acceptors::Socket& socket) const {
  asio::error_code ignored;
  socket.set_option(Acceptors::Socket::keep_alive(true), ignored);
  const auto postgres_settings = config::parse_sql_settings(environment_.config.sql.settings);
  const auto set_tcp_option = [&](int option, std::string_view setting_name, int value) {
    for (std::size_t i = 0; postgres_settings && i < postgres_settings->size(); ++i) {
      if ((*postgres_settings)[i].first == setting_name)
        value = config::parse_tcp_setting(setting_name, (*postgres_settings)[i].second).value_or(0);
    }
    if (value != 0) ::setsockopt(socket.native_handle(), IPPROTO_TCP, option, &value, sizeof value);
  };
#ifdef TCP_KEEPIDLE
  set_tcp_option(TCP_KEEPIDLE, "tcp_keepalives_idle", 60);
#else
  set_tcp_option(TCP_KEEPALIVE, "tcp_keepalives_idle", 60);
#endif
  set_tcp_option(TCP_KEEPINTVL, "tcp_keepalives_interval", 10);
  set_tcp_option(TCP_KEEPCNT, "tcp_keepalives_count", 6);
#ifdef TCP_USER_TIMEOUT
  set_tcp_option(TCP_USER_TIMEOUT, "tcp_user_timeout", 0);
#endif
}

// Starts a session and its thread for a new connection, or refuses the connection. Refusing does
// not block, because the error message fits in a new socket's send buffer.
inline void SessionRegistry::start_session(Session::NewConnection connection) {
  const std::string host = connection.host;
  const std::shared_ptr<postgres::Pipe> client = connection.client_pipe;
  const auto refuse_connection = [&] {
    (void)client->write(
        is_closed_ ? pgwire::encode_error_or_notice("FATAL", "57P03", "this node is stopping")
                   : pgwire::encode_error_or_notice(
                         "FATAL", "53300", "too many SQL connections (sql.max_connections)"));
    client->close();
  };
  const std::lock_guard lock(mutex_);
  const bool is_external = !host.empty();
  if (is_closed_ || (is_external && !try_make_room_for_client())) return refuse_connection();
  if (environment_.config.has_sql_tls() && is_external &&
      connection.endpoint_kind != EndpointKind::kTunnel)
    connection.tls_context = tls_context_;
  const std::uint64_t id = next_session_id_++;
  RunningSession& running_session = running_sessions_[id];
  running_session.session = std::make_unique<Session>(environment_, std::move(connection));
  try {
    running_session.thread = std::thread([&running_session] {
      name_this_thread("seshat-sql");
      running_session.session->run();
      running_session.has_ended = true;
    });
  } catch (const std::system_error&) {
    running_sessions_.erase(id);
    return refuse_connection();
  }
  running_session.is_external_client = is_external;
  if (is_external) ++client_session_count_;
  if (is_external) unauthenticated_connections_.add(id, host);
}

inline void SessionRegistry::remove_ended_sessions() {
  for (auto it = running_sessions_.begin(); it != running_sessions_.end();) {
    RunningSession& running_session = it->second;
    const bool has_ended = running_session.has_ended;
    if (has_ended || running_session.session->has_logged_in())
      unauthenticated_connections_.remove(it->first);
    if (has_ended) running_session.thread.join();
    if (has_ended && running_session.is_external_client) --client_session_count_;
    it = has_ended ? running_sessions_.erase(it) : std::next(it);
  }
}

// Returns whether another client may connect. At the connection limit, this function aborts a
// session that has not logged in. An aborted session may take a moment to end, so the limit can be
// exceeded by up to 64.
inline bool SessionRegistry::try_make_room_for_client() {
  if (client_session_count_ >= max_client_sessions_) remove_ended_sessions();
  if (client_session_count_ < max_client_sessions_) return true;
  const std::optional<UnauthenticatedConnections::Id> session_id_to_close =
      unauthenticated_connections_.next_to_close();
  if (!session_id_to_close || client_session_count_ >= max_client_sessions_ + 64) return false;
  unauthenticated_connections_.remove(*session_id_to_close);
  running_sessions_.at(*session_id_to_close).session->abort_login();
  return true;
}

}  // namespace seshat::sql_server

#endif  // SESHAT_ADD_ONS_SQL_SERVER_SESSIONS_HPP
