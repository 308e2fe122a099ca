// Clients that cache values (CLIENT TRACKING), on every node of a real cluster.
#include <algorithm>
#include <cstdint>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "harness.hpp"

namespace seshat::tests::tracking_test {
namespace {

// Caches what it reads, and forgets what its node tells it to forget.
class CachingClient {
 public:
  explicit CachingClient(Client client) : client_(std::move(client)) {
    (void)client_.ask("HELLO", "3");
    REQUIRE(ask({"CLIENT", "TRACKING", "ON"}) == "+OK");
  }
  std::string get(const std::string& key) {
    const auto known = cache_.find(key);
    if (known != cache_.end()) return known->second;
    std::string value = ask({"GET", key});
    if (!is_error(value)) cache_[key] = value;
    return value;
  }
  // Reads it as a part of a transaction, which the leader executes.
  std::string get_by_transaction(const std::string& key) {
    (void)ask({"MULTI"});
    (void)ask({"GET", key});
    std::string value = ask({"EXEC"});
    cache_[key] = value;
    return value;
  }
  // Whether it may still cache something.
  [[nodiscard]] bool is_empty() { return cache().empty(); }
  // What it has cached, after it has read all messages that came so far.
  const std::map<std::string, std::string>& cache() {
    (void)ask({"PING"});
    return cache_;
  }

 private:
  // Returns the reply. Messages may come before it.
  std::string ask(const Arguments& request) {
    client_.send(request);
    for (;;) {
      const resp::Value value = client_.receive_value();
      const bool is_message = value.elements.size() == 2 && value.elements[0].text == "invalidate";
      if (!is_message) return text_of(value);
      if (value.elements[1].elements.empty()) cache_.clear();
      for (const resp::Value& key : value.elements[1].elements) cache_.erase(key.text);
    }
  }

  Client client_;
  std::map<std::string, std::string> cache_;
};

constexpr int kKeys = 10;

std::string name(int number) { return "k" + std::to_string(number % kKeys); }

// Whether all clients have either forgotten a key or cached its last value.
bool agree(Cluster& cluster, std::vector<CachingClient>& readers) {
  std::map<std::string, std::string> values;
  for (int i = 0; i < kKeys; ++i) values[name(i)] = cluster.cluster_client().ask("GET", name(i));
  return std::ranges::all_of(readers, [&](CachingClient& reader) {
    return eventually(10s, [&] {
      return std::ranges::all_of(reader.cache(), [&](const auto& cached) {
        return cached.second == values.at(cached.first);
      });
    });
  });
}

}  // namespace

TEST_CASE("no client keeps an old value, whichever nodes read and write", "[tracking]") {
  Cluster cluster({.settings = {{"client.mode", "\"standalone\""}}});
  (void)cluster.leader();
  std::vector<CachingClient> readers;
  std::vector<Client> writers;
  for (const int node : cluster.nodes()) {
    readers.emplace_back(cluster.client(node));
    readers.emplace_back(cluster.client(node));
    writers.push_back(cluster.client(node));
  }
  for (int i = 0; i < 1000; ++i) {
    writers[static_cast<std::size_t>(i) % writers.size()].send({"INCR", name(i * 7)});
    for (std::size_t reader = 0; reader < readers.size(); ++reader) {
      const std::string key = name(i + static_cast<int>(reader));
      (void)(i % 10 == 0 ? readers[reader].get_by_transaction(key) : readers[reader].get(key));
    }
    REQUIRE(writers[static_cast<std::size_t>(i) % writers.size()].receive().starts_with(':'));
  }
  CHECK(agree(cluster, readers));
}

TEST_CASE("no client keeps an old value when the leader is killed", "[tracking]") {
  Cluster cluster({.settings = {{"client.mode", "\"standalone\""}}});
  REQUIRE(cluster.settled());
  const int leader = cluster.leader();
  std::vector<CachingClient> readers;
  std::vector<Client> writers;
  for (const int node : cluster.others(leader)) {
    readers.emplace_back(cluster.client(node));
    writers.push_back(cluster.client(node));
  }
  int written = 0;
  for (int i = 0; i < 1000; ++i) {
    Client& writer = writers[static_cast<std::size_t>(i) % writers.size()];
    writer.send({"INCR", name(i * 7)});
    if (i == 500) cluster.kill(leader);
    for (CachingClient& reader : readers) (void)reader.get(name(i));
    if (!is_error(writer.receive())) ++written;
  }
  CHECK(written > 900);
  CHECK(agree(cluster, readers));
}

// Other nodes may acknowledge writes that this node does not receive.
TEST_CASE("clients of a node that is cut off forget everything", "[tracking]") {
  Cluster cluster({.settings = {{"client.mode", "\"standalone\""}}});
  const int leader = cluster.leader();
  const std::vector<int> followers = cluster.others(leader);
  const int alone = GENERATE(0, 1) == 0 ? leader : followers[0];
  CachingClient reader(cluster.client(alone));
  REQUIRE(cluster.client(leader).ask("SET", "k1", "v") == "+OK");
  const auto caches = [&] { return reader.get("k1") == "v" && !reader.is_empty(); };
  REQUIRE(eventually(10s, caches));
  for (const int node : cluster.others(alone)) cluster.pause(node);
  CHECK(eventually(15s, [&] { return reader.is_empty(); }));
  for (const int node : cluster.others(alone)) cluster.resume(node);
  CHECK(eventually(15s, caches));
}

// The others compact their logs while this node is paused, so that it needs a snapshot.
TEST_CASE("no client keeps an old value when its node gets a snapshot", "[tracking]") {
  Cluster cluster({.settings = {{"client.mode", "\"standalone\""},
                                {"raft.snapshot_interval_entries", "1000"},
                                {"raft.snapshot_interval_bytes", "1000000"},
                                {"raft.max_log_size_bytes", "1000000"}}});
  const int leader = cluster.leader();
  const int node = cluster.others(leader).front();
  std::vector<CachingClient> readers;
  readers.emplace_back(cluster.client(node));
  Client writer = cluster.client(leader);
  REQUIRE(writer.ask("SET", name(1), "old") == "+OK");
  REQUIRE(eventually(10s, [&] { return readers[0].get(name(1)) == "old"; }));
  const std::uint64_t applied = cluster.figure(node, "raft", "raft_group_1_applied_index");
  cluster.pause(node);
  REQUIRE(writer.ask("SET", name(1), "new") == "+OK");
  // More than the leader keeps in memory.
  REQUIRE(eventually(60s, [&] {
    (void)writer.pipeline(std::vector<Arguments>(500, {"SET", "other", std::string(4'000, 'x')}));
    return cluster.figure(leader, "raft", "raft_group_1_first_index") > applied + 10'000;
  }));
  cluster.resume(node);
  REQUIRE(eventually(
      60s, [&] { return cluster.figure(node, "persistence", "store_snapshots_installed") > 0; }));
  CHECK(agree(cluster, readers));
}

}  // namespace seshat::tests::tracking_test
