// A thread that repeats its work.
#include "seshat/base/thread_pool.hpp"

#include <chrono>
#include <future>
#include <thread>

#include "support/catch.hpp"

namespace seshat::periodic_thread_test {

TEST_CASE("the work is repeated after each pause", "[threads]") {
  std::promise<void> third_time;
  int times = 0;
  PeriodicThread thread;
  thread.start("test", std::chrono::milliseconds(1), [&] {
    if (++times == 3) third_time.set_value();
  });
  CHECK(third_time.get_future().wait_for(std::chrono::seconds(20)) == std::future_status::ready);
}

// The delays differ, so that stop() comes before the pause begins, while it begins, and during it.
TEST_CASE("stop() ends a pause at once", "[threads]") {
  const auto began = std::chrono::steady_clock::now();
  int times = 0;
  for (int i = 0; i < 50; ++i) {
    PeriodicThread thread;
    thread.start("test", std::chrono::seconds(30), [&] { ++times; });
    std::this_thread::sleep_for(std::chrono::microseconds(i * 20));
    thread.stop();
    REQUIRE(std::chrono::steady_clock::now() - began < std::chrono::seconds(10));
  }
  CHECK(times == 0);
}

}  // namespace seshat::periodic_thread_test
