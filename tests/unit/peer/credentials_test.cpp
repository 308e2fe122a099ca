// By what nodes know each other: the secret of a call, and gRPC's words made into ours.
#include "seshat/peer/credentials.hpp"

#include <string>

#include "support/catch.hpp"

namespace seshat::credentials_test {
namespace {

using namespace seshat::peer_detail;
using seshat::PeerSecurity;

PeerSecurity with_secret(const std::string& secret) {
  PeerSecurity security;
  if (!secret.empty()) security.secrets = {secret};
  return security;
}

// What a call that says `secret` hears.
std::string refusal(const std::string& secret, const PeerSecurity& of) {
  const GrpcMetadata metadata = {{"user-agent", "grpc"}, {kSecretMetadataKey, secret}};
  return authentication_error(metadata, of).value_or("");
}

TEST_CASE("a call is let in with the same secret as the node's, or without where there is none",
          "[peer]") {
  const std::string secret("a \0secret of any bytes", 22);
  const GrpcMetadata none = {{"user-agent", "grpc"}};
  CHECK(!authentication_error(none, with_secret("")));
  CHECK(refusal(secret, with_secret(secret)).empty());
  CHECK_THAT(*authentication_error(none, with_secret(secret)), ContainsSubstring("sent no secret"));
  CHECK_THAT(refusal(secret, with_secret("")), ContainsSubstring("the called node has none"));
  CHECK_THAT(refusal("", with_secret("")), ContainsSubstring("the called node has none"));
  for (const std::string& wrong :
       {secret + "x", secret.substr(1), std::string(), std::string("x")}) {
    const std::string said = refusal(wrong, with_secret(secret));
    CHECK_THAT(said, ContainsSubstring("a wrong secret"));
    CHECK(said.find(secret) == std::string::npos);
  }
}

TEST_CASE("of several secrets the first is said, and each is accepted", "[peer]") {
  PeerSecurity changing;
  changing.secrets = {"new", "old"};
  for (const char* secret : {"new", "old"}) CHECK(refusal(secret, changing).empty());
  CHECK_THAT(refusal("older", changing), ContainsSubstring("a wrong secret"));
  CHECK(refusal(changing.secrets.front(), with_secret("new")).empty());
}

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
  CHECK_THAT(with_tls_advice("Socket closed", {}), EndsWith("then this node needs peer_tls too"));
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

}  // namespace

}  // namespace seshat::credentials_test
