// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/hash.hpp - HSET, HGET, HGETALL and other commands for hashes.
//
// Replies and errors match Redis 7.4. A write function runs twice: first to check the arguments,
// and then on every replica to apply the write (docs/adding-a-command.md).
//
// Threads: read commands may run on any thread; write commands run where log entries are applied.
#ifndef SESHAT_ADD_ONS_TYPES_HASH_HPP
#define SESHAT_ADD_ONS_TYPES_HASH_HPP

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/decimal.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/collection_calls.hpp"

namespace seshat::hash_commands {

using WritableHash = WritableCollection<ValueType::kHash>;

// Sets a field as Hash::put() does, and adds the result to the feed.
inline void put_field(const WriteCall& call, Hash& hash, std::string_view field,
                      std::string_view value) {
  hash.put(field, value);
  if (call.keyspace->feed() == nullptr) return;
  call.keyspace->add_to_feed({"HSET", call.args[1], field, value});
  if (const auto expires_at_ms = hash.field_expires_at_ms(field))
    call.keyspace->feed_of(call.args[1]).add_field_expiry(field, *expires_at_ms);
}

enum class RequestedHashParts : std::uint8_t { kFields, kValues, kBoth };

// Implements HKEYS, HVALS and HGETALL.
inline Lookup reply_hash_contents(const ReadCall& call, resp::Writer& reply,
                                  RequestedHashParts parts) {
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    Hash* hash = in.open<ValueType::kHash>(call.args[1]);
    const auto size = static_cast<std::size_t>(hash != nullptr ? hash->size() : 0);
    parts == RequestedHashParts::kBoth ? reply.map(size) : reply.array(size);
    if (hash == nullptr) return;
    hash->visit(0, hash->size(), Direction::kForward, [&](const Element& element) {
      if (parts != RequestedHashParts::kValues) reply.bulk(element.key);
      if (parts != RequestedHashParts::kFields) reply.bulk(element.value);
      return in.is_within_memory_limit();
    });
  });
}

// Stores the field-value pairs of HSET or HMSET and returns the number of new fields.
// On failure, writes an error reply and returns nullopt. During validation, the result is always
// nullopt.
inline std::optional<std::int64_t> try_store_field_value_pairs(WriteCall& call) {
  if (call.args.size() % 2 != 0) {
    call.reply.error(wrong_arity_error(call.name));
    return std::nullopt;
  }
  if (call.is_validation_only()) return std::nullopt;
  WritableHash hash(call, call.args[1]);
  if (hash.failed_to_open()) return std::nullopt;
  std::vector<Element> elements;
  for (std::size_t i = 2; i < call.args.size(); i += 2) {
    elements.push_back({call.args[i], call.args[i + 1]});
  }
  const std::uint64_t added_count = hash->put_many(elements);
  hash.save();
  return static_cast<std::int64_t>(added_count);
}

inline std::string field_value_or(Hash& hash, std::string_view field,
                                  std::string_view default_value) {
  return std::string(hash.find(field).found ? hash.last_found_value() : default_value);
}

// ---- Reading ------------------------------------------------------------------------------------

inline Lookup hget(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    Hash* hash = in.open<ValueType::kHash>(call.args[1]);
    const bool found = hash != nullptr && hash->find(call.args[2]).found;
    found ? reply.bulk(hash->last_found_value()) : reply.null();
  });
}

inline Lookup hstrlen(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    Hash* hash = in.open<ValueType::kHash>(call.args[1]);
    const bool found = hash != nullptr && hash->find(call.args[2]).found;
    reply.integer(found ? static_cast<std::int64_t>(hash->last_found_value().size()) : 0);
  });
}

inline Lookup hmget(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    Hash* hash = in.open<ValueType::kHash>(call.args[1]);
    reply.array(call.args.size() - 2);
    for (std::size_t i = 2; i < call.args.size() && in.is_within_memory_limit(); ++i) {
      const bool found = hash != nullptr && hash->find(call.args[i]).found;
      found ? reply.bulk(hash->last_found_value()) : reply.null();
    }
  });
}

inline Lookup hrandfield(const ReadCall& call, resp::Writer& reply) {
  RandomElementsRequest request;
  if (!request.parse(call, reply, "withvalues")) return Lookup::kFound;
  return answer_from_collections(call, reply, [&](CollectionReader& in) {
    Hash* hash = in.open<ValueType::kHash>(call.args[1]);
    request.reply_with_elements(call, reply, in, hash, [&](const Element& element) {
      reply.bulk(element.key);
      if (request.with_values) reply.bulk(element.value);
    });
  });
}

inline Lookup hscan(const ReadCall& call, resp::Writer& reply) {
  return reply_to_element_scan<ValueType::kHash>(
      call, reply, [](Hash& hash, auto& scan, std::vector<std::string>& matches) {
        return hash.scan(scan.cursor, scan.count, [&](const Element& element) {
          if (!scan.matches_pattern(element.key)) return;
          matches.emplace_back(element.key);
          if (scan.with_values) matches.emplace_back(element.value);
        });
      });
}

// ---- Writing ------------------------------------------------------------------------------------

inline void hset(WriteCall& call) {
  if (const auto added_count = try_store_field_value_pairs(call)) call.reply.integer(*added_count);
}

inline void hmset(WriteCall& call) {
  if (try_store_field_value_pairs(call)) call.reply.simple_string("OK");
}

inline void hsetnx(WriteCall& call) {
  if (call.is_validation_only()) return;
  WritableHash hash(call, call.args[1]);
  if (hash.failed_to_open()) return;
  const bool is_new = !hash->find(call.args[2]).found;
  call.reply.integer(is_new ? 1 : 0);
  if (!is_new) return;
  put_field(call, *hash, call.args[2], call.args[3]);
  hash.save();
}

inline void hincrby(WriteCall& call) {
  const auto increment = arguments::parse_integer_or_reply(call.reply, call.args[3]);
  if (!increment || call.is_validation_only()) return;
  WritableHash hash(call, call.args[1]);
  if (hash.failed_to_open()) return;
  const auto old_value = resp::parse_integer(field_value_or(*hash, call.args[2], "0"));
  if (!old_value) return call.reply.error("ERR hash value is not an integer");
  std::int64_t new_value = 0;
  if (__builtin_add_overflow(*old_value, *increment, &new_value)) {
    return call.reply.error("ERR increment or decrement would overflow");
  }
  put_field(call, *hash, call.args[2], std::to_string(new_value));
  hash.save();
  call.reply.integer(new_value);
}

inline void hincrbyfloat(WriteCall& call) {
  const std::optional<Decimal> increment = Decimal::parse(call.args[3]);
  if (!increment) return call.reply.error(arguments::kNotAFloatError);
  if (call.is_validation_only()) return;
  WritableHash hash(call, call.args[1]);
  if (hash.failed_to_open()) return;
  const std::string stored_text = field_value_or(*hash, call.args[2], "0");
  if (!call.try_charge_work(Decimal::kWorkPerDigit * stored_text.size())) return;
  const auto old_value = Decimal::parse(stored_text);
  if (!old_value) return call.reply.error("ERR hash value is not a float");
  if (old_value->has_exponent_overflow() || increment->has_exponent_overflow())
    return call.reply.error(arguments::kNotAFloatError);
  const std::optional<Decimal> new_value = checked_sum(*old_value, *increment);
  if (!new_value) return call.reply.error("ERR increment would produce NaN or Infinity");
  const std::string new_text = new_value->to_string();
  put_field(call, *hash, call.args[2], new_text);
  hash.save();
  call.reply.bulk(new_text);
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kCommands = with_default_docs_group("hash", std::to_array<Command>({
    {.name = "hdel", .write = &erase_elements<ValueType::kHash>, .feed = kFeedCommand, .arity = -3,
     .flags = kWrite | kFast, .keys = {1, 1, 1, "RW delete"}, .since = "2.0.0",
     .complexity = "O(N) where N is the number of fields", .summary = "Removes fields from a hash",
     .syntax = "key field ..."},
    {.name = "hexists", .read = &reply_contains_element<ValueType::kHash>, .arity = 3,
     .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO"}, .since = "2.0.0", .complexity = "O(1)",
     .summary = "Tells whether a hash has a field", .syntax = "key field"},
    {.name = "hget", .read = &hget, .arity = 3, .flags = kReadOnly | kFast | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "2.0.0", .complexity = "O(1)",
     .summary = "Gets the value of a field", .syntax = "key field"},
    {.name = "hgetall", .read = &bound_read_handler<reply_hash_contents, RequestedHashParts::kBoth>,
     .arity = 2, .flags = kReadOnly | kReturnsValues, .keys = {1, 1, 1, "RO access"},
     .since = "2.0.0", .complexity = "O(N) where N is the size of the hash",
     .summary = "Gets all fields of a hash and their values", .syntax = "key"},
    {.name = "hincrby", .write = &hincrby, .feed = kFeedByHandler, .arity = 4,
     .flags = kWrite | kDenyOom | kFast,
     .keys = {1, 1, 1, "RW access update"}, .since = "2.0.0", .complexity = "O(1)",
     .summary = "Adds to the number in a field", .syntax = "key field increment"},
    {.name = "hincrbyfloat", .write = &hincrbyfloat, .feed = kFeedByHandler, .arity = 4,
     .flags = kWrite | kDenyOom | kFast,
     .keys = {1, 1, 1, "RW access update"}, .since = "2.6.0", .complexity = "O(1)",
     .summary = "Adds to the floating-point number in a field",
     .syntax = "key field increment=double"},
    {.name = "hkeys", .read = &bound_read_handler<reply_hash_contents, RequestedHashParts::kFields>,
     .arity = 2, .flags = kReadOnly | kReturnsValues, .keys = {1, 1, 1, "RO access"},
     .since = "2.0.0", .complexity = "O(N) where N is the size of the hash",
     .summary = "Lists the fields of a hash", .syntax = "key"},
    {.name = "hlen", .read = &reply_collection_size<ValueType::kHash>, .arity = 2,
     .flags = kReadOnly | kFast, .keys = {1, 1, 1, "RO"}, .since = "2.0.0", .complexity = "O(1)",
     .summary = "Counts the fields of a hash", .syntax = "key"},
    {.name = "hmget", .read = &hmget, .arity = -3, .flags = kReadOnly | kFast | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "2.0.0",
     .complexity = "O(N) where N is the number of fields", .summary = "Gets the values of fields",
     .syntax = "key field ..."},
    {.name = "hmset", .write = &hmset, .feed = kFeedCommand, .arity = -4,
     .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW update"}, .since = "2.0.0",
     .complexity = "O(N) where N is the number of fields", .summary = "Sets the values of fields",
     .syntax = "key (field_value: field value) ..."},
    {.name = "hrandfield", .read = &hrandfield, .arity = -2, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "6.2.0",
     .complexity = "O(N) where N is the number of fields returned",
     .summary = "Returns random fields of a hash", .syntax = "key [options: count [WITHVALUES]]",
     .resp2_conversion = Resp2Conversion::kFlatPairs},
    {.name = "hscan", .read = &hscan, .arity = -3, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "2.8.0", .complexity = "O(1) for each call",
     .summary = "Lists the fields of a hash in several steps",
     .syntax = "key cursor [MATCH pattern] [COUNT count] [NOVALUES]"},
    {.name = "hset", .write = &hset, .feed = kFeedCommand, .arity = -4,
     .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW update"}, .since = "2.0.0",
     .complexity = "O(N) where N is the number of fields",
     .summary = "Sets the values of fields and counts the new ones",
     .syntax = "key (field_value: field value) ..."},
    {.name = "hsetnx", .write = &hsetnx, .feed = kFeedByHandler, .arity = 4,
     .flags = kWrite | kDenyOom | kFast,
     .keys = {1, 1, 1, "RW insert"}, .since = "2.0.0", .complexity = "O(1)",
     .summary = "Sets the value of a field that does not exist", .syntax = "key field value"},
    {.name = "hstrlen", .read = &hstrlen, .arity = 3, .flags = kReadOnly | kFast,
     .keys = {1, 1, 1, "RO"}, .since = "3.2.0", .complexity = "O(1)",
     .summary = "Returns the length of the value of a field", .syntax = "key field"},
    {.name = "hvals", .read = &bound_read_handler<reply_hash_contents, RequestedHashParts::kValues>,
     .arity = 2, .flags = kReadOnly | kReturnsValues, .keys = {1, 1, 1, "RO access"},
     .since = "2.0.0", .complexity = "O(N) where N is the size of the hash",
     .summary = "Lists the values of a hash", .syntax = "key"},
}));
// clang-format on

}  // namespace seshat::hash_commands

#endif  // SESHAT_ADD_ONS_TYPES_HASH_HPP
