// SPDX-License-Identifier: Apache-2.0
// seshat/cli/subcommands.hpp - the tables of subcommands, their flags and their exit codes.
//
//   kSubcommands, kSubcommandFlags ──> seshat SUBCOMMAND --help
//                                  ──> manual page and shell completion (cli/pages.hpp)
//
// To add a subcommand, add a row to kSubcommands.
//
// Threads: any; these are constants and pure functions.
#ifndef SESHAT_CLI_SUBCOMMANDS_HPP
#define SESHAT_CLI_SUBCOMMANDS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <string>
#include <string_view>

namespace seshat::cli {

// The exit codes of subcommands. kExitCodeDescriptions explains them to users.
enum ExitCode : int {
  kDone = 0,
  kRefused = 1,       // the cluster refused, or was not ready in time; nothing was done
  kBadUsage = 2,      // the arguments are invalid; nothing was done
  kNotReachable = 3,  // no node could be reached; nothing was done
  kInProgress = 4,    // the operation has not completed, but may still take effect
  kOutputLost = 5,    // the operation succeeded, but its output could not be written
  kNotDeleted = 6,    // the backup is complete, but old backups or old WAL could not be deleted
};

struct Subcommand {
  std::string_view name;
  // The RESP command to send. It is empty for a subcommand that runs locally; such a subcommand
  // accepts the same flags as the server.
  std::string_view resp_command;
  // Placeholder for the positional argument, such as "ID".
  std::string_view argument_placeholder = {};
  bool takes_force_flag = false;
  bool takes_all_flag = false;
  bool takes_yes_flag = false;
  bool takes_shard_flag = false;
  bool takes_sql_backup_flags = false;  // accepts --until, --archive and --without-sql
  bool is_backup = false;
  bool is_restore = false;
  // True if a Redis command follows, as in `seshat trace SET key value`.
  bool takes_redis_command = false;
  // True for `seshat import`. That subcommand also sets `is_restore`, so that it accepts the flags
  // of `seshat restore`.
  bool is_import = false;
  bool is_live_view = false;  // shows a continuously refreshed screen; has no --json
  bool is_sql = false;        // true for `seshat sql`, which takes several positional arguments
  bool moves_keys = false;    // true for `seshat reshard` and `seshat move`
  bool is_reshard = false;
  bool is_move = false;
  bool is_long_running = false;  // the node may take hours to reply
  std::string_view summary;
  std::string_view details;  // the long description in --help and the manual page
  // The success message, with %s for the argument. If the message is empty, a table is printed
  // instead.
  std::string_view success_message = {};
};

// A command-line flag of one or more subcommands. --help keeps the line breaks in `help_text`.
struct SubcommandFlag {
  std::string_view name;
  // Placeholder for the value, such as "FILE"; empty if the flag takes no value.
  std::string_view value_placeholder;
  std::string_view help_text;
  // Selects the subcommands that accept this flag. For example, &Subcommand::is_move selects those
  // whose `is_move` is true. If null, every subcommand that sends a RESP command accepts the flag.
  bool Subcommand::* required_subcommand_trait = nullptr;
};

inline constexpr auto kSubcommands = std::to_array<Subcommand>({
    {.name = "members",
     .resp_command = "SESHAT.MEMBERS",
     .summary = "list the members of the cluster",
     .details =
         "NODE is the id for the other subcommands. CONNECTED shows the connections of the node\n"
         "that was asked. A node in state joining receives the data, but has no vote yet."},
    {.name = "status",
     .resp_command = "SESHAT.STATUS",
     .takes_all_flag = true,
     .summary = "show the state of every node",
     .details =
         "LAG is the number of committed log entries that a node has not applied yet. LOG and\n"
         "LOG-SIZE describe its log, SNAPSHOT is the index of its newest snapshot. For nodes that\n"
         "are down, the last known values are shown. With many shards, each node has one line\n"
         "with their sums, and LEADS is the number of shards that it leads. The nodes'\n"
         "releases and leader priorities are shown if they differ."},
    {.name = "shards",
     .resp_command = "SESHAT.SHARDS",
     .summary = "list the shards with their leaders, sizes and load",
     .details =
         "SLOTS are those of database 0; each of the DATABASES is whole in its shard. A shard\n"
         "returns to its PREFERRED leader when that node has been up for 10 seconds. While\n"
         "REPLICAS move, the old and the new nodes are shown. KEYS, SIZE and WRITES/S describe\n"
         "the replica on the node that was asked, or else that of the leader."},
    {.name = "reshard",
     .resp_command = "SESHAT.RESHARD",
     .argument_placeholder = "NUMBER",
     .takes_force_flag = true,
     .moves_keys = true,
     .is_reshard = true,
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
     .takes_force_flag = true,
     .moves_keys = true,
     .is_move = true,
     .summary = "move slots or a database to another shard",
     .details = "  seshat move --slots 0-999 --to 5\n"
                "  seshat move --database 3 --to new\n"
                "\n"
                "Progress, crashes and --force are as for `seshat reshard`.",
     .success_message = "done"},
    {.name = "top",
     .resp_command = "SESHAT.STATUS",
     .is_live_view = true,
     .summary = "show load, latency, busiest commands and largest keys, once a second",
     .details =
         "OPS/S, P50 and P99 describe the commands of the last second. Half of them took less\n"
         "than P50, and 99 percent less than P99. To find the largest keys, this looks at 1,000\n"
         "keys a second. Press q to quit. If the output is not a terminal, it prints one page."},
    {.name = "join",
     .resp_command = "",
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
     .takes_force_flag = true,
     .summary = "remove a member from the cluster",
     .details =
         "The node may be running or not. Its id can only be reused with a new data directory.\n"
         "With --force, also if no majority of the remaining voters is running.\n"
         "With many shards, its replicas are first moved to other nodes.",
     .success_message = "node %s has left the cluster"},
    {.name = "promote",
     .resp_command = "SESHAT.PROMOTE",
     .argument_placeholder = "ID",
     .takes_force_flag = true,
     .summary = "make a learner a voter",
     .details =
         "Only needed if cluster.auto_promote is false. With --force, also if the node is behind,\n"
         "or if no majority of the resulting voters is running.",
     .success_message = "node %s is a voter"},
    {.name = "transfer-leader",
     .resp_command = "SESHAT.TRANSFER-LEADER",
     .argument_placeholder = "ID",
     .takes_shard_flag = true,
     .summary = "make another member the leader",
     .details =
         "Clients are redirected to it. In a cluster with many shards, name one with --shard. The\n"
         "node stays its preferred leader until replicas move.",
     .success_message = "node %s leads"},
    {.name = "snapshot",
     .resp_command = "SESHAT.SNAPSHOT",
     .summary = "build a snapshot of all data on the node that is asked",
     .details =
         "Clients are still served. The snapshot shares files with the database, so it needs\n"
         "little disk space at first.",
     .success_message = "a snapshot of every group was built"},
    {.name = "compact",
     .resp_command = "SESHAT.COMPACT",
     .is_long_running = true,
     .summary = "free the disk space of deleted data on the node that is asked",
     .details =
         "A node does this by itself when much of its data is dead. This rewrites all data now,\n"
         "and waits until that is done. Clients are still served. Repeat it for each node.",
     .success_message = "the node has compacted its data"},
    {.name = "recover",
     .resp_command = "",
     .takes_force_flag = true,
     .takes_yes_flag = true,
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
     .resp_command = "",
     .takes_yes_flag = true,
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
     .resp_command = "",
     .takes_force_flag = true,
     .takes_yes_flag = true,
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
     .takes_sql_backup_flags = true,
     .is_backup = true,
     .summary = "copy the keys, users and SQL database of a running cluster to a file",
     .details =
         "Any node can be asked, and clients are still served. The backup contains every write\n"
         "that was acknowledged before it began. FILE appears when it is complete; - writes to\n"
         "the standard output. With rclone, FILE and DIR can be URLs, such as s3://bucket/kv.\n"
         "\n"
         "  seshat backup FILE\n"
         "  seshat backup FILE.rdb                  for Redis, which loads it when it starts\n"
         "  seshat backup verify FILE               restores it in $TMPDIR, as a trial\n"
         "  seshat backup --every 1h --keep 24 DIR  runs until it is stopped\n"
         "\n"
         "--every asks other nodes if one fails, and --addr takes a list with commas. With --keep\n"
         "and --archive, it deletes the WAL that is older than the oldest backup."},
    {.name = "archive",
     .resp_command = "",
     .argument_placeholder = "DIR",
     .summary = "check the archive of WAL, and show which times it can restore",
     .details =
         "DIR is sql.archive_dir; --config FILE can name it, too. This reads every record in the\n"
         "folders of all nodes. The exit code is 1 if there is a gap or a damaged file."},
    {.name = "restore",
     .resp_command = "SET",
     .argument_placeholder = "FILE",
     .takes_force_flag = true,
     .takes_sql_backup_flags = true,
     .is_restore = true,
     .summary = "make a new cluster from a backup, or load it into a running one",
     .details =
         "FILE comes from `seshat backup`, or is a dump of Redis or Valkey; - reads the standard\n"
         "input. A file that is damaged or incomplete, or that has values of modules, is refused,\n"
         "and nothing is kept. FILE can be a URL, or a folder of `seshat backup --every`.\n"
         "\n"
         "  seshat restore FILE --data-dir DIR    then start a node: seshat --data-dir DIR\n"
         "  seshat restore FILE --into HOST:PORT\n"
         "\n"
         "The running cluster must be empty. With --force, its keys are kept, except those that\n"
         "are also in the backup. Only --data-dir restores users and the SQL database."},
    {.name = "sql",
     .resp_command = "SESHAT.SQL",
     .argument_placeholder = "ACTION",
     .takes_force_flag = true,
     .is_sql = true,
     .summary = "show the PostgreSQL servers of the cluster",
     .details =
         "  seshat sql status        the server of each node, and its problems\n"
         "  seshat sql log [COUNT]   the last COUNT records of the WAL (default: 20)\n"
         "  seshat sql clone         the node that is asked copies the database again\n"
         "\n"
         "`seshat backup` copies the SQL database. For roles and extensions, set\n"
         "sql.admin_password, and connect as the superuser postgres. The actions of release 1.2,\n"
         "such as `user NAME` and `remove NAME --force`, print the SQL that replaces them."},
    {.name = "trace",
     .resp_command = "SESHAT.TRACE",
     .argument_placeholder = "COMMAND",
     .takes_redis_command = true,
     .summary = "run a command and show where its time went",
     .details =
         "For example: seshat trace SET key value. If another node leads, the command is sent to\n"
         "that node. Steps of other nodes are measured by their own clocks, and placed in the\n"
         "middle of the time until their answer arrived. Flags come before COMMAND."},
    {.name = "doctor",
     .resp_command = "",
     .summary = "check everything that a node needs",
     .details =
         "Use the flags with which the node is started. It may be running or not. The worst\n"
         "findings come first, each with what to do. Nothing is changed:\n"
         "\n"
         "  seshat doctor --config FILE\n"
         "\n"
         "It checks settings and certificates, the disk, the limit of open files, clocks, ports,\n"
         "the data directory, and the other nodes. Before an upgrade, run it with the new\n"
         "program: it says whether there is a way back. The exit code is 1 if there is a\n"
         "PROBLEM, else 0."},
    {.name = "import",
     .resp_command = "SET",
     .argument_placeholder = "URL",
     .takes_force_flag = true,
     .is_restore = true,
     .is_import = true,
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

inline constexpr auto kSubcommandFlags = std::to_array<SubcommandFlag>({
    {"--addr", "HOST:PORT",
     "the client address of any node, or redis://USER@HOST:PORT; default:\n"
     "SESHAT_ADDR from the environment, or 127.0.0.1:6379"},
    {"--config", "FILE",
     "read address and password from a node's configuration;\n"
     "default: SESHAT_CONFIG from the environment;\n"
     "the password can also be in SESHAT_CLIENT_REQUIREPASS"},
    {"--user", "NAME",
     "log in as this user, not as default; the password must be in\n"
     "SESHAT_CLIENT_REQUIREPASS"},
    {"--tls", "",
     "use TLS; the certificates are client.tls_ca_file, tls_cert_file\n"
     "and tls_key_file of the configuration, or come from\n"
     "SESHAT_CLIENT_TLS_CA_FILE and so on in the environment"},
    {"--force", "", "skip a safety check; see above", &Subcommand::takes_force_flag},
    {"--all", "", "show every Raft group", &Subcommand::takes_all_flag},
    {"--shard", "NUMBER", "the shard; `seshat shards` lists them", &Subcommand::takes_shard_flag},
    {"--keep-database-0", "", "keep database 0 in one shard, and divide the other databases",
     &Subcommand::is_reshard},
    {"--slots", "FIRST-LAST", "slots of database 0; CLUSTER KEYSLOT gives that of a key",
     &Subcommand::is_move},
    {"--database", "NUMBER", "a whole database", &Subcommand::is_move},
    {"--to", "SHARD", "a shard that `seshat shards` lists, or new", &Subcommand::is_move},
    {"--cancel", "", "end the change that is under way; what has moved stays there",
     &Subcommand::moves_keys},
    {"--yes", "", "do it; without this flag, nothing is changed", &Subcommand::takes_yes_flag},
    {"--every", "TIME", "make a backup each TIME, such as 30m, 1h or 1d; FILE is a directory",
     &Subcommand::is_backup},
    {"--keep", "NUMBER", "with --every: delete older backups; default: --keep all",
     &Subcommand::is_backup},
    {"--once", "", "with --every: make a backup if one is due, and end; for timers",
     &Subcommand::is_backup},
    {"--without-sql", "", "leave out the SQL database", &Subcommand::takes_sql_backup_flags},
    {"--data-dir", "DIR", "the data directory of the new cluster's node; it must be empty",
     &Subcommand::is_restore},
    {"--id", "ID", "with --data-dir: the id of that node; default: as in --config, or 1",
     &Subcommand::is_restore},
    {"--shards", "NUMBER", "with --data-dir: how many shards; default: as in the backup, or 1",
     &Subcommand::is_restore},
    {"--until", "TIME",
     "restore or verify SQL up to this time: latest, or for example\n"
     "'2027-01-31 14:05:00+01'; the keys stay those of the backup",
     &Subcommand::takes_sql_backup_flags},
    {"--archive", "DIR", "the archive of WAL; for --until, the default is that of --config",
     &Subcommand::takes_sql_backup_flags},
    {"--into", "HOST:PORT", "any node of the running cluster", &Subcommand::is_restore},
    {"--skip-unsupported", "", "leave out keys of types that Seshat lacks, and list them",
     &Subcommand::is_restore},
    {"--follow", "", "after the copy, apply the server's writes as a replica does",
     &Subcommand::is_import},
    {"--finish", "", "wait until --follow has applied all writes, and end it",
     &Subcommand::is_import},
    {"--verify", "", "only compare all keys of both sides; nothing may write to them",
     &Subcommand::is_import},
    {"--tls-ca-file", "FILE",
     "for rediss://: the authority of that server's certificate;\n"
     "default: those that this machine trusts",
     &Subcommand::is_import},
    {"--tls-cert-file", "FILE", "for rediss://: our certificate, if that server requires one",
     &Subcommand::is_import},
    {"--tls-key-file", "FILE", "its private key", &Subcommand::is_import},
    {"--json", "", "print JSON"},
    {"--timeout", "SECONDS", "how long to retry while the cluster is not ready; default: 10"},
    {"--help", "", "print this help and exit"},
});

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

[[nodiscard]] inline bool accepts_flag(const Subcommand& subcommand, const SubcommandFlag& flag) {
  if (subcommand.is_restore && flag.name == "--addr") return false;  // --into replaces --addr
  if (subcommand.is_live_view && flag.name == "--json") return false;
  if (flag.required_subcommand_trait == nullptr) return !subcommand.resp_command.empty();
  return subcommand.*flag.required_subcommand_trait;
}

[[nodiscard]] inline bool accepts_any_subcommand_flag(const Subcommand& subcommand) {
  return std::ranges::any_of(
      kSubcommandFlags, [&](const SubcommandFlag& flag) { return accepts_flag(subcommand, flag); });
}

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
  if (subcommand.takes_redis_command) {
    return usage + " [--addr HOST:PORT] " + std::string(subcommand.argument_placeholder) +
           " [ARGUMENT]...";
  }
  if (!subcommand.argument_placeholder.empty())
    usage += " " + std::string(subcommand.argument_placeholder);
  if (subcommand.is_move) usage += " --slots FIRST-LAST | --database NUMBER --to SHARD";
  if (subcommand.takes_force_flag) usage += " [--force]";
  if (subcommand.takes_all_flag) usage += " [--all]";
  if (subcommand.takes_shard_flag) usage += " [--shard NUMBER]";
  if (subcommand.name == "recover") usage += " [--shards]";
  if (subcommand.takes_yes_flag) usage += " [--yes]";
  if (subcommand.is_restore) return usage + " --data-dir DIR | --into HOST:PORT";
  return usage + (subcommand.resp_command.empty() ? " [--FLAG VALUE]..." : " [--addr HOST:PORT]");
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
  if (!accepts_any_subcommand_flag(subcommand)) return out;
  out += "\n";
  for (const SubcommandFlag& flag : kSubcommandFlags) {
    if (!accepts_flag(subcommand, flag)) continue;
    std::string name(flag.name);
    if (!flag.value_placeholder.empty()) name.append(" ").append(flag.value_placeholder);
    append_option_help(out, name, flag.help_text);
  }
  if (subcommand.resp_command.empty()) return out;
  out += "\nExit codes:\n";
  for (std::size_t exit_code = 0; exit_code < kExitCodeDescriptions.size(); ++exit_code) {
    out.append("  " + std::to_string(exit_code) + "  ").append(kExitCodeDescriptions[exit_code]) +=
        '\n';
  }
  return out;
}

}  // namespace seshat::cli

#endif  // SESHAT_CLI_SUBCOMMANDS_HPP
