// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/move_throttle.hpp - throttles a key migration between shards.
//
//   │ work │ baseline: 1.2 s │ work │ pause, work │ pause, work │ ... │ baseline │ ...
//
// The migration works for 200 ms at a time. The more this work slows the clients down, the longer
// the next pause is. The goal is that clients keep 85% of their normal speed. Without clients,
// there are no pauses. An operator can set a fixed rate instead.
//
// The clients' normal speed is measured in long pauses, called baselines. A short pause would show
// too low a speed, because followers and RocksDB are then still busy with the copied rows.
//
// Threads: one owner. No I/O, no clock.
#ifndef SESHAT_CLUSTER_MOVE_THROTTLE_HPP
#define SESHAT_CLUSTER_MOVE_THROTTLE_HPP

#include <algorithm>
#include <cstdint>
#include <optional>
#include <utility>

namespace seshat {

// Cumulative counters of the client traffic on a node.
struct ClientActivity {
  // The number of local reads plus applied log entries. The entries include the writes of other
  // nodes' clients.
  std::uint64_t request_count = 0;
  std::uint64_t reply_count = 0;       // replies sent to this node's clients
  std::uint64_t total_latency_us = 0;  // the total latency of these replies
};

// Throttles a key migration between shards, by client latency or to a fixed rate.
class MoveThrottle {
 public:
  // Counts bytes that the key migration has sent, for the fixed rate limit of must_pause().
  void record_sent_bytes(std::uint64_t size_bytes) { bytes_since_rate_check_ += size_bytes; }
  // Counts a log entry of the key migration itself, so that the entry is not mistaken for client
  // traffic.
  void count_migration_log_entry() { ++migration_log_entry_count_; }

  // Returns whether the key migration must wait before it copies more data. `mb_per_sec` is a fixed
  // rate limit, or 0 to adapt to client load. `get_activity` returns the current ClientActivity.
  template <class GetActivity>
  [[nodiscard]] bool must_pause(std::uint64_t now_ms, std::uint64_t mb_per_sec,
                                GetActivity get_activity) {
    if (mb_per_sec != 0) return must_pause_for_rate_limit(now_ms * 1000, mb_per_sec);
    bytes_since_rate_check_ = 0;
    if (now_ms >= period_ends_at_ms_)
      begin_measurement_period(now_ms, end_measurement_period(now_ms, get_activity()));
    return now_ms < pause_ends_at_ms_;
  }

 private:
  // How long a key migration copies data between two pauses.
  static constexpr std::uint64_t kWorkPeriodMs = 200;
  // How long copying stops so that the clients' normal speed can be measured. No adaptive pause is
  // longer.
  static constexpr std::uint64_t kBaselinePauseMs = 1200;
  static constexpr int kMaxPeriodsBetweenBaselines = 24;
  // While keys move, clients should keep this fraction of their normal speed.
  static constexpr double kTargetClientSpeedRatio = 0.85;

  // The client traffic in one period, or a decaying sum over several periods.
  struct PeriodTraffic {
    double duration_ms = 0;
    double request_count = 0;
    double reply_count = 0;
    double total_latency_us = 0;

    // Adds `next_period`, after halving the weight of the earlier periods.
    void decay_and_add(const PeriodTraffic& next_period) {
      *this = {duration_ms / 2 + next_period.duration_ms,
               request_count / 2 + next_period.request_count,
               reply_count / 2 + next_period.reply_count,
               total_latency_us / 2 + next_period.total_latency_us};
    }
    [[nodiscard]] double requests_per_second() const {
      return 1000 * request_count / std::max(duration_ms, 1.0);
    }
    [[nodiscard]] bool has_client_traffic() const { return requests_per_second() >= 10; }
    // Returns the mean latency, plus 1 ms as an estimate for the network and the client itself.
    [[nodiscard]] double estimated_round_trip_us() const {
      return 1000 + total_latency_us / std::max(reply_count, 1.0);
    }
  };

  // Ends the current measurement period, and returns the client traffic during that period.
  [[nodiscard]] PeriodTraffic end_measurement_period(std::uint64_t now_ms,
                                                     const ClientActivity& activity_at_end) {
    // The difference is clamped at 0, because CONFIG RESETSTAT resets the counters.
    const auto counter_delta = [](std::uint64_t from, std::uint64_t to) {
      return static_cast<double>(to - std::min(from, to));
    };
    const ClientActivity activity_at_start =
        std::exchange(activity_at_period_begin_, activity_at_end).value_or(activity_at_end);
    const std::uint64_t began_at_ms = std::exchange(period_began_at_ms_, now_ms).value_or(now_ms);
    return {counter_delta(began_at_ms, now_ms),
            counter_delta(
                activity_at_start.request_count + std::exchange(migration_log_entry_count_, 0),
                activity_at_end.request_count),
            counter_delta(activity_at_start.reply_count, activity_at_end.reply_count),
            counter_delta(activity_at_start.total_latency_us, activity_at_end.total_latency_us)};
  }

  // Begins the next measurement period. A normal period is a pause followed by copying. A baseline
  // period copies nothing, so that it measures the undisturbed client traffic.
  void begin_measurement_period(std::uint64_t now_ms, const PeriodTraffic& last_period) {
    std::uint64_t pause_ms = 0;
    if (pause_ends_at_ms_ == period_ends_at_ms_) {  // a baseline period has just ended
      baseline_traffic_.decay_and_add(last_period);
      periods_since_baseline_ = 0;
    } else if (last_period.has_client_traffic() || baseline_traffic_.has_client_traffic()) {
      const bool needs_baseline = !baseline_traffic_.has_client_traffic() ||
                                  ++periods_since_baseline_ == kMaxPeriodsBetweenBaselines;
      pause_ms = needs_baseline ? kBaselinePauseMs
                                : next_pause_duration_ms(last_period, now_ms - pause_ends_at_ms_);
    }
    pause_ends_at_ms_ = now_ms + pause_ms;
    period_ends_at_ms_ = pause_ends_at_ms_ + (pause_ms == kBaselinePauseMs ? 0 : kWorkPeriodMs);
  }

  // Returns the clients' speed in `period`, as a fraction of their normal speed. Compares both
  // latencies and request rates. Latency alone would miss the clients of other nodes, and the time
  // that requests wait in a socket.
  [[nodiscard]] double relative_client_speed(const PeriodTraffic& period) const {
    // This value is added to both request rates to damp noise. A period is too short to measure
    // lower rates reliably.
    constexpr double kSmoothingRequestsPerSec = 50;
    return std::min(baseline_traffic_.estimated_round_trip_us() / period.estimated_round_trip_us(),
                    (period.requests_per_second() + kSmoothingRequestsPerSec) /
                        (baseline_traffic_.requests_per_second() + kSmoothingRequestsPerSec));
  }

  // Returns how long to pause so that clients run at kTargetClientSpeedRatio of their normal speed.
  // For example, if copying has delayed the clients by 75 ms, copying plus pause must last 500 ms.
  // The delay is then 15% of the total.
  [[nodiscard]] std::uint64_t next_pause_duration_ms(const PeriodTraffic& last_period,
                                                     std::uint64_t work_duration_ms) const {
    const double client_delay_ms =
        last_period.duration_ms * (1 - relative_client_speed(last_period));
    const double pause_ms =
        client_delay_ms / (1 - kTargetClientSpeedRatio) - static_cast<double>(work_duration_ms);
    return static_cast<std::uint64_t>(std::clamp<double>(pause_ms, 0, kBaselinePauseMs));
  }

  // Returns whether the key move must pause to stay below `mb_per_sec`.
  [[nodiscard]] bool must_pause_for_rate_limit(std::uint64_t now_us, std::uint64_t mb_per_sec) {
    // A pause can end up to one tick too late. The sender may then exceed the rate to catch up.
    // This constant limits how much lost time it may make up.
    constexpr std::uint64_t kMaxCatchUpUs = 100'000;
    // The longest single pause. After a longer pause, MoveSender::fail_if_stuck() could fail the
    // move.
    constexpr std::uint64_t kMaxPauseUs = 5'000'000;
    // Client writes are still copied during a pause. Their bytes must not extend the pause.
    if (now_us < rate_limit_resume_at_us_) return true;
    const std::uint64_t sent_bytes = std::exchange(bytes_since_rate_check_, 0);
    if (std::exchange(is_paused_by_rate_limit_, false)) return false;
    rate_limit_resume_at_us_ += std::min(sent_bytes * 1'000'000 / (mb_per_sec << 20), kMaxPauseUs);
    if (rate_limit_resume_at_us_ + kMaxCatchUpUs < now_us)
      rate_limit_resume_at_us_ = now_us - kMaxCatchUpUs;
    is_paused_by_rate_limit_ = now_us < rate_limit_resume_at_us_;
    return is_paused_by_rate_limit_;
  }

  // State for adaptive pacing
  PeriodTraffic baseline_traffic_;
  int periods_since_baseline_ = 0;
  std::optional<ClientActivity> activity_at_period_begin_;
  std::optional<std::uint64_t> period_began_at_ms_;
  std::uint64_t pause_ends_at_ms_ = 0;
  std::uint64_t period_ends_at_ms_ = 0;
  // The number of log entries that the key migration itself has added in the current period.
  std::uint64_t migration_log_entry_count_ = 0;
  // State for pacing at a fixed rate
  bool is_paused_by_rate_limit_ = false;
  std::uint64_t bytes_since_rate_check_ = 0;
  std::uint64_t rate_limit_resume_at_us_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_MOVE_THROTTLE_HPP
