// EVAL, EVALSHA and SCRIPT as log entries apply them.
#ifdef SESHAT_WITH_LUA

#include "seshat/add_ons/script/script_commands.hpp"

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "fuzz/direct_batch.hpp"
#include "seshat/base/crypto.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/read_only_transaction.hpp"
#include "seshat/kv/state_machine.hpp"
#include "seshat/kv/transaction.hpp"
#include "support/catch.hpp"
#include "support/memory_store.hpp"
#include "support/script_replica.hpp"

namespace seshat::script_commands_test {
namespace {

using Replica = tests::ScriptReplica;
using Words = TransactionQueue::Words;

std::string problem_of(const Words& words) {
  const std::vector<std::string_view> args(words.begin(), words.end());
  return kv::check_write(*kv::find(args), args, {});
}

// Runs a script or a transaction as a read.
Lookup lookup_of(const Words& words, const OrderedMap& map) {
  const std::vector<std::string_view> args(words.begin(), words.end());
  std::string out;
  resp::Writer reply(out, resp::Protocol::kResp2);
  ReadScratch scratch;
  ReadCall call{map, args, 0, scratch, ExpiryCheckTimes{1'000'000, 1'000'000}};
  call.first_key_position = kNoKeyPosition;
  const Command* command = kv::find(args);
  return (command != nullptr ? *command : kReadOnlyTransactionCommand).read(call, reply);
}

}  // namespace

TEST_CASE("a script reads and writes keys, whether they are declared or not", "[scripts]") {
  Replica r;
  const std::string body =
      "redis.call('set', KEYS[1], ARGV[1]) redis.call('set', 'other', 7) "
      "return {redis.call('get', KEYS[1]), redis.call('incr', 'other'), redis.call('ttl', "
      "'other')}";
  CHECK(r.run({"eval", body, "1", "k", "v"}) == "*3\r\n$1\r\nv\r\n:8\r\n:-1\r\n");
  CHECK(r.run({"eval", "return redis.call('exists', 'k', 'other')", "0"}) == ":2\r\n");
}

TEST_CASE("a script publishes messages when its entry has taken effect", "[scripts]") {
  Replica r;
  std::vector<std::string> published;
  r.machine.set_key_event_handler([&](const std::vector<KeyEvent>& events) {
    for (const KeyEvent& event : events) published.push_back(event.name + ": " + event.key);
  });
  CHECK(r.run({"eval", "return redis.call('publish', KEYS[1], 'hi')", "1", "news"}) == ":0\r\n");
  CHECK(published.empty());
  r.machine.on_batch_visible();
  CHECK(published == std::vector<std::string>{"news: hi"});
  CHECK(r.run({"eval_ro", "return redis.call('publish', 'news', 'hi')", "0"}).starts_with("-ERR"));
  // One that is stopped publishes nothing.
  const std::string endless =
      "while true do redis.call('publish', 'news', string.rep('x', 10000)) end";
  CHECK(r.apply({"eval", endless, "0"}).kind == Outcome::Kind::kLimitExceeded);
  r.machine.on_batch_visible();
  CHECK(published.size() == 1);
}

TEST_CASE("a script begins in the database of its client, and may select others", "[scripts]") {
  Replica r;
  CHECK(r.run({"eval", "redis.call('set', 'a', 'in 3') return redis.call('get', 'a')", "0"}, 3) ==
        "$4\r\nin 3\r\n");
  const std::string body =
      "local a = redis.call('get', 'a') redis.call('select', ARGV[1]) redis.call('set', 'b', 1) "
      "return {a, redis.call('get', 'a'), redis.call('dbsize')}";
  CHECK(r.run({"eval", body, "0", "3"}) == "*3\r\n_\r\n$4\r\nin 3\r\n:2\r\n");
  CHECK(r.run({"eval", "return redis.call('exists', 'a', 'b')", "0"}) == ":0\r\n");  // in 0 again
  CHECK(r.run({"eval", "return redis.pcall('select', 16)", "0"}) ==
        "-ERR DB index is out of range\r\n");
}

TEST_CASE("FLUSHALL keeps scripts", "[scripts]") {
  Replica r;
  CHECK(r.run({"eval", "redis.call('set', 'a', 1) return redis.call('flushall')", "0"}) ==
        "+OK\r\n");
  CHECK(r.run({"script", "exists",
               sha1_hex("redis.call('set', 'a', 1) return redis.call('flushall')")}) ==
        "*1\r\n:1\r\n");
  CHECK(r.run({"eval", "return redis.call('exists', 'a')", "0"}) == ":0\r\n");
}

TEST_CASE("EVALSHA finds scripts of EVAL and SCRIPT LOAD until SCRIPT FLUSH", "[scripts]") {
  Replica r;
  const std::string sha1 = sha1_hex("return 1");
  CHECK(r.run({"evalsha", sha1, "0"}) == "-NOSCRIPT No matching script. Please use EVAL.\r\n");
  CHECK(r.run({"eval", "return 1", "0"}) == ":1\r\n");
  CHECK(r.run({"evalsha", sha1, "0"}) == ":1\r\n");
  CHECK(r.run({"script", "flush"}) == "+OK\r\n");
  CHECK(r.run({"evalsha", sha1, "0"}).starts_with("-NOSCRIPT"));
  CHECK(r.run({"script", "load", "return 1"}) == "$40\r\n" + sha1 + "\r\n");
  CHECK(r.run({"evalsha", sha1, "0"}) == ":1\r\n");
}

TEST_CASE("only the last scripts of EVAL are kept, but all of SCRIPT LOAD", "[scripts]") {
  Replica r;
  r.run({"eval", "return 'first'", "0"});
  r.run({"eval", "return 'second'", "0"});
  r.run({"script", "load", "return 'second'"});
  for (std::size_t i = 0; i < ScriptStore::kMaxEvalScripts; ++i) {
    r.run({"eval", "return " + std::to_string(i), "0"});
  }
  CHECK(r.run({"evalsha", sha1_hex("return 'first'"), "0"}).starts_with("-NOSCRIPT"));
  CHECK(r.run({"evalsha", sha1_hex("return 'second'"), "0"}) == "$6\r\nsecond\r\n");
}

TEST_CASE("an error keeps earlier writes of the script, a limit keeps nothing", "[scripts]") {
  Replica r;
  CHECK(r.run({"eval", "redis.call('set', 'a', 1) redis.call('incr', 'a', 'b')", "0"})
            .starts_with("-ERR Wrong number of args calling Redis command from script"));
  CHECK(r.run({"eval", "return redis.call('get', 'a')", "0"}) == "$1\r\n1\r\n");
  const std::string body = GENERATE(as<std::string>(), "while true do end",
                                    "for i = 1, 1e6 do redis.call('set', i, ('x'):rep(1000)) end",
                                    "return ('x'):rep(2000000)");
  CHECK(r.apply({"eval", "redis.call('set', 'a', 2) " + body, "0"}).kind ==
        Outcome::Kind::kLimitExceeded);
  CHECK(r.run({"eval", "return redis.call('get', 'a')", "0"}) == "$1\r\n1\r\n");
}

TEST_CASE("a script that takes long does not run where others wait", "[scripts]") {
  Replica r;
  const std::string body = "local n = 0 for i = 1, 1e6 do n = n + i end return n";
  ApplyOptions urgent;
  urgent.must_finish_quickly = true;
  CHECK_FALSE(r.try_to_apply({"eval", body, "0"}, urgent));
  CHECK(r.run({"eval", body, "0"}) == ":500000500000\r\n");
}

TEST_CASE("the scripts of a transaction have a limit for their time together", "[scripts]") {
  Replica r;
  const Words script = {"eval", "for i = 1, 1e6 do end", "0"};
  CHECK(r.try_to_apply(script, {}, 0, 2)->at(0).kind == Outcome::Kind::kReply);
  CHECK(r.try_to_apply(script, {}, 0, 100)->at(0).kind == Outcome::Kind::kLimitExceeded);
}

TEST_CASE("scripts may not call some commands", "[scripts]") {
  Replica r;
  const auto error_of = [&](const std::string& call) {
    return r.run({"eval", "return redis.pcall(" + call + ")", "0"});
  };
  CHECK(error_of("'nope'") == "-ERR Unknown Redis command called from script\r\n");
  CHECK(error_of("'eval', 'return 1', 0") ==
        "-ERR This Redis command is not allowed from script\r\n");
  CHECK(error_of("'set', 'k', 1, 'nope'") == "-ERR syntax error\r\n");
  CHECK(r.run({"eval_ro", "return redis.pcall('set', 'k', 1)", "0"}) ==
        "-ERR Write commands are not allowed from read-only scripts.\r\n");
  CHECK(r.run({"eval", "#!lua flags=no-writes\nreturn redis.pcall('set', 'k', 1)", "0"}) ==
        "-ERR Write commands are not allowed from read-only scripts.\r\n");
  CHECK(r.run({"eval", "return redis.call('time')", "0"}) == "*2\r\n$4\r\n1000\r\n$1\r\n0\r\n");
}

TEST_CASE("a script is compiled when its entry is applied, and stored only if that succeeds",
          "[scripts]") {
  Replica r;
  const Words words = GENERATE(Words{"eval", "return (", "0"}, Words{"script", "load", "return ("});
  CHECK(problem_of(words).empty());
  CHECK(r.run(words) ==
        "-ERR Error compiling script (new function): user_script:1: unexpected symbol near "
        "'<eof>'\r\n");
  CHECK(r.run({"script", "exists", sha1_hex("return (")}) == "*1\r\n:0\r\n");
}

TEST_CASE("wrong headers and numbers of keys are refused before anything is logged", "[scripts]") {
  CHECK(problem_of({"eval", "return 1", "0"}).empty());
  CHECK_THAT(problem_of({"eval", std::string(2 << 20, ' '), "0"}),
             ContainsSubstring("larger than 1 MB"));
  CHECK(problem_of({"eval", "return 1", "1"}) ==
        "-ERR Number of keys can't be greater than number of args\r\n");
  CHECK(problem_of({"eval", "return 1", "-1"}) == "-ERR Number of keys can't be negative\r\n");
  CHECK(problem_of({"eval", "return 1", "x"}) ==
        "-ERR value is not an integer or out of range\r\n");
  CHECK(problem_of({"eval", "#!lua", "0"}) == "-ERR Invalid script shebang\r\n");
  CHECK(problem_of({"eval", "#!js\n", "0"}) == "-ERR Unexpected engine in script shebang: js\r\n");
}

TEST_CASE("a script that only reads is answered without a log entry, once it is stored",
          "[scripts]") {
  Replica r;
  r.map.set("a", "1");
  const auto answer = [&](const Words& words) { return r.answer(words); };
  const Words reads = {"eval", "return {redis.call('get', KEYS[1]), redis.call('get', 'b')}", "1",
                       "a"};
  CHECK(answer(reads).empty());  // EVALSHA must find it later
  (void)r.run(reads);
  CHECK(answer(reads) == "*2\r\n$1\r\n1\r\n$-1\r\n");
  CHECK(answer({"evalsha_ro", sha1_hex(reads[1]), "1", "a"}) == answer(reads));

  const auto body = GENERATE(as<std::string>(), "return redis.call('incr', 'b')",
                             "while true do end", "return ('x'):rep(2000)",
                             "local keys = {} for i = 1, 500 do keys[i] = 'a' end "
                             "return #redis.call('mget', unpack(keys))");
  if (!body.starts_with("while")) (void)r.run({"eval", body, "0"});
  CHECK(answer({"eval", body, "0"}).empty());
}

TEST_CASE("a script and its arguments may be larger than a value", "[scripts]") {
  const std::string large(100'000, ' ');
  const auto too_large = [](const Words& words) {
    const std::vector<std::string_view> args(words.begin(), words.end());
    return kv::oversized_argument(*kv::find(args), args, {});
  };
  CHECK(too_large({"set", "k", large}) == kv::OversizedArgument::kValue);
  CHECK(too_large({"eval", "return #ARGV[1]" + large, "0", large}) ==
        kv::OversizedArgument::kNothing);
  CHECK(too_large({"script", "load", "return 1" + large}) == kv::OversizedArgument::kNothing);
  CHECK(too_large({"function", "load", "#!lua name=a\n" + large}) ==
        kv::OversizedArgument::kNothing);
  CHECK(too_large({"fcall", "f", "0", large}) == kv::OversizedArgument::kNothing);
}

TEST_CASE("EVAL_RO needs no log entry, even for a script that is not stored", "[scripts]") {
  Replica r;
  r.map.set("a", "1");
  CHECK(r.answer({"eval_ro", "return redis.call('get', KEYS[1])", "1", "a"}) == "$1\r\n1\r\n");
  CHECK(r.answer({"eval_ro", "return redis.call('set', KEYS[1], 1)", "1", "a"})
            .starts_with("-ERR Write commands are not allowed from read-only scripts."));
  const std::string body = "return 'evalsha_ro finds this'";
  CHECK(r.answer({"evalsha_ro", sha1_hex(body), "0"}).starts_with("-NOSCRIPT"));
  const std::string reply = r.answer({"eval_ro", body, "0"});
  CHECK(r.answer({"evalsha_ro", sha1_hex(body), "0"}) == reply);
  std::string from_other_thread;  // each has an interpreter of its own
  std::thread([&] { from_other_thread = r.answer({"evalsha_ro", sha1_hex(body), "0"}); }).join();
  CHECK(from_other_thread == reply);
  (void)r.run({"script", "flush"});
  CHECK(r.answer({"evalsha_ro", sha1_hex(body), "0"}).starts_with("-NOSCRIPT"));
  CHECK(r.answer({"eval_ro", "return 1", "x"}) ==
        "-ERR value is not an integer or out of range\r\n");
  CHECK(r.answer({"eval_ro", "return (", "0"}).starts_with("-ERR Error compiling script"));
}

TEST_CASE("a script or transaction that reads fails on damage", "[scripts]") {
  const bool is_list = GENERATE(false, true);
  const Words read = is_list ? Words{"lindex", "a", "500"} : Words{"getrange", "a", "0", "1"};
  Words words = {"eval_ro", "return redis.call(unpack(ARGV))", "0"};
  if (GENERATE(false, true)) words = {"seshat.reads", "1", "a", std::to_string(read.size())};
  words.insert(words.end(), read.begin(), read.end());
  CAPTURE(words);
  Replica r;
  r.max_value_size_bytes = 5000;
  for (int i = 0; i < (is_list ? 1000 : 0); ++i) (void)r.run({"rpush", "a", std::string(99, 'v')});
  if (!is_list) (void)r.run({"set", "a", std::string(5000, 'v')});
  REQUIRE(lookup_of(words, r.map) == Lookup::kFound);
  std::erase_if(r.map.bytes,
                [](const auto& row) { return row.first[0] == collections::kPageRowPrefix; });
  CHECK(lookup_of(words, r.map) == Lookup::kFailed);
}

TEST_CASE("a script is proven read-only only if it names each command that it calls", "[scripts]") {
  const auto is_proven = [](std::string_view source) {
    return script_commands::is_proven_read_only(
        source, script_commands::commands_for_scripts(ClusterVersion::kNewest));
  };
  CHECK(is_proven("return redis.call('GET', KEYS[1])"));
  CHECK(is_proven("redis.log(redis.LOG_DEBUG, 'x') return server.pcall ( \"time\" )"));
  CHECK(is_proven("#!lua flags=no-writes\nreturn redis.call(ARGV[1])"));
  for (const char* source :
       {"redis.call('SET', 'a', 1)", "redis.call('PUBLISH', 'a', 1)", "redis.call(ARGV[1])",
        "redis.call('GET' .. 'DEL', 'a')", "local call = redis.call", "local r = server",
        "redis['call']('del', 'a')", "_G['red' .. 'is'].call('del', 'a')", "loadstring(ARGV[1])()",
        "redis.call('get\",', 'a')", "redis.call('get', redis.call('incr', 'a'))", "redis.call('"})
    CHECK_FALSE(is_proven(source));
}

TEST_CASE("a script that may write is no read once it has drawn, whatever it drew", "[scripts]") {
  const std::string draw =
      GENERATE("math.random()", "redis.call('time')", "redis.call('srandmember', 'set')");
  const Words may_write{"eval", "if " + draw + " == 7 then redis.call('del', 'a') end return 1",
                        "0"};
  const Words only_reads{"eval", "return " + draw + " == 7 or 1", "0"};
  Replica r;
  (void)r.run(may_write);
  (void)r.run(only_reads);
  CHECK(lookup_of(may_write, r.map) == Lookup::kAbsent);
  CHECK(lookup_of(only_reads, r.map) == Lookup::kFound);
}

TEST_CASE("COMMAND counts steps for the commands that it looks at", "[scripts]") {
  Replica r;
  const auto lists = [&](const std::string& times) {
    const std::string body =
        "for i = 1, ARGV[1] do redis.call('command', 'list', 'filterby', 'module', 'x') end return "
        "1";
    return r.answer({"eval_ro", body, "0", times});
  };
  CHECK(lists("1") == ":1\r\n");
  CHECK(lists("10").empty());  // too long for the event loop
}

TEST_CASE("similar texts cost no more than others", "[scripts]") {
  const std::string body =
      "local seen, n = {}, 0 for i = 100000, 105000 do seen[i .. ARGV[1]] = i end "
      "for text in pairs(seen) do n = n + 1 end return n";
  const Words eval = {"eval", body, "0", std::string(1000, 'x')};
  Replica r;
  CHECK(r.run(eval) == ":5001\r\n");
}

TEST_CASE("os.clock() advances in the same way on every replica", "[scripts]") {
  const Words eval = {"eval", "local n = 0 while os.clock() < 0.001 do n = n + 1 end return n",
                      "0"};
  Replica first, second;
  const std::string reply = first.run(eval);
  CHECK(reply.starts_with(':'));
  CHECK(second.try_to_apply(eval, {.awaited_entries = {}, .must_finish_quickly = true})
            ->at(0)
            .reply == reply);
}

TEST_CASE("a limit that Redis does not have undoes the script", "[scripts]") {
  const std::pair<std::string, Outcome::Limit> calls[] = {
      {"'set', ('k'):rep(101), 1", Outcome::kKeyTooLarge},
      {"'hset', 'h', 'f', ('v'):rep(1001)", Outcome::kValueTooLarge},
      {"'append', 'n', ('v'):rep(1000)", Outcome::kValueTooLarge},
      {"'setrange', 'n', 1000, 'v'", Outcome::kValueTooLarge},
      {"'publish', ('c'):rep(16385), ''", Outcome::kChannelTooLarge}};
  for (const auto& [call, limit] : calls) {
    const Words eval = {"eval", "redis.call('incr', 'n') redis.pcall(" + call + ") return 7", "0"};
    Replica r;
    r.run({"set", "n", "1"});
    CHECK(r.apply(eval).detail_as<Outcome::Limit>() == limit);
    CHECK(r.run({"get", "n"}) == "$1\r\n1\r\n");
  }
}

TEST_CASE("a value that grows too large undoes its transaction", "[scripts]") {
  Replica r;
  CHECK(r.try_to_apply({"append", "k", std::string(600, 'v')}, {}, 0, 2)
            ->at(0)
            .detail_as<Outcome::Limit>() == Outcome::kValueTooLarge);
  CHECK(r.run({"exists", "k"}) == ":0\r\n");
}

TEST_CASE("KEYS, SCAN and RANDOMKEY in a script see its own changes", "[scripts]") {
  const std::uint32_t database = GENERATE(0U, 3U);
  const Words eval = {
      "eval",
      "redis.call('set', 'a', 1) redis.call('flushdb') redis.call('mset', 'b', 1, 'c', 1) "
      "redis.call('del', 'c') "
      "return redis.call('keys', '*')[1] .. #redis.call('scan', 0)[2] .. redis.call('randomkey')",
      "0"};
  Replica r;
  r.run({"set", "other", "1"}, 5);
  CHECK(r.run(eval, database) == "$3\r\nb1b\r\n");
  CHECK(r.apply({"eval", "while true do redis.call('keys', '*') end", "0"})
            .detail_as<Outcome::Limit>() == Outcome::kOutOfSteps);
}

TEST_CASE("a scan of a batch finds the same rows as a scan after its changes", "[scripts]") {
  std::uint64_t seed = 1;
  const auto key = [&] { return std::to_string(splitmix64(seed) % 30); };
  for (int round = 0; round < 500; ++round) {
    tests::MemoryMap before;
    for (int i = 0; i < round % 20; ++i) before.bytes[key()] = "old";
    tests::MemoryMap after = before;
    const tests::ScannedMap below(before);
    DryRunBatch batch(below);
    for (int i = 0; i < round % 7; ++i) {
      const std::string added = key(), erased = key();
      batch.put(added, after.bytes[added] = "new");
      batch.erase(erased);
      after.bytes.erase(erased);
    }
    const auto scan = [from = key(), skips = key(), to = key(),
                       last = key()](const OrderedMap& map) {
      std::string seen;
      (void)map.scan_with_skips(from, "8", [&](auto row, auto value, std::string& skip_to) {
        seen.append(row).append(value);
        if (row >= skips && row < to) skip_to = to;
        return row != last;
      });
      return seen;
    };
    REQUIRE(scan(batch) == scan(tests::ScannedMap(after)));
  }
}

TEST_CASE("WAIT in a script returns at once", "[scripts]") {
  CHECK(Replica().run({"eval", "return {redis.call('wait', 1, 0), redis.call('waitaof', 0, 1, 0)}",
                       "0"}) == "*2\r\n:0\r\n*2\r\n:0\r\n:0\r\n");
}

}  // namespace seshat::script_commands_test

#endif  // SESHAT_WITH_LUA
