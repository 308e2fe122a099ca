// SPDX-License-Identifier: Apache-2.0
// seshat/base/scram.hpp - hashes a password as PostgreSQL stores it (RFC 5802 §3, RFC 7677).
//
//   SCRAM-SHA-256$<iterations>:<salt>$<StoredKey>:<ServerKey>
//
// Threads: any.
#ifndef SESHAT_BASE_SCRAM_HPP
#define SESHAT_BASE_SCRAM_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/crypto.hpp"
#include "seshat/base/text.hpp"

namespace seshat {

inline constexpr std::string_view kScramPrefix = "SCRAM-SHA-256$";

namespace scram_detail {

inline constexpr std::string_view kBase64Digits =
    "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

inline std::string sha256_bytes(std::string_view text) {
  std::string bytes;
  for (const std::uint32_t word : sha256(text)) {
    for (int shift = 24; shift >= 0; shift -= 8) bytes += static_cast<char>(word >> shift);
  }
  return bytes;
}

// RFC 2104.
inline std::string hmac(std::string key, std::string_view text) {
  constexpr std::size_t kBlockBytes = 64;
  if (key.size() > kBlockBytes) key = sha256_bytes(key);
  key.resize(kBlockBytes);
  const auto masked_key = [&](char mask) {
    std::string masked = key;
    for (char& c : masked) c = static_cast<char>(c ^ mask);
    return masked;
  };
  return sha256_bytes(masked_key(0x5c) + sha256_bytes(masked_key(0x36).append(text)));
}

inline std::string base64(std::string_view bytes) {
  std::string text;
  for (std::size_t bit = 0; bit < 8 * bytes.size(); bit += 6) {
    const auto byte_at = [&](std::size_t i) { return i < bytes.size() ? bytes[i] & 0xff : 0; };
    text += kBase64Digits[(byte_at(bit / 8) << 8 | byte_at(bit / 8 + 1)) >> (10 - bit % 8) & 63];
  }
  return text.append((4 - text.size() % 4) % 4, '=');
}

}  // namespace scram_detail

// Returns whether `text` is a complete hash. PostgreSQL would take a damaged one for a password.
[[nodiscard]] inline bool is_scram_hash(std::string_view text) {
  const std::vector<std::string_view> parts = split(text, "$:");
  const auto is_base64 = [](std::string_view part) {
    return part.size() % 4 == 0 &&
           part.find_first_not_of(scram_detail::kBase64Digits) >= part.find('=');
  };
  return text.starts_with(kScramPrefix) && parts.size() == 5 &&
         parse_number<std::uint32_t>(parts[1]) &&
         std::all_of(parts.begin() + 2, parts.end(), is_base64) && parts[3].size() == 44 &&
         parts[4].size() == 44;
}

// Hashes `password`. It does not normalize Unicode (RFC 4013), which leaves ASCII as it is.
[[nodiscard]] inline std::string scram_hash(const std::string& password, const std::string& salt) {
  using scram_detail::base64, scram_detail::hmac;
  constexpr int kIterations = 4096;
  std::string round = hmac(password, salt + std::string("\0\0\0\1", 4));
  std::string salted_password = round;
  for (int i = 1; i < kIterations; ++i) {
    round = hmac(password, round);
    for (std::size_t k = 0; k < round.size(); ++k)
      salted_password[k] = static_cast<char>(salted_password[k] ^ round[k]);
  }
  return std::string(kScramPrefix) + std::to_string(kIterations) + ":" + base64(salt) + "$" +
         base64(scram_detail::sha256_bytes(hmac(salted_password, "Client Key"))) + ":" +
         base64(hmac(salted_password, "Server Key"));
}

}  // namespace seshat

#endif  // SESHAT_BASE_SCRAM_HPP
