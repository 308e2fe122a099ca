// key_access_times.hpp, and OBJECT IDLETIME on a connection over a real state machine.
#include "seshat/kv/key_access_times.hpp"

#include <string>
#include <string_view>

#include "seshat/server/connection.hpp"
#include "support/catch.hpp"
#include "support/fixed_server.hpp"
#include "support/machine_store.hpp"

namespace seshat::key_access_times_test {
namespace {

class Host final : public ConnectionHost {
 public:
  [[nodiscard]] ReplicatedStore& store() override { return db; }
  [[nodiscard]] ServerControl& control() override { return server; }
  [[nodiscard]] const kv::Limits& limits() const override { return kv_limits; }
  void schedule_connection(std::uint64_t) override {}

  tests::MachineStore db;
  tests::FixedServer server;
  kv::Limits kv_limits;
};

// A node with one client.
class Node {
 public:
  // Returns the reply, with spaces for line ends.
  std::string ask(std::string_view line) {
    input_ += std::string(line) + "\r\n";
    input_.erase(0, client_.process_input(input_));
    while (host_.db.commit() != 0) input_.erase(0, client_.process_input(input_));
    std::string bytes;
    client_.take_output(bytes);
    std::string text;
    for (const char c : bytes) {
      if (c != '\n') text += c == '\r' ? ' ' : c;
    }
    if (!text.empty()) text.pop_back();
    return text;
  }
  void set_seconds(std::uint64_t now) {
    host_.db.machine.key_access_times().set_current_time(now * 1000);
  }

 private:
  Host host_;
  Connection client_{host_, resp::Limits{}, Session{}};
  std::string input_;
};

}  // namespace

TEST_CASE("a key is idle since its last use, or since the first question", "[key_uses]") {
  KeyAccessTimes uses;
  uses.set_current_time(100'000);
  CHECK_FALSE(uses.is_recording());
  CHECK(uses.idle_seconds("a") == 0);
  CHECK(uses.is_recording());
  uses.set_current_time(112'500);
  CHECK(uses.idle_seconds("a") == 10);
  uses.record_read(0, "a");
  CHECK(uses.idle_seconds("a") == 0);
  uses.set_current_time(114'000);  // perhaps only a moment later
  CHECK(uses.idle_seconds("a") == 0);
  uses.set_current_time(116'500);
  CHECK(uses.idle_seconds("a") == 2);
  CHECK(uses.idle_seconds("b") == 14);
}

TEST_CASE("OBJECT IDLETIME counts from the last read or write of a key", "[key_uses][commands]") {
  Node node;
  node.set_seconds(100);
  CHECK(node.ask("MSET a 1 b 2") == "+OK");
  CHECK(node.ask("OBJECT IDLETIME none") == "$-1");
  CHECK(node.ask("OBJECT IDLETIME a") == ":0");
  std::uint64_t now = 100;
  for (const std::string_view use :
       {"GET a", "MGET b a", "TOUCH a", "SET a 1", "SETNX a 2", "EXPIRE a 1000", "APPEND a x",
        "COPY a c REPLACE", "STRLEN a", "DUMP a"}) {
    INFO(use);
    node.set_seconds(now += 22);
    CHECK(node.ask("OBJECT IDLETIME a") == ":20");
    (void)node.ask(use);
    CHECK(node.ask("OBJECT IDLETIME a") == ":0");
  }
}

TEST_CASE("questions about a key do not use it", "[key_uses][commands]") {
  Node node;
  node.set_seconds(100);
  (void)node.ask("SET a 1");
  (void)node.ask("OBJECT IDLETIME a");
  node.set_seconds(112);
  for (const std::string_view question :
       {"TTL a", "PTTL a", "EXPIRETIME a", "TYPE a", "EXISTS a", "OBJECT ENCODING a",
        "MEMORY USAGE a", "WATCH a", "SCAN 0", "GET b"}) {
    INFO(question);
    (void)node.ask(question);
    CHECK(node.ask("OBJECT IDLETIME a") == ":10");
  }
}

TEST_CASE("commands of transactions and scripts are uses, also of keys that a script does not name",
          "[key_uses][commands]") {
  Node node;
  node.set_seconds(100);
  (void)node.ask("SET a 1");
  (void)node.ask("OBJECT IDLETIME a");
  node.set_seconds(112);
  (void)node.ask("MULTI");
  (void)node.ask("GET a");
  CHECK(node.ask("EXEC") == "*1 $1 1");
  CHECK(node.ask("OBJECT IDLETIME a") == ":0");
#ifdef SESHAT_WITH_LUA
  for (std::uint64_t now : {124, 136}) {  // the first time as a log entry, then as a read
    node.set_seconds(now);
    CHECK(node.ask("OBJECT IDLETIME a") == ":10");
    CHECK(node.ask("EVAL \"return redis.call('get', 'a')\" 0") == "$1 1");
    CHECK(node.ask("OBJECT IDLETIME a") == ":0");
  }
#endif
}

TEST_CASE("log entries have no idle times, because each node has its own", "[key_uses][commands]") {
  Node node;
  (void)node.ask("SET a 1");
  (void)node.ask("OBJECT IDLETIME a");
  (void)node.ask("MULTI");
  (void)node.ask("OBJECT IDLETIME a");
  CHECK(node.ask("EXEC").starts_with("*1 -ERR every node has its own idle times"));
}

}  // namespace seshat::key_access_times_test
