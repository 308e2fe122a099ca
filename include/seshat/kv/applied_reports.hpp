// SPDX-License-Identifier: Apache-2.0
// seshat/kv/applied_reports.hpp - tells the event loop and readers what applied entries changed.
//
//   applying     begin_batch() ──> batch() ... ──> the rows are visible ──> publish()
//   event loop   take() ──> the reports of all batches up to an entry, as one
//
//   ChangedKeys       which keys have changed, for clients that cache values
//   GainedKeys        which keys have gained elements that clients wait for (BLPOP, XREAD):
//                     server/blocked_clients.hpp lets them try again
//   DatabaseNumbers   which number each database has in row keys
//
// Every node reports the entries that it applies, no matter which node proposed them. So clients
// also learn of writes that were sent to other nodes, and can wait on any node.
//
// Guarantees: after listen() has returned true, every change is reported that was not visible in
//             the rows at that time, until ignore() is called.
// Cost:       nothing while reports are not wanted.
// Threads:    begin_batch(), is_listening(), batch(), undo(), publish(), changed(), mark_all_changed(),
//             begin_renumbering(): the thread that applies entries. Readers of DatabaseNumbers: any. All
//             others: the event loop.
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
// have empty() and add(Report&&), which merges a later report into it.
template <class Report>
class AppliedReports {
 public:
  // ---- The event loop
  // Turns reporting on. Returns false if a batch is already being applied without a report.
  [[nodiscard]] bool listen() {
    are_reports_wanted_ = true;
    return !has_unreported_batch_;
  }
  // Removes the reports of log entries up to `applied`, and returns them merged into one. Call this
  // function after the requests that wait for these entries were notified.
  [[nodiscard]] Report take(Index applied) {
    Report taken;
    if (!has_queued_reports_) return taken;
    const std::lock_guard lock(mutex_);
    while (!queued_reports_.empty() && queued_reports_.front().first <= applied) {
      taken.add(std::move(queued_reports_.front().second));
      queued_reports_.pop_front();
    }
    has_queued_reports_ = !queued_reports_.empty();
    return taken;
  }
  // Turns reporting off until the next listen(), and discards pending reports. A batch that is
  // being applied may still publish its report; the next ignore() discards that report.
  void ignore() {
    if (are_reports_wanted_) are_reports_wanted_ = false;
    if (!has_queued_reports_) return;
    const std::lock_guard lock(mutex_);
    queued_reports_.clear();
    has_queued_reports_ = false;
  }

  // ---- Applying
  // Starts the report of a new batch. The order of the atomic accesses ensures that either this
  // function sees a concurrent listen(), or listen() sees that the batch has begun.
  void begin_batch() {
    has_unreported_batch_ = true;
    batch_is_reported_ = are_reports_wanted_;
    if (batch_is_reported_) has_unreported_batch_ = false;
    if (!batch_report_.empty()) batch_report_ = {};  // drop the report of an abandoned batch
  }
  // Returns whether a report is being collected for the current batch.
  [[nodiscard]] bool is_listening() const { return batch_is_reported_; }
  // Returns the report of the batch that is being applied.
  [[nodiscard]] Report& batch() { return batch_report_; }
  // Discards the current report, because the batch's changes so far were rolled back.
  void undo() { batch_report_ = {}; }
  // Passes the batch's report to the event loop. Call it once the batch's rows are visible. `last`
  // is the index of its last entry.
  void publish(Index last) {
    has_unreported_batch_ = false;
    if (!batch_is_reported_ || batch_report_.empty()) return;
    const std::lock_guard lock(mutex_);
    if (queued_reports_.size() < kMaxQueuedReports) {
      queued_reports_.emplace_back(last, std::exchange(batch_report_, {}));
    } else {
      queued_reports_.back().first = last;
      queued_reports_.back().second.add(std::exchange(batch_report_, {}));
    }
    has_queued_reports_ = true;
  }

 private:
  // The maximum number of queued reports. Further reports are merged into the last one.
  static constexpr std::size_t kMaxQueuedReports = 64;

  std::atomic<bool> are_reports_wanted_{false};
  std::atomic<bool> has_unreported_batch_{false};  // the current batch's changes are not collected
  // The state of the batch that is being applied.
  bool batch_is_reported_ = false;
  Report batch_report_;

  std::atomic<bool> has_queued_reports_{false};
  std::mutex mutex_;  // guards `queued_reports_`
  std::deque<std::pair<Index, Report>> queued_reports_;
};

// The keys that applied log entries have changed, for invalidating client-side caches.
class ChangedKeys {
 public:
  // Maps each key to the index of the entry that changed it, or to 0 if several entries did.
  using Keys = std::map<std::string, Index, std::less<>>;

  [[nodiscard]] const Keys& keys() const { return keys_; }
  // Returns whether every key must be treated as changed. In that case, keys() is empty.
  [[nodiscard]] bool has_all() const { return all_keys_changed_; }
  [[nodiscard]] bool empty() const { return keys_.empty() && !all_keys_changed_; }

  // Records that the log entry `index` has changed `key`. If the recorded keys exceed kMaxBytes,
  // all keys count as changed.
  void add(std::string_view key, Index index) {
    if (all_keys_changed_) return;
    const auto known = keys_.find(key);
    if (known != keys_.end()) {
      if (known->second != index) known->second = {};
      return;
    }
    size_bytes_ += key.size() + kOverheadBytes;
    if (size_bytes_ > kMaxBytes) return add_all();
    keys_.emplace(key, index);
  }
  // Marks all keys as changed.
  void add_all() {
    keys_.clear();
    size_bytes_ = 0;
    all_keys_changed_ = true;
  }
  void add(ChangedKeys&& later) {
    if (empty()) {
      *this = std::move(later);
    } else if (later.all_keys_changed_) {
      add_all();
    } else {
      for (const auto& [key, index] : later.keys_) add(key, index);
    }
  }

 private:
  // If the collected keys exceed this size, all keys are reported as changed instead.
  static constexpr std::size_t kMaxBytes = 8 << 20;
  static constexpr std::size_t kOverheadBytes = 100;  // estimated memory overhead per key

  Keys keys_;
  std::size_t size_bytes_ = 0;
  bool all_keys_changed_ = false;
};

using ChangeReports = AppliedReports<ChangedKeys>;

// Says how many of the clients that are blocked on a key (BLPOP, XREAD) should retry.
struct KeyGain {
  // The value of `elements` that wakes all blocked clients.
  static constexpr std::uint64_t kAllWaiters = ~std::uint64_t{0};
  std::uint64_t elements = 0;  // how many blocked clients can get an element
  bool is_more = false;        // true: `elements` adds to earlier reports; false: it replaces them
  std::uint64_t fill_order = 0;  // the order in which keys gained elements; set by GainedKeys
};

// The keys that have gained elements for which clients may be blocked.
struct GainedKeys {
  using Key = std::pair<std::uint32_t, std::string>;  // the database index and the key name

  std::map<Key, KeyGain> keys;
  // Whether any key may have changed, because of SWAPDB or an installed snapshot.
  bool has_all = false;
  // The highest KeyGain::fill_order assigned so far.
  std::uint64_t last_fill_order = 0;

  [[nodiscard]] bool empty() const { return keys.empty() && !has_all; }
  // Returns the entries of `keys` in the order in which the keys gained elements.
  [[nodiscard]] std::vector<const std::pair<const Key, KeyGain>*> in_fill_order() const {
    std::vector<const std::pair<const Key, KeyGain>*> sorted;
    sorted.reserve(keys.size());
    for (const auto& entry : keys) sorted.push_back(&entry);
    std::ranges::sort(sorted, {}, [](const auto* entry) { return entry->second.fill_order; });
    return sorted;
  }
  // Merges `gain` into the report for `key`. A report that wakes all clients (kAllWaiters) is never
  // overwritten: clients blocked on a deleted stream must wake up, whatever the key holds later.
  void add(Key key, const KeyGain& gain) {
    const auto [at, is_new] = keys.try_emplace(std::move(key));
    KeyGain& known = at->second;
    if (known.elements == 0) known.fill_order = ++last_fill_order;
    if (known.elements == KeyGain::kAllWaiters) return;
    const std::uint64_t kept = gain.is_more ? known.elements : 0;
    known.elements = kept + std::min(gain.elements, KeyGain::kAllWaiters - kept);
    known.is_more = gain.is_more && (is_new || known.is_more);
  }
  void add(GainedKeys&& later) {
    has_all = has_all || later.has_all;
    for (const auto* entry : later.in_fill_order()) add(entry->first, entry->second);
  }
};

// Collects the keys that have gained elements, so that blocked clients can be woken.
class GainReports : public AppliedReports<GainedKeys> {
 public:
  // Records in the current batch how many elements `key` offers to blocked clients.
  void changed(std::uint32_t database, std::string_view key, const KeyGain& gain) {
    batch().add({database, std::string(key)}, gain);
  }
  void mark_all_changed() { batch().has_all = true; }
};

// Maps each Redis database to the internal id ("number") that its row keys contain. Other threads
// read the ids through a seqlock.
class DatabaseNumbers {
 public:
  DatabaseNumbers() {
    for (std::uint32_t i = 0; i < kMaxDatabases; ++i)
      numbers_[i] = DatabaseStates::initial_number(i);
  }

  // ---- Reading
  // Returns the seqlock counter. It is odd while the database ids are changing.
  [[nodiscard]] std::uint64_t version() const { return version_; }
  // Returns the id that represents `database` in row keys.
  [[nodiscard]] std::uint32_t number(std::uint32_t database) const { return numbers_[database]; }
  // Returns whether no database id has changed since version() returned `version`. If none has, all
  // rows read in that time were looked up under the right ids.
  [[nodiscard]] bool is_unchanged(std::uint64_t version) const {
    return version % 2 == 0 && version_ == version;
  }

  // ---- Applying
  // Begins a seqlock write if `next` changes any database id. Call this function before the batch's
  // rows become visible.
  void begin_renumbering(const DatabaseStates& next) {
    if (version_ % 2 == 0 && have_database_numbers_changed(next)) ++version_;
  }
  // Stores the new database ids, and ends the seqlock write. Call this function once the batch's
  // rows are visible.
  void publish(const DatabaseStates& databases) {
    if (version_ % 2 == 0 && !have_database_numbers_changed(databases)) return;
    if (version_ % 2 == 0) ++version_;
    set(databases);
    ++version_;
  }

 private:
  [[nodiscard]] bool have_database_numbers_changed(const DatabaseStates& databases) const {
    std::uint32_t changes = 0;
    databases.for_each([&](std::uint32_t i, const DatabaseState& state) {
      changes |= numbers_[i] ^ state.number;
    });
    return changes != 0;
  }
  // Stores the current internal number of each Redis database.
  void set(const DatabaseStates& databases) {
    databases.for_each(
        [&](std::uint32_t i, const DatabaseState& state) { numbers_[i] = state.number; });
  }

  // The seqlock counter for `numbers_`. It is odd while the database ids are changing.
  std::atomic<std::uint64_t> version_{0};
  // The internal number of each database, by the index that clients pass to SELECT.
  std::array<std::atomic<std::uint32_t>, kMaxDatabases> numbers_{};
};

}  // namespace seshat

#endif  // SESHAT_KV_APPLIED_REPORTS_HPP
