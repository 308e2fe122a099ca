// SPDX-License-Identifier: Apache-2.0
// seshat/store/wal.hpp - checks that RocksDB's write-ahead log (WAL) has lost no synced data,
// and makes its syncs fast.
//
// RocksDB gives each change a sequence number, and records follow each other without a gap:
//
//   tables contain  │ record 1001..1040 │ 1041..1041 │ 1042..1100 │ damage, or the end
//   up to 1000      │                   │            │            │ -> complete up to 1100
//
// Before the database is opened, check_wal_for_gaps() finds the sequence number up to which the WAL
// is complete. SyncedSequenceFile, below, records up to which number the WAL was synced. If that
// number is higher, synced data was lost. The caller then refuses to open the database, and the
// files stay unchanged.
//
// RocksDB alone would not report such a loss. Its recovery silently discards everything after a
// damaged record, whether or not that data was synced. It also skips a block of zeros without
// noticing that records are missing.
//
// Cost:    the check reads the WAL one extra time at startup (at most max_total_wal_size).
// Limit:   damaged tables are detected later by RocksDB's checksums, when they are read.
// Threads: one owner.
#ifndef SESHAT_STORE_WAL_HPP
#define SESHAT_STORE_WAL_HPP

#include <rocksdb/db.h>
#include <rocksdb/env.h>
#include <rocksdb/file_system.h>
#include <rocksdb/io_status.h>
#include <rocksdb/options.h>
#include <rocksdb/slice.h>
#include <rocksdb/wal_filter.h>
#include <rocksdb/write_batch.h>

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <filesystem>
#include <limits>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/bytes.hpp"
#include "seshat/base/hash.hpp"
#include "seshat/base/result.hpp"
#include "seshat/store/damage.hpp"
#include "seshat/store/data_dir.hpp"
#include "seshat/store/options.hpp"

namespace seshat {

// A WAL filter that stops RocksDB's recovery at the first gap in the sequence numbers.
class WalGapDetector final : public rocksdb::WalFilter {
 public:
  // Whether RocksDB replays the WAL records that pass the check, or ignores them.
  enum class Mode : std::uint8_t { kReplay, kCheckOnly };

  explicit WalGapDetector(Mode mode) : mode_(mode) {}
  // Enables the check for a gap between the table files and the start of the WAL.
  // `flushed_sequence` is the last sequence number in the table files.
  void set_flushed_sequence(std::uint64_t flushed_sequence) {
    max_allowed_first_sequence_ = flushed_sequence + 1;
  }

  const char* Name() const override { return "seshat.WalContinuity"; }
  WalProcessingOption LogRecordFound(unsigned long long log_number, const std::string& wal_path,
                                     const rocksdb::WriteBatch& batch, rocksdb::WriteBatch*,
                                     bool*) override;

  // The range of sequence numbers that the WAL's valid records cover; the end is exclusive. Both
  // functions return 0 if no record was read.
  [[nodiscard]] std::uint64_t first_sequence() const { return first_sequence_; }
  [[nodiscard]] std::uint64_t next_expected_sequence() const { return next_expected_sequence_; }
  // Returns the WAL file that contains the last good record.
  [[nodiscard]] const std::string& last_intact_wal_path() const { return last_intact_wal_path_; }
  // Returns whether the WAL's sequence numbers have a gap, which means that records are missing.
  [[nodiscard]] bool has_gap() const { return has_gap_; }

 private:
  Mode mode_;
  // The highest sequence number at which the WAL can start without leaving a gap.
  std::uint64_t max_allowed_first_sequence_ = std::numeric_limits<std::uint64_t>::max();
  std::uint64_t first_sequence_ = 0;
  std::uint64_t next_expected_sequence_ = 0;
  // The WAL file that contains the last good record.
  std::string last_intact_wal_path_;
  bool has_gap_ = false;
};

struct WalCheckResult {
  std::uint64_t last_intact_sequence = 0;  // sequence number up to which no change is missing
  std::uint64_t flushed_sequence = 0;      // last sequence number that is contained in tables
  // The WAL file with the last good record; empty if there is none.
  std::string last_intact_wal_path;
  std::string flushed_identity =
      {};  // the encoded NodeIdentity in the tables; empty if there is none
};

// =================================================================================================
// Bodies
// =================================================================================================

inline rocksdb::WalFilter::WalProcessingOption WalGapDetector::LogRecordFound(
    unsigned long long, const std::string& wal_path, const rocksdb::WriteBatch& batch,
    rocksdb::WriteBatch*, bool*) {
  // A batch starts with its sequence number (write_batch.cc in RocksDB).
  const std::uint64_t sequence = read_little_endian(std::string_view(batch.Data()).substr(0, 8));
  const std::uint64_t operation_count = batch.Count();
  const bool is_contiguous = next_expected_sequence_ == 0 ? sequence <= max_allowed_first_sequence_
                                                          : sequence == next_expected_sequence_;
  if (operation_count > 0 && !is_contiguous) has_gap_ = true;
  if (has_gap_) return WalProcessingOption::kStopReplay;
  last_intact_wal_path_ = wal_path;
  if (operation_count > 0) {  // RocksDB itself writes empty batches
    if (first_sequence_ == 0) first_sequence_ = sequence;
    next_expected_sequence_ = sequence + operation_count;
  }
  return mode_ == Mode::kCheckOnly ? WalProcessingOption::kIgnoreCurrentRecord
                                   : WalProcessingOption::kContinueProcessing;
}

// Checks the WAL of the database at `path` for gaps, without modifying any file. Returns the
// sequence number up to which all changes are present.
[[nodiscard]] inline Result<WalCheckResult> check_wal_for_gaps(
    const rocksdb::DBOptions& options, const std::string& path,
    const std::vector<rocksdb::ColumnFamilyDescriptor>& column_families) {
  WalGapDetector gap_detector(WalGapDetector::Mode::kCheckOnly);
  rocksdb::DBOptions check_options = options;
  check_options.create_if_missing = false;
  check_options.wal_filter = &gap_detector;
  check_options.listeners.clear();
  check_options.sst_file_manager.reset();
  std::vector<rocksdb::ColumnFamilyHandle*> handles;
  std::unique_ptr<rocksdb::DB> db;
  const rocksdb::Status status = store_detail::open_db_into_unique_ptr(db, [&](auto* db_out) {
    return rocksdb::DB::OpenForReadOnly(check_options, path, column_families, &handles, db_out);
  });
  if (!status.ok()) return Error{describe_open_failure(status)};
  for (rocksdb::ColumnFamilyHandle* handle : handles) {
    db->DestroyColumnFamilyHandle(handle).PermitUncheckedError();
  }
  // No WAL record was replayed, so the latest sequence number is the last one in the table files.
  const std::uint64_t flushed_sequence = db->GetLatestSequenceNumber();
  const bool wal_follows_tables = gap_detector.first_sequence() <= flushed_sequence + 1;
  WalCheckResult result{flushed_sequence, flushed_sequence, gap_detector.last_intact_wal_path()};
  db->Get({}, store_detail::kNodeIdentityKey, &result.flushed_identity).PermitUncheckedError();
  if (gap_detector.next_expected_sequence() != 0 && wal_follows_tables) {
    result.last_intact_sequence =
        std::max(flushed_sequence, gap_detector.next_expected_sequence() - 1);
  }
  return result;
}

// ---- Zero-filling the WAL -----------------------------------------------------------------------

// Extends the write-ahead log in advance, so that a sync only writes data.
//
//   │ records ..................... │ zeros ........... │ space preallocated by RocksDB
//                                   ^ next record       ^ end of file
//
// The code below writes kZeroFillAheadBytes of zeros past the last record. Later records overwrite
// the zeros, so the file rarely grows. When a file grows, fdatasync must also commit the new size
// to the file system's journal. That is slow, because the commit waits for the writes of other
// files. fallocate does not help, because the first write to reserved space also needs a commit.
//
// Format:  RocksDB's records are unchanged and in the same places. Its recovery skips the zeros,
//          one 32 KB block at a time. If zeros have replaced records, WalGapDetector notices.
// Cost:    everything is written twice. So no zeros are written for a large append, or while the
//          mean size of recent appends is above kBulkAppendThresholdBytes.
// Threads: as for RocksDB's files: one thread appends, one syncs.
namespace wal_detail {

// The size of the zero-filled area ahead of the WAL's end. The area must be large enough for one
// WAL record that combines hundreds of Raft log writes.
inline constexpr std::size_t kZeroFillAheadBytes = 256 * 1024;
// A WAL append larger than this does not write zeros ahead.
inline constexpr std::size_t kMaxAppendBytesForZeroFill = 128 * 1024;
// Zero-filling of the WAL file pauses while recent appends are larger than this on average.
inline constexpr std::size_t kBulkAppendThresholdBytes = 48 * 1024;
inline constexpr std::size_t kMaxPreallocationBytes = 4 << 20;

// A RocksDB WAL file that is filled with zeros ahead of its appends.
class ZeroFilledWalFile final : public rocksdb::FSWritableFileOwnerWrapper {
 public:
  using Status = rocksdb::IOStatus;
  using Options = rocksdb::IOOptions;
  using DebugContext = rocksdb::IODebugContext;

  ZeroFilledWalFile(std::unique_ptr<rocksdb::FSWritableFile> file,
                    std::unique_ptr<rocksdb::FSRandomRWFile> zero_fill_handle)
      : FSWritableFileOwnerWrapper(std::move(file)),
        zero_fill_handle_(std::move(zero_fill_handle)) {}

  Status Append(const rocksdb::Slice& bytes, const Options& options, DebugContext* debug) override {
    Status fill_status = zero_fill_ahead(bytes.size(), options, debug);
    if (!fill_status.ok()) return fill_status;
    return disable_truncation_if_failed(FSWritableFileOwnerWrapper::Append(bytes, options, debug));
  }
  Status Append(const rocksdb::Slice& bytes, const Options& options,
                const rocksdb::DataVerificationInfo& verification, DebugContext* debug) override {
    Status fill_status = zero_fill_ahead(bytes.size(), options, debug);
    if (!fill_status.ok()) return fill_status;
    return disable_truncation_if_failed(
        FSWritableFileOwnerWrapper::Append(bytes, options, verification, debug));
  }
  // Limits preallocation to kMaxPreallocationBytes. By default, RocksDB reserves 70 MB for each WAL
  // file, and releases the unused part when it closes the file. Releasing that much would make a
  // full disk briefly seem to have room again.
  void SetPreallocationBlockSize(std::size_t size_bytes) override {
    FSWritableFileOwnerWrapper::SetPreallocationBlockSize(
        std::min(size_bytes, kMaxPreallocationBytes));
  }
  // Cuts off the zero-filled space after the written data, and closes the file.
  Status Close(const Options& options, DebugContext* debug) override {
    if (zero_fill_end_offset_ > appended_bytes_) {
      Status truncate_status = Truncate(appended_bytes_, options, debug);
      if (!truncate_status.ok()) return truncate_status;
    }
    return FSWritableFileOwnerWrapper::Close(options, debug);
  }

 private:
  // Extends the file with zeros before an append of `size_bytes`, so that the next appends need not
  // grow it. Writes no zeros while appends are large, or if the disk is full.
  Status zero_fill_ahead(std::size_t size_bytes, const Options& options, DebugContext* debug) {
    std::uint64_t fill_offset = std::max(appended_bytes_, zero_fill_end_offset_);
    appended_bytes_ += size_bytes;
    mean_append_bytes_ =
        (7 * mean_append_bytes_ + std::min(size_bytes, kMaxAppendBytesForZeroFill)) / 8;
    const bool is_bulk_append =
        size_bytes > kMaxAppendBytesForZeroFill || mean_append_bytes_ > kBulkAppendThresholdBytes;
    if (appended_bytes_ <= zero_fill_end_offset_ || is_bulk_append || is_disk_full_)
      return Status::OK();
    const std::uint64_t fill_end_offset =
        (appended_bytes_ / kZeroFillAheadBytes + 1) * kZeroFillAheadBytes;
    while (fill_offset < fill_end_offset) {
      // End the zeros at a block boundary. Otherwise RocksDB could mistake the last few zeros for a
      // truncated record header, and report damage.
      static constexpr std::array<char, 64 * 1024> kZeros{};
      const std::uint64_t chunk_end_offset = (fill_offset / kZeros.size() + 1) * kZeros.size();
      const Status status = zero_fill_handle_->Write(
          fill_offset, {kZeros.data(), chunk_end_offset - fill_offset}, options, debug);
      // A full disk is not an error here, because the record itself may still fit.
      is_disk_full_ = status.IsNoSpace();
      if (is_disk_full_) break;
      if (!status.ok()) return disable_truncation_if_failed(status);
      fill_offset = zero_fill_end_offset_ = chunk_end_offset;
    }
    return Status::OK();
  }
  // Returns `write_status`, the status of a write, unchanged. If the write has failed, also keeps
  // Close() from truncating the file.
  Status disable_truncation_if_failed(Status write_status) {
    if (!write_status.ok()) zero_fill_end_offset_ = 0;
    return write_status;
  }

  // A second handle to the WAL file, used to write the zeros.
  const std::unique_ptr<rocksdb::FSRandomRWFile> zero_fill_handle_;
  std::uint64_t appended_bytes_ = 0;  // bytes appended by RocksDB
  std::uint64_t zero_fill_end_offset_ = 0;
  std::size_t mean_append_bytes_ = 0;  // moving average of the size of appends
  bool is_disk_full_ = false;          // the disk was full, so no more zeros are written
};

// A RocksDB file system that fills WAL files with zeros in advance, which makes their syncs faster.
class WalZeroFillFileSystem final : public rocksdb::FileSystemWrapper {
 public:
  using FileSystemWrapper::FileSystemWrapper;

  const char* Name() const override { return "seshat.WalRoom"; }

  rocksdb::IOStatus NewWritableFile(const std::string& path, const rocksdb::FileOptions& options,
                                    std::unique_ptr<rocksdb::FSWritableFile>* result,
                                    rocksdb::IODebugContext* debug) override {
    rocksdb::IOStatus status = FileSystemWrapper::NewWritableFile(path, options, result, debug);
    if (!status.ok() || !std::string_view(path).ends_with(".log")) return status;
    std::unique_ptr<rocksdb::FSRandomRWFile> zero_fill_handle;
    if (FileSystemWrapper::NewRandomRWFile(path, options, &zero_fill_handle, debug).ok()) {
      *result =
          std::make_unique<ZeroFilledWalFile>(std::move(*result), std::move(zero_fill_handle));
    }
    return status;
  }
};

}  // namespace wal_detail

// Returns an Env that zero-fills WAL files ahead of their writes. `env` must outlive the returned
// Env.
[[nodiscard]] inline std::unique_ptr<rocksdb::Env> env_with_wal_zero_fill(rocksdb::Env& env) {
  return rocksdb::NewCompositeEnv(
      std::make_shared<wal_detail::WalZeroFillFileSystem>(env.GetFileSystem()));
}

// ---- The synced sequence file (DIR/durable-mark) ------------------------------------------------

// A small file that records the last RocksDB sequence number known to be synced (the mark). The
// mark is updated soon after each sync of the WAL. Damage at the end of the WAL has two possible
// causes: a power failure interrupted unsynced writes, or synced data was damaged later. The mark
// tells which:
//
//   the WAL is intact up to the mark    the damaged part counts as never synced
//   the WAL breaks off before the mark  synced data is missing: refuse to start
//
// The file has two slots, 4,096 bytes apart, so that an interrupted write can't damage both.
// Numbers are little-endian. Each slot contains:
//
//   offset  size
//        0     8   "SESHMARK"
//        8     4   version: 1, or 2 after upgrade_to_sharded_format()
//       12     8   sequence: the mark
//       20     8   FNV-1a, 64 bits, of the 20 bytes before
//
//   mark 300: 53 45 53 48 4d 41 52 4b  01 00 00 00  2c 01 00 00 00 00 00 00 3d 12 93 3d 8e 4f e4 c5
//
// A slot is valid if its first 8 bytes and its checksum are right. The mark is the highest sequence
// number in a valid slot. advance_to() overwrites one slot repeatedly. sync() makes that slot
// durable and switches to the other slot. So a power failure can only damage the newer slot. The
// mark is written after the log was synced, so it may be too low but never too high.
//
// Limit:    the mark lags behind, so a loss of the newest synced data can go unnoticed. The lag is
//           up to a second after a power failure (the time since the last sync()), and up to 20 ms
//           after the process is killed (the time since the last advance_to()).
// Threads:  one owner. All functions except synced_sequence() may block on the disk.
class SyncedSequenceFile {
 public:
  // Opens the file at `path`, or durably creates it with sequence number 0.
  [[nodiscard]] static Result<SyncedSequenceFile> open(rocksdb::Env& env, const std::string& path) {
    rocksdb::Status status = env.FileExists(path);
    if (status.IsNotFound()) status = create_file(env, path);
    std::unique_ptr<rocksdb::RandomRWFile> file;
    if (status.ok()) status = env.NewRandomRWFile(path, &file, rocksdb::EnvOptions());
    SyncedSequenceFile sequence_file(path, std::move(file));
    if (!status.ok()) return sequence_file.make_io_error("open", status);
    if (Result<void> loaded = sequence_file.load_newest_record(); !loaded) return loaded.error();
    return sequence_file;
  }

  // Returns the mark: the last RocksDB sequence number that is known to be durable.
  [[nodiscard]] std::uint64_t synced_sequence() const { return synced_sequence_; }

  // Records that all changes up to `sequence` are durable. The new mark survives if the process is
  // killed. It survives a power failure only after the next sync(). Lower values are ignored.
  [[nodiscard]] Result<void> advance_to(std::uint64_t sequence) {
    if (sequence <= synced_sequence_) return {};
    return write_record(sequence);
  }
  // Raises the file's format version, so that releases without sharding refuse this directory.
  // Every release reads this file first, and reports an unknown version with a clear error.
  [[nodiscard]] Result<void> upgrade_to_sharded_format() {
    format_version_ = kNewestFormatVersion;
    if (Result<void> written = write_record(synced_sequence_); !written) return written;
    return sync();
  }
  [[nodiscard]] Result<void> sync() {
    if (!needs_sync_) return {};
    const rocksdb::Status status = file_->Sync();
    if (!status.ok()) return make_io_error("sync", status);
    next_slot_index_ = 1 - next_slot_index_;
    needs_sync_ = false;
    return {};
  }

 private:
  // The file stores the synced sequence number in slots that are this far apart.
  static constexpr std::size_t kSlotSpacingBytes = 4096;
  static constexpr std::size_t kRecordSizeBytes = 28;
  static constexpr std::string_view kMagic = "SESHMARK";
  static constexpr std::uint32_t kNewestFormatVersion = 2;

  // A record of the last durable sequence number. The file holds two such records.
  struct SequenceRecord {
    bool is_valid = false;
    std::uint32_t version = 0;
    std::uint64_t sequence = 0;
  };

  SyncedSequenceFile(std::string path, std::unique_ptr<rocksdb::RandomRWFile> file)
      : path_(std::move(path)), file_(std::move(file)) {}

  // Writes `sequence` to the next slot, without syncing.
  [[nodiscard]] Result<void> write_record(std::uint64_t sequence) {
    const rocksdb::Status status = file_->Write(next_slot_index_ * kSlotSpacingBytes,
                                                encode_record(sequence, format_version_));
    if (!status.ok()) return make_io_error("write", status);
    synced_sequence_ = sequence;
    needs_sync_ = true;
    return {};
  }
  // Encodes one slot: magic, version, sequence number and checksum.
  [[nodiscard]] static std::string encode_record(std::uint64_t sequence,
                                                 std::uint32_t version = 1) {
    std::string bytes(kMagic);
    append_little_endian(bytes, version, 4);
    append_little_endian(bytes, sequence, 8);
    append_little_endian(bytes, fnv1a(bytes), 8);
    return bytes;
  }
  // Creates the file with sequence number 0. It writes a temporary file and renames it, so that
  // `path` is never incomplete.
  [[nodiscard]] static rocksdb::Status create_file(rocksdb::Env& env, const std::string& path) {
    const std::string temp_path = path + ".new";
    std::string content = encode_record(0);
    content.resize(kSlotSpacingBytes);
    content += encode_record(0);
    rocksdb::Status status =
        rocksdb::WriteStringToFile(&env, content, temp_path, /*should_sync=*/true);
    if (status.ok()) status = env.RenameFile(temp_path, path);
    const std::string parent_directory = std::filesystem::path(path).parent_path().string();
    return status.ok() ? store_detail::sync_directory(env, parent_directory) : status;
  }
  // Reads both slots, and takes the sequence number from the newest valid one.
  [[nodiscard]] Result<void> load_newest_record() {
    std::array<SequenceRecord, 2> records;
    for (std::size_t slot_index = 0; slot_index < records.size(); ++slot_index) {
      Result<SequenceRecord> record = read_record(slot_index);
      if (!record) return record.error();
      records[slot_index] = *record;
      if (record->is_valid) format_version_ = std::max(format_version_, record->version);
      if (record->is_valid && record->version > kNewestFormatVersion) {
        return Error{path_ + " has version " + std::to_string(record->version) +
                     ", but this version of seshat supports only up to " +
                     std::to_string(kNewestFormatVersion) +
                     ": use the newer version that wrote it"};
      }
    }
    if (!records[0].is_valid && !records[1].is_valid) {
      return Error{path_ +
                   " is damaged: neither of its two records can be read, so lost log entries could "
                   "not be detected"};
    }
    const bool is_second_record_newest =
        !records[0].is_valid || (records[1].is_valid && records[1].sequence > records[0].sequence);
    synced_sequence_ = records[is_second_record_newest ? 1 : 0].sequence;
    next_slot_index_ = is_second_record_newest ? 0 : 1;
    // Sync the file. If the previous process was killed before its sync(), the newest slot may
    // exist only in the page cache.
    if (const rocksdb::Status status = file_->Sync(); !status.ok())
      return make_io_error("sync", status);
    return {};
  }
  // Reads slot 0 or 1. A missing or damaged slot is returned as not valid.
  [[nodiscard]] Result<SequenceRecord> read_record(std::size_t slot_index) {
    std::array<char, kRecordSizeBytes> buffer{};
    rocksdb::Slice bytes;
    const rocksdb::Status status =
        file_->Read(slot_index * kSlotSpacingBytes, buffer.size(), &bytes, buffer.data());
    if (!status.ok()) return make_io_error("read", status);
    SequenceRecord decoded_record;
    const std::string_view record_bytes = bytes.ToStringView();
    if (record_bytes.size() != kRecordSizeBytes || !record_bytes.starts_with(kMagic))
      return decoded_record;
    decoded_record.version =
        static_cast<std::uint32_t>(read_little_endian(record_bytes.substr(8, 4)));
    decoded_record.sequence = read_little_endian(record_bytes.substr(12, 8));
    decoded_record.is_valid =
        read_little_endian(record_bytes.substr(20)) == fnv1a(record_bytes.substr(0, 20));
    return decoded_record;
  }
  [[nodiscard]] Error make_io_error(const char* verb, const rocksdb::Status& status) const {
    return Error{"could not " + std::string(verb) + " " + path_ + ": " + status.ToString()};
  }

  std::string path_;
  std::unique_ptr<rocksdb::RandomRWFile> file_;
  // The RocksDB sequence number up to which all changes are durable.
  std::uint64_t synced_sequence_ = 0;
  // The format version that is written to the file.
  std::uint32_t format_version_ = 1;
  // The slot that is written next. A power failure can damage only that slot.
  std::size_t next_slot_index_ = 0;
  bool needs_sync_ = false;
};

}  // namespace seshat

#endif  // SESHAT_STORE_WAL_HPP
