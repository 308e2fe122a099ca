// SPDX-License-Identifier: Apache-2.0
// seshat/store/options.hpp - the options of a store, and how it configures RocksDB.
//
// Each node has one database with at least seven column families. `default` holds the node's
// identity, and the name of each group's current data column family. The others are:
//
//                   system group        first shard       each further group, such as group 2
//   log             system_raft_log     data_raft_log     group_2_log
//   term and vote   system_raft_state   data_raft_state   (also in data_raft_state)
//   applied data    system_data         data_kv           group_2_rows
//
// Installing a snapshot replaces a data column family with a numbered one (store/generation.hpp).
//
// Threads: none inside.
#ifndef SESHAT_STORE_OPTIONS_HPP
#define SESHAT_STORE_OPTIONS_HPP

#include <rocksdb/cache.h>
#include <rocksdb/convenience.h>
#include <rocksdb/db.h>
#include <rocksdb/env.h>
#include <rocksdb/file_system.h>
#include <rocksdb/filter_policy.h>
#include <rocksdb/options.h>
#include <rocksdb/sst_file_manager.h>
#include <rocksdb/statistics.h>
#include <rocksdb/table.h>
#include <rocksdb/version.h>
#include <rocksdb/write_buffer_manager.h>
#if __has_include(<rocksdb/advanced_cache.h>)
#include <rocksdb/advanced_cache.h>  // has the class Cache since RocksDB 8
#endif

#include <algorithm>
#include <array>
#include <cstdarg>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "seshat/cluster/origin.hpp"
#include "seshat/config/open_file_budget.hpp"
#include "seshat/format/records.hpp"
#include "seshat/store/disk_space.hpp"
#include "seshat/store/table_factory.hpp"

namespace seshat {

struct StoreOptions {
  std::string data_dir;  // the node's own data directory; created if absent
  NodeId node_id;
  // Whether to open an existing directory without changing any file. `node_id` is then not checked.
  bool is_read_only = false;
  std::vector<GroupId> groups_to_open;  // groups to open at startup; see Storage::open_groups
  NodeOrigin origin;  // how the node entered its cluster; used only if `data_dir` is new
  // Initial number of shards; used only if `data_dir` is new.
  std::uint32_t initial_shard_count = 0;
  // The memory limit of the whole process; 0 means no limit. The caches shrink when the process
  // exceeds this limit.
  std::size_t memory_limit_bytes = 0;
  std::size_t row_cache_size_bytes = 16u << 20;  // total size of the row caches of all shards
  std::size_t block_cache_size_bytes = 256u << 20;
  std::uint64_t min_free_disk_mb = 512;  // with less free space, disk_low() is true
  // The store's budget of file descriptors. Half is for tables that stay open, and the rest for
  // logs, compactions and snapshots.
  std::size_t max_open_files = 1024;
  // How many threads apply the long batches of several busy shards. With 0, the event loop does.
  std::size_t quick_apply_thread_count = 0;

  // How long applied changes are collected before they are written to RocksDB (store/writer.hpp).
  // After a crash, the unwritten changes are applied again from the Raft log.
  std::uint64_t write_behind_interval_ms = 3000;

  // The memtable size of one column family. All of them together may use 1.5 times as much.
  std::size_t memtable_size_bytes = 64u << 20;
  // If this is larger, the memtable size grows up to it (store/memtable_resizer.hpp).
  std::size_t max_memtable_size_bytes = 0;
  // Memory for applied changes that are not in RocksDB yet, including the batch being written. This
  // memory is divided among the shards.
  std::size_t write_behind_size_bytes = 192u << 20;

  // Up to this data size, compactions are cheap, so the store compacts RocksDB's level 0 before
  // that level is full. Above this size, the store compacts level 0 early only if it slows down
  // reads.
  std::uint64_t eager_compaction_max_bytes = 256u << 20;

  // How many short reads may wait for the disk at the same time.
  std::size_t key_lookup_thread_count = 2;

  // The RocksDB environment. Tests set it to simulate a disk.
  rocksdb::Env* env = nullptr;  // null: the real disk
};

namespace store_detail {

// The column families that every data directory has, as indexes into kColumnFamilyNames.
enum ColumnFamilyIndex : std::size_t {
  kDefaultColumnFamily,
  kSystemLog,
  kSystemRaftState,
  kSystemData,
  kFirstShardLog,
  kShardRaftState,
  kFirstShardData,
};

inline constexpr std::array<const char*, 7> kColumnFamilyNames{
    "default",         "system_raft_log", "system_raft_state", "system_data", "data_raft_log",
    "data_raft_state", "data_kv"};

// The row of the NodeIdentity, in the default column family.
inline constexpr const char* kNodeIdentityKey = "identity";

// Returns whether the column families of `group` exist in every data directory.
[[nodiscard]] inline bool uses_builtin_column_families(GroupId group) {
  return group <= kFirstDataGroup;
}
[[nodiscard]] inline std::string log_column_family_name(GroupId group) {
  if (!uses_builtin_column_families(group)) return "group_" + std::to_string(group.value) + "_log";
  return kColumnFamilyNames[group == kSystemGroup ? kSystemLog : kFirstShardLog];
}
// Returns the name of the group's initial data column family. Installing a snapshot replaces that
// column family with a new one.
[[nodiscard]] inline std::string initial_data_column_family_name(GroupId group) {
  if (!uses_builtin_column_families(group)) return "group_" + std::to_string(group.value) + "_rows";
  return kColumnFamilyNames[group == kSystemGroup ? kSystemData : kFirstShardData];
}

// A logger that discards RocksDB's info log. RocksDB logs some lines while holding a lock that
// readers also take. With a real log file, a stuck disk could therefore block the event loop. Also,
// Debian's RocksDB 7.8.3 fails an assertion if it logs to a full disk. Important errors are still
// returned as a Status.
class NullLogger final : public rocksdb::Logger {
 public:
  using rocksdb::Logger::Logv;
  void Logv(const char*, std::va_list) override {}
};

// The format version of table files. Newer versions of RocksDB default to formats that 7.8 (Debian
// 12) can't read. With version 5, every build can open the data of every other build.
inline constexpr std::uint32_t kTableFormatVersion = 5;

// A value of this size goes into a blob file. Tables then only point to it, so merging them does
// not copy it.
inline constexpr std::size_t kMinBlobBytes = 4096;

// Returns the target size of table files and blob files. Small files keep compactions small, but
// each file needs a descriptor.
[[nodiscard]] inline std::uint64_t target_file_bytes(std::uint64_t data_bytes) {
  return std::clamp<std::uint64_t>(data_bytes / 128, 8 << 20, 64 << 20);
}

// Calls `open` with the output parameter that DB::Open expects: a unique_ptr<DB>* since RocksDB 10,
// a DB** before. Stores the opened database in `db`.
template <class Open>
[[nodiscard]] rocksdb::Status open_db_into_unique_ptr(std::unique_ptr<rocksdb::DB>& db, Open open) {
#if ROCKSDB_MAJOR >= 10
  return open(&db);
#else
  rocksdb::DB* raw_db = nullptr;
  rocksdb::Status status = open(&raw_db);
  db.reset(raw_db);
  return status;
#endif
}

// Returns LZ4 if this build of RocksDB supports it, or else no compression. Every build can read
// uncompressed data.
[[nodiscard]] inline rocksdb::CompressionType preferred_compression() {
  const auto supported_compressions = rocksdb::GetSupportedCompressions();
  const bool has_lz4 = std::find(supported_compressions.begin(), supported_compressions.end(),
                                 rocksdb::kLZ4Compression) != supported_compressions.end();
  return has_lz4 ? rocksdb::kLZ4Compression : rocksdb::kNoCompression;
}

// With less free disk space than this, RocksDB's preallocation of files (fallocate) is disabled.
// RocksDB preallocates slightly more than a write buffer for each new WAL, which could fill a
// nearly full disk. The free space is checked once at startup; min_free_disk_mb covers disks that
// fill up later.
inline constexpr std::uint64_t kFallocateMinFreeDiskBytes = 512u << 20;

inline constexpr std::int64_t kFileDeletionBytesPerSecond = 100 << 20;

// Returns a file manager that deletes large files gradually. A file system mounted with "discard"
// blocks all writes while it frees space: deleting 40 MB at once delayed every sync by 30 ms.
[[nodiscard]] inline std::shared_ptr<rocksdb::SstFileManager> make_throttled_file_manager(
    rocksdb::Env& env) {
  constexpr std::uint64_t kFileDeletionChunkBytes = 1 << 20;
  // RocksDB ignores the deletion rate limit if the ratio of obsolete files to live data exceeds
  // this value. A huge value prevents that.
  constexpr double kUnlimitedTrashRatio = 1e9;
  return std::shared_ptr<rocksdb::SstFileManager>(rocksdb::NewSstFileManager(
      &env, std::make_shared<NullLogger>(), "", kFileDeletionBytesPerSecond, true, nullptr,
      kUnlimitedTrashRatio, kFileDeletionChunkBytes));
}

// Sets the rate of file deletion. Normally the rate is limited. The limit is lifted while disk
// space is short or many files wait for deletion. Call this function regularly.
inline void adjust_file_deletion_rate(rocksdb::SstFileManager& file_manager,
                                      const DiskSpace& disk_space) {
  const std::uint64_t max_pending_deletion_bytes =
      std::min<std::uint64_t>(1 << 30, disk_space.free_bytes() / 8);
  const bool should_lift_rate_limit = disk_space.is_below_twice_reserve() ||
                                      file_manager.GetTotalTrashSize() > max_pending_deletion_bytes;
  file_manager.SetDeleteRateBytesPerSecond(should_lift_rate_limit ? 0
                                                                  : kFileDeletionBytesPerSecond);
}

// Returns the limit of all memtables together: 96 MB for memtables of 64 MB.
[[nodiscard]] inline std::size_t max_total_memtable_bytes(std::size_t memtable_bytes) {
  return memtable_bytes + memtable_bytes / 2;
}

// Returns the limit of the WAL (about 48 MB for memtables of 64 MB), which bounds disk space and
// recovery time. At the limit, RocksDB flushes the memtables, which slows down syncs. The limit
// varies with the node id. Otherwise all nodes would flush at the same time, and commits would be
// delayed.
[[nodiscard]] inline std::uint64_t max_wal_bytes(std::size_t memtable_bytes, NodeId node) {
  return memtable_bytes / 4 * 3 - node.value % 3 * (memtable_bytes / 16);
}

[[nodiscard]] inline rocksdb::DBOptions make_db_options(const StoreOptions& options) {
  rocksdb::DBOptions db_options;
  if (options.env != nullptr) db_options.env = options.env;
  std::uint64_t free_bytes = 0;
  const bool is_free_space_known = db_options.env->GetFreeSpace(options.data_dir, &free_bytes).ok();
  db_options.allow_fallocate = !is_free_space_known || free_bytes >= kFallocateMinFreeDiskBytes;
  // Stop WAL recovery at the first damaged record. SyncedSequenceFile (store/wal.hpp) detects
  // whether that loses synced data.
  db_options.wal_recovery_mode = rocksdb::WALRecoveryMode::kPointInTimeRecovery;
  // Flush the recovered data before the database opens, because Raft assumes that everything it
  // reads at startup is durable.
  db_options.avoid_flush_during_recovery = false;

  db_options.write_buffer_manager = std::make_shared<rocksdb::WriteBufferManager>(
      max_total_memtable_bytes(options.memtable_size_bytes));
  db_options.max_total_wal_size = max_wal_bytes(options.memtable_size_bytes, options.node_id);
  // A flush, a compaction, and one more if compactions fall behind.
  db_options.max_background_jobs = 3;
  // Let Raft log writes proceed while WriteBehindFlusher writes a large batch. The cost is that a
  // RocksDB snapshot may contain only part of that batch. A RocksDB checkpoint never contains a
  // partial batch, because it waits for running writes.
  db_options.unordered_write = true;
  db_options.max_manifest_file_size = 16 << 20;  // by default, the manifest would grow to 1 GB
  db_options.compaction_readahead_size = 256 << 10;
  // Write table files to disk gradually, so that their final fsync does not delay WAL syncs.
  db_options.bytes_per_sync = 1 << 20;
  // Limit the number of open table files, so that writes do not run out of file descriptors. Each
  // partition of RocksDB's table cache keeps a file open, so use only one partition if the limit is
  // low.
  db_options.max_open_files = static_cast<int>(options.max_open_files / 2);
  db_options.table_cache_numshardbits = db_options.max_open_files >= 256 ? 4 : 0;
  // Obsolete files are deleted in the background, not by a reading thread.
  db_options.avoid_unnecessary_blocking_io = true;

  // Never resume after a failed write, flush or sync, because the node shuts down. By default,
  // RocksDB would resume after "no space left".
  db_options.max_bgerror_resume_count = 0;
  db_options.paranoid_checks = true;

  db_options.listeners.push_back(std::make_shared<FlushDetector>());
  db_options.info_log = std::make_shared<NullLogger>();
  db_options.sst_file_manager = make_throttled_file_manager(*db_options.env);
  db_options.statistics = rocksdb::CreateDBStatistics();
  db_options.statistics->set_stats_level(rocksdb::StatsLevel::kExceptHistogramOrTimers);
  db_options.stats_dump_period_sec = 0;
  db_options.stats_persist_period_sec = 0;
  return db_options;
}

// Creates the block cache. Filters and indexes get priority, and may fill most of the cache. Data
// blocks matter less, because a lookup needs several filters but only one data block. Also, hot
// rows are already in the row cache.
[[nodiscard]] inline std::shared_ptr<rocksdb::Cache> make_block_cache(const StoreOptions& options) {
  rocksdb::LRUCacheOptions cache_options;
  cache_options.capacity = options.block_cache_size_bytes;
  cache_options.high_pri_pool_ratio = 0.9;
  return rocksdb::NewLRUCache(cache_options);
}

[[nodiscard]] inline rocksdb::ColumnFamilyOptions make_column_family_options(
    ColumnFamilyIndex column_family, const StoreOptions& options,
    const std::shared_ptr<rocksdb::Cache>& block_cache) {
  rocksdb::ColumnFamilyOptions column_family_options;
  column_family_options.write_buffer_size = options.memtable_size_bytes;
  column_family_options.max_write_buffer_number = 3;
  column_family_options.target_file_size_base = 64u << 20;
  column_family_options.compaction_style = rocksdb::kCompactionStyleLevel;
  column_family_options.level_compaction_dynamic_level_bytes = true;
  column_family_options.compression = preferred_compression();

  rocksdb::BlockBasedTableOptions table_options;
  table_options.format_version = kTableFormatVersion;
  table_options.block_cache = block_cache;
  // Index and filter blocks are part of the cache, so memory stays limited as the data grows.
  table_options.cache_index_and_filter_blocks = true;
  table_options.cache_index_and_filter_blocks_with_high_priority = true;
  table_options.pin_l0_filter_and_index_blocks_in_cache = true;
  if (column_family == kFirstShardData) {
    // StoreCompactor runs the compactions, not RocksDB.
    column_family_options.disable_auto_compactions = true;
    // Level 0 is rewritten soon, so compressing it does not pay.
    column_family_options.compression_per_level = {rocksdb::kNoCompression,
                                                   column_family_options.compression};
    // StoreDatabase::enable_blob_files() turns blob files on.
    column_family_options.min_blob_size = kMinBlobBytes;
    column_family_options.blob_compression_type = column_family_options.compression;
    // A Bloom filter speeds up lookups of absent keys: a SET checks whether its key exists.
    table_options.filter_policy.reset(rocksdb::NewBloomFilterPolicy(10));
    table_options.whole_key_filtering = true;
    // Partition indexes and filters, so that a small block cache can keep the partitions in use. An
    // unpartitioned index or filter takes several MB, which is more than one shard of RocksDB's
    // block cache can hold. Only level 0 has whole filters (store/table_factory.hpp).
    table_options.index_type = rocksdb::BlockBasedTableOptions::kTwoLevelIndexSearch;
    // Pin every whole filter. RocksDB would not if its table is larger than today's memtables, as after
    // a restore, and each lookup might then read it again.
    table_options.metadata_cache_options.unpartitioned_pinning = rocksdb::PinningTier::kAll;
    // Use prefix compression in the index, so that more of the index fits into the block cache.
    table_options.index_block_restart_interval = 8;
    // Keep the memtable's Bloom filter small, because writes wait while RocksDB zeroes the filter
    // of each new memtable. This ratio gives about 8 bits per 100-byte row.
    column_family_options.memtable_prefix_bloom_size_ratio = 0.01;
    column_family_options.memtable_whole_key_filtering = true;
    column_family_options.table_factory =
        std::make_shared<FilterChoosingTableFactory>(table_options);
  } else {
    column_family_options.table_factory.reset(rocksdb::NewBlockBasedTableFactory(table_options));
  }
  return column_family_options;
}

// Returns the options for the log or data column family of any shard except the first. Its
// memtables allocate memory in small blocks. Large blocks would waste the memory budget that all
// column families share, because RocksDB counts even a nearly empty block in full.
[[nodiscard]] inline rocksdb::ColumnFamilyOptions extra_shard_column_family_options(
    ColumnFamilyIndex column_family, StoreOptions options,
    const std::shared_ptr<rocksdb::Cache>& block_cache) {
  options.memtable_size_bytes /= 4;
  rocksdb::ColumnFamilyOptions column_family_options =
      make_column_family_options(column_family, options, block_cache);
  column_family_options.arena_block_size = 64 << 10;
  return column_family_options;
}

// Returns the store options for a server that runs with `config`.
inline StoreOptions store_options_from_config(const Config& config) {
  StoreOptions options;
  options.data_dir = config.node.data_dir;
  options.node_id = NodeId{config.node.id};
  options.groups_to_open = {kSystemGroup, kFirstDataGroup};
  options.origin = origin_from_settings(make_bootstrap_settings(config));
  options.initial_shard_count = make_bootstrap_settings(config).shards;
  options.memory_limit_bytes = config.storage.memory_mb << 20;
  const MemoryBudget budget = memory_budget(config.storage.memory_mb);
  options.row_cache_size_bytes = budget.row_cache_mb << 20;
  options.block_cache_size_bytes = budget.block_cache_mb << 20;
  options.memtable_size_bytes = (budget.write_buffers_mb << 20) / 3 * 2;
  options.max_memtable_size_bytes = (budget.max_write_buffers_mb << 20) / 3 * 2;
  options.write_behind_size_bytes = budget.write_behind_mb << 20;
  options.key_lookup_thread_count =
      reader_thread_count(config.storage.memory_mb, config.limits.max_value_size_bytes);
  options.max_open_files = open_file_budget(config).store_files;
  options.quick_apply_thread_count =
      config.node.parallel_apply && config.node.threads > 1 ? config.node.threads : 0;
  options.min_free_disk_mb = config.limits.min_free_disk_mb;
  return options;
}

// A file system wrapper that refuses to create RocksDB's OPTIONS files; see
// install_options_file_blocker().
class OptionsFileBlocker final : public rocksdb::FileSystemWrapper {
 public:
  using FileSystemWrapper::FileSystemWrapper;
  const char* Name() const override { return "seshat.NoOptionsFile"; }
  rocksdb::IOStatus NewWritableFile(const std::string& path, const rocksdb::FileOptions& options,
                                    std::unique_ptr<rocksdb::FSWritableFile>* result,
                                    rocksdb::IODebugContext* debug) override {
    if (path.substr(path.rfind('/') + 1).starts_with("OPTIONS-"))
      return rocksdb::IOStatus::NotSupported("Seshat needs no options file");
    return FileSystemWrapper::NewWritableFile(path, options, result, debug);
  }
};

// Replaces `options.env` by an Env that keeps RocksDB from writing its OPTIONS file. Returns the
// new Env, which must outlive the database. Seshat never reads the OPTIONS file, and writing it is
// costly: RocksDB blocks all writes to rewrite the file whenever a column family is created or
// dropped. With RocksDB 10 and later, which need the file, this function does nothing and returns
// null.
[[nodiscard]] inline std::unique_ptr<rocksdb::Env> install_options_file_blocker(
    [[maybe_unused]] rocksdb::DBOptions& options) {
  std::unique_ptr<rocksdb::Env> env;
#if ROCKSDB_MAJOR < 10
  env =
      rocksdb::NewCompositeEnv(std::make_shared<OptionsFileBlocker>(options.env->GetFileSystem()));
  options.env = env.get();
  options.fail_if_options_file_error = false;
#endif
  return env;
}

}  // namespace store_detail

}  // namespace seshat

#endif  // SESHAT_STORE_OPTIONS_HPP
