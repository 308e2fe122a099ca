// Fields that expire, and imports, during which nothing does. tests/redis compares the replies.
#include <cstdint>
#include <string>

#include "seshat/kv.hpp"
#include "seshat/kv/expiry.hpp"
#include "support/catch.hpp"
#include "support/command_replica.hpp"

namespace seshat::hash_expiry_test {
namespace {

struct Replica : tests::CommandReplica {
  Replica() { state.time_ms = 100'000; }

  template <class Change>
  auto in_entry(Change change) {
    fuzz::DirectBatch batch(map);
    Keyspace keys(batch, state, Index{++index}, scratch);
    return change(keys);
  }
  // As the leader and its log entries do.
  void remove_expired() {
    for (const std::string& key :
         find_expired_keys(tests::ScannedMap(map),
                           {{expiry_index_position(state.time_ms - 10'000)}, state.time_ms})
             .keys) {
      in_entry([&](Keyspace& keys) {
        return keys.remove_if_expired(key) || keys.remove_expired_fields(key);
      });
    }
  }
  // Field i expires after i ms.
  void fill(int count) {
    for (int i = 1; i <= count; ++i)
      run("HSETEX h PX " + std::to_string(i) + " FIELDS 1 f" + std::to_string(i) + " v");
  }
};

}  // namespace

TEST_CASE("an expired field is absent before it is removed", "[hash][expiry]") {
  Replica r;
  const int count = GENERATE(4, 900);
  r.fill(count);
  r.state.time_ms += static_cast<std::uint64_t>(count - 1);
  const std::string last = "$" + std::to_string(count < 10 ? 2 : 4) + " f" + std::to_string(count);
  CHECK(r.run("HKEYS h") == "*1 " + last);
  CHECK(r.run("HRANDFIELD h -2") == "*2 " + last + " " + last);
  CHECK(r.run("HSCAN h 0 COUNT 9999 NOVALUES") == "*2 $1 0 *1 " + last);
  CHECK(r.run("HPERSIST h FIELDS 1 f1") == "*1 :-2");
  CHECK(r.run("HDEL h f1") == ":0");
  CHECK(r.run("HSET h f2 new") == ":1");
  CHECK(r.run("HINCRBY h f3 5") == ":5");
  CHECK(r.run("HPTTL h FIELDS 2 f2 f3") == "*2 :-1 :-1");
  CHECK(r.run("HLEN h") == ":3");
}

TEST_CASE("reading the live fields does not visit all expired ones", "[hash][expiry]") {
  Replica r;
  r.fill(10'000);
  r.run("HSET h a 1 b 2 c 3");
  const auto read_all = [&] {
    return r.in_entry([](Keyspace& keys) {
      std::string reply;
      REQUIRE(kv::apply_command({keys, tests::split("HGETALL h"), 100, reply}));
      return std::pair(reply, keys.rows().used_work_units());
    });
  };
  const std::uint64_t work_for_all_fields = read_all().second;
  r.state.time_ms += 9998;
  const auto [reply, work] = read_all();
  CHECK(reply.starts_with("%5"));
  for (const std::string field : {"a", "b", "c", "f9999", "f10000"})
    CHECK(reply.find("\n" + field + "\r") != std::string::npos);
  CHECK(work < work_for_all_fields);  // skipping each expired field would cost more than reading it
}

TEST_CASE("a hash ends with its last field, and a copy has times of its own", "[hash][expiry]") {
  Replica r;
  r.fill(900);
  r.run("COPY h kept");
  r.run("HPERSIST kept FIELDS 1 f7");
  CHECK(r.run("HPTTL h FIELDS 1 f7") == "*1 :7");
  r.state.time_ms += 900;
  CHECK(r.run("EXISTS h") == ":0");
  for (int scans = 0; scans < 4; ++scans, r.state.time_ms += 4000) r.remove_expired();
  CHECK(r.run("HKEYS kept") == "*1 $2 f7");
  CHECK(r.run("OBJECT ENCODING kept") == "$8 listpack");
  CHECK(r.state.key_count == 1);
  CHECK(r.rows(kExpiryRowPrefix) == 0);
}

TEST_CASE("a read waits once for the log if a field has expired by the leader's clock",
          "[hash][expiry]") {
  Replica r;
  r.fill(3);
  const auto read = [&](std::uint64_t later_ms, bool is_fresh) {
    const tests::Words args = {"HLEN", "h"};
    std::string bytes;
    resp::Writer reply(bytes, resp::Protocol::kResp2);
    ReadScratch scratch;
    return kv::find(args)->read(
        {r.map, args, slot_of("h"), scratch,
         ExpiryCheckTimes{r.state.time_ms, r.state.time_ms + later_ms, is_fresh}},
        reply);
  };
  CHECK(read(0, false) == Lookup::kFound);
  CHECK(read(1, false) == Lookup::kExpiryPending);
  CHECK(read(1, true) == Lookup::kFound);
}

TEST_CASE("a field that expires changes a watched hash", "[hash][expiry]") {
  Replica r;
  r.fill(3);
  const auto survives = [&](std::uint64_t ms) {
    WatchToken token;
    (void)read_watch_token(r.map, "h", {r.state.time_ms, r.state.time_ms}, token);
    r.state.time_ms += ms;
    return r.in_entry([&](Keyspace& keys) { return keys.is_watched_key_unchanged("h", token); });
  };
  CHECK_FALSE(survives(1));
  CHECK(survives(0));
}

TEST_CASE("a batch of an import is applied once, and never after a later one", "[import]") {
  Replica r;
  r.run({"SESHAT.IMPORT", "APPLY", "0", "", "a"});
  for (int i = 0; i < 2; ++i) CHECK(r.run("SESHAT.IMPORT APPLY 0 a b 0 2 INCR n") == "+OK");
  r.run("SESHAT.IMPORT APPLY 0 b c 0 2 INCR n");
  CHECK(r.run("SESHAT.IMPORT APPLY 0 a b 0 2 INCR n").starts_with("-CONFLICT"));
  CHECK(r.run("SESHAT.IMPORT APPLY 0 c d 0 3 EVAL x 0").starts_with("-ERR a batch"));
  CHECK(r.run("SESHAT.IMPORT APPLY 0 c d 0 3 LPUSH n x 0 2 INCR n")
            .starts_with("-ERR a write has failed: LPUSH n"));
  CHECK(r.run("SESHAT.IMPORT MARK 0") == "$8 failed d");
  CHECK(r.run("GET n") == "$1 2");
}

TEST_CASE("during an import, expired keys are hidden but kept, and clients can't write",
          "[import]") {
  Replica r;
  r.run({"SESHAT.IMPORT", "APPLY", "0", "", "a"});
  r.run(
      "SESHAT.IMPORT APPLY 0 a b 0 5 SET k 1 PXAT 5 0 5 SET gone 1 PXAT 5 0 8 HSETEX h PXAT 5 "
      "FIELDS 1 f 1");
  CHECK(r.run("DEL k").starts_with("-READONLY"));
  CHECK(r.run("EXISTS k h") == ":0");
  r.run("SESHAT.IMPORT APPLY 0 b c 0 2 PERSIST k 0 5 HPERSIST h FIELDS 1 f");
  CHECK(r.run("EXISTS k h") == ":2");
  r.run({"SESHAT.IMPORT", "APPLY", "0", "c", ""});
  r.remove_expired();
  CHECK(r.state.key_count == 2);
}

TEST_CASE("an import keeps delivery times from a clock that is ahead", "[import]") {
  Replica r;
  const std::string claim = "XCLAIM s g c 0 1-1 TIME 9000000000000 FORCE";
  const auto has_time = [&] {
    return r.run("XINFO STREAM s FULL").find(":9000000000000") != std::string::npos;
  };
  r.run("XADD s 1-1 f v");
  r.run("XGROUP CREATE s g 0");
  r.run(claim);
  CHECK_FALSE(has_time());
  r.run({"SESHAT.IMPORT", "APPLY", "0", "", "a"});
  CHECK(r.run("SESHAT.IMPORT APPLY 0 a b 0 9 " + claim) == "+OK");
  CHECK(has_time());
}

}  // namespace seshat::hash_expiry_test
