// SPDX-License-Identifier: Apache-2.0
// seshat/peer/grpc_log.hpp - explains gRPC's errors, and collects its log lines for the node's log.
//
// Threads: any. Needs: libgrpc++.
#ifndef SESHAT_PEER_GRPC_LOG_HPP
#define SESHAT_PEER_GRPC_LOG_HPP

#include <grpcpp/version_info.h>

#if GRPC_CPP_VERSION_MAJOR == 1 && GRPC_CPP_VERSION_MINOR < 65
#define SESHAT_GRPC_HAS_LOG_FUNCTION
#include <grpc/support/log.h>
#else
#include <absl/log/globals.h>
#include <absl/log/initialize.h>
#include <absl/log/log_sink.h>
#include <absl/log/log_sink_registry.h>
#endif

#include <algorithm>
#include <array>
#include <compare>
#include <cstddef>
#include <cstdlib>
#include <mutex>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/text.hpp"
#include "seshat/config/peer_security.hpp"

namespace seshat::peer_detail {

// Returns gRPC's reason for a failed connection. Adds advice if the reason suggests a TLS problem.
[[nodiscard]] std::string with_tls_advice(const std::string& reason, const PeerSecurity& security);

// Starts to collect gRPC's log lines about handshakes and errors, instead of writing them to
// stderr. These lines are the only way for a listening node to learn of failed TLS handshakes. Does
// nothing if GRPC_VERBOSITY is set in the environment.
void start_grpc_log_capture(const PeerSecurity& security);
// Does the same for gRPC 1.65 and later, which logs through Abseil. This takes over Abseil's log
// for the whole process, so only main() may call it, and only once.
void start_abseil_log_capture();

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

  // Drops `line` if kMaxLines are waiting.
  void add(GrpcLogLine line) {
    const std::lock_guard lock(mutex);
    if (lines.size() < kMaxLines) lines.insert(std::move(line));
  }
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
  captured_grpc_log().add(std::move(line));
}

inline void start_grpc_log_capture(const PeerSecurity& security) {
  if (std::getenv("GRPC_VERBOSITY") != nullptr) return;
  gpr_set_log_function(&capture_grpc_log_line);
  if (security.has_tls()) gpr_set_log_verbosity(GPR_LOG_SEVERITY_DEBUG);
}

inline void start_abseil_log_capture() {}

#else

// Keeps errors and handshake failures for take_grpc_log_lines(). These versions of gRPC say neither
// who the other node was, nor which of the two has dialed.
class AbseilLogCapture final : public absl::LogSink {
  void Send(const absl::LogEntry& entry) override {
    const std::string text(entry.text_message());
    if (text.starts_with("Handshake failed")) {
      const std::string advice(tls_advice_for(text));
      captured_grpc_log().add({"a TLS handshake failed: " + (advice.empty() ? text : advice), ""});
    } else if (entry.log_severity() == absl::LogSeverity::kError &&
               entry.source_basename() != "ssl_transport_security.cc") {
      captured_grpc_log().add({"gRPC says: " + text, ""});
    }
  }
};

inline void start_grpc_log_capture(const PeerSecurity&) {}

inline void start_abseil_log_capture() {
  if (std::getenv("GRPC_VERBOSITY") != nullptr) return;
  absl::InitializeLog();
  absl::SetStderrThreshold(absl::LogSeverityAtLeast::kFatal);
  absl::AddLogSink(new AbseilLogCapture);  // gRPC's threads may log until the process ends
}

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

#endif  // SESHAT_PEER_GRPC_LOG_HPP
