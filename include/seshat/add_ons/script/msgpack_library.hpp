// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/msgpack_library.hpp - the table `cmsgpack` (MessagePack), as in Redis.
//
// A table with the keys 1 to n becomes an array; other tables become maps. Functions become nil.
//
// Threads: only the thread that runs the interpreter.
#ifndef SESHAT_ADD_ONS_SCRIPT_MSGPACK_LIBRARY_HPP
#define SESHAT_ADD_ONS_SCRIPT_MSGPACK_LIBRARY_HPP

#include <bit>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <lua.hpp>
#include <string_view>

#include "seshat/add_ons/script/runtime.hpp"
#include "seshat/base/bytes.hpp"

namespace seshat::script {

namespace msgpack_library {

// ---- Writing ------------------------------------------------------------------------------------

inline constexpr int kMaxPackNestingDepth = 16;  // tables that are nested deeper are packed as nil

// Appends `type_byte`, followed by `number` as a big-endian integer of `size_bytes`.
inline void append_type_and_number(StringBuilder& out, std::uint8_t type_byte, std::uint64_t number,
                                   std::size_t size_bytes) {
  out.append(static_cast<char>(type_byte));
  out.append({to_big_endian(number).data() + 8 - size_bytes, size_bytes});
}

inline void append_integer(StringBuilder& out, std::int64_t number) {
  const auto bits = static_cast<std::uint64_t>(number);
  if (number >= 0) {
    if (number <= 0x7f) return append_type_and_number(out, static_cast<std::uint8_t>(number), 0, 0);
    if (number <= 0xff) return append_type_and_number(out, 0xcc, bits, 1);
    if (number <= 0xffff) return append_type_and_number(out, 0xcd, bits, 2);
    return number <= 0xffffffff ? append_type_and_number(out, 0xce, bits, 4)
                                : append_type_and_number(out, 0xcf, bits, 8);
  }
  if (number >= -32) return append_type_and_number(out, static_cast<std::uint8_t>(number), 0, 0);
  if (number >= -0x80) return append_type_and_number(out, 0xd0, bits, 1);
  if (number >= -0x8000) return append_type_and_number(out, 0xd1, bits, 2);
  return number >= -0x80000000LL ? append_type_and_number(out, 0xd2, bits, 4)
                                 : append_type_and_number(out, 0xd3, bits, 8);
}

inline void append_number(StringBuilder& out, double number) {
  const std::int64_t integer = truncate_to_int64(number);
  const bool is_out_of_range = integer == std::numeric_limits<std::int64_t>::min();
  if (static_cast<double>(integer) == number && !is_out_of_range)
    return append_integer(out, integer);
  const auto as_float = static_cast<float>(number);
  if (static_cast<double>(as_float) == number) {
    return append_type_and_number(out, 0xca, std::bit_cast<std::uint32_t>(as_float), 4);
  }
  append_type_and_number(
      out, 0xcb, std::bit_cast<std::uint64_t>(std::isnan(number) ? std::nan("") : number), 8);
}

inline void append_string(StringBuilder& out, std::string_view text) {
  const std::size_t size = text.size();
  if (size < 32) {
    append_type_and_number(out, static_cast<std::uint8_t>(0xa0 | size), 0, 0);
  } else if (size <= 0xff) {
    append_type_and_number(out, 0xd9, size, 1);
  } else {
    size <= 0xffff ? append_type_and_number(out, 0xda, size, 2)
                   : append_type_and_number(out, 0xdb, size, 4);
  }
  out.append(text);
}

// Appends the header of an array or a map. `short_form_type_byte` is used for up to 15 elements,
// and `long_form_type_byte` for up to 65535.
inline void append_container_header(StringBuilder& out, std::size_t count,
                                    std::uint8_t short_form_type_byte,
                                    std::uint8_t long_form_type_byte) {
  if (count <= 15)
    return append_type_and_number(out, static_cast<std::uint8_t>(short_form_type_byte | count), 0,
                                  0);
  if (count <= 0xffff) return append_type_and_number(out, long_form_type_byte, count, 2);
  append_type_and_number(out, static_cast<std::uint8_t>(long_form_type_byte + 1), count, 4);
}

// The number of keys in a Lua table, and whether the table is an array.
struct TableShape {
  std::size_t key_count = 0;
  bool is_array = true;
};

// Counts the keys of the table at the top of the Lua stack, and checks whether the table is an
// array.
[[nodiscard]] inline TableShape measure_table_shape(lua_State* lua) {
  TableShape shape;
  double max_index = 0;
  begin_table_traversal(lua, -1);
  while (next_table_entry(lua, -2)) {
    charge_steps(lua, 1);
    lua_pop(lua, 1);
    const double index = lua_type(lua, -1) == LUA_TNUMBER ? lua_tonumber(lua, -1) : 0;
    shape.is_array = shape.is_array && index > 0 && std::floor(index) == index;
    max_index = std::max(max_index, index);
    ++shape.key_count;
  }
  shape.is_array = shape.is_array && max_index == static_cast<double>(shape.key_count);
  return shape;
}

// Pops a value off the Lua stack and appends that value to `out` as MessagePack.
inline void pop_and_append_value(lua_State* lua, StringBuilder& out, int depth);

inline void append_table(lua_State* lua, StringBuilder& out, int depth) {
  luaL_checkstack(lua, 4, "in function cmsgpack.pack");
  const TableShape shape = measure_table_shape(lua);
  if (shape.is_array) {
    append_container_header(out, shape.key_count, 0x90, 0xdc);
    for (std::size_t i = 1; i <= shape.key_count; ++i) {
      lua_rawgeti(lua, -1, static_cast<int>(i));
      pop_and_append_value(lua, out, depth + 1);
    }
    return;
  }
  append_container_header(out, shape.key_count, 0x80, 0xde);
  begin_table_traversal(lua, -1);
  while (next_table_entry(lua, -2)) {
    lua_pushvalue(lua, -2);
    pop_and_append_value(lua, out, depth + 1);
    pop_and_append_value(lua, out, depth + 1);
  }
}

inline void pop_and_append_value(lua_State* lua, StringBuilder& out, int depth) {
  charge_steps(lua, 10);
  const int type = lua_type(lua, -1);
  if (type == LUA_TSTRING) {
    append_string(out, string_at(lua, -1));
  } else if (type == LUA_TNUMBER) {
    append_number(out, lua_tonumber(lua, -1));
  } else if (type == LUA_TBOOLEAN) {
    append_type_and_number(out, lua_toboolean(lua, -1) != 0 ? 0xc3 : 0xc2, 0, 0);
  } else if (type == LUA_TTABLE && depth < kMaxPackNestingDepth) {
    append_table(lua, out, depth);
  } else {
    append_type_and_number(out, 0xc0, 0, 0);
  }
  lua_pop(lua, 1);
}

inline int pack(lua_State* lua) {
  const int argument_count = lua_gettop(lua);
  if (argument_count == 0) return luaL_argerror(lua, 0, "MessagePack pack needs input.");
  luaL_checkstack(lua, 1, "Too many arguments for MessagePack pack.");
  StringBuilder out(lua);
  for (int i = 1; i <= argument_count; ++i) {
    lua_pushvalue(lua, i);
    pop_and_append_value(lua, out, 0);
  }
  return out.push_result();
}

// ---- Reading ------------------------------------------------------------------------------------

// Decodes MessagePack and pushes the values onto the Lua stack.
class Decoder {
 public:
  Decoder(lua_State* lua, std::string_view input) : lua_(lua), unread_input_(input) {}
  [[nodiscard]] std::size_t bytes_left() const { return unread_input_.size(); }

  // Decodes the next MessagePack value, and pushes it onto the Lua stack.
  void read_next_value() {
    constexpr int kMaxUnpackNestingDepth = 2000;  // the recursion must fit on the stack of a thread
    if (++nesting_depth_ > kMaxUnpackNestingDepth)
      raise_error(lua_, "stack overflow (in function cmsgpack.unpack)");
    luaL_checkstack(lua_, 3, "in function cmsgpack.unpack");
    read_type_and_value();
    --nesting_depth_;
  }

 private:
  void read_type_and_value() {
    charge_steps(lua_, 10);
    const auto type_byte = static_cast<std::uint8_t>(take_bytes(1)[0]);
    if (type_byte <= 0x7f || type_byte >= 0xe0)
      return lua_pushnumber(lua_, static_cast<std::int8_t>(type_byte));
    if (type_byte <= 0x8f) return read_map(type_byte & 0xf);
    if (type_byte <= 0x9f) return read_array(type_byte & 0xf);
    if (type_byte <= 0xbf) return push_string(lua_, take_bytes(type_byte & 0x1f));
    if (type_byte >= 0xcc && type_byte <= 0xcf) {
      return lua_pushnumber(
          lua_, static_cast<double>(take_unsigned_integer(std::size_t{1} << (type_byte - 0xcc))));
    }
    if (type_byte >= 0xd0 && type_byte <= 0xd3)
      return read_signed_integer(std::size_t{1} << (type_byte - 0xd0));
    read_other_value(type_byte);
  }
  // Consumes and returns the next `size` bytes. Raises a Lua error if the input is too short.
  [[nodiscard]] std::string_view take_bytes(std::size_t size) {
    if (size > unread_input_.size()) raise_error(lua_, "Missing bytes in input.");
    const std::string_view bytes = unread_input_.substr(0, size);
    unread_input_.remove_prefix(size);
    return bytes;
  }
  // Reads a big-endian unsigned integer of `size_bytes`.
  [[nodiscard]] std::uint64_t take_unsigned_integer(std::size_t size_bytes) {
    return read_big_endian(take_bytes(size_bytes));
  }
  void read_signed_integer(std::size_t size_bytes) {
    const int unused_bit_count = static_cast<int>(64 - 8 * size_bytes);
    const auto value =
        static_cast<std::int64_t>(take_unsigned_integer(size_bytes) << unused_bit_count) >>
        unused_bit_count;
    lua_pushnumber(lua_, static_cast<double>(value));
  }
  // Decodes the types that read_type_and_value() does not handle itself, such as nil, booleans and
  // floats.
  void read_other_value(std::uint8_t type_byte) {
    switch (type_byte) {
      case 0xc0:
        return lua_pushnil(lua_);
      case 0xc2:
      case 0xc3:
        return lua_pushboolean(lua_, type_byte == 0xc3 ? 1 : 0);
      case 0xca:
        return lua_pushnumber(
            lua_, std::bit_cast<float>(static_cast<std::uint32_t>(take_unsigned_integer(4))));
      case 0xcb:
        return lua_pushnumber(lua_, std::bit_cast<double>(take_unsigned_integer(8)));
      case 0xd9:
      case 0xda:
      case 0xdb:
        return push_string(lua_,
                           take_bytes(take_unsigned_integer(std::size_t{1} << (type_byte - 0xd9))));
      case 0xdc:
      case 0xdd:
        return read_array(take_unsigned_integer(type_byte == 0xdc ? 2 : 4));
      case 0xde:
      case 0xdf:
        return read_map(take_unsigned_integer(type_byte == 0xde ? 2 : 4));
      default:
        raise_error(lua_, "Bad data format in input.");
    }
  }
  // Reads and pushes an array. `count` is untrusted, so the table is not preallocated.
  void read_array(std::uint64_t count) {
    lua_newtable(lua_);
    for (std::uint64_t i = 1; i <= count; ++i) {
      read_next_value();
      lua_rawseti(lua_, -2, static_cast<int>(i));
    }
  }
  void read_map(std::uint64_t count) {
    lua_newtable(lua_);
    for (std::uint64_t i = 0; i < count; ++i) {
      read_next_value();
      read_next_value();
      metered_raw_set(lua_, -3);
    }
  }

  lua_State* lua_;
  std::string_view unread_input_;
  int nesting_depth_ = 0;
};

inline constexpr std::int64_t kUnlimitedValueCount = std::numeric_limits<std::int64_t>::max();

// Decodes up to `max_value_count` MessagePack values from the first Lua argument, starting at byte
// `offset`. Pushes the decoded values.
inline int unpack_values(lua_State* lua, std::int64_t max_value_count, std::int64_t offset) {
  const std::string_view packed_bytes = string_argument(lua, 1);
  if (offset < 0 || max_value_count < 0) {
    raise_error(lua, "Invalid request to unpack with offset of %d and limit of %d.",
                static_cast<int>(offset), static_cast<int>(packed_bytes.size()));
  }
  if (offset > static_cast<std::int64_t>(packed_bytes.size())) {
    raise_error(lua, "Start offset %d greater than input length %d.", static_cast<int>(offset),
                static_cast<int>(packed_bytes.size()));
  }
  lua_settop(lua, 1);
  Decoder decoder(lua, packed_bytes.substr(static_cast<std::size_t>(offset)));
  int value_count = 0;
  for (; decoder.bytes_left() > 0 && value_count < max_value_count; ++value_count)
    decoder.read_next_value();
  if (max_value_count == kUnlimitedValueCount) return value_count;
  const std::size_t next_offset = packed_bytes.size() - decoder.bytes_left();
  lua_pushnumber(lua, decoder.bytes_left() == 0 ? -1 : static_cast<double>(next_offset));
  lua_insert(lua, 2);
  return value_count + 1;
}

inline int unpack(lua_State* lua) { return unpack_values(lua, kUnlimitedValueCount, 0); }
inline int unpack_one(lua_State* lua) { return unpack_values(lua, 1, integer_argument(lua, 2, 0)); }
// Implements cmsgpack.unpack_limit(data, limit [, offset]), which decodes at most `limit` values.
inline int unpack_limit(lua_State* lua) {
  return unpack_values(lua, integer_argument(lua, 2), integer_argument(lua, 3, 0));
}

}  // namespace msgpack_library

inline void open_msgpack_library(lua_State* lua) {
  namespace lib = msgpack_library;
  lua_newtable(lua);
  add_functions_to_table(lua, {{"pack", &lib::pack},
                               {"unpack", &lib::unpack},
                               {"unpack_limit", &lib::unpack_limit},
                               {"unpack_one", &lib::unpack_one}});
  lua_pushliteral(lua, "cmsgpack");
  lua_setfield(lua, -2, "_NAME");
  lua_pushliteral(lua, "lua-cmsgpack 0.4.0");
  lua_setfield(lua, -2, "_VERSION");
  lua_setglobal(lua, "cmsgpack");
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_MSGPACK_LIBRARY_HPP
