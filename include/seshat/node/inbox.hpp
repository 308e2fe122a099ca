// SPDX-License-Identifier: Apache-2.0
// seshat/node/inbox.hpp - passes storage and network events to the components of a node.
//
// Node::process_events() handles the events of each thread in order. A thread that has posted a
// batch of events usually runs one iteration of the event loop itself. This avoids waking another
// thread, which is the largest cost of a small request. The posting thread does not run the loop if
// it is busy, or if the loop is already running (server/event_loop.hpp).
//
// Threads: any thread may call the public functions. They post their work to the event loop.
#ifndef SESHAT_NODE_INBOX_HPP
#define SESHAT_NODE_INBOX_HPP

#include "seshat/base/mailbox.hpp"
#include "seshat/cluster/forwarding.hpp"
#include "seshat/cluster/history_guard.hpp"
#include "seshat/cluster/snapshot_exchange.hpp"
#include "seshat/node/disks/damage_guard.hpp"
#include "seshat/node/handshakes.hpp"
#include "seshat/node/local_node.hpp"
#include "seshat/node/shard_reports.hpp"

namespace seshat {

// Receives events from the storage and network threads, and passes them to the node's components.
class NodeEventInbox final : public StoreEvents, public PeerEvents {
 public:
  // The components of the node to which the inbox passes events.
  struct Environment {
    Mailbox<std::function<void()>>& mailbox;
    const LocalNode::EventLoopCallbacks& event_loop_callbacks;
    const NodeClock& clock;
    const NodeLifecycle& lifecycle;
    const LocalGroups& groups;
    ClusterMember& local_member;
    SnapshotExchange& snapshot_exchange;
    RequestForwarder& request_forwarder;
    PubSubRelay& pubsub_relay;
    ShardChangeNotifier& shard_change_notifier;
    RoundTripTracker& round_trip_tracker;
    HistoryGuard& history_guard;
    const NodeAddOns& add_ons;
    Logger logger;
    std::function<void()> refresh_placement;
    decltype(ClusterMember::Environment::stop_on_fatal_error) stop_on_fatal_error;
  };

  explicit NodeEventInbox(Environment environment) : environment_(std::move(environment)) {}

  void look_for_original() { handshakes_.look_for_original(); }
  [[nodiscard]] bool is_damaged() const { return damage_guard_.is_damaged(); }
  void stop_if_damaged() {
    if (const auto reason = damage_guard_.reason_to_stop(environment_.clock.now_ms()))
      environment_.stop_on_fatal_error(*reason, ClusterMember::kUnsafeDataStopMessage);
  }

  // ---- StoreEvents
  void on_synced(GroupId group, std::uint64_t write_id) override {
    environment_.mailbox.push_without_wake([this, group, write_id] {
      environment_.groups.replica(group).on_log_write_synced(write_id);
    });
  }
  void on_applied(GroupId group, Index last_applied_index, std::vector<Outcome> outcomes) override {
    environment_.mailbox.push_without_wake(
        [this, group, last_applied_index, outcomes = std::move(outcomes)] {
          environment_.groups.replica(group).on_applied(last_applied_index, outcomes);
          environment_.groups.find(group)->on_state_machine_changed();
        });
  }
  // Makes the event loop process the queued storage events. If the calling thread has time to spare
  // (`may_run_long`), it runs an iteration of the event loop itself. Otherwise it wakes the loop's
  // own thread.
  void on_event_batch_end(bool may_run_long) override {
    if (environment_.mailbox.try_claim_wake_up())
      may_run_long ? environment_.event_loop_callbacks.run_loop_iteration()
                   : environment_.event_loop_callbacks.wake();
  }
  void on_entries_fetched(GroupId group, NodeId peer, Term prev_log_term,
                          std::vector<raft::Entry> entries) override {
    environment_.mailbox.push([this, group, peer, prev_log_term, entries = std::move(entries)] {
      environment_.groups.replica(group).on_entries_fetched(peer, prev_log_term, entries);
    });
  }
  void on_log_compacted(GroupId group, Index first_index) override {
    environment_.mailbox.push([this, group, first_index] {
      environment_.snapshot_exchange.on_log_compacted(group, first_index);
    });
  }
  void on_snapshot_installed(GroupId group, const AppliedState& /*state*/) override {
    environment_.mailbox.push([this, group] {
      environment_.snapshot_exchange.on_snapshot_installed(group);
      environment_.groups.find(group)->on_state_machine_changed();
      environment_.refresh_placement();
    });
  }
  void on_damage_found(GroupId group, const std::string& error_text) override {
    environment_.mailbox.push([this, group, error_text] {
      const std::string reason = "storage failure: group " + std::to_string(group.value) +
                                 " could not be read: " + error_text + ". " + kDamageAdvice;
      environment_.logger.error("some data is damaged; this node stops if the others can go on",
                                {{"reason", reason}});
      damage_guard_.on_damage_found(reason, environment_.clock.now_ms());
    });
  }
  void on_read_error(const std::string& error_text) override {
    environment_.mailbox.push([this, error_text] {
      environment_.logger.warn("a read from the disk has failed", {{"reason", error_text}});
    });
  }
  void on_storage_failed(std::string error_text) override {
    environment_.mailbox.push([this, error_text = std::move(error_text)] {
      environment_.stop_on_fatal_error("storage failure: " + error_text,
                                       ClusterMember::kUnsafeDataStopMessage);
    });
  }

  // ---- PeerEvents
  // Queues a frame (a batch of messages) from a peer for the event loop. If the queue is full, the
  // frame is dropped. Raft resends its own messages, but forwarded requests and replies are not
  // resent. So if a dropped frame contains one of those, the connection is closed, which fails the
  // waiting requests on both nodes. Messages of add-ons have their own limits.
  void on_frame(NodeId from, std::uint64_t incarnation, Frame frame) override {
    for (EncodedMessage& message : frame.encoded) {
      const auto takes_it = [&](const auto& add_on) {
        return add_on->try_receive_at_once(from, message);
      };
      if (!is_for_add_on(message) || std::ranges::any_of(environment_.add_ons, takes_it)) continue;
      environment_.mailbox.push_without_wake(
          [this, from, incarnation, message = std::move(message)] {
            if (environment_.local_member.membership().peer_incarnation_matches(from, incarnation))
              dispatch(from, message);
          });
    }
    std::erase_if(frame.encoded, is_for_add_on);
    if (!has_messages_or_status(frame)) return;
    const bool has_forwarded_messages =
        !frame.forwarded.empty() || !frame.forwarded_replies.empty() || !frame.encoded.empty();
    const bool was_queued = environment_.mailbox.push_droppable_without_wake(
        [this, from, incarnation, frame = std::move(frame)]() mutable {
          dispatch(from, incarnation, frame);
        });
    if (was_queued || !has_forwarded_messages) return;
    environment_.mailbox.push([this, from] {
      environment_.logger.warn(
          "disconnecting a peer that forwards more requests than this node can process",
          {{"peer", from}});
      environment_.local_member.network()->disconnect(
          from, "it forwarded more requests than this node can process");
    });
  }
  void on_frame_batch_end() override {
    if (environment_.mailbox.try_claim_wake_up())
      environment_.event_loop_callbacks.run_loop_iteration();
  }
  void on_hello(Hello hello, std::function<void(HelloReply)> send_reply) override {
    environment_.mailbox.push([this, hello = std::move(hello), send_reply = std::move(send_reply)] {
      handshakes_.on_hello(hello, send_reply);
    });
  }
  void on_peer_up(NodeId peer, Hello hello) override {
    environment_.mailbox.push(
        [this, peer, hello = std::move(hello)] { handshakes_.on_peer_up(peer, hello); });
  }
  void on_peer_refused(NodeId peer, HelloReply refusal_reply) override {
    environment_.mailbox.push([this, peer, refusal_reply = std::move(refusal_reply)] {
      handshakes_.on_peer_refused(peer, refusal_reply);
    });
  }
  void on_peer_down(NodeId peer, std::string reason) override {
    environment_.mailbox.push(
        [this, peer, reason = std::move(reason)] { handle_peer_down(peer, reason); });
  }
  void on_rpc(CallRequest request, std::function<void(CallReply)> send_reply) override {
    environment_.mailbox.push(
        [this, request = std::move(request), send_reply = std::move(send_reply)] {
          environment_.local_member.handle_rpc(request, send_reply);
        });
  }
  void on_snapshot_offer(SnapshotOffer offer,
                         std::function<void(SnapshotOfferDecision)> send_decision) override {
    environment_.mailbox.push(
        [this, offer = std::move(offer), send_decision = std::move(send_decision)] {
          if (!environment_.lifecycle.fatal_error)
            environment_.snapshot_exchange.on_snapshot_offered(offer, send_decision);
        });
  }
  void on_snapshot_received(GroupId group, std::shared_ptr<SnapshotWriter> writer,
                            std::function<void(SnapshotReply)> send_reply) override {
    environment_.mailbox.push(
        [this, group, writer = std::move(writer), send_reply = std::move(send_reply)] {
          if (!environment_.lifecycle.fatal_error)
            environment_.snapshot_exchange.on_snapshot_received(group, writer, send_reply);
        });
  }
  void on_snapshot_interrupted(GroupId group, std::shared_ptr<SnapshotWriter> writer,
                               std::string reason) override {
    environment_.mailbox.push(
        [this, group, writer = std::move(writer), reason = std::move(reason)] {
          environment_.snapshot_exchange.on_connection_lost(group, writer, reason);
        });
  }
  void on_snapshot_write_failed(GroupId group, std::shared_ptr<SnapshotWriter> writer,
                                std::string reason) override {
    environment_.mailbox.push(
        [this, group, writer = std::move(writer), reason = std::move(reason)] {
          environment_.snapshot_exchange.on_receive_failed(group, writer, reason);
        });
  }

 private:
  // Returns whether a node of 1.2 with an empty log asks for a vote. This node ignores that request.
  // As leader, that node would write entries that this one must refuse (format/old_entries.hpp).
  [[nodiscard]] bool is_first_candidacy_of_old_release(NodeId from,
                                                       const raft::Message& message) const {
    const auto* request = std::get_if<raft::RequestVote>(&message.body);
    return request != nullptr && request->last_log_index == Index{} &&
           environment_.local_member.membership().peer_hello(from)->max_cluster_version() <
               ClusterVersion::k2_0;
  }
  // Dispatches the messages in a frame. `incarnation` is the id of the sender's data directory. A
  // node that lost its disk rejoins with the same node id, but with a new incarnation. Frames of
  // the old incarnation are ignored, because they may acknowledge entries that were lost with the
  // disk.
  void dispatch(NodeId from, std::uint64_t incarnation, Frame& frame) {
    if (!environment_.local_member.membership().peer_incarnation_matches(from, incarnation)) return;
    if (frame.status) environment_.history_guard.on_peer_status(from, *frame.status);
    for (const PeerMessage& message : frame.messages) {
      environment_.round_trip_tracker.on_message_received(
          from, message, [this] { return environment_.clock.steady_now(); });
      const Group* group = environment_.groups.find(message.group);
      if (group != nullptr && !is_first_candidacy_of_old_release(from, message.message))
        group->replica().receive(message.message);
    }
    for (const ForwardedRequest& request : frame.forwarded) {
      environment_.request_forwarder.receive(from, request);
    }
    for (ForwardedReply& reply : frame.forwarded_replies) {
      environment_.request_forwarder.receive(from, std::move(reply));
    }
    for (PubSubMessage& message : frame.pubsub_messages)
      environment_.pubsub_relay.receive(from, std::move(message));
    for (const EncodedMessage& message : frame.encoded) dispatch(from, message);
    if (!frame.status) return;
    environment_.shard_change_notifier.update_listening_nodes(from, *frame.status);
    environment_.local_member.on_peer_status(from, *std::move(frame.status));
    environment_.refresh_placement();
  }
  // Tells the replicas and other components that the connection to `peer` is lost.
  void handle_peer_down(NodeId peer, const std::string& reason) {
    environment_.logger.debug("peer is down", {{"peer", peer}, {"reason", reason}});
    for (const auto& [id, replica] : environment_.groups.replicas())
      replica->on_peer_unreachable(peer);
    environment_.request_forwarder.on_peer_down(peer);
    environment_.pubsub_relay.on_peer_down(peer);
    for (const auto& add_on : environment_.add_ons) add_on->on_peer_down(peer);
    environment_.refresh_placement();
  }
  void dispatch(NodeId from, const EncodedMessage& message) {
    if (message.kind == EncodedMessageKind::kShardReport)
      return environment_.shard_change_notifier.receive_report(message.bytes);
    if (!is_for_add_on(message)) return environment_.request_forwarder.receive(from, message);
    for (const auto& add_on : environment_.add_ons) add_on->receive(from, message);
  }
  [[nodiscard]] static bool is_for_add_on(const EncodedMessage& message) {
    return message.kind == EncodedMessageKind::kSqlReport ||
           message.kind == EncodedMessageKind::kSqlTunnel ||
           message.kind == EncodedMessageKind::kKeyAccesses;
  }

  const Environment environment_;
  Handshakes handshakes_{environment_.local_member};
  DamageGuard damage_guard_{environment_.groups, environment_.local_member};
};

}  // namespace seshat

#endif  // SESHAT_NODE_INBOX_HPP
