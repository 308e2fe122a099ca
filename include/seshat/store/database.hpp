// SPDX-License-Identifier: Apache-2.0
// seshat/store/database.hpp - opens a node's RocksDB, and checks that it belongs to this node and
// that no data is missing.
//
//   lock the directory ──> read the SyncedSequenceFile ──> check the WAL ──> open RocksDB
//     ──> drop orphaned data column families ──> load the identity ──> clean up leftover files
//
// The WAL (write-ahead log) is checked read-only. If that check finds lost data, or if the data is
// too old (store/old_data.hpp), open() returns an Error and leaves the database's files unchanged.
//
// Threads: one owner calls open() and the destructor. In between, any thread may use RocksDB. Only
//          one thread at a time may use create_column_families() or synced_sequence_file().
#ifndef SESHAT_STORE_DATABASE_HPP
#define SESHAT_STORE_DATABASE_HPP

#include <rocksdb/cache.h>
#include <rocksdb/db.h>
#include <rocksdb/iterator.h>
#include <rocksdb/listener.h>
#include <rocksdb/options.h>
#include <rocksdb/sst_file_manager.h>
#include <rocksdb/statistics.h>
#include <rocksdb/write_batch.h>
#include <rocksdb/write_buffer_manager.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <cstdint>
#include <functional>
#include <initializer_list>
#include <iterator>
#include <memory>
#include <mutex>
#include <optional>
#include <shared_mutex>
#include <string>
#include <utility>
#include <vector>

#include "seshat/base/random.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/releases.hpp"
#include "seshat/store/compaction/dead_bytes.hpp"
#include "seshat/store/compaction/filters.hpp"
#include "seshat/store/compaction/picker.hpp"
#include "seshat/store/damage.hpp"
#include "seshat/store/data_dir.hpp"
#include "seshat/store/disk_space.hpp"
#include "seshat/store/file_cache.hpp"
#include "seshat/store/generation.hpp"
#include "seshat/store/leftovers.hpp"
#include "seshat/store/old_data.hpp"
#include "seshat/store/options.hpp"
#include "seshat/store/storage.hpp"
#include "seshat/store/wal.hpp"

namespace seshat {

// Opens and owns a node's RocksDB instance and its column families.
class StoreDatabase {
 public:
  static constexpr const char* kNodeIdentityKey = store_detail::kNodeIdentityKey;
  // The column families that belong to no single group.
  static constexpr std::array<store_detail::ColumnFamilyIndex, 3> kSharedColumnFamilies{
      store_detail::kDefaultColumnFamily, store_detail::kSystemRaftState,
      store_detail::kShardRaftState};

  // The column families of one Raft group, with their options and compaction filter inputs.
  struct GroupColumnFamilies {
    rocksdb::ColumnFamilyHandle* log_column_family = nullptr;
    // Holds the state machine's data. Null after take_data_column_family().
    rocksdb::ColumnFamilyHandle* data_column_family = nullptr;
    rocksdb::ColumnFamilyOptions log_options;
    rocksdb::ColumnFamilyOptions data_options;
    // The next two members tell the compaction filters which log rows and data rows to drop. Any
    // thread may use these members.
    std::shared_ptr<LogLowWatermark> log_low_watermark = std::make_shared<LogLowWatermark>();
    std::shared_ptr<EmptiedDatabaseTracker> emptied_database_tracker =
        std::make_shared<EmptiedDatabaseTracker>();
  };

  // A callback for errors in RocksDB's background threads (flush, compaction).
  using BackgroundErrorCallback = std::function<void(const std::string&)>;
  // A callback for damage that an optional compaction of RocksDB has met. The database stays writable.
  using DamageCallback = std::function<void(GroupId, const rocksdb::Status&)>;

  // `on_read_retry` is called when the disk has failed a read, which is then repeated.
  explicit StoreDatabase(StoreOptions options, ReadErrorCallback on_read_retry = {})
      : options_(std::move(options)) {
    if (options_.env == nullptr)
      real_disk_env_ = env_with_nonblocking_reads(std::move(on_read_retry));
    if (options_.env == nullptr) options_.env = real_disk_env_.get();
    block_cache_ = store_detail::make_block_cache(options_);
  }
  StoreDatabase(const StoreDatabase&) = delete;
  StoreDatabase& operator=(const StoreDatabase&) = delete;
  ~StoreDatabase() { close(); }

  // Opens the data directory and RocksDB, and loads or creates the node's identity.
  [[nodiscard]] Result<void> open(BackgroundErrorCallback on_background_error,
                                  DamageCallback on_damage = {});
  // Closes RocksDB and stops its threads. Nothing from this object may be used afterwards.
  void close();

  [[nodiscard]] const StoreOptions& options() const { return options_; }
  [[nodiscard]] rocksdb::Cache& block_cache() const { return *block_cache_; }
  // Returns the data directory: as configured before open(), and as an absolute path afterwards.
  [[nodiscard]] const std::string& path() const {
    return data_dir_ ? data_dir_->path() : options_.data_dir;
  }
  // Returns which storage layers a lookup may read if it must not wait for the disk.
  [[nodiscard]] ReadTier nonblocking_read_tier() const {
    return real_disk_env_ != nullptr ? ReadTier::kFileCache : ReadTier::kMemory;
  }
  [[nodiscard]] const DataDir& data_dir() const { return *data_dir_; }
  [[nodiscard]] bool is_open() const { return db_ != nullptr; }
  [[nodiscard]] rocksdb::DB& db() const { return *db_; }
  // Returns the file that records how much of RocksDB's WAL was synced.
  [[nodiscard]] SyncedSequenceFile& synced_sequence_file() { return *synced_sequence_file_; }
  [[nodiscard]] DiskSpace& disk_space() const { return *disk_space_; }
  // Returns one of RocksDB's counters.
  [[nodiscard]] std::uint64_t rocksdb_counter(rocksdb::Tickers counter) const {
    return db_options_.statistics->getTickerCount(counter);
  }
  [[nodiscard]] const NodeIdentity& identity() const { return identity_; }
  // Replaces the node's identity, and blocks until that is durable.
  [[nodiscard]] Result<void> persist_identity(NodeIdentity identity) {
    identity_ = std::move(identity);
    return write_identity();
  }
  // Returns the number of shards among which the memory budgets are divided.
  [[nodiscard]] std::size_t shard_count() const { return shard_count_; }
  void set_shard_count(std::size_t shard_count) { shard_count_ = shard_count; }
  // Returns whether the database has the column families of `group`.
  [[nodiscard]] bool has_column_families(GroupId group) const {
    return (present_groups_mask_ >> group.value & 1) != 0;
  }
  [[nodiscard]] const GroupColumnFamilies& column_families_of(GroupId group) const {
    return *column_families_by_group_.at(group.value);
  }
  // Creates the column families of `missing_groups`. Blocks on the disk. Only one thread may call
  // it at a time.
  [[nodiscard]] Result<void> create_column_families(const std::vector<GroupId>& missing_groups);
  // Returns the handle of `column_family`, which must be listed in kSharedColumnFamilies.
  [[nodiscard]] rocksdb::ColumnFamilyHandle& shared_column_family(
      store_detail::ColumnFamilyIndex column_family) const {
    return *shared_column_families_[column_family];
  }
  // Returns the column families that hold no state machine data. Installing a snapshot never
  // replaces them.
  [[nodiscard]] std::vector<rocksdb::ColumnFamilyHandle*> non_data_column_families() const {
    std::vector<rocksdb::ColumnFamilyHandle*> column_families;
    column_families.reserve(kSharedColumnFamilies.size() + column_families_by_group_.size());
    for (const store_detail::ColumnFamilyIndex column_family : kSharedColumnFamilies)
      column_families.push_back(shared_column_families_[column_family]);
    for (const auto& [id, group_column_families] : list_column_families_by_group())
      column_families.push_back(group_column_families.log_column_family);
    return column_families;
  }
  // Returns the total size of the files and memtables of `column_family`.
  [[nodiscard]] std::uint64_t column_family_size_bytes(
      rocksdb::ColumnFamilyHandle& column_family) const;
  // Fills `measurements` with RocksDB's statistics and the total size of `column_families`. Call
  // this function regularly, because it also speeds up the deletion of obsolete files while disk
  // space is short.
  void collect_measurements(const std::vector<rocksdb::ColumnFamilyHandle*>& column_families,
                            StoreMeasurements& measurements) const;
  // Returns the column family with the current data of `group`, and passes its ownership to the
  // caller. Call this function once for each group, and destroy the handle before the database.
  [[nodiscard]] rocksdb::ColumnFamilyHandle* take_data_column_family(GroupId group) {
    return std::exchange(column_families_by_group_.at(group.value)->data_column_family, nullptr);
  }
  // Creates an empty column family that can later replace the current data of `group` (a new
  // generation). Blocks on the disk. Any thread may call it.
  [[nodiscard]] Result<rocksdb::ColumnFamilyHandle*> create_data_column_family(GroupId group);
  // Writes `batch` to RocksDB. Any thread may call this function. The write waits while a column
  // family is being created or dropped. Without that wait, there would be a data race: in
  // unordered_write mode, RocksDB looks up column families without a lock.
  [[nodiscard]] rocksdb::Status write(const rocksdb::WriteOptions& options,
                                      rocksdb::WriteBatch& batch) {
    disk_space_->record_bytes_written(batch.GetDataSize());
    const std::shared_lock lock(column_families_mutex_);
    return db_->Write(options, &batch);
  }
  // Returns whether a batch of `batch_bytes` would push the memtables far beyond their budget.
  // RocksDB does not prevent that, because a memtable accepts a batch of any size.
  [[nodiscard]] bool would_overfill_memtables(std::size_t batch_bytes) const {
    const rocksdb::WriteBufferManager& buffer_manager = *db_options_.write_buffer_manager;
    const bool is_large_batch = batch_bytes > buffer_manager.buffer_size() / 2;
    return is_large_batch &&
           buffer_manager.memory_usage() + batch_bytes > 2 * buffer_manager.buffer_size();
  }
  // Makes RocksDB write large values to blob files of at most about `file_bytes`, until the
  // database is closed. Blocks on the disk. Any thread may call it.
  [[nodiscard]] rocksdb::Status enable_blob_files(rocksdb::ColumnFamilyHandle& column_family,
                                                  std::uint64_t file_bytes) {
    return set_options(column_family, {{"enable_blob_files", "true"},
                                       {"blob_file_size", std::to_string(file_bytes)}});
  }
  // Sets the limits of the WAL and of all memtables to suit memtables of this size. Writes wait for
  // the call, because RocksDB may begin a new WAL without waiting for unordered writes.
  [[nodiscard]] rocksdb::Status set_shared_write_limits(std::size_t memtable_bytes) {
    const std::unique_lock lock(column_families_mutex_);
    db_options_.write_buffer_manager->SetBufferSize(
        store_detail::max_total_memtable_bytes(memtable_bytes));
    return db_->SetDBOptions({{"max_total_wal_size", std::to_string(store_detail::max_wal_bytes(
                                                         memtable_bytes, options_.node_id))}});
  }
  // Changes RocksDB's options of a column family. Blocks on the disk. Any thread may call it.
  [[nodiscard]] rocksdb::Status set_options(
      rocksdb::ColumnFamilyHandle& column_family,
      std::initializer_list<std::pair<const std::string, std::string>> options) {
    const std::lock_guard options_lock(options_mutex_);
    const std::shared_lock lock(column_families_mutex_);
    return db_->SetOptions(&column_family, options);
  }
  // Runs one compaction step on the calling thread. Only one thread may call it at a time. If the
  // step meets damage, it fails, and the database stays writable.
  [[nodiscard]] rocksdb::Status run_compaction_step(rocksdb::ColumnFamilyHandle& column_family,
                                                    const CompactionStep& step,
                                                    std::uint64_t target_table_bytes) {
    rocksdb::CompactionOptions options;
    options.compression = store_detail::preferred_compression();
    options.output_file_size_limit = target_table_bytes;
    partitioner_factory_->set_split_keys(step.split_keys);
    disk_space_->set_compaction_input_bytes(step.input_bytes);
    store_detail::adjust_file_deletion_rate(*db_options_.sst_file_manager, *disk_space_);
    rocksdb::Status status;
    if (step.moved_blob_file_fraction != 0) {
      status = set_options(column_family, {{"enable_blob_files", "true"},
                                           {"blob_file_size", std::to_string(target_table_bytes)},
                                           {"enable_blob_garbage_collection", "true"},
                                           {"blob_garbage_collection_age_cutoff",
                                            std::to_string(step.moved_blob_file_fraction)}});
    }
    is_in_compaction_step_ = true;
    if (status.ok())
      status =
          db_->CompactFiles(options, &column_family, step.input_table_names, step.output_level);
    is_in_compaction_step_ = false;
    if (step.moved_blob_file_fraction != 0)
      set_options(column_family, {{"enable_blob_garbage_collection", "false"}})
          .PermitUncheckedError();
    disk_space_->set_compaction_input_bytes(0);
    ++compaction_step_count_;
    return status;
  }
  // Flushes the memtables of `column_families` and waits for the flush. Returns false, without
  // flushing, if the flush could fill the disk. Errors go to the BackgroundErrorCallback. Any
  // thread may call this function.
  bool try_flush_memtables(const std::vector<rocksdb::ColumnFamilyHandle*>& column_families) {
    if (disk_space_->free_bytes() / 2 <= db_options_.write_buffer_manager->memory_usage())
      return false;
    db_->Flush(rocksdb::FlushOptions(), column_families).PermitUncheckedError();
    return true;
  }
  // Drops a column family, and ignores any error.
  void drop_column_family(rocksdb::ColumnFamilyHandle& column_family) {
    const std::unique_lock lock(column_families_mutex_);
    db_->DropColumnFamily(&column_family).PermitUncheckedError();
  }
  // Returns true if no group has a log, a vote or applied entries. Call this function before
  // take_data_column_family().
  [[nodiscard]] bool has_no_group_data() const;

  // Returns the error "<data directory> can't be used: <why>".
  [[nodiscard]] Error unusable_data_dir_error(const std::string& why) const {
    return Error{path() + " can't be used: " + why};
  }
  // Marks the data directory as unusable. Returns `why`, followed by advice for the operator.
  [[nodiscard]] std::string mark_data_dir_unusable(const std::string& why) {
    const std::string message = why + ". " + node_rebuild_instructions(path());
    const Result<void> marker_written = data_dir().mark_unusable(message);
    return marker_written ? message
                          : message + ". Do not start it before: " + marker_written.error().text;
  }
  // Returns instructions for the operator on how to replace the unusable data directory `path`.
  [[nodiscard]] static std::string node_rebuild_instructions(const std::string& path) {
    return "Move " + path +
           " away, remove the node from its cluster (seshat leave and its id), start it with an "
           "empty directory, and let it join again (seshat join): it copies everything from its "
           "peers";
  }

 private:
  // Handles RocksDB's background events: reports errors and tracks compactions.
  class BackgroundEventListener final : public rocksdb::EventListener {
   public:
    BackgroundEventListener(BackgroundErrorCallback on_background_error, DamageCallback on_damage,
                            DiskSpace& disk_space)
        : on_background_error_(std::move(on_background_error)),
          on_damage_(std::move(on_damage)),
          disk_space_(disk_space) {}
    void OnBackgroundError(rocksdb::BackgroundErrorReason reason, rocksdb::Status* error) override {
      // If any other compaction kept failing, RocksDB would stop all writes. So the node must end.
      if (reason == rocksdb::BackgroundErrorReason::kCompaction &&
          (is_in_compaction_step_ || is_compaction_optional_) && is_damage(*error)) {
        *error = rocksdb::Status::OK();
        return;
      }
      // Ignore follow-up errors: the thread that hit the original error reports it.
      if (error->ToString().find("previous error") != std::string::npos) return;
      on_background_error_("the database could not write: " + error->ToString());
    }
    // Disables RocksDB's automatic error recovery, so that a failed operation is never retried.
    void OnErrorRecoveryBegin(rocksdb::BackgroundErrorReason, rocksdb::Status,
                              bool* auto_recovery) override {
      *auto_recovery = false;
    }
    // Lowers the priority of the compacting thread, because no client waits for a compaction.
    void OnCompactionBegin(rocksdb::DB*, const rocksdb::CompactionJobInfo& job) override {
      lower_thread_priority();
      // RocksDB rewrites its oldest tables when a read has released its snapshot.
      is_compaction_optional_ =
          job.compaction_reason == rocksdb::CompactionReason::kBottommostFiles;
    }
    void OnCompactionCompleted(rocksdb::DB*, const rocksdb::CompactionJobInfo& job) override {
      ++compaction_count_;
      if (!on_damage_ || !is_compaction_optional_ || !is_damage(job.status)) return;
      GroupId group = kSystemGroup;  // RocksDB compacts only its rows, and the logs
      for (GroupId id; id.value < kMaxGroups; ++id.value)
        if (job.cf_name == store_detail::log_column_family_name(id)) group = id;
      on_damage_(group, job.status);
    }
    void OnTableFileCreated(const rocksdb::TableFileCreationInfo& table) override {
      if (table.reason == rocksdb::TableFileCreationReason::kCompaction)
        disk_space_.add_compaction_output_bytes(table.file_size);
    }
    void OnBlobFileCreated(const rocksdb::BlobFileCreationInfo& file) override {
      if (file.reason == rocksdb::BlobFileCreationReason::kCompaction)
        disk_space_.add_compaction_output_bytes(file.total_blob_bytes);
    }
    [[nodiscard]] std::uint64_t compaction_count() const { return compaction_count_; }

   private:
    BackgroundErrorCallback on_background_error_;
    DamageCallback on_damage_;
    DiskSpace& disk_space_;
    std::atomic<std::uint64_t> compaction_count_{0};
  };

  GroupColumnFamilies& find_or_add_column_families(GroupId id);
  [[nodiscard]] std::vector<std::pair<GroupId, GroupColumnFamilies&>>
  list_column_families_by_group() const {
    std::vector<std::pair<GroupId, GroupColumnFamilies&>> groups;
    for (GroupId id; id.value < kMaxGroups; ++id.value) {
      if (has_column_families(id)) groups.emplace_back(id, *column_families_by_group_[id.value]);
    }
    return groups;
  }
  // Opens the data directory. A missing directory is created, unless the store is read-only.
  [[nodiscard]] Result<void> open_data_dir();
  // Returns the column families to open, each with its options.
  [[nodiscard]] Result<std::vector<rocksdb::ColumnFamilyDescriptor>>
  list_column_family_descriptors();
  // Checks that no synced data is missing, and that the data is not too old. Changes nothing.
  [[nodiscard]] Result<void> check_existing_data() {
    if (synced_sequence_file_->synced_sequence() == 0)
      return {};  // nothing was ever synced: a new or incomplete directory
    if (!data_dir_->has_database())
      return synced_data_lost_error(0, data_dir_->rocksdb_path() + "/CURRENT");
    const auto descriptors = list_column_family_descriptors();
    if (!descriptors) return descriptors.error();
    const Result<WalCheckResult> wal_check =
        check_wal_for_gaps(db_options_, data_dir_->rocksdb_path(), *descriptors);
    if (!wal_check) return unusable_data_dir_error(wal_check.error().text);
    if (wal_check->last_intact_sequence < synced_sequence_file_->synced_sequence())
      return synced_data_lost_error(wal_check->last_intact_sequence,
                                    wal_check->last_intact_wal_path);
    wal_gap_detector_.set_flushed_sequence(wal_check->flushed_sequence);
    // Only the first start after an upgrade needs to read the WAL once more.
    const auto identity = codec::decode_node_identity(wal_check->flushed_identity);
    if (identity && have_same_formats(identity->last_writer_version, kVersion)) return {};
    const Result<void> checked =
        store_detail::OldDataCheck::run(db_options_, data_dir_->rocksdb_path(), *descriptors);
    return checked ? checked : unusable_data_dir_error(checked.error().text);
  }
  [[nodiscard]] Result<void> open_rocksdb();
  // Assigns the opened column families to their Raft groups and to `shared_column_families_`, and
  // drops orphaned data column families.
  [[nodiscard]] Result<void> assign_column_families();
  // Removes the column family `name` from `unassigned_column_families_`, and returns its handle or
  // null.
  [[nodiscard]] rocksdb::ColumnFamilyHandle* take_unassigned_column_family(
      const std::string& name) {
    const auto found =
        std::find_if(unassigned_column_families_.begin(), unassigned_column_families_.end(),
                     [&](const auto* handle) { return handle->GetName() == name; });
    if (found == unassigned_column_families_.end()) return nullptr;
    rocksdb::ColumnFamilyHandle* handle = *found;
    unassigned_column_families_.erase(found);
    return handle;
  }
  // Drops the unused column families that a crash left behind, while a snapshot was installed or a
  // group was created.
  [[nodiscard]] Result<void> drop_orphaned_column_families() {
    if (options_.is_read_only) return {};
    for (; !unassigned_column_families_.empty(); unassigned_column_families_.pop_back()) {
      rocksdb::ColumnFamilyHandle* handle = unassigned_column_families_.back();
      const rocksdb::Status status = db_->DropColumnFamily(handle);
      if (!status.ok())
        return unusable_data_dir_error(handle->GetName() +
                                       " can't be dropped: " + status.ToString());
      db_->DestroyColumnFamilyHandle(handle).PermitUncheckedError();
    }
    return {};
  }
  [[nodiscard]] Result<void> load_or_create_identity();
  // Creates and stores the node's identity in a new database. The identity includes a random number
  // (the incarnation) that distinguishes this data directory from others with the same node id.
  [[nodiscard]] Result<void> create_identity() {
    if (db_->GetLatestSequenceNumber() != 0)
      return unusable_data_dir_error("it contains data, but no node id");
    identity_.id = options_.node_id;
    identity_.origin = options_.origin;
    identity_.last_writer_version = kVersion;
    identity_.shard_count = options_.initial_shard_count;
    while (identity_.incarnation == 0) identity_.incarnation = system_random();
    if (Result<void> written = write_identity(); !written) return written;
    if (Result<void> advanced = synced_sequence_file_->advance_to(db_->GetLatestSequenceNumber());
        !advanced) {
      return advanced;
    }
    return synced_sequence_file_->sync();
  }
  // Stores identity_ durably. No other thread writes yet, so the synced write blocks nobody.
  [[nodiscard]] Result<void> write_identity() {
    rocksdb::WriteOptions synced_write_options;
    synced_write_options.sync = true;
    const rocksdb::Status status =
        db_->Put(synced_write_options, kNodeIdentityKey, codec::encode(identity_));
    if (status.ok()) return {};
    return unusable_data_dir_error("it can't be written: " + status.ToString());
  }
  // Returns the error for a disk that has lost synced data. `last_intact_sequence` is the last
  // sequence number that is still on disk.
  [[nodiscard]] Error synced_data_lost_error(std::uint64_t last_intact_sequence,
                                             const std::string& last_intact_wal_path) const {
    const std::string damaged_path =
        last_intact_wal_path.empty() ? data_dir_->rocksdb_path() : last_intact_wal_path;
    return Error{"synced data is missing or damaged: " + data_dir_->synced_sequence_file_path() +
                 " says that all changes up to " +
                 std::to_string(synced_sequence_file_->synced_sequence()) +
                 " are on disk, but only those up to " + std::to_string(last_intact_sequence) +
                 " are there (" + damaged_path +
                 "). The disk has lost synced data, which may include votes " +
                 "and log entries of this node. " + node_rebuild_instructions(path())};
  }

  static inline thread_local bool is_in_compaction_step_ = false;
  static inline thread_local bool is_compaction_optional_ = false;

  std::unique_ptr<rocksdb::Env> real_disk_env_;  // null if a test supplies its own Env
  StoreOptions options_;
  std::optional<DataDir> data_dir_;
  // A file that records how far RocksDB was synced, so that the next start can detect lost data.
  std::optional<SyncedSequenceFile> synced_sequence_file_;
  std::unique_ptr<DiskSpace> disk_space_;
  // Makes a compaction start a new output table at each of its split keys.
  std::shared_ptr<store_detail::SplitKeyPartitionerFactory> partitioner_factory_ =
      std::make_shared<store_detail::SplitKeyPartitionerFactory>();
  std::atomic<std::uint64_t> compaction_step_count_{0};
  WalGapDetector wal_gap_detector_{WalGapDetector::Mode::kReplay};  // must outlive db_
  std::unique_ptr<rocksdb::Env> wal_zero_fill_env_;                 // must outlive db_
  std::unique_ptr<rocksdb::Env> env_without_options_file_;          // wraps wal_zero_fill_env_
  std::shared_ptr<rocksdb::Cache> block_cache_;
  std::shared_ptr<BackgroundEventListener> background_event_listener_;
  rocksdb::DBOptions db_options_;
  std::unique_ptr<rocksdb::DB> db_;
  // Writes hold this mutex shared. Creating or dropping a column family holds it exclusively.
  std::shared_mutex column_families_mutex_;
  std::mutex options_mutex_;  // RocksDB 7.8 must change options on one thread at a time
  // Handles of the column families in kSharedColumnFamilies, indexed by ColumnFamilyIndex.
  std::array<rocksdb::ColumnFamilyHandle*, store_detail::kColumnFamilyNames.size()>
      shared_column_families_{};
  std::array<std::unique_ptr<GroupColumnFamilies>, kMaxGroups> column_families_by_group_;
  std::atomic<std::uint64_t> present_groups_mask_{
      0};  // bit i: column_families_by_group_[i] is ready
  std::atomic<std::size_t> shard_count_{1};
  // The handles of opened column families that have no owner yet.
  std::vector<rocksdb::ColumnFamilyHandle*> unassigned_column_families_;
  // The number in the name of the next data column family. All groups share this counter.
  std::atomic<std::uint64_t> next_data_generation_number_{1};
  NodeIdentity identity_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Result<void> StoreDatabase::open(BackgroundErrorCallback on_background_error,
                                        DamageCallback on_damage) {
  if (Result<void> result = open_data_dir(); !result) return result;
  db_options_ = store_detail::make_db_options(options_);
  wal_zero_fill_env_ = env_with_wal_zero_fill(*options_.env);
  db_options_.env = wal_zero_fill_env_.get();
  env_without_options_file_ = store_detail::install_options_file_blocker(db_options_);
  disk_space_ = std::make_unique<DiskSpace>(*options_.env, path(), options_.min_free_disk_mb << 20);
  background_event_listener_ = std::make_shared<BackgroundEventListener>(
      std::move(on_background_error), std::move(on_damage), *disk_space_);
  db_options_.listeners.push_back(background_event_listener_);
  if (options_.is_read_only) db_options_.sst_file_manager.reset();  // prevents file deletions
  if (Result<void> checked = check_existing_data(); !checked) return checked;
  const std::vector<std::string> empty_wal_paths =
      find_empty_wals(*options_.env, data_dir_->rocksdb_path());
  if (Result<void> opened = open_rocksdb(); !opened) return opened;
  if (Result<void> result = load_or_create_identity(); !result) return result;
  if (options_.is_read_only) return {};
  for (const std::string& wal_path : empty_wal_paths)
    options_.env->DeleteFile(wal_path).PermitUncheckedError();
  for (rocksdb::ColumnFamilyHandle* column_family : non_data_column_families())
    merge_small_tables(*db_, *column_family);
  merge_small_tables(*db_, *column_families_of(kSystemGroup).data_column_family);
  return {};
}

inline void StoreDatabase::close() {
  if (db_ == nullptr) return;
  unassigned_column_families_.insert(unassigned_column_families_.end(),
                                     shared_column_families_.begin(),
                                     shared_column_families_.end());
  for (const auto& [id, group_column_families] : list_column_families_by_group())
    unassigned_column_families_.insert(
        unassigned_column_families_.end(),
        {group_column_families.log_column_family, group_column_families.data_column_family});
  for (rocksdb::ColumnFamilyHandle* column_family : unassigned_column_families_) {
    if (column_family != nullptr)
      db_->DestroyColumnFamilyHandle(column_family).PermitUncheckedError();
  }
  unassigned_column_families_.clear();
  db_->Close().PermitUncheckedError();
  db_.reset();
  db_options_ = {};  // destroys the SstFileManager, which stops deleting files
}

inline Result<void> StoreDatabase::open_data_dir() {
  Result<DataDir> dir = options_.is_read_only
                            ? DataDir::open_existing(*options_.env, options_.data_dir)
                            : DataDir::open(*options_.env, options_.data_dir);
  if (!dir) return dir.error();
  data_dir_.emplace(std::move(*dir));
  // The SyncedSequenceFile is always created before the database. So if the database exists without
  // that file, the file was lost.
  if (data_dir_->has_database() &&
      options_.env->FileExists(data_dir_->synced_sequence_file_path()).IsNotFound()) {
    return Error{data_dir_->synced_sequence_file_path() + " is missing, so lost data in " +
                 data_dir_->path() + " could not be detected. " +
                 node_rebuild_instructions(data_dir_->path())};
  }
  Result<SyncedSequenceFile> sequence_file =
      SyncedSequenceFile::open(*options_.env, data_dir_->synced_sequence_file_path());
  if (!sequence_file) return sequence_file.error();
  synced_sequence_file_.emplace(std::move(*sequence_file));
  return {};
}

inline Result<std::vector<rocksdb::ColumnFamilyDescriptor>>
StoreDatabase::list_column_family_descriptors() {
  std::vector<std::string> existing_column_family_names;
  if (data_dir_->has_database()) {
    const rocksdb::Status status = rocksdb::DB::ListColumnFamilies(
        db_options_, data_dir_->rocksdb_path(), &existing_column_family_names);
    if (!status.ok()) return unusable_data_dir_error(status.ToString());
  }
  std::vector<rocksdb::ColumnFamilyDescriptor> descriptors;
  descriptors.reserve(
      std::max(existing_column_family_names.size(), store_detail::kColumnFamilyNames.size()));
  for (const store_detail::ColumnFamilyIndex column_family : kSharedColumnFamilies) {
    descriptors.emplace_back(
        store_detail::kColumnFamilyNames[column_family],
        store_detail::make_column_family_options(column_family, options_, block_cache_));
  }
  for (GroupId id = kSystemGroup; id.value < kMaxGroups; ++id.value) {
    const std::string log_column_family_name = store_detail::log_column_family_name(id);
    const auto is_data_column_family = [&](const std::string& name) {
      return store_detail::parse_generation_number(name, id).has_value();
    };
    const bool has_data_column_family =
        std::ranges::any_of(existing_column_family_names, is_data_column_family);
    if (!store_detail::uses_builtin_column_families(id) && !has_data_column_family) {
      // A crash in create_column_families() can leave an empty log without data. It is an orphan.
      if (std::ranges::count(existing_column_family_names, log_column_family_name) != 0)
        descriptors.emplace_back(log_column_family_name,
                                 find_or_add_column_families(id).log_options);
      continue;
    }
    const GroupColumnFamilies& group_column_families = find_or_add_column_families(id);
    present_groups_mask_ |= std::uint64_t{1} << id.value;
    descriptors.emplace_back(log_column_family_name, group_column_families.log_options);
    if (!has_data_column_family)
      descriptors.emplace_back(store_detail::data_column_family_name(id, 0),
                               group_column_families.data_options);
    for (const std::string& name : existing_column_family_names) {
      const auto generation_number = store_detail::parse_generation_number(name, id);
      if (!generation_number) continue;
      descriptors.emplace_back(name, group_column_families.data_options);
      if (*generation_number >= next_data_generation_number_)
        next_data_generation_number_ = *generation_number + 1;
    }
  }
  if (descriptors.size() < existing_column_family_names.size()) {
    return unusable_data_dir_error(
        "it has unknown Raft groups: use the release of seshat that wrote it");
  }
  return descriptors;
}

// Returns the entry of column_families_by_group_ for `id`, and creates it if needed. Each group has
// its own compaction filters. The filters recognize the rows of an emptied Redis database by an
// internal database number (store/compaction/filters.hpp), and each group assigns these numbers
// separately. So with a shared filter, a FLUSHDB in one group could drop live rows of another
// group.
inline StoreDatabase::GroupColumnFamilies& StoreDatabase::find_or_add_column_families(GroupId id) {
  std::unique_ptr<GroupColumnFamilies>& entry = column_families_by_group_.at(id.value);
  if (entry) return *entry;
  GroupColumnFamilies& group_column_families = *(entry = std::make_unique<GroupColumnFamilies>());
  const auto make_options = [&](store_detail::ColumnFamilyIndex system_column_family,
                                store_detail::ColumnFamilyIndex shard_column_family) {
    if (store_detail::uses_builtin_column_families(id)) {
      return store_detail::make_column_family_options(
          id == kSystemGroup ? system_column_family : shard_column_family, options_, block_cache_);
    }
    return store_detail::extra_shard_column_family_options(shard_column_family, options_,
                                                           block_cache_);
  };
  group_column_families.log_options =
      make_options(store_detail::kSystemLog, store_detail::kFirstShardLog);
  group_column_families.data_options =
      make_options(store_detail::kSystemData, store_detail::kFirstShardData);
  group_column_families.log_options.compaction_filter_factory =
      store_detail::obsolete_log_filter_factory(group_column_families.log_low_watermark);
  if (id == kSystemGroup) return group_column_families;
  group_column_families.data_options.compaction_filter_factory =
      store_detail::emptied_database_filter_factory(group_column_families.emptied_database_tracker);
  group_column_families.data_options.sst_partitioner_factory = partitioner_factory_;
  group_column_families.data_options.table_properties_collector_factories = {
      std::make_shared<store_detail::RowSamplerFactory>()};
  return group_column_families;
}

inline Result<void> StoreDatabase::create_column_families(
    const std::vector<GroupId>& missing_groups) {
  std::vector<rocksdb::ColumnFamilyDescriptor> descriptors;
  // This batch records the name of each new group's data column family.
  rocksdb::WriteBatch batch;
  for (const GroupId id : missing_groups) {
    const std::string generation_key = store_detail::current_generation_row_key(id);
    batch.Put(generation_key, store_detail::data_column_family_name(id, 0)).PermitUncheckedError();
    const GroupColumnFamilies& group_column_families = find_or_add_column_families(id);
    descriptors.emplace_back(store_detail::log_column_family_name(id),
                             group_column_families.log_options);
    descriptors.emplace_back(store_detail::data_column_family_name(id, 0),
                             group_column_families.data_options);
  }
  std::vector<rocksdb::ColumnFamilyHandle*> handles;
  const std::unique_lock lock(column_families_mutex_);
  rocksdb::Status status = db_->CreateColumnFamilies(descriptors, &handles);
  if (status.ok()) status = db_->Write(rocksdb::WriteOptions(), &batch);
  unassigned_column_families_.insert(unassigned_column_families_.end(), handles.begin(),
                                     handles.end());
  if (!status.ok())
    return unusable_data_dir_error("its Raft groups can't be created: " + status.ToString());
  for (const GroupId id : missing_groups) {
    column_families_by_group_.at(id.value)->log_column_family =
        take_unassigned_column_family(store_detail::log_column_family_name(id));
    column_families_by_group_.at(id.value)->data_column_family =
        take_unassigned_column_family(store_detail::data_column_family_name(id, 0));
    present_groups_mask_ |= std::uint64_t{1} << id.value;
  }
  return {};
}

inline Result<void> StoreDatabase::open_rocksdb() {
  const auto descriptors = list_column_family_descriptors();
  if (!descriptors) return descriptors.error();
  rocksdb::DBOptions open_options = db_options_;
  open_options.wal_filter = &wal_gap_detector_;
  open_options.create_if_missing = true;
  open_options.create_missing_column_families = true;
  const std::string path = data_dir_->rocksdb_path();
  const rocksdb::Status status = store_detail::open_db_into_unique_ptr(db_, [&](auto* db) {
    return options_.is_read_only ? rocksdb::DB::OpenForReadOnly(open_options, path, *descriptors,
                                                                &unassigned_column_families_, db)
                                 : rocksdb::DB::Open(open_options, path, *descriptors,
                                                     &unassigned_column_families_, db);
  });
  if (!status.ok()) return unusable_data_dir_error(describe_open_failure(status));
  if (Result<void> assigned = assign_column_families(); !assigned) return assigned;
  // Check again that no synced data is missing, now that RocksDB has replayed its WAL.
  const std::uint64_t last_intact_sequence = db_->GetLatestSequenceNumber();
  if (last_intact_sequence < synced_sequence_file_->synced_sequence())
    return synced_data_lost_error(last_intact_sequence, wal_gap_detector_.last_intact_wal_path());
  return {};
}

inline Result<void> StoreDatabase::assign_column_families() {
  for (const store_detail::ColumnFamilyIndex column_family : kSharedColumnFamilies) {
    shared_column_families_[column_family] =
        take_unassigned_column_family(store_detail::kColumnFamilyNames[column_family]);
  }
  for (GroupId id = kSystemGroup; id.value < kMaxGroups; ++id.value) {
    std::string column_family_name;
    const rocksdb::Status status = db_->Get(
        rocksdb::ReadOptions(), store_detail::current_generation_row_key(id), &column_family_name);
    if (!status.ok() && !status.IsNotFound()) return unusable_data_dir_error(status.ToString());
    if (status.IsNotFound() && !has_column_families(id)) continue;
    if (status.IsNotFound()) column_family_name = store_detail::data_column_family_name(id, 0);
    GroupColumnFamilies& group_column_families = find_or_add_column_families(id);
    group_column_families.data_column_family = take_unassigned_column_family(column_family_name);
    if (group_column_families.data_column_family == nullptr) {
      return unusable_data_dir_error("the state in " + column_family_name + " is missing. " +
                                     node_rebuild_instructions(path()));
    }
    if (Result<void> checked = check_blob_files(*db_, *group_column_families.data_column_family);
        !checked)
      return unusable_data_dir_error(checked.error().text + ". " + kDamageAdvice);
    group_column_families.log_column_family =
        take_unassigned_column_family(store_detail::log_column_family_name(id));
  }
  return drop_orphaned_column_families();
}

inline Result<rocksdb::ColumnFamilyHandle*> StoreDatabase::create_data_column_family(
    GroupId group) {
  const std::string column_family_name =
      store_detail::data_column_family_name(group, next_data_generation_number_.fetch_add(1));
  rocksdb::ColumnFamilyHandle* handle = nullptr;
  const std::unique_lock lock(column_families_mutex_);
  const rocksdb::Status status =
      db_->CreateColumnFamily(column_families_of(group).data_options, column_family_name, &handle);
  if (!status.ok()) return Error{column_family_name + " can't be created: " + status.ToString()};
  return handle;
}

inline Result<void> StoreDatabase::load_or_create_identity() {
  std::string encoded_identity;
  const rocksdb::Status status =
      db_->Get(rocksdb::ReadOptions(), kNodeIdentityKey, &encoded_identity);
  if (status.IsNotFound() && options_.is_read_only)
    return unusable_data_dir_error("it contains no node id");
  if (status.IsNotFound()) return create_identity();
  if (!status.ok())
    return unusable_data_dir_error("its identity can't be read: " + status.ToString());
  Result<NodeIdentity> stored_identity = codec::decode_node_identity(encoded_identity);
  if (!stored_identity) return unusable_data_dir_error(stored_identity.error().text);
  if (stored_identity->id != options_.node_id && !options_.is_read_only) {
    const std::string stored_node_id = std::to_string(stored_identity->id.value);
    const bool has_never_joined = stored_identity->origin.has_join_address() &&
                                  stored_identity->cluster_id.empty() && has_no_group_data();
    return Error{
        path() + " belongs to node " + stored_node_id + ", but this node is " +
        std::to_string(options_.node_id.value) +
        (has_never_joined
             ? ": delete this directory, which holds no data because its join never succeeded"
             : ": give each node its own data directory, or start this one as node " +
                   stored_node_id)};
  }
  identity_ = std::move(*stored_identity);
  if (options_.is_read_only || !is_older_version(identity_.last_writer_version, kVersion))
    return {};
  // Record the upgrade before this version writes anything else.
  identity_.last_writer_version = kVersion;
  return write_identity();
}

inline std::uint64_t StoreDatabase::column_family_size_bytes(
    rocksdb::ColumnFamilyHandle& column_family) const {
  std::uint64_t size_bytes = 0;
  for (const std::string* property :
       {&rocksdb::DB::Properties::kLiveSstFilesSize, &rocksdb::DB::Properties::kLiveBlobFileSize,
        &rocksdb::DB::Properties::kSizeAllMemTables}) {
    std::uint64_t property_bytes = 0;
    if (db_->GetIntProperty(&column_family, *property, &property_bytes))
      size_bytes += property_bytes;
  }
  return size_bytes;
}

inline void StoreDatabase::collect_measurements(
    const std::vector<rocksdb::ColumnFamilyHandle*>& column_families,
    StoreMeasurements& measurements) const {
  measurements.rocksdb_size_bytes = 0;
  for (rocksdb::ColumnFamilyHandle* column_family : column_families)
    measurements.rocksdb_size_bytes += column_family_size_bytes(*column_family);
  measurements.block_cache_bytes = block_cache_->GetUsage();
  measurements.memtable_bytes = db_options_.write_buffer_manager->memory_usage();
  measurements.compaction_count =
      background_event_listener_->compaction_count() + compaction_step_count_;
  measurements.write_stall_us = rocksdb_counter(rocksdb::STALL_MICROS);
  measurements.skipped_dead_row_count = rocksdb_counter(rocksdb::NUMBER_ITER_SKIP);
  measurements.block_cache_hits = rocksdb_counter(rocksdb::BLOCK_CACHE_HIT);
  measurements.block_cache_misses = rocksdb_counter(rocksdb::BLOCK_CACHE_MISS);
  store_detail::adjust_file_deletion_rate(*db_options_.sst_file_manager, *disk_space_);
}

// Checks the column families of every group on disk, even if the caller has not opened that group.
// Logs are checked last, because skipping their deleted entries may be slow.
inline bool StoreDatabase::has_no_group_data() const {
  std::vector column_families = {shared_column_families_[store_detail::kSystemRaftState],
                                 shared_column_families_[store_detail::kShardRaftState]};
  for (const auto& [id, group_column_families] : list_column_families_by_group())
    column_families.push_back(group_column_families.data_column_family);
  for (const auto& [id, group_column_families] : list_column_families_by_group())
    column_families.push_back(group_column_families.log_column_family);
  for (rocksdb::ColumnFamilyHandle* column_family : column_families) {
    const std::unique_ptr<rocksdb::Iterator> iterator(
        db_->NewIterator(rocksdb::ReadOptions(), column_family));
    iterator->SeekToFirst();
    if (iterator->Valid() || !iterator->status().ok()) return false;
  }
  return true;
}

}  // namespace seshat

#endif  // SESHAT_STORE_DATABASE_HPP
