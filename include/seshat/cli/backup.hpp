// SPDX-License-Identifier: Apache-2.0
// seshat/cli/backup.hpp - `seshat backup`: copies all keys of a running cluster to a file.
//
//   SESHAT.BACKUP BEGIN, READ, READ, ... ──> NodeRecords ──> backup::Writer ──> FILE
//                                                       └──> RdbWriter ──> FILE.rdb, for Redis
//
// With --every, it makes a backup at regular intervals and deletes the oldest ones.
//
// Guarantees: FILE appears only when it is complete and durable. Old backups are deleted only after
//             a new one is.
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
#include "seshat/backup/rdb_file.hpp"
#include "seshat/backup/record.hpp"
#include "seshat/backup/sql_file.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/cli/client.hpp"
#include "seshat/cli/sql_backup.hpp"
#include "seshat/cli/subcommands.hpp"
#include "seshat/cli/table.hpp"
#include "seshat/resp.hpp"

namespace seshat::cli {

// A backup that was made or checked.
struct BackupSummary {
  std::string file;
  backup::Info info;
  std::uint64_t key_count = 0;
  std::uint64_t size_bytes = 0;
  std::uint64_t sql_size_bytes = 0;  // 0: there is no SQL database
};

// ---- The node -----------------------------------------------------------------------------------

// The keys of a cluster, as one node sends them.
class NodeRecords final : public backup::Source {
 public:
  // `client` has just received `begun`, the reply to SESHAT.BACKUP BEGIN.
  NodeRecords(std::unique_ptr<Client> client, const resp::Value& begun, const Options& options)
      : client_(std::move(client)), options_(options) {
    info_.cluster_id = detail::cell(begun, "cluster");
    info_.index = detail::number(begun, "index").value_or(0);
    info_.term = detail::number(begun, "term").value_or(0);
    info_.taken_at_ms = detail::number(begun, "taken-at-ms").value_or(0);
    info_.key_count = detail::number(begun, "keys").value_or(0);
    info_.version = detail::cell(begun, "version");
    const resp::Value* shards = detail::field(begun, "shards");
    if (shards == nullptr) return;
    info_.keeps_database_0 = detail::cell(begun, "keep-database-0") == "yes";
    for (const resp::Value& shard : shards->elements) {
      const auto number = [&](const char* name) { return detail::number(shard, name).value_or(0); };
      info_.shards.push_back({number("shard"), number("index"), number("term")});
    }
  }

  [[nodiscard]] const backup::Info& info() const override { return info_; }

  [[nodiscard]] Result<bool> next(backup::Record& record) override {
    if (rest_.empty()) {
      if (Result<void> done = read_piece(); !done) return done.error();
      if (rest_.empty()) return false;
    }
    if (backup::take_record(rest_, record) == backup::Taken::kRecord) return true;
    return Error{
        "the node sent records that this version of seshat does not know: use the version of "
        "the node"};
  }

 private:
  [[nodiscard]] Result<void> read_piece() {
    const std::string address = join_address(options_.address.host, options_.address.port);
    Result<resp::Value> reply =
        client_->ask({"SESHAT.BACKUP", "READ"}, detail::in_ms(options_.answer_timeout_ms));
    if (!reply) {
      return Error{"the node at " + address + " did not finish the backup: " + reply.error().text +
                   "; try again, or ask another node with --addr HOST:PORT"};
    }
    if (reply->kind == resp::Kind::kError) {
      return Error{"the node at " + address +
                   " did not finish the backup: " + detail::text_for_users(reply->text, address)};
    }
    piece_ = std::move(reply->text);
    rest_ = piece_;
    return {};
  }

  std::unique_ptr<Client> client_;
  const Options& options_;
  backup::Info info_;
  std::string piece_;
  std::string_view rest_;  // of piece_
};

// ---- One backup ---------------------------------------------------------------------------------

[[nodiscard]] inline std::string text_of(const BackupSummary& summary, bool as_json) {
  const backup::Info& info = summary.info;
  if (!as_json) {
    std::string text = summary.file + ": " + count_text(summary.key_count) + " keys, " +
                       size_text(summary.size_bytes) + ", taken at " + time_text(info.taken_at_ms);
    if (info.index != 0) {  // a dump of Redis has none
      text += " after log entry " + std::to_string(info.index) + " of term " +
              std::to_string(info.term);
    }
    if (!info.shards.empty()) text += " from " + std::to_string(info.shards.size()) + " shards";
    if (summary.sql_size_bytes == 0) return text + "\n";
    return text + "\n" + summary.file + std::string(backup::kSqlSuffix) + ": the SQL database, " +
           size_text(summary.sql_size_bytes) + "\n";
  }
  std::string line = json_line({{"ok", true},
                                {"file", summary.file},
                                {"keys", summary.key_count},
                                {"bytes", summary.size_bytes},
                                {"taken_at_ms", info.taken_at_ms},
                                {"index", info.index},
                                {"term", info.term},
                                {"cluster", info.cluster_id}});
  if (summary.sql_size_bytes == 0) return line;
  return line.insert(line.rfind('}'), ",\"sql_bytes\":" + std::to_string(summary.sql_size_bytes));
}

namespace detail {

inline Answer refusal(std::string problem) { return {kRefused, std::move(problem), {}}; }

// The name of the file selects its format.
inline std::unique_ptr<backup::Sink> make_writer(const std::string& path, const backup::Info& info,
                                                 backup::Writer::Write write) {
  if (path.ends_with(".rdb")) return std::make_unique<backup::RdbWriter>(info, std::move(write));
  return std::make_unique<backup::Writer>(info, std::move(write));
}

// Copies everything that `client` sends to `write`.
inline Answer copy_cluster(const Options& options, std::unique_ptr<Client> client,
                           const resp::Value& begun, const backup::Writer::Write& write,
                           std::ostream& err, BackupSummary& summary) {
  NodeRecords records(std::move(client), begun, options);
  summary.info = records.info();
  summary.info.has_sql_file = summary.sql_size_bytes != 0;
  const auto writer = make_writer(summary.file, summary.info, [&](std::string_view bytes) {
    summary.size_bytes += bytes.size();
    return write(bytes);
  });
  Progress progress(err);
  const Result<std::uint64_t> copied = backup::copy(records, *writer, [&](std::uint64_t count) {
    if (!progress.is_due()) return;
    progress.show(count, records.info().key_count, count, summary.size_bytes);
  });
  if (!copied) return refusal(copied.error().text);
  summary.key_count = *copied;
  return {kDone};
}

// Replaces the backup of keys that has begun by one that belongs to the moment of `sql`.
inline Answer begin_with_sql(const Options& options, SqlBackup& sql,
                             std::unique_ptr<Client>& client, std::ostream& err) {
  client.reset();
  if (Result<void> paused = sql.copy_and_pause(err); !paused) return refusal(paused.error().text);
  Answer begun = ask(options, {"SESHAT.BACKUP", "BEGIN"}, client, err);
  if (begun.code != kDone) return begun;
  backup::Info keys;
  keys.taken_at_ms = number(begun.reply, "taken-at-ms").value_or(0);
  const Result<void> finished = sql.resume_and_finish(keys);
  return finished ? begun : refusal(finished.error().text);
}

// One name for all regular backups, so that a killed program leaves at most one such file.
inline Result<backup::NewFile> create_file(const Options& options, const std::string& path,
                                           const char* partial) {
  if (options.every_secs == 0) return backup::NewFile::create(path);
  return backup::NewFile::create(path,
                                 (std::filesystem::path(options.argument) / partial).string());
}

// The file is created first, so that a wrong name is noticed at once.
inline Answer make_backup(const Options& options, const std::string& path, std::ostream& err,
                          BackupSummary& summary) {
  summary.file = path;
  std::optional<backup::NewFile> file;
  backup::Writer::Write write = [](std::string_view bytes) {
    return backup::write_all(STDOUT_FILENO, bytes, "the standard output");
  };
  if (path != "-") {
    Result<backup::NewFile> created = create_file(options, path, "next.partial");
    if (!created) return refusal(created.error().text);
    file.emplace(*std::move(created));
    write = [&file](std::string_view bytes) { return file->write(bytes); };
  } else if (::isatty(STDOUT_FILENO) == 1) {
    return {kBadUsage, "a backup is not text: redirect the output, or name a file"};
  }
  std::unique_ptr<Client> client;
  Answer begun = ask(options, {"SESHAT.BACKUP", "BEGIN"}, client, err);
  if (begun.code != kDone) return begun;
  const std::string sql_path = path + std::string(backup::kSqlSuffix);
  std::optional<SqlBackup> sql;
  if (cell(begun.reply, "sql") == "yes" && (!file || path.ends_with(".rdb"))) {
    err << "seshat: this backup has only the keys; for the SQL database, name a file that does not "
           "end in .rdb\n";
  } else if (cell(begun.reply, "sql") == "yes") {
    Result<backup::NewFile> created = create_file(options, sql_path, "next.sql.partial");
    if (!created) return refusal(created.error().text);
    begun = begin_with_sql(options, sql.emplace(options, *std::move(created)), client, err);
    if (begun.code != kDone) return begun;
    summary.sql_size_bytes = sql->size_bytes();
  }
  Answer copied = copy_cluster(options, std::move(client), begun.reply, write, err, summary);
  if (copied.code != kDone || !file) return copied;
  Result<void> committed = sql ? sql->commit() : Result<void>();
  if (committed) committed = file->commit();
  return committed ? copied : refusal(committed.error().text);
}

inline int report(const Options& options, const Answer& answer, const BackupSummary& summary,
                  std::ostream& out, std::ostream& err) {
  const bool out_has_backup =
      options.subcommand->is_backup && !options.verify && options.argument == "-";
  std::ostream& to = out_has_backup ? err : out;
  if (answer.code != kDone) return fail(options, answer, to, err);
  to << text_of(summary, options.json) << std::flush;
  return kDone;
}

// ---- Checking a file ----------------------------------------------------------------------------

// Begins to read a backup or a dump of Redis, from the start of the file.
inline Result<std::unique_ptr<backup::Source>> open_source(const Options& options,
                                                           backup::InputFile& file) {
  if (Result<void> begun = file.rewind(); !begun) return begun.error();
  std::array<char, 6> beginning{};
  const Result<std::size_t> got = file.read(beginning.data(), beginning.size());
  if (!got) return got.error();
  if (Result<void> begun = file.rewind(); !begun) return begun.error();
  const auto read = [&file](char* into, std::size_t size) { return file.read(into, size); };
  if (backup::is_rdb({beginning.data(), *got})) {
    auto dump = backup::RdbReader::open(read);
    if (!dump) return dump.error();
    if (options.skips_unsupported) (*dump)->skip_unsupported();
    return std::unique_ptr<backup::Source>(*std::move(dump));
  }
  auto reader = backup::Reader::open(read);
  if (!reader) return reader.error();
  return std::unique_ptr<backup::Source>(*std::move(reader));
}

// For each record that was read from `file`.
inline auto show_position(const backup::InputFile& file, Progress& progress) {
  return [&](std::uint64_t count) {
    if (!progress.is_due()) return;
    progress.show(file.read_bytes(), file.size_bytes(), count, file.read_bytes());
  };
}

inline void report_skipped(const backup::Source& source, std::ostream& err) {
  if (!source.unsupported().empty()) err << "seshat: left out: " << source.unsupported() << "\n";
}

// Reads the whole file.
inline Result<backup::Contents> examine(const Options& options, backup::InputFile& file,
                                        std::ostream& err, BackupSummary& summary) {
  const auto source = open_source(options, file);
  if (!source) return Error{file.name() + ": " + source.error().text};
  summary.file = file.name();
  summary.info = (*source)->info();
  summary.size_bytes = file.size_bytes();
  Progress progress(err);
  Result<backup::Contents> contents = backup::examine(**source, show_position(file, progress));
  if (!contents) return Error{file.name() + ": " + contents.error().text};
  report_skipped(**source, err);
  summary.key_count = contents->key_count;
  return contents;
}

inline Answer verify(const Options& options, std::ostream& err, BackupSummary& summary) {
  Result<backup::InputFile> file = backup::InputFile::open(options.argument);
  if (!file) return refusal(file.error().text);
  const Result<backup::Contents> contents = examine(options, *file, err, summary);
  if (!contents) return refusal(contents.error().text);
  const Result<std::uint64_t> sql_bytes = read_sql_backup(options.argument, summary.info);
  if (!sql_bytes) return refusal(sql_bytes.error().text);
  summary.sql_size_bytes = *sql_bytes;
  return {kDone};
}

// ---- Regular backups ----------------------------------------------------------------------------

inline constexpr std::string_view kFilePrefix = "seshat-";
inline constexpr std::string_view kFileSuffix = ".backup";

// For example "seshat-2026-12-21T070000Z.backup". Names sort by time.
inline std::string backup_name(std::chrono::system_clock::time_point at) {
  const auto ms = std::chrono::duration_cast<std::chrono::milliseconds>(at.time_since_epoch());
  std::string time = time_text(static_cast<std::uint64_t>(std::max<std::int64_t>(ms.count(), 1)));
  std::erase(time, ':');
  return std::string(kFilePrefix) + time + std::string(kFileSuffix);
}

// The names of the backups in `directory`, the oldest first.
inline std::vector<std::string> backups_in(const std::filesystem::path& directory) {
  std::vector<std::string> names;
  std::error_code error;
  for (std::filesystem::directory_iterator at(directory, error), end; !error && at != end;
       at.increment(error)) {
    const std::string name = at->path().filename().string();
    const bool is_ours = name.size() == backup_name({}).size() && name.starts_with(kFilePrefix) &&
                         name.ends_with(kFileSuffix);
    if (is_ours) names.push_back(name);
  }
  std::ranges::sort(names);
  return names;
}

// Whether a backup was made less than `every` ago. One from the future was made while the clock was
// wrong, and must not keep the next one from being made.
inline bool has_recent(const std::vector<std::string>& names,
                       std::chrono::system_clock::time_point now, std::chrono::seconds every) {
  const std::string earliest = backup_name(now - every);
  const std::string latest = backup_name(now);
  return std::ranges::any_of(
      names, [&](const std::string& name) { return name > earliest && name <= latest; });
}

// In the order in which they are to be deleted. Backups from the future were made while the clock
// was wrong, so they come first. Otherwise each new backup would be deleted before them.
inline std::vector<std::string> oldest_first(std::vector<std::string> names,
                                             std::chrono::system_clock::time_point now) {
  std::sort(names.begin(), names.end());
  const auto future = std::upper_bound(names.begin(), names.end(), backup_name(now));
  std::rotate(names.begin(), future, names.end());
  return names;
}

inline void delete_oldest(const std::filesystem::path& directory, std::uint64_t keep,
                          std::chrono::system_clock::time_point now, std::ostream& err) {
  const std::vector<std::string> names = oldest_first(backups_in(directory), now);
  for (std::size_t i = 0; keep != 0 && i + keep < names.size(); ++i) {
    std::error_code error;
    std::filesystem::remove(directory / names[i], error);
    if (!error)
      std::filesystem::remove(directory / (names[i] + std::string(backup::kSqlSuffix)), error);
    if (error) {
      err << "seshat: the old backup " << (directory / names[i]).string()
          << " can't be deleted: " << error.message() << "\n";
    }
  }
}

// The newest backup tells when the next one is due, so that a restart of this program changes
// nothing. After a failure, it tries again soon.
inline int back_up_regularly(const Options& options, std::ostream& out, std::ostream& err) {
  using Clock = std::chrono::system_clock;
  const std::chrono::seconds every(options.every_secs);
  const std::chrono::seconds pause_after_failure = std::min(every, std::chrono::seconds(60));
  const std::filesystem::path directory = options.argument;
  std::error_code error;
  std::filesystem::create_directories(directory, error);
  if (!std::filesystem::is_directory(directory)) {
    err << "seshat: " << options.argument << " is not a directory and can't be created\n";
    return kRefused;
  }
  for (;;) {
    if (has_recent(backups_in(directory), Clock::now(), every)) {
      std::this_thread::sleep_for(std::chrono::seconds(1));
      continue;
    }
    BackupSummary summary;
    const Clock::time_point now = Clock::now();
    const std::string path = (directory / backup_name(now)).string();
    const Answer answer = make_backup(options, path, err, summary);
    (void)report(options, answer, summary, out, err);
    if (answer.code == kBadUsage) return kBadUsage;
    if (answer.code == kDone) delete_oldest(directory, options.keep, now, err);
    if (answer.code != kDone) std::this_thread::sleep_for(pause_after_failure);
  }
}

}  // namespace detail

// Runs `seshat backup`, and returns the exit code.
[[nodiscard]] inline int back_up(const Options& options, std::ostream& out, std::ostream& err) {
  lower_thread_priority();  // a node on this machine comes first
  if (options.every_secs != 0) return detail::back_up_regularly(options, out, err);
  BackupSummary summary;
  const detail::Answer answer = options.verify
                                    ? detail::verify(options, err, summary)
                                    : detail::make_backup(options, options.argument, err, summary);
  return detail::report(options, answer, summary, out, err);
}

}  // namespace seshat::cli

#endif  // SESHAT_CLI_BACKUP_HPP
