// SPDX-License-Identifier: Apache-2.0
// seshat/kv/shards/move_steps.hpp - applies the log entries that move keys between shards.
//
//   source  kSend  [kClose kReopen]...  kClose          kFinish  kRelease  [kPurge... kPurged]
//   target  kReceive  kRows...          kRows kComplete kFinish
//                                                      ^ the shard map commits or cancels the move
//
// kClose blocks ("closes") access to the moving keys, and kReopen allows it again. kPurge deletes
// the rows that a move leaves behind: in the source, or in the target if the move was cancelled.
// Any step may arrive twice or late. node/move_sender.hpp describes the whole move.
//
// Invariants:
// 1. A shard takes part in one move at a time, and each move has a higher number than the last.
// 2. Keys are closed only while their move is undecided, and never while they are locked.
// 3. Only kFinish changes which shard serves a key.
//
// Outcomes: kOk:      the step was applied, now or earlier.
//           kAborted: the move can't succeed.
//           kRetry:   the step must be sent again later.
//           kFinish returns the counts of moved keys, and whether rows remain to be deleted.
// Threads:  the thread that applies entries.
#ifndef SESHAT_KV_SHARDS_MOVE_STEPS_HPP
#define SESHAT_KV_SHARDS_MOVE_STEPS_HPP

#include <algorithm>
#include <string>

#include "seshat/cluster/replica_io.hpp"
#include "seshat/kv/shards/access_state_writer.hpp"
#include "seshat/kv/shards/moved_rows.hpp"

namespace seshat {

// Applies one log entry of a move of keys between shards.
class MoveStepApplier {
 public:
  MoveStepApplier(Keyspace& keyspace, AppliedState& state, AccessStateWriter& access_state_writer)
      : keyspace_(keyspace),
        rows_(keyspace.unbudgeted_rows()),
        applied_state_(state),
        access_state_writer_(access_state_writer),
        ownership_(*access_state_writer->ownership) {}

  [[nodiscard]] Result<Outcome> apply(const Operation& operation) {
    const std::optional<MoveStep> step = decode_move_step(operation);
    if (!step) return Error{"a step of a move is damaged"};
    keyspace_.add_written_bytes(step->rows.size());
    Outcome outcome =
        step->kind == Kind::kFinish ? finish_move(*step) : Outcome{apply_non_finish_step(*step)};
    const Ownership& old_ownership = *access_state_writer_->ownership;
    raft::require(ownership_.move_number == old_ownership.move_number ||
                      (ownership_.move_number > old_ownership.move_number &&
                       old_ownership.role == Role::kIdle),
                  "a shard has left a move that has not ended");
    raft::require(!ownership_.are_keys_closed || ownership_.has_undecided_move(),
                  "keys stay closed after their move");
    raft::require(ownership_.keys_changed_epoch == old_ownership.keys_changed_epoch ||
                      step->kind == Kind::kFinish,
                  "keys have moved without a decision");
    if (!keyspace_.failed()) access_state_writer_.set_ownership(std::move(ownership_), rows_);
    return outcome;
  }

 private:
  using Kind = MoveStep::Kind;
  using Role = Ownership::Role;
  using UnownedRowsState = Outcome::UnownedRowsState;
  static constexpr Outcome::Kind kStepDone = Outcome::Kind::kOk;
  // The outcome of a move step that is refused, for example because it is out of sequence.
  static constexpr Outcome::Kind kStepRefused = Outcome::Kind::kAborted;

  [[nodiscard]] Outcome::Kind apply_non_finish_step(const MoveStep& step) {
    const bool is_first_step = step.kind == Kind::kSend || step.kind == Kind::kReceive;
    // Each entry must be able to append its events, so a database with a stream can't be split.
    if ((step.kind == Kind::kSend || step.kind == Kind::kClose) && !step.keys.slots.empty() &&
        find_by_database(applied_state_.rules.event_streams, 0) != nullptr)
      return kStepRefused;
    if (is_first_step && step.move_number > ownership_.move_number) return begin_move(step);
    if (step.move_number != ownership_.move_number) return kStepRefused;
    if (step.kind == Kind::kPurge || step.kind == Kind::kPurged) return purge_listed_rows(step);
    if (step.kind == Kind::kRelease) return start_deleting_kept_rows();
    const bool is_move_undecided = ownership_.has_undecided_move();
    if (!is_move_undecided || step.sender_token != ownership_.sender_token ||
        hash_moving_storage_numbers() != ownership_.storage_numbers_hash)
      return kStepRefused;
    if (step.sequence <= ownership_.last_step_sequence) return kStepDone;
    // A gap in the sequence numbers means that log entries were lost in a disaster recovery.
    if (step.sequence != ownership_.last_step_sequence + 1) return kStepRefused;
    if (step.kind == Kind::kClose &&
        access_state_writer_->is_locked(read_write_set_of(ownership_.keys)))
      return Outcome::Kind::kRetry;
    // Do not complete the move while this shard has prepared a FLUSHALL but not yet run it. The
    // source shard may have flushed already and then accepted new keys. Those keys have been copied
    // here, and the pending flush would wrongly delete them.
    if (step.kind == Kind::kComplete &&
        access_state_writer_->is_locked({read_write_set_of(ownership_.keys).keys}))
      return Outcome::Kind::kRetry;
    ownership_.last_step_sequence = step.sequence;
    ownership_.are_keys_closed = step.kind == Kind::kClose || step.kind == Kind::kComplete;
    // Advance to the source shard's time. Otherwise keys that have expired in the source would
    // reappear.
    applied_state_.time_ms = std::max(applied_state_.time_ms, step.time_ms);
    if (step.kind == Kind::kComplete) adopt_rules_of_source(step);
    for_each_row_in_step(step, [this](MovedRow& row) { apply_received_row(row); });
    return kStepDone;
  }

  // Makes this shard the source or the target of a key move. Returns kRetry if the shard is busy
  // with another move or an import.
  [[nodiscard]] Outcome::Kind begin_move(const MoveStep& step) {
    if (ownership_.role != Role::kIdle || applied_state_.is_importing) return Outcome::Kind::kRetry;
    ownership_.move_number = step.move_number;
    ownership_.keys = step.keys;
    ownership_.sender_token = step.sender_token;
    ownership_.last_step_sequence = step.sequence;
    ownership_.storage_numbers_hash = hash_moving_storage_numbers();
    ownership_.moved_key_counts.clear();
    ownership_.role = step.kind == Kind::kSend ? Role::kSending : Role::kReceiving;
    ownership_.min_routing_epoch = std::max(ownership_.min_routing_epoch, step.routing_epoch);
    if (step.kind == Kind::kSend) return kStepDone;
    ownership_.unowned_keys = ownership_.unowned_keys + step.keys;
    ownership_.collection_id_prefix = step.target_shard.value;
    if (step.is_target_shard_new) erase_scripts_and_functions();
    return kStepDone;
  }
  // Returns a hash of the moving databases' storage numbers, to detect a flush during the move.
  // FLUSHDB and FLUSHALL assign new numbers, and so change the hash.
  [[nodiscard]] std::uint64_t hash_moving_storage_numbers() const {
    std::uint64_t hash = 0;
    for (const auto& [storage_number, database] :
         databases_containing(ownership_.keys, applied_state_))
      hash = hash * kSplitmix64Step + storage_number;
    return hash;
  }
  // A new shard does not know the budgets yet. They can't change while the keys are closed.
  void adopt_rules_of_source(const MoveStep& step) {
    const std::optional<DatabaseRules> rules = codec::decode_database_rules(step.rules);
    if (!rules) return keyspace_.mark_read_failed();
    adopt_rules(applied_state_, *rules);
    if (keyspace_.feed() != nullptr)
      keyspace_.feed()->add_note("after " + std::to_string(step.source_shard.value) + " " +
                                 std::to_string(rules->feed.end_offset));
    for (KeyCount& moved_count : ownership_.moved_key_counts) {
      // If the source has not counted all keys, some collections have arrived without their size.
      const DatabaseBudget* budget = find_by_database(rules->budgets, moved_count.database);
      if (budget != nullptr && !budget->is_counted()) moved_count.size = {};
    }
  }
  // Deletes all scripts and functions. A shard that is being reused may still hold outdated ones.
  void erase_scripts_and_functions() {
    ScriptStore scripts(rows_);
    FunctionStore functions(rows_);
    scripts.erase_all();
    functions.erase_all();
    if (!functions.save() || scripts.failed() || functions.failed()) keyspace_.mark_read_failed();
  }

  // ---- Rows
  template <class Visit>
  void for_each_row_in_step(const MoveStep& step, Visit visit) {
    MovedRow row;
    for (collections::ByteReader in(step.rows); !in.at_end() && !keyspace_.failed();)
      row.decode_from(in) ? visit(row) : keyspace_.mark_read_failed();
  }
  // Returns the counter of moved keys in `database`. Creates it if needed.
  [[nodiscard]] KeyCount& moved_key_count_for(std::uint32_t database) {
    const auto found =
        std::ranges::find(ownership_.moved_key_counts, database, &KeyCount::database);
    return found != ownership_.moved_key_counts.end()
               ? *found
               : ownership_.moved_key_counts.emplace_back(KeyCount{database});
  }
  // Writes or erases a row that the source shard has sent. Shards have different storage numbers
  // for the same database, so the number in the row key is replaced by this shard's.
  void apply_received_row(MovedRow& row) {
    const std::uint32_t storage_number = applied_state_.databases.storage_number(row.database);
    if (const std::optional<ValueRowKeyParts> key_parts = parse_value_row_key(row.key)) {
      return apply_received_value_row(
          value_row_key_lower_bound(storage_number, key_parts->slot_and_hash)
              .append(key_parts->key),
          row, storage_number);
    }
    if (row.key[0] == kScriptRowPrefix && row.value) {
      ScriptStore scripts(rows_);
      scripts.add(row.key.substr(1), *row.value, static_cast<ScriptStore::Origin>(row.database));
      if (scripts.failed()) keyspace_.mark_read_failed();
      return;
    }
    if (is_page_or_garbage_row(row.key))
      row.key.replace(kStorageNumberOffsetInPageKey, 4, to_big_endian(storage_number).data() + 4,
                      4);
    row.value ? rows_.put(row.key, *row.value) : rows_.erase(row.key);
  }
  // Stores or deletes the main row of a key that is moving to this shard. `storage_number`
  // identifies the key's database in this shard.
  void apply_received_value_row(const std::string& row_key, const MovedRow& row,
                                std::uint32_t storage_number) {
    KeyCount& moved_count = moved_key_count_for(row.database);
    StoredValue value;
    const Lookup old_row_lookup =
        values_detail::read_and_decode_row(rows_, row_key, encoded_value_buffer_, value);
    if (old_row_lookup != Lookup::kFound && old_row_lookup != Lookup::kAbsent)
      return keyspace_.mark_read_failed();
    if (old_row_lookup == Lookup::kFound)
      update_counts_and_expiry_index(row_key, value, -1, moved_count);
    if (!row.value) return rows_.erase(row_key);
    if (decode_value_row(*row.value, value) != Lookup::kFound) return keyspace_.mark_read_failed();
    update_counts_and_expiry_index(row_key, value, 1, moved_count);
    const std::optional<std::string> renumbered_collection =
        replace_storage_number(value, storage_number);
    if (renumbered_collection) value.data = *renumbered_collection;
    value.mod_index = keyspace_.entry_index();
    codec::encode(value, encoded_value_buffer_);
    rows_.put(row_key, encoded_value_buffer_);
  }
  // Updates the key counts and the expiry index for a key that is added (`count_delta` is 1) or
  // removed (`count_delta` is -1).
  void update_counts_and_expiry_index(std::string_view value_row_key, const StoredValue& value,
                                      std::int64_t count_delta, KeyCount& moved_count) {
    moved_count.key_count += static_cast<std::uint64_t>(count_delta);
    // A size that misses some keys stays 0.
    const bool has_size =
        moved_count.size.bytes != 0 || (count_delta > 0 && moved_count.key_count == 1);
    if (has_size && applied_state_.cluster_version >= ClusterVersion::k2_0) {
      const DataSize size = size_of_key(parse_value_row_key(value_row_key)->key, value);
      if (count_delta > 0) {
        moved_count.size.add(size);
      } else {
        moved_count.size.subtract(size);
      }
    }
    if (value.expires_at_ms)
      moved_count.expiring_key_count += static_cast<std::uint64_t>(count_delta);
    if (expiry_index_time_ms(value) == 0) return;
    std::string expiry_row_key;
    build_expiry_row_key(expiry_index_time_ms(value), value_row_key, expiry_row_key);
    count_delta > 0 ? rows_.put(expiry_row_key, {}) : rows_.erase(expiry_row_key);
  }
  // Copies the value's data and replaces the database number in its collection headers.
  // Returns nullopt for a plain string, which has no header.
  [[nodiscard]] static std::optional<std::string> replace_storage_number(
      const StoredValue& value, std::uint32_t storage_number) {
    if (value.type == ValueType::kString) return std::nullopt;
    std::string_view collection_body = value.data;
    std::string metadata(collections::collection_detail::consume_metadata_prefix(collection_body));
    if (has_field_expiry_times(value)) {
      collections::FieldExpiryTimes field_expiries = field_expiry_times(value);
      const std::string renumbered_sorted_set = collections::replace_header_database_number(
          field_expiries.encoded_fields_by_expiry, storage_number);
      field_expiries.encoded_fields_by_expiry = renumbered_sorted_set;
      metadata = field_expiries.encoded();
    }
    std::string prefixed_metadata;
    collections::collection_detail::append_metadata(prefixed_metadata, metadata);
    return prefixed_metadata +
           collections::replace_header_database_number(collection_body, storage_number);
  }

  // ---- After the move was committed or cancelled
  [[nodiscard]] Outcome finish_move(const MoveStep& step) {
    // If the move has not begun here, record its number, so that it can't begin later.
    if (step.move_number > ownership_.move_number && ownership_.role == Role::kIdle) {
      ownership_.move_number = step.move_number;
      ownership_.moved_key_counts.clear();
    }
    if (step.move_number > ownership_.move_number && !ownership_.has_undecided_move())
      return {.kind = Outcome::Kind::kReply, .detail = UnownedRowsState::kPurging};
    if (step.move_number != ownership_.move_number) return {kStepRefused};
    if (ownership_.has_undecided_move()) {
      const bool is_source = std::exchange(ownership_.role, Role::kIdle) == Role::kSending;
      ownership_.are_keys_closed = false;
      if (keyspace_.feed() != nullptr) keyspace_.feed()->add_note("moved");
      if (step.is_move_committed) transfer_key_ownership(step, is_source);
      if (step.is_move_committed == is_source && ownership_.role != Role::kKeeping)
        start_deleting_unowned_rows();
    }
    const UnownedRowsState unowned_rows_state =
        ownership_.role == Role::kKeeping ? UnownedRowsState::kKept : UnownedRowsState::kPurging;
    return {
        .kind = Outcome::Kind::kReply,
        .reply = protobuf::encode<proto::MoveStep>(
            MoveStep{.moved_key_counts = ownership_.moved_key_counts}),
        .detail = ownership_.role == Role::kIdle ? UnownedRowsState::kGone : unowned_rows_state};
  }

  // Records that the moved keys have left this shard (if `is_source`) or now belong to it.
  void transfer_key_ownership(const MoveStep& step, bool is_source) {
    ownership_.unowned_keys = is_source ? ownership_.unowned_keys + ownership_.keys
                                        : ownership_.unowned_keys - ownership_.keys;
    ownership_.keys_changed_epoch = step.routing_epoch;
    if (is_source) ownership_.moved_key_counts = step.moved_key_counts;
    if (step.target_shard != GroupId{} && is_source) {
      ownership_.role = Role::kKeeping;
      ownership_.target_shard = step.target_shard;
    } else if (step.target_shard != GroupId{}) {
      ownership_.ever_received_keys =
          ownership_.ever_received_keys.value_or(KeySet{}) + ownership_.keys;
    }
    for (const KeyCount& moved_count : ownership_.moved_key_counts) {
      const DatabaseState database_state_before =
          database_state_of(applied_state_, moved_count.database);
      keyspace_.select(moved_count.database);
      keyspace_.adjust_key_count(is_source
                                     ? -static_cast<std::int64_t>(std::min(
                                           moved_count.key_count, database_state_before.key_count))
                                     : static_cast<std::int64_t>(moved_count.key_count));
      keyspace_.adjust_expiring_key_count(
          is_source ? -static_cast<std::int64_t>(std::min(moved_count.expiring_key_count,
                                                          database_state_before.expiring_key_count))
                    : static_cast<std::int64_t>(moved_count.expiring_key_count));
      transfer_size(moved_count, is_source);
    }
    if (DatabaseBudget* budget = find_by_database(applied_state_.rules.budgets, 0)) {
      const std::uint32_t moved_slot_count = ownership_.keys.slot_count();
      if (is_source) budget->slot_count -= std::min(budget->slot_count, moved_slot_count);
      if (!is_source && budget->slot_count != 0) budget->slot_count += moved_slot_count;
    }
    keyspace_.report_all_keys_changed();
    if (is_source) return;
    keyspace_.schedule_expiry_scan(0);
    // Invalidate earlier WATCHes of absent keys. Such a key may have been created and deleted in
    // the source shard, and EXEC could not detect that here.
    if (applied_state_.removal_tracking_start_index != Index{})
      applied_state_.removal_tracking_start_index = keyspace_.entry_index();
  }
  // Adds moved keys to the size of the selected database, or subtracts them.
  void transfer_size(const KeyCount& moved_count, bool is_source) {
    DatabaseBudget* budget = keyspace_.database_budget();
    if (budget == nullptr || moved_count.key_count == 0) return;
    if (moved_count.size.bytes == 0 || !budget->is_counted() || keyspace_.key_count() == 0) {
      budget->restart_count(keyspace_.key_count() == 0);
    } else if (is_source) {
      budget->size.subtract(moved_count.size);
    } else {
      budget->size.add(moved_count.size);
    }
  }
  // Starts deleting the rows that this shard has kept after their keys moved to another shard.
  [[nodiscard]] Outcome::Kind start_deleting_kept_rows() {
    if (ownership_.role != Role::kKeeping) return kStepDone;
    ownership_.role = Role::kIdle;
    start_deleting_unowned_rows();
    return kStepDone;
  }

  // Starts deleting the rows that the move has left behind in this shard. A database that is now
  // empty is simply flushed. Other databases are purged row by row.
  void start_deleting_unowned_rows() {
    for (const KeyCount& moved_count : ownership_.moved_key_counts) {
      if (database_state_of(applied_state_, moved_count.database).key_count != 0) {
        ownership_.role = Role::kPurging;
        continue;
      }
      applied_state_.purged_row_count += moved_count.key_count;
      keyspace_.select(moved_count.database);
      keyspace_.assign_new_storage_number();
    }
  }
  // Deletes the rows listed in `step`, which a key move has left behind in this shard.
  [[nodiscard]] Outcome::Kind purge_listed_rows(const MoveStep& step) {
    if (ownership_.role != Role::kPurging) return kStepRefused;
    for_each_row_in_step(step, [this](const MovedRow& row) {
      rows_.erase(row.key);
      ++applied_state_.purged_row_count;
    });
    if (step.kind == Kind::kPurged) ownership_.role = Role::kIdle;
    return kStepDone;
  }

  Keyspace& keyspace_;
  Batch& rows_;
  AppliedState& applied_state_;
  AccessStateWriter& access_state_writer_;
  Ownership ownership_;
  std::string encoded_value_buffer_;
};

}  // namespace seshat

#endif  // SESHAT_KV_SHARDS_MOVE_STEPS_HPP
