// A trial at the end of a run, when the cluster is healthy: one disk is much smaller than the others.
//
//   more is written than it can hold ──> its node is paused, and does not lead
//       ──> the disk grows, or the keys are deleted, perhaps while all disks are low
//       ──> the node catches up
//
// Machines lose power at any point, and all checks of the run continue. No disk may ever be full.
//
// A real reserve is far larger than what a leader can send between two reports; this one is not. So
// the small disk must have no backlog while it has room. Writes wait for it until it is paused, and
// only data counts as used, because a log that shrinks would end the pause.
#ifndef SESHAT_TESTS_SIM_SMALL_DISKS_HPP
#define SESHAT_TESTS_SIM_SMALL_DISKS_HPP

#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "sim/cluster.hpp"

namespace seshat::sim {

class SmallDisks {
 public:
  // `bound_us`: for a step that may need some elections.
  SmallDisks(World& world, const Scenario& scenario, Cluster& cluster, std::uint64_t bound_us)
      : world_(world),
        cluster_(cluster),
        group_(scenario.routing.shard_of(0, slot_of(key(0)))),
        bound_us_(bound_us),
        loses_reports_(scenario.network.loss_permille + scenario.network.straggler_permille != 0) {}

  void run() {
    await_stable_replicas();
    voters_ = leader()->configuration().voters;
    if (voters_.size() < 3) return;
    small_ = any_voter();
    // Deletes help only if a snapshot of the other keys fits.
    const std::uint64_t way_out =
        disk(small_).data_bytes(group_) > kReserve / 6 ? 0 : random_.below(3);
    // Any node may get a replica during the trial, and a disk without a size reports no free space.
    for (const auto& place : cluster_.places()) leave_free(place->machine.id, kAmple);
    leave_free(small_, kReserve * 5 / 4);
    write_all(ClientAction::kSet);
    await("the small disk is not paused", [this] { return is_paused(); });
    if (way_out == 0) {
      leave_free(small_, kAmple);
    } else {
      leave_free_on_others(way_out == 1 ? kAmple : kReserve * 9 / 10);
      write_all(ClientAction::kDelete);
    }
    await("the small disk does not return",
          [this] { return !is_paused() && has_caught_up(small_); });
    for (const auto& place : cluster_.places()) place->machine.disk.capacity_bytes = 0;
  }

 private:
  static constexpr std::uint64_t kReserve = Disk::kReserveBytes;
  static constexpr std::uint64_t kAmple = 100 * kReserve;
  static constexpr std::uint64_t kKeys = 70;

  static std::string key(std::uint64_t number) { return "{small}" + std::to_string(number); }
  Disk& disk(NodeId node) { return cluster_.machine(node).disk; }
  NodeId any_voter() { return voters_[random_.below(voters_.size())]; }
  const raft::Raft* leader() { return cluster_.leader_of(group_); }
  bool is_paused() {
    const Process* process = cluster_.process(small_);
    return process != nullptr && process->node().components().disk_guard.is_paused() &&
           !process->raft(group_).is_leader();
  }
  bool has_caught_up(NodeId node) {
    return leader() != nullptr && cluster_.process(node) != nullptr &&
           cluster_.process(node)->raft(group_).last_applied() == leader()->log().last_index();
  }

  // The trial watches one set of voters, so the balancing of replicas must have ended.
  void await_stable_replicas() {
    std::uint64_t last_sum = 0;
    std::uint64_t changed_at_us = world_.now_us();
    await("the replicas keep moving", [&] {
      if (leader() == nullptr) return false;
      const std::uint64_t sum =
          leader()->configuration_index().value +
          cluster_.process(leader()->id())->raft(kSystemGroup).commit_index().value;
      if (std::exchange(last_sum, sum) != sum) changed_at_us = world_.now_us();
      return world_.now_us() >= changed_at_us + 4 * kSecond;
    });
  }
  void leave_free(NodeId node, std::uint64_t bytes) {
    disk(node).capacity_bytes = disk(node).used_bytes() + bytes;
  }
  void leave_free_on_others(std::uint64_t bytes) {
    for (const NodeId node : voters_) {
      if (node == small_) continue;
      await("a large disk stays behind", [&] { return has_caught_up(node); });
      leave_free(node, bytes);
    }
  }

  void write_all(ClientAction action) {
    for (std::uint64_t number = 0; number < kKeys; ++number) {
      if (random_.chance(15)) cut_power(loses_reports_ ? small_ : any_voter());
      write({action, key(number), std::string(kReserve / 50, 'x'), 0, 0, {}});
      if (action != ClientAction::kSet) continue;
      await("the small disk stays behind", [this] { return is_paused() || has_caught_up(small_); });
    }
  }
  // Repeats the request until it is done. Like a server, it adds no data while disks are full.
  void write(Request request) {
    const auto reply = std::make_shared<std::optional<Reply::Kind>>(Reply::Kind::kRefused);
    request.answer = [reply](const Reply& answer) { *reply = answer.kind; };
    await("a write does not commit", [&] {
      if (*reply == Reply::Kind::kDone) return true;
      if (!*reply || leader() == nullptr) return false;
      const DiskGuard& guard = cluster_.process(leader()->id())->node().components().disk_guard;
      if (request.action == ClientAction::kSet && guard.needs_low_disk(group_)) return false;
      reply->reset();
      request.connection = ++connection_;
      cluster_.serve(leader()->id(), request);
      return false;
    });
  }
  void cut_power(NodeId node) {
    if (cluster_.process(node) == nullptr) return;
    cluster_.end_process(node);
    cluster_.power_cut(node, random_.next());
    cluster_.try_start(node);
  }

  void await(const std::string& otherwise, const std::function<bool()>& is_done) {
    for (const std::uint64_t deadline_us = world_.now_us() + 2 * bound_us_; !is_done();) {
      must(world_.now_us() < deadline_us, "no progress", [&] { return otherwise + states(); });
      world_.run_until(world_.now_us() + 40 * kMillisecond, [] { return false; });
      for (const NodeId node : voters_)
        must(disk(node).free_bytes() != 0, "a disk is full", [this] { return states(); });
    }
  }
  std::string states() {
    std::string text = cluster_.states() + "\n  free bytes:";
    for (const NodeId node : voters_) text += " " + std::to_string(disk(node).free_bytes());
    return text + "; node " + std::to_string(small_.value) + " has the small disk";
  }

  World& world_;
  Cluster& cluster_;
  const GroupId group_;
  const std::uint64_t bound_us_;
  // A real connection begins with the peer's status. If that can get lost, a leader that has just
  // started may not know of the small disk.
  const bool loses_reports_;
  Random random_ = world_.random(0x5d15);
  std::vector<NodeId> voters_;
  NodeId small_;
  std::uint64_t connection_ = 4'000'000;
};

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_SMALL_DISKS_HPP
