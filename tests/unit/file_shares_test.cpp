// How the limit of open files is divided.
#include "seshat/config/open_file_budget.hpp"

#include <cstddef>

#include "support/catch.hpp"

namespace seshat::file_shares_test {

TEST_CASE("the shares of files never exceed the limit, and the store is served first", "[config]") {
  Config config;
  config.node.threads = 1;
  config.node.internal_addr = GENERATE("", "127.0.0.1:7379");
  const std::size_t program = open_file_budget_detail::base_descriptor_count(config);
  for (std::size_t limit = program + 66; limit < 20'000; limit += 1 + limit / 100) {
    INFO(limit);
    const OpenFileBudget shares = open_file_budget(config, limit);
    REQUIRE(program + shares.total_without_clients() + shares.client_files == limit);
    REQUIRE((limit < 256 || shares.store_files >= OpenFileBudget::kRecommendedStoreFiles));
  }
}

TEST_CASE("the shares of files are those of the documented table", "[config]") {
  Config config;
  config.node.threads = 1;
  CHECK(open_file_budget(config, 64).client_files == 10);
  CHECK(open_file_budget(config, 256).client_files == 80);
  CHECK(open_file_budget(config, 1024).client_files == 505);
  CHECK(open_file_budget(config, 12'068).client_files == 10'256);
}

}  // namespace seshat::file_shares_test
