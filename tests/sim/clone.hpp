// A second machine with a copy of a node's disk, and a real Node on it. The checks do not watch it, so
// whatever it acknowledges counts as lost.
#ifndef SESHAT_TESTS_SIM_CLONE_HPP
#define SESHAT_TESTS_SIM_CLONE_HPP

#include <memory>
#include <string>
#include <vector>

#include "sim/process.hpp"

namespace seshat::sim {

class Clone final : private StorageObserver, private NetworkObserver {
 public:
  Clone(World& world, const Scenario& scenario, PacketNetwork& packets, const Machine& original,
        const std::string& addr)
      : world_(world),
        scenario_(scenario),
        packets_(packets),
        machine_(world, original.id, original.clock.weather(), scenario.groups()),
        random_(world.random(0xc10e + original.id.value)),
        config_(node_config(scenario, {original.id, addr, {}, {}})) {
    machine_.disk.replace(original.disk.durable());
  }
  ~Clone() { stop(); }

  // Does nothing if it runs, or refuses to start.
  void start() {
    if (node_) return;
    life_ = std::make_shared<Life>();
    const Logger silent(LogLevel::kError, LogFormat::kText, [](std::string_view) {});
    auto started = Node::start(config_, environment(), silent, {[] {}, [] {}});
    if (!started) return stop();
    node_ = *std::move(started);
    turn();
  }
  void stop() {
    life_->end();
    node_.reset();
    machine_.disk.forget_applied();
  }
  // Takes the answers to its own streams and calls. While the original is down, it gets the other
  // packets, too: nodes then dial the address from which their peer connects.
  [[nodiscard]] bool takes(Packet& packet, bool is_original_up) {
    const bool is_answer = packet.number >= first_number(machine_.id, kCloneLife) &&
                           packet.number < first_number(machine_.id + 1, kCloneLife);
    if (!node_ || (is_original_up && !is_answer)) return false;
    network_->deliver(std::move(packet));
    return true;
  }

 private:
  [[nodiscard]] NodeEnvironment environment() {
    const auto connect = [this](const NetworkSettings& settings,
                                PeerEvents& events) -> seshat::Result<std::unique_ptr<Network>> {
      network_ = new SimulatedNetwork({world_, scenario_, packets_, machine_.clock, life_, *this},
                                      random_.fork(2), kCloneLife, settings, events);
      return std::unique_ptr<Network>(network_);
    };
    const SimulatedStorage::Environment disk{world_, scenario_, machine_.disk, life_, *this};
    return {.storage = std::make_unique<SimulatedStorage>(disk, random_.fork(1), NodeIdentity{}),
            .open_network = connect,
            .clock = machine_.clock,
            .random = [this] { return random_.next(); },
            .raft_config = scenario_.raft};
  }
  void turn() {
    node_->process_events();
    node_->tick();
    node_->end_loop_iteration();
    if (node_->fatal_error()) return stop();
    world_.after(10 * kMillisecond, [this, life = life_] { life->run([this] { turn(); }); });
  }

  void state_written(GroupId, Index, const Records&) override {}
  void snapshot_taken(GroupId, const SnapshotImage&) override {}
  void installed(GroupId, SnapshotPtr) override {}
  void sending(const std::vector<PeerMessage>&) override {}
  void arrived(NodeId, std::uint64_t, const Frame&) override {}
  void begins_transfer(const SnapshotOffer&) override {}
  void ended_transfer(const SnapshotOffer&) override {}

  World& world_;
  const Scenario& scenario_;
  PacketNetwork& packets_;
  Machine machine_;
  Random random_;
  Config config_;
  LifePtr life_ = std::make_shared<Life>();
  std::unique_ptr<LocalNode> node_;
  SimulatedNetwork* network_ = nullptr;  // the node owns it
};

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_CLONE_HPP
