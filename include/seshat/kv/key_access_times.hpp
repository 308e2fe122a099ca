// SPDX-License-Identifier: Apache-2.0
// seshat/kv/key_access_times.hpp - when keys were last used, for eviction and OBJECT IDLETIME.
//
//   reads        ──> record_read(key) ──┬──> the time in the key's hash bucket ──> idle_ms(key)
//   log entries  ──> record_hash()    ──┘            ^
//   take_unshared_hashes() ──> other nodes ──> record_hash()
//
// A node records the keys of databases that evict. Its first OBJECT IDLETIME makes it record all
// keys. Keys in the same bucket share one time, also across databases. So an idle time may be too
// short, but never too long.
//
// Memory:  4 bytes for each bucket, allocated when the recording starts.
// Threads: any.
#ifndef SESHAT_KV_KEY_ACCESS_TIMES_HPP
#define SESHAT_KV_KEY_ACCESS_TIMES_HPP

#include <algorithm>
#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <mutex>
#include <optional>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/hash.hpp"
#include "seshat/format/databases.hpp"

namespace seshat {

// Approximate last access times of keys on one node.
class KeyAccessTimes {
 public:
  static constexpr std::uint64_t kResolutionMs = 64;

  explicit KeyAccessTimes(std::size_t bucket_count = 1 << 20) : bucket_count_(bucket_count) {}
  // Returns the buckets for a node with this storage.memory_mb: 1/64 of the memory, up to 64 MB.
  [[nodiscard]] static std::size_t bucket_count_for(std::uint64_t memory_mb) {
    return std::clamp<std::size_t>(memory_mb, 64, 4096) << 12;
  }

  // Sets the current time, from a monotonic clock. The owner calls this at least once a second.
  void set_current_time(std::uint64_t now_ms) {
    now_.store(static_cast<Time>(now_ms / kResolutionMs + 1), std::memory_order_relaxed);
  }
  // Sets whether `database` evicts keys.
  void set_evicting(std::uint32_t database, bool evicts) {
    if (evicts) start_recording();
    is_evicting_[database].store(evicts, std::memory_order_release);
  }
  // Returns whether any keys are recorded.
  [[nodiscard]] bool is_recording() const { return is_recording_.load(std::memory_order_acquire); }
  [[nodiscard]] bool records(std::uint32_t database) const {
    return is_evicting_[database].load(std::memory_order_acquire) ||
           all_recorded_since_.load(std::memory_order_acquire) != 0;
  }

  // Nodes exchange this hash, so a change needs a new cluster version.
  [[nodiscard]] static std::uint32_t hash_of(std::string_view key) {
    constexpr std::uint64_t kGoldenRatio = 0x9e3779b97f4a7c15;
    const std::uint64_t hash = fnv1a(key);
    return static_cast<std::uint32_t>((hash ^ hash >> 32) * kGoldenRatio >> 32);
  }
  // Records that a key is used now. Returns whether that is its first use in about this second.
  // Requires is_recording().
  bool record_hash(std::uint32_t hash) {
    const Time now = now_.load(std::memory_order_relaxed);
    std::atomic<Time>& last_access = buckets_[hash % bucket_count_];
    Time previous = last_access.load(std::memory_order_relaxed);
    while (previous < now &&
           !last_access.compare_exchange_weak(previous, now, std::memory_order_relaxed)) {
    }
    return previous / kTimesPerSecond != now / kTimesPerSecond;
  }
  // Records a read, of which the other nodes know nothing. Requires records(database).
  void record_read(std::uint32_t database, std::string_view key) {
    const std::uint32_t hash = hash_of(key);
    if (!record_hash(hash) || !is_evicting_[database].load(std::memory_order_relaxed)) return;
    const std::lock_guard lock(mutex_);
    if (unshared_hashes_.size() < kMaxUnsharedHashes) unshared_hashes_.push_back(hash);
  }
  // Returns the keys that record_read() has seen since the last call.
  [[nodiscard]] std::vector<std::uint32_t> take_unshared_hashes() {
    const std::lock_guard lock(mutex_);
    return std::exchange(unshared_hashes_, {});
  }

  // Returns the time since the last recorded use of `key`, or nullopt if there was none.
  [[nodiscard]] std::optional<std::uint64_t> idle_ms(std::string_view key) const {
    const Time time = is_recording() ? last_access_of(key) : 0;
    return time != 0 ? std::optional(elapsed_ms_since(time)) : std::nullopt;
  }
  // Returns a lower bound for the seconds since `key` was last used. The first call starts the
  // recording of all keys. The result is reduced by 2 s, because the clock may lag.
  [[nodiscard]] std::uint32_t idle_seconds(std::string_view key) {
    constexpr std::uint64_t kClockSlackSeconds = 2;
    start_recording();
    Time never = 0;
    all_recorded_since_.compare_exchange_strong(never, now_.load(std::memory_order_relaxed));
    const std::uint64_t seconds =
        (elapsed_ms_since(std::max(all_recorded_since_.load(), last_access_of(key))) +
         kResolutionMs) /
        1000;
    return static_cast<std::uint32_t>(seconds - std::min(seconds, kClockSlackSeconds));
  }

 private:
  using Time = std::uint32_t;  // in units of kResolutionMs; 0: never
  static constexpr Time kTimesPerSecond = 16;
  // Further reads are not shared until the next take_unshared_hashes().
  static constexpr std::size_t kMaxUnsharedHashes = 1 << 16;

  void start_recording() {
    std::call_once(start_recording_once_, [this] {
      buckets_ = std::vector<std::atomic<Time>>(bucket_count_);
      is_recording_.store(true, std::memory_order_release);
    });
  }
  [[nodiscard]] Time last_access_of(std::string_view key) const {
    return buckets_[hash_of(key) % bucket_count_].load(std::memory_order_relaxed);
  }
  [[nodiscard]] std::uint64_t elapsed_ms_since(Time time) const {
    return (std::max(now_.load(std::memory_order_relaxed), time) - time) * kResolutionMs;
  }

  const std::size_t bucket_count_;
  std::atomic<Time> now_{1};
  std::atomic<bool> is_recording_{false};
  std::once_flag start_recording_once_;
  std::vector<std::atomic<Time>> buckets_;  // keeps its size once `is_recording_` is set
  std::atomic<Time> all_recorded_since_{0};
  std::array<std::atomic<bool>, kMaxDatabases> is_evicting_{};
  std::mutex mutex_;  // guards `unshared_hashes_`
  std::vector<std::uint32_t> unshared_hashes_;
};

}  // namespace seshat

#endif  // SESHAT_KV_KEY_ACCESS_TIMES_HPP
