// How published messages are sent to a peer: their queue, their share of each frame, their bytes.
#include <cstddef>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "seshat/peer/codec.hpp"
#include "seshat/peer/link.hpp"
#include "support/catch.hpp"

namespace seshat::published_test {
namespace {

PubSubMessage message(std::string text) { return {PubSubMessageKind::kMessage, 0, 1, "c" + text}; }

std::string sent_text(const std::vector<PubSubMessage>& parts) {
  std::string text;
  for (const PubSubMessage& part : parts) text += part.body;
  return text;
}

}  // namespace

TEST_CASE("a long message is cut into parts, between which other messages go", "[published]") {
  PeerLink link({.target_frame_size_bytes = 8'000}, 1);
  CHECK(link.push(message("lost")) == PeerLink::PushResult::kDropped);  // not up
  link.on_connected(0);
  const std::string text(5'000, 'x');
  link.push(message(text));
  link.push(message("next"));
  peer_detail::FrameAssembler assembly(8'000);
  std::string received;
  for (std::size_t size_bytes = 0;
       const std::optional<Frame> frame = link.take_next_frame(size_bytes);) {
    CHECK(frame->body_chunk.size() <= 8'000 / 4);
    if (frame->body_size_bytes != 0) link.push({GroupId{1}, {{1}, {2}, {1}, raft::RequestVote{}}});
    const std::optional<Frame> whole = *assembly.add_frame(*frame);
    if (whole) received += whole->messages.empty() ? sent_text(whole->pubsub_messages) : "vote";
  }
  CHECK(received == "votec" + text + "cnext");
}

TEST_CASE("floods of all other kinds neither drop nor delay a message of SQL", "[published]") {
  PeerLink link({.max_forwarded_messages = 100, .max_pubsub_messages = 100}, 1);
  link.on_connected(0);
  const std::string text(100'000, 'x');
  const auto flood = [&](const auto& each) {
    while (link.push(each) == PeerLink::PushResult::kQueued) continue;
  };
  flood(message(text));
  flood(ForwardedMessage(ForwardedRequest{1, GroupId{1}, text, 0, {}}));
  flood(EncodedMessage{EncodedMessageKind::kShardReport, text});
  const EncodedMessage sql{EncodedMessageKind::kSqlTunnel, "SELECT 1"};
  CHECK(link.push(sql) == PeerLink::PushResult::kQueued);
  std::size_t size_bytes = 0;
  CHECK(link.take_next_frame(size_bytes)->encoded.back() == sql);
}

TEST_CASE("a large reply keeps its place among its kind, and other kinds overtake it",
          "[published]") {
  PeerLink link({}, 1);
  link.on_connected(0);
  const EncodedMessage large{EncodedMessageKind::kRemoteReply, std::string(3 << 20, 'x')};
  const EncodedMessage next{EncodedMessageKind::kRemoteReply, "next"};
  const EncodedMessage other{EncodedMessageKind::kSqlReport, "other"};
  for (const EncodedMessage& each : {large, next, other}) link.push(each);
  peer_detail::FrameAssembler assembly(4 << 20);
  std::vector<EncodedMessage> received;
  for (std::size_t size_bytes = 0;
       const std::optional<Frame> frame = link.take_next_frame(size_bytes);) {
    std::string bytes;
    codec::encode(*frame, bytes);
    const std::optional<Frame> whole = *assembly.add_frame(*codec::decode_frame(bytes));
    if (whole) received.insert(received.end(), whole->encoded.begin(), whole->encoded.end());
  }
  CHECK(received == std::vector{other, large, next});
}

TEST_CASE("the queue of published messages is bounded, and empty after a broken connection",
          "[published]") {
  PeerLink link({.max_pubsub_messages = 3, .max_pubsub_size_bytes = 1'000}, 1);
  link.on_connected(0);
  CHECK(link.push(message(std::string(2'000, 'x'))) ==
        PeerLink::PushResult::kQueued);  // of any size
  CHECK(link.push(message("a")) == PeerLink::PushResult::kDropped);
  CHECK(link.stats().dropped_pubsub_count == 1);
  link.on_disconnected(0);
  link.on_connected(0);
  for (int i = 0; i < 3; ++i) CHECK(link.push(message("a")) == PeerLink::PushResult::kQueued);
  CHECK(link.push(message("a")) == PeerLink::PushResult::kDropped);
  std::size_t size_bytes = 0;
  const std::optional<Frame> frame = link.take_next_frame(size_bytes);
  REQUIRE(frame);
  CHECK(sent_text(frame->pubsub_messages) == "cacaca");
  CHECK_FALSE(link.take_next_frame(size_bytes));
}

TEST_CASE("a frame with published messages is read as it was written", "[published]") {
  Frame frame;
  frame.pubsub_messages = {{PubSubMessageKind::kMessage, 0, 1, "text"},
                           {PubSubMessageKind::kShardMessage},
                           {PubSubMessageKind::kResumed, 77}};
  std::string bytes;
  codec::encode(frame, bytes);
  const Result<Frame> read = codec::decode_frame(bytes);
  REQUIRE(read);
  CHECK(read->pubsub_messages == frame.pubsub_messages);
  for (std::size_t size = 1; size < bytes.size(); ++size) {  // cut off anywhere
    const Result<Frame> cut = codec::decode_frame(std::string_view(bytes).substr(0, size));
    if (cut) CHECK(cut->pubsub_messages.size() < frame.pubsub_messages.size());
  }
}

TEST_CASE("a kind of published message that only newer nodes know is skipped", "[published]") {
  Frame frame;
  frame.pubsub_messages = {{static_cast<PubSubMessageKind>(200)}, {PubSubMessageKind::kPause}};
  std::string bytes;
  codec::encode(frame, bytes);
  const Result<Frame> read = codec::decode_frame(bytes);
  REQUIRE(read);
  CHECK(read->pubsub_messages == std::vector<PubSubMessage>{{PubSubMessageKind::kPause}});
}

}  // namespace seshat::published_test
