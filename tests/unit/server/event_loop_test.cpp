// The event loop with an owner that counts: iterations never overlap, and no work is lost.
#include "seshat/server/event_loop.hpp"

#include <atomic>
#include <chrono>
#include <cstdint>
#include <functional>
#include <limits>
#include <thread>
#include <vector>

#include "support/catch.hpp"

namespace seshat::event_loop_test {

using seshat::EventLoop;
using seshat::LoopTimer;

namespace {

constexpr std::uint64_t kTickMs = 1;

class CountingOwner final : public EventLoop::Owner {
 public:
  [[nodiscard]] std::uint64_t read_clock_ms() const override { return ++clock; }
  void handle_pending_work() override {
    overlapped = overlapped || is_working;
    is_working = true;
    worker = std::this_thread::get_id();
    taken += waiting.exchange(0);
    is_working = false;
  }
  void handle_socket_events() override {}
  void flush() override { ++flushes; }
  void on_iteration_end(std::uint64_t) override {}
  void tick() override {
    ++ticks;
    if (on_tick) on_tick();
  }
  [[nodiscard]] std::uint64_t tick_interval_ms() const override { return kTickMs; }
  [[nodiscard]] bool should_exit_loop() const override { return done && waiting == 0; }
  [[nodiscard]] bool is_stopping() const override { return done; }

  std::atomic<int> waiting{0};
  std::atomic<bool> done{false};
  mutable std::uint64_t clock = 0;
  int taken = 0;
  int flushes = 0;
  int ticks = 0;
  bool is_working = false;
  bool overlapped = false;
  std::atomic<std::thread::id> worker;
  std::function<void()> on_tick;
};

}  // namespace

TEST_CASE("work of several threads is all taken, and iterations never overlap", "[event_loop]") {
  constexpr int kThreads = 3;
  constexpr int kItems = 5'000;
  CountingOwner owner;
  EventLoop loop(owner, kTickMs);
  std::atomic<int> running{kThreads};
  std::vector<std::thread> threads;
  for (int i = 0; i < kThreads; ++i) {
    threads.emplace_back([&, wakes = i == 0] {
      for (int item = 0; item < kItems; ++item) {
        ++owner.waiting;
        wakes ? loop.wake() : loop.run_or_delegate_iteration();
      }
      if (--running == 0) owner.done = true;
      loop.schedule_iteration();
    });
  }
  loop.run();
  for (std::thread& thread : threads) thread.join();
  CHECK(owner.taken == kThreads * kItems);
  CHECK_FALSE(owner.overlapped);
  CHECK(owner.flushes > 0);
}

TEST_CASE("a thread that brings work runs the iteration itself while the loop waits",
          "[event_loop]") {
  CountingOwner owner;
  EventLoop loop(owner, kTickMs);
  std::atomic<bool> has_started{false};
  bool ran_here = false;
  owner.on_tick = [&] { has_started = true; };
  std::thread thread([&] {
    while (!has_started) std::this_thread::yield();
    // The loop may have an iteration under way. It needs a moment to return to its wait.
    const auto deadline = std::chrono::steady_clock::now() + std::chrono::seconds(30);
    while (!ran_here && std::chrono::steady_clock::now() < deadline) {
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
      ++owner.waiting;
      loop.run_or_delegate_iteration();
      while (owner.waiting != 0) std::this_thread::yield();
      ran_here = owner.worker == std::this_thread::get_id();
    }
    owner.done = true;
    loop.schedule_iteration();
  });
  loop.run();
  thread.join();
  CHECK(ran_here);
}

TEST_CASE("before run() and after it, work stays with the loop's thread", "[event_loop]") {
  CountingOwner owner;
  EventLoop loop(owner, kTickMs);
  ++owner.waiting;
  std::thread([&] { loop.run_or_delegate_iteration(); }).join();
  CHECK(owner.taken == 0);
  owner.done = true;
  loop.run();
  CHECK(owner.taken == 1);
  CHECK(owner.worker == std::this_thread::get_id());
  ++owner.waiting;
  std::thread([&] { loop.run_or_delegate_iteration(); }).join();
  CHECK(owner.taken == 1);
}

TEST_CASE("a timer that is started again replaces its callback, and one that is stopped has none",
          "[event_loop]") {
  CountingOwner owner;
  EventLoop loop(owner, kTickMs);
  LoopTimer timer(loop);
  LoopTimer stopped(loop);
  std::vector<int> called;
  timer.start(std::chrono::milliseconds(1), [&] { called.push_back(1); });
  timer.start(std::chrono::milliseconds(2), [&] {
    called.push_back(2);
    owner.done = true;
  });
  stopped.start(std::chrono::milliseconds(0), [&] { called.push_back(3); });
  stopped.stop();
  loop.run();
  CHECK(called == std::vector<int>{2});
}

TEST_CASE("a timer with a very long delay does not fire at once", "[event_loop]") {
  const std::int64_t delay_ms =
      GENERATE(std::int64_t{9'999'999'999'000}, std::numeric_limits<std::int64_t>::max());
  CountingOwner owner;
  EventLoop loop(owner, kTickMs);
  LoopTimer late(loop);
  LoopTimer soon(loop);
  std::vector<int> called;
  late.start(std::chrono::milliseconds(delay_ms), [&] { called.push_back(1); });
  soon.start(std::chrono::milliseconds(2), [&] {
    called.push_back(2);
    owner.done = true;
  });
  loop.run();
  CHECK(called == std::vector<int>{2});
}

}  // namespace seshat::event_loop_test
