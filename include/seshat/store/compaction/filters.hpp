// SPDX-License-Identifier: Apache-2.0
// seshat/store/compaction/filters.hpp - removes rows that nobody needs any more: deleted log
// entries, and the rows of emptied databases. store/compaction/compactor.hpp decides when applied
// data is compacted.
//
// Log entries: a log starts after its base, a record that names the last deleted entry
// (store/log.hpp). Rows before the base are ignored, so they need no tombstones. Tombstones would
// slow down reads and use space themselves. Once the base is durable, the rows are removed:
//
//   in a memtable  a flush drops them. Raft compacts a busy log before its memtable is full, so
//                  most entries are never written to a table
//   in tables      a RocksDB compaction drops them. A table with only such rows is deleted at once
//                  (DeleteFilesInRange, which ignores level 0)
//   in level 0     a compaction is forced when such rows exceed a quarter of the memtable size
//
// Databases: row keys contain an internal number for their database. FLUSHDB and FLUSHALL assign a
// new number, which makes the old rows unreachable (kv/keyspace.hpp). A number is dead if it was
// assigned once, and no database has it now:
//
//   next number 18, databases have 0, 1, 17, 3, ... 15   ──>   2 and 16 are dead
//
// Compactions drop the rows with dead numbers.
//
// Guarantees: A row is removed only after the effect of the FLUSHDB or FLUSHALL is durable.
//             Otherwise a crash could bring back an older state that needs the row. A reader of
//             a RocksDB snapshot must call add_view(), because compaction filters drop
//             even the rows that a snapshot needs.
// Threads:    any. RocksDB calls the filters on its own threads. reclaim_log_space() blocks.
// Limits:     Some deleted log entries may remain on disk: up to a quarter of the memtable size,
//             and those in the newest tables.
#ifndef SESHAT_STORE_COMPACTION_FILTERS_HPP
#define SESHAT_STORE_COMPACTION_FILTERS_HPP

#include <rocksdb/compaction_filter.h>
#include <rocksdb/convenience.h>
#include <rocksdb/db.h>
#include <rocksdb/options.h>
#include <rocksdb/slice.h>
#include <rocksdb/sst_partitioner.h>

#include <algorithm>
#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/bytes.hpp"
#include "seshat/base/ordered_map.hpp"
#include "seshat/collections/page_rows.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/row_keys.hpp"

namespace seshat {

// ---- Log entries --------------------------------------------------------------------------------

// The lowest RocksDB key of a Raft log that is still needed. Rows below this key may be removed, so
// the key is raised only after a log compaction is durable.
class LogLowWatermark {
 public:
  [[nodiscard]] std::string first_needed_key() const {
    const std::lock_guard lock(mutex_);
    return first_needed_key_;
  }
  // Makes `key` the lowest needed key, unless the current one is higher.
  void advance_to(std::string key) {
    const std::lock_guard lock(mutex_);
    if (key > first_needed_key_) first_needed_key_ = std::move(key);
  }

 private:
  mutable std::mutex mutex_;
  std::string first_needed_key_;  // empty: all rows are needed
};

namespace store_detail {

// A factory that calls `make_filter` to create the filter for each RocksDB compaction. If
// `make_filter` returns null, the compaction keeps all rows.
class CallbackFilterFactory final : public rocksdb::CompactionFilterFactory {
 public:
  using MakeFilterCallback = std::function<std::unique_ptr<rocksdb::CompactionFilter>()>;
  CallbackFilterFactory(const char* name, bool should_filter_flushes,
                        MakeFilterCallback make_filter)
      : name_(name),
        should_filter_flushes_(should_filter_flushes),
        make_filter_(std::move(make_filter)) {}
  const char* Name() const override { return name_; }
  bool ShouldFilterTableFileCreation(rocksdb::TableFileCreationReason reason) const override {
    return reason == rocksdb::TableFileCreationReason::kCompaction ||
           (should_filter_flushes_ && reason == rocksdb::TableFileCreationReason::kFlush);
  }
  std::unique_ptr<rocksdb::CompactionFilter> CreateCompactionFilter(
      const rocksdb::CompactionFilter::Context&) override {
    return make_filter_();
  }

 private:
  const char* const name_;
  const bool should_filter_flushes_;
  const MakeFilterCallback make_filter_;
};

// A compaction filter that drops all log rows whose keys are below `first_kept_key`. It tells
// RocksDB to skip to `first_kept_key`, instead of filtering the rows one by one.
class ObsoleteLogRowsFilter final : public rocksdb::CompactionFilter {
 public:
  explicit ObsoleteLogRowsFilter(std::string first_kept_key)
      : first_kept_key_(std::move(first_kept_key)) {}
  const char* Name() const override { return "seshat.BelowFloor"; }
  Decision FilterV2(int, const rocksdb::Slice& key, ValueType, const rocksdb::Slice&, std::string*,
                    std::string* skip_until) const override {
    if (key.compare(first_kept_key_) >= 0) return Decision::kKeep;
    *skip_until = first_kept_key_;
    return Decision::kRemoveAndSkipUntil;
  }

 private:
  std::string first_kept_key_;
};

// Returns a factory for compaction filters that drop the Raft log rows below `low_watermark`.
[[nodiscard]] inline std::shared_ptr<rocksdb::CompactionFilterFactory> obsolete_log_filter_factory(
    std::shared_ptr<const LogLowWatermark> low_watermark) {
  return std::make_shared<CallbackFilterFactory>(
      "seshat.BelowFloorFactory", true, [low_watermark = std::move(low_watermark)] {
        return std::make_unique<ObsoleteLogRowsFilter>(low_watermark->first_needed_key());
      });
}

// Estimates how many bytes the rows below `first_kept_key` take in the table files of
// `log_column_family`. Returns 0 after an error.
[[nodiscard]] inline std::uint64_t sst_bytes_below_key(
    rocksdb::DB& db, rocksdb::ColumnFamilyHandle& log_column_family,
    const std::string& first_kept_key) {
  const rocksdb::Range obsolete_range({}, first_kept_key);
  std::uint64_t size_bytes = 0;
  rocksdb::SizeApproximationOptions options;
  options.include_files = true;
  return db.GetApproximateSizes(options, &log_column_family, &obsolete_range, 1, &size_bytes).ok()
             ? size_bytes
             : 0;
}

// Deletes the level-0 tables whose keys are all below `first_kept_key`. It does so by compacting
// them: the compaction filter drops every row.
inline void drop_level_0_tables_below_key(rocksdb::DB& db,
                                          rocksdb::ColumnFamilyHandle& log_column_family,
                                          const std::string& first_kept_key) {
  rocksdb::ColumnFamilyMetaData column_family_metadata;
  db.GetColumnFamilyMetaData(&log_column_family, &column_family_metadata);
  // The names of the table files that hold only compacted log entries.
  std::vector<std::string> obsolete_table_names;
  for (const rocksdb::SstFileMetaData& table : column_family_metadata.levels.front().files) {
    if (table.largestkey < first_kept_key) obsolete_table_names.push_back(table.name);
  }
  rocksdb::CompactionOptions options;
  options.compression = rocksdb::kNoCompression;
  if (!obsolete_table_names.empty())
    db.CompactFiles(options, &log_column_family, obsolete_table_names, 0).PermitUncheckedError();
}

// Frees the disk space of the rows of `log_column_family` below `first_kept_key`. Up to
// `min_compaction_bytes` of such rows may remain. Files that can't be deleted now are left to the
// next call. Disk errors are reported to the RocksDB event listener.
inline void reclaim_log_space(rocksdb::DB& db, rocksdb::ColumnFamilyHandle& log_column_family,
                              const std::string& first_kept_key,
                              std::uint64_t min_compaction_bytes) {
  const rocksdb::Slice end_key(first_kept_key);
  rocksdb::DeleteFilesInRange(&db, &log_column_family, nullptr, &end_key, /*include_end=*/false)
      .PermitUncheckedError();
  if (sst_bytes_below_key(db, log_column_family, first_kept_key) < min_compaction_bytes) return;
  drop_level_0_tables_below_key(db, log_column_family, first_kept_key);
  if (sst_bytes_below_key(db, log_column_family, first_kept_key) < min_compaction_bytes) return;
  // CompactRange is the last resort: it also rewrites live entries, and flushes the memtable.
  rocksdb::CompactRangeOptions options;
  options.exclusive_manual_compaction = false;
  db.CompactRange(options, &log_column_family, nullptr, &end_key).PermitUncheckedError();
}

}  // namespace store_detail

// ---- Databases ----------------------------------------------------------------------------------

// Tracks which Redis databases were emptied, so that compactions can drop their old rows.
class EmptiedDatabaseTracker {
 public:
  // The internal numbers that identify the Redis databases in row keys.
  // FLUSHDB gives a database a new number; its old number is then dead.
  struct DatabaseStorageNumbers {
    std::uint32_t next_number = 0;  // the number that the next FLUSHDB will assign
    std::vector<std::uint32_t> live_numbers = {};
    // The dead numbers that are not below `next_number`. Redis databases 16 and up start with such
    // a high number. When one of them is first emptied, its initial number is added to this list.
    std::vector<std::uint32_t> dead_initial_numbers = {};

    [[nodiscard]] bool is_dead(std::uint32_t number) const {
      if (number >= next_number)
        return std::ranges::find(dead_initial_numbers, number) != dead_initial_numbers.end();
      return std::ranges::find(live_numbers, number) == live_numbers.end();
    }
    // Returns whether FLUSHDB or FLUSHALL has retired any internal database number. Rows stored
    // under such a number are garbage.
    [[nodiscard]] bool has_dead_numbers() const {
      const auto is_below_next_number = [&](std::uint32_t number) { return number < next_number; };
      return std::ranges::count_if(live_numbers, is_below_next_number) != next_number ||
             !dead_initial_numbers.empty();
    }
  };

  // An older state that somebody still reads.
  struct View {
    DatabaseStorageNumbers numbers;
    std::weak_ptr<const OrderedMap> rows;
  };

  [[nodiscard]] static DatabaseStorageNumbers storage_numbers_of(const AppliedState& state) {
    DatabaseStorageNumbers numbers{.next_number = state.next_storage_number};
    state.databases.for_each([&](std::uint32_t database_index, const DatabaseState& database) {
      numbers.live_numbers.push_back(database.storage_number);
      const std::uint32_t initial_number = DatabaseStates::initial_storage_number(database_index);
      if (database_index >= kStandardDatabaseCount && database.storage_number != initial_number &&
          !state.databases.find_by_storage_number(initial_number))
        numbers.dead_initial_numbers.push_back(initial_number);
    });
    return numbers;
  }
  // Records which database numbers are in use in `state`, so that compactions can drop the rows of
  // emptied databases. `state` must be durable.
  void update_from_durable_state(const AppliedState& state) {
    const std::lock_guard lock(mutex_);
    storage_numbers_ = storage_numbers_of(state);
  }
  // Returns the internal database numbers that update_from_durable_state() last recorded.
  [[nodiscard]] DatabaseStorageNumbers storage_numbers() const {
    const std::lock_guard lock(mutex_);
    return storage_numbers_;
  }
  // Makes compactions keep the rows of `view` while it exists, even if their database is emptied later.
  void add_view(View view) {
    const std::lock_guard lock(mutex_);
    views_.push_back(std::move(view));
  }
  [[nodiscard]] std::vector<View> open_views() const {
    const std::lock_guard lock(mutex_);
    std::erase_if(views_, [](const View& view) { return view.rows.expired(); });
    return views_;
  }

 private:
  mutable std::mutex mutex_;
  mutable std::vector<View> views_;
  DatabaseStorageNumbers storage_numbers_;
};

namespace store_detail {

// Returns the database number in `row_key`. Returns nullopt if the row belongs to no database; the
// compaction filter keeps such rows.
[[nodiscard]] inline std::optional<std::uint32_t> storage_number_of_row(std::string_view row_key) {
  // The size of two fields of the row key: the hash slot (2 bytes) and a reserved field (4 bytes).
  constexpr std::size_t kSlotAndReservedFieldBytes = 6;
  const auto read_storage_number_at = [&](std::size_t offset) -> std::optional<std::uint32_t> {
    if (row_key.size() < offset + sizeof(std::uint32_t)) return std::nullopt;
    return static_cast<std::uint32_t>(
        read_big_endian(row_key.substr(offset, sizeof(std::uint32_t))));
  };
  if (row_key.empty()) return std::nullopt;
  switch (row_key.front()) {
    case kValueRowPrefix:
    case kExpiryRowPrefix:
      return 0;
    case kDatabaseValueRowPrefix:
      return read_storage_number_at(1 + kSlotAndReservedFieldBytes);
    case kDatabaseExpiryRowPrefix:
      return read_storage_number_at(1 + sizeof(std::uint64_t) + kSlotAndReservedFieldBytes);
    case collections::kPageRowPrefix:
    case collections::kGarbageMarkerPrefix:
      return read_storage_number_at(1 + sizeof(Slot));
    default:
      return std::nullopt;
  }
}

// A compaction filter that drops the rows of databases that FLUSHDB or FLUSHALL has emptied.
class EmptiedDatabaseFilter final : public rocksdb::CompactionFilter {
 public:
  explicit EmptiedDatabaseFilter(const EmptiedDatabaseTracker& tracker)
      : storage_numbers_(tracker.storage_numbers()), views_(tracker.open_views()) {}
  const char* Name() const override { return "seshat.DeadRows"; }
  Decision FilterV2(int, const rocksdb::Slice& key, ValueType, const rocksdb::Slice&, std::string*,
                    std::string*) const override {
    return FilterBlobByKey(0, key, nullptr, nullptr);
  }
  // Without this function, RocksDB would read each value from its blob file.
  Decision FilterBlobByKey(int, const rocksdb::Slice& key, std::string*,
                           std::string*) const override {
    const std::optional<std::uint32_t> storage_number = storage_number_of_row(key.ToStringView());
    if (!storage_number || !storage_numbers_.is_dead(*storage_number)) return Decision::kKeep;
    std::string value;
    for (const EmptiedDatabaseTracker::View& view : views_) {
      const auto rows = view.numbers.is_dead(*storage_number) ? nullptr : view.rows.lock();
      if (rows && rows->get(key.ToStringView(), value) != Lookup::kAbsent) return Decision::kKeep;
    }
    return Decision::kRemove;
  }

 private:
  // The numbers are read first. A view that opens after that needs none of the dead ones.
  EmptiedDatabaseTracker::DatabaseStorageNumbers storage_numbers_;
  std::vector<EmptiedDatabaseTracker::View> views_;
};

// Returns a factory of compaction filters that drop the rows of emptied databases. The factory
// creates no filter if no database was emptied.
[[nodiscard]] inline std::shared_ptr<rocksdb::CompactionFilterFactory>
emptied_database_filter_factory(std::shared_ptr<const EmptiedDatabaseTracker> tracker) {
  return std::make_shared<CallbackFilterFactory>(
      "seshat.DeadRowsFactory", false, [tracker = std::move(tracker)] {
        return tracker->storage_numbers().has_dead_numbers()
                   ? std::make_unique<EmptiedDatabaseFilter>(*tracker)
                   : nullptr;
      });
}

// ---- Splitting tables ---------------------------------------------------------------------------

// Makes a compaction start a new output table at each key that was passed to set_split_keys().
class SplitKeyPartitionerFactory final : public rocksdb::SstPartitionerFactory {
 public:
  const char* Name() const override { return "seshat.SplitKeys"; }

  // Sets the sorted keys at which the next compaction starts a new output table. Call this function
  // on the thread that runs the compaction.
  void set_split_keys(std::vector<std::string> keys) { split_keys_ = std::move(keys); }

  std::unique_ptr<rocksdb::SstPartitioner> CreatePartitioner(
      const rocksdb::SstPartitioner::Context&) const override {
    return split_keys_.empty() ? nullptr : std::make_unique<SplitKeyPartitioner>(split_keys_);
  }

 private:
  // Makes a compaction start a new SST file at each of the given keys.
  class SplitKeyPartitioner final : public rocksdb::SstPartitioner {
   public:
    explicit SplitKeyPartitioner(const std::vector<std::string>& keys) : split_keys_(keys) {}
    const char* Name() const override { return "seshat.SplitKeys"; }

    rocksdb::PartitionerResult ShouldPartition(
        const rocksdb::PartitionerRequest& request) override {
      const auto next_split_key = std::upper_bound(split_keys_.begin(), split_keys_.end(),
                                                   request.prev_user_key->ToStringView());
      const bool should_split = next_split_key != split_keys_.end() &&
                                *next_split_key <= request.current_user_key->ToStringView();
      return should_split ? rocksdb::kRequired : rocksdb::kNotRequired;
    }
    bool CanDoTrivialMove(const rocksdb::Slice&, const rocksdb::Slice&) override { return false; }

   private:
    const std::vector<std::string>& split_keys_;
  };

  // The sorted keys at which a compaction starts a new SST file.
  std::vector<std::string> split_keys_;
};

}  // namespace store_detail

}  // namespace seshat

#endif  // SESHAT_STORE_COMPACTION_FILTERS_HPP
