// SPDX-License-Identifier: Apache-2.0
// seshat/kv.hpp - turns a write command into a log entry, and applies the commands of entries.
//
//   SET k v ──> check_write(): validates the arguments ──> operation_of() ──> log entry
//   log entry ──> apply_command(): runs on every replica ──> Outcome ──> reply_outcome()
//
// kv/commands.hpp has the table of all commands that access keys. kv/apply.hpp declares and
// describes apply_command(), so that transactions and scripts can call it.
//
// Threads: only the thread that applies entries calls apply_command(); any thread calls the rest.
#ifndef SESHAT_KV_HPP
#define SESHAT_KV_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <iterator>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/glob.hpp"
#include "seshat/config/profile.hpp"
#include "seshat/format/error_codes.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv/apply.hpp"
#include "seshat/kv/budgets/quota.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands.hpp"
#include "seshat/kv/key_scope.hpp"
#include "seshat/kv/outbox.hpp"
#include "seshat/kv/shards/moved_rows.hpp"
#include "seshat/kv/transaction.hpp"
#include "seshat/kv/users.hpp"
#include "seshat/resp.hpp"

namespace seshat::kv {

// Returns the limit for the total size of a transaction's writes and replies: the largest value
// plus 32 MB. The event loop can copy that much without missing heartbeats.
[[nodiscard]] constexpr std::uint64_t max_transaction_size(std::uint64_t max_value_size_bytes) {
  return (32ULL << 20) + max_value_size_bytes;
}

// The limits for a request, in addition to those of the protocol (resp::Limits).
struct Limits {
  std::size_t max_key_size_bytes = 256;
  std::size_t max_value_size_bytes = 65'536;
  // The maximum size of one request, and of all requests queued after MULTI together.
  std::size_t max_request_size_bytes = 1 << 20;
  // The maximum total size of a transaction's writes and replies.
  std::uint64_t max_transaction_size_bytes = max_transaction_size(65'536);
  // Number of databases that clients may select.
  std::uint32_t database_count = kStandardDatabaseCount;
  std::uint64_t max_memory_bytes = 0;       // memory limit of scripts that run as reads; 0: 256 MB
  std::uint64_t retry_timeout_ms = 30'000;  // how long to retry if keys are locked or moving
  // The CPU limit of a read, and of a read-only script between two commands. A step is about the
  // work of one Lua instruction.
  std::uint64_t max_steps_per_read = kMinReadStepLimit;
  // The limit of an EVAL or EVALSHA that runs as a read, because it can't write.
  std::uint64_t max_steps_in_place_of_write = kMinReadStepLimit;
  bool has_strict_pipeline_order = false;  // see client.pipeline_order
  std::string_view disabled_add_ons = {};  // is_proposable() refuses their commands

  [[nodiscard]] std::uint32_t extra_database_count() const {
    return database_count - std::min(database_count, kStandardDatabaseCount);
  }
};

// Returns the read-only variant of a write command, such as SORT_RO for SORT. Returns nullptr if
// there is none, or if the request in `args` writes. The variant has the same reply and needs no
// log entry. SORT, GEORADIUS, GEORADIUSBYMEMBER and BITFIELD have such a variant
// (redis.io/commands/sort_ro).
[[nodiscard]] const Command* read_only_variant(const Command& command, Args args);
// Which limit a request exceeds.
enum class OversizedArgument : std::uint8_t { kNothing, kKey, kValue };
// Checks the keys and values in `args` against `limits`, and returns which kind is too large, if
// any. `args` begins with the command name and must fit the command's arity.
[[nodiscard]] OversizedArgument oversized_argument(const Command& command, Args args,
                                                   const Limits& limits);
// Returns the error text for a key or value that is too large. The text names the setting to raise.
[[nodiscard]] std::string too_large_error_text(OversizedArgument oversized, const Limits& limits);
// The error reply if a write such as APPEND makes a value too large. The text must be the same on
// all nodes, so it omits the configured limit. Replies count towards a transaction's size limit, so
// a longer text on one node could make the transaction fail only there.
inline constexpr std::string_view kValueTooLargeReply = "-ERR value too large\r\n";

// Writes the encoded reply `resp3` to `reply`, and converts it if the client uses RESP2. The shape
// of the RESP2 reply depends on the `command` that produced the reply. If `command` is null, only
// the types are converted. `resp3` must be a complete reply, or the process may abort.
void reply_in_client_protocol(std::string_view resp3, const Command* command, resp::Writer& reply);
// The same for the reply to a request with `arg_count` arguments, including the command's name.
void reply_in_client_protocol(std::string_view resp3, const Command& command, std::size_t arg_count,
                              resp::Writer& reply);
// Writes the client's reply for the `outcome` of an applied write or transaction. The reply is an
// error if the write exceeded a limit or must be retried. `command` may be null for a transaction.
// `limits` are only quoted in error texts.
void reply_outcome(const Outcome& outcome, const Command* command, resp::Writer& reply,
                   const Limits& limits = {});
inline constexpr std::string_view kKeyLockedOrMovingError =
    "TRYAGAIN a key is locked, or is moving to another shard; nothing was done";
inline constexpr std::string_view kReadTooLargeError =
    "ERR command too large: it reads too much at once; ask for fewer elements, or raise "
    "limits.max_steps_per_write";

// Checks the arguments of a write before it is proposed, without reading any key. Returns the
// encoded error reply, or an empty string if the arguments are valid. `database` is the client's
// selected database. Set `must_finish_quickly` if the calling thread must not be held up; slow
// checks may then be deferred until the entry is applied.
[[nodiscard]] std::string check_write(const Command& command, Args args, const Limits& limits,
                                      std::uint32_t database = 0, bool must_finish_quickly = false);
// The maximum number of keys in a DEL that is logged as OperationType::kDelete. That type has no
// work limit, so a DEL with more keys is logged as kCommand instead.
inline constexpr std::size_t kMaxCompactDeleteKeys = 16;
// Returns the log operation for a write that has passed check_write(). A simple SET or DEL in
// database 0 gets a compact type of its own (format/records.hpp). The operation refers to the bytes
// of `args`, so these bytes must outlive the operation.
[[nodiscard]] Operation operation_of(const Command& command, Args args, const Limits& limits,
                                     std::uint32_t database = 0);
// Returns whether `operation` is well formed and within `limits`. The leader checks this before it
// proposes an operation that another node has forwarded.
[[nodiscard]] bool is_proposable(const Operation& operation, const Limits& limits);
// Returns whether an `outcome` that another node has sent is well formed. `is_transaction` says
// whether the operation was a transaction or script. `reply_count` is the expected number of RESP
// replies: one for a single command, and for a transaction one per command that accesses keys.
[[nodiscard]] bool is_valid_outcome(const Outcome& outcome, bool is_transaction,
                                    std::size_t reply_count);
// =================================================================================================
// Bodies
// =================================================================================================

inline const Command* read_only_variant(const Command& command, Args args) {
  const bool is_read_only =
      command.keys.min_store_position != 0
          ? store_option_key_position(command.keys, args) == 0
          : command.is_read_only_request != nullptr && command.is_read_only_request(args);
  return is_read_only ? command_index().find(std::string(command.name) + "_ro") : nullptr;
}

// Every argument of a write command that is not a key is checked against the value size limit.
// There are two exceptions. Commands with kChecksOwnSizes check their arguments themselves, and a
// script's values are checked when the script stores them.
inline OversizedArgument oversized_argument(const Command& command, Args args,
                                            const Limits& limits) {
  bool is_key_too_large = false;
  for_each_key(command, args, [&](std::string_view key) {
    is_key_too_large = is_key_too_large || key.size() > limits.max_key_size_bytes;
  });
  if (is_key_too_large) return OversizedArgument::kKey;
  const bool should_check_values =
      command.is_write() && !command.has_flag(kChecksOwnSizes) && !command.has_flag(kScripting);
  if (!should_check_values) return OversizedArgument::kNothing;
  for (std::size_t i = 1; i < args.size(); ++i) {
    const bool is_too_large = args[i].size() > limits.max_value_size_bytes;
    if (is_too_large && !is_key_argument(command, i, args)) return OversizedArgument::kValue;
  }
  return OversizedArgument::kNothing;
}

inline std::string too_large_error_text(OversizedArgument oversized, const Limits& limits) {
  return oversized == OversizedArgument::kKey
             ? "ERR key too large: " + config::describe_exceeded_limit("limits.max_key_size_bytes",
                                                                       limits.max_key_size_bytes)
             : "ERR value too large: " +
                   config::describe_exceeded_limit("limits.max_value_size_bytes",
                                                   limits.max_value_size_bytes);
}

namespace detail {

// Flattens the pairs of a RESP3 reply for RESP2: [[a, 1], [b, 2]] becomes [a, 1, b, 2].
inline void flatten_pairs(resp::Value& reply) {
  std::vector<resp::Value> flat_elements;
  for (resp::Value& element : reply.elements) {
    if (element.kind != resp::Kind::kArray) {
      flat_elements.push_back(std::move(element));
    } else {
      std::ranges::move(element.elements, std::back_inserter(flat_elements));
    }
  }
  reply.elements = std::move(flat_elements);
}

// Converts the maps of a RESP3 reply to pairs for RESP2: {a: [...]} becomes [[a, [...]]]. Every
// null becomes a null array.
inline void convert_maps_to_pairs(resp::Value& reply) {
  if (reply.kind == resp::Kind::kNull) reply.kind = resp::Kind::kNullArray;
  if (reply.kind == resp::Kind::kMap) {
    std::vector<resp::Value> pairs;
    for (std::size_t i = 0; i + 1 < reply.elements.size(); i += 2) {
      resp::Value& pair = pairs.emplace_back();
      pair.kind = resp::Kind::kArray;
      pair.elements.push_back(std::move(reply.elements[i]));
      pair.elements.push_back(std::move(reply.elements[i + 1]));
    }
    reply.kind = resp::Kind::kArray;
    reply.elements = std::move(pairs);
  }
  for (resp::Value& element : reply.elements) convert_maps_to_pairs(element);
}

// Converts an encoded RESP3 reply to RESP2, and appends it to `reply`. Supports only the reply
// types of commands that access keys. Converts the bytes directly, because parsing a large reply
// into a resp::Value tree would be expensive.
inline void append_resp3_as_resp2(std::string_view resp3, bool writes_null_as_array,
                                  resp::Writer& reply) {
  while (!resp3.empty()) {
    const std::size_t line_end = resp3.find("\r\n");
    raft::require(line_end != resp3.npos, "the reply of an applied entry is incomplete");
    const std::string_view line_text = resp3.substr(1, line_end - 1);
    const auto length = static_cast<std::size_t>(resp::parse_integer(line_text).value_or(0));
    std::size_t consumed_bytes = line_end + 2;
    switch (static_cast<resp::Kind>(resp3[0])) {
      case resp::Kind::kBulkString:
        consumed_bytes += length + 2;
        reply.raw(resp3.substr(0, consumed_bytes));
        break;
      case resp::Kind::kSet:
        reply.array(length);
        break;
      case resp::Kind::kMap:
        reply.array(2 * length);
        break;
      case resp::Kind::kDouble:
        reply.bulk(line_text);
        break;
      case resp::Kind::kNull:
        writes_null_as_array ? reply.null_array() : reply.null();
        break;
      default:
        reply.raw(resp3.substr(0, consumed_bytes));
    }
    resp3.remove_prefix(std::min(consumed_bytes, resp3.size()));
  }
}

}  // namespace detail

// Writes a RESP3 reply in the client's protocol. Strings, integers and errors are the same in RESP2
// and RESP3.
inline void reply_in_client_protocol(std::string_view resp3, const Command* command,
                                     resp::Writer& reply) {
  constexpr std::string_view kTypesSameInResp2 = "$:+-";
  if (resp3 == kNullArrayReply) return reply.null_array();
  if (reply.protocol() == resp::Protocol::kResp3 ||
      kTypesSameInResp2.find(resp3[0]) != kTypesSameInResp2.npos) {
    return reply.raw(resp3);
  }
  const Resp2Conversion conversion =
      command != nullptr ? command->resp2_conversion : Resp2Conversion::kStandard;
  const bool may_have_any_resp_type = command == nullptr || command->has_flag(kScripting);
  if (!may_have_any_resp_type &&
      (conversion == Resp2Conversion::kStandard || conversion == Resp2Conversion::kNullArrays)) {
    return detail::append_resp3_as_resp2(resp3, conversion == Resp2Conversion::kNullArrays, reply);
  }
  resp::ReplyParser parser(resp::Limits::none());
  const resp::Status status = parser.parse(resp3);
  raft::require(status == resp::Status::kComplete, "the reply of an applied entry is incomplete");
  resp::Value parsed_reply = parser.take();
  if (conversion == Resp2Conversion::kFlatPairs) detail::flatten_pairs(parsed_reply);
  if (conversion == Resp2Conversion::kMapsAsPairs) detail::convert_maps_to_pairs(parsed_reply);
  const bool ends_with_null =
      !parsed_reply.elements.empty() && parsed_reply.elements.back().kind == resp::Kind::kNull;
  if (conversion == Resp2Conversion::kEndsWithNullArray && ends_with_null) {
    parsed_reply.elements.back().kind = resp::Kind::kNullArray;
  }
  resp::write(reply, parsed_reply);
}

inline void reply_in_client_protocol(std::string_view resp3, const Command& command,
                                     std::size_t arg_count, resp::Writer& reply) {
  if (command.resp2_conversion == Resp2Conversion::kNullArrayWithOption && is_null_reply(resp3) &&
      std::cmp_greater(arg_count, -command.arity))
    return reply.null_array();
  reply_in_client_protocol(resp3, &command, reply);
}

// Returns the error text for a write that was undone because it exceeded a limit. `limit` is an
// Outcome::Limit. `command` may be null for a transaction.
inline std::string limit_error_text(std::int64_t limit, const Command* command,
                                    const Limits& limits) {
  const std::string rollback_suffix = "; nothing was done";
  const auto error_with_reason = [&](const std::string& reason) {
    if (command == nullptr || command->kind == CommandKind::kExec)
      return "ERR transaction too large: " + reason + rollback_suffix;
    if (command->has_flag(kScripting)) return std::string(kScriptStoppedErrorPrefix) + reason;
    return format_error(ErrorCode::kCommandTooLarge, reason + rollback_suffix);
  };
  switch (limit) {
    case Outcome::kOutOfSteps:
      return error_with_reason(std::string(kStepLimitReason));
    case Outcome::kKilled:
      return "ERR a slow write was killed by SCRIPT KILL" + rollback_suffix;
    case Outcome::kOutOfDisk:
      return std::string(kDiskFullError);
    case Outcome::kQuotaReached:
      return std::string(kQuotaError) + rollback_suffix;
    case Outcome::kKeyTooLarge:
      return too_large_error_text(OversizedArgument::kKey, limits) + rollback_suffix;
    case Outcome::kValueTooLarge:
      return too_large_error_text(OversizedArgument::kValue, limits) + rollback_suffix;
    case Outcome::kChannelTooLarge:
      return std::string(kChannelTooLargeError) + rollback_suffix;
    case Outcome::kPatternTooSlow:
      return std::string(kPatternTooSlowError) + rollback_suffix;
    case Outcome::kReplyTooLarge:
      return error_with_reason(std::string(kReplySizeLimitReason));
    default:
      break;
  }
  return error_with_reason(std::string(kMemoryLimitReason));
}

inline void reply_outcome(const Outcome& outcome, const Command* command, resp::Writer& reply,
                          const Limits& limits) {
  switch (outcome.kind) {
    case Outcome::Kind::kInteger:
      return reply.integer(outcome.integer);
    case Outcome::Kind::kReply:
      return reply_in_client_protocol(outcome.reply, command, reply);
    case Outcome::Kind::kAborted:
      return reply.null_array();
    case Outcome::Kind::kLimitExceeded:
      return reply.error(limit_error_text(outcome.detail_as<Outcome::Limit>(), command, limits));
    case Outcome::Kind::kRetry:
      return reply.error(kKeyLockedOrMovingError);
    case Outcome::Kind::kOk:
      break;
  }
  reply.simple_string("OK");
}

// ---- Writes -------------------------------------------------------------------------------------

inline std::string check_write(const Command& command, Args args, const Limits& limits,
                               std::uint32_t database, bool must_finish_quickly) {
  std::string error_reply;
  resp::Writer reply(error_reply, resp::Protocol::kResp2);
  WriteCall call{nullptr,  command.name,         args, limits.max_value_size_bytes, reply,
                 database, limits.database_count};
  call.may_defer_slow_checks = must_finish_quickly;
  command.write(call);
  return error_reply;
}

namespace detail {

// Returns the command that `args` names. Returns nullptr for an unknown command, a wrong number of
// arguments, or an argument that exceeds `limits`.
inline const Command* find_valid_command(Args args, const Limits& limits) {
  const Command* command = find(args);
  const bool is_valid = command != nullptr && has_valid_arity(*command, args.size()) &&
                        oversized_argument(*command, args, limits) == OversizedArgument::kNothing &&
                        disabled_command_error(*command, limits.disabled_add_ons).empty();
  return is_valid ? command : nullptr;
}

// Returns whether a transaction is within the size limits that a client's connection enforces.
inline bool is_within_transaction_limits(const Operation& operation,
                                         const DecodedTransaction& transaction,
                                         const Limits& limits) {
  std::uint64_t size_bytes = 0;
  for (const auto& [database, args] : transaction.commands) {
    size_bytes += TransactionQueue::command_size_bytes(args);
    // A single command that spans several shards is also logged as a transaction. The client did
    // not use MULTI for it, so do not count the overhead that MULTI adds for each argument.
    if (transaction.commands.size() == 1) size_bytes -= args.size() * sizeof(std::string);
  }
  return size_bytes <= limits.max_request_size_bytes &&
         operation.max_key_size_bytes <= limits.max_key_size_bytes &&
         operation.max_transaction_size_bytes <= limits.max_transaction_size_bytes;
}

// Returns whether an operation of `type` may contain `command`. Only some types allow scripts.
inline bool is_allowed_in_operation(OperationType type, const Command& command) {
  return command.accesses_keys() && (!command.has_flag(kScripting) || has_scripts(type));
}

// Returns whether `operation` holds a well-formed transaction whose commands are allowed and within
// `limits`.
inline bool is_proposable_transaction(const Operation& operation, const Limits& limits) {
  const auto transaction = decode_transaction(
      Args(operation.arguments).subspan(is_two_phase_commit_step(operation.type) ? 1 : 0));
  if (!transaction || transaction->watched_keys.size() > TransactionQueue::kMaxWatchedKeys)
    return false;
  const auto is_valid_watch = [&](const auto& watched_key) {
    return watched_key.first.size() <= limits.max_key_size_bytes &&
           watched_key.second.database < limits.database_count;
  };
  // A command for all shards is logged as a transaction, although its client did not use MULTI.
  const auto is_broadcast = [&](const Command& command) {
    return is_two_phase_commit_step(operation.type) && transaction->commands.size() == 1 &&
           command.access_scope == AccessScope::kEverything;
  };
  const auto is_valid_queued_command = [&](const DecodedTransaction::Command& queued_command) {
    const Command* command = find_valid_command(queued_command.args, limits);
    return command != nullptr && queued_command.database < limits.database_count &&
           (!command->has_flag(kNoMulti) || is_broadcast(*command)) &&
           !command->has_flag(kNotQueuedInMulti) &&
           is_allowed_in_operation(operation.type, *command);
  };
  return std::ranges::all_of(transaction->watched_keys, is_valid_watch) &&
         std::ranges::all_of(transaction->commands, is_valid_queued_command) &&
         is_within_transaction_limits(operation, *transaction, limits);
}

// Returns whether an operation that moves keys between shards is well formed.
inline bool is_proposable_move_step(const Operation& operation) {
  const std::optional<MoveStep> step = decode_move_step(operation);
  if (!step) return false;
  MovedRow row;
  for (collections::ByteReader in(step->rows); !in.at_end();) {
    if (!row.decode_from(in) ||
        (row.value && parse_value_row_key(row.key) && !codec::decode_stored_value(*row.value)))
      return false;
  }
  return true;
}

// Returns whether `operation` holds valid commands from the outbox. The outbox is a SQL table into
// which SQL transactions insert Redis commands. The commands run after their transaction commits.
inline bool is_proposable_outbox_batch(const Operation& operation, const Limits& limits) {
  const std::optional<outbox::CommandBatch> batch =
      outbox::decode_command_batch(operation.arguments);
  return batch && std::ranges::all_of(batch->rows, [&](const outbox::CommandBatch::Row& row) {
           if (outbox::is_publish_command(row.args))
             return row.args[1].size() <= kMaxChannelNameBytes;
           const Command* command = find_valid_command(row.args, limits);
           return command != nullptr && command->is_write() &&
                  row.database < limits.database_count &&
                  is_allowed_in_operation(operation.type, *command);
         });
}

}  // namespace detail

inline bool is_proposable(const Operation& operation, const Limits& limits) {
  const std::vector<std::string_view>& arguments = operation.arguments;
  if (operation.max_value_size_bytes > limits.max_value_size_bytes) return false;
  for (const std::string_view encoded_read : operation.carried_reads) {
    const Result<Operation> read = codec::decode_operation(encoded_read);
    if (!read ||
        (read->type != OperationType::kTransaction && read->type != OperationType::kScripts) ||
        !detail::is_proposable_transaction(*read, limits))
      return false;
  }
  const auto is_valid_as_command = [&](std::string_view name) {
    std::vector<std::string_view> args = {name};
    args.insert(args.end(), arguments.begin(), arguments.end());
    return detail::find_valid_command(args, limits) != nullptr;
  };
  switch (operation.type) {
    case OperationType::kSet:
      return arguments.size() == 2 && is_valid_as_command("set");
    case OperationType::kDelete:
      return is_valid_as_command("del");
    case OperationType::kCommand: {
      const Command* command = detail::find_valid_command(arguments, limits);
      return command != nullptr && command->is_write() &&
             operation.database < limits.database_count &&
             detail::is_allowed_in_operation(operation.type, *command);
    }
    case OperationType::kTransaction:
    case OperationType::kScripts:
      return detail::is_proposable_transaction(operation, limits);
    case OperationType::kOutbox:
    case OperationType::kOutboxScripts:
      return detail::is_proposable_outbox_batch(operation, limits);
    case OperationType::kCommitStep:
    case OperationType::kCommitScripts: {
      const std::optional<CommitStep> step = decode_commit_step(operation);
      return step && (step->has_commands() ? detail::is_proposable_transaction(operation, limits)
                                           : arguments.size() == 1);
    }
    case OperationType::kMoveStep:
      return detail::is_proposable_move_step(operation);
    case OperationType::kAdvanceClock:
    case OperationType::kDropSlowWrites:
    case OperationType::kTrackRemovals:
      return arguments.empty();
    case OperationType::kChangeAclUsers:
      return is_valid_user_change(arguments);
    default:
      return false;
  }
}

inline bool is_valid_outcome(const Outcome& outcome, bool is_transaction, std::size_t reply_count) {
  if (outcome.kind == Outcome::Kind::kLimitExceeded) return true;
  if (outcome.kind == Outcome::Kind::kAborted) return is_transaction;
  if (outcome.kind != Outcome::Kind::kReply) return !is_transaction;
  std::string_view unparsed_replies = outcome.reply;
  for (std::size_t i = 0; i < reply_count; ++i) {
    resp::ReplyParser parser(resp::Limits::none());
    if (parser.parse(unparsed_replies) != resp::Status::kComplete) return false;
    unparsed_replies.remove_prefix(parser.consumed());
  }
  return unparsed_replies.empty();
}

inline Operation operation_of(const Command& command, Args args, const Limits& limits,
                              std::uint32_t database) {
  Operation operation;
  const bool is_set_with_options =
      command.compact_operation_type == OperationType::kSet && args.size() > 3;
  const bool uses_compact_type = command.compact_operation_type != OperationType::kCommand &&
                                 database == 0 && !is_set_with_options &&
                                 args.size() - 1 <= kMaxCompactDeleteKeys;
  if (uses_compact_type) {
    operation.type = command.compact_operation_type;
    operation.arguments.assign(args.begin() + 1, args.end());
    return operation;
  }
  operation.type = OperationType::kCommand;
  operation.max_value_size_bytes = limits.max_value_size_bytes;
  operation.database = database;
  operation.extra_database_count = limits.extra_database_count();
  operation.arguments.assign(args.begin(), args.end());
  return operation;
}

// ---- Log entries (kv/apply.hpp) -----------------------------------------------------------------

// Checks the key and value sizes of a command that a script calls. Returns an error text, or "".
// The limits come from the log entry, so all replicas agree.
inline std::string_view argument_size_error(const Command& command, Args args,
                                            const CommandToApply& to_apply) {
  Limits limits;
  limits.max_key_size_bytes = to_apply.max_key_size_bytes;
  limits.max_value_size_bytes = to_apply.max_value_size_bytes;
  const OversizedArgument oversized = oversized_argument(command, args, limits);
  if (oversized == OversizedArgument::kNothing) return {};
  return oversized == OversizedArgument::kKey ? "ERR key too large" : "ERR value too large";
}

// Undoes the running transaction or script if `reply` reports an exceeded limit. This applies only
// to limits that Redis does not have, such as the key size.
inline void undo_if_limit_error(const CommandToApply& to_apply, std::string_view reply) {
  if (!reply.starts_with('-') || to_apply.budget == nullptr) return;
  static constexpr std::pair<std::string_view, Outcome::Limit> kLimitsByErrorPrefix[] = {
      {"ERR key too large", Outcome::kKeyTooLarge},
      {"ERR value too large", Outcome::kValueTooLarge},
      {kChannelTooLargeError, Outcome::kChannelTooLarge},
      {kPatternTooSlowError, Outcome::kPatternTooSlow},
      {kQuotaError, Outcome::kQuotaReached},
      {"ERR reply too large", Outcome::kReplyTooLarge}};
  for (const auto& [error_prefix, limit] : kLimitsByErrorPrefix) {
    if (reply.substr(1).starts_with(error_prefix)) to_apply.keyspace.mark_limit_exceeded(limit);
  }
}

// Returns the keys in a request, or none if its command is unknown or has the wrong arity.
inline std::vector<std::string_view> keys_of(Args args) {
  std::vector<std::string_view> keys;
  const Command* command = args.empty() ? nullptr : find(args);
  if (command == nullptr || !has_valid_arity(*command, args.size())) return keys;
  for_each_key(*command, args, [&](std::string_view key) { keys.push_back(key); });
  return keys;
}

// Runs a write while the feed is on. What it adds to the feed counts as memory of the log entry.
inline void write_with_feed(const Command& command, WriteCall& call, FeedRecorder& feed) {
  const FeedRule outer_rule = std::exchange(feed.rule, command.feed);
  const std::size_t old_feed_bytes = feed.size_bytes();
  const std::size_t old_reply_bytes = call.reply.size();
  feed.has_change = false;
  command.write(call);
  if (command.feed == kFeedCommand && feed.has_change) {
    feed.add(call.database, {}, call.args);
    const std::string_view replies = call.command_to_apply->reply;
    if (replies.substr(old_reply_bytes).starts_with('-')) feed.add_gap();  // it ran only in part
  }
  feed.rule = outer_rule;
  if (!command.has_flag(kScripting) && command.has_flag(kWrite))  // others call further commands
    (void)call.keyspace->rows().charge_memory(feed.size_bytes() - old_feed_bytes);
}

[[nodiscard]] inline bool is_refused_by_import(const Keyspace& keyspace, const Command& command,
                                               Args args) {
  const bool may_touch_imported_database =
      keyspace.database_being_imported() &&
      !key_scope::find_cross_shard_error(command, args, true).empty();
  return (keyspace.is_locked_by_import() || may_touch_imported_database) &&
         command.has_flag(kWrite) && !command.has_flag(kScripting) &&
         !command.has_flag(kAllowedInImport);
}

inline bool apply_command(const CommandToApply& to_apply) {
  const Args args = to_apply.args;
  const Command* command = find(args);
  if (command == nullptr || !has_valid_arity(*command, args.size())) return false;
  Keyspace& keyspace = to_apply.keyspace;
  constexpr std::uint64_t kWorkPerCommand = 500;
  constexpr std::uint64_t kWorkPerArgument = 250;
  if (!keyspace.rows().try_charge_work(kWorkPerCommand + kWorkPerArgument * args.size()))
    return true;
  resp::Writer reply(to_apply.reply, to_apply.protocol);
  const std::size_t reply_size_before_command = to_apply.reply.size();
  if (is_refused_by_import(keyspace, *command, args)) {
    reply.raw(kImportInProgressReply);
    return true;
  }
  if (command->write != nullptr) {
    keyspace.set_event_names_for_command(args);
    WriteCall call{&keyspace,
                   command->name,
                   args,
                   to_apply.max_value_size_bytes,
                   reply,
                   keyspace.selected_database(),
                   to_apply.database_count,
                   &to_apply};
    call.is_blocking_retry = to_apply.is_blocking_retry;
    // A command that names its shard by a slot belongs to no database.
    if (keyspace.is_quota_reached() && command->access_scope != AccessScope::kSlot &&
        is_refused_by_quota(keyspace, command->name, args, command->has_flag(kDenyOom))) {
      reply.error(kQuotaError);
    } else if (keyspace.feed() != nullptr) {
      write_with_feed(*command, call, *keyspace.feed());
    } else {
      command->write(call);
    }
    if (!command->has_flag(kScripting))
      undo_if_limit_error(to_apply,
                          std::string_view(to_apply.reply).substr(reply_size_before_command));
    return true;
  }
  if (command->read == nullptr) return false;
  const std::uint32_t storage_number = keyspace.database_storage_number();
  record_key_accesses(keyspace.key_access_times(), *command, args, keyspace.selected_database());
  if (!to_apply.is_reply_awaited) return true;
  if (command->kind == CommandKind::kScan && keyspace.rows().budget().must_finish_quickly) {
    keyspace.rows().mark_over_budget();
    return true;
  }
  ReadScratch scratch;
  const ExpiryCheckTimes expiry_check_times{keyspace.now_ms(), keyspace.now_ms()};
  ReadCall call{keyspace.read_only_rows(), args, 0, scratch, expiry_check_times};
  call.first_key_position = kNoKeyPosition;
  call.database = keyspace.selected_database();
  call.database_storage_number = storage_number;
  if (command->keys.first == 0) call.key_count = keyspace.key_count();  // for DBSIZE
  call.is_in_transaction_or_script = true;
  call.random_seed = keyspace.next_random();
  call.cluster_version = keyspace.cluster_version();
  call.add_ons = to_apply.add_ons;
  if (to_apply.budget != nullptr) call.budget = *to_apply.budget;
  call.budget.must_finish_quickly = keyspace.rows().budget().must_finish_quickly;
  if (command->read(call, reply) != Lookup::kFound) keyspace.mark_read_failed();
  undo_if_limit_error(to_apply, std::string_view(to_apply.reply).substr(reply_size_before_command));
  if (scratch.is_budget_exceeded) keyspace.mark_limit_exceeded();
  keyspace.lookup_counts().hits += scratch.hits;
  keyspace.lookup_counts().misses += scratch.misses;
  return true;
}

}  // namespace seshat::kv

#endif  // SESHAT_KV_HPP
