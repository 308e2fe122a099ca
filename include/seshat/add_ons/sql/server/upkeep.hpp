// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/upkeep.hpp - keeps the primary's roles, databases and schemas fit for Seshat.
//
// It keeps a connection open, so that it can undo most changes that lock new ones out.
//
// Threads: one owner, which blocks on the server. Any thread may call needs_restart().
#ifndef SESHAT_ADD_ONS_SQL_SERVER_UPKEEP_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_UPKEEP_HPP

#include <atomic>
#include <chrono>
#include <cstdint>
#include <memory>
#include <set>
#include <string>
#include <utility>

#include "seshat/add_ons/sql/postgres/databases.hpp"
#include "seshat/add_ons/sql/postgres/repairs.hpp"
#include "seshat/add_ons/sql/server/administrator.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/keys.hpp"

namespace seshat::sql_server {

class Upkeep {
 public:
  static constexpr std::chrono::milliseconds kInterval{1'000};

  Upkeep(const postgres::PostgresHome& home, const Config::Sql& config, const Logger& logger)
      : home_(home),
        config_(config),
        logger_(logger),
        administrator_(config.admin_password, logger) {}

  // Call it once, before clients enter. Returns the oids of the databases.
  [[nodiscard]] Result<std::set<std::uint64_t>> prepare_for_clients() {
    repair_roles();
    if (!connection_) return Error{last_error_};
    Result<void> result = postgres::adjust_template0(home_, *connection_);
    if (result && home_.contains(postgres::kCopyMarkerFile)) result = isolate_copy();
    if (!result) return result.error();
    return connection_->query_ids(kClientDatabasesQuery);
  }

  // Repairs the roles, the administrator and Seshat's databases.
  void repair_roles() {
    std::string sqlstate;
    Result<void> result;
    if (!connection_) {
      auto opened = postgres::open_control_connection(home_, &sqlstate);
      if (!opened) result = opened.error();
      if (opened) connection_ = *std::move(opened);
    }
    if (connection_) {
      result = postgres::repair_roles_and_databases(*connection_, logger_);
      if (Result<void> maintained = administrator_.maintain(*connection_); result)
        result = maintained;
      if (!result && !connection_->execute("SHOW data_directory")) connection_.reset();
    }
    const std::string error = result ? "" : result.error().text;
    if (!sqlstate.empty() && postgres::is_lockout(sqlstate, error)) needs_restart_ = true;
    if (std::exchange(last_error_, error) != error && connection_ && !result)
      logger_.warn("can't repair a role or database that Seshat needs", {{"reason", error}});
  }

  void repair_schema(std::uint64_t database_oid) {
    if (!connection_) return;
    const auto database = postgres::open_database_by_oid(home_, *connection_, database_oid);
    if (database && *database) postgres::repair_schema(**database, logger_);
  }

  // Returns whether the server must restart, with a repair in single-user mode.
  [[nodiscard]] bool needs_restart() const { return needs_restart_; }

 private:
  static constexpr const char* kClientDatabasesQuery =
      "SELECT oid FROM pg_database WHERE datname NOT IN ('template0', 'keys')";

  // Disables the subscriptions and the jobs of pg_cron in a new copy of a database. A subscription
  // would take changes from the original's slot, and a job would repeat the original's work. Until
  // now, the settings have kept both from running.
  [[nodiscard]] Result<void> isolate_copy() {
    Result<void> result = postgres::in_transaction(*connection_, [&]() -> Result<void> {
      const Result<bool> is_new = postgres::record_once(
          *connection_, "copy " + home_.read_file_or_empty(postgres::kCopyMarkerFile));
      if (!is_new) return is_new.error();
      if (!*is_new) return {};  // an earlier primary has done it
      const Result<void> disabled = disable_cron_jobs();
      return !disabled ? disabled
                       : disable(*connection_,
                                 "UPDATE pg_subscription SET subenabled = false WHERE subenabled "
                                 "RETURNING format('ALTER SUBSCRIPTION %I ENABLE', subname), "
                                 "(SELECT datname FROM pg_database WHERE oid = subdbid)");
    });
    if (!result) {  // for example, a prepared transaction has locked a job, and a client must end it
      logger_.warn("no subscription or job runs until a restart can disable them in this copy",
                   {{"reason", result.error().text}});
      return {};
    }
    home_.remove_all(postgres::kCopyMarkerFile);
    const std::string settings = to_lower(config_.settings);
    needs_restart_ = settings.find("pg_cron") != settings.npos ||
                     settings.find("max_logical_replication_workers") != settings.npos;
    return needs_restart_ ? Error{"it restarts once, to allow subscriptions and jobs again"}
                          : result;
  }
  // This start may lack the settings of pg_cron, so it looks into all databases.
  [[nodiscard]] Result<void> disable_cron_jobs() {
    const auto control = postgres::open_control_connection(home_);  // outside of the transaction
    const auto oids = control ? (*control)->query_ids(kClientDatabasesQuery) : control.error();
    if (!oids) return oids.error();
    for (const std::uint64_t oid : *oids) {
      const auto database = postgres::open_database_by_oid(home_, **control, oid);
      if (!database || !*database) continue;  // then pg_cron can't open it either
      const auto extensions = (*database)->query(
          "SET synchronous_commit = local; SET lock_timeout = '2s'; SELECT FROM pg_extension WHERE "
          "extname = 'pg_cron'");
      if (!extensions) return extensions.error();
      if (extensions->empty()) continue;
      Result<void> disabled = disable(**database, R"sql(
        WITH jobs AS (UPDATE cron.job SET active = false WHERE active RETURNING jobid)
        SELECT format('UPDATE cron.job SET active = true WHERE jobid IN (%s)', string_agg(jobid::text, ', ')),
          current_database() FROM jobs HAVING count(*) > 0)sql");
      if (!disabled) return disabled;
    }
    return {};
  }
  // Runs `statement`, whose rows say how to undo it, and in which database.
  [[nodiscard]] Result<void> disable(postgres::Connection& connection, const char* statement) {
    const auto rows = connection.query(statement);
    if (!rows) return rows.error();
    for (const postgres::Connection::Row& row : *rows)
      logger_.without_rate_limit().warn(
          "disabled a subscription or jobs, because this database is a copy",
          {{"undo", row.at(0)}, {"database", row.at(1)}});
    return {};
  }

  const postgres::PostgresHome& home_;
  const Config::Sql& config_;
  const Logger logger_;
  Administrator administrator_;
  std::unique_ptr<postgres::Connection> connection_;
  std::string last_error_;
  std::atomic<bool> needs_restart_{false};
};

}  // namespace seshat::sql_server

#endif  // SESHAT_ADD_ONS_SQL_SERVER_UPKEEP_HPP
