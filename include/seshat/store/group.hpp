// SPDX-License-Identifier: Apache-2.0
// seshat/store/group.hpp - the log, the state and the progress of one group.
//
// Threads: any thread may read the following members, but only these threads change them:
//            log, applied_data       the storage thread (see also store/log.hpp)
//            applied_index           the thread that applies entries or installs a snapshot
//            flushed_applied_index   the writer thread and the storage thread
//            durable_applied_index   the thread that syncs
//          Any thread may use is_log_space_reclaim_queued and apply_thread.post(). Unless a comment
//          says otherwise, only the store's owner uses the rest, and only before the threads start.
#ifndef SESHAT_STORE_GROUP_HPP
#define SESHAT_STORE_GROUP_HPP

#include <rocksdb/write_batch.h>

#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <future>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "seshat/base/histogram.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread_pool.hpp"
#include "seshat/cluster/snapshot_io.hpp"
#include "seshat/cluster/state_machine.hpp"
#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"
#include "seshat/store/database.hpp"
#include "seshat/store/generation.hpp"
#include "seshat/store/log.hpp"
#include "seshat/store/map.hpp"
#include "seshat/store/page_sweeper.hpp"
#include "seshat/store/row_table.hpp"

namespace seshat {

// The stored log, data and apply progress of one Raft group.
class StoreGroup {
 public:
  // Creates the group, which takes ownership of its data column family from `database`.
  // `on_read_error` is called when a read of its data fails.
  StoreGroup(const GroupInfo& info, StoreDatabase& database, ReadErrorCallback on_read_error);

  // Loads the state of the group's Raft log from disk.
  [[nodiscard]] Result<void> load_log_bounds() {
    if (Result<void> loaded = log.load(); !loaded) return inconsistency_error(loaded.error().text);
    return {};
  }
  // Restores `state_machine` from disk, and returns the state and log with which Raft starts.
  [[nodiscard]] Result<raft::Restored> restore(StateMachine& state_machine,
                                               std::size_t max_preload_bytes) {
    const Result<AppliedState> applied_state =
        state_machine.load_state(applied_data.current_generation()->blocking_disk_view());
    if (!applied_state) return unusable_data_dir_error(applied_state.error().text);
    machine = &state_machine;
    machine->on_batch_visible();
    // `applied_state` was read from disk, so its applied index is also flushed and durable.
    applied_index = flushed_applied_index = durable_applied_index =
        applied_state->applied_index.value;
    return load_raft_state(*applied_state, max_preload_bytes);
  }
  // Reads the Raft log, term and vote from disk, and checks that they are consistent with
  // `applied_state`.
  [[nodiscard]] Result<raft::Restored> load_raft_state(const AppliedState& applied_state,
                                                       std::size_t max_preload_bytes);
  [[nodiscard]] LogStats log_stats() const {
    return {log.first_index(), log.last_index(), Index{durable_applied_index}, log.size_bytes()};
  }

  // Applies committed entries on the event loop, so that clients get their replies without waking
  // another thread. This is the usual case: few entries, whose keys are in memory. Only one thread
  // may apply at a time.
  //
  // Returns nullopt and changes nothing if the work would take too long, a key is not in memory, or
  // the state machine fails. The caller then uses apply_with_disk_reads(), which reports errors.
  [[nodiscard]] std::optional<std::vector<Outcome>> try_apply_in_memory(
      const std::vector<raft::Entry>& entries, const AwaitedEntries& awaited_entries);
  // Does the same on a thread of `pool`, and waits for it. Restarts `stopwatch` when the work begins.
  [[nodiscard]] auto try_apply_on(ThreadPool& pool, const std::vector<raft::Entry>& entries,
                                  const AwaitedEntries& awaited_entries, Stopwatch& stopwatch) {
    const auto result = std::make_shared<std::promise<std::optional<std::vector<Outcome>>>>();
    auto future = result->get_future();
    pool.post([&, result] {
      stopwatch = {};
      result->set_value(try_apply_in_memory(entries, awaited_entries));
    });
    return future.get();
  }
  // Returns true if a batch will take so long that passing it to the applier costs little beside it.
  // A single entry stays on the event loop, so a lone client never waits for another thread.
  [[nodiscard]] bool is_long_batch(std::size_t entry_count) const {
    constexpr std::uint64_t kMinBatchNs = 50'000;
    return entry_count > 1 && entry_count * apply_ns_per_entry >= kMinBatchNs;
  }
  // Applies committed entries on `apply_thread`, reading from disk as needed. Applies only a prefix
  // of `entries` if their output would be too large. After an error, the store can't continue.
  [[nodiscard]] Result<std::vector<Outcome>> apply_with_disk_reads(
      const std::vector<raft::Entry>& entries, const AwaitedEntries& awaited_entries,
      ThreadPool& reader_pool);

  // See Storage::open_view().
  [[nodiscard]] std::shared_ptr<const OrderedMap> open_view(
      const std::function<void()>& while_unchanged);

  // Frees the disk space of deleted log entries. Blocks on the disk. Any thread may call it.
  void reclaim_log_space() {
    log.reclaim_disk_space(database_.options().memtable_size_bytes / 4 / database_.shard_count());
  }

  // Resizes the group's row cache to its share of the memory. Call this function when the set of
  // shards changes.
  void resize_row_cache(const GroupInfo& info) {
    owns_redis_keys_ = info.owns_keys();
    const std::shared_ptr<const DataGeneration> generation = applied_data.current_generation();
    generation->row_cache().set_limit_bytes(row_cache_limit_bytes());
  }

  // Creates an empty column family (a generation) that can later replace the group's current data.
  [[nodiscard]] Result<std::shared_ptr<const DataGeneration>> create_data_generation() {
    const auto column_family = database_.create_data_column_family(id);
    if (!column_family) return column_family.error();
    return make_generation(**column_family);
  }
  // Prepares a snapshot installation by adding writes to `batch`. These writes make `generation`
  // the group's current data, and empty the log so that it continues after
  // `applied_state.applied_index`.
  [[nodiscard]] rocksdb::Status stage_snapshot_install(const DataGeneration& generation,
                                                       const AppliedState& applied_state,
                                                       rocksdb::WriteBatch& batch) {
    rocksdb::Status status = batch.Put(
        &database_.shared_column_family(store_detail::kDefaultColumnFamily),
        store_detail::current_generation_row_key(id), generation.column_family().GetName());
    if (!status.ok()) return status;
    return log.reset_to_snapshot({applied_state.applied_index, applied_state.applied_term}, batch);
  }

  const GroupId id;
  const GroupKind kind;
  StoreLog log;
  // The state machine's rows: the data that the group's applied entries have written.
  CurrentGenerationView applied_data;
  std::mutex visibility_mutex;  // see Storage::visibility_mutex()
  // Only the thread that applies entries uses these members.
  StateMachine* machine = nullptr;
  RowTable batch_changes;  // changes of the batch being applied; empty between batches
  // The size of the changes that the last apply_with_disk_reads() made.
  std::uint64_t last_batch_changed_bytes = 0;

  std::atomic<std::uint64_t> applied_index{0};          // index of the last applied entry
  std::atomic<std::uint64_t> flushed_applied_index{0};  // last entry whose changes are in RocksDB
  // The index of the last entry whose changes are in RocksDB and synced to disk.
  std::atomic<std::uint64_t> durable_applied_index{0};
  std::atomic<bool> is_log_space_reclaim_queued{false};
  // The latest measurements of the group's state machine data.
  std::atomic<std::uint64_t> data_size_bytes{0};
  // The estimated size of the deleted or overwritten data that is still on disk.
  std::atomic<std::uint64_t> dead_bytes{0};
  std::atomic<std::uint64_t> level_0_table_count{0};

  // The steady-clock time of the oldest applied change that is not written to RocksDB yet, or 0 if
  // there is none. WriteBehindFlusher uses this member and the next four.
  std::atomic<std::int64_t> oldest_unflushed_change_at_ns{0};
  std::atomic<bool> is_flush_requested{false};
  // Whether WriteBehindFlusher is writing a batch of this group's changes to RocksDB.
  bool is_flushing = false;
  bool is_sweeping_pages = false;  // whether `page_sweeper` is running
  // Removes the pages of deleted collections. Only WriteBehindFlusher's thread uses it.
  PageSweeper page_sweeper;
  // The column family's id and the file size with which that thread has last enabled blob files.
  std::pair<std::uint32_t, std::uint64_t> enabled_blob_files;

  // A single thread that applies the entries that would block the event loop.
  ThreadPool apply_thread;
  std::atomic<std::uint64_t> apply_ns_per_entry = 0;  // in the last batch; any thread may use it
  std::atomic<bool> may_be_quick = false;  // the event loop has not tried the applier's next batch

 private:
  // Returns the shared column family that holds the group's Raft state.
  [[nodiscard]] static store_detail::ColumnFamilyIndex raft_state_column_family(GroupId group) {
    return group == kSystemGroup ? store_detail::kSystemRaftState : store_detail::kShardRaftState;
  }
  // Wraps `column_family` in a DataGeneration: the group's data with its caches.
  [[nodiscard]] std::shared_ptr<const DataGeneration> make_generation(
      rocksdb::ColumnFamilyHandle& column_family) const {
    return std::make_shared<const DataGeneration>(
        database_.db(), column_family, row_cache_limit_bytes(), database_.nonblocking_read_tier(),
        on_read_error_);
  }
  // Returns the size limit of the group's row cache. A group without Redis keys gets a small cache.
  // The SQL group also gets a small cache, because its rows are read only once.
  [[nodiscard]] std::size_t row_cache_limit_bytes() const {
    constexpr std::size_t kSmallRowCacheBytes = 1 << 20;
    const std::size_t per_shard_cache_bytes =
        database_.options().row_cache_size_bytes / database_.shard_count();
    return kind == GroupKind::kSql || !owns_redis_keys_
               ? std::min(kSmallRowCacheBytes, per_shard_cache_bytes)
               : per_shard_cache_bytes;
  }
  // The state shared by the threads that prefetch rows for a batch of log entries.
  struct RowPrefetchState {
    std::vector<StateMachine::RowToPrefetch> keys;
    std::atomic<std::size_t> next_key_index{0};
    std::atomic<std::size_t> prefetched_bytes{0};  // total size of the values read so far
  };
  [[nodiscard]] std::shared_ptr<RowPrefetchState> prefetch_rows(
      const std::vector<raft::Entry>& entries, ThreadPool& reader_pool) const;
  // Makes the changes in `batch` visible to readers, and records `last_index` as the applied index.
  void publish_applied_batch(StoreBatch& batch, Index last_index) {
    const std::lock_guard lock(visibility_mutex);
    batch.commit(last_index);
    // Set `applied_index` before on_batch_visible(). A scan first waits until RocksDB has all
    // changes up to `applied_index`. If the scan saw the old index, it could miss this batch's
    // rows.
    applied_index = last_index.value;
    machine->on_batch_visible();
  }
  [[nodiscard]] Error unusable_data_dir_error(const std::string& why) const {
    return database_.unusable_data_dir_error("group " + std::to_string(id.value) + ": " + why);
  }
  [[nodiscard]] Error inconsistency_error(const std::string& why) const {
    return unusable_data_dir_error(why + ". " +
                                   StoreDatabase::node_rebuild_instructions(database_.path()));
  }

  StoreDatabase& database_;
  ReadErrorCallback on_read_error_;
  // Whether the group owns Redis keys. If not, it gets only a small row cache.
  std::atomic<bool> owns_redis_keys_{true};
};

// =================================================================================================
// Bodies
// =================================================================================================

inline StoreGroup::StoreGroup(const GroupInfo& info, StoreDatabase& database,
                              ReadErrorCallback on_read_error)
    : id(info.id),
      kind(info.kind),
      log(database.db(), *database.column_families_of(id).log_column_family,
          database.shared_column_family(raft_state_column_family(id)),
          database.column_families_of(id).log_low_watermark,
          store_detail::uses_builtin_column_families(id) ? "" : ":" + std::to_string(id.value)),
      database_(database),
      on_read_error_(std::move(on_read_error)) {
  applied_data.switch_to_generation(make_generation(*database.take_data_column_family(id)));
}

inline Result<raft::Restored> StoreGroup::load_raft_state(const AppliedState& applied_state,
                                                          std::size_t max_preload_bytes) {
  Result<std::optional<raft::HardState>> hard_state = log.hard_state();
  if (!hard_state) return unusable_data_dir_error(hard_state.error().text);
  Result<raft::Restored> restored =
      log.load_entries(applied_state.applied_index, max_preload_bytes);
  if (!restored) return inconsistency_error(restored.error().text);
  if (*hard_state) restored->hard_state = **hard_state;
  restored->configuration = applied_state.configuration;
  restored->configuration_index = applied_state.configuration_index;
  if (const auto why = raft::check_restored(*restored)) return inconsistency_error(*why);
  const std::uint64_t preloaded_entry_count = applied_state.applied_index - restored->base_index;
  const Term applied_term = preloaded_entry_count == 0
                                ? restored->base_term
                                : restored->entries[preloaded_entry_count - 1].term;
  if (applied_term != applied_state.applied_term) {
    return inconsistency_error("the state machine has applied another entry " +
                               std::to_string(applied_state.applied_index.value) +
                               " than the log holds");
  }
  return restored;
}

// ---- Applying -----------------------------------------------------------------------------------

inline std::optional<std::vector<Outcome>> StoreGroup::try_apply_in_memory(
    const std::vector<raft::Entry>& entries, const AwaitedEntries& awaited_entries) {
  constexpr std::size_t kMaxInlineApplyEntries = 512;
  // The limit on the total size of `entries`.
  constexpr std::size_t kMaxInlineApplyInputBytes = 256 << 10;
  constexpr std::size_t kMaxInlineApplyOutputBytes = 1 << 20;  // total size of replies and rows
  constexpr std::size_t kMaxInlineApplyReadBytes = 4 << 20;    // reading this much takes a few ms
  if (entries.size() > kMaxInlineApplyEntries) return std::nullopt;
  std::size_t size_bytes = 0;
  for (const raft::Entry& entry : entries) size_bytes += entry.size_bytes();
  if (size_bytes > kMaxInlineApplyInputBytes) return std::nullopt;
  const std::shared_ptr<const DataGeneration> generation = applied_data.current_generation();
  StoreBatch batch(generation->write_behind_buffer(), generation->memory_only_view(), batch_changes,
                   kMaxInlineApplyReadBytes);
  // Pauses (cluster/replica/apply_pauses.hpp) make batches short. A few reads from Linux's file cache then
  // cost less than a switch of threads.
  constexpr int kMaxFileCacheReads = 16;
  batch.allow_file_cache_reads(generation->nonblocking_view(), kMaxFileCacheReads);
  Result<std::vector<Outcome>> outcomes =
      machine->apply(batch, entries, {awaited_entries, kMaxInlineApplyOutputBytes, true});
  if (batch.has_aborted_lookup() || !outcomes) return std::nullopt;
  publish_applied_batch(batch, entries.back().index);
  return std::move(*outcomes);
}

inline Result<std::vector<Outcome>> StoreGroup::apply_with_disk_reads(
    const std::vector<raft::Entry>& entries, const AwaitedEntries& awaited_entries,
    ThreadPool& reader_pool) {
  const std::shared_ptr<const DataGeneration> generation = applied_data.current_generation();
  StoreBatch batch(generation->write_behind_buffer(), generation->nonblocking_view(),
                   batch_changes);
  std::shared_ptr<RowPrefetchState> prefetch;
  batch.enable_disk_fallback(generation->blocking_disk_view(),
                             [&] { prefetch = prefetch_rows(entries, reader_pool); });
  Result<std::vector<Outcome>> outcomes = machine->apply(batch, entries, {awaited_entries});
  if (prefetch != nullptr)
    prefetch->next_key_index = prefetch->keys.size();  // stop the prefetching threads
  const std::string group_name = "group " + std::to_string(id.value);
  if (!batch.last_read_error().ok()) {
    return Error{group_name + " could not be read: " + batch.last_read_error().ToString()};
  }
  if (!outcomes) return Error{group_name + ": " + outcomes.error().text};
  last_batch_changed_bytes = 0;
  for (const RowTable::Row& row : batch_changes) last_batch_changed_bytes += row.size_bytes();
  publish_applied_batch(batch, entries[outcomes->size() - 1].index);
  return outcomes;
}

// Prefetches the rows that `entries` will read, in parallel on `reader_pool`. Without prefetching,
// each entry would wait for the disk in turn. Prefetching only fills the caches, so it can't change
// a result. Half of the pool's threads stay free for client reads.
inline std::shared_ptr<StoreGroup::RowPrefetchState> StoreGroup::prefetch_rows(
    const std::vector<raft::Entry>& entries, ThreadPool& reader_pool) const {
  constexpr std::size_t kMaxPrefetchBytes = 8 << 20;
  auto prefetch = std::make_shared<RowPrefetchState>();
  prefetch->keys = machine->rows_to_prefetch(entries);
  const std::size_t max_prefetch_threads =
      prefetch->keys.size() - std::min<std::size_t>(prefetch->keys.size(), 1);
  for (std::size_t i = 0; i < std::min(max_prefetch_threads, reader_pool.thread_count() / 2); ++i) {
    reader_pool.post([prefetch, generation = applied_data.current_generation()] {
      for (std::size_t key_index = prefetch->next_key_index++; key_index < prefetch->keys.size();
           key_index = prefetch->next_key_index++) {
        std::string value;
        const StateMachine::RowToPrefetch& row = prefetch->keys[key_index];
        const bool is_found =
            generation->blocking_disk_view().get(row.key, value) == Lookup::kFound;
        const std::string next_key = is_found && row.next_key != nullptr ? row.next_key(value) : "";
        if (!next_key.empty()) (void)generation->blocking_disk_view().get(next_key, value);
        prefetch->prefetched_bytes += value.size();
        if (prefetch->prefetched_bytes > kMaxPrefetchBytes) return;
      }
    });
  }
  return prefetch;
}

// ---- Reading ------------------------------------------------------------------------------------

// RocksDB's snapshot is taken without the lock, because RocksDB may make this thread wait.
inline std::shared_ptr<const OrderedMap> StoreGroup::open_view(
    const std::function<void()>& while_unchanged) {
  struct View {
    explicit View(std::shared_ptr<const DataGeneration> current) : generation(std::move(current)) {}
    std::shared_ptr<const DataGeneration> generation;
    SnapshotMap rows{generation->write_behind_buffer(), generation->stored_rows(),
                     &generation->row_cache()};
  };
  while (true) {
    const auto view = std::make_shared<const View>(applied_data.current_generation());
    const std::lock_guard lock(visibility_mutex);
    if (view->generation != applied_data.current_generation() ||
        view->rows.batch_count() != view->generation->write_behind_buffer().applied_batch_count())
      continue;
    while_unchanged();
    return {view, &view->rows};
  }
}

// The set of open Raft groups. One thread may add a group while other threads use the set.
class StoreGroups {
 public:
  struct Iterator {
    const std::atomic<StoreGroup*>* current_group;
    StoreGroup& operator*() const { return **current_group; }
    void operator++() { ++current_group; }
    bool operator!=(std::nullptr_t) const { return *current_group != nullptr; }
  };
  [[nodiscard]] Iterator begin() const { return {groups_in_insertion_order_.data()}; }
  [[nodiscard]] static std::nullptr_t end() { return nullptr; }
  // Returns the group `id`, or null if it is not open.
  [[nodiscard]] StoreGroup* find(GroupId id) const { return groups_by_id_.at(id.value); }
  // Returns true, and sets `may_be_quick`, if a batch is long and another shard has entries to apply.
  [[nodiscard]] bool leave_to_applier(StoreGroup& group, std::size_t entry_count) const {
    if (!group.is_long_batch(entry_count)) return false;
    for (const StoreGroup& other : *this) {
      if (other.id != group.id && other.kind == GroupKind::kData &&
          other.log.last_index().value > other.applied_index)
        return group.may_be_quick = true;
    }
    return false;
  }

  void add(std::unique_ptr<StoreGroup> group) {
    groups_in_insertion_order_[owned_groups_.size()] = groups_by_id_.at(group->id.value) =
        group.get();
    owned_groups_.push_back(std::move(group));
  }
  // Destroys all groups. No other function may be called afterwards.
  void close() { owned_groups_.clear(); }

 private:
  std::vector<std::unique_ptr<StoreGroup>> owned_groups_;
  std::array<std::atomic<StoreGroup*>, kMaxGroups + 1> groups_in_insertion_order_{};
  std::array<std::atomic<StoreGroup*>, kMaxGroups> groups_by_id_{};
};

// Returns all column families of the database. Also appends each group's current DataGeneration to
// `pinned_generations`. The returned handles stay valid while the caller keeps that vector.
[[nodiscard]] inline std::vector<rocksdb::ColumnFamilyHandle*> all_column_families(
    const StoreDatabase& database, const StoreGroups& groups,
    std::vector<std::shared_ptr<const DataGeneration>>& pinned_generations) {
  std::vector<rocksdb::ColumnFamilyHandle*> column_families = database.non_data_column_families();
  for (const StoreGroup& group : groups) {
    pinned_generations.push_back(group.applied_data.current_generation());
    column_families.push_back(&pinned_generations.back()->column_family());
  }
  return column_families;
}

}  // namespace seshat

#endif  // SESHAT_STORE_GROUP_HPP
