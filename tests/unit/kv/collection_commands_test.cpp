// commands/hash.hpp, commands/list.hpp, commands/set.hpp, commands/sorted_set.hpp and
// sorted_set_algebra.hpp: corner cases that Redis' documentation and issues name. tests/redis
// compares random commands with a redis-server.
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/budget.hpp"
#include "seshat/collections/page_rows.hpp"
#include "seshat/kv.hpp"
#include "support/catch.hpp"
#include "support/command_replica.hpp"
#include "support/words.hpp"

namespace seshat::collection_commands_test {
namespace {

using resp::Protocol;
using Replica = tests::CommandReplica;

// Adds elements until the collection is a tree.
void fill(Replica& r, std::string_view command, std::string_view key, int count,
          bool has_scores = false) {
  for (int i = 0; i < count; ++i) {
    const std::string name = "member" + std::to_string(i);
    const std::string score = std::to_string(i);
    tests::Words args = {command, key};
    if (has_scores) args.push_back(score);
    args.push_back(name);
    r.run(args);
  }
}

}  // namespace

TEST_CASE("BYLEX walks a small set whose scores differ, since 2.0", "[collections][commands]") {
  Replica r;
  r.run("ZADD z 1 a1 2 a2 3 a3 4 a4");
  r.state.cluster_version = ClusterVersion::k1_2;
  CHECK(r.run("ZLEXCOUNT z [a2 [a3") == ":0");
  r.state.cluster_version = ClusterVersion::k2_0;
  CHECK(r.run("ZLEXCOUNT z [a2 [a3") == ":2");
  CHECK(r.run("ZRANGEBYLEX z [a2 (a3") == "*1 $2 a2");
  CHECK(r.run("ZREVRANGEBYLEX z (a4 - LIMIT 1 5") == "*2 $2 a2 $2 a1");
  CHECK(r.run("ZRANGEBYLEX z [b +") == "*0");
  CHECK(r.run("ZREMRANGEBYLEX z (a1 +") == ":3");
  r.run("ZADD unordered 1 d 2 a 3 b");
  CHECK(r.run("ZREMRANGEBYLEX unordered [c [e") == ":0");
  CHECK(r.run("ZREVRANGEBYLEX unordered [b [a") == "*0");
}

TEST_CASE("the lag of a consumer group is never negative", "[collections][commands]") {
  Replica r;
  r.run("XADD x 1-1 a b");
  r.run("XGROUP CREATE x g 0 ENTRIESREAD 7");
  CHECK(r.run("XINFO GROUPS x").ends_with("lag :1"));
}

TEST_CASE("a key that is repeated in one command is read once", "[collections][commands]") {
  struct Repeated {
    std::string command;
    std::string_view key;
    std::string_view options = {};
  };
  Replica r;
  fill(r, "SADD", "s", 450);
  fill(r, "ZADD", "z", 450, true);
  for (auto [command, key, options] :
       {Repeated{"SUNION", " s"}, Repeated{"SINTER", " s"}, Repeated{"SDIFF s", " s"},
        Repeated{"SINTERCARD 999", " s"}, Repeated{"ZINTERCARD 999", " z"},
        Repeated{"ZDIFF 1000 z", " z"}, Repeated{"ZUNION 999", " z", " AGGREGATE MAX"}}) {
    INFO(command);
    for (int i = 0; i < 999; ++i) command += key;
    const BudgetedMap limited(r.map, 1 << 20);
    CHECK_FALSE(r.read_from(limited, command.append(options)).empty());
    CHECK_FALSE(limited.is_over_budget());
  }
}

TEST_CASE("members that are repeated in one command count once", "[collections][commands]") {
  Replica r;
  CHECK(r.run("SADD s a a b a") == ":2");
  CHECK(r.run("SREM s a a") == ":1");
  CHECK(r.run("HSET h f 1 f 2") == ":1");
  CHECK(r.run("HGET h f") == "$1 2");
  CHECK(r.run("HDEL h f f") == ":1");
  CHECK(r.run("EXISTS h") == ":0");
  CHECK(r.run("ZADD z 1 a 2 a") == ":1");
  CHECK(r.run("ZSCORE z a") == "$1 2");
  CHECK(r.run("ZADD z CH 3 a 4 a") == ":2");
  CHECK(r.run("ZREM z a a") == ":1");
  CHECK(r.state.key_count == 1);
}

TEST_CASE("commands refuse keys of other types and change nothing", "[collections][commands]") {
  Replica r;
  r.run("SET string 1");
  r.run("SADD set a");
  r.run("RPUSH list a");
  for (const char* line :
       {"GET set", "INCR set", "APPEND set x", "STRLEN list", "GETSET set x", "SET set x GET",
        "HSET set f v", "LPUSH set a", "SADD string a", "ZADD set 1 a", "ZSCORE set a",
        "HGETALL string", "SINTER nothing string", "SUNIONSTORE to set string",
        "SMOVE set string a", "LMOVE list string LEFT LEFT", "ZUNION 2 set string",
        "LMPOP 2 nothing set LEFT"}) {
    INFO(line);
    CHECK(r.run(line) == "-WRONGTYPE Operation against a key holding the wrong kind of value");
  }
  CHECK(r.run("SMEMBERS set") == "*1 $1 a");
  CHECK(r.run("LRANGE list 0 -1") == "*1 $1 a");
  CHECK(r.run("MGET string set") == "*2 $1 1 $-1");
  CHECK(r.run("TYPE set") == "+set");
}

TEST_CASE("a change keeps the time to live, a stored result removes it",
          "[collections][commands]") {
  Replica r;
  r.state.time_ms = 1000;
  r.run("RPUSH l a b");
  r.run("EXPIRE l 100");
  r.run("RPUSH l c");
  r.run("LPOP l");
  CHECK(r.run("TTL l") == ":100");
  CHECK(r.run("TYPE l") == "+list");
  r.run("SADD s a");
  r.run("EXPIRE s 100");
  r.run("SUNIONSTORE s s");
  CHECK(r.run("TTL s") == ":-1");
  CHECK(r.state.expiring_key_count == 1);
}

TEST_CASE("lists count from both ends", "[collections][commands]") {
  Replica r;
  r.run("RPUSH l a b c b d");
  CHECK(r.run("LINDEX l -1") == "$1 d");
  CHECK(r.run("LRANGE l -2 100") == "*2 $1 b $1 d");
  CHECK(r.run("LRANGE l 3 1") == "*0");
  CHECK(r.run("LPOS l b RANK -1") == ":3");
  CHECK(r.run("LPOS l b COUNT 0") == "*2 :1 :3");
  CHECK(r.run("LPOS l b RANK 2 MAXLEN 3") == "$-1");
  CHECK(r.run("LREM l -1 b") == ":1");
  CHECK(r.run("LRANGE l 0 -1") == "*4 $1 a $1 b $1 c $1 d");
  CHECK(r.run("LMOVE l l LEFT RIGHT") == "$1 a");
  CHECK(r.run("LTRIM l -2 -1") == "+OK");
  CHECK(r.run("LRANGE l 0 -1") == "*2 $1 d $1 a");
  CHECK(r.run("RPOP l 5") == "*2 $1 a $1 d");
  CHECK(r.run("RPOP l 5") == "*-1");
  CHECK(r.run("RPOP l 5", Protocol::kResp3) == "_");
  CHECK(r.run("EXISTS l") == ":0");
}

TEST_CASE("scores are read and written as Redis 7.4 does", "[collections][commands]") {
  Replica r;
  CHECK(r.run("ZADD z 0.1 a +inf b -INF c 0x10 d -0 e 1e3 f") == ":6");
  CHECK(r.run("ZMSCORE z a b c d e f") == "*6 $3 0.1 $3 inf $4 -inf $2 16 $1 0 $4 1000");
  CHECK(r.run("ZSCORE z b", Protocol::kResp3) == ",inf");
  CHECK(r.run("ZADD z nan a") == "-ERR value is not a valid float");
  CHECK(r.run("ZINCRBY z -inf b") == "-ERR resulting score is not a number (NaN)");
  CHECK(r.run("ZADD z GT INCR -1 a") == "$-1");
  CHECK(r.run("ZADD z XX INCR 1 new") == "$-1");
  CHECK(r.run("ZADD z NX XX 1 a") == "-ERR XX and NX options at the same time are not compatible");
}

TEST_CASE("scores come in pairs in RESP3, and flat in RESP2", "[collections][commands]") {
  Replica r;
  r.run("ZADD z 1 a 2 b 3 c");
  CHECK(r.run("ZRANGE z 0 1 WITHSCORES") == "*4 $1 a $1 1 $1 b $1 2");
  CHECK(r.run("ZRANGE z 0 1 WITHSCORES", Protocol::kResp3) == "*2 *2 $1 a ,1 *2 $1 b ,2");
  CHECK(r.run("ZPOPMIN z 1") == "*2 $1 a $1 1");
  CHECK(r.run("ZPOPMIN z 1", Protocol::kResp3) == "*1 *2 $1 b ,2");
  CHECK(r.run("ZPOPMIN z", Protocol::kResp3) == "*2 $1 c ,3");
  CHECK(r.run("ZMPOP 1 z MIN") == "*-1");
}

TEST_CASE("ranges have limits, open ends and both directions", "[collections][commands]") {
  Replica r;
  r.run("ZADD z 1 a 2 b 3 c 4 d");
  CHECK(r.run("ZRANGEBYSCORE z (1 +inf LIMIT 1 1") == "*1 $1 c");
  CHECK(r.run("ZREVRANGEBYSCORE z +inf (1 LIMIT 0 2") == "*2 $1 d $1 c");
  CHECK(r.run("ZRANGEBYSCORE z -inf +inf LIMIT -1 5") == "*0");
  CHECK(r.run("ZRANGE z 4 2 BYSCORE REV LIMIT 1 -1") == "*2 $1 c $1 b");
  CHECK(r.run("ZCOUNT z (1 (4") == ":2");
  CHECK(r.run("ZRANGE z 0 1 LIMIT 0 1") ==
        "-ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX");
  r.run("ZADD n 0 a 0 aa 0 b 0 c");
  CHECK(r.run("ZRANGEBYLEX n [a (b") == "*2 $1 a $2 aa");
  CHECK(r.run("ZREVRANGEBYLEX n + (aa LIMIT 0 1") == "*1 $1 c");
  CHECK(r.run("ZLEXCOUNT n - +") == ":4");
  CHECK(r.run("ZREMRANGEBYLEX n (a [b") == ":2");
}

TEST_CASE("sorted sets are combined with weights", "[collections][commands]") {
  Replica r;
  r.run("ZADD x 1 a 2 b inf c");
  r.run("ZADD y 10 b -inf c");
  r.run("SADD s a b");
  CHECK(r.run("ZUNION 2 x y WITHSCORES") == "*6 $1 c $1 0 $1 a $1 1 $1 b $2 12");
  CHECK(r.run("ZINTER 2 x s WEIGHTS 3 1 WITHSCORES") == "*4 $1 a $1 4 $1 b $1 7");
  CHECK(r.run("ZINTERSTORE to 2 x y AGGREGATE MAX") == ":2");
  CHECK(r.run("ZRANGE to 0 -1") == "*2 $1 b $1 c");
  CHECK(r.run("ZDIFFSTORE to 2 x x") == ":0");
  CHECK(r.run("EXISTS to") == ":0");
  CHECK(r.run("ZUNION 0 x") == "-ERR at least 1 input key is needed for 'zunion' command");
}

TEST_CASE("elements are sorted by numbers, texts or other keys", "[collections][commands]") {
  Replica r;
  r.run("RPUSH l 3 10 1");
  CHECK(r.run("SORT l") == "*3 $1 1 $1 3 $2 10");
  CHECK(r.run("SORT l ALPHA DESC LIMIT 0 2") == "*2 $1 3 $2 10");
  r.run("HSET job:1 name one due 7");
  r.run("HSET job:3 name three due 5");
  CHECK(r.run("SORT l BY job:*->due GET job:*->name") == "*3 $-1 $5 three $3 one");
  CHECK(r.run("SORT l STORE sorted") == ":3");
  CHECK(r.run("LRANGE sorted 0 -1") == "*3 $1 1 $1 3 $2 10");
  r.run("RPUSH l x");
  CHECK(r.run("SORT l") == "-ERR One or more scores can't be converted into double");
  CHECK(r.run("SORT job:1") ==
        "-WRONGTYPE Operation against a key holding the wrong kind of value");
}

TEST_CASE("large collections answer as small ones do", "[collections][commands]") {
  Replica r;
  fill(r, "SADD", "s", 2000);
  fill(r, "ZADD", "z", 2000, true);
  fill(r, "RPUSH", "l", 2000);
  CHECK(r.run("SCARD s") == ":2000");
  CHECK(r.run("SISMEMBER s member1234") == ":1");
  CHECK(r.run("ZRANK z member1234") == ":1234");
  CHECK(r.run("ZRANGE z 1000 1001") == "*2 $10 member1000 $10 member1001");
  CHECK(r.run("LINDEX l 1500") == "$10 member1500");
  CHECK(r.run("OBJECT ENCODING s") == "$9 hashtable");
  CHECK(r.run("SINTERCARD 2 s s LIMIT 7") == ":7");
  // Renaming moves no pages; copying gives the copy pages of its own.
  const std::size_t pages = r.rows(collections::kPageRowPrefix);
  CHECK(r.run("RENAME z other") == "+OK");
  CHECK(r.rows(collections::kPageRowPrefix) == pages);
  CHECK(r.run("COPY other z") == ":1");
  CHECK(r.run("ZREMRANGEBYRANK other 0 -1") == ":2000");
  CHECK(r.run("ZSCORE z member7") == "$1 7");
}

TEST_CASE("one command adds thousands of elements in their order", "[collections][commands]") {
  Replica r;
  tests::Words numbers;
  std::vector<std::string> texts;
  for (int i = 0; i < 5000; ++i) texts.push_back(std::to_string(i));
  const auto run = [&](std::initializer_list<std::string_view> words) {
    tests::Words args(words);
    args.insert(args.end(), texts.begin(), texts.end());
    return r.run(args);
  };
  CHECK(run({"RPUSH", "l"}) == ":5000");
  CHECK(run({"LPUSH", "l"}) == ":10000");
  CHECK(r.run("LRANGE l 4998 5002") == "*5 $1 1 $1 0 $1 0 $1 1 $1 2");
  CHECK(r.run("LREM l -2 7") == ":2");
  CHECK(r.run("LPOS l 7") == "$-1");
  CHECK(run({"SADD", "s"}) == ":5000");
  CHECK(run({"SADD", "s", "0", "new"}) == ":1");
  CHECK(run({"SREM", "s", "other"}) == ":5000");
  CHECK(r.run("SMEMBERS s") == "*1 $3 new");
}

TEST_CASE("ZADD counts the same, however many members it has", "[collections][commands]") {
  Replica r;
  std::vector<std::string> texts;
  for (int i = 0; i < 3000; ++i) texts.push_back(std::to_string(i));
  const auto add = [&](std::initializer_list<std::string_view> words, int from, int to) {
    tests::Words args(words);
    for (int i = from; i < to; ++i) {
      const std::string_view text = texts[static_cast<std::size_t>(i)];
      args.insert(args.end(), {text, text});
    }
    return r.run(args);
  };
  CHECK(add({"ZADD", "z", "5000", "7"}, 0, 2000) == ":2000");
  CHECK(r.run("ZSCORE z 7") == "$1 7");
  CHECK(add({"ZADD", "z", "CH", "9", "8"}, 1000, 3000) == ":1001");
  CHECK(r.run("ZSCORE z 8") == "$1 9");
  CHECK(add({"ZADD", "z", "XX", "CH"}, 0, 100) == ":1");
  CHECK(r.run("ZCARD z") == ":3000");
  CHECK(r.run("ZRANK z 2345") == ":2345");
  CHECK(r.run("ZRANGE z 2998 -1") == "*2 $4 2998 $4 2999");
}

TEST_CASE("removing most members of a sorted set keeps the others", "[collections][commands]") {
  Replica r;
  fill(r, "ZADD", "z", 2000, true);
  CHECK(r.run("ZREMRANGEBYRANK z 100 1799") == ":1700");
  CHECK(r.run("ZRANK z member99") == ":99");
  CHECK(r.run("ZRANK z member1800") == ":100");
  CHECK(r.run("ZSCORE z member100") == "$-1");
  CHECK(r.run("ZREMRANGEBYRANK z 0 9") == ":10");
  CHECK(r.run("ZSCORE z member9") == "$-1");
  CHECK(r.run("ZADD z 5 member9") == ":1");
  CHECK(r.run("ZCARD z") == ":291");
}

// Without changes there is no new header, which alone knows where the pages are.
TEST_CASE("moving a member to a set that has it changes no page there", "[collections][commands]") {
  Replica r;
  fill(r, "SADD", "to", 2000);
  for (int i = 0; i < 1990; ++i) {
    const std::string member = "member" + std::to_string(i);
    r.run("SADD from " + member + " other" + member);
    CHECK(r.run("SMOVE from to " + member) == ":1");
    if (i % 10 != 0) r.run("SREM to " + member);
  }
  CHECK(r.run("SCARD to") == ":209");
  CHECK(r.run("SISMEMBER to member1980") == ":1");
}

TEST_CASE("a zero byte ends a number that is sorted by, as in Redis", "[collections][commands]") {
  Replica r;
  r.run({"RPUSH", "l", "1", std::string_view("\0x", 2), "-1"});
  CHECK(r.run("SORT l LIMIT 2 1") == "*1 $1 1");
}

TEST_CASE("deleting a large collection leaves one row to sweep", "[collections][commands]") {
  for (const char* way : {"DEL l", "SET l x", "LTRIM l 5 1", "SUNIONSTORE l nothing"}) {
    INFO(way);
    Replica r;
    fill(r, "RPUSH", "l", 1000);
    CHECK(r.rows(collections::kGarbageMarkerPrefix) == 0);
    r.run(way);
    CHECK(r.rows(collections::kGarbageMarkerPrefix) >= 1);
    CHECK(r.rows(collections::kGarbageMarkerPrefix) <= 2);
  }
}

TEST_CASE("every replica takes the same members at random", "[collections][commands]") {
  Replica one;
  Replica other;
  for (Replica* r : {&one, &other}) {
    fill(*r, "SADD", "s", 500);
    r->run("SPOP s 2");
    r->run("SPOP s 18");  // in one pass over the set
    r->run("SPOP s");
  }
  CHECK(one.map.bytes == other.map.bytes);
  CHECK(one.run("SCARD s") == ":479");
}

TEST_CASE("a page that is only on disk is passed up, and nothing counts",
          "[collections][commands]") {
  Replica r;
  fill(r, "ZADD", "z", 1000, true);
  // Without its pages the collection can't be read. The header is still there.
  std::erase_if(r.map.bytes,
                [](const auto& row) { return row.first[0] == collections::kPageRowPrefix; });
  CHECK(r.run("ZSCORE z member5").empty());
  CHECK(r.lookup == Lookup::kFailed);
  r.run("ZADD z 1 new");
  CHECK(r.failed);
}

TEST_CASE("scans refuse a pattern that takes too long", "[collections][commands]") {
  Replica r;
  const std::string name(60'000, 'a');
  const std::string pattern = "*[" + std::string(30'000, 'b') + "]";
  r.run({"hset", "h", name, "v"});
  r.run({"sadd", "s", name});
  r.run({"zadd", "z", "1", name});
  r.run({"set", name, "v"});
  const auto is_refused = [&](const tests::Words& args) {
    return r.run(args).starts_with("-ERR pattern too slow");
  };
  CHECK(is_refused({"hscan", "h", "0", "match", pattern}));
  CHECK(is_refused({"sscan", "s", "0", "match", pattern}));
  CHECK(is_refused({"zscan", "z", "0", "match", pattern}));
  for (const char* command : {"scan 0 match ", "keys "}) {
    CHECK(r.read_from(tests::ScannedMap(r.map), command + pattern)
              .starts_with("-ERR pattern too slow"));
  }
  CHECK(r.run({"sscan", "s", "0", "match", "*a?[a-z]"}).size() > name.size());
}

TEST_CASE("SORT counts the names that it makes from a pattern", "[collections][commands]") {
  Replica r;
  fill(r, "rpush", "l", 2000);
  const std::string line = "sort_ro l alpha get " + std::string(10'000, 'p') + "*";
  (void)r.read_from(BudgetedMap(r.map, 10 << 20), line);
  CHECK(r.lookup == Lookup::kNotInMemory);
}

}  // namespace seshat::collection_commands_test
