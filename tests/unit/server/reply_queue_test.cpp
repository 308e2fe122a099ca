// Replies and messages of one connection: their order, and when text is copied.
#include "seshat/server/reply_queue.hpp"

#include <cstddef>
#include <memory>
#include <string>

#include "support/catch.hpp"

namespace seshat::reply_queue_test {
namespace {

using Queue = ReplyQueue<QueuedReply>;

SharedText text_of(std::string text) {
  return std::make_shared<const std::string>(std::move(text));
}

QueuedReply& add(Queue& queue, const std::string& text) {
  QueuedReply& reply = queue.add(std::make_unique<QueuedReply>(resp::Protocol::kResp3), 0);
  reply.reply = text;
  return reply;
}

// Everything that can be sent, with a bar after each block.
std::string sent(Queue& queue) {
  std::string all;
  for (std::string block; !queue.peek_output().empty(); all += block + "|")
    queue.take_output(block);
  return all;
}

}  // namespace

TEST_CASE("a message does not wait for replies that are not complete", "[replies]") {
  Queue queue;
  QueuedReply& slow = add(queue, "slow ");
  queue.add_push_message(text_of("message "));
  CHECK(sent(queue) == "message |");
  queue.complete(slow);
  CHECK(sent(queue) == "slow |");
}

TEST_CASE("messages follow the confirmation of their subscription", "[replies]") {
  Queue queue;
  QueuedReply& slow = add(queue, "slow ");
  QueuedReply& confirmation = add(queue, "subscribed ");
  queue.hold_messages_behind(confirmation);
  queue.complete(confirmation);
  QueuedReply& later = add(queue, "later ");
  queue.add_push_message(text_of("one "));
  queue.add_push_message(text_of("two "));
  CHECK(sent(queue).empty());
  CHECK(queue.output_bytes() >= 8);
  queue.complete(slow);
  CHECK(sent(queue) == "slow subscribed one two |");
  queue.add_push_message(text_of("three "));
  CHECK(sent(queue) == "three |");
  queue.complete(later);
  CHECK(sent(queue) == "later |");
  CHECK(queue.shared_message_bytes() == 0);
}

TEST_CASE("short messages are sent together, and long ones without a copy", "[replies]") {
  Queue queue;
  queue.output_buffer() = "reply ";
  queue.add_push_message(text_of("short "));
  const SharedText large = text_of(std::string(Queue::kMaxCoalescedBytes + 1, 'x'));
  queue.add_push_message(large);
  queue.add_push_message(text_of("a "));
  queue.add_push_message(text_of("b "));
  queue.output_buffer() += "c ";
  CHECK(queue.take_large_shared_message() == nullptr);
  std::string block;
  queue.take_output(block);
  CHECK(block == "reply short ");
  CHECK(queue.take_large_shared_message() == large);
  queue.take_output(block);
  CHECK(block == "a b c ");
  CHECK(queue.peek_output().empty());
  CHECK(queue.output_bytes() == queue.output_buffer().capacity());
}

TEST_CASE("messages for a slow client cost it no memory but a reference", "[replies]") {
  constexpr std::size_t kMessages = 1000;
  Queue queue;
  const SharedText message = text_of(std::string(1000, 'x'));
  for (std::size_t i = 0; i < kMessages; ++i) queue.add_push_message(message);
  CHECK(queue.output_bytes() >= kMessages * message->size());
  CHECK(queue.memory_bytes() < kMessages * message->size() / 5);
  CHECK(queue.output_bytes() - queue.shared_message_bytes() < 3 * Queue::kMaxCoalescedBytes);
  std::size_t sent_bytes = 0;
  for (std::string block; !queue.peek_output().empty(); sent_bytes += block.size()) {
    queue.take_output(block);
    CHECK(block.size() <= Queue::kMaxCoalescedBytes);
  }
  CHECK(sent_bytes == kMessages * message->size());
  CHECK(message.use_count() == 1);
}

TEST_CASE("a client that has gone holds no messages", "[replies]") {
  Queue queue;
  const SharedText message = text_of(std::string(Queue::kMaxCoalescedBytes + 1, 'x'));
  queue.add_push_message(message);
  QueuedReply& confirmation = add(queue, "subscribed ");
  queue.hold_messages_behind(confirmation);
  queue.add_push_message(message);
  queue.discard_output();
  queue.add_push_message(message);
  CHECK(message.use_count() == 1);
  queue.complete(confirmation);
  CHECK(queue.empty());
  CHECK(sent(queue).empty());
  CHECK(queue.shared_message_bytes() == 0);
}

}  // namespace seshat::reply_queue_test
