// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/raft_events.hpp - what happens in the Raft groups of a node, step by step.
//
//   Replica ──────────────────────────────── RaftEvent, messages ──> RaftListener
//   Replica, RequestForwarder, the server ── RequestEvent ───────────────^
//
// A listener sees every phase of an entry: proposed, sent, written, on disk, committed, applied. It
// also sees what a traced request waits for, and the Raft core's state after each step (for
// add_ons/http/event_writer.hpp). A listener has no influence on Raft. Events carry no timestamps, so a
// listener that needs the time reads a clock itself.
//
// Cost:    while `is_listening` is false, one branch for each step, and one call for each message
//          that arrives.
// Threads: the owner of the replica makes every call.
#ifndef SESHAT_CLUSTER_RAFT_EVENTS_HPP
#define SESHAT_CLUSTER_RAFT_EVENTS_HPP

#include <cstdint>
#include <vector>

#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// An event in a Raft group, such as a commit, that a Replica reports to its RaftListener.
struct RaftEvent {
  enum class Kind : std::uint8_t {
    kProposed,  // the leader appended entry `last_index` to its log in memory
    // Entries `first_index` to `last_index` are being written to disk, as the write `write_id`.
    kWriting,
    kSynced,         // the write `write_id` and all earlier ones are on disk
    kCommitted,      // entries `first_index` to `last_index` are committed
    kApplied,        // all entries up to `last_index` are applied
    kLeaderChanged,  // this node has learned of a change of leader or term
    // A message was sent to a follower, or its reply arrived. Only RaftRecorder uses these kinds.
    kSent,
    kAnswered,
  };
  Kind kind = Kind::kProposed;
  GroupId group = {};
  // `first_index` and `last_index` are the range of log entries that the event is about; see Kind.
  Index first_index = {};
  Index last_index = {};
  std::uint64_t write_id = 0;
};

// Identifies the trace of a client request. Converts to false if the request is not traced.
struct TraceHandle {
  std::uint64_t id = 0;               // 0: this request is not traced
  std::uint32_t min_duration_us = 1;  // keep the trace only if the request takes at least this long
  bool is_requested_by_client = false;

  explicit operator bool() const { return id != 0; }
};

// An event in the handling of a client request, reported for tracing.
struct RequestEvent {
  enum class Kind : std::uint8_t {
    // Each of the following kinds ends the current phase of the request and begins a new one.
    kForward,            // a write was sent to the leader
    kRequestReadIndex,   // a read asks the leader which entry this node must have applied
    kConfirmLeadership,  // a read waits for a majority to confirm that this node still leads
    kCatchUp,            // a read waits until this node has applied earlier writes
    kAwaitExpiry,  // a read has found an expired key, and waits for the log entry that removes it
    kReadMemory,
    kReadDisk,
    kReply,
    // The following kinds add details to the current phase of the request.
    kLeadershipConfirmed,  // a majority has answered heartbeat `heartbeat_round`
    kLeaderAnswered,       // the leader has answered, perhaps with its own spans
  };
  Kind kind = Kind::kReply;
  std::uint64_t trace_id = 0;  // the request's TraceHandle::id; 0: the request is not traced
  GroupId group = {};
  std::uint64_t heartbeat_round = 0;  // the heartbeat round, if `kind` is kLeadershipConfirmed
  // The spans in the leader's reply, or null. The pointer is valid only during on_request_event().
  const std::vector<TraceSpan>* leader_spans = nullptr;
};

// An observer of the events, messages and requests in this node's Raft groups.
class RaftListener {
 public:
  // Whether the listener wants events. While this flag is false, only on_message_received() is
  // called.
  bool is_listening = false;

  virtual void on_raft_event(const RaftEvent& /*event*/) {}
  virtual void on_request_event(const RequestEvent& /*event*/) {}
  // Called when the Raft core has handled an input or produced output. The listener may keep the
  // reference `raft` for as long as it gets calls for `group`.
  virtual void on_raft_step(GroupId /*group*/, const raft::Raft& /*raft*/) {}
  // Called when `message` has arrived, before Raft handles it.
  virtual void on_message_received(GroupId group, const raft::Message& message) = 0;
  // Called before `message` is sent. The listener may add timing data (raft::FollowerTimes) to the
  // message.
  virtual void before_message_sent(GroupId group, raft::Message& message) = 0;
  // Starts tracing a request that another node has forwarded to this leader. The sender wants the
  // trace only if the request takes at least `min_duration_us`. A call of end_forwarded_trace()
  // must follow.
  [[nodiscard]] virtual TraceHandle begin_forwarded_trace(std::uint32_t /*min_duration_us*/) {
    return {};
  }
  // Ends the trace of a forwarded request and returns its spans. `index` is a write's log index.
  [[nodiscard]] virtual std::vector<TraceSpan> end_forwarded_trace(const TraceHandle& /*trace*/,
                                                                   GroupId /*group*/,
                                                                   Index /*index*/) {
    return {};
  }

 protected:
  ~RaftListener() = default;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_RAFT_EVENTS_HPP
