// Several databases: their rows, and what commands do with them.
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "fuzz/direct_batch.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/applied_reports.hpp"
#include "seshat/kv/commands/scan.hpp"
#include "seshat/kv/expiry.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/kv/state_machine.hpp"
#include "seshat/kv/transaction.hpp"
#include "support/catch.hpp"
#include "support/memory_store.hpp"
#include "support/words.hpp"

namespace seshat::databases_test {
namespace {

using tests::split;
using tests::Words;
using Keys = std::vector<std::string>;

// Without line ends.
std::string shown(std::string_view reply) {
  std::string text;
  for (const char c : reply) {
    if (c != '\n') text += c == '\r' ? ' ' : c;
  }
  if (!text.empty()) text.pop_back();
  return text;
}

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
    machine.on_batch_visible();
    return outcomes->at(0);
  }
  // In a database, as a client that has selected it.
  std::string run(std::uint32_t database, std::string_view line) {
    Operation operation;
    operation.type = OperationType::kCommand;
    operation.database = database;
    operation.arguments = split(line);
    return shown(apply(std::move(operation)).reply);
  }
  // A read, as a connection makes it.
  std::string read(std::uint32_t database, std::string_view line) {
    const Words words = split(line);
    const Command* command = kv::find(words);
    REQUIRE(command != nullptr);
    REQUIRE(command->read != nullptr);
    std::string bytes;
    resp::Writer reply(bytes, resp::Protocol::kResp3);
    ReadScratch scratch;
    ReadCall call{rows, words, 0, scratch, ExpiryCheckTimes{time_ms, time_ms}};
    call.first_key_position = kNoKeyPosition;
    call.database = database;
    call.database_storage_number = machine.database_storage_numbers().storage_number(database);
    REQUIRE(command->read(call, reply) == Lookup::kFound);
    return shown(bytes);
  }
  [[nodiscard]] AppliedState state() const {
    KeyValueStateMachine fresh;
    return *fresh.load_state(map);
  }
  // The keys in each database, as the state counts them.
  [[nodiscard]] std::vector<std::uint64_t> counts() const {
    const AppliedState now = state();
    std::vector<std::uint64_t> counts;
    for (std::uint32_t i = 0; i < 4; ++i) counts.push_back(database_state_of(now, i).key_count);
    return counts;
  }
  [[nodiscard]] std::size_t rows_of(char prefix) const {
    return static_cast<std::size_t>(
        std::ranges::count_if(map.bytes, [&](const auto& row) { return row.first[0] == prefix; }));
  }
  [[nodiscard]] WatchedKey watch(std::uint32_t database, std::string_view key) const {
    WatchToken token;
    const std::uint32_t number = machine.database_storage_numbers().storage_number(database);
    REQUIRE(read_watch_token(rows, key, {time_ms, time_ms}, token, number) == Lookup::kFound);
    token.database = database;
    return {std::string(key), token};
  }
  // Each command with its database.
  Outcome exec(const std::vector<WatchedKey>& watched,
               const std::vector<std::pair<std::uint32_t, std::string_view>>& lines) {
    std::vector<TransactionQueue::Words> commands;
    for (const auto& [database, line] : lines) {
      const Words words = split(line);
      commands.emplace_back(words.begin(), words.end());
    }
    std::vector<CommandInDatabase> views;
    for (std::size_t i = 0; i < lines.size(); ++i) views.push_back({lines[i].first, &commands[i]});
    std::vector<std::string> numbers;
    Operation operation;
    operation.type = OperationType::kTransaction;
    operation.max_transaction_size_bytes = 1000;
    operation.arguments = encode_transaction(watched, views, numbers);
    return apply(std::move(operation));
  }

  KeyValueStateMachine machine;
  tests::MemoryMap map;
  tests::ScannedMap rows{map};
  std::uint64_t index = 0;
  std::uint64_t time_ms = 1'000'000;
};

}  // namespace

// ---- Rows ---------------------------------------------------------------------------------------

TEST_CASE("rows of number 0 are those of releases with one database", "[databases]") {
  std::string first;
  build_value_row_key(0, slot_of("foo"), "foo", first);
  CHECK(first == std::string("\x10\x2f\x96\x75\x18\xfe\xd9\xd5\x77"
                             "foo"));
  std::string other;
  build_value_row_key(0x01020304, slot_of("foo"), "foo", other);
  CHECK(other == std::string("\x11\x2f\x96\x00\x00\x00\x00\x01\x02\x03\x04\x75\x18\xfe\xd9\xd5\x77"
                             "foo",
                             20));
}

TEST_CASE("a row says where it belongs, and so does its row in the expiry index", "[databases]") {
  for (const std::uint32_t number : {0U, 1U, 300U}) {
    std::string row;
    std::string index_row;
    build_value_row_key(number, slot_of("foo"), "foo", row);
    build_expiry_row_key(12'345, row, index_row);
    CHECK(parse_row_key_expiry_ms(index_row) == 12'345);
    CHECK(expiry_to_value_row_key(index_row) == row);
    const auto place = parse_value_row_key(row);
    REQUIRE(place);
    CHECK(place->storage_number == number);
    CHECK(place->reserved_field == 0);
    CHECK(place->key == "foo");
    CHECK(place->slot_and_hash >> 48 == slot_of("foo"));
    CHECK(row.starts_with(value_row_key_lower_bound(number, place->slot_and_hash)));
  }
  CHECK_FALSE(parse_value_row_key(""));
  CHECK_FALSE(parse_value_row_key("\x10short"));
  CHECK_FALSE(parse_value_row_key("\x11longer, but not"));
  CHECK_FALSE(parse_value_row_key(std::string(40, '\x20')));
}

TEST_CASE("the stored state has the counts of each database", "[databases]") {
  Replica1 r;
  r.run(1, "set a 1");
  CHECK(r.state().databases[1].key_count == 1);
  CHECK(r.state() == *codec::decode_applied_state(codec::encode(r.state())));
}

// ---- Commands -----------------------------------------------------------------------------------

TEST_CASE("each database has its own keys, and counts them", "[databases]") {
  Replica1 r;
  r.run(0, "set a 0");
  r.run(1, "set a 1");
  r.run(2, "mset a 2 b 2");
  CHECK(r.run(0, "get a") == "$1 0");
  CHECK(r.run(1, "get a") == "$1 1");
  CHECK(r.read(2, "mget a b") == "*2 $1 2 $1 2");
  CHECK(r.run(1, "exists b") == ":0");
  CHECK(r.counts() == std::vector<std::uint64_t>{1, 1, 2, 0});
  CHECK(r.read(2, "dbsize") == ":2");
  CHECK(r.read(0, "dbsize") == ":1");
  CHECK(r.run(2, "dbsize") == ":2");
  r.run(2, "del a");
  r.run(1, "set a 1 EX 10");
  CHECK(r.counts() == std::vector<std::uint64_t>{1, 1, 1, 0});
  CHECK(r.state().databases[1].expiring_key_count == 1);
  CHECK(r.state().key_count == 3);
}

TEST_CASE("FLUSHDB empties one database without touching its rows", "[databases]") {
  Replica1 r;
  r.run(0, "mset a 0 b 0");
  r.run(1, "mset a 1 b 1 c 1");
  const std::size_t rows = r.rows_of(kDatabaseValueRowPrefix);
  CHECK(r.run(1, "flushdb") == "+OK");
  CHECK(r.rows_of(kDatabaseValueRowPrefix) == rows);
  CHECK(r.run(1, "get a") == "_");
  CHECK(r.read(1, "keys *") == "*0");
  CHECK(r.counts() == std::vector<std::uint64_t>{2, 0, 0, 0});
  r.run(1, "set a again");
  CHECK(r.read(1, "keys *") == "*1 $1 a");
  CHECK(r.run(0, "flushdb async") == "+OK");
  CHECK(r.run(0, "get a") == "_");
  r.apply({OperationType::kSet, 0, {"a", "new"}});  // finds database 0 wherever it is
  CHECK(r.run(0, "get a") == "$3 new");
  CHECK(r.run(3, "flushall") == "+OK");
  CHECK(r.counts() == std::vector<std::uint64_t>{0, 0, 0, 0});
  CHECK(r.state().key_count == 0);
}

TEST_CASE("a flush survives a restart if the new storage number equals the database's index",
          "[databases]") {
  Replica1 r;
  r.run(16, "set a 1");
  r.run(16, "flushdb");
  REQUIRE(r.machine.database_storage_numbers().storage_number(16) == 16);
  CHECK(r.state().databases.storage_number(16) == 16);
}

TEST_CASE("numbers of databases are never used again", "[databases]") {
  Replica1 r;
  std::vector<std::uint32_t> seen;
  for (int i = 0; i < 20; ++i) {
    r.run(1, "set a 1");
    seen.push_back(r.state().databases[1].storage_number);
    r.run(i % 2 == 0 ? 1 : 0, i % 2 == 0 ? "flushdb" : "flushall");
  }
  std::ranges::sort(seen);
  CHECK(std::ranges::adjacent_find(seen) == seen.end());
  const std::uint32_t next = r.state().next_storage_number;
  r.run(1, "flushdb");  // there is nothing to remove
  CHECK(r.state().next_storage_number == next);
}

TEST_CASE("SWAPDB exchanges two databases, also database 0", "[databases]") {
  Replica1 r;
  r.run(0, "mset a 0 b 0");
  r.run(1, "set a 1 EX 10");
  CHECK(r.run(5, "swapdb 0 1") == "+OK");
  CHECK(r.run(0, "get a") == "$1 1");
  CHECK(r.run(1, "mget a b") == "*2 $1 0 $1 0");
  CHECK(r.counts() == std::vector<std::uint64_t>{1, 2, 0, 0});
  CHECK(database_state_of(r.state(), 0).expiring_key_count == 1);
  CHECK(r.run(0, "swapdb 1 1") == "+OK");
  CHECK(r.run(0, "swapdb 1 2") == "+OK");
  CHECK(r.counts() == std::vector<std::uint64_t>{1, 0, 2, 0});
  CHECK(r.run(0, "swapdb 2 0") == "+OK");
  CHECK(r.run(0, "swapdb 1 2") == "+OK");
  CHECK(r.counts() == std::vector<std::uint64_t>{2, 1, 0, 0});
  CHECK(r.run(0, "swapdb x 1") == "-ERR invalid first DB index");
  CHECK(r.run(0, "swapdb 0 99999999999") == "-ERR invalid second DB index");
  CHECK(r.run(0, "swapdb 0 16") == "-ERR DB index is out of range");
}

TEST_CASE("MOVE takes a key with its expiry time, unless it exists there", "[databases]") {
  Replica1 r;
  r.run(0, "set a 0 PX 5000");
  CHECK(r.run(0, "move a 1") == ":1");
  CHECK(r.run(0, "exists a") == ":0");
  CHECK(r.run(1, "pttl a") == ":5000");
  CHECK(r.run(0, "move a 1") == ":0");
  r.run(0, "set a again");
  CHECK(r.run(0, "move a 1") == ":0");
  CHECK(r.run(0, "get a") == "$5 again");
  CHECK(r.counts() == std::vector<std::uint64_t>{1, 1, 0, 0});
  r.time_ms += 5000;
  CHECK(r.run(0, "move a 1") == ":1");  // the one that was there has expired
  CHECK(r.run(1, "ttl a") == ":-1");
  CHECK(r.run(1, "move a 1") == "-ERR source and destination objects are the same");
  CHECK(r.run(1, "move a 16") == "-ERR DB index is out of range");
  CHECK(r.run(1, "move a x") == "-ERR value is not an integer or out of range");
}

TEST_CASE("COPY with DB copies to another database", "[databases]") {
  Replica1 r;
  r.run(0, "set a 0");
  CHECK(r.run(0, "copy a a DB 1") == ":1");
  CHECK(r.run(0, "copy a a DB 1") == ":0");
  r.run(0, "set a 2");
  CHECK(r.run(0, "copy a a DB 1 REPLACE") == ":1");
  CHECK(r.run(1, "get a") == "$1 2");
  CHECK(r.run(1, "copy a b") == ":1");  // to the selected one
  CHECK(r.run(1, "get b") == "$1 2");
  CHECK(r.run(1, "copy a a DB 1") == "-ERR source and destination objects are the same");
  CHECK(r.run(1, "copy a c DB 16") == "-ERR DB index is out of range");
  CHECK(r.counts() == std::vector<std::uint64_t>{1, 2, 0, 0});
}

// ---- Forwarded operations -----------------------------------------------------------------------

TEST_CASE("a forwarded operation must be one that a connection could make", "[databases]") {
  const auto is_proposable = [](OperationType type, std::uint32_t database, std::string_view line) {
    Operation operation;
    operation.type = type;
    operation.database = database;
    operation.arguments = split(line);
    return kv::is_proposable(operation, {});
  };
  CHECK(is_proposable(OperationType::kCommand, 1, "set a 1"));
  CHECK(is_proposable(OperationType::kCommand, 0, "swapdb 1 2"));
  CHECK_FALSE(is_proposable(OperationType::kCommand, 16, "set a 1"));
  CHECK_FALSE(is_proposable(OperationType::kCommand, 1, "get a"));
  CHECK_FALSE(is_proposable(OperationType::kCommand, 1, ""));
  CHECK_FALSE(is_proposable(OperationType::kRemoveExpired, 0, "1 a"));
}

// ---- Transactions -------------------------------------------------------------------------------

TEST_CASE("a transaction may use several databases", "[databases][transaction]") {
  Replica1 r;
  const Outcome outcome =
      r.exec({}, {{0, "set a 0"}, {3, "set a 3"}, {0, "swapdb 0 3"}, {0, "get a"}, {3, "get a"}});
  CHECK(shown(outcome.reply) == "+OK +OK +OK $1 3 $1 0");
  CHECK(r.counts() == std::vector<std::uint64_t>{1, 0, 0, 1});
}

TEST_CASE("a watched key belongs to its database", "[databases][transaction]") {
  const auto changed = [](std::uint32_t database, std::uint32_t where, std::string_view line) {
    Replica1 r;
    r.apply({OperationType::kTrackRemovals, 0, {}});
    r.run(0, "set k 0");
    r.run(1, "set k 1");
    r.run(2, "set other 2");
    const WatchedKey watched = r.watch(database, "k");
    r.run(where, line);
    return r.exec({watched}, {{0, "set done 1"}}).kind == Outcome::Kind::kAborted;
  };
  CHECK_FALSE(changed(1, 0, "set k 2"));
  CHECK(changed(1, 1, "set k 2"));
  CHECK_FALSE(changed(1, 0, "flushdb"));
  CHECK(changed(1, 1, "flushdb"));
  CHECK(changed(1, 0, "flushall"));
  CHECK(changed(0, 0, "swapdb 0 1"));
  CHECK_FALSE(changed(0, 0, "swapdb 1 2"));
  CHECK(changed(2, 2, "set k 1"));  // it was absent
  CHECK(changed(2, 0, "move k 2"));
  CHECK_FALSE(changed(2, 2, "set another 1"));
  CHECK_FALSE(changed(2, 0, "del k"));
}

TEST_CASE("emptying a database changes an absent key only if it may have existed in between",
          "[databases][transaction]") {
  const auto changed = [](std::initializer_list<std::string_view> lines) {
    Replica1 r;
    r.apply({OperationType::kTrackRemovals, 0, {}});
    r.run(0, "set other 0");
    r.run(1, "set k 1");
    const WatchedKey watched = r.watch(0, "k");
    for (const std::string_view line : lines) r.run(0, line);
    return r.exec({watched}, {{0, "set done 1"}}).kind == Outcome::Kind::kAborted;
  };
  CHECK_FALSE(changed({"flushall"}));
  CHECK_FALSE(changed({"set other 1", "flushdb", "set another 1"}));
  CHECK(changed({"set k 1", "flushall"}));
  CHECK(changed({"set k 1", "del k", "flushall"}));
  CHECK(changed({"set k 1 pxat 1", "flushall"}));
  CHECK(changed({"flushall", "set k 1", "del k"}));
  CHECK(changed({"flushall", "set k 1", "flushall"}));
  CHECK(changed({"swapdb 0 1", "flushall"}));
}

// ---- All keys -----------------------------------------------------------------------------------

TEST_CASE("SCAN, KEYS and RANDOMKEY see one database", "[databases]") {
  Replica1 r;
  for (int i = 0; i < 200; ++i) {
    const std::string name = "k" + std::to_string(i);
    r.run(0, "set " + name + " 0");
    r.run(1, "set " + name + " 1");
    if (i % 50 == 0) r.run(2, "set only" + name + " 2");
  }
  const auto scanned = [&](std::uint32_t database) {
    std::size_t count = 0;
    std::string cursor = "0";
    do {
      std::string bytes;
      resp::Writer reply(bytes, resp::Protocol::kResp3);
      const Words words = {"scan", cursor, "count", "20"};
      ReadScratch scratch;
      ReadCall call{r.rows, words, 0, scratch, ExpiryCheckTimes{}};
      call.database = database;
      REQUIRE(key_commands::scan(call, reply) == Lookup::kFound);
      resp::ReplyParser parser;
      REQUIRE(parser.parse(bytes) == resp::Status::kComplete);
      count += parser.value().elements.at(1).elements.size();
      cursor = parser.value().elements.at(0).text;
    } while (cursor != "0");
    return count;
  };
  CHECK(scanned(0) == 200);
  CHECK(scanned(1) == 200);
  CHECK(scanned(2) == 4);
  CHECK(scanned(3) == 0);
  CHECK_THAT(r.read(2, "randomkey"), ContainsSubstring("only"));
  CHECK(r.read(3, "randomkey") == "_");
  r.run(0, "swapdb 0 2");
  CHECK(scanned(0) == 4);
  CHECK(scanned(2) == 200);
}

TEST_CASE("a part of a database is found between the rows of others", "[databases]") {
  Replica1 r;
  for (int i = 0; i < 100; ++i) {
    const std::string name = "{" + std::to_string(i % 10) + "}" + std::to_string(i);
    for (const std::uint32_t database : {1U, 2U, 3U}) r.run(database, "set " + name + " 1");
  }
  for (int i = 0; i < 10; ++i) {
    const std::string slot = std::to_string(slot_of(std::to_string(i)));
    const Words words = {"cluster", "countkeysinslot", slot};
    std::string bytes;
    resp::Writer reply(bytes, resp::Protocol::kResp3);
    ReadScratch scratch;
    ReadCall call{r.rows, words, 0, scratch, ExpiryCheckTimes{}};
    call.database = 2;
    REQUIRE(key_commands::count_keys_in_slot(call, reply) == Lookup::kFound);
    CHECK(bytes == ":10\r\n");
  }
}

TEST_CASE("a small database is scanned without looking at all rows of a large one", "[databases]") {
  Replica1 r;
  for (int i = 0; i < 2000; ++i) r.run(1, "set {one-slot}" + std::to_string(i) + " 1");
  r.run(2, "set a 1");
  r.rows.visited = 0;
  CHECK(r.read(2, "keys *") == "*1 $1 a");
  CHECK(r.rows.visited < 10);
}

// ---- Expiry -------------------------------------------------------------------------------------

TEST_CASE("expired keys of all databases are found, but none of those that were emptied",
          "[databases][expiry]") {
  Replica1 r;
  r.run(0, "set zero 1 PX 300");
  r.run(1, "set one 1 PX 100");
  r.run(2, "set two 1 PX 50");
  r.run(3, "set three 1 PX 200");
  const std::uint64_t now = r.time_ms;
  CHECK(find_expired_keys(r.rows, {{}, now}).next_expiry_at_ms == now + 50);
  r.run(2, "flushdb");
  CHECK(find_expired_keys(r.rows, {{}, now}).next_expiry_at_ms == now + 100);
  const ExpiryScanResult found = find_expired_keys(r.rows, {{}, now + 250});
  CHECK(found.keys == Keys{"one", "three"});
  CHECK(found.next_expiry_at_ms == now + 300);
  r.time_ms += 250;
  std::vector<std::string> numbers;
  r.run(3, "flushdb");  // between the scan and the entry
  CHECK(r.apply(make_removal_operation(found, numbers)) == Outcome{Outcome::Kind::kInteger, 1, {}});
  CHECK(r.counts() == std::vector<std::uint64_t>{1, 0, 0, 0});
  r.time_ms += 50;
  const ExpiryScanResult last = find_expired_keys(r.rows, {{}, now + 300});
  CHECK(r.apply(make_removal_operation(last, numbers)) == Outcome{Outcome::Kind::kInteger, 1, {}});
  CHECK(r.state().expiring_key_count == 0);
}

// ---- Readers ------------------------------------------------------------------------------------

TEST_CASE("the numbers of a snapshot count when its rows can be read", "[databases]") {
  Replica1 leader;
  leader.run(1, "set a 1");
  KeyValueStateMachine follower;
  REQUIRE(follower.load_state(leader.rows));
  follower.on_batch_visible();
  leader.run(1, "flushdb");
  REQUIRE(follower.load_state(leader.rows));
  CHECK(follower.database_storage_numbers().storage_number(1) == 1);
  follower.on_batch_visible();
  CHECK(follower.database_storage_numbers().storage_number(1) == kStandardDatabaseCount);
}

TEST_CASE("an entry that needs too much memory changes nothing", "[commands][long]") {
  Replica1 r;
  const std::string element(60'000, 'x');
  Words push(18, element);
  push[0] = "RPUSH";
  push[1] = "list";
  const auto operation_of = [](const Words& words) {
    return kv::operation_of(*kv::find(words), words, {});
  };
  for (int i = 0; i < 75; ++i) r.apply(operation_of(push));
  const std::size_t rows = r.map.bytes.size();
  for (const char* line : {"LPOP list 1200", "COPY list copy", "SORT list ALPHA"}) {
    INFO(line);
    const Words words = split(line);
    const Outcome outcome = r.apply(operation_of(words));
    CHECK(outcome.kind == Outcome::Kind::kLimitExceeded);
    CHECK(r.map.bytes.size() == rows);
    CHECK(r.run(0, "RPUSHX list x") != ":0");
    CHECK(r.run(0, "RPOP list") == "$1 x");
  }
  CHECK(r.run(0, "LPOP list 900").starts_with("*900 "));
}

}  // namespace seshat::databases_test
