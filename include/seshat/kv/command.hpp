// SPDX-License-Identifier: Apache-2.0
// seshat/kv/command.hpp - the table entry that defines a command, and its handler's arguments.
//
//   {.name = "get", .read = &get, .arity = 2, .flags = kReadOnly, .keys = {1, 1, 1}, ...}
//
// The entry answers everything that clients ask about a command (COMMAND, COMMAND DOCS, arity
// errors, which arguments are keys). The field `kind` decides how the command runs.
//
// Each header with commands ends with a table of them. kv/commands.hpp finds them by name.
// server/commands.hpp adds the commands that concern the server instead of keys.
//
// Threads: a read function may run on any thread. Writes run on the thread that applies entries.
#ifndef SESHAT_KV_COMMAND_HPP
#define SESHAT_KV_COMMAND_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/add_on.hpp"
#include "seshat/format/add_on_list.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv/apply.hpp"
#include "seshat/kv/key_access_times.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/resp.hpp"
#include "seshat/slots.hpp"

namespace seshat {

struct Command;
class InFlightRequests;                          // defined in server/requests.hpp
struct LocalCall;                                // defined in server/control.hpp
using Args = std::span<const std::string_view>;  // a command's name, followed by its arguments

// ---- What a command's function is given ---------------------------------------------------------

// The value of ReadCall::first_key_position if no hash slot was precomputed. No argument has this
// position.
inline constexpr int kNoKeyPosition = 1 << 30;
// A script that runs as a read may always execute at least this many Lua instructions. The number
// can be high, because reads do not delay writes.
inline constexpr std::uint64_t kMinReadStepLimit = 250'000'000;

// Lets a read command postpone getting the current time until it finds a key that can expire. The
// fields are the arguments of ReplicatedStore::expiry_check_times(). Only the event loop may use
// this struct.
struct LazyExpiryCheckTimes {
  const ReplicatedStore& store;
  GroupId group;
  bool is_read_only_client;  // whether the client has sent READONLY
  // Whether a log entry has advanced the clock since the request arrived.
  bool is_applied_time_fresh = false;
};

// The arguments and context of one call of a read command.
struct ReadCall {
  const OrderedMap& rows;  // they do not change during the call
  Args args;
  Slot slot;  // the slot of the first key
  ReadScratch& scratch;
  // The clock values that decide whether a key has expired, or a way to get them when needed.
  std::variant<ExpiryCheckTimes, LazyExpiryCheckTimes> expiry_clock;
  int first_key_position = 1;  // position in `args` of the key from which `slot` was computed
  std::optional<std::uint64_t> key_count = {};  // for DBSIZE; nullopt: read the count from `rows`
  // The limits on the reply's size and on CPU work. They matter only for commands that read many
  // keys or values.
  Budget budget = {};
  std::uint32_t database = 0;  // the database that the client has selected
  // The number that identifies `database` in row keys (format/databases.hpp). A scan outside a
  // transaction or script ignores this field, and reads the number from `rows`.
  std::uint32_t database_storage_number = 0;
  // The seed for commands that choose elements at random. Every replica and every attempt uses
  // the same seed. 0 means that the command picks its own seed.
  std::uint64_t random_seed = 0;
  // Where a blocking command may store the arguments for its retry. Null if the request can't
  // block.
  std::vector<std::string>* retry_args = nullptr;
  // Whether this is a retry of a blocking command that found nothing.
  bool is_blocking_retry = false;
  // This node's last access times of keys, for OBJECT IDLETIME. Null when the read runs in a log
  // entry: the times differ between replicas, but the reply must not.
  KeyAccessTimes* key_access_times = nullptr;
  std::string_view permissions = {};            // a script's ACL rules; empty: no restrictions
  std::uint64_t max_memory_bytes = 0;           // a script's memory limit, as in Operation
  KeyScope scope = {};                          // the keys that a script may use
  ScriptCallRecorder* call_recorder = nullptr;  // may be null
  // The keys that the shard does not own. Scans skip them. May be null.
  const KeySet* unowned_keys = nullptr;
  // The Seshat release whose behavior the command must follow. Only a read that runs as part of a
  // log entry may have to follow an older release.
  ClusterVersion cluster_version = ClusterVersion::kNewest;
  // In a log entry, Operation::add_ons. Otherwise a script may call all commands of this program.
  std::optional<std::string_view> add_ons = {};
  // The work limit for a script, in Lua instructions. The limit does not apply on a thread that
  // must return quickly (`budget.must_finish_quickly`).
  std::uint64_t max_steps = kMinReadStepLimit;
  std::uint64_t max_steps_between_commands = Budget::kUnlimited;
  std::uint32_t database_count = kStandardDatabaseCount;  // for a script's ACL checks
  bool is_in_transaction_or_script = false;

  // Release 1.2 looks up some keys a second time, to notice a concurrent write. That is needless
  // now, but the lookups count towards the work limit of a log entry.
  [[nodiscard]] bool must_repeat_lookups() const { return cluster_version < ClusterVersion::k2_0; }
  // Returns the clock values by which this read decides whether a key has expired.
  [[nodiscard]] ExpiryCheckTimes expiry_check_times() const;

  // Looks up `key`. Any result other than kFound or kAbsent says why the lookup did not finish.
  // `value.data` points into `scratch`.
  [[nodiscard]] Lookup get(std::string_view key, StoredValue& value) const;
  // Looks up several keys atomically. Calls visit(value) for each, with nullptr for an absent key,
  // until `visit` returns false.
  template <class Visit>
  [[nodiscard]] Lookup get_many(Args keys, Visit visit) const;
  // Converts the result of a lookup to the result of a ReadFunction. kAbsent becomes kFound,
  // because an absent key also gets a reply.
  [[nodiscard]] static Lookup treat_absent_as_found(Lookup lookup) {
    return lookup == Lookup::kAbsent ? Lookup::kFound : lookup;
  }
};

// One request of a write command. The command's function runs twice. The first call validates the
// arguments before the request is proposed. The second call executes the command when the log entry
// is applied.
struct WriteCall {
  Keyspace* keyspace;     // the data to change; null while the arguments are only validated
  std::string_view name;  // the command's name
  Args args;
  std::uint64_t max_value_size_bytes;
  resp::Writer& reply;
  std::uint32_t database = 0;  // the database that the client has selected
  std::uint32_t database_count = kStandardDatabaseCount;  // the number of databases in the cluster
  // The log entry's context; null before the request is proposed.
  const CommandToApply* command_to_apply = nullptr;
  bool is_blocking_retry = false;  // this is a retry of a blocking command
  // Whether the calling thread must return quickly. If so, the command may postpone slow argument
  // checks until its log entry is applied.
  bool may_defer_slow_checks = false;

  [[nodiscard]] bool is_validation_only() const { return keyspace == nullptr; }
  // Counts `work_units` against the work limit of the current log entry, and returns false if the
  // limit is exceeded.
  [[nodiscard]] bool try_charge_work(std::uint64_t work_units) const {
    return command_to_apply == nullptr ||
           command_to_apply->keyspace.rows().try_charge_work(work_units);
  }
  // Returns true if a blocking command is being retried and `key` now has the wrong type. The
  // command must then skip the key. As in Redis, the client keeps waiting instead of getting
  // WRONGTYPE.
  [[nodiscard]] bool should_skip_wrong_type(std::string_view key, ValueType type) const {
    const StoredValue* const value = is_blocking_retry ? keyspace->get(key) : nullptr;
    return value != nullptr && value->type != type;
  }
};

// When a key expires, as the client wrote it: EX 10, PXAT 1700000000000.
struct ExpireTimeArgument {
  enum class Kind : std::uint8_t { kSeconds, kMilliseconds, kAtSeconds, kAtMilliseconds };
  Kind kind;
  // The time argument as the client sent it, not parsed yet.
  std::string_view text;
};

[[nodiscard]] inline std::optional<ExpireTimeArgument::Kind> parse_expire_option(
    std::string_view option) {
  if (equals_ignoring_case(option, "ex")) return ExpireTimeArgument::Kind::kSeconds;
  if (equals_ignoring_case(option, "px")) return ExpireTimeArgument::Kind::kMilliseconds;
  if (equals_ignoring_case(option, "exat")) return ExpireTimeArgument::Kind::kAtSeconds;
  if (equals_ignoring_case(option, "pxat")) return ExpireTimeArgument::Kind::kAtMilliseconds;
  return std::nullopt;
}

inline void reply_invalid_expire_time(const WriteCall& call) {
  call.reply.error("ERR invalid expire time in '" + std::string(call.name) + "' command");
}

// Converts `expire_time` to milliseconds since 1970. The result may be in the past, or even
// negative. On failure, writes an error reply and returns nullopt.
[[nodiscard]] inline std::optional<std::int64_t> parse_signed_expiry_ms(
    const WriteCall& call, const ExpireTimeArgument& expire_time) {
  const auto parsed_time = resp::parse_integer(expire_time.text);
  if (!parsed_time) {
    call.reply.error("ERR value is not an integer or out of range");
    return std::nullopt;
  }
  using Kind = ExpireTimeArgument::Kind;
  const bool is_in_seconds =
      expire_time.kind == Kind::kSeconds || expire_time.kind == Kind::kAtSeconds;
  const bool is_relative =
      expire_time.kind == Kind::kSeconds || expire_time.kind == Kind::kMilliseconds;
  const std::int64_t base_ms = is_relative && !call.is_validation_only()
                                   ? static_cast<std::int64_t>(call.keyspace->now_ms())
                                   : 0;
  std::int64_t expires_at_ms = 0;
  if (__builtin_mul_overflow(*parsed_time, is_in_seconds ? 1000 : 1, &expires_at_ms) ||
      __builtin_add_overflow(expires_at_ms, base_ms, &expires_at_ms)) {
    reply_invalid_expire_time(call);
    return std::nullopt;
  }
  return expires_at_ms;
}

// Converts `expire_time` to milliseconds since 1970. An argument of 0 or less is invalid, as in
// most Redis commands. On failure, writes an error reply and returns nullopt.
[[nodiscard]] inline std::optional<std::uint64_t> parse_expiry_ms(
    const WriteCall& call, const ExpireTimeArgument& expire_time) {
  const auto parsed_time = resp::parse_integer(expire_time.text);
  if (parsed_time && *parsed_time <= 0) {
    reply_invalid_expire_time(call);
    return std::nullopt;
  }
  const auto expires_at_ms = parse_signed_expiry_ms(call, expire_time);
  if (!expires_at_ms) return std::nullopt;
  return static_cast<std::uint64_t>(*expires_at_ms);
}

// ---- The table ----------------------------------------------------------------------------------

// The RESP2 encoding of a null array. Write commands must append this constant instead of calling
// resp::Writer::null_array(). The reason: their replies are built in RESP3 and converted later, and
// RESP3 has only one kind of null. The conversion would turn that null into a RESP2 null string.
inline constexpr std::string_view kNullArrayReply = "*-1\r\n";

// The size limit for channel names and subscription patterns.
inline constexpr std::size_t kMaxChannelNameBytes = 16'384;
inline constexpr std::string_view kChannelTooLargeError =
    "ERR channel too large: a name or pattern may have at most 16384 bytes";

inline constexpr std::string_view kDiskFullError =
    "ERR disk full: less than limits.min_free_disk_mb is left on a majority of the nodes; "
    "delete keys, or free some space there";
// The prefix of the error for a stopped script. One of the next three constants is appended as the
// reason.
inline constexpr std::string_view kScriptStoppedErrorPrefix =
    "ERR the script was stopped, and nothing was changed: ";
inline constexpr std::string_view kStepLimitReason =
    "it needs more steps than limits.max_steps_per_write allows";
inline constexpr std::string_view kMemoryLimitReason =
    "it needs more memory than limits.max_memory_per_write_mb allows; Lua gets at most 256 MB of "
    "it";
inline constexpr std::string_view kReplySizeLimitReason =
    "its replies need a higher limits.max_request_size_bytes and limits.max_memory_per_write_mb, "
    "or are above 256 MB";

using LocalFunction = void (*)(const LocalCall& call);
// Executes a read command: appends the reply and returns kFound. Any other result means that
// nothing was appended.
using ReadFunction = Lookup (*)(const ReadCall& call, resp::Writer& reply);
// Executes a write command, and appends the reply. If `call.is_validation_only()`, only an error
// reply may be appended.
using WriteFunction = void (*)(WriteCall& call);
// Calls the read function `kFunction` with extra constant arguments, so that several commands can
// share one function.
template <auto kFunction, auto... kConstants>
Lookup bound_read_handler(const ReadCall& call, resp::Writer& reply) {
  return kFunction(call, reply, kConstants...);
}

// Calls the write function `kFunction` with extra constant arguments. For example, LPUSH is
// &bound_write_handler<push_and_reply, ListEnd::kLeft, MissingKeyPolicy::kCreate>.
template <auto kFunction, auto... kConstants>
void bound_write_handler(WriteCall& call) {
  kFunction(call, kConstants...);
}

// Returns how long a request may block, in ms: 0 for forever, nullopt if the request never blocks.
// The server does the waiting (server/blocked_clients.hpp). If the command replies with null, the
// server retries it once one of its keys gains an element. In MULTI and scripts, null is the final
// reply.
using BlockTimeoutFunction = std::optional<std::uint64_t> (*)(Args args);
// Returns whether these arguments make a write command read-only.
using IsReadOnlyFunction = bool (*)(Args args);
// Returns the stream consumer group that a request reads for. The server needs the group to wake
// blocked clients: a new stream entry can serve one client in each group.
using ConsumerGroupFunction = std::string_view (*)(Args args);
// Builds an AdminRequest from the arguments. If the function returns an error text, the request is
// not sent.
using AdminFunction = std::optional<std::string> (*)(Args args, AdminRequest& request);
// Begins a request that may wait, with InFlightRequests::add(), or answers it at once.
using RequestFunction = void (*)(InFlightRequests& requests, const Command& command, Args args);
// Returns the error text for a write that must not enter the log now, or "".
using RefusalFunction = std::string_view (*)(const ReplicatedStore& store, Args args);

enum class CommandKind : std::uint8_t {
  kContainer,  // has no function of its own, only subcommands
  kRead,       // looks up keys once this node may serve a linearizable read
  kScan,       // iterates over all keys, so it never runs on the event loop
  kWatch,      // WATCH: a read whose result a later EXEC checks
  kWrite,      // changes keys when its log entry is applied, on every replica
  kAdmin,      // turns its arguments into an AdminRequest, which the cluster carries out
  kLocal,      // answers from the session and the server, and never touches Raft
  kRequest,    // runs by Command::request; it is audited, and not allowed in a transaction
  // The remaining kinds are local commands that need special handling. Most of their code is in
  // server/requests/executor.hpp.
  kExec,
  kChangeUsers,
  kCountSubscribers,
  kWaitForReplicas,
  kChangeSettings,
};

// The properties of a command. The first group holds Redis' command flags, named as COMMAND shows
// them. kConnectionCategory and kDangerous are exceptions: they put the command into an ACL
// category (kv/permissions.hpp).
enum CommandFlag : std::uint32_t {
  kWrite = 1U << 0,
  kReadOnly = 1U << 1,
  kDenyOom = 1U << 2,  // the command can add data, so a full disk or quota refuses it
  kAdmin = 1U << 3,
  kNoScript = 1U << 4,
  kLoading = 1U << 5,
  kStale = 1U << 6,
  kFast = 1U << 7,
  kNoAuth = 1U << 8,
  kAllowBusy = 1U << 9,
  kSkipSlowlog = 1U << 10,
  kConnectionCategory = 1U << 11,
  kDangerous = 1U << 12,
  kPubSub = 1U << 13,
  // Properties that COMMAND does not show
  kDropsSlowWrites = 1U << 14,      // as SCRIPT KILL does (server/requests/script_kill.hpp)
  kAllowedOnFollowers = 1U << 15,   // as in Redis, followers serve the command without READONLY
  kReturnsValues = 1U << 16,        // the reply may contain a stored value for each key
  kReturnsValueWithGet = 1U << 17,  // like kReturnsValues, but only with the option GET
  kNoTouch = 1U << 18,              // does not update its keys' idle time (kv/key_access_times.hpp)
  kChecksOwnSizes = 1U << 19,       // the command checks the sizes of its arguments itself
  kScripting = 1U << 20,         // runs, stores or removes scripts: needs OperationType::kScripts
  kNoMulti = 1U << 21,           // not allowed inside a transaction
  kNotQueuedInMulti = 1U << 22,  // runs immediately inside MULTI, and is not queued
  kClearsWatches = 1U << 23,     // clears the client's watches; waits for earlier WATCHes
  kSelectsDatabase = 1U << 24,   // SELECT: changes the database of later commands
  kWaitsForEarlierReplies = 1U << 25,  // runs after all earlier requests of its client are answered
  kSubscribes = 1U << 26,              // the command subscribes to channels, as SUBSCRIBE does
  kNeedsChangeReports = 1U << 27,      // needs to know which keys change, as CLIENT TRACKING does
  kAllowedWhileSubscribed = 1U << 28,  // allowed while a RESP2 client has subscriptions
  // The command's replies are RESP3 pushes: they stay in order with Pub/Sub messages, and CLIENT
  // REPLY OFF does not suppress them.
  kRepliesWithPush = 1U << 29,
  kPublishes = 1U << 30,        // the command is PUBLISH or SPUBLISH
  kAllowedInImport = 1U << 31,  // a write that changes no key, and so also runs in a standby
};

// Which data a command accesses. This decides how the command is split over shards, like Redis'
// request_policy.
enum class AccessScope : std::uint8_t {
  kKeys,                    // the keys in the arguments
  kIndependentKeys,         // like kKeys, but each shard can process its own keys independently
  kKeysAndSortPatterns,     // the keys in the arguments, and the keys that SORT's patterns refer to
  kSlot,                    // all keys of the slot given in the arguments
  kDatabase,                // all keys of the selected database
  kTwoDatabases,            // keys of two databases
  kOptionalSecondDatabase,  // keys of two databases if the option DB is given (COPY)
  kStoredScripts,           // stored scripts, of which each shard has a copy
  kEverything,              // all keys, scripts or functions of the cluster
};

// How the replies of several shards become one, like Redis' response_policy.
enum class ReplyMergePolicy : std::uint8_t {
  kAllSucceeded,  // return the first error; if all shards succeed, return any one reply
  kOneSucceeded,  // like kAllSucceeded, but one success overrides "Library not found"
  kSum,
  kLogicalAnd,   // combine the shards' arrays with AND, element by element
  kConcatenate,  // concatenate the shards' arrays
  kInKeyOrder,   // merge the shards' arrays in the order of the request's keys
  kRandom,       // pick one of the shards' non-null replies at random
  kCursor,       // query one shard at a time; the cursor identifies the shard
};

// How a command's RESP2 reply differs from its RESP3 reply, beyond the standard type conversions.
enum class Resp2Conversion : std::uint8_t {
  kStandard,
  kFlatPairs,            // an array of pairs becomes a flat array
  kMapsAsPairs,          // a map becomes an array of pairs; each null becomes a null array
  kNullArrays,           // each null becomes a null array
  kEndsWithNullArray,    // if the reply ends with a null, that null becomes a null array
  kNullArrayWithOption,  // a null becomes a null array if the request has an optional argument
};

// Where a command's keys are among its arguments. A position of 0 means "none".
//   first, last, step     Keys are at first, first + step, ... last. A negative `last` counts from
//                         the end.
//   key_spec_flags        The flags of Redis' key specifications, such as "RW access update".
//   numkeys_position      The position of the argument that says how many keys follow. If `first`
//                         is 0, these keys are `step` apart.
//   min_streams_position  The earliest position of STREAMS. The keys follow, then one id per key.
//   min_store_position    The earliest position of STORE or STOREDIST. One key follows that word.
struct KeyPositions {
  int first = 0;
  int last = 0;
  int step = 0;
  std::string_view key_spec_flags = {};
  int numkeys_position = 0;
  int min_streams_position = 0;
  int min_store_position = 0;

  // Returns the distance between the keys that follow the `numkeys` argument.
  [[nodiscard]] std::size_t key_step_after_numkeys() const {
    return first == 0 && step > 1 ? static_cast<std::size_t>(step) : 1;
  }
};

// Returns a command's name without its parent command: "get" for "config|get".
constexpr std::string_view strip_parent_command(std::string_view name) {
  return name.substr(name.find('|') + 1);  // without '|', npos + 1 is 0: the whole name
}

// Derives a command's kind from its flags and from which of its handler functions are set.
constexpr CommandKind derive_command_kind(std::uint32_t flags, bool has_read_handler,
                                          bool has_write_handler, bool has_local_handler,
                                          bool has_admin_handler) {
  if (has_write_handler && (flags & kReadOnly) == 0) return CommandKind::kWrite;
  if (has_read_handler || has_write_handler) return CommandKind::kRead;
  if (has_local_handler) return CommandKind::kLocal;
  return has_admin_handler ? CommandKind::kAdmin : CommandKind::kContainer;
}

// An optional function pointer whose presence can be tested at compile time. A plain pointer would
// not do: with -fsanitize=null, g++ can't compare a function pointer in a constant expression.
template <class Function>
class OptionalFunction {
 public:
  constexpr OptionalFunction() = default;
  // NOLINTNEXTLINE(google-explicit-constructor): tables name the functions
  constexpr OptionalFunction(Function function) : function_(function), is_set_(true) {}
  // NOLINTNEXTLINE(google-explicit-constructor): to call it
  constexpr operator Function() const { return function_; }
  [[nodiscard]] constexpr bool is_set() const { return is_set_; }

 private:
  Function function_ = nullptr;
  bool is_set_ = false;
};

// Has no body, so that a table does not compile if one of its writes lacks `.feed`.
FeedRule a_write_command_needs_a_feed_rule();

struct Command {
  std::string_view name;  // the name in lower case; a subcommand has the form "client|list"
  // The functions that implement the command. Usually only one is set, and it determines `kind`.
  // Script commands such as EVAL set two: `read` tries to run the script without a log entry, and
  // `write` runs it when a log entry is applied.
  OptionalFunction<ReadFunction> read = {};
  OptionalFunction<WriteFunction> write = {};
  // What `write` adds to the feed (kv/feed/recorder.hpp). If in doubt, choose kFeedResult.
  FeedRule feed = write.is_set() ? a_write_command_needs_a_feed_rule() : kFeedResult;
  OptionalFunction<LocalFunction> local = {};
  OptionalFunction<AdminFunction> admin = {};
  RequestFunction request = nullptr;  // needs the kind kRequest
  int arity = 0;                      // number of arguments, including the name; -N: at least N
  std::uint32_t flags = 0;
  KeyPositions keys = {};
  std::string_view group = {};  // the command group that COMMAND DOCS shows
  std::string_view since = {};  // the Redis version that added the command (Seshat's for SESHAT.*)
  std::string_view complexity = {};
  std::string_view summary = {};
  // The syntax of the arguments, such as "key value [NX | XX]"; see server/commands/syntax.hpp.
  std::string_view syntax = {};
  CommandKind kind =
      derive_command_kind(flags, read.is_set(), write.is_set(), local.is_set(), admin.is_set());
  // The type of log entry that the command uses when it is called without options in database 0.
  OperationType compact_operation_type = OperationType::kCommand;
  std::span<const Command> subcommands = {};
  BlockTimeoutFunction block_timeout_of = nullptr;    // null if the command never blocks
  ConsumerGroupFunction consumer_group_of = nullptr;  // returns the consumer group of an XREADGROUP
  // Returns whether a request of this write command only reads. Such a request runs as the
  // command's "_ro" variant. Only BITFIELD sets this field.
  IsReadOnlyFunction is_read_only_request = nullptr;
  RefusalFunction find_refusal = nullptr;
  // How the command's RESP3 reply is converted for RESP2 clients.
  Resp2Conversion resp2_conversion = Resp2Conversion::kStandard;
  AccessScope access_scope = AccessScope::kKeys;
  // How the replies are combined if several shards execute the command.
  ReplyMergePolicy reply_merge_policy = ReplyMergePolicy::kAllSucceeded;
  // The cluster version that introduced the command. In an older cluster, clients get an error, and
  // scripts in log entries do not see the command.
  ClusterVersion min_cluster_version = {};
  std::string_view short_name = strip_parent_command(name);  // "get" for "config|get"

  [[nodiscard]] constexpr bool has_flag(CommandFlag flag) const { return (flags & flag) != 0; }
  [[nodiscard]] constexpr bool is_write() const { return kind == CommandKind::kWrite; }
  [[nodiscard]] constexpr bool is_read() const {
    return kind == CommandKind::kRead || kind == CommandKind::kScan || kind == CommandKind::kWatch;
  }
  // Returns whether the command reads or writes keys. Such commands can run in a log entry.
  [[nodiscard]] constexpr bool accesses_keys() const { return is_read() || is_write(); }
};

// Returns the error for a command that is newer than the cluster's version.
[[nodiscard]] inline std::string command_too_new_error(const Command& command) {
  return "ERR '" + std::string(command.name) + "' needs the cluster version " +
         cluster_version_to_string(command.min_cluster_version) +
         ": upgrade all nodes, and check that none has cluster.auto_upgrade = false";
}

// Assigns `group` to each command that has no group yet, and returns the table.
template <std::size_t kCount>
consteval std::array<Command, kCount> with_default_docs_group(
    std::string_view group, std::array<Command, kCount> commands) {
  for (Command& command : commands) {
    if (command.group.empty()) command.group = group;
  }
  return commands;
}

using CommandTable = std::span<const Command>;

// Finds a command by linear search, ignoring case. Returns nullptr if the name is unknown.
[[nodiscard]] inline const Command* find_command(CommandTable table, std::string_view name) {
  for (const Command& command : table) {
    if (equals_ignoring_case(command.short_name, name)) return &command;
  }
  return nullptr;
}

// Finds a command or subcommand by its full name, such as "get" or "client|list". Returns nullptr
// if the name is unknown.
[[nodiscard]] inline const Command* find_command_by_full_name(CommandTable table,
                                                              std::string_view name) {
  const std::size_t separator_position = name.find('|');
  const Command* command = find_command(table, name.substr(0, separator_position));
  if (command == nullptr || separator_position == std::string_view::npos) return command;
  return find_command(command->subcommands, name.substr(separator_position + 1));
}

// Returns the request's subcommand. If there is none, returns `command` itself. Returns nullptr if
// the subcommand is unknown.
[[nodiscard]] inline const Command* resolve_subcommand(const Command* command, Args args) {
  if (command == nullptr || command->subcommands.empty() || args.size() < 2) return command;
  return find_command(command->subcommands, args[1]);
}

// Returns the error for `command` if it belongs to one of `disabled_add_ons`, or else "". See
// ReplicatedStore::disabled_add_ons().
[[nodiscard]] inline std::string disabled_command_error(const Command& command,
                                                        std::string_view disabled_add_ons) {
  if (disabled_add_ons.empty()) return {};
  for (const AddOn& add_on : installed_add_ons()) {
    for (const CommandTable table : add_on.key_commands) {
      if (find_command_by_full_name(table, command.name) != nullptr &&
          add_on_list::parse(disabled_add_ons).contains(add_on.name))
        return "ERR '" + std::string(command.name) + "' needs the add-on " +
               std::string(add_on.name) +
               " on all nodes: upgrade them, and check that none has cluster.auto_upgrade = false";
    }
  }
  return {};
}

// The commands of several tables, sorted by name, with a hash table of their names.
class CommandIndex {
 public:
  // Indexes those commands and subcommands of `tables` that exist in this cluster version.
  explicit CommandIndex(const std::vector<CommandTable>& tables,
                        ClusterVersion version = ClusterVersion::kNewest);
  CommandIndex(const CommandIndex&) = delete;
  CommandIndex& operator=(const CommandIndex&) = delete;

  [[nodiscard]] CommandTable all_commands() const { return commands_; }
  // Returns the command or subcommand that a request names, or nullptr if there is none.
  [[nodiscard]] const Command* find(Args args) const {
    return args.empty() ? nullptr : resolve_subcommand(find(args[0]), args);
  }
  [[nodiscard]] const Command* find(std::string_view name) const {
    if (name.empty()) return nullptr;
    std::size_t bucket = bucket_of(name);
    for (; buckets_[bucket] != 0; bucket = (bucket + 1) % kBucketCount) {
      const Command& command = commands_[buckets_[bucket] - 1U];
      if (equals_ignoring_case(command.name, name)) return &command;
    }
    return nullptr;
  }

 private:
  static constexpr std::size_t kBucketCount = 1024;  // more than twice the number of commands

  // Returns the hash bucket of `name`, ignoring case. `name` must not be empty.
  [[nodiscard]] static std::size_t bucket_of(std::string_view name) {
    const auto lowercase_code = [](char c) -> std::size_t {
      return static_cast<unsigned char>(to_lower(c));
    };
    return (name.size() + 5 * lowercase_code(name.front()) + 11 * lowercase_code(name.back())) %
           kBucketCount;
  }

  std::vector<Command> commands_;
  // Storage for filtered subcommand lists, which omit the subcommands of newer cluster versions.
  std::vector<std::vector<Command>> filtered_subcommands_;
  // A hash table with linear probing. Each bucket holds 1 + an index into `commands_`, or 0 if
  // empty.
  std::array<std::uint16_t, kBucketCount> buckets_{};
};

namespace kv {

// commands() returns all commands that access keys, sorted by name. find() returns a request's
// command, or nullptr, without checking the arity. Both functions are defined in kv/commands.hpp.
[[nodiscard]] CommandTable commands();
[[nodiscard]] const Command* find(Args args);

}  // namespace kv

[[nodiscard]] inline bool has_valid_arity(const Command& command, std::size_t argument_count) {
  const auto signed_count = static_cast<std::int64_t>(argument_count);
  return command.arity >= 0 ? signed_count == command.arity : signed_count >= -command.arity;
}

// Returns whether the argument at `index` is a key. The command's name is argument 0.
[[nodiscard]] bool is_key_argument(const Command& command, std::size_t index, Args args);
// Calls visit(position) for each argument that is a key. `args` must match the command's arity.
template <class Visit>
void for_each_key_position(const Command& command, Args args, Visit visit);
// Calls visit(key) for each key.
template <class Visit>
void for_each_key(const Command& command, Args args, Visit visit) {
  for_each_key_position(command, args, [&](std::size_t position) { visit(args[position]); });
}

// Updates the last access times of the command's keys. Does nothing if `access_times` is null.
inline void record_key_accesses(KeyAccessTimes* access_times, const Command& command, Args args,
                                std::uint32_t database) {
  if (access_times == nullptr || !access_times->records(database) || command.has_flag(kNoTouch))
    return;
  for_each_key(command, args,
               [&](std::string_view key) { access_times->record_read(database, key); });
}

// Returns whether a blocking command pushes the popped element to its second key, as BLMOVE and
// BRPOPLPUSH do.
[[nodiscard]] inline bool pushes_to_destination(const Command& command) {
  return command.has_flag(kDenyOom);
}

// Returns the keys that a blocking command waits for: all except the destination of BLMOVE.
[[nodiscard]] inline std::vector<std::string> keys_to_block_on(const Command& command, Args args) {
  std::vector<std::string> keys;
  for_each_key(command, args, [&](std::string_view key) {
    const bool is_destination = pushes_to_destination(command) && !keys.empty();
    if (!is_destination) keys.emplace_back(key);
  });
  return keys;
}

// Returns whether `reply` is a RESP2 or RESP3 null. A blocking command replies with null if it
// finds nothing.
[[nodiscard]] inline bool is_null_reply(std::string_view reply) {
  return reply == "_\r\n" || reply == "$-1\r\n" || reply == kNullArrayReply;
}

[[nodiscard]] inline std::string wrong_arity_error(std::string_view command_name) {
  return "ERR wrong number of arguments for '" + std::string(command_name) + "' command";
}

// =================================================================================================
// Bodies
// =================================================================================================

inline CommandIndex::CommandIndex(const std::vector<CommandTable>& tables, ClusterVersion version) {
  for (const CommandTable table : tables) {
    commands_.insert(commands_.end(), table.begin(), table.end());
  }
  const auto is_too_new = [&](const Command& command) {
    return command.min_cluster_version > version;
  };
  std::erase_if(commands_, is_too_new);
  for (Command& command : commands_) {
    if (std::ranges::none_of(command.subcommands, is_too_new)) continue;
    std::erase_if(
        filtered_subcommands_.emplace_back(command.subcommands.begin(), command.subcommands.end()),
        is_too_new);
    command.subcommands = filtered_subcommands_.back();
  }
  std::ranges::sort(commands_, {}, &Command::name);
  if (auto twin = std::ranges::adjacent_find(commands_, {}, &Command::name);
      twin != commands_.end())
    raft::broken_invariant(("two commands have the name " + std::string(twin->name)).c_str());
  raft::require(commands_.size() * 2 < kBucketCount,
                "there are too many commands for CommandIndex");
  for (std::size_t i = 0; i < commands_.size(); ++i) {
    std::size_t bucket = bucket_of(commands_[i].name);
    while (buckets_[bucket] != 0) bucket = (bucket + 1) % kBucketCount;
    buckets_[bucket] = static_cast<std::uint16_t>(i + 1);
  }
}

// Returns the positions [first, end) of the keys of XREAD or XREADGROUP. The range is empty if an
// odd number of arguments follows STREAMS.
inline std::pair<std::size_t, std::size_t> xread_key_positions(Args args) {
  for (std::size_t position = 1; position < args.size(); ++position) {
    if (equals_ignoring_case(args[position], "streams")) {
      const std::size_t remaining_arg_count = args.size() - position - 1;
      return {position + 1,
              position + 1 + (remaining_arg_count % 2 == 0 ? remaining_arg_count / 2 : 0)};
    }
    const bool option_takes_value = equals_ignoring_case(args[position], "count") ||
                                    equals_ignoring_case(args[position], "block");
    position += equals_ignoring_case(args[position], "group") ? 2 : option_takes_value ? 1 : 0;
  }
  return {0, 0};
}

// Returns the positions [first, end) of the keys that follow numkeys or STREAMS. The range is empty
// if numkeys is invalid; the command will then reply with an error.
inline std::pair<std::size_t, std::size_t> movable_key_positions(const KeyPositions& keys,
                                                                 Args args) {
  if (keys.min_streams_position != 0) return xread_key_positions(args);
  const auto numkeys_position = static_cast<std::size_t>(keys.numkeys_position);
  if (numkeys_position == 0 || numkeys_position >= args.size()) return {0, 0};
  const auto numkeys = resp::parse_integer(args[numkeys_position]);
  const std::size_t remaining_arg_count = args.size() - numkeys_position - 1;
  if (!numkeys || *numkeys < 1 ||
      static_cast<std::uint64_t>(*numkeys) > remaining_arg_count / keys.key_step_after_numkeys())
    return {0, 0};
  return {
      numkeys_position + 1,
      numkeys_position + 1 + static_cast<std::size_t>(*numkeys) * keys.key_step_after_numkeys()};
}

// Returns the position of the key in which SORT or GEORADIUS stores its result, or 0 if there is
// none.
inline std::size_t store_option_key_position(const KeyPositions& keys, Args args) {
  if (keys.min_store_position == 0) return 0;
  const auto is_keyword_at = [&](std::size_t position, std::string_view name) {
    return equals_ignoring_case(args[position], name);
  };
  std::size_t key_position = 0;  // the last STORE option wins
  for (auto position = static_cast<std::size_t>(keys.min_store_position);
       position + 1 < args.size(); ++position) {
    if (is_keyword_at(position, "store") || is_keyword_at(position, "storedist")) {
      key_position = ++position;
    } else if (is_keyword_at(position, "by") || is_keyword_at(position, "get") ||
               is_keyword_at(position, "count")) {
      ++position;
    } else if (is_keyword_at(position, "limit")) {
      position += 2;
    }
  }
  return key_position;
}

inline bool is_key_argument(const Command& command, std::size_t index, Args args) {
  const KeyPositions& keys = command.keys;
  if (keys.min_store_position != 0 && index != 0 && index == store_option_key_position(keys, args))
    return true;
  const auto [first, end] = movable_key_positions(keys, args);
  if (index >= first && index < end) return (index - first) % keys.key_step_after_numkeys() == 0;
  const auto position = static_cast<std::int64_t>(index);
  const auto argument_count = static_cast<std::int64_t>(args.size());
  const std::int64_t last = keys.last < 0 ? argument_count + keys.last : keys.last;
  if (keys.first == 0 || position < keys.first || position > last || position >= argument_count)
    return false;
  return (position - keys.first) % keys.step == 0;
}

template <class Visit>
void for_each_key_position(const Command& command, Args args, Visit visit) {
  const KeyPositions& keys = command.keys;
  if (keys.numkeys_position != 0 || keys.min_streams_position != 0) {
    const auto [first, end] = movable_key_positions(keys, args);
    for (std::size_t i = first; i < end; i += keys.key_step_after_numkeys()) visit(i);
  }
  if (keys.first == 0) return;
  const auto argument_count = static_cast<std::int64_t>(args.size());
  const std::int64_t last = keys.last < 0 ? argument_count + keys.last : keys.last;
  for (std::int64_t i = keys.first; i <= last && i < argument_count; i += keys.step) {
    visit(static_cast<std::size_t>(i));
  }
  if (keys.min_store_position == 0) return;  // fast path: most commands have no STORE option
  if (const std::size_t destination_position = store_option_key_position(keys, args);
      destination_position != 0)
    visit(destination_position);
}

inline Lookup ReadCall::get(std::string_view key, StoredValue& value) const {
  const auto key_position = static_cast<std::size_t>(first_key_position);
  const bool has_precomputed_slot = key_position < args.size() &&
                                    key.data() == args[key_position].data() &&
                                    key.size() == args[key_position].size();
  const Lookup lookup = read_value(rows, database_storage_number,
                                   has_precomputed_slot ? slot : slot_of(key), key, scratch, value);
  const bool may_be_expired = lookup == Lookup::kFound && has_expiry(value);
  const Lookup final_lookup = may_be_expired ? check_expiry(value, expiry_check_times()) : lookup;
  scratch.hits += final_lookup == Lookup::kFound ? 1 : 0;
  scratch.misses += final_lookup == Lookup::kAbsent ? 1 : 0;
  if (final_lookup == Lookup::kFound) scratch.read_bytes += value.data.size();
  return final_lookup;
}

template <class Visit>
Lookup ReadCall::get_many(Args keys, Visit visit) const {
  StoredValue value;
  if (keys.size() == 1) {
    const Lookup lookup = get(keys[0], value);
    if (lookup == Lookup::kFound || lookup == Lookup::kAbsent) {
      (void)visit(lookup == Lookup::kFound ? &value : nullptr);
    }
    return treat_absent_as_found(lookup);
  }
  std::vector<std::string> row_keys(keys.size());
  for (std::size_t i = 0; i < keys.size(); ++i) {
    build_value_row_key(database_storage_number, slot_of(keys[i]), keys[i], row_keys[i]);
  }
  std::optional<ExpiryCheckTimes> check_times;
  Lookup first_failure = Lookup::kFound;
  const Lookup lookup =
      rows.get_many(row_keys, [&](Lookup key_lookup, std::string_view encoded_row) {
        if (key_lookup == Lookup::kFound) {
          key_lookup = decode_value_row(encoded_row, value);
          if (key_lookup == Lookup::kFound && has_expiry(value)) {
            if (!check_times) check_times = expiry_check_times();
            key_lookup = check_expiry(value, *check_times);
          }
        }
        scratch.hits += key_lookup == Lookup::kFound ? 1 : 0;
        scratch.misses += key_lookup == Lookup::kAbsent ? 1 : 0;
        if (key_lookup == Lookup::kFound) scratch.read_bytes += value.data.size();
        if (scratch.read_bytes > budget.max_work_units) {
          scratch.is_budget_exceeded = true;
          return false;
        }
        if (key_lookup == Lookup::kFound || key_lookup == Lookup::kAbsent) {
          return visit(key_lookup == Lookup::kFound ? &value : nullptr);
        }
        first_failure = key_lookup;
        return false;
      });
  return lookup == Lookup::kFound ? first_failure : lookup;
}

inline ExpiryCheckTimes ReadCall::expiry_check_times() const {
  const auto* lazy_times = std::get_if<LazyExpiryCheckTimes>(&expiry_clock);
  if (lazy_times == nullptr) return std::get<ExpiryCheckTimes>(expiry_clock);
  ExpiryCheckTimes times =
      lazy_times->store.expiry_check_times(lazy_times->group, lazy_times->is_read_only_client);
  times.is_applied_time_fresh = lazy_times->is_applied_time_fresh;
  return times;
}

}  // namespace seshat

#endif  // SESHAT_KV_COMMAND_HPP
