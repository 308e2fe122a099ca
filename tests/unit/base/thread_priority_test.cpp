// base/thread.hpp: who yields yields alone.
#include "seshat/base/thread.hpp"

#include <algorithm>
#include <thread>

#include "support/catch.hpp"

#if defined(__linux__)
namespace seshat::thread_priority_test {
namespace {

int nice_of_this_thread() {
  return getpriority(PRIO_PROCESS, static_cast<id_t>(syscall(SYS_gettid)));
}

}  // namespace

TEST_CASE("a thread that yields to others leaves the others as they are", "[thread_priority]") {
  const int before = nice_of_this_thread();
  int yielded = 0;
  int again = 0;
  std::thread([&] {
    seshat::lower_thread_priority();
    yielded = nice_of_this_thread();
    seshat::lower_thread_priority();
    again = nice_of_this_thread();
  }).join();
  CHECK(yielded == std::max(before, seshat::kLowPriorityNiceValue));
  CHECK(again == yielded);
  CHECK(nice_of_this_thread() == before);
}

}  // namespace seshat::thread_priority_test

#endif
