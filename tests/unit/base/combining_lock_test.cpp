// Work under a combining lock never overlaps, and none of it is lost.
#include "seshat/base/mailbox.hpp"

#include <barrier>
#include <functional>
#include <thread>
#include <utility>
#include <vector>

#include "support/catch.hpp"

namespace seshat::combining_lock_test {

using seshat::CombiningLock;
using seshat::Mailbox;

namespace {

// A mutex for one thread. A test can run something at the moment when the mutex is found locked.
class Scripted {
 public:
  void lock() {
    if (const auto then = std::exchange(before_locking, nullptr)) then();
    taken_ = true;
  }
  void unlock() { taken_ = false; }
  bool try_lock() {
    if (!taken_) return taken_ = true;
    if (const auto then = std::exchange(when_taken, nullptr)) then();
    return false;
  }

  inline static std::function<void()> when_taken;
  inline static std::function<void()> before_locking;

 private:
  bool taken_ = false;
};

}  // namespace

TEST_CASE("work runs on the thread that brings it while the lock is free", "[combining_lock]") {
  CombiningLock<> lock;
  int done = 0;
  CHECK_FALSE(lock.run_or_delegate_to_holder([&] { ++done; }));
  CHECK_FALSE(lock.run_or_delegate_to_holder([&] { ++done; }));
  CHECK(done == 2);
  lock.lock();
  CHECK_FALSE(lock.unlock());
}

TEST_CASE("work that finds the lock held is left to its holder, which is told once",
          "[combining_lock]") {
  CombiningLock<> lock;
  int done = 0;
  lock.lock();
  std::thread([&] {
    CHECK_FALSE(lock.run_or_delegate_to_holder([&] { ++done; }));
    CHECK_FALSE(lock.run_or_delegate_to_holder([&] { ++done; }));
  }).join();
  CHECK(done == 0);
  CHECK(lock.unlock());
  lock.lock();
  CHECK_FALSE(lock.unlock());
}

TEST_CASE("a holder that unlocks just when another thread finds the lock held is told too",
          "[combining_lock]") {
  CombiningLock<Scripted> lock;
  bool heard = false;
  lock.lock();
  Scripted::when_taken = [&] { heard = lock.unlock(); };
  CHECK_FALSE(lock.run_or_delegate_to_holder([] {}));
  CHECK(heard);
}

TEST_CASE("a thread that waits for the lock goes first, and is told of work that was left",
          "[combining_lock]") {
  CombiningLock<Scripted> lock;
  bool done = false;
  Scripted::before_locking = [&] {
    CHECK_FALSE(lock.run_or_delegate_to_holder([&] { done = true; }));
  };
  lock.lock();
  CHECK_FALSE(done);
  CHECK(lock.unlock());
  CHECK_FALSE(lock.run_or_delegate_to_holder([&] { done = true; }));
  CHECK(done);
}

TEST_CASE("a thread that runs its own work is told of work that was left to it",
          "[combining_lock]") {
  CombiningLock<> lock;
  CHECK(lock.run_or_delegate_to_holder(
      [&] { std::thread([&] { CHECK_FALSE(lock.run_or_delegate_to_holder([] {})); }).join(); }));
  CHECK_FALSE(lock.run_or_delegate_to_holder([] {}));
}

TEST_CASE("with three threads at once, work never overlaps and no item is missed",
          "[combining_lock]") {
  constexpr int kRounds = 20'000;
  CombiningLock<> lock;
  Mailbox<int> box([] {}, 0);
  std::vector<int> items;  // guarded by the lock, as are the next three
  int seen = 0;
  bool is_working = false;
  bool two_at_once = false;
  const auto work = [&] {
    two_at_once = two_at_once || is_working;
    is_working = true;
    box.take_all(items);
    seen += static_cast<int>(items.size());
    is_working = false;
  };
  int missed = 0;
  // At the end of a round every thread has run its work or left it, so what is still here was missed.
  std::barrier round_ends(3, [&]() noexcept {
    box.take_all(items);
    missed += static_cast<int>(items.size());
  });
  const auto run_or_leave = [&] {
    for (int i = 0; i < kRounds; ++i) {
      box.push_without_wake(i);
      while (lock.run_or_delegate_to_holder(work)) {
      }
      round_ends.arrive_and_wait();
    }
  };
  std::thread one(run_or_leave);
  std::thread other(run_or_leave);
  for (int i = 0; i < kRounds; ++i) {
    bool again = true;
    while (again) {
      lock.lock();
      work();
      again = lock.unlock();
    }
    round_ends.arrive_and_wait();
  }
  one.join();
  other.join();
  CHECK_FALSE(two_at_once);
  CHECK(missed == 0);
  CHECK(seen == 2 * kRounds);
}

}  // namespace seshat::combining_lock_test
