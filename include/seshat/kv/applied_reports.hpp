// SPDX-License-Identifier: Apache-2.0
// seshat/kv/applied_reports.hpp - tells the event loop and readers what applied entries changed.
//
//   apply thread   begin_batch() ──> batch_report() ──> rows are visible ──> publish_batch_report()
//   event loop     take_reports_up_to() ──> one merged report of all batches up to a log index
//
//   ChangedKeys              the keys that have changed, for client-side caching
//   ReadyKeys                the keys that have gained elements; server/blocked_clients.hpp wakes
//                            the clients that are blocked on them (BLPOP, XREAD)
//   DatabaseStorageNumbers   the number that identifies each database in row keys
//   PublishedRules           the budgets and event streams of the databases
//
// Every node reports the entries that it applies, no matter which node proposed them. So clients
// also learn of writes that were sent to other nodes, and can wait on any node.
//
// Guarantees: once enable_and_confirm_reporting() has returned true, every change that becomes
//             visible later is reported, until disable_reporting() is called.
// Cost:       no reports are collected while reporting is disabled.
// Threads:    the event loop enables, disables and takes reports. Any thread may read
//             DatabaseStorageNumbers. Everything else runs on the thread that applies entries.
#ifndef SESHAT_KV_APPLIED_REPORTS_HPP
#define SESHAT_KV_APPLIED_REPORTS_HPP

#include <algorithm>
#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <mutex>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/format/records.hpp"

namespace seshat {

// Passes reports about applied entries from the applying thread to the event loop. `Report` must
// have empty(), and an add(Report&&) that merges in a later report.
template <class Report>
class ApplyReportQueue {
 public:
  // ---- The event loop
  // Turns reporting on. Returns false if the log entries that are being applied right now may go
  // unreported.
  [[nodiscard]] bool enable_and_confirm_reporting() {
    is_reporting_enabled_ = true;
    return !has_unreported_batch_;
  }
  // Removes the reports of log entries up to `applied_index`, and returns them merged into one. The
  // caller must first notify the requests that are waiting for these entries.
  [[nodiscard]] Report take_reports_up_to(Index applied_index) {
    Report merged;
    if (!has_queued_reports_) return merged;
    const std::lock_guard lock(mutex_);
    while (!queued_reports_.empty() && queued_reports_.front().first <= applied_index) {
      merged.add(std::move(queued_reports_.front().second));
      queued_reports_.pop_front();
    }
    has_queued_reports_ = !queued_reports_.empty();
    return merged;
  }
  // Turns reporting off until the next enable_and_confirm_reporting(), and discards pending
  // reports. If log entries are being applied right now, one more report may still arrive.
  void disable_reporting() {
    if (is_reporting_enabled_) is_reporting_enabled_ = false;
    if (!has_queued_reports_) return;
    const std::lock_guard lock(mutex_);
    queued_reports_.clear();
    has_queued_reports_ = false;
  }

  // ---- Applying
  // Starts the report for the next batch of log entries. Another thread may call
  // enable_and_confirm_reporting() at the same time, and must get false if this batch goes
  // unreported. That is why `has_unreported_batch_` is set before `is_reporting_enabled_` is read.
  void begin_batch() {
    has_unreported_batch_ = true;
    should_report_batch_ = is_reporting_enabled_;
    if (should_report_batch_) has_unreported_batch_ = false;
    if (!batch_report_.empty()) batch_report_ = {};  // drop the report of an abandoned batch
  }
  [[nodiscard]] bool should_report_batch() const { return should_report_batch_; }
  // Returns the report of the batch that is being applied.
  [[nodiscard]] Report& batch_report() { return batch_report_; }
  // Discards the current report. Call this function after rolling back the batch's changes.
  void discard_batch_report() { batch_report_ = {}; }
  // Passes the report about a batch of applied log entries to the event loop. The batch's writes
  // must already be visible to readers. `last_index` is the index of the batch's last log entry.
  void publish_batch_report(Index last_index) {
    has_unreported_batch_ = false;
    if (!should_report_batch_ || batch_report_.empty()) return;
    const std::lock_guard lock(mutex_);
    if (queued_reports_.size() < kMaxQueuedReports) {
      queued_reports_.emplace_back(last_index, std::exchange(batch_report_, {}));
    } else {
      queued_reports_.back().first = last_index;
      queued_reports_.back().second.add(std::exchange(batch_report_, {}));
    }
    has_queued_reports_ = true;
  }

 private:
  // The maximum number of queued reports. Further reports are merged into the last one.
  static constexpr std::size_t kMaxQueuedReports = 64;

  std::atomic<bool> is_reporting_enabled_{false};
  std::atomic<bool> has_unreported_batch_{false};  // log entries are being applied without a report
  // The state of the batch that is being applied.
  bool should_report_batch_ = false;
  Report batch_report_;

  std::atomic<bool> has_queued_reports_{false};
  std::mutex mutex_;  // guards `queued_reports_`
  std::deque<std::pair<Index, Report>> queued_reports_;
};

// A shard's DatabaseRules as of the last visible batch. Any thread may read them.
class PublishedRules {
 public:
  void publish(const DatabaseRules& rules) {
    if (rules.is_default() && is_default_) return;
    const std::lock_guard lock(mutex_);
    rules_ = rules;
    is_default_ = rules.is_default();
    needs_leader_ = std::ranges::any_of(rules.budgets, [](const DatabaseBudget& budget) {
      return !budget.is_counted() || budget.needs_eviction();
    });
  }
  [[nodiscard]] DatabaseRules latest() const {
    const std::lock_guard lock(mutex_);
    return rules_;
  }
  [[nodiscard]] bool is_default() const { return is_default_; }
  // Returns whether the leader must count or evict keys.
  [[nodiscard]] bool needs_leader() const { return needs_leader_; }

 private:
  mutable std::mutex mutex_;  // guards `rules_`
  DatabaseRules rules_;
  std::atomic<bool> is_default_{true};
  std::atomic<bool> needs_leader_{false};
};

// The keys that applied log entries have changed, for invalidating client-side caches.
class ChangedKeys {
 public:
  // Maps each key to the index of the log entry that changed it, or to 0 if several entries did.
  using LogIndexByKey = std::map<std::string, Index, std::less<>>;

  [[nodiscard]] const LogIndexByKey& keys() const { return keys_; }
  // Returns whether every key must be treated as changed. In that case, keys() is empty.
  [[nodiscard]] bool all_keys_changed() const { return all_keys_changed_; }
  [[nodiscard]] bool empty() const { return keys_.empty() && !all_keys_changed_; }

  // Records that the log entry `index` has changed `key`. If the recorded keys exceed
  // kMaxTotalKeyBytes, all keys count as changed.
  void add(std::string_view key, Index index) {
    if (all_keys_changed_) return;
    const auto found = keys_.find(key);
    if (found != keys_.end()) {
      if (found->second != index) found->second = {};
      return;
    }
    size_bytes_ += key.size() + kPerKeyOverheadBytes;
    if (size_bytes_ > kMaxTotalKeyBytes) return mark_all_changed();
    keys_.emplace(key, index);
  }
  void mark_all_changed() {
    keys_.clear();
    size_bytes_ = 0;
    all_keys_changed_ = true;
  }
  void add(ChangedKeys&& later_changes) {
    if (empty()) {
      *this = std::move(later_changes);
    } else if (later_changes.all_keys_changed_) {
      mark_all_changed();
    } else {
      for (const auto& [key, index] : later_changes.keys_) add(key, index);
    }
  }

 private:
  // If the collected keys exceed this size, all keys are reported as changed instead.
  static constexpr std::size_t kMaxTotalKeyBytes = 8 << 20;
  static constexpr std::size_t kPerKeyOverheadBytes = 100;  // estimated memory overhead per key

  LogIndexByKey keys_;
  std::size_t size_bytes_ = 0;
  bool all_keys_changed_ = false;
};

using ChangedKeyReports = ApplyReportQueue<ChangedKeys>;

// Says how many of the clients that are blocked on a key (BLPOP, XREAD) should retry.
struct KeyWakeup {
  // The value of `element_count` that wakes all blocked clients.
  static constexpr std::uint64_t kWakeAllWaiters = ~std::uint64_t{0};
  std::uint64_t element_count = 0;  // how many blocked clients can get an element
  // How to merge two reports for one key: true adds their counts, false keeps the later count.
  bool is_count_delta = false;
  std::uint64_t ready_sequence = 0;  // the order in which keys gained elements; set by ReadyKeys
};

// The keys that have gained elements. Blocked clients may be waiting for these keys.
struct ReadyKeys {
  // The database index and the key name.
  using DatabaseAndKey = std::pair<std::uint32_t, std::string>;

  std::map<DatabaseAndKey, KeyWakeup> keys;
  // Whether all keys must be treated as changed, as after SWAPDB or the installation of a snapshot.
  bool all_keys_changed = false;
  // The highest KeyWakeup::ready_sequence assigned so far.
  std::uint64_t last_ready_sequence = 0;

  [[nodiscard]] bool empty() const { return keys.empty() && !all_keys_changed; }
  // Returns the entries of `keys` in the order in which the keys gained elements.
  [[nodiscard]] std::vector<const std::pair<const DatabaseAndKey, KeyWakeup>*>
  keys_sorted_by_ready_sequence() const {
    std::vector<const std::pair<const DatabaseAndKey, KeyWakeup>*> sorted;
    sorted.reserve(keys.size());
    for (const auto& entry : keys) sorted.push_back(&entry);
    std::ranges::sort(sorted, {}, [](const auto* entry) { return entry->second.ready_sequence; });
    return sorted;
  }
  // Merges `update` into the report for `key`. A report that says to wake all clients is never
  // overwritten. For example, the clients blocked on a deleted stream must wake up even if the key
  // is then recreated.
  void add(DatabaseAndKey key, const KeyWakeup& update) {
    const auto [entry, is_new] = keys.try_emplace(std::move(key));
    KeyWakeup& readiness = entry->second;
    if (readiness.element_count == 0) readiness.ready_sequence = ++last_ready_sequence;
    if (readiness.element_count == KeyWakeup::kWakeAllWaiters) return;
    const std::uint64_t earlier_count = update.is_count_delta ? readiness.element_count : 0;
    readiness.element_count =
        earlier_count + std::min(update.element_count, KeyWakeup::kWakeAllWaiters - earlier_count);
    readiness.is_count_delta = update.is_count_delta && (is_new || readiness.is_count_delta);
  }
  void add(ReadyKeys&& later_report) {
    all_keys_changed = all_keys_changed || later_report.all_keys_changed;
    for (const auto* entry : later_report.keys_sorted_by_ready_sequence())
      add(entry->first, entry->second);
  }
};

// Collects the keys that have gained elements, so that blocked clients can be woken.
class ReadyKeyReports : public ApplyReportQueue<ReadyKeys> {
 public:
  // Reports that `key` has gained elements. `update` says how many blocked clients should be woken.
  void add_ready_key(std::uint32_t database, std::string_view key, const KeyWakeup& update) {
    batch_report().add({database, std::string(key)}, update);
  }
  void mark_all_changed() { batch_report().all_keys_changed = true; }
};

// Maps each Redis database to its storage number, which identifies the database in row keys. The
// numbers change together with the rows, under Storage::visibility_mutex().
class DatabaseStorageNumbers {
 public:
  DatabaseStorageNumbers() {
    for (std::uint32_t i = 0; i < kMaxDatabases; ++i)
      storage_numbers_[i] = DatabaseStates::initial_storage_number(i);
  }

  [[nodiscard]] std::uint32_t storage_number(std::uint32_t database) const {
    return storage_numbers_[database];
  }
  // Only the thread that applies entries may call it.
  void publish(const DatabaseStates& databases) {
    if (have_storage_numbers_changed(databases)) set_storage_numbers(databases);
  }

 private:
  [[nodiscard]] bool have_storage_numbers_changed(const DatabaseStates& databases) const {
    std::uint32_t changed_bits = 0;
    std::uint32_t renumbered_count = 0;
    databases.for_each([&](std::uint32_t i, const DatabaseState& state) {
      changed_bits |= storage_numbers_[i] ^ state.storage_number;
      if (is_renumbered_extra_database(i, state.storage_number)) ++renumbered_count;
    });
    return changed_bits != 0 || renumbered_count != renumbered_count_;
  }
  [[nodiscard]] static bool is_renumbered_extra_database(std::uint32_t database,
                                                         std::uint32_t number) {
    return database >= kStandardDatabaseCount &&
           number != DatabaseStates::initial_storage_number(database);
  }
  void set_storage_numbers(const DatabaseStates& databases) {
    renumbered_count_ = 0;
    for (std::uint32_t i = 0; i < kMaxDatabases; ++i) {
      const std::uint32_t number = databases.storage_number(i);
      if (storage_numbers_[i] != number) storage_numbers_[i] = number;
      if (is_renumbered_extra_database(i, number)) ++renumbered_count_;
    }
  }

  // Maps a database index, as passed to SELECT, to the number that identifies the database on disk.
  std::array<std::atomic<std::uint32_t>, kMaxDatabases> storage_numbers_{};
  // How many databases from 16 on lack their initial number. for_each() skips an empty one that has
  // got that number back, so only this count shows the change.
  std::uint32_t renumbered_count_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_KV_APPLIED_REPORTS_HPP
