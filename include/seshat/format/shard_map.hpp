// SPDX-License-Identifier: Apache-2.0
// seshat/format/shard_map.hpp - the Raft groups of a cluster, and which group owns which keys.
//
// The system group records a ShardMap. Nodes open the groups in this map and route requests by it.
//
//                group   kind     slots of database 0   databases     replicas
//   one shard    0       system                                       all members
//                1       data     0 to 16383            1 to 15       all members
//
//   two shards   0       system                                       all members
//   and SQL      1       data     (only ACL users)                    all members
//                2       data     0 to 8191             1, 3, 5 ...   placed
//                3       data     8192 to 16383         2, 4, 6 ...   placed
//                4       SQL                                          all members
//
// A "placed" group has replicas only on selected nodes. Moving keys between shards changes the map
// (cluster/move_plans.hpp). Group 1 counts as a shard only while it has keys. A placed shard that
// has lost all its keys is kept as a spare: clients do not see it, and a later move can reuse it.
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

// Returns the initial shard map of a cluster with `shard_count` shards. The initial members use
// this map until their first leader has assigned the replicas and committed a map.
[[nodiscard]] inline ShardMap initial_shard_map(std::uint32_t shard_count) {
  const bool has_multiple_shards = shard_count > 1;
  const std::uint32_t effective_shard_count = std::max(shard_count, 1U);
  ShardMap map;
  map.non_shard_groups = {{.id = kSystemGroup, .kind = GroupKind::kSystem}};
  if (has_multiple_shards) map.non_shard_groups.push_back({kFirstDataGroup});
  const auto first_slot_of_shard = [&](std::uint32_t i) {
    return (i * kSlotCount + effective_shard_count - 1) / effective_shard_count;
  };
  for (std::uint32_t i = 0; i < effective_shard_count; ++i) {
    const SlotRange slots{static_cast<Slot>(first_slot_of_shard(i)),
                          static_cast<Slot>(first_slot_of_shard(i + 1) - 1)};
    map.shards.push_back({.id = {map.non_shard_groups.size() + i},
                          .slots = {slots},
                          .is_partially_replicated = has_multiple_shards});
  }
  for (std::uint32_t i = 1; i < (has_multiple_shards ? kMaxDatabases : kStandardDatabaseCount);
       ++i) {
    map.shards[(i - 1) % effective_shard_count].databases.push_back(i);
  }
  return map;
}

// Completes a shard map from before release 1.0, which lists neither the system group nor the
// databases. Such maps still exist, because the upgrade to 1.0 did not rewrite them. Newer maps are
// returned unchanged.
[[nodiscard]] inline ShardMap upgrade_legacy_shard_map(ShardMap map) {
  if (!map.non_shard_groups.empty() && !map.shards.empty()) return map;
  ShardMap upgraded_map = initial_shard_map(1);
  upgraded_map.replication_factor = map.replication_factor;
  if (!map.shards.empty()) upgraded_map.shards[0].replicas = map.shards[0].replicas;
  return upgraded_map;
}

// Returns all groups of the map, sorted by id.
[[nodiscard]] inline std::vector<GroupInfo> all_groups_of(const ShardMap& map) {
  std::vector<GroupInfo> groups = map.shards;
  groups.insert(groups.end(), map.non_shard_groups.begin(), map.non_shard_groups.end());
  std::ranges::sort(groups, {}, &GroupInfo::id);
  return groups;
}

// Returns whether the group ids, group kinds and key sets in `map` are in range.
[[nodiscard]] inline bool is_valid(const ShardMap& map) {
  const auto is_valid_target = [](const MoveTarget& target) {
    return target.to.value < kMaxGroups && target.keys.is_valid();
  };
  if (map.plan && !std::ranges::all_of(map.plan->targets, is_valid_target)) return false;
  if (map.move && !is_valid_target({map.move->to, map.move->keys})) return false;
  return std::ranges::all_of(all_groups_of(map), [&](const GroupInfo& group) {
    return group.kind <= GroupKind::kSql && is_valid_target({group.id, group.owned_keys()});
  });
}

// Returns the number of shards with which the cluster was created.
[[nodiscard]] inline std::uint32_t initial_shard_count(const ShardMap& map) {
  return map.initial_shard_count != 0 ? map.initial_shard_count
                                      : static_cast<std::uint32_t>(map.shards.size());
}

// Returns whether keys are moving between shards, or a resharding plan still has keys to move.
[[nodiscard]] inline bool has_pending_key_moves(const ShardMap& map) {
  return map.move || (map.plan && !map.plan->targets.empty());
}

// Returns the groups that have keys, or are about to gain or lose some.
[[nodiscard]] inline std::set<GroupId> key_owning_groups(const ShardMap& map) {
  std::set<GroupId> owning_groups;
  const auto add_if_has_keys = [&](GroupId id, const auto& keys) {
    if (!keys.slots.empty() || !keys.databases.empty()) owning_groups.insert(id);
  };
  for (const GroupInfo& shard : map.shards) add_if_has_keys(shard.id, shard);
  if (map.plan) {
    for (const MoveTarget& target : map.plan->targets) add_if_has_keys(target.to, target.keys);
  }
  if (map.move) add_if_has_keys(map.move->from, map.move->keys);
  if (map.move) add_if_has_keys(map.move->to, map.move->keys);
  return owning_groups;
}

// Returns which keys a script in database 0 may use. An unsharded cluster allows all keys. A
// sharded cluster allows only the keys of database 0. If that database is split across shards, or
// is about to be, the script is limited to one hash slot.
[[nodiscard]] inline KeyScope::Kind script_key_scope_of(const ShardMap& map) {
  if (key_owning_groups(map) == std::set{kFirstDataGroup}) return KeyScope::Kind::kAll;
  const auto has_partial_slot_range = [](const auto& keys) {
    return !keys.slots.empty() && keys.slots[0] != SlotRange{0, kSlotCount - 1};
  };
  const bool is_database_0_split =
      std::ranges::any_of(map.shards, has_partial_slot_range) ||
      (map.move && has_partial_slot_range(map.move->keys)) ||
      (map.plan &&
       std::ranges::any_of(map.plan->targets, has_partial_slot_range, &MoveTarget::keys));
  return is_database_0_split ? KeyScope::Kind::kSlot : KeyScope::Kind::kDatabase;
}

// Returns "one shard" or "N shards", for messages.
[[nodiscard]] inline std::string format_shard_count(std::size_t count) {
  return count > 1 ? std::to_string(count) + " shards" : "one shard";
}

// A ShardMap with lookup tables from slots and databases to shards.
class RoutingTable {
 public:
  // Builds the lookup tables. `is_map_known` is false on a joining node, which has no map yet and
  // must not route requests.
  explicit RoutingTable(ShardMap map = initial_shard_map(1), bool is_map_known = true)
      : shard_map_(std::move(map)), has_shard_map_(is_map_known) {
    for (const GroupInfo& shard : shard_map_.shards) {
      const auto id = static_cast<std::uint8_t>(shard.id.value);
      if (shard.owns_keys()) shards_.push_back(shard.id);
      for (const auto [first, last] : shard.slots)
        std::fill_n(&shard_by_slot_[first], last - first + 1, id);
      for (const std::uint32_t database : shard.databases) {
        shard_by_database_[database] = id;
        database_count_ = std::max(database_count_, database + 1);
      }
    }
    for (const GroupInfo& group : all_groups_of(shard_map_)) {
      if (group.owns_keys() || group.id == kFirstDataGroup) data_groups_.push_back(group.id);
    }
  }

  [[nodiscard]] const ShardMap& shard_map() const { return shard_map_; }
  // Returns whether this node has the cluster's shard map. A joining node has none yet.
  [[nodiscard]] bool has_shard_map() const { return has_shard_map_; }
  // Returns the shard map version in which routing last changed. Routing changes when keys move to
  // another shard, or when the key restrictions for scripts change.
  [[nodiscard]] std::uint64_t routing_epoch() const { return shard_map_.routing_epoch; }
  // Returns whether kFirstDataGroup has all keys. Such a cluster acts like one Redis server.
  [[nodiscard]] bool is_unsharded_cluster() const {
    return database_0_key_scope_ == KeyScope::Kind::kAll;
  }
  // Returns the group with this id, or null if the map has none.
  [[nodiscard]] const GroupInfo* find_group(GroupId id) const {
    for (const auto* groups : {&shard_map_.shards, &shard_map_.non_shard_groups}) {
      const auto found = std::ranges::find(*groups, id, &GroupInfo::id);
      if (found != groups->end()) return &*found;
    }
    return nullptr;
  }
  // shards() returns the groups that have keys. data_groups() also includes group 1, which stores
  // the ACL users.
  [[nodiscard]] const std::vector<GroupId>& shards() const { return shards_; }
  [[nodiscard]] const std::vector<GroupId>& data_groups() const { return data_groups_; }
  [[nodiscard]] std::uint32_t database_count() const { return database_count_; }

  // Returns the shard that owns the keys of `slot` in `database`. Only database 0 is divided by
  // slot; for other databases, `slot` is ignored.
  [[nodiscard]] GroupId shard_of(std::uint32_t database, Slot slot) const {
    return GroupId{database == 0 || database >= database_count_ ? shard_by_slot_[slot]
                                                                : shard_by_database_[database]};
  }
  [[nodiscard]] GroupId shard_of(SlotOrDatabase unit) const {
    return unit < kSlotCount ? shard_of(0, static_cast<Slot>(unit))
                             : shard_of(unit - kSlotCount, 0);
  }
  // Returns which keys of `database` one log entry may use together, for example only keys
  // of the same slot.
  [[nodiscard]] KeyScope::Kind key_scope_in_database(std::uint32_t database) const {
    return database == 0 || is_unsharded_cluster() ? database_0_key_scope_
                                                   : KeyScope::Kind::kDatabase;
  }
  // Returns whether the keys of `database` are divided among shards by hash slot.
  [[nodiscard]] bool is_database_sharded(std::uint32_t database) const {
    return key_scope_in_database(database) == KeyScope::Kind::kSlot;
  }

 private:
  ShardMap shard_map_;
  bool has_shard_map_;
  // Which keys of database 0 one request may use together, for example only those of one slot.
  KeyScope::Kind database_0_key_scope_ = script_key_scope_of(shard_map_);
  std::uint32_t database_count_ = 1;
  std::vector<GroupId> shards_;
  std::vector<GroupId> data_groups_;
  std::vector<std::uint8_t> shard_by_slot_ = std::vector<std::uint8_t>(kSlotCount);
  std::vector<std::uint8_t> shard_by_database_ = std::vector<std::uint8_t>(kMaxDatabases);
};

}  // namespace seshat

#endif  // SESHAT_FORMAT_SHARD_MAP_HPP
