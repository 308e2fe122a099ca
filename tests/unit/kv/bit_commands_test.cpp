// commands/bit.hpp, and LCS in commands/string.hpp: examples of Redis' documentation, and corner
// cases. tests/redis compares random commands with a redis-server.
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <random>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/kv.hpp"
#include "seshat/kv/commands/string.hpp"
#include "support/catch.hpp"
#include "support/command_replica.hpp"
#include "support/words.hpp"

namespace seshat::bit_commands_test {
namespace {

using Replica = tests::CommandReplica;

// The table of the textbook, with a number for each pair of bytes.
std::size_t plain_lcs(std::string_view a, std::string_view b) {
  std::vector<std::vector<std::size_t>> table(a.size() + 1, std::vector<std::size_t>(b.size() + 1));
  for (std::size_t i = 1; i <= a.size(); ++i) {
    for (std::size_t j = 1; j <= b.size(); ++j) {
      table[i][j] = a[i - 1] == b[j - 1] ? table[i - 1][j - 1] + 1
                                         : std::max(table[i - 1][j], table[i][j - 1]);
    }
  }
  return table[a.size()][b.size()];
}

bool is_subsequence(std::string_view part, std::string_view of) {
  for (const char c : of) {
    if (!part.empty() && part.front() == c) part.remove_prefix(1);
  }
  return part.empty();
}

}  // namespace

TEST_CASE("SETBIT makes a string as long as needed, and keeps its time to live",
          "[bits][commands]") {
  Replica r;
  CHECK(r.run("SETBIT a 7 1") == ":0");
  CHECK(r.run("SETBIT a 7 0") == ":1");
  CHECK(r.run("GET a") == std::string("$1 \0", 4));
  CHECK(r.run("PEXPIREAT a 5000") == ":1");
  CHECK(r.run("SETBIT a 20 1") == ":0");
  CHECK(r.run("STRLEN a") == ":3");
  CHECK(r.run("PEXPIRETIME a") == ":5000");
  CHECK((r.run("GETBIT a 20") == ":1" && r.run("GETBIT a 21") == ":0" &&
         r.run("GETBIT a 900") == ":0"));
}

TEST_CASE("a bit beyond the limit of values is refused before anything is allocated",
          "[bits][commands]") {
  Replica r;
  CHECK(r.run("SETBIT a 524287 1") == ":0");  // the last bit of 64 KB
  CHECK(r.run("SETBIT a 524288 1") == "-ERR value too large");
  CHECK(r.run("SETBIT a 4294967295 1") == "-ERR value too large");
  CHECK(r.run("SETBIT a 4294967296 1") == "-ERR bit offset is not an integer or out of range");
  CHECK(r.run("BITFIELD a SET u8 524281 1") == "-ERR value too large");
  CHECK(r.run("BITFIELD a SET u8 #9223372036854775807 1") ==
        "-ERR bit offset is not an integer or out of range");
  CHECK(r.run("STRLEN a") == ":65536");
}

TEST_CASE("BITCOUNT counts in ranges of bytes and bits", "[bits][commands]") {
  Replica r;
  r.run("SET k foobar");
  CHECK(r.run("BITCOUNT k") == ":26");
  CHECK(r.run("BITCOUNT k 0 0") == ":4");
  CHECK(r.run("BITCOUNT k 1 1 BYTE") == ":6");
  CHECK(r.run("BITCOUNT k 5 30 BIT") == ":17");
  CHECK(r.run("BITCOUNT k -2 -3") == ":0");
  CHECK(r.run("BITCOUNT k 1") == "-ERR syntax error");
  CHECK(r.run("BITCOUNT none 1") == "-ERR syntax error");
}

TEST_CASE("BITPOS finds a 0 behind a string of ones only without an end", "[bits][commands]") {
  Replica r;
  r.run(tests::Words{"SET", "k", "\xff\xff"});
  CHECK(r.run("BITPOS k 0") == ":16");
  CHECK(r.run("BITPOS k 0 1") == ":16");
  CHECK(r.run("BITPOS k 0 0 -1") == ":-1");
  CHECK(r.run("BITPOS k 0 5") == ":-1");
  CHECK(r.run("BITPOS k 1 7 15 BIT") == ":7");
  CHECK((r.run("BITPOS none 0") == ":0" && r.run("BITPOS none 1") == ":-1"));
}

TEST_CASE("BITOP fills shorter strings with zeros", "[bits][commands]") {
  Replica r;
  r.run("SET a foobar");
  r.run("SET b abc");
  CHECK(r.run("BITOP AND d a b") == ":6");
  CHECK(r.run("GET d") == std::string("$6 `bc\0\0\0", 9));
  CHECK(r.run("BITOP XOR d a a") == ":6");
  CHECK(r.run("GET d") == std::string("$6 \0\0\0\0\0\0", 9));
  CHECK(r.run("BITOP OR d none b") == ":3");
  CHECK(r.run("GET d") == "$3 abc");
  CHECK(r.run("BITOP NOT d none") == ":0");
  CHECK(r.run("EXISTS d") == ":0");
}

TEST_CASE("fields of BITFIELD wrap, saturate or fail", "[bits][commands]") {
  Replica r;
  CHECK(r.run("BITFIELD a SET i8 #0 100 SET i8 #1 200") == "*2 :0 :0");
  CHECK(r.run("BITFIELD a GET i8 #1 GET u8 8") == "*2 :-56 :200");
  for (const std::string_view reply : {"*2 :1 :1", "*2 :2 :2", "*2 :3 :3", "*2 :0 :3"}) {
    CHECK(r.run("BITFIELD c INCRBY u2 100 1 OVERFLOW SAT INCRBY u2 102 1") == reply);
  }
  CHECK(r.run("BITFIELD c OVERFLOW FAIL INCRBY u2 102 1") == "*1 $-1");
  CHECK(r.run("BITFIELD d OVERFLOW SAT SET u8 0 -1 GET u8 0") == "*2 :0 :255");
  CHECK(r.run("BITFIELD e SET i64 3 -9223372036854775808 INCRBY i64 3 -1") ==
        "*2 :0 :9223372036854775807");
  CHECK(r.run("BITFIELD_RO a GET i8 0") == "*1 :100");
  CHECK(r.run("BITFIELD_RO a SET i8 0 1") == "-ERR BITFIELD_RO only supports the GET subcommand");
}

TEST_CASE("what only reads needs no log entry", "[bits][geo][commands]") {
  const auto form = [](std::string_view line) {
    const std::vector<std::string_view> args = tests::split(line);
    const Command* found = kv::read_only_variant(*kv::find(args), args);
    return found != nullptr ? found->name : "";
  };
  CHECK(form("BITFIELD a GET u8 0") == "bitfield_ro");
  CHECK(form("BITFIELD a GET u8 0 set u8 0 1").empty());
  CHECK(form("GEORADIUS a 1 2 3 km WITHDIST") == "georadius_ro");
  CHECK(form("GEORADIUS a 1 2 3 km store b").empty());
  CHECK(form("GEORADIUSBYMEMBER a m 3 km STOREDIST b").empty());
  CHECK(form("GEORADIUSBYMEMBER a store 3 km") == "georadiusbymember_ro");
  CHECK(form("SORT a BY store") == "sort_ro");
  CHECK(form("SORT a STORE b").empty());
  CHECK(form("SET a b").empty());
}

TEST_CASE("LCS finds the subsequence of Redis, and where it stands", "[lcs][commands]") {
  Replica r;
  r.run("MSET x ohmytext y mynewtext");
  CHECK(r.run("LCS x y") == "$6 mytext");
  CHECK(r.run("LCS x y LEN") == ":6");
  CHECK(r.run("LCS x y IDX MINMATCHLEN 4 WITHMATCHLEN") ==
        "*4 $7 matches *1 *3 *2 :4 :7 *2 :5 :8 :4 $3 len :6");
  CHECK(r.run("LCS x none") == "$0 ");
  CHECK(r.run("LCS x y LEN IDX") ==
        "-ERR If you want both the length and indexes, please just use IDX.");
}

TEST_CASE("LCS agrees with a plain table, also beyond 64 bytes", "[lcs]") {
  std::mt19937_64 random(3);
  for (int round = 0; round < 200; ++round) {
    std::string a(random() % 150, 'a');
    std::string b(random() % 150, 'a');
    for (char& c : a) c = static_cast<char>('a' + random() % 4);
    for (char& c : b) c = static_cast<char>('a' + random() % 4);
    INFO(a + " " + b);
    const LongestCommonSubsequence common(a, b);
    const std::string text = common.text();
    REQUIRE(common.size() == plain_lcs(a, b));
    REQUIRE(text.size() == common.size());
    REQUIRE((is_subsequence(text, a) && is_subsequence(text, b)));
  }
}

TEST_CASE("a thread that must not take long leaves a large LCS to another one", "[lcs][commands]") {
  Replica r;
  r.run(tests::Words{"SET", "a", std::string(5000, 'a')});
  r.run("SET b aaa");
  const auto run = [&](std::vector<std::string_view> args, bool is_urgent) {
    ReadScratch scratch;
    ReadCall call{r.map, args, 0, scratch, ExpiryCheckTimes{}};
    call.first_key_position = kNoKeyPosition;
    call.budget.must_finish_quickly = is_urgent;
    std::string bytes;
    resp::Writer reply(bytes, resp::Protocol::kResp2);
    const Lookup lookup = string_commands::lcs(call, reply);
    return lookup == Lookup::kFound ? bytes : "later";
  };
  CHECK(run({"LCS", "a", "a", "LEN"}, true) == "later");
  CHECK(run({"LCS", "a", "a", "LEN"}, false) == ":5000\r\n");
  CHECK(run({"LCS", "a", "b", "LEN"}, true) == ":3\r\n");
}

TEST_CASE("LCS ends if its strings exceed the limit of a transaction", "[lcs][commands]") {
  Replica r;
  r.run("MSET a ohmytext b mynewtext");
  const std::vector<std::string_view> args = {"LCS", "a", "b"};
  for (const std::uint64_t max_read_bytes : {0, 10}) {  // less than the first string, and than both
    ReadScratch scratch;
    ReadCall call{r.map, args, 0, scratch, ExpiryCheckTimes{}};
    call.first_key_position = kNoKeyPosition;
    call.budget = {100, max_read_bytes};
    std::string bytes;
    resp::Writer reply(bytes, resp::Protocol::kResp2);
    CHECK(string_commands::lcs(call, reply) == Lookup::kFound);
    CHECK(scratch.is_budget_exceeded);
  }
}

TEST_CASE("LCS refuses strings whose table would be too large", "[lcs]") {
  const std::string large(16 << 20, 'a');
  CHECK(
      LongestCommonSubsequence::fits_size_limit(large.substr(0, 11'000), large.substr(0, 11'000)));
  CHECK_FALSE(
      LongestCommonSubsequence::fits_size_limit(large.substr(0, 12'000), large.substr(0, 12'000)));
  CHECK_FALSE(LongestCommonSubsequence::fits_size_limit(large, "a"));
}

}  // namespace seshat::bit_commands_test
