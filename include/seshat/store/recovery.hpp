// SPDX-License-Identifier: Apache-2.0
// seshat/store/recovery.hpp - the bodies of store/stopped_node.hpp.
//
//                  before                                   after
//   identity       cluster A                                cluster B, with this node as founder
//   system group   members 1 2 3, and a log                 member 1, as after a snapshot: no log
//   data group     ... 57 58 59                             ... 57 58 59 60: node 1 is the only voter
//
// One synced batch makes all of these changes. The node then starts, elects itself, and commits the
// entries up to 60. The system group keeps no log, because its old entries could only bring back
// the old members. With many shards, every other group changes as the data group does.
//
// Threads: none inside; every call may block on the disk.
#ifndef SESHAT_STORE_RECOVERY_HPP
#define SESHAT_STORE_RECOVERY_HPP

#include <rocksdb/options.h>
#include <rocksdb/write_batch.h>

#include <algorithm>
#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/base/random.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/file_shares.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/raft_types.hpp"
#include "seshat/format/records.hpp"
#include "seshat/store/database.hpp"
#include "seshat/store/group.hpp"
#include "seshat/store/options.hpp"
#include "seshat/store/snapshot.hpp"
#include "seshat/store/stopped_node.hpp"

namespace seshat {

class Recovery {
 public:
  // `options`: with `data_dir`, and the disk of a test. The rest is set here.
  [[nodiscard]] static Result<StoppedNode> examine(StoreOptions options);
  [[nodiscard]] static Result<StoppedNode> recover(const StoreOptions& options);
  [[nodiscard]] static Result<StoppedNode> recover_shards(StoreOptions options);

 private:
  struct DataGroup {
    GroupInfo info;
    raft::Restored log = {};
    MachineState state = {};

    [[nodiscard]] bool is_missing() const {
      return info.is_placed &&
             (state.is_dropped || (log.base_index == Index{} && log.entries.empty()));
    }
  };

  explicit Recovery(StoreOptions options) : database_(with_small_cache(std::move(options))) {}
  [[nodiscard]] static StoreOptions with_small_cache(StoreOptions options) {
    options.block_cache_size_bytes = 8 << 20;
    return options;
  }

  [[nodiscard]] Result<void> load() {
    if (Result<void> opened = database_.open([](const std::string&) {}); !opened) return opened;
    identity_ = database_.identity();
    if (Result<void> loaded = load_group(kSystemGroup, system_, system_state_); !loaded)
      return loaded;
    const auto membership = read_membership(groups_.front().data.now()->on_disk());
    const auto map = read_shard_map(groups_.front().data.now()->on_disk());
    if (!membership || !map)
      return database_.refused((map ? membership.error() : map.error()).text);
    membership_ = *membership;
    shard_map_ = *map;
    for (const raft::Entry& entry : system_.entries) read_newer_map(entry);
    shard_map_ = completed(shard_map_.value_or(founding_map(identity_.shards)));
    for (const GroupInfo& info : groups_of(*shard_map_)) {
      if (info.id == kSystemGroup) continue;
      DataGroup& data = data_[info.id] = {info};
      if (!database_.has(info.id)) continue;
      if (Result<void> loaded = load_group(info.id, data.log, data.state); !loaded) return loaded;
    }
    return {};
  }
  // After a crash, the last map may be only in the log.
  void read_newer_map(const raft::Entry& entry) {
    if (!entry.data || entry.index <= system_state_.applied_index) return;
    const Result<Operation> operation = codec::decode_operation(*entry.data);
    if (!operation || operation->type != OperationType::kSetShardMap) return;
    if (const auto map = codec::decode_shard_map(operation->arguments.at(0))) shard_map_ = *map;
  }
  [[nodiscard]] Result<void> load_group(GroupId id, raft::Restored& restored, MachineState& state) {
    StoreGroup& group = groups_.emplace_back(GroupInfo{id}, database_, nullptr);
    if (Result<void> loaded = group.load(); !loaded) return loaded;
    const auto applied =
        detail::read_state(group.data.now()->on_disk(), store_detail::state_key(id));
    if (!applied) return database_.refused(applied.error().text);
    state = *applied;
    Result<raft::Restored> found = group.restore_log(state, 0);
    if (!found) return found.error();
    restored = *std::move(found);
    return {};
  }
  [[nodiscard]] StoppedNode contents() const;
  [[nodiscard]] bool is_only_voter() const;
  // The newest stamp in the log, or else of the applied data.
  [[nodiscard]] static std::uint64_t last_write_ms(const DataGroup& data) {
    std::uint64_t last_ms = data.state.time_ms;
    for (const raft::Entry& entry : data.log.entries) {
      if (entry.type != raft::EntryType::kNormal || !entry.data) continue;
      const Result<Operation> operation = codec::decode_operation(*entry.data);
      if (operation) last_ms = std::max(last_ms, operation->time_ms);
    }
    return last_ms;
  }

  [[nodiscard]] bool is_stuck(const raft::Configuration& members) const;

  [[nodiscard]] Result<void> found_cluster();
  [[nodiscard]] Result<void> write(rocksdb::WriteBatch& batch, rocksdb::Status status);
  [[nodiscard]] rocksdb::Status add_identity(rocksdb::WriteBatch& batch) {
    const ClusterMembership next = new_membership();
    identity_.cluster_id = next.cluster_id;
    identity_.origin = {{{identity_.id, next.members.at(identity_.id).addr}}, {}};
    identity_.removed = false;
    membership_ = next;
    return batch.Put(&database_.family(store_detail::kDefault), StoreDatabase::kIdentityKey,
                     codec::encode(identity_));
  }
  [[nodiscard]] rocksdb::Status add_system_group(rocksdb::WriteBatch& batch);
  [[nodiscard]] rocksdb::Status add_data_group(StoreGroup& group, rocksdb::WriteBatch& batch);
  [[nodiscard]] ClusterMembership new_membership() const;

  StoreDatabase database_;
  std::deque<StoreGroup> groups_;  // destroyed before the database
  NodeIdentity identity_;
  std::optional<ClusterMembership> membership_;
  std::optional<ShardMap> shard_map_;
  raft::Restored system_;
  MachineState system_state_;
  std::map<GroupId, DataGroup> data_;
};

// =================================================================================================
// Bodies
// =================================================================================================

namespace recovery_detail {

[[nodiscard]] inline Index last_index(const raft::Restored& restored) {
  return restored.base_index + restored.entries.size();
}

[[nodiscard]] inline Term last_term(const raft::Restored& restored) {
  return restored.entries.empty() ? restored.base_term : restored.entries.back().term;
}

// As Raft sees it: the newest configuration in the log counts, committed or not. Empty: none was
// recorded, so the founders are the voters.
[[nodiscard]] inline raft::Configuration newest_configuration(const raft::Restored& restored) {
  for (std::size_t i = restored.entries.size(); i-- > 0;) {
    if (restored.entries[i].configuration) return *restored.entries[i].configuration;
  }
  return restored.configuration;
}

}  // namespace recovery_detail

inline Result<StoppedNode> Recovery::examine(StoreOptions options) {
  options.read_only = true;
  Recovery recovery(std::move(options));
  if (Result<void> loaded = recovery.load(); !loaded) return loaded.error();
  return recovery.contents();
}

inline Result<StoppedNode> Recovery::recover(const StoreOptions& options) {
  Result<StoppedNode> before = examine(options);
  if (!before || before->is_only_voter) return before;
  if (!before->has_data()) return Error{before->data_dir + std::string(kNothingToRecover)};
  if (!before->missing_shards.empty()) return Error{before->data_dir + std::string(kLacksShards)};
  StoreOptions writable = options;
  writable.node_id = before->identity.id;
  Recovery recovery(std::move(writable));
  if (Result<void> loaded = recovery.load(); !loaded) return loaded.error();
  if (Result<void> founded = recovery.found_cluster(); !founded) return founded.error();
  return recovery.contents();
}

inline Result<StoppedNode> Recovery::recover_shards(StoreOptions options) {
  Result<StoppedNode> before = examine(options);
  if (!before || !before->has_lost_nodes) return before;
  options.node_id = before->identity.id;
  Recovery recovery(std::move(options));
  if (Result<void> loaded = recovery.load(); !loaded) return loaded.error();
  rocksdb::WriteBatch batch;
  recovery.identity_.recovers.clear();
  for (const GroupInfo& shard : recovery.shard_map_->shards) {
    if (shard.is_placed) recovery.identity_.recovers.push_back(shard.id);
  }
  const rocksdb::Status status =
      batch.Put(StoreDatabase::kIdentityKey, codec::encode(recovery.identity_));
  if (Result<void> written = recovery.write(batch, status); !written) return written.error();
  return recovery.contents();
}

// ---- Reading ------------------------------------------------------------------------------------

inline StoppedNode Recovery::contents() const {
  StoppedNode node;
  node.data_dir = database_.path();
  node.identity = identity_;
  if (membership_) node.membership = *membership_;
  node.is_only_voter = is_only_voter();
  node.has_lost_nodes = !shard_map_->leaving.empty();
  for (const auto& [id, data] : data_) {
    if (data.info.kind != GroupKind::kData) continue;
    const raft::Restored& log = data.log;
    const raft::Configuration members = recovery_detail::newest_configuration(log);
    node.was_learner =
        node.was_learner || (!members.voters.empty() && !members.is_voter(identity_.id));
    const Index last = recovery_detail::last_index(log);
    const bool is_missing = data.is_missing();
    if (is_missing && owners_of(*shard_map_).contains(id)) node.missing_shards.push_back(id);
    if (data.info.is_placed && !is_missing && is_stuck(members)) node.stuck_shards.push_back(id);
    node.last.value += last.value;
    node.last_term = std::max(node.last_term, recovery_detail::last_term(log));
    node.applied.value += log.applied_index.value;
    node.committed.value +=
        std::max(log.applied_index, std::min(log.hard_state.commit, last)).value;
    node.key_count += data.state.key_count;
    node.last_write_ms = std::max(node.last_write_ms, last_write_ms(data));
  }
  return node;
}

// Another survivor, even a learner, may have applied entries that this node lacks.
inline bool Recovery::is_stuck(const raft::Configuration& members) const {
  if (!membership_ || !members.is_voter(identity_.id)) return false;
  const auto is_lost = [this](NodeId node) {
    const auto member = membership_->members.find(node);
    const bool has_left =
        member != membership_->members.end() && member->second.state >= MemberState::kLeaving;
    return node != identity_.id && (has_left || std::ranges::count(shard_map_->leaving, node) != 0);
  };
  const auto is_lost_or_self = [&](NodeId node) { return node == identity_.id || is_lost(node); };
  return std::ranges::all_of(members.voters, is_lost_or_self) &&
         std::ranges::all_of(members.outgoing, is_lost_or_self) &&
         std::ranges::all_of(members.learners, is_lost) &&
         std::ranges::any_of(members.voters, is_lost);
}

inline bool Recovery::is_only_voter() const {
  if (identity_.removed) return false;
  const std::vector<NodeId> self = {identity_.id};
  if (membership_) {
    const auto member = membership_->members.find(identity_.id);
    if (member == membership_->members.end()) return false;
    if (member->second.incarnation != identity_.incarnation) return false;
  }
  const bool founded_alone =
      identity_.origin.founders.size() == 1 && identity_.origin.founders.contains(identity_.id);
  return std::all_of(groups_.begin(), groups_.end(), [&](const StoreGroup& group) {
    const raft::Configuration members = recovery_detail::newest_configuration(
        group.id == kSystemGroup ? system_ : data_.at(group.id).log);
    if (members.voters.empty())
      return founded_alone ||
             (group.id != kSystemGroup && data_.at(group.id).info.kind == GroupKind::kSql);
    return members.voters == self && !members.is_joint();
  });
}

// ---- Writing ------------------------------------------------------------------------------------

// Snapshots are removed first, because they contain the old members. They can always be built
// again, so a crash after that does no harm.
inline Result<void> Recovery::found_cluster() {
  rocksdb::Env& env = *database_.options().env;
  const std::string snapshots = database_.dir().snapshots();
  if (env.FileExists(snapshots).ok()) {
    const rocksdb::Status removed = store_detail::remove_tree(env, snapshots);
    if (!removed.ok()) return Error{snapshots + " can't be deleted: " + removed.ToString()};
  }
  rocksdb::WriteBatch batch;
  rocksdb::Status status = add_identity(batch);
  if (status.ok()) status = add_system_group(batch);
  for (StoreGroup& group : groups_) {
    if (status.ok() && group.id != kSystemGroup) status = add_data_group(group, batch);
  }
  return write(batch, status);
}

inline Result<void> Recovery::write(rocksdb::WriteBatch& batch, rocksdb::Status status) {
  rocksdb::WriteOptions synced;
  synced.sync = true;
  if (status.ok()) status = database_.write(synced, batch);
  if (!status.ok()) return database_.refused("it can't be written: " + status.ToString());
  Result<void> marked = database_.mark().advance(database_.db().GetLatestSequenceNumber());
  if (marked) marked = database_.mark().sync();
  return marked;
}

inline ClusterMembership Recovery::new_membership() const {
  const ClusterMembership old = membership_.value_or(ClusterMembership{});
  NodeInfo self;
  if (const auto known = old.members.find(identity_.id); known != old.members.end()) {
    self = known->second;
  }
  const auto founder = identity_.origin.founders.find(identity_.id);
  if (self.addr.empty() && founder != identity_.origin.founders.end()) self.addr = founder->second;
  const std::uint64_t now_ms = wall_clock_us() / 1000;
  self.id = identity_.id;
  self.incarnation = identity_.incarnation;
  self.state = MemberState::kActive;
  if (self.joined_at_ms == 0) self.joined_at_ms = now_ms;
  if (self.promoted_at_ms == 0) self.promoted_at_ms = now_ms;
  self.max_record_version = kRecordVersion;
  self.capabilities = kOwnCapabilities;
  ClusterMembership next;
  next.cluster_id = random_hex(32);
  next.recovered_from = identity_.cluster_id.empty() ? old.cluster_id : identity_.cluster_id;
  next.members[identity_.id] = std::move(self);
  next.membership_version = old.membership_version + 1;
  next.version = old.version;
  return next;
}

// The group continues as after a snapshot that contains only the new records.
inline rocksdb::Status Recovery::add_system_group(rocksdb::WriteBatch& batch) {
  StoreGroup& group = groups_.front();
  const StoreLog::Base end{recovery_detail::last_index(system_) + 1,
                           Term{system_.hard_state.term.value + 1}};
  system_state_.applied_index = system_state_.configuration_index = end.index;
  system_state_.applied_term = end.term;
  system_state_.configuration = {{identity_.id}, {}, {}};
  system_.hard_state = {end.term, {}, end.index};
  rocksdb::Status status = group.log.restart(end, batch);
  if (status.ok()) status = group.log.add({0, system_.hard_state, {}}, batch);
  const auto put = [&](std::string_view key, const std::string& record) {
    if (!status.ok()) return;
    status = batch.Put(&group.data.now()->family(), StoreMap::slice(key), record);
  };
  put(kSystemStateKey, codec::encode(system_state_));
  put(kMembershipKey, codec::encode(*membership_));
  ++shard_map_->epoch;
  shard_map_->leaving.clear();
  const auto is_missing = [this](const GroupInfo& spare) {
    return data_.at(spare.id).is_missing();
  };
  for (const GroupInfo& shard : shard_map_->shards) {
    if (is_missing(shard)) shard_map_->retired.push_back(shard.id);
  }
  std::erase_if(shard_map_->shards, is_missing);
  for (GroupInfo& shard : shard_map_->shards) {
    shard.replicas = {identity_.id};
    if (shard.preferred_leader != NodeId{}) shard.preferred_leader = identity_.id;
  }
  put(kShardMapKey, codec::encode(*shard_map_));
  system_.entries.clear();
  system_.base_index = system_.applied_index = system_.configuration_index = end.index;
  system_.base_term = end.term;
  system_.configuration = system_state_.configuration;
  return status;
}

// All entries in the log of an only voter are committed.
inline rocksdb::Status Recovery::add_data_group(StoreGroup& group, rocksdb::WriteBatch& batch) {
  raft::Restored& log = data_.at(group.id).log;
  raft::Entry entry;
  entry.term = Term{log.hard_state.term.value + 1};
  entry.index = recovery_detail::last_index(log) + 1;
  entry.type = raft::EntryType::kConfigChange;
  entry.configuration =
      std::make_shared<const raft::Configuration>(raft::Configuration{{identity_.id}, {}, {}});
  log.hard_state = {entry.term, {}, entry.index};
  log.entries.push_back(entry);
  return group.log.add({0, log.hard_state, {std::move(entry)}}, batch);
}

// ---- The functions of store/stopped_node.hpp --------------------------------------------------------

template <class>
Result<StoppedNode> examine_stopped_node(const std::string& data_dir) {
  StoreOptions options;
  options.data_dir = data_dir;
  options.max_open_files = file_shares(Config()).store;
  return Recovery::examine(std::move(options));
}

template <class>
Result<StoppedNode> recover_stopped_node(const std::string& data_dir, bool only_shards) {
  StoreOptions options;
  options.data_dir = data_dir;
  options.max_open_files = file_shares(Config()).store;
  return only_shards ? Recovery::recover_shards(options) : Recovery::recover(options);
}

}  // namespace seshat

#endif  // SESHAT_STORE_RECOVERY_HPP
