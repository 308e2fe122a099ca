// SPDX-License-Identifier: Apache-2.0
// seshat/format/shard_map.hpp - which Raft groups a cluster has, and which of them has a key.
//
// The system group records a ShardMap. Nodes open the groups that it names, and route by it.
//
//                group   kind     slots of database 0   databases     replicas
//   one shard    0       system                                       all members
//                1       data     0 to 16383            1 to 15       all members
//
//   two shards   0       system                                       all members
//   and SQL      1       data     (only the users)                    all members
//                2       data     0 to 8191             1, 3, 5 ...   placed
//                3       data     8192 to 16383         2, 4, 6 ...   placed
//                4       SQL                                          all members
//
// Moves change the map (cluster/move_plans.hpp). Group 1 is a shard while it has keys. A placed shard
// that has lost all its keys is spare: clients do not see it, and a later move uses it again.
//
// Threads: none inside.
#ifndef SESHAT_FORMAT_SHARD_MAP_HPP
#define SESHAT_FORMAT_SHARD_MAP_HPP

#include <algorithm>
#include <cstdint>
#include <set>
#include <string>
#include <vector>

#include "seshat/format/records.hpp"

namespace seshat {

// Founders use it until their first leader has recorded it, with replicas.
[[nodiscard]] inline ShardMap founding_map(std::uint32_t shards) {
  const bool are_placed = shards > 1;
  const std::uint32_t count = std::max(shards, 1U);
  ShardMap map;
  map.other_groups = {{.id = kSystemGroup, .kind = GroupKind::kSystem}};
  if (are_placed) map.other_groups.push_back({kFirstDataGroup});
  const auto first_slot = [&](std::uint32_t i) { return (i * kSlotCount + count - 1) / count; };
  for (std::uint32_t i = 0; i < count; ++i) {
    const SlotRange slots{static_cast<Slot>(first_slot(i)),
                          static_cast<Slot>(first_slot(i + 1) - 1)};
    map.shards.push_back(
        {.id = {map.other_groups.size() + i}, .slots = {slots}, .is_placed = are_placed});
  }
  for (std::uint32_t i = 1; i < (are_placed ? kMaxDatabases : kDatabases); ++i) {
    map.shards[(i - 1) % count].databases.push_back(i);
  }
  return map;
}

// 1.0 does not rewrite the map of a cluster that it has upgraded. Such a map has only the slots and
// replicas of its one shard.
[[nodiscard]] inline ShardMap completed(ShardMap map) {
  if (!map.other_groups.empty() && !map.shards.empty()) return map;
  ShardMap complete = founding_map(1);
  complete.replication_factor = map.replication_factor;
  if (!map.shards.empty()) complete.shards[0].replicas = map.shards[0].replicas;
  return complete;
}

// Sorted by id.
[[nodiscard]] inline std::vector<GroupInfo> groups_of(const ShardMap& map) {
  std::vector<GroupInfo> groups = map.shards;
  groups.insert(groups.end(), map.other_groups.begin(), map.other_groups.end());
  std::ranges::sort(groups, {}, &GroupInfo::id);
  return groups;
}

[[nodiscard]] inline bool is_valid(const ShardMap& map) {
  const auto is_target = [](const MoveTarget& target) {
    return target.to.value < kMaxGroups && target.keys.is_valid();
  };
  if (map.plan && !std::ranges::all_of(map.plan->targets, is_target)) return false;
  if (map.move && !is_target({map.move->to, map.move->keys})) return false;
  return std::ranges::all_of(groups_of(map), [&](const GroupInfo& group) {
    return group.kind <= GroupKind::kSql && is_target({group.id, group.keys()});
  });
}

[[nodiscard]] inline std::uint32_t founding_shards(const ShardMap& map) {
  return map.founding_shards != 0 ? map.founding_shards
                                  : static_cast<std::uint32_t>(map.shards.size());
}

[[nodiscard]] inline bool is_moving(const ShardMap& map) {
  return map.move || (map.plan && !map.plan->targets.empty());
}

// The groups that have keys, or are about to get or lose some.
[[nodiscard]] inline std::set<GroupId> owners_of(const ShardMap& map) {
  std::set<GroupId> owners;
  const auto add = [&](GroupId id, const auto& keys) {
    if (!keys.slots.empty() || !keys.databases.empty()) owners.insert(id);
  };
  for (const GroupInfo& shard : map.shards) add(shard.id, shard);
  if (map.plan) {
    for (const MoveTarget& target : map.plan->targets) add(target.to, target.keys);
  }
  if (map.move) add(map.move->from, map.move->keys);
  if (map.move) add(map.move->to, map.move->keys);
  return owners;
}

// Which keys a script can use together with a key of database 0. The rules get stricter before
// the first key moves, and looser after the last one. A database 0 that moves at once stays whole.
[[nodiscard]] inline KeyScope::Kind rules_of(const ShardMap& map) {
  if (owners_of(map) == std::set{kFirstDataGroup}) return KeyScope::Kind::kAll;
  const auto is_part = [](const auto& keys) {
    return !keys.slots.empty() && keys.slots[0] != SlotRange{0, kSlotCount - 1};
  };
  const bool is_divided =
      std::ranges::any_of(map.shards, is_part) || (map.move && is_part(map.move->keys)) ||
      (map.plan && std::ranges::any_of(map.plan->targets, is_part, &MoveTarget::keys));
  return is_divided ? KeyScope::Kind::kSlot : KeyScope::Kind::kDatabase;
}

[[nodiscard]] inline std::string shards_text(std::size_t count) {
  return count > 1 ? std::to_string(count) + " shards" : "one shard";
}

// A map with an index of its slots and databases.
class RoutingTable {
 public:
  // `is_known`: false on a node that is joining. No request may be routed then.
  explicit RoutingTable(ShardMap map = founding_map(1), bool is_known = true)
      : map_(std::move(map)), is_known_(is_known) {
    for (const GroupInfo& shard : map_.shards) {
      const auto id = static_cast<std::uint8_t>(shard.id.value);
      if (shard.has_keys()) shards_.push_back(shard.id);
      for (const auto [first, last] : shard.slots)
        std::fill_n(&of_slot_[first], last - first + 1, id);
      for (const std::uint32_t database : shard.databases) {
        of_database_[database] = id;
        databases_ = std::max(databases_, database + 1);
      }
    }
    for (const GroupInfo& group : groups_of(map_)) {
      if (group.has_keys() || group.id == kFirstDataGroup) data_groups_.push_back(group.id);
    }
  }

  [[nodiscard]] const ShardMap& map() const { return map_; }
  [[nodiscard]] bool is_known() const { return is_known_; }
  [[nodiscard]] std::uint64_t layout() const { return map_.layout; }
  // Group 1 has all keys, so the cluster behaves like one Redis server.
  [[nodiscard]] bool has_one_owner() const { return rules_ == KeyScope::Kind::kAll; }
  // Null: the map has no such group.
  [[nodiscard]] const GroupInfo* find(GroupId id) const {
    for (const auto* groups : {&map_.shards, &map_.other_groups}) {
      const auto found = std::ranges::find(*groups, id, &GroupInfo::id);
      if (found != groups->end()) return &*found;
    }
    return nullptr;
  }
  // The groups that have keys; and those together with the group of the users.
  [[nodiscard]] const std::vector<GroupId>& shards() const { return shards_; }
  [[nodiscard]] const std::vector<GroupId>& data_groups() const { return data_groups_; }
  [[nodiscard]] std::uint32_t databases() const { return databases_; }

  // The slot counts only in database 0.
  [[nodiscard]] GroupId shard_of(std::uint32_t database, Slot slot) const {
    return GroupId{database == 0 || database >= databases_ ? of_slot_[slot]
                                                           : of_database_[database]};
  }
  [[nodiscard]] GroupId shard_of(KeyUnit unit) const {
    return unit < kSlotCount ? shard_of(0, static_cast<Slot>(unit))
                             : shard_of(unit - kSlotCount, 0);
  }
  // Which keys one log entry can use together with a key of this database.
  [[nodiscard]] KeyScope::Kind scope_of(std::uint32_t database) const {
    return database == 0 || has_one_owner() ? rules_ : KeyScope::Kind::kDatabase;
  }
  [[nodiscard]] bool is_sharded(std::uint32_t database) const {
    return scope_of(database) == KeyScope::Kind::kSlot;
  }

 private:
  ShardMap map_;
  bool is_known_;
  KeyScope::Kind rules_ = rules_of(map_);
  std::uint32_t databases_ = 1;
  std::vector<GroupId> shards_;
  std::vector<GroupId> data_groups_;
  std::vector<std::uint8_t> of_slot_ = std::vector<std::uint8_t>(kSlotCount);
  std::vector<std::uint8_t> of_database_ = std::vector<std::uint8_t>(kMaxDatabases);
};

}  // namespace seshat

#endif  // SESHAT_FORMAT_SHARD_MAP_HPP
