// Disk faults under load: full, failing, hanging and slow disks, power failures, lost and damaged
// data. Disks that fill up, hang or lose power are real file systems (disks.hpp), which need root.
// LD_PRELOAD libraries simulate failing and slow disks.
#include <atomic>
#include <fstream>
#include <random>
#include <thread>

#include "bulk.hpp"
#include "chaos.hpp"
#include "disks.hpp"

namespace seshat::tests::chaos_disk_test {
namespace {

namespace fs = std::filesystem;

// Nodes measure their free space once per second, and report it to the others once per second.
constexpr Milliseconds kNoticesSpace = 5s;

using Settings = std::map<std::string, std::string>;

// Three nodes, each with its own disk.
template <class Kind>
struct OnDisks {
  explicit OnDisks(const Settings& settings = {})
      : chaos({.started = false, .settings = settings}) {
    for (const int node : chaos.cluster.nodes()) disks[node].give_to(chaos.cluster, node);
  }
  std::map<int, Kind> disks;  // must be destroyed after the nodes
  Chaos chaos;
};

std::string ask_leader(Chaos& chaos, const Arguments& arguments) {
  Client client = chaos.cluster.client(chaos.cluster.leader());
  client.send(arguments);
  return client.receive();
}

// ---- The test disks -----------------------------------------------------------------------------

void write_file(const fs::path& path, const std::string& text, bool synced) {
  const Socket file(::open(path.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC, 0644));
  REQUIRE(::write(file.fd(), text.data(), text.size()) == static_cast<ssize_t>(text.size()));
  if (synced) REQUIRE(::fsync(file.fd()) == 0);
}

TEST_CASE("test disks: a power failure loses exactly the data that was not synced", "[chaos]") {
  if (skips(why_no_disks())) return;
  LoopDisk disk;
  // Syncing a file also syncs the names of earlier files, so write the synced files first.
  write_file(disk.data() / "synced", "yes", true);
  write_file(disk.data() / "half-synced", "first,", true);
  write_file(disk.data() / "not-synced", "no", false);
  {
    std::ofstream more(disk.data() / "half-synced", std::ios::app);
    more << " second";
  }
  disk.cut_power();
  CHECK_THROWS(write_text(disk.data() / "after", "the cut"));
  disk.restore_power();
  CHECK(read_text(disk.data() / "synced") == "yes");
  CHECK_FALSE(fs::exists(disk.data() / "not-synced"));
  CHECK(read_text(disk.data() / "half-synced") == "first,");
  CHECK_FALSE(fs::exists(disk.data() / "after"));
}

TEST_CASE("test disks: writes to a hanging disk wait, and writes to a full disk fail", "[chaos]") {
  if (skips(why_no_disks())) return;
  LoopDisk disk;
  std::atomic<bool> written{false};
  std::thread writer;
  {
    LoopDisk::Frozen frozen = disk.freeze();
    writer = std::thread([&] {
      std::ofstream(disk.data() / "late") << "text";
      written = true;
    });
    CHECK_FALSE(eventually(300ms, [&] { return written.load(); }));
  }
  CHECK(eventually(5s, [&] { return written.load(); }));
  writer.join();
  disk.fill(64);
  CHECK(disk.free_kb() <= 64);
  CHECK_THROWS(write_text(disk.data() / "large", std::string(1 << 20, 'x')));
  disk.free_space();
  CHECK_NOTHROW(write_text(disk.data() / "large", std::string(1 << 20, 'x')));
}

// ---- 1. Full disks ------------------------------------------------------------------------------

// Less than the 128 MB that the nodes require below.
constexpr std::uint64_t kLittleKb = 90 << 10;

bool notices_low_space(Chaos& chaos, int node) {
  return eventually(kNoticesSpace, [&] {
    const auto info = chaos.cluster.info(node, "persistence");
    return info && number(*info, "store_disk_low") == 1;
  });
}

void check_refuses_growth(Chaos& chaos) {
  const auto start = SteadyClock::now();
  Client client = chaos.cluster.client(chaos.cluster.leader());
  for (int i = 0; i < 50; ++i) {
    REQUIRE_THAT(client.ask("SET", "grows", "x"), StartsWith("-ERR disk full: "));
    REQUIRE(client.ask("DEL", "grows") == ":0");
    REQUIRE(client.ask("GET", "grows") == "(nil)");
  }
  report("50 SETs refused, 50 DELs and 50 GETs served, within ", since(start).count(), " ms");
  CHECK(since(start) < 5s);
}

bool becomes_full(Chaos& chaos, bool full) {
  return eventually(kNoticesSpace, [&] {
    const std::string reply = ask_leader(chaos, {"SET", "full?", "x"});
    return full ? reply.starts_with("-ERR disk full: ") : reply == "+OK";
  });
}

TEST_CASE(
    "chaos, disks of a majority almost full: SET is refused, all else and elections still work",
    "[chaos][nightly]") {
  if (skips(why_no_disks())) return;
  OnDisks<LoopDisk> on(Settings{{"limits.min_free_disk_mb", "128"}});
  Chaos& chaos = on.chaos;
  chaos.start();
  const int leader = chaos.cluster.leader();
  const int follower = chaos.cluster.others(leader).front();
  const auto began = SteadyClock::now();
  chaos.fault("little space for the leader");
  on.disks.at(leader).fill(kLittleKb);
  REQUIRE(notices_low_space(chaos, leader));
  REQUIRE(eventually(kNoticesSpace, [&] { return chaos.cluster.leader() != leader; }));
  CHECK(ask_leader(chaos, {"SET", "one of three", "is low"}) == "+OK");
  chaos.fault("little space for a follower");
  on.disks.at(follower).fill(kLittleKb);
  REQUIRE(becomes_full(chaos, true));
  check_refuses_growth(chaos);
  chaos.fault("the leader is killed");
  const int successor = chaos.cluster.leader();
  chaos.cluster.kill(successor);
  (void)chaos.cluster.leader_after(successor);
  chaos.cluster.start(successor);
  REQUIRE(becomes_full(chaos, true));
  check_available(chaos, began, 2 * kFailover, "with two of three disks low, and another leader");
  for (const int node : {leader, follower}) on.disks.at(node).free_space();
  CHECK(becomes_full(chaos, false));
  chaos.finish();
}

// The node must stop and report the reason. It notices a full disk only when its log needs more
// space, and it reserves 256 KB in advance (store/wal.hpp). So write large values.
void check_ended(Cluster& cluster, int node) {
  ClusterClient client = cluster.cluster_client();
  const Arguments large = {"SET", "large", std::string(60'000, 'x')};
  REQUIRE(eventually(10s, [&] {
    (void)client.attempt(large, 500ms);
    return !cluster.running(node);
  }));
  const ExitStatus status = *cluster.process(node).wait(0ms);
  if (was_aborted_by_rocksdb(cluster, node, status)) return;
  CHECK(status == ExitStatus{1, 0});
  CHECK_THAT(cluster.log(node), ContainsSubstring("stopping: this node") &&
                                    ContainsSubstring("No space left on device"));
}

void fill_up(OnDisks<Tmpfs>& on, const std::vector<int>& nodes) {
  for (const int node : nodes) on.disks.at(node).fill(0);
  for (const int node : nodes) check_ended(on.chaos.cluster, node);
}

void free_up(OnDisks<Tmpfs>& on, const std::vector<int>& nodes) {
  for (const int node : nodes) {
    on.disks.at(node).free_space();
    on.chaos.cluster.start(node);
  }
  CHECK(on.chaos.cluster.caught_up());
  for (const int node : nodes) CHECK(on.chaos.cluster.running(node));
}

TEST_CASE("chaos, disk full: the node stops and says why, and works again when there is space",
          "[chaos]") {
  if (skips(why_no_disks())) return;
  OnDisks<Tmpfs> on(Settings{{"limits.min_free_disk_mb", "0"}});
  Chaos& chaos = on.chaos;
  chaos.start();
  const int follower = chaos.cluster.followers().front();
  auto began = SteadyClock::now();
  chaos.fault("no space for a follower");
  Undisturbed undisturbed(chaos);
  fill_up(on, {follower});
  undisturbed.check("a follower's disk is full");
  free_up(on, {follower});
  const int leader = chaos.cluster.leader();
  began = SteadyClock::now();
  chaos.fault("no space for the leader");
  fill_up(on, {leader});
  check_available(chaos, began, kFailover, "the leader's disk is full");
  free_up(on, {leader});
  chaos.fault("no space for the leader and a follower");
  const int last = chaos.cluster.leader();
  fill_up(on, {last, chaos.cluster.others(last).front()});
  free_up(on, {last, chaos.cluster.others(last).front()});
  chaos.finish();
}

// RocksDB reserves more space for its log than this disk has.
TEST_CASE("a node with a small disk starts, writes, and starts again after kill -9", "[chaos]") {
  if (skips(why_no_disks())) return;
  LoopDisk disk(64);
  Cluster cluster({.nodes = 1, .started = false, .settings = {{"limits.min_free_disk_mb", "16"}}});
  disk.give_to(cluster, 1);
  for (int round = 0; round < 3; ++round) {
    cluster.start(1);
    CHECK(cluster.cluster_client().ask("SET", "k" + std::to_string(round), "v") == "+OK");
    CHECK(disk.free_kb() > 32'000);
    cluster.kill(1);
  }
  cluster.start(1);
  for (int round = 0; round < 3; ++round) {
    CHECK(cluster.cluster_client().ask("GET", "k" + std::to_string(round)) == "v");
  }
}

// ---- 2. Failing disks ---------------------------------------------------------------------------

TEST_CASE("chaos, fsync fails on the leader: it stops, and another node leads within 2 s",
          "[chaos]") {
  const TemporaryDir dir;
  Chaos chaos({.started = false});
  const auto failure_of = [&](int node) {
    return dir.path() / ("fails-on-" + std::to_string(node));
  };
  for (const int node : chaos.cluster.nodes()) {
    chaos.cluster.set_variables(node, {{"LD_PRELOAD", shim("failing_fsync")},
                                       {"SESHAT_FSYNC_FAILS_IF", failure_of(node).string()}});
  }
  chaos.start();
  chaos.start_transactions();
  for (int round = 0; round < 2; ++round) {
    const int leader = chaos.cluster.leader();
    const auto began = SteadyClock::now();
    chaos.fault("the leader's disk fails");
    write_text(failure_of(leader), "");
    CHECK(chaos.cluster.process(leader).wait(5s) == ExitStatus{1, 0});
    CHECK_THAT(chaos.cluster.log(leader), ContainsSubstring("Input/output error"));
    (void)chaos.cluster.leader_after(leader);
    check_available(chaos, began, kFailover, "the leader's disk failed");
    fs::remove(failure_of(leader));
    chaos.cluster.start(leader);
    CHECK(chaos.cluster.caught_up());
  }
  chaos.finish();
}

// ---- 3. Hanging disks ---------------------------------------------------------------------------

// A leader notices a hanging disk after one maximum election timeout, and needs another one at most
// to transfer its leadership.
constexpr Milliseconds kStallBound = 2 * kMaxElectionTimeout + kFailover;

// The node whose disk hangs must answer all clients within the bound.
void check_answers_in_time(Chaos& chaos, int node) {
  const auto start = SteadyClock::now();
  Client writer = chaos.cluster.client(node);
  Client reader = chaos.cluster.client(node);
  writer.send({"SET", "asked of", "the frozen one"});
  reader.send({"GET", "asked of"});
  CHECK(chaos.cluster.client(node).ask("PING") == "+PONG");
  const std::string written = writer.receive();
  const std::string read = reader.receive();
  report("the node with the hanging disk answered '", written.substr(0, 25), "...' and '",
         read.substr(0, 10), "...' within ", since(start).count(), " ms");
  CHECK_THAT(written, StartsWith("-"));
  CHECK(since(start) < kStallBound);
}

TEST_CASE("chaos, a disk hangs: a leader hands over within 4 s, a follower delays nobody",
          "[chaos]") {
  if (skips(why_no_disks())) return;
  OnDisks<LoopDisk> on;
  Chaos& chaos = on.chaos;
  chaos.start();
  chaos.start_transactions();
  const int leader = chaos.cluster.leader();
  {
    const auto began = SteadyClock::now();
    chaos.fault("the leader's disk hangs");
    const LoopDisk::Frozen frozen = on.disks.at(leader).freeze();
    check_answers_in_time(chaos, leader);
    (void)chaos.cluster.leader_after(leader);
    check_available(chaos, began, kStallBound, "the leader's disk hung");
    CHECK(chaos.cluster.log_contains(leader, "its disk does not complete a write"));
  }
  CHECK(chaos.cluster.caught_up());
  const int follower = chaos.cluster.followers().front();
  {
    const auto began = SteadyClock::now();
    chaos.fault("a follower's disk hangs");
    Undisturbed undisturbed(chaos);
    const LoopDisk::Frozen frozen = on.disks.at(follower).freeze();
    // The node may still have to process a sync that ended before the disk hung.
    REQUIRE(eventually(6s, [&] { return since(began) > kMaxElectionTimeout; }));
    const std::uint64_t durable =
        chaos.cluster.figure(follower, "raft", "raft_group_1_durable_index");
    REQUIRE(eventually(6s, [&] { return since(began) > 3 * kMaxElectionTimeout; }));
    CHECK(chaos.cluster.figure(follower, "raft", "raft_group_1_durable_index") <= durable);
    undisturbed.check("a follower's disk hung");
  }
  chaos.finish();
}

// ---- 4. Power failures --------------------------------------------------------------------------

void cut_power(OnDisks<LoopDisk>& on, const std::vector<int>& nodes) {
  std::map<int, const LoopDisk*> disks;
  for (const int node : nodes) disks[node] = &on.disks.at(node);
  cut_power(on.chaos.cluster, disks);
  for (const int node : nodes) on.disks.at(node).restore_power();
}

void start_again(OnDisks<LoopDisk>& on, const std::vector<int>& nodes) {
  for (const int node : nodes) on.chaos.cluster.start(node);
  CHECK(on.chaos.cluster.caught_up());
  for (const int node : nodes) REQUIRE(on.chaos.cluster.running(node));
}

// Adds 10 KB to the string "pages", which is then stored in pages, and to its copy `expected`.
// Unlike APPEND, SETRANGE may be repeated.
void extend_paged_string(Cluster& cluster, std::string& expected) {
  for (char letter = 'a'; letter < 'k'; ++letter) {
    const std::string offset = std::to_string(expected.size());
    const std::string piece(1'000, letter);
    expected += piece;
    REQUIRE(eventually(10s, [&] {
      return cluster.client(cluster.leader()).ask("SETRANGE", "pages", offset, piece) ==
             ":" + std::to_string(expected.size());
    }));
  }
}

TEST_CASE("chaos, power failure of the leader, a follower and all nodes: no synced data is lost",
          "[chaos]") {
  if (skips(why_no_disks())) return;
  OnDisks<LoopDisk> on;
  Chaos& chaos = on.chaos;
  chaos.start();
  chaos.start_transactions();
  chaos.start_queues();
  const int leader = chaos.cluster.leader();
  auto began = SteadyClock::now();
  chaos.fault("the leader loses power");
  cut_power(on, {leader});
  check_available(chaos, began, kFailover, "the leader lost power");
  start_again(on, {leader});
  const int follower = chaos.cluster.followers().front();
  began = SteadyClock::now();
  chaos.fault("a follower loses power");
  Undisturbed undisturbed(chaos);
  cut_power(on, {follower});
  undisturbed.check("a follower lost power");
  start_again(on, {follower});
  std::string pages;
  for (int round = 0; round < 2; ++round) {
    REQUIRE(chaos.load->await_writes(200));
    extend_paged_string(chaos.cluster, pages);
    began = SteadyClock::now();
    chaos.fault("all lose power");
    cut_power(on, chaos.cluster.nodes());
    start_again(on, chaos.cluster.nodes());
    check_available(chaos, began, 8s, "all lost power and were started again");
    CHECK(eventually(10s, [&] {
      return chaos.cluster.client(chaos.cluster.leader()).ask("GET", "pages") == pages;
    }));
  }
  chaos.finish();
}

TEST_CASE("chaos, power failures while blob files are written and rewritten lose no large value",
          "[.][chaos]") {
  if (skips(why_no_disks())) return;
  OnDisks<LoopDisk> on;
  Chaos& chaos = on.chaos;
  chaos.start();
  BulkLoad bulk(chaos.cluster,
                {.keys = 4'000, .value_bytes = 16'000, .connections = 2, .batch = 8});
  for (std::uint64_t round = 0; round < 8; ++round) {
    REQUIRE(bulk.await_more(2'500 + 300 * round, 120s));
    chaos.fault("all lose power");
    cut_power(on, chaos.cluster.nodes());
    start_again(on, chaos.cluster.nodes());
  }
  bulk.stop();
  CHECK(bulk.unexpected_replies() == std::vector<std::string>());
  CHECK(bulk.wrong(chaos.cluster) == std::vector<std::string>());
  chaos.finish();
}

TEST_CASE("chaos, a single client is not delayed when a follower's disk hangs or loses power",
          "[chaos][waits]") {
  if (skips(why_no_disks())) return;
  OnDisks<LoopDisk> on;
  Chaos& chaos = on.chaos;
  chaos.start(RecordedLoad::Clients::kOne);
  const int follower = chaos.cluster.followers().front();
  for (int round = 0; round < 3; ++round) {
    REQUIRE(chaos.load->await_writes(20));
    const auto began = SteadyClock::now();
    chaos.fault("a follower's disk hangs");
    Undisturbed undisturbed(chaos);
    const LoopDisk::Frozen frozen = on.disks.at(follower).freeze();
    REQUIRE(eventually(6s, [&] { return since(began) > 2 * kMaxElectionTimeout; }));
    // MOVED shows that the follower still hears from the leader.
    CHECK_THAT(chaos.cluster.client(follower).ask("GET", "k"), StartsWith("-MOVED "));
    undisturbed.check("a follower's disk hung");
  }
  REQUIRE(chaos.load->await_writes(20));
  chaos.fault("a follower loses power");
  Undisturbed undisturbed(chaos);
  cut_power(on, {follower});
  undisturbed.check("a follower lost power");
  start_again(on, {follower});
  REQUIRE(chaos.load->await_writes(20));
  const auto began = SteadyClock::now();
  chaos.fault("all lose power");
  cut_power(on, chaos.cluster.nodes());
  start_again(on, chaos.cluster.nodes());
  check_available(chaos, began, 8s, "all lost power and were started again");
  chaos.finish();
}

// ---- 5. Slow disks ------------------------------------------------------------------------------

TEST_CASE(
    "chaos, fsync takes 200 ms on one node: writes continue, and a follower slows down nobody",
    "[chaos][nightly]") {
  const TemporaryDir dir;
  Chaos chaos({.started = false});
  const auto slow = [&](int node) { return dir.path() / ("slow-" + std::to_string(node)); };
  for (const int node : chaos.cluster.nodes()) {
    chaos.cluster.set_variables(node, {{"LD_PRELOAD", shim("slow_fsync")},
                                       {"SESHAT_FSYNC_DELAY_MS", "200"},
                                       {"SESHAT_FSYNC_DELAY_WHILE", slow(node).string()}});
  }
  chaos.start();
  chaos.start_transactions();
  // Returns the number of writes that were acknowledged in 2 s.
  const auto slowed = [&](int node, const std::string& whose) {
    Undisturbed undisturbed(chaos);
    const std::size_t before = chaos.load->acknowledged_writes();
    const auto began = SteadyClock::now();
    chaos.fault("slow fsync: " + whose);
    write_text(slow(node), "");
    REQUIRE(eventually(6s, [&] { return since(began) > 2s; }));
    const std::size_t writes = chaos.load->acknowledged_writes() - before;
    report(writes, " writes in ", since(began).count(), " ms");
    fs::remove(slow(node));
    undisturbed.check("slow: " + whose);
    REQUIRE(chaos.cluster.caught_up());
    return writes;
  };
  // A leader acknowledges a write only after its own fsync: 2 to 5 times per second, for 9 clients
  // that write.
  const std::size_t of_leader = slowed(chaos.cluster.leader(), "the leader's");
  CHECK(of_leader >= 4);
  CHECK(of_leader < 2 * 5 * 9 + 9);
  CHECK(slowed(chaos.cluster.followers().front(), "a follower's") > 200);
  chaos.finish();
}

// ---- 6. Lost data -------------------------------------------------------------------------------

TEST_CASE("chaos, a node that lost its data is refused and cannot vote until its old data is back",
          "[chaos]") {
  const TemporaryDir kept;
  Chaos chaos;
  const int leader = chaos.cluster.leader();
  const int wiped = chaos.cluster.others(leader).front();
  Undisturbed undisturbed(chaos);
  chaos.fault("a follower loses its data");
  chaos.cluster.kill(wiped);
  fs::copy(chaos.cluster.data_dir(wiped), kept.path() / "data", fs::copy_options::recursive);
  chaos.cluster.wipe(wiped);
  chaos.cluster.start(wiped);
  CHECK(chaos.cluster.log_contains(wiped, "put its old data directory back"));
  undisturbed.check("a node lost its data");
  chaos.fault("the leader is killed, and one of the others has lost its data");
  chaos.cluster.kill(leader);
  CHECK_FALSE(eventually(3s, [&] { return chaos.cluster.leader_now().has_value(); }));
  chaos.cluster.start(leader);
  REQUIRE(chaos.load->await_writes(100));
  chaos.cluster.kill(wiped);
  chaos.cluster.wipe(wiped);
  fs::copy(kept.path() / "data", chaos.cluster.data_dir(wiped), fs::copy_options::recursive);
  chaos.cluster.start(wiped);
  CHECK(chaos.cluster.caught_up());
  chaos.finish();
}

// ---- 7. Damaged data ----------------------------------------------------------------------------

std::vector<fs::path> files(Chaos& chaos, int node, const std::string& extension) {
  std::vector<fs::path> found;
  for (const auto& entry : fs::directory_iterator(chaos.cluster.data_dir(node) / "rocksdb")) {
    if (entry.path().extension() == extension) found.push_back(entry.path());
  }
  std::sort(found.begin(), found.end());  // by age: file names are numbers of the same length
  return found;
}

// Inverts 16 bytes. A second call restores them.
void flip(const fs::path& file, std::size_t at) {
  std::string text = read_text(file);
  REQUIRE(text.size() > at + 16);
  for (std::size_t i = at; i < at + 16; ++i) text[i] = static_cast<char>(~text[i]);
  write_text(file, text);
}

// The node must refuse to start, and report `words`.
void check_refuses_to_start(Chaos& chaos, int node, const std::string& words) {
  const std::size_t said = chaos.cluster.log(node).size();
  chaos.cluster.start(node);
  CHECK(chaos.cluster.process(node).wait(10s) == ExitStatus{1, 0});
  const std::string log = chaos.cluster.log(node).substr(said);
  CHECK_THAT(log, ContainsSubstring("could not start") && ContainsSubstring(words));
}

TEST_CASE("chaos, a damaged write-ahead log or table: the node does not start, and says why",
          "[chaos]") {
  Chaos chaos;
  REQUIRE(chaos.load->await_writes(300));
  const int node = chaos.cluster.followers().front();
  chaos.fault("damage in the middle of a follower's WAL");
  Undisturbed undisturbed(chaos);
  chaos.cluster.kill(node);
  const fs::path wal = files(chaos, node, ".log").back();
  const std::size_t middle =
      read_text(wal).find_last_not_of('\0') / 2;  // zeros follow (store/wal.hpp)
  flip(wal, middle);
  check_refuses_to_start(chaos, node, "synced data is missing or damaged");
  undisturbed.check("a follower's WAL is damaged");
  flip(wal, middle);
  chaos.cluster.start(node);
  CHECK(chaos.cluster.caught_up());
  // After a clean stop, all data is in tables.
  chaos.fault("damage in a follower's tables");
  chaos.cluster.process(node).terminate();
  CHECK(chaos.cluster.process(node).wait(10s) == ExitStatus{0, 0});
  const std::vector<fs::path> tables = files(chaos, node, ".sst");
  REQUIRE_FALSE(tables.empty());
  for (const fs::path& table : tables) flip(table, fs::file_size(table) / 4);
  check_refuses_to_start(chaos, node, "orruption");
  for (const fs::path& table : tables) flip(table, fs::file_size(table) / 4);
  chaos.cluster.start(node);
  CHECK(chaos.cluster.caught_up());
  chaos.finish();
}

// Data that cannot be compressed, so that it appears unchanged in the table.
std::string noise(std::size_t size_bytes, std::uint64_t seed) {
  std::mt19937_64 random(seed);
  std::string bytes;
  while (bytes.size() < size_bytes) bytes.push_back(static_cast<char>(random() >> 56));
  return bytes;
}

// Inverts 16 bytes of `text` in the tables and blob files of a stopped node.
void flip_in_tables(Chaos& chaos, int node, const std::string& text) {
  std::size_t found = 0;
  std::vector<fs::path> tables = files(chaos, node, ".sst");
  for (const fs::path& blob_file : files(chaos, node, ".blob")) tables.push_back(blob_file);
  for (const fs::path& table : tables) {
    const std::size_t at = read_text(table).find(text);
    if (at == std::string::npos) continue;
    flip(table, at);
    ++found;
  }
  REQUIRE(found > 0);
}

// Cuts the other follower off, so that only `node` has all entries when the leader is killed. A
// repaired link delivers what it has held back, so it stays cut until `node` leads.
void make_leader(Chaos& chaos, int node) {
  const int leader = chaos.cluster.leader();
  for (const int other : chaos.cluster.others(leader)) {
    if (other != node) chaos.network.cut_pair(leader, other);
  }
  REQUIRE(chaos.load->await_writes(50));
  chaos.cluster.kill(leader);
  REQUIRE(chaos.cluster.leader_after(leader) == node);
  chaos.network.heal();
  chaos.cluster.start(leader);
  REQUIRE(chaos.cluster.caught_up());
}

TEST_CASE("chaos, a leader reads a damaged table: it stops, and another node takes over",
          "[chaos][nightly]") {
  Chaos chaos;
  const std::string cold = noise(60'000, 1);
  const std::string part = cold.substr(30'000, 16);  // the bytes that flip() inverts
  std::string flipped = part;
  for (char& c : flipped) c = static_cast<char>(~c);
  ClusterClient client = chaos.cluster.cluster_client();
  // At its start, a node reads the first entry of its log and the last 4 MB. The damage must be
  // elsewhere.
  REQUIRE(chaos.load->await_writes(300));
  REQUIRE(client.ask("SET", "cold", cold) == "+OK");
  for (std::uint64_t i = 2; i < 90; ++i) {
    REQUIRE(client.ask("SET", "later" + std::to_string(i), noise(60'000, i)) == "+OK");
  }
  REQUIRE(chaos.cluster.caught_up());
  const int damaged = chaos.cluster.followers().front();
  chaos.fault("damage in a follower's tables");
  chaos.cluster.process(damaged).terminate();
  REQUIRE(chaos.cluster.process(damaged).wait(10s) == ExitStatus{0, 0});
  flip_in_tables(chaos, damaged, part);
  chaos.cluster.start(damaged);
  REQUIRE(chaos.cluster.caught_up());
  chaos.fault("the damaged follower becomes the leader");
  make_leader(chaos, damaged);
  const auto began = SteadyClock::now();
  // The client gets an error, or the connection ends if the node stops first.
  const Attempt made = ClusterClient({chaos.cluster.port(damaged)}).attempt({"GET", "cold"}, 5s);
  report("the leader with the damage answered '", made.reply.substr(0, 60), "'");
  CHECK(made.outcome != Attempt::Outcome::kAnswered);
  CHECK(chaos.cluster.process(damaged).wait(5s) == ExitStatus{1, 0});
  CHECK_THAT(chaos.cluster.log(damaged), ContainsSubstring("orruption"));
  CHECK(chaos.cluster.cluster_client().ask("GET", "cold") == cold);
  check_available(chaos, began, kFailover, "the leader read damaged data");
  chaos.cluster.kill(damaged);
  flip_in_tables(chaos, damaged, flipped);
  chaos.cluster.start(damaged);
  CHECK(chaos.cluster.caught_up());
  chaos.finish();
}

}  // namespace
}  // namespace seshat::tests::chaos_disk_test
