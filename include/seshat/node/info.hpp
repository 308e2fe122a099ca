// SPDX-License-Identifier: Apache-2.0
// seshat/node/info.hpp - builds a node's INFO sections, metrics, and status reports for peers.
//
// Threads: the event loop only.
#ifndef SESHAT_NODE_INFO_HPP
#define SESHAT_NODE_INFO_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/cluster/forwarding.hpp"
#include "seshat/cluster/history.hpp"
#include "seshat/cluster/history_guard.hpp"
#include "seshat/cluster/snapshot_exchange.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/format/records.hpp"
#include "seshat/node/cluster_member.hpp"
#include "seshat/node/disks/guard.hpp"
#include "seshat/node/divergence_detector.hpp"
#include "seshat/node/groups.hpp"
#include "seshat/node/local_node.hpp"
#include "seshat/raft.hpp"
#include "seshat/version.hpp"

namespace seshat::node_info {

// The parts of a node from which INFO, metrics and status reports are built.
struct NodeComponents {
  const Config& config;
  const NodeClock& clock;
  const Storage& storage;
  const ClusterMember& local_member;
  const LocalGroups& groups;
  const SnapshotExchange& snapshot_exchange;
  const RequestForwarder& request_forwarder;
  const RoundTripTracker& round_trip_tracker;
  const DivergenceDetector& divergence_detector;
  const DiskGuard& disk_guard;

  [[nodiscard]] bool has_local_replica(GroupId group) const {
    return local_member.placement().has_local_replica(group);
  }
  // Returns whether this node has a replica of the group, and Redis clients need that group.
  // Clients need neither the SQL group nor the shards that own no keys.
  [[nodiscard]] bool hosts_group_needed_by_clients(GroupId group) const {
    const GroupInfo* group_info = local_member.routing().find_group(group);
    const bool is_empty_shard =
        group_info != nullptr && group_info->is_partially_replicated && !group_info->owns_keys();
    return groups.replica(group).group_kind() != GroupKind::kSql && has_local_replica(group) &&
           !is_empty_shard;
  }
};

inline std::string format_node_ids(const std::vector<NodeId>& nodes) {
  std::string text;
  for (const NodeId node : nodes) text += (text.empty() ? "" : ",") + std::to_string(node.value);
  return text;
}

// Appends the lines about one group to the INFO section "raft".
inline void append_raft_group_fields(std::string& out, const Replica& replica,
                                     const LogStats& log_stats, std::uint64_t now_ms) {
  const raft::Raft& raft = replica.raft();
  const bool has_lease = raft.has_lease(now_ms);
  const std::string prefix = "raft_group_" + std::to_string(replica.group().value) + "_";
  const auto append_group_field = [&](std::string_view key, std::uint64_t value) {
    append_field(out, prefix + std::string(key), value);
  };
  append_field(out, prefix + "role", raft::role_name(raft.role()));
  append_group_field("term", raft.current_term().value);
  append_group_field("leader", raft.leader().value);
  append_group_field("vote", raft.voted_for().value);
  append_field(out, prefix + "voters", format_node_ids(raft.configuration().voters));
  append_field(out, prefix + "outgoing", format_node_ids(raft.configuration().outgoing));
  append_field(out, prefix + "learners", format_node_ids(raft.configuration().learners));
  append_field(out, prefix + "members_that_forgot", format_node_ids(raft.members_that_forgot()));
  append_group_field("configuration_index", raft.configuration_index().value);
  append_group_field("first_index", log_stats.first_index.value);
  append_group_field("last_index", raft.log().last_index().value);
  append_group_field("commit_index", raft.commit_index().value);
  append_group_field("durable_index", raft.durable_index().value);
  append_group_field("applied_index", raft.last_applied().value);
  append_group_field("applied_durable_index", log_stats.durable_applied_index.value);
  append_group_field("apply_lag", raft.commit_index() - raft.last_applied());
  append_group_field("compactable_index", raft.compactable_index().value);
  append_group_field("log_disk_bytes", log_stats.size_bytes);
  append_group_field("log_memory_bytes", raft.log().size_bytes());
  append_group_field("waiting_requests", replica.pending_request_count());
  append_group_field("lease", has_lease ? 1 : 0);
  const bool has_lease_time_left = has_lease && raft.lease_until_ms() > now_ms;
  append_group_field("lease_left_ms", has_lease_time_left ? raft.lease_until_ms() - now_ms : 0);
  if (!raft.is_leader()) return;
  for (const raft::PeerStatus& peer : raft.peers()) {
    append_field(out, prefix + "peer_" + std::to_string(peer.id.value),
                 "match_index=" + std::to_string(peer.match_index.value) +
                     ",lag=" + std::to_string(raft.log().last_index() - peer.match_index) +
                     ",needs_snapshot=" + (peer.needs_snapshot ? "1" : "0"));
  }
}

// Appends the INFO section "keyspace". It counts only shards with a replica on this node.
inline void append_keyspace_section(std::string& out, const NodeComponents& node) {
  std::map<std::uint32_t, DatabaseState> totals_by_database;
  for (const GroupId shard : node.local_member.routing().shards()) {
    if (!node.has_local_replica(shard)) continue;
    const Result<AppliedState> applied_state =
        detail::read_applied_state(node.storage.nonblocking_view(shard), kAppliedStateRowKey);
    if (!applied_state) return;
    applied_state->databases.for_each([&](std::uint32_t database, const DatabaseState&) {
      const DatabaseState database_state = database_state_of(*applied_state, database);
      totals_by_database[database].key_count += database_state.key_count;
      totals_by_database[database].expiring_key_count += database_state.expiring_key_count;
    });
  }
  for (const auto& [database, database_state] : totals_by_database) {
    if (database_state.key_count == 0) continue;
    append_field(out, "db" + std::to_string(database),
                 "keys=" + std::to_string(database_state.key_count) + ",expires=" +
                     std::to_string(database_state.expiring_key_count) + ",avg_ttl=0,subexpiry=0");
  }
}

inline std::uint64_t log_memory_bytes(const NodeComponents& node) {
  std::uint64_t size_bytes = 0;
  for (const auto& [group, replica] : node.groups.replicas()) {
    size_bytes += replica->raft().log().size_bytes();
  }
  return size_bytes;
}

// Appends the INFO lines that show how storage.memory_mb is used.
inline void append_memory_fields(std::string& out, const NodeComponents& node) {
  const StoreStats stats = node.storage.stats();
  append_field(out, "mem_row_cache", stats.row_cache_bytes);
  append_field(out, "mem_block_cache", stats.block_cache_bytes);
  append_field(out, "mem_write_buffers", stats.memtable_bytes);
  append_field(out, "mem_write_behind", stats.write_behind_bytes);
  append_field(out, "mem_raft_log", log_memory_bytes(node));
}

// Appends the lines about the disk to the INFO section "persistence".
inline void append_storage_fields(std::string& out, const StoreStats& stats, bool is_disk_low) {
  append_field(out, "store_size_bytes", stats.rocksdb_size_bytes);
  append_field(out, "store_live_bytes", stats.live_bytes);
  append_field(out, "store_dead_bytes", stats.dead_bytes);
  append_field(out, "store_skipped_rows", stats.skipped_dead_row_count);
  append_field(out, "store_free_disk_bytes", stats.free_disk_bytes);
  append_field(out, "store_disk_low", is_disk_low ? 1 : 0);
  append_field(out, "store_unsynced_age_ms", stats.oldest_unsynced_write_age_ms);
  append_field(out, "store_batches", stats.log_write_batch_count);
  append_field(out, "store_syncs", stats.wal_sync_count);
  append_field(out, "store_written_rows", stats.flushed_row_count);
  append_field(out, "store_row_cache_bytes", stats.row_cache_bytes);
  append_field(out, "store_log_cuts", stats.log_compaction_count);
  append_field(out, "store_snapshots_built", stats.built_snapshot_count);
  append_field(out, "store_snapshots_received", stats.received_snapshot_count);
  append_field(out, "store_snapshots_installed", stats.installed_snapshot_count);
  append_field(out, "store_last_snapshot_ms", stats.last_snapshot_build_duration_ms);
}

// Appends the INFO section "raft".
inline void append_raft_section(std::string& out, const NodeComponents& node) {
  const Membership& membership = node.local_member.membership();
  append_field(out, "raft_node_id", node.local_member.id().value);
  append_field(out, "raft_cluster_id", membership.cluster_id());
  append_field(out, "raft_cluster_version",
               cluster_version_to_string(membership.cluster_version()));
  append_field(out, "raft_shards", node.local_member.routing().shards().size());
  append_field(out, "raft_may_vote", node.local_member.may_vote_in_system_group() ? 1 : 0);
  append_field(out, "raft_wiped", membership.has_lost_own_data() ? 1 : 0);
  append_field(out, "raft_forwarded_waiting", node.request_forwarder.pending_request_count());
  const BatchingPolicy& batching_policy = node.groups.batching_policy();
  append_field(out, "raft_short_of_cpu", batching_policy.is_enabled() ? 1 : 0);
  append_field(out, "raft_delayed_batches", batching_policy.delayed_round_count());
  for (const auto& [group, replica] : node.groups.replicas()) {
    if (!node.has_local_replica(group)) continue;
    append_raft_group_fields(out, *replica, node.storage.log_stats(group), node.clock.now_ms());
    append_field(out, "raft_group_" + std::to_string(group.value) + "_confirmed_index",
                 node.divergence_detector.confirmed_index(group).value);
  }
  append_field(out, "applied_steps", node.groups.sum_over_shards(&Shard::total_work_in_lua_steps));
}

// Returns the Unix time of the cluster's last backup, or 0 if there was none.
inline std::uint64_t last_backup_unix_secs(const NodeComponents& node) {
  const auto& membership_record = node.local_member.membership().record();
  return membership_record ? membership_record->last_backup_at_ms / 1000 : 0;
}

[[nodiscard]] inline HistorySummary summarize_history(const NodeComponents& node) {
  HistorySummary summary;
  summary.may_be_clone = node.local_member.may_be_clone_of_single_node();
  for (const auto& [id, replica] : node.groups.replicas()) {
    summary.groups.push_back({id, replica->raft().is_leader() && replica->raft().is_current(),
                              replica->commit_position(), replica->history().starts()});
  }
  return summary;
}

inline void append_persistence_section(std::string& out, const NodeComponents& node) {
  const bool is_restoring_snapshot =
      std::ranges::any_of(node.groups.replicas(), [&](const auto& id_and_replica) {
        return node.hosts_group_needed_by_clients(id_and_replica.first) &&
               node.snapshot_exchange.has_incoming_snapshot(id_and_replica.first);
      });
  append_field(out, "loading", is_restoring_snapshot ? 1 : 0);
  append_field(out, "last_backup_time", last_backup_unix_secs(node));
  append_storage_fields(out, node.storage.stats(), node.storage.disk_low());
  append_field(out, "aof_enabled", 1);  // the Raft log counts as an append-only file
  append_field(out, "aof_last_write_status", node.storage.disk_low() ? "err" : "ok");
  if (is_restoring_snapshot) {  // the size of a snapshot is not known before its end
    out +=
        "loading_start_time:0\r\nloading_total_bytes:0\r\nloading_rdb_used_mem:0\r\n"
        "loading_loaded_bytes:0\r\nloading_loaded_perc:0.00\r\nloading_eta_seconds:1\r\n";
  }
}

// Returns the shard's key count, size and write rate. If this node has no replica of the shard,
// uses the values that another node has reported.
inline ShardUsage shard_usage(const NodeComponents& node, GroupId shard) {
  if (!node.has_local_replica(shard)) return node.local_member.placement().reported_usage(shard);
  const auto applied_state =
      detail::read_applied_state(node.storage.nonblocking_view(shard), kAppliedStateRowKey);
  return {applied_state ? applied_state->key_count : 0, node.storage.data_size_bytes(shard),
          node.groups[shard].applied_entries_per_sec()};
}

// Returns the status that the node sends to its peers.
inline NodeStatus node_status_of(const NodeComponents& node) {
  NodeStatus status;
  status.disk_low = node.storage.disk_low();
  status.version = kVersion;
  for (const auto& [id, replica] : node.groups.replicas()) {
    const raft::Raft& raft = replica->raft();
    const LogStats log_stats = node.storage.log_stats(id);
    GroupStatus& group_status = status.groups.emplace_back();
    group_status.group = id;
    group_status.role = raft.role();
    group_status.term = raft.current_term();
    group_status.leader = raft.leader();
    group_status.commit_index = raft.commit_index();
    group_status.applied_index = raft.last_applied();
    group_status.first_index = log_stats.first_index;
    group_status.last_index = raft.log().last_index();
    group_status.durable_index = raft.durable_index();
    group_status.log_size_bytes = log_stats.size_bytes;
    group_status.snapshot_index = node.snapshot_exchange.snapshot_index(id);
    group_status.has_lost_acked_entries = raft.has_forgotten();
    group_status.is_restoring_snapshot = node.snapshot_exchange.has_incoming_snapshot(id);
    node.groups.find(id)->fill_status(group_status);
    if (replica->is_partially_replicated() && raft.is_leader())
      group_status.usage = shard_usage(node, id);
  }
  node.local_member.placement().add_shard_state_to(status);
  return status;
}

// Returns whether a cluster-wide group has not yet finished turning the learner `member` into a
// voter. The groups follow the membership record one after the other. The SQL group counts only
// while it has a leader, because keys are served without it. A replica that is being replaced by a
// snapshot does not count, because its configuration is out of date.
inline bool awaits_vote(const NodeComponents& node, NodeId member) {
  return std::ranges::any_of(node.groups.replicas(), [&](const auto& id_and_replica) {
    const auto& [id, replica] = id_and_replica;
    if (replica->is_partially_replicated() || node.snapshot_exchange.has_incoming_snapshot(id) ||
        (replica->group_kind() == GroupKind::kSql && replica->raft().leader() == NodeId{}))
      return false;
    const raft::Configuration& configuration = replica->raft().committed_configuration();
    return configuration.has(member) &&
           !std::ranges::contains(
               configuration.is_joint() ? configuration.outgoing : configuration.voters, member);
  });
}

inline ClusterStatus cluster_status_of(const NodeComponents& node) {
  const ClusterMember& local_member = node.local_member;
  ClusterStatus status;
  if (!local_member.membership().record()) {
    status.unrecorded_self = {.info = {.id = local_member.id(), .addr = {}},
                              .status = node_status_of(node)};
    return status;
  }
  for (const auto& [member, member_info] : local_member.membership().record()->members) {
    MemberStatus& member_status = status.members.emplace_back();
    member_status.info = member_info;
    const bool is_draining = member_info.state == MemberState::kActive &&
                             local_member.placement().is_node_leaving(member);
    if (is_draining) member_status.info.state = MemberState::kLeaving;
    if (member_status.info.state == MemberState::kActive && awaits_vote(node, member))
      member_status.info.state = MemberState::kJoining;
    member_status.is_self = member == local_member.id();
    member_status.is_connected = member_status.is_self || local_member.is_connected(member);
    if (member_status.is_self) member_status.status = node_status_of(node);
    const PeerStatuses::StatusReport* report =
        local_member.peer_statuses().last_status_report(member);
    if (report == nullptr) continue;
    member_status.status = report->status;
    member_status.status_age_ms = node.clock.now_ms() - report->received_at_ms;
  }
  return status;
}

// Returns the members and the leaders of all shards, for clients.
inline Topology topology_of(const ClusterMember& local_member) {
  Topology topology;
  topology.self = local_member.id();
  topology.cluster_id = local_member.membership().cluster_id();
  for (const auto& [member, addr] : local_member.membership().member_addrs()) {
    ClusterNode node = local_member.membership().addresses_for_clients(member);
    if (const auto peer_address = split_host_port(addr)) node.peer_port = peer_address->port;
    node.has_failed = local_member.placement().has_failed(member);
    node.connected = local_member.is_connected(member) && !node.has_failed;
    topology.nodes.push_back(std::move(node));
  }
  local_member.placement().add_shard_state_to(topology);
  return topology;
}

// ---- Metrics ------------------------------------------------------------------------------------

inline GroupMetrics group_metrics(const NodeComponents& node, const Replica& replica) {
  const raft::Raft& raft = replica.raft();
  GroupMetrics metrics;
  metrics.id = replica.group();
  metrics.term = raft.current_term().value;
  metrics.is_leader = raft.is_leader() ? 1 : 0;
  metrics.has_leader = raft.leader() != NodeId{} ? 1 : 0;
  metrics.commit_index = raft.commit_index().value;
  metrics.applied_index = raft.last_applied().value;
  metrics.log_size_bytes = node.storage.log_stats(metrics.id).size_bytes;
  metrics.log_memory_bytes = raft.log().size_bytes();
  metrics.pending_proposal_count = replica.pending_proposal_count();
  metrics.failed_proposal_count = replica.failed_proposal_count();
  metrics.leader_change_count = replica.leader_change_count();
  if (const std::uint64_t now_ms = node.clock.now_ms(); raft.has_lease(now_ms)) {
    metrics.lease_left_ms = std::max(raft.lease_until_ms(), now_ms) - now_ms;
  }
  if (metrics.id != kSystemGroup) metrics.key_count = shard_usage(node, metrics.id).key_count;
  return metrics;
}

// Returns a text such as "no majority of group 1 answers; missing nodes: 2, 3", or an empty string
// if this node reaches a majority.
inline std::string why_no_majority(const ClusterMember& local_member, const Replica& replica) {
  const raft::Configuration& configuration = replica.raft().configuration();
  if (local_member.can_reach_majority(replica)) return {};
  std::string text = "no majority of group " + std::to_string(replica.group().value) + " answers";
  std::vector<NodeId> voters = configuration.voters;
  voters.insert(voters.end(), configuration.outgoing.begin(), configuration.outgoing.end());
  std::string_view separator = "; missing nodes: ";
  for (const NodeId voter : voters) {
    if (local_member.can_reach(voter)) continue;
    text.append(separator).append(std::to_string(voter.value));
    separator = ", ";
  }
  for (const NodeId voter : voters) {
    if (!local_member.can_reach(voter) || !local_member.has_lost_entries(voter, replica)) continue;
    text += "; node " + std::to_string(voter.value) + " has forgotten entries and must catch up";
  }
  return text;
}

inline std::string awaited_copies_text(const ClusterMember& local_member) {
  return "all nodes of the fork; missing: " +
         bootstrap_detail::format_initial_members(local_member.membership().awaited_copies());
}

inline std::string why_not_serving(const NodeComponents& node, const Replica& replica) {
  const std::string group_name = "group " + std::to_string(replica.group().value);
  if (replica.raft().has_halted()) return why_halted(replica);
  if (!node.local_member.membership().awaited_copies().empty())
    return "this node waits for " + awaited_copies_text(node.local_member);
  if (node.local_member.is_joining() || !node.local_member.routing().has_shard_map())
    return "this node is joining the cluster";
  if (node.snapshot_exchange.has_incoming_snapshot(replica.group())) {
    return "this node is restoring a snapshot of " + group_name;
  }
  if (replica.raft().has_forgotten()) {
    return "this node has forgotten entries of " + group_name + " and must catch up";
  }
  if (replica.raft().leader() == NodeId{}) return group_name + " has no leader";
  // Report a shard that can't commit. If the shard is on a subset of the nodes, only its leader
  // reports the problem. Its followers pass the readiness check, and so keep serving their other
  // shards.
  if (replica.group_kind() == GroupKind::kData &&
      node.groups[replica.group()].is_commit_stalled() &&
      (!replica.is_partially_replicated() || replica.raft().is_leader()) &&
      node.local_member.can_reach_majority(replica)) {
    return group_name + " can't commit its writes: check the disks of its nodes";
  }
  // A group can have a leader and still be unable to commit: members that have lost log entries
  // answer heartbeats, but do not count towards a commit. Check that the other members form a
  // majority.
  if (!replica.raft().members_that_forgot().empty())
    return why_no_majority(node.local_member, replica);
  return {};
}

// Returns why it is not yet safe to stop another node, or "" if it is safe. A restarted node fails
// its readiness check until it is safe, which makes a rolling update wait. With
// `must_reach_voters`, this node must also be connected to every voter that is up.
inline std::string why_unsafe_to_stop_a_peer(const NodeComponents& node, const Topology& topology,
                                             bool must_reach_voters) {
  const ClusterMember& local_member = node.local_member;
  const auto lacks_vote_in_group = [&](const auto& id_and_replica) {
    return !id_and_replica.second->is_partially_replicated() &&
           node.hosts_group_needed_by_clients(id_and_replica.first) &&
           !id_and_replica.second->raft().configuration().is_voter(local_member.id());
  };
  if (node.config.cluster.auto_promote &&
      (!local_member.may_vote_in_system_group() ||
       std::ranges::any_of(node.groups.replicas(), lacks_vote_in_group)))
    return "this node has no vote yet";
  const std::vector<NodeId> voters = local_member.membership().desired_configuration().voters;
  for (const NodeId voter : voters) {
    if (must_reach_voters && !local_member.can_reach(voter) &&
        local_member.placement().can_any_node_reach(voter))
      return "this node does not reach node " + std::to_string(voter.value) + " yet";
  }
  const std::size_t wanted_replica_count =
      std::min<std::size_t>(voters.size(), local_member.routing().shard_map().replication_factor);
  for (const ClusterShard& shard : topology.shards) {
    if (shard.is_partially_replicated && shard.has_leader &&
        shard.replicas.size() < wanted_replica_count)
      return "shard " + std::to_string(shard.id.value) + " is still being copied";
  }
  return {};
}

// Lists the members that this node can't reach, such as "node 2 at 127.0.0.1:7380, node 3 at ...".
inline std::string format_unreachable_members(const ClusterMember& local_member) {
  std::string text;
  for (const auto& [member, addr] : local_member.peer_dial_addrs()) {
    if (local_member.can_reach(member)) continue;
    text += (text.empty() ? "node " : ", node ") + std::to_string(member.value) + " at " + addr;
  }
  return text;
}

// Reports this node's state for INFO, metrics and status requests.
class LiveNodeStatusView final : public NodeStatusView {
 public:
  explicit LiveNodeStatusView(const NodeComponents& node) : components_(node) {}

  [[nodiscard]] const NodeComponents& components() const { return components_; }

  void for_each_group(const std::function<void(GroupId, const raft::Raft&)>& visit) const override {
    for (const auto& [id, replica] : components_.groups.replicas()) {
      if (components_.hosts_group_needed_by_clients(id)) visit(id, replica->raft());
    }
  }
  [[nodiscard]] const Clock& clock() const override { return components_.clock; }
  [[nodiscard]] Topology topology() const override { return topology_of(components_.local_member); }
  [[nodiscard]] ClusterStatus cluster_status() const override {
    return cluster_status_of(components_);
  }
  [[nodiscard]] ShardUsage shard_usage(GroupId group) const override {
    return node_info::shard_usage(components_, group);
  }
  [[nodiscard]] std::optional<std::size_t> caught_up_replica_count(GroupId group) const override {
    const std::optional<ReplicaProgress> progress = components_.groups[group].replica_progress();
    if (!progress) return std::nullopt;
    return progress->count_replicas_with(progress->acknowledged_index);
  }
  void append_info_section(std::string_view section, std::string& out) const override {
    if (section == "raft") return append_raft_section(out, components_);
    if (section == "clients")
      return append_field(out, "cluster_connections",
                          components_.local_member.connected_peer_count());
    if (section == "memory") return append_memory_fields(out, components_);
    if (section == "persistence") return append_persistence_section(out, components_);
    if (section == "keyspace") return append_keyspace_section(out, components_);
    if (section == "history") out += summarize_history(components_).to_text();
  }
  // Returns whether this node is the cluster's only member and has yet to elect itself in some
  // group. The SQL group is ignored.
  [[nodiscard]] bool is_awaiting_self_election() const override {
    return !components_.local_member.is_joining() &&
           components_.local_member.membership().member_addrs().size() <= 1 &&
           std::any_of(components_.groups.replicas().begin(), components_.groups.replicas().end(),
                       [](const auto& id_and_replica) {
                         return id_and_replica.second->group_kind() != GroupKind::kSql &&
                                id_and_replica.second->raft().leader() == NodeId{};
                       });
  }
  [[nodiscard]] bool is_cut_off() const override {
    const raft::Raft& raft = components_.local_member.raft();
    const std::uint64_t timeout_ms = 5 * raft.config().election_timeout_max_ms;
    return components_.disk_guard.paused_for_ms() > timeout_ms ||
           (raft.leader() == NodeId{} &&
            components_.clock.now_ms() > raft.leaderless_since_ms() + timeout_ms);
  }
  [[nodiscard]] NodeId leader(GroupId group) const override {
    return components_.local_member.placement().leader(group);
  }
  [[nodiscard]] std::uint64_t expired_key_count() const override {
    return components_.groups.sum_over_shards(&Shard::expired_key_count);
  }
  // Describes what this node waits for before it can serve clients. Returns "" if the node is
  // ready.
  [[nodiscard]] std::string startup_wait_reason() const override {
    const ClusterMember& local_member = components_.local_member;
    if (local_member.is_joining()) return local_member.joiner()->wait_reason();
    if (!local_member.membership().awaited_copies().empty())
      return awaited_copies_text(local_member);
    for (const auto& [id, replica] : components_.groups.replicas()) {
      if (replica->raft().has_halted()) return "the operator, because " + why_halted(*replica);
    }
    const auto lacks_leader = [&](const auto& id_and_replica) {
      return id_and_replica.second->group_kind() != GroupKind::kSql &&
             local_member.placement().leader(id_and_replica.first) == NodeId{};
    };
    if (std::ranges::any_of(components_.groups.replicas(), lacks_leader)) {
      const std::string unreachable_members = format_unreachable_members(local_member);
      const bool has_majority =
          local_member.can_reach_majority(*components_.groups.replicas().at(kSystemGroup));
      return has_majority || unreachable_members.empty()
                 ? "an election"
                 : "a majority; missing: " + unreachable_members;
    }
    const auto member_state = local_member.membership().member_state(local_member.id());
    const bool awaits_promotion =
        member_state
            ? *member_state == MemberState::kJoining && components_.config.cluster.auto_promote
            : components_.storage.identity().origin.has_join_address();
    const bool is_any_group_not_serving =
        std::ranges::any_of(components_.groups.replicas(), [&](const auto& id_and_replica) {
          return components_.hosts_group_needed_by_clients(id_and_replica.first) &&
                 !why_not_serving(components_, *id_and_replica.second).empty();
        });
    const std::string leader_name =
        "node " + std::to_string(components_.groups[kFirstDataGroup].raft().leader().value);
    if (is_any_group_not_serving || (awaits_promotion && !member_state))
      return "the data of " + leader_name + ", the leader";
    const bool is_being_promoted =
        member_state == MemberState::kActive && awaits_vote(components_, local_member.id());
    if (!awaits_promotion && !is_being_promoted) return "";
    return leader_name + ", the leader, to make this node a voter";
  }
  [[nodiscard]] NodeMetrics metrics() const override {
    NodeMetrics metrics;
    metrics.id = components_.local_member.id();
    const Topology topology = topology_of(components_.local_member);
    metrics.shard_count = topology.shards.size();
    metrics.shard_with_leader_count =
        static_cast<std::size_t>(std::ranges::count_if(topology.shards, &ClusterShard::has_leader));
    for (const auto& [id, replica] : components_.groups.replicas()) {
      if (replica->raft().has_halted()) {
        ++metrics.halted_group_count;
        if (!replica->is_partially_replicated()) metrics.not_serving_reason = why_halted(*replica);
      }
      if (!components_.hosts_group_needed_by_clients(id)) continue;
      metrics.groups.push_back(group_metrics(components_, *replica));
      // Ignore a leaderless shard while other shards have leaders. Otherwise a single shard could
      // make every node fail its readiness probe.
      const bool is_leaderless = replica->raft().leader() == NodeId{};
      if (replica->is_partially_replicated() && is_leaderless &&
          metrics.shard_with_leader_count > 0)
        continue;
      if (id != kSystemGroup) {
        const Shard& shard = components_.groups[id];
        metrics.apply_lag_ms = std::max(metrics.apply_lag_ms, shard.apply_lag_ms());
        metrics.unapplied_entry_count += shard.known_commit_index() - shard.raft().last_applied();
      }
      if (metrics.no_majority_reason.empty()) {
        metrics.no_majority_reason = why_no_majority(components_.local_member, *replica);
      }
      if (metrics.not_serving_reason.empty()) {
        metrics.not_serving_reason = why_not_serving(components_, *replica);
      }
    }
    metrics.disk_paused = components_.disk_guard.is_paused();
    if (metrics.disk_paused)
      metrics.not_serving_reason = "this node gets no writes until its disk has room";
    if (metrics.not_serving_reason.empty() && !has_passed_readiness_check_) {
      metrics.not_serving_reason = why_unsafe_to_stop_a_peer(
          components_, topology, components_.clock.now_ms() < must_reach_voters_until_ms_);
      has_passed_readiness_check_ = metrics.not_serving_reason.empty();
    }
    metrics.member_count = topology.nodes.size();
    metrics.move_status = topology.move_status;
    metrics.last_backup_unix_secs = last_backup_unix_secs(components_);
    for (const Shard* shard : components_.groups.shards())
      metrics.prepared_transaction_count +=
          shard->access_state().current()->prepared_transactions.size();
    metrics.reachable_member_count = static_cast<std::size_t>(std::ranges::count_if(
        topology.nodes,
        [&](const ClusterNode& member) { return components_.local_member.can_reach(member.id); }));
    metrics.expired_key_count = components_.groups.sum_over_shards(&Shard::expired_key_count);
    metrics.digest_mismatch_count = components_.divergence_detector.mismatch_count();
    metrics.store_stats = components_.storage.stats();
    metrics.disk_low = components_.storage.disk_low();
    metrics.round_trip_histograms = components_.round_trip_tracker.histograms_by_peer();
    return metrics;
  }
  [[nodiscard]] std::uint64_t storage_memory_bytes() const override {
    const StoreStats stats = components_.storage.stats();
    return stats.row_cache_bytes + stats.block_cache_bytes + stats.memtable_bytes +
           stats.write_behind_bytes + log_memory_bytes(components_);
  }

 private:
  const NodeComponents components_;
  // Until this time, the readiness check requires a connection to every voter that is up. Two
  // minutes is long enough for stale DNS records to expire.
  const std::uint64_t must_reach_voters_until_ms_ = components_.clock.now_ms() + 120'000;
  mutable bool has_passed_readiness_check_ = false;
};

}  // namespace seshat::node_info

#endif  // SESHAT_NODE_INFO_HPP
