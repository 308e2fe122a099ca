// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/function_commands.hpp - FUNCTION, FCALL and FCALL_RO.
//
//   FUNCTION LOAD ──> the code runs once, and registers functions ──> rows (kv/function_store.hpp)
//   FCALL         ──> runs a stored function the way EVAL runs a script (add_ons/script/script_commands.hpp)
//
// Each replica loads the library while applying the log entry, so all get the same functions.
//
// Threads: see add_ons/script/script_commands.hpp.
#ifndef SESHAT_ADD_ONS_SCRIPT_FUNCTION_COMMANDS_HPP
#define SESHAT_ADD_ONS_SCRIPT_FUNCTION_COMMANDS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/backup/dumps.hpp"
#include "seshat/add_ons/backup/rdb_codec.hpp"
#include "seshat/add_ons/script/lua.hpp"
#include "seshat/add_ons/script/script_commands.hpp"
#include "seshat/add_ons/script/script_runs.hpp"
#include "seshat/base/glob.hpp"
#include "seshat/base/keyed_hash.hpp"
#include "seshat/format/error_codes.hpp"
#include "seshat/kv/apply.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/function_store.hpp"
#include "seshat/kv/script_store.hpp"
#include "seshat/resp.hpp"

namespace seshat::function_commands {

// ---- The code of a library ----------------------------------------------------------------------

// The parsed first line of a library: "#!lua name=mylib".
struct LibraryHeader {
  std::string_view body;  // the library's code after the first line, including the line break
  std::string_view name;
  // Why the line is invalid; empty if it is valid.
  std::string error_text = {};
};

// Removes the first word from `line`, and returns it. Quotes are not interpreted.
inline std::string_view take_word(std::string_view& line) {
  constexpr std::string_view kSpaces = " \t\r\v\f";
  line.remove_prefix(std::min(line.find_first_not_of(kSpaces), line.size()));
  const std::string_view word = line.substr(0, line.find_first_of(kSpaces));
  line.remove_prefix(word.size());
  return word;
}

inline std::string_view without_quotes(std::string_view text) {
  const bool has_quotes = text.size() >= 2 && text.front() == text.back() &&
                          (text.front() == '"' || text.front() == '\'');
  return has_quotes ? text.substr(1, text.size() - 2) : text;
}

// Parses the first line of a library, such as "#!lua name=mylib".
inline LibraryHeader parse_library_header(std::string_view code) {
  constexpr std::string_view kNameOptionPrefix = "name=";
  if (code.size() > script_commands::kMaxScriptBytes) {
    return {{}, {}, "ERR the library is larger than 1 MB; load it as several libraries"};
  }
  if (!code.starts_with("#!")) return {{}, {}, "ERR Missing library metadata"};
  const std::size_t line_end = code.find('\n');
  if (line_end == code.npos) return {{}, {}, "ERR Invalid library metadata"};
  LibraryHeader header{code.substr(line_end), {}};
  std::string_view line = code.substr(0, line_end);
  const std::string_view engine = take_word(line).substr(2);
  bool has_name = false;
  for (std::string_view word = take_word(line); !word.empty(); word = take_word(line)) {
    if (!equals_ignoring_case(word.substr(0, kNameOptionPrefix.size()), kNameOptionPrefix)) {
      header.error_text = "ERR Invalid metadata value given: " + std::string(word);
      return header;
    }
    if (has_name) {
      header.error_text = "ERR Invalid metadata value, name argument was given multiple times";
      return header;
    }
    has_name = true;
    header.name = without_quotes(word.substr(kNameOptionPrefix.size()));
  }
  if (!has_name) {
    header.error_text = "ERR Library name was not given";
  } else if (!script::is_valid_function_name(header.name)) {
    header.error_text = script::kInvalidLibraryNameError;
  } else if (!equals_ignoring_case(engine, "lua")) {
    header.error_text = "ERR Engine '" + std::string(engine) + "' not found";
  }
  return header;
}

// A validated library that is ready to be stored: its name, functions and code.
struct CompiledLibrary {
  FunctionLibrary library;
  std::string_view code;
};

#ifdef SESHAT_WITH_LUA

// Runs a library's code to find the functions that it registers. On failure, writes an error reply
// and returns nullopt. The result is also nullopt if Lua can't run on this node now. During
// validation, the function checks only the library's first line, and returns nullopt.
inline std::optional<CompiledLibrary> compile_library(WriteCall& call, std::string_view code) {
  script::Interpreter& lua = script_commands::thread_local_interpreter();
  if (!lua.init_error().empty()) {
    if (!call.is_validation_only()) call.keyspace->mark_read_failed();
    call.reply.error("ERR functions can't run here: " + std::string(lua.init_error()));
    return std::nullopt;
  }
  const LibraryHeader header = parse_library_header(code);
  if (!header.error_text.empty()) {
    call.reply.error(header.error_text);
    return std::nullopt;
  }
  if (call.is_validation_only() || !script_commands::try_begin_compile(*call.keyspace))
    return std::nullopt;
  const std::string sha1 = *sha1_from_hex(sha1_hex(code));
  const script::Interpreter::CompiledCodeInfo* const loaded_library =
      lua.load_library(sha1, header.body, call.reply);
  (void)call.keyspace->rows().try_charge_work(code.size() * script_commands::kWorkPerHashedByte +
                                              lua.last_compile_result().steps *
                                                  kWorkPerLuaInstruction);
  if (loaded_library == nullptr) return std::nullopt;
  if (!loaded_library->functions.empty()) {
    return CompiledLibrary{{std::string(header.name), sha1, loaded_library->functions}, code};
  }
  call.reply.error("ERR No functions registered");
  return std::nullopt;
}

#else

inline std::optional<CompiledLibrary> compile_library(WriteCall& call, std::string_view /*code*/) {
  if (!call.is_validation_only()) call.keyspace->mark_read_failed();
  call.reply.error(script::kLuaUnavailableError);
  return std::nullopt;
}

#endif

// ---- Changes ------------------------------------------------------------------------------------

// Adds libraries to `store`, and saves the store. On failure, writes an error reply, saves nothing
// and returns false. `quotation_mark` surrounds library names in errors. In a sharded cluster,
// adding identical code again is not an error, because Redis Cluster clients send each library to
// every master.
inline bool try_add_and_save_libraries(WriteCall& call, FunctionStore& store,
                                       std::vector<CompiledLibrary> libraries, bool allows_replace,
                                       std::string_view quotation_mark) {
  for (const CompiledLibrary& compiled : libraries) {
    const std::string& name = compiled.library.name;
    const bool is_identical_reload = call.command_to_apply->scope.kind != KeyScope::Kind::kAll &&
                                     store.has_library_with_sha1(compiled.library.sha1);
    if (store.erase_library(name) && !allows_replace && !is_identical_reload) {
      const std::string quoted_name =
          std::string(quotation_mark) + name + std::string(quotation_mark);
      call.reply.error("ERR Library " + quoted_name + " already exists");
      return false;
    }
  }
  HashSet<std::string> used_function_names = store.function_names();
  for (CompiledLibrary& compiled : libraries) {
    for (const script::LibraryFunction& function : compiled.library.functions) {
      if (used_function_names.insert(to_upper(function.name)).second) continue;
      call.reply.error("ERR Function " + function.name + " already exists");
      return false;
    }
    store.add_library(std::move(compiled.library), compiled.code);
  }
  if (store.save()) return true;
  call.reply.error("ERR too many functions: delete libraries that you do not need");
  return false;
}

// Returns the code of each library in the payload of FUNCTION RESTORE. If the payload is invalid,
// writes an error reply and returns nullopt. Also returns nullopt if the work limit is exceeded.
inline std::optional<std::vector<std::string>> parse_restore_payload(const WriteCall& call) {
  constexpr std::size_t kMaxPayloadBytes = 16 << 20;  // limit for the decompressed payload
  std::vector<std::string> library_sources;
  const auto rdb_records = dump_payloads::verify_and_strip_footer(call.args[2]);
  if (!rdb_records) {
    call.reply.error("ERR DUMP payload version or checksum are wrong");
    return std::nullopt;
  }
  const std::uint64_t max_work_units = dump_payloads::validation_work_limit(call);
  dump_payloads::PayloadReader input(*rdb_records, kMaxPayloadBytes);
  input->set_work_limit(max_work_units);
  bool has_only_libraries = true;
  for (std::size_t decoded_bytes = 0; !input->reached_end() && decoded_bytes <= kMaxPayloadBytes;) {
    has_only_libraries = input->read_byte() == backup::kRdbFunctionLibraryOpcode;
    if (!has_only_libraries) break;
    input->read_string(library_sources.emplace_back());
    // Even empty strings take memory.
    decoded_bytes += sizeof(std::string) + library_sources.back().size();
  }
  (void)call.try_charge_work(input->used_work_units());
  if (input->used_work_units() > max_work_units) return std::nullopt;
  if (has_only_libraries && input->is_valid() && input->reached_end()) return library_sources;
  call.reply.error(has_only_libraries ? "ERR Bad data format" : "ERR given type is not a function");
  return std::nullopt;
}

// Runs a command that changes the libraries. An import needs these, so its lock lets them pass. But
// after a switch, the standby would miss them.
template <void (*kChange)(WriteCall&)>
void unless_switched(WriteCall& call) {
  std::string progress;
  if (call.is_validation_only() || !call.keyspace->is_locked_by_import() ||
      call.keyspace->cluster_version() < ClusterVersion::k2_0)
    return kChange(call);
  if (call.keyspace->rows().get(kImportProgressRowKey, progress) != Lookup::kFound)
    return call.keyspace->mark_read_failed();
  if (progress.starts_with(kSwitchedProgressPrefix)) return call.reply.raw(kImportInProgressReply);
  kChange(call);
}

// Executes FUNCTION LOAD [REPLACE] code.
inline void load(WriteCall& call) {
  const Args options = call.args.subspan(2, call.args.size() - 3);
  for (const std::string_view option : options) {
    if (equals_ignoring_case(option, "replace")) continue;
    return call.reply.error("ERR Unknown option given: " + std::string(option));
  }
  auto compiled = compile_library(call, call.args.back());
  if (!compiled) return;
  const std::string name = compiled->library.name;
  FunctionStore store(call.keyspace->rows());
  if (store.failed()) return call.keyspace->mark_read_failed();
  if (try_add_and_save_libraries(call, store, {*std::move(compiled)}, !options.empty(), "'")) {
    call.keyspace->add_to_feed({"FUNCTION", "LOAD", "REPLACE", call.args.back()});
    call.reply.bulk(name);
  }
}

// Executes FUNCTION DELETE library.
inline void delete_library(WriteCall& call) {
  if (call.is_validation_only()) return;
  FunctionStore store(call.keyspace->rows());
  if (store.failed()) return call.keyspace->mark_read_failed();
  if (!store.erase_library(call.args[2]))
    return call.reply.error(format_error(ErrorCode::kLibraryNotFound));
  (void)store.save();
  call.keyspace->add_to_feed({"FUNCTION", "DELETE", call.args[2]});
  call.reply.simple_string("OK");
}

// Executes FUNCTION FLUSH [ASYNC | SYNC].
inline void flush(WriteCall& call) {
  if (!script_commands::are_flush_options_valid(call.args)) {
    return call.reply.error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option");
  }
  if (call.is_validation_only()) return;
  FunctionStore store(call.keyspace->rows());
  if (store.failed()) return call.keyspace->mark_read_failed();
  store.erase_all();
  (void)store.save();
  call.keyspace->add_to_feed({"FUNCTION", "FLUSH"});
  call.reply.simple_string("OK");
}

// Executes FUNCTION RESTORE payload [FLUSH | APPEND | REPLACE].
inline void restore(WriteCall& call) {
  const std::string_view policy = call.args.size() > 3 ? call.args[3] : "append";
  const bool should_flush = equals_ignoring_case(policy, "flush");
  const bool allows_replace = equals_ignoring_case(policy, "replace");
  if (call.args.size() > 4 ||
      (!should_flush && !allows_replace && !equals_ignoring_case(policy, "append"))) {
    return call.reply.error(
        "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.");
  }
  const auto library_sources = parse_restore_payload(call);
  if (!library_sources) return;
  std::vector<CompiledLibrary> libraries;
  for (const std::string& code : *library_sources) {
    auto compiled = compile_library(call, code);
    if (!compiled) return;
    const std::string& name = compiled->library.name;
    if (std::ranges::any_of(libraries,
                            [&](const auto& other) { return other.library.name == name; })) {
      return call.reply.error("ERR Library '" + name + "' already exists");
    }
    libraries.push_back(*std::move(compiled));
  }
  if (call.is_validation_only()) return;
  FunctionStore store(call.keyspace->rows());
  if (store.failed()) return call.keyspace->mark_read_failed();
  if (should_flush) store.erase_all();
  if (try_add_and_save_libraries(call, store, std::move(libraries), allows_replace, "")) {
    // The payload may have a version that only Redis or only Valkey accepts.
    std::string payload(*dump_payloads::verify_and_strip_footer(call.args[2]));
    dump_payloads::append_footer(payload);
    call.keyspace->add_to_feed(
        {"FUNCTION", "RESTORE", payload, should_flush ? "FLUSH" : "REPLACE"});
    call.reply.simple_string("OK");
  }
}

// ---- Reads --------------------------------------------------------------------------------------

// Reads the list of all libraries. Returns kFound even if there are none.
inline Lookup read_all_libraries(const ReadCall& call, std::vector<FunctionLibrary>& libraries) {
  const Lookup lookup = read_libraries(call.rows, libraries);
  return ReadCall::treat_absent_as_found(lookup);
}

// Calls visit(code) for each library until `visit` returns false.
template <class Visit>
Lookup for_each_library_code(const ReadCall& call, const std::vector<FunctionLibrary>& libraries,
                             Visit visit) {
  std::string code;
  for (const FunctionLibrary& library : libraries) {
    const Lookup lookup = read_library_code(call.rows, library.sha1, code);
    if (lookup == Lookup::kAbsent) return Lookup::kFailed;
    if (lookup != Lookup::kFound) return lookup;
    if (!visit(std::string_view(code))) break;
  }
  return Lookup::kFound;
}

// Replies with the error "reply too large", and records that the read has exceeded its limit.
inline void reply_too_large_error(const ReadCall& call, resp::Writer& reply) {
  call.scratch.is_budget_exceeded = true;
  reply.error(
      "ERR reply too large: ask for one library at a time, with FUNCTION LIST WITHCODE "
      "LIBRARYNAME");
}

struct FunctionListOptions {
  std::optional<std::string_view> pattern;
  bool with_code = false;
};

// Parses the options of FUNCTION LIST. On failure, writes an error reply and returns nullopt.
inline std::optional<FunctionListOptions> parse_function_list_options(Args args,
                                                                      resp::Writer& reply) {
  FunctionListOptions options;
  for (std::size_t i = 2; i < args.size(); ++i) {
    if (!options.with_code && equals_ignoring_case(args[i], "withcode")) {
      options.with_code = true;
    } else if (!options.pattern && equals_ignoring_case(args[i], "libraryname")) {
      if (++i == args.size()) {
        reply.error("ERR library name argument was not given");
        return std::nullopt;
      }
      options.pattern = args[i];
    } else {
      reply.error("ERR Unknown argument " + std::string(args[i]));
      return std::nullopt;
    }
  }
  return options;
}

inline void reply_function_info(const script::LibraryFunction& function, resp::Writer& reply) {
  reply.map(3);
  reply.field("name", function.name);
  reply.bulk("description");
  function.description ? reply.bulk(*function.description) : reply.null();
  reply.bulk("flags");
  std::vector<std::string_view> flags;
  for (const std::string_view flag : script::kFunctionFlagNames) {
    if ((function.flags & script::parse_function_flag(flag)) != 0) flags.push_back(flag);
  }
  reply.set(flags.size());
  for (const std::string_view flag : flags) reply.simple_string(flag);
}

// Answers FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE].
inline Lookup list(const ReadCall& call, resp::Writer& reply) {
  const auto options = parse_function_list_options(call.args, reply);
  if (!options) return Lookup::kFound;
  std::vector<FunctionLibrary> libraries;
  Lookup lookup = read_all_libraries(call, libraries);
  if (lookup != Lookup::kFound) return lookup;
  if (options->pattern) {
    GlobMatcher glob(GlobMatcher::kMaxStepsOnEventLoop);
    std::erase_if(libraries, [&](const FunctionLibrary& library) {
      return !glob.matches(*options->pattern, library.name, CaseSensitivity::kInsensitive);
    });
    if (!call.rows.try_charge_work(glob.steps_used())) return Lookup::kNotInMemory;
    if (glob.is_over_step_limit())
      return script_commands::reply_with_error(reply, kPatternTooSlowError);
  }
  std::vector<std::string> library_sources;
  std::size_t total_code_bytes = 0;
  if (options->with_code) {
    lookup = for_each_library_code(call, libraries, [&](std::string_view code) {
      library_sources.emplace_back(code);
      total_code_bytes += code.size();
      return total_code_bytes <= call.budget.max_memory_bytes;
    });
    if (lookup != Lookup::kFound) return lookup;
  }
  if (total_code_bytes > call.budget.max_memory_bytes) {
    reply_too_large_error(call, reply);
    return Lookup::kFound;
  }
  reply.array(libraries.size());
  for (std::size_t i = 0; i < libraries.size(); ++i) {
    reply.map(options->with_code ? 4 : 3);
    reply.field("library_name", libraries[i].name);
    reply.bulk("engine");
    reply.bulk("LUA");
    reply.bulk("functions");
    reply.array(libraries[i].functions.size());
    for (const auto& function : libraries[i].functions) reply_function_info(function, reply);
    if (!options->with_code) continue;
    reply.field("library_code", library_sources[i]);
  }
  return Lookup::kFound;
}

// Implements FUNCTION STATS.
inline Lookup stats(const ReadCall& call, resp::Writer& reply) {
  std::vector<FunctionLibrary> libraries;
  const Lookup lookup = read_all_libraries(call, libraries);
  if (lookup != Lookup::kFound) return lookup;
  std::size_t function_count = 0;
  for (const FunctionLibrary& library : libraries) function_count += library.functions.size();
  reply.map(2);
  reply.bulk("running_script");
  reply.null();  // no running script is reported: a function ends before the next command runs
  reply.bulk("engines");
  reply.map(1);
  reply.bulk("LUA");
  reply.map(2);
  reply.field("libraries_count", static_cast<std::int64_t>(libraries.size()));
  reply.field("functions_count", static_cast<std::int64_t>(function_count));
  return Lookup::kFound;
}

// Answers FUNCTION DUMP. The payload has the format of DUMP (add_ons/backup/dumps.hpp), with any number of
// libraries.
inline Lookup dump(const ReadCall& call, resp::Writer& reply) {
  std::vector<FunctionLibrary> libraries;
  Lookup lookup = read_all_libraries(call, libraries);
  if (lookup != Lookup::kFound) return lookup;
  std::string payload;
  lookup = for_each_library_code(call, libraries, [&](std::string_view code) {
    backup::append_rdb_function_library(code, payload);
    return payload.size() <= call.budget.max_memory_bytes;
  });
  if (lookup != Lookup::kFound) return lookup;
  if (payload.size() > call.budget.max_memory_bytes) {
    reply_too_large_error(call, reply);
    return Lookup::kFound;
  }
  dump_payloads::append_footer(payload);
  reply.bulk(payload);
  return Lookup::kFound;
}

// ---- FCALL --------------------------------------------------------------------------------------

inline constexpr std::string_view kFunctionNotFoundError = "ERR Function not found";

// Returns the error text for an invalid numkeys argument of FCALL, or "" if it is valid.
inline std::string_view fcall_numkeys_error(Args args) {
  const bool is_number = resp::parse_integer(args[2]).has_value();
  return is_number ? script_commands::validate_numkeys(args) : "ERR Bad number of keys provided";
}

// Checks that FCALL_RO calls only read-only functions. Returns an error text, or "".
inline std::string_view fcall_ro_write_error(std::string_view command_name,
                                             const FoundFunction& function) {
  return !function.is_read_only() && script_commands::is_read_only_variant(command_name)
             ? "ERR Can not execute a script with write flag using *_ro command."
             : "";
}

#ifdef SESHAT_WITH_LUA

// Builds the ScriptCall for the FCALL request `args`. `code` is the source of the function's
// library.
inline script::ScriptCall make_fcall_script_call(Args args, const FoundFunction& function,
                                                 std::string_view code) {
  script::ScriptCall script = script_commands::make_script_call(args, function.library_sha1,
                                                                parse_library_header(code).body);
  script.function_name = function.name;
  return script;
}

// Executes FCALL or FCALL_RO as part of a log entry.
inline void apply_fcall(WriteCall& call) {
  const Batch& rows = call.keyspace->read_only_rows();
  FoundFunction function;
  const Lookup lookup = find_function(rows, call.args[1], function);
  if (lookup == Lookup::kAbsent) return call.reply.error(kFunctionNotFoundError);
  std::string code;
  if (lookup != Lookup::kFound ||
      read_library_code(rows, function.library_sha1, code) != Lookup::kFound) {
    return call.keyspace->mark_read_failed();
  }
  std::string_view error_text = fcall_numkeys_error(call.args);
  if (error_text.empty()) error_text = fcall_ro_write_error(call.name, function);
  if (!error_text.empty()) return call.reply.error(error_text);
  script_commands::run_script_for_log_entry(
      *call.command_to_apply, make_fcall_script_call(call.args, function, code), function.flags);
}

// Tries to run FCALL or FCALL_RO as a read. Returns kAbsent if the call needs a log entry.
inline Lookup try_fcall_as_read(const ReadCall& call, resp::Writer& reply) {
  using script_commands::reply_with_error;
  FoundFunction function;
  const Lookup lookup = find_function(call.rows, call.args[1], function);
  if (lookup == Lookup::kAbsent) return reply_with_error(reply, kFunctionNotFoundError);
  if (lookup != Lookup::kFound) return lookup;
  std::string_view error_text = fcall_numkeys_error(call.args);
  if (error_text.empty()) error_text = fcall_ro_write_error(call.args[0], function);
  if (!error_text.empty()) return reply_with_error(reply, error_text);
  std::string code;
  if (const Lookup code_lookup = read_library_code(call.rows, function.library_sha1, code);
      code_lookup != Lookup::kFound) {
    return code_lookup == Lookup::kAbsent ? Lookup::kFailed : code_lookup;
  }
  return script_commands::run_script_as_read(
      call, make_fcall_script_call(call.args, function, code), function.is_read_only(), reply);
}

#else

// Stubs for builds without Lua. apply_fcall() is never reached, because a cluster runs scripts only
// if all its members have Lua.
inline void apply_fcall(WriteCall& call) { call.keyspace->mark_read_failed(); }

inline Lookup try_fcall_as_read(const ReadCall& /*call*/, resp::Writer& reply) {
  reply.error(script::kLuaUnavailableError);
  return Lookup::kFound;
}

#endif

inline void fcall(WriteCall& call) {
  if (!call.is_validation_only()) return apply_fcall(call);
  const std::string_view numkeys_error = fcall_numkeys_error(call.args);
  if (!numkeys_error.empty()) return call.reply.error(numkeys_error);
  if (!script::kIsLuaAvailable) call.reply.error(script::kLuaUnavailableError);
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kFunctionSubcommands = with_default_docs_group("scripting", std::to_array<Command>({
    {.name = "function|delete", .write = &unless_switched<delete_library>,
     .feed = kFeedByHandler, .arity = 3,
     .flags = kWrite | kNoScript | kScripting, .since = "7.0.0", .complexity = "O(1)",
     .summary = "Deletes a library with its functions", .syntax = "library-name",
     .access_scope = AccessScope::kEverything,
     .reply_merge_policy = ReplyMergePolicy::kOneSucceeded},
    {.name = "function|dump", .read = &dump, .arity = 2, .flags = kNoScript, .since = "7.0.0",
     .complexity = "O(N) where N is the number of functions",
     .summary = "Returns all libraries as bytes for FUNCTION RESTORE"},
    {.name = "function|flush", .write = &unless_switched<flush>,
     .feed = kFeedByHandler, .arity = -2,
     .flags = kWrite | kNoScript | kScripting, .since = "7.0.0",
     .complexity = "O(N) where N is the number of functions deleted",
     .summary = "Deletes all libraries", .syntax = "[async: ASYNC | SYNC]",
     .access_scope = AccessScope::kEverything},
    {.name = "function|kill", .read = &script_commands::script_kill, .arity = 2,
     .flags = kNoScript | kNoMulti | kAllowBusy | kDropsSlowWrites, .since = "7.0.0",
     .complexity = "O(1)", .summary = "Drops the slow writes that have not begun"},
    {.name = "function|list", .read = &list, .arity = -2, .flags = kNoScript, .since = "7.0.0",
     .complexity = "O(N) where N is the number of functions",
     .summary = "Lists libraries and their functions",
     .syntax = "[LIBRARYNAME library-name-pattern] [WITHCODE]"},
    {.name = "function|load", .write = &unless_switched<load>,
     .feed = kFeedByHandler, .arity = -3,
     .flags = kWrite | kDenyOom | kNoScript | kScripting, .since = "7.0.0",
     .complexity = "O(N) where N is the length of the code",
     .summary = "Stores a library of functions", .syntax = "[REPLACE] function-code",
     .access_scope = AccessScope::kEverything},
    {.name = "function|restore", .write = &unless_switched<restore>,
     .feed = kFeedByHandler, .arity = -3,
     .flags = kWrite | kDenyOom | kNoScript | kScripting, .since = "7.0.0",
     .complexity = "O(N) where N is the number of functions on the payload",
     .summary = "Stores the libraries that FUNCTION DUMP has returned",
     .syntax = "serialized-value [policy: FLUSH | APPEND | REPLACE]",
     .access_scope = AccessScope::kEverything},
    {.name = "function|stats", .read = &stats, .arity = 2, .flags = kNoScript | kAllowBusy,
     .since = "7.0.0", .complexity = "O(1)", .summary = "Counts libraries and functions"},
}));

inline constexpr auto kCommands = with_default_docs_group("scripting", std::to_array<Command>({
    {.name = "fcall", .read = &try_fcall_as_read, .write = &fcall, .feed = kFeedByHandler,
     .arity = -3,
     .flags = kWrite | kNoScript | kScripting, .keys = {0, 0, 0, "RW access update", 2},
     .since = "7.0.0", .complexity = "Depends on the function.", .summary = "Calls a function",
     .syntax = "function numkeys [key ...] [arg ...]"},
    {.name = "fcall_ro", .read = &try_fcall_as_read, .write = &fcall, .feed = kFeedByHandler,
     .arity = -3, .flags = kReadOnly | kNoScript | kScripting, .keys = {0, 0, 0, "RO access", 2},
     .since = "7.0.0", .complexity = "Depends on the function.",
     .summary = "Calls a function that does not write",
     .syntax = "function numkeys [key ...] [arg ...]"},
    {.name = "function", .arity = -2, .since = "7.0.0", .complexity = "Depends on subcommand.",
     .summary = "A container for commands about functions", .subcommands = kFunctionSubcommands},
}));
// clang-format on

}  // namespace seshat::function_commands

#endif  // SESHAT_ADD_ONS_SCRIPT_FUNCTION_COMMANDS_HPP
