// SPDX-License-Identifier: Apache-2.0
// seshat/store.hpp - a node's disk: the logs, votes and state machines of its groups in one
// RocksDB.
//
//   the event loop calls   the work runs on                  result
//   append, compact_log ─> storage thread ── SyncWAL ──────> on_synced, on_log_compacted
//   install_snapshot ────> I/O pool, then storage thread ──> on_snapshot_installed
//   apply ───────────────> the group's applier ────────────> changes in the buffer; on_applied
//   try_apply_now ───────> the event loop itself ──────────> changes in the buffer
//                          writer thread ──────────────────> the buffer is written to RocksDB
//   fetch ───────────────> I/O pool ───────────────────────> on_entries_fetched
//   read_from_disk ──────> key lookup pool, or I/O pool ───> the caller's callback runs
//
// Log writes: the storage thread puts all waiting writes of all groups into one RocksDB batch,
// makes it durable with SyncWAL, and reports it. Writes that arrive in the meantime form the next
// batch, so under load one fsync carries many writes (group commit). The sync is a separate call,
// because a write with RocksDB's `sync` option would block all other writes for the length of its
// fsync.
//
// Applying: the changes of a state machine go to a buffer in memory, where reads find them. Every
// three seconds the changes are written to RocksDB in one batch, with the applied index
// (store/writer.hpp). No sync is needed: after a crash, entries are applied again from the durable
// log. The event loop applies entries itself if that needs no disk access (try_apply_now);
// otherwise the group's applier does. Each applier is a thread, so a slow entry delays neither the
// log nor another group. While several shards are busy, a few shared threads take the long batches.
//
// Log compaction: the store first writes the buffered changes to RocksDB. Then it writes a record
// with the log's new start. Once that record is durable, the entries before the new start are
// deleted (store/compaction/filters.hpp). In any other order, a power failure could lose both an
// entry and the changes that the entry made.
//
// Snapshots: a received snapshot is loaded into a new column family (a DataGeneration), while the
// old data stays in use. One synced write then switches to the new generation and empties the log.
// A snapshot is sent from a point-in-time view.
//
// Recovery: after a crash, RocksDB's own log contains a prefix of what was written. open() checks
// whether synced writes were lost, and fails if so. That can happen after bit rot, or on a disk
// that ignores syncs (store/wal.hpp).
//
// Failure:  no event follows on_storage_failed, and a failed write is never retried. A failed
//           read of applied data ends nothing, unless an entry needs it (store/damage.hpp).
// Threads:  the owner (the event loop) makes all calls, except those marked "any thread". Most
//           calls queue their work and return. Do not call try_apply_now() while an apply() is in
//           progress. StoreEvents are called on the store's threads, one at a time.
// Memory:   Raft's max_log_memory_size_bytes limits the queued log writes. Each group applies one
//           batch at a time, and each peer has at most one fetch. When a buffer is full, applying
//           waits for the writer thread. The number of clients limits the reads from disk.
// Limits:   installing a snapshot delays log writes by an fsync or two. The destructor blocks while
//           the disk is stuck; call _exit() if the process must end anyway. open() may not notice a
//           row in a newer release's format; the error then comes when the row is read.
// Needs:    librocksdb.
//
//   auto store = seshat::Store::open(
//       {.data_dir = "data", .node_id = {1}, .groups_to_open = {{0}, {1}}});
//   if (!store) return report(store.error());
//   auto restored = (*store)->restore(seshat::kFirstDataGroup, machine);
//   (*store)->start(events);
//   (*store)->append(seshat::kFirstDataGroup, write);     // later: events.on_synced(group, id)
#ifndef SESHAT_STORE_HPP
#define SESHAT_STORE_HPP

#include <rocksdb/db.h>
#include <rocksdb/options.h>
#include <rocksdb/write_batch.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/base/histogram.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/base/thread_pool.hpp"
#include "seshat/cluster/replica_io.hpp"
#include "seshat/cluster/state_machine.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/config/memory_budget.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/snapshot_rows.hpp"
#include "seshat/raft.hpp"
#include "seshat/store/cache_limits.hpp"
#include "seshat/store/compaction/compactor.hpp"
#include "seshat/store/database.hpp"
#include "seshat/store/generation.hpp"
#include "seshat/store/group.hpp"
#include "seshat/store/housekeeping.hpp"
#include "seshat/store/memtable_resizer.hpp"
#include "seshat/store/options.hpp"
#include "seshat/store/queue.hpp"
#include "seshat/store/reports.hpp"
#include "seshat/store/snapshot.hpp"
#include "seshat/store/storage.hpp"
#include "seshat/store/writer.hpp"

namespace seshat {

// The RocksDB implementation of Storage. Functions that queue work report a disk error through
// on_storage_failed, unless they have a `done` callback. A group must be open before it is used;
// otherwise the process may abort. Sections (§) and figures are those of the Raft paper.
class Store final : public Storage {
 public:
  // Opens the data directory: creates it, or recovers its contents. Blocks on the disk. On failure,
  // the Error says what is wrong and what to do.
  [[nodiscard]] static Result<std::unique_ptr<Store>> open(StoreOptions options);

  Store(const Store&) = delete;
  Store& operator=(const Store&) = delete;
  // Stops and writes everything to disk, so that the next start has nothing to replay.
  ~Store() override;
  // Completes and reports all queued work, then ends the threads. No callback follows.
  void stop() override;

  // ---- Storage (store/storage.hpp)

  // Returns the ids of this node, its data directory and its cluster.
  [[nodiscard]] const NodeIdentity& identity() const override { return identity_; }
  // Returns whether the node is new or lost its data: no group has a log, vote or applied entry.
  [[nodiscard]] bool is_new_node() const override {
    return is_new_node_.load(std::memory_order_relaxed);
  }
  // Replaces identity(). Blocks until the record is durable, and returns an Error if it can't be
  // written.
  [[nodiscard]] Result<void> record_identity(const NodeIdentity& identity) override {
    if (identity == identity_) return {};
    return database_.persist_identity(identity_ = identity);
  }
  // Queues a durable write of the cluster's initial members and initial number of shards.
  void set_bootstrap_config(NodeOrigin origin, std::uint32_t shard_count) override {
    identity_.origin = std::move(origin);
    identity_.shard_count = shard_count;
    work_queue_.add(identity_);
  }
  // Queues a write of the cluster's id. The id becomes durable no later than the next log write.
  void set_cluster_id(std::string cluster_id) override {
    identity_.cluster_id = std::move(cluster_id);
    work_queue_.add(identity_);
  }
  // Queues a durable record that this node was removed from its cluster.
  void mark_node_removed() override {
    identity_.was_removed = true;
    database_.data_dir().create_node_removed_marker();
    work_queue_.add(identity_);
  }
  // Records which shards this node will take over as their only voter (`seshat recover --shards`).
  // The list is written to disk in the background.
  void set_shards_to_recover(std::vector<GroupId> shards) override {
    identity_.shards_to_recover = std::move(shards);
    work_queue_.add(identity_);
  }
  void set_term_starts(std::vector<TermStart> starts) override {
    identity_.term_starts = std::move(starts);
    work_queue_.add(identity_);
  }
  // Marks the data directory as unusable, so that open() fails from now on. Blocks on the disk.
  // Returns a message for the operator: the text of `reason`, plus advice. If marking failed, the
  // message includes that error.
  [[nodiscard]] std::string mark_data_dir_unusable(const std::string& reason) override {
    return database_.mark_data_dir_unusable(reason);
  }
  // Opens or creates the `groups` that are not open yet. Blocks on the disk; any thread may call
  // it. Returns an Error if a group can't be created or loaded, or if the store is stopping.
  [[nodiscard]] Result<void> open_groups(const std::vector<GroupInfo>& groups) override;
  // Restores `machine` from disk. From now on, `machine` applies the group's entries. Call
  // restore() once per group. Returns Raft's persistent state (Figure 2), or an Error if that state
  // is unreadable or inconsistent.
  [[nodiscard]] Result<raft::Restored> restore(GroupId id, StateMachine& machine) override {
    return group_by_id(id).restore(machine, kPreloadedLogTailBytes);
  }
  // Starts the store's threads. They report to `events`, which must live until stop() returns.
  void start(StoreEvents& events) override;
  // Returns the group's applied data. Lookups return kNotInMemory instead of waiting for the disk.
  // Any thread may call it.
  [[nodiscard]] const OrderedMap& nonblocking_view(GroupId group) const override {
    return group_by_id(group).applied_data;
  }
  [[nodiscard]] std::mutex& visibility_mutex(GroupId group) override {
    return group_by_id(group).visibility_mutex;
  }
  [[nodiscard]] std::shared_ptr<const OrderedMap> open_view(
      GroupId group, const std::function<void()>& while_unchanged) override {
    return group_by_id(group).open_view(while_unchanged);
  }
  [[nodiscard]] std::uint64_t flushed_bytes() const override {
    return write_behind_flusher_.flushed_bytes();
  }
  // Runs `work` with the group's applied data, on a thread that may wait for the disk. `read_kind`
  // says which consistency the read needs. If the store can't provide that consistency, all lookups
  // of `work` fail.
  void read_from_disk(GroupId group, DiskReadKind read_kind,
                      std::function<void(const OrderedMap&)> work) override;
  // Calls `done` on a pool thread with an immutable view of the group's applied data, or with
  // nullptr if the store has failed. Destroy the view before the store.
  void open_point_in_time_view(GroupId group, const ViewCallback& done) override;
  // Frees the disk space of all deleted data, then calls `done` on another thread. `done` gets an
  // Error if the store fails or stops first.
  void reclaim_disk_space(const ReclaimCallback& done) override;
  // Returns the store's counters, timings and sizes. Any thread may call it.
  [[nodiscard]] StoreStats stats() const override {
    StoreStats stats = counters_.current_stats();
    stats.free_disk_bytes = database_.disk_space().free_bytes();
    stats.disk_reserve_bytes = database_.disk_space().reserve_bytes();
    const std::uint64_t unsynced_since_ms = oldest_unsynced_write_at_ms_;
    if (unsynced_since_ms != 0)
      stats.oldest_unsynced_write_age_ms = BootClock().now_ms() - unsynced_since_ms;
    return stats;
  }
  // Returns the approximate size of the group's applied data.
  [[nodiscard]] std::uint64_t data_size_bytes(GroupId group) const override {
    return group_by_id(group).data_size_bytes;
  }

  // ---- LogStore and Applier (cluster/replica_io.hpp)

  // Queues a write of log entries, term and vote (Raft paper, Figure 2). Calls on_synced() once the
  // write is durable. The writes of a group keep their order.
  void append(GroupId id, raft::Write write) override {
    work_queue_.add(LogWrite{&group_by_id(id), std::move(write)});
  }
  // Delays queued log writes while `should_defer` is true, so that all groups share a sync.
  void set_appends_deferred(bool should_defer) override {
    work_queue_.set_writes_deferred(should_defer);
  }
  // Queues a read of log entries that Raft no longer has in memory. The store passes them to
  // on_entries_fetched().
  void fetch(GroupId id, raft::Fetch fetch) override;
  // Queues committed entries for the state machine (§5.3). The store later calls on_applied(),
  // possibly for only a prefix of the entries. `awaited` says which entries need a reply. Aborts if
  // restore() was not called.
  void apply(GroupId id, std::vector<raft::Entry> entries, AwaitedEntries awaited) override {
    Group& group = group_by_id(id);
    raft::require(group.machine != nullptr, "apply() was called before restore()");
    group.apply_thread.post(
        [this, &group, entries = std::move(entries), awaited = std::move(awaited)]() mutable {
          if (!has_failed()) apply_to_state_machine(group, std::move(entries), awaited);
        });
  }
  // Applies all `entries` on the calling thread, and returns their outcomes. Returns nullopt and
  // applies nothing if that would take long or need the disk; call apply() then.
  [[nodiscard]] std::optional<std::vector<Outcome>> try_apply_now(
      GroupId group, const std::vector<raft::Entry>& entries,
      const AwaitedEntries& awaited) override;

  // ---- SnapshotStore (cluster/snapshot_io.hpp)

  // Queues a log compaction (§7) that deletes the applied entries up to and including `last_index`.
  // The compaction waits until the changes made by those entries are in RocksDB. The store calls
  // on_log_compacted() when it is done.
  void compact_log(GroupId id, Index last_index) override {
    work_queue_.add(LogCompaction{&group_by_id(id), last_index});
  }
  // Requests an early write of the group's applied changes, so that its log can be compacted.
  void request_flush(GroupId group) override {
    write_behind_flusher_.request_flush(group_by_id(group));
  }
  // Returns the index range of the group's log, and its approximate size in bytes.
  [[nodiscard]] LogStats log_stats(GroupId group) const override {
    return group_by_id(group).log_stats();
  }
  // Returns the index to pass to compact_log() so that about `keep_size_bytes` of the log remain.
  [[nodiscard]] Index compaction_index_for_size(GroupId group,
                                                std::uint64_t keep_size_bytes) const override {
    return group_by_id(group).log.last_index_to_compact(keep_size_bytes);
  }
  // Returns the approximate size in bytes of the log entries up to and including `last_index`.
  [[nodiscard]] std::uint64_t log_bytes_up_to(GroupId group, Index last_index) const override {
    return group_by_id(group).log.size_bytes_up_to(last_index);
  }
  // Returns whether less than limits.min_free_disk_mb is free. Any thread may call it.
  [[nodiscard]] bool disk_low() const override { return database_.disk_space().is_below_reserve(); }
  // Builds a snapshot of the group's applied data and `membership` (§7). Calls `done` on another thread.
  void build_snapshot(GroupId group, ClusterMembership membership, BuildCallback done) override;
  void write_checkpoint(std::function<void(Result<std::string>)> done) override;
  // Prepares to receive a snapshot (Figure 13). Calls `done` on a pool thread with a writer for the
  // snapshot's data, or with an Error.
  void receive_snapshot(SnapshotMetadata metadata, ReceiveCallback done) override {
    io_pool_.post([this, metadata = std::move(metadata), done = std::move(done)] {
      done(snapshot_directory_->create_writer(
          metadata, database_.column_families_of(metadata.group).data_options,
          database_.disk_space(), data_size_bytes(metadata.group)));
    });
  }
  // Queues the replacement of the group's data and log by `snapshot` (Raft paper, Figure 13). The
  // caller must not append or apply entries until on_snapshot_installed is called. Aborts unless
  // `snapshot` is a finished writer that receive_snapshot() made for this group.
  void install_snapshot(GroupId group, std::shared_ptr<SnapshotWriter> snapshot) override;
  // Deletes a received snapshot that will not be installed, on a pool thread.
  void discard(std::shared_ptr<void> snapshot) override {
    io_pool_.post([snapshot = std::move(snapshot)]() mutable { snapshot.reset(); });
  }

 private:
  using SteadyClock = std::chrono::steady_clock;

  // restore() loads this many bytes of already applied entries into memory, for lagging followers.
  static constexpr std::size_t kPreloadedLogTailBytes = 4 << 20;
  static constexpr std::size_t kIoPoolThreadCount = 2;
  // How many shards may apply entries at once. The limit bounds memory use, because each shard may
  // run a script that takes an eighth of the node's memory.
  static constexpr std::size_t kMaxConcurrentShardApplies = 4;
  static constexpr std::chrono::seconds kHousekeepingInterval{1};
  // The minimum time between writes of the synced sequence file; see write_synced_sequence_file().
  static constexpr std::chrono::milliseconds kSyncedSequenceWriteInterval{20};

  using Group = StoreGroup;
  using LogWrite = StorageWorkQueue::LogWrite;
  using SnapshotInstall = StorageWorkQueue::SnapshotInstall;
  using LogCompaction = StorageWorkQueue::LogCompaction;
  using WorkBatch = StorageWorkQueue::WorkBatch;

  explicit Store(StoreOptions options)
      : database_(std::move(options), [this](const rocksdb::Status& status) {
          report_read_error(std::nullopt, status);
        }) {}

  // The storage thread
  void run_storage_thread() {
    name_this_thread("seshat-storage");
    WorkBatch work;
    while (work_queue_.wait_and_take_batch(work, next_wakeup_at_)) {
      next_wakeup_at_ = SteadyClock::now() + WriteBehindFlusher::kIdleWakeInterval;
      if (!has_failed()) process_queued_work(work);  // a failed store discards its work
    }
    if (!has_failed()) write_synced_sequence_file(synced_sequence_to_write_);
    if (!has_failed() && !pending_log_compactions_.empty()) compact_logs_at_shutdown();
  }
  void process_queued_work(WorkBatch& work);
  [[nodiscard]] bool write_log_batch(WorkBatch& work);
  // Marks the store as failed after a write error. Waits for any running sync first, because a
  // failed sync may be the real cause of the write error. The sync's error is then reported
  // instead.
  void fail_after_write_error(const std::string& error_message) {
    const std::lock_guard lock(wal_sync_mutex_);
    report_fatal_error(error_message);
  }
  // Adds the log compactions in `work` to `batch`. Deleting the entries is safe, because the
  // changes that they made were written to RocksDB before `batch`. The sync that makes `batch`
  // durable therefore makes those changes durable, too.
  [[nodiscard]] Result<void> stage_log_compactions(WorkBatch& work, rocksdb::WriteBatch& batch) {
    for (LogCompaction& compaction : work.log_compactions) {
      Group& group = *compaction.group;
      const Result<bool> has_compacted = group.log.compact_through(compaction.last_index, batch);
      if (!has_compacted)
        return Error{"group " + std::to_string(group.id.value) + ": " + has_compacted.error().text};
      compaction.last_index = group.log.first_index() - 1;
    }
    return {};
  }
  // Completes the pending log compactions at shutdown. First writes all applied changes to RocksDB,
  // because log entries can be deleted only after that.
  void compact_logs_at_shutdown() {
    for (Group& group : groups_) {
      write_behind_flusher_.wait_for_running_flush(group);
      const rocksdb::Status status = write_behind_flusher_.flush_on_this_thread(database_, group);
      if (!status.ok())
        return fail_after_write_error("applied changes could not be written: " + status.ToString());
    }
    WorkBatch work;
    work.log_compactions = pending_log_compactions_.take_ready({});
    if (write_log_batch(work)) write_synced_sequence_file(sync_wal_and_report_durable(work));
  }
  // Replaces a group's data by a received snapshot.
  void switch_to_snapshot(SnapshotInstall& install);

  // The applier thread of a group

  // Applies entries and reports their outcomes. After the report, this thread must not use the
  // state machine or its write batch, because the event loop may already be applying the next
  // entries.
  void apply_to_state_machine(Group& group, std::vector<raft::Entry> entries,
                              const AwaitedEntries& awaited) {
    Stopwatch stopwatch;
    group.last_batch_changed_bytes = 0;
    Result<std::vector<Outcome>> outcomes = [&]() -> Result<std::vector<Outcome>> {
      // A quick batch needs no permit, so it never waits for the slow entries of other shards.
      if (group.may_be_quick.exchange(false)) {
        auto quick = group.try_apply_on(quick_apply_pool_, entries, awaited, stopwatch);
        if (quick) return *std::move(quick);
      }
      std::unique_lock permit(concurrent_apply_limit_, std::defer_lock);
      if (group.kind == GroupKind::kData) permit.lock();
      stopwatch = {};
      return group.apply_with_disk_reads(entries, awaited, key_lookup_pool_);
    }();
    // Shrink the caches if the changes are large. They exist in 3 copies: in the batch, the write
    // buffer and the row cache.
    cache_resizer_.make_room_for_write(group.last_batch_changed_bytes, 3);
    const auto throttle_delay =
        StoreCompactor::apply_throttle_delay(group, group.last_batch_changed_bytes);
    if (!outcomes) return report_fatal_error(outcomes.error().text);
    on_batch_applied(group, stopwatch, outcomes->size());
    const Index last_applied_index = entries[outcomes->size() - 1].index;
    entries.clear();  // frees the entries' memory before this thread waits
    event_dispatcher_.dispatch([&](StoreEvents& events) {
      events.on_applied(group.id, last_applied_index, std::move(*outcomes));
    });
    event_dispatcher_.end_event_batch(false);
    write_behind_flusher_.wait_for_buffer_space(database_, group);
    counters_.update([&](StoreStats& stats) {
      stats.apply_throttle_delay_us += std::uint64_t(throttle_delay.count());
    });
    std::this_thread::sleep_for(throttle_delay);
  }
  // Records how long a batch of entries took to apply, and tells the writer thread about the new
  // changes.
  void on_batch_applied(Group& group, const Stopwatch& stopwatch, std::size_t entry_count) {
    const std::uint64_t duration_us = stopwatch.elapsed_us();
    group.apply_ns_per_entry = duration_us * 1000 / entry_count;
    counters_.update([&](StoreStats& stats) { stats.apply_durations.add(duration_us); });
    write_behind_flusher_.on_entries_applied(group);
  }

  // Syncing, mainly on the storage thread (log writes) and the housekeeping thread (applied data)

  // Syncs RocksDB's WAL and reports the writes in `work` as durable. Returns the RocksDB sequence
  // number up to which everything is durable, or 0 if the sync failed.
  [[nodiscard]] std::uint64_t sync_wal_and_report_durable(const WorkBatch& work);
  // Writes `sequence` to the synced sequence file. That file records how far RocksDB is synced, so
  // that the next start can detect lost data. An outdated number in the file is harmless, so
  // on_synced need not wait for this write.
  void write_synced_sequence_file(std::uint64_t sequence) {
    if (sequence == 0) return;
    const std::lock_guard lock(wal_sync_mutex_);
    if (Result<void> advanced = database_.synced_sequence_file().advance_to(sequence); !advanced) {
      report_fatal_error(advanced.error().text);
    }
  }
  [[nodiscard]] bool sync_wal() {
    const std::lock_guard lock(wal_sync_mutex_);
    return sync_wal_locked();
  }
  // Syncs RocksDB's WAL, and returns whether that succeeded. The caller holds wal_sync_mutex_.
  [[nodiscard]] bool sync_wal_locked() {
    if (has_failed()) return false;  // a failed sync is never repeated
    const Stopwatch stopwatch;
    const rocksdb::Status status = db().SyncWAL();
    if (status.ok()) {
      counters_.update(
          [&](StoreStats& stats) { stats.wal_sync_durations.add(stopwatch.elapsed_us()); });
    } else {
      report_fatal_error("the log could not be synced: " + status.ToString());
    }
    return status.ok();
  }
  // Reports that a log compaction is durable, and queues the freeing of its disk space.
  void finish_log_compaction(const LogCompaction& compaction) {
    const Index first_kept_index = compaction.last_index + 1;
    compaction.group->log.on_compaction_durable(first_kept_index);
    counters_.increment(&StoreStats::log_compaction_count);
    event_dispatcher_.dispatch([&](StoreEvents& events) {
      events.on_log_compacted(compaction.group->id, first_kept_index);
    });
    queue_log_space_reclaim(*compaction.group);
  }
  // Queues a job that frees the disk space of compacted log entries. At most one job per group is
  // queued, so that these jobs do not hold up snapshot builds on the same thread.
  void queue_log_space_reclaim(Group& group) {
    if (group.is_log_space_reclaim_queued.exchange(true)) return;
    background_pool_.post([this, &group] {
      group.is_log_space_reclaim_queued = false;
      if (has_failed() || is_stopping_) return;
      counters_.increment(&StoreStats::log_space_reclaim_count);
      group.reclaim_log_space();
    });
  }

  // The housekeeping thread
  void run_housekeeping() {
    if (!has_failed() && needs_wal_sync_)
      write_synced_sequence_file(sync_wal_and_report_durable({}));
    if (!has_failed()) fsync_synced_sequence_file();
    if (!has_failed()) housekeeping_tasks_.record_emptied_databases();
    if (!has_failed()) housekeeping_tasks_.reclaim_space_if_idle(counters_.current_stats());
    if (snapshot_directory_->has_checkpoint() && database_.disk_space().is_below_twice_reserve())
      post_background_work([this] { snapshot_directory_->remove_checkpoint(); });
    usage_meter_->measure();
    cache_resizer_.adapt_to_memory_use();
    if (!has_failed()) memtable_resizer_.adapt();
  }
  // Queues background work that is skipped if the store fails or stops first.
  void post_background_work(std::function<void()> work) {
    background_pool_.post([this, work = std::move(work)] {
      if (!has_failed() && !is_stopping_) work();
    });
  }
  // Syncs the file that records up to which sequence number RocksDB's data is durable.
  void fsync_synced_sequence_file() {
    const std::lock_guard lock(wal_sync_mutex_);
    if (Result<void> synced = database_.synced_sequence_file().sync(); !synced)
      report_fatal_error(synced.error().text);
  }

  [[nodiscard]] Group& group_by_id(GroupId id) const {
    Group* group = groups_.find(id);
    raft::require(group != nullptr, "the store has not opened this group");
    return *group;
  }
  // Reports a fatal storage error, and cancels all waits for the writer thread.
  void report_fatal_error(const std::string& error_message) {
    if (event_dispatcher_.report_first_failure(error_message + " (" + database_.path() + ")"))
      write_behind_flusher_.cancel_waits();
  }
  // Counts and reports damage in `damaged_group`, or else an error of a read that may pass.
  void report_read_error(std::optional<GroupId> damaged_group, const rocksdb::Status& status) {
    counters_.increment(damaged_group ? &StoreStats::damaged_read_count
                                      : &StoreStats::read_error_count);
    event_dispatcher_.report_read_error(damaged_group,
                                        status.ToString() + " (" + database_.path() + ")");
  }
  [[nodiscard]] bool has_failed() const { return event_dispatcher_.has_failed(); }
  // Writes all applied changes to RocksDB's tables at shutdown. Errors are ignored, because the
  // next start can recover from the log.
  void flush_at_shutdown() {
    rocksdb::Status status;
    for (Group& group : groups_) {
      if (status.ok()) status = write_behind_flusher_.flush_on_this_thread(database_, group);
    }
    // Keeps the column families alive.
    std::vector<std::shared_ptr<const DataGeneration>> pinned_generations;
    if (status.ok())
      status = db().Flush(rocksdb::FlushOptions(),
                          all_column_families(database_, groups_, pinned_generations));
    const std::uint64_t latest_sequence = db().GetLatestSequenceNumber();
    if (status.ok()) status = db().SyncWAL();
    if (status.ok() && database_.synced_sequence_file().advance_to(latest_sequence))
      (void)bool(database_.synced_sequence_file().sync());
  }
  [[nodiscard]] rocksdb::DB& db() const { return database_.db(); }

  // open() sets up the next three members before the threads start. Later, open_groups() may add
  // groups.
  StoreDatabase database_;
  StoreGroups groups_;  // destroyed before the database
  std::unique_ptr<SnapshotDirectory> snapshot_directory_;

  NodeIdentity identity_;  // only the event loop uses it
  std::atomic<bool> is_new_node_{true};

  std::mutex open_groups_mutex_;  // held while groups are added
  StorageWorkQueue work_queue_;

  // Only the storage thread uses the members of this block.
  PendingLogCompactions pending_log_compactions_;
  SteadyClock::time_point next_wakeup_at_ =
      SteadyClock::now() + WriteBehindFlusher::kIdleWakeInterval;
  // The RocksDB sequence number that waits to be written to the SyncedSequenceFile; 0: none.
  std::uint64_t synced_sequence_to_write_ = 0;
  SteadyClock::time_point next_sequence_file_write_at_;

  // Used by the housekeeping thread
  StoreHousekeeping housekeeping_tasks_{database_, groups_, [this](std::function<void()> work) {
                                          post_background_work(std::move(work));
                                        }};

  std::atomic<bool> needs_wal_sync_{false};  // asks the housekeeping thread to sync the WAL

  // Held from the start of a WAL sync until the synced writes are reported as durable. Also guards
  // the synced sequence file.
  std::mutex wal_sync_mutex_;

  StoreEventDispatcher event_dispatcher_;  // delivers events to the owner's StoreEvents
  std::atomic<bool> is_stopping_{false};   // long-running work should end early

  SharedStoreStats counters_;
  // The start time (BootClock) of the oldest unsynced log write, or 0 if all are synced.
  std::atomic<std::uint64_t> oldest_unsynced_write_at_ms_{0};
  std::optional<StoreUsageMeter> usage_meter_;  // measures disk and memory use; set by open()
  CacheResizer cache_resizer_{database_, groups_};
  MemtableResizer memtable_resizer_{database_, groups_};

  std::thread storage_thread_;
  PeriodicThread housekeeping_thread_;
  WriteBehindFlusher write_behind_flusher_;
  StoreCompactor compactor_{database_, groups_,
                            [this] { return snapshot_directory_->has_checkpoint(); }};
  ThreadPool io_pool_;  // threads for log fetches, long reads and snapshot transfers
  // Threads for short key lookups that need the disk.
  ThreadPool key_lookup_pool_;
  // Limits how many shards apply log entries at the same time.
  ConcurrencyLimit concurrent_apply_limit_{kMaxConcurrentShardApplies};
  // Applies the quick batches of busy shards, while their appliers wait. Each thread that runs
  // scripts has its own cache of them, so a few threads are better than one for each shard.
  ThreadPool quick_apply_pool_;
  ThreadPool background_pool_;  // one thread for long work without a deadline
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Opening ------------------------------------------------------------------------------------

inline Result<std::unique_ptr<Store>> Store::open(StoreOptions options) {
  std::unique_ptr<Store> new_store(new Store(std::move(options)));
  Store& store = *new_store;
  StoreDatabase& database = store.database_;
  Result<void> opened = database.open(
      [&store](const std::string& error_message) { store.report_fatal_error(error_message); },
      [&store](GroupId group, const rocksdb::Status& status) {
        store.report_read_error(group, status);
      });
  if (!opened) return opened.error();
  store.identity_ = database.identity();
  store.is_new_node_ = database.has_no_group_data();
  for (const GroupId id : database.options().groups_to_open) {
    const GroupKind kind = id == kSystemGroup ? GroupKind::kSystem : GroupKind::kData;
    opened = store.open_groups({{.id = id, .kind = kind}});
    if (!opened) return opened.error();
  }
  store.snapshot_directory_ = std::make_unique<SnapshotDirectory>(
      *database.options().env, database.data_dir().snapshots_path());
  if (Result<void> listed = store.snapshot_directory_->open(); !listed) return listed.error();
  store.usage_meter_.emplace(database, store.groups_, store.counters_);
  store.usage_meter_->measure();
  return new_store;
}

inline Result<void> Store::open_groups(const std::vector<GroupInfo>& groups) {
  const std::lock_guard lock(open_groups_mutex_);
  if (is_stopping_) return Error{"the storage is stopping"};
  std::vector<GroupId> group_ids_to_create;
  std::size_t shard_count = 0;
  for (const GroupInfo& group : groups) {
    if (!database_.has_column_families(group.id)) group_ids_to_create.push_back(group.id);
    if (group.owns_keys()) ++shard_count;
  }
  const StoreOptions& options = database_.options();
  if (shard_count != 0) database_.set_shard_count(shard_count);
  write_behind_flusher_.set_flush_threshold_bytes(
      std::min(options.memtable_size_bytes / 4,
               WriteBehindFlusher::flush_threshold_for_budget(options.write_behind_size_bytes /
                                                              database_.shard_count())));
  if (!group_ids_to_create.empty()) {
    const std::lock_guard sync_lock(wal_sync_mutex_);
    Result<void> format_upgraded = database_.synced_sequence_file().upgrade_to_sharded_format();
    if (!format_upgraded) return format_upgraded;
    if (Result<void> created = database_.create_column_families(group_ids_to_create); !created)
      return created;
  }
  for (const GroupInfo& info : groups) {
    if (Group* open_group = groups_.find(info.id)) {
      open_group->resize_row_cache(info);
      continue;
    }
    auto group = std::make_unique<Group>(
        info, database_, [this, id = info.id](const rocksdb::Status& status) {
          report_read_error(is_damage(status) ? std::optional(id) : std::nullopt, status);
        });
    if (Result<void> loaded = group->load_log_bounds(); !loaded) return loaded;
    if (event_dispatcher_.has_started()) group->apply_thread.start(1, "seshat-apply");
    groups_.add(std::move(group));
  }
  return {};
}

inline Result<std::unique_ptr<Storage>> open_storage(const Config& config) {
  Result<std::unique_ptr<Store>> store =
      Store::open(store_detail::store_options_from_config(config));
  if (!store) return store.error();
  return std::unique_ptr<Storage>(*std::move(store));
}

// ---- Starting and stopping ----------------------------------------------------------------------

inline void Store::start(StoreEvents& events) {
  event_dispatcher_.start(events);
  write_behind_flusher_.start(
      {database_.options().write_behind_interval_ms},
      {[this] { work_queue_.wake_storage_thread(); },
       // Called when applied rows are in RocksDB. The rows become durable with the next WAL sync. A
       // log write or the housekeeping thread starts that sync.
       [this](std::size_t row_count) {
         counters_.update([row_count](StoreStats& stats) { stats.flushed_row_count += row_count; });
         needs_wal_sync_ = true;
         work_queue_.wake_storage_thread();
       },
       [this](const rocksdb::Status& status) {
         fail_after_write_error("applied changes could not be written: " + status.ToString());
       }});
  key_lookup_pool_.start(database_.options().key_lookup_thread_count, "seshat-reader");
  quick_apply_pool_.start(database_.options().quick_apply_thread_count, "seshat-quick");
  storage_thread_ = std::thread([this] { run_storage_thread(); });
  for (Group& group : groups_) group.apply_thread.start(1, "seshat-apply");
  housekeeping_thread_.start("seshat-periodic", kHousekeepingInterval,
                             [this] { run_housekeeping(); });
  io_pool_.start(kIoPoolThreadCount, "seshat-pool");
  background_pool_.start(1, "seshat-slow");
  compactor_.start();
}

inline Store::~Store() {
  stop();
  if (database_.is_open() && !has_failed() && event_dispatcher_.has_started()) flush_at_shutdown();
  compactor_.cancel_and_join();
  // The next start deletes snapshots that were not installed.
  work_queue_.drop_queued_snapshot_installs();
  groups_.close();
  database_.close();  // RocksDB's threads may report failures until this returns
}

// Stops the threads in the order of the data flow, so that each can finish its queue.
inline void Store::stop() {
  {
    const std::lock_guard open_groups_lock(open_groups_mutex_);
    is_stopping_ = true;
  }
  for (Group& group : groups_) group.apply_thread.stop();
  quick_apply_pool_.stop();
  work_queue_.stop();
  if (storage_thread_.joinable()) storage_thread_.join();
  write_behind_flusher_.cancel_waits();
  write_behind_flusher_.stop();
  housekeeping_thread_.stop();
  compactor_.stop();
  // Cancel manual compactions, which could keep background_pool_ from stopping for minutes.
  if (database_.is_open()) db().DisableManualCompaction();
  background_pool_.stop();
  key_lookup_pool_.stop();
  io_pool_.stop();
}

// ---- Calls of the event loop --------------------------------------------------------------------

// Applies entries on the calling thread, or returns nullopt if the applier thread must apply them.
inline std::optional<std::vector<Outcome>> Store::try_apply_now(
    GroupId id, const std::vector<raft::Entry>& entries, const AwaitedEntries& awaited) {
  Group& group = group_by_id(id);
  raft::require(group.machine != nullptr, "apply() was called before restore()");
  if (id == kSystemGroup || has_failed() || write_behind_flusher_.is_buffer_full(group) ||
      StoreCompactor::has_compaction_backlog(group))
    return std::nullopt;
  // A change of threads pays only while several shards are busy.
  if (quick_apply_pool_.thread_count() != 0 && groups_.leave_to_applier(group, entries.size()))
    return std::nullopt;
  const Stopwatch stopwatch;
  std::optional<std::vector<Outcome>> outcomes = group.try_apply_in_memory(entries, awaited);
  if (outcomes) on_batch_applied(group, stopwatch, entries.size());
  return outcomes;
}

inline void Store::read_from_disk(GroupId id, DiskReadKind read_kind,
                                  std::function<void(const OrderedMap&)> work) {
  (read_kind == DiskReadKind::kFewLookups ? key_lookup_pool_ : io_pool_)
      .post([this, &group = group_by_id(id), read_kind, work = std::move(work)] {
        if (read_kind == DiskReadKind::kScan && !write_behind_flusher_.flush_and_wait(group))
          return work(AlwaysFailingMap());
        const std::shared_ptr<const DataGeneration> generation =
            group.applied_data.current_generation();
        const CachedColumnFamilyMap& rows = generation->blocking_disk_view();
        if (read_kind != DiskReadKind::kSnapshotScan) return work(rows);
        if (has_failed()) return work(AlwaysFailingMap());
        work(SnapshotMap(generation->write_behind_buffer(), rows.rocksdb_map()));
      });
}

inline void Store::open_point_in_time_view(GroupId id, const ViewCallback& done) {
  io_pool_.post([this, &group = group_by_id(id), done] {
    auto view = write_behind_flusher_.flush_and_take_view(database_, group);
    done(has_failed() ? nullptr : std::move(view));
  });
}

inline void Store::reclaim_disk_space(const ReclaimCallback& done) {
  background_pool_.post([this, done] {
    snapshot_directory_->remove_checkpoint();
    for (Group& group : groups_) {
      if (write_behind_flusher_.flush_and_wait(group))
        write_behind_flusher_.wait_for_page_sweep(group);
    }
    if (is_stopping_ || sync_wal_and_report_durable({}) == 0)
      return done(Error{"the node is stopping"});
    housekeeping_tasks_.record_emptied_databases();
    housekeeping_tasks_.flush_and_reclaim_space();
    compactor_.compact_all(done);
  });
}

// ---- The storage thread -------------------------------------------------------------------------

inline void Store::process_queued_work(WorkBatch& work) {
  work.log_compactions = pending_log_compactions_.take_ready(std::move(work.log_compactions));
  if (!work.log_writes.empty() || !work.log_compactions.empty() || work.identity_to_write) {
    synced_sequence_to_write_ = write_log_batch(work) ? sync_wal_and_report_durable(work) : 0;
    if (!work.log_writes.empty())
      event_dispatcher_.end_event_batch(!work.snapshot_install && work_queue_.is_idle());
  }
  if (work.snapshot_install && !has_failed()) switch_to_snapshot(*work.snapshot_install);
  if (!has_failed()) next_wakeup_at_ = write_behind_flusher_.start_due_flushes(database_, groups_);
  if (synced_sequence_to_write_ == 0) return;
  if (const auto now = SteadyClock::now(); now >= next_sequence_file_write_at_) {
    write_synced_sequence_file(std::exchange(synced_sequence_to_write_, 0));
    next_sequence_file_write_at_ = now + kSyncedSequenceWriteInterval;
  } else {
    next_wakeup_at_ = std::min(next_wakeup_at_, next_sequence_file_write_at_);
  }
}

// Writes `work` as one RocksDB batch, without a sync. Returns false on failure.
inline bool Store::write_log_batch(WorkBatch& work) {
  for (const LogWrite& log_write : work.log_writes) {
    for (const raft::Entry& entry : log_write.write.entries)
      cache_resizer_.make_room_for_write(entry.size_bytes(), kRequestMemoryFactor);
  }
  rocksdb::WriteBatch batch(work.size_bytes());
  rocksdb::Status status;
  if (Result<void> staged = stage_log_compactions(work, batch); !staged) {
    report_fatal_error(staged.error().text);
    return false;
  }
  // Record the start time of this write, unless an older write is still unsynced.
  std::uint64_t expected_zero = 0;
  oldest_unsynced_write_at_ms_.compare_exchange_strong(expected_zero, BootClock().now_ms());
  for (const LogWrite& log_write : work.log_writes) {
    if (status.ok()) status = log_write.group->log.append(log_write.write, batch);
  }
  if (status.ok() && work.identity_to_write) {
    status = batch.Put(&database_.shared_column_family(store_detail::kDefaultColumnFamily),
                       StoreDatabase::kNodeIdentityKey, codec::encode(*work.identity_to_write));
  }
  rocksdb::WriteOptions options;
  options.memtable_insert_hint_per_batch = true;  // entries are in key order
  if (status.ok()) status = database_.write(options, batch);
  if (!status.ok()) fail_after_write_error("the log could not be written: " + status.ToString());
  counters_.increment(&StoreStats::log_write_batch_count);
  return status.ok();
}

// Switches a group to a received snapshot with a single synced write. After a crash, either the old
// state and its log exist, or the new state and an empty log.
inline void Store::switch_to_snapshot(SnapshotInstall& install) {
  Group& group = *install.group;
  write_behind_flusher_.wait_for_running_flush(group);
  if (has_failed()) return;
  Result<AppliedState> applied_state =
      group.machine->load_state(install.generation->blocking_disk_view());
  if (!applied_state)
    return report_fatal_error("group " + std::to_string(group.id.value) + ": " +
                              applied_state.error().text);
  raft::require(applied_state->applied_index.value >= group.applied_index,
                "an older snapshot was to be installed");
  rocksdb::WriteBatch batch;
  rocksdb::Status status = group.stage_snapshot_install(*install.generation, *applied_state, batch);
  if (status.ok()) status = database_.write(rocksdb::WriteOptions(), batch);
  if (!status.ok())
    return fail_after_write_error("a snapshot could not be installed: " + status.ToString());
  if (!sync_wal()) return;
  group.log.on_snapshot_reset_durable(applied_state->applied_index + 1);
  group.applied_index = group.durable_applied_index = applied_state->applied_index.value;
  write_behind_flusher_.set_flushed_applied_index(group, applied_state->applied_index);
  is_new_node_ = false;
  std::unique_lock lock(group.visibility_mutex);
  // Drop the old data. Its disk space is freed when its last reader ends, or at the next start.
  post_background_work([this, old_generation = group.applied_data.switch_to_generation(
                                  std::move(install.generation))] {
    database_.drop_column_family(old_generation->column_family());
  });
  group.machine->on_batch_visible();
  lock.unlock();
  queue_log_space_reclaim(group);
  counters_.increment(&StoreStats::installed_snapshot_count);
  needs_wal_sync_ = true;  // the housekeeping thread will sync and record the WAL position
  event_dispatcher_.dispatch(
      [&](StoreEvents& events) { events.on_snapshot_installed(group.id, *applied_state); });
}

// ---- Syncing ------------------------------------------------------------------------------------

inline std::uint64_t Store::sync_wal_and_report_durable(const WorkBatch& work) {
  const std::lock_guard lock(wal_sync_mutex_);
  // Everything written before this point is included in the sync.
  needs_wal_sync_ = false;
  const std::uint64_t sequence_before_sync = db().GetLatestSequenceNumber();
  std::array<std::uint64_t, kMaxGroups> flushed_index_by_group{};
  for (const Group& group : groups_)
    flushed_index_by_group[group.id.value] = group.flushed_applied_index;
  if (!sync_wal_locked()) return 0;
  if (!work.log_writes.empty() || !work.log_compactions.empty() || work.identity_to_write)
    oldest_unsynced_write_at_ms_ = 0;
  counters_.increment(&StoreStats::wal_sync_count);
  for (Group& group : groups_) {
    if (flushed_index_by_group[group.id.value] > group.durable_applied_index)
      group.durable_applied_index = flushed_index_by_group[group.id.value];
  }
  if (!work.log_writes.empty()) is_new_node_ = false;
  for (const auto& group_and_write_id : work.last_write_ids()) {
    event_dispatcher_.dispatch([&](StoreEvents& events) {
      events.on_synced(group_and_write_id.first, group_and_write_id.second);
    });
  }
  for (const LogCompaction& compaction : work.log_compactions) finish_log_compaction(compaction);
  return sequence_before_sync;
}

// ---- The I/O pool -------------------------------------------------------------------------------

// Reads log entries on a pool thread. This is safe because the entries are already applied, so they
// are on disk and can't change.
inline void Store::fetch(GroupId id, raft::Fetch fetch) {
  io_pool_.post_to_front([this, &group = group_by_id(id), fetch] {
    Result<StoreLog::FetchedEntries> fetched = group.log.read_entries(fetch);
    if (!fetched) {  // a node that can't read its log must not lead
      return report_fatal_error("group " + std::to_string(group.id.value) + ": " +
                                fetched.error().text);
    }
    event_dispatcher_.dispatch([&](StoreEvents& events) {
      events.on_entries_fetched(group.id, fetch.peer, fetched->prev_log_term,
                                std::move(fetched->entries));
    });
  });
}

// ---- Snapshots ----------------------------------------------------------------------------------

inline void Store::build_snapshot(GroupId id, ClusterMembership membership, BuildCallback done) {
  background_pool_.post([this, &group = group_by_id(id), membership = std::move(membership),
                         done = std::move(done)] {
    const Stopwatch stopwatch;
    auto view = write_behind_flusher_.flush_and_take_view(database_, group);
    if (!view || has_failed())
      return done(Error{"no snapshot was built, because the storage has ended"});
    auto built =
        store_detail::FrozenSnapshot::build(group.id, std::move(view), membership, is_stopping_);
    if (built) counters_.count_built_snapshot(stopwatch.elapsed_us());
    done(std::move(built));
  });
}

inline void Store::write_checkpoint(std::function<void(Result<std::string>)> done) {
  background_pool_.post([this, done = std::move(done)] {
    const Stopwatch stopwatch;
    for (Group& group : groups_) {
      if (!write_behind_flusher_.flush_and_wait(group) || has_failed())
        return done(Error{"no snapshot was built, because the storage has ended"});
    }
    Result<std::string> path =
        snapshot_directory_->write_checkpoint(db(), [this] { return sync_wal(); });
    if (path) counters_.count_built_snapshot(stopwatch.elapsed_us());
    done(std::move(path));
  });
}

inline void Store::install_snapshot(GroupId id, std::shared_ptr<SnapshotWriter> snapshot) {
  auto incoming_snapshot = std::dynamic_pointer_cast<IncomingSnapshot>(std::move(snapshot));
  raft::require(incoming_snapshot != nullptr && incoming_snapshot->is_finished() &&
                    incoming_snapshot->metadata().group == id && group_by_id(id).machine != nullptr,
                "a snapshot was to be installed that is not finished, or not the group's");
  // Load the snapshot into a new column family, which replaces the group's data later. Sync the WAL
  // before loading. Otherwise, after a crash, the new table files could be newer than the end of
  // the WAL, and RocksDB would refuse to open.
  io_pool_.post([this, &group = group_by_id(id), incoming_snapshot = std::move(incoming_snapshot)] {
    if (has_failed()) return;
    counters_.increment(&StoreStats::received_snapshot_count);
    auto new_generation = group.create_data_generation();
    if (!new_generation)
      return report_fatal_error("a snapshot could not be installed: " +
                                new_generation.error().text);
    if (!sync_wal()) return;
    const rocksdb::Status status =
        incoming_snapshot->ingest(db(), (*new_generation)->column_family());
    if (!status.ok())
      return report_fatal_error("a snapshot could not be installed: " + status.ToString());
    // Queue the installation from the apply thread, so that entries in progress are applied first.
    group.apply_thread.post([this, install = SnapshotInstall{&group, std::move(*new_generation)}] {
      work_queue_.add(install);
    });
  });
}

}  // namespace seshat

#endif  // SESHAT_STORE_HPP
