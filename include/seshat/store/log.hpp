// SPDX-License-Identifier: Apache-2.0
// seshat/store/log.hpp - the Raft log and hard state of one group in RocksDB.
//
//   column family   key                        value
//   log             log:00000000000000000042   one or more entries (VersionedLogEntry; see below)
//   Raft state      state                      RaftHardState
//   Raft state      base                       the last compacted entry, without its data
//                                              (VersionedLogEntry); may be absent
//
// Shards share the column family for Raft state, so its keys may end with a group id: state:2.
//
//   │ deleted │ base │ first_index() ... last_index() │
//
// The base is the last entry that log compaction has deleted. Entries up to the base are ignored
// even if they are still on disk. So compacting the log only writes a new base record, and
// store/compaction/filters.hpp frees the space later. The record includes the base's term, because
// Raft needs the term of the last entry even if the log is empty after a snapshot.
//
// Threads: one thread writes, with append(), compact_through() and reset_to_snapshot(). Any thread
//          may read. Applied entries never change, so they can be read even during a write.
#ifndef SESHAT_STORE_LOG_HPP
#define SESHAT_STORE_LOG_HPP

#include <rocksdb/db.h>
#include <rocksdb/iterator.h>
#include <rocksdb/options.h>
#include <rocksdb/write_batch.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <memory>
#include <mutex>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/raft.hpp"
#include "seshat/store/compaction/filters.hpp"

namespace seshat::store_detail {

// ---- Rows: several log entries in each ----------------------------------------------------------

//   log:00000000000000000042   42 43 44 45 46 47     entries that were written together
//   log:00000000000000000048   48
//   log:00000000000000000049   49 50
//
// Entries that are written together share a row of up to 64 KB. The row's key holds the index of
// its first entry. Sharing is faster, because RocksDB's fixed cost for a row is about the cost of
// writing a kilobyte. Most entries are smaller than that.
//
// A row is valid only up to the start of the next row. To replace the entries from 45 on, the log
// adds a row 45 and leaves row 42 unchanged. A concurrent reader still finds entries 42 to 44.

inline constexpr std::string_view kLogKeyPrefix = "log:";
inline constexpr std::size_t kLogIndexDigits = 20;

struct LogKey {
  std::array<char, kLogKeyPrefix.size() + kLogIndexDigits> bytes;
  [[nodiscard]] rocksdb::Slice slice() const { return {bytes.data(), bytes.size()}; }
};

// Returns the key of the row that starts with the entry at `first_index`.
[[nodiscard]] LogKey log_key(Index first_index);
// Returns the index of the first entry in the row `key`, or nullopt if `key` is not a log key.
[[nodiscard]] std::optional<Index> parse_log_key(rocksdb::Slice key);

// Returns how many entries at the front of `entries` go into one row. `entries` must not be empty.
[[nodiscard]] std::size_t count_entries_fitting_in_row(std::span<const raft::Entry> entries);

// Returns an iterator over the rows of `log_column_family` that does not fill the block cache.
[[nodiscard]] std::unique_ptr<rocksdb::Iterator> log_row_iterator(
    rocksdb::DB& db, rocksdb::ColumnFamilyHandle& log_column_family);

// Returns the index of the last entry in `log_column_family`, or 0 if it has no rows.
[[nodiscard]] Result<Index> last_stored_index(rocksdb::DB& db,
                                              rocksdb::ColumnFamilyHandle& log_column_family);

// Returns "log entry N", for error messages.
[[nodiscard]] inline std::string describe_entry(Index index) {
  return "log entry " + std::to_string(index.value);
}

// A cursor that reads log entries in order, and loads only the RocksDB rows that it needs.
class LogReader {
 public:
  LogReader(rocksdb::DB& db, rocksdb::ColumnFamilyHandle& log_column_family, Index first_index)
      : row_iterator_(log_row_iterator(db, log_column_family)), next_index_(first_index) {
    row_iterator_->SeekForPrev(log_key(first_index).slice());
  }

  // Returns the next entry, or an error if it is missing, damaged or unreadable.
  [[nodiscard]] Result<raft::Entry> next();

 private:
  // Decodes the iterator's current row into `row_entries_`. Fails if the row lacks entry
  // next_index_.
  [[nodiscard]] Result<void> read_row();
  // Removes from `row_entries_` the log entries that the next row has overwritten: all entries at
  // or after that row's first index. Leaves the iterator at the next row.
  [[nodiscard]] Result<void> drop_overwritten_entries() {
    row_iterator_->Next();
    if (!row_iterator_->status().ok()) return make_read_error();
    has_dropped_overwritten_entries_ = true;
    const std::optional<Index> next_row_first_index =
        row_iterator_->Valid() ? parse_log_key(row_iterator_->key()) : std::nullopt;
    if (next_row_first_index &&
        *next_row_first_index - next_index_ < row_entries_.size() - position_in_row_)
      row_entries_.resize(position_in_row_ + (*next_row_first_index - next_index_));
    return {};
  }
  [[nodiscard]] Error make_read_error() const {
    return Error{describe_entry(next_index_) +
                 " can't be read: " + row_iterator_->status().ToString()};
  }

  // The iterator points at the row decoded into `row_entries_`, or at the next row after
  // drop_overwritten_entries().
  std::unique_ptr<rocksdb::Iterator> row_iterator_;
  Index next_index_;
  std::vector<raft::Entry> row_entries_;
  std::size_t position_in_row_ = 0;  // position of the next entry in `row_entries_`
  // Whether drop_overwritten_entries() has run for the current row.
  bool has_dropped_overwritten_entries_ = true;
};

// Returns the key of the row that starts with the entry at `first_index`. The index is padded with
// zeros to a fixed width, so that keys sort by index.
inline LogKey log_key(Index first_index) {
  LogKey key;
  std::copy(kLogKeyPrefix.begin(), kLogKeyPrefix.end(), key.bytes.begin());
  std::uint64_t remaining_value = first_index.value;
  for (std::size_t position = key.bytes.size(); position > kLogKeyPrefix.size();
       remaining_value /= 10) {
    key.bytes[--position] = static_cast<char>('0' + remaining_value % 10);
  }
  return key;
}

inline std::optional<Index> parse_log_key(rocksdb::Slice key) {
  const std::string_view text(key.data(), key.size());
  if (text.size() != kLogKeyPrefix.size() + kLogIndexDigits || !text.starts_with(kLogKeyPrefix)) {
    return std::nullopt;
  }
  Index index;
  for (const char digit : text.substr(kLogKeyPrefix.size())) {
    if (digit < '0' || digit > '9') return std::nullopt;
    index.value = index.value * 10 + static_cast<unsigned char>(digit - '0');
  }
  return index;
}

inline std::size_t count_entries_fitting_in_row(std::span<const raft::Entry> entries) {
  constexpr std::size_t kMaxLogRowBytes = 64 << 10;
  std::size_t size_bytes = entries.front().size_bytes();
  std::size_t entry_count = 1;
  while (entry_count < entries.size()) {
    size_bytes += entries[entry_count].size_bytes();
    if (size_bytes > kMaxLogRowBytes) break;
    ++entry_count;
  }
  return entry_count;
}

inline std::unique_ptr<rocksdb::Iterator> log_row_iterator(
    rocksdb::DB& db, rocksdb::ColumnFamilyHandle& log_column_family) {
  rocksdb::ReadOptions options;
  options.fill_cache = false;
  options.total_order_seek = true;
  return std::unique_ptr<rocksdb::Iterator>(db.NewIterator(options, &log_column_family));
}

// Decodes the entries in the iterator's current row.
inline Result<std::vector<raft::Entry>> decode_current_row(const rocksdb::Iterator& iterator) {
  const std::optional<Index> first_index = parse_log_key(iterator.key());
  if (!first_index) return Error{"the log contains a key that does not belong to a log entry"};
  const std::string entry_description = describe_entry(*first_index);
  const rocksdb::Slice value = iterator.value();
  auto entries = codec::decode_entries(std::string_view(value.data(), value.size()));
  if (!entries) return Error{entry_description + ": " + entries.error().text};
  if (entries->front().index != *first_index)
    return Error{entry_description + " is damaged: it contains another index"};
  return entries;
}

inline Result<Index> last_stored_index(rocksdb::DB& db,
                                       rocksdb::ColumnFamilyHandle& log_column_family) {
  const auto iterator = log_row_iterator(db, log_column_family);
  iterator->SeekToLast();
  if (!iterator->status().ok())
    return Error{"the log can't be read: " + iterator->status().ToString()};
  if (!iterator->Valid()) return Index{0};
  const auto entries = decode_current_row(*iterator);
  if (!entries) return entries.error();
  return entries->back().index;
}

inline Result<raft::Entry> LogReader::next() {
  if (!has_dropped_overwritten_entries_) {
    if (Result<void> dropped = drop_overwritten_entries(); !dropped) return dropped.error();
  }
  if (position_in_row_ == row_entries_.size()) {
    if (Result<void> row_loaded = read_row(); !row_loaded) return row_loaded.error();
  }
  next_index_ = next_index_ + 1;
  return std::move(row_entries_[position_in_row_++]);
}

inline Result<void> LogReader::read_row() {
  if (!row_iterator_->status().ok()) return make_read_error();
  if (!row_iterator_->Valid()) return Error{describe_entry(next_index_) + " is missing"};
  auto entries = decode_current_row(*row_iterator_);
  if (!entries) return entries.error();
  row_entries_ = std::move(*entries);
  const Index first_index = row_entries_.front().index;
  if (first_index > next_index_ || next_index_ - first_index >= row_entries_.size())
    return Error{describe_entry(next_index_) + " is missing"};
  position_in_row_ = next_index_ - first_index;
  has_dropped_overwritten_entries_ = false;
  return {};
}

}  // namespace seshat::store_detail

namespace seshat {

// Estimates the size of a Raft log, and how far to compact it, without disk access. The log is
// divided into segments of about 256 KB. Each segment takes 16 bytes of memory.
//
//   │ segment │ segment │ ... │
//   ^ start_offset_bytes_     ^ end_offset_bytes()
//
// Each segment records the offset at which it ends. All entries of a segment are assumed to have
// the same size.
class LogSizeEstimator {
 public:
  LogSizeEstimator() = default;
  // Starts with an empty log whose first entry will follow `base_index`.
  explicit LogSizeEstimator(Index base_index) : last_compacted_index_(base_index) {}

  [[nodiscard]] std::uint64_t size_bytes() const {
    return end_offset_bytes() - start_offset_bytes_;
  }
  // Returns the last entry to delete so that `keep_size_bytes` or slightly more remain. If the log
  // is already that small, returns the index before its first entry.
  [[nodiscard]] Index last_index_to_compact(std::uint64_t keep_size_bytes) const {
    if (size_bytes() <= keep_size_bytes) return last_compacted_index_;
    const std::uint64_t cutoff_offset_bytes = end_offset_bytes() - keep_size_bytes;
    const auto first_kept_segment = std::partition_point(
        segments_.begin(), segments_.end(),
        [=](const Segment& segment) { return segment.end_offset_bytes <= cutoff_offset_bytes; });
    return segment_before(static_cast<std::size_t>(first_kept_segment - segments_.begin()))
        .last_index;
  }
  // Returns the size of the entries up to and including `last_index`.
  [[nodiscard]] std::uint64_t size_bytes_up_to(Index last_index) const {
    return last_index <= last_compacted_index_
               ? 0
               : estimate_entry_end_offset(last_index) - start_offset_bytes_;
  }

  // Records that `size_bytes` of entries were appended, up to and including `last_index`.
  void record_append(Index last_index, std::uint64_t size_bytes) {
    const std::size_t segment_count = segments_.size();
    const bool needs_new_segment =
        segment_count == 0 ||
        segments_.back().end_offset_bytes - segment_before(segment_count - 1).end_offset_bytes >=
            kSegmentSizeBytes;
    const std::uint64_t new_end_offset_bytes = end_offset_bytes() + size_bytes;
    if (needs_new_segment) {
      segments_.push_back({last_index, new_end_offset_bytes});
    } else {
      segments_.back() = {last_index, new_end_offset_bytes};
    }
  }
  // Records that the entries after `last_index` were removed.
  void truncate_suffix(Index last_index) {
    const std::uint64_t new_end_offset_bytes = estimate_entry_end_offset(last_index);
    while (!segments_.empty() && segment_before(segments_.size() - 1).last_index >= last_index)
      segments_.pop_back();
    if (!segments_.empty() && segments_.back().last_index > last_index)
      segments_.back() = {last_index, new_end_offset_bytes};
  }
  // Records that the entries up to and including `base_index` were removed.
  void truncate_prefix(Index base_index) {
    start_offset_bytes_ = estimate_entry_end_offset(base_index);
    while (!segments_.empty() && segments_.front().last_index <= base_index) segments_.pop_front();
    last_compacted_index_ = base_index;
  }

 private:
  // The log's size is tracked in runs of entries (segments) of about this many bytes.
  static constexpr std::uint64_t kSegmentSizeBytes = 256 << 10;

  // A run of consecutive log entries, and the byte offset at which it ends.
  struct Segment {
    Index last_index;  // last entry of the segment
    std::uint64_t end_offset_bytes;
  };

  // Returns the byte offset at which the last log entry ends.
  [[nodiscard]] std::uint64_t end_offset_bytes() const {
    return segments_.empty() ? start_offset_bytes_ : segments_.back().end_offset_bytes;
  }
  // Returns the segment before segment `i`. For i == 0, returns an empty one at the log's start.
  [[nodiscard]] Segment segment_before(std::size_t i) const {
    return i == 0 ? Segment{last_compacted_index_, start_offset_bytes_} : segments_[i - 1];
  }
  // Estimates the byte offset at which entry `index` ends, by interpolating within its segment.
  [[nodiscard]] std::uint64_t estimate_entry_end_offset(Index index) const {
    const auto containing_segment =
        std::partition_point(segments_.begin(), segments_.end(),
                             [=](const Segment& segment) { return segment.last_index < index; });
    if (containing_segment == segments_.end()) return end_offset_bytes();
    const Segment previous_segment =
        segment_before(static_cast<std::size_t>(containing_segment - segments_.begin()));
    if (index <= previous_segment.last_index) return previous_segment.end_offset_bytes;
    const double fraction_of_segment =
        static_cast<double>(index - previous_segment.last_index) /
        static_cast<double>(containing_segment->last_index - previous_segment.last_index);
    return previous_segment.end_offset_bytes +
           static_cast<std::uint64_t>(fraction_of_segment *
                                      static_cast<double>(containing_segment->end_offset_bytes -
                                                          previous_segment.end_offset_bytes));
  }

  // The index before the first entry of the log.
  Index last_compacted_index_;
  // The byte offset at which the log begins. It grows when the log is compacted.
  std::uint64_t start_offset_bytes_ = 0;
  std::deque<Segment> segments_;
};

// Stores the Raft log and hard state of one group in RocksDB.
class StoreLog {
 public:
  struct FetchedEntries {
    Term prev_log_term;
    std::vector<raft::Entry> entries;
  };

  // Identifies a log entry. All zero means no entry.
  struct IndexAndTerm {
    Index index;
    Term term;
  };

  StoreLog(rocksdb::DB& db, rocksdb::ColumnFamilyHandle& log_column_family,
           rocksdb::ColumnFamilyHandle& raft_state_column_family,
           std::shared_ptr<LogLowWatermark> low_watermark, const std::string& key_suffix)
      : db_(db),
        log_column_family_(log_column_family),
        raft_state_column_family_(raft_state_column_family),
        hard_state_key_("state" + key_suffix),
        last_compacted_entry_key_("base" + key_suffix),
        low_watermark_(std::move(low_watermark)) {}

  // Reads the log's first and last index from disk. Call it before any other function.
  [[nodiscard]] Result<void> load();
  [[nodiscard]] Index first_index() const { return last_compacted_entry().index + 1; }
  // Returns the index of the last entry, or first_index() - 1 if the log is empty.
  [[nodiscard]] Index last_index() const {
    const std::lock_guard lock(mutex_);
    return last_index_;
  }
  // Returns the approximate size of all entries.
  [[nodiscard]] std::uint64_t size_bytes() const {
    const std::lock_guard lock(mutex_);
    return size_estimator_.size_bytes();
  }
  // Returns the last entry to delete so that about `keep_size_bytes` remain.
  [[nodiscard]] Index last_index_to_compact(std::uint64_t keep_size_bytes) const {
    const std::lock_guard lock(mutex_);
    return size_estimator_.last_index_to_compact(keep_size_bytes);
  }
  // Returns the approximate size of the entries up to and including `through_index`.
  [[nodiscard]] std::uint64_t size_bytes_up_to(Index through_index) const {
    const std::lock_guard lock(mutex_);
    return size_estimator_.size_bytes_up_to(through_index);
  }

  // Adds the entries and hard state of `write` to `batch`. Also adds deletions for any conflicting
  // old entries. last_index() changes at once, so the caller must write the batch.
  [[nodiscard]] rocksdb::Status append(const raft::Write& write, rocksdb::WriteBatch& batch);
  // Compacts the log: adds a record to `batch` that marks all entries up to `through_index` as
  // deleted. first_index() changes at once; disk space is freed after on_compaction_durable().
  // Returns false if there is nothing to delete.
  [[nodiscard]] Result<bool> compact_through(Index through_index, rocksdb::WriteBatch& batch);
  // Empties the log by adding writes to `batch`. The log's next entry will follow `base`.
  [[nodiscard]] rocksdb::Status reset_to_snapshot(IndexAndTerm base, rocksdb::WriteBatch& batch);
  // Allows reclaim_disk_space() to remove the entries below `new_first_index` from disk. Call this
  // function after the write of compact_through() is durable.
  void on_compaction_durable(Index new_first_index) {
    durable_compacted_index_ = new_first_index.value - 1;
  }
  // Allows the log rows before `new_first_index` to be removed from disk. Call this function after
  // the writes of reset_to_snapshot() are durable.
  void on_snapshot_reset_durable(Index new_first_index) {
    low_watermark_->advance_to(store_detail::log_key(new_first_index).slice().ToString());
  }
  // Frees the disk space of the entries that log compaction has deleted. Blocks on the disk.
  void reclaim_disk_space(std::uint64_t min_bytes_to_compact) {
    // Keep the row that holds the last compacted entry, and drop only the rows before it. That row
    // may also hold later entries, which the log can need after a crash.
    advance_low_watermark(Index{durable_compacted_index_});
    store_detail::reclaim_log_space(db_, log_column_family_, low_watermark_->first_needed_key(),
                                    min_bytes_to_compact);
  }

  [[nodiscard]] Result<std::optional<raft::HardState>> hard_state() const;
  // Returns the log that Raft starts with. It contains all entries after `applied_index`. It also
  // contains up to `max_preload_bytes` of earlier entries, for followers that are slightly behind.
  [[nodiscard]] Result<raft::Restored> load_entries(Index applied_index,
                                                    std::size_t max_preload_bytes) const;
  // Returns the entries that `fetch` asks for, and the term of the entry before them. Returns no
  // entries if they have been deleted.
  [[nodiscard]] Result<FetchedEntries> read_entries(const raft::Fetch& fetch) const {
    Result<FetchedEntries> fetched = read_entries_unchecked(fetch);
    // Discard the result if log compaction deleted these entries during the read. The result could
    // be incomplete, or contain stale entries that had been overwritten after a conflict.
    if (fetch.from < first_index()) return FetchedEntries{};
    return fetched;
  }

 private:
  static constexpr std::size_t kMaxSizeEstimateRanges = 64;  // see estimate_initial_size()

  // Returns the index and term of the last entry that log compaction has deleted.
  [[nodiscard]] IndexAndTerm last_compacted_entry() const {
    const std::lock_guard lock(mutex_);
    return last_compacted_entry_;
  }
  // Loads the log's base: the index and term of the entry that precedes the log.
  [[nodiscard]] Result<void> load_last_compacted_entry() {
    std::string bytes;
    const rocksdb::Status status = db_.Get(rocksdb::ReadOptions(), &raft_state_column_family_,
                                           last_compacted_entry_key_, &bytes);
    if (status.IsNotFound()) return {};
    if (!status.ok()) return Error{"the log's base can't be read: " + status.ToString()};
    Result<raft::Entry> base = codec::decode_entry(bytes);
    if (!base) return Error{"the log's base: " + base.error().text};
    last_compacted_entry_ = {base->index, base->term};
    return {};
  }
  // Initializes `size_estimator_` with an estimate of the log's size on disk.
  void estimate_initial_size();
  void advance_low_watermark(Index index);
  // Records the first index of each new term in `entries`. Forgets any term whose first entry is
  // being overwritten.
  void record_term_starts(std::span<const raft::Entry> entries) {
    std::erase_if(term_starts_,
                  [&](IndexAndTerm start) { return start.index >= entries.front().index; });
    for (const raft::Entry& entry : entries) {
      const bool starts_new_term = term_starts_.empty() || term_starts_.back().term != entry.term;
      if (starts_new_term) term_starts_.push_back({entry.index, entry.term});
    }
  }
  // Returns the term of entry `index`. Avoids the disk if possible, because reading a large entry
  // would delay the next log write. Only the writing thread may call this function.
  [[nodiscard]] Result<Term> term_at_compaction_point(Index index) {
    while (term_starts_.size() > 1 && term_starts_[1].index <= index) term_starts_.pop_front();
    const bool is_term_cached = !term_starts_.empty() && term_starts_.front().index <= index;
    return is_term_cached ? term_starts_.front().term : term_of(index);
  }
  [[nodiscard]] rocksdb::Status append(std::span<const raft::Entry> entries,
                                       rocksdb::WriteBatch& batch);
  // Adds a write to `batch` that stores `base`, the index and term of the last compacted log entry.
  // Older releases can't read a log that starts in the middle of a row. To keep them from trying,
  // `base` is stored in a format version that they reject.
  [[nodiscard]] rocksdb::Status stage_last_compacted_entry(IndexAndTerm base,
                                                           rocksdb::WriteBatch& batch) {
    std::string bytes;
    codec::encode(raft::Entry{base.term, base.index, raft::EntryType::kNoOp, nullptr}, bytes,
                  kFirstReleaseRecordVersion);
    return batch.Put(&raft_state_column_family_, last_compacted_entry_key_, bytes);
  }
  [[nodiscard]] store_detail::LogReader reader_starting_at(Index start_index) const {
    return {db_, log_column_family_, start_index};
  }
  [[nodiscard]] Result<Term> term_of(Index index) const {
    if (const IndexAndTerm base = last_compacted_entry(); index == base.index) return base.term;
    const Result<raft::Entry> entry = reader_starting_at(index).next();
    if (!entry) return entry.error();
    return entry->term;
  }
  // Reads the entries that `fetch` asks for. Stops at the size limit of `fetch`, but always reads
  // at least one entry.
  [[nodiscard]] Result<FetchedEntries> read_entries_unchecked(const raft::Fetch& fetch) const;
  [[nodiscard]] Result<Index> first_index_to_preload(Index applied_index,
                                                     std::size_t max_preload_bytes) const;

  rocksdb::DB& db_;
  rocksdb::ColumnFamilyHandle& log_column_family_;
  rocksdb::ColumnFamilyHandle& raft_state_column_family_;
  const std::string hard_state_key_;
  const std::string last_compacted_entry_key_;
  // The lowest RocksDB key of this log that is still needed.
  std::shared_ptr<LogLowWatermark> low_watermark_;
  // The index of the last entry that a durable log compaction has removed.
  std::atomic<std::uint64_t> durable_compacted_index_{0};
  // The first entry of each term that append() has seen. Only the writing thread uses it.
  std::deque<IndexAndTerm> term_starts_;
  mutable std::mutex mutex_;  // guards the members below; only the writing thread changes them
  IndexAndTerm last_compacted_entry_;
  Index last_index_;
  LogSizeEstimator size_estimator_;
  std::string encode_buffer_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Result<void> StoreLog::load() {
  if (Result<void> loaded = load_last_compacted_entry(); !loaded) return loaded;
  const Result<Index> last_index_on_disk = store_detail::last_stored_index(db_, log_column_family_);
  if (!last_index_on_disk) return last_index_on_disk.error();
  last_index_ = std::max(*last_index_on_disk, last_compacted_entry_.index);
  if (last_index_ > last_compacted_entry_.index) {
    if (Result<raft::Entry> first_entry =
            reader_starting_at(last_compacted_entry_.index + 1).next();
        !first_entry)
      return first_entry.error();
  }
  estimate_initial_size();
  advance_low_watermark(last_compacted_entry_.index + 1);  // the stored base is durable
  return {};
}

// Estimates the size of the log from table metadata, without reading entries.
inline void StoreLog::estimate_initial_size() {
  size_estimator_ = LogSizeEstimator(last_compacted_entry_.index);
  const std::uint64_t entry_count = last_index_ - last_compacted_entry_.index;
  const std::uint64_t range_count = std::min<std::uint64_t>(entry_count, kMaxSizeEstimateRanges);
  rocksdb::SizeApproximationOptions options;
  options.include_files = options.include_memtables = true;
  Index previous_range_last_index = last_compacted_entry_.index;
  for (std::uint64_t range_number = 1; range_number <= range_count; ++range_number) {
    const Index range_last_index = last_compacted_entry_.index +
                                   entry_count / range_count * range_number +
                                   entry_count % range_count * range_number / range_count;
    const store_detail::LogKey begin_key = store_detail::log_key(previous_range_last_index + 1);
    const store_detail::LogKey end_key = store_detail::log_key(range_last_index + 1);
    const rocksdb::Range range{begin_key.slice(), end_key.slice()};
    std::uint64_t size_bytes = 0;
    db_.GetApproximateSizes(options, &log_column_family_, &range, 1, &size_bytes)
        .PermitUncheckedError();
    size_estimator_.record_append(range_last_index, size_bytes);
    previous_range_last_index = range_last_index;
  }
}

inline rocksdb::Status StoreLog::append(const raft::Write& write, rocksdb::WriteBatch& batch) {
  rocksdb::Status status;
  if (!write.entries.empty()) status = append(write.entries, batch);
  if (status.ok() && write.hard_state) {
    status =
        batch.Put(&raft_state_column_family_, hard_state_key_, codec::encode(*write.hard_state));
  }
  return status;
}

inline rocksdb::Status StoreLog::append(std::span<const raft::Entry> entries,
                                        rocksdb::WriteBatch& batch) {
  const Index first_new_index = entries.front().index;
  raft::require(first_new_index > last_compacted_entry_.index && first_new_index <= last_index_ + 1,
                "a write would leave a gap in the log");
  // Delete each row that may hold conflicting entries. Use single-key deletes, because a range
  // tombstone would slow down all later reads of the log. Conflicts are rare and involve few
  // entries.
  for (Index stale_index = first_new_index + 1; stale_index <= last_index_; ++stale_index) {
    rocksdb::Status status =
        batch.Delete(&log_column_family_, store_detail::log_key(stale_index).slice());
    if (!status.ok()) return status;
  }
  {
    const std::lock_guard lock(mutex_);
    size_estimator_.truncate_suffix(first_new_index - 1);
    last_index_ = entries.back().index;
  }
  record_term_starts(entries);
  while (!entries.empty()) {
    const auto row_entries = entries.first(store_detail::count_entries_fitting_in_row(entries));
    const store_detail::LogKey key = store_detail::log_key(row_entries.front().index);
    encode_buffer_.clear();
    codec::encode(row_entries, encode_buffer_);
    rocksdb::Status status = batch.Put(&log_column_family_, key.slice(), encode_buffer_);
    if (!status.ok()) return status;
    entries = entries.subspan(row_entries.size());
    const std::lock_guard lock(mutex_);
    size_estimator_.record_append(row_entries.back().index,
                                  key.bytes.size() + encode_buffer_.size());
  }
  constexpr std::size_t kMaxKeptBufferBytes = 256 << 10;
  if (encode_buffer_.capacity() > kMaxKeptBufferBytes) std::string().swap(encode_buffer_);
  return {};
}

inline Result<bool> StoreLog::compact_through(Index through_index, rocksdb::WriteBatch& batch) {
  through_index = std::min(through_index, last_index_);
  if (through_index <= last_compacted_entry_.index) return false;
  const Result<Term> term = term_at_compaction_point(through_index);
  if (!term) return term.error();
  const IndexAndTerm base{through_index, *term};
  if (const rocksdb::Status status = stage_last_compacted_entry(base, batch); !status.ok()) {
    return Error{"the log's base can't be written: " + status.ToString()};
  }
  const std::lock_guard lock(mutex_);
  last_compacted_entry_ = base;
  size_estimator_.truncate_prefix(through_index);
  return true;
}

// Allows the removal of all rows before the row that contains entry `index`. This function reads
// that row from disk, so it is slow if the row is large.
inline void StoreLog::advance_low_watermark(Index index) {
  const auto iterator = store_detail::log_row_iterator(db_, log_column_family_);
  iterator->SeekForPrev(store_detail::log_key(index).slice());
  if (iterator->Valid()) low_watermark_->advance_to(iterator->key().ToString());
}

// Adds writes to `batch` that empty the log. Uses a range tombstone, which is cheap enough for a
// rare event like a snapshot installation. The range includes the rows that start before `base`,
// because such a row may also hold entries after `base`.
inline rocksdb::Status StoreLog::reset_to_snapshot(IndexAndTerm base, rocksdb::WriteBatch& batch) {
  rocksdb::Status status = stage_last_compacted_entry(base, batch);
  if (status.ok() && last_index_ > base.index) {
    status = batch.DeleteRange(&log_column_family_, store_detail::log_key(Index{0}).slice(),
                               store_detail::log_key(last_index_ + 1).slice());
  }
  term_starts_.clear();
  const std::lock_guard lock(mutex_);
  last_compacted_entry_ = base;
  last_index_ = base.index;
  size_estimator_ = LogSizeEstimator(base.index);
  return status;
}

inline Result<std::optional<raft::HardState>> StoreLog::hard_state() const {
  std::string bytes;
  const rocksdb::Status status =
      db_.Get(rocksdb::ReadOptions(), &raft_state_column_family_, hard_state_key_, &bytes);
  if (status.IsNotFound()) return std::optional<raft::HardState>{};
  if (!status.ok()) return Error{"term and vote can't be read: " + status.ToString()};
  Result<raft::HardState> state = codec::decode_hard_state(bytes);
  if (!state) return state.error();
  return std::optional<raft::HardState>{*state};
}

// Returns the first log index to load into memory, chosen so that the entries from there to
// `applied_index` take about `max_preload_bytes`.
inline Result<Index> StoreLog::first_index_to_preload(Index applied_index,
                                                      std::size_t max_preload_bytes) const {
  Index start_index = applied_index + 1;
  std::size_t preload_bytes = 0;
  const auto iterator = store_detail::log_row_iterator(db_, log_column_family_);
  iterator->SeekForPrev(store_detail::log_key(applied_index).slice());
  for (; start_index > last_compacted_entry_.index + 1 && iterator->Valid(); iterator->Prev()) {
    preload_bytes += iterator->value().size();
    if (preload_bytes > max_preload_bytes) break;
    const std::optional<Index> row_first_index = store_detail::parse_log_key(iterator->key());
    if (!row_first_index) break;
    start_index = std::max(*row_first_index, last_compacted_entry_.index + 1);
  }
  if (!iterator->status().ok())
    return Error{"the log can't be read: " + iterator->status().ToString()};
  return start_index;
}

inline Result<raft::Restored> StoreLog::load_entries(Index applied_index,
                                                     std::size_t max_preload_bytes) const {
  raft::Restored restored;
  restored.applied_index = applied_index;
  if (applied_index > last_index_) {
    return Error{"the state machine has applied entry " + std::to_string(applied_index.value) +
                 ", but the log ends at " + std::to_string(last_index_.value)};
  }
  if (applied_index < last_compacted_entry_.index) {
    return Error{
        "the log begins at entry " + std::to_string(last_compacted_entry_.index.value + 1) +
        ", but the state machine has applied only entry " + std::to_string(applied_index.value)};
  }
  const Result<Index> start_index = first_index_to_preload(applied_index, max_preload_bytes);
  if (!start_index) return start_index.error();
  restored.first_index = last_compacted_entry_.index + 1;
  restored.base_index = *start_index - 1;
  const Result<Term> base_term = term_of(restored.base_index);
  if (!base_term) return base_term.error();
  restored.base_term = *base_term;
  store_detail::LogReader reader = reader_starting_at(*start_index);
  for (Index index = *start_index; index <= last_index_; ++index) {
    Result<raft::Entry> entry = reader.next();
    if (!entry) return entry.error();
    restored.entries.push_back(std::move(*entry));
  }
  return restored;
}

inline Result<StoreLog::FetchedEntries> StoreLog::read_entries_unchecked(
    const raft::Fetch& fetch) const {
  FetchedEntries fetched;
  const Result<Term> prev_log_term = term_of(fetch.from - 1);
  if (!prev_log_term) return prev_log_term.error();
  fetched.prev_log_term = *prev_log_term;
  std::size_t size_bytes = 0;
  store_detail::LogReader reader = reader_starting_at(fetch.from);
  for (Index index = fetch.from; index <= fetch.to; ++index) {
    Result<raft::Entry> entry = reader.next();
    if (!entry) return entry.error();
    size_bytes += entry->size_bytes();
    if (size_bytes > fetch.max_size_bytes && !fetched.entries.empty()) break;
    fetched.entries.push_back(std::move(*entry));
  }
  return fetched;
}

}  // namespace seshat

#endif  // SESHAT_STORE_LOG_HPP
