// A node that is started from an old copy of its data directory.
#include <filesystem>
#include <string>

#include "harness.hpp"
#include "http.hpp"

namespace seshat::tests::old_disk_test {
namespace {

void copy_directory(const std::filesystem::path& from, const std::filesystem::path& to) {
  std::filesystem::remove_all(to);
  std::filesystem::copy(from, to, std::filesystem::copy_options::recursive);
}

// A follower whose data directory has been copied.
struct Copied {
  explicit Copied(Cluster& of) : cluster(of) {
    REQUIRE(cluster.settled());
    node = cluster.followers().front();
    cluster.kill(node);
    copy_directory(cluster.data_dir(node), cluster.dir() / "copy");
    cluster.start(node);
    REQUIRE(cluster.caught_up());
  }
  void write(int count, const std::string& value) {
    ClusterClient client = cluster.cluster_client();
    for (int i = 0; i < count; ++i) {
      REQUIRE(client.ask("SET", "k" + std::to_string(i), value) == "+OK");
      if (i % 100 == 99) REQUIRE(cluster.caught_up());  // so that no node needs a snapshot
    }
    REQUIRE(cluster.caught_up());
  }
  // Only a leader that has received the node's acknowledgements can notice this.
  void set_back() {
    leader = cluster.leader();
    REQUIRE(leader != node);
    const std::string peer = "raft_group_1_peer_" + std::to_string(node);
    REQUIRE(eventually(10s, [&] {
      return cluster.info(leader, "raft").value_or(Info{})[peer].find(",lag=0,") !=
             std::string::npos;
    }));
    cluster.kill(node);
    copy_directory(cluster.dir() / "copy", cluster.data_dir(node));
    cluster.start(node);
  }

  Cluster& cluster;
  int node = 0;
  int leader = 0;
};

TEST_CASE("a node that is set back to an old copy catches up, and is a member as before") {
  Cluster cluster;
  Copied copied(cluster);
  for (const std::string value : {"first", "second"}) {
    copied.write(50, value);
    copied.set_back();
    REQUIRE(cluster.caught_up());
  }
  CHECK(cluster.log_contains(copied.leader, "a member has forgotten entries"));
  CHECK(cluster.log_contains(copied.leader, "a member has caught up"));
  CHECK(cluster.log_contains(copied.node, "this node has forgotten entries"));
  CHECK(cluster.log_contains(copied.node, "this node has caught up, and votes again"));
  cluster.kill(copied.leader);
  CHECK(cluster.cluster_client().ask("SET", "with", "its vote") == "+OK");
  CHECK_THAT(cluster.cluster_client().ask("GET", "k49"), ContainsSubstring("second"));
}

TEST_CASE("a node that is set back has no vote until it has caught up, also after a restart") {
  HttpNodes nodes({{"raft.snapshot_interval_bytes", "1000000"},
                   {"raft.max_log_size_bytes", "2000000"},
                   {"raft.snapshot_max_mb_per_sec", "1"}});
  Cluster& cluster = nodes.cluster;
  Copied copied(cluster);
  const int node = copied.node;
  copied.write(500, std::string(64'000, 'v'));  // the snapshot would take half a minute
  REQUIRE(eventually(20s, [&] {
    return cluster.figure(cluster.leader(), "raft", "raft_group_1_first_index") > 20;
  }));
  copied.set_back();
  REQUIRE(cluster.log_contains(node, "receiving a snapshot"));
  REQUIRE(cluster.log_contains(node, "this node has forgotten entries"));

  const int third = 6 - node - copied.leader;
  const std::string missing = "node " + std::to_string(node) + " has forgotten entries";
  const auto says = [&](int at, const std::string& path, const std::string& text) {
    return eventually(20s, [&] {
      const HttpResponse response = nodes.ask(at, path);
      return response.status == 503 && response.body.find(text) != std::string::npos;
    });
  };
  cluster.kill(third);
  CHECK(says(copied.leader, "/ready", missing));
  cluster.kill({copied.leader, node});
  cluster.start(third);
  cluster.start(node);
  CHECK(says(third, "/health", missing));
  CHECK(says(node, "/health", missing));
  CHECK_FALSE(eventually(2s, [&] { return cluster.leader_now().has_value(); }));

  cluster.kill(third);
  for (const int other : cluster.others(node)) {
    cluster.set_settings(other, {});  // no limit for snapshots
    cluster.start(other);
  }
  REQUIRE(cluster.caught_up(60s));
  CHECK(nodes.answers(node, "/ready", 200));
}

}  // namespace
}  // namespace seshat::tests::old_disk_test
