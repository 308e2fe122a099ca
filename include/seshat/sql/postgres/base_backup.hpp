// SPDX-License-Identifier: Apache-2.0
// seshat/sql/postgres/base_backup.hpp - produces a backup of the SQL database, on any node.
//
//   read_next_chunk() ...   returns pg_basebackup's archive, then the WAL files that are complete
//   pause_outbox()          pauses the outbox, and fixes the WAL position at which the backup ends
//   resume_outbox()
//   read_next_chunk() ...   returns the WAL up to that position; the last file is padded with zeros
//
// A temporary replication slot keeps the primary from deleting WAL that the backup needs.
// backup/sql_file.hpp describes the format of the backup.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_SQL_POSTGRES_BASE_BACKUP_HPP
#define SESHAT_SQL_POSTGRES_BASE_BACKUP_HPP

#include <sys/socket.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/backup/sql_file.hpp"
#include "seshat/base/result.hpp"
#include "seshat/sql/postgres/connection.hpp"
#include "seshat/sql/postgres/home.hpp"
#include "seshat/sql/postgres/settings.hpp"
#include "seshat/sql/postgres/subprocess.hpp"
#include "seshat/sql/postgres/wal_files.hpp"

namespace seshat::postgres {

// Produces a backup of the SQL database: pg_basebackup's archive, followed by the WAL.
class BaseBackup {
 public:
  // Starts a backup of the primary. `name` must be unique among backups, and consist of letters and
  // digits.
  [[nodiscard]] static Result<std::unique_ptr<BaseBackup>> begin(const PostgresHome& home,
                                                                 const std::string& bin,
                                                                 const std::string& name,
                                                                 const std::string& history) {
    auto primary = Connection::open(home, {Port::kPrimary});
    if (!primary) return primary.error();
    const auto slot = (*primary)->query_row(
        "SELECT pg_current_wal_flush_lsn(), pg_walfile_name(pg_current_wal_insert_lsn()) FROM "
        "pg_create_physical_replication_slot('backup_" +
            name + "', true, true)",
        2);
    if (!slot) return slot.error();
    std::array<int, 2> ends{};
    if (::socketpair(AF_UNIX, SOCK_STREAM, 0, ends.data()) != 0)
      return error_from_errno("no backup can begin");
    auto backup = std::make_unique<BaseBackup>(*std::move(primary), FileHandle(ends[0]));
    const FileHandle child_socket(ends[1]);
    backup->timeline_ = static_cast<std::uint32_t>(parse_hex_prefix((*slot)[1].substr(0, 8)));
    backup->next_segment_start_ = parse_lsn((*slot)[0]) / kWalSegmentBytes * kWalSegmentBytes;
    backup->set_output(
        backup::encode_tar_member(backup::kWalOriginFileName,
                                  history + " " + format_lsn(backup->next_segment_start_) + "\n"));
    backup->pg_basebackup_.emplace(
        home, Subprocess::Options{
                  {bin + "/pg_basebackup", "--pgdata=-", "--format=tar", "--wal-method=none",
                   "--no-manifest", "--checkpoint=fast", "--host=" + home.subprocess_path(),
                   "--port=" + std::to_string(static_cast<int>(Port::kPrimary)),
                   "--username=" + std::string(kSuperuserName)},
                  {},
                  child_socket.fd()});
    backup->pg_basebackup_->send_signal(0);  // only waits until the child has its socket
    return backup;
  }
  BaseBackup(std::unique_ptr<Connection> primary, FileHandle archive)
      : primary_connection_(std::move(primary)), tar_socket_(std::move(archive)) {}

  // Returns the next bytes of the backup. After the first empty result, the caller must call
  // pause_outbox() and resume_outbox(), and then read on. The next empty result ends the backup.
  [[nodiscard]] Result<std::string> read_next_chunk() {
    constexpr std::size_t kChunkBytes = 1 << 20;
    Result<void> taken;
    if (output_.empty() && pg_basebackup_) taken = read_tar_stream(kChunkBytes);
    if (output_.empty() && taken) taken = read_segment();
    if (!taken) return taken.error();
    std::string piece = output_.substr(sent_bytes_, kChunkBytes);
    sent_bytes_ += piece.size();
    if (sent_bytes_ == output_.size()) set_output({});
    return piece;
  }

  // Pauses the outbox (Redis commands queued by SQL), and records the current WAL position as the
  // end of the backup.
  [[nodiscard]] Result<void> pause_outbox(const PostgresHome& home) {
    auto paused = Connection::open(home, {Port::kPrimary, std::string(kKeysDatabase)});
    if (!paused) return paused.error();
    pause_connection_ = *std::move(paused);
    const auto now = primary_connection_->query_row("SELECT pg_current_wal_insert_lsn()");
    if (!now) return now.error();
    end_lsn_ = parse_lsn(now->front());
    return primary_connection_->await_wal_in_raft_log();
  }
  // Resumes the outbox (Redis commands queued by SQL) after pause_outbox(). Fails if the pause
  // ended early because its connection broke.
  [[nodiscard]] Result<void> resume_outbox() {
    const std::unique_ptr<Connection> paused = std::move(pause_connection_);
    return paused ? paused->execute("") : Error{"this backup has not paused"};
  }
  [[nodiscard]] bool is_complete() const {
    return end_lsn_ && next_segment_start_ >= *end_lsn_ && output_.empty();
  }

 private:
  void set_output(std::string bytes) {
    output_ = std::move(bytes);
    sent_bytes_ = 0;
  }

  // Reads from pg_basebackup until `output_` holds at least `size_bytes` or the tar stream ends.
  [[nodiscard]] Result<void> read_tar_stream(std::size_t size_bytes) {
    while (output_.size() < size_bytes) {
      const std::string_view bytes = tar_socket_.read();
      if (bytes.empty()) return finish_tar_stream();
      output_ += bytes;
    }
    return {};
  }
  [[nodiscard]] Result<void> finish_tar_stream() {
    Result<void> ended = pg_basebackup_->wait_for_exit(std::chrono::seconds(10))
                             .value_or(Error{"pg_basebackup does not end"});
    if (!ended) return ended;
    pg_basebackup_.reset();
    if (timeline_ == 1) return {};
    const Result<std::string> history =
        primary_connection_->read_wal_file(history_file_name(timeline_), kWalSegmentBytes);
    if (!history) return history.error();
    output_ += backup::encode_tar_member("pg_wal/" + history_file_name(timeline_), *history);
    return {};
  }

  // Reads the next WAL file into output_. The base backup begins with a checkpoint, so it needs no
  // WAL from before begin().
  [[nodiscard]] Result<void> read_segment() {
    const auto flushed = primary_connection_->query_row("SELECT pg_current_wal_flush_lsn()");
    if (!flushed) return flushed.error();
    const Lsn end =
        end_lsn_.value_or(parse_lsn(flushed->front()) / kWalSegmentBytes * kWalSegmentBytes);
    while (output_.empty() && next_segment_start_ < end) {
      const std::string name = segment_file_name(timeline_, next_segment_start_);
      Result<std::string> bytes = primary_connection_->read_wal_file(
          name, std::min(end - next_segment_start_, kWalSegmentBytes));
      if (!bytes) return bytes.error();
      next_segment_start_ += kWalSegmentBytes;
      if (bytes->empty() && !has_read_wal_segment_) continue;
      if (bytes->empty()) return Error{"the primary does not have the WAL file " + name};
      has_read_wal_segment_ = true;
      bytes->resize(kWalSegmentBytes);
      set_output(backup::encode_tar_member("pg_wal/" + name, *bytes));
    }
    return {};
  }

  const std::unique_ptr<Connection> primary_connection_;
  std::unique_ptr<Connection> pause_connection_;  // the outbox is paused while this is open
  Socket tar_socket_;
  std::optional<Subprocess> pg_basebackup_;  // reset when its output ends
  std::uint32_t timeline_ = 0;
  Lsn next_segment_start_ = 0;  // the next WAL file begins here
  std::optional<Lsn> end_lsn_;  // WAL position at which the backup ends; set by pause_outbox()
  bool has_read_wal_segment_ = false;
  std::string output_;
  std::size_t sent_bytes_ = 0;  // bytes of output_ that read_next_chunk() has returned
};

}  // namespace seshat::postgres

#endif  // SESHAT_SQL_POSTGRES_BASE_BACKUP_HPP
