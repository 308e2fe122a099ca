// SPDX-License-Identifier: Apache-2.0
// seshat/store/writer.hpp - writes applied changes from the buffers to RocksDB (write-behind).
//
//   log entries   1 ............ flushed_applied_index ............ applied_index
//   their changes    in RocksDB                        in the buffer
//
// The buffer is written as one batch after about flush_interval_ms, or when it reaches the flush
// threshold. The batch also records the index of the last entry whose changes it contains. So after
// a crash, the data in RocksDB matches that index, and the later entries are applied again. A
// writer thread writes the batches in parallel with log writes.
//
// Threads: the owner:           start(), stop()
//          the applying thread: on_entries_applied()
//          the storage thread:  start_due_flushes(), wait_for_running_flush()
//          any other thread:    flush_and_wait(), wait_for_buffer_space()
//          any thread:          cancel_waits()
//          Call flush_on_this_thread() only after applying has ended and no write is running.
//          The callbacks run on any of these threads, or on the writer thread.
#ifndef SESHAT_STORE_WRITER_HPP
#define SESHAT_STORE_WRITER_HPP

#include <rocksdb/options.h>
#include <rocksdb/write_batch.h>

#include <algorithm>
#include <bit>
#include <chrono>
#include <condition_variable>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/bytes.hpp"
#include "seshat/base/thread_pool.hpp"
#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"
#include "seshat/store/database.hpp"
#include "seshat/store/generation.hpp"
#include "seshat/store/group.hpp"
#include "seshat/store/map.hpp"
#include "seshat/store/row_table.hpp"
#include "seshat/store/write_buffer.hpp"

namespace seshat {

// Writes applied changes from the groups' buffers to RocksDB in the background (write-behind).
class WriteBehindFlusher {
 public:
  using Clock = std::chrono::steady_clock;
  struct Options {
    // Average time between two flushes.
    std::uint64_t flush_interval_ms = 0;
  };
  struct Callbacks {
    std::function<void()> wake_storage_thread;  // makes the storage thread call start_due_flushes()
    // Called after `row_count` rows were written and StoreGroup::flushed_applied_index advanced.
    std::function<void(std::size_t row_count)> on_flushed;
    std::function<void(const rocksdb::Status&)> on_failed;
  };
  // The time until the next wake-up if no write is due.
  static constexpr std::chrono::hours kIdleWakeInterval{24};
  // Sets the size at which a group's buffered changes are written without waiting for the interval.
  // Any thread may call it.
  void set_flush_threshold_bytes(std::size_t threshold_bytes) {
    flush_threshold_bytes_ = threshold_bytes;
  }
  // Returns the size of all changes that were written so far. Any thread may call it.
  [[nodiscard]] std::uint64_t flushed_bytes() const { return flushed_bytes_; }
  // Returns the buffer size at which to flush, so that the buffer and a running flush together use
  // at most `budget_bytes` of memory.
  [[nodiscard]] static constexpr std::size_t flush_threshold_for_budget(std::size_t budget_bytes) {
    // Three things use memory during a flush: the newly buffered rows, the rows being flushed, and
    // their copy in a RocksDB WriteBatch.
    return budget_bytes / (3 * kMaxBufferToThresholdRatio);
  }

  void start(Options options, Callbacks callbacks) {
    options_ = options;
    callbacks_ = std::move(callbacks);
    flush_thread_.start(1, "seshat-writer");
  }
  // Stops the writer thread after it has completed the writes that have started.
  void stop() { flush_thread_.stop(); }

  // Schedules a write of the changes of `group`. Call it after the group has applied entries.
  void on_entries_applied(StoreGroup& group) {
    if (group.oldest_unflushed_change_at_ns == 0) {
      group.oldest_unflushed_change_at_ns = now_ns();
      // Wake the storage thread, so that it computes when these changes must be written.
      callbacks_.wake_storage_thread();
    }
    if (group.applied_data.current_generation()->write_behind_buffer().active_rows_bytes() >=
        flush_threshold_bytes_)
      request_flush(group);
  }
  // Requests that the applied changes of `group` are written now. Any thread may call it.
  void request_flush(StoreGroup& group) {
    if (!group.is_flush_requested.exchange(true)) callbacks_.wake_storage_thread();
  }
  // Returns whether `group` has so many unwritten changes that applying must wait. This happens if
  // the disk is slower than the clients.
  [[nodiscard]] bool is_buffer_full(const StoreGroup& group) const {
    return group.applied_data.current_generation()->write_behind_buffer().active_rows_bytes() >=
           kMaxBufferToThresholdRatio * flush_threshold_bytes_;
  }
  // Waits until the write-behind buffer of `group` has room. Call on_entries_applied() first,
  // because that call schedules the write that empties the buffer. If the group's last batch would
  // overfill RocksDB's memtables, this function also flushes the group's memtable.
  void wait_for_buffer_space(StoreDatabase& database, StoreGroup& group) {
    if (database.would_overfill_memtables(group.last_batch_changed_bytes) &&
        flush_and_wait(group)) {
      database.try_flush_memtables({&group.applied_data.current_generation()->column_family()});
    }
    if (!is_buffer_full(group)) return;
    std::unique_lock lock(mutex_);
    state_changed_.wait(lock, [&] { return !is_buffer_full(group) || are_waits_cancelled_; });
  }
  // Starts writing the buffered changes that are due. Returns when to call this function again.
  [[nodiscard]] Clock::time_point start_due_flushes(StoreDatabase& database, StoreGroups& groups);
  // Waits until no write of `group` is in progress.
  void wait_for_running_flush(const StoreGroup& group) {
    std::unique_lock lock(mutex_);
    state_changed_.wait(lock, [&] { return !group.is_flushing || are_waits_cancelled_; });
  }
  // Waits until everything that `group` has applied so far is in RocksDB. Returns false if
  // cancel_waits() ended the wait.
  [[nodiscard]] bool flush_and_wait(StoreGroup& group);
  // Waits until all applied changes of `group` are in RocksDB, and then calls `run_while_paused`.
  // Flushing is paused during that call, so the callback can take a RocksDB snapshot that contains
  // no half-written flush. Returns false if cancel_waits() ended the wait.
  [[nodiscard]] bool flush_and_wait(StoreGroup& group,
                                    const std::function<void()>& run_while_paused);
  // Returns a view of all that `group` has applied, or null after a read error or cancel_waits().
  [[nodiscard]] std::shared_ptr<const OrderedMap> flush_and_take_view(StoreDatabase& database,
                                                                      StoreGroup& group) {
    std::shared_ptr<const OrderedMap> view;
    const bool is_flushed = flush_and_wait(group, [&] {
      view = point_in_time_view(group.applied_data.current_generation(),
                                *database.column_families_of(group.id).emptied_database_tracker);
    });
    return is_flushed ? view : nullptr;
  }
  // Waits up to 10 seconds until the rows of the group's deleted collections are removed. The wait
  // is limited because clients may keep deleting collections. Call this function after
  // flush_and_wait().
  void wait_for_page_sweep(const StoreGroup& group) {
    std::unique_lock lock(mutex_);
    constexpr std::chrono::seconds kPageSweepWaitTimeout{10};
    state_changed_.wait_for(lock, kPageSweepWaitTimeout,
                            [&] { return !group.is_sweeping_pages || are_waits_cancelled_; });
  }
  // Records that the state of `group` up to `index` is in RocksDB, as after installing a snapshot.
  void set_flushed_applied_index(StoreGroup& group, Index index);
  // Wakes all threads that wait in this class. Call it when the store has failed or is stopping.
  void cancel_waits() {
    {
      const std::lock_guard lock(mutex_);
      are_waits_cancelled_ = true;
    }
    state_changed_.notify_all();
  }
  // Writes all applied changes of `group` to RocksDB on the calling thread.
  [[nodiscard]] rocksdb::Status flush_on_this_thread(StoreDatabase& database, StoreGroup& group);

  // Returns the time left until buffered changes must be written, or a negative time if they are
  // overdue. Each node writes once per `interval`, at an offset that depends on its id. So while
  // one node is busy writing, the other nodes can still form a majority.
  [[nodiscard]] static std::chrono::nanoseconds time_until_flush(
      std::chrono::nanoseconds oldest_change_age, std::chrono::nanoseconds interval,
      std::chrono::nanoseconds wall_time, NodeId node) {
    if (interval.count() == 0) return -oldest_change_age;
    const std::chrono::nanoseconds min_delay = interval / 2 - oldest_change_age;
    const std::chrono::nanoseconds time_into_interval =
        (wall_time + min_delay - interval / 3 * static_cast<int>(node.value % 3)) % interval;
    return min_delay + (interval - time_into_interval) % interval;
  }

 private:
  // While a flush is running, the write-behind buffer may grow to this multiple of the flush
  // threshold.
  static constexpr std::size_t kMaxBufferToThresholdRatio = 4;
  // An upper bound for the bytes that a WriteBatch adds to each row's key and value.
  static constexpr std::size_t kWriteBatchRowOverheadBytes = 16;

  [[nodiscard]] static std::int64_t now_ns() {
    return std::chrono::nanoseconds(Clock::now().time_since_epoch()).count();
  }
  // Starts writing the group's buffered changes to RocksDB.
  void start_flush_unless_busy(StoreDatabase& database, StoreGroup& group);
  // Writes `frozen_changes` to RocksDB. On success, advances StoreGroup::flushed_applied_index.
  void flush_batch_and_notify(StoreDatabase& database, StoreGroup& group,
                              const std::shared_ptr<const DataGeneration>& generation,
                              const WriteBehindBuffer::FrozenChanges& frozen_changes);
  // Enables blob files if a shard is about to write a large row.
  [[nodiscard]] static rocksdb::Status enable_blob_files_if_needed(StoreDatabase& database,
                                                                   StoreGroup& group,
                                                                   const DataGeneration& generation,
                                                                   const RowTable& rows) {
    const std::pair wanted(generation.column_family().GetID(),
                           std::bit_floor(store_detail::target_file_bytes(group.data_size_bytes *
                                                                          database.shard_count())));
    const auto is_large = [](const RowTable::Row& row) {
      return row.value().size() >= store_detail::kMinBlobBytes;
    };
    if (group.kind != GroupKind::kData || group.enabled_blob_files == wanted ||
        std::ranges::none_of(rows, is_large))
      return {};
    group.enabled_blob_files = wanted;
    return database.enable_blob_files(generation.column_family(), wanted.second);
  }
  // Removes the rows (pages) of deleted collections in small batches on the writer thread.
  void schedule_page_sweep(StoreDatabase& database, StoreGroup& group);
  // Returns the first 8 bytes of `key` as a number that sorts like the key. These bytes include the
  // Redis key's slot and hash (kv/state_machine.hpp), so they nearly always decide the order.
  [[nodiscard]] static std::uint64_t sortable_key_prefix(std::string_view key) {
    if (key.size() >= 8) return read_big_endian(key.substr(0, 8));
    return key.empty() ? 0 : read_big_endian(key) << (64 - 8 * key.size());
  }
  // Writes `frozen_changes` to RocksDB, and then removes them from the buffer.
  [[nodiscard]] static rocksdb::Status write_frozen_changes(
      StoreDatabase& database, const DataGeneration& generation,
      const WriteBehindBuffer::FrozenChanges& frozen_changes);

  Options options_;
  // The buffer size at which a group's changes are written without further delay.
  std::atomic<std::size_t> flush_threshold_bytes_{0};
  std::atomic<std::uint64_t> flushed_bytes_{0};
  Callbacks callbacks_;
  // Guards the members below, and each group's is_flushing and is_sweeping_pages.
  std::mutex mutex_;
  std::condition_variable state_changed_;
  bool are_waits_cancelled_ = false;
  // The number of flush_and_wait() calls that are waiting to run their callback. No new flush
  // starts until this number is 0.
  std::size_t flush_pause_request_count_ = 0;
  ThreadPool flush_thread_;
};

// =================================================================================================
// Bodies
// =================================================================================================

// Starts writing the buffered changes that are due. The system group's changes are written without
// delay, because after a restart the node reads that group's data before it replays any Raft log.
inline WriteBehindFlusher::Clock::time_point WriteBehindFlusher::start_due_flushes(
    StoreDatabase& database, StoreGroups& groups) {
  const Clock::time_point now = Clock::now();
  Clock::time_point next_due_at = now + kIdleWakeInterval;
  for (StoreGroup& group : groups) {
    const std::int64_t oldest_change_at_ns = group.oldest_unflushed_change_at_ns;
    if (oldest_change_at_ns == 0) continue;
    const bool is_due_now = group.id == kSystemGroup || group.is_flush_requested;
    const Clock::time_point oldest_change_at{std::chrono::nanoseconds(oldest_change_at_ns)};
    const Clock::time_point due_at =
        is_due_now ? oldest_change_at
                   : now + time_until_flush(now - oldest_change_at,
                                            std::chrono::milliseconds(options_.flush_interval_ms),
                                            std::chrono::system_clock::now().time_since_epoch(),
                                            database.options().node_id);
    if (now < due_at) {
      next_due_at = std::min(next_due_at, due_at);
    } else {
      start_flush_unless_busy(database, group);
    }
  }
  return next_due_at;
}

// Hands the buffered changes of `group` to the writer thread. Does nothing if the group's previous
// flush is still running, or if flushing is paused. The storage thread then tries again later.
inline void WriteBehindFlusher::start_flush_unless_busy(StoreDatabase& database,
                                                        StoreGroup& group) {
  {
    const std::lock_guard lock(mutex_);
    if (group.is_flushing || flush_pause_request_count_ > 0) return;
    group.is_flushing = true;
  }
  group.oldest_unflushed_change_at_ns = 0;
  group.is_flush_requested = false;
  const std::shared_ptr<const DataGeneration> generation = group.applied_data.current_generation();
  const auto frozen_changes = generation->write_behind_buffer().freeze_active_rows();
  {
    const std::lock_guard lock(mutex_);
    group.is_flushing = frozen_changes.has_value();  // an earlier flush may have emptied the buffer
  }
  state_changed_.notify_all();
  if (!frozen_changes) return;
  flush_thread_.post([this, &database, &group, generation, frozen_changes] {
    flush_batch_and_notify(database, group, generation, *frozen_changes);
  });
}

inline void WriteBehindFlusher::flush_batch_and_notify(
    StoreDatabase& database, StoreGroup& group,
    const std::shared_ptr<const DataGeneration>& generation,
    const WriteBehindBuffer::FrozenChanges& frozen_changes) {
  // Use the rows before write_frozen_changes(), which hands their memory back to the buffer.
  const std::size_t row_count = frozen_changes.rows->size();
  flushed_bytes_ += frozen_changes.size_bytes;
  if (group.id != kSystemGroup)
    group.page_sweeper.track_garbage_markers(*generation, *frozen_changes.rows);
  rocksdb::Status status =
      enable_blob_files_if_needed(database, group, *generation, *frozen_changes.rows);
  if (status.ok()) status = write_frozen_changes(database, *generation, frozen_changes);
  if (status.ok() && group.page_sweeper.has_work() && !group.is_sweeping_pages)
    schedule_page_sweep(database, group);
  if (status.ok()) {
    group.flushed_applied_index = frozen_changes.last_index.value;
  } else {
    callbacks_.on_failed(status);
  }
  {
    const std::lock_guard lock(mutex_);
    raft::require(group.is_flushing, "two flushes of a group overlap");
    group.is_flushing = false;
  }
  state_changed_.notify_all();
  if (status.ok()) callbacks_.on_flushed(row_count);
}

inline void WriteBehindFlusher::schedule_page_sweep(StoreDatabase& database, StoreGroup& group) {
  const std::lock_guard lock(mutex_);
  group.is_sweeping_pages = group.page_sweeper.has_work() && !are_waits_cancelled_;
  if (!group.is_sweeping_pages) return state_changed_.notify_all();
  flush_thread_.post([this, &database, &group] {
    const rocksdb::Status status =
        group.page_sweeper.sweep_one_batch(database, *group.applied_data.current_generation());
    if (!status.ok()) return callbacks_.on_failed(status);
    schedule_page_sweep(database, group);
  });
}

// Writes `frozen_changes` to RocksDB in one batch. The rows are sorted by key, which is faster
// because RocksDB then inserts each key next to the previous one.
inline rocksdb::Status WriteBehindFlusher::write_frozen_changes(
    StoreDatabase& database, const DataGeneration& generation,
    const WriteBehindBuffer::FrozenChanges& frozen_changes) {
  const RowTable& rows = *frozen_changes.rows;
  std::vector<std::pair<std::uint64_t, const RowTable::Row*>> sorted_rows;
  sorted_rows.reserve(rows.size());
  std::size_t size_bytes = 0;
  for (const RowTable::Row& row : rows) {
    sorted_rows.emplace_back(sortable_key_prefix(row.key()), &row);
    size_bytes += row.size_bytes() + kWriteBatchRowOverheadBytes;
  }
  std::sort(sorted_rows.begin(), sorted_rows.end(), [](const auto& left, const auto& right) {
    if (left.first != right.first) return left.first < right.first;
    return left.second->key() < right.second->key();
  });
  rocksdb::WriteBatch batch(size_bytes);
  rocksdb::Status status;
  for (const auto& [prefix, row] : sorted_rows) {
    const rocksdb::Slice key = ColumnFamilyMap::to_slice(row->key());
    status = row->is_tombstone() ? batch.Delete(&generation.column_family(), key)
                                 : batch.Put(&generation.column_family(), key,
                                             ColumnFamilyMap::to_slice(row->value()));
    if (!status.ok()) return status;
  }
  rocksdb::WriteOptions options;
  options.memtable_insert_hint_per_batch = true;
  generation.row_cache().begin_write();
  status = database.write(options, batch);
  if (!status.ok()) return status;
  // Update the cache before the rows leave the buffer. Otherwise a reader could find their old
  // values in the cache.
  generation.row_cache().on_rows_written(rows);
  generation.write_behind_buffer().release_frozen_rows();
  return status;
}

inline bool WriteBehindFlusher::flush_and_wait(StoreGroup& group) {
  const std::uint64_t target_index = group.applied_index;
  if (group.flushed_applied_index >= target_index) return true;
  group.is_flush_requested = true;
  callbacks_.wake_storage_thread();
  std::unique_lock lock(mutex_);
  state_changed_.wait(
      lock, [&] { return group.flushed_applied_index >= target_index || are_waits_cancelled_; });
  return group.flushed_applied_index >= target_index;
}

inline bool WriteBehindFlusher::flush_and_wait(StoreGroup& group,
                                               const std::function<void()>& run_while_paused) {
  if (!flush_and_wait(group)) return false;
  bool should_run_callback = false;
  {
    std::unique_lock lock(mutex_);
    ++flush_pause_request_count_;
    state_changed_.wait(lock, [&] { return !group.is_flushing || are_waits_cancelled_; });
    --flush_pause_request_count_;
    should_run_callback = !are_waits_cancelled_;
    if (should_run_callback) run_while_paused();
  }
  callbacks_.wake_storage_thread();
  return should_run_callback;
}

inline void WriteBehindFlusher::set_flushed_applied_index(StoreGroup& group, Index index) {
  {
    const std::lock_guard lock(mutex_);
    group.oldest_unflushed_change_at_ns = 0;
    group.flushed_applied_index = index.value;
  }
  state_changed_.notify_all();
}

inline rocksdb::Status WriteBehindFlusher::flush_on_this_thread(StoreDatabase& database,
                                                                StoreGroup& group) {
  const std::shared_ptr<const DataGeneration> generation = group.applied_data.current_generation();
  const auto frozen_changes = generation->write_behind_buffer().freeze_active_rows();
  if (!frozen_changes) return {};
  rocksdb::Status status = write_frozen_changes(database, *generation, *frozen_changes);
  if (status.ok()) set_flushed_applied_index(group, frozen_changes->last_index);
  return status;
}

}  // namespace seshat

#endif  // SESHAT_STORE_WRITER_HPP
