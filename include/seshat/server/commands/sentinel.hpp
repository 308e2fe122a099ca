// SPDX-License-Identifier: Apache-2.0
// seshat/server/commands/sentinel.hpp - SENTINEL: how clients of Redis Sentinel find the leader.
//
//   client ── SENTINEL GET-MASTER-ADDR-BY-NAME mymaster ──> any node ──> the leader's address
//   client ── ROLE ──> the leader ──> "master"
//
// A Sentinel client first asks a Sentinel for the master's address. In Seshat, every node is a
// Sentinel. Its Sentinel port (config/client_port.hpp) says so, and serves no keys. Its other ports
// answer SENTINEL, too. A node reports the main port of the Raft leader as the master, whatever
// name the client asks for. SENTINEL MASTERS takes no name, so it lists client.master_names.
//
// With several shards, the name "db3" stands for the leader of database 3.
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
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/cluster/topology.hpp"
#include "seshat/node/metrics.hpp"
#include "seshat/server/control.hpp"

namespace seshat::sentinel_commands {

namespace detail {

using ReplyFields = std::vector<std::pair<std::string_view, std::string>>;

// Returns the shard for a master name such as "mymaster" or "db3".
inline ClusterShard shard_for_master_name(const LocalCall& call, const Topology& topology,
                                          std::string_view master_name) {
  return topology.shard(call.server.switch_master_announcer.shard_for_master_name(
      call.server.routing(), master_name));
}

// Returns the port at which the client finds the keys of `node`, or 0 if `node` is null.
inline std::string main_port(const LocalCall& call, const ClusterNode* node) {
  return std::to_string(
      node == nullptr ? 0 : node->client_port({.uses_tls = call.session.port.uses_tls}));
}

// Returns the shard's current leader, or null if there is none.
inline const ClusterNode* current_leader(const Topology& topology, const ClusterShard& shard) {
  return shard.has_leader ? topology.find_node_with_address(shard.leader) : nullptr;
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

// Returns the replicas of the master `leader`, which may be null. A Sentinel port names none if all
// nodes call themselves masters. StackExchange.Redis would otherwise pick any of them, and keep it
// after its death.
inline std::vector<const ClusterNode*> replicas_of(const LocalCall& call, const Topology& topology,
                                                   const ClusterNode* leader) {
  if (call.session.mode == ServerMode::kSentinel &&
      call.server.main_port_mode == ServerMode::kStandalone)
    return {};
  return addressable_nodes_except(topology, leader == nullptr ? NodeId{} : leader->id);
}

inline void write_field_map(const ReplyFields& fields, resp::Writer& reply) {
  reply.map(fields.size());
  for (const auto& [name, value] : fields) {
    reply.field(name, value);
  }
}

// Returns the reply fields that masters, replicas and Sentinels have in common.
inline ReplyFields common_instance_fields(const ClusterNode* node, std::string port,
                                          std::string name, const std::string& flags) {
  ReplyFields fields = {{"name", std::move(name)},
                        {"ip", node == nullptr ? "" : node->host},
                        {"port", std::move(port)},
                        {"runid", node == nullptr ? "" : redis_cluster_node_name(node->id)},
                        {"flags", flags},
                        {"link-pending-commands", "0"},
                        {"link-refcount", "1"},
                        {"last-ping-sent", "0"},
                        {"last-ok-ping-reply", "0"},
                        {"last-ping-reply", "0"}};
  if (flags.find("s_down") != std::string::npos) fields.emplace_back("s-down-time", "0");
  if (flags.find("o_down") != std::string::npos) fields.emplace_back("o-down-time", "0");
  fields.emplace_back("down-after-milliseconds", "0");
  return fields;
}

inline void append_fields(ReplyFields& fields, ReplyFields extra_fields) {
  std::ranges::move(extra_fields, std::back_inserter(fields));
}

// Writes the fields that SENTINEL MASTER reports for `master_name`.
inline void write_master_info(const LocalCall& call, const Topology& topology,
                              std::string_view master_name, resp::Writer& reply) {
  const ClusterShard shard = shard_for_master_name(call, topology, master_name);
  const ClusterNode* leader = topology.find_node_with_address(shard.leader);
  const std::size_t follower_count = replicas_of(call, topology, leader).size();
  const std::size_t other_sentinel_count = addressable_nodes_except(topology, topology.self).size();
  const bool has_leader = current_leader(topology, shard) != nullptr;
  ReplyFields fields =
      common_instance_fields(leader, main_port(call, leader), std::string(master_name),
                             has_leader ? "master" : "s_down,o_down,master,disconnected");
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

// ---- The Sentinel port --------------------------------------------------------------------------

// Returns whether the Sentinel port has this top-level command.
[[nodiscard]] inline bool is_served_by_sentinel(const Command& command) {
  constexpr auto kNames = std::to_array<std::string_view>(
      {"auth", "client", "command", "hello", "info", "ping", "psubscribe", "punsubscribe", "quit",
       "role", "sentinel", "subscribe", "unsubscribe"});
  return std::ranges::count(kNames, command.name) != 0;
}

// Returns whether the Sentinel port must refuse this subcommand, because it shares the node's
// clients with the other ports.
[[nodiscard]] inline bool affects_clients_of_keys(const Command& subcommand) {
  constexpr auto kNames = std::to_array<std::string_view>(
      {"client|kill", "client|pause", "client|tracking", "client|unblock", "client|unpause"});
  return std::ranges::count(kNames, subcommand.name) != 0;
}

[[nodiscard]] inline std::string unknown_command_error(const Command& command) {
  return "ERR unknown command '" + std::string(command.name) +
         "', because this port is a Sentinel; SENTINEL GET-MASTER-ADDR-BY-NAME names the port for "
         "keys";
}

// Appends the section "sentinel" of INFO.
inline void append_info_section(const LocalCall& call, std::string& out) {
  const Topology topology = call.server.topology();
  const std::vector<std::string> names = call.server.master_names(call.session);
  node_info::append_field(out, "sentinel_masters", names.size());
  out +=
      "sentinel_tilt:0\r\nsentinel_tilt_since_seconds:-1\r\nsentinel_running_scripts:0\r\n"
      "sentinel_scripts_queue_length:0\r\nsentinel_simulate_failure_flags:0\r\n";
  for (std::size_t i = 0; i < names.size(); ++i) {
    const ClusterShard shard = detail::shard_for_master_name(call, topology, names[i]);
    const ClusterNode* leader = topology.find_node_with_address(shard.leader);
    node_info::append_field(
        out, "master" + std::to_string(i),
        "name=" + names[i] +
            ",status=" + (detail::current_leader(topology, shard) != nullptr ? "ok" : "odown") +
            ",address=" + (leader == nullptr ? "" : leader->host) + ":" +
            detail::main_port(call, leader) + ",slaves=" +
            std::to_string(detail::replicas_of(call, topology, leader).size()) + ",sentinels=" +
            std::to_string(detail::addressable_nodes_except(topology, topology.self).size() + 1));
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
  reply.bulk(detail::main_port(call, leader));
}

// Handles SENTINEL MASTER name.
inline void describe_master(const LocalCall& call) {
  resp::Writer reply = call.reply();
  detail::write_master_info(call, call.server.topology(), call.args[2], reply);
}

// Handles SENTINEL MASTERS. It is in the same ACL category as INFO: StackExchange.Redis takes a
// server that answers it for a Sentinel, unless INFO says otherwise.
inline void list_masters(const LocalCall& call) {
  const Topology topology = call.server.topology();
  const std::vector<std::string> names = call.server.master_names(call.session);
  resp::Writer reply = call.reply();
  reply.array(names.size());
  for (const std::string_view master_name : names)
    detail::write_master_info(call, topology, master_name, reply);
}

// Handles SENTINEL REPLICAS.
inline void list_replicas(const LocalCall& call) {
  const Topology topology = call.server.topology();
  const ClusterStatus status = call.server.cluster_status();
  const ClusterShard shard = detail::shard_for_master_name(call, topology, call.args[2]);
  const ClusterNode* leader = topology.find_node_with_address(shard.leader);
  const auto nodes = detail::replicas_of(call, topology, leader);
  resp::Writer reply = call.reply();
  reply.array(nodes.size());
  for (const ClusterNode* node : nodes) {
    const bool is_up = topology.is_up(*node);
    const std::string port = detail::main_port(call, node);
    detail::ReplyFields fields = detail::common_instance_fields(
        node, port, node->host + ":" + port, is_up ? "slave" : "s_down,slave,disconnected");
    detail::append_fields(
        fields,
        {{"info-refresh", "0"},
         {"role-reported", "slave"},
         {"role-reported-time", "0"},
         {"master-link-down-time", "0"},
         {"master-link-status", is_up && leader != nullptr ? "ok" : "err"},
         {"master-host", leader == nullptr ? "?" : leader->host},
         {"master-port", detail::main_port(call, leader)},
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
        node, std::to_string(node->client_port(call.session.port)),
        redis_cluster_node_name(node->id),
        node->connected ? "sentinel" : "s_down,sentinel,disconnected");
    detail::append_fields(
        fields, {{"last-hello-message", "0"}, {"voted-leader", "?"}, {"voted-leader-epoch", "0"}});
    detail::write_field_map(fields, reply);
  }
}

// Handles SENTINEL CKQUORUM: replies OK if a majority of the nodes is up.
inline void check_quorum(const LocalCall& call) {
  const Topology topology = call.server.topology();
  const auto reachable_count = static_cast<std::size_t>(std::ranges::count_if(
      topology.nodes, [&](const ClusterNode& node) { return topology.is_up(node); }));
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
     .flags = kNoScriptLoadingStaleFlags | kDangerous, .group = "sentinel", .since = "2.8.4",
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
    {.name = "sentinel", .arity = -2, .group = "sentinel", .since = "2.8.4",
     .complexity = "Depends on subcommand.",
     .summary = "A container for commands with which clients find the leader",
     .subcommands = kSentinelSubcommands},
});
// clang-format on

}  // namespace seshat::sentinel_commands

#endif  // SESHAT_SERVER_COMMANDS_SENTINEL_HPP
