// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/upgrade_findings.hpp - what the upgrade to 2.0 changes for a node of 1.2.
//
// Each finding is a row of docs/upgrade.md. config/old_settings.hpp reports the removed settings.
//
// Threads: any; these are pure functions. cli/doctor.hpp asks the node.
#ifndef SESHAT_ADD_ONS_CLI_UPGRADE_FINDINGS_HPP
#define SESHAT_ADD_ONS_CLI_UPGRADE_FINDINGS_HPP

#include <algorithm>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/cli/findings.hpp"
#include "seshat/base/text.hpp"
#include "seshat/config/client_port.hpp"
#include "seshat/format/releases.hpp"

namespace seshat::cli {

// The answers of a running node of the previous release.
struct OldNodeReplies {
  std::string info;                        // INFO EVERYTHING
  std::vector<std::string> acl_list = {};  // ACL LIST
  std::vector<std::string> sql_operators = {};

  // Returns a field of `info`, or "" if it is missing.
  [[nodiscard]] std::string field(const std::string& name) const {
    for (const std::string_view line : split(info, "\r\n")) {
      if (line.starts_with(name + ":")) return std::string(line.substr(name.size() + 1));
    }
    return {};
  }
  // Returns whether a client has sent this command since the node's start.
  [[nodiscard]] bool has_served(const std::string& command) const {
    return !field("cmdstat_" + command).empty();
  }
};

namespace detail {

[[nodiscard]] inline Findings check_upgrade_of_port(const OldNodeReplies& node,
                                                    const Config& config) {
  if (config.client.mode == ServerMode::kCluster || config.client.cluster_port_offset != 0)
    return {};
  const bool has_cluster_clients = node.has_served("cluster|slots") ||
                                   node.has_served("cluster|shards") ||
                                   node.has_served("cluster|nodes");
  return {{has_cluster_clients ? Severity::kWarning : Severity::kNote,
           std::string("2.0 refuses clients of Redis Cluster on this node's port, and ") +
               (has_cluster_clients ? "a" : "no") +
               " client has asked for the slots since its start",
           "if you have only cluster clients, set client.mode = \"cluster\". If you have others "
           "too, give the cluster clients the port of client.cluster_port_offset. Restart a "
           "running seshat import with the program of 2.0"}};
}

[[nodiscard]] inline Findings check_upgrade_of_users(const OldNodeReplies& node,
                                                     const Config& config) {
  Findings findings;
  for (const std::string& line : node.acl_list) {
    const std::vector<std::string_view> words = split(line, " ");
    const auto has_rule = [&](std::string_view rule) { return std::ranges::contains(words, rule); };
    if (words.size() < 2 || has_rule("+sentinel")) continue;
    const bool loses_masters = has_rule("-@dangerous") && node.has_served("sentinel|masters");
    const bool runs_tools =
        config.client.mode != ServerMode::kCluster && !has_rule("+@all") &&
        (line.contains("+seshat.backup") || line.contains("+seshat.import") || has_rule("+@admin"));
    if (!loses_masters && !runs_tools) continue;
    const std::string name = escape_control_characters(words[1]);
    findings.push_back({Severity::kWarning,
                        "in 2.0, the user " + name + " needs another right for " +
                            (runs_tools ? "seshat backup and seshat import" : "a Sentinel client"),
                        "ACL SETUSER " + name + " +sentinel"});
  }
  return findings;
}

[[nodiscard]] inline Findings check_upgrade_of_sql(const OldNodeReplies& node,
                                                   const Config::Sql& sql) {
  if (!sql.enabled) return {};
  Findings findings = {
      {sql.admin_password.empty() ? Severity::kWarning : Severity::kNote,
       "in 2.0, `seshat sql` no longer changes roles or extensions",
       sql.admin_password.empty() ? "set sql.admin_password on all nodes, and use SQL as postgres"
                                  : "use SQL as postgres; each old subcommand prints its SQL"},
      {Severity::kNote,
       "in 2.0, PostgreSQL's messages are in sql/postgresql.log in node.data_dir"}};
  if (std::ranges::any_of(sql.admin_password, [](unsigned char c) { return c >= 0x80; }))
    findings.push_back({Severity::kWarning,
                        "sql.admin_password has characters beyond ASCII, so the login may fail",
                        "replace it with its SCRAM hash from pg_authid"});
  for (const std::string& name : node.sql_operators)
    findings.push_back({Severity::kWarning,
                        "in 2.0, the SQL operator " + escape_control_characters(name) +
                            " can enter only the database postgres",
                        "make dumps as the administrator"});
  return findings;
}

}  // namespace detail

// `config` has the node's settings, as this program reads them.
[[nodiscard]] inline Findings diagnose(const OldNodeReplies& node, const Config& config) {
  Findings findings = check_data_version(node.field("seshat_version"));
  if (const std::string version = node.field("raft_cluster_version"); version != previous_release())
    return {{Severity::kProblem,
             "this program upgrades only a cluster whose version is " + previous_release() +
                 (version.empty() ? "" : ", but that is " + escape_control_characters(version)),
             "run " + previous_release() + " on all nodes, without cluster.auto_upgrade = false"}};
  if (node.field("raft_shards") != "1")
    findings.push_back({Severity::kNote,
                        "with several shards, pipelines that mix reads and writes are slower until "
                        "the cluster's version has risen",
                        "hold the version only briefly"});
  findings.append_range(detail::check_upgrade_of_port(node, config));
  findings.append_range(detail::check_upgrade_of_users(node, config));
  findings.append_range(detail::check_upgrade_of_sql(node, config.sql));
  return findings;
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_UPGRADE_FINDINGS_HPP
