// SPDX-License-Identifier: Apache-2.0
// seshat/kv/feed/values.hpp - describes the new value of a key in the feed.
//
//   a string       SET key value [PXAT time]
//   a collection   DEL key,  RPUSH, SADD, ZADD or HSET key elements ...,  [PEXPIREAT key time]
//
// Threads: the thread that applies entries.
#ifndef SESHAT_KV_FEED_VALUES_HPP
#define SESHAT_KV_FEED_VALUES_HPP

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/collections/hash.hpp"
#include "seshat/collections/sorted_set.hpp"
#include "seshat/collections/string.hpp"
#include "seshat/kv/commands/encodings.hpp"
#include "seshat/kv/feed/recorder.hpp"
#include "seshat/kv/values.hpp"

namespace seshat {

// Adds commands about one key to the feed.
struct KeyFeed {
  FeedRecorder& feed;
  std::uint32_t database;
  std::string_view key;

  void add_expiry(std::optional<std::uint64_t> expires_at_ms) const {
    if (!expires_at_ms) return feed.add(database, {"PERSIST", key});
    feed.add(database, {"PEXPIREAT", key, std::to_string(*expires_at_ms)});
  }
  void add_field_expiry(std::string_view field, std::uint64_t expires_at_ms) const {
    feed.add(database, {"HPEXPIREAT", key, std::to_string(expires_at_ms), "FIELDS", "1", field});
  }
  // Adds a command such as "SREM key" with `words`, which come in groups of `group_size`. Splits it
  // into small ones, because a copy limits the size of a request.
  void add_in_parts(std::string_view command, const std::vector<std::string>& words,
                    std::size_t group_size = 1) const {
    std::vector<std::string_view> part;
    for (std::size_t i = 0, part_bytes = 0; i < words.size(); ++i) {
      part_bytes += part.emplace_back(words[i]).size() + kBytesPerWord;
      if (part.size() % group_size != 0 || (part_bytes < kPartBytes && i + 1 < words.size()))
        continue;
      feed.add(database, {command, key}, part);
      part.clear();
      part_bytes = 0;
    }
  }
  // Adds a value whose pages are in `rows`. Returns false after a read error.
  [[nodiscard]] bool add_value(const OrderedMap& rows, const StoredValue& value) const {
    if (is_string(value.type)) return add_string(rows, value);
    if (value.type == ValueType::kStream) {
      feed.add_gap();
      return true;
    }
    feed.add(database, {"DEL", key});
    if (!add_elements(rows, value) || !add_field_expiries(rows, value)) return false;
    if (value.expires_at_ms) add_expiry(value.expires_at_ms);
    return true;
  }

 private:
  static constexpr std::size_t kPartBytes = 64 << 10;
  static constexpr std::size_t kBytesPerWord = 64;

  [[nodiscard]] bool add_string(const OrderedMap& rows, const StoredValue& value) const {
    collections::String string(rows, value.data, value.type == ValueType::kPagedString);
    const std::string_view bytes = string.read(0, string.size());
    if (value.expires_at_ms) {
      feed.add(database, {"SET", key, bytes, "PXAT", std::to_string(*value.expires_at_ms)});
    } else {
      feed.add(database, {"SET", key, bytes});
    }
    return string.read_status() == Lookup::kFound;
  }
  [[nodiscard]] bool add_elements(const OrderedMap& rows, const StoredValue& value) const {
    using collections::SortedSet;
    const ValueType type = value.type;
    collections::Collection collection(rows, value.data, collections::element_order_of(type));
    std::vector<std::string> words;
    collection.visit(0, collection.size(), collections::Direction::kForward,
                     [&](const collections::Element& element) {
                       if (type == ValueType::kSortedSet) {
                         words.push_back(resp::number_text(SortedSet::score_of(element)));
                         words.emplace_back(SortedSet::member_of(element));
                         return true;
                       }
                       if (type != ValueType::kList) words.emplace_back(element.key);
                       if (type != ValueType::kSet) words.emplace_back(element.value);
                       return true;
                     });
    if (type == ValueType::kList) add_in_parts("RPUSH", words);
    if (type == ValueType::kSet) add_in_parts("SADD", words);
    if (type == ValueType::kHash) add_in_parts("HSET", words, 2);
    if (type == ValueType::kSortedSet) add_in_parts("ZADD", words, 2);
    return !collection.failed();
  }
  [[nodiscard]] bool add_field_expiries(const OrderedMap& rows, const StoredValue& value) const {
    if (!has_field_expiry_times(value)) return true;
    collections::SortedSet fields(rows, field_expiry_times(value).encoded_fields_by_expiry);
    fields.visit(0, fields.size(), collections::Direction::kForward,
                 [&](std::string_view field, double expires_at_ms) {
                   add_field_expiry(field, static_cast<std::uint64_t>(expires_at_ms));
                   return true;
                 });
    return !fields.failed();
  }
};

}  // namespace seshat

#endif  // SESHAT_KV_FEED_VALUES_HPP
