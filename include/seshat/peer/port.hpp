// seshat/peer/port.hpp - accepts TCP connections on the peer port, and limits their number.
//
//   accept ──> stranger ── trust(): a call had the secret ──> trusted, until it ends
//                 └── the port is full, or kMaxStrangerMs have passed ──> disconnected
//
// gRPC accepts any number of connections, and can't be told to close one. So this class accepts
// them and hands them to gRPC, which owns and closes them. To disconnect one, it shuts the socket
// down; gRPC then reads the end of the stream.
//
// Bounds:  `max_connections`, counted until their owner has closed them. A new connection replaces
//          a stranger (base/strangers.hpp). If all are trusted, it waits in the kernel's queue.
// Threads: one of its own, from start() to stop(). trust(): any.
// Needs:   POSIX. Not gRPC.
#ifndef SESHAT_PEER_PORT_HPP
#define SESHAT_PEER_PORT_HPP

#include <fcntl.h>
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <functional>
#include <map>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/base/strangers.hpp"
#include "seshat/base/text.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/config/keys.hpp"

namespace seshat::peer_detail {

class PeerPort {
 public:
  struct Options {
    std::size_t max_connections = 0;
    int max_unacknowledged_ms = 0;  // the kernel ends a connection whose data waits longer
    // Takes the ownership of a connection that does not block.
    std::function<void(int listener, int connection)> hand_over;
    // Reports a problem, and the address that it concerns.
    std::function<void(std::string_view what, const std::string& from)> report;
  };

  PeerPort() = default;
  ~PeerPort() { stop(); }
  PeerPort(const PeerPort&) = delete;
  PeerPort& operator=(const PeerPort&) = delete;

  // Listens on all addresses of host:port. A wildcard host means IPv4 and IPv6. The error says why
  // none of them can be used.
  [[nodiscard]] Result<void> listen(const std::string& addr);
  [[nodiscard]] int number() const { return number_; }
  void start(Options options) {
    options_ = std::move(options);
    thread_ = std::thread([this] { run(); });
  }
  // Closes the port. Connections stay open.
  void stop();

  // `peer`: as gRPC names it, such as "ipv4:10.0.0.1:34567" or "ipv6:%5B::1%5D:34567".
  void trust(std::string_view peer);

 private:
  using Clock = std::chrono::steady_clock;
  static constexpr std::chrono::milliseconds kMaxStrangerMs{10'000};

  struct Connection {
    int fd;
    ino_t inode;  // tells whether `fd` still is this connection
    HostPort from;
    Clock::time_point due;  // a stranger is disconnected then
    bool is_disconnected = false;
  };

  [[nodiscard]] Result<void> listen_on_all(const char* host, const std::string& port);
  [[nodiscard]] Result<void> listen_on(addrinfo& address);
  void run();
  [[nodiscard]] bool accept(int listener);
  [[nodiscard]] bool make_room();
  // Returns how long until the next stranger is due; -1: there is none.
  [[nodiscard]] int end_overdue();
  void disconnect(Strangers::Id id);

  Options options_;
  std::vector<pollfd> files_;  // the listening sockets, then the reading end of a pipe
  int stop_pipe_ = -1;         // closed to end the thread
  int number_ = 0;
  std::thread thread_;

  std::mutex mutex_;  // guards everything below
  std::map<Strangers::Id, Connection> connections_;
  Strangers strangers_;
  Strangers::Id last_id_ = 0;
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Addresses ----------------------------------------------------------------------------------

// Removes a zone, and shows an IPv4 address that is mapped into IPv6 as IPv4.
[[nodiscard]] inline std::string plain_host(std::string_view host) {
  constexpr std::string_view kMapped = "::ffff:";
  if (host.starts_with(kMapped)) host.remove_prefix(kMapped.size());
  return std::string(host.substr(0, host.find('%')));
}

[[nodiscard]] inline HostPort host_port_of(const sockaddr_storage& address, socklen_t size) {
  std::array<char, NI_MAXHOST> host{};
  std::array<char, NI_MAXSERV> port{};
  (void)::getnameinfo(reinterpret_cast<const sockaddr*>(&address), size, host.data(), host.size(),
                      port.data(), port.size(), NI_NUMERICHOST | NI_NUMERICSERV);
  return {plain_host(host.data()), parse_number<std::uint16_t>(port.data()).value_or(0)};
}

// See PeerPort::trust(). Older versions of gRPC do not escape the brackets.
[[nodiscard]] inline HostPort host_port_of(std::string_view peer) {
  peer.remove_prefix(peer.find(':') + 1);
  const std::size_t colon = peer.rfind(':');
  std::string_view host = peer.substr(0, colon);
  if (host.starts_with("%5B")) host.remove_prefix(3);
  if (host.starts_with('[')) host = host.substr(1, host.size() - 2);
  return {plain_host(host), parse_number<std::uint16_t>(peer.substr(colon + 1)).value_or(0)};
}

// 0: `fd` is not an open socket.
[[nodiscard]] inline ino_t socket_inode(int fd) {
  struct stat status {};
  return ::fstat(fd, &status) == 0 && S_ISSOCK(status.st_mode) ? status.st_ino : 0;
}

inline void set_socket_option(int fd, int level, int name, int value) {
  (void)::setsockopt(fd, level, name, &value, sizeof value);
}

// ---- Listening ----------------------------------------------------------------------------------

inline Result<void> PeerPort::listen(const std::string& addr) {
  const std::size_t colon = addr.rfind(':');
  if (colon == std::string::npos) return Error{"it is not host:port"};
  std::string host = addr.substr(0, colon);
  if (host.size() > 2 && host.front() == '[') host = host.substr(1, host.size() - 2);
  const std::string port = addr.substr(colon + 1);
  const bool is_wildcard = is_wildcard_host(host);
  Result<void> listens = listen_on_all(is_wildcard ? "::" : host.c_str(), port);
  if (!listens && is_wildcard) listens = listen_on_all("0.0.0.0", port);
  if (!listens) return listens;
  std::array<int, 2> ends{};
  if (::pipe2(ends.data(), O_CLOEXEC) != 0) return Error{std::strerror(errno)};
  files_.push_back({ends[0], POLLIN, 0});
  stop_pipe_ = ends[1];
  return {};
}

inline Result<void> PeerPort::listen_on_all(const char* host, const std::string& port) {
  addrinfo wanted{};
  wanted.ai_socktype = SOCK_STREAM;
  addrinfo* found = nullptr;
  const int fault = ::getaddrinfo(host, port.c_str(), &wanted, &found);
  if (fault != 0) return Error{::gai_strerror(fault)};
  Result<void> last = Error{"it has no address"};
  for (addrinfo* each = found; each != nullptr; each = each->ai_next) last = listen_on(*each);
  ::freeaddrinfo(found);
  return files_.empty() ? last : Result<void>();
}

inline Result<void> PeerPort::listen_on(addrinfo& address) {
  const int fd = ::socket(address.ai_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
  if (fd < 0) return Error{std::strerror(errno)};
  set_socket_option(fd, SOL_SOCKET, SO_REUSEADDR, 1);
  if (address.ai_family == AF_INET6) set_socket_option(fd, IPPROTO_IPV6, IPV6_V6ONLY, 0);
  sockaddr_storage bound{};
  socklen_t size = sizeof bound;
  if (::bind(fd, address.ai_addr, address.ai_addrlen) != 0 || ::listen(fd, SOMAXCONN) != 0 ||
      ::getsockname(fd, reinterpret_cast<sockaddr*>(&bound), &size) != 0) {
    const Error error{std::strerror(errno)};
    ::close(fd);
    return error;
  }
  if (files_.empty()) number_ = host_port_of(bound, size).port;
  files_.push_back({fd, POLLIN, 0});
  return {};
}

inline void PeerPort::stop() {
  if (stop_pipe_ >= 0) ::close(std::exchange(stop_pipe_, -1));
  if (thread_.joinable()) thread_.join();
  for (const pollfd& file : std::exchange(files_, {})) ::close(file.fd);
}

// ---- Accepting ----------------------------------------------------------------------------------

// Nothing reports that gRPC has closed a connection, so a full port is checked again after a pause.
inline void PeerPort::run() {
  name_this_thread("peer-port");
  for (;;) {
    if (::poll(files_.data(), files_.size(), end_overdue()) < 0) continue;
    if (files_.back().revents != 0) return;
    for (const pollfd& file : files_) {
      if (file.revents == 0 || (make_room() && accept(file.fd))) continue;
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
    }
  }
}

// False: no connection was accepted, usually because the process has no file descriptor left.
inline bool PeerPort::accept(int listener) {
  sockaddr_storage address{};
  socklen_t size = sizeof address;
  const int fd = ::accept4(listener, reinterpret_cast<sockaddr*>(&address), &size,
                           SOCK_NONBLOCK | SOCK_CLOEXEC);
  if (fd < 0) return false;
  set_socket_option(fd, IPPROTO_TCP, TCP_NODELAY, 1);
#ifdef TCP_USER_TIMEOUT
  set_socket_option(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, options_.max_unacknowledged_ms);
#endif
  {
    const std::lock_guard lock(mutex_);
    const HostPort from = host_port_of(address, size);
    connections_[++last_id_] = {fd, socket_inode(fd), from, Clock::now() + kMaxStrangerMs};
    strangers_.add(last_id_, from.host);
  }
  options_.hand_over(listener, fd);
  return true;
}

// Returns whether another connection fits now. Strangers are disconnected before the port is full,
// so that a flood is accepted as fast as gRPC closes connections, and the kernel's queue stays
// short.
inline bool PeerPort::make_room() {
  const std::size_t most = options_.max_connections;
  std::unique_lock lock(mutex_);
  if (connections_.size() < most - most / 4) return true;
  std::size_t open = 0;
  std::erase_if(connections_, [&](const auto& entry) {
    const auto& [id, connection] = entry;
    const bool is_closed = socket_inode(connection.fd) != connection.inode;
    if (is_closed) strangers_.remove(id);
    if (!is_closed && !connection.is_disconnected) ++open;
    return is_closed;
  });
  const bool has_room = connections_.size() < most;
  const std::optional<Strangers::Id> stranger = strangers_.next_to_close();
  if (open < most - most / 4 || !stranger) return has_room;
  const HostPort from = connections_.at(*stranger).from;
  disconnect(*stranger);
  lock.unlock();
  options_.report("the peer port is full: closed a connection that has not authenticated",
                  join_address(from.host, from.port));
  return has_room;
}

inline int PeerPort::end_overdue() {
  const std::lock_guard lock(mutex_);
  const Clock::time_point now = Clock::now();
  for (const auto& [id, connection] : connections_) {
    if (!strangers_.contains(id)) continue;
    const auto left = std::chrono::ceil<std::chrono::milliseconds>(connection.due - now);
    if (left.count() > 0) return static_cast<int>(left.count());
    disconnect(id);
  }
  return -1;
}

// gRPC may close the descriptor at any time, and its number may then belong to another socket. A
// duplicate can't change between the check and the shutdown.
inline void PeerPort::disconnect(Strangers::Id id) {
  strangers_.remove(id);
  Connection& connection = connections_.at(id);
  connection.is_disconnected = true;
  if (socket_inode(connection.fd) != connection.inode) return;
  const int duplicate = ::fcntl(connection.fd, F_DUPFD_CLOEXEC, 0);
  const int fd = duplicate < 0 ? connection.fd : duplicate;  // the process may lack descriptors
  if (socket_inode(fd) == connection.inode) (void)::shutdown(fd, SHUT_RDWR);
  if (duplicate >= 0) ::close(duplicate);
}

inline void PeerPort::trust(std::string_view peer) {
  const HostPort from = host_port_of(peer);
  const std::lock_guard lock(mutex_);
  for (const auto& [id, connection] : connections_) {
    if (connection.from == from) strangers_.remove(id);
  }
}

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_PORT_HPP
