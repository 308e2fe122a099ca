// SPDX-License-Identifier: Apache-2.0
// seshat/service/pace.hpp - measures how fast a state machine works, and whether it works at all.
//
// A command that is in the log will run, however late. So the leader starts only as many requests as
// its state machine can finish soon. The others wait outside of the log, where they can still be refused.
//
// Threads: none inside.
#ifndef SESHAT_SERVICE_PACE_HPP
#define SESHAT_SERVICE_PACE_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>

namespace seshat::service {

class Pace {
 public:
  // The state machine should finish all started requests within this time.
  static constexpr std::uint64_t kMaxBacklogMs = 500;

  void on_job_queued(std::uint64_t now_ms) {
    if (job_count_++ == 0) job_began_at_ms_ = now_ms;
  }
  // `request_count` is the number of the job's entries. It is 0 for queries, save() and load().
  void on_job_done(std::uint64_t now_ms, std::size_t request_count) {
    --job_count_;
    if (request_count != 0) sample_ms_ += now_ms - job_began_at_ms_;
    sample_count_ += request_count;
    job_began_at_ms_ = now_ms;
    if (sample_count_ >= window_ || sample_ms_ >= kMaxSampleMs) end_sample(now_ms);
  }
  // Call this after starting commands. Those of an earlier burst say little about the next one.
  void on_started(std::uint64_t now_ms, std::size_t started_count) {
    if (started_count == 0) begin_sample(now_ms);
    peak_count_ = std::max(peak_count_, started_count);
    if (2 * started_count >= window_) last_used_at_ms_ = now_ms;
    if (now_ms - last_used_at_ms_ >= kMaxBacklogMs)
      window_ = std::max(std::min(window_, kFirstWindow), 2 * started_count);
  }

  [[nodiscard]] bool is_busy() const { return job_count_ != 0; }
  [[nodiscard]] std::uint64_t current_job_ms(std::uint64_t now_ms) const {
    return is_busy() ? now_ms - job_began_at_ms_ : 0;
  }
  // Returns whether one call of the state machine has already taken kMaxBacklogMs.
  [[nodiscard]] bool is_stalled(std::uint64_t now_ms) const {
    return current_job_ms(now_ms) >= kMaxBacklogMs;
  }
  // Returns whether one more request may start, beside `started_count` that have not run yet.
  [[nodiscard]] bool has_room(std::uint64_t now_ms, std::size_t started_count) const {
    return started_count < window_ && !is_stalled(now_ms);
  }

 private:
  static constexpr std::size_t kFirstWindow = 32;
  static constexpr std::size_t kMaxWindow = 10'000;
  static constexpr std::uint64_t kMaxSampleMs = 100;

  void begin_sample(std::uint64_t now_ms) {
    sample_count_ = peak_count_ = sample_ms_ = 0;
    sample_began_at_ms_ = now_ms;
  }
  // The next commands may be slower, so the window grows in steps. They are small after slow commands,
  // because the next slow one may be near. But each step takes a commit. If commits are slow, the
  // waiting commands would time out during the steps.
  void end_sample(std::uint64_t now_ms) {
    const bool are_steps_slow =
        peak_count_ >= window_ && now_ms - sample_began_at_ms_ >= kMaxBacklogMs / 2;
    std::size_t limit = std::clamp(4 * peak_count_, kFirstWindow, kMaxWindow);
    if (window_ < kFirstWindow) limit = window_ + (window_ + 1) / 2;
    if (are_steps_slow) limit = kMaxWindow;
    window_ = std::clamp<std::size_t>(
        sample_count_ * kMaxBacklogMs / std::max<std::uint64_t>(sample_ms_, 1), 1, limit);
    last_used_at_ms_ = now_ms;
    begin_sample(now_ms);
  }

  std::size_t window_ = kFirstWindow;  // how many commands may have started without having run
  std::uint64_t last_used_at_ms_ = 0;  // a window shrinks if half of it stays free
  std::size_t job_count_ = 0;
  std::uint64_t job_began_at_ms_ = 0;

  // The sample: some commands, their time in apply(), and the most that had started at once.
  std::size_t sample_count_ = 0;
  std::uint64_t sample_ms_ = 0;
  std::size_t peak_count_ = 0;
  std::uint64_t sample_began_at_ms_ = 0;
};

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_PACE_HPP
