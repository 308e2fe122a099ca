// seshat/node.hpp - one node: connects its Raft groups to the disk, the peers and the clients.
//
//   server ──propose, read──> Node ──> Shards         (node/shards.hpp)          ──> Storage ──┐
//                              │  └──> ClusterMember  (node/cluster_member.hpp)  ──> Network ──┤
//                              └────────────────── Mailbox <───────────────────────────────────┘
//
// The owner's loop calls tick() every tick_interval_ms(), drain() when woken, and end_iteration()
// at the end of each iteration. All results of an iteration are then written to disk together and
// sent to each peer in one message. New proposals may wait for more of them, until
// batch_deadline().
//
// Start:   node/open.hpp opens a node over RocksDB and gRPC. The simulator passes its own
//          NodeEnvironment.
// Threads: the loop makes every call that is not marked otherwise. Storage and network answer
//          through the mailbox.
// Needs:   the headers of node/, cluster/ and kv/, config.hpp. Neither RocksDB nor gRPC.
#ifndef SESHAT_NODE_HPP
#define SESHAT_NODE_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/log.hpp"
#include "seshat/base/mailbox.hpp"
#include "seshat/base/result.hpp"
#include "seshat/cluster/forwarding.hpp"
#include "seshat/cluster/publishing.hpp"
#include "seshat/cluster/replica.hpp"
#include "seshat/cluster/snapshot_exchange.hpp"
#include "seshat/cluster/topology.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv.hpp"
#include "seshat/node/backups.hpp"
#include "seshat/node/cluster_member.hpp"
#include "seshat/node/delays.hpp"
#include "seshat/node/elections.hpp"
#include "seshat/node/environment.hpp"
#include "seshat/node/info.hpp"
#include "seshat/node/local_node.hpp"
#include "seshat/node/raft_recorder.hpp"
#include "seshat/node/shard.hpp"
#include "seshat/node/shard_reports.hpp"
#include "seshat/node/shards.hpp"
#include "seshat/node/sql_group.hpp"
#include "seshat/node/state_check.hpp"

namespace seshat {

inline constexpr std::uint64_t kMaxTickIntervalMs = 1000;

class Node final : public LocalNode,
                   private StoreEvents,
                   private PeerEvents,
                   private LeadershipObserver,
                   private Forwarding::Host,
                   private Publishing::Host {
 public:
  // Restores the state on disk and opens the peer port. One of `callbacks` is called when drain()
  // has work. After an error, no thread is left running.
  [[nodiscard]] static Result<std::unique_ptr<Node>> start(const Config& config,
                                                           NodeEnvironment environment,
                                                           const Logger& logger,
                                                           Callbacks callbacks);
  ~Node() override;
  Node(const Node&) = delete;
  Node& operator=(const Node&) = delete;

  // ---- the event loop
  void tick() override;
  [[nodiscard]] std::uint64_t tick_interval_ms() const override {
    if (cluster_.is_joining() || stopping_ || exchange_->has_long_log()) return kTickIntervalMs;
    std::uint64_t interval_ms = kMaxTickIntervalMs;
    for (const auto& [id, replica] : replicas_) {
      const bool rests = !placement().has_replica(id) && leader(id) != NodeId{};
      if (!rests) interval_ms = std::min(interval_ms, replica->raft().max_tick_ms());
    }
    return interval_ms;
  }
  void drain() override {
    mailbox_.take(events_);
    for (const std::function<void()>& handle : events_) handle();
  }
  void end_iteration() override;
  void set_short_of_cpu(bool is_short) override { shards_.set_short_of_cpu(is_short); }
  [[nodiscard]] std::optional<Batching::Clock::time_point> batch_deadline() const override {
    return shards_.batch_deadline();
  }

  // ---- clients
  [[nodiscard]] ShardLayout layout() const override { return shards_.layout(); }
  [[nodiscard]] bool leads(GroupId group) const override { return shard(group).raft().is_leader(); }
  [[nodiscard]] std::uint64_t replica_number(GroupId group) const override {
    return placement().replica_number(group);
  }
  void ask_leader(GroupId group, WriteMark after, std::string question, Waiter& waiter) override {
    if (stopping_ || failure_ || !forwards(waiter)) return waiter.failed(Refusal::kNotLeader);
    forwarding_->ask_leader(group, after.forwarded_id, std::move(question), waiter);
  }
  void set_remote_reader(RemoteReader* reader) override { remote_reader_ = reader; }
  [[nodiscard]] bool awaits_leader(GroupId group) const override {
    return elections_.is_awaited(group);
  }
  // Operations that a read needs are always forwarded (Executor::wait_for_time).
  WriteMark propose(GroupId group, Operation operation, Waiter& waiter) override {
    if (operation.type == OperationType::kScripts)
      operation.after_message = publishing_.last_sent();
    const bool is_for_read =
        operation.type == OperationType::kTime || operation.type == OperationType::kKeepRemovals;
    if (!stopping_ && may_forward(group) && (is_for_read || forwards(waiter))) {
      return {{}, forwarding_->propose(group, codec::encode(operation), waiter)};
    }
    if (!placement().has_replica(group)) {
      waiter.failed(remote_refusal(group));
      return {};
    }
    limit_scripts(operation);
    return {shard(group).propose(std::move(operation), waiter)};
  }
  [[nodiscard]] bool readable(GroupId group, WriteMark after, bool read_only) override {
    return shard(group).replica().readable(after.index) ||
           (read_only && serves_stale(group, after));
  }
  void read(GroupId group, WriteMark after, bool read_only, Waiter& waiter) override {
    if (!placement().has_replica(group)) return waiter.failed(remote_refusal(group));
    const bool reads_here =
        read_only && config_.client.follower_reads != Config::FollowerReads::kOff;
    if (!stopping_ && may_forward(group) && (reads_here || forwards(waiter))) {
      return forwarding_->read(group, after.forwarded_id, waiter);
    }
    replica(group).read(after.index, waiter);
  }
  [[nodiscard]] bool forwards(bool follows_moved) const override {
    using OnFollower = Config::OnFollower;
    const OnFollower on_follower = config_.client.on_follower;
    return on_follower == OnFollower::kForward ||
           (on_follower == OnFollower::kAuto && !follows_moved);
  }
  [[nodiscard]] bool redirects(GroupId group, bool follows_moved) const override {
    return may_forward(group) && !forwards(follows_moved);
  }
  [[nodiscard]] bool report_gained_keys(GroupId id) override {
    return reports_.report_gained_keys(id);
  }
  [[nodiscard]] GainedKeys take_gained_keys(GroupId id) override {
    return reports_.take_gained_keys(id);
  }
  [[nodiscard]] bool report_changed_keys(GroupId id) override {
    return reports_.report_changed_keys(id);
  }
  [[nodiscard]] ChangedKeys take_changed_keys(GroupId id) override {
    return reports_.take_changed_keys(id);
  }
  void ignore_changed_keys(GroupId id) override { reports_.ignore_changed_keys(id); }
  [[nodiscard]] ChangedUsers take_changed_users() override {
    return shard(kFirstDataGroup).take_changed_users();
  }
  // A new node knows all users when it has applied the entries that were committed when it first
  // knew the current commit index.
  [[nodiscard]] bool check_users() override {
    if (knows_users_) return true;
    const raft::Raft& raft = replica(kFirstDataGroup).raft();
    if (!users_complete_at_ && raft.is_current()) users_complete_at_ = raft.commit_index();
    knows_users_ = users_complete_at_ && raft.last_applied() >= *users_complete_at_;
    return knows_users_;
  }
  [[nodiscard]] const OrderedMap& cached(GroupId group) const override {
    return storage_->cached(group);
  }
  [[nodiscard]] const DatabaseNumbers& databases(GroupId group) const override {
    return shard(group).databases();
  }
  [[nodiscard]] KeyUses* key_uses(GroupId group) override { return &shard(group).key_uses(); }
  void read_from_disk(GroupId group, std::function<void(const OrderedMap&)> work) override {
    storage_->read_from_disk(group, std::move(work));
  }
  void read_briefly(GroupId group, std::function<void(const OrderedMap&)> work) override {
    storage_->read_briefly(group, std::move(work));
  }
  void scan_disk(GroupId group, std::function<void(const OrderedMap&)> work) override {
    storage_->scan_disk(group, std::move(work));
  }
  void read_frozen(GroupId group, std::function<void(const OrderedMap&)> work) override {
    storage_->freeze(group, [work = std::move(work)](const std::shared_ptr<const OrderedMap>& map) {
      map != nullptr ? work(*map) : work(FailedMap());
    });
  }
  [[nodiscard]] ReadTimes times(GroupId group, bool read_only) const override {
    if (group == kSystemGroup) return {};
    const Shard& data = shard(group);
    const std::uint64_t state_ms = data.state_time_ms();
    if (data.raft().is_leader()) return {state_ms, data.leader_time_ms()};
    const bool stale = read_only && reads_stale();
    return {state_ms, stale ? state_ms : forwarding_->heard_time_ms(group)};
  }
  [[nodiscard]] bool all_know_operations(std::uint32_t version) const override {
    return cluster_.membership().all_know_operation_version(version);
  }
  // Any thread.
  void post(std::function<void()> work) override { mailbox_.push(std::move(work)); }
  [[nodiscard]] std::string refusal_text(GroupId group, std::optional<Slot> slot, Refusal refusal,
                                         bool by_tls) const override {
    return node_info::refusal_text(parts(), group, slot, refusal, by_tls);
  }
  [[nodiscard]] bool disk_is_full() const override {
    return a_shard_lacks_room_ || lacks_room(shard(kFirstDataGroup).raft().configuration().voters);
  }
  // A leader is limited by its log in memory, a follower by the requests that it has forwarded.
  [[nodiscard]] bool pause_if_full(GroupId group) override {
    Shard& data = shard(group);
    if (data.raft().is_leader() || !forwarding_->is_full()) return data.pause_if_full();
    forwarded_writes_paused_ = true;
    return true;
  }
  [[nodiscard]] bool end_write_pause() override {
    const bool may_forward = forwarded_writes_paused_ && !forwarding_->is_full();
    if (may_forward) forwarded_writes_paused_ = false;
    bool may_continue = elections_.take_end() || may_forward;
    for (const auto& shard : shards_.all()) may_continue = shard->end_write_pause() || may_continue;
    return may_continue;
  }
  void administer(AdminRequest request, std::function<void(CallReply)> done) override {
    if (request.action == AdminAction::kSnapshot) return exchange_->take_all(done);
    cluster_.administer(request, std::move(done));
  }
  void begin_backup(const std::function<void(Result<BackupStart>)>& done) override {
    const bool is_stopping = stopping_ || failure_;
    if (is_stopping) return done(Error{"ERR this node is stopping; back up another node"});
    backups_->begin(done);
  }
  void read_backup(std::uint64_t id,
                   const std::function<void(Result<std::string>)>& done) override {
    backups_->read(id, done);
  }
  void end_backup(std::uint64_t id) override { backups_->end(id); }
  [[nodiscard]] bool has_sql() const override { return sql_ != nullptr; }
  void begin_save() override { save_->begin(); }
  [[nodiscard]] const SaveStatus& save_status() const override { return save_->status(); }

  [[nodiscard]] sql::Group* sql_group() override { return sql_.get(); }

  // ---- publish/subscribe
  [[nodiscard]] Publishing& publishing() override { return publishing_; }
  void set_key_event_classes(KeyEventClasses classes) override {
    for (const auto& shard : shards_.all()) shard->set_key_event_classes(classes);
  }

  // ---- operators
  void set_security(PeerSecurity security) override {
    if (network_) network_->set_security(std::move(security));
  }
  void set_dial(const config::Dial& dial) override { cluster_.set_dial(dial); }

  [[nodiscard]] RaftRecorder& recorder() override { return recorder_; }
  void for_each_group(const std::function<void(GroupId, const raft::Raft&)>& visit) const override {
    for (const auto& [id, replica] : replicas_) {
      if (id != kSqlGroup && placement().has_replica(id)) visit(id, replica->raft());
    }
  }

  // ---- stopping
  void begin_shutdown() override {
    stopping_ = true;
    cluster_.begin_stop();
    shards_.begin_stop();
    if (sql_) sql_->begin_stop();
    is_dirty_ = layout().has_many();  // so that no shard is handed back
  }
  [[nodiscard]] bool may_stop() const override {
    if (forwarding_->waiting() != 0) return false;
    return std::all_of(replicas_.begin(), replicas_.end(), [&](const auto& entry) {
      const Replica& replica = *entry.second;
      const bool hands_over = replica.raft().is_leader() && has_other_voters(replica);
      return replica.waiting() == 0 && !hands_over;
    });
  }
  void refuse_waiting() override {
    for (const auto& [id, replica] : replicas_) replica->refuse_waiting();
    forwarding_->abandon(Refusal::kNotLeader);
  }
  [[nodiscard]] const std::optional<std::string>& failure() const override { return failure_; }
  [[nodiscard]] bool was_removed() const override { return cluster_.was_removed(); }
  [[nodiscard]] bool must_reopen() const override { return cluster_.must_reopen(); }

  // ---- state
  [[nodiscard]] NodeId id() const { return cluster_.id(); }
  [[nodiscard]] const Clock& clock() const override { return clock_; }
  [[nodiscard]] const Membership& membership() const { return cluster_.membership(); }
  [[nodiscard]] const Replica& replica(GroupId group) const { return *replicas_.at(group); }
  [[nodiscard]] const Placement& placement() const { return cluster_.placement(); }
  [[nodiscard]] const StateCheck& state_check() const { return state_check_; }
  [[nodiscard]] Topology topology() const override { return cluster_.topology(); }
  [[nodiscard]] ClusterStatus cluster_status() const override {
    return cluster_.status(node_info::status_of(parts()));
  }
  [[nodiscard]] ShardUsage usage_of(GroupId group) const override {
    return node_info::usage_of(parts(), group);
  }
  [[nodiscard]] std::optional<std::size_t> caught_up_replicas(GroupId group) const override {
    return shard(group).caught_up_replicas();
  }
  void append_info(std::string_view section, std::string& out) const override {
    node_info::append(out, section, parts());
  }
  [[nodiscard]] bool is_starting_alone() const override {
    return !cluster_.is_joining() && cluster_.membership().members().size() <= 1 &&
           std::any_of(replicas_.begin(), replicas_.end(), [](const auto& entry) {
             return entry.first != kSqlGroup && entry.second->raft().leader() == NodeId{};
           });
  }
  [[nodiscard]] NodeId leader(GroupId group) const override { return placement().leader(group); }
  [[nodiscard]] bool await_leader() override {
    return elections_.update(shards_, !stopping_ && !failure_);
  }
  [[nodiscard]] std::uint64_t keys_expired() const override {
    return shards_.sum(&Shard::keys_expired);
  }
  [[nodiscard]] std::string waits_for() const override { return node_info::waits_for(parts()); }
  [[nodiscard]] NodeMetrics metrics() const override {
    NodeMetrics metrics = node_info::metrics_of(parts());
    metrics.round_trips = round_trips_.times();
    return metrics;
  }
  [[nodiscard]] std::uint64_t data_memory_bytes() const override {
    return node_info::data_memory_bytes(parts());
  }

 private:
  // After its disk has stalled, shards do not return to this node for this long.
  static constexpr std::uint64_t kDeclinesToLeadMs = 300'000;
  // How many frames from peers may wait for the event loop. Later ones are dropped.
  static constexpr std::size_t kMaxWaitingFrames = 4096;

  // Used if the node has no peer port.
  class NoTransport final : public Transport {
   public:
    void send(GroupId, raft::Message) override {}
  };

  Node(const Config& config, NodeEnvironment environment, const Logger& logger,
       Callbacks callbacks);
  [[nodiscard]] Result<void> begin(const NodeEnvironment::Connect& connect,
                                   const raft::Config& defaults);
  [[nodiscard]] Result<void> connect(const NodeEnvironment::Connect& connect) {
    if (!connect) return {};
    Result<std::unique_ptr<Network>> network =
        connect({id(), cluster_.dialed(), max_operation_size_bytes()}, *this);
    if (!network) return network.error();
    network_ = *std::move(network);
    cluster_.connect(network_.get());
    return {};
  }
  [[nodiscard]] Result<raft::Restored> restore_sql();
  void make_replicas(const raft::Config& defaults, std::map<GroupId, raft::Restored> restored);
  [[nodiscard]] raft::Config raft_config(const raft::Config& defaults) {
    raft::Config config = defaults;
    config.id = id();
    for (const auto& [member, addr] : cluster_.membership().initial_members()) {
      config.voters.push_back(member);
    }
    config.seed = random_();
    config.max_log_memory_size_bytes /= layout().count();
    config.applied_tail_size_bytes /= layout().count();
    return config;
  }
  // The largest log entry: a request, the overhead of its arguments, and watched keys.
  [[nodiscard]] std::size_t max_operation_size_bytes() const {
    return 2 * config_.limits.max_request_size_bytes +
           TransactionQueue::kMaxWatched * config_.limits.max_key_size_bytes;
  }

  // ---- StoreEvents, on any thread
  // The loop handles them in drain(), those of one thread in order. Waking another thread is the
  // largest cost of a small request. So after a batch of events, the thread runs an iteration of
  // the loop itself, unless it is busy or another thread already does (server.hpp).
  void on_synced(GroupId group, std::uint64_t write_id) override {
    mailbox_.leave([this, group, write_id] { replica(group).on_synced(write_id); });
  }
  void on_applied(GroupId group, Index last, std::vector<Outcome> outcomes) override {
    mailbox_.leave([this, group, last, outcomes = std::move(outcomes)] {
      replica(group).on_applied(last, outcomes);
      if (group == kSystemGroup) cluster_.read_records();
    });
  }
  void on_batch_end(bool has_time) override {
    if (mailbox_.claim()) has_time ? callbacks_.run_loop() : callbacks_.wake();
  }
  void on_fetched(GroupId group, NodeId peer, Term prev_log_term,
                  std::vector<raft::Entry> entries) override {
    post([this, group, peer, prev_log_term, entries = std::move(entries)] {
      replica(group).on_fetched(peer, prev_log_term, entries);
    });
  }
  void on_log_cut(GroupId group, Index first_index) override {
    post([this, group, first_index] { exchange_->handle_log_cut(group, first_index); });
  }
  void on_installed(GroupId group, const MachineState& /*state*/) override {
    post([this, group] {
      exchange_->installed(group);
      group == kSystemGroup ? cluster_.read_records() : refresh_placement();
    });
  }
  void on_storage_failed(std::string what) override {
    post([this, what = std::move(what)] {
      fail("storage failure: " + what, ClusterMember::kBrokenPromise);
    });
  }

  // ---- PeerEvents: the same
  void on_frame(NodeId from, std::uint64_t incarnation, Frame frame) override;
  void on_batch_end() override {
    if (mailbox_.claim()) callbacks_.run_loop();
  }
  void on_hello(Hello hello, std::function<void(HelloReply)> answer) override {
    post([this, hello = std::move(hello), answer = std::move(answer)] {
      cluster_.greet(hello, answer);
    });
  }
  void on_peer_up(NodeId peer, Hello hello) override {
    post([this, peer, hello = std::move(hello)] { cluster_.peer_up(peer, hello); });
  }
  void on_peer_refused(NodeId peer, HelloReply refusal) override {
    post([this, peer, refusal = std::move(refusal)] { cluster_.peer_refused(peer, refusal); });
  }
  void on_peer_down(NodeId peer, std::string reason) override {
    post([this, peer, reason = std::move(reason)] { peer_down(peer, reason); });
  }
  void on_call(CallRequest request, std::function<void(CallReply)> answer) override {
    post([this, request = std::move(request), answer = std::move(answer)] {
      cluster_.handle(request, answer);
    });
  }
  void on_snapshot_offer(SnapshotOffer offer, std::function<void(SnapshotAnswer)> answer) override {
    post([this, offer = std::move(offer), answer = std::move(answer)] {
      if (!failure_) exchange_->offered(offer, answer);
    });
  }
  void on_snapshot_received(GroupId group, std::shared_ptr<SnapshotWriter> writer,
                            std::function<void(SnapshotReply)> done) override {
    post([this, group, writer = std::move(writer), done = std::move(done)] {
      if (!failure_) exchange_->received(group, writer, done);
    });
  }
  void on_snapshot_broken(GroupId group, std::shared_ptr<SnapshotWriter> writer,
                          std::string reason) override {
    post([this, group, writer = std::move(writer), reason = std::move(reason)] {
      exchange_->broken(group, writer, reason);
    });
  }
  void on_snapshot_failed(GroupId group, std::shared_ptr<SnapshotWriter> writer,
                          std::string reason) override {
    post([this, group, writer = std::move(writer), reason = std::move(reason)] {
      exchange_->failed(group, writer, reason);
    });
  }
  void receive(NodeId from, std::uint64_t incarnation, Frame& frame);
  void peer_down(NodeId peer, const std::string& reason) {
    logger_.debug("peer is down", {{"peer", peer}, {"reason", reason}});
    for (const auto& [id, replica] : replicas_) replica->unreachable(peer);
    forwarding_->peer_down(peer);
    publishing_.peer_down(peer);
    if (sql_) sql_->peer_down(peer);
    refresh_placement();
  }
  void tick_placement();
  void refresh_placement();
  void send_status();

  void limit_scripts(Operation& operation) const;
  void leadership_changed(GroupId group) override;
  void fail(std::string what, std::string_view headline) {
    if (failure_) return;
    logger_.error(headline, {{"reason", what}});
    failure_ = std::move(what);
    for (const auto& [id, replica] : replicas_) replica->abandon();
    if (forwarding_) forwarding_->abandon();
  }
  // Waiting requests are completed first, so that their clients get replies.
  void transfer_leadership() {
    for (const auto& [id, replica] : replicas_) {
      if (replica->raft().is_leader() && replica->waiting() == 0) replica->transfer_leadership();
    }
  }

  // Forwarding::Host
  Forwarding::Sent send_forwarded(NodeId to, Forwarded forwarded) override;
  Index propose_forwarded(GroupId group, const std::string& operation, Waiter& waiter) override;
  [[nodiscard]] std::uint64_t leader_time_ms(GroupId group) const override {
    return times(group, false).latest_ms();
  }
  [[nodiscard]] bool serves_forwarded() const override { return !stopping_ && !failure_; }
  [[nodiscard]] std::optional<Leadership> remote_leader(GroupId group) const override {
    return placement().remote_leader(group);
  }
  void answer_question(GroupId group, const std::string& question, Waiter& waiter) override {
    if (group == kSystemGroup) return backups_->answer(question, waiter);
    remote_reader_ != nullptr ? remote_reader_->answer(group, question, waiter)
                              : waiter.failed(Refusal::kNotLeader);
  }

  // Publishing::Host
  void send_published(NodeId to, Published published) override {
    if (network_) network_->publish(to, std::move(published));
  }
  [[nodiscard]] bool is_connected(NodeId node) const override {
    return cluster_.is_connected(node);
  }
  [[nodiscard]] const std::map<NodeId, std::string>& other_nodes() const override {
    return cluster_.peer_statuses().dialed();
  }
  void receive_report(std::string_view body) override { reports_.receive(body); }
  void receive_sql(NodeId from, std::string_view body) override {
    if (sql_) sql_->receive(from, body);
  }

  [[nodiscard]] bool reads_stale() const {
    return config_.client.follower_reads == Config::FollowerReads::kStale;
  }
  // This node is a follower, and its state is new enough for a read with follower_reads = "stale".
  // The state must include the earlier writes of the same connection. Otherwise the leader is
  // asked.
  [[nodiscard]] bool serves_stale(GroupId group, WriteMark after) const {
    if (!reads_stale()) return false;
    const raft::Raft& raft = replica(group).raft();
    const bool has_state = !failure_ && !cluster_.is_joining() && !exchange_->is_restoring(group) &&
                           placement().has_replica(group);
    const bool forwarded = after.forwarded_id != 0;
    const Index written =
        std::max(after.index, forwarded ? forwarding_->answered_index(group) : Index{});
    return has_state && !raft.is_leader() && raft.last_applied() >= written &&
           !(forwarded && forwarding_->is_under_way(after.forwarded_id));
  }
  // Calls the waiter when this node has applied every write that is acknowledged now. Unlike
  // read(), this does not depend on client.follower_reads.
  void catch_up(GroupId group, Waiter& waiter) {
    if (may_forward(group)) return forwarding_->read(group, 0, waiter);
    replica(group).read({}, waiter);
  }
  [[nodiscard]] bool forwards(const Waiter& waiter) const {
    return waiter.is_forwarded() || forwards(waiter.follows_moved());
  }
  // This node is a follower and knows the leader.
  [[nodiscard]] bool may_forward(GroupId group) const {
    return !shard(group).raft().is_leader() && leader(group) != NodeId{} && !failure_;
  }
  [[nodiscard]] Refusal remote_refusal(GroupId group) const {
    return placement().remote_leader(group)->lacks_quorum ? Refusal::kNoQuorum
                                                          : Refusal::kNotLeader;
  }
  // Fewer of them than a majority have min_free_disk_mb of free disk space. A node that is still
  // joining knows no voters.
  [[nodiscard]] bool lacks_room(const std::vector<NodeId>& voters) const {
    const auto with_room =
        std::ranges::count_if(voters, [&](NodeId of) { return has_disk_room(of); });
    return !voters.empty() &&
           static_cast<std::size_t>(with_room) < raft::majority_of(voters.size());
  }
  // A node counts as having room until it reports otherwise.
  [[nodiscard]] bool has_disk_room(NodeId node) const {
    if (node == id()) return !storage_->disk_low();
    const PeerStatuses::Heard* heard = cluster_.peer_statuses().last_heard(node);
    return heard == nullptr || !heard->status.disk_low;
  }
  [[nodiscard]] bool has_other_voters(const Replica& replica) const {
    const std::vector<NodeId>& voters = replica.raft().configuration().voters;
    return voters.size() > 1 || (voters.size() == 1 && voters.front() != id());
  }
  [[nodiscard]] NodeParts parts() const;

  [[nodiscard]] Replica& replica(GroupId group) { return *replicas_.at(group); }
  [[nodiscard]] Shard& shard(GroupId group) { return shards_[group]; }
  [[nodiscard]] const Shard& shard(GroupId group) const { return shards_[group]; }

  const Config& config_;
  Logger logger_;
  const NodeClock& clock_;
  std::function<std::uint64_t()> random_;
  RaftRecorder recorder_{[this] { return clock_.steady_now(); }, NodeId{config_.node.id}};
  const Callbacks callbacks_;
  const std::function<void(std::function<void()>)> post_{
      [this](std::function<void()> work) { post(std::move(work)); }};
  Mailbox<std::function<void()>> mailbox_{callbacks_.wake, kMaxWaitingFrames};
  std::vector<std::function<void()>> events_;  // reused by drain()

  std::unique_ptr<Storage> storage_;
  ClusterMember cluster_;
  Shards shards_;
  Elections elections_{config_, clock_, cluster_};
  std::unique_ptr<SqlGroup> sql_;         // null without sql.enabled
  std::map<GroupId, Replica*> replicas_;  // of all groups
  NoTransport no_transport_;
  std::unique_ptr<Network> network_;  // null: no peer port
  std::unique_ptr<SnapshotExchange> exchange_;
  std::unique_ptr<Forwarding> forwarding_;
  Publishing publishing_{NodeId{config_.node.id}, clock_, max_operation_size_bytes(), *this};
  ShardReports reports_{shards_, placement(), publishing_, *this, clock_};
  RemoteReader* remote_reader_ = nullptr;
  std::unique_ptr<Backups> backups_;
  std::unique_ptr<BackgroundSave> save_;

  bool knows_users_ = false;
  std::optional<Index> users_complete_at_;  // see check_users()
  std::map<GroupId, NodeId> leaders_;       // when leadership_changed() was last called; 0: none
  RoundTrips round_trips_;
  StateCheck state_check_{logger_};
  std::uint64_t next_status_ms_ = 0;
  std::uint64_t declines_until_ms_ = 0;
  bool is_dirty_ = false;  // other nodes should get the status now
  bool a_shard_lacks_room_ = false;
  bool forwarded_writes_paused_ = false;
  bool stopping_ = false;
  std::optional<std::string> failure_;
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Starting -----------------------------------------------------------------------------------

inline Result<std::unique_ptr<Node>> Node::start(const Config& config, NodeEnvironment environment,
                                                 const Logger& logger, Callbacks callbacks) {
  const NodeEnvironment::Connect connect = std::move(environment.connect);
  const raft::Config defaults = environment.raft;
  std::unique_ptr<Node> node(
      new Node(config, std::move(environment), logger, std::move(callbacks)));
  if (Result<void> done = node->begin(connect, defaults); !done) return done.error();
  return node;
}

inline Node::Node(const Config& config, NodeEnvironment environment, const Logger& logger,
                  Callbacks callbacks)
    : config_(config),
      logger_(logger.of(LogPart::kNode).with({{"node", config.node.id}})),
      clock_(environment.clock),
      random_(std::move(environment.random)),
      callbacks_(std::move(callbacks)),
      storage_(std::move(environment.storage)),
      cluster_({config_, std::move(environment.http_addr), *storage_, clock_, random_, post_,
                [this](std::string what, std::string_view headline) {
                  fail(std::move(what), headline);
                }},
               logger_),
      shards_(cluster_.layout(), config_.limits.max_steps_per_write,
              {*storage_, clock_, post_,
               [this](GroupId group, auto events) { reports_.applied(group, events); }}) {}

// The network stops first, so that no new work arrives. Then the storage completes its pending
// work.
inline Node::~Node() {
  network_.reset();
  storage_->stop();  // events may arrive until it returns
  exchange_.reset();
  save_.reset();
  backups_.reset();
  events_.clear();
  mailbox_.take(events_);
  events_.clear();  // they may refer to objects of the storage
  storage_.reset();
}

inline Result<void> Node::begin(const NodeEnvironment::Connect& connect,
                                const raft::Config& defaults) {
  std::map<GroupId, raft::Restored> restored;
  Result<raft::Restored> system = cluster_.restore();
  if (!system) return system.error();
  restored[kSystemGroup] = *std::move(system);
  for (const auto& shard : shards_.all()) {
    Result<raft::Restored> state = shard->restore();
    if (!state) return state.error();
    restored[shard->id()] = *std::move(state);
  }
  if (config_.sql.enabled) {
    Result<raft::Restored> state = restore_sql();
    if (!state) return state.error();
    restored[kSqlGroup] = *std::move(state);
  }
  if (Result<void> done = cluster_.resolve_origin(); !done) return done;
  if (Result<void> done = this->connect(connect); !done) return done;
  make_replicas(defaults, std::move(restored));
  if (Result<void> done = cluster_.check_peer_port(); !done) return done;
  cluster_.join();
  // A member that restarts has the users as they were when it stopped. One that was still joining
  // may have only some of them.
  knows_users_ = replica(kFirstDataGroup).raft().last_applied() != Index{} &&
                 !cluster_.is_joining() &&
                 cluster_.membership().state(id()) != MemberState::kJoining;
  storage_->start(*this);
  return {};
}

inline Result<raft::Restored> Node::restore_sql() {
  sql_ = std::make_unique<SqlGroup>(SqlGroup::Environment{
      id(), clock_, post_,
      [this](auto work) { storage_->read_from_disk(kSqlGroup, std::move(work)); },
      [this](NodeId to, std::string message) {
        const auto body = std::make_shared<const std::string>(std::move(message));
        send_published(to, {PublishedKind::kSql, 0, 0, body});
      }});
  return storage_->restore(kSqlGroup, sql_->machine());
}

inline void Node::make_replicas(const raft::Config& defaults,
                                std::map<GroupId, raft::Restored> restored) {
  const std::uint64_t timeout_ms = config_.limits.request_timeout_secs * 1000;
  exchange_ = std::make_unique<SnapshotExchange>(
      SnapshotExchange::Options{
          config_.raft.snapshot_interval_entries, config_.raft.snapshot_interval_bytes,
          config_.raft.max_log_size_bytes, config_.raft.snapshot_max_mb_per_sec << 20},
      SnapshotExchange::Environment{*storage_, network_.get(), cluster_.membership(), clock_, post_,
                                    [this](NodeId member) { return cluster_.dial_addr(member); }},
      logger_);
  Transport& transport = network_ ? static_cast<Transport&>(*network_) : no_transport_;
  const Replica::Environment environment{clock_,     shards_, transport, *storage_,
                                         *exchange_, *this,   &recorder_};
  // Groups 0 and 1 get the same seed, so that one node tends to lead both. Their heartbeats then
  // share messages. Many shards should have different leaders.
  const raft::Config config = raft_config(defaults);
  for (const auto& shard : shards_.all()) {
    const GroupId id = shard->id();
    // An earlier node with this id may have been a voter, so the first entries would mislead it.
    const bool is_new = restored[id].base_index == Index{} && restored[id].entries.empty();
    if (id >= kFirstOfManyShards && is_new && storage_->identity().origin.joins()) {
      restored[id].is_empty = true;
    }
    shard->start(id == kFirstDataGroup ? config : raft_config(defaults), std::move(restored[id]),
                 timeout_ms, environment);
    replicas_[id] = &shard->replica();
  }
  Forwarding::Host& host = *this;
  forwarding_ =
      std::make_unique<Forwarding>(replicas_, clock_, config_.limits.raft_rpc_timeout_secs * 1000,
                                   random_() >> 1, host, &recorder_);
  if (sql_) {
    sql_->start(raft_config(defaults), std::move(restored[kSqlGroup]), timeout_ms, environment);
    replicas_[kSqlGroup] = &sql_->replica();
  }
  cluster_.start(config, std::move(restored[kSystemGroup]), timeout_ms, environment, replicas_);
  replicas_[kSystemGroup] = &cluster_.replica();
  exchange_->set_replicas(replicas_);
  backups_ = std::make_unique<Backups>(Backups::Environment{
      *storage_, clock_, post_, [this](GroupId group, Waiter& waiter) { catch_up(group, waiter); },
      [this](GroupId group, Refusal refusal) {
        return refusal_text(group, layout().has_many() ? std::nullopt : std::optional<Slot>(0),
                            refusal, false);
      },
      [this] { return cluster_.membership().cluster_id(); },
      [this](GroupId group) { return remote_leader(group); },
      [this](NodeId node, std::string question, Waiter& waiter) {
        forwarding_->ask_node(node, std::move(question), Backups::kMaxIdleMs, waiter);
      }});
  save_ = std::make_unique<BackgroundSave>(
      *backups_,
      BackgroundSave::Environment{config_.node.data_dir + "/dump.rdb",
                                  config_.limits.min_free_disk_mb, post_, clock_, logger_});
}

// ---- The event loop -----------------------------------------------------------------------------

inline void Node::tick() {
  if (failure_) return;
  for (const auto& [id, replica] : replicas_) {
    const raft::Raft& raft = replica->raft();
    const bool was_leading = raft.is_leader() && !raft.transferring();
    replica->tick();
    if (was_leading && raft.transferring() && raft.disk_stalled()) {
      logger_.warn("hands over its leadership, because its disk does not complete a write",
                   {{"group", id}, {"waited_ms", storage_->stats().unsynced_age_ms}});
      declines_until_ms_ = clock_.now_ms() + kDeclinesToLeadMs;
    }
  }
  cluster_.tick();
  exchange_->tick();
  forwarding_->tick();
  publishing_.tick();
  for (const auto& shard : shards_.all()) shard->tick();
  if (sql_) sql_->tick(cluster_.membership().roles(), storage_->disk_low());
  backups_->tick();
  if (stopping_) transfer_leadership();
  if (layout().has_many()) tick_placement();
  if (clock_.now_ms() >= next_status_ms_) send_status();
}

// A node that was just added again may still be listed as removed, but it has a leader.
inline void Node::tick_placement() {
  Placement& placement = cluster_.placement();
  refresh_placement();
  reports_.tick();
  a_shard_lacks_room_ = false;
  for (const GroupId id : layout().shards()) {
    if (!stopping_) placement.follow_preference(replica(id), shard(id).state_time_ms() == 0);
    if (placement.is_removed(id) && replica(id).raft().leader() == NodeId{}) {
      exchange_->drop_replica(id);
    }
    const ShardInfo* planned = placement.planned(id);
    a_shard_lacks_room_ = a_shard_lacks_room_ || (planned && lacks_room(planned->replicas));
  }
  is_dirty_ = placement.take_dirty() || is_dirty_;
}

inline void Node::refresh_placement() {
  for (const GroupId id : cluster_.placement().refresh()) {
    forwarding_->leadership_changed(id);
    reports_.placement_changed(id);
    if (!placement().has_replica(id)) replica(id).refuse_waiting();
  }
}

inline void Node::send_status() {
  const std::uint64_t now_ms = clock_.now_ms();
  next_status_ms_ = now_ms + ClusterMember::kStatusIntervalMs;
  is_dirty_ = false;
  if (!network_) return;
  NodeStatus status = node_info::status_of(parts());
  status.max_script_memory_bytes = script_memory_bytes(config_.storage.memory_mb);
  status.declines_to_lead = stopping_ || now_ms < declines_until_ms_;
  reports_.add_to(status);
  cluster_.placement().heard(id(), status);
  // A node whose data is wrong must neither answer reads nor lead.
  const auto why = state_check_.check(status, cluster_, replicas_, now_ms);
  if (why) fail(storage_->reject_data(*why), ClusterMember::kBrokenPromise);
  network_->send_status(std::move(status));
}

inline void Node::end_iteration() {
  if (failure_) return;
  cluster_.replica().pump();
  shards_.end_iteration();
  if (sql_) sql_->end_iteration();
  forwarding_->end_iteration();
  cluster_.refresh_self();
  cluster_.log_forgetting();
  reports_.end_iteration();
  if (reports_.take_dirty() || is_dirty_) send_status();
  if (network_) network_->flush();
  for (const auto& [id, replica] : replicas_) {
    const raft::Raft& raft = replica->raft();
    if (!raft.is_leader()) continue;
    round_trips_.sent(id, raft.current_term(), raft.round_sent(),
                      [this] { return clock_.steady_now(); });
  }
}

// Raft repeats its messages, so further frames are dropped when too many wait. But if one contains
// a forwarded request or reply, a client waits for it. Closing the connection to the peer makes
// both nodes fail the requests that are under way.
inline void Node::on_frame(NodeId from, std::uint64_t incarnation, Frame frame) {
  const bool forwards = !frame.forwarded.empty() || !frame.forwarded_replies.empty();
  const bool accepted =
      mailbox_.leave_droppable([this, from, incarnation, frame = std::move(frame)]() mutable {
        receive(from, incarnation, frame);
      });
  if (accepted || !forwards) return;
  post([this, from] {
    logger_.warn("disconnecting a peer that forwards more requests than this node can process",
                 {{"peer", from}});
    network_->disconnect(from, "it forwarded more requests than this node can process");
  });
}

// A node that lost its disk and joined again has the same id as before. A late acknowledgement from
// the old process must not count for the new one: the new disk does not have these entries.
inline void Node::receive(NodeId from, std::uint64_t incarnation, Frame& frame) {
  if (!cluster_.membership().is_peer(from, incarnation)) return;
  for (const PeerMessage& message : frame.messages) {
    round_trips_.received(from, message, [this] { return clock_.steady_now(); });
    const auto found = replicas_.find(message.group);
    if (found != replicas_.end()) found->second->receive(message.message);
  }
  for (const ForwardedRequest& request : frame.forwarded) {
    forwarding_->receive(from, request);
  }
  for (ForwardedReply& reply : frame.forwarded_replies) {
    forwarding_->receive(from, std::move(reply));
  }
  for (PublishedPart& part : frame.published) publishing_.receive(from, std::move(part));
  if (!frame.status) return;
  reports_.heard(from, *frame.status);
  cluster_.heard_status(from, *std::move(frame.status));
  refresh_placement();
}

inline void Node::leadership_changed(GroupId group) {
  const raft::Raft& raft = replica(group).raft();
  forwarding_->leadership_changed(group);
  const NodeId previous = std::exchange(leaders_[group], raft.leader());
  if (!raft.is_leader() && network_) network_->forget_heartbeats(group);
  if (is_one_of_many(group) && (raft.is_leader() || previous == id())) is_dirty_ = true;
  if ((raft.leader() == previous && !raft.is_leader()) || placement().is_removed(group)) return;
  const bool is_only = cluster_.membership().members().size() == 1;
  std::string_view what = "follows";
  if (raft.is_leader()) {
    what = "leads";
  } else if (raft.leader() == NodeId{}) {
    what = raft.lost_quorum() ? "stepped down: no majority answers" : "lost its leader";
  }
  logger_.log(is_only ? LogLevel::kDebug : LogLevel::kInfo, what,
              {{"group", group}, {"term", raft.current_term()}, {"leader", raft.leader()}});
}

// ---- Clients ------------------------------------------------------------------------------------

inline Index Node::propose_forwarded(GroupId group, const std::string& bytes, Waiter& waiter) {
  Result<Operation> operation = codec::decode_operation(bytes);
  // Accepts only what a client of this node could propose.
  const kv::Limits limits{config_.limits.max_key_size_bytes, config_.limits.max_value_size_bytes,
                          config_.limits.max_request_size_bytes,
                          kv::max_transaction_size(config_.limits.max_value_size_bytes),
                          layout().max_databases()};
  const bool is_served = operation && bytes.size() <= max_operation_size_bytes() &&
                         all_know_operations(operation_version_of(operation->type)) &&
                         kv::is_proposable(*operation, limits);
  if (!is_served) {
    waiter.failed(Refusal::kNotLeader);
    return {};
  }
  limit_scripts(*operation);
  return shard(group).propose(*std::move(operation), waiter);
}

// Every node runs the script, so the one with the least memory sets the limit.
inline void Node::limit_scripts(Operation& operation) const {
  if (!has_scripts(operation.type)) return;
  std::uint64_t limit_bytes = script_memory_bytes(config_.storage.memory_mb);
  for (const auto& [node, addr] : other_nodes()) {
    const auto* heard = cluster_.peer_statuses().last_heard(node);
    const std::uint64_t other_bytes = heard != nullptr ? heard->status.max_script_memory_bytes : 0;
    if (other_bytes != 0) limit_bytes = std::min(limit_bytes, other_bytes);
  }
  operation.max_script_memory_bytes = limit_bytes;
}

inline Forwarding::Sent Node::send_forwarded(NodeId to, Forwarded forwarded) {
  const std::optional<Hello> peer = cluster_.membership().peer(to);
  const bool knows = peer && peer->max_protocol_version >= kForwardingProtocolVersion;
  if (!network_ || !knows) return Forwarding::Sent::kNo;
  switch (network_->forward(to, std::move(forwarded))) {
    case PeerLink::Pushed::kQueued:
      return Forwarding::Sent::kYes;
    case PeerLink::Pushed::kTooLarge:
      return Forwarding::Sent::kTooLarge;
    case PeerLink::Pushed::kLost:
      break;
  }
  return Forwarding::Sent::kNo;
}

// ---- State --------------------------------------------------------------------------------------

inline NodeParts Node::parts() const {
  return {.config = config_,
          .cluster = cluster_,
          .storage = *storage_,
          .shards = shards_,
          .replicas = replicas_,
          .exchange = *exchange_,
          .forwarding = *forwarding_,
          .save = save_->status(),
          .state_check = state_check_,
          .sql = sql_.get(),
          .has_failed = failure_.has_value(),
          .now_ms = clock_.now_ms()};
}

}  // namespace seshat

#endif  // SESHAT_NODE_HPP
