// SPDX-License-Identifier: Apache-2.0
// seshat/base/ordered_map.hpp - OrderedMap and Batch: the rows that keys and values are stored in.
//
//   OrderedMap   reads rows: RocksDB, a buffer in front of it, or a simulated disk
//   Batch        an OrderedMap with changes that become visible and durable together
//
// Threads: reads may run wherever their map allows it; a Batch belongs to one thread.
// Copy:    with base/hash.hpp and base/bytes.hpp.
#ifndef SESHAT_BASE_ORDERED_MAP_HPP
#define SESHAT_BASE_ORDERED_MAP_HPP

#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "seshat/base/hash.hpp"

namespace seshat {

enum class Lookup : std::uint8_t {
  kFound,
  kAbsent,
  kNotInMemory,  // only the disk has the answer: use a map that may wait for it
  kFailed,       // the disk has failed, or its data is damaged
  kDue,          // expired by the leader's clock, but not yet by replicated time: see ReadTimes
  kGuarded,      // the key is locked, or has moved: see kv/shards/guard.hpp
};

class OrderedMap {
 public:
  virtual ~OrderedMap() = default;
  [[nodiscard]] virtual Lookup get(std::string_view key, std::string& value) const = 0;
  // get_all() looks up several keys in one consistent view. It calls visit(kFound or kAbsent,
  // value) for each key in order, until that returns false. It returns kFound on success; after a
  // failure, visit() may have been called for some keys.
  using VisitRow = std::function<bool(Lookup lookup, std::string_view value)>;
  [[nodiscard]] virtual Lookup get_all(std::span<const std::string> keys,
                                       const VisitRow& visit) const;
  // scan_with_skips() calls visit(key, value, skip_to) for the rows in [from, to), until that returns
  // false. If visit() sets `skip_to` to a later key, the scan seeks to it. The maps of a store scan
  // a consistent snapshot. Returns kFound on success, and kNotInMemory if this map can't scan.
  using VisitOrSkip =
      std::function<bool(std::string_view key, std::string_view value, std::string& skip_to)>;
  [[nodiscard]] virtual Lookup scan_with_skips(std::string_view /*from*/, std::string_view /*to*/,
                                               const VisitOrSkip& /*visit*/) const {
    return Lookup::kNotInMemory;
  }
  // scan_bounded() is like scan_with_skips(), but can stop within a long run of tombstones (deleted rows
  // that are not compacted yet). After about a thousand of them, it calls on_tombstone_run(key) with its
  // position, and stops if that returns false. All rows before that key have been visited.
  using OnTombstoneRun = std::function<bool(std::string_view key)>;
  [[nodiscard]] virtual Lookup scan_bounded(std::string_view from, std::string_view to,
                                            const VisitOrSkip& visit,
                                            const OnTombstoneRun& /*on_tombstone_run*/) const {
    return scan_with_skips(from, to, visit);
  }
  // Calls visit(key, value) for the rows in [from, to), until it returns false. See scan_with_skips().
  template <class Visit>
  [[nodiscard]] Lookup scan(std::string_view from, std::string_view to, Visit visit) const {
    return scan_with_skips(from, to,
                           [&](std::string_view key, std::string_view value, std::string&) {
                             return visit(key, value);
                           });
  }
  // Counts work that reads no row, such as a search in a row that was read before, as if it had
  // read this many bytes. Returns false if the request must end, because that exceeds its limit
  // (base/budget.hpp).
  [[nodiscard]] virtual bool count_work(std::uint64_t /*bytes*/) const { return true; }
};

// Calls get() for each key. This default suits only maps that do not change during the call.
inline Lookup OrderedMap::get_all(std::span<const std::string> keys, const VisitRow& visit) const {
  std::string value;
  for (const std::string& key : keys) {
    const Lookup lookup = get(key, value);
    if (lookup != Lookup::kFound && lookup != Lookup::kAbsent) return lookup;
    if (!visit(lookup, lookup == Lookup::kFound ? value : std::string_view())) break;
  }
  return Lookup::kFound;
}

// A map whose reads all return kFailed. It stands in for a store that has failed.
class FailedMap final : public OrderedMap {
 public:
  [[nodiscard]] Lookup get(std::string_view /*key*/, std::string& /*value*/) const override {
    return Lookup::kFailed;
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view /*from*/, std::string_view /*to*/,
                                       const VisitOrSkip& /*visit*/) const override {
    return Lookup::kFailed;
  }
};

// Changes that become visible and durable together. Reads include the changes made so far.
class Batch : public OrderedMap {
 public:
  virtual void put(std::string_view key, std::string_view value) = 0;
  virtual void erase(std::string_view key) = 0;
  // Discards all changes of this batch.
  virtual void undo() = 0;
};

// A change in a batch.
struct ChangedRow {
  std::string_view key;
  std::optional<std::string_view> value;  // nullopt: the row is erased
};

// A function that returns a batch's first changed row at or after `key`, or nullopt.
using FirstChange = std::function<std::optional<ChangedRow>(std::string_view key)>;
// Scans `below` with a batch's changes laid over it. Batches implement scan_with_skips() with this.
[[nodiscard]] inline Lookup scan_with_changes(const OrderedMap& below,
                                              const FirstChange& first_change,
                                              std::string_view from, std::string_view to,
                                              const OrderedMap::VisitOrSkip& visit) {
  std::string next(from);  // all rows before this key were visited or skipped
  bool continues = true;
  std::optional<ChangedRow> change = first_change(next);
  const auto take = [&](ChangedRow row) {
    next.clear();
    continues = !row.value || visit(row.key, *row.value, next);
    if (next.empty()) next.assign(row.key) += '\0';
    if (change && change->key < next) change = first_change(next);
  };
  const Lookup lookup = below.scan_with_skips(
      from, to, [&](std::string_view key, std::string_view value, std::string& skip_to) {
        while (continues && change && change->key <= key) take(*change);
        if (continues && next <= key) take({key, value});
        const bool is_adjacent =
            next.size() == key.size() + 1 && next.starts_with(key) && next.back() == '\0';
        if (!is_adjacent) skip_to = next;
        return continues;
      });
  while (lookup == Lookup::kFound && continues && change && change->key < to) take(*change);
  return lookup;
}

// Returns a FirstChange function over `changes`, a std::map from keys to optional values.
template <class Changes>
[[nodiscard]] FirstChange changes_in(const Changes& changes) {
  return [&changes](std::string_view key) -> std::optional<ChangedRow> {
    const auto found = changes.lower_bound(key);
    if (found == changes.end()) return std::nullopt;
    return ChangedRow{found->first, found->second};
  };
}

// Passes changes to another batch, and hashes them.
class HashedBatch final : public Batch {
 public:
  explicit HashedBatch(Batch& batch) : batch_(batch) {}

  // Returns an order-independent hash of all changes so far, or 0 if there were none.
  [[nodiscard]] std::uint64_t changes_hash() const { return hash_; }

  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    return batch_.get(key, value);
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const VisitOrSkip& visit) const override {
    return batch_.scan_with_skips(from, to, visit);
  }
  void put(std::string_view key, std::string_view value) override {
    hash_ += fold_hash(value, fold_hash(key));
    batch_.put(key, value);
  }
  void erase(std::string_view key) override {
    hash_ += fold_hash(key, kErased);
    batch_.erase(key);
  }
  void undo() override {
    hash_ = 0;
    batch_.undo();
  }

 private:
  static constexpr std::uint64_t kErased = 0x9e3779b97f4a7c15;  // hash seed; any number but 0

  Batch& batch_;
  std::uint64_t hash_ = 0;
};

// The kinds of disk reads, by their cost and the consistency that they need.
enum class DiskRead : std::uint8_t {
  kBrief,   // few lookups and little memory, so that many can run in parallel
  kLive,    // any number of lookups; rows may change between them
  kScan,    // OrderedMap::scan() sees the effects of all log entries applied so far
  kFrozen,  // like kScan, and the rows do not change during the read
};

}  // namespace seshat

#endif  // SESHAT_BASE_ORDERED_MAP_HPP
