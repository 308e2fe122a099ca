// SPDX-License-Identifier: Apache-2.0
// seshat/node/disks/rules.hpp - what a leader does about replicas whose disks are low.
//
// A replica can't skip an entry, so it can't take only the deletes. Its leader either sends it all
// entries, or pauses it. A replica with a low disk is paused if
//
//   1. a majority of the voters keeps up and has clearly more free space, or
//   2. it has no room for the committed entries that it lacks.
//
// Deletes free no space on a paused replica. So when the leader's data has become smaller than the
// replica's, rule 1 lets the replica use half of its reserve to catch up. If the log is too long
// for that, the replica is sent a snapshot, which replaces its data.
//
// Guarantees: A majority is never paused, so deletes commit even if all disks are low. Rule 1
//             spares the majority with the most space, and rule 2 the majority that has committed.
//             A paused replica keeps its data and its vote.
// Threads:    any. Needs: raft.hpp. node/disks/guard.hpp applies these rules.
#ifndef SESHAT_NODE_DISKS_RULES_HPP
#define SESHAT_NODE_DISKS_RULES_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <tuple>

#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// What a leader knows about one replica of its group.
struct ReplicaDisk {
  bool is_low = false;
  std::uint64_t free_bytes = 0;
  std::uint64_t reserve_bytes = 0;  // 0: unknown. Such a replica is never paused
  std::uint64_t data_bytes = 0;     // the size of the replica's data
  std::uint64_t backlog_bytes = 0;  // what it must receive to have all committed entries
  bool keeps_up = true;             // it answers, and helps to commit new entries
  bool can_lead = true;
  bool has_failed_as_leader = false;  // recently

  [[nodiscard]] bool has_used_half_of_reserve() const { return free_bytes < reserve_bytes / 2; }
};

// The disks of all members of a group.
struct GroupDisks {
  NodeId leader;
  raft::Configuration members;
  std::map<NodeId, ReplicaDisk> disks;
  // A group without keys always counts as shrinking. It is either nearly empty, or the SQL group,
  // whose size says nothing about the size of the database.
  bool has_keys = true;

  // Returns whether the leader must stop sending entries to `node`.
  [[nodiscard]] bool should_pause(NodeId node) const {
    const ReplicaDisk& disk = disks.at(node);
    if (!disk.is_low || disk.reserve_bytes == 0 || node == leader) return false;
    // An entry is stored twice, in the log and in the data. A third of the space must stay free.
    if (disk.backlog_bytes > disk.free_bytes / 3) return true;
    const bool may_catch_up =
        !disk.has_used_half_of_reserve() && (!has_keys || has_shrunk_since(disk));
    return !may_catch_up && has_majority_with_more_room(disk);
  }
  // Returns whether a snapshot fits on the disk of the paused `node`, and would free space there
  // or give the group a majority again.
  [[nodiscard]] bool should_send_snapshot(NodeId node) const {
    const ReplicaDisk& disk = disks.at(node);
    const bool is_needed = !is_majority([](const ReplicaDisk& each) { return each.keeps_up; }) &&
                           has_majority_with_low_disks();
    return disk.backlog_bytes != 0 && (is_needed || has_shrunk_since(disk)) &&
           disks.at(leader).data_bytes <= disk.free_bytes / 2;
  }
  // Returns the voter that should lead instead of a leader whose disk is low, or 0.
  [[nodiscard]] NodeId better_leader() const {
    if (!disks.at(leader).is_low || !has_majority_with_more_room(disks.at(leader))) return {};
    const auto rank = [this](NodeId voter) {
      const ReplicaDisk& disk = disks.at(voter);
      return std::tuple(disk.keeps_up && disk.can_lead && !disk.is_low, !disk.has_failed_as_leader,
                        disk.free_bytes);
    };
    const NodeId best = std::ranges::max(members.voters, {}, rank);
    return std::get<0>(rank(best)) ? best : NodeId{};
  }
  // Returns whether the group can commit only with the help of a low disk. A leader can't pause
  // itself, so that includes one that has used half of its reserve and still leads.
  [[nodiscard]] bool needs_low_disk() const {
    const ReplicaDisk& own = disks.at(leader);
    if (own.has_used_half_of_reserve() && has_majority_with_more_room(own)) return true;
    return !is_majority([](const ReplicaDisk& disk) { return disk.keeps_up && !disk.is_low; }) &&
           has_majority_with_low_disks();
  }

 private:
  [[nodiscard]] bool has_majority_with_low_disks() const {
    return is_majority([](const ReplicaDisk& disk) { return disk.keeps_up || disk.is_low; });
  }
  // Equal disks differ by up to a third of the reserve, which is the share of a compaction.
  [[nodiscard]] bool has_majority_with_more_room(const ReplicaDisk& low) const {
    return is_majority([&](const ReplicaDisk& disk) {
      return disk.keeps_up && disk.free_bytes > low.free_bytes + low.reserve_bytes / 3;
    });
  }
  // The sizes are estimates, so a small difference does not count.
  [[nodiscard]] bool has_shrunk_since(const ReplicaDisk& disk) const {
    return disks.at(leader).data_bytes < disk.data_bytes / 10 * 9;
  }
  template <class Predicate>
  [[nodiscard]] bool is_majority(Predicate predicate) const {
    return members.is_quorum([&](NodeId id) { return predicate(disks.at(id)); });
  }
};

}  // namespace seshat

#endif  // SESHAT_NODE_DISKS_RULES_HPP
