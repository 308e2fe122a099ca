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
#include <utility>

namespace seshat::service {

class Pace {
 public:
  // The state machine should finish all started requests within this time.
  static constexpr std::uint64_t kMaxBacklogMs = 500;

  // `commit_index` is that of the log at the start.
  explicit Pace(std::uint64_t commit_index)
      : due_index_(commit_index), next_due_index_(commit_index) {}

  void on_job_queued(std::uint64_t now_ms) {
    if (job_count_++ == 0) job_began_at_ms_ = now_ms;
  }
  // `request_count` is the number of the job's entries. It is 0 for queries, save() and load().
  void on_job_done(std::uint64_t now_ms, std::size_t request_count) {
    --job_count_;
    if (request_count != 0) sample_ms_ += now_ms - job_began_at_ms_;
    sample_count_ += request_count;
    job_began_at_ms_ = now_ms;
    if (sample_count_ < window_ && sample_ms_ < kMaxSampleMs) return;
    window_ = std::clamp<std::size_t>(
        sample_count_ * kMaxBacklogMs / std::max<std::uint64_t>(sample_ms_, 1), 1, kMaxWindow);
    sample_count_ = sample_ms_ = 0;
  }
  // `demand` is the number of commands that wait or have started. A burst may cost more than the
  // commands before it, so it begins with a small window, and its own first commands are the sample.
  void on_demand(std::size_t demand) {
    if (demand == 0) sample_count_ = sample_ms_ = 0;
    peak_demand_ = std::max(peak_demand_, demand);
  }
  // `commit_index` is the highest that this member has heard of.
  void tick(std::uint64_t now_ms, std::uint64_t commit_index) {
    if (now_ms < next_period_at_ms_) return;
    next_period_at_ms_ = now_ms + kMaxBacklogMs;
    window_ = std::min(window_, std::max(kFirstWindow, 2 * std::exchange(peak_demand_, 0)));
    due_index_ = std::exchange(next_due_index_, commit_index);
  }

  // Returns whether the state machine lacks entries that were committed over kMaxBacklogMs ago.
  [[nodiscard]] bool is_behind(std::uint64_t applied_index) const {
    return applied_index < due_index_;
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

  std::size_t window_ = kFirstWindow;  // how many commands took kMaxBacklogMs, by the last sample
  std::size_t job_count_ = 0;
  std::uint64_t job_began_at_ms_ = 0;
  std::size_t sample_count_ = 0;
  std::uint64_t sample_ms_ = 0;
  std::uint64_t next_period_at_ms_ = 0;
  std::size_t peak_demand_ = 0;  // in this period
  std::uint64_t due_index_;
  std::uint64_t next_due_index_;
};

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_PACE_HPP
