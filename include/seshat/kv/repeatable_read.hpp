// SPDX-License-Identifier: Apache-2.0
// seshat/kv/repeatable_read.hpp - lets several commands read one state while entries are applied.
//
// Threads: the thread of the read.
#ifndef SESHAT_KV_REPEATABLE_READ_HPP
#define SESHAT_KV_REPEATABLE_READ_HPP

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/kv/command.hpp"

namespace seshat {

// A map that returns the same value each time a script reads a row, even if the row changes in
// between. The map keeps a copy of each row that was read. If the copies exceed kMaxReadSetBytes,
// lookups return kNotInMemory. The script then runs again on a snapshot, which needs no copies.
class RepeatableReadMap final : public OrderedMap {
 public:
  explicit RepeatableReadMap(const ReadCall& call)
      : base_map_(call.rows), is_base_map_snapshot_(call.reads_snapshot) {}

  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    if (is_base_map_snapshot_) return base_map_.get(key, value);
    auto read_set_entry = read_set_.find(key);
    if (read_set_entry != read_set_.end()) {
      constexpr std::size_t kRereadBytesPerWorkUnit = 16;
      const std::size_t size_bytes = read_set_entry->second ? read_set_entry->second->size() : 0;
      if (!try_charge_work(size_bytes / kRereadBytesPerWorkUnit)) return Lookup::kNotInMemory;
    } else {
      const Lookup lookup = base_map_.get(key, value);
      if (lookup != Lookup::kFound && lookup != Lookup::kAbsent) return lookup;
      std::optional<std::string> value_copy;
      if (lookup == Lookup::kFound) value_copy = value;
      read_set_bytes_ += key.size() + value.size();
      if (read_set_bytes_ > kMaxReadSetBytes) return Lookup::kNotInMemory;
      read_set_entry = read_set_.emplace(std::string(key), std::move(value_copy)).first;
    }
    if (!read_set_entry->second) return Lookup::kAbsent;
    value = *read_set_entry->second;
    return Lookup::kFound;
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const ScanVisitor& visit) const override {
    return is_base_map_snapshot_ ? base_map_.scan_with_skips(from, to, visit)
                                 : Lookup::kNotInMemory;
  }
  [[nodiscard]] SlotBits occupied_slots(std::uint32_t storage_number) const override {
    return base_map_.occupied_slots(storage_number);
  }
  [[nodiscard]] bool try_charge_work(std::uint64_t work_units) const override {
    return base_map_.try_charge_work(work_units);
  }

  // Returns whether all rows read so far still have the same values.
  [[nodiscard]] bool is_read_set_unchanged() const {
    if (read_set_.size() < 2) return true;
    std::vector<std::string> row_keys;
    row_keys.reserve(read_set_.size());
    for (const auto& [key, value] : read_set_) row_keys.push_back(key);
    auto read_set_entry = read_set_.begin();
    bool is_unchanged = true;
    const Lookup lookup =
        base_map_.get_many(row_keys, [&](Lookup row_lookup, std::string_view value) {
          const std::optional<std::string>& earlier_value = (read_set_entry++)->second;
          is_unchanged = earlier_value ? row_lookup == Lookup::kFound && value == *earlier_value
                                       : row_lookup == Lookup::kAbsent;
          return is_unchanged;
        });
    return is_unchanged && lookup == Lookup::kFound;
  }

  // Returns the result of the whole read, after one of its commands has stopped with `reason`. A
  // command tells damage from a concurrent write by reading its key again, but this map hides the
  // write. So kFailed becomes kNotInMemory if a row has changed.
  [[nodiscard]] Lookup result_after_stop(Lookup reason) const {
    return reason == Lookup::kFailed && !is_read_set_unchanged() ? Lookup::kNotInMemory : reason;
  }

 private:
  // The limit on the total size of the rows that are copied to make reads repeatable.
  static constexpr std::size_t kMaxReadSetBytes = 16 << 20;

  const OrderedMap& base_map_;
  const bool is_base_map_snapshot_;
  // The rows read so far, by key. nullopt means that the row was absent.
  mutable std::map<std::string, std::optional<std::string>, std::less<>> read_set_;
  mutable std::size_t read_set_bytes_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_KV_REPEATABLE_READ_HPP
