// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/struct_library.hpp - the table `struct`, which packs binary data as in Redis.
//
//   struct.pack(">I2 s", 258, "ab")  ──>  01 02 61 62 00
//
//   b h i l     a signed integer of 1, 2, 4 or 8 bytes; a number after i sets another size
//   B H I L T   an unsigned integer of 1, 2, 4, 8 or 8 bytes; a number after I sets another size
//   f d         a floating-point number of 4 or 8 bytes
//   s           a zero-terminated string
//   cn          a string of n characters (for c0, see unpack_string())
//   x           a byte that is skipped
//   < >         selects little-endian or big-endian byte order
//   !n          sets the alignment to n
//
// Every machine uses the type sizes of 64-bit Linux. The default byte order is little endian.
//
// Threads: only the thread that runs the interpreter.
#ifndef SESHAT_ADD_ONS_SCRIPT_STRUCT_LIBRARY_HPP
#define SESHAT_ADD_ONS_SCRIPT_STRUCT_LIBRARY_HPP

#include <algorithm>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <lua.hpp>
#include <string>
#include <string_view>

#include "seshat/add_ons/script/runtime.hpp"
#include "seshat/base/bytes.hpp"

namespace seshat::script {

namespace struct_library {

inline constexpr std::string_view kIntegerFormatCodes = "bBhHlLTiI";

// A parser for the format strings of the `struct` library.
class FormatParser {
 public:
  FormatParser(lua_State* lua, std::string_view format_string)
      : lua_(lua), unread_format_(format_string.substr(0, format_string.find('\0'))) {
    charge_scan(lua, unread_format_.size());
  }

  // Reads the next format code, such as 'i'. `data_offset` is the current offset in the packed
  // data, and determines the padding. Returns false at the end of the format string.
  [[nodiscard]] bool read_next_format_code(std::size_t data_offset) {
    if (unread_format_.empty()) return false;
    format_code_ = unread_format_[0];
    unread_format_.remove_prefix(1);
    value_size_bytes_ = read_value_size_bytes();
    padding_bytes_ = 0;
    if (value_size_bytes_ != 0 && format_code_ != 'c') {
      const std::size_t alignment = std::min(value_size_bytes_, max_alignment_bytes_);
      padding_bytes_ = (alignment - (data_offset & (alignment - 1))) & (alignment - 1);
    }
    charge_steps(lua_, 12 + value_size_bytes_ / kBytesCopiedPerStep);
    return true;
  }
  [[nodiscard]] char format_code() const { return format_code_; }
  [[nodiscard]] std::size_t value_size_bytes() const { return value_size_bytes_; }
  [[nodiscard]] std::size_t padding_bytes() const { return padding_bytes_; }
  [[nodiscard]] bool is_little_endian() const { return is_little_endian_; }
  [[nodiscard]] bool is_integer_format_code() const {
    return kIntegerFormatCodes.find(format_code_) != kIntegerFormatCodes.npos;
  }

  // Applies the format code '<', '>' or '!'. Raises a Lua error for any other code except a space.
  void set_byte_order_or_alignment() {
    if (format_code_ == '<' || format_code_ == '>') {
      is_little_endian_ = format_code_ == '<';
    } else if (format_code_ == '!') {
      max_alignment_bytes_ = read_size_suffix(8);
      if (!std::has_single_bit(max_alignment_bytes_)) {
        raise_error(lua_, "alignment %d is not a power of 2",
                    static_cast<int>(max_alignment_bytes_));
      }
    } else if (format_code_ != ' ') {
      luaL_argerror(lua_, 1, lua_pushfstring(lua_, "invalid format option '%c'", format_code_));
    }
  }

 private:
  // Consumes a decimal number from the format string. Returns `default_value` if no digit follows.
  [[nodiscard]] std::size_t read_size_suffix(std::size_t default_value) {
    const auto is_next_char_digit = [&] {
      return !unread_format_.empty() && unread_format_[0] >= '0' && unread_format_[0] <= '9';
    };
    if (!is_next_char_digit()) return default_value;
    std::size_t number = 0;
    for (; is_next_char_digit(); unread_format_.remove_prefix(1)) {
      number = 10 * number + static_cast<std::size_t>(unread_format_[0] - '0');
      if (number > std::numeric_limits<int>::max()) raise_error(lua_, "integral size overflow");
    }
    return number;
  }
  // Returns the size in bytes of the value for the current format code. For 'c', 'i' and 'I', the
  // size is read from the format string.
  [[nodiscard]] std::size_t read_value_size_bytes() {
    constexpr std::size_t kMaxIntegerBytes = 32;
    const auto is_format_code_one_of = [&](std::string_view format_codes) {
      return format_codes.find(format_code_) != format_codes.npos;
    };
    if (is_format_code_one_of("bBx")) return 1;
    if (is_format_code_one_of("hH")) return 2;
    if (format_code_ == 'f') return 4;
    if (is_format_code_one_of("lLTd")) return 8;
    if (format_code_ == 'c') return read_size_suffix(1);
    if (!is_format_code_one_of("iI")) return 0;
    const std::size_t size_bytes = read_size_suffix(4);
    if (size_bytes <= kMaxIntegerBytes) return size_bytes;
    raise_error(lua_, "integral size %d is larger than limit of %d", static_cast<int>(size_bytes),
                static_cast<int>(kMaxIntegerBytes));
  }

  lua_State* lua_;
  std::string_view unread_format_;
  // The current character of the format string, such as 'i' or '<'.
  char format_code_ = '\0';
  // The size in bytes of the value that `format_code_` describes.
  std::size_t value_size_bytes_ = 0;
  std::size_t padding_bytes_ = 0;
  bool is_little_endian_ = true;
  std::size_t max_alignment_bytes_ = 1;
};

// ---- Bytes --------------------------------------------------------------------------------------

inline void append_integer(StringBuilder& out, std::uint64_t number, std::size_t size_bytes,
                           bool is_little_endian) {
  std::string bytes(size_bytes, '\0');
  std::copy_n(to_little_endian(number).begin(), std::min<std::size_t>(size_bytes, 8),
              bytes.begin());
  if (!is_little_endian) std::reverse(bytes.begin(), bytes.end());
  out.append(bytes);
}

[[nodiscard]] inline std::uint64_t read_integer(std::string_view bytes, bool is_little_endian) {
  return is_little_endian ? read_little_endian(bytes) : read_big_endian(bytes);
}

// Converts an integer of `size_bytes` to a Lua number, with sign extension if `is_signed`.
[[nodiscard]] inline double integer_to_lua_number(std::uint64_t number, std::size_t size_bytes,
                                                  bool is_signed) {
  if (!is_signed) return static_cast<double>(number);
  const int unused_bit_count = static_cast<int>(size_bytes < 8 ? 64 - 8 * size_bytes : 0);
  if (size_bytes == 0) return 0;
  return static_cast<double>(static_cast<std::int64_t>(number << unused_bit_count) >>
                             unused_bit_count);
}

// ---- Functions ----------------------------------------------------------------------------------

// Appends the string argument at `argument_index` to the output of struct.pack().
inline void pack_string(lua_State* lua, const FormatParser& format_parser, int argument_index,
                        StringBuilder& out) {
  const std::string_view text = string_argument(lua, argument_index);
  const std::size_t size =
      format_parser.value_size_bytes() == 0 ? text.size() : format_parser.value_size_bytes();
  luaL_argcheck(lua, text.size() >= size, argument_index + 1, "string too short");
  out.append(text.substr(0, size));
  if (format_parser.format_code() == 's') out.append('\0');
}

inline int pack(lua_State* lua) {
  FormatParser format_parser(lua, string_argument(lua, 1));
  StringBuilder out(lua);
  int argument_index = 1;
  while (format_parser.read_next_format_code(out.bytes().size())) {
    out.append(format_parser.padding_bytes(), '\0');
    const bool is_little_endian = format_parser.is_little_endian();
    if (format_parser.is_integer_format_code()) {
      append_integer(out, truncate_to_uint64(luaL_checknumber(lua, ++argument_index)),
                     format_parser.value_size_bytes(), is_little_endian);
    } else if (format_parser.format_code() == 'x') {
      out.append('\0');
    } else if (format_parser.format_code() == 'f') {
      const auto float_value =
          static_cast<float>(with_canonical_nan(luaL_checknumber(lua, ++argument_index)));
      append_integer(out, std::bit_cast<std::uint32_t>(float_value), sizeof(float),
                     is_little_endian);
    } else if (format_parser.format_code() == 'd') {
      append_integer(
          out,
          std::bit_cast<std::uint64_t>(with_canonical_nan(luaL_checknumber(lua, ++argument_index))),
          sizeof(double), is_little_endian);
    } else if (format_parser.format_code() == 'c' || format_parser.format_code() == 's') {
      pack_string(lua, format_parser, ++argument_index, out);
    } else {
      format_parser.set_byte_order_or_alignment();
    }
  }
  return out.push_result();
}

// Unpacks and pushes a string for the format code "s" or "c". Returns the number of bytes consumed.
// For "c0", the previously unpacked value is popped and used as the length.
inline std::size_t unpack_string(lua_State* lua, const FormatParser& format_parser,
                                 std::string_view unread_data, int& result_count) {
  std::size_t size = format_parser.value_size_bytes();
  if (format_parser.format_code() == 's') {
    size = unread_data.find('\0');
    if (size == unread_data.npos) {
      charge_scan(lua, unread_data.size());
      raise_error(lua, "unfinished string in data");
    }
    push_string(lua, unread_data.substr(0, size));
    ++result_count;
    return size + 1;
  }
  if (size == 0) {
    if (result_count == 0 || lua_isnumber(lua, -1) == 0)
      raise_error(lua, "format 'c0' needs a previous size");
    size = static_cast<std::size_t>(truncate_to_int64(lua_tonumber(lua, -1)));
    lua_pop(lua, 1);
    --result_count;
    luaL_argcheck(lua, size <= unread_data.size(), 2, "data string too short");
  }
  push_string(lua, unread_data.substr(0, size));
  ++result_count;
  return size;
}

inline int unpack(lua_State* lua) {
  FormatParser format_parser(lua, string_argument(lua, 1));
  const std::string_view packed_bytes = string_argument(lua, 2);
  const std::int64_t start_position = integer_argument(lua, 3, 1);
  luaL_argcheck(lua, start_position > 0, 3, "offset must be 1 or greater");
  std::size_t data_offset = static_cast<std::size_t>(start_position - 1);
  int result_count = 0;
  while (format_parser.read_next_format_code(data_offset)) {
    data_offset += format_parser.padding_bytes();
    std::size_t size = format_parser.value_size_bytes();
    luaL_argcheck(lua, size <= packed_bytes.size() && data_offset <= packed_bytes.size() - size, 2,
                  "data string too short");
    luaL_checkstack(lua, 2, "too many results");
    const std::string_view unread_data = packed_bytes.substr(data_offset);
    const std::uint64_t value_bits =
        format_parser.format_code() == 'c'
            ? 0
            : read_integer(unread_data.substr(0, size), format_parser.is_little_endian());
    if (format_parser.is_integer_format_code()) {
      const bool is_signed = format_parser.format_code() >= 'a';
      lua_pushnumber(lua, integer_to_lua_number(value_bits, size, is_signed));
      ++result_count;
    } else if (format_parser.format_code() == 'f') {
      lua_pushnumber(lua, std::bit_cast<float>(static_cast<std::uint32_t>(value_bits)));
      ++result_count;
    } else if (format_parser.format_code() == 'd') {
      lua_pushnumber(lua, std::bit_cast<double>(value_bits));
      ++result_count;
    } else if (format_parser.format_code() == 'c' || format_parser.format_code() == 's') {
      size = unpack_string(lua, format_parser, unread_data, result_count);
    } else if (format_parser.format_code() != 'x') {
      format_parser.set_byte_order_or_alignment();
    }
    data_offset += size;
  }
  lua_pushnumber(lua, static_cast<double>(data_offset + 1));
  return result_count + 1;
}

inline int size(lua_State* lua) {
  FormatParser format_parser(lua, string_argument(lua, 1));
  std::size_t data_offset = 0;
  while (format_parser.read_next_format_code(data_offset)) {
    data_offset += format_parser.padding_bytes();
    const char format_code = format_parser.format_code();
    if (format_code == 's') luaL_argerror(lua, 1, "option 's' has no fixed size");
    if (format_code == 'c' && format_parser.value_size_bytes() == 0) {
      luaL_argerror(lua, 1, "option 'c0' has no fixed size");
    }
    if (format_parser.value_size_bytes() == 0 && !format_parser.is_integer_format_code())
      format_parser.set_byte_order_or_alignment();
    data_offset += format_parser.value_size_bytes();
  }
  lua_pushnumber(lua, static_cast<double>(data_offset));
  return 1;
}

}  // namespace struct_library

inline void open_struct_library(lua_State* lua) {
  namespace lib = struct_library;
  lua_newtable(lua);
  add_functions_to_table(lua,
                         {{"pack", &lib::pack}, {"size", &lib::size}, {"unpack", &lib::unpack}});
  lua_setglobal(lua, "struct");
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_STRUCT_LIBRARY_HPP
