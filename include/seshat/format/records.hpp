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
#include "seshat/format/database_rules.hpp"
#include "seshat/format/databases.hpp"
#include "seshat/format/key_set.hpp"
#include "seshat/raft.hpp"
#include "seshat/slots.hpp"

namespace seshat {

using raft::GroupId;
using raft::Index;
using raft::NodeId;
using raft::Term;

inline constexpr std::uint32_t kRaftConfigRecordVersion = 2;
// The highest record version of release 1.0.
inline constexpr std::uint32_t kFirstReleaseRecordVersion = 6;
// The highest operation version of release 1.0.
inline constexpr std::uint32_t kFirstReleaseOperationVersion = 5;
// The format version of an operation without a cluster version. Only rows contain new ones.
inline constexpr std::uint32_t kUnversionedOperationVersion = 4;
// These functions convert between a cluster version and the format versions of operations and
// records. Each release after 1.0 increments both format versions, so that older releases refuse
// the newer data.
[[nodiscard]] constexpr std::uint32_t operation_format_version(ClusterVersion version) {
  return kFirstReleaseOperationVersion + static_cast<std::uint32_t>(version);
}
[[nodiscard]] constexpr std::uint32_t record_format_version(ClusterVersion version) {
  return kFirstReleaseRecordVersion + static_cast<std::uint32_t>(version);
}
// Returns the cluster version that corresponds to the record format version `version`.
[[nodiscard]] constexpr ClusterVersion cluster_version_of_record(std::uint32_t version) {
  return static_cast<ClusterVersion>(
      version > kFirstReleaseRecordVersion ? version - kFirstReleaseRecordVersion : 0);
}
// The newest format version of stored records that this program reads. A 1.0 cluster writes
// versions 1 to 6, depending on the kind of record.
inline constexpr std::uint32_t kNewestRecordVersion =
    record_format_version(ClusterVersion::kNewest);
// The versions of the peer protocol that this program speaks. Each major or minor release adds one.
[[nodiscard]] constexpr std::uint32_t peer_protocol_version(ClusterVersion version) {
  constexpr std::uint32_t kFirstReleaseProtocolVersion = 6;
  return kFirstReleaseProtocolVersion + static_cast<std::uint32_t>(version);
}
inline constexpr std::uint32_t kMinPeerProtocolVersion =
    peer_protocol_version(ClusterVersion::kPrevious);
inline constexpr std::uint32_t kMaxPeerProtocolVersion =
    peer_protocol_version(ClusterVersion::kNewest);

// The two groups that every cluster has. Group 0 stores the members and the shard map, and group 1
// stores the ACL users. The ShardMap says which other groups exist, and which groups have the keys.
inline constexpr GroupId kSystemGroup{0};
inline constexpr GroupId kFirstDataGroup{1};
inline constexpr std::uint32_t kMaxShards = 32;
inline constexpr std::size_t kMaxGroups = 64;  // upper bound of group ids, exclusive

// ---- Values -------------------------------------------------------------------------------------

// The type of a stored value. The numbers are stored on disk and must never change.
enum class ValueType : std::uint8_t {
  kString = 0,
  kHash = 1,
  kList = 2,
  kSet = 3,
  kSortedSet = 4,
  kStream = 5,
  kPagedString = 6,  // since 1.1: a large string in rows of its own (collections/string.hpp)
};

[[nodiscard]] constexpr bool is_string(ValueType type) {
  return type == ValueType::kString || type == ValueType::kPagedString;
}

// A key's value with its metadata. `data` is a string, or an encoded collection
// (collections/collection.hpp). `data` points into the bytes that were decoded or will be encoded.
struct StoredValue {
  ValueType type = ValueType::kString;
  std::string_view data;
  std::uint64_t written_at_ms = 0;  // milliseconds since 1970, by the leader's clock
  std::optional<std::uint64_t> expires_at_ms;
  Index mod_index;  // index of the log entry that last changed the value
};

// Records how far a state machine has applied the log. It is stored atomically with the data.
struct AppliedState {
  Index applied_index;
  Term applied_term;
  std::uint64_t key_count = 0;  // number of keys in all databases
  std::uint64_t time_ms = 0;    // the highest timestamp of all applied entries
  // The last applied Raft configuration and its log index. The index is 0 if none was applied.
  Index configuration_index = {};
  raft::Configuration configuration = {};
  std::uint64_t expiring_key_count = 0;  // number of keys with a time to live, in all databases
  // The log index at which the shard began to record key deletions, which WATCH needs
  // (kv/keyspace.hpp). 0 if recording has not begun.
  Index removal_tracking_start_index = {};
  // These two fields let WATCH detect that an absent key may have been created and then flushed.
  // `last_key_creation_index` is the index of the last log entry that created any key.
  // `creation_index_before_flush` is the value that `last_key_creation_index` had at the last flush
  // or SWAPDB. Both are tracked from `removal_tracking_start_index` on.
  Index last_key_creation_index = {};
  Index creation_index_before_flush = {};
  DatabaseStates databases = {};
  // The next unused storage number. Such a number identifies a database in row keys, and each flush
  // assigns a new one (format/databases.hpp).
  std::uint32_t next_storage_number = kStandardDatabaseCount;
  // Whether this node has deleted the shard's keys because the replica moved to another node.
  bool is_replica_dropped = false;
  bool is_importing = false;  // an import is running (add_ons/backup/import_commands.hpp)
  // Number of leftover rows deleted after moving keys between shards.
  std::uint64_t purged_row_count = 0;
  ClusterVersion cluster_version = {};  // the highest cluster version in any applied entry
  // While `is_importing` is set: the index of the database being imported, plus one, or 0 if all
  // databases are imported. Added in release 1.1.
  std::uint32_t imported_database_plus_one = 0;
  DatabaseRules rules = {};

  [[nodiscard]] bool is_importing_all_databases() const {
    return is_importing && imported_database_plus_one == 0;
  }
  [[nodiscard]] bool is_importing_database(std::uint32_t database) const {
    return is_importing_all_databases() || imported_database_plus_one == database + 1;
  }

  friend bool operator==(const AppliedState&, const AppliedState&) = default;
};

// The key of the row that stores the AppliedState of a data group.
inline constexpr std::string_view kAppliedStateRowKey{"\x00", 1};

// Returns whether `state.databases` must be stored. This is the case if a database other than 0 has
// keys, and after any flush or swap. The code avoids branches, because it runs for every write.
[[nodiscard]] inline bool must_store_database_states(const AppliedState& state) {
  std::uint64_t non_default_bits = state.next_storage_number ^ kStandardDatabaseCount;
  state.databases.for_each([&](std::uint32_t i, const DatabaseState& database) {
    non_default_bits |= database.key_count | database.expiring_key_count |
                        (database.storage_number ^ DatabaseStates::initial_storage_number(i));
  });
  return non_default_bits != 0;
}

// Returns the state of one database. The key counts of database 0 are not stored. They are the
// totals minus the counts of all other databases.
[[nodiscard]] inline DatabaseState database_state_of(const AppliedState& state,
                                                     std::uint32_t database) {
  if (database != 0) return state.databases[database];
  DatabaseState database_0_state{state.databases[0].storage_number, state.key_count,
                                 state.expiring_key_count};
  state.databases.for_each([&](std::uint32_t i, const DatabaseState& other_state) {
    if (i == 0) return;
    database_0_state.key_count -= other_state.key_count;
    database_0_state.expiring_key_count -= other_state.expiring_key_count;
  });
  return database_0_state;
}

// ---- Operations: what a log entry does to the state machine -------------------------------------

// What a log entry does. The numbers are stored in logs and must never change.
enum class OperationType : std::uint8_t {
  kSet = 1,            // SET in database 0; arguments: key, value
  kDelete = 2,         // DEL in database 0; arguments: keys
  kSetMembership = 3,  // stores the member list; argument: a ClusterMembership record
  kSetShardMap = 4,    // stores the shard map; argument: a ShardMap record
  // The numbers 5, 6, 8 and 10 to 14 are not used.
  kAdvanceClock = 7,     // no arguments: only advances the state machine's clock
  kTrackRemovals = 9,    // no arguments: starts recording key deletions, for WATCH
  kChangeAclUsers = 15,  // changes ACL users; arguments: see kv/users.hpp
  kCommand = 16,         // runs one Redis command; arguments: its name and its arguments
  kTransaction = 17,     // runs a MULTI/EXEC block; arguments: see kv/transaction.hpp
  kRemoveExpired = 18,   // deletes expired keys; arguments: see kv/expiry.hpp
  // A transaction or single command that involves scripts, such as EVAL or SCRIPT LOAD.
  kScripts = 19,
  kOutbox = 20,         // runs commands that SQL transactions have queued (kv/outbox.hpp)
  kOutboxScripts = 21,  // like kOutbox, but the commands include scripts
  kMoveStep = 22,       // a step in moving keys between shards; argument: a MoveStep
  kCommitStep = 23,     // a two-phase commit step; arguments: a CommitStep, then any commands
  kCommitScripts = 24,  // a kCommitStep that contains scripts
  // Since 1.2: SCRIPT KILL. The leader answers it without a log entry (node/lock_queue.hpp).
  kDropSlowWrites = 25,
};

[[nodiscard]] constexpr bool is_known(OperationType type) {
  using enum OperationType;
  return (type >= kSet && type <= kSetShardMap) || type == kAdvanceClock ||
         type == kTrackRemovals || (type >= kChangeAclUsers && type <= kDropSlowWrites);
}

// Returns whether the operation is a plain SET or DEL. These carry no command name and no limits.
[[nodiscard]] constexpr bool is_set_or_delete(OperationType type) {
  return type == OperationType::kSet || type == OperationType::kDelete;
}

[[nodiscard]] constexpr bool has_scripts(OperationType type) {
  return type == OperationType::kScripts || type == OperationType::kOutboxScripts ||
         type == OperationType::kCommitScripts;
}

// Identifies a published message (cluster/pubsub/message_order.hpp).
struct PubSubMessageId {
  NodeId source = {};        // the publishing node, or script_publisher_id() for a script's message
  std::uint64_t number = 0;  // sequence number, or log index if a script published it; 0: none

  friend bool operator==(const PubSubMessageId&, const PubSubMessageId&) = default;
};
// Returns the pseudo node id under which scripts in `group` publish messages. No real node has this
// id.
[[nodiscard]] constexpr NodeId script_publisher_id(GroupId group) {
  return NodeId{group <= kFirstDataGroup ? 0 : 1ULL << 63 | group.value};
}
[[nodiscard]] constexpr bool is_script_publisher(NodeId id) {
  constexpr std::uint64_t kGroupMask = 0xff;  // a cluster has fewer than 256 groups
  return id == script_publisher_id(GroupId{id.value & kGroupMask});
}

// The keys that scripts may use (kv/key_scope.hpp). The values of `Kind` are stored on disk and
// must never change.
struct KeyScope {
  enum class Kind : std::uint8_t {
    kAll = 0,       // all keys: the cluster has one shard
    kDatabase = 1,  // the keys of the selected database
    kSlot = 2,      // the keys of `slot` in database 0
    kNone = 3,
    // In database 0, each script is limited to the hash slot of its own first key. In any other
    // database, a script may use all keys of that database.
    kSlotPerScript = 4,
  };
  Kind kind = Kind::kAll;
  Slot slot = 0;

  friend bool operator==(const KeyScope&, const KeyScope&) = default;
};

// How full the disks are, which decides whether scripts may add data. Never renumber the values.
enum class DiskSpaceState : std::uint8_t {
  kHasRoom = 0,  // all scripts may add data
  kLow = 1,      // a script may add data only if it has the allow-oom flag or has already written
  kFull = 2,     // no script may add data
};

// How many of Operation::max_steps an entry may use. Never renumber the values.
enum class StepBudget : std::uint8_t {
  kFull = 0,   // all
  kSmall = 1,  // at most kDefaultMaxSteps. If it needs more, its outcome is kRetry with `was_slow`
  kLarge = 2,  // all, but a leader has only one such entry at a time (node/lock_queue.hpp)
};

// Identifies a forwarded write, so that its node can learn the outcome after a failover.
struct WriteOrigin {
  NodeId node = {};
  std::uint64_t request_id = 0;
  // 0 if the node has a replica. Otherwise all replicas keep the outcomes of this many of the
  // node's ids, up to `request_id` (cluster/forwarding/recent_outcomes.hpp).
  std::uint64_t unanswered_id_count = 0;

  friend bool operator==(const WriteOrigin&, const WriteOrigin&) = default;
};

// The content of a log entry. An operation carries its own time and limits, so its result never
// depends on a node's clock or settings. The arguments are views of bytes that the caller owns.
struct Operation {
  OperationType type = OperationType::kSet;
  std::uint64_t time_ms = 0;  // milliseconds since 1970, by the leader's clock
  std::vector<std::string_view> arguments;
  // The size limit for values that commands create, as configured on the proposing node.
  std::uint64_t max_value_size_bytes = 0;
  // The size limit for a transaction's writes and replies. A larger transaction changes nothing.
  std::uint64_t max_transaction_size_bytes = 0;
  // The size limit for keys that scripts create.
  std::uint64_t max_key_size_bytes = 0;
  // The ACL rules for the operation's scripts (kv/permissions.hpp); empty: no restrictions.
  std::string_view permissions = {};
  std::uint32_t database = 0;  // the database in which a kCommand runs
  // Whether this is a retry of a blocking command, such as BLPOP, whose earlier attempt found no
  // data.
  bool is_blocking_retry = false;
  // The work limit in Lua instructions, taken from the leader's setting max_steps_per_write. 0
  // means kDefaultMaxSteps.
  std::uint64_t max_steps = 0;
  // The id of an earlier Pub/Sub message. Subscribers must receive it before anything that this
  // operation's scripts publish.
  PubSubMessageId preceding_message = {};
  // The memory limit for each script; 0 means 256 MB. Since release 1.1, the limit also applies to
  // the data that the operation writes. The leader sets it to the smallest
  // limits.max_memory_per_write_mb of all nodes.
  std::uint64_t max_memory_bytes = 0;
  // The keys that the operation's scripts may use.
  KeyScope scope = {};
  bool is_monitored = false;  // whether commands called by scripts are reported to MONITOR
  // The next four fields are for kv/shards/access_state.hpp.
  std::uint64_t routing_epoch = 0;      // version of the shard map that routed the operation
  std::uint32_t connection_bucket = 0;  // identifies the client's connection; 0: none
  // Keeps pipelined writes in order. If the shard has refused an entry of the same connection at or
  // after this log index, it refuses this write too, so that this write can't overtake the refused
  // one. 0: no check.
  Index order_check_from_index = {};
  bool may_wait_for_locks = false;  // the leader may wait for locked keys (node/lock_queue.hpp)
  // The cluster version that the leader knew.
  ClusterVersion cluster_version = ClusterVersion::kPrevious;
  DiskSpaceState disk_state = {};  // since 1.1: whether disk space lets scripts add data
  bool tracks_read_keys = false;  // since 1.1: report the keys read by scripts, for CLIENT TRACKING
  // The next five fields were added in release 1.2.
  StepBudget step_budget = {};
  Index first_attempt_index = {};  // with kLarge: the entry that has run out of steps; 0: unknown
  WriteOrigin origin = {};
  std::vector<std::string_view> carried_reads = {};  // see kv/carried_reads.hpp
  // How many databases after the first 16 MOVE, SWAPDB and COPY may name.
  std::uint32_t extra_database_count = 0;
  // The remaining fields are set only since cluster version 2.0.
  // The shard also refuses the write if these keys are locked or have moved, because the client's
  // node reads them just before the write. See encode_lock_ids().
  std::string_view deferred_read_keys = {};
  // If not 0, the seed of its scripts' random numbers. It is the same in all attempts of a request.
  // The first entry of a term also has one, for the feed's epoch.
  std::uint64_t random_seed = 0;
  // The shard refuses the write if it publishes, because the message could overtake an earlier one.
  bool must_not_publish = false;
  // What PUBLISH in its scripts counts (format/subscriber_list.hpp).
  std::string_view subscribers = {};
  // The add-ons whose commands its scripts may call (format/add_on_list.hpp).
  std::string_view add_ons = {};
  bool may_use_quota_reserve = false;  // the client's user has the flag allow-oom

  static constexpr std::uint64_t kDefaultMaxSteps = 30'000'000;
};

// ---- The cluster, as the system group keeps it --------------------------------------------------

enum class MemberState : std::uint8_t { kActive = 0, kJoining = 1, kLeaving = 2, kRemoved = 3 };

struct NodeInfo {
  NodeId id;
  std::uint64_t incarnation = 0;  // random id of the node's data directory; 0: unknown
  std::string addr;               // the address that other nodes connect to
  std::string client_addr = {};   // the address for clients, used in MOVED; empty: unknown
  MemberState state = MemberState::kActive;
  std::uint64_t joined_at_ms = 0;
  std::uint64_t promoted_at_ms = 0;  // when the node became a voter; 0: unknown, or not a voter
  // The newest version of the record format that the node supports.
  std::uint32_t max_record_version = 0;
  Capabilities capabilities = 0;  // optional features of the node's build; 0: not known yet
  // The port for clients with TLS, on the host of client_addr. 0: none.
  std::uint16_t client_tls_port = 0;
  std::string http_addr = {};  // the address of the node's HTTP endpoint; empty: none or unknown
  std::string zone = {};       // the node's failure zone, such as a rack (setting node.zone)
  std::uint64_t relocated_at_ms = 0;  // since 1.2: see NodeIdentity

  friend bool operator==(const NodeInfo&, const NodeInfo&) = default;
};

// The replicated membership record: the cluster's id, the members and some cluster-wide state.
struct ClusterMembership {
  std::string cluster_id;  // 32 hex digits, chosen by the first leader
  std::map<NodeId, NodeInfo> members;
  std::uint64_t membership_version = 0;
  // The previous cluster id, if the cluster was recovered after it lost its majority
  // (store/stopped_node.hpp). Empty if there was no recovery.
  std::string previous_cluster_id = {};
  // The incarnation (data directory id) of the node that bootstraps the SQL group; 0: none.
  std::uint64_t sql_bootstrap_node_incarnation = 0;
  // The next three fields were added in release 1.1.
  bool has_restored_sql = false;  // SQL data came from a backup; don't create a new database
  // A random id that `seshat recover` and `seshat fork` change, because they begin a new history of
  // SQL commits. It is 0 in the first history.
  std::uint64_t sql_recovery_id = 0;
  std::uint64_t last_backup_at_ms = 0;  // Unix time of the last complete backup; 0: none
  std::string add_ons = {};  // since 2.0: those that all members need (format/add_on_list.hpp)

  // The format version of this record, which also determines the cluster version.
  std::uint32_t version = 1;
  [[nodiscard]] ClusterVersion cluster_version() const {
    return cluster_version_of_record(version);
  }
  friend bool operator==(const ClusterMembership&, const ClusterMembership&) = default;
};

// What a Raft group replicates: Redis keys, the cluster's metadata, or PostgreSQL's WAL.
enum class GroupKind : std::uint8_t { kData = 0, kSystem = 1, kSql = 2 };

// One Raft group's entry in the shard map: the group's keys and the locations of its replicas.
struct GroupInfo {
  GroupId id;
  std::vector<SlotRange> slots = {};  // the slots of database 0 that the group owns
  std::vector<NodeId> replicas = {};  // the nodes that should have a replica, sorted
  NodeId preferred_leader = {};       // the node that should lead the group; 0: no preference
  GroupKind kind = GroupKind::kData;
  // If true, only selected nodes have a replica (cluster/placement.hpp). If false, every member has
  // one.
  bool is_partially_replicated = false;
  std::vector<std::uint32_t> databases = {};  // the databases other than 0 that the group owns
  // ShardMap::epoch when an operator last chose the leader.
  std::uint64_t preferred_leader_epoch = 0;
  // The node that may become sole voter after quorum loss; 0: none.
  NodeId sole_voter_candidate = {};
  // The group's initial voters, each with the id of its data directory. Set only for a shard that
  // was added to a running cluster.
  std::map<NodeId, std::uint64_t> initial_members = {};
  // Since 1.1: ShardMap::epoch when the group last got or lost keys.
  std::uint64_t keys_changed_epoch = 0;
  // Whether the cluster has permanently stopped using the group. This happens to a group that has
  // neither keys nor a leader. Added in release 1.1.
  bool is_abandoned = false;

  [[nodiscard]] KeySet owned_keys() const { return {slots, databases}; }
  [[nodiscard]] bool owns_keys() const { return !slots.empty() || !databases.empty(); }
  friend bool operator==(const GroupInfo&, const GroupInfo&) = default;
};

// One attempt to move slots or databases from one shard to another (node/move_sender.hpp).
struct Move {
  enum class Decision : std::uint8_t { kNone = 0, kMoved = 1, kCancelled = 2 };

  std::uint64_t number = 0;  // the move's id: ShardMap::epoch when the move began
  KeySet keys = {};
  GroupId from = {};
  GroupId to = {};
  NodeId sender = {};  // the node that copies the rows to the target shard
  // Whether the move was committed or cancelled; kNone: not decided yet.
  Decision decision = Decision::kNone;

  friend bool operator==(const Move&, const Move&) = default;
};

// A destination shard, and the keys that must move to it.
struct MoveTarget {
  GroupId to;
  KeySet keys;

  friend bool operator==(const MoveTarget&, const MoveTarget&) = default;
};

// The latest resharding that an operator requested, and its progress (cluster/move_plans.hpp).
struct MovePlan {
  std::uint64_t number = 0;              // the plan's id: ShardMap::epoch when the plan began
  std::string description = {};          // a description for users: "reshard to 12 shards"
  std::vector<MoveTarget> targets = {};  // the keys that still have to move, by destination
  std::uint32_t total_slots_and_databases = 0;  // number of slots and databases that the plan moves
  std::uint32_t moved_slots_and_databases = 0;
  std::uint32_t recent_failure_count = 0;  // number of recent moves that failed
  bool is_cancelled = false;

  friend bool operator==(const MovePlan&, const MovePlan&) = default;
};

// The cluster's Raft groups, with their keys and replicas. See format/shard_map.hpp.
struct ShardMap {
  std::vector<GroupInfo> shards;  // the groups that have keys, and emptied groups kept for reuse
  std::uint32_t replication_factor = 0;
  // Nodes that will leave the cluster once they hold no replicas.
  std::vector<NodeId> leaving_nodes = {};

  std::uint64_t epoch = 0;  // the map's version: the log index at which the map was stored
  // Groups that are not shards, such as the system group.
  std::vector<GroupInfo> non_shard_groups = {};
  // Data directory ids of nodes that were declared lost and may not return.
  std::vector<std::uint64_t> fenced_incarnations = {};
  // The value of `epoch` when routing last changed: keys moved, or `key_scope_epoch` was updated.
  std::uint64_t routing_epoch = 0;
  // The value of `epoch` when the rule for which keys a script may use last changed
  // (script_key_scope_of()).
  std::uint64_t key_scope_epoch = 0;
  // The latest plan for moving keys between shards, if any.
  std::optional<MovePlan> plan = {};
  // The current move of keys between shards, if any.
  std::optional<Move> move = {};
  std::uint32_t initial_shard_count = 0;  // the initial number of shards; 0: same as shards.size()
  std::vector<GroupId> retired_groups = {};  // group ids that must not be used again
  std::uint32_t version = 1;
  friend bool operator==(const ShardMap&, const ShardMap&) = default;
};

// Describes a snapshot. This record is stored next to the snapshot on disk, and is sent before the
// snapshot's rows.
struct SnapshotMetadata {
  GroupId group;
  raft::Snapshot snapshot;
  ClusterMembership membership;  // the member list of the node that built the snapshot
  std::uint64_t created_at_ms = 0;
  std::uint64_t size_bytes = 0;  // total size of the rows
  std::uint64_t row_count = 0;
  std::uint64_t checksum = 0;  // checksum of all rows (format/snapshot_rows.hpp)

  std::uint32_t version = kRaftConfigRecordVersion;
  friend bool operator==(const SnapshotMetadata&, const SnapshotMetadata&) = default;
};

// How a node began: it created a cluster, or joined one.
struct NodeOrigin {
  std::map<NodeId, std::string> initial_members;  // the peer addresses of all initial members
  std::string join_addr;  // the address of the member that the node contacted to join
  // The data directory ids of the initial members. Set only if the cluster was created
  // automatically (cluster/auto_join.hpp). Added in release 1.1.
  std::map<NodeId, std::uint64_t> initial_member_incarnations = {};

  [[nodiscard]] bool has_bootstrapped_or_joined() const {
    return !initial_members.empty() || !join_addr.empty();
  }
  [[nodiscard]] bool has_join_address() const { return !join_addr.empty(); }

  friend bool operator==(const NodeOrigin&, const NodeOrigin&) = default;
};

// The first committed entry of a term (cluster/history.hpp).
struct TermStart {
  GroupId group;
  Term term;
  Index index;
  std::uint64_t next_entry_hash = 0;  // a hash of the term's second entry; 0: unknown

  friend bool operator==(const TermStart&, const TermStart&) = default;
};

// Identifies a data directory. This record is written before the node opens a port.
struct NodeIdentity {
  NodeId id;
  std::uint64_t incarnation = 0;  // random id of the data directory
  std::string cluster_id;
  // How the node entered its cluster.
  NodeOrigin origin = {};
  bool was_removed = false;  // whether the node was removed from its cluster
  // The newest version of Seshat that has opened the directory.
  std::string last_writer_version = {};
  std::uint32_t shard_count = 0;  // number of shards if this node creates the cluster; 0 means 1
  // Shards this node may take over (`seshat recover --shards`).
  std::vector<GroupId> shards_to_recover = {};
  // The remaining fields were added in release 1.2.
  std::vector<TermStart> term_starts = {};  // the latest terms of each group, oldest first
  // The peer address under which the directory may run (cluster/copies.hpp); empty: not recorded.
  std::string addr = {};
  std::uint64_t relocated_at_ms = 0;  // Unix time of the last `seshat relocate`; 0: never
  bool is_copy = false;  // a peer has found that another directory has this node's identity
  std::map<NodeId, std::string> fork_addrs = {};  // the peer addresses that `seshat fork` has set
  std::string own_ip = {};    // where `addr` last led, if that was this node's machine
  std::string data_dir = {};  // since 2.0: the directory's absolute path at the last start

  std::uint32_t version = 1;
  friend bool operator==(const NodeIdentity&, const NodeIdentity&) = default;
};

// ---- The peer channel ---------------------------------------------------------------------------

// How much of its log a member's process has reported as committed and synced (cluster/copies.hpp).
struct ReportedLog {
  NodeId node_id;
  std::uint64_t incarnation = 0;
  std::uint64_t run_id = 0;
  std::uint64_t length = 0;  // comparable with Hello::log_length

  friend bool operator==(const ReportedLog&, const ReportedLog&) = default;
};

// The handshake that opens a stream between nodes. The receiver answers with a HelloReply.
struct Hello {
  // The range of supported protocol versions. Both sides use the highest common one.
  std::uint32_t min_protocol_version = kMinPeerProtocolVersion;
  std::uint32_t max_protocol_version = kMaxPeerProtocolVersion;
  std::string cluster_id;  // the id of the sender's cluster; empty: not known yet
  // The hash of initial_members and the shard count. It stands in for a missing cluster id.
  std::uint64_t bootstrap_settings_hash = 0;
  NodeId node_id;
  std::uint64_t incarnation = 0;    // random id of the sender's data directory
  bool has_no_log_or_vote = false;  // the node has neither a log nor a vote (a new or wiped node)
  bool log_is_empty = false;        // the node has no log entries (it may still have cast a vote)
  std::string client_addr;
  std::string addr;                      // the sender's address for other nodes
  std::uint64_t membership_version = 0;  // version of the sender's member list; 0: no list yet
  std::uint32_t max_record_version = kNewestRecordVersion;
  Capabilities capabilities = kThisBuildCapabilities;
  std::uint16_t client_tls_port = 0;  // the TLS port for clients; 0: none
  std::string http_addr;              // the address of the sender's HTTP endpoint; empty: none
  // The node that the sender wants to reach; any other node refuses the stream. 0: any node.
  NodeId to;
  std::uint32_t shard_count = 0;        // the number of shards; 0: the shard map is not known yet
  std::string zone = {};                // the sender's failure zone (setting node.zone)
  bool blocks_version_upgrade = false;  // the sender blocks upgrades: cluster.auto_upgrade is false
  // The remaining fields were added in release 1.2 (cluster/copies.hpp).
  std::uint64_t run_id = 0;           // random id of the sender's process
  std::uint64_t relocated_at_ms = 0;  // see NodeIdentity
  std::uint64_t log_length = 0;  // the sum of all groups' last indexes when the process started
  // Peers must find it at its name: one of them has refused it with HelloReply::is_dialer_outdated,
  // or it has a new IP address to which it can't resolve that name.
  bool is_outdated = false;
  // Since 2.0, only in a HelloReply: what the sender knows of its peers, for one that has restarted.
  std::vector<ReportedLog> reported_logs = {};
  // Since 2.0: the sender's settings with these names (config/client_port.hpp).
  std::uint16_t cluster_port_offset = 0;
  std::uint16_t sentinel_port_offset = 0;
  std::string add_ons = {};  // since 2.0: those of the sender's program (format/add_on_list.hpp)

  [[nodiscard]] ClusterVersion max_cluster_version() const {
    return cluster_version_of_record(max_record_version);
  }

  friend bool operator==(const Hello&, const Hello&) = default;
};

// A node's answer to a peer's handshake (Hello).
struct HelloReply {
  bool accepted = false;
  std::string reason;              // why the stream was refused, and what to do
  Hello receiver_hello;            // the handshake of the answering node
  bool is_dialer_removed = false;  // refused because the dialing node was removed from the cluster
  bool is_dialer_copy = false;  // since 1.2: refused because it runs on a copy of a member's data
  // Since 1.2: refused because it has old data, and does not answer at the member's name.
  bool is_dialer_outdated = false;

  friend bool operator==(const HelloReply&, const HelloReply&) = default;
};

struct PeerMessage {
  GroupId group;
  raft::Message message;
};

// A hash of the rows that the log entries from `first` to `last` have written on a node. If nodes
// with the same version report different hashes, a replica has diverged; see kv/state_digests.hpp.
struct StateDigest {
  Index first;
  Index last;
  std::uint64_t hash = 0;

  friend bool operator==(const StateDigest&, const StateDigest&) = default;
};

// The size and write load of a shard.
struct ShardUsage {
  std::uint64_t key_count = 0;
  std::uint64_t size_bytes = 0;
  std::uint64_t writes_per_sec = 0;  // log entries per second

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
  Index first_index;  // the first index of the log on disk
  Index last_index;
  std::uint64_t log_size_bytes = 0;       // size of the log on disk
  Index snapshot_index;                   // last index in the snapshot for other members; 0: none
  bool is_restoring_snapshot = false;     // a snapshot is being received or installed
  std::vector<StateDigest> digests = {};  // hashes of recent writes, oldest first
  bool has_lost_acked_entries = false;  // the replica lost acknowledged entries and is catching up
  // The shard's Raft configuration and usage. Only the leader sends these two fields, and only if
  // GroupInfo::is_partially_replicated is set. `configuration` is omitted during a membership
  // change.
  std::optional<raft::Configuration> configuration = {};
  std::optional<ShardUsage> usage = {};
  // Whether the node has no replica of the group. Such a node uses the next two fields to ask the
  // leader for reports of key changes (node/shard_reports.hpp).
  bool lacks_replica = false;
  bool wants_ready_keys = false;    // asks which keys gained elements, to wake blocked clients
  bool wants_changed_keys = false;  // asks which keys changed, for client-side caching
  bool wants_recovery = false;      // the majority is lost, and this node asks to be the only voter
  // Id of the last Move for which the node has received all rows.
  std::uint64_t received_move_number = 0;
  // The remaining fields were added in release 1.2.
  Index durable_index = {};                  // the log is on disk up to here
  Term commit_term = {};                     // the term of the entry at `commit_index`; 0: unknown
  std::optional<TermStart> term_start = {};  // the latest one that the node knows
  // The data directory id of a peer that has committed other entries; 0: none.
  std::uint64_t conflicting_incarnation = 0;
  // For node/disks/guard.hpp:
  std::uint64_t data_size_bytes = 0;      // size of the replica; sent only while the disk is low
  std::vector<NodeId> paused_nodes = {};  // the members to which this leader sends no entries
  bool needs_low_disk = false;            // this leader can commit only with the help of a low disk
  Index user_change_index = {};           // a paused member must apply this to know all ACL users

  friend bool operator==(const GroupStatus&, const GroupStatus&) = default;
};

// The progress of a move of keys between shards, as reported by the node that sends the rows.
struct MoveReport {
  enum class State : std::uint8_t { kCopying = 0, kComplete = 1, kFailed = 2 };

  std::uint64_t move_number = 0;  // the move's id (Move::number)
  State state = State::kCopying;
  std::uint64_t sent_bytes = 0;
  std::string problem = {};  // why the move is waiting or has failed
  std::uint32_t percent_copied = 0;

  friend bool operator==(const MoveReport&, const MoveReport&) = default;
};

// The status that each node regularly sends to all others. The status also serves as a sign that
// the node is alive.
struct NodeStatus {
  bool disk_low = false;     // less than min_free_disk_mb is free
  std::string version = {};  // the Seshat release that the node runs
  std::vector<GroupStatus> groups = {};
  // The node's memory limit for one write; 0: unknown.
  std::uint64_t max_memory_per_write_bytes = 0;
  bool is_stopping = false;
  // The node recently gave up a leadership, because of its disk or because it could not commit.
  bool disk_has_stalled = false;
  std::optional<MoveReport> move = {};
  // The next four fields were added in release 1.1.
  std::vector<NodeId> reachable_voters = {};  // the voters that the node can reach
  // The node can't reach a member that another node can reach.
  bool is_partially_partitioned = false;
  // Disk space available for keys that move here; 0: unknown.
  std::uint64_t disk_bytes_for_moves = 0;
  std::uint32_t leader_priority = 0;  // the setting node.leader_priority; 0: the default
  // Since 1.2; 0: unknown.
  std::uint64_t free_disk_bytes = 0;
  std::uint64_t disk_reserve_bytes = 0;    // the setting limits.min_free_disk_mb
  std::vector<NodeId> stalled_peers = {};  // since 1.2: see Network::stalled_peers()
  bool is_damaged = false;                 // since 2.0: see node/disks/damage_guard.hpp

  [[nodiscard]] bool is_fit_to_lead() const {
    return !is_stopping && !disk_low && !is_partially_partitioned && !disk_has_stalled &&
           !is_damaged;
  }
  friend bool operator==(const NodeStatus&, const NodeStatus&) = default;
};

// ---- Commands forwarded to the leader (cluster/forwarding.hpp) ----------------------------------

// One named interval of time in the trace of a request.
struct TraceSpan {
  std::string name;
  NodeId node;                 // the node that measured the span
  std::uint32_t depth = 0;     // nesting level; 0: the whole request
  std::uint64_t begin_us = 0;  // start time, relative to the arrival of the request
  std::uint64_t duration_us = 0;

  friend bool operator==(const TraceSpan&, const TraceSpan&) = default;
};

// A client's write or read that a node forwards to the group's leader.
struct ForwardedRequest {
  std::uint64_t id = 0;  // the sender's sequence number for the request; never 0
  GroupId group;
  std::string operation;  // the encoded Operation to propose; empty for a read
  // The id of an earlier write of the sender. A read must see it. Since 1.2, a write is refused if
  // that write was refused.
  std::uint64_t after_write_id = 0;
  Term term;  // the leader refuses the request unless this is its current term
  // The tracing threshold. If the request takes at least this long, the leader includes a trace in
  // its reply. 0 disables tracing.
  std::uint32_t trace_threshold_us = 0;
  bool asks_for_outcome = false;  // since 1.2: asks what became of the write `after_write_id`

  friend bool operator==(const ForwardedRequest&, const ForwardedRequest&) = default;
};

// The leader's reply to a client request that another node has forwarded.
struct ForwardedReply {
  std::uint64_t id = 0;
  // Why the leader refused (Refusal, cluster/replica_io.hpp); 0: success.
  std::uint32_t refusal = 0;
  // For a write: its log index; for a read: the index that must be applied first.
  Index index;
  std::uint64_t time_ms = 0;  // for a read: the leader's time
  std::uint32_t outcome = 0;  // for a write: its Outcome::Kind
  std::int64_t integer = 0;   // for a write: its result, if that is an integer
  std::string reply = {};
  std::vector<TraceSpan> spans = {};  // the trace, if requested; parent spans come first
  bool was_slow = false;              // this write delayed other log entries
  std::string called_commands = {};   // the commands that scripts called (ScriptCallRecorder)
  // The remaining fields were added in release 1.2.
  std::uint64_t carried_reply_bytes = 0;  // the end of `reply` is Outcome::carried_replies
  Index slow_entry_index = {};            // for a read: the last entry with StepBudget::kLarge
  // For asks_for_outcome: the leader has not found the write. It can only be in the log up to
  // `index`, and if replicas keep its outcome, only up to `outcomes_known_after`.
  bool lacks_outcome = false;
  Index outcomes_known_after = {};

  friend bool operator==(const ForwardedReply&, const ForwardedReply&) = default;
};

using ForwardedMessage = std::variant<ForwardedRequest, ForwardedReply>;

// ---- Published messages (cluster/pubsub_relay.hpp) ----------------------------------------------

// The kinds of Pub/Sub messages between nodes. The numbers must never change.
enum class PubSubMessageKind : std::uint8_t {
  kMessage = 0,       // PUBLISH
  kShardMessage = 1,  // SPUBLISH
  // Asks the receiver to stop relaying messages, because the sender has no subscribers.
  kPause = 2,
  kResume = 3,        // asks the receiver to relay Pub/Sub messages again
  kResumed = 4,       // answers kResume: all messages are sent from now on
  kCountRequest = 5,  // asks for the receiver's subscriber counts (server/commands/pubsub.hpp)
  kCountReply = 6,
  // Since 1.2; see cluster/pubsub/subscriber_counts.hpp.
  kAllCounts = 7,
  kChangedCounts = 8,
  kCountsReceived = 9,
  kCountsMissed = 10,
};

// A Pub/Sub message or control message from one node to another.
struct PubSubMessage {
  PubSubMessageKind kind = PubSubMessageKind::kMessage;
  std::uint64_t number = 0;  // a message's sequence number; in a request or reply, the request's id
  std::uint64_t channel_size_bytes = 0;  // length of the channel name at the start of `body`
  std::string body = {};
  // A log index that keeps Pub/Sub messages in order. If the scripts in that log entry published
  // messages, subscribers must receive those before this one.
  Index preceding_entry_index = {};
  GroupId preceding_entry_group = {};  // the group whose log contains `preceding_entry_index`
  friend bool operator==(const PubSubMessage&, const PubSubMessage&) = default;
};

// ---- Messages that their senders encode ---------------------------------------------------------

// The kind of an EncodedMessage. The values are the protobuf field numbers in Frame. Each kind has
// its own send queue.
enum class EncodedMessageKind : std::uint8_t {
  kRemoteRead = 11,
  kRemoteReply = 12,
  kBackupRequest = 13,
  kBackupReply = 14,
  kShardReport = 15,
  kSqlReport = 16,
  kSqlTunnel = 17,
  kKeyAccesses = 22,  // since 2.0
  // The range of the kinds with consecutive numbers
  kFirst = kRemoteRead,
  kLast = kSqlTunnel,
};

// A peer message that its sender has already serialized. The network treats it as opaque bytes.
struct EncodedMessage {
  EncodedMessageKind kind;
  std::string bytes;
  friend bool operator==(const EncodedMessage&, const EncodedMessage&) = default;
};

// Asks another node to run a read or a backup step. The fields are as in ForwardedRequest.
struct RpcRequest {
  std::uint64_t id = 0;
  GroupId group;
  std::string_view body;
  std::uint64_t after_write_id = 0;
  Term term;
  // The client's connection on the sending node, or 0. The leader keeps its reads in order.
  std::uint64_t connection_id = 0;
};

// The reply to an RpcRequest, which asks for a read or a backup step.
struct RpcReply {
  std::uint64_t id = 0;
  std::uint32_t refusal = 0;
  std::string_view body;
};

// The unit that is sent on a stream between nodes: a handshake, or a batch of queued messages.
struct Frame {
  std::optional<Hello> hello;
  std::optional<HelloReply> hello_reply;
  std::vector<PeerMessage> messages;
  std::optional<NodeStatus> status;
  // Client requests that the sender forwards to the leader.
  std::vector<ForwardedRequest> forwarded;
  std::vector<ForwardedReply> forwarded_replies;
  bool confirms_receipt = false;  // confirms that the sender has recently heard from the receiver
  // If not 0, the body size of a message that is too large for one frame. This frame only announces
  // the message; the body follows in the `body_chunk` fields of later frames.
  std::uint64_t body_size_bytes = 0;
  std::string body_chunk;  // the next chunk of a large message body
  // Pub/Sub messages and their control messages.
  std::vector<PubSubMessage> pubsub_messages = {};
  // Messages whose bodies are already serialized, such as remote reads and backup requests.
  std::vector<EncodedMessage> encoded = {};
  // The remaining fields were added in release 1.1. They are 0 if unused.
  std::uint64_t stream_token = 0;  // ties a heartbeat connection to its stream (heartbeats.hpp)
  // The sequence number of `status`. The main and heartbeat connections use the same counter.
  std::uint64_t status_sequence_number = 0;
  std::uint64_t sent_bytes = 0;  // the sender's byte count, for flow control (peer/send_window.hpp)
  std::uint64_t acked_bytes = 0;  // the peer's `sent_bytes`, echoed as an acknowledgement
};

// ---- Calls: a request and a reply, outside the streams ------------------------------------------

// What an administrator can request. These numbers must never change.
enum class AdminAction : std::uint8_t {
  kLeave = 1,           // remove `node`
  kPromote = 2,         // make the learner `node` a voter
  kTransferLeader = 3,  // make `node` the leader of the system group and the first data group
  kSnapshot = 4,        // build a snapshot of all groups on the receiving node
  kPreferLeader = 5,    // make `node` the preferred leader of `shard`
  kReshard = 6,         // divide all keys among `shard_count` shards
  kMove = 7,            // move `keys` to `shard`, or to a new shard if `shard` is 0
  kCancelMoves = 8,
  kCompact = 9,  // free the disk space of deleted data on the local node; never sent to a peer
  // Since 1.1: record that the backup taken at `backup_taken_at_ms` is complete.
  kRecordBackup = 10,
};

// A request to administer the cluster, for example to remove a node or to reshard.
struct AdminRequest {
  AdminAction action = AdminAction::kLeave;
  NodeId node;
  // Whether the operator has passed FORCE to override the safety checks.
  bool force = false;
  GroupId shard = {};
  std::uint32_t shard_count = 0;
  bool keeps_database_0_unsharded = false;  // kReshard: keep database 0 in one shard
  std::optional<KeySet> keys = {};
  // For kRecordBackup: the time at which the backup was taken.
  std::uint64_t backup_taken_at_ms = 0;

  friend bool operator==(const AdminRequest&, const AdminRequest&) = default;
};

// A new node's request to become a member of the cluster.
struct JoinRequest {
  Hello hello;
  bool is_auto_join = false;  // since 1.1: sent because cluster.auto_join is set

  friend bool operator==(const JoinRequest&, const JoinRequest&) = default;
};

// A node's bootstrap state, sent in reply to an automatic JoinRequest (cluster/auto_join.hpp).
struct InitialMemberReport {
  NodeId id;
  std::uint64_t incarnation = 0;
  std::uint64_t settings_hash = 0;  // hash of the settings initial_members and shards
  // The node is empty, and has not created or joined a cluster.
  bool awaits_bootstrap_or_join = false;
  bool knows_cluster_exists = false;  // the node is in a cluster, or knows that one exists
  // The data directory id of each initial member. Empty until the nodes agree to form a cluster.
  std::map<NodeId, std::uint64_t> initial_member_incarnations = {};

  friend bool operator==(const InitialMemberReport&, const InitialMemberReport&) = default;
};

// The result of a join or admin request.
enum class CallStatus : std::uint8_t {
  kAccepted = 0,
  kNotLeader = 1,     // retry at `leader_addr`, which is empty if there is no leader
  kDuplicateId = 2,   // another node has this id
  kWrongCluster = 3,  // the caller belongs to another cluster
  kNotReady = 4,      // the node can't handle the request yet; retry later
  kRefused = 5,       // nothing was done; see `reason`
  kInProgress = 6,    // the request has not completed yet, but may still succeed
};

// The request of a unary RPC to a node. The node answers with a CallReply.
struct CallRequest {
  NodeId from;
  std::string cluster_id;  // the id of the caller's cluster; empty: not known yet
  std::optional<JoinRequest> join;
  std::optional<AdminRequest> admin;
  // Not sent. If DNS knows the name, the caller tries no other IP address (peer/address_book.hpp).
  bool is_by_name_only = false;

  friend bool operator==(const CallRequest&, const CallRequest&) = default;
};

// The reply to another node's join or administration request (CallRequest).
struct CallReply {
  CallStatus status = CallStatus::kRefused;
  std::string reason = {};              // an explanation for users
  std::string leader_addr = {};         // kNotLeader: the leader's address for other nodes
  std::string leader_client_addr = {};  // kNotLeader: the leader's address for clients
  std::optional<ClusterMembership> membership = {};  // the member list, for a joining node
  std::optional<ShardMap> shard_map = {};            // the shard map, for a joining node
  // The node's bootstrap state; set in the reply to an automatic JoinRequest.
  std::optional<InitialMemberReport> initial_member_report = {};
  // Since 1.2: describes the answering node, if the request had no action.
  std::optional<Hello> hello = {};

  friend bool operator==(const CallReply&, const CallReply&) = default;
};

}  // namespace seshat

#endif  // SESHAT_FORMAT_RECORDS_HPP
