// Clusters with many shards, with real processes.
#include <algorithm>
#include <array>
#include <iterator>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "harness.hpp"
#include "history.hpp"
#include "seshat/cluster/topology.hpp"
#include "seshat/format/shard_map.hpp"

namespace seshat::tests::shards_test {
namespace {

constexpr int kShards = 12;

ClusterOptions with_shards(ClusterOptions options = {}) {
  options.settings.try_emplace("cluster.shards", std::to_string(kShards));
  options.settings.try_emplace("client.databases", "1024");
  return options;
}

// One node whose clients see a single server.
ClusterOptions one_node() {
  return with_shards({.nodes = 1, .settings = {{"client.mode", "\"standalone\""}}});
}

// A line of SESHAT.SHARDS.
struct Placed {
  int leader = 0;
  std::set<int> replicas;
  bool is_moving = false;  // a replica or the leader is not yet where it belongs
  friend bool operator==(const Placed&, const Placed&) = default;
};

std::vector<Placed> placement(const Cluster& cluster, int at) {
  Client client = cluster.client(at);
  client.send({"SESHAT.SHARDS"});
  std::vector<Placed> all;
  for (const resp::Value& shard : client.receive_value().elements) {
    std::map<std::string, std::set<int>> fields;
    for (std::size_t i = 0; i < shard.elements.size(); i += 2) {
      const resp::Value& value = shard.elements[i + 1];
      std::set<int>& numbers = fields[shard.elements[i].text];
      if (value.elements.empty()) numbers.insert(static_cast<int>(value.integer));
      for (const resp::Value& each : value.elements) numbers.insert(static_cast<int>(each.integer));
    }
    all.push_back({*fields["leader"].begin(), fields["replicas"],
                   fields["replicas"] != fields["wanted-replicas"] ||
                       fields["leader"] != fields["preferred-leader"]});
  }
  return all;
}

// How many shards each node leads, according to `at`. Node 0 counts those without a leader.
std::map<int, int> leaders(const Cluster& cluster, int at) {
  std::map<int, int> counts;
  for (const Placed& shard : placement(cluster, at)) ++counts[shard.leader];
  return counts;
}

// Waits until all nodes agree that they have equal shares of the replicas and of the leaders.
bool is_balanced(const Cluster& cluster, int copies = 3) {
  const auto count = static_cast<int>(cluster.nodes().size());
  return eventually(60s, [&] {
    const std::vector<Placed> all = placement(cluster, cluster.nodes().front());
    return std::ranges::all_of(cluster.nodes(), [&](int node) {
      const auto has_it = [node](const Placed& of) { return of.replicas.contains(node); };
      return placement(cluster, node) == all && std::ranges::none_of(all, &Placed::is_moving) &&
             std::ranges::count(all, node, &Placed::leader) == kShards / count &&
             std::ranges::count_if(all, has_it) == kShards * copies / count;
    });
  });
}

// Each shard has its only replica on one of three nodes.
ClusterOptions one_copy() {
  return with_shards({.settings = {{"cluster.replication_factor", "1"}}});
}

// One key of each shard.
std::vector<std::string> keys_of_all_shards() {
  std::map<GroupId, std::string> keys;
  for (int i = 0; keys.size() < kShards; ++i) {
    const std::string key = "key" + std::to_string(i);
    keys.try_emplace(RoutingTable(initial_shard_map(kShards)).shard_of(0, slot_of(key)), key);
  }
  std::vector<std::string> all;
  for (const auto& [shard, key] : keys) all.push_back(key);
  return all;
}

Client forwarded(const Cluster& cluster, int node) {
  Client client = cluster.client(node);
  REQUIRE(client.ask("SESHAT.FORWARD") == "+OK");
  REQUIRE(eventually(30s, [&] { return !is_error(client.ask("DBSIZE")); }));
  return client;
}

// Writes `count` keys to database 0, and one key to each of the databases 1 and 1023.
void fill(const Cluster& cluster, int node, int count) {
  Client client = forwarded(cluster, node);
  Arguments pairs = {"MSET"};
  for (int i = 0; i < count; ++i) pairs.insert(pairs.end(), 2, "key" + std::to_string(i));
  REQUIRE(
      client.pipeline(
          {pairs, {"SELECT", "1"}, {"SET", "a", "1"}, {"SELECT", "1023"}, {"SET", "a", "1023"}}) ==
      std::vector<std::string>(5, "+OK"));
}

void check_filled(const Cluster& cluster, int node, int count) {
  Client client = forwarded(cluster, node);
  CHECK(client.pipeline({{"DBSIZE"},
                         {"MGET", "key0", "key1"},
                         {"SELECT", "1"},
                         {"GET", "a"},
                         {"SELECT", "1023"},
                         {"GET", "a"}}) == std::vector<std::string>{":" + std::to_string(count),
                                                                    "key0 key1", "+OK", "1", "+OK",
                                                                    "1023"});
}

std::multiset<std::string> scan_all(Client& client) {
  std::multiset<std::string> keys;
  std::string cursor = "0";
  do {
    client.send({"SCAN", cursor, "COUNT", "7"});
    const resp::Value page = client.receive_value();
    REQUIRE(page.elements.size() == 2);
    cursor = page.elements[0].text;
    for (const resp::Value& key : page.elements[1].elements) keys.insert(key.text);
  } while (cursor != "0");
  return keys;
}

void check_load(RecordedLoad& load, const Cluster& cluster) {
  load.stop();
  const LoadFigures figures = load.verify(cluster);
  report(figures.acknowledged, " operations acknowledged, ", figures.unknown,
         " of unknown outcome");
  INFO(figures.first_violation);
  CHECK(figures.violations == 0);
  CHECK(figures.undecided == 0);
  CHECK(figures.unexpected_replies == std::vector<std::string>());
}

constexpr const char* kLibrary =
    "#!lua name=lib\nredis.register_function('add', function(k) return redis.call('INCR', k[1]) "
    "end)";

}  // namespace

// ---- Leaders ------------------------------------------------------------------------------------

TEST_CASE("every shard survives kill -9 of a node under load, and returns to it", "[shards]") {
  Cluster cluster(with_shards());
  REQUIRE(is_balanced(cluster));
  RecordedLoad load(cluster);
  REQUIRE(load.await_writes(300));
  const int victim = cluster.leader();
  const auto killed = SteadyClock::now();
  cluster.kill(victim);
  ClusterClient client = cluster.cluster_client();
  for (const std::string& key : keys_of_all_shards()) REQUIRE(client.ask("SET", key, "x") == "+OK");
  report("every shard took a write ",
         std::chrono::duration_cast<Milliseconds>(SteadyClock::now() - killed).count(),
         " ms after kill -9");
  REQUIRE(load.await_writes(300));
  cluster.start(victim);
  CHECK(is_balanced(cluster));
  CHECK(SteadyClock::now() - killed > 10s);
  check_load(load, cluster);
}

TEST_CASE("a node that joins takes its share of the replicas, and one that leaves gives them back",
          "[shards][nightly]") {
  Cluster cluster(
      with_shards({.spares = 1, .settings = {{"raft.snapshot_interval_entries", "1000"}}}));
  REQUIRE(is_balanced(cluster));
  fill(cluster, 1, 500);
  RecordedLoad load(cluster);
  cluster.set_settings(4, {{"cluster.shards", "1"}});
  cluster.join(4, 1);
  REQUIRE(cluster.has_members({1, 2, 3, 4}));
  CHECK(is_balanced(cluster));
  const auto deleted = [&](int node) { return cluster.log_contains(node, "deleted its replica"); };
  CHECK(std::ranges::all_of(std::array{1, 2, 3}, deleted));
  cluster.kill(2);  // it must remember which replicas are empty
  cluster.start(2);
  REQUIRE(cluster.leave(1, 3).done());
  CHECK(is_balanced(cluster));
  for (int group = 2; group < 2 + kShards; ++group) {
    CHECK(cluster.configured(4, group, "voters") == std::set{2, 3, 4});
  }
  check_load(load, cluster);
  CHECK(forwarded(cluster, 4).ask("MGET", "key0", "key499") == "key0 key499");
}

TEST_CASE("an operator moves one shard, and sees all of them", "[shards]") {
  Cluster cluster(with_shards());
  REQUIRE(is_balanced(cluster));
  fill(cluster, 1, 100);
  const int to = 1 + static_cast<int>(cluster.figure(1, "raft", "raft_group_5_leader") % 3);
  const Finished moved = cluster.admin(2, {"transfer-leader", std::to_string(to), "--shard", "5"});
  INFO(moved);
  CHECK(moved.done());
  CHECK(leaders(cluster, to)[to] == 5);
  CHECK_THAT(cluster.admin(2, {"transfer-leader", "1", "--shard", "14"}).output,
             ContainsSubstring("there is no shard 14"));
  CHECK_THAT(cluster.admin(1, {"shards"}).output,
             ContainsSubstring("15019-16383  12,24,36,...,1020"));
  CHECK(std::ranges::count(cluster.admin(1, {"status"}).output, '\n') == 5);
}

TEST_CASE("founders with different numbers of shards refuse each other", "[shards]") {
  Cluster cluster(with_shards({.started = false}));
  cluster.set_settings(3, {{"cluster.shards", "6"}});
  cluster.start_all();
  CHECK(cluster.log_contains(3, "give all initial members the same cluster.shards"));
  CHECK(cluster.cluster_client().ask("SET", "a", "1") == "+OK");
  cluster.kill(3);
  cluster.set_settings(3, {});
  cluster.start(3);
  CHECK(cluster.log_contains(3, "contradicts how this node was first started: with 6 shards"));
}

TEST_CASE("a restart keeps the number of shards, whatever the settings say", "[shards]") {
  Cluster cluster(one_node());
  fill(cluster, 1, 100);
  for (const char* shards : {"1", "3"}) {
    cluster.kill(1);
    cluster.set_settings(1, {{"cluster.shards", shards}});
    cluster.start(1);
    check_filled(cluster, 1, 100);
  }
  CHECK(cluster.log_contains(1, "cluster.shards = 3 is ignored"));
}

// ---- Commands -----------------------------------------------------------------------------------

TEST_CASE("clients of Redis Cluster are redirected only in database 0, and see each key once",
          "[shards]") {
  Cluster cluster(with_shards());
  REQUIRE(is_balanced(cluster));
  fill(cluster, 1, 200);
  std::multiset<std::string> keys;
  int size = 0;
  for (const int node : cluster.nodes()) {
    Client client = cluster.client(node);
    keys.merge(scan_all(client));
    size += std::stoi(client.ask("DBSIZE").substr(1));
    int moved = 0;
    for (const std::string& key : keys_of_all_shards())
      moved += client.ask("GET", key).starts_with("-MOVED ");
    CHECK(moved == 8);
    CHECK_THAT(client.ask("RENAME", "a", "b"),
               StartsWith("-CROSSSLOT") && ContainsSubstring("hash tag"));
    CHECK(client.ask("SELECT", "1") == "+OK");
    CHECK(client.ask("MSET", "a", "1", "b", "2") == "+OK");
    CHECK_THAT(client.ask("ROLE"), StartsWith("master"));
  }
  CHECK(size == 200);
  CHECK(keys.size() == 200);
  CHECK(std::set(keys.begin(), keys.end()).size() == 200);
}

TEST_CASE("a handover hides no key from a scan, and doubles no event or message", "[shards]") {
  Cluster cluster(with_shards({.settings = {{"client.notify_keyspace_events", "\"E$\""}}}));
  REQUIRE(is_balanced(cluster));
  fill(cluster, 1, 200);
  const std::string key = keys_of_all_shards().front();
  const int from = placement(cluster, 1).front().leader;
  const int to = from % 3 + 1;
  const auto scan = [&](int node) {
    Client client = cluster.client(node);
    return scan_all(client);
  };
  Client subscriber = cluster.client(from);
  REQUIRE(subscriber.ask("SSUBSCRIBE", key) == "ssubscribe " + key + " :1");
  std::multiset<std::string> keys = scan(to);
  REQUIRE(cluster.admin(1, {"transfer-leader", std::to_string(to), "--shard", "2"}).done());
  for (const int node : {from, to % 3 + 1}) keys.merge(scan(node));
  CHECK(std::set(keys.begin(), keys.end()).size() == 200);
  CHECK(subscriber.receive() == "sunsubscribe " + key + " :0");
  CHECK_THAT(subscriber.ask("SSUBSCRIBE", key), StartsWith("-MOVED"));
  for (const int node : cluster.nodes()) {
    Client listener = cluster.client(node);
    REQUIRE(listener.ask("READONLY") == "+OK");
    REQUIRE_FALSE(is_error(listener.ask("GET", key)));  // it has applied the earlier writes
    REQUIRE_FALSE(is_error(listener.ask("PSUBSCRIBE", "*")));
    REQUIRE(cluster.client(to).ask("SET", key, "1") == "+OK");
    REQUIRE_FALSE(is_error(cluster.client(to).ask(
        "EVAL", "redis.call('SET', KEYS[1], 2, 'NX') redis.call('PUBLISH', 'end', '')", "1", key)));
    CHECK_THAT(listener.receive(),
               StartsWith(node == to ? "pmessage * __keyevent@0__:set" : "pmessage * end"));
  }
  cluster.kill(from);
  cluster.start(from);
  REQUIRE(eventually(30s, [&] { return !is_error(cluster.client(from).ask("DBSIZE")); }));
  CHECK(scan(from).contains(key));  // it can't know whether a scan has passed the new leader
}

TEST_CASE("a full disk refuses writes only in its own shards", "[shards]") {
  Cluster cluster(one_copy());
  REQUIRE(is_balanced(cluster, 1));
  cluster.kill(3);
  cluster.set_settings(3, {{"limits.min_free_disk_mb", "1048576"}});
  cluster.start(3);
  REQUIRE(is_balanced(cluster, 1));
  const std::vector<Placed> placed = placement(cluster, 1);
  const std::vector<std::string> keys = keys_of_all_shards();
  Client client = forwarded(cluster, 1);
  for (std::size_t i = 0; i < keys.size(); ++i) {
    CHECK_THAT(client.ask("SET", keys[i], "1"),
               StartsWith(placed[i].leader == 3 ? "-ERR disk full" : "+OK"));
  }
}

TEST_CASE("plain clients use keys of all shards in one command", "[shards]") {
  Cluster cluster(one_node());
  fill(cluster, 1, 200);
  Client client = cluster.client(1);
  CHECK(client.ask("MGET", "key7", "none", "key1", "key7") == "key7 (nil) key1 key7");
  CHECK(client.ask("EXISTS", "key7", "none", "key1", "key7") == ":3");
  CHECK(client.ask("DEL", "key7", "none", "key1") == ":2");
  CHECK(client.ask("MSET", "a", "1", "b") == "-ERR wrong number of arguments for 'mset' command");
  CHECK(scan_all(client).size() == 198);
  CHECK(client.ask("SCAN", "x") == "-ERR invalid cursor");
  CHECK(client.ask("KEYS", "key199") == "key199");
  CHECK_THAT(client.ask("RANDOMKEY"), StartsWith("key"));
  CHECK_THAT(client.ask("RENAME", "a", "b"), StartsWith("-CROSSSLOT"));
  CHECK(cluster.figure(1, "stats", "cross_slot_commands") == 1);
  CHECK(client.pipeline({{"FLUSHDB"},
                         {"DBSIZE"},
                         {"RANDOMKEY"},
                         {"SELECT", "1023"},
                         {"DBSIZE"},
                         {"FLUSHALL"},
                         {"DBSIZE"}}) ==
        std::vector<std::string>{"+OK", ":0", "(nil)", "+OK", ":1", "+OK", ":0"});
}

TEST_CASE("a command or script stays in its slot, or in its single-shard database", "[shards]") {
  Cluster cluster(one_node());
  Client client = forwarded(cluster, 1);
  const auto exec = [&](std::vector<Arguments> commands) {
    commands.insert(commands.begin(), {"MULTI"});
    commands.push_back({"EXEC"});
    return client.pipeline(commands).back();
  };
  const char* const set_b = "return redis.call('SET', '{b}x', 1)";
  CHECK(exec({{"SET", "{a}1", "1"}, {"INCR", "{a}2"}}) == "+OK :1");
  CHECK_THAT(exec({{"SET", "a", "1"}, {"RENAME", "a", "b"}}), StartsWith("-CROSSSLOT"));
  CHECK_THAT(exec({{"FLUSHDB"}}), ContainsSubstring("uses many shards"));
  CHECK(client.ask("EVAL", set_b, "1", "b") == "+OK");
  CHECK_THAT(client.ask("EVAL", set_b, "1", "a"), ContainsSubstring("another slot"));
  CHECK_THAT(client.ask("EVAL", set_b, "0"), ContainsSubstring("another slot"));
  CHECK_THAT(client.ask("EVAL_RO", "return redis.call('GET', 'b')", "1", "a"),
             ContainsSubstring("another slot"));
  CHECK_THAT(client.ask("SORT", "list", "BY", "weight_*"),
             ContainsSubstring("can't have patterns"));
  CHECK(exec({{"SELECT", "500"}, {"SET", "a", "1"}, {"EVAL", set_b, "0"}, {"DBSIZE"}}) ==
        "+OK +OK +OK :2");
  CHECK(client.ask("SORT", "list", "BY", "weight_*") == "");
  for (const std::string& reply :
       {exec({{"GET", "a"}, {"SELECT", "512"}, {"GET", "a"}}), client.ask("MOVE", "a", "512"),
        client.ask("SWAPDB", "1", "13"), client.ask("COPY", "a", "b", "DB", "512"),
        client.ask("EVAL", "return redis.call('SELECT', 512)", "0")}) {
    CHECK_THAT(reply, ContainsSubstring("only one database"));
  }
  CHECK_THAT(client.ask("EVAL", "return redis.call('FLUSHALL')", "0"),
             ContainsSubstring("uses many shards"));
}

TEST_CASE("every shard has the scripts and functions that were loaded once", "[shards]") {
  Cluster cluster(with_shards());
  REQUIRE(is_balanced(cluster));
  Client client = forwarded(cluster, 1);
  const std::string sha1 = client.ask("SCRIPT", "LOAD", "return redis.call('INCR', KEYS[1])");
  for (const int node : cluster.nodes()) {
    CHECK(forwarded(cluster, node).ask("FUNCTION", "LOAD", kLibrary) == "lib");
  }
  for (const std::string& key : keys_of_all_shards()) {
    CHECK(client.pipeline({{"EVALSHA", sha1, "1", key}, {"FCALL", "add", "1", key}}) ==
          std::vector<std::string>{":1", ":2"});
  }
  CHECK_THAT(client.ask("FUNCTION", "LOAD", std::string(kLibrary) + " "),
             ContainsSubstring("already exists"));
  CHECK(client.pipeline({{"SCRIPT", "EXISTS", sha1},
                         {"SCRIPT", "FLUSH"},
                         {"SCRIPT", "EXISTS", sha1},
                         {"FUNCTION", "DELETE", "lib"},
                         {"FUNCTION", "DELETE", "lib"},
                         {"FCALL", "add", "1", "a"}}) ==
        std::vector<std::string>{":1", "+OK", ":0", "+OK", "-ERR Library not found",
                                 "-ERR Function not found"});
}

TEST_CASE("waiting, caching and listening clients hear of every shard, on any node", "[shards]") {
  const int copies = GENERATE(3, 1);
  Cluster cluster(copies == 1 ? one_copy() : with_shards());
  REQUIRE(is_balanced(cluster, copies));
  Client writer = forwarded(cluster, 1);
  Client worker = forwarded(cluster, 2);
  Client cache = forwarded(cluster, 3);
  Client listener = forwarded(cluster, 3);
  REQUIRE_FALSE(is_error(cache.ask("HELLO", "3")));
  // A node without a replica says that all keys have changed if a leader begins to report late.
  const auto next_for_cache = [&] {
    std::string message = cache.receive();
    while (copies == 1 && message == "invalidate (nil)") message = cache.receive();
    return message;
  };
  const auto is_reported = [&](const std::string& key) {
    cache.send({"EXISTS", key});
    REQUIRE(next_for_cache() == ":0");
    REQUIRE(writer.pipeline({{"SET", key, "1"}, {"DEL", key}}).back() == ":1");
    return cache.receive() == "invalidate " + key;
  };
  cache.send({"CLIENT", "TRACKING", "ON"});
  REQUIRE(next_for_cache() == "+OK");
  for (const std::string& key : keys_of_all_shards()) {
    REQUIRE(eventually(10s, [&] { return is_reported(key); }));
  }
  REQUIRE(listener.ask("SUBSCRIBE", "news") == "subscribe news :1");
  for (const std::string& key : keys_of_all_shards()) {
    cache.send({"LLEN", key});
    REQUIRE(next_for_cache() == ":0");
    worker.send({"BLPOP", key, "0"});
    REQUIRE(
        writer.ask("EVAL",
                   "redis.call('PUBLISH', 'news', KEYS[1]) return redis.call('RPUSH', KEYS[1], 1)",
                   "1", key) == ":1");
    REQUIRE(writer.ask("PUBLISH", "news", "after") == ":1");
    CHECK(worker.receive() == key + " 1");
    CHECK(next_for_cache() == "invalidate " + key);
    CHECK(listener.receive() == "message news " + key);
    CHECK(listener.receive() == "message news after");
  }
}

// ---- Nodes without a replica --------------------------------------------------------------------

TEST_CASE("a node reads, watches and waits for keys of which it has no replica", "[shards]") {
  Cluster cluster(one_copy());
  REQUIRE(is_balanced(cluster, 1));
  fill(cluster, 1, 200);
  check_filled(cluster, 2, 200);
  Client client = forwarded(cluster, 2);
  Client other = forwarded(cluster, 3);
  CHECK(scan_all(client).size() == 200);
  for (const char* database : {"2", "3", "4"}) {
    for (Client* each : {&client, &other}) REQUIRE(each->ask("SELECT", database) == "+OK");
    CHECK(client.pipeline({{"SET", "a", "1"}, {"GET", "a"}, {"INCR", "a"}, {"GET", "a"}}) ==
          std::vector<std::string>{"+OK", "1", ":2", "2"});
    CHECK(client.ask("EVAL_RO", "return redis.call('GET', 'a')", "0") == "2");
    CHECK(client.pipeline({{"WATCH", "a", "b"}, {"MULTI"}, {"GET", "a"}, {"EXEC"}}).back() == "2");
    REQUIRE(client.ask("WATCH", "b") == "+OK");
    REQUIRE(other.ask("SET", "b", "1", "PX", "1") == "+OK");
    CHECK(client.pipeline({{"MULTI"}, {"GET", "a"}, {"EXEC"}}).back() == "(nil)");
    CHECK(eventually(5s, [&] { return client.ask("GET", "b") == "(nil)"; }));
    REQUIRE(other.ask("XADD", "stream", "1-1", "f", "old") == "1-1");
    client.send({"XREAD", "BLOCK", "0", "STREAMS", "stream", "$"});
    REQUIRE(eventually(5s, [&] { return cluster.figure(2, "clients", "blocked_clients") == 1; }));
    REQUIRE(
        eventually(5s, [&] { return cluster.figure(2, "raft", "raft_forwarded_waiting") == 0; }));
    REQUIRE(other.ask("XADD", "stream", "2-1", "f", "new") == "2-1");
    CHECK(client.receive() == "stream 2-1 f new");
  }
}

TEST_CASE("a script that reads on another node has the permissions of its user", "[shards]") {
  Cluster cluster(one_copy());
  REQUIRE(is_balanced(cluster, 1));
  Client client = forwarded(cluster, 1);
  REQUIRE(client.ask("ACL", "SETUSER", "ann", "on", ">secret", "~own", "+@all") == "+OK");
  REQUIRE(client.ask("AUTH", "ann", "secret") == "+OK");
  for (const char* database : {"1", "2", "3"}) {
    REQUIRE(client.ask("SELECT", database) == "+OK");
    CHECK(client.ask("EVAL_RO", "return redis.call('EXISTS', 'own')", "0") == ":0");
    CHECK(is_error(client.ask("EVAL_RO", "return redis.call('EXISTS', 'other')", "0")));
  }
}

TEST_CASE("a dead node takes only its own shards with it", "[shards][nightly]") {
  Cluster cluster(one_copy());
  REQUIRE(is_balanced(cluster, 1));
  Client client = forwarded(cluster, 1);
  const std::vector<Placed> placed = placement(cluster, 1);
  const auto killed = SteadyClock::now();
  cluster.kill(3);
  const std::vector<std::string> keys = keys_of_all_shards();
  for (std::size_t i = 0; i < keys.size(); ++i) {
    const std::string expected = placed[i].leader == 3 ? "-NOQUORUM" : "(nil)";
    CHECK(eventually(10s, [&] { return client.ask("GET", keys[i]).starts_with(expected); }));
    if (placed[i].leader == 3) CHECK(since(killed) > 500ms);  // not while an election could help
  }
  // New clients of Redis Cluster can connect, and are not given a part of the keys for all.
  CHECK_THAT(client.ask("CLUSTER", "INFO"), ContainsSubstring("cluster_state:ok"));
  CHECK_THAT(client.ask("CLUSTER", "SLOTS"),
             !ContainsSubstring(redis_cluster_node_name(NodeId{3})));
  CHECK_THAT(cluster.client(1).ask("SCAN", "0"), StartsWith("-NOQUORUM"));
  CHECK_FALSE(cluster.admin(1, {"backup", (cluster.dir() / "backup").string()}).done());
}

TEST_CASE("a founder that never started can leave a cluster with many shards",
          "[shards][nightly]") {
  Cluster cluster(with_shards({.started = false}));
  for (const int node : {1, 2}) cluster.start(node);
  fill(cluster, 1, 10);
  CHECK(cluster.leave(3, 1).done());
  CHECK(is_balanced(cluster, 2));
}

TEST_CASE("the replicas of a shard are in different zones", "[shards]") {
  Cluster cluster(with_shards({.nodes = 4, .started = false}));
  for (const int node : cluster.nodes()) {
    cluster.set_settings(node, {{"node.zone", "\"" + std::to_string(std::min(node, 3)) + "\""}});
  }
  cluster.start_all();
  CHECK(eventually(60s, [&] {
    return std::ranges::all_of(placement(cluster, 1), [](const Placed& shard) {
      return shard.replicas == std::set{1, 2, 3} || shard.replicas == std::set{1, 2, 4};
    });
  }));
}

// ---- Backups and recovery -----------------------------------------------------------------------

TEST_CASE("a backup of many shards is restored into another number of shards", "[shards]") {
  Cluster source(one_copy());
  REQUIRE(is_balanced(source, 1));
  fill(source, 1, 300);
  REQUIRE(forwarded(source, 1).ask("FUNCTION", "LOAD", kLibrary) == "lib");
  const std::string file = (source.dir() / "backup").string();
  CHECK_THAT(source.admin(2, {"backup", file}).output,
             ContainsSubstring("302 keys") && ContainsSubstring("from 12 shards"));
  const auto restore = [&](const Arguments& more) {
    Arguments command = {required_variable("SESHAT_BIN"), "restore", file};
    command.insert(command.end(), more.begin(), more.end());
    return run(command, 60s);
  };
  Cluster fresh(with_shards({.nodes = 1, .started = false, .settings = {{"cluster.shards", "1"}}}));
  const std::string dir = fresh.data_dir(1).string();
  CHECK(restore({"--data-dir", dir + "-as-before"}).done());  // database 1023 needs its shards
  CHECK_THAT(restore({"--data-dir", dir, "--shards", "1"}).output,
             ContainsSubstring("Give it more with --shards"));
  REQUIRE(restore({"--data-dir", dir, "--shards", "5"}).done());
  fresh.start(1);
  check_filled(fresh, 1, 300);
  CHECK(forwarded(fresh, 1).ask("FCALL", "add", "1", "counter") == ":1");
  REQUIRE(forwarded(source, 1).ask("FLUSHALL") == "+OK");
  REQUIRE(restore({"--into", source.client_addr(3)}).done());
  check_filled(source, 2, 300);
}

TEST_CASE("one survivor becomes a cluster with all shards", "[shards]") {
  Cluster cluster(with_shards({.spares = 1}));
  REQUIRE(is_balanced(cluster));
  fill(cluster, 1, 300);
  check_filled(cluster, 3, 300);  // so that it has everything
  cluster.kill(cluster.nodes());
  for (const int node : {1, 2}) cluster.remove_from_nodes(node);
  const Finished recovered = run({required_variable("SESHAT_BIN"), "recover", "--data-dir",
                                  cluster.data_dir(3).string(), "--yes"},
                                 30s);
  INFO(recovered);
  REQUIRE(recovered.done());
  cluster.start(3);
  check_filled(cluster, 3, 300);
  REQUIRE_THAT(cluster.admin(3, {"snapshot"}).output,
               StartsWith("a snapshot of every group was built: "));
  cluster.join(4, 3);
  REQUIRE(cluster.has_members({3, 4}));
  REQUIRE(is_balanced(cluster, 2));
  check_filled(cluster, 4, 300);
  CHECK(cluster.figure(4, "persistence", "store_snapshots_installed") >= kShards);
}

TEST_CASE("a shard that has lost two of its three nodes continues on the third",
          "[shards][nightly]") {
  Cluster cluster(with_shards({.nodes = 6}));
  REQUIRE(is_balanced(cluster));
  fill(cluster, 1, 300);
  const std::vector<Placed> placed = placement(cluster, 1);
  std::set<int> lost = placed.front().replicas;
  lost.erase(placed.front().leader);
  std::set<int> survivors;  // that have the last replica of a shard
  for (const Placed& shard : placed) {
    if (!std::ranges::includes(shard.replicas, lost)) continue;
    std::ranges::set_difference(shard.replicas, lost, std::inserter(survivors, survivors.end()));
  }
  for (const int node : cluster.nodes()) check_filled(cluster, node, 300);
  cluster.kill(std::vector(lost.begin(), lost.end()));
  for (const int node : lost) cluster.remove_from_nodes(node);
  const int at = cluster.nodes().front();
  // A leader that has not stepped down yet would add learners, which then must leave, too.
  REQUIRE(eventually(30s, [&] {
    return std::ranges::all_of(survivors, [&](int node) {
      return std::ranges::none_of(placement(cluster, node), [&](const Placed& shard) {
        return shard.leader != 0 && std::ranges::includes(shard.replicas, lost);
      });
    });
  }));
  // The replies would come only when the nodes have left.
  const auto count_of_leaving = [&] {
    for (const int node : lost) cluster.client(at).send({"SESHAT.LEAVE", std::to_string(node)});
    return std::ranges::count_if(cluster.members(at),
                                 [](const auto& member) { return member.second == "leaving"; });
  };
  REQUIRE(eventually(30s, [&] { return count_of_leaving() == 2; }));
  for (const int node : survivors) {
    const Arguments recover = {required_variable("SESHAT_BIN"), "recover", "--data-dir",
                               cluster.data_dir(node).string(), "--yes"};
    REQUIRE(cluster.settled());
    cluster.process(node).terminate();
    REQUIRE(eventually(20s, [&] { return !cluster.running(node); }));
    CHECK_THAT(run(recover, 30s).output, ContainsSubstring("only some shards"));
    Arguments shards = recover;
    shards.push_back("--shards");
    CHECK_THAT(run(shards, 30s).output, ContainsSubstring("Done"));
    cluster.start(node);
  }
  REQUIRE(eventually(30s, [&] { return leaders(cluster, at)[0] == 0; }));
  for (const int node : lost) {
    cluster.start(node);
    CHECK(cluster.log_contains(node, "was removed from its cluster"));
  }
  CHECK(is_balanced(cluster));
  check_filled(cluster, at, 300);
}

}  // namespace seshat::tests::shards_test
