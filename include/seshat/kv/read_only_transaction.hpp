// SPDX-License-Identifier: Apache-2.0
// seshat/kv/read_only_transaction.hpp - runs the reads of a MULTI without a log entry.
//
//   seshat.reads  2 a b  2 GET a  3 HGET b f  ──>  the reply of GET, then that of HGET
//                 keys   each command, after its number of words
//
// A watched key comes first, as a command without a name: "" KEY MOD_INDEX STORAGE_NUMBER.
// The command "" alone replies with the version of all keys (kv/shards/versioned_read.hpp).
// Clients can't send this command; server/requests/transaction.hpp uses it.
//
// Threads: any thread that may use `call.rows`.
#ifndef SESHAT_KV_READ_ONLY_TRANSACTION_HPP
#define SESHAT_KV_READ_ONLY_TRANSACTION_HPP

#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/random.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/shards/versioned_read.hpp"
#include "seshat/kv/transaction.hpp"

namespace seshat {

// Returns whether the command reads only the keys that it names, and gives the same reply inside and
// outside of a log entry.
[[nodiscard]] inline bool is_plain_key_read(const Command& command) {
  return command.kind == CommandKind::kRead && (command.flags & (kScripting | kNoMulti)) == 0 &&
         (command.keys.first == 1 || command.keys.numkeys_position != 0) &&
         (command.access_scope == AccessScope::kKeys ||
          command.access_scope == AccessScope::kIndependentKeys);
}

// Returns kFound if the watched key in `call.args` is certainly unchanged, and kAbsent if only a log
// entry can tell.
inline Lookup check_watched_key(const ReadCall& call) {
  StoredValue value;
  if (const Lookup lookup = call.get(call.args[1], value); lookup != Lookup::kFound) return lookup;
  const bool is_unchanged =
      parse_number<std::uint64_t>(call.args[2]) == value.mod_index.value &&
      parse_number<std::uint32_t>(call.args[3]) == call.database_storage_number &&
      !has_field_expiry_times(value);
  return is_unchanged ? Lookup::kFound : Lookup::kAbsent;
}

// Replies with the version of the keys in `call.args`, which begin at position 2. Returns kAbsent if a
// key could change without a new version: through a consumer group, or a field that expires.
inline Lookup reply_with_version_of_keys(const ReadCall& call, resp::Writer& reply) {
  ReadScratch scratch;
  for (const std::string_view key : call.args.subspan(2)) {
    StoredValue value;
    const Lookup lookup =
        read_value(call.rows, call.database_storage_number, slot_of(key), key, scratch, value);
    if (lookup != Lookup::kFound && lookup != Lookup::kAbsent) return lookup;
    if (lookup == Lookup::kFound &&
        (value.type == ValueType::kStream || has_field_expiry_times(value)))
      return Lookup::kAbsent;
  }
  std::uint64_t version = 0;
  const Lookup lookup = versioned_read::compute_version_of_keys(call, version);
  reply.integer(static_cast<std::int64_t>(version));
  return lookup;
}

inline Lookup run_transaction_part(const ReadCall& part, KeyAccessTimes* access_times,
                                   resp::Writer& reply) {
  if (part.args.size() == 4 && part.args[0].empty()) return check_watched_key(part);
  const Command* command = part.args.empty() ? nullptr : kv::find(part.args);
  if (command == nullptr || !is_plain_key_read(*command) ||
      !has_valid_arity(*command, part.args.size()))
    return Lookup::kAbsent;
  record_key_accesses(access_times, *command, part.args, part.database);
  return command->read(part, reply);
}

// Returns kAbsent if the transaction needs a log entry after all.
inline Lookup run_read_only_transaction(const ReadCall& call, resp::Writer& reply) {
  std::uint64_t random_state = call.random_seed;
  const ExpiryCheckTimes times = call.expiry_check_times();
  const std::size_t reply_size_before = reply.size();
  const auto stop = [&](Lookup reason) {
    reply.cut_back(reply_size_before);
    return reason;
  };
  ArgumentReader in(call.args.subspan(1));
  const std::size_t key_count = in.take_arguments(in.take_number()).size();
  while (!in.at_end()) {
    const Args args = in.take_arguments(in.take_number());
    const bool asks_for_version = args.size() == 1 && args[0].empty();
    ReadCall part{call.rows, asks_for_version ? call.args.first(2 + key_count) : args, 0,
                  call.scratch, times};
    part.first_key_position = kNoKeyPosition;
    part.budget = call.budget;
    part.database = call.database;
    part.database_storage_number = call.database_storage_number;
    part.is_in_transaction_or_script = true;
    part.random_seed = splitmix64(random_state);
    if (const Lookup lookup = asks_for_version
                                  ? reply_with_version_of_keys(part, reply)
                                  : run_transaction_part(part, call.key_access_times, reply);
        lookup != Lookup::kFound)
      return stop(lookup);
    if (call.scratch.is_budget_exceeded ||
        reply.size() - reply_size_before > call.budget.max_memory_bytes)
      return stop(call.budget.must_finish_quickly ? Lookup::kNotInMemory : Lookup::kAbsent);
  }
  return Lookup::kFound;
}

inline constexpr Command kReadOnlyTransactionCommand{.name = "seshat.reads",
                                                     .read = &run_read_only_transaction,
                                                     .arity = -3,
                                                     .flags = kReadOnly | kNoMulti | kNoTouch,
                                                     .keys = {.numkeys_position = 1}};

// Returns the arguments of kReadOnlyTransactionCommand.
[[nodiscard]] inline std::vector<std::string> encode_read_only_transaction(
    const DecodedTransaction& transaction) {
  std::vector<std::string> args = {std::string(kReadOnlyTransactionCommand.name), ""};
  for (const auto& command : transaction.commands) {
    for (const std::string_view key : kv::keys_of(command.args)) args.emplace_back(key);
  }
  for (const auto& [key, token] : transaction.watched_keys) args.emplace_back(key);
  args[1] = std::to_string(args.size() - 2);
  for (const auto& [key, token] : transaction.watched_keys) {
    args.insert(args.end(), {"4", "", std::string(key),
                             std::to_string(token.key_existed ? token.mod_index.value : UINT64_MAX),
                             std::to_string(token.storage_number)});
  }
  for (const auto& command : transaction.commands) {
    args.push_back(std::to_string(command.args.size()));
    args.insert(args.end(), command.args.begin(), command.args.end());
  }
  return args;
}

}  // namespace seshat

#endif  // SESHAT_KV_READ_ONLY_TRANSACTION_HPP
