// SPDX-License-Identifier: Apache-2.0
// seshat/sql/server/commands.hpp - the subcommands of SESHAT.SQL.
//
//   STATUS   LOG [count]   CLONE   EXTENSION name database [UPDATE|DROP]
//   USERS    USER name password    READER name database password    OPERATOR name password
//   KEYS name ON|OFF   LOCK name   UNLOCK name   REMOVE name [FORCE]
//   GROUP name   MEMBER name group ON|OFF
//   BACKUP BEGIN | READ id | PAUSE id | RESUME id
//
// The subcommands work on any node, because they connect to the primary as SQL clients do.
//
// Threads: any. Every function blocks its caller, until the primary answers or disconnects.
#ifndef SESHAT_SQL_SERVER_COMMANDS_HPP
#define SESHAT_SQL_SERVER_COMMANDS_HPP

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

#include "seshat/base/clock.hpp"
#include "seshat/base/random.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"
#include "seshat/resp.hpp"
#include "seshat/sql/postgres/base_backup.hpp"
#include "seshat/sql/postgres/connection.hpp"
#include "seshat/sql/postgres/extensions.hpp"
#include "seshat/sql/postgres/home.hpp"
#include "seshat/sql/postgres/settings.hpp"
#include "seshat/sql/postgres/subprocess.hpp"
#include "seshat/sql/server/status.hpp"
#include "seshat/sql/server/users.hpp"

namespace seshat::sql_server {

// Executes the subcommands of SESHAT.SQL.
class AdminCommands {
 public:
  struct Environment {
    const postgres::PostgresHome& home;
    const SharedStatus& status;
    const Clock& clock;
    std::function<void()> request_clone;
  };

  explicit AdminCommands(Environment environment) : environment_(std::move(environment)) {}

  // Executes SESHAT.SQL with the arguments `words`, and returns the reply in RESP3.
  [[nodiscard]] std::string run(const std::vector<std::string>& words) {
    std::string out;
    resp::Writer reply(out, resp::Protocol::kResp3);
    const std::string action = to_lower(words.at(0));
    const SharedStatus::Snapshot status = environment_.status.current();
    if (action == "status" && words.size() == 1) {
      write_status_reply(*status, reply);
    } else if (action == "users" && words.size() == 1 && status->is_accepting_clients()) {
      write_users_reply(reply);
    } else if (const Result<std::string> text =
                   run_subcommand(action, std::span(words).subspan(1), *status);
               text) {
      reply.bulk(*text);
    } else {
      reply.error((status->is_accepting_clients() ? "ERR " : "TRYAGAIN ") + text.error().text);
    }
    return out;
  }

  // Ends backups that no client has used for kBackupIdleTimeoutMs. An abandoned backup would keep
  // WAL from being deleted, and could hold up the Redis commands queued by seshat.at_commit().
  void drop_idle_backups() {
    const std::lock_guard lock(backups_mutex_);
    std::erase_if(backups_, [this](const auto& each) {
      return each.second.backup.use_count() == 1 &&
             environment_.clock.now_ms() > each.second.last_used_at_ms + kBackupIdleTimeoutMs;
    });
  }

 private:
  static constexpr std::uint64_t kBackupIdleTimeoutMs = 30'000;

  using Connection = postgres::Connection;
  using Words = std::span<const std::string>;
  // A running SQL backup, and when a client last used it.
  struct RunningBackup {
    std::shared_ptr<postgres::BaseBackup> backup;
    std::uint64_t last_used_at_ms = 0;
  };

  [[nodiscard]] Result<std::string> run_subcommand(const std::string& action, Words words,
                                                   const ServiceStatus& status) {
    if (!status.is_accepting_clients()) return Error{status.why_not_serving()};
    if (action == "extension" && (words.size() == 2 || words.size() == 3))
      return change_extension(words, status);
    if (action == "log" && words.size() <= 1)
      return dump_wal_records(words.empty() ? "20" : words[0], status);
    if (action == "clone" && words.empty()) return request_clone(status);
    if (action == "backup" && words.size() == 1 && to_lower(words[0]) == "begin")
      return begin_backup(status);
    if (action == "backup" && words.size() == 2)
      return run_backup_step(to_lower(words[0]), words[1]);
    return run_user_subcommand(action, words);
  }
  [[nodiscard]] std::uint32_t postgres_major_version() const {
    return environment_.status.current()->view.wal_metadata.database.major;
  }
  [[nodiscard]] Result<std::unique_ptr<Connection>> connect_to_primary(
      const std::string& database) const {
    if (database == postgres::kRedisPseudoDatabase) return Error{"keys is not an SQL database"};
    return Connection::open(
        environment_.home,
        {postgres::UnixSocketPort::kPrimary, database, false, {}, postgres_major_version()});
  }

  static void write_status_reply(const ServiceStatus& status, resp::Writer& reply);
  void write_users_reply(resp::Writer& reply) const;
  [[nodiscard]] Result<std::string> run_user_subcommand(const std::string& action,
                                                        Words words) const;
  // Installs, updates or drops a PostgreSQL extension.
  [[nodiscard]] Result<std::string> change_extension(Words words,
                                                     const ServiceStatus& status) const;
  [[nodiscard]] Result<std::string> dump_wal_records(const std::string& count,
                                                     const ServiceStatus& status) const;
  // Asks this node to copy the database from the primary again. Fails on the leader.
  [[nodiscard]] Result<std::string> request_clone(const ServiceStatus& status) const;
  [[nodiscard]] Result<std::string> begin_backup(const ServiceStatus& status);
  // Executes one step (READ, PAUSE or RESUME) of the backup `id`. READ returns the backup's next
  // bytes.
  [[nodiscard]] Result<std::string> run_backup_step(const std::string& step, const std::string& id);

  const Environment environment_;
  std::mutex backups_mutex_;
  std::map<std::string, RunningBackup> backups_;  // running backups, by id
};

// =================================================================================================
// Bodies
// =================================================================================================

inline void AdminCommands::write_status_reply(const ServiceStatus& status, resp::Writer& reply) {
  std::vector<NodeId> members = status.view.members;
  std::ranges::sort(members);
  reply.array(members.size());
  for (const NodeId node : members) {
    const sql::PostgresReport& report = status.report_of(node);
    const bool has_report = status.reports.contains(node);
    const bool has_position = has_report && report.position != 0 &&
                              (report.state == sql::PostgresState::kPrimary ||
                               report.state == sql::PostgresState::kReplica);
    reply.map(has_position ? 7 : 4);
    reply.field("node", node.value);
    reply.field("state", has_report ? name_of(report.state) : "silent");
    reply.field("version", report.version);
    reply.field("problem", has_report ? report.problem
                                      : "it is down or cut off, or it lacks sql.enabled = true");
    if (!has_position) continue;
    reply.field("timeline", status.view.wal_metadata.current_timeline().number);
    reply.field("wal", postgres::format_lsn(report.position));
    reply.field("lag-bytes", report.lag_bytes);
  }
}

inline void AdminCommands::write_users_reply(resp::Writer& reply) const {
  const auto primary = connect_to_primary("postgres");
  const auto rows =
      primary ? UserAdministration(**primary, {}, postgres_major_version()).list_users_and_groups()
              : primary.error();
  if (!rows) return reply.error("ERR " + rows.error().text);
  reply.array(rows->size());
  for (const Connection::Row& row : *rows) {
    reply.map(7);
    reply.field("name", row.at(0));
    reply.field("kind", row.at(1));
    reply.field("keys", row.at(2) == "t" ? "yes" : "no");
    reply.field("locked", row.at(3) == "t" && row.at(1) != "group" ? "yes" : "no");
    reply.field("connections", postgres::parse_uint_or_zero(row.at(4)));
    reply.field("databases", row.at(6));
    reply.field("groups", row.at(5));
  }
}

inline Result<std::string> AdminCommands::run_user_subcommand(const std::string& action,
                                                              Words words) const {
  const auto primary = connect_to_primary("postgres");
  if (!primary) return primary.error();
  UserAdministration users(
      **primary, [this](const std::string& database) { return connect_to_primary(database); },
      postgres_major_version());
  const std::string option = words.size() == 2 ? to_lower(words[1]) : "";
  if (action == "user" && words.size() == 2) return users.upsert_database_owner(words[0], words[1]);
  if (action == "reader" && words.size() == 3)
    return users.upsert_read_only_user(words[0], words[1], words[2]);
  if (action == "operator" && words.size() == 2)
    return users.upsert_operator_user(words[0], words[1]);
  if (action == "keys" && (option == "on" || option == "off"))
    return users.set_redis_key_access(words[0], option == "on");
  if (action == "group" && words.size() == 1) return users.add_group(words[0]);
  if (const std::string on_or_off = words.size() == 3 ? to_lower(words[2]) : "";
      action == "member" && (on_or_off == "on" || on_or_off == "off"))
    return users.set_membership(words[0], words[1], on_or_off == "on");
  if ((action == "lock" || action == "unlock") && words.size() == 1)
    return users.set_user_locked(words[0], action == "lock");
  if (action == "remove" && (words.size() == 1 || option == "force"))
    return users.remove_user(words[0], option == "force");
  return Error{
      "syntax error: SESHAT.SQL STATUS | USERS | USER name password | READER name database "
      "password | OPERATOR name password | KEYS name ON|OFF | GROUP name | MEMBER name group "
      "ON|OFF | LOCK name | UNLOCK name | REMOVE name [FORCE] | EXTENSION name database "
      "[UPDATE|DROP] | LOG [count] | CLONE | BACKUP step [id]"};
}

// Installs, updates or drops an extension. Installing or updating requires the extension's files on
// every node. Otherwise the extension would stop working after a failover.
inline Result<std::string> AdminCommands::change_extension(Words words,
                                                           const ServiceStatus& status) const {
  const std::string& name = words[0];
  const std::string& database = words[1];
  const std::string option = words.size() == 3 ? to_lower(words[2]) : "";
  if (!option.empty() && option != "update" && option != "drop")
    return Error{"say: seshat sql extension NAME DATABASE [update|drop]"};
  for (const NodeId node : option == "drop" ? std::vector<NodeId>() : status.view.members) {
    const auto refusal = [&](const char* problem, const char* advice) {
      return Error{"node " + std::to_string(node.value) + problem + name + advice +
                   "; nothing was done"};
    };
    if (!status.reports.contains(node))
      return refusal(" is silent, so it may lack the files of ", "");
    if (std::ranges::count(split(status.report_of(node).extensions, " "), name) == 0) {
      return refusal(" lacks the files of the extension ", ": install its package on every node");
    }
  }
  const auto primary = connect_to_primary(database);
  if (!primary) return primary.error();
  if (option == "drop") {
    const Result<void> dropped = postgres::drop_extension(**primary, name);
    if (!dropped) return dropped.error();
    return "dropped the extension " + name + " from the database " + database;
  }
  Result<std::string> version =
      postgres::install_or_update_extension(**primary, name, option == "update");
  if (!version) return version;
  return "the database " + database + " has the extension " + name + ", version " + *version;
}

// Returns the last `count` WAL records, as pg_waldump prints them from this node's files. A failure
// of pg_waldump is ignored if any record was printed, because the last record may just be
// incomplete. pg_waldump is given explicit file names, because it would otherwise open an arbitrary
// file first, and fail if that file is empty.
inline Result<std::string> AdminCommands::dump_wal_records(const std::string& count,
                                                           const ServiceStatus& status) const {
  constexpr sql::Lsn kWalLookBackBytes = 1 << 20;
  const auto record_count = parse_number<std::size_t>(count);
  if (!record_count || *record_count == 0 || *record_count > 10'000)
    return Error{"the count must be from 1 to 10000"};
  if (status.own_report().database == 0 || status.postgres_bin_dir.empty())
    return Error{"this node has no copy of the database: ask another one"};
  const sql::WalMetadata& log = status.view.wal_metadata;
  const postgres::WalFiles files(environment_.home);
  // Start reading at the beginning of a WAL file. PostgreSQL may switch to the next file early, so
  // the end of a file may hold no records.
  const auto segment_start_before = [&](sql::Lsn distance) {
    const sql::Lsn position = log.end - std::min(log.end, distance);
    return std::max(log.current_timeline().begins_at, position - position % sql::kWalSegmentBytes);
  };
  const sql::Lsn start_lsn =
      segment_start_before(files.has_all_segments(log.current_timeline().number,
                                                  segment_start_before(kWalLookBackBytes), log.end)
                               ? kWalLookBackBytes
                               : 1);
  std::deque<std::string> lines;
  const auto collect_record = [&](std::string_view line) {
    if (line.starts_with("rmgr:")) lines.emplace_back(line);
    if (lines.size() > *record_count) lines.pop_front();
  };
  const Result<void> done = postgres::run_program(
      environment_.home,
      {{status.postgres_bin_dir + "/pg_waldump",
        "--path=" + environment_.home.path_for_subprocess("data/pg_wal"),
        "--timeline=" + std::to_string(log.current_timeline().number),
        "--start=" + postgres::format_lsn(start_lsn), "--end=" + postgres::format_lsn(log.end),
        postgres::segment_file_name(log.current_timeline().number, start_lsn),
        postgres::segment_file_name(log.current_timeline().number, log.end - 1)},
       {},
       -1,
       collect_record},
      false);
  if (!done && lines.empty()) return done.error();
  std::string text = "the SQL group has committed " + std::to_string(log.next) +
                     " pieces of WAL, up to " + postgres::format_lsn(log.end) + " of timeline " +
                     std::to_string(log.current_timeline().number);
  for (const std::string& line : lines) text.append("\n").append(line);
  return text;
}

inline Result<std::string> AdminCommands::request_clone(const ServiceStatus& status) const {
  if (status.view.leader == status.view.self) {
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
  const std::string id = random_hex(16);
  auto backup = postgres::BaseBackup::begin(environment_.home, status.postgres_bin_dir, id,
                                            status.view.database_history_id());
  if (!backup) return backup.error();
  const std::lock_guard lock(backups_mutex_);
  backups_[id] = {*std::move(backup), environment_.clock.now_ms()};
  return id;
}

inline Result<std::string> AdminCommands::run_backup_step(const std::string& step,
                                                          const std::string& id) {
  std::unique_lock lock(backups_mutex_);
  const auto found = backups_.find(id);
  if (found == backups_.end() || found->second.backup.use_count() != 1)
    return Error{"this backup has ended, or is in use"};
  const std::shared_ptr<postgres::BaseBackup> backup = found->second.backup;
  lock.unlock();
  Result<std::string> bytes = std::string();
  Result<void> done = Error{"a step of a backup is BEGIN, READ, PAUSE or RESUME"};
  if (step == "pause") done = backup->pause_outbox_and_mark_end(environment_.home);
  if (step == "resume") done = backup->resume_outbox();
  if (step == "read") bytes = backup->read_next_chunk();
  if (step != "read" && !done) bytes = done.error();
  lock.lock();
  backups_[id].last_used_at_ms = environment_.clock.now_ms();
  if (!bytes || (step == "read" && bytes->empty() && backup->is_complete())) backups_.erase(id);
  return bytes;
}

}  // namespace seshat::sql_server

#endif  // SESHAT_SQL_SERVER_COMMANDS_HPP
