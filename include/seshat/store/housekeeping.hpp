// SPDX-License-Identifier: Apache-2.0
// seshat/store/housekeeping.hpp - the cleanup that a store runs once a second. It records which
// Redis databases were emptied, and frees memory and disk space when the store becomes idle.
//
// Threads: only one thread may call reclaim_space_if_idle(), which passes its slow work to
//          `schedule_work`. Any thread may call the other functions.
#ifndef SESHAT_STORE_HOUSEKEEPING_HPP
#define SESHAT_STORE_HOUSEKEEPING_HPP

#include <rocksdb/db.h>

#include <algorithm>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "seshat/base/process.hpp"
#include "seshat/format/records.hpp"
#include "seshat/store/compaction/filters.hpp"
#include "seshat/store/database.hpp"
#include "seshat/store/generation.hpp"
#include "seshat/store/group.hpp"
#include "seshat/store/map.hpp"

namespace seshat {

// The store's periodic cleanup: records emptied databases, and frees memory and disk space when
// idle.
class StoreHousekeeping {
 public:
  // A function that queues slow background work. The work is dropped if the store stops or fails.
  using WorkScheduler = std::function<void(std::function<void()>)>;

  StoreHousekeeping(StoreDatabase& database, const StoreGroups& groups, WorkScheduler schedule_work)
      : database_(database), groups_(groups), schedule_background_work_(std::move(schedule_work)) {}

  // Lets compactions remove the rows of emptied databases, once the FLUSHDB or FLUSHALL is durable.
  void record_emptied_databases() {
    for (const StoreGroup& group : groups_) {
      if (group.id == kSystemGroup) continue;
      const std::shared_ptr<const DataGeneration> generation =
          group.applied_data.current_generation();
      std::string value_buffer;
      AppliedState applied_state;
      const ColumnFamilyMap& flushed_rows = generation->stored_rows();
      if (read_applied_state(flushed_rows, value_buffer, applied_state) != Lookup::kFound) continue;
      if (applied_state.applied_index > Index{group.durable_applied_index})
        continue;  // not durable yet
      if (generation->write_behind_buffer().has_snapshot_before(applied_state.applied_index))
        continue;  // a running command may still read an emptied database
      database_.column_families_of(group.id).emptied_database_tracker->update_from_durable_state(
          applied_state);
    }
  }

  // Flushes all memtables, which frees their memory and the WAL's disk space. Then frees the disk
  // space of deleted log entries. Blocks on the disk. Any thread may call this function.
  void flush_and_reclaim_space() {
    // Keeps the column families alive.
    std::vector<std::shared_ptr<const DataGeneration>> pinned_generations;
    database_.try_flush_memtables(all_column_families(database_, groups_, pinned_generations));
    for (StoreGroup& group : groups_) group.reclaim_log_space();
    release_free_memory();
  }

  // Frees memory and disk space when the store becomes idle. Otherwise memtables and malloc would
  // keep their memory forever after a burst of writes. The store counts as idle after five calls in
  // a row with no new log write.
  void reclaim_space_if_idle(const StoreStats& stats) {
    constexpr int kIdleChecksBeforeReclaim = 5;
    constexpr std::uint64_t kMinMemtableBytesToFlush = 8 << 20;
    const bool is_idle = std::exchange(last_seen_log_write_batch_count_,
                                       stats.log_write_batch_count) == stats.log_write_batch_count;
    consecutive_idle_check_count_ =
        is_idle ? std::min(consecutive_idle_check_count_, kIdleChecksBeforeReclaim) + 1 : 0;
    if (consecutive_idle_check_count_ != kIdleChecksBeforeReclaim) return;
    schedule_background_work_(
        [this, is_worth_flushing = stats.memtable_bytes >= kMinMemtableBytesToFlush] {
          if (is_worth_flushing) return flush_and_reclaim_space();
          for (StoreGroup& group : groups_) group.reclaim_log_space();
        });
  }

 private:
  [[nodiscard]] rocksdb::DB& db() const { return database_.db(); }

  StoreDatabase& database_;
  const StoreGroups& groups_;
  const WorkScheduler schedule_background_work_;
  std::uint64_t last_seen_log_write_batch_count_ = 0;
  int consecutive_idle_check_count_ = 0;  // counted by reclaim_space_if_idle()
};

}  // namespace seshat

#endif  // SESHAT_STORE_HOUSEKEEPING_HPP
