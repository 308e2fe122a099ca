// SPDX-License-Identifier: Apache-2.0
// seshat/base/keyed_hash.hpp - hash tables for keys that clients choose.
//
//   HashSet<std::string_view> seen;          HashMap<std::uint64_t, std::size_t> sizes;
//
// With a hash that everybody can compute, such as std::hash, a client can send 100,000 keys that
// collide. Inserting them then takes minutes. The hashes here depend on a random secret that each
// process generates once. All hash tables in Seshat must be of these types; scripts/check-layers
// enforces that.
//
// The iteration order of a table differs between nodes and between runs. No result may depend on
// that order.
//
// Threads: any. Copy: with base/bytes.hpp and base/random.hpp.
#ifndef SESHAT_BASE_KEYED_HASH_HPP
#define SESHAT_BASE_KEYED_HASH_HPP

#include <array>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <string_view>
#include <unordered_map>
#include <unordered_set>

#include "seshat/base/bytes.hpp"
#include "seshat/base/random.hpp"

namespace seshat {

using SipKey = std::array<std::uint64_t, 2>;

// Computes SipHash-1-3 (Aumasson and Bernstein), which Rust and Python use for their hash tables.
[[nodiscard]] inline std::uint64_t sip_hash(std::string_view bytes, const SipKey& key) {
  std::uint64_t v0 = key[0] ^ 0x736f6d6570736575;
  std::uint64_t v1 = key[1] ^ 0x646f72616e646f6d;
  std::uint64_t v2 = key[0] ^ 0x6c7967656e657261;
  std::uint64_t v3 = key[1] ^ 0x7465646279746573;
  const auto sip_round = [&] {
    v0 += v1, v1 = std::rotl(v1, 13) ^ v0, v0 = std::rotl(v0, 32);
    v2 += v3, v3 = std::rotl(v3, 16) ^ v2;
    v0 += v3, v3 = std::rotl(v3, 21) ^ v0;
    v2 += v1, v1 = std::rotl(v1, 17) ^ v2, v2 = std::rotl(v2, 32);
  };
  const auto absorb_word = [&](std::uint64_t word) { v3 ^= word, sip_round(), v0 ^= word; };
  const std::uint64_t size = bytes.size();
  for (; bytes.size() >= 8; bytes.remove_prefix(8)) {
    absorb_word(load_little_endian<std::uint64_t>(bytes.data()));
  }
  absorb_word(size << 56 | read_little_endian(bytes));
  v2 ^= 0xff;
  for (int i = 0; i < 3; ++i) sip_round();
  return v0 ^ v1 ^ v2 ^ v3;
}

// A hash function with a secret random key, so that clients can't provoke collisions.
struct KeyedHash {
  [[nodiscard]] std::size_t operator()(std::string_view text) const {
    return sip_hash(text, secret().sip_key);
  }
  // Hashes a number with Dietzfelbinger's multiply-add-shift, a universal hash function.
  [[nodiscard]] std::size_t operator()(std::uint64_t number) const noexcept {
    const Secret& hash_secret = secret();
    return static_cast<std::size_t>((hash_secret.multiplier * number + hash_secret.addend) >> 64);
  }

 private:
  __extension__ using Uint128 = unsigned __int128;
  // The random keys of the hash functions, chosen once per process.
  struct Secret {
    [[nodiscard]] static Uint128 random_uint128() {
      return Uint128{system_random()} << 64 | system_random();
    }
    SipKey sip_key = {system_random(), system_random()};
    Uint128 multiplier = random_uint128();
    Uint128 addend = random_uint128();
  };
  // Returns the random hash keys of this process. The keys are generated on first use.
  [[nodiscard]] static const Secret& secret() {
    static const Secret kSecret;
    return kSecret;
  }
};

template <class Key>
using HashSet = std::unordered_set<Key, KeyedHash>;
template <class Key, class Value>
using HashMap = std::unordered_map<Key, Value, KeyedHash>;

}  // namespace seshat

#endif  // SESHAT_BASE_KEYED_HASH_HPP
