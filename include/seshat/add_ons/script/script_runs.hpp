// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/script/script_runs.hpp - runs a script: as a read, or for a log entry.
//
//   EVAL, EVAL_RO ──> run_script_as_read()
//                       ├─> kFound:       the reply was appended
//                       ├─> kNotInMemory: needs the disk or more time; retry on another thread
//                       └─> kAbsent:      the script wants to write; propose a log entry
//
//   log entry ──> run_script_for_log_entry() ──> script::Interpreter ──> redis.call()
//                           kv::apply_command() <── LogEntryScriptHost <──┘
//
// A script that runs as a read is stopped at its first write command. The interpreter remembers
// that the script writes, so that later runs can go straight to the log.
//
// Every replica runs a log entry's script and gets the same result (script/interpreter.hpp). If a
// script raises an error, its earlier writes stay, as in Redis. If the script exceeds a limit, its
// writes are undone. On the event loop, an entry's scripts may take only about a millisecond. If
// they need more time, the entry is applied again on another thread.
//
// Guarantees: A script that runs twice looks like one run. If it may write and has drawn a random
//             number or read the time, its run as a read does not count, whatever it has drawn.
// Threads:    any. Each thread that runs scripts has its own interpreter. A read on the event loop
//             is limited to kMaxEventLoopLuaSteps.
#ifndef SESHAT_ADD_ONS_SCRIPT_SCRIPT_RUNS_HPP
#define SESHAT_ADD_ONS_SCRIPT_SCRIPT_RUNS_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/add_ons/script/lua.hpp"
#include "seshat/base/hash.hpp"
#include "seshat/base/random.hpp"
#include "seshat/format/subscriber_list.hpp"
#include "seshat/kv/apply.hpp"
#include "seshat/kv/arguments.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/script_source.hpp"
#include "seshat/kv/key_scope.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/kv/library_function.hpp"
#include "seshat/kv/permissions.hpp"
#include "seshat/kv/script_calls.hpp"
#include "seshat/resp.hpp"

namespace seshat::script_commands {

inline constexpr std::string_view kUnknownScriptError =
    "NOSCRIPT No matching script. Please use EVAL.";

// The parsed shebang line of a script, such as "#!lua flags=no-writes".
struct ParsedShebang {
  std::string_view source_after_shebang;  // the rest of the script, after the shebang
  std::uint32_t flags = 0;  // bits for the shebang's flags; see script::kFunctionFlagNames
  std::string error = {};   // error text if the script is invalid, else empty
};

inline void parse_shebang_flags(std::string_view flag_list, ParsedShebang& shebang) {
  while (!flag_list.empty() && shebang.error.empty()) {
    const std::string_view flag = flag_list.substr(0, flag_list.find(','));
    flag_list.remove_prefix(std::min(flag.size() + 1, flag_list.size()));
    shebang.flags |= script::parse_function_flag(flag);
    if (script::parse_function_flag(flag) == 0) {
      shebang.error = "ERR Unexpected flag in script shebang: " + std::string(flag);
    }
  }
}

// The size limit for a script. It bounds the time that the event loop spends on the SHA-1.
inline constexpr std::size_t kMaxScriptBytes = 1 << 20;
inline constexpr std::string_view kScriptTooLargeError =
    "ERR the script is larger than 1 MB; pass data as arguments instead";

// Checks the size of a script, and parses its optional shebang line ("#!lua flags=...").
inline ParsedShebang parse_shebang(std::string_view body) {
  ParsedShebang shebang{body};
  if (body.size() > kMaxScriptBytes) return {body, 0, std::string(kScriptTooLargeError)};
  if (!body.starts_with("#!")) return shebang;
  const std::size_t line_end = body.find('\n');
  if (line_end == body.npos) return {body, 0, "ERR Invalid script shebang"};
  shebang.source_after_shebang = body.substr(line_end);
  std::string_view unparsed_text = body.substr(2, line_end - 2);
  const auto take_word = [&] {
    const std::string_view word = unparsed_text.substr(0, unparsed_text.find(' '));
    unparsed_text.remove_prefix(std::min(word.size() + 1, unparsed_text.size()));
    return word;
  };
  const std::string_view engine = take_word();
  if (engine != "lua") {
    shebang.error = "ERR Unexpected engine in script shebang: " + std::string(engine);
  }
  while (!unparsed_text.empty() && shebang.error.empty()) {
    const std::string_view option = take_word();
    if (option.starts_with("flags=")) {
      parse_shebang_flags(option.substr(6), shebang);
    } else if (!option.empty()) {
      shebang.error = "ERR Unknown lua shebang option: " + std::string(option);
    }
  }
  return shebang;
}

// The position of the first key in "EVAL script numkeys key ... arg ...".
inline constexpr std::size_t kFirstKeyPosition = 3;

// Returns the error text if the numkeys argument is invalid, else "".
inline std::string_view validate_numkeys(Args args) {
  const auto key_count = resp::parse_integer(args[kFirstKeyPosition - 1]);
  if (!key_count) return "ERR value is not an integer or out of range";
  if (*key_count > static_cast<std::int64_t>(args.size() - kFirstKeyPosition)) {
    return "ERR Number of keys can't be greater than number of args";
  }
  return *key_count < 0 ? "ERR Number of keys can't be negative" : "";
}

// Returns whether the command `name` is EVALSHA or EVALSHA_RO, ignoring case.
[[nodiscard]] inline bool is_evalsha(std::string_view name) {
  return equals_ignoring_case(name.substr(0, 7), "evalsha");
}

[[nodiscard]] inline bool is_read_only_variant(std::string_view name) {
  return name.size() > 3 && equals_ignoring_case(name.substr(name.size() - 3), "_ro");
}

// Writes an error reply and returns kFound. For a read command, kFound means "replied".
inline Lookup reply_with_error(resp::Writer& reply, std::string_view text) {
  reply.error(text);
  return Lookup::kFound;
}

// Returns whether the arguments of SCRIPT FLUSH or FUNCTION FLUSH are valid: [ASYNC | SYNC].
[[nodiscard]] inline bool are_flush_options_valid(Args args) {
  return args.size() == 2 || (args.size() == 3 && (equals_ignoring_case(args[2], "async") ||
                                                   equals_ignoring_case(args[2], "sync")));
}

#ifdef SESHAT_WITH_LUA

// How many Lua instructions a read-only script may run on the event loop. They take about 2 ms.
inline constexpr std::int64_t kMaxEventLoopLuaSteps = 500'000;

inline script::Interpreter& thread_local_interpreter() {
  thread_local script::Interpreter lua;
  return lua;
}

// Returns the RESP error reply if the script can't run, else "". Does not compile the script,
// because that can take too long for the event loop.
inline std::string validate_script_without_compiling(std::string_view body) {
  std::string error_reply;
  resp::Writer reply(error_reply, resp::Protocol::kResp3);
  const ParsedShebang shebang = parse_shebang(body);
  script::Interpreter& lua = thread_local_interpreter();
  if (!lua.init_error().empty()) {
    reply.error("ERR scripts can't run here: " + std::string(lua.init_error()));
  } else if (!shebang.error.empty()) {
    reply.error(shebang.error);
  }
  return error_reply;
}

[[nodiscard]] inline bool is_select(Args args) {
  return args.size() == 2 && equals_ignoring_case(args[0], "select");
}

[[nodiscard]] inline bool is_publish(Args args) {
  return equals_ignoring_case(args[0], "publish") || equals_ignoring_case(args[0], "spublish");
}

// Returns the error text if a script may not run this PUBLISH or SPUBLISH, else "".
[[nodiscard]] inline std::string_view validate_script_publish(
    Args args, bool is_read_only, const ScriptPermissions* user_permissions) {
  if (args.size() != 3) return "ERR Wrong number of args calling Redis command from script";
  if (args[1].size() > kMaxChannelNameBytes) return kChannelTooLargeError;
  const std::string_view permission_error =
      user_permissions == nullptr ? "" : user_permissions->find_permission_error(args, {});
  if (!permission_error.empty()) return permission_error;
  return is_read_only ? "ERR Write commands are not allowed from read-only scripts." : "";
}

// Replies to a script's SELECT. Returns the selected database, or nullopt after an error reply.
// It accepts kStandardDatabaseCount databases, whatever the node's settings are. In a cluster with
// several shards, a script cannot switch databases.
[[nodiscard]] inline std::optional<std::uint32_t> run_select(
    Args args, const ScriptPermissions* user_permissions, KeyScope scope,
    std::uint32_t current_database, resp::Writer& reply) {
  const auto database = arguments::parse_database_index(args[1]);
  const std::string_view permission_error =
      user_permissions == nullptr ? ""
                                  : user_permissions->find_permission_error(
                                        args, {current_database, kStandardDatabaseCount});
  if (!permission_error.empty()) {
    reply.error(permission_error);
  } else if (!database) {
    reply.error(arguments::format_database_index_error(args[1]));
  } else if (scope.kind != KeyScope::Kind::kAll && *database != current_database) {
    reply.error(key_scope::kCrossDatabaseError);
  } else if (*database < 0 ||
             (*database >= std::int64_t{kStandardDatabaseCount} && *database != current_database)) {
    reply.error("ERR DB index is out of range");
  } else {
    reply.simple_string("OK");
    return static_cast<std::uint32_t>(*database);
  }
  return std::nullopt;
}

// Returns the error text if a script may not call the command with these arguments, else "".
[[nodiscard]] inline std::string validate_script_command(const Command* command, Args args,
                                                         bool is_read_only,
                                                         const ScriptPermissions* user_permissions,
                                                         KeyScope scope,
                                                         DatabaseSelection selection) {
  if (command == nullptr) return std::string(unknown_command_error(args));
  if (!has_valid_arity(*command, args.size())) {
    return "ERR Wrong number of args calling Redis command from script";
  }
  if ((command->flags & (kNoScript | kNoMulti)) != 0) {
    return "ERR This Redis command is not allowed from script";
  }
  const std::string_view permission_error =
      user_permissions == nullptr
          ? ""
          : user_permissions->find_permission_error(*command, args, selection);
  if (!permission_error.empty()) return std::string(permission_error);
  const std::string_view scope_error = key_scope::find_script_scope_error(scope, *command, args);
  if (!scope_error.empty()) return std::string(scope_error);
  const bool passes_read_only_check = !is_read_only || !command->is_write();
  return passes_read_only_check ? "" : "ERR Write commands are not allowed from read-only scripts.";
}

// Builds a ScriptCall whose KEYS and ARGV come from the request `args`, which must be valid.
[[nodiscard]] inline script::ScriptCall make_script_call(Args args, std::string_view sha1,
                                                         std::string_view source) {
  const auto key_count =
      static_cast<std::size_t>(*resp::parse_integer(args[kFirstKeyPosition - 1]));
  return {sha1, source, args.subspan(kFirstKeyPosition, key_count),
          args.subspan(kFirstKeyPosition + key_count)};
}

// The base class for handlers of redis.call(). A script and its commands share one limit: Lua
// instructions and data accesses are charged to the same work budget.
template <class Rows>
class BudgetedScriptHost : public script::ScriptHost {
 public:
  // Returns how many steps (Lua instructions) the script may still run, or -1 if it is over its
  // limit.
  [[nodiscard]] std::int64_t steps_left() const {
    if (rows_.is_over_budget()) return -1;
    return static_cast<std::int64_t>(std::min(rows_.remaining_work_units() / kWorkPerLuaInstruction,
                                              max_steps_between_commands_));
  }
  // Charges the script's recent work against the work limit, and returns how many more Lua
  // instructions the script may run. The charge covers the instructions and ACL checks since the
  // previous call. `unused_steps` is the unused part of the previous allowance.
  std::int64_t sync_step_budget(std::int64_t unused_steps) final {
    const std::uint64_t acl_work_units =
        user_permissions_ != nullptr ? user_permissions_->take_spent_work_units() : 0;
    (void)rows_.try_charge_work(static_cast<std::uint64_t>(granted_steps_ - unused_steps) *
                                    kWorkPerLuaInstruction +
                                acl_work_units);
    return granted_steps_ = steps_left();
  }

  bool run_command(Args args, resp::Protocol protocol, std::string& reply) final {
    const Command* const command = known_commands_.find(args);
    const bool may_continue = handle_command(command, args, protocol, reply);
    if (script_call_recorder_ != nullptr && command != nullptr)
      script_call_recorder_->record_call(command->name, selected_database(), args,
                                         reply.starts_with('-'));
    const bool should_record_read_keys =
        script_call_recorder_ != nullptr && script_call_recorder_->is_tracking_keys() &&
        command != nullptr && command->has_flag(kReadOnly) &&
        has_valid_arity(*command, args.size()) &&
        denial_reason_from_error(std::string_view(reply).substr(reply.empty() ? 0 : 1)) ==
            DenialReason::kNone;
    if (should_record_read_keys)
      for_each_key(*command, args,
                   [this](std::string_view key) { script_call_recorder_->record_key_read(key); });
    return may_continue;
  }

 protected:
  BudgetedScriptHost(const BudgetedRows<Rows>& rows, std::string_view acl_rules_text,
                     ScriptCallRecorder* recorder, const CommandIndex& commands,
                     std::uint64_t max_steps_without_command = Budget::kUnlimited)
      : known_commands_(commands),
        user_permissions_(
            cached_script_permissions(acl_rules_text, known_commands_.all_commands())),
        rows_(rows),
        max_steps_between_commands_(max_steps_without_command),
        granted_steps_(steps_left()),
        script_call_recorder_(recorder) {}

  // Executes one command that the script has called. Returns whether the script may continue.
  // `command` is null if the command is unknown.
  virtual bool handle_command(const Command* command, Args args, resp::Protocol protocol,
                              std::string& reply) = 0;
  [[nodiscard]] virtual std::uint32_t selected_database() const = 0;

  // Records whether the command uses a database or slot that the script has not declared. `seshat
  // reshard` warns about such scripts. `script_args` holds the arguments of EVAL or FCALL.
  void record_if_undeclared_access(const Command* command, Args args, Args script_args) {
    if (script_call_recorder_ == nullptr || command == nullptr ||
        !has_valid_arity(*command, args.size()))
      return;
    const bool switches_database =
        is_select(args) && resp::parse_integer(args[1]) != selected_database();
    if (switches_database || !key_scope::find_cross_shard_error(*command, args, true).empty())
      return script_call_recorder_->record_cross_shard_marker(
          ScriptCallRecorder::kCrossDatabaseMarker);
    if (selected_database() != 0) return;
    const KeyScope declared_scope =
        script_args.size() <= kFirstKeyPosition || script_args[kFirstKeyPosition - 1] == "0"
            ? KeyScope{KeyScope::Kind::kNone}
            : KeyScope{KeyScope::Kind::kSlot, slot_of(script_args[kFirstKeyPosition])};
    if (!key_scope::find_script_scope_error(declared_scope, *command, args).empty())
      script_call_recorder_->record_cross_shard_marker(ScriptCallRecorder::kCrossSlotMarker);
  }

  const CommandIndex& known_commands_;
  const ScriptPermissions* const user_permissions_;  // null: the user is unrestricted

 private:
  const BudgetedRows<Rows>& rows_;
  const std::uint64_t max_steps_between_commands_;
  std::int64_t granted_steps_;  // the script's latest allowance of Lua instructions
  ScriptCallRecorder* const script_call_recorder_;
};

// ---- Log entries --------------------------------------------------------------------------------

// Returns how many steps (Lua instructions) a script may run without calling a command. This limit
// stops an endless Lua loop well before the log entry's work limit would.
[[nodiscard]] inline std::uint64_t max_steps_between_commands(Keyspace& keyspace) {
  return std::max(Operation::kDefaultMaxSteps,
                  keyspace.rows().budget().max_work_units / kWorkPerLuaInstruction / 4);
}

// Executes redis.call() for a script whose log entry is being applied.
class LogEntryScriptHost final : public BudgetedScriptHost<Batch> {
 public:
  LogEntryScriptHost(const CommandToApply& invocation, std::uint32_t script_flags)
      : BudgetedScriptHost(
            invocation.keyspace.rows(), invocation.permissions,
            invocation.keyspace.script_call_recorder(),
            commands_for_scripts(invocation.keyspace.cluster_version(), invocation.add_ons),
            max_steps_between_commands(invocation.keyspace)),
        script_invocation_(invocation),
        per_command_budget_{invocation.keyspace.memory_limit_bytes(
                                invocation.budget->max_memory_bytes, invocation.max_memory_bytes),
                            invocation.budget->max_work_units},
        is_read_only_((script_flags & script::kNoWritesFlag) != 0),
        may_use_disk_reserve_((script_flags & script::kAllowOomFlag) != 0) {
    if (may_use_disk_reserve_) invocation.keyspace.allow_quota_reserve();
  }

  // Executes one command. Returns false if the log entry can't be applied now or has exceeded a
  // limit.
  bool handle_command(const Command* command, Args args, resp::Protocol protocol,
                      std::string& reply) override {
    const bool may_continue = execute_command(command, args, protocol, reply);
    kv::undo_if_limit_error(script_invocation_, reply);
    return may_continue && !script_invocation_.keyspace.has_exceeded_limit();
  }
  // Returns the extra steps (Lua instructions) to charge for an expensive command.
  [[nodiscard]] std::uint64_t extra_steps_for_command(Args args) const override {
    return extra_steps_for_introspection(known_commands_, args);
  }
  [[nodiscard]] std::optional<bool> is_command_allowed(Args args) const override {
    return is_permitted_by_acl(known_commands_, args, user_permissions_, database_selection());
  }

 private:
  // Executes one command that the script has called. Returns whether the script may continue.
  bool execute_command(const Command* command, Args args, resp::Protocol protocol,
                       std::string& reply) {
    resp::Writer writer(reply, protocol);
    record_if_undeclared_access(command, args, script_invocation_.args);
    if (is_select(args)) {
      const auto database = run_select(args, user_permissions_, script_invocation_.scope,
                                       script_invocation_.keyspace.selected_database(), writer);
      if (database) script_invocation_.keyspace.select(*database);
      return true;
    }
    if (is_publish(args)) {
      publish(args, writer);
      return is_within_memory_limit();
    }
    std::string error_text =
        validate_script_command(command, args, is_read_only_, user_permissions_,
                                script_invocation_.scope, database_selection());
    if (error_text.empty())
      error_text = kv::argument_size_error(*command, args, script_invocation_);
    if (!error_text.empty()) {
      writer.error(error_text);
      return true;
    }
    if (!command->accesses_keys()) {
      run_keyless_command(known_commands_, *command, args, script_invocation_.keyspace.now_ms(),
                          writer);
      return true;
    }
    if (command->is_write()) {
      WriteCall validation_call{nullptr, command->name,
                                args,    script_invocation_.max_value_size_bytes,
                                writer,  script_invocation_.keyspace.selected_database()};
      validation_call.database_count = script_invocation_.database_count;
      validation_call.command_to_apply = &script_invocation_;
      command->write(validation_call);
      if (!reply.empty()) return true;
    }
    if (command->has_flag(kDenyOom) &&
        script_invocation_.disk_state >=
            (may_use_disk_reserve_ ? DiskSpaceState::kFull : DiskSpaceState::kLow)) {
      script_invocation_.keyspace.mark_limit_exceeded(Outcome::kOutOfDisk);
      return false;
    }
    may_use_disk_reserve_ = may_use_disk_reserve_ || command->is_write();
    const Keyspace& keyspace = script_invocation_.keyspace;
    CommandToApply to_apply{
        script_invocation_.keyspace, args, script_invocation_.max_value_size_bytes, reply,
        &per_command_budget_,        true, script_invocation_.max_key_size_bytes,   protocol};
    to_apply.database_count = script_invocation_.database_count;
    (void)kv::apply_command(to_apply);
    return !keyspace.failed() && !keyspace.is_over_budget() && is_within_memory_limit();
  }
  [[nodiscard]] std::uint32_t selected_database() const override {
    return script_invocation_.keyspace.selected_database();
  }
  [[nodiscard]] DatabaseSelection database_selection() const {
    return {selected_database(), script_invocation_.database_count};
  }
  [[nodiscard]] bool is_within_memory_limit() const {
    return script_invocation_.keyspace.written_bytes() <= per_command_budget_.max_memory_bytes;
  }
  // Publishes a message. The nodes have different subscribers, so the reply counts those that the
  // entry lists.
  void publish(Args args, resp::Writer& reply) {
    const std::string_view error_text =
        validate_script_publish(args, is_read_only_, user_permissions_);
    if (!error_text.empty()) return reply.error(error_text);
    const bool is_sharded = equals_ignoring_case(args[0], "spublish");
    Keyspace& keyspace = script_invocation_.keyspace;
    keyspace.publish(is_sharded, args[1], args[2]);
    const std::string_view subscribers = script_invocation_.subscribers;
    if (subscribers.empty()) return reply.integer(0);
    constexpr std::uint64_t kMaxMatchSteps = 2048;  // the script pays for other clients' patterns
    GlobMatcher glob(kMaxMatchSteps);
    reply.integer(subscriber_list::count_receivers(
        subscribers, is_sharded ? SubscriptionKind::kShardChannel : SubscriptionKind::kChannel,
        args[1], script_invocation_.args.subspan(kFirstKeyPosition), glob));
    (void)keyspace.rows().try_charge_work(subscribers.size() + glob.steps_used());
  }

  const CommandToApply& script_invocation_;
  const Budget per_command_budget_;
  const bool is_read_only_;
  // Whether the script may add data while disk space is low. True if the script has the flag
  // allow-oom, or has already run a write command.
  bool may_use_disk_reserve_;
};

// Charges the cost of compiling `script` to the log entry's work limit. The entry's first script is
// free, and so are repeats of its recent scripts (see ScriptCompileTracker).
inline void charge_compilation_work(Keyspace& keyspace, const script::ScriptCall& script) {
  const script::Interpreter::CompileResult& compile_result =
      thread_local_interpreter().last_compile_result();
  const std::uint64_t work_units = compile_result.steps * kWorkPerLuaInstruction;
  const std::uint64_t script_id =
      compile_result.is_cached ? fnv1a(script.sha1) : keyspace.next_random();
  if (keyspace.script_compile_tracker().record_script_run(script_id)) {
    (void)keyspace.rows().try_charge_work(work_units);
  } else if (compile_result.was_cache_miss) {
    keyspace.script_compile_tracker().uncharged_work_units += work_units;
  }
}

// Runs a script or function and appends its reply. Returns false if it could not be compiled.
inline bool run_script_for_log_entry(const CommandToApply& invocation,
                                     const script::ScriptCall& script, std::uint32_t script_flags) {
  Keyspace& keyspace = invocation.keyspace;
  if (!thread_local_interpreter().init_error().empty() || invocation.budget == nullptr) {
    keyspace.mark_read_failed();
    return false;
  }
  LogEntryScriptHost host(invocation, script_flags);
  script::Limits limits;
  limits.max_steps = host.steps_left();
  limits.must_finish_quickly = keyspace.rows().budget().must_finish_quickly;
  limits.max_reply_bytes = invocation.budget->max_memory_bytes;
  if (invocation.max_memory_bytes != 0) limits.max_memory_bytes = invocation.max_memory_bytes;
  limits.random_seed = static_cast<std::uint32_t>(keyspace.next_random());
  resp::Writer reply(invocation.reply, resp::Protocol::kResp3);
  const script::StopReason stop_reason =
      thread_local_interpreter().run(script, limits, host, reply);
  if (stop_reason == script::StopReason::kStepLimit)
    keyspace.mark_limit_exceeded(Outcome::kOutOfSteps);
  if (stop_reason == script::StopReason::kReplyTooLarge)
    keyspace.mark_limit_exceeded(Outcome::kReplyTooLarge);
  if (stop_reason != script::StopReason::kNone) keyspace.mark_limit_exceeded();
  charge_compilation_work(keyspace, script);
  return thread_local_interpreter().last_compile_result().succeeded;
}

// Returns whether a command may compile Lua code on this thread. On the event loop, compiling would
// take too long, so the function returns false and the log entry is retried on another thread.
[[nodiscard]] inline bool try_begin_compile(Keyspace& keyspace) {
  if (keyspace.rows().budget().must_finish_quickly) keyspace.rows().mark_over_budget();
  return !keyspace.is_over_budget();
}

// ---- Reads --------------------------------------------------------------------------------------

// Executes redis.call() for a script that runs as a read.
class ReadPathScriptHost final : public BudgetedScriptHost<const OrderedMap> {
 public:
  ReadPathScriptHost(const ReadCall& read_call, const BudgetedMap& map, bool is_read_only)
      : BudgetedScriptHost(map, read_call.permissions, read_call.call_recorder,
                           commands_for_scripts(read_call.cluster_version, read_call.add_ons),
                           read_call.max_steps_between_commands),
        read_call_(read_call),
        budgeted_map_(map),
        is_read_only_(is_read_only),
        selected_database_(read_call.database) {}

  bool handle_command(const Command* command, Args args, resp::Protocol protocol,
                      std::string& reply) override {
    resp::Writer writer(reply, protocol);
    record_if_undeclared_access(command, args, read_call_.args);
    if (is_select(args)) {
      selected_database_ =
          run_select(args, user_permissions_, read_call_.scope, selected_database_, writer)
              .value_or(selected_database_);
      return true;
    }
    const bool is_publish_call = is_publish(args);
    const std::string error_text =
        is_publish_call
            ? std::string(validate_script_publish(args, is_read_only_, user_permissions_))
            : validate_script_command(command, args, is_read_only_, user_permissions_,
                                      read_call_.scope, database_selection());
    if (!error_text.empty()) {
      writer.error(error_text);
      return true;
    }
    if (is_publish_call || command->is_write()) return stop_script(Lookup::kAbsent);
    // SRANDMEMBER, HRANDFIELD, ZRANDMEMBER and RANDOMKEY.
    has_drawn_ = has_drawn_ || command->name == "time" ||
                 command->name.substr(0, 5).find("rand") != std::string_view::npos;
    if (!command->accesses_keys()) {
      run_keyless_command(known_commands_, *command, args, expiry_check_times_.latest_time_ms(),
                          writer);
      return true;
    }
    std::uint32_t storage_number = read_call_.database_storage_number;
    if (selected_database_ != read_call_.database) {
      std::string row;
      AppliedState state;
      const Lookup lookup = read_applied_state(budgeted_map_, row, state);
      if (lookup != Lookup::kFound && lookup != Lookup::kAbsent) return stop_script(lookup);
      storage_number = state.databases.storage_number(selected_database_);
    }
    record_key_accesses(read_call_.key_access_times, *command, args, selected_database_);
    ReadScratch scratch;
    ReadCall command_read_call{budgeted_map_, args, 0, scratch, expiry_check_times_};
    command_read_call.first_key_position = kNoKeyPosition;
    command_read_call.database = selected_database_;
    command_read_call.database_storage_number = storage_number;
    command_read_call.is_in_transaction_or_script = true;
    command_read_call.random_seed = splitmix64(random_state_);
    command_read_call.budget = {read_call_.budget.max_memory_bytes, Budget::kUnlimited,
                                read_call_.budget.must_finish_quickly};
    const Lookup lookup = command->read(command_read_call, writer);
    if (budgeted_map_.is_over_budget()) return false;
    if (lookup != Lookup::kFound) return stop_script(lookup);
    // Stop the script if the command has exceeded its budget. A script that ran on the event loop
    // is then retried on another thread.
    return !scratch.is_budget_exceeded ||
           (read_call_.budget.must_finish_quickly && stop_script(Lookup::kNotInMemory));
  }
  [[nodiscard]] std::uint64_t extra_steps_for_command(Args args) const override {
    return extra_steps_for_introspection(known_commands_, args);
  }
  [[nodiscard]] std::optional<bool> is_command_allowed(Args args) const override {
    return is_permitted_by_acl(known_commands_, args, user_permissions_, database_selection());
  }
  // Returns why the script was stopped: kAbsent if it tried to write, or else the result of the
  // read that failed. Returns kFound if the script was not stopped.
  [[nodiscard]] Lookup stop_reason() const { return stop_reason_; }
  // Returns whether the script has called a command whose reply differs from run to run.
  [[nodiscard]] bool has_drawn() const { return has_drawn_; }

 private:
  [[nodiscard]] std::uint32_t selected_database() const override { return selected_database_; }
  // A log entry has at least the standard databases, and both ways to run a script must agree.
  [[nodiscard]] DatabaseSelection database_selection() const {
    return {selected_database_, std::max(read_call_.database_count, kStandardDatabaseCount)};
  }
  // Records why the script must stop, and returns false.
  [[nodiscard]] bool stop_script(Lookup reason) {
    stop_reason_ = reason;
    return false;
  }

  const ReadCall& read_call_;
  const ExpiryCheckTimes expiry_check_times_ = read_call_.expiry_check_times();
  const BudgetedMap& budgeted_map_;
  const bool is_read_only_;
  std::uint32_t selected_database_;
  Lookup stop_reason_ = Lookup::kFound;
  std::uint64_t random_state_ = read_call_.random_seed;
  bool has_drawn_ = false;
};

// Runs a script without a log entry and appends its reply. Returns kAbsent if the script wants to
// write, and kNotInMemory if it must run on another thread.
inline Lookup run_script_as_read(const ReadCall& call, const script::ScriptCall& script,
                                 bool is_read_only, resp::Writer& reply) {
  script::Interpreter& lua = thread_local_interpreter();
  if (!lua.init_error().empty()) {
    return reply_with_error(reply, "ERR scripts can't run here: " + std::string(lua.init_error()));
  }
  script::Limits limits;
  limits.must_finish_quickly = call.budget.must_finish_quickly;
  limits.max_steps = limits.must_finish_quickly ? kMaxEventLoopLuaSteps
                                                : static_cast<std::int64_t>(call.max_steps);
  const BudgetedMap budgeted_map(
      call.rows, static_cast<std::uint64_t>(limits.max_steps) * kWorkPerLuaInstruction);
  ReadPathScriptHost host(call, budgeted_map, is_read_only);
  limits.max_steps = host.steps_left();
  limits.max_reply_bytes = call.budget.max_memory_bytes;
  if (call.max_memory_bytes != 0) limits.max_memory_bytes = call.max_memory_bytes;
  limits.random_seed = static_cast<std::uint32_t>(call.random_seed);
  const std::size_t reply_size_before_script = reply.size();
  const std::uint64_t draw_count_before = lua.random_draw_count();
  const script::StopReason interpreter_stop_reason = lua.run(script, limits, host, reply);
  const bool has_drawn = host.has_drawn() || lua.random_draw_count() != draw_count_before;
  if (has_drawn && !is_read_only && host.stop_reason() != Lookup::kFailed &&
      !is_proven_read_only(script.body, commands_for_scripts(call.cluster_version, call.add_ons))) {
    reply.cut_back(reply_size_before_script);
    call.scratch.has_script_drawn = true;
    return Lookup::kAbsent;
  }
  if (host.stop_reason() != Lookup::kFound) return host.stop_reason();
  if (interpreter_stop_reason != script::StopReason::kNone) {
    if (call.budget.must_finish_quickly) return Lookup::kNotInMemory;
    if (!is_read_only_variant(call.args[0])) return Lookup::kAbsent;  // an entry has other limits
    if (interpreter_stop_reason == script::StopReason::kReplyTooLarge)
      return reply_with_error(reply,
                              std::string(kScriptStoppedErrorPrefix).append(kReplySizeLimitReason));
    return reply_with_error(
        reply, std::string(kScriptStoppedErrorPrefix)
                   .append(budgeted_map.is_over_budget() ? kStepLimitReason : kMemoryLimitReason));
  }
  return Lookup::kFound;
}

#else

inline std::string validate_script_without_compiling(std::string_view /*body*/) {
  return "-" + std::string(script::kLuaUnavailableError) + "\r\n";
}

#endif

}  // namespace seshat::script_commands

#endif  // SESHAT_ADD_ONS_SCRIPT_SCRIPT_RUNS_HPP
