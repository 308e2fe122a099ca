// SPDX-License-Identifier: Apache-2.0
// seshat/store/snapshot.hpp - builds, stores, reads and receives the snapshots of a node.
//
//   snapshots/building-3/                      being built; after a crash, deleted at startup
//   snapshots/1-00000000000000012345/          group 1, up to its entry 12345; gets the suffix -2
//                                              if an older snapshot of that name is still in use
//       checkpoint/                            a RocksDB checkpoint; made of hard links, so it is
//                                              quick to create and takes little space at first
//       family                                 the name of the column family with the group's state
//       metadata                               SnapshotMetadata
//   snapshots/removing-...                     being deleted
//   snapshots/incoming-7/                      an IncomingSnapshot
//
// A checkpoint contains the whole database, but only the group's state is read from it. Part of the
// state may exist only in the checkpoint's write-ahead log, so that log is synced too. A snapshot
// gets its final name after everything in it was synced. A newer snapshot replaces the older ones
// of its group. The old files are deleted when nobody reads them any more.
//
// Threads: any, but only one thread may call build_snapshot(). newest_snapshot_metadata() never
//          blocks. Other calls, including destroying a reader, may block on the disk.
// Limits:  a checkpoint also has hard links to the table files of the Raft logs. The space of those
//          files is not freed until the snapshot is deleted.
#ifndef SESHAT_STORE_SNAPSHOT_HPP
#define SESHAT_STORE_SNAPSHOT_HPP

#include <rocksdb/db.h>
#include <rocksdb/env.h>
#include <rocksdb/iterator.h>
#include <rocksdb/options.h>
#include <rocksdb/sst_file_writer.h>
#include <rocksdb/table.h>
#include <rocksdb/utilities/checkpoint.h>

#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <iterator>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/base/hash.hpp"
#include "seshat/base/result.hpp"
#include "seshat/cluster/state_machine.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/snapshot_rows.hpp"
#include "seshat/store/data_dir.hpp"
#include "seshat/store/generation.hpp"
#include "seshat/store/map.hpp"
#include "seshat/store/options.hpp"
#include "seshat/store/wal.hpp"

namespace seshat {

namespace store_detail {

// Computes row_count, size_bytes and checksum of SnapshotMetadata.
class SnapshotTotals {
 public:
  void add(std::string_view key, std::string_view value) {
    encode_buffer_.clear();
    append_snapshot_row(key, value, encode_buffer_);
    ++row_count_;
    size_bytes_ += encode_buffer_.size();
    checksum_ = fnv1a(encode_buffer_, checksum_);
  }
  // Stores the row count, total size and checksum in `metadata`.
  void copy_to(SnapshotMetadata& metadata) const {
    metadata.row_count = row_count_;
    metadata.size_bytes = size_bytes_;
    metadata.checksum = checksum_;
  }
  [[nodiscard]] std::uint64_t row_count() const { return row_count_; }
  [[nodiscard]] std::uint64_t size_bytes() const { return size_bytes_; }
  // Returns whether the rows seen so far have the count, size and checksum that `metadata` states.
  [[nodiscard]] bool matches(const SnapshotMetadata& metadata) const {
    return metadata.row_count == row_count_ && metadata.size_bytes == size_bytes_ &&
           metadata.checksum == checksum_;
  }

 private:
  std::uint64_t row_count_ = 0;
  std::uint64_t size_bytes_ = 0;
  std::uint64_t checksum_ = kFnv1aOffsetBasis;
  // A reusable buffer for one encoded row.
  std::string encode_buffer_;
};

// Returns the log position and configuration of `state` as a raft::Snapshot.
[[nodiscard]] inline raft::Snapshot to_raft_snapshot(const AppliedState& state) {
  return {state.applied_index, state.applied_term, state.configuration, state.configuration_index};
}

// Deletes a file, or a directory with its contents.
rocksdb::Status remove_recursively(rocksdb::Env& env, const std::string& path);

// A RocksDB checkpoint, opened read-only to read one of its column families.
class ReadOnlyCheckpoint {
 public:
  [[nodiscard]] static Result<std::unique_ptr<ReadOnlyCheckpoint>> open(
      rocksdb::Env& env, const std::string& path, const std::string& column_family_name);
  ReadOnlyCheckpoint(const ReadOnlyCheckpoint&) = delete;
  ReadOnlyCheckpoint& operator=(const ReadOnlyCheckpoint&) = delete;
  ~ReadOnlyCheckpoint() {
    for (rocksdb::ColumnFamilyHandle* handle : column_families_) {
      db_->DestroyColumnFamilyHandle(handle).PermitUncheckedError();
    }
  }

  [[nodiscard]] rocksdb::DB& db() const { return *db_; }
  [[nodiscard]] rocksdb::ColumnFamilyHandle& column_family() const {
    return *column_families_.back();
  }
  // Returns an iterator over the checkpoint's rows. It does not fill the block cache.
  [[nodiscard]] std::unique_ptr<rocksdb::Iterator> new_iterator() const {
    rocksdb::ReadOptions options;
    options.fill_cache = false;
    options.total_order_seek = true;
    return std::unique_ptr<rocksdb::Iterator>(db_->NewIterator(options, &column_family()));
  }

 private:
  ReadOnlyCheckpoint() = default;

  // A filter that stops WAL replay at missing records, which RocksDB would silently skip. A
  // checkpoint's WAL may lack records if it was copied during a write.
  WalGapDetector wal_gap_detector_{WalGapDetector::Mode::kReplay};
  std::unique_ptr<rocksdb::DB> db_;
  std::vector<rocksdb::ColumnFamilyHandle*> column_families_;
};

// A complete snapshot on disk. Its files exist at least as long as this object.
struct SnapshotOnDisk {
  SnapshotOnDisk(rocksdb::Env& environment, std::string snapshot_path)
      : env(environment), path(std::move(snapshot_path)) {}
  SnapshotOnDisk(const SnapshotOnDisk&) = delete;
  SnapshotOnDisk& operator=(const SnapshotOnDisk&) = delete;
  // Deletes the files if `should_delete_files` is set. The directory is renamed first, so that a
  // partly deleted snapshot is never mistaken for a complete one.
  ~SnapshotOnDisk() {
    if (!should_delete_files) return;
    const std::size_t last_slash_position = path.rfind('/');
    const std::string removal_path =
        path.substr(0, last_slash_position) + "/removing-" + path.substr(last_slash_position + 1);
    if (env.FileExists(removal_path).ok())
      remove_recursively(env, removal_path).PermitUncheckedError();
    if (env.RenameFile(path, removal_path).ok())
      remove_recursively(env, removal_path).PermitUncheckedError();
  }

  [[nodiscard]] std::string checkpoint_path() const { return path + "/checkpoint"; }

  rocksdb::Env& env;
  std::string path;
  std::string column_family_name;
  SnapshotMetadata metadata;
  std::atomic<bool> should_delete_files{false};  // whether the destructor deletes the snapshot
};

// Reads the rows of a snapshot from its RocksDB checkpoint.
class CheckpointReader final : public SnapshotReader {
 public:
  CheckpointReader(std::shared_ptr<const SnapshotOnDisk> snapshot,
                   std::unique_ptr<ReadOnlyCheckpoint> checkpoint)
      : snapshot_(std::move(snapshot)), checkpoint_(std::move(checkpoint)) {}

  [[nodiscard]] Result<SnapshotRows> read(std::string_view after_key,
                                          std::size_t max_size_bytes) override;

 private:
  // Adds a row to the checksum, unless the row was already added. After a broken connection, some
  // rows are read again.
  void add_to_checksum(std::string_view key, std::string_view value) {
    if (!can_verify_checksum_ || (snapshot_totals_.row_count() > 0 && key <= last_checksummed_key_))
      return;
    snapshot_totals_.add(key, value);
    last_checksummed_key_ = key;
  }
  [[nodiscard]] Error make_error(const std::string& why) const {
    return Error{snapshot_->path + " can't be read: " + why};
  }

  std::shared_ptr<const SnapshotOnDisk> snapshot_;
  std::unique_ptr<ReadOnlyCheckpoint> checkpoint_;
  std::unique_ptr<rocksdb::Iterator> iterator_;  // positioned at the row after last_read_key_
  std::string last_read_key_;
  // The checksum of all rows up to last_checksummed_key_; valid only if no rows were skipped.
  SnapshotTotals snapshot_totals_;
  std::string last_checksummed_key_;
  bool can_verify_checksum_ = true;
};

}  // namespace store_detail

// Manages the directory in which a node keeps its snapshots.
class SnapshotDirectory {
 public:
  SnapshotDirectory(rocksdb::Env& env, std::string path) : env_(env), path_(std::move(path)) {}

  // Removes incomplete snapshots after a crash, and finds the complete ones.
  [[nodiscard]] Result<void> open();

  // A function that syncs RocksDB's WAL, and returns false if that fails.
  using SyncWalFunction = std::function<bool()>;
  // Builds a snapshot of `generation`, the current data of `group` in `db`. Reuses the newest
  // snapshot if no entry was applied since.
  // Ends early with an Error when `should_stop` becomes true.
  [[nodiscard]] Result<SnapshotMetadata> build_snapshot(rocksdb::DB& db, GroupId group,
                                                        const DataGeneration& generation,
                                                        const ClusterMembership& membership,
                                                        const SyncWalFunction& sync_wal,
                                                        const std::atomic<bool>& should_stop);
  // Returns the metadata of the group's newest snapshot, or nullopt if the group has none.
  [[nodiscard]] std::optional<SnapshotMetadata> newest_snapshot_metadata(GroupId group) const {
    const std::lock_guard lock(mutex_);
    const auto next_group_it = snapshots_.lower_bound({group + 1, Index{}});
    if (next_group_it == snapshots_.begin() || std::prev(next_group_it)->first.first != group)
      return std::nullopt;
    return std::prev(next_group_it)->second->metadata;
  }
  [[nodiscard]] Result<std::shared_ptr<SnapshotReader>> open_reader(GroupId group, Index index);
  // Unregisters and returns the snapshot of `group` at `index`, or null if there is none. Its files
  // are deleted when the returned pointer and all readers are destroyed.
  [[nodiscard]] std::shared_ptr<const store_detail::SnapshotOnDisk> unregister_snapshot(
      GroupId group, Index index);

  // Returns a writer for an incoming snapshot. Returns an error if its directory can't be created,
  // or if an earlier transfer has shown that the disk is too small. `old_data_bytes` is the size of
  // the data that the snapshot will replace.
  [[nodiscard]] Result<std::shared_ptr<SnapshotWriter>> create_writer(
      const SnapshotMetadata& metadata, const rocksdb::ColumnFamilyOptions& column_family_options,
      DiskSpace& disk_space, std::uint64_t old_data_bytes);
  // Returns whether a snapshot exists or is being built. A snapshot has hard links to RocksDB's
  // table files. These links keep the files' disk space from being freed.
  [[nodiscard]] bool has_or_is_building_snapshot() const {
    const std::lock_guard lock(mutex_);
    return is_building_snapshot_ || !snapshots_.empty();
  }
  // Creates an empty temporary directory and returns its path. The next open() deletes it.
  [[nodiscard]] Result<std::string> make_temp_directory(const char* name_prefix);

 private:
  using SnapshotPtr = std::shared_ptr<store_detail::SnapshotOnDisk>;
  using SnapshotId = std::pair<GroupId, Index>;

  // Returns the directory name of a snapshot, such as "1-00000000000000012345" (group and index).
  [[nodiscard]] static std::string directory_name_of(SnapshotId id) {
    const std::string index_text = std::to_string(id.second.value);
    return std::to_string(id.first.value) + "-" + std::string(20 - index_text.size(), '0') +
           index_text;
  }
  // Returns whether `name` is the directory name of snapshot `id`, with or without a suffix like
  // "-2".
  [[nodiscard]] static bool is_directory_name_of(SnapshotId id, std::string_view name) {
    const std::string base_name = directory_name_of(id);
    if (!name.starts_with(base_name)) return false;
    name.remove_prefix(base_name.size());
    if (name.empty()) return true;
    return name.size() > 1 && name.front() == '-' &&
           name.find_first_not_of("0123456789", 1) == std::string_view::npos;
  }
  // Returns a directory path for snapshot `id` that does not exist yet.
  [[nodiscard]] std::string find_unused_snapshot_path(SnapshotId id) const {
    const std::string base_path = path_ + "/" + directory_name_of(id);
    std::string path = base_path;
    for (int suffix_number = 2; env_.FileExists(path).ok(); ++suffix_number) {
      path = base_path + "-" + std::to_string(suffix_number);
    }
    return path;
  }
  // Loads the metadata of the snapshot at `path`. Returns null if `path` is unreadable or not a
  // snapshot. The caller then deletes `path`, because a snapshot can be built again.
  [[nodiscard]] SnapshotPtr load_snapshot_metadata(const std::string& path) const {
    auto snapshot = std::make_shared<store_detail::SnapshotOnDisk>(env_, path);
    std::string encoded_metadata;
    if (!rocksdb::ReadFileToString(&env_, path + "/metadata", &encoded_metadata).ok())
      return nullptr;
    if (!rocksdb::ReadFileToString(&env_, path + "/family", &snapshot->column_family_name).ok())
      return nullptr;
    Result<SnapshotMetadata> metadata = codec::decode_snapshot_metadata(encoded_metadata);
    if (!metadata) return nullptr;
    snapshot->metadata = std::move(*metadata);
    return snapshot;
  }
  [[nodiscard]] Result<void> create_and_scan_checkpoint(const std::string& directory,
                                                        rocksdb::DB& db, GroupId group,
                                                        const DataGeneration& generation,
                                                        const SyncWalFunction& sync_wal,
                                                        const std::atomic<bool>& should_stop,
                                                        SnapshotMetadata& metadata);
  [[nodiscard]] Result<void> finalize_snapshot(const std::string& directory,
                                               const SnapshotPtr& snapshot);
  void register_snapshot(const SnapshotPtr& snapshot) {
    // Destroyed after unlocking: deleting files blocks.
    std::vector<SnapshotPtr> replaced_snapshots;
    const std::lock_guard lock(mutex_);
    const GroupId group = snapshot->metadata.group;
    SnapshotPtr& registered_snapshot =
        snapshots_[{group, snapshot->metadata.snapshot.last_included_index}];
    if (registered_snapshot != nullptr) registered_snapshot->should_delete_files = true;
    replaced_snapshots.push_back(std::exchange(registered_snapshot, snapshot));
    const auto newest = std::prev(snapshots_.upper_bound({group, Index{UINT64_MAX}}));
    for (auto it = snapshots_.lower_bound({group, Index{}}); it != newest;) {
      it->second->should_delete_files = true;
      replaced_snapshots.push_back(it->second);
      it = snapshots_.erase(it);
    }
  }
  [[nodiscard]] Error make_io_error(const char* failed_action,
                                    const rocksdb::Status& status) const {
    return Error{std::string("a snapshot could not be ") + failed_action + " in " + path_ + ": " +
                 status.ToString()};
  }

  rocksdb::Env& env_;
  const std::string path_;
  std::atomic<std::uint64_t> next_temp_directory_number_{1};
  std::atomic<bool> is_building_snapshot_{false};
  // For each group, the bytes of disk space needed per KB of snapshot rows. The ratio is measured
  // when an incoming snapshot runs out of disk space, and is 0 until then.
  std::array<std::atomic<std::uint64_t>, kMaxGroups> disk_bytes_per_snapshot_kb_{};
  mutable std::mutex mutex_;  // guards the members below
  std::map<SnapshotId, SnapshotPtr> snapshots_;
};

// ---- Receiving a snapshot -----------------------------------------------------------------------

// Writes the rows of a received snapshot to table files, then moves the files into RocksDB.
//
//   rows ──> snapshots/incoming-7/1.sst, 2.sst, ... ── finish(): checked, synced
//                          │
//                   ingest() moves them into a new column family
//
// Threads: only one call may run at a time.
class IncomingSnapshot final : public SnapshotWriter {
 public:
  // A function that returns an error if the disk has no room for more rows. write() calls it first,
  // with the size of the rows received so far and the disk space that those rows take.
  using DiskSpaceCheck =
      std::function<Result<void>(std::uint64_t received_row_bytes, std::uint64_t used_disk_bytes)>;

  // Prepares to receive a snapshot into the empty `directory`, which the destructor deletes.
  IncomingSnapshot(rocksdb::Env& env, std::string directory, SnapshotMetadata metadata,
                   const rocksdb::ColumnFamilyOptions& column_family_options,
                   DiskSpaceCheck check_disk_space)
      : env_(env),
        check_disk_space_(std::move(check_disk_space)),
        directory_(std::move(directory)),
        metadata_(std::move(metadata)),
        options_(rocksdb::DBOptions(), column_family_options) {
    options_.env = &env_;
  }
  IncomingSnapshot(const IncomingSnapshot&) = delete;
  IncomingSnapshot& operator=(const IncomingSnapshot&) = delete;
  ~IncomingSnapshot() override {
    table_writer_.reset();
    store_detail::remove_recursively(env_, directory_).PermitUncheckedError();
  }

  [[nodiscard]] const SnapshotMetadata& metadata() const override { return metadata_; }
  [[nodiscard]] Result<void> write(std::string_view rows) override;
  [[nodiscard]] const std::string& last_key() const override { return last_key_; }
  [[nodiscard]] Result<void> finish() override;
  [[nodiscard]] bool is_finished() const { return is_finished_; }

  // Moves the rows into the empty `column_family`. Call this function once, after finish().
  [[nodiscard]] rocksdb::Status ingest(rocksdb::DB& db, rocksdb::ColumnFamilyHandle& column_family);

 private:
  static constexpr std::uint64_t kTargetTableSizeBytes = 64 << 20;

  [[nodiscard]] rocksdb::Status add_row(std::string_view key, std::string_view value) {
    snapshot_totals_.add(key, value);
    rocksdb::Status status;
    if (table_writer_ != nullptr && table_writer_->FileSize() >= kTargetTableSizeBytes)
      status = finish_table_file();
    if (status.ok() && table_writer_ == nullptr) {
      table_paths_.push_back(directory_ + "/" + std::to_string(table_paths_.size() + 1) + ".sst");
      table_writer_ = std::make_unique<rocksdb::SstFileWriter>(rocksdb::EnvOptions(), options_);
      status = table_writer_->Open(table_paths_.back());
    }
    return status.ok() ? table_writer_->Put(ColumnFamilyMap::to_slice(key),
                                            ColumnFamilyMap::to_slice(value))
                       : status;
  }
  // Finishes and syncs the current table file.
  [[nodiscard]] rocksdb::Status finish_table_file() {
    finished_table_bytes_ += table_writer_->FileSize();
    rocksdb::Status status = table_writer_->Finish();
    table_writer_.reset();
    return status;
  }
  [[nodiscard]] Result<void> check_against_metadata() const {
    if (!snapshot_totals_.matches(metadata_))
      return make_error("does not match its metadata: rows are missing or wrong");
    if (encoded_applied_state_.empty()) return make_error("does not contain its log position");
    const Result<AppliedState> state = codec::decode_applied_state(encoded_applied_state_);
    if (!state) return make_error("can't be read: " + state.error().text);
    if (store_detail::to_raft_snapshot(*state) != metadata_.snapshot) {
      return make_error("has another log position than its metadata");
    }
    return {};
  }
  [[nodiscard]] Error make_error(const std::string& why) const {
    return Error{"the received snapshot of group " + std::to_string(metadata_.group.value) + " " +
                 why};
  }

  rocksdb::Env& env_;
  // A callback that returns an error if the disk has no space for more rows.
  DiskSpaceCheck check_disk_space_;
  std::uint64_t finished_table_bytes_ = 0;
  std::string directory_;
  SnapshotMetadata metadata_;
  rocksdb::Options options_;
  std::unique_ptr<rocksdb::SstFileWriter> table_writer_;  // null: no table has been started
  std::vector<std::string> table_paths_;
  store_detail::SnapshotTotals snapshot_totals_;
  std::string last_key_;
  std::string encoded_applied_state_;  // contains the snapshot's log position
  bool is_finished_ = false;
};

// =================================================================================================
// Bodies
// =================================================================================================

namespace store_detail {

inline rocksdb::Status remove_recursively(rocksdb::Env& env, const std::string& path) {
  bool is_directory = false;
  if (!env.IsDirectory(path, &is_directory).ok() || !is_directory) return env.DeleteFile(path);
  std::vector<std::string> entry_names;
  rocksdb::Status status = env.GetChildren(path, &entry_names);
  for (const std::string& name : entry_names) {
    if (!status.ok()) return status;
    if (name == "." || name == "..") continue;
    std::string child_path = path;
    status = remove_recursively(env, child_path.append("/").append(name));
  }
  return status.ok() ? env.DeleteDir(path) : status;
}

// Opens the checkpoint at `path` read-only, without a block cache and with few open files.
inline Result<std::unique_ptr<ReadOnlyCheckpoint>> ReadOnlyCheckpoint::open(
    rocksdb::Env& env, const std::string& path, const std::string& column_family_name) {
  rocksdb::DBOptions options;
  options.env = &env;
  options.info_log = std::make_shared<NullLogger>();
  options.max_open_files = 20;  // the lowest value that RocksDB accepts
  options.table_cache_numshardbits = 0;
  options.stats_dump_period_sec = 0;
  options.stats_persist_period_sec = 0;
  rocksdb::BlockBasedTableOptions table_options;
  table_options.no_block_cache = true;
  rocksdb::ColumnFamilyOptions column_family_options;
  column_family_options.table_factory.reset(rocksdb::NewBlockBasedTableFactory(table_options));
  const std::vector<rocksdb::ColumnFamilyDescriptor> column_families{
      {rocksdb::kDefaultColumnFamilyName, column_family_options},
      {column_family_name, column_family_options}};
  std::unique_ptr<ReadOnlyCheckpoint> checkpoint(new ReadOnlyCheckpoint());
  const Result<WalCheckResult> wal_check = check_wal_for_gaps(options, path, column_families);
  if (!wal_check) return Error{path + " can't be read: " + wal_check.error().text};
  checkpoint->wal_gap_detector_.set_flushed_sequence(wal_check->flushed_sequence);
  options.wal_filter = &checkpoint->wal_gap_detector_;
  const rocksdb::Status status =
      store_detail::open_db_into_unique_ptr(checkpoint->db_, [&](auto* db) {
        return rocksdb::DB::OpenForReadOnly(options, path, column_families,
                                            &checkpoint->column_families_, db);
      });
  if (!status.ok()) return Error{path + " can't be read: " + status.ToString()};
  return checkpoint;
}

inline Result<SnapshotRows> CheckpointReader::read(std::string_view after_key,
                                                   std::size_t max_size_bytes) {
  if (iterator_ == nullptr || after_key.empty() || after_key != last_read_key_) {
    iterator_ = checkpoint_->new_iterator();
    iterator_->Seek(ColumnFamilyMap::to_slice(after_key));
    if (!after_key.empty() && iterator_->Valid() &&
        iterator_->key() == ColumnFamilyMap::to_slice(after_key))
      iterator_->Next();
    last_read_key_ = after_key;
    can_verify_checksum_ = can_verify_checksum_ && after_key <= last_checksummed_key_;
  }
  SnapshotRows chunk;
  while (iterator_->Valid() && (chunk.rows.empty() || chunk.rows.size() < max_size_bytes)) {
    append_snapshot_row(iterator_->key().ToStringView(), iterator_->value().ToStringView(),
                        chunk.rows);
    add_to_checksum(iterator_->key().ToStringView(), iterator_->value().ToStringView());
    last_read_key_.assign(iterator_->key().data(), iterator_->key().size());
    iterator_->Next();
  }
  if (!iterator_->status().ok()) return make_error(iterator_->status().ToString());
  chunk.last_key = last_read_key_;
  chunk.is_last_chunk = !iterator_->Valid();
  if (chunk.is_last_chunk && can_verify_checksum_ &&
      !snapshot_totals_.matches(snapshot_->metadata)) {
    return make_error("its rows have changed since it was built");
  }
  return chunk;
}

}  // namespace store_detail

inline Result<void> SnapshotDirectory::open() {
  std::vector<std::string> entry_names;
  const rocksdb::Status list_status = env_.GetChildren(path_, &entry_names);
  if (list_status.IsNotFound()) return {};
  if (!list_status.ok()) return make_io_error("looked for", list_status);
  for (const std::string& name : entry_names) {
    if (name == "." || name == "..") continue;
    const std::string path = path_ + "/" + name;
    const SnapshotPtr snapshot = load_snapshot_metadata(path);
    if (snapshot != nullptr &&
        is_directory_name_of(
            {snapshot->metadata.group, snapshot->metadata.snapshot.last_included_index}, name)) {
      register_snapshot(snapshot);
      continue;
    }
    const rocksdb::Status remove_status = store_detail::remove_recursively(env_, path);
    if (!remove_status.ok()) return make_io_error("removed", remove_status);
  }
  return {};
}

inline Result<std::string> SnapshotDirectory::make_temp_directory(const char* name_prefix) {
  const std::string path =
      path_ + "/" + name_prefix + "-" + std::to_string(next_temp_directory_number_.fetch_add(1));
  rocksdb::Status status = env_.CreateDirIfMissing(path_);
  store_detail::restrict_to_owner(env_, path_);
  if (status.ok()) status = store_detail::sync_directory(env_, path_.substr(0, path_.rfind('/')));
  if (status.ok()) status = env_.CreateDir(path);
  if (!status.ok()) return make_io_error("begun", status);
  return path;
}

inline Result<SnapshotMetadata> SnapshotDirectory::build_snapshot(
    rocksdb::DB& db, GroupId group, const DataGeneration& generation,
    const ClusterMembership& membership, const SyncWalFunction& sync_wal,
    const std::atomic<bool>& should_stop) {
  const Result<AppliedState> state = detail::read_applied_state(
      generation.blocking_disk_view(), store_detail::applied_state_row_key(group));
  if (!state) return state.error();
  std::optional<SnapshotMetadata> newest_metadata = newest_snapshot_metadata(group);
  if (newest_metadata && newest_metadata->snapshot.last_included_index == state->applied_index)
    return *newest_metadata;
  const Result<std::string> directory = make_temp_directory("building");
  if (!directory) return directory.error();
  const std::string column_family_name = generation.column_family().GetName();
  SnapshotMetadata metadata;
  metadata.group = group;
  metadata.membership = membership;
  is_building_snapshot_ = true;
  Result<void> build_result = create_and_scan_checkpoint(*directory, db, group, generation,
                                                         sync_wal, should_stop, metadata);
  is_building_snapshot_ = false;
  if (!build_result) {
    store_detail::remove_recursively(env_, *directory).PermitUncheckedError();
    return build_result.error();
  }
  auto snapshot = std::make_shared<store_detail::SnapshotOnDisk>(
      env_, find_unused_snapshot_path({group, metadata.snapshot.last_included_index}));
  snapshot->column_family_name = column_family_name;
  snapshot->metadata = metadata;
  if (Result<void> finalized = finalize_snapshot(*directory, snapshot); !finalized)
    return finalized.error();
  register_snapshot(snapshot);
  return metadata;
}

// Creates a RocksDB checkpoint in `directory`, and computes `metadata` from the group's rows. The
// checkpoint's files are links to those of `generation`, so their damage is reported there.
inline Result<void> SnapshotDirectory::create_and_scan_checkpoint(
    const std::string& directory, rocksdb::DB& db, GroupId group, const DataGeneration& generation,
    const SyncWalFunction& sync_wal, const std::atomic<bool>& should_stop,
    SnapshotMetadata& metadata) {
  rocksdb::Checkpoint* raw_checkpoint = nullptr;
  rocksdb::Status status = rocksdb::Checkpoint::Create(&db, &raw_checkpoint);
  const std::unique_ptr<rocksdb::Checkpoint> checkpoint(raw_checkpoint);
  if (status.ok()) status = checkpoint->CreateCheckpoint(directory + "/checkpoint");
  const ColumnFamilyMap& stored_rows = generation.stored_rows();
  if (is_damage(status)) stored_rows.report_if_failed(status);
  if (!status.ok()) return make_io_error("built", status);
  if (!sync_wal()) return Error{"no snapshot was built, because the storage has failed"};
  const auto opened_checkpoint = store_detail::ReadOnlyCheckpoint::open(
      env_, directory + "/checkpoint", generation.column_family().GetName());
  if (!opened_checkpoint) return opened_checkpoint.error();
  const ColumnFamilyMap map((*opened_checkpoint)->db(), (*opened_checkpoint)->column_family(),
                            ReadTier::kDisk,
                            std::bind_front(&ColumnFamilyMap::report_if_failed, &stored_rows));
  const Result<AppliedState> state =
      detail::read_applied_state(map, store_detail::applied_state_row_key(group));
  if (!state) return state.error();
  store_detail::SnapshotTotals totals;
  const auto iterator = (*opened_checkpoint)->new_iterator();
  for (iterator->SeekToFirst(); iterator->Valid() && !should_stop; iterator->Next()) {
    totals.add(iterator->key().ToStringView(), iterator->value().ToStringView());
  }
  if (should_stop) return Error{"no snapshot was built, because the node is stopping"};
  stored_rows.report_if_failed(iterator->status());
  if (!iterator->status().ok()) return make_io_error("read", iterator->status());
  totals.copy_to(metadata);
  metadata.snapshot = store_detail::to_raft_snapshot(*state);
  metadata.created_at_ms = wall_clock_us() / 1000;
  return {};
}

// Writes the snapshot's metadata, syncs it, and then renames `directory` to its final name.
inline Result<void> SnapshotDirectory::finalize_snapshot(const std::string& directory,
                                                         const SnapshotPtr& snapshot) {
  using store_detail::sync_directory;
  const auto write_file = [&](const char* name, const std::string& content) {
    return rocksdb::WriteStringToFile(&env_, content, directory + "/" + name, /*sync=*/true);
  };
  rocksdb::Status status = write_file("family", snapshot->column_family_name);
  if (status.ok()) status = write_file("metadata", codec::encode(snapshot->metadata));
  if (status.ok()) status = sync_directory(env_, directory);
  if (status.ok()) status = env_.RenameFile(directory, snapshot->path);
  if (status.ok()) status = sync_directory(env_, path_);
  if (status.ok()) return {};
  store_detail::remove_recursively(env_, directory).PermitUncheckedError();
  return make_io_error("put away", status);
}

inline Result<std::shared_ptr<SnapshotReader>> SnapshotDirectory::open_reader(GroupId group,
                                                                              Index index) {
  SnapshotPtr snapshot;
  {
    const std::lock_guard lock(mutex_);
    const auto found = snapshots_.find({group, index});
    if (found != snapshots_.end()) snapshot = found->second;
  }
  if (snapshot == nullptr) {
    return Error{"there is no snapshot of group " + std::to_string(group.value) +
                 " as of its entry " + std::to_string(index.value) + " any more"};
  }
  auto checkpoint = store_detail::ReadOnlyCheckpoint::open(env_, snapshot->checkpoint_path(),
                                                           snapshot->column_family_name);
  if (!checkpoint) return checkpoint.error();
  return std::shared_ptr<SnapshotReader>(std::make_shared<store_detail::CheckpointReader>(
      std::move(snapshot), std::move(*checkpoint)));
}

inline std::shared_ptr<const store_detail::SnapshotOnDisk> SnapshotDirectory::unregister_snapshot(
    GroupId group, Index index) {
  const std::lock_guard lock(mutex_);
  const auto found = snapshots_.find({group, index});
  if (found == snapshots_.end()) return nullptr;
  found->second->should_delete_files = true;
  SnapshotPtr snapshot = std::move(found->second);
  snapshots_.erase(found);
  return snapshot;
}

// ---- Receiving a snapshot -----------------------------------------------------------------------

// Returns a writer for an incoming snapshot. The writer fails before the disk is full, so that the
// node keeps running. On such a failure, the writer estimates from the rows so far how much disk
// space the whole snapshot needs. Later transfers are refused until that much space is free.
inline Result<std::shared_ptr<SnapshotWriter>> SnapshotDirectory::create_writer(
    const SnapshotMetadata& metadata, const rocksdb::ColumnFamilyOptions& column_family_options,
    DiskSpace& disk_space, std::uint64_t old_data_bytes) {
  std::uint64_t min_free_bytes = std::min<std::uint64_t>(disk_space.reserve_bytes() / 2, 256 << 20);
  // A snapshot that frees space may be the only way out for a node that has used up its reserve.
  if (metadata.size_bytes < old_data_bytes)
    min_free_bytes = std::min(min_free_bytes, disk_space.free_bytes() / 2);
  const Error disk_full_error{
      "the disk of " + path_ + " has no room for a snapshot of " +
      std::to_string(metadata.size_bytes >> 20) +
      " MB in addition to the old data: enlarge the disk, or replace this node by an empty one"};
  std::atomic<std::uint64_t>& disk_bytes_per_snapshot_kb =
      disk_bytes_per_snapshot_kb_.at(metadata.group.value);
  const std::uint64_t needed_bytes = metadata.size_bytes / 1024 * disk_bytes_per_snapshot_kb;
  if (needed_bytes != 0 && needed_bytes + min_free_bytes > disk_space.free_bytes())
    return disk_full_error;
  const Result<std::string> directory = make_temp_directory("incoming");
  if (!directory) return directory.error();
  const auto check_disk_space = [&disk_space, &disk_bytes_per_snapshot_kb, min_free_bytes,
                                 disk_full_error](std::uint64_t received_row_bytes,
                                                  std::uint64_t used_disk_bytes) -> Result<void> {
    disk_space.measure_free_space();
    if (received_row_bytes == 0 || disk_space.free_bytes() >= min_free_bytes) return {};
    disk_bytes_per_snapshot_kb = used_disk_bytes * 1024 / received_row_bytes + 1;
    return disk_full_error;
  };
  return std::shared_ptr<SnapshotWriter>(std::make_shared<IncomingSnapshot>(
      env_, *directory, metadata, column_family_options, check_disk_space));
}

inline Result<void> IncomingSnapshot::write(std::string_view rows) {
  const std::uint64_t used_disk_bytes =
      finished_table_bytes_ + (table_writer_ != nullptr ? table_writer_->FileSize() : 0);
  if (Result<void> space_check = check_disk_space_(snapshot_totals_.size_bytes(), used_disk_bytes);
      !space_check)
    return space_check;
  std::string_view key;
  std::string_view value;
  while (take_snapshot_row(rows, key, value)) {
    if (key <= last_key_) return make_error("has rows out of order");
    if (const rocksdb::Status status = add_row(key, value); !status.ok()) {
      return make_error("could not be written to " + directory_ + ": " + status.ToString());
    }
    if (key == store_detail::applied_state_row_key(metadata_.group)) encoded_applied_state_ = value;
    last_key_ = key;
  }
  if (!rows.empty()) return make_error("ends with an incomplete row");
  return {};
}

inline Result<void> IncomingSnapshot::finish() {
  if (Result<void> checked = check_against_metadata(); !checked) return checked;
  rocksdb::Status status = finish_table_file();
  if (status.ok()) status = store_detail::sync_directory(env_, directory_);
  if (!status.ok()) {
    return make_error("could not be written to " + directory_ + ": " + status.ToString());
  }
  is_finished_ = true;
  return {};
}

// Moves the table files into `column_family`, which must be empty. Otherwise RocksDB would assign a
// new sequence number to the files. That number would be missing from the WAL, and the check at
// startup (store/wal.hpp) would report lost data.
inline rocksdb::Status IncomingSnapshot::ingest(rocksdb::DB& db,
                                                rocksdb::ColumnFamilyHandle& column_family) {
  rocksdb::IngestExternalFileOptions options;
  options.move_files = true;
  options.snapshot_consistency = false;
  options.allow_global_seqno = false;
  options.allow_blocking_flush = false;
  options.write_global_seqno = false;
  return db.IngestExternalFile(&column_family, table_paths_, options);
}

}  // namespace seshat

#endif  // SESHAT_STORE_SNAPSHOT_HPP
