// I/O threads with real sockets on loopback. The test plays the event loop and the clients.
#include "seshat/server/io_threads.hpp"

#include <asio/buffer.hpp>
#include <asio/io_context.hpp>
#include <asio/ip/tcp.hpp>
#include <asio/read.hpp>
#include <asio/write.hpp>
#include <chrono>
#include <condition_variable>
#include <cstddef>
#include <map>
#include <memory>
#include <mutex>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/server/client_sockets.hpp"
#include "support/catch.hpp"

namespace seshat::io_threads_test {
namespace {

using seshat::ClientSocket;
using seshat::IoThread;
using seshat::Mailbox;
using seshat::SocketEvent;
using Tcp = asio::ip::tcp;
using What = seshat::SocketEvent::Kind;
using ClientPtr = std::shared_ptr<ClientSocket>;

// More than the kernel buffers for a client that does not read.
constexpr std::size_t kMuch = 64 << 20;

// Gives tasks to I/O threads and waits for their events.
class Caller {
 public:
  explicit Caller(std::size_t loops = 1) {
    for (std::size_t i = 0; i < loops; ++i) {
      loops_.push_back(std::make_unique<IoThread>("seshat-io-test", events_));
    }
  }
  ~Caller() {
    for (const auto& loop : loops_) loop->stop();
  }
  Caller(const Caller&) = delete;
  Caller& operator=(const Caller&) = delete;

  [[nodiscard]] IoThread& loop(std::size_t which = 0) { return *loops_[which]; }

  // Connects `peer`, and returns the socket on the side of that thread.
  [[nodiscard]] ClientPtr accept(Tcp::socket& peer, std::size_t which = 0) {
    peer.connect(acceptor_.local_endpoint());
    Tcp::socket accepted = acceptor_.accept(loop(which).io_context());
    accepted.non_blocking(true);
    loop(which).increment_client_count();
    return std::make_shared<ClientSocket>(std::move(accepted));
  }
  void read(const ClientPtr& client, std::size_t which = 0) {
    seshat::reserve_input_space(*client);
    loop(which).read(client);
  }
  void write(const ClientPtr& client, std::string bytes, std::size_t which = 0) {
    client->send_buffer = std::move(bytes);
    loop(which).write(client);
  }

  [[nodiscard]] SocketEvent next_event() {
    if (next_ == taken_.size()) {
      std::unique_lock lock(mutex_);
      REQUIRE(wake_.wait_for(lock, std::chrono::seconds(20), [this] { return woken_; }));
      woken_ = false;
      lock.unlock();
      events_.take_all(taken_);
      next_ = 0;
    }
    return std::move(taken_.at(next_++));
  }
  // The events that have arrived, without waiting.
  [[nodiscard]] std::vector<SocketEvent> events() {
    std::vector<SocketEvent> events;
    events_.take_all(events);
    return events;
  }

  asio::io_context io;  // of the peers

 private:
  Tcp::acceptor acceptor_{io, Tcp::endpoint(asio::ip::address_v4::loopback(), 0)};
  std::mutex mutex_;
  std::condition_variable wake_;
  bool woken_ = false;
  std::vector<std::unique_ptr<IoThread>> loops_;  // outlive the sockets in events
  Mailbox<SocketEvent> events_{[this] {
                                 const std::lock_guard lock(mutex_);
                                 woken_ = true;
                                 wake_.notify_one();
                               },
                               0};
  std::vector<SocketEvent> taken_;
  std::size_t next_ = 0;
};

// The bytes that the read of `event` has brought. Marks them as consumed.
std::string consumed(const SocketEvent& event) {
  ClientSocket& client = *event.client;
  client.input_end += event.bytes_read;
  std::string bytes(client.unconsumed_input());
  client.input_begin = client.input_end;
  return bytes;
}

std::string received(Tcp::socket& peer, std::size_t size_bytes) {
  std::string bytes(size_bytes, '\0');
  asio::read(peer, asio::buffer(bytes));
  return bytes;
}

}  // namespace

TEST_CASE("bytes travel from the client to the event loop and back", "[io_threads]") {
  Caller caller;
  Tcp::socket peer(caller.io);
  const ClientPtr client = caller.accept(peer);
  caller.read(client);
  caller.loop().submit_tasks();
  asio::write(peer, asio::buffer(std::string_view("ping")));
  const SocketEvent read = caller.next_event();
  CHECK(read.kind == What::kRead);
  CHECK(consumed(read) == "ping");
  caller.write(client, "pong");
  caller.loop().submit_tasks();
  const SocketEvent written = caller.next_event();
  CHECK(written.kind == What::kWritten);
  CHECK_FALSE(written.error);
  CHECK(received(peer, 4) == "pong");
}

TEST_CASE("tasks start with submit_tasks(), and in their order", "[io_threads]") {
  Caller caller;
  Tcp::socket peer(caller.io);
  const ClientPtr client = caller.accept(peer);
  asio::write(peer, asio::buffer(std::string_view("request")));
  caller.write(client, "reply");
  caller.read(client);
  CHECK(peer.available() == 0);
  caller.loop().submit_tasks();
  CHECK(caller.next_event().kind == What::kWritten);
  CHECK(consumed(caller.next_event()) == "request");
  CHECK(received(peer, 5) == "reply");
}

TEST_CASE("a write to a client that does not read waits, while others are served", "[io_threads]") {
  Caller caller;
  Tcp::socket silent(caller.io);
  Tcp::socket other(caller.io);
  const ClientPtr slow = caller.accept(silent);
  const ClientPtr quick = caller.accept(other);
  caller.write(slow, std::string(kMuch, 'x'));
  for (int i = 0; i < 100; ++i) {
    caller.write(quick, "reply");
    caller.loop().submit_tasks();
    CHECK(caller.next_event().client == quick);
  }
  CHECK(received(silent, kMuch) == std::string(kMuch, 'x'));
  const SocketEvent written = caller.next_event();
  CHECK(written.client == slow);
  CHECK(written.kind == What::kWritten);
  CHECK_FALSE(written.error);
}

TEST_CASE("closing a client ends its read and its write, and the thread releases it",
          "[io_threads]") {
  Caller caller;
  Tcp::socket peer(caller.io);
  ClientPtr client = caller.accept(peer);
  caller.read(client);
  caller.write(client, std::string(kMuch, 'x'));
  caller.loop().close(client);
  caller.loop().submit_tasks();
  std::map<What, bool> failed;
  for (int i = 0; i < 3; ++i) {
    const SocketEvent event = caller.next_event();
    failed[event.kind] = static_cast<bool>(event.error);
  }
  CHECK(failed ==
        std::map<What, bool>{{What::kRead, true}, {What::kWritten, true}, {What::kClosed, false}});
  CHECK(client.use_count() == 1);
  CHECK(caller.loop().client_count() == 0);
}

TEST_CASE(
    "a client that shuts down its sending side is read to the end and still gets "
    "replies",
    "[io_threads]") {
  Caller caller;
  Tcp::socket peer(caller.io);
  const ClientPtr client = caller.accept(peer);
  asio::write(peer, asio::buffer(std::string_view("last")));
  peer.shutdown(Tcp::socket::shutdown_send);
  caller.read(client);
  caller.loop().submit_tasks();
  CHECK(consumed(caller.next_event()) == "last");
  caller.write(client, "reply");
  caller.read(client);
  caller.loop().submit_tasks();
  CHECK_FALSE(caller.next_event().error);
  CHECK(caller.next_event().error == asio::error::eof);
  CHECK(received(peer, 5) == "reply");
}

TEST_CASE("a write to a disconnected client ends with an error", "[io_threads]") {
  Caller caller;
  Tcp::socket peer(caller.io);
  const ClientPtr client = caller.accept(peer);
  peer.set_option(Tcp::socket::linger(true, 0));
  peer.close();
  caller.write(client, std::string(kMuch, 'x'));
  caller.loop().submit_tasks();
  CHECK(caller.next_event().error);
}

TEST_CASE("a stopped thread has sent what it was given, and reported it", "[io_threads]") {
  Caller caller;
  std::vector<Tcp::socket> peers;
  std::vector<ClientPtr> clients;
  for (int i = 0; i < 50; ++i) {
    peers.emplace_back(caller.io);
    clients.push_back(caller.accept(peers.back()));
    caller.write(clients.back(), "reply");
  }
  caller.loop().stop();
  CHECK(caller.events().size() == 50);
  for (Tcp::socket& peer : peers) CHECK(received(peer, 5) == "reply");
}

TEST_CASE("over three threads, every client gets its own bytes back in order", "[io_threads]") {
  constexpr std::size_t kLoops = 3;
  constexpr std::size_t kClients = 12;
  constexpr std::size_t kSizeBytes = 300'000;
  Caller caller(kLoops);
  std::vector<Tcp::socket> peers;
  std::map<ClientPtr, std::size_t> loop_of;
  for (std::size_t i = 0; i < kClients; ++i) {
    peers.emplace_back(caller.io);
    const ClientPtr client = caller.accept(peers.back(), i % kLoops);
    loop_of[client] = i % kLoops;
    caller.read(client, i % kLoops);
  }
  for (std::size_t i = 0; i < kLoops; ++i) caller.loop(i).submit_tasks();
  std::vector<std::string> wanted(kClients);
  std::vector<std::string> got(kClients);
  std::vector<std::thread> threads;
  for (std::size_t i = 0; i < kClients; ++i) {
    for (std::size_t n = 0; wanted[i].size() < kSizeBytes; ++n) {
      wanted[i] += std::to_string(i) + ":" + std::to_string(n) + " ";
    }
    threads.emplace_back([&peer = peers[i], &bytes = wanted[i]] {
      for (std::size_t at = 0; at < bytes.size(); at += 1000) {
        asio::write(peer, asio::buffer(std::string_view(bytes).substr(at, 1000)));
      }
      peer.shutdown(Tcp::socket::shutdown_send);
    });
    threads.emplace_back([&peer = peers[i], &bytes = got[i], size = wanted[i].size()] {
      bytes = received(peer, size);
    });
  }
  for (std::size_t open = kClients; open > 0;) {  // echoes, one chunk of each client at a time
    const SocketEvent event = caller.next_event();
    const std::size_t loop = loop_of.at(event.client);
    if (event.kind == What::kWritten) {
      caller.read(event.client, loop);
    } else if (event.error) {
      --open;
    } else {
      caller.write(event.client, consumed(event), loop);
    }
    caller.loop(loop).submit_tasks();
  }
  for (std::thread& thread : threads) thread.join();
  for (std::size_t i = 0; i < kClients; ++i) CHECK(got[i] == wanted[i]);
}

TEST_CASE("the memory of a large request is freed once it is consumed", "[io_threads]") {
  Caller caller;
  Tcp::socket peer(caller.io);
  const ClientPtr accepted = caller.accept(peer);
  ClientSocket& client = *accepted;
  std::size_t taken = 0;
  while (taken < kMuch) {  // one request that is not complete
    seshat::reserve_input_space(client);
    taken += client.input.size() - client.input_end;
    client.input_end = client.input.size();
  }
  CHECK(client.input.size() >= kMuch);
  client.input_begin = client.input_end;
  seshat::reserve_input_space(client);
  CHECK(client.input.size() < kMuch / 100);
  CHECK(client.input_end < client.input.size());
}

TEST_CASE("a client that disconnects before it is served has no addresses", "[io_threads]") {
  asio::io_context io;
  Tcp::acceptor acceptor(io, Tcp::endpoint(asio::ip::address_v4::loopback(), 0));
  Tcp::socket peer(io);
  peer.connect(acceptor.local_endpoint());
  Tcp::socket accepted = acceptor.accept();
  const auto addresses = seshat::addresses_of(accepted);
  REQUIRE(addresses);
  CHECK(addresses->remote == "127.0.0.1:" + std::to_string(peer.local_endpoint().port()));
  peer.set_option(asio::socket_base::linger(true, 0));
  peer.close();
  asio::error_code error;
  char byte = 0;
  (void)accepted.read_some(asio::buffer(&byte, 1), error);  // waits for the reset
  CHECK(error);
  CHECK_FALSE(seshat::addresses_of(accepted));
}

TEST_CASE("after finish(), a client has received everything and may still send", "[io_threads]") {
  Caller caller;
  Tcp::socket peer(caller.io);
  const ClientPtr client = caller.accept(peer);
  caller.write(client, "last words");
  caller.loop().half_close(client);
  caller.read(client);
  caller.loop().submit_tasks();
  CHECK(caller.next_event().kind == What::kWritten);
  asio::write(peer, asio::buffer(std::string_view("more")));
  CHECK(consumed(caller.next_event()) == "more");
  CHECK(received(peer, 10) == "last words");
  asio::error_code error;
  char byte = 0;
  CHECK(peer.read_some(asio::buffer(&byte, 1), error) == 0);
  CHECK(error == asio::error::eof);
}

TEST_CASE("an idle client has a small buffer, one that sends much gets a larger one",
          "[io_threads]") {
  Caller caller;
  Tcp::socket peer(caller.io);
  const ClientPtr client = caller.accept(peer);
  seshat::reserve_input_space(*client);
  CHECK(client->input.size() <= 1024);
  client->input_begin = client->input_end = client->input.size() / 2;
  seshat::reserve_input_space(*client);
  CHECK(client->input.size() <= 1024);
  client->input_begin = client->input_end = client->input.size();
  seshat::reserve_input_space(*client);
  CHECK(client->input.size() >= 16'384);
}

TEST_CASE("the memory of a large reply is freed once it is sent", "[io_threads]") {
  Caller caller;
  Tcp::socket peer(caller.io);
  const ClientPtr client = caller.accept(peer);
  caller.write(client, std::string(kMuch, 'x'));
  caller.loop().submit_tasks();
  CHECK(received(peer, kMuch) == std::string(kMuch, 'x'));
  CHECK(caller.next_event().kind == What::kWritten);
  CHECK(client->send_buffer.capacity() < kMuch / 100);
}

}  // namespace seshat::io_threads_test
