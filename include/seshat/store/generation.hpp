// SPDX-License-Identifier: Apache-2.0
// seshat/store/generation.hpp - which column family contains the current state of a group.
//
//   default      generation:1 = data_kv.2                  the pointer; absent: the first one
//   data_kv      the first generation, already dropped
//   data_kv.2    current
//   data_kv.3    being filled from a snapshot, or left by a crash and dropped at the next start
//
// A snapshot is loaded into a new generation, and a single write moves the pointer. After a crash,
// either the old or the new state is complete and current.
//
// Threads: any thread may read a StoreGeneration or a GenerationMap, even while another one
//          switches. A generation's data exists as long as someone holds it, even if it was
//          dropped.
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
#include "seshat/store/map.hpp"
#include "seshat/store/options.hpp"
#include "seshat/store/write_buffer.hpp"

namespace seshat {

// One version of a group's data: a column family, with its write-behind buffer and row cache.
class StoreGeneration {
 public:
  // Wraps the column family `family` and takes ownership of its handle. The state machine's
  // metadata row (kDataStateKey) is pinned in the row cache, because INFO reads it and can't wait
  // for the disk.
  StoreGeneration(rocksdb::DB& db, rocksdb::ColumnFamilyHandle& family,
                  std::size_t row_cache_size_bytes, ReadFrom nonblocking_read_mode,
                  StoreMap::OnDamage on_damage)
      : db_(db),
        family_(family),
        // The expiry index is not cached, because only scans read it.
        cache_(row_cache_size_bytes, kDataStateKey, {kExpiryPrefix, kNumberedExpiryPrefix}),
        memory_view_(buffer_, cache_, StoreMap(db, family, ReadFrom::kMemory)),
        file_cache_view_(buffer_, cache_, StoreMap(db, family, nonblocking_read_mode, on_damage)),
        disk_view_(buffer_, cache_, StoreMap(db, family, ReadFrom::kDisk, std::move(on_damage))) {}
  StoreGeneration(const StoreGeneration&) = delete;
  StoreGeneration& operator=(const StoreGeneration&) = delete;
  ~StoreGeneration() { db_.DestroyColumnFamilyHandle(&family_).PermitUncheckedError(); }

  [[nodiscard]] rocksdb::ColumnFamilyHandle& family() const { return family_; }
  // Returns the buffer of applied changes that are not in RocksDB yet.
  [[nodiscard]] StoreBuffer& buffer() const { return buffer_; }
  [[nodiscard]] RowCache& cache() const { return cache_; }
  // These return views of the data. in_memory() reads only process memory, cached() also reads the
  // OS file cache, and on_disk() also reads the disk. Every view includes the write-behind buffer
  // and the row cache.
  [[nodiscard]] const BufferedMap& in_memory() const { return memory_view_; }
  [[nodiscard]] const BufferedMap& cached() const { return file_cache_view_; }
  // Returns a view of the rows whose lookups may wait for the disk.
  [[nodiscard]] const BufferedMap& on_disk() const { return disk_view_; }

 private:
  rocksdb::DB& db_;
  rocksdb::ColumnFamilyHandle& family_;
  mutable StoreBuffer buffer_;
  mutable RowCache cache_;
  // Three views of the same data. They differ in where they may read: only memory, also the OS file
  // cache, or also the disk.
  BufferedMap memory_view_;
  BufferedMap file_cache_view_;
  BufferedMap disk_view_;
};

// A map that reads a group's current data and never waits for the disk. A snapshot may replace the
// data between two calls of get(), but each call reads a single version (generation) of it.
class GenerationMap final : public OrderedMap {
 public:
  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    return now()->cached().get(key, value);
  }
  [[nodiscard]] Lookup get_all(std::span<const std::string> keys,
                               const VisitRow& visit) const override {
    constexpr std::size_t kMaxFileCacheKeys = 128;  // this many reads take about a millisecond
    const std::shared_ptr<const StoreGeneration> generation = now();
    const bool has_few_keys = keys.size() <= kMaxFileCacheKeys;
    return (has_few_keys ? generation->cached() : generation->in_memory()).get_all(keys, visit);
  }
  // Returns the current generation (version) of the group's data.
  [[nodiscard]] std::shared_ptr<const StoreGeneration> now() const {
    const std::lock_guard lock(mutex_);
    return generation_;
  }
  // Replaces the group's current data by `next`, and returns the previous data.
  std::shared_ptr<const StoreGeneration> switch_to(std::shared_ptr<const StoreGeneration> next) {
    const std::lock_guard lock(mutex_);
    return std::exchange(generation_, std::move(next));
  }

 private:
  mutable std::mutex mutex_;
  std::shared_ptr<const StoreGeneration> generation_;
};

// Returns a point-in-time view of the data in `generation`, without the changes that are not in
// RocksDB yet; see Store::freeze(). RocksDB keeps overwritten rows while the view exists.
// Destroying the view may delete files, so do that on a thread that may block. `hold` is a token
// from DeadDatabases::hold(); it keeps the rows of Redis databases that are emptied later.
[[nodiscard]] inline std::shared_ptr<const OrderedMap> frozen_map(
    rocksdb::DB& db, std::shared_ptr<const StoreGeneration> generation,
    std::shared_ptr<const void> hold) {
  // A map that reads a RocksDB snapshot, and the objects that must stay alive for it.
  struct FrozenView {
    std::shared_ptr<const void> hold;
    std::shared_ptr<const StoreGeneration> generation;
    std::shared_ptr<const rocksdb::Snapshot> snapshot;
    StoreMap map;
  };
  const StoreMap now(db, generation->family(), ReadFrom::kDisk);
  auto snapshot = now.snapshot();
  const auto frozen = std::make_shared<const FrozenView>(
      FrozenView{std::move(hold), std::move(generation), snapshot, now.at(*snapshot)});
  return {frozen, &frozen->map};
}

namespace store_detail {

// Returns the key of the row that stores the group's MachineState.
[[nodiscard]] inline std::string_view state_key(GroupId group) {
  return group == kSystemGroup ? kSystemStateKey : kDataStateKey;
}
// Returns the key of the row that names the group's current data column family.
[[nodiscard]] inline std::string generation_key(GroupId group) {
  return "generation:" + std::to_string(group.value);
}

// Returns the name of the column family that holds one generation of the group's data. Installing a
// snapshot begins a new generation.
[[nodiscard]] inline std::string generation_name(GroupId group, std::uint64_t generation) {
  const std::string first = rows_family_name(group);
  return generation == 0 ? first : first + "." + std::to_string(generation);
}

// Returns the generation number in a column family name: 2 for "data_kv.2", and 0 for "data_kv".
// Returns nullopt if `name` is not a data column family of `group`.
[[nodiscard]] inline std::optional<std::uint64_t> generation_of(std::string_view name,
                                                                GroupId group) {
  const std::string first = rows_family_name(group);
  if (name == first) return 0;
  if (!name.starts_with(first) || name[first.size()] != '.') return std::nullopt;
  return parse_number<std::uint64_t>(name.substr(first.size() + 1));
}

}  // namespace store_detail

}  // namespace seshat

#endif  // SESHAT_STORE_GENERATION_HPP
