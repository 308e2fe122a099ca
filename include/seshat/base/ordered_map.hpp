// SPDX-License-Identifier: Apache-2.0
// seshat/base/ordered_map.hpp - OrderedMap and Batch: interfaces to the sorted rows of a store.
//
//   OrderedMap   reads rows: RocksDB, a buffer in front of it, or a simulated disk
//   Batch        an OrderedMap with changes that become visible and durable together
//
// Threads: each implementation says which threads may read; a Batch belongs to one thread.
// Copy:    with base/hash.hpp and base/bytes.hpp.
#ifndef SESHAT_BASE_ORDERED_MAP_HPP
#define SESHAT_BASE_ORDERED_MAP_HPP

#include <bitset>
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "seshat/base/hash.hpp"

namespace seshat {

// The outcome of reading a row.
enum class Lookup : std::uint8_t {
  kFound,
  kAbsent,
  kNotInMemory,  // the row is not cached: retry with a map that may block on the disk
  kFailed,       // the disk has failed, or its data is damaged
  // The key has expired by the leader's clock, but not yet by the latest timestamp in the Raft log.
  // The read must wait until a new log entry advances that timestamp (see ExpiryCheckTimes).
  kExpiryPending,
  // The key is locked, or has moved to another shard (see kv/shards/access_state.hpp).
  kLockedOrMoved,
};

// One bit for each hash slot of Redis Cluster.
using SlotBits = std::bitset<16384>;

// An interface for reading key-value rows that are sorted by key, such as those in RocksDB.
class OrderedMap {
 public:
  virtual ~OrderedMap() = default;
  [[nodiscard]] virtual Lookup get(std::string_view key, std::string& value) const = 0;
  // A callback for get_many(). It receives kFound or kAbsent and the value, and returns false to
  // stop.
  using LookupVisitor = std::function<bool(Lookup lookup, std::string_view value)>;
  // Looks up several keys, and calls `visit` for each key in order. Returns kFound on success. After
  // a failure, `visit` may have been called for some of the keys.
  [[nodiscard]] virtual Lookup get_many(std::span<const std::string> keys,
                                        const LookupVisitor& visit) const;
  // A callback for each row of a scan. It returns false to stop the scan. It may set `skip_to` to a
  // later key to make the scan seek to that key.
  using ScanVisitor =
      std::function<bool(std::string_view key, std::string_view value, std::string& skip_to)>;
  // Calls `visit` for the rows in [from, to). If the rows come from a storage engine, the scan sees
  // a consistent snapshot. Returns kFound on success, and kNotInMemory if this map does not support
  // scans.
  [[nodiscard]] virtual Lookup scan_with_skips(std::string_view /*from*/, std::string_view /*to*/,
                                               const ScanVisitor& /*visit*/) const {
    return Lookup::kNotInMemory;
  }
  // A callback for long runs of tombstones, which are deleted rows that await compaction. It runs
  // after a scan has skipped about a thousand tombstones in a row. All rows before `key` have been
  // visited. The callback returns false to stop the scan.
  using TombstoneRunCallback = std::function<bool(std::string_view key)>;
  static constexpr std::size_t kTombstoneRunLength = 1024;
  // Scans like scan_with_skips(), but lets `on_tombstone_run` stop the scan within a long run of
  // deleted rows.
  [[nodiscard]] virtual Lookup scan_with_tombstone_callback(
      std::string_view from, std::string_view to, const ScanVisitor& visit,
      const TombstoneRunCallback& /*on_tombstone_run*/) const {
    return scan_with_skips(from, to, visit);
  }
  // Calls visit(key, value) for the rows in [from, to), until `visit` returns false.
  template <class Visit>
  [[nodiscard]] Lookup scan(std::string_view from, std::string_view to, Visit visit) const {
    return scan_with_skips(from, to,
                           [&](std::string_view key, std::string_view value, std::string&) {
                             return visit(key, value);
                           });
  }
  // Returns the slots in which a database may have keys (format/row_keys.hpp), so that a scan can
  // skip the others. The result may include empty slots, and may differ between replicas.
  [[nodiscard]] virtual SlotBits occupied_slots(std::uint32_t /*storage_number*/) const {
    return ~SlotBits();
  }

  // Charges CPU work to the request's budget, for example for a search within a row. The unit is
  // the time to read one byte. Returns false if the budget (base/budget.hpp) is exceeded and the
  // request must stop.
  [[nodiscard]] virtual bool try_charge_work(std::uint64_t /*bytes*/) const { return true; }
};

inline Lookup OrderedMap::get_many(std::span<const std::string> keys,
                                   const LookupVisitor& visit) const {
  std::string value;
  for (const std::string& key : keys) {
    const Lookup lookup = get(key, value);
    if (lookup != Lookup::kFound && lookup != Lookup::kAbsent) return lookup;
    if (!visit(lookup, lookup == Lookup::kFound ? value : std::string_view())) break;
  }
  return Lookup::kFound;
}

// A map whose reads all return kFailed. It stands in for a store that has failed.
class AlwaysFailingMap final : public OrderedMap {
 public:
  [[nodiscard]] Lookup get(std::string_view /*key*/, std::string& /*value*/) const override {
    return Lookup::kFailed;
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view /*from*/, std::string_view /*to*/,
                                       const ScanVisitor& /*visit*/) const override {
    return Lookup::kFailed;
  }
};

// A set of row changes that become visible and durable atomically. Reads through the batch see the
// changes made so far.
class Batch : public OrderedMap {
 public:
  virtual void put(std::string_view key, std::string_view value) = 0;
  virtual void erase(std::string_view key) = 0;
  // Discards all changes of this batch.
  virtual void roll_back() = 0;
};

// A row that a batch has written or erased.
struct ChangedRow {
  std::string_view key;
  std::optional<std::string_view> value;  // nullopt: the row is erased
};

// A function that returns a batch's first changed row at or after `key`, or nullopt.
using ChangeFinder = std::function<std::optional<ChangedRow>(std::string_view key)>;
// Scans the underlying map as if a batch's changes were already applied. Batches use this
// function to implement scan_with_skips(). For `on_tombstone_run`, see
// scan_with_tombstone_callback().
[[nodiscard]] inline Lookup scan_with_changes_applied(
    const OrderedMap& underlying, const ChangeFinder& find_first_change, std::string_view from,
    std::string_view to, const OrderedMap::ScanVisitor& visit,
    const OrderedMap::TombstoneRunCallback& on_tombstone_run = nullptr) {
  std::size_t erased_run_length = 0;
  std::string next_unvisited_key(from);  // all rows before this key were visited or skipped
  bool should_continue = true;
  std::optional<ChangedRow> next_change = find_first_change(next_unvisited_key);
  const auto visit_and_advance = [&](ChangedRow row) {
    next_unvisited_key.clear();
    should_continue = !row.value || visit(row.key, *row.value, next_unvisited_key);
    erased_run_length = row.value ? 0 : erased_run_length + 1;
    if (on_tombstone_run && !row.value && erased_run_length % OrderedMap::kTombstoneRunLength == 0)
      should_continue = on_tombstone_run(row.key);
    if (next_unvisited_key.empty()) next_unvisited_key.assign(row.key) += '\0';
    if (next_change && next_change->key < next_unvisited_key)
      next_change = find_first_change(next_unvisited_key);
  };
  const OrderedMap::TombstoneRunCallback on_underlying_run = [&](std::string_view key) {
    while (should_continue && next_change && next_change->key < key)
      visit_and_advance(*next_change);
    if (should_continue && next_unvisited_key <= key) should_continue = on_tombstone_run(key);
    return should_continue;
  };
  const Lookup lookup = underlying.scan_with_tombstone_callback(
      from, to,
      [&](std::string_view key, std::string_view value, std::string& skip_to) {
        while (should_continue && next_change && next_change->key <= key)
          visit_and_advance(*next_change);
        if (should_continue && next_unvisited_key <= key) visit_and_advance({key, value});
        const bool is_next_key_adjacent = next_unvisited_key.size() == key.size() + 1 &&
                                          next_unvisited_key.starts_with(key) &&
                                          next_unvisited_key.back() == '\0';
        if (!is_next_key_adjacent) skip_to = next_unvisited_key;
        return should_continue;
      },
      on_tombstone_run ? on_underlying_run : nullptr);
  while (lookup == Lookup::kFound && should_continue && next_change && next_change->key < to)
    visit_and_advance(*next_change);
  return lookup;
}

// Returns a ChangeFinder function over `changes`, a std::map from keys to optional values.
template <class Changes>
[[nodiscard]] ChangeFinder make_change_finder(const Changes& changes) {
  return [&changes](std::string_view key) -> std::optional<ChangedRow> {
    const auto found = changes.lower_bound(key);
    if (found == changes.end()) return std::nullopt;
    return ChangedRow{found->first, found->second};
  };
}

// A Batch that forwards all changes to another batch, and computes a hash of the changes.
class HashingBatch final : public Batch {
 public:
  explicit HashingBatch(Batch& batch) : batch_(batch) {}

  // Returns an order-independent hash of all changes so far, or 0 if there were none.
  [[nodiscard]] std::uint64_t changes_hash() const { return changes_hash_; }

  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    return batch_.get(key, value);
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const ScanVisitor& visit) const override {
    return batch_.scan_with_skips(from, to, visit);
  }
  [[nodiscard]] SlotBits occupied_slots(std::uint32_t storage_number) const override {
    return batch_.occupied_slots(storage_number);
  }
  void put(std::string_view key, std::string_view value) override {
    changes_hash_ += fast_hash(value, fast_hash(key));
    batch_.put(key, value);
  }
  void erase(std::string_view key) override {
    changes_hash_ += fast_hash(key, kEraseHashSeed);
    batch_.erase(key);
  }
  void roll_back() override {
    changes_hash_ = 0;
    batch_.roll_back();
  }

 private:
  static constexpr std::uint64_t kEraseHashSeed = 0x9e3779b97f4a7c15;  // any number but 0

  Batch& batch_;
  // The sum of the hashes of all puts and erases in the batch.
  std::uint64_t changes_hash_ = 0;
};

// The kinds of disk reads, by their cost and the consistency that they need.
enum class DiskReadKind : std::uint8_t {
  kFewLookups,    // a few lookups that need little memory; many such reads can run in parallel
  kManyLookups,   // any number of lookups; rows may change between two lookups
  kScan,          // one range scan; all applied changes are written to the disk first
  kSnapshotScan,  // scans and lookups that all see the state at the start of the read
};

}  // namespace seshat

#endif  // SESHAT_BASE_ORDERED_MAP_HPP
