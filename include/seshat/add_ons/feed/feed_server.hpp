// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/feed/feed_server.hpp - a node's work for the feed: ticks, replicas and status.
//
// The leader of a shard logs a tick each second. It tells replicas that the cluster is alive, and
// removes pages after the limit was lowered or when the disks are low.
//
// Threads: the event loop.
#ifndef SESHAT_ADD_ONS_FEED_FEED_SERVER_HPP
#define SESHAT_ADD_ONS_FEED_FEED_SERVER_HPP

#include <array>
#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/feed/archive_steps.hpp"
#include "seshat/add_ons/feed/replica_session.hpp"
#include "seshat/server/add_on.hpp"

namespace seshat::feed {

class FeedServer final : public ServerAddOn {
 public:
  explicit FeedServer(ServerParts& server)
      : server_(server), replicas_(std::make_shared<Replicas>(Replicas{server.logger})) {}

  [[nodiscard]] const std::shared_ptr<Replicas>& replicas() const { return replicas_; }

  void tick() override {
    if (is_stopping_ || server_.node == nullptr) return;
    const RoutingTable& routing = store().routing_table();
    for (const GroupId shard : shards_with_feed(routing))
      log_tick_if_due(shard, std::ranges::count(routing.data_groups(), shard) != 0);
  }
  void on_iteration_end() override {
    if (replicas_->sessions.empty()) return;
    const Feed feed = feed_of(kFirstDataGroup);
    for (ReplicaSession* session : std::vector(replicas_->sessions)) session->send_news(feed);
  }
  void on_stop() override {
    is_stopping_ = true;
    while (!replicas_->sessions.empty()) replicas_->sessions.back()->disconnect();
  }

  void append_info(std::string_view section, std::string& out) const override {
    using node_info::append_field;
    const Feed feed = section == "replication" ? feed_of(kFirstDataGroup) : Feed{};
    if (!feed.is_on()) return;
    append_field(out, "feed_max_bytes", feed.max_bytes);
    if (!store().routing_table().is_unsharded_cluster()) return;
    const auto access_state = store().access_state(kFirstDataGroup).latest();
    append_field(out, "feed_replid",
                 replication_id(server_.control, feed.id, access_state->ownership->move_number,
                                feed.last_epoch()));
    std::string epochs;
    for (const FeedEpoch& epoch : feed.epochs)
      epochs += std::to_string(epoch.id) + "=" + std::to_string(epoch.first_offset) + ",";
    append_field(out, "feed_epochs", epochs.substr(0, epochs.size() - 1));
    append_field(out, "feed_first_offset", feed.first_offset);
    append_field(out, "feed_offset", feed.end_offset);
    append_field(out, "feed_full_copies", replicas_->full_copy_count);
    append_field(out, "feed_continuations", replicas_->continuation_count);
    for (std::size_t i = 0; i < replicas_->sessions.size(); ++i)
      append_field(out, "feed_replica" + std::to_string(i), replicas_->sessions[i]->describe());
  }
  void append_metrics(std::vector<Metric>& out) const override {
    const Feed first_feed = feed_of(kFirstDataGroup);
    if (!first_feed.is_on()) return;
    std::uint64_t size_bytes = 0;
    for (const GroupId shard : shards_with_feed(store().routing_table())) {
      const Feed feed = feed_of(shard);
      size_bytes += feed.end_offset - feed.first_offset;
    }
    out.push_back(
        {"seshat_feed_bytes", "gauge", "The size of the feeds of this node's shards", size_bytes});
    out.push_back({"seshat_feed_replicas", "gauge", "Replicas that read the feed from this node",
                   replicas_->sessions.size()});
    out.push_back({"seshat_feed_full_copies_total", "counter",
                   "Copies of all keys that this node has begun to send to replicas",
                   replicas_->full_copy_count});
    out.push_back({"seshat_feed_dropped_replicas_total", "counter",
                   "Replicas that were disconnected, because the feed no longer had their offset",
                   replicas_->dropped_count});
    if (first_feed.archived_until_ms == 0) return;
    out.push_back({"seshat_feed_archived_timestamp_seconds", "gauge",
                   "The time up to which the archive has the changes of all shards; 0: it has none",
                   first_feed.archived_until_ms / 1000});
    out.push_back({"seshat_feed_archive_gap_timestamp_seconds", "gauge",
                   "When the archive last had a gap; 0: never",
                   first_feed.archive_gap_at_ms / 1000});
  }

 private:
  static constexpr std::uint64_t kTickIntervalMs = 900;  // an idle node ticks once a second
  static constexpr std::uint64_t kInFlight = ~std::uint64_t{0};

  [[nodiscard]] ReplicatedStore& store() const { return server_.node->store(); }
  [[nodiscard]] Feed feed_of(GroupId shard) const {
    if (server_.node == nullptr || store().replica_generation(shard) == 0) return {};
    return store().live_shard(shard).latest_rules().feed;
  }
  // A shard without keys needs no time marks, and SESHAT.FEED DEL does not reach it.
  void log_tick_if_due(GroupId shard, bool has_keys) {
    const Feed feed = feed_of(shard);
    if (feed.id == 0 || store().is_leader_of(shard) != true) return;
    const bool is_disk_low = store().is_disk_full(shard);
    const bool has_excess = feed.has_page_beyond(is_disk_low ? Feed::kMinBytes : feed.max_bytes);
    std::uint64_t& due_at_ms = next_tick_at_ms_[shard];
    const bool must_turn_off = !has_keys && feed.is_on() && !feed_of(kFirstDataGroup).is_on() &&
                               !has_pending_key_moves(store().routing_table().shard_map());
    const bool is_due = (has_keys || must_turn_off) && server_.control.now_ms() >= due_at_ms;
    if (due_at_ms == kInFlight || (!is_due && !has_excess)) return;
    due_at_ms = kInFlight;
    Operation operation{.type = OperationType::kAdvanceClock, .arguments = {}};
    operation.disk_state = is_disk_low ? DiskSpaceState::kLow : DiskSpaceState::kHasRoom;
    if (must_turn_off)
      operation = {.type = OperationType::kCommand,
                   .arguments = {"seshat.feed", "del"},
                   .routing_epoch = store().routing_table().routing_epoch()};
    const auto on_done = [this, &due_at_ms](const Outcome*) {
      due_at_ms = server_.control.now_ms() + kTickIntervalMs;
    };
    (void)store().propose(shard, std::move(operation), replicas_->waiters.create_waiter(on_done));
  }

  const ServerParts& server_;
  const std::shared_ptr<Replicas> replicas_;
  std::map<GroupId, std::uint64_t> next_tick_at_ms_;  // or kInFlight
  bool is_stopping_ = false;
};

inline void psync(InFlightRequests& requests, const Command& command, Args args) {
  const auto* server = find_part<FeedServer>(requests.host.control().add_on_parts);
  if (server == nullptr) return requests.reply_error("ERR this server has no feed");
  requests.add_on_state<ReplicaSession>().start(server->replicas(), command, args);
}

inline void run_archive_step(InFlightRequests& requests, const Command& command, Args args) {
  const auto* server = find_part<FeedServer>(requests.host.control().add_on_parts);
  if (server == nullptr) return requests.reply_error("ERR this server has no feed");
  ArchiveStep{requests.add(&command, ArchiveStep::kChunkBytes), server->replicas()->waiters}.run(
      args);
}

// clang-format off
inline constexpr auto kReplicaCommands = std::to_array<Command>({
    {.name = "psync", .request = &psync, .arity = 3,
     .flags = kAdmin | kDangerous | kNoScript | kNoMulti | kWaitsForEarlierReplies,
     .group = "server", .since = "2.8.0", .complexity = "O(N) where N is the number of keys",
     .summary = "Sends all keys to a replica if it needs them, and then the feed of changes",
     .syntax = "replicationid offset", .kind = CommandKind::kRequest},
    {.name = "seshat.archive", .request = &run_archive_step, .arity = -2,
     .flags = admin_commands::kClusterAdminFlags | kNoMulti, .group = "server", .since = "2.0.0",
     .complexity = "O(1)", .summary = "Reads the feeds of all shards, for `seshat backup --feed`",
     .syntax = "(step: SHARDS | READ | DONE) [argument ...]", .kind = CommandKind::kRequest},
});
// clang-format on

}  // namespace seshat::feed

#endif  // SESHAT_ADD_ONS_FEED_FEED_SERVER_HPP
