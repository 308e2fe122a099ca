// SPDX-License-Identifier: Apache-2.0
// seshat/peer/credentials.hpp - TLS and the shared secret between nodes, and readable errors about
// both.
//
//   dialer    open_channel() ── TLS, if configured ──> server_credentials()    listener
//             add_secret()   ── with every call ─────> why_rejected()
//
// TLS is mutual: both sides present a certificate signed by the authority in peer_tls.ca_file. The
// secret is sent as metadata of each call and compared in constant time. Without TLS, anyone who
// can read the network, or listen at an address that a node dials, can read the secret.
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

// Newer versions of gRPC log through Abseil, and their log lines are left alone.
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

// The suffix "-bin" allows any bytes.
inline constexpr const char* kSecretName = "seshat-secret-bin";

// A channel to `addr`, with TLS if `security` has it.
[[nodiscard]] std::shared_ptr<grpc::Channel> open_channel(const std::string& addr,
                                                          const PeerSecurity& security,
                                                          grpc::ChannelArguments arguments);
// Each new connection uses the current certificate of `security`, which must outlive the server.
[[nodiscard]] std::shared_ptr<grpc::ServerCredentials> server_credentials(
    const CurrentSecurity& security);

// Call it before the call starts.
void add_secret(grpc::ClientContext& context, const PeerSecurity& security);

using Metadata = std::multimap<grpc::string_ref, grpc::string_ref>;
// Why a call with this metadata is rejected, as a text for the caller; nullopt: it is accepted.
[[nodiscard]] std::optional<std::string> why_rejected(const Metadata& metadata,
                                                      const PeerSecurity& security);

// Adds an explanation to gRPC's reason for a failed connection, if there is a better one.
[[nodiscard]] std::string explained(const std::string& reason, const PeerSecurity& security);

// A listener learns about failed handshakes only from gRPC's log. From here on, log lines about
// handshakes and errors are collected instead of written to stderr. If GRPC_VERBOSITY is set in the
// environment, nothing changes.
void collect_grpc_log(const PeerSecurity& security);

struct GrpcLogLine {
  std::string text;  // for log lines
  std::string from;  // "ipv4:10.0.0.1:34567"; empty: unknown

  friend auto operator<=>(const GrpcLogLine&, const GrpcLogLine&) = default;
};
// Lines collected since the last call: a few at most, without duplicates.
[[nodiscard]] std::vector<GrpcLogLine> take_grpc_log();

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
  options.pem_root_certs = security.authority;
  options.pem_private_key = security.private_key;
  options.pem_cert_chain = security.certificate;
  if (!security.server_name.empty()) arguments.SetSslTargetNameOverride(security.server_name);
  return grpc::CreateCustomChannel(addr, grpc::SslCredentials(options), arguments);
}

// Only the credentials of gRPC's C core can change their certificate. This class takes their ownership.
template <class Base = grpc::ServerCredentials>
class CoreCredentials final : public Base {
 public:
  explicit CoreCredentials(grpc_server_credentials* core) : Base(core) {}
};

// In older versions of gRPC, the base class is only an interface.
template <class Base>
  requires std::is_abstract_v<Base>
class CoreCredentials<Base> final : public Base {
 public:
  explicit CoreCredentials(grpc_server_credentials* core) : core_(core) {}
  CoreCredentials(const CoreCredentials&) = delete;
  CoreCredentials& operator=(const CoreCredentials&) = delete;
  ~CoreCredentials() override { grpc_server_credentials_release(core_); }

  void SetAuthMetadataProcessor(
      const std::shared_ptr<grpc::AuthMetadataProcessor>& /*processor*/) override {}

 private:
  int AddPortToServer(const std::string& addr, grpc_server* server) override {
    return grpc_server_add_http2_port(server, addr.c_str(), core_);
  }

  grpc_server_credentials* const core_;
};

// gRPC calls this before each handshake. `security` is a CurrentSecurity.
inline grpc_ssl_certificate_config_reload_status fetch_certificate(
    void* security, grpc_ssl_server_certificate_config** config) {
  const auto now = static_cast<const CurrentSecurity*>(security)->get();
  const grpc_ssl_pem_key_cert_pair pair = {now->private_key.c_str(), now->certificate.c_str()};
  *config = grpc_ssl_server_certificate_config_create(now->authority.c_str(), &pair, 1);
  return GRPC_SSL_CERTIFICATE_CONFIG_RELOAD_NEW;
}

inline std::shared_ptr<grpc::ServerCredentials> server_credentials(
    const CurrentSecurity& security) {
  if (!security.get()->has_tls()) return grpc::InsecureServerCredentials();
  return std::make_shared<CoreCredentials<>>(grpc_ssl_server_credentials_create_with_options(
      grpc_ssl_server_credentials_create_options_using_config_fetcher(
          GRPC_SSL_REQUEST_AND_REQUIRE_CLIENT_CERTIFICATE_AND_VERIFY, &fetch_certificate,
          const_cast<CurrentSecurity*>(&security))));  // NOLINT(*-const-cast): gRPC takes a void*
}

inline void add_secret(grpc::ClientContext& context, const PeerSecurity& security) {
  if (!security.secrets.empty()) context.AddMetadata(kSecretName, security.secrets.front());
}

inline std::optional<std::string> why_rejected(const Metadata& metadata,
                                               const PeerSecurity& security) {
  const auto said = metadata.find(kSecretName);
  if (said == metadata.end()) {
    if (security.secrets.empty()) return std::nullopt;
    return "the calling node sent no secret, but this cluster has one: set cluster.secret or "
           "cluster.secret_file there";
  }
  if (security.secrets.empty()) {
    return "the calling node sent a secret, but the called node has none: set cluster.secret or "
           "cluster.secret_file on every node";
  }
  const std::string_view given(said->second.data(), said->second.size());
  bool is_known = false;
  for (const std::string& secret : security.secrets) {
    is_known = same_secret(given, secret) || is_known;  // always compares all
  }
  if (is_known) return std::nullopt;
  return "the calling node sent a wrong secret: cluster.secret or cluster.secret_file must be the "
         "same on every node";
}

// ---- Explanations -------------------------------------------------------------------------------

struct Explanation {
  std::string_view sign;  // a part of gRPC's text, in lower case
  std::string_view words;
};

inline constexpr auto kExplanations = std::to_array<Explanation>({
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

// Some libraries write the same words in capitals and with underscores.
inline std::string normalised(std::string_view text) {
  std::string out = to_lower(text);
  std::ranges::replace(out, '_', ' ');
  return out;
}

// Empty: there is no better explanation.
inline std::string_view explanation_of(std::string_view text) {
  const std::string normal = normalised(text);
  for (const Explanation& each : kExplanations) {
    if (normal.find(each.sign) != std::string::npos) return each.words;
  }
  return {};
}

inline std::string explained(const std::string& reason, const PeerSecurity& security) {
  if (const std::string_view words = explanation_of(reason); !words.empty()) {
    return std::string(words) + " (" + reason + ")";
  }
  // A node that rejects a certificate or requires TLS often just closes the connection.
  const bool hung_up = reason.find("Socket closed") != std::string::npos ||
                       reason.find("Connection reset") != std::string::npos;
  if (!hung_up) return reason;
  return reason + (security.has_tls()
                       ? "; perhaps it does not accept this node's certificate (see its log)"
                       : "; perhaps it speaks TLS: then this node needs peer_tls too");
}

struct GrpcLog {
  static constexpr std::size_t kMax = 16;
  std::mutex mutex;
  std::set<GrpcLogLine> words;
};

// Never destroyed: gRPC's threads may log until the process ends.
inline GrpcLog& grpc_log() {
  static GrpcLog& words = *new GrpcLog;
  return words;
}

// The quoted text after `name`, if any.
inline std::string quoted_behind(std::string_view text, std::string_view name) {
  const std::size_t found = text.find(name);
  if (found == std::string_view::npos) return {};
  const std::string_view rest = text.substr(found + name.size());
  return std::string(rest.substr(0, rest.find('"')));
}

// Parses a listener's line: "Handshaking failed: UNKNOWN:why {created_time:...,
// target_address:"who"}"
inline GrpcLogLine handshake_line(std::string_view text) {
  std::string why(explanation_of(text));
  if (why.empty() && text.find("Socket closed") != std::string_view::npos) {
    why =
        "it closed the connection; perhaps it does not accept this node's certificate (see its "
        "log)";
  }
  if (why.empty()) why = text.substr(0, text.find(" {"));
  return {"refused a node: the TLS handshake failed: " + why,
          quoted_behind(text, "target_address:\"")};
}

#ifdef SESHAT_GRPC_HAS_LOG_FUNCTION

inline void collect_grpc_line(gpr_log_func_args* said) {
  const std::string_view file = said->file;
  const std::string_view text = said->message;
  const bool is_listeners = file.ends_with("chttp2_server.cc");
  const bool is_handshake = is_listeners && text.starts_with("Handshaking failed");
  // When TLS fails a handshake, the listener's own line follows, or the dialer's call fails.
  const bool is_doubled = file.ends_with("ssl_transport_security.cc");
  if (!is_handshake && (said->severity != GPR_LOG_SEVERITY_ERROR || is_doubled)) return;
  GrpcLogLine word =
      is_handshake ? handshake_line(text) : GrpcLogLine{"gRPC says: " + std::string(text), ""};
  GrpcLog& kept = grpc_log();
  const std::lock_guard lock(kept.mutex);
  if (kept.words.size() < GrpcLog::kMax) kept.words.insert(std::move(word));
}

inline void collect_grpc_log(const PeerSecurity& security) {
  if (std::getenv("GRPC_VERBOSITY") != nullptr) return;
  gpr_set_log_function(&collect_grpc_line);
  if (security.has_tls()) gpr_set_log_verbosity(GPR_LOG_SEVERITY_DEBUG);
}

#else

inline void collect_grpc_log(const PeerSecurity&) {}

#endif
#undef SESHAT_GRPC_HAS_LOG_FUNCTION

inline std::vector<GrpcLogLine> take_grpc_log() {
  GrpcLog& kept = grpc_log();
  const std::lock_guard lock(kept.mutex);
  std::vector<GrpcLogLine> words(kept.words.begin(), kept.words.end());
  kept.words.clear();
  return words;
}

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_CREDENTIALS_HPP
