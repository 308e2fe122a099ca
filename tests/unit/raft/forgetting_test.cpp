// Members that start from an old copy of their disk, and lack entries that they had acknowledged.
#include <cstdint>
#include <vector>

#include "seshat/raft.hpp"
#include "support/catch.hpp"
#include "unit/raft/harness.hpp"

namespace seshat::raft::test::forgetting_test {

namespace {

const std::vector<NodeId> kNobody;
const std::vector<NodeId> kNode2{NodeId{2}};

// Node 1 leads term 2 with ten entries. Node 2 has acknowledged them in round 1.
Solo leader(const Tweak& tweak = {}) {
  Solo node(3, left_with(Terms(9, 1), 1), tweak);
  node.lead();
  node.ack(2, 10, 1);
  node.drain();
  return node;
}

// The log of node 2 ends at entry 4.
void refuse(Solo& node, std::uint64_t round) {
  AppendEntriesReply reply;
  reply.round = round;
  reply.withhold_ms = 300;
  reply.rejected_index = Index{10};
  reply.conflict_index = Index{5};
  node.from(2, 2, reply);
}

Solo leader_that_noticed() {
  Solo node = leader();
  node.tick_for(100);
  node.drain();
  node.outbox.clear();
  refuse(node, node.raft.round_sent());
  return node;
}

AppendEntries catch_up_to(std::uint64_t index) {
  AppendEntries request = append(0, 0);
  request.catch_up_index = Index{index};
  return request;
}

// Node 1 has two entries of term 1. The leader of term 2 has told it that it needs four.
Solo member_that_forgot(const Terms& log = {1, 1}) {
  Solo node(3, left_with(log, 1));
  node.from(2, 2, catch_up_to(4));
  node.sync();
  return node;
}

bool votes(Solo& node, bool pre_vote) {
  node.tick_for(300);
  node.from(3, node.raft.current_term().value + 1, RequestVote{Index{99}, Term{9}, pre_vote});
  node.sync();
  return node.sent<RequestVoteReply>().at(0).second.granted;
}

}  // namespace

// ---- The leader

TEST_CASE("a leader notices that a member refuses what it had acknowledged, and tells it") {
  Solo node = leader_that_noticed();
  CHECK(node.raft.members_that_forgot() == kNode2);
  std::vector<Index> previous;
  for (const auto& [message, request] : node.sent<AppendEntries>()) {
    CHECK(request.catch_up_index == (message.to == NodeId{2} ? Index{10} : Index{}));
    if (message.to == NodeId{2}) previous.push_back(request.prev_log_index);
  }
  CHECK(previous == std::vector{Index{4}, Index{4}});  // a heartbeat, and the entries
}

TEST_CASE("a refusal that may be older than the acknowledgement is not taken for forgetting") {
  Solo node(3, left_with(Terms(9, 1), 1));
  node.lead();
  node.tick_for(300);
  node.ack(2, 10, 1);  // after a restart, it may answer an old round later than a new one
  refuse(node, node.raft.round_sent());
  node.tick_for(100);
  node.from(2, 2, AppendEntriesReply{});  // answers a message of an earlier term
  CHECK(node.raft.members_that_forgot() == kNobody);
  CHECK(node.raft.peers().front().match_index == Index{10});
}

TEST_CASE("a member that has forgotten entries counts for no commit until it has all of them") {
  Solo node = leader();
  for (int i = 0; i < 2; ++i) (void)node.raft.propose(node.now, payload("x"));
  node.sync();
  node.tick_for(100);
  refuse(node, node.raft.round_sent());
  node.ack(2, 11, node.raft.round_sent());
  CHECK(node.raft.commit_index() == Index{10});
  node.ack(2, 12, node.raft.round_sent());
  CHECK(node.raft.commit_index() == Index{12});
  CHECK(node.raft.members_that_forgot() == kNobody);
}

TEST_CASE("a late acknowledgement from the lost disk does not end catching up") {
  Solo node = leader_that_noticed();
  node.ack(2, 10, node.raft.round_sent() - 1);
  CHECK(node.raft.members_that_forgot() == kNode2);
}

TEST_CASE("a member that catches up keeps its leader in office") {
  Solo node = leader_that_noticed();
  for (int i = 0; i < 30; ++i) {
    node.ack(2, 5, node.raft.round_sent());
    node.tick_for(100);
  }
  CHECK(node.raft.is_leader());
}

TEST_CASE("heartbeats ask for the last acknowledged entry, even if it has left the memory") {
  Solo node = leader([](Config& config) { config.applied_tail_size_bytes = 0; });
  node.raft.unreachable(node.now, NodeId{2});
  (void)node.raft.propose(node.now, payload("x"));
  node.sync();
  node.ack(3, 11, 1);
  node.drain();
  REQUIRE(node.raft.log().base_index() == Index{11});
  node.outbox.clear();
  node.tick_for(100);
  const AppendEntries heartbeat = node.sent<AppendEntries>().at(0).second;
  CHECK(heartbeat.prev_log_index == Index{10});
  CHECK(heartbeat.prev_log_term == Term{2});
}

// ---- The member

TEST_CASE("a member that has forgotten entries neither votes nor campaigns, also after a restart") {
  Restored disk = left_with({1, 1}, 2);
  disk.hard_state = *member_that_forgot().writes.back().hard_state;
  Solo node = GENERATE(true, false) ? Solo(3, disk) : member_that_forgot();
  node.from(2, 2, append(2, 1));
  node.from(2, 2, TimeoutNow{});
  node.tick_for(3'000);
  node.sync();
  CHECK_FALSE(asks_for_votes(node));
  CHECK_FALSE(votes(node, true));
  CHECK_FALSE(votes(node, false));
}

TEST_CASE("a member votes again when the forgotten entries are on its disk") {
  Solo node = member_that_forgot();
  node.from(2, 2, append(2, 1, {entry(3, 2)}));
  node.sync();
  node.from(2, 2, append(3, 2, {entry(4, 2)}));
  node.drain();
  CHECK(node.raft.has_forgotten());
  node.sync();
  node.from(2, 2, catch_up_to(4));  // a late message
  CHECK(votes(node, false));
  Restored disk = left_with({1, 1, 2, 2}, 2);
  disk.hard_state = *node.writes.front().hard_state;
  CHECK_FALSE(Solo(3, disk).raft.has_forgotten());
}

TEST_CASE("a long log of an old term does not replace forgotten entries") {
  CHECK(member_that_forgot(Terms(9, 1)).raft.has_forgotten());
}

TEST_CASE("a later leader ends catching up with its first entry, although its log is shorter") {
  Solo node = member_that_forgot();
  node.from(3, 3, append(2, 1));
  node.sync();
  CHECK(node.raft.has_forgotten());
  node.from(3, 3, append(2, 1, {entry(3, 3)}));
  node.sync();
  CHECK_FALSE(node.raft.has_forgotten());
}

TEST_CASE("a snapshot ends catching up only if it contains the forgotten entries") {
  const std::uint64_t index = GENERATE(3, 4);
  Solo node = member_that_forgot();
  REQUIRE(node.raft.begin_install(node.now, {Index{index}, Term{2}, {}, {}}));
  node.raft.installed(node.now);
  CHECK(node.raft.has_forgotten() == (index == 3));
}

TEST_CASE("a follower halts if its leader has another entry than it has committed") {
  Solo node(3, left_with({1, 1, 1}, 1), [](Config& config) { config.halts_on_conflict = true; });
  AppendEntries commit = append(3, 1);
  commit.commit_index = Index{3};
  node.from(2, 1, commit);
  node.from(3, 2, append(1, 1, {entry(2, 1)}));
  CHECK_FALSE(node.raft.has_halted());
  node.from(3, 2, GENERATE(append(3, 2, {entry(4, 2)}), append(2, 1, {entry(3, 2), entry(4, 2)})));
  CHECK(node.raft.conflicting_peer() == NodeId{3});
  node.from(3, 2, append(3, 1, {entry(4, 2)}));
  node.tick_for(5'000);
  CHECK(node.raft.log().last_index() == Index{3});
  CHECK(node.sent<RequestVote>().empty());
  CHECK_FALSE(node.raft.needs({Index{9}, Term{2}, {}, {}}));
}

TEST_CASE("a leader halts if a follower has committed more entries than it has") {
  Solo node = leader([](Config& config) { config.halts_on_conflict = true; });
  node.ack(3, 11, 1);
  CHECK(node.raft.conflicting_peer() == NodeId{3});
  CHECK_FALSE(node.raft.is_leader());
}

TEST_CASE("a node does not campaign if it knows that it lacks a committed entry") {
  const std::uint64_t committed = GENERATE(2, 3);
  Solo node(3, left_with({1, 1}, 1));
  node.raft.committed_elsewhere({Term{1}, Index{committed}});
  node.tick_for(5'000);
  CHECK(node.sent<RequestVote>().empty() == (committed == 3));
}

}  // namespace seshat::raft::test::forgetting_test
