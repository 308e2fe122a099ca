// SPDX-License-Identifier: Apache-2.0
// seshat/peer/credentials.hpp - TLS and the shared secret between nodes, and readable errors about
// both.
//
//   dialing node                                       listening node
//   open_channel() ─────────── TLS, if configured ───> server_credentials()
//   attach_cluster_secret() ── with every call ──────> authentication_error()
//
// TLS is mutual: both sides present a certificate signed by the authority in peer_tls.ca_file. The
// secret is sent as metadata of each call and compared in constant time. Without TLS, the secret is
// exposed to anyone who can read the network traffic. It is also exposed to any program that
// listens at a peer's address.
//
// Threads: see peer.hpp. Needs: config/peer_security.hpp, base/crypto.hpp; libgrpc++.
#ifndef SESHAT_PEER_CREDENTIALS_HPP
#define SESHAT_PEER_CREDENTIALS_HPP

#include <grpc/grpc.h>
#include <grpc/grpc_security.h>
#include <grpcpp/channel.h>
#include <grpcpp/client_context.h>
#include <grpcpp/create_channel.h>
#include <grpcpp/security/credentials.h>
#include <grpcpp/security/server_credentials.h>
#include <grpcpp/support/channel_arguments.h>
#include <grpcpp/support/string_ref.h>
#include <grpcpp/version_info.h>

#if __has_include(<grpc/credentials.h>)
#include <grpc/credentials.h>
#endif

// Capturing gRPC's log requires a gRPC older than 1.65. Later versions log through Abseil.
#if GRPC_CPP_VERSION_MAJOR == 1 && GRPC_CPP_VERSION_MINOR < 65
#define SESHAT_GRPC_HAS_LOG_FUNCTION
#include <grpc/support/log.h>
#endif

#include <array>
#include <compare>
#include <cstddef>
#include <cstdlib>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>
#include <vector>

#include "seshat/base/crypto.hpp"
#include "seshat/base/text.hpp"
#include "seshat/config/peer_security.hpp"

namespace seshat::peer_detail {

// The metadata key of the shared secret. The suffix "-bin" lets gRPC accept any bytes as its value.
inline constexpr const char* kSecretMetadataKey = "seshat-secret-bin";

// Opens a gRPC channel to `addr`, with TLS if `security` configures it.
[[nodiscard]] std::shared_ptr<grpc::Channel> open_channel(const std::string& addr,
                                                          const PeerSecurity& security,
                                                          grpc::ChannelArguments arguments);
// Returns the credentials for the listener. Each new connection uses the current certificate.
// `security` must outlive the server.
[[nodiscard]] std::shared_ptr<grpc::ServerCredentials> server_credentials(
    const ReloadablePeerSecurity& security);

// Adds the shared secret, if there is one, to the metadata of a call that has not started yet.
void attach_cluster_secret(grpc::ClientContext& context, const PeerSecurity& security);

using GrpcMetadata = std::multimap<grpc::string_ref, grpc::string_ref>;
// Checks the secret in a call's metadata. Returns the error text for the caller, or nullopt if the
// call is accepted.
[[nodiscard]] std::optional<std::string> authentication_error(const GrpcMetadata& metadata,
                                                              const PeerSecurity& security);

// Returns gRPC's reason for a failed connection. Adds advice if the reason suggests a TLS problem.
[[nodiscard]] std::string with_tls_advice(const std::string& reason, const PeerSecurity& security);

// Starts to collect gRPC's log lines about handshakes and errors, instead of writing them to
// stderr. These lines are the only way for a listening node to learn of failed TLS handshakes. Does
// nothing if GRPC_VERBOSITY is set in the environment.
void start_grpc_log_capture(const PeerSecurity& security);

struct GrpcLogLine {
  std::string text;         // the message for this node's log
  std::string remote_addr;  // such as "ipv4:10.0.0.1:34567"; empty if unknown

  friend auto operator<=>(const GrpcLogLine&, const GrpcLogLine&) = default;
};
// Removes and returns the lines that start_grpc_log_capture() has gathered: at most 16, without
// duplicates.
[[nodiscard]] std::vector<GrpcLogLine> take_grpc_log_lines();

// =================================================================================================
// Bodies
// =================================================================================================

inline std::shared_ptr<grpc::Channel> open_channel(const std::string& addr,
                                                   const PeerSecurity& security,
                                                   grpc::ChannelArguments arguments) {
  if (!security.has_tls()) {
    return grpc::CreateCustomChannel(addr, grpc::InsecureChannelCredentials(), arguments);
  }
  grpc::SslCredentialsOptions options;
  options.pem_root_certs = security.ca_certificate;
  options.pem_private_key = security.private_key;
  options.pem_cert_chain = security.certificate;
  if (!security.server_name.empty()) arguments.SetSslTargetNameOverride(security.server_name);
  return grpc::CreateCustomChannel(addr, grpc::SslCredentials(options), arguments);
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

// Gives gRPC the current certificate before each handshake. `security` is a ReloadablePeerSecurity.
inline grpc_ssl_certificate_config_reload_status fetch_certificate(
    void* security, grpc_ssl_server_certificate_config** config) {
  const auto current_security = static_cast<const ReloadablePeerSecurity*>(security)->get();
  const grpc_ssl_pem_key_cert_pair key_cert_pair = {current_security->private_key.c_str(),
                                                    current_security->certificate.c_str()};
  *config = grpc_ssl_server_certificate_config_create(current_security->ca_certificate.c_str(),
                                                      &key_cert_pair, 1);
  return GRPC_SSL_CERTIFICATE_CONFIG_RELOAD_NEW;
}

inline std::shared_ptr<grpc::ServerCredentials> server_credentials(
    const ReloadablePeerSecurity& security) {
  if (!security.get()->has_tls()) return grpc::InsecureServerCredentials();
  return std::make_shared<CApiServerCredentials<>>(grpc_ssl_server_credentials_create_with_options(
      grpc_ssl_server_credentials_create_options_using_config_fetcher(
          GRPC_SSL_REQUEST_AND_REQUIRE_CLIENT_CERTIFICATE_AND_VERIFY, &fetch_certificate,
          // NOLINTNEXTLINE(*-const-cast): gRPC takes a void*
          const_cast<ReloadablePeerSecurity*>(&security))));
}

inline void attach_cluster_secret(grpc::ClientContext& context, const PeerSecurity& security) {
  if (!security.secrets.empty()) context.AddMetadata(kSecretMetadataKey, security.secrets.front());
}

inline std::optional<std::string> authentication_error(const GrpcMetadata& metadata,
                                                       const PeerSecurity& security) {
  const auto secret_entry = metadata.find(kSecretMetadataKey);
  if (secret_entry == metadata.end()) {
    if (security.secrets.empty()) return std::nullopt;
    return "the calling node sent no secret, but this cluster has one: set cluster.secret or "
           "cluster.secret_file there";
  }
  if (security.secrets.empty()) {
    return "the calling node sent a secret, but the called node has none: set cluster.secret or "
           "cluster.secret_file on every node";
  }
  const std::string_view received_secret(secret_entry->second.data(), secret_entry->second.size());
  bool is_secret_valid = false;
  for (const std::string& secret : security.secrets) {
    // Check all secrets, so that timing reveals nothing.
    is_secret_valid = constant_time_equals(received_secret, secret) || is_secret_valid;
  }
  if (is_secret_valid) return std::nullopt;
  return "the calling node sent a wrong secret: cluster.secret or cluster.secret_file must be the "
         "same on every node";
}

// ---- Explanations -------------------------------------------------------------------------------

struct TlsErrorAdvice {
  std::string_view error_substring;  // a substring of gRPC's error text, in lower case
  std::string_view advice;
};

inline constexpr auto kTlsErrorAdvice = std::to_array<TlsErrorAdvice>({
    {"is not in peer certificate",
     "the other node's certificate does not contain the host that was dialed: create certificates "
     "that do, or set peer_tls.server_name to a name that all of them contain"},
    {"certificate verify failed",
     "the other node's certificate is not accepted: it must be valid now, and signed by an "
     "authority in peer_tls.ca_file"},
    {"wrong version number",
     "the other node does not speak TLS: every node of a cluster needs peer_tls, or none"},
    {"peer did not return a certificate",
     "the other node sent no certificate: every node of a cluster needs peer_tls"},
    {"alert", "the other node does not accept the certificate of this one: see its log"},
});

// Converts `text` to lower case, and replaces underscores with spaces. TLS libraries spell the
// same error in different ways.
inline std::string normalize_error_text(std::string_view text) {
  std::string out = to_lower(text);
  std::ranges::replace(out, '_', ' ');
  return out;
}

// Returns the explanation for an error text of gRPC, or "" if there is none.
inline std::string_view tls_advice_for(std::string_view text) {
  const std::string normalized = normalize_error_text(text);
  for (const TlsErrorAdvice& known_error : kTlsErrorAdvice) {
    if (normalized.find(known_error.error_substring) != std::string::npos)
      return known_error.advice;
  }
  return {};
}

inline std::string with_tls_advice(const std::string& reason, const PeerSecurity& security) {
  if (const std::string_view advice = tls_advice_for(reason); !advice.empty()) {
    return std::string(advice) + " (" + reason + ")";
  }
  // A node that rejects a certificate or requires TLS often just closes the connection.
  const bool was_closed_by_peer = reason.find("Socket closed") != std::string::npos ||
                                  reason.find("Connection reset") != std::string::npos;
  if (!was_closed_by_peer) return reason;
  return reason + (security.has_tls()
                       ? "; perhaps it does not accept this node's certificate (see its log)"
                       : "; perhaps it speaks TLS: then this node needs peer_tls too");
}

struct CapturedGrpcLog {
  static constexpr std::size_t kMaxLines = 16;
  std::mutex mutex;
  std::set<GrpcLogLine> lines;
};

// Returns the process-wide collection of gRPC's log lines. It is never destroyed, because gRPC's
// threads may log until the process ends.
inline CapturedGrpcLog& captured_grpc_log() {
  static CapturedGrpcLog& captured_log = *new CapturedGrpcLog;
  return captured_log;
}

// Returns the text between `prefix` and the next double quote, or "" if `prefix` does not occur.
inline std::string extract_quoted_value(std::string_view text, std::string_view prefix) {
  const std::size_t prefix_position = text.find(prefix);
  if (prefix_position == std::string_view::npos) return {};
  const std::string_view after_prefix = text.substr(prefix_position + prefix.size());
  return std::string(after_prefix.substr(0, after_prefix.find('"')));
}

// Converts gRPC's log line about a failed TLS handshake into a readable one. The input looks like:
// Handshaking failed: UNKNOWN:<reason> {created_time:..., target_address:"<address>"}
inline GrpcLogLine parse_handshake_failure(std::string_view text) {
  std::string reason(tls_advice_for(text));
  if (reason.empty() && text.find("Socket closed") != std::string_view::npos) {
    reason =
        "it closed the connection; perhaps it does not accept this node's certificate (see its "
        "log)";
  }
  if (reason.empty()) reason = text.substr(0, text.find(" {"));
  return {"refused a node: the TLS handshake failed: " + reason,
          extract_quoted_value(text, "target_address:\"")};
}

#ifdef SESHAT_GRPC_HAS_LOG_FUNCTION

// Receives a line of gRPC's log. Keeps errors and handshake failures for take_grpc_log_lines().
inline void capture_grpc_log_line(gpr_log_func_args* record) {
  const std::string_view source_file = record->file;
  const std::string_view text = record->message;
  const bool is_from_grpc_server = source_file.ends_with("chttp2_server.cc");
  const bool is_handshake_failure = is_from_grpc_server && text.starts_with("Handshaking failed");
  // Skip lines of gRPC's TLS layer. They repeat failures that are already reported as a failed
  // handshake or call.
  const bool is_from_tls_layer = source_file.ends_with("ssl_transport_security.cc");
  if (!is_handshake_failure && (record->severity != GPR_LOG_SEVERITY_ERROR || is_from_tls_layer))
    return;
  GrpcLogLine line = is_handshake_failure ? parse_handshake_failure(text)
                                          : GrpcLogLine{"gRPC says: " + std::string(text), ""};
  CapturedGrpcLog& captured_log = captured_grpc_log();
  const std::lock_guard lock(captured_log.mutex);
  if (captured_log.lines.size() < CapturedGrpcLog::kMaxLines)
    captured_log.lines.insert(std::move(line));
}

inline void start_grpc_log_capture(const PeerSecurity& security) {
  if (std::getenv("GRPC_VERBOSITY") != nullptr) return;
  gpr_set_log_function(&capture_grpc_log_line);
  if (security.has_tls()) gpr_set_log_verbosity(GPR_LOG_SEVERITY_DEBUG);
}

#else

inline void start_grpc_log_capture(const PeerSecurity&) {}

#endif
#undef SESHAT_GRPC_HAS_LOG_FUNCTION

inline std::vector<GrpcLogLine> take_grpc_log_lines() {
  CapturedGrpcLog& captured_log = captured_grpc_log();
  const std::lock_guard lock(captured_log.mutex);
  std::vector<GrpcLogLine> lines(captured_log.lines.begin(), captured_log.lines.end());
  captured_log.lines.clear();
  return lines;
}

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_CREDENTIALS_HPP
