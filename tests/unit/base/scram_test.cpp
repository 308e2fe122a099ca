#include "seshat/base/scram.hpp"

#include <string>

#include "support/catch.hpp"

namespace seshat::scram_test {

// Python's hashlib and hmac have computed it.
constexpr const char* kHashOfPencil =
    "SCRAM-SHA-256$4096:MDEyMzQ1Njc4OWFiY2RlZg==$nQpbZ77WudtqufPwikHXGRt6g2QJ4zns8bZLw273DRM=:"
    "jn2amWP1q1h+jgjy0YTO14S6/F02SV7taipOeB7ef20=";

TEST_CASE("a password is hashed as PostgreSQL stores it (RFC 5802 §3)", "[base]") {
  CHECK(scram_hash("pencil", "0123456789abcdef") == kHashOfPencil);
}

TEST_CASE("a password is recognized in a hash with a salt of any length", "[base]") {
  const std::string hash = scram_hash("pencil", std::string(GENERATE(1U, 2U, 3U, 16U), '\xff'));
  CHECK(is_scram_hash_of(hash, "pencil"));
  CHECK_FALSE(is_scram_hash_of(hash, "pen"));
  CHECK_FALSE(is_scram_hash_of("", "pencil"));
}

TEST_CASE("a hash that was cut off is not taken for one", "[base]") {
  const std::string hash = kHashOfPencil;
  CHECK(is_scram_hash(hash));
  for (std::size_t size = 0; size < hash.size(); ++size)
    CHECK_FALSE(is_scram_hash(hash.substr(0, size)));
}

}  // namespace seshat::scram_test
