// SPDX-License-Identifier: Apache-2.0
// seshat/node.hpp - one node: opens the Raft groups that the map names, and drives them.
//
//   server ──> ClientStore (node/client_store.hpp) ──> Groups (node/groups.hpp) ──> Storage, Network
//                                                        ^                              │
//                                                        └──── Inbox (node/inbox.hpp) <─┘
//
// The owner's loop calls tick() every tick_interval_ms(), drain() when woken, and end_iteration()
// at the end of each iteration. All results of an iteration are then written to disk together and
// sent to each peer in one message. New proposals may wait for more of them, until
// batch_deadline().
//
// Start:   node/open.hpp opens a node over RocksDB and gRPC. The simulator passes its own
//          NodeEnvironment.
// Threads: the loop makes every call. Storage and network answer through the mailbox.
// Needs:   the headers of node/, cluster/ and kv/, config.hpp. Neither RocksDB nor gRPC.
#ifndef SESHAT_NODE_HPP
#define SESHAT_NODE_HPP

#include "seshat/node/client_store.hpp"
#include "seshat/node/inbox.hpp"
#include "seshat/node/info.hpp"
#include "seshat/node/moves.hpp"
#include "seshat/node/parts.hpp"

namespace seshat {

inline constexpr std::uint64_t kMaxTickIntervalMs = 1000;

class Node final : public LocalNode, private LeadershipObserver {
 public:
  // Restores the state on disk and opens the peer port. One of `callbacks` is called when drain()
  // has work. After an error, no thread is left running.
  // It is a template, so that src/units/node.cpp can compile it for the daemon and the simulator.
  template <class = void>
  [[nodiscard]] static Result<std::unique_ptr<LocalNode>> start(const Config& config,
                                                                NodeEnvironment environment,
                                                                const Logger& logger,
                                                                Callbacks callbacks);
  ~Node() override;
  Node(const Node&) = delete;
  Node& operator=(const Node&) = delete;

  [[nodiscard]] ReplicatedStore& store() override { return store_; }
  [[nodiscard]] const NodeView& view() const override { return view_; }
  [[nodiscard]] const NodeParts& parts() const { return node_; }

  // ---- the event loop
  void tick() override;
  void end_iteration() override;
  [[nodiscard]] std::uint64_t tick_interval_ms() const override {
    if (node_.cluster.is_joining() || node_.stopping || node_.exchange->has_long_log() ||
        node_.forwarding->has_queued_reads() || node_.forwarding->has_delayed() ||
        !store_.is_idle() || !moves_.is_idle())
      return kTickIntervalMs;
    std::uint64_t interval_ms = kMaxTickIntervalMs;
    for (const auto& [id, replica] : node_.groups.replicas()) {
      const bool rests = !node_.placement().has_replica(id) && view_.leader(id) != NodeId{};
      if (!rests) interval_ms = std::min(interval_ms, replica->raft().max_tick_ms());
    }
    return interval_ms;
  }
  void drain() override {
    node_.mailbox.take(events_);
    for (const std::function<void()>& handle : events_) handle();
  }
  void set_short_of_cpu(bool is_short) override { node_.groups.set_short_of_cpu(is_short); }
  [[nodiscard]] std::optional<Batching::Clock::time_point> batch_deadline() const override {
    return node_.groups.batch_deadline();
  }
  [[nodiscard]] bool await_leader() override {
    return node_.elections.update(node_.groups, !node_.stopping && !node_.failure);
  }
  [[nodiscard]] bool end_write_pause() override { return store_.end_write_pause(); }

  // ---- the server and operators
  void set_remote_reader(RemoteReader* reader) override { store_.set_remote_reader(reader); }
  void begin_save() override { node_.save->begin(); }
  [[nodiscard]] const SaveStatus& save_status() const override { return node_.save->status(); }
  [[nodiscard]] sql::Group* sql_group() override { return node_.sql.get(); }
  [[nodiscard]] Publishing& publishing() override { return node_.publishing; }
  void set_key_event_classes(KeyEventClasses classes) override {
    key_event_classes_ = classes;
    for (const auto& shard : node_.groups.shards()) shard->set_key_event_classes(classes);
  }
  void set_security(PeerSecurity security) override {
    if (node_.network) node_.network->set_security(std::move(security));
  }
  void set_write_limits(const Config::Limits& limits) override {
    node_.limits = limits;
    node_.forwarding->set_timeout_ms(node_.forwarding_timeout_ms());
    is_dirty_ = true;
  }
  void set_dial(const config::Dial& dial) override { node_.cluster.set_dial(dial); }
  [[nodiscard]] RaftRecorder& recorder() override { return node_.recorder; }

  // ---- stopping
  void begin_shutdown() override {
    node_.stopping = is_dirty_ = true;  // so that no shard is handed back
    node_.groups.begin_stop();
    node_.backups->begin_stop();
  }
  [[nodiscard]] bool may_stop() const override {
    if (node_.forwarding->waiting() != 0) return false;
    return std::all_of(
        node_.groups.replicas().begin(), node_.groups.replicas().end(), [&](const auto& entry) {
          const Replica& replica = *entry.second;
          const bool hands_over = replica.raft().is_leader() && has_other_voters(replica);
          return replica.waiting() == 0 && !hands_over;
        });
  }
  void refuse_waiting() override {
    for (const auto& [id, replica] : node_.groups.replicas()) replica->refuse_waiting();
    node_.forwarding->abandon(Refusal::kNotLeader);
  }
  [[nodiscard]] const std::optional<std::string>& failure() const override { return node_.failure; }
  [[nodiscard]] bool was_removed() const override { return node_.cluster.was_removed(); }

 private:
  // After its disk has stalled, shards do not return to this node for this long.
  static constexpr std::uint64_t kDeclinesToLeadMs = 300'000;
  // Used if the node has no peer port.
  class NoTransport final : public Transport {
   public:
    void send(GroupId, raft::Message) override {}
  };
  // Waiting requests are completed first, so that their clients get replies.
  void transfer_leadership() {
    for (const auto& [id, replica] : node_.groups.replicas()) {
      if (replica->raft().is_leader() && replica->waiting() == 0) replica->transfer_leadership();
    }
  }
  [[nodiscard]] bool has_other_voters(const Replica& replica) const {
    const std::vector<NodeId>& voters = replica.raft().configuration().voters;
    return voters.size() > 1 || (voters.size() == 1 && voters.front() != node_.cluster.id());
  }

  Node(const Config& config, NodeEnvironment environment, const Logger& logger, Callbacks callbacks)
      : environment_(std::move(environment)),
        node_(config, environment_, logger, std::move(callbacks),
              std::bind_front(&Node::start_groups, this)) {}
  [[nodiscard]] Result<void> begin();
  void make_services();
  [[nodiscard]] Group& make_group(const GroupInfo& info);
  [[nodiscard]] Result<void> start_groups(const std::vector<GroupInfo>& groups);
  void start_group(const GroupInfo& info, Group& group, raft::Restored restored);
  void tick_placement();
  void log_changes();
  void send_status();
  void leadership_changed(GroupId group) override;

  NodeEnvironment environment_;
  NodeParts node_;
  const std::uint64_t seed_ = environment_.random();
  ClientStore store_{node_, seed_};
  Moves moves_{node_, store_, seed_};
  Inbox inbox_{node_};
  node_info::View view_{node_};
  NoTransport no_transport_;
  KeyEventClasses key_event_classes_ = 0;
  std::vector<std::function<void()>> events_;  // reused by drain()
  std::map<GroupId, NodeId> leaders_;          // when leadership_changed() was last called; 0: none
  std::uint64_t next_status_ms_ = 0;
  std::uint64_t declines_until_ms_ = 0;
  bool reported_disk_low_ = false;
  bool logged_disk_low_ = false;
  ClusterVersion logged_version_ = ClusterVersion::kNewest;  // a new node logs no upgrade
  bool is_dirty_ = false;  // other nodes should get the status now
};

template <class>
Result<std::unique_ptr<LocalNode>> Node::start(const Config& config, NodeEnvironment environment,
                                               const Logger& logger, Callbacks callbacks) {
  std::unique_ptr<Node> node(
      new Node(config, std::move(environment), logger, std::move(callbacks)));
  if (Result<void> done = node->begin(); !done) return done.error();
  return std::unique_ptr<LocalNode>(std::move(node));
}

#ifdef SESHAT_SEPARATE_UNITS
extern template Result<std::unique_ptr<LocalNode>> Node::start<>(const Config&, NodeEnvironment,
                                                                 const Logger&, Callbacks);
#endif

// ---- Starting -----------------------------------------------------------------------------------

// The system group comes first, because it has the map.
inline Result<void> Node::begin() {
  ClusterMember& cluster = node_.cluster;
  Result<raft::Restored> system = cluster.restore();
  if (!system) return system.error();
  if (cluster.membership().record()) logged_version_ = cluster.membership().cluster_version();
  if (logged_version_ < ClusterVersion::kNewest && !node_.config.cluster.auto_upgrade) {
    node_.logger.info("holds the cluster's version back, because cluster.auto_upgrade is false",
                      {{"version", version_text(logged_version_)}});
  }
  if (Result<void> done = cluster.resolve_origin(); !done) return done;
  if (const NodeEnvironment::Connect connect = std::exchange(environment_.connect, {})) {
    auto network =
        connect({cluster.id(), cluster.dialed(), node_.max_operation_size_bytes()}, inbox_);
    if (!network) return network.error();
    node_.network = *std::move(network);
    cluster.connect(node_.network.get());
  }
  make_services();
  start_group({.id = kSystemGroup, .kind = GroupKind::kSystem}, cluster, *std::move(system));
  if (Result<void> done = cluster.open_groups(); !done) return done;
  if (Result<void> done = cluster.check_peer_port(); !done) return done;
  cluster.join();
  store_.start();
  node_.storage->start(inbox_);
  return {};
}

inline void Node::make_services() {
  const Config& config = node_.config;
  ClusterMember& cluster = node_.cluster;
  node_.exchange = std::make_unique<SnapshotExchange>(
      SnapshotExchange::Options{config.raft.snapshot_interval_entries,
                                config.raft.snapshot_interval_bytes, config.raft.max_log_size_bytes,
                                config.raft.snapshot_max_mb_per_sec << 20},
      SnapshotExchange::Environment{*node_.storage, node_.network.get(), cluster.membership(),
                                    node_.clock, node_.post,
                                    [&](NodeId member) { return cluster.dial_addr(member); }},
      node_.logger);
  node_.forwarding = std::make_unique<Forwarding>(
      node_.groups.replicas(), node_.clock, node_.forwarding_timeout_ms(),
      environment_.random() >> 1, store_, &node_.recorder);
  node_.backups = std::make_unique<Backups>(Backups::Environment{
      *node_.storage, node_.clock, node_.post,
      [this](GroupId group, Waiter& waiter) { store_.catch_up(group, waiter); },
      [this](GroupId group, Refusal refusal) {
        const auto slot = !store_.routing().has_one_owner() ? std::nullopt : std::optional<Slot>(0);
        return store_.refusal_text(group, slot, refusal, false);
      },
      [&] { return cluster.membership().cluster_id(); },
      [&](GroupId group) { return cluster.placement().remote_leader(group); },
      [this](NodeId node, const std::string& step, Waiter& waiter) {
        node_.forwarding->call_backup(node, step, Backups::kMaxIdleMs, waiter);
      },
      cluster.routing(), &store_.coordinator()});
  node_.save = std::make_unique<BackgroundSave>(
      *node_.backups, BackgroundSave::Environment{config.node.data_dir + "/dump.rdb",
                                                  config.limits.min_free_disk_mb, node_.post,
                                                  node_.clock, node_.logger});
  if (!config.sql.enabled) return;
  node_.sql = std::make_unique<SqlGroup>(SqlGroup::Environment{
      cluster.id(), node_.clock, node_.post,
      [this](GroupId group, auto work) {
        node_.storage->read_from_disk(group, DiskRead::kLive, std::move(work));
      },
      [this](NodeId to, EncodedMessage message) {
        if (node_.network) node_.network->send_now(to, std::move(message));
      },
      [this](std::function<void()> work) {
        node_.mailbox.leave(std::move(work));
        inbox_.on_batch_end();
      }});
  inbox_.set_sql(*node_.sql);
}

inline Group& Node::make_group(const GroupInfo& info) {
  if (info.kind == GroupKind::kSql) return *node_.sql;
  raft::require(info.kind == GroupKind::kData, "the map has a group of an unknown kind");
  Shard& shard = node_.groups.make_shard(
      info.id, {*node_.storage, node_.clock, node_.cluster.membership(), node_.post,
                [this](GroupId group, auto events) { node_.reports.applied(group, events); }});
  shard.set_key_event_classes(key_event_classes_);
  return shard;
}

inline Result<void> Node::start_groups(const std::vector<GroupInfo>& groups) {
  const auto placed = std::ranges::count_if(groups, &GroupInfo::is_placed);
  if (Result<void> done = environment_.reserve_appliers(static_cast<std::size_t>(placed)); !done)
    return done;
  for (const GroupInfo& info : groups) {
    if (node_.groups.find(info.id) != nullptr) continue;
    Group& group = make_group(info);
    Result<raft::Restored> restored = node_.storage->restore(info.id, group.machine());
    if (!restored) return restored.error();
    start_group(info, group, *std::move(restored));
  }
  // A group without keys has hardly any entries.
  const std::set<GroupId> owners = owners_of(store_.routing().map());
  for (Shard* shard : node_.groups.shards()) {
    shard->replica().share_memory(environment_.raft, owners.contains(shard->id())
                                                         ? owners.size()
                                                         : store_.routing().map().shards.size());
  }
  node_.refresh_placement();
  store_.note_map();
  return {};
}

// Groups that are on all nodes get the same seed, so that one node tends to lead them. Their
// heartbeats then share messages.
inline void Node::start_group(const GroupInfo& info, Group& group, raft::Restored restored) {
  raft::Config config = environment_.raft;
  config.id = node_.cluster.id();
  const auto founder = info.founders.find(config.id);
  const NodeIdentity& identity = node_.storage->identity();
  const bool joins = info.founders.empty() ? identity.origin.joins()
                                           : founder == info.founders.end() ||
                                                 founder->second != identity.incarnation;
  const auto add_voters = [&](const auto& founders) {
    for (const auto& each : founders) config.voters.push_back(each.first);
  };
  if (info.founders.empty()) add_voters(node_.cluster.membership().initial_members());
  if (!joins) add_voters(info.founders);
  config.seed = info.is_placed ? environment_.random() : seed_;
  Transport& transport = node_.network ? static_cast<Transport&>(*node_.network) : no_transport_;
  group.start({info.id,
               config,
               std::move(restored),
               node_.config.limits.request_timeout_secs * 1000,
               {node_.clock, node_.groups, transport, *node_.storage, *node_.exchange, *this,
                &node_.recorder, info.kind, info.is_placed},
               joins});
  node_.groups.add(group);
  node_.cluster.add(group.replica());
  node_.exchange->set_replicas(node_.groups.replicas());
  if (info.kind == GroupKind::kData) node_.forwarding->add(group.replica());
  is_dirty_ = true;
}

// The network stops first, so that no new work arrives. Then the storage completes its pending
// work.
inline Node::~Node() {
  node_.network.reset();
  node_.storage->stop();  // events may arrive until it returns
  node_.exchange.reset();
  node_.save.reset();
  node_.backups.reset();
  events_.clear();
  node_.mailbox.take(events_);
  events_.clear();  // they may refer to objects of the storage
  node_.storage.reset();
}

// ---- The event loop -----------------------------------------------------------------------------

inline void Node::tick() {
  if (node_.failure) return;
  node_.groups.allow_for_large_changes();
  node_.groups.watch_disk(node_.cluster.is_reading_records());
  for (const auto& [id, replica] : node_.groups.replicas()) {
    const raft::Raft& raft = replica->raft();
    const bool was_leading = raft.is_leader() && !raft.transferring();
    replica->tick();
    if (was_leading && raft.transferring() && raft.disk_stalled()) {
      node_.logger.warn("hands over its leadership, because its disk does not complete a write",
                        {{"group", id}, {"waited_ms", node_.storage->stats().unsynced_age_ms}});
      declines_until_ms_ = node_.clock.now_ms() + kDeclinesToLeadMs;
    }
  }
  for (const auto& [id, replica] : node_.groups.replicas()) node_.groups.find(id)->tick();
  node_.exchange->tick();
  node_.forwarding->tick();
  node_.publishing.tick();
  const Membership& membership = node_.cluster.membership();
  if (node_.sql)
    node_.sql->observe(membership.roles(), membership.record(), node_.storage->disk_low());
  node_.backups->tick();
  store_.tick();
  moves_.tick();
  if (node_.stopping) transfer_leadership();
  tick_placement();
  log_changes();
  if (node_.storage->disk_low() != reported_disk_low_) is_dirty_ = true;
  if (node_.clock.now_ms() >= next_status_ms_) send_status();
}

inline void Node::log_changes() {
  const ClusterVersion version = node_.cluster.membership().cluster_version();
  if (version > logged_version_) {
    logged_version_ = version;
    node_.logger.info("the cluster's version has risen; older releases can't run here any more",
                      {{"version", version_text(version)}});
  }
  const bool is_low = node_.storage->disk_low();
  if (std::exchange(logged_disk_low_, is_low) == is_low) return;
  if (!is_low) return node_.logger.info("the disk has room again");
  node_.logger.warn("the disk is low, so writes may be refused: delete keys, or enlarge it",
                    {{"min_free_disk_mb", node_.config.limits.min_free_disk_mb}});
}

// A replica that the map has moved away is closed. A node that was just added again may still be
// listed as removed, but it has a leader.
inline void Node::tick_placement() {
  Placement& placement = node_.cluster.placement();
  node_.refresh_placement();
  node_.reports.tick();
  for (const auto& shard : node_.groups.shards()) {
    if (!node_.stopping) placement.follow_preference(shard->replica(), shard->state_time_ms() == 0);
    if (placement.is_removed(shard->id()) && shard->raft().leader() == NodeId{})
      node_.exchange->drop_replica(shard->id());
  }
  if (!node_.stopping) placement.follow_preference(node_.cluster.replica(), false);
  is_dirty_ = placement.take_dirty() || is_dirty_;
}

inline void Node::send_status() {
  const std::uint64_t now_ms = node_.clock.now_ms();
  next_status_ms_ = now_ms + ClusterMember::kStatusIntervalMs;
  is_dirty_ = false;
  reported_disk_low_ = node_.storage->disk_low();
  if (!node_.network) return;
  NodeStatus status = node_info::status_of(node_);
  status.max_memory_bytes = node_.write_memory_bytes();
  status.is_stopping = node_.stopping;
  status.move = moves_.report();
  status.move_room_bytes = moves_.own_room_bytes();
  status.disk_has_stalled = now_ms < declines_until_ms_;
  node_.reports.add_to(status);
  node_.cluster.placement().heard(node_.cluster.id(), status);
  // A node whose data is wrong must neither answer reads nor lead.
  const auto why = node_.state_check.check(status, node_.cluster, node_.groups.replicas(), now_ms);
  if (why) node_.fail(node_.storage->reject_data(*why), ClusterMember::kBrokenPromise);
  node_.network->send_status(std::move(status));
}

inline void Node::end_iteration() {
  if (node_.failure) return;
  if (!moves_.is_idle() && moves_.update()) is_dirty_ = true;
  if (node_.forwarding->has_delayed()) node_.forwarding->serve_delayed();
  node_.storage->hold_appends(true);
  node_.groups.end_iteration();
  node_.storage->hold_appends(false);
  store_.wake(false);
  node_.forwarding->end_iteration();
  node_.cluster.refresh_self();
  node_.cluster.log_forgetting();
  node_.reports.end_iteration();
  if (node_.reports.take_dirty() || is_dirty_) send_status();
  if (node_.network) node_.network->flush();
  for (const auto& [id, replica] : node_.groups.replicas()) {
    const raft::Raft& raft = replica->raft();
    if (!raft.is_leader()) continue;
    node_.round_trips.sent(id, raft.current_term(), raft.round_sent(),
                           [this] { return node_.clock.steady_now(); });
  }
}

inline void Node::leadership_changed(GroupId group) {
  const raft::Raft& raft = node_.replica(group).raft();
  node_.forwarding->leadership_changed(group);
  const NodeId previous = std::exchange(leaders_[group], raft.leader());
  if (!raft.is_leader() && node_.network) node_.network->forget_heartbeats(group);
  if (node_.placement().is_placed(group) && (raft.is_leader() || previous == node_.cluster.id()))
    is_dirty_ = true;
  if ((raft.leader() == previous && !raft.is_leader()) || node_.placement().is_removed(group))
    return;
  const bool is_only = node_.cluster.membership().members().size() == 1;
  std::string_view what = "follows";
  if (raft.is_leader()) {
    what = "leads";
  } else if (raft.leader() == NodeId{}) {
    what = raft.lost_quorum() ? "stepped down: no majority answers" : "lost its leader";
  }
  node_.logger.log(is_only ? LogLevel::kDebug : LogLevel::kInfo, what,
                   {{"group", group}, {"term", raft.current_term()}, {"leader", raft.leader()}});
}

}  // namespace seshat

#endif  // SESHAT_NODE_HPP
