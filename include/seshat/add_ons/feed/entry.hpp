// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/feed/entry.hpp - splits the bytes of a feed into entries (format/feed.hpp).
//
// Threads: none inside.
#ifndef SESHAT_ADD_ONS_FEED_ENTRY_HPP
#define SESHAT_ADD_ONS_FEED_ENTRY_HPP

#include <algorithm>
#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "seshat/base/text.hpp"

namespace seshat::feed {

using Words = std::vector<std::string_view>;

// Removes an array of bulk strings from the front of `bytes`. Returns false if there is none.
[[nodiscard]] inline bool take_words(std::string_view& bytes, Words& words) {
  const auto take_size = [&](char type) -> std::optional<std::size_t> {
    const std::size_t end = bytes.substr(0, 24).find("\r\n");
    if (!bytes.starts_with(type) || end == bytes.npos) return std::nullopt;
    const auto size = parse_number<std::size_t>(bytes.substr(1, end - 1));
    bytes.remove_prefix(end + 2);
    return size;
  };
  words.clear();
  const std::size_t count = take_size('*').value_or(0);
  while (words.size() < count) {
    const std::optional<std::size_t> size = take_size('$');
    if (!size || bytes.size() < 2 || *size > bytes.size() - 2) return false;
    words.push_back(bytes.substr(0, *size));
    bytes.remove_prefix(*size + 2);
  }
  return count != 0;
}

// What one log entry did. A mark of the time counts as an entry without commands and notes.
struct Entry {
  struct Command {
    std::uint32_t database = 0;
    Words words;
  };
  std::uint64_t time_ms = 0;
  std::vector<Command> commands = {};
  std::vector<std::string_view> notes = {};

  // Becomes the entry at the front of `bytes`, and removes that. The views point into `bytes`.
  // Returns false, and keeps `bytes` and the time, if no complete entry is there.
  [[nodiscard]] bool take_from(std::string_view& bytes) {
    commands.clear();
    notes.clear();
    std::string_view rest = bytes;
    std::uint32_t database = 0;
    bool is_in_transaction = false;
    do {
      Words words;
      if (!take_words(rest, words)) return false;
      if (words[0] == "MULTI" || words[0] == "EXEC") {
        is_in_transaction = words[0] == "MULTI";
      } else if (words[0] == "SELECT" && words.size() == 2) {
        database = parse_number<std::uint32_t>(words[1]).value_or(0);
      } else if (words[0] != "PING" || words.size() != 2) {
        commands.push_back({database, std::move(words)});
      } else if (const auto mark = parse_number<std::uint64_t>(words[1])) {
        time_ms = *mark;
      } else {
        notes.push_back(words[1]);
      }
    } while (is_in_transaction || database != 0);
    bytes = rest;
    return true;
  }

  // Returns the words after the first in the note of this kind, or none.
  [[nodiscard]] Words note(std::string_view kind) const {
    for (const std::string_view text : notes) {
      if (text.substr(0, text.find(' ')) == kind) return split(text.substr(kind.size()), " ");
    }
    return {};
  }
  // Returns whether a command empties databases, or changes functions. In a transaction over shards,
  // every shard runs such a command.
  [[nodiscard]] static bool is_for_all_shards(const Command& command) {
    const auto starts_with = [&](std::string_view prefix) {
      return equals_ignoring_case(command.words[0].substr(0, prefix.size()), prefix);
    };
    return starts_with("flush") || starts_with("function");
  }
};

// Returns the number at `index` of a note, or 0.
[[nodiscard]] inline std::uint64_t number_at(const Words& note, std::size_t index) {
  return index < note.size() ? parse_number<std::uint64_t>(note[index]).value_or(0) : 0;
}

}  // namespace seshat::feed

#endif  // SESHAT_ADD_ONS_FEED_ENTRY_HPP
