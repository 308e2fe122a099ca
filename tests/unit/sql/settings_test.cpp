#include "seshat/add_ons/sql/settings_text.hpp"

#include "support/catch.hpp"

namespace seshat::config::sql_settings_test {
namespace {

TEST_CASE("sql.settings takes several settings, with or without quotes", "[sql]") {
  const auto parsed = parse_sql_settings(" Work_Mem=8MB; search_path = 'a, b'\nx.y = ;");
  REQUIRE(parsed);
  CHECK(*parsed == SqlSettings{{"work_mem", "8MB"}, {"search_path", "a, b"}, {"x.y", ""}});
}

TEST_CASE("sql.settings can't turn off what durability depends on", "[sql]") {
  for (const char* text :
       {"fsync = off", "FSYNC=off", "a = b\nsynchronous_standby_names = ''", "fsync off # = x",
        "include = other.conf", "recovery_target_lsn = 0/1"}) {
    CAPTURE(text);
    CHECK_FALSE(parse_sql_settings(text));
  }
}

TEST_CASE("sql.settings refuses what would have no effect, and names what has", "[sql]") {
  CHECK(parse_sql_settings("hot_standby_feedback = on")
            .error()
            .text.ends_with("sql.max_replica_delay_ms"));
  CHECK(parse_sql_settings("archive_command = x").error().text.ends_with("sql.archive_dir"));
  CHECK_FALSE(parse_sql_settings("tcp_keepalives_idle = soon"));
  CHECK(parse_tcp_setting("tcp_keepalives_idle", "2 min") == 120);
  CHECK(parse_tcp_setting("tcp_user_timeout", "3s") == 3000);
}

}  // namespace
}  // namespace seshat::config::sql_settings_test
