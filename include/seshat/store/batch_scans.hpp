// SPDX-License-Identifier: Apache-2.0
// seshat/store/batch_scans.hpp - range scans that see a write batch's uncommitted changes. They are
// needed when a log entry, such as a script, runs KEYS or SCAN.
//
//   earlier rows that the batch has not changed ────┬─> scan_with_changes_applied()
//   rows that the batch has written, sorted ────────┘
//
// The scanner remembers empty key ranges that were slow to search, and later scans skip them.
// Skipping does not change any result. Without it, a script could step over the same deleted rows
// for hours. The script's work limit would not stop the script, because the limit can't count
// deleted rows: their number differs between replicas.
//
// Threads: only the thread that applies the batch.
#ifndef SESHAT_STORE_BATCH_SCANS_HPP
#define SESHAT_STORE_BATCH_SCANS_HPP

#include <chrono>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>

#include "seshat/base/ordered_map.hpp"
#include "seshat/format/row_keys.hpp"
#include "seshat/store/row_table.hpp"

namespace seshat {

// Scans the stored rows, merged with a batch's uncommitted changes.
class StoreBatchScanner final : private OrderedMap {
 public:
  // Prepares scans that see `disk_rows` as if a batch's `changes` were applied to it. While this
  // object exists, `disk_rows` must not change, and `changes` must not be cleared.
  StoreBatchScanner(const OrderedMap& disk_rows, const RowTable& changes)
      : disk_rows_(disk_rows), batch_changes_(changes) {
    for (const RowTable::Row& row : changes) track_written_row(row);
  }

  // Adds `row` to the sorted index of written rows. Call this function when a row of `changes` gets
  // a value.
  void track_written_row(const RowTable::Row& row) {
    sorted_written_row_indexes_.insert(static_cast<std::size_t>(&row - batch_changes_.begin()));
    if (const auto key_parts = parse_value_row_key(row.key()))
      written_slots_.set(key_parts->slot());
  }

  // Visits the rows in a key range, including the batch's changes. See
  // OrderedMap::scan_with_skips().
  [[nodiscard]] Lookup scan(std::string_view from, std::string_view to, const ScanVisitor& visit) {
    const auto find_next_written_row = [this](std::string_view key) -> std::optional<ChangedRow> {
      for (auto it = sorted_written_row_indexes_.lower_bound(key);
           it != sorted_written_row_indexes_.end(); it = sorted_written_row_indexes_.erase(it)) {
        const RowTable::Row& row = batch_changes_.begin()[*it];
        if (!row.is_tombstone()) return ChangedRow{row.key(), row.value()};
      }
      return std::nullopt;
    };
    return scan_with_changes_applied(*this, find_next_written_row, from, to, visit);
  }
  [[nodiscard]] SlotBits occupied_slots(std::uint32_t storage_number) const override {
    return disk_rows_.occupied_slots(storage_number) | written_slots_;
  }

 private:
  using Clock = std::chrono::steady_clock;
  static constexpr std::chrono::microseconds kMinSearchTimeToCache{20};
  static constexpr std::size_t kMaxEmptyRangeCacheBytes = 16 << 20;

  // Compares indexes into `rows` by the keys of the rows at those indexes.
  struct CompareByRowKey {
    using is_transparent = void;
    const RowTable* rows;
    [[nodiscard]] std::string_view key_at(std::size_t row_index) const {
      return rows->begin()[row_index].key();
    }
    bool operator()(std::size_t a, std::size_t b) const { return key_at(a) < key_at(b); }
    bool operator()(std::size_t a, std::string_view b) const { return key_at(a) < b; }
  };

  // ---- OrderedMap: the rows on disk that the batch has not changed
  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    return batch_changes_.find(key) != nullptr ? Lookup::kAbsent : disk_rows_.get(key, value);
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const ScanVisitor& visit) const override {
    std::string search_start_key(from);  // key at which the search for the next row began
    Clock::time_point search_start_time = Clock::now();
    bool should_continue = true;
    const auto visit_unchanged_row = [&](std::string_view key, std::string_view value,
                                         std::string& skip_to) {
      if (batch_changes_.find(key) != nullptr) {
        skip_empty_range(key, skip_to);
        return true;
      }
      cache_empty_range_if_slow(search_start_key, key, search_start_time);
      should_continue = visit(key, value, skip_to);
      search_start_key = skip_to;
      if (search_start_key.empty()) search_start_key.assign(key) += '\0';
      skip_empty_range(search_start_key, skip_to);
      search_start_time = Clock::now();
      return should_continue;
    };
    std::string disk_scan_start_key(from);
    skip_empty_range(from, disk_scan_start_key);
    const Lookup scan_result =
        disk_rows_.scan_with_skips(disk_scan_start_key, to, visit_unchanged_row);
    if (scan_result == Lookup::kFound && should_continue)
      cache_empty_range_if_slow(search_start_key, to, search_start_time);
    return scan_result;
  }

  // Sets `skip_to` to the end of the known empty range that contains `key`, if there is one.
  void skip_empty_range(std::string_view key, std::string& skip_to) const {
    const auto empty_range = empty_range_cache_.upper_bound(key);
    if (empty_range != empty_range_cache_.end() && empty_range->second <= key)
      skip_to = empty_range->first;
  }
  // Remembers that the key range [begin, end) is empty, but only if searching it was slow.
  void cache_empty_range_if_slow(std::string_view begin, std::string_view end,
                                 Clock::time_point search_start_time) const {
    if (Clock::now() - search_start_time < kMinSearchTimeToCache || begin >= end) return;
    empty_range_cache_bytes_ += begin.size() + end.size() + RowTable::kRowOverheadBytes;
    if (empty_range_cache_bytes_ > kMaxEmptyRangeCacheBytes) {
      empty_range_cache_.clear();
      empty_range_cache_bytes_ = 0;
    }
    std::string merged_begin(begin);
    auto range = empty_range_cache_.upper_bound(begin);
    for (; range != empty_range_cache_.end() && range->first <= end;
         range = empty_range_cache_.erase(range))
      merged_begin = std::min(merged_begin, range->second);
    // Ranges must not overlap, because an inner one would hide the beginning of the outer one.
    if (range != empty_range_cache_.end() && range->second <= end) {
      range->second = std::min(merged_begin, range->second);
    } else {
      empty_range_cache_.emplace(end, std::move(merged_begin));
    }
  }

  const OrderedMap& disk_rows_;
  const RowTable& batch_changes_;
  SlotBits written_slots_;  // in any database
  // Indexes into `batch_changes_` of the rows that the batch has written, in key order. The batch
  // may have erased some of these rows since.
  std::set<std::size_t, CompareByRowKey> sorted_written_row_indexes_{
      CompareByRowKey{&batch_changes_}};
  // Key ranges that scans of `disk_rows_` can skip, because they have no rows, or only rows that
  // the batch has changed. Maps the exclusive end of each range to its first key.
  mutable std::map<std::string, std::string, std::less<>> empty_range_cache_;
  mutable std::size_t empty_range_cache_bytes_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_STORE_BATCH_SCANS_HPP
