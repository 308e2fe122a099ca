// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/restored_database.hpp - makes a node's copy of the database from a backup.
//
//   unpack_backup_chunk() ...   unpacks the backup into sql/data, without its settings
//   replay_wal_and_check()      replays the WAL, and checks that each database opens
//   settle_outboxes()           only if the keys are restored from the feed (cli/feed/replay.hpp)
//   finish()                    makes the files durable, and writes sql/copy
//
// WAL from the archive is supplied on demand, so the disk holds only a few WAL files at a time.
// PostgreSQL's restore_command prints the name of the WAL file that it needs. The command then
// waits on a named pipe until DatabaseRestorer has written that file.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_RESTORED_DATABASE_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_RESTORED_DATABASE_HPP

#include <sys/stat.h>

#include <bitset>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "seshat/add_ons/sql/postgres/archived_wal.hpp"
#include "seshat/add_ons/sql/postgres/backup_unpacker.hpp"
#include "seshat/add_ons/sql/postgres/control_file.hpp"
#include "seshat/add_ons/sql/postgres/data_directory_builder.hpp"
#include "seshat/add_ons/sql/postgres/repairs.hpp"
#include "seshat/base/calendar.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/random.hpp"

namespace seshat::postgres {

// Where a backup begins in the WAL archive, as recorded in the file backup::kWalOriginFileName.
struct BackupWalOrigin {
  std::string history_id;  // name of the archive folder with the database's WAL
  // The WAL position at which the backup begins.
  Lsn start_lsn = 0;

  // Parses the first line of `text`: a folder name and an LSN. Returns nullopt if the line is
  // malformed.
  [[nodiscard]] static std::optional<BackupWalOrigin> parse(std::string_view text) {
    const std::vector<std::string_view> words = split(text.substr(0, text.find('\n')), " ");
    if (words.size() != 2 || words[0].find_first_not_of("0123456789-") != words[0].npos)
      return std::nullopt;
    return BackupWalOrigin{std::string(words[0]), parse_lsn(words[1])};
  }
};

// Builds a node's PostgreSQL data directory from a backup.
class DatabaseRestorer {
 public:
  // The value of `until_us` that makes replay_wal_and_check() replay the entire archive.
  static constexpr std::uint64_t kUntilLatestCommit = ~std::uint64_t{0};

  // Prepares a restore into `home`. Reads only `archive_dir` and `postgres_dir` from `config`.
  DatabaseRestorer(PostgresHome home, const Config::Sql& config)
      : home_(std::move(home)), config_(config) {}
  DatabaseRestorer(const DatabaseRestorer&) = delete;
  DatabaseRestorer& operator=(const DatabaseRestorer&) = delete;

  // Unpacks the next bytes of the backup (backup/sql_file.hpp).
  [[nodiscard]] Result<void> unpack_backup_chunk(std::string_view bytes) {
    return unpacker_.add(bytes);
  }
  // Keeps the replay from reaching a moment at which the restored keys would lack a command of
  // at_commit that has left the outbox.
  struct OutboxLimit {
    Lsn end_lsn = 0;  // no commit that begins here or later is replayed
    // The replay ends with the first commit that claims one of these.
    std::set<std::uint32_t> batches;
    bool ignores_end_lsn = false;    // later commits are replayed, too
    bool are_keys_complete = false;  // they are archived up to the wanted time
  };
  // Unix times; both are 0 if there is no such commit.
  struct CommitRange {
    std::uint64_t first_us = 0;
    std::uint64_t last_us = 0;
  };
  void limit_replay(OutboxLimit limit) { outbox_limit_ = std::move(limit); }
  // Restores the databases, replaying archived WAL up to the time `until_us`. If `until_us` is
  // nullopt or before the backup, no archived WAL is replayed. With `force`, a database that
  // can't be opened is not an error. Returns the time of the last commit replayed from the
  // archive, or 0. All times are Unix times.
  [[nodiscard]] Result<std::uint64_t> replay_wal_and_check(std::uint64_t backup_taken_at_ms,
                                                           std::optional<std::uint64_t> until_us,
                                                           bool force);
  [[nodiscard]] Result<void> finish();

  // ---- After limit_replay() and the replay. A batch of the outbox has the number of the
  // transaction that has claimed it (outbox_delivery.hpp).
  [[nodiscard]] bool has_replayed_claim(std::uint64_t batch) const {
    const auto found = replayed_xids_.find(static_cast<std::uint16_t>(batch >> 16));
    return found != replayed_xids_.end() && found->second[batch & 0xffff];
  }
  [[nodiscard]] bool has_outbox_row(std::uint64_t batch, std::uint64_t position) const {
    const auto found = claimed_batches_.find(batch);
    return found != claimed_batches_.end() && found->second.row_ids.contains(position & kRowIdMask);
  }
  // Returns the commits that were asked for, but lie beyond OutboxLimit::end_lsn.
  [[nodiscard]] CommitRange commits_beyond_limit() const { return commits_beyond_limit_; }
  // Returns whether the archive ends before OutboxLimit::end_lsn.
  [[nodiscard]] bool lacks_known_wal() const { return lacks_known_wal_; }
  // Records that the restored keys have the effect of a row. `position` is that within its batch.
  void on_outbox_row_executed(std::uint64_t batch, std::uint64_t position, bool has_failed) {
    if (const auto found = claimed_batches_.find(batch); found != claimed_batches_.end())
      (has_failed ? found->second.failed_ids : found->second.executed_ids) +=
          "," + std::to_string(position & kRowIdMask);
  }
  // Removes the executed rows from the outboxes. The others will get a new batch.
  [[nodiscard]] Result<void> settle_outboxes();

  // Returns the names of the databases that could not be opened. The list is empty unless the
  // restore used `force`.
  [[nodiscard]] const std::vector<std::string>& unusable_databases() const {
    return unusable_databases_;
  }

 private:
  static constexpr std::uint64_t kRowIdMask = (std::uint64_t{1} << 48) - 1;  // of a row's position

  [[nodiscard]] Result<void> open_archive();
  [[nodiscard]] Result<void> find_target_commit(std::uint64_t until_us);
  // Runs PostgreSQL's recovery. If `target_commit_` is set, the replay stops there.
  [[nodiscard]] Result<void> replay_wal();
  [[nodiscard]] Result<bool> fetch_wal_file(const std::string& name);
  // Checks that each restored database can be opened. With `force`,
  // an unusable database is not an error.
  [[nodiscard]] Result<void> verify_databases(bool force);
  [[nodiscard]] Result<void> read_claimed_batches(const std::string& database);
  [[nodiscard]] std::string copy_to_batches_file(const std::string& query) const {
    return "SET lock_timeout = '10s'; COPY (" + query + ") TO " +
           quote_sql(home_.path_for_subprocess("batches"));
  }
  // Runs `query` in `database` with PostgreSQL in single-user mode, in a sandbox.
  // Passes each line of output to `on_output_line`.
  [[nodiscard]] Result<void> run_single_user_sql(
      const std::string& database, const std::string& query,
      const std::function<void(std::string_view)>& on_output_line = {}) const {
    if (Result<void> written =
            home_.write_file_atomically("script", query + "\n", PostgresHome::Sync::kNo);
        !written)
      return written;
    const bool needs_restore_command = target_commit_.committed_at_us != 0;
    Sandbox sandbox(home_, needs_restore_command);
    return run_program(home_, {.arguments = {bin_dir_ + "/postgres", "--single", "-D",
                                             home_.path_for_subprocess("data"), "--", database},
                               .on_output_line = on_output_line,
                               .stdin_file = "script",
                               .sandbox = &sandbox});
  }

  PostgresHome home_;
  const Config::Sql& config_;
  std::string bin_dir_;
  std::vector<std::string> unusable_databases_;
  BackupUnpacker unpacker_{home_, "data"};
  std::optional<WalArchiveReader> archive_reader_;
  Lsn backup_end_lsn_ = 0;
  WalArchiveReader::Record target_commit_;  // the last commit to replay from the archive, if any
  // True if the WAL contains a prepared transaction. PostgreSQL may then reread earlier WAL files.
  bool must_keep_replayed_wal_ = false;
  std::optional<OutboxLimit> outbox_limit_;
  bool lacks_known_wal_ = false;
  CommitRange commits_beyond_limit_;
  std::map<std::uint16_t, std::bitset<1 << 16>> replayed_xids_;  // by their upper half
  struct ClaimedBatch {
    std::string database;
    std::set<std::uint64_t> row_ids = {};
    std::string executed_ids = "0";  // with commas; no row has the id 0
    std::string failed_ids = "0";
  };
  std::map<std::uint64_t, ClaimedBatch> claimed_batches_;  // those that still have rows
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Result<std::uint64_t> DatabaseRestorer::replay_wal_and_check(
    std::uint64_t backup_taken_at_ms, std::optional<std::uint64_t> until_us, bool force) {
  Result<void> result = unpacker_.finish();
  if (!result) return result.error();
  const auto installation =
      find_installation(config_.postgres_dir,
                        detail::parse_leading_number(home_.read_file_or_empty("data/PG_VERSION")));
  if (!installation)
    return Error{installation.error().text +
                 " (in --config FILE, or as SESHAT_SQL_POSTGRES_DIR); --without-sql leaves the SQL "
                 "database out"};
  bin_dir_ = installation->bin_dir;
  home_.set_major_version(installation->major_version);
  if (until_us && *until_us / 1000 > backup_taken_at_ms) {
    result = open_archive();
    if (result) result = find_target_commit(*until_us);
  }
  if (result) result = replay_wal();
  if (result) result = verify_databases(force);
  if (!result) return result.error();
  return target_commit_.committed_at_us;
}

inline Result<void> DatabaseRestorer::settle_outboxes() {
  for (const auto& [number, batch] : claimed_batches_) {
    const std::string rows = " WHERE error IS NULL AND batch = " + std::to_string(number);
    std::string statements =
        "SET lock_timeout = '10s'; DELETE FROM information_schema.seshat_outbox";
    statements += rows + " AND id IN (" + batch.executed_ids + "); ";
    statements +=
        "UPDATE information_schema.seshat_outbox SET error = 'ERR it failed before a restore'";
    statements += rows + " AND id IN (" + batch.failed_ids + "); ";
    statements += "UPDATE information_schema.seshat_outbox SET batch = NULL, part = 0" + rows;
    if (const Result<void> settled = run_single_user_sql(batch.database, statements); !settled)
      return Error{"the outbox of " + escape_control_characters(batch.database) +
                   " can't be changed: " + settled.error().text};
  }
  return {};
}

inline Result<void> DatabaseRestorer::finish() {
  for (const char* name : {"script", "databases", "batches", "answers", "fetched"})
    home_.remove_all(name);
  home_.remove_all("data/" + std::string(backup::kWalOriginFileName));
  Result<void> result = home_.write_file_atomically(std::string(kCopyMarkerFile), random_hex(32),
                                                    PostgresHome::Sync::kNo);
  if (result)
    result = run_program(home_, {{bin_dir_ + "/initdb", "--sync-only",
                                  "--pgdata=" + home_.path_for_subprocess("data")}});
  const sql::LocalCopyMetadata copy_metadata{sql::LocalCopyMetadata::Kind::kPrimary,
                                             system_random() | 1, system_random() | 1};
  if (result)
    result =
        home_.write_file_atomically("copy", sql::encode(copy_metadata), PostgresHome::Sync::kYes);
  return result;
}

inline Result<void> DatabaseRestorer::open_archive() {
  const auto wal_origin = BackupWalOrigin::parse(
      home_.read_file_or_empty("data/" + std::string(backup::kWalOriginFileName)));
  if (!wal_origin) return Error{"this backup is older than the archive: use a newer one"};
  const std::string history_folder = backup::join_path(config_.archive_dir, wal_origin->history_id);
  auto folders = list_node_archive_folders(history_folder);
  if (!folders) return folders.error();
  if (folders->empty())
    return Error{history_folder + ", the archive of this backup's database, is missing"};
  folders->insert(folders->begin(), home_.absolute_path("data/pg_wal"));
  Result<WalArchiveReader> backup_wal_reader = WalArchiveReader::open({folders->front()});
  Result<WalArchiveReader> combined_wal_reader = WalArchiveReader::open(*folders);
  if (!backup_wal_reader || !combined_wal_reader)
    return backup_wal_reader ? combined_wal_reader.error() : backup_wal_reader.error();
  backup_end_lsn_ = read_recovery_start_lsn(home_, "data");
  while (const auto record = backup_wal_reader->read_record(backup_end_lsn_)) {
    must_keep_replayed_wal_ = must_keep_replayed_wal_ || record->is_prepare;
    backup_end_lsn_ = record->next_record_lsn;
  }
  archive_reader_.emplace(*std::move(combined_wal_reader));
  return {};
}

// Sets `target_commit_` to the last archived commit up to `until_us`. PostgreSQL's
// recovery_target_time is not used, because it replays everything up to the first commit after the
// target time. If that later commit belongs to a DROP DATABASE, the records before it would already
// delete the database's files.
inline Result<void> DatabaseRestorer::find_target_commit(std::uint64_t until_us) {
  Lsn position = backup_end_lsn_;
  std::uint64_t last_commit_at_us = 0;
  while (const auto record = archive_reader_->read_record(position)) {
    position = record->next_record_lsn;
    if (record->committed_at_us > until_us) return {};
    if (outbox_limit_ && record->committed_at_us != 0 &&
        record->start_lsn >= outbox_limit_->end_lsn) {
      if (commits_beyond_limit_.first_us == 0)
        commits_beyond_limit_.first_us = record->committed_at_us;
      commits_beyond_limit_.last_us = record->committed_at_us;
    }
    if (commits_beyond_limit_.first_us != 0 && !outbox_limit_->ignores_end_lsn) continue;
    if (record->committed_at_us != 0) target_commit_ = *record;
    if (outbox_limit_ && record->xid != 0) {
      replayed_xids_[static_cast<std::uint16_t>(record->xid >> 16)].set(record->xid & 0xffff);
      if (outbox_limit_->batches.contains(record->xid)) return {};
    }
    last_commit_at_us = std::max(last_commit_at_us, record->committed_at_us);
    must_keep_replayed_wal_ = must_keep_replayed_wal_ || record->is_prepare;
  }
  // The archive of keys knows how far the WAL went at the wanted time, unless it has ended earlier.
  lacks_known_wal_ = outbox_limit_ && position < outbox_limit_->end_lsn;
  if (outbox_limit_ && outbox_limit_->are_keys_complete && !lacks_known_wal_ &&
      (!outbox_limit_->ignores_end_lsn || commits_beyond_limit_.first_us == 0))
    return {};
  const bool has_gap = archive_reader_->has_wal_after(position);
  if (last_commit_at_us == until_us || (until_us == kUntilLatestCommit && !has_gap)) return {};
  const std::string last_commit_text =
      last_commit_at_us == 0 ? "it adds no commit to this backup"
                             : "its last commit is from " + format_iso_time_us(last_commit_at_us);
  const bool can_force = lacks_known_wal_ && outbox_limit_->are_keys_complete;
  if (!has_gap && can_force && outbox_limit_->ignores_end_lsn) return {};
  if (!has_gap)
    return Error{"the archive ends before " + format_iso_time_us(until_us) + "; " +
                 last_commit_text +
                 (can_force ? ". Name that time; --force restores the keys beyond it, up to your "
                              "time or to an at_commit that SQL lacks"
                            : ". Use --until latest")};
  return Error{"the archive has a gap: " + archive_reader_->segment_name_at(position) +
               " is missing or damaged in the folder of every node. Before the gap, " +
               last_commit_text +
               ". Name that time, use a newer backup, or add the folders of other nodes"};
}

inline Result<void> DatabaseRestorer::replay_wal() {
  constexpr std::string_view kWalRequestPrefix = "seshat needs ";
  std::string settings =
      "hot_standby = off\nfsync = off\nlog_line_prefix = ''\nexit_on_error = "
      "on\nmin_wal_size = 32MB\nwal_recycle = off\n"
      "dynamic_shared_memory_type = mmap\n"  // the sandbox does not include /dev/shm
      "search_path = pg_catalog\n";  // our queries must not call functions of the backup's users
  // The archive may continue with higher limits than the backup has.
  MinimumSettings limits = read_control_file(home_, bin_dir_).limits();
  limits["max_prepared_transactions"] += 1000;
  limits["max_replication_slots"] = kMaxReplicationSlots;
  if (home_.major_version() >= 18) limits["max_active_replication_origins"] = 65'535;
  for (const auto& [name, limit] : limits) settings += name + " = " + std::to_string(limit) + "\n";
  Result<void> result;
  if (target_commit_.committed_at_us != 0) {
    const std::uint32_t timeline = archive_reader_->timeline_at(target_commit_.start_lsn);
    settings +=
        "recovery_target_action = promote\nrecovery_target_timeline = " + std::to_string(timeline) +
        "\nrecovery_target_lsn = " + quote_sql(format_lsn(target_commit_.start_lsn)) +
        "\nrestore_command = 'echo " + std::string(kWalRequestPrefix) +
        "%f >&2; read has < ../answers && [ $has = yes ] && cat ../fetched > %p'\n";
    result = home_.write_file_atomically("data/recovery.signal", {}, PostgresHome::Sync::kNo);
    if (result && timeline > 1)
      result = home_.write_file_atomically(std::string(kWalDirectory) + history_file_name(timeline),
                                           archive_reader_->timeline_history_text(timeline),
                                           PostgresHome::Sync::kNo);
    const ScopedFilesystemUser impersonation = home_.impersonate_owner();
    if (::mkfifo(home_.syscall_path("answers").c_str(), 0600) != 0)
      return home_.file_error("answers", "can't be created");
  }
  if (result)
    result = home_.write_file_atomically("data/postgresql.conf", settings, PostgresHome::Sync::kNo);
  if (!result) return result;
  const FileHandle restore_command_fifo = home_.open_file("answers", O_RDWR);
  const auto answer_restore_command = [&](std::string_view line) {
    if (!archive_reader_ || !line.starts_with(kWalRequestPrefix)) return;
    const Result<bool> is_fetched =
        fetch_wal_file(std::string(line.substr(kWalRequestPrefix.size())));
    if (!is_fetched) result = is_fetched.error();
    (void)backup::write_all(restore_command_fifo.fd(), is_fetched && *is_fetched ? "yes\n" : "no\n",
                            {});
  };
  // The backup may be from a moment at which `postgres` was dropped, and not yet repaired.
  Result<void> replay_result;
  for (const std::string_view database :
       std::vector(kDatabasesForRepair.rbegin(), kDatabasesForRepair.rend())) {
    replay_result = run_single_user_sql(
        std::string(database),
        "COPY (SELECT (datconnlimit = -2)::int || encode(textsend(datname), 'hex') FROM "
        "pg_database WHERE " +
            std::string(outbox_limit_ ? "" : "datdba <> 10 AND ") + std::string(kCanBeOpenedSql) +
            ") TO " + quote_sql(home_.path_for_subprocess("databases")),
        answer_restore_command);
    if (replay_result ||
        replay_result.error().text.find("database \"" + std::string(database)) == std::string::npos)
      break;
  }
  return replay_result || !result
             ? result
             : Error{"the SQL database does not start: " + replay_result.error().text};
}

// Writes the archived WAL file `name` to the file "fetched", for restore_command. Returns false if
// PostgreSQL should look for the file in pg_wal instead.
inline Result<bool> DatabaseRestorer::fetch_wal_file(const std::string& name) {
  const std::optional<Lsn> start_lsn = parse_segment_start_lsn(name);
  if (!start_lsn || *start_lsn + kWalSegmentBytes <= backup_end_lsn_ ||
      *start_lsn >= target_commit_.next_record_lsn)
    return false;
  for (const std::string& existing_name : home_.list(kWalDirectory)) {
    const Lsn existing_start_lsn = parse_segment_start_lsn(existing_name).value_or(0);
    if (!must_keep_replayed_wal_ && existing_start_lsn > backup_end_lsn_ &&
        existing_start_lsn + kWalSegmentBytes < *start_lsn)
      home_.remove_all(std::string(kWalDirectory) + existing_name);
  }
  if (Result<void> written = home_.write_file_atomically(
          "fetched", archive_reader_->assemble_segment(*start_lsn), PostgresHome::Sync::kNo);
      !written)
    return written.error();
  return true;
}

inline Result<void> DatabaseRestorer::read_claimed_batches(const std::string& database) {
  // A database that is a copy of another has rows of that one, which its node deletes.
  const std::string query = copy_to_batches_file(
      "SELECT batch, id FROM information_schema.seshat_outbox WHERE error IS NULL AND batch IS NOT "
      "NULL AND origin = (SELECT oid FROM pg_database WHERE datname = current_database())");
  if (Result<void> copied = run_single_user_sql(database, query); !copied) return copied;
  const std::string batches = home_.read_file_or_empty("batches");
  const std::vector<std::string_view> numbers = split(batches, "\t\n");
  for (std::size_t i = 0; i + 1 < numbers.size(); i += 2)
    claimed_batches_.try_emplace(parse_uint_or_zero(numbers[i]), ClaimedBatch{database})
        .first->second.row_ids.insert(parse_uint_or_zero(numbers[i + 1]));
  return {};
}

inline Result<void> DatabaseRestorer::verify_databases(bool force) {
  const std::string database_list = home_.read_file_or_empty("databases");
  for (const std::string_view line : split(database_list, "\n")) {
    const std::string name = decode_hex_words({&line, 1}).front();
    const std::string shown_name = escape_control_characters(name);
    if (line[0] == '1' && (force || target_commit_.committed_at_us == 0)) continue;
    if (line[0] == '1')
      return Error{
          "at " + format_iso_time_us(target_commit_.committed_at_us) + ", DROP DATABASE " +
          shown_name +
          " had already begun. Name an earlier time; --force restores only the other databases"};
    std::string error_detail;  // PostgreSQL's DETAIL line, which names a missing locale
    Result<void> open_result = run_single_user_sql(
        name,
        copy_to_batches_file("SELECT FROM pg_class WHERE relowner = 10 AND relkind = 'r' AND oid = "
                             "to_regclass('information_schema.seshat_outbox')"),
        [&](std::string_view output_line) {
          if (output_line.starts_with("DETAIL:")) error_detail = output_line;
        });
    if (open_result && outbox_limit_ && !home_.read_file_or_empty("batches").empty())
      open_result = read_claimed_batches(name);
    if (open_result) continue;
    error_detail.insert(
        0, "the database " + shown_name + " can't be opened: " + open_result.error().text + " ");
    if (!force) return Error{error_detail + " (seshat restore --force accepts that)"};
    unusable_databases_.push_back(shown_name);
  }
  return {};
}

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_RESTORED_DATABASE_HPP
