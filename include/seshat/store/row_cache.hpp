// SPDX-License-Identifier: Apache-2.0
// seshat/store/row_cache.hpp - a cache of rows that were recently read from or written to RocksDB.
//
// The cache is split into partitions. Each partition has two tables:
//
//   new or used rows ──> [ young ] ── when full ──> [ old ] ── when replaced ──> dropped
//
// RocksDB's get() takes several microseconds even if the block is in memory; this cache takes one
// hash lookup. Rows are added when they are read from RocksDB, and when they are written to it. A
// row that was read may be out of date if a write happened during the read. Such a row is not
// added:
//
//   reader:  write_version() ──> read from RocksDB ──> put_unless_stale(version)
//   writer:  begin_write() ──> write to RocksDB ──> on_rows_written()
//
// Both calls of the writer first increment the version. So while the version stays the same, the
// cache has no row that is newer than a snapshot of that time (SnapshotMap).
//
// Threads: any.
// Memory:  about limit_bytes. Rows larger than an eighth of a partition's share are not cached.
#ifndef SESHAT_STORE_ROW_CACHE_HPP
#define SESHAT_STORE_ROW_CACHE_HPP

#include <algorithm>
#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <memory>
#include <mutex>
#include <random>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/raft.hpp"
#include "seshat/store/row_table.hpp"

namespace seshat {

// A hash table of rows with little overhead. Each row costs one pointer, one byte of its hash, and
// one allocation. RowTable needs 60 bytes more per row, to keep insertion order and reuse memory.
//
//   row:  key size (4 bytes) | value size (4 bytes) | key | value
class CompactRowTable {
 public:
  // Returns the approximate memory use.
  [[nodiscard]] std::size_t size_bytes() const { return size_bytes_; }

  [[nodiscard]] bool contains(std::uint64_t hash, std::string_view key) const {
    return !buckets_.empty() && buckets_[find_bucket(hash, key)] != nullptr;
  }

  [[nodiscard]] bool get(std::uint64_t hash, std::string_view key, std::string& value) const {
    const char* row = buckets_.empty() ? nullptr : buckets_[find_bucket(hash, key)].get();
    if (row == nullptr) return false;
    value.assign(value_of(row));
    return true;
  }
  void put(std::uint64_t hash, std::string_view key, std::string_view value) {
    if (4 * (row_count_ + 1) > 3 * buckets_.size()) grow();
    const std::size_t bucket = find_bucket(hash, key);
    EncodedRow& row = buckets_[bucket];
    const std::size_t row_bytes = row_allocation_bytes(key, value);
    if (row == nullptr || row_allocation_bytes(key, value_of(row.get())) != row_bytes) {
      if (row != nullptr) free_row(row);
      row.reset(new char[sizeof(RowHeader) + row_bytes]);
      ++row_count_;
      size_bytes_ += kRowOverheadBytes + row_bytes;
    }
    const RowHeader header{static_cast<std::uint32_t>(key.size()),
                           static_cast<std::uint32_t>(value.size())};
    std::memcpy(row.get(), &header, sizeof header);
    std::ranges::copy(value, std::ranges::copy(key, row.get() + sizeof header).out);
    hash_tags_[bucket] = hash_tag_of(hash);
  }
  void erase(std::uint64_t hash, std::string_view key) {
    const std::size_t bucket = buckets_.empty() ? 0 : find_bucket(hash, key);
    if (buckets_.empty() || buckets_[bucket] == nullptr) return;
    free_row(buckets_[bucket]);
    // Reinsert the rows that follow the erased one. Otherwise a lookup would stop at the empty
    // bucket and miss them.
    for (std::size_t later_bucket = next_bucket(bucket); buckets_[later_bucket] != nullptr;
         later_bucket = next_bucket(later_bucket)) {
      reinsert_row(std::move(buckets_[later_bucket]));
    }
  }

 private:
  using EncodedRow = std::unique_ptr<char[]>;
  struct RowHeader {
    std::uint32_t key_size;
    std::uint32_t value_size;
  };
  // The memory overhead of each row: its RowHeader, two hash table buckets, and malloc's header.
  static constexpr std::size_t kRowOverheadBytes = 44;

  [[nodiscard]] static std::size_t row_allocation_bytes(std::string_view key,
                                                        std::string_view value) {
    return RowTable::rounded_allocation_size(key.size() + value.size());
  }
  [[nodiscard]] static RowHeader header_of(const char* row) {
    RowHeader header{};
    std::memcpy(&header, row, sizeof header);
    return header;
  }
  [[nodiscard]] static std::string_view key_of(const char* row) {
    return {row + sizeof(RowHeader), header_of(row).key_size};
  }
  [[nodiscard]] static std::string_view value_of(const char* row) {
    return {row + sizeof(RowHeader) + header_of(row).key_size, header_of(row).value_size};
  }
  // Returns the top byte of `hash`, which `hash_tags_` stores for each cached row.
  [[nodiscard]] static std::uint8_t hash_tag_of(std::uint64_t hash) {
    return static_cast<std::uint8_t>(hash >> 56);
  }
  [[nodiscard]] std::size_t next_bucket(std::size_t bucket) const {
    return (bucket + 1) & (buckets_.size() - 1);
  }
  // Returns the bucket that holds `key`, or the empty bucket where `key` belongs.
  [[nodiscard]] std::size_t find_bucket(std::uint64_t hash, std::string_view key) const {
    std::size_t bucket = hash & (buckets_.size() - 1);
    while (buckets_[bucket] != nullptr &&
           (hash_tags_[bucket] != hash_tag_of(hash) || key_of(buckets_[bucket].get()) != key)) {
      bucket = next_bucket(bucket);
    }
    return bucket;
  }
  void reinsert_row(EncodedRow row) {
    const std::uint64_t hash = RowTable::hash_of(key_of(row.get()));
    const std::size_t bucket = find_bucket(hash, key_of(row.get()));
    buckets_[bucket] = std::move(row);
    hash_tags_[bucket] = hash_tag_of(hash);
  }
  // Frees `row`, and subtracts it from the row count and the memory use.
  void free_row(EncodedRow& row) {
    --row_count_;
    size_bytes_ -= kRowOverheadBytes + row_allocation_bytes(key_of(row.get()), value_of(row.get()));
    row.reset();
    raft::require(size_bytes_ >= row_count_ * kRowOverheadBytes,
                  "the row cache has miscounted its memory");
  }
  // Doubles the size of the hash table, and reinserts all rows.
  void grow() {
    const std::size_t bucket_count = std::max<std::size_t>(16, 2 * buckets_.size());
    hash_tags_.assign(bucket_count, 0);
    for (EncodedRow& row : std::exchange(buckets_, std::vector<EncodedRow>(bucket_count))) {
      if (row != nullptr) reinsert_row(std::move(row));
    }
  }

  // A hash table with open addressing; its size is a power of two.
  std::vector<EncodedRow> buckets_;
  // One byte of the key's hash for each element of `buckets_`. Comparing this byte first avoids
  // most key comparisons.
  std::vector<std::uint8_t> hash_tags_;
  std::size_t row_count_ = 0;
  std::size_t size_bytes_ = 0;
};

// A cache of the key-value pairs (rows) that were recently read from or written to RocksDB.
class RowCache {
 public:
  // Creates a cache of about `limit_bytes`; 0 disables it. The row `pinned_key` is never evicted to
  // make room for another row. A row is never cached if the first byte of its key
  // is in `uncacheable_key_first_bytes`.
  explicit RowCache(std::size_t limit_bytes, std::string_view pinned_key = {},
                    std::string uncacheable_key_first_bytes = {})
      : pinned_key_(pinned_key),
        uncacheable_key_first_bytes_(std::move(uncacheable_key_first_bytes)),
        partition_limit_bytes_(limit_bytes / kPartitionCount) {}

  // Copies the cached value of `key` into `value`. Returns false if the row is not cached.
  [[nodiscard]] bool get(std::string_view key, std::string& value) {
    if (partition_limit_bytes_ == 0) return false;
    const std::uint64_t hash = RowTable::hash_of(key);
    Partition& partition = partition_of(hash);
    CompactRowTable evicted_rows;
    const std::lock_guard lock(partition.mutex);
    if (partition.young_rows.get(hash, key, value)) return true;
    if (!partition.old_rows.get(hash, key, value)) return false;
    put(partition, hash, key, value, evicted_rows);
    return true;
  }

  // Returns whether to cache a row that RocksDB has read without disk access. A full cache admits
  // only one in eight of these rows at random, so that rarely read rows do not crowd out the
  // others. A frequently read row still gets in soon.
  [[nodiscard]] bool should_cache_nonblocking_read() const {
    // NOLINTNEXTLINE(bugprone-random-generator-seed): the choice need not be secret
    thread_local std::minstd_rand random;
    return !has_evicted_rows_.load(std::memory_order_relaxed) || random() % 8 == 0;
  }
  // Returns the version to pass to put_unless_stale(). Call it before reading the row from RocksDB.
  [[nodiscard]] std::uint64_t write_version() const { return write_version_; }
  // Caches a row that was read from RocksDB,
  // unless a write has happened since `version_before_read`.
  void put_unless_stale(std::string_view key, std::string_view value,
                        std::uint64_t version_before_read) {
    if (!is_cacheable_size(key.size() + value.size()) || is_uncacheable_key(key)) return;
    const std::uint64_t hash = RowTable::hash_of(key);
    Partition& partition = partition_of(hash);
    CompactRowTable evicted_rows;
    const std::lock_guard lock(partition.mutex);
    // Check the size again under the lock. The cache may have been disabled since the first check.
    // Writes do not update a disabled cache, so the row would go stale.
    const bool is_still_cacheable = is_cacheable_size(key.size() + value.size());
    if (is_still_cacheable && write_version_ == version_before_read)
      put(partition, hash, key, value, evicted_rows);
  }
  void begin_write() { ++write_version_; }
  // Updates the cache after `rows` were written to RocksDB. The rows must stay in the write-behind
  // buffer until this call returns. If a concurrent reader tries to cache an old value, either
  // put_unless_stale() rejects the value or this call replaces it.
  void on_rows_written(const RowTable& rows) {
    ++write_version_;
    if (partition_limit_bytes_ == 0) return;
    for (const RowTable::Row& row : rows) {
      if (is_uncacheable_key(row.key())) continue;
      const std::uint64_t hash = RowTable::hash_of(row.key());
      Partition& partition = partition_of(hash);
      CompactRowTable evicted_rows;
      const std::lock_guard lock(partition.mutex);
      const bool should_cache = row.size_bytes() <= kMaxWriteThroughRowBytes ||
                                partition.young_rows.contains(hash, row.key()) ||
                                partition.old_rows.contains(hash, row.key());
      if (row.is_tombstone() || !should_cache || !is_cacheable_size(row.size_bytes())) {
        partition.young_rows.erase(hash, row.key());
        partition.old_rows.erase(hash, row.key());
      } else {
        put(partition, hash, row.key(), row.value(), evicted_rows);
      }
    }
  }

  // Sets the memory limit, and evicts rows if the limit has dropped.
  void set_limit_bytes(std::size_t limit_bytes) {
    // Allow only one resize at a time. While the limit is 0, writes do not update the cached rows,
    // so these rows go stale. If a second call raised the limit before the first call had evicted
    // them all, readers could get stale rows.
    const std::lock_guard lock(resize_mutex_);
    if (partition_limit_bytes_.exchange(limit_bytes / kPartitionCount) >
        limit_bytes / kPartitionCount)
      evict_to_limit(partition_limit_bytes_);
  }
  // Returns the approximate memory use.
  [[nodiscard]] std::size_t size_bytes() const {
    std::size_t size_bytes = 0;
    for (const Partition& partition : partitions_) {
      const std::lock_guard lock(partition.mutex);
      size_bytes += partition.young_rows.size_bytes() + partition.old_rows.size_bytes();
    }
    return size_bytes;
  }

 private:
  // Many partitions keep each hash table small, so that growing or dropping a table is quick.
  static constexpr std::size_t kPartitionCount = 256;
  // A row above this size enters the cache only when it is read. Caching every large write would
  // evict too many other rows.
  static constexpr std::size_t kMaxWriteThroughRowBytes = 16 << 10;

  // A partition of the cache with its own lock.
  struct Partition {
    mutable std::mutex mutex;    // guards the members below
    CompactRowTable young_rows;  // recently added or used rows
    CompactRowTable old_rows;    // the rows that are evicted next
  };

  // Returns the partition for `hash`, chosen by hash bits that CompactRowTable does not use.
  [[nodiscard]] Partition& partition_of(std::uint64_t hash) {
    return partitions_[(hash >> 24) % kPartitionCount];
  }
  [[nodiscard]] bool is_cacheable_size(std::size_t size_bytes) const {
    return size_bytes <= partition_limit_bytes_ / 8;
  }
  [[nodiscard]] bool is_uncacheable_key(std::string_view key) const {
    return !key.empty() && uncacheable_key_first_bytes_.find(key.front()) != std::string::npos;
  }
  // Adds a row to `partition`. The caller holds its lock. Evicted rows are moved to
  // `evicted_rows`, so that the caller can free them after unlocking.
  void put(Partition& partition, std::uint64_t hash, std::string_view key, std::string_view value,
           CompactRowTable& evicted_rows) {
    if (2 * partition.young_rows.size_bytes() >= partition_limit_bytes_) {
      std::swap(evicted_rows, partition.old_rows);
      if (evicted_rows.size_bytes() != 0) has_evicted_rows_.store(true, std::memory_order_relaxed);
      std::swap(partition.old_rows, partition.young_rows);
      const std::uint64_t pinned_key_hash = RowTable::hash_of(pinned_key_);
      std::string pinned_value;
      if (partition.old_rows.get(pinned_key_hash, pinned_key_, pinned_value))
        partition.young_rows.put(pinned_key_hash, pinned_key_, pinned_value);
    }
    partition.young_rows.put(hash, key, value);
  }
  // Evicts rows, a whole hash table at a time, until no partition exceeds `limit_bytes`.
  void evict_to_limit(std::size_t limit_bytes) {
    for (Partition& partition : partitions_) {
      // Declared before the lock, so that the evicted rows are freed after unlocking.
      CompactRowTable evicted_young_rows, evicted_old_rows;
      const std::lock_guard lock(partition.mutex);
      if (partition.young_rows.size_bytes() + partition.old_rows.size_bytes() <= limit_bytes)
        continue;
      const std::uint64_t hash = RowTable::hash_of(pinned_key_);
      std::string pinned_value;
      const bool has_pinned_row = partition.young_rows.get(hash, pinned_key_, pinned_value) ||
                                  partition.old_rows.get(hash, pinned_key_, pinned_value);
      std::swap(evicted_old_rows, partition.old_rows);
      if (partition.young_rows.size_bytes() > limit_bytes)
        std::swap(evicted_young_rows, partition.young_rows);
      if (has_pinned_row && limit_bytes != 0)
        partition.young_rows.put(hash, pinned_key_, pinned_value);
    }
  }

  const std::string pinned_key_;
  const std::string uncacheable_key_first_bytes_;
  std::mutex resize_mutex_;
  std::atomic<std::size_t> partition_limit_bytes_;
  // A counter of writes. If it changes during a read from RocksDB, the row may be stale and is not
  // cached.
  std::atomic<std::uint64_t> write_version_{0};
  std::atomic<bool> has_evicted_rows_{false};  // set once rows were evicted to make room
  std::array<Partition, kPartitionCount> partitions_;
};

}  // namespace seshat

#endif  // SESHAT_STORE_ROW_CACHE_HPP
