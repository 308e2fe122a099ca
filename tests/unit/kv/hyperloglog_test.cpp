// hyperloglog.hpp and its commands: the bytes are those of a redis-server 7.0.15.
#include "seshat/add_ons/types/hyperloglog.hpp"

#include <cmath>
#include <cstddef>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/kv.hpp"
#include "support/catch.hpp"
#include "support/command_replica.hpp"
#include "support/words.hpp"

namespace seshat::hyperloglog_test {
namespace {

using Replica = tests::CommandReplica;

// Adds the numbers from `first` to `last`.
void add(Replica& r, std::string_view key, int first, int last) {
  std::string line = "PFADD " + std::string(key);
  for (int i = first; i <= last; ++i) line += " " + std::to_string(i);
  r.run(line);
}

}  // namespace

TEST_CASE("a HyperLogLog has the bytes of Redis", "[hyperloglog][commands]") {
  Replica r;
  CHECK(r.run("PFADD p") == ":1");
  CHECK(r.run("PFADD p") == ":0");
  CHECK(r.run("PFADD p a b c") == ":1");
  CHECK(r.run("PFADD p a") == ":0");
  const std::string_view bytes(
      "HYLL\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x80\x60\xf3\x80\x50\xb1\x84\x4b\xfb\x80\x42"
      "\x5a",
      27);
  CHECK(r.run("GET p") == "$27 " + std::string(bytes));
  CHECK(r.run("PFDEBUG DECODE p") == "$44 Z:8436 v:1,1 Z:4274 v:2,1 Z:3068 v:1,1 Z:603");
}

TEST_CASE("a HyperLogLog counts as Redis does", "[hyperloglog][commands]") {
  Replica r;
  add(r, "p", 1, 300);
  CHECK(r.run("PFDEBUG ENCODING p") == "+sparse");
  add(r, "p", 1, 5000);
  CHECK(r.run("PFDEBUG ENCODING p") == "+dense");
  CHECK(r.run("STRLEN p") == ":12304");
  add(r, "q", 4000, 6000);
  CHECK(r.run("PFCOUNT p q none") == ":5985");
  CHECK(r.run("PFMERGE m p q") == "+OK");
  CHECK(r.run("PFCOUNT m") == ":5985");
}

TEST_CASE("the estimate is within 3 standard errors", "[hyperloglog]") {
  HyperLogLog counter;
  int added = 0;
  for (const int count : {10, 100, 1000, 10'000, 100'000}) {
    for (; added < count; ++added) (void)counter.add("element:" + std::to_string(added));
    HyperLogLog::Registers registers{};
    REQUIRE(HyperLogLogView(counter.bytes()).merge_into(registers));
    INFO(count);
    const double found = static_cast<double>(estimate_cardinality(registers));
    CHECK(std::abs(found - count) <= 3 * 0.0081 * count + 0.5);
  }
}

TEST_CASE("many elements at once lead to the same bytes", "[hyperloglog]") {
  std::vector<std::string> words;
  for (int i = 0; i < 4000; ++i) words.push_back(std::to_string(i * i % 1500));
  const std::vector<std::string_view> elements(words.begin(), words.end());
  for (const std::size_t count : {std::size_t{99}, std::size_t{600}, elements.size()}) {
    HyperLogLog one_by_one;
    for (std::size_t i = 0; i < count; ++i) (void)one_by_one.add(elements[i]);
    HyperLogLog at_once;
    CHECK(at_once.add_all(std::span(elements).first(count)) == HyperLogLog::UpdateResult::kChanged);
    CHECK(at_once.bytes() == one_by_one.bytes());
    CHECK(at_once.add_all(std::span(elements).first(count)) ==
          HyperLogLog::UpdateResult::kUnchanged);
  }
}

TEST_CASE("a count that is stored is used until an element changes a register", "[hyperloglog]") {
  HyperLogLog counter;
  CHECK(HyperLogLogView(counter.bytes()).cached_count() == 0U);
  CHECK(counter.add("a") == HyperLogLog::UpdateResult::kChanged);
  CHECK_FALSE(HyperLogLogView(counter.bytes()).cached_count());
}

TEST_CASE("a merge finds each register, even if equal runs were not joined", "[hyperloglog]") {
  const std::string header = std::string("HYLL\x01", 5) + std::string(10, '\0') + "\x80";
  // 5, 5, 0, 5, and zeros.
  HyperLogLog counter(header + std::string("\x90\x90\x00\x90\x7f\xfb", 6));
  const HyperLogLog::Registers registers{5, 5, 5, 7, 9};
  REQUIRE(counter.merge_registers(registers, false));
  HyperLogLog::Registers found{};
  REQUIRE(HyperLogLogView(counter.bytes()).merge_into(found));
  CHECK((found == registers));
}

TEST_CASE("strings that are no HyperLogLog, or damaged, are refused", "[hyperloglog][commands]") {
  Replica r;
  const std::string header = std::string("HYLL\x01", 5) + std::string(10, '\0') + "\x80";
  r.run("SET text abc");
  CHECK(r.run("PFADD text a") == "-WRONGTYPE Key is not a valid HyperLogLog string value.");
  for (const std::string_view runs : {"", "\x7f", "\x7f\xfe", "\x7f\xff\x01"}) {
    r.run(tests::Words{"SET", "p", header + std::string(runs)});
    CHECK(r.run("PFCOUNT p") == "-INVALIDOBJ Corrupted HLL object detected");
    CHECK(r.run("PFMERGE p p") == "-INVALIDOBJ Corrupted HLL object detected");
  }
  r.run(tests::Words{"SET", "p", header});
  CHECK(r.run("PFADD p a") == "-INVALIDOBJ Corrupted HLL object detected");
}

}  // namespace seshat::hyperloglog_test
