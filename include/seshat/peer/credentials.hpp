// SPDX-License-Identifier: Apache-2.0
// seshat/peer/credentials.hpp - passes a node's credentials to gRPC, and explains gRPC's errors.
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
#include <chrono>
#include <compare>
#include <cstddef>
#include <cstdlib>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <thread>
#include <type_traits>
#include <utility>
#include <vector>

#include "seshat/base/text.hpp"
#include "seshat/config/peer_security.hpp"
#include "seshat/peer/authentication.hpp"

namespace seshat::peer_detail {

// Keys of a call's metadata. The suffix "-bin" lets gRPC accept any bytes as the value.
inline constexpr const char* kProofMetadataKey = "seshat-proof-bin";
inline constexpr const char* kSecretMetadataKey = "seshat-secret-bin";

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
// real changes are reported, and only after earlier handshakes have had time to take the context.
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
  // Release 1.1 ignores the proof. A later release sees from it that the caller is no node of 1.1.
  context.AddMetadata(
      kProofMetadataKey,
      keys.proof_for(is_derived ? keys.certificate : credentials.security.certificate));
  if (method == AuthMethod::kSentSecret)
    context.AddMetadata(kSecretMetadataKey, credentials.security.secrets.front());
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
          metadata(kProofMetadataKey), metadata(kSecretMetadataKey)};
}

// ---- Explanations -------------------------------------------------------------------------------

inline constexpr std::string_view kNoTlsAdvice =
    "the other node does not speak TLS: it lacks the cluster's secret or peer_tls, or runs a "
    "release before 1.2";

struct TlsErrorAdvice {
  std::string_view error_substring;  // a substring of gRPC's error text, in lower case
  std::string_view advice;
};

inline constexpr auto kTlsErrorAdvice = std::to_array<TlsErrorAdvice>({
    {"is not in peer certificate",
     "the other node's certificate does not contain the host that was dialed: create certificates "
     "that do, or set peer_tls.server_name to a name that all of them contain"},
    {"certificate verify failed",
     "the other node's certificate is not accepted: both nodes need the same secret, or "
     "certificates that are valid now and signed by an authority in peer_tls.ca_file"},
    {"wrong version number", kNoTlsAdvice},
    {"peer did not return a certificate",
     "the other node sent no certificate: every node needs the cluster's secret or peer_tls"},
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
  return reason +
         (security.has_tls()
              ? "; perhaps it does not accept this node's secret or certificate (see its log)"
              : "; perhaps it speaks TLS: then this node needs the secret or peer_tls too");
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
        "it closed the connection; perhaps it does not accept this node's secret or certificate "
        "(see its log)";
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
