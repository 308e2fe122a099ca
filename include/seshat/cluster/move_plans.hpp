// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/move_plans.hpp - the system group's leader decides which keys move to which shard.
//
//   seshat reshard, seshat move ──> MovePlan ──> Move ──> kMoved or kCancelled ──> next Move ...
//
// The plan and the current move are part of the shard map, so a new leader can continue them. One
// move runs at a time. A failed move is cancelled, and retried as a new move with half the keys.
//
// Threads: any; these are pure functions.
#ifndef SESHAT_CLUSTER_MOVE_PLANS_HPP
#define SESHAT_CLUSTER_MOVE_PLANS_HPP

#include <algorithm>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/format/shard_map.hpp"

namespace seshat::move_plans {

inline constexpr std::string_view kNothingToMoveMessage = "nothing has to move";
// The first words of the two error messages that an operator can override with FORCE.
inline constexpr std::string_view kSplitsDatabase0ErrorPrefix =
    "this divides database 0 among shards";
inline constexpr std::string_view kSeparatesDatabasesErrorPrefix =
    "this puts databases into different shards";

// Returns the lowest group id that is neither in the map nor in `used_ids`.
[[nodiscard]] inline GroupId unused_group_id(const ShardMap& map, std::set<GroupId> used_ids = {}) {
  used_ids.merge(key_owning_groups(map));
  used_ids.insert(map.retired_groups.begin(), map.retired_groups.end());
  for (const GroupInfo& group : all_groups_of(map)) used_ids.insert(group.id);
  GroupId id;
  while (used_ids.contains(id)) ++id.value;
  return id;
}

// Assigns exactly `keys` to group `id`. Group 1 is a special case, because it is on every node.
// It is listed in `map.shards` while it has keys, and in `map.non_shard_groups` while it has none.
inline void set_shard_keys(ShardMap& map, GroupId id, const KeySet& keys, std::uint64_t epoch) {
  if (std::erase_if(map.non_shard_groups, [&](const auto& group) { return group.id == id; }) != 0)
    map.shards.insert(map.shards.begin(), {id});
  const auto shard = std::ranges::find(map.shards, id, &GroupInfo::id);
  shard->keys_changed_epoch = epoch;
  // Disaster recovery may assign keys to an abandoned shard, which puts the shard back into use.
  shard->is_abandoned = false;

  shard->slots = keys.slots;
  shard->databases = keys.databases;
  if (shard->is_partially_replicated || !keys.empty()) return;
  map.shards.erase(shard);
  map.non_shard_groups.push_back({id});
}

namespace detail {

[[nodiscard]] inline KeySet keys_owned_by_shard(const ShardMap& map, GroupId id) {
  const auto found = std::ranges::find(map.shards, id, &GroupInfo::id);
  return found == map.shards.end() ? KeySet{} : found->owned_keys();
}

// Returns the id of a reusable empty shard that is not in `used_ids`, or else a new id.
[[nodiscard]] inline GroupId pick_empty_or_new_shard(const ShardMap& map,
                                                     const std::set<GroupId>& used_ids) {
  for (const GroupInfo& shard : map.shards) {
    if (!shard.owns_keys() && !shard.is_abandoned && !used_ids.contains(shard.id)) return shard.id;
  }
  return unused_group_id(map, used_ids);
}

// Divides `unit_count` slots or databases, starting at `first_unit`, evenly among
// `target_shards`. Each shard keeps as many of its current ones as possible. Those that change
// their shard are added to `incoming_keys`, under the new shard's id.
inline void distribute_slots_or_databases(const RoutingTable& routing, SlotOrDatabase first_unit,
                                          SlotOrDatabase unit_count,
                                          const std::set<GroupId>& target_shards,
                                          std::map<GroupId, KeySet>& incoming_keys) {
  // How many more slots or databases each shard may own.
  std::map<GroupId, std::size_t> remaining_quotas;
  const auto sum_of_quotas_before = [&](std::size_t i) {
    return (i * unit_count + target_shards.size() - 1) / target_shards.size();
  };
  for (std::size_t i = 0; const GroupId id : target_shards) {
    remaining_quotas[id] = unit_count < target_shards.size()
                               ? 1
                               : sum_of_quotas_before(i + 1) - sum_of_quotas_before(i);
    ++i;
  }
  std::vector<SlotOrDatabase> surplus_slots_or_databases;
  for (SlotOrDatabase unit = first_unit; unit < first_unit + unit_count; ++unit) {
    std::size_t& quota = remaining_quotas[routing.shard_of(unit)];
    quota == 0 ? surplus_slots_or_databases.push_back(unit) : void(--quota);
  }
  auto receiver_and_quota = remaining_quotas.begin();
  for (const SlotOrDatabase unit : surplus_slots_or_databases) {
    while (receiver_and_quota->second == 0) ++receiver_and_quota;
    --receiver_and_quota->second;
    incoming_keys[receiver_and_quota->first].append(unit);
  }
}

// Returns the keys that each shard must receive in a reshard. The databases other than 0 are
// assigned round-robin instead of in ranges. Most programs use only the low-numbered databases, so
// ranges would put all the load on one shard.
[[nodiscard]] inline std::map<GroupId, KeySet> incoming_keys_for_reshard(
    const ShardMap& map, const AdminRequest& request) {
  const RoutingTable routing(map);
  const auto slot_count_of = [](const GroupInfo& shard) {
    return KeySet{shard.slots}.to_bitset().count();
  };
  std::set<GroupId> shards;
  if (request.keeps_database_0_unsharded)
    shards = {std::ranges::max_element(map.shards, {}, slot_count_of)->id};
  if (request.shard_count == 1) shards = {kFirstDataGroup};
  const std::set<GroupId> database_0_shards = shards;
  for (const GroupId id : routing.shards()) {
    if (id != kFirstDataGroup && shards.size() < request.shard_count) shards.insert(id);
  }
  while (shards.size() < request.shard_count) shards.insert(pick_empty_or_new_shard(map, shards));
  std::map<GroupId, KeySet> incoming_keys;
  distribute_slots_or_databases(routing, 0, kSlotCount,
                                database_0_shards.empty() ? shards : database_0_shards,
                                incoming_keys);
  if (request.keeps_database_0_unsharded && shards.size() > 1)
    shards.erase(*database_0_shards.begin());
  const auto databases_per_round = static_cast<SlotOrDatabase>(shards.size());
  for (SlotOrDatabase first_unit = slot_or_database_of(1, 0); first_unit < kSlotAndDatabaseCount;
       first_unit += databases_per_round)
    distribute_slots_or_databases(routing, first_unit,
                                  std::min(databases_per_round, kSlotAndDatabaseCount - first_unit),
                                  shards, incoming_keys);
  return incoming_keys;
}

// Returns the keys that each shard must receive to carry out a reshard or move request.
[[nodiscard]] inline Result<std::map<GroupId, KeySet>> incoming_keys_by_shard(
    const ShardMap& map, const AdminRequest& request) {
  using IncomingKeys = std::map<GroupId, KeySet>;
  const Error shard_count_error{"a cluster can have 1 to " + std::to_string(kMaxShards) +
                                " shards"};
  if (request.action == AdminAction::kReshard) {
    if (request.shard_count == 0 || request.shard_count > kMaxShards) return shard_count_error;
    return incoming_keys_for_reshard(map, request);
  }
  const KeySet& keys = *request.keys;
  if (request.shard == GroupId{}) {
    if (std::ranges::any_of(map.shards,
                            [&](const auto& shard) { return shard.owned_keys() == keys; }))
      return IncomingKeys{};
    if (key_owning_groups(map).size() >= kMaxShards) return shard_count_error;
    return IncomingKeys{{pick_empty_or_new_shard(map, {}), keys}};
  }
  if (!key_owning_groups(map).contains(request.shard))
    return Error{"there is no shard " + std::to_string(request.shard.value) +
                 "; seshat shards lists them, and --to new adds one"};
  const KeySet keys_to_move = keys - keys_owned_by_shard(map, request.shard);
  return keys_to_move.empty() ? IncomingKeys{} : IncomingKeys{{request.shard, keys_to_move}};
}

// Describes a reshard or move request in words, such as "reshard to 4 shards".
[[nodiscard]] inline std::string describe_move_request(const AdminRequest& request) {
  if (request.action == AdminAction::kReshard)
    return "reshard to " + format_shard_count(request.shard_count) +
           (request.keeps_database_0_unsharded ? ", with database 0 in one of them" : "");
  return "move " + request.keys->to_string() +
         (request.shard == GroupId{} ? " to a new shard"
                                     : " to shard " + std::to_string(request.shard.value));
}

// Plans the key moves that `request` needs, and returns a copy of `map` that contains the plan. The
// caller must set the map's epoch and the plan's number.
[[nodiscard]] inline Result<ShardMap> map_with_move_plan(ShardMap map,
                                                         const AdminRequest& request) {
  map.initial_shard_count = initial_shard_count(map);
  for (std::uint32_t i = RoutingTable(map).database_count(); i < kMaxDatabases; ++i)
    map.shards.front().databases.push_back(i);
  const auto incoming_keys = incoming_keys_by_shard(map, request);
  if (!incoming_keys) return incoming_keys.error();
  map.plan = {.description = describe_move_request(request)};
  for (const auto& [target_shard, keys] : *incoming_keys) {
    map.plan->targets.push_back({target_shard, keys});
    map.plan->total_slots_and_databases += static_cast<std::uint32_t>(keys.to_bitset().count());
  }
  if (!is_valid(map))
    return Error{"all ids of shards are used up: restore a backup into a new cluster"};
  return map;
}

// Returns whether shard `id` is abandoned: the cluster no longer uses the shard, because it had
// neither keys nor a leader.
[[nodiscard]] inline bool is_shard_abandoned(const ShardMap& map, GroupId id) {
  const auto found = std::ranges::find(map.shards, id, &GroupInfo::id);
  return found != map.shards.end() && found->is_abandoned;
}

// Marks the plan as cancelled, and drops its remaining key moves.
inline void cancel_plan(MovePlan& plan) {
  plan.targets.clear();
  plan.is_cancelled = true;
}

// Gives the plan's next move a new destination shard. Cancels the plan if no group id is left.
inline void replace_target_shard(ShardMap& map, std::set<GroupId> unusable_shards) {
  unusable_shards.merge(key_owning_groups(map));
  const GroupId replacement = pick_empty_or_new_shard(map, unusable_shards);
  if (replacement.value >= kMaxGroups) return cancel_plan(*map.plan);
  map.plan->targets.front().to = replacement;
}

// Commits or cancels the current move. If `should_commit`, the destination shard gets the keys.
inline void commit_or_cancel_move(ShardMap& map, bool should_commit, std::uint64_t epoch) {
  // The limit of `plan.recent_failure_count`. Each failure halves the size of the next move, if its
  // keys can be split.
  constexpr std::uint32_t kMaxMoveSizeHalvings = 10;
  Move& move = *map.move;
  MovePlan& plan = *map.plan;
  move.decision = should_commit ? Move::Decision::kMoved : Move::Decision::kCancelled;
  plan.recent_failure_count = should_commit
                                  ? plan.recent_failure_count / 2
                                  : std::min(plan.recent_failure_count + 1, kMaxMoveSizeHalvings);
  if (!should_commit) return;
  set_shard_keys(map, move.to, keys_owned_by_shard(map, move.to) + move.keys, epoch);
  set_shard_keys(map, move.from, keys_owned_by_shard(map, move.from) - move.keys, epoch);
  map.routing_epoch = epoch;
  plan.moved_slots_and_databases += static_cast<std::uint32_t>(move.keys.to_bitset().count());
  KeySet& remaining_keys = plan.targets.front().keys;
  remaining_keys = remaining_keys - move.keys;
  if (remaining_keys.empty()) plan.targets.erase(plan.targets.begin());
}

}  // namespace detail

// Returns the reply to a request to reshard, move keys or cancel moves. The reply names the plan
// that fulfils the request, as in "plan 17". Returns nullopt if `map` must be changed first.
[[nodiscard]] inline std::optional<CallReply> reply_for_move_request(const ShardMap& map,
                                                                     const AdminRequest& request) {
  const bool is_cancel = request.action == AdminAction::kCancelMoves;
  if (request.action == AdminAction::kMove &&
      (!request.keys || request.keys->empty() || !request.keys->is_valid()))
    return CallReply{CallStatus::kRefused, "the request names no keys"};
  if (has_pending_key_moves(map)) {
    if (is_cancel && !map.plan->targets.empty()) return std::nullopt;
    if (is_cancel || (!map.plan->is_cancelled &&
                      map.plan->description == detail::describe_move_request(request)))
      return CallReply{CallStatus::kAccepted, "plan " + std::to_string(map.plan->number)};
    return CallReply{CallStatus::kRefused,
                     "another change is under way (" + map.plan->description +
                         "): wait for it, or end it with seshat reshard --cancel"};
  }
  if (is_cancel && map.plan && map.plan->is_cancelled)
    return CallReply{CallStatus::kAccepted, "plan " + std::to_string(map.plan->number)};
  if (is_cancel) return CallReply{CallStatus::kAccepted, "nothing is moving"};
  const Result<ShardMap> planned_map = detail::map_with_move_plan(map, request);
  if (!planned_map) return CallReply{CallStatus::kRefused, planned_map.error().text};
  if (!has_pending_key_moves(*planned_map))
    return CallReply{CallStatus::kAccepted, std::string(kNothingToMoveMessage)};
  if (request.force || script_key_scope_of(*planned_map) <= script_key_scope_of(map))
    return std::nullopt;
  const std::string error_prefix(script_key_scope_of(*planned_map) == KeyScope::Kind::kSlot
                                     ? kSplitsDatabase0ErrorPrefix
                                     : kSeparatesDatabasesErrorPrefix);
  return CallReply{
      CallStatus::kRefused,
      error_prefix + ", so that some commands will fail (docs/shards.md); FORCE does it anyway"};
}

// Returns the next key move of `map.plan`. Leaves the move's `number` and `sender` unset. The plan
// must have keys left to move.
[[nodiscard]] inline Move next_move(const ShardMap& map) {
  const auto& [to, wanted_keys] = map.plan->targets.front();
  const SlotAndDatabaseBitset wanted_slots_or_databases =
      (wanted_keys.slots.empty() ? wanted_keys : KeySet{wanted_keys.slots}).to_bitset();
  for (const GroupInfo& shard : map.shards) {
    const SlotAndDatabaseBitset movable_slots_or_databases =
        wanted_slots_or_databases & shard.owned_keys().to_bitset();
    if (movable_slots_or_databases.none()) continue;
    const bool can_split_move =
        wanted_keys.slots.empty() || script_key_scope_of(map) == KeyScope::Kind::kSlot;
    std::size_t slots_or_databases_to_add = std::max<std::size_t>(
        movable_slots_or_databases.count() >> (can_split_move ? map.plan->recent_failure_count : 0),
        1);
    Move move{.from = shard.id, .to = to};
    for (SlotOrDatabase unit = 0; slots_or_databases_to_add != 0; ++unit) {
      if (!movable_slots_or_databases[unit]) continue;
      move.keys.append(unit);
      --slots_or_databases_to_add;
    }
    return move;
  }
  return {};
}

// The inputs of advance_plan(): the cluster's state as the leader of the system group sees it.
struct PlannerInputs {
  std::uint64_t next_map_epoch = 0;     // the epoch (version) that the changed shard map will have
  std::optional<AdminRequest> request;  // an operator's pending request, if any
  MoveReport report;                    // the latest progress report from the node that sends keys
  // Identifies the last key move that has finished on both the source and the destination shard.
  std::uint64_t finished_move_number = 0;
  std::function<bool(NodeId)> can_reach;
  std::function<NodeId(GroupId)> leader_of;
  // Shards without keys that can't be reused, because they are abandoned or lack a majority.
  std::set<GroupId> unusable_shards = {};
};

// Advances the resharding plan in `map` by one state transition, if possible. If a shard is added,
// the caller must choose the new shard's replicas.
inline void advance_plan(ShardMap& map, const PlannerInputs& inputs) {
  if (!inputs.request && !has_pending_key_moves(map)) return;
  const KeyScope::Kind old_key_scope = script_key_scope_of(map);
  const bool has_new_request = inputs.request && !reply_for_move_request(map, *inputs.request);
  if (has_new_request && inputs.request->action == AdminAction::kCancelMoves) {
    detail::cancel_plan(*map.plan);
  } else if (has_new_request) {
    map = *detail::map_with_move_plan(map, *inputs.request);
    map.plan->number = inputs.next_map_epoch;
  } else if (map.move && map.move->decision == Move::Decision::kNone) {
    using State = MoveReport::State;
    const Move& move = *map.move;
    const bool has_report_for_move = inputs.report.move_number == move.number;
    const State state = has_report_for_move ? inputs.report.state : State::kCopying;
    const bool is_move_wanted =
        !map.plan->is_cancelled && !detail::is_shard_abandoned(map, move.to);
    // Check that the node that sends the keys is still working on this move. The sender must be
    // reachable. It must also have reported on the move, or still lead the source shard, because a
    // reachable node with a stalled disk may never learn of the move.
    const bool is_sender_active =
        inputs.can_reach(move.sender) &&
        (has_report_for_move || inputs.leader_of(move.from) == move.sender);
    if (state != State::kCopying || !is_move_wanted || !is_sender_active)
      detail::commit_or_cancel_move(map, state == State::kComplete && is_move_wanted,
                                    inputs.next_map_epoch);
  } else if (map.move) {
    if (inputs.finished_move_number == map.move->number) map.move.reset();
  } else if (has_pending_key_moves(map) &&
             inputs.unusable_shards.contains(map.plan->targets.front().to)) {
    detail::replace_target_shard(map, inputs.unusable_shards);
  } else if (has_pending_key_moves(map)) {
    Move move = next_move(map);
    move.number = inputs.next_map_epoch;
    move.sender = inputs.leader_of(move.from);
    if (std::ranges::count(all_groups_of(map), move.to, &GroupInfo::id) == 0) {
      map.shards.push_back({.id = move.to, .is_partially_replicated = true});
      std::ranges::sort(map.shards, {}, &GroupInfo::id);
    } else if (move.sender != NodeId{} && inputs.can_reach(move.sender) &&
               inputs.leader_of(move.to) != NodeId{}) {
      map.move = move;
    }
  }
  if (script_key_scope_of(map) != old_key_scope)
    map.routing_epoch = map.key_scope_epoch = inputs.next_map_epoch;
}

}  // namespace seshat::move_plans

#endif  // SESHAT_CLUSTER_MOVE_PLANS_HPP
