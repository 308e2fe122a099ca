#include "seshat/cluster/move_plans.hpp"

#include <cstddef>
#include <cstdint>
#include <optional>
#include <utility>

#include "support/catch.hpp"

namespace seshat::move_plans_test {
namespace {

AdminRequest reshard(std::uint32_t shards) {
  return {.action = AdminAction::kReshard, .node = {}, .force = true, .shard_count = shards};
}

// The leader of the system group. Its moves end at once, as `state` says.
struct Leader {
  void step(std::optional<AdminRequest> request = {}) {
    const std::uint64_t move = map.move ? map.move->number : 0;
    move_plans::advance_plan(map, {++map.epoch,
                                   std::move(request),
                                   {move, state},
                                   move,
                                   [](NodeId) { return true; },
                                   [](GroupId) { return NodeId{1}; }});
  }
  void run(const AdminRequest& request) {
    for (step(request); has_pending_key_moves(map);) step();
  }
  void await_move() {
    while (!map.move || map.move->decision != Move::Decision::kNone) step();
  }

  ShardMap map;
  MoveReport::State state = MoveReport::State::kComplete;
};

TEST_CASE("after any reshard, the shards are even, and each key is in one", "[move_plans]") {
  Leader leader{initial_shard_map(1)};
  for (const std::uint32_t count : {12U, 5U, 32U, 1U, 3U}) {
    leader.run(reshard(count));
    CHECK(RoutingTable(leader.map).shards().size() == count);
    SlotAndDatabaseBitset all;
    for (const GroupInfo& shard : leader.map.shards) {
      CHECK(KeySet{shard.slots}.to_bitset().count() <= kSlotCount / count + 1);
      CHECK((all & shard.owned_keys().to_bitset()).none());
      all |= shard.owned_keys().to_bitset();
    }
    CHECK(all.count() == kSlotCount + kMaxDatabases - 1);
  }
  CHECK(leader.map.shards.size() == 32);  // spare shards were used again
}

TEST_CASE("only the keys of a new shard move", "[move_plans]") {
  Leader leader{initial_shard_map(3)};
  leader.step(reshard(4));
  REQUIRE(leader.map.plan->targets.size() == 1);
  CHECK(KeySet{leader.map.plan->targets[0].keys.slots}.to_bitset().count() == kSlotCount / 4);
}

TEST_CASE("a failed move is repeated with half of its slots", "[move_plans]") {
  Leader leader{initial_shard_map(1), MoveReport::State::kFailed};
  leader.step(reshard(2));
  for (const char* keys : {"slots 0-8191", "slots 0-4095"}) {
    leader.await_move();
    CHECK(leader.map.move->keys.to_string() == keys);
    leader.step();
  }
}

TEST_CASE("the rules get stricter before a key moves, and return if none has", "[move_plans]") {
  Leader leader{initial_shard_map(1)};
  leader.step(reshard(2));
  CHECK(script_key_scope_of(leader.map) == KeyScope::Kind::kSlot);
  leader.await_move();
  leader.run({.action = AdminAction::kCancelMoves, .node = {}});
  CHECK(script_key_scope_of(leader.map) == KeyScope::Kind::kAll);
}

TEST_CASE("a plan that is cancelled between two moves is named in the answer", "[move_plans]") {
  const AdminRequest cancel{.action = AdminAction::kCancelMoves, .node = {}};
  Leader leader{initial_shard_map(1)};
  leader.step(reshard(2));
  leader.step(cancel);
  REQUIRE_FALSE(has_pending_key_moves(leader.map));
  CHECK(move_plans::reply_for_move_request(leader.map, cancel)->reason ==
        "plan " + std::to_string(leader.map.plan->number));
}

}  // namespace
}  // namespace seshat::move_plans_test
