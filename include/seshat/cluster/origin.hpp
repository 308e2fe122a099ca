// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/origin.hpp - how a node began: alone, as an initial member of a cluster, or by
// joining one.
//
//   first start    settings ──────────────> NodeOrigin, written to disk before a port is opened
//   later starts   NodeOrigin + settings ─> reconcile_origin_with_settings():
//                                           the same NodeOrigin, a warning, or an error
//
// A node may be restarted with different settings. For example, an initial member may restart
// without cluster.initial_members, or a joining node without cluster.join_addr. Without the stored
// NodeOrigin, such a node would create a second cluster.
// Guarantees: one cluster never becomes two, whatever the settings of a later start are.
// Threads:    none inside.
// Needs:      format/records.hpp, base/result.hpp. No I/O, so the simulator runs the same code.
#ifndef SESHAT_CLUSTER_ORIGIN_HPP
#define SESHAT_CLUSTER_ORIGIN_HPP

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <utility>

#include "seshat/base/hash.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/releases.hpp"
#include "seshat/format/shard_map.hpp"

namespace seshat {

// The settings that decide whether a node creates a cluster or joins one.
struct BootstrapSettings {
  NodeId id;
  std::string addr;                               // the address for peers; empty: no peer port
  std::map<NodeId, std::string> initial_members;  // empty if the setting is absent
  std::string join_addr;                          // empty if the setting is absent
  std::uint32_t shards = 1;                       // the number of shards of a new cluster
  // Whether a node without data decides by itself to create a cluster or to join one.
  bool auto_join = false;
};
[[nodiscard]] inline BootstrapSettings make_bootstrap_settings(const Config& config) {
  BootstrapSettings settings;
  settings.id = NodeId{config.node.id};
  settings.addr = config.node.advertise_addr;
  settings.join_addr = config.cluster.join_addr;
  settings.auto_join = config.cluster.auto_join;
  settings.shards = static_cast<std::uint32_t>(config.cluster.shards);
  for (const auto& member : config.cluster.initial_members) {
    settings.initial_members[NodeId{member.id}] = member.addr;
  }
  return settings;
}

// What the data directory records about the node's earlier runs.
struct StoredBootstrapState {
  NodeOrigin origin;                                   // how the node was first started
  std::string cluster_id;                              // empty: not in a cluster yet
  std::optional<ClusterMembership> membership_record;  // the system group's membership record
  bool has_no_log_or_vote = true;                      // the node has no log and no vote
  std::size_t bootstrap_shard_count = 1;  // the cluster's initial shard count; 0: unknown

  [[nodiscard]] bool belongs_to_cluster() const { return !cluster_id.empty() || membership_record; }
};

// The result of reconcile_origin_with_settings().
struct ReconciledOrigin {
  NodeOrigin origin;
  std::string warning;  // which settings are ignored, and why; empty: none
};

// Returns a hash of the bootstrap settings. Until their cluster has an id, the initial members
// recognize each other by this hash. The hash is FNV-1a over "id=addr," for each initial member,
// then over `shard_count` if that exceeds 1.
[[nodiscard]] inline std::uint64_t hash_bootstrap_settings(
    const std::map<NodeId, std::string>& initial_members, std::uint32_t shard_count) {
  std::uint64_t hash = kFnv1aOffsetBasis;
  for (const auto& [id, addr] : initial_members)
    hash = fnv1a(std::to_string(id.value) + "=" + addr + ",", hash);
  return shard_count <= 1 ? hash : fnv1a("shards=" + std::to_string(shard_count), hash);
}

// Returns the NodeOrigin for a new data directory: whether the node creates a cluster or joins one.
// With auto_join, a node counts as joining until it decides to bootstrap.
[[nodiscard]] inline NodeOrigin origin_from_settings(const BootstrapSettings& settings) {
  if (settings.auto_join) return {{}, settings.initial_members.begin()->second};
  if (!settings.join_addr.empty()) return {{}, settings.join_addr};
  if (!settings.initial_members.empty()) return {settings.initial_members, {}};
  return {{{settings.id, settings.addr}}, {}};
}
// Checks a restarted node's settings against its stored NodeOrigin, and returns the origin to use.
// New addresses are taken from `settings`. Settings that contradict the first start cause a warning
// if the node already belongs to a cluster, and an error otherwise.
[[nodiscard]] Result<ReconciledOrigin> reconcile_origin_with_settings(
    const StoredBootstrapState& stored, const BootstrapSettings& settings);

namespace bootstrap_detail {

using InitialMemberAddrs = std::map<NodeId, std::string>;

// Formats the initial members as on the command line: "1=a:7379,2=b:7379".
inline std::string format_initial_members(const InitialMemberAddrs& initial_members) {
  std::string text;
  for (const auto& [id, addr] : initial_members) {
    text += (text.empty() ? "" : ",") + std::to_string(id.value) + "=" + addr;
  }
  return text;
}

inline std::string describe_origin(const NodeOrigin& origin) {
  if (origin.has_join_address()) return "it was started to join the cluster of " + origin.join_addr;
  if (origin.initial_members.size() == 1) return "it was started as the only member of a cluster";
  return "it was started with cluster.initial_members " +
         format_initial_members(origin.initial_members);
}

// Returns whether `settings` contradict how the node was first started. The only member of a
// cluster may change its address, because it has no peers that use the address.
inline bool settings_contradict_first_start(const NodeOrigin& origin,
                                            const BootstrapSettings& settings) {
  if (!settings.join_addr.empty()) return !origin.has_join_address();
  if (settings.initial_members.empty()) return false;
  if (origin.has_join_address()) return true;
  const bool is_single_node =
      origin.initial_members.size() == 1 && settings.initial_members.size() == 1;
  return !is_single_node && settings.initial_members != origin.initial_members;
}

// Returns the error for cluster settings that contradict how this node was first started.
inline Error conflicting_settings_error(const StoredBootstrapState& stored,
                                        const BootstrapSettings& settings) {
  const std::string setting_name =
      settings.join_addr.empty() ? "cluster.initial_members" : "cluster.join_addr";
  const std::string configured_value = settings.join_addr.empty()
                                           ? format_initial_members(settings.initial_members)
                                           : settings.join_addr;
  std::string message =
      setting_name + " = " + configured_value +
      " contradicts how this node was first started: " + describe_origin(stored.origin) +
      ", and that cluster may already exist. Start it with the old settings, or without " +
      setting_name + ". ";
  message +=
      stored.has_no_log_or_vote || stored.origin.has_join_address()
          ? "If the first start was a mistake, delete the data directory (node.data_dir) and "
            "start it again"
          : "If the first start was a mistake, stop all nodes in that list, delete their data "
            "directories (node.data_dir) and start them again";
  return Error{std::move(message)};
}

inline std::string ignored_setting_warning(const NodeOrigin& origin,
                                           const BootstrapSettings& settings) {
  return std::string(settings.join_addr.empty() ? "cluster.initial_members" : "cluster.join_addr") +
         " is ignored, because this node already belongs to a cluster: " + describe_origin(origin) +
         ". You can remove the setting: it counts only with an empty data directory "
         "(node.data_dir)";
}

inline std::string shard_count_mismatch_text(const StoredBootstrapState& stored,
                                             const BootstrapSettings& settings) {
  const std::string setting_text = "cluster.shards = " + std::to_string(settings.shards);
  if (stored.belongs_to_cluster()) {
    // The text names no number of shards, because a reshard or a restore may have changed it.
    return setting_text +
           " is ignored, because it counts only for a new cluster. You can remove it. "
           "`seshat shards` lists the shards, and `seshat reshard` changes them";
  }
  return setting_text + " contradicts how this node was first started: with " +
         format_shard_count(stored.bootstrap_shard_count) +
         ". If that was a mistake, delete the data directory (node.data_dir) and start it again";
}

}  // namespace bootstrap_detail

inline Result<ReconciledOrigin> reconcile_origin_with_settings(const StoredBootstrapState& stored,
                                                               const BootstrapSettings& settings) {
  if (!stored.origin.has_bootstrapped_or_joined())
    return Error{"the data is from a release before 1.0. " + upgrade_advice()};
  ReconciledOrigin reconciled{stored.origin, {}};
  if (settings.shards != 1 && stored.bootstrap_shard_count != 0 &&
      settings.shards != stored.bootstrap_shard_count) {
    const std::string problem = bootstrap_detail::shard_count_mismatch_text(stored, settings);
    if (!stored.belongs_to_cluster()) return Error{problem};
    reconciled.warning = problem;
  }
  if (settings.auto_join && stored.origin.initial_members.size() == 1 &&
      !settings.initial_members.contains(settings.id)) {
    return Error{
        "this node began its cluster alone, as after a recovery, but it is not in "
        "cluster.initial_members. Empty nodes would not find it, and would start a second cluster. "
        "Add node " +
        std::to_string(settings.id.value) + " to that list on ALL nodes, before you start them"};
  }
  const bool ignores_initial_members =
      settings.auto_join && (stored.origin.has_join_address() || stored.belongs_to_cluster());
  if (!ignores_initial_members &&
      bootstrap_detail::settings_contradict_first_start(stored.origin, settings)) {
    if (!stored.belongs_to_cluster())
      return bootstrap_detail::conflicting_settings_error(stored, settings);
    reconciled.warning = bootstrap_detail::ignored_setting_warning(stored.origin, settings);
    return reconciled;
  }
  NodeOrigin& origin = reconciled.origin;
  // Use the new join address, because the node at the old one may no longer exist.
  if (origin.has_join_address() && !settings.join_addr.empty())
    origin.join_addr = settings.join_addr;
  if (origin.initial_members.size() == 1) origin.initial_members = {{settings.id, settings.addr}};
  return reconciled;
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_ORIGIN_HPP
