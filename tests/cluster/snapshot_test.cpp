// Log compaction, and snapshots for nodes that need entries which were removed from the log.
//
// The tests are small by default. With FULL_SIZE=1, they use the sizes that Seshat is specified for:
//   TMPDIR=/dev/shm FULL_SIZE=1 make cluster-test TEST='[snapshot]'
// RUN_SECONDS=600 extends the first test, and MEMORY_MB=2048 gives it larger caches.
#include <algorithm>
#include <filesystem>
#include <map>
#include <memory>
#include <sstream>
#include <string>
#include <vector>

#include "bulk.hpp"
#include "chaos.hpp"
#include "disks.hpp"

namespace seshat::tests::snapshot_test {
namespace {

const Milliseconds kLong = sized<Milliseconds>(120s, 20min);  // only reached if something hangs

// Logs that are compacted early, so that the tests need to write little.
std::map<std::string, std::string> small_logs() {
  return {{"raft.snapshot_interval_entries", "1000"},
          {"raft.snapshot_interval_bytes", "1000000"},
          {"raft.max_log_size_bytes", "1000000"}};
}
std::map<std::string, std::string> sized_logs() {
  return is_full_size() ? std::map<std::string, std::string>() : small_logs();
}

// Three nodes that are connected through a PeerNetwork, without the clients of Chaos.
struct Networked {
  explicit Networked(std::map<std::string, std::string> settings, int nodes = 3)
      : chaos({.nodes = nodes, .started = false, .settings = std::move(settings)}) {
    cluster.start_all();
    REQUIRE(cluster.settled());
  }
  Chaos chaos;
  Cluster& cluster = chaos.cluster;
  PeerNetwork& network = chaos.network;
};

std::uint64_t store_number(const Cluster& cluster, int node, const std::string& name) {
  return cluster.figure(node, "persistence", name);
}
std::uint64_t raft_number(const Cluster& cluster, int node, const std::string& name) {
  return cluster.figure(node, "raft", "raft_group_1_" + name);
}

// Waits until the leader has removed entries that a node with this applied index still needs.
bool needs_snapshot(Cluster& cluster, std::uint64_t applied, Milliseconds bound) {
  return eventually(bound, [&] {
    const std::optional<int> leader = cluster.leader_now();
    return leader && raft_number(cluster, *leader, "first_index") > applied + 1;
  });
}

// The number after "name=" in the last log line that contains `text`, or 0.
std::uint64_t last_logged_number(const std::string& log, const std::string& text,
                                 const std::string& name) {
  const std::size_t line = log.rfind(text);
  if (line == std::string::npos) return 0;
  const std::size_t end = log.find('\n', line);
  const std::string rest = log.substr(line, end - line);
  for (const std::string& form : {" " + name + "=", "\"" + name + "\":"}) {
    const std::size_t at = rest.find(form);
    if (at != std::string::npos) return std::stoull(rest.substr(at + form.size()));
  }
  return 0;
}

std::size_t count_of(const std::string& text, const std::string& part) {
  std::size_t count = 0;
  for (std::size_t at = text.find(part); at != std::string::npos; at = text.find(part, at + 1)) {
    ++count;
  }
  return count;
}

// The size of an incomplete snapshot on the disk of `node`.
std::uint64_t incoming_bytes(const Cluster& cluster, int node) {
  std::uint64_t bytes = 0;
  std::error_code gone;
  const std::filesystem::path kept = cluster.data_dir(node) / "snapshots";
  for (std::filesystem::recursive_directory_iterator at(kept, gone), end; at != end && !gone;
       at.increment(gone)) {
    std::error_code error;
    const bool incoming = at->path().string().find("/incoming-") != std::string::npos;
    const auto size = incoming && at->is_regular_file(error) ? at->file_size(error) : 0;
    if (!error) bytes += size;
  }
  return bytes;
}

// The total size of the files with this extension.
std::uint64_t bytes_of(const std::filesystem::path& directory, const std::string& extension) {
  std::uint64_t bytes = 0;
  for (const auto& entry : std::filesystem::directory_iterator(directory)) {
    std::error_code gone;
    const auto size = entry.path().extension() == extension ? entry.file_size(gone) : 0;
    if (!gone) bytes += size;
  }
  return bytes;
}

bool has_caught_up(Cluster& cluster, int node, Milliseconds bound) {
  return eventually(bound, [&] {
    const std::optional<int> leader = cluster.leader_now();
    const auto lead = leader ? cluster.info(*leader, "raft") : std::nullopt;
    const auto own = cluster.info(node, "raft");
    if (!lead || !own) return false;
    // Under load, it is never completely up to date.
    return number(*own, "raft_group_1_applied_index") + 2'000 >
           number(*lead, "raft_group_1_commit_index");
  });
}

// Checks all values on the leader, and again after `node` has become the leader.
void check_values(Cluster& cluster, BulkLoad& load, int node) {
  load.stop();
  CHECK(load.unexpected_replies() == std::vector<std::string>());
  REQUIRE(cluster.caught_up(60s));
  CHECK(load.wrong(cluster) == std::vector<std::string>());
  if (!cluster.running(node)) return;
  REQUIRE(make_leader(cluster, node));
  CHECK(load.wrong(cluster) == std::vector<std::string>());
}

// The size of the tables and of RocksDB's log. With the small sizes, that log has its own bound:
// three quarters of a write buffer (store/options.hpp).
void check_disk(Cluster& cluster, int node, std::uint64_t live_bytes) {
  const std::uint64_t window_bytes =
      sized<std::uint64_t>(1'000'000, 100'000'000);  // raft.snapshot_interval_bytes
  constexpr std::uint64_t kWriteBufferBytes = 64 << 20;
  // Each flush writes a table with all keys, because all of them have changed. RocksDB merges 16
  // such tables with the older data (store/options.hpp), and writes one more copy while doing so.
  constexpr std::uint64_t kCopies = 18;
  const std::uint64_t bound_bytes = kCopies * live_bytes + window_bytes;
  const std::filesystem::path rocksdb = cluster.data_dir(node) / "rocksdb";
  INFO("node " << node);
  const std::uint64_t tables = bytes_of(rocksdb, ".sst");
  const std::uint64_t wal = bytes_of(rocksdb, ".log");
  cluster.process(node).terminate();
  REQUIRE(cluster.process(node).wait(30s) == ExitStatus{0, 0});
  const std::uint64_t stopped = bytes_of(rocksdb, ".sst") + bytes_of(rocksdb, ".log");
  report("node ", node, ": ", live_bytes / 1000, " KB of live data, in ", tables / 1000,
         " KB of tables and ", wal / 1000, " KB of write-ahead log; stopped, ", stopped / 1000,
         " KB of both");
  CHECK(tables < bound_bytes);
  if (is_full_size()) {
    CHECK(tables + wal < bound_bytes);
  } else {
    CHECK(wal < kWriteBufferBytes / 4 * 3);
  }
  CHECK(stopped < bound_bytes);
}

TEST_CASE("logs and memory stay bounded in a long run, and no snapshot is sent", "[snapshot]") {
  const std::uint64_t writes = variable_or("WRITES", sized(60'000, 2'000'000));
  const std::uint64_t window =
      sized(2'000, 10'000);  // one iteration of the event loop can append a few thousand entries
  const Milliseconds at_least = 1s * variable_or("RUN_SECONDS", 0);
  std::map<std::string, std::string> settings = sized_logs();
  settings["raft.snapshot_interval_entries"] = std::to_string(window);
  // A small cache, which is full early. Otherwise, its growth would look like a leak.
  const std::uint64_t memory_mb = variable_or("MEMORY_MB", 256);
  settings["storage.memory_mb"] = std::to_string(memory_mb);
  Cluster cluster({.settings = settings});
  const int leader = cluster.leader();
  REQUIRE(cluster.settled());
  const std::uint64_t term = raft_number(cluster, leader, "term");
  NodeMonitor monitor(cluster);
  // In both sizes, 256 requests are in progress at any time.
  BulkLoad load(cluster, {.keys = sized<std::size_t>(5'000, 100'000),
                          .value_bytes = variable_or("VALUE_BYTES", 100),
                          .connections = sized(4, 256),
                          .batch = sized<std::size_t>(64, 1)});
  const auto begin = SteadyClock::now();
  REQUIRE(monitor.sample_until(
      [&] { return load.acknowledged() >= writes && since(begin) >= at_least; }, kLong,
      sized(500ms, 2'000ms)));
  const auto taken = since(begin);
  load.stop();
  report(load.acknowledged(), " writes in ", taken.count() / 1000, " s, ",
         load.acknowledged() * 1000 / static_cast<std::uint64_t>(taken.count()), " a second");
  REQUIRE(cluster.caught_up());
  for (const int node : cluster.nodes()) {
    INFO("node " << node);
    CHECK(eventually(10s, [&] {
      return raft_number(cluster, node, "last_index") <
             raft_number(cluster, node, "first_index") + 2 * window + 1'000;
    }));
    const NodeMonitor::Sample most = monitor.maximum(node);
    report("node ", node, ": at most ", most.log_entries, " entries of log, ",
           most.log_disk_bytes / 1000, " KB of them on disk, ", most.log_memory_bytes / 1000,
           " KB in memory; compacted ", store_number(cluster, node, "store_log_cuts"), " times");
    report("    RSS, MB: ", monitor.curve(node, &NodeMonitor::Sample::anonymous_mb));
    report("    data directory, MB: ", monitor.curve(node, &NodeMonitor::Sample::disk_mb));
    CHECK(store_number(cluster, node, "store_log_cuts") > load.acknowledged() / window / 10);
    CHECK(most.log_entries < 10 * window);
    CHECK(most.log_disk_bytes < sized<std::uint64_t>(2'000'000, 100'000'000));
    // The part of the log that is kept in memory, and data on the way to disks and nodes.
    CHECK(most.log_memory_bytes < 16'000'000 + 24'000'000);
    CHECK(most.anonymous_mb < 0.93 * static_cast<double>(memory_mb));
    CHECK(store_number(cluster, node, "store_snapshots_built") == 0);
    CHECK(store_number(cluster, node, "store_snapshots_received") == 0);
    CHECK(store_number(cluster, node, "store_snapshots_installed") == 0);
  }
  CHECK(raft_number(cluster, cluster.leader(), "term") == term);
  CHECK(load.unknown() == 0);
  CHECK(load.unexpected_replies() == std::vector<std::string>());
  CHECK(load.wrong(cluster) == std::vector<std::string>());
  for (const int node : cluster.nodes()) check_disk(cluster, node, load.live_bytes());
}

TEST_CASE("a node that was offline for long catches up with one snapshot under load",
          "[snapshot]") {
  // More than the leader keeps in memory.
  const std::uint64_t missed = sized(150'000, 500'000);
  Cluster cluster({.settings = sized_logs()});
  const int offline = cluster.followers().front();
  REQUIRE(cluster.settled());
  BulkLoad load(cluster, {.keys = sized<std::size_t>(5'000, 100'000)});
  REQUIRE(load.await_more(2'000, kLong));
  cluster.kill(offline);
  REQUIRE(load.await_more(missed, kLong));
  REQUIRE(needs_snapshot(cluster, missed, kLong));
  cluster.start(offline);
  const auto begin = SteadyClock::now();
  REQUIRE(eventually(kLong, [&] {
    const auto info = cluster.info(offline, "persistence");
    return info && number(*info, "store_snapshots_installed") > 0;
  }));
  const auto installed = since(begin);
  REQUIRE(has_caught_up(cluster, offline, kLong));
  report("missed ", missed, " writes: restored after ", installed.count(), " ms, caught up after ",
         since(begin).count(), " ms");
  CHECK(store_number(cluster, offline, "store_snapshots_installed") == 1);
  CHECK(sum_of(cluster, "persistence", "store_snapshots_installed") == 1);
  check_values(cluster, load, offline);
}

TEST_CASE("a follower catches up although the log exceeds its limit during the snapshot transfer",
          "[snapshot][nightly]") {
  std::map<std::string, std::string> settings = small_logs();
  settings["raft.snapshot_max_mb_per_sec"] = "1";
  Cluster cluster({.settings = settings});
  const int offline = cluster.followers().front();
  REQUIRE(cluster.settled());
  BulkLoad load(cluster, {.keys = 12'000, .value_bytes = 2'000, .connections = 1, .batch = 64});
  REQUIRE(load.await_more(1'000, kLong));
  cluster.kill(offline);
  REQUIRE(load.await_total(30'000, kLong));
  REQUIRE(needs_snapshot(cluster, 15'000, kLong));
  // The snapshot of 24 MB takes 23 s. During this time, the clients write more than the leader
  // keeps in memory (16 MB), and more than the maximum size of its log.
  load.pace(420);
  cluster.start(offline);
  REQUIRE(eventually(120s, [&] {
    const auto info = cluster.info(offline, "persistence");
    return info && number(*info, "store_snapshots_installed") > 0;
  }));
  REQUIRE(has_caught_up(cluster, offline, 60s));
  CHECK(store_number(cluster, offline, "store_snapshots_installed") == 1);
  // Afterwards, the log is compacted again.
  const int leader = cluster.leader();
  CHECK(
      eventually(20s, [&] { return raft_number(cluster, leader, "log_disk_bytes") < 3'000'000; }));
  check_values(cluster, load, offline);
}

// A snapshot that is slow enough to be interrupted: 10,000 keys of 800 bytes at 1 MB per second.
struct SlowSnapshot {
  static constexpr std::uint64_t kBytes = 8'000'000;

  explicit SlowSnapshot(int nodes = 3) : net(settings(), nodes) {
    Cluster& cluster = net.cluster;
    leader = cluster.leader();
    offline = cluster.others(leader).front();
    load = std::make_unique<BulkLoad>(
        cluster, BulkOptions{.keys = 10'000, .value_bytes = 800, .connections = 1, .batch = 64});
    REQUIRE(load->await_more(2'000, kLong));
    // Wait until the node has applied data on disk, which happens within a second.
    REQUIRE(eventually(20s,
                       [&] { return raft_number(cluster, offline, "applied_durable_index") > 0; }));
    cluster.kill(offline);
    // More than the leader keeps in memory.
    REQUIRE(load->await_total(sized(35'000, 250'000), kLong));
    REQUIRE(needs_snapshot(cluster, 30'000, kLong));
    leader = cluster.leader();
    // Write slowly, so that the log does not reach its maximum size during the transfer. Otherwise,
    // the node would need another snapshot.
    load->pace(500);
    cluster.start(offline);
    REQUIRE(eventually(20s, [&] { return cluster.info(offline, "raft").has_value(); }));
  }
  static std::map<std::string, std::string> settings() {
    std::map<std::string, std::string> settings = small_logs();
    settings["raft.max_log_size_bytes"] = "10000000";
    settings["raft.snapshot_max_mb_per_sec"] = "1";
    return settings;
  }
  // Waits until this part of the snapshot has arrived.
  [[nodiscard]] bool await_part(int percent) {
    return eventually(60s, [&] {
      return incoming_bytes(net.cluster, offline) >=
             kBytes * static_cast<std::uint64_t>(percent) / 100;
    });
  }
  [[nodiscard]] bool await_installed() {
    return eventually(120s, [&] {
      const auto info = net.cluster.info(offline, "persistence");
      return info && number(*info, "store_snapshots_installed") > 0;
    });
  }

  Networked net;
  int leader = 0;
  int offline = 0;
  std::unique_ptr<BulkLoad> load;
};

TEST_CASE("a snapshot transfer resumes after each of three broken connections",
          "[snapshot][nightly]") {
  SlowSnapshot slow;
  Cluster& cluster = slow.net.cluster;
  for (const int percent : {20, 45, 70}) {
    INFO(percent << " %");
    REQUIRE(slow.await_part(percent));
    slow.net.network.reset(slow.leader, slow.offline);
  }
  REQUIRE(slow.await_installed());
  REQUIRE(eventually(10s, [&] {
    return cluster.log(slow.leader).find("a peer has installed a snapshot") != std::string::npos;
  }));
  const std::string received = cluster.log(slow.offline);
  const std::string sent = cluster.log(slow.leader);
  const std::uint64_t size = last_logged_number(received, "receiving a snapshot", "bytes");
  const std::uint64_t bytes =
      last_logged_number(sent, "a peer has installed a snapshot", "sent_bytes");
  report("a snapshot of ", size / 1000, " KB took ", bytes / 1000, " KB over ",
         count_of(received, "resuming a snapshot") + 1, " connections");
  CHECK(count_of(received, "receiving a snapshot") == 1);
  CHECK(count_of(received, "resuming a snapshot") == 3);
  CHECK(size > SlowSnapshot::kBytes);
  // Each broken connection loses at most a window: 5 chunks of 256 KiB.
  CHECK(bytes >= size);
  CHECK(bytes < size + 3 * 5 * 270'000);
  CHECK(store_number(cluster, slow.offline, "store_snapshots_installed") == 1);
  REQUIRE(has_caught_up(cluster, slow.offline, 60s));
  check_values(cluster, *slow.load, slow.offline);
}

TEST_CASE("a snapshot transfer resumes after a network failure longer than the liveness timeout",
          "[snapshot][nightly]") {
  SlowSnapshot slow;
  Cluster& cluster = slow.net.cluster;
  REQUIRE(slow.await_part(40));
  slow.net.network.isolate(slow.offline);
  REQUIRE(cluster.log_contains(slow.offline, "the connection for a snapshot broke", 30s));
  slow.net.network.heal();
  REQUIRE(slow.await_installed());
  CHECK(count_of(cluster.log(slow.offline), "receiving a snapshot") == 1);
  REQUIRE(has_caught_up(cluster, slow.offline, 60s));
  check_values(cluster, *slow.load, slow.offline);
}

TEST_CASE("kill -9 during a snapshot transfer leaves the old data, and the transfer starts again",
          "[snapshot][nightly]") {
  SlowSnapshot slow;
  Cluster& cluster = slow.net.cluster;
  const std::uint64_t had = raft_number(cluster, slow.offline, "applied_durable_index");
  CHECK(had > 0);
  for (const int percent : {30, 60}) {
    REQUIRE(slow.await_part(percent));
    cluster.kill(slow.offline);
    CHECK(incoming_bytes(cluster, slow.offline) > 0);
    slow.net.network.isolate(
        slow.offline);  // isolated, so that we see its state before the transfer continues
    cluster.start(slow.offline);
    REQUIRE(eventually(20s, [&] { return cluster.info(slow.offline, "persistence").has_value(); }));
    CHECK(incoming_bytes(cluster, slow.offline) == 0);
    CHECK(raft_number(cluster, slow.offline, "applied_index") >= had);
    // The snapshot is not installed: the node still needs entries that the leader has removed.
    CHECK(raft_number(cluster, slow.offline, "applied_index") + 1 <
          raft_number(cluster, slow.leader, "first_index"));
    CHECK(store_number(cluster, slow.offline, "store_snapshots_installed") == 0);
    slow.net.network.heal();
  }
  REQUIRE(slow.await_installed());
  REQUIRE(has_caught_up(cluster, slow.offline, 60s));
  check_values(cluster, *slow.load, slow.offline);
}

TEST_CASE("when a leader is killed during a snapshot transfer, the next leader sends a snapshot",
          "[snapshot][nightly]") {
  SlowSnapshot slow;
  Cluster& cluster = slow.net.cluster;
  REQUIRE(slow.await_part(30));
  cluster.kill(slow.leader);
  const int next = cluster.leader_after(slow.leader);
  REQUIRE(slow.await_installed());
  REQUIRE(has_caught_up(cluster, slow.offline, 60s));
  report("node ", slow.leader, " started the transfer, node ", next, " completed it");
  cluster.start(slow.leader);
  REQUIRE(cluster.caught_up(60s));
  check_values(cluster, *slow.load, slow.offline);
}

// ---- Effect on clients --------------------------------------------------------------------------

std::string compared(const Probe::Latency& before, const Probe::Latency& during) {
  std::ostringstream text;
  text.precision(3);
  text << "p50 " << before.p50_ms << " -> " << during.p50_ms << " ms, p99 " << before.p99_ms
       << " -> " << during.p99_ms << " ms, " << during.p99_ms / std::max(before.p99_ms, 0.001)
       << " times; worst " << before.worst_ms << " -> " << during.worst_ms << " ms";
  return text.str();
}

// Measures the latency of this number of requests.
Probe::Latency measure_latency(const Probe& probe, std::size_t requests) {
  const auto begin = SteadyClock::now();
  REQUIRE(eventually(60s, [&] { return probe.latency(begin).requests >= requests; }));
  return probe.latency(begin);
}

TEST_CASE("a snapshot of a million keys takes less than 10 s while clients are served",
          "[snapshot][nightly]") {
  const std::uint64_t keys = sized(100'000, 1'000'000);
  Cluster cluster;
  const int leader = cluster.leader();
  REQUIRE(cluster.settled());
  const std::uint64_t term = raft_number(cluster, leader, "term");
  BulkLoad load(cluster, {.keys = keys});
  REQUIRE(load.await_total(keys + keys / 10, kLong));
  load.pace(2'000);
  const Probe probe(cluster);
  const Probe::Latency before = measure_latency(probe, 3'000);
  Client administrator(cluster.port(leader), 60s);
  const auto begin = SteadyClock::now();
  const std::string reply = administrator.ask("SESHAT.SNAPSHOT");
  const Milliseconds taken = since(begin);
  const Probe::Latency during = probe.latency(begin);
  report(keys, " keys: ", taken.count(), " ms, ", during.requests, " requests during that time; ",
         compared(before, during));
  report(reply);
  CHECK_THAT(reply, !StartsWith("-"));
  CHECK(taken < 10s);
  CHECK(store_number(cluster, leader, "store_snapshots_built") >= 1);
  CHECK(probe.failures() == std::vector<std::string>());
  CHECK(raft_number(cluster, cluster.leader(), "term") == term);
  load.stop();
  CHECK(load.unknown() == 0);
  CHECK(load.wrong(cluster) == std::vector<std::string>());
}

TEST_CASE("snapshots for two followers at once cause no election and no failed request",
          "[snapshot][nightly]") {
  const std::uint64_t keys = sized(20'000, 100'000);  // keys of 1,000 bytes
  std::map<std::string, std::string> settings = small_logs();
  settings["raft.max_log_size_bytes"] = "10000000";
  Cluster cluster({.nodes = 5, .settings = settings});
  const int leader = cluster.leader();
  REQUIRE(cluster.settled());
  const std::vector<int> others = cluster.others(leader);
  const std::vector<int> offline = {others[0], others[1]};
  BulkLoad load(cluster, {.keys = keys, .value_bytes = 1'000});
  REQUIRE(load.await_total(100, kLong));
  cluster.kill(offline);
  REQUIRE(load.await_total(keys + 25'000, kLong));
  REQUIRE(needs_snapshot(cluster, keys, kLong));
  const std::uint64_t term = raft_number(cluster, leader, "term");
  load.pace(500);
  const Probe probe(cluster);
  const Probe::Latency before = measure_latency(probe, 3'000);
  const auto begin = SteadyClock::now();
  for (const int node : offline) cluster.start(node);
  for (const int node : offline) {
    REQUIRE(eventually(kLong, [&] {
      const auto info = cluster.info(node, "persistence");
      return info && number(*info, "store_snapshots_installed") > 0;
    }));
  }
  const Milliseconds taken = since(begin);
  const Probe::Latency during = probe.latency(begin);
  const std::uint64_t size =
      last_logged_number(cluster.log(offline[0]), "receiving a snapshot", "bytes");
  report("a snapshot of ", size / 1000, " KB at two nodes after ", taken.count(), " ms, ",
         during.requests, " requests during that time; ", compared(before, during));
  CHECK(cluster.leader() == leader);
  CHECK(raft_number(cluster, leader, "term") == term);
  CHECK(store_number(cluster, leader, "store_snapshots_built") <= 2);
  CHECK(probe.failures() == std::vector<std::string>());
  for (const int node : offline) REQUIRE(has_caught_up(cluster, node, 60s));
  check_values(cluster, load, offline[1]);
}

TEST_CASE("during a snapshot transfer, a follower reports loading:1, and -LOADING without a leader",
          "[snapshot][nightly]") {
  SlowSnapshot slow;
  Cluster& cluster = slow.net.cluster;
  REQUIRE(slow.await_part(20));
  CHECK(store_number(cluster, slow.offline, "loading") == 1);
  // The node still knows the leader.
  CHECK_THAT(cluster.client(slow.offline).ask("GET", "bulk:1"), StartsWith("-MOVED "));
  CHECK(store_number(cluster, slow.leader, "loading") == 0);
  // Now it does not. It keeps the received part for a while.
  slow.net.network.isolate(slow.offline);
  std::string reply;
  CHECK(eventually(10s, [&] {
    reply = cluster.client(slow.offline).ask("GET", "bulk:1");
    return reply.starts_with("-LOADING ");
  }));
  INFO(reply);
  CHECK(store_number(cluster, slow.offline, "loading") == 1);
  slow.net.network.heal();
  REQUIRE(slow.await_installed());
  REQUIRE(has_caught_up(cluster, slow.offline, 60s));
  CHECK(store_number(cluster, slow.offline, "loading") == 0);
  check_values(cluster, *slow.load, slow.offline);
}

// The number of SETs per second that redis-benchmark reaches.
double benchmarked(const std::map<std::string, std::string>& settings) {
  Cluster cluster({.settings = settings});
  const Port port = cluster.port(cluster.leader());
  REQUIRE(cluster.settled());
  const Finished done = run(
      {"redis-benchmark", "-p", std::to_string(port), "-c", "50", "-n",
       std::to_string(sized(60'000, 200'000)), "-d", "100", "-r", "100000", "-t", "set", "--csv"},
      120s);
  INFO(done.output);
  REQUIRE(done.status == ExitStatus{0, 0});
  const std::size_t line = done.output.find("\"SET\",\"");
  REQUIRE(line != std::string::npos);
  return std::stod(done.output.substr(line + 7));
}

// Other programs on this machine can slow down a run, so the best of three counts.
TEST_CASE("log compaction costs little: redis-benchmark -c 50 with and without it",
          "[snapshot][alone][nightly]") {
  double ratio = 0;
  for (int run = 0; run < 3 && ratio < 0.8; ++run) {
    const double without = benchmarked({{"raft.snapshot_interval_entries", "1000000000"},
                                        {"raft.snapshot_interval_bytes", "1000000000000"},
                                        {"raft.max_log_size_bytes", "1000000000000"}});
    const double with = benchmarked({});
    report(static_cast<int>(with), " SET a second, ", static_cast<int>(without),
           " without log compaction: ratio ", with / without);
    ratio = std::max(ratio, with / without);
  }
  CHECK(ratio > 0.7);
}

// ---- Power failures -----------------------------------------------------------------------------

TEST_CASE("a power failure right after log compaction loses no acknowledged write", "[snapshot]") {
  if (skips(why_no_disks())) return;
  std::map<int, std::unique_ptr<LoopDisk>> disks;  // must be destroyed after the nodes
  Cluster cluster({.started = false, .settings = small_logs()});
  for (const int node : cluster.nodes()) {
    disks.emplace(node, std::make_unique<LoopDisk>()).first->second->give_to(cluster, node);
  }
  cluster.start_all();
  REQUIRE(cluster.settled());
  BulkLoad load(cluster, {.keys = 5'000, .value_bytes = 400});
  for (int round = 0; round < 3; ++round) {
    REQUIRE(load.await_more(5'000, 60s));
    const int leader = cluster.leader();
    const std::uint64_t cuts = store_number(cluster, leader, "store_log_cuts");
    REQUIRE(
        eventually(20s, [&] { return store_number(cluster, leader, "store_log_cuts") > cuts; }));
    std::map<int, const LoopDisk*> all;
    for (const auto& [node, disk] : disks) all[node] = disk.get();
    cut_power(cluster, all);
    for (const auto& [node, disk] : disks) disk->restore_power();
    cluster.start_all();
    (void)cluster.leader(20s);
  }
  REQUIRE(load.await_more(1'000, 60s));
  check_values(cluster, load, cluster.leader());
}

TEST_CASE("a power failure during the transfer or installation of a snapshot only repeats it",
          "[snapshot][nightly]") {
  if (skips(why_no_disks())) return;
  LoopDisk disk;
  Cluster cluster({.settings = small_logs()});
  const int offline = cluster.followers().front();
  REQUIRE(cluster.settled());
  REQUIRE(cluster.leader() != offline);
  cluster.kill(offline);
  std::filesystem::copy(cluster.data_dir(offline), disk.data(),
                        std::filesystem::copy_options::recursive);
  cluster.wipe(offline);
  disk.give_to(cluster, offline);
  BulkLoad load(cluster, {.keys = 10'000, .value_bytes = 800});
  for (int round = 0; round < 4; ++round) {
    REQUIRE(load.await_more(35'000, 60s));
    load.pace(1'000);
    cluster.start(offline);
    // In the first round, cut the power during the transfer. In the others, cut it when the
    // snapshot is complete, or a moment later.
    const std::string sign = round == 0 ? "receiving a snapshot" : "installed a snapshot";
    const std::size_t said = count_of(cluster.log(offline), sign);
    if (round < 2) {
      REQUIRE(eventually(60s, [&] { return count_of(cluster.log(offline), sign) > said; }));
    } else {
      // The complete snapshot exists only for a moment. If we miss it, it is already installed.
      REQUIRE(eventually(60s, [&] {
        return incoming_bytes(cluster, offline) > 8'000'000 ||
               count_of(cluster.log(offline), sign) > said;
      }));
    }
    cut_power(cluster, {{offline, &disk}});
    disk.restore_power();
    load.pace(0);
  }
  cluster.start(offline);
  load.pace(1'000);
  REQUIRE(has_caught_up(cluster, offline, 60s));
  report("4 power failures");
  check_values(cluster, load, offline);
}

}  // namespace
}  // namespace seshat::tests::snapshot_test
