// Puts one shard in trouble after all other faults have ended, and checks how the cluster reacts.
#ifndef SESHAT_TESTS_SIM_SHARD_TRIALS_HPP
#define SESHAT_TESTS_SIM_SHARD_TRIALS_HPP

#include <algorithm>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "linearizability/commands.hpp"
#include "sim/cluster.hpp"
#include "sim/question.hpp"
#include "sim/queues.hpp"
#include "sim/scenario.hpp"
#include "sim/sessions.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

class ShardTrials {
 public:
  ShardTrials(World& world, const Scenario& scenario, Cluster& cluster, std::uint64_t patience_us)
      : world_(world),
        scenario_(scenario),
        cluster_(cluster),
        patience_us_(patience_us),
        database_(static_cast<std::uint32_t>(1 + world.random(0x7a1a).below(3))),
        shard_(scenario.routing.shard_of(database_, 0)) {}

  // The log of a leader is full, and nothing commits. The node must still serve the other shards.
  void fill_log();
  // The preferred leader returns, but gets no entries. It must lead only after it has caught up.
  void hold_back_preferred_leader();
  // The decision of an MSET stays in its leader's log until the client has an error. It may still
  // commit, so the error must not say that nothing was done. `ask` uses database 0.
  void delay_decision(const Ask& ask);

 private:
  using FutureReply = std::shared_ptr<std::optional<resp::Value>>;

  [[nodiscard]] NodeId await_leader();
  [[nodiscard]] FutureReply send(NodeId node, std::uint32_t database,
                                 const std::vector<std::string>& words);
  void expect_write(NodeId node, std::uint32_t database, const std::string& when);

  World& world_;
  const Scenario& scenario_;
  Cluster& cluster_;
  const std::uint64_t patience_us_;
  const std::uint32_t database_;  // a whole one in `shard_`
  const GroupId shard_;
  std::uint64_t clients_ = 2'000'000;  // others have lower numbers
};

inline void ShardTrials::fill_log() {
  const NodeId leader = await_leader();
  const ShardFault fault{shard_, ShardFault::kEntries};
  cluster_.begin(fault);
  (void)send(leader, database_,
             {"SET", "trial", std::string(scenario_.raft.max_log_memory_size_bytes, 'x')});
  // Rarely, a lost message or a handover prevents that. The mutant stuck-shard-pauses-all shows
  // that the trial works.
  world_.run_until(world_.now_us() + kSecond,
                   [&] { return cluster_.process(leader)->raft(shard_).log_is_full(); });
  expect_write(leader, database_ + 1, "while the log of another shard is full");
  cluster_.end(fault);
  expect_write(leader, database_, "after the log was full");
}

inline void ShardTrials::hold_back_preferred_leader() {
  constexpr std::uint64_t kSteadyUs =
      PreferredLeaderEnforcer::kMinHealthyBeforeTransferMs * kMillisecond;
  const Topology topology = cluster_.process(await_leader())->node().status_view().topology();
  const NodeId preferred =
      std::ranges::find(topology.shards, shard_, &ClusterShard::id)->preferred_leader;
  const ShardFault fault{shard_, ShardFault::kEntries, preferred};
  cluster_.begin(fault);
  cluster_.end_process(preferred);
  cluster_.reset_connections(preferred);
  expect_write(cluster_.others(preferred).front(), database_, "without the preferred leader");
  // A missing write counts as lag only after twice PreferredLeaderEnforcer::kMaxLagMs.
  world_.run_until(world_.now_us() + 5 * kSecond, [] { return false; });
  cluster_.try_start(preferred);
  const auto hands_over = [this] {
    const raft::Raft* leader = cluster_.leader_of(shard_);
    return leader != nullptr && leader->transferring();
  };
  world_.run_until(world_.now_us() + kSteadyUs + 3 * kSecond, hands_over);
  must(!hands_over(), "early handover", "to a preferred leader that has not caught up");
  cluster_.end(fault);
  const auto leads = [&] { return cluster_.process(preferred)->raft(shard_).is_leader(); };
  world_.run_until(world_.now_us() + 3 * kSteadyUs + patience_us_, leads);
  must(leads(), "no progress", "the preferred leader does not get its shard back");
}

inline void ShardTrials::delay_decision(const Ask& ask) {
  const NodeId node = await_leader();
  const ShardFault fault{std::ranges::max(scenario_.routing.shards()), ShardFault::kEntries};
  cluster_.begin(fault);
  const FutureReply reply =
      send(node, 0, {"MSET", "late{k0}", "v", "late{k1}", "v", "late{k2}", "v"});
  world_.run_until(world_.now_us() + patience_us_, [reply] { return reply->has_value(); });
  cluster_.end(fault);
  must(reply->has_value(), "no progress", "MSET is not answered while a shard is stuck");
  const std::string& text = (*reply)->text;
  must(text != "OK", "lost write", "MSET was acknowledged before its decision could commit");
  const std::int64_t keys = ask({"EXISTS", "late{k0}", "late{k1}", "late{k2}"}).integer;
  must(keys == 0 || (keys == 3 && is_unknown(text)), "false error",
       "MSET wrote " + std::to_string(keys) + " of 3 keys, and replied: " + text);
}

inline NodeId ShardTrials::await_leader() {
  const auto is_led = [this] { return cluster_.leader_of(shard_) != nullptr; };
  world_.run_until(world_.now_us() + patience_us_, is_led);
  must(is_led(), "no progress", "a shard has no leader");
  return cluster_.leader_of(shard_)->id();
}

// Sends a command on a new connection.
inline ShardTrials::FutureReply ShardTrials::send(NodeId node, std::uint32_t database,
                                                  const std::vector<std::string>& words) {
  const auto future = std::make_shared<std::optional<resp::Value>>();
  SessionRequest request;
  request.client = request.connection = ++clients_;
  request.opens = true;
  request.database = database;
  request.max_transaction_bytes = 1U << 20;
  request.bytes = test::bytes_of(words);
  request.replies = 1;
  request.answer = [future](const SessionReply& reply) {
    if (!reply.broken) *future = reply.replies[0];
  };
  cluster_.serve(node, std::move(request));
  return future;
}

inline void ShardTrials::expect_write(NodeId node, std::uint32_t database,
                                      const std::string& when) {
  for (const std::uint64_t end_us = world_.now_us() + patience_us_; world_.now_us() < end_us;) {
    const FutureReply reply = send(node, database, {"SET", "trial", "v"});
    const auto is_done = [reply] { return *reply && (*reply)->text == "OK"; };
    world_.run_until(world_.now_us() + kSecond, is_done);
    if (is_done()) return;
  }
  throw Violation("no progress", "no write committed " + when);
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_SHARD_TRIALS_HPP
