// SPDX-License-Identifier: Apache-2.0
// seshat/config/mistakes.hpp - explains typical mistakes in settings, flags and subcommands.
//
//   suggest_name("lease", names)         did you mean lease_ms?
//   advice_for_unknown_flag("--port")    use --client-addr HOST:PORT, ...
//   advice_for_missing_quotes(text, 2)   a string needs quotes: client_addr = "127.0.0.1:6379"
//   find_unsafe_toml_syntax(text)        (finds input on which the TOML parser would crash)
//
// Threads: any; these are pure functions.
#ifndef SESHAT_CONFIG_MISTAKES_HPP
#define SESHAT_CONFIG_MISTAKES_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/base/text.hpp"
#include "seshat/config/keys.hpp"

namespace seshat::config::detail {

// Returns the Levenshtein distance: the fewest insertions, deletions and replacements that turn `a`
// into `b`.
[[nodiscard]] inline std::size_t edit_distance(std::string_view a, std::string_view b) {
  std::vector<std::size_t> row(b.size() + 1);
  for (std::size_t j = 0; j <= b.size(); ++j) row[j] = j;
  for (std::size_t i = 1; i <= a.size(); ++i) {
    std::size_t diagonal = std::exchange(row[0], i);
    for (std::size_t j = 1; j <= b.size(); ++j) {
      const std::size_t replacement_cost = diagonal + (a[i - 1] == b[j - 1] ? 0 : 1);
      diagonal = row[j];
      row[j] = std::min({replacement_cost, row[j] + 1, row[j - 1] + 1});
    }
  }
  return row[b.size()];
}

// Longer names get no "did you mean" suggestion, because edit_distance() takes quadratic time.
inline constexpr std::size_t kMaxSuggestionLength = 64;

// Returns the candidate that is most similar to `name`, or nullopt if none is close. A candidate
// that begins with `name` is preferred.
[[nodiscard]] inline std::optional<std::string> closest_match(
    std::string_view name, std::span<const std::string> candidates) {
  if (name.size() > kMaxSuggestionLength) return std::nullopt;
  std::optional<std::string> best_match;
  std::size_t best_distance = std::max<std::size_t>(2, name.size() / 3) + 1;
  for (const std::string& candidate : candidates) {
    const bool is_prefix = name.size() > 2 && candidate.starts_with(name);
    const std::size_t distance = is_prefix ? 0 : edit_distance(name, candidate);
    if (distance >= best_distance) continue;
    best_match = candidate;
    best_distance = distance;
  }
  return best_match;
}

// Returns "did you mean X?" if a candidate resembles `name`, or else a list of all candidates.
[[nodiscard]] inline std::string suggest_name(std::string_view name,
                                              std::span<const std::string> candidates) {
  if (const auto best_match = closest_match(name, candidates))
    return "did you mean " + *best_match + "?";
  return "known are " + join_strings(candidates, ", ");
}

// Returns a suggestion for an unknown "section.name". Prefers the same name in another section,
// then a similar name in this section. If neither exists, lists all names in this section.
[[nodiscard]] inline std::string suggest_setting(std::string_view section, std::string_view name) {
  std::vector<std::string> names_in_section;
  for (const SettingDefinition& setting : setting_definitions()) {
    if (setting.name() == name) return "did you mean " + std::string(setting.path) + "?";
    if (setting.section() == section) names_in_section.emplace_back(setting.name());
  }
  if (section.empty()) return "no section has this key";
  return suggest_name(name, names_in_section);
}

inline constexpr std::string_view kInlineWhitespace = " \t\r\v\f";
inline constexpr std::string_view kBareKeyCharacters =
    "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_";

// Suggests a replacement if `flag` belongs to Redis or another server, for example --port.
[[nodiscard]] inline std::optional<std::string> advice_for_unknown_flag(std::string_view flag) {
  constexpr std::array<std::string_view, 4> kAddressFlags = {"--port", "-p", "--bind", "--host"};
  if (std::ranges::find(kAddressFlags, flag) != kAddressFlags.end()) {
    return "use --client-addr HOST:PORT, for example --client-addr 127.0.0.1:6380";
  }
  if (flag == "--dir") return "use --data-dir DIR";
  if (flag == "--requirepass") return "set client.requirepass in the file of --config";
  return std::nullopt;
}

// Suggests adding quotes if a line of TOML is invalid because a string is unquoted. `line_number`
// counts from 1. The advice never shows a secret.
[[nodiscard]] inline std::optional<std::string> advice_for_missing_quotes(std::string_view text,
                                                                          std::size_t line_number) {
  for (; line_number > 1 && !text.empty(); --line_number) {
    text.remove_prefix(std::min(text.find('\n'), text.size() - 1) + 1);
  }
  text = text.substr(0, text.find_first_of("\n#"));
  const auto trim = [](std::string_view part) {
    part.remove_prefix(std::min(part.find_first_not_of(kInlineWhitespace), part.size()));
    return part.substr(0, part.find_last_not_of(kInlineWhitespace) + 1);
  };
  const std::size_t equals_position = text.find('=');
  if (equals_position == std::string_view::npos) return std::nullopt;
  const std::string_view name = trim(text.substr(0, equals_position));
  const std::string_view value = trim(text.substr(equals_position + 1));
  if (value.empty() || value.find_first_of("\"'") != std::string_view::npos) return std::nullopt;
  for (const SettingDefinition& setting : setting_definitions()) {
    if (setting.name() != name && setting.path != name) continue;
    if (!std::holds_alternative<std::string>(setting.get(Config{}))) continue;
    const bool can_show_value =
        !setting.is_hidden_in_messages() && value.size() <= kMaxSuggestionLength;
    return "a string needs quotes: " + std::string(name) + " = \"" +
           std::string(can_show_value ? value : "...") + "\"";
  }
  return std::nullopt;
}

inline constexpr std::string_view kWhitespace = " \t\r\n";

[[nodiscard]] inline bool is_ascii(char c) { return static_cast<unsigned char>(c) < 0x80; }

// Returns the position after the TOML string that begins at `start`. If a triple-quoted string has
// a non-ASCII character after a backslash, returns that character's position instead. toml++ can't
// parse such a string, so the caller must report it.
[[nodiscard]] inline std::size_t find_toml_string_end(std::string_view text, std::size_t start) {
  const char quote = text[start];
  const std::string triple_quote(3, quote);
  const bool is_multiline = text.substr(start).starts_with(triple_quote);
  const std::string_view closing_quotes =
      std::string_view(triple_quote).substr(0, is_multiline ? 3 : 1);
  for (std::size_t i = start + closing_quotes.size(); i < text.size(); ++i) {
    if (quote == '"' && text[i] == '\\') {
      const std::size_t next_position = text.find_first_not_of(kWhitespace, ++i);
      if (is_multiline && next_position < text.size() && !is_ascii(text[next_position]))
        return next_position;
    } else if (text.substr(i).starts_with(closing_quotes)) {
      // In TOML, up to two quotes just before the closing triple quote belong to the string.
      const std::string_view string_tail = text.substr(i, is_multiline ? 5 : 1);
      return i + std::min(string_tail.find_first_not_of(quote), string_tail.size());
    } else if (!is_multiline && text[i] == '\n') {
      return i;
    }
  }
  return text.size();
}

// Returns whether the '[' or '[[' at `start` is followed by the name of a section.
[[nodiscard]] inline bool is_followed_by_section_name(std::string_view text, std::size_t start) {
  text.remove_prefix(start + (text.substr(start).starts_with("[[") ? 2 : 1));
  text.remove_prefix(std::min(text.find_first_not_of(" \t"), text.size()));
  return text.starts_with('"') || text.starts_with('\'') ||
         has_only_characters(text.substr(0, 1), kBareKeyCharacters);
}

// A few more than the 127 characters that toml++ scans to find the type of a value.
inline constexpr std::size_t kMaxLookAhead = 130;
// The characters that end a number or a date.
inline constexpr std::string_view kValueTerminators = " \t\r\n,]}#";

// Returns whether the text begins with a number that contains a quote. toml++ reads the text after
// that quote as a part of the number, not as a string.
[[nodiscard]] inline bool is_number_with_quote(std::string_view text) {
  text = text.substr(0, kMaxLookAhead);
  const std::string_view word = text.substr(0, text.find_first_of(kValueTerminators));
  return word.find_first_of("0123456789+-") == 0 &&
         word.find_first_of("\"'") != std::string_view::npos;
}

// Returns whether the text begins with a timestamp whose hour does not have two digits, or
// whose date has underscores.
[[nodiscard]] inline bool is_date_with_malformed_time(std::string_view text) {
  if (text.empty() || text[0] < '0' || text[0] > '9') return false;
  std::string pattern = to_lower(text.substr(0, kMaxLookAhead));
  std::ranges::replace_if(pattern, [](char c) { return c >= '1' && c <= '9'; }, '0');
  if (pattern.starts_with("0000-00-00t")) return pattern.substr(11, 2) != "00";
  // toml++ treats any word of the form 0xxx-xx-xx as a date if a space follows. It ignores
  // underscores in that word.
  std::erase(pattern, '_');
  const bool is_date =
      pattern.find_first_of(kValueTerminators) == 10 && pattern[4] == '-' && pattern[7] == '-';
  if (!is_date || pattern.substr(10, 2) != " 0") return false;
  const bool has_underscores = text.find(' ') != 10;
  return has_underscores || pattern.substr(11, 2) != "00";
}

// Returns the position of the first mistake that would crash toml++, or npos.
// Up to version 3.4, toml++ can crash on:
//   [.raft]         a section without a name (marzer/tomlplusplus#301)
//   [{...}, }]      a '}' where a list expects a value
//   2026-01-01T:    a date with a malformed time
//   1"text"         a quote inside a number, if the text is not ASCII (see below)
// Many non-ASCII letters cause undefined behavior in toml++, so only ASCII is accepted outside of
// strings and comments.
[[nodiscard]] inline std::size_t find_unsafe_toml_syntax(std::string_view text) {
  std::size_t bracket_depth = 0;
  // The last character that is neither blank nor in a comment. A newline counts only outside of
  // brackets.
  char previous_char = '\n';
  for (std::size_t i = text.starts_with("\xEF\xBB\xBF") ? 3 : 0; i < text.size(); ++i) {
    const char c = text[i];
    if (c == '#') i = std::min(text.find('\n', i), text.size()) - 1;
    if (c == '\n' && bracket_depth == 0) previous_char = c;
    if (c == '#' || c == '\n' || kInlineWhitespace.find(c) != std::string_view::npos) continue;
    const bool opens_section = c == '[' && bracket_depth == 0 && previous_char == '\n';
    if (opens_section && !is_followed_by_section_name(text, i)) return i;
    if (c == '}' && (previous_char == '[' || previous_char == ',')) return i;
    const bool may_begin_value =
        previous_char == '=' || previous_char == '[' || previous_char == ',';
    if (may_begin_value && is_number_with_quote(text.substr(i)))
      return text.find_first_of("\"'", i);
    if (!is_ascii(c) || is_date_with_malformed_time(text.substr(i))) return i;
    if (c == '"' || c == '\'') i = find_toml_string_end(text, i) - 1;
    if ((c == '[' || c == '{') && !opens_section) ++bracket_depth;
    if ((c == ']' || c == '}') && bracket_depth > 0) --bracket_depth;
    previous_char = c;
  }
  return std::string_view::npos;
}

// Returns the error message for the mistake that find_unsafe_toml_syntax() found at `position`.
[[nodiscard]] inline std::string describe_unsafe_toml_syntax(std::string_view text,
                                                             std::size_t position) {
  if (text[position] == '[') return "a section must be [name]";
  if (text[position] == '}') return "misplaced '}'";
  if (text[position] == '"' || text[position] == '\'') return "misplaced quote";
  if (is_ascii(text[position])) return "a time must be HH:MM:SS";
  const std::size_t previous_position = text.substr(0, position).find_last_not_of(kWhitespace);
  return previous_position < position && text[previous_position] == '\\'
             ? "only ASCII may follow a backslash"
             : "text that is not ASCII needs quotes";
}

}  // namespace seshat::config::detail

#endif  // SESHAT_CONFIG_MISTAKES_HPP
