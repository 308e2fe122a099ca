// The administrator decides which nodes should be voters and learners, changes its mind, and asks the
// cluster for each change, as SESHAT.LEAVE and SESHAT.PROMOTE do.
//
//   wanted, but not a member      its process starts with an empty disk, and joins
//   a member, but not wanted      leave ──> the node learns that it was removed, and stops
//   a member that lost its disk   leave; then it joins again
//
// Sometimes it changes the members of a single Raft group directly, so that a leader removes itself
// (§6). Nodes never do that on their own. The cluster then restores the members that it has recorded.
//
// Guarantee: in every configuration that may come into force, a majority still has its disks.
#ifndef SESHAT_TESTS_SIM_ADMINISTRATOR_HPP
#define SESHAT_TESTS_SIM_ADMINISTRATOR_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "sim/checks.hpp"
#include "sim/cluster.hpp"
#include "sim/process.hpp"
#include "sim/scenario.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

class Administrator {
 public:
  Administrator(World& world, const Scenario& scenario, const Checks& checks, Cluster& cluster)
      : world_(world),
        scenario_(scenario),
        checks_(checks),
        cluster_(cluster),
        random_(world.random(0xad31)) {
    for (std::size_t node = 1; node <= scenario.initial_members; ++node) {
      voters_.push_back(NodeId{node});
    }
  }

  void start() {
    step();
    if (!scenario_.founder_wiped_at_us) return;
    world_.at(*scenario_.founder_wiped_at_us,
              [this] { lose_disk(NodeId{random_.between(1, scenario_.initial_members)}); });
  }
  void begin(const MemberChange& change);
  void leave_out(NodeId node) {
    std::erase(voters_, node);
    std::erase(learners_, node);
  }
  // No further wishes: it only completes the current ones.
  void calm() { is_calm_ = true; }
  // Whether every group has exactly the wanted members, and that configuration has committed.
  [[nodiscard]] bool done();
  [[nodiscard]] std::string tell() const;

 private:
  using Nodes = std::vector<NodeId>;

  // What is wanted
  void draw_roles(std::uint64_t raw);
  [[nodiscard]] Nodes outsiders() const;
  void take_in(std::uint64_t raw, Nodes& as);
  [[nodiscard]] static bool has(const Nodes& nodes, NodeId node) {
    return std::find(nodes.begin(), nodes.end(), node) != nodes.end();
  }

  // Requests to the cluster
  void step();
  void bring(NodeId node, const Membership& membership);
  void ask(AdminAction action, NodeId node);
  void change_directly();
  [[nodiscard]] const Membership* record();
  [[nodiscard]] std::optional<MemberState> wanted(NodeId node) const;

  // Lost disks
  void lose_disk(NodeId node);
  [[nodiscard]] bool may_wipe(NodeId node);
  [[nodiscard]] bool is_settled(GroupId group);
  [[nodiscard]] bool knows_itself(NodeId node);

  World& world_;
  const Scenario& scenario_;
  const Checks& checks_;
  Cluster& cluster_;
  Random random_;
  Nodes voters_;
  Nodes learners_;
  std::optional<NodeId> to_wipe_;                // as soon as the other voters suffice
  std::uint64_t wish_from_us_ = 0;               // until then, no other wish is accepted
  std::optional<NodeId> wiped_;                  // until the cluster has removed it
  std::map<NodeId, std::uint64_t> next_ask_us_;  // when to ask again about this node
  bool is_calm_ = false;
};

inline std::string Administrator::tell() const {
  std::string text = "wanted:";
  for (const NodeId node : voters_) text += " n" + std::to_string(node.value);
  text += "; to learn:";
  for (const NodeId node : learners_) text += " n" + std::to_string(node.value);
  return text + (wiped_ ? "; lost its disk: n" + std::to_string(wiped_->value) : "");
}

// ---- What is wanted

inline Administrator::Nodes Administrator::outsiders() const {
  Nodes outside;
  for (std::size_t node = 1; node <= scenario_.nodes; ++node) {
    if (!has(voters_, NodeId{node})) outside.push_back(NodeId{node});
  }
  return outside;
}

inline void Administrator::take_in(std::uint64_t raw, Nodes& as) {
  const Nodes outside = outsiders();
  if (outside.empty()) return;
  const NodeId node = outside[raw % outside.size()];
  leave_out(node);
  as.push_back(node);
}

inline void Administrator::draw_roles(std::uint64_t raw) {
  Nodes nodes = outsiders();
  nodes.insert(nodes.end(), voters_.begin(), voters_.end());
  voters_.clear();
  learners_.clear();
  for (const NodeId node : nodes) {
    const std::uint64_t drawn = (raw >> node.value * 2) % 4;
    if (drawn < 2) voters_.push_back(node);
    if (drawn == 2) learners_.push_back(node);
  }
  if (voters_.empty()) voters_.push_back(nodes.front()), std::erase(learners_, nodes.front());
}

inline void Administrator::begin(const MemberChange& change) {
  if (to_wipe_ && world_.now_us() < wish_from_us_) return;  // the lost disk comes first
  const std::uint64_t raw = change.raw >> 8;
  const NodeId any = voters_[raw % voters_.size()];
  const NodeId leader = cluster_.leader();
  switch (change.kind) {
    case ChangeKind::kAdd:
      take_in(raw, voters_);
      break;
    case ChangeKind::kLearn:
      take_in(raw, learners_);
      break;
    case ChangeKind::kRemove:
      if (voters_.size() > 1) leave_out(any);
      break;
    case ChangeKind::kRemoveLeader:
      if (has(voters_, leader) && voters_.size() > 1) leave_out(leader);
      break;
    case ChangeKind::kSwap:
      for (std::uint64_t i = 0; i <= change.raw % 2; ++i) {
        const NodeId goes = voters_[(raw + i) % voters_.size()];
        take_in(raw >> 8, voters_);
        if (voters_.size() > 1) leave_out(goes);
      }
      break;
    case ChangeKind::kShrink:
      voters_ = {any};
      if (change.raw % 2 == 0) learners_.clear();
      break;
    case ChangeKind::kAny:
      draw_roles(raw);
      break;
    case ChangeKind::kWipe:
      to_wipe_ = NodeId{1 + raw % scenario_.nodes};
      wish_from_us_ = world_.now_us() + 4 * kSecond;
      break;
    case ChangeKind::kDirect:
      change_directly();
      break;
  }
  if (scenario_.auto_promote) {  // every learner becomes a voter
    voters_.insert(voters_.end(), learners_.begin(), learners_.end());
    learners_.clear();
  }
  std::sort(voters_.begin(), voters_.end());
  std::sort(learners_.begin(), learners_.end());
  if (world_.tracing()) world_.trace("admin", tell());
}

// nullopt: no member.
inline std::optional<MemberState> Administrator::wanted(NodeId node) const {
  if (has(voters_, node)) return MemberState::kActive;
  if (has(learners_, node)) return MemberState::kJoining;
  return std::nullopt;
}

// ---- Requests to the cluster

// As known to the leader of the system group; null: there is no leader, or no record yet.
inline const Membership* Administrator::record() {
  const Process* system = cluster_.leading(kSystemGroup);
  if (system == nullptr || !system->node().components().local_member.membership().record())
    return nullptr;
  return &system->node().components().local_member.membership();
}

inline void Administrator::step() {
  constexpr std::uint64_t kPauseUs = 100 * kMillisecond;
  for (std::size_t node = 1; node <= scenario_.nodes; ++node) {
    if (const Membership* membership = record()) bring(NodeId{node}, *membership);
  }
  if (to_wipe_ && !is_calm_ && may_wipe(*to_wipe_)) lose_disk(*std::exchange(to_wipe_, {}));
  world_.after(kPauseUs, [this] { step(); });
}

// While a disk is lost, no other voter may leave: the remaining ones might be no majority.
inline void Administrator::bring(NodeId node, const Membership& membership) {
  const std::optional<MemberState> state = membership.member_state(node);
  const bool is_out = !state || state == MemberState::kRemoved;
  if (wiped_ == node && scenario_.auto_joins) {  // it needs no help
    const bool has_returned = !is_out && membership.record()->members.at(node).incarnation ==
                                             cluster_.machine(node).incarnation(scenario_.seed);
    if (!has_returned) return;
    wiped_.reset();
  } else if (wiped_ == node) {
    if (!is_out) return ask(AdminAction::kLeave, node);
    wiped_.reset();
  }
  const std::optional<MemberState> wanted = this->wanted(node);
  if (is_out) {
    const Cluster::Place& place = cluster_.at(node);
    // A founder that the others never heard from may not know that it was removed.
    const bool founded = place.machine.was_started() &&
                         !place.machine.disk.written().identity.origin.has_join_address();
    const bool was_removed =
        state && (founded || membership.record()->members.at(node).incarnation ==
                                 place.machine.incarnation(scenario_.seed));
    if (wanted && (place.is_out || was_removed)) cluster_.let_in(node);
    return;
  }
  if (state == wanted || state == MemberState::kLeaving) return;
  const bool promotes = state == MemberState::kJoining && wanted == MemberState::kActive;
  if (promotes && !scenario_.auto_promote) return ask(AdminAction::kPromote, node);
  if (!promotes && !wiped_) ask(AdminAction::kLeave, node);
}

// Any node forwards the request to the leader. The answer may be lost, so it asks again later.
inline void Administrator::ask(AdminAction action, NodeId node) {
  std::uint64_t& next_us = next_ask_us_[node];
  if (world_.now_us() < next_us) return;
  Process* system = cluster_.leading(kSystemGroup);
  Process* any = cluster_.process(NodeId{1 + random_.below(scenario_.nodes)});
  Process* asked = any != nullptr && random_.chance(300) ? any : system;
  next_us = world_.now_us() + random_.between(1000, 4000) * kMillisecond;
  if (scenario_.forces_changes) next_us = world_.now_us();
  if (world_.tracing()) {
    world_.trace("admin", std::string(action == AdminAction::kLeave ? "leave n" : "promote n") +
                              std::to_string(node.value) + " > n" +
                              std::to_string(asked->id().value));
  }
  asked->administer({action, node, scenario_.forces_changes}, [this, node](const CallReply& reply) {
    if (world_.tracing())
      world_.trace("admin", "n" + std::to_string(node.value) + ": " + reply.reason);
    next_ask_us_[node] = world_.now_us() + 100 * kMillisecond;
  });
}

// Only while no other change is in progress, because the cluster lets a voter leave only if another
// node votes in every group. Each new voter must already have the record that allows it to vote.
inline void Administrator::change_directly() {
  const GroupId group = random_.chance(500) ? kSystemGroup : kFirstDataGroup;
  Process* leader = cluster_.leading(group);
  const auto may_change = [this] {
    return !wiped_ && done() && std::all_of(voters_.begin(), voters_.end(), [this](NodeId voter) {
      return knows_itself(voter);
    });
  };
  if (leader == nullptr || !may_change()) return;
  Nodes voters;
  Nodes learners = learners_;
  for (const NodeId node : voters_) (random_.chance(500) ? voters : learners).push_back(node);
  if (random_.chance(500)) learners.clear();
  if (!voters.empty()) leader->change_members(group, voters, learners, may_change);
}

inline bool Administrator::done() {
  const Membership* membership = record();
  if (membership == nullptr || wiped_) return false;
  for (std::size_t i = 1; i <= scenario_.nodes; ++i) {
    const std::optional<MemberState> state = membership->member_state(NodeId{i});
    const bool is_out = !state || state == MemberState::kRemoved;
    if (is_out ? wanted(NodeId{i}).has_value() : state != wanted(NodeId{i})) return false;
  }
  return std::ranges::all_of(cluster_.groups(),
                             [this](GroupId group) { return is_settled(group); });
}

// ---- Lost disks

inline void Administrator::lose_disk(NodeId node) {
  wiped_ = node;
  next_ask_us_.erase(node);
  ++world_.counters().wipes;
  cluster_.wipe(node);
}

// All changes are complete on every node, and a majority of the voters remains.
inline bool Administrator::may_wipe(NodeId node) {
  if (wiped_ || !done() || !cluster_.machine(node).was_started()) return false;
  // An entry that is not applied yet may let a voter leave.
  const raft::Raft& system = cluster_.leading(kSystemGroup)->raft(kSystemGroup);
  if (system.last_applied() < system.log().last_index()) return false;
  for (const GroupId group : cluster_.groups()) {
    const Index since = checks_.members_since(group);
    for (const auto& place : cluster_.places()) {
      for (const raft::Entry& entry : place->machine.disk.written().groups.at(group).log) {
        if (entry.configuration && entry.index > since) return false;
      }
    }
  }
  for (const NodeId voter : voters_) {
    if (voter != node && !knows_itself(voter)) return false;
  }
  const bool has_other_copies = scenario_.groups().size() == 2 || scenario_.replication_factor >= 3;
  return !has(voters_, node) || (voters_.size() >= 3 && has_other_copies);
}

// This group has exactly the wanted members.
inline bool Administrator::is_settled(GroupId group) {
  const Process* leader = cluster_.leading(group);
  if (leader == nullptr) return false;
  const raft::Raft& raft = leader->raft(group);
  raft::Configuration wanted{voters_, {}, learners_};
  if (group > kFirstDataGroup) {
    const Process* system = cluster_.leading(kSystemGroup);
    const Placement* placement =
        system == nullptr ? nullptr : &system->node().components().local_member.placement();
    if (placement == nullptr || !placement->shard_map() ||
        !placement->is_partially_replicated(group) ||
        !placement->shard_map()->leaving_nodes.empty())
      return false;
    wanted = {placement->shard_map_entry(group)->replicas, {}, {}};
    const std::size_t count = std::min<std::size_t>(voters_.size(), scenario_.replication_factor);
    if (wanted.voters.size() != count || !std::ranges::includes(voters_, wanted.voters))
      return false;
  }
  return raft.configuration() == wanted && raft.configuration_index() != Index{} &&
         raft.commit_index() >= raft.configuration_index() &&
         checks_.members_since(group) == raft.configuration_index();
}

// The node has the record of the members on disk, and is a voter in it.
inline bool Administrator::knows_itself(NodeId node) {
  const Machine& machine = cluster_.machine(node);
  const auto record =
      read_membership(RecordMap(machine.disk.durable().groups.at(kSystemGroup).records));
  if (!record || !*record) return false;
  const auto self = (*record)->members.find(node);
  return self != (*record)->members.end() && self->second.state == MemberState::kActive &&
         self->second.incarnation == machine.incarnation(scenario_.seed);
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_ADMINISTRATOR_HPP
