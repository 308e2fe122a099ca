// The peer port with real sockets, and a test in the place of gRPC.
#include "seshat/peer/port.hpp"

#include <cstddef>
#include <mutex>
#include <string>
#include <vector>

#include "support/catch.hpp"
#include "support/eventually.hpp"
#include "support/sockets.hpp"

namespace seshat::port_test {
namespace {

using peer_detail::PeerPort;
using tests::eventually;

bool has_ended(const tests::Socket& socket) {
  pollfd file{socket.fd(), POLLIN, 0};
  return ::poll(&file, 1, 0) == 1;
}

// A port for eight connections. Like gRPC, it closes those that have ended.
class SmallPort {
 public:
  SmallPort() {
    REQUIRE(port.listen("0.0.0.0:0"));
    const auto keep = [this](const PeerPort::NewConnection& connection) {
      char first_byte = 0;
      if (::recv(connection.fd, &first_byte, 1, 0) != 1) return;
      const std::lock_guard lock(mutex_);
      open_.emplace_back(connection.fd);
      ++accepted_;
    };
    port.start({8, 1000, keep, [](std::string_view, const std::string&) {}});
  }
  ~SmallPort() { port.stop(); }
  SmallPort(const SmallPort&) = delete;
  SmallPort& operator=(const SmallPort&) = delete;

  [[nodiscard]] tests::Socket connect_silently() const {
    tests::Socket socket = tests::tcp_socket();
    const sockaddr_in to = tests::loopback(static_cast<tests::Port>(port.port_number()));
    REQUIRE(::connect(socket.fd(), reinterpret_cast<const sockaddr*>(&to), sizeof to) == 0);
    return socket;
  }
  // Returns when the connection was accepted.
  [[nodiscard]] tests::Socket connect() {
    tests::Socket socket = connect_silently();
    REQUIRE(::send(socket.fd(), "P", 1, 0) == 1);
    ++connected_;
    REQUIRE(eventually([&] {
      const std::lock_guard lock(mutex_);
      REQUIRE(open_.size() <= 8);
      std::erase_if(open_, has_ended);
      return accepted_ == connected_;
    }));
    return socket;
  }

  PeerPort port;

 private:
  std::size_t connected_ = 0;
  std::mutex mutex_;  // guards the members below
  std::vector<tests::Socket> open_;
  std::size_t accepted_ = 0;
};

}  // namespace

TEST_CASE("a flood closes its own connections, and not one that has authenticated", "[peer]") {
  SmallPort small;
  const tests::Socket peer = small.connect();
  sockaddr_in from{};
  socklen_t size = sizeof from;
  REQUIRE(::getsockname(peer.fd(), reinterpret_cast<sockaddr*>(&from), &size) == 0);
  small.port.mark_authenticated("ipv4:127.0.0.1:" + std::to_string(ntohs(from.sin_port)));
  std::vector<tests::Socket> flood;
  while (flood.size() < 30) flood.push_back(small.connect());
  CHECK(eventually([&] { return has_ended(flood.front()); }));
  CHECK_FALSE(has_ended(flood.back()));
  CHECK_FALSE(has_ended(peer));
}

TEST_CASE("connections that send nothing keep nobody out", "[peer]") {
  SmallPort small;
  std::vector<tests::Socket> flood;
  while (flood.size() < 30) flood.push_back(small.connect_silently());
  CHECK_FALSE(has_ended(small.connect()));
  CHECK(eventually([&] { return has_ended(flood.front()); }));
}

TEST_CASE("the port understands gRPC's names of IPv6 peers", "[peer]") {
  using peer_detail::parse_grpc_address;
  CHECK(parse_grpc_address("ipv6:%5B::1%5D:34567") == HostPort{"::1", 34567});
  CHECK(parse_grpc_address("ipv6:%5Bfe80::1%252%5D:1") == HostPort{"fe80::1", 1});
  CHECK(parse_grpc_address("ipv6:[2001:db8::1]:2") == HostPort{"2001:db8::1", 2});
}

}  // namespace seshat::port_test
