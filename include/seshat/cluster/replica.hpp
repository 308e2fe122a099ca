// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/replica.hpp - one Raft group on one node: the Raft core, and the client requests
// that wait for it.
//
//   propose, read ──> Replica ──> Waiter::on_done / on_read_allowed / on_failed
//                        │
//                   raft::Raft
//                        │ process_ready()
//   LogStore   Transport   Applier   SnapshotSender   Clock     <- see cluster/replica_io.hpp
//
// Inputs only change state in memory. process_ready() then passes all their results to the disk,
// the network and the state machine. So one iteration of the owner's loop makes one disk write, and
// sends one message to each peer. New proposals can be held back for a few iterations, so that more
// of them share a write.
//
// Guarantees: Every Waiter is called exactly once. After kTimeout or kOutcomeUnknown, a proposal may
//             still commit. After any other Refusal, it never does (docs/consistency.md, "Errors").
// Threads:    none inside; one owner makes every call, including those that report finished I/O.
// Needs:      raft.hpp, format/records.hpp (GroupId). The daemon (node.hpp) and the simulator both
//             drive it.
#ifndef SESHAT_CLUSTER_REPLICA_HPP
#define SESHAT_CLUSTER_REPLICA_HPP

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <iterator>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/cluster/history.hpp"
#include "seshat/cluster/raft_events.hpp"
#include "seshat/cluster/replica/apply_pauses.hpp"
#include "seshat/cluster/replica_io.hpp"
#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// ---- Replica ------------------------------------------------------------------------------------

// One Raft group on one node: the Raft core, and the client requests that wait for it.
class Replica {
 public:
  struct Dependencies {
    const Clock& clock;
    LogStore& log_store;
    Transport& transport;
    Applier& applier;
    SnapshotSender& snapshot_sender;
    LeadershipObserver& leadership_observer;
    RaftListener* listener = nullptr;      // receives events for tracing; may be null
    GroupKind kind = GroupKind::kData;     // the group's kind in the shard map
    bool is_partially_replicated = false;  // the group has replicas on selected nodes only
  };

  Replica(GroupId group, raft::Config config, raft::Restored restored,
          std::uint64_t request_timeout_ms, Dependencies dependencies);

  // ---- clients
  // Appends `data` to the log and returns the entry's index. To see this write, a read must pass
  // that index as `last_write_index`. If the proposal is refused, calls waiter.on_failed() and
  // returns 0.
  Index propose(std::string data, Waiter& waiter);
  // Returns whether a linearizable read may access the state machine now. `last_write_index` is
  // the index of the caller's last write, which the read must see. The function reads the clock
  // on every call, because a cached time could make an expired lease look valid after the
  // process was paused.
  [[nodiscard]] bool can_read_now(Index last_write_index) {
    if (has_disk_failed_) return false;
    const auto read_index = raft_.lease_read(dependencies_.clock.now_ms());
    return read_index &&
           raft_.last_applied() >=
               std::max(without_slow_entry(*read_index), clamp_to_last_log_index(last_write_index));
  }
  // Starts a linearizable read on the leader. Calls waiter.on_read_allowed() once leadership is
  // confirmed, and the log is applied up to the read index and `last_write_index`. Otherwise calls
  // waiter.on_failed().
  void start_linearizable_read(Index last_write_index, Waiter& waiter);
  // Calls waiter.on_read_allowed() as soon as this replica has applied all entries up to `index`. A
  // follower serves reads this way, after getting `index` from the leader.
  void notify_reader_when_applied(Index index, Waiter& waiter);
  // Calls `callback` just before a write is applied (cluster/replica/apply_pauses.hpp). The write was just
  // proposed at `index`, or forwarded with `request_id`; the other number is 0.
  void pause_before(Index index, std::uint64_t request_id, std::uint64_t timeout_ms,
                    ApplyPauses::Callback callback) {
    const std::uint64_t deadline_ms = dependencies_.clock.now_ms() + timeout_ms;
    if (request_id != 0) return pauses_.add(request_id, deadline_ms, std::move(callback));
    pauses_.add({raft_.current_term(), index}, deadline_ms, std::move(callback));
  }
  [[nodiscard]] bool has_pauses() const { return !pauses_.empty(); }

  // Lets reads continue while this leader applies the slow entry at `index`. Until `executed_index`
  // reaches it, nobody learns that it is committed, so nobody can see its effect. Timeouts are
  // suspended for up to `duration_ms`.
  void expect_slow_entry(Index index, const std::atomic<std::uint64_t>& executed_index,
                         std::uint64_t duration_ms) {
    previous_slow_entry_index_ = last_applied_slow_entry_index();
    slow_entry_ = {raft_.current_term(), index};
    executed_index_ = &executed_index;
    timeouts_resume_at_ms_ = dependencies_.clock.now_ms() + duration_ms + request_timeout_ms_;
  }
  [[nodiscard]] Index last_applied_slow_entry_index() const {
    return slow_entry_.index <= raft_.last_applied() ? slow_entry_.index
                                                     : previous_slow_entry_index_;
  }

  // Sets the callback for applied entries whose Outcome has an origin.
  void set_origin_handler(std::function<void(Index, const Outcome&)> handler) {
    on_outcome_with_origin_ = std::move(handler);
  }
  // Returns the index after which this process has applied each entry, without a snapshot.
  [[nodiscard]] Index outcomes_known_after() const { return outcomes_known_after_; }

  // ---- events
  void tick() {
    raft_.tick(dependencies_.clock.now_ms());
    report_raft_state();
    if (!deposed_proposals_.empty()) fail_overdue_deposed_proposals();
    fail_timed_out_requests();
    pauses_.fail_overdue(dependencies_.clock.now_ms());
  }
  // Passes a peer's message to Raft.
  void receive(const raft::Message& message) {
    if (dependencies_.listener != nullptr)
      dependencies_.listener->on_message_received(group_, message);
    if (const auto* append = std::get_if<raft::AppendEntries>(&message.body);
        append != nullptr && find_refused_entry_) {
      if (const auto index = find_refused_entry_(append->entries))
        raft_.refuse_entry(message.term, *index);
    }
    raft_.step(dependencies_.clock.now_ms(), message);
    report_raft_state();
  }
  // Sets a function that returns the first of a leader's entries that the state machine can't
  // apply. This replica then asks for a snapshot; see raft::Raft::refuse_entry.
  using FindRefusedEntry = std::function<std::optional<Index>(const std::vector<raft::Entry>&)>;
  void set_entry_check(FindRefusedEntry find) { find_refused_entry_ = std::move(find); }
  void on_peer_unreachable(NodeId peer) {
    raft_.unreachable(dependencies_.clock.now_ms(), peer);
    report_raft_state();
  }
  void transfer_leadership_now(NodeId target = {}) {
    raft_.transfer_leadership(dependencies_.clock.now_ms(), target);
  }
  // Gives up the leadership without a successor; see raft::Raft::step_down.
  void step_down() {
    raft_.step_down(dependencies_.clock.now_ms());
    report_raft_state();
  }
  // Starts a graceful leadership transfer to `target`, which clients should not notice. If
  // LeaderTransferHooks are set, passes the request to them instead.
  void request_leadership_transfer(NodeId target) {
    if (leader_transfer_hooks_.request_transfer)
      return leader_transfer_hooks_.request_transfer(target);
    raft_.transfer_leadership(dependencies_.clock.now_ms(), target, true);
  }
  // Callbacks with which the Replica's owner prepares for a leadership transfer.
  // request_leadership_transfer() calls `request_transfer`, and the owner calls
  // transfer_leadership_now() when it is ready.
  struct LeaderTransferHooks {
    // Requests a leadership transfer to the given node. Node id 0 leaves the choice to the
    // callback.
    std::function<void(NodeId)> request_transfer;
    std::function<bool()> is_transfer_requested;
    std::function<bool(NodeId)> can_take_over;
  };
  void set_leader_transfer_hooks(LeaderTransferHooks hooks) {
    leader_transfer_hooks_ = std::move(hooks);
  }
  [[nodiscard]] bool has_leader_transfer_hooks() const {
    return leader_transfer_hooks_.request_transfer != nullptr;
  }
  // Returns whether `node` is ready to become the group's leader. Always true if no
  // LeaderTransferHooks are set.
  [[nodiscard]] bool can_become_leader(NodeId node) const {
    return !has_leader_transfer_hooks() || leader_transfer_hooks_.can_take_over(node);
  }
  // Returns whether a leadership transfer is running or has been requested.
  [[nodiscard]] bool is_transferring_leadership() const {
    return raft_.transferring() ||
           (has_leader_transfer_hooks() && leader_transfer_hooks_.is_transfer_requested());
  }
  // Sends `peer` the commit index now instead of with the next heartbeat.
  void send_commit_index(NodeId peer) { raft_.send_commit_index(peer); }
  void on_committed_by_leader(raft::Position position) { raft_.committed_by_leader(position); }
  void pause_replication(NodeId peer, bool is_paused) { raft_.pause_replication(peer, is_paused); }
  void set_may_vote(bool may_vote) { raft_.set_may_vote(may_vote); }
  // Tells Raft that another group is writing to the same disk, so that Raft does not mistake the
  // delay for a stalled disk.
  void on_disk_write_by_other_group(std::size_t size_bytes) { raft_.expect_busy_disk(size_bytes); }
  // Makes an idle leader write to its disk, so that the leader notices if the disk has stalled.
  void probe_disk_for_stall() { raft_.probe_disk(); }
  void on_log_write_synced(std::uint64_t write_id) {
    if (has_active_listener()) report_event(RaftEvent::Kind::kSynced, {}, {}, write_id);
    raft_.synced(dependencies_.clock.now_ms(), write_id);
    report_raft_state();
  }
  void on_applied(Index last_applied_index, const std::vector<Outcome>& outcomes) {
    finish_applied_entries(last_applied_index, outcomes);
    raft_.hand_out_again();  // log entries that were not applied return in the next Ready
  }
  void on_entries_fetched(NodeId peer, Term prev_log_term, std::vector<raft::Entry> entries) {
    raft_.fetched(dependencies_.clock.now_ms(), peer, prev_log_term, std::move(entries));
  }

  // ---- members
  // Proposes a change of the group's members; see raft::Raft::change_members.
  raft::ProposeStatus change_members(std::vector<NodeId> voters, std::vector<NodeId> learners) {
    if (has_disk_failed_) return raft::ProposeStatus::kNotLeader;
    return raft_
        .change_members(dependencies_.clock.now_ms(), std::move(voters), std::move(learners))
        .status;
  }

  // Bootstraps the group with this node as its only voter; see raft::Raft::found_alone.
  void bootstrap_as_sole_voter() { raft_.found_alone(); }
  void bootstrap(std::vector<NodeId> voters) { raft_.bootstrap(std::move(voters)); }
  // Makes this node the only voter of a group that has lost its majority for good.
  void recover_as_sole_voter() { raft_.recover_alone(dependencies_.clock.now_ms()); }
  [[nodiscard]] GroupKind group_kind() const { return dependencies_.kind; }
  // Returns whether the group has replicas on selected nodes instead of on all nodes.
  [[nodiscard]] bool is_partially_replicated() const {
    return dependencies_.is_partially_replicated;
  }

  // ---- two histories; see cluster/history.hpp
  [[nodiscard]] TermHistory& history() { return history_; }
  [[nodiscard]] raft::Position commit_position() const {
    return {raft_.log().term_at(raft_.commit_index()), raft_.commit_index()};
  }
  void on_committed_elsewhere(raft::Position position) { raft_.committed_elsewhere(position); }
  void halt(NodeId conflicting_peer) {
    raft_.halt(dependencies_.clock.now_ms(), conflicting_peer);
    report_raft_state();
  }

  // ---- compaction and snapshots; see raft::Raft
  void on_log_compacted(Index first_index) { raft_.compacted(first_index); }
  void on_snapshot_transfer_started(NodeId peer, Index index) {
    raft_.sending_snapshot(peer, index);
  }
  // Reports the end of a snapshot transfer to `peer`. `installed_index` is the index of the
  // snapshot, or 0 if the transfer has failed.
  void on_snapshot_transfer_ended(NodeId peer, Index installed_index) {
    raft_.snapshot_ended(dependencies_.clock.now_ms(), peer, installed_index);
    report_raft_state();
  }
  // Begins to install a snapshot. If the result is true, the owner must replace this group's log
  // and state with the snapshot and then call on_snapshot_installed().
  [[nodiscard]] bool try_begin_snapshot_install(const raft::Snapshot& snapshot);
  // Begins to delete this replica after its removal from the group; see raft::Raft::begin_drop.
  [[nodiscard]] std::optional<raft::Snapshot> begin_replica_deletion() {
    return has_disk_failed_ ? std::nullopt : raft_.begin_drop(dependencies_.clock.now_ms());
  }
  // Fails all waiting requests. Call it when this node is stopping or was removed from the group.
  void refuse_waiting_requests() {
    fail_deposed_proposals(Refusal::kOutcomeUnknown);
    fail_all_waiting_requests(Refusal::kNotLeader);
    pauses_.fail_all();
  }
  void on_snapshot_installed() {
    raft_.installed(dependencies_.clock.now_ms());
    outcomes_known_after_ = raft_.last_applied();
    fail_deposed_proposals(Refusal::kOutcomeUnknown);
    pauses_.fail_all();
    report_raft_state();
  }

  // Passes Raft's pending output to the disk, the network and the state machine. With
  // `should_hold_proposals`, new proposals wait, so that more of them share one disk write.
  void process_ready(bool should_hold_proposals = false);
  // Refuses all waiting and future requests. Call it when the disk has failed. process_ready() must
  // not be called afterwards.
  void on_disk_failed() {
    has_disk_failed_ = true;
    fail_deposed_proposals(Refusal::kOutcomeUnknown);
    fail_all_waiting_requests();
    pauses_.fail_all();
  }

  // ---- state
  [[nodiscard]] GroupId group() const { return group_; }
  [[nodiscard]] const raft::Raft& raft() const { return raft_; }
  // Gives this group's log an equal share, 1/`share_count`, of the memory limits in `total_limits`.
  void set_log_memory_share(const raft::Config& total_limits, std::size_t share_count) {
    raft_.limit_log(total_limits.max_log_memory_size_bytes / share_count,
                    total_limits.applied_tail_size_bytes / share_count);
  }
  [[nodiscard]] bool has_lease() const { return raft_.has_lease(dependencies_.clock.now_ms()); }
  // Returns whether a majority seems unreachable. Either this node has stepped down for that
  // reason, or it has seen no leader for longer than the maximum election timeout.
  [[nodiscard]] bool lacks_quorum() const {
    if (raft_.leader() != NodeId{}) return false;
    if (raft_.lost_quorum()) return true;
    const std::uint64_t leaderless_ms = dependencies_.clock.now_ms() - raft_.leaderless_since_ms();
    return leaderless_ms > raft_.config().election_timeout_max_ms;
  }
  [[nodiscard]] Leadership leadership() const {
    return {raft_.leader(), raft_.current_term(), lacks_quorum()};
  }
  [[nodiscard]] std::size_t pending_request_count() const {
    return pending_proposals_.size() + deposed_proposals_.size() + pending_reads_.size();
  }
  [[nodiscard]] std::size_t pending_proposal_count() const { return pending_proposals_.size(); }
  // Returns how many proposals were refused or ended with an unknown outcome since the start.
  [[nodiscard]] std::uint64_t failed_proposal_count() const { return failed_proposal_count_; }
  // Returns the most recent known leader, even during an election, or 0 if there was none yet.
  [[nodiscard]] NodeId last_known_leader() const { return last_known_leader_; }
  // Returns how often last_known_leader() has changed.
  [[nodiscard]] std::uint64_t leader_change_count() const { return leader_change_count_; }

 private:
  // A proposal's timeout grows by 1 ms for every kMinReplicationBytesPerMs bytes of its size.
  static constexpr std::size_t kMinReplicationBytesPerMs = 4'000;

  struct PendingProposal {
    Index index;
    Term term;
    std::uint64_t deadline_ms;
    Waiter* waiter;  // null once the proposal has timed out
  };
  // A client's read that waits until this replica can serve it.
  struct PendingRead {
    std::uint64_t deadline_ms;
    Index last_write_index;  // the index of the client's last write, which the read must see
    Waiter* waiter;
    // The index that must be applied before the read runs; unset until leadership is confirmed.
    std::optional<Index> awaited_index = {};
  };

  [[nodiscard]] bool has_active_listener() const {
    return dependencies_.listener != nullptr && dependencies_.listener->is_listening;
  }
  // Reports an event to the listener. Call it only if has_active_listener().
  void report_event(RaftEvent::Kind kind, Index first_index, Index last_index,
                    std::uint64_t write_id = 0) const {
    dependencies_.listener->on_raft_event({kind, group_, first_index, last_index, write_id});
  }
  void report_event(RequestEvent::Kind kind, const Waiter& waiter,
                    std::uint64_t heartbeat_round = 0) const {
    dependencies_.listener->on_request_event(
        {kind, waiter.trace_handle().id, group_, heartbeat_round});
  }
  // Tells the listener about the messages, the log write and the committed entries in `ready`.
  void report_raft_output(raft::Ready& ready) const {
    for (raft::Message& message : ready.messages)
      dependencies_.listener->before_message_sent(group_, message);
    if (ready.write && !ready.write->entries.empty()) {
      report_event(RaftEvent::Kind::kWriting, ready.write->entries.front().index,
                   ready.write->entries.back().index, ready.write->id);
    }
    if (!ready.committed.empty()) {
      report_event(RaftEvent::Kind::kCommitted, ready.committed.front().index,
                   ready.committed.back().index);
    }
  }
  // Passes the current Raft state to the listener, if one is listening.
  void report_raft_state() const {
    if (has_active_listener()) dependencies_.listener->on_raft_step(group_, raft_);
  }
  // Returns the reason to give when this replica can't serve a request as the leader.
  [[nodiscard]] Refusal current_refusal_reason() const {
    if (has_disk_failed_) return Refusal::kDiskFailed;
    return lacks_quorum() ? Refusal::kNoQuorum : Refusal::kNotLeader;
  }
  // Returns `last_write_index`, but at most the last log index. A read waits for the write at that
  // index, but a new leader may have removed the write from the log. Without this limit, the read
  // could then wait forever.
  [[nodiscard]] Index clamp_to_last_log_index(Index last_write_index) const {
    return std::min(last_write_index, raft_.log().last_index());
  }
  // Makes the read `read_id` wait until the log is applied up to `index`.
  void defer_read_until_applied(std::uint64_t read_id, Index index) {
    pending_reads_.at(read_id).awaited_index = index;
    reads_awaiting_apply_.emplace(index, read_id);
  }
  // Applies committed entries in runs, from one pause to the next.
  void apply(std::vector<raft::Entry> entries);
  // Applies `entries` synchronously if that is quick and allowed, and returns true. Otherwise starts
  // to apply them in the background.
  bool apply_run(std::vector<raft::Entry> entries, bool may_apply_now) {
    AwaitedEntries awaited_entries = awaited_entries_in(entries);
    const auto outcomes =
        may_apply_now ? dependencies_.applier.try_apply_now(group_, entries, awaited_entries)
                      : std::nullopt;
    if (outcomes) finish_applied_entries(entries.back().index, *outcomes);
    if (!outcomes)
      dependencies_.applier.apply(group_, std::move(entries), std::move(awaited_entries));
    return outcomes.has_value();
  }
  void finish_applied_entries(Index last_applied_index, const std::vector<Outcome>& outcomes);
  void announce_commit_index();
  // Returns those log entries for which a client is still awaiting a reply.
  [[nodiscard]] AwaitedEntries awaited_entries_in(const std::vector<raft::Entry>& entries) const {
    AwaitedEntries awaited_entries{.self = raft_.id()};
    if (!deposed_proposals_.empty()) return awaited_entries;
    awaited_entries.first_index =
        pending_proposals_.empty() ? entries.back().index + 1 : pending_proposals_.front().index;
    for (const PendingProposal& proposal : pending_proposals_) {
      if (proposal.index > entries.back().index) break;
      const bool is_awaited = proposal.waiter != nullptr && proposal.waiter->wants_reply();
      if (!is_awaited) awaited_entries.indexes_without_reply.push_back(proposal.index);
    }
    return awaited_entries;
  }
  // Continues a linearizable read after Raft has checked whether this node still leads. If so, the
  // read waits until the log is applied up to the read index. Otherwise the read fails.
  void on_read_index_result(const raft::ReadResult& result);
  // Resumes each waiting read if the log has now been applied up to its read index.
  void release_unblocked_reads() {
    while (!reads_awaiting_apply_.empty() &&
           reads_awaiting_apply_.begin()->first <= raft_.last_applied()) {
      const auto read = pending_reads_.find(reads_awaiting_apply_.begin()->second);
      reads_awaiting_apply_.erase(reads_awaiting_apply_.begin());
      Waiter* waiter = read->second.waiter;
      pending_reads_.erase(read);
      waiter->on_read_allowed();
    }
  }
  void fail_timed_out_requests();
  // Returns `index`, or the index before a slow entry that must not be seen yet.
  [[nodiscard]] Index without_slow_entry(Index index) const {
    const bool is_hidden = slow_entry_.index > raft_.last_applied() &&
                           slow_entry_.term == raft_.current_term() &&
                           *executed_index_ < slow_entry_.index.value;
    return is_hidden ? std::min(index, slow_entry_.index - 1) : index;
  }

  // ---- proposals that outlast this node's leadership (Waiter::waits_for_outcome)
  // Removes and returns those for which `matches` is true.
  template <class Matches>
  [[nodiscard]] std::vector<PendingProposal> take_deposed_proposals(Matches matches) {
    std::vector<PendingProposal> taken;
    std::erase_if(deposed_proposals_, [&](const PendingProposal& proposal) {
      if (matches(proposal)) taken.push_back(proposal);
      return matches(proposal);
    });
    return taken;
  }
  void fail_deposed_proposals(Refusal refusal) {
    for (const PendingProposal& proposal : std::exchange(deposed_proposals_, {}))
      fail_proposal(*proposal.waiter, refusal);
  }
  // Fails those that can't commit any more, given these committed entries.
  void fail_replaced_proposals(const std::vector<raft::Entry>& entries) {
    const auto is_replaced = [&](const PendingProposal& proposal) {
      if (proposal.index > entries.back().index) return entries.back().term > proposal.term;
      return proposal.index >= entries.front().index &&
             entries[proposal.index - entries.front().index].term != proposal.term;
    };
    for (const PendingProposal& proposal : take_deposed_proposals(is_replaced))
      fail_proposal(*proposal.waiter, Refusal::kNotLeader);
  }
  void fail_overdue_deposed_proposals() {
    const std::uint64_t now_ms = dependencies_.clock.now_ms();
    const bool is_cut_off =
        raft_.leader() == NodeId{} &&
        now_ms > raft_.leaderless_since_ms() +
                     kElectionTimeoutsToWait * raft_.config().election_timeout_max_ms;
    const auto is_overdue = [&](const PendingProposal& proposal) {
      return is_cut_off || now_ms >= std::max(proposal.deadline_ms, timeouts_resume_at_ms_);
    };
    for (const PendingProposal& proposal : take_deposed_proposals(is_overdue))
      fail_proposal(*proposal.waiter, Refusal::kOutcomeUnknown);
  }
  void keep_proposals_that_wait() {
    for (PendingProposal& proposal : pending_proposals_) {
      if (proposal.waiter == nullptr || !proposal.waiter->waits_for_outcome()) continue;
      deposed_proposals_.push_back(proposal);
      proposal.waiter = nullptr;
    }
  }

  // Fails a proposal. The failure is counted in the statistics, unless the client is merely
  // redirected to the leader.
  void fail_proposal(Waiter& waiter, Refusal refusal) {
    const bool is_redirect = refusal == Refusal::kNotLeader && raft_.leader() != NodeId{};
    if (!is_redirect) ++failed_proposal_count_;
    waiter.on_failed(refusal);
  }
  // Fails all waiting requests at once, for example when leadership is lost.
  void fail_all_waiting_requests() { fail_all_waiting_requests(current_refusal_reason()); }
  void fail_all_waiting_requests(Refusal read_refusal) {
    for (const PendingProposal& proposal : std::exchange(pending_proposals_, {})) {
      if (proposal.waiter != nullptr) fail_proposal(*proposal.waiter, Refusal::kOutcomeUnknown);
    }
    reads_awaiting_apply_.clear();
    for (const auto& [id, read] : std::exchange(pending_reads_, {}))
      read.waiter->on_failed(read_refusal);
  }
  void check_for_leadership_change();
  // Returns whether this node has lost leadership since the last process_ready(). Also returns true
  // if the node was elected, accepted a proposal and was deposed, all since that call. Another
  // leader's entry may then have replaced the proposal.
  [[nodiscard]] bool has_lost_leadership() const {
    const bool is_leader = raft_.is_leader();
    if (was_leader_at_last_check_ && (!is_leader || raft_.current_term() != term_at_last_check_))
      return true;
    if (pending_proposals_.empty()) return false;
    return !is_leader || pending_proposals_.front().term != raft_.current_term();
  }

  GroupId group_;
  std::uint64_t request_timeout_ms_;
  Dependencies dependencies_;
  raft::Raft raft_;
  TermHistory history_{group_};
  LeaderTransferHooks leader_transfer_hooks_;
  FindRefusedEntry find_refused_entry_;
  ApplyPauses pauses_{raft_.id()};
  // See announce_commit_index()
  Index announced_commit_index_;
  Index last_seen_commit_index_;
  Index last_publishing_index_;
  std::uint64_t last_commit_at_ms_ = 0;

  std::deque<PendingProposal> pending_proposals_;       // proposals not yet applied, in index order
  std::map<std::uint64_t, PendingRead> pending_reads_;  // waiting reads, by id
  std::set<std::pair<Index, std::uint64_t>> reads_awaiting_apply_;  // (awaited index, read id)
  std::uint64_t next_read_id_ = 1;
  std::vector<PendingProposal> deposed_proposals_;
  std::function<void(Index, const Outcome&)> on_outcome_with_origin_;
  Index outcomes_known_after_ = raft_.last_applied();
  // See expect_slow_entry()
  raft::Position slow_entry_;
  Index previous_slow_entry_index_;
  const std::atomic<std::uint64_t>* executed_index_ = nullptr;
  std::uint64_t timeouts_resume_at_ms_ = 0;

  bool has_disk_failed_ = false;
  std::uint64_t failed_proposal_count_ = 0;
  std::uint64_t leader_change_count_ = 0;

  // The leadership state at the end of the last process_ready()
  Term term_at_last_check_;
  NodeId leader_at_last_check_;
  // The most recent known leader. It keeps its value while the group has no leader.
  NodeId last_known_leader_;
  bool was_leader_at_last_check_ = false;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Replica::Replica(GroupId group, raft::Config config, raft::Restored restored,
                        std::uint64_t request_timeout_ms, Dependencies dependencies)
    : group_(group),
      request_timeout_ms_(request_timeout_ms),
      dependencies_(dependencies),
      raft_(std::move(config), std::move(restored), dependencies_.clock.now_ms()),
      term_at_last_check_(raft_.current_term()) {}

inline Index Replica::propose(std::string data, Waiter& waiter) {
  if (has_disk_failed_) {
    fail_proposal(waiter, Refusal::kDiskFailed);
    return {};
  }
  const std::uint64_t now_ms = dependencies_.clock.now_ms();
  const std::uint64_t deadline_ms =
      now_ms + request_timeout_ms_ + data.size() / kMinReplicationBytesPerMs;
  const raft::Proposed propose_result =
      raft_.propose(now_ms, std::make_shared<const std::string>(std::move(data)));
  if (propose_result.status == raft::ProposeStatus::kAccepted) {
    if (has_active_listener())
      report_event(RaftEvent::Kind::kProposed, propose_result.index, propose_result.index);
    report_raft_state();
    pending_proposals_.push_back({propose_result.index, propose_result.term, deadline_ms, &waiter});
    return propose_result.index;
  }
  const bool is_log_full = propose_result.status == raft::ProposeStatus::kLogFull;
  fail_proposal(waiter, is_log_full ? Refusal::kLogFull : current_refusal_reason());
  return {};
}

inline void Replica::start_linearizable_read(Index last_write_index, Waiter& waiter) {
  const std::uint64_t now_ms = dependencies_.clock.now_ms();
  const std::uint64_t read_id = next_read_id_++;
  if (has_disk_failed_ || !raft_.read(now_ms, read_id))
    return waiter.on_failed(current_refusal_reason());
  if (has_active_listener()) {
    using Kind = RequestEvent::Kind;
    report_event(raft_.has_lease(now_ms) ? Kind::kCatchUp : Kind::kConfirmLeadership, waiter);
  }
  pending_reads_.emplace(read_id, PendingRead{now_ms + request_timeout_ms_,
                                              clamp_to_last_log_index(last_write_index), &waiter});
}

inline void Replica::notify_reader_when_applied(Index index, Waiter& waiter) {
  if (has_disk_failed_) return waiter.on_failed(current_refusal_reason());
  if (raft_.last_applied() >= index) return waiter.on_read_allowed();
  if (has_active_listener()) report_event(RequestEvent::Kind::kCatchUp, waiter);
  const std::uint64_t read_id = next_read_id_++;
  const std::uint64_t deadline_ms = dependencies_.clock.now_ms() + request_timeout_ms_;
  pending_reads_.emplace(read_id, PendingRead{deadline_ms, {}, &waiter});
  defer_read_until_applied(read_id, index);
}

// Begins to install `snapshot`. Calls process_ready() first, so that earlier writes reach the disk
// before the snapshot replaces the log.
inline bool Replica::try_begin_snapshot_install(const raft::Snapshot& snapshot) {
  if (has_disk_failed_) return false;
  process_ready();
  const bool has_install_begun = raft_.begin_install(dependencies_.clock.now_ms(), snapshot);
  report_raft_state();
  return has_install_begun;
}

inline void Replica::apply(std::vector<raft::Entry> entries) {
  constexpr std::uint64_t kMaxSynchronousMs = 5;  // after that, the owner gets its thread back
  history_.on_committed(raft_.log().term_at(entries.front().index - 1), entries);
  if (!deposed_proposals_.empty()) fail_replaced_proposals(entries);
  if (pauses_.empty()) return void(apply_run(std::move(entries), true));
  const std::uint64_t deadline_ms = dependencies_.clock.now_ms() + kMaxSynchronousMs;
  for (auto first = entries.begin(); first != entries.end();) {
    pauses_.pause_before(*first);
    const auto end = std::find_if(first + 1, entries.end(), [this](const raft::Entry& entry) {
      return pauses_.has_pause_before(entry);
    });
    if (!apply_run({std::move_iterator(first), std::move_iterator(end)},
                   dependencies_.clock.now_ms() <= deadline_ms))
      return;  // on_applied() asks for the rest again
    first = end;
  }
}

// Followers learn the commit index from the next AppendEntries. Under load, that comes soon. In a
// quiet group it would be the next heartbeat. So if no entry follows, the leader sends the index by
// itself: at once after a script has published a message, and otherwise after kQuietMs.
inline void Replica::announce_commit_index() {
  constexpr std::uint64_t kQuietMs = 10;
  const Index commit_index = raft_.commit_index();
  if (!raft_.is_leader() || announced_commit_index_ == commit_index) return;
  const std::uint64_t now_ms = dependencies_.clock.now_ms();
  if (std::exchange(last_seen_commit_index_, commit_index) != commit_index)
    last_commit_at_ms_ = now_ms;
  const bool is_due =
      last_publishing_index_ > announced_commit_index_ || now_ms >= last_commit_at_ms_ + kQuietMs;
  if (!is_due || commit_index != raft_.log().last_index() ||
      without_slow_entry(commit_index) != commit_index)
    return;
  announced_commit_index_ = commit_index;
  for (const raft::PeerStatus& peer : raft_.peers()) raft_.send_commit_index(peer.id);
}

inline void Replica::finish_applied_entries(Index last_applied_index,
                                            const std::vector<Outcome>& outcomes) {
  if (has_active_listener()) report_event(RaftEvent::Kind::kApplied, {}, last_applied_index);
  raft_.applied(dependencies_.clock.now_ms(), last_applied_index);
  report_raft_state();
  const Index first_applied_index = last_applied_index + 1 - outcomes.size();
  for (Index index = first_applied_index; const Outcome& outcome : outcomes) {
    if (outcome.origin.node != NodeId{} && on_outcome_with_origin_)
      on_outcome_with_origin_(index, outcome);
    if (outcome.has_published()) last_publishing_index_ = index;
    ++index;
  }
  const auto is_applied = [&](const PendingProposal& proposal) {
    return proposal.index <= last_applied_index;
  };
  for (const PendingProposal& proposal : take_deposed_proposals(is_applied))
    proposal.waiter->on_done(outcomes.at(proposal.index - first_applied_index));
  while (!pending_proposals_.empty() && pending_proposals_.front().index <= last_applied_index) {
    const PendingProposal proposal = pending_proposals_.front();
    pending_proposals_.pop_front();
    // No other leader can have replaced this entry. If this node had lost leadership, the proposal
    // would already have failed.
    raft::require(proposal.index >= first_applied_index,
                  "an entry that somebody waits for was never applied");
    if (proposal.waiter != nullptr)
      proposal.waiter->on_done(outcomes[proposal.index - first_applied_index]);
  }
  release_unblocked_reads();
}

inline void Replica::process_ready(bool should_hold_proposals) {
  raft_.hold_proposals(should_hold_proposals);
  for (announce_commit_index(); raft_.has_ready(); announce_commit_index()) {
    raft::Ready ready = raft_.take_ready(dependencies_.clock.now_ms());
    report_raft_state();
    if (has_active_listener()) report_raft_output(ready);
    for (raft::Message& message : ready.messages) {
      if (auto* append = std::get_if<raft::AppendEntries>(&message.body))
        append->commit_index = without_slow_entry(append->commit_index);
      dependencies_.transport.send(group_, std::move(message));
    }
    if (ready.write) dependencies_.log_store.append(group_, std::move(*ready.write));
    if (!ready.committed.empty()) apply(std::move(ready.committed));
    for (const raft::Fetch& fetch : ready.fetches) dependencies_.log_store.fetch(group_, fetch);
    for (const NodeId peer : ready.snapshots)
      dependencies_.snapshot_sender.send_snapshot(group_, peer);
    for (const raft::ReadResult& result : ready.reads) on_read_index_result(result);
  }
  // Delay new proposals until the next process_ready(), so that they form one batch. Otherwise Raft
  // would send a small batch whenever it responds to a peer.
  raft_.hold_proposals(true);
  check_for_leadership_change();
  release_unblocked_reads();
}

inline void Replica::on_read_index_result(const raft::ReadResult& result) {
  const auto found = pending_reads_.find(result.id);
  if (found == pending_reads_.end()) return;  // the read has timed out
  Waiter* waiter = found->second.waiter;
  if (result.ok) {
    const Index index = std::max(without_slow_entry(result.index), found->second.last_write_index);
    if (has_active_listener()) {
      report_event(RequestEvent::Kind::kLeadershipConfirmed, *waiter, result.round);
      if (raft_.last_applied() < index) report_event(RequestEvent::Kind::kCatchUp, *waiter);
    }
    return defer_read_until_applied(result.id, index);
  }
  pending_reads_.erase(found);
  waiter->on_failed(current_refusal_reason());
}

// Fails the requests that have timed out, in order of arrival. A large proposal has a longer
// timeout, and so also delays the timeouts of the proposals after it.
inline void Replica::fail_timed_out_requests() {
  const std::uint64_t now_ms = dependencies_.clock.now_ms();
  if (now_ms < timeouts_resume_at_ms_) {
    if (raft_.last_applied() >= slow_entry_.index)
      timeouts_resume_at_ms_ = std::min(timeouts_resume_at_ms_, now_ms + request_timeout_ms_);
    return;
  }
  // Iterate by position, because a waiter may propose again, which invalidates iterators.
  for (std::size_t i = 0;
       i < pending_proposals_.size() && pending_proposals_[i].deadline_ms <= now_ms; ++i) {
    // The proposal may still be applied, so it stays in the queue.
    Waiter* waiter = std::exchange(pending_proposals_[i].waiter, nullptr);
    if (waiter != nullptr) fail_proposal(*waiter, Refusal::kTimeout);
  }
  while (!pending_reads_.empty() && pending_reads_.begin()->second.deadline_ms <= now_ms) {
    const auto [read_id, read] = *pending_reads_.begin();
    pending_reads_.erase(pending_reads_.begin());
    if (read.awaited_index) reads_awaiting_apply_.erase({*read.awaited_index, read_id});
    read.waiter->on_failed(Refusal::kTimeout);
  }
}

inline void Replica::check_for_leadership_change() {
  const bool was_leadership_lost = has_lost_leadership();
  const bool is_leader = raft_.is_leader();
  const bool has_leadership_changed = is_leader != was_leader_at_last_check_ ||
                                      raft_.leader() != leader_at_last_check_ ||
                                      raft_.current_term() != term_at_last_check_;
  was_leader_at_last_check_ = is_leader;
  if (raft_.leader() != NodeId{} && raft_.leader() != last_known_leader_) {
    last_known_leader_ = raft_.leader();
    ++leader_change_count_;
  }
  leader_at_last_check_ = raft_.leader();
  term_at_last_check_ = raft_.current_term();
  if (was_leadership_lost) keep_proposals_that_wait();
  if (was_leadership_lost) fail_all_waiting_requests();
  if (has_leadership_changed && has_active_listener())
    report_event(RaftEvent::Kind::kLeaderChanged, {}, {});
  if (has_leadership_changed) dependencies_.leadership_observer.on_leadership_changed(group_);
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_REPLICA_HPP
