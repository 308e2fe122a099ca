// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/history_guard.hpp - halts a group in which a peer has committed other entries.
//
//   a peer's status ──> TermHistory (cluster/history.hpp) ──┬──> the replica halts; one log line;
//   a peer's message ──> Raft ──────────────────────────────┘    the status asks the peer to halt
//
// Both histories have acknowledged writes, so only the operator can choose. The halt is not stored.
// It ends with a restart, and returns if the node meets the other history again.
//
// Threads: the event loop only.
#ifndef SESHAT_CLUSTER_HISTORY_GUARD_HPP
#define SESHAT_CLUSTER_HISTORY_GUARD_HPP

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "seshat/base/log.hpp"
#include "seshat/cluster/membership.hpp"
#include "seshat/cluster/replica.hpp"

namespace seshat {

// Explains to clients and probes why a replica has halted.
[[nodiscard]] inline std::string why_halted(const Replica& replica) {
  return "group " + std::to_string(replica.group().value) + " has two histories: node " +
         std::to_string(replica.raft().conflicting_peer().value) +
         " has committed other writes than this node; see docs/recovery.md";
}

// Compares the history of each local replica with those of its peers.
class HistoryGuard {
 public:
  using SaveTerms = std::function<void(std::vector<TermStart>)>;  // see Storage::set_term_starts()

  HistoryGuard(const std::map<GroupId, Replica*>& replicas, const Membership& membership,
               SaveTerms save_terms, const Logger& logger)
      : replicas_(replicas),
        membership_(membership),
        save_terms_(std::move(save_terms)),
        logger_(logger) {}

  // Checks a peer's status. Call it before the Raft messages of the same frame are handled.
  void on_peer_status(NodeId peer, const NodeStatus& status) {
    for (const GroupStatus& group : status.groups) {
      const auto found = replicas_.find(group.group);
      if (found == replicas_.end() || found->second->raft().has_halted()) continue;
      Replica& replica = *found->second;
      if (group.conflicting_incarnation == membership_.self().incarnation ||
          replica.history().conflicts_with(replica.commit_position(), group)) {
        replica.halt(peer);
      } else if (group.commit_term != Term{}) {
        replica.on_committed_elsewhere({group.commit_term, group.commit_index});
      }
    }
  }
  // Adds the history of each group to this node's status. The only voter of a group reports none.
  // It may be a copy from before the others joined, and one node alone must not halt a cluster.
  void fill_status(NodeStatus& status) const {
    for (GroupStatus& group : status.groups) {
      Replica& replica = *replicas_.at(group.group);
      if (replica.raft().configuration().voters == std::vector{replica.raft().id()}) continue;
      group.commit_term = replica.commit_position().term;
      if (!replica.history().starts().empty()) group.term_start = replica.history().starts().back();
      if (conflicting_incarnations_.contains(group.group))
        group.conflicting_incarnation = conflicting_incarnations_.at(group.group);
    }
  }
  // Saves new terms, and reports new conflicts. Returns true if the peers need a new status.
  [[nodiscard]] bool tick() {
    const std::size_t known_conflict_count = conflicting_incarnations_.size();
    bool has_new_terms = false;
    for (const auto& [id, replica] : replicas_) {
      has_new_terms = replica->history().take_changed_flag() || has_new_terms;
      if (replica->raft().has_halted() && !conflicting_incarnations_.contains(id)) report(*replica);
    }
    if (has_new_terms) save_terms();
    return conflicting_incarnations_.size() != known_conflict_count;
  }
  [[nodiscard]] bool has_conflict() const {
    return std::ranges::any_of(replicas_,
                               [](const auto& entry) { return entry.second->raft().has_halted(); });
  }

 private:
  void report(const Replica& replica) {
    const NodeId peer = replica.raft().conflicting_peer();
    conflicting_incarnations_[replica.group()] =
        membership_.peer_hello(peer).value_or(Hello{}).incarnation;
    logger_.error(
        "a group has two histories, probably because a node started from an old copy of its disk. "
        "Both are kept, and this node no longer serves the group. Stop all nodes, and choose one "
        "history with seshat recover; see \"Two histories\" in docs/recovery.md",
        {{"group", replica.group()},
         {"peer", peer},
         {"commit_term", replica.commit_position().term},
         {"commit_index", replica.raft().commit_index()}});
  }
  void save_terms() {
    std::vector<TermStart> all_starts;
    for (const auto& [id, replica] : replicas_) {
      const std::vector<TermStart>& starts = replica->history().starts();
      all_starts.insert(all_starts.end(), starts.begin(), starts.end());
    }
    save_terms_(std::move(all_starts));
  }

  const std::map<GroupId, Replica*>& replicas_;
  const Membership& membership_;
  const SaveTerms save_terms_;
  const Logger& logger_;
  // For each halted group, the data directory with the other history. A node id would also match
  // the empty node that replaces it.
  std::map<GroupId, std::uint64_t> conflicting_incarnations_;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_HISTORY_GUARD_HPP
