// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/settings.hpp - PostgreSQL's configuration files, rewritten at each start.
//
// Threads: none inside.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_SETTINGS_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_SETTINGS_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <string>
#include <string_view>

#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/add_ons/sql/postgres/log_line.hpp"
#include "seshat/add_ons/sql/settings_text.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"
#include "seshat/config/keys.hpp"

namespace seshat::postgres {

// The PostgreSQL role for clients on the node's own machine. The role is used only while no SQL
// user has a password.
inline constexpr std::string_view kPasswordlessLocalRole = "seshat_local";
// The initial database, owned by the role kPasswordlessLocalRole.
inline constexpr std::string_view kDefaultDatabase = "app";

// The number of extra connections beyond sql.max_connections. They are reserved for users who have
// fewer than two connections.
inline constexpr std::uint64_t kFairShareExtraConnections = 8;
// The number of extra connections beyond sql.max_connections for clients that are logging in.
inline constexpr std::uint64_t kExtraLoginConnections = 16;
// Each subscription needs a replication origin. Before PostgreSQL 18, the limit is that of the slots.
inline constexpr std::uint64_t kMaxReplicationSlots = 32;
inline constexpr std::uint64_t kMaxReplicationOrigins = 1024;

using MinimumSettings = std::map<std::string, std::uint64_t>;  // lower bounds of settings, by name

// Returns the text of postgresql.conf. Later lines override earlier ones. Seshat's defaults come
// first, then sql.settings, and last the settings that users can't change.
[[nodiscard]] inline std::string postgresql_conf_text(const Config::Sql& sql_config,
                                                      const PostgresHome& home,
                                                      MinimumSettings minimum_settings,
                                                      bool is_read_only) {
  // Give PostgreSQL a higher limit than sql.max_connections, which the node enforces itself. Each
  // client counts twice, because the node may open a second connection to the client's database, to
  // deliver queued Redis commands (outbox.hpp). The reserved connections are for the node, and for
  // processes that are exiting.
  constexpr std::uint64_t kReservedConnections = 16;
  const std::uint64_t connection_limit =
      2 * (sql_config.max_connections + kFairShareExtraConnections) + kExtraLoginConnections +
      3 * kReservedConnections;
  config::SqlSettings settings = {
      // Makes a running query check its connection every second. Otherwise a long query would keep
      // running after PostgreSQL's main process has died.
      {"client_connection_check_interval", "1s"},
      {"cron.use_background_workers", "on"},  // pg_cron can't log in through TCP
      {"default_text_search_config", "pg_catalog.english"},
      {"jit", "off"},  // seshat.service forbids memory that is writable and executable
      {"log_checkpoints", "off"},
      {"max_locks_per_transaction", "64"},
      {"max_logical_replication_workers", "0"},  // by default, their commits do not wait
      {"max_worker_processes", "8"},
      {"max_standby_archive_delay", std::to_string(sql_config.max_replica_delay_ms)},
      {"search_path", "\"$user\", public, extensions"},
      {"timezone", "UTC"},
      {"wal_keep_size", "512MB"},  // pg_rewind needs the WAL since the last common checkpoint
      {"wal_retrieve_retry_interval", "20ms"}};
  const Result<config::SqlSettings> user_settings = config::parse_sql_settings(sql_config.settings);
  if (user_settings) settings.insert(settings.end(), user_settings->begin(), user_settings->end());
  settings.insert(
      settings.end(),
      {{"listen_addresses", ""},
       {"log_line_prefix", std::string(kLogLinePrefix)},
       {"max_connections", std::to_string(connection_limit)},
       {"max_replication_slots", std::to_string(kMaxReplicationSlots)},
       {"max_wal_senders", "32"},
       {"port", std::to_string(static_cast<int>(UnixSocketPort::kLocalServer))},
       // PostgreSQL must not restart itself after a crash. sql::PostgresSupervisor does the restart
       // instead, so that the WAL can be replicated first.
       {"restart_after_crash", "off"},
       {"superuser_reserved_connections", std::to_string(kReservedConnections)},
       {"synchronous_standby_names", "seshat"},
       {"unix_socket_directories", home.path_for_subprocess()},
       {"wal_sender_timeout", "0"}});
  if (home.contains(kCopyMarkerFile))
    settings.insert(settings.end(),
                    {{"max_logical_replication_workers", "0"}, {"cron.max_running_jobs", "0"}});
  // A node must be able to open what a node with other settings has stored.
  if (home.major_version() >= 18)
    minimum_settings["max_active_replication_origins"] = kMaxReplicationOrigins;
  for (const auto& [name, minimum] : minimum_settings) {
    const auto configured_entry = std::ranges::find(settings.rbegin(), settings.rend(), name,
                                                    &config::SqlSettings::value_type::first);
    const bool meets_minimum = configured_entry != settings.rend() &&
                               parse_number<std::uint64_t>(configured_entry->second) >= minimum;
    if (!meets_minimum) settings.emplace_back(name, std::to_string(minimum));
  }
  if (is_read_only) settings.emplace_back("default_transaction_read_only", "on");
  std::string text = "# Seshat writes this file at each start. Use sql.settings to change it.\n";
  for (const auto& [name, value] : settings)
    text.append(name).append(" = ").append(quote_sql(value)) += '\n';
  return text;
}

// Makes two statements of a superuser fail before they change anything. ALTER SYSTEM would change only
// one node, and could turn off replication. CREATE TABLESPACE would stop each replica that lacks the
// directory.
inline void block_local_changes(const PostgresHome& home) {
  (void)home.open_file("data/postgresql.auto.conf", O_WRONLY | O_CREAT | O_TRUNC);
  home.remove_all("data/postgresql.auto.conf.tmp");
  home.make_directory("data/postgresql.auto.conf.tmp");
  ::fchmod(home.open_file("data/pg_tblspc", O_RDONLY).fd(), 0500);
}
// Returns a better message for an error of PostgreSQL that block_local_changes() has caused, or "".
[[nodiscard]] inline std::string_view explain_blocked_change(std::string_view error_body) {
  const std::string_view message = pgwire::find_error_field(error_body, 'M');
  if (message.find("\"postgresql.auto.conf.tmp\"") != message.npos)
    return "ALTER SYSTEM would change only one node: use sql.settings on all nodes";
  if (message.find("\"pg_tblspc/") != message.npos &&
      pgwire::find_error_field(error_body, 'C') == "42501")
    return "Seshat does not replicate tablespaces: restore dumps with --no-tablespaces";
  return {};
}

// Writes pg_hba.conf and postgresql.conf into the data directory `folder`, which is in `home`.
[[nodiscard]] inline Result<void> write_config_files(const Config::Sql& sql_config,
                                                     const PostgresHome& home,
                                                     const std::string& folder,
                                                     const MinimumSettings& minimum_settings = {},
                                                     bool is_read_only = false) {
  const std::string superuser(kSuperuserName);
  const std::string pg_hba_text = "local replication " + superuser + " trust\nlocal all " +
                                  superuser + "," + std::string(kPasswordlessLocalRole) +
                                  " trust\nlocal all all scram-sha-256\n";
  if (Result<void> written =
          home.write_file_atomically(folder + "/pg_hba.conf", pg_hba_text, PostgresHome::Sync::kNo);
      !written)
    return written;
  return home.write_file_atomically(
      folder + "/postgresql.conf",
      postgresql_conf_text(sql_config, home, minimum_settings, is_read_only),
      PostgresHome::Sync::kNo);
}

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_SETTINGS_HPP
