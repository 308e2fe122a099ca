// Both ways to watch sockets, over loopback: the same is asked of each.
#include "seshat/server/socket_watch.hpp"

#include <unistd.h>

#include <asio/buffer.hpp>
#include <asio/executor_work_guard.hpp>
#include <asio/io_context.hpp>
#include <asio/ip/tcp.hpp>
#include <asio/read.hpp>
#include <asio/write.hpp>
#include <chrono>
#include <cstddef>
#include <map>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "support/catch.hpp"

namespace seshat::socket_watch_test {
namespace {

using seshat::SocketInterest;
using seshat::SocketReadiness;
using seshat::WatchedSocket;
using Tcp = asio::ip::tcp;
using SocketPtr = std::shared_ptr<WatchedSocket>;

// A loop with the sockets it watches; each has a peer.
template <class Watch>
class Loop {
 public:
  [[nodiscard]] SocketPtr accept(Tcp::socket& peer) {
    peer.connect(acceptor_.local_endpoint());
    Tcp::socket accepted = acceptor_.accept(watch.io_context());
    accepted.non_blocking(true);
    return std::make_shared<WatchedSocket>(std::move(accepted));
  }

  // Sleeps until something is told of a socket, and returns that.
  [[nodiscard]] std::map<WatchedSocket*, SocketReadiness> next() {
    std::map<WatchedSocket*, SocketReadiness> told;
    while (told.empty()) {
      REQUIRE(io.run_one_for(std::chrono::seconds(20)) == 1);
      watch.take_ready_sockets(
          [&](WatchedSocket& socket, const SocketReadiness& now) { told[&socket] = now; });
    }
    return told;
  }

  // Until it does; what else is told is of no interest.
  void await_bytes(const SocketPtr& socket) {
    REQUIRE_FALSE(watch.watch_socket(*socket, SocketInterest::kReadable));
    while (!next()[socket.get()].is_readable) {
    }
  }

  asio::io_context io;
  asio::executor_work_guard<asio::io_context::executor_type> stay{io.get_executor()};
  Watch watch{io};

 private:
  Tcp::acceptor acceptor_{io, Tcp::endpoint(asio::ip::address_v4::loopback(), 0)};
};

std::string read_all(WatchedSocket& socket, asio::error_code& error) {
  std::string bytes(100, '\0');
  bytes.resize(socket.socket.read_some(asio::buffer(bytes), error));
  return bytes;
}

std::string read_all(WatchedSocket& socket) {
  asio::error_code ignored;
  return read_all(socket, ignored);
}

}  // namespace

#if defined(__linux__)
#define ALL_WATCHES seshat::AsioSocketPoller, seshat::EpollSocketPoller
#else
#define ALL_WATCHES seshat::AsioSocketPoller
#endif

TEMPLATE_TEST_CASE("the loop is woken for bytes from before the wait, and for later ones",
                   "[socket_watch]", ALL_WATCHES) {
  Loop<TestType> loop;
  Tcp::socket peer(loop.io);
  const SocketPtr socket = loop.accept(peer);
  for (const std::string_view bytes : {"before", "after", "again"}) {
    asio::write(peer, asio::buffer(bytes));
    loop.await_bytes(socket);
    CHECK(read_all(*socket) == bytes);
  }
}

TEMPLATE_TEST_CASE("a closed socket is not reported while a child process has a copy of it",
                   "[socket_watch]", ALL_WATCHES) {
  Loop<TestType> loop;
  Tcp::socket peer(loop.io);
  Tcp::socket other_peer(loop.io);
  const SocketPtr closed = loop.accept(peer);
  const SocketPtr other = loop.accept(other_peer);
  const Tcp::socket copy(loop.io, Tcp::v4(), ::dup(closed->socket.native_handle()));
  REQUIRE_FALSE(loop.watch.watch_socket(*closed, SocketInterest::kReadable));
  loop.watch.unwatch_socket(*closed);
  closed->socket.close();
  asio::write(other_peer, asio::buffer(std::string_view("x")));
  REQUIRE_FALSE(loop.watch.watch_socket(*other, SocketInterest::kReadable));
  CHECK_FALSE(loop.next().contains(closed.get()));
}

TEMPLATE_TEST_CASE("of many sockets, only those that are ready are reported", "[socket_watch]",
                   ALL_WATCHES) {
  constexpr std::size_t kSockets = 300;  // more than are told of at once
  Loop<TestType> loop;
  std::vector<Tcp::socket> peers;
  std::vector<SocketPtr> sockets;
  for (std::size_t i = 0; i < kSockets; ++i) {
    peers.emplace_back(loop.io);
    sockets.push_back(loop.accept(peers.back()));
    REQUIRE_FALSE(loop.watch.watch_socket(*sockets.back(), SocketInterest::kReadable));
    if (i % 2 == 0) asio::write(peers.back(), asio::buffer(std::string_view("x")));
  }
  std::map<WatchedSocket*, int> heard;
  while (heard.size() < kSockets / 2) {
    for (const auto& [socket, now] : loop.next()) {
      if (now.is_readable) ++heard[socket];
    }
  }
  for (std::size_t i = 0; i < kSockets; ++i) CHECK(heard.count(sockets[i].get()) == (i + 1) % 2);
}

TEMPLATE_TEST_CASE("the loop is woken when a socket can be written to again", "[socket_watch]",
                   ALL_WATCHES) {
  Loop<TestType> loop;
  Tcp::socket peer(loop.io);
  const SocketPtr socket = loop.accept(peer);
  const std::string much(1 << 20, 'x');
  asio::error_code error;
  std::size_t sent = 0;
  while (!error) sent += socket->socket.write_some(asio::buffer(much), error);
  REQUIRE(error == asio::error::would_block);
  REQUIRE_FALSE(loop.watch.watch_socket(*socket, SocketInterest::kWritable));
  std::string taken(sent, '\0');
  asio::read(peer, asio::buffer(taken));
  while (!loop.next()[socket.get()].is_writable) {
  }
  error.clear();
  CHECK(socket->socket.write_some(asio::buffer(much), error) > 0);
}

TEMPLATE_TEST_CASE("the end of a stream is reported, also directly after its last bytes",
                   "[socket_watch]", ALL_WATCHES) {
  Loop<TestType> loop;
  Tcp::socket peer(loop.io);
  const SocketPtr socket = loop.accept(peer);
  asio::write(peer, asio::buffer(std::string_view("last")));
  peer.close();
  loop.await_bytes(socket);
  CHECK(read_all(*socket) == "last");
  asio::error_code error;
  CHECK(read_all(*socket, error).empty());
  CHECK(error == asio::error::eof);
}

TEMPLATE_TEST_CASE("nothing is heard of a socket that is closed, and it is let go of",
                   "[socket_watch]", ALL_WATCHES) {
  Loop<TestType> loop;
  Tcp::socket peer(loop.io);
  Tcp::socket other(loop.io);
  SocketPtr closed = loop.accept(peer);
  const SocketPtr open = loop.accept(other);
  REQUIRE_FALSE(loop.watch.watch_socket(*closed, SocketInterest::kReadable));
  REQUIRE_FALSE(loop.watch.watch_socket(*open, SocketInterest::kReadable));
  asio::write(peer, asio::buffer(std::string_view("nobody reads this")));
  asio::write(other, asio::buffer(std::string_view("x")));
  closed->socket.close();
  bool is_heard = false;
  while (!is_heard) {
    auto told = loop.next();
    CHECK(told.count(closed.get()) == 0);
    is_heard = told[open.get()].is_readable;
  }
  CHECK(closed.use_count() == 1);
}

}  // namespace seshat::socket_watch_test
