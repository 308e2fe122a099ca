// One life of a node's process: a real Node (node.hpp), and the loop that server.hpp runs around it.
//
//   wake ──> node.process_events(), tick() ──> clients' requests ──> node.end_loop_iteration()
//
// The node gets a simulated disk (storage.hpp), channel to its peers (streams.hpp) and clock
// (machine.hpp). watch.hpp checks it after each step.
#ifndef SESHAT_TESTS_SIM_PROCESS_HPP
#define SESHAT_TESTS_SIM_PROCESS_HPP

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/backup/source.hpp"
#include "seshat/add_ons/script/availability.hpp"
#include "seshat/base/log.hpp"
#include "seshat/node.hpp"
#include "sim/cached_values.hpp"
#include "sim/checks.hpp"
#include "sim/machine.hpp"
#include "sim/network.hpp"
#include "sim/requests.hpp"
#include "sim/scenario.hpp"
#include "sim/sessions.hpp"
#include "sim/storage.hpp"
#include "sim/streams.hpp"
#include "sim/watch.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

// Receives the events of a process.
class ProcessHost {
 public:
  virtual void failed(NodeId node, const std::string& why) = 0;  // it must end
  virtual void was_removed(NodeId node) = 0;                     // it stops by itself
  virtual void turn_ended() = 0;
  virtual void asked_for_votes(NodeId node) = 0;  // of clients' data; pre-votes are none

 protected:
  ~ProcessHost() = default;
};

class Process {
 public:
  struct Environment {
    World& world;
    const Scenario& scenario;
    PacketNetwork& packets;
    Checks& checks;
    ProcessHost& host;
  };
  Process(Environment environment, Machine& machine, const BootstrapSettings& settings);
  ~Process();
  Process(const Process&) = delete;
  Process& operator=(const Process&) = delete;

  // An error: it refuses to start.
  [[nodiscard]] Result<void> start();

  // ---- from outside
  void deliver(Packet packet) { network_->deliver(std::move(packet)); }
  void connection_broke(const Packet& packet) { network_->connection_broke(packet); }
  void break_off(NodeId peer) { network_->break_off(peer, "the connection broke"); }
  void serve(Request request);
  void serve(SessionRequest request);
  void administer(const AdminRequest& request, std::function<void(const CallReply&)> done);
  // Changes the members of one group that this node leads. `may_change` is called right before.
  void change_members(GroupId group, std::vector<NodeId> voters, std::vector<NodeId> learners,
                      std::function<bool()> may_change);
  void with_store(std::function<void(ReplicatedStore&)> work) {
    node_->store().post([this, work = std::move(work)] { work(node_->store()); });
  }
  void with_backups(std::function<void(BackupSource&)> work) {
    node_->store().post(
        [this, work = std::move(work)] { work(*find_part<BackupSource>(node_->add_ons())); });
  }
  void begin_stop() {
    node_->store().post([this] { node_->begin_shutdown(); });
  }
  [[nodiscard]] bool may_stop() const { return node_->is_ready_to_stop() && storage_->idle(); }
  void pause() { life_->pause(); }
  void resume() { life_->resume(); }
  // None of its events will run.
  void end() { life_->end(); }

  // ---- for the checks
  [[nodiscard]] NodeId id() const { return machine_.id; }
  [[nodiscard]] Node& node() const { return static_cast<Node&>(*node_); }
  [[nodiscard]] const raft::Raft& raft(GroupId group) const { return watch_.raft(group); }
  // If the run is recorded: the state of its groups.
  void record_state();
  [[nodiscard]] std::optional<Checks::Lease> lease(GroupId group) const {
    return watch_.lease(group);
  }

 private:
  [[nodiscard]] Logger logger();
  [[nodiscard]] NodeEnvironment environment();
  void begin_recording(Recording& recording);

  void after(std::uint64_t delay_us, std::function<void()> work) {
    environment_.world.after(delay_us, [life = life_, work = std::move(work)] { life->run(work); });
  }
  void wake();
  void begin_turn();
  void end_turn();
  void flush();
  void tick();
  void look();
  [[nodiscard]] bool is_stable() const { return tick_interval_ms_ > kMinTickIntervalMs; }
  void schedule_tick(std::uint64_t since_tick_ms);
  void wait_for_more();
  void notice_end();

  Environment environment_;
  Machine& machine_;
  LifePtr life_ = std::make_shared<Life>();
  Random random_;
  Random for_node_;
  Random shortage_;
  Config config_;
  NodeWatch watch_;
  std::optional<EventWriter> events_;    // if the run is recorded
  std::unique_ptr<LocalNode> node_;      // direct calls would make this unit compile Node again
  SimulatedStorage* storage_ = nullptr;  // the node owns it
  SimulatedNetwork* network_ = nullptr;  // and this
  std::optional<WatchedStore> store_;
  std::optional<Requests> requests_;
  std::optional<Sessions> sessions_;
  std::map<GroupId, CachedValues> cached_values_;

  bool is_awake_ = false;  // an iteration is in progress or scheduled
  bool is_dirty_ = false;
  bool tick_is_due_ = false;
  std::uint64_t timer_ = 0;  // the number of the current timer
  std::uint64_t tick_interval_ms_ = 0;
  std::uint64_t ticked_at_ms_ = 0;
  std::optional<std::chrono::steady_clock::time_point> wakes_at_;  // for delayed proposals
  bool has_failed_ = false;
  bool was_removed_ = false;
};

// ---- Starting

inline Process::Process(Environment environment, Machine& machine,
                        const BootstrapSettings& settings)
    : environment_(environment),
      machine_(machine),
      random_(environment.world.random(0x9a0c355 + machine.id.value * 1000 + ++machine.lives)),
      for_node_(random_.fork(6)),
      shortage_(random_.fork(5)),
      config_(node_config(environment.scenario, settings)),
      watch_(environment.world, environment.scenario, machine, environment.checks) {}

// The node goes first, because it refers to the requests of clients.
inline Process::~Process() {
  life_->end();
  node_.reset();
}

// The lines of the node's own log, without the time of day.
inline Logger Process::logger() {
  World& world = environment_.world;
  if (!world.tracing()) return Logger(LogLevel::kError, LogFormat::kText, [](std::string_view) {});
  constexpr std::size_t kTimeSize = 25;
  return Logger(LogLevel::kInfo, LogFormat::kText, [this, &world](std::string_view line) {
    world.trace("n" + std::to_string(machine_.id.value),
                std::string(line.substr(kTimeSize, line.size() - kTimeSize - 1)));
  });
}

inline NodeEnvironment Process::environment() {
  const Environment& with = environment_;
  const NodeIdentity fresh{machine_.id,
                           machine_.incarnation(with.scenario.seed),
                           {},
                           origin_from_settings(make_bootstrap_settings(config_)),
                           false,
                           {},
                           static_cast<std::uint32_t>(config_.has_join_address()
                                                          ? 1
                                                          : with.scenario.routing.shards().size())};
  auto storage = std::make_unique<SimulatedStorage>(
      SimulatedStorage::Environment{with.world, with.scenario, machine_.disk, life_, watch_},
      random_.fork(1), fresh);
  storage_ = storage.get();
  const auto connect = [this](const NetworkSettings& settings,
                              PeerEvents& events) -> Result<std::unique_ptr<Network>> {
    auto network = std::make_unique<SimulatedNetwork>(
        SimulatedNetwork::Environment{environment_.world, environment_.scenario,
                                      environment_.packets, machine_.clock, life_, watch_},
        random_.fork(2), machine_.lives, settings, events);
    network_ = network.get();
    return std::unique_ptr<Network>(std::move(network));
  };
  return {.storage = std::move(storage),
          .open_network = connect,
          .clock = machine_.clock,
          .random = [this] { return for_node_.next(); },
          .raft_config = with.scenario.raft,
          .move_chunk_bytes = with.scenario.move_piece_bytes};
}

inline Result<void> Process::start() {
  const auto wake = [this] { this->wake(); };
  Result<std::unique_ptr<LocalNode>> started =
      Node::start(config_, environment(), logger(), {.wake = wake, .run_loop_iteration = wake});
  if (!started) return started.error();
  node_ = *std::move(started);
  store_.emplace(node_->store(), watch_);
  requests_.emplace(node(), machine_.disk, *store_, config_.client.mode);
  sessions_.emplace(environment_.world, *store_, config_.client.mode);
  node_->set_remote_read_handler(&sessions_->remote_read_handler());
  watch_.started(node());
  if (Recording* recording = environment_.world.recording()) begin_recording(*recording);
  schedule_tick(0);
  this->wake();
  return {};
}

// ---- Events for people

inline void Process::begin_recording(Recording& recording) {
  const auto now = [this] {
    return EventWriter::ClockReadings{environment_.world.now_us(), machine_.clock.now_ms()};
  };
  events_.emplace(machine_.id, now, recording);
  node_->raft_recorder().forward_events_to(&*events_);
  for (const GroupId group : environment_.scenario.groups()) {
    if (recording.includes(group)) events_->on_group_started(group, raft(group));
  }
}

inline void Process::record_state() {
  for (const GroupId group : environment_.scenario.groups()) {
    if (environment_.world.recording()->includes(group))
      events_->start_reporting_group(group, raft(group));
  }
}

// ---- The loop, as in server/event_loop.hpp

inline void Process::wake() {
  is_dirty_ = true;
  if (std::exchange(is_awake_, true)) return;
  after(random_.between(2, 100), [this] { begin_turn(); });
}

// A pause of the process may begin between its input and its output.
inline void Process::begin_turn() {
  is_dirty_ = false;
  watch_.drains();
  node_->process_events();
  look();
  if (std::exchange(tick_is_due_, false)) tick();
  after(random_.between(1, 20), [this] { end_turn(); });
}

inline void Process::end_turn() {
  // An idle node ticks when an event wakes it, so that its timer need not.
  if (is_stable() && machine_.clock.now_ms() - ticked_at_ms_ >= tick_interval_ms_ / 4) {
    tick();
    schedule_tick(0);
  }
  flush();
  watch_.turn_ended();
  if (watch_.asked_for_votes()) environment_.host.asked_for_votes(machine_.id);
  environment_.host.turn_ended();
  notice_end();
  if (is_stable() && node_->tick_interval_ms() < tick_interval_ms_) {
    schedule_tick(machine_.clock.now_ms() - ticked_at_ms_);
  }
  is_awake_ = false;
  if (is_dirty_) wake();
}

inline void Process::flush() {
  node_->set_cpu_saturated(shortage_.chance(environment_.scenario.short_of_cpu_permille));
  sessions_->turn();
  node_->end_loop_iteration();
  sessions_->note_election(node_->update_pending_elections());
  if (node_->try_end_write_pause()) sessions_->resume_writes();
  sessions_->turn();
  node_->end_loop_iteration();
  if (sessions_->serve_blocked()) wake();
  if (!environment_.checks.leaves_to_others(machine_.id) &&
      node_->store().routing_table().has_shard_map()) {
    for (const GroupId shard : node_->store().routing_table().shards()) {
      cached_values_[shard].look(node(), shard, machine_.disk.written().groups.at(shard));
    }
  }
  wait_for_more();
}

// The node may delay proposals to send more of them together.
inline void Process::wait_for_more() {
  const auto until = node_->batch_deadline();
  if (!until || (wakes_at_ && *wakes_at_ <= *until)) return;
  wakes_at_ = until;
  const auto left =
      std::chrono::duration_cast<std::chrono::microseconds>(*until - machine_.clock.steady_now());
  const auto left_us = static_cast<std::uint64_t>(std::max<std::int64_t>(left.count(), 0));
  after(machine_.clock.real_us(left_us) + 1, [this, until] {
    if (wakes_at_ == until) wakes_at_.reset();
    wake();
  });
}

inline void Process::schedule_tick(std::uint64_t since_tick_ms) {
  tick_interval_ms_ = node_->tick_interval_ms();
  const std::uint64_t left_ms =
      tick_interval_ms_ > since_tick_ms ? tick_interval_ms_ - since_tick_ms : 0;
  after(machine_.clock.real_us(left_ms * kMillisecond), [this, timer = ++timer_] {
    if (timer != timer_) return;  // it was replaced
    tick_is_due_ = true;
    wake();
    schedule_tick(0);
  });
}

// The checks look before and after, to judge each commit by the configuration of that moment.
inline void Process::tick() {
  ticked_at_ms_ = machine_.clock.now_ms();
  watch_.ticked();
  node_->tick();
  sessions_->note_election(node_->update_pending_elections());
  look();
}

inline void Process::look() {
  watch_.look();
  environment_.host.turn_ended();
}

inline void Process::notice_end() {
  if (node_->fatal_error() && !std::exchange(has_failed_, true)) {
    return environment_.host.failed(machine_.id, *node_->fatal_error());
  }
  if (!has_failed_ && node_->was_removed() && !std::exchange(was_removed_, true)) {
    environment_.host.was_removed(machine_.id);
  }
}

// ---- Clients

inline void Process::serve(Request request) {
  node_->store().post([this, request = std::move(request)] {
    if (events_) events_->set_client_request_number(request.number);
    requests_->execute(request);
    if (events_) events_->set_client_request_number(0);
  });
}

inline void Process::serve(SessionRequest request) {
  node_->store().post([this, request = std::move(request)] { sessions_->serve(request); });
}

inline void Process::administer(const AdminRequest& request,
                                std::function<void(const CallReply&)> done) {
  node_->store().post([this, request, done = std::move(done)] {
    node_->store().send_admin_request(request, done);
  });
}

// The checks look before and after, to judge each commit by the configuration of that moment.
inline void Process::change_members(GroupId group, std::vector<NodeId> voters,
                                    std::vector<NodeId> learners,
                                    std::function<bool()> may_change) {
  node_->store().post([this, group, voters, learners, may_change] {
    if (!may_change()) return;
    look();
    (void)node().components().groups.replica(group).change_members(voters, learners);
    look();
  });
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_PROCESS_HPP
