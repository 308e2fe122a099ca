// SPDX-License-Identifier: Apache-2.0
// seshat/node.hpp - one node: opens the Raft groups listed in the shard map, and drives them.
//
//   server ──> ClientStore ──> LocalGroups ──> Storage, Network      node/client_store.hpp
//                                ^                        │          node/groups.hpp
//                                └──── NodeEventInbox <───┘          node/inbox.hpp
//
// The event loop that owns the node calls:
//
//   tick()                 every tick_interval_ms()
//   process_events()       when the node has woken the loop
//   end_loop_iteration()   at the end of each iteration
//
// end_loop_iteration() submits the iteration's disk writes together, and sends each peer one
// combined message. New proposals may be held back until batch_deadline(), to form a larger batch.
//
// Start:   node/open.hpp opens a node over RocksDB and gRPC. The simulator passes its own
//          NodeEnvironment.
// Threads: the event loop makes every call. Storage and network post their results to a mailbox.
// Needs:   the headers of node/, cluster/ and kv/, config.hpp. Neither RocksDB nor gRPC.
#ifndef SESHAT_NODE_HPP
#define SESHAT_NODE_HPP

#include "seshat/cluster/leader_progress.hpp"
#include "seshat/node/client_store.hpp"
#include "seshat/node/inbox.hpp"
#include "seshat/node/info.hpp"
#include "seshat/node/moves.hpp"

namespace seshat {

inline constexpr std::uint64_t kMaxTickIntervalMs = 1000;

// One node of the cluster. It opens the node's Raft groups and drives them from the event loop.
class Node final : public LocalNode, private LeadershipObserver {
 public:
  // Starts a node: restores its state from disk and opens the peer port. The node uses `callbacks`
  // to tell the event loop when to call process_events(). After an error, no thread is left
  // running. This function is a template so that src/units/node.cpp can compile it once for all
  // callers.
  template <class = void>
  [[nodiscard]] static Result<std::unique_ptr<LocalNode>> start(const Config& config,
                                                                NodeEnvironment environment,
                                                                const Logger& logger,
                                                                EventLoopCallbacks callbacks);
  ~Node() override;
  Node(const Node&) = delete;
  Node& operator=(const Node&) = delete;

  [[nodiscard]] ReplicatedStore& store() override { return client_store_; }
  [[nodiscard]] const NodeStatusView& status_view() const override { return status_view_; }
  // Returns the node's components, so that the simulator can check them.
  [[nodiscard]] const node_info::NodeComponents& components() const {
    return status_view_.components();
  }

  // ---- The event loop
  void tick() override;
  void end_loop_iteration() override;
  [[nodiscard]] std::uint64_t tick_interval_ms() const override {
    if (cluster_member_.is_joining() || lifecycle_.is_stopping ||
        snapshot_exchange_->is_log_compaction_due() ||
        request_forwarder_.has_queued_remote_reads() || request_forwarder_.has_delayed_requests() ||
        !client_store_.is_idle() || !move_runner_.is_idle())
      return kMinTickIntervalMs;
    std::uint64_t interval_ms = kMaxTickIntervalMs;
    for (const auto& [id, replica] : groups_.replicas()) {
      const bool needs_no_tick =
          !cluster_member_.placement().has_local_replica(id) && status_view_.leader(id) != NodeId{};
      if (!needs_no_tick) interval_ms = std::min(interval_ms, replica->raft().max_tick_ms());
    }
    return interval_ms;
  }
  // Runs the callbacks that are queued for the event loop.
  void process_events() override {
    mailbox_.take_all(events_to_run_);
    for (const std::function<void()>& handle_event : events_to_run_) handle_event();
  }
  void set_cpu_saturated(bool is_saturated) override { groups_.set_cpu_saturated(is_saturated); }
  // Returns the deadline for sending the Raft proposals that are held back for batching.
  [[nodiscard]] std::optional<BatchingPolicy::Clock::time_point> batch_deadline() const override {
    return groups_.batch_deadline();
  }
  [[nodiscard]] bool update_pending_elections() override {
    return client_store_.update_pending_elections();
  }
  [[nodiscard]] bool try_end_write_pause() override { return client_store_.try_end_write_pause(); }

  // ---- The server and operators
  void set_remote_read_handler(RemoteReadHandler* handler) override {
    client_store_.set_remote_read_handler(handler);
  }
  [[nodiscard]] const NodeAddOns& add_ons() const override { return add_ons_; }
  // Returns the component that exchanges Pub/Sub messages with other nodes.
  [[nodiscard]] PubSubRelay& pubsub_relay() override { return pubsub_relay_; }
  void set_key_event_classes(KeyEventClasses classes) override {
    key_event_classes_ = classes;
    for (const auto& shard : groups_.shards()) shard->set_key_event_classes(classes);
  }
  void set_peer_security(PeerSecurity security) override {
    if (network_) network_->set_security(std::move(security));
  }
  // Sets the rate limit for moving keys between shards. If `mb_per_sec` is 0, the rate adapts to
  // the latency of client requests, which `get_latency_histogram` returns.
  void set_move_rate_limit(std::uint64_t mb_per_sec,
                           std::function<Histogram()> get_latency_histogram) override {
    move_runner_.set_rate_limit(mb_per_sec, std::move(get_latency_histogram));
  }
  void set_write_limits(const Config::Limits& limits) override {
    write_limits_.set_configured_limits(limits);
    client_store_.update_forwarding_timeouts();
    is_status_dirty_ = true;
  }
  void set_dial_overrides(const config::DialOverrides& overrides) override {
    cluster_member_.set_dial_overrides(overrides);
  }
  // Returns the object that records Raft events for request traces.
  [[nodiscard]] RaftRecorder& raft_recorder() override { return raft_recorder_; }

  // ---- Stopping
  void begin_shutdown() override {
    // Tell the peers at once that this node is stopping, so that they do not transfer leadership
    // back to it.
    lifecycle_.is_stopping = is_status_dirty_ = true;
    groups_.begin_stop();
    for (const auto& add_on : add_ons_) add_on->on_stop();
  }
  // Returns whether the shutdown can finish: no request is pending, and this node has no leadership
  // left to transfer.
  [[nodiscard]] bool is_ready_to_stop() const override {
    if (request_forwarder_.pending_request_count() != 0) return false;
    return std::all_of(groups_.replicas().begin(), groups_.replicas().end(),
                       [&](const auto& entry) {
                         const Replica& replica = *entry.second;
                         const bool must_transfer_leadership =
                             replica.raft().is_leader() && has_other_voters(replica);
                         return replica.pending_request_count() == 0 && !must_transfer_leadership;
                       });
  }
  // Fails all requests that wait for the disk or for other nodes.
  void fail_pending_requests() override {
    for (const auto& [id, replica] : groups_.replicas()) replica->refuse_waiting_requests();
    request_forwarder_.fail_all_requests(Refusal::kNotLeader);
  }
  [[nodiscard]] const std::optional<std::string>& fatal_error() const override {
    return lifecycle_.fatal_error;
  }
  [[nodiscard]] bool was_removed() const override { return cluster_member_.was_removed(); }

 private:
  // The limit on frames from peers that are queued for the event loop. Further frames are dropped.
  static constexpr std::size_t kMaxQueuedPeerFrames = 4096;
  // How long this node declines to take back leadership after it has failed as a leader.
  static constexpr std::uint64_t kLeaderCooldownMs = 300'000;
  // A transport that drops all messages, for a node without a peer port.
  class NullTransport final : public Transport {
   public:
    void send(GroupId, raft::Message) override {}
  };
  // Transfers the leadership of every group that this node leads. A group with pending requests is
  // skipped for now, so that its clients still get their replies.
  void transfer_idle_group_leadership() {
    for (const auto& [id, replica] : groups_.replicas()) {
      if (replica->raft().is_leader() && replica->pending_request_count() == 0)
        replica->transfer_leadership_now();
    }
  }
  [[nodiscard]] bool has_other_voters(const Replica& replica) const {
    const std::vector<NodeId>& voters = replica.raft().configuration().voters;
    return voters.size() > 1 || (voters.size() == 1 && voters.front() != cluster_member_.id());
  }

  Node(const Config& config, NodeEnvironment environment, const Logger& logger,
       EventLoopCallbacks callbacks)
      : config_(config),
        environment_(std::move(environment)),
        logger_(logger.for_component(LogComponent::kNode).with_fields({{"node", config.node.id}})),
        callbacks_(std::move(callbacks)) {}

  [[nodiscard]] Result<void> initialize();
  void open_add_ons();
  // Returns the group of an add-on, or null.
  [[nodiscard]] Group* find_add_on_group(GroupKind kind) const;
  [[nodiscard]] Group& make_group(const GroupInfo& info);
  [[nodiscard]] Result<void> start_groups(const std::vector<GroupInfo>& groups);
  void start_group(const GroupInfo& info, Group& group, raft::Restored restored_raft_state);
  // Advances the group's timers. Gives up its leadership if this node holds the group back.
  void tick_replica(Replica& replica);
  [[nodiscard]] std::string_view reason_to_hand_over(const raft::Raft& raft);
  // Applies leader preferences, and deletes local replicas that were reassigned to other nodes.
  void tick_placement();
  // Finds the shards whose local replica or remote leader has changed, and notifies this node's
  // components.
  void refresh_placement();
  // Records and logs a fatal error, and fails all pending requests.
  void fail_fatally(std::string reason, std::string_view log_message);
  void log_status_changes();
  // Sends this node's status to its peers. Stops the node if its data differs from the other
  // replicas.
  void send_status();
  void on_leadership_changed(GroupId group) override;

  // The order of the data members matters: each one may be initialized from the members above it.
  const Config& config_;
  NodeEnvironment environment_;
  const NodeClock& clock_ = environment_.clock;
  const Logger logger_;
  const EventLoopCallbacks callbacks_;
  NodeLifecycle lifecycle_;
  RaftRecorder raft_recorder_{[this] { return clock_.steady_now(); }, NodeId{config_.node.id}};
  Mailbox<std::function<void()>> mailbox_{callbacks_.wake, kMaxQueuedPeerFrames};
  const std::function<void(std::function<void()>)> post_to_loop_{
      [this](std::function<void()> work) { mailbox_.push(std::move(work)); }};
  std::unique_ptr<Storage> storage_ = std::move(environment_.storage);
  std::unique_ptr<Network> network_;  // null if the node has no peer port

  // The Raft groups
  ClusterMember cluster_member_{
      {config_, environment_.http_addr, *storage_, clock_, environment_.random, post_to_loop_,
       std::bind_front(&Node::fail_fatally, this), std::bind_front(&Node::start_groups, this)},
      logger_};
  const std::uint64_t random_seed_ = environment_.random();
  const std::shared_ptr<KeyAccessTimes> key_access_times_ =
      std::make_shared<KeyAccessTimes>(KeyAccessTimes::bucket_count_for(config_.storage.memory_mb));
  LocalGroups groups_{*storage_, clock_};
  NodeAddOns add_ons_;
  std::unique_ptr<SnapshotExchange> snapshot_exchange_ = std::make_unique<SnapshotExchange>(
      SnapshotExchange::Options{
          config_.raft.snapshot_interval_entries, config_.raft.snapshot_interval_bytes,
          config_.raft.max_log_size_bytes, config_.raft.snapshot_max_mb_per_sec << 20},
      SnapshotExchange::Dependencies{
          *storage_, nullptr, cluster_member_.membership(), clock_, post_to_loop_,
          [this](NodeId member) { return cluster_member_.dial_addr(member); }},
      logger_);
  DiskGuard disk_guard_{
      {clock_, *storage_, cluster_member_, groups_, *snapshot_exchange_, logger_}};

  // Services for clients and operators
  WriteLimits write_limits_{config_, cluster_member_};
  // Exchanges Pub/Sub messages with the other nodes.
  PubSubRelay pubsub_relay_{cluster_member_.id(), clock_, cluster_member_};
  ShardChangeNotifier shard_change_notifier_{groups_, cluster_member_, pubsub_relay_, clock_};
  ClientStore client_store_{{config_, clock_, lifecycle_, write_limits_, groups_, pubsub_relay_,
                             *storage_, cluster_member_, *snapshot_exchange_, disk_guard_,
                             shard_change_notifier_, add_ons_, post_to_loop_},
                            raft_recorder_,
                            environment_.random() >> 1};
  RequestForwarder& request_forwarder_ = client_store_.request_forwarder();
  MoveRunner move_runner_{
      {clock_, *storage_, groups_, cluster_member_, logger_, config_.limits.min_free_disk_mb << 20,
       std::min(environment_.move_chunk_bytes, write_limits_.max_operation_size_bytes() / 2),
       config_.cluster.move_mb_per_sec},
      client_store_,
      random_seed_};

  // Events and reports
  RoundTripTracker round_trip_tracker_;
  LeaderProgress leader_progress_{
      {[this](NodeId peer) {
         return cluster_member_.peer_statuses().recent_status_of(peer, clock_.now_ms());
       },
       [this](NodeId peer) { return network_ ? network_->delivered_bytes(peer) : 0; },
       [this](NodeId peer) {
         const auto* report = cluster_member_.peer_statuses().last_status_report(peer);
         return report != nullptr &&
                std::ranges::count(report->status.stalled_peers, cluster_member_.id()) != 0 &&
                cluster_member_.is_connected(peer);
       }}};
  // Detects whether this node's data differs from that of other replicas.
  DivergenceDetector divergence_detector_{logger_};
  HistoryGuard history_guard_{groups_.replicas(), cluster_member_.membership(),
                              std::bind_front(&Storage::set_term_starts, storage_.get()), logger_};
  // Passes events from other threads to the event loop.
  NodeEventInbox inbox_{{mailbox_, callbacks_, clock_, lifecycle_, groups_, cluster_member_,
                         *snapshot_exchange_, request_forwarder_, pubsub_relay_,
                         shard_change_notifier_, round_trip_tracker_, history_guard_, add_ons_,
                         logger_, [this] { refresh_placement(); },
                         std::bind_front(&Node::fail_fatally, this)}};
  node_info::LiveNodeStatusView status_view_{
      {config_, clock_, *storage_, cluster_member_, groups_, *snapshot_exchange_,
       request_forwarder_, round_trip_tracker_, divergence_detector_, disk_guard_}};

  NullTransport null_transport_;
  KeyEventClasses key_event_classes_ = 0;
  std::vector<std::function<void()>> events_to_run_;  // reused by process_events()
  std::map<GroupId, NodeId> last_known_leaders_;      // 0: no leader
  std::uint64_t next_status_report_at_ms_ = 0;
  // After it has failed as a leader, this node asks not to be made leader until this time.
  std::uint64_t leadership_cooldown_end_ms_ = 0;
  bool has_logged_disk_low_ = false;
  bool has_logged_network_partition_ = false;
  // The last cluster version that was logged. It starts as the newest version, so that a new node
  // does not log an upgrade.
  ClusterVersion logged_cluster_version_ = ClusterVersion::kNewest;
  // Whether this node's status has changed, and should be sent to its peers now.
  bool is_status_dirty_ = false;
};

template <class>
Result<std::unique_ptr<LocalNode>> Node::start(const Config& config, NodeEnvironment environment,
                                               const Logger& logger, EventLoopCallbacks callbacks) {
  std::unique_ptr<Node> node(
      new Node(config, std::move(environment), logger, std::move(callbacks)));
  if (Result<void> initialized = node->initialize(); !initialized) return initialized.error();
  return std::unique_ptr<LocalNode>(std::move(node));
}

#ifdef SESHAT_SEPARATE_UNITS
extern template Result<std::unique_ptr<LocalNode>> Node::start<>(const Config&, NodeEnvironment,
                                                                 const Logger&, EventLoopCallbacks);
#endif

// ---- Starting -----------------------------------------------------------------------------------

// Opens the peer port and starts all Raft groups. The system group starts first, because it stores
// the list of the other groups.
inline Result<void> Node::initialize() {
  open_add_ons();
  if (config_.sql.enabled && find_add_on_group(GroupKind::kSql) == nullptr)
    return Error{"sql.enabled is set, but this program lacks the add-on sql"};
  Result<raft::Restored> restored_system_group = cluster_member_.restore_system_group();
  if (!restored_system_group) return restored_system_group.error();
  if (cluster_member_.membership().record())
    logged_cluster_version_ = cluster_member_.membership().cluster_version();
  if (logged_cluster_version_ < ClusterVersion::kNewest && !config_.cluster.auto_upgrade) {
    logger_.info("holds the cluster's version back, because cluster.auto_upgrade is false",
                 {{"version", cluster_version_to_string(logged_cluster_version_)}});
  }
  if (Result<void> resolved = cluster_member_.resolve_origin(environment_.find_own_ip); !resolved)
    return resolved;
  if (const NodeEnvironment::OpenNetworkFunction open_peer_port =
          std::exchange(environment_.open_network, {})) {
    auto network = open_peer_port({cluster_member_.id(), cluster_member_.peer_dial_addrs(),
                                   write_limits_.max_operation_size_bytes()},
                                  inbox_);
    if (!network) return network.error();
    network_ = *std::move(network);
    cluster_member_.set_network(network_.get());
    snapshot_exchange_->set_transport(*network_);
  }
  start_group({.id = kSystemGroup, .kind = GroupKind::kSystem}, cluster_member_,
              *std::move(restored_system_group));
  if (Result<void> opened = cluster_member_.open_groups(); !opened) return opened;
  if (Result<void> checked = cluster_member_.require_peer_port_if_clustered(); !checked)
    return checked;
  cluster_member_.join_cluster();
  client_store_.start();
  storage_->start(inbox_);
  inbox_.look_for_original();
  return {};
}

inline void Node::open_add_ons() {
  const auto run_or_post = [this](std::function<void()> work) {
    mailbox_.push_without_wake(std::move(work));
    inbox_.on_frame_batch_end();
  };
  const auto send_now = [this](NodeId recipient, EncodedMessage message) {
    if (network_) network_->send_encoded_message_now(recipient, std::move(message));
  };
  for (const AddOn& add_on : installed_add_ons()) {
    if (add_on.open_on_node == nullptr) continue;
    if (auto part =
            add_on.open_on_node({config_, clock_, logger_, *storage_, cluster_member_, groups_,
                                 client_store_, disk_guard_, post_to_loop_, run_or_post, send_now}))
      add_ons_.push_back(std::move(part));
  }
}

inline Group* Node::find_add_on_group(GroupKind kind) const {
  for (const auto& add_on : add_ons_) {
    if (Group* group = add_on->find_group(kind)) return group;
  }
  return nullptr;
}

inline Group& Node::make_group(const GroupInfo& info) {
  if (Group* group = find_add_on_group(info.kind)) return *group;
  raft::require(info.kind == GroupKind::kData, "the map has a group of an unknown kind");
  const auto on_key_events = [this](GroupId group, auto events) {
    shard_change_notifier_.distribute_events(group, events);
  };
  const auto on_too_old_entry = [this](GroupId group, Index index) {
    logger_.warn("needs a snapshot, because an entry is older than the cluster version " +
                     previous_release() +
                     ". If this repeats, start all members without cluster.auto_upgrade = false",
                 {{"group", group}, {"index", index}});
  };
  Shard& shard =
      groups_.make_shard(info.id, {*storage_, clock_, cluster_member_.membership(), post_to_loop_,
                                   on_key_events, on_too_old_entry, key_access_times_});
  shard.set_key_event_classes(key_event_classes_);
  return shard;
}

inline Result<void> Node::start_groups(const std::vector<GroupInfo>& groups) {
  const auto partially_replicated_count =
      std::ranges::count_if(groups, &GroupInfo::is_partially_replicated);
  if (Result<void> reserved =
          environment_.reserve_for_threads(static_cast<std::size_t>(partially_replicated_count));
      !reserved)
    return reserved;
  for (const GroupInfo& info : groups) {
    if (groups_.find(info.id) != nullptr) continue;
    Group& group = make_group(info);
    Result<raft::Restored> restored_raft_state = storage_->restore(info.id, group.state_machine());
    if (!restored_raft_state) return restored_raft_state.error();
    start_group(info, group, *std::move(restored_raft_state));
  }
  // Divide the memory for Raft logs among the shards that own keys. Shards without keys are not
  // counted, because they have hardly any log entries.
  const std::set<GroupId> shards_with_keys =
      key_owning_groups(client_store_.routing_table().shard_map());
  for (Shard* shard : groups_.shards()) {
    shard->replica().set_log_memory_share(
        environment_.raft_config, shards_with_keys.contains(shard->id())
                                      ? shards_with_keys.size()
                                      : client_store_.routing_table().shard_map().shards.size());
  }
  refresh_placement();
  client_store_.on_shard_map_changed();
  return {};
}

// Starts the local replica of a group and registers it. Groups that are replicated on all nodes get
// the same random seed, so their election timeouts on this node are alike. The same node then tends
// to win all their elections, and can send their heartbeats in one message.
inline void Node::start_group(const GroupInfo& info, Group& group,
                              raft::Restored restored_raft_state) {
  raft::Config config = environment_.raft_config;
  config.id = cluster_member_.id();
  const auto self_in_initial_members = info.initial_members.find(config.id);
  const NodeIdentity& identity = storage_->identity();
  const bool joins_existing_group =
      info.initial_members.empty() ? identity.origin.has_join_address()
                                   : self_in_initial_members == info.initial_members.end() ||
                                         self_in_initial_members->second != identity.incarnation;
  const auto add_voters = [&](const auto& initial_members) {
    for (const auto& initial_member_entry : initial_members)
      config.voters.push_back(initial_member_entry.first);
  };
  if (info.initial_members.empty()) add_voters(cluster_member_.membership().initial_members());
  if (!joins_existing_group) add_voters(info.initial_members);
  config.seed = info.is_partially_replicated ? environment_.random() : random_seed_;
  Transport& transport = network_ ? static_cast<Transport&>(*network_) : null_transport_;
  group.start({info.id,
               config,
               std::move(restored_raft_state),
               config_.limits.request_timeout_secs * 1000,
               {clock_, groups_, transport, *storage_, *snapshot_exchange_, *this, &raft_recorder_,
                info.kind, info.is_partially_replicated},
               joins_existing_group});
  group.replica().history().restore(identity.term_starts);
  groups_.add(group);
  cluster_member_.add_replica(group.replica());
  snapshot_exchange_->set_replicas(groups_.replicas());
  if (info.kind == GroupKind::kData) request_forwarder_.add_replica(group.replica());
  is_status_dirty_ = true;
}

// Shuts the node down. The network stops first, so that no new work arrives while the storage
// completes its pending work.
inline Node::~Node() {
  network_.reset();
  cluster_member_.set_network(nullptr);
  storage_->stop();  // the storage may post events until stop() returns
  snapshot_exchange_.reset();
  for (const auto& add_on : add_ons_) add_on->close();
  client_store_.release_views();
  events_to_run_.clear();
  mailbox_.take_all(events_to_run_);
  events_to_run_.clear();  // destroy the events first, because they may refer to the storage
  storage_.reset();
}

// ---- The event loop -----------------------------------------------------------------------------

inline void Node::tick() {
  if (lifecycle_.fatal_error) return;
  lifecycle_.is_damaged = inbox_.is_damaged();
  key_access_times_->set_current_time(clock_.now_ms());
  groups_.extend_timeouts_after_large_apply();
  groups_.probe_disk_if_stalled(cluster_member_.is_reading_metadata());
  for (const auto& [id, replica] : groups_.replicas()) tick_replica(*replica);
  for (const auto& [id, replica] : groups_.replicas()) groups_.find(id)->tick();
  snapshot_exchange_->tick();
  request_forwarder_.tick();
  pubsub_relay_.tick();
  for (const auto& add_on : add_ons_) add_on->tick();
  client_store_.tick();
  move_runner_.tick();
  if (lifecycle_.is_stopping) transfer_idle_group_leadership();
  tick_placement();
  log_status_changes();
  if (history_guard_.tick()) is_status_dirty_ = true;
  disk_guard_.tick();
  if (disk_guard_.is_status_dirty()) is_status_dirty_ = true;
  if (clock_.now_ms() >= next_status_report_at_ms_) send_status();
  inbox_.stop_if_damaged();
}

inline void Node::tick_replica(Replica& replica) {
  const raft::Raft& raft = replica.raft();
  const GroupId id = replica.group();
  const bool was_leading = raft.is_leader() && !raft.transferring();
  replica.tick();
  if (was_leading && raft.transferring() && raft.disk_stalled()) {
    logger_.warn("hands over its leadership, because its disk does not complete a write",
                 {{"group", id}, {"waited_ms", storage_->stats().oldest_unsynced_write_age_ms}});
  } else if (leader_progress_.is_stuck(id, raft, clock_.now_ms())) {
    logger_.warn(
        "steps down, because its heartbeats reach the others, but its entries do not: check the "
        "network and its MTU",
        {{"group", id}});
    replica.step_down();
  } else if (const std::string_view reason = reason_to_hand_over(raft);
             !reason.empty() && !replica.is_transferring_leadership()) {
    const NodeId successor = leader_progress_.healthy_successor(replica);
    if (successor == NodeId{}) return;
    logger_.warn("hands over its leadership, because " + std::string(reason),
                 {{"group", id}, {"to", successor}});
    replica.request_leadership_transfer(successor);
  } else {
    return;
  }
  leadership_cooldown_end_ms_ = clock_.now_ms() + kLeaderCooldownMs;
  is_status_dirty_ = true;
}

// Returns why another node would lead better, or "".
inline std::string_view Node::reason_to_hand_over(const raft::Raft& raft) {
  if (raft.is_leader() && lifecycle_.is_damaged) return "some of its data is damaged";
  if (raft.disk_is_slow()) return "its disk is much slower than the others";
  if (!leader_progress_.is_unreachable_for_data(raft)) return {};
  return "the data of the others does not reach it: check the network and its MTU";
}

inline void Node::refresh_placement() {
  for (const GroupId id : cluster_member_.placement().refresh_shard_states()) {
    request_forwarder_.on_leadership_changed(id);
    shard_change_notifier_.on_placement_changed(id);
    if (!cluster_member_.placement().has_local_replica(id))
      groups_.replica(id).refuse_waiting_requests();
  }
}

inline void Node::fail_fatally(std::string reason, std::string_view log_message) {
  if (lifecycle_.fatal_error) return;
  logger_.error(log_message, {{"reason", reason}});
  lifecycle_.fatal_error = std::move(reason);
  for (const auto& [id, replica] : groups_.replicas()) replica->on_disk_failed();
  request_forwarder_.fail_all_requests();
  for (const auto& add_on : add_ons_) add_on->on_stop();
}

inline void Node::log_status_changes() {
  const ClusterVersion version = cluster_member_.membership().cluster_version();
  if (version > logged_cluster_version_) {
    logged_cluster_version_ = version;
    logger_.info("the cluster's version has risen; older releases can't run here any more",
                 {{"version", cluster_version_to_string(version)}});
  }
  const bool is_partitioned = cluster_member_.placement().is_self_partially_partitioned();
  if (!std::exchange(has_logged_network_partition_, is_partitioned) && is_partitioned)
    logger_.warn(
        "hands over its groups, because it can't reach nodes that others reach: check the network",
        {{"missing", node_info::format_unreachable_members(cluster_member_)}});
  const bool is_disk_low = storage_->disk_low();
  if (std::exchange(has_logged_disk_low_, is_disk_low) == is_disk_low) return;
  if (!is_disk_low) return logger_.info("the disk has room again");
  logger_.warn("the disk is low, so writes may be refused: delete keys, or enlarge it",
               {{"min_free_disk_mb", config_.limits.min_free_disk_mb}});
}

// Transfers leadership to the preferred nodes, and deletes local replicas that the shard map has
// assigned to other nodes. A replica that still hears from a leader is kept, because it may just
// have been added back to its group.
inline void Node::tick_placement() {
  Placement& placement = cluster_member_.placement();
  refresh_placement();
  shard_change_notifier_.tick();
  for (const auto& shard : groups_.shards()) {
    if (!lifecycle_.is_stopping)
      placement.transfer_to_preferred_leader(shard->replica(), shard->last_applied_time_ms() == 0);
    if (placement.is_self_removed_from(shard->id()) && shard->raft().leader() == NodeId{})
      snapshot_exchange_->try_delete_local_replica(shard->id());
  }
  if (!lifecycle_.is_stopping)
    placement.transfer_to_preferred_leader(cluster_member_.replica(), false);
  for (const auto& [id, replica] : groups_.replicas()) {
    if (replica->group_kind() == GroupKind::kSql && !lifecycle_.is_stopping)
      placement.transfer_leadership_by_priority(*replica);
  }
  is_status_dirty_ = placement.poll_own_status_changed() || is_status_dirty_;
}

inline void Node::send_status() {
  const std::uint64_t now_ms = clock_.now_ms();
  next_status_report_at_ms_ = now_ms + ClusterMember::kStatusReportIntervalMs;
  is_status_dirty_ = false;
  if (!network_) return;
  NodeStatus status = node_info::node_status_of(status_view_.components());
  status.max_memory_per_write_bytes = write_limits_.local_memory_limit_bytes();
  status.is_stopping = lifecycle_.is_stopping;
  status.is_damaged = lifecycle_.is_damaged;
  status.leader_priority = static_cast<std::uint32_t>(config_.node.leader_priority);
  status.move = move_runner_.outgoing_move_report();
  status.disk_bytes_for_moves = move_runner_.local_usable_disk_bytes();
  status.disk_has_stalled = now_ms < leadership_cooldown_end_ms_;
  status.stalled_peers = network_->stalled_peers(
      std::max(LeaderProgress::kTimeoutMs, config_.raft.election_timeout_max_ms));
  shard_change_notifier_.add_wanted_reports_to(status);
  history_guard_.fill_status(status);
  disk_guard_.fill_status(status);
  cluster_member_.placement().on_peer_status(cluster_member_.id(), status);
  // Stop this node if its data differs from the other replicas. A diverged node must not serve
  // reads or lead. With two histories, the data of the minority is not wrong, and must stay usable.
  const auto divergence_reason = history_guard_.has_conflict()
                                     ? std::nullopt
                                     : divergence_detector_.find_divergence(
                                           status, cluster_member_, groups_.replicas(), now_ms);
  if (divergence_reason)
    fail_fatally(storage_->mark_data_dir_unusable(*divergence_reason),
                 ClusterMember::kUnsafeDataStopMessage);
  network_->set_node_status(std::move(status));
}

inline void Node::end_loop_iteration() {
  if (lifecycle_.fatal_error) return;
  if (!move_runner_.is_idle() && move_runner_.run_move_tasks()) is_status_dirty_ = true;
  if (request_forwarder_.has_delayed_requests()) request_forwarder_.serve_delayed_requests();
  storage_->set_appends_deferred(true);
  groups_.end_loop_iteration();
  storage_->set_appends_deferred(false);
  for (const auto& add_on : add_ons_) add_on->on_iteration_end();
  client_store_.wake_shard_change_waiters(false);
  if (request_forwarder_.has_writes_in_doubt()) request_forwarder_.resolve_writes_in_doubt();
  request_forwarder_.process_queued_reads();
  cluster_member_.refresh_hello_and_voting();
  cluster_member_.log_lost_entries();
  shard_change_notifier_.end_loop_iteration();
  if (shard_change_notifier_.take_status_resend_flag() || is_status_dirty_) send_status();
  if (network_) network_->flush();
  for (const auto& [id, replica] : groups_.replicas()) {
    const raft::Raft& raft = replica->raft();
    if (!raft.is_leader()) continue;
    round_trip_tracker_.on_heartbeat_sent(id, raft.current_term(), raft.round_sent(),
                                          [this] { return clock_.steady_now(); });
  }
}

inline void Node::on_leadership_changed(GroupId group) {
  const raft::Raft& raft = groups_.replica(group).raft();
  request_forwarder_.on_leadership_changed(group);
  if (raft.is_leader()) disk_guard_.on_elected(groups_.replica(group));
  const NodeId previous_leader = std::exchange(last_known_leaders_[group], raft.leader());
  if (!raft.is_leader() && network_) network_->stop_repeating_heartbeats(group);
  // Before the next election, the peers must learn this node's last commit; see HistoryGuard.
  const bool has_lost_leader = previous_leader != NodeId{} && previous_leader != raft.leader();
  if (raft.is_leader() || has_lost_leader) is_status_dirty_ = true;
  if ((raft.leader() == previous_leader && !raft.is_leader()) ||
      cluster_member_.placement().is_self_removed_from(group))
    return;
  const bool is_only_member = cluster_member_.membership().member_addrs().size() == 1;
  std::string_view message = "follows";
  if (raft.is_leader()) {
    message = "leads";
  } else if (raft.leader() == NodeId{}) {
    message = raft.lost_quorum() ? "stepped down: no majority answers" : "lost its leader";
  }
  logger_.log(is_only_member ? LogLevel::kDebug : LogLevel::kInfo, message,
              {{"group", group}, {"term", raft.current_term()}, {"leader", raft.leader()}});
}

}  // namespace seshat

#endif  // SESHAT_NODE_HPP
