// Certificates for gRPC, and explanations of its errors.
#include "seshat/peer/credentials.hpp"

#include <string>

#include "seshat/peer/grpc_log.hpp"
#include "support/catch.hpp"

namespace seshat::credentials_test {
namespace {

using namespace seshat::peer_detail;
using seshat::PeerSecurity;

TEST_CASE("why nodes do not come together is said in words that somebody can act upon", "[peer]") {
  PeerSecurity tls;
  tls.certificate = "PEM";
  const auto starts = [](const std::string& words) { return StartsWith(words); };
  CHECK_THAT(
      with_tls_advice(
          "Ssl handshake failed: error:0A000086:SSL routines::certificate verify failed", tls),
      starts("the other node's certificate is not accepted: "));
  CHECK_THAT(with_tls_advice(
                 "SSL_ERROR_SSL: error:1000007d:OPENSSL_internal:CERTIFICATE_VERIFY_FAILED", tls),
             starts("the other node's certificate is not accepted: "));
  CHECK_THAT(with_tls_advice("Peer name 10.0.0.1 is not in peer certificate", tls),
             starts("the other node's certificate does not contain the host that was dialed"));
  CHECK_THAT(with_tls_advice("SSL routines::wrong version number", tls),
             starts("the other node does not speak TLS"));
  CHECK_THAT(with_tls_advice("Socket closed", tls), EndsWith("(see its log)"));
  CHECK_THAT(with_tls_advice("Socket closed", {}),
             EndsWith("then this node needs the secret or peer_tls too"));
  CHECK(with_tls_advice("no answer within 5000 ms", tls) == "no answer within 5000 ms");
}

TEST_CASE("what gRPC logs of a handshake says who it was, and the same each time", "[peer]") {
  const auto line = [](const std::string& time, const std::string& port) {
    return "Handshaking failed: UNKNOWN:Handshake read failed {created_time:\"" + time +
           "\", children:[INTERNAL:Socket closed {target_address:\"ipv4:10.0.0.1:" + port + "\"}]}";
  };
  const GrpcLogLine first = parse_handshake_failure(line("1", "1000"));
  const GrpcLogLine second = parse_handshake_failure(line("2", "2000"));
  CHECK(first.text == second.text);
  CHECK(first.remote_addr == "ipv4:10.0.0.1:1000");
  const GrpcLogLine other =
      parse_handshake_failure("Handshaking failed: UNKNOWN:something new {created_time:3}");
  CHECK(other.text ==
        "refused a node: the TLS handshake failed: Handshaking failed: "
        "UNKNOWN:something new");
  CHECK(other.remote_addr.empty());
}

TEST_CASE("gRPC gets the certificates once after each load, not for each handshake", "[peer]") {
  ReloadablePeerCredentials credentials;
  ServerCertificates certificates(credentials);
  for (int load = 0; load < 2; ++load) {
    REQUIRE(credentials.load({}));
    CHECK(certificates.take_if_changed() == credentials.get());
    CHECK(certificates.take_if_changed() == nullptr);
  }
}

}  // namespace

}  // namespace seshat::credentials_test
