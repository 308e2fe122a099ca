// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/script_stats.hpp - reports the commands that a script has called.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_SCRIPT_STATS_HPP
#define SESHAT_SERVER_REQUESTS_SCRIPT_STATS_HPP

#include <cstdint>
#include <string_view>

#include "seshat/kv/called_commands.hpp"
#include "seshat/kv/script_calls.hpp"
#include "seshat/server/audit.hpp"
#include "seshat/server/control.hpp"

namespace seshat {

// Passes the commands that a script has called to the statistics, MONITOR and the audit log.
// `call_report` comes from ScriptCallRecorder. `audited_session` is the client's session if the
// script may write. Returns whether one of the commands writes.
inline bool record_script_calls(ServerControl& server, std::string_view call_report,
                                const Session* audited_session = nullptr) {
  bool has_written = false;
  const auto record_call_stats = [&](const ScriptCallRecorder::CommandCallStats& call_stats) {
    if (call_stats.command == ScriptCallRecorder::kCrossSlotMarker)
      ++server.stats.cross_slot_commands;
    if (call_stats.command == ScriptCallRecorder::kCrossDatabaseMarker)
      ++server.stats.cross_database_commands;
    const Command* command = script_commands::commands_for_scripts(ClusterVersion::kNewest)
                                 .find(split(call_stats.command, "|"));
    if (command == nullptr) return;
    has_written = has_written || command->is_write() || command->has_flag(kPublishes);
    server.stats.record_nested_calls(command->name, call_stats.call_count,
                                     call_stats.failure_count);
    if (audited_session != nullptr && command->has_flag(kWrite) && is_audit_candidate(*command))
      log_if_audited(server, *audited_session, audited_session->database, *command, {});
  };
  ScriptCallRecorder::parse_report(
      call_report, record_call_stats, [&](std::uint32_t database, std::string_view arguments) {
        if (server.monitor_feed.has_clients())
          server.monitor_feed.record_script_call(server.unix_time_us(), database, arguments);
      });
  return has_written;
}

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_SCRIPT_STATS_HPP
