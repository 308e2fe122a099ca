// SPDX-License-Identifier: Apache-2.0
// seshat/server/commands/info.hpp - INFO.
//
// The node answers from its local state, without Raft. The reply has the layout of Redis 7.4.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_COMMANDS_INFO_HPP
#define SESHAT_SERVER_COMMANDS_INFO_HPP

#include <unistd.h>
#include <algorithm>
#include <array>
#include <cstdint>
#include <string>
#include <string_view>

#include "seshat/base/clock.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/node/metrics.hpp"
#include "seshat/server/commands/connection.hpp"
#include "seshat/server/commands/info_constants.hpp"
#include "seshat/server/commands/replication.hpp"
#include "seshat/server/commands/sentinel.hpp"
#include "seshat/server/control.hpp"
#include "seshat/version.hpp"

namespace seshat::info_commands {

inline constexpr std::array<std::string_view, 14> kInfoSections = {
    "server", "clients", "memory",       "persistence", "stats",        "raft",    "replication",
    "cpu",    "modules", "commandstats", "errorstats",  "latencystats", "cluster", "keyspace"};
inline constexpr std::array<std::string_view, 5> kSentinelInfoSections = {
    "server", "clients", "stats", "cpu", "sentinel"};

namespace detail {

// Returns whether the arguments of INFO select `section`. No argument, or "default", selects every
// section except commandstats and latencystats. "all" and "everything" select those two as well.
inline bool is_section_requested(Args requested_sections, std::string_view section) {
  const bool is_default_section = section != "commandstats" && section != "latencystats";
  if (requested_sections.empty()) return is_default_section;
  return std::any_of(
      requested_sections.begin(), requested_sections.end(), [&](std::string_view name) {
        return equals_ignoring_case(name, section) || equals_ignoring_case(name, "all") ||
               equals_ignoring_case(name, "everything") ||
               (is_default_section && equals_ignoring_case(name, "default"));
      });
}

// Appends the lines of a section. Those that depend on the client's port come from here.
inline void append_section(const LocalCall& call, std::string_view section, std::string& out) {
  using node_info::append_field;
  const Session& session = call.session;
  if (section == "sentinel") return sentinel_commands::append_info_section(call, out);
  if (section == "cluster")
    return append_field(out, "cluster_enabled", session.is_standalone() ? "0" : "1");
  if (section == "server") {
    append_field(out, "redis_version", connection_commands::kRedisVersion);
    append_field(out, "seshat_version", kVersion);
    append_field(out, "redis_mode", redis_mode_name(session.mode));
    const HostPort local = split_host_port(session.local_address).value_or(HostPort{});
    append_field(out, "tcp_port", local.port);
    append_field(out, "listener0",
                 std::string("name=") + (session.port.uses_tls ? "tls" : "tcp") +
                     ",bind=" + local.host + ",port=" + std::to_string(local.port));
  }
  if (section == "replication") {
    replication::append_info_section(call, out);
  } else {
    call.server.append_info(section, out);
  }
  if (section == "memory")
    append_field(out, "maxmemory_policy", name_of(call.server.eviction_policy(session.database)));
  for (const AddOnPart* part : call.server.add_on_parts) part->append_info(section, out);
  append_constant_fields(section, out);
}

}  // namespace detail

// Appends the lines of INFO server that describe the process and its operating system.
inline void append_process_info(std::string_view run_id, bool has_io_threads,
                                std::uint64_t uptime_secs, std::string& out) {
  using node_info::append_field;
  process_info::append_os_line(out);
  append_field(out, "arch_bits", sizeof(void*) * 8);
  append_field(out, "multiplexing_api", "asio");
  append_field(out, "io_threads_active", std::uint64_t{has_io_threads ? 1U : 0U});
  append_field(out, "process_id", static_cast<std::uint64_t>(getpid()));
  append_field(out, "run_id", run_id);
  append_field(out, "server_time_usec", wall_clock_us());
  append_field(out, "uptime_in_seconds", uptime_secs);
  append_field(out, "uptime_in_days", uptime_secs / 86'400);
}

inline void append_stats_section(const ServerControl& server, std::uint64_t expired_key_count,
                                 std::string& out) {
  using node_info::append_field;
  const ServerStats& stats = server.stats;
  const AclLog& acl_log = server.access.acl_log;
  const std::uint64_t now_ms = server.now_ms();
  append_field(out, "total_connections_received", stats.connections_received);
  append_field(out, "rejected_connections", stats.connections_rejected);
  append_field(out, "tls_handshakes_failed", stats.tls_handshakes_failed);
  append_field(out, "total_commands_processed", stats.commands_processed);
  append_field(out, "total_net_input_bytes", stats.bytes_read);
  append_field(out, "total_net_output_bytes", stats.bytes_written);
  append_field(out, "total_reads_processed", stats.socket_reads);
  append_field(out, "total_writes_processed", stats.socket_writes);
  append_field(out, "io_threaded_reads_processed", stats.threaded_reads);
  append_field(out, "io_threaded_writes_processed", stats.threaded_writes);
  append_field(out, "total_error_replies", stats.error_count());
  append_field(out, "acl_access_denied_auth", acl_log.denial_count("auth"));
  append_field(out, "acl_access_denied_cmd", acl_log.denial_count("command"));
  append_field(out, "acl_access_denied_key", acl_log.denial_count("key"));
  append_field(out, "acl_access_denied_channel", acl_log.denial_count("channel"));
  append_field(out, "acl_access_denied_db", acl_log.denial_count("database"));
  append_field(out, "keyspace_hits", stats.keyspace_hits);
  append_field(out, "keyspace_misses", stats.keyspace_misses);
  append_field(out, "cross_slot_commands", stats.cross_slot_commands);
  append_field(out, "cross_database_commands", stats.cross_database_commands);
  const Subscriptions& subscriptions = server.subscriptions;
  append_field(out, "pubsub_channels",
               subscriptions.subscribed_name_count(SubscriptionKind::kChannel));
  append_field(out, "pubsub_patterns",
               subscriptions.subscribed_name_count(SubscriptionKind::kPattern));
  append_field(out, "pubsubshard_channels",
               subscriptions.subscribed_name_count(SubscriptionKind::kShardChannel));
  append_field(out, "tracking_total_keys", server.tracked_keys.key_count());
  append_field(out, "tracking_total_items", server.tracked_keys.key_client_pair_count());
  append_field(out, "tracking_total_prefixes", server.tracked_keys.prefix_count());
  append_field(out, "expired_keys", expired_key_count);
  append_field(out, "evicted_clients", stats.clients_evicted);
  append_field(out, "client_output_buffer_limit_disconnections", stats.clients_over_output_limit);
  append_field(out, "instantaneous_ops_per_sec",
               stats.command_rate.rate_per_sec(now_ms, stats.commands_processed));
  append_field(
      out, "instantaneous_input_kbps",
      process_info::format_kilobytes(stats.input_byte_rate.rate_per_sec(now_ms, stats.bytes_read)));
  append_field(out, "instantaneous_output_kbps",
               process_info::format_kilobytes(
                   stats.output_byte_rate.rate_per_sec(now_ms, stats.bytes_written)));
  append_field(out, "eventloop_max_duration_us", stats.longest_loop_iteration_us);
}

// Handles INFO [section ...].
inline void info(const LocalCall& call) {
  const Args requested_sections = call.args.subspan(1);
  std::string text;
  const auto sections = call.session.mode == ServerMode::kSentinel ? Args(kSentinelInfoSections)
                                                                   : Args(kInfoSections);
  for (const std::string_view section : sections) {
    if (!detail::is_section_requested(requested_sections, section)) continue;
    if (!text.empty()) text += "\r\n";
    std::string title = section == "cpu" ? "CPU" : std::string(section);
    title[0] = to_upper(title.substr(0, 1))[0];
    text += "# " + title + "\r\n";
    detail::append_section(call, section, text);
  }
  call.reply().verbatim("txt", text);
}

// ---- Tables -------------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kCommands = std::to_array<Command>({
    {.name = "info", .local = &info, .arity = -1, .flags = kLoading | kStale | kDangerous,
     .group = "server", .since = "1.0.0", .complexity = "O(1)", .summary = "Describes the node",
     .syntax = "[section ...]"},
});
// clang-format on

}  // namespace seshat::info_commands

#endif  // SESHAT_SERVER_COMMANDS_INFO_HPP
