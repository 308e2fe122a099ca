// SPDX-License-Identifier: Apache-2.0
// seshat/config/memory_budget.hpp - how the memory of a node is divided.
//
//   storage.memory_mb   the whole process
//     program           code, threads, connections to other nodes, compactions
//     row cache         recently used rows
//     block cache       RocksDB's blocks, with indexes and filters
//     write buffers     RocksDB's memtables, for all column families
//     write-behind      applied data that is not in RocksDB yet (store/write_buffer.hpp)
//     Raft log          the in-memory entries of one Raft group
//     clients           requests and unsent replies
//
// On a large machine, only the shares of the caches and the clients keep growing. The others are
// capped, and the unused memory is left to the file cache of the operating system.
//
// Threads: any.
#ifndef SESHAT_CONFIG_MEMORY_BUDGET_HPP
#define SESHAT_CONFIG_MEMORY_BUDGET_HPP

#include <algorithm>
#include <cstdint>

#include "seshat/base/process.hpp"

namespace seshat {

// The least memory with which a node can work.
inline constexpr std::uint64_t kMinMemoryMb = 64;
inline constexpr std::uint64_t kMaxMemoryMb = 1'048'576;

// The memory that a request may need, as a multiple of its size. The request's data has copies in
// the input buffer, the Raft log, the disk write buffers and the applied state.
inline constexpr std::uint64_t kRequestMemoryFactor = 8;

// The division of a node's memory (storage.memory_mb) among its components.
struct MemoryBudget {
  // Memory for code, threads, connections to other nodes, and compactions.
  std::uint64_t program_mb = 0;
  std::uint64_t row_cache_mb = 0;
  std::uint64_t block_cache_mb = 0;
  std::uint64_t write_buffers_mb = 0;
  std::uint64_t max_write_buffers_mb = 0;  // with much data and much free disk space
  std::uint64_t write_behind_mb = 0;
  std::uint64_t raft_log_mb = 0;
  std::uint64_t clients_mb = 0;
};

// Divides the memory among the parts of a node. `memory_mb` must be at least kMinMemoryMb.
[[nodiscard]] constexpr MemoryBudget memory_budget(std::uint64_t memory_mb) {
  MemoryBudget budget;
  budget.program_mb = 32;
  const std::uint64_t sixteenth_of_memory_mb = (memory_mb - budget.program_mb) / 16;
  budget.row_cache_mb = std::min<std::uint64_t>(4 * sixteenth_of_memory_mb, 65'536);
  budget.block_cache_mb = std::min<std::uint64_t>(3 * sixteenth_of_memory_mb, 49'152);
  budget.write_buffers_mb = std::min<std::uint64_t>(3 * sixteenth_of_memory_mb, 96);
  budget.max_write_buffers_mb = std::min<std::uint64_t>(3 * sixteenth_of_memory_mb, 512);
  budget.write_behind_mb = std::min<std::uint64_t>(2 * sixteenth_of_memory_mb, 192);
  budget.raft_log_mb = std::min<std::uint64_t>(2 * sixteenth_of_memory_mb, 512);
  budget.clients_mb = 2 * sixteenth_of_memory_mb;
  return budget;
}

// Returns the memory limit for one write operation. The limit applies both to the written data and
// to a script's Lua memory. This memory comes on top of the shares in MemoryBudget. `configured_mb`
// is limits.max_memory_per_write_mb; if that is 0, the limit is derived from `memory_mb`.
[[nodiscard]] constexpr std::uint64_t max_memory_per_write_bytes(std::uint64_t memory_mb,
                                                                 std::uint64_t configured_mb) {
  if (configured_mb != 0) return std::max(configured_mb, kMinMemoryMb / 8) << 20;
  return std::min<std::uint64_t>(memory_mb / 8, 256) << 20;
}

// Returns how many threads serve short reads from disk. Together, the threads should fit in an
// eighth of `memory_mb`. Each one needs up to 1 MB plus the maximum value size.
[[nodiscard]] constexpr std::uint64_t reader_thread_count(std::uint64_t memory_mb,
                                                          std::uint64_t max_value_size_bytes) {
  return std::clamp<std::uint64_t>(memory_mb / 8 / (1 + (max_value_size_bytes >> 20)), 2, 16);
}

// Returns the limit for each process of PostgreSQL, or 0 for none. Kubernetes kills all processes
// of a container that exceeds its memory, so one query must not get that far, even with three
// processes. `configured_mb` is sql.max_process_memory_mb, and `container_bytes` the limit of the
// control group.
[[nodiscard]] constexpr std::uint64_t max_sql_process_memory_bytes(std::uint64_t memory_mb,
                                                                   std::uint64_t configured_mb,
                                                                   std::uint64_t container_bytes) {
  const std::uint64_t container_mb = container_bytes >> 20;
  if (configured_mb == 0 && container_mb > kMaxMemoryMb) return 0;
  const std::uint64_t spare_mb = container_mb - std::min(container_mb, memory_mb);
  return std::max<std::uint64_t>(configured_mb != 0 ? configured_mb : spare_mb / 4, 128) << 20;
}

// Returns the default of storage.memory_mb: half of the available memory. The other half is left to
// other programs and to the file cache, from which RocksDB reads its tables.
[[nodiscard]] inline std::uint64_t default_memory_mb() {
  static const std::uint64_t kDefaultMemoryMb =
      std::clamp(usable_memory_bytes() >> 21, kMinMemoryMb, kMaxMemoryMb);
  return kDefaultMemoryMb;
}

}  // namespace seshat

#endif  // SESHAT_CONFIG_MEMORY_BUDGET_HPP
