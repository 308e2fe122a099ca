// SPDX-License-Identifier: Apache-2.0
// seshat/config/keys.hpp - every setting with its type, default and range.
//
//   Config                       the values and defaults (config/values.hpp)
//   config::kSettingDefinitions  one row per setting: path, type, range, unit, flag and help text
//
// The table drives --help, the range checks, and the parsing of the TOML file, the environment and
// the flags. To add a setting, add a field to Config, a row to kSettingDefinitions, and a line to
// seshat.toml.example.
//
// Threads: a Config is a plain value.
// See:     config/rules.hpp for rules across settings, and config.hpp for how settings are read.
#ifndef SESHAT_CONFIG_KEYS_HPP
#define SESHAT_CONFIG_KEYS_HPP

#include <algorithm>
#include <array>
#include <concepts>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <tuple>
#include <type_traits>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/add_on.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/text.hpp"
#include "seshat/config/address.hpp"
#include "seshat/config/client_limits.hpp"
#include "seshat/config/key_event_classes.hpp"
#include "seshat/config/memory_budget.hpp"
#include "seshat/config/values.hpp"

namespace seshat {

namespace config {

// ---- Setting definitions ---------------------------------------------------------------------

using Members = std::vector<Config::Member>;
using DialOverrides = std::map<std::uint64_t, std::string>;

// The value of a setting. A choice, such as a log level, is stored as text. Integers are signed, so
// that the range check can report a negative input.
using Value = std::variant<std::int64_t, bool, std::string, Members, DialOverrides>;

enum class SettingType : std::uint8_t {
  kInteger,
  kBoolean,
  kText,
  kChoice,
  kListenAddress,  // host:port
  kDialAddress,    // host:port without a wildcard host
  kSizeOrPercent,  // a size or a percentage: "256mb", "5%"
  kOutputLimit,    // output buffer limits: "normal 256mb 64mb 60"
  kKeyEvents,      // letters of notify-keyspace-events: "KEA"
  kMembers,
  kDialOverrides,  // a table that maps each member's id to an alternative address
};

// The definition of one setting. `get` and `set` access the setting's field in a Config. `set`
// requires a valid value (see validation_error()).
struct SettingDefinition {
  std::string_view path;  // "section.name"
  SettingType type = SettingType::kText;
  std::int64_t min = 0;  // min and max are inclusive, and apply only to kInteger
  std::int64_t max = 0;
  std::string_view unit;
  std::span<const std::string_view> choices;  // the valid values of an enum setting
  bool may_be_empty = false;                  // whether "" is valid and means "not set"
  bool is_secret = false;                     // whether even CONFIG GET must hide the value
  std::string_view help_text;                 // description for --help
  std::string_view flag;  // a short flag in addition to --section.name; empty: none
  Value (*get)(const Config&) = nullptr;
  void (*set)(Config&, const Value&) = nullptr;

  [[nodiscard]] constexpr std::string_view section() const {
    return path.substr(0, path.find('.'));
  }
  [[nodiscard]] constexpr std::string_view name() const { return path.substr(path.find('.') + 1); }
  // Returns whether logs and error messages must hide the value. This includes
  // client.requirepass, which is not marked `is_secret` because CONFIG GET shows it, as in Redis.
  [[nodiscard]] constexpr bool is_hidden_in_messages() const {
    return is_secret || path == "client.requirepass";
  }
};

// Returns all settings, those of the add-ons last.
[[nodiscard]] std::span<const SettingDefinition> setting_definitions();

// Returns the names of all sections, in the order of seshat.toml.example.
[[nodiscard]] std::vector<std::string> section_names();

// Returns the setting with this path, or null if there is none.
[[nodiscard]] const SettingDefinition* find_setting(std::string_view path);

// Returns the name of a setting's environment variable, for example SESHAT_RAFT_LEASE_MS.
[[nodiscard]] std::string environment_variable_name(const SettingDefinition& setting);

// Describes the valid values of a setting, for example "an integer from 1 to 600000 (ms)".
[[nodiscard]] std::string describe_valid_values(const SettingDefinition& setting);

// Returns an error text ("must be ...") if `value` is invalid. Ids and addresses in
// lists are checked elsewhere.
[[nodiscard]] std::optional<std::string> validation_error(const SettingDefinition& setting,
                                                          const Value& value);

// Formats a value for messages: 290, true, "text", 1=host:port,2=host:port.
[[nodiscard]] std::string format_value(const Value& value);

// ---------------------------------------------------------------------------------------------
// The table
// ---------------------------------------------------------------------------------------------

// The values that an enum setting accepts, in the order of its enumerators.
template <std::size_t kCount>
using Choices = std::array<std::string_view, kCount>;
inline constexpr Choices<0> kNoChoices = {};
inline constexpr Choices<2> kProfileNames = {"default", "applications"};
inline constexpr Choices<2> kReadModes = {"lease", "read-index"};
inline constexpr Choices<2> kMovedReplyFormats = {"redis", "leader-id"};
inline constexpr Choices<3> kServerModes = {"cluster", "standalone", "replicated"};
inline constexpr Choices<3> kFollowerReadModes = {"linearizable", "stale", "off"};
inline constexpr Choices<2> kUnknownOutcomePolicies = {"error", "disconnect"};
inline constexpr Choices<2> kPipelineOrders = {"per_shard", "strict"};
inline constexpr Choices<3> kTlsClientAuthModes = {"no", "optional", "yes"};
inline constexpr Choices<4> kLogLevels = {"debug", "info", "warn", "error"};
inline constexpr Choices<2> kLogFormats = {"text", "json"};

template <class Type, class Tuple>
inline constexpr bool kIsInTuple = false;
template <class Type, class... Types>
inline constexpr bool kIsInTuple<Type, std::tuple<Types...>> = (std::same_as<Type, Types> || ...);

// Returns the section that contains a field, for example config.raft for &Config::Raft::lease_ms.
template <class Section, class Field>
constexpr auto& section_of_field(auto& config, Field Section::* /*field*/) {
  auto sections =
      std::tie(config.node, config.cluster, config.peer_tls, config.raft, config.client,
               config.admin, config.sql, config.log, config.trace, config.limits, config.storage);
  using Reference = std::conditional_t<std::is_const_v<std::remove_reference_t<decltype(config)>>,
                                       const Section&, Section&>;
  if constexpr (kIsInTuple<Reference, decltype(sections)>) {
    return std::get<Reference>(sections);
  } else {
    return config.template section<Section>();
  }
}

template <class Field>
constexpr SettingType setting_type_of() {
  if constexpr (std::is_enum_v<Field>) return SettingType::kChoice;
  if constexpr (std::same_as<Field, bool>) return SettingType::kBoolean;
  if constexpr (std::same_as<Field, Members>) return SettingType::kMembers;
  if constexpr (std::same_as<Field, DialOverrides>) return SettingType::kDialOverrides;
  return std::integral<Field> ? SettingType::kInteger : SettingType::kText;
}

// Defines a setting that is stored in the field `kField`. If the field is an enum, `kChoiceNames`
// lists the names of its values.
template <auto kField, const auto& kChoiceNames = kNoChoices,
          class Field = std::remove_cvref_t<
              decltype(section_of_field(std::declval<Config&>(), kField).*kField)>>
constexpr SettingDefinition define_setting(std::string_view path, std::string_view help_text,
                                           SettingType type = setting_type_of<Field>(),
                                           std::string_view flag = {}) {
  SettingDefinition setting;
  setting.path = path;
  setting.help_text = help_text;
  setting.type = type;
  setting.flag = flag;
  setting.choices = kChoiceNames;
  setting.get = [](const Config& config) -> Value {
    const Field& field = section_of_field(config, kField).*kField;
    if constexpr (std::is_enum_v<Field>) {
      return std::string(kChoiceNames[static_cast<std::size_t>(field)]);
    } else if constexpr (std::same_as<Field, std::uint64_t>) {
      return static_cast<std::int64_t>(field);
    } else {
      return field;
    }
  };
  setting.set = [](Config& config, const Value& value) {
    Field& field = section_of_field(config, kField).*kField;
    if constexpr (std::is_enum_v<Field>) {
      const auto found = std::ranges::find(kChoiceNames, std::get<std::string>(value));
      field = static_cast<Field>(found - kChoiceNames.begin());
    } else if constexpr (std::same_as<Field, std::uint64_t>) {
      field = static_cast<std::uint64_t>(std::get<std::int64_t>(value));
    } else {
      field = std::get<Field>(value);
    }
  };
  return setting;
}

// Defines an integer setting that is stored in `kField` and ranges from `min` to `max`.
template <auto kField>
constexpr SettingDefinition define_integer(std::string_view path, std::int64_t min,
                                           std::int64_t max, std::string_view unit,
                                           std::string_view help_text, std::string_view flag = {}) {
  SettingDefinition setting = define_setting<kField>(path, help_text, SettingType::kInteger, flag);
  setting.min = min;
  setting.max = max;
  setting.unit = unit;
  return setting;
}

// Defines a text setting that may be empty.
template <auto kField>
constexpr SettingDefinition define_optional_text(std::string_view path, std::string_view help_text,
                                                 SettingType type = SettingType::kText,
                                                 std::string_view flag = {}) {
  SettingDefinition setting = define_setting<kField>(path, help_text, type, flag);
  setting.may_be_empty = true;
  return setting;
}

template <auto kField>
constexpr SettingDefinition define_secret(std::string_view path, std::string_view help_text) {
  SettingDefinition setting = define_optional_text<kField>(path, help_text);
  setting.is_secret = true;
  return setting;
}

inline constexpr std::int64_t kMaxNodeId = std::numeric_limits<std::int64_t>::max();
inline constexpr std::int64_t kMaxThreads = 64;
inline constexpr std::int64_t kMaxDurationMs = 600'000;
inline constexpr std::int64_t kMebi = 1'048'576;

// The table of the core's settings, with their names, valid values, help texts and flags.
inline constexpr auto kSettingDefinitions = std::to_array<SettingDefinition>({
    define_integer<&Config::Node::id>("node.id", 1, kMaxNodeId, "",
                                      "the id of this node, unique in the cluster", "--id"),
    define_setting<&Config::Node::client_addr>("node.client_addr", "the address for Redis clients",
                                               SettingType::kListenAddress, "--client-addr"),
    define_optional_text<&Config::Node::internal_addr>(
        "node.internal_addr", "the address for other nodes", SettingType::kListenAddress,
        "--internal-addr"),
    define_setting<&Config::Node::data_dir>("node.data_dir",
                                            "the directory for all data of this node",
                                            SettingType::kText, "--data-dir"),
    define_optional_text<&Config::Node::advertise_addr>(
        "node.advertise_addr", "where other nodes connect, if not internal_addr",
        SettingType::kDialAddress, "--advertise-addr"),
    define_optional_text<&Config::Node::advertise_client_addr>(
        "node.advertise_client_addr", "where clients are redirected to, if not client_addr",
        SettingType::kDialAddress, "--advertise-client-addr"),
    define_integer<&Config::Node::threads>("node.threads", 1, kMaxThreads, "threads",
                                           "threads for client sockets; one also executes commands",
                                           "--threads"),
    define_setting<&Config::Node::parallel_apply>(
        "node.parallel_apply", "further threads apply the writes of several busy shards"),
    define_setting<&Config::Node::profile, kProfileNames>(
        "node.profile", "larger keys and values, and each node is a standalone server"),
    define_optional_text<&Config::Node::zone>("node.zone",
                                              "the replicas of a shard go to different zones"),
    define_integer<&Config::Node::leader_priority>("node.leader_priority", 1, 100, "",
                                                   "nodes with a higher one lead, while they can"),
    define_setting<&Config::Cluster::bootstrap>(
        "cluster.bootstrap", "create a cluster of initial_members; false to join one"),
    define_setting<&Config::Cluster::initial_members>("cluster.initial_members",
                                                      "the members of a new cluster"),
    define_integer<&Config::Cluster::replication_factor>(
        "cluster.replication_factor", 1, 9, "", "copies of each of many shards, an odd number"),
    define_integer<&Config::Cluster::shards>(
        "cluster.shards", 1, 32, "", "Raft groups for the keys of a new cluster", "--shards"),
    define_optional_text<&Config::Cluster::join_addr>("cluster.join_addr",
                                                      "a member of the cluster to join",
                                                      SettingType::kDialAddress, "--join"),
    define_setting<&Config::Cluster::auto_join>(
        "cluster.auto_join", "an empty node creates or joins a cluster, or replaces itself"),
    define_setting<&Config::Cluster::auto_promote>(
        "cluster.auto_promote", "a node that joined becomes a voter when it has caught up"),
    define_setting<&Config::Cluster::auto_upgrade>(
        "cluster.auto_upgrade", "the cluster's version rises when all nodes are upgraded"),
    define_integer<&Config::Cluster::replace_after_secs>(
        "cluster.replace_after_secs", 0, 31'536'000, "seconds",
        "replace the replicas of a dead node after this"),
    define_integer<&Config::Cluster::move_mb_per_sec>(
        "cluster.move_mb_per_sec", 0, kMebi, "MB/s",
        "speed of moving keys; 0: adapt it to the clients"),
    define_setting<&Config::Cluster::dial>("cluster.dial",
                                           "other addresses for members, used only by this node"),
    define_secret<&Config::Cluster::secret>(
        "cluster.secret", "a secret that all nodes share; it turns on TLS between them"),
    define_optional_text<&Config::Cluster::secret_file>("cluster.secret_file",
                                                        "a file that contains the secret"),
    define_setting<&Config::Cluster::private_network>(
        "cluster.private_network", "only nodes can reach the peer port: it needs no secret"),
    define_optional_text<&Config::PeerTls::cert_file>(
        "peer_tls.cert_file", "this node's certificate for other nodes (PEM)"),
    define_optional_text<&Config::PeerTls::key_file>("peer_tls.key_file", "its private key (PEM)"),
    define_optional_text<&Config::PeerTls::ca_file>(
        "peer_tls.ca_file", "the authority that signs the certificates of nodes (PEM)"),
    define_optional_text<&Config::PeerTls::server_name>(
        "peer_tls.server_name", "the name in the certificates of all nodes, if not their host"),
    define_setting<&Config::PeerTls::transition>(
        "peer_tls.transition", "also accept nodes with only the secret, or only a certificate"),
    define_integer<&Config::Raft::heartbeat_interval_ms>("raft.heartbeat_interval_ms", 1,
                                                         kMaxDurationMs, "ms",
                                                         "how often the leader sends heartbeats"),
    define_integer<&Config::Raft::election_timeout_min_ms>(
        "raft.election_timeout_min_ms", 1, kMaxDurationMs, "ms",
        "time without a leader before an election, minimum"),
    define_integer<&Config::Raft::election_timeout_max_ms>(
        "raft.election_timeout_max_ms", 1, kMaxDurationMs, "ms",
        "time without a leader before an election, maximum"),
    define_integer<&Config::Raft::vote_withhold_ms>(
        "raft.vote_withhold_ms", 1, kMaxDurationMs,
        "ms", "how long after a leader's message to vote for no other node"),
    define_integer<&Config::Raft::lease_ms>("raft.lease_ms", 1, kMaxDurationMs, "ms",
                                            "how long a leader may read alone after a heartbeat"),
    define_setting<&Config::Raft::read_mode, kReadModes>("raft.read_mode",
                                                         "how a leader makes reads linearizable"),
    define_integer<&Config::Raft::snapshot_interval_entries>("raft.snapshot_interval_entries", 1,
                                                             1'000'000'000, "entries",
                                                             "log entries between compactions"),
    define_integer<&Config::Raft::snapshot_interval_bytes>("raft.snapshot_interval_bytes",
                                                           1'000'000, 1'000'000'000'000, "bytes",
                                                           "log size between compactions"),
    define_integer<&Config::Raft::max_log_size_bytes>("raft.max_log_size_bytes", 1'000'000,
                                                      1'000'000'000'000, "bytes",
                                                      "log size kept for members that are behind"),
    define_integer<&Config::Raft::snapshot_max_mb_per_sec>(
        "raft.snapshot_max_mb_per_sec", 0, kMebi, "MB/s",
        "speed of sending a snapshot to one member; 0: no limit"),
    define_setting<&Config::Client::moved, kMovedReplyFormats>(
        "client.moved", "what MOVED contains: the address or the id of the leader"),
    define_setting<&Config::Client::mode, kServerModes>("client.mode",
                                                        "the kind of Redis server at client_addr"),
    define_integer<&Config::Client::cluster_port_offset>(
        "client.cluster_port_offset", 0, 65534, "",
        "the client port plus this is a Redis Cluster; 0: none"),
    define_integer<&Config::Client::sentinel_port_offset>(
        "client.sentinel_port_offset", 0, 65534, "",
        "the client port plus this is a Redis Sentinel; 0: none"),
    define_setting<&Config::Client::follower_reads, kFollowerReadModes>(
        "client.follower_reads", "reads on a follower after READONLY"),
    define_setting<&Config::Client::on_unknown_outcome, kUnknownOutcomePolicies>(
        "client.on_unknown_outcome", "what clients get if a write may or may not have committed"),
    define_setting<&Config::Client::pipeline_order, kPipelineOrders>(
        "client.pipeline_order", "whether pipelined requests to different shards keep their order"),
    define_setting<&Config::Client::master_names>("client.master_names",
                                                  "the masters that SENTINEL MASTERS lists"),
    define_optional_text<&Config::Client::requirepass>("client.requirepass",
                                                       "the password for clients"),
    define_optional_text<&Config::Client::acl_file>("client.acl_file",
                                                    "a file with users of this node alone"),
    define_setting<&Config::Client::protected_mode>(
        "client.protected_mode", "without a password, serve only clients on this machine"),
    define_integer<&Config::Client::databases>("client.databases", 1, 1024, "",
                                               "how many databases clients can select"),
    define_integer<&Config::Client::timeout>(
        "client.timeout", 0, 2'147'483'647, "s",
        "disconnect clients that are idle for this long; 0: never"),
    define_integer<&Config::Client::slowlog_slower_than_us>(
        "client.slowlog_slower_than_us", -1, 1'000'000'000'000, "us",
        "SLOWLOG lists commands that take this long; -1: none"),
    define_integer<&Config::Client::slowlog_max_entries>(
        "client.slowlog_max_entries", 0, kMebi, "entries", "how many commands SLOWLOG keeps"),
    define_integer<&Config::Client::latency_monitor_threshold_ms>(
        "client.latency_monitor_threshold_ms", 0, kMaxDurationMs, "ms",
        "LATENCY lists events that take this long; 0: none"),
    define_optional_text<&Config::Client::notify_keyspace_events>(
        "client.notify_keyspace_events", "changes of keys to publish, as in Redis",
        SettingType::kKeyEvents),
    define_integer<&Config::Client::tls_port>("client.tls_port", 0, 65535, "",
                                              "port for TLS, on the host of client_addr; 0: none"),
    define_setting<&Config::Client::tls_only>(
        "client.tls_only", "clients must use TLS: close the port of client_addr"),
    define_optional_text<&Config::Client::tls_cert_file>(
        "client.tls_cert_file", "this node's certificate for clients (PEM)"),
    define_optional_text<&Config::Client::tls_key_file>("client.tls_key_file",
                                                        "its private key (PEM)"),
    define_optional_text<&Config::Client::tls_ca_file>(
        "client.tls_ca_file", "the authority that signs client certificates (PEM)"),
    define_setting<&Config::Client::tls_auth_clients, kTlsClientAuthModes>(
        "client.tls_auth_clients", "whether clients need a certificate"),
    define_integer<&Config::Client::tls_advertise_port>(
        "client.tls_advertise_port", 0, 65535, "",
        "the TLS port that clients are redirected to; 0: tls_port"),
    define_setting<&Config::Log::level, kLogLevels>("log.level", "the lowest level that is logged",
                                                    SettingType::kChoice, "--log-level"),
    define_setting<&Config::Log::format, kLogFormats>("log.format", "the format of log lines"),
    define_integer<&Config::Trace::one_in>("trace.one_in", 0, 1'000'000'000, "requests",
                                           "trace one of this many requests; 0: none"),
    define_integer<&Config::Trace::slower_than_ms>("trace.slower_than_ms", 0, kMaxDurationMs, "ms",
                                                   "trace requests that take this long; 0: none"),
    define_integer<&Config::Limits::max_key_size_bytes>("limits.max_key_size_bytes", 1, 65535,
                                                        "bytes", "the longest key"),
    define_integer<&Config::Limits::max_value_size_bytes>(
        "limits.max_value_size_bytes", 1, 512 * kMebi, "bytes", "the longest value"),
    define_integer<&Config::Limits::max_request_size_bytes>(
        "limits.max_request_size_bytes", 1024, 1024 * kMebi, "bytes",
        "the longest request, and the largest MULTI queue"),
    define_integer<&Config::Limits::max_steps_per_write>(
        "limits.max_steps_per_write", 10'000'000, 100'000'000'000, "steps",
        "the work of one write, transaction or script"),
    define_integer<&Config::Limits::max_memory_per_write_mb>(
        "limits.max_memory_per_write_mb", 0, 1024, "MB",
        "the memory of one write, transaction or script; 0: automatic"),
    define_integer<&Config::Limits::max_concurrent_client_connections>(
        "limits.max_concurrent_client_connections", 1, 1'000'000, "connections",
        "the number of connected clients"),
    define_optional_text<&Config::Limits::maxmemory_clients>(
        "limits.maxmemory_clients", "memory for data of all clients", SettingType::kSizeOrPercent),
    define_setting<&Config::Limits::client_output_buffer_limit>("limits.client_output_buffer_limit",
                                                                "what may wait for one client",
                                                                SettingType::kOutputLimit),
    define_integer<&Config::Limits::min_free_disk_mb>(
        "limits.min_free_disk_mb", 0, kMebi, "MB",
        "with less free disk space, refuse writes that add data"),
    define_integer<&Config::Limits::request_timeout_secs>("limits.request_timeout_secs", 1, 3600,
                                                          "s", "a request fails after this time"),
    define_integer<&Config::Limits::raft_rpc_timeout_secs>(
        "limits.raft_rpc_timeout_secs", 1, 3600, "s",
        "a call to another node fails after this time"),
    define_integer<&Config::Storage::memory_mb>(
        "storage.memory_mb", static_cast<std::int64_t>(kMinMemoryMb),
        static_cast<std::int64_t>(kMaxMemoryMb), "MB", "memory for the whole process"),
});

// ---------------------------------------------------------------------------------------------
// Bodies: the table
// ---------------------------------------------------------------------------------------------

inline std::span<const SettingDefinition> setting_definitions() {
  static const std::vector<SettingDefinition> kAll = [] {
    std::vector<SettingDefinition> all(kSettingDefinitions.begin(), kSettingDefinitions.end());
    for (const AddOn& add_on : installed_add_ons())
      all.insert(all.end(), add_on.settings.begin(), add_on.settings.end());
    return all;
  }();
  return kAll;
}

inline std::vector<std::string> section_names() {
  std::vector<std::string> names;
  for (const SettingDefinition& setting : setting_definitions()) {
    if (std::ranges::count(names, setting.section()) == 0) names.emplace_back(setting.section());
  }
  return names;
}

inline const SettingDefinition* find_setting(std::string_view path) {
  const auto found = std::ranges::find(setting_definitions(), path, &SettingDefinition::path);
  return found == setting_definitions().end() ? nullptr : &*found;
}

inline std::string environment_variable_name(const SettingDefinition& setting) {
  std::string name = "SESHAT_" + to_upper(setting.path);
  std::ranges::replace(name, '.', '_');
  return name;
}

// Descriptions of valid values, by SettingType. The entries for kInteger and kChoice are empty,
// because describe_valid_values() generates them.
inline constexpr std::array<std::string_view, 11> kValidValueDescriptions = {
    "",
    "true or false",
    "a non-empty text",
    "",
    "host:port, such as 127.0.0.1:6379 or [::1]:6379",
    "host:port, but not 0.0.0.0 or [::]",
    "a size such as 256mb, or 10% of storage.memory_mb",
    "limits such as normal 256mb 64mb 60 pubsub 32mb 8mb 60",
    "letters of Ag$lshzxeKEtmdn, such as KEA",
    "a list such as [{id = 1, addr = \"host:port\"}]",
    "a table such as {2 = \"host:port\"}"};

// Lists the choices of a setting for a message, for example: "lease" or "read-index".
[[nodiscard]] inline std::string format_choices(const SettingDefinition& setting) {
  std::string choices_text;
  for (const std::string_view choice : setting.choices) {
    if (!choices_text.empty()) choices_text += " or ";
    append_json_string(choices_text, choice);
  }
  return choices_text;
}

inline std::string describe_valid_values(const SettingDefinition& setting) {
  if (setting.type == SettingType::kChoice) return format_choices(setting);
  if (setting.type != SettingType::kInteger) {
    return std::string(kValidValueDescriptions.at(static_cast<std::size_t>(setting.type)));
  }
  const std::string range =
      "an integer from " + std::to_string(setting.min) + " to " + std::to_string(setting.max);
  return setting.unit.empty() ? range : range + " (" + std::string(setting.unit) + ")";
}

namespace detail {

[[nodiscard]] inline bool is_valid_address(SettingType type, std::string_view text) {
  const std::optional<HostPort> address = split_host_port(text);
  return address && (type != SettingType::kDialAddress || !is_wildcard_host(address->host));
}

// Returns why `text` is invalid for a setting that is stored as text, or nullopt if it is valid.
[[nodiscard]] inline std::optional<std::string> text_validation_error(
    const SettingDefinition& setting, std::string_view text) {
  if (text.empty() && setting.may_be_empty) return std::nullopt;
  bool is_valid = !text.empty();
  if (setting.type == SettingType::kListenAddress || setting.type == SettingType::kDialAddress) {
    is_valid = is_valid_address(setting.type, text);
  } else if (setting.type == SettingType::kSizeOrPercent) {
    is_valid = parse_size_or_percent(text, 0).has_value();
  } else if (setting.type == SettingType::kOutputLimit) {
    is_valid = parse_output_limits(text).has_value();
  } else if (setting.type == SettingType::kKeyEvents) {
    is_valid = parse_key_event_classes(text).has_value();
  } else if (setting.type == SettingType::kChoice) {
    is_valid = std::ranges::find(setting.choices, text) != setting.choices.end();
  }
  return is_valid ? std::nullopt : std::optional("must be " + describe_valid_values(setting));
}

}  // namespace detail

inline std::optional<std::string> validation_error(const SettingDefinition& setting,
                                                   const Value& value) {
  const Value default_value = setting.get(Config{});
  if (value.index() != default_value.index()) return "must be " + describe_valid_values(setting);
  if (const auto* number = std::get_if<std::int64_t>(&value)) {
    if (*number < setting.min || *number > setting.max)
      return "must be " + describe_valid_values(setting);
  }
  if (const auto* text = std::get_if<std::string>(&value))
    return detail::text_validation_error(setting, *text);
  return std::nullopt;
}

namespace detail {

[[nodiscard]] inline std::string format_id_address_list(const auto& entries, const auto& get_id,
                                                        const auto& get_address) {
  std::string text;
  for (const auto& entry : entries) {
    if (!text.empty()) text += ',';
    text += std::to_string(get_id(entry)) + "=" + get_address(entry);
  }
  return text;
}

}  // namespace detail

inline std::string format_value(const Value& value) {
  if (const auto* number = std::get_if<std::int64_t>(&value)) return std::to_string(*number);
  if (const auto* boolean = std::get_if<bool>(&value)) return *boolean ? "true" : "false";
  if (const auto* text = std::get_if<std::string>(&value)) {
    std::string quoted;
    append_json_string(quoted, *text);
    return quoted;
  }
  if (const auto* members = std::get_if<Members>(&value)) {
    return detail::format_id_address_list(
        *members, [](const auto& member) { return member.id; },
        [](const auto& member) { return member.addr; });
  }
  return detail::format_id_address_list(
      std::get<DialOverrides>(value), [](const auto& dial_override) { return dial_override.first; },
      [](const auto& dial_override) { return dial_override.second; });
}

}  // namespace config

}  // namespace seshat

#endif  // SESHAT_CONFIG_KEYS_HPP
