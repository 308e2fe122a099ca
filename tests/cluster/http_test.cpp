// The HTTP endpoint of real nodes: probes and metrics.
#include <memory>
#include <string>

#include "harness.hpp"
#include "http.hpp"

namespace seshat::tests::http_test {

TEST_CASE("without a majority, a node is alive, but neither healthy nor ready") {
  HttpNodes nodes;
  for (const int node : {1, 2, 3}) {
    REQUIRE(nodes.answers(node, "/ready", 200));
    CHECK(nodes.ask(node, "/live").status == 200);
    CHECK(nodes.ask(node, "/health").status == 200);
  }
  SECTION("the other nodes were killed") { nodes.cluster.kill({2, 3}); }
  SECTION("the other nodes do not answer") {
    for (const int node : {2, 3}) nodes.cluster.pause(node);
  }
  REQUIRE(nodes.answers(1, "/health", 503));
  CHECK(eventually(10s, [&] {  // at first, the list of missing nodes can be incomplete
    return nodes.ask(1, "/health").body == "no majority of group 0 answers; missing nodes: 2, 3\n";
  }));
  CHECK(nodes.answers(1, "/ready", 503));
  CHECK(nodes.ask(1, "/live").status == 200);
}

TEST_CASE("a leader that can't commit is not ready") {
  const TemporaryDir dir;
  const ReservedPort port;
  const std::string addr = "\"127.0.0.1:" + std::to_string(port.number()) + '"';
  Cluster cluster({.nodes = 1, .started = false, .settings = {{"admin.http_addr", addr}}});
  cluster.set_variables(1, {{"LD_PRELOAD", shim("slow_fsync")},
                            {"SESHAT_FSYNC_DELAY_MS", "60000"},
                            {"SESHAT_FSYNC_DELAY_WHILE", (dir.path() / "slow").string()}});
  cluster.start_all();
  REQUIRE(eventually(20s, [&] { return http_get(port.number(), "/ready").status == 200; }));
  write_text(dir.path() / "slow", "");
  Client client = cluster.client(1);
  client.send({"SET", "k", "v"});
  CHECK(eventually(20s, [&] { return http_get(port.number(), "/ready").status == 503; }));
  CHECK_THAT(http_get(port.number(), "/ready").body, StartsWith("group 1 can't commit"));
  cluster.kill(1);
}

TEST_CASE("a node that was offline is ready when it has caught up") {
  HttpNodes nodes;
  REQUIRE(nodes.cluster.settled());
  const int follower = nodes.cluster.others(nodes.cluster.leader()).front();
  nodes.cluster.kill(follower);
  ClusterClient client = nodes.cluster.cluster_client();
  for (int i = 0; i < 100; ++i) REQUIRE(client.ask("SET", "k", std::to_string(i)) == "+OK");
  nodes.cluster.start(follower);
  REQUIRE(nodes.answers(follower, "/ready", 200));
  const std::string behind = nodes.ask(follower, "/ready").body;
  CHECK(behind == "ready, 0 entries behind\n");
  CHECK_THAT(nodes.ask(follower, "/metrics").body,
             ContainsSubstring("storage_num_keys{node_id=\"" + std::to_string(follower) +
                               "\",shard=\"1\"} 1\n"));
}

TEST_CASE("nodes may share the default address for HTTP, but no other one") {
  const auto start = [](const std::string& addr) {
    return std::make_unique<Cluster>(
        ClusterOptions{.nodes = 1, .settings = {{"admin.http_addr", '"' + addr + '"'}}});
  };
  const auto first = start("127.0.0.1:9090");
  const auto second = start("127.0.0.1:9090");
  CHECK(first->cluster_client().ask("SET", "k", "v") == "+OK");
  CHECK(second->cluster_client().ask("SET", "k", "v") == "+OK");
  // If another program uses the port, the first node can be the one that warns.
  CHECK(eventually(10s, [&] {
    const std::string logs = first->log(1) + second->log(1);
    return logs.find("no metrics and health probes") != std::string::npos;
  }));
  const auto third = start(first->client_addr(1));
  CHECK(third->process(1).wait(20s) == ExitStatus{1, 0});
  CHECK_THAT(third->log(1), ContainsSubstring("admin.http_addr " + first->client_addr(1)));
}

}  // namespace seshat::tests::http_test
