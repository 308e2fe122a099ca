// SPDX-License-Identifier: Apache-2.0
// seshat/base/crypto.hpp - SHA-1, SHA-256 and base64 from OpenSSL, and constant-time comparison.
//
//   sha1_hex("return 1")  ──>  "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"        names a script
//   sha256_hex("secret")  ──>  "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b"
//
// Don't use SHA-1 for security, because attackers can construct collisions. Redis stores passwords
// as SHA-256.
//
// Threads: any. Needs: base/bytes.hpp, and OpenSSL (-lcrypto).
#ifndef SESHAT_BASE_CRYPTO_HPP
#define SESHAT_BASE_CRYPTO_HPP

#include <openssl/evp.h>

#include <array>
#include <cstddef>
#include <cstdio>
#include <cstdlib>
#include <string>
#include <string_view>

#include "seshat/base/bytes.hpp"

namespace seshat {

// Returns the hash of `bytes`. Ends the process if OpenSSL fails, for example because its
// configuration forbids the algorithm: replicas must not compute different results.
[[nodiscard]] inline std::string digest(const EVP_MD* algorithm, std::string_view bytes) {
  std::array<unsigned char, EVP_MAX_MD_SIZE> hash{};
  unsigned size = 0;
  if (EVP_Digest(bytes.data(), bytes.size(), hash.data(), &size, algorithm, nullptr) != 1) {
    std::fputs("seshat: OpenSSL can't compute SHA-1 or SHA-256; check openssl.cnf\n", stderr);
    std::_Exit(EXIT_FAILURE);
  }
  return {hash.begin(), hash.begin() + size};
}
[[nodiscard]] inline std::string hex_digest(const EVP_MD* algorithm, std::string_view bytes) {
  std::string text;
  for (const char byte : digest(algorithm, bytes))
    append_hex(text, static_cast<unsigned char>(byte), 2);
  return text;
}
[[nodiscard]] inline std::string sha1_hex(std::string_view bytes) {
  return hex_digest(EVP_sha1(), bytes);
}
[[nodiscard]] inline std::string sha256_hex(std::string_view bytes) {
  return hex_digest(EVP_sha256(), bytes);
}

// Encodes a short string, such as a hash, with padding (RFC 4648 §4).
[[nodiscard]] inline std::string to_base64(std::string_view bytes) {
  std::string text(4 * ((bytes.size() + 2) / 3), '\0');
  EVP_EncodeBlock(reinterpret_cast<unsigned char*>(text.data()),
                  reinterpret_cast<const unsigned char*>(bytes.data()),
                  static_cast<int>(bytes.size()));
  return text;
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

}  // namespace seshat

#endif  // SESHAT_BASE_CRYPTO_HPP
