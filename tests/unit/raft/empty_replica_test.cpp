// Replicas that have deleted their data after they were removed, and return.
#include <optional>
#include <vector>

#include "seshat/raft.hpp"
#include "support/catch.hpp"
#include "unit/raft/harness.hpp"

namespace seshat::raft::test::empty_replica_test {
namespace {

// Node 1 had applied two of its three entries.
Solo dropped() {
  Solo node(3, left_with({1, 1, 1}, 1));
  node.from(2, 2, append(2, 1, {}, 2));
  node.sync();
  const std::optional<Snapshot> position = node.raft.begin_drop(node.now);
  REQUIRE(position == Snapshot{Index{2}, Term{1}, {}, {}});
  node.raft.installed(node.now);
  node.outbox.clear();
  return node;
}

bool votes(Solo& node) {
  node.tick_for(300);
  node.from(3, node.raft.current_term().value + 1, RequestVote{Index{99}, Term{9}});
  node.sync();
  return node.sent<RequestVoteReply>().back().second.granted;
}

}  // namespace

TEST_CASE("an empty replica keeps its term and vote, and neither votes nor campaigns") {
  Solo node = dropped();
  CHECK(node.raft.current_term() == Term{2});
  CHECK(node.raft.voted_for() == NodeId{2});
  node.tick_for(3'000);
  node.sync();
  CHECK(node.sent<RequestVote>().empty());
  CHECK_FALSE(votes(node));
}

TEST_CASE("an empty replica refuses even the entries that follow its position") {
  Solo node = dropped();
  node.from(2, 2, append(2, 1, {entry(3, 2)}));
  node.sync();
  CHECK(node.raft.log().last_index() == Index{2});
  CHECK(node.sent<AppendEntriesReply>().at(0).second.is_empty);
}

TEST_CASE("a snapshot makes an empty replica a member again") {
  Solo node = dropped();
  REQUIRE(node.raft.begin_install(node.now, {Index{7}, Term{2}, {}, {}}));
  node.raft.installed(node.now);
  CHECK(votes(node));
}

TEST_CASE("a leader sends an empty replica a snapshot, although it has the whole log") {
  Solo node(3, left_with({1, 1}, 1));
  node.lead();
  AppendEntriesReply reply;
  reply.is_empty = true;
  node.from(2, 2, reply);
  node.drain();
  CHECK(node.snapshots == std::vector{NodeId{2}});
  CHECK_FALSE(node.raft.begin_drop(node.now));
}

TEST_CASE("a follower asks for a snapshot instead of a committed entry that it refuses") {
  Solo node(3, left_with({1}, 1));
  node.raft.refuse_entry(Term{2}, Index{2});
  node.from(2, 2, append(1, 1, {entry(2, 2)}, 2));
  node.from(2, 2, append(1, 1, {}, 2));
  node.sync();
  const auto replies = node.sent<AppendEntriesReply>();
  CHECK((replies.size() == 2 && replies[0].second.is_empty && replies[1].second.is_empty));
  CHECK(node.raft.log().last_index() == Index{1});
  REQUIRE(node.raft.begin_install(node.now, {Index{2}, Term{2}, {}, {}}));
  node.raft.installed(node.now);
  node.from(2, 2, append(2, 2, {entry(3, 2)}, 2));
  CHECK(node.raft.log().last_index() == Index{3});
}

TEST_CASE("a follower campaigns against a leader that can't commit without a refused entry") {
  Solo node(3, left_with({1}, 1));
  node.raft.refuse_entry(Term{2}, Index{2});
  for (int i = 0; i < 100; ++i) {
    node.from(2, 2, append(1, 1, {entry(2, 2)}, 1));
    node.tick_for(kTickMs);
    node.sync();
  }
  CHECK(asks_for_votes(node));
  CHECK(node.raft.log().last_index() == Index{1});
  node.from(3, 3, append(1, 1, {entry(2, 3)}, 1));
  CHECK(node.raft.log().last_index() == Index{2});
}

TEST_CASE("a follower that refuses an entry still votes") {
  Solo node(3, left_with({1}, 1));
  node.raft.refuse_entry(Term{2}, Index{2});
  node.from(2, 2, append(1, 1, {entry(2, 2)}, 2));
  CHECK(votes(node));
}

TEST_CASE("a refusal ends if the log already has all that the snapshot has") {
  Solo node(3, left_with({1, 1}, 1));
  node.raft.refuse_entry(Term{2}, Index{2});
  node.from(2, 2, InstallSnapshot{{Index{2}, Term{1}, {}, {}}});
  node.from(2, 2, append(2, 1, {entry(3, 2)}, 2));
  CHECK(node.raft.log().last_index() == Index{3});
}

TEST_CASE("a patient leader hands over when its entries are applied") {
  Solo node(3, left_with({1, 1}, 1));
  node.apply = false;
  node.lead();
  node.ack(2, 3, 1);
  node.raft.transfer_leadership(node.now, NodeId{2}, true);
  node.drain();
  CHECK(node.sent<TimeoutNow>().empty());
  node.raft.applied(node.now, Index{3});
  node.drain();
  CHECK(node.sent<TimeoutNow>().size() == 1);
}

}  // namespace seshat::raft::test::empty_replica_test
