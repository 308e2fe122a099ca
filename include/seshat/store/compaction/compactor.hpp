// SPDX-License-Identifier: Apache-2.0
// seshat/store/compaction/compactor.hpp - compacts the applied data, one step at a time.
//
//   a level is too large, or level 0 slows down lookups ──> one step (picker.hpp)
//   many bytes are dead (dead_bytes.hpp) ───────────────┐
//   disk space is low, and something was deleted ───────┼─> a full compaction of the group's data
//   tombstones slow down scans ─────────────────────────┤
//   there are many small blob files ────────────────────┤
//   `seshat compact` ───────────────────────────────────┘
//
// The groups take turns running a step. RocksDB's automatic compaction is used only for the Raft
// logs and the system group.
//
// Guarantees: No step begins unless it fits into the free space (store/disk_space.hpp). If
//             compactions fall behind, applying is throttled (apply_throttle_delay). Log writes are
//             not throttled.
// Limits:     Rows that a backup or a snapshot still uses are freed only after that use has ended.
// Threads:    one low-priority thread inside. The owner calls start(), stop() and
//             cancel_and_join(). A test may call run_compaction_round() instead. Any thread may
//             call the rest.
#ifndef SESHAT_STORE_COMPACTION_COMPACTOR_HPP
#define SESHAT_STORE_COMPACTION_COMPACTOR_HPP

#include <rocksdb/convenience.h>
#include <rocksdb/db.h>
#include <rocksdb/statistics.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <chrono>
#include <cstdint>
#include <functional>
#include <iterator>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/base/wakeup.hpp"
#include "seshat/store/compaction/dead_bytes.hpp"
#include "seshat/store/compaction/picker.hpp"
#include "seshat/store/database.hpp"
#include "seshat/store/group.hpp"
#include "seshat/store/leftovers.hpp"

namespace seshat {

// Runs the RocksDB compactions of the state machines' data, one step at a time.
class StoreCompactor {
 public:
  using DoneCallback = std::function<void(Result<void>)>;

  // Creates a compactor for `groups`. `has_checkpoint` returns whether a checkpoint has hard links to
  // table files. In that case, deleting those files would free no space.
  StoreCompactor(StoreDatabase& database, const StoreGroups& groups,
                 std::function<bool()> has_checkpoint)
      : database_(database), groups_(groups), has_snapshot_checkpoint_(std::move(has_checkpoint)) {}

  void start() {
    thread_ = std::thread([this] {
      name_this_thread("seshat-compact");
      lower_thread_priority();
      while (!is_stopping_) {
        if (!run_compaction_round()) wakeup_.wait_until(Clock::now() + kPollInterval);
      }
    });
  }
  // Prevents new compaction steps, and fails all pending compact_all() requests.
  void stop() {
    is_stopping_ = true;
    wakeup_.wake();
    const std::lock_guard lock(requests_mutex_);
    complete_oldest_requests(compact_all_callbacks_.size(), Error{kStoppingMessage});
  }
  // Cancels the running compaction and joins the thread. Call stop() first. This function cancels
  // all of RocksDB's background work, so RocksDB can't flush memtables afterwards.
  void cancel_and_join() {
    if (!thread_.joinable()) return;
    raft::require(is_stopping_, "the compactor is joined before it is stopped");
    rocksdb::CancelAllBackgroundWork(&db(), false);
    thread_.join();
  }

  // Compacts all rows that RocksDB has now, and then calls `on_done`. The callback must not call
  // this object.
  void compact_all(DoneCallback on_done) {
    const std::lock_guard lock(requests_mutex_);
    if (is_stopping_) return on_done(Error{kStoppingMessage});
    compact_all_callbacks_.push_back(std::move(on_done));
    wakeup_.wake();
  }

  // Returns how long `group` must pause after applying `size_bytes` of changes, so that compactions
  // can catch up. When level 0 reaches kLevel0SlowdownTrigger tables, applying is limited to 64
  // MB/s. The pause doubles with every four further tables.
  [[nodiscard]] static std::chrono::microseconds apply_throttle_delay(const StoreGroup& group,
                                                                      std::uint64_t size_bytes) {
    if (!has_compaction_backlog(group)) return {};
    const std::uint64_t table_count =
        std::max<std::uint64_t>(group.level_0_table_count, kLevel0SlowdownTrigger);
    const std::uint64_t delay_doubling_count =
        std::min<std::uint64_t>((table_count - kLevel0SlowdownTrigger) / 4, 6);
    return std::chrono::microseconds(
        std::min<std::uint64_t>((size_bytes << delay_doubling_count) / 64, 1'000'000));
  }
  [[nodiscard]] static bool has_compaction_backlog(const StoreGroup& group) {
    return group.level_0_table_count >= kLevel0SlowdownTrigger;
  }

  // Runs the next compaction steps of each group. Returns false if no step was run.
  bool run_compaction_round() {
    database_.disk_space().measure_free_space();
    begin_requested_compactions();
    if (Clock::now() >= next_dead_bytes_estimate_at_) begin_needed_full_compactions();
    if (Clock::now() >= next_log_merge_at_) merge_small_log_tables();
    bool has_run_step = false;
    bool are_full_compactions_done = true;
    for (StoreGroup& group : groups_) {
      if (group.id == kSystemGroup) continue;
      has_run_step = try_leveled_compaction(group) || has_run_step;
      has_run_step = continue_full_compaction(group) || has_run_step;
      are_full_compactions_done =
          are_full_compactions_done && !compaction_state_of(group).full_compaction_plan;
    }
    if (running_compact_all_count_ != 0 && (are_full_compactions_done || !has_run_step))
      complete_running_requests(are_full_compactions_done);
    return has_run_step;
  }

 private:
  using Clock = std::chrono::steady_clock;

  static constexpr const char* kStoppingMessage = "the node is stopping";
  static constexpr std::chrono::seconds kPollInterval{1};
  static constexpr std::uint64_t kLevel0SlowdownTrigger =
      2 * CompactionPicker::kLevel0CompactionTrigger;
  // The estimated cost of one Bloom filter miss, and of skipping one tombstone. A cost of n means
  // that the operation takes as long as compacting n bytes.
  static constexpr std::uint64_t kBloomFilterMissCostBytes = 128;
  static constexpr std::uint64_t kTombstoneSkipCostBytes = 20;

  struct PauseAfterDamage {
    Clock::time_point ends_at;
    std::string error;
  };
  // The compaction state of one Raft group.
  struct GroupCompactionState {
    std::optional<FullCompactionPlan> full_compaction_plan;
    Clock::time_point full_compaction_started_at;
    // The end of the cooldown after a full compaction. During the cooldown, only a large amount of
    // dead data starts another full compaction. The cooldown lasts four times as long as the
    // compaction took.
    Clock::time_point cooldown_ends_at;
    DeadBytesEstimate dead_bytes_estimate;
    // The views that were open when the last full compaction began.
    std::vector<EmptiedDatabaseTracker::View> pinning_views;
    std::uint64_t dead_bytes_at_start = 0;
    DeadBytesEstimate pinned;  // what that compaction could not free
    // When only some of those views have ended, another try may free nothing. Each such try doubles
    // this pause.
    Clock::duration retry_pause{};
    // Whether the memtables were flushed before the last full compaction. If not, that compaction
    // may have freed nothing.
    bool has_flushed_before_compaction = true;
    // Earlier values of two RocksDB counters that measure wasted read work: Bloom filter misses,
    // and deleted or overwritten rows that scans have skipped. A large increase over these values
    // triggers a compaction.
    std::uint64_t baseline_filter_miss_count = 0;
    std::uint64_t baseline_skipped_row_count = 0;
    // Each kind of compaction pauses by itself, because the others may not need the damaged file.
    PauseAfterDamage leveled_pause;
    PauseAfterDamage full_pause;
    PauseAfterDamage log_pause;
  };

  [[nodiscard]] rocksdb::DB& db() const { return database_.db(); }
  [[nodiscard]] GroupCompactionState& compaction_state_of(const StoreGroup& group) {
    return compaction_state_by_group_[group.id.value];
  }
  [[nodiscard]] const EmptiedDatabaseTracker& tracker_of(const StoreGroup& group) const {
    return *database_.column_families_of(group.id).emptied_database_tracker;
  }
  // Estimates one shard's share of a RocksDB counter. RocksDB keeps only a total for all shards.
  [[nodiscard]] std::uint64_t rocksdb_counter_per_shard(rocksdb::Tickers counter) const {
    return database_.rocksdb_counter(counter) / database_.shard_count();
  }
  [[nodiscard]] CompactionPicker make_compaction_picker(const DataGeneration& generation) const {
    rocksdb::ColumnFamilyMetaData column_family_metadata;
    db().GetColumnFamilyMetaData(&generation.column_family(), &column_family_metadata);
    return {std::move(column_family_metadata), database_.disk_space().max_compaction_bytes()};
  }

  // ---- Steps

  // Runs one step of leveled compaction if `group` needs one, and returns whether a step ran.
  // Each level-0 table slows down lookups, so level 0 is merged early in two cases: the group has
  // little data, or the slower lookups have already cost more time than the merge would.
  bool try_leveled_compaction(StoreGroup& group) {
    constexpr std::size_t kMinTablesToMerge = 4;
    const std::shared_ptr<const DataGeneration> generation =
        group.applied_data.current_generation();
    const CompactionPicker picker = make_compaction_picker(*generation);
    PauseAfterDamage& pause = compaction_state_of(group).leveled_pause;
    if (const auto step = picker.pick_next_step())
      return try_run_compaction_step(*generation, *step, pause);
    const std::uint64_t filter_miss_count = rocksdb_counter_per_shard(rocksdb::BLOOM_FILTER_USEFUL);
    std::uint64_t& baseline_miss_count = compaction_state_of(group).baseline_filter_miss_count;
    if (picker.level_0_table_count() < kMinTablesToMerge) {
      baseline_miss_count = filter_miss_count;
      return false;
    }
    const CompactionStep step = picker.pick_level_0_merge();
    const bool has_little_data =
        picker.total_table_bytes() <=
        database_.options().eager_compaction_max_bytes / database_.shard_count();
    if (!has_little_data &&
        filter_miss_count <= baseline_miss_count + step.input_bytes / kBloomFilterMissCostBytes)
      return false;
    baseline_miss_count = filter_miss_count;
    return try_run_compaction_step(*generation, step, pause);
  }

  void begin_full_compaction(StoreGroup& group, std::uint64_t tolerated_blob_garbage_bytes) {
    const std::shared_ptr<const DataGeneration> generation =
        group.applied_data.current_generation();
    GroupCompactionState& state = compaction_state_of(group);
    state.has_flushed_before_compaction =
        database_.try_flush_memtables({&generation->column_family()});
    state.full_compaction_plan = make_compaction_picker(*generation).plan_full_compaction();
    state.full_compaction_plan->tolerated_blob_garbage_bytes = tolerated_blob_garbage_bytes;
    state.full_compaction_started_at = Clock::now();
    state.pinning_views = open_views();
    update_dead_bytes_estimate(group);
    state.dead_bytes_at_start = state.dead_bytes_estimate.dead_bytes;
  }
  // Runs the next step of the group's full compaction. If no step is left, ends the compaction and
  // returns false.
  bool continue_full_compaction(StoreGroup& group) {
    GroupCompactionState& group_state = compaction_state_of(group);
    if (!group_state.full_compaction_plan) return false;
    const std::shared_ptr<const DataGeneration> generation =
        group.applied_data.current_generation();
    if (const auto step =
            make_compaction_picker(*generation).pick_next_step(*group_state.full_compaction_plan))
      return try_run_compaction_step(*generation, *step, group_state.full_pause);
    group_state.full_compaction_plan.reset();
    group_state.cooldown_ends_at =
        Clock::now() + 4 * (Clock::now() - group_state.full_compaction_started_at);
    group_state.baseline_skipped_row_count = rocksdb_counter_per_shard(rocksdb::NUMBER_ITER_SKIP);
    update_dead_bytes_estimate(group);
    const auto [less, more] =
        std::minmax(group_state.pinned.dead_bytes, group_state.dead_bytes_estimate.dead_bytes);
    const auto doubled = std::clamp<Clock::duration>(
        2 * group_state.retry_pause, std::chrono::seconds(10), std::chrono::minutes(10));
    group_state.retry_pause = less > more / 4 * 3 ? doubled : Clock::duration{};
    group_state.pinned = group_state.dead_bytes_estimate;
    // The compaction has not tried to free the rows that died while it ran.
    group_state.pinned.dead_bytes =
        std::min(group_state.pinned.dead_bytes, group_state.dead_bytes_at_start);
    return false;
  }

  // Runs one compaction step. Returns false and sets last_step_error_ if the step can't start or
  // fails. Errors of writing are also reported by the database's listener. Damage begins `pause`,
  // because the step would fail again. The step's tables belong to `log`, or else to `generation`.
  bool try_run_compaction_step(const DataGeneration& generation, const CompactionStep& step,
                               PauseAfterDamage& pause,
                               rocksdb::ColumnFamilyHandle* log = nullptr) {
    const Clock::time_point started_at = Clock::now();
    const DiskSpace& disk_space = database_.disk_space();
    if (is_stopping_) {
      last_step_error_ = kStoppingMessage;
    } else if (started_at < pause.ends_at) {
      last_step_error_ = pause.error;
    } else if (step.input_bytes > disk_space.free_bytes() / 4 * 3) {
      last_step_error_ = "its next step needs " +
                         std::to_string((step.input_bytes / 3 * 4 >> 20) + 1) +
                         " MB of free disk space; free some space, or enlarge the disk";
    } else if (disk_space.is_below_twice_reserve() && has_snapshot_checkpoint_()) {
      last_step_error_ =
          "the disk is nearly full, and a snapshot keeps the old files; try again later";
    } else {
      const rocksdb::Status status = database_.run_compaction_step(
          log != nullptr ? *log : generation.column_family(), step, target_table_size_bytes());
      if (status.ok()) return true;
      last_step_error_ = status.ToString();
      if (!is_damage(status)) return false;
      generation.stored_rows().report_if_failed(status);
      pause = {Clock::now() + std::chrono::minutes(1) + 10 * (Clock::now() - started_at),
               last_step_error_};
    }
    return false;
  }
  [[nodiscard]] std::uint64_t target_table_size_bytes() const {
    std::uint64_t total_data_bytes = 0;
    for (const StoreGroup& group : groups_) total_data_bytes += group.data_size_bytes;
    return store_detail::target_file_bytes(total_data_bytes);
  }

  // A busy shard makes RocksDB flush the logs of quiet shards, too. Each flush adds a tiny table.
  void merge_small_log_tables() {
    next_log_merge_at_ = Clock::now() + std::chrono::seconds(10);
    if (database_.disk_space().is_below_reserve()) return;
    for (const StoreGroup& group : groups_) {
      rocksdb::ColumnFamilyHandle& log = *database_.column_families_of(group.id).log_column_family;
      for (const CompactionStep& step : pick_small_table_merges(db(), log)) {
        try_run_compaction_step(*group.applied_data.current_generation(), step,
                                compaction_state_of(group).log_pause, &log);
      }
    }
  }

  // ---- Dead bytes

  // A view of any group keeps old rows of all groups, because they share one RocksDB.
  [[nodiscard]] std::vector<EmptiedDatabaseTracker::View> open_views() const {
    std::vector<EmptiedDatabaseTracker::View> views;
    for (const StoreGroup& group : groups_)
      std::ranges::copy(tracker_of(group).open_views(), std::back_inserter(views));
    return views;
  }
  // Updates the estimate of the group's dead (deleted or overwritten) bytes.
  void update_dead_bytes_estimate(StoreGroup& group) {
    const std::shared_ptr<const DataGeneration> generation =
        group.applied_data.current_generation();
    const DeadBytesEstimate estimate =
        estimate_dead_bytes(db(), generation->column_family(), tracker_of(group).storage_numbers());
    compaction_state_of(group).dead_bytes_estimate = estimate;
    group.dead_bytes = estimate.dead_bytes;
  }
  // Estimates the dead (deleted or overwritten) bytes of all groups, and starts full compactions
  // where needed. The next run is scheduled so that estimating takes about 1 % of the time, or 10 %
  // while disk space is low. Estimates stop ten seconds after the last write.
  void begin_needed_full_compactions() {
    constexpr std::chrono::seconds kMaxEstimateInterval{20};
    constexpr std::chrono::seconds kIdleThreshold{5};
    const Clock::time_point started_at = Clock::now();
    const std::uint64_t latest_sequence = db().GetLatestSequenceNumber();
    if (std::exchange(last_seen_rocksdb_sequence_, latest_sequence) != latest_sequence)
      last_data_change_at_ = started_at;
    const bool has_open_view = !open_views().empty();
    if (has_open_view) last_data_change_at_ = started_at;
    if (last_dead_bytes_estimate_at_ < last_data_change_at_ + 2 * kIdleThreshold) {
      last_dead_bytes_estimate_at_ = started_at;
      for (StoreGroup& group : groups_) {
        if (group.id != kSystemGroup && !is_stopping_) update_dead_bytes_estimate(group);
      }
    }
    const int pause_to_work_ratio = database_.disk_space().is_below_reserve() ? 10 : 100;
    next_dead_bytes_estimate_at_ =
        Clock::now() + std::min<Clock::duration>(pause_to_work_ratio * (Clock::now() - started_at),
                                                 kMaxEstimateInterval);
    for (StoreGroup& group : groups_) {
      const bool is_idle = started_at >= last_data_change_at_ + kIdleThreshold;
      if (group.id == kSystemGroup || !needs_full_compaction(group, is_idle, has_open_view))
        continue;
      // The newest blob files usually have the least garbage, so they are left alone if there is
      // room.
      begin_full_compaction(group, database_.disk_space().is_below_reserve()
                                       ? 0
                                       : max_dead_bytes(group, is_idle) / 4);
    }
  }
  // Returns how many dead (deleted or overwritten) bytes start a full compaction. A busy node waits
  // until a quarter of the group's bytes on disk are dead. A node that is idle or short of disk
  // space starts earlier.
  [[nodiscard]] std::uint64_t max_dead_bytes(const StoreGroup& group, bool is_idle) {
    constexpr std::uint64_t kMinDeadBytesToCompact = 16 << 20;
    // A busy node leaves this much deleted data on disk, because more may be deleted soon.
    constexpr std::uint64_t kToleratedDeadBytesWhenBusy = 128 << 20;
    const std::uint64_t file_bytes = compaction_state_of(group).dead_bytes_estimate.file_bytes();
    const std::uint64_t free_bytes_per_shard =
        database_.disk_space().free_bytes() / database_.shard_count();
    const std::uint64_t tolerated_dead_bytes =
        std::min(kToleratedDeadBytesWhenBusy / database_.shard_count(), free_bytes_per_shard / 32);
    const std::uint64_t unclamped_max_dead_bytes =
        is_idle ? file_bytes / 10 : std::max(file_bytes / 4, tolerated_dead_bytes);
    return std::max(kMinDeadBytesToCompact / database_.shard_count(),
                    std::min(unclamped_max_dead_bytes, free_bytes_per_shard / 2));
  }

  [[nodiscard]] bool needs_full_compaction(const StoreGroup& group, bool is_idle,
                                           bool has_open_view) {
    constexpr std::uint64_t kMinTombstonesToCompact = 10'000;
    const GroupCompactionState& group_state = compaction_state_of(group);
    if (group_state.full_compaction_plan) return false;
    const DeadBytesEstimate& estimate = group_state.dead_bytes_estimate;
    const auto is_open = [](const auto& view) { return !view.rows.expired(); };
    const bool is_pinned =
        std::ranges::any_of(group_state.pinning_views, is_open) &&
        (std::ranges::all_of(group_state.pinning_views, is_open) ||
         Clock::now() < group_state.full_compaction_started_at + group_state.retry_pause);
    const DeadBytesEstimate pinned = is_pinned ? group_state.pinned : DeadBytesEstimate{};
    if (estimate.dead_bytes + estimate.unsampled_table_bytes >
        max_dead_bytes(group, is_idle) + pinned.dead_bytes)
      return group_state.has_flushed_before_compaction ||
             Clock::now() >= group_state.cooldown_ends_at;
    if (Clock::now() < group_state.cooldown_ends_at) return false;
    if (database_.disk_space().is_below_reserve() && !has_open_view)
      return estimate.tombstone_count != 0 || estimate.dead_bytes != 0;
    if (estimate.blob_bytes != 0 &&
        make_compaction_picker(*group.applied_data.current_generation()).has_too_many_blob_files())
      return true;
    const std::uint64_t skipped_rows_worth_compacting =
        4 * estimate.tombstone_count + estimate.table_bytes / kTombstoneSkipCostBytes;
    return estimate.tombstone_count >= kMinTombstonesToCompact + 2 * pinned.tombstone_count &&
           rocksdb_counter_per_shard(rocksdb::NUMBER_ITER_SKIP) >
               group_state.baseline_skipped_row_count + skipped_rows_worth_compacting;
  }

  // ---- Requests

  void begin_requested_compactions() {
    {
      const std::lock_guard lock(requests_mutex_);
      if (running_compact_all_count_ != 0 || compact_all_callbacks_.empty()) return;
      running_compact_all_count_ = compact_all_callbacks_.size();
    }
    for (StoreGroup& group : groups_) {
      if (group.id != kSystemGroup) begin_full_compaction(group, 0);
    }
  }
  // Answers the running compact_all() requests: with success if `are_full_compactions_done`, else
  // with the last error.
  void complete_running_requests(bool are_full_compactions_done) {
    const std::lock_guard lock(requests_mutex_);
    complete_oldest_requests(std::exchange(running_compact_all_count_, 0),
                             are_full_compactions_done ? Result<void>{} : Error{last_step_error_});
  }
  // Completes the `request_count` oldest compact_all() requests with `result`.
  // The caller holds requests_mutex_.
  void complete_oldest_requests(std::size_t request_count, const Result<void>& result) {
    for (; request_count != 0 && !compact_all_callbacks_.empty(); --request_count) {
      compact_all_callbacks_.front()(result);
      compact_all_callbacks_.erase(compact_all_callbacks_.begin());
    }
  }

  StoreDatabase& database_;
  const StoreGroups& groups_;
  const std::function<bool()> has_snapshot_checkpoint_;

  // Only the compaction thread uses these members.
  std::array<GroupCompactionState, kMaxGroups> compaction_state_by_group_;
  std::string last_step_error_;
  // How many compact_all() requests are being served.
  // These requests are at the front of `compact_all_callbacks_`.
  std::size_t running_compact_all_count_ = 0;
  std::uint64_t last_seen_rocksdb_sequence_ = 0;  // RocksDB's sequence number, to detect writes
  Clock::time_point last_data_change_at_;
  Clock::time_point last_dead_bytes_estimate_at_;
  Clock::time_point next_dead_bytes_estimate_at_;
  Clock::time_point next_log_merge_at_;

  std::mutex requests_mutex_;  // guards compact_all_callbacks_
  // Callbacks of pending compact_all() calls; bounded by the number of client requests.
  std::vector<DoneCallback> compact_all_callbacks_;
  std::atomic<bool> is_stopping_{false};
  Wakeup wakeup_;
  std::thread thread_;
};

}  // namespace seshat

#endif  // SESHAT_STORE_COMPACTION_COMPACTOR_HPP
