// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/hash_expiry.hpp - HEXPIRE, HSETEX and other commands for fields that expire.
//
// Replies and errors are those of Redis 7.4; HGETDEL, HGETEX and HSETEX follow Redis 8. Like keys,
// fields expire by the timestamps in the Raft log, not by the local clock (kv/keyspace.hpp).
//
// Threads: read commands may run on any thread; write commands run where log entries are applied.
#ifndef SESHAT_ADD_ONS_TYPES_HASH_EXPIRY_HPP
#define SESHAT_ADD_ONS_TYPES_HASH_EXPIRY_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/add_ons/types/hash.hpp"
#include "seshat/kv/arguments.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/key.hpp"

namespace seshat::hash_commands {

using key_commands::TimeOrigin;
using key_commands::TimeUnit;

// Status codes that HEXPIRE, HTTL and related commands return for each field.
inline constexpr int kNoSuchFieldCode = -2;
inline constexpr int kNoExpiryCode = -1;
inline constexpr int kFieldDeletedCode = 2;

// ---- Arguments ----------------------------------------------------------------------------------

inline constexpr std::string_view kMissingFieldsKeywordError =
    "ERR Mandatory argument FIELDS is missing or not at the right position";

// Parses `FIELDS numfields field ...` and returns the fields.
// On failure, writes an error reply and returns an empty span.
inline Args parse_fields_clause(
    Args args, resp::Writer& reply,
    std::string_view invalid_count_error = "ERR Number of fields must be a positive integer") {
  if (!equals_ignoring_case(args[0], "fields")) {
    reply.error(kMissingFieldsKeywordError);
  } else if (const auto field_count =
                 arguments::parse_integer_at_least(reply, args[1], 1, invalid_count_error)) {
    if (static_cast<std::size_t>(*field_count) == args.size() - 2) return args.subspan(2);
    reply.error("ERR The `numfields` parameter must match the number of arguments");
  }
  return {};
}

// Converts a field's expiry argument to milliseconds since 1970. On failure, writes an error reply
// and returns nullopt.
inline std::optional<std::uint64_t> parse_field_expiry_ms(const WriteCall& call,
                                                          const ExpireTimeArgument& expire_time) {
  if (resp::parse_integer(expire_time.text).value_or(0) < 0) {
    call.reply.error("ERR invalid expire time, must be >= 0");
  } else if (const auto expires_at_ms = parse_signed_expiry_ms(call, expire_time)) {
    if (static_cast<std::uint64_t>(*expires_at_ms) <= collections::kLatestFieldExpiryTimeMs)
      return static_cast<std::uint64_t>(*expires_at_ms);
    reply_invalid_expire_time(call);
  }
  return std::nullopt;
}

// The options of HGETEX and HSETEX.
struct FieldExpiryOptions {
  Args field_args;  // field names; for HSETEX, field-value pairs
  std::optional<std::uint64_t> expires_at_ms;
  bool has_persist_or_keepttl = false;  // PERSIST (HGETEX) or KEEPTTL (HSETEX) was given
  // The condition of HSETEX: true for FXX (all fields must exist), false for FNX (none may exist).
  std::optional<bool> fields_must_exist;
};

// Parses the options of HSETEX or HGETEX.
// On failure, writes an error reply and returns nullopt.
inline std::optional<FieldExpiryOptions> parse_field_expiry_options(const WriteCall& call,
                                                                    bool is_hsetex) {
  const std::string keepttl_or_persist = is_hsetex ? "KEEPTTL" : "PERSIST";
  const std::size_t args_per_field = is_hsetex ? 2 : 1;
  const auto reply_error = [&](std::string_view error) {
    call.reply.error(error);
    return std::nullopt;
  };
  FieldExpiryOptions options;
  for (std::size_t i = 2; i < call.args.size(); ++i) {
    const std::string option_name = to_upper(call.args[i].substr(0, 128));
    const bool has_next_argument = i + 1 < call.args.size();
    const auto expiry_kind = has_next_argument ? parse_expire_option(option_name) : std::nullopt;
    if (option_name == "FIELDS" && has_next_argument && options.field_args.empty()) {
      const auto field_count = arguments::parse_integer_at_least(call.reply, call.args[++i], 1,
                                                                 "ERR invalid number of fields");
      if (!field_count) return std::nullopt;
      const std::size_t field_arg_count = static_cast<std::size_t>(*field_count) * args_per_field;
      if (field_arg_count >= call.args.size() - i)
        return reply_error("ERR wrong number of arguments");
      options.field_args = call.args.subspan(i + 1, field_arg_count);
      i += field_arg_count;
    } else if (expiry_kind || option_name == keepttl_or_persist) {
      if (options.expires_at_ms || options.has_persist_or_keepttl)
        return reply_error("ERR Only one of EX, PX, EXAT, PXAT or " + keepttl_or_persist +
                           " arguments can be specified");
      options.has_persist_or_keepttl = !expiry_kind;
      if (expiry_kind)
        options.expires_at_ms = parse_field_expiry_ms(call, {*expiry_kind, call.args[++i]});
      if (expiry_kind && !options.expires_at_ms) return std::nullopt;
    } else if (is_hsetex && (option_name == "FNX" || option_name == "FXX")) {
      if (options.fields_must_exist)
        return reply_error("ERR Only one of FXX or FNX arguments can be specified");
      options.fields_must_exist = option_name == "FXX";
    } else {
      return reply_error("ERR unknown argument: " + std::string(call.args[i].substr(0, 128)));
    }
  }
  if (options.field_args.empty()) return reply_error(kMissingFieldsKeywordError);
  return options;
}

// ---- Reading ------------------------------------------------------------------------------------

// Implements HTTL, HPTTL, HEXPIRETIME and HPEXPIRETIME. Results in seconds are rounded up, whereas
// TTL rounds to the nearest second.
inline Lookup reply_field_expiries(const ReadCall& call, resp::Writer& reply, TimeOrigin origin,
                                   TimeUnit unit) {
  const std::uint64_t origin_ms =
      origin == TimeOrigin::kNow ? call.expiry_check_times().latest_time_ms() : 0;
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    Hash* hash = in.open<ValueType::kHash>(call.args[1]);
    const Args fields = parse_fields_clause(call.args.subspan(2), reply);
    if (!fields.empty()) reply.array(fields.size());
    for (const std::string_view field : fields) {
      if (hash == nullptr || !hash->find(field).found) {
        reply.integer(kNoSuchFieldCode);
      } else if (const auto expires_at_ms = hash->field_expires_at_ms(field)) {
        const std::uint64_t ttl_or_expiry_time_ms =
            *expires_at_ms - std::min(*expires_at_ms - 1, origin_ms);
        reply.integer(unit == TimeUnit::kSeconds ? (ttl_or_expiry_time_ms + 999) / 1000
                                                 : ttl_or_expiry_time_ms);
      } else {
        reply.integer(kNoExpiryCode);
      }
    }
  });
}

// ---- Writing ------------------------------------------------------------------------------------

// Changes the expiry time of hash fields. A time of nullopt makes the fields persistent. A time in
// the past deletes the fields.
class FieldExpiryUpdate {
 public:
  FieldExpiryUpdate(WriteCall& call, WritableHash& hash, std::optional<std::uint64_t> expires_at_ms)
      : keyspace_(*call.keyspace), key_(call.args[1]), hash_(hash), expires_at_ms_(expires_at_ms) {}

  [[nodiscard]] bool is_expiry_in_past() const {
    return expires_at_ms_ && *expires_at_ms_ <= keyspace_.expiry_cutoff_ms();
  }
  [[nodiscard]] std::string_view keyspace_event_name() const {
    return is_expiry_in_past() ? "hdel" : expires_at_ms_ ? "hexpire" : "hpersist";
  }
  // Changes the expiry time of `field`, which must exist.
  // Returns the field's status code for the reply of HEXPIRE or HPERSIST.
  int apply_to_field(std::string_view field) {
    if (!expires_at_ms_ && !hash_->field_expires_at_ms(field)) return kNoExpiryCode;
    has_hash_changed_ = true;
    if (is_expiry_in_past()) {
      (void)hash_->erase_many({&field, 1});
      keyspace_.add_to_feed({"HDEL", key_, field});
      return kFieldDeletedCode;
    }
    hash_->set_field_expiry(field, expires_at_ms_);
    if (keyspace_.feed() == nullptr) return 1;
    if (expires_at_ms_) {
      keyspace_.feed_of(key_).add_field_expiry(field, *expires_at_ms_);
    } else if (hash_->find(field).found) {
      // A replica that runs HPERSIST after the old expiry time would lose the field.
      keyspace_.add_to_feed({"HSET", key_, field, hash_->last_found_value()});
    }
    return 1;
  }
  // Sets the name of the keyspace event, and stores the hash if it has changed.
  void save_hash_if_changed() {
    keyspace_.set_write_event_names(keyspace_event_name());
    if (has_hash_changed_) hash_.save();
  }

 private:
  Keyspace& keyspace_;
  const std::string_view key_;
  WritableHash& hash_;
  const std::optional<std::uint64_t> expires_at_ms_;
  bool has_hash_changed_ = false;
};

// Sets the expiry time of each hash field in `fields`, if `conditions` allow the change. Passing
// nullopt removes the expiry time. Replies with one result code per field.
inline void update_expiries_and_reply(WriteCall& call, WritableHash& hash, Args fields,
                                      std::optional<std::uint64_t> expires_at_ms,
                                      const key_commands::ExpireConditions& conditions = {}) {
  if (fields.empty()) return;
  FieldExpiryUpdate expiry_update(call, hash, expires_at_ms);
  call.reply.array(fields.size());
  for (const std::string_view field : fields) {
    const bool is_allowed = !expires_at_ms || conditions_allow_expiry_change(
                                                  conditions, hash->field_expires_at_ms(field),
                                                  static_cast<std::int64_t>(*expires_at_ms));
    call.reply.integer(!hash->find(field).found ? kNoSuchFieldCode
                       : is_allowed             ? expiry_update.apply_to_field(field)
                                                : 0);
  }
  expiry_update.save_hash_if_changed();
}

// Implements HEXPIRE and its variants.
// As in Redis, WRONGTYPE takes precedence over invalid arguments.
inline void hexpire(WriteCall& call, ExpireTimeArgument::Kind kind) {
  if (call.is_validation_only()) return;
  WritableHash hash(call, call.args[1]);
  if (hash.failed_to_open()) return;
  const auto expires_at_ms = parse_field_expiry_ms(call, {kind, call.args[2]});
  if (!expires_at_ms) return;
  Args remaining_args = call.args.subspan(3);
  const auto consume_option = [&](std::string_view name) {
    const bool matches_next_arg =
        remaining_args.size() > 2 && equals_ignoring_case(remaining_args[0], name);
    if (matches_next_arg) remaining_args = remaining_args.subspan(1);
    return matches_next_arg;
  };
  key_commands::ExpireConditions conditions{consume_option("nx")};
  // As in Valkey, XX may be combined with GT or LT.
  if (!conditions.nx) conditions = {false, consume_option("xx"), consume_option("gt")};
  conditions.lt = !conditions.nx && !conditions.gt && consume_option("lt");
  update_expiries_and_reply(
      call, hash,
      parse_fields_clause(remaining_args, call.reply,
                          "ERR Parameter `numFields` should be greater than 0"),
      expires_at_ms, conditions);
}

inline void hpersist(WriteCall& call) {
  if (call.is_validation_only()) return;
  WritableHash hash(call, call.args[1]);
  if (!hash.failed_to_open())
    update_expiries_and_reply(call, hash, parse_fields_clause(call.args.subspan(2), call.reply),
                              std::nullopt);
}

// Implements HGETEX and HGETDEL: replies with the fields' values and changes their expiry times.
// The reply size is limited, because a short request can name a large field many times.
inline void get_fields_and_set_expiry(WriteCall& call, const FieldExpiryOptions& options) {
  if (call.is_validation_only() || options.field_args.empty()) return;
  WritableHash hash(call, call.args[1]);
  if (hash.failed_to_open()) return;
  FieldExpiryUpdate expiry_update(call, hash, options.expires_at_ms);
  const std::size_t reply_start_offset = call.reply.size();
  call.reply.array(options.field_args.size());
  for (const std::string_view field : options.field_args) {
    const bool is_found = hash->find(field).found;
    is_found ? call.reply.bulk(hash->last_found_value()) : call.reply.null();
    if (call.reply.size() - reply_start_offset >
        call.keyspace->rows().budget().max_memory_bytes / 2)
      return call.keyspace->rows().mark_over_budget();
    if (is_found && (options.expires_at_ms || options.has_persist_or_keepttl))
      expiry_update.apply_to_field(field);
  }
  expiry_update.save_hash_if_changed();
}

inline void hgetex(WriteCall& call) {
  if (const auto options = parse_field_expiry_options(call, false))
    get_fields_and_set_expiry(call, *options);
}

inline void hgetdel(WriteCall& call) {
  FieldExpiryOptions options;
  options.field_args = parse_fields_clause(call.args.subspan(2), call.reply);
  options.expires_at_ms = 0;
  get_fields_and_set_expiry(call, options);
}

inline void hsetex(WriteCall& call) {
  const auto options = parse_field_expiry_options(call, true);
  if (!options || call.is_validation_only()) return;
  WritableHash hash(call, call.args[1]);
  if (hash.failed_to_open()) return;
  const Args field_value_pairs = options->field_args;
  for (std::size_t i = 0; options->fields_must_exist && i < field_value_pairs.size(); i += 2) {
    if (hash->find(field_value_pairs[i]).found != *options->fields_must_exist)
      return call.reply.integer(0);
  }
  FieldExpiryUpdate expiry_update(call, hash, options->expires_at_ms);
  for (std::size_t i = 0; i < field_value_pairs.size(); i += 2) {
    if (!expiry_update.is_expiry_in_past())
      put_field(call, *hash, field_value_pairs[i], field_value_pairs[i + 1]);
    if (!options->has_persist_or_keepttl) expiry_update.apply_to_field(field_value_pairs[i]);
  }
  call.keyspace->set_write_event_names(
      "hset", options->expires_at_ms ? expiry_update.keyspace_event_name() : "");
  hash.save();
  call.reply.integer(1);
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kHashExpiryCommands = with_default_docs_group("hash", std::to_array<Command>({
    {.name = "hexpire", .write = &bound_write_handler<hexpire, ExpireTimeArgument::Kind::kSeconds>,
     .feed = kFeedByHandler,
     .arity = -6, .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW update"},
     .since = "7.4.0",
     .complexity = "O(N log M) where N is the number of fields and M the size of the hash",
     .summary = "Sets when fields expire, in seconds from now",
     .syntax = "key seconds [condition: NX | XX | GT | LT] (FIELDS fields: numfields field "
         "...)"},
    {.name = "hexpireat",
     .write = &bound_write_handler<hexpire, ExpireTimeArgument::Kind::kAtSeconds>,
     .feed = kFeedByHandler, .arity = -6,
     .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW update"}, .since = "7.4.0",
     .complexity = "O(N log M) where N is the number of fields and M the size of the hash",
     .summary = "Sets when fields expire, in seconds since 1970",
     .syntax = "key unix-time-seconds [condition: NX | XX | GT | LT] (FIELDS fields: "
         "numfields field ...)"},
    {.name = "hexpiretime",
     .read = &bound_read_handler<reply_field_expiries, TimeOrigin::kUnixEpoch, TimeUnit::kSeconds>,
     .arity = -5, .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO access"}, .since = "7.4.0",
     .complexity = "O(N log M) where N is the number of fields and M the size of the hash",
     .summary = "Returns when fields expire, in seconds since 1970",
     .syntax = "key (FIELDS fields: numfields field ...)"},
    {.name = "hgetdel", .write = &hgetdel, .feed = kFeedByHandler, .arity = -5,
     .flags = kWrite | kFast | kReturnsValues,
     .keys = {1, 1, 1, "RW access delete"}, .since = "8.0.0",
     .complexity = "O(N log M) where N is the number of fields and M the size of the hash",
     .summary = "Gets the values of fields and deletes them",
     .syntax = "key (FIELDS fields: numfields field ...)"},
    {.name = "hgetex", .write = &hgetex, .feed = kFeedByHandler, .arity = -5,
     .flags = kWrite | kFast | kReturnsValues,
     .keys = {1, 1, 1, "RW access update"}, .since = "8.0.0",
     .complexity = "O(N log M) where N is the number of fields and M the size of the hash",
     .summary = "Gets the values of fields and sets when they expire",
     .syntax = "key [expiration: EX seconds | PX milliseconds | EXAT unix-time-seconds | "
         "PXAT unix-time-milliseconds | PERSIST] (FIELDS fields: numfields field ...)"},
    {.name = "hpersist", .write = &hpersist, .feed = kFeedByHandler, .arity = -5,
     .flags = kWrite | kFast, .keys = {1, 1, 1, "RW update"}, .since = "7.4.0",
     .complexity = "O(N log M) where N is the number of fields and M the size of the hash",
     .summary = "Removes the time to live of fields",
     .syntax = "key (FIELDS fields: numfields field ...)"},
    {.name = "hpexpire",
     .write = &bound_write_handler<hexpire, ExpireTimeArgument::Kind::kMilliseconds>,
     .feed = kFeedByHandler, .arity = -6,
     .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW update"}, .since = "7.4.0",
     .complexity = "O(N log M) where N is the number of fields and M the size of the hash",
     .summary = "Sets when fields expire, in milliseconds from now",
     .syntax = "key milliseconds [condition: NX | XX | GT | LT] (FIELDS fields: numfields "
         "field ...)"},
    {.name = "hpexpireat",
     .write = &bound_write_handler<hexpire, ExpireTimeArgument::Kind::kAtMilliseconds>,
     .feed = kFeedByHandler,
     .arity = -6, .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW update"},
     .since = "7.4.0",
     .complexity = "O(N log M) where N is the number of fields and M the size of the hash",
     .summary = "Sets when fields expire, in milliseconds since 1970",
     .syntax = "key unix-time-milliseconds [condition: NX | XX | GT | LT] (FIELDS fields: "
         "numfields field ...)"},
    {.name = "hpexpiretime",
     .read = &bound_read_handler<reply_field_expiries, TimeOrigin::kUnixEpoch, TimeUnit::kMilliseconds>, .arity = -5, .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO access"}, .since = "7.4.0",
     .complexity = "O(N log M) where N is the number of fields and M the size of the hash",
     .summary = "Returns when fields expire, in milliseconds since 1970",
     .syntax = "key (FIELDS fields: numfields field ...)"},
    {.name = "hpttl",
     .read = &bound_read_handler<reply_field_expiries, TimeOrigin::kNow, TimeUnit::kMilliseconds>,
     .arity = -5, .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO access"}, .since = "7.4.0",
     .complexity = "O(N log M) where N is the number of fields and M the size of the hash",
     .summary = "Returns the time to live of fields in milliseconds",
     .syntax = "key (FIELDS fields: numfields field ...)"},
    {.name = "hsetex", .write = &hsetex, .feed = kFeedByHandler, .arity = -6,
     .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW update"}, .since = "8.0.0",
     .complexity = "O(N log M) where N is the number of fields and M the size of the hash",
     .summary = "Sets the values of fields and when they expire",
     .syntax = "key [condition: FNX | FXX] [expiration: EX seconds | PX milliseconds | EXAT "
         "unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] (FIELDS fields: "
         "numfields (data: field value) ...)"},
    {.name = "httl",
     .read = &bound_read_handler<reply_field_expiries, TimeOrigin::kNow, TimeUnit::kSeconds>,
     .arity = -5, .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO access"}, .since = "7.4.0",
     .complexity = "O(N log M) where N is the number of fields and M the size of the hash",
     .summary = "Returns the time to live of fields in seconds",
     .syntax = "key (FIELDS fields: numfields field ...)"},
}));
// clang-format on

}  // namespace seshat::hash_commands

#endif  // SESHAT_ADD_ONS_TYPES_HASH_EXPIRY_HPP
