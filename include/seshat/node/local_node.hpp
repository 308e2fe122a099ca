// SPDX-License-Identifier: Apache-2.0
// seshat/node/local_node.hpp - this process's node, as its event loop and its server use it.
//
//   Server ──> LocalNode <── Node (node.hpp) ──> Raft groups, disk, peers
//
// The server includes this interface instead of node.hpp, so that each side compiles without the
// other. Functions of the event loop are called once or twice in an iteration, not for each request.
//
// Threads: the loop makes every call that is not marked otherwise.
#ifndef SESHAT_NODE_LOCAL_NODE_HPP
#define SESHAT_NODE_LOCAL_NODE_HPP

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/base/clock.hpp"
#include "seshat/cluster/publishing.hpp"
#include "seshat/cluster/topology.hpp"
#include "seshat/config/key_event_classes.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/config/peer_security.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/node/metrics.hpp"
#include "seshat/node/raft_recorder.hpp"
#include "seshat/sql/group.hpp"

namespace seshat {

inline constexpr std::uint64_t kTickIntervalMs = 25;  // while leadership is not settled

// Whether a node is about to end, and why.
struct NodeLife {
  bool is_stopping = false;
  std::optional<std::string> failure;  // it can't keep its promises any more

  [[nodiscard]] bool is_serving() const { return !is_stopping && !failure; }
};

// What a node tells about itself and its cluster (node/info.hpp).
class NodeView {
 public:
  virtual ~NodeView() = default;
  // This node is the only member, and will lead in a moment.
  [[nodiscard]] virtual bool is_starting_alone() const = 0;
  // What this node waits for before it can serve clients; empty: nothing.
  [[nodiscard]] virtual std::string waits_for() const = 0;
  // Returns whether this node has known no leader of the cluster for longer than elections take.
  [[nodiscard]] virtual bool is_cut_off() const = 0;
  // The node that leads the group; 0: unknown.
  [[nodiscard]] virtual NodeId leader(GroupId group) const = 0;
  [[nodiscard]] virtual const Clock& clock() const = 0;
  [[nodiscard]] virtual Topology topology() const = 0;
  [[nodiscard]] virtual ClusterStatus cluster_status() const = 0;
  [[nodiscard]] virtual ShardUsage usage_of(GroupId shard) const = 0;
  // How many other voters have all committed entries; nullopt: this node does not lead.
  [[nodiscard]] virtual std::optional<std::size_t> caught_up_replicas(GroupId group) const = 0;
  // How many expired keys this node has removed as the leader.
  [[nodiscard]] virtual std::uint64_t keys_expired() const = 0;
  virtual void append_info(std::string_view section, std::string& out) const = 0;
  [[nodiscard]] virtual NodeMetrics metrics() const = 0;
  // Memory for caches, write buffers and Raft logs.
  [[nodiscard]] virtual std::uint64_t data_memory_bytes() const = 0;
  virtual void for_each_group(
      const std::function<void(GroupId, const raft::Raft&)>& visit) const = 0;
};

class LocalNode {
 public:
  // One of them is called when drain() has work.
  struct Callbacks {
    std::function<void()> wake;  // any thread; must not block
    // Called instead of wake() on a thread that can run an iteration of the event loop itself.
    std::function<void()> run_loop;
  };

  virtual ~LocalNode() = default;
  [[nodiscard]] virtual ReplicatedStore& store() = 0;
  [[nodiscard]] virtual const NodeView& view() const = 0;

  // ---- the event loop
  // Whether this node can't reach the leader of some data group now, but an election should end soon.
  [[nodiscard]] virtual bool await_leader() = 0;
  virtual void tick() = 0;
  // When to call tick() again. The interval is long while the node is idle.
  [[nodiscard]] virtual std::uint64_t tick_interval_ms() const = 0;
  // Handles the events of the disk and of other nodes.
  virtual void drain() = 0;
  virtual void end_iteration() = 0;
  // See Groups::set_short_of_cpu.
  virtual void set_short_of_cpu(bool is_short) = 0;
  // Call end_iteration() at this time at the latest, so that delayed proposals are sent.
  [[nodiscard]] virtual std::optional<std::chrono::steady_clock::time_point> batch_deadline()
      const = 0;
  // True once when some requests that have waited for their group can continue.
  [[nodiscard]] virtual bool end_write_pause() = 0;

  // It must outlive the node's requests. Until this is called, such reads are refused.
  virtual void set_remote_reader(RemoteReader* reader) = 0;

  // Null without sql.enabled.
  [[nodiscard]] virtual sql::Group* sql_group() = 0;

  // ---- publish/subscribe
  [[nodiscard]] virtual Publishing& publishing() = 0;
  // Which keyspace notifications this node's subscribers get.
  virtual void set_key_event_classes(KeyEventClasses classes) = 0;

  // ---- operators
  // Records when the steps of log entries happen.
  [[nodiscard]] virtual RaftRecorder& recorder() = 0;
  // See Network::set_security.
  virtual void set_security(PeerSecurity security) = 0;
  // Takes max_steps_per_write and max_memory_per_write_mb.
  virtual void set_write_limits(const Config::Limits& limits) = 0;
  // Sets cluster.move_mb_per_sec. While that is 0, moves adapt to `latencies`, which returns those of all
  // requests so far (cluster/move_pace.hpp).
  virtual void pace_moves(std::uint64_t mb_per_sec, std::function<Histogram()> latencies) = 0;
  // See cluster.dial.
  virtual void set_dial(const config::Dial& dial) = 0;

  // ---- stopping
  // Refuses new proposals, and transfers leadership when earlier ones are complete.
  virtual void begin_shutdown() = 0;
  [[nodiscard]] virtual bool may_stop() const = 0;
  // Ends all requests that wait for the disk or for other nodes. Writes get Refusal::kUnknown.
  virtual void refuse_waiting() = 0;
  // Set once the node can't keep its promises any more, for example because the disk failed. The
  // process must end then.
  [[nodiscard]] virtual const std::optional<std::string>& failure() const = 0;
  // This node was removed from its cluster and can stop.
  [[nodiscard]] virtual bool was_removed() const = 0;

  // BGSAVE. Only if none is running.
  virtual void begin_save() = 0;
  [[nodiscard]] virtual const SaveStatus& save_status() const = 0;
};

}  // namespace seshat

#endif  // SESHAT_NODE_LOCAL_NODE_HPP
