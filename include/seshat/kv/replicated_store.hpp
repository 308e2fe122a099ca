// SPDX-License-Identifier: Apache-2.0
// seshat/kv/replicated_store.hpp - the interface between commands and the replicated keys.
//
//   propose() ──> log entry ──> applied by every replica    ──> Waiter::on_done(outcome)
//   notify_when_readable() ──> this node may serve the read ──> Waiter::on_read_allowed()
//                                                               └─> the caller reads cached_rows()
//
// node/client_store.hpp implements the interface over Raft and RocksDB; tests do so in memory.
//
// Threads: the event loop, unless a function says otherwise.
#ifndef SESHAT_KV_REPLICATED_STORE_HPP
#define SESHAT_KV_REPLICATED_STORE_HPP

#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <span>
#include <string>

#include "seshat/cluster/replica/apply_pauses.hpp"
#include "seshat/cluster/replica_io.hpp"
#include "seshat/cluster/replica_progress.hpp"
#include "seshat/config/client_port.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/kv/applied_reports.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/kv/shards/access_state.hpp"
#include "seshat/kv/users.hpp"
#include "seshat/slots.hpp"

namespace seshat {

// Identifies a write in flight, so that later reads of the same connection can wait for it. A write
// that this node proposed has a log index. A write that was forwarded to the leader has a
// request id instead. A refused write has neither.
struct WriteTicket {
  Index index;
  std::uint64_t forwarded_request_id = 0;
  std::uint64_t channel = 0;  // see ReplicatedStore::write_channel()

  [[nodiscard]] bool was_refused() const { return index == Index{} && forwarded_request_id == 0; }
  friend bool operator==(const WriteTicket&, const WriteTicket&) = default;
};

// All that a read needs from a shard, as it was at one moment.
struct ShardView {
  std::shared_ptr<const OrderedMap> rows;  // lookups may wait for the disk
  std::shared_ptr<const ShardAccessState> access_state;
  std::uint32_t storage_number = 0;  // of the read's database
  std::uint64_t applied_time_ms = 0;
  std::uint64_t flushed_bytes = 0;  // see Storage::flushed_bytes(); set only by hold_view()
};

// What a read on the event loop needs from a shard. The pointers stay valid.
struct LiveShard {
  // This map never reads the disk. Looking up a row that is not cached returns kNotInMemory.
  const OrderedMap* rows = nullptr;
  // Keeps the rows, their storage numbers, the access state and the applied time from changing.
  // Hold it for one short read.
  std::mutex* visibility_mutex = nullptr;
  const DatabaseStorageNumbers* storage_numbers = nullptr;  // any thread may use these three
  KeyAccessTimes* key_access_times = nullptr;               // may be null
  const PublishedRules* rules = nullptr;                    // may be null

  [[nodiscard]] DatabaseRules latest_rules() const {
    return rules != nullptr ? rules->latest() : DatabaseRules{};
  }
};

// Executes reads for nodes that have no replica (server/requests/remote_reads.hpp).
class RemoteReadHandler {
 public:
  // Executes the read in `encoded_request` and passes the result to `waiter` as Outcome::reply. The
  // caller has already waited for the local replica to catch up.
  virtual void execute_read(GroupId group, const std::string& encoded_request, Waiter& waiter) = 0;

 protected:
  ~RemoteReadHandler() = default;
};

// Returns a process-wide, default-constructed T, for use where a reference needs a fallback.
template <class T>
T& default_instance() {
  static T object;
  return object;
}

// Tracks which keys the applied log entries have changed (node/shard_reports.hpp).
class KeyChangeTracker {
 public:
  virtual ~KeyChangeTracker() = default;
  // Starts collecting the keys that gain elements, so that blocked clients can be woken. Returns
  // false if it is too late to track the log entries that are being applied right now.
  [[nodiscard]] virtual bool start_tracking_ready_keys(GroupId group) = 0;
  // Returns the keys that have gained elements since the last call.
  [[nodiscard]] virtual ReadyKeys take_ready_keys(GroupId group) = 0;
  // Starts collecting changed keys, for client-side caches. Returns false if it is too late to
  // track the log entries that are being applied right now.
  [[nodiscard]] virtual bool start_tracking_changed_keys(GroupId group) = 0;
  // Returns the keys that have changed since the last call. While this node is partitioned or lags
  // far behind, it reports all keys as changed.
  [[nodiscard]] virtual ChangedKeys take_changed_keys(GroupId group) = 0;
  virtual void stop_tracking_changed_keys(GroupId group) = 0;
};

// The interface through which commands read and write the replicated keys.
class ReplicatedStore {
 public:
  virtual ~ReplicatedStore() = default;
  // Returns the routing table. The reference stays valid: a new shard map updates the table in
  // place.
  [[nodiscard]] virtual const RoutingTable& routing_table() const = 0;
  [[nodiscard]] virtual KeyChangeTracker& key_change_tracker() = 0;
  // Returns whether this node leads the group, or nullopt if no leader is known.
  [[nodiscard]] virtual std::optional<bool> is_leader_of(GroupId group) const = 0;
  // Returns whether this node may have led the group within the last `period_ms`. If so, a Redis
  // Cluster client whose slot map is that old may still list this node as the master.
  [[nodiscard]] virtual bool may_have_led_within(GroupId group, std::uint64_t period_ms) const = 0;
  // Returns a number that changes each time this node gains a replica of the group. Returns 0 while
  // this node has no replica. Without a replica, live_shard() and read_from_disk() find no keys,
  // and reads must use read_remotely().
  [[nodiscard]] virtual std::uint64_t replica_generation(GroupId group) const = 0;
  // Runs a read on the group's leader. `encoded_request` goes to the leader's RemoteReadHandler,
  // and waiter.on_done() gets the reply.
  virtual void read_remotely(GroupId group, WriteTicket after_write, std::string encoded_request,
                             Waiter& waiter) = 0;
  // Returns whether the group has no reachable leader but should elect one soon, so that requests
  // should wait for the election.
  [[nodiscard]] virtual bool should_wait_for_election(GroupId group) const = 0;
  // Timestamps and proposes the operation (see Replica::propose). A follower forwards it to the
  // leader instead.
  virtual WriteTicket propose(GroupId group, Operation operation, Waiter& waiter) = 0;
  // Returns an index that the group has committed, as high as this node knows.
  [[nodiscard]] virtual Index known_commit_index(GroupId /*group*/) const { return {}; }
  // Returns a number that changes with the group's term, and when a stream with writes in flight
  // breaks. Writes keep their order only while it stays the same.
  [[nodiscard]] virtual std::uint64_t write_channel(GroupId /*group*/) const { return 0; }
  // Proposes an operation that has keys in several shards (node/coordinator.hpp).
  virtual void propose_multi_shard(const Operation& operation, std::uint64_t waited_ms,
                                   Waiter& waiter) = 0;
  // Returns the ticket of the last two-phase commit entry that this node has proposed to `group`.
  // Prepare entries do not count. A read that follows a multi-shard write must wait for this
  // ticket.
  [[nodiscard]] virtual WriteTicket last_commit_step_ticket(GroupId group) const = 0;
  // Returns which keys the shard owns, and which of them are locked.
  [[nodiscard]] virtual const PublishedAccessState& access_state(GroupId group) const = 0;
  // Runs `work` when one of these changes: the shard map, the group's leader, key locks, or key
  // ownership. If nothing changes, `work` runs at the next tick.
  virtual void run_on_shard_change_or_tick(GroupId group, std::function<void()> work) = 0;
  // Returns the slots that have recently moved to another shard. Redis Cluster clients may still
  // believe that this node is the master of those slots.
  [[nodiscard]] virtual SlotAndDatabaseBitset recently_moved_slots() const = 0;

  // Returns whether this node may serve a read now (see Replica). `is_readonly_client` means that
  // the client sent READONLY, so a follower may serve the read.
  [[nodiscard]] virtual bool can_read_now(GroupId group, WriteTicket after_write,
                                          bool is_readonly_client) = 0;
  // Notifies `waiter` as soon as this node may serve a read. `after_write` identifies a write that
  // the read must see.
  virtual void notify_when_readable(GroupId group, WriteTicket after_write, bool is_readonly_client,
                                    Waiter& waiter) = 0;
  // Returns whether a write to `group` would be redirected to another node, unless it is forwarded.
  [[nodiscard]] virtual bool would_redirect_write(GroupId group) const = 0;
  using ProgressCallback = std::function<void(const std::optional<ReplicaProgress>&)>;
  // Asks the group's leader for the progress of its followers. Calls `done` once, perhaps before
  // this function returns. Passes nullopt if no leader answers.
  virtual void query_replica_progress(GroupId group, const ProgressCallback& done) = 0;
  // Returns the ACL users that have changed since the last call.
  [[nodiscard]] virtual ChangedUsers take_changed_users() = 0;
  // Returns whether this node knows the cluster's ACL users. A new node knows them once it has
  // caught up with the log for the first time. A node with a low disk can miss later changes.
  [[nodiscard]] virtual bool has_loaded_acl_users() = 0;
  // Returns false from a start, or the loss of the leader, until this node has caught up. Its users
  // may be out of date in that time. Call it in each iteration of the event loop.
  [[nodiscard]] virtual bool has_current_acl_users() = 0;
  [[nodiscard]] virtual LiveShard live_shard(GroupId group) = 0;
  // Returns the group's present state, for work that read_from_disk() runs. Call it on that thread.
  [[nodiscard]] virtual ShardView open_view(GroupId group, std::uint32_t database) = 0;
  // The same for a read that runs later. The view becomes empty when the node is destroyed.
  [[nodiscard]] virtual std::shared_ptr<const ShardView> hold_view(GroupId group,
                                                                   std::uint32_t database) = 0;
  // Returns whether a result of hold_view() may keep so many old rows in memory that it must go.
  [[nodiscard]] virtual bool is_too_old(const ShardView& /*view*/) const { return false; }
  // Returns whether this node can expect to apply the next writes of the group soon.
  [[nodiscard]] virtual bool can_pause_before_writes(GroupId group) const = 0;
  // Calls `callback` once, just before this node applies `write`, or when it gives up.
  virtual void pause_before_write(GroupId group, WriteTicket write,
                                  ApplyPauses::Callback callback) = 0;
  // Runs `work` on the thread pool, where lookups may wait for the disk.
  virtual void read_from_disk(GroupId group, DiskReadKind read_kind,
                              std::function<void(const OrderedMap&)> work) = 0;
  // Returns the clock values that a read uses to decide whether a key has expired.
  // `is_readonly_client` means that the client sent READONLY.
  [[nodiscard]] virtual ExpiryCheckTimes expiry_check_times(GroupId group,
                                                            bool is_readonly_client) const = 0;
  // Returns the cluster's version, as far as this node knows it. It never decreases.
  [[nodiscard]] virtual ClusterVersion cluster_version() const = 0;
  // Returns false on a new node that has not yet heard of any version.
  [[nodiscard]] virtual bool knows_cluster_version() const = 0;
  // Returns the names of this program's add-ons that not all members have, with spaces between.
  // Their commands must not enter a log.
  [[nodiscard]] virtual std::string_view disabled_add_ons() const { return {}; }
  // Returns whether every node of the cluster can run scripts.
  [[nodiscard]] virtual bool all_nodes_have_lua() const = 0;
  // Runs `work` on the event loop. Any thread may call post().
  virtual void post(std::function<void()> work) = 0;
  // Returns the error text for a refused request to `group`. The text redirects the client only if
  // `slot` is given. The redirection names the leader's `port`.
  [[nodiscard]] virtual std::string format_refusal_error(GroupId group, std::optional<Slot> slot,
                                                         Refusal refusal,
                                                         ClientPort port) const = 0;
  // Returns whether the group lacks disk space: fewer than a majority of its replicas have room for
  // more data.
  [[nodiscard]] virtual bool is_disk_full(GroupId group) const = 0;
  // Returns true if writes to the group must pause. That happens when uncommitted writes fill the
  // log's memory, or when too many forwarded writes wait for the leader. Further writes then stay
  // in the input buffers of their connections until the pause ends.
  [[nodiscard]] virtual bool pause_if_backlog_full(GroupId group) = 0;
  // The same for one write, if the writers of its database are ahead of the eviction.
  [[nodiscard]] virtual bool pause_for_eviction(GroupId /*group*/, std::uint32_t /*database*/,
                                                std::span<const std::string_view> /*args*/) {
    return false;
  }
  // Sends an administrative request to the node that can execute it. `done` is called exactly once,
  // on the event loop, perhaps before this function returns.
  virtual void send_admin_request(AdminRequest request, std::function<void(CallReply)> done) = 0;
};

}  // namespace seshat

#endif  // SESHAT_KV_REPLICATED_STORE_HPP
