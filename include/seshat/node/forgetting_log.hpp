// SPDX-License-Identifier: Apache-2.0
// seshat/node/forgetting_log.hpp - logs when members lose Raft entries, and when they catch up.
//
// Threads: the event loop only.
#ifndef SESHAT_NODE_FORGETTING_LOG_HPP
#define SESHAT_NODE_FORGETTING_LOG_HPP

#include <map>
#include <set>
#include <string>

#include "seshat/base/log.hpp"
#include "seshat/cluster/replica.hpp"

namespace seshat {

// Logs when a member has lost Raft entries that it had acknowledged, and when it has caught up.
class LostEntriesLogger {
 public:
  LostEntriesLogger(const Logger& logger, const std::string& data_dir)
      : logger_(logger), data_dir_(data_dir) {}

  // Logs which members have lost acknowledged entries, or have caught up, since the last call. This
  // node's own loss is logged only after it is recorded on disk, so that the warning stays true
  // after a crash.
  void log_losses_and_recoveries(const std::map<GroupId, Replica*>& replicas) {
    for (const auto& [group, replica] : replicas) {
      const raft::Raft& raft = replica->raft();
      if (raft.has_forgotten() && !raft.is_hard_state_durable()) {
        groups_with_unreported_loss_.insert(group);
        continue;
      }
      std::vector<NodeId> members_with_lost_entries = raft.members_that_forgot();
      // This node's own warning was postponed above, until the loss was on disk. Log that warning
      // even if the node has caught up by now. The next call then reports the catch-up.
      if (groups_with_unreported_loss_.erase(group) != 0 && !raft.has_forgotten())
        members_with_lost_entries.push_back(raft.id());
      if (members_with_lost_entries.empty() && warned_members_by_group_.empty()) continue;
      const std::vector<NodeId> previously_warned_members =
          std::exchange(warned_members_by_group_[group], members_with_lost_entries);
      if (members_with_lost_entries.empty()) warned_members_by_group_.erase(group);
      for (const NodeId member : members_with_lost_entries) {
        if (std::ranges::count(previously_warned_members, member) == 0)
          warn_of_lost_entries(group, member, raft);
      }
      for (const NodeId member : previously_warned_members) {
        if (std::ranges::count(members_with_lost_entries, member) != 0) continue;
        if (member == raft.id()) {
          logger_.info("this node has caught up, and votes again", {{"group", group}});
        } else if (raft.is_leader() && raft.configuration().has(member)) {
          logger_.info("a member has caught up, and counts again",
                       {{"group", group}, {"peer", member}});
        }
      }
    }
  }

 private:
  void warn_of_lost_entries(GroupId group, NodeId member, const raft::Raft& raft) {
    if (member == raft.id()) {
      logger_.warn(
          "this node has forgotten entries that it had acknowledged, and does not vote until a "
          "leader has sent them again. Unless it was started from an old copy of its data, check "
          "its disk",
          {{"group", group}, {"data_dir", data_dir_}});
    } else {
      logger_.warn(
          "a member has forgotten entries that it had acknowledged, and counts for no commit until "
          "it has them again. Keep the other nodes running until then",
          {{"group", group}, {"peer", member}, {"last_index", raft.log().last_index()}});
    }
  }

  const Logger& logger_;
  const std::string& data_dir_;
  // Members that have lost entries, and for which the warning is already logged.
  std::map<GroupId, std::vector<NodeId>> warned_members_by_group_;
  // Groups in which this node has lost entries but has not logged the warning yet.
  std::set<GroupId> groups_with_unreported_loss_;
};

}  // namespace seshat

#endif  // SESHAT_NODE_FORGETTING_LOG_HPP
