// SPDX-License-Identifier: Apache-2.0
// seshat/format/row_keys.hpp - the keys of the rows that store a data group.
//
// A data group stores everything as key-value rows in RocksDB (column family data_kv). The row key
// of a user's key starts with the slot, so the keys of a slot are adjacent and can be moved,
// counted and scanned together. A hash of the key follows; it gives SCAN a cursor that stays valid.
//
//   row key                                       row value
//   00                                            AppliedState
//   10  SS SS  HH HH HH HH HH HH  key             StoredValue; SS = slot, big-endian; HH = hash
//   11  SS SS  CC CC CC CC  DD DD DD DD  HH.. key StoredValue; CC = reserved, always 0;
//                                                 DD = storage number of the database, never 0
//   20  TT TT TT TT TT TT TT TT  SS SS  HH.. key  empty (expiry index); TT = Unix time in ms
//   21  TT TT TT TT TT TT TT TT  SS SS  CC.. key  the same, for a row that begins with 11
//   30  HH HH                                     for WATCH of absent keys: the log index
//                                                 (big-endian) of the last removal of a key whose
//                                                 hash ends in HH HH
//   40 ..., 50 ...                                pages of large collections, and pages that await
//                                                 deletion; see collections/page_rows.hpp
//   60 ...                                        scripts; see kv/script_store.hpp
//   61 ...                                        libraries of functions; see kv/function_store.hpp
//   70 ...                                        users; see kv/users.hpp
//   78 ...                                        state of the SQL outbox; see kv/outbox.hpp
//   79                                            progress of an import; see add_ons/backup/import_commands.hpp
//   7a, 7b ..., 7c                                ownership, locks; see kv/shards/access_state.hpp
//   7d ...                                        the feed of changes; see format/feed.hpp
//
//   "foo" (slot 12182) is stored at  10  2f 96  75 18 fe d9 d5 77  66 6f 6f
//
// Databases: AppliedState maps each database to the storage number in its row keys. FLUSHDB,
//            FLUSHALL and SWAPDB therefore change only AppliedState. After a flush, the rows with
//            the old number are unreachable, and compactions remove them
//            (store/compaction/filters.hpp). Database 0 has the number 0 until it is flushed or
//            swapped. Rows with number 0 keep the shorter format of the releases that had only one
//            database.
//
// Threads: any.
#ifndef SESHAT_FORMAT_ROW_KEYS_HPP
#define SESHAT_FORMAT_ROW_KEYS_HPP

#include <array>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/base/bytes.hpp"
#include "seshat/base/hash.hpp"
#include "seshat/base/ordered_map.hpp"
#include "seshat/format/codec.hpp"

namespace seshat {

// The first byte of a row key, which says what the row stores. Keys with a kDatabase... prefix also
// contain a storage number, which identifies their Redis database. kValueRowPrefix and
// kExpiryRowPrefix imply storage number 0.
inline constexpr char kValueRowPrefix = '\x10';
inline constexpr char kDatabaseValueRowPrefix = '\x11';
inline constexpr char kExpiryRowPrefix = '\x20';
inline constexpr char kDatabaseExpiryRowPrefix = '\x21';
// The prefix of the rows that record when keys were last removed, for WATCH.
inline constexpr char kLastRemovalRowPrefix = '\x30';
// The key of the row that stores the progress of an import (add_ons/backup/import_commands.hpp).
inline constexpr std::string_view kImportProgressRowKey = "\x79";
// How that row begins in a cluster that was locked for a switch to its standby.
inline constexpr std::string_view kSwitchedProgressPrefix = "following switched";
inline constexpr std::size_t kValueRowKeyHeaderBytes = 9;  // size of the prefix, slot and hash
// The size of the prefix, expiry time, slot and hash in a key of the expiry index.
inline constexpr std::size_t kExpiryRowKeyHeaderBytes = 17;
// The size of the two row key fields that identify the database (CC and DD in the table above). The
// database with storage number 0 omits both fields.
inline constexpr std::size_t kDatabaseFieldsBytes = 8;

// Returns the 64-bit FNV-1a hash of `key`. The function must never change, because row keys on disk
// contain 48 bits of the hash.
[[nodiscard]] inline std::uint64_t key_hash(std::string_view key) { return fnv1a(key); }
// Writes the row key of a user's key to `out`. `storage_number` identifies the key's database, and
// `slot` must be slot_of(key).
inline void build_value_row_key(std::uint32_t storage_number, Slot slot, std::string_view key,
                                std::string& out) {
  const std::uint64_t hash = key_hash(key);
  if (storage_number != 0) {
    out.assign(1, kDatabaseValueRowPrefix);
    append_big_endian(out, slot, 2);
    append_big_endian(out, storage_number, 8);
    append_big_endian(out, hash, 6);
    out.append(key);
    return;
  }
  const std::uint64_t slot_and_hash = std::uint64_t{slot} << 48 | hash << 16 >> 16;
  std::array<char, kValueRowKeyHeaderBytes> header{kValueRowPrefix};
  std::ranges::copy(to_big_endian(slot_and_hash), header.begin() + 1);
  out.assign(header.data(), header.size());
  out.append(key);
}

struct ValueRowKeyParts {
  std::uint32_t reserved_field = 0;  // reserved for several copies of a slot; always 0 today
  std::uint32_t storage_number = 0;  // identifies the database (format/databases.hpp)
  std::uint64_t slot_and_hash = 0;   // determines the order of a database's rows
  std::string_view key;

  [[nodiscard]] std::size_t slot() const { return (slot_and_hash >> 48) % kSlotCount; }
};
// Splits the row key of a value into its parts. Returns nullopt for any other kind of row key.
[[nodiscard]] inline std::optional<ValueRowKeyParts> parse_value_row_key(std::string_view row_key) {
  const bool has_storage_number = row_key.starts_with(kDatabaseValueRowPrefix);
  const std::size_t header_bytes =
      kValueRowKeyHeaderBytes + (has_storage_number ? kDatabaseFieldsBytes : 0);
  if (row_key.size() < header_bytes ||
      !(has_storage_number || row_key.starts_with(kValueRowPrefix))) {
    return std::nullopt;
  }
  ValueRowKeyParts key_parts;
  if (has_storage_number) {
    key_parts.reserved_field = static_cast<std::uint32_t>(read_big_endian(row_key.substr(3, 4)));
    key_parts.storage_number = static_cast<std::uint32_t>(read_big_endian(row_key.substr(7, 4)));
  }
  const std::uint64_t slot = read_big_endian(row_key.substr(1, 2));
  key_parts.slot_and_hash = slot << 48 | read_big_endian(row_key.substr(header_bytes - 6, 6));
  key_parts.key = row_key.substr(header_bytes);
  return key_parts;
}

// Returns the lowest row key for `slot_and_hash` in the database with this `storage_number`.
[[nodiscard]] inline std::string value_row_key_lower_bound(std::uint32_t storage_number,
                                                           std::uint64_t slot_and_hash) {
  std::string slot_and_hash_bytes;
  append_big_endian(slot_and_hash_bytes, slot_and_hash, 8);
  std::string row_key(1, storage_number == 0 ? kValueRowPrefix : kDatabaseValueRowPrefix);
  row_key.append(slot_and_hash_bytes, 0, 2);
  if (storage_number != 0) append_big_endian(row_key, storage_number, 8);
  return row_key.append(slot_and_hash_bytes, 2);
}

// Returns the position (`slot_and_hash`) of the first of `slots` in which the rows of a database
// begin after `row`. The slot is kSlotCount if there is none.
[[nodiscard]] inline std::uint64_t next_slot_position(const ValueRowKeyParts& row,
                                                      std::uint32_t storage_number,
                                                      const SlotBits& slots) {
  const bool is_database_later_in_slot =
      row.reserved_field == 0 && row.storage_number < storage_number;
  std::uint64_t slot = (row.slot_and_hash >> 48) + (is_database_later_in_slot ? 0 : 1);
  while (slot < kSlotCount && !slots[slot]) ++slot;
  return slot << 48;
}

// Builds the expiry index key for the value at `value_row_key`. The result is stored in `out`, and
// begins with kExpiryRowPrefix or kDatabaseExpiryRowPrefix.
inline void build_expiry_row_key(std::uint64_t expires_at_ms, std::string_view value_row_key,
                                 std::string& out) {
  out.assign(1, value_row_key.starts_with(kDatabaseValueRowPrefix) ? kDatabaseExpiryRowPrefix
                                                                   : kExpiryRowPrefix);
  append_big_endian(out, expires_at_ms, 8);
  out.append(value_row_key.substr(1));
}

// Returns the expiry time in a key of the expiry index. The key must be at least
// kExpiryRowKeyHeaderBytes long.
[[nodiscard]] inline std::uint64_t parse_row_key_expiry_ms(std::string_view expiry_row_key) {
  return read_big_endian(expiry_row_key.substr(1, sizeof(std::uint64_t)));
}

[[nodiscard]] inline std::string expiry_to_value_row_key(std::string_view expiry_row_key) {
  const bool has_storage_number = expiry_row_key.starts_with(kDatabaseExpiryRowPrefix);
  std::string value_row_key(1, has_storage_number ? kDatabaseValueRowPrefix : kValueRowPrefix);
  return value_row_key.append(expiry_row_key.substr(1 + sizeof(std::uint64_t)));
}

// Returns the key of the row that records when `value_row_key` was last deleted. The row is chosen
// by a 16-bit hash of the key and its database's `storage_number`, so many keys share one row.
[[nodiscard]] inline std::string last_removal_row_key(std::uint32_t storage_number,
                                                      std::string_view value_row_key) {
  constexpr std::uint32_t kHashMultiplier = 0x9e37;  // 2^16 divided by the golden ratio
  const std::size_t hash_offset =
      (storage_number == 0 ? 0 : kDatabaseFieldsBytes) + kValueRowKeyHeaderBytes - 2;
  const std::uint64_t hash = read_big_endian(value_row_key.substr(hash_offset, 2)) +
                             std::uint64_t{storage_number} * kHashMultiplier;
  return {kLastRemovalRowPrefix, static_cast<char>(hash >> 8), static_cast<char>(hash)};
}

// Reads the AppliedState of a data group. If no state is stored, returns kAbsent and resets `state`
// to its default.
[[nodiscard]] inline Lookup read_applied_state(const OrderedMap& map, std::string& row_buffer,
                                               AppliedState& state) {
  state = {};
  const Lookup lookup = map.get(kAppliedStateRowKey, row_buffer);
  if (lookup != Lookup::kFound) return lookup;
  Result<AppliedState> decoded = codec::decode_applied_state(row_buffer);
  if (!decoded) return Lookup::kFailed;
  state = *std::move(decoded);
  return Lookup::kFound;
}

}  // namespace seshat

#endif  // SESHAT_FORMAT_ROW_KEYS_HPP
