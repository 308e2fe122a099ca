// SPDX-License-Identifier: Apache-2.0
// seshat/kv/values.hpp - reads the value of a key from its row, and decides whether it has expired.
//
// Threads: any thread that may use the OrderedMap that is passed in.
#ifndef SESHAT_KV_VALUES_HPP
#define SESHAT_KV_VALUES_HPP

#include <algorithm>
#include <cstdint>
#include <string>
#include <string_view>

#include "seshat/base/ordered_map.hpp"
#include "seshat/collections/hash.hpp"
#include "seshat/collections/string.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/row_keys.hpp"
#include "seshat/slots.hpp"

namespace seshat {

// The two clocks against which a read checks expiry times. Only the replicated clock,
// `applied_time_ms`, makes a key expire. The leader's clock, `leader_time_ms`, may be ahead. If a
// key's expiry time lies between the two, the read waits until a log entry advances the replicated
// clock (docs/consistency.md).
struct ExpiryCheckTimes {
  std::uint64_t applied_time_ms = 0;
  std::uint64_t leader_time_ms = 0;
  // Whether a log entry has advanced applied_time_ms since the request arrived. If so, the expiry
  // of hash fields is checked only against applied_time_ms, not leader_time_ms. Without this rule,
  // a read of a large hash could wait forever while one field after another expires.
  bool is_applied_time_fresh = false;
  // Returns the later of the two clocks. A key's remaining time to live is measured from it.
  [[nodiscard]] std::uint64_t latest_time_ms() const {
    return leader_time_ms > applied_time_ms ? leader_time_ms : applied_time_ms;
  }
};

// Buffers for reads. Reusing them avoids an allocation for each read.
struct ReadScratch {
  // The encoded row key that is looked up.
  std::string row_key;
  // The buffer for the encoded row that was read last.
  std::string encoded_row;
  // Counts of the keys that were found and not found.
  std::uint64_t hits = 0;
  std::uint64_t misses = 0;
  std::uint64_t read_bytes = 0;     // size of the values that were read
  bool is_budget_exceeded = false;  // the command exceeded its Budget, so its reply is invalid
  bool has_script_drawn = false;    // a script needs a log entry because of a random number or TIME
};

// Reads the value of a key, even if it has expired. `storage_number` identifies the database.
// `value.data` points into `scratch.encoded_row`.
[[nodiscard]] Lookup read_value(const OrderedMap& map, std::uint32_t storage_number, Slot slot,
                                std::string_view key, ReadScratch& scratch, StoredValue& value);
// Reads the value of a key, even if it has expired. `value.data` points into `row_buffer`.
[[nodiscard]] Lookup read_value(const OrderedMap& map, std::string_view key,
                                std::string& row_buffer, StoredValue& value,
                                std::uint32_t storage_number = 0);
// Decodes the stored row `encoded_value` into `value`, whose data then points into that row.
// Returns kFailed if the row is damaged.
[[nodiscard]] Lookup decode_value_row(std::string_view encoded_value, StoredValue& value);
// Returns the header of a string that is stored in one separate row, or nullopt for any other
// value.
[[nodiscard]] inline std::optional<collections::TreeHeader> separate_string_header(
    const StoredValue& value) {
  if (value.type != ValueType::kPagedString) return std::nullopt;
  const auto header = collections::decode_tree_header(value.data);
  return header && collections::is_separate_string(*header) ? header : std::nullopt;
}

// Returns the key of the separate row that the row of a Redis key points to, or "" if there is
// none.
[[nodiscard]] inline std::string separate_string_row_key(std::string_view encoded_value) {
  const auto value = codec::decode_stored_value(encoded_value);
  const auto header = value ? separate_string_header(*value) : std::nullopt;
  return header ? page_key(collections::kPageRowPrefix, header->id, 0) : "";
}

// Returns whether the value is a hash that stores expiry times for its fields.
[[nodiscard]] inline bool has_field_expiry_times(const StoredValue& value) {
  return value.type == ValueType::kHash && value.data.starts_with(collections::kMetadataTag);
}
// Returns the expiry times of a hash's fields. The result is empty if `value` has none.
[[nodiscard]] inline collections::FieldExpiryTimes field_expiry_times(const StoredValue& value) {
  return has_field_expiry_times(value) ? collections::FieldExpiryTimes::from_stored_hash(value.data)
                                             .value_or(collections::FieldExpiryTimes{})
                                       : collections::FieldExpiryTimes{};
}
[[nodiscard]] inline bool has_expiry(const StoredValue& value) {
  return value.expires_at_ms || has_field_expiry_times(value);
}

// Returns whether the key, or every field of a hash, has expired by `time_ms`.
[[nodiscard]] inline bool has_expired(const StoredValue& value, std::uint64_t time_ms) {
  if (value.expires_at_ms && *value.expires_at_ms <= time_ms) return true;
  if (!has_field_expiry_times(value)) return false;
  const std::uint64_t last_expiry_ms = field_expiry_times(value).last_expiry_ms;
  return last_expiry_ms != 0 && last_expiry_ms <= time_ms;
}

// A key's time in the expiry index is at most this long before the key's last write. This matters
// for a hash that is written while it still holds fields that expired long ago.
inline constexpr std::uint64_t kMaxExpiryBackdatingMs = 5000;

// Returns a value's time in the expiry index: when the key or its first field expires. Returns 0 if
// the value never expires.
[[nodiscard]] inline std::uint64_t expiry_index_time_ms(const StoredValue& value) {
  if (!has_expiry(value)) return 0;
  std::uint64_t first_expiry_ms = value.expires_at_ms.value_or(~std::uint64_t{0});
  if (has_field_expiry_times(value))
    first_expiry_ms = std::min(first_expiry_ms, field_expiry_times(value).first_expiry_ms);
  return std::max(first_expiry_ms,
                  value.written_at_ms - std::min(value.written_at_ms, kMaxExpiryBackdatingMs));
}

// Returns kAbsent if the value has expired by the state machine's clock. Returns kExpiryPending if
// it has expired only by the leader's clock. Otherwise returns kFound.
[[nodiscard]] Lookup check_expiry(const StoredValue& value, const ExpiryCheckTimes& times);

// =================================================================================================
// Bodies
// =================================================================================================

inline Lookup decode_value_row(std::string_view encoded_value, StoredValue& value) {
  const auto decoded = codec::decode_stored_value(encoded_value);
  if (!decoded) return Lookup::kFailed;
  value = *decoded;
  return Lookup::kFound;
}

namespace values_detail {

inline Lookup read_and_decode_row(const OrderedMap& map, std::string_view row_key,
                                  std::string& row_buffer, StoredValue& value) {
  const Lookup lookup = map.get(row_key, row_buffer);
  return lookup == Lookup::kFound ? decode_value_row(row_buffer, value) : lookup;
}

}  // namespace values_detail

inline Lookup read_value(const OrderedMap& map, std::string_view key, std::string& row_buffer,
                         StoredValue& value, std::uint32_t storage_number) {
  std::string row_key;
  build_value_row_key(storage_number, slot_of(key), key, row_key);
  return values_detail::read_and_decode_row(map, row_key, row_buffer, value);
}

inline Lookup read_value(const OrderedMap& map, std::uint32_t storage_number, Slot slot,
                         std::string_view key, ReadScratch& scratch, StoredValue& value) {
  build_value_row_key(storage_number, slot, key, scratch.row_key);
  return values_detail::read_and_decode_row(map, scratch.row_key, scratch.encoded_row, value);
}

inline Lookup check_expiry(const StoredValue& value, const ExpiryCheckTimes& times) {
  if (has_expired(value, times.applied_time_ms)) return Lookup::kAbsent;
  return has_expired(value, times.leader_time_ms) ? Lookup::kExpiryPending : Lookup::kFound;
}

}  // namespace seshat

#endif  // SESHAT_KV_VALUES_HPP
