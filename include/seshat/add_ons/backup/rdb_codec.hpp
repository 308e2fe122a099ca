// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/rdb_codec.hpp - the numbers, strings and plain values of RDB files and DUMP.
//
//   a length   00xxxxxx                    6 bits
//              01xxxxxx X                  14 bits, big-endian (x is a bit, X is a byte)
//              10000000 XXXX               32 bits, big-endian
//              10000001 XXXXXXXX           64 bits, big-endian
//
//   a string   length bytes
//              11000000 X                  an 8-bit integer; the string is its decimal form
//              11000001 XX                 16 bits, little-endian
//              11000010 XXXX               32 bits, little-endian
//              11000011 length length bytes
//                                          LZF: compressed size, original size, compressed data
//
//   a value    1 list, 2 set               count; then a string for each element
//              4 hash                      count; then two strings for each field
//              5 sorted set                count; then a string and an 8-byte score for each member
//              245 library                 the code of a library of functions, as a string
//
// Seshat writes only these plain encodings, which every release since Redis 5 reads. For hashes
// whose fields expire, it writes the encoding of Redis 7.4 (backup/rdb_value.hpp). Redis itself
// packs the elements of small collections into one string:
//
//   intset      integer size (4 bytes: 2, 4 or 8); count (4 bytes); the integers
//   listpack    total size (4 bytes); count (2 bytes); the elements; 0xff
//   ziplist     total size (4 bytes); tail offset (4 bytes); count (2 bytes); the elements; 0xff
//   zipmap      count (1 byte); fields and values; 0xff
//
// The numbers in these headers are little-endian. Every length is checked before it is used.
//
// After the first error, every function of RdbInput returns 0 or nothing. So a caller can read
// several parts and check once. Loops over a count from the file must check is_valid() in each
// iteration.
//
// Memory:  a 64 kB buffer, plus the string being read. That string grows only as bytes arrive, so a
//          false length in the file can't cause a large allocation.
// Threads: none inside; one owner.
#ifndef SESHAT_ADD_ONS_BACKUP_RDB_CODEC_HPP
#define SESHAT_ADD_ONS_BACKUP_RDB_CODEC_HPP

#include <array>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/backup/record.hpp"
#include "seshat/base/crc.hpp"
#include "seshat/base/result.hpp"

namespace seshat::backup {

// The opcode of a function library, in an RDB file or in the payload of FUNCTION DUMP.
inline constexpr std::uint8_t kRdbFunctionLibraryOpcode = 245;

// ---- Packed strings -----------------------------------------------------------------------------

inline constexpr std::uint8_t kContainerEndMarker = 0xff;

inline void unpack_intset(ByteCursor& in, std::vector<std::string>& out) {
  const std::uint64_t bytes_per_integer = read_little_endian(in.read_bytes(4));
  if (bytes_per_integer != 2 && bytes_per_integer != 4 && bytes_per_integer != 8) in.mark_damaged();
  std::uint64_t count = read_little_endian(in.read_bytes(4));
  for (; count > 0 && !in.is_damaged(); --count)
    out.push_back(in.read_integer_as_text(bytes_per_integer));
}

// Returns the size (1 to 5 bytes) of the "backlen" field after a listpack element. That field
// stores the element's size, 7 bits per byte, so that a listpack can be read backwards.
inline int backlen_size_bytes(std::size_t element_size_bytes) {
  int backlen_bytes = 1;
  for (const std::size_t size_threshold : {127U, 16'382U, 2'097'150U, 268'435'454U}) {
    backlen_bytes += element_size_bytes > size_threshold ? 1 : 0;
  }
  return backlen_bytes;
}

// Reads the listpack element that starts with `encoding_byte`. Sets `encoded_size_bytes` to the
// size of the element, including that byte.
inline std::string read_listpack_element(ByteCursor& in, std::uint8_t encoding_byte,
                                         std::size_t& encoded_size_bytes) {
  const auto read_string_element = [&](std::size_t header_bytes, std::uint64_t length) {
    encoded_size_bytes = header_bytes + length;
    return std::string(in.read_bytes(length));
  };
  const auto read_integer_element = [&](std::size_t integer_bytes) {
    encoded_size_bytes = 1 + integer_bytes;
    return in.read_integer_as_text(integer_bytes);
  };
  encoded_size_bytes = 1;
  if (encoding_byte < 0x80) return std::to_string(encoding_byte);
  if (encoding_byte < 0xc0) return read_string_element(1, encoding_byte & 0x3fU);
  if (encoding_byte < 0xe0) {
    encoded_size_bytes = 2;
    const int unsigned_value = (encoding_byte & 0x1f) << 8 | in.read_byte();
    return std::to_string(unsigned_value < 0x1000 ? unsigned_value : unsigned_value - 0x2000);
  }
  if (encoding_byte < 0xf0) {
    const std::uint64_t high_bits = encoding_byte & 0xfU;
    return read_string_element(2, high_bits << 8 | in.read_byte());
  }
  if (encoding_byte == 0xf0) return read_string_element(5, read_little_endian(in.read_bytes(4)));
  if (encoding_byte == 0xf1) return read_integer_element(2);
  if (encoding_byte == 0xf2) return read_integer_element(3);
  if (encoding_byte == 0xf3) return read_integer_element(4);
  if (encoding_byte == 0xf4) return read_integer_element(8);
  in.mark_damaged();
  return {};
}

inline void unpack_listpack(ByteCursor& in, std::vector<std::string>& out) {
  (void)in.read_bytes(6);
  while (!in.is_damaged()) {
    const std::uint8_t encoding_byte = in.read_byte();
    if (encoding_byte == kContainerEndMarker) return;
    std::size_t encoded_size_bytes = 0;
    out.push_back(read_listpack_element(in, encoding_byte, encoded_size_bytes));
    (void)in.read_bytes(static_cast<std::uint64_t>(backlen_size_bytes(encoded_size_bytes)));
  }
}

// Reads a ziplist element: its encoding byte and its data. The caller has already skipped the size
// of the previous element.
inline std::string read_ziplist_element(ByteCursor& in) {
  const std::uint8_t encoding_byte = in.read_byte();
  const std::uint64_t low_bits = encoding_byte & 0x3fU;
  switch (encoding_byte >> 6) {
    case 0:
      return std::string(in.read_bytes(low_bits));
    case 1:
      return std::string(in.read_bytes(low_bits << 8 | in.read_byte()));
    case 2:
      return std::string(in.read_bytes(read_big_endian(in.read_bytes(4))));
    default:
      break;
  }
  // The first byte of each integer encoding, and the size of its integer in bytes.
  constexpr std::array<std::pair<std::uint8_t, std::size_t>, 5> kIntegerEncodings = {
      {{0xc0, 2}, {0xd0, 4}, {0xe0, 8}, {0xf0, 3}, {0xfe, 1}}};
  for (const auto& [code, size_bytes] : kIntegerEncodings) {
    if (encoding_byte == code) return in.read_integer_as_text(size_bytes);
  }
  if (encoding_byte < 0xf1 || encoding_byte > 0xfd) in.mark_damaged();
  return std::to_string((encoding_byte & 0xf) - 1);
}

inline void unpack_ziplist(ByteCursor& in, std::vector<std::string>& out) {
  (void)in.read_bytes(10);
  while (!in.is_damaged()) {
    const std::uint8_t previous_size_byte = in.read_byte();
    if (previous_size_byte == kContainerEndMarker) return;
    if (previous_size_byte == 0xfe) (void)in.read_bytes(4);
    out.push_back(read_ziplist_element(in));
  }
}

// Appends the fields and values of a zipmap to `out`, skipping the padding after each value.
inline void unpack_zipmap(ByteCursor& in, std::vector<std::string>& out) {
  (void)in.read_bytes(1);
  for (bool is_value = false; !in.is_damaged(); is_value = !is_value) {
    const std::uint8_t first_byte = in.read_byte();
    if (first_byte == kContainerEndMarker) return;
    const std::uint64_t length =
        first_byte == 0xfe ? read_little_endian(in.read_bytes(4)) : first_byte;
    const std::uint8_t padding_bytes = is_value ? in.read_byte() : std::uint8_t{0};
    out.emplace_back(in.read_bytes(length));
    (void)in.read_bytes(padding_bytes);
  }
}

// Builds a listpack, Redis' compact encoding of a sequence of strings and integers.
class ListpackBuilder {
 public:
  void add_string(std::string_view string) {
    const std::size_t element_offset = encoded_elements_.size();
    const std::size_t size = string.size();
    if (size < 64) {
      encoded_elements_ += static_cast<char>(0x80 | size);
    } else if (size < 4096) {
      encoded_elements_ += static_cast<char>(0xe0 | size >> 8);
      encoded_elements_ += static_cast<char>(size);
    } else {
      encoded_elements_ += '\xf0';
      append_little_endian(encoded_elements_, size, 4);
    }
    encoded_elements_ += string;
    finish_element(encoded_elements_.size() - element_offset);
  }

  void add_integer(std::int64_t number) {
    const std::size_t element_offset = encoded_elements_.size();
    if (number >= 0 && number < 128) {
      encoded_elements_ += static_cast<char>(number);
    } else {
      encoded_elements_ += '\xf4';
      append_little_endian(encoded_elements_, static_cast<std::uint64_t>(number), 8);
    }
    finish_element(encoded_elements_.size() - element_offset);
  }

  // Appends all elements of `other`.
  void append(const ListpackBuilder& other) {
    encoded_elements_ += other.encoded_elements_;
    element_count_ += other.element_count_;
  }

  [[nodiscard]] std::string serialize() const {
    constexpr std::size_t kHeaderBytes = 6;
    constexpr std::uint64_t kMaxCountInHeader = 65'535;  // a larger count is stored as this value
    std::string bytes;
    append_little_endian(bytes, kHeaderBytes + encoded_elements_.size() + 1, 4);
    append_little_endian(
        bytes, element_count_ < kMaxCountInHeader ? element_count_ : kMaxCountInHeader, 2);
    bytes += encoded_elements_;
    return bytes += '\xff';
  }

 private:
  // Ends a listpack element with its "backlen" field, which stores the element's size for reading
  // backwards. The field has 7 bits per byte, most significant first. All bytes but the first have
  // the highest bit set.
  void finish_element(std::size_t element_size_bytes) {
    const int backlen_bytes = backlen_size_bytes(element_size_bytes);
    for (int i = backlen_bytes - 1; i >= 0; --i) {
      const std::size_t seven_bit_group = element_size_bytes >> (7 * i) & 127;
      encoded_elements_ +=
          static_cast<char>(i == backlen_bytes - 1 ? seven_bit_group : seven_bit_group | 128);
    }
    ++element_count_;
  }

  std::string encoded_elements_;
  std::uint64_t element_count_ = 0;
};

// ---- Strings ------------------------------------------------------------------------------------

// Decompresses `compressed`, and appends the result to `out`. Returns false if `compressed` is
// damaged, or if the result does not have exactly `size` bytes.
//
// The input is a sequence of literals and back references:
//   000nnnnn      a literal of n + 1 bytes follows
//   nnnddddd ...  copy n + 2 bytes that begin d + 1 bytes before the end of `out`. If n is 7, the
//                 next byte is added to n. d has 13 bits; the last byte holds the low 8.
[[nodiscard]] inline bool decompress_lzf(std::string_view compressed, std::size_t size,
                                         std::string& out) {
  const std::size_t out_size_before = out.size();
  const auto take_byte = [&compressed] {
    const auto byte = static_cast<unsigned char>(compressed.front());
    compressed.remove_prefix(1);
    return std::size_t{byte};
  };
  while (!compressed.empty()) {
    const std::size_t control_byte = take_byte();
    const std::size_t output_bytes_left = size - (out.size() - out_size_before);
    std::size_t bytes_to_copy = control_byte >> 5;
    if (bytes_to_copy == 0) {
      bytes_to_copy = control_byte + 1;
      if (bytes_to_copy > compressed.size() || bytes_to_copy > output_bytes_left) return false;
      out += compressed.substr(0, bytes_to_copy);
      compressed.remove_prefix(bytes_to_copy);
      continue;
    }
    if (compressed.size() < (bytes_to_copy == 7 ? 2U : 1U)) return false;
    if (bytes_to_copy == 7) bytes_to_copy += take_byte();
    bytes_to_copy += 2;
    const std::size_t back_reference_distance = ((control_byte & 0x1f) << 8 | take_byte()) + 1;
    if (back_reference_distance > out.size() - out_size_before || bytes_to_copy > output_bytes_left)
      return false;
    // Copy byte by byte, because the source may overlap the bytes being appended.
    for (; bytes_to_copy > 0; --bytes_to_copy) out += out[out.size() - back_reference_distance];
  }
  return out.size() - out_size_before == size;
}

// A buffered reader for the numbers and strings of the RDB format. It remembers its first error.
class RdbInput {
 public:
  // Reads up to `size` bytes, and returns how many were read. A short read means end of file.
  using ReadCallback = std::function<Result<std::size_t>(char* buffer, std::size_t size)>;

  // Returns a callback that reads from `bytes`. The bytes must outlive the callback.
  [[nodiscard]] static ReadCallback make_memory_reader(std::string_view bytes) {
    return [bytes](char* buffer, std::size_t size) mutable {
      const std::size_t bytes_read = bytes.copy(buffer, size);
      bytes.remove_prefix(bytes_read);
      return Result<std::size_t>(bytes_read);
    };
  }

  // Default limit for the size of a string: twice Redis' default of 512 MB.
  static constexpr std::uint64_t kDefaultMaxStringBytes = std::uint64_t{1} << 30;

  // Creates a reader that gets its bytes from `read`. A string longer than `max_string_size_bytes`
  // is treated as corruption. The limit also applies after decompression.
  explicit RdbInput(ReadCallback read, std::uint64_t max_string_size_bytes = kDefaultMaxStringBytes)
      : read_callback_(std::move(read)), max_string_size_bytes_(max_string_size_bytes) {}

  [[nodiscard]] bool is_valid() const { return !first_error_; }
  // Returns the first error. Requires that is_valid() is false.
  [[nodiscard]] const Error& first_error() const { return *first_error_; }

  // Records `error`, unless an earlier error is already recorded.
  void fail(Error error) {
    if (!first_error_) first_error_ = std::move(error);
  }

  void report_corruption(std::string_view reason) {
    fail(Error{"the file is damaged near byte " +
               std::to_string(buffer_offset_in_input_ + consumed_bytes_) + ": " +
               std::string(reason) + "; use another copy of it, or make a new dump"});
  }

  // Estimated CPU cost of unpacking one element, in units of about a nanosecond (base/budget.hpp).
  static constexpr std::uint64_t kWorkUnitsPerElement = 60;
  // Limits the total CPU cost of reading. Even a small input can unpack to very many elements.
  void set_work_limit(std::uint64_t max_work_units) { max_work_units_ = max_work_units; }
  // Adds to the CPU cost of reading. Reading fails once the cost exceeds the work limit.
  void charge_work(std::uint64_t work_units) {
    used_work_units_ += work_units;
    if (used_work_units_ > max_work_units_) fail(Error{"it takes too long to read"});
  }
  [[nodiscard]] std::uint64_t used_work_units() const { return used_work_units_; }
  // Decodes `packed` (a listpack, ziplist, intset or zipmap) with `unpack`, and appends its
  // elements to `out`. Returns false if `packed` is damaged or the work limit is exceeded.
  [[nodiscard]] bool unpack_elements(void (*unpack)(ByteCursor&, std::vector<std::string>&),
                                     std::string_view packed, std::vector<std::string>& out) {
    if (!is_valid()) return false;
    ByteCursor in(packed, (max_work_units_ - used_work_units_) / kWorkUnitsPerElement);
    unpack(in, out);
    charge_work(kWorkUnitsPerElement * in.read_call_count());
    return !in.is_damaged() && in.is_at_end();
  }

  [[nodiscard]] std::uint8_t read_byte() {
    const std::string_view byte = read_chunk(1);
    return byte.empty() ? std::uint8_t{0} : static_cast<std::uint8_t>(byte.front());
  }

  [[nodiscard]] std::uint64_t read_little_endian(std::size_t size_bytes) {
    std::uint64_t number = 0;
    for (std::size_t i = 0; i < size_bytes; ++i) number |= std::uint64_t{read_byte()} << (8 * i);
    return number;
  }

  [[nodiscard]] std::uint64_t read_length() {
    const LengthPrefix prefix = read_length_prefix();
    if (prefix.has_special_encoding) report_corruption("a length is missing");
    return is_valid() ? prefix.length_or_encoding : 0;
  }

  void read_string(std::string& out) {
    out.clear();
    const LengthPrefix prefix = read_length_prefix();
    if (!prefix.has_special_encoding) return read_bytes(prefix.length_or_encoding, out);
    if (prefix.length_or_encoding == 3) return read_compressed_string(out);
    if (prefix.length_or_encoding > 3) return report_corruption("a string has an unknown encoding");
    const std::size_t size_bytes = std::size_t{1} << prefix.length_or_encoding;
    const std::size_t unused_bits = 64 - 8 * size_bytes;
    const std::uint64_t left_aligned_bits = read_little_endian(size_bytes) << unused_bits;
    // Shift right as a signed number, to sign-extend the integer to 64 bits.
    out = std::to_string(static_cast<std::int64_t>(left_aligned_bits) >> unused_bits);
  }

  // Appends the next `size_bytes` bytes to `out`. Unlike read_string(), this function does not
  // clear `out`.
  void read_bytes(std::uint64_t size_bytes, std::string& out) {
    if (size_bytes > max_string_size_bytes_) {
      return report_corruption("a string has an impossible length");
    }
    while (size_bytes > 0 && is_valid()) {
      const std::string_view chunk = read_chunk(size_bytes);
      out += chunk;
      size_bytes -= chunk.size();
    }
  }

  void skip_bytes(std::uint64_t size_bytes) {
    while (size_bytes > 0 && is_valid()) size_bytes -= read_chunk(size_bytes).size();
  }

  void skip_string() {
    const LengthPrefix prefix = read_length_prefix();
    if (!prefix.has_special_encoding) return skip_bytes(prefix.length_or_encoding);
    if (prefix.length_or_encoding > 3) return report_corruption("a string has an unknown encoding");
    if (prefix.length_or_encoding < 3)
      return skip_bytes(std::uint64_t{1} << prefix.length_or_encoding);
    const std::uint64_t compressed_size_bytes = read_length();
    (void)read_length();
    skip_bytes(compressed_size_bytes);
  }

  // Returns whether the input is at its end. May refill the buffer to find out.
  [[nodiscard]] bool reached_end() {
    if (is_valid() && consumed_bytes_ == buffer_.size()) refill_buffer();
    return consumed_bytes_ == buffer_.size();
  }

  // Returns the CRC-64 of everything that was read so far.
  [[nodiscard]] std::uint64_t checksum() {
    const std::string_view consumed = std::string_view(buffer_).substr(0, consumed_bytes_);
    checksum_ = crc64(consumed.substr(checksummed_bytes_), checksum_);
    checksummed_bytes_ = consumed_bytes_;
    return checksum_;
  }

 private:
  static constexpr std::size_t kBufferSizeBytes = 65'536;
  // The prefix of an RDB string: either its length, or the number of a special encoding.
  struct LengthPrefix {
    std::uint64_t length_or_encoding = 0;
    bool has_special_encoding = false;
  };

  [[nodiscard]] LengthPrefix read_length_prefix() {
    const std::uint8_t first_byte = read_byte();
    const std::uint64_t low_bits = first_byte & 0x3fU;
    if (first_byte < 0x40) return {low_bits, false};
    if (first_byte < 0x80) return {low_bits << 8 | read_byte(), false};
    if (first_byte == 0x80) return {read_big_endian(4), false};
    if (first_byte == 0x81) return {read_big_endian(8), false};
    if (first_byte < 0xc0) report_corruption("a length has an unknown encoding");
    return {low_bits, true};
  }

  [[nodiscard]] std::uint64_t read_big_endian(std::size_t size_bytes) {
    std::uint64_t number = 0;
    for (std::size_t i = 0; i < size_bytes; ++i) number = number << 8 | read_byte();
    return number;
  }

  void read_compressed_string(std::string& out) {
    const std::uint64_t compressed_size_bytes = read_length();
    const std::uint64_t uncompressed_size_bytes = read_length();
    if (uncompressed_size_bytes > max_string_size_bytes_) {
      return report_corruption("a string has an impossible length");
    }
    charge_work(2 * uncompressed_size_bytes);
    std::string compressed;
    read_bytes(compressed_size_bytes, compressed);
    if (is_valid() && !decompress_lzf(compressed, uncompressed_size_bytes, out)) {
      report_corruption("a string can't be decompressed");
    }
  }

  // Consumes and returns 1 to `max_bytes` bytes, or none after an error. The returned view is valid
  // until the next read from this input.
  [[nodiscard]] std::string_view read_chunk(std::uint64_t max_bytes) {
    constexpr std::uint64_t kWorkUnitsPerRead = 20;
    charge_work(kWorkUnitsPerRead);
    if (is_valid() && consumed_bytes_ == buffer_.size()) refill_buffer();
    if (is_valid() && buffer_.empty()) {
      fail(Error{"the file is incomplete: it ends after " +
                 std::to_string(buffer_offset_in_input_) +
                 " bytes; use another copy of it, or make a new dump"});
    }
    if (!is_valid()) return {};
    const std::string_view chunk = std::string_view(buffer_).substr(consumed_bytes_, max_bytes);
    consumed_bytes_ += chunk.size();
    return chunk;
  }

  // Replaces the contents of `buffer_` with the next bytes of the input.
  void refill_buffer() {
    (void)checksum();
    buffer_offset_in_input_ += buffer_.size();
    buffer_.resize(kBufferSizeBytes);
    Result<std::size_t> bytes_read = read_callback_(buffer_.data(), buffer_.size());
    buffer_.resize(bytes_read ? *bytes_read : 0);
    consumed_bytes_ = 0;
    checksummed_bytes_ = 0;
    if (!bytes_read) fail(bytes_read.error());
  }

  ReadCallback read_callback_;
  const std::uint64_t max_string_size_bytes_;
  std::optional<Error> first_error_;
  std::string buffer_;
  std::size_t consumed_bytes_ = 0;     // bytes of `buffer_` that were consumed
  std::size_t checksummed_bytes_ = 0;  // bytes of `buffer_` that `checksum_` covers
  std::uint64_t checksum_ = 0;
  std::uint64_t buffer_offset_in_input_ = 0;
  // The CPU cost of reading so far, in the units of base/budget.hpp.
  std::uint64_t used_work_units_ = 0;
  std::uint64_t max_work_units_ = ~std::uint64_t{0};
};

// ---- Writing ------------------------------------------------------------------------------------

inline void append_rdb_length(std::uint64_t length, std::string& out) {
  if (length < 0x40) {
    out += static_cast<char>(length);
  } else if (length < 0x4000) {
    out += static_cast<char>(0x40 | length >> 8);
    out += static_cast<char>(length);
  } else {
    const bool needs_64_bits = length > 0xffffffff;
    out += static_cast<char>(needs_64_bits ? 0x81 : 0x80);
    append_big_endian(out, length, needs_64_bits ? 8 : 4);
  }
}

inline void append_rdb_string(std::string_view string, std::string& out) {
  append_rdb_length(string.size(), out);
  out += string;
}

inline void append_rdb_function_library(std::string_view code, std::string& out) {
  out += static_cast<char>(kRdbFunctionLibraryOpcode);
  append_rdb_string(code, out);
}

// Returns the RDB type byte for values of `type`.
[[nodiscard]] inline char rdb_type_byte(RecordType type) {
  // Indexed by RecordType.
  constexpr std::array<char, 9> kRdbTypeBytes = {0, 0, 4, 1, 2, 5, 19, 0, 24};
  return kRdbTypeBytes.at(static_cast<std::size_t>(type));
}

// Appends the RDB header of a collection with `count` elements. For a hash with expiring fields,
// the header includes a base time of 1. RDB stores each expiry as (time - base + 1), so with this
// base the times can be written unchanged.
inline void append_rdb_collection_header(RecordType type, std::uint64_t count, std::string& out) {
  if (type == RecordType::kExpiringHash) append_little_endian(out, 1, 8);
  append_rdb_length(count, out);
}

inline void append_rdb_element(RecordType type, const Element& element, std::string& out) {
  if (type == RecordType::kExpiringHash) append_rdb_length(element.expires_at_ms, out);
  append_rdb_string(element.name, out);
  if (is_hash(type)) append_rdb_string(element.value, out);
  if (type == RecordType::kSortedSet) {
    append_little_endian(out, std::bit_cast<std::uint64_t>(element.score), 8);
  }
}

}  // namespace seshat::backup

#endif  // SESHAT_ADD_ONS_BACKUP_RDB_CODEC_HPP
