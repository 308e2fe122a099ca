// SPDX-License-Identifier: Apache-2.0
// seshat/peer/port.hpp - accepts TCP connections on the peer port, and limits their number.
//
//   accept ──> unauthenticated ── a call is accepted (mark_authenticated) ─────> authenticated
//                 └── the port is full, or kAuthTimeout has passed ────────────> disconnected
//
// PeerPort accepts connections itself, because gRPC can neither limit their number nor close a
// chosen one. It waits for a connection's first byte, which shows whether the caller speaks TLS.
// Then it passes the connection to gRPC, which owns it from then on. To end a connection, PeerPort
// shuts its socket down; gRPC then reads the end of the stream.
//
// Bounds:  at most `max_connections`. A connection counts until gRPC has closed it. Near the limit,
//          a new connection replaces an unauthenticated one (base/unauthenticated.hpp). If the port
//          is full of authenticated connections, new ones wait in the kernel's accept queue.
// Threads: PeerPort runs its own thread. Any thread may call mark_authenticated().
// Needs:   asio, POSIX. Not gRPC.
#ifndef SESHAT_PEER_PORT_HPP
#define SESHAT_PEER_PORT_HPP

#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include <asio/ip/tcp.hpp>
#include <asio/steady_timer.hpp>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/base/acceptors.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"
#include "seshat/base/unauthenticated.hpp"
#include "seshat/config/keys.hpp"

namespace seshat::peer_detail {

// Accepts TCP connections from other nodes, limits their number, and hands them to gRPC.
class PeerPort {
 public:
  struct NewConnection {
    int listener_fd;
    int fd;  // a non-blocking socket, from which nothing was read
    bool is_tls;
    std::string remote_addr;
  };
  struct Options {
    std::size_t max_connections = 0;
    // TCP_USER_TIMEOUT: how long sent data may stay unacknowledged before the kernel disconnects.
    int tcp_user_timeout_ms = 0;
    // Takes ownership of the connection's socket.
    std::function<void(const NewConnection&)> on_accepted;
    // Receives the description of a problem, and the remote address involved.
    std::function<void(std::string_view problem, const std::string& remote_addr)> report_problem;
  };

  PeerPort() = default;
  ~PeerPort() { stop(); }
  PeerPort(const PeerPort&) = delete;
  PeerPort& operator=(const PeerPort&) = delete;

  // Listens on all addresses of host:port. A wildcard host means IPv4 and IPv6. Fails if no address
  // can be used.
  [[nodiscard]] Result<void> listen(const std::string& addr);
  [[nodiscard]] int port_number() const { return port_number_; }
  void start(Options options) {
    options_ = std::move(options);
    acceptors_.start("peer-port", [this] { return try_make_room_for_connection(); });
  }
  // Closes the port. Connections stay open.
  void stop() { acceptors_.stop(); }

  // Marks the connection from `grpc_address` as authenticated. The address is in gRPC's format,
  // such as "ipv4:10.0.0.1:34567" or "ipv6:%5B::1%5D:34567".
  void mark_authenticated(std::string_view grpc_address);

 private:
  using Clock = std::chrono::steady_clock;
  static constexpr std::chrono::milliseconds kAuthTimeout{10'000};

  struct Connection {
    int fd;
    ino_t inode;  // the socket's inode, which reveals whether `fd` was closed or reused
    HostPort remote_addr;
    Clock::time_point auth_deadline;  // the connection must authenticate by this time
    bool was_shut_down = false;
  };

  // Configures an accepted socket, and tracks it as unauthenticated.
  void adopt_connection(int listener_fd, Acceptors::Socket& socket);
  // Passes `connection` to `on_accepted` when its first byte arrives. Closes it if it ends first.
  void await_first_byte(Acceptors::Socket socket, NewConnection connection);
  // Returns whether another connection can be accepted. May close an unauthenticated one first.
  [[nodiscard]] bool try_make_room_for_connection();
  // Closes the connections that have not authenticated in time, and sets the timer for the next
  // deadline.
  void close_overdue_connections();
  void disconnect(UnauthenticatedConnections::Id id);

  Options options_;
  Acceptors acceptors_;
  std::optional<asio::steady_timer> auth_timer_;  // fires at the next authentication deadline
  int port_number_ = 0;

  std::mutex mutex_;  // guards everything below
  std::map<UnauthenticatedConnections::Id, Connection> connections_;
  UnauthenticatedConnections unauthenticated_connections_;
  UnauthenticatedConnections::Id last_connection_id_ = 0;
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Addresses ----------------------------------------------------------------------------------

// Returns `host` without its IPv6 zone ("%eth0"). An IPv4-mapped address becomes plain IPv4.
[[nodiscard]] inline std::string normalize_host(std::string_view host) {
  constexpr std::string_view kIpv4MappedPrefix = "::ffff:";
  if (host.starts_with(kIpv4MappedPrefix)) host.remove_prefix(kIpv4MappedPrefix.size());
  return std::string(host.substr(0, host.find('%')));
}

// Parses an address in gRPC's format, such as "ipv6:%5B::1%5D:34567". Older versions of gRPC do not
// escape the brackets.
[[nodiscard]] inline HostPort parse_grpc_address(std::string_view grpc_address) {
  grpc_address.remove_prefix(grpc_address.find(':') + 1);
  const std::size_t colon_position = grpc_address.rfind(':');
  std::string_view host = grpc_address.substr(0, colon_position);
  if (host.starts_with("%5B")) host.remove_prefix(3);
  if (host.starts_with('[')) host = host.substr(1, host.size() - 2);
  return {normalize_host(host),
          parse_number<std::uint16_t>(grpc_address.substr(colon_position + 1)).value_or(0)};
}

// Returns the inode of `fd`, or 0 if `fd` is not an open socket.
[[nodiscard]] inline ino_t socket_inode(int fd) {
  struct stat file_status{};
  return ::fstat(fd, &file_status) == 0 && S_ISSOCK(file_status.st_mode) ? file_status.st_ino : 0;
}

// ---- Listening ----------------------------------------------------------------------------------

inline Result<void> PeerPort::listen(const std::string& addr) {
  const std::size_t colon_position = addr.rfind(':');
  if (colon_position == std::string::npos) return Error{"it is not host:port"};
  std::string host = addr.substr(0, colon_position);
  if (host.size() > 2 && host.front() == '[') host = host.substr(1, host.size() - 2);
  const std::string port = addr.substr(colon_position + 1);
  const bool is_wildcard = is_wildcard_host(host);
  const auto adopt_connection = std::bind_front(&PeerPort::adopt_connection, this);
  Result<std::uint16_t> bound_port =
      acceptors_.listen_tcp(is_wildcard ? "::" : host, port, adopt_connection);
  if (!bound_port && is_wildcard)
    bound_port = acceptors_.listen_tcp("0.0.0.0", port, adopt_connection);
  if (!bound_port) return bound_port.error();
  port_number_ = *bound_port;
  auth_timer_.emplace(acceptors_.io_context());
  return {};
}

// ---- Accepting ----------------------------------------------------------------------------------

inline void PeerPort::adopt_connection(int listener_fd, Acceptors::Socket& socket) {
  asio::error_code error;
  const asio::ip::tcp::endpoint remote_endpoint =
      Acceptors::to_tcp_endpoint(socket.remote_endpoint(error));
  if (!error) socket.native_non_blocking(true, error);
  if (error) return;  // the peer has disconnected
  socket.set_option(asio::ip::tcp::no_delay(true), error);
  const int fd = socket.native_handle();
#ifdef TCP_USER_TIMEOUT
  const int timeout_ms = options_.tcp_user_timeout_ms;
  (void)::setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &timeout_ms, sizeof timeout_ms);
#endif
  const HostPort remote_addr{normalize_host(remote_endpoint.address().to_string()),
                             remote_endpoint.port()};
  {
    const std::lock_guard lock(mutex_);
    connections_[++last_connection_id_] = {fd, socket_inode(fd), remote_addr,
                                           Clock::now() + kAuthTimeout};
    unauthenticated_connections_.add(last_connection_id_, remote_addr.host);
  }
  await_first_byte(std::move(socket),
                   {listener_fd, fd, false, join_host_port(remote_addr.host, remote_addr.port)});
  close_overdue_connections();
}

inline void PeerPort::await_first_byte(Acceptors::Socket socket, NewConnection connection) {
  constexpr char kTlsHandshakeRecord = 22;  // RFC 8446, section 5.1
  struct Waiting {
    Acceptors::Socket socket;
    NewConnection connection;
    char first_byte = 0;
  };
  const auto waiting = std::make_shared<Waiting>(Waiting{std::move(socket), std::move(connection)});
  const auto on_received = [this, waiting](asio::error_code error, std::size_t /*size*/) {
    if (!error) waiting->socket.release(error);
    waiting->connection.is_tls = waiting->first_byte == kTlsHandshakeRecord;
    if (!error) options_.on_accepted(waiting->connection);
  };
  waiting->socket.async_receive(asio::buffer(&waiting->first_byte, 1),
                                Acceptors::Socket::message_peek, on_received);
}

// Returns whether another connection can be accepted now. Once three quarters of `max_connections`
// are in use, closes an unauthenticated connection. Closing early keeps the kernel's accept queue
// short during a flood.
inline bool PeerPort::try_make_room_for_connection() {
  const std::size_t max_connections = options_.max_connections;
  std::unique_lock lock(mutex_);
  if (connections_.size() < max_connections - max_connections / 4) return true;
  std::size_t live_connection_count = 0;
  std::erase_if(connections_, [&](const auto& entry) {
    const auto& [id, connection] = entry;
    const bool is_closed_by_grpc = socket_inode(connection.fd) != connection.inode;
    if (is_closed_by_grpc) unauthenticated_connections_.remove(id);
    if (!is_closed_by_grpc && !connection.was_shut_down) ++live_connection_count;
    return is_closed_by_grpc;
  });
  const bool has_room = connections_.size() < max_connections;
  const std::optional<UnauthenticatedConnections::Id> id_to_close =
      unauthenticated_connections_.next_to_close();
  if (live_connection_count < max_connections - max_connections / 4 || !id_to_close)
    return has_room;
  const HostPort remote_addr = connections_.at(*id_to_close).remote_addr;
  disconnect(*id_to_close);
  lock.unlock();
  options_.report_problem("the peer port is full: closed a connection that has not authenticated",
                          join_host_port(remote_addr.host, remote_addr.port));
  return has_room;
}

inline void PeerPort::close_overdue_connections() {
  const std::lock_guard lock(mutex_);
  const Clock::time_point now = Clock::now();
  for (const auto& [id, connection] : connections_) {
    if (!unauthenticated_connections_.contains(id)) continue;
    if (connection.auth_deadline > now) {
      auth_timer_->expires_at(connection.auth_deadline);
      return auth_timer_->async_wait([this](asio::error_code error) {
        if (!error) close_overdue_connections();
      });
    }
    disconnect(id);
  }
}

// Shuts down a connection's socket. Works on a duplicate of the descriptor, because gRPC may close
// the original at any time. Another socket could then get the same descriptor number, and be shut
// down by mistake.
inline void PeerPort::disconnect(UnauthenticatedConnections::Id id) {
  unauthenticated_connections_.remove(id);
  Connection& connection = connections_.at(id);
  connection.was_shut_down = true;
  if (socket_inode(connection.fd) != connection.inode) return;
  const int duplicate_fd = ::fcntl(connection.fd, F_DUPFD_CLOEXEC, 0);
  // Use the original descriptor if the process has no descriptor left for a duplicate.
  const int fd = duplicate_fd < 0 ? connection.fd : duplicate_fd;
  if (socket_inode(fd) == connection.inode) (void)::shutdown(fd, SHUT_RDWR);
  if (duplicate_fd >= 0) ::close(duplicate_fd);
}

inline void PeerPort::mark_authenticated(std::string_view grpc_address) {
  const HostPort remote_addr = parse_grpc_address(grpc_address);
  const std::lock_guard lock(mutex_);
  for (const auto& [id, connection] : connections_) {
    if (connection.remote_addr == remote_addr) unauthenticated_connections_.remove(id);
  }
}

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_PORT_HPP
