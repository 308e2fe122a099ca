// Counting durations in buckets.
#include "seshat/base/histogram.hpp"

#include "support/catch.hpp"

namespace seshat::histogram_test {

TEST_CASE("a histogram counts how many durations were shorter than a power of two", "[histogram]") {
  Histogram took;
  for (const std::uint64_t us : {0, 1, 2, 3, 4, 1023, 1024}) took.add(us);
  CHECK(took.count_below_pow2(0) == 1);
  CHECK(took.count_below_pow2(1) == 2);
  CHECK(took.count_below_pow2(2) == 4);
  CHECK(took.count_below_pow2(3) == 5);
  CHECK(took.count_below_pow2(10) == 6);
  CHECK(took.count_below_pow2(11) == 7);
  CHECK(took.count() == 7);
  CHECK(took.sum_us() == 2057);
}

TEST_CASE("a histogram counts durations of any length", "[histogram]") {
  Histogram took;
  took.add(std::uint64_t{1} << 50);
  CHECK(took.count_below_pow2(30) == 0);
  CHECK(took.count() == 1);
  took.add(took);
  CHECK(took.count() == 2);
}

TEST_CASE("a percentile is rounded up to a power of two", "[histogram]") {
  Histogram took;
  CHECK(took.percentile_us(500) == 0);
  took.add(0);
  CHECK(took.percentile_us(500) == 1);
  for (int i = 0; i < 98; ++i) took.add(5);
  took.add(std::uint64_t{1} << 50);
  CHECK(took.percentile_us(0) == 1);
  CHECK(took.percentile_us(500) == 8);
  CHECK(took.percentile_us(990) == 8);
  CHECK(took.percentile_us(991) == std::uint64_t{1} << 31);
}

}  // namespace seshat::histogram_test
