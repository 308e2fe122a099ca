// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli.hpp - the subcommands that administer a cluster, such as `seshat members`.
//
//   $ seshat status
//   NODE  ADDRESS         ROLE      TERM  COMMIT  APPLIED  LAG  LOG  LOG-SIZE  SNAPSHOT  STATE
//      1  127.0.0.1:6379  leader       3     100      100    0   90     4.1kB         -  active
//      2  127.0.0.1:6380  follower     3      99       98    2   89     4.1kB         -  active
//
//   arguments ──> parse_options() ──> SESHAT.* command to any node ──> a table, JSON, or an error
//
// While the cluster is not ready (during an election, for example), the request is repeated for
// some time. `seshat join` is different: it starts a node with --join.
//
// Threads: run_subcommand() blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_HPP
#define SESHAT_ADD_ONS_CLI_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <ostream>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/cli/client.hpp"
#include "seshat/add_ons/cli/flags.hpp"
#include "seshat/add_ons/cli/pages.hpp"
#include "seshat/add_ons/cli/subcommands.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config.hpp"
#include "seshat/config/mistakes.hpp"
#include "seshat/resp.hpp"
#include "seshat/tls.hpp"

namespace seshat::cli {

// Runs the subcommand named by arguments[0], and returns the exit code. `arguments` does not
// include the program name. Returns nullopt for `join` or if there is no subcommand. The caller
// must then start a node, with `arguments` as its flags.
[[nodiscard]] std::optional<int> run_subcommand(Arguments& arguments,
                                                const Environment& environment, std::ostream& out,
                                                std::ostream& err);

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Arguments ----------------------------------------------------------------------------------

namespace detail {

// Returns whether `flag` is one that users may type by mistake for --addr: an address flag of
// redis-cli or of the Seshat server.
inline bool resembles_addr_flag(std::string_view flag) {
  return flag == "--port" || flag == "-p" || flag == "--host" || flag == "--client-addr";
}

// Sets the connection options that were not given as flags. The values come from the --config
// file or the environment.
//
// - There is no flag for passwords, because other users of the machine can see flags.
// - The password in the --config file applies only to the default user.
// - TLS is enabled by --tls, a rediss:// URL or client.tls_only.
// - If the address comes from the --config file, the certificate's host name is not checked.
inline Result<void> resolve_connection_options(Options& options) {
  Environment variables = options.environment;
  if (options.config_file.empty() && variables["SESHAT_ADDR"].empty())
    options.config_file = variables[std::string(config::kConfigVariable)];
  const bool has_config_file = !options.config_file.empty();
  // The settings need not fit into the memory of this process, which runs no node.
  Arguments arguments = {"--storage.memory_mb=" + std::to_string(kMaxMemoryMb)};
  if (has_config_file) arguments.push_back("--config=" + options.config_file);
  const ConfigLoadResult loaded = load_config(arguments, options.environment);
  const auto config_error = [&] { return Error{loaded.problems.front().text()}; };
  options.sql_config = loaded.config.sql;
  if (!options.archive_flag.empty() || options.until_flag.empty())
    options.sql_config.archive_dir = options.archive_flag;
  if (options.node_id == 0) options.node_id = has_config_file ? loaded.config.node.id : 1;
  const Config::Client& client = loaded.config.client;
  const bool is_address_explicit = !has_config_file || options.has_address_flag;
  if (!loaded.problems.empty() && !is_address_explicit) return config_error();
  const std::string address =
      has_config_file ? loaded.config.node.client_addr : variables["SESHAT_ADDR"];
  if (!options.has_address_flag && !address.empty()) {
    if (const Result<void> read = flags::read_address(options, address); !read)
      return Error{(has_config_file ? "node.client_addr" : "SESHAT_ADDR") + read.error().text};
  }
  if (!options.user_flag.empty()) options.user = options.user_flag;
  if (options.password.empty()) {
    const bool uses_config_password = has_config_file && options.user == "default";
    if (!loaded.problems.empty() && uses_config_password) return config_error();
    options.password =
        uses_config_password ? client.requirepass : variables["SESHAT_CLIENT_REQUIREPASS"];
  }
  if (!options.uses_tls && !client.tls_only) return {};
  if (!loaded.problems.empty()) return config_error();
  if (!is_address_explicit && client.tls_port == 0)
    return Error{"--tls: " + options.config_file +
                 " has no client.tls_port; --addr HOST:PORT names one"};
  if (!is_address_explicit) options.address.port = static_cast<std::uint16_t>(client.tls_port);
  options.tls_files = tls_files_from_config(client);
  options.verifies_host_name = is_address_explicit;
  return {};
}

// Reads the flag at the front of `rest` with its value, and removes them.
inline Result<void> read_flag(std::span<const std::string>& rest, Options& options) {
  const Subcommand& subcommand = *options.subcommand;
  const std::string& argument = rest.front();
  rest = rest.subspan(1);
  if (argument == "--help" || argument == "-h") return flags::kHelp.read(options, {});
  const std::size_t equals_at = argument.find('=');
  const std::string name = argument.substr(0, equals_at);
  const auto found = std::ranges::find_if(subcommand.flags, [&](const SubcommandFlag* flag) {
    return flag->name == (flag->value_placeholder.empty() ? argument : name);
  });
  if (found == subcommand.flags.end()) {
    if (subcommand.resp_command.empty()) {
      options.node_arguments.push_back(argument);
      return {};
    }
    const bool has_addr_flag =
        std::ranges::count(subcommand.flags, flags::kAddr.name, &SubcommandFlag::name) != 0;
    return Error{resembles_addr_flag(name) && has_addr_flag
                     ? "unknown flag " + name + "; --addr HOST:PORT names the node to ask"
                     : "unknown flag, or a flag that takes no value: " + argument};
  }
  const SubcommandFlag& flag = **found;
  std::string value = equals_at == argument.npos ? "" : argument.substr(equals_at + 1);
  if (!flag.value_placeholder.empty() && equals_at == argument.npos && !rest.empty()) {
    value = rest.front();
    rest = rest.subspan(1);
  }
  if (!flag.value_placeholder.empty() && value.empty()) return Error{name + " needs a value"};
  const Result<void> read = flag.read(options, value);
  return read ? read : Error{name + read.error().text};
}

// Checks the number of positional arguments.
inline Result<void> check_positional_arguments(Options& options) {
  using Takes = Subcommand::Takes;
  const Subcommand& subcommand = *options.subcommand;
  const std::vector<std::string>& words = options.command_words;
  const std::size_t usual_count = subcommand.argument_placeholder.empty() ? 0 : 1;
  if (words.size() > usual_count &&
      (subcommand.takes == Takes::kOne || subcommand.takes == Takes::kAtMostOne))
    return Error{"'" + words[usual_count] + "': unexpected argument"};
  if (!words.empty()) options.positional_argument = words.front();
  if (options.positional_argument.empty() && usual_count == 1 &&
      subcommand.takes != Takes::kAtMostOne)
    return Error{"the " + std::string(subcommand.argument_placeholder) + " is missing"};
  return {};
}

}  // namespace detail

// Parses the arguments that follow the name of the subcommand. Reports only the first error.
[[nodiscard]] inline Result<Options> parse_options(const Subcommand& subcommand,
                                                   std::span<const std::string> rest,
                                                   const Environment& environment) {
  Options options;
  options.subcommand = &subcommand;
  options.environment = environment;
  const bool is_local = subcommand.resp_command.empty();
  for (bool have_flags_ended = false; !rest.empty();) {
    const std::string& argument = rest.front();
    if (is_local ||
        (!have_flags_ended && argument.starts_with("-") && argument != "-" && argument != "--")) {
      if (const Result<void> read = detail::read_flag(rest, options); !read) return read.error();
      continue;
    }
    if (have_flags_ended || argument != "--") options.command_words.push_back(argument);
    if (argument == "--" || subcommand.takes == Subcommand::Takes::kRedisCommand)
      have_flags_ended = true;
    rest = rest.subspan(1);
  }
  if (is_local || options.shows_help) return options;
  Result<void> result = detail::check_positional_arguments(options);
  if (result) result = detail::resolve_connection_options(options);
  if (result && subcommand.check != nullptr) result = subcommand.check(options);
  if (!result) return result.error();
  return options;
}

// ---- Entry point --------------------------------------------------------------------------------

namespace detail {

inline int print_usage_error(std::ostream& err, std::string_view problem,
                             const Subcommand& subcommand) {
  err << "seshat " << subcommand.name << ": " << problem
      << "\nusage: " << format_subcommand_usage(subcommand) << "; see --help\n";
  return kBadUsage;
}

// Returns advice for a user who gave `seshat join` a client port instead of a peer port. Returns
// nullopt if no Redis-protocol server answers at `address`.
inline std::optional<std::string> diagnose_wrong_join_port(const HostPort& address) {
  const Deadline deadline = deadline_after_ms(500);
  Client client;
  const bool is_logged_in = static_cast<bool>(client.connect(address, deadline));
  if (!client.has_server_replied()) return std::nullopt;
  const Result<resp::Value> members =
      is_logged_in ? client.call({"SESHAT.MEMBERS"}, deadline) : Result<resp::Value>(Error{});
  if (members) {
    for (const resp::Value& member : members->elements) {
      if (field_as_text(member, "self") != "yes") continue;
      const std::string peer_addr = field_as_text(member, "addr");
      if (!peer_addr.empty()) return "Use its port for other nodes: seshat join " + peer_addr;
      return "That node has no port for other nodes. Start it again with --internal-addr " +
             join_host_port(address.host, 7379) + ", and join that address";
    }
  }
  return "Use the port for other nodes (node.internal_addr of that node), usually 7379";
}

// Rewrites the arguments of `seshat join` as the flags of a node. Returns nullopt if the node
// should start, or an exit code after --help or a usage error.
inline std::optional<int> rewrite_join_arguments(Arguments& arguments, std::ostream& out,
                                                 std::ostream& err) {
  const Subcommand& join_subcommand = *find_subcommand("join");
  if (arguments.size() > 1 && (arguments[1] == "--help" || arguments[1] == "-h")) {
    out << format_subcommand_help(join_subcommand);
    return kDone;
  }
  if (arguments.size() < 2 || arguments[1].starts_with("-")) {
    return print_usage_error(err, "the first argument must be the HOST:PORT of a member",
                             join_subcommand);
  }
  const std::optional<HostPort> address = split_host_port(arguments[1]);
  if (!address) {
    return print_usage_error(err, "'" + arguments[1] + "' must be HOST:PORT, such as 10.0.0.1:7379",
                             join_subcommand);
  }
  if (const auto advice = diagnose_wrong_join_port(*address)) {
    return print_usage_error(err, arguments[1] + " is a port for clients. " + *advice,
                             join_subcommand);
  }
  arguments[0] = "--join";
  return std::nullopt;
}

// Runs `seshat generate FILE`, which prints a manual page or a shell completion script.
inline int print_generated_file(const Arguments& arguments, std::ostream& out, std::ostream& err) {
  const auto text = arguments.size() == 2 ? generate_file_contents(arguments[1]) : std::nullopt;
  if (text) {
    out << *text;
    return kDone;
  }
  err << "usage: seshat " << kGenerateSubcommandName << " FILE, where FILE is one of:";
  for (const GeneratedFile& file : kGeneratedFiles) err << " " << file.name;
  err << "\n";
  return kBadUsage;
}

inline int print_unknown_subcommand(std::ostream& err, std::string_view name) {
  std::vector<std::string> names;
  names.reserve(kSubcommands.size());
  for (const Subcommand& subcommand : kSubcommands) names.emplace_back(subcommand.name);
  err << "seshat: unknown subcommand '" << name << "'; "
      << config::detail::suggest_name(name, names) << "\n";
  return kBadUsage;
}

}  // namespace detail

inline std::optional<int> run_subcommand(Arguments& arguments, const Environment& environment,
                                         std::ostream& out, std::ostream& err) {
  if (arguments.empty() || arguments[0].starts_with("-")) return std::nullopt;
  if (arguments[0] == kGenerateSubcommandName)
    return detail::print_generated_file(arguments, out, err);
  const Subcommand* subcommand = find_subcommand(arguments[0]);
  if (subcommand == nullptr) return detail::print_unknown_subcommand(err, arguments[0]);
  if (subcommand->name == "join") return detail::rewrite_join_arguments(arguments, out, err);
  const Result<Options> options =
      parse_options(*subcommand, std::span(arguments).subspan(1), environment);
  if (!options) return detail::print_usage_error(err, options.error().text, *subcommand);
  if (options->shows_help) {
    out << format_subcommand_help(*subcommand);
    return kDone;
  }
  return subcommand->run(*options, out, err);
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_HPP
