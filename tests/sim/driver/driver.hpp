// What the program `sim` does: one seed, many seeds, or the shrinking of a failing one.
#ifndef SESHAT_TESTS_SIM_DRIVER_DRIVER_HPP
#define SESHAT_TESTS_SIM_DRIVER_DRIVER_HPP

#include <algorithm>
#include <chrono>
#include <csignal>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "sim/page.hpp"
#include "sim/shrink.hpp"
#include "sim/simulation.hpp"

namespace seshat::sim {

inline constexpr const char* kHelp =
    R"(sim - runs simulated clusters; one seed decides everything

  sim --seed N [--trace] [--without LIST]   one run; LIST switches decisions off: 3,7,12-40
  sim --seed N --describe                   what the seed stands for
  sim --seed N --events FILE [--from S] [--seconds S] [--all-groups]
                                            one run, as events that can be looked at (docs/page.md):
                                            S seconds from second S on; by default what led to a
                                            violation, or the beginning
  sim --seed N --page FILE [--deliver P]    one run as an HTML page that shows it; with P, the same
                                            run again, in which packet P is not lost
  sim --seed N,M --page FILE                two runs to compare
  sim --shrink N                            the fewest decisions with which seed N still fails
  sim --seeds N --from M [--seconds S]      runs seeds M, M+1, ..., at most N of them (0: no end),
                                            for at most S seconds; ends at the first violation
  sim ... --only KIND                       ... of those seeds only that are of this kind: members,
                                            snapshots, leases, transactions, queues, shards, budgets,
                                            or a plot of tests/sim/plots.hpp, such as old-disk
  sim ... --steps N                         gives up on a history after N steps of the search for an
                                            order of its operations; it is undecided then

Exit: 0 no violation, 1 a violation, 2 a wrong argument.
)";

struct Arguments {
  std::uint64_t seed = 0;
  std::uint64_t count = 0;
  std::optional<std::uint64_t> from;
  std::uint64_t seconds = 0;
  std::uint64_t deliver = 0;
  std::uint64_t other_seed = 0;
  std::string page;    // a file
  std::string events;  // a file
  std::string only;    // a kind of seeds; empty: all
  std::uint64_t steps = kMaxCheckerSteps;
  std::set<std::size_t> without;
  bool all_groups = false;
  bool one = false;
  bool many = false;
  bool shrink = false;
  bool trace = false;
  bool describe = false;
  bool help = false;
  std::string wrong;
};

inline Arguments parse(const std::vector<std::string>& args) {
  Arguments parsed;
  for (std::size_t i = 0; i < args.size(); ++i) {
    const auto number = [&]() -> std::uint64_t {
      if (i + 1 >= args.size()) return parsed.wrong = args[i] + " needs a number", 0;
      return std::strtoull(args[++i].c_str(), nullptr, 10);
    };
    if (args[i] == "--seed") {
      parsed.one = true;
      parsed.seed = number();
      const std::size_t comma = args[i].find(',');
      if (comma != std::string::npos) {
        parsed.other_seed = std::strtoull(args[i].c_str() + comma + 1, nullptr, 10);
      }
    } else if (args[i] == "--shrink") {
      parsed.shrink = true;
      parsed.seed = number();
    } else if (args[i] == "--seeds") {
      parsed.many = true;
      parsed.count = number();
    } else if (args[i] == "--from") {
      parsed.from = number();
    } else if (args[i] == "--seconds") {
      parsed.seconds = number();
    } else if (args[i] == "--steps") {
      parsed.steps = number();
    } else if (args[i] == "--without" && i + 1 < args.size()) {
      parsed.without = parse_list(args[++i]);
    } else if (args[i] == "--deliver") {
      parsed.deliver = number();
    } else if (args[i] == "--events" && i + 1 < args.size()) {
      parsed.events = args[++i];
    } else if (args[i] == "--page" && i + 1 < args.size()) {
      parsed.page = args[++i];
    } else if (args[i] == "--all-groups") {
      parsed.all_groups = true;
    } else if (args[i] == "--only" && i + 1 < args.size()) {
      parsed.only = args[++i];
      if (!is_of_kind({}, parsed.only).has_value()) parsed.wrong = "unknown kind " + parsed.only;
    } else if (args[i] == "--trace") {
      parsed.trace = true;
    } else if (args[i] == "--describe") {
      parsed.describe = true;
    } else if (args[i] == "--help") {
      parsed.help = true;
    } else {
      parsed.wrong = "unknown argument " + args[i];
    }
  }
  return parsed;
}

// A broken invariant of the product aborts the process: say which run it was.
inline std::uint64_t running_seed = 0;
inline std::uint64_t running_count = 0;  // of many seeds, including this one
inline const char* running_replay = "";
inline PageWriter* running_page = nullptr;  // if the run is to be shown

extern "C" inline void on_abort(int) {
  std::fprintf(stdout, "VIOLATION seed %llu: broken invariant (above)\n",
               static_cast<unsigned long long>(running_seed));
  std::fprintf(stdout, "replay: scripts/sim --seed %llu%s --trace\n",
               static_cast<unsigned long long>(running_seed), running_replay);
  if (running_count != 0) {
    std::printf("%llu seeds, the last one unfinished\n",
                static_cast<unsigned long long>(running_count));
  }
  if (running_page != nullptr) {
    running_page->broke_invariant();
    if (running_page->write()) std::printf("page: %s\n", running_page->path().c_str());
  }
  std::fflush(stdout);
  std::_Exit(1);
}

inline void print(const Counters& counters, std::uint64_t seeds, double wall_seconds) {
  const auto n = [](std::uint64_t number) { return static_cast<unsigned long long>(number); };
  const double hours = static_cast<double>(counters.simulated_us) / kSecond / 3600;
  std::printf(
      "%llu seeds, %.2f simulated hours in %.1f s (%.1f seeds/s, %.2f hours/s)\n"
      "%llu faults, %llu restarts, %llu elections, %llu messages (%llu lost), %llu entries "
      "committed\n"
      "%llu operations acknowledged, %llu of unknown outcome, %llu refused to the end, %llu "
      "histories undecided\n"
      "%llu seeds with %llu changes of members, %llu snapshots installed, %llu cuts of logs, %llu "
      "disks lost\n%llu disks set back, %llu times noticed by a leader\n"
      "%llu transactions, %llu not done for a watched key, %llu too large, %llu removals of what "
      "expired\n%llu elements received from queues and streams, %llu starts refused for their "
      "settings\n",
      n(seeds), hours, wall_seconds, static_cast<double>(seeds) / wall_seconds,
      hours / wall_seconds, n(counters.faults), n(counters.restarts), n(counters.elections),
      n(counters.messages), n(counters.lost_messages), n(counters.entries), n(counters.operations),
      n(counters.unknown), n(counters.refused), n(counters.undecided), n(counters.changing),
      n(counters.changes), n(counters.snapshots), n(counters.cuts), n(counters.wipes),
      n(counters.old_disks), n(counters.noticed), n(counters.transactions),
      n(counters.watches_refused), n(counters.too_large), n(counters.removals),
      n(counters.received), n(counters.refused_starts));
  std::printf("%llu moves of keys, %llu cancelled\n", n(counters.moves),
              n(counters.cancelled_moves));
  std::printf("%llu recoveries of one node, %llu with a warning of lost keys\n",
              n(counters.recoveries), n(counters.refused_recoveries));
  std::printf("%llu keys evicted, %llu writes refused by a quota, %llu events in streams\n",
              n(counters.evictions), n(counters.quota_refusals), n(counters.stream_events));
}

inline int report(std::uint64_t seed, const Result& result, const std::string& without) {
  if (!result.violation) return 0;
  std::printf("VIOLATION seed %llu: %s\n", static_cast<unsigned long long>(seed),
              result.detail.c_str());
  std::printf("replay: scripts/sim --seed %llu%s --trace\n", static_cast<unsigned long long>(seed),
              without.c_str());
  return 1;
}

// What the checker gave up on: no violation was found there, and none was ruled out.
inline void print_undecided(std::uint64_t seed, const Result& result, std::uint64_t steps) {
  if (result.counters.undecided == 0) return;
  std::printf(
      "undecided: seed %llu, after %llu steps; to decide it: scripts/sim --seed %llu --steps "
      "%llu\n",
      static_cast<unsigned long long>(seed), static_cast<unsigned long long>(steps),
      static_cast<unsigned long long>(seed), static_cast<unsigned long long>(100 * steps));
}

inline std::string without_argument(const std::set<std::size_t>& without) {
  return without.empty() ? "" : " --without " + format_list(without);
}

inline Recording::Selection selection_of(const Arguments& args) {
  Recording::Selection selection;
  selection.from_seconds = args.from;
  if (args.seconds > 0) selection.seconds = args.seconds;
  return selection;
}

inline int cannot_write(const std::string& path) {
  std::fprintf(stderr, "sim: can't write %s\n", path.c_str());
  return 2;
}

// One run, two seeds, or one seed without and with a packet that was lost.
inline int write_page(const Arguments& args) {
  const std::string replay = without_argument(args.without);
  PageWriter page(args.page, {args.all_groups, selection_of(args)});
  running_page = &page;
  running_replay = replay.c_str();
  const auto show = [&](std::uint64_t seed, std::uint64_t packet) {
    running_seed = seed;
    Options options;
    options.without = args.without;
    options.max_checker_steps = args.steps;
    options.delivers_packet = packet;
    return report(seed, page.run(seed, options), replay);
  };
  int code = show(args.seed, 0);
  if (args.other_seed != 0) code = std::max(code, show(args.other_seed, 0));
  if (args.other_seed == 0 && args.deliver != 0) code = show(args.seed, args.deliver);
  running_page = nullptr;
  if (!page.write()) return cannot_write(args.page);
  std::printf("page: %s\n", args.page.c_str());
  return code;
}

inline int run_one(const Arguments& args) {
  static const std::string replay = without_argument(args.without);
  running_seed = args.seed;
  running_replay = replay.c_str();
  Options options;
  options.without = args.without;
  options.trace = args.trace ? Trace::Mode::kPrint : Trace::Mode::kHash;
  options.max_checker_steps = args.steps;
  options.delivers_packet = args.deliver;
  Recording recording(args.all_groups);
  if (!args.events.empty()) options.recording = &recording;
  const Result result = run(args.seed, options);
  const int code = report(args.seed, result, replay);
  if (!args.events.empty() && !save(args.events, recording.select(selection_of(args)))) {
    return cannot_write(args.events);
  }
  print_undecided(args.seed, result, args.steps);
  std::printf("trace: %llu lines, hash %016llx\n",
              static_cast<unsigned long long>(result.trace_lines),
              static_cast<unsigned long long>(result.trace_hash));
  return code;
}

inline int run_many(const Arguments& args) {
  using SteadyClock = std::chrono::steady_clock;
  const auto began = SteadyClock::now();
  const auto elapsed = [&] {
    return std::chrono::duration<double>(SteadyClock::now() - began).count();
  };
  Counters sum;
  std::uint64_t next = args.from.value_or(1);
  const bool needs_shards = args.only == "shards" || args.only == "multi-shard" ||
                            args.only == "moves" || args.only == "liveness" ||
                            args.only == "budget-moves";
  if (needs_shards && next < kFirstSeedWithShards) next += kFirstSeedWithShards;
  if (args.only.starts_with("budget") && next % kFirstSeedWithShards < kFirstSeedWithBudgets)
    next += kFirstSeedWithBudgets;
  std::uint64_t seeds = 0;
  int code = 0;
  while (code == 0 && (args.count == 0 || seeds < args.count) &&
         (args.seconds == 0 || elapsed() < static_cast<double>(args.seconds))) {
    const std::uint64_t seed = next++;
    if (!args.only.empty() && is_of_kind(draw_scenario(seed), args.only) != true) continue;
    running_count = ++seeds;
    running_seed = seed;
    Options options;
    options.max_checker_steps = args.steps;
    const Result result = run(seed, options);
    sum.add(result.counters);
    print_undecided(seed, result, args.steps);
    code = report(seed, result, "");
  }
  print(sum, seeds, elapsed());
  std::printf("violations: %d\n", code);
  return code;
}

inline int describe_one(std::uint64_t seed) {
  const Scenario scenario = draw_scenario(seed);
  std::printf("%s", describe(scenario).c_str());
  return 0;
}

inline int shrink_one(std::uint64_t seed) {
  const Shrunk shrunk = shrink_seed(seed, [](const std::string& progress) {
    std::printf("%s\n", progress.c_str());
    std::fflush(stdout);
  });
  if (shrunk.outcome.empty()) {
    std::printf("seed %llu does not fail\n", static_cast<unsigned long long>(seed));
    return 0;
  }
  std::printf("%s\nreplay: scripts/sim --seed %llu%s --trace\n", shrunk.outcome.c_str(),
              static_cast<unsigned long long>(seed), without_argument(shrunk.without).c_str());
  return 1;
}

inline int drive(const std::vector<std::string>& arguments) {
  const Arguments args = parse(arguments);
  if (args.help) return std::fputs(kHelp, stdout), 0;
  if (!args.wrong.empty() || args.one + args.many + args.shrink != 1) {
    std::fprintf(stderr, "sim: %s\n%s", args.wrong.c_str(), kHelp);
    return 2;
  }
  std::signal(SIGABRT, on_abort);
  if (args.describe) return describe_one(args.seed);
  if (args.shrink) return shrink_one(args.seed);
  if (!args.page.empty()) return write_page(args);
  return args.one ? run_one(args) : run_many(args);
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_DRIVER_DRIVER_HPP
