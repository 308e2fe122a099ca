// SPDX-License-Identifier: Apache-2.0
// seshat/node/move_sender.hpp - copies keys from one shard to another while clients use them.
//
//   1. copy a batch of rows, then the rows that clients have changed; repeat until all are copied
//   2. block the keys in the source shard (kClose), so that requests for them wait
//   3. copy the last changes, and mark the target's copy as complete (kComplete)
//   4. report success; the next shard map gives the keys to the target (cluster/move_plans.hpp)
//
// Every change to either shard is an entry in its log (kv/shards/move_steps.hpp). If clients write
// faster than the sender copies, the keys are blocked until the sender has caught up.
//
// The sender is a node with a replica of the source shard. The sender records the changed rows only
// in memory, so the move fails if the sender restarts or installs a snapshot. A sender that makes
// no progress gives up after 2 s if the keys are blocked, or after 10 s if another node leads the
// source shard. The cluster then retries the move, with the source shard's leader as the sender.
//
// Invariants:
// 1. One step is in flight at a time. It is retried until its outcome is known.
// 2. kComplete follows kClose and all changes made before kClose. The keys then stay blocked.
// 3. The MoveReport's state changes only once: from kCopying to kComplete or kFailed.
//
// Memory:  one batch of rows, plus the changed rows (see MoveChangeRecorder).
// Threads: the event loop. During a background read, a storage thread uses the scanners.
#ifndef SESHAT_NODE_MOVE_SENDER_HPP
#define SESHAT_NODE_MOVE_SENDER_HPP

#include <functional>
#include <memory>
#include <string>

#include "seshat/cluster/callback_waiters.hpp"
#include "seshat/cluster/move_throttle.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/kv/shards/moved_rows.hpp"

namespace seshat {

// The node services that a move of keys between shards needs, in addition to ReplicatedStore.
class MoveHost {
 public:
  [[nodiscard]] virtual std::uint64_t now_ms() const = 0;
  // Returns the counters of client traffic. A move uses them to adapt its rate.
  [[nodiscard]] virtual ClientActivity client_activity() const = 0;
  // Returns the rate limit for moves (cluster.move_mb_per_sec). 0 means that the rate adapts.
  [[nodiscard]] virtual std::uint64_t rate_limit_mb_per_sec() const = 0;
  // Returns whether the system group has a known leader.
  [[nodiscard]] virtual bool has_system_group_leader() const = 0;
  // Returns how many bytes of moved keys fit on the disks of a majority of the shard's replicas.
  [[nodiscard]] virtual std::uint64_t usable_disk_bytes(GroupId shard) const = 0;

  // The next four functions act on this node's replica of the shard.
  [[nodiscard]] virtual std::uint64_t estimate_move_size_bytes(GroupId shard,
                                                               const KeySet& keys) const = 0;
  // Returns the object that records changes to the moving keys while they are copied.
  [[nodiscard]] virtual MoveChangeRecorder& move_change_recorder(GroupId shard) = 0;
  // Returns the index of the last applied log entry.
  [[nodiscard]] virtual Index applied_index(GroupId shard) const = 0;
  // Asks the local replica of `shard` to catch up with its leader. Does not wait.
  virtual void request_catch_up(GroupId shard) = 0;

 protected:
  ~MoveHost() = default;
};

// A background task that helps to move keys between shards. It proposes one log entry (a MoveStep)
// at a time until it is stopped.
class MoveTask : public std::enable_shared_from_this<MoveTask> {
 public:
  struct Environment {
    ReplicatedStore& store;
    MoveHost& host;
    CallbackWaiters& proposal_waiters;
    std::size_t chunk_size_bytes;  // one log entry carries about this many bytes of rows
  };

  MoveTask(const Environment& environment, std::uint64_t move_number)
      : store_(environment.store),
        host_(environment.host),
        chunk_size_bytes_(environment.chunk_size_bytes),
        proposal_waiters_(environment.proposal_waiters),
        move_number_(move_number) {}
  MoveTask(const MoveTask&) = delete;
  MoveTask& operator=(const MoveTask&) = delete;
  virtual ~MoveTask() = default;

  [[nodiscard]] std::uint64_t move_number() const { return move_number_; }
  void stop() { is_stopped_ = true; }
  // Proposes the task's next log entry, or retries the current entry. Does nothing while the task
  // is busy, paused or stopped, so the owner must call this function repeatedly.
  void run_next_step() {
    if (is_action_in_flight_ || is_stopped_ || now_ms() < paused_until_ms_) return;
    encoded_pending_step_.empty() ? start_next_action() : propose_pending_step();
  }

 protected:
  using Kind = MoveStep::Kind;

  // Chooses and starts the task's next action, such as a proposal or a disk read.
  virtual void start_next_action() = 0;
  // Handles the outcome of the proposed log entry. `outcome` is null if the proposal was refused or
  // its result is unknown. Returns false to have the proposal retried a little later.
  virtual bool try_accept_step_outcome(GroupId shard, const Outcome* outcome) = 0;

  [[nodiscard]] std::uint64_t now_ms() const { return host_.now_ms(); }
  void pause_for_ms(std::uint64_t duration_ms) { paused_until_ms_ = now_ms() + duration_ms; }
  // Returns the record of which keys `shard` owns.
  [[nodiscard]] const Ownership& key_ownership_of(GroupId shard) const {
    return *store_.access_state(shard).current()->ownership;
  }
  // Proposes `step` to the log of `shard`. The previous step must have completed.
  void propose_step(GroupId shard, MoveStep step) {
    raft::require(!is_action_in_flight_ && encoded_pending_step_.empty(),
                  "a move has two steps under way");
    step.move_number = move_number_;
    pending_step_shard_ = shard;
    step_may_wait_for_locks_ = step.kind == Kind::kClose || step.kind == Kind::kComplete;
    encoded_pending_step_ = protobuf::encode<proto::MoveStep>(step);
    throttle_.record_sent_bytes(encoded_pending_step_.size());
    propose_pending_step();
  }
  // Removes as many rows from the front of `rows` as fit into one log entry, and encodes them.
  [[nodiscard]] std::string take_encoded_rows(MovedRows& rows) const {
    std::string encoded_rows;
    for (; !rows.empty() && (encoded_rows.empty() ||
                             encoded_rows.size() + rows.front().size_bytes() <= chunk_size_bytes_);
         rows.pop_front())
      rows.front().append_to(encoded_rows);
    return encoded_rows;
  }
  // Runs `read_rows` on a storage thread with the shard's data, and then resumes the task.
  // `read_rows` returns false on a read error.
  void read_in_background(GroupId shard, DiskReadKind read_kind,
                          std::function<bool(const OrderedMap&)> read_rows) {
    is_action_in_flight_ = true;
    store_.read_from_disk(shard, read_kind,
                          [self = shared_from_this(),
                           read_rows = std::move(read_rows)](const OrderedMap& shard_rows) {
                            self->store_.post([self, ok = read_rows(shard_rows)] {
                              self->has_read_failed_ = !ok;
                              self->is_action_in_flight_ = false;
                              self->run_next_step();
                            });
                          });
  }
  // Returns whether the rate limit delays the next batch of rows. If `mb_per_sec` is 0, the limit
  // adapts to client latency.
  [[nodiscard]] bool is_rate_limited(std::uint64_t mb_per_sec) {
    return throttle_.must_pause(now_ms(), mb_per_sec, [this] { return host_.client_activity(); });
  }

  ReplicatedStore& store_;
  MoveHost& host_;
  const std::size_t chunk_size_bytes_;
  CallbackWaiters& proposal_waiters_;
  bool has_read_failed_ = false;

 private:
  // Proposes `encoded_pending_step_` to the shard's log. Retries after a pause if
  // try_accept_step_outcome() returns false.
  void propose_pending_step() {
    constexpr std::uint64_t kRetryDelayMs = 50;
    if (store_.replica_generation(pending_step_shard_) != 0) throttle_.count_migration_log_entry();
    is_action_in_flight_ = true;
    Waiter& waiter =
        proposal_waiters_.create_waiter([self = shared_from_this()](const Outcome* outcome) {
          self->is_action_in_flight_ = false;
          if (self->is_stopped_) return;
          if (self->try_accept_step_outcome(self->pending_step_shard_, outcome)) {
            self->encoded_pending_step_.clear();
          } else {
            self->pause_for_ms(kRetryDelayMs);
          }
          self->run_next_step();
        });
    (void)store_.propose(pending_step_shard_,
                         {.type = OperationType::kMoveStep,
                          .arguments = {encoded_pending_step_},
                          .may_wait_for_locks = step_may_wait_for_locks_},
                         waiter);
  }

  const std::uint64_t move_number_;
  GroupId pending_step_shard_;
  // The encoded MoveStep that is being proposed; empty if there is none.
  std::string encoded_pending_step_;
  // Whether the leader may delay `encoded_pending_step_` until key locks are released.
  bool step_may_wait_for_locks_ = false;
  // Whether a proposal or a disk read is in flight.
  bool is_action_in_flight_ = false;
  bool is_stopped_ = false;
  std::uint64_t paused_until_ms_ = 0;
  // Decides when to pause the sending of keys, so that clients are not slowed too much.
  MoveThrottle throttle_;
};

// Copies the keys of one move from the source shard to the target shard, while clients use them.
class MoveSender final : public MoveTask {
 public:
  // Creates the sender for `move`, which must be the move in the current shard map. `process_token`
  // is a random id of this process.
  MoveSender(const Environment& environment, const Move& move, std::uint64_t process_token)
      : MoveTask(environment, move.number),
        move_(move),
        process_token_(process_token),
        change_recorder_(host_.move_change_recorder(move.from)),
        is_target_shard_new_(move.to != kFirstDataGroup &&
                             !store_.routing_table().find_group(move.to)->owns_keys()) {
    change_recorder_.set_recorded_move(move.number);
  }

  [[nodiscard]] const MoveReport& progress_report() const { return progress_report_; }
  // Stops recording the writes to the moving keys.
  void stop_recording_changes() { change_recorder_.set_recorded_move(0); }
  // Fails the move if it is stuck or its sender has restarted. Call it every tick.
  void fail_if_stuck() {
    constexpr std::uint64_t kMaxStuckWhileBlockedMs = 2'000;
    constexpr std::uint64_t kMaxStuckAsFollowerMs = 10'000;
    const Ownership& ownership = key_ownership_of(move_.from);
    if (ownership.move_number == move_number() && ownership.sender_token != process_token_)
      return fail("its sender has restarted");
    const std::uint64_t time_without_progress_ms = now_ms() - last_progress_at_ms_;
    const bool may_keys_be_blocked =
        moving_keys_state_ != MovingKeysState::kOpen ||
        (ownership.move_number == move_number() && ownership.are_keys_closed);
    if (may_keys_be_blocked && time_without_progress_ms > kMaxStuckWhileBlockedMs)
      return fail("a shard or its sender's disk did not answer in time");
    if (time_without_progress_ms > kMaxStuckAsFollowerMs &&
        store_.is_leader_of(move_.from) == false)
      fail("its sender was stuck");
  }

 private:
  // One scan reads enough rows to fill this many log entries.
  static constexpr std::size_t kLogEntriesPerScan = 4;
  // The limit on changes that wait to be sent to the target shard, measured in log entries. At this
  // limit, client requests for the moving keys must wait.
  static constexpr std::size_t kMaxBacklogLogEntries = 8;
  // The limit on rounds of copying newly changed rows. After that, client access to the moving keys
  // is blocked even if changes remain.
  static constexpr int kMaxCatchUpRounds = 8;

  // The state of the moving keys, according to the last proposed step. In kOpen, clients can use
  // the keys. In kBlocked, client requests wait. In kComplete, the target shard has a full copy.
  enum class MovingKeysState : std::uint8_t { kOpen, kBlocked, kComplete };

  void start_next_action() override {
    if (const std::string_view reason = failure_reason(); !reason.empty()) return fail(reason);
    // Before the move starts, wait for disk space on the target. The size estimate is rough, so
    // only half of it is required.
    if (last_step_sequence_by_shard_[move_.to] == 0 &&
        pause_if_target_lacks_space(host_.estimate_move_size_bytes(move_.from, move_.keys) / 2))
      return;
    if (last_step_sequence_by_shard_[move_.to] == 0)
      return propose_sequenced_step(move_.to, {.kind = Kind::kReceive,
                                               .keys = move_.keys,
                                               .target_shard = move_.to,
                                               .is_target_shard_new = is_target_shard_new_});
    if (last_step_sequence_by_shard_[move_.from] == 0)
      return propose_sequenced_step(
          move_.from, {.kind = Kind::kSend,
                       .keys = move_.keys,
                       .routing_epoch = store_.routing_table().shard_map().key_scope_epoch});
    if (moving_keys_state_ == MovingKeysState::kComplete)
      return finish(MoveReport::State::kComplete, {});
    if (!is_change_recorder_up_to_date()) return;
    const bool are_keys_blocked = moving_keys_state_ == MovingKeysState::kBlocked;
    if (!are_keys_blocked && !unsent_rows_.empty() && pause_if_target_lacks_space(0)) return;
    const std::size_t backlog_chunk_count = change_recorder_.size_bytes() / chunk_size_bytes_;
    if (!are_keys_blocked && backlog_chunk_count >= kMaxBacklogLogEntries)
      return propose_block_or_unblock(true);
    if (unsent_rows_.empty() && !has_queued_changed_rows_) queue_changed_rows();
    if (!unsent_rows_.empty())
      return propose_sequenced_step(move_.to,
                                    {.kind = Kind::kRows, .rows = take_encoded_rows(unsent_rows_)});
    if (!lua_code_scanner_.is_finished()) return read_scripts_and_functions();
    if (!row_scanner_.has_read_all_values() || !row_scanner_.has_read_all_pages()) {
      if (are_keys_blocked) return propose_block_or_unblock(false);
      if (!is_rate_limited(host_.rate_limit_mb_per_sec())) return read_next_rows();
      has_queued_changed_rows_ = backlog_chunk_count == 0;
    } else if (are_keys_blocked) {
      raft::require(key_ownership_of(move_.from).are_keys_closed ||
                        !key_ownership_of(move_.from).has_undecided_move(),
                    "a move is completed while its keys are open");
      if (!can_source_release_keys()) return;
      moving_keys_state_ = MovingKeysState::kComplete;
      propose_sequenced_step(
          move_.to, {.kind = Kind::kComplete,
                     .keys = move_.keys,
                     .time_ms = store_.expiry_check_times(move_.from, false).applied_time_ms,
                     .rules = codec::encode(store_.live_shard(move_.from).latest_rules()),
                     .source_shard = move_.from});
    } else if (backlog_chunk_count != 0 && ++catch_up_round_count_ < kMaxCatchUpRounds) {
      has_queued_changed_rows_ = false;
      start_next_action();
    } else if (host_.has_system_group_leader()) {
      propose_block_or_unblock(true);
    }
  }
  // Returns whether the source shard may give up the moving keys now. The shard must not lose its
  // last keys while it still stores two-phase commit decisions. The cluster may abandon a shard
  // without keys, and the decisions would be lost with it.
  [[nodiscard]] bool can_source_release_keys() const {
    return store_.access_state(move_.from).current()->committed_transactions.empty() ||
           !(store_.routing_table().find_group(move_.from)->owned_keys() - move_.keys).empty();
  }
  // Pauses the move briefly if the target shard has no room for `needed_bytes`. Returns true if the
  // move was paused.
  [[nodiscard]] bool pause_if_target_lacks_space(std::uint64_t needed_bytes) {
    constexpr std::uint64_t kPauseMs = 200;
    if (!store_.is_disk_full(move_.to) &&
        host_.usable_disk_bytes(move_.to) > needed_bytes + chunk_size_bytes_)
      return false;
    progress_report_.problem =
        "the disks of the target are too full for a copy: enlarge them, delete keys, or cancel the "
        "move";
    pause_for_ms(kPauseMs);
    return true;
  }

  [[nodiscard]] std::string_view failure_reason() const {
    if (store_.replica_generation(move_.from) == 0) return "its sender has lost its replica";
    if (!change_recorder_.is_recording(move_number())) return "its sender has missed changes";
    if (row_scanner_.was_database_flushed()) return "a database was emptied";
    return has_read_failed_ ? "its sender can't read the keys" : "";
  }
  // Returns whether `change_recorder_` is up to date. That is the case when this node's replica of
  // the source shard has applied the move's latest step and all writes seen by the last scan.
  [[nodiscard]] bool is_change_recorder_up_to_date() const {
    const Ownership& ownership = key_ownership_of(move_.from);
    return ownership.move_number == move_number() &&
           ownership.last_step_sequence == last_step_sequence_by_shard_.at(move_.from) &&
           host_.applied_index(move_.from) >= row_scanner_.last_seen_applied_index();
  }

  // Sends `step` to `shard`, with that shard's next sequence number.
  void propose_sequenced_step(GroupId shard, MoveStep step) {
    step.sender_token = process_token_;
    step.sequence = ++last_step_sequence_by_shard_[shard];
    progress_report_.sent_bytes += step.rows.size();
    last_progress_at_ms_ = now_ms();
    propose_step(shard, std::move(step));
  }
  bool try_accept_step_outcome(GroupId shard, const Outcome* outcome) override {
    progress_report_.problem.clear();
    // Even a "retry" answer postpones the move's timeout, because it shows that the shard is alive
    // and only busy.
    if (outcome != nullptr && moving_keys_state_ != MovingKeysState::kComplete)
      last_progress_at_ms_ = now_ms();
    if (outcome == nullptr || outcome->kind == Outcome::Kind::kRetry) {
      const char* retry_reason = last_step_sequence_by_shard_[shard] == 1
                                     ? " is busy with `seshat import --follow`, or deletes old keys"
                                     : " has locked keys";
      progress_report_.problem = "shard " + std::to_string(shard.value) +
                                 (outcome == nullptr ? " does not answer" : retry_reason);
      return false;
    }
    if (outcome->kind != Outcome::Kind::kOk)
      fail("a database was emptied, its sender has restarted, or database 0 has an event stream");
    // If this node is a follower of the source shard, catch up with the leader now instead of
    // waiting for the next heartbeat.
    if (shard == move_.from && store_.is_leader_of(shard) != true) host_.request_catch_up(shard);
    return true;
  }
  // Tells the source shard to block or unblock client requests for the moving keys.
  void propose_block_or_unblock(bool is_blocked) {
    raft::require(moving_keys_state_ != MovingKeysState::kComplete,
                  "the keys of a complete move are reopened");
    moving_keys_state_ = is_blocked ? MovingKeysState::kBlocked : MovingKeysState::kOpen;
    if (is_blocked) has_queued_changed_rows_ = false;
    if (is_blocked) lua_code_scanner_.restart_scan();
    propose_sequenced_step(move_.from,
                           {.kind = is_blocked ? Kind::kClose : Kind::kReopen, .keys = move_.keys});
  }

  // Reads the next batch of rows from a snapshot of the source shard. The snapshot includes all
  // changes sent so far, so these rows never overwrite newer data on the target shard.
  void read_next_rows() {
    progress_report_.percent_copied = row_scanner_.progress_percent();
    has_queued_changed_rows_ = false;
    read_in_background(
        move_.from, DiskReadKind::kSnapshotScan, [this](const OrderedMap& shard_rows) {
          return row_scanner_.read_next_chunk(shard_rows, kLogEntriesPerScan * chunk_size_bytes_,
                                              unsent_rows_) &&
                 row_scanner_.read_garbage_markers(shard_rows, unsent_rows_,
                                                   page_deletion_markers_);
        });
  }
  // Adds the changed rows to `unsent_rows_`, followed by the page deletion markers. A large
  // collection is stored in linked pages, and a marker tells the target shard which obsolete pages
  // to delete. The changed rows must arrive first, because they may update the links.
  void queue_changed_rows() {
    has_queued_changed_rows_ = true;
    MoveChangeRecorder::Changes changes = change_recorder_.take_changes();
    for (auto& [key, row] : changes.rows) unsent_rows_.push_back(std::move(row));
    for (MovedRow& row : std::exchange(page_deletion_markers_, {}))
      unsent_rows_.push_back(std::move(row));
    if (std::exchange(has_found_all_collections_, row_scanner_.has_read_all_values())) return;
    for (const std::string& collection_prefix : changes.renamed_collection_prefixes)
      row_scanner_.queue_renamed_collection(collection_prefix);
  }
  void read_scripts_and_functions() {
    read_in_background(move_.from, DiskReadKind::kFewLookups, [this](const OrderedMap& shard_rows) {
      return lua_code_scanner_.read_next_chunk(shard_rows, kLogEntriesPerScan * chunk_size_bytes_,
                                               unsent_rows_);
    });
  }

  void fail(std::string_view reason) {
    finish(MoveReport::State::kFailed, "an attempt has failed, because " + std::string(reason));
  }
  // Stops copying, and records the result in the progress report. Only the first result counts.
  void finish(MoveReport::State state, std::string problem) {
    if (progress_report_.state != MoveReport::State::kCopying) return;
    progress_report_.state = state;
    progress_report_.problem = std::move(problem);
    stop();
  }

  const Move move_;
  const std::uint64_t process_token_;
  MoveChangeRecorder& change_recorder_;
  const bool is_target_shard_new_;
  MovedRowScanner row_scanner_{move_.keys};
  ScriptAndFunctionScanner lua_code_scanner_{is_target_shard_new_};
  MovedRows unsent_rows_;
  // Rows that tell the target shard which pages to delete; see queue_changed_rows().
  MovedRows page_deletion_markers_;
  std::map<GroupId, std::uint64_t> last_step_sequence_by_shard_;
  // The progress of the move, and its current problem, if any.
  MoveReport progress_report_{move_.number};
  std::uint64_t last_progress_at_ms_ = now_ms();
  // The number of passes over the rows that clients changed during the copy.
  int catch_up_round_count_ = 0;
  // Whether queue_changed_rows() has run for the current batch of rows. Blocking access to the
  // moving keys also resets this flag.
  bool has_queued_changed_rows_ = false;
  // Whether the scan has found all collections. Until then, a collection that a client renames
  // could escape the scan, and needs an extra read.
  bool has_found_all_collections_ = false;
  MovingKeysState moving_keys_state_ = MovingKeysState::kOpen;
};

}  // namespace seshat

#endif  // SESHAT_NODE_MOVE_SENDER_HPP
