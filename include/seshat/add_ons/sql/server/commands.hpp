// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/commands.hpp - the subcommands of SESHAT.SQL.
//
//   STATUS   LOG [count]   CLONE   BACKUP BEGIN | READ id | PAUSE id | RESUME id
//
// They work on any node. None of them changes a role or a database.
//
// Threads: any. Every function blocks its caller, until the primary answers or disconnects.
#ifndef SESHAT_ADD_ONS_SQL_SERVER_COMMANDS_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_COMMANDS_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/sql/postgres/base_backup.hpp"
#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/add_ons/sql/postgres/settings.hpp"
#include "seshat/add_ons/sql/postgres/subprocess.hpp"
#include "seshat/add_ons/sql/removed_commands.hpp"
#include "seshat/add_ons/sql/server/status.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/random.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"
#include "seshat/resp.hpp"

namespace seshat::sql_server {

// Executes the subcommands of SESHAT.SQL.
class AdminCommands {
 public:
  struct Environment {
    const postgres::PostgresHome& home;
    const SharedStatus& shared_status;
    const Clock& clock;
    std::function<void()> request_clone;
  };

  explicit AdminCommands(Environment environment) : environment_(std::move(environment)) {}

  // Executes SESHAT.SQL with `args`, and returns the reply in RESP3.
  [[nodiscard]] std::string run(const std::vector<std::string>& args) {
    std::string out;
    resp::Writer reply(out, resp::Protocol::kResp3);
    const std::string subcommand = to_lower(args.at(0));
    const SharedStatus::StatusPtr status = environment_.shared_status.current();
    if (subcommand == "status" && args.size() == 1) {
      write_status_reply(*status, reply);
    } else if (std::string sql = sql::replacement_sql(args); !sql.empty()) {
      std::ranges::replace(sql, '\n', ' ');
      reply.error("ERR " + std::string(sql::kUseSqlAdvice) + " " + escape_control_characters(sql));
    } else if (const Result<std::string> reply_text =
                   run_subcommand(subcommand, std::span(args).subspan(1), *status);
               reply_text) {
      reply.bulk(*reply_text);
    } else {
      reply.error((status->is_accepting_clients() ? "ERR " : "TRYAGAIN ") +
                  reply_text.error().text);
    }
    return out;
  }

  // Ends backups that no client has used for kBackupIdleTimeoutMs. An abandoned backup would keep
  // WAL from being deleted, and could hold up the Redis commands queued by seshat.at_commit().
  void drop_idle_backups() {
    const std::lock_guard lock(backups_mutex_);
    std::erase_if(backups_, [this](const auto& id_and_backup) {
      return id_and_backup.second.backup.use_count() == 1 &&
             environment_.clock.now_ms() >
                 id_and_backup.second.last_used_at_ms + kBackupIdleTimeoutMs;
    });
  }

 private:
  static constexpr std::uint64_t kBackupIdleTimeoutMs = 30'000;

  using Arguments = std::span<const std::string>;
  // A running SQL backup, and when a client last used it.
  struct RunningBackup {
    std::shared_ptr<postgres::BaseBackup> backup;
    std::uint64_t last_used_at_ms = 0;
  };

  [[nodiscard]] Result<std::string> run_subcommand(const std::string& subcommand, Arguments args,
                                                   const ServiceStatus& status) {
    if (!status.is_accepting_clients()) return Error{status.why_not_serving()};
    if (subcommand == "log" && args.size() <= 1)
      return dump_wal_records(args.empty() ? "20" : args[0], status);
    if (subcommand == "clone" && args.empty()) return request_clone(status);
    if (subcommand == "backup" && args.size() == 1 && to_lower(args[0]) == "begin")
      return begin_backup(status);
    if (subcommand == "backup" && args.size() == 2)
      return run_backup_step(to_lower(args[0]), args[1]);
    return Error{"syntax error: SESHAT.SQL STATUS | LOG [count] | CLONE | BACKUP step [id]"};
  }

  static void write_status_reply(const ServiceStatus& status, resp::Writer& reply);
  [[nodiscard]] Result<std::string> dump_wal_records(const std::string& count_arg,
                                                     const ServiceStatus& status) const;
  // Asks this node to copy the database from the primary again. Fails on the leader.
  [[nodiscard]] Result<std::string> request_clone(const ServiceStatus& status) const;
  [[nodiscard]] Result<std::string> begin_backup(const ServiceStatus& status);
  // Executes one step (READ, PAUSE or RESUME) of a backup. READ returns the backup's next bytes.
  [[nodiscard]] Result<std::string> run_backup_step(const std::string& step_name,
                                                    const std::string& backup_id);

  const Environment environment_;
  std::mutex backups_mutex_;
  std::map<std::string, RunningBackup> backups_;  // running backups, by id
};

// =================================================================================================
// Bodies
// =================================================================================================

inline void AdminCommands::write_status_reply(const ServiceStatus& status, resp::Writer& reply) {
  std::vector<NodeId> members = status.group_view.members;
  std::ranges::sort(members);
  reply.array(members.size());
  for (const NodeId node : members) {
    const sql::PostgresReport& report = status.report_of(node);
    const bool has_report = status.reports.contains(node);
    const bool has_wal_lsn = has_report && report.wal_lsn != 0 &&
                             (report.state == sql::PostgresState::kPrimary ||
                              report.state == sql::PostgresState::kReplica);
    reply.map(has_wal_lsn ? 7 : 4);
    reply.field("node", node.value);
    reply.field("state", has_report ? name_of(report.state) : "silent");
    reply.field("version", report.version);
    reply.field("problem", has_report ? report.problem
                                      : "it is down or cut off, or it lacks sql.enabled = true");
    if (!has_wal_lsn) continue;
    reply.field("timeline", status.group_view.wal_metadata.current_timeline().number);
    reply.field("wal", postgres::format_lsn(report.wal_lsn));
    reply.field("lag-bytes", report.replay_lag_bytes);
  }
}

// Returns the last `count_arg` WAL records, as pg_waldump prints them from this node's files. A
// failure of pg_waldump is ignored if any record was printed, because the last record may just be
// incomplete. pg_waldump is given explicit file names, because it would otherwise open an arbitrary
// file first, and fail if that file is empty.
inline Result<std::string> AdminCommands::dump_wal_records(const std::string& count_arg,
                                                           const ServiceStatus& status) const {
  constexpr sql::Lsn kWalLookBackBytes = 1 << 20;
  const auto record_count = parse_number<std::size_t>(count_arg);
  if (!record_count || *record_count == 0 || *record_count > 10'000)
    return Error{"the count must be from 1 to 10000"};
  if (status.own_report().database_id == 0 || status.postgres_bin_dir.empty())
    return Error{"this node has no copy of the database: ask another one"};
  const sql::WalMetadata& wal_metadata = status.group_view.wal_metadata;
  const sql::Timeline timeline = wal_metadata.current_timeline();
  const postgres::WalFiles wal_files(environment_.home);
  // Start reading at the beginning of a WAL file. PostgreSQL may switch to the next file early, so
  // the end of a file may hold no records.
  const auto segment_start_before_wal_end = [&](sql::Lsn distance_bytes) {
    const sql::Lsn look_back_lsn =
        wal_metadata.end_lsn - std::min(wal_metadata.end_lsn, distance_bytes);
    return std::max(timeline.start_lsn, look_back_lsn - look_back_lsn % sql::kWalSegmentBytes);
  };
  const sql::Lsn start_lsn = segment_start_before_wal_end(
      wal_files.has_all_segments(timeline.number, segment_start_before_wal_end(kWalLookBackBytes),
                                 wal_metadata.end_lsn)
          ? kWalLookBackBytes
          : 1);
  std::deque<std::string> record_lines;
  const auto collect_record = [&](std::string_view line) {
    if (line.starts_with("rmgr:")) record_lines.emplace_back(line);
    if (record_lines.size() > *record_count) record_lines.pop_front();
  };
  const Result<void> waldump_result = postgres::run_program(
      environment_.home, {{status.postgres_bin_dir + "/pg_waldump",
                           "--path=" + environment_.home.path_for_subprocess("data/pg_wal"),
                           "--timeline=" + std::to_string(timeline.number),
                           "--start=" + postgres::format_lsn(start_lsn),
                           "--end=" + postgres::format_lsn(wal_metadata.end_lsn),
                           postgres::segment_file_name(timeline.number, start_lsn),
                           postgres::segment_file_name(timeline.number, wal_metadata.end_lsn - 1)},
                          collect_record});
  if (!waldump_result && record_lines.empty()) return waldump_result.error();
  std::string text = "the SQL group has committed " +
                     std::to_string(wal_metadata.next_piece_number) + " pieces of WAL, up to " +
                     postgres::format_lsn(wal_metadata.end_lsn) + " of timeline " +
                     std::to_string(timeline.number);
  for (const std::string& line : record_lines) text.append("\n").append(line);
  return text;
}

inline Result<std::string> AdminCommands::request_clone(const ServiceStatus& status) const {
  if (status.group_view.leader == status.group_view.self) {
    return Error{
        "this node has the primary: name another node with --addr, or use seshat transfer-leader "
        "first"};
  }
  environment_.request_clone();
  return std::string(
      "this node begins to clone the database; `seshat sql status` shows when it is a replica "
      "again");
}

inline Result<std::string> AdminCommands::begin_backup(const ServiceStatus& status) {
  constexpr std::size_t kMaxConcurrentBackups = 4;
  if (status.postgres_bin_dir.empty()) return Error{status.own_report().problem};
  {
    const std::lock_guard lock(backups_mutex_);
    if (backups_.size() >= kMaxConcurrentBackups)
      return Error{"too many backups are under way on this node"};
  }
  const std::string backup_id = random_hex(16);
  auto backup = postgres::BaseBackup::begin(environment_.home, status.postgres_bin_dir, backup_id,
                                            status.group_view.database_history_id());
  if (!backup) return backup.error();
  const std::lock_guard lock(backups_mutex_);
  backups_[backup_id] = {*std::move(backup), environment_.clock.now_ms()};
  return backup_id;
}

inline Result<std::string> AdminCommands::run_backup_step(const std::string& step_name,
                                                          const std::string& backup_id) {
  std::unique_lock lock(backups_mutex_);
  const auto found = backups_.find(backup_id);
  if (found == backups_.end() || found->second.backup.use_count() != 1)
    return Error{"this backup has ended, or is in use"};
  const std::shared_ptr<postgres::BaseBackup> backup = found->second.backup;
  lock.unlock();
  Result<std::string> reply_bytes = std::string();
  Result<void> step_result = Error{"a step of a backup is BEGIN, READ, PAUSE or RESUME"};
  if (step_name == "pause") step_result = backup->pause_outbox_and_mark_end(environment_.home);
  if (step_name == "resume") step_result = backup->resume_outbox();
  if (step_name == "read") reply_bytes = backup->read_next_chunk();
  if (step_name != "read" && !step_result) reply_bytes = step_result.error();
  lock.lock();
  backups_[backup_id].last_used_at_ms = environment_.clock.now_ms();
  if (!reply_bytes || (step_name == "read" && reply_bytes->empty() && backup->is_complete()))
    backups_.erase(backup_id);
  return reply_bytes;
}

}  // namespace seshat::sql_server

#endif  // SESHAT_ADD_ONS_SQL_SERVER_COMMANDS_HPP
