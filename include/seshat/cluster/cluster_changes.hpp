// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/cluster_changes.hpp - membership changes: from a request to the configuration of
// every Raft group.
//
//   join, leave, promote (RPCs and SESHAT.* commands)
//        │ next_membership_record()
//        v
//   desired state: the membership record in the system group (membership.hpp)
//        │ reconcile_configuration(),         ^ next_membership_record():
//        │ on the leader of each group        │   a learner has caught up: kActive
//        v                                    │   a leaving node is in no group: kRemoved
//   actual state: the Raft configuration of each group
//
// All decisions depend on the record and on the actual configurations, not on earlier requests. So
// a new leader can continue a change that its predecessor began.
// Rules:   One change at a time in each group (raft.hpp ensures this). A data group changes only
//          after the system group has committed its own change. A leaving node first transfers its
//          leadership. A change that would leave no reachable majority is refused unless forced.
//          The last voter can't leave. In a cluster with many shards, the shard map determines
//          each shard's members (cluster/placement.hpp). A node leaves such a cluster only after
//          its replicas have moved away.
// Threads: the loop.
// Needs:   cluster/membership.hpp, cluster/replica.hpp. No I/O: RPCs go through OtherNodes.
#ifndef SESHAT_CLUSTER_CLUSTER_CHANGES_HPP
#define SESHAT_CLUSTER_CLUSTER_CHANGES_HPP

#include <algorithm>
#include <cstdint>
#include <deque>
#include <functional>
#include <iterator>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "seshat/base/timeouts.hpp"
#include "seshat/cluster/membership.hpp"
#include "seshat/cluster/placement.hpp"
#include "seshat/cluster/replica.hpp"
#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// Carries out administrative requests such as join, leave and promote, and reconfigures the Raft
// groups accordingly.
class ClusterChangeCoordinator {
 public:
  // The interface through which ClusterChangeCoordinator queries and calls other nodes.
  class OtherNodes {
   public:
    virtual ~OtherNodes() = default;
    [[nodiscard]] virtual bool is_connected(NodeId node) const = 0;
    // Returns the last status that `node` reported, or nullopt if there is no recent one.
    [[nodiscard]] virtual std::optional<NodeStatus> recent_status_of(NodeId node) const = 0;
    // Sends an RPC to `node`. `on_reply` gets the reply, or an error status if no reply arrives.
    virtual void call(NodeId node, CallRequest request,
                      std::function<void(CallReply)> on_reply) = 0;
  };
  using ReplyCallback = std::function<void(CallReply)>;

  struct Options {
    bool auto_promote = true;
    // How long a request may wait for its reply. The timeout does not cancel a change that the
    // cluster has already recorded.
    std::uint64_t reply_timeout_ms = timeouts::kClusterChangeMs;
  };

  // Manages the members of `replicas`. `placement` may be null if all groups are on all nodes.
  ClusterChangeCoordinator(Options options, Membership& membership,
                           const std::map<GroupId, Replica*>& replicas, const Clock& clock,
                           OtherNodes& other_nodes, Placement* placement = nullptr)
      : options_(options),
        membership_(membership),
        placement_(placement),
        clock_(clock),
        other_nodes_(other_nodes) {
    for (const auto& [id, replica] : replicas) add_replica(*replica);
  }
  // Registers this node's replica of a group.
  void add_replica(Replica& replica) {
    if (replica.group_kind() == GroupKind::kSql) sql_replica_ = &replica;
    if (sql_replica_ != &replica)
      (replica.is_partially_replicated() ? shard_replicas_
                                         : cluster_wide_replicas_)[replica.group()] = &replica;
  }

  // ---- requests
  // Handles an administrator's request to this node. Forwards the request to the leader if
  // necessary.
  void route_admin_request(const AdminRequest& request, ReplyCallback on_reply);
  // Handles a join or admin request from another node, without forwarding the request to the
  // leader.
  void handle_peer_request(const CallRequest& request, ReplyCallback on_reply);

  // ---- execution
  // Applies the membership record to the groups that this node leads. Also answers waiting
  // requests. Call it every tick.
  void tick();
  // Records that this node was removed from the cluster, and answers the waiting requests. Only a
  // peer can report the removal. A removed node receives no more log entries, so its own membership
  // record never shows the change.
  void on_self_removed() {
    was_self_removed_ = true;
    answer_pending_requests();
  }
  // Returns the membership record that the system group's leader should propose next, if any.
  [[nodiscard]] std::optional<ClusterMembership> next_membership_record(std::uint64_t time_ms);
  // Returns the shard map changes that operators have asked this leader to make.
  [[nodiscard]] Placement::OperatorOverrides placement_overrides() const {
    Placement::OperatorOverrides overrides;
    for (const auto& [shard, leader_and_epoch] : preferred_leader_requests_)
      overrides.requested_leaders[shard] = leader_and_epoch.first;
    for (const auto& [node, requested_change] : requested_member_states_) {
      if (requested_change.state == MemberState::kLeaving) overrides.leaving_nodes.push_back(node);
    }
    overrides.key_move_request = pending_key_move_request_;
    return overrides;
  }

 private:
  // How far a learner may lag behind the leader's commits and still count as caught up.
  static constexpr std::uint64_t kMaxLearnerLagMs = 2'000;
  // How often a leaving node is asked to transfer its leadership.
  static constexpr std::uint64_t kLeaderTransferRetryIntervalMs = 1'000;
  // The maximum number of leadership transfers that one request may start in each group.
  static constexpr int kMaxLeaderTransferAttempts = 3;

  // The stage of a request. A membership change is kRequested until it is in the membership record.
  // Then it is kRecorded, and any leader will complete it. A leadership transfer is kTransferring
  // until it succeeds (kDone) or fails (kGivenUp).
  enum class RequestStage : std::uint8_t { kRequested, kRecorded, kTransferring, kDone, kGivenUp };
  struct PendingRequest {
    NodeId target_node;
    std::uint64_t deadline_ms;
    std::function<RequestStage()> poll_stage;
    ReplyCallback reply_callback;
  };
  // A group's commit index at one point in time.
  struct CommitIndexSample {
    std::uint64_t at_ms;
    Index index;
  };
  // A requested change of a member's state, for example to kLeaving.
  struct RequestedMemberState {
    MemberState state;
    bool force = false;
  };
  // The state of a requested leadership transfer in one group.
  struct LeadershipTransfer {
    Term last_attempt_term;
    int attempt_count = 0;
    // The requested leader has led the group since the request.
    bool has_target_become_leader = false;
  };

  // Returns this node's replica of the system group, which stores the members and the shard map.
  [[nodiscard]] Replica& system_replica() const { return *cluster_wide_replicas_.at(kSystemGroup); }
  [[nodiscard]] bool leads_system_group() const { return system_replica().raft().is_leader(); }
  [[nodiscard]] CallReply not_leader_reply() const {
    const NodeId leader = system_replica().raft().leader();
    if (leader == NodeId{}) return {CallStatus::kNotReady, "the cluster has no leader now"};
    return {CallStatus::kNotLeader, "node " + std::to_string(leader.value) + " leads",
            membership_.peer_addr(leader), membership_.client_addr(leader)};
  }
  // A founder knows the first leader a moment before it learns the cluster's id.
  [[nodiscard]] static CallReply no_cluster_id_reply() {
    return {CallStatus::kNotReady, "a node has not learnt the cluster's id yet"};
  }
  [[nodiscard]] CallRequest make_admin_rpc(const AdminRequest& request) const {
    return {membership_.self().node_id, membership_.cluster_id(), {}, request};
  }
  // Returns whether a leave or promote request has already taken effect, as when a client retries.
  [[nodiscard]] bool has_taken_effect(const AdminRequest& request) const {
    const auto state = membership_.member_state(request.node);
    if (request.action == AdminAction::kLeave) return state == MemberState::kRemoved;
    return state == MemberState::kActive && is_cluster_wide_voter(request.node);
  }
  // Queues a request about `target_node`. Every tick gets the request's stage from `poll_stage`.
  // `on_reply` is called when the request has succeeded, failed or timed out.
  void add_pending_request(NodeId target_node, std::function<RequestStage()> poll_stage,
                           ReplyCallback on_reply) {
    pending_requests_.push_back({target_node, clock_.now_ms() + options_.reply_timeout_ms,
                                 std::move(poll_stage), std::move(on_reply)});
  }
  // Drops the requested changes for `node` that are not recorded yet. Otherwise they could take
  // effect long after their request has timed out.
  void drop_requested_changes_for(NodeId node) {
    pending_joins_.erase(node);
    requested_member_states_.erase(node);
  }

  void handle_join_request(const JoinRequest& request, ReplyCallback on_reply);
  // Executes an admin request, or refuses it if this node does not lead the system group.
  void handle_admin_request(const AdminRequest& request, ReplyCallback on_reply);
  [[nodiscard]] std::optional<std::string> why_cannot_leave(NodeId node, bool force) const {
    const std::string node_name = "node " + std::to_string(node.value);
    const auto state = membership_.member_state(node);
    if (!state) return node_name + " is not a member";
    std::vector<NodeId> voters = voters_after_pending_changes();
    if (std::erase(voters, node) == 0) return std::nullopt;
    if (voters.empty()) return node_name + " is the last voter and can't be removed";
    return force ? std::nullopt : why_no_reachable_majority(voters);
  }
  [[nodiscard]] std::optional<std::string> why_cannot_promote(NodeId node, bool force) const;
  [[nodiscard]] std::optional<std::string> why_cannot_lead(NodeId node) const {
    const std::string node_name = "node " + std::to_string(node.value);
    const auto state = membership_.member_state(node);
    if (!state) return node_name + " is not a member";
    if (state != MemberState::kActive) return node_name + " is not a voter, so it can't lead";
    if (node == membership_.self().node_id || other_nodes_.is_connected(node)) return std::nullopt;
    return node_name + " can't be reached from node " +
           std::to_string(membership_.self().node_id.value);
  }
  // Returns the voters as they will be after all requested changes. Checking only the current
  // voters would let the last two voters leave at the same time.
  [[nodiscard]] std::vector<NodeId> voters_after_pending_changes() const {
    std::vector<NodeId> voters = membership_.desired_configuration().voters;
    for (const auto& [node, requested_change] : requested_member_states_) {
      std::erase(voters, node);
      if (requested_change.state == MemberState::kActive) voters.push_back(node);
    }
    return voters;
  }
  // Returns an error text if no majority of `voters` is reachable, otherwise nullopt.
  [[nodiscard]] std::optional<std::string> why_no_reachable_majority(
      const std::vector<NodeId>& voters) const {
    const auto reachable_count = std::count_if(voters.begin(), voters.end(), [&](NodeId voter) {
      return voter == membership_.self().node_id || other_nodes_.is_connected(voter);
    });
    const std::size_t majority_size = raft::majority_of(voters.size());
    if (static_cast<std::size_t>(reachable_count) >= majority_size) return std::nullopt;
    return "of the " + std::to_string(voters.size()) + " voters after it only " +
           std::to_string(reachable_count) + " can be reached, too few for a majority (" +
           std::to_string(majority_size) + " are needed): start other nodes first, or use FORCE";
  }
  void handle_key_move_request(const AdminRequest& request, ReplyCallback on_reply);
  // Handles a request to record `backup_time_ms` as the time of the cluster's last backup.
  void handle_record_backup_request(std::uint64_t backup_time_ms, ReplyCallback on_reply);
  void handle_prefer_leader_request(const AdminRequest& request, ReplyCallback on_reply);
  // Makes `request.node` the leader of the cluster-wide groups that this node leads. If
  // `includes_all_groups` is set, also asks the leaders of the other cluster-wide groups to
  // transfer their leadership.
  void transfer_leadership(const AdminRequest& request, bool includes_all_groups,
                           ReplyCallback on_reply);
  // Advances the transfer of one group's leadership to `target_node`. If another node leads the
  // group, that node is asked to transfer only if `includes_all_groups` is set.
  [[nodiscard]] RequestStage advance_leadership_transfer(Replica& replica, NodeId target_node,
                                                         bool includes_all_groups,
                                                         LeadershipTransfer& transfer);
  // Asks `leader` to transfer leadership to `target_node`, and ignores the reply.
  void send_leadership_transfer_request(NodeId leader, NodeId target_node) {
    other_nodes_.call(leader, make_admin_rpc({AdminAction::kTransferLeader, target_node}),
                      [](const CallReply&) {});
  }

  // Changes the group's Raft configuration to match the membership record or the shard map.
  void reconcile_configuration(GroupId group, Replica& replica);
  // Returns whether this node has heard from the system group's leader since winning the election
  // in `group`. If not, this node's membership record may be stale.
  [[nodiscard]] bool has_heard_from_system_leader(GroupId group, const raft::Raft& raft) {
    const raft::Raft& system_raft = system_replica().raft();
    if (system_raft.is_leader()) return true;
    SystemHeartbeatBaseline& baseline = system_heartbeat_baselines_[group];
    if (baseline.group_term != raft.current_term()) {
      baseline = {raft.current_term(), system_raft.current_term(), system_raft.round_received()};
    }
    return system_raft.current_term() > baseline.system_term ||
           system_raft.round_received() > baseline.heartbeat_round;
  }
  // Transfers leadership to the most up-to-date voter that is not leaving the cluster.
  void transfer_leadership_away(Replica& replica) {
    if (replica.has_leader_transfer_hooks()) return replica.request_leadership_transfer({});
    const std::vector<raft::PeerStatus> peers = replica.raft().peers();
    const raft::PeerStatus* most_up_to_date_peer = nullptr;
    for (const raft::PeerStatus& peer : peers) {
      const bool is_active_member = membership_.member_state(peer.id) == MemberState::kActive;
      if (!is_active_member || !peer.reachable || !replica.raft().configuration().is_voter(peer.id))
        continue;
      if (most_up_to_date_peer == nullptr || peer.match_index > most_up_to_date_peer->match_index)
        most_up_to_date_peer = &peer;
    }
    if (most_up_to_date_peer != nullptr)
      replica.request_leadership_transfer(most_up_to_date_peer->id);
  }
  // Asks each leader that is leaving the cluster to transfer its leadership. That leader may not
  // know that it is leaving, because it may already have been removed from the system group. It
  // would then lead its other Raft groups forever.
  void ask_leaving_leaders_to_transfer() {
    const std::uint64_t now_ms = clock_.now_ms();
    if (now_ms < next_leader_transfer_at_ms_) return;
    next_leader_transfer_at_ms_ = now_ms + kLeaderTransferRetryIntervalMs;
    for (const auto& [id, replica] : cluster_wide_replicas_) {
      const raft::Raft& raft = replica->raft();
      const bool is_leaving = membership_.member_state(raft.leader()) == MemberState::kLeaving;
      if (raft.is_leader() || !(is_leaving || blocks_own_removal(raft))) continue;
      std::vector<NodeId> successors = raft.configuration().voters;
      std::erase_if(successors, [&](NodeId voter) {
        return voter == raft.leader() || membership_.member_state(voter) != MemberState::kActive;
      });
      if (successors.empty()) continue;
      // Try them in turn, because some may lack entries that this leader can't send.
      send_leadership_transfer_request(
          raft.leader(), successors[now_ms / kLeaderTransferRetryIntervalMs % successors.size()]);
    }
  }
  // Returns whether the group's leader is due to leave, but its entries do not reach this node.
  // would_any_voter_remain_without() needs them.
  [[nodiscard]] bool blocks_own_removal(const raft::Raft& raft) const {
    const auto request = requested_member_states_.find(raft.leader());
    return request != requested_member_states_.end() &&
           request->second.state == MemberState::kLeaving && is_drained(raft.leader()) &&
           !raft.is_current();
  }
  // Returns whether the system group's Raft configuration is committed and agrees with the
  // membership record.
  [[nodiscard]] bool is_system_group_config_current() const {
    const raft::Raft& raft = system_replica().raft();
    return raft.configuration_index() <= raft.commit_index() &&
           raft.configuration() == membership_.desired_configuration();
  }
  // Returns whether `node` has applied each group's log up to the index from `required_index_of`.
  template <class RequiredIndexOf>
  [[nodiscard]] bool has_applied_up_to(NodeId node, RequiredIndexOf required_index_of) const;
  // Returns whether `node` is a member of every cluster-wide group and has applied their current
  // configurations. Until then, `node` must not become a voter. The reason is that node ids can be
  // reused: an old configuration in the log may list this id as the only voter. While replaying
  // that configuration, `node` would elect itself.
  [[nodiscard]] bool has_applied_latest_raft_configs(NodeId node) const {
    return has_applied_up_to(node, [node](GroupId, const raft::Raft& raft) -> std::optional<Index> {
      if (!raft.configuration().has(node)) return std::nullopt;
      return raft.configuration_index();
    });
  }
  // Returns whether `node` has applied the current configurations and lags by at most
  // kMaxLearnerLagMs.
  [[nodiscard]] bool has_caught_up(NodeId node) const {
    return has_applied_latest_raft_configs(node) &&
           has_applied_up_to(
               node, [this](GroupId group, const raft::Raft&) -> std::optional<Index> {
                 const auto samples = commit_index_samples_.find(group);
                 if (samples == commit_index_samples_.end() || samples->second.empty())
                   return std::nullopt;
                 return samples->second.front().index;
               });
  }
  // Returns whether `node` is a voter in all groups of `cluster_wide_replicas_`. Returns false
  // while any of these groups is changing its members.
  [[nodiscard]] bool is_cluster_wide_voter(NodeId node) const {
    return std::all_of(cluster_wide_replicas_.begin(), cluster_wide_replicas_.end(),
                       [&](const auto& group) {
                         const raft::Raft& raft = group.second->raft();
                         const std::vector<NodeId>& voters = raft.configuration().voters;
                         return raft.is_current() && !raft.configuration().is_joint() &&
                                raft.configuration_index() <= raft.commit_index() &&
                                std::find(voters.begin(), voters.end(), node) != voters.end();
                       });
  }
  // Returns whether every cluster-wide group would still have a voter without `node`. If not,
  // `node` must not begin to leave. As a group's only voter it is also the leader, and a leaving
  // leader makes no membership changes. So no other voter could ever be added.
  [[nodiscard]] bool would_any_voter_remain_without(NodeId node) const {
    const std::vector<NodeId> voters = membership_.desired_configuration().voters;
    return std::all_of(voters.begin(), voters.end(), [&](NodeId voter) { return voter != node; }) ||
           std::any_of(voters.begin(), voters.end(),
                       [&](NodeId voter) { return voter != node && is_cluster_wide_voter(voter); });
  }
  // Returns whether the other voters could elect a leader if `node` left now. A majority of them
  // must already have the membership record, because a node may be unable to vote without it
  // (Membership::may_vote).
  [[nodiscard]] bool can_elect_leader_without(NodeId node) const {
    std::vector<NodeId> voters = membership_.desired_configuration().voters;
    if (std::erase(voters, node) == 0) return true;  // a learner has no vote
    const auto may_vote = [this](NodeId voter) {
      return voter == membership_.self().node_id ||
             has_applied_up_to(voter,
                               [](GroupId group, const raft::Raft& raft) -> std::optional<Index> {
                                 return group == kSystemGroup ? raft.commit_index() : Index{};
                               });
    };
    const auto eligible_voter_count = std::count_if(voters.begin(), voters.end(), may_vote);
    return static_cast<std::size_t>(eligible_voter_count) >= raft::majority_of(voters.size());
  }
  // Returns whether each Raft group in `cluster_wide_replicas_` has committed a configuration
  // without `node`.
  [[nodiscard]] bool has_left_cluster_wide_groups(NodeId node) const {
    return std::all_of(
        cluster_wide_replicas_.begin(), cluster_wide_replicas_.end(), [&](const auto& group) {
          const raft::Raft& raft = group.second->raft();
          return raft.is_current() && raft.configuration_index() <= raft.commit_index() &&
                 !raft.configuration().has(node);
        });
  }
  // Returns whether `node` was asked to leave, and waits for its shard replicas to move away.
  [[nodiscard]] bool is_draining(NodeId node) const {
    return placement_ != nullptr && placement_->is_node_leaving(node);
  }
  // Returns whether all shard replicas have moved off `node`. Always true if `node` is not a voter
  // of the cluster.
  [[nodiscard]] bool is_drained(NodeId node) const {
    if (shard_replicas_.empty() || membership_.member_state(node) != MemberState::kActive)
      return true;
    return is_draining(node) && placement_->shards_on_node(node).empty();
  }
  [[nodiscard]] std::string describe_unfinished_change(NodeId node) const {
    if (!is_draining(node)) return "the change is still in progress";
    std::string shard_list;
    for (const GroupId id : placement_->shards_on_node(node))
      shard_list += " " + std::to_string(id.value);
    return "its replicas are being moved away, which waits for shards" + shard_list +
           " (other nodes need room for them; if most of their nodes are lost, see seshat recover "
           "--help)";
  }
  // Adds each group's commit index to `commit_index_samples_`, once per tick. Keeps the samples of
  // the last kMaxLearnerLagMs, plus one older sample.
  void sample_commit_indexes() {
    const std::uint64_t now_ms = clock_.now_ms();
    for (const auto& [id, replica] : cluster_wide_replicas_) {
      std::deque<CommitIndexSample>& samples = commit_index_samples_[id];
      samples.push_back({now_ms, replica->raft().commit_index()});
      while (samples.size() > 1 && samples[1].at_ms + kMaxLearnerLagMs <= now_ms)
        samples.pop_front();
    }
  }
  // Replies to the pending requests that have completed, failed or timed out.
  void answer_pending_requests();

  Options options_;
  Membership& membership_;
  std::map<GroupId, Replica*> cluster_wide_replicas_;  // groups that are on every node
  // Shards, which may be on only some of the nodes.
  std::map<GroupId, Replica*> shard_replicas_;
  // The SQL group's replica, or null. The replica is added to `cluster_wide_replicas_` once the
  // group has voters.
  Replica* sql_replica_ = nullptr;
  Placement* placement_;
  // The system group's term and heartbeat round, saved after this node wins an election in another
  // Raft group. has_heard_from_system_leader() checks whether they have advanced since.
  struct SystemHeartbeatBaseline {
    Term group_term;
    Term system_term;
    std::uint64_t heartbeat_round = 0;  // the last heartbeat round received in the system group
  };
  std::map<GroupId, SystemHeartbeatBaseline> system_heartbeat_baselines_;
  const Clock& clock_;
  OtherNodes& other_nodes_;

  // Requested changes that this leader has not yet stored in the membership record or the shard
  // map.
  std::map<NodeId, Hello> pending_joins_;
  std::map<NodeId, RequestedMemberState> requested_member_states_;
  // For each shard: the requested leader, and the shard map's epoch at the time of the request.
  std::map<GroupId, std::pair<NodeId, std::uint64_t>> preferred_leader_requests_;
  // The pending request about moving keys between shards, if any.
  std::optional<AdminRequest> pending_key_move_request_;
  // A backup time that is not stored in the membership record yet.
  std::optional<std::uint64_t> pending_backup_time_ms_;
  std::deque<PendingRequest> pending_requests_;
  bool was_self_removed_ = false;
  std::uint64_t next_leader_transfer_at_ms_ = 0;
  // The recent commit indexes of each group, oldest first. They show whether a node has caught up.
  std::map<GroupId, std::deque<CommitIndexSample>> commit_index_samples_;
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Requests -----------------------------------------------------------------------------------

inline void ClusterChangeCoordinator::route_admin_request(const AdminRequest& request,
                                                          ReplyCallback on_reply) {
  const NodeId leader = system_replica().raft().leader();
  if (membership_.cluster_id().empty())
    return on_reply(leader == NodeId{} ? not_leader_reply() : no_cluster_id_reply());
  if (request.action == AdminAction::kTransferLeader)
    return transfer_leadership(request, true, std::move(on_reply));
  if (leads_system_group() || leader == NodeId{})
    return handle_admin_request(request, std::move(on_reply));
  other_nodes_.call(leader, make_admin_rpc(request), std::move(on_reply));
}

inline void ClusterChangeCoordinator::handle_peer_request(const CallRequest& request,
                                                          ReplyCallback on_reply) {
  if (request.join) return handle_join_request(*request.join, std::move(on_reply));
  const std::string& cluster_id = membership_.cluster_id();
  if (request.admin && (cluster_id.empty() || request.cluster_id.empty()))
    return on_reply(no_cluster_id_reply());
  // A request without an action only asks whether both nodes belong to the same cluster (see
  // ClusterMember::check_join_addr()). Until this node has a cluster id, it can't tell, and so
  // reports no mismatch.
  if (!cluster_id.empty() && request.cluster_id != cluster_id)
    return on_reply({CallStatus::kWrongCluster, "the request came from another cluster"});
  if (!request.admin)
    return on_reply({.status = CallStatus::kRefused,
                     .reason = "the request contains no action",
                     .hello = membership_.self()});
  if (membership_.member_state(request.from).value_or(MemberState::kRemoved) ==
      MemberState::kRemoved) {
    return on_reply({CallStatus::kRefused, "the request did not come from a member"});
  }
  if (request.admin->action == AdminAction::kTransferLeader) {
    return transfer_leadership(*request.admin, false, std::move(on_reply));
  }
  handle_admin_request(*request.admin, std::move(on_reply));
}

inline void ClusterChangeCoordinator::handle_join_request(const JoinRequest& request,
                                                          ReplyCallback on_reply) {
  if (!leads_system_group()) return on_reply(not_leader_reply());
  const Hello& hello = request.hello;
  CallReply reply = membership_.make_join_reply(hello);
  if (reply.status != CallStatus::kAccepted) return on_reply(std::move(reply));
  const bool is_already_member = !membership_.membership_with_new_member(hello, 0).has_value();
  if (is_already_member) return on_reply(std::move(reply));
  pending_joins_[hello.node_id] = hello;
  add_pending_request(
      hello.node_id,
      [this, hello] {
        return membership_.membership_with_new_member(hello, 0) ? RequestStage::kRequested
                                                                : RequestStage::kDone;
      },
      // Check the join again before replying: another node with this id may have joined first.
      [this, hello, on_reply = std::move(on_reply)](CallReply final_reply) {
        const bool is_join_recorded = final_reply.status == CallStatus::kAccepted;
        if (!is_join_recorded)
          final_reply.status = CallStatus::kNotReady;  // makes the joining node retry
        on_reply(is_join_recorded ? membership_.make_join_reply(hello) : std::move(final_reply));
      });
}

inline void ClusterChangeCoordinator::handle_admin_request(const AdminRequest& request,
                                                           ReplyCallback on_reply) {
  const NodeId node = request.node;
  if (!leads_system_group()) return on_reply(not_leader_reply());
  if (request.action == AdminAction::kPreferLeader)
    return handle_prefer_leader_request(request, std::move(on_reply));
  if (request.action >= AdminAction::kReshard && request.action <= AdminAction::kCancelMoves)
    return handle_key_move_request(request, std::move(on_reply));
  if (request.action == AdminAction::kRecordBackup)
    return handle_record_backup_request(request.backup_taken_at_ms, std::move(on_reply));
  const bool is_leave = request.action == AdminAction::kLeave;
  if (!is_leave && request.action != AdminAction::kPromote) {
    return on_reply({CallStatus::kRefused, "this action can't be sent to another node"});
  }
  if (!is_leave && is_draining(node)) {
    return on_reply({CallStatus::kRefused, "it is leaving, and can join again when it has left"});
  }
  if (has_taken_effect(request)) {
    return on_reply(
        {CallStatus::kAccepted, is_leave ? "it was already removed" : "it is already a voter"});
  }
  const auto refusal_reason =
      is_leave ? why_cannot_leave(node, request.force) : why_cannot_promote(node, request.force);
  if (refusal_reason) return on_reply({CallStatus::kRefused, *refusal_reason});
  const MemberState wanted_state = is_leave ? MemberState::kLeaving : MemberState::kActive;
  RequestedMemberState& requested_change =
      requested_member_states_.try_emplace(node, RequestedMemberState{wanted_state}).first->second;
  if (requested_change.state != wanted_state) {
    return on_reply({CallStatus::kNotReady, std::string("it was asked to ") +
                                                (is_leave ? "become a voter" : "leave") +
                                                ", and that is not complete yet: try again"});
  }
  requested_change.force = requested_change.force || request.force;
  const auto poll_stage = [this, node, wanted_state] {
    const auto state = membership_.member_state(node);
    const bool was_this_node_removed = was_self_removed_ && node == membership_.self().node_id;
    if (was_this_node_removed || state == MemberState::kRemoved) return RequestStage::kDone;
    if (wanted_state == MemberState::kLeaving && is_draining(node)) return RequestStage::kRecorded;
    if (state != wanted_state) return RequestStage::kRequested;
    return wanted_state == MemberState::kActive && is_cluster_wide_voter(node)
               ? RequestStage::kDone
               : RequestStage::kRecorded;
  };
  add_pending_request(node, poll_stage, std::move(on_reply));
}

inline std::optional<std::string> ClusterChangeCoordinator::why_cannot_promote(NodeId node,
                                                                               bool force) const {
  const std::string node_name = "node " + std::to_string(node.value);
  const auto state = membership_.member_state(node);
  if (state == MemberState::kActive)
    return std::nullopt;  // the promotion is recorded, but not yet complete in every group
  if (state != MemberState::kJoining) return node_name + " is not a learner: it must join first";
  if (force) return std::nullopt;
  if (!has_caught_up(node)) {
    return node_name + " has not caught up yet: wait (seshat status shows its lag), or use FORCE";
  }
  std::vector<NodeId> voters = voters_after_pending_changes();
  std::erase(voters, node);
  voters.push_back(node);
  return why_no_reachable_majority(voters);
}

inline void ClusterChangeCoordinator::handle_record_backup_request(std::uint64_t backup_time_ms,
                                                                   ReplyCallback on_reply) {
  pending_backup_time_ms_ = backup_time_ms;
  add_pending_request(
      {},
      [this] {
        return pending_backup_time_ms_ || !leads_system_group() ? RequestStage::kRequested
                                                                : RequestStage::kDone;
      },
      std::move(on_reply));
}

// Handles a request to reshard, move keys or cancel moves. Answers once the plan is recorded.
inline void ClusterChangeCoordinator::handle_key_move_request(const AdminRequest& request,
                                                              ReplyCallback on_reply) {
  if (placement_ == nullptr || !placement_->shard_map() || !system_replica().raft().is_current() ||
      pending_key_move_request_) {
    return on_reply({CallStatus::kNotReady, "the leader is not ready for this request"});
  }
  pending_key_move_request_ = request;
  const auto make_reply_if_ready = [this] {
    return move_plans::reply_for_move_request(*placement_->shard_map(), *pending_key_move_request_);
  };
  add_pending_request(
      {},
      [make_reply_if_ready] {
        return make_reply_if_ready() ? RequestStage::kDone : RequestStage::kRequested;
      },
      [this, make_reply_if_ready, on_reply = std::move(on_reply)](const CallReply& fallback_reply) {
        const CallReply reply = make_reply_if_ready().value_or(fallback_reply);
        pending_key_move_request_.reset();
        on_reply(reply);
      });
}

// Records a new preferred leader for a shard, and answers once that node leads. The current leader
// transfers leadership when it sees the preference (cluster/preferred_leaders.hpp).
inline void ClusterChangeCoordinator::handle_prefer_leader_request(const AdminRequest& request,
                                                                   ReplyCallback on_reply) {
  const NodeId node = request.node;
  const GroupId shard = request.shard;
  if (shard == kFirstDataGroup && !shard_replicas_.empty())
    return on_reply({CallStatus::kRefused, "shard 1 is on all nodes: leave out --shard"});
  if (!shard_replicas_.contains(shard) ||
      (placement_->shard_map() && !key_owning_groups(*placement_->shard_map()).contains(shard))) {
    return on_reply({CallStatus::kRefused,
                     shard_replicas_.empty() ? "this cluster has one shard, so do not name it"
                                             : "there is no shard " + std::to_string(shard.value) +
                                                   "; seshat shards lists them"});
  }
  if (!placement_->shard_map()) {
    return on_reply({CallStatus::kNotReady, "the cluster is still being created"});
  }
  if (const auto refusal_reason = why_cannot_lead(node))
    return on_reply({CallStatus::kRefused, *refusal_reason});
  if (std::ranges::count(placement_->shard_map_entry(shard)->replicas, node) == 0) {
    return on_reply({CallStatus::kRefused, "node " + std::to_string(node.value) +
                                               " has no replica of this shard; see seshat shards"});
  }
  if (placement_->leader(shard) == NodeId{}) {
    return on_reply({CallStatus::kNotReady, "this shard has no leader now; see seshat shards"});
  }
  if (!placement_->has_disk_space(node)) {
    return on_reply(
        {CallStatus::kRefused, "node " + std::to_string(node.value) +
                                   " has less than limits.min_free_disk_mb of disk space"});
  }
  if (placement_->choose_leader_by_priority(*shard_replicas_.at(shard), node) != node)
    return on_reply({CallStatus::kRefused, "another replica has a higher node.leader_priority"});
  preferred_leader_requests_[shard] = {node, placement_->shard_map()->epoch};
  const auto poll_stage = [this, node, shard] {
    if (placement_->shard_map_entry(shard)->preferred_leader != node)
      return RequestStage::kRequested;
    return placement_->leader(shard) == node ? RequestStage::kDone : RequestStage::kTransferring;
  };
  add_pending_request(node, poll_stage, std::move(on_reply));
}

// Transfers the leadership of the groups in `cluster_wide_replicas_` to `request.node`. Asks each
// group's leader once per term, and waits for groups without a leader. If `includes_all_groups` is
// false, only the groups that this node leads are transferred.
//
// Once the target node has led a group, the request does not transfer that group again. The request
// also gives up after kMaxLeaderTransferAttempts attempts in one group. Without these rules, two
// requests with different targets would move the leadership back and forth.
inline void ClusterChangeCoordinator::transfer_leadership(const AdminRequest& request,
                                                          bool includes_all_groups,
                                                          ReplyCallback on_reply) {
  const NodeId target_node = request.node;
  if (!membership_.record()) {
    return on_reply({CallStatus::kNotReady, "the cluster is still being created"});
  }
  if (const auto refusal_reason = why_cannot_lead(target_node))
    return on_reply({CallStatus::kRefused, *refusal_reason});
  if (includes_all_groups && sql_replica_ != nullptr &&
      !sql_replica_->can_become_leader(target_node)) {
    return on_reply({CallStatus::kNotReady,
                     "node " + std::to_string(target_node.value) +
                         " has no current copy of the SQL database; see seshat sql status"});
  }
  const auto transfers_by_group = std::make_shared<std::map<GroupId, LeadershipTransfer>>();
  const auto poll_stage = [this, target_node, includes_all_groups, transfers_by_group] {
    bool is_done = true;
    for (const auto& [id, replica] : cluster_wide_replicas_) {
      const RequestStage group_stage = advance_leadership_transfer(
          *replica, target_node, includes_all_groups, (*transfers_by_group)[id]);
      if (group_stage == RequestStage::kGivenUp) return group_stage;
      is_done = is_done && group_stage == RequestStage::kDone;
    }
    return is_done ? RequestStage::kDone : RequestStage::kTransferring;
  };
  poll_stage();
  add_pending_request(
      target_node, poll_stage, [this, on_reply = std::move(on_reply)](CallReply reply) {
        if (reply.status == CallStatus::kAccepted && !shard_replicas_.empty() &&
            !(placement_->shard_map() &&
              key_owning_groups(*placement_->shard_map()).contains(kFirstDataGroup))) {
          reply.reason =
              "the node now leads groups 0 and 1, which have no keys; for a shard, add --shard";
        }
        on_reply(std::move(reply));
      });
}

inline ClusterChangeCoordinator::RequestStage ClusterChangeCoordinator::advance_leadership_transfer(
    Replica& replica, NodeId target_node, bool includes_all_groups, LeadershipTransfer& transfer) {
  const raft::Raft& raft = replica.raft();
  const bool is_this_node_leader = raft.is_leader();
  transfer.has_target_become_leader =
      transfer.has_target_become_leader || raft.leader() == target_node;
  if (transfer.has_target_become_leader || (!is_this_node_leader && !includes_all_groups))
    return RequestStage::kDone;
  if (raft.leader() == NodeId{} || replica.is_transferring_leadership())
    return RequestStage::kTransferring;
  if (transfer.last_attempt_term == raft.current_term()) {
    // If this node still leads, the transfer has timed out.
    return is_this_node_leader ? RequestStage::kGivenUp : RequestStage::kTransferring;
  }
  transfer.last_attempt_term = raft.current_term();
  if (++transfer.attempt_count > kMaxLeaderTransferAttempts) return RequestStage::kGivenUp;
  if (is_this_node_leader) {
    replica.request_leadership_transfer(target_node);
  } else {
    send_leadership_transfer_request(raft.leader(), target_node);
  }
  return RequestStage::kTransferring;
}

// ---- Execution ----------------------------------------------------------------------------------

inline void ClusterChangeCoordinator::tick() {
  if (sql_replica_ != nullptr && !sql_replica_->raft().configuration().voters.empty())
    cluster_wide_replicas_[sql_replica_->group()] = sql_replica_;
  sample_commit_indexes();
  for (const auto& [id, replica] : cluster_wide_replicas_) {
    if (replica->raft().is_leader()) reconcile_configuration(id, *replica);
  }
  for (const auto& [id, replica] : shard_replicas_) {
    if (replica->raft().is_leader()) reconcile_configuration(id, *replica);
  }
  if (leads_system_group()) ask_leaving_leaders_to_transfer();
  if (leads_system_group() && placement_ != nullptr && placement_->shard_map()) {
    // Resume the node removals that an earlier leader began.
    for (const NodeId node : placement_->shard_map()->leaving_nodes) {
      if (membership_.member_state(node) != MemberState::kActive) continue;
      requested_member_states_.try_emplace(node, RequestedMemberState{MemberState::kLeaving});
    }
  }
  answer_pending_requests();
}

inline std::optional<ClusterMembership> ClusterChangeCoordinator::next_membership_record(
    std::uint64_t time_ms) {
  if (!membership_.record()) return std::nullopt;
  if (pending_backup_time_ms_ == membership_.record()->last_backup_at_ms)
    pending_backup_time_ms_.reset();
  if (pending_backup_time_ms_) {
    ClusterMembership next_record = *membership_.record();
    next_record.last_backup_at_ms = *pending_backup_time_ms_;
    ++next_record.membership_version;
    return next_record;
  }
  while (!pending_joins_.empty()) {
    const Hello hello = pending_joins_.begin()->second;
    const bool is_join_still_valid =
        membership_.make_join_reply(hello).status == CallStatus::kAccepted;
    auto next_record =
        is_join_still_valid ? membership_.membership_with_new_member(hello, time_ms) : std::nullopt;
    if (next_record) {
      requested_member_states_.erase(hello.node_id);  // it was meant for the id's former node
      return next_record;
    }
    pending_joins_.erase(pending_joins_.begin());
  }
  for (auto request = requested_member_states_.begin();
       request != requested_member_states_.end();) {
    const NodeId node = request->first;
    const MemberState wanted_state = request->second.state;
    const auto current_state = membership_.member_state(node);
    // Entries from an earlier leader may have changed the membership, so check the request again.
    const bool is_last_voter =
        membership_.desired_configuration().voters == std::vector<NodeId>{node};
    const bool is_request_still_valid = current_state && *current_state != MemberState::kRemoved &&
                                        *current_state != wanted_state &&
                                        !(wanted_state == MemberState::kLeaving && is_last_voter);
    // If the change can't be made yet, the next tick tries again. Even with FORCE, a node is
    // promoted only after it has applied the current Raft configurations.
    const bool can_change_now =
        is_request_still_valid &&
        (wanted_state != MemberState::kActive || has_applied_latest_raft_configs(node)) &&
        (wanted_state != MemberState::kLeaving ||
         (would_any_voter_remain_without(node) && is_drained(node) &&
          (request->second.force || can_elect_leader_without(node))));
    if (can_change_now)
      return membership_.membership_with_member_state(node, wanted_state, time_ms);
    request = is_request_still_valid ? std::next(request) : requested_member_states_.erase(request);
  }
  for (const auto& [node, info] : membership_.record()->members) {
    const bool should_auto_promote = info.state == MemberState::kJoining && options_.auto_promote;
    if (should_auto_promote && has_caught_up(node)) {
      return membership_.membership_with_member_state(node, MemberState::kActive, time_ms);
    }
    if (info.state == MemberState::kLeaving && has_left_cluster_wide_groups(node)) {
      return membership_.membership_with_member_state(node, MemberState::kRemoved, time_ms);
    }
  }
  return std::nullopt;
}

// Makes the Raft configuration of `group` match the membership record or the shard map. This node
// must lead the group. Changes no members while this node's membership record may be stale.
inline void ClusterChangeCoordinator::reconcile_configuration(GroupId group, Replica& replica) {
  if (!membership_.have_initial_members_started() && !replica.is_partially_replicated()) return;
  const raft::Raft& raft = replica.raft();
  if (raft.configuration_index() == Index{}) {
    // The log has no configuration yet. Append the initial members, so that the group's membership
    // no longer depends on the settings of each node.
    const raft::Configuration& initial_config = raft.configuration();
    (void)replica.change_members(initial_config.voters, initial_config.learners);
    return;
  }
  // If this node is leaving, let another leader make the change. This node will stop receiving the
  // system group's log, so its membership record will become stale.
  const bool is_this_node_leaving =
      membership_.member_state(membership_.self().node_id) == MemberState::kLeaving;
  if (is_this_node_leaving) return transfer_leadership_away(replica);
  const raft::Raft& system_raft = system_replica().raft();
  const bool is_system_replica_current =
      system_raft.is_current() && system_raft.last_applied() == system_raft.commit_index();
  if (!has_heard_from_system_leader(group, raft)) return;
  if (is_system_replica_current && replica.is_partially_replicated())
    return placement_->reconcile_members(replica);
  if (!is_system_replica_current || (group != kSystemGroup && !is_system_group_config_current()))
    return;
  raft::Configuration desired_config = membership_.desired_configuration();
  if (desired_config.voters.empty()) return;
  (void)replica.change_members(std::move(desired_config.voters),
                               std::move(desired_config.learners));
}

// Returns whether `node` has applied the log of each cluster-wide group up to the index that
// `required_index_of` returns. The answer is based on the status that `node` reports once a second.
template <class RequiredIndexOf>
bool ClusterChangeCoordinator::has_applied_up_to(NodeId node,
                                                 RequiredIndexOf required_index_of) const {
  const auto status = other_nodes_.recent_status_of(node);
  if (!status) return false;
  return std::all_of(
      cluster_wide_replicas_.begin(), cluster_wide_replicas_.end(), [&](const auto& entry) {
        const auto& [id, replica] = entry;
        const std::optional<Index> required_index = required_index_of(id, replica->raft());
        return required_index && std::any_of(status->groups.begin(), status->groups.end(),
                                             [&, group_id = id](const GroupStatus& group) {
                                               return group.group == group_id &&
                                                      !group.is_restoring_snapshot &&
                                                      group.applied_index >= *required_index;
                                             });
      });
}

inline void ClusterChangeCoordinator::answer_pending_requests() {
  const std::uint64_t now_ms = clock_.now_ms();
  if (!leads_system_group()) {
    pending_joins_.clear();
    requested_member_states_.clear();
    preferred_leader_requests_.clear();
    pending_backup_time_ms_.reset();
  }
  std::erase_if(preferred_leader_requests_, [this](const auto& leader_request) {
    const GroupInfo& shard_info = *placement_->shard_map_entry(leader_request.first);
    const auto [node, epoch_at_request] = leader_request.second;
    return (shard_info.preferred_leader == node &&
            shard_info.preferred_leader_epoch > epoch_at_request) ||
           std::ranges::count(shard_info.replicas, node) == 0;
  });
  std::deque<PendingRequest> unanswered_requests;
  for (PendingRequest& pending_request : std::exchange(pending_requests_, {})) {
    RequestStage stage = pending_request.poll_stage();
    const bool has_timed_out = now_ms >= pending_request.deadline_ms;
    if (stage == RequestStage::kTransferring && has_timed_out) stage = RequestStage::kGivenUp;
    if (stage == RequestStage::kDone) {
      pending_request.reply_callback({CallStatus::kAccepted});
    } else if (stage == RequestStage::kGivenUp) {
      pending_request.reply_callback(
          {CallStatus::kInProgress,
           std::string(
               "it did not become leader in time: check that it is running and has caught up (") +
               (sql_replica_ != nullptr ? "seshat sql status" : "seshat status") +
               "), and that no other transfer is under way"});
    } else if (stage == RequestStage::kRequested && !leads_system_group()) {
      pending_request.reply_callback(
          {CallStatus::kInProgress, "the leader has changed: try again"});
    } else if (has_timed_out && stage == RequestStage::kRequested) {
      drop_requested_changes_for(pending_request.target_node);
      pending_request.reply_callback(
          {CallStatus::kInProgress, "no majority has accepted the change yet: try again"});
    } else if (was_self_removed_) {
      pending_request.reply_callback(
          {CallStatus::kInProgress, "the change continues, but this node has left the cluster"});
    } else if (has_timed_out) {
      pending_request.reply_callback(
          {CallStatus::kInProgress, describe_unfinished_change(pending_request.target_node)});
    } else {
      unanswered_requests.push_back(std::move(pending_request));
    }
  }
  // The reply callbacks above may have added new requests to `pending_requests_`.
  for (PendingRequest& pending_request : pending_requests_)
    unanswered_requests.push_back(std::move(pending_request));
  pending_requests_ = std::move(unanswered_requests);
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_CLUSTER_CHANGES_HPP
