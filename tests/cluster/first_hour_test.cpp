// What a node and its tools say to a new user.
#include <memory>
#include <string>
#include <thread>
#include <vector>

#include "harness.hpp"
#include "http.hpp"

namespace seshat::tests::first_hour_test {
namespace {

TEST_CASE("a node without a majority says for which nodes it waits, and is ready only later") {
  Cluster cluster({.started = false});
  cluster.start(1);
  REQUIRE(cluster.log_contains(1, "not ready yet: waiting for a majority; missing: node 2 at " +
                                      cluster.peer_addr(2) + ", node 3 at " +
                                      cluster.peer_addr(3)));
  CHECK_THAT(cluster.log(1), !ContainsSubstring("ready for clients"));
  cluster.start(2);
  CHECK(cluster.log_contains(1, "ready for clients"));
}

TEST_CASE("a node that can't join yet is not ready") {
  Cluster cluster({.nodes = 1, .spares = 1, .started = false});
  cluster.join(2, 1);
  REQUIRE(
      cluster.log_contains(2, "not ready yet: waiting for the node at " + cluster.peer_addr(1)));
  CHECK_THAT(cluster.log(2), !ContainsSubstring("ready for clients"));
  cluster.start(1);
  REQUIRE(cluster.log_contains(2, "ready for clients"));
  CHECK(cluster.members(2)[2] == "active");
}

TEST_CASE("nodes that join at the same time log no refusal") {
  Cluster cluster({.nodes = 1, .spares = 4});
  REQUIRE(cluster.settled());
  for (const int node : {2, 3, 4, 5}) cluster.join(node, 1);
  REQUIRE(cluster.has_members({1, 2, 3, 4, 5}));
  for (const int node : cluster.nodes())
    CHECK_THAT(cluster.log(node), !ContainsSubstring("refuse"));
}

TEST_CASE("a node that leaves is not logged as a refused or dropped peer") {
  Cluster cluster({.nodes = 1, .spares = 1});
  REQUIRE(cluster.settled());
  cluster.join(2, 1);
  REQUIRE(cluster.has_members({1, 2}));
  REQUIRE(cluster.admin(1, {"leave", "2"}).done());
  CHECK_THAT(cluster.log(1), !ContainsSubstring("no longer a peer"));
  CHECK_THAT(cluster.log(1), !ContainsSubstring("refused a peer"));
}

TEST_CASE("seshat join with a port for clients says which port it needs") {
  Cluster cluster;
  REQUIRE(cluster.settled());
  const Finished finished = run_seshat({"join", cluster.client_addr(1), "--id", "4"}, 30s);
  CHECK(finished.status == ExitStatus{2, 0});
  CHECK_THAT(finished.output, ContainsSubstring("seshat join " + cluster.peer_addr(1)));
}

TEST_CASE("nodes without an address for HTTP take the next free port, and say where to watch") {
  const auto start = [] {
    auto cluster = std::make_unique<Cluster>(ClusterOptions{.nodes = 1, .started = false});
    cluster->set_program(1, required_variable("SESHAT_BIN"));  // then it has no admin.http_addr
    cluster->start(1);
    return cluster;
  };
  const auto page_port = [](const Cluster& cluster) {
    const std::string begin = "watch it: http://127.0.0.1:";
    REQUIRE(cluster.log_contains(1, begin));
    const std::string log = cluster.log(1);
    CHECK_THAT(log, !ContainsSubstring("no metrics"));
    return static_cast<Port>(std::stoi(log.substr(log.find(begin) + begin.size())));
  };
  const auto first = start();
  const auto second = start();
  CHECK(page_port(*first) != page_port(*second));
  CHECK(http_get(page_port(*second), "/").status == 200);
}

TEST_CASE("after SIGHUP, a node dials the new addresses of cluster.dial") {
  Cluster cluster;
  REQUIRE(cluster.settled());
  const ReservedPort nowhere;
  const std::string addr = "127.0.0.1:" + std::to_string(nowhere.number());
  cluster.set_settings(1, {{"cluster.dial", "{2 = \"" + addr + "\"}"}});
  REQUIRE(cluster.reload(1));
  CHECK(eventually(20s, [&] { return cluster.figure(1, "clients", "cluster_connections") == 1; }));
  cluster.set_settings(1, {});
  REQUIRE(cluster.reload(1));
  CHECK(eventually(20s, [&] { return cluster.figure(1, "clients", "cluster_connections") == 2; }));
}

TEST_CASE("seshat top shows nodes, the busiest commands, and the largest keys of all databases") {
  Cluster cluster;
  REQUIRE(cluster.settled());
  const int leader = cluster.leader();
  Client client = cluster.client(leader);
  REQUIRE(client.ask("SET", "small", "v") == "+OK");
  REQUIRE(client.ask("SELECT", "3") == "+OK");
  REQUIRE(client.ask("RPUSH", "large", std::string(5000, 'v')) == ":1");
  const int follower = cluster.others(leader).front();
  Finished finished;
  const bool shows_leader = eventually(20s, [&] {  // the follower hears of roles once a second
    finished = cluster.admin(follower, {"top"});
    return finished.output.find(cluster.client_addr(leader) + "  leader") != std::string::npos;
  });
  INFO(finished);
  CHECK(shows_leader);
  CHECK(finished.done());
  CHECK_THAT(finished.output, ContainsSubstring("no commands"));  // its own do not count
  CHECK_THAT(finished.output, !ContainsSubstring("SQL"));
  CHECK_THAT(finished.output, ContainsSubstring("SIZE\nlarge         3  list    "));
  CHECK_THAT(finished.output, ContainsSubstring("kB\nsmall         0  string"));

  const std::jthread load([&](const std::stop_token& stop) {
    while (!stop.stop_requested()) (void)client.ask("LLEN", "large");
  });
  finished = cluster.admin(follower, {"top"});
  INFO(finished);
  CHECK_THAT(finished.output, ContainsSubstring("P99\nllen "));
}

}  // namespace
}  // namespace seshat::tests::first_hour_test
