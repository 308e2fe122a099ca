// SPDX-License-Identifier: Apache-2.0
// seshat/store/cache_limits.hpp - shrinks the caches when the process needs their memory.
//
// For a few seconds, a large write needs several times its size in memory. Also, malloc holds on to
// some freed memory. The memory budget (config/memory_budget.hpp) reserves nothing for either
// purpose, so the caches give up their memory instead. The row cache shrinks first, then the block
// cache. Afterwards both grow back slowly.
//
// Threads: any. A call blocks while it frees memory.
#ifndef SESHAT_STORE_CACHE_LIMITS_HPP
#define SESHAT_STORE_CACHE_LIMITS_HPP

#include <algorithm>
#include <cstdint>
#include <mutex>

#include "seshat/base/process.hpp"
#include "seshat/store/database.hpp"
#include "seshat/store/group.hpp"

namespace seshat {

// Shrinks the row cache and the block cache when the process needs their memory, and lets them grow
// back afterwards.
class CacheResizer {
 public:
  CacheResizer(const StoreDatabase& database, const StoreGroups& groups)
      : database_(database), groups_(groups) {}

  // Shrinks the caches to make room for a client write of `write_bytes`. `extra_copy_count` says
  // how many more times the written bytes will be copied in memory. Does nothing for a small write,
  // which fits the normal budgets.
  void make_room_for_write(std::uint64_t write_bytes, std::uint64_t extra_copy_count) {
    if (options_.memory_limit_bytes == 0 || write_bytes < resize_step_bytes_) return;
    const std::lock_guard lock(mutex_);
    expected_allocation_bytes_ = std::min<std::uint64_t>(
        expected_allocation_bytes_ + extra_copy_count * write_bytes, options_.memory_limit_bytes);
    const std::uint64_t excess_bytes =
        bytes_to_free(process_memory_usage().anonymous_bytes + expected_allocation_bytes_);
    std::uint64_t freed_bytes = shrink_row_caches(excess_bytes);
    freed_bytes += shrink_block_cache(excess_bytes - freed_bytes);
    if (freed_bytes >= resize_step_bytes_) release_free_memory();
  }
  // Shrinks or grows the caches according to the process's memory use. Call it once a second.
  void adapt_to_memory_use() {
    if (options_.memory_limit_bytes == 0) return;
    const std::lock_guard lock(mutex_);
    // Halve the memory that make_room_for_write() has reserved. Once the writes have allocated that
    // memory, it is part of `anonymous_bytes`, and should not be counted twice.
    expected_allocation_bytes_ /= 2;
    const std::uint64_t anonymous_bytes = process_memory_usage().anonymous_bytes;
    shrink_row_caches(bytes_to_free(anonymous_bytes + expected_allocation_bytes_));
    if (anonymous_bytes > options_.memory_limit_bytes) release_free_memory();
    const bool has_memory_headroom =
        anonymous_bytes + expected_allocation_bytes_ + 2 * resize_step_bytes_ <
        options_.memory_limit_bytes;
    if (has_memory_headroom && row_cache_limit_bytes_ < options_.row_cache_size_bytes) {
      set_row_cache_limit(std::min<std::uint64_t>(row_cache_limit_bytes_ + resize_step_bytes_,
                                                  options_.row_cache_size_bytes));
    }
    // Grow the block cache back as soon as no large write is expected: reads are slow without
    // cached indexes and filters.
    if (expected_allocation_bytes_ < resize_step_bytes_) {
      block_cache_.SetCapacity(std::min<std::uint64_t>(
          block_cache_.GetCapacity() + resize_step_bytes_, options_.block_cache_size_bytes));
    }
  }

 private:
  // Returns how many bytes the caches must free if the process needs `needed_bytes`: the excess
  // over the memory limit, plus a margin. Returns 0 if there is no excess.
  [[nodiscard]] std::uint64_t bytes_to_free(std::uint64_t needed_bytes) const {
    if (needed_bytes <= options_.memory_limit_bytes) return 0;
    return needed_bytes - options_.memory_limit_bytes + resize_step_bytes_;
  }
  // Frees up to `max_freed_bytes` from the row caches. Returns the number of bytes freed.
  std::uint64_t shrink_row_caches(std::uint64_t max_freed_bytes) {
    if (max_freed_bytes == 0) return 0;
    std::uint64_t used_bytes = 0;
    for (const StoreGroup& group : groups_)
      used_bytes += group.applied_data.current_generation()->row_cache().size_bytes();
    const std::uint64_t freed_bytes = std::min(used_bytes, max_freed_bytes);
    set_row_cache_limit(std::min(row_cache_limit_bytes_, used_bytes - freed_bytes));
    return freed_bytes;
  }
  std::uint64_t shrink_block_cache(std::uint64_t max_freed_bytes) {
    if (max_freed_bytes == 0) return 0;
    const std::uint64_t min_capacity_bytes = options_.block_cache_size_bytes / 8;
    const std::uint64_t used_bytes = std::clamp<std::uint64_t>(
        block_cache_.GetUsage(), min_capacity_bytes, block_cache_.GetCapacity());
    const std::uint64_t freed_bytes = std::min(used_bytes - min_capacity_bytes, max_freed_bytes);
    block_cache_.SetCapacity(used_bytes - freed_bytes);
    return freed_bytes;
  }
  void set_row_cache_limit(std::uint64_t limit_bytes) {
    row_cache_limit_bytes_ = limit_bytes;
    for (const StoreGroup& group : groups_) {
      if (group.kind != GroupKind::kData) continue;
      group.applied_data.current_generation()->row_cache().set_limit_bytes(limit_bytes /
                                                                           database_.shard_count());
    }
  }

  const StoreDatabase& database_;
  const StoreGroups& groups_;
  const StoreOptions& options_ = database_.options();
  rocksdb::Cache& block_cache_ = database_.block_cache();
  const std::uint64_t resize_step_bytes_ = options_.memory_limit_bytes / 32;
  std::mutex mutex_;  // guards the members below
  // The current size limit of the row caches of all shards together.
  std::uint64_t row_cache_limit_bytes_ = options_.row_cache_size_bytes;
  // The memory that large writes are about to allocate; see make_room_for_write().
  std::uint64_t expected_allocation_bytes_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_STORE_CACHE_LIMITS_HPP
