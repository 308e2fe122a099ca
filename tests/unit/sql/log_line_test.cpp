#include "seshat/add_ons/sql/postgres/log_line.hpp"

#include <string>

#include "support/catch.hpp"

namespace seshat::postgres::log_line_test {
namespace {

TEST_CASE("a user name can't imitate the warning of an early commit", "[sql]") {
  const std::string line =
      "@7|01000|client backend|WARNING:  " + std::string(kSyncRepCancelWarnings[0]);
  CHECK(parse_log_line(line).reports_early_commit());
  CHECK_FALSE(parse_log_line("\t" + line).reports_early_commit());
  CHECK_FALSE(
      parse_log_line("@7|28000|client backend|FATAL:  role \"" + line).reports_early_commit());
}

TEST_CASE("only a failure of recovery itself shows that a copy is damaged", "[sql]") {
  CHECK(parse_log_line("@7|XX000|startup|PANIC:  could not locate a valid checkpoint")
            .reports_corruption());
  CHECK_FALSE(
      parse_log_line("@7|53100|startup|FATAL:  could not extend file").reports_corruption());
  CHECK_FALSE(
      parse_log_line("@7|58P01|postmaster|FATAL:  could not access file").reports_corruption());
}

TEST_CASE("the node's log gets failures of the server, and nothing that a session says", "[sql]") {
  CHECK(parse_log_line("@7|53100|checkpointer|ERROR:  could not write").reports_server_failure());
  CHECK(parse_log_line("@7|XX000|client backend|PANIC:  stuck spinlock").reports_server_failure());
  CHECK_FALSE(parse_log_line("@7|42601|client backend|ERROR:  at or near 'secret'")
                  .reports_server_failure());
  CHECK_FALSE(parse_log_line("@7|00000|postmaster|DETAIL:  Failed process was running: ALTER ROLE")
                  .reports_server_failure());
}

}  // namespace
}  // namespace seshat::postgres::log_line_test
