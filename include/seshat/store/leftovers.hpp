// SPDX-License-Identifier: Apache-2.0
// seshat/store/leftovers.hpp - cleans up the files that would pile up with each restart.
//
// At each start, RocksDB begins a new write-ahead log (WAL). It writes the contents of the old WAL
// to tables, one for each column family. So restarts leave two kinds of files behind:
//
//   small tables   The keys of a Raft log only grow, so its tables never overlap. RocksDB moves
//                  such tables to the last level without merging them.
//   empty WALs     RocksDB deletes old WALs only after a flush. A node that has written nothing
//                  never flushes, so its old WALs stay.
//
// The log of a quiet shard also gets small tables while the node runs, so the compactor merges them.
//
// Threads: the one that opens the database, and the compactor. The functions block on the disk.
#ifndef SESHAT_STORE_LEFTOVERS_HPP
#define SESHAT_STORE_LEFTOVERS_HPP

#include <rocksdb/db.h>
#include <rocksdb/env.h>
#include <rocksdb/metadata.h>
#include <rocksdb/options.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "seshat/store/compaction/picker.hpp"

namespace seshat {

// Returns the paths of the empty write-ahead logs of a closed database. The caller should delete
// them only after opening the database.
[[nodiscard]] inline std::vector<std::string> find_empty_wals(rocksdb::Env& env,
                                                              const std::string& rocksdb_path) {
  std::vector<std::string> file_names;
  env.GetChildren(rocksdb_path, &file_names).PermitUncheckedError();
  std::vector<std::string> empty_wal_paths;
  for (const std::string& name : file_names) {
    if (!name.ends_with(".log")) continue;
    const std::string path = std::string(rocksdb_path).append("/").append(name);
    std::uint64_t size_bytes = 0;
    if (env.GetFileSize(path, &size_bytes).ok() && size_bytes == 0) empty_wal_paths.push_back(path);
  }
  return empty_wal_paths;
}

// Returns steps that merge small tables which are next to each other in a level. Each step reads
// less than 2 MB, so it is quick and needs hardly any disk space.
[[nodiscard]] inline std::vector<CompactionStep> pick_small_table_merges(
    rocksdb::DB& db, rocksdb::ColumnFamilyHandle& column_family) {
  constexpr std::uint64_t kSmallTableBytes = 1 << 20;
  constexpr std::size_t kMinTablesToMerge = 4;
  rocksdb::ColumnFamilyMetaData column_family_metadata;
  db.GetColumnFamilyMetaData(&column_family, &column_family_metadata);
  std::vector<CompactionStep> steps;
  for (const rocksdb::LevelMetaData& level : column_family_metadata.levels) {
    if (level.level == 0) continue;  // RocksDB itself limits the number of level-0 tables
    steps.push_back({.output_level = level.level});
    for (const rocksdb::SstFileMetaData& table : level.files) {
      if (table.size < kSmallTableBytes) steps.back().add_input_tables({&table, 1});
      if (std::max(table.size, steps.back().input_bytes) >= kSmallTableBytes)
        steps.push_back({.output_level = level.level});
    }
  }
  std::erase_if(steps, [](const CompactionStep& step) {
    return step.input_table_names.size() < kMinTablesToMerge;
  });
  return steps;
}

// Runs those steps at a node's start. Tables that RocksDB is compacting right now stay as they are.
inline void merge_small_tables(rocksdb::DB& db, rocksdb::ColumnFamilyHandle& column_family) {
  rocksdb::CompactionOptions options;
  options.compression = rocksdb::kDisableCompressionOption;  // use the column family's setting
  for (const CompactionStep& step : pick_small_table_merges(db, column_family)) {
    db.CompactFiles(options, &column_family, step.input_table_names, step.output_level)
        .PermitUncheckedError();
  }
}

}  // namespace seshat

#endif  // SESHAT_STORE_LEFTOVERS_HPP
