// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/import/source.hpp - finds the Redis masters that an import copies from.
//
//   URL ──> a node of a Redis Cluster ──> CLUSTER SLOTS ──> all its masters
//       └─> a single server, or its master
//
// ImportSource remembers every address it has seen, to find the new master after a failover.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_IMPORT_SOURCE_HPP
#define SESHAT_ADD_ONS_CLI_IMPORT_SOURCE_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "seshat/add_ons/cli/client.hpp"
#include "seshat/add_ons/cli/running_cluster.hpp"
#include "seshat/base/bytes.hpp"
#include "seshat/base/hash.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"
#include "seshat/format/feed.hpp"
#include "seshat/slots.hpp"

namespace seshat::cli {

// A connection to one source server of an import, normally a Redis master.
struct MasterConnection {
  HostPort address;
  std::unique_ptr<Client> client;
  std::string info_reply = {};  // the server's reply to INFO
  // Identifies which slots and databases are imported from this server. A different value at a
  // later time means that slots have moved, or that the URL names another database.
  std::string import_scope_fingerprint = {};
  // The first hash slot that this server owns in a Redis Cluster.
  std::int64_t first_slot = 0;

  [[nodiscard]] std::string address_text() const {
    return join_host_port(address.host, address.port);
  }
  [[nodiscard]] std::string info_field(const std::string& field) const {
    return detail::parse_info_field(info_reply, field);
  }
  [[nodiscard]] std::uint64_t info_field_as_number(const std::string& field) const {
    return parse_number<std::uint64_t>(info_field(field)).value_or(0);
  }
  // Returns the master's replication offset: the bytes of writes that it has sent to replicas.
  [[nodiscard]] std::uint64_t replication_offset() const {
    return info_field_as_number("master_repl_offset");
  }
  // Returns whether `id` is the master's current or previous replication id.
  [[nodiscard]] bool has_replication_id(const std::string& id) const {
    if (is_seshat())
      return Feed::without_epoch(id) == Feed::without_epoch(info_field("master_replid"));
    return id == info_field("master_replid") || id == info_field("master_replid2");
  }
  [[nodiscard]] bool is_seshat() const { return !info_field("seshat_version").empty(); }

  // Returns what the feed of a Seshat node says to a reader at `offset`.
  [[nodiscard]] Feed::Verdict judge(const std::string& replication_id, std::uint64_t offset) const {
    Feed feed{.first_offset = info_field_as_number("feed_first_offset"),
              .end_offset = replication_offset()};
    const std::string epochs = info_field("feed_epochs");
    const std::vector<std::string_view> numbers = split(epochs, "=,");
    for (std::size_t i = 0; i + 1 < numbers.size(); i += 2)
      feed.epochs.push_back({parse_number<std::uint64_t>(numbers[i]).value_or(0),
                             parse_number<std::uint64_t>(numbers[i + 1]).value_or(0)});
    return feed.judge(Feed::epoch_of(replication_id), offset);
  }

  // Sends a request and returns the reply. An error reply is returned as an Error.
  [[nodiscard]] Result<resp::Value> call(const std::vector<std::string>& words,
                                         std::uint64_t timeout_ms) const {
    Result<resp::Value> reply = client->call(words, detail::deadline_after_ms(timeout_ms));
    if (reply && reply->kind != resp::Kind::kError) return reply;
    return Error{address_text() + " can't be read: " +
                 (reply ? words.front() + ": " + reply->text : reply.error().text)};
  }
};

// How far the import has applied one master's replication stream.
struct ReplicationPosition {
  std::string import_scope_fingerprint;  // fingerprint of the master's slots and databases
  std::string replication_id = {};  // the master's replication id; empty: nothing was copied yet
  std::uint64_t offset = 0;
  std::uint32_t database = 0;  // set by the last replicated SELECT before `offset`

  // Returns whether replication from `master` can resume at this position. The master must have the
  // same replication history up to this offset, and its backlog must still contain all later
  // writes.
  [[nodiscard]] bool can_resume_from(const MasterConnection& master) const {
    if (master.is_seshat())
      return master.has_replication_id(replication_id) &&
             master.judge(replication_id, offset) == Feed::Verdict::kContinues;
    const std::uint64_t history_end_offset =
        replication_id == master.info_field("master_replid")
            ? master.replication_offset() + 1
            : master.info_field_as_number("second_repl_offset");
    return master.has_replication_id(replication_id) && offset < history_end_offset &&
           offset + 1 >= master.info_field_as_number("repl_backlog_first_byte_offset");
  }
  // Returns whether it is safe to replace the imported keys with a new copy from `master`. It is
  // safe after a failover. It is unsafe if the master is an unrelated server or has restarted from
  // an older RDB file, because a new copy would then lose data. The master's replication backlog
  // tells the two cases apart: a restart empties it, but a failover does not.
  [[nodiscard]] bool is_safe_to_recopy_from(const MasterConnection& master) const {
    if (master.is_seshat())  // a gap in its feed is no loss
      return replication_id.starts_with(
                 master.info_field("master_replid").substr(0, Feed::kClusterDigits)) &&
             master.judge(replication_id, offset) != Feed::Verdict::kLost;
    const std::uint64_t previous_history_end_offset =
        master.info_field_as_number("second_repl_offset");
    const bool has_lost_writes = replication_id == master.info_field("master_replid2") &&
                                 offset >= previous_history_end_offset &&
                                 master.info_field_as_number("repl_backlog_first_byte_offset") >=
                                     previous_history_end_offset;
    return master.has_replication_id(replication_id) && !has_lost_writes;
  }
  friend bool operator==(const ReplicationPosition&, const ReplicationPosition&) = default;
};

// Finds the Redis servers that an import copies from, and connects to them.
class ImportSource {
 public:
  explicit ImportSource(const Options& options)
      : options_(options),
        request_timeout_ms_(options.should_follow_source
                                ? 3000
                                : std::max<std::uint64_t>(options.retry_timeout_ms, 1000)),
        known_addresses_{options.source_url.address} {}

  [[nodiscard]] Result<MasterConnection, detail::CommandOutcome> connect(
      const HostPort& address) const {
    const ServerUrl& url = options_.source_url;
    MasterConnection server{address, std::make_unique<Client>()};
    if (url.uses_tls) {
      const Result<void> tls_setup_result = server.client->enable_tls(
          options_.source_tls_files, detail::expected_certificate_host(address));
      if (!tls_setup_result)
        return detail::CommandOutcome{kBadUsage, tls_setup_result.error().text};
    }
    const LoginOptions login{.password = url.password,
                             .user = url.user.empty() ? "default" : url.user,
                             .auth_failure_hint = "set REDISCLI_AUTH in the environment"};
    const Result<void> connected =
        server.client->connect(address, detail::deadline_after_ms(request_timeout_ms_), login);
    if (!connected)
      return detail::CommandOutcome{
          kNotReachable, "can't reach " + server.address_text() + ": " + connected.error().text +
                             connection_error_hint(connected.error().text)};
    const Result<resp::Value> info = server.call({"INFO"}, request_timeout_ms_);
    if (!info) return detail::CommandOutcome{kRefused, info.error().text};
    server.info_reply = info->text;
    if (server.info_field("redis_mode") == "sentinel" ||
        server.info_field("server_mode") == "sentinel")
      return detail::CommandOutcome{
          kRefused, server.address_text() + " is a Sentinel: name its master instead"};
    const std::string version = server.info_field("redis_version");
    if (options_.should_follow_source &&
        parse_number<int>(version.substr(0, version.find('.'))).value_or(0) < 7) {
      return detail::CommandOutcome{kRefused,
                                    server.address_text() + " has Redis " + version +
                                        ", which replicates relative expiry times. Upgrade it to "
                                        "7, or import without --follow"};
    }
    for (const detail::DatabaseSize& database_size :
         detail::parse_keyspace_info(server.info_reply)) {
      if (!options_.expects_only_database_0 || database_size.database == 0) continue;
      return detail::CommandOutcome{
          kRefused, server.address_text() + " also has keys in database " +
                        std::to_string(database_size.database) +
                        ": name the one to copy, as in redis://" + server.address_text() + "/0"};
    }
    server.import_scope_fingerprint = url.database ? "db" + std::to_string(*url.database) : "all";
    return server;
  }

  // Connects to all masters of the source, and returns them in the order of their slots.
  // `applied_positions` holds the replication positions that the import has reached. Fails unless
  // each position belongs to the replication history of one of the masters. This keeps the import
  // from following an unrelated server at the same address.
  [[nodiscard]] Result<std::vector<MasterConnection>> connect_to_masters(
      const std::vector<ReplicationPosition>& applied_positions = {}) {
    std::string problem;
    for (std::size_t i = 0; i < known_addresses_.size(); ++i) {  // the loop may add addresses
      auto server = connect(known_addresses_[i]);
      Result<std::vector<MasterConnection>> masters =
          server ? discover_masters_via(*std::move(server)) : Error{server.error().error_message};
      const auto can_recopy_from_any_master = [&](const ReplicationPosition& position) {
        return std::ranges::any_of(*masters, [&](const MasterConnection& master) {
          return position.is_safe_to_recopy_from(master);
        });
      };
      if (masters && std::ranges::all_of(applied_positions, can_recopy_from_any_master)) {
        std::swap(known_addresses_.front(), known_addresses_[i]);
        return masters;
      }
      if (masters && masters->front().is_seshat())
        problem =
            "the cluster was set back, its feed was off, or it is not the one that was copied. It "
            "may lack writes that the copy has. To replace the copy by its keys, run --follow "
            "--force";
      else if (masters)
        problem =
            "the server has restarted, or is not the one that was copied. To replace the copy by "
            "its keys, run --follow --force";
      if (problem.empty()) problem = masters.error().text;
    }
    return Error{problem};
  }

  // Returns what the operator must do before pausing `master`, or an empty string if pausing is
  // safe. Pausing is unsafe under Redis Sentinel, which treats a paused master as dead and promotes
  // a replica. The import would then miss the writes to that replica.
  [[nodiscard]] std::string unsafe_to_pause_reason(const MasterConnection& master) const {
    if (master.info_field("cluster_enabled") == "1" || master.is_seshat()) return {};
    const auto subscriber_counts =
        master.call({"PUBSUB", "NUMSUB", "__sentinel__:hello"}, request_timeout_ms_);
    if (!subscriber_counts)
      return "can't tell whether Sentinel watches it: " + subscriber_counts.error().text;
    if (subscriber_counts->elements.size() < 2 || subscriber_counts->elements[1].integer == 0)
      return {};
    const std::string sentinel_warning_prefix = "Sentinel watches " + master.address_text();
    const std::vector<HostPort> replicas = replica_addresses(master);
    if (replicas.empty())
      return sentinel_warning_prefix +
             ", which has no replica, so one may have taken over. Name the current master, or stop "
             "the Sentinels";
    for (const HostPort& address : replicas) {
      if (const auto replica = connect(address);
          replica && replica->info_field("slave_priority") == "0")
        continue;
      return sentinel_warning_prefix + ", and would promote " +
             join_host_port(address.host, address.port) +
             " during the pause. Before it, run CONFIG SET replica-priority 0 on each replica";
    }
    return {};
  }

 private:
  // Returns advice to append to the connection error `problem`, or "" if there is no advice.
  [[nodiscard]] std::string connection_error_hint(const std::string& problem) const {
    if (problem.find("certificate") != std::string::npos)
      return "; see --tls-ca-file and --tls-cert-file";
    if (problem.ends_with("in time") && options_.should_finish_import)
      return "; CLIENT PAUSE needs the word WRITE";
    return problem.ends_with("reset by peer") && !options_.source_url.uses_tls
               ? "; for TLS, use rediss://"
               : "";
  }

  // Returns the servers to import from: all masters if `server` is part of a Redis Cluster,
  // otherwise `server` itself.
  [[nodiscard]] Result<std::vector<MasterConnection>> discover_masters_via(
      MasterConnection server) {
    if (server.info_field("cluster_enabled") == "1" && !server.is_seshat())
      return connect_to_cluster_masters(server);
    if (options_.should_follow_source || options_.should_finish_import) {
      const std::size_t known_count = known_addresses_.size();
      remember_master_and_replicas(server);
      if (server.is_seshat()) {
        // A follower names only its leader, which names all the others.
        if (known_addresses_.size() > known_count && server.info_field("role") != "master") {
          if (const auto leader = connect(known_addresses_.back()))
            remember_master_and_replicas(*leader);
        }
        if (Result<void> described = describe_feed_as_backlog(server); !described)
          return described.error();
      } else if (server.info_field("role") != "master")
        return Error{server.address_text() + " is a replica, and its master can't be reached"};
    }
    if (!server.is_seshat() && server.info_field("master_link_status") == "down") {
      return Error{server.address_text() +
                   " is a replica that has lost its master, so keys may be missing: name the "
                   "master, or run REPLICAOF NO ONE"};
    }
    std::vector<MasterConnection> masters;
    masters.push_back(std::move(server));
    return masters;
  }

  // Any node of Seshat can be a master. Its INFO describes Raft with Redis' fields, so this function
  // puts those of the feed before them.
  [[nodiscard]] Result<void> describe_feed_as_backlog(MasterConnection& node) const {
    if (node.info_field("feed_max_bytes").empty())
      return Error{node.address_text() + " has no feed of changes: run SESHAT.FEED SET 1gb there"};
    if (node.info_field("feed_replid").empty())
      return Error{node.address_text() +
                   " has several shards, and --follow needs a source with one"};
    if (node.info_field("cluster_enabled") == "1")
      (void)node.call({"SESHAT.FORWARD"}, request_timeout_ms_);
    // Unlike INFO, this is never out of date.
    const Result<resp::Value> offset = node.call({"SESHAT.FEED", "OFFSET"}, request_timeout_ms_);
    if (!offset) return offset.error();
    // The node may have caught up with a new epoch since the first INFO.
    Result<resp::Value> replication = node.call({"INFO", "replication"}, request_timeout_ms_);
    if (!replication) return replication.error();
    node.info_reply.insert(0, replication->text);
    node.info_reply.insert(0,
                           "\ncluster_enabled:0\nmaster_replid:" + node.info_field("feed_replid") +
                               "\nmaster_repl_offset:" + std::to_string(offset->integer) + "\n");
    return {};
  }

  // Returns the addresses of the server's replicas, from INFO lines such as
  // "slave0:ip=10.0.0.2,port=6379,state=online". Skips replicas with port 0, which is how `seshat
  // import` itself is listed.
  [[nodiscard]] static std::vector<HostPort> replica_addresses(const MasterConnection& server) {
    std::vector<HostPort> replicas;
    for (int i = 0;; ++i) {
      const std::string replica_line = server.info_field("slave" + std::to_string(i));
      const std::vector<std::string_view> fields = split(replica_line, "=,");
      if (fields.size() < 4) return replicas;
      const std::uint16_t port = parse_number<std::uint16_t>(fields[3]).value_or(0);
      if (port != 0) replicas.push_back({std::string(fields[1]), port});
    }
  }
  void remember_master_and_replicas(const MasterConnection& server) {
    remember_address({server.info_field("master_host"),
                      static_cast<std::uint16_t>(server.info_field_as_number("master_port"))});
    for (const HostPort& replica : replica_addresses(server)) remember_address(replica);
  }

  [[nodiscard]] Result<std::vector<MasterConnection>> connect_to_cluster_masters(
      const MasterConnection& node) {
    const Result<resp::Value> slots = node.call({"CLUSTER", "SLOTS"}, request_timeout_ms_);
    if (!slots) return slots.error();
    std::map<std::pair<std::int64_t, std::int64_t>, HostPort> master_by_slot_range;
    for (const resp::Value& range : slots->elements) {
      for (std::size_t i = 2; i < range.elements.size() && range.elements[i].elements.size() >= 2;
           ++i) {
        const std::vector<resp::Value>& node_fields = range.elements[i].elements;
        const HostPort address{
            node_fields[0].text.empty() ? node.address.host : node_fields[0].text,
            static_cast<std::uint16_t>(node_fields[1].integer)};
        remember_address(address);
        master_by_slot_range.try_emplace({range.elements[0].integer, range.elements[1].integer},
                                         address);
      }
    }
    std::vector<MasterConnection> masters;
    std::int64_t last_covered_slot = -1;
    for (const auto& [range, address] : master_by_slot_range) {
      if (last_covered_slot >= kSlotCount || range.first != last_covered_slot + 1) break;
      last_covered_slot = range.second;
      auto master = std::ranges::find(masters, address, &MasterConnection::address);
      if (master == masters.end()) {
        Result<MasterConnection> slot_owner = connect_to_slot_owner(address);
        if (!slot_owner) return slot_owner.error();
        slot_owner->first_slot = range.first;
        master = masters.insert(master, *std::move(slot_owner));
      }
      master->import_scope_fingerprint =
          to_padded_hex(fnv1a(master->import_scope_fingerprint + std::to_string(range.first) + "-" +
                              std::to_string(range.second)));
    }
    if (last_covered_slot == kSlotCount - 1) return masters;
    return Error{node.address_text() +
                 " knows no master for some slots: see redis-cli --cluster check"};
  }

  // Connects to a master of a Redis Cluster. Fails if any of the master's slots are migrating. Each
  // master must be asked, because it reports only its own migrations.
  [[nodiscard]] Result<MasterConnection> connect_to_slot_owner(const HostPort& address) const {
    auto master = connect(address);
    if (!master) return Error{master.error().error_message + "; it is a master of the cluster"};
    if (master->info_field("role") != "master")
      return Error{master->address_text() + " is no longer a master"};
    const Result<resp::Value> cluster_nodes_reply =
        master->call({"CLUSTER", "NODES"}, request_timeout_ms_);
    if (!cluster_nodes_reply) return cluster_nodes_reply.error();
    if (cluster_nodes_reply->text.find("->-") == std::string::npos &&
        cluster_nodes_reply->text.find("-<-") == std::string::npos)
      return *std::move(master);
    return Error{"slots of " + master->address_text() +
                 " are being moved: wait until that has ended"};
  }

  void remember_address(const HostPort& address) {
    if (address.port != 0 && std::ranges::count(known_addresses_, address) == 0)
      known_addresses_.push_back(address);
  }

  const Options& options_;
  const std::uint64_t request_timeout_ms_;
  // All source server addresses seen so far. The address that worked last comes first.
  std::vector<HostPort> known_addresses_;
};

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_IMPORT_SOURCE_HPP
