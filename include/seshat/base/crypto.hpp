// SPDX-License-Identifier: Apache-2.0
// seshat/base/crypto.hpp - SHA-1 and SHA-256 (FIPS 180-4), and constant-time comparison.
//
//   sha1_hex("return 1")  ──>  "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"        names a script
//   sha256_hex("secret")  ──>  "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b"
//
// Don't use SHA-1 for security, because attackers can construct collisions. Redis stores passwords
// as SHA-256.
//
// Threads: any. Copy: with base/bytes.hpp.
#ifndef SESHAT_BASE_CRYPTO_HPP
#define SESHAT_BASE_CRYPTO_HPP

#include <array>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

#include "seshat/base/bytes.hpp"

namespace seshat {

using Sha1Digest = std::array<std::uint32_t, 5>;
using Sha256Digest = std::array<std::uint32_t, 8>;

[[nodiscard]] Sha1Digest sha1(std::string_view bytes);
[[nodiscard]] Sha256Digest sha256(std::string_view bytes);

// Returns `hash` as lower-case hexadecimal digits.
template <std::size_t kWordCount>
[[nodiscard]] std::string digest_to_hex(const std::array<std::uint32_t, kWordCount>& hash) {
  std::string text;
  for (const std::uint32_t word : hash) append_hex(text, word, 8);
  return text;
}
[[nodiscard]] inline std::string sha1_hex(std::string_view bytes) {
  return digest_to_hex(sha1(bytes));
}
[[nodiscard]] inline std::string sha256_hex(std::string_view bytes) {
  return digest_to_hex(sha256(bytes));
}

// Returns whether `candidate` equals `secret`. The running time depends only on the length of
// `candidate`, so it reveals nothing about the secret.
[[nodiscard]] inline bool constant_time_equals(std::string_view candidate,
                                               std::string_view secret) {
  std::size_t difference = candidate.size() ^ secret.size();
  const std::string_view nonempty_secret = secret.empty() ? std::string_view("\0", 1) : secret;
  std::size_t secret_index = 0;
  for (const char byte : candidate) {
    difference |= static_cast<unsigned char>(byte) ^
                  static_cast<unsigned char>(nonempty_secret[secret_index]);
    secret_index = secret_index + 1 == nonempty_secret.size() ? 0 : secret_index + 1;
  }
  return difference == 0;
}

// =================================================================================================
// Bodies
// =================================================================================================

namespace crypto_detail {

inline constexpr std::size_t kBlockBytes = 64;

// Reads `block` into the first 16 words of a new SHA message schedule. The caller computes the
// remaining words.
template <std::size_t kRoundCount>
std::array<std::uint32_t, kRoundCount> initial_message_schedule(std::string_view block) {
  std::array<std::uint32_t, kRoundCount> words{};
  for (std::size_t i = 0; i < kBlockBytes; ++i) {
    words[i / 4] = words[i / 4] << 8 | static_cast<unsigned char>(block[i]);
  }
  return words;
}

inline void process_block(std::string_view block, Sha1Digest& state) {
  std::array<std::uint32_t, 80> words = initial_message_schedule<80>(block);
  for (std::size_t i = 16; i < words.size(); ++i) {
    words[i] = std::rotl(words[i - 3] ^ words[i - 8] ^ words[i - 14] ^ words[i - 16], 1);
  }
  auto [a, b, c, d, e] = state;
  for (std::size_t i = 0; i < words.size(); ++i) {
    std::uint32_t round_function = b ^ c ^ d;
    std::uint32_t round_constant = i < 40 ? 0x6ed9eba1 : 0xca62c1d6;
    if (i < 20) {
      round_function = (b & c) | (~b & d);
      round_constant = 0x5a827999;
    } else if (i >= 40 && i < 60) {
      round_function = (b & c) | (b & d) | (c & d);
      round_constant = 0x8f1bbcdc;
    }
    const std::uint32_t next_a = std::rotl(a, 5) + round_function + e + round_constant + words[i];
    e = d;
    d = c;
    c = std::rotl(b, 30);
    b = a;
    a = next_a;
  }
  state = {state[0] + a, state[1] + b, state[2] + c, state[3] + d, state[4] + e};
}

// The round constants of SHA-256 (FIPS 180-4 §4.2.2), derived from the cube roots of the first 64
// primes.
inline constexpr std::array<std::uint32_t, 64> kSha256RoundConstants = {
    0x428a2f98, 0x71374491, 0xb5c0fbcf, 0xe9b5dba5, 0x3956c25b, 0x59f111f1, 0x923f82a4, 0xab1c5ed5,
    0xd807aa98, 0x12835b01, 0x243185be, 0x550c7dc3, 0x72be5d74, 0x80deb1fe, 0x9bdc06a7, 0xc19bf174,
    0xe49b69c1, 0xefbe4786, 0x0fc19dc6, 0x240ca1cc, 0x2de92c6f, 0x4a7484aa, 0x5cb0a9dc, 0x76f988da,
    0x983e5152, 0xa831c66d, 0xb00327c8, 0xbf597fc7, 0xc6e00bf3, 0xd5a79147, 0x06ca6351, 0x14292967,
    0x27b70a85, 0x2e1b2138, 0x4d2c6dfc, 0x53380d13, 0x650a7354, 0x766a0abb, 0x81c2c92e, 0x92722c85,
    0xa2bfe8a1, 0xa81a664b, 0xc24b8b70, 0xc76c51a3, 0xd192e819, 0xd6990624, 0xf40e3585, 0x106aa070,
    0x19a4c116, 0x1e376c08, 0x2748774c, 0x34b0bcb5, 0x391c0cb3, 0x4ed8aa4a, 0x5b9cca4f, 0x682e6ff3,
    0x748f82ee, 0x78a5636f, 0x84c87814, 0x8cc70208, 0x90befffa, 0xa4506ceb, 0xbef9a3f7, 0xc67178f2};

inline void process_block(std::string_view block, Sha256Digest& state) {
  std::array<std::uint32_t, 64> words = initial_message_schedule<64>(block);
  for (std::size_t i = 16; i < words.size(); ++i) {
    const std::uint32_t a = words[i - 15];
    const std::uint32_t b = words[i - 2];
    words[i] = words[i - 16] + (std::rotr(a, 7) ^ std::rotr(a, 18) ^ a >> 3) + words[i - 7] +
               (std::rotr(b, 17) ^ std::rotr(b, 19) ^ b >> 10);
  }
  auto [a, b, c, d, e, f, g, h] = state;
  for (std::size_t i = 0; i < words.size(); ++i) {
    const std::uint32_t t1 = h + (std::rotr(e, 6) ^ std::rotr(e, 11) ^ std::rotr(e, 25)) +
                             ((e & f) ^ (~e & g)) + kSha256RoundConstants[i] + words[i];
    const std::uint32_t t2 =
        (std::rotr(a, 2) ^ std::rotr(a, 13) ^ std::rotr(a, 22)) + ((a & b) ^ (a & c) ^ (b & c));
    h = g;
    g = f;
    f = e;
    e = d + t1;
    d = c;
    c = b;
    b = a;
    a = t1 + t2;
  }
  const Sha256Digest working_variables = {a, b, c, d, e, f, g, h};
  for (std::size_t i = 0; i < state.size(); ++i) state[i] += working_variables[i];
}

// Hashes `bytes`, starting from `state`. The input is padded with a 1 bit, zeros, and its length in
// bits (FIPS 180-4 §5.1.1).
template <class State>
State pad_and_hash(std::string_view bytes, State state) {
  constexpr std::size_t kLengthFieldBytes = 8;
  std::string_view unhashed_bytes = bytes;
  for (; unhashed_bytes.size() >= kBlockBytes; unhashed_bytes.remove_prefix(kBlockBytes)) {
    process_block(unhashed_bytes.substr(0, kBlockBytes), state);
  }
  std::string padded_tail(unhashed_bytes);
  padded_tail += '\x80';
  while (padded_tail.size() % kBlockBytes != kBlockBytes - kLengthFieldBytes) padded_tail += '\0';
  append_big_endian(padded_tail, std::uint64_t{bytes.size()} * 8, kLengthFieldBytes);
  for (std::size_t i = 0; i < padded_tail.size(); i += kBlockBytes) {
    process_block(std::string_view(padded_tail).substr(i, kBlockBytes), state);
  }
  return state;
}

}  // namespace crypto_detail

inline Sha1Digest sha1(std::string_view bytes) {
  return crypto_detail::pad_and_hash<Sha1Digest>(
      bytes, {0x67452301, 0xefcdab89, 0x98badcfe, 0x10325476, 0xc3d2e1f0});
}

inline Sha256Digest sha256(std::string_view bytes) {
  return crypto_detail::pad_and_hash<Sha256Digest>(
      bytes, {0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a, 0x510e527f, 0x9b05688c, 0x1f83d9ab,
              0x5be0cd19});
}

}  // namespace seshat

#endif  // SESHAT_BASE_CRYPTO_HPP
