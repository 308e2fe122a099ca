// SPDX-License-Identifier: Apache-2.0
// seshat/node/raft_recorder.hpp - records the time of each step of a log entry or a client request,
// on this node and on others.
//
//   leader     Replica ──events──> [ ring of kMaxEvents ] ──> recorded_times(entry)
//                 │ AppendEntries "asks for times"                ^
//   follower      └──> Replica ──events──> RaftRecorder ── FollowerTimes in the reply
//
//   what a request waits for ── RequestEvent ──> recorded_times(request)
//                                                     ^
//   the leader, if the request was forwarded ── TraceSteps in the reply
//
// Other nodes report durations instead of timestamps, because the clocks of different machines
// can't be compared.
//
// Cost:    one check per incoming message. Events are recorded only after start_recording(), or
//          when another node asks for timings. A full ring drops its oldest events, so
//          recorded_times() may miss the first steps of old entries.
// Threads: the event loop only.
#ifndef SESHAT_NODE_RAFT_RECORDER_HPP
#define SESHAT_NODE_RAFT_RECORDER_HPP

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/cluster/raft_events.hpp"
#include "seshat/format/raft_types.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

// ---- The steps of a traced request --------------------------------------------------------------

//   SET k v            0    1420 us      Steps are nested. The steps directly below the request
//     execute          0      31         follow each other, so their times add up to the total.
//     replicate       50    1200
//       fsync         50     800         on this node
//       to node 2     52    1150         from sending until the answer
//         fsync      300     700         measured by node 2, and placed within that interval
//     apply ...
//
//   GET k              0     600 us      raft.read_mode = "read-index"
//     execute          0      20
//     ask a majority  20     570
//       to node 2     25     560
//     read from memory ...
//
// The steps of a leader that served a forwarded request are nested in the same way.

// A completed client request, from which a trace is built.
struct AnsweredRequest {
  std::string_view command = {};
  std::uint64_t began_at_us = 0;  // start of the request, by this node's steady clock
  std::uint64_t ended_at_us = 0;
  bool has_failed = false;
  bool is_read = false;
  GroupId group = {};
  Index index = {};  // log index, if the request is a write that this node proposed
};

// All timestamps in the following structs are microseconds of this node's steady clock. A timestamp
// is 0 if its event has not happened yet or was not recorded.

// When a message was sent to a peer, and when the peer's reply arrived.
struct PeerRoundTrip {
  NodeId id;
  std::uint64_t sent_at_us = 0;
  // When the peer's reply arrived. For a write, a reply counts only once the entry is on the peer's
  // disk.
  std::uint64_t answered_at_us = 0;
  // How long the peer took to sync the entries and to reply, by its own clock. Both durations are 0
  // if the peer runs an older release that does not report them.
  raft::FollowerTimes follower_times = {};
};

// When one log entry was proposed, written, synced, committed and applied.
struct EntryTimes {
  std::uint64_t proposed_at_us = 0;
  std::uint64_t write_started_at_us = 0;
  std::uint64_t synced_at_us = 0;
  std::uint64_t committed_at_us = 0;
  std::uint64_t applied_at_us = 0;
  std::vector<PeerRoundTrip> peers;
};

// One step of a traced request, such as forwarding the request or reading from disk.
struct RequestStep {
  RequestEvent::Kind kind = RequestEvent::Kind::kReply;
  std::uint64_t began_at_us = 0;
  GroupId group = {};
  std::uint64_t round = 0;  // the heartbeat round that confirms a ReadIndex read
  // Send and reply times of that heartbeat, for each peer.
  std::vector<PeerRoundTrip> peers = {};
  // The leader's trace, if this step sent a request to the leader.
  std::vector<TraceStep> leader_steps = {};
};

// The recorded timings of one traced client request.
struct RequestTimes {
  EntryTimes entry;  // the log entry's times, for a write that this node proposed
  std::vector<RequestStep> steps = {};

  [[nodiscard]] bool have_all_peers_replied() const {
    const auto have_all_answered = [](const std::vector<PeerRoundTrip>& peers) {
      return std::ranges::all_of(
          peers, [](const PeerRoundTrip& peer) { return peer.answered_at_us != 0; });
    };
    return have_all_answered(entry.peers) &&
           std::ranges::all_of(
               steps, [&](const RequestStep& step) { return have_all_answered(step.peers); });
  }
};

// Builds the trace steps of an answered request from its recorded `times`.
[[nodiscard]] std::vector<TraceStep> build_trace_steps(const AnsweredRequest& request, NodeId self,
                                                       const RequestTimes& times);

namespace trace_detail {

inline std::string_view step_name(RequestEvent::Kind kind) {
  switch (kind) {
    case RequestEvent::Kind::kForward:
      return "forward to the leader";
    case RequestEvent::Kind::kRequestReadIndex:
      return "ask the leader";
    case RequestEvent::Kind::kConfirmLeadership:
      return "ask a majority";
    case RequestEvent::Kind::kCatchUp:
      return "apply earlier writes";
    case RequestEvent::Kind::kExpire:
      return "remove an expired key";
    case RequestEvent::Kind::kReadMemory:
      return "read from memory";
    case RequestEvent::Kind::kReadDisk:
      return "read from disk";
    case RequestEvent::Kind::kReply:
    case RequestEvent::Kind::kConfirmed:
    case RequestEvent::Kind::kAnswered:
      break;
  }
  return "reply";
}

// Builds the trace of a request as a list of nested steps (spans). Their times are relative to the
// start of the request.
class TraceBuilder {
 public:
  TraceBuilder(const AnsweredRequest& request, NodeId self)
      : request_(request), own_node_id_(self), last_step_ended_at_us_(request.began_at_us) {
    add_step(request.command, self, 0, request.began_at_us, request.ended_at_us);
  }

  // Adds a top-level step to the trace, from the end of the previous top-level step to `end_at_us`.
  // If `end_at_us` is 0 (unknown), the step has length 0.
  void add_top_level_step(std::string_view name, std::uint64_t end_at_us) {
    const std::uint64_t clamped_end_at_us =
        std::clamp(end_at_us, last_step_ended_at_us_, request_.ended_at_us);
    add_step(name, own_node_id_, 1, last_step_ended_at_us_, clamped_end_at_us);
    last_step_ended_at_us_ = clamped_end_at_us;
  }
  // Adds a step that ran on this node, as a child of the last top-level step.
  void add_local_child_step(std::string_view name, std::uint64_t began_at_us,
                            std::uint64_t ended_at_us) {
    add_step(name, own_node_id_, 2, began_at_us, ended_at_us);
  }
  void add_peer_round_trip(const PeerRoundTrip& peer);
  void add_leader_steps(const std::vector<TraceStep>& steps, std::uint64_t sent_at_us);

  [[nodiscard]] std::vector<TraceStep> take_steps() { return std::move(steps_); }

 private:
  // Appends a step (a timed span) to the trace.
  void add_step(std::string_view name, NodeId node, std::uint32_t depth, std::uint64_t began_at_us,
                std::uint64_t ended_at_us) {
    steps_.push_back({std::string(name), node, depth, began_at_us - request_.began_at_us,
                      ended_at_us - began_at_us});
  }

  const AnsweredRequest& request_;
  NodeId own_node_id_;
  std::uint64_t last_step_ended_at_us_;
  std::vector<TraceStep> steps_;
};

// Adds a trace step for the round trip to a peer, with the peer's fsync as its child. Assumes that
// the network delay is the same in both directions.
inline void TraceBuilder::add_peer_round_trip(const PeerRoundTrip& peer) {
  const std::string name = "to node " + std::to_string(peer.id.value);
  if (peer.answered_at_us == 0) {
    return add_local_child_step(name + " (no answer yet)", peer.sent_at_us,
                                std::max(peer.sent_at_us, request_.ended_at_us));
  }
  add_local_child_step(name, peer.sent_at_us, peer.answered_at_us);
  const std::uint64_t round_trip_us = peer.answered_at_us - peer.sent_at_us;
  const std::uint64_t held_us = std::min<std::uint64_t>(peer.follower_times.held_us, round_trip_us);
  const std::uint64_t sync_us = std::min<std::uint64_t>(peer.follower_times.sync_us, held_us);
  if (sync_us == 0) return;
  const std::uint64_t began_at_us =
      peer.sent_at_us + (round_trip_us - held_us) / 2 + (held_us - sync_us) / 2;
  add_step("write and fsync", peer.id, 3, began_at_us, began_at_us + sync_us);
}

// Adds the leader's trace as children of the last top-level step. The children are clamped to fit
// inside their parent, because they were timed by another clock.
inline void TraceBuilder::add_leader_steps(const std::vector<TraceStep>& steps,
                                           std::uint64_t sent_at_us) {
  constexpr std::uint32_t kMaxDepth = 8;
  if (steps.empty()) return;
  const std::uint64_t round_trip_us = last_step_ended_at_us_ - sent_at_us;
  const std::uint64_t time_on_leader_us = std::min(steps.front().took_us, round_trip_us);
  const std::uint64_t leader_began_at_us = sent_at_us + (round_trip_us - time_on_leader_us) / 2;
  for (const TraceStep& step : steps) {
    const std::uint64_t begin_us = std::min(step.begin_us, time_on_leader_us);
    const std::uint64_t took_us = std::min(step.took_us, time_on_leader_us - begin_us);
    add_step(step.name, step.node, 2 + std::min(step.depth, kMaxDepth),
             leader_began_at_us + begin_us, leader_began_at_us + begin_us + took_us);
  }
}

// Adds a write request's steps to its trace. The first step is "execute", and the last is "reply".
inline void add_write_steps(TraceBuilder& steps, const EntryTimes& times,
                            std::uint64_t ended_at_us) {
  steps.add_top_level_step("execute", times.proposed_at_us);
  std::uint64_t first_sent_at_us = times.write_started_at_us;
  for (const PeerRoundTrip& peer : times.peers) {
    first_sent_at_us =
        first_sent_at_us == 0 ? peer.sent_at_us : std::min(first_sent_at_us, peer.sent_at_us);
  }
  steps.add_top_level_step("wait for other writes", first_sent_at_us);
  steps.add_top_level_step("replicate", times.committed_at_us);
  if (times.synced_at_us != 0) {
    steps.add_local_child_step("write and fsync", times.write_started_at_us, times.synced_at_us);
  } else if (times.write_started_at_us != 0) {
    steps.add_local_child_step("write and fsync (not complete yet)", times.write_started_at_us,
                               std::max(times.write_started_at_us, ended_at_us));
  }
  for (const PeerRoundTrip& peer : times.peers) steps.add_peer_round_trip(peer);
  steps.add_top_level_step("apply", times.applied_at_us);
  steps.add_top_level_step("reply", ended_at_us);
}

}  // namespace trace_detail

inline std::vector<TraceStep> build_trace_steps(const AnsweredRequest& request, NodeId self,
                                                const RequestTimes& times) {
  trace_detail::TraceBuilder steps(request, self);
  if (times.entry.proposed_at_us != 0) {
    trace_detail::add_write_steps(steps, times.entry, request.ended_at_us);
    return steps.take_steps();
  }
  if (times.steps.empty()) {
    const bool is_successful_read = request.is_read && !request.has_failed;
    steps.add_top_level_step(is_successful_read ? "read from memory" : "execute",
                             request.ended_at_us);
    return steps.take_steps();
  }
  steps.add_top_level_step("execute", times.steps.front().began_at_us);
  for (std::size_t i = 0; i < times.steps.size(); ++i) {
    const RequestStep& step = times.steps[i];
    const bool is_last_step = i + 1 == times.steps.size();
    steps.add_top_level_step(trace_detail::step_name(step.kind),
                             is_last_step ? request.ended_at_us : times.steps[i + 1].began_at_us);
    for (const PeerRoundTrip& peer : step.peers) steps.add_peer_round_trip(peer);
    steps.add_leader_steps(step.leader_steps, step.began_at_us);
  }
  return steps.take_steps();
}

// Records the times of Raft events, from which request traces are built.
class RaftRecorder final : public RaftListener {
 public:
  static constexpr std::size_t kMaxEvents = 16'384;
  // The maximum number of detailed traces that are built per second for forwarded requests.
  // Building a trace is expensive, because it scans all recorded events.
  static constexpr std::uint64_t kMaxTracesPerSecond = 500;

  // A function that returns the current time. It is called only while timings are recorded.
  using Clock = std::function<std::chrono::steady_clock::time_point()>;
  RaftRecorder(Clock clock, NodeId self) : clock_(std::move(clock)), own_node_id_(self) {}

  // Starts recording Raft events. Recording stops once stop_recording() has been called for each
  // start_recording().
  void start_recording() {
    ++active_recording_count_;
    update_is_listening();
  }
  // Undoes one start_recording(). The last call stops the recording and discards the recorded
  // events.
  void stop_recording();
  // Returns the times at which the log entry `index` was proposed, replicated and applied. Ignores
  // events before `since_us`, because they may belong to an overwritten entry with the same index.
  [[nodiscard]] EntryTimes recorded_times(GroupId group, Index index, std::uint64_t since_us) const;

  // ---- Requests
  // Returns a new id for a traced request (TraceHandle::id).
  [[nodiscard]] std::uint64_t new_trace_id() { return next_trace_id_++; }
  [[nodiscard]] RequestTimes recorded_times(std::uint64_t trace_id,
                                            const AnsweredRequest& request) const;
  [[nodiscard]] std::vector<TraceStep> build_trace_steps(const AnsweredRequest& request,
                                                         const RequestTimes& times) const {
    return seshat::build_trace_steps(request, own_node_id_, times);
  }
  // Discards the recorded steps of a request. Call it for each id from new_trace_id(), after the
  // last event of the request.
  void discard_trace(std::uint64_t trace_id) { traced_requests_.erase(trace_id); }

  // ---- Other listeners
  // Forwards all Raft events to `listener` as well. Null ends the forwarding.
  void forward_events_to(RaftListener* listener) {
    downstream_listener_ = listener;
    update_is_listening();
  }

  // ---- RaftListener
  void on_raft_event(const RaftEvent& event) override {
    if (downstream_listener_ != nullptr) downstream_listener_->on_raft_event(event);
    if (!append_timings_.empty()) update_append_times(event);
    if (active_recording_count_ == 0) return;
    record_event({event.kind, now_us(), event.group, event.first, event.last, event.write_id});
  }
  void on_request_event(const RequestEvent& event) override;
  void on_step(GroupId group, const raft::Raft& raft) override {
    if (downstream_listener_ != nullptr) downstream_listener_->on_step(group, raft);
  }
  void on_message_received(GroupId group, const raft::Message& message) override;
  void before_message_sent(GroupId group, raft::Message& message) override;
  [[nodiscard]] TraceHandle begin_forwarded_trace(std::uint32_t min_duration_us) override {
    start_recording();
    const TraceHandle trace{new_trace_id(), min_duration_us};
    traced_requests_[trace.id].began_at_us = now_us();
    return trace;
  }
  [[nodiscard]] std::vector<TraceStep> end_forwarded_trace(const TraceHandle& trace, GroupId group,
                                                           Index index) override;

 private:
  // The maximum number of received AppendEntries for which a follower keeps timings.
  static constexpr std::size_t kMaxAppendTimings = 256;

  struct RecordedEvent {
    RaftEvent::Kind kind{};
    std::uint64_t at_us = 0;
    GroupId group = {};
    Index first = {};
    Index last = {};
    std::uint64_t write_id = 0;
    NodeId peer = {};
    raft::FollowerTimes follower_times = {};
    std::uint64_t round = 0;  // heartbeat round, if the event is a message
  };
  // The timings recorded so far for one traced request.
  struct RequestTimeline {
    std::uint64_t began_at_us = 0;  // arrival time; set only for requests forwarded to this node
    std::vector<RequestStep> steps;
  };
  // A received AppendEntries for which the leader wants this follower's timings.
  struct AppendEntriesTiming {
    GroupId group;
    Index last;
    std::uint64_t received_at_us = 0;
    std::uint64_t write_id = 0;
    std::uint64_t write_started_at_us = 0;
    std::uint64_t synced_at_us = 0;
  };

  [[nodiscard]] std::uint64_t now_us() const { return to_us(clock_().time_since_epoch()); }
  // Records when an AppendEntries arrived, so that the reply can tell how long this follower took.
  void start_timing_append(GroupId group, const raft::AppendEntries& append) {
    if (append.entries.empty()) return;
    if (append_timings_.size() >= kMaxAppendTimings) append_timings_.pop_front();
    append_timings_.push_back({group, append.entries.back().index, now_us()});
    update_is_listening();
  }
  // Records when this follower starts writing and finishes syncing each traced AppendEntries.
  void update_append_times(const RaftEvent& event);
  [[nodiscard]] std::optional<raft::FollowerTimes> take_follower_times(GroupId group,
                                                                       Index match_index);
  // Adds `event` to the ring buffer, overwriting the oldest event if the buffer is full.
  void record_event(const RecordedEvent& event) {
    if (event_ring_.size() < kMaxEvents) return event_ring_.push_back(event);
    event_ring_[oldest_event_position_] = event;
    oldest_event_position_ = (oldest_event_position_ + 1) % kMaxEvents;
  }
  [[nodiscard]] std::vector<PeerRoundTrip> heartbeat_times_of(const RequestStep& step) const;
  // Stores the time of `event` in `times` if the event concerns the log entry `index`.
  static void update_entry_times(const RecordedEvent& event, Index index, std::uint64_t& write_id,
                                 EntryTimes& times);
  // Turns Raft events on while a recording, a traced AppendEntries or another listener needs them.
  void update_is_listening() {
    is_listening =
        active_recording_count_ != 0 || !append_timings_.empty() || downstream_listener_ != nullptr;
  }

  Clock clock_;
  NodeId own_node_id_;
  RaftListener* downstream_listener_ = nullptr;
  // The number of recordings in progress. Raft events are stored only while this count is above 0.
  std::size_t active_recording_count_ = 0;
  std::vector<RecordedEvent> event_ring_;
  std::size_t oldest_event_position_ = 0;  // an index into `event_ring_`
  std::deque<AppendEntriesTiming> append_timings_;

  std::map<std::uint64_t, RequestTimeline> traced_requests_;  // by trace id
  std::uint64_t next_trace_id_ = 1;
  RateLimiter trace_rate_limiter_{kMaxTracesPerSecond};
};

// =================================================================================================
// Bodies
// =================================================================================================

inline void RaftRecorder::stop_recording() {
  if (--active_recording_count_ == 0) {
    event_ring_.clear();
    oldest_event_position_ = 0;
    traced_requests_.clear();
  }
  update_is_listening();
}

inline void RaftRecorder::on_message_received(GroupId group, const raft::Message& message) {
  if (downstream_listener_ != nullptr) downstream_listener_->on_message_received(group, message);
  if (const auto* append = std::get_if<raft::AppendEntries>(&message.body)) {
    if (append->asks_for_times) start_timing_append(group, *append);
    return;
  }
  const auto* reply = std::get_if<raft::AppendEntriesReply>(&message.body);
  if (reply == nullptr || active_recording_count_ == 0) return;
  record_event({.kind = RaftEvent::Kind::kAnswered,
                .at_us = now_us(),
                .group = group,
                .last = reply->success ? reply->match_index : Index{},
                .peer = message.from,
                .follower_times = reply->times,
                .round = reply->round});
}

inline void RaftRecorder::before_message_sent(GroupId group, raft::Message& message) {
  if (downstream_listener_ != nullptr) downstream_listener_->before_message_sent(group, message);
  if (auto* reply = std::get_if<raft::AppendEntriesReply>(&message.body)) {
    if (append_timings_.empty() || !reply->success) return;
    reply->times = take_follower_times(group, reply->match_index).value_or(raft::FollowerTimes{});
    return;
  }
  auto* append = std::get_if<raft::AppendEntries>(&message.body);
  if (append == nullptr || active_recording_count_ == 0) return;
  RecordedEvent sent_event{.kind = RaftEvent::Kind::kSent,
                           .at_us = now_us(),
                           .group = group,
                           .peer = message.to,
                           .round = append->round};
  if (!append->entries.empty()) {
    append->asks_for_times = true;
    sent_event.first = append->entries.front().index;
    sent_event.last = append->entries.back().index;
  }
  record_event(sent_event);
}

// ---- The leader ---------------------------------------------------------------------------------

inline EntryTimes RaftRecorder::recorded_times(GroupId group, Index index,
                                               std::uint64_t since_us) const {
  EntryTimes times;
  std::uint64_t write_id = 0;
  for (std::size_t i = 0; i < event_ring_.size(); ++i) {
    const RecordedEvent& event = event_ring_[(oldest_event_position_ + i) % event_ring_.size()];
    if (event.group == group && event.at_us >= since_us)
      update_entry_times(event, index, write_id, times);
  }
  return times;
}

// Adds the event's time to `times` if the event concerns entry `index`. Only the first event of
// each kind counts. `write_id` remembers, between calls, which disk write contains the entry.
inline void RaftRecorder::update_entry_times(const RecordedEvent& event, Index index,
                                             std::uint64_t& write_id, EntryTimes& times) {
  const auto set_once_if = [&](std::uint64_t& at_us, bool is_match) {
    if (at_us == 0 && is_match) at_us = event.at_us;
  };
  const bool covers_entry = event.first <= index && index <= event.last;
  const auto peer = std::ranges::find(times.peers, event.peer, &PeerRoundTrip::id);
  switch (event.kind) {
    case RaftEvent::Kind::kProposed:
      return set_once_if(times.proposed_at_us, event.last == index);
    case RaftEvent::Kind::kWriting:
      if (covers_entry && times.write_started_at_us == 0) write_id = event.write_id;
      return set_once_if(times.write_started_at_us, covers_entry);
    case RaftEvent::Kind::kSynced:
      return set_once_if(times.synced_at_us,
                         times.write_started_at_us != 0 && event.write_id >= write_id);
    case RaftEvent::Kind::kSent:
      if (covers_entry && peer == times.peers.end())
        times.peers.push_back({event.peer, event.at_us});
      return;
    case RaftEvent::Kind::kAnswered:
      if (peer == times.peers.end() || peer->answered_at_us != 0 || event.last < index) return;
      peer->answered_at_us = event.at_us;
      peer->follower_times = event.follower_times;
      return;
    case RaftEvent::Kind::kCommitted:
      return set_once_if(times.committed_at_us, covers_entry);
    case RaftEvent::Kind::kApplied:
      return set_once_if(times.applied_at_us, event.last >= index);
    case RaftEvent::Kind::kLeaderChanged:
      return;
  }
}

// ---- Requests -----------------------------------------------------------------------------------

inline void RaftRecorder::on_request_event(const RequestEvent& event) {
  if (event.trace_id == 0 || active_recording_count_ == 0) return;
  std::vector<RequestStep>& steps = traced_requests_[event.trace_id].steps;
  const bool updates_last_step =
      event.kind == RequestEvent::Kind::kConfirmed || event.kind == RequestEvent::Kind::kAnswered;
  if (!updates_last_step) {
    const bool is_same_step = !steps.empty() && steps.back().kind == event.kind;
    if (!is_same_step) steps.push_back({event.kind, now_us(), event.group});
  } else if (!steps.empty()) {
    steps.back().round = event.round;
    if (event.steps != nullptr) steps.back().leader_steps = *event.steps;
  }
}

inline RequestTimes RaftRecorder::recorded_times(std::uint64_t trace_id,
                                                 const AnsweredRequest& request) const {
  RequestTimes times;
  if (request.index != Index{}) {
    times.entry = recorded_times(request.group, request.index, request.began_at_us);
  }
  const auto found = traced_requests_.find(trace_id);
  if (found == traced_requests_.end()) return times;
  times.steps = found->second.steps;
  for (RequestStep& step : times.steps) {
    if (step.round != 0) step.peers = heartbeat_times_of(step);
  }
  return times;
}

// Returns each peer's send and reply times for the heartbeat round of `step`. A
// reply to a later round also counts, because a reply names only the latest round received.
inline std::vector<PeerRoundTrip> RaftRecorder::heartbeat_times_of(const RequestStep& step) const {
  std::vector<PeerRoundTrip> peers;
  for (std::size_t i = 0; i < event_ring_.size(); ++i) {
    const RecordedEvent& event = event_ring_[(oldest_event_position_ + i) % event_ring_.size()];
    if (event.group != step.group || event.at_us < step.began_at_us || event.round < step.round) {
      continue;
    }
    const auto peer = std::ranges::find(peers, event.peer, &PeerRoundTrip::id);
    if (event.kind == RaftEvent::Kind::kSent && peer == peers.end()) {
      peers.push_back({event.peer, event.at_us});
    }
    if (event.kind == RaftEvent::Kind::kAnswered && peer != peers.end() &&
        peer->answered_at_us == 0) {
      peer->answered_at_us = event.at_us;
    }
  }
  return peers;
}

// Ends the trace of a forwarded request and returns the trace's steps. If the request took less
// than `trace.min_duration_us`, returns only its total time.
inline std::vector<TraceStep> RaftRecorder::end_forwarded_trace(const TraceHandle& trace,
                                                                GroupId group, Index index) {
  const AnsweredRequest answered{.command = "on the leader",
                                 .began_at_us = traced_requests_[trace.id].began_at_us,
                                 .ended_at_us = now_us(),
                                 .group = group,
                                 .index = index};
  const std::uint64_t took_us = answered.ended_at_us - answered.began_at_us;
  const bool has_steps = index != Index{} || !traced_requests_[trace.id].steps.empty();
  std::vector<TraceStep> steps;
  if (has_steps && took_us >= trace.min_duration_us &&
      trace_rate_limiter_.try_acquire(answered.ended_at_us)) {
    steps = build_trace_steps(answered, recorded_times(trace.id, answered));
  } else {
    steps.push_back({std::string(answered.command), own_node_id_, 0, 0, took_us});
  }
  discard_trace(trace.id);
  stop_recording();
  return steps;
}

// ---- A follower ---------------------------------------------------------------------------------

inline void RaftRecorder::update_append_times(const RaftEvent& event) {
  if (event.kind == RaftEvent::Kind::kLeaderChanged) {
    std::erase_if(append_timings_,
                  [&](const AppendEntriesTiming& timing) { return timing.group == event.group; });
    return update_is_listening();
  }
  for (AppendEntriesTiming& timing : append_timings_) {
    if (timing.group != event.group) continue;
    if (event.kind == RaftEvent::Kind::kWriting && timing.write_started_at_us == 0 &&
        event.last >= timing.last) {
      timing.write_started_at_us = now_us();
      timing.write_id = event.write_id;
    }
    if (event.kind == RaftEvent::Kind::kSynced && timing.write_started_at_us != 0 &&
        timing.synced_at_us == 0 && event.write_id >= timing.write_id) {
      timing.synced_at_us = now_us();
    }
  }
}

// Returns this follower's timings for the latest AppendEntries that ends at or before
// `match_index`. Removes the timings of that message and of all earlier ones.
inline std::optional<raft::FollowerTimes> RaftRecorder::take_follower_times(GroupId group,
                                                                            Index match_index) {
  std::optional<raft::FollowerTimes> follower_times;
  const std::uint64_t replied_at_us = now_us();
  const auto elapsed_us = [](std::uint64_t begin_us, std::uint64_t end_us) {
    return static_cast<std::uint32_t>(std::min<std::uint64_t>(end_us - begin_us, UINT32_MAX));
  };
  std::erase_if(append_timings_, [&](const AppendEntriesTiming& timing) {
    if (timing.group != group || timing.last > match_index) return false;
    follower_times.emplace();
    follower_times->held_us = std::max(elapsed_us(timing.received_at_us, replied_at_us), 1U);
    if (timing.synced_at_us != 0)
      follower_times->sync_us = elapsed_us(timing.write_started_at_us, timing.synced_at_us);
    return true;
  });
  update_is_listening();
  return follower_times;
}

}  // namespace seshat

#endif  // SESHAT_NODE_RAFT_RECORDER_HPP
