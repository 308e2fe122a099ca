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
