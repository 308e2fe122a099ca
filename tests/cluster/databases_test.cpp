// Databases with real processes: on every node, across restarts and a failover.
#include <string>
#include <vector>

#include "harness.hpp"

namespace seshat::tests::databases_test {

TEST_CASE("databases survive restarts and failovers, also after FLUSHDB and SWAPDB") {
  Cluster cluster;
  REQUIRE(cluster.settled());
  const int leader = cluster.leader();
  {
    auto client = cluster.client(leader);
    CHECK(client.ask("SET", "a", "0") == "+OK");
    CHECK(client.ask("SELECT", "1") == "+OK");
    CHECK(client.ask("SET", "a", "1") == "+OK");
    CHECK(client.ask("SELECT", "2") == "+OK");
    CHECK(client.ask("SET", "a", "2") == "+OK");
    CHECK(client.ask("FLUSHDB") == "+OK");
    CHECK(client.ask("SET", "b", "2") == "+OK");
    CHECK(client.ask("SWAPDB", "0", "1") == "+OK");
  }
  const auto check = [&] {
    auto client = cluster.client(cluster.leader());
    const std::vector<std::string> found = {client.ask("GET", "a"),    client.ask("SELECT", "1"),
                                            client.ask("GET", "a"),    client.ask("SELECT", "2"),
                                            client.ask("EXISTS", "a"), client.ask("GET", "b"),
                                            client.ask("DBSIZE")};
    CHECK(found == std::vector<std::string>{"1", "+OK", "0", "+OK", ":0", "2", ":1"});
  };
  check();
  cluster.kill(leader);
  REQUIRE(cluster.leader_after(leader, 30s) != leader);
  check();
  cluster.start(leader);
  REQUIRE(cluster.caught_up(60s));
  cluster.kill(cluster.nodes());
  cluster.start_all();
  REQUIRE(cluster.caught_up(60s));
  check();
}

}  // namespace seshat::tests::databases_test
