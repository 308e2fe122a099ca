// SPDX-License-Identifier: Apache-2.0
// seshat/kv/command.hpp - what a command is: an entry of a table, and what its function is given.
//
//   {.name = "get", .read = &get, .arity = 2, .flags = kReadOnly, .keys = {1, 1, 1}, ...}
//
// The entry answers everything that clients ask about a command (COMMAND, COMMAND DOCS, arity
// errors, which arguments are keys). Its kind decides how the command runs.
//
// Each header of commands ends with its table; kv/commands.hpp finds commands by name.
// server/commands.hpp adds those about the server.
//
// Threads: a read function may run on any thread, a write function runs where entries are applied.
#ifndef SESHAT_KV_COMMAND_HPP
#define SESHAT_KV_COMMAND_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <initializer_list>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/format/records.hpp"
#include "seshat/kv/apply.hpp"
#include "seshat/kv/key_uses.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/resp.hpp"
#include "seshat/slots.hpp"

namespace seshat {

struct Command;
struct LocalCall;                                // server/control.hpp
using Args = std::span<const std::string_view>;  // the command's name first

// ---- What a command's function is given ---------------------------------------------------------

inline constexpr int kNoKey = 1 << 30;                         // for ReadCall::first_key
inline constexpr std::uint64_t kMinStepsOfRead = 250'000'000;  // no write waits for a read

// Asks ReplicatedStore::times() only when a key with an expiry time is found. For the event loop.
struct GroupTimes {
  const ReplicatedStore& store;
  GroupId group;
  bool read_only;
  bool is_fresh = false;  // as in ReadTimes
};

// One request of a read command.
struct ReadCall {
  const OrderedMap& map;
  Args args;
  Slot slot;  // of the first key
  ReadScratch& scratch;
  std::variant<ReadTimes, GroupTimes> clock;    // read only for keys that expire
  int first_key = 1;                            // the argument that `slot` belongs to
  std::optional<std::uint64_t> key_count = {};  // if the caller knows it better than the map
  // A longer reply is an error. Only commands with many keys or values come near it.
  Budget budget = {};
  std::uint32_t database = 0;  // that the client has selected
  std::uint32_t number = 0;    // of this database in row keys; a scan alone reads it itself
  // For commands that choose elements at random. In a log entry, it is the same on every replica.
  // 0: any choice will do.
  std::uint64_t random_seed = 0;
  // Not null if the request can wait and run again. The command may put here the arguments with
  // which it runs then.
  std::vector<std::string>* next_args = nullptr;
  bool has_waited = false;  // an earlier attempt has found nothing
  // Null in log entries, where all replicas must reply the same.
  KeyUses* uses = nullptr;
  // For scripts, which may select databases. Null in log entries.
  const DatabaseNumbers* numbers = nullptr;
  std::string_view permissions = {};   // of a script, as in Operation
  std::uint64_t max_memory_bytes = 0;  // the same
  bool is_frozen = false;              // the map is a snapshot, which nobody changes
  KeyScope scope = {};                 // of a script
  CalledCommands* called = nullptr;    // the same; may be null
  const KeySet* absent = nullptr;      // for scans: see Ownership; may be null
  ClusterVersion cluster_version = ClusterVersion::kNewest;  // older only in log entries
  std::uint64_t max_steps = kMinStepsOfRead;                 // of a script that is not urgent
  bool is_nested = false;                                    // in a transaction or script

  [[nodiscard]] ReadTimes times() const;

  // Returns kFound, kAbsent, or why the answer is unknown. `value.data` points into the scratch.
  [[nodiscard]] Lookup get(std::string_view key, StoredValue& value) const;
  // Looks several keys up at one moment. Calls visit(value) for each, with nullptr for an absent
  // key, until it returns false.
  template <class Visit>
  [[nodiscard]] Lookup get_all(Args keys, Visit visit) const;
  // What a read function returns after it has replied to kFound or kAbsent.
  [[nodiscard]] static Lookup answered(Lookup lookup) {
    return lookup == Lookup::kAbsent ? Lookup::kFound : lookup;
  }
};

// One request of a write command. Its function runs before the request is proposed, and again when
// it is applied.
struct WriteCall {
  Keyspace* keys;         // null: check the arguments only, and reply if they are wrong
  std::string_view name;  // of the command
  Args args;
  std::uint64_t max_value_size_bytes;
  resp::Writer& reply;
  std::uint32_t database = 0;             // that the client has selected
  std::uint32_t databases = kDatabases;   // how many it may name
  const CommandToApply* entry = nullptr;  // null: the request is not in the log yet
  bool has_waited = false;                // as in Operation
  bool is_urgent = false;                 // the check may leave slow parts to the log entry

  [[nodiscard]] bool checking() const { return keys == nullptr; }
  // As Keyspace::count_work_since(). It also counts while the arguments of a script's call are checked.
  [[nodiscard]] bool count_work_since(ClusterVersion version, std::uint64_t bytes) const {
    return entry == nullptr || entry->keys.count_work_since(version, bytes);
  }
  // As in Redis, a client that waits for a key keeps waiting if the key gets another type.
  [[nodiscard]] bool waits_past(std::string_view key, ValueType type) const {
    const StoredValue* const value = has_waited ? keys->get(key) : nullptr;
    return value != nullptr && value->type != type;
  }
};

// When a key expires, as the client wrote it: EX 10, PXAT 1700000000000.
struct ExpireTime {
  enum class Kind : std::uint8_t { kSeconds, kMilliseconds, kAtSeconds, kAtMilliseconds };
  Kind kind;
  std::string_view text;
};

[[nodiscard]] inline std::optional<ExpireTime::Kind> expire_kind_of(std::string_view option) {
  if (equals_ignoring_case(option, "ex")) return ExpireTime::Kind::kSeconds;
  if (equals_ignoring_case(option, "px")) return ExpireTime::Kind::kMilliseconds;
  if (equals_ignoring_case(option, "exat")) return ExpireTime::Kind::kAtSeconds;
  if (equals_ignoring_case(option, "pxat")) return ExpireTime::Kind::kAtMilliseconds;
  return std::nullopt;
}

inline void refuse_expire_time(const WriteCall& call) {
  call.reply.error("ERR invalid expire time in '" + std::string(call.name) + "' command");
}

// Returns milliseconds since 1970, which may be in the past or negative. nullopt: an error was
// written.
[[nodiscard]] inline std::optional<std::int64_t> any_expire_time(const WriteCall& call,
                                                                 const ExpireTime& time) {
  const auto given = resp::parse_integer(time.text);
  if (!given) {
    call.reply.error("ERR value is not an integer or out of range");
    return std::nullopt;
  }
  using Kind = ExpireTime::Kind;
  const bool in_seconds = time.kind == Kind::kSeconds || time.kind == Kind::kAtSeconds;
  const bool from_now = time.kind == Kind::kSeconds || time.kind == Kind::kMilliseconds;
  const std::int64_t base_ms =
      from_now && !call.checking() ? static_cast<std::int64_t>(call.keys->now_ms()) : 0;
  std::int64_t at_ms = 0;
  if (__builtin_mul_overflow(*given, in_seconds ? 1000 : 1, &at_ms) ||
      __builtin_add_overflow(at_ms, base_ms, &at_ms)) {
    refuse_expire_time(call);
    return std::nullopt;
  }
  return at_ms;
}

// The same, but 0 and less are errors, as in Redis for most commands.
[[nodiscard]] inline std::optional<std::uint64_t> expire_time(const WriteCall& call,
                                                              const ExpireTime& time) {
  const auto given = resp::parse_integer(time.text);
  if (given && *given <= 0) {
    refuse_expire_time(call);
    return std::nullopt;
  }
  const auto at_ms = any_expire_time(call, time);
  if (!at_ms) return std::nullopt;
  return static_cast<std::uint64_t>(*at_ms);
}

// ---- The table ----------------------------------------------------------------------------------

// What a write function appends instead of null_array(). RESP3 has only one null, but a client that
// speaks RESP2 gets a null array.
inline constexpr std::string_view kNullArrayReply = "*-1\r\n";

// For channels, and for the patterns that clients subscribe to.
inline constexpr std::size_t kMaxChannelBytes = 16'384;
inline constexpr std::string_view kChannelTooLarge =
    "ERR channel too large: a name or pattern may have at most 16384 bytes";

inline constexpr std::string_view kDiskFull =
    "ERR disk full: less than limits.min_free_disk_mb is left on a majority of the nodes; "
    "delete keys, or free some space there";
// A reason follows, such as one of the next three.
inline constexpr std::string_view kScriptStopped =
    "ERR the script was stopped, and nothing was changed: ";
inline constexpr std::string_view kNeedsMoreSteps =
    "it needs more steps than limits.max_steps_per_write allows";
inline constexpr std::string_view kNeedsMoreMemory =
    "it needs more memory than limits.max_memory_per_write_mb allows; Lua gets at most 256 MB of "
    "it";
inline constexpr std::string_view kRepliesTooMuch =
    "its replies need a higher limits.max_request_size_bytes and limits.max_memory_per_write_mb, "
    "or are above 256 MB";

using LocalFunction = void (*)(const LocalCall& call);
// Appends the reply and returns kFound. If it returns anything else, it has appended nothing.
using ReadFunction = Lookup (*)(const ReadCall& call, resp::Writer& reply);
// Appends the reply. If `call.checking()`, it appends only errors.
using WriteFunction = void (*)(WriteCall& call);
// For commands that differ in constants: LPUSH is &write_with<push, End::kLeft, IfAbsent::kCreate>.
template <auto kFunction, auto... kConstants>
Lookup read_with(const ReadCall& call, resp::Writer& reply) {
  return kFunction(call, reply, kConstants...);
}

template <auto kFunction, auto... kConstants>
void write_with(WriteCall& call) {
  kFunction(call, kConstants...);
}

// For blocking commands. Their functions never wait: they reply null if they find nothing, and the
// server repeats the request when one of its keys gains something (server/blocked_clients.hpp). In
// MULTI and scripts, nothing waits, and null is the reply. Returns how long the request may wait,
// in ms; 0: forever; nullopt: it does not wait.
using WaitFunction = std::optional<std::uint64_t> (*)(Args args);
// Whether a request of a write command changes nothing.
using OnlyReadsFunction = bool (*)(Args args);
// Returns the consumer group of a request. Those of different groups do not compete for elements.
using ShareFunction = std::string_view (*)(Args args);
// Fills the request. If it returns an error text, the cluster is not asked.
using AdminFunction = std::optional<std::string> (*)(Args args, AdminRequest& request);

enum class CommandKind : std::uint8_t {
  kContainer,  // has only subcommands
  kRead,       // looks up keys once this node may serve a linearizable read
  kScan,       // a read of all keys: never on the event loop
  kWatch,      // a read for a later EXEC
  kWrite,      // changes keys when its log entry is applied, on every replica
  kAdmin,      // turns its arguments into an AdminRequest, which the cluster carries out
  kLocal,      // answers from the session and the server, and never touches Raft
  // Local commands of which server/requests/executor.hpp does the main part
  kExec,
  kChangeUsers,
  kBackup,
  kSql,
  kSync,
  kCountSubscribers,
};

// The command flags of Redis, by the names that COMMAND shows. kAboutConnection and kDangerous are
// ACL categories (kv/permissions.hpp).
enum CommandFlag : std::uint32_t {
  kWrite = 1U << 0,
  kReadOnly = 1U << 1,
  kDenyOom = 1U << 2,  // grows the data: refused on a full disk
  kAdmin = 1U << 3,
  kNoScript = 1U << 4,
  kLoading = 1U << 5,
  kStale = 1U << 6,
  kFast = 1U << 7,
  kNoAuth = 1U << 8,
  kAllowBusy = 1U << 9,
  kSkipSlowlog = 1U << 10,
  kAboutConnection = 1U << 11,
  kDangerous = 1U << 12,
  kPubSub = 1U << 13,
  // Properties that COMMAND does not show
  kOnFollowers = 1U << 15,          // as in Redis, a follower answers it without READONLY
  kReturnsValues = 1U << 16,        // its reply may contain a stored value for each key
  kReturnsValueWithGet = 1U << 17,  // the same if GET is among its options
  kAsksAboutKeys = 1U << 18,        // does not count as a use of its keys: see kv/key_uses.hpp
  kChecksSizes = 1U << 19,          // its function knows how large its arguments may be
  kScripting = 1U << 20,        // runs, stores or removes scripts: needs OperationType::kScripts
  kNoMulti = 1U << 21,          // not inside a transaction
  kRunsInMulti = 1U << 22,      // runs at once after MULTI, instead of being queued
  kForgetsWatches = 1U << 23,   // waits for earlier WATCHes that are still being read
  kSelects = 1U << 24,          // SELECT: changes where later commands run
  kWaitsForReplies = 1U << 25,  // runs after all earlier requests of its client are answered
  kSubscribes = 1U << 26,       // SUBSCRIBE and the like
  kHearsChanges = 1U << 27,     // CLIENT TRACKING: needs the reports of changed keys
  kForListeners = 1U << 28,     // allowed while a RESP2 client has subscriptions
  // Its replies are pushes in RESP3: they stay in order with messages, and CLIENT REPLY OFF does
  // not suppress them.
  kNotice = 1U << 29,
  kPublishes = 1U << 30,  // PUBLISH and SPUBLISH
};

// What a command uses. It decides how the command is split over shards, like Redis' request_policy.
enum class Reach : std::uint8_t {
  kKeys,            // the keys that it names
  kEachKey,         // the same, but it can be divided into one command for each shard
  kPatterns,        // also keys that patterns lead to
  kSlot,            // all keys of the slot that it names
  kDatabase,        // all keys of the selected database
  kTwoDatabases,    // keys of another database, too
  kDatabaseOption,  // the same, if it has the option DB
  kCode,            // some scripts, of which each shard has a copy
  kEverything,      // all keys, scripts or functions of the cluster
};

// How the replies of several shards become one, like Redis' response_policy.
enum class Merge : std::uint8_t {
  kAllSucceeded,  // the first error, or else any reply
  kOneSucceeded,  // the same, but "not found" is no error if another shard succeeds
  kSum,
  kLogicalAnd,   // of arrays, element by element
  kConcatenate,  // arrays
  kByKey,        // arrays, in the order of the request's keys
  kRandom,       // one that is not null
  kCursor,       // one shard at a time; the cursor says which
};

// How the reply in RESP2 differs from that in RESP3, apart from what all types have in common.
enum class Resp2Form : std::uint8_t {
  kUsual,
  kFlatPairs,         // an array of pairs is flat
  kPairsByKey,        // a map is an array of pairs, and each null stands for an array
  kNullArrays,        // each null stands for an array
  kEndsWithNullArray  // a null at the end stands for an array
};

// The positions of keys among the arguments: first, first + step, and so on up to last. A negative
// `last` counts from the end; 0 means no keys. `access` says what the command does with them, in
// Redis' words. `count_at` is the position of a number: as many keys follow it, in addition to the
// others. If there are no others, `step` is their distance. 0: there is no such number. `streams_at` is the first position at which the word STREAMS
// may stand; the keys are the first half of what follows it. 0: there is no such word.
// `store_at` is the first position at which STORE or STOREDIST may stand; another key follows it.
// 0: there are no such options.
struct KeyPositions {
  int first = 0;
  int last = 0;
  int step = 0;
  std::string_view access = {};
  int count_at = 0;
  int streams_at = 0;
  int store_at = 0;

  [[nodiscard]] std::size_t counted_step() const {
    return first == 0 && step > 1 ? static_cast<std::size_t>(step) : 1;
  }
};

constexpr std::string_view name_after_bar(std::string_view name) {
  return name.substr(name.find('|') + 1);  // without a bar: the whole name, because npos + 1 is 0
}

constexpr CommandKind usual_kind(std::uint32_t flags, bool reads, bool writes, bool is_local,
                                 bool is_admin) {
  if (writes && (flags & kReadOnly) == 0) return CommandKind::kWrite;
  if (reads || writes) return CommandKind::kRead;
  if (is_local) return CommandKind::kLocal;
  return is_admin ? CommandKind::kAdmin : CommandKind::kContainer;
}

// A function of a command, or none. It can be asked at compile time whether it was set. With
// -fsanitize=null, g++ can't compare a plain pointer to a function then.
template <class Function>
class FunctionOf {
 public:
  constexpr FunctionOf() = default;
  // NOLINTNEXTLINE(google-explicit-constructor): tables name the functions
  constexpr FunctionOf(Function function) : function_(function), is_set_(true) {}
  // NOLINTNEXTLINE(google-explicit-constructor): to call it
  constexpr operator Function() const { return function_; }
  [[nodiscard]] constexpr bool is_set() const { return is_set_; }

 private:
  Function function_ = nullptr;
  bool is_set_ = false;
};

struct Command {
  std::string_view name;  // lower case; for subcommands "client|list"
  // One function, which decides the kind. Scripts have two: they are read first if they may, and
  // `write` is for log entries.
  FunctionOf<ReadFunction> read = {};
  FunctionOf<WriteFunction> write = {};
  FunctionOf<LocalFunction> local = {};
  FunctionOf<AdminFunction> admin = {};
  int arity = 0;  // with the name; negative: at least that many
  std::uint32_t flags = 0;
  KeyPositions keys = {};
  std::string_view group = {};  // as COMMAND DOCS shows it
  std::string_view since = {};  // the version of Redis, or for SESHAT.* of Seshat
  std::string_view complexity = {};
  std::string_view summary = {};
  std::string_view arguments = {};  // "key value [NX | XX]"; see server/commands/syntax.hpp
  CommandKind kind =
      usual_kind(flags, read.is_set(), write.is_set(), local.is_set(), admin.is_set());
  // Without options and in database 0, its log entry has this type.
  OperationType plain = OperationType::kCommand;
  std::span<const Command> subcommands = {};
  WaitFunction waits = nullptr;
  ShareFunction shares_with = nullptr;
  // For BITFIELD. If it only reads, so does the command of the same name with "_ro".
  OnlyReadsFunction only_reads = nullptr;
  Resp2Form resp2 = Resp2Form::kUsual;
  Reach reach = Reach::kKeys;
  Merge merge = Merge::kAllSucceeded;
  // Until the cluster has this version, clients get an error, and logged scripts do not see it.
  ClusterVersion first_version = ClusterVersion::k1_0;
  std::string_view short_name = name_after_bar(name);  // "list" of "client|list"

  [[nodiscard]] constexpr bool has(CommandFlag flag) const { return (flags & flag) != 0; }
  [[nodiscard]] constexpr bool is_write() const { return kind == CommandKind::kWrite; }
  [[nodiscard]] constexpr bool is_read() const {
    return kind == CommandKind::kRead || kind == CommandKind::kScan || kind == CommandKind::kWatch;
  }
  // Returns whether transactions may contain it in a cluster of this version.
  [[nodiscard]] constexpr bool may_be_nested(ClusterVersion version) const {
    return !has(kNoMulti) && (kind != CommandKind::kScan || version >= ClusterVersion::k1_1);
  }
  // Whether it runs in log entries: in transactions and scripts, it does so even if it only reads.
  [[nodiscard]] constexpr bool is_about_keys() const { return is_read() || is_write(); }
};

// Returns the error for a command that is newer than the cluster's version.
[[nodiscard]] inline std::string too_new_text(const Command& command) {
  return "ERR '" + std::string(command.name) + "' needs the cluster version " +
         version_text(command.first_version) +
         ": upgrade all nodes, and check that none has cluster.auto_upgrade = false";
}

// Completes a table whose commands belong to the same group, except for those that name another.
template <std::size_t kCount>
consteval std::array<Command, kCount> in_group(std::string_view group,
                                               std::array<Command, kCount> commands) {
  for (Command& command : commands) {
    if (command.group.empty()) command.group = group;
  }
  return commands;
}

using CommandTable = std::span<const Command>;

// Finds a name in upper or lower case; nullptr: unknown. This searches the whole table.
[[nodiscard]] inline const Command* find_command(CommandTable table, std::string_view name) {
  for (const Command& command : table) {
    if (equals_ignoring_case(command.short_name, name)) return &command;
  }
  return nullptr;
}

// The same for a full name, such as "get" or "client|list".
[[nodiscard]] inline const Command* find_full_name(CommandTable table, std::string_view name) {
  const std::size_t bar = name.find('|');
  const Command* command = find_command(table, name.substr(0, bar));
  if (command == nullptr || bar == std::string_view::npos) return command;
  return find_command(command->subcommands, name.substr(bar + 1));
}

// Returns the subcommand that a request names, or `command` if it has none; nullptr: unknown.
[[nodiscard]] inline const Command* named_by(const Command* command, Args args) {
  if (command == nullptr || command->subcommands.empty() || args.size() < 2) return command;
  return find_command(command->subcommands, args[1]);
}

// The commands of several tables, sorted by name, with a hash table of their names.
class CommandIndex {
 public:
  // Takes the commands and subcommands that a cluster of this version has.
  explicit CommandIndex(std::initializer_list<CommandTable> tables,
                        ClusterVersion version = ClusterVersion::kNewest);
  CommandIndex(const CommandIndex&) = delete;
  CommandIndex& operator=(const CommandIndex&) = delete;

  [[nodiscard]] CommandTable all() const { return commands_; }
  // The command or subcommand that a request names; nullptr: there is none.
  [[nodiscard]] const Command* find(Args args) const {
    return args.empty() ? nullptr : named_by(find(args[0]), args);
  }
  [[nodiscard]] const Command* find(std::string_view name) const {
    if (name.empty()) return nullptr;
    std::size_t place = place_of(name);
    for (; places_[place] != 0; place = (place + 1) % kPlaces) {
      const Command& command = commands_[places_[place] - 1U];
      if (equals_ignoring_case(command.name, name)) return &command;
    }
    return nullptr;
  }

 private:
  static constexpr std::size_t kPlaces = 1024;  // more than twice as many as commands

  // `name` must not be empty. Upper and lower case have the same place.
  [[nodiscard]] static std::size_t place_of(std::string_view name) {
    const auto folded = [](char c) -> std::size_t {
      return static_cast<unsigned char>(to_lower(c));
    };
    return (name.size() + 5 * folded(name.front()) + 11 * folded(name.back())) % kPlaces;
  }

  std::vector<Command> commands_;
  std::vector<std::vector<Command>> subcommands_;  // those lists that had to be shortened
  // A command's number, counted from 1, stands at the place of its name or soon after it. 0: empty.
  std::array<std::uint16_t, kPlaces> places_{};
};

namespace kv {

// All commands about keys, sorted by name, and the one that a request names; nullptr: none. Does not
// check the number of arguments. See kv/commands.hpp.
[[nodiscard]] CommandTable commands();
[[nodiscard]] const Command* find(Args args);

}  // namespace kv

[[nodiscard]] inline bool arity_fits(const Command& command, std::size_t arguments) {
  const auto count = static_cast<std::int64_t>(arguments);
  return command.arity >= 0 ? count == command.arity : count >= -command.arity;
}

// Whether an argument is a key. The name is argument 0.
[[nodiscard]] bool is_key(const Command& command, std::size_t index, Args args);
// Calls visit(position) for each argument that is a key. The number of arguments must be right.
template <class Visit>
void for_each_key_position(const Command& command, Args args, Visit visit);
// Calls visit(key) for each key.
template <class Visit>
void for_each_key(const Command& command, Args args, Visit visit) {
  for_each_key_position(command, args, [&](std::size_t position) { visit(args[position]); });
}

// Remembers that a command has used its keys. `uses` may be null. `number` is that of their
// database in row keys.
inline void note_uses(KeyUses* uses, const Command& command, Args args, std::uint32_t number) {
  if (uses == nullptr || !uses->is_recording() || command.has(kAsksAboutKeys)) return;
  for_each_key(command, args, [&](std::string_view key) { uses->note(number, key); });
}

// Whether a blocking command puts what it takes into its second key: BLMOVE and BRPOPLPUSH.
[[nodiscard]] inline bool moves_element(const Command& command) { return command.has(kDenyOom); }

// The keys that a blocking command waits for: all of them, but not the destination of BLMOVE.
[[nodiscard]] inline std::vector<std::string> awaited_keys(const Command& command, Args args) {
  std::vector<std::string> keys;
  for_each_key(command, args, [&](std::string_view key) {
    const bool has_source = moves_element(command) && !keys.empty();
    if (!has_source) keys.emplace_back(key);
  });
  return keys;
}

// Whether a reply is null, in any protocol: a blocking command has found nothing.
[[nodiscard]] inline bool is_null(std::string_view reply) {
  return reply == "_\r\n" || reply == "$-1\r\n" || reply == kNullArrayReply;
}

[[nodiscard]] inline std::string wrong_arity_text(std::string_view command_name) {
  return "ERR wrong number of arguments for '" + std::string(command_name) + "' command";
}

// the text of Redis

// =================================================================================================
// Bodies
// =================================================================================================

inline CommandIndex::CommandIndex(std::initializer_list<CommandTable> tables,
                                  ClusterVersion version) {
  for (const CommandTable table : tables) {
    commands_.insert(commands_.end(), table.begin(), table.end());
  }
  const auto is_newer = [&](const Command& command) { return command.first_version > version; };
  std::erase_if(commands_, is_newer);
  for (Command& command : commands_) {
    if (!command.may_be_nested(version)) command.flags |= kNoMulti;
    if (std::ranges::none_of(command.subcommands, is_newer)) continue;
    std::erase_if(subcommands_.emplace_back(command.subcommands.begin(), command.subcommands.end()),
                  is_newer);
    command.subcommands = subcommands_.back();
  }
  std::ranges::sort(commands_, {}, &Command::name);
  raft::require(commands_.size() * 2 < kPlaces, "there are too many commands for CommandIndex");
  for (std::size_t i = 0; i < commands_.size(); ++i) {
    std::size_t place = place_of(commands_[i].name);
    while (places_[place] != 0) place = (place + 1) % kPlaces;
    places_[place] = static_cast<std::uint16_t>(i + 1);
  }
}

// The keys of XREAD and XREADGROUP. None, if the number of what follows the word is odd.
inline std::pair<std::size_t, std::size_t> keys_of_streams(Args args) {
  for (std::size_t at = 1; at < args.size(); ++at) {
    if (equals_ignoring_case(args[at], "streams")) {
      const std::size_t left = args.size() - at - 1;
      return {at + 1, at + 1 + (left % 2 == 0 ? left / 2 : 0)};
    }
    const bool has_value =
        equals_ignoring_case(args[at], "count") || equals_ignoring_case(args[at], "block");
    at += equals_ignoring_case(args[at], "group") ? 2 : has_value ? 1 : 0;
  }
  return {0, 0};
}

// The positions of the keys that follow a number: the first one, and the one after the last. After
// a wrong number there are no keys; the command will reply with an error.
inline std::pair<std::size_t, std::size_t> counted_keys(const KeyPositions& keys, Args args) {
  if (keys.streams_at != 0) return keys_of_streams(args);
  const auto at = static_cast<std::size_t>(keys.count_at);
  if (at == 0 || at >= args.size()) return {0, 0};
  const auto count = resp::parse_integer(args[at]);
  const std::size_t left = args.size() - at - 1;
  if (!count || *count < 1 || static_cast<std::uint64_t>(*count) > left / keys.counted_step())
    return {0, 0};
  return {at + 1, at + 1 + static_cast<std::size_t>(*count) * keys.counted_step()};
}

// The position of the key in which SORT and GEORADIUS store their result. 0: they only reply.
inline std::size_t stored_key(const KeyPositions& keys, Args args) {
  if (keys.store_at == 0) return 0;
  const auto is = [&](std::size_t at, std::string_view name) {
    return equals_ignoring_case(args[at], name);
  };
  std::size_t found = 0;  // the last one counts
  for (auto at = static_cast<std::size_t>(keys.store_at); at + 1 < args.size(); ++at) {
    if (is(at, "store") || is(at, "storedist")) {
      found = ++at;
    } else if (is(at, "by") || is(at, "get") || is(at, "count")) {
      ++at;
    } else if (is(at, "limit")) {
      at += 2;
    }
  }
  return found;
}

inline bool is_key(const Command& command, std::size_t index, Args args) {
  const KeyPositions& keys = command.keys;
  if (keys.store_at != 0 && index != 0 && index == stored_key(keys, args)) return true;
  const auto [first, end] = counted_keys(keys, args);
  if (index >= first && index < end) return (index - first) % keys.counted_step() == 0;
  const auto at = static_cast<std::int64_t>(index);
  const auto size = static_cast<std::int64_t>(args.size());
  const std::int64_t last = keys.last < 0 ? size + keys.last : keys.last;
  if (keys.first == 0 || at < keys.first || at > last || at >= size) return false;
  return (at - keys.first) % keys.step == 0;
}

template <class Visit>
void for_each_key_position(const Command& command, Args args, Visit visit) {
  const KeyPositions& keys = command.keys;
  if (keys.count_at != 0 || keys.streams_at != 0) {
    const auto [first, end] = counted_keys(keys, args);
    for (std::size_t i = first; i < end; i += keys.counted_step()) visit(i);
  }
  if (keys.first == 0) return;
  const auto size = static_cast<std::int64_t>(args.size());
  const std::int64_t last = keys.last < 0 ? size + keys.last : keys.last;
  for (std::int64_t i = keys.first; i <= last && i < size; i += keys.step) {
    visit(static_cast<std::size_t>(i));
  }
  if (keys.store_at == 0) return;  // the usual case, without a call
  if (const std::size_t stored = stored_key(keys, args); stored != 0) visit(stored);
}

inline Lookup ReadCall::get(std::string_view key, StoredValue& value) const {
  const auto first = static_cast<std::size_t>(first_key);
  const bool knows_slot =
      first < args.size() && key.data() == args[first].data() && key.size() == args[first].size();
  const Lookup lookup =
      read_value(map, number, knows_slot ? slot : slot_of(key), key, scratch, value);
  const bool may_be_over = lookup == Lookup::kFound && may_expire(value);
  const Lookup found = may_be_over ? at_times(value, times()) : lookup;
  scratch.hits += found == Lookup::kFound ? 1 : 0;
  scratch.misses += found == Lookup::kAbsent ? 1 : 0;
  if (found == Lookup::kFound) scratch.read_bytes += value.data.size();
  return found;
}

template <class Visit>
Lookup ReadCall::get_all(Args keys, Visit visit) const {
  StoredValue value;
  if (keys.size() == 1) {
    const Lookup lookup = get(keys[0], value);
    if (lookup == Lookup::kFound || lookup == Lookup::kAbsent) {
      (void)visit(lookup == Lookup::kFound ? &value : nullptr);
    }
    return answered(lookup);
  }
  std::vector<std::string> rows(keys.size());
  for (std::size_t i = 0; i < keys.size(); ++i) {
    value_key(number, slot_of(keys[i]), keys[i], rows[i]);
  }
  std::optional<ReadTimes> now;
  Lookup problem = Lookup::kFound;
  const Lookup lookup = map.get_all(rows, [&](Lookup found, std::string_view record) {
    if (found == Lookup::kFound) {
      found = decoded_value(record, value);
      if (found == Lookup::kFound && may_expire(value)) {
        if (!now) now = times();
        found = at_times(value, *now);
      }
    }
    scratch.hits += found == Lookup::kFound ? 1 : 0;
    scratch.misses += found == Lookup::kAbsent ? 1 : 0;
    if (found == Lookup::kFound) scratch.read_bytes += value.data.size();
    if (scratch.read_bytes > budget.work_bytes) {
      scratch.is_exceeded = true;
      return false;
    }
    if (found == Lookup::kFound || found == Lookup::kAbsent) {
      return visit(found == Lookup::kFound ? &value : nullptr);
    }
    problem = found;
    return false;
  });
  return lookup == Lookup::kFound ? problem : lookup;
}

inline ReadTimes ReadCall::times() const {
  const auto* of = std::get_if<GroupTimes>(&clock);
  if (of == nullptr) return std::get<ReadTimes>(clock);
  ReadTimes times = of->store.times(of->group, of->read_only);
  times.is_fresh = of->is_fresh;
  return times;
}

}  // namespace seshat

#endif  // SESHAT_KV_COMMAND_HPP
