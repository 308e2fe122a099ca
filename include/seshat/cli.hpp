// SPDX-License-Identifier: Apache-2.0
// seshat/cli.hpp - the subcommands that administer a cluster, such as `seshat members`.
//
//   $ seshat status
//   NODE  ADDRESS         ROLE      TERM  COMMIT  APPLIED  LAG  LOG  LOG-SIZE  SNAPSHOT  STATE
//      1  127.0.0.1:6379  leader       3     100      100    0   90     4.1kB         -  active
//      2  127.0.0.1:6380  follower     3      99       98    2   89     4.1kB         -  active
//
//   arguments ──> parse_options() ──> SESHAT.* command to any node ──> a table, JSON, or an error
//
// While the cluster is not ready (during an election, for example), the request is repeated for
// some time. `seshat join` is different: it starts a node with --join.
//
// Threads: run_subcommand() blocks its caller.
#ifndef SESHAT_CLI_HPP
#define SESHAT_CLI_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <ostream>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/cli/archive.hpp"
#include "seshat/cli/backup.hpp"
#include "seshat/cli/backup_schedule.hpp"
#include "seshat/cli/client.hpp"
#include "seshat/cli/copies.hpp"
#include "seshat/cli/doctor.hpp"
#include "seshat/cli/import.hpp"
#include "seshat/cli/pages.hpp"
#include "seshat/cli/recover.hpp"
#include "seshat/cli/reshard.hpp"
#include "seshat/cli/restore.hpp"
#include "seshat/cli/shard_tables.hpp"
#include "seshat/cli/sql.hpp"
#include "seshat/cli/subcommands.hpp"
#include "seshat/cli/table.hpp"
#include "seshat/cli/top.hpp"
#include "seshat/cli/trace.hpp"
#include "seshat/config.hpp"
#include "seshat/config/mistakes.hpp"
#include "seshat/resp.hpp"
#include "seshat/tls.hpp"

namespace seshat::cli {

// Runs the subcommand named by arguments[0], and returns the exit code. `arguments` does not
// include the program name. Returns nullopt for `join` or if there is no subcommand. The caller
// must then start a node, with `arguments` as its flags.
[[nodiscard]] std::optional<int> run_subcommand(Arguments& arguments,
                                                const Environment& environment, std::ostream& out,
                                                std::ostream& err);

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Arguments ----------------------------------------------------------------------------------

namespace detail {

// Parses HOST:PORT. An IPv6 host may lack brackets, as it does in a MOVED reply ("::1:6379").
inline std::optional<HostPort> parse_host_port(const std::string& text) {
  std::optional<HostPort> address = split_host_port(text);
  const std::size_t colon = text.rfind(':');
  if (address || colon == std::string::npos) return address;
  return split_host_port("[" + text.substr(0, colon) + "]" + text.substr(colon));
}

// Returns whether `flag` is one that users may type by mistake for --addr: an address flag of
// redis-cli or of the Seshat server.
inline bool resembles_addr_flag(std::string_view flag) {
  return flag == "--port" || flag == "-p" || flag == "--host" || flag == "--client-addr";
}

// Parses the arguments that follow the name of the subcommand. Only the first error is reported.
class ArgumentParser {
 public:
  ArgumentParser(const Subcommand& subcommand, std::span<const std::string> arguments,
                 const Environment& environment)
      : remaining_arguments_(arguments), environment_(environment) {
    options_.subcommand = &subcommand;
  }

  [[nodiscard]] Result<Options> parse() {
    while (!remaining_arguments_.empty() && first_error_.empty()) {
      const std::string& argument = take_argument();
      if (argument == "--") {  // the rest may begin with a dash
        while (!remaining_arguments_.empty()) read_positional_argument(take_argument());
      } else if (argument.starts_with("-") && argument != "-") {
        read_flag(argument);
      } else {
        read_positional_argument(argument);
      }
    }
    if (first_error_.empty() && options_.shows_help) return options_;
    validate_options();
    if (options_.subcommand->is_import) parse_import_source_url();
    resolve_connection_options();
    if (!first_error_.empty()) return Error{first_error_};
    return options_;
  }

 private:
  void record_usage_error(std::string problem) {
    if (first_error_.empty()) first_error_ = std::move(problem);
  }
  const std::string& take_argument() {
    const std::string& argument = remaining_arguments_.front();
    remaining_arguments_ = remaining_arguments_.subspan(1);
    return argument;
  }
  // Returns the value of an environment variable, or an empty string if it is not set.
  [[nodiscard]] std::string environment_variable(const std::string& name) const {
    const auto found = environment_.find(name);
    return found == environment_.end() ? std::string() : found->second;
  }

  void read_positional_argument(const std::string& argument) {
    const Subcommand& subcommand = *options_.subcommand;
    if (subcommand.is_backup && argument == "verify" && !options_.should_verify) {
      options_.should_verify = true;
    } else if (subcommand.is_sql) {
      options_.command_words.push_back(argument);
      options_.positional_argument = options_.command_words.front();
    } else if (subcommand.argument_placeholder.empty() || !options_.positional_argument.empty()) {
      record_usage_error("'" + argument + "': unexpected argument" +
                         (subcommand.is_backup ? "; say FILE, or verify FILE" : ""));
    } else {
      options_.positional_argument = argument;
      if (!subcommand.takes_redis_command) return;
      options_.command_words.assign(1, argument);
      options_.command_words.insert(options_.command_words.end(), remaining_arguments_.begin(),
                                    remaining_arguments_.end());
      remaining_arguments_ = {};
    }
  }

  // Records a usage error if the positional argument is invalid or if flags conflict.
  void validate_options() {
    const Subcommand& subcommand = *options_.subcommand;
    if (subcommand.moves_keys) return record_usage_error(find_reshard_usage_error(options_));
    if (!subcommand.argument_placeholder.empty() && options_.positional_argument.empty()) {
      record_usage_error("the " + std::string(subcommand.argument_placeholder) + " is missing");
    }
    if (subcommand.argument_placeholder == "ID" &&
        resp::parse_integer(options_.positional_argument).value_or(0) < 1) {
      record_usage_error("'" + options_.positional_argument +
                         "' is not a node id; `seshat members` lists the ids");
    }
    if (subcommand.is_sql && !options_.command_words.empty())
      record_usage_error(find_sql_usage_error(options_.command_words));
    if (subcommand.is_sql && options_.is_forced && options_.positional_argument != "remove")
      record_usage_error("--force is for `seshat sql remove`");
    if (options_.backups_to_keep != 0 && options_.backup_interval_secs == 0)
      record_usage_error("--keep needs --every TIME");
    if (options_.runs_once && options_.backup_interval_secs == 0)
      record_usage_error("--once needs --every TIME");
    if (!options_.fallback_addresses.empty() && options_.backup_interval_secs == 0)
      record_usage_error("several addresses need --every TIME");
    if (options_.backup_interval_secs != 0 &&
        (options_.should_verify || options_.positional_argument == "-"))
      record_usage_error("--every makes backups in a folder");
    if (subcommand.is_restore && options_.data_dir.empty() != options_.targets_running_cluster) {
      record_usage_error("say either --data-dir DIR or --into HOST:PORT");
    }
    if (options_.shard_count != 0 && options_.targets_running_cluster) {
      record_usage_error("--shards is for --data-dir: a running cluster has its shards already");
    }
  }

  // ---- Flags

  void read_flag(const std::string& argument) {
    const std::size_t equals_at = argument.find('=');
    const std::string name = argument.substr(0, equals_at);
    if (equals_at == std::string::npos && try_read_boolean_flag(name)) return;
    const auto is_matching_flag = [&](const SubcommandFlag& flag) {
      return flag.name == name && !flag.value_placeholder.empty() &&
             accepts_flag(*options_.subcommand, flag);
    };
    if (std::ranges::none_of(kSubcommandFlags, is_matching_flag)) {
      record_usage_error(resembles_addr_flag(name) && !options_.subcommand->is_restore
                             ? "unknown flag " + name + "; --addr HOST:PORT names the node to ask"
                             : "unknown flag, or a flag that takes no value: " + argument);
    } else if (equals_at != std::string::npos) {
      read_flag_value(name, argument.substr(equals_at + 1));
    } else if (remaining_arguments_.empty()) {
      record_usage_error(name + " needs a value");
    } else {
      read_flag_value(name, take_argument());
    }
  }

  // Sets the option for a flag that takes no value. Returns false if the subcommand has no such
  // flag.
  [[nodiscard]] bool try_read_boolean_flag(std::string_view name) {
    bool* option_to_set = nullptr;
    if (name == "--json" && !options_.subcommand->is_live_view)
      option_to_set = &options_.prints_json;
    if (name == "--tls") option_to_set = &uses_tls_;
    if (name == "--once" && options_.subcommand->is_backup) option_to_set = &options_.runs_once;
    if (name == "--without-sql" && options_.subcommand->takes_sql_backup_flags)
      option_to_set = &options_.omits_sql;
    if (name == "--help" || name == "-h") option_to_set = &options_.shows_help;
    if (name == "--force" && options_.subcommand->takes_force_flag)
      option_to_set = &options_.is_forced;
    if (name == "--all" && options_.subcommand->takes_all_flag)
      option_to_set = &options_.shows_all_groups;
    if (name == "--skip-unsupported" && options_.subcommand->is_restore)
      option_to_set = &options_.should_skip_unsupported;
    if (name == "--follow" && options_.subcommand->is_import)
      option_to_set = &options_.should_follow_source;
    if (name == "--finish" && options_.subcommand->is_import)
      option_to_set = &options_.should_finish_import;
    if (name == "--verify" && options_.subcommand->is_import)
      option_to_set = &options_.should_verify;
    if (name == "--cancel" && options_.subcommand->moves_keys)
      option_to_set = &options_.should_cancel_move;
    if (name == "--keep-database-0" && options_.subcommand->is_reshard)
      option_to_set = &options_.keeps_database_0_unsharded;
    if (option_to_set != nullptr) *option_to_set = true;
    return option_to_set != nullptr;
  }

  void read_flag_value(const std::string& name, const std::string& value) {
    struct StringFlag {
      std::string_view flag_name;
      std::string& destination;
      std::string_view value_description;
    };
    auto& [certificate, private_key, ca_certificates] = options_.source_tls_files;
    for (const auto& [flag_name, destination, value_description] :
         {StringFlag{"--config", config_file_, "a file"},
          StringFlag{"--user", user_flag_value_, "a name"},
          StringFlag{"--data-dir", options_.data_dir, "a directory"},
          StringFlag{"--slots", options_.slots_to_move, "a range"},
          StringFlag{"--database", options_.database_to_move, "a number"},
          StringFlag{"--to", options_.target_shard, "a shard"},
          StringFlag{"--until", until_flag_value_, "a time"},
          StringFlag{"--archive", archive_flag_value_, "a directory"},
          StringFlag{certificate.setting_name, certificate.path, "a file"},
          StringFlag{private_key.setting_name, private_key.path, "a file"},
          StringFlag{ca_certificates.setting_name, ca_certificates.path, "a file"}}) {
      if (name != flag_name) continue;
      destination = value;
      if (value.empty()) record_usage_error(name + " needs " + std::string(value_description));
      return;
    }
    if (name == "--addr" && options_.subcommand->is_backup && !backup::is_url(value) &&
        value.find(',') != value.npos) {
      read_flag_value(name, value.substr(value.rfind(',') + 1));
      options_.fallback_addresses.push_back(options_.address);
      read_flag_value(name, value.substr(0, value.rfind(',')));
    } else if (name == "--addr" || name == "--into") {
      addr_flag_value_ = value;
      options_.targets_running_cluster = name == "--into";
      parse_address_option(
          name, options_.subcommand->is_import ? split_off_target_database(value) : value);
    } else if (name == "--every") {
      options_.backup_interval_secs = parse_duration_secs(value);
      if (options_.backup_interval_secs != 0) return;
      record_usage_error("--every " + value +
                         ": must be a number and a unit, such as 30m, 1h or 1d, and at most 365d");
    } else if (name == "--shard") {
      options_.leader_transfer_shard =
          parse_flag_number(name, value, 1, 1'000'000, "the number of a shard");
    } else if (name == "--shards") {
      options_.shard_count = parse_flag_number(name, value, 1, kMaxShards, "a number from 1 to 32");
    } else if (name == "--timeout") {
      options_.retry_timeout_ms =
          1000 * parse_flag_number(name, value, 0, 3600, "a number of seconds from 0 to 3600");
    } else if (name == "--keep") {
      options_.backups_to_keep =
          value == "all"
              ? 0
              : parse_flag_number(name, value, 1, 1'000'000, "a number from 1 to 1000000, or all");
    } else {
      has_id_flag_ = has_id_flag_ || name == "--id";
      options_.node_id = parse_flag_number(name, value, 1, 1'000'000, "a number from 1 to 1000000");
    }
  }

  [[nodiscard]] std::uint64_t parse_flag_number(const std::string& name, const std::string& value,
                                                std::int64_t min, std::int64_t max,
                                                const char* valid_values_text) {
    const auto number = resp::parse_integer(value);
    if (number && *number >= min && *number <= max) return static_cast<std::uint64_t>(*number);
    record_usage_error(name + " " + value + ": must be " + valid_values_text);
    return 0;
  }

  // Converts a duration such as "90m" to seconds. Returns 0 unless the duration is between 1s and
  // 365d.
  [[nodiscard]] static std::uint64_t parse_duration_secs(std::string_view duration_text) {
    constexpr std::string_view kUnitLetters = "smhd";
    constexpr std::array<std::int64_t, 4> kSecondsPerUnit = {1, 60, 3600, 86'400};
    constexpr std::int64_t kMaxDurationSecs = 365 * 86'400;
    const std::size_t unit_index =
        duration_text.empty() ? std::string_view::npos : kUnitLetters.find(duration_text.back());
    if (unit_index == std::string_view::npos) return 0;
    const auto number = resp::parse_integer(duration_text.substr(0, duration_text.size() - 1));
    if (!number || *number < 1 || *number > kMaxDurationSecs / kSecondsPerUnit[unit_index])
      return 0;
    return static_cast<std::uint64_t>(*number * kSecondsPerUnit[unit_index]);
  }

  // ---- Servers

  // Returns the HOST:PORT part of HOST:PORT[/DATABASE]. Stores the database in the options.
  [[nodiscard]] std::string split_off_target_database(const std::string& text) {
    const std::size_t slash = text.rfind('/');
    if (slash != text.npos)
      options_.target_database = parse_number<std::uint16_t>(text.substr(slash + 1));
    return options_.target_database ? text.substr(0, slash) : text;
  }

  // Parses the source URL of `seshat import`, and validates the import flags.
  void parse_import_source_url() {
    if ((options_.should_follow_source || options_.should_finish_import ||
         options_.should_verify) &&
        !options_.targets_running_cluster)
      record_usage_error("--follow, --finish and --verify need --into HOST:PORT");
    if (options_.should_follow_source && (options_.should_finish_import || options_.should_verify))
      record_usage_error("--follow keeps running: use --finish or --verify in a second command");
    const Result<ServerUrl> source_url = parse_server_url(options_.positional_argument);
    if (!source_url) return record_usage_error(source_url.error().text);
    options_.source_url = *source_url;
    options_.expects_only_database_0 = options_.target_database && !source_url->database;
    if (options_.expects_only_database_0) options_.source_url.database = 0;
    if (!options_.target_database) options_.target_database = source_url->database;
    if (source_url->password.empty())
      options_.source_url.password = environment_variable("REDISCLI_AUTH");
    if (options_.source_url.password.empty() && !source_url->user.empty()) {
      record_usage_error(
          "the user name in the URL needs a password: set REDISCLI_AUTH in the environment");
    }
    const auto& [certificate, private_key, ca_certificates] = options_.source_tls_files;
    if (certificate.path.empty() != private_key.path.empty()) {
      record_usage_error("--tls-cert-file and --tls-key-file belong together");
    }
    if (!source_url->uses_tls && !(certificate.path.empty() && ca_certificates.path.empty())) {
      record_usage_error("the --tls-...-file flags are for a URL that begins with rediss://");
    }
  }

  void parse_address_option(const std::string& option_name, const std::string& text) {
    if (text.starts_with("redis://") || text.starts_with("rediss://")) {
      return parse_url_option(option_name, text);
    }
    const std::optional<HostPort> address = parse_host_port(text);
    if (!address) {
      return record_usage_error(option_name + " " + text +
                                ": must be HOST:PORT, such as 127.0.0.1:6379");
    }
    options_.address = replace_wildcard_with_loopback(*address);
  }

  // Sets the address, login and TLS from a redis:// or rediss:// URL. Errors do not quote the URL,
  // because it may contain a password.
  void parse_url_option(const std::string& option_name, const std::string& text) {
    const Result<ServerUrl> url = parse_server_url(text);
    if (!url || url->database) {
      return record_usage_error(
          option_name + ": must be HOST:PORT or redis://USER@HOST:PORT; rediss:// uses TLS");
    }
    options_.address = replace_wildcard_with_loopback(url->address);
    options_.password = url->password;
    if (!url->user.empty()) options_.user = url->user;
    uses_tls_ = uses_tls_ || url->uses_tls;
  }

  // Sets the connection options that were not given as flags. The values come from the --config
  // file or the environment.
  //
  // - There is no flag for passwords, because other users of the machine can see flags.
  // - The password in the --config file applies only to the default user.
  // - TLS is enabled by --tls, a rediss:// URL or client.tls_only.
  // - If the address comes from the --config file, the certificate's host name is not checked.
  void resolve_connection_options() {
    if (config_file_.empty() && environment_variable("SESHAT_ADDR").empty())
      config_file_ = environment_variable(config::kConfigVariable);
    const bool has_config_file = !config_file_.empty();
    // The settings need not fit into the memory of this process, which runs no node.
    Arguments arguments = {"--storage.memory_mb=" + std::to_string(kMaxMemoryMb)};
    if (has_config_file) arguments.push_back("--config=" + config_file_);
    const ConfigLoadResult config_result = load_config(arguments, environment_);
    if (options_.subcommand->takes_sql_backup_flags)
      resolve_archive_options(config_result.config.sql);
    if (has_config_file && !has_id_flag_ && config_result.setting_locations.contains("node.id"))
      options_.node_id = config_result.config.node.id;
    const Config::Client& client_settings = config_result.config.client;
    const bool is_address_explicit = !has_config_file || !addr_flag_value_.empty();
    const std::string configured_addr = has_config_file ? config_result.config.node.client_addr
                                                        : environment_variable("SESHAT_ADDR");
    if (!config_result.problems.empty() && !is_address_explicit)
      record_usage_error(config_result.problems.front().text());
    if (addr_flag_value_.empty() && !configured_addr.empty()) {
      parse_address_option(has_config_file ? "node.client_addr" : "SESHAT_ADDR", configured_addr);
    }
    if (!user_flag_value_.empty()) options_.user = user_flag_value_;
    if (options_.password.empty()) {
      const bool uses_config_password = has_config_file && options_.user == "default";
      if (!config_result.problems.empty() && uses_config_password)
        record_usage_error(config_result.problems.front().text());
      options_.password = uses_config_password ? client_settings.requirepass
                                               : environment_variable("SESHAT_CLIENT_REQUIREPASS");
    }
    if (!uses_tls_ && !client_settings.tls_only) return;
    if (!config_result.problems.empty()) record_usage_error(config_result.problems.front().text());
    if (!is_address_explicit && client_settings.tls_port == 0) {
      record_usage_error("--tls: " + config_file_ +
                         " has no client.tls_port; --addr HOST:PORT names one");
    }
    if (!is_address_explicit)
      options_.address.port = static_cast<std::uint16_t>(client_settings.tls_port);
    options_.tls_files = tls_files_from_config(client_settings);
    options_.verifies_host_name = is_address_explicit;
  }

  // Validates --archive and --until, and stores them in `options_` together with the SQL settings.
  void resolve_archive_options(const Config::Sql& sql_config) {
    options_.sql_config = sql_config;
    if (!archive_flag_value_.empty() || until_flag_value_.empty())
      options_.sql_config.archive_dir = archive_flag_value_;
    if (until_flag_value_.empty() && archive_flag_value_.empty()) return;
    if (backup::is_url(archive_flag_value_)) record_usage_error("--archive must be a directory");
    if (options_.subcommand->is_backup && !options_.should_verify) {
      if (!until_flag_value_.empty())
        record_usage_error("--until is for a restore, and for backup verify");
      if (options_.backups_to_keep == 0)
        record_usage_error("--archive deletes old WAL, and needs --every TIME and --keep NUMBER");
      return;
    }
    options_.sql_restore_until_us = until_flag_value_ == "latest"
                                        ? postgres::DatabaseRestorer::kUntilLatestCommit
                                        : parse_time_us(until_flag_value_);
    if (until_flag_value_.empty())
      record_usage_error("--archive needs --until TIME, or --until latest");
    if (!options_.sql_restore_until_us)
      record_usage_error(
          "--until " + until_flag_value_ +
          ": write the time as '2027-01-31 14:05:00+01' or 2027-01-31T13:05:00Z, or say latest");
    if (options_.targets_running_cluster) record_usage_error("--until is for --data-dir");
    if (options_.sql_config.archive_dir.empty())
      record_usage_error("--until needs --archive DIR, the sql.archive_dir of the nodes");
  }

  std::span<const std::string> remaining_arguments_;
  const Environment& environment_;
  Options options_;
  std::string first_error_;      // empty: no error
  std::string addr_flag_value_;  // value of --addr or --into
  std::string archive_flag_value_;
  std::string until_flag_value_;
  bool has_id_flag_ = false;
  std::string user_flag_value_;  // value of --user
  std::string config_file_;
  bool uses_tls_ = false;
};

}  // namespace detail

// Parses the arguments that follow the name of the subcommand.
[[nodiscard]] inline Result<Options> parse_options(const Subcommand& subcommand,
                                                   std::span<const std::string> arguments,
                                                   const Environment& environment) {
  return detail::ArgumentParser(subcommand, arguments, environment).parse();
}

// ---- Output -------------------------------------------------------------------------------------

namespace detail {

inline bool is_system_group(const resp::Value& row) { return field_as_number(row, "group") == 0U; }

// Returns the text for the group column of a status table row.
inline std::string group_column_text(const resp::Value& row) {
  if (field_as_text(row, "kind") == "sql") return "sql";
  if (field_as_text(row, "kind") == "spare") return field_as_text(row, "group") + "(spare)";
  return is_system_group(row) ? "system" : field_as_text(row, "group");
}

}  // namespace detail

[[nodiscard]] inline std::string format_members_table(const resp::Value& members) {
  using detail::field_as_text;
  const bool has_zones = std::ranges::any_of(members.elements, [](const resp::Value& member) {
    const resp::Value* zone = detail::find_field(member, "zone");
    return zone != nullptr && !zone->text.empty();
  });
  std::vector<Table::Column> columns = {
      {"NODE", Align::kRight}, {"ADDRESS"}, {"PEER-ADDRESS"}, {"STATE"},
      {"CONNECTED"},           {"JOINED"},  {"INCARNATION"}};
  if (has_zones) columns.push_back({"ZONE"});
  Table table(std::move(columns));
  for (const resp::Value& member : members.elements) {
    const bool is_self = field_as_text(member, "self") == "yes";
    std::vector<std::string> cells = {
        field_as_text(member, "id"),
        field_as_text(member, "client-addr"),
        field_as_text(member, "addr"),
        field_as_text(member, "state"),
        is_self ? "asked" : field_as_text(member, "connected"),
        format_iso8601_time(detail::field_as_number(member, "joined-at-ms").value_or(0)),
        field_as_text(member, "incarnation")};
    if (has_zones) cells.push_back(field_as_text(member, "zone"));
    table.add_row(std::move(cells));
  }
  return table.text();
}

// Formats the reply of SESHAT.STATUS as a table. Omits the system group and spare shards unless
// `shows_all_groups` is set.
[[nodiscard]] inline std::string format_status_table(const resp::Value& rows,
                                                     bool shows_all_groups) {
  using detail::field_as_text;
  std::set<std::string> shown_groups;
  for (const resp::Value& row : rows.elements) {
    if (shows_all_groups ||
        (!detail::is_system_group(row) && field_as_text(row, "kind") != "spare"))
      shown_groups.insert(detail::group_column_text(row));
  }
  const bool shows_group_column = shown_groups.size() > 1;
  std::vector<Table::Column> columns = {{"NODE", Align::kRight}, {"ADDRESS"}};
  if (shows_group_column) columns.push_back({"GROUP"});
  columns.push_back({"ROLE"});
  for (const std::string_view title :
       {"TERM", "COMMIT", "APPLIED", "LAG", "LOG", "LOG-SIZE", "SNAPSHOT"}) {
    columns.push_back({title, Align::kRight});
  }
  columns.push_back({"STATE"});
  Table table(std::move(columns));
  for (const resp::Value& row : rows.elements) {
    if (!shown_groups.contains(detail::group_column_text(row))) continue;
    std::vector<std::string> cells = {field_as_text(row, "node"), field_as_text(row, "address")};
    if (shows_group_column) cells.push_back(detail::group_column_text(row));
    for (const std::string_view name :
         {"role", "term", "commit", "applied", "lag", "log-entries"}) {
      cells.push_back(field_as_text(row, name));
    }
    const auto log_bytes = detail::field_as_number(row, "log-bytes");
    cells.push_back(log_bytes ? format_byte_size(*log_bytes) : "");
    const std::string snapshot_index = field_as_text(row, "snapshot");
    cells.push_back(snapshot_index == "0" ? "" : snapshot_index);  // snapshot index 0: no snapshot
    cells.push_back(field_as_text(row, "state"));
    table.add_row(std::move(cells));
  }
  return table.text();
}

namespace detail {

// Returns the message to print after a successful change. Normally this is the cluster's reply. A
// plain OK is replaced with the subcommand's own success message.
inline std::string format_success_message(const Options& options, const resp::Value& reply) {
  if (reply.text != "OK") return reply.text;
  std::string text(options.subcommand->success_message);
  const std::size_t placeholder_at = text.find("%s");
  return placeholder_at == std::string::npos
             ? text
             : text.replace(placeholder_at, 2, options.positional_argument);
}

inline std::string format_output(const Options& options, const resp::Value& reply) {
  if (!options.subcommand->success_message.empty()) {
    const std::string message = format_success_message(options, reply);
    return options.prints_json ? format_json_line({{"ok", true}, {"message", message}})
                               : message + "\n";
  }
  if (options.prints_json) return format_json_line({{options.subcommand->name, &reply}});
  if (options.subcommand->name == "shards") return format_shards_table(reply);
  if (options.subcommand->name == "members") return format_members_table(reply);
  return !options.shows_all_groups && has_multiple_shards(reply)
             ? format_nodes_table(reply)
             : format_status_table(reply, options.shows_all_groups);
}

// Returns a line such as "releases: 1=1.2.0 2=1.1.0" with one field of SESHAT.STATUS for each node.
// Returns "" if all nodes have the same value.
inline std::string format_differences_line(const resp::Value& rows, std::string_view field,
                                           std::string_view title) {
  std::set<std::string> nodes;
  std::set<std::string> values;
  std::string line = std::string(title) + ":";
  for (const resp::Value& row : rows.elements) {
    const std::string node = field_as_text(row, "node");
    const std::string value = field_as_text(row, field);
    if (value.empty() || !nodes.insert(node).second) continue;
    values.insert(value);
    line.append(" ").append(node).append("=").append(value);
  }
  return values.size() > 1 ? escape_control_characters(line) + "\n" : "";
}

inline std::string fetch_cluster_version_line(Client& client) {
  const std::string version = fetch_info_field(client, "raft", "raft_cluster_version");
  return version.empty() ? "" : "cluster version: " + escape_control_characters(version) + "\n";
}

// Returns a line with the time and age of the last backup, or an empty string if there was none.
inline std::string fetch_last_backup_line(Client& client) {
  const std::uint64_t last_backup_at_ms =
      1000 *
      parse_number<std::uint64_t>(fetch_info_field(client, "persistence", "last_backup_time"))
          .value_or(0);
  return last_backup_at_ms == 0
             ? ""
             : "last backup: " + format_iso8601_time(last_backup_at_ms) + ", " +
                   format_time_ago(last_backup_at_ms, LeaderClock::system_time_ms()) + "\n";
}

inline std::string format_traced_reply(const Options& options, const TracedReply& traced_reply) {
  if (options.prints_json)
    return format_json_line({{"reply", &traced_reply.reply}, {"trace", &traced_reply.trace}});
  if (traced_reply.trace.kind == resp::Kind::kNull) {
    return format_reply_for_display(traced_reply.reply) +
           "\n\nThe node has no trace of this command.\n";
  }
  return format_reply_for_display(traced_reply.reply) + "\n\n" +
         format_trace_timeline(traced_reply.trace);
}

// Runs `seshat trace`, and returns the exit code. Follows MOVED redirections to the leader.
inline int run_trace(Options options, std::ostream& out, std::ostream& err) {
  constexpr int kMaxRedirections = 5;
  for (int redirection_count = 0;; ++redirection_count) {
    std::unique_ptr<Client> client;
    CommandOutcome outcome = connect(options, client);
    if (outcome.exit_code != kDone) return report_failure(options, outcome, out, err);
    const Result<TracedReply> traced_reply = run_command_with_trace(
        *client, options.command_words, deadline_after_ms(options.reply_timeout_ms));
    if (!traced_reply) {
      outcome.exit_code = kInProgress;
      outcome.error_message = "no answer from " +
                              join_host_port(options.address.host, options.address.port) + ": " +
                              traced_reply.error().text;
      return report_failure(options, outcome, out, err);
    }
    const resp::Value& reply = traced_reply->reply;
    const bool is_error = reply.kind == resp::Kind::kError;
    const std::optional<HostPort> leader_address =
        is_error && error_code_of(reply) == "MOVED"
            ? parse_host_port(reply.text.substr(reply.text.rfind(' ') + 1))
            : std::nullopt;
    if (!leader_address || redirection_count == kMaxRedirections) {
      out << format_traced_reply(options, *traced_reply);
      return is_error ? kRefused : kDone;
    }
    options.address = *leader_address;
  }
}

}  // namespace detail

// Sends the subcommand's request to a node, prints the reply, and returns the exit code.
[[nodiscard]] inline int send_request_and_print(const Options& options, std::ostream& out,
                                                std::ostream& err) {
  if (options.subcommand->takes_redis_command) return detail::run_trace(options, out, err);
  std::unique_ptr<Client> client;
  const detail::CommandOutcome outcome =
      detail::call_with_retries(options, detail::build_request(options), client, err);
  if (outcome.exit_code == kDone) {
    out << detail::format_output(options, outcome.reply);
    if (options.subcommand->name == "shards" && !options.prints_json)
      out << fetch_reshard_progress_line(*client);
    if (options.subcommand->name == "status" && !options.prints_json)
      out << detail::fetch_cluster_version_line(*client)
          << detail::format_differences_line(outcome.reply, "version", "releases")
          << detail::format_differences_line(outcome.reply, "leader-priority", "leader priorities")
          << detail::fetch_last_backup_line(*client);
    return kDone;
  }
  return detail::report_failure(options, outcome, out, err);
}

// ---- Entry point --------------------------------------------------------------------------------

namespace detail {

inline int print_usage_error(std::ostream& err, std::string_view problem,
                             const Subcommand& subcommand) {
  err << "seshat " << subcommand.name << ": " << problem
      << "\nusage: " << format_subcommand_usage(subcommand) << "; see --help\n";
  return kBadUsage;
}

// Returns advice for a user who gave `seshat join` a client port instead of a peer port. Returns
// nullopt if no Redis-protocol server answers at `address`.
inline std::optional<std::string> diagnose_wrong_join_port(const HostPort& address) {
  const Deadline deadline = deadline_after_ms(500);
  Client client;
  const bool is_logged_in = static_cast<bool>(client.connect(address, deadline));
  if (!client.has_server_replied()) return std::nullopt;
  const Result<resp::Value> members =
      is_logged_in ? client.call({"SESHAT.MEMBERS"}, deadline) : Result<resp::Value>(Error{});
  if (members) {
    for (const resp::Value& member : members->elements) {
      if (field_as_text(member, "self") != "yes") continue;
      const std::string peer_addr = field_as_text(member, "addr");
      if (!peer_addr.empty()) return "Use its port for other nodes: seshat join " + peer_addr;
      return "That node has no port for other nodes. Start it again with --internal-addr " +
             join_host_port(address.host, 7379) + ", and join that address";
    }
  }
  return "Use the port for other nodes (node.internal_addr of that node), usually 7379";
}

// Rewrites the arguments of `seshat join` as the flags of a node. Returns nullopt if the node
// should start, or an exit code after --help or a usage error.
inline std::optional<int> rewrite_join_arguments(Arguments& arguments, std::ostream& out,
                                                 std::ostream& err) {
  const Subcommand& join_subcommand = *find_subcommand("join");
  if (arguments.size() > 1 && (arguments[1] == "--help" || arguments[1] == "-h")) {
    out << format_subcommand_help(join_subcommand);
    return kDone;
  }
  if (arguments.size() < 2 || arguments[1].starts_with("-")) {
    return print_usage_error(err, "the first argument must be the HOST:PORT of a member",
                             join_subcommand);
  }
  const std::optional<HostPort> address = split_host_port(arguments[1]);
  if (!address) {
    return print_usage_error(err, "'" + arguments[1] + "' must be HOST:PORT, such as 10.0.0.1:7379",
                             join_subcommand);
  }
  if (const auto advice = diagnose_wrong_join_port(*address)) {
    return print_usage_error(err, arguments[1] + " is a port for clients. " + *advice,
                             join_subcommand);
  }
  arguments[0] = "--join";
  return std::nullopt;
}

// Runs `seshat generate FILE`, which prints a manual page or a shell completion script.
inline int print_generated_file(const Arguments& arguments, std::ostream& out, std::ostream& err) {
  const auto text = arguments.size() == 2 ? generate_file_contents(arguments[1]) : std::nullopt;
  if (text) {
    out << *text;
    return kDone;
  }
  err << "usage: seshat " << kGenerateSubcommandName << " FILE, where FILE is one of:";
  for (const GeneratedFile& file : kGeneratedFiles) err << " " << file.name;
  err << "\n";
  return kBadUsage;
}

// Runs a subcommand that works on local files, such as `doctor` or `recover`.
inline int run_local_subcommand(const Subcommand& subcommand, Arguments arguments,
                                const Environment& environment, std::ostream& out,
                                std::ostream& err) {
  arguments.erase(arguments.begin());
  const auto is_help_flag = [](const std::string& argument) {
    return argument == "--help" || argument == "-h";
  };
  if (std::ranges::any_of(arguments, is_help_flag)) {
    out << format_subcommand_help(subcommand);
    return kDone;
  }
  if (subcommand.name == "doctor") return run_doctor(arguments, environment, out);
  if (subcommand.name == "archive") return run_archive(std::move(arguments), environment, out, err);
  if (subcommand.name == "recover") return run_recover(std::move(arguments), environment, out, err);
  return run_relocate_or_fork(subcommand.name, std::move(arguments), environment, out, err);
}

inline int print_unknown_subcommand(std::ostream& err, std::string_view name) {
  std::vector<std::string> names;
  names.reserve(kSubcommands.size());
  for (const Subcommand& subcommand : kSubcommands) names.emplace_back(subcommand.name);
  err << "seshat: unknown subcommand '" << name << "'; "
      << config::detail::suggest_name(name, names) << "\n";
  return kBadUsage;
}

}  // namespace detail

inline std::optional<int> run_subcommand(Arguments& arguments, const Environment& environment,
                                         std::ostream& out, std::ostream& err) {
  if (arguments.empty() || arguments[0].starts_with("-")) return std::nullopt;
  if (arguments[0] == kGenerateSubcommandName)
    return detail::print_generated_file(arguments, out, err);
  const Subcommand* subcommand = find_subcommand(arguments[0]);
  if (subcommand == nullptr) return detail::print_unknown_subcommand(err, arguments[0]);
  if (subcommand->name == "join") return detail::rewrite_join_arguments(arguments, out, err);
  if (subcommand->resp_command.empty()) {
    return detail::run_local_subcommand(*subcommand, std::move(arguments), environment, out, err);
  }
  const Result<Options> options =
      parse_options(*subcommand, std::span(arguments).subspan(1), environment);
  if (!options) return detail::print_usage_error(err, options.error().text, *subcommand);
  if (options->shows_help) {
    out << format_subcommand_help(*subcommand);
    return kDone;
  }
  if (subcommand->is_live_view) return run_top_subcommand(*options, out, err);
  if (subcommand->is_sql) return run_sql_subcommand(*options, out, err);
  if (subcommand->moves_keys) return run_reshard_or_move(*options, out, err);
  if (subcommand->is_backup) {
    lower_thread_priority();  // so that the backup does not slow down a node on this machine
    if (options->should_verify) return verify_backup(*options, out, err);
    return options->backup_interval_secs != 0 ? BackupScheduler(*options, out, err).run()
                                              : run_backup(*options, out, err);
  }
  if (subcommand->is_import) return run_import(*options, out, err);
  if (subcommand->is_restore) return run_restore(*options, out, err);
  return send_request_and_print(*options, out, err);
}

}  // namespace seshat::cli

#endif  // SESHAT_CLI_HPP
