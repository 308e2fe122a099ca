// SPDX-License-Identifier: Apache-2.0
// seshat/kv/commands/encodings.hpp - the names that TYPE and OBJECT ENCODING report.
//
// Seshat does not use Redis' encodings (see collections/collection.hpp), but some clients and tests
// check them. Seshat therefore reports the encoding that Redis 7.4 would choose by default.
// Unlike in Redis, every collection that shrinks is reported with the compact encoding again.
//
// Threads: any.
#ifndef SESHAT_KV_COMMANDS_ENCODINGS_HPP
#define SESHAT_KV_COMMANDS_ENCODINGS_HPP

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string_view>

#include "seshat/base/glob.hpp"
#include "seshat/collections/sorted_set.hpp"
#include "seshat/format/records.hpp"
#include "seshat/resp.hpp"

namespace seshat {

namespace collections {

// Returns the order in which a collection of this type stores its elements.
[[nodiscard]] constexpr ElementOrder element_order_of(ValueType type) {
  if (type == ValueType::kList) return ElementOrder::kPosition;
  if (type == ValueType::kStream) return ElementOrder::kKey;
  return type == ValueType::kSortedSet ? ElementOrder::kScore : ElementOrder::kHash;
}

}  // namespace collections

[[nodiscard]] constexpr std::string_view value_type_name(ValueType type) {
  switch (type) {
    case ValueType::kHash:
      return "hash";
    case ValueType::kList:
      return "list";
    case ValueType::kSet:
      return "set";
    case ValueType::kSortedSet:
      return "zset";
    case ValueType::kStream:
      return "stream";
    case ValueType::kString:
    case ValueType::kPagedString:
      break;
  }
  return "string";
}

// Returns the type that TYPE reports as `name`, or nullopt if there is none.
[[nodiscard]] inline std::optional<ValueType> parse_value_type(std::string_view name) {
  for (const ValueType type : {ValueType::kString, ValueType::kHash, ValueType::kList,
                               ValueType::kSet, ValueType::kSortedSet, ValueType::kStream}) {
    if (equals_ignoring_case(name, value_type_name(type))) return type;
  }
  return std::nullopt;
}

[[nodiscard]] inline std::string_view encoding_of_string(std::string_view data) {
  constexpr std::size_t kMaxEmbstrBytes = 44;
  if (data.size() <= 20 && resp::parse_integer(data)) return "int";
  return data.size() <= kMaxEmbstrBytes ? "embstr" : "raw";
}

[[nodiscard]] inline std::string_view encoding_of_collection(ValueType type,
                                                             collections::Collection& collection) {
  using collections::Direction;
  using collections::Element;
  using collections::kMaxListpackMembers;
  // Redis' default limits for its compact encodings, listpack and intset.
  constexpr std::uint64_t kMaxListpackHashFields = 512;
  constexpr std::uint64_t kMaxIntsetMembers = 512;
  constexpr std::size_t kMaxListpackElementBytes = 64;
  constexpr std::size_t kMaxListpackBytes = 8192;
  const auto all_elements_fit = [&](std::uint64_t max_count, auto fits) {
    bool all_fit = collection.size() <= max_count;
    if (!all_fit) return false;
    collection.visit(0, collection.size(), Direction::kForward,
                     [&](const Element& element) { return all_fit = fits(element); });
    return all_fit;
  };
  const auto fits_listpack = [](const Element& element) {
    return element.key.size() <= kMaxListpackElementBytes &&
           element.value.size() <= kMaxListpackElementBytes;
  };
  const auto is_integer = [](const Element& element) {
    return resp::parse_integer(element.key).has_value();
  };
  std::size_t list_bytes = 0;
  const auto add_and_check_list_size = [&](const Element& element) {
    return (list_bytes += element.value.size() + 2) <= kMaxListpackBytes;
  };
  switch (type) {
    case ValueType::kHash:
      if (!all_elements_fit(kMaxListpackHashFields, fits_listpack)) return "hashtable";
      return collection.metadata().empty() ? "listpack" : "listpackex";
    case ValueType::kSet:
      if (all_elements_fit(kMaxIntsetMembers, is_integer)) return "intset";
      return all_elements_fit(kMaxListpackMembers, fits_listpack) ? "listpack" : "hashtable";
    case ValueType::kSortedSet:
      return all_elements_fit(kMaxListpackMembers,
                              [](const Element& element) {
                                return collections::SortedSet::member_of(element).size() <=
                                       kMaxListpackElementBytes;
                              })
                 ? "listpack"
                 : "skiplist";
    case ValueType::kStream:
      return "stream";
    default:
      return all_elements_fit(kMaxListpackBytes / 2, add_and_check_list_size) ? "listpack"
                                                                              : "quicklist";
  }
}

}  // namespace seshat

#endif  // SESHAT_KV_COMMANDS_ENCODINGS_HPP
