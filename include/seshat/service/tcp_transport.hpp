// SPDX-License-Identifier: Apache-2.0
// seshat/service/tcp_transport.hpp - sends packets between members over TCP.
//
// FOR PRIVATE NETWORKS ONLY. Nothing is encrypted or authenticated. Anyone who can reach the port can
// act as a member, and so read and change all data.
//
//   send() ──> kResolving ──> kGreeting ──> kOpen ──> kClosed: an error, or 5 s of silence
//   accept ───────────────────────^
//
// A connection carries records (codec.hpp) in both directions. The first is a hello with the sender's
// group and id, so that a wrong address does no harm. An empty record each second is a keepalive.
// The next send() after a break dials again. Packets go to the member's address if it answers there.
// So a second process with its id can't take them away. Child programs inherit no socket.
//
// Bounds:  kMaxConnections, each with one packet of input and kMaxQueuedBytes of output. Further
//          packets are lost.
// Threads: the one thread that runs the io_context.
// Needs:   asio.
#ifndef SESHAT_SERVICE_TCP_TRANSPORT_HPP
#define SESHAT_SERVICE_TCP_TRANSPORT_HPP

#include <fcntl.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <asio/io_context.hpp>
#include <asio/ip/tcp.hpp>
#include <asio/steady_timer.hpp>
#include <cerrno>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

#include "seshat/config/address.hpp"
#include "seshat/service/codec.hpp"
#include "seshat/service/parts.hpp"

namespace seshat::service {

class TcpTransport final : public Transport {
 public:
  // Will listen at `address`, "host:port". Talks only to members with the same `group_id`.
  TcpTransport(asio::io_context& io, std::uint64_t group_id, MemberId id, std::string address)
      : io_(io), group_id_(group_id), id_(id), address_(std::move(address)) {}
  TcpTransport(const TcpTransport&) = delete;
  TcpTransport& operator=(const TcpTransport&) = delete;
  ~TcpTransport() override {
    for (const ConnectionPtr& connection : connections_) connection->close();
  }

  // Fails if it can't listen.
  Result<void> start(Events events) override;
  void send(MemberId to, const std::string& address, std::string_view packet) override;

 private:
  using Tcp = asio::ip::tcp;
  static constexpr std::string_view kProtocol = "seshat service 1";
  static constexpr std::size_t kMaxHelloBytes = 64;
  static constexpr std::size_t kMaxConnections = 128;
  static constexpr std::size_t kMaxQueuedBytes = 4 << 20;
  static constexpr int kMaxSilentSeconds = 5;

  enum class State : std::uint8_t { kResolving, kGreeting, kOpen, kClosed };
  struct Connection {
    explicit Connection(asio::io_context& io) : socket(io) {}
    void close() {
      asio::error_code ignored;
      socket.close(ignored);
      state = State::kClosed;
    }

    Tcp::socket socket;
    State state = State::kGreeting;
    MemberId peer = 0;  // 0 until an accepted connection has said hello
    bool is_dialled = false;
    int silent_seconds = 0;
    std::uint64_t last_packet_number = 0;  // higher: its hello or its last packet came later
    std::array<char, 64 << 10> read_buffer{};
    std::string input;    // an incomplete record
    std::string writing;  // empty unless a write is in progress
    std::string queued;   // waits for that write, or for the peer's hello
  };
  struct Name {
    std::vector<Tcp::endpoint> endpoints;  // the last answer of DNS
    bool is_resolving = false;
  };
  using ConnectionPtr = std::shared_ptr<Connection>;

  // Returns a handler for asio. It closes the connection after an error, and otherwise calls `next`.
  template <class Next>
  auto on_success(const ConnectionPtr& connection, Next next) {
    return [this, connection, next = std::move(next)](const asio::error_code& error,
                                                      const auto& result) -> void {
      if (connection->state == State::kClosed) return;  // `this` may be gone
      if (error) return close(connection, error.message());
      next(result);
    };
  }
  [[nodiscard]] std::string hello_of(MemberId member) const {
    return std::string(kProtocol) + encode(std::pair(group_id_, member));
  }
  [[nodiscard]] asio::error_code open_socket(auto& socket, const Tcp& protocol);
  [[nodiscard]] asio::error_code accept_socket(Tcp::socket& socket);
  [[nodiscard]] ConnectionPtr find(MemberId peer, bool prefers_dialled) const;
  void dial(MemberId peer, const HostPort& address);
  void connect(const ConnectionPtr& connection, std::vector<Tcp::endpoint> endpoints);
  void accept();
  void greet(const ConnectionPtr& connection);
  void read(const ConnectionPtr& connection);
  void take_input(const ConnectionPtr& connection);
  void take_hello(const ConnectionPtr& connection, std::string_view hello);
  void enqueue(const ConnectionPtr& connection, std::string_view packet);
  void flush(const ConnectionPtr& connection);
  void write(const ConnectionPtr& connection);
  void close(const ConnectionPtr& connection, const std::string& reason);
  void each_second();

  asio::io_context& io_;
  const std::uint64_t group_id_;
  const MemberId id_;
  const std::string address_;
  Events events_;
  Tcp::resolver resolver_{io_};
  std::map<std::string, Name> names_;
  Tcp::acceptor acceptor_{io_};
  bool is_accepting_ = false;
  asio::steady_timer timer_{io_};
  std::vector<ConnectionPtr> connections_;  // oldest first
  std::set<MemberId> dialled_in_this_second_;
  std::uint64_t packet_count_ = 0;
  std::shared_ptr<int> lifetime_ = std::make_shared<int>();  // handlers may outlive this object
};

// =================================================================================================
// Bodies
// =================================================================================================

// asio can't set close-on-exec. Setting it later would miss a child that another thread starts in between.
#ifdef SOCK_CLOEXEC
namespace tcp_detail {
inline asio::error_code adopt(auto& socket, const asio::ip::tcp& protocol, int descriptor) {
  if (descriptor < 0) return {errno, asio::system_category()};
  asio::error_code error;
  socket.assign(protocol, descriptor, error);
  if (error) ::close(descriptor);
  return error;
}
}  // namespace tcp_detail

asio::error_code TcpTransport::open_socket(auto& socket, const Tcp& protocol) {
  return tcp_detail::adopt(socket, protocol,
                           ::socket(protocol.family(), SOCK_STREAM | SOCK_CLOEXEC, 0));
}

inline asio::error_code TcpTransport::accept_socket(Tcp::socket& socket) {
  const Tcp protocol = acceptor_.local_endpoint().protocol();
  return tcp_detail::adopt(socket, protocol,
                           ::accept4(acceptor_.native_handle(), nullptr, nullptr, SOCK_CLOEXEC));
}
#else  // macOS has no better way
asio::error_code TcpTransport::open_socket(auto& socket, const Tcp& protocol) {
  asio::error_code error;
  socket.open(protocol, error);
  if (!error) ::fcntl(socket.native_handle(), F_SETFD, FD_CLOEXEC);
  return error;
}

inline asio::error_code TcpTransport::accept_socket(Tcp::socket& socket) {
  asio::error_code error;
  acceptor_.accept(socket, error);
  if (!error) ::fcntl(socket.native_handle(), F_SETFD, FD_CLOEXEC);
  return error;
}
#endif

inline Result<void> TcpTransport::start(Events events) {
  events_ = std::move(events);
  const std::optional<HostPort> address = split_host_port(address_);
  if (!address) return Error{"can't listen at \"" + address_ + "\": write it as host:port"};
  const std::string port = std::to_string(address->port);
  Tcp::endpoint endpoint;
  try {
    endpoint = *resolver_.resolve(address->host, port, Tcp::resolver::numeric_service).begin();
    if (const asio::error_code error = open_socket(acceptor_, endpoint.protocol()))
      throw asio::system_error(error);
    acceptor_.set_option(Tcp::acceptor::reuse_address(true));
    acceptor_.bind(endpoint);
    acceptor_.listen();
    acceptor_.non_blocking(true);
  } catch (const asio::system_error& error) {
    return Error{"can't listen at " + address_ + ": " + error.code().message()};
  }
  // Debian and Ubuntu map a machine's own name to 127.0.1.1.
  if (endpoint.address().is_loopback() && !is_loopback_host(address->host) && events_.log)
    events_.log("WARNING: other machines can't reach this member, because its name " +
                address->host + " leads to " + endpoint.address().to_string() +
                " here. Correct /etc/hosts, or set Options::address to 0.0.0.0:" + port);
  each_second();
  return {};
}

// While the address does not answer, packets take a connection that the peer has dialled. Its name may
// still lead to its last IP address.
inline void TcpTransport::send(MemberId to, const std::string& address, std::string_view packet) {
  const auto is_dialled = [to](const ConnectionPtr& connection) {
    return connection->peer == to && connection->is_dialled;
  };
  if (std::ranges::none_of(connections_, is_dialled) && !address.empty() &&
      (dialled_in_this_second_.insert(to).second || !find(to, true))) {
    if (const auto host_port = split_host_port(address)) dial(to, *host_port);
  }
  if (const ConnectionPtr connection = find(to, !address.empty())) enqueue(connection, packet);
}

// Among equals, prefers the connection that has spoken last, because the peer may have given up another.
inline TcpTransport::ConnectionPtr TcpTransport::find(MemberId peer, bool prefers_dialled) const {
  const auto rank = [&](const Connection& connection) {
    return std::tuple(connection.state == State::kOpen,
                      prefers_dialled && connection.is_dialled && connection.silent_seconds <= 2,
                      connection.last_packet_number);
  };
  ConnectionPtr best;
  for (const ConnectionPtr& connection : connections_) {
    if (connection->peer == peer && (!best || rank(*connection) > rank(*best))) best = connection;
  }
  return best;
}

// Dials a name's last IP addresses at once, and looks it up for the next time. So a slow or dead name
// server does not keep members apart.
inline void TcpTransport::dial(MemberId peer, const HostPort& address) {
  const ConnectionPtr connection = connections_.emplace_back(std::make_shared<Connection>(io_));
  connection->peer = peer;
  connection->is_dialled = true;
  connection->state = State::kResolving;
  Name& name = names_[join_host_port(address.host, address.port)];
  const auto on_resolved = [this, connection, &name, alive = std::weak_ptr(lifetime_)](
                               const asio::error_code& error,
                               const Tcp::resolver::results_type& endpoints) {
    if (alive.expired()) return;
    name.is_resolving = false;
    if (!error) name.endpoints.assign(endpoints.begin(), endpoints.end());
    if (connection->state != State::kResolving) return;
    if (error) return close(connection, error.message());
    connect(connection, name.endpoints);
  };
  asio::error_code is_no_ip;
  if (const auto ip = asio::ip::make_address(address.host, is_no_ip); !is_no_ip) {
    name.endpoints.assign(1, {ip, address.port});
  } else if (!std::exchange(name.is_resolving, true)) {
    resolver_.async_resolve(address.host, std::to_string(address.port),
                            Tcp::resolver::numeric_service, on_resolved);
  }
  if (!name.endpoints.empty()) connect(connection, name.endpoints);
}

// Tries one endpoint after the other. If open_socket() fails, asio opens a socket, or reports why not.
inline void TcpTransport::connect(const ConnectionPtr& connection,
                                  std::vector<Tcp::endpoint> endpoints) {
  connection->close();
  connection->state = State::kGreeting;
  const Tcp::endpoint endpoint = endpoints.front();
  endpoints.erase(endpoints.begin());
  // After an error, async_connect() opens the socket itself, or reports why it can't.
  std::ignore = open_socket(connection->socket, endpoint.protocol());
  connection->socket.async_connect(endpoint,
                                   [this, connection, endpoints](const asio::error_code& error) {
                                     if (connection->state == State::kClosed)
                                       return;  // `this` may be gone
                                     if (!error) return greet(connection);
                                     if (endpoints.empty())
                                       return close(connection, error.message());
                                     connect(connection, endpoints);
                                   });
}

inline void TcpTransport::accept() {
  is_accepting_ = true;
  acceptor_.async_wait(
      Tcp::acceptor::wait_read, [this, alive = std::weak_ptr(lifetime_)](asio::error_code error) {
        if (alive.expired()) return;
        is_accepting_ = false;
        const auto connection = std::make_shared<Connection>(io_);
        if (!error) error = accept_socket(connection->socket);
        if (error == asio::error::would_block || error == asio::error::connection_aborted)
          return accept();
        if (error) return;  // each_second() tries again
        connections_.push_back(connection);
        greet(connection);
        if (connections_.size() > kMaxConnections) {
          const ConnectionPtr oldest_unknown =
              *std::ranges::find(connections_, MemberId{0}, &Connection::peer);
          close(oldest_unknown, "too many connections");
        }
        accept();
      });
}

inline void TcpTransport::greet(const ConnectionPtr& connection) {
  asio::error_code ignored;
  connection->socket.set_option(Tcp::no_delay(true), ignored);
  append_record(connection->writing, hello_of(id_));
  write(connection);
  read(connection);
}

inline void TcpTransport::read(const ConnectionPtr& connection) {
  const auto on_read = [this, connection](std::size_t size) {
    if (connection->state == State::kOpen) connection->silent_seconds = 0;
    connection->input.append(connection->read_buffer.data(), size);
    take_input(connection);
    if (connection->state != State::kClosed) read(connection);
  };
  connection->socket.async_read_some(asio::buffer(connection->read_buffer),
                                     on_success(connection, on_read));
}

inline void TcpTransport::take_input(const ConnectionPtr& connection) {
  std::string_view rest = connection->input;
  while (connection->state != State::kClosed) {
    const bool is_open = connection->state == State::kOpen;
    const Record record = take_record(rest, is_open ? kMaxPacketBytes : kMaxHelloBytes);
    if (record.status == Record::Status::kIncomplete) break;
    if (record.status == Record::Status::kDamaged)
      return close(connection, "it has sent invalid bytes");
    if (!record.body.empty()) connection->last_packet_number = ++packet_count_;
    if (!is_open) take_hello(connection, record.body);
    if (is_open && !record.body.empty()) events_.on_packet(connection->peer, record.body);
  }
  connection->input.erase(0, connection->input.size() - rest.size());
}

inline void TcpTransport::take_hello(const ConnectionPtr& connection, std::string_view hello) {
  const MemberId peer = hello.size() < 8 ? 0 : read_little_endian(hello.substr(hello.size() - 8));
  if (peer == 0 || hello != hello_of(peer))
    return close(connection, "it belongs to another group; all members need the same founders");
  if (connection->peer != 0 && connection->peer != peer)
    return close(connection, "member " + std::to_string(peer) + " answers at its address");
  connection->peer = peer;
  connection->state = State::kOpen;
  flush(connection);
}

inline void TcpTransport::enqueue(const ConnectionPtr& connection, std::string_view packet) {
  if (connection->queued.size() < kMaxQueuedBytes) append_record(connection->queued, packet);
  flush(connection);
}

inline void TcpTransport::flush(const ConnectionPtr& connection) {
  if (connection->state != State::kOpen || !connection->writing.empty() ||
      connection->queued.empty())
    return;
  connection->writing.swap(connection->queued);
  write(connection);
}

inline void TcpTransport::write(const ConnectionPtr& connection) {
  const auto on_written = [this, connection](std::size_t size) {
    connection->writing.erase(0, size);
    if (!connection->writing.empty()) return write(connection);
    flush(connection);
  };
  connection->socket.async_write_some(asio::buffer(connection->writing),
                                      on_success(connection, on_written));
}

inline void TcpTransport::close(const ConnectionPtr& connection, const std::string& reason) {
  connection->close();
  std::erase(connections_, connection);
  if (connection->peer != 0 && !find(connection->peer, true) && events_.on_unreachable)
    events_.on_unreachable(connection->peer, reason);
}

inline void TcpTransport::each_second() {
  if (!is_accepting_) accept();
  dialled_in_this_second_.clear();
  for (const ConnectionPtr& connection : std::vector(connections_)) {
    if (connection->state == State::kOpen) enqueue(connection, {});
    if (++connection->silent_seconds > kMaxSilentSeconds) close(connection, "it does not answer");
  }
  timer_.expires_after(std::chrono::seconds(1));
  timer_.async_wait([this, alive = std::weak_ptr(lifetime_)](const asio::error_code&) {
    if (!alive.expired()) each_second();
  });
}

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_TCP_TRANSPORT_HPP
