// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/script_commands.hpp - EVAL, EVALSHA and SCRIPT.
//
//   EVAL ──> check the arguments ─┬─> try_eval_as_read(), if the script only reads ─────> reply
//                                 └─> log entry (kScripts) ──> eval() on every replica ─> reply
//   EVAL_RO ────────────────────────> try_eval_as_read() ───────────────────────────────> reply
//
// Threads: the rules of kv/command.hpp apply. add_ons/script/script_runs.hpp describes where scripts run.
#ifndef SESHAT_ADD_ONS_SCRIPT_SCRIPT_COMMANDS_HPP
#define SESHAT_ADD_ONS_SCRIPT_SCRIPT_COMMANDS_HPP

#include <array>
#include <cstddef>
#include <map>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/add_ons/script/lua.hpp"
#include "seshat/add_ons/script/script_runs.hpp"
#include "seshat/base/crypto.hpp"
#include "seshat/kv/apply.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/script_store.hpp"
#include "seshat/resp.hpp"

namespace seshat::script_commands {

// ---- EVAL, EVALSHA and their _RO forms ----------------------------------------------------------

#ifdef SESHAT_WITH_LUA

// A cache of the scripts sent with EVAL_RO, so that EVALSHA_RO can find them.
// The cache is not replicated: as in Redis, each node has its own.
// A full cache is cleared, and clients send their scripts again.
//
// Threads: any thread may use the cache.
class ReadOnlyScriptCache {
 public:
  void add(const std::string& sha1, const std::string& body) {
    const std::size_t entry_bytes = body.size() + kEntryOverheadBytes;
    const std::lock_guard lock(mutex_);
    if (bodies_by_sha1_.contains(sha1) || entry_bytes > kMaxSizeBytes) return;
    if (size_bytes_ + entry_bytes > kMaxSizeBytes) clear_locked();
    size_bytes_ += entry_bytes;
    bodies_by_sha1_.emplace(sha1, body);
  }
  [[nodiscard]] bool find(const std::string& sha1, std::string& body) const {
    const std::lock_guard lock(mutex_);
    const auto found = bodies_by_sha1_.find(sha1);
    if (found != bodies_by_sha1_.end()) body = found->second;
    return found != bodies_by_sha1_.end();
  }
  void clear() {
    const std::lock_guard lock(mutex_);
    clear_locked();
  }

 private:
  static constexpr std::size_t kMaxSizeBytes = 4 << 20;
  static constexpr std::size_t kEntryOverheadBytes = 200;  // approximate overhead of a map entry

  void clear_locked() {
    bodies_by_sha1_.clear();
    size_bytes_ = 0;
  }

  mutable std::mutex mutex_;
  std::map<std::string, std::string> bodies_by_sha1_;
  std::size_t size_bytes_ = 0;
};

inline ReadOnlyScriptCache& read_only_script_cache() {
  static ReadOnlyScriptCache cache;
  return cache;
}

// Cost of computing a script's SHA-1, per byte. It counts towards the log entry's work limit.
inline constexpr std::uint64_t kWorkPerHashedByte = 8;

// Finds the script for an EVAL or EVALSHA. Sets `body` to its source and `sha1` to its digest.
// On failure, reports the error through `call` and returns false.
inline bool find_script(WriteCall& call, std::string& sha1, std::string& body) {
  if (!is_evalsha(call.name)) {
    if (call.args[1].size() > kMaxScriptBytes) {
      call.reply.error(kScriptTooLargeError);
      return false;
    }
    if (!call.keyspace->rows().try_charge_work(call.args[1].size() * kWorkPerHashedByte))
      return false;
    body = call.args[1];
    sha1 = sha1_hex(body);
    return true;
  }
  ScriptStore script_store(call.keyspace->rows());
  sha1 = to_lower(call.args[1]);
  const std::optional<std::string> binary_sha1 = sha1_from_hex(sha1);
  if (binary_sha1 && script_store.find(*binary_sha1, body) == Lookup::kFound) return true;
  script_store.failed() ? call.keyspace->mark_read_failed() : call.reply.error(kUnknownScriptError);
  return false;
}

inline void apply_eval(WriteCall& call) {
  std::string body;
  std::string sha1;
  if (!find_script(call, sha1, body)) return;
  const ParsedShebang shebang = parse_shebang(body);
  if (!shebang.error.empty()) return call.reply.error(shebang.error);
  const std::string_view numkeys_error = validate_numkeys(call.args);
  if (!numkeys_error.empty()) return call.reply.error(numkeys_error);
  const bool compiled_ok = run_script_for_log_entry(
      *call.command_to_apply, make_script_call(call.args, sha1, shebang.source_after_shebang),
      shebang.flags | (is_read_only_variant(call.name) ? script::kNoWritesFlag : 0));
  if (!compiled_ok || is_evalsha(call.name)) return;
  ScriptStore script_store(call.keyspace->rows());
  script_store.add(*sha1_from_hex(sha1), body, ScriptStore::Origin::kEval);
  if (script_store.failed()) call.keyspace->mark_read_failed();
}

// Compiles the script `body` for SCRIPT LOAD and sets `sha1` to its digest.
// On failure, reports the error through `call` and returns false.
inline bool compile_script(WriteCall& call, std::string_view body, std::string& sha1) {
  if (!try_begin_compile(*call.keyspace)) return false;
  if (!thread_local_interpreter().init_error().empty()) {
    call.keyspace->mark_read_failed();
    return false;
  }
  const ParsedShebang shebang = parse_shebang(body);
  if (!shebang.error.empty()) {
    call.reply.error(shebang.error);
    return false;
  }
  sha1 = sha1_hex(body);
  const bool compiled_ok =
      thread_local_interpreter().compile({sha1, shebang.source_after_shebang}, call.reply);
  const std::uint64_t work_units =
      body.size() * kWorkPerHashedByte +
      thread_local_interpreter().last_compile_result().steps * kWorkPerLuaInstruction;
  return call.keyspace->rows().try_charge_work(work_units) && compiled_ok;
}

// Tries to run a script as a read, without a Raft log entry. Returns kAbsent if the script must go
// through the log. Examples are a script that writes, and a new script that EVAL has to store.
inline Lookup try_eval_as_read(const ReadCall& call, resp::Writer& reply) {
  const bool is_read_only_command = is_read_only_variant(call.args[0]);
  const bool is_called_by_sha1 = is_evalsha(call.args[0]);
  if (call.args[1].size() > kMaxScriptBytes) return reply_with_error(reply, kScriptTooLargeError);
  std::string body;
  std::string sha1 = is_called_by_sha1 ? to_lower(call.args[1]) : sha1_hex(call.args[1]);
  const std::optional<std::string> binary_sha1 = sha1_from_hex(sha1);
  const Lookup stored_script_lookup =
      binary_sha1 ? read_script(call.rows, *binary_sha1, body) : Lookup::kAbsent;
  if (stored_script_lookup != Lookup::kFound && stored_script_lookup != Lookup::kAbsent)
    return stored_script_lookup;
  if (stored_script_lookup == Lookup::kAbsent) {
    if (!is_read_only_command) return stored_script_lookup;
    if (!is_called_by_sha1) {
      body = call.args[1];
    } else if (!read_only_script_cache().find(sha1, body)) {
      return reply_with_error(reply, kUnknownScriptError);
    }
  }
  const ParsedShebang shebang = parse_shebang(body);
  if (!shebang.error.empty()) return reply_with_error(reply, shebang.error);
  const std::string_view numkeys_error = validate_numkeys(call.args);
  if (!numkeys_error.empty()) return reply_with_error(reply, numkeys_error);
  const Lookup lookup = run_script_as_read(
      call, make_script_call(call.args, sha1, shebang.source_after_shebang),
      (shebang.flags & script::kNoWritesFlag) != 0 || is_read_only_command, reply);
  const bool is_new_script = stored_script_lookup == Lookup::kAbsent && !is_called_by_sha1;
  if (is_new_script && thread_local_interpreter().is_script_cached(sha1))
    read_only_script_cache().add(sha1, body);
  return lookup;
}

#else

// Stubs for builds without Lua. apply_eval() is never called: a cluster accepts scripts only if
// every node supports Lua.
inline void apply_eval(WriteCall& call) { call.keyspace->mark_read_failed(); }
inline bool compile_script(WriteCall& call, std::string_view /*body*/, std::string& /*sha1*/) {
  call.keyspace->mark_read_failed();
  return false;
}

inline Lookup try_eval_as_read(const ReadCall& /*call*/, resp::Writer& reply) {
  reply.error(script::kLuaUnavailableError);
  return Lookup::kFound;
}

#endif

inline void eval(WriteCall& call) {
  if (!call.is_validation_only()) return apply_eval(call);
  const std::string_view numkeys_error = validate_numkeys(call.args);
  if (!numkeys_error.empty()) return call.reply.error(numkeys_error);
  if (!is_evalsha(call.name)) {
    call.reply.raw(validate_script_without_compiling(call.args[1]));
  } else if (!script::kIsLuaAvailable) {
    call.reply.error(script::kLuaUnavailableError);
  }
}

// ---- SCRIPT -------------------------------------------------------------------------------------

inline void script_load(WriteCall& call) {
  const std::string_view body = call.args[2];
  if (call.is_validation_only()) return call.reply.raw(validate_script_without_compiling(body));
  std::string sha1;
  if (!compile_script(call, body, sha1)) return;
  ScriptStore script_store(call.keyspace->rows());
  const bool was_added = script_store.add(*sha1_from_hex(sha1), body, ScriptStore::Origin::kLoad);
  if (script_store.failed()) return call.keyspace->mark_read_failed();
  was_added ? call.reply.bulk(sha1)
            : call.reply.error(
                  "ERR too many scripts: remove them with SCRIPT FLUSH, and load again what "
                  "you need");
}

inline void script_flush(WriteCall& call) {
  if (!are_flush_options_valid(call.args)) {
    return call.reply.error("ERR SCRIPT FLUSH only support SYNC|ASYNC option");
  }
  if (call.is_validation_only()) return;
  ScriptStore script_store(call.keyspace->rows());
  script_store.erase_all();
#ifdef SESHAT_WITH_LUA
  read_only_script_cache().clear();
#endif
  if (script_store.failed()) return call.keyspace->mark_read_failed();
  call.reply.simple_string("OK");
}

inline Lookup script_exists(const ReadCall& call, resp::Writer& reply) {
  const std::size_t reply_start_offset = reply.size();
  reply.array(call.args.size() - 2);
  std::string body;
  for (const std::string_view sha1 : call.args.subspan(2)) {
    const std::optional<std::string> binary_sha1 = sha1_from_hex(sha1);
    const Lookup lookup =
        binary_sha1 ? read_script(call.rows, *binary_sha1, body) : Lookup::kAbsent;
    if (lookup != Lookup::kFound && lookup != Lookup::kAbsent) {
      reply.cut_back(reply_start_offset);
      return lookup;
    }
    reply.integer(lookup == Lookup::kFound ? 1 : 0);
  }
  return Lookup::kFound;
}

// Marks SCRIPT KILL as a read in the table. server/requests/script_kill.hpp executes it.
inline Lookup script_kill(const ReadCall& /*call*/, resp::Writer& reply) {
  reply.error("NOTBUSY No scripts in execution right now.");
  return Lookup::kFound;
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kScriptSubcommands = with_default_docs_group("scripting", std::to_array<Command>({
    {.name = "script|exists", .read = &script_exists, .arity = -3, .flags = kReadOnly | kNoScript,
     .since = "2.6.0", .complexity = "O(N) where N is the number of scripts",
     .summary = "Tells which scripts EVALSHA would find", .syntax = "sha1 ...",
     .access_scope = AccessScope::kStoredScripts,
     .reply_merge_policy = ReplyMergePolicy::kLogicalAnd},
    {.name = "script|flush", .write = &script_flush, .feed = kFeedByHandler, .arity = -2,
     .flags = kWrite | kNoScript | kScripting, .since = "2.6.0",
     .complexity = "O(N) where N is the number of scripts", .summary = "Removes all scripts",
     .syntax = "[async@6.2.0: ASYNC | SYNC]", .access_scope = AccessScope::kEverything},
    {.name = "script|kill", .read = &script_kill, .arity = 2,
     .flags = kReadOnly | kNoScript | kNoMulti | kAllowBusy | kDropsSlowWrites, .since = "2.6.0",
     .complexity = "O(1)", .summary = "Drops the slow writes that have not begun"},
    {.name = "script|load", .write = &script_load, .feed = kFeedByHandler, .arity = 3,
     .flags = kWrite | kNoScript | kStale | kScripting, .since = "2.6.0",
     .complexity = "O(N) where N is the length of the script",
     .summary = "Stores a script for EVALSHA", .syntax = "script",
     .access_scope = AccessScope::kStoredScripts},
}));

inline constexpr auto kCommands = with_default_docs_group("scripting", std::to_array<Command>({
    {.name = "eval", .read = &try_eval_as_read, .write = &eval, .feed = kFeedByHandler, .arity = -3,
     .flags = kWrite | kNoScript | kScripting, .keys = {0, 0, 0, "RW access update", 2},
     .since = "2.6.0", .complexity = "Depends on the script.", .summary = "Runs a script",
     .syntax = "script numkeys [key ...] [arg ...]"},
    {.name = "eval_ro", .read = &try_eval_as_read, .write = &eval, .feed = kFeedByHandler,
     .arity = -3, .flags = kReadOnly | kNoScript | kScripting, .keys = {0, 0, 0, "RO access", 2},
     .since = "7.0.0", .complexity = "Depends on the script.",
     .summary = "Runs a script that may not write",
     .syntax = "script numkeys [key ...] [arg ...]"},
    {.name = "evalsha", .read = &try_eval_as_read, .write = &eval, .feed = kFeedByHandler,
     .arity = -3,
     .flags = kWrite | kNoScript | kScripting, .keys = {0, 0, 0, "RW access update", 2},
     .since = "2.6.0", .complexity = "Depends on the script.", .summary = "Runs a stored script",
     .syntax = "sha1 numkeys [key ...] [arg ...]"},
    {.name = "evalsha_ro", .read = &try_eval_as_read, .write = &eval, .feed = kFeedByHandler,
     .arity = -3, .flags = kReadOnly | kNoScript | kScripting, .keys = {0, 0, 0, "RO access", 2},
     .since = "7.0.0", .complexity = "Depends on the script.",
     .summary = "Runs a stored script that may not write",
     .syntax = "sha1 numkeys [key ...] [arg ...]"},
    {.name = "script", .arity = -2, .since = "2.6.0", .complexity = "Depends on subcommand.",
     .summary = "A container for commands about scripts", .subcommands = kScriptSubcommands},
}));
// clang-format on

}  // namespace seshat::script_commands

#endif  // SESHAT_ADD_ONS_SCRIPT_SCRIPT_COMMANDS_HPP
