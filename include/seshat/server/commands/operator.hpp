// SPDX-License-Identifier: Apache-2.0
// seshat/server/commands/operator.hpp - CONFIG, SLOWLOG, LATENCY, MONITOR and others.
//
// Replies and errors are those of Redis 7.4. Unsupported operations, such as CONFIG REWRITE and
// SHUTDOWN ABORT, reply with an error.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_COMMANDS_OPERATOR_HPP
#define SESHAT_SERVER_COMMANDS_OPERATOR_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/glob.hpp"
#include "seshat/base/histogram.hpp"
#include "seshat/kv/arguments.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/server/control.hpp"

namespace seshat::operator_commands {

// ---- CONFIG -------------------------------------------------------------------------------------

inline void config_get(const LocalCall& call) {
  std::vector<std::pair<std::string, std::string>> matching_settings;
  GlobMatcher glob_matcher(GlobMatcher::kMaxStepsOnEventLoop);
  for (auto& setting : call.server.settings()) {
    if (call.session.is_standalone() && setting.first == "cluster-enabled") setting.second = "no";
    if (setting.first == "maxmemory-policy")
      setting.second = name_of(call.server.eviction_policy(call.session.database));
    for (const std::string_view pattern : call.args.subspan(2)) {
      if (!glob_matcher.matches(pattern, setting.first, CaseSensitivity::kInsensitive)) continue;
      matching_settings.push_back(std::move(setting));
      break;
    }
    if (glob_matcher.is_over_step_limit()) return call.reply().error(kPatternTooSlowError);
  }
  resp::Writer reply = call.reply();
  reply.map(matching_settings.size());
  for (const auto& [name, value] : matching_settings) {
    reply.field(name, value);
  }
}

inline void config_set(const LocalCall& call) {
  const Args name_value_pairs = call.args.subspan(2);
  if (name_value_pairs.size() % 2 != 0) return call.reply().error("ERR syntax error");
  // The policy belongs to the database, so this command can only confirm it.
  const std::string_view policy = name_of(call.server.eviction_policy(call.session.database));
  std::vector<std::string_view> changes(name_value_pairs.begin(), name_value_pairs.end());
  for (std::size_t i = 0; i < changes.size(); i += 2) {
    if (!equals_ignoring_case(changes[i], "maxmemory-policy")) continue;
    if (!equals_ignoring_case(changes[i + 1], policy))
      return call.reply().error(
          "ERR CONFIG SET failed (possibly related to argument 'maxmemory-policy') - each database "
          "has its own policy: use SESHAT.BUDGET SET");
    changes[i + 1] = name_of(EvictionPolicy::kNoEviction);  // see config/ignored_settings.hpp
  }
  const std::optional<std::string> problem = call.server.change_settings(changes);
  if (problem) return call.reply().error(*problem);
  call.reply().simple_string("OK");
}

inline void config_reset_stat(const LocalCall& call) {
  call.server.reset_statistics();
  call.reply().simple_string("OK");
}

inline void config_rewrite(const LocalCall& call) {
  call.reply().error(
      "ERR Rewriting config file: not supported; changes by CONFIG SET last until this node stops. "
      "Write them to its configuration file");
}

// ---- SLOWLOG ------------------------------------------------------------------------------------

// Handles SLOWLOG GET [count]: replies with the newest `count` entries. The default count is 10,
// and -1 selects all entries.
inline void slow_log_get(const LocalCall& call) {
  std::int64_t max_entry_count = 10;
  if (call.args.size() > 3) return call.reply_subcommand_arity_error();
  if (call.args.size() == 3) {
    const auto requested_count = resp::parse_integer(call.args[2]);
    if (!requested_count || *requested_count < -1) {
      return call.reply().error("ERR count should be greater than or equal to -1");
    }
    max_entry_count = *requested_count;
  }
  const auto& entries = call.server.stats.slow_log.entries();
  const std::size_t shown_count =
      max_entry_count < 0 ? entries.size()
                          : std::min(entries.size(), static_cast<std::size_t>(max_entry_count));
  resp::Writer reply = call.reply();
  reply.array(shown_count);
  for (std::size_t i = 0; i < shown_count; ++i) {
    const SlowLog::Entry& entry = entries[i];
    reply.array(6);
    reply.integer(entry.id);
    reply.integer(entry.at_secs);
    reply.integer(entry.took_us);
    reply.array(entry.arguments.size());
    for (const std::string& argument : entry.arguments) reply.bulk(argument);
    reply.bulk(entry.client_address);
    reply.bulk(entry.client_name);
  }
}

inline void slow_log_len(const LocalCall& call) {
  call.reply().integer(call.server.stats.slow_log.entries().size());
}

inline void slow_log_reset(const LocalCall& call) {
  call.server.stats.slow_log.clear();
  call.reply().simple_string("OK");
}

// ---- LATENCY ------------------------------------------------------------------------------------

// Handles LATENCY LATEST: replies with one entry per event. An entry has the event's name, the last
// sample's time and duration, and the maximum duration. Durations are in milliseconds.
inline void latency_latest(const LocalCall& call) {
  const auto& history_by_event = call.server.stats.latency_monitor.history_by_event();
  resp::Writer reply = call.reply();
  reply.array(history_by_event.size());
  for (const auto& [name, history] : history_by_event) {
    reply.array(4);
    reply.bulk(name);
    reply.integer(history.samples.back().at_secs);
    reply.integer(history.samples.back().took_ms);
    reply.integer(history.max_latency_ms);
  }
}

inline void latency_history(const LocalCall& call) {
  const auto& history_by_event = call.server.stats.latency_monitor.history_by_event();
  const auto found = history_by_event.find(call.args[2]);
  resp::Writer reply = call.reply();
  reply.array(found == history_by_event.end() ? 0 : found->second.samples.size());
  if (found == history_by_event.end()) return;
  for (const LatencyMonitor::Sample& sample : found->second.samples) {
    reply.array(2);
    reply.integer(sample.at_secs);
    reply.integer(sample.took_ms);
  }
}

// Handles LATENCY HISTOGRAM [command ...]. For each command that was called, the reply says how
// many calls took less than 1, 2, 4, ... µs. As in Redis, empty buckets are left out.
inline void latency_histogram(const LocalCall& call) {
  const Args requested_command_names = call.args.subspan(2);
  const auto is_requested = [&](std::string_view name) {
    const std::string_view parent_command_name =
        name.substr(0, std::min(name.find('|'), name.size()));
    return requested_command_names.empty() ||
           std::any_of(requested_command_names.begin(), requested_command_names.end(),
                       [&](std::string_view requested_name) {
                         return equals_ignoring_case(requested_name, name) ||
                                equals_ignoring_case(requested_name, parent_command_name);
                       });
  };
  std::vector<std::pair<std::string_view, const Histogram*>> histograms;
  for (const auto& [name, stats] : call.server.stats.stats_by_command()) {
    if (stats.latencies.count() > 0 && is_requested(name))
      histograms.emplace_back(name, &stats.latencies);
  }
  resp::Writer reply = call.reply();
  reply.map(histograms.size());
  for (const auto& [name, latencies] : histograms) {
    // For each bucket: its upper bound in µs, and the cumulative count.
    std::vector<std::pair<std::uint64_t, std::uint64_t>> cumulative_buckets;
    for (std::size_t exponent = 0; exponent < Histogram::kBucketCount; ++exponent) {
      const std::uint64_t cumulative_count = latencies->count_below_pow2(exponent);
      if (cumulative_count > (cumulative_buckets.empty() ? 0 : cumulative_buckets.back().second)) {
        cumulative_buckets.emplace_back(std::uint64_t{1} << exponent, cumulative_count);
      }
    }
    reply.bulk(name);
    reply.map(2);
    reply.bulk("calls");
    reply.integer(latencies->count());
    reply.bulk("histogram_usec");
    reply.map(cumulative_buckets.size());
    for (const auto& [upper_bound_us, cumulative_count] : cumulative_buckets) {
      reply.integer(upper_bound_us);
      reply.integer(cumulative_count);
    }
  }
}

// Handles LATENCY RESET [event ...]: replies with the number of events that were reset.
inline void latency_reset(const LocalCall& call) {
  LatencyMonitor& latency_monitor = call.server.stats.latency_monitor;
  std::vector<std::string> event_names(call.args.begin() + 2, call.args.end());
  if (event_names.empty()) {
    for (const auto& [name, history] : latency_monitor.history_by_event())
      event_names.push_back(name);
  }
  resp::Writer reply = call.reply();
  reply.integer(static_cast<std::uint64_t>(std::count_if(
      event_names.begin(), event_names.end(),
      [&](const std::string& name) { return latency_monitor.reset_event_history(name); })));
}

inline void latency_doctor(const LocalCall& call) {
  const LatencyMonitor& latency_monitor = call.server.stats.latency_monitor;
  std::string text;
  if (latency_monitor.threshold_ms == 0) {
    text =
        "Latency monitoring is disabled on this node. \"CONFIG SET latency-monitor-threshold "
        "<milliseconds>\" enables it.\n";
  } else if (latency_monitor.history_by_event().empty()) {
    text = "Nothing took " + std::to_string(latency_monitor.threshold_ms) + " ms or longer.\n";
  }
  for (const auto& [name, history] : latency_monitor.history_by_event()) {
    std::uint64_t sum_ms = 0;
    for (const LatencyMonitor::Sample& sample : history.samples) sum_ms += sample.took_ms;
    text += name + ": " + std::to_string(history.samples.size()) + " seconds with a spike, mean " +
            std::to_string(sum_ms / history.samples.size()) + " ms, longest ever " +
            std::to_string(history.max_latency_ms) + " ms.\n";
  }
  call.reply().verbatim("txt", text);
}

// ---- MONITOR, TIME, WAIT, SHUTDOWN --------------------------------------------------------------

inline void monitor(const LocalCall& call) {
  call.session.is_monitor = true;
  std::vector<std::uint64_t>& monitor_client_ids = call.server.monitor_feed.client_ids;
  if (std::find(monitor_client_ids.begin(), monitor_client_ids.end(), call.session.id) ==
      monitor_client_ids.end()) {
    monitor_client_ids.push_back(call.session.id);
  }
  call.reply().simple_string("OK");
}

inline void time(const LocalCall& call) {
  const std::uint64_t unix_time_us = call.server.unix_time_us();
  resp::Writer reply = call.reply();
  reply.array(2);
  reply.bulk(std::to_string(unix_time_us / 1'000'000));
  reply.bulk(std::to_string(unix_time_us % 1'000'000));
}

// Returns the shards that the client has written to, or all shards if it has written nothing.
inline std::vector<GroupId> shards_to_wait_for(const RoutingTable& routing,
                                               const Session& session) {
  std::vector<GroupId> shards = routing.shards();
  std::erase_if(
      shards, [&](GroupId shard) { return (session.written_groups_mask >> shard.value & 1) == 0; });
  return shards.empty() ? routing.shards() : shards;
}

// Returns how many followers are known to have all acknowledged writes of a shard. If another node
// leads, this is the number that a commit guarantees.
inline std::size_t known_replica_count(const ServerControl& server, GroupId id) {
  if (const auto count = server.caught_up_replica_count(id)) return *count;
  Topology topology = server.topology();
  const auto shard = std::ranges::find(topology.shards, id, &ClusterShard::id);
  if (shard == topology.shards.end()) return 0;
  for (const MemberStatus& member : server.cluster_status().members) {
    if (member.info.state != MemberState::kActive) std::erase(shard->replicas, member.info.id);
  }
  return shard->replicas.size() / 2;
}

struct WaitArguments {
  std::size_t replica_count = 0;
  std::uint64_t timeout_ms = 0;  // 0: no timeout
};

// Returns the error for a follower that redirects the client's writes, or "" if WAIT is allowed.
inline std::string_view wait_on_replica_error(const LocalCall& call) {
  const RoutingTable& routing = call.server.routing();
  if (call.session.wants_forwarding || !routing.is_unsharded_cluster() ||
      call.server.caught_up_replica_count(routing.shard_of(0, 0)))
    return {};
  if (call.command.name == "waitaof") return "ERR WAITAOF cannot be used with replica instances.";
  return "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if "
         "a replica is configured to be writable (which is not the default) writes to replicas are "
         "just local and are not propagated.";
}

// Parses WAIT numreplicas timeout, or WAITAOF numlocal numreplicas timeout. On failure, replies
// with an error and returns nullopt.
inline std::optional<WaitArguments> parse_wait_or_reply(const LocalCall& call) {
  resp::Writer reply = call.reply();
  const auto fail = [&](std::string_view error) {
    reply.error(error);
    return std::nullopt;
  };
  auto count = arguments::parse_integer_or_reply(reply, call.args[1]);
  if (count && call.command.name == "waitaof") {
    if (*count < 0 || *count > 1)
      return fail("ERR value is out of range, value must between 0 and 1");
    count = arguments::parse_integer_at_least(reply, call.args[2], 0, arguments::kNotPositiveError);
  }
  if (!count) return std::nullopt;
  const auto timeout_ms = resp::parse_integer(call.args.back());
  if (!timeout_ms) return fail("ERR timeout is not an integer or out of range");
  if (*timeout_ms < 0) return fail("ERR timeout is negative");
  if (const auto error = wait_on_replica_error(call); !error.empty()) return fail(error);
  return WaitArguments{static_cast<std::size_t>(std::max<std::int64_t>(*count, 0)),
                       static_cast<std::uint64_t>(*timeout_ms)};
}

inline void write_wait_reply(const Command& command, std::size_t replica_count,
                             resp::Writer reply) {
  if (command.name == "waitaof") {
    reply.array(2);
    reply.integer(1);  // the leader's disk
  }
  reply.integer(replica_count);
}

// Handles WAIT and WAITAOF where they can't block, as in a transaction. Otherwise
// server/requests/replica_wait.hpp does.
inline void wait(const LocalCall& call) {
  if (!parse_wait_or_reply(call)) return;
  std::size_t replica_count = SIZE_MAX;
  for (const GroupId shard : shards_to_wait_for(call.server.routing(), call.session))
    replica_count = std::min(replica_count, known_replica_count(call.server, shard));
  write_wait_reply(call.command, replica_count, call.reply());
}

inline void module_list(const LocalCall& call) { call.reply().array(0); }

// Handles SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE], and SHUTDOWN ABORT. The options in brackets have
// no effect, because acknowledged writes are already on disk and requests in flight are always
// finished. As in Redis, success has no reply: the connection closes when the node stops.
inline void shutdown(const LocalCall& call) {
  bool has_save_option = false;
  bool has_nosave_option = false;
  bool has_abort_option = false;
  for (const std::string_view option : call.args.subspan(1)) {
    const auto is_option = [&](std::string_view name) {
      return equals_ignoring_case(option, name);
    };
    has_save_option = has_save_option || is_option("save");
    has_nosave_option = has_nosave_option || is_option("nosave");
    has_abort_option = has_abort_option || is_option("abort");
    const bool is_known_option = is_option("save") || is_option("nosave") || is_option("now") ||
                                 is_option("force") || is_option("abort");
    if (!is_known_option) return call.reply().error("ERR syntax error");
  }
  if ((has_save_option && has_nosave_option) || (has_abort_option && call.args.size() > 2)) {
    return call.reply().error("ERR syntax error");
  }
  if (!has_abort_option) {
    call.session.has_sent_shutdown = true;
    return call.server.shut_down();
  }
  call.reply().error(
      call.server.is_shutting_down
          ? "ERR Shutdown can't be aborted any more: this node is transferring its leadership."
          : "ERR No shutdown in progress.");
}

// ---- Tables -------------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kConfigSubcommands = std::to_array<Command>({
    {.name = "config|get", .local = &config_get, .arity = -3,
     .flags = kNoScript | kLoading | kStale | kAdmin, .group = "server", .since = "2.0.0",
     .complexity = "O(N) where N is the number of settings", .summary = "Gets settings by pattern",
     .syntax = "parameter ..."},
    {.name = "config|resetstat", .local = &config_reset_stat, .arity = 2,
     .flags = kNoScript | kAdminCommandFlags, .group = "server", .since = "2.0.0",
     .complexity = "O(1)", .summary = "Resets the statistics of INFO"},
    {.name = "config|rewrite", .local = &config_rewrite, .arity = 2,
     .flags = kNoScript | kAdminCommandFlags, .group = "server", .since = "2.8.0",
     .complexity = "O(1)",
     .summary = "Always fails, because nodes do not write their configuration file"},
    {.name = "config|set", .local = &config_set, .arity = -4,
     .flags = kNoScript | kAdminCommandFlags, .group = "server", .since = "2.0.0",
     .complexity = "O(N) where N is the number of settings",
     .summary = "Changes settings until this node ends",
     .syntax = "(parameter_value: parameter value) ...", .kind = CommandKind::kChangeSettings},
});
inline constexpr auto kLatencySubcommands = std::to_array<Command>({
    {.name = "latency|doctor", .local = &latency_doctor, .arity = 2,
     .flags = kNoScript | kAdminCommandFlags, .group = "server", .since = "2.8.13",
     .complexity = "O(1)", .summary = "Reports slow events"},
    {.name = "latency|histogram", .local = &latency_histogram, .arity = -2,
     .flags = kAdminCommandFlags | kNoScript, .group = "server", .since = "7.0.0",
     .complexity = "O(N) where N is the number of commands",
     .summary = "Shows how long the calls of commands took", .syntax = "[command ...]"},
    {.name = "latency|history", .local = &latency_history, .arity = 3,
     .flags = kNoScript | kAdminCommandFlags, .group = "server", .since = "2.8.13",
     .complexity = "O(1)", .summary = "Lists the slow occurrences of an event",
     .syntax = "event"},
    {.name = "latency|latest", .local = &latency_latest, .arity = 2,
     .flags = kNoScript | kAdminCommandFlags, .group = "server", .since = "2.8.13",
     .complexity = "O(1)", .summary = "Lists the latest slow occurrence of each event"},
    {.name = "latency|reset", .local = &latency_reset, .arity = -2,
     .flags = kNoScript | kAdminCommandFlags, .group = "server", .since = "2.8.13",
     .complexity = "O(1)", .summary = "Removes slow events", .syntax = "[event ...]"},
});
inline constexpr auto kModuleSubcommands = std::to_array<Command>({
    {.name = "module|list", .local = &module_list, .arity = 2, .flags = kAdmin | kNoScript,
     .group = "server", .since = "4.0.0", .complexity = "O(1)",
     .summary = "Always returns an empty list"},
});
inline constexpr auto kSlowLogSubcommands = std::to_array<Command>({
    {.name = "slowlog|get", .local = &slow_log_get, .arity = -2, .flags = kAdminCommandFlags,
     .group = "server", .since = "2.2.12", .complexity = "O(N) where N is the number of entries",
     .summary = "Lists the latest slow commands", .syntax = "[count]"},
    {.name = "slowlog|len", .local = &slow_log_len, .arity = 2, .flags = kAdminCommandFlags,
     .group = "server", .since = "2.2.12", .complexity = "O(1)",
     .summary = "Counts the entries of the slow log"},
    {.name = "slowlog|reset", .local = &slow_log_reset, .arity = 2, .flags = kAdminCommandFlags,
     .group = "server", .since = "2.2.12", .complexity = "O(N) where N is the number of entries",
     .summary = "Empties the slow log"},
});
inline constexpr auto kCommands = std::to_array<Command>({
    {.name = "config", .arity = -2, .group = "server", .since = "2.0.0",
     .complexity = "Depends on subcommand.", .summary = "A container for configuration commands",
     .subcommands = kConfigSubcommands},
    {.name = "latency", .arity = -2, .group = "server", .since = "2.8.13",
     .complexity = "Depends on subcommand.",
     .summary = "A container for commands about slow events", .subcommands = kLatencySubcommands},
    {.name = "module", .arity = -2, .group = "server", .since = "4.0.0",
     .complexity = "Depends on subcommand.", .summary = "A container for commands about modules",
     .subcommands = kModuleSubcommands},
    {.name = "monitor", .local = &monitor, .arity = 1,
     .flags = kNoScript | kAdminCommandFlags | kNoMulti, .group = "server", .since = "1.0.0",
     .complexity = "O(1)", .summary = "Shows the requests that clients send to this node"},
    {.name = "shutdown", .local = &shutdown, .arity = -1,
     .flags = kNoScript | kAdminCommandFlags | kNoMulti | kAllowBusy, .group = "server",
     .since = "1.0.0", .complexity = "Waits for work in progress", .summary = "Stops this node",
     .syntax = "[nosave_save: NOSAVE | SAVE] [NOW@7.0.0] [FORCE@7.0.0] [ABORT@7.0.0]"},
    {.name = "slowlog", .arity = -2, .group = "server", .since = "2.2.12",
     .complexity = "Depends on subcommand.",
     .summary = "A container for commands about the slow log", .subcommands = kSlowLogSubcommands},
    {.name = "time", .local = &time, .arity = 1, .flags = kLoading | kStale | kFast,
     .group = "server", .since = "2.6.0", .complexity = "O(1)",
     .summary = "Returns the time of this machine"},
    {.name = "wait", .local = &wait, .arity = 3,
     .flags = kConnectionCategory | kWaitsForEarlierReplies, .group = "generic", .since = "3.0.0",
     .complexity = "O(1)", .summary = "Waits until other voters have all acknowledged writes",
     .syntax = "numreplicas timeout", .kind = CommandKind::kWaitForReplicas},
    {.name = "waitaof", .local = &wait, .arity = 4,
     .flags = kConnectionCategory | kWaitsForEarlierReplies, .group = "generic",
     .since = "7.2.0", .complexity = "O(1)",
     .summary = "Waits until disks have all acknowledged writes",
     .syntax = "numlocal numreplicas timeout", .kind = CommandKind::kWaitForReplicas},
});
// clang-format on

}  // namespace seshat::operator_commands

#endif  // SESHAT_SERVER_COMMANDS_OPERATOR_HPP
