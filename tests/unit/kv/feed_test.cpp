// The feed of changes, on a connection over a real state machine. tests/feed has real replicas.
#include <string>
#include <string_view>
#include <type_traits>

#include "seshat/cluster/callback_waiters.hpp"
#include "support/catch.hpp"
#include "support/machine_node.hpp"

namespace seshat::feed_test {
namespace {

class Node final : public tests::MachineNode {
 public:
  Node() { ok("SESHAT.FEED SET 2mb"); }

  // Runs `line`, and returns the commands that the feed has gained since the last call.
  std::string feed_of(std::string_view line, bool shows_pings = false) {
    (void)ask(line);
    std::string bytes;
    REQUIRE(feed().read(db.map, offset_, Budget::kUnlimited, bytes));
    offset_ += bytes.size();
    std::vector<std::string> commands;
    resp::RequestParser parser(resp::Limits::none());
    for (std::string_view rest = bytes; !rest.empty(); rest.remove_prefix(parser.consumed())) {
      REQUIRE(parser.parse(rest) == resp::Status::kComplete);
      const std::vector<std::string> words(parser.args().begin(), parser.args().end());
      if (shows_pings || words[0] != "PING") commands.push_back(join_strings(words, " "));
    }
    return join_strings(commands, "; ");
  }
  void tick(DiskSpaceState disk_state = DiskSpaceState::kHasRoom) {
    Operation operation{.type = OperationType::kAdvanceClock, .arguments = {}};
    operation.disk_state = disk_state;
    db.propose({}, operation, waiters_.create_waiter([](const Outcome*) {}));
    db.commit();
  }
  void write_megabytes(int count) {
    for (int i = 0; i < 20 * count; ++i) ok("SET k " + std::string(52'500, 'v'));
  }
  [[nodiscard]] Feed feed() const { return db.machine.rules().latest().feed; }
  [[nodiscard]] std::uint64_t stored_bytes() const {
    std::uint64_t bytes = 0;
    (void)tests::ScannedMap(db.map).scan("\x7d", "\x7e", [&](auto, std::string_view page) {
      bytes += page.size();
      return true;
    });
    return bytes;
  }

 private:
  std::uint64_t offset_ = 0;
  CallbackWaiters waiters_;
};

template <auto kMake>
concept Compiles = requires { typename std::bool_constant<kMake().arity == 0>; };
void write(WriteCall& /*call*/) {}
static_assert(Compiles<[] { return Command{.name = "a", .write = &write, .feed = kFeedResult}; }>);
static_assert(!Compiles<[] { return Command{.name = "a", .write = &write}; }>);

TEST_CASE("the feed has results, with absolute times", "[feed]") {
  Node node;
  node.db.time_ms = 5000;
  CHECK(node.feed_of("SET a 1 EX 2", true) == "PING 5000; SET a 1 PXAT 7000");
  CHECK(node.feed_of("INCRBYFLOAT a 0.5", true) == "SET a 1.5 PXAT 7000");
  CHECK(node.feed_of("GETEX a PX 10") == "PEXPIREAT a 5010");
  CHECK(node.feed_of("DELIFEQ a 1.5") == "DEL a");
  CHECK(node.feed_of("SADD s x") == "SADD s x");
  CHECK(node.feed_of("SUNIONSTORE t s") == "MULTI; DEL t; SADD t x; EXEC");
  CHECK(node.feed_of("SPOP s") == "SREM s x");
  CHECK(node.feed_of("XADD x * f v") == "XADD x 5000-0 f v");
  CHECK(node.feed_of("HSETEX h PX 9 FIELDS 1 f 1") ==
        "MULTI; HSET h f 1; HPEXPIREAT h 5009 FIELDS 1 f; EXEC");
  CHECK(node.feed_of("HPERSIST h FIELDS 1 f") == "HSET h f 1");
}

TEST_CASE("the feed has nothing of a write that changes nothing, fails or is undone", "[feed]") {
  Node node;
  CHECK(node.feed_of("RPUSH l a") == "RPUSH l a");
  CHECK(node.feed_of("LREM l 0 b").empty());
  CHECK(node.feed_of("SADD l b").empty());
  CHECK(node.feed_of("MULTI\r\nSET a 1\r\nSETRANGE b 65530 0123456789\r\nEXEC").empty());
}

TEST_CASE("the feed deletes an expired key before a write to that key", "[feed]") {
  Node node;
  node.db.time_ms = 5000;
  node.feed_of("RPUSH l a\r\nPEXPIRE l 10\r\nHSET h a 1 b 2\r\nHPEXPIRE h 10 FIELDS 1 a");
  node.db.time_ms = 5010;
  CHECK(node.feed_of("RPUSH l b") == "MULTI; DEL l; RPUSH l b; EXEC");
  CHECK(node.feed_of("HDEL h b") == "MULTI; DEL h; HDEL h b; EXEC");
}

TEST_CASE("each entry of the feed begins and ends in database 0", "[feed]") {
  Node node;
  CHECK(node.feed_of("SELECT 2\r\nSET a 1") == "SELECT 2; SET a 1; SELECT 0");
  CHECK(node.feed_of("MULTI\r\nMOVE a 3\r\nFLUSHALL\r\nEXEC") ==
        "MULTI; SELECT 2; MOVE a 3; FLUSHALL; EXEC; SELECT 0");
}

TEST_CASE("the feed keeps its limit, and frees its space on a low disk or when it is off",
          "[feed]") {
  Node node;
  node.write_megabytes(3);
  CHECK(node.stored_bytes() / Feed::kPageBytes == (2 << 20) / Feed::kPageBytes);
  std::string bytes;
  CHECK_FALSE(node.feed().read(node.db.map, 0, 1, bytes));
  node.tick(DiskSpaceState::kLow);
  CHECK(node.stored_bytes() / Feed::kPageBytes == Feed::kMinBytes / Feed::kPageBytes);
  const std::uint64_t old_id = node.feed().id;
  node.ok("SESHAT.FEED DEL");
  node.tick();
  CHECK(node.stored_bytes() == 0);
  CHECK(node.feed() == Feed{});
  node.ok("SESHAT.FEED SET 1mb");
  CHECK(node.feed().id != old_id);
}

}  // namespace
TEST_CASE("a feed tells a reader that is behind from one whose bytes it has lost", "[feed]") {
  using enum Feed::Verdict;
  Feed feed;
  feed.begin_epoch(1, 1000);
  feed.end_offset = 400;
  feed.begin_epoch(2, 3000);
  feed.first_offset = 100;
  feed.end_offset = 1000;
  CHECK(feed.judge(1000, 400) == kContinues);
  CHECK(feed.judge(3000, 200) == kContinues);  // it connected late, and still catches up
  CHECK(feed.judge(3000, 1000) == kContinues);
  CHECK(feed.judge(1000, 99) == kBehind);
  CHECK(feed.judge(1000, 401) == kLost);
  CHECK(feed.judge(2000, 300) == kLost);
  CHECK(feed.judge(3000, 1001) == kLost);

  for (std::size_t i = 1; i < Feed::kMaxEpochs; ++i) feed.begin_epoch(2 + i, i);
  CHECK(feed.judge(1000, 400) == kLost);
  CHECK(feed.judge(3000, 1000) == kContinues);
}

}  // namespace seshat::feed_test
