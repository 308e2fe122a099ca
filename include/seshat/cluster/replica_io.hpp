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
#include "seshat/format/raft_types.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

// ---- What a replica needs -----------------------------------------------------------------------

class LogStore {
 public:
  virtual ~LogStore() = default;
  // Makes `write` durable. Replica::on_synced(write.id) follows. The writes of a group keep their
  // order.
  virtual void append(GroupId group, raft::Write write) = 0;
  // Reads entries that are no longer in memory. Replica::on_fetched follows.
  virtual void fetch(GroupId group, raft::Fetch fetch) = 0;
};

class Transport {
 public:
  virtual ~Transport() = default;
  // Sends the message soon, or loses it: Raft repeats what matters. Never blocks.
  virtual void send(GroupId group, raft::Message message) = 0;
};

class SnapshotSender {
 public:
  virtual ~SnapshotSender() = default;
  // Sends `peer` a snapshot of the group, as soon as there is one. Replica::on_sending_snapshot and
  // on_snapshot_ended follow.
  virtual void send_snapshot(GroupId group, NodeId peer) = 0;
};

// The result of applying one entry. Its enum values are in the peer protocol: never change them.
struct Outcome {
  enum class Kind : std::uint8_t {
    kOk = 0,
    kInteger = 1,
    // The result is `reply`, in RESP3; for a transaction, the replies to all its commands.
    kReply = 2,
    kNone = 3,      // a transaction was not executed, because a watched key has changed
    kTooLarge = 4,  // a transaction was not executed, because it would have exceeded its limit
    // Nothing was done, because a key is locked or has moved (kv/shards/guard.hpp). `reply` returns
    // the operation, so that its proposer need not keep a copy.
    kRetry = 5,
  };
  // The limit that a kTooLarge outcome has exceeded. These numbers must never change.
  enum Limit : std::int64_t {
    kOutOfMemory = 0,
    kOutOfSteps = 1,
    kOutOfDisk = 2,
    // The following values exist since cluster version 1.1.
    kKeyTooLarge = 3,
    kValueTooLarge = 4,
    kChannelTooLarge = 5,
    kPatternTooSlow = 6,
    kReplyTooLarge = 7,
  };

  // The detail of kNone when a transaction step was refused because an import owns the database.
  struct Importing {
    friend bool operator==(Importing, Importing) = default;
  };
  // The detail of kRetry for a kCommit step: the coordinator must retry with a stamp above this.
  enum class AbortedUntil : std::uint64_t {};
  // The detail of kReply for a move's kFinish step: what has become of the rows of the keys that
  // the shard does not own.
  enum class OldRows : std::uint8_t { kGone = 0, kPurging = 1, kKept = 2 };
  // Extra information about an outcome. An Index is the entry's own log index. It comes with
  // kRetry, or with kReply if a script has published a message.
  using Detail = std::variant<std::monostate, Index, Limit, Importing, AbortedUntil, OldRows>;

  Kind kind = Kind::kOk;
  std::int64_t integer = 0;  // the result if `kind` is kInteger
  std::string reply = {};
  bool was_slow = false;    // other entries had to wait for this one
  std::string called = {};  // the commands that a script called (kv/called_commands.hpp)

  Detail detail = {};

  // Returns `detail` if it holds a `Type`, or else a zero value.
  template <class Type>
  [[nodiscard]] Type get() const {
    return std::holds_alternative<Type>(detail) ? std::get<Type>(detail) : Type{};
  }

  friend bool operator==(const Outcome&, const Outcome&) = default;
};

// Encodes `outcome.integer` or `outcome.detail` as the single number that the peer protocol has for
// both.
[[nodiscard]] inline std::int64_t wire_number_of(const Outcome& outcome) {
  if (std::holds_alternative<Outcome::Importing>(outcome.detail)) return 1;
  return outcome.integer + outcome.get<Outcome::Limit>() +
         static_cast<std::int64_t>(outcome.get<Index>().value) +
         static_cast<std::int64_t>(outcome.get<Outcome::AbortedUntil>()) +
         static_cast<std::int64_t>(outcome.get<Outcome::OldRows>());
}

// Decodes a result of wire_number_of() into `outcome`, whose `kind` and `reply` must already be
// set. `type` is the type of the operation that produced the outcome.
inline void set_wire_number(Outcome& outcome, std::int64_t number, OperationType type) {
  using Kind = Outcome::Kind;
  if (number == 0 || outcome.kind <= Kind::kInteger) {
    outcome.integer = number;
  } else if (outcome.kind == Kind::kTooLarge) {
    outcome.detail = static_cast<Outcome::Limit>(number);
  } else if (outcome.kind == Kind::kNone) {
    outcome.detail = Outcome::Importing{};
  } else if (type == OperationType::kMoveStep) {
    outcome.detail = static_cast<Outcome::OldRows>(number);
  } else if (outcome.kind == Kind::kRetry && outcome.reply.empty()) {
    outcome.detail = static_cast<Outcome::AbortedUntil>(number);
  } else {
    outcome.detail = Index{static_cast<std::uint64_t>(number)};
  }
}

// The entries whose Outcome a client waits for. Replies to other entries need not be produced.
struct AwaitedEntries {
  Index from = {};                 // the first awaited entry
  std::vector<Index> except = {};  // entries that nobody waits for, in ascending order

  [[nodiscard]] bool includes(Index index) const {
    return index >= from && !std::binary_search(except.begin(), except.end(), index);
  }
};

class Applier {
 public:
  virtual ~Applier() = default;
  // Applies `entries`, or a prefix of them, in order. Replica::on_applied follows with an Outcome
  // for each entry that was applied. The replica passes the remaining entries again.
  virtual void apply(GroupId group, std::vector<raft::Entry> entries, AwaitedEntries awaited) = 0;
  // Applies all `entries` synchronously and returns their outcomes, if that takes little time and
  // no disk access. Otherwise it does nothing and returns nullopt.
  [[nodiscard]] virtual std::optional<std::vector<Outcome>> apply_now(
      GroupId /*group*/, const std::vector<raft::Entry>& /*entries*/,
      const AwaitedEntries& /*awaited*/) {
    return std::nullopt;
  }
};

// ---- Waiting requests ---------------------------------------------------------------------------

// Why a request was not served. Nodes send each other these numbers (cluster/forwarding.hpp): never
// change them.
enum class Refusal : std::uint8_t {
  kNotLeader = 1,        // nothing was appended: another node leads, or an election is under way
  kNoQuorum = 2,         // nothing was appended: a majority of the group is out of reach
  kLogFull = 3,          // nothing was appended: the log in memory is full
  kStorage = 4,          // nothing was appended: the disk has failed, and this node is stopping
  kTimeout = 5,          // not committed in time; the write may still take effect
  kUnknown = 6,          // leadership, disk or connection was lost; the write may still take effect
  kBusy = 7,             // nothing was appended: too many requests wait for the leader's answer
  kReplyTooLarge = 8,    // the request was executed, but its reply is too large to send
  kRequestTooLarge = 9,  // nothing was appended: too large for another node
  kRetry = 10,           // nothing was done: a key is locked, or has moved
};

[[nodiscard]] constexpr bool is_outcome_unknown(Refusal refusal) {
  return refusal == Refusal::kUnknown || refusal == Refusal::kTimeout;
}

// Receives the result of one request. Exactly one of done(), readable() and failed() is called,
// once, perhaps before propose() or read() returns. That call may propose and read again. The
// object must live until then.
class Waiter {
 public:
  virtual void done(const Outcome& outcome) = 0;  // a proposal was committed and applied
  virtual void readable() = 0;                    // a read may look at the state machine now
  virtual void failed(Refusal refusal) = 0;
  // Returns whether done() needs the reply. It does not if the client has disconnected.
  [[nodiscard]] virtual bool wants_reply() const { return true; }
  // Returns whether the client is assumed to follow MOVED, because it has asked which nodes exist.
  // This matters with client.on_follower = "auto".
  [[nodiscard]] virtual bool follows_moved() const { return false; }
  // Returns whether a follower must forward this request, whatever client.on_follower says.
  [[nodiscard]] virtual bool is_forwarded() const { return false; }
  // Returns the trace of the request. Called only while a RaftListener is listening.
  [[nodiscard]] virtual Traced traced() const { return {}; }

 protected:
  ~Waiter() = default;
};

// Who leads a group, as far as one node knows.
struct Leadership {
  NodeId leader;  // 0: unknown
  Term term;
  bool lacks_quorum = false;  // a majority of the group seems unreachable

  friend bool operator==(const Leadership&, const Leadership&) = default;
};

// An observer that Replica::pump() notifies when the leader or the term has changed.
class LeadershipObserver {
 public:
  virtual ~LeadershipObserver() = default;
  virtual void leadership_changed(GroupId group) = 0;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_REPLICA_IO_HPP
