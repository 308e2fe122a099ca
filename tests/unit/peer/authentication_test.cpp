// Which calls a node accepts. tests/security tries the same with real connections.
#include "seshat/peer/authentication.hpp"

#include "support/catch.hpp"

namespace seshat::authentication_test {
namespace {

using namespace seshat::peer_detail;

// Derives the keys of each secret only once.
PeerCredentials node_with(std::vector<std::string> secrets, const std::string& certificate = {}) {
  static const PeerCredentials all = *PeerCredentials::derive({{}, {}, {}, {}, {"a", "b"}}, {});
  return *PeerCredentials::derive({certificate, {}, {}, {}, std::move(secrets)}, all);
}

Caller caller_with(const std::string& secret, bool is_certificate_derived = true) {
  const tls::SecretKeys keys = node_with({secret}).secret_keys.front();
  return {keys.certificate, is_certificate_derived, keys.proof_for(keys.certificate)};
}

bool accepts(const PeerCredentials& node, const Caller& caller) {
  return static_cast<bool>(node.authenticate(caller));
}

TEST_CASE("a call needs the proof of one of the node's current secrets", "[peer]") {
  CHECK(accepts(node_with({}), {}));
  CHECK(accepts(node_with({"a", "b"}), caller_with("b")));
  CHECK_FALSE(accepts(node_with({"a"}), caller_with("b")));
  CHECK_FALSE(accepts(node_with({"a"}), {}));
}

TEST_CASE("a proof is worthless with another certificate, or without one", "[peer]") {
  Caller thief = caller_with("a", false);
  REQUIRE(accepts(node_with({"a"}, "PEM"), thief));
  thief.certificate = caller_with("b").certificate;
  CHECK_FALSE(accepts(node_with({"a"}, "PEM"), thief));
  CHECK_FALSE(accepts(node_with({"a"}), {.proof = thief.proof}));
  CHECK_FALSE(accepts(node_with({"a"}, "PEM"), {.certificate = "malformed"}));
}

TEST_CASE("only a node without a secret and a certificate allows plaintext", "[peer]") {
  CHECK(node_with({}).allows(AuthMethod::kNone));
  CHECK_FALSE(node_with({"a"}).allows(AuthMethod::kNone));
  CHECK_FALSE(node_with({}, "PEM").allows(AuthMethod::kNone));
}

TEST_CASE("only in a transition is the secret or a certificate enough alone", "[peer]") {
  PeerCredentials node = node_with({"a"}, "PEM");
  for (const bool is_in_transition : {false, true}) {
    node.security.is_in_transition = is_in_transition;
    CHECK(accepts(node, caller_with("a")) == is_in_transition);
    CHECK(accepts(node, {.certificate = "PEM"}) == is_in_transition);
    CHECK_FALSE(accepts(node, caller_with("b")));
    CHECK_FALSE(accepts(node, {}));
  }
}

TEST_CASE("every release derives the same keys from a secret", "[peer]") {
  const tls::SecretKeys keys = node_with({"a"}).secret_keys.front();
  CHECK(sha256_hex(keys.proof_for(keys.ca_certificate)) ==
        "c832250a522fea39ddf36bbacf00a70ffa61f33651b5c4d1dc5b5e3ada8f84bc");
}

}  // namespace
}  // namespace seshat::authentication_test
