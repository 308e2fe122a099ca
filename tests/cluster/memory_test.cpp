// A node in a control group (a container, or a systemd service with MemoryMax=) respects its memory limit.
//
// The test is small by default. The full size takes some minutes:
//
//   FULL_SIZE=1 make cluster-test TEST='[memory]'       10 million keys of 256 bytes in 512 MB
//   KEYS=3000000 MEMORY_MB=256 FULL_SIZE=1 make ...     other sizes
#include <algorithm>
#include <cstdint>
#include <memory>
#include <random>
#include <string>
#include <vector>

#include "bulk.hpp"
#include "control_group.hpp"
#include "harness.hpp"

namespace seshat::tests::memory_test {
namespace {

constexpr std::uint64_t kBatch = 1'000;  // pipelined requests

std::string key_of(std::uint64_t number) {
  const std::string digits = std::to_string(number);
  return "key:" + std::string(12 - digits.size(), '0') + digits;
}

// Every value is different, and hardly compressible.
std::string value_of(std::uint64_t number, std::size_t size) {
  static const std::string kNoise = [] {
    std::mt19937_64 random(1);
    std::string noise(1 << 20, ' ');
    for (char& byte : noise) byte = static_cast<char>(random());
    return noise;
  }();
  return kNoise.substr(number * 7919 % (kNoise.size() - size), size);
}

// Writes `count` keys. Returns unexpected replies.
std::vector<std::string> write_keys(Client client, std::uint64_t count, std::size_t value_bytes) {
  std::vector<std::string> unexpected_replies;
  for (std::uint64_t first = 0; first < count && unexpected_replies.empty(); first += kBatch) {
    const std::uint64_t end = std::min(count, first + kBatch);
    std::string requests;
    for (std::uint64_t key = first; key < end; ++key) {
      requests += Client::encoded({"SET", key_of(key), value_of(key, value_bytes)});
    }
    client.send_raw(requests);
    for (std::uint64_t key = first; key < end; ++key) {
      if (const std::string reply = client.receive(); reply != "+OK")
        unexpected_replies.push_back(reply);
    }
  }
  return unexpected_replies;
}

// Reads random keys. Returns those with a wrong value.
std::vector<std::string> read_keys(Client client, std::uint64_t reads, std::uint64_t count,
                                   std::size_t value_bytes) {
  std::mt19937_64 random(1);
  std::vector<std::string> wrong;
  for (std::uint64_t done = 0; done < reads; done += 100) {
    std::vector<std::uint64_t> keys(100);
    for (std::uint64_t& key : keys) key = random() % count;
    std::string requests;
    for (const std::uint64_t key : keys) requests += Client::encoded({"GET", key_of(key)});
    client.send_raw(requests);
    for (const std::uint64_t key : keys) {
      if (client.receive() != value_of(key, value_bytes)) wrong.push_back(key_of(key));
    }
  }
  return wrong;
}

}  // namespace

TEST_CASE("a node serves more data than the memory of its control group can hold",
          "[memory][nightly]") {
  if (skips(ControlGroup::why_not())) return;
  const std::uint64_t limit_mb = variable_or("MEMORY_MB", sized(128, 512));
  const std::uint64_t keys = variable_or("KEYS", sized(25'000, 10'000'000));
  const std::size_t value_bytes = sized(4'096, 256);
  const ControlGroup group(limit_mb);
  Cluster cluster({.nodes = 1, .started = false});
  cluster.set_program(1, group.program());
  cluster.start(1);
  REQUIRE(cluster.leader() == 1);
  CHECK(cluster.figure(1, "memory", "maxmemory") == limit_mb << 19);  // half of the limit

  const auto begin = SteadyClock::now();
  CHECK(write_keys(cluster.client(1), keys, value_bytes) == std::vector<std::string>());
  const auto written = SteadyClock::now();
  const std::uint64_t used_mb = group.used_mb();
  CHECK(read_keys(cluster.client(1), keys / 10, keys, value_bytes) == std::vector<std::string>());
  report(keys, " keys written in ", since(begin).count() - since(written).count(), " ms, ",
         keys / 10, " read in ", since(written).count(), " ms; used then: ", used_mb, " and ",
         group.used_mb(), " MB");
  CHECK(group.used_mb() <= limit_mb / 2 + limit_mb / 8);
  CHECK(cluster.running(1));
}

// Not part of `make check`, because a leader keeps the log for 10 s for a member that has just
// failed.
TEST_CASE("three nodes with little memory survive load, restarts and a snapshot", "[.memory]") {
  if (skips(ControlGroup::why_not())) return;
  const std::uint64_t limit_mb = variable_or("MEMORY_MB", sized(128, 512));
  std::vector<std::unique_ptr<ControlGroup>> groups;
  Cluster cluster({.started = false,
                   .settings = {{"raft.snapshot_interval_entries", "10000"},
                                {"raft.snapshot_interval_bytes", "5000000"},
                                {"raft.max_log_size_bytes", "20000000"}}});
  for (const int node : cluster.nodes()) {
    groups.push_back(std::make_unique<ControlGroup>(limit_mb));
    cluster.set_program(node, groups.back()->program());
  }
  cluster.start_all();
  const int offline = cluster.followers().front();
  BulkLoad load(cluster, {.keys = sized<std::size_t>(50'000, 1'000'000),
                          .value_bytes = 1'024,
                          .connections = 8,
                          .batch = 256});
  REQUIRE(load.await_more(sized(20'000, 500'000), 20min));
  cluster.kill(offline);
  REQUIRE(load.await_more(sized(60'000, 500'000), 20min));
  REQUIRE(eventually(5min, [&] {
    const int leader = cluster.leader();
    return cluster.figure(leader, "raft", "raft_group_1_first_index") > 50'000;
  }));
  cluster.start(offline);
  CHECK(eventually(10min, [&] {
    const auto info = cluster.info(offline, "persistence");
    return info && number(*info, "store_snapshots_installed") > 0;
  }));
  load.stop();
  CHECK(cluster.caught_up(5min));
  CHECK(load.unexpected_replies() == std::vector<std::string>());
  CHECK(load.wrong(cluster) == std::vector<std::string>());
  for (const int node : cluster.nodes()) {
    CHECK(cluster.running(node));
    report("node ", node, " uses ", groups[static_cast<std::size_t>(node) - 1]->used_mb(), " MB");
  }
}

}  // namespace seshat::tests::memory_test
