// All machines of a run and their processes: starts, crashes, power cuts, lost and old disks.
//
//   PacketNetwork ── packets ──> Cluster ──> the process on that machine, if it runs
//   a process fails ──> it ends, and is started again
//   a node was removed from the cluster ──> its process ends, and stays down
#ifndef SESHAT_TESTS_SIM_CLUSTER_HPP
#define SESHAT_TESTS_SIM_CLUSTER_HPP

#include <algorithm>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "linearizability/checker.hpp"
#include "sim/checks.hpp"
#include "sim/clone.hpp"
#include "sim/machine.hpp"
#include "sim/network.hpp"
#include "sim/old_disks.hpp"
#include "sim/process.hpp"
#include "sim/scenario.hpp"
#include "sim/trace.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

// The network loses something of one shard. Other groups are not affected.
struct ShardFault {
  enum Lost : std::uint8_t { kMessages, kEntries };
  GroupId shard;
  Lost lost;
  NodeId to = {};    // 0: to any node
  NodeId from = {};  // 0: from any node

  friend bool operator==(const ShardFault&, const ShardFault&) = default;
};

class Cluster final : private ProcessHost, private PacketReceiver {
 public:
  struct Place {
    Place(const World& world, NodeId id, ClockWeather clock, const std::vector<GroupId>& groups)
        : machine(world, id, clock, groups) {}
    Machine machine;
    std::unique_ptr<Process> process;  // null: it is down
    bool is_out = false;               // no member, so it is not started
    int held_down = 0;                 // by faults
    int pauses = 0;
    std::unique_ptr<Clone> clone;  // a copy on another machine
  };
  struct Callbacks {
    std::function<void(NodeId)> connections_broke;  // the connections of clients to this node
    std::function<void(NodeId)> asked_for_votes;
  };

  Cluster(World& world, const Scenario& scenario, Checks& checks, Callbacks callbacks);
  ~Cluster();

  // Starts the founders, each at a random time.
  void start_founders();
  // From now on, nodes start with the right settings.
  void calm() { is_calm_ = true; }
  void disturb() { is_calm_ = false; }

  // ---- what there is
  [[nodiscard]] const std::vector<std::unique_ptr<Place>>& places() const { return places_; }
  [[nodiscard]] Place& at(NodeId id) { return *places_.at(id.value - 1); }
  [[nodiscard]] Machine& machine(NodeId id) { return at(id).machine; }
  [[nodiscard]] Process* process(NodeId id) { return at(id).process.get(); }  // null: it is down
  [[nodiscard]] PacketNetwork& packets() { return packets_; }
  [[nodiscard]] std::vector<NodeId> others(NodeId id) const;
  [[nodiscard]] const raft::Raft* leader_of(GroupId group) const;
  [[nodiscard]] Process* leading(GroupId group);  // null: nobody
  [[nodiscard]] NodeId leader() const;            // of clients' data; 0: nobody
  [[nodiscard]] std::string states() const;
  [[nodiscard]] std::vector<GroupId> groups() const {
    std::vector<GroupId> existing;
    const ShardMap& map =
        checks_.map().shards.empty() ? scenario_.routing.shard_map() : checks_.map();
    for (const GroupInfo& group : all_groups_of(map)) existing.push_back(group.id);
    std::ranges::sort(existing);
    return existing;
  }
  // The state of each node, for the recording of the run.
  void record_states();
  [[nodiscard]] const test::LeaderTime& leader_time() const { return leader_time_; }

  // ---- what clients do
  void serve(NodeId id, Request request);
  void serve(NodeId id, SessionRequest request);

  // ---- what happens to it
  // Starts the process soon, unless a fault keeps it down.
  void try_start(NodeId id);
  void end_process(NodeId id, EventKind how = EventKind::kCrash);
  // As when a kernel closes the sockets of a dead process.
  void reset_connections(NodeId id);
  void break_connections(const std::vector<std::pair<NodeId, NodeId>>& links);
  void power_cut(NodeId id, std::uint64_t raw);
  // As on SIGTERM: the node transfers leadership and completes its writes first.
  void stop_orderly(NodeId id);
  // The machine loses its disk and gets an empty one.
  void wipe(NodeId id);
  // Starts a node that is no member. It joins with an empty disk.
  void let_in(NodeId id);
  void jump_wall(NodeId id, std::int64_t ms);
  void begin(const ShardFault& fault) { shard_faults_.push_back(fault); }
  void end(const ShardFault& fault) {
    shard_faults_.erase(std::ranges::find(shard_faults_, fault));
  }
  void copy_disks() {
    for (const auto& place : places_) old_disks_.copy(place->machine);
  }
  // Whether Seshat promises to survive set_back(id) now; see old_disks.hpp.
  [[nodiscard]] bool may_set_back(NodeId id) const;
  // The process ends, and the machine gets the last copy of its disk.
  void set_back(NodeId id, OldDisks::Votes votes = OldDisks::Votes::kLost);

 private:
  void start(NodeId id);
  void empty_disk(NodeId id);
  void end_stopped(NodeId id, std::uint64_t life, std::uint64_t until_us);
  [[nodiscard]] NodeId member_to_ask(NodeId id);
  void note_clocks();
  void trace(NodeId id, const std::string& what) {
    if (world_.tracing()) world_.trace("n" + std::to_string(id.value), what);
  }

  // ProcessHost
  void failed(NodeId node, const std::string& why) override;
  void was_removed(NodeId node) override;
  void turn_ended() override;
  void asked_for_votes(NodeId node) override { callbacks_.asked_for_votes(node); }
  // PacketReceiver
  bool deliver(Packet packet) override;
  void connection_broke(const Packet& packet) override;

  World& world_;
  const Scenario& scenario_;
  const std::vector<GroupId> groups_ = scenario_.groups();
  Checks& checks_;
  Callbacks callbacks_;
  PacketNetwork packets_;
  Random random_;
  Random settings_random_;
  std::vector<std::unique_ptr<Place>> places_;
  std::vector<std::unique_ptr<Process>>
      remains_;  // ended processes, until the current event is over
  OldDisks old_disks_;
  std::vector<ShardFault> shard_faults_;
  test::LeaderTime leader_time_;
  bool is_calm_ = false;
};

inline Cluster::Cluster(World& world, const Scenario& scenario, Checks& checks, Callbacks callbacks)
    : world_(world),
      scenario_(scenario),
      checks_(checks),
      callbacks_(std::move(callbacks)),
      packets_(world, scenario, *this),
      random_(world.random(0xfa2)),
      settings_random_(world.random(0x5e77)) {
  for (std::size_t i = 1; i <= scenario.nodes; ++i) {
    places_.push_back(std::make_unique<Place>(world, NodeId{i}, scenario.clocks[i - 1], groups_));
    places_.back()->is_out = i > scenario.initial_members;
    checks_.know_disk(NodeId{i}, places_.back()->machine.disk);
  }
  note_clocks();
}

inline Cluster::~Cluster() {
  for (const auto& place : places_) {
    if (place->process) place->process->end();
  }
}

// ---- What there is

inline std::vector<NodeId> Cluster::others(NodeId id) const {
  std::vector<NodeId> others;
  for (const auto& place : places_) {
    if (place->machine.id != id) others.push_back(place->machine.id);
  }
  return others;
}

inline const raft::Raft* Cluster::leader_of(GroupId group) const {
  const raft::Raft* best = nullptr;
  for (const auto& place : places_) {
    if (!place->process) continue;
    const raft::Raft& raft = place->process->raft(group);
    if (!raft.is_leader()) continue;
    if (best == nullptr || raft.current_term() > best->current_term()) best = &raft;
  }
  return best;
}

inline Process* Cluster::leading(GroupId group) {
  const raft::Raft* leading = leader_of(group);
  return leading == nullptr ? nullptr : process(leading->id());
}

inline NodeId Cluster::leader() const {
  const raft::Raft* leading = leader_of(kFirstDataGroup);
  return leading == nullptr ? NodeId{} : leading->id();
}

inline std::string Cluster::states() const {
  std::string states;
  for (const auto& place : places_) {
    states += "\n  n" + std::to_string(place->machine.id.value) + " ";
    if (!place->process) states += place->is_out ? "not wanted" : "down";
    for (const GroupId group : groups()) {
      if (place->process)
        states += "\n    g" + std::to_string(group.value) + " " +
                  describe_state(place->process->raft(group));
    }
  }
  return states;
}

inline void Cluster::record_states() {
  for (const auto& place : places_) {
    const Machine& machine = place->machine;
    if (place->process) {
      place->process->record_state();
    } else if (machine.lives > 0) {
      world_.recording()->node(world_.now_us(), machine.id, EventKind::kCrash);
    }
  }
}

// The range that the clocks of leaders may show from now on, rounded to milliseconds.
inline void Cluster::note_clocks() {
  std::int64_t behind_ms = places_.front()->machine.clock.weather().wall_offset_ms;
  std::int64_t ahead_ms = behind_ms;
  std::int64_t slow_ppm = 0;
  std::int64_t fast_ppm = 0;
  for (const auto& place : places_) {
    const ClockWeather& clock = place->machine.clock.weather();
    behind_ms = std::min(behind_ms, clock.wall_offset_ms);
    ahead_ms = std::max(ahead_ms, clock.wall_offset_ms);
    slow_ppm = std::max(slow_ppm, -clock.drift_ppm);
    fast_ppm = std::max(fast_ppm, clock.drift_ppm);
  }
  constexpr auto kUnit = static_cast<std::int64_t>(kMillisecond);
  leader_time_.allow(world_.now_us(), (behind_ms - 2) * kUnit, (ahead_ms + 2) * kUnit);
  leader_time_.allow_drift(slow_ppm, fast_ppm);
}

inline void Cluster::jump_wall(NodeId id, std::int64_t ms) {
  machine(id).clock.jump_wall(ms);
  note_clocks();
}

// ---- Packets and requests

// Without its entries, AppendEntries is a heartbeat.
inline void damage(Packet& packet, const ShardFault& fault) {
  auto* frame = std::get_if<Frame>(&packet.body);
  if (frame == nullptr || (fault.to != NodeId{} && fault.to != packet.to)) return;
  if (fault.from != NodeId{} && fault.from != packet.from) return;
  const auto is_hit = [&](const PeerMessage& message) { return message.group == fault.shard; };
  if (fault.lost == ShardFault::kMessages) std::erase_if(frame->messages, is_hit);
  for (PeerMessage& message : frame->messages) {
    auto* append = std::get_if<raft::AppendEntries>(&message.message.body);
    if (append != nullptr && is_hit(message)) append->entries.clear();
  }
}

inline bool Cluster::deliver(Packet packet) {
  Process* process = this->process(packet.to);
  if (Clone* clone = at(packet.to).clone.get();
      clone != nullptr && clone->takes(packet, process != nullptr))
    return true;
  if (process == nullptr) {
    if (!packet.reliable) packets_.lose(packet, "crash");
    return false;
  }
  if (old_disks_.holds_back(packet)) {
    packets_.lose(packet, "partition");
    return true;
  }
  for (const ShardFault& fault : shard_faults_) damage(packet, fault);
  process->deliver(std::move(packet));
  return true;
}

inline void Cluster::connection_broke(const Packet& packet) {
  for (const NodeId end : {packet.from, packet.to}) {
    if (process(end) != nullptr) process(end)->connection_broke(packet);
  }
}

inline void Cluster::serve(NodeId id, Request request) {
  if (Process* process = this->process(id)) return process->serve(std::move(request));
  // Nobody listens: the connection is refused, and nothing was done.
  Reply refused;
  refused.kind = Reply::Kind::kRefused;
  request.answer(refused);
}

inline void Cluster::serve(NodeId id, SessionRequest request) {
  if (Process* process = this->process(id)) return process->serve(std::move(request));
  SessionReply broken;
  broken.broken = true;
  request.answer(broken);
}

inline void Cluster::turn_ended() {
  old_disks_.look(world_.counters());
  for (const GroupId group : groups_) {
    std::vector<Checks::Lease> held;
    for (const auto& place : places_) {
      if (!place->process) continue;
      if (const auto lease = place->process->lease(group)) held.push_back(*lease);
    }
    checks_.leases(group, held);
  }
}

// ---- Starting

inline void Cluster::start_founders() {
  for (const auto& place : places_) {
    world_.after(random_.below(scenario_.starts_within_us), [this, &place = *place] {
      const bool waits = !place.is_out && place.held_down == 0 && !place.process;
      if (waits) start(place.machine.id);
    });
  }
}

// A current member, for cluster.join_addr.
inline NodeId Cluster::member_to_ask(NodeId id) {
  std::vector<NodeId> members = checks_.members(kSystemGroup).voters;
  std::erase(members, id);
  if (members.empty()) members = others(id);
  return members[settings_random_.below(members.size())];
}

// If the node refuses its settings, it is started again with others.
inline void Cluster::start(NodeId id) {
  Place& place = at(id);
  Machine& machine = place.machine;
  const bool other = !is_calm_ && machine.was_started() &&
                     settings_random_.chance(scenario_.other_settings_permille);
  const BootstrapSettings settings = other ? other_settings(scenario_, machine, settings_random_)
                                           : right_settings(scenario_, machine, member_to_ask(id));
  ProcessHost& host = *this;
  auto process = std::make_unique<Process>(
      Process::Environment{world_, scenario_, packets_, checks_, host}, machine, settings);
  const Result<void> started = process->start();
  if (started) {
    place.process = std::move(process);
    if (machine.lives > 1) ++world_.counters().restarts;
    return;
  }
  trace(id, "refuses to start: " + started.error().text);
  if (machine.disk.written().identity.was_removed) {
    place.is_out = true;
    return;
  }
  must(other, "refused start", started.error().text);
  ++world_.counters().refused_starts;
  world_.after(settings_random_.scattered(kMillisecond, kSecond), [this, id] { try_start(id); });
}

// Waits until the disk works.
inline void Cluster::try_start(NodeId id) {
  world_.after(random_.scattered(500, 30 * kMillisecond), [this, id] {
    const auto may_start = [this, id] {
      const Place& place = at(id);
      return !place.is_out && place.held_down == 0 && !place.process;
    };
    if (!may_start()) return;
    if (machine(id).disk.full > 0) {
      return world_.after(500 * kMillisecond, [this, id] { try_start(id); });
    }
    machine(id).disk.when_moving([this, id, may_start] {
      if (may_start()) start(id);
    });
  });
}

// ---- Ending

inline void Cluster::end_process(NodeId id, EventKind how) {
  Place& place = at(id);
  if (!place.process) return;
  trace(id, "ends");
  if (world_.recording() != nullptr) world_.recording()->node(world_.now_us(), id, how);
  place.process->end();
  remains_.push_back(std::move(place.process));
  world_.after(0, [this] { remains_.clear(); });
  place.pauses = 0;
  place.machine.disk.forget_applied();
  checks_.ended(id);
  if (place.machine.disk.pages_lost) power_cut(id, random_.next());
}

inline void Cluster::power_cut(NodeId id, std::uint64_t raw) {
  Disk& disk = machine(id).disk;
  const std::size_t unsynced = disk.unsynced();
  const std::size_t kept = raw % 3 == 0 ? 0 : raw % 3 == 1 ? unsynced : (raw >> 8) % (unsynced + 1);
  trace(id, "disk keeps " + std::to_string(kept) + " of " + std::to_string(unsynced) +
                " unsynced writes");
  disk.cut_power(kept);
}

inline void Cluster::reset_connections(NodeId id) {
  callbacks_.connections_broke(id);
  std::vector<std::pair<NodeId, NodeId>> links;
  for (const NodeId peer : others(id)) links.emplace_back(id, peer);
  break_connections(links);
}

inline void Cluster::break_connections(const std::vector<std::pair<NodeId, NodeId>>& links) {
  for (const auto& [from, to] : links) {
    world_.after(random_.scattered(100, 20 * kMillisecond), [this, from = from, to = to] {
      if (process(from) != nullptr) process(from)->break_off(to);
      if (process(to) != nullptr) process(to)->break_off(from);
    });
  }
}

// The disk failed, or the node could not join. The process ends, and is started again.
inline void Cluster::failed(NodeId id, const std::string& why) {
  trace(id, "fails: " + why);
  const bool could_not_join = !process(id)->node().components().local_member.membership().record();
  must(could_not_join || why.starts_with("storage failure"), "node failed",
       "n" + std::to_string(id.value) + ": " + why);
  const std::uint64_t life = machine(id).lives;
  world_.after(random_.scattered(kMillisecond, 50 * kMillisecond), [this, id, life] {
    if (process(id) == nullptr || machine(id).lives != life) return;
    end_process(id);
    reset_connections(id);
    world_.after(random_.scattered(10 * kMillisecond, 2 * kSecond), [this, id] { try_start(id); });
  });
}

inline void Cluster::was_removed(NodeId id) {
  trace(id, "was removed");
  at(id).is_out = true;
  stop_orderly(id);
}

inline void Cluster::stop_orderly(NodeId id) {
  process(id)->begin_stop();
  end_stopped(id, machine(id).lives, world_.now_us() + 3 * kSecond);
}

inline void Cluster::end_stopped(NodeId id, std::uint64_t life, std::uint64_t until_us) {
  if (process(id) == nullptr || machine(id).lives != life) return;
  if (!process(id)->may_stop() && world_.now_us() < until_us) {
    return world_.after(20 * kMillisecond,
                        [this, id, life, until_us] { end_stopped(id, life, until_us); });
  }
  end_process(id, EventKind::kStop);
  reset_connections(id);
  try_start(id);
}

// ---- Lost disks

inline void Cluster::empty_disk(NodeId id) {
  end_process(id);
  checks_.wiped(id);
  machine(id).wipe();
  reset_connections(id);
}

inline void Cluster::wipe(NodeId id) {
  trace(id, "loses its disk");
  empty_disk(id);
  try_start(id);
}

inline void Cluster::let_in(NodeId id) {
  trace(id, "may join, with an empty disk");
  empty_disk(id);
  at(id).is_out = false;
  try_start(id);
}

// ---- Old disks

inline bool Cluster::may_set_back(NodeId id) const {
  if (!old_disks_.has_copy(id) || old_disks_.is_catching_up()) return false;
  if (scenario_.replication_factor == 1) return false;  // no other node has what it would forget
  const DiskImage& disk = places_.at(id.value - 1)->machine.disk.written();
  return std::ranges::all_of(places_, [&](const auto& place) {
    return std::ranges::all_of(groups_, [&](GroupId group) {
      if (place->machine.id == id) return true;
      if (!place->process) return old_disks_.has_copy(place->machine.id);  // it will have a vote
      const raft::Raft& raft = place->process->raft(group);
      const bool is_replaced =
          raft.is_leader() && raft.current_term() < disk.groups.at(group).hard_state.term;
      return raft.may_vote() && !is_replaced && raft.role() != raft::Role::kCandidate;
    });
  });
}

inline void Cluster::set_back(NodeId id, OldDisks::Votes votes) {
  trace(id, "is set back to an old copy of its disk");
  ++world_.counters().old_disks;
  end_process(id);
  checks_.set_back(id);
  old_disks_.set_back(machine(id), votes);
  reset_connections(id);
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_CLUSTER_HPP
