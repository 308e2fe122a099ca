// SPDX-License-Identifier: Apache-2.0
// seshat/service/pace.hpp - measures how fast a state machine works, and whether it works at all.
//
// A command that is in the log will run, however late. So the leader starts only as many requests as
// its state machine can finish soon. The others wait outside of the log, where they can still be refused.
//
// The window of started requests has two limits:
//   capacity   how many commands like the last ones the state machine runs in kMaxBacklogMs
//   ramp       grows in steps, because the next commands may be slower. It takes a step after each
//              sample. A sample needs a commit, so the ramp also doubles while a commit takes long.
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
    const std::uint64_t command_ms = request_count == 0 ? 0 : now_ms - job_began_at_ms_;
    if (command_ms >= kMaxSampleMs) on_slow_command(now_ms);
    sample_ms_ += command_ms;
    sample_count_ += request_count;
    job_began_at_ms_ = idle_since_ms_ = now_ms;
    if (sample_count_ >= window() || sample_ms_ >= kMaxSampleMs) end_sample(now_ms);
  }
  // Call this after starting commands. Fast ones of an earlier burst say little about the next one.
  void on_started(std::uint64_t now_ms, std::size_t started_count, bool do_more_wait) {
    const bool has_rested = !is_busy() && now_ms - job_began_at_ms_ >= kSlowMemoryMs;
    if (has_rested) capacity_ = kMaxWindow;
    if (has_rested || (started_count == 0 && sample_ms_ < kMinSampleMs)) begin_sample();
    peak_count_ = std::max(peak_count_, started_count);
    if (2 * started_count >= window()) last_used_at_ms_ = now_ms;
    if (now_ms - last_used_at_ms_ >= kMaxBacklogMs) {
      ramp_ = std::max(std::min(window(), kFirstWindow), 2 * started_count);
      mix_count_ = mix_ms_ = 0;
    }
    if (!do_more_wait || is_busy() || started_count < window()) idle_since_ms_ = now_ms;
    if (now_ms - idle_since_ms_ < (expects_slow_commands(now_ms) ? 2 : 1) * kDoublingMs) return;
    ramp_ = std::min(2 * ramp_, kMaxWindow);
    idle_since_ms_ = now_ms;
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
  static constexpr std::size_t kMaxWindow = 10'000;
  static constexpr std::uint64_t kMinSampleMs = 10;  // a shorter sample sets no limit
  static constexpr std::uint64_t kMaxSampleMs = 100;
  static constexpr std::uint64_t kSlowMemoryMs = 5'000;
  // Nine doublings reach kMaxWindow. That leaves time for two commits before a request times out.
  static constexpr std::uint64_t kDoublingMs = 175;

  // Returns how many commands may have started without having run.
  [[nodiscard]] std::size_t window() const { return std::min(capacity_, ramp_); }
  [[nodiscard]] bool expects_slow_commands(std::uint64_t now_ms) const {
    return now_ms < expects_slow_until_ms_;
  }
  // One slow command may be an exception. After two, more are likely.
  void on_slow_command(std::uint64_t now_ms) {
    if (now_ms < remembers_slow_until_ms_) expects_slow_until_ms_ = now_ms + kSlowMemoryMs;
    remembers_slow_until_ms_ = now_ms + kSlowMemoryMs;
  }
  void begin_sample() { sample_count_ = peak_count_ = sample_ms_ = 0; }
  // The ramp's steps are small after slow commands, because the next slow one may be near. But it
  // returns at once to what the recent mix of commands allows.
  void end_sample(std::uint64_t now_ms) {
    const bool is_careful = ramp_ < kFirstWindow || expects_slow_commands(now_ms);
    ramp_ = is_careful ? ramp_ + (ramp_ + 1) / 2 : std::max(ramp_, 4 * peak_count_);
    const std::uint64_t age_s = std::min<std::uint64_t>(now_ms / 1000 - mix_second_, 31);
    mix_count_ = (mix_count_ >> age_s) + sample_count_;
    mix_ms_ = (mix_ms_ >> age_s) + sample_ms_;
    mix_second_ = now_ms / 1000;
    if (is_careful)
      ramp_ = std::max<std::size_t>(
          ramp_, mix_count_ * kMaxBacklogMs / std::max(mix_ms_, kMaxBacklogMs / 2));
    capacity_ = sample_ms_ < kMinSampleMs
                    ? kMaxWindow
                    : std::max<std::size_t>(sample_count_ * kMaxBacklogMs / sample_ms_, 1);
    ramp_ = std::min({ramp_, capacity_, kMaxWindow});
    last_used_at_ms_ = now_ms;
    begin_sample();
  }

  std::size_t capacity_ = kMaxWindow;
  std::size_t ramp_ = kFirstWindow;
  std::uint64_t idle_since_ms_ = 0;  // the state machine waits for a commit, and commands for room
  std::uint64_t last_used_at_ms_ = 0;  // the ramp falls back if half of the window stays free
  std::uint64_t remembers_slow_until_ms_ = 0;
  std::uint64_t expects_slow_until_ms_ = 0;
  std::size_t job_count_ = 0;
  std::uint64_t job_began_at_ms_ = 0;

  // The sample: some commands, their time in apply(), and the most that had started at once.
  std::size_t sample_count_ = 0;
  std::uint64_t sample_ms_ = 0;
  std::size_t peak_count_ = 0;
  // The mix: the sums of the samples, which are halved each second.
  std::size_t mix_count_ = 0;
  std::uint64_t mix_ms_ = 0;
  std::uint64_t mix_second_ = 0;
};

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_PACE_HPP
