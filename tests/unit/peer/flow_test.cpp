// What a slow link changes: the window, merged and split entries, and copies of heartbeats.
#include "seshat/peer/link.hpp"
#include "support/catch.hpp"

namespace seshat::peer_flow_test {
namespace {

using peer_detail::AppendEntriesQueue;
using peer_detail::SendWindow;

PeerMessage entry(GroupId group, std::uint64_t index, Term leader_term = {1}) {
  raft::AppendEntries body;
  body.prev_log_index = body.commit_index = {index - 1};
  body.prev_log_term = {1};
  body.entries = {
      {.term = {1}, .index = {index}, .data = std::make_shared<const std::string>(1000, 'x')}};
  return {group, {{1}, {2}, leader_term, body}};
}

PeerMessage heartbeat(std::uint64_t round) {
  raft::AppendEntries body;
  body.round = round;
  return {{1}, {{1}, {2}, {1}, body}};
}

// Returns the messages that leave the queue, each as "group:first-last".
std::string through_queue(const std::vector<PeerMessage>& messages, std::size_t max_size_bytes) {
  AppendEntriesQueue queue;
  for (const PeerMessage& each : messages)
    queue.push({each, peer_detail::message_size_bytes(each.message)});
  std::string sent;
  while (!queue.empty()) {
    queue.split_front_to_fit(max_size_bytes);
    const PeerMessage next = queue.pop();
    const auto& append = std::get<raft::AppendEntries>(next.message.body);
    Index expected = append.prev_log_index;
    for (const raft::Entry& each : append.entries) CHECK(each.index.value == ++expected.value);
    sent += std::to_string(next.group.value) + ":" +
            std::to_string(append.prev_log_index.value + 1) + "-" + std::to_string(expected.value) +
            " ";
  }
  CHECK(queue.size_bytes() == 0);
  return sent;
}

// Keeps the window full for three seconds, and returns its size.
std::size_t window_of_link(std::uint64_t bytes_per_ms) {
  SendWindow window(10'000);
  std::uint64_t sent_bytes = 0;
  std::uint64_t delivered_bytes = 0;
  for (std::uint64_t now_ms = 0; now_ms < 3000; now_ms += 10) {
    while (!window.is_full()) sent_bytes = window.on_bytes_sent(1000, 1000);
    delivered_bytes = std::min(sent_bytes, delivered_bytes + 10 * bytes_per_ms);
    window.on_bytes_acked(delivered_bytes, now_ms);
  }
  return window.size_bytes();
}

}  // namespace

TEST_CASE("the window is what the link delivers in half a second", "[peer]") {
  CHECK(window_of_link(1) == 10'000);
  CHECK(window_of_link(100) == 51'000);
  CHECK(window_of_link(10'000) == 5'100'000);
}

TEST_CASE("only a real delivery ends a stall", "[peer]") {
  SendWindow window(100);
  CHECK(window.on_bytes_sent(60, 100) == 0);
  CHECK(window.on_bytes_sent(60, 100) == 120);
  window.tick(1000);
  window.on_bytes_acked(121, 2000);
  CHECK(window.is_full());
  CHECK(window.time_without_ack_ms(3000) == 2000);
  window.on_bytes_acked(120, 3000);
  CHECK_FALSE(window.is_full());
  CHECK(window.time_without_ack_ms(9000) == 0);
}

TEST_CASE("waiting entries are merged only if they are consecutive", "[peer]") {
  CHECK(through_queue({entry({1}, 1), entry({2}, 2), entry({1}, 2)}, 9000) == "1:1-2 2:2-2 ");
  CHECK(through_queue({entry({1}, 1), entry({1}, 3)}, 9000) == "1:1-1 1:3-3 ");
  CHECK(through_queue({entry({1}, 1), entry({1}, 2, Term{3})}, 9000) == "1:1-1 1:2-2 ");
}

TEST_CASE("split entries let other groups pass, and keep their order", "[peer]") {
  const std::vector messages = {entry({1}, 1), entry({1}, 2), entry({1}, 3), entry({2}, 1),
                                entry({1}, 7)};
  CHECK(through_queue(messages, 2500) == "1:1-2 2:1-1 1:3-3 1:7-7 ");
  CHECK(through_queue(messages, 1) == "1:1-1 2:1-1 1:2-2 1:3-3 1:7-7 ");
}

TEST_CASE("only a link with load copies its newest heartbeat", "[peer]") {
  PeerLink link({}, 1);
  link.on_connected(0);
  link.enable_send_window();
  link.push(heartbeat(1));
  CHECK_FALSE(link.take_urgent_duplicates(0));

  std::size_t size_bytes = 0;
  link.push(entry({1}, 1));
  REQUIRE(link.take_next_frame(size_bytes));
  link.push(heartbeat(2));
  link.push(heartbeat(3));
  const Frame copies = link.take_urgent_duplicates(0).value();
  REQUIRE(copies.messages.size() == 1);
  CHECK(std::get<raft::AppendEntries>(copies.messages[0].message.body).round == 3);

  link.tick(0);
  link.tick(60'000);
  link.push(heartbeat(4));
  CHECK_FALSE(link.take_urgent_duplicates(60'000));
}

}  // namespace seshat::peer_flow_test
