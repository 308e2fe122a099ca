// SPDX-License-Identifier: Apache-2.0
// seshat/store/damage.hpp - tells damaged data from a read error that passes.
//
//   a wrong checksum, a short file, a missing file ──────────────────────> damage
//   the disk fails a read ──> repeat it for five seconds ── still fails ──> damage
//   any other error, such as too many open files ────────────────────────> only this read fails
//
// The store reports both kinds (StoreEvents), whichever reader has met them.
//
// Threads: any.
#ifndef SESHAT_STORE_DAMAGE_HPP
#define SESHAT_STORE_DAMAGE_HPP

#include <rocksdb/db.h>
#include <rocksdb/env.h>
#include <rocksdb/io_status.h>
#include <rocksdb/metadata.h>

#include <atomic>
#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <system_error>
#include <thread>
#include <utility>

#include "seshat/base/result.hpp"
#include "seshat/store/storage.hpp"

namespace seshat {

// Runs on the reading thread when a read has failed.
using ReadErrorCallback = std::function<void(const rocksdb::Status&)>;

// Returns whether `status` shows that stored data is lost for good.
[[nodiscard]] inline bool is_damage(const rocksdb::Status& status) {
  if (!status.IsPathNotFound()) return status.IsCorruption();
  const std::string text = status.ToString();
  return text.find(".blob") != text.npos || text.find(".sst") != text.npos;
}

// Returns why RocksDB could not be opened, and after damage also what to do.
[[nodiscard]] inline std::string describe_open_failure(const rocksdb::Status& status) {
  std::string text = status.ToString();
  if (!is_damage(status)) return text;
  // RocksDB reports a missing table under the name that LevelDB would give it.
  if (const std::size_t offset = text.find(".ldb"); offset != text.npos)
    text.replace(offset, 4, ".sst");
  return text + ". " + kDamageAdvice;
}

// Repeats reads that the disk has failed, as a network disk may for a moment.
class ReadRetries {
 public:
  // `on_error` is called once for each read that has to be repeated. It may be null.
  explicit ReadRetries(ReadErrorCallback on_error) : on_error_(std::move(on_error)) {}

  // Calls `attempt`, which returns 0 or an errno, until it succeeds. Returns Corruption if it keeps
  // failing. For a minute after that, nothing is repeated, so that a bad sector holds up no reader.
  template <class Attempt>
  [[nodiscard]] rocksdb::IOStatus run(const std::string& path, const Attempt& attempt) {
    int error = attempt();
    if (error == 0) return {};
    const auto describe = [&] { return std::generic_category().message(error); };
    if (on_error_) on_error_(rocksdb::Status::IOError(path, describe()));
    const Clock::time_point deadline = Clock::now() + kRetryDuration;
    while (error != 0 && Clock::now() < deadline && Clock::now() >= no_retries_until_.load()) {
      std::this_thread::sleep_for(kRetryInterval);
      error = attempt();
    }
    if (error == 0) return {};
    if (Clock::now() >= deadline) no_retries_until_ = Clock::now() + std::chrono::minutes(1);
    return rocksdb::IOStatus::Corruption(path, describe());
  }

 private:
  using Clock = std::chrono::steady_clock;
  static constexpr std::chrono::seconds kRetryDuration{5};
  static constexpr std::chrono::milliseconds kRetryInterval{50};

  const ReadErrorCallback on_error_;
  std::atomic<Clock::time_point> no_retries_until_{};
};

// Checks that each blob file of `column_family` has its size, and can be opened. RocksDB checks that
// only for tables.
[[nodiscard]] inline Result<void> check_blob_files(rocksdb::DB& db,
                                                   rocksdb::ColumnFamilyHandle& column_family) {
  rocksdb::ColumnFamilyMetaData metadata;
  db.GetColumnFamilyMetaData(&column_family, &metadata);
  for (const rocksdb::BlobMetaData& blob_file : metadata.blob_files) {
    const std::string& name = blob_file.blob_file_name;
    const std::string path = blob_file.blob_file_path + (name.starts_with('/') ? "" : "/") + name;
    std::uint64_t size_bytes = 0;
    std::unique_ptr<rocksdb::RandomAccessFile> file;
    rocksdb::Status status = db.GetEnv()->GetFileSize(path, &size_bytes);
    if (status.ok()) status = db.GetEnv()->NewRandomAccessFile(path, &file, {});
    if (status.ok() && size_bytes == blob_file.blob_file_size) continue;
    return Error{path + " should have " + std::to_string(blob_file.blob_file_size) +
                 " bytes, but " +
                 (status.ok()               ? "has " + std::to_string(size_bytes)
                  : status.IsPathNotFound() ? "is missing"
                                            : "can't be read: " + status.ToString())};
  }
  return {};
}

}  // namespace seshat

#endif  // SESHAT_STORE_DAMAGE_HPP
