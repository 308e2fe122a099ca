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
// A Snapshot shows the buffer as it was at one moment, in key order. A row that is overwritten while
// snapshots exist is copied once for all of them. Keys are sorted only when a scan needs them.
//
// Threads: as stated for each function. Nothing waits for the disk.
#ifndef SESHAT_STORE_WRITE_BUFFER_HPP
#define SESHAT_STORE_WRITE_BUFFER_HPP

#include <algorithm>
#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <list>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/base/ordered_map.hpp"
#include "seshat/format/records.hpp"
#include "seshat/store/occupied_slots.hpp"
#include "seshat/store/row_table.hpp"

namespace seshat {

// The write-behind buffer: holds the changes that are applied but not yet in RocksDB.
class WriteBehindBuffer {
 public:
  class Snapshot;

  // Looks up `key` among the buffered changes. Returns nullopt if the buffer has no change for
  // `key`. The caller then reads the row cache or RocksDB. Any thread may call it.
  [[nodiscard]] std::optional<Lookup> get(std::string_view key, std::string& value) const {
    const std::lock_guard lock(mutex_);
    return get_locked(key, value);
  }
  // Returns the buffer's current contents. `expected_flush_count` is the flushed_batch_count() from
  // before the caller took its RocksDB snapshot. Returns null if a flush has completed since then,
  // because the flushed rows may be in neither snapshot. The result must not outlive the buffer.
  // Any thread may call it.
  [[nodiscard]] std::unique_ptr<Snapshot> try_take_snapshot(std::uint64_t expected_flush_count);
  // Returns whether an open Snapshot may lack the changes of the log entry `index`.
  [[nodiscard]] bool has_snapshot_before(Index index) const;

  // Returns the cache that add_batch() keeps up to date.
  [[nodiscard]] OccupiedSlotCache& occupied_slot_cache() { return occupied_slot_cache_; }
  // Returns how many batches were written from the buffer to RocksDB.
  [[nodiscard]] std::uint64_t flushed_batch_count() const { return flushed_batch_count_; }
  // Returns how many batches of applied changes were added to the buffer.
  [[nodiscard]] std::uint64_t applied_batch_count() const { return applied_batch_count_; }

  // The changes that freeze_active_rows() has set aside to be written to RocksDB.
  struct FrozenChanges {
    const RowTable* rows;  // valid until release_frozen_rows()
    Index last_index;      // last log entry whose changes are in `rows`
    std::size_t size_bytes;
  };

  // Atomically moves `changes`, the effects of the log entries up to `last_index`, into the buffer.
  // `changes` is empty afterwards. Only the thread that applies entries may call it.
  void add_batch(RowTable& changes, Index last_index) {
    const std::lock_guard lock(mutex_);
    occupied_slot_cache_.record_batch(changes);
    ++applied_batch_count_;
    last_applied_index_ = last_index;
    std::size_t size_bytes = active_rows_bytes_;
    for (RowTable::Row& row : changes) {
      bool was_inserted = false;
      const RowTable::Row& stored_row = active_->rows.put_by_swapping(row, &was_inserted);
      size_bytes += RowTable::rounded_allocation_size(stored_row.size_bytes()) +
                    (was_inserted ? RowTable::kRowOverheadBytes : 0);
      // put_by_swapping() has swapped the rows, so `row` now holds the replaced contents.
      if (!was_inserted) size_bytes -= RowTable::rounded_allocation_size(row.size_bytes());
      if (!was_inserted && !snapshots_.empty()) size_bytes += keep_for_snapshots(row);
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
    if (is_flushing_frozen_rows_ || active_->rows.empty()) return std::nullopt;
    std::swap(active_, frozen_);
    frozen_rows_bytes_ = active_rows_bytes_.exchange(0);
    is_flushing_frozen_rows_ = true;
    return FrozenChanges{&frozen_->rows, last_applied_index_, frozen_rows_bytes_};
  }
  // Drops the changes that freeze_active_rows() returned. Call this function, on any thread, once
  // those changes are readable in RocksDB. Their memory is reused for later changes, which saves an
  // allocation for each key. The memory is freed instead if no new changes have arrived, or if the
  // batch was much smaller than earlier ones.
  void release_frozen_rows() {
    // Declared before the lock, so that the tables are freed after unlocking.
    auto flushed = std::make_shared<Table>();
    auto empty_active = std::make_shared<Table>();
    {
      const std::lock_guard lock(mutex_);
      ++flushed_batch_count_;
      std::swap(flushed, frozen_);
      frozen_rows_bytes_ = 0;
      is_flushing_frozen_rows_ = false;
      if (active_->rows.empty()) return std::swap(empty_active, active_);
      if (!snapshots_.empty()) return;
    }
    flushed->rows.clear(4 * flushed->rows.size());
    flushed->sorted_keys.clear();
    const std::lock_guard lock(mutex_);
    if (!is_flushing_frozen_rows_) std::swap(flushed, frozen_);
  }

 private:
  // For each key, its overwritten values by the number of the batch that has overwritten them.
  // nullopt stands for a tombstone.
  using OldValues =
      std::map<std::string, std::map<std::uint64_t, std::optional<std::string>>, std::less<>>;
  struct Table {
    RowTable rows;
    OldValues old_values;                            // empty while no snapshot exists
    std::mutex sorted_keys_mutex;                    // is taken before the buffer's mutex
    std::set<std::string, std::less<>> sorted_keys;  // of the first rows; snapshots add the rest
  };

  // Copies a row that was just overwritten, if a snapshot may show it. Returns the size of the copy.
  // The caller holds mutex_.
  [[nodiscard]] std::size_t keep_for_snapshots(const RowTable::Row& old_row);

  // Looks up `key` in the newest changes, then in those being written. The caller holds mutex_.
  [[nodiscard]] std::optional<Lookup> get_locked(std::string_view key, std::string& value) const {
    const std::uint64_t hash = RowTable::hash_of(key);
    std::optional<bool> has_value = active_->rows.get(hash, key, value);
    if (!has_value) has_value = frozen_->rows.get(hash, key, value);
    if (!has_value) return std::nullopt;
    return *has_value ? Lookup::kFound : Lookup::kAbsent;
  }

  OccupiedSlotCache occupied_slot_cache_;
  mutable std::mutex mutex_;              // guards the members below
  std::list<const Snapshot*> snapshots_;  // oldest first
  std::shared_ptr<Table> active_ = std::make_shared<Table>();
  Index last_applied_index_;
  std::shared_ptr<Table> frozen_ = std::make_shared<Table>();
  bool is_flushing_frozen_rows_ = false;  // frozen_ is not in RocksDB yet
  std::atomic<std::size_t> active_rows_bytes_{0};
  // The size of `frozen_`, the rows that are being written to RocksDB.
  std::atomic<std::size_t> frozen_rows_bytes_{0};
  // These counters are incremented under the lock, so a reader that sees changed rows also sees the
  // new count.
  std::atomic<std::uint64_t> flushed_batch_count_{0};
  std::atomic<std::uint64_t> applied_batch_count_{0};
};

// The contents of a WriteBehindBuffer at one moment. Only one thread may use it at a time.
class WriteBehindBuffer::Snapshot {
 public:
  Snapshot(const Snapshot&) = delete;
  Snapshot& operator=(const Snapshot&) = delete;
  ~Snapshot() {
    std::array<OldValues, 2>
        unused;  // declared before the lock, so that it is freed after unlocking
    const std::lock_guard lock(buffer_.mutex_);
    buffer_.snapshots_.erase(position_);
    if (!buffer_.snapshots_.empty()) return;
    unused[0].swap(buffer_.active_->old_values);
    unused[1].swap(buffer_.frozen_->old_values);
  }

  // Returns the buffer's applied_batch_count() at that moment.
  [[nodiscard]] std::uint64_t applied_batch_count() const { return applied_batch_count_; }

  // Looks up `key`. Returns nullopt if the buffer had no change for it.
  [[nodiscard]] std::optional<Lookup> get(std::string_view key, std::string& value) const {
    const std::lock_guard lock(buffer_.mutex_);
    for (const Layer& layer : layers_) {
      const RowTable::Row* row = layer.find(key);
      if (row == nullptr) continue;
      if (const auto* old_value = layer.find_overwritten_after(applied_batch_count_, key)) {
        value.assign(*old_value ? std::string_view(**old_value) : std::string_view());
        return *old_value ? Lookup::kFound : Lookup::kAbsent;
      }
      value.assign(row->value());
      return row->is_tombstone() ? Lookup::kAbsent : Lookup::kFound;
    }
    return std::nullopt;
  }

  // Returns the first change in [key, end_key). The result points into `key` and `value`.
  [[nodiscard]] std::optional<ChangedRow> find_change(std::string& key, std::string_view end_key,
                                                      std::string& value) const {
    for (;; key += '\0') {
      key = std::min(first_key(layers_[0], key, end_key), first_key(layers_[1], key, end_key));
      if (key >= end_key) return std::nullopt;
      const std::optional<Lookup> lookup = get(key, value);
      if (lookup == Lookup::kFound) return ChangedRow{key, value};
      if (lookup == Lookup::kAbsent) return ChangedRow{key, std::nullopt};
    }
  }

 private:
  friend class WriteBehindBuffer;

  // The first rows of a table. The later ones were added after the snapshot.
  struct Layer {
    std::shared_ptr<Table> table;
    std::size_t row_count = table->rows.size();

    [[nodiscard]] const RowTable::Row* find(std::string_view key) const {
      const RowTable::Row* row = table->rows.find(key);
      return row != nullptr && row < table->rows.begin() + row_count ? row : nullptr;
    }
    // Returns the value that `key` had after batch `batch_number`, or null if it still has it.
    [[nodiscard]] const std::optional<std::string>* find_overwritten_after(
        std::uint64_t batch_number, std::string_view key) const {
      const auto values = table->old_values.find(key);
      if (values == table->old_values.end()) return nullptr;
      const auto found = values->second.upper_bound(batch_number);
      return found == values->second.end() ? nullptr : &found->second;
    }
  };

  // The caller holds the buffer's mutex.
  explicit Snapshot(WriteBehindBuffer& buffer)
      : buffer_(buffer), position_(buffer.snapshots_.insert(buffer.snapshots_.end(), this)) {}

  // Returns the first key at or after `from` in the layer's table, or `end_key` if there is none.
  [[nodiscard]] std::string first_key(const Layer& layer, std::string_view from,
                                      std::string_view end_key) const {
    const std::lock_guard lock(layer.table->sorted_keys_mutex);
    auto& sorted_keys = layer.table->sorted_keys;
    while (sorted_keys.size() < layer.row_count) {
      std::unique_lock buffer_lock(buffer_.mutex_);  // for one key, because the event loop needs it
      std::string key(layer.table->rows.begin()[sorted_keys.size()].key());
      buffer_lock.unlock();
      sorted_keys.insert(std::move(key));
    }
    const auto found = sorted_keys.lower_bound(from);
    return found != sorted_keys.end() ? *found : std::string(end_key);
  }

  WriteBehindBuffer& buffer_;
  const std::array<Layer, 2> layers_{{{buffer_.active_}, {buffer_.frozen_}}};  // newest first
  const Index applied_index_ = buffer_.last_applied_index_;
  const std::uint64_t applied_batch_count_ = buffer_.applied_batch_count_;
  const std::list<const Snapshot*>::iterator position_;  // in the buffer's snapshots_
};

inline std::unique_ptr<WriteBehindBuffer::Snapshot> WriteBehindBuffer::try_take_snapshot(
    std::uint64_t expected_flush_count) {
  const std::lock_guard lock(mutex_);
  if (flushed_batch_count_ != expected_flush_count) return nullptr;
  return std::unique_ptr<Snapshot>(new Snapshot(*this));
}

inline bool WriteBehindBuffer::has_snapshot_before(Index index) const {
  const std::lock_guard lock(mutex_);
  return !snapshots_.empty() && snapshots_.front()->applied_index_ < index;
}

inline std::size_t WriteBehindBuffer::keep_for_snapshots(const RowTable::Row& old_row) {
  const Snapshot& newest = *snapshots_.back();
  const Snapshot::Layer& layer = newest.layers_[0];
  // If the newest snapshot does not show this version of the row, no older one does.
  if (layer.table != active_ || layer.find(old_row.key()) == nullptr ||
      layer.find_overwritten_after(newest.applied_batch_count_, old_row.key()) != nullptr)
    return 0;
  std::optional<std::string>& copy =
      active_->old_values[std::string(old_row.key())][applied_batch_count_];
  if (!old_row.is_tombstone()) copy = old_row.value();
  return old_row.size_bytes() + RowTable::kRowOverheadBytes;
}

}  // namespace seshat

#endif  // SESHAT_STORE_WRITE_BUFFER_HPP
