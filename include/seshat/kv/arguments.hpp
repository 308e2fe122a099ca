// SPDX-License-Identifier: Apache-2.0
// seshat/kv/arguments.hpp - reads numbers, ranges and options from the arguments of commands.
//
// These functions accept the same input and report the same errors as Redis 7.4.
//
// Threads: any.
#ifndef SESHAT_KV_ARGUMENTS_HPP
#define SESHAT_KV_ARGUMENTS_HPP

#include <algorithm>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/doubles.hpp"
#include "seshat/base/glob.hpp"
#include "seshat/base/keyed_hash.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/resp.hpp"

namespace seshat {

namespace arguments {

inline constexpr std::string_view kSyntaxError = "ERR syntax error";
inline constexpr std::string_view kNotAnIntegerError =
    "ERR value is not an integer or out of range";
inline constexpr std::string_view kNotAFloatError = "ERR value is not a valid float";
inline constexpr std::string_view kWrongTypeError =
    "WRONGTYPE Operation against a key holding the wrong kind of value";
inline constexpr std::string_view kNotPositiveError = "ERR value is out of range, must be positive";
inline constexpr std::int64_t kMaxInt64 = std::numeric_limits<std::int64_t>::max();

inline constexpr std::string_view kValueTooLargeError = "ERR value too large";
// Redis' default proto-max-bulk-len. Larger values are refused with Redis' own error text.
inline constexpr std::uint64_t kRedisMaxValueBytes = 512ULL << 20;

// Returns whether a value may have this size. If not, writes an error reply.
inline bool check_value_size_or_reply(const WriteCall& call, std::uint64_t size_bytes) {
  if (size_bytes <= call.max_value_size_bytes) return true;
  call.reply.error(size_bytes > kRedisMaxValueBytes
                       ? "ERR string exceeds maximum allowed size (proto-max-bulk-len)"
                       : kValueTooLargeError);
  return false;
}

// Writes WRONGTYPE and returns true if `value` is not a string. Null (an absent key) is accepted.
// The value must come from Keyspace::get_string() or visit_string_values().
inline bool reply_error_if_not_string(const StoredValue* value, resp::Writer& reply) {
  if (value == nullptr || value->type == ValueType::kString) return false;
  reply.error(kWrongTypeError);
  return true;
}

inline constexpr std::int64_t kMinParsableDatabaseIndex = std::numeric_limits<std::int32_t>::min();
inline constexpr std::int64_t kMaxParsableDatabaseIndex = std::numeric_limits<std::int32_t>::max();
// Parses a database index as Redis does, without checking that the database exists. Returns nullopt
// if `text` is not a 32-bit integer.
inline std::optional<std::int64_t> parse_database_index(std::string_view text) {
  const auto database = resp::parse_integer(text);
  const bool is_in_range =
      database && *database >= kMinParsableDatabaseIndex && *database <= kMaxParsableDatabaseIndex;
  return is_in_range ? database : std::nullopt;
}

// Returns Redis' error text for a `text` that parse_database_index() has refused.
inline std::string format_database_index_error(std::string_view text) {
  if (!resp::parse_integer(text)) return std::string(kNotAnIntegerError);
  return "ERR value is out of range, value must between " +
         std::to_string(kMinParsableDatabaseIndex) + " and " +
         std::to_string(kMaxParsableDatabaseIndex);
}

// Parses an integer. On failure, writes an error reply and returns nullopt.
[[nodiscard]] inline std::optional<std::int64_t> parse_integer_or_reply(resp::Writer& reply,
                                                                        std::string_view text) {
  const auto number = resp::parse_integer(text);
  if (!number) reply.error(kNotAnIntegerError);
  return number;
}

// Parses an integer of at least `minimum`. On failure, writes `error_text` as an error reply and
// returns nullopt.
[[nodiscard]] inline std::optional<std::int64_t> parse_integer_at_least(
    resp::Writer& reply, std::string_view text, std::int64_t minimum, std::string_view error_text) {
  const auto number = resp::parse_integer(text);
  if (number && *number >= minimum) return number;
  reply.error(error_text);
  return std::nullopt;
}

// Parses the two values after LIMIT into `query.offset` and `query.limit`. On failure, writes an
// error reply and returns false.
[[nodiscard]] bool parse_limit(resp::Writer& reply, Args values, auto& query) {
  const auto offset = parse_integer_or_reply(reply, values[0]);
  const auto limit = offset ? parse_integer_or_reply(reply, values[1]) : std::nullopt;
  if (!limit) return false;
  query.offset = *offset;
  query.limit = *limit;
  return true;
}

// Parses the count of LPOP, SPOP, ZPOPMIN and their like, which defaults to 1. On failure, writes an
// error reply and returns nullopt.
[[nodiscard]] inline std::optional<std::int64_t> parse_pop_count(resp::Writer& reply, Args args) {
  return args.size() < 3 ? 1 : parse_integer_at_least(reply, args[2], 0, kNotPositiveError);
}

// Parses a count that may be negative. INT64_MIN is refused, because it can't be negated. On
// failure, writes an error reply and returns nullopt.
[[nodiscard]] inline std::optional<std::int64_t> parse_signed_count(resp::Writer& reply,
                                                                    std::string_view text) {
  const auto number = parse_integer_or_reply(reply, text);
  if (!number || *number >= -kMaxInt64) return number;
  reply.error("ERR value is out of range, value must between " + std::to_string(-kMaxInt64) +
              " and " + std::to_string(kMaxInt64));
  return std::nullopt;
}

// Parses a double as strtod() does, but returns nullopt for leading spaces, NaN, overflow and
// underflow.
[[nodiscard]] inline std::optional<double> parse_double(std::string_view text) {
  const bool is_negative = text.starts_with('-');
  if (is_negative || text.starts_with('+')) text.remove_prefix(1);
  const bool is_hex = text.starts_with("0x") || text.starts_with("0X");
  if (is_hex) text.remove_prefix(2);
  if (text.empty() || text.front() == '-' || text.front() == '+') return std::nullopt;
  double number = 0;
  const char* const end = text.data() + text.size();
  const auto [parsed_end, error] = read_double(text, number, is_hex);
  if (error != std::errc() || parsed_end != end || std::isnan(number)) return std::nullopt;
  return is_negative ? -number : number;
}

// A range of positions in a collection.
struct IndexRange {
  std::uint64_t first = 0;
  std::uint64_t count = 0;
};

// Converts inclusive indexes, as in LRANGE, to an IndexRange within `size` elements. Negative
// indexes count from the end.
[[nodiscard]] inline IndexRange resolve_index_range(std::int64_t first, std::int64_t last,
                                                    std::uint64_t size) {
  const auto signed_size = static_cast<std::int64_t>(size);
  if (first < 0) first = std::max<std::int64_t>(0, first + signed_size);
  if (last < 0) last += signed_size;
  last = std::min(last, signed_size - 1);
  if (first > last) return {};
  return {static_cast<std::uint64_t>(first), static_cast<std::uint64_t>(last - first + 1)};
}

// The cursor and options of HSCAN, SSCAN and ZSCAN.
struct ElementScanOptions {
  std::uint64_t cursor = 0;
  std::uint64_t count = 10;
  std::string_view pattern = "*";
  GlobMatcher glob = GlobMatcher();
  bool with_values = true;

  [[nodiscard]] bool matches_pattern(std::string_view element) {
    return glob.matches(pattern, element);
  }
};

[[nodiscard]] inline std::optional<std::uint64_t> parse_scan_cursor(resp::Writer& reply,
                                                                    std::string_view text) {
  if (text.starts_with('+')) text.remove_prefix(1);
  const auto cursor = parse_number<std::uint64_t>(text);
  if (!cursor) reply.error("ERR invalid cursor");
  return cursor;
}

// Returns the error text for an option that a scan command does not accept.
[[nodiscard]] inline std::string_view invalid_scan_option_error(std::string_view option) {
  return equals_ignoring_case(option, "novalues") ? "ERR NOVALUES option can only be used in HSCAN"
                                                  : kSyntaxError;
}

[[nodiscard]] inline bool parse_scan_options(resp::Writer& reply, Args options,
                                             ElementScanOptions& scan_options,
                                             bool allows_novalues) {
  for (std::size_t i = 0; i < options.size(); i += 2) {
    const bool has_next_argument = i + 1 < options.size();
    if (has_next_argument && equals_ignoring_case(options[i], "count")) {
      const auto count = parse_integer_or_reply(reply, options[i + 1]);
      if (!count) return false;
      if (*count < 1) {
        reply.error(kSyntaxError);
        return false;
      }
      scan_options.count = static_cast<std::uint64_t>(*count);
    } else if (has_next_argument && equals_ignoring_case(options[i], "match")) {
      scan_options.pattern = options[i + 1];
    } else if (allows_novalues && equals_ignoring_case(options[i], "novalues")) {
      scan_options.with_values = false;
      --i;  // NOVALUES takes no argument
    } else {
      reply.error(invalid_scan_option_error(options[i]));
      return false;
    }
  }
  return true;
}

// Returns the keys without duplicates, in order of first appearance: SUNION k k k reads k once.
[[nodiscard]] inline std::vector<std::string_view> distinct_keys(Args keys) {
  std::vector<std::string_view> unique_keys;
  HashSet<std::string_view> seen_keys;  // never iterated, so the result is deterministic
  for (const std::string_view key : keys) {
    if (seen_keys.insert(key).second) unique_keys.push_back(key);
  }
  return unique_keys;
}

}  // namespace arguments

// ---- A number of keys ---------------------------------------------------------------------------

struct KeysAndOptions {
  Args keys;
  Args options;
};

// Splits "numkeys key ... options", as in SINTERCARD, into keys and options, starting at
// `numkeys_position`. On failure, writes an error reply and returns nullopt.
[[nodiscard]] inline std::optional<KeysAndOptions> parse_numkeys_arguments(
    Args args, std::size_t numkeys_position, resp::Writer& reply) {
  const auto numkeys = arguments::parse_integer_at_least(reply, args[numkeys_position], 1,
                                                         "ERR numkeys should be greater than 0");
  if (!numkeys) return std::nullopt;
  const Args remaining_args = args.subspan(numkeys_position + 1);
  if (static_cast<std::uint64_t>(*numkeys) > remaining_args.size()) {
    reply.error("ERR Number of keys can't be greater than number of args");
    return std::nullopt;
  }
  const auto key_count = static_cast<std::size_t>(*numkeys);
  return KeysAndOptions{remaining_args.first(key_count), remaining_args.subspan(key_count)};
}

// The arguments of LMPOP and ZMPOP: the keys, the end to pop from, and the COUNT option.
struct MultiPopArguments {
  Args keys;
  bool pops_from_front = false;  // true for LEFT or MIN, false for RIGHT or MAX
  std::uint64_t count = 1;
};

// Parses the arguments of LMPOP or ZMPOP. `front_keyword` and `back_keyword` name the two ends,
// such as LEFT and RIGHT. On failure, writes an error reply and returns nullopt.
[[nodiscard]] inline std::optional<MultiPopArguments> parse_multi_pop_arguments(
    Args args, std::string_view front_keyword, std::string_view back_keyword, resp::Writer& reply) {
  const auto numkeys =
      arguments::parse_integer_at_least(reply, args[1], 1, "ERR numkeys should be greater than 0");
  if (!numkeys) return std::nullopt;
  const Args remaining_args = args.subspan(2);
  const auto reply_syntax_error = [&reply]() -> std::optional<MultiPopArguments> {
    reply.error(arguments::kSyntaxError);
    return std::nullopt;
  };
  if (static_cast<std::uint64_t>(*numkeys) >= remaining_args.size()) return reply_syntax_error();
  const auto key_count = static_cast<std::size_t>(*numkeys);
  MultiPopArguments parsed{remaining_args.first(key_count),
                           equals_ignoring_case(remaining_args[key_count], front_keyword)};
  if (!parsed.pops_from_front && !equals_ignoring_case(remaining_args[key_count], back_keyword))
    return reply_syntax_error();
  const Args options = remaining_args.subspan(key_count + 1);
  if (options.empty()) return parsed;
  if (options.size() < 2 || !equals_ignoring_case(options[0], "count")) return reply_syntax_error();
  const auto max_count =
      arguments::parse_integer_at_least(reply, options[1], 1, "ERR count should be greater than 0");
  if (!max_count) return std::nullopt;
  if (options.size() > 2) return reply_syntax_error();
  parsed.count = static_cast<std::uint64_t>(*max_count);
  return parsed;
}

// Parses the LIMIT option of SINTERCARD and ZINTERCARD. On failure, writes an error reply and
// returns nullopt.
[[nodiscard]] inline std::optional<std::size_t> parse_cardinality_limit(Args options,
                                                                        resp::Writer& reply) {
  std::int64_t limit = 0;
  for (std::size_t i = 0; i < options.size(); i += 2) {
    if (!equals_ignoring_case(options[i], "limit") || i + 1 == options.size()) {
      reply.error(arguments::kSyntaxError);
      return std::nullopt;
    }
    const auto parsed_limit =
        arguments::parse_integer_at_least(reply, options[i + 1], 0, "ERR LIMIT can't be negative");
    if (!parsed_limit) return std::nullopt;
    limit = *parsed_limit;
  }
  return static_cast<std::size_t>(limit == 0 ? arguments::kMaxInt64 : limit);
}

}  // namespace seshat

#endif  // SESHAT_KV_ARGUMENTS_HPP
