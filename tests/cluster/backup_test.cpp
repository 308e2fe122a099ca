// `seshat backup` and `seshat restore` with real processes.
#include <algorithm>
#include <cstddef>
#include <filesystem>
#include <random>
#include <set>
#include <string>
#include <vector>

#include "disks.hpp"
#include "harness.hpp"

namespace seshat::tests::backup_test {
namespace {

namespace fs = std::filesystem;

Finished seshat(const Arguments& arguments) { return run_seshat(arguments, 120s); }

// Runs a line of shell in which $SESHAT is the program.
Finished shell(const std::string& line) {
  return run({"/bin/sh", "-c", line}, 120s, {{"SESHAT", required_variable("SESHAT_BIN")}});
}

// Sends all requests at once to the leader.
void write(const Cluster& cluster, const std::vector<Arguments>& requests) {
  ClusterClient finder = cluster.cluster_client();
  REQUIRE(finder.ask(requests.front()) == "+OK");
  Client client(finder.port());
  for (const std::string& reply : client.pipeline(requests)) REQUIRE(reply == "+OK");
}

// Writes `count` keys with random values, which can't be compressed.
void fill(const Cluster& cluster, std::size_t count, std::size_t value_bytes) {
  std::mt19937_64 random(1);
  std::vector<Arguments> requests;
  for (std::size_t i = 0; i < count; ++i) {
    std::string value(value_bytes, '\0');
    for (char& c : value) c = static_cast<char>(random());
    requests.push_back({"SET", "bulk-" + std::to_string(i), value});
  }
  write(cluster, requests);
}

std::string flip_bit(std::string bytes, std::size_t at) {
  bytes[at] = static_cast<char>(bytes[at] ^ 1);
  return bytes;
}

// A cluster of one node that was restored from `file`.
struct Restored {
  explicit Restored(const std::string& file, int spares = 0)
      : cluster({.nodes = 1, .spares = spares, .started = false}) {
    const Finished done = seshat({"restore", file, "--data-dir", cluster.data_dir(1).string()});
    INFO(done);
    REQUIRE(done.done());
    cluster.start(1);
  }
  Cluster cluster;
};

}  // namespace

TEST_CASE("a backup from any node has every write that was acknowledged before it began",
          "[backup]") {
  Cluster cluster;
  const TemporaryDir dir;
  ClusterClient client = cluster.cluster_client();
  Writers load(cluster, 4);
  std::vector<std::string> keys;
  for (const int node : cluster.nodes()) {
    REQUIRE(load.await_more(200));
    for (int i = 0; i < 100; ++i) {
      keys.push_back("before-" + std::to_string(node) + "-" + std::to_string(i));
      REQUIRE(client.ask("SET", keys.back(), Writers::value_of(keys.back())) == "+OK");
    }
    const std::string file = dir / ("node-" + std::to_string(node));
    const Finished made = cluster.admin(node, {"backup", file});
    INFO(made);
    REQUIRE(made.done());
    Restored restored(file);
    CHECK(lost(restored.cluster, keys).empty());
  }
  load.stop();
  CHECK(load.unexpected_replies().empty());
}

TEST_CASE("a restored node serves all keys with their expiry times, and others join it",
          "[backup]") {
  const TemporaryDir dir;
  {
    const Cluster cluster({.nodes = 1});
    ClusterClient client = cluster.cluster_client();
    REQUIRE(client.ask("SET", "forever", "1") == "+OK");
    REQUIRE(client.ask("SET", "later", "2", "PXAT", "4102444800000") == "+OK");
    REQUIRE(client.ask("SET", "soon", "3", "PX", "1") == "+OK");
    REQUIRE(client.ask("SET", "large", std::string(60'000, 'x')) == "+OK");
    REQUIRE(eventually(10s, [&] { return client.ask("GET", "soon") == "(nil)"; }));
    REQUIRE(client.ask("SET", "last", "4") == "+OK");
    const Finished made = cluster.admin(1, {"backup", dir / "file"});
    CHECK_THAT(made.output, ContainsSubstring("file: 4 keys, "));
    REQUIRE(made.done());
  }
  Restored restored(dir / "file", 1);
  Cluster& cluster = restored.cluster;
  ClusterClient client = cluster.cluster_client();
  CHECK(client.ask("GET", "forever") == "1");
  CHECK(client.ask("PEXPIRETIME", "forever") == ":-1");
  CHECK(client.ask("PEXPIRETIME", "later") == ":4102444800000");
  CHECK(client.ask("GET", "large") == std::string(60'000, 'x'));
  CHECK(client.ask("DBSIZE") == ":4");
  cluster.join(2, 1);
  REQUIRE(cluster.has_members({1, 2}));
  REQUIRE(cluster.caught_up());
  Client joined = cluster.client(2);
  CHECK(joined.ask("READONLY") == "+OK");
  CHECK(joined.ask("DBSIZE") == ":4");
}

TEST_CASE("when its node is killed, a backup fails and leaves the older file as it was",
          "[backup]") {
  Cluster cluster({.nodes = 1});
  fill(cluster, 1000, 60'000);
  const TemporaryDir dir;
  const std::string file = dir.write("file", "seshat backup 1");
  Process backup(
      {required_variable("SESHAT_BIN"), "backup", file, "--addr", cluster.client_addr(1)},
      dir / "output");
  REQUIRE(eventually(30s, [&] {
    std::error_code absent;
    return fs::file_size(file + ".partial", absent) > 0 && !absent;
  }));
  backup.stop();
  REQUIRE(fs::exists(file + ".partial"));  // it is not complete yet
  cluster.kill(1);
  backup.resume();
  const auto status = backup.wait(30s);
  REQUIRE(status);
  CHECK(*status == ExitStatus{1, 0});
  CHECK_THAT(read_text(dir / "output"), ContainsSubstring("did not finish the backup"));
  CHECK(read_text(file) == "seshat backup 1");
  CHECK_FALSE(fs::exists(file + ".partial"));
}

TEST_CASE("a damaged or truncated backup is refused, and nothing is kept", "[backup]") {
  Cluster cluster({.nodes = 1});
  fill(cluster, 50, 60'000);
  const TemporaryDir dir;
  const std::string file = dir / "file";
  REQUIRE(cluster.admin(1, {"backup", file}).done());
  CHECK(seshat({"backup", "verify", file}).done());
  REQUIRE(cluster.client(1).ask("FLUSHALL") == "+OK");
  const std::string bytes = read_text(file);
  const std::string truncated = dir.write("truncated", bytes.substr(0, bytes.size() - 10));
  const std::string damaged = dir.write("damaged", flip_bit(bytes, bytes.size() / 2));
  const std::string target = dir / "data";
  for (const std::string& bad : {truncated, damaged}) {
    INFO(bad);
    CHECK(seshat({"backup", "verify", bad}).status == ExitStatus{1, 0});
    CHECK(seshat({"restore", bad, "--data-dir", target}).status == ExitStatus{1, 0});
    CHECK(shell("cat " + bad + " | $SESHAT restore - --data-dir " + target).status ==
          ExitStatus{1, 0});
    CHECK_FALSE(fs::exists(target));
    const Finished into = seshat({"restore", bad, "--into", cluster.client_addr(1)});
    CHECK(into.status == ExitStatus{1, 0});
    CHECK_THAT(into.output, ContainsSubstring("nothing was written"));
    CHECK(cluster.client(1).ask("DBSIZE") == ":0");
  }
}

TEST_CASE("only their owner can read a backup and the data restored from it", "[backup][files]") {
  namespace fs = std::filesystem;
  const TemporaryDir dir;
  const Cluster cluster({.nodes = 1});
  REQUIRE(cluster.cluster_client().ask("SET", "k", "v") == "+OK");
  fs::permissions(dir.write("file.partial", "left by another program"), fs::perms::all);
  REQUIRE(cluster.admin(1, {"backup", dir / "file"}).done());
  CHECK(fs::status(dir / "file").permissions() == (fs::perms::owner_read | fs::perms::owner_write));
  REQUIRE(run_seshat({"restore", dir / "file", "--data-dir", dir / "data"}, 60s).done());
  CHECK(fs::status(dir / "data").permissions() == fs::perms::owner_all);
}

TEST_CASE("a restore that was killed can be repeated, but one that is done is kept", "[backup]") {
  const TemporaryDir dir;
  const Cluster cluster({.nodes = 1});
  REQUIRE(cluster.cluster_client().ask("SET", "k", "v") == "+OK");
  REQUIRE(cluster.admin(1, {"backup", dir / "file"}).done());
  fs::create_directories(dir / "new/restoring/rocksdb");
  const Arguments restore = {"restore", dir / "file", "--data-dir", dir / "new"};
  CHECK(seshat(restore).done());
  CHECK_THAT(seshat(restore).output, ContainsSubstring("is not empty"));
}

TEST_CASE("a restore to a disk with little free space says what to do", "[backup]") {
  if (skips(why_no_disks())) return;
  const TemporaryDir dir;
  const std::string file = dir / "file";
  {
    const Cluster cluster({.nodes = 1});
    REQUIRE(cluster.cluster_client().ask("SET", "k", "v") == "+OK");
    REQUIRE(cluster.admin(1, {"backup", file}).done());
  }
  const Tmpfs disk(60);
  const Finished refused = seshat({"restore", file, "--data-dir", disk.data().string()});
  INFO(refused);
  CHECK(refused.status == ExitStatus{1, 0});
  CHECK_THAT(refused.output, ContainsSubstring("its disk has less than 64 MB left") &&
                                 ContainsSubstring("Free some space"));
  CHECK_THAT(refused.output, !ContainsSubstring("majority"));
  CHECK(fs::is_empty(disk.data()));
}

TEST_CASE("a backup goes through a pipe into a running cluster, which must be empty", "[backup]") {
  Cluster from({.nodes = 1});
  fill(from, 100, 1000);
  Cluster to;
  const std::string addr = to.client_addr(to.followers().front());
  const std::string line =
      "$SESHAT backup - --addr " + from.client_addr(1) + " | $SESHAT restore - --into " + addr;
  const Finished first = shell(line);
  INFO(first);
  REQUIRE(first.done());
  CHECK(to.cluster_client().ask("DBSIZE") == ":100");
  const Finished second = shell(line);
  CHECK(second.status == ExitStatus{1, 0});
  CHECK_THAT(second.output, ContainsSubstring("the cluster is not empty: it has 100 keys"));
  CHECK(shell(line + " --force").done());
}

TEST_CASE("a restore into a running cluster does not repeat a wrong password", "[backup]") {
  const TemporaryDir dir;
  const std::string file = dir / "file";
  Cluster from({.nodes = 1});
  REQUIRE(from.cluster_client().ask("SET", "k", "v") == "+OK");
  REQUIRE(seshat({"backup", file, "--addr", from.client_addr(1)}).done());
  Cluster to({.nodes = 1, .settings = {{"client.requirepass", "\"s3cret\""}}});
  REQUIRE_THAT(to.cluster_client().ask("PING"), StartsWith("-NOAUTH"));
  const Finished refused = seshat({"restore", file, "--into", to.client_addr(1)});
  INFO(refused);
  CHECK(refused.status == ExitStatus{3, 0});
  CHECK_THAT(refused.output, ContainsSubstring("a password is required"));
}

TEST_CASE("a restore into a running cluster continues after its leader was killed", "[backup]") {
  const TemporaryDir dir;
  const std::string file = dir / "file";
  std::vector<std::string> keys;
  {
    Cluster from({.nodes = 1});
    std::vector<Arguments> requests;
    for (int i = 0; i < 40'000; ++i) {
      keys.push_back("key-" + std::to_string(i));
      requests.push_back({"SET", keys.back(), Writers::value_of(keys.back())});
    }
    write(from, requests);
    REQUIRE(from.admin(1, {"backup", file}).done());
  }
  Cluster to;
  const int leader = to.leader();
  Process restore({required_variable("SESHAT_BIN"), "restore", file, "--into",
                   to.client_addr(leader), "--timeout", "60"},
                  dir / "output");
  REQUIRE(eventually(60s, [&] { return to.client(leader).ask("DBSIZE") != ":0"; }));
  to.kill(leader);
  const auto status = restore.wait(120s);
  INFO(read_text(dir / "output"));
  REQUIRE(status);
  CHECK(*status == ExitStatus{0, 0});
  CHECK_THAT(read_text(dir / "output"), ContainsSubstring("trying again"));  // it was under way
  CHECK(lost(to, keys).empty());
}

TEST_CASE("regular backups keep the newest ones", "[backup][waits]") {
  const Cluster cluster({.nodes = 1});
  REQUIRE(cluster.cluster_client().ask("SET", "key", "value") == "+OK");
  const TemporaryDir dir;
  const std::string folder = dir / "backups";
  Process backups({required_variable("SESHAT_BIN"), "backup", "--every", "1s", "--keep", "2",
                   folder, "--addr", cluster.client_addr(1)},
                  dir / "output");
  std::set<std::string> seen;
  std::size_t most = 0;
  CHECK(eventually(30s, [&] {
    std::size_t count = 0;
    std::error_code gone;
    for (fs::directory_iterator at(folder, gone), end; !gone && at != end; at.increment(gone)) {
      if (at->path().extension() != ".backup") continue;
      seen.insert(at->path().string());
      ++count;
    }
    most = std::max(most, count);
    return seen.size() >= 4;
  }));
  CHECK(most <= 3);  // the third one is deleted after the newest is complete
  INFO(read_text(dir / "output"));
  REQUIRE(backups.running());
  backups.kill_now();
  CHECK(seshat({"backup", "verify", *seen.rbegin()}).done());
}

}  // namespace seshat::tests::backup_test
