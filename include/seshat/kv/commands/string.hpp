// SPDX-License-Identifier: Apache-2.0
// seshat/kv/commands/string.hpp - GET, SET, INCR, LCS and other commands for strings.
//
// Replies and errors are those of Redis 7.4. IFEQ, IFNE, DELEX and MSETEX follow Redis 8.4, and
// DELIFEQ follows Valkey 9. Each write handler is called twice: first to validate the arguments,
// then on every replica to apply the write (docs/adding-a-command.md).
//
// Threads: read commands may run on any thread; write commands run where log entries are applied.
#ifndef SESHAT_KV_COMMANDS_STRING_HPP
#define SESHAT_KV_COMMANDS_STRING_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/decimal.hpp"
#include "seshat/kv/arguments.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/string_calls.hpp"

namespace seshat {

// The longest common subsequence (LCS) of two strings: "mytext" for "ohmytext" and "mynewtext".
//
// The dynamic-programming table has one row of bits for each byte of the first string.
// Let L(i, j) be the LCS length of the prefixes with i and j bytes.
// Bit j of row i is 0 if L(i, j) > L(i, j - 1). The algorithm computes 64 bits at once.
//
// M. Crochemore et al., "A fast and practical bit-vector algorithm for the LCS problem", 2001.
//
// If several subsequences are equally long, this class picks the same one as Redis 7.4.
class LongestCommonSubsequence {
 public:
  // A contiguous piece of the subsequence: its offset in each string, and its length.
  struct Match {
    std::size_t first_text_offset;
    std::size_t second_text_offset;
    std::size_t size;
  };
  // Returns whether the strings are short enough to compute their LCS.
  // The dynamic-programming table is limited to 32 MB, which takes a few milliseconds to fill.
  [[nodiscard]] static bool fits_size_limit(std::string_view first_text,
                                            std::string_view second_text) {
    // Limit on the product of the two lengths. Redis has the same limit: its table has 4 bytes per
    // cell and may take 512 MB.
    constexpr std::size_t kMaxLengthProduct = 128U << 20;
    return (first_text.size() + 1) <= kMaxLengthProduct / (second_text.size() + 1) &&
           table_bytes(first_text, second_text) <= kMaxTableBytes;
  }
  // Returns whether computing the LCS takes less than a millisecond.
  [[nodiscard]] static bool is_quick_to_compute(std::string_view first_text,
                                                std::string_view second_text) {
    return table_bytes(first_text, second_text) <= kMaxQuickTableBytes;
  }
  // Returns the size of the dynamic programming table for the LCS of the two strings.
  [[nodiscard]] static std::size_t table_bytes(std::string_view first_text,
                                               std::string_view second_text) {
    return first_text.size() * bitmap_word_count(second_text) * sizeof(Word);
  }

  // Computes the LCS table. Both strings must outlive this object.
  LongestCommonSubsequence(std::string_view first_text, std::string_view second_text)
      : first_text_(first_text),
        second_text_(second_text),
        words_per_row_(bitmap_word_count(second_text)),
        lcs_table_(first_text.size() * words_per_row_) {
    if (lcs_table_.empty()) return;
    // For each byte value that occurs in `first_text`, a bitmap of its positions in `second_text`.
    std::array<std::vector<Word>, 256> match_masks_by_byte;
    for (const char c : first_text)
      match_masks_by_byte[static_cast<unsigned char>(c)].resize(words_per_row_);
    for (std::size_t j = 0; j < second_text.size(); ++j) {
      std::vector<Word>& mask = match_masks_by_byte[static_cast<unsigned char>(second_text[j])];
      if (!mask.empty()) mask[j / kWordBits] |= Word{1} << j % kWordBits;
    }
    std::vector<Word> row(words_per_row_, ~Word{0});
    for (std::size_t i = 0; i < first_text.size(); ++i) {
      const std::vector<Word>& match_mask =
          match_masks_by_byte[static_cast<unsigned char>(first_text[i])];
      Word carry = 0;
      for (std::size_t k = 0; k < words_per_row_; ++k) {
        const Word matching_bits = row[k] & match_mask[k];
        const Word sum = row[k] + matching_bits;
        const Word sum_with_carry = sum + carry;
        carry = sum < matching_bits || sum_with_carry < sum ? 1 : 0;
        row[k] = sum_with_carry | (row[k] & ~match_mask[k]);
      }
      std::ranges::copy(row, lcs_table_.begin() + static_cast<std::ptrdiff_t>(i * words_per_row_));
    }
    for (std::size_t j = 1; j <= second_text.size(); ++j)
      lcs_length_ += lcs_grows_at(first_text.size(), j) ? 1U : 0U;
  }
  // Returns the length of the longest common subsequence.
  [[nodiscard]] std::size_t size() const { return lcs_length_; }
  // Returns the longest common subsequence.
  [[nodiscard]] std::string text() const {
    std::string text;
    std::vector<Match> pieces = matches();
    std::ranges::reverse(pieces);
    for (const Match& match : pieces)
      text += first_text_.substr(match.first_text_offset, match.size);
    return text;
  }
  // Returns the contiguous pieces of the subsequence, from last to first.
  [[nodiscard]] std::vector<Match> matches() const {
    std::vector<Match> pieces;
    bool extends_match = false;
    std::size_t i = first_text_.size();
    std::size_t j = second_text_.size();
    while (i > 0 && j > 0) {
      if (first_text_[i - 1] != second_text_[j - 1]) {
        lcs_grows_at(i, j) ? --i : --j;
        extends_match = false;
        continue;
      }
      --i;
      --j;
      if (!extends_match) pieces.push_back({i, j, 0});
      extends_match = true;
      pieces.back() = {i, j, pieces.back().size + 1};
    }
    return pieces;
  }

 private:
  using Word = std::uint64_t;
  static constexpr std::size_t kWordBits = 64;
  static constexpr std::size_t kMaxTableBytes = 32U << 20;
  static constexpr std::size_t kMaxQuickTableBytes = 512U << 10;
  [[nodiscard]] static std::size_t bitmap_word_count(std::string_view text) {
    return (text.size() + kWordBits - 1) / kWordBits;
  }
  // Returns whether L(i, j) > L(i, j - 1). L(i, j) is the LCS length of the first i bytes of
  // `first_text_` and the first j bytes of `second_text_`.
  [[nodiscard]] bool lcs_grows_at(std::size_t i, std::size_t j) const {
    return (lcs_table_[(i - 1) * words_per_row_ + (j - 1) / kWordBits] >> (j - 1) % kWordBits &
            1U) == 0;
  }

  const std::string_view first_text_;
  const std::string_view second_text_;
  const std::size_t words_per_row_;
  std::vector<Word> lcs_table_;
  std::size_t lcs_length_ = 0;
};

}  // namespace seshat

namespace seshat::string_commands {

using arguments::check_value_size_or_reply;
using arguments::kNotAFloatError;
using arguments::kNotAnIntegerError;
using arguments::kSyntaxError;
using arguments::reply_error_if_not_string;

// ---- Options of SET and GETEX

struct SetOptions {
  bool nx = false;
  bool xx = false;
  bool returns_old_value = false;  // GET
  bool keep_ttl = false;
  bool removes_expiry = false;
  std::optional<std::string_view> if_equal_to;  // IFEQ: the old value must equal this string
  // IFNE: the old value must differ from this string.
  std::optional<std::string_view> if_not_equal_to;
  std::optional<ExpireTimeArgument> expire_time;
};

// Selects which command's options parse_set_options() accepts.
enum class SetOrGetex : std::uint8_t { kSet, kGetex };

// Parses the options of SET or GETEX, starting at `first_option_index`. Returns false on a syntax
// error. Conflicting options, such as NX with XX or EX with KEEPTTL, are a syntax error.
inline bool parse_set_options(Args args, std::size_t first_option_index, SetOrGetex command,
                              SetOptions& options) {
  const bool is_set_command = command == SetOrGetex::kSet;
  for (std::size_t i = first_option_index; i < args.size(); ++i) {
    const std::string_view option_name = args[i];
    const bool has_option_value = i + 1 < args.size();
    const bool has_no_condition =
        !options.nx && !options.xx && !options.if_equal_to && !options.if_not_equal_to;
    const bool allows_expire_time = !options.keep_ttl && !options.removes_expiry;
    const std::optional<ExpireTimeArgument::Kind> expire_time_kind =
        parse_expire_option(option_name);
    if (is_set_command && equals_ignoring_case(option_name, "nx") &&
        (options.nx || has_no_condition)) {
      options.nx = true;
    } else if (is_set_command && equals_ignoring_case(option_name, "xx") &&
               (options.xx || has_no_condition)) {
      options.xx = true;
    } else if (is_set_command && equals_ignoring_case(option_name, "ifeq") && has_no_condition &&
               has_option_value) {
      options.if_equal_to = args[++i];
    } else if (is_set_command && equals_ignoring_case(option_name, "ifne") && has_no_condition &&
               has_option_value) {
      options.if_not_equal_to = args[++i];
    } else if (is_set_command && equals_ignoring_case(option_name, "get")) {
      options.returns_old_value = true;
    } else if (is_set_command && equals_ignoring_case(option_name, "keepttl") &&
               !options.expire_time) {
      options.keep_ttl = true;
    } else if (!is_set_command && equals_ignoring_case(option_name, "persist") &&
               !options.expire_time) {
      options.removes_expiry = true;
    } else if (expire_time_kind && has_option_value && allows_expire_time &&
               (!options.expire_time || options.expire_time->kind == *expire_time_kind)) {
      options.expire_time = ExpireTimeArgument{*expire_time_kind, args[++i]};
    } else {
      return false;
    }
  }
  return true;
}

// Returns whether `value` satisfies NX, XX, IFEQ or IFNE. `value` is null if the key does not
// exist.
inline bool is_set_condition_met(const SetOptions& options, const StoredValue* value) {
  if (options.nx) return value == nullptr;
  if (options.xx) return value != nullptr;
  if (options.if_equal_to) return value != nullptr && value->data == *options.if_equal_to;
  if (options.if_not_equal_to) return value == nullptr || value->data != *options.if_not_equal_to;
  return true;
}

inline void reply_value_or_null(resp::Writer& reply, const StoredValue* value) {
  if (value == nullptr) return reply.null();
  reply.bulk(value->data);
}

// Implements SETEX and PSETEX.
inline void set_with_expiry(WriteCall& call, ExpireTimeArgument::Kind expire_time_kind) {
  const auto expires_at_ms =
      parse_expiry_ms(call, ExpireTimeArgument{expire_time_kind, call.args[2]});
  if (!expires_at_ms || call.is_validation_only()) return;
  call.keyspace->put(call.args[1], call.args[3], expires_at_ms);
  call.reply.simple_string("OK");
}

inline void increment_by(WriteCall& call, std::int64_t increment) {
  if (call.is_validation_only()) return;
  std::int64_t old_number = 0;
  std::optional<std::uint64_t> expires_at_ms;
  // Read only the start of the value: no valid 64-bit integer has this many characters.
  constexpr std::uint64_t kIntegerReadLimitBytes = 32;
  if (const StoredValue* value = call.keyspace->get_string(call.args[1], kIntegerReadLimitBytes)) {
    if (reply_error_if_not_string(value, call.reply)) return;
    const auto parsed = resp::parse_integer(value->data);
    if (!parsed) return call.reply.error(kNotAnIntegerError);
    old_number = *parsed;
    expires_at_ms = value->expires_at_ms;
  }
  std::int64_t new_number = 0;
  if (__builtin_add_overflow(old_number, increment, &new_number)) {
    return call.reply.error("ERR increment or decrement would overflow");
  }
  call.keyspace->put(call.args[1], std::to_string(new_number), expires_at_ms);
  call.reply.integer(new_number);
}

// ---- Reading ------------------------------------------------------------------------------------

inline Lookup get(const ReadCall& call, resp::Writer& reply) {
  StoredValue value;
  const Lookup lookup = call.get(call.args[1], value);
  if (lookup == Lookup::kFound && value.type != ValueType::kString)
    return answer_from_string(call, reply, value, [&](String* stored_string) {
      reply.bulk(stored_string->read_prefix(stored_string->size()));
    });
  if (lookup == Lookup::kFound) reply.bulk(value.data);
  if (lookup == Lookup::kAbsent) reply.null();
  return call.treat_absent_as_found(lookup);
}

// Implements MGET. Discards the partly written reply if a value can't be read, for example because
// the value is not in memory.
inline Lookup mget(const ReadCall& call, resp::Writer& reply) {
  const std::size_t reply_start_offset = reply.size();
  bool fits_memory_limit = true;
  reply.array(call.args.size() - 1);
  const Lookup lookup =
      visit_string_values(call, call.args.subspan(1), [&](const StoredValue* value) {
        fits_memory_limit = reply.size() - reply_start_offset <= call.budget.max_memory_bytes;
        const bool is_string = value != nullptr && value->type == ValueType::kString;
        if (fits_memory_limit) is_string ? reply.bulk(value->data) : reply.null();
        return fits_memory_limit;
      });
  if (lookup == Lookup::kFound && fits_memory_limit) return lookup;
  reply.cut_back(reply_start_offset);
  if (!fits_memory_limit) call.scratch.is_budget_exceeded = true;
  if (!fits_memory_limit) reply.error("ERR reply too large: ask for fewer keys at once");
  return lookup;
}

inline Lookup strlen(const ReadCall& call, resp::Writer& reply) {
  return answer_from_string(call, reply, [&](const String* stored_string) {
    reply.integer(stored_string != nullptr ? static_cast<std::int64_t>(stored_string->size()) : 0);
  });
}

inline Lookup getrange(const ReadCall& call, resp::Writer& reply) {
  const auto start_index = resp::parse_integer(call.args[2]);
  const auto end_index = resp::parse_integer(call.args[3]);
  if (!start_index || !end_index) {
    reply.error(kNotAnIntegerError);
    return Lookup::kFound;
  }
  return answer_from_string(call, reply, [&](String* stored_string) {
    const auto size =
        stored_string != nullptr ? static_cast<std::int64_t>(stored_string->size()) : 0;
    std::int64_t begin = *start_index;
    std::int64_t end = *end_index;
    const bool is_reversed_range = begin < 0 && end < 0 && begin > end;
    if (begin < 0) begin = std::max<std::int64_t>(0, begin + size);
    if (end < 0) end = std::max<std::int64_t>(0, end + size);
    end = std::min(end, size - 1);
    if (is_reversed_range || begin > end || size == 0) return reply.bulk("");
    reply.bulk(stored_string->read(static_cast<std::uint64_t>(begin),
                                   static_cast<std::uint64_t>(end - begin + 1)));
  });
}

// ---- Setting ------------------------------------------------------------------------------------

// Returns how many bytes of the old value must be read for `options`.
// IFEQ and IFNE need one byte more than their operand, to detect a longer value.
[[nodiscard]] inline std::uint64_t old_value_bytes_needed(const SetOptions& options) {
  if (options.returns_old_value) return Budget::kUnlimited;
  return options.if_equal_to.value_or(options.if_not_equal_to.value_or("")).size() + 1;
}

inline void set(WriteCall& call) {
  SetOptions options;
  if (!parse_set_options(call.args, 3, SetOrGetex::kSet, options)) {
    return call.reply.error(kSyntaxError);
  }
  std::optional<std::uint64_t> expires_at_ms;
  if (options.expire_time) {
    expires_at_ms = parse_expiry_ms(call, *options.expire_time);
    if (!expires_at_ms) return;
  }
  if (call.is_validation_only()) return;
  const bool reads_old_value =
      options.returns_old_value || options.if_equal_to || options.if_not_equal_to;
  const StoredValue* old_value =
      reads_old_value ? call.keyspace->get_string(call.args[1], old_value_bytes_needed(options))
                      : call.keyspace->get(call.args[1]);
  if (reads_old_value && reply_error_if_not_string(old_value, call.reply)) return;
  if (options.returns_old_value) reply_value_or_null(call.reply, old_value);
  if (!is_set_condition_met(options, old_value)) {
    if (!options.returns_old_value) call.reply.null();
    return;
  }
  if (options.keep_ttl && old_value != nullptr) expires_at_ms = old_value->expires_at_ms;
  call.keyspace->put(call.args[1], call.args[2], expires_at_ms);
  if (!options.returns_old_value) call.reply.simple_string("OK");
}

inline void setnx(WriteCall& call) {
  if (call.is_validation_only()) return;
  const bool is_absent = call.keyspace->get(call.args[1]) == nullptr;
  if (is_absent) call.keyspace->put(call.args[1], call.args[2], std::nullopt);
  call.reply.integer(is_absent ? 1 : 0);
}

inline void getset(WriteCall& call) {
  if (call.is_validation_only()) return;
  const StoredValue* old_value = call.keyspace->get_string(call.args[1]);
  if (reply_error_if_not_string(old_value, call.reply)) return;
  reply_value_or_null(call.reply, old_value);
  call.keyspace->put(call.args[1], call.args[2], std::nullopt);
}

inline void getdel(WriteCall& call) {
  if (call.is_validation_only()) return;
  const StoredValue* value = call.keyspace->get_string(call.args[1]);
  if (reply_error_if_not_string(value, call.reply)) return;
  reply_value_or_null(call.reply, value);
  if (value != nullptr) (void)call.keyspace->erase(call.args[1]);
}

// Implements GETEX. As in Redis, an invalid expiry time is an error only if the key exists.
inline void getex(WriteCall& call) {
  SetOptions options;
  if (!parse_set_options(call.args, 2, SetOrGetex::kGetex, options)) {
    return call.reply.error(kSyntaxError);
  }
  if (call.is_validation_only()) return;
  const StoredValue* value = call.keyspace->get_string(call.args[1]);
  if (value == nullptr) return call.reply.null();
  if (reply_error_if_not_string(value, call.reply)) return;
  std::optional<std::uint64_t> expires_at_ms = value->expires_at_ms;
  if (options.expire_time) {
    expires_at_ms = parse_expiry_ms(call, *options.expire_time);
    if (!expires_at_ms) return;
  }
  if (options.removes_expiry) expires_at_ms.reset();
  call.reply.bulk(value->data);
  if (!options.expire_time && expires_at_ms == value->expires_at_ms) return;
  call.keyspace->set_expiry(call.args[1], expires_at_ms);
}

inline void delex(WriteCall& call) {
  SetOptions options;
  if (call.args.size() == 4 && equals_ignoring_case(call.args[2], "ifeq")) {
    options.if_equal_to = call.args[3];
  } else if (call.args.size() == 4 && equals_ignoring_case(call.args[2], "ifne")) {
    options.if_not_equal_to = call.args[3];
  } else if (call.args.size() != 2) {
    return call.reply.error(kSyntaxError);
  }
  if (call.is_validation_only()) return;
  const bool reads_old_value = call.args.size() > 2;
  const StoredValue* value =
      reads_old_value ? call.keyspace->get_string(call.args[1], old_value_bytes_needed(options))
                      : call.keyspace->get(call.args[1]);
  if (reads_old_value && reply_error_if_not_string(value, call.reply)) return;
  const bool should_delete = value != nullptr && is_set_condition_met(options, value);
  if (should_delete) (void)call.keyspace->erase(call.args[1]);
  call.reply.integer(should_delete ? 1 : 0);
}

inline void delifeq(WriteCall& call) {
  if (call.is_validation_only()) return;
  const StoredValue* value = call.keyspace->get_string(call.args[1], call.args[2].size() + 1);
  if (reply_error_if_not_string(value, call.reply)) return;
  call.reply.integer(
      value != nullptr && value->data == call.args[2] && call.keyspace->erase(call.args[1]) ? 1
                                                                                            : 0);
}

inline void msetex(WriteCall& call) {
  const auto key_count =
      arguments::parse_integer_at_least(call.reply, call.args[1], 1, "ERR invalid numkeys value");
  if (!key_count) return;
  const std::size_t pair_arg_count = 2 * static_cast<std::size_t>(*key_count);
  if (pair_arg_count > call.args.size() - 2)
    return call.reply.error("ERR wrong number of key-value pairs");
  const Args key_value_pairs = call.args.subspan(2, pair_arg_count);
  SetOptions options;
  if (!parse_set_options(call.args, 2 + pair_arg_count, SetOrGetex::kSet, options) ||
      options.returns_old_value || options.if_equal_to || options.if_not_equal_to) {
    return call.reply.error(kSyntaxError);
  }
  const auto expires_at_ms =
      options.expire_time ? parse_expiry_ms(call, *options.expire_time) : std::nullopt;
  if ((options.expire_time && !expires_at_ms) || call.is_validation_only()) return;
  for (std::size_t i = 0; (options.nx || options.xx) && i < pair_arg_count; i += 2) {
    if (!is_set_condition_met(options, call.keyspace->get(key_value_pairs[i])))
      return call.reply.integer(0);
  }
  for (std::size_t i = 0; i < pair_arg_count; i += 2) {
    const StoredValue* old_value =
        options.keep_ttl ? call.keyspace->get(key_value_pairs[i]) : nullptr;
    call.keyspace->put(key_value_pairs[i], key_value_pairs[i + 1],
                       old_value != nullptr ? old_value->expires_at_ms : expires_at_ms);
  }
  call.reply.integer(1);
}

inline void mset(WriteCall& call) {
  if (call.args.size() % 2 == 0) return call.reply.error(wrong_arity_error("mset"));
  if (call.is_validation_only()) return;
  for (std::size_t i = 1; i < call.args.size(); i += 2) {
    call.keyspace->put(call.args[i], call.args[i + 1], std::nullopt);
  }
  call.reply.simple_string("OK");
}

inline void msetnx(WriteCall& call) {
  if (call.args.size() % 2 == 0) return call.reply.error(wrong_arity_error("msetnx"));
  if (call.is_validation_only()) return;
  for (std::size_t i = 1; i < call.args.size(); i += 2) {
    if (call.keyspace->get(call.args[i]) != nullptr) return call.reply.integer(0);
  }
  for (std::size_t i = 1; i < call.args.size(); i += 2) {
    call.keyspace->put(call.args[i], call.args[i + 1], std::nullopt);
  }
  call.reply.integer(1);
}

// ---- Changing a part ----------------------------------------------------------------------------

inline void append(WriteCall& call) {
  if (call.is_validation_only()) return;
  WritableString stored_string(call);
  if (stored_string.failed_to_open() ||
      !check_value_size_or_reply(call, stored_string->size() + call.args[2].size()))
    return;
  stored_string->write(stored_string->size(), call.args[2]);
  call.reply.integer(static_cast<std::int64_t>(stored_string->size()));
  stored_string.save();
}

inline void setrange(WriteCall& call) {
  const auto offset = arguments::parse_integer_or_reply(call.reply, call.args[2]);
  if (!offset) return;
  if (*offset < 0) return call.reply.error("ERR offset is out of range");
  if (call.is_validation_only()) return;
  const std::string_view new_bytes = call.args[3];
  WritableString stored_string(call);
  if (stored_string.failed_to_open()) return;
  if (new_bytes.empty())
    return call.reply.integer(static_cast<std::int64_t>(stored_string->size()));
  const auto offset_bytes = static_cast<std::uint64_t>(*offset);
  if (!check_value_size_or_reply(call, offset_bytes + new_bytes.size())) return;
  stored_string->write(offset_bytes, new_bytes);
  call.reply.integer(static_cast<std::int64_t>(stored_string->size()));
  stored_string.save();
}

// ---- Counting -----------------------------------------------------------------------------------

inline void incrby(WriteCall& call) {
  if (const auto increment = arguments::parse_integer_or_reply(call.reply, call.args[2]))
    increment_by(call, *increment);
}

inline void decrby(WriteCall& call) {
  const auto decrement = arguments::parse_integer_or_reply(call.reply, call.args[2]);
  if (!decrement) return;
  if (*decrement == std::numeric_limits<std::int64_t>::min()) {
    return call.reply.error("ERR decrement would overflow");
  }
  increment_by(call, -*decrement);
}

inline void incrbyfloat(WriteCall& call) {
  const std::optional<Decimal> increment = Decimal::parse(call.args[2]);
  if (!increment) return call.reply.error(kNotAFloatError);
  if (call.is_validation_only()) return;
  const StoredValue* value = call.keyspace->get_string(call.args[1]);
  if (reply_error_if_not_string(value, call.reply)) return;
  const std::string_view old_text = value != nullptr ? value->data : "0";
  if (!call.try_charge_work(Decimal::kWorkPerDigit * old_text.size())) return;
  const std::optional<Decimal> old_value = Decimal::parse(old_text);
  if (!old_value) return call.reply.error(kNotAFloatError);
  if (old_value->has_exponent_overflow() || increment->has_exponent_overflow())
    return call.reply.error(kNotAFloatError);
  const std::optional<Decimal> new_value = checked_sum(*old_value, *increment);
  if (!new_value) return call.reply.error("ERR increment would produce NaN or Infinity");
  const auto expires_at_ms = value != nullptr ? value->expires_at_ms : std::nullopt;
  const std::string text = new_value->to_string();
  call.keyspace->put(call.args[1], text, expires_at_ms);
  call.reply.bulk(text);
}

// ---- LCS ----------------------------------------------------------------------------------------

struct LcsOptions {
  bool returns_only_length = false;
  bool with_match_positions = false;
  bool with_match_lengths = false;
  std::int64_t min_match_length = 0;  // MINMATCHLEN: shorter matches are left out
};

// Parses the options of LCS. On failure, writes an error reply and returns false.
inline bool parse_lcs_options(Args options, LcsOptions& parsed, resp::Writer& reply) {
  for (std::size_t i = 0; i < options.size(); ++i) {
    if (equals_ignoring_case(options[i], "len")) {
      parsed.returns_only_length = true;
    } else if (equals_ignoring_case(options[i], "idx")) {
      parsed.with_match_positions = true;
    } else if (equals_ignoring_case(options[i], "withmatchlen")) {
      parsed.with_match_lengths = true;
    } else if (equals_ignoring_case(options[i], "minmatchlen") && i + 1 < options.size()) {
      const auto min_match_length = arguments::parse_integer_or_reply(reply, options[++i]);
      if (!min_match_length) return false;
      parsed.min_match_length = *min_match_length;
    } else {
      reply.error(kSyntaxError);
      return false;
    }
  }
  if (!parsed.returns_only_length || !parsed.with_match_positions) return true;
  reply.error("ERR If you want both the length and indexes, please just use IDX.");
  return false;
}

inline void reply_lcs_matches(const LongestCommonSubsequence& subsequence,
                              const LcsOptions& options, resp::Writer& reply) {
  std::vector<LongestCommonSubsequence::Match> matches = subsequence.matches();
  std::erase_if(matches, [&](const LongestCommonSubsequence::Match& match) {
    return static_cast<std::int64_t>(match.size) < options.min_match_length;
  });
  const auto reply_range = [&](std::size_t begin, std::size_t size) {
    reply.array(2);
    reply.integer(static_cast<std::int64_t>(begin));
    reply.integer(static_cast<std::int64_t>(begin + size - 1));
  };
  reply.map(2);
  reply.bulk("matches");
  reply.array(matches.size());
  for (const LongestCommonSubsequence::Match& match : matches) {
    reply.array(options.with_match_lengths ? 3 : 2);
    reply_range(match.first_text_offset, match.size);
    reply_range(match.second_text_offset, match.size);
    if (options.with_match_lengths) reply.integer(static_cast<std::int64_t>(match.size));
  }
  reply.bulk("len");
  reply.integer(static_cast<std::int64_t>(subsequence.size()));
}

// Implements LCS. A missing key counts as an empty string.
inline Lookup lcs(const ReadCall& call, resp::Writer& reply) {
  std::vector<std::string> texts;
  bool are_both_strings = true;
  const Lookup lookup =
      visit_string_values(call, call.args.subspan(1, 2), [&](const StoredValue* value) {
        are_both_strings =
            are_both_strings && (value == nullptr || value->type == ValueType::kString);
        texts.emplace_back(value != nullptr ? value->data : std::string_view());
        return true;
      });
  // `texts` is incomplete if the enclosing transaction has exceeded its read limit. No reply is
  // needed then.
  if (lookup != Lookup::kFound || texts.size() < 2) return lookup;
  if (call.budget.must_finish_quickly &&
      !LongestCommonSubsequence::is_quick_to_compute(texts[0], texts[1]))
    return Lookup::kNotInMemory;
  LcsOptions options;
  if (!are_both_strings) {
    reply.error("ERR The specified keys must contain string values");
  } else if (!parse_lcs_options(call.args.subspan(3), options, reply)) {
    return lookup;
  } else if (!LongestCommonSubsequence::fits_size_limit(texts[0], texts[1])) {
    reply.error("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len");
  } else if (!call.rows.try_charge_work(
                 LongestCommonSubsequence::table_bytes(texts[0], texts[1]))) {
    return Lookup::kNotInMemory;
  } else {
    const LongestCommonSubsequence subsequence(texts[0], texts[1]);
    // Count the LCS table towards the read limit of the enclosing transaction or script. Computing
    // the table takes about as long as reading that many bytes.
    call.scratch.read_bytes += LongestCommonSubsequence::table_bytes(texts[0], texts[1]);
    if (options.with_match_positions) {
      reply_lcs_matches(subsequence, options, reply);
    } else {
      options.returns_only_length ? reply.integer(static_cast<std::int64_t>(subsequence.size()))
                                  : reply.bulk(subsequence.text());
    }
  }
  return lookup;
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kCommands = with_default_docs_group("string", std::to_array<Command>({
    {.name = "append", .write = &append, .feed = kFeedCommand, .arity = 3,
     .flags = kWrite | kDenyOom | kFast,
     .keys = {1, 1, 1, "RW insert"}, .since = "2.0.0", .complexity = "O(1)",
     .summary = "Appends to a value", .syntax = "key value"},
    {.name = "decr", .write = &bound_write_handler<increment_by, -1>, .feed = kFeedResult,
     .arity = 2,
     .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW access update"}, .since = "1.0.0",
     .complexity = "O(1)", .summary = "Subtracts 1 from a number", .syntax = "key"},
    {.name = "decrby", .write = &decrby, .feed = kFeedResult, .arity = 3,
     .flags = kWrite | kDenyOom | kFast,
     .keys = {1, 1, 1, "RW access update"}, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Subtracts from a number", .syntax = "key decrement"},
    {.name = "delex", .write = &delex, .feed = kFeedResult, .arity = -2, .flags = kWrite | kFast,
     .keys = {1, 1, 1, "RW access delete"}, .since = "8.4.0", .complexity = "O(1)",
     .summary = "Deletes a key if its value is, or is not, the given one",
     .syntax = "key [condition: IFEQ ifeq-value | IFNE ifne-value]"},
    {.name = "delifeq", .write = &delifeq, .feed = kFeedResult, .arity = 3, .flags = kWrite | kFast,
     .keys = {1, 1, 1, "RW access delete"}, .since = "9.0.0", .complexity = "O(1)",
     .summary = "Deletes a key if it has the given value", .syntax = "key value"},
    {.name = "get", .read = &get, .arity = 2, .flags = kReadOnly | kFast | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Gets the value of a key", .syntax = "key"},
    {.name = "getdel", .write = &getdel, .feed = kFeedResult, .arity = 2,
     .flags = kWrite | kFast | kReturnsValues,
     .keys = {1, 1, 1, "RW access delete"}, .since = "6.2.0", .complexity = "O(1)",
     .summary = "Gets the value of a key and deletes it", .syntax = "key"},
    {.name = "getex", .write = &getex, .feed = kFeedExpiry, .arity = -2,
     .flags = kWrite | kFast | kReturnsValues,
     .keys = {1, 1, 1, "RW access update"}, .since = "6.2.0", .complexity = "O(1)",
     .summary = "Gets the value of a key and sets when it expires",
     .syntax = "key [expiration: EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT "
         "unix-time-milliseconds | PERSIST]"},
    {.name = "getrange", .read = &getrange, .arity = 4, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "2.4.0",
     .complexity = "O(N) where N is the length of the result", .summary = "Gets a part of a value",
     .syntax = "key start end"},
    {.name = "getset", .write = &getset, .feed = kFeedResult, .arity = 3,
     .flags = kWrite | kDenyOom | kFast | kReturnsValues, .keys = {1, 1, 1, "RW access update"},
     .since = "1.0.0", .complexity = "O(1)", .summary = "Gets the value of a key and sets another",
     .syntax = "key value"},
    {.name = "incr", .write = &bound_write_handler<increment_by, 1>, .feed = kFeedResult,
     .arity = 2,
     .flags = kWrite | kDenyOom | kFast, .keys = {1, 1, 1, "RW access update"}, .since = "1.0.0",
     .complexity = "O(1)", .summary = "Adds 1 to a number", .syntax = "key"},
    {.name = "incrby", .write = &incrby, .feed = kFeedResult, .arity = 3,
     .flags = kWrite | kDenyOom | kFast,
     .keys = {1, 1, 1, "RW access update"}, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Adds to a number", .syntax = "key increment"},
    {.name = "incrbyfloat", .write = &incrbyfloat, .feed = kFeedResult, .arity = 3,
     .flags = kWrite | kDenyOom | kFast,
     .keys = {1, 1, 1, "RW access update"}, .since = "2.6.0", .complexity = "O(1)",
     .summary = "Adds to a floating-point number", .syntax = "key increment=double"},
    {.name = "lcs", .read = &lcs, .arity = -3, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 2, 1, "RO access"}, .since = "7.0.0",
     .complexity = "O(N*M) where N and M are the lengths of the values",
     .summary = "Finds the longest common subsequence of two strings",
     .syntax = "key1=key key2=key [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]"},
    {.name = "mget", .read = &mget, .arity = -2, .flags = kReadOnly | kFast | kReturnsValues,
     .keys = {1, -1, 1, "RO access"}, .since = "1.0.0",
     .complexity = "O(N) where N is the number of keys", .summary = "Gets the values of keys",
     .syntax = "key ...", .access_scope = AccessScope::kIndependentKeys,
     .reply_merge_policy = ReplyMergePolicy::kInKeyOrder},
    {.name = "mset", .write = &mset, .feed = kFeedResult, .arity = -3, .flags = kWrite | kDenyOom,
     .keys = {1, -1, 2, "OW update"}, .since = "1.0.1",
     .complexity = "O(N) where N is the number of keys",
     .summary = "Sets the values of keys, all of them or none",
     .syntax = "(key_value: key value) ...", .access_scope = AccessScope::kIndependentKeys},
    {.name = "msetex", .write = &msetex, .feed = kFeedResult, .arity = -4,
     .flags = kWrite | kDenyOom, .keys = {0, 0, 2, "OW update", 1}, .since = "8.4.0",
     .complexity = "O(N) where N is the number of keys",
     .summary = "Sets the values of keys and when they expire",
     .syntax = "numkeys (data: key value) ... [condition: NX | XX] [expiration: EX seconds |"
         " PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | "
         "KEEPTTL]"},
    {.name = "msetnx", .write = &msetnx, .feed = kFeedResult, .arity = -3,
     .flags = kWrite | kDenyOom, .keys = {1, -1, 2, "OW insert"}, .since = "1.0.1",
     .complexity = "O(N) where N is the number of keys",
     .summary = "Sets the values of keys if none of them exists",
     .syntax = "(key_value: key value) ..."},
    {.name = "psetex",
     .write = &bound_write_handler<set_with_expiry, ExpireTimeArgument::Kind::kMilliseconds>,
     .feed = kFeedResult,
     .arity = 4, .flags = kWrite | kDenyOom, .keys = {1, 1, 1, "OW update"}, .since = "2.6.0",
     .complexity = "O(1)",
     .summary = "Sets the value of a key and when it expires, in milliseconds",
     .syntax = "key milliseconds value"},
    {.name = "set", .write = &set, .feed = kFeedResult, .arity = -3,
     .flags = kWrite | kDenyOom | kReturnsValueWithGet,
     .keys = {1, 1, 1, "RW access update variable_flags"}, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Sets the value of a key",
     .syntax = "key value [condition@2.6.12: NX | XX | IFEQ@8.4.0 ifeq-value | IFNE@8.4.0 "
         "ifne-value] [GET@6.2.0] [expiration: EX@2.6.12 seconds | PX@2.6.12 milliseconds | "
         "EXAT@6.2.0 unix-time-seconds | PXAT@6.2.0 unix-time-milliseconds | KEEPTTL@6.0.0]",
     .compact_operation_type = OperationType::kSet},
    {.name = "setex",
     .write = &bound_write_handler<set_with_expiry, ExpireTimeArgument::Kind::kSeconds>,
     .feed = kFeedResult,
     .arity = 4, .flags = kWrite | kDenyOom, .keys = {1, 1, 1, "OW update"}, .since = "2.0.0",
     .complexity = "O(1)", .summary = "Sets the value of a key and when it expires, in seconds",
     .syntax = "key seconds value"},
    {.name = "setnx", .write = &setnx, .feed = kFeedResult, .arity = 3,
     .flags = kWrite | kDenyOom | kFast,
     .keys = {1, 1, 1, "OW insert"}, .since = "1.0.0", .complexity = "O(1)",
     .summary = "Sets the value of a key that does not exist", .syntax = "key value"},
    {.name = "setrange", .write = &setrange, .feed = kFeedCommand, .arity = 4,
     .flags = kWrite | kDenyOom,
     .keys = {1, 1, 1, "RW update"}, .since = "2.2.0", .complexity = "O(1)",
     .summary = "Overwrites a part of a value", .syntax = "key offset value"},
    {.name = "strlen", .read = &strlen, .arity = 2, .flags = kReadOnly | kFast,
     .keys = {1, 1, 1, "RO"}, .since = "2.2.0", .complexity = "O(1)",
     .summary = "Returns the length of a value", .syntax = "key"},
    {.name = "substr", .read = &getrange, .arity = 4, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "1.0.0",
     .complexity = "O(N) where N is the length of the result", .summary = "Gets a part of a value",
     .syntax = "key start end"},
}));
// clang-format on

}  // namespace seshat::string_commands

#endif  // SESHAT_KV_COMMANDS_STRING_HPP
