// SPDX-License-Identifier: Apache-2.0
// seshat/server/pubsub/message_backlog.hpp - spreads the search for subscribers over iterations
// of the event loop.
//
//   deliver_or_enqueue() ──> Subscriptions::visit_receivers() ──> Send callback
//        │                                              ^
//        └── if must_queue_messages() ──> queue ──> resume_delivery()
//
// Each iteration spends about 10 ms on matching messages against subscribed patterns. The remaining
// messages wait in a queue. Without this limit, many patterns or a burst of messages could stall
// the event loop for minutes.
//
// PUBLISH waits while must_queue_messages() is true, which slows publishers down. The other sources
// of messages can't be slowed down: keyspace notifications, transactions, scripts and other nodes.
//
// Bounds:  once the queue holds kMaxQueuedBytes, further messages are dropped.
// Threads: one at a time (the event loop).
#ifndef SESHAT_SERVER_PUBSUB_MESSAGE_BACKLOG_HPP
#define SESHAT_SERVER_PUBSUB_MESSAGE_BACKLOG_HPP

#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <optional>
#include <string>
#include <utility>

#include "seshat/server/subscriptions.hpp"

namespace seshat {

// Delivers Pub/Sub messages, and queues them when pattern matching would stall the event loop.
class MessageBacklog {
 public:
  // The budget for pattern matching in one event loop iteration. A step compares about one byte.
  static constexpr std::uint64_t kMatchStepsPerIteration = 4'000'000;
  static constexpr std::size_t kMaxQueuedBytes = 32 << 20;

  // A callback that sends a message to the given clients and returns the number of receivers. The
  // callback must not change subscriptions.
  using SendCallback = std::function<std::size_t(
      const PublishedMessage&, const std::string* pattern, const Subscriptions::ClientIds&)>;

  MessageBacklog(const Subscriptions& subscriptions, SendCallback send_to_clients)
      : subscriptions_(subscriptions), send_to_clients_(std::move(send_to_clients)) {}

  // Returns whether new messages have to wait for resume_delivery().
  [[nodiscard]] bool must_queue_messages() const {
    return match_steps_this_iteration_ >= kMatchStepsPerIteration || !queued_messages_.empty();
  }

  // Sends the message to its subscribers, or queues it if must_queue_messages() is true. Returns
  // the number of receivers. For a queued message, pattern subscribers are not counted.
  std::size_t deliver_or_enqueue(const PublishedMessage& message) {
    Subscriptions::MatchCursor cursor;
    const std::size_t receiver_count = must_queue_messages() ? channel_subscriber_count(message)
                                                             : send_to_subscribers(message, cursor);
    if (!cursor.is_finished) enqueue_or_drop(message, std::move(cursor));
    return receiver_count;
  }
  // Returns the number of receivers that deliver_or_enqueue() would report, without sending the
  // message.
  [[nodiscard]] std::size_t count_receivers(const PublishedMessage& message) {
    if (must_queue_messages()) return channel_subscriber_count(message);
    Subscriptions::MatchCursor cursor;
    std::size_t receiver_count = 0;
    match_steps_this_iteration_ += subscriptions_.visit_receivers(
        message, cursor, kMatchStepsPerIteration,
        [&](const auto*, const auto& client_ids) { receiver_count += client_ids.size(); });
    return receiver_count;
  }
  // Returns the number of receivers on other nodes. Their patterns share the budget for matching.
  [[nodiscard]] std::size_t count_remote_receivers(const PublishedMessage& message,
                                                   const SubscriberCountExchange& counts,
                                                   bool may_match_patterns) {
    const auto receivers =
        counts.count_remote_receivers(message.subscription_kind(), message.channel,
                                      may_match_patterns ? kMatchStepsPerIteration : 0);
    match_steps_this_iteration_ += receivers.match_steps;
    return receivers.count;
  }

  // Delivers queued Pub/Sub messages, up to a limit on pattern matching work. Call it once per
  // event loop iteration.
  void resume_delivery() {
    match_steps_this_iteration_ = 0;
    while (!queued_messages_.empty() && match_steps_this_iteration_ < kMatchStepsPerIteration) {
      QueuedMessage& oldest_message = queued_messages_.front();
      const PublishedMessage message{oldest_message.channel, oldest_message.text,
                                     oldest_message.is_sharded, oldest_message.tls_filter,
                                     oldest_message.skips_cluster_clients};
      match_steps_this_iteration_ += Subscriptions::kMatchStepsPerDelivery;
      (void)send_to_subscribers(message, oldest_message.match_cursor);
      if (!oldest_message.match_cursor.is_finished) return;
      queued_bytes_ -= queued_size_bytes(message);
      queued_messages_.pop_front();
    }
  }
  // Returns how many messages were dropped since the last call.
  [[nodiscard]] std::uint64_t take_dropped_message_count() {
    return std::exchange(dropped_message_count_, 0);
  }

 private:
  struct QueuedMessage {
    std::string channel;
    std::string text;
    bool is_sharded;
    std::optional<bool> tls_filter;
    bool skips_cluster_clients;
    Subscriptions::MatchCursor match_cursor;
  };

  [[nodiscard]] static std::size_t queued_size_bytes(const PublishedMessage& message) {
    return sizeof(QueuedMessage) + message.channel.size() + message.text.size();
  }
  [[nodiscard]] std::size_t channel_subscriber_count(const PublishedMessage& message) const {
    return subscriptions_.subscriber_count(message.subscription_kind(), message.channel);
  }
  // Sends the message to matching subscribers and returns their number. Each call may use a full
  // kMatchStepsPerIteration, however much earlier calls have used. With only the remainder,
  // matching would often stop early, and PUBLISH would report too few receivers.
  [[nodiscard]] std::size_t send_to_subscribers(const PublishedMessage& message,
                                                Subscriptions::MatchCursor& cursor) {
    std::size_t receiver_count = 0;
    const auto send_to_matching_clients = [&](const std::string* pattern,
                                              const Subscriptions::ClientIds& client_ids) {
      receiver_count += send_to_clients_(message, pattern, client_ids);
    };
    match_steps_this_iteration_ += subscriptions_.visit_receivers(
        message, cursor, kMatchStepsPerIteration, send_to_matching_clients);
    return receiver_count;
  }
  void enqueue_or_drop(const PublishedMessage& message, Subscriptions::MatchCursor cursor) {
    if (queued_bytes_ >= kMaxQueuedBytes) {
      ++dropped_message_count_;
      return;
    }
    queued_bytes_ += queued_size_bytes(message);
    queued_messages_.push_back({std::string(message.channel), std::string(message.text),
                                message.is_sharded, message.tls_filter,
                                message.skips_cluster_clients, std::move(cursor)});
  }

  const Subscriptions& subscriptions_;
  const SendCallback send_to_clients_;
  std::deque<QueuedMessage> queued_messages_;
  std::size_t queued_bytes_ = 0;
  std::uint64_t match_steps_this_iteration_ = 0;
  std::uint64_t dropped_message_count_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_PUBSUB_MESSAGE_BACKLOG_HPP
