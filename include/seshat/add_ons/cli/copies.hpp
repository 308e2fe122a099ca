// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/copies.hpp - `seshat relocate` and `seshat fork`: say whether a data directory under a
// new name has moved, or is a copy (cluster/copies.hpp).
//
// Both change the directory's identity in one write, and contact no other node.
//
// Threads: any; they block on the disk.
#ifndef SESHAT_ADD_ONS_CLI_COPIES_HPP
#define SESHAT_ADD_ONS_CLI_COPIES_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <ostream>
#include <string>
#include <string_view>

#include "seshat/add_ons/cli/recover.hpp"
#include "seshat/base/random.hpp"
#include "seshat/cluster/copies.hpp"
#include "seshat/cluster/origin.hpp"

namespace seshat::cli {

struct IdentityChange {
  NodeIdentity identity;
  std::string explanation;  // for the operator
};

// Plans to give a member the address in `config`. `now_ms` is Unix time.
[[nodiscard]] inline Result<IdentityChange> plan_relocation(const StoppedNodeSummary& node,
                                                            const Config& config,
                                                            std::uint64_t now_ms) {
  NodeIdentity identity = node.identity;
  const std::string id = std::to_string(identity.id.value);
  const bool has_peers = DirectoryFacts{identity, node.membership}.has_peers();
  if (config.node.id != identity.id.value || (has_peers && config.node.advertise_addr.empty()))
    return Error{"give the new settings of node " + id +
                 ", with its node.id and its address for peers"};
  std::string note;
  if (has_peers && identity.addr == config.node.advertise_addr && !identity.is_copy)
    note =
        "Its address has not changed. It comes from node.advertise_addr, or else from its "
        "entry\nin cluster.initial_members.\n";
  identity.addr = config.node.advertise_addr;
  identity.relocated_at_ms = std::max(now_ms, identity.relocated_at_ms + 1);
  identity.own_ip.clear();
  identity.data_dir.clear();
  identity.is_copy = false;
  return IdentityChange{
      identity, "Node " + id + " stays in its cluster" +
                    (identity.addr.empty() ? "" : ", and gets the address " + identity.addr) +
                    ".\nThis must be its newest data: the node must not have run "
                    "elsewhere since it was copied.\n" +
                    note};
}

namespace detail {

// Checks that the copies at `addrs` can form a cluster.
inline Result<void> check_fork_members(const StoppedNodeSummary& node,
                                       const std::map<NodeId, std::string>& addrs, bool force) {
  const std::map<NodeId, NodeInfo>& members = node.membership.members;
  if (members.empty())
    return Error{"this copy was made before its node knew the cluster's members. Make a new copy"};
  std::ptrdiff_t listed_voter_count = 0;
  for (const auto& [id, addr] : addrs) {
    const std::string node_name = "node " + std::to_string(id.value);
    if (!members.contains(id) || members.at(id).state == MemberState::kRemoved)
      return Error{"cluster.initial_members must list only the copies, but " + node_name +
                   " was no member"};
    if (!force && !addr.empty() && addr == members.at(id).addr)
      return Error{node_name +
                   " already has this address, so this directory may be no copy. Give the copies "
                   "new addresses, or use --force if they are in a network of their own"};
    if (members.at(id).state == MemberState::kActive) ++listed_voter_count;
  }
  const auto is_voter = [](const auto& member) {
    return member.second.state == MemberState::kActive;
  };
  if (!addrs.contains(node.identity.id) ||
      2 * listed_voter_count <= std::ranges::count_if(members, is_voter))
    return Error{
        "cluster.initial_members must list all copies with their new addresses, and they must be a "
        "majority. To make a cluster from this copy alone, use seshat recover"};
  return {};
}

}  // namespace detail

// Plans to make a copy part of a new cluster, whose members are cluster.initial_members. Each copy
// computes the same cluster id from that list. `force` allows the addresses of the original.
[[nodiscard]] inline Result<IdentityChange> plan_fork(const StoppedNodeSummary& node,
                                                      const Config& config, bool force) {
  NodeIdentity identity = node.identity;
  std::map<NodeId, std::string> addrs = make_bootstrap_settings(config).initial_members;
  if (addrs.empty()) addrs = {{identity.id, config.node.advertise_addr}};
  if (Result<void> checked = detail::check_fork_members(node, addrs, force); !checked)
    return checked.error();
  const std::string list = bootstrap_detail::format_initial_members(addrs);
  const std::string& original_id = node.membership.cluster_id;
  identity.cluster_id = addrs.size() == 1 ? random_hex(32)
                                          : to_padded_hex(fnv1a(list + original_id)) +
                                                to_padded_hex(fnv1a(original_id + list));
  identity.addr =
      config.node.id == identity.id.value ? config.node.advertise_addr : addrs.at(identity.id);
  identity.fork_addrs = addrs;
  identity.own_ip.clear();
  identity.data_dir.clear();
  identity.is_copy = false;
  return IdentityChange{
      identity, "This directory leaves its cluster for good, and " +
                    (addrs.size() == 1
                         ? "becomes a new cluster.\n"
                         : "becomes part of the new cluster\n" + identity.cluster_id + ": " + list +
                               "\nRun this command on each of these copies. The cluster serves "
                               "when all have started.\n")};
}

// Runs `seshat relocate` or `seshat fork`, and returns the exit code.
[[nodiscard]] inline int run_relocate_or_fork(const Options& options, std::ostream& out,
                                              std::ostream& err) {
  const std::string_view name = options.subcommand->name;
  const auto refuse = [&](const std::string& reason) {
    err << "seshat " << name << ": " << reason << "\n";
    return kRefused;
  };
  const std::optional<Config> config =
      detail::config_with_data_dir(name, options.node_arguments, options.environment, err);
  if (!config) return kBadUsage;
  const Result<StoppedNodeSummary> node = examine_stopped_node(config->node.data_dir);
  if (!node) return refuse(node.error().text);
  if (node->identity.was_removed)
    return refuse("this node was removed from its cluster; see seshat recover");
  const std::uint64_t now_ms = LeaderClock::system_time_ms();
  const Result<IdentityChange> change = name == "fork"
                                            ? plan_fork(*node, *config, options.is_forced)
                                            : plan_relocation(*node, *config, now_ms);
  if (!change) return refuse(change.error().text + ". Nothing was changed");
  out << describe_stopped_node(*node, now_ms) << "\n" << change->explanation << "\n";
  if (!options.is_confirmed) {
    out << "Nothing was changed. To do this, repeat the command with --yes.\n";
    return kRefused;
  }
  Result<void> result;
  if (name == "fork")
    result = postgres::mark_database_as_copy(node->data_dir, change->identity.cluster_id);
  if (result) result = rewrite_identity(node->data_dir, change->identity);
  if (result) result = backup::chown_to_directory_owner(node->data_dir);
  if (!result) return refuse(result.error().text);
  out << "Done. Start the node with these settings.\n";
  return kDone;
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_COPIES_HPP
