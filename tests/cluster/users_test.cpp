// Users with real processes: on every node, across failovers, restarts and snapshots.
#include <optional>
#include <string>

#include "bulk.hpp"
#include "harness.hpp"

namespace seshat::tests::users_test {
namespace {

const std::string kNoCommand = "-NOPERM User shop has no permissions to run the 'del' command";

// A client of this node that has logged in as "shop".
Client shop(const Cluster& cluster, int node) {
  Client client = cluster.client(node);
  CHECK(client.ask("AUTH", "shop", "s3cret") == "+OK");
  return client;
}

}  // namespace

TEST_CASE("a user that one node has made exists on all nodes, also after failovers and restarts",
          "[users]") {
  Cluster cluster({.settings = {{"client.mode", "\"standalone\""}}});
  const int leader = cluster.leader();
  const int follower = cluster.others(leader).front();
  Client admin = cluster.client(follower);
  REQUIRE(admin.ask("ACL", "SETUSER", "shop", "on", ">s3cret", "~cart:*", "+@all", "-del") ==
          "+OK");
  CHECK(admin.ask("AUTH", "shop", "s3cret") == "+OK");  // this node has it at once
  REQUIRE(cluster.caught_up(60s));
  const auto check = [&] {
    for (const int node : cluster.nodes()) {
      if (!cluster.running(node)) continue;
      Client client = shop(cluster, node);
      CHECK(client.ask("SET", "cart:1", "a") == "+OK");
      CHECK(client.ask("DEL", "cart:1") == kNoCommand);
    }
  };
  check();
  cluster.kill(leader);
  REQUIRE(cluster.leader_after(leader, 30s) != leader);
  check();
  cluster.start(leader);
  REQUIRE(cluster.caught_up(60s));
  cluster.kill(cluster.nodes());
  cluster.start_all();
  REQUIRE(cluster.settled(60s));
  check();
}

TEST_CASE("a node that gets a snapshot has the users", "[users]") {
  Cluster cluster({.settings = {{"client.mode", "\"standalone\""},
                                {"raft.snapshot_interval_entries", "1000"},
                                {"raft.snapshot_interval_bytes", "1000000"},
                                {"raft.max_log_size_bytes", "1000000"}}});
  const int node = cluster.followers().front();
  cluster.kill(node);
  REQUIRE(cluster.client(cluster.leader()).ask("ACL", "SETUSER", "shop", "on", ">s3cret") == "+OK");
  BulkLoad bulk(cluster, {.keys = 500, .value_bytes = 10'000, .batch = 16});
  REQUIRE(bulk.await_total(2500, 60s));
  bulk.stop();
  cluster.start(node);
  REQUIRE(cluster.caught_up(60s));
  CHECK(cluster.figure(node, "persistence", "store_snapshots_installed") > 0);
  Client client = shop(cluster, node);
  CHECK(client.ask("PING") == "-NOPERM User shop has no permissions to run the 'ping' command");
}

// Without the users of its cluster, the node would allow the default user everything.
TEST_CASE("a node that joins allows nobody what the cluster has forbidden", "[users]") {
  Cluster cluster({.nodes = 1, .spares = 1});
  REQUIRE(cluster.cluster_client().ask("ACL", "SETUSER", "default", "-config") == "+OK");
  const std::string refused =
      "-NOPERM User default has no permissions to run the 'config|get' command";
  cluster.join(2, 1);
  std::optional<Client> early;
  REQUIRE(eventually(20s, [&] {
    try {
      early.emplace(cluster.port(2), 10s);
      return true;
    } catch (const ConnectionError&) {
      return false;
    }
  }));
  CHECK(early->ask("PING") == "+PONG");
  std::string reply;
  CHECK(eventually(20s, [&] {
    reply = early->ask("CONFIG", "GET", "port");
    return !reply.starts_with("-LOADING") && !reply.starts_with("-CLUSTERDOWN");
  }));
  CHECK(reply == refused);
}

TEST_CASE("subcommands log in as another user with --user or a URL", "[users]") {
  const Cluster cluster({.nodes = 1});
  ClusterClient admin = cluster.cluster_client();
  REQUIRE(admin.ask("ACL", "SETUSER", "ops", "on", ">s3cret", "+seshat.members") == "+OK");
  REQUIRE(admin.ask("ACL", "SETUSER", "default", "-seshat.members") == "+OK");
  const auto members = [&](Arguments flags, const Process::Variables& variables) {
    flags.insert(flags.begin(), "members");
    return run_seshat(flags, 30s, variables);
  };
  const std::string addr = cluster.client_addr(1);
  const Finished refused = members({"--addr", addr}, {});
  CHECK(refused.status == ExitStatus{1, 0});
  CHECK_THAT(refused.output, ContainsSubstring("no permissions to run the 'seshat.members'"));
  const Process::Variables password = {{"SESHAT_CLIENT_REQUIREPASS", "s3cret"}};
  CHECK(members({"--addr", addr, "--user", "ops"}, password).done());
  CHECK(members({}, {{"SESHAT_ADDR", "redis://ops:s3cret@" + addr}}).done());
  const Finished wrong = members({"--addr", addr, "--user", "ops"}, {});
  CHECK(wrong.status == ExitStatus{3, 0});
}

}  // namespace seshat::tests::users_test
