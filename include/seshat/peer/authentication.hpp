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
// Release 1.1 sends the secret itself with each call, and uses TLS only with [peer_tls].
//
// Invariants:
// 1. A failed connection never leads to a weaker method. A node leaves its preferred method only
//    for a peer that has just authenticated itself with another one.
// 2. So a secret is sent only to the address of a node that is sending that secret too.
// 3. From cluster version 1.2 on, the secret is neither sent nor accepted.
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
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/crypto.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/peer_security.hpp"
#include "seshat/format/cluster_version.hpp"
#include "seshat/tls/secret_keys.hpp"

namespace seshat::peer_detail {

enum class AuthMethod : std::uint8_t {
  kNone,
  kDerivedCertificate,   // TLS with a certificate from the secret
  kOperatorCertificate,  // TLS with the certificate of [peer_tls]
  kSentSecret,           // as in release 1.1
};

// What an incoming call has presented. Missing parts are empty.
struct Caller {
  std::string certificate = {};  // in PEM format; TLS has verified it
  bool is_certificate_derived = false;
  std::string proof = {};
  std::string secret = {};
};

// A node's security settings, with the keys that it has derived from them.
struct PeerCredentials {
  PeerSecurity security;
  std::vector<tls::SecretKeys> secret_keys = {};  // one for each of security.secrets

  // Takes about 0.1 s for each secret that `previous` does not have.
  [[nodiscard]] static Result<PeerCredentials> derive(PeerSecurity security,
                                                      const PeerCredentials& previous);

  [[nodiscard]] bool allows(AuthMethod method, ClusterVersion version) const;
  [[nodiscard]] bool allows_derived_certificates() const {
    return !secret_keys.empty() && (!security.has_certificate() || security.is_in_transition);
  }
  [[nodiscard]] bool allows_plaintext(ClusterVersion version) const {
    return !security.has_certificate() && (secret_keys.empty() || version < ClusterVersion::k1_2);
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
  [[nodiscard]] Result<AuthMethod> authenticate(const Caller& caller, ClusterVersion version) const;
  // Returns how to call a node that has authenticated with `method`. A node sends only its first
  // secret, and a caller that has shown another one must not learn it.
  [[nodiscard]] AuthMethod method_to_call_back(const Caller& caller, AuthMethod method) const {
    const bool would_reveal_secret = method == AuthMethod::kSentSecret &&
                                     !constant_time_equals(caller.secret, security.secrets.front());
    return would_reveal_secret ? preferred_method() : method;
  }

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

inline bool PeerCredentials::allows(AuthMethod method, ClusterVersion version) const {
  if (method == AuthMethod::kSentSecret)
    return !secret_keys.empty() && version < ClusterVersion::k1_2;
  if (method == AuthMethod::kDerivedCertificate) return allows_derived_certificates();
  return method == preferred_method();
}

inline bool PeerCredentials::is_secret_known_to(const Caller& caller) const {
  if (!caller.secret.empty()) {
    return std::ranges::any_of(security.secrets, [&](const std::string& secret) {
      return constant_time_equals(caller.secret, secret);
    });
  }
  if (caller.proof.empty() || caller.certificate.empty()) return false;
  return std::ranges::any_of(secret_keys, [&](const tls::SecretKeys& keys) {
    return constant_time_equals(caller.proof, keys.proof_for(caller.certificate));
  });
}

inline Result<AuthMethod> PeerCredentials::authenticate(const Caller& caller,
                                                        ClusterVersion version) const {
  AuthMethod method = caller.is_certificate_derived ? AuthMethod::kDerivedCertificate
                                                    : AuthMethod::kOperatorCertificate;
  if (caller.certificate.empty()) method = AuthMethod::kNone;
  const bool needs_secret = !secret_keys.empty() && !(security.is_in_transition &&
                                                      method == AuthMethod::kOperatorCertificate);
  if (caller.secret.empty() && !needs_secret && allows(method, version)) return method;
  if (!is_secret_known_to(caller)) {
    return Error{
        "the two nodes do not have the same secret: check cluster.secret or cluster.secret_file on "
        "both"};
  }
  if (security.has_certificate() && !allows(method, version))
    return Error{"the calling node has no certificate of peer_tls"};
  if (caller.secret.empty()) return method;
  if (allows(AuthMethod::kSentSecret, version)) return AuthMethod::kSentSecret;
  return Error{"the calling node runs a release that is older than the cluster's version"};
}

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_AUTHENTICATION_HPP
