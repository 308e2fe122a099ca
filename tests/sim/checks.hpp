// What must hold after every step, seen from outside: Figure 3 of the paper, and rules of Seshat.
//
//   Election Safety · Leader Append-Only · Log Matching · Leader Completeness · State Machine Safety
//   + a node promises only what is durable, and an entry is committed only if a majority has it on
//     disk
//   + applied <= min(committed, durable)
//   + one lease at a time, and its holder knows all committed entries
//   + terms and commit indexes never decrease; one vote in each term, also after restarts
//   + a client whose request was acknowledged gets the reply to its own entry
//   + members: majorities are those of the current configuration(s); one change at a time, and none
//     before the leader's no-op; only voters ask for votes or lead; a voter leaves only if another
//     one votes in every group
//   + a replica is deleted only after a committed change has removed its node; it then does not vote
//     until it is as up to date as that change; a node leaves only when it is in no shard
//   + one cluster, whatever settings its nodes are started with
//   + a snapshot equals the state and the members that the log gives at its index
//   + time: within a term, the leader's clock never goes back, jumps or stops; every key that
//     expires is in the index of expiry times, and the other way round
//
// A broken rule throws Violation. Each step checks only what it may have changed.
#ifndef SESHAT_TESTS_SIM_CHECKS_HPP
#define SESHAT_TESTS_SIM_CHECKS_HPP

#include <algorithm>
#include <cstdint>
#include <iterator>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/collections/collection.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/commands/encodings.hpp"
#include "seshat/kv/state_machine.hpp"
#include "seshat/kv/system_state_machine.hpp"
#include "seshat/raft.hpp"
#include "sim/budgets/audit.hpp"
#include "sim/disk.hpp"
#include "sim/moves/audit.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

class Checks {
 public:
  Checks(World& world, std::size_t founders) : world_(world) {
    for (std::size_t node = 1; node <= founders; ++node) founders_.voters.push_back(NodeId{node});
  }

  // The disks, for majorities. Before anything else.
  void know_disk(NodeId node, const Disk& disk) { disks_[node] = &disk; }
  // Its disk is about to be lost. Entries on it still count as evidence for earlier commits.
  void wiped(NodeId node);
  // The same, and it gets an old copy, which lacks its last votes.
  void set_back(NodeId node);

  // The administrator may change a single group, so its voters may differ from the record's.
  void allow_direct_changes() { has_direct_changes_ = true; }

  // Turns on the checks of budgets/audit.hpp, which read all keys after each entry.
  void audit_budgets() { audits_budgets_ = true; }
  // Returns what keeps the budgets from being settled, or "".
  [[nodiscard]] std::string unsettled_budgets() const;

  // A process starts with this.
  void started(NodeId node, GroupId group, const raft::Raft& raft);
  void ended(NodeId node);
  // After every turn of a process.
  void look(NodeId node, GroupId group, const raft::Raft& raft);
  // At the end of a turn, when all that follows from its inputs has been done.
  static void pumped(NodeId node, const raft::Raft& raft) {
    const bool removed = !raft.configuration().is_joint() && !raft.configuration().is_voter(node) &&
                         raft.commit_index() >= raft.configuration_index();
    must(!raft.is_leader() || !removed, "a removed node leads on", [&] { return name(node); });
  }
  // What a leader lets be cut off, each member that it can reach has.
  static void may_be_cut(NodeId node, const raft::Raft& raft) {
    for (const raft::PeerStatus& peer : raft.peers()) {
      if (!raft.is_leader() || !peer.reachable || peer.needs_snapshot) continue;
      must(raft.compactable_index() <= peer.match_index, "log cut too far",
           [&] { return name(node) + " would cut off what " + name(peer.id) + " needs"; });
    }
  }
  // Of a message, as it leaves.
  void promised(GroupId group, const raft::Message& message);
  // A client is told that its proposal was applied.
  void answered(NodeId node, GroupId group, Index index, const raft::Payload& proposed) const;
  // Its state machine's records, as they now are on disk, written or found at a start.
  void state_written(NodeId node, GroupId group, Index applied, std::uint64_t hash);
  // The data of this node will be wrong. These checks ignore it, so that the other nodes must
  // notice.
  void leave_to_others(NodeId node) { left_to_others_ = node; }
  [[nodiscard]] bool leaves_to_others(NodeId node) const { return node == left_to_others_; }
  // It took a snapshot, or replaced its log and state with one.
  void snapshot_taken(NodeId node, GroupId group, const SnapshotImage& image) const;
  void installed(NodeId node, GroupId group, const SnapshotImage& image);
  // The members as the last committed change says, or the founders.
  [[nodiscard]] const raft::Configuration& members(GroupId group) const {
    const auto found = groups_.find(group);
    return found == groups_.end() ? founders_
                                  : *newest(found->second, found->second.changes).second;
  }
  // The committed one; at first, it is empty.
  [[nodiscard]] const ShardMap& map() const { return map_; }
  [[nodiscard]] Index members_since(GroupId group) const {
    const auto found = groups_.find(group);
    if (found == groups_.end() || found->second.changes.empty()) return {};
    return found->second.changes.rbegin()->first;
  }
  // What a leader's clock shows (leader_clock.hpp): to those who stamp entries, and who read.
  struct Stamp {
    NodeId node;
    std::uint64_t life;
    Term term;
    std::uint64_t local_ms;    // of the clock that never goes back
    std::uint64_t wall_ms;     // now
    std::uint64_t applied_ms;  // the state's time
    std::uint64_t stamp_ms;
  };
  void stamped(const Stamp& stamp);
  // Keys and the index of what expires belong together; counts are right.
  static void check_index_of(GroupId group, const Records& records);
  static void check_collection(const Records& records, const StoredValue& value);
  // There is one cluster, whatever nodes were started with.
  void belongs_to(NodeId node, const std::string& cluster_id) {
    if (cluster_id_.empty()) cluster_id_ = cluster_id;
    must(cluster_id == cluster_id_, "two clusters", [&] {
      return name(node) + " belongs to cluster " + cluster_id + ", others to " + cluster_id_;
    });
  }
  // The leases that are held now.
  struct Lease {
    NodeId node;
    Index readable;  // what a read under it would wait for
  };
  void leases(GroupId group, const std::vector<Lease>& held);

  [[nodiscard]] Index committed(GroupId group) const {
    const auto found = groups_.find(group);
    return found == groups_.end() ? Index{} : Index{found->second.committed.size()};
  }

 private:
  struct Committed {
    raft::Entry entry;
    Term in_term;  // of the node that was first seen to know it
  };
  using Changes = std::map<Index, raft::Configuration>;
  struct View {                    // of one node, as it was looked at last
    std::vector<raft::Entry> log;  // from index 1, whatever was cut off
    Changes changes;               // in it
    Term term;
    Index commit;
    Index applied;
    Term leads_in;  // 0: does not lead
    Term led_in;    // the time before
    bool is_empty = false;
  };
  struct Known {
    raft::Payload data;
    Term prev;
    std::shared_ptr<const raft::Configuration> configuration;
  };
  struct Group {
    std::map<Term, NodeId> leaders;
    std::map<std::pair<Index, Term>, Known> entries;
    std::vector<Committed> committed;
    Changes changes;                                     // committed
    std::optional<raft::Configuration> initial_members;  // of a shard that was added later
    std::uint64_t closed_at_ms = 0;                      // for a move
    // A replica of our own, that applies each entry once, alone, as soon as it is committed.
    std::unique_ptr<StateMachine> machine;
    Records records;
    std::vector<std::uint64_t> states;  // hashes, by index
    BudgetAudit budgets;
    std::map<NodeId, View> views;
    std::map<NodeId, Term> promised_terms;
    std::map<std::pair<NodeId, Term>, NodeId> votes;
    std::map<std::pair<NodeId, Term>, raft::RequestVote> candidacies;
  };

  [[nodiscard]] const raft::Configuration& founders(const Group& group) const {
    return group.initial_members ? *group.initial_members : founders_;
  }
  void reconcile_members(const Records& system);
  void check_vote(Group& group, const raft::Message& message);
  void look_at_log(Group& group, NodeId node, const raft::Raft& raft);
  void know_entry(Group& group, const raft::Entry& entry, const std::vector<raft::Entry>& log);
  void look_at_commit(Group& group, GroupId id, NodeId node, const raft::Raft& raft);
  void look_at_leader(Group& group, GroupId id, NodeId node, const raft::Raft& raft);
  void look_at_durable(Group& group, GroupId id, NodeId node, const raft::Raft& raft);
  void look_at_members(const Group& group, NodeId node, const raft::Raft& raft) const;
  void check_change(const Group& group, const View& view, NodeId node,
                    const raft::Raft& raft) const;
  void check_candidate(const Group& group, NodeId node, const char* what) const;
  void check_successor(const Records& system);
  void check_leaving(const Records& system) const;
  static void check_drop(const Group& group, NodeId node, const View& view);
  void check_majority(GroupId id, const raft::Entry& entry, NodeId node,
                      const raft::Configuration& members) const;
  void check_image(NodeId node, GroupId id, const SnapshotImage& image) const;
  [[nodiscard]] std::pair<Index, const raft::Configuration*> newest(const Group& group,
                                                                    const Changes& changes) const {
    if (changes.empty()) return {Index{}, &founders(group)};
    return {changes.rbegin()->first, &changes.rbegin()->second};
  }
  static void append(View& view, const raft::Entry& entry) {
    view.log.push_back(entry);
    if (entry.configuration) view.changes[entry.index] = *entry.configuration;
  }
  static void truncate(View& view, std::size_t size) {
    view.log.resize(size);
    view.changes.erase(view.changes.upper_bound(Index{size}), view.changes.end());
  }
  static void fill(const Group& group, View& view, Index to);
  static void apply(Group& group, GroupId id, const raft::Entry& entry);
  [[nodiscard]] static bool same(const raft::Entry& a, const raft::Entry& b);
  [[nodiscard]] const GroupImage& durable(NodeId node, GroupId group) const {
    return disks_.at(node)->durable().groups.at(group);
  }
  [[nodiscard]] static std::string name(NodeId node) { return "n" + std::to_string(node.value); }

  World& world_;
  raft::Configuration founders_;
  ShardMap map_;
  std::string cluster_id_;  // empty: no node has one yet
  std::map<NodeId, const Disk*> disks_;
  std::map<NodeId, std::vector<DiskImage>> lost_;  // disks that were wiped
  std::map<GroupId, Group> groups_;
  std::map<NodeId, Stamp> stamps_;  // the last of each
  NodeId left_to_others_;           // 0: none
  std::vector<NodeId> active_;      // in the last committed record of the members
  bool has_direct_changes_ = false;
  bool audits_budgets_ = false;
};

inline bool Checks::same(const raft::Entry& a, const raft::Entry& b) {
  if (a.term != b.term || a.index != b.index || a.type != b.type) return false;
  if (!a.configuration != !b.configuration) return false;
  if (a.configuration && *a.configuration != *b.configuration) return false;
  if (a.data == b.data) return true;
  return a.data && b.data && *a.data == *b.data;
}

// ---- Lives

// Entries that were compacted or came in a snapshot were committed.
inline void Checks::fill(const Group& group, View& view, Index to) {
  truncate(view, 0);
  for (std::size_t i = 0; i < to.value; ++i) append(view, group.committed[i].entry);
}

inline void Checks::wiped(NodeId node) {
  lost_[node].push_back(disks_.at(node)->written());
  for (auto& [id, group] : groups_) group.promised_terms.erase(node);
}

inline void Checks::set_back(NodeId node) {
  wiped(node);
  for (auto& [id, group] : groups_) {
    std::erase_if(group.votes, [node](const auto& vote) { return vote.first.first == node; });
  }
}

inline void Checks::started(NodeId node, GroupId id, const raft::Raft& raft) {
  Group& group = groups_[id];
  must(raft.current_term() >= group.promised_terms[node], "term forgotten", [&] {
    return name(node) + " sent messages of term " +
           std::to_string(group.promised_terms[node].value) + " and restarts in " +
           std::to_string(raft.current_term().value);
  });
  const GroupImage& disk = durable(node, id);
  must(disk.first_index <= raft.last_applied() + 1, "log cut too far", [&] {
    return name(node) + " cut its log up to " + std::to_string(disk.first_index.value - 1) +
           " and has applied only " + std::to_string(raft.last_applied().value);
  });
  must(raft.last_applied().value <= group.committed.size(), "State Machine Safety",
       [&] { return name(node) + " restarts with applied entries that were never committed"; });
  View view;
  fill(group, view, disk.first_index - 1);
  for (const raft::Entry& entry : disk.log) append(view, entry);
  view.term = raft.current_term();
  view.is_empty = is_dropped(disk.records);
  view.commit = raft.last_applied();
  view.applied = raft.last_applied();
  for (std::size_t i = 0; i < view.log.size(); ++i) {
    const auto known = group.entries.find({view.log[i].index, view.log[i].term});
    must(known != group.entries.end(), "Log Matching", [&] {
      return name(node) + " restarts with an entry " + std::to_string(i + 1) + " that nobody wrote";
    });
  }
  group.views[node] = std::move(view);
  look(node, id, raft);
}

inline void Checks::ended(NodeId node) {
  for (auto& [id, group] : groups_) group.views.erase(node);
}

// ---- Every step

inline void Checks::look(NodeId node, GroupId id, const raft::Raft& raft) {
  Group& group = groups_[id];
  View& view = group.views.at(node);
  must(raft.current_term() >= view.term, "term fell", [&] { return name(node); });
  must(raft.commit_index() >= view.commit, "commit index fell", [&] { return name(node); });
  must(raft.last_applied() >= view.applied, "applied index fell", [&] { return name(node); });
  view.applied = raft.last_applied();
  look_at_log(group, node, raft);
  look_at_leader(group, id, node, raft);
  look_at_commit(group, id, node, raft);
  look_at_durable(group, id, node, raft);
  look_at_members(group, node, raft);
  view.term = raft.current_term();
}

// What lies at or below the commit index was compared before, and can't change without being seen.
inline void Checks::look_at_log(Group& group, NodeId node, const raft::Raft& raft) {
  View& view = group.views.at(node);
  const raft::Log& log = raft.log();
  const bool leads_on = raft.is_leader() && view.leads_in == raft.current_term();
  std::size_t i = std::max(log.base_index(), view.commit).value;
  must(i <= view.log.size(), "Log Matching",
       [&] { return name(node) + " has committed what it never had"; });
  while (i < view.log.size() && i < log.last_index().value &&
         same(view.log[i], log.at(Index{i + 1}))) {
    ++i;
  }
  must(!leads_on || i >= view.log.size(), "Leader Append-Only",
       [&] { return name(node) + " changed entry " + std::to_string(i + 1) + " while it led"; });
  truncate(view, i);
  for (; i < log.last_index().value; ++i) {
    append(view, log.at(Index{i + 1}));
    know_entry(group, view.log.back(), view.log);
    const bool own = raft.is_leader() && view.log.back().term == raft.current_term();
    if (own && view.log.back().configuration) check_change(group, view, node, raft);
  }
}

// §6, and a later correction of it: a change begins only after the last change and an entry of this
// term were committed. It uses a joint configuration.
inline void Checks::check_change(const Group& group, const View& view, NodeId node,
                                 const raft::Raft& raft) const {
  const auto now = view.changes.rbegin();
  const raft::Configuration& next = now->second;
  const bool first = view.changes.size() == 1;
  const raft::Configuration& before = first ? founders(group) : std::next(now)->second;
  const Index before_index = first ? Index{} : std::next(now)->first;
  const auto tell = [&] {
    return name(node) + " begins with entry " + std::to_string(now->first.value) +
           ", committed is " + std::to_string(raft.commit_index().value) + ", the last change is " +
           std::to_string(before_index.value);
  };
  std::size_t start = now->first.value;
  while (start > 1 && view.log[start - 2].term == raft.current_term()) --start;
  must(raft.commit_index().value >= start, "change before the no-op", tell);
  must(raft.commit_index() >= before_index, "two changes at once", tell);
  const bool leaves = before.is_joint() && !next.is_joint() && next.voters == before.voters;
  const bool enters = !before.is_joint() && next.outgoing == before.voters;
  const bool same_voters = !before.is_joint() && !next.is_joint() && next.voters == before.voters;
  must(leaves || enters || same_voters, "change by no joint configuration", tell);
}

// In force is what the newest entry of the log says, committed or not.
inline void Checks::look_at_members(const Group& group, NodeId node, const raft::Raft& raft) const {
  const auto [index, members] = newest(group, group.views.at(node).changes);
  const bool founder = founders(group).is_voter(node) && !lost_.contains(node) &&
                       !(group.initial_members && raft.is_empty()) &&
                       !disks_.at(node)->written().identity.origin.has_join_address();
  must(raft.configuration_index() == index, "wrong members", [&, at = index] {
    return name(node) + " goes by entry " + std::to_string(raft.configuration_index().value) +
           ", its log says " + std::to_string(at.value);
  });
  const bool asks =
      raft.role() == raft::Role::kPreCandidate || raft.role() == raft::Role::kCandidate;
  if (asks) check_candidate(group, node, "a removed node asks for votes");
  must(raft.configuration() == *members || (index == Index{} && !founder), "wrong members",
       [&] { return name(node) + " goes by other members than its log says"; });
}

// A node that knows that it was removed does not ask for votes. But a later entry of its log that
// may not be committed can make it a voter (thesis 4.2.2).
inline void Checks::check_candidate(const Group& group, NodeId node, const char* what) const {
  const View& view = group.views.at(node);
  auto at = view.changes.upper_bound(view.commit);
  bool voter = at == view.changes.begin() ? founders(group).is_voter(node)
                                          : std::prev(at)->second.is_voter(node);
  for (; at != view.changes.end(); ++at) voter = voter || at->second.is_voter(node);
  must(voter, what, [&] { return name(node) + " is no voter, nor may it be one"; });
}

// A leaving node changes no members. A group in which no remaining node votes would keep it for ever.
inline void Checks::check_successor(const Records& system) {
  const auto record = read_membership(RecordMap(system));
  if (!record || !*record) return;
  const std::vector<NodeId> before = std::exchange(active_, {});
  for (const auto& [node, info] : (*record)->members) {
    if (info.state == MemberState::kActive) active_.push_back(node);
  }
  if (std::ranges::includes(active_, before)) return;
  const auto votes_everywhere = [this](NodeId node) {
    return std::ranges::count(members(kSystemGroup).voters, node) != 0 &&
           std::ranges::count(members(kFirstDataGroup).voters, node) != 0;
  };
  must(std::ranges::any_of(active_, votes_everywhere), "no successor",
       "a voter leaves, and no remaining node is a voter in every group");
}

// Another node may get its id, and would count as the voter that it was.
inline void Checks::check_leaving(const Records& system) const {
  const auto record = read_membership(RecordMap(system));
  if (!record || !*record) return;
  for (const auto& [node, info] : (*record)->members) {
    for (const auto& [id, group] : groups_) {
      const bool is_gone = info.state == MemberState::kRemoved && id > kFirstDataGroup;
      must(!is_gone || !members(id).is_voter(node), "a voter of a shard has left",
           [&, gone = node] { return name(gone); });
    }
  }
}

// The committed change must be later than all entries that the replica has applied, or in force.
inline void Checks::check_drop(const Group& group, NodeId node, const View& view) {
  auto change = group.changes.upper_bound(view.applied);
  if (change != group.changes.begin()) --change;
  const bool was_removed = std::any_of(change, group.changes.end(),
                                       [&](const auto& each) { return !each.second.has(node); });
  must(was_removed, "a member deletes its replica", [&] { return name(node); });
}

// By induction: the same index and term mean the same entry, and the same term before it.
inline void Checks::know_entry(Group& group, const raft::Entry& entry,
                               const std::vector<raft::Entry>& log) {
  const Term prev = entry.index == Index{1} ? Term{} : log[entry.index.value - 2].term;
  const auto known = group.entries.try_emplace({entry.index, entry.term},
                                               Known{entry.data, prev, entry.configuration});
  const Known& first = known.first->second;
  const bool same_data =
      same({entry.term, entry.index, entry.type, first.data, first.configuration}, entry);
  must(same_data && first.prev == prev, "Log Matching", [&] {
    return "two entries " + std::to_string(entry.index.value) + " of term " +
           std::to_string(entry.term.value);
  });
}

inline void Checks::look_at_leader(Group& group, GroupId id, NodeId node, const raft::Raft& raft) {
  View& view = group.views.at(node);
  view.led_in = view.leads_in;
  view.leads_in = raft.is_leader() ? raft.current_term() : Term{};
  if (!raft.is_leader()) return;
  const auto inserted = group.leaders.emplace(raft.current_term(), node);
  const NodeId leader = inserted.first->second;
  must(leader == node, "Election Safety", [&] {
    return "group " + std::to_string(id.value) + ", term " +
           std::to_string(raft.current_term().value) + ": " + name(leader) + " and " + name(node);
  });
  if (!inserted.second) return;
  ++world_.counters().elections;
  check_candidate(group, node, "a removed node leads");
  for (const Committed& committed : group.committed) {
    if (committed.in_term >= raft.current_term()) continue;
    const std::size_t at = committed.entry.index.value;
    must(at <= view.log.size() && same(view.log[at - 1], committed.entry), "Leader Completeness",
         [&] {
           return name(node) + " leads term " + std::to_string(raft.current_term().value) +
                  " without committed entry " + std::to_string(at);
         });
  }
}

inline void Checks::look_at_commit(Group& group, GroupId id, NodeId node, const raft::Raft& raft) {
  View& view = group.views.at(node);
  // §5.4.2: what a leader commits by counting ends with an entry of its own term.
  const bool led = raft.is_leader() && view.led_in == raft.current_term();
  if (led && raft.commit_index() > view.commit) {
    must(view.log.at(raft.commit_index().value - 1).term == raft.current_term(),
         "old term committed", [&] {
           return name(node) + " leads term " + std::to_string(raft.current_term().value) +
                  " and commits up to " + std::to_string(raft.commit_index().value);
         });
  }
  while (view.commit < raft.commit_index()) {
    ++view.commit;
    const std::size_t at = view.commit.value;
    must(at <= view.log.size(), "commit", [&] { return name(node) + " committed beyond its log"; });
    const raft::Entry& entry = view.log[at - 1];
    if (at <= group.committed.size()) {
      must(same(entry, group.committed[at - 1].entry), "State Machine Safety", [&] {
        return "two entries are committed at " + std::to_string(at) + ", seen at " + name(node);
      });
      continue;
    }
    check_majority(id, entry, node, raft.configuration());
    group.committed.push_back({entry, raft.current_term()});
    if (entry.configuration) {
      group.changes[entry.index] = *entry.configuration;
      ++world_.counters().changes;
    }
    for (const auto& [other, theirs] : group.views) {
      if (theirs.leads_in <= raft.current_term()) continue;
      must(at <= theirs.log.size() && same(theirs.log[at - 1], entry), "Leader Completeness",
           [&, rival = other] {
             return name(node) + " commits entry " + std::to_string(at) + ", which " + name(rival) +
                    " lacks, who leads a later term";
           });
    }
    apply(group, id, entry);
    if (id != kSystemGroup && audits_budgets_)
      group.budgets.look(entry, group.records, world_.counters());
    if (id == kSystemGroup) reconcile_members(group.records);
    if (id == kSystemGroup && !has_direct_changes_) check_successor(group.records);
    if (id == kSystemGroup && !has_direct_changes_) check_leaving(group.records);
    ++world_.counters().entries;
  }
}

// Of the voters in force; of the old and of the new ones while they are joint (§6).
inline void Checks::check_majority(GroupId id, const raft::Entry& entry, NodeId node,
                                   const raft::Configuration& members) const {
  for (const std::vector<NodeId>* voters : {&members.voters, &members.outgoing}) {
    std::size_t holders = 0;
    for (const NodeId voter : *voters) {
      const auto lost = lost_.find(voter);
      const bool held = lost != lost_.end() && std::any_of(lost->second.begin(), lost->second.end(),
                                                           [&](const auto& disk) {
                                                             return disk.groups.at(id).holds(entry);
                                                           });
      holders += held || durable(voter, id).holds(entry) ? 1 : 0;
    }
    must(voters->empty() || holders > voters->size() / 2, "committed without a majority", [&] {
      return "entry " + std::to_string(entry.index.value) + " at " + name(node) + " is on " +
             std::to_string(holders) + " disks of " + std::to_string(voters->size());
    });
  }
}

inline void Checks::look_at_durable(Group& group, GroupId id, NodeId node, const raft::Raft& raft) {
  const View& view = group.views.at(node);
  const Index on_disk = raft.durable_index();
  if (on_disk != Index{} && !raft.is_installing()) {
    must(on_disk.value <= view.log.size() && durable(node, id).holds(view.log[on_disk.value - 1]),
         "durable index", [&] {
           return name(node) + " takes entry " + std::to_string(on_disk.value) +
                  " for durable, and it is not";
         });
  }
  must(raft.last_applied() <= raft.commit_index() && raft.last_applied() <= on_disk,
       "applied too early", [&] {
         return name(node) + " applied " + std::to_string(raft.last_applied().value) +
                ", durable " + std::to_string(on_disk.value) + ", committed " +
                std::to_string(raft.commit_index().value);
       });
}

// ---- Messages (Figure 2: "before responding to RPCs")

inline void Checks::promised(GroupId id, const raft::Message& message) {
  const auto* request = std::get_if<raft::RequestVote>(&message.body);
  const auto* vote = std::get_if<raft::RequestVoteReply>(&message.body);
  const auto* ack = std::get_if<raft::AppendEntriesReply>(&message.body);
  const bool is_pre_vote =
      (request != nullptr && request->pre_vote) || (vote != nullptr && vote->pre_vote);
  if (is_pre_vote) return;
  Group& group = groups_[id];
  const GroupImage& disk = durable(message.from, id);
  const std::string who = name(message.from) + ", term " + std::to_string(message.term.value);
  group.promised_terms[message.from] = std::max(group.promised_terms[message.from], message.term);
  must(disk.hard_state.term >= message.term, "promise not durable",
       [&] { return who + ": sent before the term was on disk"; });
  const bool votes = request != nullptr || (vote != nullptr && vote->granted);
  if (votes) {
    must(!is_dropped(disk.records), "an empty replica votes", [&] { return who; });
    const NodeId candidate = request != nullptr ? message.from : message.to;
    must(disk.hard_state.term != message.term || disk.hard_state.vote == candidate,
         "promise not durable", [&] { return who + ": a vote left before it was on disk"; });
    const auto first = group.votes.emplace(std::pair(message.from, message.term), candidate).first;
    must(first->second == candidate, "two votes in one term", [&] { return who; });
    if (request != nullptr) group.candidacies.try_emplace({candidate, message.term}, *request);
    if (vote != nullptr) check_vote(group, message);
  }
  if (ack != nullptr && ack->success) {
    must(ack->match_index <= disk.last_index(), "promise not durable", [&] {
      return who + ": acknowledged " + std::to_string(ack->match_index.value) + ", on disk " +
             std::to_string(disk.last_index().value);
    });
  }
}

// §5.4.1: a vote goes to a log that is at least as up to date. Once somebody leads the term, the
// voter's log may have grown since it voted.
inline void Checks::check_vote(Group& group, const raft::Message& message) {
  const auto asked = group.candidacies.find({message.to, message.term});
  const std::vector<raft::Entry>& log = group.views.at(message.from).log;
  if (asked == group.candidacies.end() || log.empty()) return;
  if (group.leaders.contains(message.term)) return;
  const raft::RequestVote& request = asked->second;
  const std::pair voter(log.back().term, log.back().index);
  must(std::pair(request.last_log_term, request.last_log_index) >= voter,
       "vote for a log that is behind", [&] {
         return name(message.from) + " votes for " + name(message.to) + " in term " +
                std::to_string(message.term.value) + ", its own log ends later";
       });
}

inline void Checks::answered(NodeId node, GroupId id, Index index,
                             const raft::Payload& proposed) const {
  const std::vector<Committed>& committed = groups_.at(id).committed;
  must(index != Index{} && index.value <= committed.size(), "answered too early", [&] {
    return name(node) + " answers for entry " + std::to_string(index.value) + ", not committed";
  });
  const raft::Payload& data = committed[index.value - 1].entry.data;
  must(data && *data == *proposed, "answered for another entry", [&] {
    return name(node) + " answers for entry " + std::to_string(index.value) +
           ", where another one was committed";
  });
}

// ---- State machines

inline void Checks::apply(Group& group, GroupId id, const raft::Entry& entry) {
  if (!group.machine && id == kSystemGroup) group.machine = std::make_unique<SystemStateMachine>();
  if (!group.machine) group.machine = std::make_unique<KeyValueStateMachine>();
  ChangeBatch batch(group.records);
  const auto outcomes = group.machine->apply(batch, {entry});
  must(bool(outcomes), "apply", [&] { return outcomes ? "" : outcomes.error().text; });
  const bool was_closed = id != kSystemGroup && static_cast<KeyValueStateMachine&>(*group.machine)
                                                    .access_state()
                                                    .current()
                                                    ->ownership->are_keys_closed;
  change(group.records, batch.changes());
  group.machine->on_batch_visible();
  if (id != kSystemGroup && !was_closed)
    group.closed_at_ms = static_cast<KeyValueStateMachine&>(*group.machine).applied_time_ms();
  group.states.push_back(hash_of(group.records));
  if (group.states.size() % 8 == 0) check_index_of(id, group.records);
}

inline void Checks::reconcile_members(const Records& system) {
  const std::optional<Move> before = map_.move;
  map_ = read_shard_map(RecordMap(system))->value_or(map_);
  for (const GroupInfo& shard : map_.shards) {
    if (shard.initial_members.empty() || groups_[shard.id].initial_members) continue;
    groups_[shard.id].initial_members = {shard.replicas, {}, {}};
  }
  if (!map_.move || map_.move == before) return;
  if (map_.move->decision == Move::Decision::kCancelled) ++world_.counters().cancelled_moves;
  if (map_.move->decision != Move::Decision::kMoved) return;
  ++world_.counters().moves;
  const Group& source = groups_.at(map_.move->from);
  audit_move(map_.move->keys, source.records, groups_.at(map_.move->to).records,
             source.closed_at_ms);
  must(source.budgets.settings() == groups_.at(map_.move->to).budgets.settings(), "move",
       "the target has other budgets or event streams than the source");
}

inline std::string Checks::unsettled_budgets() const {
  const RoutingTable routing(map_);
  const std::string settings = groups_.at(kFirstDataGroup).budgets.settings();
  for (const GroupId id : routing.shards()) {
    const BudgetAudit& audit = groups_.at(id).budgets;
    const std::string problem = audit.settings() != settings
                                    ? "it has" + audit.settings() + " instead of" + settings
                                    : audit.unfinished_work(routing.find_group(id)->owned_keys());
    if (!problem.empty()) return "shard " + std::to_string(id.value) + ": " + problem;
  }
  return {};
}

inline void Checks::state_written(NodeId node, GroupId id, Index applied, std::uint64_t hash) {
  if (applied == Index{}) return;
  Group& group = groups_[id];
  must(applied.value <= group.committed.size(), "State Machine Safety", [&] {
    return name(node) + " applied " + std::to_string(applied.value) + ", which is not committed";
  });
  must(durable(node, id).holds(group.committed[applied.value - 1].entry), "applied too early", [&] {
    return name(node) + " applied " + std::to_string(applied.value) + " before it was durable here";
  });
  must(group.states[applied.value - 1] == hash || node == left_to_others_, "State Machine Safety",
       [&] {
         return name(node) + " is in another state after entry " + std::to_string(applied.value);
       });
}

// ---- Snapshots

inline void Checks::check_image(NodeId node, GroupId id, const SnapshotImage& image) const {
  const Group& group = groups_.at(id);
  const raft::Snapshot& snapshot = image.snapshot;
  const std::size_t index = snapshot.last_included_index.value;
  must(index > 0 && index <= group.committed.size(), "State Machine Safety", [&] {
    return name(node) + " has a snapshot of " + std::to_string(index) + ", which is not committed";
  });
  must(group.committed[index - 1].entry.term == snapshot.last_included_term &&
           (group.states[index - 1] == hash_of(image.records) || is_dropped(image.records)),
       "State Machine Safety", [&] {
         return name(node) + " has a snapshot of " + std::to_string(index) +
                " that the log does not give";
       });
  auto change = group.changes.upper_bound(snapshot.last_included_index);
  const bool founding = change == group.changes.begin();
  const bool right = founding ? snapshot.configuration_index == Index{}
                              : (--change)->first == snapshot.configuration_index &&
                                    change->second == snapshot.configuration;
  must(right, "wrong members", [&] {
    return name(node) + " has a snapshot of " + std::to_string(index) + " with other members";
  });
}

inline void Checks::snapshot_taken(NodeId node, GroupId id, const SnapshotImage& image) const {
  check_image(node, id, image);
}

inline void Checks::installed(NodeId node, GroupId id, const SnapshotImage& image) {
  check_image(node, id, image);
  Group& group = groups_[id];
  View& view = group.views.at(node);
  const Index index = image.snapshot.last_included_index;
  const bool was_empty = std::exchange(view.is_empty, is_dropped(image.records));
  must(index > view.commit || (index == view.commit && was_empty != view.is_empty),
       "commit index fell", [&] { return name(node) + " installed a snapshot of what it had"; });
  if (view.is_empty) check_drop(group, node, view);
  fill(group, view, index);
  view.commit = view.applied = index;
  ++world_.counters().snapshots;
}

// ---- Time

// Within a term, the leader's clock advances with the monotonic clock, whatever the time of day. It
// begins with the time of day, or with the latest time stamped by other leaders if that is later.
inline void Checks::stamped(const Stamp& stamp) {
  const auto [last, is_first] = stamps_.try_emplace(stamp.node, stamp);
  const Stamp before = std::exchange(last->second, stamp);
  const auto tell = [&] {
    return name(stamp.node) + " shows " + std::to_string(stamp.stamp_ms) + " in term " +
           std::to_string(stamp.term.value) + "; before " + std::to_string(before.stamp_ms) + ", " +
           std::to_string(stamp.local_ms - before.local_ms) + " ms ago; applied " +
           std::to_string(stamp.applied_ms) + ", time of day " + std::to_string(stamp.wall_ms);
  };
  const bool same_life = !is_first && before.life == stamp.life;
  must(stamp.stamp_ms >= stamp.applied_ms, "time goes back", tell);
  if (!same_life || before.term != stamp.term) {
    const std::uint64_t least_ms = std::max(stamp.wall_ms, stamp.applied_ms);
    must(stamp.stamp_ms >= least_ms, "time goes back", tell);
    must(stamp.stamp_ms <= std::max(least_ms, same_life ? before.stamp_ms : 0), "time jumps", tell);
    return;
  }
  const std::uint64_t gone_on_ms = before.stamp_ms + (stamp.local_ms - before.local_ms);
  must(stamp.stamp_ms >= gone_on_ms, "time stands still", tell);
  must(stamp.stamp_ms <= std::max(gone_on_ms, stamp.applied_ms), "time jumps", tell);
}

inline void Checks::check_index_of(GroupId id, const Records& records) {
  if (id == kSystemGroup) return;
  const AppliedState state = state_of(id, records);
  const Ownership ownership = ownership_of(records);
  std::size_t keys = 0;
  std::size_t ending = 0;
  std::size_t rows = 0;
  DatabaseStates counts;
  for (std::uint32_t i = 0; i < kStandardDatabaseCount; ++i)
    counts[i] = {state.databases.storage_number(i)};
  std::string row;
  for (const auto& [key, bytes] : records) {
    const bool is_index = key[0] == kExpiryRowPrefix || key[0] == kDatabaseExpiryRowPrefix;
    const std::optional<ValueRowKeyParts> place =
        parse_value_row_key(is_index ? expiry_to_value_row_key(key) : key);
    if (!place) continue;
    const std::optional<std::uint32_t> database =
        counts.find_by_storage_number(place->storage_number);
    if (!database) continue;  // it was emptied
    if (const SlotOrDatabase unit =
            slot_or_database_of(*database, static_cast<Slot>(place->slot_and_hash >> 48));
        ownership.unowned_keys.contains(unit)) {
      must(ownership.role != Ownership::Role::kIdle && ownership.keys.contains(unit), "move",
           "a row was not purged");
      continue;
    }
    rows += is_index ? 1 : 0;
    if (is_index) continue;
    ++keys;
    ++counts[*database].key_count;
    const auto value = codec::decode_stored_value(bytes);
    must(bool(value), "records", "a value can't be read");
    if (!is_string(value->type)) check_collection(records, *value);
    if (!has_expiry(*value)) continue;
    ++ending;
    if (value->expires_at_ms) ++counts[*database].expiring_key_count;
    build_expiry_row_key(expiry_index_time_ms(*value), key, row);
    must(records.contains(row), "expiry index", "a key that expires is not in the index");
  }
  for (std::uint32_t i = 0; i < kStandardDatabaseCount; ++i) {
    must(counts[i] == database_state_of(state, i), "database",
         [&] { return "database " + std::to_string(i) + " has other keys than it counts"; });
  }
  must(rows == ending && state.key_count == keys, "expiry index", [&] {
    return std::to_string(keys) + " keys, counted " + std::to_string(state.key_count) + "; " +
           std::to_string(ending) + " of them expire, counted " +
           std::to_string(state.expiring_key_count) + ", in the index " + std::to_string(rows);
  });
}

// It has as many elements and bytes as it counts, and a sorted set as many members as scores.
inline void Checks::check_collection(const Records& records, const StoredValue& value) {
  const RecordMap rows(records);
  collections::Collection collection(rows, value.data, collections::element_order_of(value.type));
  std::uint64_t elements = 0;
  const auto count = [&](const collections::Element&) { return ++elements, true; };
  (void)collection.visit(0, collection.size(), collections::Direction::kForward, count);
  const std::uint64_t members = collection.member_to_score_tree() != nullptr
                                    ? collection.member_to_score_tree()->size()
                                    : elements;
  must(!collection.failed() && elements == collection.size() && members == elements, "wrong count",
       [&] {
         return "a " + std::string(value_type_name(value.type)) + " counts " +
                std::to_string(collection.size()) + " elements, and has " +
                std::to_string(elements);
       });
  auto header = collections::decode_tree_header(value.data);
  if (!header || !header->root.element_bytes) return;
  collections::PageRows pages(rows, header->id);
  std::uint64_t bytes = 0;
  collections::Tree(pages, header->root)
      .visit(0, header->root.count, collections::Direction::kForward, [&](const auto& element) {
        bytes += element.key.size() + element.value.size();
        return true;
      });
  must(header->root.element_bytes == bytes, "wrong size", "a tree has other bytes than it counts");
}

// ---- Leases

inline void Checks::leases(GroupId id, const std::vector<Lease>& held) {
  if (held.empty()) return;
  must(held.size() == 1, "two leases", [&] {
    return name(held.front().node) + " and " + name(held.back().node) + ", group " +
           std::to_string(id.value);
  });
  for (const Lease& lease : held) {
    must(lease.readable >= committed(id), "stale lease", [&] {
      return name(lease.node) + " would read at " + std::to_string(lease.readable.value) +
             ", committed is " + std::to_string(committed(id).value);
    });
  }
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_CHECKS_HPP
