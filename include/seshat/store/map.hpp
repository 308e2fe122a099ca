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
#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <limits>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/budget.hpp"
#include "seshat/store/batch_scans.hpp"
#include "seshat/store/file_cache.hpp"
#include "seshat/store/row_cache.hpp"
#include "seshat/store/row_table.hpp"
#include "seshat/store/write_buffer.hpp"

namespace seshat {

// The storage layers that a lookup may read. Unless the disk is allowed, a lookup that needs the
// disk returns Lookup::kNotInMemory instead of waiting.
enum class ReadFrom : std::uint8_t {
  kMemory,     // only the memory of this process
  kFileCache,  // process memory and the OS file cache; needs env_with_file_cache()
  kDisk,
};

// An OrderedMap that reads from one RocksDB column family.
class StoreMap final : public OrderedMap {
 public:
  StoreMap() = default;
  // A callback that runs on the reading thread when a read finds corrupt data.
  using OnDamage = std::function<void(const rocksdb::Status&)>;

  StoreMap(rocksdb::DB& db, rocksdb::ColumnFamilyHandle& family, ReadFrom from,
           OnDamage on_damage = nullptr)
      : db_(&db), family_(&family), read_from_(from), on_damage_(std::move(on_damage)) {
    // State machine data has no range deletions. Ignoring them saves a check in every table.
    options_.ignore_range_deletions = true;
    if (from == ReadFrom::kMemory) options_.read_tier = rocksdb::kBlockCacheTier;
  }

  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    rocksdb::Status status;
    return get(key, value, status);
  }
  // Looks up `key`, and stores RocksDB's status in `status`.
  [[nodiscard]] Lookup get(std::string_view key, std::string& value,
                           rocksdb::Status& status) const {
    // Work around a bug in RocksDB 7.8.3: if a memory-only read needs a table that is not open, it
    // returns OK and leaves `value` unchanged. So an empty value is treated as not in memory.
    value.clear();
    const OnlyFileCache scope(read_from_ == ReadFrom::kFileCache);
    status = db_->Get(options_, family_, slice(key), &value);
    if (status.IsCorruption() && on_damage_) on_damage_(status);
    if (read_from_ == ReadFrom::kMemory && status.ok() && value.empty())
      return Lookup::kNotInMemory;
    return lookup_of(status);
  }

  // Returns a RocksDB snapshot of the current state. Destroying the last pointer releases it.
  [[nodiscard]] std::shared_ptr<const rocksdb::Snapshot> snapshot() const {
    return {db_->GetSnapshot(),
            [db = db_](const rocksdb::Snapshot* taken) { db->ReleaseSnapshot(taken); }};
  }
  static constexpr std::size_t kMaxMultiGetKeys = 32;
  // Reads up to kMaxMultiGetKeys keys from `snapshot`. `lookups` and `values` need one element for
  // each key. After 4 MB of values, the remaining keys are skipped with Lookup::kNotInMemory.
  void multi_get(std::span<const std::string_view> keys, const rocksdb::Snapshot& snapshot,
                 Lookup* lookups, rocksdb::PinnableSlice* values) const {
    std::array<rocksdb::Slice, kMaxMultiGetKeys> slices;
    std::array<rocksdb::Status, kMaxMultiGetKeys> statuses;
    std::transform(keys.begin(), keys.end(), slices.begin(), slice);
    rocksdb::ReadOptions options = options_;
    options.snapshot = &snapshot;
    options.value_size_soft_limit = 4 << 20;
    db_->MultiGet(options, family_, keys.size(), slices.data(), values, statuses.data());
    for (std::size_t i = 0; i < keys.size(); ++i) {
      if (statuses[i].IsCorruption() && on_damage_) on_damage_(statuses[i]);
      lookups[i] = statuses[i].IsAborted() ? Lookup::kNotInMemory : lookup_of(statuses[i]);
    }
  }

  // Returns a view of this map as of `snapshot`, which must outlive the view.
  [[nodiscard]] StoreMap at(const rocksdb::Snapshot& snapshot) const {
    StoreMap map = *this;
    map.options_.snapshot = &snapshot;
    return map;
  }

  [[nodiscard]] bool is_nonblocking() const { return read_from_ != ReadFrom::kDisk; }

  // Visits the rows in [from, to). It uses a single iterator, so the scan sees one point in time
  // even if `visit` skips ahead.
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const VisitOrSkip& visit) const override {
    return scan_bounded(from, to, visit, nullptr);
  }
  [[nodiscard]] Lookup scan_bounded(std::string_view from, std::string_view to,
                                    const VisitOrSkip& visit,
                                    const OnTombstoneRun& on_tombstone_run) const override {
    if (is_nonblocking()) return Lookup::kNotInMemory;
    rocksdb::ReadOptions options;
    options.fill_cache = false;
    options.snapshot = options_.snapshot;
    if (on_tombstone_run) options.max_skippable_internal_keys = 1024;
    const rocksdb::Slice end = slice(to);
    options.iterate_upper_bound = &end;
    const std::unique_ptr<rocksdb::Iterator> row(db_->NewIterator(options, family_));
    std::string skip_to;
    row->Seek(slice(from));
    while (row->Valid() || (on_tombstone_run && row->status().IsIncomplete())) {
      if (row->Valid()) {
        if (!visit(row->key().ToStringView(), row->value().ToStringView(), skip_to))
          return Lookup::kFound;
      } else {
        if (!row->GetProperty("rocksdb.iterator.internal-key", &skip_to).ok())
          return Lookup::kFailed;
        if (!on_tombstone_run(skip_to)) return Lookup::kFound;
      }
      skip_to.empty() ? row->Next() : row->Seek(slice(skip_to));
      skip_to.clear();
    }
    if (row->status().IsCorruption() && on_damage_) on_damage_(row->status());
    return row->status().ok() ? Lookup::kFound : Lookup::kFailed;
  }

  [[nodiscard]] static rocksdb::Slice slice(std::string_view text) {
    return {text.data(), text.size()};
  }
  // Converts a RocksDB status to the result of a lookup.
  [[nodiscard]] static Lookup lookup_of(const rocksdb::Status& status) {
    if (status.ok()) return Lookup::kFound;
    if (status.IsNotFound()) return Lookup::kAbsent;
    return status.IsIncomplete() ? Lookup::kNotInMemory : Lookup::kFailed;
  }

 private:
  rocksdb::DB* db_ = nullptr;
  rocksdb::ColumnFamilyHandle* family_ = nullptr;
  ReadFrom read_from_ = ReadFrom::kDisk;
  rocksdb::ReadOptions options_;
  // An optional callback for when RocksDB reports corruption.
  OnDamage on_damage_;
};

// A column family with the write-behind buffer and the row cache in front of it.
class BufferedMap final : public OrderedMap {
 public:
  BufferedMap(const StoreBuffer& buffer, RowCache& cache, StoreMap below)
      : buffer_(buffer), cache_(cache), rocksdb_map_(std::move(below)) {}

  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    rocksdb::Status status;
    return get(key, value, status);
  }
  // Looks up `key` in the buffer, the cache and then RocksDB. Sets `status` only if it reads
  // RocksDB.
  [[nodiscard]] Lookup get(std::string_view key, std::string& value,
                           rocksdb::Status& status) const {
    if (const std::optional<Lookup> found = buffer_.get(key, value)) return *found;
    if (cache_.get(key, value)) return Lookup::kFound;
    const std::uint64_t version = cache_.version();
    const Lookup lookup = rocksdb_map_.get(key, value, status);
    if (lookup == Lookup::kFound &&
        (!rocksdb_map_.is_nonblocking() || cache_.admits_row_read_from_memory()))
      cache_.add_read_row(key, value, version);
    return lookup;
  }
  [[nodiscard]] Lookup get_all(std::span<const std::string> keys,
                               const VisitRow& visit) const override {
    return rocksdb_map_.is_nonblocking() ? get_all_in_memory(keys, visit)
                                         : get_all_from_disk(keys, visit);
  }
  // Visits the rows in [from, to) in RocksDB, ignoring buffered changes; see Store::scan_disk().
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const VisitOrSkip& visit) const override {
    return rocksdb_map_.scan_with_skips(from, to, visit);
  }
  [[nodiscard]] Lookup scan_bounded(std::string_view from, std::string_view to,
                                    const VisitOrSkip& visit,
                                    const OnTombstoneRun& on_tombstone_run) const override {
    return rocksdb_map_.scan_bounded(from, to, visit, on_tombstone_run);
  }

 private:
  // Limits of get_all_in_memory(). Beyond them, the read is left to a thread that may block.
  static constexpr std::size_t kMaxInMemoryBytes = 1 << 20;
  static constexpr int kMaxTries = 3;

  [[nodiscard]] Lookup get_all_in_memory(std::span<const std::string> keys,
                                         const VisitRow& visit) const;
  [[nodiscard]] Lookup get_all_from_disk(std::span<const std::string> keys,
                                         const VisitRow& visit) const;

  const StoreBuffer& buffer_;
  RowCache& cache_;
  StoreMap rocksdb_map_;
};

// Reads the keys one by one, and retries if changes were applied in between, so that the result is
// consistent.
inline Lookup BufferedMap::get_all_in_memory(std::span<const std::string> keys,
                                             const VisitRow& visit) const {
  std::vector<std::pair<Lookup, std::string>> rows(keys.size());
  for (int tries = 0; tries < kMaxTries; ++tries) {
    const std::uint64_t merged = buffer_.merge_count();
    std::size_t size_bytes = 0;
    for (std::size_t i = 0; i < keys.size(); ++i) {
      auto& [lookup, value] = rows[i];
      lookup = get(keys[i], value);
      if (lookup != Lookup::kFound && lookup != Lookup::kAbsent) return lookup;
      if (lookup == Lookup::kAbsent) value.clear();
      size_bytes += value.size();
      if (size_bytes > kMaxInMemoryBytes) return Lookup::kNotInMemory;
    }
    if (buffer_.merge_count() != merged) continue;
    for (const auto& [lookup, value] : rows) {
      if (!visit(lookup, value)) break;
    }
    return Lookup::kFound;
  }
  return Lookup::kNotInMemory;
}

// Reads `keys` at one point in time: from the write-behind buffer, or else from a RocksDB snapshot
// of the same moment. A key that occurs several times is copied from the buffer only once.
inline Lookup BufferedMap::get_all_from_disk(std::span<const std::string> keys,
                                             const VisitRow& visit) const {
  std::vector<std::string_view> unique_keys(keys.begin(), keys.end());
  std::sort(unique_keys.begin(), unique_keys.end());
  unique_keys.erase(std::unique(unique_keys.begin(), unique_keys.end()), unique_keys.end());
  std::vector<StoreBuffer::LookupResult> buffered;
  std::uint64_t version = 0;
  std::shared_ptr<const rocksdb::Snapshot> snapshot;
  std::uint64_t write_count_before = 0;
  do {
    write_count_before = buffer_.write_count();
    version = cache_.version();
    snapshot = rocksdb_map_.snapshot();
  } while (!buffer_.get_all(unique_keys, write_count_before, buffered));
  const auto buffered_at = [&](std::string_view key) -> const StoreBuffer::LookupResult& {
    const auto at = std::lower_bound(unique_keys.begin(), unique_keys.end(), key);
    return buffered[static_cast<std::size_t>(at - unique_keys.begin())];
  };

  constexpr std::size_t kBatchKeys = StoreMap::kMaxMultiGetKeys;
  for (std::size_t first = 0; first < keys.size(); first += kBatchKeys) {
    const auto batch_keys = keys.subspan(first, std::min(kBatchKeys, keys.size() - first));
    std::array<std::string_view, kBatchKeys> below;
    std::array<Lookup, kBatchKeys> lookups{};
    std::array<rocksdb::PinnableSlice, kBatchKeys> values;
    std::size_t count = 0;
    for (const std::string& key : batch_keys) {
      if (!buffered_at(key).lookup) below[count++] = key;
    }
    if (count > 0)
      rocksdb_map_.multi_get({below.data(), count}, *snapshot, lookups.data(), values.data());
    std::size_t next = 0;
    for (const std::string& key : batch_keys) {
      const StoreBuffer::LookupResult& found = buffered_at(key);
      const std::size_t at = found.lookup ? next : next++;
      Lookup lookup = found.lookup ? *found.lookup : lookups[at];
      std::string_view value = found.lookup ? found.value : values[at].ToStringView();
      std::string skipped_value;  // holds a value that multi_get() skipped at its size limit
      if (lookup == Lookup::kNotInMemory) {
        lookup = rocksdb_map_.at(*snapshot).get(key, skipped_value);
        value = skipped_value;
      }
      if (lookup != Lookup::kFound && lookup != Lookup::kAbsent) return lookup;
      if (!found.lookup && lookup == Lookup::kFound) cache_.add_read_row(key, value, version);
      if (!visit(lookup, lookup == Lookup::kFound ? value : std::string_view())) {
        return Lookup::kFound;
      }
    }
  }
  return Lookup::kFound;
}

// The changes of applied entries, which become visible together in commit(). Reads through the
// batch see its own changes.
class StoreBatch final : public Batch {
 public:
  // Starts a batch that reads from `base_state` and commits to `buffer`, the write-behind buffer of
  // that state. It collects its changes in `changes`, which must be empty. After `max_read_bytes`
  // were read, further lookups fail with Lookup::kNotInMemory.
  StoreBatch(StoreBuffer& buffer, const BufferedMap& base_state, RowTable& changes,
             std::uint64_t max_read_bytes = std::numeric_limits<std::uint64_t>::max())
      : buffer_(buffer),
        base_state_(base_state),
        changes_(changes),
        read_budget_bytes_(max_read_bytes) {}
  StoreBatch(const StoreBatch&) = delete;
  StoreBatch& operator=(const StoreBatch&) = delete;
  ~StoreBatch() override { changes_.clear(); }

  // Makes lookups read from `disk` if a row is not in memory. `on_first_disk_read` is called before
  // the first read from `disk`.
  void fall_back_to(const BufferedMap& disk, std::function<void()> on_first_disk_read) {
    disk_map_ = &disk;
    on_first_disk_read_ = std::move(on_first_disk_read);
  }
  // Enables range scans; call fall_back_to() first. Each scan calls `write_out`, which must wait
  // until RocksDB has the changes of all earlier batches, or return false if that can't happen.
  void allow_scans(std::function<bool()> write_out) {
    wait_for_earlier_batches_ = std::move(write_out);
  }

  // Returns the RocksDB status of the last failed lookup, or OK if no lookup has failed.
  [[nodiscard]] const rocksdb::Status& failure() const { return failure_; }
  // Returns whether a lookup was not answered because it needed the disk or exceeded the read
  // limit. The caller must then discard the batch.
  [[nodiscard]] bool has_incomplete_read() const { return has_incomplete_read_; }
  // Makes the changes visible as the state after entry `last`.
  void commit(Index last) { buffer_.merge(changes_, last); }

  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    const Lookup lookup = read_budget_bytes_ == 0 ? Lookup::kNotInMemory : look_up(key, value);
    if (lookup == Lookup::kNotInMemory) has_incomplete_read_ = true;
    const std::size_t found_bytes = lookup == Lookup::kFound ? value.size() : 0;
    read_budget_bytes_ -=
        std::min<std::uint64_t>(read_budget_bytes_, kLookupCostBytes + found_bytes);
    return lookup;
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const VisitOrSkip& visit) const override {
    if (!wait_for_earlier_batches_ || !wait_for_earlier_batches_()) return Lookup::kFailed;
    if (!scans_) scans_ = std::make_unique<BatchScans>(*disk_map_, changes_);
    return scans_->scan(from, to, visit);
  }
  void put(std::string_view key, std::string_view value) override {
    const RowTable::Row& row = changes_.put(key, value);
    if (scans_) scans_->note_put(row);
  }
  void erase(std::string_view key) override { changes_.at(key).erase(); }
  void undo() override {
    scans_.reset();
    changes_.clear();
  }

 private:
  // Looks up `key` in this batch's changes, and then in the stored data.
  [[nodiscard]] Lookup look_up(std::string_view key, std::string& value) const {
    const std::optional<bool> changed = changes_.get(RowTable::hash_of(key), key, value);
    if (changed) return *changed ? Lookup::kFound : Lookup::kAbsent;
    rocksdb::Status status;
    Lookup lookup = base_state_.get(key, value, status);
    if (disk_map_ != nullptr && lookup != Lookup::kFound && lookup != Lookup::kAbsent) {
      if (on_first_disk_read_) std::exchange(on_first_disk_read_, nullptr)();
      lookup = disk_map_->get(key, value, status);
    }
    if (lookup == Lookup::kFailed) failure_ = status;
    return lookup;
  }

  StoreBuffer& buffer_;
  const BufferedMap& base_state_;
  const BufferedMap* disk_map_ = nullptr;
  mutable std::function<void()> on_first_disk_read_;
  RowTable& changes_;
  std::function<bool()> wait_for_earlier_batches_;
  mutable std::unique_ptr<BatchScans> scans_;  // created by the first scan
  // How many more bytes may be read. At 0, lookups return kNotInMemory.
  mutable std::uint64_t read_budget_bytes_;
  mutable rocksdb::Status failure_;
  // Whether any read has returned Lookup::kNotInMemory.
  mutable bool has_incomplete_read_ = false;
};

}  // namespace seshat

#endif  // SESHAT_STORE_MAP_HPP
