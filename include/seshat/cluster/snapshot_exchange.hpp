// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/snapshot_exchange.hpp - log compaction, and snapshots for members that need
// deleted log entries.
//
//   leader    send_snapshot() ──> newest snapshot recent enough? ──> stream ──> ended
//                                  └── no: build a new one ────────────^
//   follower  offered ──> (rows arrive) ──> received ──> Raft, then the disk ──> installed
//
// A log is compacted every snapshot_interval_entries, or when all logs together reach
// snapshot_interval_bytes. While disk space is low, a tenth of that size is enough. A log is
// compacted sooner if large entries fill it within seconds.
//
// An entry can be deleted when it is applied here and no reachable member needs it
// (Raft::compactable_index). If the log exceeds max_log_size_bytes, entries are deleted even if a
// member still needs them. That member is then sent a snapshot. Until the member has caught up, the
// log may exceed its limit by the size of the snapshot. Otherwise the member would need another
// snapshot as soon as it had installed the first.
//
// Guarantees: Each group receives at most one snapshot at a time. If the connection breaks, the
//             received rows are kept, and the next transfer of that snapshot resumes after them. A
//             snapshot is removed after its last transfer, or if it was not used for a minute.
// Limits:     a follower needs a second snapshot if, during the build and the transfer, the log
//             grows by more than the size of the first snapshot.
// Threads:    the loop. `post_to_loop` moves the callbacks of the store and the peers to the loop.
// Needs:      cluster/replica.hpp, cluster/membership.hpp, cluster/snapshot_io.hpp.
#ifndef SESHAT_CLUSTER_SNAPSHOT_EXCHANGE_HPP
#define SESHAT_CLUSTER_SNAPSHOT_EXCHANGE_HPP

#include <algorithm>
#include <cstdint>
#include <functional>
#include <iterator>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "seshat/base/hash.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/cluster/membership.hpp"
#include "seshat/cluster/replica.hpp"
#include "seshat/cluster/snapshot_io.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/snapshot_rows.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// Compacts the Raft logs, and sends and installs snapshots. A follower is sent a snapshot when the
// log entries that it needs have been compacted away.
class SnapshotExchange final : public SnapshotSender {
 public:
  struct Options {
    std::uint64_t snapshot_interval_entries = 10'000;
    std::uint64_t snapshot_interval_bytes = 100'000'000;
    std::uint64_t max_log_size_bytes = 500'000'000;
    std::uint64_t max_bytes_per_second = 0;  // rate limit of each snapshot transfer; 0: no limit
  };
  // The services that SnapshotExchange depends on.
  struct Dependencies {
    SnapshotStore& store;
    SnapshotTransport* transport;  // null: this node has no peers
    const Membership& membership;
    const Clock& clock;
    // Runs a function on the event loop. Any thread may call it.
    std::function<void(std::function<void()>)> post_to_loop;
    // Returns the address at which this node connects to a member.
    std::function<std::string(NodeId)> dial_addr_of;
  };

  SnapshotExchange(Options options, Dependencies dependencies, const Logger& logger)
      : options_(options),
        dependencies_(std::move(dependencies)),
        logger_(logger.for_component(LogComponent::kCluster)) {}

  // Sets the transport. Needed only if the node opens its peer port after creating this object.
  void set_transport(SnapshotTransport& transport) { dependencies_.transport = &transport; }
  // Sets the replicas of this node. Call it before any other function.
  void set_replicas(std::map<GroupId, Replica*> replicas) { replicas_ = std::move(replicas); }

  // Compacts logs, retries failed transfers and removes unused snapshots. Call it every tick.
  void tick();
  // Returns whether some log is due for compaction, so that tick() should be called soon.
  [[nodiscard]] bool is_log_compaction_due() const;
  // Writes a checkpoint of all groups for an administrator. `done` runs on the loop.
  void snapshot_all_groups(const std::function<void(CallReply)>& done) {
    dependencies_.store.write_checkpoint([this, done](const Result<std::string>& path) {
      dependencies_.post_to_loop([done, path] {
        if (!path) return done({CallStatus::kRefused, path.error().text});
        done({CallStatus::kAccepted, "a snapshot of every group was built: " + *path});
      });
    });
  }
  // While `is_short` is true, compacts the group's log even if a member still needs the entries.
  void set_keeps_short_log(GroupId group, bool is_short) {
    if (is_short) {
      groups_with_short_log_.insert(group);
    } else {
      groups_with_short_log_.erase(group);
    }
  }

  // ---- the leader
  void send_snapshot(GroupId group, NodeId peer) override;
  // Sends `peer` the current data, even if the log has all entries that the peer lacks. Does
  // nothing while the peer is being sent a snapshot.
  void send_new_snapshot(GroupId group, NodeId peer) {
    if (outgoing_transfers_.contains({group, peer})) return;
    if (snapshots_.contains(group) &&
        snapshot_index(group) >= find_replica(group)->raft().last_applied())
      return begin_transfer(group, peer);
    peers_awaiting_snapshot_[group].insert(peer);
    // A build reads all data, which can take minutes. The peer needs the entries of that time, too.
    log_retentions_[{group, peer}] = {dependencies_.store.data_size_bytes(group),
                                      dependencies_.clock.now_ms()};
    if (!groups_building_snapshot_.contains(group)) start_snapshot_build(group);
  }
  // Returns the last index of the snapshot that this node keeps for its peers, or 0 if it has none.
  [[nodiscard]] Index snapshot_index(GroupId group) const {
    const auto found = snapshots_.find(group);
    return found == snapshots_.end() ? Index{}
                                     : found->second.metadata.snapshot.last_included_index;
  }
  void on_log_compacted(GroupId group, Index first_index) {
    Replica* replica = find_replica(group);
    if (replica != nullptr) replica->on_log_compacted(first_index);
    logger_.debug("compacted the log", {{"group", group}, {"first_index", first_index}});
  }

  // ---- the follower: see PeerEvents and StoreEvents
  // Handles a leader's offer of a snapshot: refuses the offer, or starts or resumes the transfer.
  void on_snapshot_offered(const SnapshotOffer& offer,
                           std::function<void(SnapshotOfferDecision)> send_decision);
  // Starts installing a snapshot whose rows have all arrived. `send_reply` gets the final reply.
  void on_snapshot_received(GroupId group, const std::shared_ptr<SnapshotWriter>& writer,
                            std::function<void(SnapshotReply)> send_reply);
  void on_connection_lost(GroupId group, const std::shared_ptr<SnapshotWriter>& writer,
                          const std::string& reason);
  void on_receive_failed(GroupId group, const std::shared_ptr<SnapshotWriter>& writer,
                         const std::string& reason);
  void on_snapshot_installed(GroupId group);
  // Deletes the local keys and log of a shard after this node was removed from the shard. The
  // deletion works by installing an empty snapshot. Call this function every tick, because the
  // deletion may be delayed or fail.
  void try_delete_local_replica(GroupId group);
  // Returns whether this node is receiving or installing a snapshot of the group.
  [[nodiscard]] bool has_incoming_snapshot(GroupId group) const {
    return incoming_transfers_.contains(group);
  }

 private:
  // The database is forced to flush once the log has this many times snapshot_interval_entries
  // removable entries. The flush is needed because the log can be compacted only up to the last
  // flush. It is delayed because rare flushes write less: newer changes overwrite older ones in
  // memory.
  static constexpr std::uint64_t kSnapshotIntervalsBeforeFlush = 8;
  static constexpr std::uint64_t kRetryDelayMs = 1'000;
  static constexpr std::uint64_t kRetriesBeforeBackoff = 30;
  // The minimum time between two deletions of local replicas.
  static constexpr std::uint64_t kMinReplicaDeletionIntervalMs = 250;
  // How long an unused or partly received snapshot is kept.
  static constexpr std::uint64_t kIdleSnapshotTimeoutMs = 60'000;

  using GroupAndPeer = std::pair<GroupId, NodeId>;
  struct OutgoingTransfer {
    std::uint64_t attempt_id = 0;  // id of this attempt; callbacks with another id are ignored
    Index snapshot_index;          // last log index that the snapshot includes
    std::shared_ptr<SnapshotTransfer> transfer;
    std::optional<std::uint64_t> retry_at_ms;  // when to retry a failed transfer
  };
  // Lets the log exceed its size limit for a member that was sent a snapshot. That member also
  // needs all entries after the snapshot.
  struct LogRetention {
    std::uint64_t snapshot_size_bytes = 0;  // an estimate while the snapshot is being built
    std::uint64_t last_reachable_at_ms = 0;
  };
  struct IncomingTransfer {
    SnapshotMetadata metadata;
    std::shared_ptr<SnapshotWriter> writer;
    std::uint64_t disconnected_at_ms = 0;  // when the connection broke; 0: the transfer is active
    std::function<void(SnapshotReply)> send_reply;

    // Returns whether the transfer is interrupted and no connection uses `writer`. Both checks are
    // needed, because the sender may reconnect before the old connection is reported as broken.
    [[nodiscard]] bool is_idle() const {
      return disconnected_at_ms != 0 && writer.use_count() <= 1;
    }
  };

  [[nodiscard]] Replica* find_replica(GroupId group) const {
    const auto found = replicas_.find(group);
    return found == replicas_.end() ? nullptr : found->second;
  }
  [[nodiscard]] std::optional<raft::PeerStatus> peer_status(GroupAndPeer group_and_peer) const {
    for (const raft::PeerStatus& peer : find_replica(group_and_peer.first)->raft().peers()) {
      if (peer.id == group_and_peer.second) return peer;
    }
    return std::nullopt;
  }
  void retry_due_transfers() {
    const std::uint64_t now_ms = dependencies_.clock.now_ms();
    for (const auto& [group_and_peer, outgoing] : std::map(outgoing_transfers_)) {
      if (!outgoing.retry_at_ms || *outgoing.retry_at_ms > now_ms) continue;
      outgoing_transfers_.erase(group_and_peer);
      find_replica(group_and_peer.first)
          ->on_snapshot_transfer_ended(group_and_peer.second,
                                       {});  // Raft may now request a new transfer
    }
  }
  // Discards idle incoming snapshots that are no longer needed or have timed out.
  void drop_stale_incoming_snapshots() {
    const std::uint64_t now_ms = dependencies_.clock.now_ms();
    std::vector<GroupId> stale_groups;
    for (const auto& [group, incoming] : incoming_transfers_) {
      if (!incoming.is_idle()) continue;
      const bool is_needed = find_replica(group)->raft().needs(incoming.metadata.snapshot);
      if (!is_needed || now_ms > incoming.disconnected_at_ms + kIdleSnapshotTimeoutMs)
        stale_groups.push_back(group);
    }
    for (const GroupId group : stale_groups) drop_incoming_snapshot(group);
  }

  // Compacts the group's log if it has enough removable entries, or exceeds `threshold_bytes`.
  void compact_log_if_due(GroupId group, Replica& replica, std::uint64_t threshold_bytes);
  // Returns whether large entries are filling the log quickly. That is the case if, within a second
  // of the last compaction, another one could already free more than
  // early_compaction_threshold_bytes(). Such a log is compacted early, so that its entries are
  // deleted before RocksDB flushes them.
  [[nodiscard]] bool is_log_filling_quickly(GroupId group, const LogStats& log_stats,
                                            Index compactable_index) const {
    const auto last_compaction = compacted_at_ms_by_group_.find(group);
    return last_compaction != compacted_at_ms_by_group_.end() &&
           dependencies_.clock.now_ms() < last_compaction->second + 1000 &&
           log_stats.last_index < log_stats.first_index + options_.snapshot_interval_entries &&
           dependencies_.store.log_bytes_up_to(group, compactable_index) >
               early_compaction_threshold_bytes();
  }
  // Returns how many bytes an early compaction of a fast-growing log must be able to free.
  [[nodiscard]] std::uint64_t early_compaction_threshold_bytes() const {
    return options_.snapshot_interval_bytes / 20;
  }
  // Returns the size above which a group's log is compacted: normally snapshot_interval_bytes. If
  // all logs together exceed that size, each data group gets an equal share of it.
  [[nodiscard]] std::uint64_t compaction_threshold_bytes() const {
    const SnapshotStore& store = dependencies_.store;
    const std::uint64_t limit_bytes =
        std::min(options_.snapshot_interval_bytes, options_.max_log_size_bytes) /
        (store.disk_low() ? 10 : 1);
    if (replicas_.size() <= 2) return limit_bytes;  // a single shard gets the whole limit
    std::uint64_t total_bytes = 0;
    for (const auto& [group, replica] : replicas_) total_bytes += store.log_stats(group).size_bytes;
    return total_bytes > limit_bytes ? limit_bytes / (replicas_.size() - 1) : limit_bytes;
  }
  [[nodiscard]] std::uint64_t effective_log_limit_bytes(GroupId group) const {
    if (groups_with_short_log_.contains(group)) return compaction_threshold_bytes();
    std::uint64_t extra_log_bytes = 0;
    for (const auto& [group_and_peer, retention] : log_retentions_) {
      if (group_and_peer.first == group)
        extra_log_bytes = std::max(extra_log_bytes, retention.snapshot_size_bytes);
    }
    return options_.max_log_size_bytes + (dependencies_.store.disk_low() ? 0 : extra_log_bytes);
  }
  // Erases each LogRetention whose peer no longer needs the extra log entries.
  void expire_log_retentions() {
    for (auto it = log_retentions_.begin(); it != log_retentions_.end();) {
      it = renew_log_retention_if_needed(it->first, it->second) ? std::next(it)
                                                                : log_retentions_.erase(it);
    }
  }
  // Returns whether the log must still keep extra entries for a peer that was sent a snapshot. They
  // are needed until the peer has caught up to within max_log_size_bytes of the log's end. Also
  // records in `retention` when the peer was last reachable.
  [[nodiscard]] bool renew_log_retention_if_needed(GroupAndPeer group_and_peer,
                                                   LogRetention& retention) const {
    const raft::Raft& raft = find_replica(group_and_peer.first)->raft();
    const auto peer = peer_status(group_and_peer);
    if (!raft.is_leader() || !peer) return false;
    const std::uint64_t now_ms = dependencies_.clock.now_ms();
    if (peer->reachable) retention.last_reachable_at_ms = now_ms;
    if (now_ms - retention.last_reachable_at_ms > raft.config().keep_log_for_ms) return false;
    if (peer->needs_snapshot || outgoing_transfers_.contains(group_and_peer)) return true;
    const SnapshotStore& store = dependencies_.store;
    return peer->match_index <=
               store.compaction_index_for_size(group_and_peer.first, options_.max_log_size_bytes) ||
           peer->match_index < store.log_stats(group_and_peer.first).first_index;
  }
  // Stops transfers if this node no longer leads the group, or if the receiver is no longer a
  // member.
  void stop_unneeded_transfers() {
    for (const auto& [group_and_peer, outgoing] : std::map(outgoing_transfers_)) {
      const raft::Raft& raft = find_replica(group_and_peer.first)->raft();
      if (raft.is_leader() && raft.configuration().has(group_and_peer.second)) continue;
      if (outgoing.transfer) outgoing.transfer->cancel();
      outgoing_transfers_.erase(group_and_peer);
      remove_snapshot_if_unused(group_and_peer.first);
    }
  }

  // Starts building a snapshot for the members that wait for one.
  void start_snapshot_build(GroupId group) {
    groups_building_snapshot_.insert(group);
    const ClusterMembership membership =
        dependencies_.membership.record().value_or(ClusterMembership{});
    dependencies_.store.build_snapshot(
        group, membership, [this, group](Result<BuiltSnapshot> snapshot) {
          dependencies_.post_to_loop([this, group, snapshot = std::move(snapshot)] {
            on_snapshot_built(group, snapshot);
          });
        });
  }
  void on_snapshot_built(GroupId group, const Result<BuiltSnapshot>& snapshot);
  void begin_transfer(GroupId group, NodeId peer);
  void on_transfer_ended(GroupAndPeer group_and_peer, std::uint64_t attempt_id,
                         const Result<Index>& installed_index);
  void warn_and_retry_transfer_later(GroupAndPeer group_and_peer, const std::string& reason) {
    logger_.warn(
        "could not send a snapshot, trying again",
        {{"group", group_and_peer.first}, {"peer", group_and_peer.second}, {"reason", reason}});
    schedule_transfer_retry(group_and_peer);
  }
  // Drops the current snapshot transfer to a peer, and schedules another after kRetryDelayMs.
  void schedule_transfer_retry(GroupAndPeer group_and_peer) {
    OutgoingTransfer& outgoing = outgoing_transfers_[group_and_peer];
    outgoing.transfer = nullptr;
    outgoing.attempt_id = next_transfer_attempt_id_++;
    outgoing.retry_at_ms = dependencies_.clock.now_ms() + kRetryDelayMs;
  }
  // Removes the group's snapshot, unless one is being sent or built. A snapshot keeps overwritten
  // rows, so it takes more disk space the longer it exists.
  void remove_snapshot_if_unused(GroupId group) {
    const bool is_in_use =
        std::any_of(outgoing_transfers_.begin(), outgoing_transfers_.end(),
                    [&](const auto& outgoing) { return outgoing.first.first == group; });
    if (!is_in_use && !groups_building_snapshot_.contains(group)) remove_newest_snapshot(group);
  }
  void remove_newest_snapshot(GroupId group) {
    if (auto removed = snapshots_.extract(group))
      dependencies_.store.discard(std::move(removed.mapped().reader));
  }
  // Removes snapshots that were not sent for kIdleSnapshotTimeoutMs.
  void remove_idle_snapshots() {
    const std::uint64_t now_ms = dependencies_.clock.now_ms();
    for (const auto& [group_and_peer, outgoing] : outgoing_transfers_) {
      if (!outgoing.retry_at_ms) snapshot_used_at_ms_by_group_[group_and_peer.first] = now_ms;
    }
    for (const auto& [group, used_at_ms] : snapshot_used_at_ms_by_group_) {
      if (now_ms >= used_at_ms + kIdleSnapshotTimeoutMs) remove_newest_snapshot(group);
    }
  }

  // Returns the lowest log index that a snapshot for this peer must include. If the shard has
  // replicas on only some members, the snapshot must include the last membership change (see "Empty
  // replicas" in raft.hpp). Returns nullopt if the peer must wait until that change is applied.
  [[nodiscard]] std::optional<Index> min_snapshot_index_for(GroupAndPeer group_and_peer) const {
    const raft::Raft& raft = find_replica(group_and_peer.first)->raft();
    if (!find_replica(group_and_peer.first)->is_partially_replicated()) return Index{};
    if (raft.last_applied() >= raft.configuration_index()) return raft.configuration_index();
    return raft.configuration().is_voter(group_and_peer.second) ? std::optional(Index{})
                                                                : std::nullopt;
  }
  // Deletes this node's replica of `group` by installing a snapshot that has no keys.
  void install_empty_snapshot(GroupId group, const raft::Snapshot& empty_snapshot);

  // Returns why this node must refuse the offered snapshot, or nullopt if the offer is valid.
  [[nodiscard]] std::optional<std::string> why_offer_is_refused(const SnapshotOffer& offer) const;
  // Starts to receive the offered snapshot, discarding the group's earlier incoming snapshot.
  void start_receiving_snapshot(const SnapshotOffer& offer,
                                std::function<void(SnapshotOfferDecision)> send_decision);
  // Discards the group's incoming snapshot. The store destroys the snapshot's writer on another
  // thread, because deleting the files may take time.
  void drop_incoming_snapshot(GroupId group) {
    const auto incoming = incoming_transfers_.find(group);
    if (incoming == incoming_transfers_.end()) return;
    std::shared_ptr<SnapshotWriter> writer = std::move(incoming->second.writer);
    incoming_transfers_.erase(incoming);
    if (!writer) return;
    dependencies_.store.discard(std::move(writer));
  }
  [[nodiscard]] static SnapshotReply make_refusal_reply(std::string reason) {
    return {SnapshotReply::Status::kRefused, std::move(reason)};
  }
  [[nodiscard]] static SnapshotReply make_snapshot_installed_reply(const raft::Raft& raft) {
    return {.status = SnapshotReply::Status::kInstalled, .index = raft.commit_index()};
  }

  Options options_;
  Dependencies dependencies_;
  Logger logger_;
  std::map<GroupId, Replica*> replicas_;
  // For each group, the index up to which compaction was last requested.
  std::map<GroupId, Index> requested_compaction_indexes_;
  std::map<GroupId, std::uint64_t> compacted_at_ms_by_group_;
  std::set<GroupId> groups_with_short_log_;

  std::uint64_t next_transfer_attempt_id_ = 1;
  std::map<GroupAndPeer, OutgoingTransfer> outgoing_transfers_;
  // The peers that were sent a snapshot and still need the log entries after it.
  std::map<GroupAndPeer, LogRetention> log_retentions_;
  std::map<GroupAndPeer, std::uint64_t> transfer_failure_counts_;  // reset by a success
  std::map<GroupId, std::set<NodeId>> peers_awaiting_snapshot_;
  std::set<GroupId> groups_building_snapshot_;
  std::map<GroupId, BuiltSnapshot> snapshots_;  // the newest one of each group
  // When the newest snapshot was last used.
  std::map<GroupId, std::uint64_t> snapshot_used_at_ms_by_group_;

  std::map<GroupId, IncomingTransfer> incoming_transfers_;
  // A pending deletion of this node's replica of a group.
  struct PendingReplicaDeletion {
    raft::Snapshot empty_snapshot;
    std::optional<std::uint64_t> retry_at_ms = {};  // when to retry a failed deletion
  };
  std::map<GroupId, PendingReplicaDeletion> pending_replica_deletions_;
  // The earliest time at which this node may delete the data of another replica.
  std::uint64_t next_replica_deletion_at_ms_ = 0;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline void SnapshotExchange::tick() {
  expire_log_retentions();
  const std::uint64_t threshold_bytes = compaction_threshold_bytes();
  for (const auto& [group, replica] : replicas_)
    compact_log_if_due(group, *replica, threshold_bytes);
  stop_unneeded_transfers();
  retry_due_transfers();
  for (auto& [group, deletion] : pending_replica_deletions_) {
    if (!deletion.retry_at_ms || *deletion.retry_at_ms > dependencies_.clock.now_ms()) continue;
    deletion.retry_at_ms.reset();
    install_empty_snapshot(group, deletion.empty_snapshot);
  }
  remove_idle_snapshots();
  drop_stale_incoming_snapshots();
}

inline bool SnapshotExchange::is_log_compaction_due() const {
  return std::any_of(replicas_.begin(), replicas_.end(), [this](const auto& group_and_replica) {
    const raft::Raft& raft = group_and_replica.second->raft();
    return !raft.is_installing() &&
           raft.compactable_index() >= raft.first_index() + options_.snapshot_interval_entries;
  });
}

// ---- Compaction ---------------------------------------------------------------------------------

inline void SnapshotExchange::compact_log_if_due(GroupId group, Replica& replica,
                                                 std::uint64_t threshold_bytes) {
  if (replica.raft().is_installing()) return;
  const LogStats log_stats = dependencies_.store.log_stats(group);
  const Index compacted_index =
      std::max(requested_compaction_indexes_[group], log_stats.first_index - 1);
  Index compact_up_to_index = replica.raft().compactable_index();
  if (is_log_filling_quickly(group, log_stats, compact_up_to_index))
    threshold_bytes = std::min(threshold_bytes, early_compaction_threshold_bytes());
  const std::uint64_t log_limit_bytes = effective_log_limit_bytes(group);
  const bool is_over_size_limit = log_stats.size_bytes > log_limit_bytes;
  if (is_over_size_limit)
    compact_up_to_index = std::max(
        compact_up_to_index, dependencies_.store.compaction_index_for_size(group, log_limit_bytes));
  const bool has_many_removable_entries =
      compact_up_to_index > compacted_index &&
      compact_up_to_index - compacted_index >
          kSnapshotIntervalsBeforeFlush * options_.snapshot_interval_entries;
  if (compact_up_to_index > log_stats.durable_applied_index &&
      (has_many_removable_entries || log_stats.size_bytes > threshold_bytes)) {
    dependencies_.store.request_flush(group);
  }
  compact_up_to_index = std::min(compact_up_to_index, log_stats.durable_applied_index);
  if (compact_up_to_index <= compacted_index) return;
  // A small compaction is worthwhile only if the log is over its size limit (`threshold_bytes`),
  // and the compaction frees at least a tenth of that limit.
  if (compact_up_to_index - compacted_index < options_.snapshot_interval_entries) {
    const SnapshotStore& store = dependencies_.store;
    if (log_stats.size_bytes <= threshold_bytes) return;
    if (store.log_bytes_up_to(group, compact_up_to_index) -
            store.log_bytes_up_to(group, compacted_index) <
        threshold_bytes / 10)
      return;
  }
  requested_compaction_indexes_[group] = compact_up_to_index;
  compacted_at_ms_by_group_[group] = dependencies_.clock.now_ms();
  dependencies_.store.compact_log(group, compact_up_to_index);
}

// ---- Sending ------------------------------------------------------------------------------------

// Sends the newest snapshot to `peer`. The peer also needs the log entries after the snapshot, so a
// new snapshot is built if some of them are gone. If the peer is unreachable, only schedules a
// retry.
inline void SnapshotExchange::send_snapshot(GroupId group, NodeId peer) {
  if (dependencies_.transport == nullptr) return;
  const GroupAndPeer group_and_peer{group, peer};
  if (const auto outgoing = outgoing_transfers_.find(group_and_peer);
      outgoing != outgoing_transfers_.end()) {
    if (!outgoing->second.retry_at_ms) {
      // Remind Raft of the running transfer, which Raft may have forgotten.
      find_replica(group)->on_snapshot_transfer_started(peer, outgoing->second.snapshot_index);
    }
    return;
  }
  const auto status = peer_status(group_and_peer);
  if (!status || !status->reachable) return schedule_transfer_retry(group_and_peer);
  const Index first_log_index = dependencies_.store.log_stats(group).first_index;
  const Index min_snapshot_index =
      std::max({first_log_index, requested_compaction_indexes_[group],
                min_snapshot_index_for(group_and_peer).value_or(first_log_index)});
  if (snapshot_index(group) >= min_snapshot_index) return begin_transfer(group, peer);
  send_new_snapshot(group, peer);
}

inline void SnapshotExchange::on_snapshot_built(GroupId group,
                                                const Result<BuiltSnapshot>& snapshot) {
  groups_building_snapshot_.erase(group);
  if (snapshot) {
    remove_newest_snapshot(group);
    snapshots_[group] = *snapshot;
    snapshot_used_at_ms_by_group_[group] = dependencies_.clock.now_ms();
    logger_.info("took a snapshot", {{"group", group},
                                     {"index", snapshot_index(group)},
                                     {"rows", snapshot->metadata.row_count},
                                     {"bytes", snapshot->metadata.size_bytes}});
  }
  for (const NodeId peer : std::exchange(peers_awaiting_snapshot_[group], {})) {
    if (snapshot) {
      begin_transfer(group, peer);
    } else {
      warn_and_retry_transfer_later({group, peer}, snapshot.error().text);
    }
  }
  remove_snapshot_if_unused(group);
}

inline void SnapshotExchange::begin_transfer(GroupId group, NodeId peer) {
  const GroupAndPeer group_and_peer{group, peer};
  const raft::Raft& raft = find_replica(group)->raft();
  if (!raft.is_leader()) return;  // this node was deposed during the build
  const auto& [metadata, reader] = snapshots_.at(group);
  const std::optional<Index> min_snapshot_index = min_snapshot_index_for(group_and_peer);
  if (!min_snapshot_index || snapshot_index(group) < *min_snapshot_index)
    return schedule_transfer_retry(group_and_peer);
  const std::string addr = dependencies_.dial_addr_of(peer);
  if (addr.empty()) return warn_and_retry_transfer_later(group_and_peer, "it has no address");
  OutgoingTransfer& outgoing = outgoing_transfers_[group_and_peer] = {};
  const std::uint64_t attempt_id = outgoing.attempt_id = next_transfer_attempt_id_++;
  outgoing.snapshot_index = snapshot_index(group);
  log_retentions_[group_and_peer] = {metadata.size_bytes, dependencies_.clock.now_ms()};
  find_replica(group)->on_snapshot_transfer_started(peer, outgoing.snapshot_index);
  SnapshotOffer offer;
  offer.message = {group, raft::Message{raft.id(), peer, raft.current_term(),
                                        raft::InstallSnapshot{metadata.snapshot}}};
  offer.cluster_id = dependencies_.membership.cluster_id();
  offer.metadata = metadata;
  SnapshotTransferOptions options;
  options.max_bytes_per_second = options_.max_bytes_per_second;
  logger_.info("sending a snapshot",
               {{"group", group}, {"peer", peer}, {"index", outgoing.snapshot_index}});
  outgoing.transfer = dependencies_.transport->send_snapshot(
      addr, offer, reader, options,
      [this, group_and_peer, attempt_id](const Result<Index>& installed_index) {
        dependencies_.post_to_loop([this, group_and_peer, attempt_id, installed_index] {
          on_transfer_ended(group_and_peer, attempt_id, installed_index);
        });
      });
}

inline void SnapshotExchange::on_transfer_ended(GroupAndPeer group_and_peer,
                                                std::uint64_t attempt_id,
                                                const Result<Index>& installed_index) {
  const auto found = outgoing_transfers_.find(group_and_peer);
  if (found == outgoing_transfers_.end() || found->second.attempt_id != attempt_id) return;
  const auto [group, peer] = group_and_peer;
  const SnapshotTransferProgress progress =
      found->second.transfer ? found->second.transfer->progress() : SnapshotTransferProgress{};
  if (!installed_index) {
    if (progress.is_snapshot_unreadable) remove_newest_snapshot(group);
    warn_and_retry_transfer_later(group_and_peer, installed_index.error().text);
    // After many failures, wait longer and remove the snapshot to free its disk space. Repeated
    // failures suggest a lasting cause, such as a full disk.
    if (++transfer_failure_counts_[group_and_peer] % kRetriesBeforeBackoff != 0) return;
    found->second.retry_at_ms = dependencies_.clock.now_ms() + kIdleSnapshotTimeoutMs;
    return remove_newest_snapshot(group);
  }
  transfer_failure_counts_.erase(group_and_peer);
  logger_.info("a peer has installed a snapshot", {{"group", group},
                                                   {"peer", peer},
                                                   {"index", *installed_index},
                                                   {"sent_bytes", progress.sent_bytes}});
  outgoing_transfers_.erase(found);
  find_replica(group)->on_snapshot_transfer_ended(peer, *installed_index);
  remove_snapshot_if_unused(group);
}

// ---- Receiving ----------------------------------------------------------------------------------

inline std::optional<std::string> SnapshotExchange::why_offer_is_refused(
    const SnapshotOffer& offer) const {
  const raft::Message& message = offer.message.message;
  const std::string own_cluster_id = dependencies_.membership.cluster_id();
  if (!own_cluster_id.empty() && offer.cluster_id != own_cluster_id)
    return "it belongs to another cluster";
  if (!dependencies_.membership.member_addrs().contains(message.from)) {
    return "node " + std::to_string(message.from.value) + " is not a member";
  }
  const Replica* replica = find_replica(offer.message.group);
  if (replica == nullptr || offer.metadata.group != offer.message.group) {
    return "there is no such group";
  }
  const raft::Raft& raft = replica->raft();
  if (message.term < raft.current_term()) return "it comes from an old leader";
  const auto* install_message = std::get_if<raft::InstallSnapshot>(&message.body);
  if (install_message == nullptr || install_message->snapshot != offer.metadata.snapshot) {
    return "the offer contradicts itself";
  }
  if (raft.has_halted()) return "the group has two histories";
  if (raft.is_installing()) return "another snapshot is being installed";
  return std::nullopt;
}

inline void SnapshotExchange::on_snapshot_offered(
    const SnapshotOffer& offer, std::function<void(SnapshotOfferDecision)> send_decision) {
  if (const auto refusal_reason = why_offer_is_refused(offer))
    return send_decision({make_refusal_reply(*refusal_reason), {}});
  const GroupId group = offer.message.group;
  Replica& replica = *find_replica(group);
  replica.receive(offer.message.message);
  if (replica.raft().is_leader())
    return send_decision({make_refusal_reply("this node is the leader"), {}});
  if (!replica.raft().needs(offer.metadata.snapshot))
    return send_decision({make_snapshot_installed_reply(replica.raft()), {}});
  const auto incoming = incoming_transfers_.find(group);
  if (incoming == incoming_transfers_.end() || incoming->second.metadata != offer.metadata) {
    return start_receiving_snapshot(offer, std::move(send_decision));
  }
  if (!incoming->second.writer)
    return send_decision({make_refusal_reply("the transfer has already begun"), {}});
  logger_.info("resuming a snapshot", {{"group", group}, {"from", offer.message.message.from}});
  incoming->second.disconnected_at_ms = 0;
  send_decision({{SnapshotReply::Status::kContinue}, incoming->second.writer});
}

inline void SnapshotExchange::start_receiving_snapshot(
    const SnapshotOffer& offer, std::function<void(SnapshotOfferDecision)> send_decision) {
  const GroupId group = offer.message.group;
  drop_incoming_snapshot(group);
  incoming_transfers_[group].metadata = offer.metadata;
  logger_.info("receiving a snapshot", {{"group", group},
                                        {"from", offer.message.message.from},
                                        {"index", offer.metadata.snapshot.last_included_index},
                                        {"bytes", offer.metadata.size_bytes}});
  const auto on_writer_ready = [this, group, metadata = offer.metadata,
                                send_decision = std::move(send_decision)](
                                   const Result<std::shared_ptr<SnapshotWriter>>& writer) {
    const auto incoming = incoming_transfers_.find(group);
    const bool is_current_transfer =
        incoming != incoming_transfers_.end() && incoming->second.metadata == metadata;
    if (!is_current_transfer)
      return send_decision({make_refusal_reply("it was replaced by another snapshot"), {}});
    if (!writer) {
      incoming_transfers_.erase(incoming);
      return send_decision({make_refusal_reply(writer.error().text), {}});
    }
    incoming->second.writer = *writer;
    send_decision({{SnapshotReply::Status::kContinue}, *writer});
  };
  dependencies_.store.receive_snapshot(
      offer.metadata, [this, on_writer_ready](Result<std::shared_ptr<SnapshotWriter>> writer) {
        dependencies_.post_to_loop(
            [on_writer_ready, writer = std::move(writer)] { on_writer_ready(writer); });
      });
}

inline void SnapshotExchange::on_snapshot_received(GroupId group,
                                                   const std::shared_ptr<SnapshotWriter>& writer,
                                                   std::function<void(SnapshotReply)> send_reply) {
  const auto incoming = incoming_transfers_.find(group);
  if (incoming == incoming_transfers_.end() || incoming->second.writer != writer) {
    return send_reply(make_refusal_reply("it was replaced by another snapshot"));
  }
  Replica& replica = *find_replica(group);
  if (!replica.try_begin_snapshot_install(incoming->second.metadata.snapshot)) {
    send_reply(make_snapshot_installed_reply(replica.raft()));
    return drop_incoming_snapshot(group);
  }
  incoming->second.send_reply = std::move(send_reply);
  dependencies_.store.install_snapshot(group, writer);
}

inline void SnapshotExchange::on_snapshot_installed(GroupId group) {
  Replica& replica = *find_replica(group);
  replica.on_snapshot_installed();
  requested_compaction_indexes_.erase(group);
  if (pending_replica_deletions_.erase(group) != 0) {
    logger_.info("deleted its replica, which other nodes have now", {{"group", group}});
  }
  const auto incoming = incoming_transfers_.find(group);
  if (incoming == incoming_transfers_.end()) return;
  logger_.info(
      "installed a snapshot",
      {{"group", group}, {"index", incoming->second.metadata.snapshot.last_included_index}});
  if (incoming->second.send_reply)
    incoming->second.send_reply(make_snapshot_installed_reply(replica.raft()));
  drop_incoming_snapshot(group);
}

inline void SnapshotExchange::on_connection_lost(GroupId group,
                                                 const std::shared_ptr<SnapshotWriter>& writer,
                                                 const std::string& reason) {
  const auto incoming = incoming_transfers_.find(group);
  if (incoming == incoming_transfers_.end() || incoming->second.writer != writer) return;
  logger_.info("the connection for a snapshot broke", {{"group", group}, {"reason", reason}});
  incoming->second.disconnected_at_ms = dependencies_.clock.now_ms();
}

inline void SnapshotExchange::on_receive_failed(GroupId group,
                                                const std::shared_ptr<SnapshotWriter>& writer,
                                                const std::string& reason) {
  const auto incoming = incoming_transfers_.find(group);
  if (incoming == incoming_transfers_.end() || incoming->second.writer != writer) return;
  logger_.warn("a snapshot could not be received", {{"group", group}, {"reason", reason}});
  drop_incoming_snapshot(group);
}

// ---- Deleting a replica -------------------------------------------------------------------------

inline void SnapshotExchange::try_delete_local_replica(GroupId group) {
  // Discard a partly received snapshot, because no leader will send the rest to a removed node.
  // Keep the snapshot if the replica is already empty: this node may be rejoining the shard.
  const auto incoming = incoming_transfers_.find(group);
  if (incoming != incoming_transfers_.end() && incoming->second.is_idle() &&
      !find_replica(group)->raft().is_empty()) {
    drop_incoming_snapshot(group);
  }
  if (incoming_transfers_.contains(group) || groups_building_snapshot_.contains(group)) return;
  // Pause between deletions of replicas. Each deletion briefly stops the writes of all groups, so
  // many in a row would look like a stalled disk.
  if (!pending_replica_deletions_.empty())
    next_replica_deletion_at_ms_ = dependencies_.clock.now_ms() + kMinReplicaDeletionIntervalMs;
  if (dependencies_.clock.now_ms() < next_replica_deletion_at_ms_) return;
  const std::optional<raft::Snapshot> empty_snapshot =
      find_replica(group)->begin_replica_deletion();
  if (!empty_snapshot) return;
  remove_newest_snapshot(group);
  pending_replica_deletions_[group] = {*empty_snapshot};
  install_empty_snapshot(group, *empty_snapshot);
}

inline void SnapshotExchange::install_empty_snapshot(GroupId group,
                                                     const raft::Snapshot& empty_snapshot) {
  const AppliedState applied_state{.applied_index = empty_snapshot.last_included_index,
                                   .applied_term = empty_snapshot.last_included_term,
                                   .configuration_index = empty_snapshot.configuration_index,
                                   .configuration = empty_snapshot.configuration,
                                   .is_replica_dropped = true};
  std::string applied_state_row;
  append_snapshot_row(kAppliedStateRowKey, codec::encode(applied_state), applied_state_row);
  const auto install_or_retry_later = [this, group](
                                          const Result<std::shared_ptr<SnapshotWriter>>& writer) {
    if (writer) return dependencies_.store.install_snapshot(group, *writer);
    logger_.warn("could not delete a replica, trying again",
                 {{"group", group}, {"reason", writer.error().text}});
    pending_replica_deletions_.at(group).retry_at_ms = dependencies_.clock.now_ms() + kRetryDelayMs;
  };
  dependencies_.store.receive_snapshot(
      {group,
       empty_snapshot,
       {},
       0,
       applied_state_row.size(),
       1,
       fnv1a(applied_state_row, kFnv1aOffsetBasis)},
      [this, applied_state_row,
       install_or_retry_later](Result<std::shared_ptr<SnapshotWriter>> writer) {
        Result<void> write_result = writer ? (*writer)->write(applied_state_row) : writer.error();
        if (write_result) write_result = (*writer)->finish();
        if (!write_result) writer = write_result.error();
        dependencies_.post_to_loop([install_or_retry_later, writer = std::move(writer)] {
          install_or_retry_later(writer);
        });
      });
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_SNAPSHOT_EXCHANGE_HPP
