// SPDX-License-Identifier: Apache-2.0
// seshat/base/scram.hpp - hashes a password as PostgreSQL stores it (RFC 5802 §3, RFC 7677).
//
//   SCRAM-SHA-256$<iterations>:<salt>$<StoredKey>:<ServerKey>
//
// Threads: any.
#ifndef SESHAT_BASE_SCRAM_HPP
#define SESHAT_BASE_SCRAM_HPP

#include <openssl/evp.h>
#include <openssl/hmac.h>

#include <algorithm>
#include <array>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/crypto.hpp"
#include "seshat/base/text.hpp"

namespace seshat {

inline constexpr std::string_view kScramPrefix = "SCRAM-SHA-256$";

// Returns whether `text` is a complete hash. PostgreSQL would take a damaged one for a password.
[[nodiscard]] inline bool is_scram_hash(std::string_view text) {
  const std::vector<std::string_view> parts = split(text, "$:");
  const auto is_base64 = [](std::string_view part) {
    return part.size() % 4 == 0 &&
           part.find_first_not_of(
               "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/") >=
               part.find('=');
  };
  return text.starts_with(kScramPrefix) && parts.size() == 5 &&
         parse_number<std::uint32_t>(parts[1]) &&
         std::all_of(parts.begin() + 2, parts.end(), is_base64) && parts[3].size() == 44 &&
         parts[4].size() == 44;
}

// Hashes `password`. It does not normalize Unicode (RFC 4013), which leaves ASCII as it is.
[[nodiscard]] inline std::string scram_hash(const std::string& password, const std::string& salt) {
  constexpr int kIterations = 4096;
  std::array<unsigned char, 32> salted_password{};
  // These fail only if SHA-256 does, and then digest() ends the process.
  PKCS5_PBKDF2_HMAC(password.data(), static_cast<int>(password.size()),
                    reinterpret_cast<const unsigned char*>(salt.data()),
                    static_cast<int>(salt.size()), kIterations, EVP_sha256(),
                    salted_password.size(), salted_password.data());
  const auto key = [&](std::string_view name) {
    std::array<unsigned char, 32> bytes{};
    HMAC(EVP_sha256(), salted_password.data(), salted_password.size(),
         reinterpret_cast<const unsigned char*>(name.data()), name.size(), bytes.data(), nullptr);
    return std::string(bytes.begin(), bytes.end());
  };
  return std::string(kScramPrefix) + std::to_string(kIterations) + ":" + to_base64(salt) + "$" +
         to_base64(digest(EVP_sha256(), key("Client Key"))) + ":" + to_base64(key("Server Key"));
}

// Returns whether `hash` is that of `password`, with any salt and PostgreSQL's default iterations.
[[nodiscard]] inline bool is_scram_hash_of(std::string_view hash, const std::string& password) {
  if (!is_scram_hash(hash)) return false;
  const std::string_view encoded = split(hash, "$:")[2];
  std::string salt(encoded.size(), '\0');
  EVP_DecodeBlock(reinterpret_cast<unsigned char*>(salt.data()),
                  reinterpret_cast<const unsigned char*>(encoded.data()),
                  static_cast<int>(encoded.size()));
  salt.resize(std::min(encoded.find('='), encoded.size()) * 3 / 4);
  return scram_hash(password, salt) == hash;
}

}  // namespace seshat

#endif  // SESHAT_BASE_SCRAM_HPP
