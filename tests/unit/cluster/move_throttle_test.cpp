// SPDX-License-Identifier: Apache-2.0
#include "seshat/cluster/move_throttle.hpp"

#include "support/catch.hpp"

namespace seshat::move_throttle_test {
namespace {

// Returns the percentage of a minute in which a move works, at 100 MB/s. The activities are those of one
// millisecond.
std::uint64_t percent_of_work(ClientActivity in_work, ClientActivity in_pause,
                              std::uint64_t mb_per_sec = 0) {
  MoveThrottle pace;
  ClientActivity total;
  std::uint64_t worked_ms = 0;
  for (std::uint64_t now_ms = 1'000'000; now_ms < 1'060'000; ++now_ms) {
    const bool pauses = pace.must_pause(now_ms, mb_per_sec, [&] { return total; });
    const ClientActivity& more = pauses ? in_pause : in_work;
    total = {total.request_count + more.request_count + 1, total.reply_count + more.reply_count,
             total.total_latency_us + more.total_latency_us};
    pace.count_migration_log_entry();
    pace.record_sent_bytes((100 << 20) / 1000);  // in a pause, it copies the changes of clients
    if (!pauses) ++worked_ms;
  }
  return (worked_ms + 300) / 600;
}

TEST_CASE("a move pauses for longer the more it delays clients", "[shards]") {
  CHECK(percent_of_work({}, {}) == 100);
  CHECK(percent_of_work({1, 1, 1000}, {1, 1, 1000}) == 80);
  CHECK(percent_of_work({1, 1, 3000}, {1, 1, 1000}) == 18);  // the mean is then 1.18 times as long
  CHECK(percent_of_work({1, 1, 900'000}, {1, 1, 1000}) == 15);
}

TEST_CASE("a move also pauses for clients that its node can't time", "[shards]") {
  CHECK(percent_of_work({50}, {100}) == 29);
}

TEST_CASE("a move spares clients that stay slow for a while after its work", "[shards]") {
  MoveThrottle pace;
  ClientActivity total;
  std::uint64_t slow_until_ms = 0;
  for (std::uint64_t now_ms = 1; now_ms <= 60'000; ++now_ms) {
    if (!pace.must_pause(now_ms, 0, [&] { return total; })) slow_until_ms = now_ms + 150;
    total.request_count += now_ms < slow_until_ms ? 50 : 100;
  }
  CHECK(total.request_count / 60'000 >= 75);
}

TEST_CASE("a move with a fixed rate ignores the clients", "[shards]") {
  CHECK(percent_of_work({}, {}, 10) == 10);
  CHECK(percent_of_work({1, 1, 900'000}, {1, 1, 1000}, 1000) == 100);
}

}  // namespace
}  // namespace seshat::move_throttle_test
