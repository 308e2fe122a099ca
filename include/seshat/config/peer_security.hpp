// SPDX-License-Identifier: Apache-2.0
// seshat/config/peer_security.hpp - how nodes authenticate each other, and the files for HTTPS.
//
// Nodes use certificates, a shared secret, both, or neither (peer/authentication.hpp).
// config/credentials.hpp reads the files, and peer/credentials.hpp passes their contents to gRPC.
// Credentials can be replaced at run time. Streams that are already open keep the old credentials.
//
// Threads: none inside.
// Copy:    this file alone; it needs only the standard library.
#ifndef SESHAT_CONFIG_PEER_SECURITY_HPP
#define SESHAT_CONFIG_PEER_SECURITY_HPP

#include <string>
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
  // The cluster's shared secrets. This node identifies itself with the first, and accepts all.
  std::vector<std::string> secrets;
  bool is_in_transition = false;  // other nodes need either a secret or a certificate, not both

  [[nodiscard]] bool has_certificate() const { return !certificate.empty(); }
  [[nodiscard]] bool has_tls() const { return has_certificate() || !secrets.empty(); }

  friend bool operator==(const PeerSecurity&, const PeerSecurity&) = default;
};

// The contents of the PEM files for the HTTP endpoint.
struct HttpsCredentials {
  std::string certificate;  // empty: HTTP without TLS
  std::string private_key;
  std::string ca_certificate;  // the CA of client certificates; empty: clients need no certificate

  friend bool operator==(const HttpsCredentials&, const HttpsCredentials&) = default;
};

}  // namespace seshat

#endif  // SESHAT_CONFIG_PEER_SECURITY_HPP
