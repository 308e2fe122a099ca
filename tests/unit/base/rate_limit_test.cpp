// How much is allowed in each second.
#include "seshat/base/clock.hpp"

#include <cstdint>

#include "support/catch.hpp"

namespace seshat::rate_limit_test {

TEST_CASE("a limit allows the first things in each second") {
  RateLimiter limit(2);
  CHECK(limit.try_acquire(5'000'000));
  CHECK(limit.try_acquire(5'999'999));
  CHECK_FALSE(limit.try_acquire(5'999'999));
  CHECK(limit.try_acquire(6'000'000));
  CHECK(limit.try_acquire(6'000'000));
  CHECK_FALSE(limit.try_acquire(6'000'000));
}

}  // namespace seshat::rate_limit_test
