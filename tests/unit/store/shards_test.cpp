// Several shards in one store.
#include <deque>
#include <future>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/format/shard_map.hpp"
#include "support/store_harness.hpp"

namespace seshat::store_shards_test {

using namespace seshat::tests;

namespace {

constexpr GroupId kFirst{2};
constexpr GroupId kSecond{3};

// A store with two shards, which it opens while it runs.
struct TwoShards {
  explicit TwoShards(const TemporaryDir& dir, std::size_t memory_limit_bytes = 0) {
    StoreOptions options = options_for(dir / "data");
    options.memory_limit_bytes = memory_limit_bytes;
    options.write_behind_interval_ms = 10;
    auto opened = Store::open(options);
    REQUIRE(opened);
    store = *std::move(opened);
    store->start(listener);
    REQUIRE(store->open_groups(all_groups_of(initial_shard_map(2))));
    for (const GroupId shard : {kFirst, kSecond}) {
      auto found = store->restore(shard, machines.emplace_back());
      REQUIRE(found);
      restored.push_back(*std::move(found));
    }
  }
  // As the entry with this index.
  void run(GroupId shard, std::uint64_t index, std::uint32_t database,
           std::vector<std::string_view> words) {
    Operation operation{OperationType::kCommand, 1'000, std::move(words), 1'000};
    operation.database = database;
    const raft::Entry logged = entry(shard.value, index, codec::encode(operation));
    store->append(shard, write(index, {logged}, raft::HardState{Term{shard.value}, {}, {}}));
    REQUIRE(listener.wait_synced(shard, index));
    store->apply(shard, {logged}, {});
    REQUIRE(listener.wait_applied(shard, logged.index));
  }
  void compact() const {
    const auto result = std::make_shared<std::promise<Result<void>>>();
    auto ended = result->get_future();
    store->reclaim_disk_space([result](const Result<void>& done) { result->set_value(done); });
    REQUIRE(ended.get());
  }
  // Whether RocksDB has the row, even if its database was emptied.
  [[nodiscard]] bool has_row(GroupId shard, std::uint32_t database, std::string_view key) const {
    Lookup lookup = Lookup::kFailed;
    read_disk(*store, shard, [&](const OrderedMap& map) {
      std::string row;
      build_value_row_key(DatabaseStates::initial_storage_number(database), slot_of(key), key, row);
      const auto found = [&](std::string_view, std::string_view) {
        return lookup = Lookup::kFound, false;
      };
      lookup = Lookup::kAbsent;
      (void)map.scan(row, row + '\0', found);
    });
    return lookup == Lookup::kFound;
  }

  Listener listener;
  std::deque<KeyValueStateMachine> machines;
  std::vector<raft::Restored> restored;
  std::unique_ptr<Store> store;
};

}  // namespace

TEST_CASE("every slot belongs to the shard whose range contains it") {
  const RoutingTable routing(initial_shard_map(GENERATE(1U, 2U, 3U, 12U, 31U, 32U)));
  std::uint32_t next = 0;
  for (const GroupId shard : routing.shards()) {
    const SlotRange range = routing.find_group(shard)->slots.at(0);
    CHECK(range.first == next);
    CHECK((routing.shard_of(0, range.first) == shard && routing.shard_of(0, range.last) == shard));
    next = range.last + 1U;
  }
  CHECK(next == kSlotCount);
}

TEST_CASE("requests follow the map, whatever the numbers of its groups are") {
  ShardMap map = initial_shard_map(2);
  map.shards = {{.id = {9}, .slots = {{0, 9}, {20, 16383}}, .databases = {2}},
                {.id = {40}, .slots = {{10, 19}}, .databases = {1}}};
  const RoutingTable routing(*codec::decode_shard_map(codec::encode(map)));
  CHECK((routing.shard_of(0, 9) == GroupId{9} && routing.shard_of(0, 20) == GroupId{9}));
  CHECK((routing.shard_of(0, 10) == GroupId{40} && routing.shard_of(1, 0) == GroupId{40}));
  CHECK(routing.database_count() == 3);
}

TEST_CASE("each shard has its own log, term and rows after a restart", "[store]") {
  const TemporaryDir dir;
  {
    TwoShards node(dir);
    node.run(kFirst, 1, 0, {"SET", "a", "1"});
    node.run(kFirst, 2, 0, {"SET", "b", "1"});
    node.run(kSecond, 1, 0, {"SET", "c", "1"});
  }
  const TwoShards node(dir);
  CHECK((node.restored[0].applied_index == Index{2} && node.restored[1].applied_index == Index{1}));
  CHECK(
      (node.restored[0].hard_state.term == Term{2} && node.restored[1].hard_state.term == Term{3}));
  CHECK((node.has_row(kFirst, 0, "a") && !node.has_row(kSecond, 0, "a")));
}

TEST_CASE("the caches make room for every large entry of a log write", "[store]") {
  const TemporaryDir dir;
  const std::size_t entry_bytes = process_memory_usage().anonymous_bytes / 16 + (8 << 20);
  const std::vector<raft::Entry> large = entries(kFirst.value, 2, 3, entry_bytes);
  // The memory suffices for one of the entries, but not for both.
  TwoShards node(dir, process_memory_usage().anonymous_bytes + 14 * entry_bytes);
  node.run(kFirst, 1, 0, {"SET", "a", "1"});
  REQUIRE(eventually([&] { return node.store->stats().row_cache_bytes > 0; }));
  node.store->append(kFirst, write(2, large, std::nullopt));
  REQUIRE(node.listener.wait_synced(kFirst, 2));
  CHECK(eventually([&] { return node.store->stats().row_cache_bytes == 0; }));
}

TEST_CASE("compactions remove an emptied database only from its own shard", "[store]") {
  const TemporaryDir dir;
  TwoShards node(dir);
  const std::uint32_t database = GENERATE(0U, 1000U);
  for (const GroupId shard : {kFirst, kSecond}) node.run(shard, 1, database, {"SET", "7", "7"});
  node.compact();
  REQUIRE(node.has_row(kFirst, database, "7"));
  node.run(kFirst, 2, database, {"FLUSHDB"});
  node.compact();
  CHECK(!node.has_row(kFirst, database, "7"));
  CHECK(node.has_row(kSecond, database, "7"));
}

}  // namespace seshat::store_shards_test
