// SPDX-License-Identifier: Apache-2.0
// seshat/cli/sql_backup.hpp - the SQL part of `seshat backup` and `seshat restore`.
//
//   BEGIN, READ ...     a base backup, and the WAL so far
//   PAUSE               at_commit stops; this is the moment of the backup
//                       the caller begins the backup of the keys
//   RESUME, READ ...    the WAL up to that moment
//
// So the command of a committed transaction is either executed in the keys, or waits in the outbox.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_CLI_SQL_BACKUP_HPP
#define SESHAT_CLI_SQL_BACKUP_HPP

#include <cstdint>
#include <filesystem>
#include <memory>
#include <optional>
#include <ostream>
#include <string>
#include <string_view>
#include <system_error>
#include <utility>

#include "seshat/backup/disk_file.hpp"
#include "seshat/backup/record.hpp"
#include "seshat/backup/sql_file.hpp"
#include "seshat/base/crc.hpp"
#include "seshat/base/process.hpp"
#include "seshat/base/result.hpp"
#include "seshat/cli/client.hpp"

namespace seshat::cli {

class SqlBackup {
 public:
  // The destructor removes the file unless commit() succeeded.
  SqlBackup(const Options& options, backup::NewFile file)
      : options_(options), file_(std::move(file)) {}

  [[nodiscard]] Result<void> copy_and_pause(std::ostream& err) {
    const detail::Answer begun =
        detail::ask(options_, {"SESHAT.SQL", "BACKUP", "BEGIN"}, client_, err);
    if (begun.code != kDone) return Error{"the SQL database can't be copied: " + begun.problem};
    id_ = begun.reply.text;
    if (Result<void> copied = copy(); !copied) return copied;
    const Result<std::string> paused = ask("PAUSE");
    return paused ? Result<void>() : paused.error();
  }
  [[nodiscard]] Result<void> resume_and_finish(const backup::Info& keys) {
    if (const Result<std::string> resumed = ask("RESUME"); !resumed) return resumed.error();
    if (Result<void> copied = copy(); !copied) return copied;
    return file_.write(backup::sql_seal(keys, checksum_));
  }
  [[nodiscard]] Result<void> commit() { return file_.commit(); }
  [[nodiscard]] std::uint64_t size_bytes() const { return size_bytes_; }

 private:
  [[nodiscard]] Result<std::string> ask(const char* step) {
    constexpr std::uint64_t kTimeoutMs = 600'000;  // the first bytes wait for a checkpoint
    Result<resp::Value> reply =
        client_->ask({"SESHAT.SQL", "BACKUP", step, id_}, detail::in_ms(kTimeoutMs));
    if (reply && reply->kind != resp::Kind::kError) return std::move(reply->text);
    return Error{"the backup of the SQL database was not finished: " +
                 (reply ? detail::text_for_users(reply->text, {}) : reply.error().text)};
  }
  [[nodiscard]] Result<void> copy() {
    for (;;) {
      const Result<std::string> bytes = ask("READ");
      if (!bytes) return bytes.error();
      if (bytes->empty()) return {};
      checksum_ = crc32c(*bytes, checksum_);
      size_bytes_ += bytes->size();
      if (Result<void> written = file_.write(*bytes); !written) return written;
    }
  }

  const Options& options_;
  backup::NewFile file_;
  std::unique_ptr<Client> client_;
  std::string id_;
  std::uint32_t checksum_ = 0;
  std::uint64_t size_bytes_ = 0;
};

// Checks the SQL file that belongs to the backup at `path`. Returns its size; 0: there is none.
// Unless `data_dir` is empty, it is copied to there.
[[nodiscard]] inline Result<std::uint64_t> read_sql_backup(const std::string& path,
                                                           const backup::Info& keys,
                                                           const std::string& data_dir = {}) {
  const std::string name = path + std::string(backup::kSqlSuffix);
  std::error_code error;
  if (path == "-" || !keys.has_sql_file) return std::uint64_t{0};
  if (!std::filesystem::exists(name, error) && !error) {
    return Error{name +
                 " is missing, which has the SQL database of this backup. To restore only the "
                 "keys, name the file as - and send it to the standard input"};
  }
  Result<backup::InputFile> file = backup::InputFile::open(name);
  if (!file) return file.error();
  std::optional<backup::NewFile> copy;
  if (!data_dir.empty()) {
    std::filesystem::create_directory(data_dir + "/sql", error);
    keep_private(data_dir + "/sql");
    auto created =
        backup::NewFile::create(data_dir + "/sql/" + std::string(backup::kRestoredSqlFile));
    if (!created) return created.error();
    copy.emplace(*std::move(created));
  }
  Result<void> done = backup::read_sql_file(*file, keys, [&](std::string_view bytes) {
    return copy ? copy->write(bytes) : Result<void>();
  });
  if (done && copy) done = copy->commit();
  if (!done) return done.error();
  return file->size_bytes();
}

}  // namespace seshat::cli

#endif  // SESHAT_CLI_SQL_BACKUP_HPP
