// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/reply.hpp - converts RESP replies to Lua values, and back.
//
//   redis.call():  ":1\r\n" ──> 1      "+OK\r\n" ──> {ok = "OK"}      "$-1\r\n" ──> false
//   return value:  1 ──> ":1\r\n"      {1, 2, nil, 3} ──> [1, 2]      {err = "X y"} ──> "-X y\r\n"
//
// The conversions follow Redis 7.4 (see "Data type conversion" in the Redis scripting
// documentation). Scripts use RESP2 until they call redis.setresp(3).
//
// Threads: only the thread that runs the interpreter.
#ifndef SESHAT_ADD_ONS_SCRIPT_REPLY_HPP
#define SESHAT_ADD_ONS_SCRIPT_REPLY_HPP

#include <cstddef>
#include <cstdint>
#include <lua.hpp>
#include <string>
#include <string_view>

#include "seshat/add_ons/script/runtime.hpp"
#include "seshat/resp.hpp"

namespace seshat::script {

// Pushes an error as Redis represents it, {err = text}. `text` begins with an error code.
inline void push_error_table(lua_State* lua, std::string_view text) {
  lua_createtable(lua, 0, 1);
  push_string(lua, text);
  lua_setfield(lua, -2, "err");
}

namespace reply_detail {

// Converts the RESP reply of a command to Lua values.
class RespToLuaConverter {
 public:
  RespToLuaConverter(lua_State* lua, std::string_view reply)
      : lua_(lua),
        unread_input_(reply),
        is_resp3_(Runtime::from_lua_state(lua).command_reply_protocol == resp::Protocol::kResp3) {}

  // Parses the next RESP value, and pushes it onto the Lua stack.
  void push_next_value() {
    luaL_checkstack(lua_, 4, "the reply is nested too deep");
    charge_steps(lua_, 12);
    const char type = unread_input_.at(0);
    const std::string_view line_payload = take_line().substr(1);
    switch (type) {
      case ':':
        return lua_pushnumber(lua_, static_cast<double>(parse_integer_or_zero(line_payload)));
      case '+':
        return push_single_field_table("ok", line_payload);
      case '-':
        push_error_table(lua_, line_payload);
        lua_pushboolean(lua_, 1);
        return lua_setfield(lua_, -2, "ignore_error_stats_update");
      case '$':
        return parse_integer_or_zero(line_payload) < 0
                   ? push_null()
                   : push_string(lua_, take_bulk_string(line_payload));
      case '*':
      case '>':
        return parse_integer_or_zero(line_payload) < 0
                   ? push_null()
                   : push_array(parse_integer_or_zero(line_payload));
      case '_':
        return push_null();
      case '#':
        return lua_pushboolean(lua_, line_payload == "t" ? 1 : 0);
      case '%':
        return push_map_or_set("map", parse_integer_or_zero(line_payload), true);
      case '~':
        return push_map_or_set("set", parse_integer_or_zero(line_payload), false);
      case ',':
        push_string(lua_, line_payload);
        lua_pushnumber(lua_, lua_tonumber(lua_, -1));
        lua_remove(lua_, -2);
        return wrap_in_table("double");
      case '(':
        return push_single_field_table("big_number", line_payload);
      case '=':
        return push_verbatim_string(take_bulk_string(line_payload));
      default:
        return lua_pushnil(lua_);
    }
  }

 private:
  [[nodiscard]] static std::int64_t parse_integer_or_zero(std::string_view text) {
    return resp::parse_integer(text).value_or(0);
  }
  [[nodiscard]] std::string_view take_line() {
    const std::size_t end = unread_input_.find("\r\n");
    const std::string_view line = unread_input_.substr(0, end);
    unread_input_.remove_prefix(end + 2);
    return line;
  }
  // Consumes and returns the contents of a bulk or verbatim string. `length_field` comes from the
  // string's header.
  [[nodiscard]] std::string_view take_bulk_string(std::string_view length_field) {
    const std::string_view text =
        unread_input_.substr(0, static_cast<std::size_t>(parse_integer_or_zero(length_field)));
    unread_input_.remove_prefix(text.size() + 2);
    return text;
  }
  void push_null() { is_resp3_ ? lua_pushnil(lua_) : lua_pushboolean(lua_, 0); }
  // Replaces the value at the top of the Lua stack by the table {field_name = value}.
  void wrap_in_table(const char* field_name) {
    lua_createtable(lua_, 0, 1);
    lua_insert(lua_, -2);
    lua_setfield(lua_, -2, field_name);
  }
  // Pushes a new Lua table whose only field, `field_name`, holds `text`.
  void push_single_field_table(const char* field_name, std::string_view text) {
    push_string(lua_, text);
    wrap_in_table(field_name);
  }
  void push_array(std::int64_t count) {
    lua_createtable(lua_, static_cast<int>(count), 0);
    for (std::int64_t i = 1; i <= count; ++i) {
      push_next_value();
      lua_rawseti(lua_, -2, static_cast<int>(i));
    }
  }
  // Reads a map or a set, and pushes {field_name = table}. The members of a set become keys with
  // the value true.
  void push_map_or_set(const char* field_name, std::int64_t count, bool is_map) {
    lua_createtable(lua_, 0, static_cast<int>(count));
    for (std::int64_t i = 0; i < count; ++i) {
      push_next_value();
      if (is_map) {
        push_next_value();
      } else {
        lua_pushboolean(lua_, 1);
      }
      metered_raw_set(lua_, -3);
    }
    wrap_in_table(field_name);
  }
  void push_verbatim_string(std::string_view text) {
    constexpr std::size_t kFormatPrefixBytes = 3;
    push_single_field_table("format", text.substr(0, kFormatPrefixBytes));
    push_string(lua_, text.substr(kFormatPrefixBytes + 1));
    lua_setfield(lua_, -2, "string");
    wrap_in_table("verbatim_string");
  }

  lua_State* lua_;
  std::string_view unread_input_;
  bool is_resp3_;
};

// Converts the Lua value that a script returns to a RESP reply.
class LuaToRespConverter {
 public:
  LuaToRespConverter(lua_State* lua, resp::Writer& reply, std::size_t max_bytes)
      : lua_(lua), reply_(reply), reply_start_offset_(reply.size()), max_reply_bytes_(max_bytes) {}

  // Pops a value off the Lua stack and appends that value to the RESP reply.
  void pop_and_append_value(int depth) {
    if (depth > kMaxNestingDepth || lua_checkstack(lua_, 4) == 0) {
      reply_.error("ERR reached lua stack limit");
    } else {
      append_value(depth);
    }
    lua_pop(lua_, 1);
    const std::size_t reply_bytes = reply_.size() - reply_start_offset_;
    if (reply_bytes > max_reply_bytes_)
      stop_script(lua_, reply_bytes > Runtime::from_lua_state(lua_).arena.limit_bytes()
                            ? StopReason::kMemoryLimit
                            : StopReason::kReplyTooLarge);
    charge_steps(lua_, 12 + (reply_bytes - charged_bytes_) / kBytesCopiedPerStep);
    charged_bytes_ = reply_bytes;
  }

 private:
  // The nesting limit for a script's reply. It must not exceed resp::Limits::none().max_nesting.
  // Otherwise, the server could not parse the reply later.
  static constexpr int kMaxNestingDepth = 30;

  // Appends the Lua value at the top of the stack to the RESP reply.
  void append_value(int depth) {
    switch (lua_type(lua_, -1)) {
      case LUA_TSTRING:
        return reply_.bulk(string_at(lua_, -1));
      case LUA_TNUMBER:
        return reply_.integer(truncate_to_int64(lua_tonumber(lua_, -1)));
      case LUA_TBOOLEAN:
        return append_boolean(lua_toboolean(lua_, -1) != 0);
      case LUA_TTABLE:
        return append_table(depth);
      default:
        return reply_.null();
    }
  }

  void append_boolean(bool value) {
    if (Runtime::from_lua_state(lua_).command_reply_protocol == resp::Protocol::kResp3)
      return reply_.boolean(value);
    value ? reply_.integer(1) : reply_.null();
  }

  // Pushes the field `name` of the table at the top of the stack. Returns false and pushes nothing
  // if the field does not have `expected_type`.
  [[nodiscard]] bool try_push_field(const char* name, int expected_type) {
    lua_pushstring(lua_, name);
    charge_table_lookup(lua_, -2, -1);
    lua_rawget(lua_, -2);
    if (lua_type(lua_, -1) == expected_type) return true;
    lua_pop(lua_, 1);
    return false;
  }

  void append_table(int depth) {
    charge_steps(lua_, 80);  // cost of the field lookups below
    if (try_push_field("err", LUA_TSTRING)) {
      reply_.error(string_at(lua_, -1));
    } else if (try_push_field("ok", LUA_TSTRING)) {
      reply_.simple_string(string_at(lua_, -1));
    } else if (try_push_field("double", LUA_TNUMBER)) {
      reply_.double_number(lua_tonumber(lua_, -1));
    } else if (try_push_field("map", LUA_TTABLE)) {
      append_map_or_set(depth, true);
    } else if (try_push_field("set", LUA_TTABLE)) {
      append_map_or_set(depth, false);
    } else if (try_push_field("big_number", LUA_TSTRING)) {
      append_big_number();
    } else if (try_push_field("verbatim_string", LUA_TTABLE)) {
      append_verbatim_string();
    } else {
      return append_array(depth);
    }
    lua_pop(lua_, 1);
  }

  // Appends a big number. CR and LF become spaces, because they would end the reply early.
  void append_big_number() {
    std::string digits(string_at(lua_, -1));
    for (char& c : digits) c = c == '\r' || c == '\n' ? ' ' : c;
    reply_.big_number(digits);
  }

  // Appends a RESP3 verbatim string, from the Lua table's fields "format" and "string".
  void append_verbatim_string() {
    const bool has_string_field = try_push_field("string", LUA_TSTRING);
    if (!has_string_field) return reply_.null();
    const std::string_view text = string_at(lua_, -1);
    lua_pop(lua_, 1);  // `text` stays valid, because the table refers to the string
    if (!try_push_field("format", LUA_TSTRING)) return reply_.null();
    reply_.verbatim(string_at(lua_, -1), text);
    lua_pop(lua_, 1);
  }

  // Appends the table at the top of the stack as a map if `is_map` is true. Otherwise appends
  // only the keys, as a set.
  void append_map_or_set(int depth, bool is_map) {
    std::size_t element_count = 0;
    begin_table_traversal(lua_, -1);
    for (; next_table_entry(lua_, -2); ++element_count) {
      charge_steps(lua_, 1);
      lua_pop(lua_, 1);
    }
    is_map ? reply_.map(element_count) : reply_.set(element_count);
    begin_table_traversal(lua_, -1);
    while (next_table_entry(lua_, -2)) {
      lua_pushvalue(lua_, -2);
      pop_and_append_value(depth + 1);
      if (is_map) {
        pop_and_append_value(depth + 1);
      } else {
        lua_pop(lua_, 1);
      }
    }
  }

  // Appends the table at the top of the stack as an array, stopping at the first nil element.
  void append_array(int depth) {
    int element_count = 0;
    for (bool is_end = false; !is_end;) {
      charge_steps(lua_, 1);
      lua_rawgeti(lua_, -1, element_count + 1);
      is_end = lua_isnil(lua_, -1);
      element_count += is_end ? 0 : 1;
      lua_pop(lua_, 1);
    }
    charge_integer_key_lookups(lua_, -1, 1, element_count + 1, 2);
    reply_.array(static_cast<std::size_t>(element_count));
    for (int i = 1; i <= element_count; ++i) {
      lua_rawgeti(lua_, -1, i);
      pop_and_append_value(depth + 1);
    }
  }

  lua_State* lua_;
  resp::Writer& reply_;
  const std::size_t reply_start_offset_;
  const std::size_t max_reply_bytes_;
  // The bytes of the reply that were already charged to the script's work limit.
  std::size_t charged_bytes_ = 0;
};

}  // namespace reply_detail

// Converts a command's RESP reply to a Lua value, and pushes that value. `reply` must be
// well-formed, and in the RESP version that the script has selected.
inline void push_reply_as_lua_value(lua_State* lua, std::string_view reply) {
  reply_detail::RespToLuaConverter(lua, reply).push_next_value();
}

// Appends the value at the top of the Lua stack to `reply`, as RESP. Stops the script if the
// encoded value exceeds `max_bytes`.
inline void append_lua_value_to_reply(lua_State* lua, resp::Writer& reply, std::size_t max_bytes) {
  lua_pushvalue(lua, -1);
  reply_detail::LuaToRespConverter(lua, reply, max_bytes).pop_and_append_value(0);
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_REPLY_HPP
