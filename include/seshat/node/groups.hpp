// SPDX-License-Identifier: Apache-2.0
// seshat/node/groups.hpp - the Raft groups that a node has opened, and what they do together.
//
//   end_loop_iteration()  All shards that this node leads send their new proposals together, or all
//                         wait for more (node/delays.hpp). They thus share one sync and message.
//   append()              All groups share one disk, so a large write delays each of them.
//
// Threads: the event loop only. Needs: node/shard.hpp.
#ifndef SESHAT_NODE_GROUPS_HPP
#define SESHAT_NODE_GROUPS_HPP

#include <cstddef>
#include <cstdint>
#include <deque>
#include <optional>
#include <utility>
#include <vector>

#include "seshat/cluster/replica.hpp"
#include "seshat/format/records.hpp"
#include "seshat/node/delays.hpp"
#include "seshat/node/shard.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// The Raft groups that this node has opened.
class LocalGroups final : public LogStore {
 public:
  LocalGroups(Storage& storage, const NodeClock& clock) : storage_(storage), clock_(clock) {}

  Shard& make_shard(GroupId id, const Shard::Environment& environment) {
    return owned_shards_.emplace_back(id, environment);
  }
  // Registers a group that has started.
  void add(Group& group) {
    groups_.push_back(groups_by_id_.at(group.replica().group().value) = &group);
    replicas_[group.replica().group()] = &group.replica();
    if (group.replica().group_kind() == GroupKind::kData)
      shards_.push_back(&(*this)[group.replica().group()]);
    if (is_stopping_) group.begin_stop();
  }

  // Returns the group, or null if it is not open.
  [[nodiscard]] Group* find(GroupId id) const {
    return id.value < kMaxGroups ? groups_by_id_[id.value] : nullptr;
  }
  [[nodiscard]] const std::map<GroupId, Replica*>& replicas() const { return replicas_; }
  [[nodiscard]] Replica& replica(GroupId id) const { return *replicas_.at(id); }
  // Returns the shards: the groups that store Redis keys.
  [[nodiscard]] const std::vector<Shard*>& shards() const { return shards_; }
  [[nodiscard]] Shard& operator[](GroupId id) const {
    return static_cast<Shard&>(*groups_by_id_.at(id.value));
  }
  // Returns the sum of `getter` over all shards.
  [[nodiscard]] std::uint64_t sum_over_shards(std::uint64_t (Shard::*getter)() const) const {
    std::uint64_t sum = 0;
    for (const auto& shard : shards_) sum += (*shard.*getter)();
    return sum;
  }

  // ---- the event loop
  // If applying an entry has written much data, tells all groups to expect a slow disk. Otherwise
  // they could mistake the busy disk for a stalled one.
  void extend_timeouts_after_large_apply() {
    for (const auto& shard : shards_)
      warn_groups_of_large_write(shard->take_largest_write_bytes(), {});
  }
  // Makes each idle leader do a test write if the node's pending disk work has made no progress for
  // a while. Without a write, an idle leader would not notice that its disk has stalled. Call this
  // function every tick. `is_reading_metadata` means that the membership and shard map are being
  // read from the disk.
  void probe_disk_if_stalled(bool is_reading_metadata) {
    constexpr std::uint64_t kStallBeforeProbeMs = 2'000;
    bool has_pending_disk_work = is_reading_metadata;
    std::uint64_t disk_progress_counter = 0;
    for (const Group* group : groups_) {
      const raft::Raft& raft = group->raft();
      has_pending_disk_work =
          has_pending_disk_work || raft.disk_stalled() || raft.last_applied() < raft.commit_index();
      disk_progress_counter += raft.last_applied().value + raft.durable_index().value;
    }
    if (std::exchange(last_disk_progress_counter_, disk_progress_counter) !=
            disk_progress_counter ||
        !has_pending_disk_work)
      last_disk_progress_at_ms_ = clock_.now_ms();
    if (clock_.now_ms() < last_disk_progress_at_ms_ + kStallBeforeProbeMs) return;
    last_disk_progress_at_ms_ = clock_.now_ms();
    for (Group* group : groups_) group->replica().probe_disk_for_stall();
  }
  void end_loop_iteration() {
    const bool may_delay_proposals = should_delay_proposals();
    for (Group* group : groups_) group->end_loop_iteration(may_delay_proposals);
  }
  // Returns the time at which delayed proposals are due. Call end_loop_iteration() by then to send
  // them. Returns nullopt if no proposal is delayed.
  [[nodiscard]] std::optional<BatchingPolicy::Clock::time_point> batch_deadline() const {
    return batching_policy_.deadline();
  }
  // Sets whether the machine is short of CPU time. If it is, writes are delayed to form batches.
  void set_cpu_saturated(bool is_saturated) { batching_policy_.set_enabled(is_saturated); }
  [[nodiscard]] const BatchingPolicy& batching_policy() const { return batching_policy_; }
  // Begins the shutdown: all groups refuse proposals from now on.
  void begin_stop() {
    is_stopping_ = true;
    for (Group* group : groups_) group->begin_stop();
  }

  // ---- LogStore
  void append(GroupId group, raft::Write write) override {
    warn_groups_of_large_write(write.size_bytes(), group);
    storage_.append(group, std::move(write));
  }
  void fetch(GroupId group, raft::Fetch fetch) override { storage_.fetch(group, fetch); }

 private:
  // Returns whether new proposals should wait for a larger batch. The decision uses the combined
  // entry counts of all shards that this node leads.
  [[nodiscard]] bool should_delay_proposals() {
    BatchingPolicy::LogIndexes summed_indexes{};
    std::uint64_t led_shards_mask = 0;  // bit mask of the shards that this node leads
    for (const auto& shard : shards_) {
      const raft::Raft& raft = shard->raft();
      if (!raft.is_leader() || is_stopping_) continue;
      led_shards_mask |= std::uint64_t{1} << shard->id().value;
      summed_indexes.commit_index += raft.commit_index().value;
      summed_indexes.last_dispatched_index += raft.handed_out_index().value;
      summed_indexes.last_index += raft.log().last_index().value;
    }
    if (std::exchange(previous_led_shards_mask_, led_shards_mask) != led_shards_mask)
      batching_policy_.reset();
    return led_shards_mask != 0 &&
           batching_policy_.should_wait_for_more_writes(summed_indexes, clock_.steady_now());
  }
  // Warns the groups of a large write, so that they do not mistake the busy disk for a stalled one.
  // `skipped_group` is not warned.
  void warn_groups_of_large_write(std::size_t size_bytes, std::optional<GroupId> skipped_group) {
    constexpr std::size_t kLargeWriteBytes = 1 << 20;
    if (size_bytes < kLargeWriteBytes) return;
    for (const auto& [id, replica] : replicas_) {
      if (id != skipped_group) replica->on_disk_write_by_other_group(size_bytes);
    }
  }

  Storage& storage_;
  const NodeClock& clock_;
  std::deque<Shard> owned_shards_;
  std::vector<Shard*> shards_;
  std::vector<Group*> groups_;
  std::array<Group*, kMaxGroups> groups_by_id_{};
  std::map<GroupId, Replica*> replicas_;
  BatchingPolicy batching_policy_;
  std::uint64_t previous_led_shards_mask_ = 0;
  // Sum of all applied and durable indexes at the last tick.
  std::uint64_t last_disk_progress_counter_ = 0;
  std::uint64_t last_disk_progress_at_ms_ = clock_.now_ms();
  bool is_stopping_ = false;
};

}  // namespace seshat

#endif  // SESHAT_NODE_GROUPS_HPP
