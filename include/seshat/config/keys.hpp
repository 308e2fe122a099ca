// SPDX-License-Identifier: Apache-2.0
// seshat/config/keys.hpp - every setting with its type, default and range.
//
//   Config           the values, grouped like the sections of seshat.toml, with their defaults
//   config::kKeys    one row per setting: path, type, range, unit, flag, description; used for the
//                    TOML file, the environment, the flags, --help and the range checks
//
// To add a setting, add a field to Config, a row to kKeys, and a line to seshat.toml.example.
//
// Threads: a Config is a plain value, and does not change after the start.
// See:     config/rules.hpp for rules between settings, config.hpp for reading them.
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
#include <thread>
#include <tuple>
#include <type_traits>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/base/log.hpp"
#include "seshat/base/text.hpp"
#include "seshat/config/address.hpp"
#include "seshat/config/client_limits.hpp"
#include "seshat/config/key_event_classes.hpp"
#include "seshat/config/memory_shares.hpp"
#include "seshat/config/profile.hpp"

namespace seshat {

// Returns the default of node.threads. One thread executes all commands, and it can rarely keep
// more than three I/O threads busy. A machine with two cores gets one thread, because the storage
// and network threads already use both cores (docs/concurrency.md).
[[nodiscard]] inline std::uint64_t default_threads() {
  const unsigned cores = std::thread::hardware_concurrency();
  return cores <= 2 ? 1 : std::min(cores, 4U);
}

inline constexpr std::uint32_t kDefaultLeaderPriority = 50;

struct Config {
  // A preset of default settings (config/profile.hpp).
  enum class Profile : std::uint8_t { kDefault, kApplications };
  enum class ReadMode : std::uint8_t { kLease, kReadIndex };
  enum class Moved : std::uint8_t { kRedis, kLeaderId };  // format of MOVED replies
  enum class Mode : std::uint8_t { kAuto, kCluster };     // kCluster: never report "standalone"
  enum class OnFollower : std::uint8_t {
    kRedirect,
    kForward,
    kAuto,  // Redirects cluster-aware clients, and forwards the requests of all other clients
  };
  enum class FollowerReads : std::uint8_t { kLinearizable, kStale, kOff };
  enum class OnUnknownOutcome : std::uint8_t { kError, kDisconnect };
  enum class TlsAuthClients : std::uint8_t { kNo, kOptional, kYes };
  enum class SqlTls : std::uint8_t { kNo, kOptional, kRequired };
  // The log level of one component. kDefault means that the setting log.level applies.
  enum class PartLevel : std::uint8_t { kDefault, kDebug, kInfo, kWarn, kError };

  struct Member {
    std::uint64_t id = 0;
    std::string addr;  // host:port at which other nodes reach this member
    friend bool operator==(const Member&, const Member&) = default;
  };

  struct Node {
    std::uint64_t id = 1;
    std::string client_addr = "127.0.0.1:6379";
    std::string internal_addr;  // address on which to listen for peers; empty: do not listen
    std::string data_dir = "./seshat-data";
    std::string advertise_addr;         // address that peers dial; empty: not listening
    std::string advertise_client_addr;  // address for client redirects; always set after loading
    std::uint64_t threads = default_threads();
    Profile profile = Profile::kDefault;  // a preset of defaults (config/profile.hpp)
    std::string zone;  // failure domain, such as a rack; empty: a zone of its own
    std::uint64_t leader_priority = kDefaultLeaderPriority;
    // Whether advertise_addr was derived from the host name. Users can't set this field.
    bool has_guessed_addr = false;
    friend bool operator==(const Node&, const Node&) = default;
  } node;

  struct Cluster {
    bool bootstrap = true;                 // whether to create a cluster instead of joining one
    std::vector<Member> initial_members;   // members of a new cluster; may be empty
    std::uint64_t replication_factor = 3;  // replicas of each shard, at most one per node
    std::uint64_t shards = 1;              // number of shards of a new cluster
    std::string join_addr;                 // a member of the cluster to join; empty: do not join
    bool auto_join = false;  // a node without data chooses to create or join a cluster
    bool auto_promote = true;
    bool auto_upgrade = true;
    std::uint64_t replace_after_secs = 0;  // wait before replacing a dead node's replicas; 0: never
    std::uint64_t move_mb_per_sec = 0;     // speed of moving keys between shards; 0: adaptive
    std::map<std::uint64_t, std::string> dial;  // local overrides of member addresses, by id
    std::string secret;                         // authenticates nodes; see also secret_file
    std::string secret_file;                    // file with the shared secrets, one per line
    bool private_network = false;
    friend bool operator==(const Cluster&, const Cluster&) = default;
  } cluster;

  // TLS between nodes. Either all three files are set, or none.
  struct PeerTls {
    std::string cert_file;
    std::string key_file;
    std::string ca_file;
    std::string server_name;  // name in every node's certificate; empty: the dialed host
    friend bool operator==(const PeerTls&, const PeerTls&) = default;
  } peer_tls;

  struct Raft {
    std::uint64_t heartbeat_interval_ms = 100;
    std::uint64_t election_timeout_min_ms = 500;
    std::uint64_t election_timeout_max_ms = 1000;
    std::uint64_t vote_withhold_ms = 300;
    std::uint64_t lease_ms = 250;
    ReadMode read_mode = ReadMode::kLease;
    std::uint64_t snapshot_interval_entries = 10000;
    std::uint64_t snapshot_interval_bytes = 100000000;
    std::uint64_t max_log_size_bytes = 500000000;
    std::uint64_t snapshot_max_mb_per_sec = 0;  // 0: no limit
    friend bool operator==(const Raft&, const Raft&) = default;
  } raft;

  struct Client {
    Moved moved = Moved::kRedis;
    OnFollower on_follower = OnFollower::kRedirect;
    Mode mode = Mode::kAuto;
    FollowerReads follower_reads = FollowerReads::kLinearizable;
    OnUnknownOutcome on_unknown_outcome = OnUnknownOutcome::kError;
    std::string master_names = "mymaster";  // masters that SENTINEL lists, separated by commas
    std::string requirepass;                // empty: no password
    std::string acl_file;                   // file with ACL users of this node only; empty: none
    bool protected_mode = true;
    std::uint64_t databases = 16;                 // number of databases that clients can select
    std::uint64_t timeout = 0;                    // idle timeout in seconds; 0: none
    std::int64_t slowlog_slower_than_us = 10000;  // negative: SLOWLOG is off
    std::uint64_t slowlog_max_entries = 128;
    std::uint64_t latency_monitor_threshold_ms = 0;  // 0: LATENCY records no events
    std::string notify_keyspace_events;              // empty: no notifications are published
    std::uint64_t tls_port = 0;                      // TLS port on client_addr's host; 0: no TLS
    bool tls_only = false;                           // if true, the plaintext port stays closed
    std::string tls_cert_file;
    std::string tls_key_file;
    std::string tls_ca_file;
    TlsAuthClients tls_auth_clients = TlsAuthClients::kYes;
    std::uint64_t tls_advertise_port = 0;  // TLS port in MOVED replies; 0: tls_port
    friend bool operator==(const Client&, const Client&) = default;
  } client;

  struct Admin {
    std::string http_addr = "127.0.0.1:9090";  // empty: no HTTP endpoint
    std::string advertise_http_addr;           // address for browsers; by default from http_addr
    bool tls = false;                          // serve HTTPS with client.tls_cert_file
    std::string page_addr;  // another server of the live page; it may read /events
    // Whether the user has set http_addr or advertise_http_addr. This field is not a setting.
    bool has_explicit_addr = false;

    // Returns whether the HTTP endpoint may use the next free port if its own is taken.
    [[nodiscard]] bool may_change_port() const {
      return !has_explicit_addr && http_addr == Admin().http_addr;
    }
    friend bool operator==(const Admin& a, const Admin& b) {
      return a.http_addr == b.http_addr && a.advertise_http_addr == b.advertise_http_addr &&
             a.tls == b.tls && a.page_addr == b.page_addr;
    }
  } admin;

  struct Sql {
    bool enabled = false;
    std::string addr = "127.0.0.1:5432";
    std::string replica_addr;  // address for reading this node's PostgreSQL; empty: none
    // Whether SQL clients may or must use TLS. The certificate and key come from
    // client.tls_cert_file and client.tls_key_file.
    SqlTls tls = SqlTls::kNo;
    std::uint64_t max_connections = 100;
    std::uint64_t max_replica_delay_ms = 1000;
    std::string archive_dir;   // directory that archives PostgreSQL's WAL; empty: no archive
    std::string postgres_dir;  // directory of PostgreSQL's programs; empty: search for it
    // The OS user that runs PostgreSQL. If empty, "postgres" is tried first, and then "nobody".
    std::string user;
    std::string settings;      // PostgreSQL settings, as "name = value; name = value"
    bool is_restored = false;  // whether `seshat restore` supplies the SQL data; not a setting
    friend bool operator==(const Sql&, const Sql&) = default;
  } sql;

  struct Log {
    LogLevel level = LogLevel::kInfo;
    LogFormat format = LogFormat::kText;
    // The log levels of individual components. A component set to kDefault uses `level` above.
    PartLevel server_level = PartLevel::kDefault;
    PartLevel node_level = PartLevel::kDefault;
    PartLevel cluster_level = PartLevel::kDefault;
    PartLevel peer_level = PartLevel::kDefault;
    friend bool operator==(const Log&, const Log&) = default;
  } log;

  struct Trace {
    std::uint64_t one_in = 0;          // trace one in this many requests; 0: none
    std::uint64_t slower_than_ms = 0;  // trace requests that take this long; 0: off
    std::string otlp_addr;             // OpenTelemetry collector; empty: no export
    friend bool operator==(const Trace&, const Trace&) = default;
  } trace;

  struct Limits {
    std::uint64_t max_key_size_bytes = 256;
    std::uint64_t max_value_size_bytes = 65536;
    std::uint64_t max_request_size_bytes = 8388608;
    // Whether max_request_size_bytes was derived from this node's memory. This is not a setting.
    bool has_automatic_request_size = false;
    std::uint64_t max_steps_per_write = 30'000'000;
    std::uint64_t max_memory_per_write_mb = 0;  // 0: derived from storage.memory_mb
    std::uint64_t max_concurrent_client_connections = 10000;
    std::string maxmemory_clients;  // memory for all clients; empty: 1/8 of storage.memory_mb
    std::string client_output_buffer_limit = "normal 256mb 0 0 pubsub 32mb 8mb 60";
    std::uint64_t min_free_disk_mb = 512;
    std::uint64_t max_memory_per_raft_log_mb = memory_shares(default_memory_mb()).raft_log_mb;
    std::uint64_t request_timeout_secs = 30;
    std::uint64_t raft_rpc_timeout_secs = 5;
    friend bool operator==(const Limits&, const Limits&) = default;
  } limits;

  struct Storage {
    // Memory for the whole process. It sets the defaults of the cache sizes and the log's memory.
    std::uint64_t memory_mb = default_memory_mb();
    std::uint64_t row_cache_mb = memory_shares(memory_mb).row_cache_mb;
    std::uint64_t block_cache_mb = memory_shares(memory_mb).block_cache_mb;
    friend bool operator==(const Storage&, const Storage&) = default;
  } storage;

  // Returns whether this node opens a port for other nodes. A single-node cluster may open it too,
  // so that new nodes can join.
  [[nodiscard]] bool listens_for_peers() const { return !node.internal_addr.empty(); }
  // Returns the request size that all nodes accept, even those with less memory or older releases.
  [[nodiscard]] std::uint64_t common_request_bytes() const {
    if (!limits.has_automatic_request_size) return limits.max_request_size_bytes;
    return std::max(config::kMinApplicationRequestBytes, limits.max_value_size_bytes);
  }
  // Returns whether nodes use TLS with each other.
  [[nodiscard]] bool has_peer_tls() const { return !peer_tls.cert_file.empty(); }
  // Returns whether the Redis or HTTP port uses TLS, so that client.tls_auth_clients applies.
  [[nodiscard]] bool has_redis_or_http_tls() const { return client.tls_port != 0 || admin.tls; }
  [[nodiscard]] bool has_sql_tls() const { return sql.enabled && sql.tls != SqlTls::kNo; }
  [[nodiscard]] bool has_secret() const {
    return !cluster.secret.empty() || !cluster.secret_file.empty();
  }
  // Returns whether this node is configured to join an existing cluster on its first start.
  [[nodiscard]] bool joins() const { return !cluster.join_addr.empty(); }

  friend bool operator==(const Config&, const Config&) = default;
};

// The prefix of the connection names that Seshat's own tools use.
inline constexpr std::string_view kToolClientNamePrefix = "seshat-";

// Whether this build has the HTTP endpoint of admin.http_addr.
#ifdef SESHAT_WITH_HTTP
inline constexpr bool kHasHttp = true;
#else
inline constexpr bool kHasHttp = false;
#endif

namespace config {

// ---- The key table ---------------------------------------------------------------------------

using Members = std::vector<Config::Member>;
using DialOverrides = std::map<std::uint64_t, std::string>;

// The value of a setting. An enum value is stored as its name. Integers are signed, so that -1 is
// reported as out of range.
using Value = std::variant<std::int64_t, bool, std::string, Members, DialOverrides>;

// The type of a setting's value.
enum class KeyType : std::uint8_t {
  kInteger,
  kBoolean,
  kText,
  kChoice,
  kListenAddress,  // host:port
  kDialAddress,    // host:port without a wildcard host
  kMemoryShare,    // a size or a percentage: "256mb", "5%"
  kOutputLimit,    // output buffer limits: "normal 256mb 64mb 60"
  kKeyEvents,      // letters of notify-keyspace-events: "KEA"
  kMembers,
  kDial,  // a table from member id to the address to connect to
};

// The definition of one setting. `get` and `set` access the setting's field in a Config. `set`
// requires a valid value (see why_invalid()).
struct Key {
  std::string_view path;  // "section.name"
  KeyType type = KeyType::kText;
  std::int64_t min = 0;  // min and max are inclusive, and apply only to kInteger
  std::int64_t max = 0;
  std::string_view unit;
  std::span<const std::string_view> choices;  // the valid values of an enum setting
  bool may_be_empty = false;                  // whether "" is valid and means "not set"
  bool is_secret = false;                     // whether output must hide the value
  std::string_view comment;                   // description for --help
  std::string_view flag;  // a short flag in addition to --section.name; empty: none
  Value (*get)(const Config&) = nullptr;
  void (*set)(Config&, const Value&) = nullptr;

  [[nodiscard]] constexpr std::string_view section() const {
    return path.substr(0, path.find('.'));
  }
  [[nodiscard]] constexpr std::string_view name() const { return path.substr(path.find('.') + 1); }
};

// Returns all settings, in the order of seshat.toml.example.
[[nodiscard]] std::span<const Key> keys();

// Returns the names of all sections, in the order of seshat.toml.example.
[[nodiscard]] std::vector<std::string> sections();

// Returns the setting with this path, or null if there is none.
[[nodiscard]] const Key* find_key(std::string_view path);

// Returns the name of a setting's environment variable, for example SESHAT_RAFT_LEASE_MS.
[[nodiscard]] std::string environment_name(const Key& key);

// Describes the valid values of a setting, for example "an integer from 1 to 600000 (ms)".
[[nodiscard]] std::string valid_values_text(const Key& key);

// Returns why `value` is invalid, as "must be ...", or nothing if it is valid. Ids and addresses in
// lists are checked elsewhere.
[[nodiscard]] std::optional<std::string> why_invalid(const Key& key, const Value& value);

// Formats a value for messages: 290, true, "text", 1=host:port,2=host:port.
[[nodiscard]] std::string show(const Value& value);

// ---------------------------------------------------------------------------------------------
// The table
// ---------------------------------------------------------------------------------------------

// The values that an enum setting accepts, in the order of its enumerators.
template <std::size_t kCount>
using Choices = std::array<std::string_view, kCount>;
inline constexpr Choices<0> kNoChoices = {};
inline constexpr Choices<2> kProfiles = {"default", "applications"};
inline constexpr Choices<2> kReadModes = {"lease", "read-index"};
inline constexpr Choices<2> kMovedFormats = {"redis", "leader-id"};
inline constexpr Choices<2> kClientModes = {"auto", "cluster"};
inline constexpr Choices<3> kOnFollower = {"redirect", "forward", "auto"};
inline constexpr Choices<3> kFollowerReads = {"linearizable", "stale", "off"};
inline constexpr Choices<2> kOnUnknownOutcome = {"error", "disconnect"};
inline constexpr Choices<3> kTlsAuthClients = {"no", "optional", "yes"};
inline constexpr Choices<3> kSqlTls = {"no", "optional", "required"};
inline constexpr Choices<4> kLogLevels = {"debug", "info", "warn", "error"};
inline constexpr Choices<5> kComponentLogLevels = {"default", "debug", "info", "warn", "error"};
inline constexpr Choices<2> kLogFormats = {"text", "json"};

// Returns the section that contains a field, for example config.raft for &Config::Raft::lease_ms.
template <class Section, class Field>
constexpr auto& section_of(auto& config, Field Section::* /*field*/) {
  auto sections =
      std::tie(config.node, config.cluster, config.peer_tls, config.raft, config.client,
               config.admin, config.sql, config.log, config.trace, config.limits, config.storage);
  if constexpr (std::is_const_v<std::remove_reference_t<decltype(config)>>) {
    return std::get<const Section&>(sections);
  } else {
    return std::get<Section&>(sections);
  }
}

template <class Field>
constexpr KeyType type_of() {
  if constexpr (std::is_enum_v<Field>) return KeyType::kChoice;
  if constexpr (std::same_as<Field, bool>) return KeyType::kBoolean;
  if constexpr (std::same_as<Field, Members>) return KeyType::kMembers;
  if constexpr (std::same_as<Field, DialOverrides>) return KeyType::kDial;
  return std::integral<Field> ? KeyType::kInteger : KeyType::kText;
}

// Defines a setting that is stored in the field `kField`. `kNames` names the values of an enum.
template <auto kField, const auto& kNames = kNoChoices,
          class Field =
              std::remove_cvref_t<decltype(section_of(std::declval<Config&>(), kField).*kField)>>
constexpr Key row(std::string_view path, std::string_view comment, KeyType type = type_of<Field>(),
                  std::string_view flag = {}) {
  Key key;
  key.path = path;
  key.comment = comment;
  key.type = type;
  key.flag = flag;
  key.choices = kNames;
  key.get = [](const Config& config) -> Value {
    const Field& field = section_of(config, kField).*kField;
    if constexpr (std::is_enum_v<Field>) {
      return std::string(kNames[static_cast<std::size_t>(field)]);
    } else if constexpr (std::same_as<Field, std::uint64_t>) {
      return static_cast<std::int64_t>(field);
    } else {
      return field;
    }
  };
  key.set = [](Config& config, const Value& value) {
    Field& field = section_of(config, kField).*kField;
    if constexpr (std::is_enum_v<Field>) {
      const auto found = std::ranges::find(kNames, std::get<std::string>(value));
      field = static_cast<Field>(found - kNames.begin());
    } else if constexpr (std::same_as<Field, std::uint64_t>) {
      field = static_cast<std::uint64_t>(std::get<std::int64_t>(value));
    } else {
      field = std::get<Field>(value);
    }
  };
  return key;
}

// Defines an integer setting that is stored in `kField` and ranges from `min` to `max`.
template <auto kField>
constexpr Key integer(std::string_view path, std::int64_t min, std::int64_t max,
                      std::string_view unit, std::string_view comment, std::string_view flag = {}) {
  Key key = row<kField>(path, comment, KeyType::kInteger, flag);
  key.min = min;
  key.max = max;
  key.unit = unit;
  return key;
}

// Defines a text setting that may be empty.
template <auto kField>
constexpr Key text(std::string_view path, std::string_view comment, KeyType type = KeyType::kText,
                   std::string_view flag = {}) {
  Key key = row<kField>(path, comment, type, flag);
  key.may_be_empty = true;
  return key;
}

// Defines a text setting whose value is secret, such as a password.
template <auto kField>
constexpr Key secret(std::string_view path, std::string_view comment) {
  Key key = text<kField>(path, comment);
  key.is_secret = true;
  return key;
}

inline constexpr std::int64_t kMaxNodeId = std::numeric_limits<std::int64_t>::max();
inline constexpr std::int64_t kMaxThreads = 64;
inline constexpr std::int64_t kMaxTimeMs = 600'000;
inline constexpr std::int64_t kMebi = 1'048'576;

// The table of all settings, with their names, valid values, help texts and flags.
inline constexpr auto kKeys = std::to_array<Key>({
    integer<&Config::Node::id>("node.id", 1, kMaxNodeId, "",
                               "the id of this node, unique in the cluster", "--id"),
    row<&Config::Node::client_addr>("node.client_addr", "the address for Redis clients",
                                    KeyType::kListenAddress, "--client-addr"),
    text<&Config::Node::internal_addr>("node.internal_addr", "the address for other nodes",
                                       KeyType::kListenAddress, "--internal-addr"),
    row<&Config::Node::data_dir>("node.data_dir", "the directory for all data of this node",
                                 KeyType::kText, "--data-dir"),
    text<&Config::Node::advertise_addr>("node.advertise_addr",
                                        "where other nodes connect, if not internal_addr",
                                        KeyType::kDialAddress, "--advertise-addr"),
    text<&Config::Node::advertise_client_addr>(
        "node.advertise_client_addr", "where clients are redirected to, if not client_addr",
        KeyType::kDialAddress, "--advertise-client-addr"),
    integer<&Config::Node::threads>("node.threads", 1, kMaxThreads, "threads",
                                    "threads for client sockets; one also executes commands",
                                    "--threads"),
    row<&Config::Node::profile, kProfiles>("node.profile",
                                           "larger keys and values, and any client on any node"),
    text<&Config::Node::zone>("node.zone", "the replicas of a shard go to different zones"),
    integer<&Config::Node::leader_priority>("node.leader_priority", 1, 100, "",
                                            "nodes with a higher one lead, while they can"),
    row<&Config::Cluster::bootstrap>("cluster.bootstrap",
                                     "create a cluster of initial_members; false to join one"),
    row<&Config::Cluster::initial_members>("cluster.initial_members",
                                           "the members of a new cluster"),
    integer<&Config::Cluster::replication_factor>("cluster.replication_factor", 1, 9, "",
                                                  "copies of each of many shards, an odd number"),
    integer<&Config::Cluster::shards>("cluster.shards", 1, 32, "",
                                      "Raft groups for the keys of a new cluster", "--shards"),
    text<&Config::Cluster::join_addr>("cluster.join_addr", "a member of the cluster to join",
                                      KeyType::kDialAddress, "--join"),
    row<&Config::Cluster::auto_join>("cluster.auto_join",
                                     "an empty node founds, joins or replaces itself, as needed"),
    row<&Config::Cluster::auto_promote>("cluster.auto_promote",
                                        "a node that joined becomes a voter when it has caught up"),
    row<&Config::Cluster::auto_upgrade>("cluster.auto_upgrade",
                                        "the cluster's version rises when all nodes are upgraded"),
    integer<&Config::Cluster::replace_after_secs>("cluster.replace_after_secs", 0, 31'536'000,
                                                  "seconds",
                                                  "replace the replicas of a dead node after this"),
    integer<&Config::Cluster::move_mb_per_sec>("cluster.move_mb_per_sec", 0, kMebi, "MB/s",
                                               "speed of moving keys; 0: adapt it to the clients"),
    row<&Config::Cluster::dial>("cluster.dial",
                                "other addresses for members, used only by this node"),
    secret<&Config::Cluster::secret>("cluster.secret", "a secret that all nodes share"),
    text<&Config::Cluster::secret_file>("cluster.secret_file", "a file that contains the secret"),
    row<&Config::Cluster::private_network>(
        "cluster.private_network", "only nodes can reach the peer port: it needs no secret"),
    text<&Config::PeerTls::cert_file>("peer_tls.cert_file",
                                      "this node's certificate for other nodes (PEM)"),
    text<&Config::PeerTls::key_file>("peer_tls.key_file", "its private key (PEM)"),
    text<&Config::PeerTls::ca_file>("peer_tls.ca_file",
                                    "the authority that signs the certificates of nodes (PEM)"),
    text<&Config::PeerTls::server_name>(
        "peer_tls.server_name", "the name in the certificates of all nodes, if not their host"),
    integer<&Config::Raft::heartbeat_interval_ms>("raft.heartbeat_interval_ms", 1, kMaxTimeMs, "ms",
                                                  "how often the leader sends heartbeats"),
    integer<&Config::Raft::election_timeout_min_ms>(
        "raft.election_timeout_min_ms", 1, kMaxTimeMs, "ms",
        "time without a leader before an election, minimum"),
    integer<&Config::Raft::election_timeout_max_ms>(
        "raft.election_timeout_max_ms", 1, kMaxTimeMs, "ms",
        "time without a leader before an election, maximum"),
    integer<&Config::Raft::vote_withhold_ms>(
        "raft.vote_withhold_ms", 1, kMaxTimeMs, "ms",
        "how long after a leader's message to vote for no other node"),
    integer<&Config::Raft::lease_ms>("raft.lease_ms", 1, kMaxTimeMs, "ms",
                                     "how long a leader may read alone after a heartbeat"),
    row<&Config::Raft::read_mode, kReadModes>("raft.read_mode",
                                              "how a leader makes reads linearizable"),
    integer<&Config::Raft::snapshot_interval_entries>("raft.snapshot_interval_entries", 1,
                                                      1'000'000'000, "entries",
                                                      "log entries between compactions"),
    integer<&Config::Raft::snapshot_interval_bytes>("raft.snapshot_interval_bytes", 1'000'000,
                                                    1'000'000'000'000, "bytes",
                                                    "log size between compactions"),
    integer<&Config::Raft::max_log_size_bytes>("raft.max_log_size_bytes", 1'000'000,
                                               1'000'000'000'000, "bytes",
                                               "log size kept for members that are behind"),
    integer<&Config::Raft::snapshot_max_mb_per_sec>(
        "raft.snapshot_max_mb_per_sec", 0, kMebi, "MB/s",
        "speed of sending a snapshot to one member; 0: no limit"),
    row<&Config::Client::moved, kMovedFormats>(
        "client.moved", "what MOVED contains: the address or the id of the leader"),
    row<&Config::Client::on_follower, kOnFollower>(
        "client.on_follower", "what a follower does with commands for the leader"),
    row<&Config::Client::mode, kClientModes>("client.mode",
                                             "\"cluster\": never call this node standalone"),
    row<&Config::Client::follower_reads, kFollowerReads>("client.follower_reads",
                                                         "reads on a follower after READONLY"),
    row<&Config::Client::on_unknown_outcome, kOnUnknownOutcome>(
        "client.on_unknown_outcome", "what clients get if the leader dies before it answers"),
    row<&Config::Client::master_names>("client.master_names",
                                       "the masters that SENTINEL MASTERS lists"),
    text<&Config::Client::requirepass>("client.requirepass", "the password for clients"),
    text<&Config::Client::acl_file>("client.acl_file", "a file with users of this node alone"),
    row<&Config::Client::protected_mode>("client.protected_mode",
                                         "without a password, serve only clients on this machine"),
    integer<&Config::Client::databases>("client.databases", 1, 1024, "",
                                        "how many databases clients can select"),
    integer<&Config::Client::timeout>("client.timeout", 0, 2'147'483'647, "s",
                                      "disconnect clients that are idle for this long; 0: never"),
    integer<&Config::Client::slowlog_slower_than_us>(
        "client.slowlog_slower_than_us", -1, 1'000'000'000'000, "us",
        "SLOWLOG lists commands that take this long; -1: none"),
    integer<&Config::Client::slowlog_max_entries>("client.slowlog_max_entries", 0, kMebi, "entries",
                                                  "how many commands SLOWLOG keeps"),
    integer<&Config::Client::latency_monitor_threshold_ms>(
        "client.latency_monitor_threshold_ms", 0, kMaxTimeMs, "ms",
        "LATENCY lists events that take this long; 0: none"),
    text<&Config::Client::notify_keyspace_events>("client.notify_keyspace_events",
                                                  "changes of keys to publish, as in Redis",
                                                  KeyType::kKeyEvents),
    integer<&Config::Client::tls_port>("client.tls_port", 0, 65535, "",
                                       "port for TLS, on the host of client_addr; 0: none"),
    row<&Config::Client::tls_only>("client.tls_only",
                                   "clients must use TLS: close the port of client_addr"),
    text<&Config::Client::tls_cert_file>("client.tls_cert_file",
                                         "this node's certificate for clients (PEM)"),
    text<&Config::Client::tls_key_file>("client.tls_key_file", "its private key (PEM)"),
    text<&Config::Client::tls_ca_file>("client.tls_ca_file",
                                       "the authority that signs client certificates (PEM)"),
    row<&Config::Client::tls_auth_clients, kTlsAuthClients>("client.tls_auth_clients",
                                                            "whether clients need a certificate"),
    integer<&Config::Client::tls_advertise_port>(
        "client.tls_advertise_port", 0, 65535, "",
        "the TLS port that clients are redirected to; 0: tls_port"),
    text<&Config::Admin::http_addr>("admin.http_addr",
                                    "the address for metrics, probes and live page",
                                    KeyType::kListenAddress, "--http-addr"),
    text<&Config::Admin::advertise_http_addr>("admin.advertise_http_addr",
                                              "where browsers find this node, if not http_addr",
                                              KeyType::kDialAddress),
    text<&Config::Admin::page_addr>("admin.page_addr",
                                    "another server of the live page, which may read events",
                                    KeyType::kDialAddress),
    row<&Config::Admin::tls>("admin.tls",
                             "HTTPS with client.tls_cert_file and client.tls_key_file"),
    row<&Config::Sql::enabled>("sql.enabled", "run PostgreSQL, replicated by the cluster"),
    row<&Config::Sql::addr>("sql.addr", "the address for PostgreSQL clients",
                            KeyType::kListenAddress, "--sql-addr"),
    text<&Config::Sql::replica_addr>(
        "sql.replica_addr", "an address for reading this node's own copy", KeyType::kListenAddress),
    row<&Config::Sql::tls, kSqlTls>("sql.tls",
                                    "TLS with client.tls_cert_file and client.tls_key_file"),
    integer<&Config::Sql::max_connections>("sql.max_connections", 1, 5000, "connections",
                                           "of PostgreSQL clients; the same on all nodes"),
    integer<&Config::Sql::max_replica_delay_ms>("sql.max_replica_delay_ms", 0, 86'400'000, "ms",
                                                "how long a query may delay this node's replica"),
    text<&Config::Sql::archive_dir>("sql.archive_dir", "keeps the WAL for seshat restore --until"),
    text<&Config::Sql::postgres_dir>("sql.postgres_dir",
                                     "the directory with postgres and initdb; empty: search"),
    text<&Config::Sql::user>("sql.user", "who runs PostgreSQL if this node runs as root"),
    text<&Config::Sql::settings>("sql.settings", "for PostgreSQL: name = value; name = value"),
    row<&Config::Log::level, kLogLevels>("log.level", "the lowest level that is logged",
                                         KeyType::kChoice, "--log-level"),
    row<&Config::Log::format, kLogFormats>("log.format", "the format of log lines"),
    row<&Config::Log::server_level, kComponentLogLevels>("log.server_level",
                                                         "the level for clients and settings"),
    row<&Config::Log::node_level, kComponentLogLevels>("log.node_level",
                                                       "the level for leaders and the disk"),
    row<&Config::Log::cluster_level, kComponentLogLevels>("log.cluster_level",
                                                          "the level for members and snapshots"),
    row<&Config::Log::peer_level, kComponentLogLevels>("log.peer_level",
                                                       "the level for connections of nodes"),
    integer<&Config::Trace::one_in>("trace.one_in", 0, 1'000'000'000, "requests",
                                    "trace one of this many requests; 0: none"),
    integer<&Config::Trace::slower_than_ms>("trace.slower_than_ms", 0, kMaxTimeMs, "ms",
                                            "trace requests that take this long; 0: none"),
    text<&Config::Trace::otlp_addr>("trace.otlp_addr",
                                    "a collector that gets the traces (OTLP over HTTP, JSON)",
                                    KeyType::kDialAddress),
    integer<&Config::Limits::max_key_size_bytes>("limits.max_key_size_bytes", 1, 65535, "bytes",
                                                 "the longest key"),
    integer<&Config::Limits::max_value_size_bytes>("limits.max_value_size_bytes", 1, 512 * kMebi,
                                                   "bytes", "the longest value"),
    integer<&Config::Limits::max_request_size_bytes>(
        "limits.max_request_size_bytes", 1024, 1024 * kMebi, "bytes",
        "the longest request, and the largest MULTI queue"),
    integer<&Config::Limits::max_steps_per_write>("limits.max_steps_per_write", 10'000'000,
                                                  100'000'000'000, "steps",
                                                  "the work of one write, transaction or script"),
    integer<&Config::Limits::max_memory_per_write_mb>(
        "limits.max_memory_per_write_mb", 0, 1024, "MB",
        "the memory of one write, transaction or script; 0: automatic"),
    integer<&Config::Limits::max_concurrent_client_connections>(
        "limits.max_concurrent_client_connections", 1, 1'000'000, "connections",
        "the number of connected clients"),
    text<&Config::Limits::maxmemory_clients>(
        "limits.maxmemory_clients", "memory for data of all clients", KeyType::kMemoryShare),
    row<&Config::Limits::client_output_buffer_limit>(
        "limits.client_output_buffer_limit", "what may wait for one client", KeyType::kOutputLimit),
    integer<&Config::Limits::min_free_disk_mb>(
        "limits.min_free_disk_mb", 0, kMebi, "MB",
        "with less free disk space, refuse writes that add data"),
    integer<&Config::Limits::max_memory_per_raft_log_mb>("limits.max_memory_per_raft_log_mb", 1,
                                                         kMebi, "MB",
                                                         "memory for log entries; shards share it"),
    integer<&Config::Limits::request_timeout_secs>("limits.request_timeout_secs", 1, 3600, "s",
                                                   "a request fails after this time"),
    integer<&Config::Limits::raft_rpc_timeout_secs>("limits.raft_rpc_timeout_secs", 1, 3600, "s",
                                                    "a call to another node fails after this time"),
    integer<&Config::Storage::memory_mb>(
        "storage.memory_mb", static_cast<std::int64_t>(kMinMemoryMb),
        static_cast<std::int64_t>(kMaxMemoryMb), "MB", "memory for the whole process"),
    integer<&Config::Storage::row_cache_mb>("storage.row_cache_mb", 0, kMebi, "MB",
                                            "memory for recently used rows"),
    integer<&Config::Storage::block_cache_mb>("storage.block_cache_mb", 1, kMebi, "MB",
                                              "memory for blocks read from disk"),
});

// ---------------------------------------------------------------------------------------------
// Bodies: the table
// ---------------------------------------------------------------------------------------------

inline std::span<const Key> keys() { return kKeys; }

inline std::vector<std::string> sections() {
  std::vector<std::string> names;
  for (const Key& key : kKeys) {
    if (names.empty() || names.back() != key.section()) names.emplace_back(key.section());
  }
  return names;
}

inline const Key* find_key(std::string_view path) {
  const auto found = std::ranges::find(kKeys, path, &Key::path);
  return found == kKeys.end() ? nullptr : &*found;
}

inline std::string environment_name(const Key& key) {
  std::string name = "SESHAT_" + to_upper(key.path);
  std::ranges::replace(name, '.', '_');
  return name;
}

// Descriptions of valid values, by KeyType. valid_values_text() generates those for integers and enums.
inline constexpr std::array<std::string_view, 11> kValidValueTexts = {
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
[[nodiscard]] inline std::string list_of_choices(const Key& key) {
  std::string list;
  for (const std::string_view choice : key.choices) {
    if (!list.empty()) list += " or ";
    append_quoted(list, choice);
  }
  return list;
}

inline std::string valid_values_text(const Key& key) {
  if (key.type == KeyType::kChoice) return list_of_choices(key);
  if (key.type != KeyType::kInteger) {
    return std::string(kValidValueTexts.at(static_cast<std::size_t>(key.type)));
  }
  const std::string range =
      "an integer from " + std::to_string(key.min) + " to " + std::to_string(key.max);
  return key.unit.empty() ? range : range + " (" + std::string(key.unit) + ")";
}

namespace detail {

[[nodiscard]] inline bool is_valid_address(KeyType type, std::string_view text) {
  const std::optional<HostPort> address = split_address(text);
  return address && (type != KeyType::kDialAddress || !is_wildcard_host(address->host));
}

// Returns why `text` is invalid for a setting that is stored as text, or nullopt if it is valid.
[[nodiscard]] inline std::optional<std::string> why_invalid_text(const Key& key,
                                                                 std::string_view text) {
  if (text.empty() && key.may_be_empty) return std::nullopt;
  bool is_valid = !text.empty();
  if (key.type == KeyType::kListenAddress || key.type == KeyType::kDialAddress) {
    is_valid = is_valid_address(key.type, text);
  } else if (key.type == KeyType::kMemoryShare) {
    is_valid = parse_memory_share(text, 0).has_value();
  } else if (key.type == KeyType::kOutputLimit) {
    is_valid = parse_output_limits(text).has_value();
  } else if (key.type == KeyType::kKeyEvents) {
    is_valid = parse_key_event_classes(text).has_value();
  } else if (key.type == KeyType::kChoice) {
    is_valid = std::ranges::find(key.choices, text) != key.choices.end();
  }
  return is_valid ? std::nullopt : std::optional("must be " + valid_values_text(key));
}

}  // namespace detail

inline std::optional<std::string> why_invalid(const Key& key, const Value& value) {
  const Value default_value = key.get(Config{});
  if (value.index() != default_value.index()) return "must be " + valid_values_text(key);
  if (const auto* number = std::get_if<std::int64_t>(&value)) {
    if (*number < key.min || *number > key.max) return "must be " + valid_values_text(key);
  }
  if (const auto* text = std::get_if<std::string>(&value))
    return detail::why_invalid_text(key, *text);
  return std::nullopt;
}

namespace detail {

[[nodiscard]] inline std::string format_id_address_list(const auto& entries, const auto& id,
                                                        const auto& address) {
  std::string text;
  for (const auto& entry : entries) {
    if (!text.empty()) text += ',';
    text += std::to_string(id(entry)) + "=" + address(entry);
  }
  return text;
}

}  // namespace detail

inline std::string show(const Value& value) {
  if (const auto* number = std::get_if<std::int64_t>(&value)) return std::to_string(*number);
  if (const auto* boolean = std::get_if<bool>(&value)) return *boolean ? "true" : "false";
  if (const auto* text = std::get_if<std::string>(&value)) {
    std::string quoted;
    append_quoted(quoted, *text);
    return quoted;
  }
  if (const auto* members = std::get_if<Members>(&value)) {
    return detail::format_id_address_list(
        *members, [](const auto& m) { return m.id; }, [](const auto& m) { return m.addr; });
  }
  return detail::format_id_address_list(
      std::get<DialOverrides>(value), [](const auto& d) { return d.first; },
      [](const auto& d) { return d.second; });
}

}  // namespace config

}  // namespace seshat

#endif  // SESHAT_CONFIG_KEYS_HPP
