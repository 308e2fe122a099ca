// Plots: scenarios that lead to a situation that independent random faults reach too rarely. A plot
// sets the order of a few events; their times, the weather and the victims are still drawn.
//
// 13 seeds of 64 have a plot; with many shards, 24 more.
// `scripts/sim --seeds N --only PLOT` runs only those.
#ifndef SESHAT_TESTS_SIM_PLOTS_HPP
#define SESHAT_TESTS_SIM_PLOTS_HPP

#include <algorithm>
#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "sim/scenario.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

namespace plot_detail {

inline std::uint64_t ms(Random& random, std::uint64_t low, std::uint64_t high) {
  return random.between(low, high) * kMillisecond;
}

// A cluster without faults, whose clients write all the time.
inline Scenario stage(Random& random, std::uint64_t seed, std::size_t nodes,
                      std::uint64_t faults_end_us) {
  Scenario scenario;
  scenario.seed = seed;
  scenario.nodes = scenario.initial_members = nodes;
  scenario.faults_end_us = faults_end_us;
  scenario_detail::draw_raft(random.fork(1), scenario);
  scenario_detail::draw_weather(random.fork(2), scenario);
  scenario_detail::draw_clocks(random.fork(3), scenario);
  scenario.keys = 6;
  scenario.client_timeout_us = ms(random, 200, 1000);
  scenario.clients.resize(3);
  for (std::vector<ClientOperation>& client : scenario.clients) {
    for (std::uint64_t thought_us = 0; thought_us < faults_end_us;) {
      const ClientAction action = random.chance(200) ? ClientAction::kGet : ClientAction::kSet;
      client.push_back({action, random.below(scenario.keys), ms(random, 10, 120), random.next()});
      thought_us += client.back().think_us;
    }
  }
  return scenario;
}

// Few entries are under way at a time, so a node needs a while to catch up.
inline void slow_down_replication(Random& random, Scenario& scenario) {
  scenario.raft.max_append_size_bytes = random.between(64, 300);
  scenario.raft.max_inflight_size_bytes = random.between(200, 500);
  scenario.network.max_delay_us = ms(random, 4, 15);
}

// One follower is cut off, so that entries commit with the other one, which then forgets them. While
// it catches up, it may restart, and the leader is lost. Its vote would now elect the first follower.
// Half of the runs have random faults, too.
inline Scenario old_disk(Random random, std::uint64_t seed) {
  Scenario scenario = stage(random, seed, random.chance(750) ? 3 : 5, 14 * kSecond);
  slow_down_replication(random, scenario);
  if (random.chance(500)) scenario_detail::draw_faults(random.fork(4), scenario);
  if (random.chance(400)) scenario_detail::draw_compaction(random.fork(5), scenario);
  scenario.ends_without_power = random.chance(400);
  std::vector<Fault>& faults = scenario.faults;
  for (std::uint64_t at_us = 2 * kSecond; at_us < scenario.faults_end_us;) {
    if (at_us == 2 * kSecond || random.chance(500)) {
      faults.push_back({FaultKind::kCopyDisks, Aim::kAnyone, at_us});
    }
    const std::uint64_t victim = random.below(1000);
    const std::uint64_t cut_us = at_us + ms(random, 100, 1000);
    const std::uint64_t set_back_us = cut_us + ms(random, 100, 400);
    const std::uint64_t down_us =
        random.scattered(5, random.chance(800) ? 50 : 2000) * kMillisecond;
    const std::uint64_t told_us = set_back_us + down_us + ms(random, 80, 250);
    const Aim aim = random.chance(850) ? Aim::kFollower : Aim::kLeader;
    faults.push_back({FaultKind::kIsolate, Aim::kFollower, cut_us, told_us - cut_us, victim + 1});
    faults.push_back({FaultKind::kOldDisk, aim, set_back_us, down_us, victim});
    if (random.chance(500)) {
      faults.push_back({FaultKind::kKill, Aim::kFollower, told_us, ms(random, 5, 100), victim});
    }
    if (random.chance(700)) {
      const FaultKind kind = random.chance(500) ? FaultKind::kKill : FaultKind::kIsolate;
      faults.push_back({kind, Aim::kLeader, told_us + 1, ms(random, 1000, 2000), 0, true});
    }
    at_us = told_us + ms(random, 2000, 3500);
  }
  return scenario;
}

// A founder that was alone is replaced by another node. Later it joins again with an empty disk, and
// reads in the old log that it is the only voter. The administrator forces each step at once.
inline Scenario new_founder(Random random, std::uint64_t seed) {
  Scenario scenario = stage(random, seed, 2, 11 * kSecond);
  slow_down_replication(random, scenario);
  scenario.initial_members = 1;
  scenario.auto_promote = false;
  scenario.forces_changes = true;
  scenario.changes = {{ChangeKind::kSwap, ms(random, 2500, 4000), 0},
                      {ChangeKind::kAdd, ms(random, 9000, 10'500), 0}};
  return scenario;
}

// Groups shrink to one voter again and again. Disks are much faster than the network, so the last
// voter could elect itself before the leader hears from it.
inline Scenario last_voter(Random random, std::uint64_t seed) {
  Scenario scenario = stage(random, seed, random.between(2, 3), 12 * kSecond);
  scenario.raft.lease_reads = true;
  scenario.network.max_delay_us = ms(random, 20, 50);
  scenario.disk.max_sync_us = random.between(300, 1000);
  for (std::uint64_t at_us = 2 * kSecond; at_us < scenario.faults_end_us;
       at_us += ms(random, 100, 500)) {
    scenario.changes.push_back({ChangeKind::kDirect, at_us, random.next()});
  }
  return scenario;
}

// A new leader loses its connection to a node before it knows how far that node is. So it offers a
// snapshot that an administrator took earlier, although the node is further.
inline Scenario old_snapshot(Random random, std::uint64_t seed) {
  Scenario scenario = stage(random, seed, random.chance(500) ? 3 : 5, 12 * kSecond);
  scenario_detail::draw_compaction(random.fork(4), scenario);
  scenario.compaction.interval_entries = random.between(20, 60);
  scenario.compaction.max_log_size_bytes = 500'000'000;
  scenario.raft.applied_tail_size_bytes = scenario.restored_tail_size_bytes = 1;
  std::vector<Fault>& faults = scenario.faults;
  for (std::uint64_t at_us = 3 * kSecond; at_us < scenario.faults_end_us;
       at_us += ms(random, 1200, 2000)) {
    const std::uint64_t victim = random.next();
    const std::uint64_t cut_us = at_us + ms(random, 150, 400);
    const std::uint64_t broken_us = cut_us + ms(random, 100, 250);
    faults.push_back({FaultKind::kSnapshot, Aim::kAnyone, at_us});
    faults.push_back({FaultKind::kIsolate, Aim::kAnyone, cut_us, broken_us - cut_us, victim});
    faults.push_back({FaultKind::kTransfer, Aim::kLeader, cut_us, 0, random.next()});
    faults.push_back({FaultKind::kIsolate, Aim::kAnyone, broken_us, kMillisecond, victim, true});
  }
  return scenario;
}

// A leader is replaced while it may still trust its lease. Either it hands over and hears nothing
// afterwards, or nobody hears it any more while late answers still arrive.
inline Scenario old_lease(Random random, std::uint64_t seed) {
  Scenario scenario = stage(random, seed, 3, 12 * kSecond);
  scenario_detail::draw_hunt(random.fork(4), scenario);
  std::vector<Fault>& faults = scenario.faults;
  faults.clear();
  for (std::uint64_t at_us = 2 * kSecond; at_us < scenario.faults_end_us;
       at_us += ms(random, 1200, 1800)) {
    if (random.chance(300)) {
      faults.push_back({FaultKind::kTransfer, Aim::kLeader, at_us, 0, random.next()});
      faults.push_back({FaultKind::kDeaf, Aim::kLeader, at_us, ms(random, 100, 400)});
    } else {
      faults.push_back({FaultKind::kSlowNetwork, Aim::kLeader, at_us, 600 * kMillisecond});
      faults.push_back(
          {FaultKind::kMute, Aim::kLeader, at_us + ms(random, 100, 400), 600 * kMillisecond});
    }
  }
  return scenario;
}

// The leader stays, but the disks of its followers hold it up. With two of them, writes time out and
// commit later. With one, that follower gets a snapshot while it still writes older entries.
inline Scenario slow_followers(Random random, std::uint64_t seed) {
  Scenario scenario = stage(random, seed, 3, 12 * kSecond);
  slow_down_replication(random, scenario);
  scenario.request_timeout_secs = 1;
  scenario.client_timeout_us = 4 * kSecond;
  scenario.queue_clients = 3;
  scenario.compaction = {random.between(1, 10), random.between(200, 2000), 1000};
  scenario.raft.applied_tail_size_bytes = scenario.restored_tail_size_bytes = 1;
  std::vector<Fault>& faults = scenario.faults;
  for (std::uint64_t at_us = 2 * kSecond; at_us < scenario.faults_end_us;
       at_us += ms(random, 2000, 3000)) {
    const std::uint64_t victim = random.below(1000);
    const std::uint64_t lasts_us = ms(random, 1200, 2000);
    const FaultKind kind = random.chance(300) ? FaultKind::kFrozenDisk : FaultKind::kSlowDisk;
    faults.push_back({kind, Aim::kFollower, at_us, lasts_us, victim});
    if (kind == FaultKind::kSlowDisk) continue;
    faults.push_back({kind, Aim::kFollower, at_us, lasts_us, victim + 1});
  }
  return scenario;
}

// Clients keep using a few keys that expire, while one leader after the other is cut off. The next
// leader's clock may be behind.
inline Scenario expiring_keys(Random random, std::uint64_t seed) {
  Scenario scenario = stage(random, seed, 3, 10 * kSecond);
  scenario.raft.lease_reads = true;
  scenario.clients.clear();
  scenario.families = 2;
  scenario.transactors.resize(4);
  for (std::vector<ClientScript>& scripts : scenario.transactors) {
    while (scripts.size() < 200) {
      const ScriptKind kind = random.chance(700) ? ScriptKind::kCommand : ScriptKind::kWatch;
      scripts.push_back({kind, 0, ms(random, 5, 60), random.next()});
    }
  }
  for (std::uint64_t at_us = 2 * kSecond; at_us < scenario.faults_end_us;
       at_us += ms(random, 1000, 1600)) {
    scenario.faults.push_back(
        {FaultKind::kIsolate, Aim::kLeader, at_us, ms(random, 500, 900), 0, true});
  }
  return scenario;
}

// Random faults on links with a limited rate, and then the burst of network_trials.hpp.
inline Scenario slow_links(Random random, std::uint64_t seed) {
  Scenario scenario = stage(random, seed, 3, 6 * kSecond);
  scenario.raft = {};
  scenario.request_timeout_secs = 30;
  const std::uint64_t delay_us = ms(random, 1, 40);
  scenario.network = {.min_delay_us = delay_us,
                      .max_delay_us = delay_us + kMillisecond,
                      .in_order = false,
                      .bytes_per_ms = random.scattered(20, 200)};
  scenario_detail::draw_faults(random.fork(4), scenario);
  return scenario;
}

// Random faults in good weather, and then a trial of node_trials.hpp.
inline Scenario before_node_trial(Random random, std::uint64_t seed) {
  Scenario scenario = stage(random, seed, random.chance(700) ? 3 : 5, 6 * kSecond);
  scenario.raft = {};
  scenario.raft.slow_idle_heartbeats = true;
  scenario.request_timeout_secs = 30;
  scenario.network = {.max_delay_us = ms(random, 1, 10), .in_order = false};
  scenario.disk = {};
  scenario_detail::draw_faults(random.fork(4), scenario);
  return scenario;
}

// The same with links that lose only some of the leader's messages.
inline Scenario sick_leader(Random random, std::uint64_t seed) {
  Scenario scenario = before_node_trial(random.fork(1), seed);
  if (random.chance(600)) scenario.network.bytes_per_ms = 1000;
  for (const FaultKind kind : {FaultKind::kLargeLost, FaultKind::kStreamStalls})
    scenario.faults.push_back(
        {kind, Aim::kLeader, ms(random, 1500, 4000), ms(random, 100, 6000), random.next()});
  return scenario;
}

// All nodes have the same settings. They start late, lose disks, and meet random faults from the
// first moment. Nobody removes a member. At the end, see network_trials.hpp.
inline Scenario auto_join(Random random, std::uint64_t seed) {
  Scenario scenario = stage(random, seed, random.between(3, 5), 25 * kSecond);
  scenario.initial_members = 3;
  scenario.auto_joins = true;
  scenario.starts_within_us = random.scattered(50 * kMillisecond, 2 * kSecond);
  scenario_detail::draw_faults(random.fork(4), scenario);
  if (random.chance(400)) scenario_detail::draw_compaction(random.fork(5), scenario);
  scenario.faults_end_us = 25 * kSecond;
  if (random.chance(500)) scenario.founder_wiped_at_us = ms(random, 2000, 6000);
  for (std::uint64_t at_us = 7 * kSecond; at_us < 22 * kSecond; at_us += ms(random, 3000, 6000)) {
    scenario.changes.push_back(
        {random.chance(700) ? ChangeKind::kWipe : ChangeKind::kAdd, at_us, random.next()});
    const FaultKind kind = random.chance(500) ? FaultKind::kSplit : FaultKind::kIsolate;
    scenario.faults.push_back({kind, Aim::kAnyone, at_us + ms(random, 0, 1500),
                               ms(random, 200, 3000), random.next(), random.chance(500)});
  }
  return scenario;
}

// For many shards: the requests of multi_shard.hpp under random faults, then shard_trials.hpp. All nodes
// may lose power during their first elections.
inline Scenario multi_shard(Random random, std::uint64_t seed) {
  Scenario scenario = stage(random, seed, random.chance(600) ? 3 : 5, 10 * kSecond);
  scenario.plot = "multi-shard";
  scenario.clients.clear();
  scenario.keys = 0;
  scenario.is_multi_shard = scenario.forwards = true;
  scenario.queue_clients = 4;
  scenario.request_timeout_secs = 1;
  scenario.client_timeout_us = 4 * kSecond;
  scenario.raft.max_log_memory_size_bytes = 30'000;
  scenario.raft.applied_tail_size_bytes = 3'000;
  scenario_detail::draw_faults(random.fork(4), scenario);
  if (random.chance(500)) {
    const raft::Config& raft = scenario.raft;
    const std::uint64_t at_us =
        ms(random, raft.election_timeout_min_ms, raft.election_timeout_max_ms);
    scenario.faults.push_back(
        {FaultKind::kPowerCutAll, Aim::kAnyone, at_us, 10 * kMillisecond, random.next()});
  }
  return scenario;
}

// The clients of moves/bank.hpp and of the queues, while keys move. Some runs begin with one shard.
inline Scenario moves(Random random, std::uint64_t seed) {
  Scenario scenario = stage(random, seed, random.chance(600) ? 3 : 5, 10 * kSecond);
  scenario.plot = "moves";
  scenario.clients.clear();
  scenario.keys = 0;
  scenario.moves_keys = true;
  scenario.move_piece_bytes = random.scattered(200, 20'000);
  scenario.forwards = random.chance(800);
  scenario.queue_clients = 8;
  scenario.client_timeout_us = 4 * kSecond;
  // With little memory, the applied entries of one shard exceed the share of each of several.
  scenario.raft.max_log_memory_size_bytes = random.fork(11).chance(300) ? 60'000 : 1 << 20;
  scenario.raft.applied_tail_size_bytes = 30'000;
  scenario.network.max_delay_us = random.scattered(200, 5 * kMillisecond);
  scenario.network.loss_permille /= 20;
  scenario_detail::draw_faults(random.fork(4), scenario);
  if (random.chance(500))
    std::erase_if(scenario.faults, [&](const Fault&) { return random.chance(700); });
  if (random.chance(400)) scenario_detail::draw_compaction(random.fork(5), scenario);
  scenario.compaction.piece_size_bytes = 10'000;
  if (random.chance(250)) scenario_detail::draw_changes(random.fork(6), scenario);
  std::erase_if(scenario.changes,
                [](const auto& change) { return change.kind == ChangeKind::kDirect; });
  return scenario;
}

// The same with a fault that stays (liveness.hpp). The other links lose nothing, but may be long.
inline Scenario liveness(Random random, std::uint64_t seed) {
  static constexpr FaultKind kKinds[] = {
      FaultKind::kCutPair,    FaultKind::kCutPair,    FaultKind::kCutPair, FaultKind::kOneWay,
      FaultKind::kFrozenDisk, FaultKind::kFrozenDisk, FaultKind::kKill,    FaultKind::kPause,
      FaultKind::kDeaf,       FaultKind::kMute};
  Scenario scenario = moves(random.fork(1), seed);
  scenario.plot = "liveness";
  scenario.faults_end_us = ms(random, 3000, 6000);
  std::erase_if(scenario.faults,
                [&](const Fault& fault) { return fault.at_us >= scenario.faults_end_us; });
  scenario.changes.clear();
  scenario.network.loss_permille = scenario.network.straggler_permille = 0;
  scenario.permanent = {kKinds[random.below(std::size(kKinds))],
                        Aim::kAnyone,
                        0,
                        3600 * kSecond,
                        random.next(),
                        random.chance(500)};
  if (random.fork(2).chance(150)) scenario.permanent->kind = FaultKind::kLargeLost;
  if (random.chance(700)) return scenario;
  scenario.network.max_delay_us = ms(random, 10, 50);
  scenario.network.min_delay_us = scenario.network.max_delay_us * 9 / 10;
  scenario.raft = {};
  scenario.move_piece_bytes = 20'000;
  return scenario;
}

struct Plot {
  std::string_view name;
  std::uint64_t remainder;  // of its seeds, modulo kPlotPeriod
  Scenario (*draw)(Random, std::uint64_t);
};
inline constexpr std::uint64_t kPlotPeriod = 64;
// No seed of found_test.cpp has one of these remainders.
inline constexpr Plot kPlots[] = {{"old-disk", 13, old_disk},
                                  {"old-disk", 29, old_disk},
                                  {"old-disk", 45, old_disk},
                                  {"old-disk", 61, old_disk},
                                  {"new-founder", 23, new_founder},
                                  {"last-voter", 25, last_voter},
                                  {"old-snapshot", 27, old_snapshot},
                                  {"old-lease", 55, old_lease},
                                  {"slow-followers", 57, slow_followers},
                                  {"expiring-keys", 59, expiring_keys},
                                  {"slow-links", 41, slow_links},
                                  {"clones", 33, before_node_trial},
                                  {"old-leader", 53, before_node_trial},
                                  {"sick-leader", 37, sick_leader},
                                  {"sick-leader", 51, sick_leader},
                                  {"auto-join", 43, auto_join},
                                  {"auto-join", 47, auto_join}};

}  // namespace plot_detail

// From this seed on, clusters have three shards.
inline constexpr std::uint64_t kFirstSeedWithShards = 1'000'000'000'000'000;

inline Scenario draw_one_shard(std::uint64_t seed) {
  for (const plot_detail::Plot& plot : plot_detail::kPlots) {
    if (seed % plot_detail::kPlotPeriod != plot.remainder) continue;
    Scenario scenario = plot.draw(Random(seed).fork(0x9107), seed);
    scenario.plot = plot.name;
    return scenario;
  }
  return draw_without_plot(seed);
}

inline Scenario draw_many_shards(std::uint64_t seed) {
  Random random = Random(seed).fork(0x54a2);
  const bool is_multi_shard = seed % 8 == 0;
  Scenario scenario = is_multi_shard  ? plot_detail::multi_shard(random.fork(1), seed)
                      : seed % 8 == 4 ? plot_detail::moves(random.fork(1), seed)
                      : seed % 8 == 2 ? plot_detail::liveness(random.fork(1), seed)
                                      : draw_one_shard(seed);
  scenario.routing =
      RoutingTable(initial_shard_map(scenario.moves_keys && random.chance(400) ? 1 : 3));
  if (random.chance(200) && !is_multi_shard && !scenario.permanent && !scenario.auto_joins)
    scenario.replication_factor = 1;
  if (!is_multi_shard) scenario.queue_database = static_cast<std::uint32_t>(random.between(1, 3));
  for (std::uint64_t left = random.below(3); left > 0; --left) {
    const FaultKind kind = random.chance(500) ? FaultKind::kCutShard : FaultKind::kStuckShard;
    scenario.faults.push_back({kind, Aim::kAnyone, random.below(scenario.faults_end_us),
                               plot_detail::ms(random, 100, 4000), random.next()});
  }
  return scenario;
}

// Whether the run ends with the trial of small_disks.hpp.
inline bool has_small_disks(const Scenario& scenario) {
  return scenario.seed % 8 == 6 && scenario.plot.empty();
}

// Budgets begin with this seed, and as far after kFirstSeedWithShards. So the seeds of the tests, the
// mutants and the docs keep their scenarios.
inline constexpr std::uint64_t kFirstSeedWithBudgets = 1'000'000;

inline bool should_add_budgets(const Scenario& scenario) {
  // These remainders spare the large seeds of found_test.cpp that are older than budgets.
  const bool is_chosen = scenario.seed % 9 == 4 || scenario.seed % 9 == 5;
  return is_chosen && scenario.seed % kFirstSeedWithShards >= kFirstSeedWithBudgets &&
         (scenario.plot.empty() || scenario.plot == "moves") && !scenario.hunts_leases &&
         !has_small_disks(scenario);
}

// Adds the clients of budgets/load.hpp. Their values are too large for the smallest limits.
inline void add_budgets(Random random, Scenario& scenario) {
  scenario.budget_clients = random.between(2, 4);
  scenario.compaction.piece_size_bytes = 10'000;
  scenario.move_piece_bytes = std::max<std::size_t>(scenario.move_piece_bytes, 2000);
  raft::Config& raft = scenario.raft;
  if (raft.max_log_memory_size_bytes < 60'000) raft.max_log_memory_size_bytes = 60'000;
  if (raft.max_inflight_size_bytes < 8000) raft.max_inflight_size_bytes = 8000;
  if (scenario.routing.is_unsharded_cluster() && !scenario.moves_keys) return;
  if (random.chance(600)) return;
  // Transactions would lose their keys that expire. A shard with few slots would refuse the bank.
  scenario.cache_database = 0;
  scenario.transactors.clear();
  scenario.families = 0;
  if (scenario.moves_keys) scenario.queue_clients = 2;
}

inline Scenario draw_scenario(std::uint64_t seed) {
  Scenario scenario = seed < kFirstSeedWithShards ? draw_one_shard(seed) : draw_many_shards(seed);
  if (should_add_budgets(scenario)) add_budgets(Random(seed).fork(0xb0d6e7), scenario);
  return scenario;
}

// `kind`: the name of a plot, or of something that other scenarios contain. nullopt: it is neither.
inline std::optional<bool> is_of_kind(const Scenario& scenario, std::string_view kind) {
  if (kind == "shards") return scenario.routing.is_database_sharded(0);
  if (kind == "multi-shard") return scenario.is_multi_shard;
  if (kind == "moves" || kind == "liveness") return scenario.plot == kind;
  if (kind == "budgets") return scenario.has_budgets();
  if (kind == "budget-moves") return scenario.has_budgets() && scenario.moves_keys;
  if (kind == "members") return scenario.members_change();
  if (kind == "snapshots") return scenario.compaction.interval_entries > 0;
  if (kind == "small-disks") return has_small_disks(scenario);
  if (kind == "leases") return scenario.hunts_leases;
  if (kind == "transactions") return !scenario.transactors.empty();
  if (kind == "queues") return scenario.queue_clients > 0;
  if (std::ranges::count(plot_detail::kPlots, kind, &plot_detail::Plot::name) == 0) {
    return std::nullopt;
  }
  return scenario.plot == kind;
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_PLOTS_HPP
