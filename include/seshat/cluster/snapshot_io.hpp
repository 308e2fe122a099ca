// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/snapshot_io.hpp - interfaces for the storage and the transfer of snapshots.
//
//   SnapshotExchange ──> SnapshotStore       the disk (store.hpp), or a simulated one
//                   └──> SnapshotTransport   the channel to peers (peer.hpp), or a simulated one
//
// Threads: see each interface. Needs: format/records.hpp, format/snapshot_rows.hpp.
#ifndef SESHAT_CLUSTER_SNAPSHOT_IO_HPP
#define SESHAT_CLUSTER_SNAPSHOT_IO_HPP

#include <cstdint>
#include <functional>
#include <memory>
#include <string>

#include "seshat/base/result.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/snapshot_rows.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// ---- The disk -----------------------------------------------------------------------------------

struct LogStats {
  Index first_index{1};
  Index last_index;
  Index durable_applied_index;   // last entry whose applied changes are on disk
  std::uint64_t size_bytes = 0;  // approximate size of the log's entries
};

// A group's rows as of one entry. Until `reader` is destroyed, the store keeps overwritten rows.
struct BuiltSnapshot {
  SnapshotMetadata metadata;
  std::shared_ptr<SnapshotReader> reader;  // transfers may share it
};

// The storage for the logs and snapshots of a node's groups. Only the event loop calls its
// functions, and no call waits for the disk. `done` callbacks run on any thread. Use and destroy
// snapshot readers and writers only on a thread that may block. They must not outlive the store.
class SnapshotStore {
 public:
  virtual ~SnapshotStore() = default;

  [[nodiscard]] virtual LogStats log_stats(GroupId group) const = 0;
  // Returns the index up to which the log must be deleted so that about `keep_size_bytes` remain.
  [[nodiscard]] virtual Index compaction_index_for_size(GroupId group,
                                                        std::uint64_t keep_size_bytes) const = 0;
  // Returns the approximate size of the log's entries up to and including `last_index`.
  [[nodiscard]] virtual std::uint64_t log_bytes_up_to(GroupId group, Index last_index) const = 0;
  // Removes the applied entries up to and including `last_index`, once the applied state is
  // durable. The store then calls StoreEvents::on_log_compacted().
  virtual void compact_log(GroupId group, Index last_index) = 0;
  // Starts flushing the group's applied changes to disk, so that the group's log can be compacted.
  virtual void request_flush(GroupId group) = 0;
  // Returns the approximate size of the group's applied data on disk.
  [[nodiscard]] virtual std::uint64_t data_size_bytes(GroupId /*group*/) const { return 0; }
  // Returns whether less than min_free_disk_mb of disk space is free.
  [[nodiscard]] virtual bool disk_low() const = 0;

  using BuildCallback = std::function<void(Result<BuiltSnapshot>)>;
  using ReceiveCallback = std::function<void(Result<std::shared_ptr<SnapshotWriter>>)>;
  // Builds a snapshot of the group, and stores `membership` in the snapshot.
  virtual void build_snapshot(GroupId group, ClusterMembership membership, BuildCallback done) = 0;
  // Replaces the checkpoint: a copy of all groups on disk, for an administrator. `done` gets its path.
  // The store deletes it when disk space runs short, and before `seshat compact`.
  virtual void write_checkpoint(std::function<void(Result<std::string>)> done) = 0;
  // Prepares to store an incoming snapshot. `done` gets the writer for its rows, or an error.
  virtual void receive_snapshot(SnapshotMetadata metadata, ReceiveCallback done) = 0;
  // Replaces the group's state and log with the snapshot, once all earlier appends and applies have
  // finished. Then calls StoreEvents::on_snapshot_installed(). The writer must come from
  // receive_snapshot(), and its finish() must have succeeded. During the installation, the caller
  // may still write the group's term and vote. It must not append entries, apply entries or install
  // another snapshot.
  virtual void install_snapshot(GroupId group, std::shared_ptr<SnapshotWriter> writer) = 0;
  // Releases a snapshot's reader or writer on a thread that may block.
  virtual void discard(std::shared_ptr<void> reader_or_writer) = 0;
};

// ---- The network --------------------------------------------------------------------------------

// The receiver's answer to a snapshot offer. If the receiver accepts (kContinue), the sender
// resumes after writer->last_key(). If the receiver already has the data (kInstalled), `reply` has
// the receiver's commit index. If the receiver refuses (kRefused), `reply` has the reason.
struct SnapshotOfferDecision {
  SnapshotReply reply;
  std::shared_ptr<SnapshotWriter> writer = {};
};

struct SnapshotTransferOptions {
  std::uint64_t max_bytes_per_second = 0;      // 0: no limit
  std::uint64_t progress_timeout_ms = 60'000;  // the transfer fails if it stalls this long
};

struct SnapshotTransferProgress {
  std::uint64_t sent_bytes = 0;  // bytes sent over all connections of this transfer
  std::uint64_t connection_attempt_count = 0;
  // Whether the sender could not read its own snapshot. A retry with that snapshot is useless.
  bool is_snapshot_unreadable = false;
};

// The transfer of one snapshot to one node. Any thread may use this object.
class SnapshotTransfer {
 public:
  virtual ~SnapshotTransfer() = default;
  // Ends the transfer with an error, if it has not ended yet. One call to the SnapshotReader may
  // still be running when cancel() returns.
  virtual void cancel() = 0;
  [[nodiscard]] virtual SnapshotTransferProgress progress() const = 0;
};

// The interface for sending snapshots to peers.
class SnapshotTransport {
 public:
  virtual ~SnapshotTransport() = default;
  // Sends the snapshot that `reader` reads to the node at `addr`. Reconnects if necessary. Once the
  // node has installed the snapshot, `done` receives the snapshot's index. The transfer fails if
  // it stalls, if the node refuses the snapshot, or if cancel() is called. `done` is called once,
  // on any thread, perhaps before this returns.
  virtual std::shared_ptr<SnapshotTransfer> send_snapshot(
      const std::string& addr, const SnapshotOffer& offer, std::shared_ptr<SnapshotReader> reader,
      SnapshotTransferOptions options, std::function<void(Result<Index>)> done) = 0;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_SNAPSHOT_IO_HPP
