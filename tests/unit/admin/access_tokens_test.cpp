// Tokens for event streams: who accepts them, and until when.
#ifdef SESHAT_WITH_HTTP

#include <string>

#include "seshat/add_ons/http/browser_access.hpp"
#include "support/catch.hpp"

namespace seshat::access_tokens_test {

TEST_CASE("every node with the same password accepts a token for a minute", "[admin]") {
  AccessTokens one;
  AccessTokens other;
  const std::string token = one.issue("s3cret", 1000);
  CHECK(other.is_valid(token, "s3cret", 1000));
  CHECK(other.is_valid(token, "s3cret", 990));   // its clock is behind
  CHECK(other.is_valid(token, "s3cret", 1070));  // or ahead
  CHECK_FALSE(other.is_valid(token, "s3cret", 1071));
  CHECK_FALSE(other.is_valid(token, "other", 1000));
  CHECK_FALSE(other.is_valid(token, "", 1000));
}

TEST_CASE("forged tokens are refused", "[admin]") {
  AccessTokens tokens;
  const std::string token = tokens.issue("s3cret", 1000);
  CHECK(token.starts_with("1060."));
  CHECK_FALSE(tokens.is_valid("9" + token, "s3cret", 1000));  // a later end
  CHECK_FALSE(tokens.is_valid(token + "0", "s3cret", 1000));
  CHECK_FALSE(tokens.is_valid(token.substr(0, token.size() - 1), "s3cret", 1000));
  for (const char* text : {"", ".", "1060", "1060.", "s3cret", "-1.0"}) {
    INFO(text);
    CHECK_FALSE(tokens.is_valid(text, "s3cret", 1000));
  }
}

}  // namespace seshat::access_tokens_test
#endif
