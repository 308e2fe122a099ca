// SPDX-License-Identifier: Apache-2.0
// seshat/server/reply_queue.hpp - the replies of one connection, in the order of its requests.
//
//   add() ──> [ complete, waiting, complete ] ──> peek_output() ──> socket
//                         ^ complete()
//
// A reply is sent when it and all replies before it are complete.
//
// Pub/Sub messages overtake incomplete replies: add_push_message() appends a message directly to
// the output. However, a message never overtakes the reply to SUBSCRIBE or UNSUBSCRIBE. When
// messages pile up for slow subscribers, those subscribers share one copy of each message.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REPLY_QUEUE_HPP
#define SESHAT_SERVER_REPLY_QUEUE_HPP

#include <cstddef>
#include <cstdint>
#include <deque>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "seshat/resp.hpp"
#include "seshat/server/subscriptions.hpp"

namespace seshat {

// A reply that waits to be sent in request order. It may still be incomplete.
struct QueuedReply {
  explicit QueuedReply(resp::Protocol request_protocol) : protocol(request_protocol) {}
  [[nodiscard]] resp::Writer writer() { return resp::Writer(reply, protocol); }

  std::string reply;
  // The protocol at the time of the request. HELLO may change the session's protocol before the
  // reply is written.
  resp::Protocol protocol;
  bool is_complete = false;
  bool is_suppressed = false;                 // CLIENT REPLY suppresses this reply
  bool discards_remaining_output = false;     // if set, this reply and all later ones are discarded
  std::size_t reserved_bytes = 0;             // this reply's share of ReplyQueue::kMaxReservedBytes
  std::size_t memory_bytes = 0;               // memory that the request and its reply use now
  std::vector<SharedText> trailing_messages;  // Pub/Sub messages to send after this reply
};

// Keeps replies in request order. `Reply` derives from QueuedReply and holds the request's state.
template <class Reply>
class ReplyQueue {
 public:
  // Limits on the number of queued replies and on the bytes reserved for them. has_room() checks
  // the limits before a request is added, so the last request may exceed the byte limit.
  static constexpr std::size_t kMaxReplies = 4096;
  static constexpr std::size_t kMaxReservedBytes = 4 << 20;
  // Output is sent in blocks of about this size.
  static constexpr std::size_t kBlockSizeBytes = 1 << 20;
  // Messages and replies up to this size are copied into one buffer, so that a single socket write
  // sends many of them.
  static constexpr std::size_t kMaxCoalescedBytes = 16 << 10;

  [[nodiscard]] bool empty() const { return replies_.empty(); }
  [[nodiscard]] std::size_t size() const { return added_count_ - answered_count_; }
  [[nodiscard]] const Reply& front() const { return *replies_.front(); }
  [[nodiscard]] Reply& back() { return *replies_.back(); }
  // Returns the reply that was added as number `position`, from 1. It must still be in the queue.
  [[nodiscard]] Reply& at(std::uint64_t position) {
    return *replies_[position - answered_count_ - 1];
  }
  // Returns the oldest reply for which `matches` is true, or null if there is none.
  template <class Matches>
  [[nodiscard]] const Reply* find_first(Matches matches) const {
    for (const auto& reply : replies_) {
      if (matches(*reply)) return reply.get();
    }
    return nullptr;
  }
  [[nodiscard]] bool has_room() const {
    return size() < kMaxReplies && reserved_bytes_ < kMaxReservedBytes;
  }

  // Returns how many replies were ever added.
  [[nodiscard]] std::uint64_t added_count() const { return added_count_; }
  // Returns how many replies were ever moved to the output.
  [[nodiscard]] std::uint64_t answered_count() const { return answered_count_; }

  // Appends an incomplete reply to the queue, and reserves `reserved_bytes` for its text.
  // `ReplyType` must derive from Reply.
  template <class ReplyType>
  ReplyType& add(std::unique_ptr<ReplyType> new_reply, std::size_t reserved_bytes) {
    ReplyType& reply = *new_reply;
    replies_.push_back(std::move(new_reply));
    reply.reserved_bytes = reserved_bytes;
    reserved_bytes_ += reserved_bytes;
    ++added_count_;
    return reply;
  }
  // Marks `reply` as complete, and moves the complete replies at the front of the queue to the
  // output. This may destroy `reply`.
  void complete(Reply& reply) {
    reply.is_complete = true;
    if (reply.is_suppressed) reply.reply.clear();
    reserve(reply, reply.reply.size());
    set_memory_usage(reply, reply.reply.capacity());
    move_ready_replies_to_output();
  }
  void reserve(Reply& reply, std::size_t size_bytes) {
    reserved_bytes_ += size_bytes - std::exchange(reply.reserved_bytes, size_bytes);
  }
  void set_memory_usage(Reply& reply, std::size_t size_bytes) {
    reply_memory_bytes_ += size_bytes - std::exchange(reply.memory_bytes, size_bytes);
  }

  // ---- Messages
  // Adds a Pub/Sub message to the output. The message overtakes incomplete replies. Use
  // hold_messages_behind() to prevent that.
  void add_push_message(SharedText message) {
    if (is_discarding_output_) return;
    if (reply_blocking_messages_ == nullptr) return append_message_to_output(std::move(message));
    shared_message_bytes_ += message->size();
    reply_blocking_messages_->trailing_messages.push_back(std::move(message));
  }
  // Makes all further Pub/Sub messages wait for `reply`. They must not wait for a later one.
  void hold_messages_behind(Reply& reply) { reply_blocking_messages_ = &reply; }
  [[nodiscard]] bool holds_messages() const { return reply_blocking_messages_ != nullptr; }

  // ---- Output
  // Returns the output buffer. While the queue is empty, a reply may be appended to this buffer
  // without add().
  [[nodiscard]] std::string& output_buffer() { return output_buffer_; }
  // Begins a new output block if the current one is full. Returns true if it began one.
  bool seal_output_block_if_full() {
    if (output_buffer_.size() < kBlockSizeBytes) return false;
    seal_output_block();
    return true;
  }
  // Returns the next block to send, or an empty string if there is none.
  [[nodiscard]] const std::string& peek_output() const {
    return output_blocks_.empty() ? output_buffer_ : output_blocks_.front().bytes();
  }
  // Moves the next block of output into `destination`, replacing its contents. Consecutive short
  // blocks are concatenated.
  void take_output(std::string& destination) {
    destination.clear();
    if (output_blocks_.empty()) return std::swap(destination, output_buffer_);
    if (!output_blocks_.front().shared_message &&
        output_blocks_.front().text.size() > kMaxCoalescedBytes) {
      destination = std::move(output_blocks_.front().text);
      owned_block_bytes_ -= destination.capacity();
      return output_blocks_.pop_front();
    }
    do {
      OutputBlock& block = output_blocks_.front();
      destination += block.bytes();
      owned_block_bytes_ -= block.shared_message ? 0 : block.text.capacity();
      shared_message_bytes_ -= block.shared_message ? block.shared_message->size() : 0;
      output_blocks_.pop_front();
    } while (!output_blocks_.empty() &&
             destination.size() + peek_output().size() <= kMaxCoalescedBytes);
    if (!output_blocks_.empty() || destination.size() + output_buffer_.size() > kMaxCoalescedBytes)
      return;
    destination += output_buffer_;
    output_buffer_.clear();
  }
  // If the next output is a long Pub/Sub message, removes the message and returns it without
  // copying. Returns null otherwise.
  [[nodiscard]] SharedText take_large_shared_message() {
    const bool is_large_shared_message =
        !output_blocks_.empty() && output_blocks_.front().shared_message &&
        output_blocks_.front().shared_message->size() > kMaxCoalescedBytes;
    if (!is_large_shared_message) return nullptr;
    SharedText message = std::move(output_blocks_.front().shared_message);
    shared_message_bytes_ -= message->size();
    output_blocks_.pop_front();
    return message;
  }
  void free_spare_memory() {
    if (output_buffer_.empty()) std::string().swap(output_buffer_);
  }
  // Discards all current and future output. Call it when the client has disconnected.
  void discard_output() {
    is_discarding_output_ = true;
    output_blocks_.clear();
    owned_block_bytes_ = shared_message_bytes_ = 0;
    for (const auto& reply : replies_) reply->trailing_messages.clear();
    std::string().swap(output_buffer_);
    move_ready_replies_to_output();
  }

  // Returns the size of the output that waits to be sent, including Pub/Sub messages.
  [[nodiscard]] std::size_t output_bytes() const {
    return owned_block_bytes_ + shared_message_bytes_ + output_buffer_.capacity();
  }
  // Returns the size of the replies in the output.
  [[nodiscard]] std::size_t unsent_reply_bytes() const {
    return owned_block_bytes_ + output_buffer_.size();
  }
  // Returns the memory of the requests in the queue and of their replies.
  [[nodiscard]] std::size_t queued_bytes() const { return reply_memory_bytes_; }
  // Returns how many bytes of pending output are Pub/Sub messages shared with other clients.
  [[nodiscard]] std::size_t shared_message_bytes() const { return shared_message_bytes_; }
  // Returns the memory used by the queue and its output. Shared messages are not counted.
  [[nodiscard]] std::size_t memory_bytes() const {
    return output_bytes() - shared_message_bytes_ + reply_memory_bytes_ + size() * sizeof(Reply) +
           output_blocks_.size() * sizeof(OutputBlock);
  }

 private:
  // A chunk of output that is ready to be sent to the client.
  struct OutputBlock {
    std::string text;           // output that this block owns; empty if `shared_message` is set
    SharedText shared_message;  // a Pub/Sub message, shared with other subscribers

    [[nodiscard]] const std::string& bytes() const {
      return shared_message ? *shared_message : text;
    }
  };

  // Moves the complete replies at the front of the queue to the output. Each reply is followed by
  // the Pub/Sub messages that waited for it.
  void move_ready_replies_to_output() {
    while (!replies_.empty() && replies_.front()->is_complete) {
      Reply& oldest_reply = *replies_.front();
      is_discarding_output_ = is_discarding_output_ || oldest_reply.discards_remaining_output;
      // A large reply is moved instead of copied, if the output is empty.
      const bool should_move_reply =
          output_buffer_.empty() && oldest_reply.reply.size() > kBlockSizeBytes;
      if (should_move_reply && !is_discarding_output_) output_buffer_.swap(oldest_reply.reply);
      if (!should_move_reply && !is_discarding_output_) output_buffer_ += oldest_reply.reply;
      reserved_bytes_ -= oldest_reply.reserved_bytes;
      set_memory_usage(oldest_reply, 0);
      if (reply_blocking_messages_ == &oldest_reply) reply_blocking_messages_ = nullptr;
      const std::vector<SharedText> messages = std::move(oldest_reply.trailing_messages);
      replies_.pop_front();
      ++answered_count_;
      for (const SharedText& message : messages) {
        shared_message_bytes_ -= message->size();
        if (!is_discarding_output_) append_message_to_output(message);
      }
    }
  }
  // Appends a message to the output. While little output is waiting, a short message is copied into
  // the current block. Otherwise the message becomes a shared block of its own.
  void append_message_to_output(SharedText message) {
    if (output_blocks_.empty() && output_buffer_.size() + message->size() <= kMaxCoalescedBytes) {
      output_buffer_ += *message;
      return;
    }
    seal_output_block();
    shared_message_bytes_ += message->size();
    output_blocks_.push_back({{}, std::move(message)});
  }
  // Moves the buffered output into a new block at the end of `output_blocks_`.
  void seal_output_block() {
    if (output_buffer_.empty()) return;
    owned_block_bytes_ += output_buffer_.capacity();
    output_blocks_.push_back({std::exchange(output_buffer_, std::string()), nullptr});
  }

  std::deque<std::unique_ptr<Reply>> replies_;
  std::uint64_t added_count_ = 0;
  std::uint64_t answered_count_ = 0;
  // The total size of the queued replies. An incomplete reply counts with its estimated size.
  std::size_t reserved_bytes_ = 0;
  std::size_t reply_memory_bytes_ = 0;
  // Sent before output_buffer_.
  std::deque<OutputBlock> output_blocks_;
  std::size_t owned_block_bytes_ = 0;
  // The total size of the queued Pub/Sub messages whose memory is shared with other clients.
  std::size_t shared_message_bytes_ = 0;
  std::string output_buffer_;
  Reply* reply_blocking_messages_ = nullptr;  // the reply that new messages must wait for, if any
  // Whether further replies and messages are dropped instead of sent.
  bool is_discarding_output_ = false;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_REPLY_QUEUE_HPP
