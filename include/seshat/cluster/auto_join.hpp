// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/auto_join.hpp - cluster.auto_join: a node without data decides by itself whether
// to create a cluster, to join one, or to rejoin after it has lost its disk.
//
// The node keeps sending join requests to all initial members (cluster/joining.hpp). Each reply
// carries an InitialMemberReport, which says whether the replying node has a cluster. A node is
// "undecided" until it belongs to a cluster. A node's "incarnation" is the random id of its data
// directory. The "bootstrap list" has the incarnation of each initial member of a new cluster.
//
//   undecided ──┬── a leader accepts it ────────────────────────────────> learner
//               ├── it has the lowest id, and all others are undecided ─> initial member; it makes
//               │                                                         the bootstrap list
//               └── its incarnation is in a bootstrap list ─────────────> initial member
//
// A joining node may have the id of an existing member, but another incarnation. The leader then
// removes the old member first, as `seshat leave` does. So a node that has lost its disk never
// inherits a vote.
//
// Invariants: 1. A bootstrap list is made only if, at one moment, all initial members were
//                undecided, and none had heard of a cluster. So none of them had data.
//             2. After that moment, no node accepts a bootstrap list that was made earlier.
// Threads:    the loop. No I/O.
#ifndef SESHAT_CLUSTER_AUTO_JOIN_HPP
#define SESHAT_CLUSTER_AUTO_JOIN_HPP

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>

#include "seshat/cluster/origin.hpp"
#include "seshat/cluster/placement.hpp"

namespace seshat {

// Returns the InitialMemberReport with which a cluster member answers join requests.
[[nodiscard]] inline InitialMemberReport make_initial_member_report(const NodeIdentity& identity) {
  return {identity.id,
          identity.incarnation,
          hash_bootstrap_settings(identity.origin.initial_members, identity.shard_count),
          false,
          !identity.cluster_id.empty(),
          identity.origin.initial_member_incarnations};
}

// Decides whether a node without data should create a new cluster with the other initial members.
class BootstrapDecider {
 public:
  BootstrapDecider(BootstrapSettings settings, const NodeIdentity& identity)
      : settings_(std::move(settings)),
        own_report_{identity.id, identity.incarnation,
                    hash_bootstrap_settings(settings_.initial_members, settings_.shards),
                    identity.cluster_id.empty(), !identity.cluster_id.empty()} {}

  // Returns this node's bootstrap state, for the reply to a join request from `requester`.
  [[nodiscard]] InitialMemberReport make_report_for(NodeId requester) {
    if (requester == lowest_initial_member_id()) has_reported_no_cluster_ = true;
    return own_report_;
  }
  // Records that a cluster already exists, for example because a node with data has connected.
  void note_cluster_exists() { own_report_.knows_cluster_exists = true; }

  // Marks the start of a join request. Only one request may be in flight.
  void on_join_request_started() { has_reported_no_cluster_ = false; }
  // Handles the reply to a join request. This node decides to bootstrap if the reply's bootstrap
  // list has its incarnation, unless `has_reported_no_cluster_` is set.
  void on_join_reply(const CallReply& reply) {
    if (!reply.initial_member_report || reply.initial_member_report->knows_cluster_exists)
      note_cluster_exists();
    if (!reply.initial_member_report) return;
    const InitialMemberReport& peer_report = *reply.initial_member_report;
    if (peer_report.settings_hash != own_report_.settings_hash) {
      node_with_different_settings_ = peer_report.id;
      return;
    }
    if (peer_report.awaits_bootstrap_or_join)
      undecided_nodes_[peer_report.id] = peer_report.incarnation;
    const auto own_incarnation_entry = peer_report.initial_member_incarnations.find(own_report_.id);
    const bool is_listed_as_initial_member =
        own_incarnation_entry != peer_report.initial_member_incarnations.end() &&
        own_incarnation_entry->second == own_report_.incarnation;
    if (is_listed_as_initial_member && own_report_.awaits_bootstrap_or_join &&
        !has_reported_no_cluster_)
      decide_to_bootstrap(peer_report.initial_member_incarnations);
  }
  // Ends a round in which each initial member was sent a join request. Returns a description of
  // what this node still waits for, or "" if a cluster already exists.
  [[nodiscard]] std::string end_join_round(std::uint64_t now_ms);

  // Returns the record of the initial members, or nullopt until this node decides to bootstrap.
  [[nodiscard]] const std::optional<NodeOrigin>& node_origin() const { return node_origin_; }

 private:
  // Maps each node to its incarnation, the id of its data directory.
  using Incarnations = std::map<NodeId, std::uint64_t>;

  // The delay before a new cluster is created. During the delay, all initial members must keep
  // reporting that they have no cluster. The delay gives an existing cluster time to connect: a
  // cluster dials its missing nodes every second.
  static constexpr std::uint64_t kBootstrapDelayMs = 2'000;

  [[nodiscard]] NodeId lowest_initial_member_id() const {
    return settings_.initial_members.begin()->first;
  }
  // Records the decision to create a new cluster, with the incarnation of each member.
  void decide_to_bootstrap(const Incarnations& initial_member_incarnations) {
    node_origin_ = {settings_.initial_members, {}, initial_member_incarnations};
    own_report_.awaits_bootstrap_or_join = false;
  }

  BootstrapSettings settings_;
  // What this node tells the other initial members about itself while they form the cluster.
  InitialMemberReport own_report_;
  // Whether this node has told the initial member with the lowest id "I have no cluster" since it
  // sent its latest join request. If so, that member may make a new bootstrap list. The list in the
  // reply may then be outdated, and is ignored (invariant 2).
  bool has_reported_no_cluster_ = false;
  // The nodes that answered "I have no cluster" in the current round of join requests.
  Incarnations undecided_nodes_;
  // A node that reported different initial members or a different shard count.
  NodeId node_with_different_settings_;
  // The initial members that have answered "I have no cluster" in every round since
  // `undecided_nodes_stable_since_ms_`.
  Incarnations last_round_undecided_nodes_;
  std::uint64_t undecided_nodes_stable_since_ms_ = 0;
  std::optional<NodeOrigin> node_origin_;
};

// Evaluates a round of join requests, and may create the cluster. All initial members must first
// answer "I have no cluster" in at least two rounds. Only that proves that they all lacked a
// cluster at the same moment (invariant 1 at the top of this file).
inline std::string BootstrapDecider::end_join_round(std::uint64_t now_ms) {
  undecided_nodes_[own_report_.id] = own_report_.incarnation;
  Incarnations initial_member_incarnations;
  std::string missing_members_text;
  for (const auto& [id, addr] : settings_.initial_members) {
    if (undecided_nodes_.contains(id)) {
      initial_member_incarnations[id] = undecided_nodes_[id];
    } else {
      missing_members_text += "; node " + std::to_string(id.value) + " at " + addr +
                              (id == node_with_different_settings_
                                   ? " has other cluster.initial_members or cluster.shards"
                                   : " is missing");
    }
  }
  undecided_nodes_.clear();
  node_with_different_settings_ = {};
  if (std::exchange(last_round_undecided_nodes_, initial_member_incarnations) !=
      initial_member_incarnations)
    undecided_nodes_stable_since_ms_ = now_ms;
  if (own_report_.knows_cluster_exists) return {};
  if (missing_members_text.empty() && own_report_.id == lowest_initial_member_id() &&
      now_ms >= undecided_nodes_stable_since_ms_ + kBootstrapDelayMs)
    decide_to_bootstrap(initial_member_incarnations);
  return "a cluster, or all initial members" + missing_members_text;
}

// Checks whether a node without data may now replace the member `node`. Returns the reason for
// refusing, or nullopt. Call it on the leader. `is_connected` says whether a peer is connected to
// the leader. The checks of `seshat leave` run later, when the old member is removed.
[[nodiscard]] inline std::optional<std::string> why_cannot_replace_member(
    NodeId node, const std::function<bool(NodeId)>& is_connected, const Placement& placement) {
  const std::string node_name = "node " + std::to_string(node.value);
  const auto is_running = [&](NodeId member) {
    return is_connected(member) || placement.can_any_node_reach(member);
  };
  if (is_running(node))
    return node_name +
           " is still running with its data; if this is another node, give it its own node.id";
  if (!placement.shard_map()) return "the cluster is still being created";
  for (const GroupId shard : placement.shards_on_node(node)) {
    const NodeId leader = placement.leader(shard);
    const GroupInfo& shard_info = *placement.shard_map_entry(shard);
    const auto can_commit = [&](NodeId member) {
      return is_running(member) && !placement.is_paused(shard, member);
    };
    // Require both a leader and a running majority. Checking for a leader is not enough: after
    // losing its majority, a leader keeps its role for one more election timeout.
    const bool has_leader_and_majority =
        leader != NodeId{} && leader != node &&
        2 * std::ranges::count_if(shard_info.replicas, can_commit) >
            std::ssize(shard_info.replicas);
    if (shard_info.owns_keys() && !has_leader_and_majority)
      return node_name + " has lost its disk, but shard " + std::to_string(shard.value) +
             " has no majority without it: start the other nodes and give them disk space, or see "
             "docs/recovery.md";
  }
  return std::nullopt;
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_AUTO_JOIN_HPP
