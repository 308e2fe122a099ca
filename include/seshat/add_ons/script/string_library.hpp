// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/string_library.hpp - the table `string` of Lua 5.1.
//
// Lua's own functions are not used: they depend on the locale, and can run for hours without being
// charged to the work limit. string.dump() does not exist, because scripts can't load bytecode.
//
// Threads: only the thread that runs the interpreter.
#ifndef SESHAT_ADD_ONS_SCRIPT_STRING_LIBRARY_HPP
#define SESHAT_ADD_ONS_SCRIPT_STRING_LIBRARY_HPP

#include <algorithm>
#include <array>
#include <charconv>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <cstdio>
#include <cstring>
#include <lua.hpp>
#include <string>
#include <string_view>

#include "seshat/add_ons/script/patterns.hpp"
#include "seshat/add_ons/script/runtime.hpp"
#include "seshat/base/glob.hpp"

namespace seshat::script {

namespace string_library {

// Converts a negative string position (-1 is the last byte) to a 1-based position from the front.
[[nodiscard]] inline std::int64_t position_from_start(std::int64_t position,
                                                      std::size_t string_size) {
  if (position >= 0) return position;
  const auto signed_size = static_cast<std::int64_t>(string_size);
  return position < -signed_size ? 0 : signed_size + position + 1;
}

// ---- Simple functions ---------------------------------------------------------------------------

// Returns the part of `text` between the positions in Lua arguments 2 and 3. `first_position` and
// `last_position` are the defaults for missing arguments.
[[nodiscard]] inline std::string_view substring_from_arguments(lua_State* lua,
                                                               std::string_view text,
                                                               std::int64_t first_position,
                                                               std::int64_t last_position) {
  first_position = std::max<std::int64_t>(
      1, position_from_start(integer_argument(lua, 2, first_position), text.size()));
  last_position =
      std::min(static_cast<std::int64_t>(text.size()),
               position_from_start(integer_argument(lua, 3, last_position), text.size()));
  if (first_position > last_position) return {};
  return text.substr(static_cast<std::size_t>(first_position - 1),
                     static_cast<std::size_t>(last_position - first_position + 1));
}

// Implements string.sub().
inline int sub(lua_State* lua) {
  luaL_checknumber(lua, 2);
  push_string(lua, substring_from_arguments(lua, string_argument(lua, 1), 1, -1));
  return 1;
}

inline int byte(lua_State* lua) {
  const std::string_view text = string_argument(lua, 1);
  const std::int64_t first_position = integer_argument(lua, 2, 1);
  const std::string_view bytes =
      substring_from_arguments(lua, text, 1, position_from_start(first_position, text.size()));
  const auto byte_count = static_cast<int>(bytes.size());
  charge_steps(lua, bytes.size());
  luaL_checkstack(lua, byte_count, "string slice too long");
  for (const char c : bytes) lua_pushinteger(lua, static_cast<unsigned char>(c));
  return byte_count;
}

// Implements string.char().
inline int string_from_char_codes(lua_State* lua) {
  StringBuilder text(lua);
  for (int i = 1; i <= lua_gettop(lua); ++i) {
    const std::int64_t code = integer_argument(lua, i);
    luaL_argcheck(lua, code >= 0 && code <= 255, i, "invalid value");
    text.append(static_cast<char>(code));
  }
  return text.push_result();
}

inline int length(lua_State* lua) {
  lua_pushnumber(lua, static_cast<double>(string_argument(lua, 1).size()));
  return 1;
}

// Calls transform() on a copy of the string in Lua argument 1, and pushes the result.
template <class Transform>
int push_transformed_string(lua_State* lua, Transform transform) {
  StringBuilder text(lua);
  text.append(string_argument(lua, 1));
  charge_steps(lua, text.bytes().size() / kCharsScannedPerStep);
  transform(text.bytes());
  return text.push_result();
}

inline int lower(lua_State* lua) {
  return push_transformed_string(lua, [](std::string& text) {
    for (char& c : text) c = to_lower(c);
  });
}

inline int upper(lua_State* lua) {
  return push_transformed_string(lua, [](std::string& text) {
    for (char& c : text) c = static_cast<char>(c >= 'a' && c <= 'z' ? c - 'a' + 'A' : c);
  });
}

inline int reverse(lua_State* lua) {
  return push_transformed_string(lua,
                                 [](std::string& text) { std::reverse(text.begin(), text.end()); });
}

inline int repeat(lua_State* lua) {
  const std::string_view text_to_repeat = string_argument(lua, 1);
  const std::int64_t repeat_count = integer_argument(lua, 2);
  StringBuilder text(lua);
  if (text_to_repeat.size() == 1 && repeat_count > 0) {
    text.append(static_cast<std::size_t>(repeat_count), text_to_repeat[0]);
  } else if (!text_to_repeat.empty()) {
    for (std::int64_t i = 0; i < repeat_count; ++i) text.append(text_to_repeat);
  }
  return text.push_result();
}

// ---- Patterns -----------------------------------------------------------------------------------

// Returns the offset of the substring `needle` in `text`, or npos. Takes linear time.
[[nodiscard]] inline std::size_t find_substring(lua_State* lua, std::string_view text,
                                                std::string_view needle) {
  charge_steps(lua, (text.size() + needle.size()) / 8);
  if (needle.empty()) return 0;
  const void* const found = memmem(text.data(), text.size(), needle.data(), needle.size());
  if (found == nullptr) return text.npos;
  return static_cast<std::size_t>(static_cast<const char*>(found) - text.data());
}

// Returns whether `pattern` has no special characters, so that a substring search suffices.
[[nodiscard]] inline bool is_literal_pattern(std::string_view pattern) {
  return std::strpbrk(pattern.data(), "^$*+?.([%-") == nullptr;  // Lua strings end with '\0'
}

// Implements string.find() if `wants_positions` is true, and otherwise string.match().
inline int find_or_match(lua_State* lua, bool wants_positions) {
  const std::string_view text = string_argument(lua, 1);
  std::string_view pattern = string_argument(lua, 2);
  const std::int64_t unclamped_start_offset =
      position_from_start(integer_argument(lua, 3, 1), text.size()) - 1;
  std::size_t start_offset = std::min(
      static_cast<std::size_t>(std::max<std::int64_t>(unclamped_start_offset, 0)), text.size());
  const auto push_match_positions = [&](std::size_t begin, std::size_t end) {
    lua_pushnumber(lua, static_cast<double>(begin + 1));
    lua_pushnumber(lua, static_cast<double>(end));
  };
  if (wants_positions && (lua_toboolean(lua, 4) != 0 || is_literal_pattern(pattern))) {
    const std::size_t relative_offset = find_substring(lua, text.substr(start_offset), pattern);
    if (relative_offset != text.npos) {
      push_match_positions(start_offset + relative_offset,
                           start_offset + relative_offset + pattern.size());
      return 2;
    }
    lua_pushnil(lua);
    return 1;
  }
  const bool is_anchored = pattern.starts_with('^');
  if (is_anchored) pattern.remove_prefix(1);
  PatternMatcher matcher(lua, text, pattern);
  for (; start_offset <= text.size(); ++start_offset) {
    const std::size_t match_end = matcher.match(start_offset);
    if (match_end != PatternMatcher::kNoMatch) {
      if (wants_positions) push_match_positions(start_offset, match_end);
      return (wants_positions ? 2 : 0) +
             matcher.push_captures(start_offset, match_end, !wants_positions);
    }
    if (is_anchored) break;
  }
  lua_pushnil(lua);
  return 1;
}

inline int find(lua_State* lua) { return find_or_match(lua, true); }
inline int match(lua_State* lua) { return find_or_match(lua, false); }

// Implements the iterator of string.gmatch(). Upvalues: the subject, the pattern, the next offset.
inline int gmatch_next(lua_State* lua) {
  const std::string_view text = string_at(lua, lua_upvalueindex(1));
  PatternMatcher matcher(lua, text, string_at(lua, lua_upvalueindex(2)));
  const double next_offset = lua_tonumber(lua, lua_upvalueindex(3));
  for (auto start_offset = static_cast<std::size_t>(next_offset); start_offset <= text.size();
       ++start_offset) {
    const std::size_t match_end = matcher.match(start_offset);
    if (match_end == PatternMatcher::kNoMatch) continue;
    lua_pushnumber(lua, static_cast<double>(match_end == start_offset ? match_end + 1 : match_end));
    lua_replace(lua, lua_upvalueindex(3));
    return matcher.push_captures(start_offset, match_end);
  }
  return 0;
}

inline int gmatch(lua_State* lua) {
  (void)string_argument(lua, 1);
  (void)string_argument(lua, 2);
  lua_settop(lua, 2);
  lua_pushnumber(lua, 0);
  lua_pushcclosure(lua, &gmatch_next, 3);
  return 1;
}

// One match that gsub() replaces.
struct GsubMatch {
  PatternMatcher& matcher;
  std::string_view subject;
  std::size_t begin;
  std::size_t end;
};

// Appends the replacement string of gsub(). "%1" expands to the first capture, and "%0" to the
// whole match. A "%" before a non-digit escapes that character.
inline void expand_replacement_string(lua_State* lua, const GsubMatch& match, StringBuilder& out) {
  const std::string_view replacement = string_at(lua, 3);
  for (std::size_t i = 0; i < replacement.size(); ++i) {
    if (replacement[i] != '%') {
      const std::size_t literal_end = std::min(replacement.find('%', i), replacement.size());
      out.append(replacement.substr(i, literal_end - i));
      i = literal_end - 1;
      continue;
    }
    const char c = ++i < replacement.size() ? replacement[i] : '\0';
    if (c < '0' || c > '9') {
      out.append(c);
    } else if (c == '0') {
      out.append(match.subject.substr(match.begin, match.end - match.begin));
    } else {
      match.matcher.push_capture(static_cast<std::size_t>(c - '1'), match.begin, match.end);
      out.append(string_at(lua, -1));
      lua_pop(lua, 1);
    }
  }
}

// Appends the replacement for one match of string.gsub(). The replacement comes from the third Lua
// argument: a string, number, function or table.
inline void append_gsub_replacement(lua_State* lua, const GsubMatch& match, StringBuilder& out) {
  const int replacement_type = lua_type(lua, 3);
  if (replacement_type == LUA_TSTRING || replacement_type == LUA_TNUMBER)
    return expand_replacement_string(lua, match, out);
  if (replacement_type == LUA_TFUNCTION) {
    lua_pushvalue(lua, 3);
    lua_call(lua, match.matcher.push_captures(match.begin, match.end), 1);
  } else {
    match.matcher.push_capture(0, match.begin, match.end);
    charge_table_lookup(lua, 3, -1);
    lua_gettable(lua, 3);
  }
  if (lua_toboolean(lua, -1) == 0) {
    out.append(match.subject.substr(match.begin, match.end - match.begin));
  } else if (lua_isstring(lua, -1) != 0) {
    out.append(string_at(lua, -1));
  } else {
    raise_error(lua, "invalid replacement value (a %s)", luaL_typename(lua, -1));
  }
  lua_pop(lua, 1);
}

inline int gsub(lua_State* lua) {
  const std::string_view text = string_argument(lua, 1);
  std::string_view pattern = string_argument(lua, 2);
  const int replacement_type = lua_type(lua, 3);
  luaL_argcheck(lua,
                replacement_type == LUA_TNUMBER || replacement_type == LUA_TSTRING ||
                    replacement_type == LUA_TFUNCTION || replacement_type == LUA_TTABLE,
                3, "string/function/table expected");
  const std::int64_t max_replacements =
      integer_argument(lua, 4, static_cast<std::int64_t>(text.size()) + 1);
  const bool is_anchored = pattern.starts_with('^');
  if (is_anchored) pattern.remove_prefix(1);
  PatternMatcher matcher(lua, text, pattern);
  StringBuilder out(lua);
  std::size_t scan_offset = 0;
  std::int64_t replacement_count = 0;
  while (replacement_count < max_replacements) {
    const std::size_t match_end = matcher.match(scan_offset);
    if (match_end != PatternMatcher::kNoMatch) {
      ++replacement_count;
      append_gsub_replacement(lua, {matcher, text, scan_offset, match_end}, out);
    }
    if (match_end != PatternMatcher::kNoMatch && match_end > scan_offset) {
      scan_offset = match_end;
    } else if (scan_offset < text.size()) {
      out.append(text[scan_offset++]);
    } else {
      break;
    }
    if (is_anchored) break;
  }
  out.append(text.substr(scan_offset));
  out.push_result();
  lua_pushnumber(lua, static_cast<double>(replacement_count));
  return 2;
}

// ---- string.format() ----------------------------------------------------------------------------

// One specifier of string.format(), such as "%-5.2f".
struct FormatSpecifier {
  std::array<char, 24> printf_format{};  // printf() format, including the length modifier
  // The conversion character: 'f' for "%.2f".
  char conversion = '\0';
  bool has_precision = false;
  unsigned precision = 0;  // for example, 2 for "%.2f"
};

[[nodiscard]] inline bool is_digit(char c) { return c >= '0' && c <= '9'; }

// Parses the specifier that follows a "%", and advances `unread_format` past the specifier.
inline FormatSpecifier parse_format_specifier(lua_State* lua, std::string_view& unread_format) {
  constexpr std::string_view kFlagCharacters = "-+ #0";
  const auto char_at = [&](std::size_t i) {
    return i < unread_format.size() ? unread_format[i] : '\0';
  };
  std::size_t specifier_end = std::min(
      unread_format.substr(0, kFlagCharacters.size() + 1).find_first_not_of(kFlagCharacters),
      unread_format.size());
  if (specifier_end > kFlagCharacters.size()) raise_error(lua, "invalid format (repeated flags)");
  const auto skip_up_to_two_digits = [&] {
    for (int digit_count = 0; digit_count < 2 && is_digit(char_at(specifier_end)); ++digit_count)
      ++specifier_end;
  };
  FormatSpecifier specifier;
  skip_up_to_two_digits();
  if (char_at(specifier_end) == '.') {
    specifier.has_precision = true;
    const std::size_t precision_start = ++specifier_end;
    skip_up_to_two_digits();
    (void)std::from_chars(unread_format.data() + precision_start,
                          unread_format.data() + specifier_end, specifier.precision);
  }
  if (is_digit(char_at(specifier_end)))
    raise_error(lua, "invalid format (width or precision too long)");
  specifier.conversion = char_at(specifier_end);
  const bool is_integer_conversion =
      std::string_view("diouxX").find(specifier.conversion) != unread_format.npos;
  std::string format = "%" + std::string(unread_format.substr(0, specifier_end));
  if (is_integer_conversion) format += "ll";
  format += specifier.conversion;
  std::copy(format.begin(), format.end(), specifier.printf_format.begin());
  unread_format.remove_prefix(std::min(specifier_end + 1, unread_format.size()));
  return specifier;
}

// Appends `text` as a quoted Lua string literal, for the format "%q".
inline void append_quoted(std::string_view text, StringBuilder& out) {
  out.append('"');
  for (const char c : text) {
    if (c == '"' || c == '\\' || c == '\n') out.append('\\');
    if (c == '\r') {
      out.append("\\r");
    } else if (c == '\0') {
      out.append("\\000");
    } else {
      out.append(c);
    }
  }
  out.append('"');
}

// Formats `value` with snprintf() and appends the result. The output ends at the first '\0', as in
// Lua 5.1.
template <class Value>
void append_with_snprintf(const FormatSpecifier& specifier, Value value, StringBuilder& out) {
  std::array<char, 512> buffer{};  // "%99.99f" of the largest number has 409 characters
  (void)std::snprintf(buffer.data(), buffer.size(), specifier.printf_format.data(), value);
  out.append(std::string_view(buffer.data()));
}

// Formats the Lua argument at `index` for one specifier of string.format(), such as "%d".
inline void append_formatted_argument(lua_State* lua, const FormatSpecifier& specifier, int index,
                                      StringBuilder& out) {
  // A "%s" without a precision copies strings of at least this size directly.
  constexpr std::size_t kMinBytesToBypassPrintf = 100;
  luaL_argcheck(lua, index <= lua_gettop(lua), index, "no value");
  const char conversion = specifier.conversion;
  const auto is_conversion_one_of = [&](std::string_view conversions) {
    return conversions.find(conversion) != conversions.npos;
  };
  if (conversion == 'c') {
    append_with_snprintf(specifier, static_cast<int>(integer_argument(lua, index)), out);
  } else if (is_conversion_one_of("di")) {
    append_with_snprintf<long long>(specifier, integer_argument(lua, index), out);
  } else if (is_conversion_one_of("ouxX")) {
    append_with_snprintf<unsigned long long>(specifier,
                                             truncate_to_uint64(luaL_checknumber(lua, index)), out);
  } else if (is_conversion_one_of("eEfgG")) {
    const double number = luaL_checknumber(lua, index);
    // snprintf() computes every decimal digit, so its cost grows with the exponent.
    constexpr std::uint64_t kStepsPerDigit = 6;
    const int exponent = std::isnormal(number) ? std::ilogb(number) : 1000;
    charge_steps(lua, kStepsToFormatNumber +
                          kStepsPerDigit * (specifier.precision + std::abs(exponent) / 3));
    append_with_snprintf(specifier, with_canonical_nan(number), out);
  } else if (conversion == 'q') {
    append_quoted(string_argument(lua, index), out);
  } else if (conversion == 's') {
    const std::string_view text = string_argument(lua, index);
    const bool bypasses_printf = !specifier.has_precision && text.size() >= kMinBytesToBypassPrintf;
    bypasses_printf ? out.append(text) : append_with_snprintf(specifier, text.data(), out);
  } else {
    raise_error(lua, "invalid option '%%%c' to 'format'", conversion);
  }
}

inline int format(lua_State* lua) {
  std::string_view unread_format = string_argument(lua, 1);
  StringBuilder out(lua);
  int argument_index = 1;
  while (!unread_format.empty()) {
    const std::size_t literal_text_size = std::min(unread_format.find('%'), unread_format.size());
    out.append(unread_format.substr(0, literal_text_size));
    unread_format.remove_prefix(literal_text_size);
    if (unread_format.empty()) break;
    unread_format.remove_prefix(1);
    charge_steps(lua, 100);
    if (unread_format.starts_with('%')) {
      out.append('%');
      unread_format.remove_prefix(1);
    } else {
      append_formatted_argument(lua, parse_format_specifier(lua, unread_format), ++argument_index,
                                out);
    }
  }
  return out.push_result();
}

}  // namespace string_library

// Creates the table `string`. Its functions are also methods of all strings, as in `text:len()`.
inline void open_string_library(lua_State* lua) {
  namespace lib = string_library;
  lua_newtable(lua);
  add_functions_to_table(lua, {{"byte", &lib::byte},
                               {"char", &lib::string_from_char_codes},
                               {"find", &lib::find},
                               {"format", &lib::format},
                               {"gfind", &lib::gmatch},
                               {"gmatch", &lib::gmatch},
                               {"gsub", &lib::gsub},
                               {"len", &lib::length},
                               {"lower", &lib::lower},
                               {"match", &lib::match},
                               {"rep", &lib::repeat},
                               {"reverse", &lib::reverse},
                               {"sub", &lib::sub},
                               {"upper", &lib::upper}});
  // Set the metatable that all strings share.
  lua_newtable(lua);
  lua_pushvalue(lua, -2);
  lua_setfield(lua, -2, "__index");
  lua_pushliteral(lua, "");
  lua_insert(lua, -2);
  lua_setmetatable(lua, -2);
  lua_pop(lua, 1);
  lua_setglobal(lua, "string");
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_STRING_LIBRARY_HPP
