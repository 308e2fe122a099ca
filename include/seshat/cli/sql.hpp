// SPDX-License-Identifier: Apache-2.0
// seshat/cli/sql.hpp - `seshat sql`: sends SESHAT.SQL to a node, and prints the reply.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_CLI_SQL_HPP
#define SESHAT_CLI_SQL_HPP

#include <array>
#include <memory>
#include <ostream>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/random.hpp"
#include "seshat/base/text.hpp"
#include "seshat/cli/client.hpp"
#include "seshat/cli/subcommands.hpp"
#include "seshat/cli/table.hpp"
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

// Formats the reply of SESHAT.SQL USERS as a table.
[[nodiscard]] inline std::string format_sql_users_table(const resp::Value& users_reply) {
  using detail::field_as_text;
  Table table({{"NAME"},
               {"KIND"},
               {"KEYS"},
               {"LOCKED"},
               {"CONNECTIONS", Align::kRight},
               {"GROUPS"},
               {"DATABASES"}});
  for (const resp::Value& user : users_reply.elements) {
    table.add_row({field_as_text(user, "name"), field_as_text(user, "kind"),
                   field_as_text(user, "keys"), field_as_text(user, "locked"),
                   field_as_text(user, "connections"), field_as_text(user, "groups"),
                   field_as_text(user, "databases")});
  }
  return table.text();
}

// Returns the usage error in the arguments of `seshat sql`, or an empty string if they are valid.
[[nodiscard]] inline std::string find_sql_usage_error(const std::vector<std::string>& words) {
  constexpr auto kActionUsages = std::to_array<std::string_view>(
      {"status", "users", "user NAME", "reader NAME DATABASE", "operator NAME", "keys NAME on|off",
       "lock NAME", "unlock NAME", "remove NAME", "group NAME", "member NAME GROUP on|off",
       "extension NAME DATABASE [update|drop]", "log [COUNT]", "clone"});
  if (words[0] == "backup") return "`seshat backup FILE` copies the SQL database, too";
  for (const std::string_view usage : kActionUsages) {
    const std::vector<std::string_view> usage_words = split(usage, " ");
    if (usage_words[0] != words[0]) continue;
    const bool has_right_word_count =
        words.size() == usage_words.size() ||
        (usage.ends_with(']') && words.size() + 1 == usage_words.size());
    return has_right_word_count ? "" : "say: seshat sql " + std::string(usage);
  }
  return "'" + words[0] + "' is not an action";
}

// Runs `seshat sql`, and returns the exit code. An SQL user's new password comes from PGPASSWORD or
// is generated. The password is never a command-line argument, because other users of the machine
// can see the command line.
[[nodiscard]] inline int run_sql_subcommand(const Options& options, const Environment& environment,
                                            std::ostream& out, std::ostream& err) {
  std::vector<std::string> words = {"SESHAT.SQL"};
  words.insert(words.end(), options.command_words.begin(), options.command_words.end());
  std::string generated_password;
  if (options.is_forced) words.emplace_back("FORCE");
  if (options.positional_argument == "user" || options.positional_argument == "reader" ||
      options.positional_argument == "operator") {
    const auto pgpassword_entry = environment.find("PGPASSWORD");
    if (pgpassword_entry == environment.end() || pgpassword_entry->second.empty())
      generated_password = random_hex(32);
    words.push_back(generated_password.empty() ? pgpassword_entry->second : generated_password);
    if (generated_password.empty() && !options.prints_json)
      err << "seshat: " << options.command_words[1] << " gets the password that is in PGPASSWORD\n";
  }
  std::unique_ptr<Client> client;
  const detail::CommandOutcome outcome = detail::call_with_retries(options, words, client, err);
  if (outcome.exit_code != kDone) return detail::report_failure(options, outcome, out, err);
  const std::string text =
      options.prints_json
          ? outcome.reply.text
          : escape_control_characters(outcome.reply.text,
                                      options.positional_argument == "log" ? "\n" : "");
  if (options.positional_argument == "status") {
    out << (options.prints_json ? format_json_line({{"sql", &outcome.reply}})
                                : format_sql_status_table(outcome.reply));
  } else if (options.positional_argument == "users") {
    out << (options.prints_json ? format_json_line({{"users", &outcome.reply}})
                                : format_sql_users_table(outcome.reply));
  } else if (generated_password.empty()) {
    out << (options.prints_json ? format_json_line({{"ok", true}, {"message", text}})
                                : text + "\n");
  } else {
    out << (options.prints_json
                ? format_json_line(
                      {{"ok", true}, {"message", text}, {"password", generated_password}})
                : text + "\npassword: " + generated_password + "\n");
  }
  return kDone;
}

}  // namespace seshat::cli

#endif  // SESHAT_CLI_SQL_HPP
