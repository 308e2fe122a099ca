// Forming a cluster from empty nodes, and restarting all nodes.
#include "harness.hpp"

namespace seshat::tests::formation_test {
namespace {

// Waits until a write is acknowledged.
Milliseconds time_to_first_write(const Cluster& cluster, SteadyClock::time_point start) {
  REQUIRE(cluster.cluster_client().ask("SET", "first", "write") == "+OK");
  return since(start);
}

TEST_CASE("three and five empty nodes serve a write within 5 s of their start") {
  for (const int nodes : {3, 5}) {
    const auto start = SteadyClock::now();
    const Cluster cluster({.nodes = nodes});
    const Milliseconds taken = time_to_first_write(cluster, start);
    report(nodes, " nodes: the first write after ", taken.count(), " ms");
    CHECK(taken < 5s);
  }
}

TEST_CASE("a single node without a cluster configuration serves within a second", "[alone]") {
  const auto start = SteadyClock::now();
  const Cluster cluster({.nodes = 1});
  const Milliseconds taken = time_to_first_write(cluster, start);
  report("one node: the first write after ", taken.count(), " ms");
  CHECK(taken < 1s);
  CHECK(cluster.client(1).ask("GET", "first") == "write");
}

TEST_CASE("a cluster that was stopped cleanly has all its data when it starts again") {
  Cluster cluster;
  (void)time_to_first_write(cluster, SteadyClock::now());
  for (const int node : cluster.nodes()) cluster.process(node).terminate();
  for (const int node : cluster.nodes()) {
    CHECK(cluster.process(node).wait(6s) == ExitStatus{0, 0});
  }
  const auto start = SteadyClock::now();
  cluster.start_all();
  CHECK(cluster.cluster_client().ask("GET", "first") == "write");
  report("serves again after ", since(start).count(), " ms");
}

// Founders with different member lists refuse each other. The other two must still be able to vote.
TEST_CASE("a mistake in the member list of one founder does not stop the other two") {
  Cluster cluster({.started = false});
  cluster.set_settings(
      3, {{"cluster.initial_members", "[{id = 1, addr = \"127.0.0.1:1\"}, {id = 2, addr = \"" +
                                          cluster.peer_addr(2) + "\"}, {id = 3, addr = \"" +
                                          cluster.peer_addr(3) + "\"}]"}});
  cluster.start_all();
  REQUIRE(cluster.log_contains(1, "other cluster.initial_members"));
  REQUIRE(cluster.log_contains(2, "other cluster.initial_members"));
  CHECK(cluster.cluster_client().ask("SET", "first", "write") == "+OK");
}

std::string members(const Cluster& cluster, const std::vector<int>& nodes) {
  std::string list;
  for (const int node : nodes) {
    list += "{id = " + std::to_string(node) + ", addr = \"" + cluster.peer_addr(node) + "\"}, ";
  }
  return "[" + list + "]";
}

// Node 1 has no entries, and has not met the other founders.
TEST_CASE("a founder that restarts without its member list does not form another cluster") {
  Cluster cluster({.started = false});
  cluster.start(1);
  REQUIRE(cluster.log_contains(1, "not ready yet"));
  cluster.kill(1);
  cluster.start(2);
  cluster.start(3);
  REQUIRE(cluster.cluster_client().ask("SET", "k", "real") == "+OK");
  cluster.set_settings(1, {{"cluster.initial_members", members(cluster, {1})}});
  cluster.start(1);
  CHECK(cluster.process(1).wait(10s) == ExitStatus{1, 0});
  CHECK(cluster.log_contains(1, "contradicts how this node was first started"));
  cluster.set_settings(1, {{"cluster.initial_members", "[]"}});
  cluster.start(1);
  REQUIRE(cluster.caught_up());
  CHECK(ClusterClient({cluster.port(1), cluster.port(2), cluster.port(3)}, 5s).ask("GET", "k") ==
        "real");
  CHECK(cluster.configured(1, 1, "voters") == std::set<int>{1, 2, 3});
}

TEST_CASE("a node that is killed while it joins still joins when it restarts without --join") {
  Cluster cluster({.nodes = 1, .spares = 1, .started = false});
  cluster.join(2, 1);  // the cluster is not running yet
  REQUIRE(cluster.log_contains(2, "joining the cluster"));
  cluster.kill(2);
  cluster.start(1);
  REQUIRE(cluster.cluster_client().ask("SET", "k", "real") == "+OK");
  cluster.start_as(2, {"--id", "2", "--client-addr", cluster.client_addr(2), "--internal-addr",
                       cluster.peer_addr(2), "--data-dir", cluster.data_dir(2).string()});
  CHECK(cluster.has_members({1, 2}));
}

// Without the port, it could not communicate with the other members.
TEST_CASE("a member that starts without its peer port stops and says what is missing", "[waits]") {
  Cluster cluster({.nodes = 1, .spares = 1});
  cluster.join(2, 1);
  REQUIRE(cluster.has_members({1, 2}));
  cluster.kill(1);
  cluster.start_as(
      1, {"--client-addr", cluster.client_addr(1), "--data-dir", cluster.data_dir(1).string()});
  CHECK(cluster.process(1).wait(10s) == ExitStatus{1, 0});
  CHECK(cluster.log_contains(
      1, "set node.internal_addr (--internal-addr); the other nodes connect to " +
             cluster.peer_addr(1)));
}

}  // namespace
}  // namespace seshat::tests::formation_test
