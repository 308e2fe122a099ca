// SPDX-License-Identifier: Apache-2.0
// seshat/base/hash.hpp - two 64-bit hashes: fnv1a(), which may be stored, and fast_hash().
//
// Both give the same result on every processor and with every compiler. They detect torn writes and
// flipped bits, but not deliberate changes.
//
// For long input, fast_hash() first sums the 64-bit words, weighted by position as in Fletcher's
// checksum. It then mixes the sums with folded_multiply(), as in Wang Yi's wyhash. Do not store a
// fast_hash() value, because the function may change between releases. fast_hash() also misses some
// errors in which two bits are flipped.
//
// Threads: any. Copy: with base/bytes.hpp.
#ifndef SESHAT_BASE_HASH_HPP
#define SESHAT_BASE_HASH_HPP

#include <cstddef>
#include <cstdint>
#include <string_view>

#include "seshat/base/bytes.hpp"

namespace seshat {

inline constexpr std::uint64_t kFnv1aOffsetBasis = 0xcbf29ce484222325;

// Returns the FNV-1a hash of `bytes`. To hash data in several pieces, pass the previous result as
// `hash`.
[[nodiscard]] constexpr std::uint64_t fnv1a(std::string_view bytes,
                                            std::uint64_t hash = kFnv1aOffsetBasis) {
  const auto mix_byte = [&hash](char c) {
    hash = (hash ^ static_cast<unsigned char>(c)) * 0x100000001b3;
  };
  // The loop is unrolled for speed, because every read and write hashes its key.
  for (; bytes.size() >= 4; bytes.remove_prefix(4)) {
    mix_byte(bytes[0]);
    mix_byte(bytes[1]);
    mix_byte(bytes[2]);
    mix_byte(bytes[3]);
  }
  for (const char c : bytes) mix_byte(c);
  return hash;
}

// Mixes two numbers: returns the XOR of the two halves of their 128-bit product.
[[nodiscard]] inline std::uint64_t folded_multiply(std::uint64_t left, std::uint64_t right) {
  __extension__ using Uint128 = unsigned __int128;
  const Uint128 product = Uint128{left} * right;
  return static_cast<std::uint64_t>(product) ^ static_cast<std::uint64_t>(product >> 64);
}

// Returns a fast hash of `bytes`. Do not store the result: it may change between releases. To hash
// data in several chunks, pass the previous result as `hash`.
[[nodiscard]] inline std::uint64_t fast_hash(std::string_view bytes, std::uint64_t hash = 0) {
  // Mixing constants: odd, and with as many 1 bits as 0 bits.
  constexpr std::uint64_t kMixingConstant1 = 0x2d358dccaa6c78a5;
  constexpr std::uint64_t kMixingConstant2 = 0x8bb84b93962eacc9;
  const auto word_at = [](const char* address) {
    return load_little_endian<std::uint64_t>(address);
  };
  const char* cursor = bytes.data();
  std::size_t bytes_left = bytes.size();
  // Mix in the size. Otherwise, inputs such as "aaaa" and "aaaaa" would have the same hash.
  hash = (hash ^ kMixingConstant2) + bytes.size() * kMixingConstant1;
  if (bytes_left > 16) {
    using WordPair = std::uint64_t __attribute__((vector_size(16)));  // a SIMD pair of words
    WordPair sum{};
    WordPair weighted_sum{};
    const auto add_word_pair = [&](const char* words) {
      sum += WordPair{word_at(words), word_at(words + 8)};
      weighted_sum += sum;
    };
    for (; bytes_left > 64; bytes_left -= 64, cursor += 64)
      add_word_pair(cursor), add_word_pair(cursor + 16), add_word_pair(cursor + 32),
          add_word_pair(cursor + 48);
    for (; bytes_left > 16; bytes_left -= 16, cursor += 16) add_word_pair(cursor);
    hash = folded_multiply(sum[0] ^ kMixingConstant1, sum[1] ^ hash);
    hash = folded_multiply(weighted_sum[0] ^ kMixingConstant1, weighted_sum[1] ^ hash);
  }
  std::uint64_t first_tail_word = 0;
  std::uint64_t last_tail_word = 0;
  if (bytes_left >= 8) {
    first_tail_word = word_at(cursor);
    last_tail_word = word_at(cursor + bytes_left - 8);
  } else if (bytes_left >= 4) {
    first_tail_word = load_little_endian<std::uint32_t>(cursor);
    last_tail_word = load_little_endian<std::uint32_t>(cursor + bytes_left - 4);
  } else {
    first_tail_word = read_big_endian({cursor, bytes_left});
  }
  return folded_multiply(first_tail_word ^ kMixingConstant1, last_tail_word ^ hash);
}

}  // namespace seshat

#endif  // SESHAT_BASE_HASH_HPP
