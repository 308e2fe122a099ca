// SPDX-License-Identifier: Apache-2.0
// seshat/format/records.hpp - the records on disk and the messages between nodes, as plain structs.
//
// format/codec.hpp converts them to bytes and back; proto/seshat.proto defines the field numbers.
// Every stored record and every operation has a version. Older versions are read, newer ones are
// refused (docs/compatibility.md).
//
// Threads: none inside.
#ifndef SESHAT_FORMAT_RECORDS_HPP
#define SESHAT_FORMAT_RECORDS_HPP

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <variant>
#include <vector>

#include "seshat/format/cluster_version.hpp"
#include "seshat/format/databases.hpp"
#include "seshat/format/key_set.hpp"
#include "seshat/format/raft_types.hpp"
#include "seshat/slots.hpp"

namespace seshat {

using raft::GroupId;
using raft::Index;
using raft::NodeId;
using raft::Term;

// The newest version that this program reads. Up to 6, the version of a record follows from its kind.
// 7 marks the cluster version 1.1.
inline constexpr std::uint32_t kRecordVersion = 7;
inline constexpr std::uint32_t kConfigurationRecordVersion = 2;
inline constexpr std::uint32_t kDatabasesRecordVersion = 6;
// In 1.0, the version of an operation follows from its type; see operation_version_of().
inline constexpr std::uint32_t kDatabasesOperationVersion = 4;
inline constexpr std::uint32_t kScriptOperationVersion = 5;
// After 1.0, each cluster version has its own version of operations, and of the records that contain
// it. So older releases refuse them.
[[nodiscard]] constexpr std::uint32_t operation_version_in(ClusterVersion version) {
  return kScriptOperationVersion + static_cast<std::uint32_t>(version);
}
[[nodiscard]] constexpr std::uint32_t record_version_in(ClusterVersion version) {
  return kDatabasesRecordVersion + static_cast<std::uint32_t>(version);
}
[[nodiscard]] constexpr ClusterVersion cluster_version_of_record(std::uint32_t version) {
  return static_cast<ClusterVersion>(
      version > kDatabasesRecordVersion ? version - kDatabasesRecordVersion : 0);
}
static_assert(record_version_in(ClusterVersion::kNewest) == kRecordVersion);
// The versions of the peer protocol that this program speaks.
inline constexpr std::uint32_t kMinProtocolVersion = 6;
inline constexpr std::uint32_t kProtocolVersion = 7;
inline constexpr std::uint32_t kProtocolWithLargeMessages = 7;  // see PeerQueueLimits

// Every cluster has these two: the members and the map, and the users. The ShardMap says which other
// groups there are, and which groups have the keys.
inline constexpr GroupId kSystemGroup{0};
inline constexpr GroupId kFirstDataGroup{1};
inline constexpr std::uint32_t kMaxShards = 32;
inline constexpr std::size_t kMaxGroups = 64;  // all ids are below it

// ---- Values -------------------------------------------------------------------------------------

// These numbers are stored with values and must never change.
enum class ValueType : std::uint8_t {
  kString = 0,
  kHash = 1,
  kList = 2,
  kSet = 3,
  kSortedSet = 4,
  kStream = 5,
  kPagedString = 6,  // since 1.1: see collections/string.hpp
};

[[nodiscard]] constexpr bool is_string(ValueType type) {
  return type == ValueType::kString || type == ValueType::kPagedString;
}

// `data` is a view of the bytes that were decoded or will be encoded: a string, or what
// collections/collection.hpp describes.
struct StoredValue {
  ValueType type = ValueType::kString;
  std::string_view data;
  std::uint64_t created_at_ms = 0;  // milliseconds since 1970, by the leader's clock
  std::optional<std::uint64_t> expires_at_ms;
  Index mod_index;  // index of the log entry that last changed it
};

// The progress of a state machine. It is written in the same batch as the data it describes.
struct MachineState {
  Index applied_index;
  Term applied_term;
  std::uint64_t key_count = 0;  // of all databases
  std::uint64_t time_ms = 0;    // highest applied stamp
  // The Raft configuration that was applied last. Index 0: none was.
  Index configuration_index = {};
  raft::Configuration configuration = {};
  std::uint64_t expiring_count = 0;  // number of keys with a time to live, in all databases
  // Since this entry, removals are recorded by key (kv/keyspace.hpp). 0: they are not.
  Index removals_since = {};
  // Also since then: the last entry that created a key, and what this was when a database was last
  // emptied or exchanged. For WATCH of absent keys.
  Index last_creation = {};
  Index creation_before_flush = {};
  DatabaseStates databases = {};
  std::uint32_t next_database_number = kDatabases;
  // The replica was moved to another node, and its keys were deleted; see raft::Raft::is_empty.
  bool is_dropped = false;
  bool is_importing = false;            // see kv/commands/import.hpp
  std::uint64_t purged_rows = 0;        // deleted after moves, in total
  ClusterVersion cluster_version = {};  // the highest of all applied entries
  std::uint32_t imported_database =
      0;  // since 1.1: the only database of the import, plus 1; 0: all

  [[nodiscard]] bool imports_all() const { return is_importing && imported_database == 0; }
  [[nodiscard]] bool imports(std::uint32_t database) const {
    return imports_all() || imported_database == database + 1;
  }

  friend bool operator==(const MachineState&, const MachineState&) = default;
};

// The row that has the MachineState of a data group.
inline constexpr std::string_view kDataStateKey{"\x00", 1};

// Whether another database than 0 was ever used, or database 0 was emptied or exchanged. Every write
// calls this, so it has no branches.
[[nodiscard]] inline bool has_databases(const MachineState& state) {
  std::uint64_t changes = state.next_database_number ^ kDatabases;
  state.databases.for_each([&](std::uint32_t i, const DatabaseState& database) {
    changes |= database.key_count | (database.number ^ i);
  });
  return changes != 0;
}

// The number of a database and how many keys it has. The counts of database 0 are not stored: they
// are the totals minus the counts of the other databases. So a write to database 0 costs the same
// as with one database.
[[nodiscard]] inline DatabaseState counts_of(const MachineState& state, std::uint32_t database) {
  if (database != 0) return state.databases[database];
  DatabaseState rest{state.databases[0].number, state.key_count, state.expiring_count};
  state.databases.for_each([&](std::uint32_t i, const DatabaseState& other) {
    if (i == 0) return;
    rest.key_count -= other.key_count;
    rest.expiring_count -= other.expiring_count;
  });
  return rest;
}

// ---- Operations: what a log entry does to the state machine -------------------------------------

// These numbers are stored in logs and must never change.
enum class OperationType : std::uint8_t {
  kSet = 1,            // in database 0; arguments: key, value
  kDelete = 2,         // in database 0; arguments: keys
  kSetMembership = 3,  // system group; arguments: ClusterMembership record
  kSetShardMap = 4,    // system group; arguments: ShardMap record
  // 5, 6, 8 and 10 to 14 are not used.
  kTime = 7,            // no arguments: only moves the time of the data forward
  kKeepRemovals = 9,    // no arguments: from here on, removals are recorded by key
  kUsers = 15,          // arguments: see kv/users.hpp
  kCommand = 16,        // in `database`; arguments: a command name and its arguments
  kTransaction = 17,    // arguments: see kv/transaction.hpp
  kRemoveExpired = 18,  // arguments: see kv/expiry.hpp
  // Like kTransaction, with commands that run, store or remove scripts. A script outside of MULTI is
  // a transaction of one command.
  kScripts = 19,
  kOutbox = 20,         // arguments: see kv/outbox.hpp
  kOutboxScripts = 21,  // the same, with scripts
  kMoveStep = 22,       // arguments: a MoveStep (format/shard_steps.hpp)
  kCommitStep = 23,     // arguments: a CommitStep, and perhaps those of a kTransaction
  kCommitScripts = 24,  // the same, with scripts
};

// Returns the version that an operation has while the cluster version is 1.0; 0: the type is unknown.
[[nodiscard]] constexpr std::uint32_t operation_version_of(OperationType type) {
  switch (type) {
    case OperationType::kSet:
    case OperationType::kDelete:
    case OperationType::kSetMembership:
    case OperationType::kSetShardMap:
      return 1;
    case OperationType::kTime:
    case OperationType::kKeepRemovals:
    case OperationType::kUsers:
    case OperationType::kCommand:
    case OperationType::kTransaction:
    case OperationType::kRemoveExpired:
    case OperationType::kOutbox:
    case OperationType::kMoveStep:
    case OperationType::kCommitStep:
      return kDatabasesOperationVersion;
    case OperationType::kScripts:
    case OperationType::kOutboxScripts:
    case OperationType::kCommitScripts:
      return kScriptOperationVersion;
  }
  return 0;
}

// Returns whether the type itself names the command. Its work has no limit.
[[nodiscard]] constexpr bool is_plain(OperationType type) {
  return type == OperationType::kSet || type == OperationType::kDelete;
}

[[nodiscard]] constexpr bool has_scripts(OperationType type) {
  return type == OperationType::kScripts || type == OperationType::kOutboxScripts ||
         type == OperationType::kCommitScripts;
}

// Identifies a published message (cluster/message_order.hpp).
struct MessageId {
  NodeId source = {};        // the node that has published it, or from_log()
  std::uint64_t number = 0;  // counted by that node, or the index of the entry; 0: no message

  friend bool operator==(const MessageId&, const MessageId&) = default;
};
// The source of the messages that scripts publish in a group. No node has such an id.
[[nodiscard]] constexpr NodeId from_log(GroupId group) {
  return NodeId{group <= kFirstDataGroup ? 0 : 1ULL << 63 | group.value};
}

// The keys that scripts may use (kv/key_scope.hpp). These numbers must never change.
struct KeyScope {
  enum class Kind : std::uint8_t {
    kAll = 0,       // the cluster has one shard
    kDatabase = 1,  // those of the selected database
    kSlot = 2,      // those of `slot` in database 0
    kNone = 3,
    kEachSlot = 4,  // kSlot for each script by itself, or kDatabase outside of database 0
  };
  Kind kind = Kind::kAll;
  Slot slot = 0;

  friend bool operator==(const KeyScope&, const KeyScope&) = default;
};

// Which scripts may add data. These numbers must never change.
enum class DiskState : std::uint8_t {
  kHasRoom = 0,  // all
  kLow = 1,      // as in Redis, those with allow-oom, and those that have written already
  kFull = 2,     // none
};

// The arguments are views, as in StoredValue. An operation contains everything that its result
// depends on: applying it uses no clock and no setting of the node.
struct Operation {
  OperationType type = OperationType::kSet;
  std::uint64_t time_ms = 0;  // milliseconds since 1970, by the leader's clock
  std::vector<std::string_view> arguments;
  // The limit for values that commands create, by the configuration of the node that proposed the
  // operation.
  std::uint64_t max_value_size_bytes = 0;
  // The limit for everything that a transaction writes and replies. A transaction that exceeds it
  // changes nothing.
  std::uint64_t max_transaction_size_bytes = 0;
  // The limit for keys that scripts create.
  std::uint64_t max_key_size_bytes = 0;
  // What scripts may do (Permissions::text()); empty: everything.
  std::string_view permissions = {};
  std::uint32_t database = 0;  // of a kCommand
  // A blocking kCommand, such as BLPOP, has found nothing before, and its client is waiting.
  bool has_waited = false;
  // The leader's limits.max_steps_per_write; 0: kDefaultMaxSteps.
  std::uint64_t max_steps = 0;
  // Subscribers get the messages of scripts after this one.
  MessageId after_message = {};
  // The smallest limits.max_memory_per_write_mb of all nodes that the leader knew. It limits each
  // script (0: 256 MB), and since 1.1 also what the entry changes.
  std::uint64_t max_memory_bytes = 0;
  KeyScope scope = {};
  bool is_monitored = false;  // the node of its client shows the calls of scripts to MONITOR
  // The next ones are 0 in a cluster that has always had one shard; see kv/shards/guard.hpp.
  std::uint64_t layout = 0;    // of the map by which it was routed
  std::uint32_t pipeline = 0;  // stands for its connection; 0: it has none
  // Not 0: it runs only if no entry of its pipeline was refused at this index or later.
  Index ordered_since = {};
  bool awaits_locks = false;            // on the leader (node/lock_queue.hpp)
  ClusterVersion cluster_version = {};  // as the leader knew it
  DiskState disk_state = {};            // since 1.1
  bool tracks_keys = false;  // since 1.1: its client caches the keys that its scripts read

  static constexpr std::uint64_t kDefaultMaxSteps = 30'000'000;
};

// ---- The cluster, as the system group keeps it --------------------------------------------------

enum class MemberState : std::uint8_t { kActive = 0, kJoining = 1, kLeaving = 2, kRemoved = 3 };

struct NodeInfo {
  NodeId id;
  std::uint64_t incarnation = 0;  // random id of its data directory; 0: unknown
  std::string addr;               // where other nodes connect
  std::string client_addr = {};   // where clients connect, for MOVED; empty: unknown
  MemberState state = MemberState::kActive;
  std::uint64_t joined_at_ms = 0;
  std::uint64_t promoted_at_ms = 0;  // when it became a voter; 0: unknown, or it is none
  std::uint32_t max_record_version = 0;
  Capabilities capabilities = 0;  // 0: it was never seen
  // The port for clients with TLS, on the host of client_addr. 0: none.
  std::uint16_t client_tls_port = 0;
  std::string http_addr = {};  // where browsers find its HTTP endpoint; empty: none, or unknown
  std::string zone = {};       // node.zone

  friend bool operator==(const NodeInfo&, const NodeInfo&) = default;
};

struct ClusterMembership {
  std::string cluster_id;  // 32 hex digits, chosen by the first leader
  std::map<NodeId, NodeInfo> members;
  std::uint64_t membership_version = 0;
  // The cluster that this one replaces, after it had lost its majority (store/stopped_node.hpp).
  // Empty: none.
  std::string recovered_from = {};
  // The incarnation of the node that begins the SQL group. 0: none.
  std::uint64_t sql_founder = 0;
  // Since 1.1
  bool has_restored_sql = false;  // a node has brought an SQL database, so no node may create one
  std::uint64_t sql_history = 0;  // random after `seshat recover`, which may lose commits; else 0
  std::uint64_t last_backup_ms = 0;  // the moment of the last complete backup, since 1970; 0: none

  std::uint32_t version = 1;
  [[nodiscard]] ClusterVersion cluster_version() const {
    return cluster_version_of_record(version);
  }
  friend bool operator==(const ClusterMembership&, const ClusterMembership&) = default;
};

enum class GroupKind : std::uint8_t { kData = 0, kSystem = 1, kSql = 2 };

struct GroupInfo {
  GroupId id;
  std::vector<SlotRange> slots = {};  // of database 0
  std::vector<NodeId> replicas = {};  // that a shard should have, in ascending order
  NodeId preferred_leader = {};       // 0: none
  GroupKind kind = GroupKind::kData;
  // cluster/placement.hpp chooses its replicas. Otherwise every member has one.
  bool is_placed = false;
  std::vector<std::uint32_t> databases = {};  // of which it has all keys; never 0
  std::uint64_t preferred_in = 0;  // the epoch in which an operator last chose its leader
  NodeId survivor = {};  // its majority is lost, and this node may continue alone; 0: none
  // Of a shard that was added later: its first voters, with their incarnations.
  std::map<NodeId, std::uint64_t> founders = {};
  std::uint64_t changed_in = 0;  // since 1.1: the epoch in which it last gained or lost keys
  // Since 1.1: it had neither keys nor a leader, and is never used again.
  bool is_abandoned = false;

  [[nodiscard]] KeySet keys() const { return {slots, databases}; }
  [[nodiscard]] bool has_keys() const { return !slots.empty() || !databases.empty(); }
  friend bool operator==(const GroupInfo&, const GroupInfo&) = default;
};

// One attempt to move either slots or databases (node/move_sender.hpp).
struct Move {
  enum class Decision : std::uint8_t { kNone = 0, kMoved = 1, kCancelled = 2 };

  std::uint64_t number = 0;  // the epoch in which it began
  KeySet keys = {};
  GroupId from = {};
  GroupId to = {};
  NodeId sender = {};
  Decision decision = Decision::kNone;

  friend bool operator==(const Move&, const Move&) = default;
};

struct MoveTarget {
  GroupId to;
  KeySet keys;

  friend bool operator==(const MoveTarget&, const MoveTarget&) = default;
};

// What an operator has requested last (cluster/move_plans.hpp).
struct MovePlan {
  std::uint64_t number = 0;              // the epoch in which it began
  std::string goal = {};                 // for users: "reshard to 12 shards"
  std::vector<MoveTarget> targets = {};  // that are not reached yet
  std::uint32_t total_units = 0;
  std::uint32_t moved_units = 0;
  std::uint32_t failures = 0;  // of recent moves
  bool is_cancelled = false;

  friend bool operator==(const MovePlan&, const MovePlan&) = default;
};

// See format/shard_map.hpp.
struct ShardMap {
  std::vector<GroupInfo> shards;  // the groups that have keys, and spare ones
  std::uint32_t replication_factor = 0;
  std::vector<NodeId> leaving = {};  // they leave the cluster as soon as they have no replicas

  std::uint64_t epoch = 0;  // the index of the log entry that has recorded it
  std::vector<GroupInfo> other_groups = {};
  std::vector<std::uint64_t> fenced = {};  // incarnations of lost nodes, which all others refuse
  // Epochs: when keys last got another shard or other rules, and when the rules last changed.
  std::uint64_t layout = 0;
  std::uint64_t rules_since = 0;
  std::optional<MovePlan> plan = {};
  std::optional<Move> move = {};
  std::uint32_t founding_shards = 0;  // 0: as many as now
  std::vector<GroupId> retired = {};  // ids that must not be used again
  std::uint32_t version = 1;
  friend bool operator==(const ShardMap&, const ShardMap&) = default;
};

// Stored next to a snapshot on disk, and sent before its rows.
struct SnapshotMetadata {
  GroupId group;
  raft::Snapshot snapshot;
  ClusterMembership membership;  // as known to the node that built the snapshot
  std::uint64_t created_at_ms = 0;
  std::uint64_t size_bytes = 0;  // of the rows
  std::uint64_t row_count = 0;
  std::uint64_t checksum = 0;  // of all rows, see format/snapshot_rows.hpp

  std::uint32_t version = kConfigurationRecordVersion;
  friend bool operator==(const SnapshotMetadata&, const SnapshotMetadata&) = default;
};

// How a node began: it founded a cluster, or joined one.
struct Origin {
  std::map<NodeId, std::string> founders;  // including itself, with their peer addresses
  std::string join_addr;                   // the member that it asked
  // Since 1.1: the data directories of the founders, if they have agreed on them (cluster/auto_join.hpp)
  std::map<NodeId, std::uint64_t> incarnations = {};

  [[nodiscard]] bool is_recorded() const { return !founders.empty() || !join_addr.empty(); }
  [[nodiscard]] bool joins() const { return !join_addr.empty(); }

  friend bool operator==(const Origin&, const Origin&) = default;
};

// Identifies a data directory. It is written before the node opens a port.
struct NodeIdentity {
  NodeId id;
  std::uint64_t incarnation = 0;
  std::string cluster_id;
  Origin origin = {};
  bool removed = false;
  // The newest version of Seshat that has opened the directory.
  std::string written_by = {};
  std::uint32_t shards = 0;            // that a founder begins with; 0: one
  std::vector<GroupId> recovers = {};  // `seshat recover --shards` lets it continue these alone

  std::uint32_t version = 1;
  friend bool operator==(const NodeIdentity&, const NodeIdentity&) = default;
};

// ---- The peer channel ---------------------------------------------------------------------------

// The first message of a stream. The listener answers with its own, or refuses the stream.
struct Hello {
  // The range of versions; both sides use the highest common one.
  std::uint32_t min_protocol_version = kMinProtocolVersion;
  std::uint32_t max_protocol_version = kProtocolVersion;
  std::string cluster_id;          // empty: not known yet
  std::uint64_t members_hash = 0;  // hash of initial_members, compared while there is no cluster id
  NodeId node_id;
  std::uint64_t incarnation = 0;
  bool empty = false;         // has neither a log nor a vote: new, or wiped
  bool log_is_empty = false;  // but it may have voted
  std::string client_addr;
  std::string addr;                      // where other nodes connect
  std::uint64_t membership_version = 0;  // version of its membership record; 0: none
  std::uint32_t max_record_version = kRecordVersion;
  Capabilities capabilities = kOwnCapabilities;
  std::uint16_t client_tls_port = 0;  // as in NodeInfo
  std::string http_addr;              // as in NodeInfo
  // The node that is dialed. Another node at this address refuses. 0: any node.
  NodeId to;
  std::uint32_t shards = 0;    // 0: it does not know the map yet
  std::string zone = {};       // as in NodeInfo
  bool holds_version = false;  // cluster.auto_upgrade is false

  [[nodiscard]] ClusterVersion max_cluster_version() const {
    return cluster_version_of_record(max_record_version);
  }

  friend bool operator==(const Hello&, const Hello&) = default;
};

struct HelloReply {
  bool accepted = false;
  std::string reason;    // why it refused, and what to do
  Hello self;            // the node that answers
  bool removed = false;  // it refused because the node that asked was removed

  friend bool operator==(const HelloReply&, const HelloReply&) = default;
};

struct PeerMessage {
  GroupId group;
  raft::Message message;
};

// A hash of what the log entries from `first` to `last` have written on a node. The same on every
// node with the same version; see kv/state_digests.hpp.
struct StateDigest {
  Index first;
  Index last;
  std::uint64_t hash = 0;

  friend bool operator==(const StateDigest&, const StateDigest&) = default;
};

struct ShardUsage {
  std::uint64_t keys = 0;
  std::uint64_t size_bytes = 0;
  std::uint64_t writes_per_sec = 0;  // log entries

  friend bool operator==(const ShardUsage&, const ShardUsage&) = default;
};

// The state of one group on one node.
struct GroupStatus {
  GroupId group;
  raft::Role role = raft::Role::kFollower;
  Term term;
  NodeId leader;
  Index commit_index;
  Index applied_index;
  Index first_index;  // of the log on disk
  Index last_index;
  std::uint64_t log_size_bytes = 0;       // on disk
  Index snapshot_index;                   // of the newest snapshot on disk; 0: none
  bool restoring = false;                 // a snapshot is being received or installed
  std::vector<StateDigest> digests = {};  // the oldest first
  bool has_forgotten = false;             // see raft::Raft::has_forgotten
  // From the leader of a placed shard. `members`: only while no change of them is under way.
  std::optional<raft::Configuration> members = {};
  std::optional<ShardUsage> usage = {};
  // This node has no replica. It may want reports from the leader (node/shard_reports.hpp).
  bool lacks_replica = false;
  bool wants_gained_keys = false;
  bool wants_changed_keys = false;
  bool wants_recovery = false;      // see GroupInfo::survivor
  std::uint64_t received_move = 0;  // the replica has all rows of this move, and of earlier ones

  friend bool operator==(const GroupStatus&, const GroupStatus&) = default;
};

// From the sender of a move.
struct MoveReport {
  enum class State : std::uint8_t { kCopying = 0, kComplete = 1, kFailed = 2 };

  std::uint64_t move = 0;
  State state = State::kCopying;
  std::uint64_t sent_bytes = 0;
  std::string problem = {};  // why it waits, or has failed
  std::uint32_t percent = 0;

  friend bool operator==(const MoveReport&, const MoveReport&) = default;
};

// Sent to all other nodes regularly; also a sign of life.
struct NodeStatus {
  bool disk_low = false;     // less than min_free_disk_mb is free
  std::string version = {};  // of its program
  std::vector<GroupStatus> groups = {};
  std::uint64_t max_memory_bytes = 0;  // that it can afford; 0: unknown
  bool is_stopping = false;
  bool disk_has_stalled = false;  // lately
  std::optional<MoveReport> move = {};
  // Since 1.1:
  std::vector<NodeId> reached = {};
  bool has_cut_link = false;          // see Placement::has_cut_link
  std::uint64_t move_room_bytes = 0;  // of its disk that a move may fill; 0: unknown
  std::uint32_t leader_priority = 0;  // node.leader_priority; 0: the default

  friend bool operator==(const NodeStatus&, const NodeStatus&) = default;
};

// ---- Commands forwarded to the leader (cluster/forwarding.hpp) ----------------------------------

// A part of the time that a traced request took.
struct TraceStep {
  std::string name;
  NodeId node;                 // that measured it
  std::uint32_t depth = 0;     // 0: the whole request
  std::uint64_t begin_us = 0;  // after the request was received
  std::uint64_t took_us = 0;

  friend bool operator==(const TraceStep&, const TraceStep&) = default;
};

struct ForwardedRequest {
  std::uint64_t id = 0;  // chosen by the sender, increasing; never 0
  GroupId group;
  std::string operation;       // to propose; empty: a read
  std::uint64_t after_id = 0;  // a read sees the sender's writes up to this id
  Term term;                   // the leader's term; in another term it refuses
  // Not 0: the leader reports its steps if it needs at least this long.
  std::uint32_t steps_from_us = 0;

  friend bool operator==(const ForwardedRequest&, const ForwardedRequest&) = default;
};

struct ForwardedReply {
  std::uint64_t id = 0;
  std::uint32_t refusal = 0;  // 0: done; otherwise a Refusal of cluster/replica.hpp
  Index index;                // of a write: its entry; of a read: apply this entry first
  std::uint64_t time_ms = 0;  // of a read: the leader's time
  std::uint32_t outcome = 0;  // of a write: the kind of its Outcome
  std::int64_t integer = 0;
  std::string reply = {};
  std::vector<TraceStep> steps = {};  // if they were asked for; parents come first
  bool was_slow = false;              // of its Outcome
  std::string called = {};            // the same

  friend bool operator==(const ForwardedReply&, const ForwardedReply&) = default;
};

using Forwarded = std::variant<ForwardedRequest, ForwardedReply>;

// ---- Published messages (cluster/publishing.hpp) ------------------------------------------------

// These numbers must never change.
enum class PublishedKind : std::uint8_t {
  kMessage = 0,       // PUBLISH
  kShardMessage = 1,  // SPUBLISH
  kPause = 2,         // the sender has no subscribers: send it no messages
  kResume = 3,        // the sender wants messages again, and waits for the answer
  kResumed = 4,       // the answer: it gets all messages from now on
  kCountRequest = 5,  // about the receiver's subscribers (server/commands/pubsub.hpp)
  kCountReply = 6,
};

// What a node sends to another one.
struct Published {
  PublishedKind kind = PublishedKind::kMessage;
  std::uint64_t number = 0;  // of a message; of a kResume or kCountRequest, and of its answer
  std::uint64_t channel_size_bytes = 0;  // the body begins with the channel's name
  std::string body = {};
  Index after_entry = {};    // subscribers get it after the messages of this log entry
  GroupId after_group = {};  // of that entry
  friend bool operator==(const Published&, const Published&) = default;
};

// ---- Messages that their senders encode ---------------------------------------------------------

// Each kind has its own field in a frame, with this number, and its own queue (peer/link.hpp).
enum class MessageKind : std::uint8_t {
  kRemoteRead = 11,
  kRemoteReply = 12,
  kBackupRequest = 13,
  kBackupReply = 14,
  kShardReport = 15,
  kSqlReport = 16,
  kSqlTunnel = 17,
  kFirst = kRemoteRead,
  kLast = kSqlTunnel,
};

struct EncodedMessage {
  MessageKind kind;
  std::string bytes;
  friend bool operator==(const EncodedMessage&, const EncodedMessage&) = default;
};

// A remote read or a step of a backup. The numbers are those of a ForwardedRequest.
struct RpcRequest {
  std::uint64_t id = 0;
  GroupId group;
  std::string_view body;
  std::uint64_t after_id = 0;
  Term term;
};

struct RpcReply {
  std::uint64_t id = 0;
  std::uint32_t refusal = 0;
  std::string_view body;
};

// One message on a stream: a handshake, or all queued messages.
struct Frame {
  std::optional<Hello> hello;
  std::optional<HelloReply> hello_reply;
  std::vector<PeerMessage> messages;
  std::optional<NodeStatus> status;
  std::vector<ForwardedRequest> forwarded;
  std::vector<ForwardedReply> forwarded_replies;
  bool heard = false;  // something arrived on the opposite stream since the last frame
  // Later frames contain a large value of the only message in this frame. This is its size.
  std::uint64_t body_size_bytes = 0;
  std::string piece;
  std::vector<Published> published = {};
  std::vector<EncodedMessage> encoded = {};
  // Since 1.1; 0: none
  std::uint64_t stream_token = 0;  // ties the second connection to its stream (peer/heartbeats.hpp)
  std::uint64_t status_number = 0;  // orders the statuses of both connections
  std::uint64_t sent_bytes = 0;     // see peer/send_window.hpp
  std::uint64_t delivered_bytes = 0;
};

// ---- Calls: a request and a reply, outside the streams ------------------------------------------

// What an administrator can request. These numbers must never change.
enum class AdminAction : std::uint8_t {
  kLeave = 1,           // remove `node`
  kPromote = 2,         // make the learner `node` a voter
  kTransferLeader = 3,  // make `node` the leader of groups 0 and 1
  kSnapshot = 4,        // build a snapshot of all groups, on the node that is asked
  kPreferLeader = 5,    // make `node` the preferred leader of `shard`
  kReshard = 6,         // divide all keys among `shards` shards
  kMove = 7,            // move `keys` to `shard`; 0: to a new one
  kCancelMoves = 8,
  kCompact = 9,  // free the space of deleted data on the node that is asked; never sent to a peer
  kNoteBackup = 10,  // since 1.1: the backup of `backup_ms` is complete
};

struct AdminRequest {
  AdminAction action = AdminAction::kLeave;
  NodeId node;
  bool force = false;
  GroupId shard = {};
  std::uint32_t shards = 0;
  bool keeps_database_0 = false;  // in one shard
  std::optional<KeySet> keys = {};
  std::uint64_t backup_ms = 0;

  friend bool operator==(const AdminRequest&, const AdminRequest&) = default;
};

// A new node asks to become a member.
struct JoinRequest {
  Hello hello;
  bool is_automatic = false;  // since 1.1: cluster.auto_join

  friend bool operator==(const JoinRequest&, const JoinRequest&) = default;
};

// What a node adds to its reply to an automatic JoinRequest (cluster/auto_join.hpp).
struct FounderReport {
  NodeId id;
  std::uint64_t incarnation = 0;
  std::uint64_t settings_hash = 0;  // of initial_members and shards
  bool is_undecided = false;        // it is empty, and has neither founded nor joined
  bool knows_cluster = false;       // it is in a cluster, or has heard of one
  std::map<NodeId, std::uint64_t> incarnations = {};  // see Origin

  friend bool operator==(const FounderReport&, const FounderReport&) = default;
};

enum class CallStatus : std::uint8_t {
  kAccepted = 0,
  kNotLeader = 1,     // ask `leader_addr`; empty: there is no leader now
  kDuplicateId = 2,   // another node has this id
  kWrongCluster = 3,  // it belongs to another cluster
  kNotReady = 4,      // not now; try again
  kRefused = 5,       // nothing was done; see `reason`
  kUnderWay = 6,      // not done yet, but it may still happen
};

struct CallRequest {
  NodeId from;
  std::string cluster_id;  // empty: not known yet
  std::optional<JoinRequest> join;
  std::optional<AdminRequest> admin;

  friend bool operator==(const CallRequest&, const CallRequest&) = default;
};

struct CallReply {
  CallStatus status = CallStatus::kRefused;
  std::string reason = {};       // for users
  std::string leader_addr = {};  // kNotLeader: the leader's address for other nodes
  std::string client_addr = {};  // ... and for clients
  std::optional<ClusterMembership> membership = {};  // for a node that joins
  std::optional<ShardMap> map = {};                  // the same
  std::optional<FounderReport> founder = {};

  friend bool operator==(const CallReply&, const CallReply&) = default;
};

}  // namespace seshat

#endif  // SESHAT_FORMAT_RECORDS_HPP
