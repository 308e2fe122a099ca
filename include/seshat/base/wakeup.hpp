// SPDX-License-Identifier: Apache-2.0
// seshat/base/wakeup.hpp - lets one thread sleep until another one has work for it.
//
// Where possible, Wakeup uses a POSIX semaphore, because the alternatives cost more. glibc's
// condition variable makes an extra system call after each wake-up, to unlock its mutex.
// std::binary_semaphore spins and yields before it sleeps.
//
// Threads: one waits, and any may wake it.
// Copy:    this file alone; it needs POSIX at most.
#ifndef SESHAT_BASE_WAKEUP_HPP
#define SESHAT_BASE_WAKEUP_HPP

#include <semaphore.h>

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <ctime>
#include <mutex>
#include <utility>

namespace seshat {

#if defined(__GLIBC__)

// An auto-reset event: one thread sleeps on it, and any other thread can wake that thread.
class Wakeup {
 public:
  Wakeup() { ::sem_init(&semaphore_, 0, 0); }
  ~Wakeup() { ::sem_destroy(&semaphore_); }
  Wakeup(const Wakeup&) = delete;
  Wakeup& operator=(const Wakeup&) = delete;

  // Wakes the waiting thread. If no thread is waiting, the next wait returns at once.
  void wake() {
    if (!is_woken_.exchange(true)) ::sem_post(&semaphore_);
  }
  // Sleeps until wake() is called or `deadline` is reached. The call may return earlier, so the
  // caller must check for work in a loop.
  void wait_until(std::chrono::steady_clock::time_point deadline) {
    const auto deadline_ns = std::chrono::nanoseconds(deadline.time_since_epoch()).count();
    const timespec deadline_timespec{static_cast<std::time_t>(deadline_ns / 1'000'000'000),
                                     static_cast<long>(deadline_ns % 1'000'000'000)};
    if (::sem_clockwait(&semaphore_, CLOCK_MONOTONIC, &deadline_timespec) == 0)
      is_woken_.exchange(false);
  }

 private:
  sem_t semaphore_{};
  std::atomic<bool> is_woken_{false};  // wake() was called, and no wait has consumed that call yet
};

#else

class Wakeup {
 public:
  void wake() {
    const std::lock_guard lock(mutex_);
    is_woken_ = true;
    wake_condition_.notify_one();
  }
  void wait_until(std::chrono::steady_clock::time_point deadline) {
    std::unique_lock lock(mutex_);
    wake_condition_.wait_until(lock, deadline, [this] { return std::exchange(is_woken_, false); });
  }

 private:
  std::mutex mutex_;
  std::condition_variable wake_condition_;
  bool is_woken_ = false;
};

#endif

}  // namespace seshat

#endif  // SESHAT_BASE_WAKEUP_HPP
