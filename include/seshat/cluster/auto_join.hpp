// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/auto_join.hpp - cluster.auto_join: with the same settings, an empty node founds a
// cluster, joins one, or replaces the member that it was before it lost its data.
//
// It keeps asking all of initial_members to let it join (cluster/joining.hpp). Each reply has a
// FounderReport.
//
//   undecided ──┬── a leader accepts it ───────────────────────────────────> a learner
//               ├── it is the first founder, and all others are undecided ─> a founder: it lists
//               │                                                            their incarnations
//               └── a founder's list has its incarnation ──────────────────> a founder
//
// If the cluster knows its id with another incarnation, the leader first removes that member, as
// `seshat leave` does. So a node that has lost its disk never inherits a vote.
//
// Invariants: 1. A list is made only if, at one moment, all founders were undecided, and none had
//                heard of a cluster. So no founder had data.
//             2. After that moment, no node accepts an older list.
// Threads:    the loop. No I/O.
#ifndef SESHAT_CLUSTER_AUTO_JOIN_HPP
#define SESHAT_CLUSTER_AUTO_JOIN_HPP

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "seshat/cluster/founding.hpp"
#include "seshat/cluster/placement.hpp"

namespace seshat {

// Returns the report of a node that has founded or joined a cluster.
[[nodiscard]] inline FounderReport founder_report(const NodeIdentity& node) {
  return {node.id, node.incarnation,         founders_hash(node.origin.founders, node.shards),
          false,   !node.cluster_id.empty(), node.origin.incarnations};
}

// Finds out whether an empty node is a founder.
class AutoFounding {
 public:
  AutoFounding(FoundingSettings settings, const NodeIdentity& node)
      : settings_(std::move(settings)),
        own_report_{node.id, node.incarnation,
                    founders_hash(settings_.initial_members, settings_.shards),
                    node.cluster_id.empty(), !node.cluster_id.empty()} {}

  // Returns this node's report, for the reply to a join request from `requester`.
  [[nodiscard]] FounderReport report_to(NodeId requester) {
    if (requester == first_founder()) has_reported_undecided_ = true;
    return own_report_;
  }
  // Records that a cluster already exists, for example because a node with data has connected.
  void note_cluster() { own_report_.knows_cluster = true; }

  // Marks the start of a join request. Only one request may be in flight.
  void begin_request() { has_reported_undecided_ = false; }
  // Handles the reply to a join request. This node becomes a founder if the reply lists it as one.
  void on_reply(const CallReply& reply) {
    if (!reply.founder || reply.founder->knows_cluster) note_cluster();
    if (!reply.founder) return;
    const FounderReport& other = *reply.founder;
    if (other.settings_hash != own_report_.settings_hash) {
      mismatched_node_ = other.id;
      return;
    }
    if (other.is_undecided) undecided_[other.id] = other.incarnation;
    const auto listed = other.incarnations.find(own_report_.id);
    const bool is_listed =
        listed != other.incarnations.end() && listed->second == own_report_.incarnation;
    if (is_listed && own_report_.is_undecided && !has_reported_undecided_)
      become_founder(other.incarnations);
  }
  // Ends a round of requests to all founders. Returns a text that says what founding still waits
  // for, or "" if a cluster already exists.
  [[nodiscard]] std::string end_round(std::uint64_t now_ms);

  // Returns this node's origin once it has become a founder, and nullopt before that.
  [[nodiscard]] const std::optional<Origin>& origin() const { return origin_; }

 private:
  using Incarnations = std::map<NodeId, std::uint64_t>;

  // How long all founders must stay undecided before a cluster is founded. Members of an existing
  // cluster dial a missing node every second, so even non-founders make contact within this time.
  static constexpr std::uint64_t kMinStableMs = 2'000;

  [[nodiscard]] NodeId first_founder() const { return settings_.initial_members.begin()->first; }
  void become_founder(const Incarnations& founders) {
    origin_ = {settings_.initial_members, {}, founders};
    own_report_.is_undecided = false;
  }

  FoundingSettings settings_;
  FounderReport own_report_;
  // Whether this node has told the first founder, during the current request, that it is undecided.
  bool has_reported_undecided_ = false;
  Incarnations undecided_;        // the nodes that were undecided in this round
  NodeId mismatched_node_;        // a node that reported different settings in this round
  Incarnations stable_founders_;  // the undecided founders of all rounds since stable_since_ms_
  std::uint64_t stable_since_ms_ = 0;
  std::optional<Origin> origin_;
};

// The replies of one round come from different moments. Only two rounds with equal results prove
// that all founders were undecided at the same time (invariant 1 above).
inline std::string AutoFounding::end_round(std::uint64_t now_ms) {
  undecided_[own_report_.id] = own_report_.incarnation;
  Incarnations founders;
  std::string missing;
  for (const auto& [id, addr] : settings_.initial_members) {
    if (undecided_.contains(id)) {
      founders[id] = undecided_[id];
    } else {
      missing += "; node " + std::to_string(id.value) + " at " + addr +
                 (id == mismatched_node_ ? " has other cluster.initial_members or cluster.shards"
                                         : " is missing");
    }
  }
  undecided_.clear();
  mismatched_node_ = {};
  if (std::exchange(stable_founders_, founders) != founders) stable_since_ms_ = now_ms;
  if (own_report_.knows_cluster) return {};
  if (missing.empty() && own_report_.id == first_founder() &&
      now_ms >= stable_since_ms_ + kMinStableMs)
    become_founder(founders);
  return "a cluster, or all founders" + missing;
}

// Returns why the member `node` can't be replaced by an empty node now, or nullopt if it can. Call
// it on the leader. `is_connected` says whether a node is connected to this one. The removal itself
// makes the further checks of `seshat leave`.
[[nodiscard]] inline std::optional<std::string> why_not_replace(
    NodeId node, const std::function<bool(NodeId)>& is_connected, const Placement& placement) {
  const std::string node_name = "node " + std::to_string(node.value);
  const auto is_running = [&](NodeId each) {
    return is_connected(each) || placement.is_reached_by_any(each);
  };
  if (is_running(node))
    return node_name +
           " is still running with its data; if this is another node, give it its own node.id";
  if (!placement.map()) return "the cluster is still being founded";
  for (const GroupId shard : placement.shards_on(node)) {
    const NodeId leader = placement.leader(shard);
    const GroupInfo& plan = *placement.planned(shard);
    // A leader needs an election timeout to notice that it has lost its majority.
    const bool has_majority =
        leader != NodeId{} && leader != node &&
        2 * std::ranges::count_if(plan.replicas, is_running) > std::ssize(plan.replicas);
    if (plan.has_keys() && !has_majority)
      return node_name + " has lost its disk, but shard " + std::to_string(shard.value) +
             " has no majority without it: start the other nodes, or see docs/recovery.md";
  }
  return std::nullopt;
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_AUTO_JOIN_HPP
