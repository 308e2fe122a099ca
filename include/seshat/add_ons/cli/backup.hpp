// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/backup.hpp - `seshat backup`: copies a running cluster to a file.
//
//   SESHAT.BACKUP BEGIN, READ, READ, ... ──> NodeBackupReader ──> backup::Writer ──> FILE
//                                                            └──> RdbWriter ──> FILE.rdb, for Redis
//
// Guarantees: FILE appears only when it is complete and durable.
// Threads:    every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_BACKUP_HPP
#define SESHAT_ADD_ONS_CLI_BACKUP_HPP

#include <unistd.h>

#include <algorithm>
#include <cstdint>
#include <memory>
#include <optional>
#include <ostream>
#include <string>
#include <string_view>
#include <thread>
#include <utility>

#include "seshat/add_ons/backup/file.hpp"
#include "seshat/add_ons/backup/places.hpp"
#include "seshat/add_ons/backup/rdb_file.hpp"
#include "seshat/add_ons/backup/record.hpp"
#include "seshat/add_ons/cli/client.hpp"
#include "seshat/add_ons/cli/options.hpp"
#include "seshat/add_ons/cli/sql_backup.hpp"
#include "seshat/add_ons/cli/table.hpp"
#include "seshat/base/calendar.hpp"
#include "seshat/base/result.hpp"
#include "seshat/resp.hpp"

namespace seshat::cli {

// The figures that are reported after a backup was made, verified or restored.
struct BackupSummary {
  std::string file;
  backup::BackupInfo info;
  std::uint64_t key_count = 0;
  std::uint64_t size_bytes = 0;
  std::uint64_t sql_size_bytes = 0;  // 0: there is no SQL database
  std::uint64_t user_count = 0;
  // Unix time up to which the restore replayed PostgreSQL's archived WAL; 0: no replay.
  std::uint64_t sql_restored_until_us = 0;
  std::uint64_t keys_restored_until_ms = 0;  // the same for the feed's archive
  bool has_output_failed = false;            // so another node would not help
};

// ---- The node -----------------------------------------------------------------------------------

// Reads the records of a backup from a running node, with SESHAT.BACKUP READ.
class NodeBackupReader final : public backup::RecordSource {
 public:
  // Creates a reader for the backup that `client` has just started. `begin_reply` is the node's
  // reply to SESHAT.BACKUP BEGIN.
  NodeBackupReader(std::shared_ptr<Client> client, const resp::Value& begin_reply,
                   const Options& options)
      : client_(std::move(client)), options_(options) {
    info_.cluster_id = detail::field_as_text(begin_reply, "cluster");
    info_.last_included_index = detail::field_as_number(begin_reply, "index").value_or(0);
    info_.last_included_term = detail::field_as_number(begin_reply, "term").value_or(0);
    info_.taken_at_ms = detail::field_as_number(begin_reply, "taken-at-ms").value_or(0);
    info_.key_count = detail::field_as_number(begin_reply, "keys").value_or(0);
    info_.server_version = detail::field_as_text(begin_reply, "version");
    info_.has_databases_above_15 = detail::field_as_text(begin_reply, "high-databases") == "yes";
    if (const resp::Value* feeds = detail::find_field(begin_reply, "feeds")) {
      for (const resp::Value& feed : feeds->elements)
        info_.feed_positions.push_back({detail::field_as_number(feed, "shard").value_or(0),
                                        detail::field_as_number(feed, "id").value_or(0),
                                        detail::field_as_number(feed, "offset").value_or(0)});
    }
    const resp::Value* shards = detail::find_field(begin_reply, "shards");
    if (shards == nullptr) return;
    info_.is_database_0_unsharded = detail::field_as_text(begin_reply, "keep-database-0") == "yes";
    for (const resp::Value& shard : shards->elements) {
      const auto read_number_field = [&](const char* name) {
        return detail::field_as_number(shard, name).value_or(0);
      };
      info_.shard_log_positions.push_back(
          {read_number_field("shard"), read_number_field("index"), read_number_field("term")});
    }
  }

  [[nodiscard]] const backup::BackupInfo& info() const override { return info_; }

  [[nodiscard]] Result<bool> next(backup::Record& record) override {
    if (unparsed_bytes_.empty()) {
      if (Result<void> chunk_read = read_chunk(); !chunk_read) return chunk_read.error();
      if (unparsed_bytes_.empty()) return false;
    }
    if (backup::take_record(unparsed_bytes_, record) == backup::ParseStatus::kRecord) return true;
    return Error{
        "the node sent records that this version of seshat does not know: use the version of "
        "the node"};
  }

 private:
  [[nodiscard]] Result<void> read_chunk() {
    const std::string address = join_host_port(options_.address.host, options_.address.port);
    Result<resp::Value> reply = client_->call({"SESHAT.BACKUP", "READ"},
                                              detail::deadline_after_ms(options_.reply_timeout_ms));
    if (!reply) {
      return Error{"the node at " + address + " did not finish the backup: " + reply.error().text +
                   "; try again, or ask another node with --addr HOST:PORT"};
    }
    if (reply->kind == resp::Kind::kError) {
      return Error{"the node at " + address + " did not finish the backup: " +
                   detail::error_text_for_user(reply->text, address)};
    }
    chunk_ = std::move(reply->text);
    unparsed_bytes_ = chunk_;
    return {};
  }

  std::shared_ptr<Client> client_;
  const Options& options_;
  backup::BackupInfo info_;
  std::string chunk_;
  std::string_view unparsed_bytes_;  // the part of `chunk_` that has not been parsed yet
};

// ---- One backup ---------------------------------------------------------------------------------

// Describes what a backup contains, for example "12 keys, 2 users and the SQL database".
[[nodiscard]] inline std::string describe_backup_contents(const BackupSummary& summary) {
  std::string text = format_with_commas(summary.key_count) + " keys";
  if (summary.keys_restored_until_ms != 0)
    text += " as of " + format_iso_time_us(summary.keys_restored_until_ms * 1000);
  if (summary.user_count != 0)
    text += ", " + format_with_commas(summary.user_count) +
            (summary.user_count == 1 ? " user" : " users");
  if (summary.sql_size_bytes != 0) text += " and the SQL database";
  return summary.sql_restored_until_us == 0
             ? text
             : text + " as of " + format_iso_time_us(summary.sql_restored_until_us);
}

// A sink that passes records on to another sink and counts the ACL users among them.
class UserCountingSink final : public backup::RecordSink {
 public:
  UserCountingSink(backup::RecordSink& next_sink, BackupSummary& summary)
      : next_sink_(next_sink), summary_(summary) {}
  [[nodiscard]] Result<void> add(const backup::Record& record) override {
    if (record.type == backup::RecordType::kUser) ++summary_.user_count;
    return next_sink_.add(record);
  }
  [[nodiscard]] Result<void> finish() override { return next_sink_.finish(); }

 private:
  backup::RecordSink& next_sink_;
  BackupSummary& summary_;
};

[[nodiscard]] inline std::string format_backup_summary(const BackupSummary& summary, bool as_json) {
  const backup::BackupInfo& info = summary.info;
  if (!as_json) {
    std::string text = summary.file + ": " + describe_backup_contents(summary) + ", " +
                       format_byte_size(summary.size_bytes) + ", taken at " +
                       format_iso8601_time(info.taken_at_ms);
    if (info.last_included_index != 0) {  // a Redis RDB file has no Raft log index
      text += " after log entry " + std::to_string(info.last_included_index) + " of term " +
              std::to_string(info.last_included_term);
    }
    if (!info.shard_log_positions.empty())
      text += " from " + std::to_string(info.shard_log_positions.size()) + " shards";
    return text + "\n";
  }
  std::string line = format_json_line({{"ok", true},
                                       {"file", summary.file},
                                       {"keys", summary.key_count},
                                       {"bytes", summary.size_bytes},
                                       {"taken_at_ms", info.taken_at_ms},
                                       {"index", info.last_included_index},
                                       {"term", info.last_included_term},
                                       {"cluster", info.cluster_id},
                                       {"users", summary.user_count}});
  if (summary.keys_restored_until_ms != 0)
    line.insert(line.rfind('}'),
                ",\"keys_until_ms\":" + std::to_string(summary.keys_restored_until_ms));
  if (summary.sql_size_bytes == 0) return line;
  return line.insert(line.rfind('}'), ",\"sql_bytes\":" + std::to_string(summary.sql_size_bytes));
}

namespace detail {

inline CommandOutcome make_refusal_outcome(std::string problem) {
  return {kRefused, std::move(problem), {}};
}

// Copies the SQL database, and then begins a new backup of the Redis keys. In between, the Redis
// commands that SQL transactions have queued (the outbox) are held back, so that the two copies are
// consistent. Reconnects `client`, and returns the reply to the new SESHAT.BACKUP BEGIN.
inline CommandOutcome begin_backup_with_sql(const Options& options, SqlBackup& sql_backup,
                                            std::unique_ptr<Client>& client, std::ostream& err) {
  client.reset();
  if (Result<void> paused = sql_backup.copy_database_then_pause_outbox(err); !paused)
    return make_refusal_outcome(paused.error().text);
  CommandOutcome begin_outcome =
      call_with_retries(options, {"SESHAT.BACKUP", "BEGIN"}, client, err);
  if (begin_outcome.exit_code != kDone) return begin_outcome;
  const Result<void> finish_result = sql_backup.resume_outbox_and_finish();
  return finish_result ? begin_outcome : make_refusal_outcome(finish_result.error().text);
}

// Sends SESHAT.BACKUP with the given subcommand, and retries after temporary errors.
inline Result<void> send_backup_subcommand(const Options& options, Client& client,
                                           const char* subcommand_name) {
  const Deadline deadline = deadline_after_ms(options.retry_timeout_ms);
  for (;; std::this_thread::sleep_for(kMinRetryDelay)) {
    const Result<resp::Value> reply = client.call({"SESHAT.BACKUP", subcommand_name},
                                                  deadline_after_ms(options.reply_timeout_ms));
    if (!reply) return reply.error();
    if (reply->kind != resp::Kind::kError) return {};
    if (!is_temporary_failure(*reply) || SteadyClock::now() > deadline) return Error{reply->text};
  }
}

inline Result<void> copy_records_with_progress(NodeBackupReader& reader, backup::RecordSink& writer,
                                               std::ostream& err, BackupSummary& summary) {
  ProgressLine progress(err);
  UserCountingSink sink(writer, summary);
  const Result<std::uint64_t> copied_key_count =
      backup::copy_records(reader, sink, [&](std::uint64_t copied_count) {
        if (progress.is_redraw_due())
          progress.redraw(copied_count, reader.info().key_count, copied_count, summary.size_bytes);
      });
  if (!copied_key_count) return copied_key_count.error();
  summary.key_count = *copied_key_count;
  return {};
}

// Writes one backup to `location` (a path, a URL, or "-" for stdout), and fills in `summary`.
// Scheduled backups all use the same temporary file name, so unfinished files don't pile up. They
// also have a `history` for their BackupInfo.
inline CommandOutcome try_backup(const Options& options, const std::string& location,
                                 std::ostream& err, BackupSummary& summary,
                                 const std::string& history) {
  summary = {location, {}};
  if (location == "-" && ::isatty(STDOUT_FILENO) == 1)
    return {kBadUsage, "a backup is not text: redirect the output, or name a file"};
  auto file = backup::OutputFile::create(
      location, options.backup_interval_secs == 0
                    ? ""
                    : backup::join_path(options.positional_argument, "next.partial"));
  summary.has_output_failed = !file;
  if (!file) return make_refusal_outcome(file.error().text);
  const auto write_to_file = [&](std::string_view bytes) {
    summary.size_bytes += bytes.size();
    Result<void> written = file->write(bytes);
    summary.has_output_failed = !written;
    return written;
  };
  std::unique_ptr<Client> connection;
  CommandOutcome begin_outcome =
      call_with_retries(options, {"SESHAT.BACKUP", "BEGIN"}, connection, err);
  if (begin_outcome.exit_code != kDone) return begin_outcome;
  const bool is_rdb = location.ends_with(".rdb");
  const bool has_sql = field_as_text(begin_outcome.reply, "sql") == "yes";
  backup::Writer writer({}, write_to_file);
  if (field_as_text(begin_outcome.reply, "unused-sql") == "yes" && !options.omits_sql)
    err << "seshat: this backup lacks the SQL database, because no node has sql.enabled. If that "
           "is intended, add --without-sql, or delete the folder sql in each data directory\n";
  if (has_sql && is_rdb) {
    err << "seshat: this backup has only the keys; for the SQL database, name a file that does not "
           "end in .rdb\n";
  } else if (has_sql && !options.omits_sql) {
    SqlBackup sql_backup(options, writer, history);
    begin_outcome = begin_backup_with_sql(options, sql_backup, connection, err);
    if (begin_outcome.exit_code != kDone) return begin_outcome;
    summary.sql_size_bytes = sql_backup.copied_bytes();
  }

  const std::shared_ptr<Client> client = std::move(connection);
  const bool includes_users = !is_rdb;
  if (const Result<void> users_requested =
          includes_users ? send_backup_subcommand(options, *client, "USERS") : Result<void>();
      !users_requested)
    return make_refusal_outcome("the ACL users can't be copied: " + users_requested.error().text);
  NodeBackupReader reader(client, begin_outcome.reply, options);
  summary.info = reader.info();
  summary.info.history = history;
  writer.set_info(summary.info);
  std::optional<backup::RdbWriter> rdb_writer;
  Result<void> result =
      is_rdb ? copy_records_with_progress(reader, rdb_writer.emplace(summary.info, write_to_file),
                                          err, summary)
             : copy_records_with_progress(reader, writer, err, summary);
  if (result) {
    result = file->commit();
    summary.has_output_failed = !result;
  }
  if (!result) return make_refusal_outcome(result.error().text);
  const bool includes_everything = includes_users && has_sql == (summary.sql_size_bytes != 0);
  if (includes_everything && !send_backup_subcommand(options, *client, "DONE"))
    err << "seshat: the backup is complete, but the cluster could not record its time\n";
  return {kDone};
}

// Calls try_backup(), and repeats an upload that has stored nothing. rclone repeats most requests
// itself, but not all of those to Google Cloud Storage.
inline CommandOutcome make_backup(const Options& options, const std::string& location,
                                  std::ostream& err, BackupSummary& summary,
                                  const std::string& history = {}) {
  constexpr int kMaxUploads = 3;
  for (int attempt = 1;; ++attempt) {
    CommandOutcome outcome = try_backup(options, location, err, summary, history);
    if (!summary.has_output_failed || !backup::is_url(location) || attempt == kMaxUploads)
      return outcome;
    const auto stored = backup::list_folder(location.substr(0, location.rfind('/')));
    if (!stored || std::ranges::count(*stored, location.substr(location.rfind('/') + 1)) != 0)
      return outcome;
    err << "seshat: the upload has failed; trying again\n";
  }
}

// Prints the summary of a backup or restore. After a failure, prints the error instead. Returns the
// exit code.
inline int report_backup_result(const Options& options, const CommandOutcome& outcome,
                                const BackupSummary& summary, std::ostream& out,
                                std::ostream& err) {
  const bool is_backup_on_stdout = options.subcommand->name == "backup" && !options.should_verify &&
                                   options.positional_argument == "-";
  std::ostream& report_stream = is_backup_on_stdout ? err : out;
  if (outcome.exit_code != kDone) return report_failure(options, outcome, report_stream, err);
  report_stream << format_backup_summary(summary, options.prints_json) << std::flush;
  return kDone;
}

inline void report_skipped_keys(const backup::RecordSource& source, std::ostream& err) {
  if (!source.describe_unsupported_keys().empty())
    err << "seshat: left out: " << source.describe_unsupported_keys() << "\n";
}

}  // namespace detail

// Runs `seshat backup FILE`, and returns the exit code.
[[nodiscard]] inline int run_backup(const Options& options, std::ostream& out, std::ostream& err) {
  BackupSummary summary;
  const detail::CommandOutcome outcome =
      detail::make_backup(options, options.positional_argument, err, summary);
  return detail::report_backup_result(options, outcome, summary, out, err);
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_BACKUP_HPP
