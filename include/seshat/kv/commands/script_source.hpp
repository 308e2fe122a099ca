// SPDX-License-Identifier: Apache-2.0
// seshat/kv/commands/script_source.hpp - proves from a script's source that the script can't write.
//
//   return redis.call('GET', KEYS[1])        can't write
//   return redis.call(ARGV[1], KEYS[1])      may write
//   local call = redis.call ...              may write
//
// A script reaches commands only through the table `redis` or `server`, and reaches that table only
// by its name, through `_G`, or in code that it loads. The proof looks at each of these words, even
// in comments and strings. So it errs only towards "may write".
//
// Threads: any.
#ifndef SESHAT_KV_COMMANDS_SCRIPT_SOURCE_HPP
#define SESHAT_KV_COMMANDS_SCRIPT_SOURCE_HPP

#include <algorithm>
#include <string_view>

#include "seshat/kv/command.hpp"

namespace seshat::script_commands {

namespace script_source_detail {

[[nodiscard]] constexpr bool is_name_character(char c) {
  return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '_';
}

// Removes the name at the start of `text`, and returns it. The name may be empty.
inline std::string_view take_name(std::string_view& text) {
  const std::string_view name(text.begin(), std::ranges::find_if_not(text, is_name_character));
  text.remove_prefix(name.size());
  return name;
}

// Removes white space and then one of `characters`. Returns false if another character follows.
inline bool take_one_of(std::string_view& text, std::string_view characters) {
  const std::size_t position = text.find_first_not_of(" \t\r\n");
  if (position == text.npos || characters.find(text[position]) == text.npos) return false;
  text.remove_prefix(position + 1);
  return true;
}

// Returns whether the text after the word `redis` is harmless, as in .call('GET', or in .log.
inline bool is_harmless_use(std::string_view text, const CommandIndex& commands) {
  if (!take_one_of(text, ".")) return false;
  const std::string_view member = take_name(text);
  if (member != "call" && member != "pcall") return !member.empty();
  if (!take_one_of(text, "(") || !take_one_of(text, "'\"")) return false;
  const char quote = *(text.data() - 1);
  const Command* command = commands.find(take_name(text));
  if (command == nullptr || !text.starts_with(quote)) return false;
  text.remove_prefix(1);
  return (command->is_read() || command->name == "time") && take_one_of(text, ",)");
}

}  // namespace script_source_detail

// Returns true only if no run of the script can write or publish. `commands` are those of scripts.
[[nodiscard]] inline bool is_proven_read_only(std::string_view source,
                                              const CommandIndex& commands) {
  if (source.starts_with("#!lua flags=") &&
      source.substr(0, source.find('\n')).find("no-writes") != source.npos)
    return true;
  while (!source.empty()) {
    const std::string_view name = script_source_detail::take_name(source);
    if (name.empty()) source.remove_prefix(1);
    if (name == "_G" || name == "load" || name == "loadstring") return false;
    if ((name == "redis" || name == "server") &&
        !script_source_detail::is_harmless_use(source, commands))
      return false;
  }
  return true;
}

}  // namespace seshat::script_commands

#endif  // SESHAT_KV_COMMANDS_SCRIPT_SOURCE_HPP
