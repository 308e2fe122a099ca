// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/replica_io.hpp - the interfaces between a Replica (cluster/replica.hpp) and the
// disk, the network, the state machine and the requests of clients.
//
// Threads: the owner of the replica makes every call.
#ifndef SESHAT_CLUSTER_REPLICA_IO_HPP
#define SESHAT_CLUSTER_REPLICA_IO_HPP

#include <algorithm>
#include <cstdint>
#include <optional>
#include <string>
#include <variant>
#include <vector>

#include "seshat/cluster/raft_events.hpp"
#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// ---- What a replica needs -----------------------------------------------------------------------

// The asynchronous disk storage for the Raft logs.
class LogStore {
 public:
  virtual ~LogStore() = default;
  // Starts a disk write. Replica::on_log_write_synced(write.id) is called once the
  // write is durable. The writes of one group complete in order.
  virtual void append(GroupId group, raft::Write write) = 0;
  // Starts to read log entries from disk. The entries are passed to Replica::on_entries_fetched().
  virtual void fetch(GroupId group, raft::Fetch fetch) = 0;
};

// The interface through which a replica sends Raft messages to other nodes.
class Transport {
 public:
  virtual ~Transport() = default;
  // Queues `message` for sending, without blocking. The message may be dropped; Raft retries.
  virtual void send(GroupId group, raft::Message message) = 0;
};

// The interface through which a Replica sends snapshots to followers.
class SnapshotSender {
 public:
  virtual ~SnapshotSender() = default;
  // Sends `peer` a snapshot of the group as soon as one is available. Reports the transfer's start
  // to Replica::on_snapshot_transfer_started() and its end to
  // Replica::on_snapshot_transfer_ended().
  virtual void send_snapshot(GroupId group, NodeId peer) = 0;
};

// The result of applying one entry. The enum values below are part of the peer protocol: never
// change them.
struct Outcome {
  enum class Kind : std::uint8_t {
    kOk = 0,
    kInteger = 1,
    // The result is in `reply`, as RESP3. For a transaction, `reply` holds the replies of all
    // commands.
    kReply = 2,
    kAborted = 3,        // not executed: a watched key has changed, or a shard refused the step
    kLimitExceeded = 4,  // a transaction was not executed, because it would exceed a Limit
    // The operation was not executed, because a key is locked or has moved to another shard
    // (kv/shards/access_state.hpp). `reply` holds the encoded operation, so that the proposer can
    // retry it.
    kRetry = 5,
  };
  // The resource limit that an operation has exceeded. These numbers must never change.
  enum Limit : std::int64_t {
    kOutOfMemory = 0,
    kOutOfSteps = 1,  // the budget for computation, such as a script's instructions
    kOutOfDisk = 2,
    // The following values exist since cluster version 1.1.
    kKeyTooLarge = 3,
    kValueTooLarge = 4,
    kChannelTooLarge = 5,
    kPatternTooSlow = 6,
    kReplyTooLarge = 7,
    kKilled = 8,        // since 1.2: SCRIPT KILL has dropped the write
    kQuotaReached = 9,  // since 2.0
  };

  // Indicates that a multi-shard transaction was refused because an import has made the database
  // read-only. The outcome's `kind` is kAborted.
  struct ReadOnlyDuringImport {
    friend bool operator==(ReadOnlyDuringImport, ReadOnlyDuringImport) = default;
  };
  // A timestamp that a shard returns when it refuses to commit a multi-shard transaction. The shard
  // commits no transaction with this timestamp or an earlier one. The transaction's coordinator
  // must retry with a later timestamp. The outcome's `kind` is kRetry.
  enum class AbortCutoffTimestamp : std::uint64_t {};
  // The state of the rows that a key move has left in a shard that does not own their keys. The
  // outcome's `kind` is kReply.
  enum class UnownedRowsState : std::uint8_t { kGone = 0, kPurging = 1, kKept = 2 };
  // Extra information about an outcome. The Index alternative is the operation's log index. It is
  // used when the operation must be retried, or when a script has published a Pub/Sub message.
  using Detail = std::variant<std::monostate, Index, Limit, ReadOnlyDuringImport,
                              AbortCutoffTimestamp, UnownedRowsState>;

  Kind kind = Kind::kOk;
  std::int64_t integer = 0;  // the result if `kind` is kInteger
  std::string reply = {};
  bool was_slow = false;             // applying this entry delayed other entries
  std::string called_commands = {};  // the commands that a script called (kv/called_commands.hpp)

  Detail detail = {};
  std::string carried_replies = {};  // see kv/carried_reads.hpp
  WriteOrigin origin = {};           // set only if AwaitedEntries includes it

  // Returns `detail` if it holds a `Type`, or else a zero value.
  template <class Type>
  [[nodiscard]] Type detail_as() const {
    return std::holds_alternative<Type>(detail) ? std::get<Type>(detail) : Type{};
  }
  // Returns whether a script of the operation has published a message.
  [[nodiscard]] bool has_published() const {
    return kind != Kind::kRetry && std::holds_alternative<Index>(detail);
  }

  friend bool operator==(const Outcome&, const Outcome&) = default;
};

// Encodes `outcome.integer` or `outcome.detail` as one number, because the two share a field in the
// peer protocol.
[[nodiscard]] inline std::int64_t encode_integer_or_detail(const Outcome& outcome) {
  if (std::holds_alternative<Outcome::ReadOnlyDuringImport>(outcome.detail)) return 1;
  return outcome.integer + outcome.detail_as<Outcome::Limit>() +
         static_cast<std::int64_t>(outcome.detail_as<Index>().value) +
         static_cast<std::int64_t>(outcome.detail_as<Outcome::AbortCutoffTimestamp>()) +
         static_cast<std::int64_t>(outcome.detail_as<Outcome::UnownedRowsState>());
}

// Decodes a result of encode_integer_or_detail() into `outcome`, whose `kind` and `reply` must
// already be set. `type` is the type of the operation that produced the outcome.
inline void decode_integer_or_detail(Outcome& outcome, std::int64_t encoded_number,
                                     OperationType type) {
  using Kind = Outcome::Kind;
  if (encoded_number == 0 || outcome.kind <= Kind::kInteger) {
    outcome.integer = encoded_number;
  } else if (outcome.kind == Kind::kLimitExceeded) {
    outcome.detail = static_cast<Outcome::Limit>(encoded_number);
  } else if (outcome.kind == Kind::kAborted) {
    outcome.detail = Outcome::ReadOnlyDuringImport{};
  } else if (type == OperationType::kMoveStep) {
    outcome.detail = static_cast<Outcome::UnownedRowsState>(encoded_number);
  } else if (outcome.kind == Kind::kRetry && outcome.reply.empty()) {
    outcome.detail = static_cast<Outcome::AbortCutoffTimestamp>(encoded_number);
  } else {
    outcome.detail = Index{static_cast<std::uint64_t>(encoded_number)};
  }
}

// The log entries for which a client awaits a reply. The state machine may skip building replies
// for all other entries.
struct AwaitedEntries {
  Index first_index = {};  // the first awaited entry
  // Indexes after `first_index` that need no reply; sorted.
  std::vector<Index> indexes_without_reply = {};
  NodeId self = {};

  // Returns whether this node may need the outcome of a forwarded write after a failover.
  [[nodiscard]] bool includes(const WriteOrigin& origin) const {
    return origin.node != NodeId{} && (origin.node == self || origin.unanswered_id_count != 0);
  }
  [[nodiscard]] bool includes(Index index) const {
    return index >= first_index &&
           !std::binary_search(indexes_without_reply.begin(), indexes_without_reply.end(), index);
  }
};

// The state machine, to which a Replica passes committed entries.
class Applier {
 public:
  virtual ~Applier() = default;
  // Starts to apply `entries` in order. May stop before the last one. Replica::on_applied() then
  // receives an Outcome for each applied entry. The replica passes the remaining entries in a later
  // call.
  virtual void apply(GroupId group, std::vector<raft::Entry> entries,
                     AwaitedEntries awaited_entries) = 0;
  // Applies all `entries` synchronously and returns their outcomes. If that would be slow or need
  // the disk, does nothing and returns nullopt.
  [[nodiscard]] virtual std::optional<std::vector<Outcome>> try_apply_now(
      GroupId /*group*/, const std::vector<raft::Entry>& /*entries*/,
      const AwaitedEntries& /*awaited_entries*/) {
    return std::nullopt;
  }
};

// ---- Waiting requests ---------------------------------------------------------------------------

// Why a request was not served. Nodes send each other these numbers (cluster/forwarding.hpp): never
// change them.
enum class Refusal : std::uint8_t {
  kNotLeader = 1,        // nothing was appended: another node leads, or an election is running
  kNoQuorum = 2,         // nothing was appended: a majority of the group is out of reach
  kLogFull = 3,          // nothing was appended: the log in memory is full
  kDiskFailed = 4,       // nothing was appended: the disk has failed, and this node is stopping
  kTimeout = 5,          // the entry was not committed in time; the write may still take effect
  kOutcomeUnknown = 6,   // leadership, disk or connection was lost; the write may still take effect
  kBusy = 7,             // nothing was appended: too many requests wait for the leader's answer
  kReplyTooLarge = 8,    // the request was executed, but its reply is too large to send
  kRequestTooLarge = 9,  // nothing was appended: the request is too large to forward
  kRetry = 10,           // nothing was done: a key is locked, or has moved to another shard
  kPaused = 11,          // nothing was read: the local replica is paused; never sent to a peer
};

[[nodiscard]] constexpr bool is_outcome_unknown(Refusal refusal) {
  return refusal == Refusal::kOutcomeUnknown || refusal == Refusal::kTimeout;
}

// Returns whether a request that failed with `refusal` may have been executed nevertheless.
[[nodiscard]] constexpr bool may_have_run(Refusal refusal) {
  return is_outcome_unknown(refusal) || refusal == Refusal::kReplyTooLarge;
}

// Receives the result of one request. Exactly one of on_done(), on_read_allowed() and on_failed()
// is called, once. The Waiter must live until that call. The call may come before propose() or
// start_linearizable_read() returns. The callback may start new proposals and reads.
class Waiter {
 public:
  // Called when the proposal has been committed and applied.
  virtual void on_done(const Outcome& outcome) = 0;
  // Called when the read may access the state machine.
  virtual void on_read_allowed() = 0;
  // Called when the request was refused, or its outcome is unknown.
  virtual void on_failed(Refusal refusal) = 0;
  // Returns whether on_done() needs Outcome::reply. Returns false if the client has disconnected.
  [[nodiscard]] virtual bool wants_reply() const { return true; }
  // Returns whether a follower forwards this request. Otherwise it refuses it with kNotLeader.
  [[nodiscard]] virtual bool must_be_forwarded() const { return false; }
  // Returns whether a write should outlast its leader, until the log shows whether it has committed.
  // If it has not, it fails with kNotLeader.
  [[nodiscard]] virtual bool waits_for_outcome() const { return false; }
  // Returns the request id of the connection's last forwarded write, or 0.
  [[nodiscard]] virtual std::uint64_t previous_forwarded_write_id() const { return 0; }
  // Offers a read to run on the leader, because the local replica is busy, stalled or damaged. If the
  // result is true, the caller calls nothing else.
  [[nodiscard]] virtual bool try_read_on_leader() { return false; }
  // Returns the id of the client's connection on this node, or 0 if there is none.
  [[nodiscard]] virtual std::uint64_t connection_id() const { return 0; }
  // Returns the trace of the request. Called only while a RaftListener is listening.
  [[nodiscard]] virtual TraceHandle trace_handle() const { return {}; }

 protected:
  ~Waiter() = default;
};

// Returns about how long an entry takes that uses `steps`, rounded down to seconds.
[[nodiscard]] constexpr std::uint64_t slow_write_duration_ms(std::uint64_t steps) {
  constexpr std::uint64_t kAssumedStepsPerSecond = 250'000'000;
  return steps / kAssumedStepsPerSecond * 1000;
}
// Timeouts allow a slow write this multiple of its expected duration.
inline constexpr std::uint64_t kSlowWriteTimeoutFactor = 4;

// How long requests wait for a leader, in multiples of the longest election timeout.
inline constexpr std::uint64_t kElectionTimeoutsToWait = 5;

// The leader and term of a group, as far as one node knows.
struct Leadership {
  NodeId leader;  // 0: unknown
  Term term;
  bool lacks_quorum = false;  // a majority of the group seems unreachable

  friend bool operator==(const Leadership&, const Leadership&) = default;
};

// An observer that Replica::process_ready() notifies when the leader or the term has changed.
class LeadershipObserver {
 public:
  virtual ~LeadershipObserver() = default;
  virtual void on_leadership_changed(GroupId group) = 0;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_REPLICA_IO_HPP
