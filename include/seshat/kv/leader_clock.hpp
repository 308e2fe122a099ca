// SPDX-License-Identifier: Apache-2.0
// seshat/kv/leader_clock.hpp - the timestamps that a leader gives to its entries.
//
//   timestamp = wall time at the beginning of the term + monotonic time since then,
//               but never less than the highest applied timestamp
//
// Setting the system clock during a term therefore has no effect, and timestamps never go back.
// If a new leader's wall clock is ahead, the timestamps jump forward. If its wall clock is behind,
// the timestamps continue from the highest applied timestamp.
//
// Threads: one at a time.
#ifndef SESHAT_KV_LEADER_CLOCK_HPP
#define SESHAT_KV_LEADER_CLOCK_HPP

#include <algorithm>
#include <cstdint>
#include <functional>
#include <utility>

#include "seshat/base/clock.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// Produces the timestamps that a leader gives to its log entries.
class LeaderClock {
 public:
  // A function that returns the wall-clock time in milliseconds since 1970.
  using WallClock = std::function<std::uint64_t()>;
  explicit LeaderClock(WallClock wall_clock = &system_time_ms)
      : wall_clock_(std::move(wall_clock)) {}

  // Returns the timestamp for a new entry of `term`. `monotonic_ms` is the time of a monotonic
  // clock, and `applied_time_ms` is the highest timestamp that was applied.
  [[nodiscard]] std::uint64_t next_timestamp_ms(raft::Term term, std::uint64_t monotonic_ms,
                                                std::uint64_t applied_time_ms) {
    const bool is_new_term = term != last_timestamp_term_ || last_timestamp_ms_ == 0;
    if (is_new_term) last_timestamp_ms_ = std::max(last_timestamp_ms_, wall_clock_());
    if (!is_new_term) last_timestamp_ms_ += monotonic_ms - last_monotonic_ms_;
    last_timestamp_term_ = term;
    last_monotonic_ms_ = monotonic_ms;
    // Never go below the highest applied timestamp. It may come from an earlier leader whose clock
    // was ahead.
    last_timestamp_ms_ = std::max(last_timestamp_ms_, applied_time_ms);
    return last_timestamp_ms_;
  }

  [[nodiscard]] static std::uint64_t system_time_ms() { return wall_clock_us() / 1000; }

 private:
  WallClock wall_clock_;
  raft::Term last_timestamp_term_;
  std::uint64_t last_timestamp_ms_ = 0;
  std::uint64_t last_monotonic_ms_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_KV_LEADER_CLOCK_HPP
