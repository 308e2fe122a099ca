// SPDX-License-Identifier: Apache-2.0
// seshat/format/shard_steps.hpp - the log entries of moves and of transactions over several shards,
// and what a shard stores about them.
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

// ---- Moves (kv/shards/move_steps.hpp) ------------------------------------------------------------

struct KeyCount {
  std::uint32_t database = 0;
  std::uint64_t keys = 0;
  std::uint64_t expiring = 0;
};

struct MoveStep {
  enum class Kind : std::uint8_t {
    // For the source
    kSend = 1,
    kClose = 2,
    kReopen = 3,
    // For the target
    kReceive = 4,
    kRows = 5,
    kComplete = 6,
    // For both
    kFinish = 7,
    kPurge = 8,
    kPurged = 9,
    kRelease = 10,  // since 1.1, for the source
  };

  Kind kind = Kind::kSend;
  std::uint64_t move = 0;
  std::uint64_t token = 0;            // random, of the sender's process
  std::uint64_t sequence = 0;         // counts the sender's steps for this shard
  KeySet keys = {};                   // kSend, kClose, kReceive, kComplete
  std::uint64_t layout = 0;           // kSend: ShardMap::rules_since; kFinish: ShardMap::layout
  GroupId target = {};                // kReceive; since 1.1 also kFinish
  bool is_new_shard = false;          // kReceive: it gets the functions of the source
  std::string rows = {};              // kRows, kPurge; see kv/shards/moved_rows.hpp
  std::uint64_t time_ms = 0;          // kComplete: that of the source
  bool has_moved = false;             // kFinish
  std::vector<KeyCount> counts = {};  // kFinish: the target replies them, and the source gets them
};

// Which keys a shard serves, and its last move.
struct Ownership {
  enum class Role : std::uint8_t {
    kIdle = 0,
    kSending = 1,
    kReceiving = 2,
    kPurging = 3,
    kKeeping = 4,  // since 1.1: the keys have moved, but some node may not have their new copy yet
  };

  // Keys that it has given away, or does not have yet. Their rows are invisible. Keys that it has
  // never had to do with are not listed, because no map has ever routed them here.
  KeySet absent;
  std::uint64_t changed_in = 0;   // the layout in which it last gained or lost keys
  std::uint64_t rules_since = 0;  // requests of older layouts are refused
  std::uint64_t id_tag = 0;       // see Keyspace::tag_collections()

  std::uint64_t move = 0;
  Role role = Role::kIdle;
  KeySet keys;
  bool is_closed = false;  // the map may decide at any moment, so requests for `keys` wait
  std::uint64_t token = 0;
  std::uint64_t sequence = 0;
  std::uint64_t numbers = 0;     // changes when one of the databases is emptied
  std::vector<KeyCount> counts;  // of each database for which rows have arrived

  // Since 1.1
  std::optional<KeySet> received;  // all keys that moves have ever given to it
  GroupId kept_for;                // kKeeping: the target

  [[nodiscard]] bool awaits_decision() const {
    return role == Role::kSending || role == Role::kReceiving;
  }
};

// ---- Transactions (kv/shards/commit_steps.hpp) ---------------------------------------------------

struct TransactionId {
  std::uint64_t stamp = 0;   // rises with each transaction of a coordinator
  std::uint64_t origin = 0;  // random, of the coordinator's process

  friend auto operator<=>(const TransactionId&, const TransactionId&) = default;
};

struct CommitStep {
  enum class Kind : std::uint8_t {
    // For participants
    kPrepare = 1,
    kFinish = 2,
    // For the home shard
    kCommit = 3,
    kAbort = 4,
    kForget = 5,
  };

  Kind kind = Kind::kPrepare;
  TransactionId id = {};
  GroupId home = {};                 // kPrepare; 0: it only locks the whole shard, for a backup
  std::vector<GroupId> others = {};  // kCommit
  bool needs_absent_keys = false;    // kPrepare and kCommit of MSETNX
  bool is_committed = false;         // kFinish
  std::vector<TransactionId> forgotten = {};
  std::uint64_t rank = 0;  // since 1.1, kPrepare and kCommit; see node/lock_queue.hpp
  // Since 1.1: it is one command for all shards, and an error in any of them aborts it.
  bool is_broadcast = false;

  [[nodiscard]] bool has_commands() const {
    return kind == Kind::kPrepare || kind == Kind::kCommit;
  }
};

// The row of a prepared transaction, or of a decision.
struct TransactionRow {
  Index index;
  std::uint64_t time_ms = 0;
  std::string_view operation;
};

[[nodiscard]] constexpr bool is_commit_step(OperationType type) {
  return type == OperationType::kCommitStep || type == OperationType::kCommitScripts;
}

// A node that is stopping still proposes these, so that it leaves no locks behind.
[[nodiscard]] inline bool ends_transaction(const Operation& operation) {
  return operation.type == OperationType::kCommitStep && operation.arguments.size() == 1;
}

// nullopt: the operation is damaged, or of another type.
[[nodiscard]] inline std::optional<CommitStep> commit_step_of(const Operation& operation) {
  CommitStep step;
  const bool ok = is_commit_step(operation.type) && !operation.arguments.empty() &&
                  protobuf::decode<proto::CommitStep>(operation.arguments[0], step) &&
                  step.kind >= CommitStep::Kind::kPrepare && step.kind <= CommitStep::Kind::kForget;
  return ok ? std::optional(std::move(step)) : std::nullopt;
}

[[nodiscard]] inline std::optional<MoveStep> move_step_of(const Operation& operation) {
  MoveStep step;
  const bool ok =
      operation.type == OperationType::kMoveStep && operation.arguments.size() == 1 &&
      protobuf::decode<proto::MoveStep>(operation.arguments[0], step) && step.keys.is_valid() &&
      step.kind >= MoveStep::Kind::kSend && step.kind <= MoveStep::Kind::kRelease &&
      std::ranges::all_of(step.counts,
                          [](const KeyCount& count) { return count.database < kMaxDatabases; });
  return ok ? std::optional(std::move(step)) : std::nullopt;
}

}  // namespace seshat

#endif  // SESHAT_FORMAT_SHARD_STEPS_HPP
