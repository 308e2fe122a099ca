// SPDX-License-Identifier: Apache-2.0
// seshat/service/simulator.hpp - tests your state machine in a simulated group.
//
//   auto result = service::simulate([] { return std::make_unique<Counter>(); },
//                                   [](service::Random& random) { return random() % 2 ? "incr" : "reset"; });
//   if (!result) std::cerr << result.error().text;   // names the seed and the command
//
// Five members run the real Driver in virtual time, with crashes, cut links, lost packets, snapshots and
// changes of members. After each command, a member's reply and state must equal those of the first
// member that ran it. So it finds an apply() that depends on more than the command and the state, and a
// save() or load() that loses something.
//
// Limits:  it sees only replies, and the bytes of save() or of Simulation::describe.
// Threads: none; it runs on the caller's thread. It needs no disk, no network and no asio.
#ifndef SESHAT_SERVICE_SIMULATOR_HPP
#define SESHAT_SERVICE_SIMULATOR_HPP

#include <algorithm>
#include <array>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <exception>
#include <functional>
#include <memory>
#include <optional>
#include <random>
#include <set>
#include <string>
#include <string_view>
#include <thread>
#include <tuple>
#include <utility>
#include <vector>

#include "seshat/service/driver.hpp"

namespace seshat::service {

using Random = std::mt19937_64;
using MakeMachine = std::function<std::unique_ptr<StateMachine>()>;  // returns an empty one
using MakeCommand = std::function<std::string(Random&)>;             // uses no other chance

struct Simulation {
  std::uint64_t first_seed = 1;  // to repeat a failure, give its seed
  std::uint64_t seed_count = 10;
  std::uint64_t duration_ms =
      60'000;  // of each seed, in virtual time; it runs about 1,000 commands
  // Returns the state as text, in place of save(). Give it if equal states can have different bytes, or
  // if only queries would show a field that save() forgets.
  std::function<std::string(const StateMachine&)> describe = {};
  std::function<std::string(std::string_view)> describe_command = {};  // for the text of a failure
};

struct SimulationFailure {
  std::uint64_t seed = 0;
  std::vector<std::string>
      commands;      // in the order of the log; the members differ after the last one
  std::string text;  // for people
};

// Returns the first difference between members, or the first exception of the state machine. It takes
// at least a second of real time: it runs the first seed's commands again, when the clock has changed.
[[nodiscard]] Result<void, SimulationFailure> simulate(const MakeMachine& make_machine,
                                                       const MakeCommand& make_command,
                                                       const Simulation& simulation = {});

// ---- The parts, for tests with a plot of their own ----------------------------------------------

struct MemoryStorage : Storage {
  Result<Stored> open() override { return stored; }
  Result<void> append(const std::vector<raft::Write>& writes) override {
    if (is_broken) return Error{"the disk is broken"};
    for (const raft::Write& write : writes) raft::require(stored.add(write), "the log has a gap");
    ++append_count;
    return {};
  }
  Result<void> replace(const Stored& all) override {
    stored = all;
    return {};
  }

  Stored stored;
  bool is_broken = false;
  int append_count = 0;
};

// A Driver whose disk, network, threads and clock are in the hands of a test.
struct SimulatedMember : Transport {
  enum Thread : std::uint8_t { kLoop, kDisk, kMachine };

  SimulatedMember(MemberId its_id, Members its_founders, MakeMachine its_maker,
                  std::size_t snapshot_bytes = 1 << 20)
      : id(its_id),
        founders(std::move(its_founders)),
        make_machine(std::move(its_maker)),
        min_log_bytes_per_snapshot(snapshot_bytes) {
    restart();
  }

  // Crashes and starts again. All that is not on `disk` is lost.
  void restart();
  // Runs all tasks that `thread` has.
  void run(Thread thread) {
    for (const Driver::Task& task : std::exchange(tasks[thread], {})) task();
    if (thread == kLoop) driver->work();
  }
  void tick() {
    now_ms += Driver::kTickMs;
    driver->tick();
  }
  void run_for(std::uint64_t duration_ms) {
    for (const std::uint64_t end_ms = now_ms + duration_ms; now_ms < end_ms; tick()) {
      for (const Thread thread : {kLoop, kDisk, kMachine}) run(thread);
    }
  }

  Result<void> start(Events /*events*/) override { return {}; }
  void send(MemberId to, const std::string& /*address*/, std::string_view packet) override {
    raft::require(packet.size() <= kMaxPacketBytes, "a packet is too large");
    sent.emplace_back(to, packet);
  }

  MemberId id;
  Members founders;
  MakeMachine make_machine;
  std::size_t min_log_bytes_per_snapshot;
  std::optional<std::string> initial_state;  // for the next restart()
  std::uint64_t start_count = 0;
  std::uint64_t now_ms = 0;
  std::unique_ptr<StateMachine> machine;
  MemoryStorage disk;
  std::array<std::deque<Driver::Task>, 3> tasks;
  std::array<std::uint64_t, 3> stalled_until_ms = {};  // SimulatedGroup does not run that thread
  std::vector<std::pair<MemberId, std::string>> sent;
  std::string log;
  std::optional<Driver> driver;
};

// The founders 1 to 3, and the members 4 and 5, which may be added. Their threads run in any order.
struct SimulatedGroup {
  SimulatedGroup(std::uint64_t seed, const MakeMachine& make_machine,
                 std::size_t snapshot_bytes = 1 << 20)
      : random(seed) {
    for (MemberId id = 1; id <= 5; ++id)
      members.emplace_back(id, Members{{1, "1"}, {2, "2"}, {3, "3"}}, make_machine, snapshot_bytes);
  }

  [[nodiscard]] bool one_in(std::uint64_t n) { return random() % n == 0; }
  // Lets one tick pass.
  void step();
  // Perhaps crashes a member, stalls its disk or state machine, cuts links, or changes members or leader.
  void disturb();

  Random random;
  std::deque<SimulatedMember> members;
  std::set<MemberId> cut_off;  // these reach only each other
  bool is_lossy = false;
  // Returns true to keep a packet from being delivered.
  std::function<bool(MemberId from, MemberId to, const std::string& packet)> intercept;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline void SimulatedMember::restart() {
  const auto worker = [this](Thread thread) {
    return [this, thread](const Driver::Task& job, const Driver::Task& then) {
      tasks[thread].emplace_back([this, job, then] {
        job();
        tasks[kLoop].push_back(then);
      });
    };
  };
  tasks = {};
  driver.reset();
  machine = make_machine();
  if (const auto claimed =
          claim_folder(disk.stored, id, founders, id << 32 | ++start_count, initial_state);
      !claimed)
    raft::broken_invariant(claimed.error().text.c_str());
  driver.emplace(id, founders, disk.stored,
                 Driver::Environment{*machine, disk, *this, worker(kMachine), worker(kDisk),
                                     [this] { return now_ms; },
                                     [this](const std::string& line) { log += line + '\n'; },
                                     min_log_bytes_per_snapshot});
}

inline void SimulatedGroup::step() {
  for (SimulatedMember& member : members) {
    member.tick();
    for (int i = 0; i < 4; ++i) {
      const auto thread = static_cast<SimulatedMember::Thread>(random() % 3);
      if (member.now_ms >= member.stalled_until_ms[thread]) member.run(thread);
    }
    for (const auto& [to, packet] : std::exchange(member.sent, {})) {
      if (cut_off.contains(to) != cut_off.contains(member.id) || (is_lossy && one_in(50)) ||
          (intercept && intercept(member.id, to, packet)))
        continue;
      members.at(to - 1).driver->receive(member.id, packet);
      if (is_lossy && one_in(20)) member.sent.emplace_back(to, packet);
    }
  }
}

inline void SimulatedGroup::disturb() {
  SimulatedMember& member = members[random() % 5];
  const MemberId other = 1 + random() % 5;
  if (one_in(150)) member.restart();
  if (one_in(200)) cut_off = {random() % 10, random() % 10};
  if (one_in(300)) {
    const auto thread = one_in(2) ? SimulatedMember::kDisk : SimulatedMember::kMachine;
    member.stalled_until_ms[thread] = member.now_ms + random() % 8'000;
  }
  if (one_in(100)) member.driver->transfer_leadership(other, [](const Reply&) {});
  if (one_in(50))
    member.driver->change_member(other, one_in(3) ? "" : std::to_string(other),
                                 [](const Reply&) {});
}

namespace simulator_detail {

inline constexpr std::size_t kSnapshotBytes = 4 << 10;
inline constexpr std::size_t kKeptStateBytes = 16 << 10;

// Quotes the part of `bytes` around `offset`.
[[nodiscard]] inline std::string quote(std::string_view bytes, std::size_t offset = 0) {
  const std::size_t begin = offset - std::min<std::size_t>(offset, 30);
  std::string text = begin == 0 ? "\"" : "\"...";
  for (const unsigned char c : bytes.substr(begin, 80)) {
    if (c >= ' ' && c <= '~')
      text += static_cast<char>(c);
    else if (c == 0)
      text += "\\0";
    else
      text += {'\\', 'x', "0123456789abcdef"[c >> 4], "0123456789abcdef"[c & 15]};
  }
  return text + (bytes.size() > begin + 80 ? "...\"" : "\"");
}

// The commands of one seed, with what the first member that ran each of them has seen.
struct History {
  struct Step {
    std::string command, reply, state;
    bool had_loaded;
  };

  // Ends the simulation. The first `count` commands lead to the problem.
  [[noreturn]] void fail(std::size_t count, const std::string& problem) const {
    SimulationFailure failure{seed, {}, "seed " + std::to_string(seed)};
    for (std::size_t i = 0; i < count; ++i) failure.commands.push_back(steps[i].command);
    if (count != 0) {
      const std::string& command = failure.commands.back();
      failure.text += ", after command " + std::to_string(count) + ", " +
                      quote(describe_command ? describe_command(command) : command);
    }
    failure.text += ": " + problem;
    throw failure;
  }

  std::uint64_t seed;
  std::function<std::string(std::string_view)> describe_command = {};
  std::vector<Step> steps = {};
};

// Compares the user's state machine with the history. Its snapshots include the number of commands.
class CheckedMachine final : public StateMachine {
 public:
  CheckedMachine(const MakeMachine& make_machine, const Simulation& simulation, History& history)
      : machine_(make_machine()), simulation_(simulation), history_(history) {}

  std::string apply(std::string_view command) override {
    const bool is_first = count_++ == history_.steps.size();
    if (is_first) history_.steps.push_back({std::string(command), {}, {}, has_loaded_});
    History::Step& step = history_.steps[count_ - 1];
    raft::require(step.command == command, "two members have run different commands");
    std::string reply = guarded("apply()", [&] { return machine_->apply(command); });
    if (is_first) std::tie(step.reply, step.state) = std::pair(reply, state());
    if (!is_first) compare("replies", step.reply, reply);
    if (!is_first) compare("states", step.state, state());
    return reply;
  }
  [[nodiscard]] std::string save() const override {
    return encode(std::pair(count_, guarded("save()", [&] { return machine_->save(); })));
  }
  void load(std::string_view bytes) override {
    const auto saved = decode<std::pair<std::size_t, std::string>>(bytes).value();
    count_ = saved.first;
    has_loaded_ = true;
    (void)guarded("load()", [&] {
      machine_->load(saved.second);
      return "";
    });
    if (count_ != 0) compare("states", history_.steps[count_ - 1].state, state());
  }

 private:
  [[nodiscard]] std::string guarded(const std::string& name,
                                    const std::function<std::string()>& call) const {
    try {
      return call();
    } catch (const std::exception& error) {
      history_.fail(count_, name + " has thrown: " + error.what());
    }
  }
  // The history keeps this for each command, so it has only a checksum for the rest of a large state.
  [[nodiscard]] std::string state() const {
    std::string state = guarded("save()", [&] {
      return simulation_.describe ? simulation_.describe(*machine_) : machine_->save();
    });
    if (state.size() <= kKeptStateBytes) return state;
    return state.substr(0, kKeptStateBytes) + " and a rest with the checksum " +
           std::to_string(crc32c(state));
  }
  void compare(const std::string& what, const std::string& first, const std::string& own) const {
    if (first == own) return;
    const auto offset =
        static_cast<std::size_t>(std::ranges::mismatch(first, own).in1 - first.begin());
    history_.fail(
        count_,
        "the " + what + " of two members differ:\n  " + quote(first, offset) + "\n  " +
            quote(own, offset) +
            (has_loaded_ || history_.steps[count_ - 1].had_loaded
                 ? "\nOne has loaded a snapshot. Do save() and load() cover every field, and does "
                   "load() replace all? Does the order of an unordered container matter?"
                 : "\nBoth have run the same commands from the start. Does apply() use a clock, a "
                   "random number, an address or a global?"));
  }

  std::unique_ptr<StateMachine> machine_;
  const Simulation& simulation_;
  History& history_;
  std::size_t count_ = 0;
  bool has_loaded_ = false;
};

// Each command also runs on a machine that has just loaded the state before it. That finds a forgotten
// field at the first command that needs it, and not only where a member happens to take a snapshot.
inline void check_snapshots(const MakeMachine& make_checked, const History& history) {
  const std::unique_ptr<StateMachine> original = make_checked();
  const std::unique_ptr<StateMachine> outdated = make_checked();  // load() must replace its state
  for (std::size_t i = 0; const History::Step& step : history.steps) {
    if (++i % 10 == 0) outdated->load(original->save());
    const std::unique_ptr<StateMachine> copy = make_checked();
    copy->load(original->save());
    copy->apply(step.command);
    original->apply(step.command);
  }
}

inline void run_seed(const MakeMachine& make_checked, const MakeCommand& make_command,
                     std::uint64_t duration_ms, std::uint64_t seed) {
  SimulatedGroup group(seed, make_checked, kSnapshotBytes);
  Random random(~seed);  // so the faults do not depend on what make_command() draws
  group.is_lossy = true;
  for (std::uint64_t ms = 0; ms < duration_ms; ms += Driver::kTickMs) {
    for (SimulatedMember& member : group.members) {
      if (member.driver->status().leader == member.id)
        member.driver->propose(make_command(random), [](const Reply&) {});
    }
    group.disturb();
    group.step();
  }
}

}  // namespace simulator_detail

inline Result<void, SimulationFailure> simulate(const MakeMachine& make_machine,
                                                const MakeCommand& make_command,
                                                const Simulation& simulation) {
  using simulator_detail::CheckedMachine, simulator_detail::History;
  History first{simulation.first_seed};
  auto replay_at = std::chrono::steady_clock::now();
  try {
    for (std::uint64_t i = 0; i < simulation.seed_count; ++i) {
      History history{simulation.first_seed + i, simulation.describe_command};
      const auto make_checked = [&] {
        return std::make_unique<CheckedMachine>(make_machine, simulation, history);
      };
      simulator_detail::run_seed(make_checked, make_command, simulation.duration_ms, history.seed);
      if (history.steps.empty())
        history.fail(0, "no command has run; is one larger than 1 MB, or the duration too short?");
      simulator_detail::check_snapshots(make_checked, history);
      if (i != 0) continue;
      first = std::move(history);
      replay_at = std::chrono::steady_clock::now() + std::chrono::seconds(1);
    }
    std::this_thread::sleep_until(replay_at);
    CheckedMachine later(make_machine, simulation, first);
    for (const History::Step& step : first.steps) later.apply(step.command);
  } catch (const SimulationFailure& failure) {
    return failure;
  }
  return {};
}

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_SIMULATOR_HPP
