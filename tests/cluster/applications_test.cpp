// Programs that were written for Redis: they know one address or several Sentinels, and treat
// MOVED as an error.
#include <algorithm>
#include <atomic>
#include <optional>
#include <string>
#include <thread>
#include <vector>

#include "bulk.hpp"
#include "harness.hpp"

namespace seshat::tests::applications_test {
namespace {

ClusterOptions for_applications() {
  return {.settings = {{"node.profile", "\"applications\""}, {"storage.memory_mb", "256"}}};
}

bool is_refusal(const std::string& reply) {
  return reply.starts_with("-MOVED") || reply.starts_with("-CLUSTERDOWN") ||
         reply.starts_with("-NOQUORUM");
}

// The address that a node names as the master, as "host port".
std::string master_at(const Cluster& cluster, int node) {
  return cluster.client(node).ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "any");
}

std::string address_of(const Cluster& cluster, int node) {
  return "127.0.0.1 " + std::to_string(cluster.port(node));
}

// As clients for Redis do, it connects again after its connection has ended.
class Application {
 public:
  explicit Application(int port) : port_(port) {}
  // Nothing: the connection ended before the reply.
  std::optional<std::string> ask(const Arguments& request) {
    try {
      if (!client_) client_.emplace(port_, 30s);
      return client_->pipeline({request}).front();
    } catch (const ConnectionError&) {
      client_.reset();
      return std::nullopt;
    }
  }

 private:
  int port_;
  std::optional<Client> client_;
};

}  // namespace

TEST_CASE("with the profile for applications, any client stores 16 MB on any node", "[alone]") {
  Cluster cluster(for_applications());
  (void)cluster.leader();
  const std::string page(16 << 20, 'p');
  const std::string key(8192, 'k');
  for (const int node : cluster.nodes()) {
    Client client(cluster.port(node), 60s);
    CHECK(client.ask("SET", key, page) == "+OK");
    CHECK(client.ask("GET", key) == page);
    CHECK(client.ask("SET", key + "k", "v") ==
          "-ERR key too large: limits.max_key_size_bytes is 8192");
    CHECK(client.ask("SET", "k", page + "p") ==
          "-ERR value too large: limits.max_value_size_bytes is 16777216");
  }
}

TEST_CASE("a pipeline of reads is answered by a follower where large values are allowed") {
  Cluster cluster(for_applications());
  Client client = cluster.client(cluster.others(cluster.leader()).front());
  REQUIRE(client.ask("SET", "k", "v") == "+OK");
  const std::vector<std::string> replies =
      client.pipeline(std::vector<Arguments>(2000, {"GET", "k"}));
  CHECK(std::count(replies.begin(), replies.end(), "v") == 2000);
}

// A write that is under way when the leader dies may have happened. Its client then loses its connection, as if
// a Redis server had died.
TEST_CASE("clients of other nodes wait for the next leader when theirs is killed") {
  Cluster cluster(for_applications());
  REQUIRE(cluster.settled());
  const int leader = cluster.leader();
  std::atomic<bool> stopping{false};
  std::atomic<int> refused{0};
  std::atomic<int> ended{0};
  std::atomic<int> done{0};
  std::vector<std::thread> clients;
  for (const int node : cluster.others(leader)) {
    clients.emplace_back([&, node] {
      Application client(cluster.port(node));
      while (!stopping) {
        for (const std::string command : {"INCR", "GET"}) {
          const std::optional<std::string> reply = client.ask({command, "n"});
          if (!reply) {
            ++ended;
          } else {
            ++(reply->starts_with("-") ? refused : done);
          }
        }
      }
    });
  }
  CHECK(eventually(20s, [&] { return done > 200; }));
  cluster.kill(leader);
  const int before = done;
  CHECK(eventually(20s, [&] { return done > before + 200; }));
  stopping = true;
  for (std::thread& client : clients) client.join();
  CHECK(refused + ended <= 2);  // one write of each client
}

// As in a rolling upgrade, where the operator moves the leader first. Node 1 has a slow disk, so its
// successor has the last writes before node 1 can answer them.
TEST_CASE("a change of leader without a failure refuses no request of an application") {
  ClusterOptions options = for_applications();
  options.started = false;
  options.settings["raft.election_timeout_max_ms"] = "4000";  // a leader waits for half of it
  Cluster cluster(options);
  cluster.set_variables(1, {{"LD_PRELOAD", shim("slow_fsync")}, {"SESHAT_FSYNC_DELAY_MS", "20"}});
  cluster.start_all();
  REQUIRE(cluster.caught_up());
  std::atomic<bool> stopping{false};
  std::atomic<int> refused{0};
  std::atomic<int> done{0};
  std::vector<std::thread> clients;
  for (const int node : cluster.nodes()) {
    clients.emplace_back([&, node] {
      Application client(cluster.port(node));
      while (!stopping) {
        const std::optional<std::string> reply = client.ask({"INCR", "n"});
        refused += !reply || is_refusal(*reply) ? 1 : 0;
        ++done;
      }
    });
  }
  for (int change = 0; change < 6; ++change) {
    CHECK(make_leader(cluster, cluster.followers().front()));
    const int before = done;
    CHECK(eventually(20s, [&] { return done > before + 50; }));
  }
  stopping = true;
  for (std::thread& client : clients) client.join();
  CHECK(refused == 0);
}

TEST_CASE("a node that is stopped ends soon, and applications get no error that they don't know") {
  Cluster cluster(for_applications());
  REQUIRE(cluster.caught_up());
  const int leader = cluster.leader();
  for (const int node : {cluster.others(leader).front(), leader}) {
    std::atomic<int> refused{0};
    std::atomic<int> done{0};
    std::vector<std::thread> clients;
    for (int i = 0; i < 8; ++i) {
      clients.emplace_back([&] {
        Application client(cluster.port(node));
        while (const auto reply = client.ask({"INCR", "n"})) {
          ++(is_refusal(*reply) ? refused : done);
        }
      });
    }
    CHECK(eventually(20s, [&] { return done > 100; }));
    const auto start = SteadyClock::now();
    cluster.process(node).terminate();
    CHECK(cluster.process(node).wait(10s) == ExitStatus{0, 0});
    CHECK(since(start) < 4s);  // before the node's own time limit
    for (std::thread& client : clients) client.join();
    CHECK(refused == 0);
    cluster.start(node);
    REQUIRE(cluster.caught_up(60s));
  }
}

TEST_CASE("without a majority, clients of an application get NOQUORUM", "[waits]") {
  Cluster cluster(for_applications());
  const int leader = cluster.leader();
  Application client(cluster.port(cluster.others(leader).front()));
  REQUIRE(client.ask({"SET", "k", "v"}) == "+OK");
  cluster.kill({leader, cluster.others(leader).back()});
  CHECK(eventually(
      20s, [&] { return client.ask({"SET", "k", "v"}).value_or("").starts_with("-NOQUORUM"); }));
  CHECK(eventually(20s,
                   [&] { return master_at(cluster, cluster.others(leader).front()) == "(nil)"; }));
}

TEST_CASE("every node is a Sentinel: it names the leader, and the next one when that dies") {
  Cluster cluster;
  const int leader = cluster.leader();
  REQUIRE(cluster.caught_up());
  for (const int node : cluster.nodes()) {
    CHECK(master_at(cluster, node) == address_of(cluster, leader));
    CHECK_THAT(cluster.client(node).ask("ROLE"), StartsWith(node == leader ? "master " : "slave "));
  }
  cluster.kill(leader);
  const int asked = cluster.others(leader).front();
  CHECK(eventually(20s, [&] {
    const std::string master = master_at(cluster, asked);
    return master != "(nil)" && master != address_of(cluster, leader);
  }));
  const int next = cluster.leader();
  CHECK(master_at(cluster, asked) == address_of(cluster, next));
  CHECK_THAT(cluster.client(next).ask("ROLE"), StartsWith("master "));
}

}  // namespace seshat::tests::applications_test
