// SPDX-License-Identifier: Apache-2.0
// seshat/store/data_dir.hpp - creates, checks and locks the directory that contains all data of a
// node.
//
//   DIR/LOCK            empty; locked by the process that uses DIR
//   DIR/durable-mark    how far the database was synced (SyncedSequenceFile in store/wal.hpp)
//   DIR/rocksdb/        the database, which has its own LOCK
//   DIR/snapshots/      store/snapshot.hpp; created with the first snapshot
//   DIR/rejected        usually absent; marks the data as unusable, and contains the reason
//
// A directory with unrelated files and no Seshat data is refused before anything is created. So a
// mistyped data_dir can't put a database among someone else's files.
//
// Only the OS user who owns the directory may access it, because it contains all values and the
// password hashes.
//
// Threads: one owner.
#ifndef SESHAT_STORE_DATA_DIR_HPP
#define SESHAT_STORE_DATA_DIR_HPP

#include <rocksdb/env.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <filesystem>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/process.hpp"
#include "seshat/base/result.hpp"
#include "seshat/store/file_cache.hpp"

namespace seshat {

namespace store_detail {

// Syncs the directory `path`, which makes the names of its files durable.
inline rocksdb::Status sync_directory(rocksdb::Env& env, const std::string& path) {
  std::unique_ptr<rocksdb::Directory> directory;
  const rocksdb::Status status = env.NewDirectory(path, &directory);
  return status.ok() ? directory->Fsync() : status;
}

// Makes `path` accessible only to its owner. Does nothing on a simulated disk, which has no
// permissions.
inline void restrict_to_owner(const rocksdb::Env& env, const std::string& path) {
  if (is_real_disk(env)) seshat::restrict_permissions_to_owner(path);
}

}  // namespace store_detail

// Creates, checks and locks the directory that contains all data of a node.
class DataDir {
 public:
  // Creates `path` durably if it is absent, and locks it while this object exists.
  [[nodiscard]] static Result<DataDir> open(rocksdb::Env& env, const std::string& path) {
    Result<DataDir> dir = from_path(env, path);
    if (!dir) return dir;
    for (const auto step : {&DataDir::create_directories, &DataDir::check_is_usable, &DataDir::lock,
                            &DataDir::create_rocksdb_directory}) {
      if (Result<void> step_result = ((*dir).*step)(); !step_result) return step_result.error();
    }
    // Restrict access to the subdirectories too, because restricting the data directory itself can
    // fail. For example, it may be the root of a volume that another user owns.
    for (const std::string& directory : {dir->path(), dir->rocksdb_path(), dir->snapshots_path()}) {
      store_detail::restrict_to_owner(env, directory);
    }
    return dir;
  }
  // Opens and locks an existing data directory, without creating anything. Returns an error if
  // `path` contains no data of a node. A directory without the file LOCK stays unlocked, because
  // locking would create that file.
  [[nodiscard]] static Result<DataDir> open_existing(rocksdb::Env& env, const std::string& path) {
    Result<DataDir> dir = from_path(env, path);
    if (!dir) return dir;
    if (env.FileExists(dir->path_).IsNotFound()) return Error{dir->path_ + " does not exist"};
    if (Result<void> checked = dir->check_is_usable(); !checked) return checked.error();
    if (!dir->has_database()) return Error{dir->path_ + " contains no data of a node"};
    if (env.FileExists(dir->path_ + "/LOCK").ok()) {
      if (Result<void> locked = dir->lock(); !locked) return locked.error();
    }
    return dir;
  }

  DataDir(DataDir&& other) noexcept
      : env_(other.env_),
        path_(std::move(other.path_)),
        file_lock_(std::exchange(other.file_lock_, nullptr)) {}
  DataDir& operator=(DataDir&&) = delete;
  ~DataDir() {
    if (file_lock_ != nullptr) env_->UnlockFile(file_lock_).PermitUncheckedError();
  }

  [[nodiscard]] const std::string& path() const { return path_; }
  // These return the paths of the files and subdirectories in the data directory.
  [[nodiscard]] std::string rocksdb_path() const { return path_ + "/rocksdb"; }
  [[nodiscard]] std::string synced_sequence_file_path() const { return path_ + "/durable-mark"; }
  [[nodiscard]] std::string snapshots_path() const { return path_ + "/snapshots"; }
  // Marks the directory as unusable. Every later open() fails with an error that contains `why`.
  [[nodiscard]] Result<void> mark_unusable(const std::string& why) const {
    const std::string marker_path = path_ + "/rejected";
    rocksdb::Status status =
        rocksdb::WriteStringToFile(env_, why, marker_path, /*should_sync=*/true);
    if (status.ok()) status = store_detail::sync_directory(*env_, path_);
    if (status.ok()) return {};
    return Error{marker_path + " can't be written: " + status.ToString()};
  }
  // Creates the marker file `removed`, which says that the node was removed from its cluster. The
  // file only tells the operator's scripts that they may delete the directory.
  void create_node_removed_marker() const {
    rocksdb::WriteStringToFile(env_, "this node was removed from its cluster\n", path_ + "/removed")
        .PermitUncheckedError();
  }
  void delete_node_removed_marker() const {
    env_->DeleteFile(path_ + "/removed").PermitUncheckedError();
  }
  // Returns whether the directory contains a RocksDB database, even a partly initialized one.
  [[nodiscard]] bool has_database() const {
    return env_->FileExists(rocksdb_path() + "/CURRENT").ok();
  }

 private:
  static constexpr std::array<std::string_view, 7> kKnownFileNames{
      "LOCK", "durable-mark", "durable-mark.new", "rocksdb", "snapshots", "rejected", "lost+found"};

  DataDir(rocksdb::Env& env, std::string path) : env_(&env), path_(std::move(path)) {}
  [[nodiscard]] static Result<DataDir> from_path(rocksdb::Env& env, const std::string& path) {
    if (path.empty()) return Error{"no data directory is given: set node.data_dir"};
    // Make the path absolute and drop a final '/', for clear logs and for finding its parents.
    std::filesystem::path absolute = std::filesystem::absolute(path).lexically_normal();
    if (!absolute.has_filename()) absolute = absolute.parent_path();
    return DataDir(env, absolute.string());
  }

  [[nodiscard]] Result<void> create_directories() {
    std::vector<std::string> missing_directories;
    std::filesystem::path path = path_;
    while (path.has_relative_path() && env_->FileExists(path.string()).IsNotFound()) {
      missing_directories.push_back(path.string());
      path = path.parent_path();
    }
    for (; !missing_directories.empty(); missing_directories.pop_back()) {
      if (Result<void> created = create_directory_durably(missing_directories.back()); !created)
        return created;
    }
    return {};
  }
  // Creates `directory` and syncs its parent. Without the sync, a power failure could remove the
  // directory with everything in it.
  [[nodiscard]] Result<void> create_directory_durably(const std::string& directory) {
    rocksdb::Status status = env_->CreateDirIfMissing(directory);
    const std::string parent = std::filesystem::path(directory).parent_path().string();
    if (status.ok()) status = store_detail::sync_directory(*env_, parent);
    if (status.ok()) return {};
    return Error{"the data directory " + path_ + " can't be created: " + status.ToString()};
  }
  // Returns an error if the directory is unreadable, was marked by mark_unusable(), or has unknown
  // files instead of a node's data.
  [[nodiscard]] Result<void> check_is_usable() {
    bool is_directory = false;
    if (env_->IsDirectory(path_, &is_directory).ok() && !is_directory) {
      return Error{"the data directory " + path_ + " is not a directory"};
    }
    std::vector<std::string> file_names;
    const rocksdb::Status status = env_->GetChildren(path_, &file_names);
    // RocksDB also returns NotFound if permission is denied.
    if (status.IsNotFound() && ::access(path_.c_str(), R_OK | X_OK) != 0 && errno == EACCES) {
      return Error{
          "the data directory " + path_ +
          " can't be read: permission denied. It must belong to the user that runs this node"};
    }
    if (!status.ok()) {
      return Error{"the data directory " + path_ + " can't be read: " + status.ToString()};
    }
    const auto has_file = [&file_names](std::string_view name) {
      return std::find(file_names.begin(), file_names.end(), name) != file_names.end();
    };
    if (has_file("rejected")) return error_from_unusable_marker();
    if (has_file("rocksdb") || has_file("durable-mark")) return {};
    for (const std::string& name : file_names) {
      if (name == "." || name == "..") continue;
      if (std::find(kKnownFileNames.begin(), kKnownFileNames.end(), name) != kKnownFileNames.end())
        continue;
      return Error{path_ + " contains '" + name +
                   "' but no seshat data: choose an empty or new directory as node.data_dir"};
    }
    return {};
  }
  // Returns the error for a data directory that was marked as unusable. The reason is read from the
  // file "rejected".
  [[nodiscard]] Error error_from_unusable_marker() const {
    std::string why;
    const rocksdb::Status status = rocksdb::ReadFileToString(env_, path_ + "/rejected", &why);
    return Error{path_ + " can't be used: " + (status.ok() ? why : status.ToString())};
  }
  // Locks the data directory, so that no other process can use it.
  [[nodiscard]] Result<void> lock() {
    const std::string lock_path = path_ + "/LOCK";
    const rocksdb::Status status = env_->LockFile(lock_path, &file_lock_);
    if (status.ok()) return {};
    file_lock_ = nullptr;
    // RocksDB returns the same status code for every locking failure; only the text differs.
    if (status.ToString().find("lock hold by current process") != std::string::npos) {
      return Error{path_ + " is already open in this program: a data directory can be opened once"};
    }
    if (status.ToString().find("ock file") == std::string::npos) {
      return Error{"the data directory " + path_ + " can't be written: " + status.ToString()};
    }
    return Error{"another seshat uses " + path_ +
                 ": stop it first, or give each node its own data directory (`fuser " + lock_path +
                 "` shows the process; " + status.ToString() + ")"};
  }
  // Creates the directory `rocksdb` durably. RocksDB would create it without syncing the parent, so
  // a power failure could remove the new directory.
  [[nodiscard]] Result<void> create_rocksdb_directory() {
    if (env_->FileExists(rocksdb_path()).ok()) return {};
    return create_directory_durably(rocksdb_path());
  }

  rocksdb::Env* env_;
  std::string path_;
  rocksdb::FileLock* file_lock_ = nullptr;
};

}  // namespace seshat

#endif  // SESHAT_STORE_DATA_DIR_HPP
