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
// Guarantees: Requests of one node arrive in order or are lost, and are never sent twice. A leader
//             accepts only requests that were sent to it in its current term. A write that was sent
//             but not answered may have been applied; it fails with kOutcomeUnknown or kTimeout. A
//             write that was refused or never sent was not applied. A read sees the earlier writes
//             of its connection, answered or not. A leader executes the remote reads of one
//             connection and group one at a time, so their replies are in the order of execution.
// Bounds:     For each group, a node has at most kMaxPendingRequests requests in flight. Together
//             they hold up to about kMaxPendingSizeBytes. A leader accepts kMaxPendingRequests
//             from each other node. Further requests are refused with kBusy. To avoid that, the
//             owner holds back writes while should_delay_writes() is true.
//             A leader executes remote reads only as fast as it can send their replies.
//             While its log is full, a leader queues up to kMaxDelayedRequestBytes of requests.
//             Each request waits for at most half the reply timeout. Beyond these limits, the
//             leader refuses writes with kLogFull.
// Threads:    the loop.
// Needs:      cluster/replica.hpp, format/records.hpp. The owner sends the messages (Host).
#ifndef SESHAT_CLUSTER_FORWARDING_HPP
#define SESHAT_CLUSTER_FORWARDING_HPP

#include <algorithm>
#include <compare>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "seshat/cluster/replica.hpp"
#include "seshat/format/protobuf.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

// Forwards client requests from a follower to the leader, and serves them on the leader.
class RequestForwarder {
 public:
  static constexpr std::size_t kMaxPendingRequests = 65536;
  static constexpr std::size_t kMaxPendingSizeBytes = 64U << 20;
  // Limits the size of the requests that wait for room in a log, summed over all groups.
  static constexpr std::size_t kMaxDelayedRequestBytes = 32U << 20;
  // A request's timeout grows by 1 ms for every kMinTransferBytesPerMs bytes of its size.
  static constexpr std::size_t kMinTransferBytesPerMs = 4'000;
  // After learning of a new leader, a follower waits this long for replies from the old leader. A
  // deposed leader still answers the requests that it has received.
  static constexpr std::uint64_t kOldLeaderReplyTimeoutMs = 500;

  // Whether a message was queued for sending to a peer.
  enum class SendResult : std::uint8_t { kQueued, kNotSent, kTooLarge };

  // The services that a node provides to its RequestForwarder.
  class Host {
   public:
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
    [[nodiscard]] virtual std::optional<Leadership> find_remote_leadership(
        GroupId /*group*/) const {
      return std::nullopt;
    }
    // ---- RPCs (remote reads and backups). A Waiter gets the reply in Outcome::reply.
    virtual SendResult send_rpc(NodeId /*to*/, EncodedMessage&& /*message*/) {
      return SendResult::kNotSent;
    }
    virtual void serve_rpc(EncodedMessageKind /*kind*/, GroupId /*group*/,
                           const std::string& /*body*/, Waiter& waiter) {
      waiter.on_failed(Refusal::kNotLeader);
    }
    // Returns whether the send queue to node `to` has room for another reply to a remote read.
    [[nodiscard]] virtual bool has_room_for_reply(NodeId /*to*/) const { return true; }

   protected:
    ~Host() = default;
  };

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
  void add_replica(Replica& replica) { replicas_[replica.group()] = &replica; }

  // ---- on the follower
  // Forwards a write to the leader. Returns a request id, for reads that must see this write. If
  // the write is refused, calls waiter.on_failed() and returns 0.
  std::uint64_t forward_write(GroupId group, std::string operation, Waiter& waiter,
                              OperationType operation_type = OperationType::kCommand);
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
  // Sends a read to the leader for execution. If the write `after_write_id` is still unanswered,
  // holds the read back until the answer arrives. Otherwise the read could overtake the write,
  // because reads and writes use separate send queues.
  void forward_read_to_leader(GroupId group, std::uint64_t after_write_id, std::string body,
                              Waiter& waiter) {
    if (in_flight_write_ids_.contains(after_write_id)) {
      sent_requests_.at(after_write_id).held_back_reads.emplace_back(std::move(body), &waiter);
      return;
    }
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
  [[nodiscard]] bool has_queued_remote_reads() const { return !remote_read_queues_.empty(); }
  [[nodiscard]] bool has_delayed_requests() const { return !delayed_requests_.empty(); }
  // Returns the number of this node's requests that have no answer yet.
  [[nodiscard]] std::size_t pending_request_count() const {
    return sent_requests_.size() + unsent_read_batches_.size();
  }

  // ---- events
  void receive(NodeId from, const ForwardedRequest& request);
  // Serves the requests that have waited for room in the log. Call it before
  // Replica::process_ready().
  void serve_delayed_requests();
  void receive(NodeId from, ForwardedReply reply) {
    const auto found = sent_requests_.find(reply.id);
    if (found == sent_requests_.end() || found->second.to != from)
      return;  // the request has timed out
    auto extracted_request = take_sent_request(found);
    complete_sent_request(extracted_request.mapped(), reply);
    for (auto& [body, read_waiter] : extracted_request.mapped().held_back_reads) {
      forward_read_to_leader(extracted_request.mapped().group, reply.id, std::move(body),
                             *read_waiter);
    }
  }
  // Handles a request or reply of an RPC.
  void receive(NodeId from, const EncodedMessage& message);
  // Fails all requests in flight to `peer`. Call it when a stream to or from the peer breaks.
  void on_peer_down(NodeId peer) {
    fail_requests_if([&](const SentRequest& request) { return request.to == peer; },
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
    if (has_queued_remote_reads()) run_remote_reads();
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
    // Remote reads that are held back until the leader has answered this write.
    std::vector<std::pair<std::string, Waiter*>> held_back_reads{};
  };
  using SentRequestMap = std::map<std::uint64_t, SentRequest>;
  // Reads of one group that are sent to the leader as one request. Reads that follow an unanswered
  // write get a separate batch, because the leader must wait for that write first.
  struct ReadBatch {
    std::uint64_t after_write_id = 0;  // the id of the last forwarded write that the reads must see
    std::vector<Waiter*> read_waiters;
  };
  // A request that another node has forwarded to this node. It is deleted once it is answered.
  struct IncomingRequest final : Waiter {
    IncomingRequest(RequestForwarder& owner, NodeId from, std::uint64_t id, GroupId group,
                    bool is_read)
        : owner(owner), from(from), id(id), group(group), is_read(is_read) {}
    void on_done(const Outcome& outcome) override { owner.reply_to_request(*this, outcome); }
    void on_read_allowed() override {
      rpc_kind ? owner.remote_read_queues_[{from, group}].waiting_reads.push_back(this)
               : owner.reply_with_read_index(*this);
    }
    void on_failed(Refusal refusal) override { owner.reply_to_request(*this, refusal); }
    [[nodiscard]] TraceHandle trace_handle() const override { return trace; }
    RequestForwarder& owner;
    NodeId from;
    std::uint64_t id;
    GroupId group;
    bool is_read;
    std::optional<EncodedMessageKind> rpc_kind;
    std::string body;                        // the payload of an RPC
    std::uint64_t deadline_ms = 0;           // when the sender of a remote read stops waiting
    std::uint64_t client_connection_id = 0;  // see RpcRequest::connection_id
    bool is_running_remote_read = false;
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
  // The number and total size of a group's forwarded requests that await a reply.
  struct InFlightTotals {
    std::size_t count = 0;
    std::size_t size_bytes = 0;
  };
  using IncomingRequestMap = std::map<IncomingRequestId, std::unique_ptr<IncomingRequest>>;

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
  // Asks the group's leader for the read index of a batch of reads.
  void send_read_batch(GroupId group, ReadBatch batch);
  void start_rpc(NodeId to, EncodedMessageKind kind, RpcRequest request, std::uint64_t timeout_ms,
                 Waiter& waiter);
  // Starts or refuses a request that node `from` has forwarded. `rpc_kind` is set only for RPCs.
  void serve_incoming_request(NodeId from, const ForwardedRequest& request,
                              std::optional<EncodedMessageKind> rpc_kind,
                              std::uint64_t connection_id = 0);
  // Executes the remote reads that other nodes have sent to this leader.
  void run_remote_reads();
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
    return sent_requests_.extract(position);
  }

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
  SendResult send_reply(NodeId to, std::optional<EncodedMessageKind> rpc_kind,
                        ForwardedReply reply) {
    if (!rpc_kind) return host_.send_forwarding_message(to, std::move(reply));
    return host_.send_rpc(
        to, {rpc_kind == EncodedMessageKind::kRemoteRead ? EncodedMessageKind::kRemoteReply
                                                         : EncodedMessageKind::kBackupReply,
             protobuf::encode<proto::RpcReply>(RpcReply{reply.id, reply.refusal, reply.reply})});
  }
  void send_refusal(NodeId to, std::optional<EncodedMessageKind> rpc_kind, std::uint64_t id,
                    Refusal refusal) {
    (void)send_reply(to, rpc_kind, {id, static_cast<std::uint32_t>(refusal), {}});
  }
  // Sends `outcome` to the node that has forwarded the request `incoming`.
  void reply_to_request(IncomingRequest& incoming, const Outcome& outcome) {
    ForwardedReply reply;
    reply.index = incoming.index;
    reply.outcome = static_cast<std::uint32_t>(outcome.kind);
    reply.integer = encode_integer_or_detail(outcome);
    reply.reply = outcome.reply;
    reply.was_slow = outcome.was_slow;
    reply.called_commands = outcome.called_commands;
    finish_incoming_request(incoming, std::move(reply));
  }
  void reply_to_request(IncomingRequest& incoming, Refusal refusal) {
    ForwardedReply reply;
    reply.refusal = static_cast<std::uint32_t>(refusal);
    finish_incoming_request(incoming, std::move(reply));
  }
  // Replies with the index that the follower must apply before it serves the read. Also sends the
  // commit index at once, so that the follower need not wait for the next heartbeat.
  void reply_with_read_index(IncomingRequest& incoming) {
    Replica& replica = *replicas_.at(incoming.group);
    ForwardedReply reply;
    reply.index = replica.raft().last_applied();
    replica.send_commit_index(incoming.from);
    reply.time_ms = host_.leader_clock_ms(incoming.group);
    finish_incoming_request(incoming, std::move(reply));
  }
  // Sends `reply` and deletes `incoming`. If the reply is lost, the requesting node times out.
  void finish_incoming_request(IncomingRequest& incoming, ForwardedReply reply) {
    const IncomingRequestId request_key{incoming.from, incoming.group, incoming.id};
    if (incoming.trace)
      reply.spans =
          raft_listener_->end_forwarded_trace(incoming.trace, incoming.group, incoming.index);
    const std::optional<EncodedMessageKind> rpc_kind = incoming.rpc_kind;
    if (incoming.is_running_remote_read)
      std::erase(remote_read_queues_[{request_key.from, request_key.group}].running_reads,
                 &incoming);
    (incoming.is_read ? incoming_reads_ : incoming_writes_)
        .erase(request_key);  // this deletes `incoming`
    --incoming_request_counts_[{request_key.from, request_key.group}];
    reply.id = request_key.id;
    if (send_reply(request_key.from, rpc_kind, std::move(reply)) != SendResult::kTooLarge) return;
    send_refusal(request_key.from, rpc_kind, request_key.id, Refusal::kReplyTooLarge);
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
  // The reads that were not sent to the leader yet. The map's key is the group, and whether the
  // reads must see a write that is still in flight.
  std::map<std::pair<GroupId, bool>, ReadBatch> unsent_read_batches_;
  // The latest clock reading received from each group's current leader.
  std::map<GroupId, std::uint64_t> last_seen_leader_clock_ms_;
  std::map<GroupId, Index> last_answered_write_index_;

  // The unanswered writes and reads that other nodes have forwarded to this node.
  IncomingRequestMap incoming_writes_;
  IncomingRequestMap incoming_reads_;
  std::map<std::pair<NodeId, GroupId>, std::size_t> incoming_request_counts_;
  std::map<std::pair<NodeId, GroupId>, RemoteReadQueue> remote_read_queues_;
  // Requests that wait for room in the log; empty queues are erased.
  std::map<GroupId, std::deque<DelayedRequest>> delayed_requests_;
  std::size_t delayed_request_bytes_ = 0;
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- The follower -------------------------------------------------------------------------------

inline std::uint64_t RequestForwarder::forward_write(GroupId group, std::string operation,
                                                     Waiter& waiter, OperationType operation_type) {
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
    return serve_incoming_request(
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
    return fail_waiters(request, refusal, refusal_for_unknown_leader(request.group));
  }
  if (request.waiter != nullptr) {
    if (reply.outcome > static_cast<std::uint32_t>(Outcome::Kind::kRetry)) {
      return request.waiter->on_failed(Refusal::kOutcomeUnknown);
    }
    Index& highest_answered_index = last_answered_write_index_[request.group];
    highest_answered_index = std::max(highest_answered_index, reply.index);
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
  for (Waiter* read_waiter : request.read_waiters)
    replicas_.at(request.group)->notify_reader_when_applied(reply.index, *read_waiter);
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
      for (const auto& read : extracted_request.mapped().held_back_reads)
        read.second->on_failed(Refusal::kNotLeader);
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
  }
}

inline void RequestForwarder::tick() {
  const std::uint64_t now_ms = clock_.now_ms();
  const auto make_overdue_predicate = [&](bool is_leader_replaced) {
    return [this, now_ms, is_leader_replaced](const SentRequest& request) {
      return request.is_leader_replaced == is_leader_replaced && request.deadline_ms <= now_ms &&
             !should_wait_for_slow_leader(request, now_ms);
    };
  };
  fail_requests_if(make_overdue_predicate(true), Refusal::kOutcomeUnknown);
  fail_requests_if(make_overdue_predicate(false), Refusal::kTimeout);
}

// ---- The leader ---------------------------------------------------------------------------------

// Serves a forwarded request, or queues it while the log is full. A read that must see an earlier
// write uses the same queue, so that the read can't overtake the write.
inline void RequestForwarder::receive(NodeId from, const ForwardedRequest& request) {
  const bool must_keep_order = !request.operation.empty() || request.after_write_id != 0;
  const bool is_log_full =
      replicas_.contains(request.group) && raft_of(request.group).log_is_full();
  if (!must_keep_order || (!is_log_full && !delayed_requests_.contains(request.group)))
    return serve_incoming_request(from, request, std::nullopt);
  std::deque<DelayedRequest>& queue = delayed_requests_[request.group];
  queue.push_back({from, request, clock_.now_ms() + reply_timeout_ms_ / 2});
  delayed_request_bytes_ += queue.back().size_bytes();
}

inline void RequestForwarder::serve_delayed_requests() {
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

inline void RequestForwarder::serve_incoming_request(NodeId from, const ForwardedRequest& request,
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
  if (!can_serve) return send_refusal(from, rpc_kind, request.id, Refusal::kNotLeader);
  std::size_t& request_count = incoming_request_counts_[{from, request.group}];
  if (request_count >= kMaxPendingRequests)
    return send_refusal(from, rpc_kind, request.id, Refusal::kBusy);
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
inline void RequestForwarder::run_remote_reads() {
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

#endif  // SESHAT_CLUSTER_FORWARDING_HPP
