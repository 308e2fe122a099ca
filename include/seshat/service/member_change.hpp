// SPDX-License-Identifier: Apache-2.0
// seshat/service/member_change.hpp - adds or removes one member, step by step (§6).
//
// Threads: the event loop of its Driver.
#ifndef SESHAT_SERVICE_MEMBER_CHANGE_HPP
#define SESHAT_SERVICE_MEMBER_CHANGE_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "seshat/service/peers.hpp"
#include "seshat/service/status.hpp"

namespace seshat::service {

struct MemberChange {
  // Takes the next step, and returns the reply once there is one. A failure does not name the leader yet.
  [[nodiscard]] std::optional<Reply> advance(raft::Raft& raft, std::uint64_t now_ms,
                                             const Peers::Peer& member) const;

  raft::NodeId id;
  bool adds;
  raft::Index first_index;  // a member that has this entry has been running since the call
  OnReply done;
  std::uint64_t deadline_ms;

 private:
  [[nodiscard]] std::optional<Reply> propose_next_members(raft::Raft& raft,
                                                          std::uint64_t now_ms) const;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline std::optional<Reply> MemberChange::advance(raft::Raft& raft, std::uint64_t now_ms,
                                                  const Peers::Peer& member) const {
  const raft::Configuration& members = raft.configuration();
  const bool is_settled = !members.is_joint() && raft.configuration_index() <= raft.last_applied();
  if (is_settled && (adds ? members.is_voter(id) : !members.has(id))) return Reply("");
  if (adds && member.is_refused)
    return Failure{Failure::Kind::kRefused,
                   "member " + std::to_string(id.value) +
                       " can't take part: " + member.refusal_reason +
                       ". Remove it, and add one with a new id and an empty folder",
                   0, true};
  if (now_ms >= deadline_ms) {
    const std::string problem =
        member.unreachable_reason.empty() ? "it is slow" : member.unreachable_reason;
    return Failure{
        Failure::Kind::kTimeout,
        "the change of member " + std::to_string(id.value) + " has not finished: " + problem, 0,
        true};
  }
  if (!raft.is_leader() && raft.last_applied() == raft.commit_index())
    return Failure{Failure::Kind::kNotLeader, "this member no longer leads", 0, true};
  return is_settled && raft.is_leader() ? propose_next_members(raft, now_ms) : std::nullopt;
}

// A new member is a learner until it has caught up, so that commits never wait for it (thesis 4.2.1).
// Returns a failure, if any.
inline std::optional<Reply> MemberChange::propose_next_members(raft::Raft& raft,
                                                               std::uint64_t now_ms) const {
  raft::Configuration next = raft.configuration();
  std::map<raft::NodeId, raft::PeerStatus> peers;
  for (const raft::PeerStatus& peer : raft.peers()) peers[peer.id] = peer;
  const bool has_caught_up =
      peers[id].match_index >= std::max(first_index, raft.log().base_index());
  std::erase(next.voters, id);
  std::erase(next.learners, id);
  if (adds) (has_caught_up ? next.voters : next.learners).push_back(id);
  // Without a running majority of the next voters, the group would stop for good.
  peers[raft.id()] = {raft.id(), {}, first_index, false, true};
  if (!next.is_quorum(
          [&](raft::NodeId voter) { return peers[voter].match_index >= first_index; })) {
    if (next.is_quorum([&](raft::NodeId voter) { return peers[voter].reachable; }))
      return std::nullopt;
    return Failure{Failure::Kind::kRefused, "after this change, no majority would be running"};
  }
  (void)raft.change_members(now_ms, next.voters, next.learners);  // a refusal means "later"
  return std::nullopt;
}

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_MEMBER_CHANGE_HPP
