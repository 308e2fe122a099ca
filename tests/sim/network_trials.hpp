// Trials at the end of a run, when the cluster is healthy: a burst on slow links, and founders that lose
// their disks.
#ifndef SESHAT_TESTS_SIM_NETWORK_TRIALS_HPP
#define SESHAT_TESTS_SIM_NETWORK_TRIALS_HPP

#include "sim/cluster.hpp"

namespace seshat::sim {

// Writes 300 kB at once. That takes seconds, but no write may fail, and the leader must stay.
inline void try_burst(World& world, const Scenario& scenario, Cluster& cluster) {
  constexpr std::uint64_t kWrites = 100;
  world.run_until(
      world.now_us() + 2 * PreferredLeaderEnforcer::kMinHealthyBeforeTransferMs * kMillisecond,
      [] { return false; });
  const raft::Raft* leader = cluster.leader_of(scenario.routing.shard_of(0, slot_of("bulk")));
  must(leader != nullptr, "no progress", "there is no leader for the burst");
  const Term term = leader->current_term();
  const auto done = std::make_shared<std::uint64_t>(0);
  for (std::uint64_t i = 0; i < kWrites; ++i) {
    Request request{
        ClientAction::kSet, "bulk", std::string(i % 50 == 7 ? 50'000 : 2'000, 'x'), 0, 0, {}};
    request.connection = 3'000'000 + i;
    request.answer = [done](const Reply& reply) {
      *done += reply.kind == Reply::Kind::kDone ? 1 : 0;
    };
    cluster.serve(leader->id(), std::move(request));
  }
  world.run_until(world.now_us() + 30 * kSecond, [done] { return *done == kWrites; });
  must(*done == kWrites && leader->current_term() == term, "load costs a leader",
       [&] { return std::to_string(*done) + " writes are done" + cluster.states(); });
}

// All nodes but one founder lose their disks. Whether or not they reach that founder, they may
// neither found a cluster nor replace themselves.
inline void try_lost_founders(World& world, const Scenario& scenario, Cluster& cluster) {
  const NodeId survivor{world.random(0x105f).between(1, scenario.initial_members)};
  const auto expect_no_leader = [&] {
    world.run_until(world.now_us() + 8 * kSecond, [] { return false; });
    must(cluster.leading(kSystemGroup) == nullptr, "empty nodes elect a leader",
         [&] { return cluster.states(); });
  };
  for (const NodeId other : cluster.others(survivor)) {
    cluster.packets().cut(survivor, other);
    cluster.packets().cut(other, survivor);
    cluster.wipe(other);
  }
  expect_no_leader();
  for (const NodeId other : cluster.others(survivor)) {
    cluster.packets().mend(survivor, other);
    cluster.packets().mend(other, survivor);
  }
  expect_no_leader();
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_NETWORK_TRIALS_HPP
