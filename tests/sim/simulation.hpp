// One run: a cluster, its clients and its faults, from the first start to the last check.
//
//   faults, clients, changes of members ──> all faults end
//                      ──> a write must commit in time, and the wanted nodes must become members
//                      ──> in some runs, a minority fails again, and writes must continue
//                      ──> all faults end: all members reach the same state ──> linearizable?
//
// The nodes are real; only what surrounds them is simulated:
//
//   Node (node.hpp)      the same class as in the daemon; process.hpp runs its event loop
//     Storage            storage.hpp: a disk (disk.hpp) that loses unsynced data in a power cut
//     Network            streams.hpp, transfers.hpp: packets (network.hpp) that may be lost
//     NodeClock          machine.hpp: clocks with different rates
//   World (world.hpp)    virtual time: a queue of events, run one after the other
//   Checks (checks.hpp)  run after each step of each node (watch.hpp)
//
// Everything runs in one thread and is drawn from one seed: the same seed gives the same run.
//
//   const sim::Result result = sim::run(seed, {});
#ifndef SESHAT_TESTS_SIM_SIMULATION_HPP
#define SESHAT_TESTS_SIM_SIMULATION_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "linearizability/checker.hpp"
#include "seshat/add_ons/script/script_runs.hpp"
#include "sim/administrator.hpp"
#include "sim/budgets/load.hpp"
#include "sim/checks.hpp"
#include "sim/clients.hpp"
#include "sim/cluster.hpp"
#include "sim/consumer_groups.hpp"
#include "sim/faults.hpp"
#include "sim/liveness.hpp"
#include "sim/lost_majority.hpp"
#include "sim/moves/mover.hpp"
#include "sim/multi_shard.hpp"
#include "sim/network_trials.hpp"
#include "sim/node_trials.hpp"
#include "sim/plots.hpp"
#include "sim/queues.hpp"
#include "sim/retrying_clients.hpp"
#include "sim/scenario.hpp"
#include "sim/shard_trials.hpp"
#include "sim/small_disks.hpp"
#include "sim/tallies.hpp"
#include "sim/transactors.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

// Half a million take a second or two. Nearly every history is decided within ten thousand.
inline constexpr std::uint64_t kMaxCheckerSteps = 500'000;

struct Options {
  std::set<std::size_t> without;  // decisions that are switched off
  Trace::Mode trace = Trace::Mode::kOff;
  // For the keys that belong together, before their history counts as undecided.
  std::uint64_t max_checker_steps = kMaxCheckerSteps;
  Recording* recording = nullptr;     // null: the run is not recorded
  std::uint64_t delivers_packet = 0;  // this one will not be lost; 0: none
  // The disk of this node loses all values. Only the comparison between the nodes
  // (node/divergence_detector.hpp) can notice this. 0: none.
  NodeId loses_values = {};
};

struct Result {
  std::optional<std::string> violation;  // what kind
  std::string detail;
  Counters counters;
  std::uint64_t trace_hash = 0;
  std::uint64_t trace_lines = 0;
};

class Simulation final {
 public:
  Simulation(const Scenario& scenario, const Options& options)
      : scenario_(scenario),
        without_(options.without),
        max_checker_steps_(options.max_checker_steps),
        loses_values_(options.loses_values),
        trace_(options.trace),
        world_(scenario.seed, trace_),
        checks_(world_, scenario.initial_members),
        cluster_(world_, scenario_, checks_,
                 {[this](NodeId node) { connections_broke(node); },
                  [this](NodeId node) { faults_.asked_for_votes(node); }}),
        clients_(
            world_, scenario_, without_,
            [this](NodeId node, Request request) { cluster_.serve(node, std::move(request)); }),
        transactors_(world_, scenario_, without_,
                     [this](NodeId node, SessionRequest request) {
                       cluster_.serve(node, std::move(request));
                     }),
        queues_(world_, longest_wait_ms()),
        groups_(world_, longest_wait_ms()),
        multi_shard_(world_),
        retrying_(
            world_, scenario_, scenario_.queue_clients + scenario_.budget_clients,
            [this](std::size_t client, Random& random) {
              if (client >= scenario_.queue_clients)
                return budgets_.draw(client - scenario_.queue_clients, random);
              if (scenario_.moves_keys && client >= 2) return bank_.draw(random);
              if (scenario_.is_multi_shard) return multi_shard_.draw(client, random);
              if (random.chance(200)) return tallies_.draw(random);
              return random.chance(350) ? groups_.draw(client, random)
                                        : queues_.draw(client, random);
            },
            [this](NodeId node, SessionRequest request) {
              cluster_.serve(node, std::move(request));
            }),
        faults_(world_, scenario_, cluster_, clients_, transactors_, retrying_),
        administrator_(world_, scenario_, checks_, cluster_) {
    if (scenario_.has_budgets()) checks_.audit_budgets();
    cluster_.packets().save(options.delivers_packet);
    if (options.recording == nullptr) return;
    world_.record(*options.recording, [this] { cluster_.record_states(); });
  }
  Simulation(const Simulation&) = delete;
  Simulation& operator=(const Simulation&) = delete;

  [[nodiscard]] Result run();

 private:
  void play();
  void schedule_decisions();
  void lose_values();
  void lose_majorities();
  void begin_permanent_fault();
  void begin_last(std::size_t number, const Fault& fault);
  void calm();
  void connections_broke(NodeId node) {
    clients_.connections_broke(node);
    transactors_.connections_broke(node);
    retrying_.connections_broke(node);
  }
  void read_all();
  void read_from_shard(const std::string& key);
  [[nodiscard]] resp::Value ask(const std::vector<std::string>& words, std::uint32_t database);
  void ask_until_answered(const std::vector<std::string>& words, std::uint32_t database,
                          const std::shared_ptr<std::optional<resp::Value>>& reply);
  void check_end();
  // Half the timeout of the clients, so that most blocking commands end with a reply.
  [[nodiscard]] std::uint64_t longest_wait_ms() const {
    return scenario_.client_timeout_us / 2 / kMillisecond;
  }

  // Liveness
  void expect_write(const char* when);
  void expect_write(const std::string& key, const char* when);
  void probe(Request request, const std::shared_ptr<std::optional<Reply>>& done,
             std::uint64_t turn);
  void expect_members();
  void expect_end_of_moves();
  void check_budgets();
  void expect_settled_budgets();
  void expect_convergence();
  [[nodiscard]] bool converged(GroupId group) const;
  [[nodiscard]] bool minority_may_break() const;
  void expect_voters();
  [[nodiscard]] bool all_may_vote() const;
  [[nodiscard]] std::uint64_t patience_us() const {
    return 5 * kSecond + 12 * scenario_.raft.election_timeout_max_ms * kMillisecond;
  }

  Scenario scenario_;
  std::set<std::size_t> without_;
  std::uint64_t max_checker_steps_;
  NodeId loses_values_;
  Trace trace_;
  World world_;
  Checks checks_;
  Cluster cluster_;
  Clients clients_;
  Transactors transactors_;
  Queues queues_;
  ConsumerGroups groups_;
  Tallies tallies_;
  MultiShardLoad multi_shard_;
  RetryingClients retrying_;
  Faults faults_;
  Administrator administrator_;
  Bank bank_{world_};
  BudgetLoad budgets_{world_, scenario_};
  Mover mover_{world_, scenario_, cluster_};
  bool is_calm_ = false;
  std::uint64_t probes_ = 0;
  test::History final_reads_;
};

inline Result run(std::uint64_t seed, const Options& options) {
  Simulation simulation(draw_scenario(seed), options);
  return simulation.run();
}

// ---- The course of a run ------------------------------------------------------------------------------

// The interpreter remembers which scripts write, and requests take another way then. A run must not
// depend on those before it in the same process.
inline void forget_scripts() {
#ifdef SESHAT_WITH_LUA
  script::Interpreter& lua = script_commands::thread_local_interpreter();
  std::destroy_at(&lua);
  std::construct_at(&lua);
#endif
}

inline Result Simulation::run() {
  forget_scripts();
  Result result;
  try {
    play();
  } catch (const Violation& violation) {
    result.violation = violation.kind;
    result.detail = violation.what();
    if (world_.tracing()) world_.trace("!", violation.what());
    if (Recording* recording = world_.recording()) {
      recording->violation(world_.now_us(), violation.kind, violation.what(), violation.group);
    }
  }
  result.counters = world_.counters();
  result.counters.changing = scenario_.members_change() ? 1 : 0;
  result.counters.simulated_us = world_.now_us();
  result.trace_hash = trace_.hash();
  result.trace_lines = trace_.lines();
  return result;
}

inline void Simulation::play() {
  const auto never = [] { return false; };
  cluster_.start_founders();
  schedule_decisions();
  clients_.start();
  transactors_.start();
  retrying_.start();
  if (scenario_.moves_keys) mover_.start();
  // A recovered node must take writes in database 0, which a budget may refuse.
  if (scenario_.moves_keys && !scenario_.permanent && scenario_.cache_database != 0)
    lose_majorities();
  world_.run_until(scenario_.faults_end_us, never);
  calm();
  if (scenario_.permanent) begin_permanent_fault();
  clients_.stop();
  transactors_.stop();
  retrying_.stop();
  mover_.stop();
  if (scenario_.permanent) {
    const NodeId victim{1 + scenario_.permanent->raw % scenario_.nodes};
    Liveness liveness(world_, scenario_, cluster_, checks_, patience_us());
    liveness.check_data();
    administrator_.leave_out(victim);
    liveness.check_leave(victim);
    calm();
  }
  if (scenario_.moves_keys) expect_end_of_moves();
  expect_write("after all was mended");
  world_.run_until(world_.now_us() + scenario_.client_timeout_us + kSecond,
                   [this] { return clients_.idle() && transactors_.idle() && retrying_.idle(); });
  if (scenario_.members_change()) expect_members();
  if (scenario_.has_budgets()) check_budgets();
  if (scenario_.lasting && minority_may_break()) {
    expect_voters();
    begin_last(scenario_.decisions(), *scenario_.lasting);
    expect_write("while a minority is broken");
    world_.run_until(world_.now_us() + 3 * kSecond, never);
    expect_write("while a minority stays broken");
    calm();
  }
  expect_convergence();
  if (scenario_.ends_without_power) {
    Fault fault;
    fault.kind = FaultKind::kPowerCutAll;
    fault.lasts_us = kSecond;
    begin_last(scenario_.decisions() + 1, fault);
    calm();
    expect_convergence();
  }
  read_all();
  const auto asked = [this](const std::vector<std::string>& words) {
    return ask(words, scenario_.queue_database);
  };
  if (scenario_.is_multi_shard) {
    multi_shard_.read_all(asked);
    ShardTrials trials(world_, scenario_, cluster_, patience_us());
    trials.fill_log();
    trials.hold_back_preferred_leader();
    trials.delay_decision(asked);
  } else if (scenario_.queue_clients > 0) {
    queues_.check(asked);
    groups_.check(asked);
    tallies_.check(asked);
  }
  if (scenario_.moves_keys) {
    const auto in_database_0 = [this](const std::vector<std::string>& words) {
      return ask(words, 0);
    };
    bank_.read_all(in_database_0);
    mover_.check(in_database_0);
  }
  if (scenario_.has_budgets())
    budgets_.read_all([this](const auto& words) { return ask(words, kQuotaDatabase); });
  check_end();
  if (has_small_disks(scenario_)) SmallDisks(world_, scenario_, cluster_, patience_us()).run();
  if (scenario_.network.bytes_per_ms != 0) try_burst(world_, scenario_, cluster_);
  if (scenario_.replication_factor > 1) {
    if (scenario_.plot == "clones") NodeTrials(world_, scenario_, cluster_).start_clones();
    if (scenario_.plot == "sick-leader") NodeTrials(world_, scenario_, cluster_).sicken_leader();
    if (scenario_.plot == "old-leader") NodeTrials(world_, scenario_, cluster_).set_back_leader();
  }
  if (scenario_.auto_joins) try_lost_founders(world_, scenario_, cluster_);
}

// It begins while the clients and the mover work, as soon as each group can spare a node.
inline void Simulation::begin_permanent_fault() {
  const auto can_spare = [this] {
    return std::ranges::all_of(
               cluster_.groups(),
               [this](GroupId id) { return checks_.members(id).voters.size() >= 3; }) &&
           all_may_vote();
  };
  world_.run_until(world_.now_us() + patience_us(), can_spare);
  must(can_spare(), "no progress", [this] { return "a group lacks voters" + cluster_.states(); });
  begin_last(scenario_.decisions(), *scenario_.permanent);
  world_.run_until(world_.now_us() + kSecond, [] { return false; });
}

inline void Simulation::lose_majorities() {
  Random random = world_.random(0x105e);
  for (int i = 0; i < 4; ++i) {
    world_.at(
        random.below(scenario_.faults_end_us),
        [this, node = NodeId{random.between(1, scenario_.nodes)}] {
          LostMajority(scenario_, cluster_.machine(node).disk.durable()).run(world_.counters());
        });
  }
}

// Deletes the values of all keys, but leaves their expiry times in the index, as a damaged disk
// may.
inline void Simulation::lose_values() {
  checks_.leave_to_others(loses_values_);
  Disk& disk = cluster_.machine(loses_values_).disk;
  const GroupImage& group = disk.written().groups.at(kFirstDataGroup);
  Mutation loss;
  loss.applied = Mutation::Applied{kFirstDataGroup, {}, group.applied};
  for (const auto& [row, value] : group.records) {
    if (row[0] == kValueRowPrefix) loss.applied->changes.emplace_back(row, std::nullopt);
  }
  disk.apply(std::move(loss));
}

inline void Simulation::schedule_decisions() {
  if (loses_values_ != NodeId{}) {
    world_.at(scenario_.faults_end_us / 2, [this] { lose_values(); });
  }
  for (std::size_t i = 0; i < scenario_.faults.size(); ++i) {
    if (without_.contains(i)) continue;
    world_.at(scenario_.faults[i].at_us, [this, i] { faults_.begin(i, scenario_.faults[i]); });
  }
  if (!scenario_.members_change()) return;
  if (std::ranges::count(scenario_.changes, ChangeKind::kDirect, &MemberChange::kind) != 0) {
    checks_.allow_direct_changes();
  }
  administrator_.start();
  for (std::size_t i = 0; i < scenario_.changes.size(); ++i) {
    if (without_.contains(scenario_.first_change() + i)) continue;
    world_.at(scenario_.changes[i].at_us, [this, i] {
      if (!is_calm_) administrator_.begin(scenario_.changes[i]);
    });
  }
}

inline void Simulation::begin_last(std::size_t number, const Fault& fault) {
  faults_.disturb();
  cluster_.disturb();
  faults_.begin(number, fault);
}

inline void Simulation::calm() {
  is_calm_ = true;
  cluster_.calm();
  administrator_.calm();
  faults_.calm();
}

// What was acknowledged is there.
inline void Simulation::read_all() {
  const auto read = [this](const std::string& key, const std::vector<std::string>& words,
                           std::uint32_t database) {
    test::HistoryOperation operation;
    operation.key = key;
    operation.called = world_.now_us();
    must(test::note_answer(ask(words, database), operation), "reply", "to the last " + words[0]);
    operation.returned = world_.now_us();
    final_reads_.push_back(operation);
  };
  for (std::uint64_t i = 0; i < scenario_.keys; ++i) {
    const std::string key = "k" + std::to_string(i);
    scenario_.routing.is_database_sharded(0) ? read_from_shard(key) : read(key, {"GET", key}, 0);
  }
  for (std::uint64_t family = 0; family < scenario_.families; ++family) {
    for (const char name : test::kFamilyKeys) {
      const std::string key = test::family_key(family_name(family), name);
      read(key, test::read_command(key, family_type(scenario_, family)).words,
           family_database(scenario_, family));
    }
  }
}

inline void Simulation::read_from_shard(const std::string& key) {
  test::HistoryOperation operation;
  operation.key = key;
  operation.called = world_.now_us();
  const auto reply = std::make_shared<std::optional<Reply>>();
  probe({ClientAction::kGet, key, {}, 0, 0, {}}, reply, ++probes_ * 1000);
  world_.run_until(world_.now_us() + patience_us(), [reply] { return reply->has_value(); });
  must(reply->has_value(), "no progress", "GET is not answered");
  operation.returned = world_.now_us();
  operation.absent = !(*reply)->value;
  operation.value = (*reply)->value.value_or("");
  final_reads_.push_back(operation);
}

// Sends a read after the faults have ended, and returns the answer.
inline resp::Value Simulation::ask(const std::vector<std::string>& words, std::uint32_t database) {
  const auto reply = std::make_shared<std::optional<resp::Value>>();
  ask_until_answered(words, database, reply);
  world_.run_until(world_.now_us() + patience_us(), [reply] { return reply->has_value(); });
  must(reply->has_value(), "no progress", [&] { return words[0] + " is not answered"; });
  return **reply;
}

// The weather stays: a few late packets can cost a leader its majority even now.
inline void Simulation::ask_until_answered(
    const std::vector<std::string>& words, std::uint32_t database,
    const std::shared_ptr<std::optional<resp::Value>>& reply) {
  constexpr std::uint64_t kPauseUs = 40 * kMillisecond;
  const auto again = [this, words, database, reply] {
    world_.after(kPauseUs,
                 [this, words, database, reply] { ask_until_answered(words, database, reply); });
  };
  const raft::Raft* leading =
      cluster_.leader_of((scenario_.moves_keys ? RoutingTable(checks_.map()) : scenario_.routing)
                             .shard_of(database, slot_of(words[1])));
  if (leading == nullptr) return again();
  SessionRequest request;
  request.client = 1'000'000;
  request.connection = ++probes_;
  request.opens = true;
  request.database = database;
  if (scenario_.moves_keys || scenario_.is_multi_shard || scenario_.has_budgets())
    request.max_transaction_bytes = 1 << 20;
  request.bytes = test::bytes_of(words);
  request.replies = 1;
  request.answer = [reply, again](const SessionReply& answer) {
    if (answer.broken || answer.replies[0].kind == resp::Kind::kError) return again();
    *reply = answer.replies[0];
  };
  cluster_.serve(leading->id(), std::move(request));
}

inline void Simulation::check_end() {
  const bool is_confirmed = std::ranges::any_of(cluster_.places(), [](const auto& place) {
    return place->process &&
           place->process->node().components().divergence_detector.confirmed_index(
               kFirstDataGroup) != Index{};
  });
  if (is_confirmed) ++world_.counters().confirmed;
  const test::LinearizabilityChecker checker(max_checker_steps_, cluster_.leader_time());
  test::History history = clients_.history();
  const test::History& transactions = transactors_.history();
  history.insert(history.end(), transactions.begin(), transactions.end());
  history.insert(history.end(), multi_shard_.history().begin(), multi_shard_.history().end());
  history.insert(history.end(), bank_.history().begin(), bank_.history().end());
  history.insert(history.end(), budgets_.history().begin(), budgets_.history().end());
  history.insert(history.end(), final_reads_.begin(), final_reads_.end());
  const test::Verdict verdict = checker.check(history);
  if (verdict.gave_up) ++world_.counters().undecided;
  must(verdict.linearizable, "not linearizable", "key " + verdict.key + "\n" + verdict.story);
}

// ---- Liveness -----------------------------------------------------------------------------------------------

// The hash tags select one of three shards each.
inline void Simulation::expect_write(const char* when) {
  if (!scenario_.routing.is_database_sharded(0)) return expect_write("probe", when);
  for (const char* key : {"probe{k0}", "probe{k1}", "probe{k2}"}) expect_write(key, when);
}

inline void Simulation::expect_write(const std::string& key, const char* when) {
  const auto reply = std::make_shared<std::optional<Reply>>();
  probe({ClientAction::kSet, key, {}, 0, 0, {}}, reply, ++probes_ * 1000);
  world_.run_until(world_.now_us() + patience_us(), [reply] { return reply->has_value(); });
  must(reply->has_value(), "no progress",
       std::string("no write committed within ") + std::to_string(patience_us() / kMillisecond) +
           " ms " + when);
}

// Asks node after node.
inline void Simulation::probe(Request request, const std::shared_ptr<std::optional<Reply>>& done,
                              std::uint64_t turn) {
  if (*done) return;
  request.value = "p" + std::to_string(turn);
  request.connection = turn;
  request.answer = [done](const Reply& reply) {
    if (!*done && reply.kind == Reply::Kind::kDone) *done = reply;
  };
  cluster_.serve(NodeId{1 + turn % scenario_.nodes}, request);
  world_.after(40 * kMillisecond, [this, request, done, turn] { probe(request, done, turn + 1); });
}

// Without faults, the cluster must get the wanted members, and each of them must catch up.
inline void Simulation::expect_members() {
  world_.run_until(world_.now_us() + 4 * patience_us(), [this] { return administrator_.done(); });
  must(administrator_.done(), "no progress", [this] {
    return "the members are not those wanted" + cluster_.states() + "\n  " + administrator_.tell();
  });
  expect_convergence();
}

inline void Simulation::expect_end_of_moves() {
  world_.run_until(world_.now_us() + patience_us(),
                   [this] { return retrying_.idle() && mover_.has_no_transactions(); });
  must(mover_.has_no_transactions(), "no progress",
       [this] { return "a transaction stays open" + cluster_.states(); });
  world_.run_until(world_.now_us() + 12 * patience_us(),
                   [this] { return !has_pending_key_moves(checks_.map()); });
  must(!has_pending_key_moves(checks_.map()), "no progress",
       [this] { return "keys are still moving" + cluster_.states(); });
}

// Without faults, a change of a budget must also succeed, and take effect.
inline void Simulation::check_budgets() {
  expect_settled_budgets();
  const std::uint32_t cache = scenario_.cache_database;
  for (const resp::Value& budget : ask({"SESHAT.BUDGET", "LIST"}, cache).elements) {
    if (budget.elements[0].integer == cache && budget.elements[2].text == "noeviction")
      (void)ask({"SESHAT.BUDGET", "DEL", std::to_string(cache)}, cache);
  }
  (void)ask({"SESHAT.BUDGET", "SET", std::to_string(cache), "16kb", "volatile-lru"}, cache);
  expect_settled_budgets();
}

// All shards must have the same settings, and each cache must get within its budget.
inline void Simulation::expect_settled_budgets() {
  const std::uint64_t deadline_us = world_.now_us() + patience_us();
  while (!checks_.unsettled_budgets().empty()) {
    must(world_.now_us() < deadline_us, "no progress",
         [this] { return checks_.unsettled_budgets() + cluster_.states(); });
    world_.run_until(world_.now_us() + 100 * kMillisecond, [] { return false; });
  }
}

// Of fewer than three voters none can be spared.
inline bool Simulation::minority_may_break() const {
  for (const GroupId group : cluster_.groups()) {
    const raft::Configuration& members = checks_.members(group);
    if (members.is_joint() || members.voters.size() < 3) return false;
    // A minority of all nodes may be the majority of a shard.
    const bool is_on_all = members.voters.size() == checks_.members(kSystemGroup).voters.size();
    if (group > kFirstDataGroup && !is_on_all) return false;
  }
  return true;
}

// A founder that starts late can't vote before the record of the members names it. Until then, no
// other member may fail.
inline void Simulation::expect_voters() {
  if (all_may_vote()) return;
  world_.run_until(world_.now_us() + patience_us(), [this] { return all_may_vote(); });
  must(all_may_vote(), "no progress",
       [this] { return "a voter is not let vote" + cluster_.states(); });
}

inline bool Simulation::all_may_vote() const {
  return std::all_of(cluster_.places().begin(), cluster_.places().end(), [this](const auto& node) {
    const auto may_vote = [&](GroupId group) {
      const std::vector<NodeId>& voters = checks_.members(group).voters;
      const bool votes = std::find(voters.begin(), voters.end(), node->machine.id) != voters.end();
      return !votes || (node->process && node->process->raft(group).may_vote());
    };
    return std::ranges::all_of(cluster_.groups(), may_vote);
  });
}

inline bool Simulation::converged(GroupId group) const {
  const raft::Raft* leading = cluster_.leader_of(group);
  if (leading == nullptr || leading->configuration().is_joint()) return false;
  for (const auto& node : cluster_.places()) {
    if (!leading->configuration().has(node->machine.id)) {
      const bool is_active = checks_.members(kSystemGroup).is_voter(node->machine.id);
      if (group <= kFirstDataGroup || !is_active || !node->process) continue;
      const raft::Raft& former = node->process->raft(group);
      if (!former.is_empty() && former.last_applied() != Index{}) return false;
      continue;
    }
    if (!node->process) return false;
    const raft::Raft& raft = node->process->raft(group);
    if (raft.last_applied() != leading->last_applied() || raft.leader() != leading->id() ||
        raft.is_installing() || raft.last_applied() != raft.log().last_index()) {
      return false;
    }
  }
  return true;
}

inline void Simulation::expect_convergence() {
  const auto all = [this] {
    return std::ranges::all_of(cluster_.groups(),
                               [this](GroupId group) { return converged(group); });
  };
  world_.run_until(world_.now_us() + patience_us() + 5 * kSecond, all);
  must(all(), "no progress",
       [this] { return "the nodes do not come to the same state" + cluster_.states(); });
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_SIMULATION_HPP
