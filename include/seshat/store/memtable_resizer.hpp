// SPDX-License-Identifier: Apache-2.0
// seshat/store/memtable_resizer.hpp - lets the memtables and the WAL grow with the data, the memory
// and the disk.
//
// With large memtables, fewer log entries reach a table, and fewer merges are needed. But a restart
// after a crash reads the whole WAL, and a flush needs room for the memtables. So they stay small
// while there is little data, and shrink again before the disk is full.
//
// Threads: one. adapt() blocks on the disk.
#ifndef SESHAT_STORE_MEMTABLE_RESIZER_HPP
#define SESHAT_STORE_MEMTABLE_RESIZER_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <string>

#include "seshat/store/database.hpp"
#include "seshat/store/group.hpp"

namespace seshat {

// Resizes RocksDB's memtables and its WAL.
class MemtableResizer {
 public:
  MemtableResizer(StoreDatabase& database, const StoreGroups& groups)
      : database_(database), groups_(groups) {}

  // Returns the size of one memtable. `spare_bytes` is the free disk space above the reserve. The
  // size stays at `current_bytes` if it would change only a little.
  [[nodiscard]] static std::size_t choose_size(const StoreOptions& options,
                                               std::size_t current_bytes, std::uint64_t data_bytes,
                                               std::uint64_t spare_bytes) {
    const std::size_t min_bytes = options.memtable_size_bytes;
    const std::size_t max_bytes = std::max(min_bytes, options.max_memtable_size_bytes);
    const std::size_t bytes =
        std::clamp<std::uint64_t>(std::min(data_bytes / 8, spare_bytes / 32), min_bytes, max_bytes);
    const bool is_similar = 4 * std::max(bytes, current_bytes) < 5 * std::min(bytes, current_bytes);
    return is_similar && bytes != min_bytes && bytes != max_bytes ? current_bytes : bytes;
  }

  // Sets the sizes that suit the last measurements. Call it once a second. The next call repeats a
  // change that has failed.
  void adapt() {
    const DiskSpace& disk = database_.disk_space();
    std::uint64_t data_bytes = 0;
    for (const StoreGroup& group : groups_) data_bytes += group.data_size_bytes;
    const std::size_t bytes =
        choose_size(database_.options(), memtable_bytes_, data_bytes,
                    std::max(disk.free_bytes(), disk.reserve_bytes()) - disk.reserve_bytes());
    if (bytes != memtable_bytes_ && database_.set_shared_write_limits(bytes).ok())
      memtable_bytes_ = bytes;
    for (const StoreGroup& group : groups_) {
      if (group.kind != GroupKind::kData) continue;
      const StoreDatabase::GroupColumnFamilies& families = database_.column_families_of(group.id);
      resize(*families.log_column_family, families.log_options.write_buffer_size);
      resize(group.applied_data.current_generation()->column_family(),
             families.data_options.write_buffer_size);
    }
  }

 private:
  void resize(rocksdb::ColumnFamilyHandle& column_family, std::uint64_t initial_bytes) {
    const std::uint64_t bytes =
        initial_bytes * memtable_bytes_ / database_.options().memtable_size_bytes;
    std::uint64_t& current_bytes =
        bytes_by_column_family_.try_emplace(column_family.GetID(), initial_bytes).first->second;
    if (bytes != current_bytes &&
        database_.set_options(column_family, {{"write_buffer_size", std::to_string(bytes)}}).ok())
      current_bytes = bytes;
  }

  StoreDatabase& database_;
  const StoreGroups& groups_;
  std::size_t memtable_bytes_ = database_.options().memtable_size_bytes;
  std::map<std::uint32_t, std::uint64_t> bytes_by_column_family_;
};

}  // namespace seshat

#endif  // SESHAT_STORE_MEMTABLE_RESIZER_HPP
