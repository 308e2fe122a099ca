// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/options.hpp - what a subcommand declares, and what it gets when it runs.
//
// Threads: any; these are plain values.
#ifndef SESHAT_ADD_ONS_CLI_OPTIONS_HPP
#define SESHAT_ADD_ONS_CLI_OPTIONS_HPP

#include <cstdint>
#include <optional>
#include <ostream>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/config.hpp"
#include "seshat/tls.hpp"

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

struct ServerUrl {
  HostPort address = {};
  bool uses_tls = false;
  std::string user = {};  // empty: the default user
  std::string password = {};
  std::optional<std::uint16_t> database = {};  // nullopt: all databases
};

struct Subcommand;

// The parsed arguments and flags of a subcommand.
struct Options {
  const Subcommand* subcommand = nullptr;
  std::string positional_argument;         // for example, a node id or a file name
  std::vector<std::string> command_words;  // all positional arguments
  Environment environment;
  Arguments node_arguments;  // for a local subcommand, all arguments but its own flags
  std::string config_file;
  bool has_address_flag = false;
  std::string user_flag;
  bool uses_tls = false;
  HostPort address = {"127.0.0.1", 6379};
  std::string user = "default";
  std::string password;  // empty: no password
  // The certificate, key and CA files for connecting with TLS; nullopt: no TLS.
  std::optional<tls::PemFiles> tls_files = std::nullopt;
  // Whether the server's certificate must contain the host name. Loopback addresses are exempt.
  bool verifies_host_name = false;
  bool is_forced = false;
  bool is_confirmed = false;  // --yes
  bool recovers_only_shards = false;
  bool shows_all_groups = false;  // --all: `seshat status` shows every Raft group
  bool prints_json = false;
  bool shows_help = false;
  // --shard: the shard for `seshat transfer-leader`; 0: not given.
  std::uint64_t leader_transfer_shard = 0;
  // Flags of `seshat reshard` and `seshat move`.
  bool should_cancel_move = false;  // --cancel: stop the move that is in progress
  // --keep-database-0: keep all of database 0 in one shard.
  bool keeps_database_0_unsharded = false;
  std::string slots_to_move;     // --slots: the slot range to move
  std::string database_to_move;  // --database: the number of the database to move
  std::string target_shard;      // --to: the number of the destination shard, or "new"
  // Flags of `seshat backup`, `seshat restore` and `seshat import`.
  bool should_verify = false;  // set by `seshat backup verify` and `seshat import --verify`
  bool should_skip_unsupported = false;  // skip keys and writes that Seshat does not support
  bool should_follow_source = false;  // --follow: keep applying the source's writes after the copy
  bool should_finish_import = false;  // --finish: end an import that was started with --follow
  std::uint64_t backup_interval_secs = 0;  // 0: make only one backup
  std::uint64_t backups_to_keep = 0;       // 0: keep all backups
  std::string data_dir;                    // data directory of the new cluster
  std::uint64_t node_id = 0;             // node id of the new cluster's only node; 0: not known yet
  std::uint64_t shard_count = 0;         // number of shards of the new cluster; 0: not given
  bool targets_running_cluster = false;  // --into: write to the running cluster at `address`
  // The target database of an import; nullopt: each key keeps its database number.
  std::optional<std::uint16_t> target_database = {};
  // If true, the import fails when the source has keys outside database 0. Set if the user gives a
  // target database (--into) but no source database.
  bool expects_only_database_0 = false;
  std::string feed_size;  // --feed: archive the feed, and give it this size if it is off
  // --until: restore the data as it was at this Unix time. The default is the time of the backup.
  std::optional<std::uint64_t> restore_until_us;
  // --before: the shard, and the offset in its feed, of the first change that is left out.
  std::optional<std::pair<std::uint64_t, std::uint64_t>> first_excluded_change;
  std::optional<std::string> key_to_find;  // seshat archive --key
  bool finds_flushes = false;
  std::string until_flag;
  std::string archive_flag;
  Config::Sql sql_config;  // the SQL settings; `archive_dir` is set only with --until or --archive
  // --without-sql: leave the SQL database out of the backup or restore.
  bool omits_sql = false;
  bool runs_once = false;  // --once: make a backup if one is due, then exit
  // Nodes that a scheduled backup tries if `address` fails.
  std::vector<HostPort> fallback_addresses;
  ServerUrl source_url;               // the server that `seshat import` copies from
  tls::PemFiles source_tls_files = {  // TLS files for a rediss:// source
      {"--tls-cert-file", {}},
      {"--tls-key-file", {}},
      {"--tls-ca-file", {}}};
  std::uint64_t retry_timeout_ms = 10'000;  // how long to retry while the cluster is not ready
  std::uint64_t reply_timeout_ms = 60'000;  // how long to wait for one reply
};

// A flag of one or more subcommands. --help keeps the line breaks in `help_text`.
struct SubcommandFlag {
  std::string_view name;
  std::string_view value_placeholder;  // such as "FILE"; empty: the flag takes no value
  std::string_view help_text;
  // Stores the value. An error is printed after the flag's name.
  Result<void> (*read)(Options& options, const std::string& value);
  bool is_in_usage_line = false;
};

struct Subcommand {
  // How many positional arguments a subcommand takes, if it has a placeholder for them.
  // Flags end where a Redis command begins.
  enum class Takes : std::uint8_t { kOne, kAtMostOne, kSeveral, kRedisCommand };

  std::string_view name;
  // The RESP command to send. It is empty for a local subcommand, which accepts the flags of a node.
  std::string_view resp_command = {};
  std::string_view argument_placeholder = {};  // such as "ID"
  Takes takes = Takes::kOne;
  std::span<const SubcommandFlag* const> flags = {};
  std::string_view required_flags = {};  // for the usage line
  // Checks the arguments together, and derives options from them. It may be null.
  Result<void> (*check)(Options& options) = nullptr;
  int (*run)(const Options& options, std::ostream& out,
             std::ostream& err) = nullptr;  // returns an ExitCode
  bool is_long_running = false;             // the node may take hours to reply
  std::string_view summary;
  std::string_view details;  // the long description in --help and the manual page
  // The success message, with %s for the argument. If it is empty, a table is printed instead.
  std::string_view success_message = {};
};

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_OPTIONS_HPP
