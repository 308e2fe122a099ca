// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/flags.hpp - each flag of the subcommands: its name, its help text, and how it is read.
//
// Threads: any; these are constants and pure functions.
#ifndef SESHAT_ADD_ONS_CLI_FLAGS_HPP
#define SESHAT_ADD_ONS_CLI_FLAGS_HPP

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/add_ons/backup/rclone.hpp"
#include "seshat/add_ons/cli/client.hpp"
#include "seshat/add_ons/cli/options.hpp"
#include "seshat/base/calendar.hpp"
#include "seshat/config/client_limits.hpp"
#include "seshat/format/feed.hpp"
#include "seshat/format/shard_map.hpp"

namespace seshat::cli {

namespace flags {

template <bool Options::* kField>
Result<void> set_true(Options& options, const std::string& /*value*/) {
  options.*kField = true;
  return {};
}
template <std::string Options::* kField>
Result<void> read_text(Options& options, const std::string& value) {
  options.*kField = value;
  return {};
}
template <tls::PemFile tls::PemFiles::* kFile>
Result<void> read_source_tls_file(Options& options, const std::string& value) {
  (options.source_tls_files.*kFile).path = value;
  return {};
}
template <std::uint64_t Options::* kField, std::int64_t kMin, std::int64_t kMax,
          std::uint64_t kFactor = 1>
Result<void> read_number(Options& options, const std::string& value) {
  const auto number = resp::parse_integer(value);
  if (!number || *number < kMin || *number > kMax)
    return Error{" " + value + ": must be a number from " + std::to_string(kMin) + " to " +
                 std::to_string(kMax)};
  options.*kField = kFactor * static_cast<std::uint64_t>(*number);
  return {};
}

// Reads HOST:PORT or a URL. Errors do not quote a URL, because it may contain a password.
inline Result<void> read_address(Options& options, const std::string& text) {
  options.has_address_flag = true;
  if (!text.starts_with("redis://") && !text.starts_with("rediss://")) {
    const std::optional<HostPort> address = detail::parse_host_port(text);
    if (!address) return Error{" " + text + ": must be HOST:PORT, such as 127.0.0.1:6379"};
    options.address = detail::replace_wildcard_with_loopback(*address);
    return {};
  }
  const Result<ServerUrl> url = parse_server_url(text);
  if (!url || url->database)
    return Error{": must be HOST:PORT or redis://USER@HOST:PORT; rediss:// uses TLS"};
  options.address = detail::replace_wildcard_with_loopback(url->address);
  options.password = url->password;
  if (!url->user.empty()) options.user = url->user;
  options.uses_tls = options.uses_tls || url->uses_tls;
  return {};
}
inline Result<void> read_address_list(Options& options, const std::string& text) {
  const std::size_t comma = backup::is_url(text) ? text.npos : text.rfind(',');
  if (comma == text.npos) return read_address(options, text);
  if (Result<void> last = read_address(options, text.substr(comma + 1)); !last) return last;
  options.fallback_addresses.push_back(options.address);
  return read_address_list(options, text.substr(0, comma));
}
inline Result<void> read_target(Options& options, const std::string& text) {
  options.targets_running_cluster = true;
  return read_address(options, text);
}
// Reads HOST:PORT[/DATABASE].
inline Result<void> read_target_and_database(Options& options, const std::string& text) {
  const std::size_t slash = text.rfind('/');
  if (slash != text.npos)
    options.target_database = parse_number<std::uint16_t>(text.substr(slash + 1));
  return read_target(options, options.target_database ? text.substr(0, slash) : text);
}

// Converts a duration such as "90m" to seconds. Returns 0 unless the duration is between 1s and
// 365d.
[[nodiscard]] inline std::uint64_t parse_duration_secs(std::string_view duration_text) {
  constexpr std::string_view kUnitLetters = "smhd";
  constexpr std::array<std::int64_t, 4> kSecondsPerUnit = {1, 60, 3600, 86'400};
  constexpr std::int64_t kMaxDurationSecs = 365 * 86'400;
  const std::size_t unit_index =
      duration_text.empty() ? std::string_view::npos : kUnitLetters.find(duration_text.back());
  if (unit_index == std::string_view::npos) return 0;
  const auto number = resp::parse_integer(duration_text.substr(0, duration_text.size() - 1));
  if (!number || *number < 1 || *number > kMaxDurationSecs / kSecondsPerUnit[unit_index]) return 0;
  return static_cast<std::uint64_t>(*number * kSecondsPerUnit[unit_index]);
}

inline Result<void> read_backup_interval(Options& options, const std::string& value) {
  options.backup_interval_secs = parse_duration_secs(value);
  if (options.backup_interval_secs != 0) return {};
  return Error{" " + value +
               ": must be a number and a unit, such as 30m, 1h or 1d, and at most 365d"};
}
inline Result<void> read_backups_to_keep(Options& options, const std::string& value) {
  options.backups_to_keep = 0;
  const Result<void> read =
      value == "all" ? Result<void>()
                     : read_number<&Options::backups_to_keep, 1, 1'000'000>(options, value);
  return read ? read : Error{read.error().text + ", or all"};
}

inline Result<void> read_feed_size(Options& options, const std::string& value) {
  options.feed_size = value;
  if (parse_memory_size(value) >= Feed::kMinBytes) return {};
  return Error{" " + value + ": must be the size of the feed, such as 1gb, and at least 1mb"};
}
inline Result<void> read_until(Options& options, const std::string& value) {
  if (!options.until_flag.empty()) return Error{": say only one --until or --before"};
  options.until_flag = value;
  return {};
}
// Reads TIME/SHARD/OFFSET.
inline Result<void> read_before(Options& options, const std::string& value) {
  const std::vector<std::string_view> parts = split(value, "/");
  const auto number = [&](std::size_t i) { return parse_number<std::uint64_t>(parts[i]); };
  if (parts.size() != 3 || !parse_time_us(parts[0]) || !number(1) || !number(2))
    return Error{" " + value +
                 ": must be a CHANGE that `seshat archive DIR --flushes` or --key prints"};
  options.first_excluded_change = {*number(1), *number(2)};
  return read_until(options, std::string(parts[0]));
}
inline Result<void> read_key(Options& options, const std::string& value) {
  options.key_to_find = value;
  return {};
}

inline constexpr SubcommandFlag kAddr{
    "--addr", "HOST:PORT",
    "the client address of any node, or redis://USER@HOST:PORT; default:\n"
    "SESHAT_ADDR from the environment, or 127.0.0.1:6379",
    read_address};
inline constexpr SubcommandFlag kAddrList{
    "--addr", "HOST:PORT",
    "the client address of any node, or redis://USER@HOST:PORT; default:\n"
    "SESHAT_ADDR from the environment, or 127.0.0.1:6379",
    read_address_list};
inline constexpr SubcommandFlag kConfig{"--config", "FILE",
                                        "read address and password from a node's configuration;\n"
                                        "default: SESHAT_CONFIG from the environment;\n"
                                        "the password can also be in SESHAT_CLIENT_REQUIREPASS",
                                        read_text<&Options::config_file>};
inline constexpr SubcommandFlag kUser{
    "--user", "NAME",
    "log in as this user, not as default; the password must be in\n"
    "SESHAT_CLIENT_REQUIREPASS",
    read_text<&Options::user_flag>};
inline constexpr SubcommandFlag kTls{
    "--tls", "",
    "use TLS; the certificates are client.tls_ca_file, tls_cert_file\n"
    "and tls_key_file of the configuration, or come from\n"
    "SESHAT_CLIENT_TLS_CA_FILE and so on in the environment",
    set_true<&Options::uses_tls>};
inline constexpr SubcommandFlag kJson{"--json", "", "print JSON", set_true<&Options::prints_json>};
inline constexpr SubcommandFlag kTimeout{
    "--timeout", "SECONDS", "how long to retry while the cluster is not ready; default: 10",
    read_number<&Options::retry_timeout_ms, 0, 3600, 1000>};
inline constexpr SubcommandFlag kHelp{"--help", "", "print this help and exit",
                                      set_true<&Options::shows_help>};
inline constexpr SubcommandFlag kForce{"--force", "", "skip a safety check; see above",
                                       set_true<&Options::is_forced>, true};
inline constexpr SubcommandFlag kYes{"--yes", "", "do it; without this flag, nothing is changed",
                                     set_true<&Options::is_confirmed>, true};
inline constexpr SubcommandFlag kAll{"--all", "", "show every Raft group",
                                     set_true<&Options::shows_all_groups>, true};
inline constexpr SubcommandFlag kShard{"--shard", "NUMBER", "the shard; `seshat shards` lists them",
                                       read_number<&Options::leader_transfer_shard, 1, 1'000'000>,
                                       true};
inline constexpr SubcommandFlag kOnlyShards{"--shards", "",
                                            "recover only shards, and stay in the cluster",
                                            set_true<&Options::recovers_only_shards>, true};
inline constexpr SubcommandFlag kKeepDatabase0{
    "--keep-database-0", "", "keep database 0 in one shard, and divide the other databases",
    set_true<&Options::keeps_database_0_unsharded>};
inline constexpr SubcommandFlag kSlots{"--slots", "FIRST-LAST",
                                       "slots of database 0; CLUSTER KEYSLOT gives that of a key",
                                       read_text<&Options::slots_to_move>};
inline constexpr SubcommandFlag kDatabase{"--database", "NUMBER", "a whole database",
                                          read_text<&Options::database_to_move>};
inline constexpr SubcommandFlag kTo{"--to", "SHARD", "a shard that `seshat shards` lists, or new",
                                    read_text<&Options::target_shard>};
inline constexpr SubcommandFlag kCancel{
    "--cancel", "", "end the change that is under way; what has moved stays there",
    set_true<&Options::should_cancel_move>};
inline constexpr SubcommandFlag kEvery{
    "--every", "TIME", "make a backup each TIME, such as 30m, 1h or 1d; FILE is a directory",
    read_backup_interval};
inline constexpr SubcommandFlag kKeep{"--keep", "NUMBER",
                                      "with --every: delete older backups; default: --keep all",
                                      read_backups_to_keep};
inline constexpr SubcommandFlag kOnce{
    "--once", "", "with --every: make a backup if one is due, and end; for timers",
    set_true<&Options::runs_once>};
inline constexpr SubcommandFlag kWithoutSql{"--without-sql", "", "leave out the SQL database",
                                            set_true<&Options::omits_sql>};
inline constexpr SubcommandFlag kUntil{
    "--until", "TIME",
    "restore or verify the archived changes up to this time: latest,\n"
    "or for example '2027-01-31 14:05:00+01'",
    read_until};
inline constexpr SubcommandFlag kBefore{
    "--before", "CHANGE", "like --until, but stop just before a change that `seshat archive` lists",
    read_before};
inline constexpr SubcommandFlag kFeed{
    "--feed", "SIZE",
    "with --every: also archive each change of the keys; a feed that\n"
    "is off is turned on with this size, such as 1gb",
    read_feed_size};
inline constexpr SubcommandFlag kFlushes{"--flushes", "",
                                         "list the last FLUSHALL and FLUSHDB commands",
                                         set_true<&Options::finds_flushes>};
inline constexpr SubcommandFlag kKey{
    "--key", "KEY", "list the last changes of this key, in any database", read_key};
inline constexpr SubcommandFlag kArchive{
    "--archive", "DIR", "the archive of WAL; for --until, the default is that of --config",
    read_text<&Options::archive_flag>};
inline constexpr SubcommandFlag kDataDir{
    "--data-dir", "DIR", "the data directory of the new cluster's node; it must be empty",
    read_text<&Options::data_dir>};
inline constexpr SubcommandFlag kId{
    "--id", "ID", "with --data-dir: the id of that node; default: as in --config, or 1",
    read_number<&Options::node_id, 1, 1'000'000>};
inline constexpr SubcommandFlag kShards{
    "--shards", "NUMBER", "with --data-dir: how many shards; default: as in the backup, or 1",
    read_number<&Options::shard_count, 1, kMaxShards>};
inline constexpr SubcommandFlag kInto{"--into", "HOST:PORT", "any node of the running cluster",
                                      read_target};
inline constexpr SubcommandFlag kIntoDatabase{
    "--into", "HOST:PORT", "any node of the running cluster", read_target_and_database};
inline constexpr SubcommandFlag kSkipUnsupported{
    "--skip-unsupported", "", "leave out keys of types that Seshat lacks, and list them",
    set_true<&Options::should_skip_unsupported>};
inline constexpr SubcommandFlag kFollow{
    "--follow", "", "after the copy, apply the server's writes as a replica does",
    set_true<&Options::should_follow_source>};
inline constexpr SubcommandFlag kFinish{"--finish", "",
                                        "wait until --follow has applied all writes, and end it",
                                        set_true<&Options::should_finish_import>};
inline constexpr SubcommandFlag kVerify{
    "--verify", "", "only compare all keys of both sides; nothing may write to them",
    set_true<&Options::should_verify>};
inline constexpr SubcommandFlag kTlsCaFile{
    "--tls-ca-file", "FILE",
    "for rediss://: the authority of that server's certificate;\n"
    "default: those that this machine trusts",
    read_source_tls_file<&tls::PemFiles::ca_certificates>};
inline constexpr SubcommandFlag kTlsCertFile{
    "--tls-cert-file", "FILE", "for rediss://: our certificate, if that server requires one",
    read_source_tls_file<&tls::PemFiles::certificate>};
inline constexpr SubcommandFlag kTlsKeyFile{"--tls-key-file", "FILE", "its private key",
                                            read_source_tls_file<&tls::PemFiles::private_key>};

// These make the list of a subcommand's flags.
template <const SubcommandFlag&... kOwn>
inline constexpr std::array<const SubcommandFlag*, sizeof...(kOwn)> kOnly{&kOwn...};
template <const SubcommandFlag&... kOwn>
inline constexpr auto kWithLogin = kOnly<kOwn..., kConfig, kUser, kTls, kTimeout, kHelp>;
template <const SubcommandFlag&... kOwn>
inline constexpr auto kWithUsual = kWithLogin<kOwn..., kAddr, kJson>;

}  // namespace flags

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_FLAGS_HPP
