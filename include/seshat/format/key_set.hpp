// SPDX-License-Identifier: Apache-2.0
// seshat/format/key_set.hpp - a set of slots and databases, such as those that a shard owns.
//
// The keys of database 0 move between shards by slot. Every other database moves as a whole. One
// number identifies either a slot or a database:
//
//   SlotOrDatabase   0 ... 16383     16385 ... 17407
//                    the slots       databases 1 to 1023
//
// Threads: none inside.
#ifndef SESHAT_FORMAT_KEY_SET_HPP
#define SESHAT_FORMAT_KEY_SET_HPP

#include <algorithm>
#include <bitset>
#include <cstdint>
#include <string>
#include <vector>

#include "seshat/format/databases.hpp"
#include "seshat/slots.hpp"

namespace seshat {

// The smallest set of keys that can move between shards: a slot of database 0, or another database.
using SlotOrDatabase = std::uint32_t;
inline constexpr SlotOrDatabase kSlotAndDatabaseCount = kSlotCount + kMaxDatabases;
using SlotAndDatabaseBitset = std::bitset<kSlotAndDatabaseCount>;

// Returns a key's slot if the key is in database 0, and otherwise kSlotCount + database.
[[nodiscard]] constexpr SlotOrDatabase slot_or_database_of(std::uint32_t database, Slot slot) {
  return database == 0 ? slot : kSlotCount + database;
}

struct SlotRange {
  Slot first = 0;
  Slot last = 0;  // inclusive

  friend bool operator==(const SlotRange&, const SlotRange&) = default;
};

// A set of keys, given as slots of database 0 plus entire other databases. Both lists are sorted.
struct KeySet {
  std::vector<SlotRange> slots = {};
  std::vector<std::uint32_t> databases = {};

  // Converts a bitmap of slots and databases to a KeySet.
  [[nodiscard]] static KeySet from_bitset(const SlotAndDatabaseBitset& units) {
    KeySet keys;
    for (SlotOrDatabase unit = 0; unit < kSlotAndDatabaseCount; ++unit) {
      if (units[unit]) keys.append(unit);
    }
    return keys;
  }
  // Adds one slot or database. `unit` must be greater than all that are already in the set.
  void append(SlotOrDatabase unit) {
    if (unit >= kSlotCount) return databases.push_back(unit - kSlotCount);
    const auto slot = static_cast<Slot>(unit);
    if (slots.empty() || slots.back().last + 1 != slot) slots.push_back({slot});
    slots.back().last = slot;
  }
  // Calls visit(SlotOrDatabase) for each slot and each database in this set.
  template <class Visit>
  void for_each_slot_or_database(Visit visit) const {
    for (const SlotRange range : slots) {
      for (SlotOrDatabase unit = range.first; unit <= range.last; ++unit) visit(unit);
    }
    for (const std::uint32_t database : databases) visit(slot_or_database_of(database, 0));
  }
  [[nodiscard]] SlotAndDatabaseBitset to_bitset() const {
    SlotAndDatabaseBitset units;
    for_each_slot_or_database([&](SlotOrDatabase unit) { units.set(unit); });
    return units;
  }

  [[nodiscard]] bool empty() const { return slots.empty() && databases.empty(); }
  [[nodiscard]] std::uint32_t slot_count() const {
    std::uint32_t count = 0;
    for (const SlotRange range : slots) count += range.last - range.first + 1U;
    return count;
  }
  // Returns the first range that ends at or after `slot`, or null if there is none.
  [[nodiscard]] const SlotRange* find_range_at_or_after(SlotOrDatabase slot) const {
    const auto found = std::ranges::lower_bound(
        slots, slot, {}, [](SlotRange range) -> SlotOrDatabase { return range.last; });
    return found == slots.end() ? nullptr : &*found;
  }
  // Returns whether this set contains the slot or database `unit`.
  [[nodiscard]] bool contains(SlotOrDatabase unit) const {
    if (unit >= kSlotCount) return std::ranges::binary_search(databases, unit - kSlotCount);
    const SlotRange* range = find_range_at_or_after(unit);
    return range != nullptr && range->first <= unit;
  }
  [[nodiscard]] bool is_valid() const {
    return std::ranges::all_of(slots,
                               [](SlotRange range) {
                                 return range.first <= range.last && range.last < kSlotCount;
                               }) &&
           std::ranges::all_of(databases, [](std::uint32_t database) {
             return database != 0 && database < kMaxDatabases;
           });
  }
  // Returns a text such as "slots 0-99,200" or "databases 1,13,25,...". The set must contain either
  // slots or databases, not both.
  [[nodiscard]] std::string to_string(std::size_t max_listed_count = 3) const {
    std::vector<std::string> names;
    names.reserve(slots.size() + databases.size());
    for (const auto [first, last] : slots)
      names.push_back(std::to_string(first) + (first == last ? "" : "-" + std::to_string(last)));
    for (const std::uint32_t database : databases) names.push_back(std::to_string(database));
    std::string text = slots.empty() ? "database" : "slot";
    if (to_bitset().count() != 1) text += 's';
    for (std::size_t i = 0; i < std::min(names.size(), max_listed_count); ++i)
      text.append(i == 0 ? " " : ",") += names[i];
    return names.size() > max_listed_count ? text + ",..." : text;
  }

  friend KeySet operator+(const KeySet& left, const KeySet& right) {
    return from_bitset(left.to_bitset() | right.to_bitset());
  }
  friend KeySet operator-(const KeySet& left, const KeySet& right) {
    return from_bitset(left.to_bitset() & ~right.to_bitset());
  }
  friend bool operator==(const KeySet&, const KeySet&) = default;
};

}  // namespace seshat

#endif  // SESHAT_FORMAT_KEY_SET_HPP
