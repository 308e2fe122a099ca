// The simulator's own tests, and the seeds that every `make check` runs.
#include <csignal>
#include <cstdio>
#include <set>
#include <string>

#include "sim/page.hpp"
#include "sim/shrink.hpp"
#include "sim/simulation.hpp"
#include "support/catch.hpp"

namespace seshat::sim {
namespace {

// A broken invariant of the product ends the process: the seed must be told before that.
std::uint64_t running_seed = 0;
void (*next_handler)(int) = SIG_DFL;

void tell_seed(int signal) {
  const auto seed = static_cast<unsigned long long>(running_seed);
  std::fprintf(stderr, "replay: scripts/sim --seed %llu --trace\nsee it: make sim-show SEED=%llu\n",
               seed, seed);
  std::signal(signal, next_handler);
  std::raise(signal);
}

// Runs a seed that failed again, and returns the name of the page that shows it.
std::string page_of(std::uint64_t seed) {
  PageWriter page("build/sim-" + std::to_string(seed) + ".html", {});
  (void)page.run(seed, {});
  return page.write() ? page.path() : "none: " + page.path() + " can't be written";
}

void run_seeds(std::uint64_t from, std::uint64_t to) {
  next_handler = std::signal(SIGABRT, tell_seed);
  Counters sum;
  Options options;
  options.max_checker_steps = 40 * kMaxCheckerSteps;  // each is to be decided
  for (running_seed = from; running_seed <= to; ++running_seed) {
    const Result result = run(running_seed, options);
    sum.add(result.counters);
    INFO("replay: scripts/sim --seed " << running_seed << " --trace");
    INFO(result.detail);
    INFO("page that shows it: " << (result.violation ? page_of(running_seed) : ""));
    CHECK(!result.violation);
  }
  std::signal(SIGABRT, next_handler);
  // Neither seeds that do nothing nor a checker that gives up would show anything.
  CHECK(sum.undecided == 0);
  CHECK(sum.elections > 2 * (to - from));
  CHECK(sum.operations > 100 * (to - from));
  CHECK(sum.faults > 5 * (to - from));
  // In three seeds of eight members change, in three of eight logs are cut.
  CHECK(sum.changes > 5 * (to - from));
  CHECK(sum.snapshots > (to - from) / 2);
  CHECK(sum.cuts > 5 * (to - from));
  CHECK(sum.wipes > (to - from) / 10);
  // In one of sixteen, machines are set back to old copies of their disks.
  CHECK(sum.old_disks > (to - from) / 10);
  CHECK(sum.noticed > (to - from) / 20);
  // In nearly half, there are transactions and keys that expire.
  CHECK(sum.transactions > 10 * (to - from));
  CHECK(sum.watches_refused > (to - from));
  CHECK(sum.removals > (to - from));
  CHECK(sum.confirmed > (to - from) / 3);
  // In a third, clients use queues.
  CHECK(sum.received > 5 * (to - from));
}

Mutation put(const std::string& key, const std::string& value) {
  Mutation mutation;
  mutation.applied = Mutation::Applied{kFirstDataGroup, Changes{{key, value}}, Index{}};
  return mutation;
}

}  // namespace

TEST_CASE("seeds 1 to 200 break no promise", "[sim]") { run_seeds(1, 200); }

TEST_CASE("30 seeds with one shard and 5 with three break no promise", "[sim]") {
  for (std::uint64_t i = 0; i < 35; ++i) {
    const std::uint64_t seed = i < 30 ? 401 + i : kFirstSeedWithShards + 40 + i;
    const Result result = run(seed, {});
    INFO("replay: scripts/sim --seed " << seed << " --trace");
    INFO(result.detail);
    CHECK(!result.violation);
    CHECK(result.counters.operations > 0);
  }
}

TEST_CASE("40 seeds with three shards break no promise", "[sim]") {
  for (std::uint64_t seed = kFirstSeedWithShards; seed < kFirstSeedWithShards + 40; ++seed) {
    const Result result = run(seed, {});
    INFO("replay: scripts/sim --seed " << seed << " --trace");
    INFO(result.detail);
    CHECK(!result.violation);
  }
}

TEST_CASE("a bank keeps its sum while its accounts move", "[sim]") {
  Counters sum;
  for (std::uint64_t i = 10; i < 20; ++i) {
    const Result result = run(kFirstSeedWithShards + 8 * i + 4, {});
    INFO(8 * i + 4 << ": " << result.detail);
    CHECK(!result.violation);
    sum.add(result.counters);
  }
  CHECK(sum.moves > 0);
  CHECK(sum.cancelled_moves > 0);
  CHECK(sum.recoveries > sum.refused_recoveries);
  CHECK(sum.transactions > 0);
}

TEST_CASE("caches and quotas keep their budgets, also while keys move", "[sim][budgets]") {
  Counters sum;
  for (const std::uint64_t first : {std::uint64_t{0}, kFirstSeedWithShards}) {
    for (std::uint64_t seed = first + kFirstSeedWithBudgets, count = 0; count < 5; ++seed) {
      if (!draw_scenario(seed).has_budgets()) continue;
      ++count;
      const Result result = run(seed, {});
      INFO("replay: scripts/sim --seed " << seed << " --trace");
      INFO(result.detail);
      CHECK(!result.violation);
      sum.add(result.counters);
    }
  }
  CHECK(sum.undecided == 0);
  CHECK(sum.evictions > 50);
  CHECK(sum.quota_refusals > 10);
  CHECK(sum.stream_events > 50);
  CHECK(sum.moves > 0);
}

// 1179: a snapshot of a shard without entries. 2215: a broken snapshot transfer kept a replica.
// 119217322646: a leader that was elected twice in one tick never sent its snapshot.
TEST_CASE("seeds with three shards that once failed break no promise", "[sim]") {
  for (const std::uint64_t number : {1179ULL, 2215ULL, 119217322646ULL}) {
    const Result result = run(kFirstSeedWithShards + number, {});
    INFO(number << ": " << result.detail);
    CHECK(!result.violation);
  }
}

TEST_CASE("the same seed gives the same run, byte for byte", "[sim]") {
  std::set<std::uint64_t> hashes;
  for (const std::uint64_t seed : {7, 8, 9, 10, 11}) {
    Recording first_events;
    Recording second_events;
    Options traced;
    traced.trace = Trace::Mode::kHash;
    traced.recording = &first_events;
    const Result first = run(seed, traced);
    traced.recording = &second_events;
    const Result second = run(seed, traced);
    CHECK(first_events.select({}).size() > 10'000);
    CHECK(first_events.select({}) == second_events.select({}));
    CHECK(first.trace_lines > 1000);
    CHECK(first.trace_hash == second.trace_hash);
    // Neither tracing nor recording changes anything.
    CHECK(run(seed, {}).counters.events == first.counters.events);
    hashes.insert(first.trace_hash);
  }
  CHECK(hashes.size() == 5);
}

TEST_CASE("a run in which a lost packet is delivered is the same run up to there", "[sim]") {
  Recording lossy;
  Options options;
  options.recording = &lossy;
  (void)run(12, options);
  const std::string before = lossy.select({});
  const std::string name = "\"packet\":";
  const std::size_t lost = before.find(name);
  REQUIRE(lost != std::string::npos);
  options.delivers_packet = std::stoull(before.substr(lost + name.size()));
  Recording saved;
  options.recording = &saved;
  CHECK(!run(12, options).violation);
  const std::string after = saved.select({});
  const std::size_t line = before.rfind('\n', lost) + 1;
  CHECK(after.substr(0, line) == before.substr(0, line));
  CHECK(after.find(name + std::to_string(options.delivers_packet) + "}") == std::string::npos);
  CHECK(after != before);
}

// Only the comparison between the nodes can find the loss, because the checks of the simulator
// ignore the data of this node. Some runs end without it: clients write nothing after the loss, or
// one of them gets a wrong answer first.
TEST_CASE("a node whose disk lost data stops, and no other", "[sim]") {
  int stopped = 0;
  for (std::uint64_t seed = 1; seed <= 12; ++seed) {
    const Scenario scenario = draw_scenario(seed);
    if (scenario.initial_members < 3) continue;  // no majority
    Options options;
    for (std::size_t i = 0; i < scenario.decisions(); ++i) {
      const bool is_fault = i < scenario.faults.size();
      const bool is_change = i >= scenario.first_change() && i < scenario.first_script();
      if (is_fault || is_change) options.without.insert(i);
    }
    options.loses_values = NodeId{1 + seed % scenario.initial_members};
    const Result result = run(seed, options);
    if (result.violation != "node failed") continue;
    ++stopped;
    INFO("seed " << seed << ": " << result.detail);
    CHECK(result.detail.starts_with("node failed: n" + std::to_string(options.loses_values.value) +
                                    ": group 1: with the log entries"));
  }
  CHECK(stopped >= 5);
}

TEST_CASE("a decision that is switched off is not carried out", "[sim]") {
  const Scenario scenario = draw_scenario(3);
  Options calm;
  for (std::size_t i = 0; i < scenario.decisions(); ++i) calm.without.insert(i);
  const Result result = run(3, calm);
  CHECK(!result.violation);
  CHECK(result.counters.operations == 0);
  CHECK(result.counters.faults == (scenario.lasting ? 1 : 0));
}

TEST_CASE("shrinking finds the decisions that matter", "[sim]") {
  const auto fails = [](const std::set<std::size_t>& without) {
    return without.contains(3) || without.contains(17) ? std::string() : std::string("broken");
  };
  const Shrunk shrunk = shrink(100, fails);
  CHECK(shrunk.outcome == "broken");
  CHECK(shrunk.without.size() == 98);
  CHECK_FALSE(shrunk.without.contains(3));
  CHECK_FALSE(shrunk.without.contains(17));
}

TEST_CASE("lists of decisions are read as they are written", "[sim]") {
  CHECK(parse_list("3,7,12-15") == std::set<std::size_t>{3, 7, 12, 13, 14, 15});
  CHECK(format_list({3, 7, 12, 13, 14, 15}) == "3,7,12-15");
  CHECK(parse_list(format_list({0, 1, 5})) == std::set<std::size_t>{0, 1, 5});
}

TEST_CASE("a power cut keeps what was synced and a prefix of the rest", "[sim]") {
  for (const std::size_t kept : {0, 1, 2}) {
    Disk disk;
    disk.write(put("a", "1"));
    disk.sync(disk.last_write());
    disk.write(put("a", "2"));
    disk.write(put("a", "3"));
    disk.cut_power(kept);
    CHECK(disk.written().groups.at(kFirstDataGroup).records.at("a") == std::to_string(1 + kept));
    CHECK(hash_of(disk.durable().groups.at(kFirstDataGroup).records) ==
          hash_of(disk.written().groups.at(kFirstDataGroup).records));
  }
}

TEST_CASE("a sync covers what was written before it began", "[sim]") {
  Disk disk;
  disk.write(put("a", "1"));
  const std::uint64_t up_to = disk.last_write();
  disk.write(put("b", "1"));
  disk.sync(up_to);
  CHECK(disk.durable().groups.at(kFirstDataGroup).records.contains("a"));
  CHECK_FALSE(disk.durable().groups.at(kFirstDataGroup).records.contains("b"));
}

TEST_CASE("a paused process does nothing until it goes on, and then in order", "[sim]") {
  Life life;
  std::string done;
  life.pause();
  life.run([&] { done += "a"; });
  life.run([&] { done += "b"; });
  CHECK(done.empty());
  life.resume();
  CHECK(done == "ab");
  life.end();
  life.run([&] { done += "c"; });
  CHECK(done == "ab");
}

TEST_CASE("the extremes of drifting clocks stay within the lease's margin", "[sim]") {
  const double ahead = 1 + kMaxDriftPpm / 1e6;
  const double behind = 1 - kMaxDriftPpm / 1e6;
  CHECK(0.85 / behind < 1 / ahead);
  Trace off(Trace::Mode::kOff);
  World world(1, off);
  const MachineClock fast(world, {kMaxDriftPpm, 1000, 0});
  CHECK(fast.now_ms() == 1000);
  world.run_until(100 * kSecond, [] { return false; });
  CHECK(fast.now_ms() == 1000 + 108'000);
}

}  // namespace seshat::sim
