// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/reshard.hpp - `seshat reshard` and `seshat move`: start a move and show its progress.
//
// The cluster itself moves the keys (cluster/move_plans.hpp), so it is safe to interrupt these
// commands. They poll one node for progress, and switch to another member if that node fails.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_RESHARD_HPP
#define SESHAT_ADD_ONS_CLI_RESHARD_HPP

#include <memory>
#include <ostream>
#include <string>
#include <thread>
#include <vector>

#include "seshat/add_ons/cli/client.hpp"
#include "seshat/add_ons/cli/table.hpp"
#include "seshat/cluster/move_plans.hpp"

namespace seshat::cli {

[[nodiscard]] inline Result<void> check_reshard_options(Options& options) {
  const auto count = parse_number<std::uint32_t>(options.positional_argument).value_or(0);
  if (options.should_cancel_move || (count != 0 && count <= kMaxShards)) return {};
  return Error{"NUMBER must be from 1 to 32"};
}

[[nodiscard]] inline Result<void> check_move_options(Options& options) {
  if (options.should_cancel_move) return {};
  if (options.slots_to_move.empty() == options.database_to_move.empty())
    return Error{"say either --slots FIRST-LAST or --database NUMBER"};
  return options.target_shard.empty() ? Error{"--to SHARD is missing"} : Result<void>();
}

namespace detail {

// Formats the reply of SESHAT.MOVES as one line of progress.
inline std::string format_reshard_progress(const resp::Value& moves_reply) {
  std::string text =
      field_as_text(moves_reply, "percent") + "%, " + field_as_text(moves_reply, "step");
  if (const auto sent_bytes = field_as_number(moves_reply, "sent-bytes"); sent_bytes > 100'000U)
    text += " (" + format_byte_size(*sent_bytes) + " copied)";
  return field_as_text(moves_reply, "problem").empty()
             ? text
             : text + "; waiting: " + field_as_text(moves_reply, "problem");
}

inline std::vector<std::string> build_reshard_or_move_request(const Options& options) {
  if (options.should_cancel_move) return {"SESHAT.RESHARD", "CANCEL"};
  std::vector<std::string> words = build_request(options);
  if (options.keeps_database_0_unsharded) words.emplace_back("KEEPDB0");
  if (!options.target_shard.empty())
    words.insert(words.begin() + 1,
                 {options.slots_to_move.empty() ? "DATABASE" : "SLOTS",
                  options.slots_to_move + options.database_to_move, options.target_shard});
  return words;
}

// Returns connection options for each member, starting with the node that the user named.
inline std::vector<Options> fetch_member_connect_options(const Options& options, Client& client) {
  std::vector<Options> options_per_member = {options};
  options_per_member[0].retry_timeout_ms = 0;
  options_per_member[0].reply_timeout_ms = 5'000;
  const Result<resp::Value> members_reply =
      client.call({"SESHAT.MEMBERS"}, deadline_after_ms(5'000));
  if (!members_reply) return options_per_member;
  for (const resp::Value& member : members_reply->elements) {
    std::optional<HostPort> address = split_host_port(field_as_text(member, "client-addr"));
    if (!address || field_as_text(member, "self") == "yes" ||
        field_as_text(member, "state") == "removed")
      continue;
    if (options.tls_files && address->host != options.address.host)
      address->port = options.address.port;
    options_per_member.push_back(options_per_member[0]);
    options_per_member.back().address = *address;
  }
  return options_per_member;
}

// Returns a warning that commands across slots or databases may fail after sharding. It includes
// how many such commands the nodes have run so far.
inline std::string build_cross_shard_warning(const std::vector<Options>& options_per_member,
                                             bool splits_database_0) {
  std::uint64_t cross_slot_command_count = 0;
  std::uint64_t cross_database_command_count = 0;
  std::size_t responding_node_count = 0;
  for (const Options& member : options_per_member) {
    std::unique_ptr<Client> client;
    const CommandOutcome info_outcome = connect_and_call(member, {"INFO", "stats"}, client);
    responding_node_count += info_outcome.exit_code == kDone ? 1 : 0;
    for (const std::string_view line : split(info_outcome.reply.text, "\r\n")) {
      const std::uint64_t count =
          parse_number<std::uint64_t>(line.substr(line.find(':') + 1)).value_or(0);
      if (line.starts_with("cross_slot_commands:")) cross_slot_command_count += count;
      if (line.starts_with("cross_database_commands:")) cross_database_command_count += count;
    }
  }
  std::string text =
      "nothing was changed, because many shards allow fewer commands (docs/shards.md).\nSince "
      "their start, " +
      std::to_string(responding_node_count) + " of " + std::to_string(options_per_member.size()) +
      " nodes have counted:\n\n";
  if (splits_database_0)
    text += "  " + format_with_commas(cross_slot_command_count) +
            " commands that need keys of different slots in database 0 together (RENAME, SUNION, "
            "scripts ...)\n";
  text += "  " + format_with_commas(cross_database_command_count) +
          " commands that need two databases together (MOVE, SWAPDB, SELECT in a transaction "
          "...)\n\nTo do it anyway, add --force.";
  if (splits_database_0 && options_per_member[0].target_shard.empty())
    text +=
        " To keep database 0 in one shard, where all its commands work,\nadd --keep-database-0, "
        "too.";
  return text;
}

// Polls the cluster's nodes until the resharding `plan_id` has ended. Returns the last reply of
// SESHAT.MOVES. Prints the progress every five seconds, and whenever the cluster starts to copy
// another set of keys.
inline CommandOutcome wait_for_reshard_end(const std::vector<Options>& options_per_member,
                                           std::uint64_t plan_id, std::uint64_t no_reply_timeout_ms,
                                           std::ostream& err) {
  Deadline no_reply_deadline = deadline_after_ms(no_reply_timeout_ms);
  Deadline next_report_at = deadline_after_ms(5'000);
  std::string last_copy_step;
  for (std::size_t member_index = 0;; std::this_thread::sleep_for(kMinRetryDelay)) {
    std::unique_ptr<Client> client;
    CommandOutcome moves_outcome = connect_and_call(
        options_per_member[member_index % options_per_member.size()], {"SESHAT.MOVES"}, client);
    if (moves_outcome.exit_code != kDone ||
        field_as_number(moves_outcome.reply, "plan") < plan_id) {
      if (++member_index >= options_per_member.size() && SteadyClock::now() > no_reply_deadline)
        return {kInProgress,
                "no node reports the progress. The change continues when the cluster runs; see "
                "`seshat shards`"};
      continue;
    }
    no_reply_deadline = deadline_after_ms(no_reply_timeout_ms);
    if (field_as_number(moves_outcome.reply, "plan") > plan_id)
      return {kInProgress, "another change has begun since; see `seshat shards`"};
    if (field_as_text(moves_outcome.reply, "state") != "active") return moves_outcome;
    const std::string current_step = field_as_text(moves_outcome.reply, "step");
    const bool is_new_copy_step = current_step.starts_with("copying") &&
                                  field_as_text(moves_outcome.reply, "problem").empty() &&
                                  std::exchange(last_copy_step, current_step) != current_step;
    if (!is_new_copy_step && SteadyClock::now() < next_report_at) continue;
    next_report_at = deadline_after_ms(5'000);
    err << format_reshard_progress(moves_outcome.reply) << "\n" << std::flush;
    // If the polled node reports a problem, it may be cut off from the others, so poll another node
    // next.
    if (!field_as_text(moves_outcome.reply, "problem").empty()) ++member_index;
  }
}

}  // namespace detail

// Returns the progress line that `seshat shards` prints during a move. Returns "" if no move is in
// progress.
[[nodiscard]] inline std::string fetch_reshard_progress_line(Client& client) {
  const Result<resp::Value> moves_reply =
      client.call({"SESHAT.MOVES"}, detail::deadline_after_ms(5'000));
  if (!moves_reply || detail::field_as_text(*moves_reply, "state") != "active") return {};
  return "Under way: " + detail::field_as_text(*moves_reply, "goal") + ": " +
         detail::format_reshard_progress(*moves_reply) + "\n";
}

// Runs `seshat reshard` or `seshat move`, and returns the exit code.
[[nodiscard]] inline int run_reshard_or_move(const Options& options, std::ostream& out,
                                             std::ostream& err) {
  std::unique_ptr<Client> client;
  detail::CommandOutcome outcome = detail::call_with_retries(
      options, detail::build_reshard_or_move_request(options), client, err);
  const bool splits_database_0 =
      outcome.error_message.starts_with(move_plans::kSplitsDatabase0ErrorPrefix);
  if (splits_database_0 ||
      outcome.error_message.starts_with(move_plans::kSeparatesDatabasesErrorPrefix))
    outcome.error_message = detail::build_cross_shard_warning(
        detail::fetch_member_connect_options(options, *client), splits_database_0);
  if (outcome.exit_code != kDone) return detail::report_failure(options, outcome, out, err);
  std::string message = outcome.reply.text;
  if (const auto plan_id = parse_number<std::uint64_t>(message.substr(message.find(' ') + 1))) {
    if (!options.should_cancel_move)
      err << "The cluster continues by itself after Ctrl-C; --cancel stops it.\n";
    outcome = detail::wait_for_reshard_end(detail::fetch_member_connect_options(options, *client),
                                           *plan_id, options.retry_timeout_ms, err);
    if (outcome.exit_code != kDone) return detail::report_failure(options, outcome, out, err);
    const bool is_cancelled = detail::field_as_text(outcome.reply, "state") == "cancelled";
    message =
        (is_cancelled ? "cancelled at " + detail::field_as_text(outcome.reply, "percent") + "%: "
                      : "done: ") +
        detail::field_as_text(outcome.reply, "goal");
    if (is_cancelled) message += "; `seshat shards` shows what has moved";
    if (is_cancelled && !options.should_cancel_move)
      return detail::report_failure(options, {kInProgress, message}, out, err);
  }
  out << (options.prints_json ? format_json_line({{"ok", true}, {"message", message}})
                              : message + "\n");
  return kDone;
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_RESHARD_HPP
