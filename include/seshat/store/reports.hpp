// SPDX-License-Identifier: Apache-2.0
// seshat/store/reports.hpp - what a store reports: events, the first failure, counters, and
// measurements of disk and memory.
//
// Threads: any, unless a function says otherwise.
#ifndef SESHAT_STORE_REPORTS_HPP
#define SESHAT_STORE_REPORTS_HPP

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "seshat/base/text.hpp"
#include "seshat/format/records.hpp"
#include "seshat/store/database.hpp"
#include "seshat/store/generation.hpp"
#include "seshat/store/group.hpp"
#include "seshat/store/storage.hpp"

namespace seshat {

// Passes events to the store's owner: one at a time, and none after a failure.
class StoreEventDispatcher {
 public:
  // Starts passing events to `listener`. A failure that has already happened is reported at once.
  void start(StoreEvents& listener) {
    const std::lock_guard lock(mutex_);
    listener_ = &listener;
    if (has_failed()) return listener_->on_storage_failed(failure_message_);
    for (const auto& [group, report] : read_errors_) send_read_error(group, report.message);
  }
  [[nodiscard]] bool has_started() const { return listener_ != nullptr; }

  // Calls notify(StoreEvents&), unless the store has failed.
  template <class Notify>
  void dispatch(Notify notify) {
    const std::lock_guard lock(mutex_);
    if (!has_failed()) notify(*listener_);
  }
  // Calls StoreEvents::on_event_batch_end() after a series of events. The lock is not taken,
  // because the receiver may process the events during this call.
  void end_event_batch(bool may_run_long) { listener_->on_event_batch_end(may_run_long); }

  // Reports damage in `damaged_group`, or else an error that may pass. Drops the report if the last
  // one of its kind is recent.
  void report_read_error(std::optional<GroupId> damaged_group, const std::string& message) {
    constexpr std::chrono::seconds kMinInterval{10};
    const std::lock_guard lock(mutex_);
    ReadErrorReport& report = read_errors_[damaged_group];
    const auto now = std::chrono::steady_clock::now();
    if (has_failed() || now < report.next_at) return;
    report = {message, now + kMinInterval};
    if (listener_ != nullptr) send_read_error(damaged_group, message);
  }

  // Marks the store as failed and reports `message`. Returns false, and does nothing, if the store
  // has already failed.
  bool report_first_failure(std::string message) {
    const std::lock_guard lock(mutex_);
    if (has_failed()) return false;
    failure_message_ = std::move(message);
    has_failed_.store(true, std::memory_order_release);
    if (listener_ != nullptr) listener_->on_storage_failed(failure_message_);
    return true;
  }
  [[nodiscard]] bool has_failed() const { return has_failed_.load(std::memory_order_acquire); }

 private:
  struct ReadErrorReport {
    std::string message;
    std::chrono::steady_clock::time_point next_at;
  };

  void send_read_error(std::optional<GroupId> damaged_group, const std::string& message) {
    if (damaged_group) return listener_->on_damage_found(*damaged_group, message);
    listener_->on_read_error(message);
  }

  std::mutex mutex_;
  std::map<std::optional<GroupId>, ReadErrorReport> read_errors_;  // the last one of each kind
  StoreEvents* listener_ = nullptr;  // set before the store's threads start
  std::string failure_message_;
  std::atomic<bool> has_failed_{false};
};

// The statistics that several threads update.
class SharedStoreStats {
 public:
  // Calls change(StoreStats&) under the lock, so `change` must be quick.
  template <class Change>
  void update(const Change& change) {
    const std::lock_guard lock(mutex_);
    change(stats_);
  }
  void increment(std::uint64_t StoreStats::* counter) {
    update([=](StoreStats& stats) { ++(stats.*counter); });
  }
  void count_built_snapshot(std::uint64_t duration_us) {
    update([=](StoreStats& stats) {
      ++stats.built_snapshot_count;
      stats.last_snapshot_build_duration_ms = duration_us / 1000;
      stats.snapshot_build_durations.add(duration_us);
    });
  }
  // Returns a copy of the counters.
  [[nodiscard]] StoreStats current_stats() const {
    const std::lock_guard lock(mutex_);
    return stats_;
  }

 private:
  mutable std::mutex mutex_;
  StoreStats stats_;
};

// Measures the store's disk and memory use once a second.
class StoreUsageMeter {
 public:
  // Creates a meter for `database`, which must be open.
  StoreUsageMeter(const StoreDatabase& database, const StoreGroups& groups,
                  SharedStoreStats& shared_stats)
      : database_(database), groups_(groups), shared_stats_(shared_stats) {}

  // Measures disk and memory use, and stores the results in the counters. Only one thread may call
  // it.
  void measure() {
    StoreMeasurements measurements = shared_stats_.current_stats();
    database_.disk_space().measure_free_space();
    measurements.free_disk_bytes = database_.disk_space().free_bytes();
    std::vector<std::shared_ptr<const DataGeneration>> generations;  // keeps column families alive
    database_.collect_measurements(all_column_families(database_, groups_, generations),
                                   measurements);
    measurements.row_cache_bytes = measurements.write_behind_bytes = 0;
    for (const auto& generation : generations) {
      measurements.row_cache_bytes += generation->row_cache().size_bytes();
      measurements.write_behind_bytes += generation->write_behind_buffer().total_memory_bytes();
    }
    measurements.live_bytes = measurements.dead_bytes = 0;
    for (StoreGroup& group : groups_) measure_group_disk_usage(group, measurements);
    shared_stats_.update([&](StoreMeasurements& stats) { stats = measurements; });
  }

 private:
  void measure_group_disk_usage(StoreGroup& group, StoreMeasurements& measurements) const {
    const std::shared_ptr<const DataGeneration> generation =
        group.applied_data.current_generation();
    group.data_size_bytes = database_.column_family_size_bytes(generation->column_family());
    const std::uint64_t dead_bytes =
        std::min<std::uint64_t>(group.dead_bytes, group.data_size_bytes);
    measurements.dead_bytes += dead_bytes;
    measurements.live_bytes += group.data_size_bytes - dead_bytes;
    std::string level_0_table_count_text;
    database_.db().GetProperty(&generation->column_family(), "rocksdb.num-files-at-level0",
                               &level_0_table_count_text);
    group.level_0_table_count = parse_number<std::uint64_t>(level_0_table_count_text).value_or(0);
  }

  const StoreDatabase& database_;
  const StoreGroups& groups_;
  SharedStoreStats& shared_stats_;
};

}  // namespace seshat

#endif  // SESHAT_STORE_REPORTS_HPP
