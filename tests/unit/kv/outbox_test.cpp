#include "seshat/kv/outbox.hpp"

#include <cstdint>
#include <map>
#include <string>

#include "support/catch.hpp"

namespace seshat::outbox::outbox_test {
namespace {

TEST_CASE("a row of the outbox is executed once, also after a restart", "[outbox]") {
  Mark mark;
  CHECK(mark.advance(5, 10));
  Mark restarted(mark.row());
  CHECK_FALSE(restarted.advance(5, 10));
  CHECK(restarted.advance(5, 11));
  CHECK(restarted.advance(6, 3));         // a slow transaction has committed an old id
  CHECK_FALSE(restarted.advance(5, 11));  // an old leader's request arrives late
}

TEST_CASE("a leader that repeats a batch learns its errors", "[outbox]") {
  Mark mark;
  REQUIRE(mark.advance(5, 10));
  mark.record_reply("+OK\r\n");
  REQUIRE(mark.advance(5, 11));
  mark.record_reply("-WRONGTYPE not a list\r\n");
  CHECK(errors_by_id(Mark(mark.row()).errors_of_batch(5)) ==
        std::map<std::uint64_t, std::string>{{11, "WRONGTYPE not a list"}});
  REQUIRE(mark.advance(6, 12));
  CHECK(mark.errors_of_batch(6).empty());
}

}  // namespace
}  // namespace seshat::outbox::outbox_test
