// SPDX-License-Identifier: Apache-2.0
// seshat/node/local_node.hpp - the node's interface for the event loop and the server.
//
//   Server ──> LocalNode <── Node (node.hpp) ──> Raft groups, disk, peers
//
// The server includes this interface instead of node.hpp, so that each side compiles without the
// other. The virtual calls cost little: the event loop makes them once or twice per iteration, not
// per request.
//
// Threads: the event loop only, unless a comment says otherwise.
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
#include "seshat/cluster/pubsub_relay.hpp"
#include "seshat/cluster/topology.hpp"
#include "seshat/config/key_event_classes.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/config/peer_security.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/node/add_on.hpp"
#include "seshat/node/metrics.hpp"
#include "seshat/node/raft_recorder.hpp"

namespace seshat {

// The shortest interval between ticks, used for example during elections.
inline constexpr std::uint64_t kMinTickIntervalMs = 25;

// Whether a node is shutting down or has had a fatal error.
struct NodeLifecycle {
  bool is_damaged = false;  // it stops once the others can go on (node/disks/damage_guard.hpp)
  bool is_stopping = false;
  std::optional<std::string> fatal_error;  // for example, a failed disk

  [[nodiscard]] bool is_serving() const { return !is_stopping && !fatal_error; }
};

// Read-only information about a node and its cluster. node/info.hpp implements this interface.
class NodeStatusView {
 public:
  virtual ~NodeStatusView() = default;
  // Returns whether this node is the only member and is about to elect itself.
  [[nodiscard]] virtual bool is_awaiting_self_election() const = 0;
  // Describes what this node waits for before it can serve clients. Returns "" if it is ready.
  [[nodiscard]] virtual std::string startup_wait_reason() const = 0;
  // Returns whether this node has missed the cluster's writes for five election timeouts. Either it
  // has not known the system group's leader, or it was paused because its disk is low.
  [[nodiscard]] virtual bool is_cut_off() const = 0;
  // Returns the group's leader, or 0 if it is unknown.
  [[nodiscard]] virtual NodeId leader(GroupId group) const = 0;
  [[nodiscard]] virtual const Clock& clock() const = 0;
  [[nodiscard]] virtual Topology topology() const = 0;
  [[nodiscard]] virtual ClusterStatus cluster_status() const = 0;
  // Returns the shard's key count, data size and write rate.
  [[nodiscard]] virtual ShardUsage shard_usage(GroupId shard) const = 0;
  // Returns how many other voters have all committed entries of the group. Returns nullopt if this
  // node is not the group's leader.
  [[nodiscard]] virtual std::optional<std::size_t> caught_up_replica_count(GroupId group) const = 0;
  // Returns how many expired keys this node has removed as the leader.
  [[nodiscard]] virtual std::uint64_t expired_key_count() const = 0;
  virtual void append_info_section(std::string_view section, std::string& out) const = 0;
  [[nodiscard]] virtual NodeMetrics metrics() const = 0;
  // Returns the memory used by caches, write buffers and Raft logs.
  [[nodiscard]] virtual std::uint64_t storage_memory_bytes() const = 0;
  virtual void for_each_group(
      const std::function<void(GroupId, const raft::Raft&)>& visit) const = 0;
};

// The interface through which the server and the event loop use this process's Node.
class LocalNode {
 public:
  // Callbacks that notify the event loop. The node calls one of them when process_events() has
  // work.
  struct EventLoopCallbacks {
    std::function<void()> wake;  // wakes the event loop from any thread; must not block
    // Called instead of wake() on a thread that can run an iteration of the event loop itself.
    std::function<void()> run_loop_iteration;
  };

  virtual ~LocalNode() = default;
  [[nodiscard]] virtual ReplicatedStore& store() = 0;
  // Returns the read-only interface to the node's status and metrics.
  [[nodiscard]] virtual const NodeStatusView& status_view() const = 0;

  // ---- the event loop
  // Returns whether some shard has no reachable leader now, but should elect one soon.
  [[nodiscard]] virtual bool update_pending_elections() = 0;
  // Runs the node's periodic work.
  virtual void tick() = 0;
  // Returns the time until the next tick() is due. The interval is long while the node is idle.
  [[nodiscard]] virtual std::uint64_t tick_interval_ms() const = 0;
  // Handles all queued events from the storage and from other nodes.
  virtual void process_events() = 0;
  // Passes the output of this event loop iteration to the disk and the network.
  virtual void end_loop_iteration() = 0;
  // Sets whether the machine is short of CPU time. If it is, writes are delayed to form batches.
  virtual void set_cpu_saturated(bool is_saturated) = 0;
  // Returns the time at which delayed proposals are due. Call end_loop_iteration() by then to send
  // them. Returns nullopt if no proposal is delayed.
  [[nodiscard]] virtual std::optional<std::chrono::steady_clock::time_point> batch_deadline()
      const = 0;
  // Checks whether paused client requests still need to wait, for example for log space or an
  // election. Returns true if a pause has ended. The caller must then resume the requests.
  [[nodiscard]] virtual bool try_end_write_pause() = 0;

  // Sets the handler for remote reads, which come from nodes that have no replica of a shard.
  // Without a handler, these reads are refused. `handler` must outlive the node's requests.
  virtual void set_remote_read_handler(RemoteReadHandler* handler) = 0;

  [[nodiscard]] virtual const NodeAddOns& add_ons() const = 0;

  // ---- publish/subscribe
  [[nodiscard]] virtual PubSubRelay& pubsub_relay() = 0;
  // Sets which keyspace notifications this node's subscribers get.
  virtual void set_key_event_classes(KeyEventClasses classes) = 0;

  // ---- operators
  // Returns the recorder that times the phases of log entries and traced requests.
  [[nodiscard]] virtual RaftRecorder& raft_recorder() = 0;
  // Replaces the credentials for peer connections; see Network::set_security.
  virtual void set_peer_security(PeerSecurity security) = 0;
  // Applies new values of limits.max_steps_per_write and limits.max_memory_per_write_mb.
  virtual void set_write_limits(const Config::Limits& limits) = 0;
  // Sets the rate limit for moving keys between shards. With 0, the rate adapts to client
  // latency (cluster/move_throttle.hpp). `get_latency_histogram` returns the histogram of all
  // requests so far.
  virtual void set_move_rate_limit(std::uint64_t mb_per_sec,
                                   std::function<Histogram()> get_latency_histogram) = 0;
  // Sets cluster.dial: the addresses to dial instead of those that members advertise.
  virtual void set_dial_overrides(const config::DialOverrides& overrides) = 0;

  // ---- stopping
  // Begins a graceful shutdown: refuses new proposals, and transfers leadership once the pending
  // proposals are complete.
  virtual void begin_shutdown() = 0;
  // Returns whether the graceful shutdown has finished its work, so that the node can stop.
  [[nodiscard]] virtual bool is_ready_to_stop() const = 0;
  // Fails all requests that wait for the disk or for other nodes. Writes fail as "outcome unknown".
  virtual void fail_pending_requests() = 0;
  // Returns the node's fatal error, such as a failed disk. If there is one, the process must exit.
  [[nodiscard]] virtual const std::optional<std::string>& fatal_error() const = 0;
  // Returns whether this node was removed from its cluster and can stop.
  [[nodiscard]] virtual bool was_removed() const = 0;
};

}  // namespace seshat

#endif  // SESHAT_NODE_LOCAL_NODE_HPP
