// Faults that the simulator found. When the simulator changes, a seed can stand for another run, so
// there are also tests that show such faults without a seed.
#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "seshat/cluster/replica.hpp"
#include "sim/simulation.hpp"
#include "support/catch.hpp"

namespace seshat {
namespace {

struct Heard final : Waiter {
  void on_done(const Outcome&) override { text += "done "; }
  void on_read_allowed() override { text += "readable "; }
  void on_failed(Refusal refusal) override {
    text += refusal == Refusal::kOutcomeUnknown ? "unknown " : "refused ";
  }
  std::string text;
};

// Node 1 of 3, whose disk answers at once.
struct Lone final : Clock, LogStore, Transport, Applier, SnapshotSender, LeadershipObserver {
  [[nodiscard]] std::uint64_t now_ms() const override { return time_ms; }
  void append(GroupId, raft::Write write) override { last_write = write.id; }
  void fetch(GroupId, raft::Fetch) override {}
  void send(GroupId, raft::Message) override {}
  void apply(GroupId, std::vector<raft::Entry> entries, AwaitedEntries) override {
    for (raft::Entry& entry : entries) to_apply.push_back(std::move(entry));
  }
  void send_snapshot(GroupId, NodeId) override {}
  void on_leadership_changed(GroupId) override {}

  [[nodiscard]] static raft::Config config() {
    raft::Config config;
    config.id = NodeId{1};
    config.voters = {NodeId{1}, NodeId{2}, NodeId{3}};
    return config;
  }

  template <class Body>
  void receive(std::uint64_t from, std::uint64_t term, Body body) {
    replica.receive(raft::Message{NodeId{from}, NodeId{1}, Term{term}, std::move(body)});
  }
  void turn() {
    replica.process_ready();
    replica.on_log_write_synced(last_write);
    replica.process_ready();
  }
  void campaign() {
    while (replica.raft().role() != raft::Role::kPreCandidate) {
      time_ms += 25;
      replica.tick();
      turn();
    }
    receive(2, replica.raft().current_term().value + 1, raft::RequestVoteReply{true, true});
    turn();
  }

  std::uint64_t time_ms = 1000;
  std::uint64_t last_write = 0;
  std::vector<raft::Entry> to_apply;
  Replica replica{
      kFirstDataGroup, config(), {}, 30'000, {*this, *this, *this, *this, *this, *this}};
};

}  // namespace

// "no lease before the no-op ...", "founders stay the members ..." and "a candidate that gave up ..."
// in tests/unit show the same faults without the simulator.
TEST_CASE("seeds that once found something break no promise", "[sim][found]") {
  struct Found {
    std::uint64_t seed;
    const char* fault;
  };
  const Found found = GENERATE(
      Found{3, "a snapshot without a recorded change made a founder forget the others"},
      Found{399, "a node with a new disk read in the old log that it was the only voter"},
      Found{469, "a candidate did not know that a committed change had removed it"},
      Found{110119, "a node that had once been the only voter did not know of a lease"},
      Found{162968159153,
            "a candidate that became a follower confirmed a read with an older term's round"},
      Found{967354303175, "the simulator took an answer of a lost disk for one of the new disk"},
      Found{191645094499, "a removal needed the vote of a founder that might not vote yet"},
      Found{783568356820, "a restarted learner knew only the address of a node that was gone"},
      Found{326773174710, "the reply to a request to join came when the node had joined"},
      Found{753693103582, "two leadership transfers undid each other for 30 s"},
      Found{1078071904686, "a snapshot was sent in the term of the next leader"},
      Found{1000000000000050,
            "a stuck leader stayed, because its followers had entries of an older term"},
      Found{1000608879934954, "a leader could not leave, because its entries did not arrive"},
      Found{1000494095505186, "a leaving leader waited for a voter that its entries did not reach"},
      Found{1000000001000021, "leaders refused the forwarded steps of SESHAT.BUDGET SET"},
      Found{1000000002001460, "the quota of database 0 refused FUNCTION LOAD in all databases"},
      Found{1171, "not recorded; members changed"}, Found{1234, "not recorded; members changed"},
      Found{117996598536, "two leaders sent the same snapshot, and it was finished twice"},
      Found{1278, "the simulator expected a leader to step down after its disk had failed"},
      Found{561381042590, "a read waited for a time, and its node had just lost the leadership"});
  const sim::Result result = sim::run(found.seed, {});
  INFO("replay: scripts/sim --seed " << found.seed << " --trace");
  INFO("once found: " << found.fault);
  INFO(result.detail);
  CHECK(!result.violation);
}

// A process that was paused finds in its mailbox: the vote that makes it leader, a write, and the
// messages of the next leader. The write's place in the log was then taken by another's entry, and
// its client heard "done" for something that never happened.
TEST_CASE("leadership that comes, takes a write and goes within one turn leaves it unknown",
          "[sim][found]") {
  Lone node;
  node.campaign();
  Heard heard;
  node.receive(2, 1, raft::RequestVoteReply{true, false});
  REQUIRE(node.replica.raft().is_leader());
  const Index index = node.replica.propose("write", heard);
  REQUIRE(index == Index{2});
  std::vector<raft::Entry> entries;
  for (std::uint64_t i = 1; i <= 2; ++i) {
    entries.push_back({Term{2}, Index{i}, raft::EntryType::kNoOp, nullptr});
  }
  node.receive(3, 2, raft::AppendEntries{Index{0}, Term{0}, Index{2}, 1, {}, entries});
  node.turn();
  CHECK(heard.text == "unknown ");
  REQUIRE(node.to_apply.size() == 2);
  node.replica.on_applied(Index{2}, std::vector<Outcome>(2));
  CHECK(heard.text == "unknown ");
}

}  // namespace seshat
