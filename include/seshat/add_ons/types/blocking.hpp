// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/blocking.hpp - BLPOP, BLMOVE, BZPOPMIN and others: pops that can wait.
//
// These functions never wait: they pop an element, or reply with null. After a null, the server
// repeats the request when one of the requested keys gains an element (server/blocked_clients.hpp).
// Replies match Redis 7.4.
//
// Threads: commands run where entries are applied. Any thread may call timeout_from_...().
#ifndef SESHAT_ADD_ONS_TYPES_BLOCKING_HPP
#define SESHAT_ADD_ONS_TYPES_BLOCKING_HPP

#include <array>
#include <cmath>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/add_ons/types/list.hpp"
#include "seshat/add_ons/types/sorted_set.hpp"
#include "seshat/kv/arguments.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/resp.hpp"

namespace seshat::blocking_commands {

// Parses a timeout in decimal seconds, and returns it in milliseconds. On failure, sets
// `error_text` and returns nullopt.
inline std::optional<std::uint64_t> parse_timeout_ms(std::string_view text,
                                                     std::string_view& error_text) {
  constexpr double kMaxTimeoutMs = 1e15;  // 30,000 years; Redis' limit is higher
  const std::optional<double> seconds = arguments::parse_double(text);
  const double timeout_ms = seconds ? std::ceil(*seconds * 1000) : 0;
  error_text = {};
  if (!seconds) {
    error_text = "ERR timeout is not a float or out of range";
  } else if (timeout_ms > kMaxTimeoutMs) {
    error_text = "ERR timeout is out of range";
  } else if (timeout_ms < 0) {
    error_text = "ERR timeout is negative";
  }
  return error_text.empty() ? std::optional(static_cast<std::uint64_t>(timeout_ms)) : std::nullopt;
}

// Returns whether `text` is a valid timeout. If not, writes an error reply.
inline bool check_timeout_or_reply(WriteCall& call, std::string_view text) {
  std::string_view error_text;
  if (parse_timeout_ms(text, error_text)) return true;
  call.reply.error(error_text);
  return false;
}

inline void pop_from_first_nonempty_list(WriteCall& call, list_commands::ListEnd end) {
  if (!check_timeout_or_reply(call, call.args.back()) || call.is_validation_only()) return;
  for (const std::string_view key : call.args.subspan(1, call.args.size() - 2)) {
    if (call.should_skip_wrong_type(key, ValueType::kList)) continue;
    list_commands::WritableList list(call, key);
    if (list.failed_to_open()) return;
    if (!list.key_existed()) continue;
    const auto popped = list_commands::pop_elements(call, *list, end, 1);
    call.keyspace->add_to_feed({end == list_commands::ListEnd::kLeft ? "LPOP" : "RPOP", key});
    list.save();
    call.reply.array(2);
    call.reply.bulk(key);
    for (const std::string& element : popped) call.reply.bulk(element);
    return;
  }
  call.reply.raw(kNullArrayReply);
}

// Implements BZPOPMIN and BZPOPMAX.
inline void pop_from_first_nonempty_zset(WriteCall& call, bool pops_lowest) {
  if (!check_timeout_or_reply(call, call.args.back()) || call.is_validation_only()) return;
  for (const std::string_view key : call.args.subspan(1, call.args.size() - 2)) {
    if (call.should_skip_wrong_type(key, ValueType::kSortedSet)) continue;
    sorted_set_commands::WritableSortedSet set(call, key);
    if (set.failed_to_open()) return;
    if (!set.key_existed()) continue;
    const auto popped = sorted_set_commands::pop_members(call, *set, pops_lowest, 1);
    call.keyspace->add_to_feed({pops_lowest ? "ZPOPMIN" : "ZPOPMAX", key});
    set.save();
    call.reply.array(3);
    call.reply.bulk(key);
    for (const auto& [member, score] : popped) {
      call.reply.bulk(member);
      call.reply.double_number(score);
    }
    return;
  }
  call.reply.raw(kNullArrayReply);
}

// Returns the timeout of a blocking request in ms, parsed from its last argument.
[[nodiscard]] inline std::optional<std::uint64_t> timeout_from_last_arg(Args args) {
  std::string_view ignored_error;
  return parse_timeout_ms(args.back(), ignored_error);
}

[[nodiscard]] inline std::optional<std::uint64_t> timeout_from_first_arg(Args args) {
  std::string_view ignored_error;
  return parse_timeout_ms(args[1], ignored_error);
}

inline void blpop(WriteCall& call) {
  pop_from_first_nonempty_list(call, list_commands::ListEnd::kLeft);
}
inline void brpop(WriteCall& call) {
  pop_from_first_nonempty_list(call, list_commands::ListEnd::kRight);
}
inline void bzpopmin(WriteCall& call) { pop_from_first_nonempty_zset(call, true); }
inline void bzpopmax(WriteCall& call) { pop_from_first_nonempty_zset(call, false); }

inline void blmove(WriteCall& call) {
  const auto source_end = list_commands::parse_list_end(call.args[3]);
  const auto target_end = list_commands::parse_list_end(call.args[4]);
  if (!source_end || !target_end) return call.reply.error(arguments::kSyntaxError);
  if (check_timeout_or_reply(call, call.args[5]))
    list_commands::move_element_between_lists(call, *source_end, *target_end);
}

inline void brpoplpush(WriteCall& call) {
  using list_commands::ListEnd;
  if (check_timeout_or_reply(call, call.args[3])) {
    list_commands::move_element_between_lists(call, ListEnd::kRight, ListEnd::kLeft);
  }
}

// Executes BLMPOP. As in Redis, the timeout is validated after the other arguments.
inline void blmpop(WriteCall& call) {
  const Args args = call.args.subspan(1);
  const bool is_valid = parse_multi_pop_arguments(args, "left", "right", call.reply).has_value();
  if (is_valid && check_timeout_or_reply(call, call.args[1])) {
    list_commands::pop_from_first_nonempty_key(call, args);
  }
}

inline void bzmpop(WriteCall& call) {
  const Args args = call.args.subspan(1);
  const bool is_valid = parse_multi_pop_arguments(args, "min", "max", call.reply).has_value();
  if (is_valid && check_timeout_or_reply(call, call.args[1])) {
    sorted_set_commands::pop_from_first_nonempty_key(call, args);
  }
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kCommands = with_default_docs_group("list", std::to_array<Command>({
    {.name = "blmove", .write = &blmove, .feed = kFeedByHandler, .arity = 6,
     .flags = kWrite | kDenyOom | kReturnsValues, .keys = {1, 2, 1, "RW access delete"},
     .since = "6.2.0", .complexity = "O(1)",
     .summary = "Moves an element from one list to another; waits until there is one",
     .syntax = "source destination (wherefrom: LEFT | RIGHT) (whereto: LEFT | RIGHT) "
         "timeout=double", .block_timeout_of = &timeout_from_last_arg},
    {.name = "blmpop", .write = &blmpop, .feed = kFeedByHandler, .arity = -5,
     .flags = kWrite | kReturnsValues, .keys = {0, 0, 0, "RW access delete", 2}, .since = "7.0.0",
     .complexity = "O(N+M) where N is the number of keys and M the number of elements returned",
     .summary = "Removes elements from the first list that has any, and returns them; waits until "
         "there is one",
     .syntax = "timeout=double numkeys key ... (where: LEFT | RIGHT) [COUNT count]",
     .block_timeout_of = &timeout_from_first_arg},
    {.name = "blpop", .write = &blpop, .feed = kFeedByHandler, .arity = -3,
     .flags = kWrite | kReturnsValues, .keys = {1, -2, 1, "RW access delete"}, .since = "2.0.0",
     .complexity = "O(N) where N is the number of keys",
     .summary = "Removes the first element of a list and returns it; waits until there is one",
     .syntax = "key ... timeout=double", .block_timeout_of = &timeout_from_last_arg},
    {.name = "brpop", .write = &brpop, .feed = kFeedByHandler, .arity = -3,
     .flags = kWrite | kReturnsValues, .keys = {1, -2, 1, "RW access delete"}, .since = "2.0.0",
     .complexity = "O(N) where N is the number of keys",
     .summary = "Removes the last element of a list and returns it; waits until there is one",
     .syntax = "key ... timeout=double", .block_timeout_of = &timeout_from_last_arg},
    {.name = "brpoplpush", .write = &brpoplpush, .feed = kFeedByHandler, .arity = 4,
     .flags = kWrite | kDenyOom | kReturnsValues, .keys = {1, 2, 1, "RW access delete"},
     .since = "2.2.0", .complexity = "O(1)",
     .summary = "Moves the last element of a list to the beginning of another one; waits until "
         "there is one", .syntax = "source destination timeout=double", .block_timeout_of = &timeout_from_last_arg},
    {.name = "bzmpop", .write = &bzmpop, .feed = kFeedByHandler, .arity = -5,
     .flags = kWrite | kReturnsValues,
     .keys = {0, 0, 0, "RW access delete", 2}, .group = "sorted-set", .since = "7.0.0",
     .complexity = "O(K) + O(M log N) where K is the number of keys, N the size of the set and M "
         "the number of members returned",
     .summary = "Removes the members with the lowest or highest scores from a sorted set, and "
         "returns them; waits until there is one",
     .syntax = "timeout=double numkeys key ... (where: MIN | MAX) [COUNT count]",
     .block_timeout_of = &timeout_from_first_arg},
    {.name = "bzpopmax", .write = &bzpopmax, .feed = kFeedByHandler, .arity = -3,
     .flags = kWrite | kFast | kReturnsValues, .keys = {1, -2, 1, "RW access delete"},
     .group = "sorted-set", .since = "5.0.0",
     .complexity = "O(log N) where N is the size of the set",
     .summary = "Removes the member with the highest score and returns it; waits until there is "
         "one", .syntax = "key ... timeout=double", .block_timeout_of = &timeout_from_last_arg},
    {.name = "bzpopmin", .write = &bzpopmin, .feed = kFeedByHandler, .arity = -3,
     .flags = kWrite | kFast | kReturnsValues, .keys = {1, -2, 1, "RW access delete"},
     .group = "sorted-set", .since = "5.0.0",
     .complexity = "O(log N) where N is the size of the set",
     .summary = "Removes the member with the lowest score and returns it; waits until there is one",
     .syntax = "key ... timeout=double", .block_timeout_of = &timeout_from_last_arg},
}));
// clang-format on

}  // namespace seshat::blocking_commands

#endif  // SESHAT_ADD_ONS_TYPES_BLOCKING_HPP
