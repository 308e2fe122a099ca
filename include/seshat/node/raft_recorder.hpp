// SPDX-License-Identifier: Apache-2.0
// seshat/node/raft_recorder.hpp - records the time of each phase of a log entry or a client
// request, on this node and on others.
//
//   leader     Replica ──events──> [ ring of kMaxEvents ] ──> recorded_times(entry)
//                 │ AppendEntries "asks for times"                ^
//   follower      └──> Replica ──events──> RaftRecorder ── FollowerTimes in the reply
//
//   what a request waits for ── RequestEvent ──> recorded_times(request)
//                                                     ^
//   the leader, if the request was forwarded ── TraceSpans in the reply
//
// Other nodes report durations instead of timestamps, because the clocks of different machines
// can't be compared.
//
// Cost:    one check per incoming message. Events are recorded only after start_recording(), or
//          when another node asks for timings. A full ring drops its oldest events, so
//          recorded_times() may miss the first phases of old entries.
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
#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// ---- The spans of a traced request --------------------------------------------------------------

//   SET k v            0    1420 us      Spans are nested. The spans directly below the request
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
// The spans of a leader that served a forwarded request are nested in the same way.

// A completed client request, from which a trace is built.
struct AnsweredRequest {
  std::string_view command = {};
  std::uint64_t began_at_us = 0;  // start of the request, by this node's steady clock
  std::uint64_t ended_at_us = 0;
  bool has_failed = false;
  bool is_read = false;
  GroupId group = {};
  Index log_index = {};  // log index, if the request is a write that this node proposed
};

// All timestamps in the following structs are microseconds of this node's steady clock. A timestamp
// is 0 if its event has not happened yet or was not recorded.

// When a message was sent to a peer, and when the peer's reply arrived.
struct PeerRoundTrip {
  NodeId peer_id;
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
  std::vector<PeerRoundTrip> peer_round_trips;
};

// One phase of a traced request, such as forwarding the request or reading from disk.
struct RequestPhase {
  RequestEvent::Kind kind = RequestEvent::Kind::kReply;
  std::uint64_t began_at_us = 0;
  GroupId group = {};
  std::uint64_t heartbeat_round = 0;  // the heartbeat round that confirms a ReadIndex read
  // Send and reply times of that heartbeat, for each peer.
  std::vector<PeerRoundTrip> peer_round_trips = {};
  // The leader's trace, if this phase sent a request to the leader.
  std::vector<TraceSpan> leader_spans = {};
};

// The recorded timings of one traced client request.
struct RequestTimes {
  EntryTimes entry_times;  // the log entry's times, for a write that this node proposed
  std::vector<RequestPhase> phases = {};

  [[nodiscard]] bool have_all_peers_replied() const {
    const auto have_all_answered = [](const std::vector<PeerRoundTrip>& round_trips) {
      return std::ranges::all_of(round_trips, [](const PeerRoundTrip& round_trip) {
        return round_trip.answered_at_us != 0;
      });
    };
    return have_all_answered(entry_times.peer_round_trips) &&
           std::ranges::all_of(phases, [&](const RequestPhase& phase) {
             return have_all_answered(phase.peer_round_trips);
           });
  }
};

// Builds the spans of an answered request from the times recorded for it.
[[nodiscard]] std::vector<TraceSpan> build_trace_spans(const AnsweredRequest& request, NodeId self,
                                                       const RequestTimes& request_times);

namespace trace_detail {

inline std::string_view phase_name(RequestEvent::Kind kind) {
  switch (kind) {
    case RequestEvent::Kind::kForward:
      return "forward to the leader";
    case RequestEvent::Kind::kRequestReadIndex:
      return "ask the leader";
    case RequestEvent::Kind::kConfirmLeadership:
      return "ask a majority";
    case RequestEvent::Kind::kCatchUp:
      return "apply earlier writes";
    case RequestEvent::Kind::kAwaitExpiry:
      return "remove an expired key";
    case RequestEvent::Kind::kReadMemory:
      return "read from memory";
    case RequestEvent::Kind::kReadDisk:
      return "read from disk";
    case RequestEvent::Kind::kReply:
    case RequestEvent::Kind::kLeadershipConfirmed:
    case RequestEvent::Kind::kLeaderAnswered:
      break;
  }
  return "reply";
}

// Builds the trace of a request as a list of nested spans. Their times are relative to the start of
// the request.
class TraceBuilder {
 public:
  TraceBuilder(const AnsweredRequest& request, NodeId self)
      : request_(request), own_node_id_(self), last_span_ended_at_us_(request.began_at_us) {
    add_span(request.command, self, 0, request.began_at_us, request.ended_at_us);
  }

  // Adds a top-level span to the trace, from the end of the previous top-level span to `end_at_us`.
  // If `end_at_us` is 0 (unknown), the span has length 0.
  void add_top_level_span(std::string_view name, std::uint64_t end_at_us) {
    const std::uint64_t clamped_end_at_us =
        std::clamp(end_at_us, last_span_ended_at_us_, request_.ended_at_us);
    add_span(name, own_node_id_, 1, last_span_ended_at_us_, clamped_end_at_us);
    last_span_ended_at_us_ = clamped_end_at_us;
  }
  // Adds a span that ran on this node, as a child of the last top-level span.
  void add_local_child_span(std::string_view name, std::uint64_t began_at_us,
                            std::uint64_t ended_at_us) {
    add_span(name, own_node_id_, 2, began_at_us, ended_at_us);
  }
  void add_peer_round_trip(const PeerRoundTrip& round_trip);
  void add_leader_spans(const std::vector<TraceSpan>& spans, std::uint64_t sent_at_us);

  [[nodiscard]] std::vector<TraceSpan> take_spans() { return std::move(spans_); }

 private:
  void add_span(std::string_view name, NodeId node, std::uint32_t depth, std::uint64_t began_at_us,
                std::uint64_t ended_at_us) {
    spans_.push_back({std::string(name), node, depth, began_at_us - request_.began_at_us,
                      ended_at_us - began_at_us});
  }

  const AnsweredRequest& request_;
  NodeId own_node_id_;
  std::uint64_t last_span_ended_at_us_;
  std::vector<TraceSpan> spans_;
};

// Adds a span for the round trip to a peer, with the peer's fsync as its child. Assumes that
// the network delay is the same in both directions.
inline void TraceBuilder::add_peer_round_trip(const PeerRoundTrip& round_trip) {
  const std::string name = "to node " + std::to_string(round_trip.peer_id.value);
  if (round_trip.answered_at_us == 0) {
    return add_local_child_span(name + " (no answer yet)", round_trip.sent_at_us,
                                std::max(round_trip.sent_at_us, request_.ended_at_us));
  }
  add_local_child_span(name, round_trip.sent_at_us, round_trip.answered_at_us);
  const std::uint64_t round_trip_us = round_trip.answered_at_us - round_trip.sent_at_us;
  const std::uint64_t time_on_follower_us =
      std::min<std::uint64_t>(round_trip.follower_times.held_us, round_trip_us);
  const std::uint64_t sync_us =
      std::min<std::uint64_t>(round_trip.follower_times.sync_us, time_on_follower_us);
  if (sync_us == 0) return;
  const std::uint64_t began_at_us = round_trip.sent_at_us +
                                    (round_trip_us - time_on_follower_us) / 2 +
                                    (time_on_follower_us - sync_us) / 2;
  add_span("write and fsync", round_trip.peer_id, 3, began_at_us, began_at_us + sync_us);
}

// Adds the leader's trace as children of the last top-level span. The children are clamped to fit
// inside their parent, because they were timed by another clock.
inline void TraceBuilder::add_leader_spans(const std::vector<TraceSpan>& spans,
                                           std::uint64_t sent_at_us) {
  constexpr std::uint32_t kMaxLeaderSpanDepth = 8;
  if (spans.empty()) return;
  const std::uint64_t round_trip_us = last_span_ended_at_us_ - sent_at_us;
  const std::uint64_t time_on_leader_us = std::min(spans.front().duration_us, round_trip_us);
  const std::uint64_t leader_began_at_us = sent_at_us + (round_trip_us - time_on_leader_us) / 2;
  for (const TraceSpan& span : spans) {
    const std::uint64_t begin_us = std::min(span.begin_us, time_on_leader_us);
    const std::uint64_t duration_us = std::min(span.duration_us, time_on_leader_us - begin_us);
    add_span(span.name, span.node, 2 + std::min(span.depth, kMaxLeaderSpanDepth),
             leader_began_at_us + begin_us, leader_began_at_us + begin_us + duration_us);
  }
}

// Adds a write request's spans to its trace. The first span is "execute", and the last is "reply".
inline void add_write_spans(TraceBuilder& builder, const EntryTimes& entry_times,
                            std::uint64_t ended_at_us) {
  builder.add_top_level_span("execute", entry_times.proposed_at_us);
  std::uint64_t replication_began_at_us = entry_times.write_started_at_us;
  for (const PeerRoundTrip& round_trip : entry_times.peer_round_trips) {
    replication_began_at_us = replication_began_at_us == 0
                                  ? round_trip.sent_at_us
                                  : std::min(replication_began_at_us, round_trip.sent_at_us);
  }
  builder.add_top_level_span("wait for other writes", replication_began_at_us);
  builder.add_top_level_span("replicate", entry_times.committed_at_us);
  if (entry_times.synced_at_us != 0) {
    builder.add_local_child_span("write and fsync", entry_times.write_started_at_us,
                                 entry_times.synced_at_us);
  } else if (entry_times.write_started_at_us != 0) {
    builder.add_local_child_span("write and fsync (not complete yet)",
                                 entry_times.write_started_at_us,
                                 std::max(entry_times.write_started_at_us, ended_at_us));
  }
  for (const PeerRoundTrip& round_trip : entry_times.peer_round_trips)
    builder.add_peer_round_trip(round_trip);
  builder.add_top_level_span("apply", entry_times.applied_at_us);
  builder.add_top_level_span("reply", ended_at_us);
}

}  // namespace trace_detail

inline std::vector<TraceSpan> build_trace_spans(const AnsweredRequest& request, NodeId self,
                                                const RequestTimes& request_times) {
  trace_detail::TraceBuilder builder(request, self);
  if (request_times.entry_times.proposed_at_us != 0) {
    trace_detail::add_write_spans(builder, request_times.entry_times, request.ended_at_us);
    return builder.take_spans();
  }
  if (request_times.phases.empty()) {
    const bool is_successful_read = request.is_read && !request.has_failed;
    builder.add_top_level_span(is_successful_read ? "read from memory" : "execute",
                               request.ended_at_us);
    return builder.take_spans();
  }
  builder.add_top_level_span("execute", request_times.phases.front().began_at_us);
  for (std::size_t i = 0; i < request_times.phases.size(); ++i) {
    const RequestPhase& phase = request_times.phases[i];
    const bool is_last_phase = i + 1 == request_times.phases.size();
    builder.add_top_level_span(
        trace_detail::phase_name(phase.kind),
        is_last_phase ? request.ended_at_us : request_times.phases[i + 1].began_at_us);
    for (const PeerRoundTrip& round_trip : phase.peer_round_trips)
      builder.add_peer_round_trip(round_trip);
    builder.add_leader_spans(phase.leader_spans, phase.began_at_us);
  }
  return builder.take_spans();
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
  [[nodiscard]] std::vector<TraceSpan> build_trace_spans(const AnsweredRequest& request,
                                                         const RequestTimes& request_times) const {
    return seshat::build_trace_spans(request, own_node_id_, request_times);
  }
  // Discards the recorded phases of a request. Call it for each id from new_trace_id(), after the
  // last event of the request.
  void discard_trace(std::uint64_t trace_id) { timelines_by_trace_id_.erase(trace_id); }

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
    record_event(
        {event.kind, now_us(), event.group, event.first_index, event.last_index, event.write_id});
  }
  void on_request_event(const RequestEvent& event) override;
  void on_raft_step(GroupId group, const raft::Raft& raft) override {
    if (downstream_listener_ != nullptr) downstream_listener_->on_raft_step(group, raft);
  }
  void on_message_received(GroupId group, const raft::Message& message) override;
  void before_message_sent(GroupId group, raft::Message& message) override;
  [[nodiscard]] TraceHandle begin_forwarded_trace(std::uint32_t min_duration_us) override {
    start_recording();
    const TraceHandle trace{new_trace_id(), min_duration_us};
    timelines_by_trace_id_[trace.id].began_at_us = now_us();
    return trace;
  }
  [[nodiscard]] std::vector<TraceSpan> end_forwarded_trace(const TraceHandle& trace, GroupId group,
                                                           Index index) override;

 private:
  // The maximum number of received AppendEntries for which a follower keeps timings.
  static constexpr std::size_t kMaxAppendTimings = 256;

  struct RecordedEvent {
    RaftEvent::Kind kind{};
    std::uint64_t at_us = 0;
    GroupId group = {};
    Index first_index = {};
    Index last_index = {};
    std::uint64_t write_id = 0;
    NodeId peer = {};
    raft::FollowerTimes follower_times = {};
    std::uint64_t heartbeat_round = 0;  // heartbeat round, if the event is a message
  };
  // The timings recorded so far for one traced request.
  struct RequestTimeline {
    std::uint64_t began_at_us = 0;  // arrival time; set only for requests forwarded to this node
    std::vector<RequestPhase> phases;
  };
  // A received AppendEntries for which the leader wants this follower's timings.
  struct AppendEntriesTiming {
    GroupId group;
    Index last_index;
    std::uint64_t received_at_us = 0;
    std::uint64_t write_id = 0;
    std::uint64_t write_started_at_us = 0;
    std::uint64_t synced_at_us = 0;
  };

  [[nodiscard]] std::uint64_t now_us() const { return to_us(clock_().time_since_epoch()); }
  // Records when an AppendEntries arrived, so that the reply can tell how long this follower took.
  void start_timing_append(GroupId group, const raft::AppendEntries& append_entries) {
    if (append_entries.entries.empty()) return;
    if (append_timings_.size() >= kMaxAppendTimings) append_timings_.pop_front();
    append_timings_.push_back({group, append_entries.entries.back().index, now_us()});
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
  [[nodiscard]] std::vector<PeerRoundTrip> heartbeat_round_trips_of(
      const RequestPhase& phase) const;
  // Stores the time of `event` in `entry_times` if the event concerns the log entry `index`.
  static void update_entry_times(const RecordedEvent& event, Index index, std::uint64_t& write_id,
                                 EntryTimes& entry_times);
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

  std::map<std::uint64_t, RequestTimeline> timelines_by_trace_id_;  // by trace id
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
    timelines_by_trace_id_.clear();
  }
  update_is_listening();
}

inline void RaftRecorder::on_message_received(GroupId group, const raft::Message& message) {
  if (downstream_listener_ != nullptr) downstream_listener_->on_message_received(group, message);
  if (const auto* append_entries = std::get_if<raft::AppendEntries>(&message.body)) {
    if (append_entries->asks_for_times) start_timing_append(group, *append_entries);
    return;
  }
  const auto* reply = std::get_if<raft::AppendEntriesReply>(&message.body);
  if (reply == nullptr || active_recording_count_ == 0) return;
  record_event({.kind = RaftEvent::Kind::kAnswered,
                .at_us = now_us(),
                .group = group,
                .last_index = reply->success ? reply->match_index : Index{},
                .peer = message.from,
                .follower_times = reply->times,
                .heartbeat_round = reply->round});
}

inline void RaftRecorder::before_message_sent(GroupId group, raft::Message& message) {
  if (downstream_listener_ != nullptr) downstream_listener_->before_message_sent(group, message);
  if (auto* reply = std::get_if<raft::AppendEntriesReply>(&message.body)) {
    if (append_timings_.empty() || !reply->success) return;
    reply->times = take_follower_times(group, reply->match_index).value_or(raft::FollowerTimes{});
    return;
  }
  auto* append_entries = std::get_if<raft::AppendEntries>(&message.body);
  if (append_entries == nullptr || active_recording_count_ == 0) return;
  RecordedEvent sent_event{.kind = RaftEvent::Kind::kSent,
                           .at_us = now_us(),
                           .group = group,
                           .peer = message.to,
                           .heartbeat_round = append_entries->round};
  if (!append_entries->entries.empty()) {
    append_entries->asks_for_times = true;
    sent_event.first_index = append_entries->entries.front().index;
    sent_event.last_index = append_entries->entries.back().index;
  }
  record_event(sent_event);
}

// ---- The leader ---------------------------------------------------------------------------------

inline EntryTimes RaftRecorder::recorded_times(GroupId group, Index index,
                                               std::uint64_t since_us) const {
  EntryTimes entry_times;
  std::uint64_t write_id = 0;
  for (std::size_t i = 0; i < event_ring_.size(); ++i) {
    const RecordedEvent& event = event_ring_[(oldest_event_position_ + i) % event_ring_.size()];
    if (event.group == group && event.at_us >= since_us)
      update_entry_times(event, index, write_id, entry_times);
  }
  return entry_times;
}

// Adds the event's time to `entry_times` if the event concerns entry `index`. Only the first event
// of each kind counts. `write_id` remembers, between calls, which disk write contains the entry.
inline void RaftRecorder::update_entry_times(const RecordedEvent& event, Index index,
                                             std::uint64_t& write_id, EntryTimes& entry_times) {
  const auto set_time_once_if = [&](std::uint64_t& at_us, bool is_match) {
    if (at_us == 0 && is_match) at_us = event.at_us;
  };
  const bool covers_entry = event.first_index <= index && index <= event.last_index;
  const auto round_trip =
      std::ranges::find(entry_times.peer_round_trips, event.peer, &PeerRoundTrip::peer_id);
  switch (event.kind) {
    case RaftEvent::Kind::kProposed:
      return set_time_once_if(entry_times.proposed_at_us, event.last_index == index);
    case RaftEvent::Kind::kWriting:
      if (covers_entry && entry_times.write_started_at_us == 0) write_id = event.write_id;
      return set_time_once_if(entry_times.write_started_at_us, covers_entry);
    case RaftEvent::Kind::kSynced:
      return set_time_once_if(entry_times.synced_at_us,
                              entry_times.write_started_at_us != 0 && event.write_id >= write_id);
    case RaftEvent::Kind::kSent:
      if (covers_entry && round_trip == entry_times.peer_round_trips.end())
        entry_times.peer_round_trips.push_back({event.peer, event.at_us});
      return;
    case RaftEvent::Kind::kAnswered:
      if (round_trip == entry_times.peer_round_trips.end() || round_trip->answered_at_us != 0 ||
          event.last_index < index)
        return;
      round_trip->answered_at_us = event.at_us;
      round_trip->follower_times = event.follower_times;
      return;
    case RaftEvent::Kind::kCommitted:
      return set_time_once_if(entry_times.committed_at_us, covers_entry);
    case RaftEvent::Kind::kApplied:
      return set_time_once_if(entry_times.applied_at_us, event.last_index >= index);
    case RaftEvent::Kind::kLeaderChanged:
      return;
  }
}

// ---- Requests -----------------------------------------------------------------------------------

inline void RaftRecorder::on_request_event(const RequestEvent& event) {
  if (event.trace_id == 0 || active_recording_count_ == 0) return;
  std::vector<RequestPhase>& phases = timelines_by_trace_id_[event.trace_id].phases;
  const bool updates_last_phase = event.kind == RequestEvent::Kind::kLeadershipConfirmed ||
                                  event.kind == RequestEvent::Kind::kLeaderAnswered;
  if (!updates_last_phase) {
    const bool is_same_phase = !phases.empty() && phases.back().kind == event.kind;
    if (!is_same_phase) phases.push_back({event.kind, now_us(), event.group});
  } else if (!phases.empty()) {
    phases.back().heartbeat_round = event.heartbeat_round;
    if (event.leader_spans != nullptr) phases.back().leader_spans = *event.leader_spans;
  }
}

inline RequestTimes RaftRecorder::recorded_times(std::uint64_t trace_id,
                                                 const AnsweredRequest& request) const {
  RequestTimes request_times;
  if (request.log_index != Index{}) {
    request_times.entry_times =
        recorded_times(request.group, request.log_index, request.began_at_us);
  }
  const auto found = timelines_by_trace_id_.find(trace_id);
  if (found == timelines_by_trace_id_.end()) return request_times;
  request_times.phases = found->second.phases;
  for (RequestPhase& phase : request_times.phases) {
    if (phase.heartbeat_round != 0) phase.peer_round_trips = heartbeat_round_trips_of(phase);
  }
  return request_times;
}

// Returns each peer's send and reply times for the heartbeat round of `phase`. A reply to a later
// round also counts, because a reply names only the latest round received.
inline std::vector<PeerRoundTrip> RaftRecorder::heartbeat_round_trips_of(
    const RequestPhase& phase) const {
  std::vector<PeerRoundTrip> round_trips;
  for (std::size_t i = 0; i < event_ring_.size(); ++i) {
    const RecordedEvent& event = event_ring_[(oldest_event_position_ + i) % event_ring_.size()];
    if (event.group != phase.group || event.at_us < phase.began_at_us ||
        event.heartbeat_round < phase.heartbeat_round) {
      continue;
    }
    const auto round_trip = std::ranges::find(round_trips, event.peer, &PeerRoundTrip::peer_id);
    if (event.kind == RaftEvent::Kind::kSent && round_trip == round_trips.end()) {
      round_trips.push_back({event.peer, event.at_us});
    }
    if (event.kind == RaftEvent::Kind::kAnswered && round_trip != round_trips.end() &&
        round_trip->answered_at_us == 0) {
      round_trip->answered_at_us = event.at_us;
    }
  }
  return round_trips;
}

// Ends the trace of a forwarded request and returns the trace's spans. If the request took less
// than `trace.min_duration_us`, returns only its total time.
inline std::vector<TraceSpan> RaftRecorder::end_forwarded_trace(const TraceHandle& trace,
                                                                GroupId group, Index index) {
  const AnsweredRequest request{.command = "on the leader",
                                .began_at_us = timelines_by_trace_id_[trace.id].began_at_us,
                                .ended_at_us = now_us(),
                                .group = group,
                                .log_index = index};
  const std::uint64_t request_duration_us = request.ended_at_us - request.began_at_us;
  const bool has_child_spans = index != Index{} || !timelines_by_trace_id_[trace.id].phases.empty();
  std::vector<TraceSpan> spans;
  if (has_child_spans && request_duration_us >= trace.min_duration_us &&
      trace_rate_limiter_.try_acquire(request.ended_at_us)) {
    spans = build_trace_spans(request, recorded_times(trace.id, request));
  } else {
    spans.push_back({std::string(request.command), own_node_id_, 0, 0, request_duration_us});
  }
  discard_trace(trace.id);
  stop_recording();
  return spans;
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
        event.last_index >= timing.last_index) {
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
    if (timing.group != group || timing.last_index > match_index) return false;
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
