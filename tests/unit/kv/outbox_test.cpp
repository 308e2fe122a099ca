#include "seshat/kv/outbox.hpp"

#include <cstdint>
#include <map>
#include <string>

#include "support/catch.hpp"

namespace seshat::outbox::outbox_test {
namespace {

TEST_CASE("a row of the outbox is executed once, also after a restart", "[outbox]") {
  DeliveryProgress mark;
  CHECK(mark.try_mark_executed(5, 10));
  DeliveryProgress restarted(mark.serialize());
  CHECK_FALSE(restarted.try_mark_executed(5, 10));
  CHECK(restarted.try_mark_executed(5, 11));
  CHECK(restarted.try_mark_executed(6, 3));         // a slow transaction has committed an old id
  CHECK_FALSE(restarted.try_mark_executed(5, 11));  // an old leader's request arrives late
}

TEST_CASE("a leader that repeats a batch learns its errors", "[outbox]") {
  DeliveryProgress mark;
  REQUIRE(mark.try_mark_executed(5, 10));
  mark.record_if_error("+OK\r\n");
  REQUIRE(mark.try_mark_executed(5, 11));
  mark.record_if_error("-WRONGTYPE not a list\r\n");
  CHECK(parse_errors_by_row_id(DeliveryProgress(mark.serialize()).errors_of_batch(5)) ==
        std::map<std::uint64_t, std::string>{{11, "WRONGTYPE not a list"}});
  REQUIRE(mark.try_mark_executed(6, 12));
  CHECK(mark.errors_of_batch(6).empty());
}

}  // namespace
}  // namespace seshat::outbox::outbox_test
