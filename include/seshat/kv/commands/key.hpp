// SPDX-License-Identifier: Apache-2.0
// seshat/kv/commands/key.hpp - DEL, EXPIRE, RENAME and others for keys of any type.
//
// Replies and errors are those of Redis 7.4. SCAN and KEYS are in kv/commands/scan.hpp.
//
// Threads: read commands may run on any thread; write commands run where log entries are applied.
#ifndef SESHAT_KV_COMMANDS_KEY_HPP
#define SESHAT_KV_COMMANDS_KEY_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/collections/collection.hpp"
#include "seshat/kv/arguments.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/collection_calls.hpp"
#include "seshat/kv/commands/encodings.hpp"

namespace seshat::key_commands {

using arguments::kNotAnIntegerError;
using arguments::kSyntaxError;

enum class TimeUnit : std::uint8_t { kSeconds, kMilliseconds };

// The point from which a reported expiry time is measured: now (TTL) or 1970 (EXPIRETIME).
enum class TimeOrigin : std::uint8_t { kNow, kUnixEpoch };

// Implements TTL, PTTL, EXPIRETIME and PEXPIRETIME.
// Replies with -2 if the key does not exist, and with -1 if it does not expire.
inline Lookup reply_ttl_or_expiry_time(const ReadCall& call, resp::Writer& reply, TimeOrigin origin,
                                       TimeUnit unit) {
  const std::uint64_t origin_ms =
      origin == TimeOrigin::kNow ? call.expiry_check_times().latest_time_ms() : 0;
  StoredValue value;
  const Lookup lookup = call.get(call.args[1], value);
  if (lookup == Lookup::kAbsent) reply.integer(-2);
  if (lookup != Lookup::kFound) return call.treat_absent_as_found(lookup);
  if (!value.expires_at_ms) {
    reply.integer(-1);
  } else {
    const std::uint64_t ttl_or_expiry_time_ms =
        *value.expires_at_ms - std::min(*value.expires_at_ms, origin_ms);
    reply.integer(static_cast<std::int64_t>(
        unit == TimeUnit::kSeconds ? (ttl_or_expiry_time_ms + 500) / 1000 : ttl_or_expiry_time_ms));
  }
  return Lookup::kFound;
}

// The conditions NX, XX, GT and LT of EXPIRE and HEXPIRE.
struct ExpireConditions {
  bool nx = false;
  bool xx = false;
  bool gt = false;
  bool lt = false;
};

// Parses the NX, XX, GT and LT options of EXPIRE.
// On failure, writes an error reply and returns false.
inline bool parse_expire_conditions(const WriteCall& call, ExpireConditions& conditions) {
  for (const std::string_view name : call.args.subspan(3)) {
    if (equals_ignoring_case(name, "nx")) {
      conditions.nx = true;
    } else if (equals_ignoring_case(name, "xx")) {
      conditions.xx = true;
    } else if (equals_ignoring_case(name, "gt")) {
      conditions.gt = true;
    } else if (equals_ignoring_case(name, "lt")) {
      conditions.lt = true;
    } else {
      call.reply.error("ERR Unsupported option " + std::string(name.substr(0, 128)));
      return false;
    }
  }
  if (conditions.nx && (conditions.xx || conditions.gt || conditions.lt)) {
    call.reply.error("ERR NX and XX, GT or LT options at the same time are not compatible");
    return false;
  }
  if (conditions.gt && conditions.lt) {
    call.reply.error("ERR GT and LT options at the same time are not compatible");
    return false;
  }
  return true;
}

// Returns whether `conditions` allow changing an expiry time from `old_expiry_ms` to
// `new_expiry_ms`. For GT and LT, a missing expiry time counts as infinitely late.
inline bool conditions_allow_expiry_change(const ExpireConditions& conditions,
                                           const std::optional<std::uint64_t>& old_expiry_ms,
                                           std::int64_t new_expiry_ms) {
  if (conditions.nx && old_expiry_ms) return false;
  if (conditions.xx && !old_expiry_ms) return false;
  if (conditions.gt &&
      (!old_expiry_ms || new_expiry_ms <= static_cast<std::int64_t>(*old_expiry_ms)))
    return false;
  return !(conditions.lt && old_expiry_ms &&
           new_expiry_ms >= static_cast<std::int64_t>(*old_expiry_ms));
}

// Implements EXPIRE, PEXPIRE, EXPIREAT and PEXPIREAT.
inline void set_time_to_live(WriteCall& call, ExpireTimeArgument::Kind kind) {
  ExpireConditions conditions;
  if (!parse_expire_conditions(call, conditions)) return;
  const auto new_expiry_ms = parse_signed_expiry_ms(call, ExpireTimeArgument{kind, call.args[2]});
  if (!new_expiry_ms || call.is_validation_only()) return;
  const StoredValue* value = call.keyspace->get(call.args[1]);
  if (value == nullptr ||
      !conditions_allow_expiry_change(conditions, value->expires_at_ms, *new_expiry_ms)) {
    return call.reply.integer(0);
  }
  call.reply.integer(1);
  if (*new_expiry_ms <= 0) {
    (void)call.keyspace->erase(call.args[1]);
    return;
  }
  call.keyspace->set_expiry(call.args[1], static_cast<std::uint64_t>(*new_expiry_ms));
}

// Copies the value and expiry time of `source_key` to `target_key`. If `target_database` is set,
// the copy goes to that database, which stays selected afterwards. Returns false if `source_key`
// does not exist.
inline bool copy_key_if_exists(Keyspace& keyspace, std::string_view source_key,
                               std::string_view target_key,
                               std::optional<std::uint32_t> target_database = {}) {
  const StoredValue* value = keyspace.get(source_key);
  if (value == nullptr) return false;
  if (separate_string_header(*value)) value = keyspace.get_string(source_key);
  const ValueType type = value->type;
  std::string data(value->data);
  const std::optional<std::uint64_t> expires_at_ms = value->expires_at_ms;
  if (target_database) keyspace.select(*target_database);
  auto tree_header =
      type != ValueType::kString ? collections::decode_tree_header(data) : std::nullopt;
  if (type == ValueType::kPagedString) {
    collections::String paged_string(keyspace.rows(), data, true);
    const std::uint64_t min_written_bytes_after_copy =
        keyspace.written_bytes() + paged_string.size();
    data = paged_string.copy_pages_to(keyspace.rows(), keyspace.new_collection_id(target_key));
    // Count the string's full size as written.
    keyspace.raise_written_bytes_to(min_written_bytes_after_copy);
    if (paged_string.read_status() != Lookup::kFound) keyspace.mark_read_failed();
  } else if (tree_header) {
    if (copy_pages(keyspace.rows(), *tree_header, keyspace.new_collection_id(target_key)) !=
        Lookup::kFound) {
      keyspace.mark_read_failed();
      return true;
    }
    data = encode_tree_header(*tree_header, collections::element_order_of(type));
  }
  const auto allocate_id = [&] { return keyspace.new_collection_id(target_key); };
  if (type == ValueType::kHash &&
      collections::copy_field_expiry_pages(keyspace.rows(), data, allocate_id) != Lookup::kFound)
    keyspace.mark_read_failed();
  keyspace.put(target_key, data, expires_at_ms, type);
  return true;
}

// ---- Databases

inline constexpr std::string_view kSourceIsDestinationError =
    "ERR source and destination objects are the same";

inline bool database_exists(const WriteCall& call, std::int64_t database) {
  return database >= 0 && database < std::int64_t{call.database_count};
}

// Replies with an error and returns true if the selected database has reached its quota. The
// client's own database is then selected again.
inline bool refuse_if_target_is_full(WriteCall& call) {
  if (!call.keyspace->is_quota_reached()) return false;
  call.keyspace->select(call.database);
  call.reply.error(kQuotaError);
  return true;
}

// Returns why two databases must keep their keys, or "". An import brings its source's streams.
inline std::string_view find_swap_refusal(Keyspace& keyspace, std::uint32_t first,
                                          std::uint32_t second) {
  const DatabaseRules& rules = keyspace.rules();
  const auto has_budget = [&](std::uint32_t database) {
    return find_by_database(rules.budgets, database) != nullptr;
  };
  if (rules.policy_of(first) != rules.policy_of(second) || has_budget(first) != has_budget(second))
    return "ERR these databases have different eviction policies; see SESHAT.BUDGET LIST";
  if (first != second && !keyspace.is_import_batch() &&
      (find_by_database(rules.event_streams, first) != nullptr ||
       find_by_database(rules.event_streams, second) != nullptr))
    return "ERR a database with an event stream can't be swapped; see SESHAT.EVENTS LIST";
  return {};
}

// ---- Reading ------------------------------------------------------------------------------------

inline Lookup exists(const ReadCall& call, resp::Writer& reply) {
  std::int64_t existing_count = 0;
  const Lookup lookup = call.get_many(call.args.subspan(1), [&](const StoredValue* value) {
    existing_count += value != nullptr ? 1 : 0;
    return true;
  });
  if (lookup == Lookup::kFound) reply.integer(existing_count);
  return lookup;
}

inline Lookup type(const ReadCall& call, resp::Writer& reply) {
  StoredValue value;
  const Lookup lookup = call.get(call.args[1], value);
  if (lookup == Lookup::kFound) reply.simple_string(value_type_name(value.type));
  if (lookup == Lookup::kAbsent) reply.simple_string("none");
  return call.treat_absent_as_found(lookup);
}

// Implements DBSIZE. As in Redis, expired keys count until they are removed.
inline Lookup dbsize(const ReadCall& call, resp::Writer& reply) {
  std::uint64_t count = 0;
  if (call.key_count) {
    count = *call.key_count;
  } else {
    AppliedState state;
    const Lookup lookup = read_applied_state(call.rows, call.scratch.encoded_row, state);
    if (lookup != Lookup::kFound && lookup != Lookup::kAbsent) return lookup;
    count = database_state_of(state, call.database).key_count;
  }
  reply.integer(static_cast<std::int64_t>(count));
  return Lookup::kFound;
}

// Implements OBJECT ENCODING: replies with the encoding that Redis would choose for the value's
// size and content. Unlike in Redis, APPEND does not make a string permanently "raw".
inline Lookup object_encoding(const ReadCall& call, resp::Writer& reply) {
  StoredValue value;
  const Lookup lookup = call.get(call.args[2], value);
  if (lookup == Lookup::kAbsent) reply.null();
  if (lookup != Lookup::kFound) return call.treat_absent_as_found(lookup);
  if (is_string(value.type)) {
    reply.bulk(value.type == ValueType::kPagedString ? "raw" : encoding_of_string(value.data));
    return lookup;
  }
  Collection collection(call.rows, value.data, collections::element_order_of(value.type));
  const std::string_view encoding = encoding_of_collection(value.type, collection);
  if (collection.failed()) return collection.read_status();
  reply.bulk(encoding);
  return lookup;
}

// Calls `write_reply` if the key of an OBJECT subcommand exists. Otherwise, replies with null.
inline Lookup answer_if_key_exists(const ReadCall& call, resp::Writer& reply,
                                   const auto& write_reply) {
  StoredValue value;
  const Lookup lookup = call.get(call.args[2], value);
  if (lookup == Lookup::kAbsent) reply.null();
  if (lookup == Lookup::kFound) write_reply();
  return call.treat_absent_as_found(lookup);
}

inline Lookup object_refcount(const ReadCall& call, resp::Writer& reply) {
  return answer_if_key_exists(call, reply, [&] { reply.integer(1); });
}

// Implements OBJECT FREQ, which fails for every existing key. The error message begins with the
// text that Redis sends when no LFU eviction policy is set. `redis-cli --hotkeys` shows the message
// to the user.
inline Lookup object_freq(const ReadCall& call, resp::Writer& reply) {
  return answer_if_key_exists(call, reply, [&] {
    // A script can store the text, so it must be the same on nodes of 1.2.
    const std::string reason =
        call.cluster_version < ClusterVersion::k2_0 ? ", because it never evicts keys" : "";
    reply.error(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Seshat has no "
        "such policy" +
        reason + ". MONITOR shows which keys are used, and `seshat top` the busiest commands.");
  });
}

// Implements OBJECT IDLETIME. The result is a lower bound of the key's idle time on this node. An
// overestimate would be unsafe, because some clients delete keys that have been idle for long.
inline Lookup object_idletime(const ReadCall& call, resp::Writer& reply) {
  return answer_if_key_exists(call, reply, [&] {
    if (call.key_access_times != nullptr)
      return reply.integer(call.key_access_times->idle_seconds(call.args[2]));
    reply.error(
        "ERR every node has its own idle times: use OBJECT IDLETIME outside of transactions and "
        "scripts");
  });
}

// Estimates how many bytes the B-tree pages of a large collection occupy. `sample_count` is the
// number of elements to measure; 0 means all.
inline std::uint64_t estimate_collection_size_bytes(Collection& collection,
                                                    std::uint64_t sample_count) {
  constexpr std::uint64_t kElementHeaderBytes = 3;  // overhead of each element in a page
  const std::uint64_t element_count = collection.size();
  if (sample_count == 0 || sample_count > element_count) sample_count = element_count;
  std::uint64_t sampled_bytes = 0;
  const auto measure_element = [&](const Element& element) {
    sampled_bytes += element.key.size() + element.value.size() + kElementHeaderBytes;
    return true;
  };
  if (sample_count == element_count) {
    (void)collection.visit(0, element_count, Direction::kForward, measure_element);
  } else {
    for (std::uint64_t i = 0; i < sample_count; ++i) {
      (void)collection.visit(i * element_count / sample_count, 1, Direction::kForward,
                             measure_element);
    }
  }
  // Extrapolate from the sampled elements to the whole collection. B-tree pages are three quarters
  // full on average, and a sorted set stores its members in two trees.
  const std::uint64_t tree_count = collection.member_to_score_tree() != nullptr ? 2 : 1;
  return sampled_bytes * element_count / sample_count * tree_count * 4 / 3;
}

// Implements MEMORY USAGE: replies with the uncompressed size of the key's rows in storage.
inline Lookup memory_usage(const ReadCall& call, resp::Writer& reply) {
  constexpr std::int64_t kDefaultSampleCount = 5;
  std::optional<std::int64_t> sample_count = kDefaultSampleCount;
  if (call.args.size() != 3) {
    const bool has_samples_option =
        call.args.size() == 5 && equals_ignoring_case(call.args[3], "samples");
    sample_count = has_samples_option ? resp::parse_integer(call.args[4]) : std::nullopt;
    if (!sample_count || *sample_count < 0) {
      reply.error(has_samples_option && !sample_count ? kNotAnIntegerError : kSyntaxError);
      return Lookup::kFound;
    }
  }
  StoredValue value;
  const Lookup lookup = call.get(call.args[2], value);
  if (lookup == Lookup::kAbsent) reply.null();
  if (lookup == Lookup::kFound) {
    const std::size_t row_key_bytes = call.scratch.row_key.size();
    const std::size_t expiry_index_bytes =
        has_expiry(value) ? row_key_bytes + kExpiryRowKeyHeaderBytes - kValueRowKeyHeaderBytes : 0;
    std::uint64_t total_bytes =
        row_key_bytes + call.scratch.encoded_row.size() + expiry_index_bytes;
    if (value.type == ValueType::kPagedString) {
      total_bytes += collections::decode_element_count(value.data);
    } else if (value.type != ValueType::kString && collections::decode_tree_header(value.data)) {
      Collection collection(call.rows, value.data, collections::element_order_of(value.type));
      total_bytes +=
          estimate_collection_size_bytes(collection, static_cast<std::uint64_t>(*sample_count));
      if (collection.failed()) {
        return collection.read_status();
      }
    }
    reply.integer(static_cast<std::int64_t>(total_bytes));
  }
  return call.treat_absent_as_found(lookup);
}

// Implements the read that WATCH needs. For each key, replies with the four integers of its
// WatchToken. EXEC later uses the token to detect whether the key has changed.
inline Lookup watch(const ReadCall& call, resp::Writer& reply) {
  const ExpiryCheckTimes expiry_check_times = call.expiry_check_times();
  const std::size_t reply_start_offset = reply.size();
  reply.array(4 * (call.args.size() - 1));
  for (const std::string_view key : call.args.subspan(1)) {
    WatchToken token;
    const Lookup lookup =
        read_watch_token(call.rows, key, expiry_check_times, token, call.database_storage_number);
    if (lookup != Lookup::kFound) {
      reply.cut_back(reply_start_offset);
      return lookup;
    }
    reply.integer(static_cast<std::int64_t>(token.mod_index.value));
    reply.integer(token.key_existed ? 1 : 0);
    reply.integer(static_cast<std::int64_t>(token.applied_index_at_watch.value));
    reply.integer(token.storage_number);
  }
  return Lookup::kFound;
}

// ---- Writing ------------------------------------------------------------------------------------

inline void del(WriteCall& call) {
  if (call.is_validation_only()) return;
  std::int64_t deleted_count = 0;
  for (const std::string_view key : call.args.subspan(1))
    deleted_count += call.keyspace->erase(key) ? 1 : 0;
  call.reply.integer(deleted_count);
}

inline void persist(WriteCall& call) {
  if (call.is_validation_only()) return;
  const StoredValue* value = call.keyspace->get(call.args[1]);
  if (value == nullptr || !value->expires_at_ms) return call.reply.integer(0);
  call.keyspace->set_expiry(call.args[1], std::nullopt);
  call.reply.integer(1);
}

inline void rename(WriteCall& call) {
  if (call.is_validation_only()) return;
  const bool is_same_key = call.args[1] == call.args[2];
  const bool source_exists = is_same_key ? call.keyspace->get(call.args[1]) != nullptr
                                         : call.keyspace->rename(call.args[1], call.args[2]);
  if (!source_exists) return call.reply.error("ERR no such key");
  call.reply.simple_string("OK");
}

inline void renamenx(WriteCall& call) {
  if (call.is_validation_only()) return;
  if (call.keyspace->get(call.args[1]) == nullptr) return call.reply.error("ERR no such key");
  if (call.keyspace->get(call.args[2]) != nullptr) return call.reply.integer(0);
  (void)call.keyspace->rename(call.args[1], call.args[2]);
  call.reply.integer(1);
}

struct CopyOptions {
  bool allows_replace = false;
  std::optional<std::uint32_t> target_database;
};

// Parses the DB and REPLACE options of COPY. On failure, writes an error reply and returns false.
inline bool parse_copy_options(const WriteCall& call, CopyOptions& options) {
  const auto reply_error = [&](std::string_view text) {
    call.reply.error(text);
    return false;
  };
  for (std::size_t i = 3; i < call.args.size(); ++i) {
    if (equals_ignoring_case(call.args[i], "replace")) {
      options.allows_replace = true;
    } else if (equals_ignoring_case(call.args[i], "db") && i + 1 < call.args.size()) {
      const auto database = arguments::parse_database_index(call.args[++i]);
      if (!database) return reply_error(arguments::format_database_index_error(call.args[i]));
      if (!database_exists(call, *database)) return reply_error("ERR DB index is out of range");
      options.target_database = static_cast<std::uint32_t>(*database);
    } else {
      return reply_error(kSyntaxError);
    }
  }
  return true;
}

inline void copy(WriteCall& call) {
  CopyOptions options;
  if (!parse_copy_options(call, options)) return;
  const std::uint32_t target_database = options.target_database.value_or(call.database);
  if (call.args[1] == call.args[2] && target_database == call.database) {
    return call.reply.error(kSourceIsDestinationError);
  }
  if (call.is_validation_only()) return;
  Keyspace& keyspace = *call.keyspace;
  if (keyspace.get(call.args[1]) == nullptr) return call.reply.integer(0);
  keyspace.select(target_database);
  if (refuse_if_target_is_full(call)) return;
  const bool can_write_target = options.allows_replace || keyspace.get(call.args[2]) == nullptr;
  keyspace.select(call.database);
  const bool was_copied =
      can_write_target && copy_key_if_exists(keyspace, call.args[1], call.args[2], target_database);
  keyspace.select(call.database);
  call.reply.integer(was_copied ? 1 : 0);
}

// ---- Databases ----------------------------------------------------------------------------------

// Implements MOVE: copies the key to the target database and then erases the original.

inline void move(WriteCall& call) {
  const auto database = arguments::parse_database_index(call.args[2]);
  if (!database) return call.reply.error(arguments::format_database_index_error(call.args[2]));
  if (!database_exists(call, *database)) {
    return call.reply.error("ERR DB index is out of range");
  }
  const auto target_database = static_cast<std::uint32_t>(*database);
  if (target_database == call.database) return call.reply.error(kSourceIsDestinationError);
  if (call.is_validation_only()) return;
  Keyspace& keyspace = *call.keyspace;
  keyspace.select(target_database);
  if (refuse_if_target_is_full(call)) return;
  const bool can_write_target = keyspace.get(call.args[1]) == nullptr;
  keyspace.select(call.database);
  const bool was_moved =
      can_write_target && copy_key_if_exists(keyspace, call.args[1], call.args[1], target_database);
  keyspace.select(call.database);
  if (was_moved) (void)keyspace.erase(call.args[1]);
  call.reply.integer(was_moved ? 1 : 0);
}

inline void swapdb(WriteCall& call) {
  const auto first_database = arguments::parse_database_index(call.args[1]);
  if (!first_database) return call.reply.error("ERR invalid first DB index");
  const auto second_database = arguments::parse_database_index(call.args[2]);
  if (!second_database) return call.reply.error("ERR invalid second DB index");
  if (!database_exists(call, *first_database) || !database_exists(call, *second_database)) {
    return call.reply.error("ERR DB index is out of range");
  }
  if (call.is_validation_only()) return;
  const auto first = static_cast<std::uint32_t>(*first_database);
  const auto second = static_cast<std::uint32_t>(*second_database);
  if (const auto refusal = find_swap_refusal(*call.keyspace, first, second); !refusal.empty())
    return call.reply.error(refusal);
  call.keyspace->swap_databases(first, second);
  call.reply.simple_string("OK");
}

// Checks the arguments of FLUSHDB or FLUSHALL, and writes an error reply if they are invalid.
// Returns true if they are valid and the call is a real execution, not just a validation.
inline bool check_flush_can_run(const WriteCall& call) {
  const bool has_sync_or_async_option =
      call.args.size() == 2 &&
      (equals_ignoring_case(call.args[1], "async") || equals_ignoring_case(call.args[1], "sync"));
  if (call.args.size() > 1 && !has_sync_or_async_option) {
    call.reply.error(kSyntaxError);
    return false;
  }
  return !call.is_validation_only();
}

inline void flushdb(WriteCall& call) {
  if (!check_flush_can_run(call)) return;
  call.keyspace->flush();
  call.reply.simple_string("OK");
}

inline void flushall(WriteCall& call) {
  if (!check_flush_can_run(call)) return;
  call.keyspace->flush_all();
  call.reply.simple_string("OK");
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kMemorySubcommands = std::to_array<Command>({
    {.name = "memory|usage", .read = &memory_usage, .arity = -3,
     .flags = kReadOnly | kNoTouch, .keys = {2, 2, 1, "RO"}, .group = "server",
     .since = "4.0.0", .complexity = "O(1)",
     .summary = "Returns the size of a key with its value, in bytes",
     .syntax = "key [SAMPLES count]"},
});

inline constexpr auto kObjectSubcommands = with_default_docs_group("generic", std::to_array<Command>({
    {.name = "object|encoding", .read = &object_encoding, .arity = 3,
     .flags = kReadOnly | kNoTouch, .keys = {2, 2, 1, "RO"}, .since = "2.2.3",
     .complexity = "O(1)", .summary = "Returns how Redis would store a value", .syntax = "key"},
    {.name = "object|freq", .read = &object_freq, .arity = 3, .flags = kReadOnly | kNoTouch,
     .keys = {2, 2, 1, "RO"}, .since = "4.0.0", .complexity = "O(1)",
     .summary = "Always an error: there is no LFU policy, so uses are not counted",
     .syntax = "key"},
    {.name = "object|idletime", .read = &object_idletime, .arity = 3,
     .flags = kReadOnly | kNoTouch, .keys = {2, 2, 1, "RO"}, .since = "2.2.3",
     .complexity = "O(1)",
     .summary = "Returns how long a key has not been used on this node, in seconds",
     .syntax = "key"},
    {.name = "object|refcount", .read = &object_refcount, .arity = 3,
     .flags = kReadOnly | kNoTouch, .keys = {2, 2, 1, "RO"}, .since = "2.2.3",
     .complexity = "O(1)", .summary = "Always returns 1", .syntax = "key"},
}));

// The commands that work on keys of any type.
inline constexpr auto kCommands = with_default_docs_group("generic", std::to_array<Command>({
    {.name = "copy", .write = &copy, .feed = kFeedCommand, .arity = -3, .flags = kWrite | kDenyOom,
     .keys = {1, 2, 1, "RW access"}, .since = "6.2.0",
     .complexity = "O(N) where N is the size of the value",
     .summary = "Copies a value to another key, also of another database",
     .syntax = "source destination [DB destination-db] [REPLACE]",
     .access_scope = AccessScope::kOptionalSecondDatabase},
    {.name = "dbsize", .read = &dbsize, .arity = 1,
     .flags = kAllowedOnFollowers | kReadOnly | kFast, .group = "server", .since = "1.0.0",
     .complexity = "O(1)", .summary = "Counts the keys of the selected database",
     .access_scope = AccessScope::kDatabase, .reply_merge_policy = ReplyMergePolicy::kSum},
    {.name = "del", .write = &del, .feed = kFeedResult, .arity = -2, .flags = kWrite,
     .keys = {1, -1, 1, "RM delete"},
     .since = "1.0.0", .complexity = "O(N) where N is the number of keys",
     .summary = "Deletes keys and returns how many existed", .syntax = "key ...",
     .compact_operation_type = OperationType::kDelete, .access_scope = AccessScope::kIndependentKeys,
     .reply_merge_policy = ReplyMergePolicy::kSum},
    {.name = "exists", .read = &exists, .arity = -2, .flags = kReadOnly | kNoTouch | kFast,
     .keys = {1, -1, 1, "RO"}, .since = "1.0.0", .complexity = "O(N) where N is the number of keys",
     .summary = "Counts the keys that exist", .syntax = "key ...",
     .access_scope = AccessScope::kIndependentKeys, .reply_merge_policy = ReplyMergePolicy::kSum},
    {.name = "expire",
     .write = &bound_write_handler<set_time_to_live, ExpireTimeArgument::Kind::kSeconds>,
     .feed = kFeedExpiry,
     .arity = -3, .flags = kWrite | kFast, .keys = {1, 1, 1, "RW update"}, .since = "1.0.0",
     .complexity = "O(1)", .summary = "Sets when a key expires, in seconds from now",
     .syntax = "key seconds [condition@7.0.0: NX | XX | GT | LT]"},
    {.name = "expireat",
     .write = &bound_write_handler<set_time_to_live, ExpireTimeArgument::Kind::kAtSeconds>,
     .feed = kFeedExpiry,
     .arity = -3, .flags = kWrite | kFast, .keys = {1, 1, 1, "RW update"}, .since = "1.2.0",
     .complexity = "O(1)", .summary = "Sets when a key expires, in seconds since 1970",
     .syntax = "key unix-time-seconds [condition@7.0.0: NX | XX | GT | LT]"},
    {.name = "expiretime",
     .read = &bound_read_handler<reply_ttl_or_expiry_time, TimeOrigin::kUnixEpoch, TimeUnit::kSeconds>,
     .arity = 2, .flags = kReadOnly | kNoTouch | kFast, .keys = {1, 1, 1, "RO access"},
     .since = "7.0.0", .complexity = "O(1)",
     .summary = "Returns when a key expires, in seconds since 1970", .syntax = "key"},
    {.name = "flushall", .write = &flushall, .feed = kFeedCommand, .arity = -1,
     .flags = kWrite | kDangerous, .group = "server", .since = "1.0.0", .complexity = "O(1)",
     .summary = "Deletes all keys of all databases",
     .syntax = "[async: ASYNC@4.0.0 | SYNC@6.2.0]", .access_scope = AccessScope::kEverything},
    {.name = "flushdb", .write = &flushdb, .feed = kFeedCommand, .arity = -1,
     .flags = kWrite | kDangerous, .group = "server", .since = "1.0.0", .complexity = "O(1)",
     .summary = "Deletes all keys of the selected database",
     .syntax = "[async: ASYNC@4.0.0 | SYNC@6.2.0]", .access_scope = AccessScope::kDatabase},
    {.name = "memory", .arity = -2, .group = "server", .since = "4.0.0",
     .complexity = "Depends on subcommand.", .summary = "A container for commands about memory",
     .subcommands = kMemorySubcommands},
    {.name = "move", .write = &move, .feed = kFeedCommand, .arity = 3, .flags = kWrite | kFast,
     .keys = {1, 1, 1, "RW access delete"}, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Moves a key to another database, unless it exists there", .syntax = "key db",
     .access_scope = AccessScope::kTwoDatabases},
    {.name = "object", .arity = -2, .since = "2.2.3", .complexity = "Depends on subcommand.",
     .summary = "A container for commands about what keys hold", .subcommands = kObjectSubcommands},
    {.name = "persist", .write = &persist, .feed = kFeedExpiry, .arity = 2, .flags = kWrite | kFast,
     .keys = {1, 1, 1, "RW update"}, .since = "2.2.0", .complexity = "O(1)",
     .summary = "Removes the time to live of a key", .syntax = "key"},
    {.name = "pexpire",
     .write = &bound_write_handler<set_time_to_live, ExpireTimeArgument::Kind::kMilliseconds>,
     .feed = kFeedExpiry,
     .arity = -3, .flags = kWrite | kFast, .keys = {1, 1, 1, "RW update"}, .since = "2.6.0",
     .complexity = "O(1)", .summary = "Sets when a key expires, in milliseconds from now",
     .syntax = "key milliseconds [condition@7.0.0: NX | XX | GT | LT]"},
    {.name = "pexpireat",
     .write = &bound_write_handler<set_time_to_live, ExpireTimeArgument::Kind::kAtMilliseconds>,
     .feed = kFeedExpiry,
     .arity = -3, .flags = kWrite | kFast, .keys = {1, 1, 1, "RW update"}, .since = "2.6.0",
     .complexity = "O(1)", .summary = "Sets when a key expires, in milliseconds since 1970",
     .syntax = "key unix-time-milliseconds [condition@7.0.0: NX | XX | GT | LT]"},
    {.name = "pexpiretime",
     .read = &bound_read_handler<reply_ttl_or_expiry_time, TimeOrigin::kUnixEpoch, TimeUnit::kMilliseconds>,
     .arity = 2, .flags = kReadOnly | kNoTouch | kFast, .keys = {1, 1, 1, "RO access"},
     .since = "7.0.0", .complexity = "O(1)",
     .summary = "Returns when a key expires, in milliseconds since 1970", .syntax = "key"},
    {.name = "pttl",
     .read = &bound_read_handler<reply_ttl_or_expiry_time, TimeOrigin::kNow, TimeUnit::kMilliseconds>,
     .arity = 2, .flags = kReadOnly | kNoTouch | kFast, .keys = {1, 1, 1, "RO access"},
     .since = "2.6.0", .complexity = "O(1)",
     .summary = "Returns the time to live of a key in milliseconds", .syntax = "key"},
    {.name = "rename", .write = &rename, .feed = kFeedCommand, .arity = 3, .flags = kWrite,
     .keys = {1, 2, 1, "RW access"}, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Renames a key", .syntax = "key newkey"},
    {.name = "renamenx", .write = &renamenx, .feed = kFeedCommand, .arity = 3,
     .flags = kWrite | kFast,
     .keys = {1, 2, 1, "RW access"}, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Renames a key if the new name is not in use", .syntax = "key newkey"},
    {.name = "swapdb", .write = &swapdb, .feed = kFeedCommand, .arity = 3,
     .flags = kWrite | kFast | kDangerous,
     .group = "server", .since = "4.0.0", .complexity = "O(1)",
     .summary = "Exchanges the keys of two databases", .syntax = "index1 index2",
     .access_scope = AccessScope::kTwoDatabases},
    {.name = "touch", .read = &exists, .arity = -2, .flags = kReadOnly | kFast,
     .keys = {1, -1, 1, "RO"}, .since = "3.2.1", .complexity = "O(N) where N is the number of keys",
     .summary = "Counts the keys that exist", .syntax = "key ...",
     .access_scope = AccessScope::kIndependentKeys, .reply_merge_policy = ReplyMergePolicy::kSum},
    {.name = "ttl",
     .read = &bound_read_handler<reply_ttl_or_expiry_time, TimeOrigin::kNow, TimeUnit::kSeconds>,
     .arity = 2, .flags = kReadOnly | kNoTouch | kFast, .keys = {1, 1, 1, "RO access"},
     .since = "1.0.0", .complexity = "O(1)",
     .summary = "Returns the time to live of a key in seconds", .syntax = "key"},
    {.name = "type", .read = &type, .arity = 2, .flags = kReadOnly | kNoTouch | kFast,
     .keys = {1, 1, 1, "RO"}, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Returns the type of a value", .syntax = "key"},
    {.name = "unlink", .write = &del, .feed = kFeedResult, .arity = -2, .flags = kWrite | kFast,
     .keys = {1, -1, 1, "RM delete"}, .since = "4.0.0",
     .complexity = "O(N) where N is the number of keys", .summary = "Deletes keys, as DEL",
     .syntax = "key ...", .compact_operation_type = OperationType::kDelete,
     .access_scope = AccessScope::kIndependentKeys, .reply_merge_policy = ReplyMergePolicy::kSum},
    {.name = "watch", .read = &watch, .arity = -2,
     .flags = kReadOnly | kNoTouch | kNoScript | kLoading | kStale | kFast | kAllowBusy |
        kNotQueuedInMulti, .keys = {1, -1, 1, "RO"}, .group = "transactions", .since = "2.2.0",
     .complexity = "O(N) where N is the number of keys",
     .summary = "Makes EXEC do nothing if one of these keys changes", .syntax = "key ...",
     .kind = CommandKind::kWatch},
}));
// clang-format on

}  // namespace seshat::key_commands

#endif  // SESHAT_KV_COMMANDS_KEY_HPP
