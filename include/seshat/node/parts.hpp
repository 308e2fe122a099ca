// SPDX-License-Identifier: Apache-2.0
// seshat/node/parts.hpp - the parts of one node. node.hpp starts and drives them.
//
// Threads: the loop. Any thread may use `post` and `mailbox`.
#ifndef SESHAT_NODE_PARTS_HPP
#define SESHAT_NODE_PARTS_HPP

#include <functional>
#include <memory>
#include <optional>
#include <string>

#include "seshat/base/mailbox.hpp"
#include "seshat/cluster/forwarding.hpp"
#include "seshat/cluster/snapshot_exchange.hpp"
#include "seshat/node/backups.hpp"
#include "seshat/node/elections.hpp"
#include "seshat/node/local_node.hpp"
#include "seshat/node/shard_reports.hpp"
#include "seshat/node/sql_group.hpp"
#include "seshat/node/state_check.hpp"

namespace seshat {

struct NodeParts {
  // How many frames from peers may wait for the event loop. Later ones are dropped.
  static constexpr std::size_t kMaxWaitingFrames = 4096;

  NodeParts(const Config& its_config, NodeEnvironment& environment, const Logger& its_logger,
            LocalNode::Callbacks its_callbacks,
            decltype(ClusterMember::Environment::start_groups) start_groups)
      : config(its_config),
        logger(its_logger.of(LogPart::kNode).with({{"node", config.node.id}})),
        clock(environment.clock),
        callbacks(std::move(its_callbacks)),
        move_piece_bytes(std::min(environment.move_piece_bytes, max_operation_size_bytes() / 2)),
        storage(std::move(environment.storage)),
        cluster({config, environment.http_addr, *storage, clock, environment.random, post,
                 std::bind_front(&NodeParts::fail, this), std::move(start_groups)},
                logger) {}

  [[nodiscard]] Replica& replica(GroupId group) const { return *groups.replicas().at(group); }
  [[nodiscard]] const Placement& placement() const { return cluster.placement(); }
  [[nodiscard]] bool has_replica(GroupId group) const { return placement().has_replica(group); }
  // Redis clients do not depend on the SQL group, or on spare shards.
  [[nodiscard]] bool has_keys_or_members(GroupId group) const {
    const GroupInfo* info = cluster.routing().find(group);
    const bool is_spare = info != nullptr && info->is_placed && !info->has_keys();
    return replica(group).kind() != GroupKind::kSql && has_replica(group) && !is_spare;
  }
  // The largest log entry that every node accepts: a request, the overhead of its arguments, and watched keys.
  [[nodiscard]] std::size_t max_operation_size_bytes() const {
    return 2 * config.common_request_bytes() +
           TransactionQueue::kMaxWatched * config.limits.max_key_size_bytes;
  }
  [[nodiscard]] std::uint64_t write_memory_bytes() const {
    return seshat::write_memory_bytes(config.storage.memory_mb, limits.max_memory_per_write_mb);
  }
  // A forwarded request may have to wait for the slowest write.
  [[nodiscard]] std::uint64_t forwarding_timeout_ms() const {
    constexpr std::uint64_t kStepsPerSecond = 250'000'000;
    return 1000 * (limits.raft_rpc_timeout_secs + limits.max_steps_per_write / kStepsPerSecond);
  }
  void fail(std::string what, std::string_view headline) {
    if (failure) return;
    logger.error(headline, {{"reason", what}});
    failure = std::move(what);
    for (const auto& [id, replica] : groups.replicas()) replica->abandon();
    if (forwarding) forwarding->abandon();
    if (backups) backups->begin_stop();
  }
  void refresh_placement() {
    for (const GroupId id : cluster.placement().refresh()) {
      forwarding->leadership_changed(id);
      reports.placement_changed(id);
      if (!placement().has_replica(id)) replica(id).refuse_waiting();
    }
  }

  const Config& config;
  Config::Limits limits = config.limits;  // with the changes of CONFIG SET
  Logger logger;
  const NodeClock& clock;
  RaftRecorder recorder{[this] { return clock.steady_now(); }, NodeId{config.node.id}};
  const LocalNode::Callbacks callbacks;
  const std::size_t move_piece_bytes;
  Mailbox<std::function<void()>> mailbox{callbacks.wake, kMaxWaitingFrames};
  const std::function<void(std::function<void()>)> post{
      [this](std::function<void()> work) { mailbox.push(std::move(work)); }};
  std::unique_ptr<Storage> storage;
  ClusterMember cluster;
  Groups groups{*storage, clock};
  Elections elections{config, clock, cluster};
  std::unique_ptr<SqlGroup> sql;     // null without sql.enabled
  std::unique_ptr<Network> network;  // null: no peer port
  std::unique_ptr<SnapshotExchange> exchange;
  std::unique_ptr<Forwarding> forwarding;
  Publishing publishing{cluster.id(), clock, cluster};
  ShardReports reports{groups, cluster, publishing, clock,
                       config.client.on_follower == Config::OnFollower::kRedirect};
  std::unique_ptr<Backups> backups;
  std::unique_ptr<BackgroundSave> save;
  RoundTrips round_trips;
  StateCheck state_check{logger};
  bool stopping = false;
  std::optional<std::string> failure;
};

}  // namespace seshat

#endif  // SESHAT_NODE_PARTS_HPP
