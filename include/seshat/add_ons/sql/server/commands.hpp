// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/commands.hpp - the subcommands of SESHAT.SQL.
//
//   STATUS   CLONE   BACKUP BEGIN | READ id | PAUSE id | RESUME id
//
// They work on any node. None of them changes a role or a database.
//
// Threads: any. Every function blocks its caller, until the primary answers or disconnects.
#ifndef SESHAT_ADD_ONS_SQL_SERVER_COMMANDS_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_COMMANDS_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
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
    if (subcommand == "clone" && args.empty()) return request_clone(status);
    if (subcommand == "backup" && args.size() == 1 && to_lower(args[0]) == "begin")
      return begin_backup(status);
    if (subcommand == "backup" && args.size() == 2)
      return run_backup_step(to_lower(args[0]), args[1]);
    return Error{"syntax error: SESHAT.SQL STATUS | CLONE | BACKUP step [id]"};
  }

  static void write_status_reply(const ServiceStatus& status, resp::Writer& reply);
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
