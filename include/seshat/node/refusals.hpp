// SPDX-License-Identifier: Apache-2.0
// seshat/node/refusals.hpp - the errors with which a node refuses a request.
//
// Threads: the event loop only.
#ifndef SESHAT_NODE_REFUSALS_HPP
#define SESHAT_NODE_REFUSALS_HPP

#include <optional>
#include <string>

#include "seshat/cluster/history_guard.hpp"
#include "seshat/format/error_codes.hpp"
#include "seshat/kv.hpp"
#include "seshat/node/cluster_member.hpp"

namespace seshat::refusals {

// Returns the MOVED error that redirects a client to the leader. Returns "" if the leader's address
// is unknown.
inline std::string moved_error_text(const Membership& membership,
                                    Config::MovedReplyFormat moved_reply_format, Slot slot,
                                    NodeId leader, ClientPort port) {
  // Never redirect to this node or to an unknown leader: clients follow MOVED without checking it.
  if (leader == NodeId{} || leader == membership.self().node_id) return {};
  const ClusterNode node = membership.addresses_for_clients(leader);
  if (node.host.empty()) return {};
  if (moved_reply_format == Config::MovedReplyFormat::kRedis) {
    // As in Redis, an IPv6 address gets no brackets: clients split the address at the last colon.
    return "MOVED " + std::to_string(slot) + " " + node.host + ":" +
           std::to_string(node.client_port(port));
  }
  return "MOVED " + std::to_string(leader.value);
}

inline std::string cannot_vote_error_text(const Membership& membership) {
  std::string text = "CLUSTERDOWN no leader, and this node may not vote yet";
  const std::optional<NodeId> blocking_peer = membership.peer_blocking_our_vote();
  if (!blocking_peer) return text + ": the cluster has not accepted it";
  return text + ": it is new, and node " + std::to_string(blocking_peer->value) +
         " has data; if you do not need that data, start that node with an empty data directory";
}

// The state of this node that error_text() needs.
struct RefusalContext {
  const ClusterMember& local_member;
  const Replica& replica;  // this node's replica of the group that refused the request
  Config::MovedReplyFormat moved_reply_format;
  bool is_restoring_snapshot = false;
  bool has_storage_failed = false;
};

// Returns the error that a client gets for `refusal`. `slot` goes into a MOVED error; pass nullopt
// if the request can't be redirected.
inline std::string error_text(const RefusalContext& context, std::optional<Slot> slot,
                              Refusal refusal, ClientPort port) {
  const GroupId group = context.replica.group();
  const Placement& placement = context.local_member.placement();
  switch (refusal) {
    case Refusal::kTimeout:
      return format_error(ErrorCode::kTimeout);
    case Refusal::kOutcomeUnknown:
      return format_error(ErrorCode::kOutcomeUnknown,
                          context.has_storage_failed ? "storage failed" : "leadership was lost") +
             " while this write was in flight; it may or may not have happened";
    case Refusal::kLogFull:
      return format_error(ErrorCode::kBusy,
                          "the Raft log is full, because the disk or other nodes are too slow "
                          "for storage.memory_mb; nothing was done");
    case Refusal::kDiskFailed:
      return "ERR storage failure";
    case Refusal::kBusy:
      return format_error(ErrorCode::kBusy,
                          "too many requests wait for the leader; nothing was done");
    case Refusal::kReplyTooLarge:
      return "ERR the leader's reply is too large to be forwarded; the command was executed";
    case Refusal::kRequestTooLarge:
      return "ERR request too large for another node: it needs more "
             "limits.max_memory_per_write_mb on all nodes; nothing was done";
    case Refusal::kPaused:
      return format_error(ErrorCode::kTryAgain,
                          "this node lacks recent writes, because its disk is low; use another "
                          "node, or enlarge the disk");
    case Refusal::kRetry:
      return std::string(kv::kKeyLockedOrMovingError);
    case Refusal::kNoQuorum:
      if (context.replica.raft().has_halted()) break;
      if (placement.has_local_replica(group)
              ? !context.local_member.can_reach_majority(context.replica)
              : placement.find_remote_leadership(group)->lacks_quorum) {
        // Send NOQUORUM only if this node knows which peers are alive. The error must be certain,
        // because clients do not retry after it.
        if (!context.local_member.can_detect_down_peers()) break;
        const std::string nodes_phrase = !placement.is_partially_replicated(group)
                                             ? "nodes"
                                             : "nodes of shard " + std::to_string(group.value);
        return "NOQUORUM a majority of the " + nodes_phrase + " can't be reached; nothing was done";
      }
      if (!context.local_member.may_vote_in_system_group())
        return cannot_vote_error_text(context.local_member.membership());
      break;
    case Refusal::kNotLeader:
      break;
  }
  if (context.replica.raft().has_halted()) return "CLUSTERDOWN " + why_halted(context.replica);
  const NodeId leader = placement.leader(group);
  std::string moved_error = slot ? moved_error_text(context.local_member.membership(),
                                                    context.moved_reply_format, *slot, leader, port)
                                 : "";
  if (!moved_error.empty()) return moved_error;
  if (placement.has_local_replica(group) && context.is_restoring_snapshot) {
    return "LOADING this node is restoring a snapshot and does not know the leader";
  }
  return "CLUSTERDOWN no leader, election in progress";
}

}  // namespace seshat::refusals

#endif  // SESHAT_NODE_REFUSALS_HPP
