// Strings that are stored as pages: collections/string.hpp, and kv/commands/string_calls.hpp.
#include <functional>
#include <random>
#include <string>

#include "seshat/collections/string.hpp"
#include "support/catch.hpp"
#include "support/command_replica.hpp"

namespace seshat::paged_strings_test {
namespace {

using collections::kGarbageMarkerPrefix;
using collections::kPageRowPrefix;

using Replica = tests::CommandReplica;

// Calls `before_page` before it reads a page.
struct WatchedMap final : OrderedMap {
  explicit WatchedMap(const OrderedMap& map) : rows(map) {}
  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    const Lookup lookup = key[0] == kPageRowPrefix ? before_page() : Lookup::kFound;
    return lookup == Lookup::kFound ? rows.get(key, value) : lookup;
  }

  const OrderedMap& rows;
  std::function<Lookup()> before_page;
};

// @ stands for a key, $ for a text, ? for a bit, % for a position in bytes, and ^ for one in bits.
// Positions are often near the end of a page.
std::string random_command(std::mt19937& random) {
  // clang-format off
  static constexpr std::array kForms = {
      "APPEND @ $", "APPEND @ $", "SETRANGE @ % $", "SETRANGE @ % $", "SETBIT @ ^ ?", "SETBIT @ ^ ?",
      "BITFIELD @ SET i64 ^ -% INCRBY u13 ^ % GET u63 ^", "BITFIELD @ OVERFLOW FAIL INCRBY u4 ^ %",
      "BITFIELD_RO @ GET i64 ^ GET u9 ^", "GETBIT @ ^", "BITCOUNT @", "BITCOUNT @ ^ -^ BIT", "BITPOS @ ?",
      "BITPOS @ ? %", "BITPOS @ ? ^ ^ BIT", "BITOP XOR @ @ @", "BITOP NOT @ @", "GETRANGE @ % -%", "STRLEN @",
      "GET @", "MGET @ @ none list @", "SET @ $ GET", "SET @ x IFEQ y", "GETSET @ 1", "GETDEL @", "GETEX @ PX %",
      "PERSIST @", "PEXPIRE @ %", "PTTL @", "DELEX @ IFNE y", "DELIFEQ @ y", "INCR @", "INCRBYFLOAT @ 1", "TYPE @",
      "OBJECT ENCODING @", "DUMP @", "COPY @ @ REPLACE", "RENAME @ @", "SORT list BY nosort GET *", "LLEN @",
      "PFADD @ %", "PFCOUNT @ @", "LCS @ short", "SCAN 0 COUNT 100 TYPE string"};
  // clang-format on
  const auto position = [&](std::size_t page) {
    return std::to_string(random() % 2 == 0 ? random() % (9 * page)
                                            : (1 + random() % 6) * page - random() % 20);
  };
  std::string line;
  for (const char c : std::string_view(kForms[random() % kForms.size()])) {
    if (c == '@' || c == '?') {
      line += c == '@' ? "abc"[random() % 3] : "01"[random() % 2];
    } else if (c == '%' || c == '^') {
      line += position(collections::String::kPageBytes * (c == '^' ? 8 : 1));
    } else if (c == '$') {
      for (auto left = 1 + random() % (1U << random() % 15); left > 0; --left)
        line += static_cast<char>('a' + random() % 26);
    } else {
      line += c;
    }
  }
  return line;
}

// Writes the strings again in one piece, so that they have no pages.
void remove_pages(Replica& replica) {
  for (const std::string key : {"a", "b", "c"}) {
    const std::string reply = replica.apply({"GET", key});
    if (!reply.starts_with('$')) continue;
    const std::size_t start = reply.find('\n') + 1;
    replica.apply({"SET", key, reply.substr(start, reply.size() - start - 2), "KEEPTTL"});
  }
}

}  // namespace

TEST_CASE("commands reply the same for a string with pages as for one without",
          "[strings][commands]") {
  Replica paged;
  Replica whole;
  for (const char* line : {"RPUSH list a b c", "SET short text"})
    CHECK(paged.run(line) == whole.run(line));
  std::mt19937 random(1);
  for (int i = 0; i < 10'000; ++i) {
    const std::string line = random_command(random);
    INFO("command " << i << ": " << line.substr(0, 80));
    REQUIRE((paged.run(line) == whole.run(line)));
    remove_pages(whole);
  }
  CHECK(paged.rows(kPageRowPrefix) > 1000);
}

TEST_CASE("a comparison reads only the pages that it needs", "[strings]") {
  Replica r;
  const std::string text(10'000, '1');
  r.run("APPEND a " + text);
  r.run("APPEND b " + text);
  CHECK(r.run("DELEX a IFEQ " + text.substr(1)) == ":0");
  CHECK(r.run("DELIFEQ a " + text) == ":1");
  for (auto& [key, page] : r.map.bytes) {
    if (key.front() == kPageRowPrefix && key.back() == 2) page.resize(5000);
  }  // damages the last page
  CHECK(r.run("DELEX b IFEQ 1") == ":0");
  CHECK(r.run("DELIFEQ b 1") == ":0");
  CHECK(r.run("INCR b").starts_with("-ERR value is not an integer"));
}

TEST_CASE("a sparse bitmap has rows only where bits are set", "[strings]") {
  Replica r;
  r.run("SETBIT a 500000 1");
  r.run("SETBIT a 3 1");
  CHECK(r.rows(kPageRowPrefix) == 2);
  CHECK(r.run("BITCOUNT a") == ":2");
}

TEST_CASE("a change of a paged string writes one page and the key", "[strings]") {
  Replica r;
  r.run("APPEND a " + std::string(60'000, 'x'));
  const auto before = r.map.bytes;
  r.run(GENERATE("SETBIT a 100000 1", "APPEND a y", "SETRANGE a 9000 y",
                 "BITFIELD a INCRBY u8 #30000 1"));
  CHECK(std::ranges::count_if(
            r.map.bytes, [&](const auto& row) { return before.at(row.first) != row.second; }) == 2);
}

TEST_CASE("pages become garbage when their string ends, and not before", "[strings]") {
  Replica r;
  for (const char* line :
       {"SETBIT b 500000 1", "RENAME b a", "EXPIRE a 9", "GETEX a PERSIST", "APPEND a x"})
    r.run(line);
  CHECK(r.rows(kGarbageMarkerPrefix) == 0);
  r.run(GENERATE("DEL a", "SET a x", "GETDEL a", "BITOP NOT a a", "MOVE a 1", "PEXPIRE a 0"));
  CHECK(r.rows(kGarbageMarkerPrefix) == 1);
}

TEST_CASE("a read of pages gives no reply if the disk fails", "[strings]") {
  const char* const line =
      GENERATE("GET a", "MGET none a", "GETRANGE a 0 9000", "BITCOUNT a", "GETBIT a 0", "DUMP a");
  Replica r;
  r.run("SETRANGE a 20000 x");
  WatchedMap map(r.map);
  map.before_page = [] { return Lookup::kFailed; };
  CHECK(r.read_from(map, line).empty());
  CHECK(r.lookup == Lookup::kFailed);
}

TEST_CASE("a large string has a row of its own, which ends with its key", "[strings]") {
  Replica r;
  const std::string text(5000, 'x');
  for (const std::string& line : {"SET b " + text, "SET b y" + text, std::string("RENAME b a")}) {
    r.run(line);
    CHECK(r.rows(kPageRowPrefix) == 1);
  }
  r.run(GENERATE("DEL a", "SET a x", "GETDEL a", "PEXPIRE a 0"));
  CHECK(r.rows(kPageRowPrefix) + r.rows(kGarbageMarkerPrefix) == 0);
}

TEST_CASE("only commands that need a large value read it", "[strings]") {
  Replica r;
  r.run("SET a " + std::string(5000, 'x'));
  r.map.bytes.lower_bound(std::string(1, kPageRowPrefix))->second.clear();
  for (const char* line : {"EXISTS a", "STRLEN a", "EXPIRE a 9", "TYPE a", "RENAME a b"}) {
    CHECK_FALSE(r.run(line).empty());
    CHECK_FALSE(r.failed);
  }
  CHECK(r.read_from(r.map, "GET b").empty());
  CHECK(r.lookup == Lookup::kFailed);
  r.run(GENERATE("APPEND b x", "SETBIT b 1 1", "GETDEL b", "COPY b c"));
  CHECK(r.failed);
}

TEST_CASE("a write fails if a page is damaged", "[strings]") {
  Replica r;
  r.run("SETRANGE a 20000 x");
  r.map.bytes.lower_bound(std::string(1, kPageRowPrefix))->second.resize(5000);
  r.run(GENERATE("APPEND a x", "SETBIT a 160000 0", "BITFIELD a SET u8 #20000 1", "GETDEL a",
                 "COPY a b"));
  CHECK(r.failed);
}

TEST_CASE("zeros without a row count against the budget of a read", "[strings]") {
  Replica r;
  r.run("SETBIT a 500000 1");
  CHECK(r.read_from(BudgetedMap(r.map, 30'000), "GETBIT a 500000") == ":1");
  CHECK(r.read_from(BudgetedMap(r.map, 30'000), "GET a").empty());
}

TEST_CASE("new zeros without a row count against the budget of a write", "[strings]") {
  Replica r;
  fuzz::DirectBatch batch(r.map);
  Keyspace keys(batch, r.state, Index{1}, r.scratch);
  std::string reply;
  for (const char* line : {"SETBIT a 400000 1", "SETBIT a 400001 1"})
    REQUIRE(kv::apply_command({keys, tests::split(line), 65'536, reply}));
  CHECK((keys.written_bytes() > 50'000 && keys.written_bytes() < 51'000));
  REQUIRE(kv::apply_command({keys, tests::split("COPY a b"), 65'536, reply}));
  CHECK(keys.written_bytes() > 100'000);
}

}  // namespace seshat::paged_strings_test
