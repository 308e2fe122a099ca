// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/sql.hpp - `seshat sql`: sends SESHAT.SQL to a node, and prints the reply.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_SQL_HPP
#define SESHAT_ADD_ONS_CLI_SQL_HPP

#include <memory>
#include <ostream>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/cli/client.hpp"
#include "seshat/add_ons/cli/options.hpp"
#include "seshat/add_ons/cli/table.hpp"
#include "seshat/add_ons/sql/removed_commands.hpp"
#include "seshat/base/text.hpp"
#include "seshat/config.hpp"
#include "seshat/resp.hpp"

namespace seshat::cli {

// Formats the reply of SESHAT.SQL STATUS as a table, followed by the nodes' problems.
[[nodiscard]] inline std::string format_sql_status_table(const resp::Value& status_reply) {
  using detail::field_as_text;
  Table table({{"NODE", Align::kRight},
               {"STATE"},
               {"POSTGRESQL"},
               {"TIMELINE", Align::kRight},
               {"WAL"},
               {"LAG", Align::kRight}});
  std::string problem_lines;
  for (const resp::Value& node : status_reply.elements) {
    const auto lag_bytes = detail::field_as_number(node, "lag-bytes");
    table.add_row({field_as_text(node, "node"), field_as_text(node, "state"),
                   field_as_text(node, "version"), field_as_text(node, "timeline"),
                   field_as_text(node, "wal"), lag_bytes ? format_byte_size(*lag_bytes) : ""});
    const std::string problem = escape_control_characters(field_as_text(node, "problem"));
    if (!problem.empty())
      problem_lines += "node " + field_as_text(node, "node") + ": " + problem + "\n";
  }
  return table.text() + problem_lines;
}

[[nodiscard]] inline Result<void> check_sql_options(Options& options) {
  const std::vector<std::string>& words = options.command_words;
  if (options.is_forced && words[0] != "remove") return Error{"--force is for `seshat sql remove`"};
  if (!sql::replacement_sql(words).empty()) return {};
  if (words[0] == "backup") return Error{"`seshat backup FILE` copies the SQL database, too"};
  if (words[0] != "status" && words[0] != "clone")
    return Error{"'" + words[0] + "' is not an action"};
  return words.size() == 1 ? Result<void>() : Error{"say: seshat sql " + words[0]};
}

// Runs `seshat sql`, and returns the exit code.
[[nodiscard]] inline int run_sql_subcommand(const Options& options, std::ostream& out,
                                            std::ostream& err) {
  if (const std::string sql = sql::replacement_sql(options.command_words); !sql.empty()) {
    err << "seshat sql: " << sql::kUseSqlAdvice << "\n"
        << escape_control_characters(sql, "\n") << "\n";
    return kRefused;
  }
  std::vector<std::string> words = {"SESHAT.SQL"};
  words.insert(words.end(), options.command_words.begin(), options.command_words.end());
  std::unique_ptr<Client> client;
  const detail::CommandOutcome outcome = detail::call_with_retries(options, words, client, err);
  if (outcome.exit_code != kDone) return detail::report_failure(options, outcome, out, err);
  if (options.positional_argument == "status") {
    out << (options.prints_json ? format_json_line({{"sql", &outcome.reply}})
                                : format_sql_status_table(outcome.reply));
  } else {
    out << (options.prints_json ? format_json_line({{"ok", true}, {"message", outcome.reply.text}})
                                : escape_control_characters(outcome.reply.text) + "\n");
  }
  return kDone;
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_SQL_HPP
