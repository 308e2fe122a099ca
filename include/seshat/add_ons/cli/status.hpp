// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/status.hpp - subcommands that send one request, such as `seshat status`, and their tables.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_STATUS_HPP
#define SESHAT_ADD_ONS_CLI_STATUS_HPP

#include <algorithm>
#include <memory>
#include <ostream>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/cli/client.hpp"
#include "seshat/add_ons/cli/reshard.hpp"
#include "seshat/add_ons/cli/shard_tables.hpp"
#include "seshat/add_ons/cli/table.hpp"
#include "seshat/kv/leader_clock.hpp"

namespace seshat::cli {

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

}  // namespace detail

// Sends the subcommand's request to a node, prints the reply, and returns the exit code.
[[nodiscard]] inline int send_request_and_print(const Options& options, std::ostream& out,
                                                std::ostream& err) {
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

[[nodiscard]] inline Result<void> check_node_id(Options& options) {
  if (resp::parse_integer(options.positional_argument).value_or(0) >= 1) return {};
  return Error{"'" + options.positional_argument +
               "' is not a node id; `seshat members` lists the ids"};
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_STATUS_HPP
