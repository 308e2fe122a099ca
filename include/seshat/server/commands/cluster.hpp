// SPDX-License-Identifier: Apache-2.0
// seshat/server/commands/cluster.hpp - CLUSTER: how clients of Redis Cluster find the leaders.
//
// The node answers from its local state, without Raft. Replies have the layout of Redis 7.4.
// Only a port that is a cluster has this command (config/client_port.hpp).
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_COMMANDS_CLUSTER_HPP
#define SESHAT_SERVER_COMMANDS_CLUSTER_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "seshat/cluster/topology.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/scan.hpp"
#include "seshat/server/control.hpp"
#include "seshat/slots.hpp"

namespace seshat::cluster_commands {

inline void cluster_info(const LocalCall& call) {
  const Topology topology = call.server.topology();
  const std::string epoch_text = std::to_string(topology.epoch.value);
  std::size_t ok_slot_count = 0;
  std::size_t failed_slot_count = 0;
  for (const ClusterShard& shard : topology.shards) {
    for (const SlotRange& range : shard.slots) {
      (shard.has_leader ? ok_slot_count : failed_slot_count) += range.last - range.first + 1U;
    }
  }
  const std::string assigned_slot_count_text = std::to_string(ok_slot_count + failed_slot_count);
  const std::string shard_count_text = std::to_string(redis_cluster_view(topology).shards.size());
  call.reply().verbatim(
      "txt", "cluster_state:" + std::string(topology.has_any_leader ? "ok" : "fail") +
                 "\r\ncluster_slots_assigned:" + assigned_slot_count_text +
                 "\r\ncluster_slots_ok:" + std::to_string(ok_slot_count) +
                 "\r\ncluster_slots_pfail:0\r\n" +
                 "cluster_slots_fail:" + std::to_string(failed_slot_count) +
                 "\r\ncluster_known_nodes:" + std::to_string(topology.nodes.size()) +
                 "\r\ncluster_size:" + shard_count_text +
                 "\r\ncluster_current_epoch:" + epoch_text + "\r\ncluster_my_epoch:" + epoch_text +
                 "\r\ncluster_stats_messages_ping_sent:0\r\ncluster_stats_messages_pong_sent:0\r\n"
                 "cluster_stats_messages_sent:0\r\ncluster_stats_messages_ping_received:0\r\n"
                 "cluster_stats_messages_pong_received:0\r\ncluster_stats_messages_received:0\r\n"
                 "total_cluster_links_buffer_limit_exceeded:0\r\n");
}

inline void cluster_key_slot(const LocalCall& call) { call.reply().integer(slot_of(call.args[2])); }

// Handles CLUSTER LINKS: lists the connected nodes. Fields that have no meaning here are 0.
inline void cluster_links(const LocalCall& call) {
  const Topology topology = call.server.topology();
  std::vector<NodeId> connected_node_ids;
  for (const ClusterNode& node : topology.nodes) {
    if (node.connected && node.id != topology.self) connected_node_ids.push_back(node.id);
  }
  resp::Writer reply = call.reply();
  reply.array(connected_node_ids.size());
  for (const NodeId node : connected_node_ids) {
    reply.map(6);
    reply.field("direction", "to");
    reply.field("node", redis_cluster_node_name(node));
    reply.field("create-time", 0);
    reply.field("events", "r");
    reply.field("send-buffer-allocated", 0);
    reply.field("send-buffer-used", 0);
  }
}

// Handles CLUSTER MYSHARDID. If database 0 is sharded, clients see every node as a master without
// replicas, so each node has its own shard id. Otherwise clients see one master with replicas, and
// all nodes share one shard id.
inline void cluster_my_shard_id(const LocalCall& call) {
  const NodeId master_node_id =
      call.server.routing().is_database_sharded(0) ? call.server.topology().self : NodeId{};
  call.reply().bulk(redis_cluster_node_name(master_node_id));
}

inline void cluster_my_id(const LocalCall& call) {
  call.reply().bulk(redis_cluster_node_name(call.server.topology().self));
}

namespace detail {

// Returns the first shard that lists `node` as a replica, or null if there is none.
inline const ClusterShard* first_shard_on_node(const Topology& topology, NodeId node) {
  for (const ClusterShard& shard : topology.shards) {
    if (std::find(shard.replicas.begin(), shard.replicas.end(), node) != shard.replicas.end()) {
      return &shard;
    }
  }
  return nullptr;
}

// Returns the slot ranges of all shards that `node` leads, or "" if it leads none.
inline std::string format_slots_led_by(const Topology& topology, NodeId node) {
  std::string text;
  for (const ClusterShard& shard : topology.shards) {
    if (shard.leader != node) continue;
    for (const SlotRange& range : shard.slots) {
      text += " " + std::to_string(range.first);
      if (range.last != range.first) text += "-" + std::to_string(range.last);
    }
  }
  return text;
}

inline bool is_master(const Topology& topology, NodeId node) {
  return std::ranges::any_of(topology.shards, [node](const ClusterShard& shard) {
    return shard.leader == node || shard.is_partially_replicated;
  });
}

// Returns the node's line in CLUSTER NODES: id, ip:port@peer port, flags, master, ping, pong,
// epoch, link state, slots.
inline std::string format_cluster_nodes_line(const Topology& topology, const ClusterNode& node,
                                             const Session& session) {
  const ClusterShard* shard = first_shard_on_node(topology, node.id);
  const bool is_master = detail::is_master(topology, node.id);
  const bool is_self = node.id == topology.self;
  const bool is_up = is_self || node.connected;
  std::string line = redis_cluster_node_name(node.id) + " " + node.host + ":" +
                     std::to_string(node.client_port(session.port)) + "@" +
                     std::to_string(node.peer_port) + " ";
  line += is_self ? "myself," : "";
  line += is_master ? "master" : "slave";
  if (!is_up) line += node.has_failed ? ",fail" : ",fail?";
  line += " ";
  line += is_master || shard == nullptr || shard->leader == NodeId{}
              ? "-"
              : redis_cluster_node_name(shard->leader);
  line += " 0 0 " + std::to_string(topology.epoch.value);
  line += is_up ? " connected" : " disconnected";
  return line + format_slots_led_by(topology, node.id);
}

inline void write_node_for_cluster_slots(const ClusterNode& node, const Session& session,
                                         resp::Writer& reply) {
  reply.array(4);
  reply.bulk(node.host);
  reply.integer(node.client_port(session.port));
  reply.bulk(redis_cluster_node_name(node.id));
  reply.map(0);  // the map of additional endpoints, such as a hostname, is empty
}

// Returns the shard's leader, followed by its followers. Nodes without a known client address are
// left out, because clients can't use them.
inline std::vector<const ClusterNode*> nodes_of_shard(const Topology& topology,
                                                      const ClusterShard& shard) {
  std::vector<const ClusterNode*> nodes = {topology.find_node_with_address(shard.leader)};
  for (const NodeId id : shard.replicas) {
    if (id != shard.leader) nodes.push_back(topology.find_node_with_address(id));
  }
  std::erase(nodes, nullptr);
  return nodes;
}

inline void write_node_for_cluster_shards(const ClusterNode& node, ClientPort::Kind port_kind,
                                          bool is_master, bool is_up, std::uint64_t offset,
                                          resp::Writer& reply) {
  reply.map(node.tls_port != 0 ? 8 : 7);
  reply.field("id", redis_cluster_node_name(node.id));
  reply.field("port", node.client_port({port_kind, false}));
  if (node.tls_port != 0) reply.field("tls-port", node.client_port({port_kind, true}));
  reply.field("ip", node.host);
  reply.field("endpoint", node.host);
  reply.field("role", is_master ? "master" : "replica");
  reply.field("replication-offset", offset);
  reply.field("health", is_up ? "online" : "fail");
}

// Returns the node that the client has named. If there is none, replies with an error and returns
// null.
inline const ClusterNode* find_named_node_or_reply(const LocalCall& call,
                                                   const Topology& topology) {
  for (const ClusterNode& node : topology.nodes) {
    if (redis_cluster_node_name(node.id) == call.args[2]) return &node;
  }
  call.reply().error("ERR Unknown node " + std::string(call.args[2].substr(0, 128)));
  return nullptr;
}

// Returns the topology as cluster clients see it. Records when the client has seen it.
inline Topology prepare_topology_for_client(const LocalCall& call) {
  call.session.topology_sent_at_ms = call.server.now_ms();
  return redis_cluster_view(call.server.topology());
}

}  // namespace detail

inline void cluster_nodes(const LocalCall& call) {
  const Topology topology = detail::prepare_topology_for_client(call);
  std::string text;
  for (const ClusterNode& node : topology.nodes) {
    if (!node.host.empty())
      text += detail::format_cluster_nodes_line(topology, node, call.session) + "\n";
  }
  call.reply().verbatim("txt", text);
}

// Handles CLUSTER REPLICAS: the lines of CLUSTER NODES for the replicas of a master.
inline void cluster_replicas(const LocalCall& call) {
  const Topology topology = redis_cluster_view(call.server.topology());
  const ClusterNode* master = detail::find_named_node_or_reply(call, topology);
  if (master == nullptr) return;
  if (!detail::is_master(topology, master->id))
    return call.reply().error("ERR The specified node is not a master");
  std::vector<std::string> lines;
  for (const ClusterNode& node : topology.nodes) {
    if (!node.host.empty() && !detail::is_master(topology, node.id))
      lines.push_back(detail::format_cluster_nodes_line(topology, node, call.session));
  }
  resp::Writer reply = call.reply();
  reply.array(lines.size());
  for (const std::string& line : lines) reply.bulk(line);
}

// Handles CLUSTER COUNT-FAILURE-REPORTS: how many other nodes can't reach a node.
inline void cluster_count_failure_reports(const LocalCall& call) {
  const Topology topology = call.server.topology();
  const ClusterNode* node = detail::find_named_node_or_reply(call, topology);
  if (node == nullptr) return;
  const auto reports_failure = [node](const MemberStatus& member) {
    return !member.is_self && member.is_connected && member.status && member.info.id != node->id &&
           std::ranges::count(member.status->reachable_voters, node->id) == 0;
  };
  call.reply().integer(
      std::ranges::count_if(call.server.cluster_status().members, reports_failure));
}

inline void cluster_slots(const LocalCall& call) {
  const Topology topology = detail::prepare_topology_for_client(call);
  std::vector<std::pair<SlotRange, const ClusterShard*>> ranges_with_shards;
  for (const ClusterShard& shard : topology.shards) {
    if (topology.find_node_with_address(shard.leader) == nullptr) continue;
    for (const SlotRange& range : shard.slots) ranges_with_shards.emplace_back(range, &shard);
  }
  std::ranges::sort(ranges_with_shards, {},
                    [](const auto& range_and_shard) { return range_and_shard.first.first; });
  resp::Writer reply = call.reply();
  reply.array(ranges_with_shards.size());
  for (const auto& [range, shard] : ranges_with_shards) {
    auto nodes = detail::nodes_of_shard(topology, *shard);
    const NodeId leader = shard->leader;
    std::erase_if(nodes, [&](const ClusterNode* node) {
      return node->id != leader && !topology.is_up(*node);
    });
    // List the master again as a replica, because phpredis waits forever if it finds no replica to
    // read from. The duplicate confuses node-redis, so it is left out for newer libraries. These
    // are recognized by the name that they send with CLIENT SETINFO.
    if (shard->is_partially_replicated && call.session.lib_name.empty())
      nodes.push_back(nodes.front());
    reply.array(2 + nodes.size());
    reply.integer(range.first);
    reply.integer(range.last);
    for (const ClusterNode* node : nodes)
      detail::write_node_for_cluster_slots(*node, call.session, reply);
  }
}

inline void cluster_shards(const LocalCall& call) {
  const Topology topology = detail::prepare_topology_for_client(call);
  const ClusterStatus status = call.server.cluster_status();
  resp::Writer reply = call.reply();
  reply.array(topology.shards.size());
  for (const ClusterShard& shard : topology.shards) {
    reply.map(2);
    reply.bulk("slots");
    reply.array(2 * shard.slots.size());
    for (const SlotRange& range : shard.slots) {
      reply.integer(range.first);
      reply.integer(range.last);
    }
    const auto nodes = detail::nodes_of_shard(topology, shard);
    reply.bulk("nodes");
    reply.array(nodes.size());
    for (const ClusterNode* node : nodes) {
      const bool is_up = topology.is_up(*node);
      detail::write_node_for_cluster_shards(*node, call.session.port.kind, node->id == shard.leader,
                                            is_up, replication_offset(status, node->id, shard.id),
                                            reply);
    }
  }
}

// ---- Tables -------------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kClusterSubcommands = std::to_array<Command>({
    {.name = "cluster|count-failure-reports", .local = &cluster_count_failure_reports, .arity = 3,
     .flags = kStale, .group = "cluster", .since = "3.0.0",
     .complexity = "O(N) where N is the number of nodes",
     .summary = "Counts the other nodes that can't reach a node", .syntax = "node-id=string"},
    {.name = "cluster|countkeysinslot", .read = &key_commands::count_keys_in_slot, .arity = 3,
     .flags = kStale | kReadOnly | kNoMulti, .group = "cluster", .since = "3.0.0",
     .complexity = "O(N) where N is the number of keys in the slot",
     .summary = "Counts the keys in a slot", .syntax = "slot", .kind = CommandKind::kScan,
     .access_scope = AccessScope::kSlot},
    {.name = "cluster|getkeysinslot", .read = &key_commands::get_keys_in_slot, .arity = 4,
     .flags = kStale | kReadOnly | kNoMulti, .group = "cluster", .since = "3.0.0",
     .complexity = "O(N) where N is the number of keys asked for",
     .summary = "Lists keys in a slot", .syntax = "slot count", .kind = CommandKind::kScan,
     .access_scope = AccessScope::kSlot},
    {.name = "cluster|info", .local = &cluster_info, .arity = 2, .flags = kStale,
     .group = "cluster", .since = "3.0.0", .complexity = "O(1)",
     .summary = "Describes the state of the cluster"},
    {.name = "cluster|keyslot", .local = &cluster_key_slot, .arity = 3, .flags = kStale,
     .group = "cluster", .since = "3.0.0", .complexity = "O(N) where N is the length of the key",
     .summary = "Gets the hash slot of a key", .syntax = "key=string"},
    {.name = "cluster|links", .local = &cluster_links, .arity = 2, .flags = kStale,
     .group = "cluster", .since = "7.0.0", .complexity = "O(N) where N is the number of nodes",
     .summary = "Lists the nodes that this node is connected to"},
    {.name = "cluster|myid", .local = &cluster_my_id, .arity = 2, .flags = kStale,
     .group = "cluster", .since = "3.0.0", .complexity = "O(1)",
     .summary = "Gets the id of this node"},
    {.name = "cluster|myshardid", .local = &cluster_my_shard_id, .arity = 2, .flags = kStale,
     .group = "cluster", .since = "7.2.0", .complexity = "O(1)",
     .summary = "Gets the id that a master shares with its replicas"},
    {.name = "cluster|nodes", .local = &cluster_nodes, .arity = 2, .flags = kStale,
     .group = "cluster", .since = "3.0.0", .complexity = "O(N) where N is the number of nodes",
     .summary = "Lists the nodes and their slots"},
    {.name = "cluster|replicas", .local = &cluster_replicas, .arity = 3, .flags = kStale,
     .group = "cluster", .since = "5.0.0", .complexity = "O(N) where N is the number of nodes",
     .summary = "Lists the replicas of a master", .syntax = "node-id=string"},
    {.name = "cluster|shards", .local = &cluster_shards, .arity = 2, .flags = kStale,
     .group = "cluster", .since = "7.0.0", .complexity = "O(N) where N is the number of nodes",
     .summary = "Lists the shards and their nodes"},
    {.name = "cluster|slaves", .local = &cluster_replicas, .arity = 3, .flags = kStale,
     .group = "cluster", .since = "3.0.0", .complexity = "O(N) where N is the number of nodes",
     .summary = "Lists the replicas of a master", .syntax = "node-id=string"},
    {.name = "cluster|slots", .local = &cluster_slots, .arity = 2, .flags = kStale,
     .group = "cluster", .since = "3.0.0", .complexity = "O(N) where N is the number of nodes",
     .summary = "Maps slot ranges to nodes"},
});
inline constexpr auto kCommands = std::to_array<Command>({
    {.name = "cluster", .arity = -2, .group = "cluster", .since = "3.0.0",
     .complexity = "Depends on subcommand.", .summary = "A container for cluster commands",
     .subcommands = kClusterSubcommands},
});
// clang-format on

}  // namespace seshat::cluster_commands

#endif  // SESHAT_SERVER_COMMANDS_CLUSTER_HPP
