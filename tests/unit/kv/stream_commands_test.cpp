// commands/stream.hpp and commands/stream_group.hpp: corner cases that Redis' documentation and issues
// name. tests/redis compares random commands with a redis-server.
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/collections/page_rows.hpp"
#include "seshat/kv.hpp"
#include "support/catch.hpp"
#include "support/command_replica.hpp"
#include "support/words.hpp"

namespace seshat::stream_commands_test {
namespace {

using resp::Protocol;
using Replica = tests::CommandReplica;

// A stream with the entries 1-0 to `count`-0, each with the field f.
void fill(Replica& r, std::string_view key, int count) {
  for (int i = 1; i <= count; ++i) {
    const std::string id = std::to_string(i);
    r.run(tests::Words{"XADD", key, id, "f", "value"});
  }
}

}  // namespace

TEST_CASE("new ids have the time of the log entry, and always grow", "[streams][commands]") {
  Replica r;
  r.state.time_ms = 1000;
  CHECK(r.run("XADD s * f 1") == "$6 1000-0");
  CHECK(r.run("XADD s * f 2") == "$6 1000-1");
  r.state.time_ms = 2000;
  CHECK(r.run("XADD s * f 3") == "$6 2000-0");
  CHECK(r.run("XADD s 5000-5 f 4") == "$6 5000-5");
  CHECK(r.run("XADD s * f 5") == "$6 5000-6");
  CHECK(r.run("XADD s 5000-* f 6") == "$6 5000-7");
  CHECK(r.run("XADD s 6000-* f 7") == "$6 6000-0");
  CHECK(r.run("XADD s 6000 f 8") ==
        "-ERR The ID specified in XADD is equal or smaller than the target stream top item");
  CHECK(r.run("XADD s 0-0 f 9") == "-ERR The ID specified in XADD must be greater than 0-0");
  CHECK(r.run("XADD s 18446744073709551615-18446744073709551615 f 10") ==
        "$41 18446744073709551615-18446744073709551615");
  CHECK(r.run("XADD s * f 11") ==
        "-ERR The stream has exhausted the last possible ID, unable to add more items");
  CHECK(r.run("XLEN s") == ":8");
}

TEST_CASE("a stream stays when it is empty, and keeps its last id", "[streams][commands]") {
  Replica r;
  CHECK(r.run("XADD s NOMKSTREAM 1 f v") == "$-1");
  CHECK(r.run("EXISTS s") == ":0");
  r.run("XADD s 5 f v");
  CHECK(r.run("XDEL s 5 5 7") == ":1");
  CHECK(r.run("EXISTS s") == ":1");
  CHECK(r.run("XLEN s") == ":0");
  CHECK(r.run("TYPE s") == "+stream");
  CHECK(r.run("OBJECT ENCODING s") == "$6 stream");
  CHECK(r.run("XADD s 4 f v").starts_with("-ERR The ID specified in XADD is equal or smaller"));
  CHECK(r.run("XRANGE s - +") == "*0");
}

TEST_CASE("ranges have open ends and both directions", "[streams][commands]") {
  Replica r;
  fill(r, "s", 4);
  const std::string entry = "*2 $1 f $5 value";
  CHECK(r.run("XRANGE s (1 3") == "*2 *2 $3 2-0 " + entry + " *2 $3 3-0 " + entry);
  CHECK(r.run("XREVRANGE s + - COUNT 1") == "*1 *2 $3 4-0 " + entry);
  CHECK(r.run("XREVRANGE s (4-0 (2") == "*1 *2 $3 3-0 " + entry);
  CHECK(r.run("XRANGE s 3 2") == "*0");
  CHECK(r.run("XRANGE s - + COUNT 0") == "*-1");
  CHECK(r.run("XRANGE s (18446744073709551615-18446744073709551615 +") ==
        "-ERR invalid start ID for the interval");
  CHECK(r.run("XRANGE s x +") == "-ERR Invalid stream ID specified as stream command argument");
}

TEST_CASE("trimming is exact, or removes a hundred entries at once", "[streams][commands]") {
  Replica r;
  fill(r, "s", 350);
  CHECK(r.run("XTRIM s MAXLEN ~ 160") == ":100");
  CHECK(r.run("XTRIM s MAXLEN 160") == ":90");
  CHECK(r.run("XTRIM s MINID = 200") == ":9");
  CHECK(r.run("XTRIM s MINID ~ 320 LIMIT 99") == ":0");
  CHECK(r.run("XADD s MAXLEN 2 400 f v") == "$5 400-0");
  CHECK(r.run("XLEN s") == ":2");
  CHECK(r.run("XTRIM s MAXLEN 0") == ":2");
  CHECK(r.run("XTRIM s MAXLEN 5 LIMIT 5") ==
        "-ERR syntax error, LIMIT cannot be used without the special ~ option");
  CHECK(r.run("XADD s MAXLEN 5 MINID 5 * f v") ==
        "-ERR syntax error, MAXLEN and MINID options at the same time are not compatible");
}

TEST_CASE("XREAD returns what is behind the ids, by key", "[streams][commands]") {
  Replica r;
  fill(r, "a", 2);
  fill(r, "b", 1);
  const std::string entry = "*2 $1 f $5 value";
  CHECK(r.run("XREAD COUNT 5 STREAMS a none b 1 0 $") == "*1 *2 $1 a *1 *2 $3 2-0 " + entry);
  CHECK(r.run("XREAD STREAMS a b 1 0", Protocol::kResp3) ==
        "%2 $1 a *1 *2 $3 2-0 " + entry + " $1 b *1 *2 $3 1-0 " + entry);
  CHECK(r.run("XREAD STREAMS a 2") == "*-1");
  CHECK(r.run("XREAD STREAMS a >").starts_with("-ERR The > ID can be specified only when"));
  CHECK(r.run("XREAD STREAMS a b 0").starts_with("-ERR Unbalanced 'xread' list of streams"));
}

TEST_CASE("a request that waits remembers what $ was", "[streams][commands]") {
  Replica r;
  fill(r, "a", 7);
  ReadScratch scratch;
  std::string bytes;
  resp::Writer reply(bytes, Protocol::kResp2);
  const tests::Words args = tests::split("XREAD BLOCK 50 STREAMS a none b $ $ 5-1");
  std::vector<std::string> retry_args;
  ReadCall call{r.map, args, 0, scratch, ExpiryCheckTimes{}};
  call.first_key_position = kNoKeyPosition;
  call.retry_args = &retry_args;
  const Command* command = kv::find(args);
  REQUIRE(command->read(call, reply) == Lookup::kFound);
  CHECK(is_null_reply(bytes));
  CHECK(retry_args == std::vector<std::string>{"XREAD", "BLOCK", "50", "STREAMS", "a", "none", "b",
                                               "7-0", "0-0", "5-1"});
  CHECK(command->block_timeout_of(args) == 50);
  CHECK(command->block_timeout_of(tests::split("XREAD STREAMS a $")) == std::nullopt);
  CHECK(command->block_timeout_of(tests::split("XREAD BLOCK 0 STREAMS a $")) == 0);
  CHECK(keys_to_block_on(*command, args) == std::vector<std::string>{"a", "none", "b"});
}

TEST_CASE("each entry goes to one consumer of a group, until it is acknowledged",
          "[streams][commands]") {
  Replica r;
  r.state.time_ms = 1000;
  fill(r, "s", 3);
  CHECK(r.run("XGROUP CREATE s g 0") == "+OK");
  CHECK(r.run("XGROUP CREATE s g 0") == "-BUSYGROUP Consumer Group name already exists");
  const std::string entry = "*2 $1 f $5 value";
  CHECK(r.run("XREADGROUP GROUP g ann COUNT 1 STREAMS s >") == "*1 *2 $1 s *1 *2 $3 1-0 " + entry);
  CHECK(r.run("XREADGROUP GROUP g bob STREAMS s >", Protocol::kResp3) ==
        "%1 $1 s *2 *2 $3 2-0 " + entry + " *2 $3 3-0 " + entry);
  CHECK(r.run("XREADGROUP GROUP g bob STREAMS s >") == "*-1");
  r.state.time_ms = 1500;
  CHECK(r.run("XPENDING s g") == "*4 :3 $3 1-0 $3 3-0 *2 *2 $3 ann $1 1 *2 $3 bob $1 2");
  CHECK(r.run("XPENDING s g IDLE 500 - + 10 ann") == "*1 *4 $3 1-0 $3 ann :500 :1");
  CHECK(r.run("XPENDING s g IDLE 501 - + 10") == "*0");
  CHECK(r.run("XACK s g 2 2 9") == ":1");
  CHECK(r.run("XREADGROUP GROUP g bob STREAMS s 0") == "*1 *2 $1 s *1 *2 $3 3-0 " + entry);
  CHECK(r.run("XPENDING s g - + 10 bob") == "*1 *4 $3 3-0 $3 bob :0 :2");
  CHECK(r.run("XGROUP DELCONSUMER s g bob") == ":1");
  CHECK(r.run("XPENDING s g") == "*4 :1 $3 1-0 $3 1-0 *1 *2 $3 ann $1 1");
  CHECK(r.run("XGROUP DESTROY s g") == ":1");
  CHECK(r.run("XREADGROUP GROUP g bob STREAMS s >") ==
        "-NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option");
}

TEST_CASE("entries that were deleted are pending until somebody claims them",
          "[streams][commands]") {
  Replica r;
  r.state.time_ms = 1000;
  fill(r, "s", 3);
  r.run("XGROUP CREATE s g 0");
  r.run("XREADGROUP GROUP g ann STREAMS s >");
  r.run("XDEL s 2");
  const std::string entry = "*2 $1 f $5 value";
  CHECK(r.run("XREADGROUP GROUP g ann COUNT 2 STREAMS s 0") ==
        "*1 *2 $1 s *2 *2 $3 1-0 " + entry + " *2 $3 2-0 *-1");
  r.state.time_ms = 3000;
  CHECK(r.run("XAUTOCLAIM s g bob 1500 0 COUNT 2 JUSTID") == "*3 $3 3-0 *1 $3 1-0 *1 $3 2-0");
  CHECK(r.run("XAUTOCLAIM s g bob 0 3") == "*3 $3 0-0 *1 *2 $3 3-0 " + entry + " *0");
  CHECK(r.run("XPENDING s g") == "*4 :2 $3 1-0 $3 3-0 *1 *2 $3 bob $1 2");
  CHECK(r.run("XCLAIM s g ann 0 1 2 TIME 2000 RETRYCOUNT 7 JUSTID") == "*1 $3 1-0");
  CHECK(r.run("XPENDING s g - + 1") == "*1 *4 $3 1-0 $3 ann :1000 :7");
}

TEST_CASE("replicas have the same rows, whatever the clocks of their nodes say",
          "[streams][commands]") {
  Replica one;
  Replica other;
  for (Replica* r : {&one, &other}) {
    for (int i = 0; i < 500; ++i) {
      r->state.time_ms += 3;
      r->run("XADD s MAXLEN ~ 300 * field value");
      if (i == 0) r->run("XGROUP CREATE s g 0");
      r->run(i % 3 == 0 ? "XREADGROUP GROUP g ann COUNT 2 STREAMS s >"
                        : "XREADGROUP GROUP g bob COUNT 1 STREAMS s >");
      if (i % 10 == 0) r->run("XAUTOCLAIM s g carol 200 0 COUNT 3");
    }
  }
  CHECK(one.map.bytes == other.map.bytes);
  CHECK(one.rows(collections::kPageRowPrefix) > 10);
}

TEST_CASE("a large stream is copied and renamed with its groups", "[streams][commands]") {
  Replica r;
  fill(r, "s", 1000);
  r.run("XGROUP CREATE s g 0");
  r.run("XREADGROUP GROUP g ann COUNT 400 STREAMS s >");
  CHECK(r.run("COPY s copy") == ":1");
  CHECK(r.run("XTRIM s MAXLEN 0") == ":1000");
  CHECK(r.run("RENAME copy other") == "+OK");
  CHECK(r.run("XLEN other") == ":1000");
  CHECK(r.run("XPENDING other g") == "*4 :400 $3 1-0 $5 400-0 *1 *2 $3 ann $3 400");
  CHECK(r.run("XADD other 500 f v").starts_with("-ERR The ID specified in XADD is equal"));
}

TEST_CASE("only what readers wait for wakes them", "[streams][commands]") {
  // Each line, and whether clients that wait for the stream hear of it.
  const std::vector<std::pair<std::string_view, bool>> lines = {
      {"XADD s 1 f v", true},
      {"XGROUP CREATE s g 0", false},
      {"XREADGROUP GROUP g ann STREAMS s >", false},
      {"XACK s g 1", false},
      {"XADD s 2 f v", true},
      {"XTRIM s MAXLEN 1", false},
      {"XDEL s 2", false},
      {"XGROUP DESTROY s g", true},
      {"DEL s", true},
  };
  Replica r;
  ReadyKeyReports gains;
  (void)gains.enable_and_confirm_reporting();
  std::uint64_t index = 0;
  for (const auto& [line, wakes] : lines) {
    INFO(std::string(line));
    gains.begin_batch();
    r.apply(tests::split(line), &gains);
    gains.publish_batch_report(Index{++index});
    CHECK(gains.take_reports_up_to(Index{index}).keys.size() == (wakes ? 1 : 0));
  }
}

}  // namespace seshat::stream_commands_test
