// SPDX-License-Identifier: Apache-2.0
// seshat/node/moves.hpp - the tasks that a node runs when keys move between shards.
//
//   task                    runs on                            what the task does
//   MoveSender              the sender named in the shard map  copies the keys (move_sender.hpp)
//   MoveFinisher            the leader of the system group     tells both shards the move's result
//   MoveFinisher            each replica of the two shards     the same after 1 s, as a fallback
//   MovedRowsRetentionTask  the leader of the shard that ends  allows the old rows to be deleted
//                           up without the keys
//   UnownedRowsPurger       the same leader                    deletes the old rows
//
// The source shard does not delete the moved rows at once. A node may have replicas of both shards,
// and its replica of the target may lag. If the old rows were deleted, that node would have no copy
// of the keys. Running `seshat recover` on that node would then lose the keys. So the source waits
// until each such node has the new copy or is unreachable. The wait also ends after ten minutes, or
// when the shard's next move starts.
//
// Threads: the event loop only.
#ifndef SESHAT_NODE_MOVES_HPP
#define SESHAT_NODE_MOVES_HPP

#include <map>
#include <memory>

#include "seshat/node/client_store.hpp"
#include "seshat/node/move_sender.hpp"

namespace seshat {

// Tells the source and target shards of a key move whether the move succeeded or was cancelled. The
// task repeats this step until the shard has deleted the rows that it does not own. If the shard
// keeps those rows for a lagging node, the task stops waiting after a few seconds.
class MoveFinisher final : public MoveTask {
 public:
  // Creates the task for the move in `shard_map`. Normally the system group's leader runs this
  // task. A fallback task (`is_fallback`) starts a second later, and does not wait until old rows
  // are deleted.
  MoveFinisher(const Environment& environment, const ShardMap& shard_map, bool is_fallback)
      : MoveTask(environment, shard_map.move->number),
        finish_step_{.kind = Kind::kFinish,
                     .routing_epoch = shard_map.routing_epoch,
                     .is_move_committed = shard_map.move->decision == Move::Decision::kMoved},
        shards_to_notify_{shard_map.move->from, shard_map.move->to},
        is_fallback_(is_fallback) {
    if (is_fallback) pause_for_ms(1'000);
    if (finish_step_.is_move_committed) std::swap(shards_to_notify_[0], shards_to_notify_[1]);
    finish_step_.target_shard = shard_map.move->to;
  }

  [[nodiscard]] bool is_done() const { return shards_to_notify_.empty(); }

 private:
  // Tells the next shard in `shards_to_notify_` that the move of keys has ended. Stops this task
  // after the last shard.
  void start_next_action() override {
    is_done() ? stop() : propose_step(shards_to_notify_.front(), finish_step_);
  }
  // Handles a shard's reply to the step that finishes the move. Returns false to retry the step.
  bool try_accept_step_outcome(GroupId shard, const Outcome* outcome) override {
    constexpr std::uint64_t kMaxLaggingNodeWaitMs = 3'000;
    MoveStep decoded_reply;
    if (!store_.routing_table().find_group(shard)->is_abandoned) {
      if (outcome == nullptr || !protobuf::decode<proto::MoveStep>(outcome->reply, decoded_reply))
        return false;
      const auto old_rows_state = is_fallback_ ? Outcome::UnownedRowsState::kGone
                                               : outcome->detail_as<Outcome::UnownedRowsState>();
      if (old_rows_state == Outcome::UnownedRowsState::kPurging ||
          (old_rows_state == Outcome::UnownedRowsState::kKept &&
           now_ms() < wait_started_at_ms_ + kMaxLaggingNodeWaitMs))
        return false;
    }
    finish_step_.moved_key_counts = decoded_reply.moved_key_counts;
    shards_to_notify_.pop_front();
    return true;
  }

  // The log entry that tells both shards how the key move has ended.
  MoveStep finish_step_;
  const std::uint64_t wait_started_at_ms_ = now_ms();
  std::deque<GroupId> shards_to_notify_;  // the shard that now owns the keys comes first
  const bool is_fallback_;
};

// Cleans up a shard after keys have moved to another shard. The task allows the old rows to be
// deleted when no node needs them any more. It also informs a shard that has missed the end of a
// move.
class MovedRowsRetentionTask final : public MoveTask {
 public:
  // Creates the task. `are_old_rows_needed(target)` must return whether some node still lacks the
  // moved keys in shard `target`.
  MovedRowsRetentionTask(const Environment& environment, GroupId shard, const Ownership& ownership,
                         std::function<bool(GroupId)> are_old_rows_needed)
      : MoveTask(environment, ownership.move_number),
        shard_(shard),
        are_old_rows_needed_(std::move(are_old_rows_needed)) {}

 private:
  // The longest time for which a shard keeps the rows of moved keys for a lagging node.
  static constexpr std::uint64_t kMaxRowRetentionMs = 600'000;

  void start_next_action() override {
    const Ownership& ownership = key_ownership_of(shard_);
    const ShardMap& shard_map = store_.routing_table().shard_map();
    if (ownership.role == Ownership::Role::kKeeping) {
      const bool is_shard_in_newer_move =
          shard_map.move && shard_map.move->number > move_number() &&
          (shard_map.move->from == shard_ || shard_map.move->to == shard_);
      if (is_shard_in_newer_move || now_ms() > retention_started_at_ms_ + kMaxRowRetentionMs ||
          !are_old_rows_needed_(ownership.target_shard))
        propose_step(shard_, {.kind = Kind::kRelease});
      return;
    }
    retention_started_at_ms_ = now_ms();
    if (ownership.role == Ownership::Role::kSending &&
        store_.routing_table().find_group(shard_)->is_abandoned)
      return finish_abandoned_shard_move();
    // After `seshat recover --shards`, this shard may still wait for a move that the shard map no
    // longer lists. Cancel that move. Its keys can't have moved, or the recovery would have refused
    // to run.
    const bool has_move_ended = shard_map.epoch > move_number() &&
                                (!shard_map.move || shard_map.move->number != move_number());
    if (has_move_ended) propose_step(shard_, {.kind = Kind::kFinish});
  }

  // Finishes a move of keys on its source shard, which the cluster no longer uses. The move counts
  // as successful, because the cluster abandons a shard only after all its keys have moved.
  void finish_abandoned_shard_move() {
    const auto applied_state =
        detail::read_applied_state(*store_.live_shard(shard_).rows, kAppliedStateRowKey);
    if (!applied_state) return;
    MoveStep step{.kind = Kind::kFinish,
                  .routing_epoch = store_.routing_table().shard_map().routing_epoch,
                  .is_move_committed = true};
    applied_state->databases.for_each([&](std::uint32_t database, const DatabaseState&) {
      const DatabaseState database_state = database_state_of(*applied_state, database);
      if (database_state.key_count != 0)
        step.moved_key_counts.push_back(
            {database, database_state.key_count, database_state.expiring_key_count});
    });
    propose_step(shard_, step);
  }
  bool try_accept_step_outcome(GroupId /*shard*/, const Outcome* outcome) override {
    if (outcome != nullptr) pause_for_ms(kMinTickIntervalMs);
    return outcome != nullptr;
  }

  const GroupId shard_;
  const std::function<bool(GroupId)> are_old_rows_needed_;
  std::uint64_t retention_started_at_ms_ = now_ms();
};

// Deletes the rows of keys that the shard does not own.
class UnownedRowsPurger final : public MoveTask {
 public:
  UnownedRowsPurger(const Environment& environment, GroupId shard, const Ownership& ownership)
      : MoveTask(environment, ownership.move_number),
        shard_(shard),
        leftover_row_scanner_(ownership.keys) {}

 private:
  // Each disk scan reads enough rows to fill this many log entries.
  static constexpr std::size_t kLogEntriesPerScan = 8;

  void start_next_action() override {
    if (!rows_to_delete_.empty())
      return propose_step(shard_,
                          {.kind = Kind::kPurge, .rows = take_encoded_rows(rows_to_delete_)});
    if (has_read_failed_) return stop();
    if (leftover_row_scanner_.is_finished()) return propose_step(shard_, {.kind = Kind::kPurged});
    // Passing 0 selects the adaptive rate limit. A fixed limit in MB/s would have little effect,
    // because deleting rows sends only their keys.
    if (is_rate_limited(0)) return;
    read_in_background(
        shard_,
        leftover_row_scanner_.has_started() ? DiskReadKind::kManyLookups : DiskReadKind::kScan,
        [this](const OrderedMap& shard_rows) {
          return leftover_row_scanner_.read_next_chunk(
              shard_rows, kLogEntriesPerScan * chunk_size_bytes_, rows_to_delete_);
        });
  }
  bool try_accept_step_outcome(GroupId /*shard*/, const Outcome* outcome) override {
    if (outcome != nullptr && outcome->kind != Outcome::Kind::kOk) stop();
    return outcome != nullptr;
  }
  const GroupId shard_;
  LeftoverRowScanner leftover_row_scanner_;
  MovedRows rows_to_delete_;
};

// Runs this node's tasks for moving keys between shards.
class MoveRunner final : private MoveHost {
 public:
  struct Environment {
    const Clock& clock;
    const Storage& storage;
    const LocalGroups& groups;
    ClusterMember& local_member;
    Logger logger;
    std::uint64_t min_free_disk_bytes;    // disk space to keep free (limits.min_free_disk_mb)
    std::size_t chunk_size_bytes;         // approximate bytes of rows per log entry
    std::uint64_t rate_limit_mb_per_sec;  // the setting cluster.move_mb_per_sec
  };

  // Creates the runner of this node's key moves. `process_token` is a random id of this process. A
  // changed token shows that the sending node has restarted during a move.
  MoveRunner(Environment environment, ClientStore& store, std::uint64_t process_token)
      : environment_(std::move(environment)),
        store_(store),
        task_environment_{store, *this, callback_waiters_, environment_.chunk_size_bytes},
        process_token_(process_token) {}

  // Sets the rate limit for moves; see LocalNode::set_move_rate_limit.
  void set_rate_limit(std::uint64_t mb_per_sec, std::function<Histogram()> get_latency_histogram) {
    rate_limit_mb_per_sec_ = mb_per_sec;
    get_latency_histogram_ = std::move(get_latency_histogram);
  }

  [[nodiscard]] bool is_idle() const {
    return !sender_ && !finisher_ && !fallback_finisher_ && purgers_by_shard_.empty() &&
           row_retention_tasks_.empty() && !has_pending_key_moves(shard_map());
  }
  // Returns the progress of the key move that this node is sending, or nullopt if there is none.
  [[nodiscard]] std::optional<MoveReport> outgoing_move_report() const {
    return sender_ ? std::optional(sender_->progress_report()) : std::nullopt;
  }

  // Returns how many bytes a key move between shards may write to this node's disk, or 0 if that is
  // unknown. A move leaves 1.5 times `min_free_disk_bytes` free, so that clients can still write.
  [[nodiscard]] std::uint64_t local_usable_disk_bytes() const {
    const std::uint64_t free_bytes = environment_.storage.stats().free_disk_bytes;
    const std::uint64_t reserved_bytes = environment_.min_free_disk_bytes / 2 * 3;
    return free_bytes == 0 ? 0 : std::max(free_bytes, reserved_bytes + 1) - reserved_bytes;
  }

  // Checks the progress of the outgoing key move, and starts or stops each shard's cleanup tasks.
  void tick() {
    if (sender_) sender_->fail_if_stuck();
    for (const Shard* shard : environment_.groups.shards()) {
      const std::shared_ptr<const ShardAccessState> access_state = shard->access_state().current();
      const Ownership& ownership = *access_state->ownership;
      const bool is_shard_leader = shard->raft().is_leader();
      run_or_stop_shard_task(purgers_by_shard_, *shard,
                             is_shard_leader && ownership.role == Ownership::Role::kPurging);
      run_or_stop_shard_task(row_retention_tasks_, *shard,
                             is_shard_leader && (ownership.role == Ownership::Role::kKeeping ||
                                                 ownership.has_undecided_move()),
                             [this, shard, move_number = ownership.move_number](GroupId target) {
                               return any_node_lacks_moved_keys(*shard, target, move_number);
                             });
    }
  }

  // Starts, runs and stops the tasks of the current move. Returns true if this node should send its
  // status to its peers now. Call it in each iteration of the event loop, unless is_idle().
  [[nodiscard]] bool run_move_tasks() {
    const Move& move = shard_map().move ? *shard_map().move : default_instance<Move>();
    const bool is_move_undecided = move.decision == Move::Decision::kNone;
    const std::uint64_t outgoing_move_number =
        is_move_undecided && move.sender == environment_.local_member.id() ? move.number : 0;
    if (sender_ && sender_->move_number() != outgoing_move_number)
      sender_->stop_recording_changes();
    run_or_stop_task(sender_, outgoing_move_number, move, process_token_);
    const bool is_system_group_leader = environment_.local_member.raft().is_leader();
    run_or_stop_task(finisher_, !is_move_undecided && is_system_group_leader ? move.number : 0,
                     shard_map(), false);
    const bool needs_fallback_finisher =
        !is_move_undecided && !is_system_group_leader &&
        (is_awaiting_move_result(move.from, move) || is_awaiting_move_result(move.to, move));
    run_or_stop_task(fallback_finisher_, needs_fallback_finisher ? move.number : 0, shard_map(),
                     true);
    if (is_system_group_leader &&
        std::exchange(announced_map_epoch_, shard_map().epoch) != shard_map().epoch)
      announce_shard_map(move);
    if (finisher_ && finisher_->is_done())
      environment_.local_member.placement().on_move_finished(move.number);
    for (const auto& [shard, purger] : purgers_by_shard_) purger->run_next_step();
    const bool has_received_keys =
        move.decision == Move::Decision::kMoved &&
        environment_.groups[move.to].last_received_move_number() == move.number;
    if (has_received_keys && std::exchange(last_received_move_number_, move.number) != move.number)
      return true;
    if (!sender_) return false;
    const MoveReport& move_report = sender_->progress_report();
    environment_.local_member.placement().on_move_report(move_report);
    if (move_report.state == MoveReport::State::kCopying ||
        std::exchange(last_reported_move_number_, outgoing_move_number) == outgoing_move_number)
      return false;
    if (!move_report.problem.empty())
      environment_.logger.warn("a move will be repeated",
                               {{"move", outgoing_move_number}, {"reason", move_report.problem}});
    return true;
  }

 private:
  [[nodiscard]] const ShardMap& shard_map() const {
    return environment_.local_member.routing().shard_map();
  }
  // ---- MoveHost

  [[nodiscard]] std::uint64_t now_ms() const override { return environment_.clock.now_ms(); }
  [[nodiscard]] ClientActivity client_activity() const override {
    const Histogram latencies = get_latency_histogram_ ? get_latency_histogram_() : Histogram();
    ClientActivity activity{store_.client_read_count(), latencies.count(), latencies.sum_us()};
    for (const Shard* shard : environment_.groups.shards())
      activity.request_count += shard->raft().last_applied().value;
    return activity;
  }
  // Returns the rate limit for moving keys (cluster.move_mb_per_sec).
  [[nodiscard]] std::uint64_t rate_limit_mb_per_sec() const override {
    return rate_limit_mb_per_sec_;
  }
  [[nodiscard]] bool has_system_group_leader() const override {
    return environment_.local_member.placement().leader(kSystemGroup) != NodeId{};
  }
  // Returns how many bytes of moved keys fit on the disks of a majority of the shard's replicas. A
  // node whose space is unknown counts as having unlimited space.
  [[nodiscard]] std::uint64_t usable_disk_bytes(GroupId shard) const override {
    std::vector<NodeId> nodes = store_.routing_table().find_group(shard)->replicas;
    if (nodes.empty()) nodes = environment_.local_member.raft().configuration().voters;
    std::vector<std::uint64_t> usable_bytes_per_node;
    for (const NodeId node : nodes) {
      const PeerStatuses::StatusReport* last_report =
          environment_.local_member.peer_statuses().last_status_report(node);
      std::uint64_t usable_bytes =
          last_report != nullptr ? last_report->status.disk_bytes_for_moves : 0;
      if (node == environment_.local_member.id()) usable_bytes = local_usable_disk_bytes();
      usable_bytes_per_node.push_back(usable_bytes != 0 ? usable_bytes : UINT64_MAX);
    }
    std::ranges::sort(usable_bytes_per_node, std::greater<>());
    return usable_bytes_per_node.empty() ? 0
                                         : usable_bytes_per_node[usable_bytes_per_node.size() / 2];
  }
  // Estimates the size of `keys` on disk. Assumes that keys are of equal size and spread evenly
  // over the slots.
  [[nodiscard]] std::uint64_t estimate_move_size_bytes(GroupId shard,
                                                       const KeySet& keys) const override {
    const auto applied_state =
        detail::read_applied_state(*store_.live_shard(shard).rows, kAppliedStateRowKey);
    if (!applied_state || applied_state->key_count == 0) return 0;
    const std::size_t shard_slot_count =
        KeySet{store_.routing_table().find_group(shard)->slots}.to_bitset().count();
    std::uint64_t estimated_key_count = database_state_of(*applied_state, 0).key_count *
                                        KeySet{keys.slots}.to_bitset().count() /
                                        std::max<std::size_t>(shard_slot_count, 1);
    for (const std::uint32_t database : keys.databases)
      estimated_key_count += database_state_of(*applied_state, database).key_count;
    return environment_.storage.data_size_bytes(shard) / applied_state->key_count *
           estimated_key_count;
  }
  // Returns the object that records writes to the shard's keys while they are being moved.
  [[nodiscard]] MoveChangeRecorder& move_change_recorder(GroupId shard) override {
    return environment_.groups[shard].move_change_recorder();
  }
  // Returns the last applied log index of this node's replica of the shard.
  [[nodiscard]] Index applied_index(GroupId shard) const override {
    return environment_.groups[shard].raft().last_applied();
  }
  // Asks the local replica of `shard` to catch up with its leader, without waiting for the result.
  void request_catch_up(GroupId shard) override {
    store_.notify_when_caught_up(shard, callback_waiters_.create_waiter([](const Outcome*) {}));
  }

  // ---- Tasks

  // Returns whether `shard` takes part in `move` and has not yet learned the move's result.
  [[nodiscard]] bool is_awaiting_move_result(GroupId shard, const Move& move) const {
    const Ownership& ownership = *store_.access_state(shard).current()->ownership;
    return ownership.move_number == move.number && ownership.has_undecided_move();
  }

  // Returns whether some node still lacks the moved keys in its replica of `target`. `shard` is the
  // move's source. Only this node and the source's reachable followers are checked.
  [[nodiscard]] bool any_node_lacks_moved_keys(const Shard& shard, GroupId target,
                                               std::uint64_t move_number) const {
    if (environment_.groups.find(target) == nullptr) return true;
    if (environment_.local_member.placement().has_local_replica(target) &&
        environment_.groups[target].last_received_move_number() < move_number)
      return true;
    return std::ranges::any_of(shard.raft().peers(), [&](const raft::PeerStatus& peer) {
      const PeerStatuses::StatusReport* last_report =
          environment_.local_member.peer_statuses().last_status_report(peer.id);
      if (last_report == nullptr || !environment_.local_member.can_reach(peer.id)) return false;
      const auto target_status =
          std::ranges::find(last_report->status.groups, target, &GroupStatus::group);
      return target_status == last_report->status.groups.end() ||
             (!target_status->lacks_replica && target_status->received_move_number < move_number);
    });
  }

  // Runs `task` for the key move `move_number`, and creates the task if needed. First stops and
  // removes a task that belongs to another move. If `move_number` is 0, only removes the task.
  template <class Task, class... Arguments>
  void run_or_stop_task(std::shared_ptr<Task>& task, std::uint64_t move_number,
                        const Arguments&... arguments) {
    if (task && task->move_number() != move_number) std::exchange(task, nullptr)->stop();
    if (!task && move_number != 0) task = std::make_shared<Task>(task_environment_, arguments...);
    if (task) task->run_next_step();
  }
  // Runs the task in `tasks` that handles the shard's latest key move. If `should_run` is false,
  // stops and removes that task instead.
  template <class Task, class... Arguments>
  void run_or_stop_shard_task(std::map<GroupId, std::shared_ptr<Task>>& tasks, const Shard& shard,
                              bool should_run, const Arguments&... arguments) {
    if (!should_run && tasks.empty()) return;
    const Ownership& ownership = *shard.access_state().current()->ownership;
    run_or_stop_task(tasks[shard.id()], should_run ? ownership.move_number : 0, shard.id(),
                     ownership, arguments...);
    if (!should_run) tasks.erase(shard.id());
  }

  // Sends the system group's commit index to all peers, so that they apply the new shard map at
  // once. Otherwise their clients would wait until the next heartbeat. Also logs the move's result,
  // if any.
  void announce_shard_map(const Move& move) {
    for (const raft::PeerStatus& peer : environment_.local_member.raft().peers())
      environment_.local_member.replica().send_commit_index(peer.id);
    if (move.decision == Move::Decision::kNone) return;
    environment_.logger.info(
        move.decision == Move::Decision::kMoved ? "keys have moved" : "a move was cancelled",
        {{"move", move.number},
         {"keys", move.keys.to_string()},
         {"from", move.from},
         {"to", move.to}});
  }

  const Environment environment_;
  ClientStore& store_;
  CallbackWaiters callback_waiters_;
  const MoveTask::Environment task_environment_;
  const std::uint64_t process_token_;
  std::uint64_t rate_limit_mb_per_sec_ = environment_.rate_limit_mb_per_sec;
  std::function<Histogram()> get_latency_histogram_;  // unset if no Redis server is running
  // The task that copies moving keys to their target shard; null unless this node is the sender.
  std::shared_ptr<MoveSender> sender_;
  // The task that tells the source and target shards whether the move has succeeded.
  std::shared_ptr<MoveFinisher> finisher_;
  // Does the work of `finisher_` on a node that does not lead the system group. This task exists
  // only while the source or target shard waits for the move's result.
  std::shared_ptr<MoveFinisher> fallback_finisher_;
  // For each shard, the task that deletes the rows of keys that the shard does not own.
  std::map<GroupId, std::shared_ptr<UnownedRowsPurger>> purgers_by_shard_;
  // For each shard, the task that allows old rows to be deleted after keys have moved.
  std::map<GroupId, std::shared_ptr<MovedRowsRetentionTask>> row_retention_tasks_;
  // The number of the latest key move that this node has fully received. When the number changes,
  // this node sends its status to its peers.
  std::uint64_t last_received_move_number_ = 0;
  // The shard map's epoch at the last call of announce_shard_map().
  std::uint64_t announced_map_epoch_ = 0;
  // The last move for which `sender_` has reported success or failure.
  std::uint64_t last_reported_move_number_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_NODE_MOVES_HPP
