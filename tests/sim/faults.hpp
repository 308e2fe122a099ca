// Injects the faults of a scenario, and repairs them. inflict() returns a function that ends the fault.
#ifndef SESHAT_TESTS_SIM_FAULTS_HPP
#define SESHAT_TESTS_SIM_FAULTS_HPP

#include <array>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "sim/clients.hpp"
#include "sim/cluster.hpp"
#include "sim/network.hpp"
#include "sim/retrying_clients.hpp"
#include "sim/scenario.hpp"
#include "sim/transactors.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

// By FaultKind, for people. # is the node.
inline constexpr std::array<std::string_view, kFaultKinds> kFaultTexts = {
    "node # is cut off from all others",
    "node # receives nothing from the others",
    "the others receive nothing from node #",
    "node # is cut off from one other node",
    "between node # and one other node, messages pass in one direction only",
    "the network is split",
    "the links of node # break and return, again and again",
    "many messages from and to node # are lost",
    "messages from and to node # are slow",
    "connections of node # break",
    "node # is killed",
    "node # loses power",
    "all nodes lose power",
    "node # is stopped and started again",
    "the process of node # is paused",
    "the disk of node # is slow",
    "the disk of node # hangs",
    "the next fsync of node # fails",
    "the next write of node # fails",
    "the disk of node # is full",
    "the leader is asked to hand over",
    "the time of day of node # jumps",
    "clients can't reach node #",
    "the next candidate is paused",
    "all nodes take a snapshot",
    "the disks of all nodes are copied",
    "node # is set back to an old copy of its disk",
    "the messages of one shard are lost",
    "the entries of one shard reach no follower",
    "large messages from node # are lost",
    "of the connections from node #, only those for heartbeats work"};

class Faults {
 public:
  Faults(World& world, const Scenario& scenario, Cluster& cluster, Clients& clients,
         Transactors& transactors, RetryingClients& retrying)
      : world_(world),
        scenario_(scenario),
        cluster_(cluster),
        network_(cluster.packets()),
        clients_(clients),
        transactors_(transactors),
        retrying_(retrying),
        random_(world.random(0xfa1)) {}

  void begin(std::size_t number, const Fault& fault);
  // Ends all faults. No new one begins until disturb().
  void calm();
  void disturb() { is_calm_ = false; }
  // A candidate for the data group. FaultKind::kDazed pauses the next one.
  void asked_for_votes(NodeId node);

 private:
  using Links = std::vector<std::pair<NodeId, NodeId>>;
  using Undo = std::function<void()>;

  void end(std::size_t number);
  void show(const Fault& fault) const;
  [[nodiscard]] NodeId pick(Aim aim, std::uint64_t raw) const;
  [[nodiscard]] Links links_of(NodeId victim) const;
  [[nodiscard]] Undo inflict(const Fault& fault);
  [[nodiscard]] Undo cut(const Fault& fault, const Links& links);
  [[nodiscard]] Undo cut_for(const Fault& fault, NodeId victim);
  [[nodiscard]] Undo change_links(const Fault& fault, NodeId victim);
  [[nodiscard]] Undo cut_clients(NodeId victim);
  void flap(const std::shared_ptr<bool>& over, NodeId victim, bool cut_now);
  [[nodiscard]] Undo take_down(const Fault& fault, NodeId victim);
  [[nodiscard]] Undo stop_orderly(NodeId victim);
  [[nodiscard]] Undo pause(NodeId victim);
  [[nodiscard]] Undo daze();
  void transfer_leadership(const Fault& fault);
  [[nodiscard]] Undo break_disk(const Fault& fault, NodeId victim);
  [[nodiscard]] Undo hinder_shard(const Fault& fault);
  [[nodiscard]] Undo set_back(NodeId victim);
  void take_snapshots();

  World& world_;
  const Scenario& scenario_;
  Cluster& cluster_;
  PacketNetwork& network_;
  Clients& clients_;
  Transactors& transactors_;
  RetryingClients& retrying_;
  Random random_;
  std::map<std::size_t, Undo> active_;
  std::vector<std::shared_ptr<Undo>> dazes_;  // that have not paused a node yet
  bool is_calm_ = false;
};

inline void Faults::begin(std::size_t number, const Fault& fault) {
  if (is_calm_) return;
  ++world_.counters().faults;
  if (world_.tracing()) {
    world_.trace("fault", "#" + std::to_string(number) + " begins: " + describe(fault));
  }
  if (world_.recording() != nullptr) show(fault);
  Undo undo = inflict(fault);
  if (!undo) return;
  active_[number] = std::move(undo);
  world_.after(fault.lasts_us, [this, number] { end(number); });
}

// For the recording of the run.
inline void Faults::show(const Fault& fault) const {
  std::string text(kFaultTexts[static_cast<std::size_t>(fault.kind)]);
  const std::size_t at = text.find('#');
  if (at != std::string::npos) {
    text.replace(at, 1, std::to_string(pick(fault.aim, fault.raw).value));
  }
  text += ", for " + std::to_string(fault.lasts_us / kMillisecond) + " ms";
  world_.recording()->fault(world_.now_us(), text);
}

inline void Faults::end(std::size_t number) {
  const auto found = active_.find(number);
  if (found == active_.end()) return;
  if (world_.tracing()) world_.trace("fault", "#" + std::to_string(number) + " ends");
  const Undo undo = std::move(found->second);
  active_.erase(found);
  undo();
}

inline void Faults::calm() {
  is_calm_ = true;
  if (world_.tracing()) world_.trace("fault", "all is mended");
  if (world_.recording() != nullptr) world_.recording()->fault(world_.now_us(), "all faults end");
  while (!active_.empty()) end(active_.begin()->first);
  for (const auto& place : cluster_.places()) {
    place->machine.disk.sync_fails = false;
    place->machine.disk.write_fails = false;
  }
}

inline NodeId Faults::pick(Aim aim, std::uint64_t raw) const {
  const NodeId any{1 + raw % scenario_.nodes};
  const NodeId leading = cluster_.leader();
  if (aim == Aim::kAnyone || leading == NodeId{}) return any;
  if (aim == Aim::kLeader) return leading;
  return any == leading ? NodeId{1 + any.value % scenario_.nodes} : any;
}

inline Faults::Undo Faults::inflict(const Fault& fault) {
  const NodeId victim = pick(fault.aim, fault.raw);
  switch (fault.kind) {
    case FaultKind::kIsolate:
    case FaultKind::kDeaf:
    case FaultKind::kMute:
    case FaultKind::kCutPair:
    case FaultKind::kOneWay:
    case FaultKind::kSplit:
      return cut_for(fault, victim);
    case FaultKind::kFlap:
    case FaultKind::kLossy:
    case FaultKind::kSlowNetwork:
    case FaultKind::kBreakStream:
      return change_links(fault, victim);
    case FaultKind::kLargeLost:
      network_.lose_large(victim, 1);
      return [this, victim] { network_.lose_large(victim, -1); };
    case FaultKind::kStreamStalls:
      network_.stall_streams(victim);
      return [this, victim] { network_.stall_streams(victim, false); };
    case FaultKind::kClientsCut:
      return cut_clients(victim);
    case FaultKind::kKill:
    case FaultKind::kPowerCut:
    case FaultKind::kPowerCutAll:
      return take_down(fault, victim);
    case FaultKind::kRestart:
      return stop_orderly(victim);
    case FaultKind::kPause:
      return pause(victim);
    case FaultKind::kDazed:
      return daze();
    case FaultKind::kSlowDisk:
    case FaultKind::kFrozenDisk:
    case FaultKind::kSyncFails:
    case FaultKind::kWriteFails:
    case FaultKind::kFullDisk:
      return break_disk(fault, victim);
    case FaultKind::kTransfer:
      transfer_leadership(fault);
      return {};
    case FaultKind::kSnapshot:
      take_snapshots();
      return {};
    case FaultKind::kCopyDisks:
      cluster_.copy_disks();
      return {};
    case FaultKind::kOldDisk:
      return set_back(victim);
    case FaultKind::kCutShard:
    case FaultKind::kStuckShard:
      return hinder_shard(fault);
    case FaultKind::kWallClock:
      cluster_.jump_wall(
          victim, static_cast<std::int64_t>(fault.raw >> 8) % (2 * scenario_.max_wall_jump_ms) -
                      scenario_.max_wall_jump_ms);
      return {};
  }
  return {};
}

// ---- ... of the network

inline Faults::Links Faults::links_of(NodeId victim) const {
  Links links;
  for (const NodeId peer : cluster_.others(victim)) {
    links.emplace_back(victim, peer);
    links.emplace_back(peer, victim);
  }
  return links;
}

inline Faults::Undo Faults::cut_for(const Fault& fault, NodeId victim) {
  Links links;
  const std::vector<NodeId> rest = cluster_.others(victim);
  const NodeId other = rest[(fault.raw >> 16) % rest.size()];
  const bool out = fault.kind == FaultKind::kIsolate || fault.kind == FaultKind::kMute;
  const bool in = fault.kind == FaultKind::kIsolate || fault.kind == FaultKind::kDeaf;
  for (const NodeId peer : rest) {
    if (out) links.emplace_back(victim, peer);
    if (in) links.emplace_back(peer, victim);
  }
  if (fault.kind == FaultKind::kOneWay || fault.kind == FaultKind::kCutPair) {
    const bool reversed = fault.kind == FaultKind::kOneWay && (fault.raw >> 8) % 2 == 0;
    links.emplace_back(reversed ? other : victim, reversed ? victim : other);
  }
  if (fault.kind == FaultKind::kCutPair) links.emplace_back(other, victim);
  if (fault.kind == FaultKind::kSplit) {
    for (const auto& a : cluster_.places()) {
      for (const NodeId b : cluster_.others(a->machine.id)) {
        const bool apart =
            ((fault.raw >> (8 + a->machine.id.value)) ^ (fault.raw >> (8 + b.value))) & 1;
        if (apart) links.emplace_back(a->machine.id, b);
      }
    }
  }
  return cut(fault, links);
}

inline Faults::Undo Faults::hinder_shard(const Fault& fault) {
  const ShardFault of_shard{
      scenario_.routing.shards()[fault.raw % scenario_.routing.shards().size()],
      fault.kind == FaultKind::kCutShard ? ShardFault::kMessages : ShardFault::kEntries};
  cluster_.begin(of_shard);
  return [this, of_shard] { cluster_.end(of_shard); };
}

inline Faults::Undo Faults::cut(const Fault& fault, const Links& links) {
  for (const auto& [from, to] : links) network_.cut(from, to);
  network_.note_partition();
  if (fault.resets) cluster_.break_connections(links);
  return [this, links] {
    for (const auto& [from, to] : links) network_.mend(from, to);
    network_.note_partition();
  };
}

inline Faults::Undo Faults::cut_clients(NodeId victim) {
  const auto cut = [this, victim](int change) {
    clients_.cut(victim, change);
    transactors_.cut(victim, change);
    retrying_.cut(victim, change);
  };
  cut(1);
  return [cut] { cut(-1); };
}

inline Faults::Undo Faults::change_links(const Fault& fault, NodeId victim) {
  if (fault.kind == FaultKind::kFlap) {
    const auto over = std::make_shared<bool>(false);
    flap(over, victim, false);
    return [over] { *over = true; };
  }
  Links links = links_of(victim);
  if (fault.kind == FaultKind::kBreakStream) {
    links.resize(1 + (fault.raw >> 8) % links.size());
    cluster_.break_connections(links);
    return {};
  }
  const auto change = [this, links, lossy = fault.kind == FaultKind::kLossy](int by) {
    for (const auto& [from, to] : links) {
      lossy ? network_.lossy(from, to, by) : network_.slow(from, to, by);
    }
  };
  change(1);
  return [change] { change(-1); };
}

// Cuts the links and restores them, again and again.
inline void Faults::flap(const std::shared_ptr<bool>& over, NodeId victim, bool cut_now) {
  for (const auto& [from, to] : links_of(victim)) {
    if (cut_now) network_.mend(from, to);
    if (!cut_now && !*over) network_.cut(from, to);
  }
  network_.note_partition();
  if (*over) return;
  world_.after(random_.scattered(20 * kMillisecond, kSecond),
               [this, over, victim, cut_now] { flap(over, victim, !cut_now); });
}

// ---- ... of processes and machines

inline Faults::Undo Faults::take_down(const Fault& fault, NodeId victim) {
  std::vector<NodeId> victims = {victim};
  if (fault.kind == FaultKind::kPowerCutAll) {
    const std::vector<NodeId> rest = cluster_.others(victim);
    victims.insert(victims.end(), rest.begin(), rest.end());
  }
  for (const NodeId id : victims) {
    ++cluster_.at(id).held_down;
    const bool ran = cluster_.process(id) != nullptr;
    cluster_.end_process(id);
    if (fault.kind != FaultKind::kKill) cluster_.power_cut(id, fault.raw >> id.value);
    // A machine without power closes no connections.
    if (ran && fault.kind == FaultKind::kKill) cluster_.reset_connections(id);
  }
  return [this, victims] {
    for (const NodeId id : victims) {
      if (--cluster_.at(id).held_down == 0) cluster_.try_start(id);
    }
  };
}

inline Faults::Undo Faults::stop_orderly(NodeId victim) {
  if (cluster_.process(victim) == nullptr) return {};
  ++cluster_.at(victim).held_down;
  cluster_.stop_orderly(victim);
  return [this, victim] {
    if (--cluster_.at(victim).held_down == 0) cluster_.try_start(victim);
  };
}

inline Faults::Undo Faults::pause(NodeId victim) {
  Cluster::Place& place = cluster_.at(victim);
  if (!place.process) return {};
  ++place.pauses;
  place.process->pause();
  return [&place, life = place.machine.lives] {
    if (!place.process || place.machine.lives != life) return;
    if (--place.pauses == 0) place.process->resume();
  };
}

inline Faults::Undo Faults::daze() {
  const auto dazed = std::make_shared<Undo>();
  dazes_.push_back(dazed);
  return [this, dazed] {
    std::erase(dazes_, dazed);
    if (*dazed) (*dazed)();
  };
}

inline void Faults::asked_for_votes(NodeId node) {
  if (dazes_.empty()) return;
  *dazes_.back() = pause(node);
  dazes_.pop_back();
}

inline void Faults::transfer_leadership(const Fault& fault) {
  Process* leader = cluster_.leading(kFirstDataGroup);
  if (leader == nullptr) return;
  std::vector<NodeId> voters = leader->raft(kFirstDataGroup).configuration().voters;
  std::erase(voters, leader->id());
  if (voters.empty()) return;
  const NodeId to = voters[(fault.raw >> 8) % voters.size()];
  leader->administer({AdminAction::kTransferLeader, to, false}, [](const CallReply&) {});
}

// ---- ... of disks

inline Faults::Undo Faults::break_disk(const Fault& fault, NodeId victim) {
  Disk& disk = cluster_.machine(victim).disk;
  switch (fault.kind) {
    case FaultKind::kSlowDisk:
      ++disk.slow;
      return [&disk] { --disk.slow; };
    case FaultKind::kFrozenDisk:
      disk.freeze();
      return [&disk] { disk.thaw(); };
    case FaultKind::kFullDisk:
      ++disk.full;
      return [&disk] { --disk.full; };
    case FaultKind::kSyncFails:
      disk.sync_fails = true;
      return {};
    default:
      disk.write_fails = true;
      return {};
  }
}

inline Faults::Undo Faults::set_back(NodeId victim) {
  if (!cluster_.may_set_back(victim)) return {};
  ++cluster_.at(victim).held_down;
  cluster_.set_back(victim);
  return [this, victim] {
    if (--cluster_.at(victim).held_down == 0) cluster_.try_start(victim);
  };
}

inline void Faults::take_snapshots() {
  for (const auto& place : cluster_.places()) {
    if (!place->process) continue;
    place->process->administer({AdminAction::kSnapshot, {}, false}, [](const CallReply&) {});
  }
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_FAULTS_HPP
