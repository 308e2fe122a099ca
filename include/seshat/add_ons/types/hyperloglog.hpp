// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/hyperloglog.hpp - PFADD, PFCOUNT, PFMERGE and PFDEBUG.
//
// A HyperLogLog estimates the number of distinct elements, using at most 12 KB:
//
//   PFADD visitors ann bob ann;  PFCOUNT visitors ──> 2
//
// Each element is hashed. 14 bits of the hash choose one of 16,384 registers. In the other 50 bits,
// the trailing zeros are counted, and the register keeps the highest count plus 1. A long run of
// zeros is rare, so high counts indicate many distinct elements. The standard error of the estimate
// is 0.81 %.
//
// P. Flajolet et al., "HyperLogLog", 2007.
// O. Ertl, "New cardinality estimation algorithms", arXiv:1702.01284.
//
// The byte format is that of Redis 7.4, so values can be copied between Redis and Seshat:
//
//   H Y L L   encoding   0 0 0   cached count   registers
//
// The encoding is 0 for dense and 1 for sparse. The cached count has 8 bytes, little-endian. If its
// highest bit is set, the count is out of date.
//
// Dense registers have 6 bits each, packed from the lowest bit of a byte. The sparse encoding
// stores runs of equal registers:
//
//   00nnnnnn             n + 1 registers are 0
//   01nnnnnn nnnnnnnn    n + 1 registers are 0
//   1vvvvvnn             n + 1 registers are v + 1
//
//   An empty value:  48 59 4c 4c  01  00 00 00  00 00 00 00 00 00 00 00  7f ff
//
// A value is sparse until it has more than 3,000 bytes, or a register above 32.
//
// Replies and errors are those of Redis 7.4. Unlike in Redis, PFCOUNT never writes, so it does not
// update the cached count.
//
// Guarantees: corrupt values are handled safely. Results are equal on every machine.
// Threads:    pfcount() may run on any thread. The other commands run on the apply thread.
#ifndef SESHAT_ADD_ONS_TYPES_HYPERLOGLOG_HPP
#define SESHAT_ADD_ONS_TYPES_HYPERLOGLOG_HPP

#include <algorithm>
#include <array>
#include <bit>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/budget.hpp"
#include "seshat/base/bytes.hpp"
#include "seshat/kv/arguments.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/string_calls.hpp"

namespace seshat {

// A HyperLogLog in Redis' string format, with sparse or dense encoding.
class HyperLogLog {
 public:
  static constexpr std::size_t kRegisterCount = 16'384;
  using Registers = std::array<std::uint8_t, kRegisterCount>;
  // Returns whether `bytes` has the header of a HyperLogLog and a plausible length.
  // The register data after the header is not validated.
  [[nodiscard]] static bool has_valid_header(std::string_view bytes) {
    if (bytes.size() < kHeaderBytes || !bytes.starts_with("HYLL")) return false;
    const char encoding = bytes[kEncodingOffset];
    return encoding == 1 || (encoding == 0 && bytes.size() == kDenseEncodingBytes);
  }

  // Creates an empty HyperLogLog.
  HyperLogLog() : bytes_("HYLL\x01") {
    bytes_.resize(kHeaderBytes, '\0');
    append_run(0, kRegisterCount, bytes_);
  }
  // Copies an encoded HyperLogLog. has_valid_header(bytes) must be true.
  explicit HyperLogLog(std::string_view bytes) : bytes_(bytes) {}

  [[nodiscard]] const std::string& bytes() const { return bytes_; }
  [[nodiscard]] bool is_sparse() const { return bytes_[kEncodingOffset] != 0; }

  enum class UpdateResult : std::uint8_t { kUnchanged, kChanged, kDamaged };
  [[nodiscard]] UpdateResult add(std::string_view element) { return add_all({&element, 1}); }
  // Adds all `elements`. The resulting bytes are the same as after one add() for each element.
  [[nodiscard]] UpdateResult add_all(std::span<const std::string_view> elements);
  // Raises each register to at least its value in `registers`. If `convert_to_dense` is set,
  // converts to the dense encoding first. Returns false if this HyperLogLog is damaged.
  [[nodiscard]] bool merge_registers(const Registers& registers, bool convert_to_dense) {
    if (convert_to_dense && !make_dense()) return false;
    SparseRunCursor search_start;
    for (std::size_t i = 0; i < kRegisterCount; ++i) {
      if (registers[i] != 0 &&
          raise_register(i, registers[i], search_start) == UpdateResult::kDamaged)
        return false;
    }
    invalidate_cached_count();
    return true;
  }
  // Converts to the dense encoding. Returns false if this HyperLogLog is damaged.
  [[nodiscard]] bool make_dense();
  void invalidate_cached_count() {
    bytes_[kCachedCountOffset + 7] = static_cast<char>(bytes_[kCachedCountOffset + 7] | '\x80');
  }

 private:
  friend class HyperLogLogView;
  static constexpr std::size_t kEncodingOffset = 4;
  static constexpr std::size_t kCachedCountOffset = 8;
  static constexpr std::size_t kHeaderBytes = 16;
  static constexpr int kBitsPerRegister = 6;
  static constexpr std::size_t kDenseEncodingBytes =
      kHeaderBytes + kRegisterCount * kBitsPerRegister / 8;
  static constexpr std::size_t kMaxSparseBytes = 3000;
  static constexpr std::uint8_t kMaxSparseRegisterValue = 32;
  // Maximum length of a run of nonzero registers in the sparse encoding.
  static constexpr std::size_t kMaxNonzeroRunLength = 4;

  // A run in the sparse encoding: consecutive registers that have the same value.
  struct SparseRun {
    std::uint8_t value = 0;
    std::size_t length = 0;  // number of registers
    std::size_t encoded_size_bytes = 1;
  };
  // Decodes the sparse run at byte offset `offset`. Returns nullopt if a two-byte run is truncated.
  [[nodiscard]] static std::optional<SparseRun> decode_run_at(std::string_view bytes,
                                                              std::size_t offset) {
    const unsigned first_byte = static_cast<unsigned char>(bytes[offset]);
    if (first_byte >= 0x80)
      return SparseRun{static_cast<std::uint8_t>((first_byte >> 2 & 31U) + 1),
                       (first_byte & 3U) + 1};
    if (first_byte < 0x40) return SparseRun{0, first_byte + 1};
    if (offset + 1 == bytes.size()) return std::nullopt;
    return SparseRun{
        0, (first_byte & 63U) * 256 + static_cast<unsigned char>(bytes[offset + 1]) + 1, 2};
  }
  static void append_run(std::uint8_t value, std::size_t length, std::string& out);

  // A position in the run-length (sparse) encoding, at which the search for a register begins.
  // Callers that update registers in ascending order reuse one cursor to avoid rescanning.
  struct SparseRunCursor {
    std::size_t previous_offset = 0;    // byte offset of the previous run; 0: there is none
    std::size_t offset = kHeaderBytes;  // byte offset of the current run
    std::size_t first_register = 0;     // index of the first register in the current run
  };
  // Sets register `index` to `value` if `value` is larger than the register's current value.
  UpdateResult raise_register(std::size_t index, std::uint8_t value,
                              SparseRunCursor& search_start) {
    return is_sparse() ? raise_sparse_register(index, value, search_start)
                       : raise_dense_register(index, value);
  }
  UpdateResult raise_sparse_register(std::size_t index, std::uint8_t value,
                                     SparseRunCursor& search_start);
  UpdateResult raise_dense_register(std::size_t index, std::uint8_t value);
  // Merges adjacent runs of equal value in the sparse encoding.
  void merge_adjacent_runs(std::size_t offset);

  std::string bytes_;
};

// A read-only view of an encoded HyperLogLog. It does not copy the bytes.
class HyperLogLogView {
 public:
  using Registers = HyperLogLog::Registers;
  // Wraps `bytes`, for which HyperLogLog::has_valid_header() must be true.
  explicit HyperLogLogView(std::string_view bytes) : bytes_(bytes) {}

  [[nodiscard]] bool is_sparse() const { return bytes_[HyperLogLog::kEncodingOffset] != 0; }
  // Returns the cardinality that is cached in the header, or nullopt if it is out of date.
  [[nodiscard]] std::optional<std::uint64_t> cached_count() const {
    const std::uint64_t count =
        read_little_endian(bytes_.substr(HyperLogLog::kCachedCountOffset, 8));
    return count >> 63 == 0 ? std::optional(count) : std::nullopt;
  }
  // Merges this HyperLogLog into `max_registers` by taking the maximum of each register.
  // Returns false if this HyperLogLog is damaged.
  [[nodiscard]] bool merge_into(Registers& max_registers) const;
  // Calls visit(value, length) for each run of equal registers in the sparse encoding.
  // Returns false if the encoding is damaged.
  template <class Visit>
  [[nodiscard]] bool for_each_sparse_run(Visit visit) const {
    std::size_t visited_register_count = 0;
    for (std::size_t offset = HyperLogLog::kHeaderBytes; offset < bytes_.size();) {
      const auto run = HyperLogLog::decode_run_at(bytes_, offset);
      if (!run || run->length > HyperLogLog::kRegisterCount - visited_register_count) return false;
      visit(run->value, run->length);
      visited_register_count += run->length;
      offset += run->encoded_size_bytes;
    }
    return visited_register_count == HyperLogLog::kRegisterCount;
  }

 private:
  std::string_view bytes_;
};

namespace hyperloglog_detail {

// Hashes `bytes` with Austin Appleby's MurmurHash64A.
inline std::uint64_t murmur_hash64a(std::string_view bytes) {
  constexpr std::uint64_t kSeed = 0xadc83b19;
  constexpr std::uint64_t kMultiplier = 0xc6a4a7935bd1e995;
  constexpr int kShift = 47;
  std::uint64_t hash = kSeed ^ bytes.size() * kMultiplier;
  std::size_t offset = 0;
  for (; offset + 8 <= bytes.size(); offset += 8) {
    std::uint64_t block = load_little_endian<std::uint64_t>(bytes.data() + offset) * kMultiplier;
    block ^= block >> kShift;
    hash = (hash ^ block * kMultiplier) * kMultiplier;
  }
  if (offset < bytes.size()) hash = (hash ^ read_little_endian(bytes.substr(offset))) * kMultiplier;
  hash = (hash ^ hash >> kShift) * kMultiplier;
  return hash ^ hash >> kShift;
}

// The effect of adding one element: one register is raised to at least `value`.
struct RegisterUpdate {
  std::size_t index;
  std::uint8_t value;
};

inline RegisterUpdate register_update_for(std::string_view element) {
  constexpr int kRegisterIndexBits = 14;
  const std::uint64_t hash = murmur_hash64a(element);
  const std::uint64_t remaining_bits =
      hash >> kRegisterIndexBits | std::uint64_t{1} << (64 - kRegisterIndexBits);
  return {static_cast<std::size_t>(hash % HyperLogLog::kRegisterCount),
          static_cast<std::uint8_t>(std::countr_zero(remaining_bits) + 1)};
}

inline std::uint8_t read_dense_register(std::string_view packed_registers, std::size_t index) {
  const std::size_t bit_offset = index * 6;
  const std::size_t byte_offset = bit_offset / 8;
  unsigned two_bytes = static_cast<unsigned char>(packed_registers[byte_offset]);
  if (byte_offset + 1 < packed_registers.size())
    two_bytes |= static_cast<unsigned char>(packed_registers[byte_offset + 1]) * 256U;
  return static_cast<std::uint8_t>(two_bytes >> bit_offset % 8 & 63U);
}

// sigma_correction() and tau_correction() compute the correction terms of Ertl's estimator
// (arXiv:1702.01284). Each sums a series until the result no longer changes.
inline double sigma_correction(double x) {
  if (x == 1) return std::numeric_limits<double>::infinity();
  double sum = x;
  double previous_sum = 0;
  double power_of_two = 1;
  do {
    x *= x;
    previous_sum = sum;
    sum += x * power_of_two;
    power_of_two += power_of_two;
  } while (sum != previous_sum);
  return sum;
}

// Computes the correction term of Ertl's estimator for registers that have the maximum value.
inline double tau_correction(double x) {
  if (x == 0 || x == 1) return 0;
  double sum = 1 - x;
  double previous_sum = 0;
  double power_of_two = 1;
  do {
    x = std::sqrt(x);
    previous_sum = sum;
    power_of_two /= 2;
    sum -= (1 - x) * (1 - x) * power_of_two;
  } while (sum != previous_sum);
  return sum / 3;
}

}  // namespace hyperloglog_detail

[[nodiscard]] inline std::uint64_t estimate_cardinality(const HyperLogLog::Registers& registers) {
  constexpr int kMaxRegisterValue = 51;               // a run of 50 zero bits in the hash, plus 1
  constexpr double kAlpha = 0.721347520444481703680;  // the estimator's constant: 1 / (2 ln 2)
  constexpr auto kRegisterCount = static_cast<double>(HyperLogLog::kRegisterCount);
  std::array<int, 64> histogram{};
  for (const std::uint8_t value : registers) ++histogram[value & 63U];
  double denominator =
      kRegisterCount * hyperloglog_detail::tau_correction(
                           (kRegisterCount - histogram[kMaxRegisterValue]) / kRegisterCount);
  for (int value = kMaxRegisterValue - 1; value >= 1; --value) {
    denominator = (denominator + histogram[static_cast<std::size_t>(value)]) / 2;
  }
  denominator +=
      kRegisterCount * hyperloglog_detail::sigma_correction(histogram[0] / kRegisterCount);
  const double estimate = std::round(kAlpha * kRegisterCount * kRegisterCount / denominator);
  // Report an estimate of 2^63 or more as 0. Only damaged registers produce such an estimate.
  constexpr double kTwoToThe63 = 9223372036854775808.0;
  return estimate < kTwoToThe63 ? static_cast<std::uint64_t>(estimate) : 0;
}

// ---- Reading

inline bool HyperLogLogView::merge_into(Registers& max_registers) const {
  std::size_t register_index = 0;
  if (is_sparse()) {
    return for_each_sparse_run([&](std::uint8_t value, std::size_t length) {
      const std::size_t end = register_index + length;
      for (; value != 0 && register_index < end; ++register_index)
        max_registers[register_index] = std::max(max_registers[register_index], value);
      register_index = end;
    });
  }
  // The dense encoding packs four 6-bit registers into three bytes.
  for (std::size_t offset = HyperLogLog::kHeaderBytes; offset + 2 < bytes_.size(); offset += 3) {
    std::uint64_t bits = read_little_endian({bytes_.data() + offset, 3});
    for (const std::size_t end = register_index + 4; register_index < end;
         ++register_index, bits >>= 6) {
      max_registers[register_index] =
          std::max(max_registers[register_index], static_cast<std::uint8_t>(bits & 63U));
    }
  }
  return true;
}

// ---- Changing

inline void HyperLogLog::append_run(std::uint8_t value, std::size_t length, std::string& out) {
  constexpr std::size_t kMaxOneByteZeroRun = 64;
  if (length == 0) return;
  const std::size_t length_minus_one = length - 1;
  if (value > 0) {
    out += static_cast<char>(0x80U | (value - 1U) << 2 | length_minus_one);
  } else if (length <= kMaxOneByteZeroRun) {
    out += static_cast<char>(length_minus_one);
  } else {
    append_big_endian(out, 0x4000U | length_minus_one, 2);
  }
}

// Adds `elements` to the HyperLogLog. Finding a register in the sparse encoding is slow. So if
// there are many elements, this function first decodes all registers into an array. It uses the
// array to skip the elements that would change nothing.
inline HyperLogLog::UpdateResult HyperLogLog::add_all(std::span<const std::string_view> elements) {
  // With at least this many elements, it is faster to decode all registers into an array first.
  constexpr std::size_t kMinElementsToDecodeRegisters = 100;
  const bool uses_decoded_registers = elements.size() >= kMinElementsToDecodeRegisters;
  const auto decoded_registers = uses_decoded_registers ? std::make_unique<Registers>() : nullptr;
  if (uses_decoded_registers && !HyperLogLogView(bytes_).merge_into(*decoded_registers))
    return UpdateResult::kDamaged;
  UpdateResult overall_result = UpdateResult::kUnchanged;
  for (const std::string_view element : elements) {
    const auto [index, value] = hyperloglog_detail::register_update_for(element);
    if (uses_decoded_registers && (*decoded_registers)[index] >= value) continue;
    if (uses_decoded_registers) (*decoded_registers)[index] = value;
    SparseRunCursor search_start;
    const UpdateResult result = raise_register(index, value, search_start);
    if (result == UpdateResult::kDamaged) return result;
    if (result == UpdateResult::kChanged) overall_result = result;
  }
  if (overall_result == UpdateResult::kChanged) invalidate_cached_count();
  return overall_result;
}

inline bool HyperLogLog::make_dense() {
  if (!is_sparse()) return true;
  Registers registers{};
  if (!HyperLogLogView(bytes_).merge_into(registers)) return false;
  bytes_.resize(kHeaderBytes);
  bytes_.resize(kDenseEncodingBytes, '\0');
  bytes_[kEncodingOffset] = 0;
  for (std::size_t i = 0; i < kRegisterCount; ++i) {
    if (registers[i] != 0) (void)raise_dense_register(i, registers[i]);
  }
  return true;
}

inline HyperLogLog::UpdateResult HyperLogLog::raise_dense_register(std::size_t index,
                                                                   std::uint8_t value) {
  const std::string_view packed_registers = std::string_view(bytes_).substr(kHeaderBytes);
  if (hyperloglog_detail::read_dense_register(packed_registers, index) >= value)
    return UpdateResult::kUnchanged;
  const std::size_t bit_offset = index * kBitsPerRegister;
  const std::size_t byte_offset = kHeaderBytes + bit_offset / 8;
  const unsigned mask = 63U << bit_offset % 8;
  const unsigned shifted_value = unsigned{value} << bit_offset % 8;
  const auto write_bits = [&](char& byte, unsigned shift) {
    const unsigned other_bits = static_cast<unsigned char>(byte) & ~(mask >> shift);
    byte = static_cast<char>(other_bits | (shifted_value >> shift & 255U));
  };
  write_bits(bytes_[byte_offset], 0);
  if (mask > 255) write_bits(bytes_[byte_offset + 1], 8);
  return UpdateResult::kChanged;
}

// Raises register `index` to `value` in the sparse encoding. This splits the register's run into up
// to three runs. Converts to the dense encoding if the result does not fit.
inline HyperLogLog::UpdateResult HyperLogLog::raise_sparse_register(std::size_t index,
                                                                    std::uint8_t value,
                                                                    SparseRunCursor& search_start) {
  SparseRunCursor cursor = search_start;  // advances to the run that contains register `index`
  std::optional<SparseRun> run;
  for (;;) {
    run = cursor.offset < bytes_.size() ? decode_run_at(bytes_, cursor.offset) : std::nullopt;
    if (!run) return UpdateResult::kDamaged;
    if (index < cursor.first_register + run->length) break;
    search_start = cursor;
    cursor = {cursor.offset, cursor.offset + run->encoded_size_bytes,
              cursor.first_register + run->length};
  }
  if (run->value >= value) return UpdateResult::kUnchanged;
  std::string replacement_runs;
  append_run(run->value, index - cursor.first_register, replacement_runs);
  if (value <= kMaxSparseRegisterValue) append_run(value, 1, replacement_runs);
  append_run(run->value, cursor.first_register + run->length - 1 - index, replacement_runs);
  const bool exceeds_sparse_limit =
      replacement_runs.size() > run->encoded_size_bytes &&
      bytes_.size() + replacement_runs.size() - run->encoded_size_bytes > kMaxSparseBytes;
  if (value > kMaxSparseRegisterValue || exceeds_sparse_limit) {
    return make_dense() ? raise_dense_register(index, value) : UpdateResult::kDamaged;
  }
  bytes_.replace(cursor.offset, run->encoded_size_bytes, replacement_runs);
  merge_adjacent_runs(cursor.previous_offset != 0 ? cursor.previous_offset : kHeaderBytes);
  // Reset `search_start` if its run may have been merged with another run.
  if (cursor.offset == search_start.offset) search_start = SparseRunCursor{};
  return UpdateResult::kChanged;
}

// Merges adjacent sparse runs of equal value, starting at byte `offset`. As in Redis, at most five
// runs are checked, so that Seshat and Redis produce identical bytes.
inline void HyperLogLog::merge_adjacent_runs(std::size_t offset) {
  constexpr int kMaxRunsToCheck = 5;
  for (int i = 0; i < kMaxRunsToCheck && offset < bytes_.size(); ++i) {
    const auto run = decode_run_at(bytes_, offset);
    if (!run) return;
    const std::size_t next_offset = offset + run->encoded_size_bytes;
    const auto next_run =
        next_offset < bytes_.size() ? decode_run_at(bytes_, next_offset) : std::nullopt;
    const bool can_merge = run->value != 0 && next_run && next_run->value == run->value &&
                           run->length + next_run->length <= kMaxNonzeroRunLength;
    if (!can_merge) {
      offset = next_offset;
      continue;
    }
    std::string merged_run;
    append_run(run->value, run->length + next_run->length, merged_run);
    bytes_.replace(offset, 2, merged_run);
  }
}

}  // namespace seshat

namespace seshat::hyperloglog_commands {

inline constexpr std::string_view kCorruptHllError = "INVALIDOBJ Corrupted HLL object detected";

// Writes a WRONGTYPE error and returns true if `value` is not a HyperLogLog.
inline bool reply_error_if_not_hll(const StoredValue& value, resp::Writer& reply) {
  if (arguments::reply_error_if_not_string(&value, reply)) return true;
  if (HyperLogLog::has_valid_header(value.data)) return false;
  reply.error("WRONGTYPE Key is not a valid HyperLogLog string value.");
  return true;
}

inline void store_hll(const WriteCall& call, std::string_view key, const HyperLogLog& hll,
                      std::optional<std::uint64_t> expires_at_ms) {
  call.keyspace->put(key, hll.bytes(), expires_at_ms);
}

// Replies to PFDEBUG DECODE with the sparse runs as text, such as "Z:10000 v:3,1 z:20". If the
// value is damaged, the text ends before the damage.
inline void reply_sparse_runs(resp::Writer& reply, HyperLogLogView hll) {
  constexpr std::size_t kMaxOneByteZeroRun = 64;
  std::string text;
  (void)hll.for_each_sparse_run([&](std::uint8_t value, std::size_t length) {
    if (!text.empty()) text += ' ';
    const std::string length_text = std::to_string(length);
    text += value > 0                      ? "v:" + std::to_string(value) + "," + length_text
            : length <= kMaxOneByteZeroRun ? "z:" + length_text
                                           : "Z:" + length_text;
  });
  reply.bulk(text);
}

// Implements PFCOUNT. The registers of several keys are merged first, so no element counts twice.
inline Lookup pfcount(const ReadCall& call, resp::Writer& reply) {
  const std::vector<std::string_view> keys = arguments::distinct_keys(call.args.subspan(1));
  const std::size_t reply_start_offset = reply.size();
  const auto registers = std::make_unique<HyperLogLog::Registers>();
  std::optional<std::uint64_t> cached_count;
  const Lookup lookup = visit_string_values(call, keys, [&](const StoredValue* value) {
    if (value == nullptr) return true;
    if (reply_error_if_not_hll(*value, reply)) return false;
    const HyperLogLogView hll(value->data);
    if (call.args.size() == 2) cached_count = hll.cached_count();
    const bool is_intact = cached_count || hll.merge_into(*registers);
    if (!is_intact) reply.error(kCorruptHllError);
    return is_intact;
  });
  if (lookup != Lookup::kFound) {
    reply.cut_back(reply_start_offset);
  } else if (reply.size() == reply_start_offset) {
    reply.integer(
        static_cast<std::int64_t>(cached_count ? *cached_count : estimate_cardinality(*registers)));
  }
  return lookup;
}

inline void pfadd(WriteCall& call) {
  if (call.is_validation_only()) return;
  const StoredValue* value = call.keyspace->get_string(call.args[1]);
  if (value != nullptr && reply_error_if_not_hll(*value, call.reply)) return;
  HyperLogLog hll = value != nullptr ? HyperLogLog(value->data) : HyperLogLog();
  const auto expires_at_ms = value != nullptr ? value->expires_at_ms : std::nullopt;
  bool is_changed = value == nullptr;
  if (is_changed) hll.invalidate_cached_count();
  const HyperLogLog::UpdateResult result = hll.add_all(call.args.subspan(2));
  if (result == HyperLogLog::UpdateResult::kDamaged) return call.reply.error(kCorruptHllError);
  is_changed = is_changed || result == HyperLogLog::UpdateResult::kChanged;
  if (!arguments::check_value_size_or_reply(call, hll.bytes().size())) return;
  if (is_changed) store_hll(call, call.args[1], hll, expires_at_ms);
  call.reply.integer(is_changed ? 1 : 0);
}

// Implements PFMERGE. The destination is also a source. The result is dense if any source is dense.
inline void pfmerge(WriteCall& call) {
  if (call.is_validation_only()) return;
  const auto registers = std::make_unique<HyperLogLog::Registers>();
  bool has_dense_source = false;
  HyperLogLog merged;
  std::optional<std::uint64_t> expires_at_ms;
  for (const std::string_view key : arguments::distinct_keys(call.args.subspan(1))) {
    const StoredValue* value = call.keyspace->get_string(key);
    if (value == nullptr) continue;
    if (reply_error_if_not_hll(*value, call.reply)) return;
    if (!call.keyspace->rows().try_charge_work(kWorkPerLookup + value->data.size())) return;
    const HyperLogLogView hll(value->data);
    has_dense_source = has_dense_source || !hll.is_sparse();
    if (!hll.merge_into(*registers)) return call.reply.error(kCorruptHllError);
    if (key != call.args[1]) continue;
    merged = HyperLogLog(value->data);
    expires_at_ms = value->expires_at_ms;
  }
  if (!merged.merge_registers(*registers, has_dense_source))
    return call.reply.error(kCorruptHllError);
  if (!arguments::check_value_size_or_reply(call, merged.bytes().size())) return;
  store_hll(call, call.args[1], merged, expires_at_ms);
  call.reply.simple_string("OK");
}

// Implements `PFDEBUG GETREG | DECODE | ENCODING | TODENSE key`.
// As in Redis, GETREG makes the value dense.
inline void pfdebug(WriteCall& call) {
  if (call.is_validation_only()) return;
  const std::string_view subcommand = call.args[1];
  const StoredValue* value = call.keyspace->get_string(call.args[2]);
  if (value == nullptr) return call.reply.error("ERR The specified key does not exist");
  if (reply_error_if_not_hll(*value, call.reply)) return;
  const bool is_sparse = HyperLogLogView(value->data).is_sparse();
  const bool is_getreg = equals_ignoring_case(subcommand, "getreg");
  if (equals_ignoring_case(subcommand, "encoding")) {
    return call.reply.simple_string(is_sparse ? "sparse" : "dense");
  }
  if (equals_ignoring_case(subcommand, "decode")) {
    if (!is_sparse) return call.reply.error("ERR HLL encoding is not sparse");
    return reply_sparse_runs(call.reply, HyperLogLogView(value->data));
  }
  if (!is_getreg && !equals_ignoring_case(subcommand, "todense")) {
    return call.reply.error("ERR Unknown PFDEBUG subcommand '" + std::string(subcommand) + "'");
  }
  HyperLogLog hll(value->data);
  const auto expires_at_ms = value->expires_at_ms;
  if (!hll.make_dense()) return call.reply.error(kCorruptHllError);
  if (!arguments::check_value_size_or_reply(call, hll.bytes().size())) return;
  if (is_sparse) store_hll(call, call.args[2], hll, expires_at_ms);
  if (!is_getreg) return call.reply.integer(is_sparse ? 1 : 0);
  HyperLogLog::Registers registers{};
  (void)HyperLogLogView(hll.bytes()).merge_into(registers);
  call.reply.array(registers.size());
  for (const std::uint8_t register_value : registers) call.reply.integer(register_value);
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kCommands = with_default_docs_group("hyperloglog", std::to_array<Command>({
    {.name = "pfadd", .write = &pfadd, .feed = kFeedCommand, .arity = -2,
     .flags = kWrite | kDenyOom | kFast,
     .keys = {1, 1, 1, "RW insert"}, .since = "2.8.9", .complexity = "O(1) for each element",
     .summary = "Adds elements to a HyperLogLog, which estimates how many different ones there are",
     .syntax = "key [element ...]"},
    {.name = "pfcount", .read = &pfcount, .arity = -2, .flags = kReadOnly,
     .keys = {1, -1, 1, "RW access"}, .since = "2.8.9",
     .complexity = "O(N) where N is the number of keys",
     .summary = "Estimates how many different elements were added to HyperLogLogs",
     .syntax = "key ..."},
    {.name = "pfdebug", .write = &pfdebug, .feed = kFeedResult, .arity = 3,
     .flags = kWrite | kDenyOom | kAdmin,
     .keys = {2, 2, 1, "RW access"}, .since = "2.8.9", .complexity = "O(1)",
     .summary = "Shows the registers of a HyperLogLog (GETREG, DECODE) or its encoding (ENCODING), "
         "or makes it dense (TODENSE)", .syntax = "subcommand key"},
    {.name = "pfmerge", .write = &pfmerge, .feed = kFeedResult, .arity = -2,
     .flags = kWrite | kDenyOom, .keys = {1, -1, 1, "RW access insert"}, .since = "2.8.9",
     .complexity = "O(N) where N is the number of keys",
     .summary = "Adds to a HyperLogLog everything that was added to others",
     .syntax = "destkey=key [sourcekey=key ...]"},
}));
// clang-format on

}  // namespace seshat::hyperloglog_commands

#endif  // SESHAT_ADD_ONS_TYPES_HYPERLOGLOG_HPP
