// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/forwarding.hpp - a follower sends client requests to the leader.
//
//   follower                     peer channel                       leader
//
//   forward_write() ──────────── ForwardedRequest{id, operation} ─> adds a timestamp, then proposes
//   waiter.on_done() <────────── ForwardedReply{id, outcome} ────── applies the write and replies
//
//   request_read_index() ─────── ForwardedRequest{id, write id} ──> confirms leadership (ReadIndex)
//   waiter.on_read_allowed() <── ForwardedReply{id, index, time} ── replies with its applied index
//   once `index` is applied
//
//   forward_read_to_leader() ─── RpcRequest{id, body} ────────────> confirms leadership (ReadIndex)
//   waiter.on_done() <────────── RpcReply{id, body} ─────────────── executes the read and replies
//
// request_read_index() batches the reads of one loop iteration. forward_read_to_leader() is for a
// node that has no replica of the group. Such a read is called a remote read.
//
// A write is "in doubt" if its leader is replaced, or its stream breaks. If its log entry names its
// origin (since 1.2), the node finds out what happened:
//
//   this node applies the entry, or the leader has kept its outcome    on_done()
//   this node applies an entry of a later term, but not the write      kNotLeader: send it again
//   the leader confirms that the write is not in its log               kNotLeader
//   a snapshot hides the answer, or no leader appears in time          kOutcomeUnknown
//
// Guarantees: Requests of one node arrive in order or are lost, and are never sent twice. A leader
//             accepts only requests that were sent to it in its current term. A write that fails
//             with kOutcomeUnknown or kTimeout may have been applied. A
//             write that was refused or never sent was not applied. A read sees the answered
//             writes of its connection. A leader executes the remote reads of one
//             connection and group one at a time, so their replies are in the order of execution.
// Bounds:     For each group, a node has at most kMaxPendingRequests requests in flight. Together
//             they hold up to about kMaxPendingSizeBytes. A leader accepts kMaxPendingRequests
//             from each other node. Further requests are refused with kBusy. To avoid that, the
//             owner holds back writes while should_delay_writes() is true.
// Threads:    the loop.
// Needs:      cluster/replica.hpp, format/records.hpp. The owner sends the messages (Host).
#ifndef SESHAT_CLUSTER_FORWARDING_HPP
#define SESHAT_CLUSTER_FORWARDING_HPP

#include <algorithm>
#include <compare>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "seshat/cluster/forwarding/leader_service.hpp"
#include "seshat/cluster/replica.hpp"
#include "seshat/format/protobuf.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

// Forwards client requests from a follower to the leader, and serves them on the leader.
class RequestForwarder {
 public:
  static constexpr std::size_t kMaxPendingRequests = LeaderService::kMaxPendingRequests;
  static constexpr std::size_t kMaxPendingSizeBytes = 64U << 20;
  // A request's timeout grows by 1 ms for every kMinTransferBytesPerMs bytes of its size.
  static constexpr std::size_t kMinTransferBytesPerMs = 4'000;
  // After learning of a new leader, a follower waits this long for replies from the old leader. A
  // deposed leader still answers the requests that it has received.
  static constexpr std::uint64_t kOldLeaderReplyTimeoutMs = 500;

  using Host = ForwardingHost;
  using SendResult = Host::SendResult;

  // Creates the forwarder for `replicas`. `timeout_ms` is how long to wait for a reply.
  // `initial_request_id` should be random, so that request ids are not reused after a restart.
  // `listener` may be null.
  RequestForwarder(std::map<GroupId, Replica*> replicas, const Clock& clock,
                   std::uint64_t timeout_ms, std::uint64_t initial_request_id, Host& host,
                   RaftListener* listener = nullptr)
      : replicas_(std::move(replicas)),
        clock_(clock),
        reply_timeout_ms_(timeout_ms),
        last_request_id_(initial_request_id),
        host_(host),
        raft_listener_(listener) {}
  RequestForwarder(const RequestForwarder&) = delete;
  RequestForwarder& operator=(const RequestForwarder&) = delete;

  // Registers this node's replica of a group.
  void add_replica(Replica& replica) {
    replicas_[replica.group()] = &replica;
    replica.set_origin_handler(
        std::bind_front(&RequestForwarder::keep_outcome, this, replica.group()));
  }

  // ---- on the follower
  // Forwards a write to the leader. Returns a request id, for reads that must see this write. If
  // the write is refused, calls waiter.on_failed() and returns 0. `has_origin` says that the
  // operation contains the result of next_write_origin().
  std::uint64_t forward_write(GroupId group, std::string operation, Waiter& waiter,
                              OperationType operation_type = OperationType::kCommand,
                              bool has_origin = false);
  [[nodiscard]] WriteOrigin next_write_origin(GroupId group) const {
    const std::uint64_t id = last_request_id_ + 1;
    const std::uint64_t oldest_id =
        in_flight_write_ids_.empty() ? id : *in_flight_write_ids_.begin();
    return {raft_of(group).id(), id, host_.find_remote_leadership(group) ? id - oldest_id + 1 : 0};
  }
  // Returns how many writes have ever been in doubt.
  [[nodiscard]] std::uint64_t interruption_count() const { return interruption_count_; }
  [[nodiscard]] bool has_writes_in_doubt() const { return !doubts_.empty(); }
  // Call it in each iteration of the event loop while has_writes_in_doubt().
  void resolve_writes_in_doubt() {
    for (auto position = doubts_.begin(); position != doubts_.end();) {
      const std::uint64_t id = position->first;
      resolve(id, position->second);
      position = doubts_.upper_bound(id);
    }
  }
  // Calls waiter.on_read_allowed() when the local replica is current enough for a linearizable
  // read. If the read must see an earlier write, pass the result of forward_write() as
  // `after_write_id`. Otherwise pass 0.
  void request_read_index(GroupId group, std::uint64_t after_write_id, Waiter& waiter) {
    const bool follows_in_flight_write = has_write_in_flight(after_write_id);
    ReadBatch& batch = unsent_read_batches_[{group, follows_in_flight_write}];
    if (follows_in_flight_write)
      batch.after_write_id = std::max(batch.after_write_id, after_write_id);
    batch.read_waiters.push_back(&waiter);
  }
  // Sends a read to the leader for execution. It may overtake writes that are still unanswered.
  void forward_read_to_leader(GroupId group, std::uint64_t after_write_id, const std::string& body,
                              Waiter& waiter) {
    const Leadership leadership = leadership_of(group);
    if (leadership.leader == NodeId{}) return waiter.on_failed(refusal_for_unknown_leader(group));
    start_rpc(leadership.leader, EncodedMessageKind::kRemoteRead,
              {0, group, body, after_write_id, leadership.term, waiter.connection_id()},
              reply_timeout_ms_, waiter);
  }
  // Sets how long a forwarded request normally waits for the leader's reply.
  void set_reply_timeout_ms(std::uint64_t timeout_ms) { reply_timeout_ms_ = timeout_ms; }
  // Sets the longer timeout that applies while the leader is slow but still sends heartbeats.
  // Clients that are connected directly to the leader have the same timeout.
  void set_slow_leader_timeout_ms(std::uint64_t timeout_ms) {
    slow_leader_timeout_ms_ = timeout_ms;
  }
  void send_backup_request(NodeId node, std::string_view body, std::uint64_t timeout_ms,
                           Waiter& waiter) {
    start_rpc(node, EncodedMessageKind::kBackupRequest, {0, {}, body, 0, {}}, timeout_ms, waiter);
  }
  // Returns the latest clock reading received from the current leader, or 0 if there is none.
  [[nodiscard]] std::uint64_t last_seen_leader_clock_ms(GroupId group) const {
    const auto found = last_seen_leader_clock_ms_.find(group);
    return found == last_seen_leader_clock_ms_.end() ? 0 : found->second;
  }
  // Returns whether a write with an id up to `up_to_id` is still unanswered.
  [[nodiscard]] bool has_write_in_flight(std::uint64_t up_to_id) const {
    return !in_flight_write_ids_.empty() && *in_flight_write_ids_.begin() <= up_to_id;
  }
  // Returns the highest log index among the forwarded writes that the leader has answered. Once
  // this node has applied that index, its state includes all answered writes.
  [[nodiscard]] Index last_answered_write_index(GroupId group) const {
    const auto found = last_answered_write_index_.find(group);
    return found == last_answered_write_index_.end() ? Index{} : found->second;
  }
  // Returns whether further writes should wait because too many requests are in flight. The count
  // limit is far below kMaxPendingRequests on purpose. If the leader is lost, all requests in
  // flight fail at once, and failing very many would stall the event loop.
  [[nodiscard]] bool should_delay_writes(GroupId group) const {
    const auto in_flight = in_flight_totals_.find(group);
    return in_flight != in_flight_totals_.end() &&
           (in_flight->second.count >= kMaxPendingRequests / 16 ||
            in_flight->second.size_bytes >= kMaxPendingSizeBytes);
  }
  [[nodiscard]] bool has_queued_remote_reads() const {
    return leader_service_.has_queued_remote_reads();
  }
  [[nodiscard]] bool has_delayed_requests() const { return leader_service_.has_delayed_requests(); }
  // Returns the number of this node's requests that have no answer yet.
  [[nodiscard]] std::size_t pending_request_count() const {
    return sent_requests_.size() + unsent_read_batches_.size();
  }

  // ---- events
  void receive(NodeId from, const ForwardedRequest& request) {
    leader_service_.receive(from, request);
  }
  // Serves the requests that have waited for room in the log. Call it before
  // Replica::process_ready().
  void serve_delayed_requests() { leader_service_.serve_delayed_requests(); }
  void receive(NodeId from, ForwardedReply reply) {
    const auto found = sent_requests_.find(reply.id);
    if (found == sent_requests_.end() || found->second.to != from)
      return;  // the request has timed out
    if (found->second.has_origin &&
        reply.refusal == static_cast<std::uint32_t>(Refusal::kOutcomeUnknown))
      return begin_doubt(reply.id, found->second);
    auto extracted_request = take_sent_request(found);
    complete_sent_request(extracted_request.mapped(), reply);
  }
  // Handles a request or reply of an RPC.
  void receive(NodeId from, const EncodedMessage& message);
  // Ends the requests in flight to `peer`. Call it when a stream to or from the peer breaks.
  void on_peer_down(NodeId peer) {
    for (auto& [id, request] : sent_requests_) {
      if (request.to == peer && request.has_origin) begin_doubt(id, request);
    }
    fail_requests_if(
        [&](const SentRequest& request) { return request.to == peer && !request.has_origin; },
        Refusal::kOutcomeUnknown);
  }
  void on_leadership_changed(GroupId group);
  // Fails the forwarded requests that have timed out.
  void tick();
  // Sends the reads that were batched in this loop iteration, and executes the remote reads of
  // other nodes.
  void process_queued_reads() {
    for (auto& [key, batch] : std::exchange(unsent_read_batches_, {})) {
      send_read_batch(key.first, std::move(batch));
    }
    if (has_queued_remote_reads()) leader_service_.run_remote_reads();
  }
  // Fails all waiting requests. Call it when this node has failed or is stopping.
  void fail_all_requests(Refusal unsent_read_refusal = Refusal::kDiskFailed) {
    fail_requests_if([](const SentRequest&) { return true; }, Refusal::kOutcomeUnknown);
    for (auto& [key, batch] : std::exchange(unsent_read_batches_, {})) {
      for (Waiter* read_waiter : batch.read_waiters) read_waiter->on_failed(unsent_read_refusal);
    }
  }

 private:
  // A request that this node has forwarded, and whose reply has not arrived yet.
  struct SentRequest {
    NodeId to;
    GroupId group;
    Term term;
    std::uint64_t deadline_ms = 0;
    std::size_t size_bytes = 0;
    bool is_leader_replaced = false;  // there is a new leader, so the deadline is shorter
    bool is_rpc = false;              // the request is a remote read or a backup request
    OperationType operation_type = OperationType::kCommand;  // set only for a write
    Waiter* waiter = nullptr;                                // the waiter of a write or an RPC
    std::vector<Waiter*> read_waiters{};                     // the waiters of a batch of reads
    std::uint64_t queried_write_id = 0;  // set if the request asks for the outcome of that write
    // For a write whose log entry names this node
    bool has_origin = false;
    bool is_kept_by_replicas = false;                 // see cluster/forwarding/recent_outcomes.hpp
    Index earlier_commit_index = {};                  // its entry can only come after this one
    std::unique_ptr<AppliedOutcome> local_outcome{};  // set once this node has applied it
  };
  // The state of a write that is in doubt.
  struct Doubt {
    std::uint64_t deadline_ms;
    std::uint64_t had_leader_at_ms;
    std::uint64_t query_id = 0;
    std::uint64_t next_query_at_ms = 0;
    Index last_possible_index = {};  // from the leader's answer; 0: no answer yet
  };
  using SentRequestMap = std::map<std::uint64_t, SentRequest>;
  // Reads of one group that are sent to the leader as one request. Reads that follow an unanswered
  // write get a separate batch, because the leader must wait for that write first.
  struct ReadBatch {
    std::uint64_t after_write_id = 0;  // the id of the last forwarded write that the reads must see
    std::vector<Waiter*> read_waiters;
  };
  // The number and total size of a group's forwarded requests that await a reply.
  struct InFlightTotals {
    std::size_t count = 0;
    std::size_t size_bytes = 0;
  };

  [[nodiscard]] const raft::Raft& raft_of(GroupId group) const {
    return replicas_.at(group)->raft();
  }
  [[nodiscard]] Leadership leadership_of(GroupId group) const {
    const auto remote_leadership = host_.find_remote_leadership(group);
    return remote_leadership ? *remote_leadership : replicas_.at(group)->leadership();
  }
  // Returns whether an overdue request should keep waiting, because its leader is slow but alive.
  [[nodiscard]] bool should_wait_for_slow_leader(const SentRequest& request,
                                                 std::uint64_t now_ms) const {
    if (request.is_leader_replaced || !replicas_.contains(request.group) ||
        now_ms + reply_timeout_ms_ >= request.deadline_ms + slow_leader_timeout_ms_)
      return false;
    return host_.find_remote_leadership(request.group) ||
           raft_of(request.group).election_elapsed_ms(now_ms) < reply_timeout_ms_;
  }
  [[nodiscard]] bool has_active_listener() const {
    return raft_listener_ != nullptr && raft_listener_->is_listening;
  }
  // Reports a request event to the listener. `trace_spans` are the spans that the leader sent, if
  // any. Call it only if has_active_listener().
  void report_request_event(RequestEvent::Kind kind, GroupId group, const Waiter& waiter,
                            const std::vector<TraceSpan>* trace_spans = nullptr) const {
    raft_listener_->on_request_event({kind, waiter.trace_handle().id, group, 0, trace_spans});
  }
  // Records the leader's reply in the traces of the requests that waited for it.
  void trace_leader_reply(const SentRequest& request, const ForwardedReply& reply) const {
    using Kind = RequestEvent::Kind;
    for (const Waiter* read_waiter : request.read_waiters) {
      report_request_event(Kind::kLeaderAnswered, request.group, *read_waiter, &reply.spans);
    }
    if (request.waiter == nullptr) return;
    report_request_event(Kind::kLeaderAnswered, request.group, *request.waiter, &reply.spans);
    report_request_event(Kind::kReply, request.group, *request.waiter);
  }
  // Returns the lowest trace threshold among `waiters`, or 0 if no waiter is traced. The leader
  // sends spans back only for a request that takes at least that many microseconds.
  [[nodiscard]] std::uint32_t lowest_trace_threshold_us(const std::vector<Waiter*>& waiters) const {
    std::uint32_t lowest_threshold_us = 0;
    for (const Waiter* waiter : waiters) {
      const TraceHandle handle = waiter->trace_handle();
      if (handle)
        lowest_threshold_us = lowest_threshold_us == 0
                                  ? handle.min_duration_us
                                  : std::min(lowest_threshold_us, handle.min_duration_us);
    }
    return lowest_threshold_us;
  }
  // Registers a request to the node `to` as in flight, and sets its deadline.
  SentRequest& track_sent_request(std::uint64_t id, GroupId group, NodeId to, Term term,
                                  std::size_t size_bytes = 0) {
    InFlightTotals& in_flight = in_flight_totals_[group];
    in_flight = {in_flight.count + 1, in_flight.size_bytes + size_bytes};
    // A large request gets extra time to cross the network and to be written to two disks.
    const std::uint64_t deadline_ms =
        clock_.now_ms() + reply_timeout_ms_ + size_bytes / kMinTransferBytesPerMs;
    return sent_requests_[id] = {to, group, term, deadline_ms, size_bytes};
  }
  // ---- writes in doubt
  void keep_outcome(GroupId group, Index index, const Outcome& outcome);
  void complete_with_local_outcome(SentRequestMap::iterator write) {
    const AppliedOutcome& applied = *write->second.local_outcome;
    ForwardedReply reply = LeaderService::make_reply(applied.index, applied.outcome);
    complete_sent_request(take_sent_request(write).mapped(), reply);
  }
  void begin_doubt(std::uint64_t id, SentRequest& write);
  void resolve(std::uint64_t id, Doubt& doubt);
  void send_query(std::uint64_t id, Doubt& doubt, const Leadership& leadership);
  void on_query_answered(std::uint64_t id, ForwardedReply& reply);
  // Ends a write that is not among the entries after `outcomes_known_after`.
  void end_as_missing(std::uint64_t id, Index outcomes_known_after) {
    const auto write = take_sent_request(sent_requests_.find(id));
    const bool is_certain = outcomes_known_after <= write.mapped().earlier_commit_index;
    write.mapped().waiter->on_failed(is_certain ? Refusal::kNotLeader : Refusal::kOutcomeUnknown);
  }

  // Asks the group's leader for the read index of a batch of reads.
  void send_read_batch(GroupId group, ReadBatch batch);
  void start_rpc(NodeId to, EncodedMessageKind kind, RpcRequest request, std::uint64_t timeout_ms,
                 Waiter& waiter);
  void complete_sent_request(SentRequest& request, ForwardedReply& reply);
  // Fails the waiters of `request`. A write fails with `write_refusal`, and a batch of reads with
  // `read_refusal`. An RPC counts as a read, except that it fails with `write_refusal` if that is
  // kReplyTooLarge or kRetry.
  static void fail_waiters(SentRequest& request, Refusal write_refusal, Refusal read_refusal) {
    if (request.is_rpc && write_refusal != Refusal::kReplyTooLarge &&
        write_refusal != Refusal::kRetry)
      write_refusal = read_refusal;
    if (request.waiter != nullptr) return request.waiter->on_failed(write_refusal);
    for (Waiter* read_waiter : request.read_waiters) read_waiter->on_failed(read_refusal);
  }
  // Returns why a request is refused while `group` has no known leader.
  [[nodiscard]] Refusal refusal_for_unknown_leader(GroupId group) const {
    // A backup request belongs to no Raft group, so there may be no replica for `group`.
    if (!replicas_.contains(group)) return Refusal::kNotLeader;
    return leadership_of(group).lacks_quorum ? Refusal::kNoQuorum : Refusal::kNotLeader;
  }
  template <class Predicate>
  void fail_requests_if(Predicate should_fail, Refusal write_refusal);
  [[nodiscard]] SentRequestMap::node_type take_sent_request(SentRequestMap::iterator position) {
    InFlightTotals& in_flight = in_flight_totals_[position->second.group];
    in_flight = {in_flight.count - 1, in_flight.size_bytes - position->second.size_bytes};
    in_flight_write_ids_.erase(position->first);
    if (!doubts_.empty()) doubts_.erase(position->first);
    return sent_requests_.extract(position);
  }

  std::map<GroupId, Replica*> replicas_;
  const Clock& clock_;
  std::uint64_t reply_timeout_ms_;
  std::uint64_t slow_leader_timeout_ms_ = 0;
  std::uint64_t last_request_id_;
  Host& host_;
  RaftListener* const raft_listener_;

  // This node's requests in flight, by id. Ids increase in the order of sending.
  SentRequestMap sent_requests_;
  std::set<std::uint64_t> in_flight_write_ids_;  // ids of the writes in sent_requests_
  std::map<GroupId, InFlightTotals> in_flight_totals_;
  std::map<std::uint64_t, Doubt> doubts_;  // by the id of the write
  std::uint64_t interruption_count_ = 0;
  // The reads that were not sent to the leader yet. The map's key is the group, and whether the
  // reads must see a write that is still in flight.
  std::map<std::pair<GroupId, bool>, ReadBatch> unsent_read_batches_;
  // The latest clock reading received from each group's current leader.
  std::map<GroupId, std::uint64_t> last_seen_leader_clock_ms_;
  std::map<GroupId, Index> last_answered_write_index_;

  LeaderService leader_service_{replicas_, clock_, reply_timeout_ms_, host_, raft_listener_};
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- The follower -------------------------------------------------------------------------------

inline std::uint64_t RequestForwarder::forward_write(GroupId group, std::string operation,
                                                     Waiter& waiter, OperationType operation_type,
                                                     bool has_origin) {
  const auto [leader, term, lacks_quorum] = leadership_of(group);
  const std::size_t size_bytes = operation.size();
  const auto refuse = [&](Refusal refusal) {
    waiter.on_failed(refusal);
    return std::uint64_t{0};
  };
  if (leader == NodeId{}) return refuse(refusal_for_unknown_leader(group));
  const InFlightTotals& in_flight = in_flight_totals_[group];
  if (in_flight.count >= kMaxPendingRequests || in_flight.size_bytes >= kMaxPendingSizeBytes)
    return refuse(Refusal::kBusy);
  const std::uint64_t id = ++last_request_id_;
  ForwardedRequest request{id, group, std::move(operation), 0, term};
  if (const std::uint64_t previous_id = waiter.previous_forwarded_write_id();
      in_flight_write_ids_.contains(previous_id))
    request.after_write_id = previous_id;
  if (has_active_listener()) request.trace_threshold_us = lowest_trace_threshold_us({&waiter});
  switch (host_.send_forwarding_message(leader, std::move(request))) {
    case SendResult::kNotSent:
      return refuse(Refusal::kNotLeader);
    case SendResult::kTooLarge:
      return refuse(Refusal::kRequestTooLarge);
    case SendResult::kQueued:
      break;
  }
  if (has_active_listener()) report_request_event(RequestEvent::Kind::kForward, group, waiter);
  in_flight_write_ids_.insert(id);
  SentRequest& sent_request = track_sent_request(id, group, leader, term, size_bytes);
  sent_request.waiter = &waiter;
  sent_request.operation_type = operation_type;
  sent_request.has_origin = has_origin;
  sent_request.is_kept_by_replicas = host_.find_remote_leadership(group).has_value();
  sent_request.earlier_commit_index =
      std::max(last_answered_write_index(group), sent_request.is_kept_by_replicas
                                                     ? host_.reported_commit_index(group)
                                                     : raft_of(group).commit_index());
  return id;
}

inline void RequestForwarder::send_read_batch(GroupId group, ReadBatch batch) {
  const auto refuse = [&](Refusal refusal) {
    for (Waiter* read_waiter : batch.read_waiters) read_waiter->on_failed(refusal);
  };
  if (raft_of(group).is_leader()) {  // this node became the leader after the reads were queued
    for (Waiter* read_waiter : batch.read_waiters)
      replicas_.at(group)->start_linearizable_read({}, *read_waiter);
    return;
  }
  // This node's replica may have moved away after the reads were queued.
  if (host_.find_remote_leadership(group)) return refuse(Refusal::kNotLeader);
  const NodeId leader = raft_of(group).leader();
  if (leader == NodeId{}) return refuse(refusal_for_unknown_leader(group));
  if (in_flight_totals_[group].count >= kMaxPendingRequests) return refuse(Refusal::kBusy);
  const std::uint64_t id = ++last_request_id_;
  ForwardedRequest request{id, group, {}, batch.after_write_id, raft_of(group).current_term()};
  if (has_active_listener())
    request.trace_threshold_us = lowest_trace_threshold_us(batch.read_waiters);
  if (host_.send_forwarding_message(leader, std::move(request)) != SendResult::kQueued) {
    return refuse(Refusal::kNotLeader);
  }
  if (has_active_listener()) {
    for (const Waiter* read_waiter : batch.read_waiters) {
      report_request_event(RequestEvent::Kind::kRequestReadIndex, group, *read_waiter);
    }
  }
  track_sent_request(id, group, leader, raft_of(group).current_term()).read_waiters =
      std::move(batch.read_waiters);
}

inline void RequestForwarder::start_rpc(NodeId to, EncodedMessageKind kind, RpcRequest request,
                                        std::uint64_t timeout_ms, Waiter& waiter) {
  if (in_flight_totals_[request.group].count >= kMaxPendingRequests)
    return waiter.on_failed(Refusal::kBusy);
  request.id = ++last_request_id_;
  const SendResult result =
      host_.send_rpc(to, {kind, protobuf::encode<proto::RpcRequest>(request)});
  if (result == SendResult::kTooLarge) return waiter.on_failed(Refusal::kRequestTooLarge);
  if (result == SendResult::kNotSent) return waiter.on_failed(Refusal::kNotLeader);
  SentRequest& sent_request = track_sent_request(request.id, request.group, to, request.term);
  sent_request.deadline_ms = clock_.now_ms() + timeout_ms;
  sent_request.is_rpc = true;
  sent_request.waiter = &waiter;
}

inline void RequestForwarder::receive(NodeId from, const EncodedMessage& message) {
  if (message.kind == EncodedMessageKind::kRemoteRead ||
      message.kind == EncodedMessageKind::kBackupRequest) {
    RpcRequest rpc;
    if (!protobuf::decode<proto::RpcRequest>(message.bytes, rpc)) return;
    return leader_service_.serve_incoming_request(
        from, {rpc.id, rpc.group, std::string(rpc.body), rpc.after_write_id, rpc.term},
        message.kind, rpc.connection_id);
  }
  RpcReply rpc;
  if (!protobuf::decode<proto::RpcReply>(message.bytes, rpc)) return;
  receive(from,
          ForwardedReply{
              .id = rpc.id, .refusal = rpc.refusal, .index = {}, .reply = std::string(rpc.body)});
}

inline void RequestForwarder::complete_sent_request(SentRequest& request, ForwardedReply& reply) {
  if (has_active_listener()) trace_leader_reply(request, reply);
  if (reply.refusal != 0) {
    // A newer node may send a refusal code that this version does not know.
    const bool is_known_refusal = reply.refusal <= static_cast<std::uint32_t>(Refusal::kRetry);
    const Refusal refusal =
        is_known_refusal ? static_cast<Refusal>(reply.refusal) : Refusal::kOutcomeUnknown;
    // The former leader may lack a majority while the other nodes can still elect a new one.
    const Refusal own_refusal = refusal_for_unknown_leader(request.group);
    return fail_waiters(request, refusal == Refusal::kNoQuorum ? own_refusal : refusal,
                        own_refusal);
  }
  if (request.queried_write_id != 0) return on_query_answered(request.queried_write_id, reply);
  if (request.waiter != nullptr) {
    if (reply.outcome > static_cast<std::uint32_t>(Outcome::Kind::kRetry)) {
      return request.waiter->on_failed(Refusal::kOutcomeUnknown);
    }
    Index& highest_answered_index = last_answered_write_index_[request.group];
    highest_answered_index = std::max(highest_answered_index, reply.index);
    if (request.has_origin && !request.is_kept_by_replicas)
      replicas_.at(request.group)->on_committed_by_leader({request.term, reply.index});
    const auto kind = static_cast<Outcome::Kind>(reply.outcome);
    Outcome outcome{kind, 0, std::move(reply.reply), reply.was_slow,
                    std::move(reply.called_commands)};
    decode_integer_or_detail(outcome, reply.integer, request.operation_type);
    return request.waiter->on_done(outcome);
  }
  if (host_.find_remote_leadership(request.group))
    return fail_waiters(request, Refusal::kOutcomeUnknown, Refusal::kNotLeader);
  if (request.term == raft_of(request.group).current_term()) {
    std::uint64_t& latest_clock_ms = last_seen_leader_clock_ms_[request.group];
    latest_clock_ms = std::max(latest_clock_ms, reply.time_ms);
  }
  const Index last_applied = raft_of(request.group).last_applied();
  const bool is_paused = last_applied < reply.index && host_.is_replication_paused(request.group);
  const bool prefers_leader = is_paused || last_applied < reply.slow_entry_index ||
                              host_.is_damaged() ||
                              (last_applied < reply.index && raft_of(request.group).disk_stalled());
  for (Waiter* read_waiter : request.read_waiters) {
    if (prefers_leader && read_waiter->try_read_on_leader()) continue;
    if (is_paused) {
      read_waiter->on_failed(Refusal::kPaused);
    } else {
      replicas_.at(request.group)->notify_reader_when_applied(reply.index, *read_waiter);
    }
  }
}

// Fails the requests in flight for which `should_fail` is true. Writes fail with `write_refusal`;
// reads fail with a timeout or a no-leader error. A waiter may send new requests from its
// on_failed() callback. Those requests are not affected.
template <class Predicate>
void RequestForwarder::fail_requests_if(Predicate should_fail, Refusal write_refusal) {
  const std::uint64_t last_id_to_check = last_request_id_;
  for (auto position = sent_requests_.begin();
       position != sent_requests_.end() && position->first <= last_id_to_check;) {
    const std::uint64_t id = position->first;
    if (should_fail(position->second)) {
      auto extracted_request = take_sent_request(position);
      const bool is_timeout = write_refusal == Refusal::kTimeout;
      fail_waiters(extracted_request.mapped(), write_refusal,
                   is_timeout ? Refusal::kTimeout
                              : refusal_for_unknown_leader(extracted_request.mapped().group));
    }
    position = sent_requests_.upper_bound(id);
  }
}

// Forgets the old leader's clock reading. When a new leader is known, also shortens the deadlines
// of the requests that were sent to the old one.
inline void RequestForwarder::on_leadership_changed(GroupId group) {
  if (!replicas_.contains(group)) return;
  last_seen_leader_clock_ms_.erase(group);
  const auto [leader, term, lacks_quorum] = leadership_of(group);
  if (leader == NodeId{}) return;
  const std::uint64_t deadline_ms = clock_.now_ms() + kOldLeaderReplyTimeoutMs;
  for (auto& [id, request] : sent_requests_) {
    const bool is_to_current_leader = request.to == leader && request.term == term;
    if (request.group != group || is_to_current_leader || request.is_leader_replaced) continue;
    request.is_leader_replaced = true;
    request.deadline_ms = std::min(request.deadline_ms, deadline_ms);
    if (request.has_origin) begin_doubt(id, request);
  }
}

inline void RequestForwarder::tick() {
  const std::uint64_t now_ms = clock_.now_ms();
  leader_service_.tick(now_ms);
  for (auto& [id, request] : sent_requests_) {
    if (request.local_outcome && request.deadline_ms <= now_ms)
      begin_doubt(id, request);  // only the reply is lost
  }
  const auto make_overdue_predicate = [&](bool is_leader_replaced) {
    return [this, now_ms, is_leader_replaced](const SentRequest& request) {
      return request.is_leader_replaced == is_leader_replaced && request.deadline_ms <= now_ms &&
             !should_wait_for_slow_leader(request, now_ms);
    };
  };
  fail_requests_if(make_overdue_predicate(true), Refusal::kOutcomeUnknown);
  fail_requests_if(make_overdue_predicate(false), Refusal::kTimeout);
}

// ---- Writes in doubt ----------------------------------------------------------------------------

inline void RequestForwarder::keep_outcome(GroupId group, Index index, const Outcome& outcome) {
  if (outcome.origin.node != raft_of(group).id())
    return leader_service_.recent_outcomes().add(group, index, outcome, clock_.now_ms());
  const auto write = sent_requests_.find(outcome.origin.request_id);
  if (write == sent_requests_.end()) return;
  write->second.local_outcome = std::make_unique<AppliedOutcome>(AppliedOutcome{index, outcome});
  // The reads at the next pause need to know that the writes before them were not refused.
  if (replicas_.at(group)->has_pauses()) complete_with_local_outcome(write);
}

inline void RequestForwarder::begin_doubt(std::uint64_t id, SentRequest& write) {
  const std::uint64_t now_ms = clock_.now_ms();
  doubts_.try_emplace(id,
                      Doubt{now_ms + std::max(reply_timeout_ms_, slow_leader_timeout_ms_), now_ms});
  write.deadline_ms = UINT64_MAX;
  ++interruption_count_;
}

inline void RequestForwarder::resolve(std::uint64_t id, Doubt& doubt) {
  const SentRequest& write = sent_requests_.at(id);
  if (write.local_outcome) return complete_with_local_outcome(sent_requests_.find(id));
  const raft::Raft& raft = raft_of(write.group);
  const Index applied_index = raft.last_applied();
  // A leader appends a forwarded write only in the term for which it was sent.
  const bool is_past_write =
      (raft.log().knows(applied_index) && raft.log().term_at(applied_index) > write.term) ||
      (doubt.last_possible_index != Index{} && applied_index >= doubt.last_possible_index);
  if (is_past_write) return end_as_missing(id, replicas_.at(write.group)->outcomes_known_after());

  const Leadership leadership = leadership_of(write.group);
  const std::uint64_t now_ms = clock_.now_ms();
  if (leadership.leader != NodeId{}) doubt.had_leader_at_ms = now_ms;
  const bool has_lost_replica =
      !write.is_kept_by_replicas && host_.find_remote_leadership(write.group);
  if (has_lost_replica || now_ms >= doubt.deadline_ms ||
      now_ms >=
          doubt.had_leader_at_ms + kElectionTimeoutsToWait * raft.config().election_timeout_max_ms)
    return end_as_missing(id, Index{UINT64_MAX});
  if (write.is_kept_by_replicas || leadership.term == write.term) send_query(id, doubt, leadership);
}

inline void RequestForwarder::send_query(std::uint64_t id, Doubt& doubt,
                                         const Leadership& leadership) {
  constexpr std::uint64_t kQueryIntervalMs = 50;
  const GroupId group = sent_requests_.at(id).group;
  if (leadership.leader == NodeId{} || raft_of(group).is_leader() ||
      doubt.last_possible_index != Index{} || sent_requests_.contains(doubt.query_id) ||
      clock_.now_ms() < doubt.next_query_at_ms)
    return;
  doubt.next_query_at_ms = clock_.now_ms() + kQueryIntervalMs;
  doubt.query_id = ++last_request_id_;
  const ForwardedRequest query{doubt.query_id, group, {}, id, leadership.term, 0, true};
  if (host_.send_forwarding_message(leadership.leader, query) == SendResult::kQueued)
    track_sent_request(query.id, group, leadership.leader, leadership.term).queried_write_id = id;
}

inline void RequestForwarder::on_query_answered(std::uint64_t id, ForwardedReply& reply) {
  const auto write = sent_requests_.find(id);
  if (write == sent_requests_.end()) return;
  if (!reply.lacks_outcome) return complete_sent_request(take_sent_request(write).mapped(), reply);
  if (write->second.is_kept_by_replicas) return end_as_missing(id, reply.outcomes_known_after);
  doubts_.at(id).last_possible_index = reply.index;
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_FORWARDING_HPP
