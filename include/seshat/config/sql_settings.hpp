// seshat/config/sql_settings.hpp - the text of sql.settings: "name = value; name = value".
//
// Threads: any.
#ifndef SESHAT_CONFIG_SQL_SETTINGS_HPP
#define SESHAT_CONFIG_SQL_SETTINGS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"

namespace seshat::config {

using SqlSettings = std::vector<std::pair<std::string, std::string>>;

// Replication, durability and access depend on these. postgres/settings.hpp has their values.
inline constexpr auto kOwnSqlSettings =
    std::to_array<std::string_view>({"archive_mode",
                                     "config_file",
                                     "data_directory",
                                     "fsync",
                                     "full_page_writes",
                                     "hba_file",
                                     "hot_standby",
                                     "include",
                                     "include_dir",
                                     "include_if_exists",
                                     "lc_messages",
                                     "listen_addresses",
                                     "log_destination",
                                     "log_line_prefix",
                                     "log_min_messages",
                                     "logging_collector",
                                     "max_connections",
                                     "max_replication_slots",
                                     "max_slot_wal_keep_size",
                                     "max_wal_senders",
                                     "port",
                                     "primary_conninfo",
                                     "restart_after_crash",
                                     "restore_command",
                                     "ssl",
                                     "superuser_reserved_connections",
                                     "synchronous_commit",
                                     "synchronous_standby_names",
                                     "unix_socket_directories",
                                     "wal_sender_timeout"});

// Semicolons or line breaks separate the settings. A value may stand in single quotes.
[[nodiscard]] inline Result<SqlSettings> parse_sql_settings(std::string_view text) {
  const auto trimmed = [](std::string_view part, std::string_view blanks) {
    part.remove_prefix(std::min(part.find_first_not_of(blanks), part.size()));
    return part.substr(0, part.find_last_not_of(blanks) + 1);
  };
  SqlSettings settings;
  for (const std::string_view line : split(text, ";\r\n")) {
    if (trimmed(line, " \t").empty()) continue;
    const std::size_t equals = line.find('=');
    const std::string name = to_lower(trimmed(line.substr(0, equals), " \t"));
    const bool is_name =
        name.find_first_not_of("abcdefghijklmnopqrstuvwxyz0123456789_.") == name.npos;
    if (equals == line.npos || name.empty() || !is_name) {
      return Error{
          "must be settings of PostgreSQL, such as \"shared_buffers = 1GB; work_mem = 8MB\""};
    }
    if (name == "max_connections")
      return Error{"must not set max_connections: use sql.max_connections"};
    if (std::ranges::count(kOwnSqlSettings, name) != 0 || name.starts_with("recovery_target") ||
        name == "recovery_min_apply_delay") {
      return Error{"must not set " + name + ", because Seshat depends on its value"};
    }
    settings.emplace_back(name, trimmed(line.substr(equals + 1), " \t'"));
  }
  return settings;
}

}  // namespace seshat::config

#endif  // SESHAT_CONFIG_SQL_SETTINGS_HPP
