// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/pubsub_relay.hpp - carries published messages to the subscribers of other nodes.
//
//   node 1                              node 2
//   publish_to_peers()
//       └─────────── Published ───────> receive(), deliver_received_messages() ─> LocalSubscribers
//
//   query_peer_subscriber_counts()
//       └─────────── kCountRequest ───> LocalSubscribers::answer_subscriber_count_query()
//   done(answers) <─ kCountReply ───────┘
//
//   stops sending <─ kPause ─────────── has no subscribers, but many messages arrive
//   sends again <─── kResume ────────── a client subscribes; try_resume_all_peers() is false
//       └─────────── kResumed ────────> try_resume_all_peers() is true; the subscription begins
//
// Guarantees: A node receives each peer's messages in order, and at most once. Once
//             try_resume_all_peers() has returned true, the node receives all later messages,
//             unless they are lost. Messages are lost if a connection breaks, if this node is too
//             slow, or if a peer does not resume within kResumeTimeoutMs. Messages are never stored
//             or resent. They also stay in order with the messages that scripts publish
//             (cluster/pubsub/message_order.hpp).
// Cost:    above kMaxUnwantedMessagesPerSec, a node without subscribers asks its peers to pause.
// Bounds:  the queue limits of peer/link.hpp apply.
// Threads: the loop.
// Needs:   base/clock.hpp, cluster/pubsub/message_order.hpp, cluster/pubsub/subscriber_counts.hpp,
//          format/records.hpp. The owner sends the messages (Host).
#ifndef SESHAT_CLUSTER_PUBSUB_RELAY_HPP
#define SESHAT_CLUSTER_PUBSUB_RELAY_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/cluster/pubsub/message_order.hpp"
#include "seshat/cluster/pubsub/subscriber_counts.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

// The interface to this node's Pub/Sub subscribers.
class LocalSubscribers {
 public:
  // Delivers a message from another node, or a keyspace notification, to the subscribers.
  virtual void deliver(bool is_sharded, std::string_view channel, std::string_view payload,
                       bool skips_cluster_clients) = 0;
  [[nodiscard]] virtual bool has_subscribers() const = 0;
  // Answers a peer's PubSubRelay::query_peer_subscriber_counts() with this node's subscriber
  // counts.
  [[nodiscard]] virtual std::string answer_subscriber_count_query(
      std::string_view /*request*/) const {
    return {};
  }

 protected:
  ~LocalSubscribers() = default;
};

// Carries Pub/Sub messages between this node and the other nodes of the cluster.
class PubSubRelay {
 public:
  // How long a new subscription waits for peers to confirm that they have resumed sending Pub/Sub
  // messages to this node.
  static constexpr std::uint64_t kResumeTimeoutMs = 1'000;
  // The interval at which a pause or resume request to a peer is repeated.
  static constexpr std::uint64_t kPauseResumeRetryIntervalMs = 250;
  // How long a node keeps receiving messages after its last subscriber has left. The next
  // subscriber often comes soon.
  static constexpr std::uint64_t kLingerAfterLastSubscriberMs = 10'000;
  // If messages arrive faster than this, a node without subscribers asks its peers to stop sending.
  // At lower rates, stopping is not worth the risk: a new subscriber can miss a message that is
  // published before the peers resume.
  static constexpr std::uint64_t kMaxUnwantedMessagesPerSec = 1'000;
  static constexpr std::uint64_t kSubscriberCountTimeoutMs = 1'000;
  // The limit on the queue of received messages. Above the limit, the messages are delivered
  // without waiting for the next deliver_received_messages() call.
  static constexpr std::size_t kMaxQueuedMessages = 4096;

  using SubscriberCountReplies = std::vector<std::string>;

  using Host = PubSubHost;

  PubSubRelay(NodeId self, const Clock& clock, Host& host)
      : self_id_(self), clock_(clock), host_(host) {}
  PubSubRelay(const PubSubRelay&) = delete;
  PubSubRelay& operator=(const PubSubRelay&) = delete;

  [[nodiscard]] SubscriberCountExchange& subscriber_counts() { return subscriber_counts_; }
  [[nodiscard]] const SubscriberCountExchange& subscriber_counts() const {
    return subscriber_counts_;
  }
  // Sets the local subscribers, which must outlive this object. Initially there are none.
  void set_subscribers(LocalSubscribers* subscribers) { subscribers_ = subscribers; }
  // Delivers a Pub/Sub message from the log entry `entry_index` to this node's subscribers.
  // `predecessor` is the id of the message that must be delivered first.
  void deliver_message_from_log(GroupId group, Index entry_index, PubSubMessageId predecessor,
                                bool is_sharded, std::string_view channel, std::string_view payload,
                                bool skips_cluster_clients = false) {
    const PubSubMessageId id{script_publisher_id(group), entry_index.value};
    if (!has_subscribers()) return reorder_buffer_.mark_handled(id);
    if (!is_script_publisher(predecessor.source) && predecessor.source != self_id_ &&
        !host_.is_connected(predecessor.source))
      predecessor = {};
    if (reorder_buffer_.pass_through_or_queue(id, predecessor, is_sharded, channel, payload,
                                              skips_cluster_clients)) {
      subscribers_->deliver(is_sharded, channel, payload, skips_cluster_clients);
    }
  }

  // Sends a Pub/Sub message to all peers that have not requested a pause. Returns true if the
  // caller must deliver it to the local subscribers now, or false if it was queued for them.
  //
  // The message is delivered after any earlier messages from scripts in `shard`. If `shard` is
  // omitted, the shard of the most recent script message is used.
  bool publish_to_peers(bool is_sharded, std::string_view channel, std::string_view payload,
                        GroupId shard = {});

  // Returns the id of the last Pub/Sub message that this node has published, or an empty id if that
  // message is not recent. The caller attaches the id to a script's log entry, so that the script's
  // messages are delivered after that message.
  [[nodiscard]] PubSubMessageId last_sent_message_id() const {
    return message_id_if_recent(last_sent_message_);
  }
  // The same for the last message that a script of this node has published in `group`.
  [[nodiscard]] PubSubMessageId last_script_message_id(GroupId group) {
    return message_id_if_recent(last_script_messages_[group]);
  }
  // Records that the script at `entry_index` has published Pub/Sub messages, so that this node's
  // later messages are delivered after them. Call it when a local client gets the script's reply.
  void on_script_published(GroupId group, Index entry_index) {
    SentMessage& last_message = last_script_messages_[group];
    last_message = {
        {script_publisher_id(group), std::max(entry_index.value, last_message.id.number)},
        clock_.now_ms()};
    last_script_message_group_ = group;
  }

  // Sends `request` to all connected nodes. Calls `done` with the answers that arrive within
  // kSubscriberCountTimeoutMs. `done` may run before this function returns.
  void query_peer_subscriber_counts(const std::string& request,
                                    std::function<void(const SubscriberCountReplies&)> done);

  // Asks paused peers to resume sending Pub/Sub messages. Returns true if no connected peer is
  // still paused. Call it before a client subscribes. If the result is false, retry when
  // poll_all_peers_resumed() is true.
  [[nodiscard]] bool try_resume_all_peers();
  // Returns true when the wait for paused peers has just ended. The caller should then retry
  // try_resume_all_peers().
  [[nodiscard]] bool poll_all_peers_resumed() {
    if (!is_waiting_for_peers_to_resume_) return false;
    is_waiting_for_peers_to_resume_ =
        std::ranges::any_of(peers_asked_to_pause_, [&](const auto& paused_peer) {
          return is_resume_pending(paused_peer.first, paused_peer.second);
        });
    return !is_waiting_for_peers_to_resume_;
  }

  // Delivers the messages from other nodes to the local subscribers. The caller should execute
  // pending client requests first. A SUBSCRIBE then takes effect before any message that was
  // published later.
  void deliver_received_messages() {
    for (auto& [from, message] : std::exchange(undelivered_messages_, {}))
      handle_message(from, message);
    reorder_buffer_.deliver_ready_messages();
  }
  [[nodiscard]] bool has_undelivered_messages() const {
    return !undelivered_messages_.empty() || reorder_buffer_.may_have_ready_messages();
  }

  // ---- events
  void receive(NodeId from, PubSubMessage message) {
    undelivered_messages_.emplace_back(from, std::move(message));
    if (undelivered_messages_.size() > kMaxQueuedMessages) deliver_received_messages();
  }
  // Stops waiting for messages and answers of `peer`. Call this when a stream to or from the peer
  // ends.
  void on_peer_down(NodeId peer);
  // Handles timeouts. If a paused peer has not answered a request to resume, asks it again.
  void tick();

 private:
  // A peer that was asked to stop sending messages, and has not yet confirmed that it has resumed.
  struct PausedPeer {
    std::uint64_t last_request_at_ms = 0;      // when the last pause or resume request was sent
    std::uint64_t resume_request_number = 0;   // identifies the resume request; 0: none was sent
    std::uint64_t resume_requested_at_ms = 0;  // when the resume request was first sent
  };

  // The id of a Pub/Sub message, and when it was published.
  struct SentMessage {
    PubSubMessageId id;
    std::uint64_t sent_at_ms = 0;
  };

  // A request in flight to all peers. It ends when all have answered, or at `deadline_ms`.
  struct SubscriberCountQuery {
    std::set<NodeId> awaited_peers;
    SubscriberCountReplies answers;
    std::uint64_t deadline_ms = 0;
    std::function<void(const SubscriberCountReplies&)> done;
  };

  [[nodiscard]] bool has_subscribers() const {
    return subscribers_ != nullptr && subscribers_->has_subscribers();
  }
  // Returns the id of `message` if it was sent recently, or else an empty id. A new message must
  // not name an old one as its predecessor. A recently started node has never received the old
  // message, and would wait for it in vain.
  [[nodiscard]] PubSubMessageId message_id_if_recent(const SentMessage& message) const {
    return clock_.now_ms() < message.sent_at_ms + MessageReorderBuffer::kMaxWaitMs
               ? message.id
               : PubSubMessageId{};
  }
  // Returns whether this node must still wait for `node` to resume sending Pub/Sub messages.
  [[nodiscard]] bool is_resume_pending(NodeId node, const PausedPeer& paused_peer) const {
    if (!host_.is_connected(node)) return false;
    return paused_peer.resume_request_number == 0 ||
           clock_.now_ms() < paused_peer.resume_requested_at_ms + kResumeTimeoutMs;
  }
  // Asks `node` to send its Pub/Sub messages to this node again.
  void send_resume_request(NodeId node, PausedPeer& paused_peer) {
    paused_peer.last_request_at_ms = clock_.now_ms();
    if (paused_peer.resume_request_number == 0) {
      paused_peer.resume_request_number = ++last_request_number_;
      paused_peer.resume_requested_at_ms = paused_peer.last_request_at_ms;
    }
    host_.send_pubsub_message(node,
                              {PubSubMessageKind::kResume, paused_peer.resume_request_number});
  }
  // Asks `node` to stop sending Pub/Sub messages here, if too many have arrived while this node had
  // no subscribers.
  void request_pause_if_flooded(NodeId node) {
    const std::uint64_t now_ms = clock_.now_ms();
    if (!count_message_and_detect_flood(now_ms)) return;
    const auto [paused_peer, is_new] = peers_asked_to_pause_.try_emplace(node);
    // Do not repeat the pause request at once: messages in flight keep arriving for a moment.
    if (!is_new && now_ms < paused_peer->second.last_request_at_ms + kPauseResumeRetryIntervalMs)
      return;
    paused_peer->second = {now_ms};
    host_.send_pubsub_message(node, {PubSubMessageKind::kPause});
  }
  // Counts a message that arrived while this node had no subscribers. Returns whether the sender
  // should pause.
  [[nodiscard]] bool count_message_and_detect_flood(std::uint64_t now_ms) {
    if (now_ms >= rate_window_start_ms_ + 1'000) {
      rate_window_start_ms_ = now_ms;
      unwanted_message_count_ = 0;
    }
    return ++unwanted_message_count_ > kMaxUnwantedMessagesPerSec &&
           (!had_subscribers_at_ms_ ||
            now_ms >= *had_subscribers_at_ms_ + kLingerAfterLastSubscriberMs);
  }
  // Handles a peer's Pub/Sub message, or a control message such as a pause or a subscriber count.
  void handle_message(NodeId from, PubSubMessage& message);
  void handle_subscriber_count_reply(NodeId node, std::uint64_t query_number, std::string answer) {
    const auto query = pending_queries_.find(query_number);
    if (query == pending_queries_.end() || query->second.awaited_peers.erase(node) == 0) return;
    query->second.answers.push_back(std::move(answer));
    finish_due_queries(query_number);
  }
  // Completes the queries that have all their answers or have timed out. Skips queries numbered
  // below `query_number`. The `done` callbacks may call query_peer_subscriber_counts().
  void finish_due_queries(std::uint64_t query_number = 0) {
    for (auto it = pending_queries_.lower_bound(query_number); it != pending_queries_.end();) {
      query_number = it->first;
      if (it->second.awaited_peers.empty() || clock_.now_ms() >= it->second.deadline_ms) {
        const SubscriberCountQuery query = std::move(it->second);
        pending_queries_.erase(it);
        query.done(query.answers);
      }
      it = pending_queries_.upper_bound(query_number);
    }
  }

  const NodeId self_id_;
  const Clock& clock_;
  Host& host_;
  LocalSubscribers* subscribers_ = nullptr;
  MessageReorderBuffer reorder_buffer_{
      clock_, [this](const auto&... message) { subscribers_->deliver(message...); }};
  SubscriberCountExchange subscriber_counts_{clock_, host_};
  SentMessage last_sent_message_;
  // The last Pub/Sub message that a script has published in each shard.
  std::map<GroupId, SentMessage> last_script_messages_;
  GroupId last_script_message_group_ = kFirstDataGroup;
  std::vector<std::pair<NodeId, PubSubMessage>> undelivered_messages_;
  std::set<NodeId> peers_that_requested_pause_;  // peers that want no messages from this node
  // The peers that this node has asked to stop sending Pub/Sub messages.
  std::map<NodeId, PausedPeer> peers_asked_to_pause_;
  std::map<std::uint64_t, SubscriberCountQuery> pending_queries_;
  std::uint64_t last_request_number_ = 0;
  // How many messages have arrived in the current one-second window while this node had no
  // subscribers.
  std::uint64_t unwanted_message_count_ = 0;
  std::uint64_t rate_window_start_ms_ = 0;
  std::optional<std::uint64_t> had_subscribers_at_ms_;  // when this node last had subscribers
  bool is_waiting_for_peers_to_resume_ = false;  // a subscriber waits for paused peers to resume
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Sending ------------------------------------------------------------------------------------

inline bool PubSubRelay::publish_to_peers(bool is_sharded, std::string_view channel,
                                          std::string_view payload, GroupId shard) {
  const PubSubMessageId id{self_id_, last_sent_message_.id.number + 1};
  if (shard == GroupId{}) shard = last_script_message_group_;
  const PubSubMessageId predecessor = message_id_if_recent(last_script_messages_[shard]);
  last_sent_message_ = {id, clock_.now_ms()};
  for (const auto& [node, addr] : host_.other_nodes()) {
    if (peers_that_requested_pause_.contains(node)) continue;
    const PubSubMessageKind kind =
        is_sharded ? PubSubMessageKind::kShardMessage : PubSubMessageKind::kMessage;
    host_.send_pubsub_message(
        node, {kind, id.number, channel.size(), std::string(channel).append(payload),
               Index{predecessor.number}, shard});
  }
  if (has_subscribers())
    return reorder_buffer_.pass_through_or_queue(id, predecessor, is_sharded, channel, payload);
  reorder_buffer_.mark_handled(id);
  return true;
}

// ---- Queries ------------------------------------------------------------------------------------

inline void PubSubRelay::query_peer_subscriber_counts(
    const std::string& request, std::function<void(const SubscriberCountReplies&)> done) {
  const std::uint64_t query_number = ++last_request_number_;
  SubscriberCountQuery& query = pending_queries_[query_number];
  query.deadline_ms = clock_.now_ms() + kSubscriberCountTimeoutMs;
  query.done = std::move(done);
  for (const auto& [node, addr] : host_.other_nodes()) {
    if (!host_.is_connected(node)) continue;
    query.awaited_peers.insert(node);
    host_.send_pubsub_message(node, {PubSubMessageKind::kCountRequest, query_number, 0, request});
  }
  finish_due_queries(query_number);
}

// ---- Receiving ----------------------------------------------------------------------------------

inline void PubSubRelay::handle_message(NodeId from, PubSubMessage& message) {
  switch (message.kind) {
    case PubSubMessageKind::kPause:
      peers_that_requested_pause_.insert(from);
      return;
    case PubSubMessageKind::kResume:
      peers_that_requested_pause_.erase(from);
      return host_.send_pubsub_message(from, {PubSubMessageKind::kResumed, message.number});
    case PubSubMessageKind::kResumed: {
      const auto paused_peer = peers_asked_to_pause_.find(from);
      if (paused_peer != peers_asked_to_pause_.end() &&
          paused_peer->second.resume_request_number == message.number)
        peers_asked_to_pause_.erase(paused_peer);
      return;
    }
    case PubSubMessageKind::kCountRequest:
      return host_.send_pubsub_message(
          from, {PubSubMessageKind::kCountReply, message.number, 0,
                 subscribers_ != nullptr ? subscribers_->answer_subscriber_count_query(message.body)
                                         : ""});
    case PubSubMessageKind::kCountReply:
      return handle_subscriber_count_reply(from, message.number, std::move(message.body));
    case PubSubMessageKind::kAllCounts:
    case PubSubMessageKind::kChangedCounts:
    case PubSubMessageKind::kCountsReceived:
    case PubSubMessageKind::kCountsMissed:
      return subscriber_counts_.receive(from, message);
    case PubSubMessageKind::kMessage:
    case PubSubMessageKind::kShardMessage:
      break;
  }
  if (message.channel_size_bytes > message.body.size()) return;
  if (!has_subscribers()) {
    reorder_buffer_.mark_handled({from, message.number});
    return request_pause_if_flooded(from);
  }
  const bool is_sharded = message.kind == PubSubMessageKind::kShardMessage;
  const std::string_view channel(message.body.data(), message.channel_size_bytes);
  const std::string_view payload = std::string_view(message.body).substr(channel.size());
  const PubSubMessageId predecessor{script_publisher_id(message.preceding_entry_group),
                                    message.preceding_entry_index.value};
  if (reorder_buffer_.pass_through_or_queue({from, message.number}, predecessor, is_sharded,
                                            channel, payload))
    subscribers_->deliver(is_sharded, channel, payload, false);
}

// ---- Pausing and resuming -----------------------------------------------------------------------

inline bool PubSubRelay::try_resume_all_peers() {
  had_subscribers_at_ms_ = clock_.now_ms();
  bool is_any_resume_pending = false;
  for (auto& [node, paused_peer] : peers_asked_to_pause_) {
    if (paused_peer.resume_request_number == 0) send_resume_request(node, paused_peer);
    is_any_resume_pending = is_any_resume_pending || is_resume_pending(node, paused_peer);
  }
  is_waiting_for_peers_to_resume_ = is_waiting_for_peers_to_resume_ || is_any_resume_pending;
  return !is_any_resume_pending;
}

// Handles timeouts. Also repeats unanswered resume requests, which may have been lost.
inline void PubSubRelay::tick() {
  const std::uint64_t now_ms = clock_.now_ms();
  finish_due_queries();
  reorder_buffer_.deliver_ready_messages();
  subscriber_counts_.tick();
  if (has_subscribers()) had_subscribers_at_ms_ = now_ms;
  for (auto& [node, paused_peer] : peers_asked_to_pause_) {
    const bool is_retry_due =
        paused_peer.resume_request_number != 0 &&
        now_ms >= paused_peer.last_request_at_ms + kPauseResumeRetryIntervalMs;
    if (is_retry_due && host_.is_connected(node)) send_resume_request(node, paused_peer);
  }
}

// Resets the state for a disconnected peer. The peer stays in `peers_asked_to_pause_`, because it
// may not have noticed the disconnection and may still withhold its messages.
inline void PubSubRelay::on_peer_down(NodeId peer) {
  deliver_received_messages();  // must run before the peer's state is erased
  reorder_buffer_.flush_and_forget_node(peer);
  peers_that_requested_pause_.erase(peer);
  subscriber_counts_.on_peer_down(peer);
  for (auto& [number, query] : pending_queries_) query.awaited_peers.erase(peer);
  finish_due_queries();
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_PUBSUB_RELAY_HPP
