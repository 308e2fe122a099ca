// SPDX-License-Identifier: Apache-2.0
// seshat/kv/key_access_times.hpp - the last access times of keys on this node, for OBJECT IDLETIME.
//
//   reads, log entries ──> record_access(key) ──> stores the time in the key's hash bucket
//   OBJECT IDLETIME    ──> idle_seconds(key)  ──> reads that bucket
//
// A node starts recording at its first OBJECT IDLETIME, because most nodes never need the times.
// Keys in the same bucket share one time, so the reported idle time may be too short, but never too
// long.
//
// Memory:  4 MB, allocated by the first OBJECT IDLETIME.
// Threads: any.
#ifndef SESHAT_KV_KEY_ACCESS_TIMES_HPP
#define SESHAT_KV_KEY_ACCESS_TIMES_HPP

#include <algorithm>
#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <mutex>
#include <string_view>

#include "seshat/base/hash.hpp"
#include "seshat/base/random.hpp"

namespace seshat {

// Approximate last access times of keys, for OBJECT IDLETIME.
class KeyAccessTimes {
 public:
  // Sets the current time, from a monotonic clock. The owner calls this at least once a second.
  void set_current_time(std::uint64_t now_ms) {
    now_s_.store(static_cast<std::uint32_t>(now_ms / 1000), std::memory_order_relaxed);
  }
  [[nodiscard]] bool is_recording() const { return is_recording_.load(std::memory_order_acquire); }
  // Records that `key` is used now, in the database with this
  // `storage_number`. Requires is_recording().
  void record_access(std::uint32_t storage_number, std::string_view key) {
    const std::uint32_t now_s = now_s_.load(std::memory_order_relaxed);
    std::atomic<std::uint32_t>& last_access_s = access_time_bucket(storage_number, key);
    std::uint32_t previous_access_s = last_access_s.load(std::memory_order_relaxed);
    while (previous_access_s < now_s && !last_access_s.compare_exchange_weak(
                                            previous_access_s, now_s, std::memory_order_relaxed)) {
    }
  }
  // Returns a lower bound for the seconds since `key` was last used. The first call starts the
  // recording of access times. The result is reduced by 2 s, because times are rounded down and the
  // clock may lag by a second.
  [[nodiscard]] std::uint32_t idle_seconds(std::uint32_t storage_number, std::string_view key) {
    std::call_once(start_recording_once_, [this] { start_recording(); });
    const std::uint32_t last_access_s =
        std::max(recording_started_at_s_,
                 access_time_bucket(storage_number, key).load(std::memory_order_relaxed));
    const std::uint32_t now_s = now_s_.load(std::memory_order_relaxed);
    constexpr std::uint32_t kClockSlackSeconds = 2;
    return now_s > last_access_s + kClockSlackSeconds ? now_s - last_access_s - kClockSlackSeconds
                                                      : 0;
  }

 private:
  static constexpr std::size_t kBucketCount = std::size_t{1} << 20;
  // The last access time of each hash bucket, in seconds; 0 if no access was recorded.
  using AccessTimes = std::array<std::atomic<std::uint32_t>, kBucketCount>;

  // Returns the last access time, in seconds, of the hash bucket of `key`. `storage_number`
  // identifies the key's database.
  [[nodiscard]] std::atomic<std::uint32_t>& access_time_bucket(std::uint32_t storage_number,
                                                               std::string_view key) {
    return (*last_access_times_)[(fnv1a(key) + storage_number * kSplitmix64Step) % kBucketCount];
  }
  void start_recording() {
    last_access_times_ = std::make_unique<AccessTimes>();
    recording_started_at_s_ = now_s_.load(std::memory_order_relaxed);
    is_recording_.store(true, std::memory_order_release);
  }

  std::atomic<std::uint32_t> now_s_{0};
  std::atomic<bool> is_recording_{false};
  std::once_flag start_recording_once_;
  // `last_access_times_` and `recording_started_at_s_` do not change once `is_recording_` is set.
  std::unique_ptr<AccessTimes> last_access_times_;
  std::uint32_t recording_started_at_s_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_KV_KEY_ACCESS_TIMES_HPP
