// SPDX-License-Identifier: Apache-2.0
// seshat/kv/command_info.hpp - the replies of COMMAND: flags, keys and categories of commands.
//
// Each function answers one subcommand of COMMAND from the table that its caller passes. Clients
// get the table of all commands (server/commands/docs.hpp); scripts get a smaller one
// (kv/script_calls.hpp). Replies have the layout of Redis 7.4.
//
// Threads: any.
#ifndef SESHAT_KV_COMMAND_INFO_HPP
#define SESHAT_KV_COMMAND_INFO_HPP

#include <algorithm>
#include <array>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/glob.hpp"
#include "seshat/base/text.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/permissions.hpp"
#include "seshat/resp.hpp"

namespace seshat::command_info {

namespace detail {

inline constexpr std::array<std::pair<CommandFlag, std::string_view>, 13> kFlagNames = {{
    {kWrite, "write"},
    {kReadOnly, "readonly"},
    {kDenyOom, "denyoom"},
    {kAdmin, "admin"},
    {kPubSub, "pubsub"},
    {kNoScript, "noscript"},
    {kLoading, "loading"},
    {kStale, "stale"},
    {kFast, "fast"},
    {kNoAuth, "no_auth"},
    {kNoMulti, "no_multi"},
    {kAllowBusy, "allow_busy"},
    {kSkipSlowlog, "skip_slowlog"},
}};

inline std::vector<std::string_view> flag_names(const Command& command) {
  std::vector<std::string_view> names;
  for (const auto& [flag, name] : kFlagNames) {
    if ((command.flags & flag) != 0) names.push_back(name);
    if (flag == kNoScript && command.block_timeout_of != nullptr) names.emplace_back("blocking");
  }
  if (command.keys.numkeys_position != 0 || command.keys.min_streams_position != 0 ||
      command.keys.min_store_position != 0) {
    names.emplace_back("movablekeys");
  }
  return names;
}

// Returns the command tips that tell cluster clients where to send a command (request_policy) and
// how to merge the replies (response_policy). Without a response_policy, clients concatenate the
// replies. See https://redis.io/docs/latest/develop/reference/command-tips/
inline std::vector<std::string> routing_policy_tips(const Command& command) {
  constexpr std::array<std::string_view, 8> kResponsePolicies = {
      "all_succeeded", "one_succeeded", "agg_sum", "agg_logical_and", "", "", "special", "special"};
  const AccessScope scope = command.access_scope;
  const bool is_broadcast = scope == AccessScope::kDatabase ||
                            scope == AccessScope::kStoredScripts ||
                            scope == AccessScope::kEverything;
  if (!is_broadcast && scope != AccessScope::kIndependentKeys) return {};
  const std::string request_policy = command.reply_merge_policy == ReplyMergePolicy::kCursor
                                         ? "special"
                                     : is_broadcast ? "all_shards"
                                                    : "multi_shard";
  const std::string response_policy(
      kResponsePolicies[static_cast<std::size_t>(command.reply_merge_policy)]);
  if (response_policy.empty()) return {"request_policy:" + request_policy};
  return {"request_policy:" + request_policy, "response_policy:" + response_policy};
}

template <class Names>
void write_string_set(const Names& names, resp::Writer& reply) {
  reply.set(names.size());
  for (const auto& name : names) reply.simple_string(name);
}

// Begins a key specification, which tells clients where a command's keys are. Clients look for keys
// from argument `start_position` onward, or after `keyword` if one is given. The caller must write
// the remaining three fields of "find_keys".
inline void begin_key_spec(std::string_view key_spec_flags, int start_position,
                           std::string_view find_keys_type, resp::Writer& reply,
                           std::string_view keyword = {}) {
  reply.map(3);
  reply.bulk("flags");
  write_string_set(split(key_spec_flags, " "), reply);
  reply.bulk("begin_search");
  reply.map(2);
  reply.field("type", keyword.empty() ? "index" : "keyword");
  reply.bulk("spec");
  reply.map(keyword.empty() ? 1 : 2);
  if (!keyword.empty()) {
    reply.field("keyword", keyword);
  }
  reply.bulk(keyword.empty() ? "index" : "startfrom");
  reply.integer(start_position);
  reply.bulk("find_keys");
  reply.map(2);
  reply.field("type", find_keys_type);
  reply.bulk("spec");
  reply.map(3);
}

// Completes a key specification of the type "range". `last_key_offset` counts from the first key. A
// negative offset counts from the end of the request.
inline void end_range_key_spec(int last_key_offset, int step, int limit_divisor,
                               resp::Writer& reply) {
  reply.field("lastkey", last_key_offset);
  reply.field("keystep", step);
  reply.field("limit", limit_divisor);
}

// Writes the specification of the keys that follow a numkeys argument.
inline void write_numkeys_key_spec(const KeyPositions& keys, resp::Writer& reply) {
  begin_key_spec(keys.first == 0 ? keys.key_spec_flags : "RO access", keys.numkeys_position,
                 "keynum", reply);
  reply.field("keynumidx", 0);
  reply.field("firstkey", 1);
  reply.field("keystep", keys.key_step_after_numkeys());
}

// Writes the specification of stream keys: the first half of the arguments after STREAMS.
inline void write_streams_key_spec(const KeyPositions& keys, resp::Writer& reply) {
  begin_key_spec(keys.key_spec_flags, keys.min_streams_position, "range", reply, "STREAMS");
  end_range_key_spec(-1, 1, 2, reply);
}

// Writes the specification of the key that follows STORE or STOREDIST.
inline void write_store_option_key_spec(const KeyPositions& keys, std::string_view keyword,
                                        resp::Writer& reply) {
  begin_key_spec("OW update", keys.min_store_position, "range", reply, keyword);
  end_range_key_spec(0, 1, 0, reply);
}

// Writes the command's key specifications, as COMMAND INFO shows them.
inline void write_key_specs(const Command& command, resp::Writer& reply) {
  const KeyPositions& keys = command.keys;
  if (keys.min_streams_position != 0) {
    reply.set(1);
    return write_streams_key_spec(keys, reply);
  }
  const bool has_store_option = keys.min_store_position != 0;
  const bool has_storedist_option = has_store_option && command.group == "geo";
  reply.set((keys.first != 0 ? 1U : 0U) + (keys.numkeys_position != 0 ? 1U : 0U) +
            (has_store_option ? 1U : 0U) + (has_storedist_option ? 1U : 0U));
  if (keys.first == 0) {
    if (keys.numkeys_position != 0) write_numkeys_key_spec(keys, reply);
    return;
  }
  begin_key_spec(keys.key_spec_flags, keys.first, "range", reply);
  end_range_key_spec(keys.last < 0 ? keys.last : keys.last - keys.first, keys.step, 0, reply);
  if (keys.numkeys_position != 0) write_numkeys_key_spec(keys, reply);
  if (has_store_option) write_store_option_key_spec(keys, "STORE", reply);
  if (has_storedist_option) write_store_option_key_spec(keys, "STOREDIST", reply);
}

}  // namespace detail

// Writes the ten-element array that describes one command: https://redis.io/commands/command/
inline void write_command_info(const Command& command, resp::Writer& reply) {
  reply.array(10);
  reply.bulk(command.name);
  reply.integer(command.arity);
  detail::write_string_set(detail::flag_names(command), reply);
  reply.integer(command.keys.first);
  reply.integer(command.keys.last);
  reply.integer(command.keys.step);
  detail::write_string_set(acl_categories_of(command), reply);
  detail::write_string_set(detail::routing_policy_tips(command), reply);
  detail::write_key_specs(command, reply);
  if (command.subcommands.empty()) return reply.set(0);
  reply.array(command.subcommands.size());
  for (const Command& subcommand : command.subcommands) write_command_info(subcommand, reply);
}

// ---- COMMAND and its subcommands ----------------------------------------------------------------

// Implements COMMAND without a subcommand: describes every command.
inline void write_all_command_info(CommandTable commands, Args /*request*/, resp::Writer& reply) {
  reply.array(commands.size());
  for (const Command& command : commands) write_command_info(command, reply);
}

// Implements COMMAND COUNT.
inline void count(CommandTable commands, Args /*request*/, resp::Writer& reply) {
  reply.integer(commands.size());
}

// Implements COMMAND INFO.
inline void info(CommandTable commands, Args request, resp::Writer& reply) {
  const Args names = request.subspan(2);
  if (names.empty()) return write_all_command_info(commands, request, reply);
  reply.array(names.size());
  for (const std::string_view name : names) {
    const Command* command = find_command_by_full_name(commands, name);
    if (command == nullptr) {
      reply.null();
    } else {
      write_command_info(*command, reply);
    }
  }
}

namespace detail {

// Returns whether `command` matches a FILTERBY option of COMMAND LIST. `filter_type` is MODULE,
// ACLCAT or PATTERN. MODULE never matches, because Seshat has no modules.
inline bool matches_filter(const Command& command, std::string_view filter_type,
                           std::string_view filter_value, GlobMatcher& glob) {
  if (equals_ignoring_case(filter_type, "module")) return false;
  if (equals_ignoring_case(filter_type, "pattern")) {
    return glob.matches(filter_value, command.name, CaseSensitivity::kInsensitive);
  }
  const std::vector<std::string_view> categories = acl_categories_of(command);
  return std::any_of(categories.begin(), categories.end(), [&](std::string_view category) {
    return equals_ignoring_case(category.substr(1), filter_value);
  });
}

}  // namespace detail

// Answers COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN glob]. Subcommands are
// listed only if there is a filter.
inline void list(CommandTable commands, Args request, resp::Writer& reply) {
  const Args filter_args = request.subspan(2);
  std::vector<std::string_view> names;
  if (filter_args.empty()) {
    for (const Command& command : commands) names.push_back(command.name);
  } else {
    const bool is_valid_filter = filter_args.size() == 3 &&
                                 equals_ignoring_case(filter_args[0], "filterby") &&
                                 (equals_ignoring_case(filter_args[1], "module") ||
                                  equals_ignoring_case(filter_args[1], "aclcat") ||
                                  equals_ignoring_case(filter_args[1], "pattern"));
    if (!is_valid_filter) return reply.error("ERR syntax error");
    GlobMatcher glob(GlobMatcher::kMaxStepsOnEventLoop);
    const auto add_if_matches = [&](const Command& command) {
      if (detail::matches_filter(command, filter_args[1], filter_args[2], glob))
        names.push_back(command.name);
    };
    for (const Command& command : commands) {
      add_if_matches(command);
      for (const Command& subcommand : command.subcommands) add_if_matches(subcommand);
    }
    if (glob.is_over_step_limit()) return reply.error(kPatternTooSlowError);
  }
  reply.array(names.size());
  for (const std::string_view name : names) reply.bulk(name);
}

namespace detail {

// Returns the keys of a request. If the request is invalid or has no keys, writes an error reply
// and returns an empty list.
inline std::vector<std::string_view> extract_keys_or_reply(CommandTable commands, Args args,
                                                           resp::Writer& reply) {
  std::vector<std::string_view> keys;
  const Command* command = resolve_subcommand(find_command(commands, args[0]), args);
  if (command == nullptr) {
    reply.error("ERR Invalid command specified");
  } else if (!has_valid_arity(*command, args.size())) {
    reply.error("ERR Invalid number of arguments specified for command");
  } else {
    // "not_key" marks shard channels.
    const bool has_real_keys = command->keys.key_spec_flags != "not_key";
    if (has_real_keys)
      for_each_key(*command, args, [&](std::string_view key) { keys.push_back(key); });
    if (keys.empty()) reply.error("ERR The command has no key arguments");
  }
  return keys;
}

}  // namespace detail

// Implements COMMAND GETKEYS.
inline void get_keys(CommandTable commands, Args request, resp::Writer& reply) {
  const std::vector<std::string_view> keys =
      detail::extract_keys_or_reply(commands, request.subspan(2), reply);
  if (keys.empty()) return;
  reply.array(keys.size());
  for (const std::string_view key : keys) reply.bulk(key);
}

inline void get_keys_and_flags(CommandTable commands, Args request, resp::Writer& reply) {
  const Args args = request.subspan(2);
  const std::vector<std::string_view> keys = detail::extract_keys_or_reply(commands, args, reply);
  if (keys.empty()) return;
  const std::string_view key_spec_flags =
      resolve_subcommand(find_command(commands, args[0]), args)->keys.key_spec_flags;
  reply.array(keys.size());
  for (const std::string_view key : keys) {
    reply.array(2);
    reply.bulk(key);
    detail::write_string_set(split(key_spec_flags, " "), reply);
  }
}

}  // namespace seshat::command_info

#endif  // SESHAT_KV_COMMAND_INFO_HPP
