// SPDX-License-Identifier: Apache-2.0
// seshat/config/values.hpp - the settings of a node and their defaults.
//
// Config is grouped like the sections of seshat.toml. config/keys.hpp describes each setting.
//
// Threads: a Config is a plain value.
#ifndef SESHAT_CONFIG_VALUES_HPP
#define SESHAT_CONFIG_VALUES_HPP

#include <algorithm>
#include <any>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <thread>
#include <vector>

#include "seshat/base/log.hpp"
#include "seshat/config/address.hpp"
#include "seshat/config/client_port.hpp"
#include "seshat/config/memory_budget.hpp"
#include "seshat/config/profile.hpp"

namespace seshat {

// Returns how many cores the process may use.
[[nodiscard]] inline std::uint64_t usable_core_count() {
  static const std::uint64_t core_count =
      cores_within_cgroup_quota(std::thread::hardware_concurrency());
  return core_count;
}

// Returns the default of node.threads: one per core that the process may use, up to four. Additional
// threads rarely help, because a single thread routes all commands. With two cores the default is 1,
// which leaves room for storage and replication (docs/concurrency.md).
[[nodiscard]] inline std::uint64_t default_thread_count() {
  return usable_core_count() <= 2 ? 1 : std::min<std::uint64_t>(usable_core_count(), 4);
}

inline constexpr std::uint32_t kDefaultLeaderPriority = 50;

struct Config {
  // A preset of default settings (config/profile.hpp).
  enum class Profile : std::uint8_t { kDefault, kApplications };
  enum class ReadMode : std::uint8_t { kLease, kReadIndex };
  enum class MovedReplyFormat : std::uint8_t { kRedis, kLeaderId };
  enum class FollowerReadMode : std::uint8_t { kLinearizable, kStale, kOff };
  enum class UnknownOutcomePolicy : std::uint8_t { kError, kDisconnect };
  enum class PipelineOrder : std::uint8_t { kPerShard, kStrict };
  enum class TlsClientAuthMode : std::uint8_t { kNo, kOptional, kYes };
  enum class SqlTlsMode : std::uint8_t { kNo, kOptional, kRequired };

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
    std::string advertise_addr;         // address that peers connect to; empty: no peer port
    std::string advertise_client_addr;  // address for client redirects; always set after loading
    std::uint64_t threads = default_thread_count();
    bool parallel_apply = usable_core_count() > 2;  // it costs CPU time, so it needs free cores
    Profile profile = Profile::kDefault;            // a preset of defaults (config/profile.hpp)
    std::string zone;  // failure domain, such as a rack; empty: this node is its own zone
    std::uint64_t leader_priority = kDefaultLeaderPriority;
    // Whether advertise_addr was derived from the host name. Users can't set this field.
    bool is_advertise_addr_guessed = false;
    friend bool operator==(const Node&, const Node&) = default;
  } node;

  struct Cluster {
    bool bootstrap = true;                 // whether to create a cluster instead of joining one
    std::vector<Member> initial_members;   // members of a new cluster; may be empty
    std::uint64_t replication_factor = 3;  // replicas of each shard, at most one per node
    std::uint64_t shards = 1;              // number of shards of a new cluster
    std::string join_addr;                 // a member of the cluster to join; empty: do not join
    bool auto_join = false;  // if true, an empty node decides whether to create or join a cluster
    bool auto_promote = true;
    bool auto_upgrade = true;
    // Delay until a dead node's replicas are replaced; 0: never.
    std::uint64_t replace_after_secs = 0;
    std::uint64_t move_mb_per_sec = 0;          // speed of moving keys between shards; 0: adaptive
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
    std::string server_name;  // name expected in a peer's certificate; empty: the peer's host name
    bool transition = false;  // a node may have only the secret, or only a certificate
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
    MovedReplyFormat moved = MovedReplyFormat::kRedis;
    ServerMode mode = ServerMode::kCluster;  // of the port of client_addr, and of tls_port
    std::uint64_t cluster_port_offset = 0;   // 0: no such port (config/client_port.hpp)
    std::uint64_t sentinel_port_offset = 0;  // likewise
    FollowerReadMode follower_reads = FollowerReadMode::kLinearizable;
    UnknownOutcomePolicy on_unknown_outcome = UnknownOutcomePolicy::kError;
    PipelineOrder pipeline_order = PipelineOrder::kPerShard;
    std::string master_names = "mymaster";  // comma-separated names for SENTINEL MASTERS
    std::string requirepass;                // empty: no password
    std::string acl_file;                   // file with ACL users of this node only; empty: none
    bool protected_mode = true;
    // Whether ACL rules may name commands that this program lacks. For `seshat restore`; not a setting.
    bool accepts_unknown_commands_in_acl = false;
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
    TlsClientAuthMode tls_auth_clients = TlsClientAuthMode::kYes;
    std::uint64_t tls_advertise_port = 0;  // TLS port in MOVED replies; 0: tls_port
    friend bool operator==(const Client&, const Client&) = default;
  } client;

  struct Admin {
    std::string http_addr = "127.0.0.1:9090";  // empty: no HTTP endpoint
    // Address for browsers; empty: derived from http_addr.
    std::string advertise_http_addr;
    bool tls = false;       // serve HTTPS with client.tls_cert_file
    std::string page_addr;  // address of another web server whose pages may read /events
    // Whether the user has set http_addr or advertise_http_addr. This field is not a setting.
    bool has_explicit_http_addr = false;

    // Returns whether the HTTP endpoint may use the next free port if the default port is taken.
    [[nodiscard]] bool can_use_fallback_port() const {
      return !has_explicit_http_addr && http_addr == Admin().http_addr;
    }
    friend bool operator==(const Admin& a, const Admin& b) {
      return a.http_addr == b.http_addr && a.advertise_http_addr == b.advertise_http_addr &&
             a.tls == b.tls && a.page_addr == b.page_addr;
    }
  } admin;

  struct Sql {
    bool enabled = false;
    std::string addr = "127.0.0.1:5432";
    // Address for read-only queries on this node's PostgreSQL; empty: none.
    std::string replica_addr;
    // Whether SQL clients may or must use TLS. The certificate and key come from
    // client.tls_cert_file and client.tls_key_file.
    SqlTlsMode tls = SqlTlsMode::kNo;
    std::uint64_t max_connections = 100;
    std::uint64_t max_replica_delay_ms = 1000;
    std::uint64_t max_process_memory_mb = 0;  // 0: derived from the limit of the container
    std::uint64_t max_log_mb = 100;
    std::string archive_dir;   // directory that archives PostgreSQL's WAL; empty: no archive
    std::string postgres_dir;  // directory of PostgreSQL's programs; empty: found automatically
    // The OS user that runs PostgreSQL. If empty, "postgres" is tried first, and then "nobody".
    std::string user;
    std::string admin_password;  // of the superuser `postgres`; empty: no superuser may log in
    std::string admin_password_file;
    std::string settings;  // PostgreSQL settings, as "name = value; name = value"
    // Whether `seshat restore` supplies the SQL data; not a setting.
    bool is_restored_from_backup = false;
    friend bool operator==(const Sql&, const Sql&) = default;
  } sql;

  struct Log {
    LogLevel level = LogLevel::kInfo;
    LogFormat format = LogFormat::kText;
    friend bool operator==(const Log&, const Log&) = default;
  } log;

  struct Trace {
    std::uint64_t one_in = 0;          // trace one in this many requests; 0: none
    std::uint64_t slower_than_ms = 0;  // trace requests that take at least this long; 0: off
    std::string otlp_addr;             // OpenTelemetry collector; empty: no export
    friend bool operator==(const Trace&, const Trace&) = default;
  } trace;

  struct Limits {
    std::uint64_t max_key_size_bytes = 256;
    std::uint64_t max_value_size_bytes = 65536;
    std::uint64_t max_request_size_bytes = 8388608;
    // Whether max_request_size_bytes was derived from this node's memory. This is not a setting.
    bool is_request_limit_derived = false;
    std::uint64_t max_steps_per_write = 30'000'000;
    std::uint64_t max_memory_per_write_mb = 0;  // 0: derived from storage.memory_mb
    std::uint64_t max_concurrent_client_connections = 10000;
    std::string maxmemory_clients;  // memory for all clients; empty: 1/8 of storage.memory_mb
    std::string client_output_buffer_limit = "normal 256mb 0 0 pubsub 32mb 8mb 60";
    std::uint64_t min_free_disk_mb = 512;
    std::uint64_t request_timeout_secs = 30;
    std::uint64_t raft_rpc_timeout_secs = 5;
    friend bool operator==(const Limits&, const Limits&) = default;
  } limits;

  struct Storage {
    std::uint64_t memory_mb = default_memory_mb();  // memory_budget.hpp divides it
    friend bool operator==(const Storage&, const Storage&) = default;
  } storage;

  // The settings of further add-ons: one struct for each, made when it is first changed.
  struct AddOnSections {
    std::vector<std::any> structs;
    // std::any can't be compared.
    friend bool operator==(const AddOnSections&, const AddOnSections&) { return true; }
  } add_on_sections;
  template <class Section>
  [[nodiscard]] const Section& section() const {
    static const Section kDefaults;
    for (const std::any& each : add_on_sections.structs) {
      if (const auto* found = std::any_cast<Section>(&each)) return *found;
    }
    return kDefaults;
  }
  template <class Section>
  [[nodiscard]] Section& section() {
    for (std::any& each : add_on_sections.structs) {
      if (auto* found = std::any_cast<Section>(&each)) return *found;
    }
    return add_on_sections.structs.emplace_back().emplace<Section>();
  }

  // A port on the host of node.client_addr, and the setting that opens it.
  struct ClientListenPort {
    ClientPort port;
    std::uint64_t number = 0;
    std::string_view setting_path;
  };
  // Returns all ports that this node opens for Redis clients, the main ones first.
  [[nodiscard]] std::vector<ClientListenPort> client_ports() const {
    using enum ClientPort::Kind;
    std::vector<ClientListenPort> ports;
    const std::optional<HostPort> address = split_host_port(node.client_addr);
    if (!address) return ports;
    if (!client.tls_only) ports.push_back({{kMain, false}, address->port, "node.client_addr"});
    if (client.tls_port != 0) ports.push_back({{kMain, true}, client.tls_port, "client.tls_port"});
    for (const ClientListenPort& main : std::vector(ports)) {
      if (client.cluster_port_offset != 0)
        ports.push_back({{kCluster, main.port.uses_tls},
                         main.number + client.cluster_port_offset,
                         "client.cluster_port_offset"});
      if (client.sentinel_port_offset != 0)
        ports.push_back({{kSentinel, main.port.uses_tls},
                         main.number + client.sentinel_port_offset,
                         "client.sentinel_port_offset"});
    }
    return ports;
  }
  // Returns whether this node opens a port for other nodes. A single-node cluster may open this
  // port too, so that new nodes can join.
  [[nodiscard]] bool listens_for_peers() const { return !node.internal_addr.empty(); }
  // Returns a request size limit that is safe for the whole cluster. A limit that was derived from
  // this node's memory may be too high for nodes with less memory or an older release.
  [[nodiscard]] std::uint64_t cluster_max_request_bytes() const {
    if (!limits.is_request_limit_derived) return limits.max_request_size_bytes;
    return std::max(config::kMinProfileRequestLimitBytes, limits.max_value_size_bytes);
  }
  [[nodiscard]] bool has_peer_tls() const { return !peer_tls.cert_file.empty(); }
  // Returns whether the Redis or HTTP port uses TLS. client.tls_auth_clients applies only to these
  // two ports.
  [[nodiscard]] bool has_redis_or_http_tls() const { return client.tls_port != 0 || admin.tls; }
  [[nodiscard]] bool has_sql_tls() const { return sql.enabled && sql.tls != SqlTlsMode::kNo; }
  [[nodiscard]] bool has_cluster_secret() const {
    return !cluster.secret.empty() || !cluster.secret_file.empty();
  }
  // Returns whether this node is configured to join an existing cluster on its first start.
  [[nodiscard]] bool has_join_address() const { return !cluster.join_addr.empty(); }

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

}  // namespace seshat

#endif  // SESHAT_CONFIG_VALUES_HPP
