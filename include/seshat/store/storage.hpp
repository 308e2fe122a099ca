// SPDX-License-Identifier: Apache-2.0
// seshat/store/storage.hpp - the disk of a node: the interface between node.hpp and store.hpp.
//
//   Node ──> Storage ──┬── Store (store.hpp): RocksDB
//                      └── the simulator's disk (tests/sim/storage.hpp)
//
// Threads: the owner (the event loop) makes every call. Any thread may call stats(),
//          disk_low(), nonblocking_view() and open_view(). Results are reported to StoreEvents.
// Needs:   no RocksDB headers.
#ifndef SESHAT_STORE_STORAGE_HPP
#define SESHAT_STORE_STORAGE_HPP

#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <string>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/cluster/replica_io.hpp"
#include "seshat/cluster/snapshot_io.hpp"
#include "seshat/cluster/state_machine.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"
#include "seshat/store/stats.hpp"

namespace seshat {

inline constexpr const char* kDamageAdvice =
    "See \"A node's files are damaged\" in docs/recovery.md";

// The events that a Storage reports to its owner. The storage's threads call these functions one at
// a time, except that on_event_batch_end() may overlap with other calls. An implementation should
// do no more than pass each event to another thread.
class StoreEvents {
 public:
  virtual ~StoreEvents() = default;
  // Reports that all writes of `group` up to and including `write_id` are on disk.
  virtual void on_synced(GroupId group, std::uint64_t write_id) = 0;
  // Reports that all entries up to `last_index` are applied, with one Outcome for each. The applied
  // entries may be only a prefix of those given to apply().
  virtual void on_applied(GroupId group, Index last_index, std::vector<Outcome> outcomes) = 0;
  // Delivers the log entries that fetch() has read for `peer`, and the term of the entry before
  // them.
  virtual void on_entries_fetched(GroupId group, NodeId peer, Term prev_log_term,
                                  std::vector<raft::Entry> entries) = 0;
  // Reports that a log compaction (compact_log()) is durable. The log now begins at `first_index`.
  virtual void on_log_compacted(GroupId /*group*/, Index /*first_index*/) {}
  // Reports that a snapshot is installed and durable, and the log is empty. Applying continues from
  // `state`.
  virtual void on_snapshot_installed(GroupId /*group*/, const AppliedState& /*state*/) {}
  // Reports that a reader has found damaged data of `group`. Only that read fails. Like the next
  // event, it is repeated at most every ten seconds.
  virtual void on_damage_found(GroupId /*group*/, const std::string& /*message*/) {}
  // Reports an error of a read that may pass.
  virtual void on_read_error(const std::string& /*message*/) {}
  // Reports a fatal error, once. The node must stop: the store writes and reports nothing more.
  virtual void on_storage_failed(std::string message) = 0;
  // Marks the end of a series of on_synced and on_applied calls. This function runs on the thread
  // that made those calls, with no lock held. So the implementation may process those events here
  // and call the store. If `may_run_long` is true, the call may take a few milliseconds. Otherwise
  // it must return at once.
  virtual void on_event_batch_end(bool /*may_run_long*/) {}
};

// The interface to a node's disk. Store implements it with RocksDB.
class Storage : public LogStore, public Applier, public SnapshotStore {
 public:
  // ---- identity
  [[nodiscard]] virtual const NodeIdentity& identity() const = 0;
  // Returns whether the node is new or lost its data: no group has a log, vote or applied entry.
  [[nodiscard]] virtual bool is_new_node() const = 0;
  // Replaces identity(), and blocks until that is durable. Call it before start(), or just before
  // the process ends.
  [[nodiscard]] virtual Result<void> record_identity(const NodeIdentity& identity) = 0;
  // Records the cluster's initial members and initial number of shards in identity(). Call this
  // function and the next four setters only after start(). They all write in the background: a
  // change reaches the disk with the next Raft log write, or earlier.
  virtual void set_bootstrap_config(NodeOrigin origin, std::uint32_t shard_count) = 0;
  virtual void set_cluster_id(std::string cluster_id) = 0;
  // Records that this node was removed from its cluster.
  virtual void mark_node_removed() = 0;
  // Records the shards that this node may take over after `seshat recover --shards`.
  virtual void set_shards_to_recover(std::vector<GroupId> shards) = 0;
  // Records where the latest terms of all groups began (cluster/history.hpp).
  virtual void set_term_starts(std::vector<TermStart> starts) = 0;
  // Marks the data directory as unusable, so that the node can't start from it again. The mark is
  // durable on return. Returns the reason `why`, followed by advice for the operator.
  [[nodiscard]] virtual std::string mark_data_dir_unusable(const std::string& why) = 0;

  // ---- starting and stopping
  // Opens or creates the `groups` that are not open yet. Blocks on the disk. Any thread may call
  // this function, even after start().
  [[nodiscard]] virtual Result<void> open_groups(const std::vector<GroupInfo>& groups) = 0;
  // Restores `machine` from disk, and returns the term, vote and log with which raft::Raft starts.
  // From now on, `machine` applies the group's entries. Call restore() once for each open group.
  [[nodiscard]] virtual Result<raft::Restored> restore(GroupId group, StateMachine& machine) = 0;
  virtual void start(StoreEvents& events) = 0;
  // Completes all queued work and reports its results. No callback runs after stop() has returned.
  virtual void stop() = 0;

  // Delays queued log writes while `should_defer` is true, so that all groups share a sync.
  virtual void set_appends_deferred(bool /*should_defer*/) {}

  // ---- reading applied data
  // Returns the group's applied data. Lookups return kNotInMemory instead of waiting for the disk.
  [[nodiscard]] virtual const OrderedMap& nonblocking_view(GroupId group) const = 0;
  // Returns the mutex under which applied entries become visible, together with all that
  // StateMachine::on_batch_visible() publishes. Its holder reads one state from nonblocking_view().
  [[nodiscard]] virtual std::mutex& visibility_mutex(GroupId group) = 0;
  // Returns the group's applied data as they are now, without a write to the disk. Calls
  // `while_unchanged` while that is still the visible state. Lookups may wait for the disk. The view
  // keeps overwritten rows in memory, so it is meant for one command. It must not outlive the storage.
  [[nodiscard]] virtual std::shared_ptr<const OrderedMap> open_view(
      GroupId group, const std::function<void()>& while_unchanged) = 0;
  // Returns the size of all applied changes that have left the memory. An open view may keep them.
  [[nodiscard]] virtual std::uint64_t flushed_bytes() const { return 0; }
  // Runs `work` with the group's applied data, on a thread that may wait for the disk.
  virtual void read_from_disk(GroupId group, DiskReadKind read_kind,
                              std::function<void(const OrderedMap&)> work) = 0;
  using ViewCallback = std::function<void(std::shared_ptr<const OrderedMap>)>;
  // Calls `on_done`, on any thread, with an immutable view of the group's applied data. Passes
  // nullptr if the storage has failed or does not support views. Use and destroy the view on a
  // thread that may wait for the disk. The view must not outlive the storage.
  virtual void open_point_in_time_view(GroupId /*group*/, const ViewCallback& on_done) {
    on_done(nullptr);
  }

  using ReclaimCallback = std::function<void(Result<void>)>;
  // Frees the disk space of all data deleted so far, and then calls `on_done` on any thread.
  virtual void reclaim_disk_space(const ReclaimCallback& on_done) { on_done({}); }

  [[nodiscard]] virtual StoreStats stats() const = 0;
};

// Opens the data directory that `config` names, or returns the Error of Store::open(). The body is
// in store.hpp.
[[nodiscard]] Result<std::unique_ptr<Storage>> open_storage(const Config& config);

}  // namespace seshat

#endif  // SESHAT_STORE_STORAGE_HPP
