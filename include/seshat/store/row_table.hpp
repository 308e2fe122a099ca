// SPDX-License-Identifier: Apache-2.0
// seshat/store/row_table.hpp - a hash table of rows (key and value) that reuses its memory.
//
//   buckets  [ . | 3 | . | 1 | 2 | . ]   a row number and part of its hash; at most half are used
//   rows     [ 1 | 2 | 3 ]               each row is one string: the key, then the value
//
// clear() keeps the memory of small rows, so a table that is filled repeatedly allocates nothing.
//
// Threads: none inside. Concurrent reads are allowed while nothing changes.
// Limits:  4,294,967,294 rows; keys below 4 GB.
// Order:   rows are visited in the order in which they were added, whatever their hashes are.
// Copy:    this file and base/keyed_hash.hpp.
#ifndef SESHAT_STORE_ROW_TABLE_HPP
#define SESHAT_STORE_ROW_TABLE_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/keyed_hash.hpp"

namespace seshat {

// A hash table of key-value rows that keeps their insertion order and reuses its memory.
class RowTable {
 public:
  class Row {
   public:
    [[nodiscard]] std::string_view key() const { return {key_and_value_.data(), key_size_}; }
    [[nodiscard]] std::string_view value() const {
      return std::string_view(key_and_value_).substr(key_size_);
    }
    // Returns whether the row is a tombstone, which marks its key as deleted.
    [[nodiscard]] bool is_tombstone() const { return is_tombstone_; }
    [[nodiscard]] std::size_t size_bytes() const { return key_and_value_.size(); }
    void set_value(std::string_view value) {
      key_and_value_.resize(key_size_);
      key_and_value_.append(value);
      free_excess_capacity();
      is_tombstone_ = false;
    }
    void mark_deleted() {
      key_and_value_.resize(key_size_);
      free_excess_capacity();
      is_tombstone_ = true;
    }

   private:
    friend class RowTable;
    // Frees the spare capacity left by a much larger old value. Memory limits count only the
    // current size of a row, so they would miss that capacity.
    void free_excess_capacity() {
      if (!is_tombstone_ && key_and_value_.capacity() > 3 * key_and_value_.size() + 256)
        key_and_value_.shrink_to_fit();
    }
    void set_key(std::string_view key) {
      key_and_value_.assign(key);
      key_size_ = static_cast<std::uint32_t>(key.size());
      is_tombstone_ = true;
    }

    std::string key_and_value_;
    std::uint32_t key_size_ = 0;
    bool is_tombstone_ = true;
  };

  [[nodiscard]] std::size_t size() const { return row_count_; }
  [[nodiscard]] bool empty() const { return row_count_ == 0; }
  [[nodiscard]] const Row* begin() const { return rows_.data(); }
  [[nodiscard]] const Row* end() const { return rows_.data() + row_count_; }

  [[nodiscard]] static std::uint64_t hash_of(std::string_view key) { return KeyedHash()(key); }
  // Returns the row for `key`, or null. The pointer is valid until the table changes.
  [[nodiscard]] const Row* find(std::string_view key) const { return find(hash_of(key), key); }
  [[nodiscard]] const Row* find(std::uint64_t hash, std::string_view key) const {
    if (row_count_ == 0) return nullptr;
    const std::uint64_t hash_and_row_number = buckets_[find_bucket(hash, key)];
    return hash_and_row_number == 0 ? nullptr : &rows_[(hash_and_row_number & kRowNumberMask) - 1];
  }
  // Looks up `key`. Returns true and sets `value` if the key has a value. Returns false if the key
  // is marked as deleted, and nullopt if the key has no row.
  [[nodiscard]] std::optional<bool> get(std::uint64_t hash, std::string_view key,
                                        std::string& value) const {
    const Row* row = find(hash, key);
    if (row == nullptr) return std::nullopt;
    if (!row->is_tombstone()) value.assign(row->value());
    return !row->is_tombstone();
  }
  // Returns how much memory to allocate for a row. Sizes above about 1 KB are rounded up, so that
  // there are fewer distinct sizes. With many distinct sizes, glibc's malloc is slow, because it
  // searches its large free blocks one size at a time.
  [[nodiscard]] static constexpr std::size_t rounded_allocation_size(std::size_t size_bytes) {
    return size_bytes < 1000 ? size_bytes : size_bytes | 255;
  }

  // The approximate memory that a row needs in addition to its key and value.
  static constexpr std::size_t kRowOverheadBytes = 96;
  // Returns the row for `key`. If there is none, creates one that is marked as deleted.
  [[nodiscard]] Row& find_or_add_tombstone(std::string_view key) {
    return find_or_add_tombstone(hash_of(key), key);
  }
  [[nodiscard]] Row& find_or_add_tombstone(std::uint64_t hash, std::string_view key) {
    bool is_new = false;
    Row& row = find_or_add_row(hash, key, is_new);
    if (is_new) row.set_key(key);
    return row;
  }
  // Sets the value of `key` and returns its row. Allocates the row's memory at most once.
  Row& put(std::string_view key, std::string_view value) {
    bool is_new = false;
    Row& row = find_or_add_row(hash_of(key), key, is_new);
    if (is_new) {
      row.key_and_value_.reserve(rounded_allocation_size(key.size() + value.size()));
      row.set_key(key);
    }
    row.set_value(value);
    return row;
  }
  // Swaps `row` into the table without copying, and returns the stored row. If the key already
  // existed, the argument `row` holds the replaced row afterwards, and the caller can reuse its
  // memory. Sets `*was_inserted` to whether the key is new.
  Row& put_by_swapping(Row& row, bool* was_inserted = nullptr) {
    bool is_new = false;
    Row& stored_row = find_or_add_row(hash_of(row.key()), row.key(), is_new);
    if (was_inserted != nullptr) *was_inserted = is_new;
    if (is_new) stored_row.set_key({});
    std::swap(stored_row, row);
    return stored_row;
  }
  [[nodiscard]] Row* begin() { return rows_.data(); }
  [[nodiscard]] Row* end() { return rows_.data() + row_count_; }
  // Returns the number of rows that fit without allocation.
  [[nodiscard]] std::size_t capacity() const { return rows_.size(); }
  // Removes all rows. Small rows keep their memory for reuse. If capacity() exceeds
  // `max_kept_rows`, all memory is freed instead.
  void clear(std::size_t max_kept_rows = kMaxRowsKeptForReuse) {
    if (row_count_ == 0) return;
    if (capacity() > max_kept_rows) {
      std::vector<Row>().swap(rows_);  // an assignment would keep the memory
      std::vector<std::uint64_t>().swap(buckets_);
      row_count_ = 0;
    }
    for (Row& row : *this) {
      if (row.key_and_value_.capacity() > kMaxReusableRowBytes)
        std::string().swap(row.key_and_value_);
    }
    std::fill(buckets_.begin(), buckets_.end(), 0);
    row_count_ = 0;
  }

 private:
  static constexpr std::size_t kMinBuckets = 16;
  // Limits of the memory that clear() keeps: the number of rows, and the bytes of each row.
  static constexpr std::size_t kMaxRowsKeptForReuse = 512;
  static constexpr std::size_t kMaxReusableRowBytes = 1024;
  static constexpr std::uint64_t kRowNumberMask = 0xffff'ffff;

  // Returns the row for `key`, and adds one if needed. Sets `was_inserted` to true if the row is
  // new. The caller must then call set_key(), because the reused memory contains an older row.
  [[nodiscard]] Row& find_or_add_row(std::uint64_t hash, std::string_view key, bool& was_inserted) {
    if (2 * (row_count_ + 1) > buckets_.size()) grow();
    std::uint64_t& hash_and_row_number = buckets_[find_bucket(hash, key)];
    was_inserted = hash_and_row_number == 0;
    if (!was_inserted) return rows_[(hash_and_row_number & kRowNumberMask) - 1];
    if (row_count_ == rows_.size()) rows_.emplace_back();
    ++row_count_;
    hash_and_row_number = (hash & ~kRowNumberMask) | row_count_;
    return rows_[row_count_ - 1];
  }
  // Returns the bucket that holds `key`, or the empty bucket where `key` belongs. The probing ends
  // because the table is never full.
  [[nodiscard]] std::size_t find_bucket(std::uint64_t hash, std::string_view key) const {
    const std::size_t bucket_index_mask = buckets_.size() - 1;
    for (std::size_t bucket = hash & bucket_index_mask;;
         bucket = (bucket + 1) & bucket_index_mask) {
      const std::uint64_t hash_and_row_number = buckets_[bucket];
      if (hash_and_row_number == 0) return bucket;
      if ((hash_and_row_number & ~kRowNumberMask) != (hash & ~kRowNumberMask)) continue;
      if (rows_[(hash_and_row_number & kRowNumberMask) - 1].key() == key) return bucket;
    }
  }
  void grow() {
    buckets_.assign(std::max(kMinBuckets, 2 * buckets_.size()), 0);
    const std::size_t bucket_index_mask = buckets_.size() - 1;
    for (std::size_t row_index = 0; row_index < row_count_; ++row_index) {
      const std::uint64_t hash = hash_of(rows_[row_index].key());
      std::size_t bucket = hash & bucket_index_mask;
      while (buckets_[bucket] != 0) bucket = (bucket + 1) & bucket_index_mask;
      buckets_[bucket] = (hash & ~kRowNumberMask) | (row_index + 1);
    }
  }

  std::vector<Row> rows_;  // only the first `row_count_` rows are in use
  // Each bucket holds the upper 32 bits of the hash, then the row number (its position + 1). An
  // empty bucket is 0.
  std::vector<std::uint64_t> buckets_;
  std::size_t row_count_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_STORE_ROW_TABLE_HPP
