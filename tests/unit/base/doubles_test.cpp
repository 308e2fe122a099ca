#include "seshat/base/doubles.hpp"

#include <bit>
#include <cstdint>
#include <string>
#include <string_view>

#include "support/catch.hpp"

namespace seshat::doubles_test {

TEST_CASE("the fallback for doubles reads what std::from_chars reads", "[doubles]") {
  const bool is_hex = GENERATE(false, true);
  for (const std::string_view text : {"0",
                                      "-0",
                                      "1.5",
                                      "-1.5e3",
                                      ".5",
                                      "5.",
                                      ".",
                                      "-",
                                      "",
                                      "+1",
                                      " 1",
                                      "1 ",
                                      "1e",
                                      "1e+",
                                      "1e+2x",
                                      "0x10",
                                      "1p4",
                                      "ff",
                                      "1.8p-1",
                                      "--1",
                                      "inf",
                                      "-INF",
                                      "infin",
                                      "infinity",
                                      "in",
                                      "1e9999",
                                      "1e-9999",
                                      "0.1",
                                      "1,5",
                                      "1-2",
                                      "4.9e-324",
                                      "1.7976931348623157e308",
                                      "9007199254740993"}) {
    INFO(text << (is_hex ? " (hexadecimal)" : ""));
    double expected = 7;
    double found = 7;
    const auto standard = read_double(text, expected, is_hex);
    const auto fallback = read_double_by_strtod(text, found, is_hex);
    CHECK(fallback.ec == standard.ec);
    CHECK(fallback.ptr - text.data() == standard.ptr - text.data());
    CHECK(std::bit_cast<std::uint64_t>(found) == std::bit_cast<std::uint64_t>(expected));
  }
}

}  // namespace seshat::doubles_test
