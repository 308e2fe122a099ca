// I/O threads (node.threads) do not change the behavior for clients.
#include <sys/socket.h>
#ifdef __linux__
#include <sched.h>
#endif

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <filesystem>
#include <fstream>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <thread>
#include <vector>

#include "harness.hpp"
#include "load.hpp"

namespace seshat::tests::threads_test {
namespace {

ClusterOptions one_node(int threads) {
  return {.nodes = 1, .settings = {{"node.threads", std::to_string(threads)}}};
}

// The names of all threads of the process.
std::multiset<std::string> thread_names(const Process& process) {
  std::multiset<std::string> names;
  const std::filesystem::path tasks = "/proc/" + std::to_string(process.pid()) + "/task";
  for (const auto& task : std::filesystem::directory_iterator(tasks)) {
    std::string name = read_text(task.path() / "comm");
    if (name.ends_with('\n')) name.pop_back();
    names.insert(std::move(name));
  }
  return names;
}

TEST_CASE("node.threads = 3 starts two I/O threads, and 1 starts none") {
  if (skips(std::filesystem::exists("/proc/self/task") ? std::nullopt
                                                       : std::optional("needs Linux"))) {
    return;
  }
  const int threads = GENERATE(1, 3);
  Cluster cluster(one_node(threads));
  REQUIRE(cluster.cluster_client().ask("PING") == "+PONG");
  CHECK(cluster.figure(1, "server", "io_threads_active") == (threads > 1 ? 1U : 0U));
  for (int loop = 1; loop <= 3; ++loop) {  // a thread names itself when it begins to run
    const std::string name = "seshat-io-" + std::to_string(loop);
    const std::size_t expected = loop < threads ? 1 : 0;
    CHECK(
        eventually(10s, [&] { return thread_names(cluster.process(1)).count(name) == expected; }));
  }
}

// How often the thread with this name has gone to sleep, or 0 if there is none.
std::uint64_t sleeps_of(const Process& process, std::string_view name) {
  const std::filesystem::path tasks = "/proc/" + std::to_string(process.pid()) + "/task";
  for (const auto& task : std::filesystem::directory_iterator(tasks)) {
    if (read_text(task.path() / "comm") != std::string(name) + '\n') continue;
    static constexpr std::string_view kKey = "\nvoluntary_ctxt_switches:";
    const std::string status = read_text(task.path() / "status");
    const std::size_t at = status.find(kKey);
    REQUIRE(at != std::string::npos);
    return std::stoull(status.substr(at + kKey.size()));
  }
  return 0;
}

TEST_CASE("the peer timer of an idle cluster wakes up only twice a second", "[waits]") {
  if (skips(std::filesystem::exists("/proc/self/task") ? std::nullopt
                                                       : std::optional("needs Linux"))) {
    return;
  }
  Cluster cluster;
  for (int node = 1; node <= 3; ++node) {
    const Process& process = cluster.process(node);
    REQUIRE(eventually(20s, [&] { return sleeps_of(process, "peer-timer") != 0; }));
    // The cluster may not be idle yet. If it is, six wake-ups take three seconds. Otherwise, there
    // are ten per second.
    CHECK(eventually(20s, [&] {
      const auto start = SteadyClock::now();
      const std::uint64_t before = sleeps_of(process, "peer-timer");
      const auto six_more = [&] { return sleeps_of(process, "peer-timer") >= before + 6; };
      return eventually(10s, six_more) && since(start) > 2s;
    }));
  }
}

// Every reply identifies its request, and each connection has its own keys.
std::vector<Arguments> numbered_requests(int connection, int count) {
  const std::string key = "order-" + std::to_string(connection);
  std::vector<Arguments> requests;
  for (int i = 0; i < count; ++i) {
    const std::string text = std::to_string(i);
    requests.push_back({"SET", key, text});
    requests.push_back({"GET", key});
    requests.push_back({"ECHO", text});
  }
  return requests;
}

bool answers_in_order(const std::vector<std::string>& replies) {
  for (std::size_t i = 0; i < replies.size(); ++i) {
    if (replies[i] != (i % 3 == 0 ? "+OK" : std::to_string(i / 3))) return false;
  }
  return true;
}

TEST_CASE("16 concurrent connections receive their replies in order, for any node.threads") {
  constexpr int kConnections = 16;
  constexpr int kCount = 1000;
  Cluster cluster(one_node(GENERATE(1, 2, 3)));
  REQUIRE(cluster.cluster_client().ask("SET", "k", "v") == "+OK");
  std::vector<std::vector<std::string>> replies(kConnections);
  std::vector<std::thread> threads;
  for (int i = 0; i < kConnections; ++i) {
    threads.emplace_back([&cluster, &got = replies[static_cast<std::size_t>(i)], i] {
      try {
        got = cluster.client(1).pipeline(numbered_requests(i, kCount));
      } catch (const ConnectionError& error) {
        got = {error.what()};
      }
    });
  }
  for (std::thread& thread : threads) thread.join();
  for (const auto& got : replies) {
    CHECK(got.size() == 3 * kCount);
    CHECK(answers_in_order(got));
  }
}

TEST_CASE(
    "clients that disconnect with requests in progress leave nothing behind, for any "
    "node.threads") {
  Cluster cluster(one_node(GENERATE(1, 2, 3)));
  REQUIRE(cluster.cluster_client().ask("SET", "large", std::string(65'536, 'v')) == "+OK");
  std::string bytes;
  for (int i = 0; i < 100; ++i) {
    bytes += Client::encoded({"SET", "k", std::to_string(i)}) + Client::encoded({"GET", "large"});
  }
  for (int i = 0; i < 200; ++i) {
    Client client = cluster.client(1);
    client.send_raw(bytes);
    if (i % 2 == 0) CHECK(client.receive() == "+OK");
  }
  const auto own_alone = [&] { return cluster.figure(1, "clients", "connected_clients") == 1; };
  CHECK(eventually(10s, own_alone));
  CHECK(cluster.client(1).ask("GET", "k") != "(nil)");
}

TEST_CASE("a client that has closed its sending side gets all replies, for any node.threads") {
  Cluster cluster(one_node(GENERATE(1, 2, 3)));
  REQUIRE(cluster.cluster_client().ask("SET", "k", "v") == "+OK");
  Client client = cluster.client(1);
  std::string bytes;
  for (int i = 0; i < 1000; ++i) bytes += Client::encoded({"ECHO", std::to_string(i)});
  client.send_raw(bytes);
  REQUIRE(::shutdown(client.fd(), SHUT_WR) == 0);
  for (int i = 0; i < 1000; ++i) REQUIRE(client.receive() == std::to_string(i));
  CHECK(client.is_closed());
}

TEST_CASE("QUIT is answered after all earlier requests, for any node.threads") {
  Cluster cluster(one_node(GENERATE(1, 2, 3)));
  REQUIRE(cluster.cluster_client().ask("SET", "k", "v") == "+OK");
  Client client = cluster.client(1);
  client.send_raw("SET k w\r\nGET k\r\nQUIT\r\nPING\r\n");
  CHECK(client.receive() == "+OK");
  CHECK(client.receive() == "w");
  CHECK(client.receive() == "+OK");
  CHECK(client.is_closed());
}

TEST_CASE("writes in progress on 30 connections at SIGTERM are all answered, for any node.threads",
          "[waits]") {
  constexpr std::uint64_t kConnections = 30;
  const TemporaryDir dir;
  const std::filesystem::path slow = dir.path() / "disk-is-slow";
  ClusterOptions options = one_node(GENERATE(1, 2, 3));
  options.variables = {{"LD_PRELOAD", shim("slow_fsync")},
                       {"SESHAT_FSYNC_DELAY_MS", "500"},
                       {"SESHAT_FSYNC_DELAY_WHILE", slow.string()}};
  Cluster cluster(options);
  REQUIRE(cluster.cluster_client().ask("SET", "k", "v") == "+OK");
  std::vector<Client> clients;
  for (std::uint64_t i = 0; i < kConnections; ++i) {
    clients.push_back(cluster.client(1));
    REQUIRE(clients.back().ask("PING") == "+PONG");
  }
  write_text(slow, "");
  for (Client& client : clients) client.send({"SET", "under", "way"});
  REQUIRE(eventually(2s, [&] {
    return cluster.figure(1, "raft", "raft_group_1_waiting_requests") == kConnections;
  }));
  cluster.process(1).terminate();
  for (Client& client : clients) CHECK(client.receive() == "+OK");
  std::filesystem::remove(slow);  // otherwise, the process needs many slow fsyncs to stop
  for (Client& client : clients) CHECK(client.is_closed());
  CHECK(cluster.process(1).wait(5s) == ExitStatus{0, 0});
}

#ifdef __linux__
// As long as this object exists, new processes of this thread run on a single core.
class OnOneCore {
 public:
  OnOneCore() {
    REQUIRE(sched_getaffinity(0, sizeof before_, &before_) == 0);
    cpu_set_t one;
    CPU_ZERO(&one);
    CPU_SET(sched_getcpu(), &one);
    REQUIRE(sched_setaffinity(0, sizeof one, &one) == 0);
  }
  ~OnOneCore() { (void)sched_setaffinity(0, sizeof before_, &before_); }
  OnOneCore(const OnOneCore&) = delete;
  OnOneCore& operator=(const OnOneCore&) = delete;

 private:
  cpu_set_t before_{};
};

TEST_CASE("nodes that share a core batch writes", "[alone]") {
  std::uint64_t ran_ns = 0;
  std::ifstream("/proc/self/schedstat") >> ran_ns;
  if (skips(ran_ns != 0 ? std::nullopt
                        : std::optional("this kernel does not count how long threads wait"))) {
    return;
  }
  std::optional<Cluster> cluster;
  {
    const OnOneCore here;
    cluster.emplace();
  }
  const auto figure = [&](int node, const char* name) {
    return cluster->figure(node, "raft", name);
  };
  // Of all nodes, because an election may happen on a busy core.
  const auto gathered = [&] {
    std::uint64_t rounds = 0;
    for (int node = 1; node <= 3; ++node) rounds += figure(node, "raft_delayed_batches");
    return rounds;
  };
  const auto answers = [&](int node) { return cluster->info(node, "raft").has_value(); };
  // The number of nodes for which the leader reports `what`.
  const auto peers_with = [&](std::string_view what) {
    std::size_t count = 0;
    for (const int node : cluster->nodes()) {
      const std::optional<Info> raft = cluster->info(node, "raft");
      for (const auto& [key, value] : raft.value_or(Info{})) {
        if (key.starts_with("raft_group_1_peer_") && value.find(what) != std::string::npos) ++count;
      }
    }
    return count;
  };
  REQUIRE(eventually(30s, [&] {
    const std::vector<int> nodes = cluster->nodes();
    return std::all_of(nodes.begin(), nodes.end(), answers);
  }));
  Writers writers(*cluster, 24);
  CHECK(eventually(30s, [&] { return gathered() >= 20; }));
  CHECK(eventually(30s, [&] { return figure(cluster->leader(), "raft_short_of_cpu") == 1; }));
  CHECK(eventually(
      30s, [&] { return cluster->client(cluster->leader()).ask("WAIT", "2", "0") == ":2"; }));
  REQUIRE(writers.await_more(1000, 30s));
  writers.stop();
  CHECK(writers.unexpected_replies().empty());
  CHECK(lost(*cluster, writers.acknowledged()).empty());
  CHECK(eventually(10s, [&] { return peers_with(",lag=0,") == 2; }));

  // The leader stops waiting for further writes when a single client is left.
  ClusterClient client = cluster->cluster_client();
  const auto write = [&](int times) {
    for (int i = 0; i < times; ++i) REQUIRE(client.ask("SET", "k", std::to_string(i)) == "+OK");
    return gathered();
  };
  const std::uint64_t rounds = write(50);
  CHECK(write(50) == rounds);
  // Without requests the loop rarely wakes up: 100 times take it seconds.
  for (int node = 1; node <= 3; ++node) {
    const Process& process = cluster->process(node);
    REQUIRE(sleeps_of(process, "seshat") != 0);
    CHECK(eventually(20s, [&] {
      const auto start = SteadyClock::now();
      const std::uint64_t before = sleeps_of(process, "seshat");
      const auto more = [&] { return sleeps_of(process, "seshat") >= before + 100; };
      return !eventually(2s, more) || since(start) > 1s;
    }));
  }
}
#endif

}  // namespace
}  // namespace seshat::tests::threads_test
