// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/import/replay.hpp - decides how to replay each command that a Redis master replicates.
//
// A master replicates only commands that changed data. For a script, it replicates the script's
// writes. The commands are deterministic: the master replaces relative times with absolute ones,
// and random choices with their outcome.
//
// Threads: any; these are pure functions.
#ifndef SESHAT_ADD_ONS_CLI_IMPORT_REPLAY_HPP
#define SESHAT_ADD_ONS_CLI_IMPORT_REPLAY_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

#include "seshat/add_ons/cli/running_cluster.hpp"
#include "seshat/base/text.hpp"
#include "seshat/kv.hpp"

namespace seshat::cli {

// What the importer must do with one command from a Redis master's replication stream.
struct ReplayAction {
  enum class Kind : std::uint8_t {
    kIgnore,  // for example, PING
    kSelect,
    kWrite,
    kFunctionCommand,  // a FUNCTION command that changes libraries; safe to repeat
    // A slot has migrated between two masters. Its writes are now split between two replication
    // streams, and can't be put in order. So the import must copy all keys again.
    kSlotMigration,
    kUnsupported,
  };
  Kind kind = Kind::kIgnore;
  Words words = {};                  // the command and its arguments, rewritten for Seshat
  const Command* command = nullptr;  // the command to run if `kind` is kWrite
};

namespace detail {

// Removes the option `name` and its `value_count` arguments from `words`, searching from
// `start_index`. The search skips the argument of each option in `options_with_value`, because that
// argument could happen to equal `name`.
inline void remove_option(Words& words, std::size_t start_index, std::string_view name,
                          std::size_t value_count, const Words& options_with_value) {
  for (std::size_t i = start_index; i + value_count < words.size(); ++i) {
    const auto matches_option = [&](std::string_view option) {
      return equals_ignoring_case(words[i], option);
    };
    if (matches_option(name)) {
      const auto option_begin = words.begin() + static_cast<std::ptrdiff_t>(i);
      return (void)words.erase(option_begin,
                               option_begin + static_cast<std::ptrdiff_t>(value_count + 1));
    }
    if (std::ranges::any_of(options_with_value, matches_option)) {
      i += i + 1 < words.size() && words[i + 1] == "=" ? 2 : 1;
    } else if (!words[i].empty() && words[i].front() <= '9') {
      return;  // reached XADD's entry id, after which there are no more options
    }
  }
}

// Rewrites `XNACK key group mode IDS count id ...` as an XCLAIM for a consumer with an empty name.
// Returns `words` unchanged if they are malformed.
inline Words rewrite_xnack_as_xclaim(const Words& words) {
  const std::size_t id_count = words.size() > 6 && equals_ignoring_case(words[4], "ids")
                                   ? parse_number<std::size_t>(words[5]).value_or(0)
                                   : 0;
  if (id_count == 0 || id_count > words.size() - 6) return words;
  Words xclaim_words = {"XCLAIM", words[1], words[2], "", "0"};
  const auto options_begin = words.begin() + static_cast<std::ptrdiff_t>(6 + id_count);
  xclaim_words.insert(xclaim_words.end(), words.begin() + 6, options_begin);
  xclaim_words.insert(xclaim_words.end(), {"TIME", "0", "JUSTID"});
  if (equals_ignoring_case(words[3], "fatal"))
    xclaim_words.insert(xclaim_words.end(), {"RETRYCOUNT", "9223372036854775807"});
  xclaim_words.insert(xclaim_words.end(), options_begin,
                      words.end());  // RETRYCOUNT and FORCE, if any
  return xclaim_words;
}

// Puts the arguments of HPEXPIREAT into the standard order, and caps the expiry time. Newer source
// servers accept the arguments in any order, and Valkey accepts later times than Seshat.
inline void normalize_hpexpireat(Words& words) {
  static const std::string kMaxExpiryText = std::to_string(collections::kLatestFieldExpiryTimeMs);
  const auto fields_keyword_it =
      std::find_if(words.begin() + 2, words.end() - 1,
                   [](std::string_view word) { return equals_ignoring_case(word, "fields"); });
  const std::ptrdiff_t max_field_count = words.end() - fields_keyword_it - 2;
  const std::ptrdiff_t field_count =
      max_field_count > 0 ? parse_number<std::ptrdiff_t>(fields_keyword_it[1]).value_or(0) : 0;
  if (field_count < 1 || field_count > max_field_count) return;
  const auto fields_clause_begin =
      std::rotate(fields_keyword_it, fields_keyword_it + 2 + field_count, words.end());
  std::partition(words.begin() + 2, fields_clause_begin,
                 [](std::string_view word) { return equals_ignoring_case(word, "xx"); });
  std::stable_partition(words.begin() + 2, fields_clause_begin, [](std::string_view word) {
    return resp::parse_integer(word).has_value();
  });
  if (parse_number<std::uint64_t>(words[2]) > collections::kLatestFieldExpiryTimeMs)
    words[2] = kMaxExpiryText;
}

// Rewrites a replicated command into an equivalent that Seshat can run. This is needed for commands
// and options that Seshat lacks, and for commands that can't be split among shards.
inline void rewrite_as_supported_command(const std::string& name, Words& words) {
  if (name == "msetnx") words[0] = "MSET";
  if (name == "hpexpireat" && words.size() > 5) normalize_hpexpireat(words);
  if (name == "xnack") words = rewrite_xnack_as_xclaim(words);
  if (name == "set" && words.size() > 4) {
    for (const char* digest_option : {"ifdeq", "ifdne"})
      remove_option(words, 3, digest_option, 1, {"ifeq", "ifne", "pxat", "exat"});
  }
  if (name != "xadd" && name != "xtrim") return;
  const Words options_with_value = {"maxlen", "minid", "limit", "idmpauto"};
  remove_option(words, 2, "idmp", 2, options_with_value);
  remove_option(words, 2, "idmpauto", 1, options_with_value);
  // Drop LIMIT. It is redundant: before a master replicates an approximate trim, it rewrites the
  // threshold to match exactly what was removed.
  remove_option(words, 2, "limit", 1, options_with_value);
}

}  // namespace detail

// Decides how to replay one replicated command. The words of the result point into `args`.
[[nodiscard]] inline ReplayAction choose_replay_action(Args args, const kv::Limits& limits,
                                                       std::uint32_t database) {
  using Kind = ReplayAction::Kind;
  constexpr auto kIgnoredCommands =
      std::to_array<std::string_view>({"ping", "replconf", "multi", "exec", "publish", "spublish",
                                       "script", "pfcount", "xcfgset", "xidmprecord"});
  constexpr auto kSlotMigrationCommands =
      std::to_array<std::string_view>({"restore-asking", "cluster", "trimslots", "sflush"});
  const std::string name = to_lower(args[0]);
  if (std::ranges::count(kIgnoredCommands, name) != 0) return {};
  if (std::ranges::count(kSlotMigrationCommands, name) != 0) return {Kind::kSlotMigration};
  Words words(args.begin(), args.end());
  if (name == "select" && args.size() == 2) return {Kind::kSelect, words};
  if (name == "function" && args.size() >= 2) {
    if (equals_ignoring_case(args[1], "load")) words = {args[0], args[1], "REPLACE", args.back()};
    const bool uses_append_policy =
        args.size() == 3 || (args.size() == 4 && equals_ignoring_case(args[3], "append"));
    if (equals_ignoring_case(args[1], "restore") && uses_append_policy)
      words = {args[0], args[1], args[2], "REPLACE"};
    return {Kind::kFunctionCommand, words};
  }
  detail::rewrite_as_supported_command(name, words);
  const Command* command = kv::find(words);
  const bool is_supported = command != nullptr && command->has_flag(kWrite) &&
                            !command->has_flag(kScripting) &&
                            has_valid_arity(*command, words.size()) &&
                            kv::check_write(*command, words, limits, database).empty();
  return {is_supported ? Kind::kWrite : Kind::kUnsupported, std::move(words), command};
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_IMPORT_REPLAY_HPP
