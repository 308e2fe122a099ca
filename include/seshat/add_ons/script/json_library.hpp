// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/json_library.hpp - the table `cjson`, as in Redis (Lua CJSON 2.1).
//
//   cjson.encode({1, 2, {a = cjson.null}})  ──>  [1,2,{"a":null}]
//
// Keys are written in the table's iteration order, which is the same on every node (arena.hpp). The
// settings of cjson, such as encode_max_depth(), last until the end of the script.
//
// Threads: only the thread that runs the interpreter.
#ifndef SESHAT_ADD_ONS_SCRIPT_JSON_LIBRARY_HPP
#define SESHAT_ADD_ONS_SCRIPT_JSON_LIBRARY_HPP

#include <algorithm>
#include <array>
#include <charconv>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <lua.hpp>
#include <optional>
#include <string>
#include <string_view>
#include <system_error>

#include "seshat/add_ons/script/runtime.hpp"
#include "seshat/base/doubles.hpp"
#include "seshat/base/text.hpp"

namespace seshat::script {

namespace json_library {

// The nesting limit for encoding and decoding. Both are recursive and must not overflow the stack.
inline constexpr int kMaxNestingDepth = 2000;

inline constexpr std::uint64_t kStepsPerEscape = 8;

// Characters with a short escape sequence, and the letter that follows the backslash for each.
inline constexpr std::string_view kEscapedCharacters = "\"\\/\b\t\n\f\r";
inline constexpr std::string_view kEscapeLetters = "\"\\/btnfr";

// ---- Writing ------------------------------------------------------------------------------------

// Converts a Lua value to JSON text.
class Encoder {
 public:
  explicit Encoder(lua_State* lua)
      : lua_(lua), settings_(Runtime::from_lua_state(lua).json_settings), out_(lua) {}
  // Pushes the encoded JSON text onto the Lua stack.
  int push_result() { return out_.push_result(); }

  // Appends the value at the top of the Lua stack to the output, as JSON.
  void append_value(int depth) {
    charge_steps(lua_, 4);
    switch (lua_type(lua_, -1)) {
      case LUA_TSTRING:
        return append_json_string(string_at(lua_, -1));
      case LUA_TNUMBER:
        return append_number();
      case LUA_TBOOLEAN:
        return out_.append(lua_toboolean(lua_, -1) != 0 ? "true" : "false");
      case LUA_TTABLE:
        return append_table(depth + 1);
      case LUA_TNIL:
        return out_.append("null");
      case LUA_TLIGHTUSERDATA:
        if (lua_touserdata(lua_, -1) == nullptr) return out_.append("null");
        break;
      default:
        break;
    }
    raise_encode_error("type not supported");
  }

 private:
  [[noreturn]] void raise_encode_error(const char* reason) {
    raise_error(lua_, "Cannot serialise %s: %s", luaL_typename(lua_, -1), reason);
  }

  void append_json_string(std::string_view text) {
    charge_steps(lua_, text.size() / kCharsScannedPerStep);
    out_.append('"');
    std::size_t first_unwritten_offset = 0;  // offset in `text` of the first byte not yet written
    for (std::size_t i = 0; i < text.size(); ++i) {
      const std::string_view escape_sequence = escape_sequence_for(text[i]);
      if (escape_sequence.empty()) continue;
      charge_steps(lua_, kStepsPerEscape);
      out_.append(text.substr(first_unwritten_offset, i - first_unwritten_offset));
      out_.append(escape_sequence);
      first_unwritten_offset = i + 1;
    }
    out_.append(text.substr(first_unwritten_offset));
    out_.append('"');
  }

  // Returns the escape sequence for `c`, or "" if it needs none.
  [[nodiscard]] std::string_view escape_sequence_for(char c) {
    const auto byte_value = static_cast<unsigned char>(c);
    if (byte_value >= 48 && byte_value != '\\' && byte_value != 127) return {};
    const std::size_t escape_index = kEscapedCharacters.find(c);
    if (escape_index != kEscapedCharacters.npos) {
      escape_buffer_ = {'\\', kEscapeLetters[escape_index]};
      return {escape_buffer_.data(), 2};
    }
    if (byte_value >= 32 && byte_value != 127) return {};
    constexpr std::string_view kHexDigits = "0123456789abcdef";
    escape_buffer_ = {
        '\\', 'u', '0', '0', kHexDigits[byte_value >> 4], kHexDigits[byte_value & 15]};
    return {escape_buffer_.data(), 6};
  }

  void append_number() {
    const double number = lua_tonumber(lua_, -1);
    if (!std::isfinite(number) &&
        settings_.invalid_number_encoding != JsonSettings::InvalidNumberEncoding::kAllowed) {
      if (settings_.invalid_number_encoding == JsonSettings::InvalidNumberEncoding::kNull)
        return out_.append("null");
      raise_encode_error("must not be NaN or Inf");
    }
    out_.append(format_lua_number(lua_, number, settings_.significant_digits));
  }

  // Returns the array length of the table at the top of the stack. Returns nullopt if the table
  // must be encoded as an object.
  [[nodiscard]] std::optional<int> table_length_if_array() {
    double max_index = 0;
    double key_count = 0;
    begin_table_traversal(lua_, -1);
    while (next_table_entry(lua_, -2)) {
      charge_steps(lua_, 1);
      lua_pop(lua_, 1);
      const double index = lua_type(lua_, -1) == LUA_TNUMBER ? lua_tonumber(lua_, -1) : 0;
      if (!(index >= 1 && std::floor(index) == index)) {
        lua_pop(lua_, 1);
        return std::nullopt;
      }
      max_index = std::max(max_index, index);
      ++key_count;
    }
    const bool is_sparse = settings_.sparse_array_ratio > 0 &&
                           max_index > key_count * settings_.sparse_array_ratio &&
                           max_index > settings_.sparse_array_safe_length;
    if (is_sparse && !settings_.encodes_sparse_array_as_object)
      raise_encode_error("excessively sparse array");
    if (is_sparse || max_index == 0) return std::nullopt;
    if (max_index > std::numeric_limits<int>::max()) stop_script(lua_, StopReason::kMemoryLimit);
    return static_cast<int>(max_index);
  }

  void append_table(int depth) {
    if (depth > std::min(settings_.max_encode_depth, kMaxNestingDepth) ||
        lua_checkstack(lua_, 3) == 0) {
      raise_error(lua_, "Cannot serialise, excessive nesting (%d)", depth);
    }
    if (const std::optional<int> array_length = table_length_if_array())
      return append_array(*array_length, depth);
    out_.append('{');
    bool is_first = true;
    begin_table_traversal(lua_, -1);
    while (next_table_entry(lua_, -2)) {
      if (!is_first) out_.append(',');
      is_first = false;
      append_key();
      out_.append(':');
      append_value(depth);
      lua_pop(lua_, 1);
    }
    out_.append('}');
  }

  void append_array(int array_length, int depth) {
    out_.append('[');
    for (int i = 1; i <= array_length; ++i) {
      if (i > 1) out_.append(',');
      lua_rawgeti(lua_, -1, i);
      append_value(depth);
      lua_pop(lua_, 1);
    }
    out_.append(']');
  }

  // Appends the key of an object member. On the stack, the key is just below its value.
  void append_key() {
    lua_pushvalue(lua_, -2);
    if (lua_type(lua_, -1) == LUA_TNUMBER) {
      out_.append('"');
      append_number();
      out_.append('"');
    } else if (lua_type(lua_, -1) == LUA_TSTRING) {
      append_json_string(string_at(lua_, -1));
    } else {
      raise_encode_error("table key must be a number or string");
    }
    lua_pop(lua_, 1);
  }

  lua_State* lua_;
  const JsonSettings& settings_;
  StringBuilder out_;
  std::array<char, 6> escape_buffer_{};
};

inline int encode(lua_State* lua) {
  luaL_argcheck(lua, lua_gettop(lua) == 1, 1, "expected 1 argument");
  Encoder encoder(lua);
  encoder.append_value(0);
  return encoder.push_result();
}

// ---- Reading ------------------------------------------------------------------------------------

// Parses JSON text into Lua values, for cjson.decode().
class Decoder {
 public:
  Decoder(lua_State* lua, std::string_view text)
      : lua_(lua), settings_(Runtime::from_lua_state(lua).json_settings), input_(text) {}

  // Parses the JSON text, and pushes the decoded value onto the Lua stack.
  void decode() {
    if (input_.size() >= 2 && (input_[0] == '\0' || input_[1] == '\0')) {
      raise_error(lua_, "JSON parser does not support UTF-16 or UTF-32");
    }
    read_next_token();
    parse_and_push_value(0);
    read_next_token();
    if (token_type_ != kEndToken) raise_unexpected_token("the end");
  }

 private:
  // The token types. Each type is represented by the token's first character. '0' stands for any
  // number.
  static constexpr std::string_view kTokenTypeCharacters{"{}[]\"0tfn:,\0", 12};
  static constexpr char kEndToken = '\0';
  // The token type for invalid input.
  static constexpr char kErrorToken = '!';

  [[nodiscard]] char char_at(std::size_t offset) const {
    return offset < input_.size() ? input_[offset] : '\0';
  }

  [[noreturn]] void raise_unexpected_token(const char* expected) {
    constexpr std::array kTokenNames = {"T_OBJ_BEGIN", "T_OBJ_END", "T_ARR_BEGIN", "T_ARR_END",
                                        "T_STRING",    "T_NUMBER",  "T_BOOLEAN",   "T_BOOLEAN",
                                        "T_NULL",      "T_COLON",   "T_COMMA",     "T_END"};
    const char* const found_token = token_type_ == kErrorToken
                                        ? token_error_
                                        : kTokenNames.at(kTokenTypeCharacters.find(token_type_));
    raise_error(lua_, "Expected %s but found %s at character %d", expected, found_token,
                static_cast<int>(token_offset_ + 1));
  }

  void set_error_token(const char* error_message) {
    token_type_ = kErrorToken;
    token_offset_ = read_offset_;
    token_error_ = error_message;
  }

  // Reads the next token. If it is a string or a number, pushes its value.
  void read_next_token() {
    charge_steps(lua_, 2);
    constexpr std::string_view kPunctuation = "{}[]:,";
    token_offset_ = std::min(input_.find_first_not_of(" \t\n\r", read_offset_), input_.size());
    charge_scan(lua_, token_offset_ - read_offset_);
    read_offset_ = token_offset_;
    const char c = char_at(read_offset_);
    if (c == '\0') {
      token_type_ = kEndToken;
    } else if (kPunctuation.find(c) != kPunctuation.npos) {
      token_type_ = c;
      ++read_offset_;
    } else if (c == '"') {
      read_json_string();
    } else if (c == '-' || (c >= '0' && c <= '9')) {
      if (!settings_.decodes_invalid_numbers && is_at_nonstandard_number())
        return set_error_token("invalid number");
      read_number();
    } else if (!try_read_literal("true") && !try_read_literal("false") &&
               !try_read_literal("null")) {
      if (!settings_.decodes_invalid_numbers || !is_at_nonstandard_number())
        return set_error_token("invalid token");
      read_number();
    }
  }

  // Consumes `literal` (for example "true") as the next token. Returns false if the input does not
  // continue with `literal`.
  [[nodiscard]] bool try_read_literal(std::string_view literal) {
    if (!input_.substr(read_offset_).starts_with(literal)) return false;
    token_type_ = literal[0];
    read_offset_ += literal.size();
    return true;
  }

  // ---- Strings

  void read_json_string() {
    StringBuilder decoded_text(lua_);
    ++read_offset_;
    while (char_at(read_offset_) != '"') {
      const std::size_t plain_text_end =
          std::min(input_.find_first_of(kPlainTextTerminators, read_offset_), input_.size());
      charge_steps(lua_, kStepsPerEscape + plain_text_end - read_offset_);
      decoded_text.append(input_.substr(read_offset_, plain_text_end - read_offset_));
      read_offset_ = plain_text_end;
      if (char_at(read_offset_) == '\0') return set_error_token("unexpected end of string");
      if (char_at(read_offset_) == '\\' && !try_read_escape(decoded_text)) return;
    }
    ++read_offset_;
    decoded_text.push_result();
    token_type_ = '"';
  }

  [[nodiscard]] bool try_read_escape(StringBuilder& decoded_text) {
    const char c = char_at(read_offset_ + 1);
    if (c == 'u') {
      if (try_read_unicode_escape(decoded_text)) return true;
      set_error_token("invalid unicode escape code");
      return false;
    }
    const std::size_t escape_index = c == '\0' ? input_.npos : kEscapeLetters.find(c);
    if (escape_index == input_.npos) {
      set_error_token("invalid escape code");
      return false;
    }
    decoded_text.append(kEscapedCharacters[escape_index]);
    read_offset_ += 2;
    return true;
  }

  // Parses an escape such as "\u00e9" that starts at `offset`. Returns nullopt if it is invalid.
  [[nodiscard]] std::optional<std::uint32_t> parse_unicode_escape(std::size_t offset) const {
    if (char_at(offset) != '\\' || char_at(offset + 1) != 'u' || offset + 6 > input_.size())
      return {};
    std::uint32_t code_unit = 0;
    const char* const end = input_.data() + offset + 6;
    const auto [parsed_end, error] = std::from_chars(end - 4, end, code_unit, 16);
    return error == std::errc() && parsed_end == end ? std::optional(code_unit) : std::nullopt;
  }

  [[nodiscard]] bool try_read_unicode_escape(StringBuilder& decoded_text) {
    const std::optional<std::uint32_t> first_code_unit = parse_unicode_escape(read_offset_);
    if (!first_code_unit) return false;
    std::uint32_t code_point = *first_code_unit;
    read_offset_ += 6;
    if ((code_point & 0xf800) == 0xd800) {
      const std::optional<std::uint32_t> low_surrogate = parse_unicode_escape(read_offset_);
      if ((code_point & 0x400) != 0 || !low_surrogate || (*low_surrogate & 0xfc00) != 0xdc00) {
        read_offset_ -= 6;
        return false;
      }
      code_point = 0x10000 + ((code_point & 0x3ff) << 10 | (*low_surrogate & 0x3ff));
      read_offset_ += 6;
    }
    append_utf8(code_point, decoded_text);
    return true;
  }

  static void append_utf8(std::uint32_t code_point, StringBuilder& decoded_text) {
    const auto append_continuation_byte = [&](int shift) {
      decoded_text.append(static_cast<char>(0x80 | (code_point >> shift & 63)));
    };
    if (code_point < 0x80) return decoded_text.append(static_cast<char>(code_point));
    if (code_point < 0x800) {
      decoded_text.append(static_cast<char>(0xc0 | code_point >> 6));
    } else if (code_point < 0x10000) {
      decoded_text.append(static_cast<char>(0xe0 | code_point >> 12));
      append_continuation_byte(6);
    } else {
      decoded_text.append(static_cast<char>(0xf0 | code_point >> 18));
      append_continuation_byte(12);
      append_continuation_byte(6);
    }
    append_continuation_byte(0);
  }

  // ---- Numbers

  // Returns whether the token starts with "+", a leading zero, "0x", "inf" or "nan". JSON allows
  // none of these.
  [[nodiscard]] bool is_at_nonstandard_number() const {
    if (char_at(read_offset_) == '+') return true;
    const std::size_t digits_start = read_offset_ + (char_at(read_offset_) == '-' ? 1 : 0);
    const auto lowercase_char_at = [&](std::size_t i) {
      return static_cast<char>(char_at(digits_start + i) | 0x20);
    };
    if (char_at(digits_start) == '0')
      return lowercase_char_at(1) == 'x' ||
             (char_at(digits_start + 1) >= '0' && char_at(digits_start + 1) <= '9');
    if (char_at(digits_start) <= '9') return false;
    const std::array<char, 3> letters = {lowercase_char_at(0), lowercase_char_at(1),
                                         lowercase_char_at(2)};
    const std::string_view prefix(letters.data(), letters.size());
    return prefix == "inf" || prefix == "nan";
  }

  // Reads and pushes a number in the syntax of strtod(), which is more lenient than JSON.
  void read_number() {
    std::string_view unread_text = input_.substr(read_offset_);
    const bool is_negative = unread_text.starts_with('-');
    if (is_negative || unread_text.starts_with('+')) unread_text.remove_prefix(1);
    const bool is_hex =
        unread_text.size() > 2 && unread_text[0] == '0' && (unread_text[1] | 0x20) == 'x';
    if (is_hex) unread_text.remove_prefix(2);
    if (unread_text.starts_with('-')) return set_error_token("invalid number");
    // After "nan(", the parser may scan the rest of the text for ")".
    if (equals_ignoring_case(unread_text.substr(0, 4), "nan("))
      charge_scan(lua_, unread_text.size());
    double number = 0;
    const auto [parsed_end, error] = read_double(unread_text, number, is_hex);
    if (error == std::errc::invalid_argument) return set_error_token("invalid number");
    const std::string_view number_text(unread_text.data(),
                                       static_cast<std::size_t>(parsed_end - unread_text.data()));
    if (error == std::errc::result_out_of_range) {
      const bool is_underflow = number_text.find("e-") != number_text.npos ||
                                number_text.find("E-") != number_text.npos ||
                                number_text.starts_with("0.");
      number = is_underflow ? 0 : std::numeric_limits<double>::infinity();
    }
    charge_steps(lua_, 10 + number_text.size());
    read_offset_ = static_cast<std::size_t>(parsed_end - input_.data());
    token_type_ = '0';
    lua_pushnumber(lua_, is_negative ? -number : number);
  }

  // ---- Values

  // Parses the JSON value that begins with the current token, and pushes it onto the Lua stack.
  void parse_and_push_value(int depth) {
    switch (token_type_) {
      case '"':
      case '0':
        return;  // read_next_token() has pushed the value already
      case 't':
      case 'f':
        return lua_pushboolean(lua_, token_type_ == 't' ? 1 : 0);
      case 'n':
        return lua_pushlightuserdata(lua_, nullptr);
      case '{':
        return parse_and_push_object(depth + 1);
      case '[':
        return parse_and_push_array(depth + 1);
      default:
        raise_unexpected_token("value");
    }
  }

  // Raises a Lua error if `depth` exceeds the nesting limit, or if the Lua stack has no room for
  // `stack_slot_count` more values.
  void check_depth_and_stack(int depth, int stack_slot_count) {
    if (depth <= std::min(settings_.max_decode_depth, kMaxNestingDepth) &&
        lua_checkstack(lua_, stack_slot_count) != 0)
      return;
    raise_error(lua_, "Found too many nested data structures (%d) at character %d", depth,
                static_cast<int>(read_offset_));
  }

  void parse_and_push_object(int depth) {
    check_depth_and_stack(depth, 4);
    lua_newtable(lua_);
    read_next_token();
    if (token_type_ == '}') return;
    for (;; read_next_token()) {
      if (token_type_ != '"') raise_unexpected_token("object key string");
      read_next_token();
      if (token_type_ != ':') raise_unexpected_token("colon");
      read_next_token();
      parse_and_push_value(depth);
      metered_raw_set(lua_, -3);
      read_next_token();
      if (token_type_ == '}') return;
      if (token_type_ != ',') raise_unexpected_token("comma or object end");
    }
  }

  void parse_and_push_array(int depth) {
    check_depth_and_stack(depth, 3);
    lua_newtable(lua_);
    read_next_token();
    if (token_type_ == ']') return;
    for (int i = 1;; ++i, read_next_token()) {
      parse_and_push_value(depth);
      lua_rawseti(lua_, -2, i);
      read_next_token();
      if (token_type_ == ']') return;
      if (token_type_ != ',') raise_unexpected_token("comma or array end");
    }
  }

  // The bytes that end a run of plain characters in a JSON string.
  static constexpr std::string_view kPlainTextTerminators{"\"\\\0", 3};

  lua_State* lua_;
  const JsonSettings& settings_;
  std::string_view input_;
  std::size_t read_offset_ = 0;
  // The type, offset and error message of the most recently read token.
  char token_type_ = kEndToken;
  std::size_t token_offset_ = 0;
  const char* token_error_ = "";
};

inline int decode(lua_State* lua) {
  luaL_argcheck(lua, lua_gettop(lua) == 1, 1, "expected 1 argument");
  Decoder(lua, string_argument(lua, 1)).decode();
  return 1;
}

// ---- Settings -----------------------------------------------------------------------------------

// Each function below returns a cjson setting. If the script passes a value, the setting is changed
// first.

inline constexpr int kMaxInt = std::numeric_limits<int>::max();

// Pushes the value of `setting`. If the script passed an argument at `argument_index`, first
// assigns that argument to `setting`.
inline int update_and_push_setting(lua_State* lua, int argument_index, int& setting, int minimum,
                                   int maximum = kMaxInt) {
  if (!lua_isnoneornil(lua, argument_index)) {
    const std::int64_t number = integer_argument(lua, argument_index);
    if (number < minimum || number > maximum) {
      luaL_argerror(lua, argument_index,
                    ("expected integer between " + std::to_string(minimum) + " and " +
                     std::to_string(maximum))
                        .c_str());
    }
    setting = static_cast<int>(number);
  }
  lua_pushinteger(lua, setting);
  return 1;
}

inline int update_and_push_setting(lua_State* lua, int argument_index, bool& setting) {
  if (!lua_isnoneornil(lua, argument_index)) setting = lua_toboolean(lua, argument_index) != 0;
  lua_pushboolean(lua, setting ? 1 : 0);
  return 1;
}

// Gets or sets the cjson setting selected by kSettingMember. For an integer setting, kMinAndMax
// holds the minimum and, optionally, the maximum.
template <auto kSettingMember, int... kMinAndMax>
int get_or_set_setting(lua_State* lua) {
  return update_and_push_setting(lua, 1, Runtime::from_lua_state(lua).json_settings.*kSettingMember,
                                 kMinAndMax...);
}

inline int encode_sparse_array(lua_State* lua) {
  JsonSettings& settings = Runtime::from_lua_state(lua).json_settings;
  lua_settop(lua, 3);
  return update_and_push_setting(lua, 1, settings.encodes_sparse_array_as_object) +
         update_and_push_setting(lua, 2, settings.sparse_array_ratio, 0) +
         update_and_push_setting(lua, 3, settings.sparse_array_safe_length, 0);
}
// Implements cjson.encode_invalid_numbers(), the setting for how NaN and infinity are encoded.
inline int encode_invalid_numbers(lua_State* lua) {
  using InvalidNumberEncoding = JsonSettings::InvalidNumberEncoding;
  InvalidNumberEncoding& setting =
      Runtime::from_lua_state(lua).json_settings.invalid_number_encoding;
  if (lua_type(lua, 1) == LUA_TSTRING) {
    const std::string_view option = string_at(lua, 1);
    luaL_argcheck(lua, option == "null" || option == "on" || option == "off", 1, "invalid option");
    setting = option == "null" ? InvalidNumberEncoding::kNull
              : option == "on" ? InvalidNumberEncoding::kAllowed
                               : InvalidNumberEncoding::kRefused;
  } else if (!lua_isnoneornil(lua, 1)) {
    setting = lua_toboolean(lua, 1) != 0 ? InvalidNumberEncoding::kAllowed
                                         : InvalidNumberEncoding::kRefused;
  }
  if (setting == InvalidNumberEncoding::kNull) {
    lua_pushliteral(lua, "null");
  } else {
    lua_pushboolean(lua, setting == InvalidNumberEncoding::kAllowed ? 1 : 0);
  }
  return 1;
}

// Implements cjson.new(): pushes a new `cjson` table. All `cjson` tables share their settings.
inline int new_cjson_table(lua_State* lua) {
  namespace lib = json_library;
  charge_steps(lua, 200);
  lua_newtable(lua);
  add_functions_to_table(
      lua,
      {{"decode", &lib::decode},
       {"decode_invalid_numbers", &lib::get_or_set_setting<&JsonSettings::decodes_invalid_numbers>},
       {"decode_max_depth", &lib::get_or_set_setting<&JsonSettings::max_decode_depth, 1>},
       {"encode", &lib::encode},
       {"encode_invalid_numbers", &lib::encode_invalid_numbers},
       {"encode_keep_buffer", &lib::get_or_set_setting<&JsonSettings::keeps_encode_buffer>},
       {"encode_max_depth", &lib::get_or_set_setting<&JsonSettings::max_encode_depth, 1>},
       {"encode_number_precision",
        &lib::get_or_set_setting<&JsonSettings::significant_digits, 1, 14>},
       {"encode_sparse_array", &lib::encode_sparse_array},
       {"new", &lib::new_cjson_table}});
  lua_pushlightuserdata(lua, nullptr);
  lua_setfield(lua, -2, "null");
  lua_pushliteral(lua, "cjson");
  lua_setfield(lua, -2, "_NAME");
  lua_pushliteral(lua, "2.1.0");
  lua_setfield(lua, -2, "_VERSION");
  return 1;
}

}  // namespace json_library

inline void open_json_library(lua_State* lua) {
  json_library::new_cjson_table(lua);
  lua_setglobal(lua, "cjson");
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_JSON_LIBRARY_HPP
