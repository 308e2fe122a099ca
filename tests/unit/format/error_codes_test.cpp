// The codes at the beginning of error texts.
#include "seshat/format/error_codes.hpp"

#include "support/catch.hpp"

namespace seshat::error_codes_test {

TEST_CASE("the code of an error does not depend on its explanation", "[errors]") {
  for (const auto& spelling : error_code_detail::kSpellings) {
    CHECK(parse_error_code(format_error(spelling.code)) == spelling.code);
    CHECK(parse_error_code(format_error(spelling.code, "any words")) == spelling.code);
  }
}

TEST_CASE("an error that only resembles a code has none", "[errors]") {
  CHECK(parse_error_code("ERR timeout is negative") == ErrorCode::kOther);
  CHECK(parse_error_code("ERR Function not found") == ErrorCode::kOther);
  CHECK(parse_error_code("CONFLICTING") == ErrorCode::kOther);
}

}  // namespace seshat::error_codes_test
