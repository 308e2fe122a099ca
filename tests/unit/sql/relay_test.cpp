// Copies bytes between pairs of real sockets.
#include "seshat/add_ons/sql/server/relay.hpp"

#include <array>
#include <future>
#include <memory>
#include <string>

#include "support/catch.hpp"

namespace seshat::relay_test {
namespace {

using postgres::Socket;
using sql_server::Relay;

struct SocketPair {
  SocketPair() {
    std::array<int, 2> files{};
    REQUIRE(::socketpair(AF_UNIX, SOCK_STREAM, 0, files.data()) == 0);
    inner = std::make_unique<Socket>(postgres::FileHandle(files[0]));
    outer = std::make_unique<Socket>(postgres::FileHandle(files[1]));
    outer->set_timeout(std::chrono::seconds(30));
  }
  std::unique_ptr<Socket> inner;  // the relay's
  std::unique_ptr<Socket> outer;
};

Relay::ForwardingChecks passes_all() {
  return {[](std::string_view) { return true; }, nullptr};
}

struct Relayed {
  explicit Relayed(asio::io_context& loop, const Relay::ForwardingChecks& replies = passes_all(),
                   std::string_view received = {})
      : session([this, &loop, replies, received] {
          Relay(loop, *client.inner, *server.inner, passes_all(), replies).run(received, [this] {
            close();
          });
        }) {}
  ~Relayed() {
    close();
    session.join();
  }
  void close() const {
    client.inner->close();
    server.inner->close();
  }

  SocketPair client;
  SocketPair server;
  std::thread session;
};

std::string read_all(Socket& socket) {
  std::string all;
  for (auto bytes = socket.read(); !bytes.empty(); bytes = socket.read()) all += bytes;
  return all;
}

TEST_CASE("a client that sends everything and closes its half before it reads gets all replies",
          "[sql]") {
  sql_server::RelayEventLoopPool loops;
  const bool is_quick = GENERATE(true, false);
  const Relay::ForwardingChecks replies{[=](std::string_view) { return is_quick; },
                                        [](std::string_view&) { return true; }};
  const Relayed relayed(loops.next_loop(), replies, "first");
  std::string large;
  for (int i = 0; i < 500'000; ++i) large += std::to_string(i);
  auto replied = std::async(std::launch::async, [&] {
    const bool is_written = relayed.server.outer->write(large);
    relayed.server.outer->half_close();
    return is_written;
  });
  auto requests = std::async(std::launch::async, [&] { return read_all(*relayed.server.outer); });
  CHECK(relayed.client.outer->write(large));
  relayed.client.outer->half_close();
  CHECK((requests.get() == "first" + large));
  CHECK((read_all(*relayed.client.outer) == large));
  CHECK(replied.get());
}

TEST_CASE("a reply that waits for its check delays no other client, and passes only if allowed",
          "[sql]") {
  const bool is_allowed = GENERATE(true, false);
  sql_server::RelayEventLoopPool loops;
  asio::io_context& loop = loops.next_loop();
  std::promise<void> waits;
  std::promise<bool> verdict;
  const auto slow = [&](std::string_view& bytes) {
    bytes = "notice, COMMIT";
    waits.set_value();
    return verdict.get_future().get();
  };
  const Relayed held(loop, {[](std::string_view) { return false; }, slow});
  const Relayed other(loop);
  REQUIRE(held.server.outer->write("COMMIT"));
  waits.get_future().wait();
  CHECK(other.server.outer->write("row"));
  CHECK(other.client.outer->read() == "row");
  CHECK_FALSE(held.client.outer->try_read());
  verdict.set_value(is_allowed);
  CHECK(held.client.outer->read() == (is_allowed ? "notice, COMMIT" : ""));
}

}  // namespace
}  // namespace seshat::relay_test
