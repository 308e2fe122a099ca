// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/move_status.hpp - describes the progress of moving keys, for operators.
//
// Threads: any.
#ifndef SESHAT_CLUSTER_MOVE_STATUS_HPP
#define SESHAT_CLUSTER_MOVE_STATUS_HPP

#include <algorithm>
#include <functional>
#include <string>

#include "seshat/cluster/move_plans.hpp"
#include "seshat/cluster/topology.hpp"

namespace seshat {

// Returns how far the plan in `map` has come, according to the reports of the sending nodes.
[[nodiscard]] inline KeyMoveStatus key_move_status(
    const ShardMap& map, const MoveReport& latest_report, const MoveReport& last_ended_report,
    const std::function<bool(GroupId)>& lacks_leader) {
  if (!map.plan) return {};
  const MovePlan& plan = *map.plan;
  KeyMoveStatus status{
      plan.number,
      plan.description,
      has_pending_key_moves(map),
      plan.is_cancelled,
      100 * plan.moved_slots_and_databases / std::max(plan.total_slots_and_databases, 1U),
      {},
      0,
      {}};
  if (!status.is_active) return status;
  const Move move = map.move ? *map.move : move_plans::next_move(map);
  const auto shard_name = [](GroupId id) { return "shard " + std::to_string(id.value); };
  status.current_step =
      move.decision == Move::Decision::kNone
          ? "copying " + move.keys.to_string() + " from " + shard_name(move.from) + " to " +
                shard_name(move.to)
          : "deleting the copy of " + move.keys.to_string() + " in " +
                shard_name(move.decision == Move::Decision::kMoved ? move.from : move.to);
  if (latest_report.move_number == move.number) {
    status.sent_bytes = latest_report.sent_bytes;
    status.problem = latest_report.problem;
    const std::size_t moving_slot_or_database_count =
        move.decision == Move::Decision::kNone ? move.keys.to_bitset().count() : 0;
    status.percent_done +=
        static_cast<std::uint32_t>(moving_slot_or_database_count * latest_report.percent_copied /
                                   plan.total_slots_and_databases);
  }
  if (status.problem.empty() && last_ended_report.move_number > plan.number)
    status.problem = last_ended_report.problem;
  status.percent_done = std::min(status.percent_done, 99U);
  for (const GroupId id : {move.to, move.from, kSystemGroup}) {
    if (lacks_leader(id))
      status.problem = (id == kSystemGroup ? "the cluster" : shard_name(id)) + " has no leader";
  }
  return status;
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_MOVE_STATUS_HPP
