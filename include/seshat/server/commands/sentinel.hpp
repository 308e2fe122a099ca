// SPDX-License-Identifier: Apache-2.0
// seshat/server/commands/sentinel.hpp - ROLE and SENTINEL: how clients of Redis Sentinel find the
// leader.
//
//   client ── SENTINEL GET-MASTER-ADDR-BY-NAME mymaster ──> any node ──> the leader's address
//   client ── ROLE ──> the leader ──> "master"
//
// A Sentinel client first asks a Sentinel for the master's address. In Seshat, every node acts as a
// Sentinel on its normal client port. It reports the Raft leader as the master, whatever master
// name the client asks for. SENTINEL MASTERS takes no name, so it lists the names in
// client.master_names.
//
// With several shards, the name "db3" stands for the leader of database 3. A node that leads any
// shard reports itself as a master, and forwards requests for other shards to their leaders.
// A follower that forwards a client's requests does the same; see ServerControl::acts_as_master().
//
// During an election, Connection delays these commands, so that the reply names the new leader. If
// no majority of the nodes is up, there is no master. The reply is then null, or marks the master
// as down (flags s_down and o_down). Clients that have subscribed to +switch-master get a message
// when the leader changes (SwitchMasterAnnouncer in server/subscriptions.hpp).
//
// Replies have the fields of Redis 7.4. Fields that have no meaning here are 0.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_COMMANDS_SENTINEL_HPP
#define SESHAT_SERVER_COMMANDS_SENTINEL_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/cluster/topology.hpp"
#include "seshat/server/control.hpp"
#include "seshat/server/subscriptions.hpp"

namespace seshat::sentinel_commands {

namespace detail {

using ReplyFields = std::vector<std::pair<std::string_view, std::string>>;

// Returns the shard for a master name such as "mymaster" or "db3".
inline const ClusterShard& shard_for_master_name(const LocalCall& call, const Topology& topology,
                                                 std::string_view master_name) {
  static const ClusterShard kUnknownShard;
  const GroupId id =
      SwitchMasterAnnouncer::shard_for_master_name(call.server.routing(), master_name);
  const auto found = std::ranges::find(topology.shards, id, &ClusterShard::id);
  return found == topology.shards.end() ? kUnknownShard : *found;
}

// Returns the shard's leader. During an election, returns the previous leader. Returns nullptr if
// the leader or its address is unknown.
inline const ClusterNode* last_known_leader(const Topology& topology, const ClusterShard& shard) {
  const ClusterNode* node = topology.find_node(shard.leader);
  return node == nullptr || node->host.empty() ? nullptr : node;
}

// Returns the shard's current leader, or null if there is none.
inline const ClusterNode* current_leader(const Topology& topology, const ClusterShard& shard) {
  return shard.has_leader ? last_known_leader(topology, shard) : nullptr;
}

inline bool is_node_reachable(const Topology& topology, const ClusterNode& node) {
  return node.connected || node.id == topology.self;
}

// Returns all members whose client address is known, except the node `excluded_id`.
inline std::vector<const ClusterNode*> addressable_nodes_except(const Topology& topology,
                                                                NodeId excluded_id) {
  std::vector<const ClusterNode*> nodes;
  for (const ClusterNode& node : topology.nodes) {
    if (node.id != excluded_id && !node.host.empty()) nodes.push_back(&node);
  }
  return nodes;
}

inline void write_field_map(const ReplyFields& fields, resp::Writer& reply) {
  reply.map(fields.size());
  for (const auto& [name, value] : fields) {
    reply.field(name, value);
  }
}

// Returns the reply fields that masters, replicas and Sentinels have in common.
inline ReplyFields common_instance_fields(const LocalCall& call, const ClusterNode* node,
                                          std::string name, std::string flags) {
  const std::string port =
      std::to_string(node == nullptr ? 0 : node->client_port(call.session.uses_tls));
  return {{"name", std::move(name)},
          {"ip", node == nullptr ? "" : node->host},
          {"port", port},
          {"runid", node == nullptr ? "" : redis_cluster_node_name(node->id)},
          {"flags", std::move(flags)},
          {"link-pending-commands", "0"},
          {"link-refcount", "1"},
          {"last-ping-sent", "0"},
          {"last-ok-ping-reply", "0"},
          {"last-ping-reply", "0"},
          {"down-after-milliseconds", "0"}};
}

inline void append_fields(ReplyFields& fields, ReplyFields extra_fields) {
  std::ranges::move(extra_fields, std::back_inserter(fields));
}

// Writes the fields that SENTINEL MASTER reports for `master_name`.
inline void write_master_info(const LocalCall& call, const Topology& topology,
                              std::string_view master_name, resp::Writer& reply) {
  const ClusterShard& shard = shard_for_master_name(call, topology, master_name);
  const ClusterNode* leader = last_known_leader(topology, shard);
  const std::size_t follower_count =
      addressable_nodes_except(topology, leader == nullptr ? NodeId{} : leader->id).size();
  const std::size_t other_sentinel_count = addressable_nodes_except(topology, topology.self).size();
  const bool has_leader = current_leader(topology, shard) != nullptr;
  ReplyFields fields = common_instance_fields(call, leader, std::string(master_name),
                                              has_leader ? "master" : "master,s_down,o_down");
  append_fields(fields, {{"info-refresh", "0"},
                         {"role-reported", "master"},
                         {"role-reported-time", "0"},
                         {"config-epoch", std::to_string(topology.epoch.value)},
                         {"num-slaves", std::to_string(follower_count)},
                         {"num-other-sentinels", std::to_string(other_sentinel_count)},
                         {"quorum", std::to_string(topology.nodes.size() / 2 + 1)},
                         {"failover-timeout", "0"},
                         {"parallel-syncs", "1"}});
  write_field_map(fields, reply);
}

}  // namespace detail

// ---- ROLE ---------------------------------------------------------------------------------------

inline void role(const LocalCall& call) {
  const Topology topology = call.server.topology();
  const ClusterStatus status = call.server.cluster_status();
  const ClusterShard* const led_shard = topology.first_shard_led_by(topology.self);
  const ClusterShard& shard =
      led_shard != nullptr ? *led_shard : detail::shard_for_master_name(call, topology, {});
  const ClusterNode* leader = detail::current_leader(topology, shard);
  const auto own_replication_offset =
      static_cast<std::int64_t>(replication_offset(status, topology.self, shard.id));
  resp::Writer reply = call.reply();
  const bool is_leader = leader != nullptr && leader->id == topology.self;
  if (!is_leader && !call.server.acts_as_master(call.session)) {
    reply.array(5);
    reply.bulk("slave");
    reply.bulk(leader == nullptr ? "" : leader->host);
    reply.integer(leader == nullptr ? 0 : leader->client_port(call.session.uses_tls));
    reply.bulk(leader == nullptr ? "connect" : "connected");
    return reply.integer(own_replication_offset);
  }
  auto followers = detail::addressable_nodes_except(topology, topology.self);
  std::erase_if(followers, [](const ClusterNode* node) { return !node->connected; });
  reply.array(3);
  reply.bulk("master");
  reply.integer(own_replication_offset);
  reply.array(followers.size());
  for (const ClusterNode* follower : followers) {
    reply.array(3);
    reply.bulk(follower->host);
    reply.bulk(std::to_string(follower->client_port(call.session.uses_tls)));
    reply.bulk(std::to_string(replication_offset(status, follower->id, shard.id)));
  }
}

// ---- SENTINEL -----------------------------------------------------------------------------------

inline void get_master_address(const LocalCall& call) {
  call.server.switch_master_announcer.add_master_name(call.args[2]);
  const Topology topology = call.server.topology();
  const ClusterNode* leader =
      detail::current_leader(topology, detail::shard_for_master_name(call, topology, call.args[2]));
  resp::Writer reply = call.reply();
  if (leader == nullptr) return reply.null_array();
  reply.array(2);
  reply.bulk(leader->host);
  reply.bulk(std::to_string(leader->client_port(call.session.uses_tls)));
}

// Handles SENTINEL MASTER name.
inline void describe_master(const LocalCall& call) {
  resp::Writer reply = call.reply();
  detail::write_master_info(call, call.server.topology(), call.args[2], reply);
}

// Handles SENTINEL MASTERS.
inline void list_masters(const LocalCall& call) {
  const Topology topology = call.server.topology();
  const std::vector<std::string_view> configured_master_names =
      split(call.server.sentinel_master_names, ", ");
  std::vector<std::string> names(configured_master_names.begin(), configured_master_names.end());
  for (std::uint32_t i = 1; i < call.session.database_count; ++i) {
    if (call.server.routing().key_scope_in_database(i) == KeyScope::Kind::kDatabase)
      names.push_back("db" + std::to_string(i));
  }
  resp::Writer reply = call.reply();
  reply.array(names.size());
  for (const std::string_view master_name : names)
    detail::write_master_info(call, topology, master_name, reply);
}

// Handles SENTINEL REPLICAS: lists all nodes except the shard's leader.
inline void list_replicas(const LocalCall& call) {
  const Topology topology = call.server.topology();
  const ClusterStatus status = call.server.cluster_status();
  const ClusterShard& shard = detail::shard_for_master_name(call, topology, call.args[2]);
  const ClusterNode* leader = detail::last_known_leader(topology, shard);
  const auto nodes =
      detail::addressable_nodes_except(topology, leader == nullptr ? NodeId{} : leader->id);
  const std::string master_port =
      std::to_string(leader == nullptr ? 0 : leader->client_port(call.session.uses_tls));
  resp::Writer reply = call.reply();
  reply.array(nodes.size());
  for (const ClusterNode* node : nodes) {
    const bool is_up = detail::is_node_reachable(topology, *node);
    const std::string port = std::to_string(node->client_port(call.session.uses_tls));
    detail::ReplyFields fields = detail::common_instance_fields(
        call, node, node->host + ":" + port, is_up ? "slave" : "s_down,slave,disconnected");
    detail::append_fields(
        fields,
        {{"info-refresh", "0"},
         {"role-reported", "slave"},
         {"role-reported-time", "0"},
         {"master-link-down-time", "0"},
         {"master-link-status", is_up && leader != nullptr ? "ok" : "err"},
         {"master-host", leader == nullptr ? "?" : leader->host},
         {"master-port", master_port},
         {"slave-priority", "100"},
         {"slave-repl-offset", std::to_string(replication_offset(status, node->id, shard.id))},
         {"replica-announced", "1"}});
    detail::write_field_map(fields, reply);
  }
}

// Handles SENTINEL SENTINELS: lists the other nodes. Clients add them to their list of Sentinels.
inline void list_sentinels(const LocalCall& call) {
  call.server.switch_master_announcer.add_master_name(call.args[2]);
  const Topology topology = call.server.topology();
  const auto nodes = detail::addressable_nodes_except(topology, topology.self);
  resp::Writer reply = call.reply();
  reply.array(nodes.size());
  for (const ClusterNode* node : nodes) {
    detail::ReplyFields fields = detail::common_instance_fields(
        call, node, redis_cluster_node_name(node->id),
        node->connected ? "sentinel" : "s_down,sentinel,disconnected");
    detail::append_fields(
        fields, {{"last-hello-message", "0"}, {"voted-leader", "?"}, {"voted-leader-epoch", "0"}});
    detail::write_field_map(fields, reply);
  }
}

// Handles SENTINEL CKQUORUM: replies OK if a majority of the nodes is up.
inline void check_quorum(const LocalCall& call) {
  const Topology topology = call.server.topology();
  const auto reachable_count =
      static_cast<std::size_t>(std::ranges::count_if(topology.nodes, [&](const ClusterNode& node) {
        return detail::is_node_reachable(topology, node);
      }));
  const std::string usable_sentinels_text = std::to_string(reachable_count) + " usable Sentinels. ";
  if (reachable_count > topology.nodes.size() / 2) {
    return call.reply().simple_string("OK " + usable_sentinels_text +
                                      "Quorum and failover authorization can be reached");
  }
  call.reply().error(
      "NOQUORUM " + usable_sentinels_text +
      "Not enough available Sentinels to reach the majority and authorize a failover");
}

// Handles SENTINEL MYID.
inline void my_id(const LocalCall& call) {
  call.reply().bulk(redis_cluster_node_name(call.server.topology().self));
}

// ---- Tables -------------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kSentinelSubcommands = std::to_array<Command>({
    {.name = "sentinel|ckquorum", .local = &check_quorum, .arity = 3,
     .flags = kNoScriptLoadingStaleFlags, .group = "sentinel", .since = "2.8.4",
     .complexity = "O(N) where N is the number of nodes",
     .summary = "Checks whether a majority of the nodes is connected", .syntax = "master-name"},
    {.name = "sentinel|get-master-addr-by-name", .local = &get_master_address, .arity = 3,
     .flags = kNoScriptLoadingStaleFlags, .group = "sentinel", .since = "2.8.4",
     .complexity = "O(N) where N is the number of nodes",
     .summary = "Gets the address of the leader", .syntax = "master-name"},
    {.name = "sentinel|master", .local = &describe_master, .arity = 3,
     .flags = kNoScriptLoadingStaleFlags, .group = "sentinel", .since = "2.8.4",
     .complexity = "O(N) where N is the number of nodes", .summary = "Describes the leader",
     .syntax = "master-name"},
    {.name = "sentinel|masters", .local = &list_masters, .arity = 2,
     .flags = kNoScriptLoadingStaleFlags, .group = "sentinel", .since = "2.8.4",
     .complexity = "O(N) where N is the number of nodes",
     .summary = "Describes the leader, once for each of client.master_names"},
    {.name = "sentinel|myid", .local = &my_id, .arity = 2, .flags = kNoScriptLoadingStaleFlags,
     .group = "sentinel", .since = "6.2.0", .complexity = "O(1)",
     .summary = "Gets the id of this node"},
    {.name = "sentinel|replicas", .local = &list_replicas, .arity = 3,
     .flags = kNoScriptLoadingStaleFlags, .group = "sentinel", .since = "5.0.0",
     .complexity = "O(N) where N is the number of nodes", .summary = "Lists the followers",
     .syntax = "master-name"},
    {.name = "sentinel|sentinels", .local = &list_sentinels, .arity = 3,
     .flags = kNoScriptLoadingStaleFlags, .group = "sentinel", .since = "2.8.4",
     .complexity = "O(N) where N is the number of nodes",
     .summary = "Lists the other nodes, because each node is a Sentinel",
     .syntax = "master-name"},
    {.name = "sentinel|slaves", .local = &list_replicas, .arity = 3,
     .flags = kNoScriptLoadingStaleFlags, .group = "sentinel", .since = "2.8.0",
     .complexity = "O(N) where N is the number of nodes", .summary = "Lists the followers",
     .syntax = "master-name"},
});
inline constexpr auto kCommands = std::to_array<Command>({
    {.name = "role", .local = &role, .arity = 1,
     .flags = kNoScriptLoadingStaleFlags | kFast | kDangerous, .group = "server", .since = "2.8.12",
     .complexity = "O(1)",
     .summary = "Tells whether this node leads, and which nodes follow or lead it"},
    {.name = "sentinel", .arity = -2, .group = "sentinel", .since = "2.8.4",
     .complexity = "Depends on subcommand.",
     .summary = "A container for commands with which clients find the leader",
     .subcommands = kSentinelSubcommands},
});
// clang-format on

}  // namespace seshat::sentinel_commands

#endif  // SESHAT_SERVER_COMMANDS_SENTINEL_HPP
