// SPDX-License-Identifier: Apache-2.0
// seshat/store/file_cache.hpp - lets RocksDB read tables from the system's file cache without
// waiting for the disk.
//
//   const NonblockingReadScope scope;
//   db.Get(...)  ──> preadv2(RWF_NOWAIT) ──> the block, or Status::Incomplete
//
// A read from the file cache takes a few microseconds. Handing the read to another thread would
// take longer. RocksDB itself offers only two modes: read from its block cache alone, or wait for
// the disk.
//
// Limits:  needs Linux 4.14 and a file system such as ext4, XFS or Btrfs. Elsewhere, every read in
//          such a scope is Incomplete. On a miss, newer kernels start a background read.
//          A lookup still waits while another thread opens the file that it needs.
// Threads: any. A scope affects only the thread that has created it.
#ifndef SESHAT_STORE_FILE_CACHE_HPP
#define SESHAT_STORE_FILE_CACHE_HPP

#include <fcntl.h>
#include <rocksdb/env.h>
#include <rocksdb/file_system.h>
#include <rocksdb/io_status.h>
#include <sys/uio.h>
#include <unistd.h>

#include <cerrno>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/store/damage.hpp"

namespace seshat {

// A scope guard that makes this thread's table reads return Incomplete instead of waiting for the
// disk.
class NonblockingReadScope {
 public:
  explicit NonblockingReadScope(bool should_activate = true)
      : was_previously_active_(std::exchange(is_active_, should_activate)) {}
  ~NonblockingReadScope() { is_active_ = was_previously_active_; }
  NonblockingReadScope(const NonblockingReadScope&) = delete;
  NonblockingReadScope& operator=(const NonblockingReadScope&) = delete;

  // Returns whether this thread's reads are currently restricted to the OS file cache.
  [[nodiscard]] static bool is_active() { return is_active_; }

 private:
  static inline thread_local bool is_active_ = false;
  bool was_previously_active_;
};

namespace file_cache_detail {

[[nodiscard]] inline rocksdb::IOStatus would_block_status() {
  return rocksdb::status_to_io_status(rocksdb::Status::Incomplete());
}

// A table file whose reads obey NonblockingReadScope. RocksDB's own file class can't be used,
// because it hides the file descriptor that preadv2() needs.
class NonblockingSstFile final : public rocksdb::FSRandomAccessFile {
 public:
  NonblockingSstFile(int fd, std::string path, std::shared_ptr<ReadRetries> retries)
      : fd_(fd), path_(std::move(path)), retries_(std::move(retries)) {}
  ~NonblockingSstFile() override { ::close(fd_); }
  NonblockingSstFile(const NonblockingSstFile&) = delete;
  NonblockingSstFile& operator=(const NonblockingSstFile&) = delete;

  rocksdb::IOStatus Read(std::uint64_t offset, std::size_t size_bytes, const rocksdb::IOOptions&,
                         rocksdb::Slice* result, char* destination,
                         rocksdb::IODebugContext*) const override {
    *result = {};
    if (NonblockingReadScope::is_active()) {
      if (!try_read_nonblocking(offset, size_bytes, destination)) return would_block_status();
      *result = {destination, size_bytes};
      return {};
    }
    std::size_t total_bytes_read = 0;
    rocksdb::IOStatus status = retries_->run(path_, [&] {
      while (total_bytes_read < size_bytes) {
        const ssize_t bytes_read =
            ::pread(fd_, destination + total_bytes_read, size_bytes - total_bytes_read,
                    static_cast<off_t>(offset + total_bytes_read));
        if (bytes_read == 0) break;  // the end of the file
        if (bytes_read > 0) total_bytes_read += static_cast<std::size_t>(bytes_read);
        if (bytes_read < 0 && errno != EINTR) return errno;
      }
      return 0;
    });
    if (status.ok()) *result = {destination, total_bytes_read};
    return status;
  }
  // Disables the kernel's readahead, which would otherwise run for every lookup. Scans and
  // compactions still get readahead from RocksDB itself. Blob files do not, so they keep the
  // kernel's.
  void Hint([[maybe_unused]] AccessPattern pattern) override {
#ifdef POSIX_FADV_RANDOM
    if (pattern == kRandom && !path_.ends_with(".blob"))
      (void)::posix_fadvise(fd_, 0, 0, POSIX_FADV_RANDOM);
#endif
  }

 private:
  // The size limit of a non-blocking read. A larger block could take too long to decompress.
  static constexpr std::size_t kMaxNonblockingReadBytes = 32 << 10;

  // Reads from the kernel's page cache, without waiting for the disk. Returns whether all bytes
  // were read.
  [[nodiscard]] bool try_read_nonblocking([[maybe_unused]] std::uint64_t offset,
                                          std::size_t size_bytes, char* destination) const {
    [[maybe_unused]] const iovec buffer{destination, size_bytes};
    ssize_t bytes_read = -1;
    if (size_bytes <= kMaxNonblockingReadBytes) {
#ifdef RWF_NOWAIT
      bytes_read = ::preadv2(fd_, &buffer, 1, static_cast<off_t>(offset), RWF_NOWAIT);
#endif
    }
    return bytes_read == static_cast<ssize_t>(size_bytes);
  }

  const int fd_;
  const std::string path_;
  const std::shared_ptr<ReadRetries> retries_;
};

// A RocksDB file system whose table reads can fail instead of waiting for the disk
// (NonblockingReadScope).
class NonblockingReadFileSystem final : public rocksdb::FileSystemWrapper {
 public:
  explicit NonblockingReadFileSystem(ReadErrorCallback on_retry)
      : FileSystemWrapper(rocksdb::FileSystem::Default()),
        retries_(std::make_shared<ReadRetries>(std::move(on_retry))) {}

  static constexpr const char* kFileSystemName = "seshat.TableFiles";
  const char* Name() const override { return kFileSystemName; }

  rocksdb::IOStatus NewRandomAccessFile(const std::string& path,
                                        const rocksdb::FileOptions& options,
                                        std::unique_ptr<rocksdb::FSRandomAccessFile>* result,
                                        rocksdb::IODebugContext* debug) override {
    if (NonblockingReadScope::is_active()) return would_block_status();
    int fd = -1;
    rocksdb::IOStatus status = retries_->run(path, [&] {
      fd = ::open(path.c_str(), O_RDONLY | O_CLOEXEC);
      return fd < 0 && errno == EIO ? EIO : 0;
    });
    if (!status.ok()) return status;
    // On failure, let RocksDB try to open the file, so that the caller gets RocksDB's usual error.
    if (fd < 0) return FileSystemWrapper::NewRandomAccessFile(path, options, result, debug);
    *result = std::make_unique<NonblockingSstFile>(fd, path, retries_);
    return {};
  }

 private:
  const std::shared_ptr<ReadRetries> retries_;
};

}  // namespace file_cache_detail

// Returns an Env like RocksDB's default one, except that table reads obey NonblockingReadScope.
// Blocking reads are repeated after an error of the disk, and then call `on_retry`.
[[nodiscard]] inline std::unique_ptr<rocksdb::Env> env_with_nonblocking_reads(
    ReadErrorCallback on_retry = {}) {
  return rocksdb::NewCompositeEnv(
      std::make_shared<file_cache_detail::NonblockingReadFileSystem>(std::move(on_retry)));
}

// Returns true if `env` uses the real file system, and false if it simulates a disk.
[[nodiscard]] inline bool is_real_disk(const rocksdb::Env& env) {
  const std::string_view name = env.GetFileSystem()->Name();
  return &env == rocksdb::Env::Default() ||
         name == file_cache_detail::NonblockingReadFileSystem::kFileSystemName;
}

}  // namespace seshat

#endif  // SESHAT_STORE_FILE_CACHE_HPP
