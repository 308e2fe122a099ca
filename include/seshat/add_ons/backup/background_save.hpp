// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/background_save.hpp - BGSAVE.
//
// Threads: the event loop makes every call. The file is written on a thread of its own.
#ifndef SESHAT_ADD_ONS_BACKUP_BACKGROUND_SAVE_HPP
#define SESHAT_ADD_ONS_BACKUP_BACKGROUND_SAVE_HPP

#include <filesystem>
#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "seshat/add_ons/backup/disk_file.hpp"
#include "seshat/add_ons/backup/rdb_file.hpp"
#include "seshat/add_ons/backup/service.hpp"
#include "seshat/base/log.hpp"

namespace seshat {

// Copies all keys to an RDB file in the data directory.
//
//   BackupService::read_next_records() ──> a chunk ──> background thread: RdbWriter ──> dump.rdb
//         ^                                                                   │
//         └──────────────────────────── next chunk ───────────────────────────┘
//
// An older file stays until the new one is complete.
//
// Bounds:  only one save runs at a time, and it counts towards kMaxConcurrentBackups. The save
//          fails if free space drops below min_free_disk_mb, because a full disk stops the node.
class BackgroundSave {
 public:
  struct Environment {
    std::string path;  // path of the RDB file
    std::uint64_t min_free_disk_mb = 0;
    // Runs a function on the event loop. Any thread may call it.
    std::function<void(std::function<void()>)> post;
    const NodeClock& clock;
    Logger logger;
  };
  BackgroundSave(BackupService& backups, Environment environment)
      : backup_service_(backups),
        environment_(std::move(environment)),
        status_{.last_saved_at_secs = environment_.clock.wall_clock_ms() / 1000} {}
  BackgroundSave(const BackgroundSave&) = delete;
  BackgroundSave& operator=(const BackgroundSave&) = delete;

  void begin() {
    status_.is_running = true;
    status_.started_at_ms = environment_.clock.now_ms();
    backup_service_.begin_backup([this](const Result<StartedBackup>& start_result) {
      if (!start_result) return finish_save(start_result.error());
      backup_ = *start_result;
      save_next_chunk();
    });
  }
  [[nodiscard]] const BgsaveStatus& status() const { return status_; }

 private:
  // Reads the next chunk of the backup and writes it on a background thread. Repeats until the
  // backup ends or fails.
  void save_next_chunk() {
    backup_service_.read_next_records(backup_.id, [this](const Result<std::string>& chunk) {
      if (!chunk) return finish_save(chunk.error());
      if (!std::exchange(is_save_thread_started_, true)) {
        save_thread_.start(1, "seshat-save");
        save_thread_.post(lower_thread_priority);
      }
      save_thread_.post([this, records = *chunk] {
        environment_.post([this, write_result = write_chunk_or_commit(records),
                           is_end_of_backup = records.empty()] {
          write_result && !is_end_of_backup ? save_next_chunk() : finish_save(write_result);
        });
      });
    });
  }
  // Appends records to the RDB file, or commits the file if `records` is empty. Runs on
  // `save_thread_`. The event loop does not touch the file until this function returns.
  [[nodiscard]] Result<void> write_chunk_or_commit(std::string_view records) {
    if (Result<void> checked = check_free_disk_space(); !checked) return checked;
    if (!rdb_file_) {
      Result<backup::AtomicFile> created = backup::AtomicFile::create(environment_.path);
      if (!created) return created.error();
      rdb_file_.emplace(*std::move(created));
      rdb_writer_ = std::make_unique<backup::RdbWriter>(
          backup_.info, [this](std::string_view bytes) { return rdb_file_->write(bytes); });
    }
    const bool is_end_of_backup = records.empty();
    for (backup::Record record; !records.empty();) {
      if (backup::take_record(records, record) != backup::ParseStatus::kRecord) {
        return Error{"a record can't be read"};
      }
      if (Result<void> added = rdb_writer_->add(record); !added) return added;
    }
    if (!is_end_of_backup) return {};
    if (Result<void> finished = rdb_writer_->finish(); !finished) return finished;
    return rdb_file_->commit();
  }
  // Returns an error if free disk space is below the minimum. Asks the file system directly,
  // because Storage::disk_low() lags by up to a second. The RDB file could fill the disk in that
  // time.
  [[nodiscard]] Result<void> check_free_disk_space() const {
    std::error_code error;
    const auto directory = std::filesystem::path(environment_.path).parent_path();
    const std::filesystem::space_info space = std::filesystem::space(directory, error);
    if (error || space.available >> 20 >= environment_.min_free_disk_mb) return {};
    return Error{"the disk would have less than limits.min_free_disk_mb left (" +
                 std::to_string(environment_.min_free_disk_mb) +
                 " MB). Free some space, or use `seshat backup` with a file on another disk"};
  }
  void finish_save(const Result<void>& result) {
    if (backup_.id != 0) backup_service_.end_backup(std::exchange(backup_.id, 0));
    rdb_writer_.reset();
    rdb_file_.reset();
    status_.is_running = false;
    status_.last_duration_ms = environment_.clock.now_ms() - status_.started_at_ms;
    status_.last_error = result ? "" : result.error().text;
    if (result) {
      status_.last_saved_at_secs = environment_.clock.wall_clock_ms() / 1000;
    } else {
      environment_.logger.error("BGSAVE failed",
                                {{"path", environment_.path}, {"reason", status_.last_error}});
    }
  }

  BackupService& backup_service_;
  const Environment environment_;
  BgsaveStatus status_;
  StartedBackup backup_;
  // The output file and its writer. `save_thread_` uses them during write_chunk_or_commit().
  std::optional<backup::AtomicFile> rdb_file_;
  std::unique_ptr<backup::RdbWriter> rdb_writer_;
  bool is_save_thread_started_ = false;
  ThreadPool save_thread_;  // destroyed first, because its work uses the other members
};

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_BACKUP_BACKGROUND_SAVE_HPP
