// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/sort.hpp - SORT and SORT_RO, for lists, sets and sorted sets.
//
//   SORT jobs BY job:*->priority GET # GET job:*->name LIMIT 0 10 DESC
//
// In a BY or GET pattern, `*` stands for the element and `->` selects a hash field. For the element
// 7, "job:*->name" is the field "name" of the hash "job:7".
// Replies and errors are those of Redis 7.4. ALPHA compares bytes and ignores the locale.
//
// Threads: sort_ro() may run on any thread, sort() where entries are applied.
#ifndef SESHAT_ADD_ONS_TYPES_SORT_HPP
#define SESHAT_ADD_ONS_TYPES_SORT_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/types/sorted_set.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/collection_calls.hpp"

namespace seshat::sort_commands {

struct SortQuery {
  bool is_descending = false;
  bool is_alphabetic = false;
  std::int64_t offset = 0;
  std::int64_t limit = -1;                          // negative: no limit
  std::optional<std::string_view> by_pattern = {};  // a pattern without `*` disables sorting
  // The patterns of the GET options. If there are none, SORT returns the elements themselves.
  std::vector<std::string_view> get_patterns = {};
  std::optional<std::string_view> destination_key = {};

  [[nodiscard]] bool skips_sorting() const {
    return by_pattern && by_pattern->find('*') == by_pattern->npos;
  }
};

// Parses the options of SORT into `query`. On failure, writes an error reply and returns false.
inline bool parse_sort_options(Args options, bool allows_store_option, SortQuery& query,
                               resp::Writer& reply) {
  for (std::size_t i = 0; i < options.size(); ++i) {
    const std::string_view option_name = options[i];
    const std::size_t remaining_arg_count = options.size() - i - 1;
    if (equals_ignoring_case(option_name, "asc")) {
      query.is_descending = false;
    } else if (equals_ignoring_case(option_name, "desc")) {
      query.is_descending = true;
    } else if (equals_ignoring_case(option_name, "alpha")) {
      query.is_alphabetic = true;
    } else if (equals_ignoring_case(option_name, "limit") && remaining_arg_count >= 2) {
      if (!arguments::parse_limit(reply, options.subspan(i + 1), query)) return false;
      i += 2;
    } else if (allows_store_option && equals_ignoring_case(option_name, "store") &&
               remaining_arg_count >= 1) {
      query.destination_key = options[++i];
    } else if (equals_ignoring_case(option_name, "by") && remaining_arg_count >= 1) {
      query.by_pattern = options[++i];
    } else if (equals_ignoring_case(option_name, "get") && remaining_arg_count >= 1) {
      query.get_patterns.push_back(options[++i]);
    } else {
      reply.error(arguments::kSyntaxError);
      return false;
    }
  }
  return true;
}

// Replaces the `*` in a BY or GET pattern with `element`, and reads the resulting string key or
// hash field. Returns nullopt if the value is missing or the key has the wrong type.
inline std::optional<std::string> lookup_by_pattern(CollectionReader& reader,
                                                    std::string_view pattern,
                                                    std::string_view element) {
  if (pattern == "#") return std::string(element);
  // Count the key name towards the memory limit, because `reader` keeps every name that it reads.
  if (!reader.charge_buffered_element(pattern.size() + element.size())) return std::nullopt;
  const std::size_t star_position = pattern.find('*');
  if (star_position == pattern.npos || !reader.charge_read_bytes(pattern.size()))
    return std::nullopt;
  std::string_view key_suffix = pattern.substr(star_position + 1);
  const std::size_t arrow_position = key_suffix.find("->");
  const bool has_field =
      arrow_position != key_suffix.npos && arrow_position + 2 < key_suffix.size();
  const std::string_view field =
      has_field ? key_suffix.substr(arrow_position + 2) : std::string_view();
  if (has_field) key_suffix = key_suffix.substr(0, arrow_position);
  std::string key(pattern.substr(0, star_position));
  key += element;
  key += key_suffix;
  const auto type = reader.type_of(key);
  if (!has_field) return type && is_string(*type) ? reader.read_string(key) : std::nullopt;
  Hash* hash = type == ValueType::kHash ? reader.open<ValueType::kHash>(key) : nullptr;
  if (hash == nullptr || !hash->find(field).found) return std::nullopt;
  return std::string(hash->last_found_value());
}

// Returns the elements of the list, set or sorted set `key`, as the input of SORT.
inline std::vector<std::string> read_elements_to_sort(CollectionReader& reader,
                                                      std::string_view key, bool is_descending) {
  std::vector<std::string> elements;
  const std::optional<ValueType> type = reader.type_of(key);
  if (!type) return elements;
  if (type == ValueType::kSortedSet) {
    SortedSet* set = reader.open<ValueType::kSortedSet>(key);
    if (set == nullptr) return elements;
    set->visit(0, set->size(), is_descending ? Direction::kBackward : Direction::kForward,
               [&](std::string_view member, double) {
                 elements.emplace_back(member);
                 return reader.charge_buffered_element(member.size() + 2 * kElementOverheadBytes);
               });
    return elements;
  }
  const bool is_set = type == ValueType::kSet;
  Collection* collection =
      is_set ? reader.open<ValueType::kSet>(key) : reader.open<ValueType::kList>(key);
  if (collection == nullptr) return elements;
  collection->visit(
      0, collection->size(), is_descending ? Direction::kBackward : Direction::kForward,
      [&](const Element& element) {
        elements.emplace_back(is_set ? element.key : element.value);
        return reader.charge_buffered_element(elements.back().size() + 2 * kElementOverheadBytes);
      });
  return elements;
}

// An element with its sort key.
struct SortItem {
  std::string element;
  double numeric_sort_key = 0;
  std::optional<std::string> text_sort_key = {};  // nullopt if BY finds no value
};

inline bool sorts_before(const SortQuery& query, const SortItem& a, const SortItem& b) {
  if (query.is_alphabetic) return a.text_sort_key < b.text_sort_key;  // nullopt sorts first
  return a.numeric_sort_key != b.numeric_sort_key ? a.numeric_sort_key < b.numeric_sort_key
                                                  : a.element < b.element;
}

// Sorts `elements` as `query` specifies. Returns false if a numeric sort meets a non-numeric value.
inline bool sort_elements(CollectionReader& reader, const SortQuery& query,
                          std::vector<std::string>& elements) {
  std::vector<SortItem> items;
  items.reserve(elements.size());
  for (std::string& element : elements) {
    if (!reader.is_within_memory_limit()) return true;  // the result will be discarded
    SortItem item{std::move(element)};
    item.text_sort_key = query.by_pattern
                             ? lookup_by_pattern(reader, *query.by_pattern, item.element)
                             : std::optional(item.element);
    if (item.text_sort_key && !reader.charge_buffered_element(item.text_sort_key->size()))
      return true;
    if (!query.is_alphabetic && item.text_sort_key) {
      const auto number = sorted_set_commands::parse_lenient_double(*item.text_sort_key);
      if (!number) return false;
      item.numeric_sort_key = *number;
    }
    items.push_back(std::move(item));
  }
  std::ranges::stable_sort(items, [&](const SortItem& a, const SortItem& b) {
    return query.is_descending ? sorts_before(query, b, a) : sorts_before(query, a, b);
  });
  std::ranges::transform(items, elements.begin(),
                         [](SortItem& item) { return std::move(item.element); });
  return true;
}

// Runs a SORT query. Returns the sorted elements within LIMIT, or the values of their GET patterns.
// Returns nullopt after an error reply, or if the memory limit is exceeded.
inline std::optional<std::vector<std::optional<std::string>>> run_sort_query(
    CollectionReader& reader, std::string_view key, SortQuery query, resp::Writer& reply) {
  // Sort a set alphabetically even if BY disables sorting, because a set has no order of its own.
  // Redis does this only in scripts and with STORE.
  if (query.skips_sorting() && reader.type_of(key) == ValueType::kSet) {
    query.by_pattern.reset();
    query.is_alphabetic = true;
  }
  std::vector<std::string> elements =
      read_elements_to_sort(reader, key, query.is_descending && query.skips_sorting());
  if (!query.skips_sorting() && !sort_elements(reader, query, elements)) {
    reply.error("ERR One or more scores can't be converted into double");
    return std::nullopt;
  }
  const auto element_count = static_cast<std::int64_t>(elements.size());
  const std::int64_t first_index = std::clamp<std::int64_t>(query.offset, 0, element_count);
  const std::int64_t selected_count = query.limit < 0
                                          ? element_count - first_index
                                          : std::min(query.limit, element_count - first_index);
  std::vector<std::optional<std::string>> sorted_values;
  for (std::int64_t i = first_index; i < first_index + selected_count; ++i) {
    std::string& element = elements[static_cast<std::size_t>(i)];
    for (const std::string_view pattern : query.get_patterns) {
      sorted_values.push_back(lookup_by_pattern(reader, pattern, element));
      if (!reader.charge_buffered_element(sorted_values.back() ? sorted_values.back()->size() : 0))
        return std::nullopt;
    }
    if (query.get_patterns.empty()) sorted_values.emplace_back(std::move(element));
  }
  return sorted_values;
}

inline void reply_sorted_values(resp::Writer& reply,
                                const std::vector<std::optional<std::string>>& sorted_values) {
  reply.array(sorted_values.size());
  for (const auto& value : sorted_values) value ? reply.bulk(*value) : reply.null();
}

inline Lookup sort_ro(const ReadCall& call, resp::Writer& reply) {
  SortQuery query;
  if (!parse_sort_options(call.args.subspan(2), false, query, reply)) return Lookup::kFound;
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    const auto sorted_values = run_sort_query(reader, call.args[1], query, reply);
    if (sorted_values) reply_sorted_values(reply, *sorted_values);
  });
}

inline void sort(WriteCall& call) {
  SortQuery query;
  if (!parse_sort_options(call.args.subspan(2), true, query, call.reply) ||
      call.is_validation_only())
    return;
  std::optional<std::vector<std::optional<std::string>>> sorted_values;
  const bool read_ok = read_collections_during_write(call, [&](CollectionReader& reader) {
    sorted_values = run_sort_query(reader, call.args[1], query, call.reply);
  });
  if (!read_ok || !sorted_values) return;
  if (!query.destination_key) return reply_sorted_values(call.reply, *sorted_values);
  using WritableList = WritableCollection<ValueType::kList>;
  WritableList list(call, *query.destination_key, WritableList::DiscardOldValueTag{});
  std::vector<std::string_view> values;
  values.reserve(sorted_values->size());
  for (const auto& value : *sorted_values) values.push_back(value ? std::string_view(*value) : "");
  list->insert_many_at(0, values);
  list.save();
  call.reply.integer(static_cast<std::int64_t>(sorted_values->size()));
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kCommands = with_default_docs_group("generic", std::to_array<Command>({
    {.name = "sort", .write = &sort, .feed = kFeedResult, .arity = -2,
     .flags = kWrite | kDangerous | kDenyOom,
     .keys = {1, 1, 1, "RO access", 0, 0, 2}, .since = "1.0.0",
     .complexity = "O(N log N) where N is the number of elements",
     .summary = "Sorts the elements of a list, set or sorted set",
     .syntax = "key [BY pattern] [LIMIT offset_count: offset count] [(GET pattern) ...] [order: "
         "ASC | DESC] [sorting='ALPHA'] [STORE destination]", .access_scope = AccessScope::kKeysAndSortPatterns},
    {.name = "sort_ro", .read = &sort_ro, .arity = -2,
     .flags = kReadOnly | kDangerous | kReturnsValues, .keys = {1, 1, 1, "RO access"},
     .since = "7.0.0", .complexity = "O(N log N) where N is the number of elements",
     .summary = "Sorts the elements of a list, set or sorted set",
     .syntax = "key [BY pattern] [LIMIT offset_count: offset count] [(GET pattern) ...] [order: "
         "ASC | DESC] [sorting='ALPHA']", .access_scope = AccessScope::kKeysAndSortPatterns},
}));
// clang-format on

}  // namespace seshat::sort_commands

#endif  // SESHAT_ADD_ONS_TYPES_SORT_HPP
