// `seshat doctor` at real nodes. tests/unit/cli/findings_test.cpp tests every finding.
#include <string>
#include <vector>

#include "harness.hpp"

namespace seshat::tests::doctor_test {
namespace {

Finished doctor(const Cluster& cluster, int node) {
  return run_seshat({"doctor", "--config", cluster.config_file(node).string()}, 30s);
}

TEST_CASE("seshat doctor finds nothing wrong with a healthy cluster, whether a node runs or not",
          "[doctor]") {
  Cluster cluster;
  REQUIRE(cluster.settled());
  Finished finished = doctor(cluster, 1);
  INFO(finished);
  CHECK(finished.done());
  CHECK_THAT(finished.output, ContainsSubstring("the node is running"));
  CHECK_THAT(finished.output, ContainsSubstring("0 problems"));
  CHECK_THAT(finished.output, !ContainsSubstring("can't be reached"));

  cluster.kill(1);
  finished = doctor(cluster, 1);
  INFO(finished);
  CHECK(finished.done());
  CHECK_THAT(finished.output, ContainsSubstring("0 problems"));
  CHECK_THAT(finished.output, ContainsSubstring("checked  the data in "));
  CHECK_THAT(finished.output, !ContainsSubstring("way back"));
  cluster.start(1);  // the doctor has changed nothing
  CHECK(cluster.settled());
}

TEST_CASE("seshat doctor says why a node does not start or serve", "[doctor]") {
  Cluster cluster;
  REQUIRE(cluster.settled());

  // Another program uses its port, and its data directory was lost.
  cluster.kill(1);
  const std::string data = cluster.data_dir(1).string();
  std::filesystem::rename(data, data + ".away");
  cluster.set_settings(1, {{"node.client_addr", '"' + cluster.client_addr(2) + '"'}});
  Finished finished = doctor(cluster, 1);
  INFO(finished);
  CHECK(finished.status == ExitStatus{1, 0});
  CHECK_THAT(finished.output,
             ContainsSubstring("can't listen on node.client_addr " + cluster.client_addr(2)));
  CHECK_THAT(finished.output,
             ContainsSubstring("already has a cluster, and this node has no data"));
  CHECK_FALSE(std::filesystem::exists(data));

  // The majority is gone, and a setting is wrong.
  std::filesystem::rename(data + ".away", data);
  cluster.kill({2, 3});
  cluster.set_settings(1, {{"raft.lease_ms", "100000"}});
  finished = doctor(cluster, 1);
  INFO(finished);
  CHECK(finished.status == ExitStatus{1, 0});
  CHECK_THAT(finished.output, ContainsSubstring("raft.lease_ms"));
  CHECK_THAT(finished.output,
             ContainsSubstring("node 2 at " + cluster.peer_addr(2) + " can't be reached"));
  CHECK_THAT(finished.output, ContainsSubstring("only 1 of 3 members can be reached"));
}

TEST_CASE("seshat doctor finds a running node that knows no leader", "[doctor]") {
  Cluster cluster;
  REQUIRE(cluster.settled());
  cluster.kill(1);
  std::filesystem::remove_all(cluster.data_dir(1));
  cluster.start(1);
  REQUIRE(cluster.log_contains(1, "a peer refuses this node", 10s));
  const Finished finished = doctor(cluster, 1);
  INFO(finished);
  CHECK(finished.status == ExitStatus{1, 0});
  CHECK_THAT(finished.output, ContainsSubstring("the node is running, but knows no leader"));
}

TEST_CASE("seshat doctor finds another node that lacks the password", "[doctor]") {
  Cluster cluster;
  REQUIRE(cluster.settled());
  CHECK_THAT(doctor(cluster, 1).output, !ContainsSubstring("has no password"));
  for (const int node : {1, 2}) {
    cluster.set_settings(node, {{"client.requirepass", "\"pw\""}});
    REQUIRE(cluster.client(node).ask("CONFIG", "SET", "requirepass", "pw") == "+OK");
  }
  const Finished finished = doctor(cluster, 1);
  INFO(finished);
  CHECK_THAT(finished.output, ContainsSubstring(cluster.peer_addr(3) + " has no password"));
  CHECK_THAT(finished.output, !ContainsSubstring(cluster.peer_addr(2) + " has no password"));
}

}  // namespace
}  // namespace seshat::tests::doctor_test
