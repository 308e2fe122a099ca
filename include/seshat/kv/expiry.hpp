// seshat/kv/expiry.hpp - finds expired keys, so that their rows are removed.
//
//   leader, when the next key expires:  scan the expiry index ──> keys ──> entry that removes them
//                                                             └─> when the following key expires
//
// The index has two parts, each sorted by time: one for the rows of number 0, and one for all
// others (kv/keyspace.hpp). So the next key to expire, in any database, is the first row of one
// part.
//
// The time of the next scan comes from the last scan and, for keys that were changed since, from
// the state machine. Scans are at least kPauseMs apart, because each writes the applied state to
// disk first.
//
// Reads never return expired keys, whether their rows exist or not (kv/keyspace.hpp). The entry
// names the keys, and each replica removes those that have expired by the time of its state. Its
// arguments are pairs of DatabaseState::number and a key.
//
// Threads: the event loop; expired_keys() runs on the pool.
#ifndef SESHAT_KV_EXPIRY_HPP
#define SESHAT_KV_EXPIRY_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/cluster/replica.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/kv/shards/guard.hpp"

namespace seshat {

// Rows of the expiry index, from one time to another.
struct ExpiryScan {
  static constexpr std::size_t kMaxKeys = 512;
  std::uint64_t from_ms = 0;
  std::uint64_t until_ms = 0;
};

struct ExpiredKeys {
  std::vector<std::string> keys;  // at most kMaxKeys for each part of the index
  // When the next key expires; 0: it has expired, or the time is unknown.
  std::uint64_t next_ms = 0;
  std::vector<std::uint32_t> numbers = {};  // that their databases have in row keys
};

class Expiry final : public Waiter {
 public:
  // Returns the scan to make now; nullopt: none. `new_expiry_ms`: the earliest expiry time that was
  // set since the last scan began (KeyValueMachine::earliest_new_expiry_ms). `time_ms`: the
  // leader's clock.
  [[nodiscard]] std::optional<ExpiryScan> begin(std::uint64_t now_ms, std::uint64_t time_ms,
                                                std::uint64_t new_expiry_ms) {
    if (under_way_ || now_ms < next_ms_ || std::min(known_next_ms_, new_expiry_ms) > time_ms) {
      return std::nullopt;
    }
    under_way_ = true;
    from_ms_ = std::min(from_ms_, new_expiry_ms);  // of a key that was locked, or has moved here
    return ExpiryScan{from_ms_, time_ms};
  }
  void found(const ExpiryScan& scan, const ExpiredKeys& found, std::uint64_t now_ms) {
    const bool all = found.next_ms > scan.until_ms;
    known_next_ms_ = found.next_ms;
    next_ms_ = all || found.keys.empty() ? now_ms + kPauseMs : now_ms;
    // done() makes this the beginning of the next scan. Without keys to remove, that happens here.
    found_until_ms_ = all ? scan.until_ms - std::min(scan.until_ms, kOverlapMs) : from_ms_;
    if (found.keys.empty()) from_ms_ = found_until_ms_;
  }
  void end() { under_way_ = false; }
  // Call it while this node does not lead.
  void reset() { from_ms_ = found_until_ms_ = known_next_ms_ = 0; }

  // How many keys were removed by entries of this node.
  [[nodiscard]] std::uint64_t removed() const { return removed_; }

  // The entry was applied, or was refused.
  void done(const Outcome& outcome) override {
    removed_ += static_cast<std::uint64_t>(outcome.integer);
    if (outcome.was_slow) {
      known_next_ms_ = next_ms_ = 0;  // it may have left some of the keys or fields
    } else {
      from_ms_ = found_until_ms_;
    }
    end();
  }
  void readable() override {}
  void failed(Refusal) override {
    known_next_ms_ = 0;
    end();
  }

 private:
  static constexpr std::uint64_t kPauseMs = 200;
  // A scan steps over rows that were removed since the last compaction. So it begins only a little
  // before the end of the last scan.
  static constexpr std::uint64_t kOverlapMs = 2 * kMaxOverdueMs;

  bool under_way_ = false;
  std::uint64_t next_ms_ = 0;
  std::uint64_t from_ms_ = 0;
  std::uint64_t found_until_ms_ = 0;
  std::uint64_t known_next_ms_ = 0;
  std::uint64_t removed_ = 0;
};

namespace expiry_detail {

// Rows of databases that were emptied remain in the index until a compaction removes them. After
// this many of them that are not due yet, the search for the next key stops, and the time of the
// next row is used instead. So the next scan may come too early, but never too late.
inline constexpr std::size_t kMaxDeadRows = 10'000;

// Adds the expired keys of one part of the index.
inline Lookup find_in(char prefix, const OrderedMap& map, const ExpiryScan& scan,
                      const MachineState& state, const KeySet& absent, ExpiredKeys& found) {
  std::string from;
  expiry_key(scan.from_ms, std::string_view("\0", 1), from);
  from[0] = prefix;
  const std::size_t most = found.keys.size() + ExpiryScan::kMaxKeys;
  std::size_t dead_rows = 0;
  const auto is_dead = [&](const ValuePlace& place) {
    const auto database = state.databases.database_of(place.number);
    return !database || absent.has(unit_of(*database, static_cast<Slot>(place.position >> 48)));
  };
  return map.scan(from, std::string(1, static_cast<char>(prefix + 1)),
                  [&](std::string_view row, std::string_view) {
                    if (row.size() < kExpiryKeyHeadBytes) return true;
                    const std::string value_row = value_key_of(row);
                    const std::optional<ValuePlace> place = place_of_row(value_row);
                    if (!place) return true;
                    const std::uint64_t expires_at_ms = expiry_of(row);
                    const bool has_expired = expires_at_ms <= scan.until_ms;
                    if (is_dead(*place) && (has_expired || ++dead_rows <= kMaxDeadRows))
                      return true;
                    if (!has_expired || found.keys.size() == most) {
                      found.next_ms = std::min(found.next_ms, expires_at_ms);
                      return false;
                    }
                    found.keys.emplace_back(place->key);
                    found.numbers.push_back(place->number);
                    return true;
                  });
}

}  // namespace expiry_detail

[[nodiscard]] inline ExpiredKeys expired_keys(const OrderedMap& map, const ExpiryScan& scan) {
  ExpiredKeys found;
  found.next_ms = Keyspace::kNever;
  std::string storage;
  MachineState state;
  Lookup lookup = read_data_state(map, storage, state);
  if (lookup == Lookup::kAbsent) lookup = Lookup::kFound;
  Ownership ownership;
  if (!read_ownership(map, ownership)) lookup = Lookup::kFailed;
  for (const char prefix : {kExpiryPrefix, kNumberedExpiryPrefix}) {
    if (lookup == Lookup::kFound) {
      lookup = expiry_detail::find_in(prefix, map, scan, state, ownership.absent, found);
    }
  }
  if (lookup != Lookup::kFound) found.next_ms = 0;
  return found;
}

// The entry that removes these keys. Its arguments point into `found` and `numbers`.
[[nodiscard]] inline Operation removal_of(const ExpiredKeys& found,
                                          std::vector<std::string>& numbers) {
  Operation operation;
  operation.type = OperationType::kRemoveExpired;
  numbers.clear();
  numbers.reserve(found.keys.size());
  for (std::size_t i = 0; i < found.keys.size(); ++i) {
    operation.arguments.push_back(numbers.emplace_back(std::to_string(found.numbers[i])));
    operation.arguments.push_back(found.keys[i]);
  }
  return operation;
}

}  // namespace seshat

#endif  // SESHAT_KV_EXPIRY_HPP
