// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/disk_file.hpp - blocking I/O on local files and pipes, for backups.
//
//   AtomicFile    NAME.partial ── fsync, rename ──> NAME, which is never seen half-written
//
// An older file of the same name stays until the new one is complete.
//
// Threads: none inside; one owner for each object.
// Needs:   base/result.hpp; POSIX.
#ifndef SESHAT_ADD_ONS_BACKUP_DISK_FILE_HPP
#define SESHAT_ADD_ONS_BACKUP_DISK_FILE_HPP

#include <fcntl.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstddef>
#include <cstdint>
#include <cstdlib>
#include <filesystem>
#include <string>
#include <string_view>
#include <system_error>
#include <utility>

#include "seshat/base/result.hpp"

namespace seshat::backup {

// Makes a file or directory durable. Returns false and sets errno on failure. On macOS it tries
// F_FULLFSYNC first, because fsync() leaves the data in the drive's cache.
[[nodiscard]] inline bool sync_file(int fd) {
#ifdef F_FULLFSYNC
  if (::fcntl(fd, F_FULLFSYNC) == 0) return true;
  if (errno != ENOTSUP && errno != EINVAL && errno != ENOTTY) return false;
#endif
  return ::fsync(fd) == 0;
}

// An open file, closed by the destructor.
class FileHandle {
 public:
  explicit FileHandle(int fd = -1) : fd_(fd) {}
  FileHandle(FileHandle&& other) noexcept : fd_(std::exchange(other.fd_, -1)) {}
  FileHandle& operator=(FileHandle&& other) noexcept {
    std::swap(fd_, other.fd_);
    return *this;
  }
  ~FileHandle() {
    if (fd_ >= 0) ::close(fd_);
  }
  [[nodiscard]] int fd() const { return fd_; }

 private:
  int fd_;
};

namespace detail {

inline Error file_error(const std::string& name, std::string_view problem) {
  return Error{name + " " + std::string(problem) + ": " + std::generic_category().message(errno)};
}

}  // namespace detail

// Returns the directory for temporary files: $TMPDIR, /var/tmp or /tmp, in order of preference.
// /tmp comes last because it may be a RAM disk.
[[nodiscard]] inline std::string temporary_directory() {
  const char* directory = std::getenv("TMPDIR");
  if (directory != nullptr && *directory != '\0') return directory;
  return ::access("/var/tmp", W_OK) == 0 ? "/var/tmp" : "/tmp";
}

// Creates a temporary file. It is unlinked at once, so nothing is left if this program is killed.
[[nodiscard]] inline Result<FileHandle> create_temporary_file() {
  std::string path = temporary_directory() + "/seshat-XXXXXX";
  FileHandle file(::mkstemp(path.data()));
  if (file.fd() < 0) return detail::file_error(path, "can't be created (set TMPDIR)");
  ::unlink(path.c_str());
  return file;
}

// Writes all of `bytes` to `fd`. `name_for_errors` identifies the file in error messages.
[[nodiscard]] inline Result<void> write_all(int fd, std::string_view bytes,
                                            const std::string& name_for_errors) {
  while (!bytes.empty()) {
    const ssize_t bytes_written = ::write(fd, bytes.data(), bytes.size());
    if (bytes_written < 0 && errno == EINTR) continue;
    if (bytes_written < 0) return detail::file_error(name_for_errors, "can't be written");
    bytes.remove_prefix(static_cast<std::size_t>(bytes_written));
  }
  return {};
}

// Reads `size` bytes, or fewer at the end of the file. Returns how many were read.
[[nodiscard]] inline Result<std::size_t> read_up_to(int fd, char* buffer, std::size_t size,
                                                    const std::string& name_for_errors) {
  std::size_t bytes_read = 0;
  while (bytes_read < size) {
    const ssize_t chunk_bytes = ::read(fd, buffer + bytes_read, size - bytes_read);
    if (chunk_bytes < 0 && errno == EINTR) continue;
    if (chunk_bytes < 0) return detail::file_error(name_for_errors, "can't be read");
    if (chunk_bytes == 0) break;
    bytes_read += static_cast<std::size_t>(chunk_bytes);
  }
  return bytes_read;
}

// Syncs `directory`, so that the creation or renaming of its files survives a crash.
[[nodiscard]] inline Result<void> sync_directory(const std::filesystem::path& directory) {
  const std::string name = directory.empty() ? "." : directory.string();
  const FileHandle file(::open(name.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  if (file.fd() < 0 || !sync_file(file.fd())) {
    return detail::file_error(name, "can't be made durable");
  }
  return {};
}

// Changes the owner of everything in `directory` to the owner of the directory. A node running as
// that user can then open the files. Does nothing unless this process runs as root.
[[nodiscard]] inline Result<void> chown_to_directory_owner(const std::filesystem::path& directory) {
  struct ::stat directory_stat{};
  if (::stat(directory.c_str(), &directory_stat) != 0) {
    return detail::file_error(directory.string(), "can't be read");
  }
  if (::geteuid() != 0 || directory_stat.st_uid == 0) return {};
  std::error_code error;
  for (std::filesystem::recursive_directory_iterator entry(directory, error), end;
       !error && entry != end; entry.increment(error)) {
    if (entry->path().filename() == "lost+found") {  // belongs to the file system
      entry.disable_recursion_pending();
      continue;
    }
    if (::lchown(entry->path().c_str(), directory_stat.st_uid, directory_stat.st_gid) != 0) {
      return detail::file_error(entry->path().string(),
                                "can't be given to the owner of its directory");
    }
  }
  if (error) return Error{directory.string() + " can't be read: " + error.message()};
  return {};
}

// A file that is written under a temporary name, and renamed by commit(). The destructor deletes
// the file if it still has the temporary name.
class AtomicFile {
 public:
  // Creates the file under the name `temporary_path` (default: path + ".partial"). Both paths must
  // be in the same directory. A file lock keeps two programs from writing the file at once. A
  // temporary file left by a killed program is overwritten.
  [[nodiscard]] static Result<AtomicFile> create(const std::string& path,
                                                 std::string temporary_path = {}) {
    std::error_code ignored;
    if (std::filesystem::is_directory(path, ignored)) {
      return Error{path + " is a directory: name a file in it"};
    }
    // Refuse special files. Otherwise the rename in commit() could replace /dev/null or /dev/stdout
    // for the whole machine.
    const std::filesystem::file_status status = std::filesystem::symlink_status(path, ignored);
    if (std::filesystem::exists(status) && !std::filesystem::is_regular_file(status)) {
      return Error{path +
                   " is a link, device, pipe or socket: name a file, or use - for the standard "
                   "output"};
    }
    AtomicFile atomic_file(path);
    if (temporary_path.empty()) temporary_path = path + ".partial";
    atomic_file.file_ = FileHandle(
        ::open(temporary_path.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600));
    const int fd = atomic_file.file_.fd();
    if (fd < 0) return detail::file_error(temporary_path, "can't be created");
    // Lock the file, and check that it still has the temporary name. Another program may have
    // renamed the file between open() and flock().
    struct ::stat open_file_stat{};
    struct ::stat path_stat{};
    const bool is_locked = ::flock(fd, LOCK_EX | LOCK_NB) == 0 &&
                           ::fstat(fd, &open_file_stat) == 0 &&
                           ::stat(temporary_path.c_str(), &path_stat) == 0 &&
                           open_file_stat.st_ino == path_stat.st_ino;
    if (!is_locked) {
      return Error{temporary_path + " is in use: another backup to the same file is under way"};
    }
    atomic_file.temporary_path_ = std::move(temporary_path);
    (void)::fchmod(fd, 0600);  // a leftover file may have had other permissions
    if (::ftruncate(fd, 0) != 0)
      return detail::file_error(atomic_file.temporary_path_, "can't be written");
    return atomic_file;
  }

  AtomicFile(AtomicFile&& other) noexcept
      : path_(std::move(other.path_)),
        temporary_path_(std::exchange(other.temporary_path_, {})),
        file_(std::move(other.file_)) {}
  AtomicFile& operator=(AtomicFile&&) = delete;
  ~AtomicFile() {
    if (!temporary_path_.empty()) ::unlink(temporary_path_.c_str());
  }

  [[nodiscard]] Result<void> write(std::string_view bytes) {
    return write_all(file_.fd(), bytes, temporary_path_);
  }

  // Makes the file durable, and renames it to its final path.
  [[nodiscard]] Result<void> commit() {
    if (!sync_file(file_.fd())) return detail::file_error(temporary_path_, "can't be made durable");
    if (::rename(temporary_path_.c_str(), path_.c_str()) != 0) {
      return detail::file_error(temporary_path_, "can't be renamed to " + path_);
    }
    temporary_path_.clear();
    return sync_directory(std::filesystem::path(path_).parent_path());
  }

 private:
  explicit AtomicFile(std::string path) : path_(std::move(path)) {}

  std::string path_;
  std::string temporary_path_;  // empty if the destructor has no file to delete
  FileHandle file_;
};

// A queue of bytes in a temporary file: append() adds to its end, and read() starts at its front.
class TempFileBuffer {
 public:
  [[nodiscard]] Result<void> append(std::string_view bytes) {
    if (file_.fd() < 0) {
      Result<FileHandle> file = create_temporary_file();
      if (!file) return file.error();
      file_ = *std::move(file);
    }
    ::lseek(file_.fd(), static_cast<off_t>(size_bytes_), SEEK_SET);
    Result<void> write_result = write_all(file_.fd(), bytes, kFileNameForErrors);
    if (write_result) size_bytes_ += bytes.size();
    return write_result;
  }
  // Reads the next `size` bytes, or fewer at the end. Returns how many were read.
  [[nodiscard]] Result<std::size_t> read(char* buffer, std::size_t size) {
    ::lseek(file_.fd(), static_cast<off_t>(read_offset_), SEEK_SET);
    Result<std::size_t> bytes_read = read_up_to(
        file_.fd(), buffer, std::min<std::uint64_t>(size, unread_bytes()), kFileNameForErrors);
    if (bytes_read) read_offset_ += *bytes_read;
    return bytes_read;
  }
  void rewind() { read_offset_ = 0; }
  [[nodiscard]] std::uint64_t size_bytes() const { return size_bytes_; }
  [[nodiscard]] std::uint64_t unread_bytes() const { return size_bytes_ - read_offset_; }

 private:
  static constexpr const char* kFileNameForErrors = "a temporary file (TMPDIR names its directory)";

  FileHandle file_;
  std::uint64_t size_bytes_ = 0;
  std::uint64_t read_offset_ = 0;
};

}  // namespace seshat::backup

#endif  // SESHAT_ADD_ONS_BACKUP_DISK_FILE_HPP
