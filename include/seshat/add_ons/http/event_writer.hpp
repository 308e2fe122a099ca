// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/http/event_writer.hpp - reports what a node's Raft groups do as a stream of events.
//
//                 on_message_received
//   raft::Raft ── on_raft_step ─────────> EventWriter ── lines of JSON ──> EventSink
//                 before_message_sent
//
// After each step, the writer compares the Raft core's state with the last reported state. It
// reports each difference, such as a new role, new log entries or a higher commit index. The core
// does not know about the writer. docs/page.md describes the events.
//
// A busy sink may decline an event (EventSink::wants_event()). The next event of the same kind then
// includes the skipped change, so the reader's state becomes correct again. Only "sent" and
// "received" events are lost for good.
//
// Replica calls the writer through RaftListener. A program that drives raft::Raft itself does this:
//
//   writer.on_message_received(group, message);  // before raft.step(message)
//   writer.on_raft_step(group, raft);            // after each call that changes `raft`
//   writer.before_message_sent(group, message);  // for each of Ready::messages
//
// Cost:    none, unless a writer is installed as the node's listener.
// Threads: none inside; one owner makes every call.
#ifndef SESHAT_ADD_ONS_HTTP_EVENT_WRITER_HPP
#define SESHAT_ADD_ONS_HTTP_EVENT_WRITER_HPP

#include <algorithm>
#include <array>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/add_ons/http/event_line.hpp"
#include "seshat/base/hash.hpp"
#include "seshat/cluster/raft_events.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// Explains in plain English why a node will refuse its vote. Returns nullopt if the node will grant
// the vote. Checks the rules of raft::Raft in the same order as the core does. Call this function
// before `raft` handles `message`, whose body is `request`.
[[nodiscard]] inline std::optional<std::string> why_vote_is_refused(
    const raft::Raft& raft, std::uint64_t now_ms, const raft::Message& message,
    const raft::RequestVote& request) {
  const Term term = raft.current_term();
  if (message.term < term || (request.pre_vote && message.term == term)) {
    return "it is already in term " + std::to_string(term.value);
  }
  // A node with a live leader refuses votes, except in a leadership transfer (thesis 4.2.3, 6.4).
  const bool is_leadership_transfer = request.transfer && !request.pre_vote;
  if (!is_leadership_transfer && raft.withholds_votes(now_ms)) {
    if (raft.is_leader()) return "it leads, and a majority has just answered it";
    if (raft.leader() == NodeId{}) return "a leader's lease may still rely on it";
    return "it has just heard from the leader, node " + std::to_string(raft.leader().value);
  }
  if (raft.has_forgotten()) return "it has forgotten entries, and has not caught up yet";
  if (!raft.may_vote()) return "it may not vote until a leader has admitted it";
  const NodeId voted_for_id = message.term == term ? raft.voted_for() : NodeId{};
  if (!request.pre_vote && voted_for_id != NodeId{} && voted_for_id != message.from) {
    if (voted_for_id == raft.id()) return "it has already voted for itself in this term";
    return "it has already voted for node " + std::to_string(voted_for_id.value) + " in this term";
  }
  // The candidate's log must be at least as up to date as the voter's (§5.4.1).
  const raft::Log& log = raft.log();
  if (request.last_log_term < log.last_term()) {
    return "its own log is more up to date: it ends in term " +
           std::to_string(log.last_term().value) + ", the candidate's in term " +
           std::to_string(request.last_log_term.value);
  }
  if (request.last_log_term == log.last_term() && request.last_log_index < log.last_index()) {
    return "its own log is longer: it ends at entry " + std::to_string(log.last_index().value) +
           ", the candidate's at entry " + std::to_string(request.last_log_index.value);
  }
  return std::nullopt;
}

// Returns the name of the message's type, such as "RequestVote", "PreVoteReply" or "Heartbeat".
[[nodiscard]] std::string_view message_type_name(const raft::Message& message);

// Returns a hash of a message's contents, sender and receiver. The hash serves as the id that links
// the message's "sent" and "received" events.
[[nodiscard]] std::string message_id(GroupId group, const raft::Message& message);

// Reports the messages and state changes of a node's Raft groups as lines of JSON.
class EventWriter final : public RaftListener {
 public:
  // One moment, as read from two clocks.
  struct ClockReadings {
    std::uint64_t event_time_us = 0;  // the timestamp for events
    std::uint64_t raft_time_ms = 0;   // the time on the Raft core's clock
  };
  using ClockReader = std::function<ClockReadings()>;

  EventWriter(NodeId node, ClockReader read_clocks, EventSink& sink)
      : node_(node), read_clocks_(std::move(read_clocks)), sink_(sink) {
    is_listening = true;
  }

  // Writes the "start" event of a group. Call it when `raft` has just been restored from disk.
  void on_group_started(GroupId group, const raft::Raft& raft) {
    reported_states_[group] = {};
    start_reporting_group(group, raft, EventKind::kStart);
  }
  // Writes the full state of a group, for readers that join the stream at this point. The writer
  // reports only groups that were passed to this function or to on_group_started().
  void start_reporting_group(GroupId group, const raft::Raft& raft,
                             EventKind kind = EventKind::kFullState) {
    reported_states_[group].group = group;
    write_full_state(kind, reported_states_[group], raft);
  }
  // Sets the client request number that is included in later "appended" events. 0 means none.
  void set_client_request_number(std::uint64_t number) { client_request_number_ = number; }

  // ---- RaftListener
  void on_raft_step(GroupId group, const raft::Raft& raft) override;
  void on_message_received(GroupId group, const raft::Message& message) override;
  void before_message_sent(GroupId group, raft::Message& message) override {
    if (!reported_states_.contains(group) || !sink_.wants_event(EventKind::kSent)) return;
    now_ = read_clocks_();
    report_message(EventKind::kSent, group, message);
  }

 private:
  // Restarts of the election timer within this time are reported together.
  static constexpr std::uint64_t kMinTimerEventIntervalUs = 50'000;

  struct TermRun {  // consecutive log entries of one term
    Index first_index;
    Term term;
    friend bool operator==(const TermRun&, const TermRun&) = default;
  };
  struct PeerProgress {
    NodeId id;
    Index next_index;
    Index match_index;
    bool needs_snapshot = false;
    friend bool operator==(const PeerProgress&, const PeerProgress&) = default;
  };
  // This node's answer to a RequestVote.
  struct VoteDecision {
    NodeId candidate;
    bool is_pre_vote = false;
    // Why the vote is refused; nullopt if the vote is granted.
    std::optional<std::string> refusal_reason;
  };
  // The state of a group as it was last reported in events.
  struct ReportedGroupState {
    GroupId group;
    const raft::Raft* raft = nullptr;
    raft::Role role = raft::Role::kFollower;
    Term term;
    NodeId leader;
    std::vector<TermRun> log_term_runs;  // the terms of the log's entries, run-length encoded
    Index last_index;
    Index durable_index;
    Index commit_index;
    Index applied_index;
    Index first_index_on_disk;
    Index configuration_index;
    raft::Configuration configuration;
    std::vector<PeerProgress> reported_peer_progress;
    // When the lease ends, by the Raft core's clock.
    std::uint64_t lease_until_ms = 0;
    std::uint64_t election_timeout_ms = 0;
    std::uint64_t election_elapsed_ms = 0;
    std::uint64_t timer_reported_at_us = 0;
    bool has_unreported_timer_restart = false;
    bool is_installing_snapshot = false;
    bool has_lost_leader_connection = false;
    // The followers' progress at the last on_raft_step(), even if it was not reported.
    std::vector<PeerProgress> latest_peer_progress;
    // The message that Raft is about to handle and, for a RequestVote, this node's decision
    const raft::Message* message_being_handled = nullptr;
    std::optional<VoteDecision> unreported_vote;
  };

  // The explanation of a role change, with the section of the Raft paper that covers it.
  struct RoleChangeReason {
    std::string text;
    std::string_view paper_section;
  };

  // Starts an event line with the current time, this node, and the group's id and term.
  [[nodiscard]] EventLine begin_line(EventKind kind, const ReportedGroupState& reported) const {
    return {now_.event_time_us, {node_, reported.group, reported.term}, kind};
  }
  void write_line(EventKind kind, EventLine& line, std::string_view paper_section = {}) {
    sink_.write(kind, line.finish(paper_section));
  }
  void write_full_state(EventKind kind, ReportedGroupState& reported, const raft::Raft& raft);
  static void copy_raft_state(ReportedGroupState& reported, const raft::Raft& raft);
  // Splits the log into runs of consecutive entries with the same term.
  [[nodiscard]] static std::vector<TermRun> term_runs_of(const raft::Log& log);
  // Returns the replication progress of each follower. The list is empty unless this node leads.
  [[nodiscard]] static std::vector<PeerProgress> peer_progress_of(const raft::Raft& raft) {
    std::vector<PeerProgress> peers;
    if (!raft.is_leader()) return peers;
    for (const raft::PeerStatus& peer : raft.peers()) {
      peers.push_back({peer.id, peer.next_index, peer.match_index, peer.needs_snapshot});
    }
    return peers;
  }

  // Writes an event for a Raft message that was sent or received.
  void report_message(EventKind kind, GroupId group, const raft::Message& message);
  void report_role_change(ReportedGroupState& reported, const raft::Raft& raft);
  [[nodiscard]] RoleChangeReason why_role_changed(const ReportedGroupState& reported,
                                                  const raft::Raft& raft) const;
  [[nodiscard]] RoleChangeReason why_became_follower(const ReportedGroupState& reported,
                                                     const raft::Raft& raft) const;
  // Writes the event for a granted or refused vote, if one is pending.
  void report_vote(ReportedGroupState& reported) {
    if (!reported.unreported_vote) return;
    const VoteDecision vote = *std::exchange(reported.unreported_vote, std::nullopt);
    const EventKind kind = vote.refusal_reason ? EventKind::kVoteRefused : EventKind::kVoteGiven;
    EventLine line = this->begin_line(kind, reported);
    line.add("to", vote.candidate).add("pre", vote.is_pre_vote);
    if (vote.refusal_reason) line.add("why", *vote.refusal_reason);
    write_line(kind, line, vote.is_pre_vote ? "thesis 9.6" : "5.2");
  }
  // Writes events for the changes to the Raft log since the last report.
  void report_log_changes(ReportedGroupState& reported, const raft::Raft& raft);
  // Reports that the log entries after `last_index` were removed.
  void report_truncation(ReportedGroupState& reported, Index last_index) {
    reported.last_index = last_index;
    reported.durable_index = std::min(reported.durable_index, last_index);
    while (!reported.log_term_runs.empty() &&
           reported.log_term_runs.back().first_index > last_index)
      reported.log_term_runs.pop_back();
    EventLine line = this->begin_line(EventKind::kTruncated, reported);
    write_line(EventKind::kTruncated, line.add("from", last_index + 1), "5.3");
  }
  void report_appended_entries(ReportedGroupState& reported, const raft::Log& log);
  void report_membership_change(ReportedGroupState& reported, const raft::Raft& raft);
  // Writes a "durable", "committed" or "applied" event if `current_index` is above
  // `reported_index`, and then advances `reported_index`.
  void report_index_advance(EventKind kind, ReportedGroupState& reported, Index& reported_index,
                            Index current_index) {
    if (current_index <= reported_index) return;
    if (!sink_.wants_event(kind)) return;
    reported_index = current_index;
    EventLine line = this->begin_line(kind, reported);
    write_line(kind, line.add("last", reported_index), kind == EventKind::kDurable ? "" : "5.3");
  }
  // Writes events for the followers' replication progress and snapshot transfers.
  void report_peer_progress(ReportedGroupState& reported, const raft::Raft& raft);
  // Writes an event if a snapshot transfer to a follower has begun or failed. `peer` is the
  // follower's new state, and `reported` holds the previous state.
  void report_snapshot_transfer(const ReportedGroupState& reported, const PeerProgress& peer) {
    const auto previous_progress =
        std::ranges::find(reported.latest_peer_progress, peer.id, &PeerProgress::id);
    const bool was_sending_snapshot = previous_progress != reported.latest_peer_progress.end() &&
                                      previous_progress->needs_snapshot;
    if (was_sending_snapshot == peer.needs_snapshot) return;
    // Tell a failed transfer from a successful one by next_index. A failure resets next_index to
    // match_index + 1, but a success moves it past the snapshot.
    const bool has_transfer_failed =
        was_sending_snapshot && peer.next_index == peer.match_index + 1;
    if (was_sending_snapshot && !has_transfer_failed)
      return;  // the peer reports a successful installation itself
    EventLine line = this->begin_line(EventKind::kSnapshot, reported);
    line.add("what", was_sending_snapshot ? "failed" : "sending").add("to", peer.id);
    write_line(EventKind::kSnapshot, line, "7");
  }
  // Writes an event if the end time of the leader's lease has changed.
  void report_lease_change(ReportedGroupState& reported, const raft::Raft& raft) {
    const std::uint64_t lease_end_ms =
        raft.has_lease(now_.raft_time_ms) ? raft.lease_until_ms() : 0;
    const bool is_lease_expired = lease_end_ms <= now_.raft_time_ms;
    const bool is_reported_lease_expired = reported.lease_until_ms <= now_.raft_time_ms;
    if (lease_end_ms == reported.lease_until_ms || (is_lease_expired && is_reported_lease_expired))
      return;
    if (!sink_.wants_event(EventKind::kLease)) return;
    reported.lease_until_ms = lease_end_ms;
    EventLine line = this->begin_line(EventKind::kLease, reported);
    line.add_time_as_ms(
        "until",
        is_lease_expired ? 0 : now_.event_time_us + (lease_end_ms - now_.raft_time_ms) * 1000);
    write_line(EventKind::kLease, line, "thesis 6.4");
  }
  // Writes an event if the election timer has restarted. While the timeout is unchanged, writes at
  // most one event per kMinTimerEventIntervalUs.
  void report_election_timer(ReportedGroupState& reported, const raft::Raft& raft) {
    const std::uint64_t election_timeout_ms = raft.election_timeout_ms();
    const std::uint64_t election_elapsed_ms = raft.election_elapsed_ms(now_.raft_time_ms);
    const bool has_timeout_changed = election_timeout_ms != reported.election_timeout_ms;
    if (has_timeout_changed || election_elapsed_ms < reported.election_elapsed_ms)
      reported.has_unreported_timer_restart = true;
    reported.election_timeout_ms = election_timeout_ms;
    reported.election_elapsed_ms = election_elapsed_ms;
    const bool is_report_due =
        has_timeout_changed ||
        now_.event_time_us >= reported.timer_reported_at_us + kMinTimerEventIntervalUs;
    if (!reported.has_unreported_timer_restart || !is_report_due ||
        !sink_.wants_event(EventKind::kElectionTimer))
      return;
    reported.has_unreported_timer_restart = false;
    reported.timer_reported_at_us = now_.event_time_us;
    EventLine line = this->begin_line(EventKind::kElectionTimer, reported);
    write_line(EventKind::kElectionTimer,
               line.add("timeout", election_timeout_ms).add("elapsed", election_elapsed_ms), "5.2");
  }

  NodeId node_;
  ClockReader read_clocks_;
  EventSink& sink_;
  ClockReadings now_;  // the timestamp for the events that are being written
  std::map<GroupId, ReportedGroupState> reported_states_;
  std::uint64_t client_request_number_ = 0;
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Messages -----------------------------------------------------------------------------------

inline std::string_view message_type_name(const raft::Message& message) {
  struct MessageTypeNameVisitor {
    std::string_view operator()(const raft::RequestVote& request) const {
      return request.pre_vote ? "PreVote" : "RequestVote";
    }
    std::string_view operator()(const raft::RequestVoteReply& reply) const {
      return reply.pre_vote ? "PreVoteReply" : "RequestVoteReply";
    }
    std::string_view operator()(const raft::AppendEntries& request) const {
      return request.entries.empty() ? "Heartbeat" : "AppendEntries";
    }
    std::string_view operator()(const raft::AppendEntriesReply& /*reply*/) const {
      return "AppendEntriesReply";
    }
    std::string_view operator()(const raft::TimeoutNow& /*request*/) const { return "TimeoutNow"; }
    std::string_view operator()(const raft::InstallSnapshot& /*request*/) const {
      return "InstallSnapshot";
    }
  };
  return std::visit(MessageTypeNameVisitor{}, message.body);
}

namespace event_detail {

// A visitor that adds the fields of a Raft message to `line`. Each overload returns the section of
// the Raft paper that explains the message.
struct MessageFieldWriter {
  EventLine& line;

  std::string_view operator()(const raft::RequestVote& request) const {
    line.add("last", request.last_log_index).add("entry_term", request.last_log_term);
    return request.pre_vote ? "thesis 9.6" : "5.2";
  }
  std::string_view operator()(const raft::RequestVoteReply& reply) const {
    line.add("ok", reply.granted);
    return reply.pre_vote ? "thesis 9.6" : "5.2";
  }
  std::string_view operator()(const raft::AppendEntries& request) const {
    line.add("prev", request.prev_log_index);
    if (!request.entries.empty()) {
      line.add("first", request.entries.front().index).add("last", request.entries.back().index);
      line.add("entry_term", request.entries.back().term);
    }
    line.add("commit", request.commit_index).add("round", request.round);
    return request.entries.empty() ? "5.2" : "5.3";
  }
  std::string_view operator()(const raft::AppendEntriesReply& reply) const {
    line.add("ok", reply.success);
    if (reply.success) line.add("match", reply.match_index);
    if (!reply.success) line.add("prev", reply.rejected_index);
    line.add("round", reply.round);
    return "5.3";
  }
  std::string_view operator()(const raft::TimeoutNow& /*request*/) const { return "thesis 3.10"; }
  std::string_view operator()(const raft::InstallSnapshot& request) const {
    line.add("last", request.snapshot.last_included_index);
    line.add("entry_term", request.snapshot.last_included_term);
    return "7";
  }
};

}  // namespace event_detail

inline std::string message_id(GroupId group, const raft::Message& message) {
  EventLine line(0, {message.from, group, message.term}, EventKind::kSent);
  line.add("to", message.to).add("message", message_type_name(message));
  std::visit(event_detail::MessageFieldWriter{line}, message.body);
  constexpr std::string_view kBase32Digits = "0123456789abcdefghijklmnopqrstuv";
  std::string id;
  for (std::uint64_t remaining_bits = fnv1a(line.finish()); id.size() < 8; remaining_bits >>= 5)
    id += kBase32Digits[remaining_bits % 32];
  return id;
}

inline void EventWriter::on_message_received(GroupId group, const raft::Message& message) {
  const auto found = reported_states_.find(group);
  if (found == reported_states_.end()) return;
  ReportedGroupState& reported = found->second;
  now_ = read_clocks_();
  if (sink_.wants_event(EventKind::kReceived)) report_message(EventKind::kReceived, group, message);
  reported.message_being_handled = &message;
  const auto* request = std::get_if<raft::RequestVote>(&message.body);
  if (request == nullptr) return;
  reported.unreported_vote = {
      message.from, request->pre_vote,
      why_vote_is_refused(*reported.raft, now_.raft_time_ms, message, *request)};
}

inline void EventWriter::report_message(EventKind kind, GroupId group,
                                        const raft::Message& message) {
  EventLine line = this->begin_line(kind, reported_states_.at(group));
  line.add("id", message_id(group, message));
  if (kind == EventKind::kSent) line.add("to", message.to);
  if (kind == EventKind::kReceived) line.add("from", message.from);
  line.add("message", message_type_name(message));
  write_line(kind, line, std::visit(event_detail::MessageFieldWriter{line}, message.body));
}

// ---- The whole state ----------------------------------------------------------------------------

// Splits the log into runs of entries with the same term. Terms never decrease within a log, so
// binary search finds the end of each run.
inline std::vector<EventWriter::TermRun> EventWriter::term_runs_of(const raft::Log& log) {
  std::vector<TermRun> runs;
  for (Index first_index = std::max(log.base_index(), Index{1}); first_index <= log.last_index();) {
    const Term term = log.term_at(first_index);
    runs.push_back({first_index, term});
    Index low = first_index;
    Index high = log.last_index() + 1;  // the end of the run is in [low, high)
    while (high - low > 1) {
      const Index middle = low + (high - low) / 2;
      (log.term_at(middle) == term ? low : high) = middle;
    }
    first_index = high;
  }
  return runs;
}

namespace event_detail {

inline constexpr const char* kLostConnectionReason = "the connection to the leader broke";

inline std::string node_ids_json(const std::vector<NodeId>& nodes) {
  std::string json = "[";
  for (const NodeId node : nodes) {
    if (json.size() > 1) json += ',';
    json += std::to_string(node.value);
  }
  return json + "]";
}

inline std::string members_json(Index index, const raft::Configuration& configuration) {
  return R"({"index":)" + std::to_string(index.value) + R"(,"voters":)" +
         node_ids_json(configuration.voters) + R"(,"outgoing":)" +
         node_ids_json(configuration.outgoing) + R"(,"learners":)" +
         node_ids_json(configuration.learners) + "}";
}

// Formats `list` as JSON such as [[1,2],[3,4]]. `row_of` returns the row for each element.
template <class List, class RowOf>
std::string nested_number_arrays_json(const List& list, RowOf row_of) {
  std::string json = "[";
  for (const auto& element : list) {
    if (json.size() > 1) json += ',';
    char separator = '[';
    for (const std::uint64_t number : row_of(element)) {
      json += separator;
      json += std::to_string(number);
      separator = ',';
    }
    json += ']';
  }
  return json + "]";
}

// Formats each peer's id, next index and match index as JSON.
template <class Peers>
std::string peer_progress_json(const Peers& peers) {
  return nested_number_arrays_json(peers, [](const auto& peer) {
    return std::array{peer.id.value, peer.next_index.value, peer.match_index.value};
  });
}

inline EventKind event_kind_for_role(raft::Role role) {
  switch (role) {
    case raft::Role::kFollower:
      return EventKind::kFollower;
    case raft::Role::kPreCandidate:
      return EventKind::kPreCandidate;
    case raft::Role::kCandidate:
      return EventKind::kCandidate;
    case raft::Role::kLeader:
      break;
  }
  return EventKind::kLeader;
}

inline std::string_view entry_type_name(raft::EntryType type) {
  if (type == raft::EntryType::kNormal) return "normal";
  return type == raft::EntryType::kConfigChange ? "members" : "no-op";
}

}  // namespace event_detail

inline void EventWriter::write_full_state(EventKind kind, ReportedGroupState& reported,
                                          const raft::Raft& raft) {
  now_ = read_clocks_();
  copy_raft_state(reported, raft);
  EventLine line = this->begin_line(kind, reported);
  line.add("role", event_kind_name(event_detail::event_kind_for_role(reported.role)))
      .add("leader", reported.leader);
  line.add("vote", raft.voted_for());
  line.add_json("log", event_detail::nested_number_arrays_json(
                           reported.log_term_runs, [](const TermRun& run) {
                             return std::array{run.first_index.value, run.term.value};
                           }));
  line.add("last", reported.last_index)
      .add("durable", reported.durable_index)
      .add("committed", reported.commit_index);
  line.add("applied", reported.applied_index).add("first", reported.first_index_on_disk);
  line.add_json("members",
                event_detail::members_json(reported.configuration_index, reported.configuration));
  line.add_json("progress", event_detail::peer_progress_json(reported.reported_peer_progress));
  write_line(kind, line);
  report_lease_change(reported, raft);
  report_election_timer(reported, raft);
}

// Copies the state of `raft` into `reported`. A "state" event omits the lease and the election
// timeout. These two are set to 0, so that the next check for changes reports them.
inline void EventWriter::copy_raft_state(ReportedGroupState& reported, const raft::Raft& raft) {
  reported.lease_until_ms = 0;
  reported.election_timeout_ms = 0;
  reported.raft = &raft;
  reported.role = raft.role();
  reported.term = raft.current_term();
  reported.leader = raft.leader();
  reported.log_term_runs = term_runs_of(raft.log());
  reported.last_index = raft.log().last_index();
  reported.durable_index = raft.durable_index();
  reported.commit_index = raft.commit_index();
  reported.applied_index = raft.last_applied();
  reported.first_index_on_disk = raft.first_index();
  reported.configuration_index = raft.configuration_index();
  reported.configuration = raft.configuration();
  reported.reported_peer_progress = peer_progress_of(raft);
  reported.is_installing_snapshot = raft.is_installing();
}

// ---- Steps --------------------------------------------------------------------------------------

inline void EventWriter::on_raft_step(GroupId group, const raft::Raft& raft) {
  const auto found = reported_states_.find(group);
  if (found == reported_states_.end()) return;
  ReportedGroupState& reported = found->second;
  now_ = read_clocks_();
  reported.raft = &raft;
  if (std::exchange(reported.is_installing_snapshot, raft.is_installing()) &&
      !raft.is_installing()) {
    EventLine line = this->begin_line(EventKind::kSnapshot, reported);
    write_line(EventKind::kSnapshot, line.add("what", "installed").add("last", raft.last_applied()),
               "7");
    write_full_state(EventKind::kFullState, reported, raft);
    reported.message_being_handled = nullptr;
    return;
  }
  report_role_change(reported, raft);
  report_vote(reported);
  report_log_changes(reported, raft);
  report_membership_change(reported, raft);
  report_index_advance(EventKind::kDurable, reported, reported.durable_index, raft.durable_index());
  report_index_advance(EventKind::kCommitted, reported, reported.commit_index, raft.commit_index());
  report_index_advance(EventKind::kApplied, reported, reported.applied_index, raft.last_applied());
  report_peer_progress(reported, raft);
  report_lease_change(reported, raft);
  report_election_timer(reported, raft);
  reported.message_being_handled = nullptr;
}

// ---- Roles and votes

inline void EventWriter::report_role_change(ReportedGroupState& reported, const raft::Raft& raft) {
  const bool is_unchanged = raft.role() == reported.role && raft.current_term() == reported.term &&
                            raft.leader() == reported.leader;
  if (is_unchanged) return;
  const RoleChangeReason reason = why_role_changed(reported, raft);
  reported.has_lost_leader_connection = reason.text == event_detail::kLostConnectionReason;
  reported.role = raft.role();
  reported.term = raft.current_term();
  reported.leader = raft.leader();
  const EventKind kind = event_detail::event_kind_for_role(reported.role);
  EventLine line = this->begin_line(kind, reported);
  if (kind == EventKind::kFollower) line.add("leader", reported.leader);
  write_line(kind, line.add("why", reason.text), reason.paper_section);
}

inline EventWriter::RoleChangeReason EventWriter::why_role_changed(
    const ReportedGroupState& reported, const raft::Raft& raft) const {
  const raft::Configuration& configuration = raft.configuration();
  const bool is_only_voter =
      !configuration.is_joint() && configuration.voters == std::vector{raft.id()};
  const bool received_timeout_now_rpc =
      reported.message_being_handled != nullptr &&
      std::holds_alternative<raft::TimeoutNow>(reported.message_being_handled->body);
  switch (raft.role()) {
    case raft::Role::kFollower:
      return why_became_follower(reported, raft);
    case raft::Role::kPreCandidate:
      if (reported.has_lost_leader_connection)
        return {event_detail::kLostConnectionReason, "thesis 9.6"};
      return {"its election timer has ended", "thesis 9.6"};
    case raft::Role::kCandidate:
      if (is_only_voter) return {"it is the only voter", "5.2"};
      if (received_timeout_now_rpc) return {"the leader hands over to it", "thesis 3.10"};
      return {"a majority would vote for it", "thesis 9.6"};
    case raft::Role::kLeader:
      break;
  }
  return {is_only_voter ? "it is the only voter" : "a majority has voted for it", "5.2"};
}

inline EventWriter::RoleChangeReason EventWriter::why_became_follower(
    const ReportedGroupState& reported, const raft::Raft& raft) const {
  const std::string leader = "node " + std::to_string(raft.leader().value);
  if (raft.current_term() > reported.term) {
    if (raft.leader() != NodeId{}) return {leader + " leads a higher term", "5.1"};
    if (reported.message_being_handled == nullptr) return {"there is a higher term", "5.1"};
    return {
        "node " + std::to_string(reported.message_being_handled->from.value) + " has a higher term",
        "5.1"};
  }
  if (reported.role == raft::Role::kLeader) {
    if (raft.lost_quorum()) return {"no majority has answered it in time", "thesis 6.2"};
    if (!raft.configuration().is_voter(raft.id())) return {"it is no longer a voter", "6"};
    return {"its disk does not answer", ""};
  }
  if (raft.leader() != NodeId{}) return {leader + " leads this term", "5.2"};
  if (reported.unreported_vote && !reported.unreported_vote->refusal_reason)
    return {"it votes for another node", "5.2"};
  // Distinguish an election timeout from a broken connection: only a timeout restarts the timer.
  const bool has_timer_expired =
      raft.election_timeout_ms() != reported.election_timeout_ms ||
      raft.election_elapsed_ms(now_.raft_time_ms) < reported.election_elapsed_ms;
  if (!has_timer_expired) return {event_detail::kLostConnectionReason, ""};
  return {"its election timer has ended, but it may not stand for election now", "5.2"};
}

// ---- The log

// Writes events for compacted, truncated and appended entries. To detect a truncation, searches
// backwards for the last entry whose term is unchanged. All earlier entries are then unchanged too
// (§5.3).
inline void EventWriter::report_log_changes(ReportedGroupState& reported, const raft::Raft& raft) {
  const raft::Log& log = raft.log();
  if (raft.first_index() > reported.first_index_on_disk) {
    reported.first_index_on_disk = raft.first_index();
    while (reported.log_term_runs.size() > 1 &&
           reported.log_term_runs[1].first_index <= reported.first_index_on_disk) {
      reported.log_term_runs.erase(reported.log_term_runs.begin());
    }
    EventLine line = this->begin_line(EventKind::kCompacted, reported);
    write_line(EventKind::kCompacted, line.add("first", reported.first_index_on_disk), "7");
  }
  // If unreported entries are no longer in memory, report the full state instead.
  if (reported.last_index < log.base_index())
    return write_full_state(EventKind::kFullState, reported, raft);
  Index last_matching_index = std::min(reported.last_index, log.last_index());
  for (auto run = reported.log_term_runs.rbegin();
       run != reported.log_term_runs.rend() && last_matching_index > log.base_index();) {
    if (run->first_index > last_matching_index) {
      ++run;
    } else if (run->term != log.term_at(last_matching_index)) {
      last_matching_index = last_matching_index - 1;
    } else {
      break;
    }
  }
  if (last_matching_index < reported.last_index) report_truncation(reported, last_matching_index);
  if (reported.last_index < log.last_index() && sink_.wants_event(EventKind::kAppended)) {
    report_appended_entries(reported, log);
  }
}

// Writes one "appended" event for each run of new entries with the same term and type.
inline void EventWriter::report_appended_entries(ReportedGroupState& reported,
                                                 const raft::Log& log) {
  while (reported.last_index < log.last_index()) {
    const raft::Entry& first_entry = log.at(reported.last_index + 1);
    Index last_index = first_entry.index;
    while (last_index < log.last_index() && log.at(last_index + 1).term == first_entry.term &&
           log.at(last_index + 1).type == first_entry.type) {
      ++last_index;
    }
    if (reported.log_term_runs.empty() || reported.log_term_runs.back().term != first_entry.term) {
      reported.log_term_runs.push_back({first_entry.index, first_entry.term});
    }
    reported.last_index = last_index;
    EventLine line = this->begin_line(EventKind::kAppended, reported);
    line.add("first", first_entry.index)
        .add("last", last_index)
        .add("entry_term", first_entry.term);
    line.add("type", event_detail::entry_type_name(first_entry.type));
    if (client_request_number_ != 0) line.add("client", client_request_number_);
    write_line(EventKind::kAppended, line, "5.3");
  }
}

inline void EventWriter::report_membership_change(ReportedGroupState& reported,
                                                  const raft::Raft& raft) {
  if (raft.configuration_index() == reported.configuration_index &&
      raft.configuration() == reported.configuration) {
    return;
  }
  reported.configuration_index = raft.configuration_index();
  reported.configuration = raft.configuration();
  EventLine line = this->begin_line(EventKind::kMembers, reported);
  line.add_json("members",
                event_detail::members_json(reported.configuration_index, reported.configuration));
  write_line(EventKind::kMembers, line, "6");
}

// ---- Leader state

// Writes events for the followers' progress and for snapshot transfers. A busy sink may skip
// progress events, but snapshot events are always written.
inline void EventWriter::report_peer_progress(ReportedGroupState& reported,
                                              const raft::Raft& raft) {
  std::vector<PeerProgress> peers = peer_progress_of(raft);
  for (const PeerProgress& peer : peers) report_snapshot_transfer(reported, peer);
  reported.latest_peer_progress = std::move(peers);
  if (!raft.is_leader()) return reported.reported_peer_progress.clear();
  if (reported.latest_peer_progress == reported.reported_peer_progress ||
      !sink_.wants_event(EventKind::kPeerProgress))
    return;
  reported.reported_peer_progress = reported.latest_peer_progress;
  EventLine line = this->begin_line(EventKind::kPeerProgress, reported);
  line.add_json("peers", event_detail::peer_progress_json(reported.reported_peer_progress));
  write_line(EventKind::kPeerProgress, line, "5.3");
}

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_HTTP_EVENT_WRITER_HPP
