// SPDX-License-Identifier: Apache-2.0
// seshat/store/disk_space.hpp - divides the free disk space between clients and compactions.
//
//   │ used │ for clients; compactions borrow a quarter │ the reserve: limits.min_free_disk_mb │
//                                                        └ a third for compactions; the rest for
//                                                          writes in flight, deletes and restarts
//
// A compaction needs space, because it writes its new tables before it deletes the old ones. The
// compaction first uses its third of the reserve. That third still counts as free, so that the
// compaction does not cause client writes to be refused. If the compaction needs more, it borrows
// from the clients' share. Borrowed space counts as used as soon as the compaction starts.
//
// Threads: any. One compaction runs at a time. measure_free_space() makes a system call.
#ifndef SESHAT_STORE_DISK_SPACE_HPP
#define SESHAT_STORE_DISK_SPACE_HPP

#include <rocksdb/env.h>

#include <algorithm>
#include <atomic>
#include <cstdint>
#include <mutex>
#include <string>
#include <utility>

namespace seshat {

// Measures the free disk space, and divides it between client writes and compactions.
class DiskSpace {
 public:
  DiskSpace(rocksdb::Env& env, std::string path, std::uint64_t reserve_bytes)
      : env_(env), path_(std::move(path)), reserve_bytes_(reserve_bytes) {}

  // Asks the file system for the free space. Keeps the previous value if the call fails.
  void measure_free_space() {
    const std::lock_guard lock(mutex_);
    std::uint64_t free_bytes = 0;
    if (!env_.GetFreeSpace(path_, &free_bytes).ok()) return;
    free_bytes_ = free_bytes;
    const std::uint64_t bytes_borrowed_from_clients =
        compaction_input_bytes_ - std::min(compaction_input_bytes_, reserve_bytes_ / 3);
    is_below_reserve_ = free_bytes + std::min(compaction_output_bytes_, compaction_input_bytes_) <
                        reserve_bytes_ + bytes_borrowed_from_clients;
  }
  // Counts written bytes, and measures the free space after every 4 MB. Measuring once a second is
  // not enough, because a fast disk can use up the reserved free space in that time.
  void record_bytes_written(std::uint64_t size_bytes) {
    constexpr std::uint64_t kBytesBetweenMeasurements = 4 << 20;
    const std::uint64_t written_bytes = bytes_written_since_measurement_ += size_bytes;
    if (written_bytes < kBytesBetweenMeasurements) return;
    bytes_written_since_measurement_ = 0;
    measure_free_space();
  }

  [[nodiscard]] std::uint64_t free_bytes() const { return free_bytes_; }
  [[nodiscard]] std::uint64_t reserve_bytes() const { return reserve_bytes_; }
  // Returns whether the free space has fallen below the reserve (limits.min_free_disk_mb).
  [[nodiscard]] bool is_below_reserve() const {
    return is_below_reserve_.load(std::memory_order_relaxed);
  }
  // Returns whether the free space is less than twice reserve_bytes().
  [[nodiscard]] bool is_below_twice_reserve() const { return free_bytes_ / 2 < reserve_bytes_; }

  // Returns how many bytes the next compaction should write at most.
  [[nodiscard]] std::uint64_t max_compaction_bytes() const {
    const std::uint64_t free_bytes = free_bytes_;
    const std::uint64_t free_bytes_within_reserve = std::min(free_bytes, reserve_bytes_);
    return free_bytes_within_reserve / 3 + (free_bytes - free_bytes_within_reserve) / 4;
  }
  // Records the input size of the compaction that starts now. Pass 0 when the compaction ends.
  void set_compaction_input_bytes(std::uint64_t input_bytes) {
    {
      const std::lock_guard lock(mutex_);
      compaction_input_bytes_ = input_bytes;
      compaction_output_bytes_ = 0;
    }
    measure_free_space();
  }
  // Records that the running compaction has written a table file of `size_bytes`.
  void add_compaction_output_bytes(std::uint64_t size_bytes) {
    const std::lock_guard lock(mutex_);
    compaction_output_bytes_ += size_bytes;
  }

 private:
  rocksdb::Env& env_;
  const std::string path_;
  const std::uint64_t reserve_bytes_;
  std::atomic<std::uint64_t> free_bytes_{std::uint64_t{1} << 50};  // huge until first measured
  std::atomic<std::uint64_t> bytes_written_since_measurement_{0};
  std::atomic<bool> is_below_reserve_{false};

  std::mutex mutex_;  // guards the sizes of the running compaction
  std::uint64_t compaction_input_bytes_ = 0;
  std::uint64_t compaction_output_bytes_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_STORE_DISK_SPACE_HPP
