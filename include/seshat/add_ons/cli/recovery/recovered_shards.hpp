// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/recovery/recovered_shards.hpp - reconciles the shards of a surviving node in a recovery.
//
// A disaster recovery rebuilds the cluster from the data of one node. On that node, the logs of the
// shards and of the shard map may end at different points in time. A moved key can therefore be in
// two shards or in none. Likewise, a transaction can be decided in one shard but still open in
// another.
//
//   1. load_and_replay_shard()  applies the whole log of a shard, in memory
//   2. resolve_transactions()   commits a transaction if any shard saw it commit; aborts the rest
//   3. assign_keys_to_shards()  gives each slot and database to the shard that has its newest
//                               complete copy
//
// Threads: one thread makes all calls; they block on disk reads.
#ifndef SESHAT_ADD_ONS_CLI_RECOVERY_RECOVERED_SHARDS_HPP
#define SESHAT_ADD_ONS_CLI_RECOVERY_RECOVERED_SHARDS_HPP

#include <map>
#include <set>
#include <vector>

#include "seshat/cluster/move_plans.hpp"
#include "seshat/cluster/survivor.hpp"
#include "seshat/kv/state_machine.hpp"

namespace seshat {

// Applies the log entries whose index is above `applied_index`, and writes their changes to `rows`.
[[nodiscard]] inline Result<void> replay_log_entries(StateMachine& machine,
                                                     std::span<const raft::Entry> entries,
                                                     Index applied_index, Batch& rows) {
  for (const raft::Entry& entry : entries) {
    if (entry.index <= applied_index) continue;
    DryRunBatch batch(rows);
    if (const auto outcomes = machine.apply(batch, {entry}); !outcomes) return outcomes.error();
    for (const auto& [key, value] : batch.take_changes()) {
      if (value) {
        rows.put(key, *value);
      } else {
        rows.erase(key);
      }
    }
    machine.on_batch_visible();
  }
  return {};
}

// Makes the shards of a surviving node consistent with each other during a recovery.
class ShardReconciler {
 public:
  // Keeps references to `map` and `plan`, both of which the recovery modifies.
  ShardReconciler(ShardMap& map, RecoveryPlan& plan) : shard_map_(map), recovery_plan_(plan) {}

  // Loads the surviving replica of shard `id`, and replays its log.
  [[nodiscard]] Result<void> load_and_replay_shard(GroupId id, const SurvivingNode::Group& group);
  // Finishes the prepared multi-shard transactions: commits those with a surviving commit decision,
  // and aborts the others. Also records which transactions were partly lost.
  [[nodiscard]] Result<void> resolve_transactions();
  // Assigns each slot and database to the shard that has the newest complete copy of its keys. Also
  // raises the map's epoch above every epoch that a shard knows, and fills
  // RecoveryPlan::recovered_groups.
  [[nodiscard]] Result<void> assign_keys_to_shards();

 private:
  using Role = Ownership::Role;

  // The working copy of one shard, on which the recovery replays the shard's log.
  struct ShardWorkingCopy {
    explicit ShardWorkingCopy(const OrderedMap& stored_rows) : rows(stored_rows) {}

    [[nodiscard]] Result<void> apply(std::span<const raft::Entry> entries) {
      if (Result<void> replayed = replay_log_entries(machine, entries, state.applied_index, rows);
          !replayed)
        return replayed;
      const Result<AppliedState> new_state = detail::read_applied_state(rows, kAppliedStateRowKey);
      if (!new_state) return new_state.error();
      state = *new_state;
      ownership = *machine.access_state().current()->ownership;
      return {};
    }

    DryRunBatch rows;
    KeyValueStateMachine machine;
    AppliedState state;
    Ownership ownership;
    // Log entries before this time were compacted away; 0 if the log is complete.
    std::uint64_t log_start_time_ms = 0;
    SlotAndDatabaseBitset stored_slots_and_databases;    // have rows in this shard
    SlotAndDatabaseBitset served_slots_and_databases;    // as of the end of the log
    SlotAndDatabaseBitset assigned_slots_and_databases;  // in the new cluster
  };

  // What the surviving shards know about one multi-shard transaction.
  struct RecoveredTransaction {
    bool is_committed = false;
    std::uint64_t time_ms = 0;
    std::set<GroupId> participating_shards;  // the shards that take part in the transaction
    // The shards whose part of the transaction has survived. Each shard maps to the first Redis key
    // of its part, or to an empty list if the part only reads.
    std::map<GroupId, std::vector<std::string>> first_key_by_surviving_shard;
    std::set<GroupId> finished_shards;
  };

  [[nodiscard]] static Error unreadable_keys_error() {
    return Error{"the keys of a shard can't be read"};
  }

  // Records what a two-phase commit entry in the log of shard `id` reveals about its transaction.
  void record_commit_step(GroupId id, const Operation& operation);
  // Adds the transaction to the reported losses if it committed but is missing from one of its
  // shards.
  void record_if_partly_lost(const RecoveredTransaction& transaction);
  // Computes which slots and databases the shard stores, and which it serves.
  [[nodiscard]] Result<void> find_stored_and_served_keys(GroupId id, ShardWorkingCopy& shard);
  // Returns the shard with the newest data of a slot or database, or null if there is none.
  [[nodiscard]] ShardWorkingCopy* shard_with_newest_copy(SlotOrDatabase unit);
  // Returns whether the slot or database `unit` was empty when it moved to the shard `owner`.
  [[nodiscard]] bool was_empty_when_moved(GroupId owner, SlotOrDatabase unit) const;
  // Makes the shard own exactly its assigned keys, and updates its key counts and the shard map.
  [[nodiscard]] Result<void> rewrite_ownership(
      GroupId id, ShardWorkingCopy& shard, const SlotAndDatabaseBitset& lost_slots_and_databases);
  // Recounts the keys that are assigned to the shard, and stores the counts in the shard's state.
  [[nodiscard]] static Result<void> recount_keys(ShardWorkingCopy& shard);

  ShardMap& shard_map_;
  RecoveryPlan& recovery_plan_;
  const RoutingTable routing_before_recovery_{shard_map_};
  std::map<GroupId, ShardWorkingCopy> shards_;
  std::map<TransactionId, RecoveredTransaction> transactions_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Result<void> ShardReconciler::load_and_replay_shard(GroupId id,
                                                           const SurvivingNode::Group& group) {
  ShardWorkingCopy& shard = shards_.try_emplace(id, *group.rows).first->second;
  if (const auto state = shard.machine.load_state(*group.rows); !state) return state.error();
  shard.machine.on_batch_visible();
  shard.state = group.state;
  if (group.log.base_index != Index{}) shard.log_start_time_ms = group.state.time_ms;
  for (const raft::Entry& entry : group.log.entries) {
    if (entry.type != raft::EntryType::kNormal) continue;
    const Result<Operation> operation = codec::decode_operation(detail::entry_payload(entry));
    if (!operation) return operation.error();
    shard.log_start_time_ms = std::min(shard.log_start_time_ms, operation->time_ms);
    record_commit_step(id, *operation);
  }
  return shard.apply(group.log.entries);
}

// ---- Transactions -------------------------------------------------------------------------------

// Records what a log entry of the shard `id` reveals about a multi-shard transaction. The logs may
// be the only evidence of a commit, because the stored decision is deleted once all shards have
// finished.
inline void ShardReconciler::record_commit_step(GroupId id, const Operation& operation) {
  const std::optional<CommitStep> step = decode_commit_step(operation);
  if (!step) return;
  for (const TransactionId forgotten : step->transactions_to_forget)
    transactions_[forgotten].is_committed = true;
  RecoveredTransaction& transaction = transactions_[step->id];
  if (step->kind == CommitStep::Kind::kFinish && transaction.finished_shards.insert(id).second) {
    transaction.is_committed = transaction.is_committed || step->is_committed;
    if (!transaction.first_key_by_surviving_shard[id].empty() && !step->is_committed)
      transaction.first_key_by_surviving_shard.erase(id);
  }
  if (!step->has_commands()) return;
  transaction.time_ms = operation.time_ms;
  transaction.participating_shards.insert(
      {id, step->decision_shard == GroupId{} ? id : step->decision_shard});
  transaction.participating_shards.insert(step->other_shards.begin(), step->other_shards.end());
  std::vector<std::string>& first_key_if_any = transaction.first_key_by_surviving_shard[id];
  const auto transaction_part = decode_transaction(Args(operation.arguments).subspan(1));
  if (!transaction_part || !read_write_set_of(operation).may_write) return;
  for (const auto& command : transaction_part->commands) {
    const std::vector<std::string_view> command_keys = kv::keys_of(command.args);
    if (first_key_if_any.empty() && !command_keys.empty())
      first_key_if_any.emplace_back(command_keys.front());
  }
}

inline Result<void> ShardReconciler::resolve_transactions() {
  for (auto& [id, shard] : shards_) {
    for (const auto& committed_transaction :
         shard.machine.access_state().current()->committed_transactions)
      transactions_[committed_transaction->step.id].is_committed = true;
  }
  for (auto& [id, shard] : shards_) {
    std::vector<raft::Entry> entries;
    const auto append_step_entry = [&, &state = shard.state](const CommitStep& step) {
      const std::string encoded_step = protobuf::encode<proto::CommitStep>(step);
      entries.push_back(
          {state.applied_term, state.applied_index + entries.size() + 1, raft::EntryType::kNormal,
           std::make_shared<const std::string>(
               codec::encode(Operation{OperationType::kCommitStep, 0, {encoded_step}}))});
    };
    const std::shared_ptr<const ShardAccessState> access_state =
        shard.machine.access_state().current();
    for (const auto& prepared_transaction : access_state->prepared_transactions) {
      RecoveredTransaction& transaction = transactions_[prepared_transaction->step.id];
      transaction.first_key_by_surviving_shard.try_emplace(id);
      append_step_entry({.kind = CommitStep::Kind::kFinish,
                         .id = prepared_transaction->step.id,
                         .is_committed = transaction.is_committed});
    }
    for (const auto& committed_transaction : access_state->committed_transactions)
      append_step_entry({.kind = CommitStep::Kind::kForget,
                         .transactions_to_forget = {committed_transaction->step.id}});
    if (Result<void> applied = shard.apply(entries); !applied) return applied;
  }
  for (const auto& [id, transaction] : transactions_) record_if_partly_lost(transaction);
  return {};
}

inline void ShardReconciler::record_if_partly_lost(const RecoveredTransaction& transaction) {
  if (!transaction.is_committed) return;
  RecoveryLosses::PartlyLostCommand partly_lost_command;
  for (const GroupId id : transaction.participating_shards) {
    if (const auto surviving_shard = transaction.first_key_by_surviving_shard.find(id);
        surviving_shard != transaction.first_key_by_surviving_shard.end()) {
      partly_lost_command.keys.insert(partly_lost_command.keys.end(),
                                      surviving_shard->second.begin(),
                                      surviving_shard->second.end());
    } else if (!shards_.contains(id) || transaction.time_ms >= shards_.at(id).log_start_time_ms) {
      partly_lost_command.lost_shards.push_back(id);
    }
  }
  if (!partly_lost_command.lost_shards.empty() && !partly_lost_command.keys.empty())
    recovery_plan_.losses.partly_lost_commands.push_back(std::move(partly_lost_command));
}

// ---- Keys ---------------------------------------------------------------------------------------

// Computes which slots and databases the shard stores and serves. The rows must be scanned, because
// before version 1.1 a shard did not record which keys it had received.
inline Result<void> ShardReconciler::find_stored_and_served_keys(GroupId id,
                                                                 ShardWorkingCopy& shard) {
  const auto visit = [&](std::string_view row_key, std::string_view, std::string& skip_to) {
    const std::optional<ValueRowKeyParts> key_parts = parse_value_row_key(row_key);
    if (!key_parts) return true;
    const std::uint64_t slot = key_parts->slot_and_hash >> 48;
    if (const auto database =
            shard.state.databases.find_by_storage_number(key_parts->storage_number))
      shard.stored_slots_and_databases.set(slot_or_database_of(*database, static_cast<Slot>(slot)));
    skip_to = key_parts->storage_number == 0
                  ? value_row_key_lower_bound(0, (slot + 1) << 48)
                  : value_row_key_lower_bound(key_parts->storage_number + 1, slot << 48);
    return true;
  };
  if (shard.rows.scan_with_skips(std::string(1, kValueRowPrefix),
                                 std::string(1, kDatabaseValueRowPrefix + 1),
                                 visit) != Lookup::kFound)
    return unreadable_keys_error();
  const Ownership& ownership = shard.ownership;
  SlotAndDatabaseBitset ever_owned_slots_and_databases =
      shard.stored_slots_and_databases | ownership.keys.to_bitset() |
      ownership.ever_received_keys.value_or(KeySet{}).to_bitset();
  const RoutingTable initial_routing(
      initial_shard_map(initial_shard_count(routing_before_recovery_.shard_map())));
  for (SlotOrDatabase unit = 0; unit < kSlotAndDatabaseCount; ++unit) {
    if (initial_routing.shard_of(unit) == id && unit != kSlotCount)
      ever_owned_slots_and_databases.set(unit);
  }
  shard.served_slots_and_databases =
      ever_owned_slots_and_databases & ~ownership.unowned_keys.to_bitset();
  const bool awaits_move_decision = shard_map_.move &&
                                    shard_map_.move->number == ownership.move_number &&
                                    ownership.are_keys_closed;
  const GroupInfo& info = *routing_before_recovery_.find_group(id);
  const bool disagrees_with_map =
      ownership.keys_changed_epoch < info.keys_changed_epoch ||
      (ownership.unowned_keys.to_bitset() & info.owned_keys().to_bitset()).any() ||
      (shard.served_slots_and_databases & shard.stored_slots_and_databases &
       ~info.owned_keys().to_bitset())
          .any();
  if (disagrees_with_map && !awaits_move_decision)
    recovery_plan_.shards_behind_shard_map.push_back(id);
  return {};
}

// Returns the shard with the newest data for a slot or database, or null if no shard has any. If a
// key move was interrupted, the move's target wins only if it has received all rows and the source
// has not recorded a cancellation.
inline ShardReconciler::ShardWorkingCopy* ShardReconciler::shard_with_newest_copy(
    SlotOrDatabase unit) {
  enum CopyFreshness : std::uint8_t { kSourceCopy, kFullyReceivedCopy, kServedCopy };
  ShardWorkingCopy* newest_shard = nullptr;
  std::pair<std::uint64_t, CopyFreshness> newest_move_and_freshness;
  for (auto& [id, shard] : shards_) {
    const Role role = shard.ownership.keys.contains(unit) ? shard.ownership.role : Role::kIdle;
    std::optional<CopyFreshness> freshness;
    if (shard.served_slots_and_databases[unit]) freshness = kServedCopy;
    if (role == Role::kSending || role == Role::kKeeping) freshness = kSourceCopy;
    if (role == Role::kReceiving && shard.ownership.are_keys_closed) freshness = kFullyReceivedCopy;
    if (!freshness ||
        (newest_shard != nullptr &&
         std::pair(shard.ownership.move_number, *freshness) <= newest_move_and_freshness))
      continue;
    newest_shard = &shard;
    newest_move_and_freshness = {shard.ownership.move_number, *freshness};
  }
  return newest_shard;
}

// Returns whether a slot or database without rows is really empty, rather than lost. The answer
// must be inferred from the shards' latest moves, because in version 1.0 a shard did not record
// what was moved to it.
inline bool ShardReconciler::was_empty_when_moved(GroupId owner, SlotOrDatabase unit) const {
  if (!shards_.contains(owner)) return false;
  const Ownership& ownership = shards_.at(owner).ownership;
  if (ownership.unowned_keys.contains(unit) || ownership.move_number == 0 ||
      ownership.keys_changed_epoch < routing_before_recovery_.find_group(owner)->keys_changed_epoch)
    return false;
  return std::ranges::none_of(shards_, [&](const auto& shard_entry) {
    return shard_entry.second.ownership.move_number > ownership.move_number &&
           shard_entry.second.ownership.keys.contains(unit);
  });
}

inline Result<void> ShardReconciler::assign_keys_to_shards() {
  for (auto& [id, shard] : shards_) {
    if (Result<void> scanned = find_stored_and_served_keys(id, shard); !scanned) return scanned;
    shard_map_.epoch =
        std::max({shard_map_.epoch, shard.ownership.move_number + 1,
                  shard.ownership.keys_changed_epoch + 1, shard.ownership.min_routing_epoch + 1});
  }
  SlotAndDatabaseBitset lost_slots_and_databases;
  for (const GroupInfo& owner : routing_before_recovery_.shard_map().shards) {
    owner.owned_keys().for_each_slot_or_database([&](SlotOrDatabase unit) {
      ShardWorkingCopy* shard = shard_with_newest_copy(unit);
      if (shard == nullptr && was_empty_when_moved(owner.id, unit)) shard = &shards_.at(owner.id);
      (shard != nullptr ? shard->assigned_slots_and_databases : lost_slots_and_databases).set(unit);
    });
    if (!shards_.contains(owner.id) &&
        (lost_slots_and_databases & owner.owned_keys().to_bitset()).any())
      recovery_plan_.losses.missing_shards.push_back(owner.id);
  }
  recovery_plan_.losses.lost_keys = KeySet::from_bitset(lost_slots_and_databases);
  std::ranges::max_element(shards_, {}, [](const auto& shard_entry) {
    return shard_entry.second.assigned_slots_and_databases.count();
  })->second.assigned_slots_and_databases |= lost_slots_and_databases;
  for (const auto& [id, shard] : shards_) {
    if (routing_before_recovery_.find_group(id)->is_abandoned)
      recovery_plan_.losses.outdated_keys =
          recovery_plan_.losses.outdated_keys +
          KeySet::from_bitset(shard.assigned_slots_and_databases & ~lost_slots_and_databases);
  }
  const bool must_rewrite_ownership = shard_map_.plan || lost_slots_and_databases.any() ||
                                      std::ranges::any_of(shards_, [](const auto& shard_entry) {
                                        return shard_entry.second.ownership.move_number != 0;
                                      });
  if (must_rewrite_ownership) {
    shard_map_.initial_shard_count = initial_shard_count(shard_map_);
    shard_map_.routing_epoch = shard_map_.key_scope_epoch = shard_map_.epoch;
  }
  for (auto& [id, shard] : shards_) {
    if (Result<void> rewritten = must_rewrite_ownership
                                     ? rewrite_ownership(id, shard, lost_slots_and_databases)
                                     : Result<void>();
        !rewritten)
      return rewritten;
    recovery_plan_.recovered_groups[id] = {shard.state, shard.rows.take_changes()};
  }
  return {};
}

// Makes the shard own exactly its assigned keys, and updates its key counts and the shard map.
// Deletes the leftover rows of the slots in `lost_slots_and_databases`. Rows of slots assigned to
// another shard stay until the restarted node purges them.
inline Result<void> ShardReconciler::rewrite_ownership(
    GroupId id, ShardWorkingCopy& shard, const SlotAndDatabaseBitset& lost_slots_and_databases) {
  const KeySet leftover_keys{KeySet::from_bitset(shard.stored_slots_and_databases &
                                                 shard.assigned_slots_and_databases &
                                                 lost_slots_and_databases)
                                 .slots};
  for (LeftoverRowScanner scanner(leftover_keys);
       !leftover_keys.empty() && !scanner.is_finished();) {
    MovedRows rows;
    if (!scanner.read_next_chunk(shard.rows, 1 << 20, rows)) return unreadable_keys_error();
    for (const MovedRow& row : rows) shard.rows.erase(row.key);
  }
  AppliedState& state = shard.state;
  for (const std::uint32_t database :
       KeySet::from_bitset(shard.stored_slots_and_databases &
                           (~shard.assigned_slots_and_databases | lost_slots_and_databases))
           .databases)
    state.databases[database].storage_number = state.next_storage_number++;
  if ((shard.stored_slots_and_databases &
       (shard.served_slots_and_databases ^ shard.assigned_slots_and_databases))
          .any()) {
    if (Result<void> counted = recount_keys(shard); !counted) return counted;
  }
  for (DatabaseBudget& budget : state.rules.budgets) budget.restart_count(false);
  Ownership ownership;
  ownership.unowned_keys = KeySet::from_bitset(
      (shard.ownership.unowned_keys.to_bitset() | shard.served_slots_and_databases) &
      ~shard.assigned_slots_and_databases);
  ownership.move_number = ownership.keys_changed_epoch = ownership.min_routing_epoch =
      shard_map_.epoch;
  ownership.collection_id_prefix = id.value;
  ownership.keys.slots =
      KeySet::from_bitset(shard.stored_slots_and_databases & ~shard.assigned_slots_and_databases)
          .slots;
  if (!ownership.keys.empty()) ownership.role = Role::kPurging;
  ownership.ever_received_keys = KeySet::from_bitset(shard.assigned_slots_and_databases);
  shard.rows.put(kOwnershipRowKey, protobuf::encode<proto::Ownership>(ownership));
  move_plans::set_shard_keys(
      shard_map_, id, KeySet::from_bitset(shard.assigned_slots_and_databases), shard_map_.epoch);
  return {};
}

inline Result<void> ShardReconciler::recount_keys(ShardWorkingCopy& shard) {
  std::map<std::uint32_t, KeyCount> counts_by_database;
  AppliedState& state = shard.state;
  state.databases.for_each(
      [&](std::uint32_t database, const DatabaseState&) { counts_by_database[database]; });
  bool ok = true;
  const auto visit = [&](std::string_view row_key, std::string_view encoded_value) {
    const std::optional<ValueRowKeyParts> key_parts = parse_value_row_key(row_key);
    StoredValue value;
    ok = key_parts && decode_value_row(encoded_value, value) == Lookup::kFound;
    const auto database =
        ok ? state.databases.find_by_storage_number(key_parts->storage_number) : std::nullopt;
    if (!database ||
        !shard
             .assigned_slots_and_databases[slot_or_database_of(*database, slot_of(key_parts->key))])
      return ok;
    ++counts_by_database[*database].key_count;
    if (value.expires_at_ms) ++counts_by_database[*database].expiring_key_count;
    return true;
  };
  if (shard.rows.scan(std::string(1, kValueRowPrefix), std::string(1, kDatabaseValueRowPrefix + 1),
                      visit) != Lookup::kFound ||
      !ok)
    return unreadable_keys_error();
  state.key_count = state.expiring_key_count = 0;
  for (const auto& [database, count] : counts_by_database) {
    state.key_count += count.key_count;
    state.expiring_key_count += count.expiring_key_count;
    if (database != 0)
      state.databases[database] = {state.databases.storage_number(database), count.key_count,
                                   count.expiring_key_count};
  }
  return {};
}

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_CLI_RECOVERY_RECOVERED_SHARDS_HPP
