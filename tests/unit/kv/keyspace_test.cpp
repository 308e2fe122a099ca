// keyspace.hpp, transaction.hpp and the commands of kv.hpp as entries apply them: values, times to
// live, the index of what expires, watched keys.
#include "seshat/kv/keyspace.hpp"

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "fuzz/direct_batch.hpp"
#include "seshat/base/budget.hpp"
#include "seshat/base/decimal.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/applied_reports.hpp"
#include "seshat/kv/commands/scan.hpp"
#include "seshat/kv/expiry.hpp"
#include "seshat/kv/leader_clock.hpp"
#include "seshat/kv/state_machine.hpp"
#include "seshat/kv/transaction.hpp"
#include "support/catch.hpp"
#include "support/memory_store.hpp"
#include "support/words.hpp"

namespace seshat::keyspace_test {
namespace {

using tests::split;
using tests::Words;

// A machine and its map. Each entry is stamped with `time_ms`.
class Replica1 {
 public:
  Outcome apply(Operation operation) {
    operation.time_ms = time_ms;
    operation.max_value_size_bytes = 1000;
    fuzz::DirectBatch batch(map);
    const raft::Entry entry{Term{1}, Index{++index}, raft::EntryType::kNormal,
                            std::make_shared<const std::string>(codec::encode(operation))};
    auto outcomes = machine.apply(batch, {entry});
    REQUIRE(outcomes);
    return outcomes->at(0);
  }
  // The reply in RESP3, without line ends.
  std::string run(const Words& words) {
    Operation operation;
    operation.type = OperationType::kCommand;
    operation.arguments = words;
    std::string reply = apply(std::move(operation)).reply;
    std::string shown;
    for (const char c : reply) {
      if (c == '\n') continue;
      shown += c == '\r' ? ' ' : c;
    }
    if (!shown.empty()) shown.pop_back();
    return shown;
  }
  std::string run(std::string_view line) { return run(split(line)); }
  [[nodiscard]] AppliedState state() const {
    KeyValueStateMachine fresh;
    return *fresh.load_state(map);
  }
  [[nodiscard]] std::size_t rows(char prefix) const {
    std::size_t count = 0;
    for (const auto& [key, value] : map.bytes) count += key[0] == prefix ? 1U : 0U;
    return count;
  }
  [[nodiscard]] WatchToken token(std::string_view key) const {
    WatchToken token;
    REQUIRE(read_watch_token(map, key, {time_ms, time_ms}, token) == Lookup::kFound);
    return token;
  }
  Outcome exec(const std::vector<WatchedKey>& watched, std::string_view line) {
    const Words words = split(line);
    const TransactionQueue::Words command(words.begin(), words.end());
    std::vector<std::string> numbers;
    Operation operation;
    operation.type = OperationType::kTransaction;
    operation.max_transaction_size_bytes = 1000;
    operation.arguments = encode_transaction(watched, {{0, &command}}, numbers);
    return apply(std::move(operation));
  }

  KeyValueStateMachine machine;
  tests::MemoryMap map;
  std::uint64_t index = 0;
  std::uint64_t time_ms = 1'000'000;
};

}  // namespace

TEST_CASE("keys and expiring keys are counted exactly", "[keyspace]") {
  Replica1 r;
  const auto check = [&](std::uint64_t keys, std::uint64_t expiring) {
    CHECK(r.state().key_count == keys);
    CHECK(r.state().expiring_key_count == expiring);
    CHECK(r.rows(kValueRowPrefix) == keys);
    CHECK(r.rows(kExpiryRowPrefix) == expiring);
  };
  r.run("set a 1 EX 10");
  check(1, 1);
  r.run("set a 2 EX 20");
  check(1, 1);
  r.run("incr a");
  check(1, 1);
  r.run("rename a b");
  check(1, 1);
  r.run("copy b c");
  check(2, 2);
  r.run("persist b");
  check(2, 1);
  r.run("expire b 5");
  check(2, 2);
  r.run("set b 1");
  check(2, 1);
  r.run("getex c PERSIST");
  check(2, 0);
  r.run("mset a 1 b 2 d 3");
  check(4, 0);
  r.run("pexpireat a 1");  // long ago
  check(3, 0);
  r.run("set e 1 PXAT 1");
  check(3, 0);
  r.run("flushall");
  CHECK(r.state().key_count == 0);
  CHECK(r.state().expiring_key_count == 0);
}

TEST_CASE("a key that has expired by the state's time is absent, and its rows are removed",
          "[keyspace]") {
  Replica1 r;
  CHECK(r.run("set k v PX 100") == "+OK");
  r.time_ms += 99;
  CHECK(r.run("get k") == "$1 v");
  CHECK(r.run("pttl k") == ":1");
  r.time_ms += 1;
  CHECK(r.run("get k") == "_");
  CHECK(r.run("ttl k") == ":-2");
  CHECK(r.run("exists k") == ":0");
  CHECK(r.run("del k") == ":0");
  CHECK(r.rows(kValueRowPrefix) == 0);
  CHECK(r.rows(kExpiryRowPrefix) == 0);
  r.run("set k v PX 100");
  r.time_ms += 100;
  CHECK(r.run("set k w NX GET") == "_");
  CHECK(r.run("ttl k") == ":-1");
  CHECK(r.state().key_count == 1);
}

TEST_CASE("time never goes back: an entry with an older stamp brings nothing back", "[keyspace]") {
  Replica1 r;
  r.run("set k v PX 100");
  r.time_ms += 100;
  CHECK(r.run("get k") == "_");
  r.time_ms -= 30'000;  // a new leader, whose clock is behind
  CHECK(r.run("get k") == "_");
  CHECK(r.run("set j v PX 100") == "+OK");
  CHECK(r.run("pttl j") == ":100");
}

TEST_CASE("a read distinguishes keys that are due by the leader's clock from absent ones",
          "[keyspace]") {
  Replica1 r;
  r.run("set k v PX 100");
  ReadScratch scratch;
  const auto read = [&](std::uint64_t state_ms, std::uint64_t now_ms) {
    const Words words = {"get", "k"};
    StoredValue value;
    return ReadCall{r.map, words, slot_of("k"), scratch, ExpiryCheckTimes{state_ms, now_ms}}.get(
        "k", value);
  };
  const std::uint64_t due = r.time_ms + 100;
  CHECK(read(due - 1, due - 1) == Lookup::kFound);
  CHECK(read(due - 1, due) == Lookup::kExpiryPending);
  CHECK(read(due, due) == Lookup::kAbsent);
  CHECK(read(due, due - 1) == Lookup::kAbsent);
}

TEST_CASE("the entry that removes expired keys removes no others", "[keyspace]") {
  Replica1 r;
  r.run("set a 1 PX 100");
  r.run("set b 1 PX 100");
  r.run("set c 1 PX 200");
  r.run("set d 1");
  r.time_ms += 100;
  r.run("set b 2 PX 500");  // alive again since the keys were listed
  Operation removal;
  removal.type = OperationType::kRemoveExpired;
  removal.arguments = {"0", "a", "0", "b", "0", "c", "0", "d", "0", "nosuch"};
  CHECK(r.apply(removal) == Outcome{Outcome::Kind::kInteger, 1, {}});
  CHECK(r.state().key_count == 3);
  CHECK(r.run("mget b c d") == "*3 $1 2 $1 1 $1 1");
}

TEST_CASE("a watched key must be unchanged, whether it existed or not", "[keyspace][transaction]") {
  const auto changed = [](const std::vector<std::string_view>& before, std::string_view key,
                          const std::vector<std::string_view>& between,
                          std::uint64_t later_ms = 0) {
    Replica1 r;
    r.run("set other 1");
    r.apply({OperationType::kTrackRemovals, 0, {}});
    for (const std::string_view line : before) r.run(line);
    const WatchedKey watched{std::string(key), r.token(key)};
    for (const std::string_view line : between) r.run(line);
    r.time_ms += later_ms;
    const Outcome outcome = r.exec({watched}, "set done 1");
    CHECK((r.run("exists done") == ":1") == (outcome.kind == Outcome::Kind::kReply));
    return outcome.kind == Outcome::Kind::kAborted;
  };
  CHECK_FALSE(changed({"set k 1"}, "k", {}));
  CHECK_FALSE(changed({"set k 1"}, "k", {"set other 2", "get k"}));
  CHECK(changed({"set k 1"}, "k", {"set k 1"}));
  CHECK(changed({"set k 1"}, "k", {"expire k 100"}));
  CHECK(changed({"set k 1 PXAT 9000000000000"}, "k", {"getex k PXAT 9000000000000"}));
  CHECK_FALSE(changed({"set k 1"}, "k", {"getex k", "getex k PERSIST"}));
  CHECK(changed({"set k 1"}, "k", {"del k"}));
  CHECK(changed({"set k 1"}, "k", {"del k", "set k 1"}));
  CHECK(changed({"set k 1"}, "k", {"flushall"}));
  CHECK(changed({"set k 1 PX 50"}, "k", {}, 50));  // over, and not removed
  CHECK_FALSE(changed({}, "k", {}));
  CHECK_FALSE(changed({}, "k", {"set other 2"}));
  CHECK(changed({}, "k", {"set k 1"}));
  CHECK(changed({}, "k", {"set k 1", "del k"}));
  CHECK(changed({}, "k", {"set k 1 PX 50"}, 50));
  CHECK(changed({}, "k", {"set k 1 PXAT 1"}));  // it was there for no time
  CHECK(changed({"set k 1"}, "k", {"rename k j", "rename j k"}));
}

TEST_CASE("a key that is absent is watched by itself: others may go", "[keyspace][transaction]") {
  Replica1 r;
  CHECK(r.state().removal_tracking_start_index == Index{});
  r.apply({OperationType::kTrackRemovals, 0, {}});
  CHECK(r.state().removal_tracking_start_index == Index{1});
  r.run("mset a 1 b 2");
  r.run("set old 1 PX 50");
  r.time_ms += 50;
  const WatchedKey absent{"k", r.token("k")};
  const WatchedKey over{"old", r.token("old")};
  r.run("del a");
  r.run("set b 1 PX 1");
  r.run("set c 1 PX 1");
  r.time_ms += 50;
  r.apply({OperationType::kRemoveExpired, 0, {"0", "b", "0", "c", "0", "old"}});
  CHECK(r.rows(kLastRemovalRowPrefix) > 0);
  CHECK(r.exec({absent, over}, "get k").kind == Outcome::Kind::kReply);
  r.run("set old 1 PX 1");
  r.time_ms += 1;
  CHECK(r.exec({absent, over}, "get k").kind ==
        Outcome::Kind::kAborted);  // over again, and still there
  r.apply({OperationType::kRemoveExpired, 0, {"0", "old"}});
  CHECK(r.exec({absent, over}, "get k").kind == Outcome::Kind::kAborted);
  CHECK(r.exec({absent}, "get k").kind == Outcome::Kind::kReply);
  r.run("flushall");  // there is nothing to remove
  CHECK(r.exec({absent}, "get k").kind == Outcome::Kind::kReply);
  r.run("set a 1");
  r.run("flushall");  // the database has another number now
  CHECK(r.exec({absent}, "get k").kind == Outcome::Kind::kAborted);
}

TEST_CASE("a key that was absent before removals were recorded counts as changed",
          "[keyspace][transaction]") {
  Replica1 r;
  const WatchedKey watched{"k", r.token("k")};
  CHECK(r.exec({watched}, "set done 1").kind == Outcome::Kind::kAborted);
  r.apply({OperationType::kTrackRemovals, 0, {}});
  CHECK(r.exec({watched}, "set done 1").kind == Outcome::Kind::kAborted);
  CHECK(r.exec({{"k", r.token("k")}}, "set done 1").kind == Outcome::Kind::kReply);
}

// ---- SCAN

namespace {

struct Scan {
  explicit Scan(const tests::MemoryMap& map) : map(map) {}
  // One call; false when it was the last.
  bool next_page(std::string_view count) {
    const std::string at = std::to_string(cursor);
    const Words args = {"scan", at, "count", count};
    std::string bytes;
    resp::Writer reply(bytes, resp::Protocol::kResp3);
    ReadScratch scratch;
    const tests::ScannedMap scanned(map);
    REQUIRE(key_commands::scan({scanned, args, 0, scratch, ExpiryCheckTimes{}}, reply) ==
            Lookup::kFound);
    resp::ReplyParser parser;
    REQUIRE(parser.parse(bytes) == resp::Status::kComplete);
    const resp::Value& page = parser.value();
    cursor = std::stoull(page.elements.at(0).text);
    largest = std::max(largest, page.elements.at(1).elements.size());
    for (const resp::Value& key : page.elements.at(1).elements) found.insert(key.text);
    ++calls;
    CHECK(cursor < 1ULL << 53);
    return cursor != 0;
  }

  const tests::MemoryMap& map;
  std::uint64_t cursor = 0;
  std::size_t calls = 0;
  std::size_t largest = 0;  // of the pages, in keys
  std::set<std::string> found;
};

// Keys of one slot and one hash: that of the first ends in 48 zero bits, which more zero bytes do
// not change.
std::string with_the_same_hash(std::size_t number) {
  return "{t}ZJaHaVgRz" + std::string(number, '\0');
}

}  // namespace

TEST_CASE("SCAN finds every key that stays, with cursors that fit into a double", "[scan]") {
  for (const std::string_view count : {"1", "10", "1000"}) {
    tests::MemoryMap map;
    for (int i = 0; i < 1500; ++i) map.set("stays:" + std::to_string(i), "x");
    Scan scan(map);
    int changes = 0;
    std::string row;
    do {
      const std::string key = "comes:" + std::to_string(changes);
      build_value_row_key(0, slot_of(key), key, row);
      map.bytes.erase(row);
      map.set("comes:" + std::to_string(++changes), "x");
    } while (scan.next_page(count));
    std::size_t stayed = 0;
    for (const std::string& key : scan.found) stayed += key.starts_with("stays:") ? 1 : 0;
    CHECK(stayed == 1500);
  }
}

TEST_CASE("neither SCAN nor KEYS builds a reply without bound", "[scan]") {
  tests::MemoryMap map;
  for (int i = 0; i < 100'100; ++i) map.set("key:" + std::to_string(i), "x");
  Scan scan(map);
  CHECK(scan.next_page("1000000000"));
  CHECK(scan.largest < 100'100);
  ReadScratch scratch;
  std::string reply;
  resp::Writer writer(reply, resp::Protocol::kResp2);
  const std::vector<std::string_view> words = {"KEYS", "*"};
  const tests::ScannedMap scanned(map);
  const ReadCall call{scanned, words, 0, scratch, ExpiryCheckTimes{}, 1, {}, {1'000'000}};
  CHECK(key_commands::keys(call, writer) == Lookup::kFound);
  CHECK(reply == "-ERR reply too large: ask for fewer keys, or use SCAN\r\n");
}

TEST_CASE("SCAN returns keys of the same hash in small parts, and misses none", "[scan]") {
  tests::MemoryMap map;
  for (std::size_t i = 0; i < 3000; ++i) map.set(with_the_same_hash(i), "x");
  for (int i = 0; i < 1000; ++i) map.set("{t}" + std::to_string(i), "x");
  Scan scan(map);
  for (std::size_t i = 0; scan.next_page("1"); ++i) {
    if (i % 10 == 0) map.set(with_the_same_hash(3000 + i), "comes");
  }
  std::size_t found = 0;
  for (std::size_t i = 0; i < 3000; ++i) found += scan.found.count(with_the_same_hash(i));
  CHECK(found == 3000);
  CHECK(scan.found.size() >= 4000);
  CHECK(scan.largest <= 256);
  CHECK(scan.calls < 1200);
}

TEST_CASE("a transaction is read as it was written, and nothing else is", "[transaction]") {
  const std::vector<WatchedKey> watched = {{"a", {Index{7}, true, Index{9}, 3, 40}}, {"", {}}};
  const TransactionQueue::Words first = {"set", "", "3"};
  const TransactionQueue::Words second = {"get", "a"};
  std::vector<std::string> numbers;
  const Words words = encode_transaction(watched, {{0, &first}, {15, &second}}, numbers);
  const auto record = decode_transaction(words);
  REQUIRE(record);
  REQUIRE(record->watched_keys.size() == 2);
  CHECK(record->watched_keys[0].first == "a");
  CHECK(record->watched_keys[0].second == watched[0].token);
  REQUIRE(record->commands.size() == 2);
  const auto args = record->commands[0].args;
  CHECK(Words(args.begin(), args.end()) == Words{"set", "", "3"});
  CHECK(record->commands[1].database == 15);
  for (std::size_t size = 0; size < words.size(); ++size) {
    const bool at_a_border = size == words.size() - 4;  // without the second command
    const bool no_commands = size == words.size() - 9;
    const auto cut = decode_transaction(std::span(words).first(size));
    CHECK(cut.has_value() == (at_a_border || no_commands));
  }
  CHECK_FALSE(decode_transaction(Words{"x"}));
  CHECK_FALSE(decode_transaction(Words{"0", "0", "99999999999999999999"}));
  CHECK_FALSE(decode_transaction(Words{"0", "1024", "1", "dbsize"}));
}

// ---- What a transaction, and a batch, may take

namespace {

raft::Entry transaction_of(std::uint64_t index, const std::vector<std::string_view>& lines,
                           std::uint64_t max_size_bytes) {
  std::vector<TransactionQueue::Words> commands;
  for (const std::string_view line : lines) {
    const Words words = split(line);
    commands.emplace_back(words.begin(), words.end());
  }
  std::vector<CommandInDatabase> views;
  for (const TransactionQueue::Words& words : commands) views.push_back({0, &words});
  std::vector<std::string> numbers;
  Operation operation;
  operation.type = OperationType::kTransaction;
  operation.max_value_size_bytes = 1 << 20;
  operation.max_transaction_size_bytes = max_size_bytes;
  operation.arguments = encode_transaction({}, views, numbers);
  return {Term{1}, Index{index}, raft::EntryType::kNormal,
          std::make_shared<const std::string>(codec::encode(operation))};
}

// All of them, in as many batches as that takes.
std::vector<Outcome> apply_all(Replica1& r, std::vector<raft::Entry> entries,
                               const ApplyOptions& options, std::size_t* batches = nullptr) {
  std::vector<Outcome> all;
  while (!entries.empty()) {
    fuzz::DirectBatch batch(r.map);
    const auto outcomes = r.machine.apply(batch, entries, options);
    REQUIRE(outcomes);
    REQUIRE(!outcomes->empty());
    all.insert(all.end(), outcomes->begin(), outcomes->end());
    entries.erase(entries.begin(), entries.begin() + static_cast<std::ptrdiff_t>(outcomes->size()));
    if (batches != nullptr) ++*batches;
  }
  return all;
}

constexpr Index kNoIndex{~std::uint64_t{0}};

}  // namespace

TEST_CASE("an entry that needs too much memory gets no more", "[keyspace]") {
  tests::MemoryMap map;
  fuzz::DirectBatch batch(map);
  BudgetedBatch rows(batch, {.max_memory_bytes = 100});
  rows.put("a", std::string(60, 'x'));
  CHECK_FALSE(rows.is_over_budget());
  for (const char* key : {"b", "c"}) rows.put(key, std::string(60, 'x'));
  CHECK(rows.is_over_budget());
  CHECK(map.bytes.size() == 1);
}

TEST_CASE("a read of many keys has the bounds of many reads", "[keyspace]") {
  tests::MemoryMap map;
  map.bytes["a"] = std::string(1000, 'x');
  const std::vector<std::string> keys(10, "a");
  const auto visited = [&](std::uint64_t max_read_bytes) {
    const BudgetedMap limited(map, max_read_bytes);
    int count = 0;
    const Lookup lookup =
        limited.get_many(keys, [&](Lookup, std::string_view) { return ++count > 0; });
    CHECK((lookup == Lookup::kFound) != limited.is_over_budget());
    return count;
  };
  CHECK(visited(5000) == 4);
  CHECK(visited(20'000) == 10);
}

TEST_CASE("clients that wait do not hear of changes that were undone", "[keyspace][transaction]") {
  Replica1 r;
  (void)r.machine.ready_key_reports().enable_and_confirm_reporting();
  (void)apply_all(r, {transaction_of(1, {"rpush list a"}, 10'000)}, {});
  r.machine.on_batch_visible();
  const std::string big = "set big " + std::string(300, 'v');
  const auto outcomes = apply_all(r, {transaction_of(2, {"lpop list", big}, 100)}, {});
  REQUIRE(outcomes.at(0).kind == Outcome::Kind::kLimitExceeded);
  r.machine.on_batch_visible();
  // The event loop may take both reports together.
  const ReadyKeys gained = r.machine.ready_key_reports().take_reports_up_to(Index{2});
  REQUIRE(gained.keys.size() == 1);
  CHECK(gained.keys.begin()->second.element_count == 1);
}

// Otherwise the thread that also writes the log would be busy for seconds, and the leader would
// hand over leadership.
TEST_CASE("an entry that would read for seconds changes nothing", "[keyspace][transaction]") {
  constexpr std::uint64_t kMaxBytes = 100 << 20;
  const std::string big = "set big " + std::string(1 << 20, 'v');
  std::vector<std::string_view> lines = {"set a 2"};
  lines.resize(1100, "getrange big 0 0");
  Replica1 r;
  const auto outcomes =
      apply_all(r,
                {transaction_of(1, {big, "set a 1"}, kMaxBytes),
                 transaction_of(2, lines, kMaxBytes), transaction_of(3, {"get a"}, kMaxBytes)},
                {});
  CHECK(outcomes.at(1).kind == Outcome::Kind::kLimitExceeded);
  CHECK(outcomes.at(2).reply == "$1\r\n1\r\n");
}

TEST_CASE("a transaction that exceeds its limit changes nothing, on any replica",
          "[keyspace][transaction]") {
  const std::string big = "set big " + std::string(300, 'v');
  const std::vector<raft::Entry> log = {
      transaction_of(1, {big, "set a 1"}, 1000),
      transaction_of(2, {"set a 2", "del big", "get a"}, 40),             // fits
      transaction_of(3, {big, "set a 3", "get big", "get big"}, 900),     // replies
      transaction_of(4, {big, "set a 4", "copy big c", "del big"}, 500),  // writes
      transaction_of(5, {"set a 5", "flushall", "mget a a a a a a a a"}, 20),
      transaction_of(6, {"incr a"}, 20),
  };
  Replica1 leader;
  const std::vector<Outcome> outcomes = apply_all(leader, log, {});
  using Kind = Outcome::Kind;
  std::vector<Kind> kinds;
  for (const Outcome& outcome : outcomes) kinds.push_back(outcome.kind);
  CHECK(kinds == std::vector<Kind>{Kind::kReply, Kind::kReply, Kind::kLimitExceeded,
                                   Kind::kLimitExceeded, Kind::kLimitExceeded, Kind::kReply});
  CHECK(outcomes.back().reply == ":3\r\n");
  for (const std::uint64_t max_batch_bytes : {1U, 400U, 100'000U}) {
    Replica1 follower;
    const auto unheard = apply_all(follower, log, {{kNoIndex, {}}, max_batch_bytes});
    for (const Outcome& outcome : unheard) CHECK(outcome.reply.empty());
    CHECK(follower.map.bytes == leader.map.bytes);
  }
}

TEST_CASE("a batch ends when it has produced enough, and the rest follows", "[keyspace]") {
  Replica1 r;
  const std::string set = "set k " + std::string(1000, 'v');
  std::vector<raft::Entry> log = {transaction_of(1, {set}, 5000)};
  for (std::uint64_t i = 2; i <= 21; ++i)
    log.push_back(transaction_of(i, {"get k", "get k"}, 5000));
  std::size_t batches = 0;
  CHECK(apply_all(r, log, {{}, 10'000}, &batches).size() == log.size());
  CHECK(batches == 4);
  fuzz::DirectBatch batch(r.map);
  const auto urgent =
      r.machine.apply(batch, {transaction_of(22, {"get k"}, 5000)}, {{}, 900, true});
  CHECK_FALSE(urgent);
}

TEST_CASE("an unknown command in the log stops the machine", "[keyspace]") {
  Replica1 r;
  Operation operation;
  operation.type = OperationType::kCommand;
  operation.arguments = {"a command that comes later", "k"};
  fuzz::DirectBatch batch(r.map);
  const raft::Entry entry{Term{1}, Index{1}, raft::EntryType::kNormal,
                          std::make_shared<const std::string>(codec::encode(operation))};
  const auto outcomes = r.machine.apply(batch, {entry});
  REQUIRE_FALSE(outcomes);
  CHECK_THAT(outcomes.error().text, ContainsSubstring("use the newer version"));
}

TEST_CASE("the entry limits how far values grow, equally on every replica", "[keyspace]") {
  Replica1 r;  // 1,000 bytes
  CHECK(r.run("setrange k 990 0123456789") == ":1000");
  CHECK(r.run("append k x") == "-ERR value too large");
  CHECK(r.run("setrange k 991 0123456789") == "-ERR value too large");
  CHECK(r.run("setrange k 536870912 x") ==
        "-ERR string exceeds maximum allowed size (proto-max-bulk-len)");
  CHECK(r.run("strlen k") == ":1000");
}

TEST_CASE("numbers with a fraction are added as people do it", "[decimal]") {
  const auto add = [](std::string_view left, std::string_view right) -> std::string {
    const auto a = Decimal::parse(left);
    const auto b = Decimal::parse(right);
    if (!a || !b) return "not a number";
    const auto total = checked_sum(*a, *b);
    return total ? total->to_string() : "not finite";
  };
  CHECK(add("0.1", "0.2") == "0.3");
  CHECK(add("10.5", "0.1") == "10.6");
  CHECK(add("5.0e3", "2.0e2") == "5200");
  CHECK(add("-1.5", "1.5") == "0");
  CHECK(add("3", "-0.00000000000000001") == "2.99999999999999999");
  CHECK(add("1e-18", "0") == "0");
  CHECK(add("6e-18", "0") == "0.00000000000000001");
  CHECK(add("9223372036854775807", "2.25") == "9223372036854775809.25");
  CHECK(add("1e30", "1") == "1000000000000000019884624838656");
  CHECK(add("+3", ".5") == "3.5");
  CHECK(add("3.", "0x10") == "19");
  CHECK(add("1e308", "1e308") == "not finite");
  CHECK(add("1e-400", "1") == "1");
  CHECK(add("inf", "1") == "not finite");
  for (const char* wrong :
       {"", "-", "+-1", " 1", "1 ", "nan", "1e", "--1", "0x", "1.2.3", "1e4932"}) {
    CHECK(add(wrong, "1") == "not a number");
  }
}

TEST_CASE("a leader's timestamps continue from its wall clock at the start of its term",
          "[leader_clock]") {
  std::uint64_t wall_ms = 5'000;
  LeaderClock clock([&] { return wall_ms; });
  CHECK(clock.next_timestamp_ms(Term{1}, 100, 0) == 5'000);
  wall_ms = 90'000;  // set while it leads: nothing happens
  CHECK(clock.next_timestamp_ms(Term{1}, 150, 0) == 5'050);
  wall_ms = 1;
  CHECK(clock.next_timestamp_ms(Term{1}, 160, 0) == 5'060);
  CHECK(clock.next_timestamp_ms(Term{2}, 170, 5'060) ==
        5'060);  // its clock is behind: continues from there
  CHECK(clock.next_timestamp_ms(Term{2}, 180, 5'060) == 5'070);
  CHECK(clock.next_timestamp_ms(Term{2}, 181, 7'000) == 7'000);  // entries of the previous leader
  // It advances from that timestamp, too, although its own clock is still behind.
  CHECK(clock.next_timestamp_ms(Term{2}, 191, 7'000) == 7'010);
  wall_ms = 40'000;
  CHECK(clock.next_timestamp_ms(Term{3}, 195, 7'010) == 40'000);
}

TEST_CASE("expired keys are found in the order of their times, up to a limit", "[expiry]") {
  Replica1 r;
  r.run("set late 1 PX 300");
  r.run("set soon 1 PX 100");
  r.run("set never 1");
  const tests::ScannedMap rows(r.map);
  const std::uint64_t now = r.time_ms;
  const auto found = [&](std::uint64_t from_ms, std::uint64_t until_ms) {
    return find_expired_keys(rows, {{expiry_index_position(from_ms)}, until_ms});
  };
  using Keys = std::vector<std::string>;
  CHECK(found(0, now + 99).keys.empty());
  CHECK(found(0, now + 99).next_expiry_at_ms == now + 100);
  CHECK(found(0, now + 100).keys == Keys{"soon"});
  CHECK(found(0, now + 100).next_expiry_at_ms == now + 300);
  CHECK(found(0, now + 300).keys == Keys{"soon", "late"});
  CHECK(found(0, now + 300).next_expiry_at_ms == Keyspace::kNeverExpires);
  CHECK(found(now + 101, now + 300).keys == Keys{"late"});
  for (int i = 0; i < 600; ++i) {
    const std::string key = "k" + std::to_string(i);
    r.run(Words{"set", key, "1", "PX", "50"});
  }
  CHECK(found(0, now + 400).keys.size() == ExpiryScanRequest::kKeysPerLogEntry);
  CHECK(found(0, now + 400).next_expiry_at_ms == now + 50);  // of the same moment
  CHECK(find_expired_keys(AlwaysFailingMap(), {{}, now + 400}).next_expiry_at_ms == 0);
}

TEST_CASE("keys that expire are looked for when the time of the next is over", "[expiry]") {
  constexpr std::uint64_t kNow = 1'000'000;
  const ExpiryCursor end{expiry_index_position(kNow + 1), expiry_index_position(kNow + 1)};
  ExpiryScheduler expiry;
  CHECK(expiry.begin_scan_if_due(0, kNow).value().start_cursor ==
        ExpiryCursor{});                                // a new leader scans first
  CHECK_FALSE(expiry.begin_scan_if_due(10'000, kNow));  // one at a time
  expiry.on_scan_result({{"k"}, kNow + 900, {0}, {}, end});
  expiry.on_done({});
  CHECK_FALSE(expiry.begin_scan_if_due(800, kNow + 800));
  SECTION("its time is over") {
    CHECK(expiry.begin_scan_if_due(900, kNow + 900).value().start_cursor == end);
  }
  SECTION("a row was added that scans have passed") {
    expiry.on_index_rows_added(kNow - 5, 1);
    CHECK_FALSE(expiry.begin_scan_if_due(1, kNow + 1));  // not twice in a moment
    CHECK(expiry.begin_scan_if_due(801, kNow + 801).value().start_cursor[0] ==
          expiry_index_position(kNow - 5));
  }
  SECTION("the node leads again") {
    expiry.request_full_rescan();
    CHECK(expiry.begin_scan_if_due(801, kNow + 801).value().start_cursor[0] ==
          expiry_index_position(0));
  }
}

TEST_CASE("a scan continues after the keys that were removed, also within a millisecond",
          "[expiry]") {
  Replica1 r;
  for (int i = 0; i < 3000; ++i) r.run("set k" + std::to_string(i) + " 1 PX 50");
  ExpiryScheduler expiry;
  const auto scan = [&](std::uint64_t now_ms) {
    const ExpiryScanResult found = find_expired_keys(
        tests::ScannedMap(r.map), expiry.begin_scan_if_due(now_ms, r.time_ms + 50).value());
    expiry.on_scan_result(found);
    return found.keys;
  };
  const std::vector<std::string> first = scan(0);
  expiry.on_done({});
  expiry.on_index_rows_added(r.time_ms + 9'000,
                             256);  // clients are fast, so the next scan is larger
  const std::vector<std::string> second = scan(0);
  CHECK(second.size() == 1024);
  CHECK(std::ranges::find_first_of(second, first) == second.end());
  expiry.on_failed(Refusal::kOutcomeUnknown);  // these keys may still be there
  expiry.on_done({});
  CHECK(scan(1000).front() == second.front());
}

}  // namespace seshat::keyspace_test
