// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/pipe.hpp - a bidirectional byte stream, and its socket implementation.
//
// Threads: one thread reads, another one may write, and any thread may close.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_PIPE_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_PIPE_HPP

#include <poll.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/un.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <cerrno>
#include <chrono>
#include <csignal>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <system_error>
#include <utility>

#include "seshat/add_ons/backup/disk_file.hpp"
#include "seshat/base/result.hpp"

namespace seshat::postgres {

using backup::FileHandle;

[[nodiscard]] inline Error error_from_errno(const std::string& failure_description) {
  return Error{failure_description + ": " + std::generic_category().message(errno)};
}

enum class PipeEvent : std::uint8_t { kReadable, kWritable };

// The callbacks of Pipe::notify_when_ready(). Each call of notify_when_ready() leads to exactly one
// of these callbacks, which may run before the call returns.
class PipeWatcher {
 public:
  // Asks the watcher to poll `socket_fd` for the given event.
  // The pipe is ready when that socket is ready.
  virtual void watch_socket(int socket_fd, PipeEvent event) = 0;
  // Reports that the pipe is ready. Any thread may call this function. If `may_run_inline` is true,
  // the watcher may do brief work on the calling thread.
  virtual void on_pipe_ready(bool may_run_inline) = 0;

 protected:
  ~PipeWatcher() = default;
};

// A bidirectional byte stream, such as a socket.
class Pipe {
 public:
  virtual ~Pipe() = default;
  // Waits for bytes, and returns them. Returns "" at the end of the stream. The returned view is
  // valid until the next read() or try_read().
  [[nodiscard]] virtual std::string_view read() = 0;
  // Writes all `bytes`, blocking while the pipe is full. Returns false if the pipe is broken.
  [[nodiscard]] virtual bool write(std::string_view bytes) = 0;
  // Closes the pipe for writing only. Reading continues.
  virtual void half_close() = 0;
  // Closes both directions, and wakes a blocked read() or write().
  virtual void close() = 0;

  // ---- Non-blocking I/O
  // Reads like read(), but returns nullopt instead of blocking.
  [[nodiscard]] virtual std::optional<std::string_view> try_read() = 0;
  // Writes as much of `bytes` as fits without blocking, and removes the written prefix from
  // `bytes`. The next try_write() must pass the remainder. Returns false if the pipe is broken.
  [[nodiscard]] virtual bool try_write(std::string_view& bytes) = 0;
  // Sends `watcher` a single notification when try_read() or try_write() is worth retrying. Each
  // PipeEvent can have only one watcher at a time.
  virtual void notify_when_ready(PipeEvent event, PipeWatcher& watcher) = 0;
};

// A Pipe that reads from and writes to a socket.
class Socket final : public Pipe {
 public:
  explicit Socket(FileHandle socket_handle) : socket_handle_(std::move(socket_handle)) {}

  // Sets the time after which a blocked read() or write() fails. 0 means no timeout.
  void set_timeout(std::chrono::milliseconds timeout) {
    has_timeout_ = timeout.count() != 0;
    const timeval timeout_value{static_cast<time_t>(timeout.count() / 1000),
                                static_cast<suseconds_t>(timeout.count() % 1000 * 1000)};
    for (const int option : {SO_RCVTIMEO, SO_SNDTIMEO}) {
      ::setsockopt(socket_handle_.fd(), SOL_SOCKET, option, &timeout_value, sizeof timeout_value);
    }
  }
  // Waits up to `timeout` for the socket to become readable, and returns false on timeout.
  [[nodiscard]] bool wait_until_readable(std::chrono::milliseconds timeout) const {
    pollfd poll_request{socket_handle_.fd(), POLLIN, 0};
    return ::poll(&poll_request, 1, static_cast<int>(timeout.count())) > 0;
  }
  // Writes a few bytes without blocking. Closes the socket if they do not fit in its send buffer.
  void write_or_close(std::string_view bytes) {
    const ssize_t bytes_sent =
        ::send(socket_handle_.fd(), bytes.data(), bytes.size(), MSG_NOSIGNAL | MSG_DONTWAIT);
    if (bytes_sent != static_cast<ssize_t>(bytes.size())) close();
  }
  // Sends `request` over a Unix socket, and returns whether the answer is the byte `expected`. If so,
  // it learns on Linux which process has answered.
  [[nodiscard]] bool ask_and_learn_peer(std::string_view request, char expected) {
    char answer = 0;
    iovec buffer{&answer, 1};
    msghdr message{};
    message.msg_iov = &buffer;
    message.msg_iovlen = 1;
#ifdef __linux__
    alignas(cmsghdr) std::array<char, CMSG_SPACE(sizeof(ucred))> control{};
    message.msg_control = control.data();
    message.msg_controllen = control.size();
    constexpr int kOn = 1;
    ::setsockopt(socket_handle_.fd(), SOL_SOCKET, SO_PASSCRED, &kOn, sizeof kOn);
#endif
    if (!write(request)) return false;
    while (::recvmsg(socket_handle_.fd(), &message, 0) < 0 && errno == EINTR) {
    }
#ifdef __linux__
    if (const cmsghdr* header = CMSG_FIRSTHDR(&message); header != nullptr && answer == expected)
      peer_pid_ = reinterpret_cast<const ucred*>(CMSG_DATA(header))->pid;
#endif
    return answer == expected;
  }
  // Sends SIGTERM to that process, if the socket is open.
  void terminate_peer() const {
    if (peer_pid_ > 0 && is_open()) ::kill(peer_pid_, SIGTERM);
  }
  // Returns false once either side has closed both directions.
  [[nodiscard]] bool is_open() const {
    pollfd hang_up{socket_handle_.fd(), 0, 0};
    return ::poll(&hang_up, 1, 0) == 0;
  }

  [[nodiscard]] std::string_view read() override { return receive(0).value_or(""); }
  [[nodiscard]] bool write(std::string_view bytes) override {
    while (send(bytes, 0) && !bytes.empty() && !has_timeout_) {
      // send() returns early if a PipeWatcher has made the socket non-blocking. In that case, wait
      // for buffer space with poll().
      pollfd poll_request{socket_handle_.fd(), POLLOUT, 0};
      ::poll(&poll_request, 1, -1);
    }
    return bytes.empty();
  }
  void half_close() override { ::shutdown(socket_handle_.fd(), SHUT_WR); }
  void close() override { ::shutdown(socket_handle_.fd(), SHUT_RDWR); }

  [[nodiscard]] std::optional<std::string_view> try_read() override {
    return receive(MSG_DONTWAIT);
  }
  [[nodiscard]] bool try_write(std::string_view& bytes) override {
    return send(bytes, MSG_DONTWAIT);
  }
  void notify_when_ready(PipeEvent event, PipeWatcher& watcher) override {
    watcher.watch_socket(socket_handle_.fd(), event);
  }

 private:
  // Reads from the socket with the recv() `flags`. Returns nullopt if the read would block, and an
  // empty view at the end of the stream or after an error.
  [[nodiscard]] std::optional<std::string_view> receive(int flags) {
    constexpr std::size_t kMaxBufferBytes = 128 << 10;
    if (last_read_size_bytes_ == receive_buffer_.size())
      receive_buffer_.resize(std::min(2 * receive_buffer_.size(), kMaxBufferBytes));
    ssize_t bytes_received = 0;
    do {
      bytes_received =
          ::recv(socket_handle_.fd(), receive_buffer_.data(), receive_buffer_.size(), flags);
    } while (bytes_received < 0 && errno == EINTR);
    last_read_size_bytes_ = static_cast<std::size_t>(std::max<ssize_t>(bytes_received, 0));
    if (bytes_received < 0 && errno == EAGAIN) return std::nullopt;
    return std::string_view(receive_buffer_.data(), last_read_size_bytes_);
  }
  [[nodiscard]] bool send(std::string_view& bytes, int flags) {
    while (!bytes.empty()) {
      const ssize_t bytes_sent =
          ::send(socket_handle_.fd(), bytes.data(), bytes.size(), MSG_NOSIGNAL | flags);
      if (bytes_sent < 0 && errno != EINTR) return errno == EAGAIN;
      if (bytes_sent > 0) bytes.remove_prefix(static_cast<std::size_t>(bytes_sent));
    }
    return true;
  }

  FileHandle socket_handle_;
  // The buffer for socket reads. It grows whenever a read fills it.
  std::string receive_buffer_ = std::string(8 << 10, '\0');
  std::size_t last_read_size_bytes_ = 0;
  bool has_timeout_ = false;
  std::atomic<pid_t> peer_pid_{0};
};

// Connects to the Unix socket at `path`.
[[nodiscard]] inline Result<std::shared_ptr<Socket>> connect_unix_socket(const std::string& path) {
  sockaddr_un address{};
  address.sun_family = AF_UNIX;
  if (path.size() >= sizeof address.sun_path) {
    return Error{path + " is too long for a socket: choose a shorter node.data_dir"};
  }
  path.copy(address.sun_path, path.size());
  const int fd = ::socket(AF_UNIX, SOCK_STREAM, 0);
  auto socket = std::make_shared<Socket>(FileHandle(fd));
  socket->set_timeout(std::chrono::seconds(10));  // for connect(), in case the server hangs
  if (fd < 0 || ::connect(fd, reinterpret_cast<const sockaddr*>(&address), sizeof address) != 0) {
    return error_from_errno("the socket of PostgreSQL can't be used");
  }
  socket->set_timeout({});
  return socket;
}

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_PIPE_HPP
