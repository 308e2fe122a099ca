// SPDX-License-Identifier: Apache-2.0
// seshat/node/environment.hpp - what a node needs from outside: disk, network, clocks and random
// numbers.
//
//   node/open.hpp       RocksDB, gRPC, the system's clocks and random numbers
//   tests/sim           a simulated disk, network and clock, and random numbers from one seed
//
// Both create the same Node, so the simulator tests the code that the daemon runs.
//
// Threads: see each class. Needs: store/storage.hpp, peer/network.hpp, but not RocksDB or gRPC.
#ifndef SESHAT_NODE_ENVIRONMENT_HPP
#define SESHAT_NODE_ENVIRONMENT_HPP

#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>

#include "seshat/base/clock.hpp"
#include "seshat/base/random.hpp"
#include "seshat/base/result.hpp"
#include "seshat/kv/leader_clock.hpp"
#include "seshat/peer/network.hpp"
#include "seshat/peer/own_name.hpp"
#include "seshat/raft.hpp"
#include "seshat/store/storage.hpp"

namespace seshat {

// The clocks of a node. Leases and timeouts use the inherited now_ms().
class NodeClock : public Clock {
 public:
  // Returns the time of day in milliseconds since 1970. It may jump in both directions.
  [[nodiscard]] virtual std::uint64_t wall_clock_ms() const = 0;
  // Returns a monotonic time that is precise enough for durations below a millisecond.
  [[nodiscard]] virtual std::chrono::steady_clock::time_point steady_now() const = 0;
};

// A NodeClock that reads the operating system's clocks.
class SystemClock final : public NodeClock {
 public:
  [[nodiscard]] std::uint64_t now_ms() const override { return boot_clock_.now_ms(); }
  [[nodiscard]] std::uint64_t wall_clock_ms() const override {
    return LeaderClock::system_time_ms();
  }
  [[nodiscard]] std::chrono::steady_clock::time_point steady_now() const override {
    return std::chrono::steady_clock::now();
  }

 private:
  BootClock boot_clock_;
};

// The dependencies that a Node receives from its creator, such as storage, network and clock.
struct NodeEnvironment {
  using OpenNetworkFunction =
      std::function<Result<std::unique_ptr<Network>>(const NetworkSettings&, PeerEvents&)>;

  std::unique_ptr<Storage> storage;  // must be open, but not started yet
  // Opens the peer port. If this function is empty, the node has no peer port and must be the only
  // member of its cluster.
  OpenNetworkFunction open_network;
  const NodeClock& clock;  // must outlive the node
  std::function<std::uint64_t()> random = &system_random;
  // Raft settings for all groups. The node sets `id`, `voters` and `seed` itself.
  raft::Config raft_config;
  std::string http_addr = {};  // HTTP address advertised to peers; empty if there is none
  // See AddOn::reserve_for_threads.
  std::function<Result<void>(std::size_t)> reserve_for_threads = [](std::size_t) {
    return Result<void>();
  };
  // Keys move between shards in chunks of about this size. Each chunk is one log entry.
  std::size_t move_chunk_bytes = 256 << 10;
  // Checks that the node's name leads to this machine (peer/own_address.hpp); empty: no check.
  using FindOwnIpFunction = OwnName::FindOwnIpFunction;
  FindOwnIpFunction find_own_ip = {};
};

}  // namespace seshat

#endif  // SESHAT_NODE_ENVIRONMENT_HPP
