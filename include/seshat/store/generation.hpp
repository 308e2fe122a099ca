// SPDX-License-Identifier: Apache-2.0
// seshat/store/generation.hpp - which column family contains the current state of a group.
//
// A generation is one version of a group's data, stored in a column family of its own. For example,
// group 1 may use these column families:
//
//   default      has the row "generation:1" = "data_kv.2", which names the current generation;
//                without that row, the first generation is current
//   data_kv      the first generation, already dropped
//   data_kv.2    current
//   data_kv.3    being filled from a snapshot, or left by a crash and dropped at the next start
//
// A snapshot is loaded into a new generation, and a single write to the row in `default` makes that
// generation current. After a crash, either the old or the new state is complete and current.
//
// Threads: any thread may read a DataGeneration or a CurrentGenerationView, even during
//          switch_to_generation(). A dropped generation stays readable while a shared_ptr to it
//          exists.
#ifndef SESHAT_STORE_GENERATION_HPP
#define SESHAT_STORE_GENERATION_HPP

#include <rocksdb/db.h>

#include <cstdint>
#include <memory>
#include <mutex>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/base/text.hpp"
#include "seshat/cluster/state_machine.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/row_keys.hpp"
#include "seshat/store/compaction/filters.hpp"
#include "seshat/store/map.hpp"
#include "seshat/store/options.hpp"
#include "seshat/store/write_buffer.hpp"

namespace seshat {

// One version of a group's data: a column family, with its write-behind buffer and row cache.
class DataGeneration {
 public:
  // Takes ownership of `handle`. The row with the AppliedState is pinned in the row cache, because
  // INFO reads that row and can't wait for the disk.
  DataGeneration(rocksdb::DB& db, rocksdb::ColumnFamilyHandle& handle,
                 std::size_t row_cache_size_bytes, ReadTier nonblocking_read_tier,
                 ReadErrorCallback on_read_error)
      : db_(db),
        column_family_(handle),
        // The expiry index is not cached, because only scans read it.
        row_cache_(row_cache_size_bytes, kAppliedStateRowKey,
                   {kExpiryRowPrefix, kDatabaseExpiryRowPrefix}),
        memory_only_view_(write_behind_buffer_, row_cache_,
                          ColumnFamilyMap(db, handle, ReadTier::kMemory)),
        nonblocking_view_(write_behind_buffer_, row_cache_,
                          ColumnFamilyMap(db, handle, nonblocking_read_tier, on_read_error)),
        blocking_disk_view_(
            write_behind_buffer_, row_cache_,
            ColumnFamilyMap(db, handle, ReadTier::kDisk, std::move(on_read_error))) {}
  DataGeneration(const DataGeneration&) = delete;
  DataGeneration& operator=(const DataGeneration&) = delete;
  ~DataGeneration() { db_.DestroyColumnFamilyHandle(&column_family_).PermitUncheckedError(); }

  [[nodiscard]] rocksdb::ColumnFamilyHandle& column_family() const { return column_family_; }
  // Returns the buffer of applied changes that are not in RocksDB yet.
  [[nodiscard]] WriteBehindBuffer& write_behind_buffer() const { return write_behind_buffer_; }
  [[nodiscard]] RowCache& row_cache() const { return row_cache_; }
  // These return views of the data. memory_only_view() reads only process memory,
  // nonblocking_view() also reads the OS file cache, and blocking_disk_view() also reads the disk.
  // Every view includes the write-behind buffer and the row cache.
  [[nodiscard]] const CachedColumnFamilyMap& memory_only_view() const { return memory_only_view_; }
  [[nodiscard]] const CachedColumnFamilyMap& nonblocking_view() const { return nonblocking_view_; }
  [[nodiscard]] const CachedColumnFamilyMap& blocking_disk_view() const {
    return blocking_disk_view_;
  }
  // Returns only the rows in RocksDB. Every reader uses this map, or reports its errors to it.
  [[nodiscard]] const ColumnFamilyMap& stored_rows() const {
    return blocking_disk_view_.rocksdb_map();
  }

 private:
  rocksdb::DB& db_;
  rocksdb::ColumnFamilyHandle& column_family_;
  mutable WriteBehindBuffer write_behind_buffer_;
  mutable RowCache row_cache_;
  CachedColumnFamilyMap memory_only_view_;
  CachedColumnFamilyMap nonblocking_view_;
  CachedColumnFamilyMap blocking_disk_view_;
};

// A map that reads a group's current data and never waits for the disk. A snapshot may replace the
// data between two calls of get(), but each call reads a single version (generation) of the data.
class CurrentGenerationView final : public OrderedMap {
 public:
  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    return current_generation()->nonblocking_view().get(key, value);
  }
  [[nodiscard]] Lookup get_many(std::span<const std::string> keys,
                                const LookupVisitor& visit) const override {
    constexpr std::size_t kMaxFileCacheLookups = 128;  // this many reads take about a millisecond
    const std::shared_ptr<const DataGeneration> generation = current_generation();
    const bool has_few_keys = keys.size() <= kMaxFileCacheLookups;
    return (has_few_keys ? generation->nonblocking_view() : generation->memory_only_view())
        .get_many(keys, visit);
  }
  // Returns the current generation (version) of the group's data.
  [[nodiscard]] std::shared_ptr<const DataGeneration> current_generation() const {
    const std::lock_guard lock(mutex_);
    return current_generation_;
  }
  // Replaces the group's current data by `next_generation`, and returns the previous data.
  std::shared_ptr<const DataGeneration> switch_to_generation(
      std::shared_ptr<const DataGeneration> next_generation) {
    const std::lock_guard lock(mutex_);
    return std::exchange(current_generation_, std::move(next_generation));
  }

 private:
  mutable std::mutex mutex_;
  std::shared_ptr<const DataGeneration> current_generation_;
};

// Returns a point-in-time view of `generation`, or null if it can't be read. The view omits changes that are still
// in the write-behind buffer. RocksDB keeps overwritten rows while the view exists. Destroying the
// view may delete files, so do that on a thread that may block. Nobody may write to `generation`
// during the call. `emptied_databases` keeps the view's rows after a later FLUSHDB.
[[nodiscard]] inline std::shared_ptr<const OrderedMap> point_in_time_view(
    std::shared_ptr<const DataGeneration> generation, EmptiedDatabaseTracker& emptied_databases) {
  // A map that reads a RocksDB snapshot, and the objects that must stay alive for it.
  struct PointInTimeView {
    std::shared_ptr<const DataGeneration> generation;
    std::shared_ptr<const rocksdb::Snapshot> snapshot;
    ColumnFamilyMap map;
  };
  const ColumnFamilyMap& live_map = generation->stored_rows();
  const Result<AppliedState> state = detail::read_applied_state(live_map, kAppliedStateRowKey);
  if (!state) return nullptr;
  auto snapshot = live_map.take_rocksdb_snapshot();
  const auto view = std::make_shared<const PointInTimeView>(
      PointInTimeView{std::move(generation), snapshot, live_map.view_at_snapshot(*snapshot)});
  std::shared_ptr<const OrderedMap> rows(view, &view->map);
  emptied_databases.add_view({EmptiedDatabaseTracker::storage_numbers_of(*state), rows});
  return rows;
}

namespace store_detail {

// Returns the key of the row that stores the group's AppliedState.
[[nodiscard]] inline std::string_view applied_state_row_key(GroupId group) {
  return group == kSystemGroup ? kSystemAppliedStateKey : kAppliedStateRowKey;
}
// Returns the key of the row that names the group's current data column family.
[[nodiscard]] inline std::string current_generation_row_key(GroupId group) {
  return "generation:" + std::to_string(group.value);
}

// Returns the name of the column family that holds one generation of the group's data. Installing a
// snapshot begins a new generation.
[[nodiscard]] inline std::string data_column_family_name(GroupId group, std::uint64_t generation) {
  const std::string first_generation_name = initial_data_column_family_name(group);
  return generation == 0 ? first_generation_name
                         : first_generation_name + "." + std::to_string(generation);
}

// Returns the generation number in a column family name: 2 for "data_kv.2", and 0 for "data_kv".
// Returns nullopt if `name` is not a data column family of `group`.
[[nodiscard]] inline std::optional<std::uint64_t> parse_generation_number(std::string_view name,
                                                                          GroupId group) {
  const std::string first_generation_name = initial_data_column_family_name(group);
  if (name == first_generation_name) return 0;
  if (!name.starts_with(first_generation_name) || name[first_generation_name.size()] != '.')
    return std::nullopt;
  return parse_number<std::uint64_t>(name.substr(first_generation_name.size() + 1));
}

}  // namespace store_detail

}  // namespace seshat

#endif  // SESHAT_STORE_GENERATION_HPP
