// Queues with real processes: while leaders are killed, no element is lost or goes to two clients.
#include <atomic>
#include <cstddef>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "harness.hpp"

namespace seshat::tests::queues_test {

namespace {

// What workers have received, and pushers have pushed.
struct Ledger {
  std::mutex mutex;
  std::map<std::string, int> received;
  std::set<std::string> acknowledged;
  std::set<std::string> perhaps_pushed;
  std::size_t perhaps_taken = 0;
};

// Waits for elements until it gets one that says "stop".
void work(Cluster& cluster, Ledger& ledger) {
  ClusterClient client = cluster.cluster_client();
  for (;;) {
    const std::optional<std::string> reply =
        client.try_once({"BLMOVE", "queue", "done", "LEFT", "LEFT", "1"});
    const std::lock_guard lock(ledger.mutex);
    if (!reply) ++ledger.perhaps_taken;
    if (!reply || reply == "(nil)") continue;
    if (*reply == "stop") return;
    ++ledger.received[*reply];
  }
}

}  // namespace

TEST_CASE("a client on any node gets what is pushed on another") {
  ClusterOptions options;
  options.settings = {{"client.mode", "\"standalone\""}};
  Cluster cluster(options);
  REQUIRE(cluster.settled());
  const int leader = cluster.leader();
  const int follower = cluster.others(leader).front();
  auto waiting = cluster.client(follower);
  auto second = cluster.client(leader);
  auto pusher = cluster.client(follower);
  waiting.send({"BLPOP", "queue", "20"});
  CHECK(pusher.ask("PING") == "+PONG");
  CHECK(pusher.ask("RPUSH", "queue", "a") == ":1");
  CHECK(waiting.receive() == "queue a");
  second.send({"BLPOP", "queue", "20"});
  CHECK(pusher.ask("RPUSH", "queue", "b") == ":1");
  CHECK(second.receive() == "queue b");
}

// The profile allows such large values that the reply to BLPOP could fill the output buffer.
TEST_CASE("a worker that dies while it waits is forgotten, and takes no element") {
  Cluster cluster({.nodes = 1,
                   .settings = {{"node.profile", "\"applications\""},
                                {"storage.memory_mb", "256"},
                                {"node.threads", GENERATE("1", "3")}}});
  REQUIRE(cluster.leader() == 1);
  Client client = cluster.client(1);
  const auto blocked = [&] { return cluster.figure(1, "clients", "blocked_clients"); };
  for (const std::string next : {"", "PING\r\n"}) {  // sent while BLPOP waits
    INFO(next);
    {
      Client worker = cluster.client(1);
      worker.send_raw("BLPOP queue 0\r\n");
      REQUIRE(eventually(10s, [&] { return blocked() == 1; }));
      worker.send_raw(next);
    }
    CHECK(eventually(10s, [&] { return blocked() == 0; }));
  }
  CHECK(client.ask("RPUSH", "queue", "a") == ":1");
  CHECK(client.ask("LLEN", "queue") == ":1");
}

// Returns clients that wait for elements of "queue" on `node`.
std::vector<std::unique_ptr<Client>> waiting_clients(const Cluster& cluster, int node,
                                                     std::size_t count) {
  std::vector<std::unique_ptr<Client>> clients;
  while (clients.size() < count) {
    clients.push_back(std::make_unique<Client>(cluster.port(node)));
    clients.back()->send({"BLPOP", "queue", "60"});
  }
  REQUIRE(
      eventually(10s, [&] { return cluster.figure(node, "clients", "blocked_clients") == count; }));
  // If the leader failed during the first attempt of a client, the outcome would be unknown. This
  // write comes after these attempts, so they have ended when it is answered.
  REQUIRE(cluster.client(node).ask("SET", "k", "v") == "+OK");
  return clients;
}

TEST_CASE("clients wait on followers while the leader ends, and then get one element each") {
  Cluster cluster({.settings = {{"client.mode", "\"standalone\""}}});
  REQUIRE(cluster.settled());
  const int leader = cluster.leader();
  const bool is_killed = GENERATE(true, false);
  INFO((is_killed ? "kill -9" : "SIGTERM"));
  const auto on_leader = waiting_clients(cluster, leader, 2);
  std::vector<std::unique_ptr<Client>> on_followers;
  for (const int follower : cluster.others(leader)) {
    for (auto& client : waiting_clients(cluster, follower, 2)) {
      on_followers.push_back(std::move(client));
    }
  }
  is_killed ? cluster.kill(leader) : cluster.process(leader).terminate();
  for (const auto& client : on_leader) {
    if (!is_killed) CHECK_THAT(client->receive(), StartsWith("-CLUSTERDOWN this node is stopping"));
    CHECK(client->is_closed());
  }
  Client pusher = cluster.client(cluster.leader_after(leader, 30s));
  CHECK(pusher.ask("RPUSH", "queue", "a", "b") == ":2");
  CHECK_THAT(pusher.ask("RPUSH", "queue", "c"), StartsWith(":"));
  CHECK_THAT(pusher.ask("RPUSH", "queue", "d"), StartsWith(":"));
  std::multiset<std::string> received;
  for (const auto& client : on_followers) received.insert(client->receive());
  CHECK(received == std::multiset<std::string>{"queue a", "queue b", "queue c", "queue d"});
  CHECK(pusher.ask("LLEN", "queue") == ":0");
}

TEST_CASE("clients that wait on a former leader take nothing, and are redirected") {
  Cluster cluster;
  REQUIRE(cluster.settled());
  const int leader = cluster.leader();
  const auto clients = waiting_clients(cluster, leader, 2);
  cluster.pause(leader);
  const int next = cluster.leader_after(leader, 30s);
  Client pusher = cluster.client(next);
  CHECK(pusher.ask("RPUSH", "queue", "a", "b") == ":2");
  cluster.resume(leader);
  for (const auto& client : clients) {
    CHECK_THAT(client->receive(), StartsWith("-MOVED ") && EndsWith(cluster.client_addr(next)));
  }
  CHECK(pusher.ask("LRANGE", "queue", "0", "-1") == "a b");
}

TEST_CASE("workers receive each element once while leaders are killed") {
  Cluster cluster;
  REQUIRE(cluster.settled());
  Ledger ledger;
  constexpr int kWorkers = 4;
  constexpr int kElements = 600;
  std::vector<std::thread> workers;
  for (int i = 0; i < kWorkers; ++i) workers.emplace_back([&] { work(cluster, ledger); });
  std::thread pusher([&] {
    ClusterClient client = cluster.cluster_client();
    for (int i = 0; i < kElements; ++i) {
      const std::string element = "e" + std::to_string(i);
      const auto reply = client.try_once({"RPUSH", "queue", element});
      const std::lock_guard lock(ledger.mutex);
      (reply ? ledger.acknowledged : ledger.perhaps_pushed).insert(element);
    }
  });
  for (int round = 0; round < 2; ++round) {
    const int leader = cluster.leader();
    cluster.kill(leader);
    REQUIRE(cluster.leader_after(leader, 30s) != leader);
    cluster.start(leader);
    REQUIRE(cluster.caught_up(60s));
  }
  pusher.join();
  ClusterClient client = cluster.cluster_client();
  // The reply with a "stop" may be lost, so more are pushed until all workers have ended.
  std::atomic<bool> have_ended = false;
  std::thread stopper([&] {
    while (!have_ended) (void)client.ask("RPUSH", "queue", "stop");
  });
  for (std::thread& worker : workers) worker.join();
  have_ended = true;
  stopper.join();

  std::size_t lost = 0;
  for (const auto& [element, count] : ledger.received) {
    INFO(element);
    CHECK(count == 1);
    CHECK((ledger.acknowledged.contains(element) || ledger.perhaps_pushed.contains(element)));
  }
  for (const std::string& element : ledger.acknowledged) {
    lost += ledger.received.contains(element) ? 0U : 1U;
    // BLMOVE keeps even those whose client got no answer.
    CHECK(client.ask("LPOS", "done", element) != "(nil)");
  }
  CHECK(lost <= ledger.perhaps_taken);
  CHECK(ledger.received.size() > kElements / 2);
}

}  // namespace seshat::tests::queues_test
