// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/topology.hpp - the cluster as one node sees it: nodes, shards, members.
//
// node.hpp builds these structs; CLUSTER, HELLO and SESHAT.STATUS show them to clients.
//
// Threads: none inside. Time is given in milliseconds of the loop's clock.
#ifndef SESHAT_CLUSTER_TOPOLOGY_HPP
#define SESHAT_CLUSTER_TOPOLOGY_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "seshat/base/bytes.hpp"
#include "seshat/config/client_port.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

// A member of the cluster, with its addresses, as it is shown to clients.
struct ClusterNode {
  NodeId id;
  std::string host;  // host of the node's client address; empty: not known
  std::uint16_t port = 0;
  std::uint16_t peer_port = 0;
  bool connected = false;
  std::uint16_t tls_port = 0;             // TLS port for clients; 0: unknown
  std::string http_addr = {};             // address of the HTTP endpoint; empty: unknown
  std::uint16_t cluster_port_offset = 0;  // see config/client_port.hpp
  std::uint16_t sentinel_port_offset = 0;
  bool has_failed = false;  // a majority agrees that it is down; see Placement::has_failed()

  // Returns the port to report to a client of `wanted`. A node that lacks such a port is reported
  // with its main one, which forwards commands or redirects, and which answers SENTINEL.
  [[nodiscard]] std::uint16_t client_port(ClientPort wanted) const {
    std::uint16_t number = wanted.uses_tls && tls_port != 0 ? tls_port : port;
    if (wanted.kind == ClientPort::Kind::kCluster) number += cluster_port_offset;
    if (wanted.kind == ClientPort::Kind::kSentinel) number += sentinel_port_offset;
    return number;
  }
};

struct ClusterShard {
  std::vector<SlotRange> slots;
  // The shard's last known leader; 0 if none was ever known. The old leader stays listed during an
  // election, as a failed master does in Redis. Otherwise clients would see a slot without a node,
  // and discard their map of the cluster.
  NodeId leader;
  bool has_leader = false;  // whether the shard has a leader now
  std::vector<NodeId> replicas;
  GroupId id = kFirstDataGroup;
  NodeId preferred_leader = {};  // 0: no node is preferred
  // The nodes that should have a replica. They differ from `replicas` while a replica is moved.
  std::vector<NodeId> wanted_replicas = {};
  // Whether only chosen members have a replica, instead of all.
  bool is_partially_replicated = false;
};

// The progress of an operator's last request to move slots or databases between shards.
struct KeyMoveStatus {
  std::uint64_t plan_number = 0;  // id of the requested plan of moves; 0: nothing was requested
  // A description of the request for users, such as "reshard to 12 shards".
  std::string request_description;
  bool is_active = false;
  bool is_cancelled = false;
  std::uint32_t percent_done = 0;  // share of the plan's slots and databases that have moved
  // What the current move is doing, as text: "copying ... from shard 1 to shard 2".
  std::string current_step;
  std::uint64_t sent_bytes = 0;
  std::string problem;  // why the move is waiting; empty: it is not waiting
};

// The cluster's nodes and shards, as this node sees them.
struct Topology {
  NodeId self;
  Term epoch;                   // Redis' config epoch: the sum of the Raft terms of all shards
  bool has_any_leader = false;  // whether at least one shard has a leader
  std::vector<ClusterNode> nodes;
  std::vector<ClusterShard> shards;
  // The progress of moving keys between shards.
  KeyMoveStatus move_status = {};
  std::string cluster_id = {};  // 32 hex digits; empty: not known yet

  // Returns the first shard that `node` leads, or null if there is none.
  [[nodiscard]] const ClusterShard* first_shard_led_by(NodeId node) const {
    const auto found = std::ranges::find_if(shards, [&](const ClusterShard& shard) {
      return shard.has_leader && shard.leader == node;
    });
    return found == shards.end() ? nullptr : &*found;
  }
  // Returns the shard `id`, or an empty shard without a leader.
  [[nodiscard]] ClusterShard shard(GroupId id) const {
    const auto found = std::ranges::find(shards, id, &ClusterShard::id);
    return found == shards.end() ? ClusterShard{} : *found;
  }
  [[nodiscard]] bool is_up(const ClusterNode& node) const {
    return node.connected || node.id == self;
  }
  // Returns the node `id`, or null if clients can't be given its address.
  [[nodiscard]] const ClusterNode* find_node_with_address(NodeId id) const {
    const ClusterNode* node = find_node(id);
    return node == nullptr || node->host.empty() ? nullptr : node;
  }
  [[nodiscard]] const ClusterNode* find_node(NodeId id) const {
    const auto found = std::ranges::find(nodes, id, &ClusterNode::id);
    return found == nodes.end() ? nullptr : &*found;
  }
};

// Returns the topology to show to Redis Cluster clients. These clients assume that each node is
// either a master, or a replica of all slots of one master. With any other layout, they would miss
// keys, or count keys several times. So the cluster is shown in one of two ways:
//
//   one shard has all slots        one master; all other nodes are its replicas
//   shards are placed              every node is the master of the shards it leads; no replicas
//
// If a shard's leader is down, another master is listed in its place. That master refuses or
// redirects the shard's requests. Without this stand-in, many clients would give up, because a slot
// would have no reachable master.
[[nodiscard]] inline Topology redis_cluster_view(Topology topology) {
  std::erase_if(topology.shards, [](const ClusterShard& shard) { return shard.slots.empty(); });
  for (ClusterShard& shard : topology.shards)
    shard.is_partially_replicated = shard.is_partially_replicated || topology.shards.size() > 1;
  const auto shard_with_leader = std::ranges::find_if(topology.shards, &ClusterShard::has_leader);
  const NodeId fallback_leader =
      shard_with_leader != topology.shards.end() ? shard_with_leader->leader : topology.self;
  for (ClusterShard& shard : std::exchange(topology.shards, {})) {
    const ClusterNode* leader = topology.find_node(shard.leader);
    const bool is_leader_up =
        leader != nullptr && !leader->host.empty() &&
        (shard.has_leader || leader->connected || leader->id == topology.self);
    if (shard.is_partially_replicated && !is_leader_up) shard.leader = fallback_leader;
    if (shard.is_partially_replicated) shard.replicas = {shard.leader};
    const auto shard_with_same_leader =
        std::ranges::find(topology.shards, shard.leader, &ClusterShard::leader);
    if (shard_with_same_leader == topology.shards.end()) {
      topology.shards.push_back(std::move(shard));
    } else {
      shard_with_same_leader->slots.insert(shard_with_same_leader->slots.end(), shard.slots.begin(),
                                           shard.slots.end());
    }
  }
  return topology;
}

// Returns a node's name in the format of Redis Cluster, 40 hex digits: "seshat-node-" in hex,
// followed by the id.
[[nodiscard]] inline std::string redis_cluster_node_name(NodeId id) {
  return "7365736861742d6e6f64652d" + to_padded_hex(id.value);
}

// What this node knows about one member of the cluster.
struct MemberStatus {
  NodeInfo info;
  bool is_connected = false;  // whether this node is connected to the member; true if `is_self`
  bool is_self = false;
  std::optional<NodeStatus> status = {};  // the member's last report; nullopt: none has arrived
  std::uint64_t status_age_ms = 0;
};

// The status of the cluster: all members, each with its last status report.
struct ClusterStatus {
  std::vector<MemberStatus> members;
  // A new cluster takes writes a moment before it has recorded its members. Until then, `members`
  // is empty, and this is the status of this node.
  std::optional<MemberStatus> unrecorded_self = {};

  // Returns the age of the last report of `node`, or 0 if there is none.
  [[nodiscard]] std::uint64_t report_age_ms(NodeId node) const {
    for (const MemberStatus& member : members) {
      if (member.info.id == node) return member.status_age_ms;
    }
    return 0;
  }
  // Returns what `node` last reported for `shard`, or an empty status.
  [[nodiscard]] GroupStatus group_status(NodeId node, GroupId shard) const {
    for (const MemberStatus& member :
         unrecorded_self ? std::span(&*unrecorded_self, 1) : std::span(members)) {
      if (member.info.id != node || !member.status) continue;
      for (const GroupStatus& group : member.status->groups) {
        if (group.group == shard) return group;
      }
    }
    return {};
  }
};

// Returns the applied index that `node` last reported for `shard`, or 0. Clients see this index as
// Redis' replication offset.
[[nodiscard]] inline std::uint64_t replication_offset(const ClusterStatus& cluster, NodeId node,
                                                      GroupId shard) {
  return cluster.group_status(node, shard).applied_index.value;
}

// ---- What a node has heard from its peers -------------------------------------------------------

// Stores each peer's last status report. Also remembers why the peer's last connection was refused,
// so that the same reason is not logged again. Network::is_connected() tells which peers are
// connected.
class PeerStatuses {
 public:
  struct StatusReport {
    NodeStatus status;
    std::uint64_t received_at_ms = 0;
  };

  // Sets the peers to dial and their addresses, and keeps what is known about peers that remain.
  // Returns whether anything changed.
  bool set_peer_addrs(std::map<NodeId, std::string> addrs) {
    if (addrs == peer_addrs_) return false;
    peer_addrs_ = std::move(addrs);
    std::erase_if(peer_states_, [&](const auto& node_and_state) {
      return !peer_addrs_.contains(node_and_state.first);
    });
    for (const auto& [node, addr] : peer_addrs_) peer_states_.try_emplace(node);
    return true;
  }
  // Returns the addresses of the peers that this node connects to.
  [[nodiscard]] const std::map<NodeId, std::string>& peer_addrs() const { return peer_addrs_; }

  // Stores a status report from `node`. Ignores the report unless `node` is one of the peers that
  // this node connects to.
  void on_peer_status(NodeId node, NodeStatus status, std::uint64_t now_ms) {
    const auto found = peer_states_.find(node);
    if (found != peer_states_.end()) found->second.report = StatusReport{std::move(status), now_ms};
  }
  // Records that a connection between this node and `node` was refused. Returns true if the reason
  // is new and should be logged. A refused node retries every second, so logging every refusal
  // would flood the log.
  bool record_refusal_reason_if_new(NodeId node, const std::string& reason) {
    const auto found = peer_states_.find(node);
    constexpr std::size_t kMaxRememberedNonMembers = 16;
    if (found == peer_states_.end() &&
        non_member_refusal_reasons_.size() >= kMaxRememberedNonMembers) {
      non_member_refusal_reasons_.clear();
    }
    std::string& logged_reason = found == peer_states_.end() ? non_member_refusal_reasons_[node]
                                                             : found->second.logged_refusal_reason;
    return std::exchange(logged_reason, reason) != reason;
  }
  // Records a successful handshake with `node`, so that the next refused connection is logged
  // again.
  void on_handshake_accepted(NodeId node) {
    const auto found = peer_states_.find(node);
    if (found != peer_states_.end()) found->second.logged_refusal_reason.clear();
  }

  // Returns the last status report of `node`, or null if there is none.
  [[nodiscard]] const StatusReport* last_status_report(NodeId node) const {
    const PeerState* state = find_peer_state(node);
    return state != nullptr && state->report ? &*state->report : nullptr;
  }
  // Returns the last status of `node`, or nullopt if no status has arrived in the last
  // kMaxStatusAgeMs.
  [[nodiscard]] std::optional<NodeStatus> recent_status_of(NodeId node,
                                                           std::uint64_t now_ms) const {
    const PeerState* state = find_peer_state(node);
    if (state == nullptr || !state->report) return std::nullopt;
    if (now_ms - state->report->received_at_ms > kMaxStatusAgeMs) return std::nullopt;
    return state->report->status;
  }

 private:
  // How long a status stays valid. Peers report every second, so this allows for a few missed
  // reports.
  static constexpr std::uint64_t kMaxStatusAgeMs = 5'000;

  struct PeerState {
    std::optional<StatusReport> report;
    std::string logged_refusal_reason;  // last logged reason why a connection was refused
  };

  [[nodiscard]] const PeerState* find_peer_state(NodeId node) const {
    const auto found = peer_states_.find(node);
    return found == peer_states_.end() ? nullptr : &found->second;
  }

  std::map<NodeId, std::string> peer_addrs_;
  std::map<NodeId, PeerState> peer_states_;  // has an entry for each peer in `peer_addrs_`
  // For each node that is not a member, the last logged reason why its connection was refused.
  std::map<NodeId, std::string> non_member_refusal_reasons_;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_TOPOLOGY_HPP
