// SPDX-License-Identifier: Apache-2.0
// seshat/store/queue.hpp - the work queue of the storage thread.
//
//   add() ──> [ log writes, log compactions, snapshots ] ──> wait_and_take_batch()
//
// Work that is added while the storage thread writes and syncs forms the next WorkBatch, so many
// writes share one fsync (group commit).
//
// Order:   log writes are taken in the order in which they were added.
// Threads: the storage thread calls wait_and_take_batch() and is_idle(). Any thread may call add(),
//          wake_storage_thread() and stop().
#ifndef SESHAT_STORE_QUEUE_HPP
#define SESHAT_STORE_QUEUE_HPP

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <utility>
#include <vector>

#include "seshat/base/wakeup.hpp"
#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"
#include "seshat/store/generation.hpp"
#include "seshat/store/group.hpp"

namespace seshat {

// The work queue of the storage thread. It holds log writes, log compactions and snapshots.
class StorageWorkQueue {
 public:
  using Clock = std::chrono::steady_clock;

  struct LogWrite {
    StoreGroup* group;
    raft::Write write;
  };
  // A request to replace a group's data by a received snapshot.
  struct SnapshotInstall {
    StoreGroup* group;
    std::shared_ptr<const DataGeneration> generation;  // the data of the received snapshot
  };
  // A request to compact a group's Raft log.
  struct LogCompaction {
    StoreGroup* group;
    Index last_index;  // last entry to delete
  };
  // The work that the storage thread takes from the queue at once.
  struct WorkBatch {
    std::vector<LogWrite> log_writes;
    std::vector<LogCompaction> log_compactions;
    std::optional<NodeIdentity> identity_to_write;
    std::optional<SnapshotInstall> snapshot_install;

    // Estimates the size of the RocksDB batch for `log_writes`, including keys and hard states.
    [[nodiscard]] std::size_t size_bytes() const {
      std::size_t total_bytes = 256;
      for (const LogWrite& log_write : log_writes) total_bytes += log_write.write.size_bytes();
      return total_bytes;
    }
    // Returns the id of each group's last write in `log_writes`. Acknowledging that id also
    // acknowledges the group's earlier writes.
    [[nodiscard]] std::map<GroupId, std::uint64_t> last_write_ids() const {
      std::map<GroupId, std::uint64_t> last_write_id_by_group;
      for (const LogWrite& log_write : log_writes)
        last_write_id_by_group[log_write.group->id] = log_write.write.id;
      return last_write_id_by_group;
    }
  };

  void add(LogWrite write) {
    std::unique_lock lock(mutex_);
    log_writes_.push_back(std::move(write));
    wake_if_writes_ready(lock);
  }
  // While `should_defer` is true, new log writes are queued without waking the storage thread.
  void set_writes_deferred(bool should_defer) {
    std::unique_lock lock(mutex_);
    are_writes_deferred_ = should_defer;
    wake_if_writes_ready(lock);
  }
  void add(SnapshotInstall install) {
    update_and_wake_storage_thread([&] { snapshot_installs_.push_back(std::move(install)); });
  }
  void add(LogCompaction compaction) {
    update_and_wake_storage_thread([&] { log_compactions_.push_back(compaction); });
  }
  void add(NodeIdentity identity) {
    update_and_wake_storage_thread([&] { pending_identity_ = std::move(identity); });
  }
  // Wakes the storage thread from its wait in wait_and_take_batch(), even if the queue has no work.
  void wake_storage_thread() {
    update_and_wake_storage_thread([&] { is_wake_requested_ = true; });
  }
  // Stops the queue. wait_and_take_batch() still returns the work that was added before, and then
  // returns false.
  void stop() {
    update_and_wake_storage_thread([&] { is_stopping_ = true; });
  }
  // Releases the snapshots that are still queued. Call it after the storage thread has ended.
  void drop_queued_snapshot_installs() { snapshot_installs_.clear(); }

  // Waits for work and moves it into `work_batch`. The wait ends at `deadline`, so the batch may
  // be empty. Returns false if the queue is stopped and empty.
  [[nodiscard]] bool wait_and_take_batch(WorkBatch& work_batch, Clock::time_point deadline) {
    work_batch = {};
    std::unique_lock lock(mutex_);
    while (!is_stopping_ && !is_wake_requested_ && is_empty() && Clock::now() < deadline) {
      lock.unlock();
      wakeup_.wait_until(deadline);
      lock.lock();
    }
    is_wake_requested_ = false;
    if (is_stopping_ && is_empty()) return false;
    take_log_writes(work_batch);
    work_batch.identity_to_write = std::exchange(pending_identity_, std::nullopt);
    work_batch.log_compactions.swap(log_compactions_);
    // A snapshot must not overtake earlier log writes. So its installation stays in the queue as
    // long as its Raft group has queued log writes.
    const auto blocks_snapshot_install = [this](const LogWrite& write) {
      return write.group == snapshot_installs_.front().group;
    };
    if (!snapshot_installs_.empty() && std::ranges::none_of(log_writes_, blocks_snapshot_install)) {
      work_batch.snapshot_install = std::move(snapshot_installs_.front());
      snapshot_installs_.pop_front();
    }
    return true;
  }
  // Returns whether the queue is empty and has not been stopped.
  [[nodiscard]] bool is_idle() {
    const std::lock_guard lock(mutex_);
    return is_empty() && !is_stopping_;
  }

 private:
  // wait_and_take_batch() stops collecting log writes once they reach this total size.
  static constexpr std::size_t kMaxLogWriteBytesPerBatch = 8 << 20;

  // Calls change() under the lock, then wakes the storage thread.
  template <class Change>
  void update_and_wake_storage_thread(const Change& change) {
    {
      const std::lock_guard lock(mutex_);
      change();
    }
    wakeup_.wake();
  }
  // If log writes are queued and not held back, releases `lock` and wakes the storage thread.
  void wake_if_writes_ready(std::unique_lock<std::mutex>& lock) {
    if (are_writes_deferred_ || log_writes_.empty()) return;
    lock.unlock();
    wakeup_.wake();
  }
  // Returns whether no work is queued. The caller holds mutex_.
  [[nodiscard]] bool is_empty() const {
    return log_writes_.empty() && snapshot_installs_.empty() && log_compactions_.empty() &&
           !pending_identity_;
  }
  // Moves queued log writes into `work_batch` until their size reaches kMaxLogWriteBytesPerBatch.
  void take_log_writes(WorkBatch& work_batch) {
    std::size_t batch_bytes = 0;
    while (!log_writes_.empty() && batch_bytes < kMaxLogWriteBytesPerBatch) {
      batch_bytes += log_writes_.front().write.size_bytes();
      work_batch.log_writes.push_back(std::move(log_writes_.front()));
      log_writes_.pop_front();
    }
  }

  std::mutex mutex_;
  Wakeup wakeup_;
  std::deque<LogWrite> log_writes_;
  std::deque<SnapshotInstall> snapshot_installs_;
  std::vector<LogCompaction> log_compactions_;
  // The changed node identity that waits to be written, if any.
  std::optional<NodeIdentity> pending_identity_;
  bool is_wake_requested_ = false;
  // Whether queued log writes are being delayed, so that several groups can share one sync.
  bool are_writes_deferred_ = false;
  bool is_stopping_ = false;
};

// Log compactions that wait until RocksDB holds the effects of the entries that they delete. Only the
// storage thread uses it.
class PendingLogCompactions {
 public:
  using LogCompaction = StorageWorkQueue::LogCompaction;

  [[nodiscard]] bool empty() const { return pending_.empty(); }
  // Adds `new_compactions`, and then removes and returns all compactions that are ready.
  [[nodiscard]] std::vector<LogCompaction> take_ready(std::vector<LogCompaction> new_compactions) {
    for (LogCompaction& compaction : new_compactions) {
      compaction.last_index =
          std::min(compaction.last_index, Index{compaction.group->applied_index});
      pending_.push_back(compaction);
    }
    const auto is_awaiting_flush = [](const LogCompaction& compaction) {
      return compaction.last_index > Index{compaction.group->flushed_applied_index};
    };
    const auto first_ready =
        std::stable_partition(pending_.begin(), pending_.end(), is_awaiting_flush);
    std::vector<LogCompaction> ready(first_ready, pending_.end());
    pending_.erase(first_ready, pending_.end());
    return ready;
  }

 private:
  std::vector<LogCompaction> pending_;
};

}  // namespace seshat

#endif  // SESHAT_STORE_QUEUE_HPP
