// SPDX-License-Identifier: Apache-2.0
// seshat/kv/key_scope.hpp - which keys a request may access in a cluster with several shards.
//
//   database 0       a command's keys must share one slot, except for MSET and similar commands
//   other databases  any keys of the same database may be used together
//
// These rules apply even if the keys happen to be in the same shard. The error texts below must be
// the same on every replica. A script can store an error text in a key, so different texts would
// make the replicas diverge.
//
// Threads: any.
#ifndef SESHAT_KV_KEY_SCOPE_HPP
#define SESHAT_KV_KEY_SCOPE_HPP

#include <algorithm>
#include <cstddef>
#include <string_view>

#include "seshat/base/text.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/slots.hpp"

namespace seshat::key_scope {

inline constexpr std::string_view kCrossSlotError =
    "CROSSSLOT Keys in request don't hash to the same slot. Give them the same hash tag, as in "
    "{user7}:name and {user7}:cart, or use another database than 0, in which any keys can be used "
    "together";
inline constexpr std::string_view kUndeclaredSlotError =
    "ERR Script attempted to access a key of another slot than those that it was given in KEYS. "
    "Use the same hash tag for all of them, or another database than 0";
// The error for a request that uses two databases in a cluster with several shards.
inline constexpr std::string_view kCrossDatabaseError =
    "ERR a command, transaction or script can use only one database, because this cluster has many "
    "shards";
inline constexpr std::string_view kMultiShardCommandError =
    "ERR this command uses many shards, so it can't be part of a transaction or script";
inline constexpr std::string_view kSortPatternsError =
    "ERR BY and GET of SORT can't have patterns in database 0, because this cluster has many "
    "shards; use another database";

// Returns whether all keys of the request hash to `slot`.
[[nodiscard]] inline bool are_keys_in_slot(const Command& command, Args args, Slot slot) {
  bool all_in_slot = true;
  for_each_key(command, args,
               [&](std::string_view key) { all_in_slot = all_in_slot && slot_of(key) == slot; });
  return all_in_slot;
}

// Returns whether the command can be split, so that each shard executes it for its own keys.
[[nodiscard]] inline bool can_split_by_shard(const Command& command) {
  return command.access_scope == AccessScope::kIndependentKeys ||
         command.kind == CommandKind::kWatch;
}

[[nodiscard]] inline bool has_db_option(Args args) {
  const auto is_db_option = [](std::string_view word) { return equals_ignoring_case(word, "db"); };
  return std::ranges::any_of(args.subspan(3), is_db_option);
}

// Returns whether SORT looks up other keys through a BY or GET pattern.
[[nodiscard]] inline bool has_sort_patterns(Args args) {
  for (std::size_t i = 2; i + 1 < args.size(); ++i) {
    const bool is_by_or_get =
        equals_ignoring_case(args[i], "by") || equals_ignoring_case(args[i], "get");
    if (is_by_or_get && args[i + 1].find('*') != std::string_view::npos) return true;
  }
  return false;
}

// Returns the error text if the command needs data outside one shard, or "" if it does not.
// `is_database_in_one_shard` means that the selected database lies entirely in one shard. The keys
// that the command names are not checked here.
[[nodiscard]] inline std::string_view find_cross_shard_error(const Command& command, Args args,
                                                             bool is_database_in_one_shard) {
  switch (command.access_scope) {
    case AccessScope::kKeys:
    case AccessScope::kIndependentKeys:
    case AccessScope::kSlot:
      break;
    case AccessScope::kKeysAndSortPatterns:
      return !is_database_in_one_shard && has_sort_patterns(args) ? kSortPatternsError : "";
    case AccessScope::kDatabase:
    case AccessScope::kStoredScripts:
      return is_database_in_one_shard ? "" : kMultiShardCommandError;
    case AccessScope::kTwoDatabases:
      return kCrossDatabaseError;
    case AccessScope::kOptionalSecondDatabase:
      return has_db_option(args) ? kCrossDatabaseError : "";
    case AccessScope::kEverything:
      return kMultiShardCommandError;
  }
  return {};
}

// Checks whether a script limited to `scope` may call the command. Returns the error text, or "".
[[nodiscard]] inline std::string_view find_script_scope_error(KeyScope scope,
                                                              const Command& command, Args args) {
  using Kind = KeyScope::Kind;
  if (scope.kind == Kind::kAll || !command.accesses_keys()) return {};
  const std::string_view error =
      find_cross_shard_error(command, args, scope.kind == Kind::kDatabase);
  if (!error.empty() || scope.kind == Kind::kDatabase) return error;
  return scope.kind == Kind::kSlot && are_keys_in_slot(command, args, scope.slot)
             ? ""
             : kUndeclaredSlotError;
}

}  // namespace seshat::key_scope

#endif  // SESHAT_KV_KEY_SCOPE_HPP
