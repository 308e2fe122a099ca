// What must hold for budgets and event streams after each committed entry of a shard:
//
//   - A budget's size is the sum of the keys that the shard owns and has counted.
//   - An eviction removes only keys that the policy allows, and only from a database that is too large.
//   - A full quota does not grow.
//   - The stream gets one event for each key that the entry has expired or evicted, and no other.
//
// The audit looks at the replica of checks.hpp. Every real replica must have the same rows, also
// after a restart or a snapshot. It finds keys and events by comparing rows, not by asking the add-on.
#ifndef SESHAT_TESTS_SIM_BUDGETS_AUDIT_HPP
#define SESHAT_TESTS_SIM_BUDGETS_AUDIT_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>

#include "seshat/collections/stream.hpp"
#include "seshat/kv/budgets/key_size.hpp"
#include "sim/disk.hpp"
#include "sim/moves/audit.hpp"
#include "sim/scenario.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

class BudgetAudit {
 public:
  // `records`: the rows of the shard after `entry`.
  void look(const raft::Entry& entry, const Records& records, Counters& counters) {
    const Shard before = std::exchange(shard_, read_shard(records));
    const std::optional<std::uint32_t> evicting_database = find_evicting_database(entry);
    for (const auto& [number, now] : shard_.databases) {
      check_size(number, now);
      const auto old = before.databases.find(number);
      // A flush and a move remove keys without events.
      if (old == before.databases.end() || old->second.storage_number != now.storage_number ||
          before.unowned_keys != shard_.unowned_keys)
        continue;
      const Events events = find_events(old->second, now, evicting_database.has_value());
      for (const auto& [event, key] : events) {
        if (event != "evicted") continue;
        check_eviction(old->second, key, evicting_database == number);
        ++counters.evictions;
      }
      check_stream(old->second, now, events, records);
      if (now.stream) counters.stream_events += events.size();
      if (number == kQuotaDatabase) check_quota(old->second, now);
    }
  }

  // Returns the settings that all shards must share, as text.
  [[nodiscard]] std::string settings() const {
    std::string text;
    for (const auto& [number, database] : shard_.databases) {
      const std::string prefix = " " + std::to_string(number) + "=";
      if (const auto& budget = database.budget)
        text +=
            prefix + std::to_string(budget->max_bytes) + ":" + std::string(name_of(budget->policy));
      if (const auto& stream = database.stream)
        text += prefix + stream->key + ":" + std::to_string(stream->event_classes) + ":" +
                std::to_string(stream->max_length);
    }
    return text;
  }

  // Returns what the shard's leader still has to do for the budgets, or "".
  [[nodiscard]] std::string unfinished_work(const KeySet& owned_keys) const {
    for (const auto& [number, database] : shard_.databases) {
      const bool is_owned = number == 0 ? !owned_keys.slots.empty()
                                        : owned_keys.contains(slot_or_database_of(number, 0));
      if (!database.budget || !is_owned) continue;
      const std::string name = "database " + std::to_string(number);
      if (!database.budget->is_counted()) return name + " is not counted";
      const std::uint64_t slots = number == 0 ? owned_keys.slot_count() : kSlotCount;
      const bool can_evict = std::ranges::any_of(
          database.keys, [&d = database](const auto& key) { return d.may_evict(key.first); });
      if (can_evict &&
          database.budget->size.bytes > database.budget->max_bytes * slots / kSlotCount)
        return name + " stays over its budget";
    }
    return {};
  }

 private:
  struct Key {
    DataSize size;
    std::uint64_t position = 0;
    Index mod_index;
    std::optional<std::uint64_t> expires_at_ms;
  };
  struct Database {
    std::uint32_t storage_number = 0;
    std::optional<DatabaseBudget> budget;
    std::optional<EventStream> stream;
    std::map<std::string, Key> keys;  // those that the shard owns
    std::string encoded_stream;

    [[nodiscard]] bool may_evict(const std::string& key) const {
      if (!budget || (stream && stream->key == key)) return false;
      return budget->policy == EvictionPolicy::kAllKeysLru ||
             (budget->policy == EvictionPolicy::kVolatileLru && keys.at(key).expires_at_ms);
    }
  };
  struct Shard {
    std::uint64_t time_ms = 0;
    KeySet unowned_keys;
    std::map<std::uint32_t, Database> databases;
  };
  using Events = std::multiset<std::pair<std::string, std::string>>;  // name and key

  [[nodiscard]] static Shard read_shard(const Records& records) {
    const AppliedState state = state_of(kFirstDataGroup, records);
    Shard shard{state.time_ms, ownership_of(records).unowned_keys, {}};
    for (const std::uint32_t number : {0U, kCacheDatabase, kQuotaDatabase}) {
      Database& database = shard.databases[number];
      database.storage_number = state.databases.storage_number(number);
      if (const auto* found = find_by_database(state.rules.budgets, number))
        database.budget = *found;
      if (const auto* found = find_by_database(state.rules.event_streams, number))
        database.stream = *found;
      read_keys(records, number, shard.unowned_keys, database);
    }
    return shard;
  }
  static void read_keys(const Records& records, std::uint32_t number, const KeySet& unowned_keys,
                        Database& database) {
    for (auto row = records.lower_bound(value_row_key_lower_bound(database.storage_number, 0));
         row != records.end(); ++row) {
      const std::optional<ValueRowKeyParts> place = parse_value_row_key(row->first);
      if (!place) break;
      if (place->storage_number != database.storage_number ||
          unowned_keys.contains(slot_or_database_of(number, static_cast<Slot>(place->slot()))))
        continue;
      const StoredValue value = *codec::decode_stored_value(row->second);
      database.keys[std::string(place->key)] = {size_of_key(place->key, value),
                                                place->slot_and_hash, value.mod_index,
                                                value.expires_at_ms};
      if (database.stream && database.stream->key == place->key)
        database.encoded_stream = value.data;
    }
  }
  // Returns the entry's database if the entry is SESHAT.BUDGET EVICT.
  [[nodiscard]] static std::optional<std::uint32_t> find_evicting_database(
      const raft::Entry& entry) {
    if (!entry.data) return std::nullopt;
    const auto operation = codec::decode_operation(*entry.data);
    const bool evicts = operation && operation->arguments.size() > 2 &&
                        operation->arguments[0] == "seshat.budget" &&
                        operation->arguments[1] == "evict";
    return evicts ? std::optional(operation->database) : std::nullopt;
  }
  // An expired key also ends when a write replaces it.
  [[nodiscard]] Events find_events(const Database& before, const Database& now,
                                   bool is_eviction) const {
    Events events;
    for (const auto& [name, key] : before.keys) {
      const auto found = now.keys.find(name);
      if (found != now.keys.end() && found->second.mod_index == key.mod_index) continue;
      if (key.expires_at_ms && *key.expires_at_ms <= shard_.time_ms) {
        events.emplace("expired", name);
      } else if (found == now.keys.end() && is_eviction) {
        events.emplace("evicted", name);
      }
    }
    return events;
  }

  static void check_size(std::uint32_t number, const Database& database) {
    if (!database.budget) return;
    DataSize sum;
    for (const auto& [name, key] : database.keys) {
      if (key.position < database.budget->counted_position) sum.add(key.size);
    }
    const auto text = [](const DataSize& size) {
      return std::to_string(size.bytes) + " bytes (" + std::to_string(size.persistent_bytes) +
             " persistent)";
    };
    must(sum == database.budget->size, "wrong size", [&] {
      return "database " + std::to_string(number) + " counts " + text(database.budget->size) +
             ", and has " + text(sum);
    });
  }
  // Eviction may go a little below the limit.
  static void check_eviction(const Database& before, const std::string& key, bool is_selected) {
    must(is_selected && before.may_evict(key), "wrong eviction",
         [&] { return "the policy does not allow evicting " + key; });
    must(before.budget->size.bytes > before.budget->limit_bytes() * 9 / 10, "wrong eviction",
         [&] { return key + " was evicted from a database within its budget"; });
  }
  // Its clients send only single commands, which can't use the reserve.
  static void check_quota(const Database& before, const Database& now) {
    if (!before.budget || !now.budget || !before.budget->is_counted()) return;
    must(before.budget->size.bytes <= before.budget->max_bytes ||
             now.budget->size.bytes <= before.budget->size.bytes,
         "quota", "a full database has grown");
  }
  static void check_stream(const Database& before, const Database& now, const Events& expected,
                           const Records& records) {
    if (!before.stream || !now.stream) return;
    const RecordMap rows(records);
    collections::Stream stream(rows, now.encoded_stream);
    const std::uint64_t added_count =
        stream.metadata().entries_added -
        collections::Stream(rows, before.encoded_stream).metadata().entries_added;
    // The same entry may have trimmed some of its own events.
    const std::uint64_t kept_count = std::min(added_count, stream.length());
    Events kept;
    const auto keep = [&](const collections::StreamId&, std::string_view encoded_fields) {
      collections::StreamEntryFields fields(encoded_fields);
      std::string_view words[4];  // event NAME key KEY
      for (std::string_view& word : words) word = fields.next();
      kept.emplace(words[1], words[3]);
      return true;
    };
    if (kept_count != 0)
      stream.visit({stream.length() - kept_count, kept_count}, collections::Direction::kForward,
                   keep);
    must(added_count == expected.size() && std::ranges::includes(expected, kept) &&
             kept.size() >= std::min(added_count, now.stream->max_length),
         "event stream", [&] {
           std::string text = "it got " + std::to_string(added_count) + " events for:";
           for (const auto& [event, key] : expected) text += " " + event + " " + key;
           return text;
         });
  }

  Shard shard_;  // after the last entry
};

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_BUDGETS_AUDIT_HPP
