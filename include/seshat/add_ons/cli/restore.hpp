// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/restore.hpp - `seshat restore` and `seshat backup verify`.
//
//   --data-dir   FILE ──> DatabaseRestorer, NewClusterWriter ──> a new data directory, in one pass
//   --until      the same, and then the archived changes (feed/replay.hpp)
//   verify       the same, into a temporary directory
//   --into       FILE ── is it complete and undamaged? ──> RunningClusterWriter
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_RESTORE_HPP
#define SESHAT_ADD_ONS_CLI_RESTORE_HPP

#include <filesystem>
#include <optional>
#include <ostream>

#include "seshat/add_ons/cli/backup.hpp"
#include "seshat/add_ons/cli/backup_schedule.hpp"
#include "seshat/add_ons/cli/feed/inspection.hpp"
#include "seshat/add_ons/cli/feed/replay.hpp"
#include "seshat/add_ons/cli/new_cluster.hpp"
#include "seshat/add_ons/cli/running_cluster.hpp"
#include "seshat/add_ons/sql/postgres/restored_database.hpp"
#include "seshat/base/thread.hpp"

namespace seshat::cli {

namespace detail {

// Returns the end of the success message: a hint on how to start the new node. The hint is empty if
// the keys went into a running cluster.
inline std::string hint_for_starting_node(const Options& options) {
  if (options.targets_running_cluster) return {};
  return "; start the node with your settings, or with: seshat --data-dir " + options.data_dir +
         (options.node_id == 1 ? "" : " --id " + std::to_string(options.node_id));
}

// Opens `file` as a Seshat backup or a Redis dump. If the backup has an SQL database,
// `on_sql_chunk` receives that database in chunks.
inline Result<std::unique_ptr<backup::RecordSource>> open_backup_source(
    const Options& options, backup::InputFile& file,
    const backup::Writer::WriteCallback& on_sql_chunk = {}) {
  const auto read = [&file](char* buffer, std::size_t size) { return file.read(buffer, size); };
  if (backup::has_rdb_magic(file.first_bytes())) {
    auto rdb_reader = backup::RdbReader::open(read);
    if (!rdb_reader) return rdb_reader.error();
    if (options.should_skip_unsupported) (*rdb_reader)->skip_unsupported_types();
    return std::unique_ptr<backup::RecordSource>(*std::move(rdb_reader));
  }
  auto reader = backup::Reader::open(read, on_sql_chunk);
  if (!reader) return reader.error();
  return std::unique_ptr<backup::RecordSource>(*std::move(reader));
}

// Returns a per-record callback that shows how much of `file` has been read.
inline auto make_progress_callback(const backup::InputFile& file, ProgressLine& progress) {
  return [&](std::uint64_t key_count) {
    if (progress.is_redraw_due())
      progress.redraw(file.bytes_read(), file.size_bytes(), key_count, file.bytes_read());
  };
}

inline Result<void> copy_backup_to(backup::RecordSink& sink, backup::RecordSource& source,
                                   const backup::InputFile& file, std::ostream& err,
                                   BackupSummary& summary) {
  ProgressLine progress(err);
  const Result<std::uint64_t> copied_key_count =
      backup::copy_records(source, sink, make_progress_callback(file, progress));
  if (!copied_key_count) return copied_key_count.error();
  report_skipped_keys(source, err);
  summary.info = source.info();
  summary.key_count = *copied_key_count;
  summary.size_bytes = file.bytes_read();
  return {};
}

// ---- Into a running cluster ---------------------------------------------------------------------

// Reads the whole file to validate it and summarize its contents, and then rewinds it.
inline Result<backup::RecordStats> validate_backup_file(const Options& options,
                                                        backup::InputFile& file,
                                                        std::ostream& err) {
  if (Result<void> rewind_result = file.rewind(); !rewind_result) return rewind_result.error();
  bool has_sql = false;
  const auto source = open_backup_source(options, file, [&](std::string_view) {
    has_sql = true;
    return Result<void>();
  });
  if (!source) return source.error();
  ProgressLine progress(err);
  Result<backup::RecordStats> record_stats =
      backup::collect_record_stats(**source, make_progress_callback(file, progress));
  if (record_stats && (has_sql || (*source)->info().has_separate_sql_file ||
                       record_stats->user_count != 0 || record_stats->has_database_rules))
    err << "seshat: --into restores only the keys and functions; users, budgets, event streams and "
           "the SQL database need --data-dir DIR\n";
  if (Result<void> rewind_result = file.rewind(); !rewind_result) return rewind_result.error();
  return record_stats;
}

inline CommandOutcome restore_into_running_cluster(const Options& options, backup::InputFile& file,
                                                   std::ostream& err, BackupSummary& summary) {
  const Result<backup::RecordStats> record_stats = validate_backup_file(options, file, err);
  const auto source = record_stats ? open_backup_source(options, file) : record_stats.error();
  if (!source)
    return make_refusal_outcome(file.name() + ": " + source.error().text + "; nothing was written");
  // Test the connection first, so that a wrong address or password fails at once.
  std::unique_ptr<Client> client;
  if (CommandOutcome connect_outcome = connect(options, client); connect_outcome.exit_code != kDone)
    return connect_outcome;
  RunningClusterWriter cluster_writer(options, err);
  Result<void> restore_result = cluster_writer.check_can_restore(*record_stats);
  if (restore_result) restore_result = copy_backup_to(cluster_writer, **source, file, err, summary);
  if (restore_result) return {kDone};
  if (!cluster_writer.may_have_written_keys())
    return make_refusal_outcome(restore_result.error().text);
  return {kInProgress,
          restore_result.error().text +
              ". Some keys were written: repeat the command with --force to write all"};
}

// ---- Into a data directory ----------------------------------------------------------------------

// Reads the SQL database of a backup made by Seshat 1.0. That release stored the database in a
// separate file.
inline Result<void> read_legacy_sql_file(const std::string& location,
                                         const backup::BackupInfo& backup_info,
                                         const backup::Writer::WriteCallback& on_sql_chunk) {
  Result<backup::InputFile> file =
      backup::InputFile::open(location + std::string(backup::kSqlBackupFileSuffix));
  if (!file)
    return Error{"its SQL database is in a second file, which is missing (" + file.error().text +
                 "); --without-sql restores only the keys"};
  const Result<void> rewind_result = file->rewind();
  return rewind_result ? backup::copy_and_verify_sql_file(*file, backup_info, on_sql_chunk)
                       : rewind_result;
}

// Returns whether the backup was made after the --until time. Users see a backup's time in whole
// seconds, and may pass that time to --until. So a backup made at 13:05:00.7 does not count as
// later than 13:05:00.
inline bool is_backup_after_target_time(const backup::BackupInfo& info, const Options& options) {
  for (const auto& [shard, feed_id, offset] : info.feed_positions) {
    const auto& change = options.first_excluded_change;
    if (change && change->first == shard && change->second < offset) return true;
  }
  return options.restore_until_us && *options.restore_until_us / 1000 < info.taken_at_ms &&
         *options.restore_until_us != info.taken_at_ms / 1000 * 1'000'000;
}

inline Result<void> replay_sql(postgres::DatabaseRestorer& restorer, const Options& options,
                               std::ostream& err, BackupSummary& summary) {
  if (options.should_verify && !postgres::Sandbox::is_available())
    err << "seshat: Landlock is not available, so PostgreSQL may write outside of its directory\n";
  const Result<std::uint64_t> restored_until_us = restorer.replay_wal_and_check(
      summary.info.taken_at_ms, options.restore_until_us, options.is_forced);
  if (!restored_until_us) return restored_until_us.error();
  for (const std::string& database_name : restorer.unusable_databases())
    err << "seshat: the database " << database_name << " is restored, but can't be opened\n";
  if (options.restore_until_us)
    summary.sql_restored_until_us =
        *restored_until_us != 0 ? *restored_until_us : summary.info.taken_at_ms * 1000;
  return {};
}

// Returns the shards and databases that the backup's cluster had, unless `options` names others.
inline NewClusterOptions choose_layout(const Options& options, const backup::BackupInfo& info,
                                       bool has_sql) {
  const std::uint64_t shard_count =
      options.shard_count != 0
          ? options.shard_count
          : std::clamp<std::uint64_t>(info.shard_log_positions.size(), 1, kMaxShards);
  return {options.node_id, shard_count, info.is_database_0_unsharded,
          info.has_databases_above_15 || info.shard_log_positions.size() == 1, has_sql};
}

// Writes the backup's records, and then the archived changes. `sql` may be null.
inline Result<void> restore_with_feed(
    NewClusterWriter& cluster_writer, const NewClusterOptions& layout,
    const std::function<Result<void>(backup::RecordSink&)>& copy_backup, FeedReplay& replay,
    postgres::DatabaseRestorer* sql, std::ostream& err, BackupSummary& summary) {
  NewClusterOptions one_shard = layout;
  one_shard.shard_count = 1;
  one_shard.has_databases_above_15 =
      layout.has_databases_above_15 || replay.uses_databases_above_15() ||
      summary.info.shard_log_positions.size() > 1 || layout.shard_count > 1;
  ImportWriter writer(cluster_writer);
  Result<void> result = cluster_writer.start_node_and_wait(one_shard);
  if (result) result = copy_backup(writer);
  const Result<std::uint64_t> until_ms = result ? replay.restore(writer, sql, err) : result.error();
  const Result<std::uint64_t> key_count = until_ms ? writer.end_import() : until_ms;
  if (!key_count) return key_count.error();
  summary.keys_restored_until_ms = *until_ms;
  summary.key_count = *key_count;
  // The cluster may have stopped dividing database 0 after the backup.
  if (layout.shard_count > 1)
    result =
        cluster_writer.reshard(layout.shard_count, layout.is_database_0_unsharded ||
                                                       writer.has_event_stream_in_database_0());
  if (result && sql != nullptr) result = sql->settle_outboxes();
  if (result && sql != nullptr) result = sql->finish();
  return result ? cluster_writer.finish() : result;
}

// `last_batches` are those of the outbox with whose claim SQL must end; see feed/replay.hpp. If this
// adds some, it fails, and must be called again.
inline Result<void> restore_into_new_cluster(NewClusterWriter& cluster_writer,
                                             const Options& options, backup::InputFile& file,
                                             std::ostream& err, BackupSummary& summary,
                                             std::set<std::uint32_t>& last_batches) {
  std::optional<postgres::DatabaseRestorer> sql_restorer;
  const auto on_sql_chunk = [&](std::string_view bytes) -> Result<void> {
    if (options.omits_sql) return {};
    if (options.restore_until_us && options.sql_config.archive_dir.empty())
      return Error{
          "it has SQL, so a restore to a moment needs --archive DIR, the sql.archive_dir of the "
          "nodes; --without-sql restores only the keys"};
    if (!sql_restorer) {
      Result<postgres::PostgresHome> postgres_home =
          postgres::PostgresHome::open(cluster_writer.staging_dir(), options.sql_config.user);
      if (!postgres_home) return postgres_home.error();
      sql_restorer.emplace(*std::move(postgres_home), options.sql_config);
    }
    summary.sql_size_bytes += bytes.size();
    return sql_restorer->unpack_backup_chunk(bytes);
  };
  const auto source = open_backup_source(options, file, on_sql_chunk);
  if (!source) return source.error();
  const backup::BackupInfo& info = (*source)->info();
  summary.info = info;
  if (is_backup_after_target_time(info, options))
    return Error{"this backup was made after " + format_iso_time_us(*options.restore_until_us) +
                 ": use an older one"};
  if (info.has_separate_sql_file && !options.omits_sql) {
    if (Result<void> read_result = read_legacy_sql_file(file.name(), info, on_sql_chunk);
        !read_result)
      return read_result;
  }
  std::optional<FeedReplay> replay;
  Result<void> result;
  if (options.restore_until_us && FeedReplay::can_continue(info)) {
    result = replay.emplace(options, file.name(), info).plan();
    if (sql_restorer)
      sql_restorer->limit_replay(
          {replay->wal_end(), last_batches, options.is_forced, replay->reaches_wanted_time()});
  } else if (options.restore_until_us) {
    if (!sql_restorer || options.first_excluded_change)
      return Error{"--until needs a backup that was made with --feed, or one with an SQL database"};
    err << "seshat: this backup was made without --feed, so the keys stay those of the backup\n";
  }
  if (result && sql_restorer) result = replay_sql(*sql_restorer, options, err, summary);
  if (result && sql_restorer && replay)
    result = replay->check_sql(*sql_restorer, last_batches, err);
  if (!result) return result;
  const NewClusterOptions layout = choose_layout(options, info, sql_restorer.has_value());
  const auto copy_backup = [&](backup::RecordSink& writer) {
    UserCountingSink sink(writer, summary);
    return copy_backup_to(sink, **source, file, err, summary);
  };
  if (replay)
    return restore_with_feed(cluster_writer, layout, copy_backup, *replay,
                             sql_restorer ? &*sql_restorer : nullptr, err, summary);
  if (sql_restorer) result = sql_restorer->finish();
  if (result) result = cluster_writer.start_node_and_wait(layout);
  return result ? copy_backup(cluster_writer) : result;
}

inline CommandOutcome restore_from_file(const std::string& location, const Options& options,
                                        std::ostream& err, BackupSummary& summary,
                                        std::set<std::uint32_t>& last_batches) {
  Result<backup::InputFile> file = backup::InputFile::open(location);
  if (!file) return make_refusal_outcome(file.error().text);
  summary.file = file->name();
  if (options.targets_running_cluster)
    return restore_into_running_cluster(options, *file, err, summary);
  const std::string error_suffix = options.should_verify ? "" : "; nothing was written";
  const auto cluster_writer = NewClusterWriter::create(options.data_dir);
  if (!cluster_writer) return make_refusal_outcome(cluster_writer.error().text + error_suffix);
  const Result<void> restore_result =
      restore_into_new_cluster(**cluster_writer, options, *file, err, summary, last_batches);
  return restore_result ? CommandOutcome{kDone}
                        : make_refusal_outcome(file->name() + ": " + restore_result.error().text +
                                               error_suffix);
}

// Chooses a backup by the start time in its file name, and restores it. A backup that started
// before --until may still contain later data. In that case, tries the next older backup.
inline CommandOutcome choose_and_restore_backup(const Options& options, std::ostream& err,
                                                BackupSummary& summary) {
  for (std::optional<std::uint64_t> max_backup_start_us = options.restore_until_us;;) {
    Result<std::string> location =
        choose_backup_to_restore(options.positional_argument, max_backup_start_us);
    if (location && options.restore_until_us && *location != options.positional_argument)
      location = prefer_backup_with_feed(options.positional_argument, *location);
    if (!location) return make_refusal_outcome(location.error().text);
    const std::string name = location->substr(location->rfind('/') + 1);
    if (*location != options.positional_argument && name > backup_file_name(WallClock::now()))
      err << "seshat: " << *location
          << " has a date in the future, so a clock was wrong. Another backup in the folder may be "
             "newer: to restore that one, name its file\n";
    summary = {};
    std::set<std::uint32_t> last_batches;
    CommandOutcome outcome = restore_from_file(*location, options, err, summary, last_batches);
    if (!last_batches.empty())
      outcome = restore_from_file(*location, options, err, summary = {}, last_batches);
    if (*location == options.positional_argument ||
        !is_backup_after_target_time(summary.info, options))
      return outcome;
    max_backup_start_us = parse_backup_time_us(name).value_or(1) - 1;
  }
}

// Returns a private temporary directory for `backup verify`, and a lock on it. Reuses a directory
// that a killed run has left behind.
inline Result<std::pair<std::string, backup::FileHandle>> acquire_scratch_directory() {
  for (int dir_number = 0;; ++dir_number) {
    const std::string path =
        backup::temporary_directory() + "/seshat-verify-" + std::to_string(dir_number);
    if (::mkdir(path.c_str(), 0700) != 0 && errno != EEXIST)
      return backup::detail::file_error(path, "can't be created (set TMPDIR)");
    backup::FileHandle dir_handle(
        ::open(path.c_str(), O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC));
    if (::flock(dir_handle.fd(), LOCK_EX | LOCK_NB) != 0 && errno == EWOULDBLOCK) continue;
    struct ::stat file_status{};
    if (::fstat(dir_handle.fd(), &file_status) == 0 && file_status.st_uid == ::geteuid() &&
        file_status.st_nlink != 0)
      return std::pair(path, std::move(dir_handle));
  }
}

}  // namespace detail

// Runs `seshat restore`, and returns the exit code.
[[nodiscard]] inline int run_restore(const Options& options, std::ostream& out, std::ostream& err) {
  BackupSummary summary;
  const detail::CommandOutcome outcome = detail::choose_and_restore_backup(options, err, summary);
  if (outcome.exit_code != kDone || options.prints_json)
    return detail::report_backup_result(options, outcome, summary, out, err);
  out << "restored " << describe_backup_contents(summary) << " from " << summary.file
      << detail::hint_for_starting_node(options)
      << (summary.sql_size_bytes != 0 ? " --sql.enabled true" : "") << "\n";
  if (!options.restore_until_us && FeedReplay::can_continue(summary.info))
    err << "This is only the backup. Later changes are archived, and --until latest restores them, "
           "too.\n";
  if (summary.sql_size_bytes != 0)
    err << "Add your sql.admin_password and sql.settings. The node disables subscriptions and jobs "
           "of pg_cron, and logs how to enable them.\n";
  out.flush();
  return kDone;
}

// Runs `seshat backup verify`, and returns the exit code.
[[nodiscard]] inline int verify_backup(Options options, std::ostream& out, std::ostream& err) {
  const auto scratch_dir_and_lock = detail::acquire_scratch_directory();
  if (!scratch_dir_and_lock)
    return detail::report_failure(
        options, detail::make_refusal_outcome(scratch_dir_and_lock.error().text), out, err);
  options.data_dir = scratch_dir_and_lock->first + "/data";
  std::error_code ignored_error;
  std::filesystem::remove_all(options.data_dir, ignored_error);
  BackupSummary summary;
  detail::CommandOutcome outcome = detail::choose_and_restore_backup(options, err, summary);
  std::filesystem::remove_all(scratch_dir_and_lock->first, ignored_error);
  if (outcome.exit_code == kDone && summary.file != options.positional_argument &&
      options.positional_argument != "-" && !options.restore_until_us) {
    const Result<ArchiveReport> report = check_feed_archive(options.positional_argument);
    if (!report || !report->problems.empty())
      outcome = detail::make_refusal_outcome(report ? "the newest backup restores, but " +
                                                          report->problems.front() +
                                                          "; see seshat archive"
                                                    : report.error().text);
    if (report && !options.prints_json) out << report->restorable_ranges_text;
  }
  const int exit_code = detail::report_backup_result(options, outcome, summary, out, err);
  if (exit_code == kDone && !options.prints_json)
    out << "verified: a trial restore has succeeded\n";
  return exit_code;
}

// Checks --archive and --until, and sets the time up to which the data is restored.
[[nodiscard]] inline Result<void> check_archive_options(Options& options) {
  const std::string& until = options.until_flag;
  if (until.empty() && options.archive_flag.empty()) return {};
  if (backup::is_url(options.archive_flag)) return Error{"--archive must be a directory"};
  if (until.empty()) return Error{"--archive needs --until TIME, or --until latest"};
  options.restore_until_us =
      until == "latest" ? postgres::DatabaseRestorer::kUntilLatestCommit : parse_time_us(until);
  if (!options.restore_until_us)
    return Error{
        "--until " + until +
        ": write the time as '2027-01-31 14:05:00+01' or 2027-01-31T13:05:00Z, or say latest"};
  if (options.targets_running_cluster)
    return Error{
        "--until and --before are for --data-dir; docs/recovery.md has the way into a running "
        "cluster"};
  return {};
}

[[nodiscard]] inline Result<void> check_restore_options(Options& options) {
  if (options.data_dir.empty() != options.targets_running_cluster)
    return Error{"say either --data-dir DIR or --into HOST:PORT"};
  if (options.shard_count != 0 && options.targets_running_cluster)
    return Error{"--shards is for --data-dir: a running cluster has its shards already"};
  return check_archive_options(options);
}

[[nodiscard]] inline Result<void> check_backup_options(Options& options) {
  std::vector<std::string>& words = options.command_words;
  const auto verify = std::ranges::find(words, "verify");
  options.should_verify = verify != words.end();
  if (options.should_verify) words.erase(verify);
  if (words.empty()) return Error{"the FILE is missing"};
  if (words.size() > 1)
    return Error{"'" + words[1] + "': unexpected argument; say FILE, or verify FILE"};
  options.positional_argument = words[0];
  if (options.backup_interval_secs == 0) {
    if (options.backups_to_keep != 0) return Error{"--keep needs --every TIME"};
    if (!options.feed_size.empty()) return Error{"--feed needs --every TIME"};
    if (options.runs_once) return Error{"--once needs --every TIME"};
    if (!options.fallback_addresses.empty()) return Error{"several addresses need --every TIME"};
  } else if (options.should_verify || words[0] == "-") {
    return Error{"--every makes backups in a folder"};
  } else if (options.runs_once && !options.feed_size.empty()) {
    return Error{"--feed runs until it is stopped, and so excludes --once"};
  }
  if (options.should_verify || backup::is_url(options.archive_flag))
    return check_archive_options(options);
  if (!options.until_flag.empty()) return Error{"--until is for a restore, and for backup verify"};
  if (!options.archive_flag.empty() && options.backups_to_keep == 0)
    return Error{"--archive deletes old WAL, and needs --every TIME and --keep NUMBER"};
  return {};
}

// Runs any form of `seshat backup`, and returns the exit code.
[[nodiscard]] inline int run_backup_subcommand(const Options& options, std::ostream& out,
                                               std::ostream& err) {
  // The feed's thread begins here, and keeps its priority, because it must keep up.
  std::optional<BackupScheduler> scheduler;
  if (options.backup_interval_secs != 0) scheduler.emplace(options, out, err);
  lower_thread_priority();  // so that the backup does not slow down a node on this machine
  if (options.should_verify) return verify_backup(options, out, err);
  return scheduler ? scheduler->run() : run_backup(options, out, err);
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_RESTORE_HPP
