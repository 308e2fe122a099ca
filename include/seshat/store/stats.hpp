// SPDX-License-Identifier: Apache-2.0
// seshat/store/stats.hpp - the counters and measurements of a Storage.
//
// Threads: plain data.
#ifndef SESHAT_STORE_STATS_HPP
#define SESHAT_STORE_STATS_HPP

#include <cstdint>

#include "seshat/base/histogram.hpp"

namespace seshat {

// The disk use, memory use and RocksDB counters of a store, measured once a second.
struct StoreMeasurements {
  std::uint64_t rocksdb_size_bytes = 0;  // total size of RocksDB's tables and memtables
  std::uint64_t free_disk_bytes = 0;     // free space of the file system
  std::uint64_t disk_reserve_bytes = 0;  // with less free space, the disk is low
  // Estimated sizes of the state machines' data on disk. `live_bytes` is current data, and
  // `dead_bytes` is deleted or overwritten data.
  std::uint64_t live_bytes = 0;
  std::uint64_t dead_bytes = 0;
  // The memory that each cache and buffer uses.
  std::uint64_t row_cache_bytes = 0;
  std::uint64_t block_cache_bytes = 0;
  std::uint64_t memtable_bytes = 0;
  // The memory used by applied changes that are not in RocksDB yet.
  std::uint64_t write_behind_bytes = 0;
  // Counters of RocksDB
  std::uint64_t compaction_count = 0;
  std::uint64_t write_stall_us = 0;  // how long writes had to wait for compactions
  // Deleted or overwritten rows that scans have stepped over.
  std::uint64_t skipped_dead_row_count = 0;
  std::uint64_t block_cache_hits = 0;
  std::uint64_t block_cache_misses = 0;
};

// All statistics of a store: the periodic measurements, plus counters and timings.
struct StoreStats : StoreMeasurements {
  std::uint64_t oldest_unsynced_write_age_ms = 0;  // age of the oldest write that is not durable
  std::uint64_t log_write_batch_count = 0;         // number of RocksDB batches with Raft log writes
  std::uint64_t wal_sync_count = 0;
  std::uint64_t flushed_row_count = 0;  // number of changed rows written to RocksDB
  // Total pause in applying entries, to let compactions catch up.
  std::uint64_t apply_throttle_delay_us = 0;
  std::uint64_t log_compaction_count = 0;  // number of Raft log compactions
  // How often the disk space of deleted log entries was freed.
  std::uint64_t log_space_reclaim_count = 0;
  std::uint64_t damaged_read_count = 0;  // reads that have found damage
  std::uint64_t read_error_count = 0;  // other errors of reads, including those that were repeated
  std::uint64_t built_snapshot_count = 0;
  std::uint64_t received_snapshot_count = 0;  // counts only complete transfers
  std::uint64_t installed_snapshot_count = 0;
  std::uint64_t last_snapshot_build_duration_ms = 0;
  // How long it took to sync the log, to apply a batch of entries, and to build a snapshot.
  Histogram wal_sync_durations;
  Histogram apply_durations;
  Histogram snapshot_build_durations;
};

}  // namespace seshat

#endif  // SESHAT_STORE_STATS_HPP
