// Entries that take long: what they may do, and who waits for them.
#ifdef SESHAT_WITH_LUA

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "fuzz/direct_batch.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/expiry.hpp"
#include "seshat/kv/state_machine.hpp"
#include "seshat/kv/transaction.hpp"
#include "support/catch.hpp"
#include "support/memory_store.hpp"

namespace seshat::slow_entries_test {
namespace {

using Words = TransactionQueue::Words;
constexpr std::uint64_t kMaxSteps = 10'000'000;

std::string encoded(Operation operation, std::uint64_t max_steps) {
  operation.max_steps = max_steps;
  operation.cluster_version = ClusterVersion::kNewest;
  return codec::encode(operation);
}

std::string command(const Words& words, std::uint64_t max_steps = kMaxSteps) {
  const std::vector<std::string_view> args(words.begin(), words.end());
  return encoded(kv::operation_of(*kv::find(args), args, {}), max_steps);
}

std::string transaction(const std::vector<Words>& all, std::string_view permissions = {}) {
  std::vector<CommandInDatabase> commands;
  for (const Words& words : all) commands.push_back({0, &words});
  std::vector<std::string> numbers;
  Operation operation;
  operation.type = OperationType::kScripts;
  operation.max_key_size_bytes = operation.max_value_size_bytes = 1000;
  operation.max_transaction_size_bytes = 32 << 20;
  operation.permissions = permissions;
  operation.arguments = encode_transaction({}, commands, numbers);
  return encoded(operation, kMaxSteps);
}

std::string script(const std::string& body) { return transaction({{"eval", body, "0"}}); }

Words with_names(Words words, std::size_t count) {
  for (std::size_t i = 0; i < count; ++i) words.push_back("name" + std::to_string(i));
  return words;
}

struct Replica {
  // Applies one batch, which may end before the last of these operations.
  std::vector<Outcome> apply(const std::vector<std::string>& operations) {
    std::vector<raft::Entry> entries;
    for (const std::string& operation : operations) {
      entries.push_back({Term{1}, applied + 1 + entries.size(), raft::EntryType::kNormal,
                         std::make_shared<const std::string>(operation)});
    }
    fuzz::DirectBatch batch(map);
    std::vector<Outcome> outcomes = *machine.apply(batch, entries);
    applied = applied + outcomes.size();
    return outcomes;
  }
  bool is_too_large(const std::string& operation) {
    return apply({operation}).at(0).kind == Outcome::Kind::kLimitExceeded;
  }

  KeyValueStateMachine machine;
  tests::MemoryMap map;
  Index applied;
};

}  // namespace

TEST_CASE("the writes before and after a slow entry do not wait for it in one batch", "[kv]") {
  const std::string set = command({"set", "k", "v"});
  const std::string slow = script(GENERATE("while true do end", "for i = 1, 5e6 do end"));
  Replica r;
  CHECK(r.apply({set, set, slow, set}).size() == 2);
  const std::vector<Outcome> outcomes = r.apply({slow, set});
  REQUIRE(outcomes.size() == 1);
  CHECK(outcomes[0].was_slow);
  CHECK(r.machine.total_work_in_lua_steps() <
        kMaxSteps * 3 / 2);  // it has not run to its limit twice
  CHECK_FALSE(r.apply({set}).at(0).was_slow);
}

TEST_CASE("a script and its commands share one limit", "[kv]") {
  const std::string loop = "for i = 1, 6e6 do end ";
  const std::string reads = "for i = 1, 4000 do redis.call('get', 'x') end ";
  Replica r;
  CHECK_FALSE(r.is_too_large(script(loop)));
  CHECK_FALSE(r.is_too_large(script(reads)));
  CHECK(r.is_too_large(script(loop + reads)));
  CHECK(r.is_too_large(script(reads + loop)));
}

TEST_CASE("a command with too many elements changes nothing, unless its entry allows more steps",
          "[kv]") {
  const Words words =
      with_names(GENERATE(Words{"del"}, Words{"mset"}, Words{"sadd", "set"}), 60'000);
  Replica r;
  CHECK(r.is_too_large(command(words)));
  CHECK(r.apply({transaction({{"dbsize"}})}).at(0).reply == ":0\r\n");
  CHECK_FALSE(r.is_too_large(command(words, 10 * kMaxSteps)));
}

TEST_CASE("checking the permissions of a script counts as its work", "[kv]") {
  std::string permissions = "+@all";
  for (int i = 0; i < 100; ++i) permissions += " ~*:tenant" + std::to_string(i) + ":*";
  const std::string call = GENERATE("redis.pcall", "redis.acl_check_cmd");
  const Words words = {"eval", "for i = 1, 500 do " + call + "('get', ('k'):rep(900)) end", "0"};
  Replica r;
  CHECK_FALSE(r.is_too_large(transaction({words})));
  CHECK(r.is_too_large(transaction({words}, permissions)));
}

TEST_CASE("large values that expire together are removed by several entries", "[kv]") {
  constexpr std::uint64_t kKeys = 30;
  const std::string value(4 << 20, 'v');
  Replica r;
  for (std::uint64_t i = 0; i < kKeys; ++i) {
    const std::string key = std::to_string(i);
    REQUIRE_FALSE(r.is_too_large(command({"set", key, "", "pxat", "10"})));
    // Releases before 1.2 stored even a large value with its key.
    std::string row_key;
    build_value_row_key(0, slot_of(key), key, row_key);
    StoredValue stored = *codec::decode_stored_value(r.map.bytes.at(row_key));
    stored.data = value;
    codec::encode(stored, r.map.bytes.at(row_key));
  }
  ExpiryScheduler expiry;
  int entries = 0;
  for (std::uint64_t now_ms = 100'000; const auto scan = expiry.begin_scan_if_due(now_ms, now_ms);
       now_ms += 1000) {
    REQUIRE(++entries < 10);
    const ExpiryScanResult found = find_expired_keys(tests::ScannedMap(r.map), *scan);
    expiry.on_scan_result(found);
    std::vector<std::string> numbers;
    Operation removal = make_removal_operation(found, numbers);
    removal.time_ms = now_ms;
    expiry.on_done(r.apply({encoded(removal, kMaxSteps)}).at(0));
  }
  CHECK(expiry.removed_key_count() == kKeys);
  CHECK(entries > 1);
}

TEST_CASE("elements count as work, even if they are empty", "[kv]") {
  Words push = {"rpush", "list"};
  push.resize(20'000);
  Replica r;
  REQUIRE_FALSE(r.is_too_large(command(push)));
  const Words words = GENERATE(Words{"lrem", "list", "0", "x"}, Words{"lrange", "list", "0", "-1"});
  CHECK_FALSE(r.is_too_large(transaction({words})));
  CHECK(r.is_too_large(transaction(std::vector(100, words))));
}

TEST_CASE("compiling counts as work of a transaction, whatever a replica has compiled before",
          "[kv]") {
  const auto large = [](int number) {
    return Words{"eval", "return " + std::to_string(number) + std::string(200'000, ' '), "0"};
  };
  std::vector<Words> different;
  for (int i = 0; i < 10; ++i) different.push_back(large(i));
  Replica r;
  for (const Words& words : different) CHECK_FALSE(r.is_too_large(transaction({words})));
  CHECK(r.is_too_large(transaction(different)));
  CHECK_FALSE(r.is_too_large(transaction(std::vector(10, large(0)))));
}

}  // namespace seshat::slow_entries_test

#endif  // SESHAT_WITH_LUA
