// The command line of the program `sim`.
#include "sim/driver/driver.hpp"

#include "support/catch.hpp"

namespace seshat::sim::driver_test {

TEST_CASE("the simulator reads its seed, and refuses an unknown flag", "[sim]") {
  const auto valid = parse({"--seed", "7"});
  CHECK(valid.wrong.empty());
  CHECK(valid.seed == 7);
  CHECK_FALSE(parse({"--sede", "7"}).wrong.empty());
}

}  // namespace seshat::sim::driver_test
