// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/redis_library.hpp - the Lua table `redis`, through which scripts run commands,
// build replies, write to the log and register functions.
//
// If a command fails, redis.call() raises the error, whereas redis.pcall() returns it. An error is
// a table with the field `err`.
//
// While a function library is being loaded (FUNCTION LOAD), its code can call
// redis.register_function() but cannot run commands.
//
// Threads: only the thread that runs the interpreter.
#ifndef SESHAT_ADD_ONS_SCRIPT_REDIS_LIBRARY_HPP
#define SESHAT_ADD_ONS_SCRIPT_REDIS_LIBRARY_HPP

#include <algorithm>
#include <array>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <cstdlib>
#include <lua.hpp>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/script/reply.hpp"
#include "seshat/add_ons/script/runtime.hpp"
#include "seshat/base/crypto.hpp"
#include "seshat/base/glob.hpp"
#include "seshat/kv/library_function.hpp"
#include "seshat/resp.hpp"

namespace seshat::script {

// The Redis version that scripts see.
inline constexpr const char* kRedisVersion = "7.4.7";
inline constexpr int kRedisVersionNumber = 0x00070407;

// The Lua registry index of the table that holds the loaded library's functions by name.
inline constexpr int kFunctionTableRegistryIndex = 2;

namespace redis_library {

[[noreturn]] inline void raise_redis_error(lua_State* lua, std::string_view message) {
  push_error_table(lua, "ERR " + std::string(message));
  (void)lua_error(lua);
  std::abort();
}

// ---- Commands -----------------------------------------------------------------------------------

// The arguments of a command, as strings. Numbers are formatted without loss of precision.
struct CommandArguments {
  // The cost of formatting one number, in steps (simple Lua instructions).
  static constexpr std::uint64_t kStepsPerFormattedNumber = 60;

  std::vector<std::string_view> strings;
  std::vector<std::string> formatted_numbers;  // storage for the formatted numbers in `strings`
  std::size_t total_bytes = 0;

  // Reads the arguments from the Lua stack. Returns an error message, or null on success.
  [[nodiscard]] const char* read_from_stack(lua_State* lua) {
    const int argument_count = lua_gettop(lua);
    if (argument_count == 0)
      return "ERR Please specify at least one argument for this redis lib call";
    strings.reserve(static_cast<std::size_t>(argument_count));
    for (int i = 1; i <= argument_count; ++i) {
      if (lua_type(lua, i) == LUA_TNUMBER) {
        // Reserve the space first, so that the views in `strings` stay valid.
        formatted_numbers.reserve(static_cast<std::size_t>(argument_count));
        charge_steps(lua, kStepsPerFormattedNumber);
        const double number = lua_tonumber(lua, i) + 0.0;  // -0 becomes 0
        strings.push_back(formatted_numbers.emplace_back(
            std::isnan(number) ? "-nan" : resp::number_text(number)));
      } else if (lua_type(lua, i) == LUA_TSTRING) {
        strings.push_back(string_at(lua, i));
      } else {
        return "ERR Lua redis lib command arguments must be strings or integers";
      }
      total_bytes += strings.back().size();
    }
    return nullptr;
  }
};

// Reads a command from the Lua stack, runs the command and pushes the reply. Returns whether the
// reply is an error.
inline bool run_command_and_push_reply(lua_State* lua) {
  constexpr std::uint64_t kStepsPerCommand = 200;  // about a microsecond
  if (Runtime::from_lua_state(lua).host == nullptr) {
    raise_error(lua, "commands can't be called while a library is loaded");
  }
  CommandArguments arguments;
  if (const char* const error_message = arguments.read_from_stack(lua)) {
    push_error_table(lua, error_message);
    return true;
  }
  charge_steps(lua, kStepsPerCommand + arguments.total_bytes / kCharsScannedPerStep);
  Runtime& runtime = Runtime::from_lua_state(lua);
  charge_steps(lua, runtime.host->extra_steps_for_command(arguments.strings));
  // Check the total size of the arguments against the memory limit. A script may pass one large
  // string many times, and the command would copy it each time.
  if (arguments.total_bytes > runtime.arena.limit_bytes())
    stop_script(lua, StopReason::kMemoryLimit);
  std::string reply;
  if (!runtime.sync_step_budget()) stop_script(lua, StopReason::kStepLimit);
  if (!runtime.host->run_command(arguments.strings, runtime.command_reply_protocol, reply)) {
    stop_script(lua, StopReason::kAbortedByHost);
  }
  if (!runtime.sync_step_budget()) stop_script(lua, StopReason::kStepLimit);
  charge_steps(lua, reply.size() / kBytesCopiedPerStep);
  lua_settop(lua, 0);  // pop the arguments to make room for the reply
  push_reply_as_lua_value(lua, reply);
  return reply.starts_with('-');
}

// Implements redis.call().
inline int call(lua_State* lua) {
  if (run_command_and_push_reply(lua)) return lua_error(lua);
  return 1;
}

// Implements redis.pcall(), which returns a command's error instead of raising it.
inline int protected_call(lua_State* lua) {
  (void)run_command_and_push_reply(lua);
  return 1;
}

// Implements redis.acl_check_cmd(), which tells whether the user may run a command.
inline int acl_check_cmd(lua_State* lua) {
  constexpr std::uint64_t kStepsPerAclCheck = 200;
  const ScriptHost* const host = Runtime::from_lua_state(lua).host;
  if (host == nullptr) raise_error(lua, "commands can't be checked while a library is loaded");
  CommandArguments arguments;
  if (const char* const error_message = arguments.read_from_stack(lua)) {
    push_error_table(lua, error_message);
    return lua_error(lua);
  }
  charge_steps(lua, kStepsPerAclCheck + 16 * arguments.strings.size() + arguments.total_bytes);
  const std::optional<bool> is_allowed = host->is_command_allowed(arguments.strings);
  if (!Runtime::from_lua_state(lua).sync_step_budget()) stop_script(lua, StopReason::kStepLimit);
  if (!is_allowed) raise_redis_error(lua, "Invalid command passed to redis.acl_check_cmd()");
  lua_pushboolean(lua, *is_allowed ? 1 : 0);
  return 1;
}

// ---- Replies ------------------------------------------------------------------------------------

// Calls push(text) if the only argument is a string. Otherwise pushes an error.
template <class Push>
int reply_from_string_argument(lua_State* lua, Push push) {
  const bool has_one_string_argument = lua_gettop(lua) == 1 && lua_type(lua, 1) == LUA_TSTRING;
  has_one_string_argument ? push(string_at(lua, 1))
                          : push_error_table(lua, "ERR wrong number or type of arguments");
  return 1;
}

inline int error_reply(lua_State* lua) {
  return reply_from_string_argument(lua, [&](std::string_view text) {
    if (text.starts_with('-')) text.remove_prefix(1);
    // A message of a single word has no error code, so prefix it with "ERR".
    const bool has_error_code = text.find(' ') != text.npos;
    push_error_table(lua, has_error_code ? std::string(text) : "ERR " + std::string(text));
  });
}

inline int status_reply(lua_State* lua) {
  return reply_from_string_argument(lua, [&](std::string_view) {
    lua_createtable(lua, 0, 1);
    lua_pushvalue(lua, 1);
    lua_setfield(lua, -2, "ok");
  });
}

inline int set_resp_version(lua_State* lua) {
  if (lua_gettop(lua) != 1) raise_redis_error(lua, "redis.setresp() requires one argument.");
  const std::int64_t version = integer_argument(lua, 1);
  if (version != 2 && version != 3) {
    raise_redis_error(lua, "RESP version must be 2 or 3.");
  }
  Runtime::from_lua_state(lua).command_reply_protocol =
      version == 3 ? resp::Protocol::kResp3 : resp::Protocol::kResp2;
  return 0;
}

// ---- Others -------------------------------------------------------------------------------------

inline int sha1hex(lua_State* lua) {
  if (lua_gettop(lua) != 1) raise_redis_error(lua, "wrong number of arguments");
  const std::string_view text = string_argument(lua, 1);
  charge_steps(lua, 200 + 2 * text.size());
  push_string(lua, sha1_hex(text));
  return 1;
}

// Implements redis.log().
inline int log(lua_State* lua) {
  constexpr std::size_t kMaxMessageBytes = 1024;
  const int argument_count = lua_gettop(lua);
  if (argument_count < 2) raise_redis_error(lua, "redis.log() requires two arguments or more.");
  if (lua_isnumber(lua, 1) == 0) {
    raise_redis_error(lua, "First argument must be a number (log level).");
  }
  const std::int64_t level = integer_argument(lua, 1);
  if (level < 0 || level > 3) raise_redis_error(lua, "Invalid log level.");
  std::string text;
  for (int i = 2; i <= argument_count && text.size() < kMaxMessageBytes; ++i) {
    if (lua_isstring(lua, i) == 0) continue;
    if (i > 2) text += ' ';
    text += string_at(lua, i).substr(0, kMaxMessageBytes);
  }
  charge_steps(lua, 1000);
  ScriptHost* const host = Runtime::from_lua_state(lua).host;
  if (host != nullptr) host->log(static_cast<int>(level), text);
  return 0;
}

// redis.replicate_commands() and redis.set_repl() do nothing: whole scripts are always replicated.
inline int replicate_commands(lua_State* lua) {
  lua_pushboolean(lua, 1);
  return 1;
}

// Implements redis.set_repl(). It validates the flags, but has no effect.
inline int set_repl(lua_State* lua) {
  if (lua_gettop(lua) != 1) raise_redis_error(lua, "redis.set_repl() requires one argument.");
  const std::int64_t flags = integer_argument(lua, 1);
  if ((flags & ~std::int64_t{3}) == 0) return 0;
  raise_redis_error(lua,
                    "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or "
                    "REPL_NONE.");
}

// redis.debug() and redis.breakpoint() do nothing, because there is no debugger.
inline int debug_stub(lua_State* /*lua*/) { return 0; }
inline int breakpoint(lua_State* lua) {
  lua_pushboolean(lua, 0);
  return 1;
}

// ---- Functions of libraries ---------------------------------------------------------------------

// Returns the string or number at `index` as a string. For any other type, raises a Redis error
// with `error_message`.
inline std::string string_or_raise(lua_State* lua, int index, std::string_view error_message) {
  if (lua_isstring(lua, index) == 0) raise_redis_error(lua, error_message);
  return std::string(string_at(lua, index));
}

// Converts the table of flag names at stack position `index` to a bit mask.
inline std::uint32_t read_function_flags(lua_State* lua, int index) {
  if (!lua_istable(lua, index)) {
    raise_redis_error(
        lua,
        "flags argument to redis.register_function must be a table representing function flags");
  }
  std::uint32_t flags = 0;
  for (int i = 1;; ++i) {
    charge_steps(lua, 1);
    lua_rawgeti(lua, index, i);
    if (lua_isnil(lua, -1)) break;
    const std::uint32_t flag =
        lua_type(lua, -1) == LUA_TSTRING ? parse_function_flag(string_at(lua, -1)) : 0;
    if (flag == 0) raise_redis_error(lua, "unknown flag given");
    flags |= flag;
    lua_pop(lua, 1);
  }
  lua_pop(lua, 1);
  return flags;
}

// Reads the arguments of register_function('name', callback).
inline LibraryFunction read_positional_arguments(lua_State* lua) {
  LibraryFunction function;
  function.name =
      string_or_raise(lua, 1, "first argument to redis.register_function must be a string");
  if (!lua_isfunction(lua, 2)) {
    raise_redis_error(lua, "second argument to redis.register_function must be a function");
  }
  return function;
}

// Reads the arguments of register_function{function_name = 'name', callback = ..., flags = {...},
// description = ...}. Leaves the callback as the second value on the stack.
inline LibraryFunction read_named_arguments(lua_State* lua) {
  constexpr int kTableStackIndex = 1;
  constexpr int kCallbackStackIndex = 2;
  constexpr int kKeyStackIndex = 3;
  constexpr int kValueStackIndex = 4;
  if (!lua_istable(lua, kTableStackIndex)) {
    raise_redis_error(
        lua,
        "calling redis.register_function with a single argument is only applicable to Lua table "
        "(representing named arguments).");
  }
  LibraryFunction function;
  bool has_function_name = false;
  lua_pushnil(lua);
  begin_table_traversal(lua, kTableStackIndex);
  for (; next_table_entry(lua, kTableStackIndex); lua_settop(lua, kKeyStackIndex)) {
    const bool is_key_string = lua_type(lua, kKeyStackIndex) == LUA_TSTRING;
    const std::string_view argument_name =
        is_key_string ? string_at(lua, kKeyStackIndex) : std::string_view();
    if (equals_ignoring_case(argument_name, "function_name")) {
      has_function_name = true;
      function.name = string_or_raise(
          lua, kValueStackIndex,
          "function_name argument given to redis.register_function must be a string");
    } else if (equals_ignoring_case(argument_name, "description")) {
      function.description =
          string_or_raise(lua, kValueStackIndex,
                          "description argument given to redis.register_function must be a string");
    } else if (equals_ignoring_case(argument_name, "callback")) {
      if (!lua_isfunction(lua, kValueStackIndex)) {
        raise_redis_error(lua,
                          "callback argument given to redis.register_function must be a function");
      }
      lua_pushvalue(lua, kValueStackIndex);
      lua_replace(lua, kCallbackStackIndex);
    } else if (equals_ignoring_case(argument_name, "flags")) {
      function.flags = read_function_flags(lua, kValueStackIndex);
    } else {
      raise_redis_error(lua, "unknown argument given to redis.register_function");
    }
  }
  if (!has_function_name)
    raise_redis_error(lua, "redis.register_function must get a function name argument");
  if (lua_isnil(lua, kCallbackStackIndex)) {
    raise_redis_error(lua, "redis.register_function must get a callback argument");
  }
  return function;
}

// Implements redis.register_function(). Names that differ only in case count as duplicates, because
// FCALL ignores case.
inline int register_function(lua_State* lua) {
  std::vector<LibraryFunction>* const registered_functions =
      Runtime::from_lua_state(lua).registered_functions;
  if (registered_functions == nullptr) {
    raise_redis_error(lua, "redis.register_function can only be called on FUNCTION LOAD command");
  }
  const int argument_count = lua_gettop(lua);
  if (argument_count != 1 && argument_count != 2) {
    raise_redis_error(lua, "wrong number of arguments to redis.register_function");
  }
  LibraryFunction function =
      argument_count == 1 ? read_named_arguments(lua) : read_positional_arguments(lua);
  const std::size_t name_and_description_bytes =
      function.name.size() + function.description.value_or("").size();
  charge_steps(lua, 100 + registered_functions->size() / 16 + name_and_description_bytes);
  if (!is_valid_function_name(function.name)) {
    push_error_table(lua, kInvalidLibraryNameError);
    return lua_error(lua);
  }
  const bool is_duplicate =
      std::ranges::any_of(*registered_functions, [&](const LibraryFunction& registered) {
        return equals_ignoring_case(registered.name, function.name);
      });
  if (is_duplicate) raise_redis_error(lua, "Function already exists in the library");
  lua_rawgeti(lua, LUA_REGISTRYINDEX, kFunctionTableRegistryIndex);
  push_string(lua, function.name);
  lua_pushvalue(lua, 2);
  lua_rawset(lua, -3);
  registered_functions->push_back(std::move(function));
  return 0;
}

}  // namespace redis_library

// Adds redis.register_function() to the table at `index` if `is_visible` is true. Otherwise removes
// that function.
inline void set_register_function_visible(lua_State* lua, int index, bool is_visible) {
  lua_pushliteral(lua, "register_function");
  if (is_visible) {
    lua_pushcfunction(lua, &redis_library::register_function);
  } else {
    lua_pushnil(lua);
  }
  lua_rawset(lua, index);
}

inline void open_redis_library(lua_State* lua) {
  namespace lib = redis_library;
  lua_newtable(lua);
  add_functions_to_table(lua, {{"acl_check_cmd", &lib::acl_check_cmd},
                               {"breakpoint", &lib::breakpoint},
                               {"call", &lib::call},
                               {"debug", &lib::debug_stub},
                               {"error_reply", &lib::error_reply},
                               {"log", &lib::log},
                               {"pcall", &lib::protected_call},
                               {"replicate_commands", &lib::replicate_commands},
                               {"set_repl", &lib::set_repl},
                               {"setresp", &lib::set_resp_version},
                               {"sha1hex", &lib::sha1hex},
                               {"status_reply", &lib::status_reply}});
  struct Constant {
    const char* name;
    int value;
  };
  constexpr std::array kConstants = {
      Constant{"LOG_DEBUG", 0},  Constant{"LOG_VERBOSE", 1},
      Constant{"LOG_NOTICE", 2}, Constant{"LOG_WARNING", 3},
      Constant{"REPL_NONE", 0},  Constant{"REPL_AOF", 1},
      Constant{"REPL_SLAVE", 2}, Constant{"REPL_REPLICA", 2},
      Constant{"REPL_ALL", 3},   Constant{"REDIS_VERSION_NUM", kRedisVersionNumber}};
  for (const auto& [name, value] : kConstants) {
    lua_pushinteger(lua, value);
    lua_setfield(lua, -2, name);
  }
  lua_pushstring(lua, kRedisVersion);
  lua_setfield(lua, -2, "REDIS_VERSION");
  lua_pushvalue(lua, -1);
  lua_setglobal(lua, "server");  // Valkey's name for the table `redis`
  lua_setglobal(lua, "redis");
}

}  // namespace seshat::script

#endif  // SESHAT_ADD_ONS_SCRIPT_REDIS_LIBRARY_HPP
