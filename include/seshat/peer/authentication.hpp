// SPDX-License-Identifier: Apache-2.0
// seshat/peer/authentication.hpp - decides how this node calls others, and which calls it accepts.
//
//   settings              mutual TLS uses                     each call also carries
//   none                  (no TLS)
//   a secret              certificates from the secret        a proof of the secret
//   [peer_tls]            the operator's certificates
//   both                  the operator's certificates         a proof of the secret
//   both, in transition   either kind                         a proof, which may be missing
//
// The proof (tls/secret_keys.hpp) is bound to the caller's certificate, so the called node can't
// reuse it. It also keeps an open connection from making calls after its secret was replaced.
//
// A failed connection never leads to a weaker method. A node leaves its preferred method only for a
// peer that has just authenticated itself with another one. The secret itself is never sent.
//
// Threads: PeerCredentials is a plain value; any thread may use ReloadablePeerCredentials.
// Needs:   tls/secret_keys.hpp. Not gRPC: peer/credentials.hpp connects the two.
#ifndef SESHAT_PEER_AUTHENTICATION_HPP
#define SESHAT_PEER_AUTHENTICATION_HPP

#include <algorithm>
#include <cstdint>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "seshat/base/crypto.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/peer_security.hpp"
#include "seshat/tls/secret_keys.hpp"

namespace seshat::peer_detail {

enum class AuthMethod : std::uint8_t {
  kNone,
  kDerivedCertificate,   // TLS with a certificate from the secret
  kOperatorCertificate,  // TLS with the certificate of [peer_tls]
};

// What an incoming call has presented. Missing parts are empty.
struct Caller {
  std::string certificate = {};  // in PEM format; TLS has verified it
  bool is_certificate_derived = false;
  std::string proof = {};
};

// A node's security settings, with the keys that it has derived from them.
struct PeerCredentials {
  PeerSecurity security;
  std::vector<tls::SecretKeys> secret_keys = {};  // one for each of security.secrets

  // Takes about 0.1 s for each secret that `previous` does not have.
  [[nodiscard]] static Result<PeerCredentials> derive(PeerSecurity security,
                                                      const PeerCredentials& previous);

  [[nodiscard]] bool allows(AuthMethod method) const;
  [[nodiscard]] bool allows_derived_certificates() const {
    return !secret_keys.empty() && (!security.has_certificate() || security.is_in_transition);
  }
  [[nodiscard]] AuthMethod preferred_method() const {
    if (security.has_certificate()) return AuthMethod::kOperatorCertificate;
    return secret_keys.empty() ? AuthMethod::kNone : AuthMethod::kDerivedCertificate;
  }
  // Returns the certificates of the authorities that are derived from the secrets.
  [[nodiscard]] std::string derived_ca_certificates() const {
    std::string certificates;
    for (const tls::SecretKeys& keys : secret_keys) certificates += keys.ca_certificate;
    return certificates;
  }
  // Returns the method by which `caller` has authenticated, or the reason to refuse it.
  [[nodiscard]] Result<AuthMethod> authenticate(const Caller& caller) const;

 private:
  [[nodiscard]] bool is_secret_known_to(const Caller& caller) const;
};

// Holds the current credentials for new streams and calls.
class ReloadablePeerCredentials {
 public:
  // Keeps the current credentials if it fails. One thread at a time may call it.
  [[nodiscard]] Result<void> load(PeerSecurity security) {
    Result<PeerCredentials> derived = PeerCredentials::derive(std::move(security), *get());
    if (!derived) return derived.error();
    const std::lock_guard lock(mutex_);
    current_ = std::make_shared<const PeerCredentials>(*std::move(derived));
    return {};
  }
  [[nodiscard]] std::shared_ptr<const PeerCredentials> get() const {
    const std::lock_guard lock(mutex_);
    return current_;
  }

 private:
  mutable std::mutex mutex_;
  std::shared_ptr<const PeerCredentials> current_ = std::make_shared<const PeerCredentials>();
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Result<PeerCredentials> PeerCredentials::derive(PeerSecurity security,
                                                       const PeerCredentials& previous) {
  PeerCredentials credentials{std::move(security)};
  const std::vector<std::string>& known_secrets = previous.security.secrets;
  for (const std::string& secret : credentials.security.secrets) {
    const auto known = std::ranges::find(known_secrets, secret);
    std::optional<tls::SecretKeys> keys = known == known_secrets.end()
                                              ? tls::SecretKeys::derive(secret)
                                              : previous.secret_keys[known - known_secrets.begin()];
    if (!keys) {
      return Error{
          "no keys can be derived from the cluster's secret: that needs OpenSSL with scrypt, and "
          "32 MB of memory"};
    }
    credentials.secret_keys.push_back(*std::move(keys));
  }
  return credentials;
}

inline bool PeerCredentials::allows(AuthMethod method) const {
  if (method == AuthMethod::kDerivedCertificate) return allows_derived_certificates();
  return method == preferred_method();
}

inline bool PeerCredentials::is_secret_known_to(const Caller& caller) const {
  if (caller.proof.empty() || caller.certificate.empty()) return false;
  return std::ranges::any_of(secret_keys, [&](const tls::SecretKeys& keys) {
    return constant_time_equals(caller.proof, keys.proof_for(caller.certificate));
  });
}

inline Result<AuthMethod> PeerCredentials::authenticate(const Caller& caller) const {
  AuthMethod method = caller.is_certificate_derived ? AuthMethod::kDerivedCertificate
                                                    : AuthMethod::kOperatorCertificate;
  if (caller.certificate.empty()) method = AuthMethod::kNone;
  const bool needs_secret = !secret_keys.empty() && !(security.is_in_transition &&
                                                      method == AuthMethod::kOperatorCertificate);
  if (!needs_secret && allows(method)) return method;
  if (!is_secret_known_to(caller)) {
    return Error{
        "the two nodes do not have the same secret: check cluster.secret or cluster.secret_file on "
        "both"};
  }
  if (security.has_certificate() && !allows(method))
    return Error{"the calling node has no certificate of peer_tls"};
  return method;
}

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_AUTHENTICATION_HPP
