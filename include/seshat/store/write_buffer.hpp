// SPDX-License-Identifier: Apache-2.0
// seshat/store/write_buffer.hpp - changes that are applied but not yet in RocksDB (write-behind
// buffer).
//
//   apply ───add───> [ active ] ──freeze──> [ frozen ] ──one batch──> RocksDB
//   get ───────────> active, then frozen, then the layers below: store/row_cache.hpp, RocksDB
//
// Applied changes need not reach the disk at once: after a crash, they are replayed from the
// durable Raft log. Buffering them has three benefits:
// - A key that changes often is written once.
// - Frequently used rows are found with one hash lookup.
// - A sorted batch is several times faster to insert.
//
// Threads: as stated for each function. Nothing waits for the disk.
#ifndef SESHAT_STORE_WRITE_BUFFER_HPP
#define SESHAT_STORE_WRITE_BUFFER_HPP

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <mutex>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/ordered_map.hpp"
#include "seshat/format/records.hpp"
#include "seshat/store/row_table.hpp"

namespace seshat {

// The write-behind buffer: holds the changes that are applied but not yet in RocksDB.
class WriteBehindBuffer {
 public:
  // Looks up `key` among the buffered changes. Returns nullopt if the buffer has no change for
  // `key`. The caller then reads the row cache or RocksDB. Any thread may call it.
  [[nodiscard]] std::optional<Lookup> get(std::string_view key, std::string& value) const {
    const std::lock_guard lock(mutex_);
    return get_locked(key, value);
  }
  // The result of try_get_many() for one key. `lookup` is nullopt if the key is not in the buffer.
  struct LookupResult {
    std::optional<Lookup> lookup;
    std::string value;
  };
  // Looks up all `keys` atomically. `expected_flush_count` is the flushed_batch_count() from before
  // the caller took its RocksDB snapshot. Returns false if a flush has completed since then,
  // because the flushed rows may be in neither the buffer nor the snapshot.
  [[nodiscard]] bool try_get_many(std::span<const std::string_view> keys,
                                  std::uint64_t expected_flush_count,
                                  std::vector<LookupResult>& results) const {
    results.resize(keys.size());
    const std::lock_guard lock(mutex_);
    if (flushed_batch_count_ != expected_flush_count) return false;
    for (std::size_t i = 0; i < keys.size(); ++i)
      results[i].lookup = get_locked(keys[i], results[i].value);
    return true;
  }
  // Returns how many batches were written from the buffer to RocksDB.
  [[nodiscard]] std::uint64_t flushed_batch_count() const { return flushed_batch_count_; }
  // Returns how many batches of applied changes were added to the buffer.
  [[nodiscard]] std::uint64_t applied_batch_count() const { return applied_batch_count_; }

  // The changes that freeze_active_rows() has set aside to be written to RocksDB.
  struct FrozenChanges {
    const RowTable* rows;  // valid until release_frozen_rows()
    Index last_index;      // last log entry whose changes are in `rows`
  };

  // Atomically moves `changes`, the effects of the log entries up to `last_index`, into the buffer.
  // `changes` is empty afterwards. Only the thread that applies entries may call it.
  void add_batch(RowTable& changes, Index last_index) {
    const std::lock_guard lock(mutex_);
    ++applied_batch_count_;
    last_applied_index_ = last_index;
    std::size_t size_bytes = active_rows_bytes_;
    for (RowTable::Row& row : changes) {
      bool was_inserted = false;
      const RowTable::Row& stored_row = active_rows_.put_by_swapping(row, &was_inserted);
      size_bytes += RowTable::rounded_allocation_size(stored_row.size_bytes()) +
                    (was_inserted ? RowTable::kRowOverheadBytes : 0);
      // put_by_swapping() has swapped the rows, so `row` now holds the replaced contents.
      if (!was_inserted) size_bytes -= RowTable::rounded_allocation_size(row.size_bytes());
    }
    active_rows_bytes_ = size_bytes;
    changes.clear();
  }
  // Returns the approximate size of the changes that wait for the next flush. Any thread may call
  // it.
  [[nodiscard]] std::size_t active_rows_bytes() const { return active_rows_bytes_; }
  // Returns active_rows_bytes() plus the size of the changes being written. Any thread may call it.
  [[nodiscard]] std::size_t total_memory_bytes() const {
    return active_rows_bytes_ + frozen_rows_bytes_;
  }
  // Sets the buffered changes aside to be written to RocksDB, and returns them. Returns nullopt if
  // there are none, or if the previous batch is still being written. Any thread may call it.
  [[nodiscard]] std::optional<FrozenChanges> freeze_active_rows() {
    const std::lock_guard lock(mutex_);
    if (is_flushing_frozen_rows_ || active_rows_.empty()) return std::nullopt;
    std::swap(active_rows_, frozen_rows_);
    frozen_rows_bytes_ = active_rows_bytes_.exchange(0);
    is_flushing_frozen_rows_ = true;
    return FrozenChanges{&frozen_rows_, last_applied_index_};
  }
  // Drops the changes that freeze_active_rows() returned. Call this function, on any thread, once
  // those changes are readable in RocksDB. Their memory is reused for later changes, which saves an
  // allocation for each key. The memory is freed instead if no new changes have arrived, or if the
  // batch was much smaller than earlier ones.
  void release_frozen_rows() {
    RowTable flushed_rows,
        empty_active_rows;  // declared before the lock, so that they are freed after unlocking
    {
      const std::lock_guard lock(mutex_);
      ++flushed_batch_count_;
      std::swap(flushed_rows, frozen_rows_);
      frozen_rows_bytes_ = 0;
      is_flushing_frozen_rows_ = false;
      if (active_rows_.empty()) return std::swap(empty_active_rows, active_rows_);
    }
    flushed_rows.clear(4 * flushed_rows.size());
    const std::lock_guard lock(mutex_);
    if (!is_flushing_frozen_rows_) std::swap(flushed_rows, frozen_rows_);
  }

 private:
  // Looks up `key` in the newest changes, then in those being written. The caller holds mutex_.
  [[nodiscard]] std::optional<Lookup> get_locked(std::string_view key, std::string& value) const {
    const std::uint64_t hash = RowTable::hash_of(key);
    std::optional<bool> has_value = active_rows_.get(hash, key, value);
    if (!has_value) has_value = frozen_rows_.get(hash, key, value);
    if (!has_value) return std::nullopt;
    return *has_value ? Lookup::kFound : Lookup::kAbsent;
  }

  mutable std::mutex mutex_;  // guards the members below
  RowTable active_rows_;
  Index last_applied_index_;
  RowTable frozen_rows_;
  bool is_flushing_frozen_rows_ = false;  // frozen_rows_ is not in RocksDB yet
  std::atomic<std::size_t> active_rows_bytes_{0};
  // The size of `frozen_rows_`, the rows that are being written to RocksDB.
  std::atomic<std::size_t> frozen_rows_bytes_{0};
  // These counters are incremented under the lock, so a reader that sees changed rows also sees the
  // new count.
  std::atomic<std::uint64_t> flushed_batch_count_{0};
  std::atomic<std::uint64_t> applied_batch_count_{0};
};

}  // namespace seshat

#endif  // SESHAT_STORE_WRITE_BUFFER_HPP
