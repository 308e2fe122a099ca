// SPDX-License-Identifier: Apache-2.0
// seshat/peer/credentials.hpp - passes a node's credentials to gRPC.
//
//   dialing node                                  listening node
//   open_channel() ─────── mutual TLS ──────────> tls_server_credentials()
//   add_call_metadata() ── with every call ─────> identify_caller()
//
// peer/authentication.hpp has the rules.
//
// Threads: see peer.hpp. Needs: peer/authentication.hpp; libgrpc++.
#ifndef SESHAT_PEER_CREDENTIALS_HPP
#define SESHAT_PEER_CREDENTIALS_HPP

#include <grpc/grpc.h>
#include <grpc/grpc_security.h>
#include <grpcpp/channel.h>
#include <grpcpp/client_context.h>
#include <grpcpp/create_channel.h>
#include <grpcpp/security/credentials.h>
#include <grpcpp/security/server_credentials.h>
#include <grpcpp/server_context.h>
#include <grpcpp/support/channel_arguments.h>
#include <grpcpp/support/string_ref.h>

#if __has_include(<grpc/credentials.h>)
#include <grpc/credentials.h>
#endif

#include <chrono>
#include <memory>
#include <mutex>
#include <string>
#include <thread>
#include <type_traits>
#include <utility>
#include <vector>

#include "seshat/config/peer_security.hpp"
#include "seshat/peer/authentication.hpp"

namespace seshat::peer_detail {

// A key of a call's metadata. The suffix "-bin" lets gRPC accept any bytes as the value.
inline constexpr const char* kProofMetadataKey = "seshat-proof-bin";

// Opens a gRPC channel to `target`. An operator's certificate must contain `host`, or the host of
// `target` if that is empty, unless peer_tls.server_name is set.
[[nodiscard]] std::shared_ptr<grpc::Channel> open_channel(const std::string& target,
                                                          const std::string& host,
                                                          const PeerCredentials& credentials,
                                                          AuthMethod method,
                                                          grpc::ChannelArguments arguments);

// Tells one gRPC server, before each handshake, whether its certificates have changed.
//
// New certificates make gRPC free its TLS context. A handshake that has just asked takes that
// context without a lock, and newer versions of gRPC begin handshakes on several threads. So only
// reloads are reported, and only after earlier handshakes have had time to take the context.
class ServerCertificates {
 public:
  explicit ServerCertificates(const ReloadablePeerCredentials& credentials)
      : credentials_(credentials) {}

  // Returns the credentials if they were loaded since the last call, or else null. After a load, it
  // may block all callers for kGracePeriod. Thread-safe.
  [[nodiscard]] std::shared_ptr<const PeerCredentials> take_if_changed() {
    const std::lock_guard lock(mutex_);
    const auto current = credentials_.get();
    const bool has_changed = std::exchange(reported_, current) != current;
    if (has_changed) std::this_thread::sleep_until(last_call_at_ + kGracePeriod);
    last_call_at_ = std::chrono::steady_clock::now();
    return has_changed ? current : nullptr;
  }

 private:
  static constexpr std::chrono::milliseconds kGracePeriod{250};

  const ReloadablePeerCredentials& credentials_;
  std::mutex mutex_;  // guards the members below
  std::shared_ptr<const PeerCredentials> reported_;
  std::chrono::steady_clock::time_point last_call_at_;
};

// Returns the credentials for the listener. Each new connection uses the current certificates.
// `certificates` must outlive the server.
[[nodiscard]] std::shared_ptr<grpc::ServerCredentials> tls_server_credentials(
    ServerCertificates& certificates);

// Adds what `method` needs to a call that has not started yet.
void add_call_metadata(grpc::ClientContext& context, const PeerCredentials& credentials,
                       AuthMethod method);
[[nodiscard]] Caller identify_caller(const grpc::ServerContext& context);

// =================================================================================================
// Bodies
// =================================================================================================

inline std::shared_ptr<grpc::Channel> open_channel(const std::string& target,
                                                   const std::string& host,
                                                   const PeerCredentials& credentials,
                                                   AuthMethod method,
                                                   grpc::ChannelArguments arguments) {
  const PeerSecurity& security = credentials.security;
  grpc::SslCredentialsOptions options{security.ca_certificate, security.private_key,
                                      security.certificate};
  std::string server_name = security.server_name.empty() ? host : security.server_name;
  if (method == AuthMethod::kDerivedCertificate) {
    const tls::SecretKeys& keys = credentials.secret_keys.front();
    options = {credentials.derived_ca_certificates(), keys.private_key, keys.certificate};
    server_name = tls::SecretKeys::kHostName;
  } else if (!security.has_certificate()) {
    return grpc::CreateCustomChannel(target, grpc::InsecureChannelCredentials(), arguments);
  }
  if (!server_name.empty()) arguments.SetSslTargetNameOverride(server_name);
  return grpc::CreateCustomChannel(target, grpc::SslCredentials(options), arguments);
}

// Adapts server credentials from gRPC's C API to its C++ API, and owns them. Only credentials from
// the C API can change their certificate at run time.
template <class Base = grpc::ServerCredentials>
class CApiServerCredentials final : public Base {
 public:
  explicit CApiServerCredentials(grpc_server_credentials* c_credentials) : Base(c_credentials) {}
};

// The specialization for older versions of gRPC, whose base class is only an interface.
template <class Base>
  requires std::is_abstract_v<Base>
class CApiServerCredentials<Base> final : public Base {
 public:
  explicit CApiServerCredentials(grpc_server_credentials* c_credentials)
      : c_credentials_(c_credentials) {}
  CApiServerCredentials(const CApiServerCredentials&) = delete;
  CApiServerCredentials& operator=(const CApiServerCredentials&) = delete;
  ~CApiServerCredentials() override { grpc_server_credentials_release(c_credentials_); }

  void SetAuthMetadataProcessor(
      const std::shared_ptr<grpc::AuthMetadataProcessor>& /*processor*/) override {}

 private:
  int AddPortToServer(const std::string& addr, grpc_server* server) override {
    return grpc_server_add_http2_port(server, addr.c_str(), c_credentials_);
  }

  grpc_server_credentials* const c_credentials_;
};

// Gives gRPC any new certificates before a handshake. Of two, gRPC shows the one with the
// name that the caller asks for (SNI), or else the first.
inline grpc_ssl_certificate_config_reload_status fetch_certificates(
    void* certificates, grpc_ssl_server_certificate_config** config) {
  const auto credentials = static_cast<ServerCertificates*>(certificates)->take_if_changed();
  if (!credentials) return GRPC_SSL_CERTIFICATE_CONFIG_RELOAD_UNCHANGED;
  const PeerSecurity& security = credentials->security;
  std::vector<grpc_ssl_pem_key_cert_pair> pairs;
  std::string authorities = security.ca_certificate;
  if (security.has_certificate())
    pairs.push_back({security.private_key.c_str(), security.certificate.c_str()});
  if (credentials->allows_derived_certificates()) {
    const tls::SecretKeys& keys = credentials->secret_keys.front();
    pairs.push_back({keys.private_key.c_str(), keys.certificate.c_str()});
    authorities += "\n" + credentials->derived_ca_certificates();
  }
  *config =
      grpc_ssl_server_certificate_config_create(authorities.c_str(), pairs.data(), pairs.size());
  return GRPC_SSL_CERTIFICATE_CONFIG_RELOAD_NEW;
}

inline std::shared_ptr<grpc::ServerCredentials> tls_server_credentials(
    ServerCertificates& certificates) {
  return std::make_shared<CApiServerCredentials<>>(grpc_ssl_server_credentials_create_with_options(
      grpc_ssl_server_credentials_create_options_using_config_fetcher(
          GRPC_SSL_REQUEST_AND_REQUIRE_CLIENT_CERTIFICATE_AND_VERIFY, &fetch_certificates,
          &certificates)));
}

inline void add_call_metadata(grpc::ClientContext& context, const PeerCredentials& credentials,
                              AuthMethod method) {
  if (credentials.secret_keys.empty()) return;
  const tls::SecretKeys& keys = credentials.secret_keys.front();
  const bool is_derived = method != AuthMethod::kOperatorCertificate;
  context.AddMetadata(
      kProofMetadataKey,
      keys.proof_for(is_derived ? keys.certificate : credentials.security.certificate));
}

inline Caller identify_caller(const grpc::ServerContext& context) {
  const auto metadata = [&](const char* key) {
    const auto found = context.client_metadata().find(key);
    if (found == context.client_metadata().end()) return std::string();
    return std::string(found->second.begin(), found->second.end());
  };
  const auto tls_property = [tls = context.auth_context()](const char* name) {
    const auto values = tls ? tls->FindPropertyValues(name) : std::vector<grpc::string_ref>();
    return values.empty() ? std::string() : std::string(values[0].begin(), values[0].end());
  };
  return {tls_property(GRPC_X509_PEM_CERT_PROPERTY_NAME),
          tls_property(GRPC_X509_CN_PROPERTY_NAME) == tls::SecretKeys::kHostName,
          metadata(kProofMetadataKey)};
}

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_CREDENTIALS_HPP
