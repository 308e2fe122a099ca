// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/feed/archive_steps.hpp - SESHAT.ARCHIVE, with which `seshat backup --feed` reads the feeds.
//
//   SHARDS                  replies with a map: has-sql, cluster, history, wal-end, and the shards
//   READ shard offset       replies with a map: id (0: the feed is off), first-offset, end-offset,
//                           time-ms, and the next bytes. They are missing if the feed lacks `offset`
//   DONE until-ms has-gap   tells the cluster how far the archive has come, for its metrics
//
// READ needs a replica of the shard on this node, and sees all acknowledged writes.
//
// Threads: the event loop. The feed is read on the storage's threads.
#ifndef SESHAT_ADD_ONS_FEED_ARCHIVE_STEPS_HPP
#define SESHAT_ADD_ONS_FEED_ARCHIVE_STEPS_HPP

#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "seshat/add_ons/backup/source.hpp"
#include "seshat/cluster/callback_waiters.hpp"
#include "seshat/server/requests.hpp"

namespace seshat::feed {

// Returns the shards that may have a feed. One that has given its keys away keeps its feed.
[[nodiscard]] inline std::vector<GroupId> shards_with_feed(const RoutingTable& routing) {
  std::vector<GroupId> shards = routing.data_groups();
  for (const GroupInfo& shard : routing.shard_map().shards) {
    if (!shard.owns_keys() && !shard.is_abandoned) shards.push_back(shard.id);
  }
  return shards;
}

// One request. Callbacks hold copies of this object.
struct ArchiveStep {
  static constexpr std::uint64_t kChunkBytes = 1 << 20;

  Request& request;
  CallbackWaiters& waiters;

  // Finishes the request, perhaps before it returns.
  void run(Args args) const {
    if (store().cluster_version() < ClusterVersion::k2_0 ||
        !store().routing_table().has_shard_map())
      return refuse("TRYAGAIN the cluster has not reached version 2.0, or this node is starting");
    if (args.size() == 2 && equals_ignoring_case(args[1], "shards")) return list_shards();
    const auto first = args.size() == 4 ? parse_number<std::uint64_t>(args[2]) : std::nullopt;
    const auto second = args.size() == 4 ? parse_number<std::uint64_t>(args[3]) : std::nullopt;
    if (first && second && equals_ignoring_case(args[1], "read"))
      return read(GroupId{*first}, *second);
    if (first && second && equals_ignoring_case(args[1], "done")) return record(args[2], args[3]);
    refuse("ERR syntax error: SESHAT.ARCHIVE SHARDS | READ shard offset | DONE until-ms has-gap");
  }

 private:
  [[nodiscard]] ReplicatedStore& store() const { return request.requests.host.store(); }
  void refuse(std::string_view error) const {
    request.writer().error(error);
    request.requests.finish(request);
  }

  void list_shards() const {
    const ServerControl& server = request.requests.host.control();
    std::string history;
    server.append_info("history", history);
    std::vector<Metric> metrics;
    for (const AddOnPart* part : server.add_on_parts) part->append_metrics(metrics);
    const auto wal_end = std::ranges::find(metrics, "seshat_sql_wal_bytes_total", &Metric::name);
    const RoutingTable& routing = store().routing_table();
    const std::vector<GroupId> shards = shards_with_feed(routing);
    resp::Writer reply = request.writer();
    const auto* backups = find_part<BackupSource>(server.add_on_parts);
    reply.map(5);
    reply.field("has-sql", std::uint64_t{backups != nullptr &&
                                         backups->sql_state() == BackupSource::SqlState::kInUse});
    reply.field("cluster", server.topology().cluster_id);
    reply.field("history", history);
    reply.field("wal-end", wal_end != metrics.end() ? wal_end->value : 0);
    reply.bulk("shards");
    reply.array(shards.size());
    for (const GroupId shard : shards) {
      reply.map(2);
      reply.field("shard", shard.value);
      reply.field("is-in-use",
                  static_cast<std::uint64_t>(std::ranges::count(routing.data_groups(), shard)));
    }
    request.requests.finish(request);
  }

  [[nodiscard]] bool has_replica(GroupId shard) const {
    return std::ranges::count(shards_with_feed(store().routing_table()), shard) != 0 &&
           store().replica_generation(shard) != 0;
  }
  void read(GroupId shard, std::uint64_t offset) const {
    if (!has_replica(shard)) return refuse("NOREPLICA this node has no replica of the shard");
    const auto read_on_storage_thread = [*this, shard, offset](const OrderedMap&) {
      const ShardView view = store().open_view(shard, 0);
      std::string bytes;
      AppliedState state;
      const Lookup lookup = read_applied_state(*view.rows, bytes, state);
      bytes.clear();
      const Feed feed = state.rules.feed;
      const bool has_offset = offset >= feed.first_offset && offset <= feed.end_offset;
      const bool ok = (lookup == Lookup::kFound || lookup == Lookup::kAbsent) &&
                      !state.is_replica_dropped &&
                      (!has_offset || feed.read(*view.rows, offset, kChunkBytes, bytes));
      store().post([*this, feed, ok, bytes = std::move(bytes)] {
        if (!ok) return refuse("ERR this node can't read the feed of the shard");
        reply_with(feed, bytes);
      });
    };
    const auto on_caught_up = [*this, shard, read_on_storage_thread](const Outcome* outcome) {
      if (outcome == nullptr || !has_replica(shard))
        return refuse("CLUSTERDOWN this node reaches no leader of the shard");
      store().read_from_disk(shard, DiskReadKind::kManyLookups, read_on_storage_thread);
    };
    store().notify_when_readable(shard, {}, true, waiters.create_waiter(on_caught_up));
  }
  void reply_with(const Feed& feed, std::string_view bytes) const {
    resp::Writer reply = request.writer();
    reply.map(5);
    reply.field("id", feed.is_on() ? feed.id : 0);
    reply.field("first-offset", feed.first_offset);
    reply.field("end-offset", feed.end_offset);
    reply.field("time-ms", feed.time_ms);
    reply.field("bytes", bytes);
    request.requests.finish(request);
  }

  void record(std::string_view until_ms, std::string_view has_gap) const {
    if (std::ranges::count(split(store().disabled_add_ons(), " "), "feed") != 0)
      return refuse("ERR not all nodes have the add-on feed");
    const auto on_done = [*this](const Outcome* outcome) {
      if (outcome == nullptr || !outcome->reply.starts_with('+'))
        return refuse("TRYAGAIN shard 1 has not recorded it");
      request.writer().simple_string("OK");
      request.requests.finish(request);
    };
    (void)store().propose(kFirstDataGroup,
                          {.type = OperationType::kCommand,
                           .arguments = {"seshat.feed", "archived", until_ms, has_gap},
                           .routing_epoch = store().routing_table().routing_epoch()},
                          waiters.create_waiter(on_done));
  }
};

}  // namespace seshat::feed

#endif  // SESHAT_ADD_ONS_FEED_ARCHIVE_STEPS_HPP
