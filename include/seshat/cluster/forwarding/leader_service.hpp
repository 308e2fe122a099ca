// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/forwarding/leader_service.hpp - serves the requests that other nodes forward.
//
// cluster/forwarding.hpp describes the protocol.
//
// Bounds:     A leader executes remote reads only as fast as it can send their replies.
//             While its log is full, a leader queues up to kMaxDelayedRequestBytes of requests.
//             Each request waits for at most half the reply timeout. Beyond these limits, the
//             leader refuses writes with kLogFull.
//             A reply that finds the link to its node full or down waits for the reply timeout. A
//             large one is replaced by kOutcomeUnknown: the node then takes the outcome from its own
//             log, or asks again. The reply to a write of a node without a replica is the only copy,
//             so it is replaced only beyond ForwardingHost::max_unsent_reply_bytes().
// Threads:    the loop.
#ifndef SESHAT_CLUSTER_FORWARDING_LEADER_SERVICE_HPP
#define SESHAT_CLUSTER_FORWARDING_LEADER_SERVICE_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "seshat/cluster/forwarding/recent_outcomes.hpp"
#include "seshat/cluster/replica.hpp"
#include "seshat/format/protobuf.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

// The services that a node provides to its RequestForwarder.
class ForwardingHost {
 public:
  // Whether a message was queued for sending to a peer.
  enum class SendResult : std::uint8_t { kQueued, kNotSent, kTooLarge };

  virtual SendResult send_forwarding_message(NodeId to, ForwardedMessage forwarded) = 0;
  // Proposes a forwarded operation, with the same checks as for a local client. Returns the
  // operation's log index. If the operation is refused, calls waiter.on_failed() and returns 0.
  virtual Index propose_forwarded_write(GroupId group, const std::string& operation,
                                        Waiter& waiter) = 0;
  // Returns whether this node accepts forwarded requests. Returns false during shutdown.
  [[nodiscard]] virtual bool accepts_forwarded_requests() const = 0;
  // Returns the timestamp that a new log entry would get now. Called on the group's leader.
  [[nodiscard]] virtual std::uint64_t leader_clock_ms(GroupId group) const = 0;
  // Returns the leader of `group` if this node has no replica of the group, or else nullopt.
  [[nodiscard]] virtual std::optional<Leadership> find_remote_leadership(GroupId /*group*/) const {
    return std::nullopt;
  }
  // Returns whether the group's leader sends this node no entries, because its disk is low.
  [[nodiscard]] virtual bool is_replication_paused(GroupId /*group*/) const { return false; }
  // Returns whether some of this node's data is known to be damaged.
  [[nodiscard]] virtual bool is_damaged() const { return false; }
  // Returns a recent commit index of a group that has no replica on this node.
  [[nodiscard]] virtual Index reported_commit_index(GroupId /*group*/) const { return {}; }

  // ---- RPCs (remote reads and backups). A Waiter gets the reply in Outcome::reply.
  virtual SendResult send_rpc(NodeId /*to*/, EncodedMessage&& /*message*/) {
    return SendResult::kNotSent;
  }
  virtual void serve_rpc(EncodedMessageKind /*kind*/, GroupId /*group*/,
                         const std::string& /*body*/, Waiter& waiter) {
    waiter.on_failed(Refusal::kNotLeader);
  }
  // Returns how much memory large replies may take while they wait for room on the links.
  [[nodiscard]] virtual std::size_t max_unsent_reply_bytes() const { return 0; }
  // Returns whether the send queue to node `to` has room for another reply to a remote read.
  [[nodiscard]] virtual bool has_room_for_reply(NodeId /*to*/) const { return true; }

 protected:
  ~ForwardingHost() = default;
};

// The leader's half of a RequestForwarder.
class LeaderService {
 public:
  static constexpr std::size_t kMaxPendingRequests = 65536;  // from each node, for each group
  // Limits the size of the requests that wait for room in a log, summed over all groups.
  static constexpr std::size_t kMaxDelayedRequestBytes = 32U << 20;

  // Keeps references to all arguments. `listener` may be null.
  LeaderService(const std::map<GroupId, Replica*>& replicas, const Clock& clock,
                const std::uint64_t& reply_timeout_ms, ForwardingHost& host, RaftListener* listener)
      : replicas_(replicas),
        clock_(clock),
        reply_timeout_ms_(reply_timeout_ms),
        host_(host),
        raft_listener_(listener) {}

  void receive(NodeId from, const ForwardedRequest& request);
  void serve_delayed_requests();
  // Starts or refuses a request that node `from` has forwarded. `rpc_kind` is set only for RPCs.
  void serve_incoming_request(NodeId from, const ForwardedRequest& request,
                              std::optional<EncodedMessageKind> rpc_kind,
                              std::uint64_t connection_id = 0);
  // Executes the remote reads that other nodes have sent to this leader.
  void run_remote_reads();
  void tick(std::uint64_t now_ms) {
    recent_outcomes_.tick(now_ms);
    for (auto& [node, replies] : unsent_replies_) {
      while (!replies.empty() && replies.front().deadline_ms <= now_ms) pop_unsent_reply(replies);
      send_unsent_replies(node, replies);
    }
  }
  [[nodiscard]] bool has_queued_remote_reads() const { return !remote_read_queues_.empty(); }
  [[nodiscard]] bool has_delayed_requests() const { return !delayed_requests_.empty(); }
  [[nodiscard]] RecentOutcomes& recent_outcomes() { return recent_outcomes_; }

  [[nodiscard]] static ForwardedReply make_reply(Index index, const Outcome& outcome) {
    ForwardedReply reply;
    reply.index = index;
    reply.outcome = static_cast<std::uint32_t>(outcome.kind);
    reply.integer = encode_integer_or_detail(outcome);
    reply.reply = outcome.reply;
    reply.reply += outcome.carried_replies;
    reply.was_slow = outcome.was_slow;
    reply.called_commands = outcome.called_commands;
    reply.carried_reply_bytes = outcome.carried_replies.size();
    return reply;
  }

 private:
  using SendResult = ForwardingHost::SendResult;

  // What a leader knows about the writes of one node to one group.
  struct WriteFence {
    std::uint64_t last_refused_id = 0;
    std::uint64_t last_queried_id = 0;

    // Returns whether the write would overtake a refused one, or was already reported as missing.
    [[nodiscard]] bool excludes(const ForwardedRequest& write) const {
      return (write.after_write_id != 0 &&
              last_refused_id - write.after_write_id < kMaxRequestIdDistance) ||
             last_queried_id - write.id < kMaxRequestIdDistance;
    }
  };
  // A request that another node has forwarded to this node. It is deleted once it is answered.
  struct IncomingRequest final : Waiter {
    IncomingRequest(LeaderService& owner, NodeId from, std::uint64_t id, GroupId group,
                    bool is_read)
        : owner(owner), from(from), id(id), group(group), is_read(is_read) {}
    void on_done(const Outcome& outcome) override { owner.reply_to_request(*this, outcome); }
    void on_read_allowed() override {
      if (queried_write_id != 0) return owner.reply_to_query(*this);
      rpc_kind ? owner.remote_read_queues_[{from, group}].waiting_reads.push_back(this)
               : owner.reply_with_read_index(*this);
    }
    void on_failed(Refusal refusal) override { owner.reply_to_request(*this, refusal); }
    [[nodiscard]] TraceHandle trace_handle() const override { return trace; }
    LeaderService& owner;
    NodeId from;
    std::uint64_t id;
    GroupId group;
    bool is_read;
    std::optional<EncodedMessageKind> rpc_kind;
    std::string body;                        // the payload of an RPC
    std::uint64_t deadline_ms = 0;           // when the sender of a remote read stops waiting
    std::uint64_t client_connection_id = 0;  // see RpcRequest::connection_id
    bool is_running_remote_read = false;
    std::uint64_t queried_write_id = 0;
    Index index;        // the log index of a write
    TraceHandle trace;  // set if the sender has requested a trace
  };
  struct IncomingRequestId {
    NodeId from;
    GroupId group;
    std::uint64_t id;
    friend auto operator<=>(const IncomingRequestId&, const IncomingRequestId&) = default;
  };
  // The queued and running reads that one other node has forwarded for one group.
  struct RemoteReadQueue {
    std::deque<IncomingRequest*> waiting_reads;
    std::vector<const IncomingRequest*> running_reads;

    // Returns whether `read` has to wait for a running read of the same connection.
    [[nodiscard]] bool must_wait_for_running_read(const IncomingRequest& read) const {
      return read.client_connection_id != 0 &&
             std::ranges::any_of(running_reads, [&](const IncomingRequest* running_read) {
               return running_read->client_connection_id == read.client_connection_id;
             });
    }
  };
  // A forwarded request that waits for room in the leader's log.
  struct DelayedRequest {
    NodeId from;
    ForwardedRequest request;
    std::uint64_t deadline_ms;

    [[nodiscard]] std::size_t size_bytes() const {
      return sizeof(DelayedRequest) + request.operation.size();
    }
  };
  // A reply that waits for room on the link to its node.
  struct UnsentReply {
    std::optional<EncodedMessageKind> rpc_kind;
    ForwardedReply reply;
    std::uint64_t deadline_ms;
  };
  using IncomingRequestMap = std::map<IncomingRequestId, std::unique_ptr<IncomingRequest>>;

  [[nodiscard]] const raft::Raft& raft_of(GroupId group) const {
    return replicas_.at(group)->raft();
  }
  void reply_to_query(IncomingRequest& query);
  // Returns the log index of the last unanswered write that node `up_to_id.from` has forwarded
  // for `up_to_id.group`. Ignores writes with ids above `up_to_id.id`. Returns 0 if there is
  // no such write.
  [[nodiscard]] Index last_incoming_write_index(const IncomingRequestId& up_to_id) const {
    for (auto position = incoming_writes_.upper_bound(up_to_id);
         position != incoming_writes_.begin();) {
      const auto& [key, incoming] = *--position;
      if (key.from != up_to_id.from || key.group != up_to_id.group) break;
      // Skip writes that wait for key locks: they have no log index yet.
      if (incoming->index != Index{}) return incoming->index;
    }
    return {};
  }
  SendResult try_send(NodeId to, std::optional<EncodedMessageKind> rpc_kind, ForwardedReply reply) {
    if (!rpc_kind) return host_.send_forwarding_message(to, std::move(reply));
    return host_.send_rpc(
        to, {rpc_kind == EncodedMessageKind::kRemoteRead ? EncodedMessageKind::kRemoteReply
                                                         : EncodedMessageKind::kBackupReply,
             protobuf::encode<proto::RpcReply>(RpcReply{reply.id, reply.refusal, reply.reply})});
  }
  void send_unsent_replies(NodeId to, std::deque<UnsentReply>& replies) {
    while (!replies.empty()) {
      UnsentReply& oldest = replies.front();
      const SendResult result = try_send(to, oldest.rpc_kind, oldest.reply);
      if (result == SendResult::kNotSent) return;
      if (result == SendResult::kQueued) {
        pop_unsent_reply(replies);
      } else {
        unsent_reply_bytes_ -= oldest.reply.reply.size();
        oldest.reply = {oldest.reply.id, static_cast<std::uint32_t>(Refusal::kReplyTooLarge), {}};
      }
    }
  }
  void pop_unsent_reply(std::deque<UnsentReply>& replies) {
    unsent_reply_bytes_ -= replies.front().reply.reply.size();
    replies.pop_front();
  }
  // Sends `reply` after the unsent replies to the same node.
  void send_reply(NodeId to, std::optional<EncodedMessageKind> rpc_kind, ForwardedReply reply,
                  bool is_only_copy = false);
  void send_refusal(NodeId to, std::optional<EncodedMessageKind> rpc_kind, std::uint64_t id,
                    Refusal refusal) {
    send_reply(to, rpc_kind, {id, static_cast<std::uint32_t>(refusal), {}});
  }
  // Sends `outcome` to the node that has forwarded the request `incoming`.
  void reply_to_request(IncomingRequest& incoming, const Outcome& outcome) {
    finish_incoming_request(incoming, make_reply(incoming.index, outcome));
  }
  void reply_to_request(IncomingRequest& incoming, Refusal refusal) {
    if (!incoming.is_read) note_refused_write(incoming.from, incoming.group, incoming.id);
    ForwardedReply reply;
    reply.refusal = static_cast<std::uint32_t>(refusal);
    finish_incoming_request(incoming, std::move(reply));
  }
  void note_refused_write(NodeId from, GroupId group, std::uint64_t id) {
    if (replicas_.contains(group)) raise_id(write_fences_[{from, group}].last_refused_id, id);
  }
  // Sets `highest_id` to `id`, unless that is an earlier id of the same process.
  static void raise_id(std::uint64_t& highest_id, std::uint64_t id) {
    if (highest_id - id >= kMaxRequestIdDistance) highest_id = id;
  }
  // Replies with the index that the follower must apply before it serves the read. Also sends the
  // commit index at once, so that the follower need not wait for the next heartbeat.
  void reply_with_read_index(IncomingRequest& incoming) {
    Replica& replica = *replicas_.at(incoming.group);
    ForwardedReply reply;
    reply.index = replica.raft().last_applied();
    replica.send_commit_index(incoming.from);
    reply.slow_entry_index = replica.last_applied_slow_entry_index();
    reply.time_ms = host_.leader_clock_ms(incoming.group);
    finish_incoming_request(incoming, std::move(reply));
  }
  // Sends `reply` and deletes `incoming`.
  void finish_incoming_request(IncomingRequest& incoming, ForwardedReply reply) {
    const IncomingRequestId request_key{incoming.from, incoming.group, incoming.id};
    if (incoming.trace)
      reply.spans =
          raft_listener_->end_forwarded_trace(incoming.trace, incoming.group, incoming.index);
    const std::optional<EncodedMessageKind> rpc_kind = incoming.rpc_kind;
    const bool is_only_copy =
        !incoming.is_read && !raft_of(incoming.group).configuration().has(incoming.from);
    if (incoming.is_running_remote_read)
      std::erase(remote_read_queues_[{request_key.from, request_key.group}].running_reads,
                 &incoming);
    (incoming.is_read ? incoming_reads_ : incoming_writes_)
        .erase(request_key);  // this deletes `incoming`
    --incoming_request_counts_[{request_key.from, request_key.group}];
    reply.id = request_key.id;
    send_reply(request_key.from, rpc_kind, std::move(reply), is_only_copy);
  }

  const std::map<GroupId, Replica*>& replicas_;
  const Clock& clock_;
  const std::uint64_t& reply_timeout_ms_;
  ForwardingHost& host_;
  RaftListener* const raft_listener_;
  // The unanswered writes and reads that other nodes have forwarded to this node.
  IncomingRequestMap incoming_writes_;
  IncomingRequestMap incoming_reads_;
  std::map<std::pair<NodeId, GroupId>, WriteFence> write_fences_;
  RecentOutcomes recent_outcomes_;
  std::map<std::pair<NodeId, GroupId>, std::size_t> incoming_request_counts_;
  std::map<std::pair<NodeId, GroupId>, RemoteReadQueue> remote_read_queues_;
  std::map<NodeId, std::deque<UnsentReply>> unsent_replies_;
  std::size_t unsent_reply_bytes_ = 0;
  // Requests that wait for room in the log; empty queues are erased.
  std::map<GroupId, std::deque<DelayedRequest>> delayed_requests_;
  std::size_t delayed_request_bytes_ = 0;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline void LeaderService::send_reply(NodeId to, std::optional<EncodedMessageKind> rpc_kind,
                                      ForwardedReply reply, bool is_only_copy) {
  constexpr std::size_t kMaxUnsentReplyBytes = 256;
  const std::uint64_t id = reply.id;
  const std::size_t size_bytes = reply.reply.size() + reply.called_commands.size();
  const bool may_wait =
      size_bytes <= kMaxUnsentReplyBytes ||
      (is_only_copy && unsent_reply_bytes_ + size_bytes <= host_.max_unsent_reply_bytes());
  ForwardedReply substitute =
      may_wait ? reply
               : ForwardedReply{id, static_cast<std::uint32_t>(Refusal::kOutcomeUnknown), {}};
  std::deque<UnsentReply>& unsent = unsent_replies_[to];
  send_unsent_replies(to, unsent);
  const SendResult result =
      unsent.empty() ? try_send(to, rpc_kind, std::move(reply)) : SendResult::kNotSent;
  if (result == SendResult::kTooLarge) send_refusal(to, rpc_kind, id, Refusal::kReplyTooLarge);
  if (result != SendResult::kNotSent) return;
  unsent_reply_bytes_ += substitute.reply.size();
  unsent.push_back({rpc_kind, std::move(substitute), clock_.now_ms() + reply_timeout_ms_});
}

// The leader has now applied all entries that it had when the query arrived.
inline void LeaderService::reply_to_query(IncomingRequest& query) {
  if (const auto* kept = recent_outcomes_.find(query.group, query.from, query.queried_write_id))
    return finish_incoming_request(query, make_reply(kept->index, kept->outcome));
  const Replica& replica = *replicas_.at(query.group);
  ForwardedReply reply;
  reply.lacks_outcome = true;
  reply.index = replica.raft().last_applied();
  reply.outcomes_known_after = std::max(
      replica.outcomes_known_after(), recent_outcomes_.last_dropped_index(query.group, query.from));
  finish_incoming_request(query, std::move(reply));
}

// Serves a forwarded request, or queues it while the log is full. A read that must see an earlier
// write uses the same queue, so that the read can't overtake the write.
inline void LeaderService::receive(NodeId from, const ForwardedRequest& request) {
  const bool must_keep_order = !request.operation.empty() || request.after_write_id != 0;
  const bool is_log_full =
      replicas_.contains(request.group) && raft_of(request.group).log_is_full();
  if (!must_keep_order || (!is_log_full && !delayed_requests_.contains(request.group)))
    return serve_incoming_request(from, request, std::nullopt);
  std::deque<DelayedRequest>& queue = delayed_requests_[request.group];
  queue.push_back({from, request, clock_.now_ms() + reply_timeout_ms_ / 2});
  delayed_request_bytes_ += queue.back().size_bytes();
}

inline void LeaderService::serve_delayed_requests() {
  for (auto& [group, queue] : delayed_requests_) {
    for (; !queue.empty(); queue.pop_front()) {
      const DelayedRequest& oldest_request = queue.front();
      const bool can_keep_waiting = clock_.now_ms() < oldest_request.deadline_ms &&
                                    delayed_request_bytes_ <= kMaxDelayedRequestBytes &&
                                    host_.accepts_forwarded_requests();
      if (can_keep_waiting && raft_of(group).log_is_full()) break;
      delayed_request_bytes_ -= oldest_request.size_bytes();
      serve_incoming_request(oldest_request.from, oldest_request.request, std::nullopt);
    }
  }
  std::erase_if(delayed_requests_, [](const auto& entry) { return entry.second.empty(); });
}

inline void LeaderService::serve_incoming_request(NodeId from, const ForwardedRequest& request,
                                                  std::optional<EncodedMessageKind> rpc_kind,
                                                  std::uint64_t connection_id) {
  const IncomingRequestId request_key{from, request.group, request.id};
  const bool is_read = request.operation.empty() || rpc_kind;
  const bool is_backup_request = rpc_kind == EncodedMessageKind::kBackupRequest;
  IncomingRequestMap& incoming_requests = is_read ? incoming_reads_ : incoming_writes_;
  const bool is_in_current_term =
      replicas_.contains(request.group) && request.term == raft_of(request.group).current_term();
  const bool can_serve = (is_in_current_term || is_backup_request) &&
                         host_.accepts_forwarded_requests() &&
                         !incoming_requests.contains(request_key);
  const auto refuse = [&](Refusal refusal) {
    if (!is_read) note_refused_write(from, request.group, request.id);
    send_refusal(from, rpc_kind, request.id, refusal);
  };
  if (!can_serve || (!is_read && write_fences_[{from, request.group}].excludes(request)))
    return refuse(Refusal::kNotLeader);
  // A write that this node still works on may not be in the log yet. It will get its own reply.
  if (request.asks_for_outcome &&
      incoming_writes_.contains({from, request.group, request.after_write_id}))
    return refuse(Refusal::kBusy);
  std::size_t& request_count = incoming_request_counts_[{from, request.group}];
  if (request_count >= kMaxPendingRequests) return refuse(Refusal::kBusy);
  ++request_count;
  IncomingRequest& incoming = *(incoming_requests[request_key] = std::make_unique<IncomingRequest>(
                                    *this, from, request.id, request.group, is_read));
  if (request.trace_threshold_us != 0 && raft_listener_ != nullptr) {
    incoming.trace = raft_listener_->begin_forwarded_trace(request.trace_threshold_us);
  }
  if (!is_read) {
    const Index index = host_.propose_forwarded_write(request.group, request.operation, incoming);
    // The write is not found if it was already answered.
    const auto found = incoming_writes_.find(request_key);
    if (found != incoming_writes_.end()) found->second->index = index;
    return;
  }
  incoming.rpc_kind = rpc_kind;
  if (is_backup_request)
    return host_.serve_rpc(*rpc_kind, request.group, request.operation, incoming);
  incoming.body = request.operation;
  incoming.client_connection_id = connection_id;
  incoming.deadline_ms = clock_.now_ms() + reply_timeout_ms_;
  Replica& replica = *replicas_.at(request.group);
  if (request.asks_for_outcome) {
    incoming.queried_write_id = request.after_write_id;
    raise_id(write_fences_[{from, request.group}].last_queried_id, request.after_write_id);
    return replica.start_linearizable_read(replica.raft().log().last_index(), incoming);
  }
  const Index preceding_write_index =
      request.after_write_id == 0
          ? Index{}
          : last_incoming_write_index({from, request.group, request.after_write_id});
  if (replica.can_read_now(preceding_write_index)) return incoming.on_read_allowed();
  replica.start_linearizable_read(preceding_write_index, incoming);
}

// Executes queued remote reads, a few at a time. Pauses while the send queue to the requesting node
// is full. Otherwise unsent replies could exhaust memory: a reply may be a million times as large
// as its request.
inline void LeaderService::run_remote_reads() {
  constexpr std::size_t kMaxRunningReads = 4;  // concurrent reads per requesting node and group
  for (auto& [key, read_queue] : remote_read_queues_) {
    for (std::size_t queue_index = 0; queue_index < read_queue.waiting_reads.size();) {
      IncomingRequest& incoming = *read_queue.waiting_reads[queue_index];
      if (read_queue.must_wait_for_running_read(incoming)) {
        ++queue_index;
        continue;
      }
      if (read_queue.running_reads.size() == kMaxRunningReads ||
          !host_.has_room_for_reply(key.first))
        break;
      read_queue.waiting_reads.erase(read_queue.waiting_reads.begin() +
                                     static_cast<std::ptrdiff_t>(queue_index));
      incoming.is_running_remote_read = true;
      read_queue.running_reads.push_back(&incoming);
      clock_.now_ms() > incoming.deadline_ms
          ? incoming.on_failed(Refusal::kTimeout)
          : host_.serve_rpc(EncodedMessageKind::kRemoteRead, incoming.group,
                            std::exchange(incoming.body, {}), incoming);
    }
  }
  std::erase_if(remote_read_queues_, [](const auto& entry) {
    return entry.second.waiting_reads.empty() && entry.second.running_reads.empty();
  });
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_FORWARDING_LEADER_SERVICE_HPP
