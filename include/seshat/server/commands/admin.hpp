// SPDX-License-Identifier: Apache-2.0
// seshat/server/commands/admin.hpp - SESHAT.*: the state of the cluster, and changes to it.
//
//   MEMBERS, STATUS                              answered from what this node knows
//   LEAVE, PROMOTE, TRANSFER-LEADER, SNAPSHOT    arguments ──> AdminRequest ──> the cluster
//                                                CallReply ──> +OK, or an error with advice
//   TRACE NEXT     traces this connection's next request, and returns the trace id. If that request
//                  is MULTI, the EXEC is traced.
//   TRACE GET 17   returns trace 17, or null if there is none. Returns an empty list while other
//                  nodes still work on the request.
//   TRACE GET      returns the latest traces, including those of sampled and slow requests.
//
// Every node accepts these commands. While no password is set, changes are accepted only from
// clients on the node's own machine: see check_admin_access().
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_COMMANDS_ADMIN_HPP
#define SESHAT_SERVER_COMMANDS_ADMIN_HPP

#include <algorithm>
#include <array>
#include <cstdint>
#include <limits>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/cluster/topology.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/server/control.hpp"

namespace seshat::admin_commands {

inline std::string_view member_state_name(MemberState state) {
  switch (state) {
    case MemberState::kActive:
      return "active";
    case MemberState::kJoining:
      return "joining";
    case MemberState::kLeaving:
      return "leaving";
    case MemberState::kRemoved:
      return "removed";
  }
  return "unknown";
}

namespace detail {

inline void write_optional_number_field(resp::Writer& reply, std::string_view name,
                                        std::optional<std::uint64_t> value) {
  if (value) return reply.field(name, *value);
  reply.bulk(name);
  reply.null();
}

inline void write_boolean_field(resp::Writer& reply, std::string_view name, bool value) {
  reply.bulk(name);
  reply.boolean(value);
}

}  // namespace detail

// ---- MEMBERS ------------------------------------------------------------------------------------

// Handles SESHAT.MEMBERS: replies with one map for each member. "incarnation" is the random id of
// the member's data directory. Times are Unix times in milliseconds.
inline void list_members(const LocalCall& call) {
  const ClusterStatus cluster_status = call.server.cluster_status();
  resp::Writer reply = call.reply();
  reply.array(cluster_status.members.size());
  for (const MemberStatus& member : cluster_status.members) {
    reply.map(13);
    reply.field("id", member.info.id.value);
    reply.field("addr", member.info.addr);
    reply.field("client-addr", member.info.client_addr);
    reply.field("state", member_state_name(member.info.state));
    reply.field("incarnation", to_padded_hex(member.info.incarnation));
    reply.field("joined-at-ms", member.info.joined_at_ms);
    reply.field("max-record-version", member.info.max_record_version);
    // Despite its name, this field holds the capability bits. The name is kept for compatibility
    // with release 1.0.
    reply.field("max-operation-version", member.info.capabilities);
    detail::write_boolean_field(reply, "connected", member.is_connected);
    detail::write_boolean_field(reply, "self", member.is_self);
    reply.field("zone", member.info.zone);
    reply.field(
        "max-cluster-version",
        cluster_version_to_string(cluster_version_of_record(member.info.max_record_version)));
    detail::write_boolean_field(reply, "lua", (member.info.capabilities & kCanRunScripts) != 0);
  }
}

// ---- STATUS -------------------------------------------------------------------------------------

// One row of the SESHAT.STATUS reply: the state of one Raft group on one member.
struct StatusRow {
  const MemberStatus* member = nullptr;
  GroupId group;
  std::optional<GroupStatus> status = {};  // nullopt if the member has not reported this group
  // The number of committed log entries that the member has not applied yet.
  std::optional<std::uint64_t> apply_lag_entries = {};
  std::string_view role = "unknown";  // Raft role; "unknown" while the node is disconnected
  // The member's state, normally taken from the member list. It is "down" while the member is
  // disconnected, and "restoring" while the member restores this Raft group.
  std::string_view state = "unknown";
};

namespace detail {

// Returns the commit index of the group's leader. Without a leader, returns the highest commit
// index that any member has reported.
inline Index group_commit_index(const ClusterStatus& cluster_status, GroupId group) {
  Index max_commit_index;
  Index leader_commit_index;
  Term leader_term;
  for (const MemberStatus& member : cluster_status.members) {
    if (!member.status) continue;
    for (const GroupStatus& status : member.status->groups) {
      if (status.group != group) continue;
      max_commit_index = std::max(max_commit_index, status.commit_index);
      if (!member.is_connected || status.role != raft::Role::kLeader) continue;
      if (status.term < leader_term) continue;
      leader_term = status.term;
      leader_commit_index = status.commit_index;
    }
  }
  return leader_term == Term{} ? max_commit_index : leader_commit_index;
}

// Returns the Raft role that SESHAT.STATUS shows. The role of a disconnected node is "unknown",
// because its last report may be out of date.
inline std::string_view displayed_role_name(const MemberStatus& member, const GroupStatus& status) {
  if (!member.is_connected) return "unknown";
  const bool is_joining = member.info.state == MemberState::kJoining;
  if (is_joining && status.role == raft::Role::kFollower) return "learner";
  return raft::role_name(status.role);
}

// Returns the SESHAT.STATUS row for `group` on `member`. The member's lag is computed from the Raft
// group's `commit_index`.
inline StatusRow make_status_row(const MemberStatus& member, GroupId group, Index commit_index) {
  StatusRow row{&member, group};
  row.state = member.is_connected ? member_state_name(member.info.state) : "down";
  if (!member.status) return row;
  const std::vector<GroupStatus>& groups = member.status->groups;
  const auto found = std::find_if(groups.begin(), groups.end(),
                                  [&](const GroupStatus& g) { return g.group == group; });
  if (found == groups.end()) return row;
  row.status = *found;
  row.apply_lag_entries =
      commit_index > found->applied_index ? commit_index.value - found->applied_index.value : 0;
  row.role = displayed_role_name(member, *found);
  if (member.is_connected && found->is_restoring_snapshot) row.state = "restoring";
  if (member.is_connected && found->conflicting_incarnation != 0) row.state = "two-histories";
  return row;
}

inline std::string_view group_kind_name(const RoutingTable& routing, GroupId id) {
  const GroupInfo* group = routing.find_group(id);
  if (group == nullptr || (group->owns_keys() && !routing.is_unsharded_cluster())) return "shard";
  if (group->is_partially_replicated) return "spare";
  return std::array{"data", "system", "sql"}.at(static_cast<std::size_t>(group->kind));
}

// Writes one row of SESHAT.STATUS as a map: the state of one member in one Raft group.
inline void write_status_row(const StatusRow& row, const RoutingTable& routing,
                             resp::Writer& reply) {
  const MemberStatus& member = *row.member;
  const std::optional<GroupStatus>& status = row.status;
  const auto value_if_reported = [&](auto get_field) {
    return status ? std::optional<std::uint64_t>(get_field(*status)) : std::nullopt;
  };
  reply.map(18);
  reply.field("node", member.info.id.value);
  reply.field("address",
              member.info.client_addr.empty() ? member.info.addr : member.info.client_addr);
  reply.field("group", row.group.value);
  reply.field("role", row.role);
  write_optional_number_field(reply, "term",
                              value_if_reported([](const GroupStatus& s) { return s.term.value; }));
  write_optional_number_field(
      reply, "leader", value_if_reported([](const GroupStatus& s) { return s.leader.value; }));
  write_optional_number_field(reply, "commit", value_if_reported([](const GroupStatus& s) {
                                return s.commit_index.value;
                              }));
  write_optional_number_field(reply, "applied", value_if_reported([](const GroupStatus& s) {
                                return s.applied_index.value;
                              }));
  write_optional_number_field(reply, "lag", row.apply_lag_entries);
  write_optional_number_field(
      reply, "log-entries", value_if_reported([](const GroupStatus& s) {
        return s.last_index < s.first_index ? 0 : s.last_index.value - s.first_index.value + 1;
      }));
  write_optional_number_field(
      reply, "log-bytes", value_if_reported([](const GroupStatus& s) { return s.log_size_bytes; }));
  write_optional_number_field(reply, "snapshot", value_if_reported([](const GroupStatus& s) {
                                return s.snapshot_index.value;
                              }));
  reply.field("state", row.state);
  reply.field("version", member.status ? member.status->version : "");
  write_optional_number_field(reply, "heard-ms-ago",
                              member.status ? std::optional(member.status_age_ms) : std::nullopt);
  reply.field("kind", group_kind_name(routing, row.group));
  const std::uint64_t priority = member.status ? member.status->leader_priority : 0;
  write_optional_number_field(reply, "leader-priority",
                              priority != 0 ? std::optional(priority) : std::nullopt);
  reply.field("tls-port", member.info.client_tls_port);
}

}  // namespace detail

// Returns the rows of SESHAT.STATUS, one for each Raft group on each member. The rows are sorted by
// node and then by group.
inline std::vector<StatusRow> make_status_rows(const ClusterStatus& cluster_status) {
  std::map<GroupId, Index> commit_index_by_group;
  for (const MemberStatus& member : cluster_status.members) {
    if (!member.status) continue;
    for (const GroupStatus& status : member.status->groups)
      commit_index_by_group[status.group] = {};
  }
  // If no node has reported its groups yet, list the system group and the first data group.
  // Otherwise, the table would be empty.
  if (commit_index_by_group.empty())
    commit_index_by_group = {{kSystemGroup, {}}, {kFirstDataGroup, {}}};
  for (auto& [group, commit_index] : commit_index_by_group)
    commit_index = detail::group_commit_index(cluster_status, group);
  std::vector<StatusRow> rows;
  for (const MemberStatus& member : cluster_status.members) {
    if (member.info.state == MemberState::kRemoved) continue;
    for (const auto& [group, commit_index] : commit_index_by_group) {
      const StatusRow row = detail::make_status_row(member, group, commit_index);
      if (!row.status || !row.status->lacks_replica || row.status->is_restoring_snapshot)
        rows.push_back(row);
    }
  }
  return rows;
}

// Handles SESHAT.STATUS: replies with one map for each Raft group on each member. Unknown values
// are null. Later releases may add fields, but must never remove one.
inline void show_status(const LocalCall& call) {
  const ClusterStatus cluster_status = call.server.cluster_status();
  const std::vector<StatusRow> rows = make_status_rows(cluster_status);
  resp::Writer reply = call.reply();
  reply.array(rows.size());
  for (const StatusRow& row : rows) detail::write_status_row(row, call.server.routing(), reply);
}

// ---- SHARDS, FORWARD ----------------------------------------------------------------------------

// Handles SESHAT.SHARDS: replies with one map for each shard. The counts of keys, bytes and writes
// come from this node's replica of the shard. Without a local replica, the counts come from the
// shard's leader. If there is no leader either, the counts are null.
inline void list_shards(const LocalCall& call) {
  const Topology topology = call.server.topology();
  const auto node_id_if_known = [](NodeId node) {
    return node == NodeId{} ? std::nullopt : std::optional(node.value);
  };
  resp::Writer reply = call.reply();
  reply.array(topology.shards.size());
  for (const ClusterShard& shard : topology.shards) {
    const ShardUsage usage = call.server.shard_usage(shard.id);
    reply.map(12);
    reply.field("shard", shard.id.value);
    const bool has_slots = !shard.slots.empty();
    detail::write_optional_number_field(
        reply, "first-slot", has_slots ? std::optional(shard.slots.front().first) : std::nullopt);
    detail::write_optional_number_field(
        reply, "last-slot", has_slots ? std::optional(shard.slots.back().last) : std::nullopt);
    std::vector<std::uint32_t> databases;
    for (std::uint32_t i = 1; i < call.session.database_count; ++i) {
      if (call.server.routing().shard_of(i, 0) == shard.id) databases.push_back(i);
    }
    reply.bulk("databases");
    reply.array(databases.size());
    for (const std::uint32_t database : databases) reply.integer(database);
    detail::write_optional_number_field(
        reply, "leader", node_id_if_known(shard.has_leader ? shard.leader : NodeId{}));
    detail::write_optional_number_field(reply, "preferred-leader",
                                        node_id_if_known(shard.preferred_leader));
    reply.bulk("replicas");
    reply.array(shard.replicas.size());
    for (const NodeId node : shard.replicas) reply.integer(node.value);
    reply.bulk("wanted-replicas");
    reply.array(shard.wanted_replicas.size());
    for (const NodeId node : shard.wanted_replicas) reply.integer(node.value);
    const bool is_usage_known =
        shard.has_leader || std::ranges::count(shard.replicas, topology.self) != 0;
    const auto usage_if_known = [&](std::uint64_t value) {
      return is_usage_known ? std::optional(value) : std::nullopt;
    };
    detail::write_optional_number_field(reply, "keys", usage_if_known(usage.key_count));
    detail::write_optional_number_field(reply, "bytes", usage_if_known(usage.size_bytes));
    detail::write_optional_number_field(reply, "writes-per-sec",
                                        usage_if_known(usage.writes_per_sec));
    reply.bulk("slots");  // the first and the last slot of each range
    reply.array(2 * shard.slots.size());
    for (const auto [first, last] : shard.slots) {
      reply.integer(first);
      reply.integer(last);
    }
  }
}

// Replies with the progress of the last SESHAT.RESHARD or SESHAT.MOVE; see KeyMoveStatus.
inline void show_move_progress(const LocalCall& call) {
  const KeyMoveStatus status = call.server.topology().move_status;
  resp::Writer reply = call.reply();
  reply.map(7);
  reply.field("plan", status.plan_number);
  reply.field("goal", status.request_description);
  reply.field("state", status.is_active ? "active" : status.is_cancelled ? "cancelled" : "done");
  reply.field("percent", status.percent_done);
  reply.field("step", status.current_step);
  reply.field("sent-bytes", status.sent_bytes);
  reply.field("problem", status.problem);
}

// Handles SESHAT.FORWARD: from now on, this node forwards each of the client's requests to the
// leader of its shard, instead of replying MOVED.
inline void enable_forwarding(const LocalCall& call) {
  call.session.wants_forwarding = true;
  call.reply().simple_string("OK");
}

// ---- Changes ------------------------------------------------------------------------------------

namespace detail {

// Parses "COMMAND node-id" into `request`. Accepts a final FORCE if `allows_force` is set. Returns
// an error text, or nullopt on success.
inline std::optional<std::string> parse_node_id_command(Args args, AdminAction action,
                                                        bool allows_force, AdminRequest& request) {
  request.action = action;
  const auto id = resp::parse_integer(args[1]);
  if (!id || *id < 1) {
    return "ERR invalid node id " + quote_for_error(args[1]) + ": must be a number from 1 to " +
           std::to_string(std::numeric_limits<std::int64_t>::max()) +
           "; SESHAT.MEMBERS lists the members";
  }
  request.node = NodeId{static_cast<std::uint64_t>(*id)};
  if (args.size() == 2) return std::nullopt;
  request.force = allows_force && args.size() == 3 && equals_ignoring_case(args[2], "force");
  if (request.force) return std::nullopt;
  const bool is_force_option = equals_ignoring_case(args[2], "force");
  return "ERR syntax error at " +
         quote_for_error(args[is_force_option && args.size() > 3 ? 3 : 2]) + ": " +
         to_upper(args[0]) + (allows_force ? " node-id [FORCE]" : " node-id");
}

}  // namespace detail

// Each function below parses one command, such as SESHAT.LEAVE, into `request`. Each returns an
// error text, or nullopt on success.
inline std::optional<std::string> parse_leave(Args args, AdminRequest& request) {
  return detail::parse_node_id_command(args, AdminAction::kLeave, true, request);
}

inline std::optional<std::string> parse_promote(Args args, AdminRequest& request) {
  return detail::parse_node_id_command(args, AdminAction::kPromote, true, request);
}

inline std::optional<std::string> parse_transfer_leader(Args args, AdminRequest& request) {
  if (args.size() == 2)
    return detail::parse_node_id_command(args, AdminAction::kTransferLeader, false, request);
  const bool has_shard_option = args.size() == 4 && equals_ignoring_case(args[2], "shard");
  const auto shard = has_shard_option ? parse_number<std::uint64_t>(args[3]) : std::nullopt;
  if (!shard) return "ERR syntax error: SESHAT.TRANSFER-LEADER node-id [SHARD shard]";
  request.shard = GroupId{*shard};
  return detail::parse_node_id_command(args.first(2), AdminAction::kPreferLeader, false, request);
}

inline std::optional<std::string> parse_reshard(Args args, AdminRequest& request) {
  request.action = args.size() == 2 && equals_ignoring_case(args[1], "cancel")
                       ? AdminAction::kCancelMoves
                       : AdminAction::kReshard;
  if (request.action == AdminAction::kCancelMoves) return std::nullopt;
  request.shard_count = parse_number<std::uint32_t>(args[1]).value_or(0);
  for (const std::string_view option : args.subspan(2)) {
    const bool is_force_option = equals_ignoring_case(option, "force");
    if (!is_force_option && !equals_ignoring_case(option, "keepdb0"))
      return "ERR syntax error: SESHAT.RESHARD shards [KEEPDB0] [FORCE] | CANCEL";
    (is_force_option ? request.force : request.keeps_database_0_unsharded) = true;
  }
  return std::nullopt;
}

inline std::optional<std::string> parse_move(Args args, AdminRequest& request) {
  request.action = AdminAction::kMove;
  request.force = args.size() == 5 && equals_ignoring_case(args[4], "force");
  request.shard.value = parse_number<std::uint64_t>(args[3]).value_or(0);
  const bool moves_slots = equals_ignoring_case(args[1], "slots");
  if ((!moves_slots && !equals_ignoring_case(args[1], "database")) ||
      (args.size() > 4 && !request.force))
    return "ERR syntax error: SESHAT.MOVE SLOTS first[-last] | DATABASE number  shard | NEW  "
           "[FORCE]";
  if (request.shard == GroupId{} && !equals_ignoring_case(args[3], "new"))
    return "ERR invalid shard " + quote_for_error(args[3]) + ": must be its number, or new";
  const std::size_t dash_position = moves_slots ? args[2].find('-') : std::string_view::npos;
  const Slot first_slot_or_database =
      parse_number<Slot>(args[2].substr(0, dash_position)).value_or(kSlotCount);
  const Slot last_slot = parse_number<Slot>(args[2].substr(dash_position + 1)).value_or(kSlotCount);
  request.keys = moves_slots                   ? KeySet{{{first_slot_or_database, last_slot}}}
                 : first_slot_or_database == 0 ? KeySet{{{0, kSlotCount - 1}}}
                                               : KeySet{{}, {first_slot_or_database}};
  if (request.keys->is_valid()) return std::nullopt;
  return moves_slots ? "ERR invalid slots " + quote_for_error(args[2]) +
                           ": must be one, or a range within 0-16383"
                     : "ERR invalid database " + quote_for_error(args[2]) +
                           ": must be a number from 0 to 1023";
}

inline std::optional<std::string> parse_compact(Args, AdminRequest& request) {
  request.action = AdminAction::kCompact;
  return std::nullopt;
}

inline std::optional<std::string> parse_snapshot(Args, AdminRequest& request) {
  request.action = AdminAction::kSnapshot;
  return std::nullopt;
}

// ---- Access checks, and replies to admin requests -----------------------------------------------

// Returns an error text if this client may not use the command, and nullopt otherwise.
inline std::optional<std::string> check_admin_access(const Command& command,
                                                     const Session& session) {
  const bool is_admin_command =
      command.kind == CommandKind::kAdmin || command.kind == CommandKind::kRequest;
  if (!is_admin_command || session.has_sent_correct_password) return std::nullopt;
  if (is_local_client(session.address, session.local_address)) return std::nullopt;
  return "DENIED " + to_upper(command.name) +
         " is allowed from this machine only while no password is set: log in to the machine of "
         "any node and send it from there, to an address of that machine";
}

// Writes the cluster's response to an admin request as a RESP reply. The error INPROGRESS means
// that the requested change may still take effect. After any other error, nothing was changed.
inline void write_admin_reply(const CallReply& reply, resp::Writer& writer) {
  switch (reply.status) {
    case CallStatus::kAccepted:
      return writer.simple_string(reply.reason.empty() ? "OK" : reply.reason);
    case CallStatus::kNotLeader:
      return writer.error("CLUSTERDOWN no leader, election in progress");
    case CallStatus::kNotReady:
      return writer.error("TRYAGAIN " + reply.reason);
    case CallStatus::kInProgress:
      return writer.error("INPROGRESS " + reply.reason);
    case CallStatus::kDuplicateId:
    case CallStatus::kWrongCluster:
    case CallStatus::kRefused:
      break;
  }
  writer.error("ERR " + (reply.reason.empty() ? std::string("refused") : reply.reason));
}

// ---- TRACE --------------------------------------------------------------------------------------

namespace detail {

inline void write_trace_span(const TraceSpan& span, resp::Writer& reply) {
  reply.map(5);
  reply.field("name", span.name);
  reply.field("node", span.node.value);
  reply.field("depth", span.depth);
  reply.field("begin-us", span.begin_us);
  reply.field("took-us", span.duration_us);
}

inline void write_trace(const RequestTrace& trace, resp::Writer& reply) {
  reply.map(7);
  reply.field("id", trace.id);
  reply.field("at-us", trace.started_at_us);
  reply.field("command", trace.command);
  reply.bulk("failed");
  reply.boolean(trace.has_failed);
  reply.field("group", trace.group.value);
  reply.field("index", trace.log_index.value);
  reply.bulk("steps");
  reply.array(trace.spans.size());
  for (const TraceSpan& span : trace.spans) write_trace_span(span, reply);
}

}  // namespace detail

// Handles SESHAT.TRACE NEXT: reserves a trace id for the next request, and replies with the id.
inline void trace_next(const LocalCall& call) {
  if (call.session.next_trace_id == 0)
    call.session.next_trace_id = call.server.tracer.new_trace_id();
  call.reply().integer(call.session.next_trace_id);
}

// Implements SESHAT.TRACE GET [id].
inline void get_traces(const LocalCall& call) {
  std::optional<std::int64_t> trace_id;
  if (call.args.size() > 3) return call.reply().error("ERR syntax error");
  if (call.args.size() == 3) {
    trace_id = resp::parse_integer(call.args[2]);
    if (!trace_id) return call.reply().error("ERR value is not an integer or out of range");
  }
  const RequestTracer& tracer = call.server.tracer;
  std::vector<const RequestTrace*> matching_traces;
  for (const RequestTrace& trace : tracer.recent_traces()) {
    if (!trace_id || trace.id == static_cast<std::uint64_t>(*trace_id))
      matching_traces.push_back(&trace);
  }
  resp::Writer reply = call.reply();
  if (trace_id && matching_traces.empty() &&
      !tracer.is_trace_pending(static_cast<std::uint64_t>(*trace_id))) {
    return reply.null();
  }
  reply.array(matching_traces.size());
  for (const RequestTrace* trace : matching_traces) detail::write_trace(*trace, reply);
}

// ---- Tables -------------------------------------------------------------------------------------

inline constexpr std::uint32_t kClusterAdminFlags = kDangerous | kNoScript | kAdminCommandFlags;

// clang-format off
inline constexpr auto kTraceSubcommands = std::to_array<Command>({
    {.name = "seshat.trace|get", .local = &get_traces, .arity = -2, .flags = kAdminCommandFlags,
     .group = "server", .since = "1.0.0", .complexity = "O(N) where N is the number of traces",
     .summary = "Lists the latest traces of requests, or one of them", .syntax = "[trace-id]"},
    {.name = "seshat.trace|next", .local = &trace_next, .arity = 2, .flags = kAdminCommandFlags,
     .group = "server", .since = "1.0.0", .complexity = "O(1)",
     .summary = "Traces the next request of this connection, and returns the id of the trace"},
});
inline constexpr auto kCommands = std::to_array<Command>({
    {.name = "seshat.compact", .admin = &parse_compact, .arity = 1, .flags = kClusterAdminFlags,
     .group = "server", .since = "1.1.0",
     .complexity = "O(N) where N is the size of the data, in the background",
     .summary = "Frees the disk space of deleted data on this node"},
    {.name = "seshat.forward", .local = &enable_forwarding, .arity = 1,
     .flags = kConnectionCommandFlags | kNoScript | kFast, .group = "connection", .since = "1.0.0",
     .complexity = "O(1)",
     .summary = "Forwards the requests of this connection to their leaders, instead of MOVED"},
    {.name = "seshat.leave", .admin = &parse_leave, .arity = -2, .flags = kClusterAdminFlags,
     .group = "server", .since = "0.2.0",
     .complexity = "Waits for two changes of the configuration of each group",
     .summary = "Removes a member from the cluster", .syntax = "node-id [FORCE]"},
    {.name = "seshat.members", .local = &list_members, .arity = 1, .flags = kClusterAdminFlags,
     .group = "server", .since = "0.2.0", .complexity = "O(N) where N is the number of members",
     .summary = "Lists the members of the cluster"},
    {.name = "seshat.move", .admin = &parse_move, .arity = -4, .flags = kClusterAdminFlags,
     .group = "server", .since = "1.0.0",
     .complexity = "O(N) where N is the number of keys that move, in the background",
     .summary = "Begins to move slots or a database to another shard",
     .syntax = "(keys: SLOTS range | DATABASE db) (to: shard=integer | NEW) [FORCE]"},
    {.name = "seshat.moves", .local = &show_move_progress, .arity = 1, .flags = kClusterAdminFlags,
     .group = "server", .since = "1.0.0", .complexity = "O(1)",
     .summary = "Shows the progress of the last SESHAT.RESHARD or SESHAT.MOVE"},
    {.name = "seshat.promote", .admin = &parse_promote, .arity = -2, .flags = kClusterAdminFlags,
     .group = "server", .since = "0.2.0",
     .complexity = "Waits for two changes of the configuration of each group",
     .summary = "Makes a learner a voter", .syntax = "node-id [FORCE]"},
    {.name = "seshat.reshard", .admin = &parse_reshard, .arity = -2, .flags = kClusterAdminFlags,
     .group = "server", .since = "1.0.0",
     .complexity = "O(N) where N is the number of keys that move, in the background",
     .summary = "Begins to change the number of shards, or cancels all moves",
     .syntax = "(goal: shards=integer | CANCEL) [KEEPDB0] [FORCE]"},
    {.name = "seshat.shards", .local = &list_shards, .arity = 1, .flags = kClusterAdminFlags,
     .group = "server", .since = "1.0.0", .complexity = "O(N) where N is the number of shards",
     .summary = "Lists the shards with their leaders, sizes and load"},
    {.name = "seshat.snapshot", .admin = &parse_snapshot, .arity = 1, .flags = kClusterAdminFlags,
     .group = "server", .since = "0.2.0",
     .complexity = "O(N) where N is the number of keys, in the background",
     .summary = "Builds a snapshot of every group on this node"},
    {.name = "seshat.status", .local = &show_status, .arity = 1, .flags = kClusterAdminFlags,
     .group = "server", .since = "0.2.0",
     .complexity = "O(N) where N is the number of members and groups",
     .summary = "Shows the state of every group on every member"},
    {.name = "seshat.trace", .arity = -2, .group = "server", .since = "1.0.0",
     .complexity = "Depends on subcommand.",
     .summary = "A container for commands about where requests spend their time",
     .subcommands = kTraceSubcommands},
    {.name = "seshat.transfer-leader", .admin = &parse_transfer_leader, .arity = -2,
     .flags = kClusterAdminFlags, .group = "server", .since = "0.2.0",
     .complexity = "Waits for an election in each group",
     .summary = "Makes a member the leader, or that of one of many shards",
     .syntax = "node-id [SHARD shard=integer]"},
});
// clang-format on

}  // namespace seshat::admin_commands

#endif  // SESHAT_SERVER_COMMANDS_ADMIN_HPP
