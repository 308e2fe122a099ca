// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/bit.hpp - SETBIT, BITCOUNT, BITFIELD and other commands for bits of strings.
//
//   SETBIT a 7 1 ──> "\x01"       bit 0 is the highest bit of the first byte
//
// Bits after the end of a string read as 0. Replies and errors match Redis 7.4, and values have the
// same size limit as with SET. A write function runs twice: first to check the arguments, and then
// on every replica to apply the write (docs/adding-a-command.md).
//
// Threads: reads run on any thread that may use ReadCall::rows; writes run on the apply thread.
#ifndef SESHAT_ADD_ONS_TYPES_BIT_HPP
#define SESHAT_ADD_ONS_TYPES_BIT_HPP

#include <algorithm>
#include <array>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/budget.hpp"
#include "seshat/kv/arguments.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/string_calls.hpp"

namespace seshat::bit_commands {

using arguments::check_value_size_or_reply;
using arguments::reply_error_if_not_string;

// ---- Bits of a string

inline bool bit_at(std::string_view data, std::uint64_t bit_offset) {
  return bit_offset / 8 < data.size() &&
         (static_cast<unsigned char>(data[bit_offset / 8]) >> (7 - bit_offset % 8) & 1) != 0;
}

inline void set_bit(std::string& data, std::uint64_t bit_offset, bool value) {
  const unsigned mask = 1U << (7 - bit_offset % 8);
  const unsigned other_bits = static_cast<unsigned char>(data[bit_offset / 8]) & ~mask;
  data[bit_offset / 8] = static_cast<char>(value ? other_bits | mask : other_bits);
}

// The half-open range of bit positions [first, end).
struct BitRange {
  std::uint64_t first = 0;
  std::uint64_t end = 0;
};

// Returns the 64 bits of `data` that start at `bit_offset`, which must be a multiple of 8. The byte
// order depends on the machine, so callers must not rely on bit positions in the result.
inline std::uint64_t word_at(std::string_view data, std::uint64_t bit_offset) {
  std::uint64_t word = 0;
  std::memcpy(&word, data.data() + bit_offset / 8, sizeof(word));
  return word;
}

inline std::int64_t count_ones(std::string_view data, BitRange range) {
  constexpr std::uint64_t kWordBits = 64;
  std::int64_t count = 0;
  std::uint64_t bit = range.first;
  for (; bit < range.end && bit % 8 != 0; ++bit) count += bit_at(data, bit) ? 1 : 0;
  for (; bit + kWordBits <= range.end; bit += kWordBits) count += std::popcount(word_at(data, bit));
  for (; bit < range.end; ++bit) count += bit_at(data, bit) ? 1 : 0;
  return count;
}

// Returns the position of the first bit in `range` that equals `value`, or nullopt if none does.
inline std::optional<std::uint64_t> find_bit(std::string_view data, BitRange range, bool value) {
  constexpr std::uint64_t kWordBits = 64;
  const std::uint64_t word_without_match = value ? 0 : ~std::uint64_t{0};
  for (std::uint64_t bit = range.first; bit < range.end;) {
    const bool is_full_word = bit % 8 == 0 && bit + kWordBits <= range.end;
    if (is_full_word && word_at(data, bit) == word_without_match) {
      bit += kWordBits;
    } else if (bit_at(data, bit) == value) {
      return bit;
    } else {
      ++bit;
    }
  }
  return std::nullopt;
}

// Calls visit(data, bits, chunk_offset_bits) for each chunk of `range`. Stops if `visit` returns
// false. `chunk_offset_bits` is the chunk's offset in the string, and `bits` is the range to
// examine within `data`.
template <class Visit>
void for_each_bit_chunk(String& bitmap, BitRange range, Visit visit) {
  constexpr std::uint64_t kChunkBits = 4 * String::kPageBytes * 8;
  for (std::uint64_t first = range.first; first < range.end;) {
    const std::uint64_t chunk_offset_bits = first / 8 * 8;
    const std::uint64_t end = std::min(range.end, (first / kChunkBits + 1) * kChunkBits);
    const std::string_view data =
        bitmap.read(chunk_offset_bits / 8, (end - chunk_offset_bits + 7) / 8);
    if (bitmap.read_status() != Lookup::kFound ||
        !visit(data, BitRange{first - chunk_offset_bits, end - chunk_offset_bits},
               chunk_offset_bits))
      return;
    first = end;
  }
}

// ---- Arguments

// Parses a bit offset. If `field_width_bits` is given, "#2" means twice that width. On failure,
// writes an error reply and returns nullopt.
inline std::optional<std::uint64_t> parse_bit_offset(std::string_view text, resp::Writer& reply,
                                                     std::int64_t field_width_bits = 0) {
  const bool is_field_index = field_width_bits > 0 && text.starts_with('#');
  const auto number = resp::parse_integer(text.substr(is_field_index ? 1 : 0));
  std::int64_t bit_offset = 0;
  const bool is_malformed =
      !number ||
      __builtin_mul_overflow(*number, is_field_index ? field_width_bits : 1, &bit_offset);
  constexpr auto kMaxStringBytes = static_cast<std::int64_t>(arguments::kRedisMaxValueBytes);
  if (!is_malformed && bit_offset >= 0 && bit_offset / 8 < kMaxStringBytes) {
    return static_cast<std::uint64_t>(bit_offset);
  }
  reply.error("ERR bit offset is not an integer or out of range");
  return std::nullopt;
}

// The range that BITCOUNT and BITPOS are given: [start [end [BYTE | BIT]]].
struct RangeArguments {
  std::optional<std::int64_t> start = {};
  std::optional<std::int64_t> end = {};
  bool uses_bit_positions = false;

  // Resolves the range arguments to a range of bits in `bitmap`. Negative positions count from the
  // end.
  [[nodiscard]] BitRange to_bit_range(const String& bitmap) const {
    const auto size =
        static_cast<std::int64_t>(uses_bit_positions ? 8 * bitmap.size() : bitmap.size());
    const auto resolve_position = [&](std::int64_t position) {
      return position < 0 ? std::max<std::int64_t>(0, position + size) : position;
    };
    const std::int64_t first = resolve_position(start.value_or(0));
    const std::int64_t last = std::min(resolve_position(end.value_or(size - 1)), size - 1);
    if (first > last) return {};
    const std::uint64_t bits_per_position = uses_bit_positions ? 1 : 8;
    return {static_cast<std::uint64_t>(first) * bits_per_position,
            static_cast<std::uint64_t>(last + 1) * bits_per_position};
  }
};

// Parses the range of BITCOUNT or BITPOS. On failure, writes an error reply and returns nullopt.
inline std::optional<RangeArguments> parse_range_arguments(Args args, resp::Writer& reply) {
  RangeArguments range;
  if (!args.empty()) range.start = arguments::parse_integer_or_reply(reply, args[0]);
  if (!args.empty() && !range.start) return std::nullopt;
  const bool has_byte_or_bit_option = args.size() == 3;
  range.uses_bit_positions = has_byte_or_bit_option && equals_ignoring_case(args[2], "bit");
  if (args.size() > 3 || (has_byte_or_bit_option && !range.uses_bit_positions &&
                          !equals_ignoring_case(args[2], "byte"))) {
    reply.error(arguments::kSyntaxError);
    return std::nullopt;
  }
  if (args.size() > 1) range.end = arguments::parse_integer_or_reply(reply, args[1]);
  if (args.size() > 1 && !range.end) return std::nullopt;
  return range;
}

// ---- BITFIELD

enum class OverflowPolicy : std::uint8_t { kWrap, kSaturate, kFail };

// One GET, SET or INCRBY of a BITFIELD command.
struct BitfieldOperation {
  enum class Kind : std::uint8_t { kGet, kSet, kIncrement };
  Kind kind = Kind::kGet;
  OverflowPolicy overflow_policy = OverflowPolicy::kWrap;
  bool is_signed = false;
  unsigned width_bits = 0;  // 1 to 64 bits
  std::uint64_t offset_bits = 0;
  std::int64_t value = 0;

  [[nodiscard]] std::uint64_t end_bit() const { return offset_bits + width_bits; }
  // Returns the bytes that contain the field, or fewer if the string ends earlier.
  [[nodiscard]] std::string_view read_bytes_containing_field(String& bitmap) const {
    return bitmap.read(offset_bits / 8, (offset_bits % 8 + width_bits + 7) / 8);
  }
};

// Parses a field type, such as i8 or u63, into `operation`. On failure, writes an error reply and
// returns false.
inline bool parse_bitfield_type(std::string_view text, BitfieldOperation& operation,
                                resp::Writer& reply) {
  operation.is_signed = text.starts_with('i');
  const bool has_signedness_prefix = operation.is_signed || text.starts_with('u');
  const auto width_bits =
      has_signedness_prefix ? resp::parse_integer(text.substr(1)) : std::nullopt;
  if (width_bits && *width_bits >= 1 && *width_bits <= (operation.is_signed ? 64 : 63)) {
    operation.width_bits = static_cast<unsigned>(*width_bits);
    return true;
  }
  reply.error(
      "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but "
      "i64 is.");
  return false;
}

inline std::optional<OverflowPolicy> parse_overflow_policy(std::string_view name,
                                                           resp::Writer& reply) {
  if (equals_ignoring_case(name, "wrap")) return OverflowPolicy::kWrap;
  if (equals_ignoring_case(name, "sat")) return OverflowPolicy::kSaturate;
  if (equals_ignoring_case(name, "fail")) return OverflowPolicy::kFail;
  reply.error("ERR Invalid OVERFLOW type specified");
  return std::nullopt;
}

// Returns the kind of BITFIELD operation that `args` begins with. Returns nullopt if the operation
// is unknown or has too few arguments.
inline std::optional<BitfieldOperation::Kind> parse_bitfield_subcommand(Args args) {
  using Kind = BitfieldOperation::Kind;
  const std::size_t argument_count = args.size() - 1;
  if (equals_ignoring_case(args[0], "get") && argument_count >= 2) return Kind::kGet;
  if (equals_ignoring_case(args[0], "set") && argument_count >= 3) return Kind::kSet;
  if (equals_ignoring_case(args[0], "incrby") && argument_count >= 3) return Kind::kIncrement;
  return std::nullopt;
}

// Parses the operations of BITFIELD. On failure, writes an error reply and returns nullopt.
inline std::optional<std::vector<BitfieldOperation>> parse_bitfield_operations(
    Args args, resp::Writer& reply) {
  std::vector<BitfieldOperation> operations;
  OverflowPolicy overflow_policy = OverflowPolicy::kWrap;
  while (!args.empty()) {
    if (equals_ignoring_case(args[0], "overflow") && args.size() > 1) {
      const auto parsed = parse_overflow_policy(args[1], reply);
      if (!parsed) return std::nullopt;
      overflow_policy = *parsed;
      args = args.subspan(2);
      continue;
    }
    const auto kind = parse_bitfield_subcommand(args);
    if (!kind) {
      reply.error(arguments::kSyntaxError);
      return std::nullopt;
    }
    BitfieldOperation operation{*kind, overflow_policy};
    if (!parse_bitfield_type(args[1], operation, reply)) return std::nullopt;
    const auto offset_bits = parse_bit_offset(args[2], reply, operation.width_bits);
    if (!offset_bits) return std::nullopt;
    operation.offset_bits = *offset_bits;
    const bool has_value = *kind != BitfieldOperation::Kind::kGet;
    const auto value = has_value ? arguments::parse_integer_or_reply(reply, args[3])
                                 : std::optional(std::int64_t{0});
    if (!value) return std::nullopt;
    operation.value = *value;
    operations.push_back(operation);
    args = args.subspan(has_value ? 4 : 3);
  }
  return operations;
}

// An integer that can hold any signed or unsigned 64-bit number, and the sum of two such numbers.
__extension__ using Int128 = __int128;

inline Int128 read_bitfield(String& bitmap, const BitfieldOperation& field) {
  const std::string_view field_bytes = field.read_bytes_containing_field(bitmap);
  std::uint64_t bits = 0;
  for (unsigned bit = 0; bit < field.width_bits; ++bit) {
    bits = bits << 1 | (bit_at(field_bytes, field.offset_bits % 8 + bit) ? 1U : 0U);
  }
  const bool is_negative = field.is_signed && (bits >> (field.width_bits - 1) & 1U) != 0;
  return Int128{bits} - (is_negative ? Int128{1} << field.width_bits : 0);
}

// Writes `value` to the bit field. The string must already be long enough.
inline void write_bitfield(String& bitmap, const BitfieldOperation& field, Int128 value) {
  std::string field_bytes(field.read_bytes_containing_field(bitmap));
  if (bitmap.read_status() != Lookup::kFound) return;
  for (unsigned bit = field.width_bits; bit-- > 0; value >>= 1) {
    set_bit(field_bytes, field.offset_bits % 8 + bit, (value & 1) != 0);
  }
  bitmap.write(field.offset_bits / 8, field_bytes);
}

// Makes `value` fit in the field by wrapping or saturating it. With OVERFLOW FAIL, returns nullopt
// if it does not fit.
inline std::optional<Int128> apply_overflow_policy(const BitfieldOperation& field, Int128 value) {
  const Int128 modulus = Int128{1} << field.width_bits;
  const Int128 min_value = field.is_signed ? -modulus / 2 : 0;
  const Int128 max_value = min_value + modulus - 1;
  if (value >= min_value && value <= max_value) return value;
  if (field.overflow_policy == OverflowPolicy::kFail) return std::nullopt;
  if (field.overflow_policy == OverflowPolicy::kSaturate)
    return value < min_value ? min_value : max_value;
  const Int128 wrapped = value & (modulus - 1);
  return wrapped > max_value ? wrapped - modulus : wrapped;
}

// Executes one BITFIELD operation. Returns the new value for INCRBY, and the old value for GET and
// SET. Returns nullopt if OVERFLOW FAIL prevented the write.
inline std::optional<Int128> run_bitfield_operation(const BitfieldOperation& field,
                                                    String& bitmap) {
  const Int128 old_value = read_bitfield(bitmap, field);
  if (field.kind == BitfieldOperation::Kind::kGet) return old_value;
  // As in Redis, SET on an unsigned field casts a negative number to uint64_t.
  Int128 new_value =
      field.is_signed ? Int128{field.value} : Int128{static_cast<std::uint64_t>(field.value)};
  const bool is_increment = field.kind == BitfieldOperation::Kind::kIncrement;
  if (is_increment) new_value = old_value + field.value;
  const std::optional<Int128> value_to_store = apply_overflow_policy(field, new_value);
  if (value_to_store && *value_to_store != old_value)
    write_bitfield(bitmap, field, *value_to_store);
  return is_increment || !value_to_store ? value_to_store : old_value;
}

// Combines `data` into `result`, byte by byte. The shorter string is padded with zeros.
template <class Combine>
void combine_bytewise(std::string& result, std::string_view data, Combine combine) {
  const std::size_t size = std::max(result.size(), data.size());
  result.resize(size, '\0');
  char* const bytes = result.data();  // a local pointer lets the compiler vectorize the loops
  for (std::size_t i = 0; i < data.size(); ++i)
    bytes[i] = static_cast<char>(combine(bytes[i], data[i]));
  for (std::size_t i = data.size(); i < size; ++i)
    bytes[i] = static_cast<char>(combine(bytes[i], '\0'));
}

// The operations of BITOP. DIFF, DIFF1 and ANDOR combine the first source with the OR of all other
// sources.
enum class BitOperation : std::uint8_t { kAnd, kOr, kXor, kNot, kOne, kDiff, kDiff1, kAndOr };
inline std::optional<BitOperation> parse_bit_operation(std::string_view name) {
  constexpr std::array kOperationNames = {"and", "or",   "xor",   "not",
                                          "one", "diff", "diff1", "andor"};
  for (std::size_t i = 0; i < kOperationNames.size(); ++i) {
    if (equals_ignoring_case(name, kOperationNames[i])) return static_cast<BitOperation>(i);
  }
  return std::nullopt;
}

// Merges the next BITOP source into `result` or `accumulator`. `result` starts as the first source.
// For ONE, `accumulator` collects the bits that are set in several sources. For DIFF, DIFF1 and
// ANDOR, `accumulator` collects the OR of all sources but the first.
inline void merge_bitop_source(BitOperation operation, std::string_view data, std::string& result,
                               std::string& accumulator) {
  if (operation == BitOperation::kAnd) return combine_bytewise(result, data, std::bit_and<>());
  if (operation == BitOperation::kXor) return combine_bytewise(result, data, std::bit_xor<>());
  if (operation == BitOperation::kOne) {
    std::string common_bits = result;
    combine_bytewise(common_bits, data, std::bit_and<>());
    combine_bytewise(accumulator, common_bits, std::bit_or<>());
  }
  combine_bytewise(operation >= BitOperation::kDiff ? accumulator : result, data, std::bit_or<>());
}

// Computes the final `result` of BITOP, after merge_bitop_source() has merged all sources.
inline void finish_bitop(BitOperation operation, std::string& result, std::string& accumulator) {
  if (operation == BitOperation::kNot) {
    for (char& byte : result) byte = static_cast<char>(~byte);
  }
  if (operation < BitOperation::kOne) return;
  if (operation == BitOperation::kAndOr)
    return combine_bytewise(result, accumulator, std::bit_and<>());
  if (operation == BitOperation::kDiff1) result.swap(accumulator);
  combine_bytewise(result, accumulator,
                   [](auto kept_bits, auto removed_bits) { return kept_bits & ~removed_bits; });
}

// Returns whether a BITFIELD request has no SET and no INCRBY.
inline bool is_read_only_bitfield(Args args) {
  return std::none_of(args.begin() + 2, args.end(), [](std::string_view arg) {
    return equals_ignoring_case(arg, "set") || equals_ignoring_case(arg, "incrby");
  });
}

// ---- Reading ------------------------------------------------------------------------------------

inline Lookup getbit(const ReadCall& call, resp::Writer& reply) {
  const auto bit_offset = parse_bit_offset(call.args[2], reply);
  if (!bit_offset) return Lookup::kFound;
  return answer_from_string(call, reply, [&](String* bitmap) {
    reply.integer(
        bitmap != nullptr && bit_at(bitmap->read(*bit_offset / 8, 1), *bit_offset % 8) ? 1 : 0);
  });
}

// Answers BITCOUNT. As in Redis, a start without an end is a syntax error.
inline Lookup bitcount(const ReadCall& call, resp::Writer& reply) {
  if (call.args.size() == 3) reply.error(arguments::kSyntaxError);
  const auto range =
      call.args.size() == 3 ? std::nullopt : parse_range_arguments(call.args.subspan(2), reply);
  if (!range) return Lookup::kFound;
  const bool is_reversed_negative_range =
      range->start && *range->start < 0 && *range->end < 0 && *range->start > *range->end;
  return answer_from_string(call, reply, [&](String* bitmap) {
    if (bitmap == nullptr || is_reversed_negative_range) return reply.integer(0);
    std::int64_t count = 0;
    for_each_bit_chunk(*bitmap, range->to_bit_range(*bitmap),
                       [&](std::string_view data, BitRange bits, std::uint64_t) {
                         count += count_ones(data, bits);
                         return true;
                       });
    reply.integer(count);
  });
}

// Answers BITPOS. If no end is given, the string counts as padded with zeros.
inline Lookup bitpos(const ReadCall& call, resp::Writer& reply) {
  const auto wanted_bit = arguments::parse_integer_or_reply(reply, call.args[2]);
  if (wanted_bit && *wanted_bit != 0 && *wanted_bit != 1)
    reply.error("ERR The bit argument must be 1 or 0.");
  if (!wanted_bit || *wanted_bit < 0 || *wanted_bit > 1) return Lookup::kFound;
  const auto range = parse_range_arguments(call.args.subspan(3), reply);
  if (!range) return Lookup::kFound;
  return answer_from_string(call, reply, [&](String* bitmap) {
    if (bitmap == nullptr) return reply.integer(*wanted_bit == 1 ? -1 : 0);
    const BitRange search_range = range->to_bit_range(*bitmap);
    const bool can_match_zero_padding =
        *wanted_bit == 0 && !range->end && search_range.first < search_range.end;
    std::int64_t position =
        can_match_zero_padding ? static_cast<std::int64_t>(search_range.end) : -1;
    for_each_bit_chunk(*bitmap, search_range,
                       [&](std::string_view data, BitRange bits, std::uint64_t chunk_offset_bits) {
                         const auto offset_in_chunk = find_bit(data, bits, *wanted_bit == 1);
                         if (offset_in_chunk)
                           position =
                               static_cast<std::int64_t>(chunk_offset_bits + *offset_in_chunk);
                         return !offset_in_chunk;
                       });
    reply.integer(position);
  });
}

inline Lookup bitfield_ro(const ReadCall& call, resp::Writer& reply) {
  const auto operations = parse_bitfield_operations(call.args.subspan(2), reply);
  if (!operations) return Lookup::kFound;
  for (const BitfieldOperation& operation : *operations) {
    if (operation.kind == BitfieldOperation::Kind::kGet) continue;
    reply.error("ERR BITFIELD_RO only supports the GET subcommand");
    return Lookup::kFound;
  }
  return answer_from_string(call, reply, [&](String* bitmap) {
    reply.array(operations->size());
    for (const BitfieldOperation& operation : *operations)
      reply.integer(bitmap != nullptr ? static_cast<std::int64_t>(read_bitfield(*bitmap, operation))
                                      : 0);
  });
}

// ---- Writing ------------------------------------------------------------------------------------

inline void setbit(WriteCall& call) {
  const auto bit_offset = parse_bit_offset(call.args[2], call.reply);
  if (!bit_offset) return;
  const bool new_bit = call.args[3] == "1";
  if (!new_bit && call.args[3] != "0") {
    return call.reply.error("ERR bit is not an integer or out of range");
  }
  if (call.is_validation_only()) return;
  WritableString bitmap(call);
  if (bitmap.failed_to_open()) return;
  const BitfieldOperation field{.width_bits = 1, .offset_bits = *bit_offset};
  const std::uint64_t required_bytes = *bit_offset / 8 + 1;
  const bool old_bit = read_bitfield(*bitmap, field) != 0;
  if (bitmap->size() < required_bytes || old_bit != new_bit) {
    if (!check_value_size_or_reply(call, required_bytes)) return;
    bitmap->zero_pad_to(required_bytes);
    write_bitfield(*bitmap, field, new_bit ? 1 : 0);
    bitmap.save();
  }
  call.reply.integer(old_bit ? 1 : 0);
}

// Executes BITFIELD. SET and INCRBY extend the string to cover their fields, even if OVERFLOW FAIL
// then prevents the write.
inline void bitfield(WriteCall& call) {
  const auto operations = parse_bitfield_operations(call.args.subspan(2), call.reply);
  if (!operations || call.is_validation_only()) return;
  WritableString bitmap(call);
  if (bitmap.failed_to_open()) return;
  std::uint64_t required_bytes = 0;
  for (const BitfieldOperation& operation : *operations) {
    if (operation.kind == BitfieldOperation::Kind::kGet) continue;
    required_bytes = std::max(required_bytes, (operation.end_bit() + 7) / 8);
  }
  if (required_bytes > bitmap->size() && !check_value_size_or_reply(call, required_bytes)) return;
  bitmap->zero_pad_to(required_bytes);
  call.reply.array(operations->size());
  for (const BitfieldOperation& operation : *operations) {
    const auto result = run_bitfield_operation(operation, *bitmap);
    result ? call.reply.integer(static_cast<std::int64_t>(*result)) : call.reply.null();
  }
  if (bitmap->is_changed()) bitmap.save();
}

inline void bitop(WriteCall& call) {
  const auto operation = parse_bit_operation(call.args[1]);
  if (!operation) return call.reply.error(arguments::kSyntaxError);
  if (*operation == BitOperation::kNot && call.args.size() != 4) {
    return call.reply.error("ERR BITOP NOT must be called with a single source key.");
  }
  if (*operation >= BitOperation::kDiff && call.args.size() < 5) {
    return call.reply.error("ERR BITOP " + to_upper(call.args[1]) +
                            " must be called with at least two source keys.");
  }
  if (call.is_validation_only()) return;
  std::vector<std::string_view> source_keys(call.args.begin() + 3, call.args.end());
  if (*operation <= BitOperation::kOr) source_keys = arguments::distinct_keys(source_keys);
  // A second accumulator, for ONE, DIFF, DIFF1 and ANDOR; see merge_bitop_source().
  std::string accumulator;
  std::string result;
  for (std::size_t i = 0; i < source_keys.size(); ++i) {
    const StoredValue* value = call.keyspace->get_string(source_keys[i]);
    if (reply_error_if_not_string(value, call.reply)) return;
    const std::string_view data = value != nullptr ? value->data : std::string_view();
    if (!call.keyspace->rows().try_charge_work(
            kWorkPerLookup + std::max({data.size(), result.size(), accumulator.size()})))
      return;
    i == 0 ? (void)result.assign(data) : merge_bitop_source(*operation, data, result, accumulator);
  }
  finish_bitop(*operation, result, accumulator);
  if (!check_value_size_or_reply(call, result.size())) return;
  if (result.empty()) {
    (void)call.keyspace->erase(call.args[2]);
  } else {
    call.keyspace->put(call.args[2], result, std::nullopt);
  }
  call.reply.integer(static_cast<std::int64_t>(result.size()));
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kCommands = with_default_docs_group("bitmap", std::to_array<Command>({
    {.name = "bitcount", .read = &bitcount, .arity = -2, .flags = kReadOnly,
     .keys = {1, 1, 1, "RO access"}, .since = "2.6.0",
     .complexity = "O(N) where N is the length of the range",
     .summary = "Counts the bits that are 1",
     .syntax = "key [index: start end [index_unit@7.0.0: BYTE | BIT]]"},
    {.name = "bitfield", .write = &bitfield, .feed = kFeedCommand, .arity = -2,
     .flags = kWrite | kDenyOom,
     .keys = {1, 1, 1, "RW access update variable_flags"}, .since = "3.2.0",
     .complexity = "O(1) for each integer",
     .summary = "Gets and changes integers of any width within a string",
     .syntax = "key [(operation: (GET encoding_offset: encoding offset) | (write: [OVERFLOW "
         "wrap_sat_fail: WRAP | SAT | FAIL] (write_operation: (SET encoding_offset_value: encoding "
         "offset value=integer) | (INCRBY encoding_offset_increment: encoding offset increment)))) "
         "...]", .is_read_only_request = &is_read_only_bitfield},
    {.name = "bitfield_ro", .read = &bitfield_ro, .arity = -2, .flags = kReadOnly | kFast,
     .keys = {1, 1, 1, "RO access"}, .since = "6.0.0", .complexity = "O(1) for each integer",
     .summary = "Gets integers of any width within a string",
     .syntax = "key [(GET encoding_offset: encoding offset) ...]"},
    {.name = "bitop", .write = &bitop, .feed = kFeedResult, .arity = -4, .flags = kWrite | kDenyOom,
     .keys = {2, -1, 1, "OW update"}, .since = "2.6.0",
     .complexity = "O(N) where N is the length of all values",
     .summary = "Combines the bits of strings, and stores the result",
     .syntax = "(operation: AND | OR | XOR | NOT | DIFF@8.2.0 | DIFF1@8.2.0 | ANDOR@8.2.0 | "
         "ONE@8.2.0) destkey=key key ..."},
    {.name = "bitpos", .read = &bitpos, .arity = -3, .flags = kReadOnly,
     .keys = {1, 1, 1, "RO access"}, .since = "2.8.7",
     .complexity = "O(N) where N is the length of the range",
     .summary = "Finds the first bit that is 0 or 1",
     .syntax = "key bit=integer [index: start [end_index: end [index_unit@7.0.0: BYTE | BIT]]]"},
    {.name = "getbit", .read = &getbit, .arity = 3, .flags = kReadOnly | kFast,
     .keys = {1, 1, 1, "RO access"}, .since = "2.2.0", .complexity = "O(1)",
     .summary = "Gets one bit of a string", .syntax = "key offset"},
    {.name = "setbit", .write = &setbit, .feed = kFeedCommand, .arity = 4,
     .flags = kWrite | kDenyOom, .keys = {1, 1, 1, "RW access update"}, .since = "2.2.0",
     .complexity = "O(1)",
     .summary = "Sets one bit of a string and returns the old one",
     .syntax = "key offset value=integer"},
}));
// clang-format on

}  // namespace seshat::bit_commands

#endif  // SESHAT_ADD_ONS_TYPES_BIT_HPP
