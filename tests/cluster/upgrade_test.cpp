// Upgrades from the last release, and clusters with nodes of both releases. The tests are hidden,
// and run with `make upgrade-test`, which builds the last release once.
#include <algorithm>
#include <filesystem>
#include <map>
#include <memory>
#include <sstream>
#include <string>
#include <vector>

#include "bulk.hpp"
#include "chaos.hpp"
#include "seshat/format/cluster_version.hpp"

namespace seshat::tests::upgrade_test {
namespace {

const std::vector<std::string> kNone;

// Logs are compacted early. Long election timeouts avoid elections on a busy machine.
const std::map<std::string, std::string> kSettings = {
    {"raft.snapshot_interval_entries", "1000"}, {"raft.snapshot_interval_bytes", "1000000"},
    {"raft.max_log_size_bytes", "1000000"},     {"raft.election_timeout_min_ms", "2000"},
    {"raft.election_timeout_max_ms", "3000"},
};

void use_last_release(Cluster& cluster, int node) {
  cluster.set_program(node, required_variable("SESHAT_LAST_RELEASE"));
}
void use_this_program(Cluster& cluster, int node) {
  cluster.set_program(node, required_variable("SESHAT_BIN"));
}

// A cluster of the last release.
struct OldCluster : Cluster {
  explicit OldCluster(ClusterOptions options = {}) : Cluster(not_started(std::move(options))) {
    for (const int node : nodes_and_spares()) use_last_release(*this, node);
    start_all();
    REQUIRE(settled());
  }
  static ClusterOptions not_started(ClusterOptions options) {
    options.started = false;
    options.settings = kSettings;
    return options;
  }
};

// Upgrades a node as described in docs/upgrade.md: SIGTERM, then the new program with the
// same configuration.
void upgrade(Cluster& cluster, int node) {
  cluster.process(node).terminate();
  CHECK(cluster.process(node).wait(20s) == ExitStatus{0, 0});
  use_this_program(cluster, node);
  cluster.start(node);
  REQUIRE(eventually(20s, [&] { return cluster.info(node, "raft").has_value(); }));
  REQUIRE(cluster.caught_up(60s));
}

// Errors since `before` after which a client cannot simply repeat its request. The node at
// `replaced` may be down.
std::vector<std::string> failures(const RecordedLoad& load, const RecordedLoad::Unserved& before,
                                  Port replaced) {
  std::vector<std::string> failures;
  for (const auto& [what, times] : load.unserved()) {
    const auto& [port, error] = what;
    const auto had = before.find(what);
    if (had != before.end() && had->second == times) continue;
    if (error == "-MOVED" || error.starts_with("-CLUSTERDOWN ")) continue;
    if (error.empty() && port == replaced) continue;
    failures.push_back(std::to_string(port) + ": " + (error.empty() ? "no reply" : error));
  }
  return failures;
}

// Removes the settings that only matter at the first start of a node.
void remove_initial_settings(Cluster& cluster, int node) {
  std::istringstream before(read_text(cluster.config_file(node)));
  std::string after;
  for (std::string line; std::getline(before, line);) {
    if (!line.starts_with("cluster.")) after += line + "\n";
  }
  write_text(cluster.config_file(node), after);
}

std::uint64_t first_index(const Cluster& cluster, int node) {
  return cluster.figure(node, "raft", "raft_group_1_first_index");
}

TEST_CASE("a cluster of the last release is upgraded under load without an error for clients",
          "[.upgrade]") {
  OldCluster cluster;
  RecordedLoad load(cluster);
  REQUIRE(load.await_writes(2000, 60s));
  const auto transactions = std::make_unique<TransactionLoad>(cluster);
  std::vector<int> order = cluster.followers();
  order.push_back(cluster.leader());
  for (const int node : order) {
    const RecordedLoad::Unserved before = load.unserved();
    const auto begin = SteadyClock::now();
    upgrade(cluster, node);
    REQUIRE(load.await_writes(1000, 60s));
    CHECK(failures(load, before, cluster.port(node)) == kNone);
    report("node ", node, " upgraded, ", load.worst_unavailability(begin).count(),
           " ms without an acknowledged write");
  }
  // Emptying database 1 must not touch the keys of the load.
  auto client = cluster.client(cluster.leader());
  CHECK(client.ask("SELECT", "1") == "+OK");
  CHECK(client.ask("SET", "k", "v") == "+OK");
  CHECK(client.ask("DBSIZE") == ":1");
  CHECK(client.ask("FLUSHDB") == "+OK");
  CHECK(client.ask("DBSIZE") == ":0");
  CHECK(client.ask("EVAL", "return redis.call('set', KEYS[1], 1)", "1", "by a script") == "+OK");
  const int leader = cluster.leader();
  const std::uint64_t first = first_index(cluster, leader);
  CHECK(eventually(60s, [&] { return first_index(cluster, leader) > first; }));
  CHECK(eventually(60s, [&] { return transactions->transactions() > 100; }));
  check_history(*transactions, cluster);
  check_history(load, cluster);
}

TEST_CASE("a node can return to the last release until the cluster's version has risen",
          "[.upgrade]") {
  OldCluster cluster;
  RecordedLoad load(cluster);
  const auto version = [&] { return cluster.info(2, "raft").value().at("raft_cluster_version"); };
  const auto downgrade = [&] {
    REQUIRE(load.await_writes(1000, 60s));
    cluster.kill(2);
    use_last_release(cluster, 2);
    cluster.start(2);
  };
  cluster.set_settings(1, {{"cluster.auto_upgrade", "false"}});
  for (const int node : cluster.nodes()) upgrade(cluster, node);
  CHECK(cluster.client(2).ask("SESHAT.COMPACT") == "+OK");
  downgrade();
  REQUIRE(cluster.caught_up(60s));
  upgrade(cluster, 2);
  CHECK(version() == cluster_version_to_string(ClusterVersion::kPrevious));
  CHECK_THAT(cluster.log(1), ContainsSubstring("holds the cluster's version back"));
  cluster.set_settings(1, {{"cluster.auto_upgrade", "true"}});
  upgrade(cluster, 1);
  REQUIRE(eventually(
      20s, [&] { return version() == cluster_version_to_string(ClusterVersion::kNewest); }));
  CHECK(eventually(20s, [&] { return cluster.log(2).find("has risen") != std::string::npos; }));
  downgrade();
  CHECK(cluster.process(2).wait(20s) == ExitStatus{1, 0});
  CHECK_THAT(cluster.log(2), ContainsSubstring("use the newer version"));
  use_this_program(cluster, 2);
  cluster.start(2);
  REQUIRE(cluster.caught_up(60s));
  check_history(load, cluster);
}

// Kills `node`, and starts it again when it needs a snapshot.
void send_snapshot_to(Cluster& cluster, int node) {
  cluster.kill(node);
  // A leader keeps 16 MB of its log in memory.
  BulkLoad bulk(cluster, {.keys = 500, .value_bytes = 10'000, .batch = 16});
  REQUIRE(bulk.await_total(2500, 60s));
  bulk.stop();
  cluster.start(node);
  REQUIRE(eventually(60s, [&] {
    const auto info = cluster.info(node, "persistence");
    return info && number(*info, "store_snapshots_installed") > 0;
  }));
  REQUIRE(cluster.caught_up(60s));
  CHECK(bulk.unexpected_replies() == kNone);
  CHECK(bulk.wrong(cluster) == kNone);
}

TEST_CASE("both releases work in one cluster, exchange snapshots, and survive kills",
          "[.upgrade]") {
  OldCluster cluster;
  RecordedLoad load(cluster);
  const int upgraded = cluster.followers().front();
  upgrade(cluster, upgraded);
  for (const int leader : {upgraded, cluster.others(upgraded).front()}) {
    REQUIRE(make_leader(cluster, leader));
    // A node of the other release.
    const int offline = leader == upgraded ? cluster.others(upgraded).back() : upgraded;
    send_snapshot_to(cluster, offline);
    REQUIRE(make_leader(cluster, leader));
    cluster.kill(leader);
    CHECK(cluster.leader_after(leader, 30s) != leader);
    REQUIRE(load.await_writes(200, 30s));
    cluster.start(leader);
    REQUIRE(cluster.caught_up(60s));
    report("node ", leader, " led, ", offline, " got a snapshot");
  }
  for (const int node : cluster.others(upgraded)) upgrade(cluster, node);
  REQUIRE(load.await_writes(200, 30s));
  check_history(load, cluster);
}

TEST_CASE("nodes of both releases can join and leave a cluster of both", "[.upgrade]") {
  OldCluster cluster({.nodes = 3, .spares = 2});
  upgrade(cluster, 1);
  use_this_program(cluster, 4);
  cluster.join(4, 2);
  REQUIRE(cluster.has_members({1, 2, 3, 4}, 60s));
  cluster.join(5, 1);
  REQUIRE(cluster.has_members({1, 2, 3, 4, 5}, 60s));
  REQUIRE(cluster.cluster_client().ask("SET", "written to", "both") == "+OK");
  CHECK(cluster.leave(5, 4).done());
  CHECK(cluster.leave(3, 1).done());
  CHECK(cluster.has_members({1, 2, 4}, 60s));
  CHECK(cluster.cluster_client().ask("GET", "written to") == "both");
}

TEST_CASE("a cluster of the last release restarts with this program without its initial settings",
          "[.upgrade]") {
  OldCluster cluster({.nodes = 1, .spares = 2});
  for (const int node : {2, 3}) cluster.join(node, 1);
  REQUIRE(cluster.has_members({1, 2, 3}));
  REQUIRE(cluster.cluster_client().ask("SET", "written by", "the last release") == "+OK");
  cluster.kill(cluster.nodes());
  for (const int node : cluster.nodes()) {
    use_this_program(cluster, node);
    remove_initial_settings(cluster, node);
  }
  cluster.start_all();
  REQUIRE(cluster.has_members({1, 2, 3}, 60s));
  CHECK(cluster.cluster_client().ask("GET", "written by") == "the last release");
}

TEST_CASE(
    "founders that only ran the last release before they met form a cluster with this program",
    "[.upgrade]") {
  Cluster cluster({.started = false, .settings = kSettings});
  for (const int node : cluster.nodes()) {
    use_last_release(cluster, node);
    cluster.start(node);
    REQUIRE(eventually(20s, [&] { return cluster.info(node, "raft").has_value(); }));
    cluster.kill(node);
    use_this_program(cluster, node);
  }
  cluster.start_all();
  REQUIRE(cluster.settled(60s));
  CHECK(cluster.has_members({1, 2, 3}));
}

}  // namespace
}  // namespace seshat::tests::upgrade_test
