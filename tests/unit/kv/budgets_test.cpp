// Budgets, quotas, eviction and event streams, on a connection over a real state machine.
#include <random>
#include <string>
#include <string_view>

#include "seshat/add_ons/budgets/victims.hpp"
#include "support/catch.hpp"
#include "support/machine_node.hpp"

namespace seshat::budgets_test {
namespace {

class Node final : public tests::MachineNode, Waiter {
 public:
  void fill(std::string_view prefix, int count, std::string_view options = "") {
    for (int i = 0; i < count; ++i, db.time_ms += 100)
      ok("SET " + std::string(prefix) + std::to_string(i) + " " + std::string(1000, 'v') + " " +
         std::string(options));
  }
  // Applies a command as the leader would propose it.
  void propose(const std::vector<std::string>& words) {
    db.propose({}, {.type = OperationType::kCommand, .arguments = {words.begin(), words.end()}},
               *this);
    db.commit();
  }
  void count_step() { propose({"seshat.budget", "count", "16384"}); }
  [[nodiscard]] std::vector<std::string> choose_eviction() {
    const auto victims = budgets::choose_victims(tests::ScannedMap(db.map), 0, position_,
                                                 db.machine.key_access_times(), db.time_ms);
    REQUIRE(victims);
    position_ = victims->next_position;
    std::vector<std::string> words = {"seshat.budget", "evict"};
    for (const budgets::Victim& victim : victims->keys)
      words.insert(words.end(), {victim.key, std::to_string(victim.mod_index.value)});
    return words;
  }
  void evict() {
    for (int round = 0; budget().needs_eviction(); ++round) {
      REQUIRE(round < 100);
      propose(choose_eviction());
    }
  }
  [[nodiscard]] DatabaseRules rules() const { return db.machine.rules().latest(); }
  [[nodiscard]] DatabaseBudget budget() const { return rules().budgets.at(0); }
  // Returns the size of database 0 from its rows. Checks the sizes in the headers of trees.
  [[nodiscard]] DataSize recount() const {
    DataSize size;
    const auto visit = [&](std::string_view key, const StoredValue& value) {
      size.add(size_of_key(key, value));
      auto header =
          is_string(value.type) ? std::nullopt : collections::decode_tree_header(value.data);
      if (!header) return true;
      collections::PageRows pages(db.map, header->id);
      std::uint64_t bytes = 0;
      collections::Tree(pages, header->root)
          .visit(0, header->root.count, collections::Direction::kForward, [&](const auto& element) {
            bytes += element.key.size() + element.value.size();
            return true;
          });
      CHECK(header->root.element_bytes == bytes);
      return true;
    };
    REQUIRE(budgets::KeyScan{0, db.machine.database_storage_numbers().storage_number(0)}.run(
        tests::ScannedMap(db.map), visit));
    return size;
  }

 private:
  void on_done(const Outcome& outcome) override { CHECK(outcome.reply == "+OK\r\n"); }
  void on_read_allowed() override {}
  void on_failed(Refusal) override { FAIL("refused"); }

  std::uint64_t position_ = 0;
};

// In the templates, K is a key, N a small number, V a value and M eight members.
std::string random_command(std::mt19937& random) {
  static constexpr std::array kTemplates = {"SET sK V",
                                            "SET sK V PX N00",
                                            "APPEND sK V",
                                            "SETRANGE sK N00 V",
                                            "PERSIST sK",
                                            "DEL sK",
                                            "RPUSH lK M",
                                            "LPUSH lK M",
                                            "LPOP lK N",
                                            "LTRIM lK N -N",
                                            "LSET lK N V",
                                            "LMOVE lK lK LEFT RIGHT",
                                            "SADD tK M",
                                            "SREM tK M",
                                            "SPOP tK N",
                                            "SUNIONSTORE tK tK tK",
                                            "HSET hK M",
                                            "HSET hK N V N V",
                                            "HDEL hK M",
                                            "HPEXPIRE hK N00 FIELDS 1 N",
                                            "ZADD zK N V N V N V",
                                            "ZPOPMIN zK",
                                            "ZREMRANGEBYRANK zK 3 5",
                                            "XADD xK MAXLEN 40 * M",
                                            "RENAME lK lK",
                                            "COPY hK hK REPLACE",
                                            "PEXPIRE tK N000",
                                            "MOVE zK 1"};
  const auto value = [&] { return std::string(random() % 40 * (random() % 30) + 1, 'v'); };
  const std::string_view pattern = kTemplates.at(random() % kTemplates.size());
  std::string line;
  for (std::size_t i = 0; i < pattern.size(); ++i) {
    const auto is_upper = [&](std::size_t j) {
      return j < pattern.size() && std::isupper(pattern[j]) != 0;
    };
    const char c = is_upper(i - 1) || is_upper(i + 1) ? ' ' : pattern[i];
    if (c == 'K') {
      line += std::to_string(random() % 3);
    } else if (c == 'N') {
      line += std::to_string(1 + random() % 20);
    } else if (c == 'V' || c == 'M') {
      for (int n = c == 'V' ? 1 : 8; n > 0; --n) line += value() + " ";
    } else {
      line += pattern[i];
    }
  }
  return line;
}

bool is_quota_error(std::string_view reply) {
  return reply.starts_with("-OOM command not allowed");
}

}  // namespace

TEST_CASE("the size of a database equals that of its keys, even if it was counted during writes",
          "[budgets]") {
  std::mt19937 random(GENERATE(1U, 2U));
  Node node;
  for (int i = 0; i < 5000; i += 2)
    node.ok("MSET k" + std::to_string(i) + " 1 k" + std::to_string(i + 1) + " 22");
  for (int i = 0; i < 1500; ++i, node.db.time_ms += 7) {
    if (i == 500) node.ok("SESHAT.BUDGET SET 0 1gb volatile-lru");
    (void)node.ask(random_command(random));
    if (i > 500 && i % 50 == 0) node.count_step();
    if (i == 550) CHECK_FALSE(node.budget().is_counted());
    if (i >= 800 && i % 100 == 99) CHECK(node.budget().size == node.recount());
  }
  node.ok("FLUSHDB");
  CHECK(node.ask("SESHAT.BUDGET USED 0") == ":0");
}

TEST_CASE("a huge collection counts with its size, also after most of it was trimmed",
          "[budgets]") {
  Node node;
  std::string push = "RPUSH list";
  for (int i = 0; i < 100; ++i) push += " " + std::string(400, 'e');
  for (int i = 0; i < 100; ++i) node.ok(push);
  node.ok("SESHAT.BUDGET SET 0 1gb allkeys-lru");
  node.count_step();
  CHECK(node.budget().size.bytes == 44 + 10'000 * 402);
  node.ok("LTRIM list 0 99");
  CHECK(node.budget().size.bytes == 44 + 100 * 402);
}

TEST_CASE("eviction removes the keys that were idle for longest, down to the budget", "[budgets]") {
  Node node;
  node.ok("SESHAT.BUDGET SET 0 100kb allkeys-lru");
  node.db.machine.key_access_times().set_evicting(0, true);
  node.fill("k", 110);
  node.db.machine.key_access_times().set_current_time(100'000);
  node.ok("GET k0");
  node.evict();
  CHECK(node.ask("EXISTS k0") == ":1");
  CHECK(node.ask("EXISTS k1 k2 k3 k4 k5 k6 k7 k8 k9 k10") == ":0");
  CHECK(node.ask("DBSIZE") == ":96");
  CHECK(node.budget().evicted_key_count == 14);
}

TEST_CASE("an eviction fails a WATCH, and sends the event evicted", "[budgets]") {
  Node node;
  node.ok("SESHAT.BUDGET SET 0 16kb allkeys-lru");
  node.fill("k", 16);
  std::vector<KeyEvent> events;
  node.db.machine.set_key_event_handler([&](auto new_events) { events = std::move(new_events); });
  node.db.machine.set_enabled_event_classes(*parse_key_event_classes("EA"));
  node.ok("WATCH k0");
  node.evict();
  REQUIRE(events.size() == 1);
  CHECK(events[0].name + " " + events[0].key == "evicted k0");
  node.ok("MULTI");
  node.ok("SET a 1");
  CHECK(node.ask("EXEC") == "*-1");
}

TEST_CASE("a late eviction removes nothing that it may no longer remove", "[budgets]") {
  Node node;
  node.ok("SESHAT.BUDGET SET 0 16kb allkeys-lru");
  node.fill("k", 16);
  const std::vector<std::string> eviction = node.choose_eviction();
  REQUIRE(eviction.at(2) == "k0");
  node.ok(GENERATE("SESHAT.BUDGET DEL 0", "SESHAT.BUDGET SET 0 16kb noeviction",
                   "SESHAT.BUDGET SET 0 16kb volatile-lru", "SESHAT.BUDGET SET 0 1mb allkeys-lru",
                   "APPEND k0 x"));
  node.propose(eviction);
  CHECK(node.ask("DBSIZE") == ":16");
}

TEST_CASE("volatile-lru evicts only keys with a time to live, and then refuses writes",
          "[budgets]") {
  Node node;
  node.ok("SESHAT.BUDGET SET 0 16kb volatile-lru");
  node.fill("lasting", 10);
  node.fill("volatile", 20, "EX 1000");
  node.evict();
  CHECK(node.ask("DBSIZE") == ":15");
  node.fill("more", 6);
  node.evict();
  CHECK(node.budget().size.bytes == node.budget().size.persistent_bytes);
  CHECK(node.ask("DBSIZE") == ":16");
  CHECK(is_quota_error(node.ask("SET a " + std::string(100, 'v') + " EX 10")));
}

TEST_CASE("a full quota refuses what adds data, and nothing of it stays", "[budgets]") {
  Node node;
  node.ok("SELECT 1");
  node.ok("SET other 1");
  node.ok("SELECT 0");
  node.ok("SESHAT.BUDGET SET 0 16kb noeviction");
  node.fill("k", 16);
  for (const char* line : {"SET a 1", "LPUSH l 1", "APPEND k0 x", "INCR n", "COPY k0 c"})
    CHECK(is_quota_error(node.ask(line)));
  node.ok("MULTI");
  node.ok("EXPIRE k0 100");
  node.ok("SADD s 1");
  CHECK(is_quota_error(node.ask("EXEC")));
  CHECK(node.ask("TTL k0") == ":-1");
  node.ok("SELECT 1");
  CHECK(is_quota_error(node.ask("MOVE other 0")));
  CHECK(is_quota_error(node.ask("COPY other c DB 0")));
  CHECK(node.ask("SET a 1") == "+OK");
}

#ifdef SESHAT_WITH_LUA
TEST_CASE("a full quota does not refuse a library of functions", "[budgets]") {
  Node node;
  node.ok("SESHAT.BUDGET SET 0 16kb noeviction");
  node.fill("k", 16);
  REQUIRE(is_quota_error(node.ask("SET a 1")));
  node.ok(R"lua(FUNCTION LOAD "#!lua name=l\nredis.register_function('f', function() end)")lua");
}
#endif

TEST_CASE("workers can finish their jobs in a full database, up to twice its quota", "[budgets]") {
  Node node;
  node.ok("SESHAT.BUDGET SET 0 16kb noeviction");
  node.ok("RPUSH waiting a b c d e f g h i j k l m n o p q r s t");
  node.ok("MSET lock token done 0");
  node.fill("k", 16);
  for (const char* line :
       {"LMOVE waiting active LEFT RIGHT", "SET lock token PX 30000", "INCR done"})
    node.ok(line);
  int finished_count = 0;
  for (std::string reply; !is_quota_error(reply); ++finished_count) {
    node.ok("MULTI");
    node.ok("LPOP waiting");
    node.ok("RPUSH results " + std::string(1000, 'r'));
    reply = node.ask("EXEC");
  }
  CHECK(finished_count == 17);
}

TEST_CASE("locks can be taken in a full database, up to a fifth above its quota", "[budgets]") {
  Node node;
  node.ok("SESHAT.BUDGET SET 0 16kb noeviction");
  node.fill("k", 16);
  node.ok("MULTI");
  node.ok("SET stalled-check 1 PX 30000");
  node.ok("SADD stalled 7");
  CHECK(node.ask("EXEC").starts_with("*2"));
  int lock_count = 0;
  while (node.ask("SET lock" + std::to_string(lock_count) + " token NX EX 30") == "+OK")
    REQUIRE(++lock_count < 100);
  CHECK(lock_count > 10);
  node.ok("MULTI");  // the rest of the reserve is left for workers
  node.ok("DEL stalled");
  node.ok("RPUSH results r");
  CHECK(node.ask("EXEC").starts_with("*2"));
}

TEST_CASE("a node asks for an upgrade only if it knows the cluster's version", "[budgets]") {
  Node node;
  node.db.version = ClusterVersion{};
  CHECK(node.ask("SESHAT.BUDGET SET 0 16kb noeviction").starts_with("-TRYAGAIN"));
  node.db.version = ClusterVersion::kPrevious;
  CHECK(node.ask("SESHAT.BUDGET SET 0 16kb noeviction").find("upgrade all") != std::string::npos);
}

TEST_CASE("SWAPDB makes no room in a full quota", "[budgets]") {
  Node node;
  node.ok("SESHAT.BUDGET SET 0 16kb noeviction");
  node.fill("k", 16);
  node.ok("SWAPDB 0 0");
  CHECK(node.ask("SWAPDB 0 1").starts_with("-ERR these databases have different"));
  CHECK(node.ask("SET more 1").starts_with("-OOM"));
}

TEST_CASE("a collection that changes all the time is evicted at twice the budget", "[budgets]") {
  Node node;
  node.ok("SESHAT.BUDGET SET 0 16kb allkeys-lru");
  const std::string push = "RPUSH list " + std::string(10'000, 'v');
  node.ok(push);
  node.ok(push);
  const std::vector<std::string> eviction = node.choose_eviction();
  node.ok(push);
  node.propose(eviction);
  CHECK(node.ask("LLEN list") == ":3");
  node.ok(push);
  node.propose(eviction);
  CHECK(node.ask("LLEN list") == ":0");
}

TEST_CASE("new names can't grow a full database without limit", "[budgets]") {
  Node node;
  node.ok("SESHAT.BUDGET SET 0 16kb noeviction");
  node.ok("XGROUP CREATE s g 0 MKSTREAM");
  node.ok("SET large " + std::string(20'000, 'v'));
  node.ok("SET large " + std::string(19'000, 'v'));
  int count = 0;
  for (const std::string name(1000, 'c'); count < 100; ++count) {
    if (node.ask("XREADGROUP GROUP g " + name + std::to_string(count) + " STREAMS s >")[0] == '-')
      break;
  }
  CHECK((count > 5 && count < 30));
  CHECK(node.ask("DEL s") == ":1");
}

TEST_CASE("likely mistakes of an operator are refused", "[budgets]") {
  Node node;
  node.ok("SESHAT.BUDGET SET 2 1gb noeviction");
  CHECK(node.ask("SESHAT.BUDGET SET 2 1gb allkeys-lru").find("DEL first") != std::string::npos);
  CHECK(node.ask("SESHAT.BUDGET SET 1 1.5gb allkeys-lru").find("whole") != std::string::npos);
  CHECK(node.ask("SESHAT.EVENTS SET 3 x ended 100").starts_with("-ERR after the name"));
  node.ok("SESHAT.BUDGET DEL 2");
  node.ok("SESHAT.BUDGET SET 2 1gb allkeys-lru");
}

TEST_CASE("SWAPDB gives no keys another policy, and takes no stream from its readers",
          "[budgets]") {
  Node node;
  node.fill("k", 3);
  node.ok("SESHAT.BUDGET SET 1 1mb allkeys-lru");
  CHECK(
      node.ask("SWAPDB 0 1").starts_with("-ERR these databases have different eviction policies"));
  node.ok("SESHAT.EVENTS SET 3 events x 10");
  CHECK(node.ask("SWAPDB 0 3").starts_with("-ERR a database with an event stream"));
  node.ok("SESHAT.BUDGET SET 0 1mb allkeys-lru");
  node.count_step();
  const DataSize size = node.budget().size;
  node.ok("SWAPDB 0 1");
  CHECK(node.budget().size == DataSize{});
  CHECK(node.rules().budgets.at(1).size == size);
}

TEST_CASE("a stream gets the chosen events of its own database, and none that were undone",
          "[budgets]") {
  Node node;
  node.ok("SESHAT.EVENTS SET 0 events xg 10");
  node.ok("SET a 1 PX 10");
  node.db.time_ms += 10;
  node.ok("SET a 2");
  node.ok("SELECT 1");
  node.ok("SET b 1 PX 10");
  node.ok("SELECT 0");
  node.ok("MULTI");
  node.ok("DEL a");
  node.ok("SETRANGE big 100000 x");
  CHECK(node.ask("EXEC").starts_with("-ERR"));
  CHECK(node.ask("XRANGE events - +") ==
        "*2 *2 $6 1000-0 *4 $5 event $6 expire $3 key $1 a "
        "*2 $6 1010-0 *4 $5 event $7 expired $3 key $1 a");
}

TEST_CASE("a full stream drops its oldest events, and counts those that a group still needs",
          "[budgets]") {
  Node node;
  node.ok("SESHAT.EVENTS SET 0 events $ 10");
  node.ok("XGROUP CREATE events g $ MKSTREAM");
  node.fill("k", 4);
  node.ok("XREADGROUP GROUP g c STREAMS events >");
  CHECK(node.ask("XACK events g 1000-0 1100-0 1200-0") == ":3");
  node.fill("k", 16);
  CHECK(node.ask("XLEN events") == ":10");
  CHECK(node.rules().event_streams.at(0).lost_event_count == 7);
  node.ok("SET events no-stream");
  node.ok("SET a 1");
  CHECK(node.rules().event_streams.at(0).lost_event_count == 8);
}

TEST_CASE("neither a quota nor eviction touches the event stream", "[budgets]") {
  Node node;
  node.ok("SESHAT.EVENTS SET 0 events ge 1000");
  node.ok("SESHAT.BUDGET SET 0 16kb noeviction");
  node.fill("k", 16);
  node.ok("EXPIRE k0 1000");
  node.ok("SESHAT.BUDGET DEL 0");
  node.ok("SESHAT.BUDGET SET 0 16kb allkeys-lru");
  node.fill("new", 50);
  node.evict();
  CHECK(node.ask("XLEN events") == ":" + std::to_string(1 + node.budget().evicted_key_count));
}

TEST_CASE("the right to write keys does not include their budgets", "[budgets]") {
  const auto permissions = Permissions::from_rules_text("~* +@write", kv::commands());
  const std::vector<std::string_view> args = {"seshat.budget", "set", "1", "16kb", "allkeys-lru"};
  CHECK(permissions->check(*kv::find(args), args, {}).denial_reason == DenialReason::kCommand);
}

TEST_CASE("wrong budgets and streams are refused with advice", "[budgets]") {
  Node node;
  node.ok("SET text 1");
  for (const auto& [line, advice] : std::initializer_list<std::pair<const char*, const char*>>{
           {"SESHAT.BUDGET SET 1 2 allkeys-lru", "500mb or 2gb"},
           {"SESHAT.BUDGET SET 1 2gb allkeys-lfu", "allkeys-lru, volatile-lru or noeviction"},
           {"SESHAT.BUDGET SET 16 2gb noeviction", "out of range"},
           {"SESHAT.BUDGET EVICT text 1", "only the cluster itself"},
           {"SESHAT.BUDGET USED 1", "has no budget"},
           {"SESHAT.EVENTS SET 0 events KE 10", "such as x"},
           {"SESHAT.EVENTS SET 0 events x 0", "positive"},
           {"CONFIG SET maxmemory-policy allkeys-lru", "SESHAT.BUDGET SET"}}) {
    INFO(line);
    CHECK(node.ask(line).find(advice) != std::string::npos);
  }
  CHECK(node.rules().is_default());
}

}  // namespace seshat::budgets_test
