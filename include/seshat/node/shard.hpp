// SPDX-License-Identifier: Apache-2.0
// seshat/node/shard.hpp - one data shard on one node: a Raft group, its keys, and key expiry.
//
//   propose(operation) ── stamped by the leader's clock ──> Replica ──> KeyValueStateMachine
//   tick()             ── expired keys ──> an operation that removes them
//
// Threads: the event loop only. Needs: cluster/replica.hpp, kv.hpp, store/storage.hpp.
#ifndef SESHAT_NODE_SHARD_HPP
#define SESHAT_NODE_SHARD_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "seshat/cluster/membership.hpp"
#include "seshat/cluster/replica.hpp"
#include "seshat/cluster/replica_progress.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/applied_reports.hpp"
#include "seshat/kv/expiry.hpp"
#include "seshat/kv/key_events.hpp"
#include "seshat/kv/leader_clock.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/kv/state_machine.hpp"
#include "seshat/kv/users.hpp"
#include "seshat/node/delays.hpp"
#include "seshat/node/environment.hpp"
#include "seshat/node/group.hpp"
#include "seshat/node/lock_queue.hpp"
#include "seshat/raft.hpp"
#include "seshat/store/storage.hpp"

namespace seshat {

// One data shard on this node: a Raft group and the Redis keys that it stores.
class Shard final : public Group {
 public:
  struct Environment {
    Storage& storage;
    const NodeClock& clock;
    const Membership& membership;
    // Runs a function on the event loop. Any thread may call it.
    std::function<void(std::function<void()>)> post;
    // Receives the keyspace notifications and script messages that applied entries have produced.
    std::function<void(GroupId, std::span<const KeyEvent>)> on_key_events;
    // Reports, at most once a minute, that the leader has sent an entry that is too old to apply.
    std::function<void(GroupId, Index)> on_too_old_entry;
    std::shared_ptr<KeyAccessTimes> key_access_times;
  };

  Shard(GroupId id, Environment environment)
      : id_(id),
        environment_(std::move(environment)),
        leader_clock_([&clock = environment_.clock] { return clock.wall_clock_ms(); }) {
    state_machine_.set_key_event_handler([this](std::vector<KeyEvent> events) {
      environment_.post([this, events = std::move(events)] { publish_key_events(events); });
    });
  }

  [[nodiscard]] StateMachine& state_machine() override { return state_machine_; }
  void start(StartOptions options) override {
    // If this shard is on selected nodes only, a joining node must start from a snapshot. An old
    // configuration in the log may list a former voter with the same node id. Replaying that entry
    // could wrongly make this node a voter.
    const bool is_new_member = options.restored_raft_state.base_index == Index{} &&
                               options.restored_raft_state.entries.empty() && options.is_joining;
    options.restored_raft_state.is_empty =
        state_machine_.is_replica_dropped() ||
        (is_new_member && options.dependencies.is_partially_replicated);
    Group::start(std::move(options));
    replica_->set_entry_check(std::bind_front(&Shard::check_entries, this));
    last_index_at_startup_ = raft().log().last_index();
    started_at_ms_ = client_caches_fresh_at_ms_ = apply_rate_sampled_at_ms_ =
        environment_.clock.now_ms();
    last_sampled_applied_index_ = raft().last_applied();
  }
  void set_key_event_classes(KeyEventClasses classes) {
    state_machine_.set_enabled_event_classes(classes);
  }
  [[nodiscard]] KeyEventClasses key_event_classes() const {
    return state_machine_.enabled_event_classes();
  }

  [[nodiscard]] GroupId id() const { return id_; }

  // ---- the event loop
  void tick() override {
    apply_lag_tracker_.record_sample(environment_.clock.now_ms(), raft().leader() != NodeId{},
                                     known_commit_index(), raft().last_applied());
    if (is_caught_up()) client_caches_fresh_at_ms_ = environment_.clock.now_ms();
    commit_stall_detector_.record_sample(
        environment_.clock.now_ms(),
        raft().log_is_full() || raft().log().last_index() > raft().commit_index(),
        raft().commit_index());
    start_expiry_scan_if_due();
    update_apply_rate();
  }
  void end_loop_iteration(bool may_delay_proposals) override {
    if (!lock_queue_.is_idle()) update_lock_queue();
    replica_->process_ready(may_delay_proposals);
    if (!lock_queue_.is_idle()) {  // process_ready() may have applied entries that release locks
      update_lock_queue();
      replica_->process_ready(may_delay_proposals);
    }
    if (expiry_scheduler_.has_more_expired_keys()) start_expiry_scan_if_due();
    if (raft().is_leader()) last_term_as_leader_ = raft().current_term();
    if (!std::exchange(was_leader_last_iteration_, raft().is_leader()) ||
        was_leader_last_iteration_)
      return;
    leadership_ended_at_ms_ = environment_.clock.now_ms();
    had_data_at_step_down_ = last_applied_time_ms() != 0;
  }
  // Adds the shard's state hashes and last_received_move_number() to the status that is sent to
  // peers.
  void fill_status(GroupStatus& status) const override {
    status.digests = state_machine_.digest_tracker().recent_digests();
    status.received_move_number = last_received_move_number();
  }
  // Returns the number of the latest move of keys for which this replica has received all rows.
  [[nodiscard]] std::uint64_t last_received_move_number() const {
    const Ownership& ownership = *access_state().current()->ownership;
    return ownership.role == Ownership::Role::kReceiving && !ownership.are_keys_closed
               ? ownership.move_number - 1
               : ownership.move_number;
  }

  // Returns whether this node was the leader that appended the entry at `index`.
  [[nodiscard]] bool was_leader_at_index(Index index) const {
    return raft().log().knows(index) ? raft().log().term_at(index) == last_term_as_leader_
                                     : raft().is_leader();
  }
  // The longest time that a client's SCAN iteration is assumed to take.
  static constexpr std::uint64_t kMaxClientScanDurationMs = 15 * 60'000ULL;
  // Returns whether this node may have led the shard in the last `window_ms` milliseconds. If the
  // shard had data when this node stepped down, `window_ms` is raised to at least
  // kMaxClientScanDurationMs. That lets clients finish a SCAN on the former leader.
  [[nodiscard]] bool may_have_led_within_ms(std::uint64_t window_ms) const {
    const std::uint64_t since_step_down_ms = environment_.clock.now_ms() - leadership_ended_at_ms_;
    // A restarted node does not know whether it was the leader. For one minute, assume that it was.
    const bool may_have_led_before_restart =
        last_index_at_startup_ != Index{} && environment_.clock.now_ms() < started_at_ms_ + 60'000;
    return was_leader_last_iteration_ || may_have_led_before_restart ||
           (leadership_ended_at_ms_ != 0 &&
            since_step_down_ms <=
                std::max(window_ms, had_data_at_step_down_ ? kMaxClientScanDurationMs : 0));
  }

  // ---- clients
  // Adds the leader's timestamp to `operation` and proposes it; see Replica::propose.
  Index propose(Operation operation, Waiter& waiter);
  // Returns the record of which keys the shard owns and which of them are locked.
  [[nodiscard]] const PublishedAccessState& access_state() const {
    return state_machine_.access_state();
  }
  // Returns the shard's present state. Any thread may call it.
  [[nodiscard]] ShardView open_view(std::uint32_t database) const {
    ShardView view;
    view.rows = environment_.storage.open_view(id_, [&] {
      view.access_state = access_state().latest();
      view.storage_number = database_storage_numbers().storage_number(database);
      view.applied_time_ms = last_applied_time_ms();
    });
    return view;
  }
  // Returns whether this node applies entries about as soon as they are committed.
  [[nodiscard]] bool is_caught_up() const { return apply_lag_ms() <= kMaxCaughtUpLagMs; }
  // Returns the recorder of writes to keys that are moving to another shard.
  [[nodiscard]] MoveChangeRecorder& move_change_recorder() {
    return state_machine_.move_change_recorder();
  }
  // Returns the highest timestamp of the entries that this node has applied.
  [[nodiscard]] std::uint64_t last_applied_time_ms() const {
    return state_machine_.applied_time_ms();
  }
  // Returns the timestamp that an entry would get now. It is meaningful only on the leader.
  [[nodiscard]] std::uint64_t leader_time_ms() const {
    return leader_clock_.next_timestamp_ms(raft().current_term(), environment_.clock.now_ms(),
                                           state_machine_.applied_time_ms());
  }
  // Returns the CPU cost of all entries applied since startup. The unit is the "step" of
  // limits.max_steps_per_write.
  [[nodiscard]] std::uint64_t total_work_in_lua_steps() const {
    return state_machine_.total_work_in_lua_steps();
  }
  // Starts to collect ready keys: keys that gain elements, and so may unblock a client (BLPOP).
  // Returns false if some keys may be missed because log entries are already being applied.
  [[nodiscard]] bool start_tracking_ready_keys() {
    return state_machine_.ready_key_reports().enable_and_confirm_reporting();
  }
  // Returns and clears the collected ready keys.
  [[nodiscard]] ReadyKeys take_ready_keys() {
    return state_machine_.ready_key_reports().take_reports_up_to(raft().last_applied());
  }
  // Starts to collect changed keys, for client-side caching. Returns false if some changes may be
  // missed because log entries are already being applied.
  [[nodiscard]] bool start_tracking_changed_keys() {
    return state_machine_.changed_key_reports().enable_and_confirm_reporting();
  }
  [[nodiscard]] ChangedKeys take_changed_keys();
  void stop_tracking_changed_keys() { state_machine_.changed_key_reports().disable_reporting(); }
  [[nodiscard]] ChangedUsers take_changed_users() {
    ChangedUsers changes = state_machine_.user_change_queue().take_changes();
    if (!changes.users.empty() || changes.lists_all_users)
      user_change_index_ = raft().commit_index();
    return changes;
  }
  // Returns an index at or after the last change of users that take_changed_users() has returned.
  [[nodiscard]] Index user_change_index() const { return user_change_index_; }
  // Returns the storage number of each Redis database. RocksDB keys contain this number instead of
  // the index that SELECT uses.
  [[nodiscard]] const DatabaseStorageNumbers& database_storage_numbers() const {
    return state_machine_.database_storage_numbers();
  }
  [[nodiscard]] const PublishedRules& rules() const { return state_machine_.rules(); }
  [[nodiscard]] KeyAccessTimes& key_access_times() { return state_machine_.key_access_times(); }
  // Pauses writes and returns true if the in-memory log is full. See try_end_write_pause().
  [[nodiscard]] bool pause_writes_if_log_full() {
    if (!raft().log_is_full()) return false;
    are_writes_paused_ = true;
    return true;
  }
  // Resumes the writes that pause_writes_if_log_full() has paused, if the log has room again.
  // Returns true if writes have resumed. A quarter of the log's memory must be free, so that the
  // next write does not cause another pause.
  [[nodiscard]] bool try_end_write_pause() {
    if (!are_writes_paused_) return false;
    are_writes_paused_ =
        raft().is_leader() &&
        raft().log().size_bytes() > raft().config().max_log_memory_size_bytes / 4 * 3;
    return !are_writes_paused_;
  }
  // Returns the size of the largest change by a single log entry since this function last ran.
  [[nodiscard]] std::uint64_t take_largest_write_bytes() {
    return state_machine_.take_peak_entry_written_bytes();
  }
  // Returns the progress of the other voters, or nullopt if this node does not lead.
  [[nodiscard]] std::optional<ReplicaProgress> replica_progress() const;

  // Returns how many expired keys this node has removed as the leader.
  [[nodiscard]] std::uint64_t expired_key_count() const {
    return expiry_scheduler_.removed_key_count();
  }
  // Returns how many entries were applied in about the last second.
  [[nodiscard]] std::uint64_t applied_entries_per_sec() const { return applied_entries_per_sec_; }
  // Returns the highest commit index that this node knows. The index may be beyond the end of the
  // local log.
  [[nodiscard]] Index known_commit_index() const {
    return std::max(raft().commit_index(), raft().leader_commit_index());
  }
  // Returns whether writes have waited for seconds without a commit.
  [[nodiscard]] bool is_commit_stalled() const {
    return commit_stall_detector_.is_stalled(environment_.clock.now_ms());
  }
  // Returns how far this node lags behind the leader; see node/delays.hpp.
  [[nodiscard]] std::uint64_t apply_lag_ms() const {
    return apply_lag_tracker_.lag_ms(environment_.clock.now_ms(), raft().last_applied());
  }

 private:
  // A node is behind if its lag exceeds kMaxCaughtUpLagMs. If it stays behind for
  // kMaxClientCacheStalenessMs, it invalidates its clients' caches.
  static constexpr std::uint64_t kMaxCaughtUpLagMs = 1000;
  static constexpr std::uint64_t kMaxClientCacheStalenessMs = 2000;

  // Passes key events to Environment::on_key_events. Skips the events of entries that were already
  // in the log at startup. The node may have published those events before it restarted.
  void publish_key_events(const std::vector<KeyEvent>& events) const {
    const auto first_new_event =
        std::ranges::upper_bound(events, last_index_at_startup_, {}, &KeyEvent::index);
    environment_.on_key_events(id_, {first_new_event, events.end()});
  }
  // Returns the first of a leader's entries that is too old to apply.
  [[nodiscard]] std::optional<Index> check_entries(const std::vector<raft::Entry>& entries) {
    const auto index =
        find_too_old_entry(entries, raft().commit_index(), state_machine_.applied_version());
    if (index && environment_.clock.now_ms() >= next_old_entry_report_at_ms_) {
      next_old_entry_report_at_ms_ = environment_.clock.now_ms() + 60'000;
      environment_.on_too_old_entry(id_, *index);
    }
    return index;
  }
  // Sets the timestamp and cluster version of `operation`, and proposes it to Raft.
  Index stamp_and_propose(Operation&& operation, Waiter& waiter);
  void update_lock_queue() {
    lock_queue_.recheck_queued_operations(raft().is_leader() && !is_stopping_,
                                          raft().last_applied());
  }
  // Updates applied_entries_per_sec_ at most once a second.
  void update_apply_rate() {
    const std::uint64_t elapsed_ms = environment_.clock.now_ms() - apply_rate_sampled_at_ms_;
    if (elapsed_ms < 1000) return;
    apply_rate_sampled_at_ms_ += elapsed_ms;
    const Index previous_applied_index =
        std::exchange(last_sampled_applied_index_, raft().last_applied());
    applied_entries_per_sec_ =
        (last_sampled_applied_index_ - previous_applied_index) * 1000 / elapsed_ms;
  }
  void start_expiry_scan_if_due() {
    if (!raft().is_leader() || is_stopping_ || !state_machine_.may_have_expiring_keys()) return;
    if (std::exchange(last_expiry_scan_term_, raft().current_term()) != raft().current_term())
      expiry_scheduler_.request_full_rescan();
    expiry_scheduler_.on_index_rows_added(state_machine_.take_earliest_new_expiry_ms(),
                                          state_machine_.take_new_expiry_count());
    const std::optional<ExpiryScanRequest> scan_request =
        expiry_scheduler_.begin_scan_if_due(environment_.clock.now_ms(), leader_time_ms());
    if (!scan_request) return;
    environment_.storage.read_from_disk(
        id_, scan_request->disk_read_kind,
        [this, scan_request = *scan_request](const OrderedMap& shard_rows) {
          environment_.post([this, expired_keys = find_expired_keys(shard_rows, scan_request)] {
            propose_expired_key_removal(expired_keys);
          });
        });
  }
  void propose_expired_key_removal(const ExpiryScanResult& expired_keys) {
    expiry_scheduler_.on_scan_result(expired_keys);
    std::vector<std::string> number_text_buffers;
    for (std::size_t entry_number = 0; entry_number < expired_keys.removal_log_entry_count();
         ++entry_number)
      (void)propose(make_removal_operation(expired_keys, number_text_buffers, entry_number),
                    expiry_scheduler_);
  }

  const GroupId id_;
  Environment environment_;
  KeyValueStateMachine state_machine_{environment_.key_access_times};
  LockQueue lock_queue_{state_machine_.access_state(), environment_.clock,
                        std::bind_front(&Shard::stamp_and_propose, this)};
  mutable LeaderClock leader_clock_;
  Term seeded_term_;  // the last one in which this node has proposed an entry
  ExpiryScheduler expiry_scheduler_;
  Term last_expiry_scan_term_;  // the term in which expiry_scheduler_ was last used
  ApplyLagTracker apply_lag_tracker_;
  CommitStallDetector commit_stall_detector_;
  Index last_index_at_startup_;
  Index user_change_index_;
  // When client caches were last known to be fresh: this node was caught up with the leader, or it
  // invalidated all cached keys.
  std::uint64_t client_caches_fresh_at_ms_ = 0;
  std::uint64_t apply_rate_sampled_at_ms_ = 0;
  // The applied index when applied_entries_per_sec_ was last computed.
  Index last_sampled_applied_index_;
  std::uint64_t applied_entries_per_sec_ = 0;
  Index last_script_attempt_index_;  // the last script with StepBudget::kSmall
  Term last_term_as_leader_;
  std::uint64_t started_at_ms_ = 0;
  std::uint64_t leadership_ended_at_ms_ = 0;
  std::uint64_t next_old_entry_report_at_ms_ = 0;
  bool was_leader_last_iteration_ = false;
  // Whether the shard had ever applied a write when this node last lost its leadership.
  bool had_data_at_step_down_ = false;
  bool are_writes_paused_ = false;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Index Shard::propose(Operation operation, Waiter& waiter) {
  if (is_stopping_ && !is_transaction_cleanup_step(operation)) {
    waiter.on_failed(Refusal::kNotLeader);
    return {};
  }
  if (operation.type == OperationType::kDropSlowWrites && raft().is_leader()) {
    Outcome outcome = lock_queue_.drop_slow_writes(raft().log().last_index());
    // A script in its first attempt is dropped when it asks for the large budget.
    if (last_script_attempt_index_ > raft().last_applied()) ++outcome.integer;
    waiter.on_done(outcome);
    return {};
  }
  if (LockQueue::is_required_for(operation) && raft().is_leader())
    return lock_queue_.append_or_enqueue(std::move(operation), waiter);
  return stamp_and_propose(std::move(operation), waiter);
}

inline Index Shard::stamp_and_propose(Operation&& operation, Waiter& waiter) {
  // Only the leader sets the timestamp. On a follower, propose() refuses the operation.
  if (raft().is_leader()) operation.time_ms = leader_time_ms();
  operation.cluster_version = environment_.membership.cluster_version();
  // The first entry of a term names an epoch of the feed. Its timestamp can repeat on an old disk.
  if (seeded_term_ != raft().current_term() && raft().is_leader()) {
    seeded_term_ = raft().current_term();
    if (operation.random_seed == 0 && operation.cluster_version >= ClusterVersion::k2_0)
      operation.random_seed = environment_.clock.wall_clock_ms();
  }
  const Index index = replica_->propose(codec::encode(operation), waiter);
  if (operation.step_budget == StepBudget::kSmall && has_scripts(operation.type))
    last_script_attempt_index_ = index;
  if (operation.step_budget == StepBudget::kLarge && index != Index{})
    replica_->expect_slow_entry(
        index, state_machine_.executed_index(),
        kSlowWriteTimeoutFactor * slow_write_duration_ms(operation.max_steps));
  return index;
}

// ---- Clients that cache values ------------------------------------------------------------------

// Returns the keys that have changed since the last call. A lagging node does not know the latest
// changes. So while this node lags, it reports all keys as changed every
// kMaxClientCacheStalenessMs, which keeps client caches from going stale.
inline ChangedKeys Shard::take_changed_keys() {
  ChangedKeys changed_keys =
      state_machine_.changed_key_reports().take_reports_up_to(raft().last_applied());
  const std::uint64_t now_ms = environment_.clock.now_ms();
  if (now_ms - client_caches_fresh_at_ms_ <= kMaxClientCacheStalenessMs) return changed_keys;
  client_caches_fresh_at_ms_ = now_ms;
  changed_keys.mark_all_changed();
  return changed_keys;
}

// ---- Replication --------------------------------------------------------------------------------

// In a joint configuration, an entry counts as being on n replicas only if n old voters and n new
// voters have it.
inline std::optional<ReplicaProgress> Shard::replica_progress() const {
  if (!raft().is_leader()) return std::nullopt;
  const auto sorted_match_indexes = [&](const std::vector<NodeId>& voters) {
    std::vector<Index> indexes;
    for (const raft::PeerStatus& peer : raft().peers()) {
      if (std::ranges::count(voters, peer.id) != 0) indexes.push_back(peer.match_index);
    }
    std::sort(indexes.rbegin(), indexes.rend());
    return indexes;
  };
  const raft::Configuration& configuration = raft().configuration();
  std::vector<Index> indexes = sorted_match_indexes(configuration.voters);
  if (!configuration.outgoing.empty()) {
    const std::vector<Index> old_indexes = sorted_match_indexes(configuration.outgoing);
    indexes.resize(std::min(indexes.size(), old_indexes.size()));
    for (std::size_t i = 0; i < indexes.size(); ++i)
      indexes[i] = std::min(indexes[i], old_indexes[i]);
  }
  // A new leader does not know yet which of its entries are committed (§8).
  return ReplicaProgress{raft().is_current() ? raft().commit_index() : raft().log().last_index(),
                         std::move(indexes)};
}

}  // namespace seshat

#endif  // SESHAT_NODE_SHARD_HPP
