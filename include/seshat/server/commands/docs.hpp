// SPDX-License-Identifier: Apache-2.0
// seshat/server/commands/docs.hpp - COMMAND, HELP, and errors about unknown commands.
//
// Replies have the layout of Redis 7.4.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_COMMANDS_DOCS_HPP
#define SESHAT_SERVER_COMMANDS_DOCS_HPP

#include <array>
#include <cstddef>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/text.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/command_info.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/commands/syntax.hpp"
#include "seshat/server/control.hpp"

namespace seshat::command_docs {

namespace detail {

// Writes the "arguments" array of COMMAND DOCS. key_spec_index is always 0, because COMMAND shows
// only one key specification.
inline void write_argument_docs(const std::vector<ArgumentSpec>& arguments, resp::Writer& reply) {
  reply.array(arguments.size());
  for (const ArgumentSpec& argument : arguments) {
    const bool is_key = argument.type == "key";
    const bool has_flags = argument.is_optional || argument.is_repeatable;
    const auto one_if = [](bool condition) { return condition ? 1U : 0U; };
    reply.map(2 + one_if(is_key) + one_if(!argument.token.empty()) +
              one_if(!argument.since.empty()) + one_if(has_flags) +
              one_if(!argument.arguments.empty()));
    reply.field("name", argument.name);
    reply.field("type", argument.type);
    if (is_key) {
      reply.field("key_spec_index", 0);
    }
    if (!argument.token.empty()) reply.field("token", argument.token);
    if (!argument.since.empty()) reply.field("since", argument.since);
    if (has_flags) {
      reply.bulk("flags");
      reply.set(one_if(argument.is_optional) + one_if(argument.is_repeatable) +
                one_if(argument.repeats_token));
      if (argument.is_optional) reply.simple_string("optional");
      if (argument.is_repeatable) reply.simple_string("multiple");
      if (argument.repeats_token) reply.simple_string("multiple_token");
    }
    if (argument.arguments.empty()) continue;
    reply.bulk("arguments");
    write_argument_docs(argument.arguments, reply);
  }
}

}  // namespace detail

// Writes one entry of the COMMAND DOCS map: the command's name and its documentation.
inline void write_command_docs(const Command& command, resp::Writer& reply) {
  const std::vector<ArgumentSpec> arguments = parse_syntax(command.syntax);
  reply.bulk(command.name);
  reply.map(4 + (arguments.empty() ? 0U : 1U) + (command.subcommands.empty() ? 0U : 1U));
  reply.field("summary", command.summary);
  reply.field("since", command.since);
  reply.field("group", command.group);
  reply.field("complexity", command.complexity);
  if (!arguments.empty()) {
    reply.bulk("arguments");
    detail::write_argument_docs(arguments, reply);
  }
  if (!command.subcommands.empty()) {
    reply.bulk("subcommands");
    reply.map(command.subcommands.size());
    for (const Command& subcommand : command.subcommands) write_command_docs(subcommand, reply);
  }
}

// Writes the reply to HELP, which every command with subcommands supports.
inline void write_help(const Command& parent_command, resp::Writer& reply) {
  reply.array(3 + 2 * parent_command.subcommands.size());
  reply.simple_string(to_upper(parent_command.name) +
                      " <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
  for (const Command& subcommand : parent_command.subcommands) {
    const std::string usage = format_usage(parse_syntax(subcommand.syntax));
    reply.simple_string(to_upper(subcommand.short_name) + (usage.empty() ? "" : " ") + usage);
    reply.simple_string("    " + std::string(subcommand.summary) + ".");
  }
  reply.simple_string("HELP");
  reply.simple_string("    Prints this help.");
}

namespace detail {

// Truncates `text` as Redis does in errors: after `max_bytes` bytes, or at the first NUL.
inline std::string truncate_for_error(std::string_view text, std::size_t max_bytes) {
  text = text.substr(0, max_bytes);
  return std::string(text.substr(0, text.find('\0')));
}

}  // namespace detail

// Returns the "unknown command" error. As in Redis 7.4 (processCommand), the error quotes the first
// 128 bytes of the arguments.
inline std::string unknown_command_error(Args args) {
  std::string quoted_args;
  for (std::size_t i = 1; i < args.size() && quoted_args.size() < 128; ++i) {
    quoted_args += "'" + detail::truncate_for_error(args[i], 128 - quoted_args.size()) + "' ";
  }
  return "ERR unknown command '" + detail::truncate_for_error(args[0], 128) +
         "', with args beginning with: " + quoted_args;
}

inline std::string unknown_subcommand_error(Args args) {
  return "ERR unknown subcommand '" + std::string(args[1].substr(0, 128)) + "'. Try " +
         to_upper(args[0]) + " HELP.";
}

// ---- COMMAND and its subcommands ----------------------------------------------------------------

// Adapts a function from kv/command_info.hpp to the signature of a local command.
template <auto kHandler>
void run_command_info_handler(const LocalCall& call) {
  resp::Writer reply = call.reply();
  kHandler(all_commands(), call.args, reply);
}

// Handles COMMAND DOCS.
inline void docs(const LocalCall& call) {
  const Args command_names = call.args.subspan(2);
  std::vector<const Command*> matching_commands;
  for (const Command& command : all_commands()) {
    if (command_names.empty()) matching_commands.push_back(&command);
  }
  for (const std::string_view name : command_names) {
    const Command* command = find_command_by_full_name(all_commands(), name);
    if (command != nullptr) matching_commands.push_back(command);
  }
  resp::Writer reply = call.reply();
  reply.map(matching_commands.size());
  for (const Command* command : matching_commands) write_command_docs(*command, reply);
}

// ---- Tables -------------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kCommandSubcommands = std::to_array<Command>({
    {.name = "command|count", .local = &run_command_info_handler<command_info::count>,
     .arity = 2, .flags = kConnectionCommandFlags, .group = "server",
     .since = "2.8.13", .complexity = "O(1)", .summary = "Counts the commands"},
    {.name = "command|docs", .local = &docs, .arity = -2, .flags = kConnectionCommandFlags,
     .group = "server", .since = "7.0.0", .complexity = "O(N) where N is the number of commands",
     .summary = "Documents commands", .syntax = "[command-name ...]"},
    {.name = "command|getkeys", .local = &run_command_info_handler<command_info::get_keys>,
     .arity = -3, .flags = kConnectionCommandFlags, .group = "server",
     .since = "2.8.13", .complexity = "O(N) where N is the number of arguments",
     .summary = "Finds the keys in a command", .syntax = "command [arg ...]"},
    {.name = "command|getkeysandflags",
     .local = &run_command_info_handler<command_info::get_keys_and_flags>, .arity = -3,
     .flags = kConnectionCommandFlags, .group = "server", .since = "7.0.0",
     .complexity = "O(N) where N is the number of arguments",
     .summary = "Finds the keys in a command and what it does with them",
     .syntax = "command [arg ...]"},
    {.name = "command|info", .local = &run_command_info_handler<command_info::info>,
     .arity = -2, .flags = kConnectionCommandFlags, .group = "server",
     .since = "2.8.13", .complexity = "O(N) where N is the number of commands",
     .summary = "Describes commands", .syntax = "[command-name ...]"},
    {.name = "command|list", .local = &run_command_info_handler<command_info::list>,
     .arity = -2, .flags = kConnectionCommandFlags, .group = "server",
     .since = "7.0.0", .complexity = "O(N) where N is the number of commands",
     .summary = "Lists the names of the commands",
     .syntax = "[FILTERBY filterby: MODULE module-name | ACLCAT category | PATTERN pattern]"},
});
inline constexpr auto kCommands = std::to_array<Command>({
    {.name = "command", .local = &run_command_info_handler<command_info::write_all_command_info>,
     .arity = -1, .flags = kConnectionCommandFlags, .group = "server",
     .since = "2.8.13", .complexity = "O(N) where N is the number of commands",
     .summary = "Describes all commands", .subcommands = kCommandSubcommands},
});
// clang-format on

}  // namespace seshat::command_docs

#endif  // SESHAT_SERVER_COMMANDS_DOCS_HPP
