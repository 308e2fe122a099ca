// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/recover.hpp - `seshat recover`: shows what a surviving data directory contains, and
// with --yes turns it into a new cluster.
//
//   $ seshat recover --data-dir data
//   data directory  /var/lib/seshat
//   node            1 of cluster 6b1f...; the others were 2 (10.0.0.2:7379), 3 (10.0.0.3:7379)
//   last write      2026-12-21T06:48:08Z, 12 minutes ago (term 3, entry 5120)
//   keys            81234, not counting the last 12 entries
//   ...
//
// Threads: any; it blocks on the disk.
#ifndef SESHAT_ADD_ONS_CLI_RECOVER_HPP
#define SESHAT_ADD_ONS_CLI_RECOVER_HPP

#include <cstdint>
#include <optional>
#include <ostream>
#include <string>

#include "seshat/add_ons/backup/disk_file.hpp"
#include "seshat/add_ons/cli/options.hpp"
#include "seshat/add_ons/cli/table.hpp"
#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/base/random.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config.hpp"
#include "seshat/kv/leader_clock.hpp"
#include "seshat/store/stopped_node.hpp"

namespace seshat::cli {

namespace detail {

inline std::string other_members_text(const StoppedNodeSummary& node) {
  std::string member_list;
  for (const auto& [id, info] : node.membership.members) {
    if (id == node.identity.id || info.state == MemberState::kRemoved) continue;
    member_list +=
        (member_list.empty() ? "" : ", ") + std::to_string(id.value) + " (" + info.addr + ")";
  }
  return member_list.empty() ? "" : "; the others were " + member_list;
}

// Returns "entry" for a count of 1, and otherwise text such as "3 entries".
inline std::string entry_count_text(std::uint64_t count) {
  return count == 1 ? "entry" : std::to_string(count) + " entries";
}

inline std::string shard_list_text(const std::vector<GroupId>& shards) {
  std::string text;
  for (const GroupId id : shards) text += (text.empty() ? "" : ", ") + std::to_string(id.value);
  return text;
}

inline bool has_sql_group(const StoppedNodeSummary& node) {
  return std::ranges::count(node.group_log_ends, GroupKind::kSql,
                            &StoppedNodeSummary::GroupLogEnd::kind) != 0;
}

// Returns one line of text per shard and one for the SQL group. Each line shows the last Raft log
// position. Returns an empty string for a cluster with one shard and no SQL.
inline std::string log_positions_text(const StoppedNodeSummary& node) {
  const bool has_multiple_shards = std::ranges::count(node.group_log_ends, GroupKind::kData,
                                                      &StoppedNodeSummary::GroupLogEnd::kind) > 1;
  std::string text;
  for (const auto& [id, kind, term, last_index, last_write_at_ms] : node.group_log_ends) {
    if (kind == GroupKind::kData && !has_multiple_shards && !has_sql_group(node)) continue;
    std::string group_label = kind == GroupKind::kSql ? "SQL" : "shard " + std::to_string(id.value);
    group_label.resize(16, ' ');
    text += group_label + "term " + std::to_string(term.value) + ", entry " +
            std::to_string(last_index.value) +
            (last_write_at_ms == 0 ? "" : ", last write " + format_iso8601_time(last_write_at_ms)) +
            "\n";
  }
  return text;
}

// Describes the data that a recovery loses, as a list for the user.
inline std::string describe_data_loss(const RecoveryLosses& losses) {
  constexpr std::size_t kMaxListedCommands = 20;
  constexpr std::size_t kMaxListedDatabases = 32;
  std::string text;
  for (const KeySet& keys :
       {KeySet{losses.lost_keys.slots}, KeySet{{}, losses.lost_keys.databases}}) {
    if (!keys.empty())
      text += "- LOST: all keys of " +
              keys.to_string(keys.slots.empty() ? kMaxListedDatabases : kSlotAndDatabaseCount) +
              ".\n";
  }
  if (!losses.missing_shards.empty()) {
    text += "  This node has replicas of only some shards; it lacks " +
            shard_list_text(losses.missing_shards) +
            ". If most nodes still run, see\n  seshat recover --shards.\n";
  } else if (!losses.lost_keys.empty()) {
    text += "  They have moved to another shard, and their new copy has not reached this node.\n";
  }
  if (!losses.outdated_keys.empty())
    text += "- LOST: all changes of " + losses.outdated_keys.to_string() +
            " since they moved to another shard. This node has only their old copy.\n";
  if (losses.sql_loss == RecoveryLosses::SqlLossExtent::kAll)
    text +=
        "- LOST: the SQL database. This node has no copy of it, and would create an empty one.\n";
  if (losses.sql_loss == RecoveryLosses::SqlLossExtent::kLaterCommits)
    text +=
        "- LOST: all SQL commits since this node last had the primary or a replica, although its "
        "log\n  is newer. Its copy needed a rewind or a clone.\n";
  if (losses.partly_lost_commands.empty()) return text;
  text += "- Commands over several shards that are kept only in part: " +
          std::to_string(losses.partly_lost_commands.size()) + ".\n";
  for (const auto& [keys, lost_shards] :
       std::span(losses.partly_lost_commands)
           .first(std::min(losses.partly_lost_commands.size(), kMaxListedCommands))) {
    text += "  One has changed";
    for (const std::string& key : keys) append_json_string(text += ' ', key.substr(0, 60));
    text += ", but its part in shard " + shard_list_text(lost_shards) + " is lost.\n";
  }
  return text;
}

inline std::string recovery_risks_text(const StoppedNodeSummary& node) {
  std::string text =
      "- Writes that had not reached this node are lost, even if they were acknowledged.\n";
  if (node.identity.was_removed) {
    text +=
        "- This node was removed from its cluster. It lacks everything that was written later.\n";
  } else if (node.was_learner) {
    text += "- This node had no vote, so it may lack more writes than the other members.\n";
  }
  if (has_sql_group(node))
    text +=
        "- Keys and SQL may end at different moments. Commands of at_commit from between these\n  "
        "moments may be missing, or run twice.\n";
  const std::uint64_t uncommitted_count = node.last_index - node.commit_index;
  if (uncommitted_count != 0) {
    text += "- The end of the log is kept, although the last " +
            entry_count_text(uncommitted_count) + " may never have been acknowledged.\n";
  }
  return text +
         "- The other members can't return with their data. If one of these directories still\n"
         "  exists, run this command there, too, and recover the one with the highest term or, if\n"
         "  the terms are equal, the highest entry. Compare the lines of shards and SQL, too.\n"
         "- Make sure that no other member of the old cluster runs. Clients could write to both.\n";
}

}  // namespace detail

// Describes a stopped node's data: its cluster, last write and key count. `now_ms` is Unix time.
[[nodiscard]] inline std::string describe_stopped_node(const StoppedNodeSummary& node,
                                                       std::uint64_t now_ms) {
  const std::string id = std::to_string(node.identity.id.value);
  const std::string cluster_text = node.identity.cluster_id.empty()
                                       ? " of a cluster without an id"
                                       : " of cluster " + node.identity.cluster_id;
  const std::string last_write_age_text = format_time_ago(node.last_write_at_ms, now_ms);
  return "data directory  " + node.data_dir + "\nnode            " + id + cluster_text +
         detail::other_members_text(node) + "\nlast write      " +
         (last_write_age_text.empty()
              ? "at an unknown time"
              : format_iso8601_time(node.last_write_at_ms) + ", " + last_write_age_text) +
         (detail::has_sql_group(node) ? ", of a key; SQL may be newer" : "") + " (term " +
         std::to_string(node.last_term.value) + ", entry " + std::to_string(node.last_index.value) +
         ")\nkeys            " + std::to_string(node.key_count) +
         (node.applied_index == node.last_index
              ? ""
              : ", not counting the last " +
                    detail::entry_count_text(node.last_index - node.applied_index)) +
         "\n" + detail::log_positions_text(node);
}

namespace detail {

// Returns the settings in the arguments of `subcommand`. Prints an error and returns nullopt if the
// arguments are invalid or name no data directory.
inline std::optional<Config> config_with_data_dir(std::string_view subcommand,
                                                  const Arguments& arguments,
                                                  const Environment& environment,
                                                  std::ostream& err) {
  const ConfigLoadResult config_result = load_config(arguments, environment);
  for (const ConfigDiagnostic& problem : config_result.problems)
    err << "seshat " << subcommand << ": " << problem.text() << "\n";
  if (!config_result.problems.empty()) return std::nullopt;
  if (config_result.setting_locations.contains("node.data_dir")) return config_result.config;
  err << "seshat " << subcommand
      << ": which data directory? Use --data-dir DIR, or --config FILE\n";
  return std::nullopt;
}

// Prints what the directory contains and what a recovery would lose. Returns nullopt if the
// recovery may proceed. Returns an exit code if the recovery is refused or unnecessary.
inline std::optional<int> print_and_check_recovery_plan(const std::string& data_dir, bool force,
                                                        std::ostream& out, std::ostream& err) {
  const Result<StoppedNodeSummary> node = recover_stopped_node(data_dir, RecoveryMode::kDryRun);
  if (!node) {
    err << "seshat recover: " << node.error().text
        << "\nNothing was changed. If this directory can't be used, recover that of another "
           "node, or restore a backup.\n";
    return kRefused;
  }
  if (!node->is_only_voter && !node->has_received_shard_data()) {
    err << "seshat recover: " << node->data_dir << kNothingToRecoverMessage << "\n";
    return kRefused;
  }
  out << describe_stopped_node(*node, LeaderClock::system_time_ms()) << "\n";
  if (!node->is_only_voter) {
    out << describe_data_loss(node->losses) << recovery_risks_text(*node) << "\n";
    if (force || !node->losses.loses_more_than_recent_writes()) return std::nullopt;
    err << "seshat recover: nothing was changed, because more than the last writes would be lost. "
           "Recover another node, or restore a backup. --yes --force accepts this loss.\n";
    return kRefused;
  }
  out << "There is nothing to recover: node " << node->identity.id.value
      << " needs no other node. Start it.\n";
  return kDone;
}

// Runs `seshat recover --shards`, and returns the exit code.
inline int run_recover_shards(const std::string& data_dir, bool is_confirmed, std::ostream& out,
                              std::ostream& err) {
  const auto refuse = [&](const std::string& reason) {
    err << "seshat recover: " << reason << "\n";
    return kRefused;
  };
  const Result<StoppedNodeSummary> node = recover_stopped_node(data_dir, RecoveryMode::kDryRun);
  if (!node) return refuse(node.error().text);
  if (!node->has_replicas_on_leaving_nodes) {
    return refuse(
        "no shard depends on this node alone. Start the node, run seshat leave for all other "
        "members of the shard, also for learners, and stop it again. Nothing was changed");
  }
  if (!node->shards_behind_shard_map.empty()) {
    return refuse("keys have moved, and this node's replicas of these shards have missed that: " +
                  shard_list_text(node->shards_behind_shard_map) +
                  ". They would lack old keys. Restore a backup; seshat recover without --shards "
                  "shows what this node alone can keep. Nothing was changed");
  }
  const std::string shard_list = shard_list_text(node->shards_without_quorum);
  out << "Node " << node->identity.id.value << " has the last replica of these shards: "
      << (shard_list.empty() ? "none that it knows of" : shard_list)
      << "\n\n- Writes that had not reached this node are lost, even if they were acknowledged.\n"
         "- That may be one part of a command over several shards.\n"
         "- It continues any shard whose other replicas are all "
         "on nodes that were asked to leave.\n"
         "- Make sure that these nodes have stopped. If they start again, they are refused.\n\n";
  if (!is_confirmed) {
    out << "Nothing was changed. To continue with these replicas, copy the directory first, then\n"
           "repeat this command with --yes.\n";
    return kRefused;
  }
  if (const auto takeover_result = recover_stopped_node(data_dir, RecoveryMode::kTakeOverShards);
      !takeover_result)
    return refuse(takeover_result.error().text);
  if (const auto chown_result = backup::chown_to_directory_owner(data_dir); !chown_result)
    return refuse(chown_result.error().text);
  out << "Done. Start the node as before. `seshat shards` shows what it has recovered.\n";
  return kDone;
}

}  // namespace detail

// Runs `seshat recover`, and returns the exit code.
[[nodiscard]] inline int run_recover(const Options& options, std::ostream& out, std::ostream& err) {
  const std::optional<Config> config =
      detail::config_with_data_dir("recover", options.node_arguments, options.environment, err);
  if (!config) return kBadUsage;
  const std::string& data_dir = config->node.data_dir;
  if (options.recovers_only_shards)
    return detail::run_recover_shards(data_dir, options.is_confirmed, out, err);
  if (const std::optional<int> exit_code =
          detail::print_and_check_recovery_plan(data_dir, options.is_forced, out, err))
    return *exit_code;
  if (!options.is_confirmed) {
    out << "Nothing was changed. To make a new cluster from this directory, with this node as its\n"
           "only member, copy the directory first, then repeat this command with --yes.\n";
    return kRefused;
  }
  out.flush();
  const Result<void> marked = postgres::mark_database_as_copy(data_dir, random_hex(32));
  const Result<StoppedNodeSummary> node =
      marked ? recover_stopped_node(data_dir, RecoveryMode::kNewCluster) : marked.error();
  if (!node) {
    err << "seshat recover: " << node.error().text << "\n";
    return kRefused;
  }
  if (const Result<void> chown_result = backup::chown_to_directory_owner(data_dir); !chown_result) {
    err << "seshat recover: " << chown_result.error().text << "\n";
    return kRefused;
  }
  out << "Done: node " << node->identity.id.value << " is the only member of a new cluster.\n"
      << "The cluster's id is " << node->identity.cluster_id << ". Start the node as before.\n"
      << "Then start new nodes, each with an empty data directory:\n\n"
         "  seshat join HOST:PORT --id ID --internal-addr HOST:PORT --data-dir DIR\n\n"
         "Give them the same cluster.secret or [peer_tls] as this node.\n"
         "With cluster.auto_join, start them as before. Their cluster.initial_members must list\n"
         "this node, or they create a second cluster.\n";
  return kDone;
}

}  // namespace seshat::cli

#ifndef SESHAT_SEPARATE_UNITS
#include "seshat/add_ons/cli/recovery/plan.hpp"
#include "seshat/add_ons/cli/recovery/store.hpp"
#endif

#endif  // SESHAT_ADD_ONS_CLI_RECOVER_HPP
