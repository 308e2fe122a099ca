// SPDX-License-Identifier: Apache-2.0
// seshat/server/commands/replication.hpp - a node's role, as ROLE, INFO and HELLO show it.
//
//   the port is    these nodes call themselves a master
//   cluster        each leader of a shard; after SESHAT.FORWARD, every node
//   standalone     every node
//   replicated     the leader of the first shard
//
// A master lists the other connected nodes as its replicas. An offset is the index of the last
// applied log entry. Those of other nodes can be a second old. Replies have the fields of Redis 7.4.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_COMMANDS_REPLICATION_HPP
#define SESHAT_SERVER_COMMANDS_REPLICATION_HPP

#include <array>
#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "seshat/cluster/topology.hpp"
#include "seshat/node/metrics.hpp"
#include "seshat/server/control.hpp"

namespace seshat::replication {

// This node's role, as one client sees it.
struct Role {
  Topology topology;
  ClusterShard shard = {};  // the shard that the replies describe
  bool is_master = false;

  [[nodiscard]] std::vector<ClusterNode> replicas() const {
    std::vector<ClusterNode> nodes = is_master ? topology.nodes : std::vector<ClusterNode>();
    std::erase_if(nodes, [this](const ClusterNode& node) {
      return node.id == topology.self || !node.connected || node.host.empty();
    });
    return nodes;
  }
  // Returns the shard's leader. While there is none, returns the previous one, as Redis does. The
  // host is empty if that node is unknown.
  [[nodiscard]] ClusterNode master() const {
    const ClusterNode* node = topology.find_node_with_address(shard.leader);
    return node == nullptr || node->id == topology.self ? ClusterNode{} : *node;
  }
  [[nodiscard]] bool is_link_up() const { return shard.has_leader && master().connected; }
};

[[nodiscard]] inline Role describe(const LocalCall& call) {
  Role role{call.server.topology()};
  const Topology& topology = role.topology;
  const bool has_one_master = call.session.mode == ServerMode::kReplicated;
  const ClusterShard* led_shard =
      has_one_master ? nullptr : topology.first_shard_led_by(topology.self);
  role.shard =
      led_shard != nullptr ? *led_shard : topology.shard(call.server.routing().shard_of(0, 0));
  role.is_master = (role.shard.has_leader && role.shard.leader == topology.self) ||
                   (call.session.wants_forwarding && !has_one_master);
  return role;
}

namespace detail {

inline void append_link_to_master(const Role& role, const ClusterStatus& status, ClientPort port,
                                  std::string& out) {
  using node_info::append_field;
  const ClusterNode master = role.master();
  const GroupStatus own = status.group_status(role.topology.self, role.shard.id);
  const std::uint64_t silent_secs = status.report_age_ms(master.id) / 1000;
  append_field(out, "master_host", master.host);
  append_field(out, "master_port", master.host.empty() ? 0 : master.client_port(port));
  append_field(out, "master_link_status", role.is_link_up() ? "up" : "down");
  append_field(out, "master_last_io_seconds_ago",
               role.is_link_up() ? std::to_string(silent_secs) : "-1");
  append_field(out, "master_sync_in_progress", own.is_restoring_snapshot ? 1 : 0);
  append_field(out, "slave_read_repl_offset", own.last_index.value);
  append_field(out, "slave_repl_offset", own.applied_index.value);
  if (own.is_restoring_snapshot) {  // the size of a snapshot is not known before its end
    out +=
        "master_sync_total_bytes:-1\r\nmaster_sync_read_bytes:0\r\nmaster_sync_left_bytes:-1\r\n"
        "master_sync_perc:0.00\r\nmaster_sync_last_io_seconds_ago:0\r\n";
  }
  if (!role.is_link_up())
    append_field(out, "master_link_down_since_seconds",
                 master.host.empty() ? "-1" : std::to_string(silent_secs));
  out += "slave_priority:100\r\nslave_read_only:1\r\nreplica_announced:1\r\n";
}

}  // namespace detail

// Appends the section "replication" of INFO. The Raft log stands for Redis' backlog.
inline void append_info_section(const LocalCall& call, std::string& out) {
  using node_info::append_field;
  const Role role = describe(call);
  const ClusterStatus status = call.server.cluster_status();
  append_field(out, "role", role.is_master ? "master" : "slave");
  if (!role.is_master) detail::append_link_to_master(role, status, call.session.port, out);
  const std::vector<ClusterNode> replicas = role.replicas();
  append_field(out, "connected_slaves", replicas.size());
  for (std::size_t i = 0; i < replicas.size(); ++i) {
    const ClusterNode& node = replicas[i];
    const GroupStatus replica = status.group_status(node.id, role.shard.id);
    append_field(out, "slave" + std::to_string(i),
                 "ip=" + node.host +
                     ",port=" + std::to_string(node.client_port(call.session.port)) +
                     ",state=" + (replica.is_restoring_snapshot ? "send_bulk" : "online") +
                     ",offset=" + std::to_string(replica.applied_index.value) +
                     ",lag=" + std::to_string(status.report_age_ms(node.id) / 1000));
  }
  const GroupStatus own = status.group_status(role.topology.self, role.shard.id);
  constexpr std::size_t kReplicationIdDigits = 40;
  std::string replication_id = role.topology.cluster_id;
  replication_id.resize(kReplicationIdDigits, '0');
  append_field(out, "master_failover_state", "no-failover");
  append_field(out, "master_replid", replication_id);
  append_field(out, "master_replid2", std::string(kReplicationIdDigits, '0'));
  append_field(out, "master_repl_offset", own.applied_index.value);
  out += "second_repl_offset:-1\r\nrepl_backlog_active:1\r\n";
  append_field(out, "repl_backlog_size", own.log_size_bytes);
  append_field(out, "repl_backlog_first_byte_offset", own.first_index.value);
  append_field(out, "repl_backlog_histlen", own.log_size_bytes);
}

// Handles ROLE.
inline void write_role(const LocalCall& call) {
  resp::Writer reply = call.reply();
  if (call.session.mode == ServerMode::kSentinel) {
    const std::vector<std::string> names = call.server.master_names(call.session);
    reply.array(2);
    reply.bulk("sentinel");
    reply.array(names.size());
    for (const std::string& name : names) reply.bulk(name);
    return;
  }
  const Role role = describe(call);
  const ClusterStatus status = call.server.cluster_status();
  const auto own_offset =
      static_cast<std::int64_t>(replication_offset(status, role.topology.self, role.shard.id));
  if (!role.is_master) {
    const ClusterNode master = role.master();
    reply.array(5);
    reply.bulk("slave");
    reply.bulk(master.host);
    reply.integer(master.host.empty() ? 0 : master.client_port(call.session.port));
    reply.bulk(role.is_link_up() ? "connected" : "connect");
    return reply.integer(role.is_link_up() ? own_offset : -1);
  }
  const std::vector<ClusterNode> replicas = role.replicas();
  reply.array(3);
  reply.bulk("master");
  reply.integer(own_offset);
  reply.array(replicas.size());
  for (const ClusterNode& node : replicas) {
    reply.array(3);
    reply.bulk(node.host);
    reply.bulk(std::to_string(node.client_port(call.session.port)));
    reply.bulk(std::to_string(replication_offset(status, node.id, role.shard.id)));
  }
}

// clang-format off
inline constexpr auto kCommands = std::to_array<Command>({
    {.name = "role", .local = &write_role, .arity = 1,
     .flags = kNoScriptLoadingStaleFlags | kFast | kDangerous, .group = "server", .since = "2.8.12",
     .complexity = "O(1)",
     .summary = "Tells whether this node leads, and which nodes follow or lead it"},
});
// clang-format on

}  // namespace seshat::replication

#endif  // SESHAT_SERVER_COMMANDS_REPLICATION_HPP
