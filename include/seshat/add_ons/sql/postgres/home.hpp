// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/home.hpp - the directory <data_dir>/sql, which holds PostgreSQL's files.
//
//   sql/data/             PostgreSQL's data directory
//   sql/copy              the metadata of sql/data (sql::LocalCopyMetadata)
//   sql/next/             a new data directory; it is complete once the file sql/next-copy exists
//   sql/old/              a replaced data directory that is not deleted yet
//   sql/lock              locked while any PostgreSQL program runs here
//   sql/postgresql.log    the server's log
//   sql/.s.PGSQL.<port>   Unix sockets; see UnixSocketPort
//
// On Linux, PostgreSQL's programs reach the directory as /proc/self/fd/9. That keeps socket paths
// within the length limit. Also, PostgreSQL's OS user needs no access to the parent directories.
//
// Threads: any, after open().
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_HOME_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_HOME_HPP

#include <fcntl.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include <atomic>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/add_ons/backup/disk_file.hpp"
#include "seshat/add_ons/sql/postgres/directory.hpp"
#include "seshat/add_ons/sql/postgres/installation.hpp"
#include "seshat/add_ons/sql/postgres/pipe.hpp"
#include "seshat/base/result.hpp"

namespace seshat::postgres {

// The port numbers in the names of the Unix sockets. kLocalServer reaches this node's PostgreSQL.
// kRedisKeys gives access to the Redis keys. kPrimary reaches the PostgreSQL primary, which may run
// on any node.
enum class UnixSocketPort : std::uint16_t {
  kLocalServer = 5432,
  kRedisKeys = 5433,
  kPrimary = 5434
};

// Marks a database that was restored, recovered or forked, until its first primary has disabled
// what would reach the outside world (sql/server/upkeep.hpp). It has an id of that event.
inline constexpr std::string_view kCopyMarkerFile = "data/seshat-is-copy";

// The directory <data_dir>/sql, which holds all files and sockets of this node's PostgreSQL.
class PostgresHome : public Directory {
 public:
  // File descriptor numbers under which child programs inherit the lock file and this directory.
  static constexpr int kInheritedLockFd = 8;
  static constexpr int kInheritedDirectoryFd = 9;

  // Opens or creates the directory `sql` in `data_dir`. `user` is the setting sql.user.
  [[nodiscard]] static Result<PostgresHome> open(const std::string& data_dir,
                                                 const std::string& user) {
    const Result<std::optional<OsAccount>> account = find_postgres_account(user);
    if (!account) return account.error();
    Result<Directory> directory = Directory::open(data_dir + "/sql", *account);
    if (!directory) return directory.error();
    return PostgresHome(*std::move(directory));
  }

  // Returns the path by which PostgreSQL's programs reach `file` in this directory.
  [[nodiscard]] std::string path_for_subprocess(std::string_view file = {}) const {
    return file.empty() ? path_for_subprocess_ : path_for_subprocess_ + "/" += file;
  }
  // Returns the file name of the Unix socket for `port`.
  [[nodiscard]] static std::string socket_file_name(UnixSocketPort port) {
    return ".s.PGSQL." + std::to_string(static_cast<int>(port));
  }
  // Connects to the Unix socket for `port` in this directory.
  [[nodiscard]] Result<std::shared_ptr<Socket>> connect(UnixSocketPort port) const {
    const ScopedFilesystemUser impersonation = impersonate_owner();
    return connect_unix_socket(syscall_path(socket_file_name(port)));
  }

  // Tries to lock the directory. Returns false if another process holds the lock. Child processes
  // inherit the lock, so the holder may be a PostgreSQL program left over from an earlier run of
  // the node.
  [[nodiscard]] bool try_lock() {
    if (lock_file_.fd() >= 0) return true;
    FileHandle file(::open(syscall_path("lock").c_str(),
                           O_RDONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK, 0600));
    if (file.fd() >= 0 && ::flock(file.fd(), LOCK_EX | LOCK_NB) == 0) lock_file_ = std::move(file);
    return lock_file_.fd() >= 0;
  }
  [[nodiscard]] int lock_fd() const { return lock_file_.fd(); }

  // Returns the major version of the cluster's PostgreSQL, or 0 if that is not known yet.
  [[nodiscard]] std::uint32_t major_version() const { return *major_version_; }
  void set_major_version(std::uint32_t version) { *major_version_ = version; }

 private:
  explicit PostgresHome(Directory directory)
      : Directory(std::move(directory)),
        path_for_subprocess_(syscall_path(".") == absolute_path(".")
                                 ? absolute_path(".")
                                 : "/proc/self/fd/" + std::to_string(kInheritedDirectoryFd)) {}

  // The path by which child processes (PostgreSQL's programs) reach this directory.
  std::string path_for_subprocess_;
  // Holds the exclusive flock() after try_lock() has succeeded.
  FileHandle lock_file_;
  std::unique_ptr<std::atomic<std::uint32_t>> major_version_ =
      std::make_unique<std::atomic<std::uint32_t>>();
};

// Writes kCopyMarkerFile if the node in `data_dir` has an SQL database.
[[nodiscard]] inline Result<void> mark_database_as_copy(const std::string& data_dir,
                                                        const std::string& id) {
  struct ::stat status{};
  if (::lstat((data_dir + "/sql/data").c_str(), &status) != 0 ||
      ::stat((data_dir + "/sql").c_str(), &status) != 0)
    return {};
  const auto owner =
      ::geteuid() == 0 ? std::optional(OsAccount{status.st_uid, status.st_gid}) : std::nullopt;
  const Result<Directory> home = Directory::open(data_dir + "/sql", owner);
  return home ? home->write_file_atomically(std::string(kCopyMarkerFile), id, Directory::Sync::kYes)
              : home.error();
}

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_HOME_HPP
