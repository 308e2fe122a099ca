// Who may vote, who is turned away, and that a cluster is founded whatever happens on the way.
// Failure classes 10 and 11: the same id that comes back with an empty disk must not vote.
#include "seshat/cluster/membership.hpp"

#include <algorithm>
#include <cstdint>
#include <initializer_list>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "support/catch.hpp"

namespace seshat::membership_test {
namespace {

using Addresses = std::map<NodeId, std::string>;

Addresses addresses(std::uint64_t size = 3) {
  Addresses addresses;
  for (std::uint64_t id = 1; id <= size; ++id) {
    addresses[NodeId{id}] = "node-" + std::to_string(id) + ":7379";
  }
  return addresses;
}

Membership::LocalNodeInfo self_of(std::uint64_t id, std::uint64_t incarnation = 0) {
  Membership::LocalNodeInfo self;
  self.node_id = NodeId{id};
  self.incarnation = incarnation != 0 ? incarnation : 100 + id;
  self.client_addr = "node-" + std::to_string(id) + ":6379";
  self.started_empty = true;
  return self;
}

Membership node(std::uint64_t id, std::uint64_t incarnation = 0) {
  return {self_of(id, incarnation), addresses()};
}

// What a node says that has no log and no vote.
Hello hello_of(std::uint64_t id, std::uint64_t incarnation = 0) {
  return node(id, incarnation).make_hello(true, false);
}

// A record that knows these nodes; the others' incarnations are 0, never heard from.
ClusterMembership record_of(std::initializer_list<std::uint64_t> known) {
  ClusterMembership record;
  record.cluster_id = "c1";
  record.membership_version = 1;
  for (const auto& [id, addr] : addresses()) {
    NodeInfo& info = record.members[id];
    info.id = id;
    info.addr = addr;
  }
  for (const std::uint64_t id : known) {
    record.members[NodeId{id}].incarnation = 100 + id;
    record.members[NodeId{id}].client_addr = "node-" + std::to_string(id) + ":6379";
  }
  return record;
}

// A record of a running cluster, with its nodes in these states.
ClusterMembership with_states(const std::map<std::uint64_t, MemberState>& states) {
  ClusterMembership record;
  record.cluster_id = "c1";
  record.membership_version = 7;
  for (const auto& [id, state] : states) {
    NodeInfo& info = record.members[NodeId{id}];
    info.id = NodeId{id};
    info.incarnation = 100 + id;
    info.addr = "node-" + std::to_string(id) + ":7379";
    info.client_addr = "node-" + std::to_string(id) + ":6379";
    info.state = state;
    info.max_record_version = kNewestRecordVersion;
    info.capabilities = kThisBuildCapabilities;
  }
  return record;
}

// What a node says of itself that has no founders.
Hello joiner(std::uint64_t id, std::uint64_t incarnation = 0) {
  Membership::LocalNodeInfo self = self_of(id, incarnation);
  self.addr = "node-" + std::to_string(id) + ":7379";
  return Membership(self, {}).make_hello(true, false);
}

TEST_CASE("the cluster's version rises only when all members are connected and accept it",
          "[membership]") {
  Membership one = node(1);
  ClusterMembership record = record_of({1, 2, 3});
  record.version = record_format_version(ClusterVersion::kPrevious);
  one.set_record(record);
  const auto all = [](NodeId) { return true; };
  one.on_peer_accepted(hello_of(2));
  CHECK_FALSE(one.membership_with_upgraded_version(all));  // node 3 is unknown
  Hello old = hello_of(3);
  old.max_record_version = record_format_version(ClusterVersion::kPrevious);
  Hello holding = hello_of(3);
  holding.blocks_version_upgrade = true;
  for (const Hello& hello : {old, holding}) {
    CHECK_FALSE(one.why_peer_is_refused(hello));
    one.on_peer_accepted(hello);
    CHECK_FALSE(one.membership_with_upgraded_version(all));
  }
  one.on_peer_accepted(hello_of(3));
  CHECK_FALSE(one.membership_with_upgraded_version([](NodeId id) { return id != NodeId{3}; }));
  one.set_record(one.membership_with_upgraded_version(all).value());
  CHECK(one.cluster_version() == ClusterVersion::kNewest);
  CHECK_THAT(one.why_peer_is_refused(old).value(),
             ContainsSubstring("older than the cluster's version"));
}

TEST_CASE("a new cluster has the newest version, unless a founder is older or holds it",
          "[membership]") {
  const auto first_version = [](const Membership::LocalNodeInfo& self, const Hello& founder) {
    Membership leader(self, addresses());
    leader.on_peer_accepted(founder);
    return leader.next_record_to_propose("c1", 1)->cluster_version();
  };
  Hello old = hello_of(2);
  old.max_record_version = record_format_version(ClusterVersion::kPrevious);
  Membership::LocalNodeInfo holding = self_of(3);
  holding.blocks_version_upgrade = true;
  CHECK(first_version(self_of(1), hello_of(2)) == ClusterVersion::kNewest);
  CHECK(first_version(self_of(1), old) == ClusterVersion::kPrevious);
  CHECK(first_version(self_of(1), holding) == ClusterVersion::kPrevious);
  CHECK(first_version(holding, hello_of(2)) == ClusterVersion::kPrevious);
}

TEST_CASE("a record of the version 1.0 does not bring back its rules, and is raised",
          "[membership]") {
  Membership one = node(1);
  CHECK(one.cluster_version() == ClusterVersion::kPrevious);
  one.set_record(record_of({1, 2, 3}));
  CHECK(one.cluster_version() == ClusterVersion::kPrevious);
  Hello holding = hello_of(3);
  holding.blocks_version_upgrade = true;
  for (const Hello& hello : {hello_of(2), holding}) one.on_peer_accepted(hello);
  CHECK(
      one.membership_with_upgraded_version([](NodeId) { return true; }).value().cluster_version() ==
      ClusterVersion::kPrevious);
}

// ---- A small cluster: what node.hpp does with Membership, with elections in one step ------------

struct Founder {
  std::unique_ptr<Membership> membership;  // null: it is down
  // On its disk
  std::uint64_t incarnation = 0;
  std::uint64_t log = 0;  // how many entries
  std::uint64_t term = 0;
  std::uint64_t vote = 0;  // in that term
  std::optional<ClusterMembership> record;
  // In its process
  bool has_voted = false;
};

class Town {
 public:
  explicit Town(std::uint64_t size) : size_(size), founders_(size + 1) {}

  Founder& at(std::uint64_t id) { return founders_[id]; }
  [[nodiscard]] bool up(std::uint64_t id) const { return founders_[id].membership != nullptr; }

  void start(std::uint64_t id) {
    Founder& founder = at(id);
    if (founder.incarnation == 0) founder.incarnation = next_incarnation_++;
    Membership::LocalNodeInfo self = self_of(id, founder.incarnation);
    self.started_empty = founder.log == 0 && founder.vote == 0;
    founder.membership = std::make_unique<Membership>(self, addresses(size_));
    founder.has_voted = false;
    if (founder.record) founder.membership->set_record(*founder.record);
    for (std::uint64_t peer = 1; peer <= size_; ++peer) connect(id, peer);
  }
  void crash(std::uint64_t id) {
    at(id).membership.reset();
    if (leader_ == id) leader_ = 0;
  }
  void wipe(std::uint64_t id) {
    crash(id);
    at(id) = Founder{};
  }

  bool may_vote(std::uint64_t id) {
    Founder& founder = at(id);
    const bool may = founder.membership->may_vote(kSystemGroup, founder.has_voted);
    founder.has_voted = founder.has_voted || (may && founder.vote != 0);
    return may;
  }
  bool connected(std::uint64_t a, std::uint64_t b) {
    if (!up(a) || !up(b)) return false;
    return !at(a).membership->why_peer_is_refused(hello(b)) &&
           !at(b).membership->why_peer_is_refused(hello(a));
  }

  // `id` asks everyone it reaches; whoever answers keeps its vote on disk.
  std::uint64_t campaign(std::uint64_t id, const std::vector<std::uint64_t>& deaf = {}) {
    Founder& candidate = at(id);
    if (!up(id) || !may_vote(id)) return 0;
    const std::uint64_t term = ++candidate.term;
    candidate.vote = id;
    candidate.has_voted = true;
    std::uint64_t votes = 1;
    for (std::uint64_t peer = 1; peer <= size_; ++peer) {
      const bool reached = std::find(deaf.begin(), deaf.end(), peer) == deaf.end();
      if (peer != id && reached && connected(id, peer)) votes += vote(peer, id, term) ? 1 : 0;
    }
    return votes;
  }
  // An election as Raft would hold it: the first that gets a majority leads.
  bool elect() {
    for (int round = 0; round < 3; ++round) {
      for (std::uint64_t id = 1; id <= size_; ++id) {
        if (campaign(id) < size_ / 2 + 1) continue;
        leader_ = id;
        ++at(id).log;
        replicate();
        return true;
      }
    }
    return false;
  }
  // Entries from the leader to all that talk to it; its term's vote goes to it (raft.hpp).
  void replicate() {
    for (std::uint64_t id = 1; id <= size_; ++id) {
      if (id == leader_ || !connected(leader_, id)) continue;
      at(id).log = at(leader_).log;
      at(id).term = at(leader_).term;
      at(id).vote = leader_;
      (void)may_vote(id);
    }
  }
  // The leader records what it knows, until there is nothing to record.
  void settle() {
    for (int round = 0; round < 10; ++round) {
      const auto next = at(leader_).membership->next_record_to_propose("c1", 5);
      if (!next) return;
      ++at(leader_).log;
      replicate();
      for (std::uint64_t id = 1; id <= size_; ++id) {
        if (!connected(leader_, id)) continue;
        at(id).record = *next;
        at(id).membership->set_record(*next);
      }
      at(leader_).record = *next;
      at(leader_).membership->set_record(*next);
    }
  }
  [[nodiscard]] std::uint64_t leader() const { return leader_; }

 private:
  Hello hello(std::uint64_t id) {
    const Founder& founder = at(id);
    return founder.membership->make_hello(founder.log == 0,
                                          founder.vote != 0 && founder.vote != id);
  }
  void connect(std::uint64_t a, std::uint64_t b) {
    if (a == b || !connected(a, b)) return;
    at(a).membership->on_peer_accepted(hello(b));
    at(b).membership->on_peer_accepted(hello(a));
  }
  bool vote(std::uint64_t id, std::uint64_t candidate, std::uint64_t term) {
    Founder& voter = at(id);
    if (!may_vote(id) || term < voter.term || at(candidate).log < voter.log) return false;
    if (term > voter.term) voter.vote = 0;
    voter.term = term;
    if (voter.vote != 0 && voter.vote != candidate) return false;
    voter.vote = candidate;
    return true;
  }

  std::uint64_t size_;
  std::vector<Founder> founders_;
  std::uint64_t leader_ = 0;
  std::uint64_t next_incarnation_ = 100;
};

// Three nodes, founded, everybody recorded.
Town founded() {
  Town town(3);
  for (std::uint64_t id = 1; id <= 3; ++id) town.start(id);
  REQUIRE(town.elect());
  town.settle();
  return town;
}

}  // namespace

// ---- Handshakes ---------------------------------------------------------------------------------

TEST_CASE("founders with the same list welcome each other", "[membership]") {
  CHECK_FALSE(node(1).why_peer_is_refused(hello_of(2)));
  CHECK_FALSE(node(1).why_peer_is_refused(hello_of(3)));
}

TEST_CASE("a handshake says who a node is", "[membership]") {
  const Hello hello = node(2).make_hello(true, false);
  CHECK(hello.max_protocol_version == kMaxPeerProtocolVersion);
  CHECK(hello.node_id == NodeId{2});
  CHECK(hello.incarnation == 102);
  CHECK(hello.client_addr == "node-2:6379");
  CHECK(hello.cluster_id.empty());
  CHECK(hello.has_no_log_or_vote);
  CHECK_FALSE(node(2).make_hello(false, false).has_no_log_or_vote);
  CHECK_FALSE(node(2).make_hello(true, true).has_no_log_or_vote);
}

TEST_CASE("what is wrong with a peer is said, and what to do", "[membership]") {
  Hello other_protocol = hello_of(2);
  other_protocol.min_protocol_version = 99;
  other_protocol.max_protocol_version = 99;
  CHECK_THAT(*node(1).why_peer_is_refused(other_protocol),
             StartsWith("node 2 speaks peer protocol 99 to 99, this node " +
                        std::to_string(kMinPeerProtocolVersion) + " to " +
                        std::to_string(kMaxPeerProtocolVersion)));
  other_protocol.min_protocol_version = other_protocol.max_protocol_version =
      kMinPeerProtocolVersion - 1;
  CHECK_THAT(*node(1).why_peer_is_refused(other_protocol), EndsWith("at most one release apart"));
  CHECK_THAT(*node(1).why_peer_is_refused(hello_of(1, 7)),
             StartsWith("node 1 has the same node.id"));
  CHECK_THAT(*node(1).why_peer_is_refused(hello_of(4)),
             StartsWith("node 4 is not a member of this cluster"));
  const Membership stranger(self_of(2), addresses(5));
  CHECK_THAT(*node(1).why_peer_is_refused(stranger.make_hello(true, false)),
             StartsWith("node 2 has other cluster.initial_members"));
}

TEST_CASE("a late founder believes members that it never heard of once a founder vouches for them",
          "[membership]") {
  Membership late = node(3);
  Membership with_new_member(self_of(4), addresses(4));
  ClusterMembership record = record_of({1, 2, 3});
  record.members[NodeId{4}].id = NodeId{4};
  record.members[NodeId{4}].addr = "node-4:7379";
  with_new_member.set_record(record);
  CHECK(late.why_peer_is_refused(with_new_member.make_hello(false, false)));
  Hello founder = hello_of(1);
  founder.cluster_id = "c2";
  late.on_peer_accepted(founder);
  CHECK(late.why_peer_is_refused(with_new_member.make_hello(false, false)));
  founder.cluster_id = "c1";
  late.on_peer_accepted(founder);
  CHECK_FALSE(late.why_peer_is_refused(with_new_member.make_hello(false, false)));
}

TEST_CASE("nobody joins while a member was never heard from, and that is said", "[membership]") {
  Membership leader = node(1);
  Membership joins(self_of(4), addresses(4));
  Hello hello = joins.make_hello(true, false);
  hello.addr = "node-4:7379";
  ClusterMembership record = record_of({1, 2});
  for (auto& [id, info] : record.members) info.max_record_version = info.incarnation != 0 ? 2 : 0;
  leader.set_record(record);
  CHECK(leader.make_join_reply(hello).status == CallStatus::kNotReady);
  CHECK(leader.make_join_reply(hello).reason ==
        "node 3 has never been seen: start it, or remove it (seshat leave 3)");
  record.members[NodeId{3}].state = MemberState::kLeaving;
  leader.set_record(record);
  CHECK(leader.make_join_reply(hello).status == CallStatus::kAccepted);
}

TEST_CASE("nodes of two clusters do not talk, whatever their lists say", "[membership]") {
  Membership ours = node(1);
  ours.set_record(record_of({1, 2}));
  Hello theirs = hello_of(2);
  theirs.cluster_id = "c2";
  CHECK(*ours.why_peer_is_refused(theirs) ==
        "node 2 belongs to cluster c2, this node to cluster c1: check addresses and data "
        "directories");
  theirs.cluster_id = "c1";
  theirs.bootstrap_settings_hash = 0;  // the lists may have changed since
  CHECK_FALSE(ours.why_peer_is_refused(theirs));
}

TEST_CASE("after a recovery, nodes of the old cluster are refused and told why", "[membership]") {
  Membership survivor = node(1);
  ClusterMembership record = record_of({1});
  record.cluster_id = "new";
  record.previous_cluster_id = "old";
  std::erase_if(record.members, [](const auto& member) { return member.first != NodeId{1}; });
  survivor.set_record(record);
  Hello old = hello_of(2);
  old.cluster_id = "old";
  old.membership_version = 99;  // newer than the new record
  const std::string why =
      "node 2 has the data of cluster old, which lost its majority and was "
      "replaced by this cluster (seshat recover)";
  CHECK_THAT(survivor.why_peer_is_refused(old).value_or(""), StartsWith(why));
  CHECK_FALSE(survivor.is_from_removed_member(old));
  CHECK(survivor.make_join_reply(old).status == CallStatus::kWrongCluster);

  // Also if a new node uses the old id by now.
  record.members[NodeId{2}] = {.id = NodeId{2}, .incarnation = 7, .addr = "node-2:7379"};
  survivor.set_record(record);
  CHECK_THAT(survivor.why_peer_is_refused(old).value_or(""), StartsWith(why));
}

TEST_CASE("a recorded id with another incarnation is turned away (class 11)", "[membership]") {
  Membership leader = node(1);
  leader.set_record(record_of({1, 2}));
  CHECK_FALSE(leader.why_peer_is_refused(hello_of(2)));
  CHECK_THAT(*leader.why_peer_is_refused(hello_of(2, 999)),
             ContainsSubstring("it was wiped or replaced"));
  CHECK_THAT(*leader.why_peer_is_refused(hello_of(2, 999)),
             ContainsSubstring("put its old data directory back"));
  CHECK_FALSE(leader.why_peer_is_refused(
      hello_of(3, 999)));  // never heard from: any incarnation is its first
}

TEST_CASE("before there is a record, the incarnation seen first counts", "[membership]") {
  Membership one = node(1);
  one.on_peer_accepted(hello_of(2));
  CHECK_FALSE(one.why_peer_is_refused(hello_of(2)));
  CHECK(one.why_peer_is_refused(hello_of(2, 999)));
  one.forget_peer(NodeId{2});
  CHECK_FALSE(one.why_peer_is_refused(hello_of(2, 999)));
}

TEST_CASE("what was said before a disk was lost is not taken for what its successor says",
          "[membership]") {
  Membership one = node(1);
  const Hello old = hello_of(2);
  CHECK_FALSE(one.peer_incarnation_matches(NodeId{2}, old.incarnation));
  one.on_peer_accepted(old);
  CHECK(one.peer_incarnation_matches(NodeId{2}, old.incarnation));
  CHECK_FALSE(one.peer_incarnation_matches(NodeId{3}, old.incarnation));
  one.forget_peer(NodeId{2});  // the record says that it is another one now
  CHECK_FALSE(one.peer_incarnation_matches(NodeId{2}, old.incarnation));
  one.on_peer_accepted(hello_of(2, 999));
  CHECK_FALSE(one.peer_incarnation_matches(NodeId{2}, old.incarnation));
  CHECK(one.peer_incarnation_matches(NodeId{2}, 999));
}

// ---- What the leader records --------------------------------------------------------------------

TEST_CASE("the first leader draws the cluster id and records whom it has heard", "[membership]") {
  Membership leader = node(1);
  leader.on_peer_accepted(hello_of(2));
  const auto record = leader.next_record_to_propose("fresh", 77);
  REQUIRE(record);
  CHECK(record->cluster_id == "fresh");
  CHECK(record->membership_version == 1);
  REQUIRE(record->members.size() == 3);
  CHECK(record->members.at(NodeId{1}).incarnation == 101);
  CHECK(record->members.at(NodeId{2}).incarnation == 102);
  CHECK(record->members.at(NodeId{2}).client_addr == "node-2:6379");
  CHECK(record->members.at(NodeId{2}).joined_at_ms == 77);
  CHECK(record->members.at(NodeId{3}).incarnation == 0);
  CHECK(record->members.at(NodeId{3}).addr == "node-3:7379");
}

TEST_CASE("a record that is as it should be is left alone", "[membership]") {
  Membership leader = node(1);
  leader.on_peer_accepted(hello_of(2));
  leader.set_record(*leader.next_record_to_propose("fresh", 77));
  CHECK(leader.cluster_id() == "fresh");
  CHECK_FALSE(leader.next_record_to_propose("another", 99));
}

TEST_CASE("a late founder and a moved client address are recorded, on the record that stands",
          "[membership]") {
  Membership leader = node(1);
  leader.set_record(*leader.next_record_to_propose("fresh", 77));
  leader.on_peer_accepted(hello_of(3));
  auto record = leader.next_record_to_propose("another", 99);
  REQUIRE(record);
  CHECK(record->cluster_id == "fresh");
  CHECK(record->membership_version == 2);
  CHECK(record->members.at(NodeId{3}).incarnation == 103);
  CHECK(record->members.at(NodeId{3}).joined_at_ms == 77);
  leader.set_record(*record);
  Hello moved = hello_of(3);
  moved.client_addr = "elsewhere:6379";
  moved.client_tls_port = 6380;
  moved.http_addr = "elsewhere:9090";
  leader.on_peer_accepted(moved);
  record = leader.next_record_to_propose("another", 99);
  REQUIRE(record);
  CHECK(record->members.at(NodeId{3}).client_addr == "elsewhere:6379");
  CHECK(record->members.at(NodeId{3}).client_tls_port == 6380);
  CHECK(record->members.at(NodeId{3}).http_addr == "elsewhere:9090");
}

TEST_CASE("an incarnation once recorded is never replaced", "[membership]") {
  Membership leader = node(1);
  leader.set_record(record_of({1, 2, 3}));
  leader.on_peer_accepted(hello_of(2, 999));
  const auto record = leader.next_record_to_propose("fresh", 1);
  if (record) CHECK(record->members.at(NodeId{2}).incarnation == 102);
}

TEST_CASE("addresses: what a node said itself, else what was recorded, never a guess",
          "[membership]") {
  Membership one = node(1);
  CHECK(one.client_addr(NodeId{1}) == "node-1:6379");
  CHECK(one.client_addr(NodeId{2}).empty());
  one.set_record(record_of({1, 2}));
  CHECK(one.client_addr(NodeId{2}) == "node-2:6379");
  CHECK(one.client_addr(NodeId{3}).empty());
  Hello moved = hello_of(2);
  moved.client_addr = "elsewhere:6379";
  moved.client_tls_port = 6380;
  moved.http_addr = "elsewhere:9090";
  CHECK(one.client_tls_port(NodeId{2}) == 0);
  CHECK(one.http_addr(NodeId{2}).empty());
  one.on_peer_accepted(moved);
  CHECK(one.client_addr(NodeId{2}) == "elsewhere:6379");
  CHECK(one.client_tls_port(NodeId{2}) == 6380);
  CHECK(one.http_addr(NodeId{2}) == "elsewhere:9090");
  CHECK(one.client_tls_port(NodeId{3}) == 0);
  CHECK(one.peer_addr(NodeId{3}) == "node-3:7379");
  CHECK(one.peer_addr(NodeId{9}).empty());
}

// ---- Who may vote -------------------------------------------------------------------------------

TEST_CASE("a new node votes as long as everybody who answers is new too", "[membership]") {
  Membership fresh = node(1);
  CHECK(fresh.may_vote(kSystemGroup, false));
  fresh.on_peer_accepted(hello_of(2));
  CHECK(fresh.may_vote(kSystemGroup, false));
  fresh.on_peer_accepted(node(3).make_hello(false, false));
  CHECK_FALSE(fresh.may_vote(kSystemGroup, false));
  CHECK(fresh.may_vote(kSystemGroup, true));  // it voted before that: it goes on
}

TEST_CASE("a node with a past votes, until the record says it is another", "[membership]") {
  Membership::LocalNodeInfo self = self_of(1);
  self.started_empty = false;
  Membership node(self, addresses());
  node.on_peer_accepted(hello_of(2));
  CHECK(node.may_vote(kSystemGroup, false));
  node.set_record(record_of({1, 2, 3}));
  CHECK(node.may_vote(kSystemGroup, false));
  ClusterMembership other = record_of({1, 2, 3});
  other.members[NodeId{1}].incarnation = 5;
  node.set_record(other);
  CHECK_FALSE(node.may_vote(kSystemGroup, true));
  CHECK(node.has_lost_own_data());
}

TEST_CASE("a node that the record doesn't know yet waits to be admitted", "[membership]") {
  Membership late = node(3);
  late.set_record(record_of({1, 2}));
  CHECK_FALSE(late.may_vote(kSystemGroup, false));
  CHECK_FALSE(late.has_lost_own_data());
  late.set_record(record_of({1, 2, 3}));
  CHECK(late.may_vote(kSystemGroup, false));
}

TEST_CASE("a new node that a member has refused does not vote until that member takes it in",
          "[membership]") {
  Membership fresh = node(1);
  fresh.on_peer_accepted(hello_of(2));
  fresh.on_refused_by_peer(hello_of(3));
  CHECK_FALSE(fresh.may_vote(kSystemGroup, false));
  fresh.on_accepted_by_peer(NodeId{3});
  CHECK(fresh.may_vote(kSystemGroup, false));
}

// Found by the simulator: two of five had voted, and the others, started later, waited for ever.
TEST_CASE(
    "once all founders have answered, and none has an entry, votes of the past hold nobody back",
    "[membership]") {
  Membership late = node(3);
  late.on_peer_accepted(node(1).make_hello(true, true));  // it has voted for another
  CHECK_FALSE(late.may_vote(kSystemGroup, false));
  late.on_peer_accepted(node(2).make_hello(true, false));
  CHECK(late.may_vote(kSystemGroup, false));
  late.on_peer_accepted(node(2).make_hello(false, false));
  CHECK_FALSE(late.may_vote(kSystemGroup, false));
}

TEST_CASE("what a peer said of a past counts as long as it is there", "[membership]") {
  Membership fresh = node(1);
  fresh.on_peer_accepted(node(2).make_hello(false, false));  // it has a log
  fresh.on_refused_by_peer(hello_of(3));
  const auto pass_10_s = [&](bool reset_silence) {
    for (int second = 0; second < 10; ++second) {
      fresh.forget_silent_peers([&](NodeId) { return reset_silence; });
      if (reset_silence) fresh.on_refused_by_peer(hello_of(3));  // as at each handshake
    }
  };
  pass_10_s(true);
  CHECK_FALSE(fresh.may_vote(kSystemGroup, false));
  CHECK(fresh.why_peer_is_refused(hello_of(2, 999)));
  pass_10_s(false);
  CHECK(fresh.may_vote(kSystemGroup, false));
  CHECK_FALSE(
      fresh.why_peer_is_refused(hello_of(2, 999)));  // with a new data directory, in its place
}

TEST_CASE("founders that lost their disks found no other cluster while the last member restarts",
          "[membership]") {
  Membership member = node(2);
  member.set_record(record_of({1, 2, 3}));
  Membership wiped = node(1);
  const auto pass_10_s = [&] {
    for (int second = 0; second < 10; ++second)
      wiped.forget_silent_peers([](NodeId) { return false; });
  };
  wiped.on_refused_by_peer(member.make_hello(false, false));
  pass_10_s();
  CHECK_FALSE(wiped.may_vote(kSystemGroup, false));
  wiped.on_accepted_by_peer(NodeId{2});
  wiped.on_peer_accepted(member.make_hello(false, false));
  pass_10_s();
  CHECK_FALSE(wiped.may_vote(kSystemGroup, false));
}

TEST_CASE("a refusal by a new node with another list of founders keeps nobody from voting",
          "[membership]") {
  Membership fresh = node(1);
  const Membership wrong(self_of(3), addresses(5));
  fresh.on_refused_by_peer(wrong.make_hello(true, false));
  CHECK(fresh.may_vote(kSystemGroup, false));
  fresh.on_refused_by_peer(
      wrong.make_hello(false, false));  // it has a log, and may know what this node forgot
  CHECK_FALSE(fresh.may_vote(kSystemGroup, false));
}

// ---- Members ------------------------------------------------------------------------------------

TEST_CASE("who takes part: the founders, then whoever is recorded and not removed",
          "[membership]") {
  Membership one = node(1);
  CHECK(one.member_addrs() == addresses());
  CHECK_FALSE(one.member_state(NodeId{2}));
  CHECK(one.desired_configuration().voters.empty());  // nothing is wanted yet
  one.set_record(with_states({{1, MemberState::kActive},
                              {2, MemberState::kJoining},
                              {3, MemberState::kLeaving},
                              {4, MemberState::kRemoved}}));
  const std::map<NodeId, std::string> members = one.member_addrs();
  CHECK(members.size() == 3);
  CHECK(members.at(NodeId{3}) == "node-3:7379");
  CHECK_FALSE(members.contains(NodeId{4}));
  CHECK(one.member_state(NodeId{4}) == MemberState::kRemoved);
  CHECK_FALSE(one.member_state(NodeId{5}));
}

TEST_CASE("active nodes vote, joining ones learn, the others are in no group", "[membership]") {
  Membership one = node(1);
  one.set_record(with_states({{1, MemberState::kActive},
                              {2, MemberState::kJoining},
                              {3, MemberState::kLeaving},
                              {4, MemberState::kRemoved},
                              {5, MemberState::kActive}}));
  CHECK(one.desired_configuration().voters == std::vector<NodeId>{{1}, {5}});
  CHECK(one.desired_configuration().learners == std::vector<NodeId>{{2}});
}

TEST_CASE("a change of members waits for those who stay, not for those who go", "[membership]") {
  Membership one = node(1);
  CHECK_FALSE(one.have_initial_members_started());  // no record
  ClusterMembership record = with_states({{1, MemberState::kActive},
                                          {2, MemberState::kJoining},
                                          {3, MemberState::kLeaving},
                                          {4, MemberState::kRemoved}});
  record.members[NodeId{3}].incarnation = 0;
  record.members[NodeId{4}].incarnation = 0;
  one.set_record(record);
  CHECK(one.have_initial_members_started());
  for (const std::uint64_t stays : {1, 2}) {
    ClusterMembership older = record;
    older.members[NodeId{stays}].incarnation = 0;
    one.set_record(older);
    CHECK_FALSE(one.have_initial_members_started());
  }
}

TEST_CASE("a member in another state, and a newer version of the record", "[membership]") {
  Membership one = node(1);
  one.set_record(with_states({{1, MemberState::kActive}, {2, MemberState::kJoining}}));
  const ClusterMembership next =
      one.membership_with_member_state(NodeId{2}, MemberState::kActive, 9);
  CHECK(next.members.at(NodeId{2}).state == MemberState::kActive);
  CHECK(next.membership_version == one.record()->membership_version + 1);
  CHECK(next.members.at(NodeId{2}).incarnation == 102);
}

TEST_CASE("the address of a peer is recorded anew from what it says, unless it says nothing",
          "[membership]") {
  Membership leader = node(1);
  leader.set_record(with_states({{1, MemberState::kActive}, {2, MemberState::kActive}}));
  Hello silent = joiner(2);
  silent.addr.clear();
  leader.on_peer_accepted(silent);
  auto record = leader.next_record_to_propose("fresh", 1);
  if (record) CHECK(record->members.at(NodeId{2}).addr == "node-2:7379");
  Hello moved = joiner(2);
  moved.addr = "elsewhere:7379";
  leader.on_peer_accepted(moved);
  record = leader.next_record_to_propose("fresh", 1);
  REQUIRE(record);
  CHECK(record->members.at(NodeId{2}).addr == "elsewhere:7379");
  leader.set_record(*record);
  CHECK(leader.peer_addr(NodeId{2}) == "elsewhere:7379");
}

TEST_CASE("what a removed node says is not recorded any more", "[membership]") {
  Membership leader = node(1);
  leader.set_record(with_states({{1, MemberState::kActive}, {2, MemberState::kRemoved}}));
  Hello moved = joiner(2);
  moved.addr = "elsewhere:7379";
  leader.on_peer_accepted(moved);
  const auto record = leader.next_record_to_propose("fresh", 1);
  if (record) CHECK(record->members.at(NodeId{2}).addr == "node-2:7379");
}

// ---- Join ---------------------------------------------------------------------------------------

TEST_CASE("who may join: every answer, and what to do", "[membership]") {
  Membership leader = node(1);
  const auto judge = [&](const Hello& hello) { return leader.make_join_reply(hello); };
  CHECK(judge(joiner(4)).status == CallStatus::kNotReady);
  CHECK(judge(joiner(4)).reason == "the cluster is still being created");
  leader.set_record(with_states(
      {{1, MemberState::kActive}, {2, MemberState::kActive}, {3, MemberState::kRemoved}}));

  const CallReply welcome = judge(joiner(4));
  CHECK(welcome.status == CallStatus::kAccepted);
  CHECK(welcome.membership == leader.record());
  CHECK(judge(joiner(2)).status == CallStatus::kAccepted);  // it asks again

  Hello stranger = joiner(4);
  stranger.cluster_id = "c2";
  CHECK(judge(stranger).status == CallStatus::kWrongCluster);
  CHECK(judge(stranger).reason ==
        "node 4 has data of cluster c2, this is cluster c1: start it with an empty node.data_dir");

  Hello nowhere = joiner(4);
  nowhere.addr.clear();
  CHECK(judge(nowhere).status == CallStatus::kRefused);
  CHECK_THAT(judge(nowhere).reason, StartsWith("node 4 has no address for peers"));

  CHECK(judge(joiner(2, 999)).status == CallStatus::kDuplicateId);
  CHECK(judge(joiner(2, 999)).reason ==
        "the cluster has a node 2 already, at node-2:7379: use another node.id, or remove that "
        "node first (seshat leave 2)");
  CHECK_FALSE(judge(joiner(2, 999)).membership);

  Hello successor = joiner(4);
  successor.addr = "node-2:7379";
  CHECK(judge(successor).status == CallStatus::kRefused);
  CHECK(judge(successor).reason ==
        "node-2:7379 is the address of node 2: if that node no longer exists, remove it first "
        "(seshat leave 2); otherwise give node 4 its own node.advertise_addr");
  successor.addr = "node-3:7379";  // which was removed
  CHECK(judge(successor).status == CallStatus::kAccepted);

  CHECK(judge(joiner(3)).status == CallStatus::kRefused);
  CHECK_THAT(judge(joiner(3)).reason, ContainsSubstring("start it with an empty node.data_dir"));
  CHECK(judge(joiner(3, 999)).status == CallStatus::kAccepted);

  Hello plain = joiner(4);
  plain.capabilities = kCanRunCommands;
  CHECK_THAT(judge(plain).reason,
             StartsWith(lacks_lua(kThisBuildCapabilities) ? "" : "node 4 was built without Lua"));
  ClusterMembership mixed = *leader.record();
  mixed.members[NodeId{2}].incarnation = 0;
  leader.set_record(mixed);
  CHECK(judge(joiner(4)).status == CallStatus::kNotReady);
  CHECK_THAT(judge(joiner(4)).reason, ContainsSubstring("node 2 has never been seen"));
}

TEST_CASE("a node that joins is recorded as one that joins, once", "[membership]") {
  Membership leader = node(1);
  leader.set_record(with_states({{1, MemberState::kActive}}));
  const auto record = leader.membership_with_new_member(joiner(4), 77);
  REQUIRE(record);
  const NodeInfo& info = record->members.at(NodeId{4});
  CHECK(info.state == MemberState::kJoining);
  CHECK(info.incarnation == 104);
  CHECK(info.addr == "node-4:7379");
  CHECK(info.client_addr == "node-4:6379");
  CHECK(info.joined_at_ms == 77);
  CHECK(info.max_record_version == kNewestRecordVersion);
  CHECK(record->membership_version == leader.record()->membership_version + 1);
  leader.set_record(*record);
  CHECK_FALSE(leader.membership_with_new_member(joiner(4), 99));
  leader.set_record(leader.membership_with_member_state(NodeId{4}, MemberState::kActive, 9));
  CHECK_FALSE(leader.membership_with_new_member(joiner(4), 99));
}

TEST_CASE("a removed id joins again with another data directory, and with that one only (class 11)",
          "[membership]") {
  Membership leader = node(1);
  leader.set_record(with_states({{1, MemberState::kActive}, {2, MemberState::kRemoved}}));
  CHECK(leader.is_from_removed_member(joiner(2)));
  CHECK_THAT(*leader.why_peer_is_refused(joiner(2)),
             ContainsSubstring("was removed from this cluster"));
  CHECK_FALSE(leader.is_from_removed_member(joiner(2, 999)));
  CHECK_THAT(*leader.why_peer_is_refused(joiner(2, 999)),
             ContainsSubstring("is not a member"));  // not yet
  leader.set_record(*leader.membership_with_new_member(joiner(2, 999), 1));
  CHECK(leader.member_state(NodeId{2}) == MemberState::kJoining);
  Hello present = joiner(2, 999);
  Hello past = joiner(2);
  present.cluster_id = past.cluster_id = "c1";
  CHECK_FALSE(leader.why_peer_is_refused(present));
  CHECK_FALSE(leader.is_from_removed_member(past));
  CHECK_THAT(*leader.why_peer_is_refused(past), ContainsSubstring("it was wiped or replaced"));
}

TEST_CASE("who was let in knows its peers, until it has the record itself", "[membership]") {
  Membership::LocalNodeInfo self = self_of(4);
  self.addr = "node-4:7379";
  Membership fresh(self, {});
  CHECK(fresh.member_addrs().empty());
  CHECK(fresh.why_peer_is_refused(hello_of(1)));  // it knows nobody yet
  const ClusterMembership town = with_states(
      {{1, MemberState::kActive}, {2, MemberState::kActive}, {3, MemberState::kRemoved}});
  fresh.on_join_accepted(town);
  CHECK(fresh.cluster_id() == "c1");
  CHECK(fresh.member_addrs() ==
        Addresses{{{1}, "node-1:7379"}, {{2}, "node-2:7379"}, {{4}, self.addr}});
  Hello member = hello_of(1);
  member.cluster_id = "c1";
  CHECK_FALSE(fresh.why_peer_is_refused(member));
  ClusterMembership record = town;
  record.members.erase(NodeId{2});
  fresh.set_record(record);
  fresh.on_join_accepted(town);  // an answer that comes late
  CHECK(fresh.member_addrs().size() == 1);
}

TEST_CASE("a node that joins does not vote before a leader has recorded it (class 11)",
          "[membership]") {
  Membership::LocalNodeInfo self = self_of(4);
  self.addr = "node-4:7379";
  Membership fresh(self, {});
  CHECK_FALSE(fresh.may_vote(kSystemGroup, false));
  const ClusterMembership town = with_states({{1, MemberState::kActive}});
  fresh.on_join_accepted(town);
  CHECK_FALSE(fresh.may_vote(kSystemGroup, false));
  Membership leader = node(1);
  leader.set_record(town);
  fresh.set_record(*leader.membership_with_new_member(fresh.make_hello(true, false), 1));
  CHECK(fresh.may_vote(kSystemGroup, false));
}

// ---- Founding a cluster -------------------------------------------------------------------------

TEST_CASE("three empty nodes found a cluster, and all may vote", "[membership]") {
  Town town = founded();
  for (std::uint64_t id = 1; id <= 3; ++id) CHECK(town.may_vote(id));
  CHECK(town.at(3).record->members.at(NodeId{3}).incarnation == town.at(3).incarnation);
}

TEST_CASE("two founders suffice, and the late third is admitted", "[membership]") {
  Town town(3);
  town.start(1);
  CHECK_FALSE(town.elect());
  town.start(2);
  REQUIRE(town.elect());
  town.settle();
  town.start(3);
  CHECK_FALSE(town.may_vote(3));
  town.replicate();
  town.settle();
  CHECK(town.may_vote(3));
  town.crash(town.leader());
  CHECK(town.elect());
}

TEST_CASE("a founder that crashed after voting for itself keeps nobody from voting",
          "[membership]") {
  Town town(3);
  for (std::uint64_t id = 1; id <= 3; ++id) town.start(id);
  CHECK(town.campaign(1, {2, 3}) == 1);  // nobody hears it
  town.crash(1);
  town.start(1);
  CHECK(town.may_vote(2));
  town.crash(3);
  CHECK(town.elect());
}

TEST_CASE("founders that crashed between vote and victory elect on", "[membership]") {
  for (std::uint64_t down = 1; down <= 3; ++down) {
    Town town(3);
    for (std::uint64_t id = 1; id <= 3; ++id) town.start(id);
    CHECK(town.campaign(1, {3}) == 2);  // 1 and 2 voted for 1, which dies before it knows
    for (std::uint64_t id = 1; id <= 3; ++id) town.crash(id);
    for (std::uint64_t id = 1; id <= 3; ++id) town.start(id);
    REQUIRE(town.elect());
    town.settle();
    town.replicate();
    town.settle();
    town.crash(down);
    if (town.leader() == 0) CHECK(town.elect());
  }
}

TEST_CASE("a crash before the membership was recorded leaves a cluster that goes on",
          "[membership]") {
  Town town(3);
  for (std::uint64_t id = 1; id <= 3; ++id) town.start(id);
  REQUIRE(town.elect());  // a log, but no record
  for (std::uint64_t id = 1; id <= 3; ++id) town.crash(id);
  town.start(2);
  town.start(3);
  REQUIRE(town.elect());
  town.settle();
  town.start(1);
  town.replicate();
  town.settle();
  CHECK(town.may_vote(1));
}

TEST_CASE("the leader crashed before the record, and only those who were led are left",
          "[membership]") {
  Town town(3);
  for (std::uint64_t id = 1; id <= 3; ++id) town.start(id);
  REQUIRE(town.elect());
  town.crash(town.leader());
  CHECK(town.elect());
}

// ---- A wipe -------------------------------------------------------------------------------------

TEST_CASE("a wiped node is refused by all and elects nobody (class 11)", "[membership]") {
  for (std::uint64_t id = 1; id <= 3; ++id) {
    Town town = founded();
    town.wipe(id);
    town.start(id);
    for (std::uint64_t peer = 1; peer <= 3; ++peer) CHECK_FALSE(town.connected(id, peer));
    CHECK(town.campaign(id) <= 1);
    // The others go on without it, and one of them alone does not.
    CHECK(town.elect());
    CHECK(town.leader() != id);
    town.crash(town.leader());
    CHECK_FALSE(town.elect());
  }
}

TEST_CASE("two of three wiped do not found another cluster beside the third", "[membership]") {
  Town town = founded();
  town.wipe(1);
  town.wipe(2);
  town.start(1);
  CHECK_FALSE(town.connected(1, 3));
  // 3 turned it away, which tells it that there is a cluster.
  town.at(1).membership->on_refused_by_peer(hello_of(3));
  town.start(2);
  CHECK_FALSE(town.may_vote(1));
  CHECK(town.campaign(2) < 2);
}

TEST_CASE("a node that was wiped before it was recorded does not vote again", "[membership]") {
  Town town(3);
  for (std::uint64_t id = 1; id <= 3; ++id) town.start(id);
  REQUIRE(town.elect());
  const std::uint64_t follower = town.leader() == 1 ? 2 : 1;
  town.wipe(follower);
  town.start(follower);
  CHECK_FALSE(town.connected(follower, town.leader()));
}

// ---- An id that there was before ----------------------------------------------------------------

TEST_CASE("under an old id a node votes in a data group only once it was made a voter",
          "[membership]") {
  Membership::LocalNodeInfo self = self_of(2, 999);
  Membership back(self, {});
  ClusterMembership record = record_of({1, 3});
  NodeInfo& info = record.members[NodeId{2}];
  info.incarnation = 999;
  info.state = MemberState::kJoining;
  back.set_record(record);
  CHECK(back.may_vote(kSystemGroup, false));
  CHECK_FALSE(back.may_vote(kFirstDataGroup, false));
  back.set_record(back.membership_with_member_state(NodeId{2}, MemberState::kActive, 77));
  CHECK(back.may_vote(kFirstDataGroup, false));
  // On its way out it still counts, for until then a majority may need it.
  back.set_record(back.membership_with_member_state(NodeId{2}, MemberState::kLeaving, 78));
  CHECK(back.record()->members.at(NodeId{2}).promoted_at_ms == 77);
  CHECK(back.may_vote(kFirstDataGroup, false));
}

TEST_CASE("a learner that leaves again never votes in a data group", "[membership]") {
  Membership back(self_of(2, 999), {});
  ClusterMembership record = record_of({1, 3});
  record.members[NodeId{2}].incarnation = 999;
  record.members[NodeId{2}].state = MemberState::kJoining;
  back.set_record(record);
  back.set_record(back.membership_with_member_state(NodeId{2}, MemberState::kLeaving, 77));
  CHECK_FALSE(back.may_vote(kFirstDataGroup, false));
}

TEST_CASE("a newer record counts for more than what is known here", "[membership]") {
  Membership late = node(1);
  late.set_record(record_of({1, 2, 3}));
  Hello back = hello_of(2, 999);  // it was wiped, and let in again, while this node was away
  back.cluster_id = "c1";
  back.addr = "node-2b:7379";
  CHECK(late.why_peer_is_refused(back));
  back.membership_version = 2;
  CHECK_FALSE(late.why_peer_is_refused(back));
  late.on_peer_accepted(back);
  CHECK(late.peer_addr(NodeId{2}) == "node-2b:7379");
  Hello stranger = hello_of(4);  // joined meanwhile, and may lead by now
  stranger.cluster_id = "c1";
  stranger.addr = "node-4:7379";
  CHECK(late.why_peer_is_refused(stranger));
  stranger.membership_version = 2;
  CHECK_FALSE(late.why_peer_is_refused(stranger));
  late.on_peer_accepted(stranger);
  CHECK(late.member_addrs().contains(NodeId{4}));
  stranger.cluster_id = "c2";
  CHECK(late.why_peer_is_refused(stranger));
}

}  // namespace seshat::membership_test
