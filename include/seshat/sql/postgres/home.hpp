// SPDX-License-Identifier: Apache-2.0
// seshat/sql/postgres/home.hpp - the directory `sql` in the data directory, where PostgreSQL lives.
//
//   sql/data/             PostgreSQL's data directory
//   sql/copy              a sql::Copy: what that directory is good for
//   sql/next/             a copy that is being made; sql/next-copy says that it is complete
//   sql/old/              the copy that it has replaced, until that is deleted
//   sql/lock              locked while any program of PostgreSQL runs here
//   sql/.s.PGSQL.5432     the socket of the server; 5433: of the keys; 5434: of the primary
//
// On Linux, programs reach it as /proc/self/fd/9. So the paths of sockets are short enough, and a
// server that runs as another user needs no access to the directories above.
//
// Threads: any, after open().
#ifndef SESHAT_SQL_POSTGRES_HOME_HPP
#define SESHAT_SQL_POSTGRES_HOME_HPP

#include <fcntl.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <system_error>
#include <utility>

#include "seshat/backup/disk_file.hpp"
#include "seshat/base/result.hpp"
#include "seshat/sql/postgres/directory.hpp"
#include "seshat/sql/postgres/installation.hpp"
#include "seshat/sql/postgres/pipe.hpp"

namespace seshat::postgres {

// The port numbers in the names of the Unix sockets. kServer reaches this node's PostgreSQL, kKeys
// the Redis keys, and kPrimary the PostgreSQL primary on whichever node it runs.
enum class Port : std::uint16_t { kServer = 5432, kKeys = 5433, kPrimary = 5434 };

// The directory <data_dir>/sql, which holds all files and sockets of this node's PostgreSQL.
class Home : public Directory {
 public:
  // File descriptor numbers under which child programs inherit the lock file and this directory.
  static constexpr int kLockFd = 8;
  static constexpr int kDirectoryFd = 9;

  // Opens or creates the directory `sql` in `data_dir`. `user` is the setting sql.user.
  [[nodiscard]] static Result<Home> open(const std::string& data_dir, const std::string& user) {
    const Result<std::optional<Account>> account = find_account(user);
    if (!account) return account.error();
    Result<Directory> directory = Directory::open(data_dir + "/sql", *account);
    if (!directory) return directory.error();
    return Home(*std::move(directory));
  }

  // Returns the path by which PostgreSQL's programs reach `file` in this directory.
  [[nodiscard]] std::string child_path(std::string_view file = {}) const {
    return file.empty() ? child_path_ : child_path_ + "/" += file;
  }
  // Returns the file name of the Unix socket for `port`.
  [[nodiscard]] static std::string socket(Port port) {
    return ".s.PGSQL." + std::to_string(static_cast<int>(port));
  }
  // Connects to the Unix socket for `port` in this directory.
  [[nodiscard]] Result<std::shared_ptr<Socket>> connect(Port port) const {
    const ActingAs owner = as_owner();
    return connect_to(path(socket(port)));
  }

  // Tries to lock the directory. Child programs inherit the lock, so this returns false while a
  // program of an earlier node process still runs.
  [[nodiscard]] bool try_lock() {
    if (lock_.fd() >= 0) return true;
    FileHandle file(::open(path("lock").c_str(),
                           O_RDONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK, 0600));
    if (file.fd() >= 0 && ::flock(file.fd(), LOCK_EX | LOCK_NB) == 0) lock_ = std::move(file);
    return lock_.fd() >= 0;
  }
  [[nodiscard]] int lock_fd() const { return lock_.fd(); }

 private:
  explicit Home(Directory directory)
      : Directory(std::move(directory)),
        child_path_(path(".") == name_of(".") ? name_of(".")
                                              : "/proc/self/fd/" + std::to_string(kDirectoryFd)) {}

  // The path by which child processes (PostgreSQL's programs) reach this directory.
  std::string child_path_;
  // The file on which this process holds an exclusive flock(), once it has locked the directory.
  FileHandle lock_;
};

}  // namespace seshat::postgres

#endif  // SESHAT_SQL_POSTGRES_HOME_HPP
