// Restarts: how fast a node with much data starts, and that clients see no error while all nodes are
// restarted.
//
// With FULL_SIZE=1, the data grows to 1 GB:
//   FULL_SIZE=1 make cluster-test TEST='[restart]'
#include <map>
#include <set>
#include <sstream>
#include <string>
#include <vector>

#include "bulk.hpp"
#include "harness.hpp"

namespace seshat::tests::restart_test {
namespace {

// The time from the start of a process to its first answer.
double seconds_to_answer(Cluster& cluster) {
  const auto begin = SteadyClock::now();
  cluster.start(1);
  REQUIRE(cluster.cluster_client(120s).ask("GET", "first") == "write");
  return std::chrono::duration<double>(SteadyClock::now() - begin).count();
}

TEST_CASE("a node with much data starts as fast as one with little, after SIGTERM and kill -9",
          "[restart][alone][nightly]") {
  constexpr std::size_t kValueBytes = 1'000;
  constexpr double kMaxSeconds = 30;  // for 10 GB
  // DATA_MB=10000 needs 30 GB of disk space and half an hour.
  const std::vector<std::size_t> sizes_mb =
      is_full_size() ? std::vector<std::size_t>{100, 300, variable_or("DATA_MB", 1'000)}
                     : std::vector<std::size_t>{10, 40};
  std::vector<double> times;  // the slower of both restarts
  for (const std::size_t size_mb : sizes_mb) {
    Cluster cluster({.nodes = 1});
    REQUIRE(cluster.cluster_client().ask("SET", "first", "write") == "+OK");
    BulkLoad load(cluster, {.keys = size_mb * 1'000, .value_bytes = kValueBytes});
    // Write a fifth of the keys twice.
    REQUIRE(load.await_total(size_mb * 1'200, 40min));
    load.stop();
    cluster.process(1).terminate();
    REQUIRE(cluster.process(1).wait(60s) == ExitStatus{0, 0});
    const double after_stop = seconds_to_answer(cluster);
    // After a kill, at most the contents of the write buffers must be replayed.
    BulkLoad more(cluster, {.keys = 60'000, .value_bytes = kValueBytes, .prefix = "more:"});
    REQUIRE(more.await_total(sized(20'000, 60'000), 60s));
    more.stop();
    cluster.kill(1);
    const double after_kill = seconds_to_answer(cluster);
    times.push_back(std::max(after_stop, after_kill));
    report(size_mb, " MB: serves ", static_cast<int>(after_stop * 1000), " ms after its start, ",
           static_cast<int>(after_kill * 1000), " ms after kill -9; data directory ",
           static_cast<int>(sample_node(cluster, 1).disk_mb), " MB");
    CHECK(load.wrong(cluster) == std::vector<std::string>());
    CHECK(more.wrong(cluster) == std::vector<std::string>());
  }
  const double per_gb = (times.back() - times.front()) * 1'000 /
                        static_cast<double>(sizes_mb.back() - sizes_mb.front());
  const double for_10_gb = times.back() + std::max(per_gb, 0.0) * 10;
  report("each further GB takes ", static_cast<int>(std::max(per_gb, 0.0) * 1000),
         " ms: ", static_cast<int>(for_10_gb * 1000), " ms for 10 GB");
  CHECK(times.back() < 5);
  if (is_full_size()) CHECK(for_10_gb < kMaxSeconds);
}

// ---- Rolling restart ----------------------------------------------------------------------------

// Clients that follow redirects, repeat requests that were not executed, and count the reasons.
class RedirectedClients {
 public:
  explicit RedirectedClients(const Cluster& cluster, int count) {
    for (int i = 0; i < count; ++i) {
      clients_.push_back(std::make_unique<RedirectedClient>(cluster.ports()));
    }
    for (std::size_t i = 0; i < clients_.size(); ++i) {
      clients_[i]->thread = std::thread([this, i] { run(*clients_[i], i); });
    }
  }
  RedirectedClients(const RedirectedClients&) = delete;
  RedirectedClients& operator=(const RedirectedClients&) = delete;
  ~RedirectedClients() { stop(); }

  void stop() {
    stopping_ = true;
    for (const auto& client : clients_) {
      if (client->thread.joinable()) client->thread.join();
    }
  }
  [[nodiscard]] bool await_more(std::uint64_t operations, Milliseconds bound) const {
    const std::uint64_t wanted = done_ + operations;
    return eventually(bound, [&] { return done_ >= wanted; });
  }

  // After stop(): "MOVED", "CLUSTERDOWN", "no connection", ... with the number of times.
  [[nodiscard]] std::map<std::string, std::uint64_t> redirects() const {
    std::map<std::string, std::uint64_t> sum;
    for (const auto& client : clients_) {
      for (const auto& [what, count] : client->redirects) sum[what] += count;
    }
    return sum;
  }
  [[nodiscard]] std::vector<std::string> failures() const {
    std::vector<std::string> all;
    for (const auto& client : clients_) {
      all.insert(all.end(), client->failures.begin(), client->failures.end());
    }
    return all;
  }
  [[nodiscard]] std::uint64_t done() const { return done_; }
  [[nodiscard]] Milliseconds longest() const {
    Milliseconds longest{0};
    for (const auto& client : clients_) longest = std::max(longest, client->longest);
    return longest;
  }

 private:
  static constexpr Milliseconds kReplyTimeout = 5s;

  struct RedirectedClient {
    explicit RedirectedClient(std::vector<Port> ports) : client(std::move(ports)) {}
    ClusterClient client;
    std::map<std::string, std::uint64_t> redirects = {};
    std::vector<std::string> failures = {};
    Milliseconds longest{0};
    std::string value = "(nil)";  // current value of its key
    std::thread thread = {};
  };

  void run(RedirectedClient& client, std::size_t number) {
    const std::string key = "client:" + std::to_string(number);
    for (std::uint64_t i = 0; !stopping_; ++i) {
      const bool writes = i % 2 == 0;
      const std::string value = std::to_string(i);
      const auto begin = SteadyClock::now();
      const std::string reply =
          perform(client, writes ? Arguments{"SET", key, value} : Arguments{"GET", key});
      client.longest = std::max(client.longest, since(begin));
      if (writes && reply == "+OK") client.value = value;
      const std::string& wanted = writes ? "+OK" : client.value;
      if (reply != wanted) {
        client.failures.push_back((writes ? "SET: " : "GET: ") + reply + " for " + wanted);
      }
      ++done_;
    }
  }

  // Returns the reply, or a description of the failure.
  std::string perform(RedirectedClient& client, const Arguments& request) {
    const auto deadline = SteadyClock::now() + 10s;
    while (SteadyClock::now() < deadline) {
      const Attempt made = client.client.attempt(request, kReplyTimeout);
      if (made.outcome == Attempt::Outcome::kAnswered) return made.reply;
      if (made.outcome == Attempt::Outcome::kUnknown) {
        return made.reply.empty() ? "the connection broke" : made.reply;
      }
      const std::string word = made.reply.empty() ? "no connection" : made.reply;
      ++client.redirects[word.substr(0, word.find(' ', word.starts_with('-') ? 0 : 99))];
    }
    return "no node answered";
  }

  std::vector<std::unique_ptr<RedirectedClient>> clients_;
  std::atomic<std::uint64_t> done_{0};
  std::atomic<bool> stopping_{false};
};

TEST_CASE("a rolling restart causes no error for clients that follow redirects", "[restart]") {
  const int rounds = sized(1, 5);
  Cluster cluster;
  REQUIRE(cluster.settled());
  RedirectedClients clients(cluster, 16);
  REQUIRE(clients.await_more(2'000, 30s));
  for (int round = 0; round < rounds; ++round) {
    for (const int node : cluster.nodes()) {
      cluster.process(node).terminate();
      REQUIRE(cluster.process(node).wait(10s) == ExitStatus{0, 0});
      cluster.start(node);
      REQUIRE(cluster.settled());
      REQUIRE(clients.await_more(1'000, 30s));
    }
    // Restart the leader in every round, because it must transfer its leadership.
    const int leader = cluster.leader();
    cluster.process(leader).terminate();
    REQUIRE(cluster.process(leader).wait(10s) == ExitStatus{0, 0});
    cluster.start(leader);
    REQUIRE(cluster.settled());
    REQUIRE(clients.await_more(1'000, 30s));
  }
  clients.stop();
  const std::map<std::string, std::uint64_t> redirects = clients.redirects();
  std::ostringstream met;
  for (const auto& [what, count] : redirects) met << ", " << count << " " << what;
  report(clients.done(), " operations, ", 4 * rounds, " restarts", met.str(), ", ",
         clients.failures().size(), " failed, the longest took ", clients.longest().count(), " ms");
  CHECK(clients.failures() == std::vector<std::string>());
  // Clients may be redirected, find no leader, or fail to connect.
  const std::set<std::string> expected = {"-MOVED", "-CLUSTERDOWN", "no connection"};
  for (const auto& [what, count] : redirects) {
    INFO(count << " times " << what);
    CHECK(expected.contains(what));
  }
  CHECK(redirects.contains("-MOVED"));  // at least one leader was restarted
}

}  // namespace
}  // namespace seshat::tests::restart_test
