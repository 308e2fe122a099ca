// SPDX-License-Identifier: Apache-2.0
// seshat/base/clock.hpp - the clock for leases and timeouts, the time of day, a clock that ignores
// pauses of the process, and RateLimiter.
//
// Threads: any. Copy: this file alone; it needs only the standard library.
#ifndef SESHAT_BASE_CLOCK_HPP
#define SESHAT_BASE_CLOCK_HPP

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <ctime>
#include <mutex>
#include <utility>

namespace seshat {

[[nodiscard]] constexpr std::uint64_t to_us(std::chrono::nanoseconds duration) {
  return static_cast<std::uint64_t>(duration.count() / 1000);
}

// A monotonic millisecond clock that keeps running while the machine sleeps.
class Clock {
 public:
  virtual ~Clock() = default;
  [[nodiscard]] virtual std::uint64_t now_ms() const = 0;
};

// The system's monotonic clock. On Linux it keeps running while the machine sleeps, as leases
// require. On other systems the clock stops during sleep. Such machines must either never sleep or
// use raft.read_mode = "read-index".
class BootClock final : public Clock {
 public:
  [[nodiscard]] std::uint64_t now_ms() const override {
#ifdef CLOCK_BOOTTIME
    timespec now{};
    if (clock_gettime(CLOCK_BOOTTIME, &now) == 0) {
      return static_cast<std::uint64_t>(now.tv_sec) * 1000 +
             static_cast<std::uint64_t>(now.tv_nsec) / 1'000'000;
    }
#endif
    return to_us(std::chrono::steady_clock::now().time_since_epoch()) / 1000;
  }
};

// Returns the wall-clock time in microseconds since 1970. It may jump in both directions.
[[nodiscard]] inline std::uint64_t wall_clock_us() {
  return to_us(std::chrono::system_clock::now().time_since_epoch());
}

// Allows a fixed number of events per second, and refuses the rest. Not thread-safe.
//
//   RateLimiter reports{100};
//   if (reports.try_acquire(now_us)) report();
class RateLimiter {
 public:
  explicit RateLimiter(std::uint64_t max_per_second) : max_per_second_(max_per_second) {}

  // Counts an event, and returns false if it exceeds the limit of the current second. The count
  // restarts at each whole second of `now_us`. All calls must take `now_us` from the same clock.
  [[nodiscard]] bool try_acquire(std::uint64_t now_us) {
    const std::uint64_t now_secs = now_us / 1'000'000;
    if (std::exchange(current_second_, now_secs) != now_secs) events_this_second_ = 0;
    return ++events_this_second_ <= max_per_second_;
  }

 private:
  std::uint64_t max_per_second_;
  std::uint64_t current_second_ = 0;
  std::uint64_t events_this_second_ = 0;  // includes refused events
};

// A millisecond clock that ignores pauses of the process.
//
// A node may be paused, for example by SIGSTOP. When the node resumes, it must not mistake that gap
// for silence from its peers. So the clock advances by at most `max_advance_per_read_ms` between
// two calls of now_ms(). To keep accurate time, call now_ms() at least that often.
//
// Threads: any. now_ms() may be called while holding any lock. Its results never decrease.
class PauseIgnoringClock {
 public:
  using SteadyClock = std::chrono::steady_clock;

  // Starts the clock at 0. It advances by at most `max_advance_per_read_ms` between two reads.
  explicit PauseIgnoringClock(std::uint64_t max_advance_per_read_ms,
                              SteadyClock::time_point now = SteadyClock::now())
      : max_advance_per_read_(max_advance_per_read_ms), last_read_at_(now) {}

  // Returns the time since construction, not counting pauses of the process. The clock does not
  // advance if `now` is earlier than in a previous call. That can happen when threads race.
  std::uint64_t now_ms(SteadyClock::time_point now = SteadyClock::now()) {
    const std::lock_guard lock(mutex_);
    if (now > last_read_at_) {
      elapsed_ += std::min<SteadyClock::duration>(now - last_read_at_, max_advance_per_read_);
      last_read_at_ = now;
    }
    return to_us(elapsed_) / 1000;
  }

 private:
  const std::chrono::milliseconds max_advance_per_read_;
  std::mutex mutex_;  // guards the members below
  SteadyClock::time_point last_read_at_;
  SteadyClock::duration elapsed_{0};
};

}  // namespace seshat

#endif  // SESHAT_BASE_CLOCK_HPP
