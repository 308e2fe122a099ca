// SPDX-License-Identifier: Apache-2.0
// seshat/cli/restore.hpp - `seshat restore` and `seshat backup verify`.
//
//   --data-dir   FILE ──> DatabaseRestorer, NewClusterWriter ──> a new data directory, in one pass
//   verify       the same, into a temporary directory
//   --into       FILE ── is it complete and undamaged? ──> ClusterWriter
//
// Threads: every function blocks its caller.
#ifndef SESHAT_CLI_RESTORE_HPP
#define SESHAT_CLI_RESTORE_HPP

#include <filesystem>
#include <optional>
#include <ostream>

#include "seshat/cli/backup.hpp"
#include "seshat/cli/backup_schedule.hpp"
#include "seshat/cli/new_cluster.hpp"
#include "seshat/cli/running_cluster.hpp"
#include "seshat/sql/postgres/restored_database.hpp"

namespace seshat::cli {

namespace detail {

// Returns the end of the success message: a hint on how to start the new node. The hint is empty if
// the keys went into a running cluster.
inline std::string hint_for_starting_node(const Options& options) {
  if (options.targets_running_cluster) return {};
  return "; start the node with your settings, or with: seshat --data-dir " + options.data_dir +
         (options.node_id == 1 ? "" : " --id " + std::to_string(options.node_id));
}

// Opens `file` as a Seshat backup or a Redis dump. If the backup has an SQL database, `on_sql`
// receives that database in chunks.
inline Result<std::unique_ptr<backup::RecordSource>> open_backup_source(
    const Options& options, backup::InputFile& file,
    const backup::Writer::WriteCallback& on_sql = {}) {
  const auto read = [&file](char* into, std::size_t size) { return file.read(into, size); };
  if (backup::has_rdb_magic(file.first_bytes())) {
    auto dump = backup::RdbReader::open(read);
    if (!dump) return dump.error();
    if (options.should_skip_unsupported) (*dump)->skip_unsupported_types();
    return std::unique_ptr<backup::RecordSource>(*std::move(dump));
  }
  auto reader = backup::Reader::open(read, on_sql);
  if (!reader) return reader.error();
  return std::unique_ptr<backup::RecordSource>(*std::move(reader));
}

// Returns a per-record callback that shows how much of `file` has been read.
inline auto make_progress_callback(const backup::InputFile& file, ProgressLine& progress) {
  return [&](std::uint64_t count) {
    if (progress.is_redraw_due())
      progress.redraw(file.bytes_read(), file.size_bytes(), count, file.bytes_read());
  };
}

inline Result<void> copy_backup_to(backup::RecordSink& sink, backup::RecordSource& source,
                                   const backup::InputFile& file, std::ostream& err,
                                   BackupSummary& summary) {
  ProgressLine progress(err);
  const Result<std::uint64_t> copied =
      backup::copy_records(source, sink, make_progress_callback(file, progress));
  if (!copied) return copied.error();
  report_skipped_keys(source, err);
  summary.info = source.info();
  summary.key_count = *copied;
  summary.size_bytes = file.bytes_read();
  return {};
}

// ---- Into a running cluster ---------------------------------------------------------------------

// Reads the whole file to validate it and summarize its contents, and then rewinds it.
inline Result<backup::RecordStats> validate_backup_file(const Options& options,
                                                        backup::InputFile& file,
                                                        std::ostream& err) {
  if (Result<void> rewound = file.rewind(); !rewound) return rewound.error();
  bool has_sql = false;
  const auto source = open_backup_source(options, file, [&](std::string_view) {
    has_sql = true;
    return Result<void>();
  });
  if (!source) return source.error();
  ProgressLine progress(err);
  Result<backup::RecordStats> contents =
      backup::collect_record_stats(**source, make_progress_callback(file, progress));
  if (contents && (has_sql || (*source)->info().has_sql_file || contents->user_count != 0))
    err << "seshat: --into restores only the keys and functions; users and the SQL database need "
           "--data-dir DIR\n";
  if (Result<void> rewound = file.rewind(); !rewound) return rewound.error();
  return contents;
}

inline CommandOutcome restore_into_running_cluster(const Options& options, backup::InputFile& file,
                                                   std::ostream& err, BackupSummary& summary) {
  const Result<backup::RecordStats> contents = validate_backup_file(options, file, err);
  const auto source = contents ? open_backup_source(options, file) : contents.error();
  if (!source)
    return make_refusal_outcome(file.name() + ": " + source.error().text + "; nothing was written");
  // Test the connection first, so that a wrong address or password fails at once.
  std::unique_ptr<Client> client;
  if (CommandOutcome connected = connect(options, client); connected.exit_code != kDone)
    return connected;
  ClusterWriter cluster(options, err);
  Result<void> done = cluster.check_can_restore(*contents);
  if (done) done = copy_backup_to(cluster, **source, file, err, summary);
  if (done) return {kDone};
  if (!cluster.may_have_written_keys()) return make_refusal_outcome(done.error().text);
  return {
      kInProgress,
      done.error().text + ". Some keys were written: repeat the command with --force to write all"};
}

// ---- Into a data directory ----------------------------------------------------------------------

// Reads the SQL database of a backup made by Seshat 1.0. That release stored the database in a
// separate file.
inline Result<void> read_legacy_sql_file(const std::string& location,
                                         const backup::BackupInfo& backup_info,
                                         const backup::Writer::WriteCallback& on_sql) {
  Result<backup::InputFile> file =
      backup::InputFile::open(location + std::string(backup::kSqlBackupFileSuffix));
  if (!file)
    return Error{"its SQL database is in a second file, which is missing (" + file.error().text +
                 "); --without-sql restores only the keys"};
  const Result<void> rewound = file->rewind();
  return rewound ? backup::read_sql_file(*file, backup_info, on_sql) : rewound;
}

// Returns whether the backup was made after the --until time. Users see a backup's time in whole
// seconds, and may pass that time to --until. So a backup made at 13:05:00.7 does not count as
// later than 13:05:00.
inline bool is_backup_after_target_time(const backup::BackupInfo& info, const Options& options) {
  return options.sql_restore_until_us && *options.sql_restore_until_us / 1000 < info.taken_at_ms &&
         *options.sql_restore_until_us != info.taken_at_ms / 1000 * 1'000'000;
}

inline Result<void> restore_into_new_cluster(NewClusterWriter& cluster, const Options& options,
                                             backup::InputFile& file, std::ostream& err,
                                             BackupSummary& summary) {
  std::optional<postgres::DatabaseRestorer> database;
  const auto on_sql = [&](std::string_view bytes) -> Result<void> {
    if (options.without_sql) return {};
    if (!database) {
      Result<postgres::PostgresHome> home =
          postgres::PostgresHome::open(cluster.staging_dir(), options.sql.user);
      if (!home) return home.error();
      database.emplace(*std::move(home), options.sql);
    }
    summary.sql_size_bytes += bytes.size();
    return database->unpack_backup_chunk(bytes);
  };
  const auto source = open_backup_source(options, file, on_sql);
  if (!source) return source.error();
  const backup::BackupInfo& info = (*source)->info();
  summary.info = info;
  if (is_backup_after_target_time(info, options))
    return Error{"this backup was made after " + format_iso_time(*options.sql_restore_until_us) +
                 ": use an older one"};
  if (info.has_sql_file && !options.without_sql) {
    if (Result<void> read = read_legacy_sql_file(file.name(), info, on_sql); !read) return read;
  }
  if (options.sql_restore_until_us && !database)
    return Error{"--until needs a backup with an SQL database"};
  if (database) {
    const Result<std::uint64_t> until_us = database->replay_wal_and_finish(
        info.taken_at_ms, options.sql_restore_until_us, options.force);
    if (!until_us) return until_us.error();
    for (const std::string& name : database->unusable_databases())
      err << "seshat: the database " << name << " is restored, but can't be opened\n";
    if (options.sql_restore_until_us)
      summary.sql_restored_to_us = *until_us != 0 ? *until_us : info.taken_at_ms * 1000;
  }
  const std::uint64_t shards =
      options.shard_count != 0
          ? options.shard_count
          : std::clamp<std::uint64_t>(info.shard_log_positions.size(), 1, kMaxShards);
  const bool has_databases_above_15 =
      info.has_databases_above_15 || info.shard_log_positions.size() == 1;
  const Result<void> started =
      cluster.start_node_and_wait({options.node_id, shards, info.is_database_0_unsharded,
                                   has_databases_above_15, database.has_value()});
  UserCountingSink sink(cluster, summary);
  return started ? copy_backup_to(sink, **source, file, err, summary) : started;
}

inline CommandOutcome restore_from_file(const std::string& location, const Options& options,
                                        std::ostream& err, BackupSummary& summary) {
  Result<backup::InputFile> file = backup::InputFile::open(location);
  if (!file) return make_refusal_outcome(file.error().text);
  summary.file = file->name();
  if (options.targets_running_cluster)
    return restore_into_running_cluster(options, *file, err, summary);
  const std::string error_suffix = options.verify ? "" : "; nothing was written";
  const auto cluster = NewClusterWriter::create(options.data_dir);
  if (!cluster) return make_refusal_outcome(cluster.error().text + error_suffix);
  const Result<void> restored = restore_into_new_cluster(**cluster, options, *file, err, summary);
  return restored
             ? CommandOutcome{kDone}
             : make_refusal_outcome(file->name() + ": " + restored.error().text + error_suffix);
}

// Chooses a backup by the start time in its file name, and restores it. A backup that started
// before --until may still contain later data. In that case, tries the next older backup.
inline CommandOutcome choose_and_restore_backup(const Options& options, std::ostream& err,
                                                BackupSummary& summary) {
  for (std::optional<std::uint64_t> latest_start_us = options.sql_restore_until_us;;) {
    const Result<std::string> location =
        choose_backup_to_restore(options.positional_argument, latest_start_us);
    if (!location) return make_refusal_outcome(location.error().text);
    summary = {};
    CommandOutcome answer = restore_from_file(*location, options, err, summary);
    if (*location == options.positional_argument ||
        !is_backup_after_target_time(summary.info, options))
      return answer;
    latest_start_us =
        parse_backup_time_us(location->substr(location->rfind("seshat-"))).value_or(1) - 1;
  }
}

// Returns a private temporary directory for `backup verify`, and a lock on it. Reuses a directory
// that a killed run has left behind.
inline Result<std::pair<std::string, backup::FileHandle>> acquire_scratch_directory() {
  for (int number = 0;; ++number) {
    const std::string path =
        backup::temporary_directory() + "/seshat-verify-" + std::to_string(number);
    if (::mkdir(path.c_str(), 0700) != 0 && errno != EEXIST)
      return backup::detail::file_error(path, "can't be created (set TMPDIR)");
    backup::FileHandle lock(::open(path.c_str(), O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC));
    if (::flock(lock.fd(), LOCK_EX | LOCK_NB) != 0 && errno == EWOULDBLOCK) continue;
    struct ::stat file_status{};
    if (::fstat(lock.fd(), &file_status) == 0 && file_status.st_uid == ::geteuid() &&
        file_status.st_nlink != 0)
      return std::pair(path, std::move(lock));
  }
}

}  // namespace detail

// Runs `seshat restore`, and returns the exit code.
[[nodiscard]] inline int run_restore(const Options& options, std::ostream& out, std::ostream& err) {
  BackupSummary summary;
  const detail::CommandOutcome answer = detail::choose_and_restore_backup(options, err, summary);
  if (answer.exit_code != kDone || options.json)
    return detail::report_backup_result(options, answer, summary, out, err);
  out << "restored " << describe_backup_contents(summary) << " from " << summary.file
      << detail::hint_for_starting_node(options)
      << (summary.sql_size_bytes != 0 ? " --sql.enabled true" : "") << "\n"
      << std::flush;
  return kDone;
}

// Runs `seshat backup verify`, and returns the exit code.
[[nodiscard]] inline int verify_backup(Options options, std::ostream& out, std::ostream& err) {
  const auto scratch = detail::acquire_scratch_directory();
  if (!scratch)
    return detail::report_failure(options, detail::make_refusal_outcome(scratch.error().text), out,
                                  err);
  options.data_dir = scratch->first + "/data";
  std::error_code ignored;
  std::filesystem::remove_all(options.data_dir, ignored);
  BackupSummary summary;
  const detail::CommandOutcome answer = detail::choose_and_restore_backup(options, err, summary);
  std::filesystem::remove_all(scratch->first, ignored);
  const int code = detail::report_backup_result(options, answer, summary, out, err);
  if (code == kDone && !options.json) out << "verified: a trial restore has succeeded\n";
  return code;
}

}  // namespace seshat::cli

#endif  // SESHAT_CLI_RESTORE_HPP
