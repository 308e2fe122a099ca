// SPDX-License-Identifier: Apache-2.0
// seshat/base/bytes.hpp - numbers as bytes and as hexadecimal digits, and a buffer for input.
//
//   append_big_endian(out, 0x0102, 4)       00 00 01 02      the highest byte first
//   append_little_endian(out, 0x0102, 4)    02 01 00 00      the lowest byte first
//   append_varint(out, 0x0102)              82 02            7 bits in each byte; 80 means "more"
//   append_hex(out, 0x0102, 4)              "0102"
//
// Threads: any. Copy: this file alone; it needs only the standard library.
#ifndef SESHAT_BASE_BYTES_HPP
#define SESHAT_BASE_BYTES_HPP

#include <algorithm>
#include <array>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <cstdlib>
#include <cstring>
#include <memory>
#include <new>
#include <optional>
#include <string>
#include <string_view>
#include <tuple>

namespace seshat {

// Returns the 8 bytes of `number`, the lowest first. The function compiles to one or two
// instructions.
[[nodiscard]] constexpr std::array<char, 8> to_little_endian(std::uint64_t number) {
  if constexpr (std::endian::native == std::endian::big) number = __builtin_bswap64(number);
  return std::bit_cast<std::array<char, 8>>(number);
}
[[nodiscard]] constexpr std::array<char, 8> to_big_endian(std::uint64_t number) {
  return to_little_endian(__builtin_bswap64(number));
}

// Appends the lowest bytes of `number`, least significant first. `size_bytes` must be at most 8.
inline void append_little_endian(std::string& out, std::uint64_t number, std::size_t size_bytes) {
  out.append(to_little_endian(number).data(), size_bytes);
}
inline void append_big_endian(std::string& out, std::uint64_t number, std::size_t size_bytes) {
  out.append(to_big_endian(number).data() + 8 - size_bytes, size_bytes);
}

// Decodes a Number from the first sizeof(Number) bytes. This function is faster than
// read_little_endian().
template <class Number>
[[nodiscard]] Number load_little_endian(const char* bytes) {
  std::array<char, sizeof(Number)> copy;
  std::memcpy(copy.data(), bytes, copy.size());
  if constexpr (std::endian::native == std::endian::big) std::ranges::reverse(copy);
  return std::bit_cast<Number>(copy);
}

// Decodes `bytes` as an unsigned number. Only the 8 least significant bytes count.
[[nodiscard]] constexpr std::uint64_t read_little_endian(std::string_view bytes) {
  std::uint64_t number = 0;
  for (std::size_t i = bytes.size(); i-- > 0;) {
    number = number << 8 | static_cast<unsigned char>(bytes[i]);
  }
  return number;
}
[[nodiscard]] constexpr std::uint64_t read_big_endian(std::string_view bytes) {
  std::uint64_t number = 0;
  for (const char byte : bytes) number = number << 8 | static_cast<unsigned char>(byte);
  return number;
}

// A varint is a number as in Protocol Buffers: seven bits in each byte, the lowest first.
inline constexpr std::size_t kMaxVarintSizeBytes = 10;

// Returns the size of `number` as a varint. The formula equals (bits + 6) / 7, without the slow
// division.
[[nodiscard]] constexpr std::size_t varint_size_bytes(std::uint64_t number) {
  return (static_cast<std::size_t>(std::bit_width(number | 1)) * 9 + 64) / 64;
}

// Writes `number` as a varint at `position`, which must have room. Returns the position after it.
[[nodiscard]] inline char* write_varint(char* position, std::uint64_t number) {
  for (; number >= 0x80; number >>= 7) *position++ = static_cast<char>(number | 0x80);
  *position++ = static_cast<char>(number);
  return position;
}

inline void append_varint(std::string& out, std::uint64_t number) {
  for (; number >= 0x80; number >>= 7) out += static_cast<char>(number | 0x80);
  out += static_cast<char>(number);
}

// Decodes the varint at `position` into `number`, and returns the position after it. Returns
// nullptr if the varint does not end before `end`, or has more than 64 bits.
[[nodiscard]] inline const char* decode_varint(const char* position, const char* end,
                                               std::uint64_t& number) {
  constexpr unsigned kLastByteShiftBits = 7 * (kMaxVarintSizeBytes - 1);
  std::uint64_t decoded = 0;
  for (unsigned shift = 0; shift <= kLastByteShiftBits && position != end; shift += 7) {
    const auto byte = static_cast<unsigned char>(*position++);
    decoded |= std::uint64_t{byte & 0x7FU} << shift;
    if (byte >= 0x80) continue;
    number = decoded;
    return shift < kLastByteShiftBits || byte <= 1 ? position : nullptr;
  }
  return nullptr;
}

// Removes a varint from the front of `bytes` and returns it. If it is truncated or has more than 64
// bits, returns nullopt and leaves `bytes` unchanged.
[[nodiscard]] inline std::optional<std::uint64_t> take_varint(std::string_view& bytes) {
  std::uint64_t number = 0;
  const char* after = decode_varint(bytes.data(), bytes.data() + bytes.size(), number);
  if (after == nullptr) return std::nullopt;
  bytes.remove_prefix(static_cast<std::size_t>(after - bytes.data()));
  return number;
}

// Appends `number` in lower-case hexadecimal. `digit_count` is the width, at most 16. A longer
// number loses its leading digits.
inline void append_hex(std::string& out, std::uint64_t number, int digit_count) {
  while (digit_count > 0) out += "0123456789abcdef"[number >> (4 * --digit_count) & 15];
}
// Returns `number` as 16 hexadecimal digits.
[[nodiscard]] inline std::string to_padded_hex(std::uint64_t number) {
  std::string digits;
  append_hex(digits, number, 16);
  return digits;
}

// Appends `text` in double quotes. Special bytes are escaped as in C, for example as \n or \x1f.
inline void append_quoted_string(std::string& out, std::string_view text) {
  constexpr std::string_view kCharsToEscape = "\\\"\n\r\t\a\b";
  constexpr std::string_view kEscapeLetters = "\\\"nrtab";
  out += '"';
  for (const char c : text) {
    const auto byte_value = static_cast<unsigned char>(c);
    if (const std::size_t escape_index = kCharsToEscape.find(c);
        escape_index != std::string_view::npos) {
      out += {'\\', kEscapeLetters[escape_index]};
    } else if (byte_value >= 0x20 && byte_value < 0x7F) {
      out += c;
    } else {
      out += "\\x";
      append_hex(out, byte_value, 2);
    }
  }
  out += '"';
}

// A growing buffer for bytes from a socket, without needless copies.
//
// std::string fills new space with zeros, and copies its contents when it grows. For a request of
// 200 MB, this would block the event loop for a good part of a second. realloc() moves the memory
// pages of a large buffer instead, and leaves new space untouched.
class InputBuffer {
 public:
  [[nodiscard]] char* data() { return bytes_.get(); }
  [[nodiscard]] const char* data() const { return bytes_.get(); }
  [[nodiscard]] std::size_t size() const { return size_; }
  [[nodiscard]] bool empty() const { return size_ == 0; }

  // Resizes the buffer, leaving new bytes uninitialized. A size of 0 frees the memory.
  void resize(std::size_t size) {
    if (size == 0) {
      bytes_.reset();
    } else {
      void* resized = std::realloc(bytes_.get(), size);
      if (resized == nullptr) throw std::bad_alloc();
      std::ignore = bytes_.release();
      bytes_.reset(static_cast<char*>(resized));
    }
    size_ = size;
  }

  // Moves the bytes [begin, end) to the front.
  void move_to_front(std::size_t begin, std::size_t end) {
    if (begin != 0 && begin != end) std::memmove(data(), data() + begin, end - begin);
  }

 private:
  struct FreeDeleter {
    void operator()(char* bytes) const { std::free(bytes); }
  };

  std::unique_ptr<char, FreeDeleter> bytes_;
  std::size_t size_ = 0;
};

// Appends the size of `bytes` as a varint, and then the bytes.
inline void append_length_prefixed(std::string_view bytes, std::string& out) {
  append_varint(out, bytes.size());
  out += bytes;
}

}  // namespace seshat

#endif  // SESHAT_BASE_BYTES_HPP
