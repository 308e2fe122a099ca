// A few fixed seeds of the simulator for SQL. `make sim-sql` runs more, and the deliberate bugs.
#include <cstdint>

#include "sim/sql/simulation.hpp"
#include "support/catch.hpp"

namespace seshat::sql_sim {
namespace {

TEST_CASE("SQL loses no commit, shows no stale row, and runs at_commit once, under faults") {
  std::uint64_t timelines = 0;
  for (std::uint64_t seed = 1; seed <= 100; ++seed) {
    INFO("seed " << seed);
    REQUIRE_NOTHROW(timelines += Simulation(seed).run().timelines);
  }
  CHECK(timelines > 300);
}

TEST_CASE("a node that has deleted its SQL database for a clone does not try to start it") {
  CHECK_NOTHROW(Simulation(2'143'715'155).run());
}

}  // namespace
}  // namespace seshat::sql_sim
