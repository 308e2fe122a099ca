// A clean stop with SIGTERM hardly affects clients.
#include "harness.hpp"

namespace seshat::tests::shutdown_test {
namespace {

const std::vector<std::string> kNone;

// Runs a test without and with I/O threads.
std::string threads() { return GENERATE("1", "3"); }

// A slow client may send a request after the node has stopped reading. It must have had no effect.
void check_outcomes_are_known(Cluster& cluster, const Writers& writers) {
  const std::vector<std::string> too_late = writers.unanswered();
  CHECK(writers.unknown_count() == too_late.size());
  ClusterClient client = cluster.cluster_client();
  for (const std::string& key : too_late) CHECK(client.ask("GET", key) == "(nil)");
}

TEST_CASE("SIGTERM to the leader under load: exit code 0, a new leader, no unknown outcome",
          "[alone]") {
  Cluster cluster({.settings = {{"node.threads", threads()}}});
  REQUIRE(cluster.caught_up());
  const int leader = cluster.leader();
  Writers writers(cluster);
  REQUIRE(writers.await_more(1000));
  const auto start = SteadyClock::now();
  cluster.process(leader).terminate();
  CHECK(cluster.process(leader).wait(5s) == ExitStatus{0, 0});
  const Milliseconds exited = since(start);
  CHECK(cluster.leader_after(leader) != leader);
  const Milliseconds led = since(start);
  REQUIRE(writers.await_more(500));
  report("exit after ", exited.count(), " ms, another leader seen after ", led.count(),
         " ms, 500 more writes after ", since(start).count(), " ms");
  // Without a transfer of leadership, an election would take at least 500 ms.
  CHECK(led < 1s);
  writers.stop();
  check_outcomes_are_known(cluster, writers);
  CHECK(writers.unexpected_replies() == kNone);
  CHECK(lost(cluster, writers.acknowledged()) == kNone);
}

TEST_CASE("SIGTERM to a follower causes no error and no election") {
  Cluster cluster;
  const int leader = cluster.leader();
  REQUIRE(cluster.caught_up());
  const std::uint64_t term = cluster.figure(leader, "raft", "raft_group_1_term");
  const int follower = cluster.others(leader).front();
  Writers writers(cluster);
  REQUIRE(writers.await_more(500));
  cluster.process(follower).terminate();
  CHECK(cluster.process(follower).wait(5s) == ExitStatus{0, 0});
  REQUIRE(writers.await_more(500));
  writers.stop();
  CHECK(cluster.leader() == leader);
  CHECK(cluster.figure(leader, "raft", "raft_group_1_term") == term);
  check_outcomes_are_known(cluster, writers);
  CHECK(writers.unexpected_replies() == kNone);
}

TEST_CASE("of a pipeline that SIGTERM interrupts, exactly the acknowledged part is executed") {
  Cluster cluster({.settings = {{"node.threads", threads()}}});
  REQUIRE(cluster.caught_up());
  const int leader = cluster.leader();
  Client client = cluster.client(leader);
  constexpr int kRequests = 20'000;
  std::string bytes;
  for (int i = 0; i < kRequests; ++i) {
    bytes += Client::encoded({"SET", "p" + std::to_string(i), "v"});
  }
  client.send_raw(bytes);
  REQUIRE(client.receive() == "+OK");
  cluster.process(leader).terminate();
  std::vector<std::string> replies = {"+OK"};
  try {
    while (replies.size() < kRequests) replies.push_back(client.receive());
  } catch (const ConnectionError&) {  // the node may stop before it has read all requests
  }
  CHECK(cluster.process(leader).wait(5s) == ExitStatus{0, 0});
  const auto is_done = [](const std::string& reply) { return reply == "+OK"; };
  const auto first_refused = std::find_if_not(replies.begin(), replies.end(), is_done);
  const auto done = static_cast<int>(first_refused - replies.begin());
  for (auto reply = first_refused; reply != replies.end(); ++reply) {
    REQUIRE((reply->starts_with("-CLUSTERDOWN ") || reply->starts_with("-MOVED ")));
  }
  report(done, " of ", kRequests, " were done, ", replies.size() - static_cast<std::size_t>(done),
         " refused, ", kRequests - replies.size(), " not answered");
  ClusterClient after = cluster.cluster_client();
  CHECK(after.ask("GET", "p" + std::to_string(done - 1)) == "v");
  CHECK(after.ask("EXISTS", "p" + std::to_string(done)) == ":0");
}

TEST_CASE("a single node keeps acknowledged writes after SIGTERM") {
  Cluster cluster({.nodes = 1, .settings = {{"node.threads", threads()}}});
  Writers writers(cluster);
  REQUIRE(writers.await_more(500));
  cluster.process(1).terminate();
  CHECK(cluster.process(1).wait(5s) == ExitStatus{0, 0});
  writers.stop();
  cluster.start(1);
  CHECK(lost(cluster, writers.acknowledged()) == kNone);
}

}  // namespace
}  // namespace seshat::tests::shutdown_test
