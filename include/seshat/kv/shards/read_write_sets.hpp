// SPDX-License-Identifier: Apache-2.0
// seshat/kv/shards/read_write_sets.hpp - computes which keys a command or a log entry uses.
//
// kv/shards/access_state.hpp checks the result against the shard's key locks and key ownership.
//
// Threads: any.
#ifndef SESHAT_KV_SHARDS_READ_WRITE_SETS_HPP
#define SESHAT_KV_SHARDS_READ_WRITE_SETS_HPP

#include <algorithm>
#include <cstdint>
#include <string_view>

#include "seshat/kv/apply.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/key_scope.hpp"
#include "seshat/kv/outbox.hpp"
#include "seshat/kv/shards/access_state.hpp"
#include "seshat/kv/transaction.hpp"

namespace seshat {

// Returns which keys one command may use, given the scope of its log entry.
[[nodiscard]] inline KeyScope key_scope_of_command(KeyScope entry_scope, std::uint32_t database,
                                                   Args args) {
  using Kind = KeyScope::Kind;
  if (entry_scope.kind != Kind::kSlotPerScript) return entry_scope;
  if (database != 0) return {Kind::kDatabase};
  const std::vector<std::string_view> keys = kv::keys_of(args);
  return keys.empty() ? KeyScope{Kind::kNone} : KeyScope{Kind::kSlot, slot_of(keys[0])};
}

// Returns the identifier under which `key` is locked: its slot or database, and a nonzero hash.
[[nodiscard]] inline ReadWriteSet::LockId lock_id_of(std::uint32_t database, std::string_view key) {
  return {slot_or_database_of(database, slot_of(key)),
          static_cast<std::uint32_t>(key_hash(key) >> 16) | 1};
}

namespace read_write_set_detail {

// Marks all keys of `database` as used. For database 0, marks all keys of the shard.
inline void add_whole_database(ReadWriteSet& read_write_set, std::uint32_t database) {
  database == 0 ? void(read_write_set.uses_all_keys = true)
                : read_write_set.keys.push_back({slot_or_database_of(database, 0)});
}

// Adds the keys of a command to `read_write_set`. For a script, adds its whole slot, database or
// shard, because a script may use undeclared keys.
inline void add_command_keys(ReadWriteSet& read_write_set, const Command& command, Args args,
                             std::uint32_t database, KeyScope scope) {
  read_write_set.may_write = read_write_set.may_write || command.is_write();
  if (command.has_flag(kScripting) && command.access_scope == AccessScope::kKeys) {
    scope = key_scope_of_command(scope, database, args);
    if (scope.kind == KeyScope::Kind::kAll) read_write_set.uses_all_keys = true;
    if (scope.kind == KeyScope::Kind::kDatabase) add_whole_database(read_write_set, database);
    if (scope.kind == KeyScope::Kind::kSlot) read_write_set.keys.push_back({scope.slot});
    return;
  }
  for_each_key(command, args, [&](std::string_view key) {
    read_write_set.keys.push_back(lock_id_of(database, key));
  });
  if (command.access_scope == AccessScope::kStoredScripts ||
      !key_scope::find_cross_shard_error(command, args, true).empty())
    return void(read_write_set.uses_all_keys = true);
  if (command.access_scope == AccessScope::kSlot ||
      !key_scope::find_cross_shard_error(command, args, false).empty())
    add_whole_database(read_write_set, database);
}

inline void add_command_keys(ReadWriteSet& read_write_set, Args args, std::uint32_t database,
                             KeyScope scope) {
  const Command* command = args.empty() ? nullptr : kv::find(args);
  if (command != nullptr && has_valid_arity(*command, args.size()))
    add_command_keys(read_write_set, *command, args, database, scope);
}

// Adds the watched keys and the command keys of an encoded transaction to `read_write_set`.
inline void add_transaction_keys(ReadWriteSet& read_write_set, Args arguments, KeyScope scope) {
  const DecodedTransaction transaction =
      decode_transaction(arguments).value_or(DecodedTransaction{});
  for (const auto& [key, token] : transaction.watched_keys)
    read_write_set.keys.push_back(lock_id_of(token.database, key));
  for (const auto& [database, args] : transaction.commands)
    add_command_keys(read_write_set, args, database, scope);
}

// Adds the keys of an outbox operation to `read_write_set`. Such an operation holds Redis commands
// queued by SQL transactions.
inline void add_outbox_keys(ReadWriteSet& read_write_set, const Operation& operation) {
  const outbox::CommandBatch outbox_batch =
      outbox::decode_command_batch(operation.arguments).value_or(outbox::CommandBatch{});
  read_write_set.may_write = true;
  for (const auto& [id, database, args] : outbox_batch.rows) {
    read_write_set.keys.push_back({outbox::slot_or_database_of_command(database, args)});
    add_command_keys(read_write_set, args, database, operation.scope);
  }
}

inline constexpr std::size_t kLockIdBytes = 8;
inline constexpr std::string_view kAllLockIds = "*";

// Adds a result of encode_lock_ids() to `read_write_set`.
inline void add_lock_ids(ReadWriteSet& read_write_set, std::string_view encoded) {
  if (encoded == kAllLockIds) read_write_set.uses_all_keys = true;
  for (; encoded.size() >= kLockIdBytes; encoded.remove_prefix(kLockIdBytes)) {
    const std::uint64_t unit = read_big_endian(encoded.substr(0, 4));
    if (unit >= kSlotAndDatabaseCount) continue;
    read_write_set.keys.push_back(
        {static_cast<SlotOrDatabase>(unit),
         static_cast<std::uint32_t>(read_big_endian(encoded.substr(4, 4)))});
  }
}

}  // namespace read_write_set_detail

// Encodes the keys for Operation::deferred_read_keys: four bytes of the slot or database and four of
// the hash for each key, or "*" for all keys. Many keys count as all keys, to keep the entry small.
[[nodiscard]] inline std::string encode_lock_ids(const ReadWriteSet& read_write_set) {
  constexpr std::size_t kMaxKeys = 256;
  if (read_write_set.uses_all_keys || read_write_set.keys.size() > kMaxKeys)
    return std::string(read_write_set_detail::kAllLockIds);
  std::string encoded;
  for (const ReadWriteSet::LockId lock_id : read_write_set.keys) {
    append_big_endian(encoded, lock_id.slot_or_database, 4);
    append_big_endian(encoded, lock_id.hash, 4);
  }
  return encoded;
}

// Returns the keys that a command reads and writes.
[[nodiscard]] inline ReadWriteSet read_write_set_of(const Command& command, Args args,
                                                    std::uint32_t database, KeyScope scope) {
  ReadWriteSet read_write_set;
  read_write_set_detail::add_command_keys(read_write_set, command, args, database, scope);
  std::ranges::sort(read_write_set.keys);
  return read_write_set;
}

[[nodiscard]] inline ReadWriteSet read_write_set_of(const KeySet& keys) {
  ReadWriteSet read_write_set{.may_write = true};
  keys.for_each_slot_or_database(
      [&](SlotOrDatabase unit) { read_write_set.keys.push_back({unit}); });
  return read_write_set;
}

// Returns the keys that an operation uses. The result is empty for operations that move keys
// between shards or remove expired keys. Those operations check locks and ownership themselves.
[[nodiscard]] inline ReadWriteSet read_write_set_of(const Operation& operation) {
  ReadWriteSet read_write_set;
  const Args args = operation.arguments;
  if (args.empty()) return read_write_set;
  switch (operation.type) {
    case OperationType::kSet:
      read_write_set = {.keys = {lock_id_of(0, args[0])}, .may_write = true};
      break;
    case OperationType::kDelete:
      read_write_set.may_write = true;
      for (const std::string_view key : args) read_write_set.keys.push_back(lock_id_of(0, key));
      break;
    case OperationType::kCommand:
      read_write_set_detail::add_command_keys(read_write_set, args, operation.database,
                                              operation.scope);
      break;
    case OperationType::kTransaction:
    case OperationType::kScripts:
      read_write_set_detail::add_transaction_keys(read_write_set, args, operation.scope);
      break;
    case OperationType::kOutbox:
    case OperationType::kOutboxScripts:
      read_write_set_detail::add_outbox_keys(read_write_set, operation);
      break;
    case OperationType::kCommitStep:
    case OperationType::kCommitScripts:
      read_write_set_detail::add_transaction_keys(read_write_set, args.subspan(1), operation.scope);
      // A backup locks the whole shard by preparing a transaction that has no commands and no
      // watched keys; see CommitStep::decision_shard.
      read_write_set.uses_all_keys = read_write_set.uses_all_keys || args.size() == 2;
      break;
    default:
      break;
  }
  read_write_set_detail::add_lock_ids(read_write_set, operation.deferred_read_keys);
  for (const std::string_view encoded_read : operation.carried_reads) {
    if (const Result<Operation> read = codec::decode_operation(encoded_read))
      read_write_set_detail::add_transaction_keys(read_write_set, read->arguments, read->scope);
  }
  std::ranges::sort(read_write_set.keys);
  return read_write_set;
}

}  // namespace seshat

#endif  // SESHAT_KV_SHARDS_READ_WRITE_SETS_HPP
