// SPDX-License-Identifier: Apache-2.0
// seshat/format/shard_steps.hpp - log entries and records for moving keys and for two-phase commit.
//
// The numbers of all enums are stored, and must never change.
//
// Threads: none inside.
#ifndef SESHAT_FORMAT_SHARD_STEPS_HPP
#define SESHAT_FORMAT_SHARD_STEPS_HPP

#include <compare>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/format/protobuf.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

// ---- Moves (kv/shards/move_steps.hpp) -----------------------------------------------------------

// The number of keys in one database.
struct KeyCount {
  std::uint32_t database = 0;
  std::uint64_t key_count = 0;
  std::uint64_t expiring_key_count = 0;  // number of keys with a time to live
  DataSize size = {};                    // since 2.0; 0: unknown
};

// One log entry of the protocol that moves keys from a source shard to a target shard.
struct MoveStep {
  enum class Kind : std::uint8_t {
    // Steps in the log of the source shard
    kSend = 1,
    kClose = 2,
    kReopen = 3,
    // Steps in the log of the target shard
    kReceive = 4,
    kRows = 5,
    kComplete = 6,
    // Steps in the logs of both shards
    kFinish = 7,
    kPurge = 8,
    kPurged = 9,
    kRelease = 10,  // since 1.1: the source may now delete the moved rows
  };

  Kind kind = Kind::kSend;
  std::uint64_t move_number = 0;   // the move's id (Move::number)
  std::uint64_t sender_token = 0;  // a random id of the process that sends the rows
  std::uint64_t sequence = 0;      // sequence number among the steps sent to this shard
  KeySet keys = {};  // the keys that move; set in kSend, kClose, kReceive and kComplete steps
  // A shard map epoch: ShardMap::key_scope_epoch in a kSend step, and ShardMap::routing_epoch in a
  // kFinish step.
  std::uint64_t routing_epoch = 0;
  // The target shard; set in kReceive steps and, since 1.1, in kFinish steps.
  GroupId target_shard = {};
  // In a kReceive step: the target adopts the source's Lua functions.
  bool is_target_shard_new = false;
  std::string rows = {};           // the rows of a kRows or kPurge step (kv/shards/moved_rows.hpp)
  std::uint64_t time_ms = 0;       // in a kComplete step: the clock of the source shard
  bool is_move_committed = false;  // in a kFinish step: whether the move succeeded
  // The target shard's key counts; set in the source's kFinish.
  std::vector<KeyCount> moved_key_counts = {};
  std::string rules = {};     // in a kComplete step: the source's encoded DatabaseRules
  GroupId source_shard = {};  // in a kComplete step, since 2.0
};

// Records which keys a shard serves, and the state of the shard's latest move.
struct Ownership {
  enum class Role : std::uint8_t {
    kIdle = 0,
    kSending = 1,
    kReceiving = 2,
    kPurging = 3,
    // Since 1.1: the source keeps the moved rows, because some replica of the target shard may not
    // have them yet.
    kKeeping = 4,
  };

  // The keys that have moved out of this shard, or are still moving in. The shard hides them from
  // clients. Keys that were never in this shard are not listed, because no shard map routes their
  // requests here.
  KeySet unowned_keys;
  std::uint64_t keys_changed_epoch = 0;  // ShardMap::epoch when the shard last gained or lost keys
  // The oldest ShardMap::epoch that this shard accepts. Requests that were routed with an older map
  // are refused.
  std::uint64_t min_routing_epoch = 0;
  // A tag in the ids of new collections, so that the ids of different shards do not collide
  // (Keyspace::set_collection_id_prefix()).
  std::uint64_t collection_id_prefix = 0;

  std::uint64_t move_number = 0;  // the id of the shard's latest move (Move::number)
  // The shard's role in its latest move.
  Role role = Role::kIdle;
  KeySet keys;  // the keys of the latest move
  // Requests for `keys` must wait until the move commits or is cancelled.
  bool are_keys_closed = false;
  std::uint64_t sender_token = 0;  // a random id of the process that sends the rows
  std::uint64_t last_step_sequence = 0;
  // A hash of the moving databases' storage numbers, taken when the move began. A flush assigns a
  // new storage number, so a different hash shows that a database was flushed during the move.
  std::uint64_t storage_numbers_hash = 0;
  // The number of keys that have reached the target shard, by database.
  std::vector<KeyCount> moved_key_counts;

  // The remaining fields were added in release 1.1.
  std::optional<KeySet> ever_received_keys;  // all keys that have ever moved to this shard
  GroupId target_shard;  // the shard that received the keys; set if `role` is kKeeping

  // Returns whether the shard takes part in a key move that it has not committed or cancelled yet.
  [[nodiscard]] bool has_undecided_move() const {
    return role == Role::kSending || role == Role::kReceiving;
  }
};

// ---- Transactions (kv/shards/commit_steps.hpp) --------------------------------------------------

struct TransactionId {
  std::uint64_t timestamp = 0;  // increases with each transaction that the coordinator starts
  std::uint64_t coordinator_token = 0;  // a random id of the coordinator's process

  friend auto operator<=>(const TransactionId&, const TransactionId&) = default;
};

// One log entry of the two-phase commit of a transaction over several shards.
struct CommitStep {
  enum class Kind : std::uint8_t {
    // Steps in the logs of the participating shards
    kPrepare = 1,
    kFinish = 2,
    // Steps in the log of the shard that decides the transaction
    kCommit = 3,
    kAbort = 4,
    kForget = 5,
  };

  Kind kind = Kind::kPrepare;
  TransactionId id = {};
  // In a kPrepare step: the shard that decides whether the transaction commits. If 0, the step is
  // not part of a client's transaction; it locks the whole shard for a backup.
  GroupId decision_shard = {};
  std::vector<GroupId> other_shards = {};  // in a kCommit step: the other participating shards
  // The transaction requires that none of its keys exist (MSETNX).
  bool only_if_keys_absent = false;
  bool is_committed = false;  // in a kFinish step: true to commit, false to abort
  // Finished transactions. The shard no longer needs to remember whether they committed.
  std::vector<TransactionId> transactions_to_forget = {};
  // The transaction's priority in lock conflicts (node/lock_queue.hpp). It is set in kPrepare and
  // kCommit steps since release 1.1.
  std::uint64_t lock_priority = 0;
  // Whether the transaction runs one command on all shards, as FLUSHALL does. If so, an error
  // in any shard aborts the transaction. Added in release 1.1.
  bool is_broadcast = false;
  // Since 1.2: how much longer than usual a prepared shard waits for the decision.
  std::uint64_t extra_timeout_ms = 0;
  bool is_slow = false;  // since 1.2: its commands have StepBudget::kLarge
  // Since 2.0, for the feed. In a kCommit step: those of `other_shards` that write. In a kPrepare
  // step: the shard itself, if it writes.
  std::vector<GroupId> writing_shards = {};

  // Returns whether this kind of step carries the transaction's commands for its shard.
  [[nodiscard]] bool has_commands() const {
    return kind == Kind::kPrepare || kind == Kind::kCommit;
  }
};

// The stored record of a prepared transaction, or of the decision to commit or abort one.
struct TransactionRow {
  // The index of the log entry that wrote this record.
  Index index;
  std::uint64_t time_ms = 0;
  // The encoded Operation that prepared or decided the transaction.
  std::string_view operation;
  std::uint64_t feed_offset = 0;  // the end of the shard's feed before that entry
};

[[nodiscard]] constexpr bool is_two_phase_commit_step(OperationType type) {
  return type == OperationType::kCommitStep || type == OperationType::kCommitScripts;
}

// Returns whether `operation` is a step of two-phase commit that carries no commands, such as
// kFinish or kAbort. A node proposes these steps even during shutdown, so that no keys stay locked.
[[nodiscard]] inline bool is_transaction_cleanup_step(const Operation& operation) {
  return operation.type == OperationType::kCommitStep && operation.arguments.size() == 1;
}

// Decodes the CommitStep in `operation`. Returns nullopt if the operation is damaged or has another
// type.
[[nodiscard]] inline std::optional<CommitStep> decode_commit_step(const Operation& operation) {
  CommitStep step;
  const bool ok = is_two_phase_commit_step(operation.type) && !operation.arguments.empty() &&
                  protobuf::decode<proto::CommitStep>(operation.arguments[0], step) &&
                  step.kind >= CommitStep::Kind::kPrepare && step.kind <= CommitStep::Kind::kForget;
  return ok ? std::optional(std::move(step)) : std::nullopt;
}

// Decodes the MoveStep in `operation`. Returns nullopt if there is no valid one.
[[nodiscard]] inline std::optional<MoveStep> decode_move_step(const Operation& operation) {
  MoveStep step;
  const bool ok =
      operation.type == OperationType::kMoveStep && operation.arguments.size() == 1 &&
      protobuf::decode<proto::MoveStep>(operation.arguments[0], step) && step.keys.is_valid() &&
      step.kind >= MoveStep::Kind::kSend && step.kind <= MoveStep::Kind::kRelease &&
      std::ranges::all_of(step.moved_key_counts,
                          [](const KeyCount& count) { return count.database < kMaxDatabases; });
  return ok ? std::optional(std::move(step)) : std::nullopt;
}

}  // namespace seshat

#endif  // SESHAT_FORMAT_SHARD_STEPS_HPP
