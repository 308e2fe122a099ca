// SPDX-License-Identifier: Apache-2.0
// seshat/peer/link.hpp - the options and callbacks of the peer network, and the state of one peer.
//
// A node configures the network with PeerOptions, and receives its PeerEvents. PeerLink has the
// state of one peer that this node dials: the send queues, the dialing schedule, and counters.
//
//   waiting ── is_dial_due() ──> dialing ── on_connected() ──> up ── on_disconnected() ──┐
//      ^                            └────── on_dial_failed(), on_handshake_refused() ────┤
//      └─────────────────────────────────────────────────────────────────────────────────┘
//
// Queue:    bounded, and empty while the peer is down, so that nothing stale is sent after a
//           reconnect. Messages that do not fit are dropped and counted; Raft repeats them.
// Order:    Raft messages without entries (heartbeats, votes, replies) are "urgent" and go first.
//           Entries keep their order, and so do forwarded requests. A large value is split into
//           pieces, so an urgent message waits for one piece at most. Pub/Sub and each
//           EncodedMessageKind have their own queue and their own share of a frame. A flood of one
//           kind therefore does not delay the other kinds.
// Window:   all non-urgent messages are "bulk data", and wait for room in the send window
//           (peer/send_window.hpp). While bulk data flows, urgent messages are duplicated on a
//           second connection (peer/heartbeats.hpp).
// Time:     milliseconds, passed in by the caller.
// Threads:  none inside; peer/stream.hpp calls a PeerLink under a lock. Needs: format/records.hpp.
#ifndef SESHAT_PEER_LINK_HPP
#define SESHAT_PEER_LINK_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <random>
#include <string>
#include <utility>
#include <variant>

#include "seshat/base/result.hpp"
#include "seshat/base/timeouts.hpp"
#include "seshat/cluster/snapshot_io.hpp"
#include "seshat/config/peer_security.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/snapshot_rows.hpp"
#include "seshat/peer/entry_queue.hpp"
#include "seshat/peer/send_window.hpp"
#include "seshat/raft.hpp"

namespace seshat::peer_detail {

// ---- Large values: split into pieces, so that small messages can be sent in between -------------

//
//   Frame{ AppendEntries without its entry's data, body_size_bytes }
//   Frame{ piece }  Frame{ heartbeat }  Frame{ piece }  ...  ──> the complete AppendEntries
//
// PeerLink takes the value out of a message and sends the value in pieces. FrameAssembler joins the
// pieces. A frame that announces a large value contains one message and nothing else.
//
// Input is untrusted. The stream ends if a value is too large, if its message can't carry a value,
// or if a piece arrives unannounced.

// Returns the payload of an AppendEntries with exactly one log entry, or null for any other
// message. Only such a payload can be sent in pieces.
inline std::shared_ptr<const std::string> single_entry_payload(const raft::Message& message) {
  const auto* append = std::get_if<raft::AppendEntries>(&message.body);
  return append != nullptr && append->entries.size() == 1 ? append->entries.front().data : nullptr;
}

// Puts a reassembled large value into the only message of `frame`. Returns false unless the frame
// has exactly one message, and that message can carry a value.
[[nodiscard]] inline bool try_attach_large_value(Frame& frame, std::string value) {
  const bool has_one_message = frame.messages.size() + frame.forwarded.size() +
                                   frame.forwarded_replies.size() + frame.encoded.size() +
                                   frame.pubsub_messages.size() ==
                               1;
  if (!has_one_message) return false;
  if (!frame.forwarded.empty()) {
    frame.forwarded.front().operation = std::move(value);
  } else if (!frame.forwarded_replies.empty()) {
    frame.forwarded_replies.front().reply = std::move(value);
  } else if (!frame.pubsub_messages.empty()) {
    frame.pubsub_messages.front().body = std::move(value);
  } else if (!frame.encoded.empty()) {
    frame.encoded.front().bytes = std::move(value);
  } else {
    auto* append = std::get_if<raft::AppendEntries>(&frame.messages.front().message.body);
    if (append == nullptr || append->entries.size() != 1) return false;
    append->entries.front().data = std::make_shared<const std::string>(std::move(value));
  }
  return true;
}

// Reassembles the large values that arrive in pieces on one incoming stream.
class FrameAssembler {
 public:
  explicit FrameAssembler(std::size_t max_value_size_bytes)
      : max_value_size_bytes_(max_value_size_bytes) {}

  // Processes a received frame. Returns an ordinary frame unchanged. While the pieces of a large
  // value arrive, returns nullopt. After the last piece, returns the frame that announced the
  // value, with the whole value attached.
  [[nodiscard]] Result<std::optional<Frame>> add_frame(Frame frame);

 private:
  const std::size_t max_value_size_bytes_;
  std::optional<Frame> frame_awaiting_value_;  // the frame that announced `partial_value_`
  std::string partial_value_;
};

inline Result<std::optional<Frame>> FrameAssembler::add_frame(Frame frame) {
  if (frame.body_size_bytes != 0) {
    const bool can_accept_large_value =
        !frame_awaiting_value_ && frame.body_size_bytes <= max_value_size_bytes_;
    if (!can_accept_large_value || !try_attach_large_value(frame, {}))
      return Error{"a frame with a body that it can't have"};
    partial_value_.reserve(frame.body_size_bytes);  // uses no physical memory until it is filled
    frame_awaiting_value_ = std::move(frame);
    return std::optional<Frame>{};
  }
  if (frame.body_chunk.empty()) return std::optional(std::move(frame));
  if (!frame_awaiting_value_ ||
      partial_value_.size() + frame.body_chunk.size() > frame_awaiting_value_->body_size_bytes) {
    return Error{"a piece that belongs to no frame"};
  }
  partial_value_ += frame.body_chunk;
  if (partial_value_.size() < frame_awaiting_value_->body_size_bytes) return std::optional<Frame>{};
  std::optional<Frame> complete_frame = std::exchange(frame_awaiting_value_, std::nullopt);
  complete_frame->body_size_bytes = 0;
  static_cast<void>(try_attach_large_value(*complete_frame, std::exchange(partial_value_, {})));
  return complete_frame;
}

}  // namespace seshat::peer_detail

namespace seshat {

// Returns whether `frame` has messages or a status, and so is more than a keepalive.
[[nodiscard]] inline bool has_messages_or_status(const Frame& frame) {
  return !frame.messages.empty() || !frame.forwarded.empty() || !frame.forwarded_replies.empty() ||
         !frame.encoded.empty() || !frame.pubsub_messages.empty() || frame.status;
}

// Limits of the queue to one peer. Sizes are estimates, slightly above the size on the wire.
struct PeerQueueLimits {
  // The maximum number of queued Raft messages. Messages with and without entries are counted
  // separately.
  std::size_t max_raft_messages = 4096;
  // The queue accepts no more entries once it holds this many bytes. The last accepted message may
  // take it over the limit. Entries share their memory with the log.
  std::size_t max_queued_entry_bytes = 64u << 20;
  // The size of the largest message that is sent or accepted. It ignores the configured limits on
  // requests and values, because existing entries and rows may have been written under higher
  // limits.
  std::size_t max_message_size_bytes = 2040u << 20;
  // The size of the largest message that the configured limits allow.
  std::size_t max_configured_message_bytes = 32u << 20;
  // The preferred size of a frame. The send window can lower it. Each kind of message may fill a
  // quarter of a frame, and a larger value is sent in pieces.
  std::size_t target_frame_size_bytes = 1u << 20;
  std::size_t min_send_window_bytes = 128u << 10;  // minimum size of the send window
  // The limits of the queue of forwarded requests and replies.
  std::size_t max_forwarded_messages = 65536;
  std::size_t max_forwarded_size_bytes = 64u << 20;
  // The limits of the queue of Pub/Sub messages. A slow peer misses the messages that do not fit.
  std::size_t max_pubsub_messages = 65536;
  std::size_t max_pubsub_size_bytes = 32u << 20;
  // The size limit of the queue of each EncodedMessageKind, in the order of that enum.
  std::array<std::size_t, 8> max_queue_bytes_by_kind = {
      32u << 20,  128u << 20,  // remote reads, and their replies
      1u << 20,   32u << 20,   // requests for backups, and their replies
      16u << 20,  1u << 20,    // shard reports, and SQL status reports
      256u << 20,              // forwarded SQL sessions: enough for 1,000 full send windows
      1u << 20,                // which keys were read
  };
};

// Statistics about the connection and the send queue to one peer.
struct PeerStats {
  bool is_up = false;                    // the stream from this node to the peer is up
  std::size_t queued_message_count = 0;  // Raft messages that are waiting now
  std::size_t queued_entry_bytes = 0;    // size of the waiting messages that have entries
  // The counters below are totals since the link was created.
  std::uint64_t dropped_message_count = 0;
  std::uint64_t dropped_pubsub_count = 0;  // dropped because they did not fit into the queue
};

struct PeerOptions {
  NodeId self;
  std::string listen_addr;                   // host:port
  std::map<NodeId, std::string> peer_addrs;  // the peers to dial at first, and their addresses
  // It also limits snapshot offers and RPC requests.
  std::uint64_t handshake_timeout_ms = timeouts::kPeerHandshakeMs;
  // A stream that is silent for this long counts as broken.
  std::uint64_t liveness_timeout_ms = 3000;
  PeerQueueLimits limits;  // limits of each peer's send queue
  // Whether the timer thread repeats the last Raft heartbeat while the event loop is busy. Without
  // the repeats, a very large request could stall the loop until the followers start an election. A
  // heartbeat is repeated for at most 5 s.
  bool should_repeat_heartbeats = false;
  PeerSecurity security = {};
  std::size_t max_connections = 192;  // limit of incoming connections (peer/port.hpp)
};

// The callbacks through which the network reports to its node. They run on network threads and on
// the thread that calls flush(). They may run at any time from GrpcNetwork::start() until
// ~GrpcNetwork() returns. Calls for one stream come one at a time; calls for different streams may
// be concurrent. Implementations pass the event to their own thread and return.
class PeerEvents {
 public:
  // Called when a node opens a stream. Call `answer` once, on any thread, within
  // handshake_timeout_ms. A refusal ends the stream. The implementation must verify the caller's
  // identity in `hello`, and refuse a caller that claims this node's id. The reply may leave
  // HelloReply::receiver_hello empty. It then defaults to this node's own identity, from
  // set_hello().
  virtual void on_hello(Hello hello, std::function<void(HelloReply)> answer) = 0;
  // Delivers a frame from a peer whose handshake was accepted. `incarnation` is the id of the
  // peer's data directory. There is no flow control, so the implementation must bound its queue and
  // drop the excess.
  virtual void on_frame(NodeId from, std::uint64_t incarnation, Frame frame) = 0;
  // Called after one or more calls of on_frame, on the same thread and without locks. The
  // implementation may therefore process the frames here and send messages. This function may take
  // some milliseconds but must not block, because nothing is received during the call.
  virtual void on_frame_batch_end() {}
  // Called when `peer` has accepted this node's stream. `peer_hello` describes the peer.
  virtual void on_peer_up(NodeId peer, Hello peer_hello) = 0;
  // Called each time `peer` refuses this node's stream. `refusal` says why, and which node
  // answered. The peer is dialed again every second.
  virtual void on_peer_refused(NodeId peer, HelloReply refusal) = 0;
  // Called when an established stream to or from `peer` has ended. Not called for a stream that the
  // peer has replaced with a newer stream.
  virtual void on_peer_down(NodeId peer, std::string reason) = 0;

  // Called when a node sends a unary request. The sender need not be a member. Call `answer` once,
  // on any thread; the sender waits for up to a minute. The sender's identity is not verified.
  virtual void on_rpc(CallRequest request, std::function<void(CallReply)> answer) = 0;

  // Called when a node offers a snapshot. The implementation must verify the offer's cluster,
  // sender (message.from) and term. Call `answer` once, on any thread, within
  // handshake_timeout_ms. If the connection breaks, the sender makes a new offer. To resume the
  // transfer, answer that offer with the same SnapshotWriter. Only one stream uses a writer at a
  // time. The transfer ends with on_snapshot_received(), on_snapshot_interrupted() or
  // on_snapshot_write_failed(). None of these is called if a newer stream takes over the writer,
  // the network shuts down, or the stream ends before `answer`.
  virtual void on_snapshot_offer(SnapshotOffer offer,
                                 std::function<void(SnapshotOfferDecision)> answer) = 0;
  // Called when all rows of a snapshot have arrived and the writer's finish() has succeeded. The
  // network no longer uses the writer. Call `done` to report whether the snapshot was installed or
  // refused; the sender waits without a time limit.
  virtual void on_snapshot_received(GroupId group, std::shared_ptr<SnapshotWriter> writer,
                                    std::function<void(SnapshotReply)> done) = 0;
  // Called when a snapshot's stream ends before the snapshot is complete. No thread is using the
  // writer. The sender usually reconnects.
  virtual void on_snapshot_interrupted(GroupId group, std::shared_ptr<SnapshotWriter> writer,
                                       std::string reason) = 0;
  // Called when `writer` has failed to store a snapshot. The sender gets a refusal. The handler
  // must not use the writer again, except to destroy it.
  virtual void on_snapshot_write_failed(GroupId group, std::shared_ptr<SnapshotWriter> writer,
                                        std::string reason) = 0;

 protected:
  ~PeerEvents() = default;
};

// The state of the outgoing connection to one peer: send queues, reconnection schedule and
// counters.
class PeerLink {
 public:
  static constexpr std::uint64_t kMinDialDelayMs = 100;
  static constexpr std::uint64_t kMaxDialDelayMs = 1000;

  // `seed` randomizes the retry delays, so that nodes dial at different times.
  PeerLink(PeerQueueLimits limits, std::uint64_t seed) : limits_(limits), random_(seed) {}

  // ---- the queue
  enum class PushResult : std::uint8_t { kQueued, kDropped, kTooLarge };
  // Queues a Raft message. Drops it if it is too large, the queue is full or the stream is down.
  PushResult push(PeerMessage message);
  // Queues a forwarded request or reply. If that fails, the caller must inform the waiting client.
  PushResult push(ForwardedMessage forwarded_message) {
    const bool is_full = non_raft_queues_[0].messages.size() >= limits_.max_forwarded_messages;
    const std::size_t max_size_bytes = is_full ? 0 : limits_.max_forwarded_size_bytes;
    const PushResult push_result = std::visit(
        [&](auto& message) {
          return push(non_raft_queues_[0], max_size_bytes, std::move(message));
        },
        forwarded_message);
    if (stats_.is_up && push_result == PushResult::kDropped) ++stats_.dropped_message_count;
    return push_result;
  }
  PushResult push(EncodedMessage message) {
    const std::size_t queue_index = queue_index_of(message.kind);
    return push(non_raft_queues_.at(queue_index),
                limits_.max_queue_bytes_by_kind.at(queue_index - 1), std::move(message));
  }
  [[nodiscard]] std::size_t queued_bytes(EncodedMessageKind kind) const {
    return non_raft_queues_.at(queue_index_of(kind)).size_bytes;
  }
  // Queues a published message. It is lost if the peer is down or too slow.
  PushResult push(PubSubMessage pubsub_message) {
    const bool is_full = non_raft_queues_.back().messages.size() >= limits_.max_pubsub_messages;
    const PushResult push_result =
        push(non_raft_queues_.back(), is_full ? 0 : limits_.max_pubsub_size_bytes,
             std::move(pubsub_message));
    if (stats_.is_up && push_result != PushResult::kQueued) ++stats_.dropped_pubsub_count;
    return push_result;
  }
  // Returns the next frame to send, or nullopt if there is nothing to send. The frame includes this
  // node's status if one is due. Sets `frame_size_bytes` to an estimate of the frame's size.
  [[nodiscard]] std::optional<Frame> take_next_frame(std::size_t& frame_size_bytes);
  // Sets this node's status. The status is sent with the next frame, and with every keepalive.
  void set_node_status(const NodeStatus& status) {
    node_status_ = status;
    ++status_sequence_number_;
    is_status_due_ = true;
  }
  void request_keepalive() { is_status_due_ = true; }
  // Repeats a group's last heartbeat if the next heartbeat is overdue. Call this function on each
  // tick if the event loop may be too busy to send heartbeats. Raft tolerates the duplicates.
  void repeat_heartbeats(std::uint64_t now_ms);
  // Stops repeating the heartbeat of `group`. Call it when this node no longer leads the group.
  void stop_repeating_heartbeat(GroupId group) {
    last_heartbeats_.erase(group);
    std::erase_if(urgent_duplicates_,
                  [group](const PeerMessage& duplicate) { return duplicate.group == group; });
  }

  // ---- flow control, and duplicates for the heartbeat connection
  // Enables flow control, and the duplication of urgent messages on the heartbeat connection. Call
  // it after on_connected().
  void enable_send_window() { send_window_.emplace(limits_.min_send_window_bytes); }
  // Records that the peer has acknowledged `total_bytes` (Frame::acked_bytes). That frees room
  // in the send window, so take_next_frame() may return another frame.
  void on_bytes_acked(std::uint64_t total_bytes, std::uint64_t now_ms) {
    if (send_window_) send_window_->on_bytes_acked(total_bytes, now_ms);
  }
  [[nodiscard]] bool is_send_window_full() const { return send_window_ && send_window_->is_full(); }
  // Returns how long sent bytes have been waiting without any acknowledgement from the peer.
  [[nodiscard]] std::uint64_t time_without_ack_ms(std::uint64_t now_ms) const {
    return send_window_ ? send_window_->time_without_ack_ms(now_ms) : 0;
  }
  // Returns how many bytes of this stream the peer has acknowledged, or 0 while no bulk data flows.
  [[nodiscard]] std::uint64_t delivered_bytes() const {
    return is_carrying_bulk_data_ ? send_window_->total_acked_bytes() : 0;
  }
  // Updates the send window and is_carrying_bulk_data(). Call it at least once a second.
  void tick(std::uint64_t now_ms);
  // Returns whether the stream has recently carried bulk data, which may delay heartbeats and
  // votes.
  [[nodiscard]] bool is_carrying_bulk_data() const { return is_carrying_bulk_data_; }
  // Returns whether urgent messages or a new status wait to be duplicated on the heartbeat
  // connection. Always false unless the main stream carries bulk data.
  [[nodiscard]] bool has_urgent_duplicates() const {
    return is_carrying_bulk_data_ && (!urgent_duplicates_.empty() ||
                                      last_duplicated_status_number_ != status_sequence_number_);
  }
  // Returns a frame for the heartbeat connection. The frame duplicates the newest urgent message of
  // each group and type. It also carries the node's status if the status has changed. Returns
  // nullopt if there is nothing to send. Returns at most one frame per
  // kMinDuplicateFrameIntervalMs.
  [[nodiscard]] std::optional<Frame> take_urgent_duplicates(std::uint64_t now_ms);

  // ---- the dialing schedule
  [[nodiscard]] bool is_dial_due(std::uint64_t now_ms) const { return now_ms >= next_dial_at_ms_; }
  void clear_dial_delay() { next_dial_at_ms_ = 0; }
  // Records the time of a connection attempt.
  void on_dial_started(std::uint64_t now_ms) { last_dial_at_ms_ = now_ms; }
  // Marks the stream as established.
  void on_connected(std::uint64_t now_ms);
  // Marks the stream as down, drops all queued messages, and schedules the next dial.
  void on_disconnected(std::uint64_t now_ms);
  // Delays the next dial by kMaxDialDelayMs. Call it after a refusal or a deliberate disconnect.
  void delay_next_dial(std::uint64_t now_ms) { next_dial_at_ms_ = now_ms + kMaxDialDelayMs; }
  // Records a failed dial, schedules the next one, and returns whether to log the failure. The
  // delay counts from the start of the failed attempt, so a slow failure is retried at once. An
  // outage is logged only once. Nothing is logged for the first `grace_period_ms`, because the peer
  // may still be starting.
  [[nodiscard]] bool on_dial_failed(std::uint64_t now_ms, std::uint64_t grace_period_ms) {
    next_dial_at_ms_ = last_dial_at_ms_ + next_dial_delay_ms();
    ++failed_dial_count_;
    if (now_ms < disconnected_at_ms_ + grace_period_ms) return false;
    return !std::exchange(is_outage_logged_, true);
  }
  // Records that the peer refused the stream. Returns true if the reason is new and should be
  // logged.
  [[nodiscard]] bool on_handshake_refused(std::uint64_t now_ms, const std::string& reason) {
    delay_next_dial(now_ms);
    return std::exchange(last_logged_refusal_, reason) != reason;
  }

  // Records that a frame has arrived from the peer. This node confirms the receipt when it next
  // sends its status to the peer.
  void on_frame_received() { must_confirm_receipt_ = true; }
  [[nodiscard]] const PeerStats& stats() const { return stats_; }

 private:
  using QueuedAppend = peer_detail::AppendEntriesQueue::QueuedAppend;
  using NonRaftMessage =
      std::variant<ForwardedRequest, ForwardedReply, PubSubMessage, EncodedMessage>;
  // A send queue for non-Raft messages. In `non_raft_queues_`, the first queue
  // holds forwarded requests and replies, and the last holds Pub/Sub messages. The queues in
  // between hold one EncodedMessageKind each.
  struct NonRaftQueue {
    // The queued messages, each with its size in bytes.
    std::deque<std::pair<NonRaftMessage, std::size_t>> messages;
    std::size_t size_bytes = 0;
  };
  // The number of send queues for messages other than Raft's.
  static constexpr std::size_t kNonRaftQueueCount = 10;
  // The queue index that stands for `entry_queue_`. Lower indexes refer to `non_raft_queues_`.
  static constexpr std::size_t kEntryQueueIndex = kNonRaftQueueCount;
  struct RepeatableHeartbeat {
    PeerMessage message;
    // When repeat_heartbeats() first saw `message`.
    std::optional<std::uint64_t> first_seen_at_ms = {};
    std::uint64_t sent_at_ms = 0;  // roughly when `message` was last sent
  };

  static constexpr std::size_t kFrameOverheadBytes = 64;  // an estimate
  // The link repeats a group's last heartbeat if none was sent for this long.
  static constexpr std::uint64_t kHeartbeatOverdueMs = 100;
  // The minimum time between two frames with duplicates of urgent messages.
  static constexpr std::uint64_t kMinDuplicateFrameIntervalMs = 40;
  // How long is_carrying_bulk_data() stays true after the last bulk data was sent.
  static constexpr std::uint64_t kBulkDataCooldownMs = 3000;
  // How long the timer thread repeats the last heartbeat while the event loop is busy. After that,
  // the followers may elect a new leader.
  static constexpr std::uint64_t kMaxHeartbeatRepeatMs = 5000;

  // Returns how many bytes each send queue may put into one frame.
  [[nodiscard]] std::size_t max_frame_bytes_per_queue() const {
    return std::min(limits_.target_frame_size_bytes,
                    send_window_ ? send_window_->size_bytes() : SIZE_MAX) /
           4;
  }
  // Returns whether the AppendEntries has a payload so large that it must be sent in pieces.
  [[nodiscard]] bool needs_splitting(const QueuedAppend& queued) const;
  // Returns the index of the send queue for messages of this kind.
  [[nodiscard]] static std::size_t queue_index_of(EncodedMessageKind kind) {
    if (kind == EncodedMessageKind::kKeyAccesses)
      return queue_index_of(EncodedMessageKind::kLast) + 1;
    return 1 + static_cast<std::size_t>(kind) -
           static_cast<std::size_t>(EncodedMessageKind::kFirst);
  }
  // Returns the payload bytes of a queued message.
  [[nodiscard]] static std::string& payload_of(NonRaftMessage& message) {
    if (auto* request = std::get_if<ForwardedRequest>(&message)) return request->operation;
    if (auto* reply = std::get_if<ForwardedReply>(&message)) return reply->reply;
    if (auto* pubsub_message = std::get_if<PubSubMessage>(&message)) return pubsub_message->body;
    return std::get<EncodedMessage>(message).bytes;
  }
  PushResult push(NonRaftQueue& queue, std::size_t max_size_bytes, NonRaftMessage message);
  // Moves the first message of `queue` into `frame`.
  static void move_first_message_to_frame(NonRaftQueue& queue, Frame& frame);
  // Returns whether the next message in the queue `queue_index` is so large that it must be sent in
  // pieces. `queue_index` may be kEntryQueueIndex.
  [[nodiscard]] bool is_next_message_large(std::size_t queue_index) const {
    if (queue_index == kEntryQueueIndex)
      return !entry_queue_.empty() && needs_splitting(entry_queue_.front());
    return !non_raft_queues_[queue_index].messages.empty() &&
           non_raft_queues_[queue_index].messages.front().second > max_frame_bytes_per_queue();
  }
  // Returns whether the next message in the queue `queue_index` can be sent now in one frame.
  // Returns false while a large value from the same queue is being sent.
  [[nodiscard]] bool can_send_next_message_whole(std::size_t queue_index) const {
    const bool is_empty = queue_index == kEntryQueueIndex
                              ? entry_queue_.empty()
                              : non_raft_queues_[queue_index].messages.empty();
    return !is_empty && !(large_value_ && large_value_queue_index_ == queue_index) &&
           !is_next_message_large(queue_index);
  }
  // Returns whether `message` could overtake log entries that are not fully sent yet.
  [[nodiscard]] bool would_overtake_entries(const PeerMessage& message) const {
    return (large_value_ && large_value_queue_index_ == kEntryQueueIndex) ||
           entry_queue_.has_message_for(message.group);
  }
  // Returns `heartbeat` with a prev_log_index of 0, which matches every log. Otherwise a heartbeat
  // that overtakes queued entries would refer to an entry that the follower lacks, and be rejected.
  [[nodiscard]] static PeerMessage without_consistency_check(PeerMessage heartbeat) {
    auto& append = std::get<raft::AppendEntries>(heartbeat.message.body);
    append.prev_log_index = {};
    append.prev_log_term = {};
    return heartbeat;
  }
  void update_queue_stats() {
    stats_.queued_message_count = urgent_messages_.size() + entry_queue_.size();
    stats_.queued_entry_bytes = entry_queue_.size_bytes();
  }
  // Keeps a copy of `message` for the heartbeat connection if the main stream is busy.
  void duplicate_urgent_message(const PeerMessage& message);
  // Returns the next frame of a message whose value is sent in pieces. Adds the size of the frame's
  // piece, if any, to `frame_size_bytes`.
  [[nodiscard]] Frame take_large_value_frame(std::size_t& frame_size_bytes) {
    if (!large_value_) return take_large_value_header();
    Frame frame;
    frame.body_chunk = large_value_->substr(large_value_sent_bytes_, max_frame_bytes_per_queue());
    frame_size_bytes += frame.body_chunk.size();
    large_value_sent_bytes_ += frame.body_chunk.size();
    if (large_value_sent_bytes_ == large_value_->size()) large_value_.reset();
    return frame;
  }
  // Returns a frame that announces the next large value. Later frames carry the value in pieces.
  [[nodiscard]] Frame take_large_value_header();
  // Builds a frame from queued messages that need no splitting.
  // Adds the size of these messages to `frame_size_bytes`.
  [[nodiscard]] Frame take_small_messages_frame(std::size_t& frame_size_bytes,
                                                bool should_take_only_urgent);
  void move_urgent_messages_to_frame(Frame& frame, std::size_t& frame_size_bytes);
  // Moves queued AppendEntries into `frame`, up to max_frame_bytes_per_queue(). Returns the size of
  // the moved messages.
  [[nodiscard]] std::size_t move_entries_to_frame(Frame& frame) {
    std::size_t size_bytes = 0;
    while (can_send_next_message_whole(kEntryQueueIndex) &&
           (size_bytes == 0 ||
            size_bytes + entry_queue_.front().size_bytes <= max_frame_bytes_per_queue())) {
      size_bytes += entry_queue_.front().size_bytes;
      frame.messages.push_back(entry_queue_.pop());
    }
    return size_bytes;
  }
  // Moves messages of one send queue into `frame`, up to max_frame_bytes_per_queue(). Returns the
  // size of the moved messages.
  [[nodiscard]] std::size_t move_queued_messages_to_frame(std::size_t queue_index, Frame& frame) {
    std::size_t size_bytes = 0;
    for (; can_send_next_message_whole(queue_index);
         move_first_message_to_frame(non_raft_queues_[queue_index], frame)) {
      const std::size_t next_message_bytes = non_raft_queues_[queue_index].messages.front().second;
      if (size_bytes != 0 &&
          kFrameOverheadBytes + size_bytes + next_message_bytes > max_frame_bytes_per_queue())
        break;
      size_bytes += next_message_bytes;
    }
    return size_bytes;
  }

  // Returns the delay before the next dial: exponential backoff, minus a jitter of up to a fifth.
  [[nodiscard]] std::uint64_t next_dial_delay_ms() {
    const std::uint64_t backoff_ms = kMinDialDelayMs
                                     << std::min<std::uint32_t>(failed_dial_count_, 10);
    const std::uint64_t delay_ms = std::min(kMaxDialDelayMs, backoff_ms);
    return delay_ms - delay_ms * (random_() % 200) / 1000;
  }

  PeerQueueLimits limits_;
  std::deque<PeerMessage> urgent_messages_;      // Raft messages without entries
  peer_detail::AppendEntriesQueue entry_queue_;  // Raft messages with entries
  // The send queues for non-Raft messages, such as forwarded requests and Pub/Sub messages.
  std::array<NonRaftQueue, kNonRaftQueueCount> non_raft_queues_;
  std::map<GroupId, RepeatableHeartbeat> last_heartbeats_;

  // The large value that is being sent in pieces, or null. The rest of its message was sent first.
  std::shared_ptr<const std::string> large_value_;
  std::size_t large_value_sent_bytes_ = 0;
  // The send queue from which `large_value_` was taken.
  std::size_t large_value_queue_index_ = kEntryQueueIndex;
  // Whether the next frame carries small messages. Such frames alternate with frames that carry a
  // piece of a large value.
  bool are_small_messages_next_ = true;
  std::optional<NodeStatus> node_status_;
  // Whether this node's status, which also serves as a keepalive, is waiting to be sent.
  bool is_status_due_ = false;
  // Whether this node has received a frame from the peer, and has not confirmed that yet.
  bool must_confirm_receipt_ = false;
  // The sequence number of `node_status_`, the latest status of this node.
  std::uint64_t status_sequence_number_ = 0;

  std::optional<peer_detail::SendWindow> send_window_;
  bool is_carrying_bulk_data_ = false;
  bool has_sent_bulk_data_this_tick_ = false;
  std::uint64_t last_bulk_data_at_ms_ = 0;
  // Copies of the latest urgent messages (heartbeats, votes and replies), which wait to be sent on
  // the heartbeat connection.
  std::vector<PeerMessage> urgent_duplicates_;
  // The sequence number of the last status that was also sent on the heartbeat connection.
  std::uint64_t last_duplicated_status_number_ = 0;
  // The earliest time at which the next frame of duplicates may be sent.
  std::uint64_t next_duplicate_send_at_ms_ = 0;

  PeerStats stats_;

  std::uint64_t next_dial_at_ms_ = 0;
  std::uint64_t last_dial_at_ms_ = 0;
  std::uint64_t connected_at_ms_ = 0;
  std::uint64_t disconnected_at_ms_ = 0;
  std::uint32_t failed_dial_count_ = 0;  // failed dials since the last stable connection
  bool is_outage_logged_ = false;
  std::string last_logged_refusal_;  // the last refusal that was logged in this outage
  std::mt19937_64 random_;
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- The queue ----------------------------------------------------------------------------------

inline PeerLink::PushResult PeerLink::push(PeerMessage message) {
  const std::size_t size_bytes = peer_detail::message_size_bytes(message.message);
  const auto* append = std::get_if<raft::AppendEntries>(&message.message.body);
  const bool is_urgent = append == nullptr || append->entries.empty();
  const bool is_too_large = size_bytes > limits_.max_message_size_bytes;
  const bool is_queue_full = is_urgent
                                 ? urgent_messages_.size() >= limits_.max_raft_messages
                                 : entry_queue_.size() >= limits_.max_raft_messages ||
                                       stats_.queued_entry_bytes >= limits_.max_queued_entry_bytes;
  if (!stats_.is_up || is_too_large || is_queue_full) {
    ++stats_.dropped_message_count;
    return is_too_large ? PushResult::kTooLarge : PushResult::kDropped;
  }
  if (append != nullptr && is_urgent) {
    RepeatableHeartbeat& last_heartbeat =
        last_heartbeats_[message.group] = {without_consistency_check(message)};
    duplicate_urgent_message(last_heartbeat.message);
    urgent_messages_.push_back(would_overtake_entries(message) ? last_heartbeat.message
                                                               : std::move(message));
  } else if (is_urgent) {
    duplicate_urgent_message(message);
    urgent_messages_.push_back(std::move(message));
  } else {
    entry_queue_.push({std::move(message), size_bytes});
  }
  update_queue_stats();
  return PushResult::kQueued;
}

inline void PeerLink::repeat_heartbeats(std::uint64_t now_ms) {
  if (!stats_.is_up) return;
  for (auto& [group, heartbeat] : last_heartbeats_) {
    if (!heartbeat.first_seen_at_ms) heartbeat.first_seen_at_ms = heartbeat.sent_at_ms = now_ms;
    const bool is_overdue = now_ms - heartbeat.sent_at_ms >= kHeartbeatOverdueMs;
    if (!is_overdue || now_ms - *heartbeat.first_seen_at_ms > kMaxHeartbeatRepeatMs) continue;
    heartbeat.sent_at_ms = now_ms;
    urgent_messages_.push_back(heartbeat.message);
    duplicate_urgent_message(heartbeat.message);
  }
  update_queue_stats();
}

inline PeerLink::PushResult PeerLink::push(NonRaftQueue& queue, std::size_t max_size_bytes,
                                           NonRaftMessage message) {
  const auto* reply = std::get_if<ForwardedReply>(&message);
  const std::size_t size_bytes =
      payload_of(message).size() + 64 * (1 + (reply != nullptr ? reply->spans.size() : 0));
  if (size_bytes > limits_.max_message_size_bytes) return PushResult::kTooLarge;
  if (!stats_.is_up || queue.size_bytes >= max_size_bytes) return PushResult::kDropped;
  queue.messages.emplace_back(std::move(message), size_bytes);
  queue.size_bytes += size_bytes;
  return PushResult::kQueued;
}

// ---- The next frame -----------------------------------------------------------------------------

inline bool PeerLink::needs_splitting(const QueuedAppend& queued) const {
  if (queued.size_bytes <= max_frame_bytes_per_queue()) return false;
  return peer_detail::single_entry_payload(queued.message.message) != nullptr;
}

inline std::optional<Frame> PeerLink::take_next_frame(std::size_t& frame_size_bytes) {
  frame_size_bytes = kFrameOverheadBytes;
  if (!stats_.is_up) return std::nullopt;
  const bool has_window_room = !is_send_window_full();
  if (has_window_room) entry_queue_.split_front_to_fit(max_frame_bytes_per_queue());
  // Find out whether large values and small messages are ready to be sent.
  bool has_large_value = has_window_room && large_value_ != nullptr;
  bool has_small_messages = false;
  for (std::size_t queue_index = 0; has_window_room && queue_index <= kEntryQueueIndex;
       ++queue_index) {
    has_large_value = has_large_value || is_next_message_large(queue_index);
    has_small_messages = has_small_messages || can_send_next_message_whole(queue_index);
  }
  if (send_window_ && (has_large_value || has_small_messages))
    is_carrying_bulk_data_ = has_sent_bulk_data_this_tick_ = true;
  has_small_messages = has_small_messages || !urgent_messages_.empty() || is_status_due_;
  if (!has_large_value && !has_small_messages) return std::nullopt;
  are_small_messages_next_ = has_small_messages && (!has_large_value || are_small_messages_next_);
  std::optional<Frame> frame = std::exchange(are_small_messages_next_, !are_small_messages_next_)
                                   ? take_small_messages_frame(frame_size_bytes, !has_window_room)
                                   : take_large_value_frame(frame_size_bytes);
  if (send_window_)
    frame->sent_bytes =
        send_window_->on_bytes_sent(frame_size_bytes, max_frame_bytes_per_queue() / 2);
  update_queue_stats();
  return frame;
}

inline Frame PeerLink::take_small_messages_frame(std::size_t& frame_size_bytes,
                                                 bool should_take_only_urgent) {
  Frame frame;
  move_urgent_messages_to_frame(frame, frame_size_bytes);
  if (std::exchange(is_status_due_, false)) {
    frame.status = node_status_;
    if (send_window_) frame.status_sequence_number = status_sequence_number_;
    frame.confirms_receipt = std::exchange(must_confirm_receipt_, false);
  }
  if (should_take_only_urgent) return frame;
  for (std::size_t queue_index = 0; queue_index < kNonRaftQueueCount; ++queue_index)
    frame_size_bytes += move_queued_messages_to_frame(queue_index, frame);
  frame_size_bytes += move_entries_to_frame(frame);
  return frame;
}

// Returns a frame with the next large message, without its value. The value moves to large_value_,
// to be sent in pieces.
inline Frame PeerLink::take_large_value_header() {
  Frame frame;
  do {
    // Round robin over the send queues.
    large_value_queue_index_ = (large_value_queue_index_ + 1) % (kNonRaftQueueCount + 1);
  } while (!is_next_message_large(large_value_queue_index_));
  if (large_value_queue_index_ != kEntryQueueIndex) {
    NonRaftQueue& queue = non_raft_queues_[large_value_queue_index_];
    large_value_ = std::make_shared<const std::string>(
        std::exchange(payload_of(queue.messages.front().first), {}));
    move_first_message_to_frame(queue, frame);
  } else {
    frame.messages.push_back(entry_queue_.pop());
    auto& append = std::get<raft::AppendEntries>(frame.messages.front().message.body);
    large_value_ = std::exchange(append.entries.front().data, nullptr);
  }
  large_value_sent_bytes_ = 0;
  frame.body_size_bytes = large_value_->size();
  return frame;
}

inline void PeerLink::move_urgent_messages_to_frame(Frame& frame, std::size_t& frame_size_bytes) {
  frame.messages.reserve(std::min<std::size_t>(urgent_messages_.size() + entry_queue_.size(), 64));
  for (PeerMessage& message : urgent_messages_) {
    frame_size_bytes += peer_detail::message_size_bytes(message.message);
    frame.messages.push_back(std::move(message));
  }
  urgent_messages_.clear();
}

inline void PeerLink::move_first_message_to_frame(NonRaftQueue& queue, Frame& frame) {
  auto& [queued_message, size_bytes] = queue.messages.front();
  if (auto* message = std::get_if<ForwardedRequest>(&queued_message))
    frame.forwarded.push_back(std::move(*message));
  if (auto* message = std::get_if<ForwardedReply>(&queued_message))
    frame.forwarded_replies.push_back(std::move(*message));
  if (auto* message = std::get_if<EncodedMessage>(&queued_message))
    frame.encoded.push_back(std::move(*message));
  if (auto* message = std::get_if<PubSubMessage>(&queued_message))
    frame.pubsub_messages.push_back(std::move(*message));
  raft::require(size_bytes <= queue.size_bytes, "a peer's queue has miscounted its messages");
  queue.size_bytes -= size_bytes;
  queue.messages.pop_front();
}

// ---- Duplicates ---------------------------------------------------------------------------------

inline void PeerLink::tick(std::uint64_t now_ms) {
  if (!send_window_) return;
  send_window_->tick(now_ms);
  if (std::exchange(has_sent_bulk_data_this_tick_, false) || send_window_->is_awaiting_ack())
    last_bulk_data_at_ms_ = now_ms;
  if (now_ms < last_bulk_data_at_ms_ + kBulkDataCooldownMs) return;
  is_carrying_bulk_data_ = false;
  urgent_duplicates_.clear();
}

// Keeps a duplicate of an urgent message for the heartbeat connection, if the main stream is busy.
// A rejection of AppendEntries is not duplicated, because each copy could make the leader resend
// entries.
inline void PeerLink::duplicate_urgent_message(const PeerMessage& message) {
  const auto* reply = std::get_if<raft::AppendEntriesReply>(&message.message.body);
  if (!is_carrying_bulk_data_ || (reply != nullptr && !reply->success)) return;
  const auto older_duplicate =
      std::ranges::find_if(urgent_duplicates_, [&](const PeerMessage& duplicate) {
        return duplicate.group == message.group &&
               duplicate.message.body.index() == message.message.body.index();
      });
  if (older_duplicate == urgent_duplicates_.end()) return urgent_duplicates_.push_back(message);
  *older_duplicate = message;
}

inline std::optional<Frame> PeerLink::take_urgent_duplicates(std::uint64_t now_ms) {
  if (!has_urgent_duplicates() || now_ms < next_duplicate_send_at_ms_) return std::nullopt;
  next_duplicate_send_at_ms_ = now_ms + kMinDuplicateFrameIntervalMs;
  Frame frame;
  frame.messages = std::exchange(urgent_duplicates_, {});
  if (std::exchange(last_duplicated_status_number_, status_sequence_number_) ==
      status_sequence_number_)
    return frame;
  frame.status = node_status_;
  frame.status_sequence_number = status_sequence_number_;
  return frame;
}

// ---- The schedule -------------------------------------------------------------------------------

inline void PeerLink::on_connected(std::uint64_t now_ms) {
  stats_.is_up = true;
  connected_at_ms_ = now_ms;
  is_outage_logged_ = false;
  last_logged_refusal_.clear();
  is_status_due_ = node_status_.has_value();
}

inline void PeerLink::on_disconnected(std::uint64_t now_ms) {
  stats_.is_up = false;
  stats_.dropped_message_count += urgent_messages_.size() + entry_queue_.size();
  stats_.queued_message_count = stats_.queued_entry_bytes = 0;
  urgent_messages_.clear();
  last_heartbeats_.clear();
  entry_queue_ = {};
  send_window_.reset();
  urgent_duplicates_.clear();
  is_carrying_bulk_data_ = false;
  large_value_.reset();
  non_raft_queues_.fill(NonRaftQueue());
  disconnected_at_ms_ = now_ms;
  // A connection that breaks soon after it was established counts as a failed dial.
  failed_dial_count_ = now_ms - connected_at_ms_ < kMaxDialDelayMs ? failed_dial_count_ + 1 : 0;
  next_dial_at_ms_ = now_ms + next_dial_delay_ms();
}

}  // namespace seshat

#endif  // SESHAT_PEER_LINK_HPP
