// SPDX-License-Identifier: Apache-2.0
// seshat/base/acceptors.hpp - listening sockets, and a thread that accepts their connections.
//
//   listen_tcp(), listen_unix() ──> start() ──> on_accept(listener, socket), for each connection
//
// Use this for ports whose connections are served by gRPC or by dedicated threads, not by asio.
//
// Bounds:  new connections wait in the kernel's backlog while the `try_make_room` callback returns
//          false, or while no file descriptor is free.
// Threads: callbacks and io_context() handlers run on the accept thread. One owner makes all calls.
// Needs:   asio; POSIX.
#ifndef SESHAT_BASE_ACCEPTORS_HPP
#define SESHAT_BASE_ACCEPTORS_HPP

#include <fcntl.h>
#include <sys/un.h>
#include <unistd.h>

#include <algorithm>
#include <asio/basic_socket_acceptor.hpp>
#include <asio/error.hpp>
#include <asio/generic/stream_protocol.hpp>
#include <asio/io_context.hpp>
#include <asio/ip/tcp.hpp>
#include <asio/ip/v6_only.hpp>
#include <asio/local/stream_protocol.hpp>
#include <asio/steady_timer.hpp>
#include <chrono>
#include <cstdint>
#include <cstring>
#include <functional>
#include <list>
#include <string>
#include <system_error>
#include <thread>
#include <utility>

#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"

namespace seshat {

// A set of listening sockets, and a thread that accepts their connections.
class Acceptors {
 public:
  using Protocol = asio::generic::stream_protocol;
  using Socket = Protocol::socket;
  // A callback for each accepted connection. `socket` is in blocking mode. The socket is closed
  // when the callback returns, unless the callback calls socket.release(). `listener_fd` is the
  // listening file descriptor.
  using AcceptCallback = std::function<void(int listener_fd, Socket& socket)>;

  Acceptors() = default;
  ~Acceptors() { stop(); }
  Acceptors(const Acceptors&) = delete;
  Acceptors& operator=(const Acceptors&) = delete;

  // Listens on every local address of `host`, and returns the port. The host "::" includes IPv4. If
  // `port` is 0, the system chooses a port. An error contains only the system's message.
  [[nodiscard]] Result<std::uint16_t> listen_tcp(const std::string& host, const std::string& port,
                                                 const AcceptCallback& on_accept);
  // Listens on a Unix socket at `path`, replacing any existing file.
  [[nodiscard]] Result<void> listen_unix(const std::string& path, const AcceptCallback& on_accept) {
    if (path.size() >= sizeof(sockaddr_un::sun_path)) return Error{"its name is too long"};
    ::unlink(path.c_str());
    const asio::error_code error = listen(asio::local::stream_protocol::endpoint(path), on_accept);
    return error ? Error{error.message()} : Result<void>();
  }

  // Starts the thread that accepts connections. `try_make_room` is called before each connection,
  // and returns whether that connection may be accepted now.
  void start(const char* thread_name, std::function<bool()> try_make_room = [] { return true; }) {
    try_make_room_ = std::move(try_make_room);
    for (Listener& listener : listeners_) async_wait_for_connection(listener);
    thread_ = std::thread([this, thread_name] {
      name_this_thread(thread_name);
      io_context_.run();
    });
  }
  // Closes the listening sockets. No callback runs afterwards.
  void stop() {
    io_context_.stop();
    if (thread_.joinable()) thread_.join();
    listeners_.clear();
  }
  [[nodiscard]] asio::io_context& io_context() { return io_context_; }

  // Converts the local_endpoint() or remote_endpoint() of a TCP socket to a TCP endpoint.
  [[nodiscard]] static asio::ip::tcp::endpoint to_tcp_endpoint(const Protocol::endpoint& endpoint) {
    asio::ip::tcp::endpoint tcp_endpoint;
    if (endpoint.size() <= tcp_endpoint.capacity())
      std::memcpy(tcp_endpoint.data(), endpoint.data(), endpoint.size());
    return tcp_endpoint;
  }

 private:
  struct Listener {
    asio::basic_socket_acceptor<Protocol> acceptor;
    asio::steady_timer retry_timer;
    AcceptCallback on_accept;
  };

  [[nodiscard]] asio::error_code listen(const Protocol::endpoint& address,
                                        const AcceptCallback& on_accept);
  void async_wait_for_connection(Listener& listener) {
    listener.acceptor.async_wait(Socket::wait_read, [this, &listener](asio::error_code error) {
      if (error != asio::error::operation_aborted) accept(listener);
    });
  }
  void accept(Listener& listener);

  asio::io_context io_context_{1};
  std::list<Listener> listeners_;
  std::function<bool()> try_make_room_;
  std::thread thread_;
};

// =================================================================================================
// Bodies
// =================================================================================================

// Resolves `host` and listens on each of its addresses. Fails if any of them is already in use,
// because clients that connect to that address would reach another program.
inline Result<std::uint16_t> Acceptors::listen_tcp(const std::string& host, const std::string& port,
                                                   const AcceptCallback& on_accept) {
  asio::error_code error = asio::error::host_not_found;
  asio::ip::tcp::resolver resolver(io_context_);
  std::uint16_t bound_port = 0;
  std::list<asio::ip::tcp::endpoint> tried_endpoints;
  for (const auto& resolved_entry :
       resolver.resolve(host, port, asio::ip::tcp::resolver::passive, error)) {
    if (std::find(tried_endpoints.begin(), tried_endpoints.end(), resolved_entry.endpoint()) !=
        tried_endpoints.end())
      continue;
    error = listen(tried_endpoints.emplace_back(resolved_entry.endpoint()), on_accept);
    if (error == asio::error::address_in_use) return Error{error.message()};
    if (error || bound_port != 0) continue;
    bound_port = to_tcp_endpoint(listeners_.back().acceptor.local_endpoint(error)).port();
  }
  if (bound_port == 0) return Error{error.message()};
  return bound_port;
}

inline asio::error_code Acceptors::listen(const Protocol::endpoint& address,
                                          const AcceptCallback& on_accept) {
  try {
    asio::basic_socket_acceptor<Protocol> acceptor(io_context_, address.protocol());
    (void)::fcntl(acceptor.native_handle(), F_SETFD, FD_CLOEXEC);
    acceptor.set_option(Socket::reuse_address(true));
    if (address.protocol().family() == AF_INET6) acceptor.set_option(asio::ip::v6_only(false));
    acceptor.bind(address);
    acceptor.listen();
    acceptor.non_blocking(true);
    listeners_.push_back({std::move(acceptor), asio::steady_timer(io_context_), on_accept});
    return {};
  } catch (const std::system_error& failure) {
    return failure.code();
  }
}

// Accepts one connection, and waits for the next. If accepting fails, the connection stays queued.
// The retry is then delayed by 1 ms to avoid a busy loop.
inline void Acceptors::accept(Listener& listener) {
  Socket socket(io_context_);
  asio::error_code error = asio::error::no_descriptors;
  if (try_make_room_()) listener.acceptor.accept(socket, error);
  if (!error) {
    (void)::fcntl(socket.native_handle(), F_SETFD, FD_CLOEXEC);
    socket.native_non_blocking(false, error);  // some systems inherit O_NONBLOCK from the listener
    listener.on_accept(listener.acceptor.native_handle(), socket);
    return async_wait_for_connection(listener);
  }
  listener.retry_timer.expires_after(std::chrono::milliseconds(1));
  listener.retry_timer.async_wait([this, &listener](asio::error_code wait_error) {
    if (!wait_error) async_wait_for_connection(listener);
  });
}

}  // namespace seshat

#endif  // SESHAT_BASE_ACCEPTORS_HPP
