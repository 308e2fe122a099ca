// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/sql_backup.hpp - the SQL part of `seshat backup`.
//
//   BEGIN, READ ...     copies a base backup, and the WAL so far
//   PAUSE               pauses the outbox; the backup represents this moment
//                       (the caller now begins the backup of the keys)
//   RESUME, READ ...    resumes the outbox, and copies the WAL up to the pause
//
// The outbox holds the Redis commands that SQL transactions queue with `at_commit`. Because of the
// pause, each command in a backup has either been applied to the keys, or is still in the outbox.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_SQL_BACKUP_HPP
#define SESHAT_ADD_ONS_CLI_SQL_BACKUP_HPP

#include <cstdint>
#include <memory>
#include <ostream>
#include <string>
#include <utility>

#include "seshat/add_ons/backup/file.hpp"
#include "seshat/add_ons/backup/sql_file.hpp"
#include "seshat/add_ons/cli/client.hpp"
#include "seshat/base/result.hpp"

namespace seshat::cli {

// Copies the SQL database into a backup file, for `seshat backup`.
class SqlBackup {
 public:
  // `history` is BackupInfo::history. It becomes the second line of the first file, because the
  // BackupInfo follows only after the whole database.
  SqlBackup(const Options& options, backup::Writer& writer, std::string history)
      : options_(options), writer_(writer), history_(std::move(history)) {}

  // Copies PostgreSQL's base backup and the WAL so far. Then pauses the outbox, so that the caller
  // can begin a consistent backup of the keys.
  [[nodiscard]] Result<void> copy_database_then_pause_outbox(std::ostream& err) {
    const detail::CommandOutcome begin_outcome =
        detail::call_with_retries(options_, {"SESHAT.SQL", "BACKUP", "BEGIN"}, client_, err);
    if (begin_outcome.exit_code != kDone)
      return Error{"the SQL database can't be copied: " + begin_outcome.error_message +
                   "; --without-sql leaves it out"};
    backup_id_ = begin_outcome.reply.text;
    if (Result<void> copy_result = copy_available_bytes(); !copy_result) return copy_result;
    const Result<std::string> pause_reply = send_backup_command("PAUSE");
    return pause_reply ? Result<void>() : pause_reply.error();
  }
  // Finishes the backup. Resumes the paused SQL outbox, and then copies the WAL that PostgreSQL
  // wrote before the pause.
  [[nodiscard]] Result<void> resume_outbox_and_finish() {
    if (const Result<std::string> resume_reply = send_backup_command("RESUME"); !resume_reply)
      return resume_reply.error();
    return copy_available_bytes();
  }

  [[nodiscard]] std::uint64_t copied_bytes() const { return copied_bytes_; }

 private:
  [[nodiscard]] Result<std::string> send_backup_command(const char* backup_subcommand) {
    // The timeout is long because PostgreSQL makes a checkpoint before it sends the first bytes.
    constexpr std::uint64_t kTimeoutMs = 600'000;
    Result<resp::Value> reply =
        client_->call({"SESHAT.SQL", "BACKUP", backup_subcommand, backup_id_},
                      detail::deadline_after_ms(kTimeoutMs));
    if (reply && reply->kind != resp::Kind::kError) return std::move(reply->text);
    return Error{"the backup of the SQL database was not finished: " +
                 (reply ? detail::error_text_for_user(reply->text, {}) : reply.error().text)};
  }
  // Copies SQL backup data from the node to `writer_`, until the node has no more for now.
  [[nodiscard]] Result<void> copy_available_bytes() {
    for (;;) {
      Result<std::string> bytes = send_backup_command("READ");
      if (!bytes) return bytes.error();
      if (bytes->empty()) return {};
      if (copied_bytes_ == 0 && !history_.empty()) backup::append_to_wal_origin(*bytes, history_);
      copied_bytes_ += bytes->size();
      if (Result<void> write_result = writer_.add_sql_chunk(*bytes); !write_result)
        return write_result;
    }
  }

  const Options& options_;
  backup::Writer& writer_;
  const std::string history_;
  std::unique_ptr<Client> client_;
  std::string backup_id_;
  std::uint64_t copied_bytes_ = 0;
};

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_SQL_BACKUP_HPP
