// SPDX-License-Identifier: Apache-2.0
// seshat/store/reports.hpp - what a store reports: events, the first failure, counters, and
// measurements of disk and memory.
//
// Threads: any, unless a function says otherwise.
#ifndef SESHAT_STORE_REPORTS_HPP
#define SESHAT_STORE_REPORTS_HPP

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <mutex>
#include <string>
#include <utility>
#include <vector>

#include "seshat/base/text.hpp"
#include "seshat/format/records.hpp"
#include "seshat/store/database.hpp"
#include "seshat/store/generation.hpp"
#include "seshat/store/group.hpp"
#include "seshat/store/options.hpp"
#include "seshat/store/storage.hpp"

namespace seshat {

// Passes events to the store's owner: one at a time, and none after a failure.
class StoreReports {
 public:
  // Starts passing events to `events`. A failure that has already happened is reported at once.
  void start(StoreEvents& events) {
    const std::lock_guard lock(mutex_);
    events_ = &events;
    if (failed()) events_->on_storage_failed(failure_);
  }
  [[nodiscard]] bool has_started() const { return events_ != nullptr; }

  // Calls event(StoreEvents&), unless the store has failed.
  template <class Event>
  void report(Event event) {
    const std::lock_guard lock(mutex_);
    if (!failed()) event(*events_);
  }
  // Calls StoreEvents::on_batch_end() after a series of events. The lock is not taken, because the
  // receiver may process the events during this call.
  void end_batch(bool has_time) { events_->on_batch_end(has_time); }

  // Marks the store as failed and reports `what`. Returns false, and does nothing, if the store has
  // already failed.
  bool fail(std::string what) {
    const std::lock_guard lock(mutex_);
    if (failed()) return false;
    failure_ = std::move(what);
    has_failed_.store(true, std::memory_order_release);
    if (events_ != nullptr) events_->on_storage_failed(failure_);
    return true;
  }
  [[nodiscard]] bool failed() const { return has_failed_.load(std::memory_order_acquire); }

 private:
  std::mutex mutex_;
  StoreEvents* events_ = nullptr;  // set before the store's threads start
  std::string failure_;
  std::atomic<bool> has_failed_{false};
};

// The statistics that several threads update.
class StoreCounters {
 public:
  // Calls change(StoreStats&) under the lock, so `change` must be quick.
  template <class Change>
  void update(const Change& change) {
    const std::lock_guard lock(mutex_);
    change(stats_);
  }
  // Increments one counter of the store's statistics.
  void count(std::uint64_t StoreStats::* counter) {
    update([=](StoreStats& stats) { ++(stats.*counter); });
  }
  // Returns a copy of the counters.
  [[nodiscard]] StoreStats read() const {
    const std::lock_guard lock(mutex_);
    return stats_;
  }

 private:
  mutable std::mutex mutex_;
  StoreStats stats_;
};

// Measures the store's disk and memory use once a second.
class StoreMeter {
 public:
  // Creates a meter for `database`, which must be open.
  StoreMeter(const StoreDatabase& database, const StoreGroups& groups, StoreCounters& counters)
      : database_(database), groups_(groups), counters_(counters) {}

  // Measures disk and memory use, and stores the results in the counters. Only one thread may call
  // it.
  void measure() {
    StoreMeasurements measured = counters_.read();
    database_.space().measure();
    measured.free_disk_bytes = database_.space().free_bytes();
    std::vector<std::shared_ptr<const StoreGeneration>> generations;  // keeps column families alive
    database_.measure(all_families(database_, groups_, generations), measured);
    measured.row_cache_bytes = measured.write_behind_bytes = 0;
    for (const auto& generation : generations) {
      measured.row_cache_bytes += generation->cache().size_bytes();
      measured.write_behind_bytes += generation->buffer().memory_bytes();
    }
    measured.live_bytes = measured.dead_bytes = 0;
    for (StoreGroup& group : groups_) measure_group_data(group, measured);
    counters_.update([&](StoreMeasurements& stats) { stats = measured; });
  }

 private:
  void measure_group_data(StoreGroup& group, StoreMeasurements& measured) const {
    const std::shared_ptr<const StoreGeneration> generation = group.data.now();
    group.size_bytes = database_.size_bytes(generation->family());
    const std::uint64_t dead_bytes = std::min<std::uint64_t>(group.dead_bytes, group.size_bytes);
    measured.dead_bytes += dead_bytes;
    measured.live_bytes += group.size_bytes - dead_bytes;
    std::string tables;
    database_.db().GetProperty(&generation->family(), "rocksdb.num-files-at-level0", &tables);
    group.level_0_tables = parse_number<std::uint64_t>(tables).value_or(0);
  }

  const StoreDatabase& database_;
  const StoreGroups& groups_;
  StoreCounters& counters_;
};

}  // namespace seshat

#endif  // SESHAT_STORE_REPORTS_HPP
