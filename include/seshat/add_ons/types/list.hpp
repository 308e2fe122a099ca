// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/list.hpp - LPUSH, LRANGE, LMOVE and other commands for lists.
//
// Replies and errors match Redis 7.4. A write function runs twice: first to check the arguments,
// and then on every replica to apply the write (docs/adding-a-command.md).
//
// Threads: read commands may run on any thread; write commands run where log entries are applied.
#ifndef SESHAT_ADD_ONS_TYPES_LIST_HPP
#define SESHAT_ADD_ONS_TYPES_LIST_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/config/key_event_classes.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/collection_calls.hpp"

namespace seshat::list_commands {

using WritableList = WritableCollection<ValueType::kList>;
enum class ListEnd : std::uint8_t { kLeft, kRight };

inline std::optional<ListEnd> parse_list_end(std::string_view name) {
  if (equals_ignoring_case(name, "left")) return ListEnd::kLeft;
  if (equals_ignoring_case(name, "right")) return ListEnd::kRight;
  return std::nullopt;
}

inline void push_element(Collection& list, ListEnd end, std::string_view value) {
  list.insert_at(end == ListEnd::kLeft ? 0 : list.size(), {}, value);
}

// Removes up to `count` elements from one end of `list` and returns them in the order popped.
inline std::vector<std::string> pop_elements(const WriteCall& call, Collection& list, ListEnd end,
                                             std::uint64_t count) {
  std::vector<std::string> popped;
  count = std::min(count, list.size());
  const bool is_left = end == ListEnd::kLeft;
  const std::uint64_t first = is_left ? 0 : list.size() - count;
  list.visit(
      first, count, is_left ? Direction::kForward : Direction::kBackward,
      [&](const Element& element) {
        popped.emplace_back(element.value);
        return call.keyspace->rows().charge_memory(element.value.size() + kElementOverheadBytes);
      });
  list.erase_range(first, count);
  return popped;
}

inline void reply_elements(resp::Writer& reply, const std::vector<std::string>& elements) {
  reply.array(elements.size());
  for (const std::string& element : elements) reply.bulk(element);
}

enum class MissingKeyPolicy : std::uint8_t { kCreate, kIgnore };

// Implements LPUSH, RPUSH, LPUSHX and RPUSHX.
inline void push_and_reply(WriteCall& call, ListEnd end, MissingKeyPolicy missing_key_policy) {
  if (call.is_validation_only()) return;
  WritableList list(call, call.args[1]);
  if (list.failed_to_open()) return;
  if (!list.key_existed() && missing_key_policy == MissingKeyPolicy::kIgnore)
    return call.reply.integer(0);
  std::vector<std::string_view> values(call.args.begin() + 2, call.args.end());
  if (end == ListEnd::kLeft) std::ranges::reverse(values);
  list->insert_many_at(end == ListEnd::kLeft ? 0 : list->size(), values);
  list.save();
  call.reply.integer(static_cast<std::int64_t>(list->size()));
}

inline void pop_and_reply(WriteCall& call, ListEnd end) {
  if (call.args.size() > 3) return call.reply.error(wrong_arity_error(call.name));
  const bool has_count = call.args.size() == 3;
  const std::optional<std::int64_t> count = arguments::parse_pop_count(call.reply, call.args);
  if (!count || call.is_validation_only()) return;
  WritableList list(call, call.args[1]);
  if (list.failed_to_open()) return;
  if (!list.key_existed()) return has_count ? call.reply.raw(kNullArrayReply) : call.reply.null();
  if (*count == 0) return call.reply.array(0);
  const auto popped = pop_elements(call, *list, end, static_cast<std::uint64_t>(*count));
  list.save();
  if (has_count) return reply_elements(call.reply, popped);
  if (!popped.empty()) call.reply.bulk(popped.front());
}

// Implements LMOVE and RPOPLPUSH: pops an element from one list and pushes it onto another.
inline void move_element_between_lists(WriteCall& call, ListEnd source_end, ListEnd target_end) {
  if (call.is_validation_only()) return;
  if (call.should_skip_wrong_type(call.args[1], ValueType::kList)) return call.reply.null();
  WritableList source_list(call, call.args[1]);
  if (source_list.failed_to_open()) return;
  if (!source_list.key_existed()) return call.reply.null();
  const bool is_same_list = call.args[1] == call.args[2];
  std::string moved_element;
  const auto pop_from_source = [&] {
    const auto popped = pop_elements(call, *source_list, source_end, 1);
    if (!popped.empty()) moved_element = popped.front();
  };
  if (is_same_list) {
    pop_from_source();
    push_element(*source_list, target_end, moved_element);
  } else {
    WritableList target_list(call, call.args[2]);
    if (target_list.failed_to_open()) return;
    pop_from_source();
    push_element(*target_list, target_end, moved_element);
    target_list.save();
  }
  const auto name_of_end = [](ListEnd end) { return end == ListEnd::kLeft ? "LEFT" : "RIGHT"; };
  call.keyspace->add_to_feed(
      {"LMOVE", call.args[1], call.args[2], name_of_end(source_end), name_of_end(target_end)});
  source_list.save();
  call.reply.bulk(moved_element);
}

// Implements LMPOP and BLMPOP: pops from the first non-empty list. `args[0]` is ignored; it is the
// command name for LMPOP and the timeout for BLMPOP.
inline void pop_from_first_nonempty_key(WriteCall& call, Args args) {
  const auto pop_arguments = parse_multi_pop_arguments(args, "left", "right", call.reply);
  if (!pop_arguments || call.is_validation_only()) return;
  const ListEnd end = pop_arguments->pops_from_front ? ListEnd::kLeft : ListEnd::kRight;
  for (const std::string_view key : pop_arguments->keys) {
    if (call.should_skip_wrong_type(key, ValueType::kList)) continue;
    WritableList list(call, key);
    if (list.failed_to_open()) return;
    if (!list.key_existed()) continue;
    const auto popped = pop_elements(call, *list, end, pop_arguments->count);
    call.keyspace->add_to_feed(
        {end == ListEnd::kLeft ? "LPOP" : "RPOP", key, std::to_string(popped.size())});
    list.save();
    call.reply.array(2);
    call.reply.bulk(key);
    return reply_elements(call.reply, popped);
  }
  call.reply.raw(kNullArrayReply);
}

// ---- LPOS

struct LposOptions {
  std::int64_t rank = 1;  // RANK: start at the nth match; negative: search from the tail
  std::optional<std::int64_t> count = {};  // COUNT: number of matches to return; 0: all
  std::int64_t max_comparisons = 0;        // MAXLEN: maximum elements to compare; 0: no limit
};

inline bool parse_lpos_options(const ReadCall& call, resp::Writer& reply, LposOptions& options) {
  for (std::size_t i = 3; i < call.args.size(); i += 2) {
    const bool has_next_argument = i + 1 < call.args.size();
    if (has_next_argument && equals_ignoring_case(call.args[i], "rank")) {
      const auto rank = arguments::parse_signed_count(reply, call.args[i + 1]);
      if (!rank) return false;
      options.rank = *rank;
      if (*rank == 0) {
        reply.error(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... "
            "or use negative to start from the end of the list");
        return false;
      }
    } else if (has_next_argument && equals_ignoring_case(call.args[i], "count")) {
      options.count = arguments::parse_integer_at_least(reply, call.args[i + 1], 0,
                                                        "ERR COUNT can't be negative");
      if (!options.count) return false;
    } else if (has_next_argument && equals_ignoring_case(call.args[i], "maxlen")) {
      const auto max_comparisons = arguments::parse_integer_at_least(
          reply, call.args[i + 1], 0, "ERR MAXLEN can't be negative");
      if (!max_comparisons) return false;
      options.max_comparisons = *max_comparisons;
    } else {
      reply.error(arguments::kSyntaxError);
      return false;
    }
  }
  return true;
}

inline std::vector<std::uint64_t> find_matching_positions(Collection& list, std::string_view value,
                                                          const LposOptions& options) {
  std::vector<std::uint64_t> positions;
  const bool is_forward = options.rank > 0;
  const std::int64_t max_matches = options.count.value_or(1);
  std::int64_t matches_to_skip = (is_forward ? options.rank : -options.rank) - 1;
  std::int64_t comparison_count = 0;
  list.visit(0, list.size(), is_forward ? Direction::kForward : Direction::kBackward,
             [&](const Element& element) {
               const auto offset_from_search_start = static_cast<std::uint64_t>(comparison_count++);
               if (element.value == value && matches_to_skip-- <= 0) {
                 positions.push_back(is_forward ? offset_from_search_start
                                                : list.size() - 1 - offset_from_search_start);
               }
               const bool has_enough_matches =
                   max_matches != 0 && positions.size() >= static_cast<std::uint64_t>(max_matches);
               return !has_enough_matches && comparison_count != options.max_comparisons;
             });
  return positions;
}

// ---- LREM

// Returns the positions of the elements that LREM removes, in ascending order. A positive `count`
// selects the first matches of `value`, and a negative `count` selects the last matches. 0 selects
// all matches.
inline std::vector<std::uint64_t> positions_to_remove(Collection& list, std::string_view value,
                                                      std::int64_t count) {
  LposOptions options;
  options.rank = count < 0 ? -1 : 1;
  options.count = count < 0 ? -std::max(count, -arguments::kMaxInt64) : count;
  std::vector<std::uint64_t> positions = find_matching_positions(list, value, options);
  std::ranges::sort(positions);
  return positions;
}

// ---- Reading ------------------------------------------------------------------------------------

// Implements LINDEX. As in Redis, a non-integer index is an error only if the key exists.
inline Lookup lindex(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    Collection* list = in.open<ValueType::kList>(call.args[1]);
    if (list == nullptr) return reply.null();
    const auto index = arguments::parse_integer_or_reply(reply, call.args[2]);
    if (!index) return;
    const auto size = static_cast<std::int64_t>(list->size());
    const std::int64_t position = *index < 0 ? *index + size : *index;
    if (position < 0 || position >= size) return reply.null();
    list->visit(static_cast<std::uint64_t>(position), 1, Direction::kForward,
                [&](const Element& element) {
                  reply.bulk(element.value);
                  return true;
                });
  });
}

inline Lookup lrange(const ReadCall& call, resp::Writer& reply) {
  const auto first = arguments::parse_integer_or_reply(reply, call.args[2]);
  const auto last = first ? arguments::parse_integer_or_reply(reply, call.args[3]) : std::nullopt;
  if (!last) return Lookup::kFound;
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    Collection* list = in.open<ValueType::kList>(call.args[1]);
    if (list == nullptr) return reply.array(0);
    const arguments::IndexRange range = arguments::resolve_index_range(*first, *last, list->size());
    reply.array(static_cast<std::size_t>(range.count));
    list->visit(range.first, range.count, Direction::kForward, [&](const Element& element) {
      reply.bulk(element.value);
      return in.is_within_memory_limit();
    });
  });
}

inline Lookup lpos(const ReadCall& call, resp::Writer& reply) {
  LposOptions options;
  if (!parse_lpos_options(call, reply, options)) return Lookup::kFound;
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    Collection* list = in.open<ValueType::kList>(call.args[1]);
    std::vector<std::uint64_t> positions;
    if (list != nullptr) positions = find_matching_positions(*list, call.args[2], options);
    if (!options.count && positions.empty()) return reply.null();
    if (options.count) reply.array(positions.size());
    for (const std::uint64_t position : positions)
      reply.integer(static_cast<std::int64_t>(position));
  });
}

// ---- Writing ------------------------------------------------------------------------------------

inline void lmove(WriteCall& call) {
  const auto source_end = parse_list_end(call.args[3]);
  const auto target_end = parse_list_end(call.args[4]);
  if (!source_end || !target_end) return call.reply.error(arguments::kSyntaxError);
  move_element_between_lists(call, *source_end, *target_end);
}

inline void lmpop(WriteCall& call) { pop_from_first_nonempty_key(call, call.args); }

inline void lset(WriteCall& call) {
  if (call.is_validation_only()) return;
  WritableList list(call, call.args[1]);
  if (list.failed_to_open()) return;
  if (!list.key_existed()) return call.reply.error("ERR no such key");
  const auto index = arguments::parse_integer_or_reply(call.reply, call.args[2]);
  if (!index) return;
  const auto size = static_cast<std::int64_t>(list->size());
  const std::int64_t position = *index < 0 ? *index + size : *index;
  if (position < 0 || position >= size) return call.reply.error("ERR index out of range");
  list->replace_at(static_cast<std::uint64_t>(position), call.args[3]);
  list.save();
  call.reply.simple_string("OK");
}

inline void linsert(WriteCall& call) {
  const bool inserts_after = equals_ignoring_case(call.args[2], "after");
  if (!inserts_after && !equals_ignoring_case(call.args[2], "before")) {
    return call.reply.error(arguments::kSyntaxError);
  }
  if (call.is_validation_only()) return;
  WritableList list(call, call.args[1]);
  if (list.failed_to_open()) return;
  if (!list.key_existed()) return call.reply.integer(0);
  const auto pivot_positions = find_matching_positions(*list, call.args[3], {});
  if (pivot_positions.empty()) return call.reply.integer(-1);
  list->insert_at(pivot_positions.front() + (inserts_after ? 1 : 0), {}, call.args[4]);
  list.save();
  call.reply.integer(static_cast<std::int64_t>(list->size()));
}

inline void lrem(WriteCall& call) {
  const auto count = arguments::parse_signed_count(call.reply, call.args[2]);
  if (!count || call.is_validation_only()) return;
  WritableList list(call, call.args[1]);
  if (list.failed_to_open()) return;
  const auto positions = positions_to_remove(*list, call.args[3], *count);
  // Erase each run of adjacent matches with one call. Work backwards from the tail of the list, so
  // that the remaining positions stay valid.
  std::size_t run_end = positions.size();
  while (run_end > 0) {
    std::size_t run_begin = run_end - 1;
    while (run_begin > 0 && positions[run_begin - 1] + 1 == positions[run_begin]) --run_begin;
    list->erase_range(positions[run_begin], run_end - run_begin);
    run_end = run_begin;
  }
  if (!positions.empty()) list.save();
  call.reply.integer(static_cast<std::int64_t>(positions.size()));
}

inline void ltrim(WriteCall& call) {
  const auto first = arguments::parse_integer_or_reply(call.reply, call.args[2]);
  const auto last =
      first ? arguments::parse_integer_or_reply(call.reply, call.args[3]) : std::nullopt;
  if (!last || call.is_validation_only()) return;
  WritableList list(call, call.args[1]);
  if (list.failed_to_open()) return;
  const arguments::IndexRange kept_range =
      arguments::resolve_index_range(*first, *last, list->size());
  if (list.key_existed() && kept_range.count < list->size()) {
    const std::uint64_t kept_end = kept_range.first + kept_range.count;
    list->erase_range(kept_end, list->size() - kept_end);
    list->erase_range(0, kept_range.first);
    list.save();
  } else if (list.key_existed()) {
    call.keyspace->add_key_event(kListEvents, "ltrim", call.args[1]);
  }
  call.reply.simple_string("OK");
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kCommands = with_default_docs_group("list", std::to_array<Command>({
    {.name = "lindex", .read = &lindex, .arity = 3, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "1.0.0",
     .complexity = "O(log N) where N is the size of the list",
     .summary = "Gets an element by its position", .syntax = "key index"},
    {.name = "linsert", .write = &linsert, .feed = kFeedCommand, .arity = 5,
     .flags = kWrite | kDenyOom, .keys = {1, 1, 1, "RW insert"}, .since = "2.2.0",
     .complexity = "O(N) where N is the position of the pivot",
     .summary = "Inserts an element before or after another one",
     .syntax = "key (where: BEFORE | AFTER) pivot element"},
    {.name = "llen", .read = &reply_collection_size<ValueType::kList>, .arity = 2,
     .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO"}, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Counts the elements of a list", .syntax = "key"},
    {.name = "lmove", .write = &lmove, .feed = kFeedByHandler, .arity = 5,
     .flags = kWrite | kDenyOom | kReturnsValues,
     .keys = {1, 2, 1, "RW access delete"}, .since = "6.2.0", .complexity = "O(1)",
     .summary = "Moves an element from one list to another and returns it",
     .syntax = "source destination (wherefrom: LEFT | RIGHT) (whereto: LEFT | RIGHT)"},
    {.name = "lmpop", .write = &lmpop, .feed = kFeedByHandler, .arity = -4,
     .flags = kWrite | kReturnsValues, .keys = {0, 0, 0, "RW access delete", 1}, .since = "7.0.0",
     .complexity = "O(N) where N is the number of elements returned",
     .summary = "Removes elements from the first list that has any, and returns them",
     .syntax = "numkeys key ... (where: LEFT | RIGHT) [COUNT count]"},
    {.name = "lpop", .write = &bound_write_handler<pop_and_reply, ListEnd::kLeft>,
     .feed = kFeedCommand, .arity = -2,
     .flags = kWrite | kFast | kReturnsValues, .keys = {1, 1, 1, "RW access delete"},
     .since = "1.0.0", .complexity = "O(N) where N is the number of elements returned",
     .summary = "Removes the first elements of a list and returns them",
     .syntax = "key [count@6.2.0]"},
    {.name = "lpos", .read = &lpos, .arity = -3, .flags = kReadOnly, .keys = {1, 1, 1, "RO access"},
     .since = "6.0.6", .complexity = "O(N) where N is the size of the list",
     .summary = "Finds the positions of an element",
     .syntax = "key element [RANK rank] [COUNT num-matches] [MAXLEN len]"},
    {.name = "lpush",
     .write = &bound_write_handler<push_and_reply, ListEnd::kLeft, MissingKeyPolicy::kCreate>,
     .feed = kFeedCommand,
     .arity = -3, .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW insert"},
     .since = "1.0.0", .complexity = "O(N) where N is the number of elements",
     .summary = "Inserts elements at the beginning of a list", .syntax = "key element ..."},
    {.name = "lpushx",
     .write = &bound_write_handler<push_and_reply, ListEnd::kLeft, MissingKeyPolicy::kIgnore>,
     .feed = kFeedCommand,
     .arity = -3, .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW insert"},
     .since = "2.2.0", .complexity = "O(N) where N is the number of elements",
     .summary = "Inserts elements at the beginning of a list that exists",
     .syntax = "key element ..."},
    {.name = "lrange", .read = &lrange, .arity = 4, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "1.0.0",
     .complexity = "O(N) where N is the number of elements returned",
     .summary = "Gets the elements between two positions", .syntax = "key start stop"},
    {.name = "lrem", .write = &lrem, .feed = kFeedCommand, .arity = 4, .flags = kWrite,
     .keys = {1, 1, 1, "RW delete"},
     .since = "1.0.0", .complexity = "O(N) where N is the size of the list",
     .summary = "Removes elements with a value", .syntax = "key count element"},
    {.name = "lset", .write = &lset, .feed = kFeedCommand, .arity = 4, .flags = kWrite | kDenyOom,
     .keys = {1, 1, 1, "RW update"}, .since = "1.0.0",
     .complexity = "O(log N) where N is the size of the list",
     .summary = "Replaces the element at a position", .syntax = "key index element"},
    {.name = "ltrim", .write = &ltrim, .feed = kFeedCommand, .arity = 4, .flags = kWrite,
     .keys = {1, 1, 1, "RW delete"},
     .since = "1.0.0", .complexity = "O(log N) where N is the size of the list",
     .summary = "Removes all elements that are not between two positions",
     .syntax = "key start stop"},
    {.name = "rpop", .write = &bound_write_handler<pop_and_reply, ListEnd::kRight>,
     .feed = kFeedCommand, .arity = -2,
     .flags = kWrite | kFast | kReturnsValues, .keys = {1, 1, 1, "RW access delete"},
     .since = "1.0.0", .complexity = "O(N) where N is the number of elements returned",
     .summary = "Removes the last elements of a list and returns them",
     .syntax = "key [count@6.2.0]"},
    {.name = "rpoplpush",
     .write = &bound_write_handler<move_element_between_lists, ListEnd::kRight, ListEnd::kLeft>,
     .feed = kFeedByHandler,
     .arity = 3, .flags = kWrite | kDenyOom | kReturnsValues, .keys = {1, 2, 1, "RW access delete"},
     .since = "1.2.0", .complexity = "O(1)",
     .summary = "Moves the last element of a list to the beginning of another one and returns it",
     .syntax = "source destination"},
    {.name = "rpush",
     .write = &bound_write_handler<push_and_reply, ListEnd::kRight, MissingKeyPolicy::kCreate>,
     .feed = kFeedCommand,
     .arity = -3, .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW insert"},
     .since = "1.0.0", .complexity = "O(N) where N is the number of elements",
     .summary = "Appends elements to a list", .syntax = "key element ..."},
    {.name = "rpushx",
     .write = &bound_write_handler<push_and_reply, ListEnd::kRight, MissingKeyPolicy::kIgnore>,
     .feed = kFeedCommand,
     .arity = -3, .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW insert"},
     .since = "2.2.0", .complexity = "O(N) where N is the number of elements",
     .summary = "Appends elements to a list that exists", .syntax = "key element ..."},
}));
// clang-format on

}  // namespace seshat::list_commands

#endif  // SESHAT_ADD_ONS_TYPES_LIST_HPP
