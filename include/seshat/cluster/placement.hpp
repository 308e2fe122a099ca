// seshat/cluster/placement.hpp - where the replicas of many shards are, and how they move.
//
//   1. The leader of the system group records where they should be    wanted_map()
//   2. The leader of a shard adds a new node as a learner             follow_map()
//   3. When that has caught up, one joint change replaces the old     follow_map()
//      voter. A leader that is replaced hands over first.
//   4. The leader reports the committed members to all nodes          add_to(), heard()
//   5. The old node sees that it was removed, and deletes its keys    is_removed()
//
// Every node has a Replica object for every shard. Where the node is no member, the object is empty
// and gets no messages. The reports of step 4 tell such a node where to send requests.
//
// Guarantees: A node counts as removed from a shard only if a leader has committed that, at or after
//             the end of this node's log. So it has no entry that the shard still needs.
//             A node leaves the cluster only when no shard has it, or can still add it.
// Threads:    the loop.
// Needs:      cluster/membership.hpp, cluster/replica.hpp. No I/O.
#ifndef SESHAT_CLUSTER_PLACEMENT_HPP
#define SESHAT_CLUSTER_PLACEMENT_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <iterator>
#include <map>
#include <optional>
#include <set>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/cluster/membership.hpp"
#include "seshat/cluster/preferred_leaders.hpp"
#include "seshat/cluster/replica.hpp"
#include "seshat/cluster/replica_choice.hpp"
#include "seshat/cluster/topology.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/shard_layout.hpp"
#include "seshat/raft.hpp"

namespace seshat {

class Placement {
 public:
  struct Environment {
    const Membership& membership;
    const Clock& clock;
    std::function<bool(NodeId)> reaches;  // true for this node
    PreferredLeaders::StatusOf status_of;
    std::uint32_t replication_factor = 0;  // for a new cluster
  };
  // What operators have requested.
  struct Overrides {
    std::map<GroupId, NodeId> leaders = {};
    std::vector<NodeId> leaving = {};
  };

  explicit Placement(Environment environment)
      : environment_(std::move(environment)), preferred_leaders_(environment_.status_of) {}

  // Of all groups. Call it before any other function except set_map().
  void set_replicas(const std::map<GroupId, Replica*>& replicas) {
    replicas_ = replicas;
    for (const auto& [id, replica] : replicas) {
      if (is_one_of_many(id)) shards_.emplace_back().replica = replica;
    }
    (void)refresh();
  }

  // ---- the map
  void set_map(std::optional<ShardMap> map) { map_ = std::move(map); }
  [[nodiscard]] const std::optional<ShardMap>& map() const { return map_; }
  // On the leader of the system group: what to record, if it differs from map().
  [[nodiscard]] ShardMap wanted_map(const Overrides& overrides) const;
  // Null: no map is recorded yet.
  [[nodiscard]] const ShardInfo* planned(GroupId shard) const {
    return map_ ? &map_->shards.at(shard.value - layout().first_shard().value) : nullptr;
  }
  [[nodiscard]] bool is_leaving(NodeId node) const { return map_ && has(map_->leaving, node); }
  // On that leader: the shards that still have the node, or whose leader may still add it.
  [[nodiscard]] std::vector<GroupId> shards_on(NodeId node) const {
    std::vector<GroupId> found;
    for (const Shard& shard : shards_) {
      const bool is_gone = map_ && is_reported(shard) && !shard.members.has(node) &&
                           !has(planned(shard.id())->replicas, node);
      if (!is_gone) found.push_back(shard.id());
    }
    return found;
  }

  // ---- on the leader of a shard, every tick
  // Call it only while this node's copy of the map is current.
  void follow_map(Replica& replica);
  // See PreferredLeaders.
  void follow_preference(Replica& replica, bool is_unused) {
    if (!is_one_of_many(replica.group()) || !map_) return;
    preferred_leaders_.tick(replica, planned(replica.group())->preferred_leader, is_unused,
                            environment_.clock.now_ms());
  }

  // ---- reports
  void add_to(NodeStatus& own) const;
  // Call it for this node's own status, too.
  void heard(NodeId from, const NodeStatus& status);
  // True once when other nodes should get this node's status now, because they may wait for it.
  [[nodiscard]] bool take_dirty();
  // Call it every tick, after heard(), and when a connection has ended. Returns the shards for which
  // replica_number() or remote_leader() has changed.
  [[nodiscard]] std::vector<GroupId> refresh();

  // ---- what this node knows, for any group
  // 0: this node has no replica. A replica that returns has another number than before.
  [[nodiscard]] std::uint64_t replica_number(GroupId group) const {
    if (!is_one_of_many(group)) return 1;
    return of(group).has_replica ? of(group).replicas_so_far : 0;
  }
  [[nodiscard]] bool has_replica(GroupId group) const { return replica_number(group) != 0; }
  [[nodiscard]] bool is_removed(GroupId group) const {
    return is_one_of_many(group) && of(group).is_removed;
  }
  // nullopt: this node has a replica.
  [[nodiscard]] std::optional<Leadership> remote_leader(GroupId group) const {
    return has_replica(group) ? std::nullopt : std::optional(of(group).remote);
  }
  [[nodiscard]] NodeId leader(GroupId group) const {
    return has_replica(group) ? replicas_.at(group)->raft().leader() : of(group).remote.leader;
  }
  // Of a shard without a replica here.
  [[nodiscard]] ShardUsage reported_usage(GroupId shard) const { return of(shard).usage; }
  // Adds the shards and their leaders.
  void add_to(Topology& topology) const;

 private:
  static constexpr std::uint64_t kCheckIntervalMs = 100;
  // A handover that fails delays writes, so it is not repeated at once.
  static constexpr std::uint64_t kRepeatHandoverMs = 3'000;

  struct Shard {
    [[nodiscard]] GroupId id() const { return replica->group(); }

    Replica* replica = nullptr;
    // From the reports of leaders
    NodeId last_leader;
    Term term;
    bool still_leads = false;
    raft::Configuration members;  // committed
    raft::Position members_at;    // the leader had committed this entry, and they were in force
    Index knew_map_until;  // the leader had applied this entry of the system group; 0: they change
    ShardUsage usage;
    std::set<NodeId> holders;  // nodes that say they have a replica, for operators
    // Set by refresh()
    bool has_replica = false;
    bool is_removed = false;
    std::uint64_t replicas_so_far = 0;
    Leadership remote;
    // While this node leads
    std::uint64_t next_check_ms = 0;
    Index committed_at_check;
  };

  [[nodiscard]] static bool has(const std::vector<NodeId>& nodes, NodeId node) {
    return std::ranges::count(nodes, node) != 0;
  }
  [[nodiscard]] static bool has_settled_members(const raft::Raft& raft) {
    return raft.is_leader() && raft.is_current() && raft.configuration_index() != Index{} &&
           raft.configuration_index() <= raft.commit_index() && !raft.configuration().is_joint();
  }
  [[nodiscard]] NodeId self() const { return environment_.membership.self().node_id; }
  [[nodiscard]] ShardLayout layout() const {
    return ShardLayout(environment_.membership.self().shards);
  }
  [[nodiscard]] const Shard& of(GroupId shard) const {
    return shards_.at(shard.value - kFirstOfManyShards.value);
  }
  [[nodiscard]] Index system_applied() const {
    return replicas_.at(kSystemGroup)->raft().last_applied();
  }
  // Whether the members are from a leader that knows the present map.
  [[nodiscard]] bool is_reported(const Shard& shard) const {
    return shard.knew_map_until != Index{} && shard.knew_map_until >= system_applied();
  }
  [[nodiscard]] bool is_as_planned(const Shard& shard) const {
    return is_reported(shard) &&
           shard.members == raft::Configuration{planned(shard.id())->replicas, {}, {}};
  }
  [[nodiscard]] std::vector<NodeId> voters() const;
  void place(ShardMap& map, const Overrides& overrides) const;
  [[nodiscard]] std::vector<NodeId> ready_members(const raft::Raft& raft, GroupId id,
                                                  Index required) const;
  [[nodiscard]] Leadership reported_leadership(const Shard& shard) const;

  const Environment environment_;
  PreferredLeaders preferred_leaders_;
  std::map<GroupId, Replica*> replicas_;
  std::vector<Shard> shards_;  // empty with one shard
  std::optional<ShardMap> map_;
  std::vector<std::uint64_t> last_state_;  // at the last call of take_dirty()
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- The map ------------------------------------------------------------------------------------

inline std::vector<NodeId> Placement::voters() const {
  std::vector<NodeId> voters;
  for (const auto& [member, addr] : environment_.membership.members()) {
    const auto state = environment_.membership.state(member);
    if (!state || *state == MemberState::kActive) voters.push_back(member);
  }
  return voters;
}

// The only shard of a cluster has a replica on every node.
inline ShardMap Placement::wanted_map(const Overrides& overrides) const {
  ShardMap map = map_.value_or(ShardMap{{}, environment_.replication_factor});
  if (!map_) {
    for (const GroupId id : layout().shards())
      map.shards.push_back({id, {layout().slots_of(id)}, {}});
  }
  if (!layout().has_many()) {
    map.shards.front().replicas = voters();
  } else if (environment_.membership.record()) {
    place(map, overrides);
  }
  return map;
}

// Moves that are not necessary come one at a time, and only while all is well.
inline void Placement::place(ShardMap& map, const Overrides& overrides) const {
  ReplicaHosts hosts;
  for (const auto& [node, info] : environment_.membership.record()->members) {
    if (info.state == MemberState::kActive) hosts[node] = {info.zone, environment_.reaches(node)};
  }
  std::vector<NodeId> leaving = std::exchange(map.leaving, {});
  leaving.insert(leaving.end(), overrides.leaving.begin(), overrides.leaving.end());
  for (const NodeId node : leaving) {
    if (hosts.size() > 1 && hosts.erase(node) != 0) map.leaving.push_back(node);
  }
  complete_replicas(map, hosts);
  const bool is_stable =
      map == map_ &&
      std::ranges::all_of(shards_, [&](auto& each) { return is_as_planned(each); }) &&
      std::ranges::all_of(hosts, [](const auto& host) { return host.second.is_reachable; });
  if (is_stable) move_one_replica(map, hosts);
  if (!map_ || map.shards != map_->shards) balance_leaders(map.shards);
  for (ShardInfo& shard : map.shards) {
    const auto override_of = overrides.leaders.find(shard.id);
    if (override_of == overrides.leaders.end() || !has(shard.replicas, override_of->second))
      continue;
    shard.preferred_leader = override_of->second;
  }
}

// ---- The leader of a shard ----------------------------------------------------------------------

// A leader that removed itself would lose the writes that are under way, so it hands over first.
inline void Placement::follow_map(Replica& replica) {
  Shard& shard = shards_.at(replica.group().value - kFirstOfManyShards.value);
  const raft::Raft& raft = replica.raft();
  const std::uint64_t now_ms = environment_.clock.now_ms();
  if (!map_ || !has_settled_members(raft) || now_ms < shard.next_check_ms) return;
  shard.next_check_ms = now_ms + kCheckIntervalMs;
  const Index required = std::exchange(shard.committed_at_check, raft.commit_index());
  const std::vector<NodeId>& wanted = planned(shard.id())->replicas;
  std::vector<NodeId> voters = raft.configuration().voters;
  std::vector<NodeId> added;
  std::ranges::set_difference(wanted, voters, std::back_inserter(added));
  if (raft.configuration().learners != added) return (void)replica.change_members(voters, added);
  if (voters == wanted) return;
  std::vector<NodeId> ready = ready_members(raft, shard.id(), required);
  std::erase_if(ready, [&](NodeId node) { return !has(wanted, node); });
  if (!std::ranges::includes(ready, added) || ready.size() < raft::majority_of(wanted.size()))
    return;
  if (has(wanted, self())) return (void)replica.change_members(wanted, {});
  const auto successor = std::ranges::find_first_of(ready, voters);
  if (successor != ready.end()) {
    replica.request_transfer(*successor);
    shard.next_check_ms = now_ms + kRepeatHandoverMs;
    return;
  }
  voters.insert(voters.end(), added.begin(), added.end());
  (void)replica.change_members(voters, {});
}

// The members that have caught up, and have applied the records that let them vote. Sorted.
inline std::vector<NodeId> Placement::ready_members(const raft::Raft& raft, GroupId id,
                                                    Index required) const {
  std::vector<NodeId> ready = {self()};
  for (const raft::PeerStatus& peer : raft.peers()) {
    const std::optional<NodeStatus> status = environment_.status_of(peer.id);
    if (!status || !peer.reachable || peer.match_index < required) continue;
    const auto has_applied = [&](GroupId group, Index index) {
      const auto found = std::ranges::find(status->groups, group, &GroupStatus::group);
      return found != status->groups.end() && found->applied_index >= index &&
             !found->lacks_replica && !found->has_forgotten;
    };
    if (has_applied(id, raft.configuration_index()) &&
        has_applied(kSystemGroup, system_applied())) {
      ready.push_back(peer.id);
    }
  }
  std::ranges::sort(ready);
  return ready;
}

// ---- Reports ------------------------------------------------------------------------------------

inline void Placement::add_to(NodeStatus& own) const {
  for (GroupStatus& status : own.groups) {
    if (!is_one_of_many(status.group)) continue;
    const raft::Raft& raft = of(status.group).replica->raft();
    status.lacks_replica = !has_replica(status.group);
    if (has_settled_members(raft)) status.members = raft.configuration();
  }
}

inline void Placement::heard(NodeId from, const NodeStatus& status) {
  const auto system = std::ranges::find(status.groups, kSystemGroup, &GroupStatus::group);
  if (system == status.groups.end()) return;
  for (Shard& shard : shards_) {
    const auto group = std::ranges::find(status.groups, shard.id(), &GroupStatus::group);
    if (group == status.groups.end()) continue;
    shard.holders.erase(from);
    if (!group->lacks_replica) shard.holders.insert(from);
    if (group->term < shard.term) continue;
    if (group->role != raft::Role::kLeader) {
      if (from == shard.last_leader) shard.still_leads = false;
      continue;
    }
    shard.last_leader = from;
    shard.term = group->term;
    shard.still_leads = true;
    shard.usage = group->usage.value_or(shard.usage);
    const raft::Position position{group->term, group->commit_index};
    if (position < shard.members_at) continue;
    shard.knew_map_until = group->members ? system->applied_index : Index{};
    if (!group->members) continue;
    shard.members = *group->members;
    shard.members_at = position;
  }
}

inline bool Placement::take_dirty() {
  if (shards_.empty()) return false;
  std::vector<std::uint64_t> state = {system_applied().value};
  for (const Shard& shard : shards_) {
    const raft::Raft& raft = shard.replica->raft();
    const bool has_applied_members = raft.last_applied() >= raft.configuration_index();
    state.insert(state.end(), {replica_number(shard.id()), has_settled_members(raft) ? 1U : 0U,
                               has_applied_members ? raft.configuration_index().value : 0});
  }
  return std::exchange(last_state_, state) != state;
}

inline std::vector<GroupId> Placement::refresh() {
  std::vector<GroupId> changed;
  for (Shard& shard : shards_) {
    const raft::Raft& raft = shard.replica->raft();
    const raft::Position log_end{raft.log().last_term(), raft.log().last_index()};
    shard.is_removed = !shard.members.voters.empty() && !shard.members.has(self()) &&
                       log_end <= shard.members_at && !raft.is_leader();
    const bool is_member = raft.is_leader() || raft.configuration().has(self());
    const bool has_replica = is_member && !shard.is_removed && !raft.is_empty();
    const Leadership remote = has_replica ? Leadership{} : reported_leadership(shard);
    if (has_replica == shard.has_replica && remote == shard.remote) continue;
    if (has_replica) ++shard.replicas_so_far;
    shard.has_replica = has_replica;
    shard.remote = remote;
    changed.push_back(shard.id());
  }
  return changed;
}

inline Leadership Placement::reported_leadership(const Shard& shard) const {
  const bool is_led = shard.still_leads && shard.last_leader != self();
  if (is_led && environment_.reaches(shard.last_leader)) return {shard.last_leader, shard.term};
  const std::vector<NodeId>& voters = shard.members.voters;
  const auto reached =
      static_cast<std::size_t>(std::ranges::count_if(voters, environment_.reaches));
  return {{}, shard.term, !voters.empty() && reached < raft::majority_of(voters.size())};
}

inline void Placement::add_to(Topology& topology) const {
  topology.ok = true;
  const ShardMap map = map_ ? *map_ : wanted_map({});
  for (const ShardInfo& info : map.shards) {
    const Replica& replica = *replicas_.at(info.id);
    ClusterShard shard{info.slots,
                       replica.last_leader(),
                       leader(info.id) != NodeId{},
                       info.replicas,
                       info.id,
                       info.preferred_leader,
                       info.replicas};
    Term term = replica.raft().current_term();
    if (!has_replica(info.id)) {
      shard.leader = of(info.id).last_leader;
      shard.replicas = of(info.id).members.voters;
      const std::set<NodeId>& holders = of(info.id).holders;
      if (shard.replicas.empty()) shard.replicas.assign(holders.begin(), holders.end());
      term = of(info.id).term;
    } else if (layout().has_many()) {
      shard.replicas = replica.raft().configuration().voters;
    }
    topology.epoch = std::max(topology.epoch, term);
    topology.ok = topology.ok && shard.is_led;
    topology.shards.push_back(std::move(shard));
  }
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_PLACEMENT_HPP
