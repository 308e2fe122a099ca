// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/http/browser_access.hpp - access control for browsers: short-lived tokens that open an
// event stream, and the Content-Security-Policy of the cluster's web page.
//
//   "1766313600.9f86d081..."     a token: its expiry (Unix time in seconds), a dot, a signature
//
// A browser can't send a password with an event stream (EventSource), only a URL. URLs end up in
// histories and logs, so they must not contain the password. The URL carries a token instead, which
// expires after a minute.
//
// The key of the signature (HMAC-SHA-256) is derived from the password that all nodes share. So
// each node accepts the tokens of the others without asking them. An attacker could use an old
// token to test password guesses offline. To make each guess slow, deriving the key takes
// kPbkdf2Iterations steps.
//
// Threads: none inside. Needs: GnuTLS, which libmicrohttpd uses, too.
#ifndef SESHAT_ADD_ONS_HTTP_BROWSER_ACCESS_HPP
#define SESHAT_ADD_ONS_HTTP_BROWSER_ACCESS_HPP

#ifdef SESHAT_WITH_HTTP
#include <gnutls/crypto.h>
#include <gnutls/gnutls.h>

#include <array>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/http/pages.hpp"
#include "seshat/base/bytes.hpp"
#include "seshat/base/crypto.hpp"
#include "seshat/base/text.hpp"

namespace seshat {

// Issues and verifies the short-lived tokens with which browsers open event streams.
class AccessTokens {
 public:
  // Maximum clock skew between the node that issues a token and the node that checks it.
  static constexpr std::uint64_t kMaxClockSkewSecs = 10;

  // Returns a token that is valid for kTokenLifetimeSecs, or an empty string if GnuTLS can't sign.
  // `password` must not be empty. The first call with a new password takes tens of milliseconds,
  // because it derives the signing key.
  [[nodiscard]] std::string issue(const std::string& password, std::uint64_t now_secs);
  // Returns whether `token` is correctly signed and has not expired.
  [[nodiscard]] bool is_valid(std::string_view token, const std::string& password,
                              std::uint64_t now_secs);

 private:
  static constexpr unsigned kPbkdf2Iterations = 100'000;
  static constexpr std::size_t kHashBytes = 32;

  // Derives `signing_key_` from `password`, unless that was done already. Returns false if the
  // password is empty or GnuTLS fails.
  [[nodiscard]] bool try_derive_signing_key(const std::string& password);
  // Returns the HMAC-SHA256 of a token's expiry time as hex digits, or "" if GnuTLS fails.
  [[nodiscard]] std::string sign_expiry(std::string_view expiry) const;

  // The password that `signing_key_` was derived from; empty if there is no key.
  std::string signing_key_password_;
  std::array<unsigned char, kHashBytes> signing_key_{};
};

inline std::string AccessTokens::issue(const std::string& password, std::uint64_t now_secs) {
  if (!try_derive_signing_key(password)) return {};
  const std::string expiry = std::to_string(now_secs + kTokenLifetimeSecs);
  const std::string expiry_signature = sign_expiry(expiry);
  return expiry_signature.empty() ? std::string() : expiry + "." + expiry_signature;
}

// Returns whether `token` is correctly signed and has not expired. The signature is checked first,
// so that the response to a forged token reveals nothing about this node's clock.
inline bool AccessTokens::is_valid(std::string_view token, const std::string& password,
                                   std::uint64_t now_secs) {
  const std::size_t dot = token.find('.');
  if (dot == std::string_view::npos || !try_derive_signing_key(password)) return false;
  const std::string_view expiry = token.substr(0, dot);
  const std::string expected_signature = sign_expiry(expiry);
  if (expected_signature.empty() ||
      !constant_time_equals(token.substr(dot + 1), expected_signature))
    return false;
  const auto expires_at_secs = parse_number<std::uint64_t>(expiry);
  return expires_at_secs && now_secs <= *expires_at_secs + kMaxClockSkewSecs;
}

inline bool AccessTokens::try_derive_signing_key(const std::string& password) {
  if (password == signing_key_password_) return !password.empty();
  const auto to_datum = [](std::string_view text) {
    return gnutls_datum_t{
        const_cast<unsigned char*>(reinterpret_cast<const unsigned char*>(text.data())),
        static_cast<unsigned>(text.size())};
  };
  const gnutls_datum_t password_datum = to_datum(password);
  // Use a fixed salt, so that all nodes derive the same key.
  const gnutls_datum_t salt = to_datum("seshat: tokens for event streams");
  const bool has_derived_key =
      !password.empty() &&
      gnutls_pbkdf2(GNUTLS_MAC_SHA256, &password_datum, &salt, kPbkdf2Iterations,
                    signing_key_.data(), signing_key_.size()) == 0;
  signing_key_password_ = has_derived_key ? password : std::string();
  return has_derived_key;
}

inline std::string AccessTokens::sign_expiry(std::string_view expiry) const {
  std::array<unsigned char, kHashBytes> hash{};
  if (gnutls_hmac_fast(GNUTLS_MAC_SHA256, signing_key_.data(), signing_key_.size(), expiry.data(),
                       expiry.size(), hash.data()) != 0) {
    return {};
  }
  std::string hex_signature;
  for (const unsigned char byte : hash) append_hex(hex_signature, byte, 2);
  return hex_signature;
}

// ---- Content-Security-Policy --------------------------------------------------------------------

// The Content-Security-Policy lets the cluster's web page run its own scripts and read the event
// streams of all nodes. The browser recognizes those scripts by their hashes. The page may load
// nothing else, so injected text can't run as a script or send data out of the cluster. Exception:
// if a node has an IPv6 address, the page may connect to every host, because a policy can't name
// IPv6 addresses.

// Returns the hashes of the inline scripts in `page`, for the script-src directive of the
// Content-Security-Policy. Each <script> tag without attributes adds a space and 'sha256-...'.
[[nodiscard]] inline std::string format_script_hashes(std::string_view page) {
  constexpr std::string_view kScriptTag = "<script>";
  std::string hashes;
  for (std::size_t script_offset = 0;
       (script_offset = page.find(kScriptTag, script_offset)) != std::string_view::npos;) {
    script_offset += kScriptTag.size();
    const std::string_view script =
        page.substr(script_offset, page.find("</script", script_offset) - script_offset);
    hashes += " 'sha256-" + to_base64(digest(EVP_sha256(), script)) + "'";
  }
  return hashes;
}

// Returns the value of the Content-Security-Policy header. The policy lets the page connect to
// `member_http_addresses`, the HTTP addresses of all nodes. If a member has an IPv6 address, every
// host is allowed, because a policy can't name such an address.
[[nodiscard]] inline std::string content_security_policy(
    std::string_view script_hashes, const std::vector<std::string>& member_http_addresses,
    bool has_tls) {
  const std::string scheme = has_tls ? "https:" : "http:";
  std::string connect_sources = "'self'";
  for (const std::string& address : member_http_addresses) {
    connect_sources += " " + scheme + (address.starts_with('[') ? "" : "//" + address);
  }
  return "default-src 'none'; script-src" + std::string(script_hashes) +
         "; style-src 'unsafe-inline'; img-src data:; connect-src " + connect_sources +
         "; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
}

}  // namespace seshat
#endif

#endif  // SESHAT_ADD_ONS_HTTP_BROWSER_ACCESS_HPP
