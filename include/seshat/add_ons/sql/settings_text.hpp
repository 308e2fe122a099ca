// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/settings_text.hpp - the text of sql.settings: "name = value; name = value".
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_SQL_SETTINGS_TEXT_HPP
#define SESHAT_ADD_ONS_SQL_SETTINGS_TEXT_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"

namespace seshat::config {

using SqlSettings = std::vector<std::pair<std::string, std::string>>;

// The PostgreSQL settings that users must not change, because replication, durability and access
// control depend on them. sql/postgres/settings.hpp has their values.
inline constexpr auto kReservedSqlSettings =
    std::to_array<std::string_view>({"config_file",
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
                                     "log_error_verbosity",
                                     "log_line_prefix",
                                     "log_min_messages",
                                     "logging_collector",

                                     "max_replication_slots",
                                     "max_wal_senders",
                                     "password_encryption",
                                     "port",
                                     "primary_conninfo",
                                     "restart_after_crash",
                                     "restore_command",

                                     "superuser_reserved_connections",
                                     "synchronous_commit",
                                     "synchronous_standby_names",
                                     "unix_socket_directories",
                                     "wal_sender_timeout"});

// PostgreSQL settings that would have no effect in Seshat. Each entry has a name prefix and advice
// for the user.
inline constexpr auto kUnsupportedSettingPrefixes =
    std::to_array<std::pair<std::string_view, std::string_view>>(
        {{"archive_", "use sql.archive_dir"},
         {"hot_standby_feedback", "use sql.max_replica_delay_ms"},
         {"log_directory", "the log is sql/postgresql.log in node.data_dir"},
         {"log_file", "the log is sql/postgresql.log in node.data_dir"},
         {"log_hostname", "the node logs the addresses of clients"},
         {"log_rotation_", "use sql.max_log_mb"},
         {"max_connections", "use sql.max_connections"},
         {"max_slot_wal_keep_size",
          "the node drops a slot that keeps more WAL than the disk has free"},
         {"max_standby_", "use sql.max_replica_delay_ms"},
         {"primary_slot_name", "replicas get their WAL from Raft"},
         {"reserved_connections", "use sql.max_connections"},
         {"ssl", "use sql.tls"},
         {"syslog_", "the log is sql/postgresql.log in node.data_dir"},
         {"wal_receiver_", "replicas get their WAL from Raft"}});

// Parses the value of a tcp_* setting, and returns it in PostgreSQL's unit for that setting.
// Returns nullopt for an invalid value. The node applies these settings itself, because it owns the
// client sockets.
[[nodiscard]] inline std::optional<int> parse_tcp_setting(std::string_view name,
                                                          std::string_view value) {
  const std::size_t digit_count = std::min(value.find_first_not_of("0123456789"), value.size());
  const auto number = parse_number<std::uint32_t>(value.substr(0, digit_count));
  const std::string_view unit =
      value.substr(std::min(value.find_first_not_of(' ', digit_count), value.size()));
  const std::uint64_t default_unit_ms = name == "tcp_user_timeout" ? 1 : 1000;
  const std::uint64_t max_value =
      name == "tcp_keepalives_count" ? 127 : 32'767'000 / default_unit_ms;  // the limits of Linux
  const std::array<std::pair<std::string_view, std::uint64_t>, 5> ms_per_unit = {
      {{"", default_unit_ms}, {"ms", 1}, {"s", 1000}, {"min", 60'000}, {"h", 3'600'000}}};
  for (const auto& [unit_name, unit_ms] : ms_per_unit) {
    if (number && unit == unit_name && *number * unit_ms / default_unit_ms <= max_value)
      return static_cast<int>(*number * unit_ms / default_unit_ms);
  }
  return std::nullopt;
}

// Parses "name = value" pairs that are separated by semicolons or line breaks. A value may be in
// single quotes. Returns an error for a setting that users must not change.
[[nodiscard]] inline Result<SqlSettings> parse_sql_settings(std::string_view text) {
  const auto trim = [](std::string_view part, std::string_view blanks) {
    part.remove_prefix(std::min(part.find_first_not_of(blanks), part.size()));
    return part.substr(0, part.find_last_not_of(blanks) + 1);
  };
  SqlSettings settings;
  for (const std::string_view line : split(text, ";\r\n")) {
    if (trim(line, " \t").empty()) continue;
    const std::size_t equals_position = line.find('=');
    const std::string name = to_lower(trim(line.substr(0, equals_position), " \t"));
    const bool has_valid_characters =
        name.find_first_not_of("abcdefghijklmnopqrstuvwxyz0123456789_.") == name.npos;
    if (equals_position == line.npos || name.empty() || !has_valid_characters) {
      return Error{
          "must be settings of PostgreSQL, such as \"shared_buffers = 1GB; work_mem = 8MB\""};
    }
    for (const auto& [prefix, advice] : kUnsupportedSettingPrefixes) {
      if (name.starts_with(prefix)) return Error{"must not set " + name + ": " += advice};
    }
    if (std::ranges::count(kReservedSqlSettings, name) != 0 ||
        name.starts_with("recovery_target") || name == "recovery_min_apply_delay") {
      return Error{"must not set " + name + ", because Seshat depends on its value"};
    }
    settings.emplace_back(name, trim(line.substr(equals_position + 1), " \t'"));
    if (name.starts_with("tcp_") && !parse_tcp_setting(name, settings.back().second)) {
      return Error{"must give " + name + " a whole number: at most 9h, or a count of at most 127"};
    }
  }
  return settings;
}

// Returns whether the text of sql.settings turns log_connections on.
[[nodiscard]] inline bool logs_connections(std::string_view text) {
  const Result<SqlSettings> settings = parse_sql_settings(text);
  std::string last_value;
  for (const auto& [name, value] : settings ? *settings : SqlSettings{}) {
    if (name == "log_connections") last_value = to_lower(value);
  }
  return !last_value.empty() &&
         std::ranges::count(split("of off f fa fal fals false n no 0", " "), last_value) == 0;
}

}  // namespace seshat::config

#endif  // SESHAT_ADD_ONS_SQL_SETTINGS_TEXT_HPP
