// Has the data race that its argument names. `make tsan` checks that tests/tsan.supp does not hide it.
#include <atomic>
#include <functional>
#include <string_view>
#include <thread>
#include <utility>

int main(int argc, char** argv) {
  const std::string_view race = argc == 2 ? argv[1] : "";
  int number = 0;
  int other = 1;
  std::function<void()> function;
  std::atomic<bool> has_changed = false;  // relaxed, so it orders nothing
  const auto change = [&] {
    if (race == "increment") ++number;
    if (race == "swap") std::swap(number, other);
    if (race == "function") function = [] {};
    has_changed.store(true, std::memory_order_relaxed);
  };
  std::thread thread(change);
  while (!has_changed.load(std::memory_order_relaxed)) std::this_thread::yield();
  change();
  thread.join();
}
