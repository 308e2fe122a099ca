// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/subcommands.hpp - the table of subcommands, and their help.
//
//   kSubcommands ──> parsing, checking and running (cli.hpp)
//                ──> seshat SUBCOMMAND --help
//                ──> manual page and shell completion (cli/pages.hpp)
//
// To add a subcommand, add a row. cli/flags.hpp has the flags that the rows name.
//
// Threads: any; these are constants and pure functions.
#ifndef SESHAT_ADD_ONS_CLI_SUBCOMMANDS_HPP
#define SESHAT_ADD_ONS_CLI_SUBCOMMANDS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <string>
#include <string_view>

#include "seshat/add_ons/cli/archive.hpp"
#include "seshat/add_ons/cli/copies.hpp"
#include "seshat/add_ons/cli/doctor.hpp"
#include "seshat/add_ons/cli/flags.hpp"
#include "seshat/add_ons/cli/import.hpp"
#include "seshat/add_ons/cli/options.hpp"
#include "seshat/add_ons/cli/recover.hpp"
#include "seshat/add_ons/cli/reshard.hpp"
#include "seshat/add_ons/cli/restore.hpp"
#include "seshat/add_ons/cli/sql.hpp"
#include "seshat/add_ons/cli/status.hpp"
#include "seshat/add_ons/cli/top.hpp"
#include "seshat/add_ons/cli/trace.hpp"

namespace seshat::cli {

namespace flags {  // so that the rows can name the flags briefly

inline constexpr auto kSubcommands = std::to_array<Subcommand>({
    {.name = "members",
     .resp_command = "SESHAT.MEMBERS",
     .flags = kWithUsual<>,
     .run = send_request_and_print,
     .summary = "list the members of the cluster",
     .details =
         "NODE is the id for the other subcommands. CONNECTED shows the connections of the node\n"
         "that was asked. A node in state joining receives the data, but has no vote yet."},
    {.name = "status",
     .resp_command = "SESHAT.STATUS",
     .flags = kWithUsual<kAll>,
     .run = send_request_and_print,
     .summary = "show the state of every node",
     .details =
         "LAG is the number of committed log entries that a node has not applied yet. LOG and\n"
         "LOG-SIZE describe its log, SNAPSHOT is the index of a snapshot in transit. For nodes\n"
         "that are down, the last known values are shown. With many shards, a node has one line\n"
         "with their sums, and LEADS is the number of shards that it leads. The nodes'\n"
         "releases and leader priorities are shown if they differ."},
    {.name = "shards",
     .resp_command = "SESHAT.SHARDS",
     .flags = kWithUsual<>,
     .run = send_request_and_print,
     .summary = "list the shards with their leaders, sizes and load",
     .details =
         "SLOTS are those of database 0; each of the DATABASES is whole in its shard. A shard\n"
         "returns to its PREFERRED leader when that node has been up for 10 seconds. While\n"
         "REPLICAS move, the old and the new nodes are shown. KEYS, SIZE and WRITES/S describe\n"
         "the replica on the node that was asked, or else that of the leader."},
    {.name = "reshard",
     .resp_command = "SESHAT.RESHARD",
     .argument_placeholder = "NUMBER",
     .takes = Subcommand::Takes::kAtMostOne,
     .flags = kWithUsual<kForce, kKeepDatabase0, kCancel>,
     .check = check_reshard_options,
     .run = run_reshard_or_move,
     .summary = "change the number of shards, while clients are served",
     .details =
         "NUMBER is from 1 to 32. This shows the progress until all keys have moved. The cluster\n"
         "continues by itself after Ctrl-C, and after any crash; the same command shows it again.\n"
         "\n"
         "With many shards, some commands fail that one shard allows. If this change has that\n"
         "effect, it only says so, and counts such commands. Repeat it with --force then.",
     .success_message = "done"},
    {.name = "move",
     .resp_command = "SESHAT.MOVE",
     .flags = kWithUsual<kForce, kSlots, kDatabase, kTo, kCancel>,
     .required_flags = "--slots FIRST-LAST | --database NUMBER --to SHARD",
     .check = check_move_options,
     .run = run_reshard_or_move,
     .summary = "move slots or a database to another shard",
     .details = "  seshat move --slots 0-999 --to 5\n"
                "  seshat move --database 3 --to new\n"
                "\n"
                "Progress, crashes and --force are as for `seshat reshard`.",
     .success_message = "done"},
    {.name = "top",
     .resp_command = "SESHAT.STATUS",
     .flags = kWithLogin<kAddr>,
     .run = run_top_subcommand,
     .summary = "show load, latency, busiest commands and largest keys, once a second",
     .details =
         "OPS/S, P50 and P99 describe the commands of the last second. Half of them took less\n"
         "than P50, and 99 percent less than P99. To find the largest keys, this looks at 1,000\n"
         "keys a second. Press q to quit. If the output is not a terminal, it prints one page."},
    {.name = "join",
     .argument_placeholder = "HOST:PORT",
     .summary = "start a node that joins the cluster of the given member",
     .details =
         "HOST:PORT is the member's address for other nodes (node.internal_addr). This is the\n"
         "same as starting a node with --join HOST:PORT, and accepts all flags of a node.\n"
         "Required are:\n"
         "\n"
         "  seshat join HOST:PORT --id 4 --internal-addr HOST:PORT --data-dir DIR\n"
         "\n"
         "It also needs the secret of the cluster (--cluster.secret_file FILE), or [peer_tls], or\n"
         "--cluster.private_network true, unless all nodes are on this machine.\n"
         "\n"
         "The new node first receives the data, and becomes a voter when it has caught up\n"
         "(cluster.auto_promote). When it is started again, it is already a member."},
    {.name = "leave",
     .resp_command = "SESHAT.LEAVE",
     .argument_placeholder = "ID",
     .flags = kWithUsual<kForce>,
     .check = check_node_id,
     .run = send_request_and_print,
     .summary = "remove a member from the cluster",
     .details =
         "The node may be running or not. Its id can only be reused with a new data directory.\n"
         "With --force, also if no majority of the remaining voters is running.\n"
         "With many shards, its replicas are first moved to other nodes.",
     .success_message = "node %s has left the cluster"},
    {.name = "promote",
     .resp_command = "SESHAT.PROMOTE",
     .argument_placeholder = "ID",
     .flags = kWithUsual<kForce>,
     .check = check_node_id,
     .run = send_request_and_print,
     .summary = "make a learner a voter",
     .details =
         "Only needed if cluster.auto_promote is false. With --force, also if the node is behind,\n"
         "or if no majority of the resulting voters is running.",
     .success_message = "node %s is a voter"},
    {.name = "transfer-leader",
     .resp_command = "SESHAT.TRANSFER-LEADER",
     .argument_placeholder = "ID",
     .flags = kWithUsual<kShard>,
     .check = check_node_id,
     .run = send_request_and_print,
     .summary = "make another member the leader",
     .details =
         "Clients are redirected to it. In a cluster with many shards, name one with --shard. The\n"
         "node stays its preferred leader until replicas move.",
     .success_message = "node %s leads"},
    {.name = "snapshot",
     .resp_command = "SESHAT.SNAPSHOT",
     .flags = kWithUsual<>,
     .run = send_request_and_print,
     .summary = "build a snapshot of all data on the node that is asked",
     .details =
         "Clients are still served. The snapshot shares files with the database, so it needs\n"
         "little disk space at first. It is a RocksDB checkpoint in snapshots/checkpoint. It\n"
         "stays until the next snapshot, compaction on request, restart or shortage of space.",
     .success_message = "a snapshot of every group was built"},
    {.name = "compact",
     .resp_command = "SESHAT.COMPACT",
     .flags = kWithUsual<>,
     .run = send_request_and_print,
     .is_long_running = true,
     .summary = "free the disk space of deleted data on the node that is asked",
     .details =
         "A node does this by itself when much of its data is dead. This rewrites all data now,\n"
         "and waits until that is done. Clients are still served. Repeat it for each node.",
     .success_message = "the node has compacted its data"},
    {.name = "recover",
     .flags = kOnly<kForce, kOnlyShards, kYes>,
     .run = run_recover,
     .summary = "make a new cluster from one surviving data directory",
     .details =
         "For a cluster that has lost the majority of its nodes for good. The node must not run.\n"
         "Without --yes, this only shows what the directory contains and what may be missing:\n"
         "\n"
         "  seshat recover --data-dir DIR\n"
         "  seshat recover --data-dir DIR --yes\n"
         "\n"
         "The node is then the only member of a new cluster. Start it as before, and let new\n"
         "nodes join. Nodes of the old cluster are refused until their data directory is empty.\n"
         "\n"
         "--config FILE can name the directory, too. If whole "
         "slots, databases or the SQL database\n"
         "would be lost, it lists them, and needs --force.\n"
         "\n"
         "With --shards, the node stays in its cluster. It becomes the only voter of the shards\n"
         "whose other nodes are lost. Run seshat leave for these nodes first.\n"
         "\n"
         "The exit code is 0 if the directory is ready to be started, 1 if nothing was changed\n"
         "(also without --yes), and 2 for wrong usage."},
    {.name = "relocate",
     .flags = kOnly<kYes>,
     .run = run_relocate_or_fork,
     .summary = "let a node that has moved start under its new address",
     .details =
         "A member refuses to start if its settings give it another address, because its "
         "directory\n"
         "could be a copy. Stop the node, move its data, and run this with its new settings:\n"
         "\n"
         "  seshat relocate --config FILE --yes\n"
         "\n"
         "The other nodes learn the address when it starts, and refuse the old directory.\n"
         "They also refuse the new one if it lacks writes. A new IP address needs no command."},
    {.name = "fork",
     .flags = kOnly<kForce, kYes>,
     .run = run_relocate_or_fork,
     .summary = "make a new cluster from copies of the data directories",
     .details =
         "List the copies in cluster.initial_members, with their old ids and new addresses.\n"
         "Then run this once for each copy, with its settings, and start them all:\n"
         "\n"
         "  seshat fork --config FILE --yes\n"
         "\n"
         "The new cluster has the keys, users and SQL databases of the newest copy. It never\n"
         "contacts the original, and leaves its backups and its WAL archive alone.\n"
         "--force allows the addresses of the original, for copies in a network of their own."},
    {.name = "backup",
     .resp_command = "SESHAT.BACKUP",
     .argument_placeholder = "FILE",
     .takes = Subcommand::Takes::kSeveral,
     .flags = kWithLogin<kEvery, kKeep, kFeed, kOnce, kWithoutSql, kUntil, kBefore, kArchive,
                         kAddrList, kJson>,
     .check = check_backup_options,
     .run = run_backup_subcommand,
     .summary = "copy the keys, users and SQL database of a running cluster to a file",
     .details =
         "Any node can be asked, and clients are still served. The backup contains every write\n"
         "that was acknowledged before it began. FILE appears when it is complete; - writes to\n"
         "the standard output. With rclone, FILE and DIR can be URLs, such as s3://bucket/kv.\n"
         "\n"
         "  seshat backup FILE\n"
         "  seshat backup FILE.rdb                  for Redis, which loads it when it starts\n"
         "  seshat backup verify FILE               restores it in $TMPDIR, as a trial\n"
         "  seshat backup verify DIR                also checks the archived changes\n"
         "  seshat backup --every 1h --keep 24 DIR  runs until it is stopped\n"
         "\n"
         "With --feed, the keys can be restored to any time since the oldest backup in DIR.\n"
         "--every asks other nodes if one fails, and --addr takes a list with commas. With --keep\n"
         "and --archive, it deletes the WAL that is older than the oldest backup."},
    {.name = "archive",
     .argument_placeholder = "DIR",
     .flags = kOnly<kFlushes, kKey>,
     .run = run_archive,
     .summary = "check an archive, show which times it can restore, or find a change",
     .details =
         "For keys, DIR is the folder or URL of `seshat backup --feed`. For SQL, it is\n"
         "sql.archive_dir, which --config FILE can name, too. This reads all changes. The exit\n"
         "code is 1 if there is a gap or a damaged file.\n"
         "\n"
         "--flushes and --key list up to 20 changes, for `seshat restore --before`."},
    {.name = "restore",
     .resp_command = "SET",
     .argument_placeholder = "FILE",
     .flags = kWithLogin<kForce, kDataDir, kId, kShards, kWithoutSql, kUntil, kBefore, kArchive,
                         kInto, kSkipUnsupported, kJson>,
     .required_flags = "--data-dir DIR | --into HOST:PORT",
     .check = check_restore_options,
     .run = run_restore,
     .summary = "make a new cluster from a backup, or load it into a running one",
     .details =
         "FILE comes from `seshat backup`, or is a dump of Redis or Valkey; - reads the standard\n"
         "input. A file that is damaged or incomplete, or that has values of modules, is refused,\n"
         "and nothing is kept. FILE can be a URL, or a folder of `seshat backup --every`.\n"
         "\n"
         "  seshat restore FILE --data-dir DIR    then start a node: seshat --data-dir DIR\n"
         "  seshat restore FILE --into HOST:PORT\n"
         "  seshat restore FOLDER --data-dir DIR --until TIME\n"
         "\n"
         "The running cluster must be empty. With --force, its keys are kept, except those that\n"
         "are also in the backup. Only --data-dir restores users and the SQL database."},
    {.name = "sql",
     .resp_command = "SESHAT.SQL",
     .argument_placeholder = "ACTION",
     .takes = Subcommand::Takes::kSeveral,
     .flags = kWithUsual<kForce>,
     .check = check_sql_options,
     .run = run_sql_subcommand,
     .summary = "show the PostgreSQL servers of the cluster",
     .details =
         "  seshat sql status   the server of each node, and its problems\n"
         "  seshat sql clone    the node that is asked copies the database again\n"
         "\n"
         "`seshat backup` copies the SQL database. For roles and extensions, set\n"
         "sql.admin_password, and connect as the superuser postgres. The actions of release 1.2,\n"
         "such as `user NAME` and `remove NAME --force`, print the SQL that replaces them."},
    {.name = "trace",
     .resp_command = "SESHAT.TRACE",
     .argument_placeholder = "COMMAND",
     .takes = Subcommand::Takes::kRedisCommand,
     .flags = kWithUsual<>,
     .run = run_trace,
     .summary = "run a command and show where its time went",
     .details =
         "For example: seshat trace SET key value. If another node leads, the command is sent to\n"
         "that node. Steps of other nodes are measured by their own clocks, and placed in the\n"
         "middle of the time until their answer arrived. Flags come before COMMAND."},
    {.name = "doctor",
     .run = run_doctor,
     .summary = "check everything that a node needs",
     .details =
         "Use the flags with which the node is started. It may be running or not. The worst\n"
         "findings come first, each with what to do. Nothing is changed:\n"
         "\n"
         "  seshat doctor --config FILE\n"
         "\n"
         "It checks settings and certificates, the disk, the limit of open files, clocks, ports,\n"
         "the data directory, and the other nodes. Before an upgrade, run it with the new\n"
         "program while the old one runs: it says what will change. The exit code is 1 if\n"
         "there is a PROBLEM, else 0."},
    {.name = "import",
     .resp_command = "SET",
     .argument_placeholder = "URL",
     .flags = kWithLogin<kForce, kDataDir, kId, kShards, kIntoDatabase, kSkipUnsupported, kFollow,
                         kFinish, kVerify, kTlsCaFile, kTlsCertFile, kTlsKeyFile, kJson>,
     .required_flags = "--data-dir DIR | --into HOST:PORT",
     .check = check_import_options,
     .run = run_import,
     .summary = "copy the keys of a running Redis, Valkey or Seshat into a cluster",
     .details =
         "URL is redis://HOST:PORT, or rediss://HOST:PORT for TLS. It may also have a user, and\n"
         "one database if not all: redis://USER@HOST:PORT/2. The password comes from\n"
         "REDISCLI_AUTH in the environment; in the URL (USER:PASSWORD@), other users of this\n"
         "machine may see it.\n"
         "\n"
         "A Redis Cluster is copied whole, from any of its nodes. If Seshat lacks the types of\n"
         "some keys, they are listed, and nothing is written.\n"
         "\n"
         "  seshat import redis://HOST:PORT --data-dir DIR    then: seshat --data-dir DIR\n"
         "  seshat import redis://HOST:PORT --into HOST:PORT\n"
         "\n"
         "Writes during such an import may be missing. To move while clients keep writing:\n"
         "\n"
         "  seshat import URL --into HOST:PORT --follow   runs until the import is finished\n"
         "  seshat import URL --into HOST:PORT --finish   after writes to URL were paused\n"
         "\n"
         "--into HOST:PORT/3 puts the keys into database 3, and only that one must be empty.\n"
         "\n"
         "With --force, a plain import accepts a cluster that has keys, --follow replaces its\n"
         "earlier copy, and --finish does not wait for missing writes.\n"
         "\n"
         "If --into is interrupted, the same command in the same directory continues. --tls and\n"
         "--config are for the cluster that gets the keys."},
});

}  // namespace flags
using flags::kSubcommands;

// The description of each exit code, indexed by ExitCode.
inline constexpr auto kExitCodeDescriptions = std::to_array<std::string_view>({
    "done",
    "refused, or the cluster was not ready in time; nothing was changed",
    "wrong usage; nothing was changed",
    "no node could be reached; nothing was changed",
    "not done yet, but it may still happen: repeat the command",
    "done, but the output could not be written",
    "the backup is complete, but old backups or old WAL could not be deleted",
});

// The usage line for subcommands in `seshat --help`.
inline constexpr std::string_view kSubcommandUsage =
    "SUBCOMMAND [ARGUMENT] [--FLAG VALUE]...   administer a cluster, see below";

// Returns the subcommand with this name, or null if there is none.
[[nodiscard]] inline const Subcommand* find_subcommand(std::string_view name) {
  const auto found = std::ranges::find(kSubcommands, name, &Subcommand::name);
  return found == kSubcommands.end() ? nullptr : &*found;
}

// ---- Help ---------------------------------------------------------------------------------------

namespace detail {

inline std::string flag_with_argument(std::string_view flag, std::string_view argument) {
  std::string out(flag);
  return argument.empty() ? out : out.append(" ").append(argument);
}

// Appends one option and its description to a help text. Continuation lines of `help_text` are
// aligned with its first line.
inline void append_option_help(std::string& out, std::string_view option,
                               std::string_view help_text) {
  constexpr std::size_t kOptionColumnWidth = 22;
  out.append("  ").append(option).append(
      kOptionColumnWidth - std::min(option.size(), kOptionColumnWidth - 1), ' ');
  for (const char c : help_text) {
    out += c;
    if (c == '\n') out.append(2 + kOptionColumnWidth, ' ');
  }
  out += '\n';
}

}  // namespace detail

// Returns the usage line, for example "seshat leave ID [--force] [--addr HOST:PORT]".
[[nodiscard]] inline std::string format_subcommand_usage(const Subcommand& subcommand) {
  std::string usage = "seshat " + std::string(subcommand.name);
  if (subcommand.takes == Subcommand::Takes::kRedisCommand) {
    return usage + " [--addr HOST:PORT] " + std::string(subcommand.argument_placeholder) +
           " [ARGUMENT]...";
  }
  if (!subcommand.argument_placeholder.empty())
    usage += " " + std::string(subcommand.argument_placeholder);
  bool has_addr_flag = false;
  for (const SubcommandFlag* flag : subcommand.flags) {
    if (flag->is_in_usage_line)
      usage += " [" + detail::flag_with_argument(flag->name, flag->value_placeholder) + "]";
    has_addr_flag = has_addr_flag || flag->name == flags::kAddr.name;
  }
  if (!subcommand.required_flags.empty()) usage.append(" ").append(subcommand.required_flags);
  if (subcommand.resp_command.empty()) return usage + " [--FLAG VALUE]...";
  return has_addr_flag ? usage + " [--addr HOST:PORT]" : usage;
}

[[nodiscard]] inline std::string format_subcommand_list() {
  std::string out = "\nSubcommands (for details: seshat SUBCOMMAND --help):\n";
  for (const Subcommand& subcommand : kSubcommands) {
    const std::string name_and_placeholder =
        std::string(subcommand.name) + " " + std::string(subcommand.argument_placeholder);
    detail::append_option_help(out, name_and_placeholder, subcommand.summary);
  }
  return out;
}

// Returns the output of `seshat SUBCOMMAND --help`.
[[nodiscard]] inline std::string format_subcommand_help(const Subcommand& subcommand) {
  using detail::append_option_help;
  std::string out = "usage: " + format_subcommand_usage(subcommand) + "\n\n";
  std::string summary(subcommand.summary);
  summary[0] = static_cast<char>(summary[0] - 'a' + 'A');
  out += summary + ".\n" + std::string(subcommand.details) + "\n";
  if (!subcommand.flags.empty()) out += "\n";
  for (const SubcommandFlag* flag : subcommand.flags)
    append_option_help(out, detail::flag_with_argument(flag->name, flag->value_placeholder),
                       flag->help_text);
  if (subcommand.resp_command.empty()) return out;
  out += "\nExit codes:\n";
  for (std::size_t exit_code = 0; exit_code < kExitCodeDescriptions.size(); ++exit_code) {
    out.append("  " + std::to_string(exit_code) + "  ").append(kExitCodeDescriptions[exit_code]) +=
        '\n';
  }
  return out;
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_SUBCOMMANDS_HPP
