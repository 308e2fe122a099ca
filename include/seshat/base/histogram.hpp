// SPDX-License-Identifier: Apache-2.0
// seshat/base/histogram.hpp - a latency histogram with power-of-two buckets, and a stopwatch.
//
//   Histogram took;                bucket 0: 0 µs, 1: 1 µs, 2: 2-3 µs, 3: 4-7 µs, ...
//   took.add(300);                 one of 32 buckets, each twice as wide as the one before
//   took.count_below_pow2(9);      how many durations were shorter than 2^9 = 512 µs
//   took.percentile_us(990);       99 % of the durations were shorter than this power of two
//
// Threads: one at a time.
// Cost:    add() changes two counters.
// Copy:    this file alone; it needs only the standard library.
#ifndef SESHAT_BASE_HISTOGRAM_HPP
#define SESHAT_BASE_HISTOGRAM_HPP

#include <algorithm>
#include <array>
#include <bit>
#include <chrono>
#include <cstddef>
#include <cstdint>

namespace seshat {

// A histogram of durations. Each bucket is twice as wide as the one before.
class Histogram {
 public:
  // Number of buckets. The last one counts all durations of 2^30 µs (18 minutes) or more.
  static constexpr std::size_t kBucketCount = 32;

  // Returns the index of the bucket for a duration.
  [[nodiscard]] static std::size_t bucket_index_of(std::uint64_t duration_us) {
    return std::min<std::size_t>(static_cast<std::size_t>(std::bit_width(duration_us)),
                                 kBucketCount - 1);
  }

  void add(std::uint64_t duration_us) {
    ++bucket_counts_[bucket_index_of(duration_us)];
    sum_us_ += duration_us;
  }
  // Merges the counts of `other` into this histogram.
  void add(const Histogram& other) {
    for (std::size_t i = 0; i < kBucketCount; ++i) bucket_counts_[i] += other.bucket_counts_[i];
    sum_us_ += other.sum_us_;
  }
  // Returns this histogram minus `earlier`, an older copy of it. If `earlier` has the higher count,
  // assumes a reset in between and subtracts nothing.
  [[nodiscard]] Histogram delta_since(const Histogram& earlier) const {
    Histogram delta = *this;
    if (count() < earlier.count()) return delta;
    for (std::size_t i = 0; i < kBucketCount; ++i)
      delta.bucket_counts_[i] -= earlier.bucket_counts_[i];
    delta.sum_us_ -= earlier.sum_us_;
    return delta;
  }

  // Returns how many durations were shorter than 2^exponent µs.
  [[nodiscard]] std::uint64_t count_below_pow2(std::size_t exponent) const {
    std::uint64_t count = 0;
    const std::size_t end_bucket = std::min(exponent + 1, kBucketCount);
    for (std::size_t i = 0; i < end_bucket; ++i) count += bucket_counts_[i];
    return count;
  }
  [[nodiscard]] std::uint64_t count() const { return count_below_pow2(kBucketCount); }
  [[nodiscard]] std::uint64_t sum_us() const { return sum_us_; }
  // Returns a percentile in µs, rounded up to the next higher power of two. For p99, pass 990 as
  // `per_mille`. Returns 0 if the histogram is empty.
  [[nodiscard]] std::uint64_t percentile_us(std::uint64_t per_mille) const {
    const std::uint64_t total = count();
    if (total == 0) return 0;
    std::uint64_t cumulative_count = 0;
    for (std::size_t exponent = 0; exponent < kBucketCount; ++exponent) {
      cumulative_count += bucket_counts_[exponent];
      if (cumulative_count > 0 && cumulative_count * 1000 >= total * per_mille)
        return std::uint64_t{1} << exponent;
    }
    return std::uint64_t{1} << (kBucketCount - 1);
  }

 private:
  std::array<std::uint64_t, kBucketCount> bucket_counts_{};
  std::uint64_t sum_us_ = 0;
};

// Measures the time since its construction.
class Stopwatch {
 public:
  [[nodiscard]] std::uint64_t elapsed_us() const {
    const auto elapsed = std::chrono::steady_clock::now() - started_at_;
    return static_cast<std::uint64_t>(elapsed / std::chrono::microseconds(1));
  }

 private:
  std::chrono::steady_clock::time_point started_at_ = std::chrono::steady_clock::now();
};

}  // namespace seshat

#endif  // SESHAT_BASE_HISTOGRAM_HPP
