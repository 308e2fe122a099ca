// SPDX-License-Identifier: Apache-2.0
// seshat/cli/backup.hpp - `seshat backup`: copies a running cluster to a file.
//
//   SESHAT.BACKUP BEGIN, READ, READ, ... ──> NodeRecords ──> backup::Writer ──> FILE
//                                                       └──> RdbWriter ──> FILE.rdb, for Redis
//
// Guarantees: FILE appears only when it is complete and durable.
// Threads:    every function blocks its caller.
#ifndef SESHAT_CLI_BACKUP_HPP
#define SESHAT_CLI_BACKUP_HPP

#include <unistd.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <filesystem>
#include <memory>
#include <optional>
#include <ostream>
#include <string>
#include <string_view>
#include <system_error>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/backup.hpp"
#include "seshat/backup/disk_file.hpp"
#include "seshat/backup/places.hpp"
#include "seshat/backup/rdb_file.hpp"
#include "seshat/backup/record.hpp"
#include "seshat/backup/sql_file.hpp"
#include "seshat/base/calendar.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/cli/client.hpp"
#include "seshat/cli/sql_backup.hpp"
#include "seshat/cli/subcommands.hpp"
#include "seshat/cli/table.hpp"
#include "seshat/resp.hpp"

namespace seshat::cli {

// The figures that are reported after a backup was made, verified or restored.
struct BackupSummary {
  std::string file;
  backup::Info info;
  std::uint64_t key_count = 0;
  std::uint64_t size_bytes = 0;
  std::uint64_t sql_size_bytes = 0;  // 0: there is no SQL database
  std::uint64_t user_count = 0;
  // Unix time up to which the restore replayed PostgreSQL's archived WAL; 0: no replay.
  std::uint64_t sql_restored_to_us = 0;
};

// ---- The node -----------------------------------------------------------------------------------

// Reads the records of a backup from a running node, with SESHAT.BACKUP READ.
class NodeRecords final : public backup::Source {
 public:
  // Creates a reader for the backup that `client` has just started. `begin_reply` is the node's
  // reply to SESHAT.BACKUP BEGIN.
  NodeRecords(std::shared_ptr<Client> client, const resp::Value& begin_reply,
              const Options& options)
      : client_(std::move(client)), options_(options) {
    info_.cluster_id = detail::cell(begin_reply, "cluster");
    info_.index = detail::number(begin_reply, "index").value_or(0);
    info_.term = detail::number(begin_reply, "term").value_or(0);
    info_.taken_at_ms = detail::number(begin_reply, "taken-at-ms").value_or(0);
    info_.key_count = detail::number(begin_reply, "keys").value_or(0);
    info_.version = detail::cell(begin_reply, "version");
    info_.has_databases_above_15 = detail::cell(begin_reply, "high-databases") == "yes";
    const resp::Value* shards = detail::field(begin_reply, "shards");
    if (shards == nullptr) return;
    info_.keeps_database_0 = detail::cell(begin_reply, "keep-database-0") == "yes";
    for (const resp::Value& shard : shards->elements) {
      const auto number = [&](const char* name) { return detail::number(shard, name).value_or(0); };
      info_.shards.push_back({number("shard"), number("index"), number("term")});
    }
  }

  [[nodiscard]] const backup::Info& info() const override { return info_; }

  [[nodiscard]] Result<bool> next(backup::Record& record) override {
    if (unparsed_bytes_.empty()) {
      if (Result<void> done = read_chunk(); !done) return done.error();
      if (unparsed_bytes_.empty()) return false;
    }
    if (backup::take_record(unparsed_bytes_, record) == backup::ParseStatus::kRecord) return true;
    return Error{
        "the node sent records that this version of seshat does not know: use the version of "
        "the node"};
  }

 private:
  [[nodiscard]] Result<void> read_chunk() {
    const std::string address = join_address(options_.address.host, options_.address.port);
    Result<resp::Value> reply =
        client_->ask({"SESHAT.BACKUP", "READ"}, detail::deadline_in_ms(options_.answer_timeout_ms));
    if (!reply) {
      return Error{"the node at " + address + " did not finish the backup: " + reply.error().text +
                   "; try again, or ask another node with --addr HOST:PORT"};
    }
    if (reply->kind == resp::Kind::kError) {
      return Error{"the node at " + address +
                   " did not finish the backup: " + detail::user_error_text(reply->text, address)};
    }
    chunk_ = std::move(reply->text);
    unparsed_bytes_ = chunk_;
    return {};
  }

  std::shared_ptr<Client> client_;
  const Options& options_;
  backup::Info info_;
  std::string chunk_;
  std::string_view unparsed_bytes_;  // the part of `chunk_` that has not been parsed yet
};

// ---- One backup ---------------------------------------------------------------------------------

// Describes what a backup contains, for example "12 keys, 2 users and the SQL database".
[[nodiscard]] inline std::string contents_text(const BackupSummary& summary) {
  std::string text = count_text(summary.key_count) + " keys";
  if (summary.user_count != 0)
    text += ", " + count_text(summary.user_count) + (summary.user_count == 1 ? " user" : " users");
  if (summary.sql_size_bytes != 0) text += " and the SQL database";
  return summary.sql_restored_to_us == 0
             ? text
             : text + " as of " + format_iso_time(summary.sql_restored_to_us);
}

// A sink that passes records on to another sink and counts the ACL users among them.
class UserCountingSink final : public backup::Sink {
 public:
  UserCountingSink(backup::Sink& next, BackupSummary& summary)
      : next_sink_(next), summary_(summary) {}
  [[nodiscard]] Result<void> add(const backup::Record& record) override {
    if (record.type == backup::Type::kUser) ++summary_.user_count;
    return next_sink_.add(record);
  }
  [[nodiscard]] Result<void> finish() override { return next_sink_.finish(); }

 private:
  backup::Sink& next_sink_;
  BackupSummary& summary_;
};

[[nodiscard]] inline std::string text_of(const BackupSummary& summary, bool as_json) {
  const backup::Info& info = summary.info;
  if (!as_json) {
    std::string text = summary.file + ": " + contents_text(summary) + ", " +
                       size_text(summary.size_bytes) + ", taken at " + time_text(info.taken_at_ms);
    if (info.index != 0) {  // a Redis RDB file has no Raft log index
      text += " after log entry " + std::to_string(info.index) + " of term " +
              std::to_string(info.term);
    }
    if (!info.shards.empty()) text += " from " + std::to_string(info.shards.size()) + " shards";
    return text + "\n";
  }
  std::string line = json_line({{"ok", true},
                                {"file", summary.file},
                                {"keys", summary.key_count},
                                {"bytes", summary.size_bytes},
                                {"taken_at_ms", info.taken_at_ms},
                                {"index", info.index},
                                {"term", info.term},
                                {"cluster", info.cluster_id},
                                {"users", summary.user_count}});
  if (summary.sql_size_bytes == 0) return line;
  return line.insert(line.rfind('}'), ",\"sql_bytes\":" + std::to_string(summary.sql_size_bytes));
}

namespace detail {

// Returns a failed outcome with the exit code kRefused and the error message `problem`.
inline Answer refusal(std::string problem) { return {kRefused, std::move(problem), {}}; }

// Copies the SQL database, and restarts the backup of the keys so that it is consistent with the
// SQL copy. Reconnects `client`, and returns the reply to the new SESHAT.BACKUP BEGIN.
inline Answer begin_backup_with_sql(const Options& options, SqlBackup& sql,
                                    std::unique_ptr<Client>& client, std::ostream& err) {
  client.reset();
  if (Result<void> paused = sql.copy_and_pause(err); !paused) return refusal(paused.error().text);
  Answer begin_reply = ask(options, {"SESHAT.BACKUP", "BEGIN"}, client, err);
  if (begin_reply.code != kDone) return begin_reply;
  const Result<void> finished = sql.resume_and_finish();
  return finished ? begin_reply : refusal(finished.error().text);
}

// Sends SESHAT.BACKUP with the subcommand `step`, and retries after temporary errors.
inline Result<void> send_backup_step(const Options& options, Client& client, const char* step) {
  const Deadline deadline = deadline_in_ms(options.timeout_ms);
  for (;; std::this_thread::sleep_for(kMinRetryDelay)) {
    const Result<resp::Value> reply =
        client.ask({"SESHAT.BACKUP", step}, deadline_in_ms(options.answer_timeout_ms));
    if (!reply) return reply.error();
    if (reply->kind != resp::Kind::kError) return {};
    if (!is_temporary_failure(*reply) || SteadyClock::now() > deadline) return Error{reply->text};
  }
}

inline Result<void> copy_records(NodeRecords& records, backup::Sink& writer, std::ostream& err,
                                 BackupSummary& summary) {
  Progress progress(err);
  UserCountingSink sink(writer, summary);
  const Result<std::uint64_t> copied = backup::copy(records, sink, [&](std::uint64_t count) {
    if (progress.is_due())
      progress.show(count, records.info().key_count, count, summary.size_bytes);
  });
  if (!copied) return copied.error();
  summary.key_count = *copied;
  return {};
}

// Writes one backup to `location` (a path, a URL, or "-" for stdout) and fills in `summary`. The
// file is created first, so that a wrong name is noticed at once. Scheduled backups share one
// temporary file name, so that killed runs leave at most one partial file.
inline Answer make_backup(const Options& options, const std::string& location, std::ostream& err,
                          BackupSummary& summary) {
  summary = {location, {}};
  if (location == "-" && ::isatty(STDOUT_FILENO) == 1)
    return {kBadUsage, "a backup is not text: redirect the output, or name a file"};
  auto file = backup::OutputFile::create(
      location,
      options.backup_interval_secs == 0 ? "" : backup::join_path(options.argument, "next.partial"));
  if (!file) return refusal(file.error().text);
  const auto write = [&](std::string_view bytes) {
    summary.size_bytes += bytes.size();
    return file->write(bytes);
  };
  std::unique_ptr<Client> connection;
  Answer begin_reply = ask(options, {"SESHAT.BACKUP", "BEGIN"}, connection, err);
  if (begin_reply.code != kDone) return begin_reply;
  const bool is_rdb = location.ends_with(".rdb");
  const bool has_sql = cell(begin_reply.reply, "sql") == "yes";
  backup::Writer writer({}, write);
  if (has_sql && is_rdb) {
    err << "seshat: this backup has only the keys; for the SQL database, name a file that does not "
           "end in .rdb\n";
  } else if (has_sql && !options.without_sql) {
    SqlBackup sql(options, writer);
    begin_reply = begin_backup_with_sql(options, sql, connection, err);
    if (begin_reply.code != kDone) return begin_reply;
    summary.sql_size_bytes = sql.size_bytes();
  }

  const std::shared_ptr<Client> client = std::move(connection);
  const bool has_users = !is_rdb && !cell(begin_reply.reply, "version").starts_with("1.0.");
  if (const Result<void> users_requested =
          has_users ? send_backup_step(options, *client, "USERS") : Result<void>();
      !users_requested)
    return refusal("the ACL users can't be copied: " + users_requested.error().text);
  NodeRecords records(client, begin_reply.reply, options);
  writer.set_info(summary.info = records.info());
  std::optional<backup::RdbWriter> rdb;
  Result<void> done = is_rdb ? copy_records(records, rdb.emplace(summary.info, write), err, summary)
                             : copy_records(records, writer, err, summary);
  if (done) done = file->commit();
  if (!done) return refusal(done.error().text);
  if (!has_users && !is_rdb)
    err << "seshat: this backup has no ACL users, because the node runs 1.0\n";
  const bool is_full_backup = has_users && has_sql == (summary.sql_size_bytes != 0);
  if (is_full_backup && !send_backup_step(options, *client, "DONE"))
    err << "seshat: the backup is complete, but the cluster could not record its time\n";
  return {kDone};
}

// Prints the summary of a backup or restore, or its error, and returns the exit code.
inline int report_backup_result(const Options& options, const Answer& answer,
                                const BackupSummary& summary, std::ostream& out,
                                std::ostream& err) {
  const bool out_has_backup =
      options.subcommand->is_backup && !options.verify && options.argument == "-";
  std::ostream& to = out_has_backup ? err : out;
  if (answer.code != kDone) return fail(options, answer, to, err);
  to << text_of(summary, options.json) << std::flush;
  return kDone;
}

inline void report_skipped_keys(const backup::Source& source, std::ostream& err) {
  if (!source.unsupported().empty()) err << "seshat: left out: " << source.unsupported() << "\n";
}

}  // namespace detail

// Runs `seshat backup FILE`, and returns the exit code.
[[nodiscard]] inline int back_up(const Options& options, std::ostream& out, std::ostream& err) {
  BackupSummary summary;
  const detail::Answer answer = detail::make_backup(options, options.argument, err, summary);
  return detail::report_backup_result(options, answer, summary, out, err);
}

}  // namespace seshat::cli

#endif  // SESHAT_CLI_BACKUP_HPP
