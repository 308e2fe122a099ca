// SPDX-License-Identifier: Apache-2.0
// seshat/format/database_rules.hpp - the budgets and event streams of databases, and their feed.
//
// Every shard stores the same settings in its AppliedState, and counts only its own keys. The
// add-on "budgets" changes the settings, and evicts keys (docs/budgets.md).
//
// Threads: none inside.
#ifndef SESHAT_FORMAT_DATABASE_RULES_HPP
#define SESHAT_FORMAT_DATABASE_RULES_HPP

#include <algorithm>
#include <array>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/format/feed.hpp"
#include "seshat/slots.hpp"

namespace seshat {

// What happens when a database reaches its budget. The numbers are stored and must never change.
enum class EvictionPolicy : std::uint8_t { kNoEviction = 0, kAllKeysLru = 1, kVolatileLru = 2 };

// The values of Redis' maxmemory-policy, in the order of EvictionPolicy.
inline constexpr std::array<std::string_view, 3> kEvictionPolicyNames = {
    "noeviction", "allkeys-lru", "volatile-lru"};

[[nodiscard]] inline std::string_view name_of(EvictionPolicy policy) {
  return kEvictionPolicyNames.at(static_cast<std::size_t>(policy));
}

// The size of some keys with their values (kv/budgets/key_size.hpp).
struct DataSize {
  std::uint64_t bytes = 0;
  std::uint64_t persistent_bytes = 0;  // the part of `bytes` in keys without a time to live

  void add(const DataSize& other) {
    bytes += other.bytes;
    persistent_bytes += other.persistent_bytes;
  }
  void subtract(const DataSize& other) {
    bytes -= std::min(bytes, other.bytes);
    persistent_bytes -= std::min(persistent_bytes, other.persistent_bytes);
  }
  friend bool operator==(const DataSize&, const DataSize&) = default;
};

// A database's limit, and how much of it one shard uses.
struct DatabaseBudget {
  // The position after all keys (ValueRowKeyParts::slot_and_hash).
  static constexpr std::uint64_t kEndPosition = std::uint64_t{kSlotCount} << 48;

  std::uint32_t database = 0;
  std::uint64_t max_bytes = 0;  // for all shards together
  EvictionPolicy policy = EvictionPolicy::kNoEviction;

  // `size` has the keys before `counted_position`. If a database has keys when it gets a budget,
  // log entries count them step by step. Until then, `size` is too low.
  DataSize size = {};
  std::uint64_t counted_position = 0;
  // Only for database 0: how many slots the shard owns. 0: not known yet.
  std::uint32_t slot_count = 0;
  std::uint64_t evicted_key_count = 0;

  [[nodiscard]] bool is_counted() const { return counted_position == kEndPosition; }
  void restart_count(bool is_database_empty) {
    size = {};
    counted_position = is_database_empty ? kEndPosition : 0;
  }
  // Returns this shard's part of `max_bytes`. Database 0 is divided by slots.
  [[nodiscard]] std::uint64_t limit_bytes() const {
    if (slot_count == 0) return max_bytes;
    return max_bytes / kSlotCount * slot_count + max_bytes % kSlotCount * slot_count / kSlotCount;
  }
  // Returns the size of the keys that the policy may not evict.
  [[nodiscard]] std::uint64_t unevictable_bytes() const {
    if (policy == EvictionPolicy::kAllKeysLru) return 0;
    return policy == EvictionPolicy::kVolatileLru ? size.persistent_bytes : size.bytes;
  }
  [[nodiscard]] bool needs_eviction() const {
    return size.bytes > std::max(limit_bytes(), unevictable_bytes());
  }
  // Returns how much may be evicted now. Eviction goes a little below the limit, so that one log
  // entry makes room for many writes.
  [[nodiscard]] std::uint64_t excess_bytes() const {
    constexpr std::uint64_t kSlackDivisor = 64;
    const std::uint64_t limit = std::max(limit_bytes(), unevictable_bytes());
    return size.bytes - std::min(size.bytes, limit - (limit - unevictable_bytes()) / kSlackDivisor);
  }

  friend bool operator==(const DatabaseBudget&, const DatabaseBudget&) = default;
};

// A stream to which a database appends its keyspace events.
struct EventStream {
  std::uint32_t database = 0;
  std::string key = {};
  std::uint32_t event_classes = 0;  // see config/key_event_classes.hpp
  std::uint64_t max_length = 0;
  std::uint64_t lost_event_count = 0;

  friend bool operator==(const EventStream&, const EventStream&) = default;
};

// Returns the element of `list` that belongs to `database`, or null.
[[nodiscard]] auto* find_by_database(auto& list, std::uint32_t database) {
  const auto found =
      std::ranges::find(list, database, [](const auto& element) { return element.database; });
  return found != list.end() ? &*found : nullptr;
}

// Returns the element of `list` that belongs to `database`, and inserts it if there is none.
template <class Element>
Element& find_or_add_by_database(std::vector<Element>& list, std::uint32_t database) {
  const auto found = std::ranges::lower_bound(list, database, {}, &Element::database);
  if (found != list.end() && found->database == database) return *found;
  return *list.insert(found, {.database = database});
}

// Exists since cluster version 2.0. Both lists are sorted by database.
struct DatabaseRules {
  std::vector<DatabaseBudget> budgets = {};
  std::vector<EventStream> event_streams = {};
  // Whether a command or a restore has ever chosen the budgets. If so, cluster.budgets is ignored.
  bool has_chosen_budgets = false;
  Feed feed = {};

  [[nodiscard]] bool is_default() const {
    return budgets.empty() && event_streams.empty() && !has_chosen_budgets && feed.id == 0;
  }
  [[nodiscard]] EvictionPolicy policy_of(std::uint32_t database) const {
    const DatabaseBudget* budget = find_by_database(budgets, database);
    return budget != nullptr ? budget->policy : EvictionPolicy::kNoEviction;
  }

  friend bool operator==(const DatabaseRules&, const DatabaseRules&) = default;
};

}  // namespace seshat

#endif  // SESHAT_FORMAT_DATABASE_RULES_HPP
