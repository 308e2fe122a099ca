// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/budgets/key_scan.hpp - visits the keys that a shard has of one database.
//
// Keys are in the order of their slot and hash (format/row_keys.hpp). So any range of them is a
// random sample, unless hash tags put related keys into one slot.
//
// Threads: any thread that may scan the map.
#ifndef SESHAT_ADD_ONS_BUDGETS_KEY_SCAN_HPP
#define SESHAT_ADD_ONS_BUDGETS_KEY_SCAN_HPP

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/format/row_keys.hpp"
#include "seshat/kv/shards/access_state.hpp"
#include "seshat/kv/values.hpp"

namespace seshat::budgets {

struct KeyScan {
  std::uint32_t database = 0;
  std::uint32_t storage_number = 0;
  std::uint64_t first_position = 0;
  std::uint64_t end_position = DatabaseBudget::kEndPosition;

  // Calls visit(key, value) for each key that the shard owns, until `visit` has returned false and
  // the position changes. Returns the position at which to continue, or nullopt if the scan fails.
  template <class Visit>
  [[nodiscard]] std::optional<std::uint64_t> run(const OrderedMap& rows, Visit visit) const {
    Ownership ownership;
    bool ok = read_ownership(rows, ownership);
    std::uint64_t next_position = end_position;
    std::optional<std::uint64_t> last_position;  // set when `visit` has asked to stop
    std::optional<SlotBits> occupied_slots;
    const auto visit_row = [&](std::string_view row_key, std::string_view row,
                               std::string& skip_to) {
      const std::optional<ValueRowKeyParts> parts = parse_value_row_key(row_key);
      if (!parts) return ok = false;
      if (parts->storage_number != storage_number ||
          ownership.unowned_keys.contains(
              slot_or_database_of(database, static_cast<Slot>(parts->slot())))) {
        if (!occupied_slots) occupied_slots = rows.occupied_slots(storage_number);
        skip_to = value_row_key_lower_bound(
            storage_number, next_slot_position(*parts, storage_number, *occupied_slots));
        return true;
      }
      if (last_position && *last_position != parts->slot_and_hash) {
        next_position = parts->slot_and_hash;
        return false;
      }
      StoredValue value;
      if (decode_value_row(row, value) != Lookup::kFound) return ok = false;
      if (!visit(parts->key, value)) last_position = parts->slot_and_hash;
      return true;
    };
    const Lookup lookup =
        rows.scan_with_skips(value_row_key_lower_bound(storage_number, first_position),
                             value_row_key_lower_bound(storage_number, end_position), visit_row);
    return ok && lookup == Lookup::kFound ? std::optional(next_position) : std::nullopt;
  }
};

}  // namespace seshat::budgets

#endif  // SESHAT_ADD_ONS_BUDGETS_KEY_SCAN_HPP
