// SPDX-License-Identifier: Apache-2.0
// seshat/service/pace.hpp - measures how fast a state machine works, and whether it works at all.
//
// A command that is in the log will run, however late. So the leader starts only as many requests as
// its state machine can finish soon. The others wait outside of the log, where they can still be refused.
//
// The window of started requests is the lower of two limits:
//   capacity   how many commands like the recent ones the state machine runs in kMaxBacklogMs, plus
//              the time that it has just lost by waiting for a commit
//   ramp       starts low, because the next commands may be slower. Like TCP's slow start, it grows
//              while commands wait for it, and falls back when it is unused.
//
// Threads: none inside.
#ifndef SESHAT_SERVICE_PACE_HPP
#define SESHAT_SERVICE_PACE_HPP

#include <algorithm>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <utility>

namespace seshat::service {

class Pace {
 public:
  // The state machine should finish all started requests within this time.
  static constexpr std::uint64_t kMaxBacklogMs = 500;

  void on_job_queued(std::uint64_t now_ms) {
    advance_to(now_ms);
    is_starved_ = false;
    idle_ms_ = 0;
    if (job_count_++ == 0) job_began_at_ms_ = now_ms;
  }
  // `request_count` is the number of the job's entries. It is 0 for queries, save() and load().
  void on_job_done(std::uint64_t now_ms, std::size_t request_count) {
    --job_count_;
    const auto job_ms = static_cast<double>(now_ms - std::exchange(job_began_at_ms_, now_ms));
    if (request_count == 0) return;
    advance_to(now_ms);
    recent_count_ += static_cast<double>(request_count);
    recent_ms_ += job_ms;
    longest_job_ms_ = std::max(longest_job_ms_, job_ms);
    finished_count_ += request_count;
    if (finished_count_ >= ramp_) grow_ramp(4);
  }
  // Call this after starting commands. `do_more_wait` says whether others wait for room.
  void on_started(std::uint64_t now_ms, std::size_t started_count, bool do_more_wait) {
    advance_to(now_ms);
    if (2 * started_count >= window()) last_used_at_ms_ = now_ms;
    if (now_ms - last_used_at_ms_ >= kMaxBacklogMs)
      ramp_ = std::max(kFirstWindow, 2 * started_count);
    if (!do_more_wait) finished_count_ = 0;
    is_starved_ = do_more_wait && !is_busy() && started_count >= window();
    if (starved_ms_ >= kDoublingMs) grow_ramp(2);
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
    return started_count < window() && !is_stalled(now_ms);
  }

 private:
  static constexpr std::size_t kFirstWindow = 32;
  static constexpr double kMaxWindow = 10'000;
  static constexpr double kHalfLifeMs = 1'000;
  static constexpr double kMinRecentCount = 2;  // so a rest does not erase what commands cost
  static constexpr double kMinMeasuredMs = 10;  // less work sets no limit
  // Nine doublings reach kMaxWindow. That leaves time for two commits before a request times out.
  static constexpr std::uint64_t kDoublingMs = 175;

  // The longest job does not count, because one slow command may be an exception.
  [[nodiscard]] std::size_t capacity() const {
    const double work_ms = recent_ms_ - longest_job_ms_;
    const auto budget_ms = static_cast<double>(kMaxBacklogMs + idle_ms_);
    const double count =
        work_ms < kMinMeasuredMs ? kMaxWindow : recent_count_ * budget_ms / work_ms;
    return static_cast<std::size_t>(std::clamp(count, 1.0, kMaxWindow));
  }
  // Returns how many commands may have started without having run.
  [[nodiscard]] std::size_t window() const { return std::min(capacity(), ramp_); }
  void grow_ramp(std::size_t factor) {
    ramp_ = std::max(ramp_, std::min(factor * ramp_, capacity()));
    finished_count_ = starved_ms_ = 0;
  }
  void advance_to(std::uint64_t now_ms) {
    if (now_ms <= now_ms_) return;  // a job's end is reported after the next job was queued
    const std::uint64_t elapsed_ms = now_ms - std::exchange(now_ms_, now_ms);
    if (is_starved_) {
      starved_ms_ += elapsed_ms;
      idle_ms_ = std::min(idle_ms_ + elapsed_ms, kMaxBacklogMs);  // the commit may never come
    }
    const double weight = std::max(std::exp2(-static_cast<double>(elapsed_ms) / kHalfLifeMs),
                                   kMinRecentCount / std::max(kMinRecentCount, recent_count_));
    for (double* recent : {&recent_count_, &recent_ms_, &longest_job_ms_}) *recent *= weight;
  }

  std::uint64_t now_ms_ = 0;
  std::size_t job_count_ = 0;
  std::uint64_t job_began_at_ms_ = 0;

  // The commands that have run, and their time in apply(). All three lose half in kHalfLifeMs.
  double recent_count_ = 0;
  double recent_ms_ = 0;
  double longest_job_ms_ = 0;
  std::uint64_t idle_ms_ = 0;  // how long the state machine has been starved since its last job

  // The ramp grows fourfold after a whole window has run. While commits are slow, it doubles in kDoublingMs.
  std::size_t ramp_ = kFirstWindow;
  std::size_t finished_count_ = 0;
  std::uint64_t starved_ms_ = 0;
  bool is_starved_ = false;  // the state machine waits for a commit, and commands wait for room
  std::uint64_t last_used_at_ms_ = 0;  // when at least half of the window was last in use
};

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_PACE_HPP
