#include "seshat/add_ons/sql/server/activity.hpp"

#include "support/catch.hpp"

namespace seshat::sql_server::activity_test {

// Sends a message of each type, one byte at a time.
void send(SessionActivity& activity, std::string_view types) {
  for (const char type : types) {
    for (const char byte : pgwire::MessageBuilder().add_cstring("body").to_message(type))
      REQUIRE(activity.on_request({&byte, 1}));
  }
}

TEST_CASE("an SQL session ends only when all its requests are answered", "[sql]") {
  const auto [types, reply_count] =
      GENERATE(table<std::string, int>({{"Q", 1}, {"PBESPBES", 2}, {"Qddc", 1}, {"PBESdcS", 1}}));
  SessionActivity activity;
  send(activity, types);
  for (int i = 0; i < reply_count; ++i) {
    CHECK(!activity.try_end());
    activity.on_ready(1, 'I');
  }
  CHECK(activity.try_end());
  CHECK(!activity.on_request("Q"));
}

TEST_CASE("a stop waits for a session's open transaction, but not for its next one", "[sql]") {
  SessionActivity activity;
  send(activity, "Q");
  activity.on_ready(1, 'T');
  CHECK(!activity.has_finished_transaction());
  send(activity, "Q");
  activity.on_ready(1, 'I');
  send(activity, "PBEH");
  CHECK(activity.has_finished_transaction());
  CHECK(!activity.try_end());
}

}  // namespace seshat::sql_server::activity_test
