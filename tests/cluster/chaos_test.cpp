// One test for each scenario that a replicated store must survive. During the faults, clients
// record all operations. In the end, the history is checked: no acknowledged write is lost, and no
// read is stale. `make chaos` and `make check` run all scenarios. CHAOS_VERBOSE=1 prints every
// fault.
#include <algorithm>
#include <ctime>
#include <set>

#include "chaos.hpp"
#include "clocks.hpp"

namespace seshat::tests::chaos_test {
namespace {

// The same if the leader does not end but becomes unreachable. The followers wait for their
// election timeouts, and once more after a split vote.
constexpr Milliseconds kSilentFailover = 2 * kMaxElectionTimeout + 2 * kMargin;

// Returns the last entry that `follower` has acknowledged to `leader`.
std::uint64_t match_index(const Chaos& chaos, int leader, int follower) {
  const std::string peer = chaos.cluster.info(leader, "raft")
                               .value()
                               .at("raft_group_1_peer_" + std::to_string(follower));
  return std::stoull(peer.substr(peer.find('=') + 1));
}

// ---- Common checks ------------------------------------------------------------------------------

// A node without a majority must refuse all reads and writes.
void check_refuses_writes(Chaos& chaos, int node) {
  Client client = chaos.cluster.client(node);
  std::string reply;
  CHECK(eventually(2 * kMaxElectionTimeout + kMargin, [&] {
    reply = client.ask("SET", "minority", "x");
    return reply.starts_with("-NOQUORUM ");
  }));
  INFO("node " << node << " answered " << reply);
  for (int i = 0; i < 20; ++i) {
    REQUIRE_THAT(client.ask("SET", "minority", "x"), StartsWith("-NOQUORUM "));
    REQUIRE_THAT(client.ask("GET", "minority"), StartsWith("-NOQUORUM "));
  }
}

// Waits for another leader and an acknowledged write, and checks how long it took.
int check_fails_over(Chaos& chaos, int old, SteadyClock::time_point begin,
                     Milliseconds bound = kFailover) {
  const int leader = chaos.cluster.leader_after(old);
  // A new write, because the old leader may have answered earlier ones.
  CHECK(chaos.load->await_writes(1));
  report("a new leader, and a write acknowledged, after ", since(begin).count(), " ms");
  CHECK(since(begin) < bound);
  return leader;
}

std::string role(Chaos& chaos, int node) {
  const std::optional<Info> raft = chaos.cluster.info(node, "raft");
  return raft ? raft->at("raft_group_1_role") : "";
}

// ---- The eleven scenarios -----------------------------------------------------------------------

TEST_CASE("chaos 1, leader failure: a new leader within 2 s, and the old one follows it",
          "[chaos]") {
  Chaos chaos;
  chaos.start_transactions();
  chaos.start_queues();
  for (int round = 0; round < 3; ++round) {
    const int leader = chaos.cluster.leader();
    chaos.fault("leader killed");
    const auto begin = SteadyClock::now();
    chaos.cluster.kill(leader);
    (void)check_fails_over(chaos, leader, begin);
    chaos.cluster.start(leader);
    REQUIRE(chaos.load->await_writes(100));
    REQUIRE(chaos.cluster.settled());
  }
  chaos.finish();
}

TEST_CASE("chaos 2, follower failure: writes continue, without an election", "[chaos]") {
  Chaos chaos;
  chaos.start_transactions();
  for (const int follower : chaos.cluster.followers()) {
    chaos.fault("follower killed");
    Undisturbed undisturbed(chaos);
    chaos.cluster.kill(follower);
    REQUIRE(chaos.load->await_writes(500));
    chaos.cluster.start(follower);
    REQUIRE(chaos.load->await_writes(300));
    undisturbed.check("a follower killed and started again");
    REQUIRE(chaos.cluster.settled());
  }
  chaos.finish();
}

TEST_CASE("chaos 3, partition 2-1: the majority serves, the minority refuses", "[chaos]") {
  Chaos chaos;
  chaos.start_transactions();
  const int leader = chaos.cluster.leader();
  chaos.fault("the leader on one side, both followers on the other");
  const auto begin = SteadyClock::now();
  chaos.network.split_off({leader});
  (void)check_fails_over(chaos, leader, begin, kSilentFailover);
  check_refuses_writes(chaos, leader);
  chaos.network.heal();
  REQUIRE(chaos.cluster.settled());

  const int follower = chaos.cluster.followers().front();
  chaos.fault("one follower on one side");
  Undisturbed undisturbed(chaos);
  chaos.network.split_off({follower});
  check_refuses_writes(chaos, follower);
  undisturbed.check("one follower split off");
  chaos.finish();
}

TEST_CASE("chaos 4, asymmetric partition: a leader that receives nothing steps down", "[chaos]") {
  Chaos chaos;
  chaos.start_transactions();
  chaos.start_queues();
  const int leader = chaos.cluster.leader();
  chaos.fault("the leader receives nothing");
  const auto begin = SteadyClock::now();
  chaos.network.cut_incoming(leader);
  // The leader must notice the fault itself. Only then does its lease end.
  (void)check_fails_over(chaos, leader, begin, kMaxElectionTimeout + kSilentFailover);
  check_refuses_writes(chaos, leader);
  chaos.finish();
}

TEST_CASE("chaos 4, asymmetric partition: a leader that cannot send is replaced", "[chaos]") {
  Chaos chaos;
  chaos.start_transactions();
  const int leader = chaos.cluster.leader();
  chaos.fault("the leader sends nothing");
  const auto begin = SteadyClock::now();
  chaos.network.cut_outgoing(leader);
  (void)check_fails_over(chaos, leader, begin, kSilentFailover);
  CHECK(eventually(5s, [&] { return role(chaos, leader) == "follower"; }));
  chaos.finish();
}

TEST_CASE("chaos 4, partial partition: writes continue while one link is cut", "[chaos]") {
  Chaos chaos;
  chaos.start_transactions();
  const int leader = chaos.cluster.leader();
  const std::vector<int> followers = chaos.cluster.others(leader);
  Undisturbed undisturbed(chaos);
  const auto lasts = [&](const std::string& what) {
    chaos.fault(what);
    REQUIRE(chaos.load->await_writes(800, 10s));
    chaos.network.heal();
    // A link that was silent for long must reconnect. Until then, the next cut would be a second one.
    const std::uint64_t last_index =
        chaos.cluster.figure(leader, "raft", "raft_group_1_last_index");
    for (const int follower : followers)
      REQUIRE(eventually(10s, [&] { return match_index(chaos, leader, follower) > last_index; }));
  };
  chaos.network.cut(leader, followers[0]);
  lasts("a follower receives nothing from the leader");
  chaos.network.cut(followers[0], leader);
  lasts("a follower sends nothing to the leader");
  chaos.network.cut_pair(leader, followers[1]);
  lasts("a follower reaches only the other follower");
  chaos.network.cut_pair(followers[0], followers[1]);
  lasts("the followers do not reach each other");
  undisturbed.check("one link cut at a time");
  chaos.finish();
}

TEST_CASE("chaos 5, leader isolation: it commits nothing, and the others elect a new leader",
          "[chaos]") {
  Chaos chaos;
  chaos.start_transactions();
  const int leader = chaos.cluster.leader();
  Client client = chaos.cluster.client(leader);
  chaos.fault("leader isolated");
  const auto begin = SteadyClock::now();
  chaos.network.isolate(leader);
  client.send({"SET", "only there", "x"});
  const int next = check_fails_over(chaos, leader, begin, kSilentFailover);
  CHECK_THAT(client.receive(), StartsWith("-ERR outcome unknown: ") || StartsWith("-NOQUORUM "));
  const std::uint64_t commit = chaos.cluster.figure(leader, "raft", "raft_group_1_commit_index");
  const std::uint64_t next_commit = chaos.cluster.figure(next, "raft", "raft_group_1_commit_index");
  check_refuses_writes(chaos, leader);
  REQUIRE(chaos.load->await_writes(100));
  CHECK(chaos.cluster.figure(leader, "raft", "raft_group_1_commit_index") == commit);
  CHECK(chaos.cluster.figure(next, "raft", "raft_group_1_commit_index") > next_commit);
  CHECK(chaos.cluster.cluster_client().ask("GET", "only there") == "(nil)");
  chaos.network.heal();
  REQUIRE(chaos.cluster.settled());
  CHECK(chaos.cluster.cluster_client().ask("GET", "only there") == "(nil)");
  chaos.finish();
}

TEST_CASE(
    "chaos 6, cascading failures: NOQUORUM without a majority, service as soon as there is one",
    "[chaos]") {
  Chaos chaos;
  chaos.start_transactions();
  const int first = chaos.cluster.leader();
  chaos.fault("leader killed");
  auto begin = SteadyClock::now();
  chaos.cluster.kill(first);
  const int second = check_fails_over(chaos, first, begin);
  chaos.fault("the next leader killed");
  chaos.cluster.kill(second);
  const int last = 6 - first - second;
  check_refuses_writes(chaos, last);
  begin = SteadyClock::now();
  chaos.cluster.start(first);
  CHECK(chaos.load->await_writes(1, kFailover + kMaxElectionTimeout - since(begin)));
  report("writes continue after ", since(begin).count(), " ms");
  chaos.cluster.start(second);
  chaos.finish();
}

TEST_CASE("chaos 7, leader killed during writes: all nodes agree on the result of every write",
          "[chaos][nightly]") {
  Chaos chaos;
  chaos.start_transactions();
  chaos.start_queues();
  for (int round = 0; round < 4; ++round) {
    const int leader = chaos.cluster.leader();
    REQUIRE(chaos.load->await_writes(200));
    chaos.fault("leader killed, and started at once");
    chaos.cluster.kill(leader);
    chaos.cluster.start(leader);
    REQUIRE(chaos.load->await_writes(100));
    REQUIRE(chaos.cluster.settled());
  }
  chaos.finish();
  const auto values = chaos.load->values(chaos.cluster);
  std::set<int> led;
  for (int round = 0; round < 20 && led.size() < 3; ++round) {
    const int leader = chaos.cluster.leader();
    CHECK(chaos.load->values(chaos.cluster) == values);
    led.insert(leader);
    chaos.cluster.kill(leader);
    (void)chaos.cluster.leader_after(leader);
    chaos.cluster.start(leader);
    REQUIRE(chaos.cluster.settled());
  }
  CHECK(led.size() == 3);
  report(values.size(), " keys have the same values whichever node leads");
}

TEST_CASE("chaos 8, full restart: all nodes killed under load, and no acknowledged write is lost",
          "[chaos]") {
  Chaos chaos;
  chaos.start_transactions();
  chaos.start_queues();
  for (int round = 0; round < 2; ++round) {
    REQUIRE(chaos.load->await_writes(300));
    chaos.fault("all nodes killed");
    chaos.cluster.kill(chaos.cluster.nodes());
    const auto begin = SteadyClock::now();
    chaos.cluster.start_all();
    CHECK(chaos.load->await_writes(1, 2 * kFailover - since(begin)));
    report("writes again ", since(begin).count(), " ms after the start");
  }
  chaos.finish();
}

TEST_CASE("chaos 9, 100 ms network latency: no election, and a failed leader is replaced",
          "[.][chaos][alone]") {
  Chaos chaos;
  chaos.start_transactions();
  const int leader = chaos.cluster.leader();
  chaos.fault("every message takes 100 ms");
  Undisturbed undisturbed(chaos);
  chaos.network.set_all({.delay = 100ms});
  REQUIRE(chaos.load->await_writes(170));
  undisturbed.check("100 ms each way");
  chaos.fault("the leader is killed, too");
  const auto begin = SteadyClock::now();
  chaos.cluster.kill(leader);
  // An attempt takes two round trips of 200 ms. So simultaneous candidates often split the vote, and
  // there can be many attempts.
  constexpr Milliseconds kManyElections = 5s;
  (void)check_fails_over(chaos, leader, begin, kManyElections);
  chaos.cluster.start(leader);
  chaos.finish();
}

TEST_CASE("chaos 9, packet loss: slower, but available", "[chaos][waits]") {
  Chaos chaos;
  chaos.start_transactions();
  chaos.fault("one read of a socket in ten has to be sent again");
  const auto begin = SteadyClock::now();
  chaos.network.set_all({.delay = 5ms, .loss_permille = 100});
  REQUIRE(chaos.load->await_writes(300, 30s));
  check_available(chaos, begin, kFailover, "one read in ten sent again");
  chaos.finish();
}

// The time of the last log line, by the clock of the node.
std::chrono::seconds last_logged(const Cluster& cluster, int node) {
  const std::string log = cluster.log(node);
  const std::string line = log.substr(log.rfind('\n', log.size() - 2) + 1);
  std::tm time{};
  REQUIRE(::strptime(line.c_str(), "%Y-%m-%dT%H:%M:%S", &time) != nullptr);
  return std::chrono::seconds(::timegm(&time));
}

TEST_CASE("chaos 11, wrong clocks: clocks that differ and jump have no effect", "[chaos]") {
  Chaos chaos({.started = false});
  const Clocks clocks(chaos.cluster);
  for (const int node : chaos.cluster.nodes()) {
    chaos.cluster.set_variables(node, clocks.variables(node));
  }
  clocks.set(1, 30s);
  clocks.set(2, -30s);
  chaos.start();
  chaos.start_transactions(&clocks);
  const auto apart = last_logged(chaos.cluster, 1) - last_logged(chaos.cluster, 2);
  CHECK(apart > 50s);  // the nodes do use these clocks
  const int leader = chaos.cluster.leader();
  Undisturbed undisturbed(chaos);
  for (const auto skew : {30s, -30s, 60s, -3600s, 0s}) {
    chaos.fault("the leader's clock jumps");
    clocks.set(leader, skew);
    REQUIRE(chaos.load->await_writes(150));
  }
  undisturbed.check("clocks that jump");
  chaos.finish();
}

// ---- Further scenarios --------------------------------------------------------------------------

TEST_CASE("chaos, a leader that is paused for longer than its lease serves no stale read",
          "[chaos]") {
  Chaos chaos;
  chaos.start_transactions();
  chaos.start_queues();
  for (int round = 0; round < 3; ++round) {
    const int leader = chaos.cluster.leader();
    chaos.fault("leader stopped by SIGSTOP");
    const auto begin = SteadyClock::now();
    chaos.cluster.pause(leader);
    (void)check_fails_over(chaos, leader, begin, kSilentFailover);
    REQUIRE(chaos.load->await_writes(200));
    // Requests are already waiting in its sockets, and are the first thing that it reads.
    chaos.cluster.resume(leader);
    REQUIRE(chaos.load->await_writes(100));
  }
  chaos.finish();
}

// The leader's lease depends on the promise of the restarted follower. The other follower is cut
// off from the leader and asks for votes all the time. The restarted one must remember its promise
// and refuse. The lease is long, so that a process can restart within it.
TEST_CASE("chaos, a follower that restarts during a lease does not vote before the lease ends",
          "[.][chaos][alone]") {
  constexpr Milliseconds kLease = 1700ms;
  constexpr Milliseconds kLongestElection = 2 * 3000ms + kSilentFailover;
  Chaos chaos({.settings = {{"raft.vote_withhold_ms", "2000"},
                            {"raft.lease_ms", std::to_string(kLease.count())},
                            {"raft.election_timeout_min_ms", "2000"},
                            {"raft.election_timeout_max_ms", "3000"}}});
  for (int round = 0; round < 3; ++round) {
    const int leader = chaos.cluster.leader();
    const std::vector<int> followers = chaos.cluster.others(leader);
    // Without writes, the log of the candidate is as good as any other.
    chaos.load->only_read(true);
    REQUIRE(chaos.cluster.settled());
    chaos.fault("the link between the leader and a follower is cut");
    chaos.network.cut_pair(leader, followers[0]);
    REQUIRE(eventually(10s, [&] { return role(chaos, followers[0]) == "pre-candidate"; }));
    // The next request for votes comes 2 to 3 s later. It must arrive before the lease ends.
    const auto asked = SteadyClock::now();
    REQUIRE(eventually(2s, [&] { return since(asked) > 1300ms; }));
    chaos.fault("the other follower killed and started, the leader isolated");
    chaos.cluster.kill(followers[1]);
    chaos.network.isolate(leader);
    const auto begin = SteadyClock::now();
    chaos.cluster.start(followers[1]);
    chaos.load->only_read(false);
    REQUIRE(
        eventually(kLease, [&] { return chaos.cluster.info(followers[1], "raft").has_value(); }));
    report("the follower is back after ", since(begin).count(), " ms");
    CHECK(since(begin) < kLease);
    (void)check_fails_over(chaos, leader, begin, kLongestElection);
    CHECK(since(begin) > kLease);
    REQUIRE(chaos.load->await_writes(100));
    chaos.network.heal();
    REQUIRE(chaos.cluster.settled());
  }
  chaos.finish();
}

TEST_CASE("chaos, rolling restart: each node stops cleanly and returns", "[chaos][nightly]") {
  Chaos chaos;
  chaos.start_transactions();
  chaos.start_queues();
  const auto begin = SteadyClock::now();
  for (const int node : chaos.cluster.nodes()) {
    chaos.fault("clean restart");
    chaos.cluster.process(node).terminate();
    CHECK(chaos.cluster.process(node).wait(10s) == ExitStatus{0, 0});
    chaos.cluster.start(node);
    REQUIRE(chaos.cluster.settled());
    REQUIRE(chaos.load->await_writes(100));
  }
  check_available(chaos, begin, kFailover, "all nodes restarted, one after the other");
  chaos.finish();
}

TEST_CASE("chaos, a follower that returns after a long isolation causes no election", "[chaos]") {
  Chaos chaos;
  chaos.start_transactions();
  const int follower = chaos.cluster.followers().front();
  Undisturbed undisturbed(chaos);
  for (int round = 0; round < 2; ++round) {
    chaos.fault("follower isolated");
    chaos.network.isolate(follower);
    // Wait until it becomes a candidate.
    REQUIRE(eventually(5s, [&] { return role(chaos, follower) == "pre-candidate"; }));
    REQUIRE(chaos.load->await_writes(500));
    chaos.network.heal();
    REQUIRE(chaos.cluster.settled());
  }
  undisturbed.check("a follower cut off twice");
  chaos.finish();
}

TEST_CASE("chaos, unstable links and broken connections: writes continue", "[chaos][nightly]") {
  Chaos chaos;
  chaos.start_transactions();
  const auto begin = SteadyClock::now();
  for (int round = 0; round < 6; ++round) {
    chaos.fault("all links of one node off and on");
    chaos.network.isolate(1 + round % 3);
    REQUIRE(chaos.load->await_writes(10));
    chaos.network.heal();
    REQUIRE(chaos.load->await_writes(30));
  }
  for (int round = 0; round < 6; ++round) {
    chaos.fault("all connections reset");
    chaos.network.reset(1, 2);
    chaos.network.reset(2, 3);
    chaos.network.reset(1, 3);
    REQUIRE(chaos.load->await_writes(50));
  }
  check_available(chaos, begin, 2 * kFailover, "links off and on, connections reset");
  chaos.finish();
}

TEST_CASE("chaos, nodes are killed while they form a cluster, which still forms",
          "[chaos][nightly]") {
  constexpr Milliseconds kFounded = 5s;
  Milliseconds longest{0};
  for (int round = 0; round < 5; ++round) {
    Cluster cluster;
    for (const int node : cluster.nodes()) {
      // The time of the kill varies: before, during or after the first election, which is 500 to
      // 1000 ms after the start.
      std::this_thread::sleep_for(150ms + round * 70ms);
      cluster.kill(node);
      cluster.start(node);
    }
    const auto begin = SteadyClock::now();
    CHECK(cluster.cluster_client(kFounded).ask("SET", "k", "v") == "+OK");
    longest = std::max(longest, since(begin));
    CHECK(cluster.settled());
  }
  report("5 clusters, 15 founders killed; serves at most ", longest.count(), " ms after the last");
}

TEST_CASE("chaos, five nodes: three continue when two fail or are cut off", "[chaos]") {
  Chaos chaos({.nodes = 5});
  chaos.start_transactions();
  const int leader = chaos.cluster.leader();
  const std::vector<int> others = chaos.cluster.others(leader);
  chaos.fault("the leader and a follower killed");
  auto begin = SteadyClock::now();
  chaos.cluster.kill({leader, others[0]});
  const int next = check_fails_over(chaos, leader, begin);
  chaos.cluster.start(leader);
  chaos.cluster.start(others[0]);
  REQUIRE(chaos.cluster.settled());
  chaos.fault("the leader and a follower split off together");
  begin = SteadyClock::now();
  chaos.network.split_off({next, chaos.cluster.others(next).front()});
  (void)check_fails_over(chaos, next, begin, kSilentFailover);
  check_refuses_writes(chaos, next);
  chaos.finish();
}

}  // namespace
}  // namespace seshat::tests::chaos_test
