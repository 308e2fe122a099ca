// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/base_backup.hpp - produces a backup of the SQL database, on any node.
//
//   read_next_chunk() ...         returns pg_basebackup's archive, then the complete WAL files
//   pause_outbox_and_mark_end()   records the WAL position at which the backup ends
//   resume_outbox()
//   read_next_chunk() ...         returns the WAL up to that position, zero-padded to a whole file
//
// The outbox holds the Redis commands that SQL transactions have queued (outbox.hpp).
//
// A temporary replication slot keeps the primary from deleting WAL that the backup needs.
// backup/sql_file.hpp describes the format of the backup.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_BASE_BACKUP_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_BASE_BACKUP_HPP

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

#include "seshat/add_ons/backup/sql_file.hpp"
#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/add_ons/sql/postgres/settings.hpp"
#include "seshat/add_ons/sql/postgres/subprocess.hpp"
#include "seshat/add_ons/sql/postgres/wal_files.hpp"
#include "seshat/base/result.hpp"

namespace seshat::postgres {

// Produces a backup of the SQL database: pg_basebackup's archive, followed by the WAL.
class BaseBackup {
 public:
  // Starts a backup of the primary. `backup_name` must be unique among backups, and consist of
  // letters and digits.
  [[nodiscard]] static Result<std::unique_ptr<BaseBackup>> begin(const PostgresHome& home,
                                                                 const std::string& bin_dir,
                                                                 const std::string& backup_name,
                                                                 const std::string& history_id) {
    auto primary_connection = Connection::open(home, {UnixSocketPort::kPrimary});
    if (!primary_connection) return primary_connection.error();
    const auto start_position_row = (*primary_connection)
                                        ->query_row(
                                            "SELECT pg_current_wal_flush_lsn(), "
                                            "pg_walfile_name(pg_current_wal_insert_lsn()) FROM "
                                            "pg_create_physical_replication_slot('backup_" +
                                                backup_name + "', true, true)",
                                            2);
    if (!start_position_row) return start_position_row.error();
    std::array<int, 2> socket_fds{};
    if (::socketpair(AF_UNIX, SOCK_STREAM, 0, socket_fds.data()) != 0)
      return error_from_errno("no backup can begin");
    auto backup =
        std::make_unique<BaseBackup>(*std::move(primary_connection), FileHandle(socket_fds[0]));
    const FileHandle child_socket(socket_fds[1]);
    backup->timeline_ =
        static_cast<std::uint32_t>(parse_leading_hex((*start_position_row)[1].substr(0, 8)));
    backup->next_segment_start_lsn_ =
        parse_lsn((*start_position_row)[0]) / kWalSegmentBytes * kWalSegmentBytes;
    backup->set_pending_output(backup::encode_tar_member(
        backup::kWalOriginFileName,
        history_id + " " + format_lsn(backup->next_segment_start_lsn_) + "\n"));
    backup->pg_basebackup_.emplace(
        home,
        Subprocess::Options{
            .arguments = {bin_dir + "/pg_basebackup", "--pgdata=-", "--format=tar",
                          "--wal-method=none", "--no-manifest", "--checkpoint=fast",
                          "--host=" + home.path_for_subprocess(),
                          "--port=" + std::to_string(static_cast<int>(UnixSocketPort::kPrimary)),
                          "--username=" + std::string(kSuperuserName)},
            .stdout_fd = child_socket.fd()});
    backup->pg_basebackup_->send_signal(0);  // waits until the child has inherited the socket
    return backup;
  }
  BaseBackup(std::unique_ptr<Connection> primary_connection, FileHandle tar_socket)
      : primary_connection_(std::move(primary_connection)), tar_socket_(std::move(tar_socket)) {}

  // Returns the next bytes of the backup. The backup has two parts, and an empty result marks the
  // end of each. Between the parts, call pause_outbox_and_mark_end() and resume_outbox().
  [[nodiscard]] Result<std::string> read_next_chunk() {
    Result<void> refill_result;
    if (pending_output_.empty() && pg_basebackup_) refill_result = read_basebackup_output();
    if (pending_output_.empty() && refill_result) refill_result = read_next_wal_segment();
    if (!refill_result) return refill_result.error();
    std::string chunk = pending_output_.substr(output_read_offset_, kChunkBytes);
    output_read_offset_ += chunk.size();
    if (output_read_offset_ == pending_output_.size()) set_pending_output({});
    return chunk;
  }

  // Pauses the outbox, and records the current WAL position as the end of the backup. Then waits
  // until the WAL up to that position is in the Raft log.
  [[nodiscard]] Result<void> pause_outbox_and_mark_end(const PostgresHome& home) {
    auto pause_connection =
        Connection::open(home, {UnixSocketPort::kPrimary, std::string(kRedisPseudoDatabase)});
    if (!pause_connection) return pause_connection.error();
    outbox_pause_connection_ = *std::move(pause_connection);
    const auto insert_lsn_row =
        primary_connection_->query_row("SELECT pg_current_wal_insert_lsn()");
    if (!insert_lsn_row) return insert_lsn_row.error();
    end_lsn_ = parse_lsn(insert_lsn_row->front());
    return primary_connection_->await_wal_in_raft_log();
  }
  // Resumes the outbox after pause_outbox_and_mark_end(). The pause lasts only while a connection
  // to the primary stays open, so this fails if that connection has broken.
  [[nodiscard]] Result<void> resume_outbox() {
    const std::unique_ptr<Connection> pause_connection = std::move(outbox_pause_connection_);
    return pause_connection ? pause_connection->execute("") : Error{"this backup has not paused"};
  }
  [[nodiscard]] bool is_complete() const {
    return end_lsn_ && next_segment_start_lsn_ >= *end_lsn_ && pending_output_.empty();
  }

 private:
  static constexpr std::size_t kChunkBytes = 1 << 20;

  void set_pending_output(std::string bytes) {
    pending_output_ = std::move(bytes);
    output_read_offset_ = 0;
  }

  // Reads from pg_basebackup until `pending_output_` holds at least kChunkBytes or the tar
  // stream ends.
  [[nodiscard]] Result<void> read_basebackup_output() {
    while (pending_output_.size() < kChunkBytes) {
      const std::string_view bytes = tar_socket_.read();
      if (bytes.empty()) return finish_basebackup_output();
      pending_output_ += bytes;
    }
    return {};
  }
  [[nodiscard]] Result<void> finish_basebackup_output() {
    Result<void> exit_result = pg_basebackup_->wait_for_exit(std::chrono::seconds(10))
                                   .value_or(Error{"pg_basebackup does not end"});
    if (!exit_result) return exit_result;
    pg_basebackup_.reset();
    if (timeline_ == 1) return {};
    const Result<std::string> timeline_history =
        primary_connection_->read_wal_file(history_file_name(timeline_), kWalSegmentBytes);
    if (!timeline_history) return timeline_history.error();
    pending_output_ +=
        backup::encode_tar_member("pg_wal/" + history_file_name(timeline_), *timeline_history);
    return {};
  }

  // Reads the next WAL file into pending_output_. WAL from before begin() is not needed, because
  // pg_basebackup starts with a checkpoint.
  [[nodiscard]] Result<void> read_next_wal_segment() {
    const auto flush_lsn_row = primary_connection_->query_row("SELECT pg_current_wal_flush_lsn()");
    if (!flush_lsn_row) return flush_lsn_row.error();
    const Lsn read_end_lsn =
        end_lsn_.value_or(parse_lsn(flush_lsn_row->front()) / kWalSegmentBytes * kWalSegmentBytes);
    while (pending_output_.empty() && next_segment_start_lsn_ < read_end_lsn) {
      const std::string segment_name = segment_file_name(timeline_, next_segment_start_lsn_);
      Result<std::string> bytes = primary_connection_->read_wal_file(
          segment_name, std::min(read_end_lsn - next_segment_start_lsn_, kWalSegmentBytes));
      if (!bytes) return bytes.error();
      next_segment_start_lsn_ += kWalSegmentBytes;
      if (bytes->empty() && !has_found_first_segment_) continue;
      if (bytes->empty()) return Error{"the primary does not have the WAL file " + segment_name};
      has_found_first_segment_ = true;
      bytes->resize(kWalSegmentBytes);
      set_pending_output(backup::encode_tar_member("pg_wal/" + segment_name, *bytes));
    }
    return {};
  }

  const std::unique_ptr<Connection> primary_connection_;
  std::unique_ptr<Connection> outbox_pause_connection_;  // the outbox is paused while this is open
  Socket tar_socket_;
  std::optional<Subprocess> pg_basebackup_;  // nullopt once the program's output has ended
  std::uint32_t timeline_ = 0;
  Lsn next_segment_start_lsn_ = 0;  // the next WAL file begins here
  // End of the backup; set by pause_outbox_and_mark_end().
  std::optional<Lsn> end_lsn_;
  bool has_found_first_segment_ = false;
  std::string pending_output_;
  // Offset of the first unread byte in pending_output_.
  std::size_t output_read_offset_ = 0;
};

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_BASE_BACKUP_HPP
