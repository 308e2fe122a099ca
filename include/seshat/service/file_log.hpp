// SPDX-License-Identifier: Apache-2.0
// seshat/service/file_log.hpp - a member's log and snapshot in one file.
//
//   header                      Stored                    the Writes of     the Writes of
//   "seshat log 1", synced size │ owner, snapshot, entries │ one append() │ the next one ...
//
// Each part is a record (codec.hpp). append() adds one record, and syncs once. replace() writes a new
// file, and renames it, so the snapshot and the log change together.
//
// A power failure may tear the last record. Nobody has relied on that record, so open() cuts it off.
// Damage within the synced size is different: cutting there would break a promise, so open() fails.
// The header is updated after each sync, and reaches the disk with the next one. So it may say too
// little, but never too much. The disk must write a sector completely or not at all.
//
// Threads: one call at a time.
// Needs:   POSIX.
#ifndef SESHAT_SERVICE_FILE_LOG_HPP
#define SESHAT_SERVICE_FILE_LOG_HPP

#include <fcntl.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <cstddef>
#include <cstdint>
#include <cstdio>
#include <filesystem>
#include <optional>
#include <string>
#include <string_view>
#include <system_error>
#include <utility>
#include <vector>

#include "seshat/service/codec.hpp"
#include "seshat/service/parts.hpp"

namespace seshat::service {

class FileLog final : public Storage {
 public:
  // Uses the file "log" in `folder`. Touches nothing before open().
  explicit FileLog(std::filesystem::path folder) : folder_(std::move(folder)) {}

  // Creates the folder if it is missing, and locks it. Fails if it is in use, or if the log is
  // damaged. A damaged log stays as it is.
  Result<Stored> open() override;
  Result<void> append(const std::vector<raft::Write>& writes) override;
  Result<void> replace(const Stored& stored) override;

  struct Parsed {
    Stored stored;
    std::size_t size_bytes;  // without a torn end
    std::uint32_t last_checksum;
  };
  // Reads the content of a log file. Accepts any bytes.
  [[nodiscard]] static Result<Parsed> parse(std::string_view file);

 private:
  static constexpr std::string_view kFormat = "seshat log 1";
  static constexpr std::size_t kHeaderBytes = kRecordHeaderBytes + kFormat.size() + 8;
  static constexpr std::size_t kGrowthBytes = 64 << 10;

  // An open file or folder. After a result of false, errno has the reason.
  class File {
   public:
    File() = default;
    File(const File&) = delete;
    File& operator=(const File&) = delete;
    ~File() { close(); }

    [[nodiscard]] bool open(const std::filesystem::path& path, int flags) {
      close();
      descriptor_ = ::open(path.c_str(), flags | O_CLOEXEC, 0600);
      return descriptor_ >= 0;
    }
    [[nodiscard]] bool lock() const { return ::flock(descriptor_, LOCK_EX | LOCK_NB) == 0; }
    [[nodiscard]] bool truncate(std::size_t size) const {
      return ::ftruncate(descriptor_, static_cast<off_t>(size)) == 0;
    }
    [[nodiscard]] bool read_all(std::string& bytes) const {
      std::string block(1 << 16, '\0');
      ssize_t size = 0;
      while ((size = ::read(descriptor_, block.data(), block.size())) > 0)
        bytes.append(block, 0, static_cast<std::size_t>(size));
      return size == 0;
    }
    [[nodiscard]] bool write(std::size_t offset, std::string_view bytes) const {
      for (std::size_t done = 0; done < bytes.size();) {
        const ssize_t size = ::pwrite(descriptor_, bytes.data() + done, bytes.size() - done,
                                      static_cast<off_t>(offset + done));
        if (size < 0 && errno != EINTR) return false;
        if (size > 0) done += static_cast<std::size_t>(size);
      }
      return true;
    }
    [[nodiscard]] bool sync() const {
#ifdef F_FULLFSYNC  // on macOS, fsync() leaves the data in the disk's cache
      return ::fcntl(descriptor_, F_FULLFSYNC) == 0;
#elif defined(__linux__)
      return ::fdatasync(descriptor_) == 0;
#else
      return ::fsync(descriptor_) == 0;
#endif
    }

   private:
    void close() const {
      if (descriptor_ >= 0) ::close(descriptor_);
    }

    int descriptor_ = -1;
  };

  // A new folder survives a power failure only if its parent is synced.
  [[nodiscard]] static bool create_folder(const std::filesystem::path& path) {
    if (path.empty() || ::access(path.c_str(), F_OK) == 0) return true;
    File parent;
    return create_folder(path.parent_path()) &&
           (::mkdir(path.c_str(), 0700) == 0 || errno == EEXIST) &&
           parent.open(path / "..", O_RDONLY) && parent.sync();
  }
  [[nodiscard]] bool write_header() const {
    std::string header;
    append_record(header, std::string(kFormat) + encode(size_bytes_));
    return file_.write(0, header);
  }
  [[nodiscard]] bool write_record(std::string_view body) {
    std::string record;
    last_checksum_ = append_record(record, body, last_checksum_);
    const std::size_t offset = std::exchange(size_bytes_, size_bytes_ + record.size());
    // A sync is faster if the file keeps its size, so it grows in steps. Padding reads as a torn end.
    if (offset / kGrowthBytes != size_bytes_ / kGrowthBytes)
      record.append(kGrowthBytes - size_bytes_ % kGrowthBytes, '\xff');
    return file_.write(offset, record);
  }
  [[nodiscard]] Error failed_to(const char* verb) const {
    const std::string reason = std::generic_category().message(errno);
    return {std::string("can't ") + verb + " " + path_.string() + ": " + reason};
  }

  std::filesystem::path folder_;
  std::filesystem::path path_ = folder_ / "log";
  File directory_;  // holds the lock
  File file_;
  std::size_t size_bytes_ = 0;
  std::uint32_t last_checksum_ = 0;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Result<Stored> FileLog::open() {
  if (!create_folder(folder_) || !directory_.open(folder_, O_RDONLY | O_DIRECTORY))
    return failed_to("create");
  if (!directory_.lock())
    return Error{folder_.string() + " is in use: each member needs its own folder"};
  path_ = std::filesystem::absolute(path_);  // the program may change its working directory
  if (!file_.open(path_, O_RDWR)) {
    if (errno != ENOENT) return failed_to("open");
    if (const Result<void> created = replace({}); !created) return created.error();
  }
  std::string bytes;
  if (!file_.read_all(bytes)) return failed_to("read");
  Result<Parsed> parsed = parse(bytes);
  if (!parsed) {
    return Error{path_.string() + " is damaged: " + parsed.error().text +
                 ". Remove this member from its group, and add one with a new id and folder"};
  }
  size_bytes_ = parsed->size_bytes;
  last_checksum_ = parsed->last_checksum;
  // After a kill, the end of the file, or its name, may be only in memory.
  if (!file_.truncate(size_bytes_) || !file_.sync() || !directory_.sync() || !write_header())
    return failed_to("write");
  return std::move(parsed->stored);
}

inline Result<void> FileLog::append(const std::vector<raft::Write>& writes) {
  const std::size_t old_size_bytes = size_bytes_;
  if (write_record(encode(writes)) && file_.sync())
    return write_header() ? Result<void>() : failed_to("write");
  const Error error = failed_to("write");
  // After a failed sync, Linux still shows the record, but never writes it.
  (void)file_.truncate(old_size_bytes);
  return error;
}

inline Result<void> FileLog::replace(const Stored& stored) {
  const std::string new_path = path_.string() + ".new";
  size_bytes_ = kHeaderBytes;
  last_checksum_ = 0;
  if (file_.open(new_path, O_RDWR | O_CREAT | O_TRUNC) && write_record(encode(stored)) &&
      write_header() && file_.sync() && ::rename(new_path.c_str(), path_.c_str()) == 0 &&
      directory_.sync())
    return {};
  const Error error = failed_to("replace");
  ::unlink(new_path.c_str());
  return error;
}

inline Result<FileLog::Parsed> FileLog::parse(std::string_view file) {
  std::string_view rest = file;
  const std::string_view header = take_record(rest, kHeaderBytes).body;
  if (!header.starts_with(kFormat)) return Error{"its header is invalid, or from a newer release"};
  Record record = take_record(rest, SIZE_MAX);
  std::optional<Stored> stored = decode<Stored>(record.body);
  if (!stored) return Error{"its snapshot is invalid"};
  std::uint32_t checksum = record.checksum;
  while ((record = take_record(rest, SIZE_MAX, checksum)).status == Record::Status::kComplete) {
    checksum = record.checksum;
    const auto writes = decode<std::vector<raft::Write>>(record.body);
    if (!writes) return Error{"a record is invalid"};
    for (const raft::Write& write : *writes) {
      if (!stored->add(write)) return Error{"its entries have a gap"};
    }
  }
  const std::size_t size_bytes = file.size() - rest.size();
  if (size_bytes < read_little_endian(header.substr(kFormat.size())))
    return Error{"the synced record at byte " + std::to_string(size_bytes) +
                 " is missing or changed"};
  if (const auto problem = raft::check_restored(stored->restored())) return Error{*problem};
  return Parsed{std::move(*stored), size_bytes, checksum};
}

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_FILE_LOG_HPP
