// SPDX-License-Identifier: Apache-2.0
// seshat/store/map.hpp - a RocksDB column family as the ordered map that a state machine uses.
//
// Threads: any thread may read the maps; a StoreBatch belongs to the thread that applies.
#ifndef SESHAT_STORE_MAP_HPP
#define SESHAT_STORE_MAP_HPP

#include <rocksdb/db.h>
#include <rocksdb/iterator.h>
#include <rocksdb/options.h>
#include <rocksdb/slice.h>
#include <rocksdb/snapshot.h>
#include <rocksdb/status.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <limits>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/base/budget.hpp"
#include "seshat/store/batch_scans.hpp"
#include "seshat/store/damage.hpp"
#include "seshat/store/file_cache.hpp"
#include "seshat/store/row_cache.hpp"
#include "seshat/store/row_table.hpp"
#include "seshat/store/write_buffer.hpp"

namespace seshat {

// The storage layers that a lookup may read. Unless the disk is allowed, a lookup that needs the
// disk returns Lookup::kNotInMemory instead of waiting.
enum class ReadTier : std::uint8_t {
  kMemory,     // only the memory of this process
  kFileCache,  // process memory and the OS file cache; needs env_with_nonblocking_reads()
  kDisk,
};

// An OrderedMap that reads from one RocksDB column family.
class ColumnFamilyMap final : public OrderedMap {
 public:
  ColumnFamilyMap() = default;
  ColumnFamilyMap(rocksdb::DB& db, rocksdb::ColumnFamilyHandle& column_family, ReadTier read_tier,
                  ReadErrorCallback on_read_error = nullptr)
      : db_(&db),
        column_family_(&column_family),
        read_tier_(read_tier),
        on_read_error_(std::move(on_read_error)) {
    // State machine data has no range deletions. Ignoring them saves a check in every table.
    read_options_.ignore_range_deletions = true;
    if (read_tier == ReadTier::kMemory) read_options_.read_tier = rocksdb::kBlockCacheTier;
  }

  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    rocksdb::Status status;
    return get(key, value, status);
  }
  // Looks up `key`, and stores RocksDB's status in `status`.
  [[nodiscard]] Lookup get(std::string_view key, std::string& value,
                           rocksdb::Status& status) const {
    // In a memory-only read, treat an empty value as not in memory. This works around a bug in
    // RocksDB 7.8.3. If such a read needs a table that is not open, Get() returns OK without
    // setting `value`.
    value.clear();
    const NonblockingReadScope scope(read_tier_ == ReadTier::kFileCache);
    status = db_->Get(read_options_, column_family_, to_slice(key), &value);
    report_if_failed(status);
    if (read_tier_ == ReadTier::kMemory && status.ok() && value.empty())
      return Lookup::kNotInMemory;
    return to_lookup_result(status);
  }

  // Returns a RocksDB snapshot of the current state. Destroying the last pointer releases the
  // snapshot.
  [[nodiscard]] std::shared_ptr<const rocksdb::Snapshot> take_rocksdb_snapshot() const {
    return {db_->GetSnapshot(),
            [db = db_](const rocksdb::Snapshot* snapshot) { db->ReleaseSnapshot(snapshot); }};
  }
  // Returns a view of this map as of `snapshot`, which must outlive the view.
  [[nodiscard]] ColumnFamilyMap view_at_snapshot(const rocksdb::Snapshot& snapshot) const {
    ColumnFamilyMap map = *this;
    map.read_options_.snapshot = &snapshot;
    return map;
  }

  [[nodiscard]] bool is_nonblocking() const { return read_tier_ != ReadTier::kDisk; }

  // Visits the rows in [from, to). The scan sees one point in time, even if `visit` skips ahead.
  //
  // A scan keeps its blocks out of the block cache, so that it displaces nothing. The exception is
  // a scan of a snapshot that skips after every few rows, as in a small database next to a large
  // one. It needs a block for each row, so it uses the cache as lookups do, until it stops
  // skipping.
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const ScanVisitor& visit) const override {
    return scan_with_tombstone_callback(from, to, visit, nullptr);
  }
  [[nodiscard]] Lookup scan_with_tombstone_callback(
      std::string_view from, std::string_view to, const ScanVisitor& visit,
      const TombstoneRunCallback& on_tombstone_run) const override {
    if (is_nonblocking()) return Lookup::kNotInMemory;
    rocksdb::ReadOptions options;
    options.fill_cache = false;
    options.snapshot = read_options_.snapshot;
    if (on_tombstone_run) options.max_skippable_internal_keys = kTombstoneRunLength;
    const rocksdb::Slice upper_bound = to_slice(to);
    options.iterate_upper_bound = &upper_bound;
    std::unique_ptr<rocksdb::Iterator> iterator(db_->NewIterator(options, column_family_));
    std::string skip_to_key;
    std::size_t row_count = 0;
    std::size_t skip_count = 0;
    iterator->Seek(to_slice(from));
    while (iterator->Valid() || (on_tombstone_run && iterator->status().IsIncomplete())) {
      if (iterator->Valid()) {
        if (!visit(iterator->key().ToStringView(), iterator->value().ToStringView(), skip_to_key))
          return Lookup::kFound;
        ++row_count;
        if (!skip_to_key.empty()) ++skip_count;
        if (options.snapshot && is_sparse_scan(row_count, skip_count) != options.fill_cache) {
          if (skip_to_key.empty()) skip_to_key = iterator->key().ToString() + '\0';
          options.fill_cache = !options.fill_cache;
          iterator.reset(db_->NewIterator(options, column_family_));
        }
      } else {
        if (!iterator->GetProperty("rocksdb.iterator.internal-key", &skip_to_key).ok())
          return Lookup::kFailed;
        if (!on_tombstone_run(skip_to_key)) return Lookup::kFound;
      }
      skip_to_key.empty() ? iterator->Next() : iterator->Seek(to_slice(skip_to_key));
      skip_to_key.clear();
    }
    report_if_failed(iterator->status());
    return iterator->status().ok() ? Lookup::kFound : Lookup::kFailed;
  }

  // Reports the result of a read of this column family's files, if that is an error.
  void report_if_failed(const rocksdb::Status& status) const {
    if (to_lookup_result(status) == Lookup::kFailed && on_read_error_) on_read_error_(status);
  }

  [[nodiscard]] static rocksdb::Slice to_slice(std::string_view text) {
    return {text.data(), text.size()};
  }
  [[nodiscard]] static Lookup to_lookup_result(const rocksdb::Status& status) {
    if (status.ok()) return Lookup::kFound;
    if (status.IsNotFound()) return Lookup::kAbsent;
    return status.IsIncomplete() ? Lookup::kNotInMemory : Lookup::kFailed;
  }

 private:
  [[nodiscard]] static bool is_sparse_scan(std::size_t row_count, std::size_t skip_count) {
    constexpr std::size_t kMinSkips = 4;
    constexpr std::size_t kMaxRowsPerSkip = 4;
    return skip_count >= kMinSkips && row_count <= kMaxRowsPerSkip * skip_count;
  }

  rocksdb::DB* db_ = nullptr;
  rocksdb::ColumnFamilyHandle* column_family_ = nullptr;
  ReadTier read_tier_ = ReadTier::kDisk;
  rocksdb::ReadOptions read_options_;
  // May be null.
  ReadErrorCallback on_read_error_;
};

// A column family with the write-behind buffer and the row cache in front of it.
class CachedColumnFamilyMap final : public OrderedMap {
 public:
  CachedColumnFamilyMap(const WriteBehindBuffer& buffer, RowCache& cache,
                        ColumnFamilyMap rocksdb_map)
      : write_behind_buffer_(buffer), row_cache_(cache), rocksdb_map_(std::move(rocksdb_map)) {}

  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    rocksdb::Status status;
    return get(key, value, status);
  }
  // Looks up `key` in the buffer, the cache and then RocksDB. Sets `status` only if the lookup
  // reaches RocksDB.
  [[nodiscard]] Lookup get(std::string_view key, std::string& value,
                           rocksdb::Status& status) const {
    if (const std::optional<Lookup> buffered_lookup = write_behind_buffer_.get(key, value))
      return *buffered_lookup;
    if (row_cache_.get(key, value)) return Lookup::kFound;
    const std::uint64_t cache_version_before_read = row_cache_.write_version();
    const Lookup lookup = rocksdb_map_.get(key, value, status);
    if (lookup == Lookup::kFound &&
        (!rocksdb_map_.is_nonblocking() || row_cache_.should_cache_nonblocking_read()))
      row_cache_.put_unless_stale(key, value, cache_version_before_read);
    return lookup;
  }
  [[nodiscard]] const ColumnFamilyMap& rocksdb_map() const { return rocksdb_map_; }
  // Visits the rows in [from, to) in RocksDB. The scan does not see the write-behind buffer, so the
  // store flushes that buffer first (DiskReadKind::kScan).
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const ScanVisitor& visit) const override {
    return rocksdb_map_.scan_with_skips(from, to, visit);
  }
  [[nodiscard]] Lookup scan_with_tombstone_callback(
      std::string_view from, std::string_view to, const ScanVisitor& visit,
      const TombstoneRunCallback& on_tombstone_run) const override {
    return rocksdb_map_.scan_with_tombstone_callback(from, to, visit, on_tombstone_run);
  }

 private:
  const WriteBehindBuffer& write_behind_buffer_;
  RowCache& row_cache_;
  ColumnFamilyMap rocksdb_map_;
};

// A column family and its write-behind buffer, as they were at one moment. The map keeps the
// buffer's rows in memory, so it is meant for one command. Only one thread may use it at a time.
class SnapshotMap final : public OrderedMap {
 public:
  // The arguments must outlive the map. `row_cache` may be null.
  SnapshotMap(WriteBehindBuffer& buffer, const ColumnFamilyMap& rocksdb_map,
              RowCache* row_cache = nullptr)
      : buffer_(buffer),
        row_cache_(row_cache),
        cache_version_(row_cache != nullptr ? row_cache->write_version() : 0) {
    // RocksDB's snapshot may contain a part of a running flush. The buffer still has all of it.
    while (buffered_rows_ == nullptr) {
      const std::uint64_t flush_count_before = buffer.flushed_batch_count();
      rocksdb_snapshot_ = rocksdb_map.take_rocksdb_snapshot();
      buffered_rows_ = buffer.try_take_snapshot(flush_count_before);
    }
    stored_rows_ = rocksdb_map.view_at_snapshot(*rocksdb_snapshot_);
  }

  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    if (const std::optional<Lookup> lookup = buffered_rows_->get(key, value)) return *lookup;
    if (is_cache_usable() && row_cache_->get(key, value) && is_cache_usable())
      return Lookup::kFound;
    const Lookup lookup = stored_rows_.get(key, value);
    if (lookup == Lookup::kFound && is_cache_usable())
      row_cache_->put_unless_stale(key, value, cache_version_);
    return lookup;
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const ScanVisitor& visit) const override {
    return scan_with_tombstone_callback(from, to, visit, nullptr);
  }
  [[nodiscard]] Lookup scan_with_tombstone_callback(
      std::string_view from, std::string_view to, const ScanVisitor& visit,
      const TombstoneRunCallback& on_tombstone_run) const override {
    std::string key;
    std::string value;
    const auto find_change = [&](std::string_view first_key) {
      return buffered_rows_->find_change(key.assign(first_key), to, value);
    };
    return scan_with_changes_applied(stored_rows_, find_change, from, to, visit, on_tombstone_run);
  }
  [[nodiscard]] SlotBits occupied_slots(std::uint32_t storage_number) const override {
    OccupiedSlotCache& cache = buffer_.occupied_slot_cache();
    const SlotBits slots = cache.slots(storage_number, batch_count());
    std::string row;
    AppliedState state;
    if (read_applied_state(*this, row, state) != Lookup::kFound ||
        !cache.try_begin_search(storage_number, state))
      return slots;
    const SnapshotMap newest(buffer_, stored_rows_);
    cache.search(storage_number, newest, newest.batch_count());
    return slots & cache.slots(storage_number, batch_count());
  }
  // Returns the buffer's applied_batch_count() at that moment.
  [[nodiscard]] std::uint64_t batch_count() const { return buffered_rows_->applied_batch_count(); }

 private:
  // After the next flush, the cache may have newer rows than this map.
  [[nodiscard]] bool is_cache_usable() const {
    return row_cache_ != nullptr && row_cache_->write_version() == cache_version_;
  }

  WriteBehindBuffer& buffer_;
  RowCache* const row_cache_;
  const std::uint64_t cache_version_;
  std::shared_ptr<const rocksdb::Snapshot> rocksdb_snapshot_;
  std::unique_ptr<WriteBehindBuffer::Snapshot> buffered_rows_;
  ColumnFamilyMap stored_rows_;
};

// Collects the changes that log entries make while they are applied. commit() makes all changes
// visible at once. Reads through the batch see its own changes.
class StoreBatch final : public Batch {
 public:
  // Starts a write batch on top of `base_map`. The batch collects writes in the empty table
  // `changes`. commit() moves the writes to `buffer`, the write-behind buffer of `base_map`.
  // After the batch has read `max_read_bytes`, its lookups fail with Lookup::kNotInMemory.
  StoreBatch(WriteBehindBuffer& buffer, const CachedColumnFamilyMap& base_map, RowTable& changes,
             std::uint64_t max_read_bytes = std::numeric_limits<std::uint64_t>::max())
      : write_behind_buffer_(buffer),
        base_map_(base_map),
        changes_(changes),
        remaining_read_budget_bytes_(max_read_bytes) {}
  StoreBatch(const StoreBatch&) = delete;
  StoreBatch& operator=(const StoreBatch&) = delete;
  ~StoreBatch() override { changes_.clear(); }

  // Makes lookups read from `disk_map` if a row is not in memory. `on_first_disk_read` is called
  // before the first lookup in `disk_map`. Range scans fail without this call.
  void enable_disk_fallback(const CachedColumnFamilyMap& disk_map,
                            std::function<void()> on_first_disk_read) {
    disk_fallback_map_ = &disk_map;
    on_first_disk_read_ = std::move(on_first_disk_read);
  }

  // Lets up to `count` lookups use `map` if a row is not in the base map's memory.
  void allow_file_cache_reads(const CachedColumnFamilyMap& map, int count) {
    file_cache_map_ = &map;
    remaining_file_cache_read_count_ = count;
  }

  // Returns the RocksDB status of the last failed lookup, or OK if no lookup has failed.
  [[nodiscard]] const rocksdb::Status& last_read_error() const { return last_read_error_; }
  // Returns whether a lookup was not answered because it needed the disk or exceeded the read
  // limit. The caller must then discard the batch.
  [[nodiscard]] bool has_aborted_lookup() const { return has_aborted_lookup_; }
  // Makes the changes visible as the state after entry `last_index`.
  void commit(Index last_index) {
    scanner_.reset();
    scanned_rows_.reset();
    write_behind_buffer_.add_batch(changes_, last_index);
  }

  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    const Lookup lookup = remaining_read_budget_bytes_ == 0 ? Lookup::kNotInMemory
                                                            : get_ignoring_read_budget(key, value);
    if (lookup == Lookup::kNotInMemory) has_aborted_lookup_ = true;
    const std::size_t found_value_bytes = lookup == Lookup::kFound ? value.size() : 0;
    remaining_read_budget_bytes_ -=
        std::min<std::uint64_t>(remaining_read_budget_bytes_, kWorkPerLookup + found_value_bytes);
    return lookup;
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const ScanVisitor& visit) const override {
    if (disk_fallback_map_ == nullptr) return Lookup::kFailed;
    if (!scanned_rows_)
      scanned_rows_ =
          std::make_unique<SnapshotMap>(write_behind_buffer_, disk_fallback_map_->rocksdb_map());
    if (!scanner_) scanner_ = std::make_unique<StoreBatchScanner>(*scanned_rows_, changes_);
    return scanner_->scan(from, to, visit);
  }
  [[nodiscard]] SlotBits occupied_slots(std::uint32_t storage_number) const override {
    return scanner_ ? scanner_->occupied_slots(storage_number) : ~SlotBits();
  }
  void put(std::string_view key, std::string_view value) override {
    const RowTable::Row& row = changes_.put(key, value);
    if (scanner_) scanner_->track_written_row(row);
  }
  void erase(std::string_view key) override { changes_.find_or_add_tombstone(key).mark_deleted(); }
  void roll_back() override {
    scanner_.reset();
    changes_.clear();
  }

 private:
  // Looks up `key` in this batch's changes, and then in the stored data.
  [[nodiscard]] Lookup get_ignoring_read_budget(std::string_view key, std::string& value) const {
    const std::optional<bool> has_value = changes_.get(RowTable::hash_of(key), key, value);
    if (has_value) return *has_value ? Lookup::kFound : Lookup::kAbsent;
    rocksdb::Status status;
    Lookup lookup = base_map_.get(key, value, status);
    if (lookup == Lookup::kNotInMemory && remaining_file_cache_read_count_ > 0) {
      --remaining_file_cache_read_count_;
      lookup = file_cache_map_->get(key, value, status);
    }
    if (disk_fallback_map_ != nullptr && lookup != Lookup::kFound && lookup != Lookup::kAbsent) {
      if (on_first_disk_read_) std::exchange(on_first_disk_read_, nullptr)();
      lookup = disk_fallback_map_->get(key, value, status);
    }
    if (lookup == Lookup::kFailed) last_read_error_ = status;
    return lookup;
  }

  WriteBehindBuffer& write_behind_buffer_;
  const CachedColumnFamilyMap& base_map_;
  const CachedColumnFamilyMap* disk_fallback_map_ = nullptr;
  const CachedColumnFamilyMap* file_cache_map_ = nullptr;
  mutable int remaining_file_cache_read_count_ = 0;
  mutable std::function<void()> on_first_disk_read_;
  RowTable& changes_;
  mutable std::unique_ptr<SnapshotMap> scanned_rows_;   // the state before this batch
  mutable std::unique_ptr<StoreBatchScanner> scanner_;  // created by the first scan
  // How many more bytes may be read. At 0, lookups return kNotInMemory.
  mutable std::uint64_t remaining_read_budget_bytes_;
  mutable rocksdb::Status last_read_error_;
  // Whether any read has returned Lookup::kNotInMemory.
  mutable bool has_aborted_lookup_ = false;
};

}  // namespace seshat

#endif  // SESHAT_STORE_MAP_HPP
