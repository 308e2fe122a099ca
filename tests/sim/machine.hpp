// A machine: its clock and its disk, which survive the processes that run on it, and the settings
// that a node is started with.
//
// The first start uses the right settings. Later ones may use wrong settings: cluster/origin.hpp
// decides whether they are ignored or refused.
#ifndef SESHAT_TESTS_SIM_MACHINE_HPP
#define SESHAT_TESTS_SIM_MACHINE_HPP

#include <chrono>
#include <cstdint>
#include <string>

#include "seshat/cluster/origin.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/node/environment.hpp"
#include "sim/disk.hpp"
#include "sim/scenario.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

// Each machine's clock has its own rate, and keeps running while the process is down.
class MachineClock final : public NodeClock {
 public:
  MachineClock(const World& world, ClockWeather clock) : world_(world), clock_(clock) {}
  [[nodiscard]] std::uint64_t now_us() const {
    const auto now = static_cast<std::int64_t>(world_.now_us());
    return clock_.boot_ms * kMillisecond +
           static_cast<std::uint64_t>(now + now / 1000 * clock_.drift_ppm / 1000);
  }
  [[nodiscard]] std::uint64_t now_ms() const override { return now_us() / kMillisecond; }
  [[nodiscard]] std::uint64_t wall_clock_ms() const override {
    constexpr std::int64_t kEpochMs = 1'700'000'000'000;
    return static_cast<std::uint64_t>(kEpochMs +
                                      static_cast<std::int64_t>(world_.now_us() / kMillisecond) +
                                      clock_.wall_offset_ms);
  }
  [[nodiscard]] std::chrono::steady_clock::time_point steady_now() const override {
    return std::chrono::steady_clock::time_point(std::chrono::microseconds(now_us()));
  }
  // The simulated time in which this clock advances by `local_us`.
  [[nodiscard]] std::uint64_t real_us(std::uint64_t local_us) const {
    return local_us * 1'000'000 / static_cast<std::uint64_t>(1'000'000 + clock_.drift_ppm);
  }
  void jump_wall(std::int64_t ms) { clock_.wall_offset_ms += ms; }
  [[nodiscard]] const ClockWeather& weather() const { return clock_; }

 private:
  const World& world_;
  ClockWeather clock_;
};

// ---- Addresses

inline std::string node_addr(NodeId node) { return "node" + std::to_string(node.value) + ":7379"; }
// 0: there is no such node.
inline NodeId node_at(const std::string& addr) {
  const bool is_node = addr.starts_with("node") && addr.ends_with(":7379");
  return is_node ? NodeId{std::stoull(addr.substr(4))} : NodeId{};
}

// ---- The machine

struct Machine {
  Machine(const World& world, NodeId of, ClockWeather weather, const std::vector<GroupId>& groups)
      : id(of), clock(world, weather) {
    Mutation empty;  // families of all groups
    for (const GroupId group : groups) empty.log.push_back({group, {}});
    disk.write(std::move(empty));
    disk.sync(1);
  }
  NodeId id;
  MachineClock clock;
  Disk disk;
  std::uint64_t lives = 0;
  std::uint64_t wipes = 0;

  // The random id of its current data directory.
  [[nodiscard]] std::uint64_t incarnation(std::uint64_t seed) const {
    return mix(seed ^ id.value ^ wipes << 32) | 1;
  }
  [[nodiscard]] bool was_started() const { return disk.written().identity.id != NodeId{}; }
  void wipe() {
    disk.wipe();
    ++wipes;
  }
};

// ---- Settings

// A node that is no founder, or has lost its disk, joins.
inline BootstrapSettings right_settings(const Scenario& scenario, const Machine& machine,
                                        NodeId member) {
  BootstrapSettings settings{machine.id, node_addr(machine.id), {}, {}};
  const bool founds =
      scenario.auto_joins || (machine.id.value <= scenario.initial_members && machine.wipes == 0);
  if (!founds) settings.join_addr = node_addr(member);
  for (std::size_t node = 1; founds && node <= scenario.initial_members; ++node) {
    settings.initial_members[NodeId{node}] = node_addr(NodeId{node});
  }
  return settings;
}

inline BootstrapSettings other_settings(const Scenario& scenario, const Machine& machine,
                                        Random& random) {
  BootstrapSettings settings{machine.id, node_addr(machine.id), {}, {}};
  const std::uint64_t what = random.below(5);
  if (what == 0) settings.initial_members[machine.id] = node_addr(machine.id);
  if (what == 1) settings.join_addr = node_addr(NodeId{1 + random.below(scenario.nodes)});
  for (std::size_t node = 1; what == 2 && node <= scenario.nodes; ++node) {
    const bool listed = NodeId{node} == machine.id || random.chance(600);
    if (listed) settings.initial_members[NodeId{node}] = node_addr(NodeId{node});
  }
  return settings;  // otherwise neither is set
}

inline Config node_config(const Scenario& scenario, const BootstrapSettings& founding) {
  Config config;
  config.storage.memory_mb = 4096;  // entries with scripts must not depend on this machine
  // Each start of a node that evicts clears a table of access times, whose size depends on this.
  if (scenario.has_budgets()) config.storage.memory_mb = 128;
  config.node.id = founding.id.value;
  config.node.client_addr = "client" + std::to_string(founding.id.value) + ":6379";
  config.node.advertise_client_addr = config.node.client_addr;
  config.node.internal_addr = config.node.advertise_addr = founding.addr;
  config.cluster.join_addr = founding.join_addr;
  for (const auto& [id, addr] : founding.initial_members) {
    config.cluster.initial_members.push_back({id.value, addr});
  }
  config.cluster.auto_promote = scenario.auto_promote;
  config.cluster.auto_join = scenario.auto_joins;
  if (scenario.auto_joins) config.cluster.shards = scenario.routing.shards().size();
  config.cluster.replication_factor = scenario.replication_factor;
  config.client.moved = Config::MovedReplyFormat::kLeaderId;
  if (scenario.forwards) config.client.mode = ServerMode::kStandalone;
  config.limits.request_timeout_secs = scenario.request_timeout_secs;
  if (scenario.compaction.interval_entries > 0) {
    config.raft.snapshot_interval_entries = scenario.compaction.interval_entries;
    config.raft.max_log_size_bytes = scenario.compaction.max_log_size_bytes;
  }
  return config;
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_MACHINE_HPP
