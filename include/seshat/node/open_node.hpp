// SPDX-License-Identifier: Apache-2.0
// seshat/node/open_node.hpp - defines open_node(), which node/open.hpp declares.
//
// Threads: see open_node(). Needs: node.hpp, but not RocksDB or gRPC.
#ifndef SESHAT_NODE_OPEN_NODE_HPP
#define SESHAT_NODE_OPEN_NODE_HPP

#include <algorithm>
#include <cstddef>
#include <memory>
#include <string>
#include <utility>

#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/peer_security.hpp"
#include "seshat/node.hpp"
#include "seshat/node/environment.hpp"
#include "seshat/node/local_node.hpp"
#include "seshat/peer/own_address.hpp"

namespace seshat {

namespace node_detail {

inline constexpr const char* kFusedMultiplyAddError =
    "this program would compute other scores and distances than other nodes, because its compiler "
    "has fused multiplications and additions: compile it with -ffp-contract=off";

// Returns whether the compiler emits fused multiply-add. The exact product below is slightly less
// than 1. A separate multiplication rounds the product to 1, so the difference is 0. A fused
// multiply-add does not round the product, so the difference is not 0.
[[nodiscard]] inline bool uses_fused_multiply_add() {
  const volatile double above_one = 1 + 0x1p-30;
  const volatile double below_one = 1 - 0x1p-30;
  return above_one * below_one - 1 != 0;
}

inline Result<void> reserve_for_threads(std::size_t shard_thread_count) {
  for (const AddOn& add_on : installed_add_ons()) {
    if (add_on.reserve_for_threads == nullptr) continue;
    if (auto reserved = add_on.reserve_for_threads(shard_thread_count); !reserved) return reserved;
  }
  return {};
}

// Returns the Raft settings that all groups share, derived from the node's configuration.
inline raft::Config make_raft_config(const Config& config) {
  raft::Config raft_config;
  raft_config.lease_reads = config.raft.read_mode == Config::ReadMode::kLease;
  raft_config.tick_interval_ms = kMinTickIntervalMs;
  raft_config.heartbeat_interval_ms = config.raft.heartbeat_interval_ms;
  raft_config.slow_idle_heartbeats = true;
  raft_config.halts_on_conflict = true;
  raft_config.election_timeout_min_ms = config.raft.election_timeout_min_ms;
  raft_config.election_timeout_max_ms = config.raft.election_timeout_max_ms;
  raft_config.vote_withhold_ms = config.raft.vote_withhold_ms;
  raft_config.lease_ms = config.raft.lease_ms;
  raft_config.max_log_memory_size_bytes = memory_budget(config.storage.memory_mb).raft_log_mb << 20;
  // Keep few applied entries in memory if there is no peer port, since no follower can need them.
  if (!config.listens_for_peers()) raft_config.applied_tail_size_bytes = 1 << 20;
  return raft_config;
}

}  // namespace node_detail

inline Result<std::unique_ptr<LocalNode>> open_node(const Config& config,
                                                    const PeerSecurity& security,
                                                    const Logger& logger,
                                                    LocalNode::EventLoopCallbacks callbacks,
                                                    std::string http_addr) {
  static const SystemClock clock;
  if (node_detail::uses_fused_multiply_add()) return Error{node_detail::kFusedMultiplyAddError};
  if (auto reserved = node_detail::reserve_for_threads(0); !reserved) return reserved.error();
  Result<std::unique_ptr<Storage>> storage = open_storage(config);
  if (!storage) return storage.error();
  NodeEnvironment environment{.storage = *std::move(storage),
                              .open_network = {},
                              .clock = clock,
                              .raft_config = node_detail::make_raft_config(config),
                              .http_addr = std::move(http_addr)};
  environment.reserve_for_threads = &node_detail::reserve_for_threads;
  if (config.listens_for_peers()) {
    environment.find_own_ip = &peer_detail::find_own_ip;
    environment.open_network = [&](const NetworkSettings& settings, PeerEvents& events) {
      return open_network(
          config, security,
          logger.for_component(LogComponent::kPeer).with_fields({{"node", config.node.id}}),
          settings, events);
    };
  }
  return Node::start(config, std::move(environment), logger, std::move(callbacks));
}

}  // namespace seshat

#endif  // SESHAT_NODE_OPEN_NODE_HPP
