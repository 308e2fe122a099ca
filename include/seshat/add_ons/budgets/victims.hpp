// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/budgets/victims.hpp - chooses the keys to evict.
//
// A position circles through the keys of the database, like the hand of a clock. Each round reads
// the next keys, and chooses the fifth of them that was idle for longest. Redis also evicts the
// oldest of five keys, but picks them at random. The hand reaches every key, however large it is.
//
// A key's idle time is the time since its last write or its last known read. Every replica has the
// first in the key's row, and nodes tell each other about reads (add_ons/budgets/evictor.hpp).
//
// Threads: a thread that may wait for the disk.
#ifndef SESHAT_ADD_ONS_BUDGETS_VICTIMS_HPP
#define SESHAT_ADD_ONS_BUDGETS_VICTIMS_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <tuple>
#include <vector>

#include "seshat/add_ons/budgets/key_scan.hpp"
#include "seshat/kv/budgets/key_size.hpp"
#include "seshat/kv/key_access_times.hpp"

namespace seshat::budgets {

// Returns whether the policy allows evicting a key. Nothing evicts an event stream.
[[nodiscard]] inline bool is_evictable(const DatabaseRules& rules, const DatabaseBudget& budget,
                                       std::string_view key, const StoredValue& value) {
  const EventStream* stream = find_by_database(rules.event_streams, budget.database);
  if (stream != nullptr && stream->key == key && value.type == ValueType::kStream) return false;
  return budget.policy == EvictionPolicy::kAllKeysLru ||
         (budget.policy == EvictionPolicy::kVolatileLru && value.expires_at_ms);
}

struct Victim {
  std::string key;
  Index mod_index;
  std::uint64_t size_bytes = 0;
  std::uint64_t idle_ms = 0;
};

struct Victims {
  std::vector<Victim> keys;  // the oldest first
  std::uint64_t next_position = 0;
  bool has_seen_all_keys = false;
};

// With fewer candidates, even the oldest could be a busy key.
inline constexpr std::size_t kMinCandidateCount = 160;
// These bound the memory and the time of one round.
inline constexpr std::size_t kMaxCandidateCount = 32'768;
inline constexpr std::size_t kMaxCandidateKeyBytes = 2 << 20;
inline constexpr std::size_t kMaxVisitedKeyCount = 262'144;

// Returns how many keys compete for each eviction. If writers are ahead, speed matters more.
inline std::uint64_t candidates_per_victim(const DatabaseBudget& budget) {
  return budget.size.bytes > budget.limit_bytes() + budget.limit_bytes() / 8 ? 2 : 5;
}

inline void keep_oldest(std::vector<Victim>& keys, const DatabaseBudget& budget) {
  std::ranges::sort(keys, [](const Victim& a, const Victim& b) {
    return std::tie(b.idle_ms, a.mod_index) < std::tie(a.idle_ms, b.mod_index);
  });
  const std::size_t max_count = (keys.size() - 1) / candidates_per_victim(budget) + 1;
  std::size_t count = 0;
  for (std::uint64_t bytes = 0; count < max_count && bytes < budget.excess_bytes(); ++count)
    bytes += keys[count].size_bytes;
  keys.resize(count);
}

// Runs one round for `database`, from `position` on. `now_ms` is the time of the shard's leader.
// Returns nullopt if `rows` can't be read.
[[nodiscard]] inline std::optional<Victims> choose_victims(const OrderedMap& rows,
                                                           std::uint32_t database,
                                                           std::uint64_t position,
                                                           const KeyAccessTimes& access_times,
                                                           std::uint64_t now_ms) {
  std::string row;
  AppliedState state;
  if (read_applied_state(rows, row, state) != Lookup::kFound) return std::nullopt;
  const DatabaseBudget* budget = find_by_database(state.rules.budgets, database);
  Victims victims{.keys = {}, .next_position = position};
  if (budget == nullptr || !budget->needs_eviction()) return victims;

  std::uint64_t candidate_bytes = 0;
  std::size_t key_bytes = 0;
  std::size_t visited_count = 0;
  const auto needs_more = [&] {
    const bool has_enough =
        victims.keys.size() >= kMinCandidateCount &&
        candidate_bytes / candidates_per_victim(*budget) >= budget->excess_bytes();
    return !has_enough && victims.keys.size() < kMaxCandidateCount &&
           key_bytes < kMaxCandidateKeyBytes && visited_count < kMaxVisitedKeyCount;
  };
  const auto visit = [&](std::string_view key, const StoredValue& value) {
    ++visited_count;
    if (!is_evictable(state.rules, *budget, key, value)) return needs_more();
    const std::uint64_t since_write_ms = now_ms - std::min(now_ms, value.written_at_ms);
    const std::uint64_t idle_ms =
        has_expired(value, now_ms)
            ? now_ms
            : std::min(since_write_ms, access_times.idle_ms(key).value_or(since_write_ms));
    victims.keys.push_back(
        {std::string(key), value.mod_index, size_of_key(key, value).bytes, idle_ms});
    candidate_bytes += victims.keys.back().size_bytes;
    key_bytes += key.size();
    return needs_more();
  };
  const std::uint32_t storage_number = state.databases.storage_number(database);
  std::optional<std::uint64_t> end = KeyScan{database, storage_number, position}.run(rows, visit);
  if (end && needs_more()) end = KeyScan{database, storage_number, 0, position}.run(rows, visit);
  if (!end) return std::nullopt;
  victims.next_position = *end % DatabaseBudget::kEndPosition;
  victims.has_seen_all_keys = needs_more();
  if (!victims.keys.empty()) keep_oldest(victims.keys, *budget);
  return victims;
}

}  // namespace seshat::budgets

#endif  // SESHAT_ADD_ONS_BUDGETS_VICTIMS_HPP
