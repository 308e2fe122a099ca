// seshat/postgres/home.hpp - the directory `sql` in the data directory, where PostgreSQL lives.
//
//   sql/data/             PostgreSQL's data directory
//   sql/copy              a sql::Copy: what that directory is good for
//   sql/lock              locked while any program of PostgreSQL runs here
//   sql/.s.PGSQL.5432     the socket of the server; 5433: of the keys; 5434: of the primary
//
// On Linux, programs reach it as /proc/self/fd/9. So the paths of sockets are short enough, and a
// server that runs as another user needs no access to the directories above.
//
// Threads: any, after open().
#ifndef SESHAT_POSTGRES_HOME_HPP
#define SESHAT_POSTGRES_HOME_HPP

#include <fcntl.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <filesystem>
#include <optional>
#include <string>
#include <string_view>
#include <system_error>
#include <utility>
#include <vector>

#include "seshat/backup/disk_file.hpp"
#include "seshat/base/result.hpp"
#include "seshat/postgres/installation.hpp"
#include "seshat/postgres/pipe.hpp"

namespace seshat::postgres {

// The port numbers in the names of the sockets.
enum class Port : std::uint16_t { kServer = 5432, kKeys = 5433, kPrimary = 5434 };

class Home {
 public:
  // The file descriptors that programs inherit.
  static constexpr int kLockFd = 8;
  static constexpr int kDirectoryFd = 9;

  // `user`: sql.user.
  [[nodiscard]] static Result<Home> open(const std::string& data_dir, const std::string& user) {
    const Result<std::optional<Account>> account = find_account(user);
    if (!account) return account.error();
    Home home;
    home.account_ = *account;
    home.name_ = (std::filesystem::absolute(data_dir) / "sql").lexically_normal().string();
    ::mkdir(home.name_.c_str(), 0700);
    home.directory_ = FileHandle(::open(home.name_.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
    if (home.directory_.fd() < 0) return system_error(home.name_ + " can't be opened");
    if (Result<void> synced = backup::sync_directory(data_dir); !synced) return synced.error();
    home.own_path_ = "/proc/self/fd/" + std::to_string(home.directory_.fd());
    home.their_path_ = "/proc/self/fd/" + std::to_string(kDirectoryFd);
    if (::access((home.own_path_ + "/.").c_str(), X_OK) != 0)
      home.own_path_ = home.their_path_ = home.name_;
    if (Result<void> given = home.give_away("."); !given) return given.error();
    return home;
  }

  // The path of a file in it: for messages, for this process, and for programs of PostgreSQL.
  [[nodiscard]] std::string name_of(std::string_view file) const { return name_ + "/" += file; }
  [[nodiscard]] std::string path(std::string_view file) const { return own_path_ + "/" += file; }
  [[nodiscard]] std::string their_path(std::string_view file = {}) const {
    return file.empty() ? their_path_ : their_path_ + "/" += file;
  }
  [[nodiscard]] static std::string socket(Port port) {
    return ".s.PGSQL." + std::to_string(static_cast<int>(port));
  }
  [[nodiscard]] int fd() const { return directory_.fd(); }
  // nullopt: programs run as the user of this process.
  [[nodiscard]] const std::optional<Account>& account() const { return account_; }

  [[nodiscard]] bool has(std::string_view file) const {
    return ::access(path(file).c_str(), F_OK) == 0;
  }
  [[nodiscard]] std::string read(std::string_view file) const { return contents_of(path(file)); }
  // The names in a directory.
  [[nodiscard]] std::vector<std::string> list(std::string_view directory) const {
    std::vector<std::string> names;
    std::error_code error;
    for (std::filesystem::directory_iterator at(path(directory), error), end; !error && at != end;
         at.increment(error)) {
      names.push_back(at->path().filename().string());
    }
    return names;
  }
  // With everything in it. Whatever remains makes a later step fail.
  void remove(std::string_view file) const {
    std::error_code ignored;
    std::filesystem::remove_all(path(file), ignored);
  }
  [[nodiscard]] Result<void> give_away(std::string_view file) const {
    if (!account_ || ::lchown(path(file).c_str(), account_->user, account_->group) == 0) return {};
    return system_error(name_of(file) + " can't be given to sql.user");
  }

  enum class Sync : std::uint8_t { kNo, kYes };
  // The file appears when it is complete. Zeros fill it up to `size_bytes`.
  [[nodiscard]] Result<void> write(const std::string& file, std::string_view contents, Sync sync,
                                   std::size_t size_bytes = 0) const {
    const std::string partial = file + ".new";
    ::unlink(path(partial).c_str());
    const FileHandle out(
        ::open(path(partial).c_str(), O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600));
    if (out.fd() < 0) return system_error(name_of(file) + " can't be written");
    if (Result<void> done = backup::write_all(out.fd(), contents, name_of(file)); !done)
      return done;
    if (Result<void> given = give_away(partial); !given) return given;
    const auto size = static_cast<off_t>(std::max(size_bytes, contents.size()));
    if (::ftruncate(out.fd(), size) != 0 || (sync == Sync::kYes && !backup::sync_file(out.fd())) ||
        ::rename(path(partial).c_str(), path(file).c_str()) != 0) {
      return system_error(name_of(file) + " can't be written");
    }
    if (sync == Sync::kNo) return {};
    return backup::sync_directory(std::filesystem::path(path(file)).parent_path());
  }

  // Programs inherit the lock. It is free when the last one of an earlier process has ended.
  [[nodiscard]] bool try_lock() {
    if (lock_.fd() >= 0) return true;
    FileHandle file(
        ::open(path("lock").c_str(), O_RDONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600));
    if (file.fd() >= 0 && ::flock(file.fd(), LOCK_EX | LOCK_NB) == 0) lock_ = std::move(file);
    return lock_.fd() >= 0;
  }
  [[nodiscard]] int lock_fd() const { return lock_.fd(); }

 private:
  Home() = default;

  std::string name_;
  std::string own_path_;
  std::string their_path_;
  FileHandle directory_;
  FileHandle lock_;
  std::optional<Account> account_;
};

}  // namespace seshat::postgres

#endif  // SESHAT_POSTGRES_HOME_HPP
