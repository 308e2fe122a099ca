// Scripts with real processes: on every node, across failovers, restarts and snapshots.
#include <cstdint>
#include <string>
#include <vector>

#include "bulk.hpp"
#include "harness.hpp"

namespace seshat::tests::scripts_test {
namespace {

// The lock of redis-py and many others: only its owner may remove it.
constexpr const char* kUnlock =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";

std::string stored(const Cluster& cluster, int node, const std::string& body) {
  return cluster.client(node).ask("SCRIPT", "LOAD", body);
}

}  // namespace

TEST_CASE("what one node has stored runs on all nodes, also after failovers and restarts",
          "[scripts]") {
  Cluster cluster({.settings = {{"client.mode", "\"standalone\""}}});
  REQUIRE(cluster.settled());
  const int leader = cluster.leader();
  const std::string sha1 = stored(cluster, cluster.others(leader).front(), kUnlock);
  REQUIRE(sha1.size() == 40);
  const std::string library =
      "#!lua name=locks\nredis.register_function('unlock', function(KEYS, ARGV) " +
      std::string(kUnlock) + " end)";
  REQUIRE(cluster.client(cluster.others(leader).back()).ask("FUNCTION", "LOAD", library) ==
          "locks");
  const auto check = [&] {
    for (const int node : cluster.nodes()) {
      if (!cluster.running(node)) continue;
      Client client = cluster.client(node);
      CHECK(client.ask("SET", "lock", "mine") == "+OK");
      CHECK(client.ask("EVALSHA", sha1, "1", "lock", "yours") == ":0");
      CHECK(client.ask("FCALL", "unlock", "1", "lock", "yours") == ":0");
      CHECK(client.ask("EVALSHA", sha1, "1", "lock", "mine") == ":1");
      CHECK(client.ask("GET", "lock") == "(nil)");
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

TEST_CASE("a node that gets a snapshot has the scripts, and what they wrote", "[scripts]") {
  Cluster cluster({.settings = {{"raft.snapshot_interval_entries", "1000"},
                                {"raft.snapshot_interval_bytes", "1000000"},
                                {"raft.max_log_size_bytes", "1000000"}}});
  const std::string sha1 = stored(cluster, cluster.leader(), "return redis.call('incr', KEYS[1])");
  REQUIRE(cluster.cluster_client().ask("EVALSHA", sha1, "1", "n") == ":1");
  const int node = cluster.followers().front();
  cluster.kill(node);
  BulkLoad bulk(cluster, {.keys = 500, .value_bytes = 10'000, .batch = 16});
  REQUIRE(bulk.await_total(2500, 60s));
  bulk.stop();
  cluster.start(node);
  REQUIRE(cluster.caught_up(60s));
  CHECK(cluster.figure(node, "persistence", "store_snapshots_installed") > 0);
  REQUIRE(make_leader(cluster, node));
  CHECK(cluster.client(node).ask("EVALSHA", sha1, "1", "n") == ":2");
}

TEST_CASE("the node with the least memory sets the limit of scripts that write", "[scripts]") {
  Cluster cluster({.settings = {{"client.mode", "\"standalone\""}}});
  const int leader = cluster.leader();
  const int small = cluster.others(leader).at(0);
  const std::string hungry = "local t = {} for i = 1, 12 do t[i] = ('x'):rep(1e6 + i) end ";
  const std::string write = hungry + "return redis.call('incr', 'n')";
  const auto is_stopped = [&](int node, const char* command, const std::string& body) {
    return cluster.client(node).ask(command, body, "0").starts_with("-ERR the script was stopped");
  };
  CHECK(cluster.client(leader).ask("EVAL", write, "0") == ":1");
  cluster.kill(small);
  cluster.set_settings(small, {{"storage.memory_mb", "64"}});
  cluster.start(small);
  REQUIRE(eventually(20s, [&] { return is_stopped(leader, "EVAL", write); }));
  CHECK(eventually(20s, [&] { return is_stopped(small, "EVAL_RO", hungry); }));
  CHECK_FALSE(is_stopped(leader, "EVAL_RO", hungry));
}

// Together, these scripts keep every node busy for longer than an election timeout.
TEST_CASE("slow scripts are stopped, cause no election, and let other clients write in between",
          "[scripts][alone]") {
  constexpr int kScripts = 10;
  Cluster cluster;
  const int leader = cluster.leader();
  const std::uint64_t term = cluster.figure(leader, "raft", "raft_group_1_term");
  Client slow(cluster.port(leader), 60s);
  Client other(cluster.port(leader), 60s);
  for (int i = 0; i < kScripts; ++i) {
    slow.send({"EVAL",
               "redis.call('set', 'k', 1) local t = {} "
               "while true do t[#t + 1] = string.format('%99.99f', 1e300) .. #t end",
               "0"});
  }
  slow.send({"INCR", "turn"});
  CHECK(slow.receive().starts_with("-ERR the script was stopped, and nothing was changed"));
  CHECK(other.ask("INCR", "turn") == ":1");  // before the pipeline has ended
  for (int i = 1; i < kScripts; ++i) CHECK(slow.receive().starts_with("-ERR the script was"));
  CHECK(other.ask("EXISTS", "k") == ":0");
  CHECK(cluster.figure(leader, "raft", "raft_group_1_term") == term);
}

}  // namespace seshat::tests::scripts_test
