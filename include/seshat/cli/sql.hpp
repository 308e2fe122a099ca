// seshat/cli/sql.hpp - `seshat sql`: sends SESHAT.SQL to a node, and prints the answer.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_CLI_SQL_HPP
#define SESHAT_CLI_SQL_HPP

#include <cstddef>
#include <memory>
#include <ostream>
#include <string>
#include <vector>

#include "seshat/base/random.hpp"
#include "seshat/cli/client.hpp"
#include "seshat/cli/subcommands.hpp"
#include "seshat/cli/table.hpp"
#include "seshat/config.hpp"
#include "seshat/resp.hpp"

namespace seshat::cli {

// `nodes`: the reply of SESHAT.SQL STATUS.
[[nodiscard]] inline std::string sql_table(const resp::Value& nodes) {
  using detail::cell;
  Table table({{"NODE", Align::kRight},
               {"STATE"},
               {"POSTGRESQL"},
               {"TIMELINE", Align::kRight},
               {"WAL"},
               {"LAG", Align::kRight}});
  std::string problems;
  for (const resp::Value& node : nodes.elements) {
    const auto lag_bytes = detail::number(node, "lag-bytes");
    table.add({cell(node, "node"), cell(node, "state"), cell(node, "version"),
               cell(node, "timeline"), cell(node, "wal"), lag_bytes ? size_text(*lag_bytes) : ""});
    const std::string problem = cell(node, "problem");
    if (!problem.empty()) problems += "node " + cell(node, "node") + ": " + problem + "\n";
  }
  return table.text() + problems;
}

// Why these are not an action and its arguments; empty: they are.
[[nodiscard]] inline std::string why_not_sql_action(const std::vector<std::string>& words) {
  const std::string& action = words.front();
  const std::size_t count = words.size() - 1;
  if (action == "backup") return "`seshat backup FILE` copies the SQL database, too";
  if (action == "status" || action == "clone")
    return count == 0 ? "" : action + " takes no argument";
  if (action == "user") return count == 1 ? "" : "say: seshat sql user NAME";
  if (action == "keys") return count == 2 ? "" : "say: seshat sql keys NAME on, or off";
  if (action == "extension") return count == 2 ? "" : "say: seshat sql extension NAME DATABASE";
  if (action == "log") return count <= 1 ? "" : "say: seshat sql log [COUNT]";
  return "'" + action + "' is no action: there are status, user, keys, extension, log and clone";
}

// Returns the exit code. There is no argument for the password, because other users could see it.
[[nodiscard]] inline int administer_sql(const Options& options, const Environment& environment,
                                        std::ostream& out, std::ostream& err) {
  std::vector<std::string> words = {"SESHAT.SQL"};
  words.insert(words.end(), options.command.begin(), options.command.end());
  std::string new_password;
  if (options.argument == "user") {
    const auto given = environment.find("PGPASSWORD");
    if (given == environment.end() || given->second.empty()) new_password = random_hex(32);
    words.push_back(new_password.empty() ? given->second : new_password);
  }
  std::unique_ptr<Client> client;
  const detail::Answer answer = detail::ask(options, words, client, err);
  if (answer.code != kDone) return detail::fail(options, answer, out, err);
  const std::string& text = answer.reply.text;
  if (options.argument == "status") {
    out << (options.json ? json_line({{"sql", &answer.reply}}) : sql_table(answer.reply));
  } else if (new_password.empty()) {
    out << (options.json ? json_line({{"ok", true}, {"message", text}}) : text + "\n");
  } else {
    out << (options.json ? json_line({{"ok", true}, {"message", text}, {"password", new_password}})
                         : text + "\npassword: " + new_password + "\n");
  }
  return kDone;
}

}  // namespace seshat::cli

#endif  // SESHAT_CLI_SQL_HPP
