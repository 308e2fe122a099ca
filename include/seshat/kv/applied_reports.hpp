// SPDX-License-Identifier: Apache-2.0
// seshat/kv/applied_reports.hpp - tells the event loop and readers what applied entries have changed.
//
//   applying     begin_batch() ──> batch() ... ──> the rows are visible ──> publish()
//   event loop   take() ──> the reports of all batches up to an entry, as one
//
//   ChangedKeys       which keys have changed, for clients that cache values
//   GainedKeys        which keys have gained elements that clients wait for (BLPOP, XREAD):
//                     server/blocked_clients.hpp lets them try again
//   DatabaseNumbers   which number each database has in row keys
//
// Every node reports the entries that it applies, no matter which node proposed them. So clients are
// also told about writes that were sent to other nodes, and can wait on any node.
//
// Guarantees: after listen() has returned true, every change is reported that was not visible in
//             the rows at that time, until ignore() is called.
// Cost:       nothing while reports are not wanted.
// Threads:    begin_batch(), is_listening(), batch(), undo(), publish(), changed(), changed_all(),
//             begin_change(): the thread that applies entries. Readers of DatabaseNumbers: any. All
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

// `Report` has empty() and add(Report&&), which adds what came later.
template <class Report>
class AppliedReports {
 public:
  // ---- The event loop
  // Asks for reports from now on. False: the entries that are being applied now are not reported.
  [[nodiscard]] bool listen() {
    is_wanted_ = true;
    return !is_unreported_;
  }
  // The effects of entries up to `applied`. Call it after the waiters of these entries were called.
  [[nodiscard]] Report take(Index applied) {
    Report taken;
    if (!has_published_) return taken;
    const std::lock_guard lock(mutex_);
    while (!published_.empty() && published_.front().first <= applied) {
      taken.add(std::move(published_.front().second));
      published_.pop_front();
    }
    has_published_ = !published_.empty();
    return taken;
  }
  // Ends the reports until the next listen().
  // A batch that is being applied may still publish its report, which the next call discards.
  void ignore() {
    if (is_wanted_) is_wanted_ = false;
    if (!has_published_) return;
    const std::lock_guard lock(mutex_);
    published_.clear();
    has_published_ = false;
  }

  // ---- Applying
  // Either this sees the call of listen(), or listen() sees that a batch has begun.
  void begin_batch() {
    is_unreported_ = true;
    batch_is_reported_ = is_wanted_;
    if (batch_is_reported_) is_unreported_ = false;
    if (!batch_.empty()) batch_ = {};  // of a batch that was not used
  }
  [[nodiscard]] bool is_listening() const { return batch_is_reported_; }
  [[nodiscard]] Report& batch() { return batch_; }
  // All changes of the batch so far were undone.
  void undo() { batch_ = {}; }
  // The rows of the batch are visible; `last` is its last entry.
  void publish(Index last) {
    is_unreported_ = false;
    if (!batch_is_reported_ || batch_.empty()) return;
    const std::lock_guard lock(mutex_);
    if (published_.size() < kMaxPublished) {
      published_.emplace_back(last, std::exchange(batch_, {}));
    } else {
      published_.back().first = last;
      published_.back().second.add(std::exchange(batch_, {}));
    }
    has_published_ = true;
  }

 private:
  // If the event loop is so far behind, later reports are added to the last one.
  static constexpr std::size_t kMaxPublished = 64;

  std::atomic<bool> is_wanted_{false};
  std::atomic<bool> is_unreported_{false};  // a batch is being applied without a report
  // Of the batch that is being applied
  bool batch_is_reported_ = false;
  Report batch_;

  std::atomic<bool> has_published_{false};
  std::mutex mutex_;  // guards the next member
  std::deque<std::pair<Index, Report>> published_;
};

class ChangedKeys {
 public:
  // With the index of the entry that has changed the key; 0: several entries have.
  using Keys = std::map<std::string, Index, std::less<>>;

  [[nodiscard]] const Keys& keys() const { return keys_; }
  // Any key may have changed. Then keys() is empty.
  [[nodiscard]] bool has_all() const { return has_all_; }
  [[nodiscard]] bool empty() const { return keys_.empty() && !has_all_; }

  void add(std::string_view key, Index index) {
    if (has_all_) return;
    const auto known = keys_.find(key);
    if (known != keys_.end()) {
      if (known->second != index) known->second = {};
      return;
    }
    size_bytes_ += key.size() + kOverheadBytes;
    if (size_bytes_ > kMaxBytes) return add_all();
    keys_.emplace(key, index);
  }
  void add_all() {
    keys_.clear();
    size_bytes_ = 0;
    has_all_ = true;
  }
  void add(ChangedKeys&& later) {
    if (empty()) {
      *this = std::move(later);
    } else if (later.has_all_) {
      add_all();
    } else {
      for (const auto& [key, index] : later.keys_) add(key, index);
    }
  }

 private:
  static constexpr std::size_t kMaxBytes = 8 << 20;
  static constexpr std::size_t kOverheadBytes = 100;  // of each key; an estimate

  Keys keys_;
  std::size_t size_bytes_ = 0;
  bool has_all_ = false;
};

using ChangeReports = AppliedReports<ChangedKeys>;

struct KeyGain {
  static constexpr std::uint64_t kEverybody = ~std::uint64_t{0};
  std::uint64_t elements = 0;  // how many clients can get one
  bool is_more = false;        // true: in addition to earlier reports; false: all that the key has
  std::uint64_t turn = 0;      // set by GainedKeys: lower for keys that were filled earlier
};

struct GainedKeys {
  using Key = std::pair<std::uint32_t, std::string>;  // the database that clients select, the name

  std::map<Key, KeyGain> keys;
  // Any key may have changed: databases were exchanged, or a snapshot was installed.
  bool has_all = false;
  std::uint64_t turns = 0;

  [[nodiscard]] bool empty() const { return keys.empty() && !has_all; }
  // In the order in which they were filled.
  [[nodiscard]] std::vector<const std::pair<const Key, KeyGain>*> in_turn() const {
    std::vector<const std::pair<const Key, KeyGain>*> sorted;
    sorted.reserve(keys.size());
    for (const auto& entry : keys) sorted.push_back(&entry);
    std::ranges::sort(sorted, {}, [](const auto* entry) { return entry->second.turn; });
    return sorted;
  }
  // kEverybody stays, so that clients hear of a removed stream whatever its key holds afterwards.
  void add(Key key, const KeyGain& gain) {
    const auto [at, is_new] = keys.try_emplace(std::move(key));
    KeyGain& known = at->second;
    if (known.elements == 0) known.turn = ++turns;
    if (known.elements == KeyGain::kEverybody) return;
    const std::uint64_t kept = gain.is_more ? known.elements : 0;
    known.elements = kept + std::min(gain.elements, KeyGain::kEverybody - kept);
    known.is_more = gain.is_more && (is_new || known.is_more);
  }
  void add(GainedKeys&& later) {
    has_all = has_all || later.has_all;
    for (const auto* entry : later.in_turn()) add(entry->first, entry->second);
  }
};

class GainReports : public AppliedReports<GainedKeys> {
 public:
  void changed(std::uint32_t database, std::string_view key, const KeyGain& gain) {
    batch().add({database, std::string(key)}, gain);
  }
  void changed_all() { batch().has_all = true; }
};

class DatabaseNumbers {
 public:
  DatabaseNumbers() {
    for (std::uint32_t i = 0; i < kMaxDatabases; ++i) numbers_[i] = DatabaseStates::first_number(i);
  }

  // ---- Reading
  // Odd while a change becomes visible.
  [[nodiscard]] std::uint64_t version() const { return version_; }
  [[nodiscard]] std::uint32_t number(std::uint32_t database) const { return numbers_[database]; }
  // Whether rows that were read since version() had this value belong to one state.
  [[nodiscard]] bool is_unchanged(std::uint64_t version) const {
    return version % 2 == 0 && version_ == version;
  }

  // ---- Applying
  // Call it before rows become visible together with other numbers.
  void begin_change(const DatabaseStates& next) {
    if (version_ % 2 == 0 && differs(next)) ++version_;
  }
  // The rows are visible.
  void publish(const DatabaseStates& databases) {
    if (version_ % 2 == 0 && !differs(databases)) return;
    if (version_ % 2 == 0) ++version_;
    set(databases);
    ++version_;
  }

 private:
  [[nodiscard]] bool differs(const DatabaseStates& databases) const {
    std::uint32_t changes = 0;
    databases.for_each([&](std::uint32_t i, const DatabaseState& state) {
      changes |= numbers_[i] ^ state.number;
    });
    return changes != 0;
  }
  void set(const DatabaseStates& databases) {
    databases.for_each(
        [&](std::uint32_t i, const DatabaseState& state) { numbers_[i] = state.number; });
  }

  std::atomic<std::uint64_t> version_{0};
  std::array<std::atomic<std::uint32_t>, kMaxDatabases> numbers_{};
};

}  // namespace seshat

#endif  // SESHAT_KV_APPLIED_REPORTS_HPP
