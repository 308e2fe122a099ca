// seshat/sql/postgres/pipe.hpp - a stream of bytes in both directions, and sockets as such streams.
//
// Threads: one thread reads, another one may write, and any thread may close.
#ifndef SESHAT_SQL_POSTGRES_PIPE_HPP
#define SESHAT_SQL_POSTGRES_PIPE_HPP

#include <poll.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/un.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <cstddef>
#include <memory>
#include <string>
#include <string_view>
#include <system_error>
#include <utility>

#include "seshat/backup/disk_file.hpp"
#include "seshat/base/result.hpp"

namespace seshat::postgres {

using backup::FileHandle;

[[nodiscard]] inline Error system_error(const std::string& what) {
  return Error{what + ": " + std::generic_category().message(errno)};
}

class Pipe {
 public:
  virtual ~Pipe() = default;
  // Waits for bytes. They are valid until the next call. Empty: no more will come.
  [[nodiscard]] virtual std::string_view read() = 0;
  // Waits for room. False: the pipe is broken.
  [[nodiscard]] virtual bool write(std::string_view bytes) = 0;
  // Nothing more will be written, but reading continues.
  virtual void finish() = 0;
  // Also ends a read() or write() that waits.
  virtual void close() = 0;
};

class Socket final : public Pipe {
 public:
  explicit Socket(FileHandle file) : file_(std::move(file)) {}

  // After this time, read() and write() fail. 0: never.
  void set_timeout(std::chrono::milliseconds time) {
    const timeval limit{static_cast<time_t>(time.count() / 1000),
                        static_cast<suseconds_t>(time.count() % 1000 * 1000)};
    for (const int option : {SO_RCVTIMEO, SO_SNDTIMEO}) {
      ::setsockopt(file_.fd(), SOL_SOCKET, option, &limit, sizeof limit);
    }
  }
  // Whether read() would return at once, now or within `time`.
  [[nodiscard]] bool is_readable(std::chrono::milliseconds time) const {
    pollfd watched{file_.fd(), POLLIN, 0};
    return ::poll(&watched, 1, static_cast<int>(time.count())) > 0;
  }
  // For a few bytes that must not wait. If they do not fit, the socket is closed.
  void write_now(std::string_view bytes) {
    const ssize_t sent =
        ::send(file_.fd(), bytes.data(), bytes.size(), MSG_NOSIGNAL | MSG_DONTWAIT);
    if (sent != static_cast<ssize_t>(bytes.size())) close();
  }

  [[nodiscard]] std::string_view read() override {
    constexpr std::size_t kLargestBytes = 128 << 10;
    if (last_size_ == buffer_.size()) buffer_.resize(std::min(2 * buffer_.size(), kLargestBytes));
    ssize_t size = 0;
    do {
      size = ::recv(file_.fd(), buffer_.data(), buffer_.size(), 0);
    } while (size < 0 && errno == EINTR);
    last_size_ = static_cast<std::size_t>(std::max<ssize_t>(size, 0));
    return {buffer_.data(), last_size_};
  }
  [[nodiscard]] bool write(std::string_view bytes) override {
    while (!bytes.empty()) {
      const ssize_t size = ::send(file_.fd(), bytes.data(), bytes.size(), MSG_NOSIGNAL);
      if (size < 0 && errno != EINTR) return false;
      if (size > 0) bytes.remove_prefix(static_cast<std::size_t>(size));
    }
    return true;
  }
  void finish() override { ::shutdown(file_.fd(), SHUT_WR); }
  void close() override { ::shutdown(file_.fd(), SHUT_RDWR); }

 private:
  FileHandle file_;
  std::string buffer_ = std::string(8 << 10, '\0');  // grows while reads fill it
  std::size_t last_size_ = 0;
};

[[nodiscard]] inline Result<std::shared_ptr<Socket>> connect_to(const std::string& path) {
  sockaddr_un address{};
  address.sun_family = AF_UNIX;
  if (path.size() >= sizeof address.sun_path) {
    return Error{path + " is too long for a socket: choose a shorter node.data_dir"};
  }
  path.copy(address.sun_path, path.size());
  FileHandle file(::socket(AF_UNIX, SOCK_STREAM, 0));
  const timeval limit{10, 0};  // a server that has stopped accepts nothing
  ::setsockopt(file.fd(), SOL_SOCKET, SO_SNDTIMEO, &limit, sizeof limit);
  if (file.fd() < 0 ||
      ::connect(file.fd(), reinterpret_cast<const sockaddr*>(&address), sizeof address) != 0) {
    return system_error("the socket of PostgreSQL can't be used");
  }
  auto socket = std::make_shared<Socket>(std::move(file));
  socket->set_timeout({});
  return socket;
}

}  // namespace seshat::postgres

#endif  // SESHAT_SQL_POSTGRES_PIPE_HPP
