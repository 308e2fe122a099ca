// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests.hpp - the requests of one connection that are in flight.
//
//   executor.hpp ──> add() ──> a Request in the ReplyQueue ──> finish() ──> its reply is sent
//                    │
//                    Request: answered by the server, the cluster, or an add-on
//                    ├── MultiShardRequest       server/requests/multi_shard.hpp
//                    ├── ReadRequest             server/requests/read.hpp
//                    └── ReplicatedRequest       server/requests/write.hpp
//                        ├── WriteRequest        also MSET over shards: node/coordinator.hpp
//                        └── TransactionRequest  server/requests/transaction.hpp
//                    BlockingRequest: server/requests/waiting.hpp
//
// server/requests/order.hpp has the states of a request, and decides when it may start.
//
// Resharding can spread the keys of a request over several shards. The request then becomes
// kReplaced, and a MultiShardRequest runs in its place. MSET needs no replacement, because its
// WriteRequest can write to several shards itself.
//
// If the client disconnects, waiting requests are dropped. A running write may still commit.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_HPP
#define SESHAT_SERVER_REQUESTS_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/cluster/replica_io.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/called_commands.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/kv/transaction.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/blocked_clients.hpp"
#include "seshat/server/commands/acl.hpp"
#include "seshat/server/control.hpp"
#include "seshat/server/reply_queue.hpp"
#include "seshat/server/requests/order.hpp"
#include "seshat/server/requests/routing.hpp"
#include "seshat/server/slow_log.hpp"
#include "seshat/slots.hpp"

namespace seshat {

// The interface that a connection needs from the server. The server must keep a connection object
// alive until are_all_requests_answered() is true. This applies even after a disconnect, because
// requests in flight point to the object.
class ConnectionHost {
 public:
  virtual ~ConnectionHost() = default;
  [[nodiscard]] virtual ReplicatedStore& store() = 0;
  [[nodiscard]] virtual ServerControl& control() = 0;
  [[nodiscard]] virtual const kv::Limits& limits() const = 0;
  // Tells the server that the connection has replies to send or can take more requests. The server
  // handles the connection at the end of this iteration of the event loop.
  virtual void schedule_connection(std::uint64_t connection_id) = 0;
  // Returns whether clients are within their memory limit. If not, reads wait for a loop iteration.
  [[nodiscard]] virtual bool is_under_client_memory_limit() const { return true; }
  // Returns whether clients use so much of that limit that no memory should be spent for speed.
  [[nodiscard]] virtual bool is_client_memory_scarce() const { return false; }
  // Returns whether the client has closed its sending side, even if some of its input is unread.
  [[nodiscard]] virtual bool has_hung_up(std::uint64_t /*connection_id*/) const { return false; }
  // Returns the maximum size of a reply.
  [[nodiscard]] virtual std::size_t max_reply_bytes() const { return 256U << 20; }
  // Updates the permissions of all clients, after log entries have changed ACL users.
  virtual void on_acl_users_changed() {}
  // Returns the registry of blocked clients, or null if commands never block on this host.
  [[nodiscard]] virtual BlockedClients* blocked_clients() { return nullptr; }
};

// The state of an add-on for one connection; see InFlightRequests::add_on_state().
class ConnectionAddOn {
 public:
  virtual ~ConnectionAddOn() = default;
  // Adds a request that has the next bytes of InFlightRequests::reply_stream.
  virtual void send_next_chunk() {}
  virtual void on_disconnect() {}
};

// Records a completed command in the statistics, slow log and latency monitor. `format_arguments()`
// returns the arguments for the slow log.
template <class FormatArguments>
void record_command_stats(ServerControl& server, const Session& session, const Command& command,
                          std::uint64_t duration_us, std::string_view reply,
                          FormatArguments format_arguments) {
  ServerStats& stats = server.stats;
  const bool has_failed = reply.starts_with('-');
  stats.record_call(command.name, duration_us, has_failed);
  if (stats.on_request_answered) {
    stats.on_request_answered({session.address, session.name, command.name,
                               command.has_flag(kWrite), duration_us,
                               has_failed ? reply.substr(1) : std::string_view()});
  }
  if (has_failed) {
    stats.record_error(reply.substr(1));
    server.record_if_limit_error(session, command.name, reply);
  }
  if (has_failed && command.has_flag(kScripting) && session.permissions != nullptr) {
    acl_commands::log_if_script_was_denied(server, session, command, reply.substr(1));
  }
  if (stats.slow_log.should_record(duration_us) && !command.has_flag(kSkipSlowlog)) {
    stats.slow_log.add({0, server.unix_time_us() / 1'000'000, duration_us, format_arguments(),
                        session.address, session.name});
  }
  if (stats.latency_monitor.should_record(duration_us)) {
    stats.latency_monitor.add(command.has_flag(kFast) ? "fast-command" : "command",
                              server.unix_time_us() / 1'000'000, duration_us);
  }
}

// Measures the duration of a command that is not answered at once.
class CommandTimer {
 public:
  CommandTimer(const Command& command, Args args, std::uint64_t began_at_us)
      : command_(&command), started_at_us_(began_at_us), slow_log_arguments_(args) {}

  // Restarts the measurement, so that time spent blocked on a key does not count.
  void restart(std::uint64_t now_us) { started_at_us_ = now_us; }
  // Ends the measurement, and adds the command to the server's statistics.
  void stop_and_record_stats(ServerControl& server, const Session& session,
                             std::string_view reply) const {
    --server.stats.requests_in_flight;
    record_command_stats(server, session, *command_, server.now_us() - started_at_us_, reply,
                         [this] { return slow_log_arguments_.format_for_log(); });
  }
  // Ends the request's trace. The caller need not set the command name or the
  // times in `answered_request`.
  void end_trace(ServerControl& server, AnsweredRequest answered_request) const {
    answered_request.command = command_->name;
    answered_request.began_at_us = started_at_us_;
    answered_request.ended_at_us = server.now_us();
    server.tracer.on_request_answered(trace_handle, answered_request, server.unix_time_us());
  }

  // If set, call end_trace() after stop_and_record_stats().
  TraceHandle trace_handle;

 private:
  const Command* command_;
  std::uint64_t started_at_us_;
  SlowLogArguments slow_log_arguments_;
};

class Request;
class InFlightRequests;

// The value of TrackedKeys::change_epoch() when a script was submitted. CLIENT TRACKING uses it to
// find the keys that have changed since then. Nullopt if the client's reads are not tracked.
using ScriptTrackingEpoch = std::optional<std::uint64_t>;

// Receives the reply of a sub-request of a multi-shard request (server/requests/multi_shard.hpp).
class SubRequestReceiver {
 public:
  [[nodiscard]] virtual Request& parent_request() = 0;
  // Receives the sub-request's reply. `refusal` is set if the sub-request was refused.
  virtual void on_reply(std::string reply, std::optional<Refusal> refusal) = 0;

 protected:
  ~SubRequestReceiver() = default;
};

// Why a request was refused, and waits for a retry.
enum class RetryWaitReason : std::uint8_t {
  kLeader,            // no leader has accepted the request
  kKeyLockedOrMoved,  // a key is locked, or has moved to another shard (kv/shards/access_state.hpp)
  kSlowWrite,         // the write needs the large budget of steps
  kLogFull,           // the Raft log has no room for the retry of a write
};

// A request whose reply can't be sent yet, because that reply or an earlier one is incomplete.
class Request : public Waiter, public OrderedRequest {
 public:
  // Creates a request. `request_command` is null if the request executes nothing, and only carries
  // a reply that is already known.
  Request(InFlightRequests& connection_requests, const Command* request_command);
  Request(const Request&) = delete;
  Request& operator=(const Request&) = delete;
  virtual ~Request() = default;

  [[nodiscard]] bool is_read() const { return command != nullptr && command->is_read(); }

  // ---- Waiter, for requests that go through Raft
  void on_done(const Outcome& /*outcome*/) override {}
  void on_read_allowed() override {}
  void on_failed(Refusal /*refusal*/) override {}
  [[nodiscard]] bool wants_reply() const override;
  [[nodiscard]] bool must_be_forwarded() const override;
  [[nodiscard]] std::uint64_t connection_id() const override;
  [[nodiscard]] TraceHandle trace_handle() const override;

  [[nodiscard]] bool waits_for_outcome() const override;
  [[nodiscard]] std::uint64_t previous_forwarded_write_id() const override;
  // Returns the time since the request was first refused, or 0 if it never was.
  [[nodiscard]] std::uint64_t retry_wait_ms() const;

  // ---- For RequestOrder
  // Runs the request again, with the current shard map. A deferred read continues on its view.
  virtual void restart() {}
  [[nodiscard]] bool can_follow_writes() const;

  // Releases the request's resources. InFlightRequests::finish() calls this function before
  // completing the reply.
  virtual void on_finish() {}

  // ---- For requests that may wait for keys, see BlockingRequest
  [[nodiscard]] virtual bool is_blocking_command() const { return false; }
  // Returns whether the request has blocked at least once, because it found no data.
  [[nodiscard]] virtual bool has_ever_blocked() const { return false; }
  // Blocks a command such as BLPOP after it has found no data. The call may delete the request.
  virtual void block_on_keys() {}
  // Handles a failed attempt to run a blocking command. Returns whether the command stays
  // blocked.
  virtual bool try_stay_blocked(Refusal /*refusal*/) { return false; }
  // Unblocks a blocking command, as if it had timed out.
  virtual void unblock_as_timed_out() {}

  InFlightRequests& requests;
  const Command* command;
  SubRequestReceiver* sub_request_receiver = nullptr;  // null unless this is a sub-request
  std::optional<Refusal> refusal_reason;               // nullopt unless the request was refused
  WriteTicket write_ticket;                            // identifies the request's log entry, if any
  std::optional<CommandTimer> timer;  // measures the command until its reply is complete
  std::vector<std::string> args;      // arguments, kept for reads and blocking commands
  // The logical time at which the request's scripts were submitted, for CLIENT TRACKING.
  ScriptTrackingEpoch script_tracking_epoch;

  // Finishes the request with the error for `refusal`. The error tells the client either that the
  // request had no effect or that its outcome is unknown.
  void refuse(Refusal refusal);

  // Lets the request wait for a retry, or refuses it if it can't wait any longer.
  void retry_later_or_refuse(RetryWaitReason reason);
  // Returns whether the request may start. If not, it waits, and restart() is called later.
  [[nodiscard]] bool try_start();

 protected:
  // Updates `route` during restart(). If routing fails, finishes the request with an error and
  // returns false.
  [[nodiscard]] bool try_reroute(const RouteBuilder& route_builder);
  // Called after try_reroute() has given the request a new route.
  virtual void on_rerouted() {}
  void set_state(State new_state);
  // Returns whether the request should wait for a leader after `refusal`. kNoQuorum gets one retry,
  // because a majority may be electing a leader right now.
  [[nodiscard]] bool should_wait_for_leader(Refusal refusal) const;

 private:
  friend class InFlightRequests;

  // Why and how long a request waits for a retry.
  struct RetryWait {
    RetryWaitReason reason;
    std::uint64_t first_queued_at_ms;  // when the request was first queued
    std::uint64_t deadline_ms;         // after this time, the request is not queued again
  };

  std::optional<RetryWait> retry_wait_;    // the current or most recent wait for a retry
  std::size_t max_reply_value_count_ = 0;  // number of stored values that the reply may contain
};

// Estimates the size of a stored value. The server uses the estimate to reserve memory for a read's
// reply. Reserving the maximum value size instead could limit a pipeline to one read at a time.
//
// The estimate follows the client's recent replies. A larger reply raises it at once, and a smaller
// reply at most halves it. The estimate never falls below 1/32 of the maximum value size. So the
// values in flight take at most 32 times ReplyQueue::kMaxReservedBytes, even if all of them have
// the maximum size. That is half the usual output limit. A deferred read needs no such floor,
// because it runs only when its client has room for the reply.
class ValueSizeEstimate {
 public:
  explicit ValueSizeEstimate(std::size_t max_value_bytes)
      : max_bytes_(max_value_bytes), recent_bytes_(max_value_bytes) {}
  // Returns the estimated size of one stored value.
  [[nodiscard]] std::size_t bytes() const { return at_least(std::max(kMinBytes, max_bytes_ / 32)); }
  [[nodiscard]] std::size_t bytes_for_deferred_read() const { return at_least(kMinBytes / 4); }
  // Updates the estimated size of one value from a reply of `reply_bytes`. `value_count` is the
  // number of stored values in that reply.
  void record_reply(std::size_t reply_bytes, std::size_t value_count) {
    recent_bytes_ = std::min(std::max(reply_bytes / value_count, recent_bytes_ / 2), max_bytes_);
  }

 private:
  static constexpr std::size_t kMinBytes = 65'536;

  [[nodiscard]] std::size_t at_least(std::size_t min_bytes) const {
    return std::max(recent_bytes_, std::min(min_bytes, max_bytes_));
  }

  std::size_t max_bytes_;  // the upper bound of the estimate, which is also its initial value
  std::size_t recent_bytes_;
};

// Limits a connection's writes in flight, so that slow writes don't hold up other clients.
//  - Some commands may be slow, such as scripts. At first, only one of them may be in flight. Each
//    one that finishes quickly raises that limit.
//  - If any write turns out to be slow, all writes run one at a time until one finishes quickly.
class SlowWriteLimiter {
 public:
  [[nodiscard]] static bool may_be_slow(const Command& command) {
    const bool is_known_fast =
        command.has_flag(kFast) || command.compact_operation_type != OperationType::kCommand;
    return command.kind == CommandKind::kExec || (command.is_write() && !is_known_fast);
  }
  // Returns whether `command` may start without exceeding the limit on slow writes in flight.
  [[nodiscard]] bool can_start(const Command& command) const {
    if (was_last_write_slow_) return in_flight_write_count_ == 0;
    return possibly_slow_write_count_ < possibly_slow_write_limit_ || !may_be_slow(command);
  }
  [[nodiscard]] bool has_possibly_slow_write() const { return possibly_slow_write_count_ != 0; }
  // Counts a new write as in flight.
  void begin_write(bool may_be_slow) {
    ++in_flight_write_count_;
    if (may_be_slow) ++possibly_slow_write_count_;
  }
  // Records that a write is no longer in flight.
  void end_write(bool may_be_slow) {
    --in_flight_write_count_;
    if (may_be_slow) --possibly_slow_write_count_;
  }
  void adjust_limit(bool may_be_slow, bool was_slow) {
    was_last_write_slow_ = was_slow;
    if (was_slow) possibly_slow_write_limit_ = 1;
    if (!was_slow && may_be_slow)
      possibly_slow_write_limit_ = std::min(possibly_slow_write_limit_ + 1, kMaxPossiblySlowWrites);
  }

 private:
  // The cap on possibly_slow_write_limit_. It is high enough for one client to saturate a node with
  // short scripts.
  static constexpr std::size_t kMaxPossiblySlowWrites = 32;
  std::size_t in_flight_write_count_ = 0;      // all writes in flight
  std::size_t possibly_slow_write_count_ = 0;  // writes in flight that may be slow
  // The current limit for `possibly_slow_write_count_`.
  std::size_t possibly_slow_write_limit_ = 1;
  bool was_last_write_slow_ = false;
};

class InFlightRequests {
 public:
  using Replies = ReplyQueue<Request>;

  InFlightRequests(ConnectionHost& connection_host, Session& client_session, Replies& reply_queue)
      : host(connection_host),
        session(client_session),
        replies(reply_queue),
        routing(connection_host.store().routing_table()),
        order(reply_queue, routing, connection_host.limits().has_strict_pipeline_order),
        value_size_estimate_(connection_host.limits().max_value_size_bytes) {}
  InFlightRequests(const InFlightRequests&) = delete;
  InFlightRequests& operator=(const InFlightRequests&) = delete;

  // ---- Beginning and ending
  // Creates a request and appends it to the reply queue. `value_count` is the number of stored
  // values that the reply may contain. The call reserves the estimated size of these
  // values, plus `reserved_bytes`.
  template <class RequestType = Request, class... Arguments>
  RequestType& add(const Command* command, std::size_t reserved_bytes, std::size_t value_count = 0,
                   Arguments&&... arguments);
  // Completes the request's reply and records its statistics. This may delete `request`.
  void finish(Request& request);
  // Like finish(), but drops the rest of the pipeline, and closes the connection.
  void finish_as_last(Request& request) {
    session.close_after_reply = true;
    for (auto position = replies.added_count(); &replies.at(position) != &request; --position)
      replies.at(position).discards_remaining_output = true;
    drop_waiting_requests_from(request);
    finish(request);
  }
  // Calls `write_reply(std::string&)` to produce a complete reply, which is sent after all earlier
  // replies. Set `is_push_reply` for replies that CLIENT REPLY can't suppress, such as SUBSCRIBE's.
  template <class WriteReply>
  void add_complete_reply(WriteReply write_reply, bool is_push_reply = false);
  void reply_error(std::string_view text) {
    add_complete_reply([&](std::string& out) { resp::Writer(out, session.protocol).error(text); });
  }
  // Refuses a request because the node is stopping and the request would have to wait. With
  // client.on_unknown_outcome = "disconnect", closes the connection instead of sending an error.
  void refuse_while_stopping(resp::Writer reply) {
    if (!session.closes_on_unknown_outcome) {
      return reply.error("CLUSTERDOWN this node is stopping; nothing was done");
    }
    session.close_after_reply = true;
  }
  // Makes the next added request a sub-request, whose reply goes to `receiver`.
  void mark_next_as_sub_request(SubRequestReceiver& receiver) {
    next_sub_request_receiver_ = &receiver;
  }
  // Returns the estimated size of one stored value in a reply.
  [[nodiscard]] std::size_t estimated_value_bytes() const { return value_size_estimate_.bytes(); }

  // ---- Routing
  // Finds the group that must execute the command (server/requests/routing.hpp). On failure,
  // replies with an error and returns nullopt.
  [[nodiscard]] std::optional<Route> route_or_reply_error(const Command& command, Args args) {
    return route_or_reply_error(RouteBuilder(routing, session).add(command, args));
  }
  [[nodiscard]] std::optional<Route> route_or_reply_error(const TransactionQueue& transaction) {
    return route_or_reply_error(RouteBuilder(routing, session).add(transaction));
  }
  // Returns whether a follower forwards this client's requests, instead of redirecting the client.
  [[nodiscard]] bool should_forward() const { return session.wants_forwarding; }
  [[nodiscard]] bool should_forward(const Route& route) const {
    return route.must_forward || should_forward();
  }
  [[nodiscard]] std::string refusal_text(const Route& route, Refusal refusal) const {
    const std::optional<Slot> slot =
        should_forward(route) ? std::nullopt : std::optional(route.slot);
    return host.store().format_refusal_error(route.group, slot, refusal, session.port);
  }

  // Checks that all nodes support Lua, if the operation needs it. On failure, replies with an error
  // and returns false.
  [[nodiscard]] bool check_lua_or_reply_error(OperationType type);

  // Returns this connection's `State`, a ConnectionAddOn. The first call makes it from `*this`.
  template <class State>
  [[nodiscard]] State& add_on_state() {
    if (State* state = find_part<State>(add_on_states)) return *state;
    return static_cast<State&>(*add_on_states.emplace_back(std::make_unique<State>(*this)));
  }
  std::vector<std::unique_ptr<ConnectionAddOn>> add_on_states;
  // A reply that is too large for memory. While `source` is set, the connection reads no requests,
  // and asks for a chunk whenever all replies are complete and its output has room.
  struct ReplyStream {
    ConnectionAddOn* source = nullptr;
    const Command* command = nullptr;  // the user must keep the right to it
  } reply_stream;

  // ---- Read-your-writes: the writes that this connection's later reads must see
  // Returns the ticket of this connection's last write to `group`, or an empty WriteTicket if there
  // is none.
  [[nodiscard]] WriteTicket last_write_ticket(GroupId group) const {
    const auto found = last_write_tickets_.find(group);
    return found == last_write_tickets_.end() ? WriteTicket{} : found->second;
  }
  // Records the connection's latest write to `group`. The connection's later reads must see this
  // write.
  void record_last_write(GroupId group, WriteTicket ticket) {
    last_write_tickets_[group] = ticket;
    session.written_groups_mask |= std::uint64_t{1} << group.value;
  }
  // Stops later reads from waiting for a write. Call it if the write may never be committed.
  void forget_last_write(GroupId group, WriteTicket ticket) {
    if (last_write_ticket(group) == ticket) last_write_tickets_.erase(group);
  }

  // Returns a count that rises when a request may have seen newer data than the local replica has.
  [[nodiscard]] std::uint64_t leader_served_read_count(GroupId group) const {
    const auto found = leader_served_read_counts.find(group);
    return found == leader_served_read_counts.end() ? 0 : found->second;
  }

  // ---- Waiting

  // Queues `request` for a retry. The request must not have had any effect yet. Returns false if
  // the request may not wait any longer.
  [[nodiscard]] bool try_queue_for_retry(Request& request, RetryWaitReason reason);
  // Starts the requests whose turn has come. Call it when a request no longer runs.
  void start_waiting_requests() {
    if (order.needs_retry()) return schedule_retry(std::nullopt);
    order.advance();
  }
  // Keeps later requests from starting until `request` is answered.
  void delay_later_requests(Request& request) { order.delay_later_requests(request); }
  // For each shard, the log index of this connection's last refused write. A shard refuses a write
  // when a key is locked or has moved (kv/shards/access_state.hpp).
  std::map<GroupId, Index> last_refused_write_by_shard;
  // Replaces a request with a MultiShardRequest, after resharding has split its keys among shards.
  std::function<void(Request&, Args)> rerun_as_multi_shard;

  // ---- Deferred reads (server/requests/deferred_reads.hpp)
  // Lowers the reservation of a read that has been deferred.
  void reserve_for_deferred_read(Request& request) {
    const std::size_t reply_bytes =
        request.max_reply_value_count_ * value_size_estimate_.bytes_for_deferred_read();
    replies.reserve(request, std::min(request.reserved_bytes, request.memory_bytes + reply_bytes));
  }
  // Returns whether another reply may be built while `waiting_bytes` wait to be sent.
  [[nodiscard]] bool has_room_for_reply(std::size_t waiting_bytes) const {
    return waiting_bytes < Replies::kMaxCoalescedBytes ||
           (waiting_bytes < Replies::kMaxReservedBytes && !host.is_client_memory_scarce());
  }
  // Returns whether a read must keep its view, because the client has no room for the reply. If so,
  // resume_deferred_read() is called again.
  [[nodiscard]] bool must_wait_for_client(GroupId group);
  [[nodiscard]] bool is_waiting_for_client() const { return is_resume_scheduled_; }
  void stop_waiting_for_client() { client_wait_deadline_ms_ = 0; }
  // Lets the oldest request run, if it is a read that has a view.
  void resume_deferred_read() {
    if (!order.has_deferred_reads()) return;
    Request* oldest = order.find([](const Request&) { return true; });
    if (oldest->state() == Request::State::kDeferred) oldest->restart();
  }
  // Returns a function that calls `work(requests, arguments...)`, unless this object is destroyed.
  template <class Work>
  [[nodiscard]] auto while_alive(Work work) {
    if (!lifetime_token_) lifetime_token_ = std::make_shared<InFlightRequests*>(this);
    return [weak_requests = std::weak_ptr(lifetime_token_), work](auto... arguments) {
      if (const auto requests = weak_requests.lock()) work(**requests, arguments...);
    };
  }

  // ---- Waiting for keys
  // Returns whether a command such as BLPOP is blocked or may yet block. Later requests must wait.
  [[nodiscard]] bool has_blocking_request() const { return blocking_request != nullptr; }
  // Returns whether a request is blocked on keys, and all requests before it are answered.
  [[nodiscard]] bool is_oldest_request_blocked() const {
    return session.is_blocked && blocking_request == &replies.front();
  }

  // ---- Clients that cache values (server/tracking.hpp)
  // Records the command's keys for CLIENT TRACKING. Call it before the read, so that no change of
  // these keys is missed.
  void track_read_keys(const Command& command, Args args);
  // Returns the timestamp to pass to track_script_keys(). Call it before the script runs. Returns
  // nullopt if `command` is not a script, or if the client's reads are not tracked.
  [[nodiscard]] ScriptTrackingEpoch script_tracking_epoch(const Command& command) const {
    const bool is_script = command.has_flag(kScripting) && command.keys.numkeys_position != 0;
    if (!is_script || !session.tracking.should_track_read_keys()) return std::nullopt;
    return host.control().tracked_keys.change_epoch();
  }
  // Records the keys that a script has read, for CLIENT TRACKING. `call_report` is the text that
  // ScriptCallRecorder::encode_report() returned for the script.
  void track_script_keys(ScriptTrackingEpoch tracking_epoch_at_submit,
                         std::string_view call_report) {
    if (tracking_epoch_at_submit)
      host.control().tracked_keys.track_script_reads(
          session.id, ScriptCallRecorder::tracked_keys_in_report(call_report),
          *tracking_epoch_at_submit);
  }
  // Makes later invalidation messages wait for the reply of `request`. The reply may contain an old
  // value. If the invalidation arrived first, the client would keep that old value in its cache.
  void hold_invalidations_behind(Request& request) {
    if (session.tracking.is_on()) replies.hold_messages_behind(request);
  }

  // ---- The client has stopped sending, or is gone
  // Cancels any blocking command when the client's input ends. Otherwise BLPOP could pop an element
  // for a client that is gone, and the element would be lost.
  void on_end_of_input() {
    has_input_ended = true;
    if (blocking_request != nullptr) blocking_request->unblock_as_timed_out();
  }
  // Handles a disconnect: drops the waiting reads and writes. Other requests finish without replies.
  void on_disconnect() {
    is_disconnected = true;
    const Request* first_dropped = order.find([this](const Request& request) {
      return order.is_waiting(request) && request.access != Request::Access::kMessage;
    });
    if (first_dropped != nullptr) drop_waiting_requests_from(*first_dropped);
    on_end_of_input();
    resume_deferred_read();
  }
  // Ends the waiting requests from `first` on, without running them. The newest goes first, so that
  // none gets its turn. Call it only if their replies are discarded.
  void drop_waiting_requests_from(const Request& first) {
    std::vector<Request*> dropped;
    (void)order.find([&](Request& request) {
      if (order.is_waiting(request) && !order.is_before(request, first))
        dropped.push_back(&request);
      return false;
    });
    for (; !dropped.empty(); dropped.pop_back()) {
      dropped.back()->refusal_reason = Refusal::kRetry;
      finish(*dropped.back());
    }
  }

  // Records that the request has reached the processing phase `kind`, if the request is traced.
  void record_trace_event(const Request& request, RequestEvent::Kind kind) {
    if (const TraceHandle handle = request.trace_handle())
      host.control().tracer.record_event(handle, kind);
  }
  // Checks whether the client's user may run a request while `database` is selected.
  [[nodiscard]] AclCheckResult check_acl(const Command& command, Args args,
                                         std::uint32_t database) const {
    if (session.permissions == nullptr) return {};
    // Every database that the command may accept must be checked. SELECT has the session's limit.
    // MOVE has the node's, but accepts at least the standard databases in a transaction.
    const std::uint32_t database_count =
        command.has_flag(kSelectsDatabase)
            ? session.database_count
            : std::max(host.limits().database_count, kStandardDatabaseCount);
    return session.permissions->check(command, args, {database, database_count});
  }
  // Returns whether the client's ACL rules can't be sent with `command`, because nodes of release
  // 1.2 could not parse them. Only users of client.acl_file can have such rules.
  [[nodiscard]] bool are_acl_rules_too_new_for(const Command& command) const {
    return command.has_flag(kScripting) && session.has_database_limits() &&
           host.store().cluster_version() < ClusterVersion::k2_0;
  }
  // Returns the client's ACL permissions as text. A script carries this text in its log entry.
  [[nodiscard]] std::string_view acl_rules_text() const {
    return session.permissions ? std::string_view(session.permissions->rules_text())
                               : std::string_view();
  }

  ConnectionHost& host;
  Session& session;
  Replies& replies;
  const RoutingTable& routing;
  RequestOrder<Request> order;
  // For each shard, how many reads its leader has executed so far, remotely or through its log.
  std::map<GroupId, std::uint64_t> leader_served_read_counts;
  SlowWriteLimiter slow_write_limiter;
  Request* blocking_request = nullptr;  // the request that is blocked on keys or may yet block
  std::uint64_t last_deferral_id = 0;
  bool has_last_script_published = false;
  bool has_input_ended = false;
  bool is_disconnected = false;

 private:
  // How long a request may wait for a leader. Time during an election does not count. The wait is
  // counted in retries: each one uses up kWaitChargedPerRetryMs, regardless of its real duration.
  static constexpr std::uint64_t kMaxLeaderWaitMs = 2'400;
  static constexpr std::uint64_t kWaitChargedPerRetryMs = 12;

  [[nodiscard]] std::optional<Route> route_or_reply_error(const RouteBuilder& route_builder);
  // Schedules a retry of the queued requests. Without a `group`, the retry runs as soon as
  // possible. With a `group`, the retry waits for the next tick. A change of the group's leader,
  // locks or key ownership ends that wait early.
  void schedule_retry(std::optional<GroupId> group);
  void retry_oldest_request();
  [[nodiscard]] bool defer_retry_if_electing(Request& request);
  // Returns the oldest request that waits for a leader although a later write has run, or null.
  [[nodiscard]] Request* find_overtaken_request() const;

  // Set by mark_next_as_sub_request(), and consumed by the next add().
  SubRequestReceiver* next_sub_request_receiver_ = nullptr;
  std::map<GroupId, WriteTicket> last_write_tickets_;
  ValueSizeEstimate value_size_estimate_;
  std::uint64_t last_retry_at_ms_ = 0;
  std::optional<std::uint64_t> client_wait_deadline_ms_;  // set while the client has no room
  bool is_resume_scheduled_ = false;
  bool is_retry_scheduled_ = false;
  // Lets callbacks detect that this object was destroyed. They hold a weak_ptr to the token.
  std::shared_ptr<InFlightRequests*> lifetime_token_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Request::Request(InFlightRequests& connection_requests, const Command* request_command)
    : OrderedRequest(connection_requests.session.protocol),
      requests(connection_requests),
      command(request_command) {}

inline bool Request::wants_reply() const { return !requests.is_disconnected; }
inline bool Request::must_be_forwarded() const { return requests.should_forward(route); }
inline std::uint64_t Request::connection_id() const { return requests.session.id; }
inline bool Request::waits_for_outcome() const {
  return access != Access::kRead && requests.should_forward(route);
}
inline std::uint64_t Request::previous_forwarded_write_id() const {
  return requests.last_write_ticket(route.group).forwarded_request_id;
}
inline bool Request::can_follow_writes() const {
  return requests.last_write_ticket(route.group).channel ==
         requests.host.store().write_channel(route.group);
}
inline bool Request::should_wait_for_leader(Refusal refusal) const {
  return requests.should_forward(route) &&
         (refusal == Refusal::kNotLeader ||
          (refusal == Refusal::kNoQuorum && access != Access::kNone && !is_retried_alone()));
}
inline void Request::set_state(State new_state) {
  if (state() == State::kBlocked) retry_wait_.reset();
  requests.order.set_state(*this, new_state);
  // A retry waits until nothing runs.
  if (new_state != State::kRunning && new_state != State::kRefused && requests.order.needs_retry())
    requests.start_waiting_requests();
}
inline bool Request::try_start() {
  if (requests.order.may_start(*this)) return true;
  set_state(State::kWaiting);
  return false;
}

// Returns the request's trace. The trace is stored in the session while RequestExecutor::execute()
// runs, and in the request's timer afterwards.
inline TraceHandle Request::trace_handle() const {
  return timer ? timer->trace_handle : requests.session.current_trace;
}

inline void Request::refuse(Refusal refusal) {
  ConnectionHost& host = requests.host;
  Session& session = requests.session;
  writer().error(requests.refusal_text(route, refusal));
  refusal_reason = refusal;
  // A stopping node can't forward requests, so the client has to reconnect to another node.
  const bool must_reconnect = refusal == Refusal::kNotLeader && host.control().is_shutting_down &&
                              requests.should_forward(route);
  const bool must_close_connection =
      (is_outcome_unknown(refusal) || must_reconnect) && session.closes_on_unknown_outcome;
  // Act as if the connection had broken before this reply. Earlier replies are still sent.
  if (must_close_connection) discards_remaining_output = session.close_after_reply = true;
  requests.order.set_state(*this, State::kRunning);
  if (must_close_connection || requests.is_disconnected) requests.drop_waiting_requests_from(*this);
  InFlightRequests& connection_requests = requests;
  connection_requests.finish(*this);
  if (must_close_connection) connection_requests.on_end_of_input();
}

// ---- Beginning and ending -----------------------------------------------------------------------

template <class RequestType, class... Arguments>
RequestType& InFlightRequests::add(const Command* command, std::size_t reserved_bytes,
                                   std::size_t value_count, Arguments&&... arguments) {
  RequestType& request = replies.add(
      std::make_unique<RequestType>(*this, command, std::forward<Arguments>(arguments)...),
      reserved_bytes + value_count * value_size_estimate_.bytes());
  order.on_added(request);
  request.max_reply_value_count_ = value_count;
  request.is_suppressed = session.is_reply_suppressed();
  request.sub_request_receiver = std::exchange(next_sub_request_receiver_, nullptr);
  return request;
}

inline void InFlightRequests::finish(Request& request) {
  request.on_finish();
  order.on_finished(request);
  if (request.timer) {
    request.timer->stop_and_record_stats(host.control(), session, request.reply);
    if (request.timer->trace_handle) {
      request.timer->end_trace(host.control(), {.has_failed = request.reply.starts_with('-'),
                                                .is_read = request.is_read(),
                                                .group = request.route.group,
                                                .log_index = request.write_ticket.index});
    }
  }
  if (request.max_reply_value_count_ != 0) {
    value_size_estimate_.record_reply(request.reply.size(), request.max_reply_value_count_);
  }
  if (SubRequestReceiver* const receiver = request.sub_request_receiver) {
    // Pass the sub-request's reply to its parent. Both requests survive replies.complete(), because
    // the queue frees requests in order, and the unfinished parent comes first.
    receiver->parent_request().discards_remaining_output =
        receiver->parent_request().discards_remaining_output || request.discards_remaining_output;
    std::string reply = std::exchange(request.reply, {});
    const std::optional<Refusal> refusal = request.refusal_reason;
    replies.complete(request);
    return receiver->on_reply(std::move(reply), refusal);
  }
  replies.complete(request);
  host.schedule_connection(session.id);
  if (order.has_waiting_requests()) start_waiting_requests();
  resume_deferred_read();
}

template <class WriteReply>
void InFlightRequests::add_complete_reply(WriteReply write_reply, bool is_push_reply) {
  if (replies.empty()) return write_reply(replies.output_buffer());
  Request& request = add(nullptr, 0);
  write_reply(request.reply);
  // Check again whether replies are off, because `write_reply` may have executed CLIENT REPLY.
  request.is_suppressed = session.is_reply_suppressed() && !is_push_reply;
  if (is_push_reply) replies.hold_messages_behind(request);
  finish(request);
}

// ---- Routing ------------------------------------------------------------------------------------

inline std::optional<Route> InFlightRequests::route_or_reply_error(
    const RouteBuilder& route_builder) {
  if (route_builder.crosses_slots()) ++host.control().stats.cross_slot_commands;
  if (route_builder.crosses_databases()) ++host.control().stats.cross_database_commands;
  const std::string_view error = route_builder.error();
  if (error.empty()) return route_builder.route();
  reply_error(error);
  return std::nullopt;
}

inline bool InFlightRequests::check_lua_or_reply_error(OperationType type) {
  if (!has_scripts(type) || host.store().all_nodes_have_lua()) return true;
  std::string nodes_without_lua;
  for (const MemberStatus& member : host.control().cluster_status().members) {
    if (!lacks_lua(member.info.capabilities)) continue;
    if (member.info.state == MemberState::kRemoved) continue;
    nodes_without_lua +=
        (nodes_without_lua.empty() ? "node " : " and node ") + std::to_string(member.info.id.value);
  }
  reply_error("ERR scripts need Lua on every node, but " +
              (nodes_without_lua.empty() ? "one" : nodes_without_lua) +
              " has none; `make help` says how to build Seshat with Lua");
  return false;
}

// ---- Waiting ------------------------------------------------------------------------------------

inline std::uint64_t Request::retry_wait_ms() const {
  return retry_wait_ ? requests.host.control().now_ms() - retry_wait_->first_queued_at_ms : 0;
}

inline void Request::retry_later_or_refuse(RetryWaitReason reason) {
  if (requests.try_queue_for_retry(*this, reason)) return;
  if (reason == RetryWaitReason::kLeader || requests.host.control().is_shutting_down)
    return refuse(Refusal::kNotLeader);
  if (reason == RetryWaitReason::kSlowWrite) {
    writer().error("TRYAGAIN other slow writes keep this shard busy; nothing was done");
    return requests.finish(*this);
  }
  const Refusal refusal = reason == RetryWaitReason::kLogFull ? Refusal::kLogFull : Refusal::kRetry;
  if (!try_stay_blocked(refusal)) refuse(refusal);
}

inline bool Request::try_reroute(const RouteBuilder& route_builder) {
  if (const std::string_view error = route_builder.error(); !error.empty()) {
    writer().error(error);
    requests.finish(*this);
    return false;
  }
  route = route_builder.route();
  on_rerouted();
  return true;
}

inline bool InFlightRequests::try_queue_for_retry(Request& request, RetryWaitReason reason) {
  // Don't queue a request while the node is stopping. A stopping node can't forward the retry to a
  // leader.
  if (host.control().is_shutting_down || is_disconnected ||
      request.access == Request::Access::kNone)
    return false;
  const std::uint64_t now_ms = host.control().now_ms();
  const std::optional<Request::RetryWait> previous_wait = request.retry_wait_;
  const std::uint64_t first_queued_at_ms =
      previous_wait ? previous_wait->first_queued_at_ms : now_ms;
  std::uint64_t deadline_ms = first_queued_at_ms + host.limits().retry_timeout_ms;
  if (reason == RetryWaitReason::kLeader) {
    const bool was_waiting_for_leader = previous_wait && previous_wait->reason == reason;
    deadline_ms = std::min(deadline_ms, was_waiting_for_leader ? previous_wait->deadline_ms +
                                                                     (now_ms - last_retry_at_ms_) -
                                                                     kWaitChargedPerRetryMs
                                                               : now_ms + kMaxLeaderWaitMs);
  }
  if (now_ms >= deadline_ms) return false;
  const bool should_wait_for_tick =
      reason == RetryWaitReason::kSlowWrite ||
      (request.is_retried_alone() && request.route.routing_epoch == routing.routing_epoch());
  request.retry_wait_ = {reason, first_queued_at_ms, deadline_ms};
  request.set_state(Request::State::kRefused);
  host.schedule_connection(session.id);  // to notice a disconnect before a slow write begins
  schedule_retry(should_wait_for_tick ? std::optional(request.route.group) : std::nullopt);
  return true;
}

inline void InFlightRequests::schedule_retry(std::optional<GroupId> group) {
  if (std::exchange(is_retry_scheduled_, true)) return;
  auto retry = while_alive([](InFlightRequests& requests) { requests.retry_oldest_request(); });
  if (!group) return host.store().post(std::move(retry));
  host.store().run_on_shard_change_or_tick(std::max(*group, kFirstDataGroup), std::move(retry));
}

inline void InFlightRequests::retry_oldest_request() {
  is_retry_scheduled_ = false;
  if (!order.needs_retry()) return order.advance();
  if (order.next_to_retry() == nullptr) return;
  while (Request* overtaken = find_overtaken_request()) overtaken->refuse(Refusal::kNotLeader);
  Request* const request = order.next_to_retry();
  if (request == nullptr || defer_retry_if_electing(*request)) return;
  last_retry_at_ms_ = host.control().now_ms();
  order.retry_alone(*request);
}

// A leader that has dropped a frame may refuse one write and accept the next. A retry would then
// change the order.
inline Request* InFlightRequests::find_overtaken_request() const {
  std::map<GroupId, const Request*> last_executed_writes;
  (void)replies.find_first([&](const Request& other) {
    const bool has_run =
        other.is_complete && (!other.refusal_reason || may_have_run(*other.refusal_reason));
    if (other.access == Request::Access::kWrite && (has_run || other.has_ever_blocked()))
      last_executed_writes[other.route.group] = &other;
    return false;
  });
  return order.find([&](const Request& request) {
    return request.state() == Request::State::kRefused &&
           request.retry_wait_->reason == RetryWaitReason::kLeader &&
           last_executed_writes.contains(request.route.group) &&
           order.is_before(request, *last_executed_writes.at(request.route.group));
  });
}

inline bool InFlightRequests::defer_retry_if_electing(Request& request) {
  const auto waits_for_leader = [](const Request& other) {
    return other.state() == Request::State::kRefused &&
           other.retry_wait_->reason == RetryWaitReason::kLeader;
  };
  const auto is_electing = [this](GroupId group) {
    return host.store().should_wait_for_election(group);
  };
  if (!waits_for_leader(request) || !host.control().access.should_wait_for_leader ||
      !request.route.any_group_matches(is_electing))
    return false;
  const std::uint64_t deadline_ms = host.control().now_ms() + kMaxLeaderWaitMs;
  (void)order.find([&](Request& other) {
    if (waits_for_leader(other)) other.retry_wait_->deadline_ms = deadline_ms;
    return false;
  });
  schedule_retry(request.route.group);
  return true;
}

// The client may have stopped reading, or may send all its requests before it reads. The replies are
// then built after all, and the limits on its output apply.
inline bool InFlightRequests::must_wait_for_client(GroupId group) {
  constexpr std::uint64_t kMaxClientWaitMs = 10'000;
  if (has_room_for_reply(replies.unsent_reply_bytes())) {
    client_wait_deadline_ms_.reset();
    return false;
  }
  const std::uint64_t now_ms = host.control().now_ms();
  if (!client_wait_deadline_ms_) client_wait_deadline_ms_ = now_ms + kMaxClientWaitMs;
  if (now_ms >= *client_wait_deadline_ms_) return false;
  if (std::exchange(is_resume_scheduled_, true)) return true;
  host.schedule_connection(session.id);  // so that it keeps reading
  host.store().run_on_shard_change_or_tick(group, while_alive([](InFlightRequests& requests) {
                                             requests.is_resume_scheduled_ = false;
                                             requests.resume_deferred_read();
                                           }));
  return true;
}

inline void InFlightRequests::track_read_keys(const Command& command, Args args) {
  const bool is_non_script_read = command.has_flag(kReadOnly) && !command.has_flag(kScripting);
  if (!is_non_script_read || !session.tracking.should_track_read_keys()) return;
  for_each_key(command, args, [&](std::string_view key) {
    host.control().tracked_keys.track_key(session.id, key);
  });
}

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_HPP
