// SPDX-License-Identifier: Apache-2.0
// seshat/base/random.hpp - unpredictable random numbers, and a reproducible seeded generator.
//
// Threads: any. Copy: with base/bytes.hpp.
#ifndef SESHAT_BASE_RANDOM_HPP
#define SESHAT_BASE_RANDOM_HPP

#include <cstddef>
#include <cstdint>
#include <random>
#include <string>

#include "seshat/base/bytes.hpp"

namespace seshat {

// Returns a number from the system's random source. The number is not reproducible, and differs
// between nodes.
[[nodiscard]] inline std::uint64_t system_random() {
  std::random_device device;
  return std::uint64_t{device()} << 32 ^ device();
}

// Returns `digit_count` unpredictable hexadecimal digits.
[[nodiscard]] inline std::string random_hex(std::size_t digit_count) {
  std::random_device device;
  std::string text;
  while (text.size() < digit_count) append_hex(text, device(), 1);
  return text;
}

// Returns a random id in Redis' format: 40 hexadecimal digits.
[[nodiscard]] inline std::string random_id() { return random_hex(40); }

inline constexpr std::uint64_t kSplitmix64Step = 0x9e3779b97f4a7c15;

// Returns the next number of Sebastiano Vigna's generator splitmix64, and advances `state`.
// Initialize `state` with the seed. The generator gives the same sequence on every machine. Do not
// use this generator for secrets.
[[nodiscard]] constexpr std::uint64_t splitmix64(std::uint64_t& state) {
  state += kSplitmix64Step;
  std::uint64_t mixed = state;
  mixed = (mixed ^ mixed >> 30) * 0xbf58476d1ce4e5b9;
  mixed = (mixed ^ mixed >> 27) * 0x94d049bb133111eb;
  return mixed ^ mixed >> 31;
}

}  // namespace seshat

#endif  // SESHAT_BASE_RANDOM_HPP
