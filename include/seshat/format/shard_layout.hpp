// seshat/format/shard_layout.hpp - which Raft group has which keys.
//
//   one shard    group 1 has all keys
//
//   3 shards                group 2       group 3          group 4
//                slots      0 to 5461     5462 to 10922    10923 to 16383     of database 0
//                databases  1, 4, 7 ...   2, 5, 8 ...      3, 6, 9 ...        with all their keys
//
// Group 0 has the members. Group 1 has the users, also with many shards. A shard has the number of
// its group.
//
// Keys are stored by these rules, so they must never change.
//
// Threads: any.
#ifndef SESHAT_FORMAT_SHARD_LAYOUT_HPP
#define SESHAT_FORMAT_SHARD_LAYOUT_HPP

#include <algorithm>
#include <cstdint>
#include <string>
#include <vector>

#include "seshat/format/records.hpp"
#include "seshat/slots.hpp"

namespace seshat {

class ShardLayout {
 public:
  // 0 means one shard, as in records of releases that knew no other number.
  constexpr explicit ShardLayout(std::uint32_t shards = 1) : count_(std::max(shards, 1U)) {}

  [[nodiscard]] constexpr std::uint32_t count() const { return count_; }
  [[nodiscard]] constexpr bool has_many() const { return count_ > 1; }
  // The number for records: see the constructor.
  [[nodiscard]] constexpr std::uint32_t recorded() const { return has_many() ? count_ : 0; }
  [[nodiscard]] constexpr std::uint32_t max_databases() const {
    return has_many() ? kMaxDatabases : kDatabases;
  }
  // "one shard", "12 shards"
  [[nodiscard]] std::string text() const {
    return has_many() ? std::to_string(count_) + " shards" : "one shard";
  }

  // The groups that have keys, in the order of their slots.
  [[nodiscard]] std::vector<GroupId> shards() const { return groups_from(first_shard()); }
  // The same, and group 1.
  [[nodiscard]] std::vector<GroupId> data_groups() const { return groups_from(kFirstDataGroup); }
  [[nodiscard]] constexpr GroupId first_shard() const {
    return has_many() ? kFirstOfManyShards : kFirstDataGroup;
  }
  [[nodiscard]] constexpr GroupId last_shard() const {
    return GroupId{first_shard().value + count_ - 1};
  }
  [[nodiscard]] constexpr bool is_shard(GroupId group) const {
    return first_shard() <= group && group <= last_shard();
  }

  // The slot counts only in database 0.
  [[nodiscard]] constexpr GroupId shard_of(std::uint32_t database, Slot slot) const {
    if (!has_many()) return kFirstDataGroup;
    const std::uint32_t place =
        database == 0 ? slot * count_ / kSlotCount : (database - 1) % count_;
    return GroupId{kFirstOfManyShards.value + place};
  }
  [[nodiscard]] constexpr SlotRange slots_of(GroupId shard) const {
    const std::uint64_t place = shard.value - first_shard().value;
    return {static_cast<Slot>(first_slot(place)), static_cast<Slot>(first_slot(place + 1) - 1)};
  }

  friend bool operator==(const ShardLayout&, const ShardLayout&) = default;

 private:
  [[nodiscard]] constexpr std::uint64_t first_slot(std::uint64_t place) const {
    return (place * kSlotCount + count_ - 1) / count_;
  }
  [[nodiscard]] std::vector<GroupId> groups_from(GroupId first) const {
    std::vector<GroupId> groups;
    for (GroupId group = first; group <= last_shard(); ++group.value) groups.push_back(group);
    return groups;
  }

  std::uint32_t count_;
};

}  // namespace seshat

#endif  // SESHAT_FORMAT_SHARD_LAYOUT_HPP
