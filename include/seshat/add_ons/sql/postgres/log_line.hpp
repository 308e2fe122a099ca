// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/log_line.hpp - parses one line of PostgreSQL's log.
//
//   @4711|57P01|client backend|FATAL:  terminating connection due to administrator command
//
// Only the prefix of a line can be trusted. The rest may contain text that a client has chosen. A
// client can't forge a prefix by putting a line break in that text, because PostgreSQL indents
// continuation lines.
//
// kLogLinePrefix begins with a line break, so that every message starts a new line. Otherwise a
// message could land in the middle of another process's long line, and would not be recognized.
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_LOG_LINE_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_LOG_LINE_HPP

#include <algorithm>
#include <array>
#include <string_view>

namespace seshat::postgres {

// PostgreSQL's log_line_prefix setting: the process id, the SQLSTATE and the process type.
inline constexpr std::string_view kLogLinePrefix = "\\n@%p|%e|%b|";

// The warnings that PostgreSQL logs when a commit stops waiting for replication (syncrep.c).
inline constexpr std::array<std::string_view, 2> kSyncRepCancelWarnings = {
    "canceling wait for synchronous replication due to user request",
    "canceling the wait for synchronous replication and terminating connection due to "
    "administrator command"};

// A parsed line of PostgreSQL's log. If the line lacks kLogLinePrefix, only `text` is set.
struct LogLine {
  std::string_view text;
  std::string_view pid = {};
  std::string_view sqlstate = {};
  std::string_view backend_type = {};  // the type of the process, such as "client backend"

  // Returns whether the line warns that a commit has stopped waiting for replication.
  [[nodiscard]] bool reports_early_commit() const {
    constexpr std::string_view kWarningPrefix = "WARNING:  ";
    return !pid.empty() && text.starts_with(kWarningPrefix) &&
           std::ranges::count(kSyncRepCancelWarnings, text.substr(kWarningPrefix.size())) != 0;
  }
  // Returns whether the line reports that recovery has failed because of damaged files. Failures
  // caused by a setting or by a lack of resources do not count.
  [[nodiscard]] bool reports_corruption() const {
    return backend_type == "startup" &&
           (text.starts_with("FATAL:") || text.starts_with("PANIC:")) &&
           (sqlstate.starts_with("XX") || sqlstate.starts_with("58") || sqlstate == "55000" ||
            sqlstate == "42809");
  }
  // Returns whether the line reports a failure of the server itself, and not of a session.
  [[nodiscard]] bool reports_server_failure() const {
    constexpr std::array<std::string_view, 5> kServerProcesses = {
        "postmaster", "startup", "checkpointer", "background writer", "walwriter"};
    return (!pid.empty() && text.starts_with("PANIC:")) ||
           (std::ranges::count(kServerProcesses, backend_type) != 0 &&
            (text.starts_with("FATAL:") || text.starts_with("ERROR:")));
  }
  // A replica logs one of these each time that it has replayed all WAL.
  [[nodiscard]] bool reports_end_of_wal() const {
    return backend_type == "startup" && (text.starts_with("LOG:  invalid record length at") ||
                                         text.starts_with("LOG:  invalid magic number 0000") ||
                                         text.starts_with("LOG:  unexpected pageaddr"));
  }
  [[nodiscard]] bool reports_backend_crash() const {
    return backend_type == "postmaster" &&
           text == "LOG:  terminating any other active server processes";
  }
};

[[nodiscard]] inline LogLine parse_log_line(std::string_view line) {
  if (!line.starts_with('@')) return {line};
  LogLine parsed{line.substr(1)};
  for (std::string_view* field : {&parsed.pid, &parsed.sqlstate, &parsed.backend_type}) {
    const std::size_t field_end = parsed.text.find('|');
    if (field_end == std::string_view::npos) return {line};
    *field = parsed.text.substr(0, field_end);
    parsed.text.remove_prefix(field_end + 1);
  }
  return parsed;
}

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_LOG_LINE_HPP
