// The peer channel over real sockets on this machine: nodes in one process, a proxy that can freeze
// a connection, and callers that break the rules. No test sleeps; each waits for what it expects.
#include "seshat/peer.hpp"

#include <absl/synchronization/mutex.h>
#include <arpa/inet.h>
#include <netinet/in.h>
#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

#include <array>
#include <atomic>
#include <chrono>
#include <condition_variable>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <set>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/peer/link.hpp"
#include "support/catch.hpp"
#include "unit/peer/nodes.hpp"

namespace seshat::peer_test {

// gRPC is not instrumented, so ThreadSanitizer misses its locks; what its header templates and the
// release of its buffers do is not ours to judge. Races of ours are reported: only the top frame of
// an access is looked at.
extern "C" const char* __tsan_default_suppressions();   // NOLINT(bugprone-reserved-identifier)
extern "C" const char* __tsan_default_suppressions() {  // NOLINT(bugprone-reserved-identifier)
  return "race_top:grpc::internal::\n"
         "race_top:seshat::peer_detail::RejectedCall::\n";
}

namespace {

using namespace std::chrono_literals;
using namespace seshat::peer_tests;
using seshat::ForwardedMessage;
using seshat::ForwardedReply;
using seshat::ForwardedRequest;
using seshat::Frame;
using seshat::GroupId;
using seshat::GrpcNetwork;
using seshat::Hello;
using seshat::HelloReply;
using seshat::Index;
using seshat::Logger;
using seshat::NodeId;
using seshat::NodeStatus;
using seshat::PeerLink;
using seshat::PeerMessage;
using seshat::PeerOptions;
using seshat::PeerQueueLimits;
using seshat::PeerStats;
using seshat::Term;
namespace raft = seshat::raft;

raft::Message heartbeat(std::uint64_t from, std::uint64_t to, std::uint64_t round) {
  raft::AppendEntries body;
  body.round = round;
  return {{from}, {to}, {1}, body};
}

raft::Message append(std::uint64_t from, std::uint64_t to, std::uint64_t index, std::string value) {
  raft::AppendEntries body;
  body.prev_log_index = {index - 1};
  body.round = index;
  body.entries.push_back({Term{1}, Index{index}, raft::EntryType::kNormal,
                          std::make_shared<const std::string>(std::move(value))});
  return {{from}, {to}, {1}, body};
}

std::uint64_t round_of(const PeerMessage& message) {
  return std::get<raft::AppendEntries>(message.message.body).round;
}

// A node that is dialed by nobody but the test.
std::unique_ptr<Node> lonely_node() {
  return std::make_unique<Node>(1, options_of(1, free_port(), {}));
}

bool goes_down(Node& node, std::chrono::milliseconds bound) {
  return node.events.wait([](const Heard& heard) { return !heard.downs.empty(); }, bound);
}

}  // namespace

// ---- The account of one peer --------------------------------------------------------------------

TEST_CASE("a peer's queue takes nothing before it is up and keeps nothing afterwards") {
  PeerLink link({}, 1);
  CHECK(link.push({GroupId{0}, heartbeat(1, 2, 1)}) == PeerLink::PushResult::kDropped);
  link.on_connected(0);
  CHECK(link.push({GroupId{0}, heartbeat(1, 2, 2)}) == PeerLink::PushResult::kQueued);
  link.on_disconnected(0);
  link.on_connected(0);
  std::size_t size_bytes = 0;
  CHECK_FALSE(link.take_next_frame(size_bytes).has_value());
  CHECK(link.stats().dropped_message_count == 2);
}

TEST_CASE("a peer's queue is bounded in messages and in bytes, and counts what is lost") {
  PeerLink link(
      {.max_raft_messages = 2, .max_queued_entry_bytes = 8'000, .max_message_size_bytes = 5'000},
      1);
  link.on_connected(0);
  CHECK(link.push({GroupId{0}, append(1, 2, 1, std::string(4'000, 'x'))}) ==
        PeerLink::PushResult::kQueued);
  CHECK(link.push({GroupId{0}, append(1, 2, 2, std::string(6'000, 'x'))}) ==
        PeerLink::PushResult::kTooLarge);
  CHECK(link.push({GroupId{0}, append(1, 2, 3, std::string(4'000, 'x'))}) ==
        PeerLink::PushResult::kQueued);
  CHECK(link.push({GroupId{0}, append(1, 2, 4, std::string(4'000, 'x'))}) ==
        PeerLink::PushResult::kDropped);
  // However much waits, there is room for what is urgent.
  CHECK(link.push({GroupId{0}, heartbeat(1, 2, 5)}) == PeerLink::PushResult::kQueued);
  CHECK(link.push({GroupId{0}, heartbeat(1, 2, 6)}) == PeerLink::PushResult::kQueued);
  CHECK(link.push({GroupId{0}, heartbeat(1, 2, 7)}) == PeerLink::PushResult::kDropped);
  CHECK(link.stats().queued_message_count == 4);
  CHECK(link.stats().dropped_message_count == 3);
}

TEST_CASE("what is forwarded has a queue and bounds of its own, and up to a quarter of a frame") {
  PeerLink link({.max_raft_messages = 1,
                 .max_message_size_bytes = 10'000,
                 .target_frame_size_bytes = 8'000,
                 .max_forwarded_messages = 6},
                1);
  const auto request = [](std::size_t size) {
    return ForwardedMessage(ForwardedRequest{1, GroupId{1}, std::string(size, 'x'), 0, {}});
  };
  CHECK(link.push(request(1)) == PeerLink::PushResult::kDropped);  // not up
  link.on_connected(0);
  CHECK(link.push({GroupId{0}, heartbeat(1, 2, 1)}) == PeerLink::PushResult::kQueued);
  CHECK(link.push(request(10'000)) == PeerLink::PushResult::kTooLarge);
  CHECK(link.push(request(1'000)) == PeerLink::PushResult::kQueued);
  CHECK(link.push(ForwardedReply{2, 0, {}, 0, 0, 0, "reply"}) == PeerLink::PushResult::kQueued);
  CHECK(link.push(request(1'500)) == PeerLink::PushResult::kQueued);
  for (int i = 0; i < 3; ++i) CHECK(link.push(request(1)) == PeerLink::PushResult::kQueued);
  CHECK(link.push(request(1)) == PeerLink::PushResult::kDropped);  // too many
  std::vector<std::vector<std::size_t>> counts;
  std::size_t size_bytes = 0;
  while (const auto frame = link.take_next_frame(size_bytes)) {
    CHECK(size_bytes >= seshat::peer_detail::encode_message(*frame).size());
    counts.push_back(
        {frame->messages.size(), frame->forwarded.size(), frame->forwarded_replies.size()});
  }
  CHECK(counts == std::vector<std::vector<std::size_t>>{{1, 1, 1}, {0, 4, 0}});
  CHECK(link.push(request(1)) == PeerLink::PushResult::kQueued);
  link.on_disconnected(0);
  link.on_connected(0);
  CHECK_FALSE(link.take_next_frame(size_bytes));  // gone with the stream

  PeerLink full({.max_forwarded_size_bytes = 9'000}, 1);
  full.on_connected(0);
  CHECK(full.push(request(9'000)) == PeerLink::PushResult::kQueued);
  CHECK(full.push(request(1)) == PeerLink::PushResult::kDropped);  // too much
}

TEST_CASE("entries fill a quarter of a frame") {
  PeerLink link({.target_frame_size_bytes = 120'000}, 1);
  link.on_connected(0);
  for (int i = 0; i < 6; ++i) link.push({GroupId{0}, append(1, 2, 1, std::string(6'500, 'x'))});
  std::vector<std::size_t> counts;
  std::size_t size_bytes = 0;
  while (const auto frame = link.take_next_frame(size_bytes)) {
    CHECK(size_bytes >= seshat::peer_detail::encode_message(*frame).size());
    counts.push_back(frame->messages.size());
  }
  CHECK(counts == std::vector<std::size_t>{4, 2});
  CHECK(link.stats().queued_entry_bytes == 0);
}

TEST_CASE("urgent messages go between the pieces of a large value, and before all other entries") {
  PeerLink link({.target_frame_size_bytes = 4'000}, 1);
  link.on_connected(0);
  const std::string value(2'500, 'x');
  link.push({GroupId{0}, append(1, 2, 1, value)});
  link.push({GroupId{0}, append(1, 2, 2, "small")});
  std::size_t size_bytes = 0;
  CHECK(link.take_next_frame(size_bytes)->body_size_bytes == value.size());
  std::string sent;
  for (std::uint64_t round = 10; sent.size() < value.size(); ++round) {
    link.push({GroupId{0}, heartbeat(1, 2, round)});
    const std::optional<Frame> urgent = link.take_next_frame(size_bytes);
    REQUIRE(urgent->messages.size() == 1);
    CHECK(round_of(urgent->messages.front()) == round);
    const std::optional<Frame> piece = link.take_next_frame(size_bytes);
    CHECK(piece->body_chunk.size() <= 1'000);
    sent += piece->body_chunk;
  }
  CHECK(sent == value);
  link.push({GroupId{0}, heartbeat(1, 2, 20)});
  const std::optional<Frame> last = link.take_next_frame(size_bytes);
  REQUIRE(last->messages.size() == 2);
  CHECK(round_of(last->messages.front()) == 20);
  CHECK_FALSE(link.take_next_frame(size_bytes));
}

TEST_CASE("a heartbeat that overtakes entries does not ask whether they are there") {
  PeerLink link({}, 1);
  link.on_connected(0);
  const auto prev_index_sent = [&](std::uint64_t group) {
    raft::Message message = heartbeat(1, 2, 1);
    std::get<raft::AppendEntries>(message.body).prev_log_index = {7};
    link.push({GroupId{group}, message});
    std::size_t size_bytes = 0;
    const std::optional<Frame> frame = link.take_next_frame(size_bytes);
    return std::get<raft::AppendEntries>(frame->messages.front().message.body).prev_log_index;
  };
  CHECK(prev_index_sent(1) == Index{7});
  link.push({GroupId{1}, append(1, 2, 8, "value")});
  CHECK(prev_index_sent(1) == Index{});
  link.push({GroupId{1}, append(1, 2, 9, "value")});
  CHECK(prev_index_sent(0) == Index{7});
}

TEST_CASE("the last heartbeat is repeated when the next one is overdue, until leadership ends") {
  PeerLink link({}, 1);
  link.on_connected(0);
  link.push({GroupId{1}, heartbeat(1, 2, 5)});
  std::size_t size_bytes = 0;
  REQUIRE(link.take_next_frame(size_bytes));
  link.repeat_heartbeats(1'000);
  link.repeat_heartbeats(1'050);
  CHECK_FALSE(link.take_next_frame(size_bytes));
  link.repeat_heartbeats(1'100);
  CHECK(round_of(link.take_next_frame(size_bytes)->messages.at(0)) == 5);
  link.repeat_heartbeats(6'100);  // its owner stands still for too long
  CHECK_FALSE(link.take_next_frame(size_bytes));
  link.push({GroupId{1}, heartbeat(1, 2, 6)});
  REQUIRE(link.take_next_frame(size_bytes));
  link.repeat_heartbeats(7'000);
  link.stop_repeating_heartbeat({1});
  link.repeat_heartbeats(7'200);
  CHECK_FALSE(link.take_next_frame(size_bytes));
}

TEST_CASE("attempts to dial are 100 ms to 1 s apart, and at once after one that took long") {
  PeerLink link({}, 7);
  CHECK(link.is_dial_due(0));
  std::uint64_t now_ms = 0;
  std::uint64_t last_delay_ms = 0;
  for (int attempt = 0; attempt < 10; ++attempt) {
    link.on_dial_started(now_ms);
    std::ignore = link.on_dial_failed(now_ms, 3000);
    const std::uint64_t start_ms = now_ms;
    while (!link.is_dial_due(now_ms)) ++now_ms;
    last_delay_ms = now_ms - start_ms;
    CHECK(last_delay_ms >= 80);
    CHECK(last_delay_ms <= 1000);
  }
  CHECK(last_delay_ms >= 800);
  link.on_dial_started(now_ms);
  std::ignore = link.on_dial_failed(now_ms + 1000, 3000);
  CHECK(link.is_dial_due(now_ms + 1000));
}

TEST_CASE("a peer that comes and goes is dialed less and less often") {
  PeerLink link({}, 1);
  std::uint64_t now_ms = 0;
  for (int i = 0; i < 8; ++i) {
    link.on_connected(now_ms);
    link.on_disconnected(now_ms + 10);
  }
  CHECK_FALSE(link.is_dial_due(now_ms + 800));
  link.on_connected(now_ms);
  now_ms += 2000;
  link.on_disconnected(now_ms);
  CHECK(link.is_dial_due(now_ms + 100));
}

TEST_CASE("an outage is logged once, when it has lasted; a refusal when its reason is new") {
  PeerLink link({}, 1);
  CHECK_FALSE(link.on_dial_failed(100, 3000));
  CHECK(link.on_dial_failed(3000, 3000));
  CHECK_FALSE(link.on_dial_failed(4000, 3000));
  link.on_connected(5000);
  link.on_disconnected(10'000);
  CHECK_FALSE(link.on_dial_failed(10'100, 3000));
  CHECK(link.on_dial_failed(13'000, 3000));
  CHECK(link.on_handshake_refused(13'000, "wiped"));
  CHECK_FALSE(link.on_handshake_refused(14'000, "wiped"));
  CHECK_FALSE(link.is_dial_due(14'999));
  CHECK(link.is_dial_due(15'000));
  CHECK(link.on_handshake_refused(15'000, "another cluster"));
}

// ---- The handshake ------------------------------------------------------------------------------

TEST_CASE("two nodes introduce themselves and are up") {
  Pair pair;
  CHECK(pair.a->events.heard().ups.front() == hello_of(2));
  Hello to_b = hello_of(1);
  to_b.to = {2};
  CHECK(pair.b->events.heard().hellos.front() == to_b);
  CHECK(pair.a->stats(2).is_up);
  CHECK(pair.a->lines.count("peer is up") == 1);
}

TEST_CASE("a refusal reaches the dialer with its reason, and may be taken back", "[waits]") {
  const int port = free_port();
  Node b(2, options_of(2, port, {}));
  b.events.refuse_with("node 1 was wiped: start it with --join");
  Node a(1, options_of(1, free_port(), {{{2}, at(port)}}));
  REQUIRE(a.events.wait([](const Heard& heard) { return heard.refusals.size() >= 2; }));
  CHECK(a.events.heard().refusals.front() == "node 1 was wiped: start it with --join");
  CHECK(a.lines.count("a peer refuses this node") == 0);  // the owner logs it
  CHECK(a.events.heard().ups.empty());
  CHECK_FALSE(a.stats(2).is_up);
  b.events.refuse_with("");
  CHECK(a.events.wait_up(2));
}

TEST_CASE("nothing is dialed before the node has something to say about itself", "[waits]") {
  Sink sink;
  Recorder events(1);
  const Lines lines;
  auto peers =
      GrpcNetwork::start(options_of(1, free_port(), {{{2}, at(sink.port())}}), events, lines.log);
  REQUIRE(peers);
  pollfd arrival{sink.fd(), POLLIN, 0};
  CHECK(::poll(&arrival, 1, 300) == 0);
  (*peers)->set_hello(hello_of(1));
  CHECK(::poll(&arrival, 1, 5000) == 1);
}

TEST_CASE("another node at a peer's address counts as a refusal") {
  const int port = free_port();
  const Node b(3, options_of(3, port, {}));
  Node a(1, options_of(1, free_port(), {{{2}, at(port)}}));
  REQUIRE(a.events.wait([](const Heard& heard) { return !heard.refusals.empty(); }));
  CHECK_THAT(a.events.heard().refusals.front(), StartsWith("node 3 answers at this address"));
}

TEST_CASE("a handshake that is meant for another node touches no stream of its dialer", "[waits]") {
  Pair pair;
  pair.a->peers->set_peers({{{2}, at(pair.b->peers->port())}, {{3}, at(pair.b->peers->port())}});
  REQUIRE(pair.a->events.wait([](const Heard& heard) { return heard.refusals.size() >= 2; }));
  CHECK_THAT(pair.a->events.heard().refusals.back(),
             StartsWith("node 2 answers at this address, not node 3: check node.id"));
  CHECK(pair.a->events.heard().downs.empty());
  CHECK(pair.b->events.heard().downs.empty());
  CHECK(pair.b->events.heard().hellos.size() == 1);
}

TEST_CASE("a peer is connected while both streams are up, whichever of them broke before",
          "[waits]") {
  Node a(1, options_of(1, free_port(), {}));
  Proxy proxy(a.peers->port());
  Node b(2, options_of(2, free_port(), {{{1}, at(proxy.port())}}));
  REQUIRE(b.events.wait_up(1));
  CHECK_FALSE(a.peers->is_connected({2}));
  a.peers->set_peers({{{2}, at(b.peers->port())}});
  REQUIRE(a.events.wait_up(2));
  CHECK(a.peers->is_connected({2}));
  proxy.cut();  // only b's stream to a
  REQUIRE(b.events.wait([](const Heard& heard) { return heard.ups.size() == 2; }));
  CHECK(a.events.heard().ups.size() == 1);
  CHECK(a.peers->is_connected({2}));
}

TEST_CASE("nothing is sent before the handshake is accepted, nor kept until then") {
  const int port = free_port();
  Node b(2, options_of(2, port, {}));
  b.events.hold_answers();
  Node a(1, options_of(1, free_port(), {{{2}, at(port)}}));
  REQUIRE(b.events.wait([](const Heard& heard) { return heard.held.size() == 1; }));
  for (std::uint64_t i = 1; i <= 10; ++i) a.peers->send({0}, heartbeat(1, 2, i));
  a.peers->flush();
  b.events.heard().held.front()({true, "", hello_of(2)});
  REQUIRE(a.events.wait_up(2));
  a.peers->send({0}, heartbeat(1, 2, 11));
  a.peers->flush();
  REQUIRE(b.events.wait_messages(1));
  CHECK(round_of(b.events.heard().messages.front()) == 11);
  CHECK(b.events.heard().incarnations == std::map<NodeId, std::set<std::uint64_t>>{{{1}, {11}}});
  CHECK(a.stats(2).dropped_message_count == 10);
}

TEST_CASE("a handshake that is not answered in time is tried again", "[waits]") {
  const int port = free_port();
  Node b(2, options_of(2, port, {}));
  b.events.hold_answers();
  Node a(1, options_of(1, free_port(), {{{2}, at(port)}}));
  CHECK(b.events.wait([](const Heard& heard) { return heard.held.size() >= 2; }));
  CHECK(a.events.heard().ups.empty());
}

TEST_CASE("an answer that comes after the end of the channel is harmless") {
  const int port = free_port();
  auto b = std::make_unique<Node>(2, options_of(2, port, {}));
  b->events.hold_answers();
  const Node a(1, options_of(1, free_port(), {{{2}, at(port)}}));
  REQUIRE(b->events.wait([](const Heard& heard) { return !heard.held.empty(); }));
  b->peers.reset();
  b->events.heard().held.front()({true, "", hello_of(2)});
}

// ---- Messages -----------------------------------------------------------------------------------

TEST_CASE("several threads send at once, and the messages of each keep their order") {
  constexpr std::size_t kCount = 2000;
  const Pair pair;
  const auto send = [&](char name) {
    for (std::size_t i = 0; i < kCount; ++i)
      pair.a->peers->send_encoded_message_now(
          {2}, {EncodedMessageKind::kSqlTunnel, name + std::to_string(i)});
  };
  std::thread other(send, 'a');
  send('b');
  other.join();
  REQUIRE(
      pair.b->events.wait([](const Heard& heard) { return heard.encoded.size() == 2 * kCount; }));
  std::map<char, std::size_t> next;
  for (const std::string& text : pair.b->events.heard().encoded)
    REQUIRE(text.substr(1) == std::to_string(next[text[0]]++));
}

TEST_CASE("20 MB of large entries of two groups arrive complete and in order", "[waits]") {
  Pair pair({}, Timeouts::kDefault);
  constexpr std::uint64_t kCount = 320;
  for (std::uint64_t i = 1; i <= kCount; ++i) {
    pair.a->peers->send({i % 2}, append(1, 2, i, std::string(65'536, static_cast<char>(i % 251))));
    if (i % 10 == 0) pair.a->peers->flush();
  }
  REQUIRE(pair.b->events.wait_messages(kCount, 30s));
  const Heard heard = pair.b->events.heard();
  for (std::uint64_t i = 1; i <= kCount; ++i) {
    const PeerMessage& message = heard.messages[i - 1];
    REQUIRE(message.group == GroupId{i % 2});
    REQUIRE(round_of(message) == i);
    const auto& entries = std::get<raft::AppendEntries>(message.message.body).entries;
    REQUIRE(*entries.at(0).data == std::string(65'536, static_cast<char>(i % 251)));
  }
  CHECK(pair.a->stats(2).dropped_message_count == 0);
}

TEST_CASE("small messages that are flushed one by one, and fail to leave, do no harm") {
  Pair pair;
  constexpr std::uint64_t kMessages = 3'000;
  for (std::uint64_t round = 1; round <= kMessages; ++round) {
    pair.a->peers->send(GroupId{0}, heartbeat(1, 2, round));
    pair.a->peers->flush();
  }
  REQUIRE(pair.b->events.wait_messages(kMessages));
  const std::vector<PeerMessage> messages = pair.b->events.heard().messages;
  for (std::uint64_t round = 1; round <= kMessages; ++round) {
    REQUIRE(round_of(messages[round - 1]) == round);
  }
  CHECK(pair.a->stats(2).dropped_message_count == 0);

  std::thread end([&] { pair.b.reset(); });
  bool down = false;
  for (const auto until = SteadyClock::now() + 10s; !down && SteadyClock::now() < until;) {
    pair.a->peers->send(GroupId{0}, heartbeat(1, 2, 1));
    pair.a->peers->flush();
    down = pair.a->events.wait([](const Heard& heard) { return !heard.downs.empty(); }, 0ms);
  }
  end.join();
  CHECK(down);
}

TEST_CASE("large values of all kinds arrive whole, with what was sent between their pieces") {
  Pair pair;
  const std::string value(3'000'000, 'v');
  pair.a->peers->send({1}, append(1, 2, 1, value));
  CHECK(pair.a->peers->send_forwarded_message({2}, ForwardedRequest{1, {1}, value, 0, {}}) ==
        PeerLink::PushResult::kQueued);
  CHECK(pair.a->peers->send_forwarded_message({2}, ForwardedReply{2, 0, {}, 0, 0, 0, value}) ==
        PeerLink::PushResult::kQueued);
  pair.a->peers->flush();
  for (std::uint64_t round = 2; round <= 20; ++round) {
    pair.a->peers->send({1}, heartbeat(1, 2, round));
    pair.a->peers->flush();
  }
  REQUIRE(pair.b->events.wait([](const Heard& heard) {
    std::set<std::uint64_t> rounds;  // a heartbeat may arrive on both connections
    for (const PeerMessage& each : heard.messages) rounds.insert(round_of(each));
    return rounds.size() == 20 && heard.forwarded.size() == 2;
  }));
  const Heard heard = pair.b->events.heard();
  const auto entry = std::find_if(heard.messages.begin(), heard.messages.end(),
                                  [](const PeerMessage& each) { return round_of(each) == 1; });
  CHECK(*std::get<raft::AppendEntries>(entry->message.body).entries.at(0).data == value);
  CHECK(std::get<ForwardedRequest>(heard.forwarded.at(0)).operation == value);
  CHECK(std::get<ForwardedReply>(heard.forwarded.at(1)).reply == value);
}

TEST_CASE("one entry of 8 MB arrives") {
  Pair pair;
  pair.a->peers->send({1}, append(1, 2, 1, std::string(8u << 20, 'v')));
  pair.a->peers->flush();
  REQUIRE(pair.b->events.wait_messages(1));
}

TEST_CASE("what gathers between two flushes, or during a write, is one frame") {
  Pair pair;
  for (std::uint64_t i = 1; i <= 1000; ++i) pair.a->peers->send({0}, heartbeat(1, 2, i));
  pair.a->peers->flush();
  REQUIRE(pair.b->events.wait_messages(1000));
  CHECK(pair.b->events.heard().frames < 5);
}

TEST_CASE("messages at the queue's bound are lost and counted") {
  PeerLink link({.max_raft_messages = 10}, 1);  // no stream: a keepalive would empty the queue
  link.on_connected(0);
  for (std::uint64_t i = 1; i <= 25; ++i) {
    const PeerMessage message{{0}, heartbeat(1, 2, i)};
    CHECK((link.push(message) == PeerLink::PushResult::kQueued) == (i <= 10));
  }
  CHECK(link.stats().queued_message_count == 10);
  CHECK(link.stats().dropped_message_count == 15);
  std::size_t size_bytes = 0;
  CHECK(link.take_next_frame(size_bytes).value().messages.size() == 10);
}

TEST_CASE("a message that is too large is dropped and logged, and its stream stays up") {
  Pair pair({.max_message_size_bytes = 1u << 20});
  pair.a->peers->send({0}, append(1, 2, 1, std::string(2u << 20, 'v')));
  pair.a->peers->send({0}, heartbeat(1, 2, 2));
  pair.a->peers->flush();
  REQUIRE(pair.b->events.wait_messages(1));
  CHECK(round_of(pair.b->events.heard().messages.front()) == 2);
  CHECK(pair.a->lines.count("exceeds the size limit") == 1);
}

TEST_CASE("messages in another node's name, or for another node, are dropped") {
  Pair pair;
  pair.a->peers->send({0}, heartbeat(3, 2, 1));
  pair.a->peers->send({0}, heartbeat(1, 2, 2));
  pair.a->peers->flush();
  REQUIRE(pair.b->events.wait_messages(1));
  CHECK(round_of(pair.b->events.heard().messages.front()) == 2);
  CHECK(pair.b->lines.count("not this peer's to us") == 1);
}

TEST_CASE("a status reaches the peers that are up, and those that come up later", "[waits]") {
  const auto low = [](const Heard& heard) {
    const auto status = heard.statuses.find({1});
    return status != heard.statuses.end() && status->second.disk_low;
  };
  Pair pair;
  pair.a->peers->set_node_status({true});
  pair.a->peers->flush();
  REQUIRE(pair.b->events.wait(low));
  const int port = pair.b->peers->port();
  pair.b.reset();
  Node again(2, options_of(2, port, {}));
  CHECK(again.events.wait(low));
}

// ---- Ends ---------------------------------------------------------------------------------------

TEST_CASE("an idle stream stays up", "[waits]") {
  Pair pair;
  CHECK_FALSE(goes_down(*pair.a, 2s));
  CHECK_FALSE(goes_down(*pair.b, 0s));
}

TEST_CASE("an idle stream to a peer that dials nobody stays up", "[waits]") {
  const int port = free_port();
  Node a(1, options_of(1, free_port(), {{{2}, at(port)}}));
  Node b(2, options_of(2, port, {}));
  REQUIRE(a.events.wait_up(2));
  CHECK_FALSE(goes_down(a, 2s));
  CHECK_FALSE(goes_down(b, 0s));
}

TEST_CASE("a stream on which nothing comes back stays up while the peer's own says it is heard",
          "[waits]") {
  const int port_a = free_port();
  const int port_b = free_port();
  Proxy to_b(port_b);
  Node a(1, options_of(1, port_a, {{{2}, at(to_b.port())}}));
  SECTION("it says so") {
    Node b(2, options_of(2, port_b, {{{1}, at(port_a)}}));
    REQUIRE(a.events.wait_up(2));
    REQUIRE(b.events.wait_up(1));
    to_b.hold_answers();
    for (int i = 0; i < 20; ++i) {
      for (Node* node : {&a, &b}) {
        node->peers->set_node_status({});
        node->peers->flush();
      }
      CHECK_FALSE(goes_down(a, 100ms));
    }
    CHECK(b.events.heard().downs.empty());
  }
  SECTION("it has none") {
    const Node b(2, options_of(2, port_b, {}));
    REQUIRE(a.events.wait_up(2));
    to_b.hold_answers();
    CHECK(goes_down(a, 2s));
  }
}

TEST_CASE("a restarted peer is up again within 2 s", "[waits]") {
  const int port_a = free_port();
  const int port_b = free_port();
  Node a(1, options_of(1, port_a, {{{2}, at(port_b)}}));
  const auto start_b = [&] {
    return std::make_unique<Node>(2, options_of(2, port_b, {{{1}, at(port_a)}}));
  };
  auto b = start_b();
  REQUIRE(a.events.wait_up(2));
  b.reset();
  REQUIRE(a.events.wait([](const Heard& heard) { return heard.up.empty(); }));
  CHECK_FALSE(a.events.wait([](const Heard& heard) { return !heard.up.empty(); }, 1500ms));
  const auto start = SteadyClock::now();
  b = start_b();
  REQUIRE(a.events.wait_up(2));
  REQUIRE(b->events.wait_up(1));
  CHECK(since(start) < 2s);
}

TEST_CASE("a peer that vanishes without a word is down within the liveness timeout, and comes back",
          "[waits]") {
  const int port_a = free_port();
  const int port_b = free_port();
  Proxy to_b(port_b);
  Node a(1, options_of(1, port_a, {{{2}, at(to_b.port())}}));
  Node b(2, options_of(2, port_b, {}));
  REQUIRE(a.events.wait_up(2));
  const auto start = SteadyClock::now();
  to_b.freeze(true);
  REQUIRE(a.events.wait([](const Heard& heard) { return !heard.downs.empty(); }));
  REQUIRE(b.events.wait([](const Heard& heard) { return !heard.downs.empty(); }));
  CHECK(since(start) < 1200ms);  // the timeout is 600 ms
  CHECK_THAT(a.events.heard().downs.front(), ContainsSubstring("liveness timeout"));
  to_b.freeze(false);
  const auto healed = SteadyClock::now();
  REQUIRE(a.events.wait_up(2));
  CHECK(since(healed) < 2s);
}

TEST_CASE("a peer that takes nothing any more is down in time, though gRPC holds on to the write",
          "[waits]") {
  const int port = free_port();
  Proxy proxy(port);
  Node a(1, options_of(1, free_port(), {{{2}, at(proxy.port())}}));
  const Node b(2, options_of(2, port, {}));
  REQUIRE(a.events.wait_up(2));
  const auto start = SteadyClock::now();
  proxy.freeze(true);
  for (std::uint64_t i = 1; i <= 500; ++i) {
    a.peers->send({0}, append(1, 2, i, std::string(65'536, 'v')));
    a.peers->flush();
  }
  REQUIRE(a.events.wait([](const Heard& heard) { return !heard.downs.empty(); }));
  CHECK(since(start) < 1200ms);  // the timeout is 600 ms
  proxy.freeze(false);
  const auto healed = SteadyClock::now();
  REQUIRE(a.events.wait_up(2));
  CHECK(since(healed) < 2s);
}

TEST_CASE("send never waits, not even for a peer that takes nothing any more", "[waits]") {
  const int port = free_port();
  Proxy proxy(port);
  PeerOptions options = options_of(1, free_port(), {{{2}, at(proxy.port())}});
  options.liveness_timeout_ms = 30'000;
  Node a(1, options);
  Node b(2, options_of(2, port, {}));
  REQUIRE(a.events.wait_up(2));
  proxy.freeze(true);
  const auto start = SteadyClock::now();
  const auto value = std::make_shared<const std::string>(65'536, 'v');
  raft::AppendEntries body;
  body.entries.push_back({Term{1}, Index{1}, raft::EntryType::kNormal, value});
  for (std::uint64_t i = 1; i <= 5000; ++i) {
    a.peers->send({0}, {{1}, {2}, {1}, body});
    a.peers->flush();
  }
  CHECK(since(start) < 2s);
  CHECK(a.stats(2).dropped_message_count > 3000);
  CHECK(a.stats(2).queued_entry_bytes <= (64u << 20) + 2 * value->size());
  const auto stop = SteadyClock::now();
  a.peers.reset();
  CHECK(since(stop) < 2s);
}

TEST_CASE("a listener that accepts and says nothing is never up, and doesn't hold up the end",
          "[waits]") {
  const Sink sink;
  auto a = std::make_unique<Node>(1, options_of(1, free_port(), {{{2}, at(sink.port())}}));
  REQUIRE_FALSE(a->events.wait([](const Heard& heard) { return !heard.ups.empty(); }, 2500ms));
  CHECK(a->lines.count("can't reach peer") == 1);
  const auto start = SteadyClock::now();
  a->peers.reset();
  CHECK(since(start) < 2s);
}

TEST_CASE("a peer that isn't there is dialed on, with one log line", "[waits]") {
  Node a(1, options_of(1, free_port(), {{{2}, at(free_port())}}));
  REQUIRE_FALSE(a.events.wait([](const Heard& heard) { return !heard.ups.empty(); }, 2500ms));
  CHECK(a.lines.count("can't reach peer") == 1);
  CHECK_THAT(a.lines.text(), ContainsSubstring("Connection refused"));
}

TEST_CASE("the end comes within 2 s with streams up, and no event follows it") {
  Pair pair;
  const auto start = SteadyClock::now();
  pair.a->peers.reset();
  CHECK(since(start) < 2s);
  CHECK(pair.a->events.heard().downs.empty());
  CHECK(pair.b->events.wait([](const Heard& heard) { return heard.downs.size() == 2; }));
}

TEST_CASE("a node that stops delivers its last status, also to a peer that is behind") {
  CAPTURE(GENERATE(1, 2, 3, 4, 5, 6, 7, 8));  // a canceled stream lost it in half of the attempts
  Pair pair;
  constexpr std::uint64_t kCount = 2000;
  for (std::uint64_t round = 1; round <= kCount; ++round) {
    pair.a->peers->send({0}, heartbeat(1, 2, round));
    pair.a->peers->flush();
  }
  pair.a->peers->set_node_status({.is_stopping = true});
  pair.a->peers->flush();
  pair.a->peers.reset();
  REQUIRE(pair.b->events.wait([](const Heard& heard) { return heard.downs.size() == 2; }));
  const Heard heard = pair.b->events.heard();
  CHECK(heard.messages.size() == kCount);
  REQUIRE(heard.statuses.contains({1}));
  CHECK(heard.statuses.at({1}).is_stopping);
}

TEST_CASE("a node that stops also delivers what waits for the send window") {
  Pair pair;
  for (std::uint64_t index = 1; index <= 12; ++index)
    pair.a->peers->send({0}, append(1, 2, index, std::string(50'000, 'v')));
  pair.a->peers.reset();
  REQUIRE(pair.b->events.wait([](const Heard& heard) { return heard.downs.size() == 2; }));
  CHECK(pair.b->events.heard().messages.size() == 12);
}

TEST_CASE("disconnect ends both streams with its reason; the peer is dialed again", "[waits]") {
  Pair pair;
  pair.a->peers->disconnect({2}, "its incarnation is not the one we know");
  REQUIRE(pair.a->events.wait([](const Heard& heard) { return heard.downs.size() == 2; }));
  CHECK(pair.a->events.heard().downs.front() == "its incarnation is not the one we know");
  CHECK(pair.a->events.wait([](const Heard& heard) { return heard.ups.size() == 2; }));
}

TEST_CASE("a port that is taken is a clear error") {
  const Sink sink;
  Recorder events(1);
  const Lines lines;
  const auto peers = GrpcNetwork::start(options_of(1, sink.port(), {}), events, lines.log);
  REQUIRE_FALSE(peers);
  CHECK(peers.error().text ==
        "can't listen on " + at(sink.port()) +
            " for peers: Address already in use; choose another address, or stop the program that "
            "uses it");
}

TEST_CASE("two nodes can't share a port") {
  const int port = free_port();
  const Node first(1, options_of(1, port, {}));
  Recorder events(2);
  const Lines lines;
  CHECK_FALSE(GrpcNetwork::start(options_of(2, port, {}), events, lines.log));
}

TEST_CASE("an address that isn't this machine's, or isn't one, is a clear error") {
  Recorder events(1);
  const Lines lines;
  PeerOptions options = options_of(1, 0, {});
  options.listen_addr = "192.0.2.1:7379";
  CHECK_THAT(GrpcNetwork::start(options, events, lines.log).error().text,
             ContainsSubstring(": Cannot assign requested address"));
  options.listen_addr = "nonsense";
  CHECK_FALSE(GrpcNetwork::start(options, events, lines.log));
}

// ---- Hostile callers ----------------------------------------------------------------------------

TEST_CASE("a newer stream of a peer takes the place of the older one, which is no loss") {
  const auto node = lonely_node();
  auto older = std::make_unique<RawStream>(node->peers->port());
  older->greet(2);
  REQUIRE(older->wait_received(1));
  RawStream newer(node->peers->port());
  newer.greet(2);
  REQUIRE(newer.wait_received(1));
  REQUIRE(older->wait_ended());
  CHECK_THAT(RawStream::status_of(std::move(older)),
             StartsWith("this node has opened a newer connection"));
  Frame frame;
  frame.messages.push_back({GroupId{0}, heartbeat(2, 1, 1)});
  newer.send(frame);
  CHECK(node->events.wait_messages(1));
  CHECK(node->events.heard().downs.empty());
}

TEST_CASE("a stream that breaks the rules is ended with a status and a log line") {
  const auto node = lonely_node();
  auto stream = std::make_unique<RawStream>(node->peers->port());
  Frame frame;
  std::string expected;
  SECTION("a frame before Hello") {
    frame.messages.push_back({GroupId{0}, heartbeat(2, 1, 1)});
    stream->send(frame);
    expected = "a frame before Hello";
  }
  SECTION("a large frame before Hello") {
    stream->send(std::string(100'000, '\0'));
    expected = "a frame before Hello";
  }
  SECTION("bytes that are no frame") {
    stream->send(std::string("\xff\xff\xff\xff"));
    expected = "Frame is damaged";
  }
  SECTION("a second handshake") {
    stream->greet(2);
    REQUIRE(stream->wait_received(1));
    stream->greet(2);
    expected = "a second handshake";
  }
  SECTION("bytes that are no frame, after the handshake") {
    stream->greet(2);
    REQUIRE(stream->wait_received(1));
    stream->send(std::string("\x1a\x7f nonsense"));
    expected = "Frame is damaged";
  }
  SECTION("a piece that belongs to no frame") {
    stream->greet(2);
    REQUIRE(stream->wait_received(1));
    frame.body_chunk = "piece";
    stream->send(frame);
    expected = "a piece that belongs to no frame";
  }
  SECTION("a body that is larger than a message may be") {
    stream->greet(2);
    REQUIRE(stream->wait_received(1));
    frame.messages.push_back({GroupId{0}, append(2, 1, 1, "")});
    frame.body_size_bytes = 1ULL << 40;
    stream->send(frame);
    expected = "a frame with a body that it can't have";
  }
  SECTION("a body in a frame without a place for one") {
    stream->greet(2);
    REQUIRE(stream->wait_received(1));
    frame.messages.push_back({GroupId{0}, heartbeat(2, 1, 1)});
    frame.body_size_bytes = 100;
    stream->send(frame);
    expected = "a frame with a body that it can't have";
  }
  SECTION("a frame before the handshake was answered") {
    node->events.hold_answers();
    stream->greet(2);
    REQUIRE(node->events.wait([](const Heard& heard) { return !heard.held.empty(); }));
    frame.messages.push_back({GroupId{0}, heartbeat(2, 1, 1)});
    stream->send(frame);
    expected = "a frame before it was accepted";
  }
  REQUIRE(stream->wait_ended());
  CHECK_THAT(RawStream::status_of(std::move(stream)), StartsWith(expected));
  CHECK(node->lines.count("ended a stream from a peer: " + expected) == 1);
  CHECK(node->events.heard().messages.empty());
}

TEST_CASE("a frame over the limit ends its stream and leaves the node as it is", "[waits]") {
  const auto node = lonely_node();
  RawStream stream(node->peers->port());
  stream.greet(2);
  REQUIRE(stream.wait_received(1));
  stream.send(std::string(40u << 20, '\0'));
  CHECK(stream.wait_ended());
  RawStream another(node->peers->port());
  another.greet(2);
  CHECK(another.wait_received(1));
}

TEST_CASE("another method is not implemented") {
  const auto node = lonely_node();
  auto stream = std::make_unique<RawStream>(node->peers->port(), "/seshat.Peer/Other");
  CHECK(stream->wait_ended());
  CHECK(node->events.heard().hellos.empty());
}

TEST_CASE("streams that never introduce themselves are bounded, and ended in time", "[waits]") {
  const auto node = lonely_node();
  std::vector<std::unique_ptr<RawStream>> streams;
  for (std::size_t i = 0; i < 20; ++i) {
    streams.push_back(std::make_unique<RawStream>(node->peers->port()));
  }
  std::map<std::string, int> ends;
  for (auto& stream : streams) {
    REQUIRE(stream->wait_ended());
    ++ends[RawStream::status_of(std::move(stream))];
  }
  CHECK(ends["too many streams wait for a handshake"] == 4);
  RawStream another(node->peers->port());
  another.greet(2);
  CHECK(another.wait_received(1));
}

TEST_CASE("bytes that are not even HTTP/2 do no harm") {
  const auto node = lonely_node();
  for (const std::string& bytes :
       {std::string("PING\r\n"), std::string(100'000, '\xff'),
        std::string("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n") + std::string(5000, '\x01')}) {
    const Socket socket = connect_to(node->peers->port());
    std::ignore = ::send(socket.fd(), bytes.data(), bytes.size(), MSG_NOSIGNAL);
  }
  RawStream stream(node->peers->port());
  stream.greet(2);
  CHECK(stream.wait_received(1));
}

// Abseil would end the process at the second pair, if it looked. Its newer versions prefer lock()
// to Lock(), and older ones lack it.
#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wdeprecated-declarations"
TEST_CASE("gRPC's locks are not entered into a graph of all locks") {
  const auto node = lonely_node();
  // Never destroyed: the destructor links only if our NDEBUG matches that of Abseil's build.
  static absl::Mutex& one = *new absl::Mutex;
  static absl::Mutex& two = *new absl::Mutex;
  one.Lock();
  two.Lock();
  two.Unlock();
  one.Unlock();
  two.Lock();
  one.Lock();
  CHECK_FALSE(two.TryLock());  // nor is anything else left out
  one.Unlock();
  two.Unlock();
}
#pragma GCC diagnostic pop

}  // namespace seshat::peer_test
