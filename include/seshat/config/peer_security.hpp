// SPDX-License-Identifier: Apache-2.0
// seshat/config/peer_security.hpp - how nodes authenticate each other, and the files for HTTPS.
//
// Nodes use TLS, a shared secret, both, or neither; all nodes must make the same choice.
// config/credentials.hpp reads the files, and peer/credentials.hpp passes their contents to gRPC.
// Credentials can be replaced at run time. Streams that are already open keep the old credentials.
//
// Threads: PeerSecurity is a plain value; any thread may use ReloadablePeerSecurity.
// Copy:    this file alone; it needs only the standard library.
#ifndef SESHAT_CONFIG_PEER_SECURITY_HPP
#define SESHAT_CONFIG_PEER_SECURITY_HPP

#include <memory>
#include <mutex>
#include <string>
#include <utility>
#include <vector>

namespace seshat {

// The TLS certificates and shared secrets with which nodes authenticate each other.
struct PeerSecurity {
  // The contents of the three PEM files for TLS. Either all three are set, or none.
  std::string certificate;
  std::string private_key;
  std::string ca_certificate;  // the CA that signs the certificates of other nodes
  // The name that a peer's certificate must contain when this node connects to the peer. If empty,
  // the peer's host name is used.
  std::string server_name;
  // The cluster's shared secrets. This node sends the first secret with every call, and accepts any
  // secret in the list. If the list is empty, calls that carry a secret are refused.
  std::vector<std::string> secrets;

  [[nodiscard]] bool has_tls() const { return !certificate.empty(); }

  friend bool operator==(const PeerSecurity&, const PeerSecurity&) = default;
};

// The contents of the PEM files for the HTTP endpoint.
struct HttpsCredentials {
  std::string certificate;  // empty: HTTP without TLS
  std::string private_key;
  std::string ca_certificate;  // the CA of client certificates; empty: clients need no certificate

  friend bool operator==(const HttpsCredentials&, const HttpsCredentials&) = default;
};

// Holds the current credentials for new gRPC streams and calls.
class ReloadablePeerSecurity {
 public:
  explicit ReloadablePeerSecurity(PeerSecurity initial_security) {
    set(std::move(initial_security));
  }

  void set(PeerSecurity new_security) {
    auto replacement = std::make_shared<const PeerSecurity>(std::move(new_security));
    const std::lock_guard lock(mutex_);
    current_.swap(replacement);
  }
  [[nodiscard]] std::shared_ptr<const PeerSecurity> get() const {
    const std::lock_guard lock(mutex_);
    return current_;
  }

 private:
  mutable std::mutex mutex_;
  std::shared_ptr<const PeerSecurity> current_;
};

}  // namespace seshat

#endif  // SESHAT_CONFIG_PEER_SECURITY_HPP
