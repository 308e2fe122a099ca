// What must hold between two shards at the moment when the map decides that keys have moved.
#ifndef SESHAT_TESTS_SIM_MOVES_AUDIT_HPP
#define SESHAT_TESTS_SIM_MOVES_AUDIT_HPP

#include <map>
#include <string>

#include "seshat/kv/state_machine.hpp"
#include "sim/disk.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

inline Ownership ownership_of(const Records& records) {
  Ownership ownership;
  must(read_ownership(RecordMap(records), ownership), "records", "the ownership can't be read");
  return ownership;
}

// In a form that does not depend on the shard.
inline std::string contents_of(const StoredValue& value, const Records& records) {
  std::string text = std::to_string(expiry_index_time_ms(value)) + " ";
  if (value.type == ValueType::kString) return text.append(value.data);
  const RecordMap rows(records);
  if (value.type == ValueType::kPagedString)
    return text + collections::String(rows, value.data, true).read_prefix(UINT64_MAX);
  const auto add = [&](std::string_view data, collections::ElementOrder order) {
    collections::Collection collection(rows, data, order);
    (void)collection.visit(0, collection.size(), collections::Direction::kForward,
                           [&](const collections::Element& element) {
                             text.append(element.key).append("=").append(element.value);
                             return true;
                           });
    must(!collection.failed(), "move", "a page is missing");
  };
  add(value.data, collections::element_order_of(value.type));
  if (has_field_expiry_times(value))
    add(field_expiry_times(value).encoded_fields_by_expiry, collections::ElementOrder::kScore);
  return text;
}

inline std::map<std::string, std::string> contents_of(const KeySet& keys, const Records& records) {
  const DatabaseByStorageNumber databases =
      databases_containing(keys, state_of(kFirstDataGroup, records));
  std::map<std::string, std::string> contents;
  for (const auto& [row, bytes] : records) {
    const std::optional<ValueRowKeyParts> place = parse_value_row_key(row);
    if (!place || !databases.contains(place->storage_number)) continue;
    const SlotOrDatabase unit =
        slot_or_database_of(databases.at(place->storage_number), slot_of(place->key));
    if (keys.contains(unit))
      contents[std::to_string(unit) + " " + std::string(place->key)] =
          contents_of(*codec::decode_stored_value(bytes), records);
  }
  return contents;
}

// `closed_at_ms`: the time of the source when it closed the keys.
inline void audit_move(const KeySet& keys, const Records& source, const Records& target,
                       std::uint64_t closed_at_ms) {
  AccessStateWriter guard;
  must(guard.load_from_rows(RecordMap(source)) && guard->ownership->are_keys_closed, "move",
       "the source still serves the keys");
  must(!guard->is_locked(read_write_set_of(keys)), "move", "a key is locked");
  must(state_of(kFirstDataGroup, target).time_ms >= closed_at_ms, "move",
       "the time of the keys goes back");
  const auto had = contents_of(keys, source);
  const auto has = contents_of(keys, target);
  const auto [left, right] = std::ranges::mismatch(had, has);
  must(had == has, "move",
       "the copy differs: " + (left != had.end() ? left->first : "nothing") + ", " +
           (right != has.end() ? right->first : "nothing"));
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_MOVES_AUDIT_HPP
