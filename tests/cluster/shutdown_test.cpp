// A clean stop with SIGTERM hardly affects clients.
#include "harness.hpp"

namespace seshat::tests::shutdown_test {
namespace {

const std::vector<std::string> kNone;

// Runs a test without and with I/O threads.
std::string threads() { return GENERATE("1", "3"); }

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
  CHECK(writers.unknown_count() == 0);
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
  CHECK(writers.unknown_count() == 0);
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
  while (replies.size() < kRequests) replies.push_back(client.receive());
  CHECK(cluster.process(leader).wait(5s) == ExitStatus{0, 0});
  const auto is_done = [](const std::string& reply) { return reply == "+OK"; };
  const auto first_refused = std::find_if_not(replies.begin(), replies.end(), is_done);
  const auto done = static_cast<int>(first_refused - replies.begin());
  for (auto reply = first_refused; reply != replies.end(); ++reply) {
    REQUIRE((reply->starts_with("-CLUSTERDOWN ") || reply->starts_with("-MOVED ")));
  }
  report(done, " of ", kRequests, " were done, ", replies.size() - static_cast<std::size_t>(done),
         " refused");
  ClusterClient after = cluster.cluster_client();
  CHECK(after.ask("GET", "p" + std::to_string(done - 1)) == "v");
  CHECK(after.ask("EXISTS", "p" + std::to_string(done)) == ":0");
}

TEST_CASE("a node that stops refuses a request that waits for the end of a pause") {
  Cluster cluster({.nodes = 1, .settings = {{"node.threads", threads()}}});
  Client client = cluster.client(cluster.leader());
  REQUIRE(client.ask("CLIENT", "PAUSE", "60000", "WRITE") == "+OK");
  client.send_raw("PING\r\nSET k v\r\nPING\r\n");
  REQUIRE(client.receive() == "+PONG");
  cluster.process(1).terminate();
  CHECK(client.receive() == "-CLUSTERDOWN this node is stopping; nothing was done");
  CHECK(client.receive() == "+PONG");
  CHECK(client.is_closed());
  CHECK(cluster.process(1).wait(5s) == ExitStatus{0, 0});
}

TEST_CASE("a node that stops answers the requests behind one that waits for keys") {
  Cluster cluster({.nodes = 1});
  Client client = cluster.client(cluster.leader());
  client.send_raw("PING\r\nBLPOP q 0\r\nBLPOP q 0\r\nPING\r\n");
  REQUIRE(client.receive() == "+PONG");
  cluster.process(1).terminate();
  CHECK_THAT(client.receive(), StartsWith("-CLUSTERDOWN "));
  CHECK_THAT(client.receive(), StartsWith("-CLUSTERDOWN "));
  CHECK(client.receive() == "+PONG");
  CHECK(cluster.process(1).wait(5s) == ExitStatus{0, 0});
}

TEST_CASE("a node that stops waits for a client that reads its replies late") {
  Cluster cluster({.nodes = 1});
  Client client = cluster.client(cluster.leader());
  Client silent = cluster.client(1);
  const std::string value(60'000, 'v');
  REQUIRE(client.ask("SET", "k", value) == "+OK");
  for (int i = 0; i < 400; ++i) {
    client.send({"GET", "k"});
    REQUIRE(silent.ask("PING") == "+PONG");  // so that the node reads one request at a time
  }
  cluster.process(1).terminate();
  REQUIRE(silent.is_closed());
  for (int i = 0; i < 400; ++i) REQUIRE(client.receive() == value);
}

TEST_CASE("a follower that stops answers a write that its leader does not answer", "[waits]") {
  Cluster cluster(
      {.settings = {{"client.mode", "\"standalone\""}, {"limits.raft_rpc_timeout_secs", "60"}}});
  REQUIRE(cluster.settled());
  const int follower = cluster.followers().front();
  Client client = cluster.client(follower);
  for (const int other : cluster.others(follower)) cluster.pause(other);
  client.send_raw("PING\r\nSET k v\r\n");
  REQUIRE(client.receive() == "+PONG");
  cluster.process(follower).terminate();
  CHECK(is_error(client.receive()));
  CHECK(cluster.process(follower).wait(10s) == ExitStatus{0, 0});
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
