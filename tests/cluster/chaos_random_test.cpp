// Random faults of all kinds, up to two at a time, for CHAOS_SECONDS. After every 12 faults, all of
// them end, writes must continue, and all nodes must catch up. In the end, the whole history is
// checked. CHAOS_SEED selects the faults, but a run cannot be repeated exactly, because it also
// depends on timing. The simulator can do that.
#include <functional>
#include <random>

#include "chaos.hpp"
#include "clocks.hpp"
#include "disks.hpp"

namespace seshat::tests::chaos_random_test {
namespace {

class RandomFaults {
 public:
  // `disks`: use real file systems. `forwards`: nodes forward commands to the leader.
  RandomFaults(std::uint64_t seed, bool disks, bool forwards);

  void run(Milliseconds length);

 private:
  struct Kind {
    const char* name;
    std::uint64_t weight;
    void (RandomFaults::*begin)(int node);
    bool needs_disk = false;
    bool is_network_fault = false;
  };
  static const std::vector<Kind>& kinds();

  struct Active {
    SteadyClock::time_point until;
    std::function<void()> end;
  };

  // ---- random choices ---------------------------------------------------------------------------
  [[nodiscard]] std::uint64_t below(std::uint64_t bound) { return random_() % bound; }
  [[nodiscard]] Milliseconds between(Milliseconds low, Milliseconds high) {
    return low + Milliseconds(below(static_cast<std::uint64_t>((high - low).count()) + 1));
  }
  [[nodiscard]] int other_than(int node) {
    const std::vector<int> others = chaos_.cluster.others(node);
    return others[below(others.size())];
  }
  [[nodiscard]] const Kind& draw_kind();
  // In half of the cases the leader. Returns nullopt if that node already has a fault.
  [[nodiscard]] std::optional<int> draw_node();

  // ---- start and end of faults ------------------------------------------------------------------
  void begin_one();
  void end_after(Milliseconds length, std::function<void()> end);
  // Starts a fault of one node. It gets no other fault until `end`, and runs again afterwards.
  enum class StoppedBy : std::uint8_t { kNothing, kTest, kDisk };
  void affect_node(int node, Milliseconds length, StoppedBy stopped_by,
                   const std::function<void()>& end);
  // A node that does not run although nothing has stopped it has crashed.
  void check_running(int node);
  // If the node has stopped, the reason must be its disk.
  void check_ended_by_disk(int node);
  void affect_network(Milliseconds length);
  void end_those_until(SteadyClock::time_point time);
  void recover();

  // ---- network faults ---------------------------------------------------------------------------
  void isolate(int node);
  void cut_incoming(int node);
  void cut_outgoing(int node);
  void cut_pair(int node);
  void cut_one_way(int node);
  void delay(int node);
  void lose_packets(int node);
  void flap(int node);
  void reset(int node);
  // ---- process faults ---------------------------------------------------------------------------
  void kill(int node);
  void kill_and_start(int node);
  void kill_all(int node);
  void restart(int node);
  void pause(int node);
  void jump_clock(int node);
  // ---- disk faults ------------------------------------------------------------------------------
  void slow_fsync(int node);
  void fail_fsync(int node);
  void freeze(int node);
  void fill(int node);
  void cut_power(int node);
  void cut_all_power(int node);

  [[nodiscard]] std::filesystem::path switch_of(const char* what, int node) const {
    return switches_.path() / (what + std::to_string(node));
  }
  [[nodiscard]] LoopDisk& disk(int node) { return *disks_.at(node); }

  std::mt19937_64 random_;
  TemporaryDir switches_;
  std::map<int, std::unique_ptr<LoopDisk>> disks_;  // must be destroyed after the nodes
  Chaos chaos_;
  Clocks clocks_{chaos_.cluster};
  std::vector<Active> active_;
  std::set<int> affected_;
  bool network_is_affected_ = false;
  // Half of the runs use nearly correct clocks, so that keys that expire at the wrong time are
  // noticed.
  const std::chrono::seconds max_jump_;
};

// ---- Kinds of faults ----------------------------------------------------------------------------

const std::vector<RandomFaults::Kind>& RandomFaults::kinds() {
  static const std::vector<Kind> kinds = {
      {"isolated", 3, &RandomFaults::isolate, false, true},
      {"receives nothing", 2, &RandomFaults::cut_incoming, false, true},
      {"sends nothing", 2, &RandomFaults::cut_outgoing, false, true},
      {"cut off from one other", 2, &RandomFaults::cut_pair, false, true},
      {"cut off from one other, one way", 2, &RandomFaults::cut_one_way, false, true},
      {"slow network", 1, &RandomFaults::delay, false, true},
      {"packets lost", 1, &RandomFaults::lose_packets, false, true},
      {"link unstable", 1, &RandomFaults::flap, false, true},
      {"connections reset", 2, &RandomFaults::reset, false, true},
      {"killed", 3, &RandomFaults::kill},
      {"killed and started", 2, &RandomFaults::kill_and_start},
      {"all killed", 1, &RandomFaults::kill_all},
      {"orderly restart", 2, &RandomFaults::restart},
      {"paused", 3, &RandomFaults::pause},
      {"clock jumps", 1, &RandomFaults::jump_clock},
      {"fsync slow", 2, &RandomFaults::slow_fsync},
      {"fsync fails", 1, &RandomFaults::fail_fsync},
      {"disk frozen", 2, &RandomFaults::freeze, true},
      {"disk full", 1, &RandomFaults::fill, true},
      {"power cut", 2, &RandomFaults::cut_power, true},
      {"power cut of all", 1, &RandomFaults::cut_all_power, true},
  };
  return kinds;
}

ClusterOptions options_of(bool forwards) {
  ClusterOptions options{.started = false};
  if (forwards) options.settings["client.mode"] = "\"standalone\"";
  return options;
}

RandomFaults::RandomFaults(std::uint64_t seed, bool disks, bool forwards)
    : random_(seed), chaos_(options_of(forwards)), max_jump_(seed % 2 == 0 ? 3600 : 1) {
  Cluster& cluster = chaos_.cluster;
  for (const int node : cluster.nodes()) {
    if (disks)
      disks_.emplace(node, std::make_unique<LoopDisk>()).first->second->give_to(cluster, node);
    Process::Variables variables = clocks_.variables(node);
    variables["LD_PRELOAD"] += ":" + shim("slow_fsync") + ":" + shim("failing_fsync");
    variables["SESHAT_FSYNC_DELAY_MS"] = "200";
    variables["SESHAT_FSYNC_DELAY_WHILE"] = switch_of("slow-", node).string();
    variables["SESHAT_FSYNC_FAILS_IF"] = switch_of("fails-", node).string();
    cluster.set_variables(node, variables);
  }
  chaos_.start();
  chaos_.start_transactions(&clocks_);
  chaos_.start_queues();
}

const RandomFaults::Kind& RandomFaults::draw_kind() {
  const auto can_be = [this](const Kind& kind) {
    return (!kind.needs_disk || !disks_.empty()) &&
           (!kind.is_network_fault || !network_is_affected_);
  };
  std::uint64_t sum = 0;
  for (const Kind& kind : kinds()) sum += can_be(kind) ? kind.weight : 0;
  std::uint64_t left = below(sum);
  for (const Kind& kind : kinds()) {
    if (!can_be(kind)) continue;
    if (left < kind.weight) return kind;
    left -= kind.weight;
  }
  throw std::logic_error("weights don't add up");
}

std::optional<int> RandomFaults::draw_node() {
  const bool aims_at_leader = below(2) == 0;
  int node = 1 + static_cast<int>(below(3));
  if (aims_at_leader) node = chaos_.cluster.leader_now().value_or(node);
  return affected_.contains(node) ? std::nullopt : std::optional(node);
}

// ---- Start and end of faults --------------------------------------------------------------------

void RandomFaults::begin_one() {
  const Kind& kind = draw_kind();
  const std::optional<int> node = draw_node();
  if (!node) return;
  check_running(*node);
  chaos_.fault("node " + std::to_string(*node) + ": " + kind.name);
  (this->*kind.begin)(*node);
}

void RandomFaults::end_after(Milliseconds length, std::function<void()> end) {
  active_.push_back({SteadyClock::now() + length, std::move(end)});
}

void RandomFaults::check_running(int node) {
  INFO("node " << node);
  CHECK(chaos_.cluster.running(node));
}

void RandomFaults::check_ended_by_disk(int node) {
  const std::optional<ExitStatus> status = chaos_.cluster.process(node).wait(0ms);
  if (!status || was_aborted_by_rocksdb(chaos_.cluster, node, *status)) return;
  INFO("node " << node);
  CHECK(*status == ExitStatus{1, 0});
}

void RandomFaults::affect_node(int node, Milliseconds length, StoppedBy stopped_by,
                               const std::function<void()>& end) {
  affected_.insert(node);
  end_after(length, [this, node, stopped_by, end] {
    if (stopped_by == StoppedBy::kNothing) check_running(node);
    if (stopped_by == StoppedBy::kDisk) check_ended_by_disk(node);
    end();
    if (!chaos_.cluster.running(node)) chaos_.cluster.start(node);
    affected_.erase(node);
  });
}

void RandomFaults::affect_network(Milliseconds length) {
  network_is_affected_ = true;
  end_after(length, [this] {
    chaos_.network.heal();
    network_is_affected_ = false;
  });
}

void RandomFaults::end_those_until(SteadyClock::time_point time) {
  for (std::size_t i = 0; i < active_.size();) {
    if (active_[i].until > time) {
      ++i;
      continue;
    }
    const auto end = std::move(active_[i].end);
    active_.erase(active_.begin() + static_cast<std::ptrdiff_t>(i));
    end();
  }
}

void RandomFaults::recover() {
  end_those_until(SteadyClock::time_point::max());
  for (const int node : chaos_.cluster.nodes()) REQUIRE(chaos_.cluster.running(node));
  const bool writes = chaos_.load->await_writes(30, 10s);
  const bool settled = chaos_.cluster.settled();
  if (!writes || !settled) report(chaos_.cluster.states());
  REQUIRE(writes);
  REQUIRE(settled);
}

void RandomFaults::run(Milliseconds length) {
  constexpr int kFaultsBetweenRecoveries = 12;
  const auto end = SteadyClock::now() + length;
  int faults_at_recovery = 0;
  while (SteadyClock::now() < end) {
    end_those_until(SteadyClock::now());
    if (active_.size() < 2) begin_one();
    std::this_thread::sleep_for(between(50ms, 500ms));
    if (chaos_.faults - faults_at_recovery < kFaultsBetweenRecoveries) continue;
    recover();
    faults_at_recovery = chaos_.faults;
  }
  recover();
  CHECK(chaos_.faults >= length / 2s);
  chaos_.finish();
}

// ---- Network faults -----------------------------------------------------------------------------

void RandomFaults::isolate(int node) {
  chaos_.network.isolate(node);
  affect_network(between(200ms, 4s));
}

void RandomFaults::cut_incoming(int node) {
  chaos_.network.cut_incoming(node);
  affect_network(between(200ms, 4s));
}

void RandomFaults::cut_outgoing(int node) {
  chaos_.network.cut_outgoing(node);
  affect_network(between(200ms, 4s));
}

void RandomFaults::cut_pair(int node) {
  chaos_.network.cut_pair(node, other_than(node));
  affect_network(between(200ms, 4s));
}

void RandomFaults::cut_one_way(int node) {
  chaos_.network.cut(node, other_than(node));
  affect_network(between(200ms, 4s));
}

void RandomFaults::delay(int /*node*/) {
  chaos_.network.set_all({.delay = between(10ms, 100ms)});
  affect_network(between(500ms, 3s));
}

void RandomFaults::lose_packets(int /*node*/) {
  chaos_.network.set_all({.loss_permille = 20 + static_cast<int>(below(200))});
  affect_network(between(500ms, 3s));
}

void RandomFaults::flap(int node) {
  for (int i = 0; i < 4; ++i) {
    chaos_.network.isolate(node);
    std::this_thread::sleep_for(between(20ms, 300ms));
    chaos_.network.heal();
    std::this_thread::sleep_for(between(20ms, 300ms));
  }
}

void RandomFaults::reset(int node) {
  for (const int other : chaos_.cluster.others(node)) chaos_.network.reset(node, other);
}

// ---- Process faults -----------------------------------------------------------------------------

void RandomFaults::kill(int node) {
  chaos_.cluster.kill(node);
  affect_node(node, between(0ms, 4s), StoppedBy::kTest, [] {});
}

void RandomFaults::kill_and_start(int node) {
  chaos_.cluster.kill(node);
  chaos_.cluster.start(node);
}

void RandomFaults::kill_all(int /*node*/) {
  std::vector<int> victims;
  for (const int node : chaos_.cluster.nodes()) {
    if (affected_.contains(node)) continue;
    check_running(node);
    victims.push_back(node);
  }
  chaos_.cluster.kill(victims);
  for (const int node : victims) affect_node(node, between(0ms, 1s), StoppedBy::kTest, [] {});
}

void RandomFaults::restart(int node) {
  chaos_.cluster.process(node).terminate();
  const std::optional<ExitStatus> status = chaos_.cluster.process(node).wait(30s);
  if (!status) report(chaos_.cluster.process(node).thread_states());
  REQUIRE(status);
  // A node that is still starting ends immediately at SIGTERM.
  if (*status != ExitStatus{-1, SIGTERM}) CHECK(*status == ExitStatus{0, 0});
  chaos_.cluster.start(node);
}

void RandomFaults::pause(int node) {
  chaos_.cluster.pause(node);
  affect_node(node, between(100ms, 4s), StoppedBy::kNothing,
              [this, node] { chaos_.cluster.resume(node); });
}

void RandomFaults::jump_clock(int node) {
  const int most = static_cast<int>(max_jump_.count());
  clocks_.set(node, std::chrono::seconds(
                        static_cast<int>(below(2 * static_cast<std::uint64_t>(most) + 1)) - most));
}

// ---- Disk faults --------------------------------------------------------------------------------

void RandomFaults::slow_fsync(int node) {
  write_text(switch_of("slow-", node), "");
  affect_node(node, between(500ms, 4s), StoppedBy::kNothing,
              [this, node] { std::filesystem::remove(switch_of("slow-", node)); });
}

// The next fsync fails and ends the node.
void RandomFaults::fail_fsync(int node) {
  write_text(switch_of("fails-", node), "");
  affect_node(node, between(500ms, 3s), StoppedBy::kDisk, [this, node] {
    chaos_.cluster.kill(node);
    std::filesystem::remove(switch_of("fails-", node));
  });
}

void RandomFaults::freeze(int node) {
  const std::shared_ptr<LoopDisk::Frozen> frozen(new LoopDisk::Frozen(disk(node).freeze()));
  affect_node(node, between(500ms, 5s), StoppedBy::kNothing, [frozen] { frozen->unfreeze(); });
}

void RandomFaults::fill(int node) {
  disk(node).fill(below(64));
  affect_node(node, between(500ms, 4s), StoppedBy::kDisk,
              [this, node] { disk(node).free_space(); });
}

void RandomFaults::cut_power(int node) {
  tests::cut_power(chaos_.cluster, {{node, &disk(node)}});
  affect_node(node, between(0ms, 3s), StoppedBy::kTest,
              [this, node] { disk(node).restore_power(); });
}

void RandomFaults::cut_all_power(int /*node*/) {
  for (const int node : chaos_.cluster.nodes()) {
    if (!affected_.contains(node)) cut_power(node);
  }
}

void run_random_faults(bool forwards) {
  const Milliseconds length(1000 * variable_or("CHAOS_SECONDS", 20));
  const std::uint64_t seed = variable_or("CHAOS_SEED", std::random_device{}());
  report("CHAOS_SECONDS=", length.count() / 1000, " CHAOS_SEED=", seed,
         why_no_disks() ? "; without faults of real disks: " + *why_no_disks() : "");
  RandomFaults mix(seed, !why_no_disks(), forwards);
  mix.run(length);
}

TEST_CASE("chaos, all kinds of faults at random", "[chaos][random]") { run_random_faults(false); }

TEST_CASE("chaos, all kinds of faults at random while followers forward commands",
          "[.][chaos][random]") {
  run_random_faults(true);
}

}  // namespace
}  // namespace seshat::tests::chaos_random_test
