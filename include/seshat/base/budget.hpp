// SPDX-License-Identifier: Apache-2.0
// seshat/base/budget.hpp - limits on the work and memory of one command or log entry.
//
//                 counted by                        when the budget is exceeded
//   a read        BudgetedMap, seshat::ReadCall     it is retried on another thread, or refused
//   a log entry   BudgetedBatch, seshat::Keyspace   every replica discards its changes
//
// Once the budget is exceeded, lookups return kNotInMemory.
//
// Work is counted, not measured by a clock, so that every replica stops an entry at the same point.
// One work unit is the time to read a byte, about a nanosecond. `make slow-test` compares the
// counts with the time that the work really takes.
//
// Threads: none inside; one owner.
#ifndef SESHAT_BASE_BUDGET_HPP
#define SESHAT_BASE_BUDGET_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>

#include "seshat/base/keyed_hash.hpp"
#include "seshat/base/ordered_map.hpp"

namespace seshat {

// Fixed cost of one row lookup. Storing, sorting or finding one element costs the same. Costs are
// in work units: one unit is the time to read one byte, about a nanosecond.
inline constexpr std::uint64_t kWorkPerLookup = 256;
// Returns the cost of reading a row from storage, rather than from the pending writes of the
// current log entry. A missing row costs more, because RocksDB searches all its tables.
[[nodiscard]] constexpr std::uint64_t work_to_read_stored_row(Lookup lookup) {
  return lookup == Lookup::kFound ? 2500 : 6000;
}
// Fixed cost of writing or erasing a row. Writing the same row again in one log entry costs less.
inline constexpr std::uint64_t kWorkPerChangedRow = 1000;
// Cost of one simple Lua instruction, called a step. Limits for scripts are given in steps.
inline constexpr std::uint64_t kWorkPerLuaInstruction = 4;

// The limits on memory and CPU work for one command or log entry.
struct Budget {
  static constexpr std::uint64_t kUnlimited = ~std::uint64_t{0};

  // The memory limit. It applies to a command's reply, the collection elements that the command
  // loads, and the rows that a log entry changes.
  std::uint64_t max_memory_bytes = 256U << 20;
  // The CPU limit. One unit is the time to read one byte, about a nanosecond.
  std::uint64_t max_work_units = kUnlimited;
  // If true, the command must finish in about a millisecond. A slower command fails, and is retried
  // on another thread.
  bool must_finish_quickly = false;
  // The fixed memory cost of a changed row. Each such row counts against the memory limit with this
  // cost plus the sizes of its key and value. If this field is 0, only the value is counted.
  std::uint64_t changed_row_overhead_bytes = 0;
};

// A wrapper around `RowMap` (OrderedMap or Batch) that charges each lookup to a budget. Lookups
// fail once the budget is exceeded.
template <class RowMap>
class BudgetedRows : public RowMap {
 public:
  BudgetedRows(RowMap& rows, const Budget& budget) : rows_(rows), budget_(budget) {}

  [[nodiscard]] const Budget& budget() const { return budget_; }
  [[nodiscard]] bool is_over_budget() const { return is_over_budget_; }
  [[nodiscard]] std::uint64_t used_work_units() const { return used_work_units_; }

  [[nodiscard]] std::uint64_t remaining_work_units() const {
    return budget_.max_work_units - std::min(used_work_units_, budget_.max_work_units);
  }

  // Looks up `key` and charges the budget. If the value's size exceeds the remaining budget, this
  // lookup still succeeds, but later ones fail.
  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const final {
    if (!charge_work(kWorkPerLookup)) return Lookup::kNotInMemory;
    const Lookup lookup = rows_.get(key, value);
    used_work_units_ +=
        extra_lookup_work(key, lookup) + (lookup == Lookup::kFound ? value.size() : 0);
    return lookup;
  }
  // Adds `work_units` to the total used. Returns false if the budget is exceeded.
  [[nodiscard]] bool try_charge_work(std::uint64_t work_units) const final {
    return charge_work(work_units);
  }
  // Scans without charging the budget, because scans have their own limits.
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const OrderedMap::ScanVisitor& visit) const final {
    return rows_.scan_with_skips(from, to, visit);
  }
  [[nodiscard]] SlotBits occupied_slots(std::uint32_t storage_number) const final {
    return rows_.occupied_slots(storage_number);
  }

 protected:
  // Returns the additional work units that a subclass charges for a lookup.
  [[nodiscard]] virtual std::uint64_t extra_lookup_work(std::string_view /*key*/,
                                                        Lookup /*lookup*/) const {
    return 0;
  }
  // Adds `work_units` to the total used. Returns false if the budget is exceeded.
  bool charge_work(std::uint64_t work_units) const {
    used_work_units_ += work_units;
    if (used_work_units_ > budget_.max_work_units) is_over_budget_ = true;
    return !is_over_budget_;
  }

  RowMap& rows_;
  Budget budget_;
  mutable std::uint64_t used_work_units_ = 0;
  mutable bool is_over_budget_ = false;
};

// A read-only view of a map that counts the work of reads. Once the work limit is exceeded, further
// reads fail.
class BudgetedMap final : public BudgetedRows<const OrderedMap> {
 public:
  BudgetedMap(const OrderedMap& map, std::uint64_t max_work_units)
      : BudgetedRows(map, {.max_work_units = max_work_units}) {}

  [[nodiscard]] Lookup get_many(std::span<const std::string> keys,
                                const LookupVisitor& visit) const override {
    const Lookup lookup = rows_.get_many(keys, [&](Lookup row_lookup, std::string_view value) {
      const bool may_continue = charge_work(kWorkPerLookup);
      used_work_units_ += value.size();
      return may_continue && visit(row_lookup, value);
    });
    return is_over_budget_ ? Lookup::kNotInMemory : lookup;
  }
  [[nodiscard]] Lookup scan_with_tombstone_callback(
      std::string_view from, std::string_view to, const ScanVisitor& visit,
      const TombstoneRunCallback& on_tombstone_run) const override {
    return rows_.scan_with_tombstone_callback(from, to, visit, on_tombstone_run);
  }
};

// A Batch that limits the memory and CPU work of applying one Raft log entry. It counts only that
// entry's reads and writes, so all replicas agree on whether the limit was exceeded.
class BudgetedBatch final : public BudgetedRows<Batch> {
 public:
  explicit BudgetedBatch(Batch& batch, const Budget& budget = {Budget::kUnlimited})
      : BudgetedRows(batch, budget) {}

  // Counts `bytes` against the memory limit, and returns false if the budget is exceeded. Do not
  // call this for row values; put() counts those.
  bool charge_memory(std::uint64_t bytes) {
    non_value_memory_bytes_ += bytes;
    return enforce_memory_limit();
  }
  // Counts a changed row's key and a fixed overhead against the memory limit. The row's value is
  // counted separately.
  void charge_row_overhead(std::string_view key) {
    if (budget_.changed_row_overhead_bytes != 0)
      (void)charge_memory(budget_.changed_row_overhead_bytes + key.size());
  }
  void mark_over_budget() { is_over_budget_ = true; }
  void set_budget(const Budget& budget) { budget_ = budget; }
  // Returns the total size of the current values of all changed rows.
  [[nodiscard]] std::uint64_t changed_value_bytes() const { return changed_value_bytes_; }

  void put(std::string_view key, std::string_view value) override {
    const auto [changed_row, is_first_change] =
        value_sizes_by_row_hash_.try_emplace(hash_row_key(key));
    std::size_t& recorded_value_bytes = changed_row->second;
    (void)charge_work(is_first_change ? kWorkPerChangedRow + value.size()
                                      : kWorkPerLookup + value.size() / 4);
    if (is_first_change) charge_row_overhead(key);
    changed_value_bytes_ += value.size();
    changed_value_bytes_ -= recorded_value_bytes;
    recorded_value_bytes = value.size();
    // Skip the write once the budget is exceeded. The log entry's changes will be discarded anyway,
    // and buffering them could take much memory.
    if (enforce_memory_limit()) rows_.put(key, value);
  }
  void erase(std::string_view key) override {
    if (const auto changed_row = value_sizes_by_row_hash_.find(hash_row_key(key));
        changed_row != value_sizes_by_row_hash_.end()) {
      changed_value_bytes_ -= changed_row->second;
      value_sizes_by_row_hash_.erase(changed_row);
    }
    (void)charge_work(kWorkPerChangedRow);
    charge_row_overhead(key);
    rows_.erase(key);
  }
  void roll_back() override {
    value_sizes_by_row_hash_.clear();
    changed_value_bytes_ = 0;
    rows_.roll_back();
  }

 private:
  [[nodiscard]] std::uint64_t extra_lookup_work(std::string_view key,
                                                Lookup lookup) const override {
    return value_sizes_by_row_hash_.contains(hash_row_key(key)) ? 0
                                                                : work_to_read_stored_row(lookup);
  }
  // Returns the hash that identifies a row in `value_sizes_by_row_hash_`. Colliding rows are
  // charged only once, so a weak hash would let clients evade the memory limit. The seed is fixed,
  // so that all replicas charge the same amount.
  [[nodiscard]] static std::uint64_t hash_row_key(std::string_view key) {
    return sip_hash(key, {});
  }
  // Sets `is_over_budget_` if the memory limit is exceeded. Returns true if still within the
  // budget.
  bool enforce_memory_limit() {
    is_over_budget_ = is_over_budget_ ||
                      changed_value_bytes_ + non_value_memory_bytes_ > budget_.max_memory_bytes;
    return !is_over_budget_;
  }

  // The value size of each changed row, indexed by the hash of the row's key.
  HashMap<std::uint64_t, std::size_t> value_sizes_by_row_hash_;
  std::uint64_t changed_value_bytes_ = 0;
  // The memory that charge_memory() has charged, in addition to the changed rows.
  std::uint64_t non_value_memory_bytes_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_BASE_BUDGET_HPP
