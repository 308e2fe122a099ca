// What one seed means: the cluster, its weather, and every fault and client operation, all drawn
// before the run begins.
//
// Faults, operations, changes of members and scripts are numbered in one row, in this order: these are the
// decisions that can be switched off one by one (--without), by hand or by the shrinker.
#ifndef SESHAT_TESTS_SIM_SCENARIO_HPP
#define SESHAT_TESTS_SIM_SCENARIO_HPP

#include <algorithm>
#include <array>
#include <cstdint>
#include <iterator>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/format/shard_map.hpp"
#include "seshat/raft.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

// ---- Faults ---------------------------------------------------------------------------------------

enum class FaultKind : std::uint8_t {
  kIsolate,       // one node, both ways; clients still reach it
  kDeaf,          // one node hears nobody
  kMute,          // nobody hears one node
  kCutPair,       // two nodes, both ways: a partial partition
  kOneWay,        // from one node to another
  kSplit,         // two camps
  kFlap,          // the links of one node, on and off
  kLossy,         // most messages are lost
  kSlowNetwork,   // messages take a tenth of a second and more
  kBreakStream,   // streams of one node break and are dialed again
  kKill,          // the process dies; what it wrote stays
  kPowerCut,      // the machine dies; what was not synced is lost from a drawn point on
  kPowerCutAll,   // all machines at once
  kRestart,       // an orderly stop and start
  kPause,         // the process stands still, its clock does not
  kSlowDisk,      // each write and sync takes up to seconds
  kFrozenDisk,    // nothing is written or synced
  kSyncFails,     // the next fsync fails
  kWriteFails,    // the next write fails
  kFullDisk,      // every write fails for a while
  kTransfer,      // a leader hands over
  kWallClock,     // the time of day jumps
  kClientsCut,    // clients lose sight of a node; replies are lost
  kDazed,         // the next node that asks for votes stands still; see draw_dazes
  kSnapshot,      // every node takes a snapshot and keeps it
  kCopyDisks,     // the disks of all machines are copied
  kOldDisk,       // a machine is set back to the last copy of its disk; see old_disks.hpp
  kCutShard,      // the messages of one shard are lost, so it alone loses its majority
  kStuckShard,    // one shard keeps its leader, but its entries reach no follower
  kLargeLost,     // the large messages of one node are lost, as with a wrong MTU; heartbeats pass
  kStreamStalls,  // the streams of one node deliver nothing more, but its heartbeat connections do
};
inline constexpr std::size_t kFaultKinds = 31;
// By draw_kinds
inline constexpr auto kDrawnFaultKinds = static_cast<std::size_t>(FaultKind::kDazed);

inline constexpr std::array<std::string_view, kFaultKinds> kFaultNames = {
    "isolate",          "deaf",         "mute",         "cut pair",
    "one way",          "split",        "flap",         "lossy",
    "slow net",         "break stream", "kill",         "power cut",
    "power cut of all", "restart",      "pause",        "slow disk",
    "frozen disk",      "fsync fails",  "write fails",  "full disk",
    "transfer",         "wall clock",   "clients cut",  "dazed candidate",
    "snapshot",         "copy disks",   "old disk",     "cut shard",
    "stuck shard",      "large lost",   "stream stalls"};

// Whom it meets is found when it comes.
enum class Aim : std::uint8_t { kAnyone, kLeader, kFollower };

struct Fault {
  FaultKind kind = FaultKind::kIsolate;
  Aim aim = Aim::kAnyone;
  std::uint64_t at_us = 0;
  std::uint64_t lasts_us = 0;
  std::uint64_t raw = 0;  // picks nodes, camps, points
  bool resets = false;    // the streams it cuts break at once, as with a firewall that says so
};

inline std::string describe(const Fault& fault) {
  static constexpr const char* kAims[] = {"anyone", "leader", "follower"};
  return std::string(kFaultNames[static_cast<std::size_t>(fault.kind)]) + ", " +
         kAims[static_cast<std::size_t>(fault.aim)] + ", " +
         std::to_string(fault.lasts_us / kMillisecond) + " ms" + (fault.resets ? ", resets" : "");
}

// ---- Clients --------------------------------------------------------------------------------------

enum class ClientAction : std::uint8_t { kGet, kSet, kDelete };

struct ClientOperation {
  ClientAction action = ClientAction::kGet;
  std::uint64_t key = 0;
  std::uint64_t think_us = 0;  // before it
  std::uint64_t raw = 0;       // whether it goes elsewhere than to the leader, and where
};

// What a client with a connection of its own asks for; see transactors.hpp.
enum class ScriptKind : std::uint8_t { kCommand, kTransaction, kWatch };

struct ClientScript {
  ScriptKind kind = ScriptKind::kCommand;
  std::uint64_t family = 0;    // of keys
  std::uint64_t think_us = 0;  // before it
  std::uint64_t raw = 0;       // commands, keys, times to live
};

// ---- Members and logs -----------------------------------------------------------------------------

// What an administrator wants; from whom to whom is found when it comes.
enum class ChangeKind : std::uint8_t {
  kAdd,     // one node more votes
  kLearn,   // ... or only learns
  kRemove,  // one goes, whoever it is
  kRemoveLeader,
  kSwap,    // some go and others come, at once
  kShrink,  // one stays
  kAny,     // everybody's role is drawn
  kWipe,    // one loses its disk; it may join again later
  kDirect,  // one Raft group is changed behind the cluster's back; see administrator.hpp
};
inline constexpr std::size_t kChangeKinds = 9;
inline constexpr std::array<std::string_view, kChangeKinds> kChangeNames = {
    "add", "add a learner", "remove", "remove the leader", "swap", "shrink to one",
    "any", "wipe",          "direct"};

struct MemberChange {
  ChangeKind kind = ChangeKind::kAdd;
  std::uint64_t at_us = 0;
  std::uint64_t raw = 0;
};

// When logs are cut: as raft.snapshot_interval_entries and raft.max_log_size_bytes.
struct Compaction {
  std::uint64_t interval_entries = 0;  // 0: never
  std::uint64_t max_log_size_bytes = 0;
  std::size_t piece_size_bytes = 1000;  // of a snapshot
};

// ---- A scenario -----------------------------------------------------------------------------------

struct NetworkWeather {
  std::uint64_t min_delay_us = 100;
  std::uint64_t max_delay_us = 1000;
  std::uint64_t loss_permille = 0;
  std::uint64_t duplicate_permille = 0;
  std::uint64_t straggler_permille = 0;  // come up to half a second late
  bool in_order = true;                  // as one stream delivers them
  std::uint64_t bytes_per_ms = 0;        // of each link; 0: no limit
};

struct DiskWeather {
  std::uint64_t write_us = 50;
  std::uint64_t min_sync_us = 200;
  std::uint64_t max_sync_us = 3000;
};

struct ClockWeather {
  std::int64_t drift_ppm = 0;
  std::uint64_t boot_ms = 0;        // what it shows when the run begins
  std::int64_t wall_offset_ms = 0;  // of the time of day
};

// The databases of budgets/load.hpp. No other client uses them.
inline constexpr std::uint32_t kCacheDatabase = 4;
inline constexpr std::uint32_t kQuotaDatabase = 5;

struct Scenario {
  std::uint64_t seed = 0;
  std::string_view plot;  // see plots.hpp; empty: none
  std::size_t nodes = 3;
  raft::Config raft;  // but for id, voters, seed
  std::uint64_t request_timeout_secs = 3;
  std::uint64_t client_timeout_us = 4 * kSecond;
  std::size_t restored_tail_size_bytes = 4 << 20;
  bool encode = false;  // messages and stored records go through codec.hpp
  NetworkWeather network;
  DiskWeather disk;
  std::vector<ClockWeather> clocks;
  std::vector<Fault> faults;
  std::uint64_t faults_end_us = 0;
  std::vector<std::vector<ClientOperation>> clients;
  std::uint64_t keys = 3;
  std::uint64_t keys_with_delete = 1;  // the first ones
  bool hunts_leases = false;           // see draw_hunt
  bool hunts_restarts = false;         // see draw_leader_outage
  bool ends_without_power = false;     // all machines lose power at last; nobody writes after
  std::optional<Fault> lasting;        // of a minority, after the others: writes must go on
  std::size_t initial_members = 3;     // nodes 1, 2, ...; the others wait to be let in
  bool auto_promote = true;            // learners that have caught up become voters
  bool auto_joins = false;             // all nodes have the same settings, with cluster.auto_join
  std::optional<std::uint64_t> founder_wiped_at_us;  // while the cluster is being created
  bool forces_changes = false;  // the administrator says FORCE, and awaits no answer
  std::vector<MemberChange> changes;
  Compaction compaction;
  std::uint64_t families = 0;  // of keys, for the next; the last one is a collection
  std::vector<std::vector<ClientScript>> transactors;
  std::uint64_t queue_clients = 0;  // see queues.hpp and consumer_groups.hpp
  bool forwards = false;            // followers send requests to the leader
  std::int64_t max_wall_jump_ms = 30'000;
  RoutingTable routing{};
  std::uint64_t replication_factor = 3;  // of many shards
  std::uint32_t queue_database = 0;      // of `queue_clients`
  bool is_multi_shard = false;           // they send the requests of multi_shard.hpp instead
  bool moves_keys = false;               // see moves/mover.hpp
  std::optional<Fault> permanent;        // see liveness.hpp
  std::size_t move_piece_bytes = 1000;
  std::uint64_t budget_clients = 0;               // see budgets/load.hpp
  std::uint32_t cache_database = kCacheDatabase;  // or 0
  static constexpr std::uint64_t kMostShards = 4;
  // All that the run may have.

  [[nodiscard]] std::vector<GroupId> groups() const {
    std::vector<GroupId> all = routing.data_groups();
    all.insert(all.begin(), kSystemGroup);
    // Further shards take the place of spare ones that lack a majority.
    while (moves_keys && all.size() < 2 * kMostShards + 2) all.push_back(GroupId{all.size()});
    return all;
  }
  // Of turns in which CPU time is short: writes wait for more of them, and members that no majority
  // needs get nothing new.
  std::uint64_t short_of_cpu_permille = 0;
  std::uint64_t other_settings_permille = 0;  // of starts but the first; see machine.hpp
  std::uint64_t starts_within_us = 50 * kMillisecond;

  [[nodiscard]] bool has_budgets() const { return budget_clients > 0; }
  [[nodiscard]] bool members_change() const { return !changes.empty() || permanent; }
  [[nodiscard]] std::size_t first_change() const {
    std::size_t count = faults.size();
    for (const auto& client : clients) count += client.size();
    return count;
  }
  [[nodiscard]] std::size_t first_script() const { return first_change() + changes.size(); }
  [[nodiscard]] std::size_t decisions() const {
    std::size_t count = first_script();
    for (const auto& scripts : transactors) count += scripts.size();
    return count;
  }
};

// Clocks may drift apart by as much as the 0.85 between lease and withholding allows:
// (1 + d) / (1 - d) <= 1 / 0.85.
inline constexpr std::int64_t kMaxDriftPpm = 80'000;

namespace scenario_detail {

inline void draw_raft(Random random, Scenario& scenario) {
  raft::Config& raft = scenario.raft;
  switch (random.below(4)) {
    case 0:
      break;  // the defaults
    case 1:   // as short as withholding allows
      raft.election_timeout_min_ms = 300;
      raft.election_timeout_max_ms = random.between(350, 600);
      raft.lease_ms = 255;
      break;
    case 2:
      raft.heartbeat_interval_ms = 50;
      raft.vote_withhold_ms = 200;
      raft.lease_ms = 170;
      raft.election_timeout_min_ms = random.between(200, 300);
      raft.election_timeout_max_ms = random.between(350, 500);
      break;
    default:
      raft.heartbeat_interval_ms = random.between(50, 150);
      raft.vote_withhold_ms = random.between(300, 500);
      raft.lease_ms = raft.vote_withhold_ms * 85 / 100;
      raft.election_timeout_min_ms = random.between(500, 700);
      raft.election_timeout_max_ms = random.between(700, 1500);
      break;
  }
  raft.lease_reads = !random.chance(150);
  raft.slow_idle_heartbeats = random.chance(500);
  if (random.chance(350)) {  // small bounds: many messages, fetches, back pressure
    raft.max_append_size_bytes = random.scattered(64, 2000);
    raft.max_inflight_size_bytes = random.scattered(200, 8000);
    raft.max_apply_size_bytes = random.scattered(64, 4000);
    raft.applied_tail_size_bytes = random.scattered(1, 4000);
    scenario.restored_tail_size_bytes = random.scattered(1, 4000);
    if (random.chance(300)) raft.max_log_memory_size_bytes = random.scattered(4000, 32000);
  }
}

inline void draw_weather(Random random, Scenario& scenario) {
  NetworkWeather& network = scenario.network;
  network.min_delay_us = 100;
  network.max_delay_us = random.scattered(200, 20 * kMillisecond);
  if (random.chance(500)) network.loss_permille = random.scattered(1, 100);
  if (random.chance(500)) network.duplicate_permille = random.scattered(1, 200);
  if (random.chance(300)) network.straggler_permille = random.scattered(1, 50);
  network.in_order = random.chance(500);
  scenario.disk.write_us = random.scattered(10, 500);
  scenario.disk.max_sync_us = random.scattered(300, 30 * kMillisecond);
  scenario.encode = random.chance(150);
}

inline void draw_clocks(Random random, Scenario& scenario) {
  const bool drifting = random.chance(600);
  for (std::size_t i = 0; i < scenario.nodes; ++i) {
    ClockWeather clock;
    if (drifting) {
      const auto extremes = static_cast<std::int64_t>(random.below(4));
      clock.drift_ppm = extremes == 0   ? kMaxDriftPpm
                        : extremes == 1 ? -kMaxDriftPpm
                                        : static_cast<std::int64_t>(random.below(
                                              2 * static_cast<std::uint64_t>(kMaxDriftPpm))) -
                                              kMaxDriftPpm;
    }
    clock.boot_ms = random.between(1, 1'000'000);
    clock.wall_offset_ms = static_cast<std::int64_t>(random.below(60'000)) - 30'000;
    scenario.clocks.push_back(clock);
  }
}

inline bool is_brief(FaultKind kind) {
  return kind == FaultKind::kKill || kind == FaultKind::kPowerCut ||
         kind == FaultKind::kPowerCutAll || kind == FaultKind::kRestart;
}

inline Fault draw_fault(Random& random, const std::vector<FaultKind>& kinds, std::uint64_t at_us) {
  Fault fault;
  fault.kind = kinds[random.below(kinds.size())];
  const std::uint64_t aim = random.below(10);
  fault.aim = aim < 5 ? Aim::kLeader : aim < 7 ? Aim::kFollower : Aim::kAnyone;
  fault.at_us = at_us;
  fault.lasts_us = random.scattered(is_brief(fault.kind) ? 5 * kMillisecond : 20 * kMillisecond,
                                    is_brief(fault.kind) ? 2 * kSecond : 4 * kSecond);
  fault.raw = random.next();
  fault.resets = random.chance(600);
  return fault;
}

// Each seed knows some kinds of faults only: they reach deeper than a bit of everything.
inline std::vector<FaultKind> draw_kinds(Random& random) {
  std::vector<FaultKind> kinds;
  const std::uint64_t taken_permille = random.chance(300) ? 700 : 250;
  while (kinds.empty()) {
    for (std::size_t kind = 0; kind < kDrawnFaultKinds; ++kind) {
      if (random.chance(taken_permille)) kinds.push_back(static_cast<FaultKind>(kind));
    }
  }
  return kinds;
}

// Now and then one comes on the heels of another: so do their effects meet.
inline void draw_faults(Random random, Scenario& scenario) {
  const std::vector<FaultKind> kinds = draw_kinds(random);
  scenario.faults_end_us = random.between(6, 20) * kSecond;
  const std::uint64_t mean_gap_us = random.scattered(150 * kMillisecond, 2 * kSecond);
  std::uint64_t at_us = 1500 * kMillisecond;
  while (scenario.faults.size() < 60) {
    at_us += random.chance(250) ? random.between(1, 150) * kMillisecond
                                : random.between(mean_gap_us / 4, mean_gap_us * 2);
    if (at_us >= scenario.faults_end_us) break;
    scenario.faults.push_back(draw_fault(random, kinds, at_us));
  }
}

// Who asked for votes takes in at once what came meanwhile: the votes, a client's write, and the leader
// of a later term. So leadership comes, does something, and goes within one turn.
inline void draw_dazes(Random random, Scenario& scenario) {
  std::uint64_t at_us = random.between(1500, 2500) * kMillisecond;
  while (at_us < scenario.faults_end_us) {
    Fault daze;
    daze.kind = FaultKind::kDazed;
    daze.at_us = at_us;
    daze.lasts_us =
        random.between(500, 3000) * scenario.raft.election_timeout_max_ms * kMillisecond / 1000;
    Fault transfer;
    transfer.kind = FaultKind::kTransfer;
    transfer.aim = Aim::kLeader;
    transfer.at_us = at_us + kMillisecond;
    scenario.faults.push_back(daze);
    scenario.faults.push_back(transfer);
    at_us += daze.lasts_us + random.between(500, 2000) * kMillisecond;
  }
}

// Nodes start one after the other, and stop and start again with other settings, from before there is an
// entry on.
inline void draw_settings(Random random, Scenario& scenario) {
  scenario.other_settings_permille = random.between(300, 1000);
  if (random.chance(300)) return;
  scenario.starts_within_us = random.scattered(50 * kMillisecond, 4 * kSecond);
  const std::vector<FaultKind> kinds = {FaultKind::kKill, FaultKind::kRestart,
                                        FaultKind::kPowerCut};
  for (std::uint64_t count = random.between(1, 12); count > 0; --count) {
    Fault fault = draw_fault(random, kinds, random.below(2 * scenario.starts_within_us));
    fault.aim = Aim::kAnyone;
    scenario.faults.push_back(fault);
  }
}

// A minority, or what one node does to the rest, for good.
inline void draw_lasting(Random random, Scenario& scenario) {
  static constexpr FaultKind kLasting[] = {
      FaultKind::kIsolate,  FaultKind::kDeaf,      FaultKind::kMute, FaultKind::kCutPair,
      FaultKind::kOneWay,   FaultKind::kFlap,      FaultKind::kKill, FaultKind::kPause,
      FaultKind::kSlowDisk, FaultKind::kFrozenDisk};
  Fault fault;
  fault.kind = kLasting[random.below(std::size(kLasting))];
  fault.aim = random.chance(700) ? Aim::kLeader : Aim::kAnyone;
  fault.lasts_us = 3600 * kSecond;
  fault.raw = random.next();
  fault.resets = random.chance(500);
  scenario.lasting = fault;
}

// A restarted follower has forgotten that a lease relies on it. That does no harm if the leader reaches
// it before a candidate does. So the leader is cut off or paused while the follower restarts.
inline Fault draw_leader_outage(Random& random, const Fault& restart) {
  static constexpr FaultKind kOutages[] = {FaultKind::kIsolate, FaultKind::kMute,
                                           FaultKind::kPause};
  Fault outage;
  outage.kind = kOutages[random.below(std::size(kOutages))];
  outage.aim = Aim::kLeader;
  outage.at_us = restart.at_us + random.below(restart.lasts_us);
  outage.lasts_us = random.between(100, 250) * kMillisecond;
  outage.raw = random.next();
  return outage;
}

// A lease is in danger only in the few milliseconds between its end and the end of withholding: the
// leader's clock is slow, all others are fast, the rest is quick, and those who lose the leader
// hear of it at once.
inline void draw_hunt(Random random, Scenario& scenario) {
  scenario.hunts_leases = true;
  scenario.raft.lease_reads = true;
  scenario.raft.heartbeat_interval_ms = random.between(30, 120);
  scenario.raft.vote_withhold_ms = 300;
  scenario.raft.lease_ms = 255;
  scenario.raft.election_timeout_min_ms = 300;
  scenario.raft.election_timeout_max_ms = random.between(310, 500);
  scenario.network.max_delay_us = random.scattered(150, 2 * kMillisecond);
  scenario.network.straggler_permille = 0;
  scenario.disk.max_sync_us = random.scattered(250, 2 * kMillisecond);
  const std::uint64_t slow = random.below(scenario.nodes);
  for (std::size_t i = 0; i < scenario.nodes; ++i) {
    scenario.clocks[i].drift_ppm = i == slow ? -kMaxDriftPpm : kMaxDriftPpm;
  }
  static constexpr FaultKind kPool[] = {
      FaultKind::kIsolate, FaultKind::kIsolate,     FaultKind::kMute,        FaultKind::kDeaf,
      FaultKind::kCutPair, FaultKind::kSlowNetwork, FaultKind::kTransfer,    FaultKind::kKill,
      FaultKind::kPause,   FaultKind::kRestart,     FaultKind::kBreakStream, FaultKind::kPowerCut};
  std::vector<FaultKind> kinds;
  while (kinds.size() < 4) kinds.push_back(kPool[random.below(std::size(kPool))]);
  const std::uint64_t plot = random.below(4);
  // Answers that come late, and then a leader that is lost.
  if (plot == 0) kinds = {FaultKind::kSlowNetwork, FaultKind::kIsolate};
  // A follower that the leader can't reach asks the other one, which has just restarted, for its vote.
  // The two are a majority of three nodes. No power cuts: a machine takes longer than a lease to start.
  if (plot == 1) {
    kinds = {FaultKind::kCutPair, FaultKind::kKill, FaultKind::kRestart};
    scenario.hunts_restarts = true;
    scenario.nodes = scenario.initial_members = 3;
    scenario.clocks.resize(3);
  }
  Random outages = random.fork(1);
  scenario.faults.clear();
  std::uint64_t at_us = 1500 * kMillisecond;
  while (at_us < scenario.faults_end_us && scenario.faults.size() < 60) {
    Fault fault = draw_fault(random, kinds, at_us);
    fault.resets = random.chance(800);
    if (plot <= 1) fault.aim = is_brief(fault.kind) ? Aim::kFollower : Aim::kLeader;
    fault.lasts_us = is_brief(fault.kind) ? random.between(1, 60) * kMillisecond
                     : plot == 1          ? random.scattered(400, 3000) * kMillisecond
                                          : random.scattered(100, 1200) * kMillisecond;
    scenario.faults.push_back(fault);
    if (plot == 1 && is_brief(fault.kind)) {
      scenario.faults.push_back(draw_leader_outage(outages, fault));
    }
    at_us += random.chance(400) ? random.between(1, 250) * kMillisecond
                                : random.between(300, 1200) * kMillisecond;
  }
}

inline void draw_clients(Random random, Scenario& scenario) {
  scenario.keys = random.between(2, 8);
  scenario.keys_with_delete = random.below(scenario.keys + 1);
  const std::uint64_t clients = random.between(2, 6);
  const std::uint64_t think_us = random.scattered(5 * kMillisecond, 200 * kMillisecond);
  const std::uint64_t gets_permille = random.between(200, 800);
  for (std::uint64_t c = 0; c < clients; ++c) {
    std::vector<ClientOperation> operations;
    std::uint64_t thought_us = 0;
    while (operations.size() < 160 && thought_us < scenario.faults_end_us) {
      ClientOperation operation;
      operation.key = random.below(scenario.keys);
      operation.action = random.chance(gets_permille) ? ClientAction::kGet : ClientAction::kSet;
      const bool may_delete = operation.key < scenario.keys_with_delete;
      if (may_delete && operation.action == ClientAction::kSet && random.chance(300)) {
        operation.action = ClientAction::kDelete;
      }
      operation.think_us = random.between(think_us / 8, think_us * 2);
      operation.raw = random.next();
      thought_us += operation.think_us;
      operations.push_back(operation);
    }
    scenario.clients.push_back(std::move(operations));
  }
}

// In half of them the clocks are close to each other, so that it shows when a key expires too early or
// too late; in the others all that shows is that what is gone stays gone.
inline void draw_transactors(Random random, Scenario& scenario) {
  scenario.families = random.between(1, 2);
  const std::uint64_t clients = random.between(2, 4);
  const std::uint64_t think_us = random.scattered(20 * kMillisecond, 200 * kMillisecond);
  for (std::uint64_t c = 0; c < clients; ++c) {
    std::vector<ClientScript> scripts;
    std::uint64_t thought_us = 0;
    while (scripts.size() < 100 && thought_us < scenario.faults_end_us) {
      ClientScript script;
      script.kind = static_cast<ScriptKind>(random.below(3));
      script.family = random.below(scenario.families);
      script.think_us = random.between(think_us / 8, think_us * 2);
      script.raw = random.next();
      thought_us += script.think_us;
      scripts.push_back(script);
    }
    scenario.transactors.push_back(std::move(scripts));
  }
  for (std::vector<ClientScript>& scripts : scenario.transactors) {
    for (ClientScript& script : scripts) {
      if ((script.raw >> 50) % 4 == 0) script.family = scenario.families;
    }
  }
  ++scenario.families;
  if (random.chance(500)) return;
  scenario.max_wall_jump_ms = 60;
  for (ClockWeather& clock : scenario.clocks) {
    clock.wall_offset_ms /= 500;
    if (random.chance(700)) clock.drift_ppm /= 20;
  }
}

inline void draw_compaction(Random random, Scenario& scenario) {
  Compaction& compaction = scenario.compaction;
  compaction.interval_entries = random.scattered(1, 60);
  compaction.max_log_size_bytes =
      random.chance(600) ? random.scattered(200, 8000) : std::uint64_t{500'000'000};
  compaction.piece_size_bytes = random.scattered(16, 400);
  scenario.raft.keep_log_for_ms = random.between(scenario.raft.election_timeout_max_ms, 10'000);
  if (random.chance(500)) {  // little in memory, so that it is the disk that knows no more
    scenario.raft.applied_tail_size_bytes = random.scattered(1, 2000);
    scenario.restored_tail_size_bytes = random.scattered(1, 2000);
  }
}

inline void draw_changes(Random random, Scenario& scenario) {
  scenario.auto_promote = random.chance(600);
  const std::uint64_t mean_gap_us = random.scattered(200 * kMillisecond, 4 * kSecond);
  std::uint64_t at_us = 500 * kMillisecond;
  while (scenario.changes.size() < 40) {
    at_us += random.between(mean_gap_us / 4, mean_gap_us * 2);
    if (!scenario.changes.empty() && at_us >= scenario.faults_end_us) break;
    MemberChange change;
    change.kind = static_cast<ChangeKind>(random.below(kChangeKinds));
    if (random.chance(200)) change.kind = ChangeKind::kDirect;
    change.at_us = std::min(at_us, scenario.faults_end_us - 1);
    change.raw = random.next();
    // A disk may be lost only while no other change is under way, which is rare later in a run.
    if (scenario.changes.empty() && (change.raw >> 48) % 4 == 0) change.kind = ChangeKind::kWipe;
    scenario.changes.push_back(change);
  }
}

}  // namespace scenario_detail

// Half of the seeds have members that change, logs that are cut, or both; nearly half, transactions and
// keys that expire; one in ten or so, dazed candidates; half, too little CPU time; a quarter, starts
// with other settings. What they add is drawn from streams of their own: in the others nothing else is.
inline Scenario draw_without_plot(std::uint64_t seed) {
  Scenario scenario;
  scenario.seed = seed;
  Random random = Random(seed).fork(0x5ce);
  const std::uint64_t size = random.below(10);
  scenario.nodes = size < 6 ? 3 : size < 9 ? 5 : 7;
  Random added = Random(seed).fork(0x3e3b);
  const std::uint64_t what = added.below(8);
  const bool members_change = what >= 4 && what <= 6;
  if (members_change) scenario.nodes = added.between(3, 7);
  scenario.initial_members = scenario.nodes;
  if (members_change) {
    scenario.initial_members = added.between(1, std::min<std::size_t>(5, scenario.nodes));
  }
  scenario_detail::draw_raft(random.fork(1), scenario);
  scenario_detail::draw_weather(random.fork(2), scenario);
  scenario_detail::draw_clocks(random.fork(3), scenario);
  scenario_detail::draw_faults(random.fork(4), scenario);
  if (random.chance(300)) scenario_detail::draw_lasting(random.fork(6), scenario);
  scenario.ends_without_power = random.chance(400);
  if (random.chance(250)) scenario_detail::draw_hunt(random.fork(7), scenario);
  scenario_detail::draw_clients(random.fork(5), scenario);
  const bool is_hasty = random.chance(350);  // the node gives up before its clients do
  if (is_hasty) scenario.request_timeout_secs = 1;
  if (!is_hasty && random.chance(500)) {
    scenario.client_timeout_us = random.between(100, 1500) * kMillisecond;
  }
  if (members_change && !scenario.hunts_restarts) {
    scenario_detail::draw_changes(added.fork(1), scenario);
  }
  if (what >= 5) scenario_detail::draw_compaction(added.fork(2), scenario);
  Random transacting = Random(seed).fork(0x7a5a);
  const bool hunts = scenario.hunts_leases;  // its clocks are as they have to be
  if (!hunts && transacting.chance(500)) scenario_detail::draw_transactors(transacting, scenario);
  Random queueing = Random(seed).fork(0x90e0e);
  if (!hunts && queueing.chance(350)) scenario.queue_clients = queueing.between(2, 6);
  scenario.forwards = !hunts && Random(seed).fork(0xf03a).chance(300);
  Random dazing = Random(seed).fork(0xda2e);
  if (!hunts && dazing.chance(125)) scenario_detail::draw_dazes(dazing, scenario);
  Random settings = Random(seed).fork(0x5e77);
  if (!hunts && settings.chance(250)) scenario_detail::draw_settings(settings, scenario);
  Random busy = Random(seed).fork(0x5ba2e);
  if (busy.chance(500)) scenario.short_of_cpu_permille = busy.between(900, 1000);
  return scenario;
}

inline std::string describe(const Scenario& scenario) {
  const auto n = [](std::uint64_t number) { return std::to_string(number); };
  const raft::Config& raft = scenario.raft;
  std::string text = "seed " + n(scenario.seed) + ": " + n(scenario.nodes) + " nodes, heartbeat " +
                     n(raft.heartbeat_interval_ms) + ", election " +
                     n(raft.election_timeout_min_ms) + " .. " + n(raft.election_timeout_max_ms) +
                     ", withholding " + n(raft.vote_withhold_ms) + ", lease " +
                     (raft.lease_reads ? n(raft.lease_ms) : "off") + " ms\n";
  if (!scenario.plot.empty()) text += "plot: " + std::string(scenario.plot) + "\n";
  const NetworkWeather& network = scenario.network;
  text += "network: up to " + n(network.max_delay_us) + " us, lost " + n(network.loss_permille) +
          ", doubled " + n(network.duplicate_permille) + ", late " + n(network.straggler_permille) +
          " of 1000" + (network.in_order ? ", in order\n" : ", in any order\n");
  if (network.bytes_per_ms != 0) text += "links deliver " + n(network.bytes_per_ms) + " kB/s\n";
  text += "disk: a sync takes up to " + n(scenario.disk.max_sync_us) + " us; clocks:";
  for (const ClockWeather& clock : scenario.clocks) text += " " + std::to_string(clock.drift_ppm);
  text += " ppm\n";
  for (std::size_t i = 0; i < scenario.faults.size(); ++i) {
    text += "#" + n(i) + " at " + n(scenario.faults[i].at_us / kMillisecond) +
            " ms: " + describe(scenario.faults[i]) + "\n";
  }
  if (scenario.other_settings_permille > 0) {
    text += "first starts within " + n(scenario.starts_within_us / kMillisecond) +
            " ms; of later ones " + n(scenario.other_settings_permille) +
            " of 1000 have other settings\n";
  }
  if (scenario.short_of_cpu_permille > 0) {
    text += "CPU time is short in " + n(scenario.short_of_cpu_permille) + " of 1000 turns\n";
  }
  if (scenario.compaction.interval_entries > 0) {
    const Compaction& cut = scenario.compaction;
    text += "logs are cut every " + n(cut.interval_entries) + " entries, and above " +
            n(cut.max_log_size_bytes) + " bytes; pieces of snapshots: " + n(cut.piece_size_bytes) +
            " bytes\n";
  }
  if (scenario.members_change()) {
    text += "founders: " + n(scenario.initial_members) +
            (scenario.auto_promote ? "; learners become voters\n" : "\n");
  }
  for (std::size_t i = 0; i < scenario.changes.size(); ++i) {
    text += "#" + n(scenario.first_change() + i) + " at " +
            n(scenario.changes[i].at_us / kMillisecond) + " ms: members, " +
            std::string(kChangeNames[static_cast<std::size_t>(scenario.changes[i].kind)]) + "\n";
  }
  if (scenario.queue_clients > 0) {
    text += n(scenario.queue_clients) + " clients use " +
            (scenario.is_multi_shard ? "several shards at once\n" : "queues and streams\n");
  }
  if (scenario.has_budgets()) {
    text += n(scenario.budget_clients) + " clients use a quota, and a cache in database " +
            n(scenario.cache_database) + "\n";
  }
  if (scenario.forwards) text += "followers forward requests to the leader\n";
  if (scenario.lasting) text += "lasting: " + describe(*scenario.lasting) + "\n";
  if (scenario.permanent)
    text += "permanent, node " + n(1 + scenario.permanent->raw % scenario.nodes) + ": " +
            describe(*scenario.permanent) + "\n";
  std::size_t first = scenario.faults.size();
  for (const auto& client : scenario.clients) {
    text += "#" + n(first) + " .. #" + n(first + client.size()) + ": a client\n";
    first += client.size();
  }
  first = scenario.first_script();
  for (const auto& scripts : scenario.transactors) {
    text += "#" + n(first) + " .. #" + n(first + scripts.size()) + ": a client with transactions\n";
    first += scripts.size();
  }
  return text;
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_SCENARIO_HPP
