// usage: sim_sql FIRST_SEED COUNT. Ends with 1 at the first violation.
#include <cstdint>
#include <iostream>

#include "seshat/add_ons.hpp"
#include "seshat/base/text.hpp"
#include "seshat/kv.hpp"  // the state machine for keys needs its functions to link
#include "sim/sql/simulation.hpp"

int main(int argc, char** argv) {
  namespace sim = seshat::sql_sim;
  seshat::install_add_ons({seshat::add_ons::types(), seshat::add_ons::script()});
  const auto first = seshat::parse_number<std::uint64_t>(argc == 3 ? argv[1] : "");
  const auto count = seshat::parse_number<std::uint64_t>(argc == 3 ? argv[2] : "");
  if (!first || !count) {
    std::cerr << "usage: sim_sql FIRST_SEED COUNT\n";
    return 2;
  }
  sim::Counts all;
  for (std::uint64_t seed = *first; seed < *first + *count; ++seed) {
    try {
      const sim::Counts counts = sim::Simulation(seed).run();
      all.commits += counts.commits;
      all.timelines += counts.timelines;
      all.effects += counts.effects;
    } catch (const sim::Violation& violation) {
      std::cout << "seed " << seed << ": " << violation.what() << "\n";
      return 1;
    }
  }
  std::cout << *count << " seeds without a violation: " << all.commits << " commits, "
            << all.timelines << " timelines, " << all.effects << " effects of at_commit\n";
  return 0;
}
