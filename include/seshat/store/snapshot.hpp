// SPDX-License-Identifier: Apache-2.0
// seshat/store/snapshot.hpp - builds, reads and receives the snapshots of a node.
//
// A snapshot is a point-in-time view of one group's rows, such as a backup reads. It has no files, but
// RocksDB keeps overwritten rows until its reader is destroyed. Only these are on disk,
// until the next start:
//
//   snapshots/incoming-7/      an IncomingSnapshot
//   snapshots/checkpoint/      a RocksDB checkpoint of all groups, from `seshat snapshot`. Its hard links
//                              keep the space of old files from being freed. Seshat never reads it.
//
// Threads: any, but only one thread may write or remove the checkpoint. Calls may block on the disk,
//          and so may destroying a reader.
#ifndef SESHAT_STORE_SNAPSHOT_HPP
#define SESHAT_STORE_SNAPSHOT_HPP

#include <rocksdb/db.h>
#include <rocksdb/env.h>
#include <rocksdb/options.h>
#include <rocksdb/sst_file_writer.h>
#include <rocksdb/utilities/checkpoint.h>

#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/base/hash.hpp"
#include "seshat/base/result.hpp"
#include "seshat/cluster/snapshot_io.hpp"
#include "seshat/cluster/state_machine.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/snapshot_rows.hpp"
#include "seshat/store/compaction/filters.hpp"
#include "seshat/store/data_dir.hpp"
#include "seshat/store/generation.hpp"
#include "seshat/store/map.hpp"
#include "seshat/store/options.hpp"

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

// The rows of a group as of one entry.
class FrozenSnapshot final : public SnapshotReader {
 public:
  // Reads all rows of `view` once, because the receiver checks their totals. Ends early with an
  // Error when `should_stop` becomes true.
  [[nodiscard]] static Result<BuiltSnapshot> build(GroupId group,
                                                   std::shared_ptr<const OrderedMap> view,
                                                   const ClusterMembership& membership,
                                                   const std::atomic<bool>& should_stop) {
    const Result<AppliedState> state =
        detail::read_applied_state(*view, applied_state_row_key(group));
    if (!state) return state.error();
    auto snapshot = std::make_shared<FrozenSnapshot>();
    snapshot->view_ = std::move(view);
    if (group != kSystemGroup)
      snapshot->numbers_ = EmptiedDatabaseTracker::storage_numbers_of(*state);
    SnapshotMetadata metadata;
    metadata.group = group;
    metadata.snapshot = to_raft_snapshot(*state);
    metadata.membership = membership;
    metadata.created_at_ms = wall_clock_us() / 1000;
    SnapshotTotals totals;
    const Result<void> scanned = snapshot->scan("", [&](auto key, auto value) {
      totals.add(key, value);
      return !should_stop;
    });
    if (!scanned) return scanned.error();
    if (should_stop) return Error{"no snapshot was built, because the node is stopping"};
    totals.copy_to(metadata);
    return BuiltSnapshot{metadata, snapshot};
  }

  [[nodiscard]] Result<SnapshotRows> read(std::string_view after_key,
                                          std::size_t max_size_bytes) override {
    SnapshotRows chunk{.rows = {}, .last_key = std::string(after_key), .is_last_chunk = true};
    const Result<void> scanned = scan(after_key, [&](auto key, auto value) {
      chunk.is_last_chunk = chunk.rows.empty() || chunk.rows.size() < max_size_bytes;
      if (!chunk.is_last_chunk) return false;
      append_snapshot_row(key, value, chunk.rows);
      chunk.last_key = key;
      return true;
    });
    if (!scanned) return scanned.error();
    return chunk;
  }

 private:
  // Visits the rows after `after_key` while `visit` returns true. Skips those of emptied databases,
  // which a compaction may remove at any time, even from a view.
  [[nodiscard]] Result<void> scan(std::string_view after_key, const auto& visit) const {
    constexpr std::string_view kAboveAllRowKeys = "\xff";
    const Lookup lookup =
        view_->scan(after_key.empty() ? "" : std::string(after_key) + '\0', kAboveAllRowKeys,
                    [&](std::string_view key, std::string_view value) {
                      const std::optional<std::uint32_t> number = storage_number_of_row(key);
                      return (number && numbers_.is_dead(*number)) || visit(key, value);
                    });
    if (lookup != Lookup::kFailed) return {};
    return Error{"the rows of the snapshot can't be read"};
  }

  std::shared_ptr<const OrderedMap> view_;
  EmptiedDatabaseTracker::DatabaseStorageNumbers numbers_;
};

}  // namespace store_detail

// The directory for incoming snapshots and the checkpoint.
class SnapshotDirectory {
 public:
  SnapshotDirectory(rocksdb::Env& env, std::string path) : env_(env), path_(std::move(path)) {}

  // Deletes all that an earlier run has left in the directory.
  [[nodiscard]] Result<void> open();

  // Replaces the checkpoint, and returns its path. `sync_wal` syncs the WAL of `db`, to which the
  // checkpoint links, and returns false if that fails.
  [[nodiscard]] Result<std::string> write_checkpoint(rocksdb::DB& db,
                                                     const std::function<bool()>& sync_wal);
  void remove_checkpoint() {
    store_detail::remove_recursively(env_, checkpoint_path()).PermitUncheckedError();
    has_checkpoint_ = false;
  }
  // Returns whether a checkpoint exists or is being written.
  [[nodiscard]] bool has_checkpoint() const { return has_checkpoint_; }

  // Returns a writer for an incoming snapshot. Returns an error if its directory can't be created,
  // or if an earlier transfer has shown that the disk is too small. `old_data_bytes` is the size of
  // the data that the snapshot will replace.
  [[nodiscard]] Result<std::shared_ptr<SnapshotWriter>> create_writer(
      const SnapshotMetadata& metadata, const rocksdb::ColumnFamilyOptions& column_family_options,
      DiskSpace& disk_space, std::uint64_t old_data_bytes);
  // Creates an empty temporary directory and returns its path. The next open() deletes it.
  [[nodiscard]] Result<std::string> make_temp_directory(const char* name_prefix);

 private:
  [[nodiscard]] std::string checkpoint_path() const { return path_ + "/checkpoint"; }
  [[nodiscard]] Error make_io_error(const char* failed_action,
                                    const rocksdb::Status& status) const {
    return Error{std::string("a snapshot could not be ") + failed_action + " in " + path_ + ": " +
                 status.ToString()};
  }

  rocksdb::Env& env_;
  const std::string path_;
  std::atomic<std::uint64_t> next_temp_directory_number_{1};
  std::atomic<bool> has_checkpoint_{false};
  // For each group, the bytes of disk space needed per KB of snapshot rows. The ratio is measured
  // when an incoming snapshot runs out of disk space, and is 0 until then.
  std::array<std::atomic<std::uint64_t>, kMaxGroups> disk_bytes_per_snapshot_kb_{};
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

}  // namespace store_detail

inline Result<void> SnapshotDirectory::open() {
  std::vector<std::string> entry_names;
  const rocksdb::Status list_status = env_.GetChildren(path_, &entry_names);
  if (list_status.IsNotFound()) return {};
  if (!list_status.ok()) return make_io_error("looked for", list_status);
  for (const std::string& name : entry_names) {
    if (name == "." || name == "..") continue;
    const rocksdb::Status remove_status =
        store_detail::remove_recursively(env_, path_ + "/" + name);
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

inline Result<std::string> SnapshotDirectory::write_checkpoint(
    rocksdb::DB& db, const std::function<bool()>& sync_wal) {
  remove_checkpoint();
  const Result<std::string> directory = make_temp_directory("building");
  if (!directory) return directory.error();
  has_checkpoint_ = true;
  rocksdb::Checkpoint* raw_checkpoint = nullptr;
  rocksdb::Status status = rocksdb::Checkpoint::Create(&db, &raw_checkpoint);
  const std::unique_ptr<rocksdb::Checkpoint> checkpoint(raw_checkpoint);
  if (status.ok()) status = checkpoint->CreateCheckpoint(*directory + "/checkpoint");
  if (status.ok() && !sync_wal()) status = rocksdb::Status::IOError("the storage has failed");
  if (status.ok()) status = env_.RenameFile(*directory + "/checkpoint", checkpoint_path());
  if (status.ok()) status = store_detail::sync_directory(env_, path_);
  store_detail::remove_recursively(env_, *directory).PermitUncheckedError();
  if (status.ok()) return checkpoint_path();
  remove_checkpoint();
  return make_io_error("built", status);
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
