// SPDX-License-Identifier: Apache-2.0
// seshat/store/occupied_slots.hpp - remembers in which slots a small database has keys.
//
// Rows are sorted by slot, and then by database (format/row_keys.hpp). Next to a large database, a
// scan of a small one would need a seek in each of the 16,384 slots. With this cache, it needs
// about one for each key.
//
// A write adds its slot. A deletion removes none, because the slot may have other keys. So when a
// database has many more slots than keys, the next scan searches those slots, and removes the empty
// ones.
//
// Memory:  4 KB for each database that was searched.
// Threads: any.
#ifndef SESHAT_STORE_OCCUPIED_SLOTS_HPP
#define SESHAT_STORE_OCCUPIED_SLOTS_HPP

#include <cstddef>
#include <cstdint>
#include <map>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/base/ordered_map.hpp"
#include "seshat/format/row_keys.hpp"
#include "seshat/store/row_table.hpp"

namespace seshat {

// For each database, a superset of the slots that have keys. A `batch_count` names a state of the
// data: it is the number of earlier calls of record_batch().
class OccupiedSlotCache {
 public:
  // Records a batch of changes. Call it before they become visible.
  void record_batch(const RowTable& changes) {
    const std::lock_guard lock(mutex_);
    if (databases_.empty()) return;
    for (const RowTable::Row& row : changes) {
      const std::optional<ValueRowKeyParts> key_parts = parse_value_row_key(row.key());
      const auto found = key_parts ? databases_.find(key_parts->storage_number) : databases_.end();
      if (found == databases_.end()) continue;
      Database& database = found->second;
      ++database.changes_since_search;
      database.slots.set(key_parts->slot());
      if (database.written_during_search) database.written_during_search->set(key_parts->slot());
    }
  }

  // Returns the slots in which the database may have keys after `batch_count` batches.
  [[nodiscard]] SlotBits slots(std::uint32_t storage_number, std::uint64_t batch_count) const {
    const std::lock_guard lock(mutex_);
    const auto found = databases_.find(storage_number);
    const bool is_known =
        found != databases_.end() && found->second.first_batch_count <= batch_count;
    return is_known ? found->second.slots : ~SlotBits();
  }

  // Returns whether a search for empty slots is due. If so, the caller must take a new snapshot of
  // the data, and pass it to search().
  [[nodiscard]] bool try_begin_search(std::uint32_t storage_number, const AppliedState& state) {
    constexpr std::size_t kToleratedEmptySlots = 32;
    const std::optional<std::uint32_t> index =
        state.databases.find_by_storage_number(storage_number);
    const std::uint64_t max_slot_count =
        2 * (index ? database_state_of(state, *index).key_count : 0) + kToleratedEmptySlots;
    if (max_slot_count >= kSlotCount) return false;
    const std::lock_guard lock(mutex_);
    if (!databases_.contains(storage_number)) forget_emptied_databases(state);
    Database& database = databases_[storage_number];
    const std::size_t slot_count = database.slots.count();
    if (database.written_during_search || slot_count <= max_slot_count ||
        database.changes_since_search < slot_count / 4)
      return false;
    database.written_during_search = SlotBits();
    database.changes_since_search = 0;
    return true;
  }

  // Removes the slots that are empty in `rows`, the state after `batch_count` batches. Blocks on
  // the disk.
  void search(std::uint32_t storage_number, const OrderedMap& rows, std::uint64_t batch_count) {
    const SlotBits occupied =
        find_occupied(storage_number, rows, slots(storage_number, batch_count));
    const std::lock_guard lock(mutex_);
    Database& database = databases_.at(storage_number);
    database.slots = occupied | *database.written_during_search;
    database.written_during_search.reset();
    database.first_batch_count = batch_count;
  }

 private:
  struct Database {
    SlotBits slots = ~SlotBits();
    std::uint64_t first_batch_count = 0;  // earlier states may have keys in other slots
    std::uint64_t changes_since_search = kSlotCount;
    std::optional<SlotBits> written_during_search;  // nullopt: no search is running
  };

  void forget_emptied_databases(const AppliedState& state) {
    std::erase_if(databases_, [&](const auto& entry) {
      return entry.first < state.next_storage_number && !entry.second.written_during_search &&
             !state.databases.find_by_storage_number(entry.first);
    });
  }

  // Returns the `candidates` in which the database has a row, or all of them after a read error.
  [[nodiscard]] static SlotBits find_occupied(std::uint32_t storage_number, const OrderedMap& rows,
                                              const SlotBits& candidates) {
    SlotBits occupied;
    bool is_damaged = false;
    const auto visit = [&](std::string_view row_key, std::string_view, std::string& skip_to) {
      const std::optional<ValueRowKeyParts> key_parts = parse_value_row_key(row_key);
      is_damaged = !key_parts;
      if (is_damaged) return false;
      if (key_parts->storage_number == storage_number) occupied.set(key_parts->slot());
      skip_to = value_row_key_lower_bound(
          storage_number, next_slot_position(*key_parts, storage_number, candidates));
      return true;
    };
    const Lookup lookup = rows.scan_with_skips(
        value_row_key_lower_bound(storage_number, 0),
        value_row_key_lower_bound(storage_number, std::uint64_t{kSlotCount} << 48), visit);
    return lookup == Lookup::kFound && !is_damaged ? occupied : candidates;
  }

  mutable std::mutex mutex_;
  std::map<std::uint32_t, Database> databases_;  // by storage number
};

}  // namespace seshat

#endif  // SESHAT_STORE_OCCUPIED_SLOTS_HPP
