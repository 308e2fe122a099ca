// SPDX-License-Identifier: Apache-2.0
// seshat/kv/system_state_machine.hpp - applies the log of the system group.
//
// That log holds the cluster's members and its shard map. The column family system_data has three
// records: "applied", "membership" and "shardmap".
//
// Threads: as in kv/state_machine.hpp.
#ifndef SESHAT_KV_SYSTEM_STATE_MACHINE_HPP
#define SESHAT_KV_SYSTEM_STATE_MACHINE_HPP

#include <string>
#include <string_view>
#include <vector>

#include "seshat/kv/state_machine.hpp"

namespace seshat {

// The state machine of the system group: the cluster's members, and the slots of each group.
class SystemStateMachine final : public StateMachine {
 public:
  using StateMachine::apply;
  [[nodiscard]] Result<std::vector<Outcome>> apply(Batch& batch,
                                                   const std::vector<raft::Entry>& entries,
                                                   const ApplyOptions& options) override;
  [[nodiscard]] Result<AppliedState> load_state(const OrderedMap& map) override;
  void on_batch_visible() override { digest_tracker_.publish_batch(); }
  [[nodiscard]] const StateDigestTracker& digest_tracker() const { return digest_tracker_; }
  // These two functions return the values that load_state() has read, without later changes.
  [[nodiscard]] const std::optional<ClusterMembership>& restored_membership() const {
    return restored_membership_;
  }
  [[nodiscard]] const std::optional<ShardMap>& restored_shard_map() const {
    return restored_shard_map_;
  }

 private:
  [[nodiscard]] Result<Outcome> apply_entry(Batch& batch, const raft::Entry& entry);
  [[nodiscard]] Result<Outcome> set_membership(Batch& batch, std::string_view encoded_membership);
  [[nodiscard]] Result<Outcome> set_shard_map(Batch& batch, std::string_view encoded_shard_map);

  AppliedState state_;
  StateDigestTracker digest_tracker_;
  std::optional<ClusterMembership> restored_membership_;
  std::optional<ShardMap> restored_shard_map_;
};

inline Result<AppliedState> SystemStateMachine::load_state(const OrderedMap& map) {
  Result<AppliedState> state = detail::read_applied_state(map, kSystemAppliedStateKey);
  if (!state) return state;
  Result<std::optional<ClusterMembership>> membership = read_membership(map);
  if (!membership) return membership.error();
  Result<std::optional<ShardMap>> shard_map = read_shard_map(map);
  if (!shard_map) return shard_map.error();
  state_ = *state;
  digest_tracker_.reset_to_state(state_);
  restored_membership_ = std::move(*membership);
  restored_shard_map_ = std::move(*shard_map);
  return state;
}

inline Result<std::vector<Outcome>> SystemStateMachine::apply(
    Batch& batch, const std::vector<raft::Entry>& entries, const ApplyOptions& options) {
  const auto apply_and_hash = [&](const raft::Entry& entry, BatchCost&) {
    HashingBatch hashing_batch(batch);
    Result<Outcome> outcome = apply_entry(hashing_batch, entry);
    digest_tracker_.set_entry_changes_hash(hashing_batch.changes_hash());
    return outcome;
  };
  return detail::apply_entry_batch(batch, entries, state_, digest_tracker_, kSystemAppliedStateKey,
                                   options, apply_and_hash);
}

inline Result<Outcome> SystemStateMachine::apply_entry(Batch& batch, const raft::Entry& entry) {
  Result<Operation> operation = codec::decode_operation(detail::entry_payload(entry));
  if (!operation) return operation.error();
  if (operation->arguments.size() != 1) return Error{"a system operation has one argument"};
  state_.time_ms = std::max(state_.time_ms, operation->time_ms);
  switch (operation->type) {
    case OperationType::kSetMembership:
      return set_membership(batch, operation->arguments[0]);
    case OperationType::kSetShardMap:
      return set_shard_map(batch, operation->arguments[0]);
    default:
      return Error{"operation type " + std::to_string(static_cast<int>(operation->type)) +
                   " does not belong to the system group"};
  }
}

// Stores a new membership and returns 1. If the new membership's version does not directly follow
// the stored version, stores nothing and returns 0. That happens if two leaders have each proposed
// a change. The proposer then retries.
inline Result<Outcome> SystemStateMachine::set_membership(Batch& batch,
                                                          std::string_view encoded_membership) {
  Result<ClusterMembership> new_membership = codec::decode_membership(encoded_membership);
  if (!new_membership) return new_membership.error();
  Result<std::optional<ClusterMembership>> stored_membership = read_membership(batch);
  if (!stored_membership) return stored_membership.error();
  const std::uint64_t stored_version =
      *stored_membership ? (*stored_membership)->membership_version : 0;
  const bool is_next_version = new_membership->membership_version == stored_version + 1;
  if (is_next_version) batch.put(kMembershipKey, encoded_membership);
  return Outcome{Outcome::Kind::kInteger, is_next_version ? 1 : 0, {}};
}

// Stores a new shard map. Checks first that the record can be decoded, because a node can't restart
// with an unreadable shard map.
inline Result<Outcome> SystemStateMachine::set_shard_map(Batch& batch,
                                                         std::string_view encoded_shard_map) {
  const Result<ShardMap> shard_map = codec::decode_shard_map(encoded_shard_map);
  if (!shard_map) return shard_map.error();
  batch.put(kShardMapKey, encoded_shard_map);
  return Outcome{};
}

}  // namespace seshat

#endif  // SESHAT_KV_SYSTEM_STATE_MACHINE_HPP
