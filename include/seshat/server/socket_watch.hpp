// SPDX-License-Identifier: Apache-2.0
// seshat/server/socket_watch.hpp - reports which of many sockets are ready to be read or written.
//
//   sockets ──> one epoll for all of them ──> wakes the event loop ──> take_ready_sockets()
//
// EpollSocketPoller uses epoll directly instead of asio, which saves one system call per request:
// asio tries to read from a socket before waiting for data. That read usually finds nothing,
// because most clients wait for a reply before they send more. Systems without epoll use
// AsioSocketPoller.
//
// Guarantees: take_ready_sockets() reports a watched socket when that socket is ready. It may also
//             report sockets that are not ready.
// Threads:    only the event loop calls take_ready_sockets(). Any thread may call watch_socket(),
//             but calls for the same socket must not overlap.
#ifndef SESHAT_SERVER_SOCKET_WATCH_HPP
#define SESHAT_SERVER_SOCKET_WATCH_HPP

#include <asio/error.hpp>
#include <asio/error_code.hpp>
#include <asio/io_context.hpp>
#include <asio/ip/tcp.hpp>
#include <cerrno>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <utility>
#include <vector>

#if defined(__linux__)
#include <sys/epoll.h>

#include <array>
#include <asio/posix/stream_descriptor.hpp>
#include <asio/system_error.hpp>
#endif

namespace seshat {

// A socket that a SocketPoller can poll for readiness.
struct WatchedSocket : std::enable_shared_from_this<WatchedSocket> {
  explicit WatchedSocket(asio::ip::tcp::socket accepted_socket)
      : socket(std::move(accepted_socket)) {}
  WatchedSocket(const WatchedSocket&) = delete;
  WatchedSocket& operator=(const WatchedSocket&) = delete;
  virtual ~WatchedSocket() = default;

  asio::ip::tcp::socket socket;
  bool is_watched = false;  // registered with epoll; only EpollSocketPoller uses this
};

enum class SocketInterest : std::uint8_t { kReadable, kWritable };

struct SocketReadiness {
  bool is_readable = false;  // data, the end of the stream, or an error can be read
  bool is_writable = false;  // the socket's send buffer has room
  // Whether the caller must read again even after a short read. The socket may still hold an EOF,
  // an error, or bytes that follow TCP urgent data. epoll reports these only once.
  bool must_read_again = false;
};

// The portable SocketPoller, based on asio's async_wait().
class AsioSocketPoller {
 public:
  // Creates a poller that wakes `loop` when a socket is ready.
  explicit AsioSocketPoller(asio::io_context& loop) : io_context_(loop) {}
  // Returns the context in which watched sockets must be created.
  [[nodiscard]] asio::io_context& io_context() { return io_context_; }

  // Makes take_ready_sockets() report the socket when it is ready. Call this after an incomplete
  // read or write.
  [[nodiscard]] asio::error_code watch_socket(WatchedSocket& socket, SocketInterest interest);
  // Stops watching a socket. Call this before the socket is closed.
  void unwatch_socket(WatchedSocket& /*socket*/) {}
  // Returns whether socket events are known to be waiting. If so, the event loop skips polling the
  // io_context. Always false here, because AsioSocketPoller needs that poll to find ready sockets.
  [[nodiscard]] bool has_ready_sockets() const { return false; }
  // Calls on_ready(WatchedSocket&, SocketReadiness) for each socket that is ready. `on_ready` must
  // not destroy any watched socket.
  template <class OnReady>
  void take_ready_sockets(const OnReady& on_ready);

 private:
  struct ReadyEvent {
    std::weak_ptr<WatchedSocket> socket;
    SocketInterest interest;
  };

  asio::io_context& io_context_;
  std::vector<ReadyEvent> ready_events_;
  std::vector<ReadyEvent> events_being_reported_;
};

#if defined(__linux__)

// The SocketPoller for Linux. It registers each socket once with edge-triggered epoll.
class EpollSocketPoller {
 public:
  explicit EpollSocketPoller(asio::io_context& loop);
  [[nodiscard]] asio::io_context& io_context() { return socket_context_; }

  // Adds the socket to epoll, unless it was added before. Returns an error if the system can watch
  // no more sockets.
  [[nodiscard]] asio::error_code watch_socket(WatchedSocket& socket, SocketInterest interest);
  void unwatch_socket(WatchedSocket& socket);
  [[nodiscard]] bool has_ready_sockets() const { return has_epoll_events_; }
  template <class OnReady>
  void take_ready_sockets(const OnReady& on_ready);

 private:
  // Arranges for the event loop to wake up once, when epoll has events.
  void arm_wakeup() {
    epoll_.async_wait(asio::posix::stream_descriptor::wait_read,
                      [this](const asio::error_code&) { has_epoll_events_ = true; });
  }

  // The io_context that owns the sockets. It is never run, so that socket events do not also wake
  // asio's own reactor.
  asio::io_context socket_context_{1};
  asio::posix::stream_descriptor epoll_;
  bool has_epoll_events_ = false;
};

#endif

// Tests define SESHAT_NO_EPOLL to use the portable AsioSocketPoller on Linux.
#if defined(__linux__) && !defined(SESHAT_NO_EPOLL)
using SocketPoller = EpollSocketPoller;
#else
using SocketPoller = AsioSocketPoller;
#endif

// =================================================================================================
// Bodies
// =================================================================================================

inline asio::error_code AsioSocketPoller::watch_socket(WatchedSocket& socket,
                                                       SocketInterest interest) {
  using Tcp = asio::ip::tcp;
  const auto wait_type =
      interest == SocketInterest::kReadable ? Tcp::socket::wait_read : Tcp::socket::wait_write;
  const auto on_socket_ready = [this, weak_socket = socket.weak_from_this(),
                                interest](const asio::error_code& error) {
    if (error == asio::error::operation_aborted) return;
    ready_events_.push_back({weak_socket, interest});  // the next read or write reports any error
  };
  socket.socket.async_wait(wait_type, on_socket_ready);
  return {};
}

template <class OnReady>
void AsioSocketPoller::take_ready_sockets(const OnReady& on_ready) {
  std::swap(ready_events_, events_being_reported_);
  for (const auto& [weak_socket, interest] : events_being_reported_) {
    const std::shared_ptr<WatchedSocket> watched_socket = weak_socket.lock();
    const bool is_readable = interest == SocketInterest::kReadable;
    if (watched_socket)
      on_ready(*watched_socket,
               SocketReadiness{.is_readable = is_readable, .is_writable = !is_readable});
  }
  events_being_reported_.clear();
}

#if defined(__linux__)

inline EpollSocketPoller::EpollSocketPoller(asio::io_context& loop) : epoll_(loop) {
  const int epoll_fd = ::epoll_create1(EPOLL_CLOEXEC);
  if (epoll_fd < 0) throw asio::system_error(errno, asio::error::get_system_category());
  epoll_.assign(epoll_fd);
  arm_wakeup();
}

inline asio::error_code EpollSocketPoller::watch_socket(WatchedSocket& socket, SocketInterest) {
  if (std::exchange(socket.is_watched, true)) return {};
  epoll_event event{};
  event.events = EPOLLIN | EPOLLOUT | EPOLLPRI | EPOLLRDHUP | EPOLLET;
  event.data.ptr = &socket;
  const int result =
      ::epoll_ctl(epoll_.native_handle(), EPOLL_CTL_ADD, socket.socket.native_handle(), &event);
  if (result == 0) return {};
  return {errno, asio::error::get_system_category()};
}

// Removes the socket from epoll. Closing is not enough: epoll keeps reporting a socket while a
// forked child process still holds its file descriptor.
inline void EpollSocketPoller::unwatch_socket(WatchedSocket& socket) {
  if (!std::exchange(socket.is_watched, false)) return;
  ::epoll_ctl(epoll_.native_handle(), EPOLL_CTL_DEL, socket.socket.native_handle(), nullptr);
}

// Reports up to 256 ready sockets. The next call reports the rest.
template <class OnReady>
void EpollSocketPoller::take_ready_sockets(const OnReady& on_ready) {
  if (!std::exchange(has_epoll_events_, false)) return;
  constexpr std::uint32_t kHangupEvents = EPOLLRDHUP | EPOLLHUP | EPOLLERR;
  constexpr std::uint32_t kReadAgainEvents = kHangupEvents | EPOLLPRI;
  std::array<epoll_event, 256> ready_events;
  const int event_count =
      ::epoll_wait(epoll_.native_handle(), ready_events.data(), ready_events.size(), 0);
  arm_wakeup();
  for (int i = 0; i < event_count; ++i) {
    const epoll_event& event = ready_events[static_cast<std::size_t>(i)];
    on_ready(*static_cast<WatchedSocket*>(event.data.ptr),
             SocketReadiness{.is_readable = (event.events & (EPOLLIN | kReadAgainEvents)) != 0,
                             .is_writable = (event.events & (EPOLLOUT | kHangupEvents)) != 0,
                             .must_read_again = (event.events & kReadAgainEvents) != 0});
  }
}

#endif

}  // namespace seshat

#endif  // SESHAT_SERVER_SOCKET_WATCH_HPP
