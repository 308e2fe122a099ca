// Sockets and ports of 127.0.0.1 for tests.
#ifndef SESHAT_TESTS_SUPPORT_SOCKETS_HPP
#define SESHAT_TESTS_SUPPORT_SOCKETS_HPP

#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cstdint>
#include <deque>
#include <random>
#include <stdexcept>
#include <utility>

namespace seshat::tests {

using Port = std::uint16_t;

// Owns a file descriptor.
class Socket {
 public:
  explicit Socket(int fd = -1) : fd_(fd) {}
  Socket(Socket&& other) noexcept : fd_(std::exchange(other.fd_, -1)) {}
  Socket& operator=(Socket&& other) noexcept {
    std::swap(fd_, other.fd_);
    return *this;
  }
  ~Socket() {
    if (fd_ >= 0) ::close(fd_);
  }
  [[nodiscard]] int fd() const { return fd_; }

 private:
  int fd_;
};

inline sockaddr_in loopback(Port port) {
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  address.sin_port = htons(port);
  return address;
}

inline Socket open_socket(int type) {
  Socket socket(::socket(AF_INET, type, 0));
  if (socket.fd() < 0) throw std::runtime_error("can't create a socket");
  (void)::fcntl(socket.fd(), F_SETFD, FD_CLOEXEC);
  return socket;
}

inline Socket tcp_socket() { return open_socket(SOCK_STREAM); }

inline bool bind_to(const Socket& socket, Port port) {
  const sockaddr_in address = loopback(port);
  return ::bind(socket.fd(), reinterpret_cast<const sockaddr*>(&address), sizeof address) == 0;
}

// Reserves a port of 127.0.0.1 for the lifetime of the object. The port is bound, but not listened
// on. On Linux, only a program that sets SO_REUSEADDR can still use it, as servers do. The port is
// outside the range for outgoing connections, so none of them can take it while its node is down.
class ReservedPort {
 public:
  ReservedPort() {
    constexpr int kFirst = 10000;
    constexpr int kCount = 20000;
    std::random_device random;
    for (int attempt = 0; attempt < 1000; ++attempt) {
      number_ = static_cast<Port>(kFirst + random() % kCount);
      socket_ = tcp_socket();
      // ports.py claims a port only by this UDP port, until its server listens.
      claim_ = open_socket(SOCK_DGRAM);
      if (!bind_to(claim_, number_)) continue;
      // Bind without SO_REUSEADDR first, to find out whether the port is really free.
      if (!bind_to(tcp_socket(), number_)) continue;
      const int on = 1;
      (void)::setsockopt(socket_.fd(), SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
      if (bind_to(socket_, number_)) return;
    }
    throw std::runtime_error("no free port between 10000 and 30000");
  }
  [[nodiscard]] Port number() const { return number_; }

 private:
  Socket socket_;
  Socket claim_;
  Port number_ = 0;
};

// A port that stays reserved until this process ends. Call it from one thread.
inline Port free_port() {
  static std::deque<ReservedPort> reserved;
  return reserved.emplace_back().number();
}

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_SUPPORT_SOCKETS_HPP
