// Trials at the end of a run, when the cluster is healthy: nodes are copied, or a leader falls sick
// or is set back.
#ifndef SESHAT_TESTS_SIM_NODE_TRIALS_HPP
#define SESHAT_TESTS_SIM_NODE_TRIALS_HPP

#include <iterator>
#include <memory>
#include <string>
#include <vector>

#include "sim/cluster.hpp"

namespace seshat::sim {

class NodeTrials {
 public:
  NodeTrials(World& world, const Scenario& scenario, Cluster& cluster)
      : world_(world), scenario_(scenario), cluster_(cluster) {}

  // Copies of all nodes start, under their own names or those of the originals. Then the followers
  // fail. A write that commits now is lost with the copies; the checks of each commit find that.
  void start_clones() {
    for (const auto& place : cluster_.places()) {
      const NodeId id = place->machine.id;
      const std::string addr =
          has_own_names_ ? "node" + std::to_string(id.value) + ".staging:7379" : node_addr(id);
      place->clone =
          std::make_unique<Clone>(world_, scenario_, cluster_.packets(), place->machine, addr);
    }
    (void)write_for(3 * kSecond);
    if (!has_own_names_ || random_.chance(500)) {
      for (const auto& place : cluster_.places()) place->clone->start();
      (void)write_for(3 * kSecond);
    }
    const std::vector<NodeId> followers = cluster_.others(leader().id());
    for (const NodeId id : followers) {
      kill(id);
      cluster_.at(id).clone->start();
    }
    must(write_for(6 * kSecond) == 0, "lost write", "copies have acknowledged a write");
    for (const NodeId id : followers) cluster_.try_start(id);
    must(write(8 * kSecond), "no progress", "after the copies have started");
  }

  // One of four faults. A leader must go if the others can do better, and stay otherwise.
  void sicken_leader() {
    for (const auto& place : cluster_.places()) {  // they forget who has failed as a leader
      kill(place->machine.id);
      cluster_.try_start(place->machine.id);
    }
    world_.run_until(world_.now_us() + 25 * kSecond, [] { return false; });
    must(write(kSecond), "no progress", "after a restart");
    const std::uint64_t fault = random_.below(4);
    if (fault == 0) return slow_down_all_disks();
    if (fault == 1) return slow_down_leader_disk();
    if (fault == 2 && scenario_.network.bytes_per_ms != 0) {
      cluster_.packets().stall_streams(leader().id());
    } else {
      cluster_.packets().lose_large(leader().id(), 1);
    }
    must(write(5 * kSecond), "stuck leader", [this] { return cluster_.states(); });
  }

  // A minority is down and misses a write. The leader then returns with a disk from before that
  // write, and the minority returns, too. Together they could elect a leader that lacks the write.
  // The other nodes must prevent that: they report their last commit as soon as they lose the leader.
  void set_back_leader() {
    (void)write_for(2 * kSecond);
    must(write(5 * kSecond), "no progress", "before the disks are copied");
    cluster_.copy_disks();
    const NodeId old_leader = leader().id();
    std::vector<NodeId> absent = cluster_.others(old_leader);
    const std::vector witnesses(absent.begin() + std::ssize(absent) / 2, absent.end());
    absent.resize(absent.size() / 2);
    for (const NodeId id : absent) kill(id);
    must(write(5 * kSecond), "no progress", "while a minority is down");
    const Index last_write = leader().commit_index();
    world_.run_until(world_.now_us() + 5 * kSecond, [&] {
      return cluster_.process(witnesses.front())->raft(shard_).commit_index() >= last_write;
    });
    cluster_.set_back(old_leader, OldDisks::Votes::kDelivered);
    cluster_.try_start(old_leader);
    for (const NodeId id : absent) cluster_.try_start(id);
    // A witness would usually win the election, so its Raft messages are lost. Its status arrives.
    for (const NodeId id : witnesses) cluster_.begin({shard_, ShardFault::kMessages, {}, id});
    (void)write_for(2 * kSecond);
    for (const NodeId id : witnesses) cluster_.end({shard_, ShardFault::kMessages, {}, id});
    must(write(8 * kSecond), "no progress", [this] { return cluster_.states(); });
  }

 private:
  void slow_down_all_disks() {
    const Term term = leader().current_term();
    const std::uint64_t delay_us = random_.scattered(50 * kMillisecond, 3 * kSecond);
    for (const auto& place : cluster_.places()) place->machine.disk.sync_delay_us = delay_us;
    must(write_for(20 * kSecond) > 0 && leader().current_term() == term, "wandering leader",
         "all disks need " + std::to_string(delay_us) + " us");
  }
  void slow_down_leader_disk() {
    cluster_.machine(leader().id()).disk.sync_delay_us = random_.between(300, 900) * kMillisecond;
    (void)write_for(8 * kSecond);
    for (int i = 0; i < 20; ++i) {
      must(write(200 * kMillisecond), "slow leader", [this] { return cluster_.states(); });
      (void)write_for(kSecond);
    }
  }
  void kill(NodeId id) {
    cluster_.end_process(id);
    cluster_.reset_connections(id);
  }
  [[nodiscard]] const raft::Raft& leader() const {
    must(cluster_.leader_of(shard_) != nullptr, "no leader", [this] { return cluster_.states(); });
    return *cluster_.leader_of(shard_);
  }
  // Sends the leader ten writes a second, until `enough` are acknowledged. Returns their number.
  [[nodiscard]] std::uint64_t write_for(std::uint64_t duration_us,
                                        std::uint64_t enough = UINT64_MAX) {
    const auto done = std::make_shared<std::uint64_t>(0);
    for (const std::uint64_t end_us = world_.now_us() + duration_us;
         world_.now_us() < end_us && *done < enough;) {
      Request request{ClientAction::kSet, "trial", "v", 0, 0, {}};
      request.connection = ++connections_;
      request.answer = [done](const Reply& reply) {
        *done += reply.kind == Reply::Kind::kDone ? 1 : 0;
      };
      if (cluster_.leader_of(shard_) != nullptr) cluster_.serve(leader().id(), std::move(request));
      world_.run_until(world_.now_us() + 100 * kMillisecond, [] { return false; });
    }
    return *done;
  }
  [[nodiscard]] bool write(std::uint64_t within_us) { return write_for(within_us, 1) > 0; }

  World& world_;
  const Scenario& scenario_;
  Cluster& cluster_;
  Random random_ = world_.random(0x51c4);
  const bool has_own_names_ = random_.chance(500);
  const GroupId shard_ = scenario_.routing.shard_of(0, slot_of("trial"));
  std::uint64_t connections_ = 4'000'000;  // other clients have lower numbers
};

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_NODE_TRIALS_HPP
