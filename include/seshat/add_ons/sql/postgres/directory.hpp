// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/directory.hpp - the files in a directory that may belong to another user.
//
// A node that runs as root accesses the directory with the permissions of the directory's owner.
// Otherwise the owner could plant a link, and trick the node into opening one of root's files.
//
// Threads: any. Every function blocks on the disk.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_DIRECTORY_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_DIRECTORY_HPP

#include <fcntl.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdint>
#include <filesystem>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/backup/disk_file.hpp"
#include "seshat/add_ons/sql/postgres/installation.hpp"
#include "seshat/add_ons/sql/postgres/pipe.hpp"
#include "seshat/base/result.hpp"

namespace seshat::postgres {

// Reads `size_bytes` bytes at `offset` of `file`. Returns "" on failure.
[[nodiscard]] inline std::string read_range(const FileHandle& file, off_t offset,
                                            std::size_t size_bytes) {
  std::string bytes(size_bytes, '\0');
  const ssize_t bytes_read = ::pread(file.fd(), bytes.data(), size_bytes, offset);
  return std::cmp_equal(bytes_read, size_bytes) ? bytes : std::string();
}

// Makes this thread access files as `account` while the object exists. It works only on Linux; on
// other systems, find_postgres_account() returns no account.
class ScopedFilesystemUser {
 public:
  explicit ScopedFilesystemUser(const std::optional<OsAccount>& account) {
    if (account) previous_account_ = switch_account(*account);
  }
  ~ScopedFilesystemUser() {
    if (previous_account_) switch_account(*previous_account_);
  }
  ScopedFilesystemUser(const ScopedFilesystemUser&) = delete;
  ScopedFilesystemUser& operator=(const ScopedFilesystemUser&) = delete;

 private:
  // Switches this thread's file access to `account`, and returns the previous account. Uses raw
  // system calls, because the C library would change the groups of all threads.
  static OsAccount switch_account(OsAccount account) {
#ifdef __linux__
    const int saved_errno = errno;
    ::syscall(SYS_setgroups, 0, nullptr);
    account.gid = static_cast<gid_t>(::syscall(SYS_setfsgid, account.gid));
    account.uid = static_cast<uid_t>(::syscall(SYS_setfsuid, account.uid));
    errno = saved_errno;
#endif
    return account;
  }

  std::optional<OsAccount> previous_account_;
};

// Gives access to the files of a directory that may belong to another OS user.
class Directory {
 public:
  // Opens or creates the directory, and makes `account` its owner. `open_flags` are for open(2).
  [[nodiscard]] static Result<Directory> open(const std::filesystem::path& path,
                                              std::optional<OsAccount> account = {},
                                              int open_flags = 0) {
    std::error_code ignored;
    std::string absolute = std::filesystem::absolute(path, ignored).lexically_normal().string();
    const bool is_new = ::mkdir(absolute.c_str(), 0700) == 0;
    if (!is_new && errno != EEXIST) return error_from_errno(absolute + " can't be created");
    FileHandle handle(::open(absolute.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC | open_flags));
    if (handle.fd() < 0) return error_from_errno(absolute + " can't be opened");
    if (Result<void> synced = backup::sync_directory(path / ".."); is_new && !synced)
      return synced.error();
    if (account && ::fchown(handle.fd(), account->uid, account->gid) != 0) {
      return error_from_errno(absolute + " can't be given to sql.user");
    }
    return Directory(std::move(absolute), std::move(handle), account);
  }

  // Returns another handle of this directory, for a thread that may outlive this object.
  [[nodiscard]] std::shared_ptr<const Directory> share() const {
    Directory copy(absolute_path_, FileHandle(::fcntl(fd(), F_DUPFD_CLOEXEC, 0)), owner_account_);
    return std::make_shared<const Directory>(std::move(copy));
  }

  // Returns the absolute path of `file`, for use in messages.
  [[nodiscard]] std::string absolute_path(std::string_view file) const {
    return absolute_path_ + "/" += file;
  }
  // Returns the error in errno, for a `problem` such as "can't be read".
  [[nodiscard]] Error file_error(std::string_view file, std::string_view problem) const {
    return error_from_errno(absolute_path(file) + " " += problem);
  }
  // Returns the path by which this process opens `file`. Hold the guard from impersonate_owner()
  // while using the path.
  [[nodiscard]] std::string syscall_path(std::string_view file) const {
    return syscall_path_ + "/" += file;
  }
  [[nodiscard]] int fd() const { return handle_.fd(); }
  // Returns the directory's owner, or nullopt if that is the user of this process.
  [[nodiscard]] const std::optional<OsAccount>& owner_account() const { return owner_account_; }
  // Returns a scope guard that makes this thread access files as the directory's owner.
  [[nodiscard]] ScopedFilesystemUser impersonate_owner() const {
    return ScopedFilesystemUser(owner_account_);
  }

  // Opens `file` with the flags of open(2). Does not follow a symlink, and does not block on a
  // FIFO.
  [[nodiscard]] FileHandle open_file(std::string_view file, int flags) const {
    const ScopedFilesystemUser impersonation = impersonate_owner();
    return FileHandle(
        ::open(syscall_path(file).c_str(), flags | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK, 0600));
  }
  // Returns whether `file` exists in this directory. A symbolic link counts even if it is broken.
  [[nodiscard]] bool contains(std::string_view file) const {
    const ScopedFilesystemUser impersonation = impersonate_owner();
    struct ::stat status{};
    return ::lstat(syscall_path(file).c_str(), &status) == 0;
  }
  // Returns the contents of `file`, or "" if it can't be read. Reads at most the last 16 MB.
  [[nodiscard]] std::string read_file_or_empty(std::string_view file) const {
    const FileHandle in = open_file(file, O_RDONLY);
    const off_t file_size_bytes = ::lseek(in.fd(), 0, SEEK_END);
    const off_t bytes_to_read = std::clamp<off_t>(file_size_bytes, 0, 16 << 20);
    return read_range(in, file_size_bytes - bytes_to_read, static_cast<std::size_t>(bytes_to_read));
  }
  // Returns the names of the entries in `directory`.
  [[nodiscard]] std::vector<std::string> list(std::string_view directory) const {
    const ScopedFilesystemUser impersonation = impersonate_owner();
    std::vector<std::string> names;
    std::error_code error;
    for (std::filesystem::directory_iterator it(syscall_path(directory), error), end;
         !error && it != end; it.increment(error)) {
      names.push_back(it->path().filename().string());
    }
    return names;
  }
  // Returns the disk usage of a file, or of a directory and everything in it.
  [[nodiscard]] std::uint64_t disk_usage_bytes(std::string_view directory) const {
    const ScopedFilesystemUser impersonation = impersonate_owner();
    const auto allocated_bytes_of = [](const char* file) {
      struct ::stat status{};
      return ::lstat(file, &status) == 0 ? static_cast<std::uint64_t>(status.st_blocks) * 512 : 0;
    };
    std::uint64_t total_bytes = allocated_bytes_of(syscall_path(directory).c_str());
    std::error_code error;
    for (std::filesystem::recursive_directory_iterator it(syscall_path(directory), error), end;
         !error && it != end; it.increment(error)) {
      total_bytes += allocated_bytes_of(it->path().c_str());
    }
    return total_bytes;
  }
  // Returns the free space on the disk, without the blocks that are reserved for root.
  [[nodiscard]] std::uint64_t free_disk_bytes() const {
    struct ::statvfs disk_stats{};
    return ::fstatvfs(fd(), &disk_stats) == 0
               ? std::uint64_t{disk_stats.f_bavail} * disk_stats.f_frsize
               : 0;
  }

  // Creates a subdirectory. Errors are ignored; a later use of the subdirectory then fails.
  void make_directory(std::string_view directory) const {
    const ScopedFilesystemUser impersonation = impersonate_owner();
    ::mkdir(syscall_path(directory).c_str(), 0700);
  }
  // Removes a file or a directory tree. Errors are ignored.
  void remove_all(std::string_view file) const {
    const ScopedFilesystemUser impersonation = impersonate_owner();
    std::error_code ignored;
    std::filesystem::remove_all(syscall_path(file), ignored);
  }

  enum class Sync : std::uint8_t { kNo, kYes };
  [[nodiscard]] Result<void> rename(std::string_view from, std::string_view to,
                                    Sync sync = Sync::kYes) const {
    const ScopedFilesystemUser impersonation = impersonate_owner();
    if (::rename(syscall_path(from).c_str(), syscall_path(to).c_str()) != 0)
      return file_error(to, "can't be written");
    if (sync == Sync::kNo) return {};
    return backup::sync_directory(std::filesystem::path(syscall_path(to)).parent_path());
  }
  // Writes `file` atomically through a temporary file. Pads the contents with zeros until they
  // reach `min_size_bytes`.
  [[nodiscard]] Result<void> write_file_atomically(const std::string& file,
                                                   std::string_view contents, Sync sync,
                                                   std::size_t min_size_bytes = 0) const {
    const std::string temporary_name = file + ".new";
    remove_all(temporary_name);
    const FileHandle out = open_file(temporary_name, O_WRONLY | O_CREAT | O_EXCL);
    if (out.fd() < 0) return file_error(file, "can't be written");
    if (Result<void> written = backup::write_all(out.fd(), contents, absolute_path(file)); !written)
      return written;
    const auto size = static_cast<off_t>(std::max(min_size_bytes, contents.size()));
    if (::ftruncate(out.fd(), size) != 0 || (sync == Sync::kYes && !backup::sync_file(out.fd()))) {
      return file_error(file, "can't be written");
    }
    return rename(temporary_name, file, sync);
  }

 private:
  Directory(std::string path, FileHandle handle, std::optional<OsAccount> owner)
      : absolute_path_(std::move(path)), handle_(std::move(handle)), owner_account_(owner) {
    syscall_path_ = "/proc/self/fd/" + std::to_string(fd());
    if (!contains(".")) syscall_path_ = absolute_path_;
  }

  std::string absolute_path_;
  std::string syscall_path_;  // /proc/self/fd/N, or `absolute_path_` if /proc is unavailable
  FileHandle handle_;
  std::optional<OsAccount> owner_account_;
};

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_DIRECTORY_HPP
