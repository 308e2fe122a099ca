// SPDX-License-Identifier: Apache-2.0
// seshat/server/audit.hpp - the audit log: flushes, backups, and administrative changes.
//
//   INFO  a client requests flushall user=ops client=10.0.0.7:51234 database=0 arguments=ASYNC
//
// A request is logged by the node that the client is connected to. The line is written when
// execution starts, so the request may still fail. Each command has its own message text, because
// the logger's rate limit applies per text. With a shared text, a flood of one command could
// suppress the lines for the others.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_AUDIT_HPP
#define SESHAT_SERVER_AUDIT_HPP

#include <algorithm>
#include <array>
#include <string>

#include "seshat/base/text.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/server/control.hpp"
#include "seshat/server/slow_log.hpp"

namespace seshat {

namespace audit_detail {

// Formats a command's arguments for the audit log. Hides passwords and their hashes.
inline std::string redacted_arguments(std::string_view command_name, Args args) {
  constexpr std::size_t kMaxLoggedBytes = 500;
  std::string text;
  for (std::size_t i = command_name.find('|') == command_name.npos ? 1 : 2;
       i < args.size() && text.size() < kMaxLoggedBytes; ++i) {
    bool is_secret = command_name == "acl|setuser" && args[i].find_first_of("><#!") != args[i].npos;
    if (command_name == "config|set" && i % 2 == 1) is_secret = may_be_secret_setting(args[i - 1]);
    if (command_name == "seshat.sql" && i > 2) is_secret = true;  // a password for release 1.2
    text.append(text.empty() ? "" : " ") +=
        is_secret ? "(hidden)" : args[i].substr(0, kMaxLoggedBytes);
  }
  return text;
}

}  // namespace audit_detail

// Logs the request if its command is an audited one. `args` is empty for a call from a script.
inline void log_if_audited(const ServerControl& server, const Session& session,
                           std::uint32_t database, const Command& command, Args args) {
  constexpr auto kAuditedCommands = std::to_array<std::string_view>(
      {"flushall", "flushdb", "swapdb", "function|flush", "acl|setuser", "acl|deluser", "acl|load",
       "config|set", "seshat.budget|set", "seshat.budget|del", "seshat.events|set",
       "seshat.events|del", "seshat.feed|set", "seshat.feed|del"});
  // The subcommands of the kind kRequest that are not logged.
  constexpr std::array kUnauditedSubcommands = {"status", "users", "log",     "backup", "read",
                                                "done",   "end",   "history", "shards"};
  const std::string_view name = command.name;
  const bool is_audited =
      command.kind == CommandKind::kRequest
          ? args.size() < 2 || std::ranges::count(kUnauditedSubcommands, to_lower(args[1])) == 0
          : command.kind == CommandKind::kAdmin || std::ranges::count(kAuditedCommands, name) != 0;
  if (server.client_event_logger == nullptr || !is_audited) return;
  server.client_event_logger->info(
      "a client requests " + std::string(name),
      {{"user", session.user},
       {"client", session.address},
       {"database", database},
       {"arguments",
        args.empty() ? "(in a script)" : audit_detail::redacted_arguments(name, args)}});
}

// Returns whether log_if_audited() might log `command`. This is a cheap filter that rules out most
// commands.
[[nodiscard]] inline bool is_audit_candidate(const Command& command) {
  return (command.flags & (kAdmin | kDangerous | kScripting)) != 0;
}

}  // namespace seshat

#endif  // SESHAT_SERVER_AUDIT_HPP
