// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/pubsub/message_order.hpp - orders messages that reach a node by different paths.
//
//   a client of node 1:   PUBLISH a   ── from node 1, number 7 ───────────────────> ┐
//                         EVAL ... b  ── in the log, entry 40, after (node 1, 7) ─> ├─> a, b, c
//                         PUBLISH c   ── from node 1, number 8, after (log, 40) ──> ┘
//
// A message that a script publishes travels through the Raft log. All other messages are sent
// directly by their node. Either path may be faster. So each message waits for its predecessor: the
// last message that the same node sent on the other path. A predecessor is always older, so two
// messages never wait for each other. With shards, the predecessor may be in the log of another shard.
//
// Guarantees: The messages of each source keep their order.
// Bounds:     A predecessor may be lost, so a message waits for at most kMaxWaitMs. If the waiting
//             messages exceed kMaxQueuedBytes, the oldest ones are delivered at once.
// Threads:    the loop.
#ifndef SESHAT_CLUSTER_PUBSUB_MESSAGE_ORDER_HPP
#define SESHAT_CLUSTER_PUBSUB_MESSAGE_ORDER_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/base/clock.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

// Restores the order of Pub/Sub messages that arrive by different paths: directly from another
// node, or through a Raft log.
class MessageReorderBuffer {
 public:
  // How long a message waits for its predecessor, which may have been lost.
  static constexpr std::uint64_t kMaxWaitMs = 2'000;
  // If the waiting messages exceed this total size, the oldest ones stop waiting.
  static constexpr std::size_t kMaxQueuedBytes = 16 << 20;

  using DeliverCallback = std::function<void(bool is_sharded, std::string_view channel,
                                             std::string_view payload, bool skips_cluster_clients)>;

  MessageReorderBuffer(const Clock& clock, DeliverCallback deliver)
      : clock_(clock), deliver_(std::move(deliver)) {}

  // Accepts message `id`, which must be delivered after message `predecessor`. Returns true if the
  // caller must deliver the message now. Otherwise queues the message for deliver_ready_messages().
  [[nodiscard]] bool pass_through_or_queue(PubSubMessageId id, PubSubMessageId predecessor,
                                           bool is_sharded, std::string_view channel,
                                           std::string_view payload,
                                           bool skips_cluster_clients = false) {
    SourceQueue& source = source_queues_[id.source];
    if (source.waiting_messages.empty() && is_handled_or_lost(predecessor)) {
      mark_handled(id);
      return true;
    }
    source.waiting_messages.push_back({id.number, predecessor, clock_.now_ms() + kMaxWaitMs,
                                       is_sharded, skips_cluster_clients, std::string(channel),
                                       std::string(payload)});
    queued_bytes_ += source.waiting_messages.back().size_bytes();
    may_have_ready_messages_ = may_have_ready_messages_ || queued_bytes_ > kMaxQueuedBytes;
    return false;
  }
  // Marks message `id` and all earlier messages of its source as handled. This unblocks the
  // messages that wait for them.
  void mark_handled(PubSubMessageId id) {
    std::uint64_t& last_handled_number = source_queues_[id.source].last_handled_number;
    last_handled_number = std::max(last_handled_number, id.number);
    may_have_ready_messages_ = queued_bytes_ != 0;
  }

  // Returns whether deliver_ready_messages() may have messages to deliver now. The result ignores
  // messages that have timed out. To deliver those, also call deliver_ready_messages()
  // periodically.
  [[nodiscard]] bool may_have_ready_messages() const { return may_have_ready_messages_; }
  // Delivers the messages that need not wait any more.
  void deliver_ready_messages() {
    while (queued_bytes_ != 0 && (deliver_unblocked_messages() || try_unblock_oldest())) {
    }
    may_have_ready_messages_ = false;
  }
  // Delivers the waiting messages of `node` and forgets its sequence numbers. If the node restarts,
  // it numbers its messages from 1 again.
  void flush_and_forget_node(NodeId node) {
    SourceQueue& source = source_queues_[node];
    while (!source.waiting_messages.empty()) deliver_queue_head(node, source);
    source_queues_.erase(node);
  }

 private:
  struct WaitingMessage {
    std::uint64_t number;
    PubSubMessageId predecessor;  // the message that must be delivered first
    std::uint64_t deadline_ms;
    bool is_sharded;
    bool skips_cluster_clients;
    std::string channel;
    std::string payload;

    [[nodiscard]] std::size_t size_bytes() const {
      return sizeof(WaitingMessage) + channel.size() + payload.size();
    }
  };
  // The ordering state for one source of messages: a node, or the log of a group.
  struct SourceQueue {
    std::deque<WaitingMessage> waiting_messages;
    std::uint64_t last_handled_number = 0;
    // The sequence number of the last message that was given up as lost. Only this exact number
    // counts as lost. Lower numbers do not, because a restarted publisher uses them again.
    std::uint64_t lost_message_number = 0;
  };

  // Returns whether message `id` was handled or lost, so that other messages need not wait for it.
  // Also true for the number 0, which means "no predecessor".
  [[nodiscard]] bool is_handled_or_lost(PubSubMessageId id) const {
    if (id.number == 0) return true;
    const auto found = source_queues_.find(id.source);
    return found != source_queues_.end() && (id.number <= found->second.last_handled_number ||
                                             id.number == found->second.lost_message_number);
  }
  // Dequeues and delivers the first waiting message of `source`.
  void deliver_queue_head(NodeId node, SourceQueue& source) {
    const WaitingMessage message = std::move(source.waiting_messages.front());
    source.waiting_messages.pop_front();
    queued_bytes_ -= message.size_bytes();
    mark_handled({node, message.number});
    deliver_(message.is_sharded, message.channel, message.payload, message.skips_cluster_clients);
  }
  // Delivers the messages whose predecessors were handled. Returns whether it delivered any.
  bool deliver_unblocked_messages() {
    const std::size_t queued_bytes_before = queued_bytes_;
    for (auto& [node, source] : source_queues_) {
      while (!source.waiting_messages.empty() &&
             is_handled_or_lost(source.waiting_messages.front().predecessor)) {
        deliver_queue_head(node, source);
      }
    }
    return queued_bytes_ != queued_bytes_before;
  }
  // Unblocks the oldest waiting message if it has timed out or the queues exceed kMaxQueuedBytes.
  // Returns whether a message was unblocked.
  bool try_unblock_oldest() {
    const WaitingMessage* oldest = nullptr;
    for (const auto& [node, source] : source_queues_) {
      if (source.waiting_messages.empty()) continue;
      const WaitingMessage& queue_head = source.waiting_messages.front();
      if (oldest == nullptr || queue_head.deadline_ms < oldest->deadline_ms) oldest = &queue_head;
    }
    if (oldest == nullptr) return false;
    if (clock_.now_ms() < oldest->deadline_ms && queued_bytes_ <= kMaxQueuedBytes) return false;
    source_queues_[oldest->predecessor.source].lost_message_number = oldest->predecessor.number;
    return true;
  }

  const Clock& clock_;
  const DeliverCallback deliver_;
  // The waiting messages and delivery progress of each publisher.
  std::map<NodeId, SourceQueue> source_queues_;
  std::size_t queued_bytes_ = 0;
  bool may_have_ready_messages_ = false;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_PUBSUB_MESSAGE_ORDER_HPP
