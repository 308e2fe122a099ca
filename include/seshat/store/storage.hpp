// SPDX-License-Identifier: Apache-2.0
// seshat/store/storage.hpp - the disk of a node: the interface between node.hpp and store.hpp.
//
//   Node ──> Storage ──┬── Store (store.hpp): RocksDB
//                      └── the simulator's disk (tests/sim/storage.hpp)
//
// Threads: the owner (the event loop) makes every call. Any thread may call stats(), disk_low() and
// cached(). Results are reported to StoreEvents.
// Needs:   not RocksDB.
#ifndef SESHAT_STORE_STORAGE_HPP
#define SESHAT_STORE_STORAGE_HPP

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/cluster/replica_io.hpp"
#include "seshat/cluster/snapshot_io.hpp"
#include "seshat/cluster/state_machine.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/format/raft_types.hpp"
#include "seshat/format/records.hpp"
#include "seshat/store/stats.hpp"

namespace seshat {

// What a storage reports to its owner. These functions are called on threads of the storage, one
// call at a time except on_batch_end. Pass the event to another thread and return.
class StoreEvents {
 public:
  virtual ~StoreEvents() = default;
  // All writes of `group` up to and including this one are on disk.
  virtual void on_synced(GroupId group, std::uint64_t write_id) = 0;
  // All entries up to `last` are applied. There is one Outcome for each entry given to apply().
  virtual void on_applied(GroupId group, Index last, std::vector<Outcome> outcomes) = 0;
  virtual void on_fetched(GroupId group, NodeId peer, Term prev_log_term,
                          std::vector<raft::Entry> entries) = 0;
  // Called for each cut_log() when the cut is durable. The log now begins at `first_index`.
  virtual void on_log_cut(GroupId /*group*/, Index /*first_index*/) {}
  // The snapshot is installed and durable, and the log is empty. Applying continues from `state`.
  virtual void on_installed(GroupId /*group*/, const MachineState& /*state*/) {}
  // Called once. The node must end: the store writes, syncs and reports nothing more.
  virtual void on_storage_failed(std::string what) = 0;
  // Called after one or more calls of on_synced and on_applied, on the same thread and without
  // locks, so the implementation may process these events here and call the store. It may take a
  // few milliseconds if `has_time`; otherwise log writes are waiting.
  virtual void on_batch_end(bool /*has_time*/) {}
};

class Storage : public LogStore, public Applier, public SnapshotStore {
 public:
  // ---- identity
  [[nodiscard]] virtual const NodeIdentity& identity() const = 0;
  // Whether no group has a log, a vote or applied entries: the node is new, or its data was lost.
  [[nodiscard]] virtual bool is_new() const = 0;
  // Call it before start(). Durable when it returns.
  [[nodiscard]] virtual Result<void> record_origin(const Origin& origin) = 0;
  // Call these after start(). They are durable no later than the next write of a log.
  virtual void set_founded(Origin origin, std::uint32_t shards) = 0;
  virtual void set_cluster_id(std::string cluster_id) = 0;
  virtual void set_removed() = 0;
  virtual void set_recovers(std::vector<GroupId> shards) = 0;
  // Whether damaged data ends the node, because other nodes have a copy.
  virtual void set_ends_on_damage(bool ends) = 0;
  // Prevents all later starts with this data, which is wrong for the reason `why`. That is durable
  // when this function returns. Returns the reason, and what to do.
  [[nodiscard]] virtual std::string reject_data(const std::string& why) = 0;

  // ---- starting and stopping
  // Opens those of the groups that are not open, and creates them if necessary. It blocks on the
  // disk then. Any thread, also after start().
  [[nodiscard]] virtual Result<void> open_groups(const std::vector<GroupInfo>& groups) = 0;
  // Call it once for an open group. Restores `machine`, which applies the group's entries from now on, and
  // returns the state for raft::Raft.
  [[nodiscard]] virtual Result<raft::Restored> restore(GroupId group, StateMachine& machine) = 0;
  virtual void start(StoreEvents& events) = 0;
  // Completes and reports all queued work. No callback follows.
  virtual void stop() = 0;

  // While true, append() does not start a sync, so that the writes of all groups share one.
  virtual void hold_appends(bool /*holds*/) {}

  // ---- reading applied data
  // Never waits for the disk: lookups return kNotInMemory instead.
  [[nodiscard]] virtual const OrderedMap& cached(GroupId group) const = 0;
  // Runs `work` on a thread that may wait for the disk.
  virtual void read_from_disk(GroupId group, DiskRead how,
                              std::function<void(const OrderedMap&)> work) = 0;
  // Calls `done`, on any thread, with a map of the group's data that no longer changes. It includes
  // all entries that are applied now. nullptr: the storage has failed, or can't do this.
  // Use and destroy the map on a thread that may wait for the disk, and before the storage is
  // destroyed.
  using Frozen = std::function<void(std::shared_ptr<const OrderedMap>)>;
  virtual void freeze(GroupId /*group*/, const Frozen& done) { done(nullptr); }

  // Frees the disk space of everything that is deleted now, and then calls `done` on any thread.
  using Compacted = std::function<void(Result<void>)>;
  virtual void compact(const Compacted& done) { done({}); }

  [[nodiscard]] virtual StoreStats stats() const = 0;
  // Of the applied data of a group, approximately.
  [[nodiscard]] virtual std::uint64_t size_bytes(GroupId /*group*/) const { return 0; }
};

// Opens the data directory of the daemon. A template, so that another translation unit can compile
// it: the body is in store.hpp.
template <class = void>
[[nodiscard]] Result<std::unique_ptr<Storage>> open_storage(const Config& config);

}  // namespace seshat

#endif  // SESHAT_STORE_STORAGE_HPP
