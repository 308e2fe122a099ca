// SPDX-License-Identifier: Apache-2.0
// seshat/service/raft_config.hpp - the settings of Raft in a service.
//
// Threads: none inside.
#ifndef SESHAT_SERVICE_RAFT_CONFIG_HPP
#define SESHAT_SERVICE_RAFT_CONFIG_HPP

#include <cstddef>
#include <cstdint>

#include "seshat/service/requests.hpp"
#include "seshat/service/snapshot_transfers.hpp"

namespace seshat::service {

// `snapshot_bytes` is the least size of the log at which a member takes a snapshot.
[[nodiscard]] inline raft::Config raft_config_of(MemberId id, const Members& founders,
                                                 std::uint64_t tick_ms,
                                                 std::size_t snapshot_bytes) {
  raft::Config config{.id = {id}, .voters = {}, .seed = id};
  for (const auto& founder : founders) {
    if (founders.contains(id)) config.voters.push_back({founder.first});
  }
  config.lease_reads = false;  // so nothing depends on the speed of clocks
  config.halts_on_conflict = true;
  config.tick_interval_ms = tick_ms;
  // Heartbeats queue behind entries, so the entries in flight must arrive within an election timeout.
  config.election_timeout_min_ms = 1000;
  config.election_timeout_max_ms = 2000;
  config.max_append_size_bytes = SnapshotTransfers::kPieceBytes;
  config.max_inflight_size_bytes = 2 * SnapshotTransfers::kPieceBytes;
  config.applied_tail_size_bytes = 4 * snapshot_bytes;
  config.max_log_memory_size_bytes = OpenRequests::kMaxWaitingBytes;
  return config;
}

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_RAFT_CONFIG_HPP
