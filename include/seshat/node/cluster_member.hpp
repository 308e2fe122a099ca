// SPDX-License-Identifier: Apache-2.0
// seshat/node/cluster_member.hpp - a node's cluster membership: the system group, and joining.
//
//   cluster.join_addr ──> ClusterJoiner ──┐
//   handshakes of peers ──────────────────┼──> Membership ──┬──> peers to dial, permission to vote
//   the system group's records ───────────┘                 └──> on the leader: the next record
//
// The system group is a Raft group of all nodes. It stores two records: the cluster's membership
// and the shard map. The group's leader keeps both up to date. ClusterChangeCoordinator then
// changes the Raft configuration of every group to match the records.
//
// Threads: the event loop only.
// Needs:   the headers of cluster/, store/storage.hpp, peer/network.hpp, config.hpp.
#ifndef SESHAT_NODE_CLUSTER_MEMBER_HPP
#define SESHAT_NODE_CLUSTER_MEMBER_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <ranges>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/timeouts.hpp"
#include "seshat/cluster/cluster_changes.hpp"
#include "seshat/cluster/joining.hpp"
#include "seshat/cluster/membership.hpp"
#include "seshat/cluster/origin.hpp"
#include "seshat/cluster/placement.hpp"
#include "seshat/cluster/pubsub_relay.hpp"
#include "seshat/cluster/replica.hpp"
#include "seshat/cluster/topology.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/kv/system_state_machine.hpp"
#include "seshat/node/environment.hpp"
#include "seshat/node/forgetting_log.hpp"
#include "seshat/node/group.hpp"
#include "seshat/node/metadata_writer.hpp"
#include "seshat/peer/network.hpp"
#include "seshat/peer/own_name.hpp"
#include "seshat/store/stopped_node.hpp"

namespace seshat {

// Manages this node's cluster membership: joining, peer handshakes and the system Raft group.
class ClusterMember final : public Group,
                            public PubSubRelay::Host,
                            private ClusterChangeCoordinator::OtherNodes {
 public:
  struct Environment {
    const Config& config;
    std::string http_addr;  // advertised HTTP address; empty if there is none
    Storage& storage;
    const NodeClock& clock;
    std::function<std::uint64_t()> random;
    // Runs a function on the event loop. Any thread may call it.
    std::function<void(std::function<void()>)> post;
    // Stops the node after a fatal error. Takes the error text and the log message.
    std::function<void(std::string, std::string_view)> stop_on_fatal_error;
    // Starts the given groups, unless they already run. The storage must have opened them.
    std::function<Result<void>(const std::vector<GroupInfo>&)> start_groups;
  };

  static constexpr std::string_view kUnsafeDataStopMessage =
      "stopping: this node can't guarantee its data any more";
  static constexpr std::uint64_t kStatusReportIntervalMs = 1000;

  ClusterMember(Environment environment, const Logger& logger);

  // ---- starting: call these in this order
  // Restores the system group.
  [[nodiscard]] Result<raft::Restored> restore_system_group();
  // Determines how this node first started: alone, as an initial cluster member, or by joining.
  // Also chooses its address. Call it before opening the peer port, because handshakes depend on
  // the result.
  [[nodiscard]] Result<void> resolve_origin(const NodeEnvironment::FindOwnIpFunction& find_own_ip);
  // Sets the peer network, which is null if the node has no peer port.
  void set_network(Network* network) { network_ = network; }
  [[nodiscard]] Network* network() const { return network_; }
  // Returns whether this node has no peers, and its name has come to lead to another machine.
  [[nodiscard]] bool may_be_clone_of_single_node() const {
    return own_name_.may_be_clone_of_single_node();
  }
  void start(StartOptions options) override;
  // Registers the local replica of a group. Call it for each group that has started.
  void add_replica(Replica& replica);
  // Opens and starts the groups in the current shard map. Blocks on the disk.
  [[nodiscard]] Result<void> open_groups();
  // Returns an error if this node has peers but no peer port.
  [[nodiscard]] Result<void> require_peer_port_if_clustered() const;
  // Starts to join a cluster. If this node is a member already, only verifies cluster.join_addr.
  void join_cluster();

  // ---- the event loop
  void tick() override;
  [[nodiscard]] StateMachine& state_machine() override { return state_machine_; }
  // Reloads the cluster's records after the system group's state has changed.
  void on_state_machine_changed() override { read_membership_and_shard_map(); }
  // Adds the system group's hashes of recent writes to `status`.
  void fill_status(GroupStatus& status) const override {
    status.digests = state_machine_.digest_tracker().recent_digests();
  }
  // Updates this node's handshake message (Hello), and recomputes in which groups it may vote.
  void refresh_hello_and_voting();
  // Logs which members have lost Raft log entries.
  void log_lost_entries() { lost_entries_logger_.log_losses_and_recoveries(replicas_); }

  // ---- peers; node/handshakes.hpp decides which of them are accepted
  // Handles a join or admin request from another node.
  void handle_rpc(const CallRequest& request, std::function<void(CallReply)> send_reply);
  void on_peer_status(NodeId peer, NodeStatus status) {
    membership_.on_peer_status(peer);
    placement_.on_peer_status(peer, status);
    peer_statuses_.on_peer_status(peer, std::move(status), environment_.clock.now_ms());
  }
  // Handles an operator's request, such as removing a node, and passes the reply to `send_reply`.
  void route_admin_request(const AdminRequest& request, std::function<void(CallReply)> send_reply) {
    change_coordinator_->route_admin_request(request, std::move(send_reply));
  }

  // ---- state
  [[nodiscard]] NodeId id() const { return membership_.self().node_id; }
  [[nodiscard]] const Membership& membership() const { return membership_; }
  [[nodiscard]] const PeerStatuses& peer_statuses() const { return peer_statuses_; }
  [[nodiscard]] bool is_connected(NodeId node) const override {
    return network_ != nullptr && network_->is_connected(node);
  }
  [[nodiscard]] std::ptrdiff_t connected_peer_count() const {
    const auto& peer_addrs = peer_statuses_.peer_addrs();
    return std::count_if(peer_addrs.begin(), peer_addrs.end(),
                         [&](const auto& peer) { return is_connected(peer.first); });
  }
  // Returns whether `node` is this node, or is connected and has reported its status recently.
  // A connection alone is not enough, because it stays open for seconds after a network failure.
  [[nodiscard]] bool can_reach(NodeId node) const {
    if (node == id()) return true;
    const PeerStatuses::StatusReport* report = peer_statuses_.last_status_report(node);
    const std::uint64_t now_ms = environment_.clock.now_ms();
    return is_connected(node) &&
           (report == nullptr || now_ms - report->received_at_ms <= 2 * kStatusReportIntervalMs);
  }
  // Returns whether `node` is known to have lost acknowledged log entries of this group. Returns
  // false again once `node` has caught up.
  [[nodiscard]] bool has_lost_entries(NodeId node, const Replica& replica) const;
  // Returns whether this node can reach a majority of the group's voters. Voters that have lost
  // acknowledged entries do not count.
  [[nodiscard]] bool can_reach_majority(const Replica& replica) const;
  // Returns whether this node can conclude from a missing connection that a peer is down. Returns
  // false just after startup, while connections are still opening. Also returns false while this
  // node leaves the cluster, because its peers then close their connections.
  [[nodiscard]] bool can_detect_down_peers() const {
    constexpr std::uint64_t kConnectGraceMs = 2'000;
    const MemberState state = membership_.member_state(id()).value_or(MemberState::kActive);
    if (was_removed_ || state == MemberState::kLeaving || state == MemberState::kRemoved)
      return false;
    return has_contacted_majority_ ||
           (first_tick_at_ms_ &&
            environment_.clock.now_ms() >= *first_tick_at_ms_ + kConnectGraceMs);
  }
  [[nodiscard]] bool is_joining() const { return joiner_ != nullptr; }
  // Returns this node's attempt to join a cluster, or null if it is not joining.
  [[nodiscard]] const ClusterJoiner* joiner() const { return joiner_.get(); }
  // Returns whether the membership and the shard map are being read from disk.
  [[nodiscard]] bool is_reading_metadata() const { return is_reading_metadata_; }
  // Returns whether this node was removed from its cluster and can stop.
  [[nodiscard]] bool was_removed() const { return was_removed_; }
  // Returns whether this node may vote in the system group.
  [[nodiscard]] bool may_vote_in_system_group() const { return may_vote_in_system_group_; }
  // Returns the address to dial for `member`. cluster.dial overrides the advertised address.
  [[nodiscard]] std::string dial_addr(NodeId member) const {
    const auto override_addr = dial_overrides_.find(member.value);
    return override_addr == dial_overrides_.end() ? membership_.peer_addr(member)
                                                  : override_addr->second;
  }
  void set_dial_overrides(const config::DialOverrides& overrides) {
    dial_overrides_ = overrides;
    refresh_peers();
  }
  // Returns the address to dial for each other member.
  [[nodiscard]] std::map<NodeId, std::string> peer_dial_addrs() const;
  [[nodiscard]] const std::map<NodeId, std::string>& other_nodes() const override {
    return peer_statuses_.peer_addrs();
  }
  void send_pubsub_message(NodeId to, PubSubMessage message) override {
    if (network_ != nullptr) network_->send_pubsub_message(to, std::move(message));
  }
  PeerLink::PushResult send(NodeId to, EncodedMessage message) {
    return network_ != nullptr ? network_->send_encoded_message(to, std::move(message))
                               : PeerLink::PushResult::kDropped;
  }

  // Returns the routing table of the newest shard map that this node knows.
  [[nodiscard]] const RoutingTable& routing() const { return routing_; }
  [[nodiscard]] Placement& placement() { return placement_; }
  [[nodiscard]] const Placement& placement() const { return placement_; }
  [[nodiscard]] bool is_sql_turned_off() const { return metadata_writer_->is_sql_turned_off(); }

 private:
  friend class Handshakes;

  static constexpr std::string_view kJoinFailedMessage =
      "stopping: this node can't join the cluster";

  // What this node's handshake (Hello) says about its Raft logs and votes, over all groups.
  struct LogAndVoteSummary {
    bool are_all_logs_empty = true;
    bool has_voted_for_other_node = false;
    friend bool operator==(const LogAndVoteSummary&, const LogAndVoteSummary&) = default;
  };
  // The parts of this node's state that its handshake message (Hello) depends on.
  struct HelloInputs {
    LogAndVoteSummary log_and_vote;
    std::uint64_t membership_version = 0;
    bool knows_cluster_id = false;
    bool knows_shard_map = false;
    bool is_outdated = false;
    friend bool operator==(const HelloInputs&, const HelloInputs&) = default;
  };

  // ---- ClusterChangeCoordinator::OtherNodes
  [[nodiscard]] std::optional<NodeStatus> recent_status_of(NodeId node) const override {
    if (!is_connected(node)) return std::nullopt;
    return peer_statuses_.recent_status_of(node, environment_.clock.now_ms());
  }
  // Sends an RPC to `node`, and passes the reply to `on_rpc_reply` on the event loop.
  void call(NodeId node, CallRequest request,
            std::function<void(CallReply)> on_rpc_reply) override {
    const auto post_reply = [this,
                             on_rpc_reply = std::move(on_rpc_reply)](Result<CallReply> reply) {
      const CallStatus failure_status =
          network_ != nullptr ? CallStatus::kInProgress : CallStatus::kNotReady;
      if (!reply)
        reply =
            CallReply{failure_status, reply.error().text + "; it may have received the request"};
      environment_.post([on_rpc_reply, reply = *std::move(reply)] { on_rpc_reply(reply); });
    };
    if (network_ == nullptr) return post_reply(Error{"this node has no connection to other nodes"});
    network_->send_rpc(dial_addr(node), request, timeouts::kPeerCallMs, post_reply);
  }

  // Returns whether all local Raft logs are empty, and whether any replica has voted for another
  // node.
  [[nodiscard]] LogAndVoteSummary log_and_vote_summary() const {
    LogAndVoteSummary summary;
    for (const auto& [group, replica] : replicas_) {
      const raft::Raft& raft = replica->raft();
      summary.are_all_logs_empty = summary.are_all_logs_empty && raft.log().last_index() == Index{};
      summary.has_voted_for_other_node = summary.has_voted_for_other_node ||
                                         (raft.voted_for() != NodeId{} && raft.voted_for() != id());
    }
    return summary;
  }
  // Returns this node's handshake message for its peers.
  [[nodiscard]] Hello make_local_hello() const {
    const LogAndVoteSummary summary = log_and_vote_summary();
    Hello hello =
        membership_.make_hello(summary.are_all_logs_empty, summary.has_voted_for_other_node);
    hello.log_length = log_length_at_start_.value_or(0);
    hello.is_outdated = is_outdated();
    return hello;
  }
  [[nodiscard]] std::uint64_t log_length() const {
    std::uint64_t length = 0;
    for (const auto& [group, replica] : replicas_)
      length += replica->raft().log().last_index().value;
    return length;
  }
  [[nodiscard]] bool is_outdated() const {
    return own_name_.is_in_doubt() || !refused_as_outdated_by_.empty();
  }
  // Replaces the address that DNS has forgotten with the one in the settings.
  void take_new_name();
  // Returns the groups in `shard_map`, without the SQL group if SQL is off. Any thread may call it.
  [[nodiscard]] std::vector<GroupInfo> enabled_groups(const ShardMap& shard_map) const {
    std::vector<GroupInfo> groups = all_groups_of(shard_map);
    std::erase_if(groups, [this](const GroupInfo& group) {
      return group.kind == GroupKind::kSql && !environment_.config.sql.enabled;
    });
    return groups;
  }
  // Switches to a new shard map and opens its groups. Ignores a map that is older than the current
  // one. A newly joined node gets the current map in the join reply, and then sees older maps while
  // it replays the log.
  [[nodiscard]] Result<void> adopt_shard_map(const ShardMap& shard_map) {
    if (shard_map.epoch < routing_.shard_map().epoch) return {};
    const RoutingTable previous_routing = std::exchange(routing_, RoutingTable(shard_map));
    Result<void> open_result = open_groups();
    if (!open_result) routing_ = previous_routing;
    return open_result;
  }
  // Makes this node the only voter of the shards named by `seshat recover --shards`.
  void recover_shards_as_sole_voter();
  void read_membership_and_shard_map();
  // Adopts the results of read_membership_and_shard_map(). A read error stops the
  // node.
  void on_metadata_read(const Result<std::optional<ClusterMembership>>& membership,
                        const Result<std::optional<ShardMap>>& shard_map);
  // Checks accepted peers against the new membership record, and disconnects those that fail.
  void disconnect_refused_peers() {
    for (const auto& [peer, addr] : peer_statuses_.peer_addrs()) {
      const auto hello = membership_.peer_hello(peer);
      if (!hello) continue;
      if (const auto refusal_reason = membership_.why_peer_is_refused(*hello)) {
        membership_.forget_peer(peer);
        network_->disconnect(peer, *refusal_reason);
      }
    }
  }
  // Recomputes which peers to connect to, and tells the network if they have changed.
  void refresh_peers() {
    if (network_ == nullptr) return;
    if (peer_statuses_.set_peer_addrs(peer_dial_addrs()))
      network_->set_peers(peer_statuses_.peer_addrs());
  }
  // Forgets the handshakes of peers that are neither connected nor sending status reports. Does
  // nothing once this node has stored data.
  void forget_silent_peers() {
    if (!make_local_hello().has_no_log_or_vote) return;
    const std::uint64_t silence_cutoff_ms =
        environment_.clock.now_ms() - 2 * kStatusReportIntervalMs;
    membership_.forget_silent_peers([this, silence_cutoff_ms](NodeId peer) {
      const PeerStatuses::StatusReport* report = peer_statuses_.last_status_report(peer);
      return is_connected(peer) ||
             (report != nullptr && report->received_at_ms > silence_cutoff_ms);
    });
  }
  void check_join_addr();
  // Creates a new cluster with the members in `origin`, and stops trying to join one.
  void bootstrap_cluster(const NodeOrigin& origin);
  // Removes a member that has lost its disk, so that it can join again.
  void remove_member_for_rejoin(NodeId node, const std::function<void(CallReply)>& send_reply);
  void continue_joining() {
    if (!joiner_) return;
    joiner_->tick(environment_.clock.now_ms(), make_local_hello());
    if (joiner_->fatal_error())
      return environment_.stop_on_fatal_error(*joiner_->fatal_error(), kJoinFailedMessage);
    if (const BootstrapDecider* decider = joiner_->bootstrap_decider();
        decider != nullptr && decider->node_origin())
      return bootstrap_cluster(*decider->node_origin());
    if (!joiner_->membership()) return;
    if (Result<void> open_result = adopt_shard_map(joiner_->shard_map()); !open_result)
      return environment_.stop_on_fatal_error(open_result.error().text, kJoinFailedMessage);
    membership_.on_join_accepted(*joiner_->membership());
    environment_.storage.set_cluster_id(membership_.cluster_id());
    logger_.info("joined the cluster, as a learner until it has caught up",
                 {{"cluster", membership_.cluster_id()}});
    end_joining();
  }
  void end_joining() {
    joiner_.reset();
    refresh_hello_and_voting();  // update the handshake before dialing the new peers
    refresh_peers();
    for (const auto& [node, answer_handshake] : std::exchange(deferred_handshakes_, {}))
      answer_handshake();
  }

  Environment environment_;
  config::DialOverrides dial_overrides_ = environment_.config.cluster.dial;
  Logger logger_;
  Membership membership_;
  SystemStateMachine state_machine_;
  std::map<GroupId, Replica*> replicas_;  // the local replica of every open group
  RoutingTable routing_{initial_shard_map(1), false};
  const std::uint64_t started_at_ms_ = environment_.clock.now_ms();
  // Time of the first tick. It may be seconds after `started_at_ms_`, because opening groups is
  // slow.
  std::optional<std::uint64_t> first_tick_at_ms_;
  std::unique_ptr<ClusterChangeCoordinator> change_coordinator_;
  Network* network_ = nullptr;

  std::unique_ptr<ClusterJoiner> joiner_;  // null unless this node is joining
  // The handshakes that arrived before this joining node knew the cluster id. end_joining() answers
  // them.
  std::map<NodeId, std::function<void()>> deferred_handshakes_;

  std::string candidate_cluster_id_;  // random id to use if this node creates the cluster
  std::optional<ClusterMetadataWriter> metadata_writer_;
  bool is_reading_metadata_ = false;
  // The membership or shard map changed while being read from disk.
  bool must_reread_metadata_ = false;

  PeerStatuses peer_statuses_;
  Placement placement_{{membership_, routing_, environment_.clock,
                        [this](NodeId node) { return can_reach(node); },
                        [this](NodeId node) { return recent_status_of(node); },
                        static_cast<std::uint32_t>(environment_.config.cluster.replication_factor),
                        environment_.config.cluster.replace_after_secs * 1000}};
  LostEntriesLogger lost_entries_logger_{logger_, environment_.config.node.data_dir};
  std::uint64_t next_peer_cleanup_at_ms_ = 0;
  std::optional<HelloInputs> last_hello_inputs_;
  std::optional<std::uint64_t> log_length_at_start_;  // nullopt until all groups are open
  std::set<NodeId> refused_as_outdated_by_;  // cleared when one of them accepts this process
  OwnName own_name_;
  bool has_contacted_majority_ = false;  // a majority was reachable at least once
  bool has_voted_since_startup_ = false;
  bool may_vote_in_system_group_ = false;
  bool was_removed_ = false;
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Starting -----------------------------------------------------------------------------------

inline ClusterMember::ClusterMember(Environment environment, const Logger& logger)
    : environment_(std::move(environment)),
      logger_(logger.for_component(LogComponent::kCluster)),
      membership_({{.cluster_id = environment_.storage.identity().cluster_id,
                    .node_id = NodeId{environment_.config.node.id},
                    .incarnation = environment_.storage.identity().incarnation,
                    .client_addr = environment_.config.node.advertise_client_addr,
                    .addr = environment_.config.node.advertise_addr,
                    .client_tls_port =
                        static_cast<std::uint16_t>(environment_.config.client.tls_advertise_port),
                    .http_addr = environment_.http_addr,
                    .to = {},
                    .zone = environment_.config.node.zone,
                    .blocks_version_upgrade = !environment_.config.cluster.auto_upgrade,
                    .run_id = environment_.random() | 1,
                    .relocated_at_ms = environment_.storage.identity().relocated_at_ms,
                    .cluster_port_offset =
                        static_cast<std::uint16_t>(environment_.config.client.cluster_port_offset),
                    .sentinel_port_offset =
                        static_cast<std::uint16_t>(environment_.config.client.sentinel_port_offset),
                    .add_ons = add_on_list::own()},
                   environment_.storage.is_new_node(),
                   environment_.storage.identity().fork_addrs},
                  {}),
      candidate_cluster_id_(to_padded_hex(environment_.random())) {
  candidate_cluster_id_ += to_padded_hex(environment_.random());  // a cluster id has 32 hex digits
}

inline Result<raft::Restored> ClusterMember::restore_system_group() {
  Result<raft::Restored> restored = environment_.storage.restore(kSystemGroup, state_machine_);
  if (!restored) return restored;
  if (environment_.storage.is_new_node() && !environment_.config.cluster.auto_upgrade &&
      !add_on_list::missing_in(add_on_list::own(), "").empty())
    return Error{"a new node with cluster.auto_upgrade = false needs the add-ons of release 1.2"};
  if (const auto& record = state_machine_.restored_membership()) {
    const std::string problem = add_on_list::find_problem(add_on_list::own(), record->add_ons);
    if (!problem.empty()) return Error{problem};
    membership_.set_record(*record);
  }
  const NodeIdentity& identity = environment_.storage.identity();
  if (state_machine_.restored_shard_map())
    placement_.set_shard_map(upgrade_legacy_shard_map(*state_machine_.restored_shard_map()));
  if (placement_.shard_map() || !identity.origin.has_join_address())
    routing_ =
        RoutingTable(placement_.shard_map().value_or(initial_shard_map(identity.shard_count)));
  return restored;
}

inline Result<void> ClusterMember::resolve_origin(
    const NodeEnvironment::FindOwnIpFunction& find_own_ip) {
  Storage& storage = environment_.storage;
  const NodeIdentity& identity = storage.identity();
  if (identity.was_removed) {
    return Error{"this node was removed from its cluster (" + identity.cluster_id +
                 "). The cluster no longer uses " + environment_.config.node.data_dir +
                 ": to return, start with an empty data directory (node.data_dir) and join again "
                 "(seshat join)"};
  }
  const ClusterMembership record = membership_.record().value_or(ClusterMembership{});
  const DirectoryFacts directory{identity, record, !storage.is_new_node(),
                                 is_copy_of(environment_.config.node.data_dir, identity.data_dir)};
  if (const auto reason = why_directory_may_be_copy(directory, environment_.config))
    return Error{*reason + ". " + std::string(kCopyAdvice)};
  const StoredBootstrapState stored_state{
      identity.origin, identity.cluster_id, membership_.record(), storage.is_new_node(),
      routing_.has_shard_map() ? initial_shard_count(routing_.shard_map()) : 0};
  const Result<ReconciledOrigin> reconciled_origin = seshat::reconcile_origin_with_settings(
      stored_state, make_bootstrap_settings(environment_.config));
  if (!reconciled_origin) return reconciled_origin.error();
  if (!reconciled_origin->warning.empty() && identity.fork_addrs.empty())
    logger_.warn(reconciled_origin->warning);
  NodeIdentity new_identity =
      own_name_.settle(directory, environment_.config.node, find_own_ip, logger_);
  membership_.set_own_addr(own_name_.addr());
  new_identity.data_dir = absolute_data_dir(environment_.config.node.data_dir);
  new_identity.origin = reconciled_origin->origin;
  if (Result<void> recorded = storage.record_identity(new_identity); !recorded) return recorded;
  membership_.set_bootstrap_members(reconciled_origin->origin.initial_members,
                                    reconciled_origin->origin.initial_member_incarnations);
  return {};
}

inline void ClusterMember::take_new_name() {
  NodeIdentity identity = environment_.storage.identity();
  identity.addr = environment_.config.node.advertise_addr;
  identity.own_ip.clear();
  if (const Result<void> recorded = environment_.storage.record_identity(identity); !recorded)
    return logger_.error("can't store its new name", {{"reason", recorded.error().text}});
  logger_.info("takes a new address for peers, because DNS no longer knows the old one",
               {{"addr", identity.addr}});
  membership_.set_own_addr(identity.addr);
  own_name_.end_doubt();
  refresh_hello_and_voting();
}

inline void ClusterMember::start(StartOptions options) {
  Group::start(std::move(options));
  ClusterChangeCoordinator::OtherNodes& other_nodes = *this;
  change_coordinator_ = std::make_unique<ClusterChangeCoordinator>(
      ClusterChangeCoordinator::Options{.auto_promote = environment_.config.cluster.auto_promote},
      membership_, replicas_, environment_.clock, other_nodes, &placement_);
  metadata_writer_.emplace(ClusterMetadataWriter::Environment{
      environment_.config, environment_.clock, membership_, placement_, other_nodes,
      *change_coordinator_, *replica_, [this](NodeId node) { return can_reach(node); },
      candidate_cluster_id_});
  peer_statuses_.set_peer_addrs(peer_dial_addrs());
}

inline void ClusterMember::add_replica(Replica& replica) {
  replicas_[replica.group()] = &replica;
  if (replica.group_kind() == GroupKind::kSql) metadata_writer_->set_sql_replica(replica);
  change_coordinator_->add_replica(replica);
  placement_.add_replica(replica);
}

inline Result<void> ClusterMember::open_groups() {
  const std::vector<GroupInfo> groups = enabled_groups(routing_.shard_map());
  if (Result<void> open_result = environment_.storage.open_groups(groups); !open_result)
    return open_result;
  if (Result<void> start_result = environment_.start_groups(groups); !start_result)
    return start_result;
  if (routing_.has_shard_map()) membership_.update_from_shard_map(routing_.shard_map());
  refresh_hello_and_voting();  // decide whether to vote before any Raft message arrives
  return {};
}

// Returns an error if this node has peers but no peer port. Such a node would never find a leader.
inline Result<void> ClusterMember::require_peer_port_if_clustered() const {
  if (network_ != nullptr) return {};
  std::set<NodeId> other_members;
  for (const auto& [member, addr] : membership_.member_addrs()) other_members.insert(member);
  for (const auto& [group, replica] : replicas_) {
    const raft::Configuration& configuration = replica->raft().configuration();
    other_members.insert(configuration.voters.begin(), configuration.voters.end());
    other_members.insert(configuration.learners.begin(), configuration.learners.end());
  }
  other_members.erase(id());
  if (other_members.empty() && !environment_.storage.identity().origin.has_join_address())
    return {};
  std::string peer_list_text;
  for (const NodeId other_member : other_members) {
    peer_list_text +=
        (peer_list_text.empty() ? " with node " : ", ") + std::to_string(other_member.value);
  }
  const std::string advertised_addr = membership_.peer_addr(id());
  return Error{"this node is in a cluster" + peer_list_text +
               ", but has no port for other nodes: set " + "node.internal_addr (--internal-addr)" +
               (advertised_addr.empty() ? "" : "; the other nodes connect to " + advertised_addr) +
               ". To run it alone again, start the cluster and remove the others (seshat leave), "
               "or use seshat recover if they are gone"};
}

inline void ClusterMember::join_cluster() {
  log_length_at_start_ = log_length();
  refresh_hello_and_voting();
  if (network_ == nullptr) return;
  if (membership_.record()) return check_join_addr();
  const NodeOrigin& origin = environment_.storage.identity().origin;
  if (!origin.has_join_address()) return;
  const ClusterJoiner::SendRpc send_rpc = [this](
                                              const std::string& addr, const CallRequest& request,
                                              std::function<void(Result<CallReply>)> on_rpc_reply) {
    network_->send_rpc(addr, request, timeouts::kPeerCallMs,
                       [this, on_rpc_reply = std::move(on_rpc_reply)](Result<CallReply> reply) {
                         environment_.post([this, on_rpc_reply, reply = std::move(reply)] {
                           // on_metadata_read() may have ended the join while this RPC was in
                           // flight.
                           if (joiner_) on_rpc_reply(reply);
                         });
                       });
  };
  const BootstrapSettings settings = make_bootstrap_settings(environment_.config);
  if (!settings.auto_join) {
    joiner_ = std::make_unique<ClusterJoiner>(origin.join_addr, send_rpc);
    return logger_.info("joining the cluster", {{"at", origin.join_addr}});
  }
  joiner_ = std::make_unique<ClusterJoiner>(
      BootstrapDecider(settings, environment_.storage.identity()), send_rpc);
  for (const auto& [initial_member, addr] : settings.initial_members) {
    if (initial_member != id())
      joiner_->add_member_address(
          dial_overrides_.contains(initial_member.value) ? dial_addr(initial_member) : addr);
  }
}

inline void ClusterMember::bootstrap_cluster(const NodeOrigin& origin) {
  const auto shard_count = static_cast<std::uint32_t>(environment_.config.cluster.shards);
  environment_.storage.set_bootstrap_config(origin, shard_count);
  membership_.set_bootstrap_members(origin.initial_members, origin.initial_member_incarnations);
  const auto voters = origin.initial_members | std::views::keys | std::ranges::to<std::vector>();
  for (const auto& [group, replica] : replicas_) replica->bootstrap(voters);
  if (Result<void> open_result = adopt_shard_map(initial_shard_map(shard_count)); !open_result)
    return environment_.stop_on_fatal_error(open_result.error().text, kJoinFailedMessage);
  logger_.info("creates a new cluster, because all of cluster.initial_members were empty");
  end_joining();
}

// Stops this node if cluster.join_addr belongs to another cluster. This usually means that the data
// directory is wrong. A missing reply is not an error, because the address may no longer be in use.
// The check is skipped after `seshat recover`, because the setting still points to the old cluster.
inline void ClusterMember::check_join_addr() {
  const Config& config = environment_.config;
  const bool was_cluster_recovered = !membership_.record()->previous_cluster_id.empty();
  if (!config.has_join_address() ||
      (was_cluster_recovered && !environment_.storage.identity().origin.has_join_address()))
    return;
  network_->send_rpc(config.cluster.join_addr, {id(), membership_.cluster_id(), {}, {}},
                     timeouts::kPeerCallMs, [this](Result<CallReply> reply) {
                       if (!reply || reply->status != CallStatus::kWrongCluster) return;
                       environment_.post([this] {
                         environment_.stop_on_fatal_error(
                             "the node at " + environment_.config.cluster.join_addr +
                                 " belongs to another cluster than the data of this node (" +
                                 membership_.cluster_id() + "): start this node with an empty " +
                                 "node.data_dir, or correct cluster.join_addr",
                             kJoinFailedMessage);
                       });
                     });
}

// ---- The event loop -----------------------------------------------------------------------------

inline void ClusterMember::tick() {
  if (!first_tick_at_ms_) first_tick_at_ms_ = environment_.clock.now_ms();
  if (own_name_.recheck(environment_.clock.now_ms(), logger_)) take_new_name();
  continue_joining();
  // Propose no cluster changes while a newer membership or shard map is being read from disk. A
  // change based on the old record could overwrite the new one.
  if (!is_reading_metadata_) change_coordinator_->tick();
  if (raft().is_leader() && !is_reading_metadata_ && !is_stopping_)
    metadata_writer_->propose_next_change();
  metadata_writer_->maybe_bootstrap_sql_group();
  recover_shards_as_sole_voter();
  const std::uint64_t now_ms = environment_.clock.now_ms();
  if (network_ == nullptr || now_ms < next_peer_cleanup_at_ms_) return;
  next_peer_cleanup_at_ms_ = now_ms + kStatusReportIntervalMs;
  forget_silent_peers();
}

// Makes this node the only voter of the shards named by `seshat recover --shards`. Skips any shard
// that has a leader again, for example because its missing nodes have returned.
inline void ClusterMember::recover_shards_as_sole_voter() {
  constexpr std::uint64_t kRecoveryDelayMs = 3'000;
  std::vector<GroupId> shards_to_recover = environment_.storage.identity().shards_to_recover;
  const auto has_leader = [this](GroupId id) {
    return placement_.is_partially_replicated(id) && placement_.leader(id) != NodeId{};
  };
  if (std::erase_if(shards_to_recover, has_leader) != 0)
    environment_.storage.set_shards_to_recover(shards_to_recover);
  for (const GroupId id : shards_to_recover) {
    const bool is_recovery_due = environment_.clock.now_ms() >= started_at_ms_ + kRecoveryDelayMs &&
                                 placement_.is_partially_replicated(id);
    if (!is_recovery_due || !placement_.try_recover_as_sole_voter(id)) continue;
    logger_.warn("continues a shard alone; the lost nodes are fenced", {{"group", id}});
  }
}

// Updates this node's handshake message and its permission to vote. In a shard that is on selected
// nodes, this node votes only after it has contacted a majority of the cluster. The reason is that
// `seshat recover` may have removed this node from the shard while it was offline. Its vote could
// then elect a second leader.
inline void ClusterMember::refresh_hello_and_voting() {
  for (const auto& [group, replica] : replicas_) {
    has_voted_since_startup_ =
        has_voted_since_startup_ ||
        (may_vote_in_system_group_ && replica->raft().voted_for() != NodeId{});
  }
  has_contacted_majority_ = has_contacted_majority_ || can_reach_majority(*replica_);
  may_vote_in_system_group_ = membership_.may_vote(kSystemGroup, has_voted_since_startup_);
  const bool may_vote_in_data_groups =
      membership_.may_vote(kFirstDataGroup, has_voted_since_startup_);
  for (const auto& [group, replica] : replicas_) {
    const bool may_vote_in_group =
        group == kSystemGroup ? may_vote_in_system_group_ : may_vote_in_data_groups;
    const bool may_have_been_removed =
        replica->is_partially_replicated() && !has_contacted_majority_;
    replica->set_may_vote(may_vote_in_group && !may_have_been_removed &&
                          !placement_.is_self_removed_from(group));
  }
  if (network_ == nullptr || !log_length_at_start_) return;
  const HelloInputs hello_inputs{
      log_and_vote_summary(), membership_.record() ? membership_.record()->membership_version : 0,
      !membership_.cluster_id().empty(), routing_.has_shard_map(), is_outdated()};
  if (hello_inputs == last_hello_inputs_) return;
  last_hello_inputs_ = hello_inputs;
  network_->set_hello(make_local_hello());
}

// Returns whether `node` has lost acknowledged entries of this group. Checks the local Raft state
// first, because a leader learns of the loss before the next status report from `node` arrives.
inline bool ClusterMember::has_lost_entries(NodeId node, const Replica& replica) const {
  if (std::ranges::count(replica.raft().members_that_forgot(), node) != 0) return true;
  const PeerStatuses::StatusReport* report = peer_statuses_.last_status_report(node);
  return report != nullptr && std::ranges::any_of(report->status.groups, [&](const auto& status) {
           return status.group == replica.group() && status.has_lost_acked_entries;
         });
}

// ---- Peers --------------------------------------------------------------------------------------

inline std::map<NodeId, std::string> ClusterMember::peer_dial_addrs() const {
  std::map<NodeId, std::string> addrs;
  for (const auto& [member, addr] : membership_.member_addrs()) {
    if (member != id() && !addr.empty()) addrs[member] = dial_addr(member);
  }
  return addrs;
}

inline void ClusterMember::handle_rpc(const CallRequest& request,
                                      std::function<void(CallReply)> send_reply) {
  const bool is_auto_join = request.join && request.join->is_auto_join;
  const std::function<void(CallReply)> complete_and_send_reply =
      [this, is_auto_join, from = request.from,
       send_reply = std::move(send_reply)](CallReply reply) {
        if (reply.membership) reply.shard_map = routing_.shard_map();
        BootstrapDecider* decider = joiner_ ? joiner_->bootstrap_decider() : nullptr;
        if (is_auto_join)
          reply.initial_member_report =
              decider != nullptr ? decider->make_report_for(from)
                                 : make_initial_member_report(environment_.storage.identity());
        send_reply(std::move(reply));
      };
  const bool is_rejoin_after_disk_loss =
      is_auto_join && raft().is_leader() &&
      membership_.make_join_reply(request.join->hello).status == CallStatus::kDuplicateId &&
      membership_.peer_addr(request.from) == request.join->hello.addr;
  if (is_rejoin_after_disk_loss)
    return remove_member_for_rejoin(request.from, complete_and_send_reply);
  change_coordinator_->handle_peer_request(request, complete_and_send_reply);
}

// Removes a member that has lost its disk. That node then repeats its join request and is added.
inline void ClusterMember::remove_member_for_rejoin(
    NodeId node, const std::function<void(CallReply)>& send_reply) {
  const bool is_metadata_up_to_date = raft().is_current() && !is_reading_metadata_ &&
                                      raft().last_applied() == raft().log().last_index();
  if (!is_metadata_up_to_date)
    return send_reply({CallStatus::kNotReady, "the leader is busy with another change"});
  const auto is_self_or_connected = [this](NodeId member) {
    return member == id() || is_connected(member);
  };
  if (const auto refusal_reason = why_cannot_replace_member(node, is_self_or_connected, placement_))
    return send_reply({CallStatus::kNotReady, *refusal_reason});
  placement_.expect_return_of(node);
  change_coordinator_->route_admin_request(
      {AdminAction::kLeave, node}, [this, node, send_reply](const CallReply& reply) {
        if (reply.status == CallStatus::kAccepted)
          logger_.warn("removed a member that has lost its disk; it will join again",
                       {{"peer", node}});
        send_reply({CallStatus::kNotReady, "it first removes the former node " +
                                               std::to_string(node.value) +
                                               (reply.reason.empty() ? "" : ": " + reply.reason)});
      });
}

// ---- The system group's records -----------------------------------------------------------------

// Reads the membership record and the shard map in the background. Only one read runs at a time,
// because the results of concurrent reads could arrive in the wrong order.
inline void ClusterMember::read_membership_and_shard_map() {
  if (is_reading_metadata_) {
    must_reread_metadata_ = true;
    return;
  }
  is_reading_metadata_ = true;
  environment_.storage.read_from_disk(
      kSystemGroup, DiskReadKind::kManyLookups, [this](const OrderedMap& system_rows) {
        Result<std::optional<ShardMap>> shard_map = read_shard_map(system_rows);
        // Open new groups on this thread, so that the event loop does not wait for the disk.
        if (shard_map && *shard_map) {
          *shard_map = upgrade_legacy_shard_map(**shard_map);
          const Result<void> open_result =
              environment_.storage.open_groups(enabled_groups(**shard_map));
          if (!open_result) shard_map = open_result.error();
        }
        environment_.post([this, membership = read_membership(system_rows), shard_map] {
          on_metadata_read(membership, shard_map);
        });
      });
}

inline void ClusterMember::on_metadata_read(
    const Result<std::optional<ClusterMembership>>& membership,
    const Result<std::optional<ShardMap>>& shard_map) {
  is_reading_metadata_ = false;
  if (std::exchange(must_reread_metadata_, false)) read_membership_and_shard_map();
  if (!membership)
    return environment_.stop_on_fatal_error(membership.error().text, kUnsafeDataStopMessage);
  if (!shard_map)
    return environment_.stop_on_fatal_error(shard_map.error().text, kUnsafeDataStopMessage);
  if (*shard_map && *shard_map != placement_.shard_map()) {
    for (const GroupInfo& shard : (*shard_map)->shards) {
      const GroupInfo* previous_shard = routing_.find_group(shard.id);
      if (!shard.is_partially_replicated || previous_shard == nullptr || !raft().is_leader())
        continue;
      if (shard.is_abandoned && !previous_shard->is_abandoned)
        logger_.warn("abandons a shard that has neither keys nor a leader", {{"group", shard.id}});
      for (const NodeId node : previous_shard->replicas) {
        if (!can_reach(node) && std::ranges::count(shard.replicas, node) == 0)
          logger_.info("replaces a dead replica", {{"group", shard.id}, {"peer", node}});
      }
    }
    if (Result<void> open_result = adopt_shard_map(**shard_map); !open_result)
      return environment_.stop_on_fatal_error(open_result.error().text, kUnsafeDataStopMessage);
    placement_.set_shard_map(routing_.shard_map());
  }
  if (!*membership) return;
  const ClusterMembership& membership_record = **membership;
  if (!membership_.cluster_id().empty() && !membership_.may_inherit_records() &&
      membership_.cluster_id() != membership_record.cluster_id) {
    return environment_.stop_on_fatal_error(
        "the system group belongs to cluster " + membership_record.cluster_id +
            ", but the data directory belongs to " + membership_.cluster_id() +
            ": check cluster.initial_members and node.data_dir",
        kUnsafeDataStopMessage);
  }
  if (auto problem = add_on_list::find_problem(add_on_list::own(), membership_record.add_ons);
      !problem.empty())
    return environment_.stop_on_fatal_error(problem, kJoinFailedMessage);
  Storage& storage = environment_.storage;
  if (storage.identity().cluster_id.empty()) storage.set_cluster_id(membership_record.cluster_id);
  membership_.set_record(membership_record);
  refresh_hello_and_voting();  // update the handshake before dialing the new peers
  if (joiner_ && membership_.is_self_recorded_as_member()) end_joining();
  refresh_peers();
  disconnect_refused_peers();
}

// Returns whether this node reaches a majority of the group's voters. If the node has stepped down
// as leader for lack of a quorum, returns false even if its connections look healthy.
inline bool ClusterMember::can_reach_majority(const Replica& replica) const {
  const raft::Raft& raft = replica.raft();
  if (raft.lost_quorum()) return false;
  const raft::Configuration& configuration = raft.configuration();
  for (const std::vector<NodeId>* voters : {&configuration.voters, &configuration.outgoing}) {
    const auto reachable_count = std::count_if(voters->begin(), voters->end(), [&](NodeId voter) {
      return can_reach(voter) && !has_lost_entries(voter, replica);
    });
    if (static_cast<std::size_t>(reachable_count) < raft::majority_of(voters->size()) &&
        !voters->empty())
      return false;
  }
  return !configuration.voters.empty();
}

}  // namespace seshat

#endif  // SESHAT_NODE_CLUSTER_MEMBER_HPP
