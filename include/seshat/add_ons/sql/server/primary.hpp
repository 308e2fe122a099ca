// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/primary.hpp - the services that run only on the node with the primary.
//
// Threads: any. Functions block on the server.
#ifndef SESHAT_ADD_ONS_SQL_SERVER_PRIMARY_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_PRIMARY_HPP

#include <algorithm>
#include <memory>
#include <mutex>
#include <set>
#include <string>

#include "seshat/add_ons/sql/postgres/databases.hpp"
#include "seshat/add_ons/sql/postgres/outbox.hpp"
#include "seshat/add_ons/sql/postgres/probe.hpp"
#include "seshat/add_ons/sql/server/status.hpp"
#include "seshat/add_ons/sql/server/upkeep.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/base/result.hpp"

namespace seshat::sql_server {

// The components that exist only while this node's PostgreSQL server is the primary.
class PrimaryServices {
 public:
  // Prepares the primary for clients. Sets `needs_repair` if it must first restart with a repair.
  [[nodiscard]] static Result<std::shared_ptr<PrimaryServices>> start(
      const postgres::Outbox::Environment& environment, const Clock& clock,
      const Config::Sql& config, bool& needs_repair) {
    auto upkeep = std::make_unique<Upkeep>(environment.home, config, environment.logger);
    const Result<std::set<postgres::Oid>> database_oids = upkeep->prepare_for_clients();
    needs_repair = upkeep->needs_restart();
    if (!database_oids) return database_oids.error();
    return std::make_shared<PrimaryServices>(environment, clock, *database_oids, std::move(upkeep));
  }
  PrimaryServices(const postgres::Outbox::Environment& environment, const Clock& clock,
                  const std::set<postgres::Oid>& database_oids, std::unique_ptr<Upkeep> own_upkeep)
      : outbox(environment, database_oids),
        health_probe(environment.home, clock),
        upkeep(std::move(own_upkeep)),
        home_(environment.home),
        clock_(clock),
        accepted_database_oids_(database_oids) {}

  // Returns whether clients may connect to the database `oid`. A new database must first pass the
  // locale check of accept_or_drop_new_databases().
  [[nodiscard]] bool is_database_accepted(postgres::Oid oid) {
    const std::lock_guard lock(mutex_);
    return accepted_database_oids_.contains(oid);
  }
  // Lets clients connect to each new database whose locale is installed on all nodes. If a locale
  // is missing, drops that database and returns an error. (The check has to come afterwards,
  // because Seshat can't make CREATE DATABASE itself fail.) `sql_condition` selects the new
  // databases from pg_database.
  [[nodiscard]] Result<void> accept_or_drop_new_databases(const std::string& sql_condition,
                                                          const ServiceStatus& status) {
    const auto control_connection = postgres::open_control_connection(home_);
    if (!control_connection) return control_connection.error();
    const auto rows =
        (*control_connection)
            ->query("SELECT oid, datname, datcollate, datctype FROM pg_database WHERE " +
                    sql_condition);
    if (!rows) return rows.error();
    for (const auto& row : *rows) {
      const postgres::Oid oid = postgres::parse_uint_or_zero(row.at(0));
      const std::string locale_error =
          std::max(status.why_locale_unusable(row.at(2)), status.why_locale_unusable(row.at(3)));
      std::unique_lock lock(mutex_);
      if (locale_error.empty() && !refused_database_oids_.contains(oid))
        accepted_database_oids_.insert(oid);
      if (accepted_database_oids_.contains(oid)) continue;
      refused_database_oids_.insert(oid);
      lock.unlock();
      const Result<void> dropped =
          (*control_connection)
              ->execute("DROP DATABASE " + postgres::quote_sql(row[1], '"') + " (FORCE)");
      return Error{"the database " + row[1] +
                   (dropped ? " was not created: " : " can't be used: ") + locale_error};
    }
    return {};
  }

  [[nodiscard]] bool is_known_to_have_schema(postgres::Oid oid) {
    const std::lock_guard lock(mutex_);
    return oids_with_schema_.contains(oid);
  }
  void record_schema(postgres::Oid oid) {
    const std::lock_guard lock(mutex_);
    oids_with_schema_.insert(oid);
  }
  // Notes that a client has got an error which a missing or damaged schema `seshat` could cause.
  void suspect_schema(postgres::Oid oid) {
    const std::lock_guard lock(mutex_);
    suspect_oids_.insert(oid);
  }
  // Repairs what a superuser has damaged. One thread calls it every Upkeep::kInterval. Most errors
  // of clients have other causes, so it checks at most one schema in kSchemaCheckIntervalMs.
  void repair() {
    constexpr std::uint64_t kSchemaCheckIntervalMs = 3'000;
    upkeep->repair_roles();
    std::unique_lock lock(mutex_);
    if (suspect_oids_.empty() || clock_.now_ms() < next_schema_check_at_ms_) return;
    const auto next = suspect_oids_.upper_bound(last_checked_oid_);
    last_checked_oid_ =
        suspect_oids_.extract(next == suspect_oids_.end() ? suspect_oids_.begin() : next).value();
    next_schema_check_at_ms_ = clock_.now_ms() + kSchemaCheckIntervalMs;
    lock.unlock();
    upkeep->repair_schema(last_checked_oid_);
  }

  // Delivers the Redis commands of committed SQL transactions to their shards.
  postgres::Outbox outbox;
  // A health check that connects to the primary and commits, as a client would.
  postgres::HealthProbe health_probe;
  const std::unique_ptr<Upkeep> upkeep;

 private:
  const postgres::PostgresHome& home_;
  const Clock& clock_;
  std::mutex mutex_;  // guards the members below
  // The databases to which clients may connect; see is_database_accepted().
  std::set<postgres::Oid> accepted_database_oids_;
  // The databases that have failed the locale check of accept_or_drop_new_databases().
  std::set<postgres::Oid> refused_database_oids_;
  std::set<postgres::Oid> oids_with_schema_;
  std::set<postgres::Oid> suspect_oids_;
  postgres::Oid last_checked_oid_ = 0;
  std::uint64_t next_schema_check_at_ms_ = 0;
};

}  // namespace seshat::sql_server

#endif  // SESHAT_ADD_ONS_SQL_SERVER_PRIMARY_HPP
