// SPDX-License-Identifier: Apache-2.0
// seshat/node/client_store.hpp - runs client requests locally, or forwards them to the leader.
//
//   server ──> ClientStore ──┬──> Shard, if this node leads or may serve the read
//                            └──> RequestForwarder ──> the leader's ClientStore ──> Shard
//
// Threads: the event loop only; any thread may call post().
#ifndef SESHAT_NODE_CLIENT_STORE_HPP
#define SESHAT_NODE_CLIENT_STORE_HPP

#include "seshat/cluster/callback_waiters.hpp"
#include "seshat/cluster/forwarding.hpp"
#include "seshat/cluster/snapshot_exchange.hpp"
#include "seshat/config/memory_budget.hpp"
#include "seshat/node/coordinator.hpp"
#include "seshat/node/disks/guard.hpp"
#include "seshat/node/elections.hpp"
#include "seshat/node/local_node.hpp"
#include "seshat/node/refusals.hpp"
#include "seshat/node/write_limits.hpp"

namespace seshat {

// Runs clients' reads and writes on this node's shards, or forwards them to the shard's leader.
class ClientStore final : public ReplicatedStore, public RequestForwarder::Host {
 public:
  struct Environment {
    const Config& config;
    const NodeClock& clock;
    const NodeLifecycle& lifecycle;
    const WriteLimits& write_limits;
    const LocalGroups& groups;
    const PubSubRelay& pubsub_relay;
    Storage& storage;
    ClusterMember& local_member;
    SnapshotExchange& snapshot_exchange;
    const DiskGuard& disk_guard;
    KeyChangeTracker& key_change_tracker;
    const NodeAddOns& add_ons;
    // Runs a function on the event loop. Any thread may call it.
    std::function<void(std::function<void()>)> post;
  };

  // Creates the store. `first_request_id` goes to the first forwarded request. It must be random, so
  // that ids differ in each process.
  ClientStore(Environment environment, RaftListener& raft_listener, std::uint64_t first_request_id)
      : environment_(std::move(environment)),
        transaction_coordinator_(
            *this, environment_.clock, environment_.local_member.membership().self().run_id,
            [&member = environment_.local_member](std::uint64_t run_id) {
              return member.is_connected(member.membership().peer_with_run_id(run_id));
            }),
        request_forwarder_(environment_.groups.replicas(), environment_.clock,
                           environment_.write_limits.forwarding_timeout_ms(), first_request_id,
                           *this, &raft_listener) {
    update_forwarding_timeouts();
  }

  // Call it when the WriteLimits have changed.
  void update_forwarding_timeouts() {
    const WriteLimits& limits = environment_.write_limits;
    request_forwarder_.set_reply_timeout_ms(limits.forwarding_timeout_ms());
    request_forwarder_.set_slow_leader_timeout_ms(slow_leader_timeout_ms());
  }

  [[nodiscard]] RequestForwarder& request_forwarder() { return request_forwarder_; }
  [[nodiscard]] TransactionCoordinator& coordinator() { return transaction_coordinator_; }
  // Returns whether some shard has no reachable leader now, but should elect one soon.
  [[nodiscard]] bool update_pending_elections() {
    return pending_elections_.update(environment_.groups, environment_.lifecycle.is_serving());
  }
  // Releases the storage's views that reads hold. Do not use this object afterwards.
  void release_views() {
    for (const std::weak_ptr<ShardView>& held_view : held_views_) {
      if (const std::shared_ptr<ShardView> view = held_view.lock()) *view = {};
    }
  }
  // Returns the number of reads by this node's clients.
  [[nodiscard]] std::uint64_t client_read_count() const { return client_read_count_; }
  [[nodiscard]] bool is_idle() const {
    return !request_forwarder_.has_writes_in_doubt() && shard_change_waiters_.empty() &&
           transaction_coordinator_.is_idle();
  }
  void tick() {
    std::vector<TransactionCoordinator::ShardWithOpenTransactions> shards_with_open_transactions;
    for (const Shard* shard : environment_.groups.shards()) {
      const std::shared_ptr<const ShardAccessState>& shard_access_state =
          shard->access_state().current();
      if (shard_access_state->prepared_transactions.empty() &&
          shard_access_state->committed_transactions.empty())
        continue;
      const bool is_caught_up =
          shard->raft().leader() != NodeId{} && shard->apply_lag_ms() < timeouts::kTransactionMs;
      shards_with_open_transactions.push_back(
          {shard->id(), shard_access_state, shard->raft().is_leader(), is_caught_up});
    }
    std::erase_if(held_views_, [](const auto& view) { return view.expired(); });
    wake_shard_change_waiters(true);
    transaction_coordinator_.tick(shards_with_open_transactions);
  }

  // Schedules the callbacks that were registered with run_on_shard_change_or_tick(). If `is_tick`
  // is false, only schedules those whose group's routing, locks or leader have changed.
  void wake_shard_change_waiters(bool is_tick) {
    if (shard_change_waiters_.empty()) return;
    std::erase_if(shard_change_waiters_, [&](ShardChangeWaiter& waiter) {
      if (!is_tick && waiter.watched_state == watched_state_of(waiter.group)) return false;
      post(std::move(waiter.callback));
      return true;
    });
  }
  // Remembers which slots have moved away from this node's shards. Call it with each new shard map.
  void on_shard_map_changed() {
    for (const GroupInfo& previous_shard : std::exchange(
             previous_shards_, routing_table().has_shard_map() ? routing_table().shard_map().shards
                                                               : std::vector<GroupInfo>())) {
      const GroupInfo* current_shard = routing_table().find_group(previous_shard.id);
      if (current_shard == nullptr || current_shard->slots == previous_shard.slots ||
          !may_have_led_within(previous_shard.id, 0))
        continue;
      recently_moved_slots_ =
          recently_moved_slots() |
          (KeySet{previous_shard.slots} - current_shard->owned_keys()).to_bitset();
      moved_slots_expire_at_ms_ = environment_.clock.now_ms() + Shard::kMaxClientScanDurationMs;
    }
  }

  // Initializes the store from the state restored from disk. A restarted node treats its stored ACL
  // users as complete, unless it was still joining the cluster.
  void start() {
    const ClusterMember& local_member = environment_.local_member;
    knows_all_acl_users_ =
        environment_.groups.replica(kFirstDataGroup).raft().last_applied() != Index{} &&
        !local_member.is_joining() &&
        local_member.membership().member_state(local_member.id()) != MemberState::kJoining;
  }
  void set_remote_read_handler(RemoteReadHandler* handler) { remote_read_handler_ = handler; }
  // Checks whether paused client requests still need to wait, for example for log space or an
  // election. Returns true if a pause has ended. The caller must then resume the requests.
  [[nodiscard]] bool try_end_write_pause() {
    const auto can_forward_more_writes = [this](GroupId group) {
      return !request_forwarder_.should_delay_writes(group);
    };
    bool has_pause_ended = std::erase_if(write_paused_groups_, can_forward_more_writes) != 0;
    for (const auto& shard : environment_.groups.shards())
      has_pause_ended = shard->try_end_write_pause() || has_pause_ended;
    if (!environment_.groups[kFirstDataGroup].rules().is_default()) {
      for (const auto& add_on : environment_.add_ons)
        has_pause_ended = add_on->try_end_write_pause() || has_pause_ended;
    }
    return pending_elections_.take_leader_wait_ended_flag() || has_pause_ended;
  }
  // Calls the waiter once this node has applied all writes acknowledged before the call. Unlike
  // notify_when_readable(), this does not depend on client.follower_reads.
  void notify_when_caught_up(GroupId group, Waiter& waiter) {
    if (can_forward_to_leader(group))
      return request_forwarder_.request_read_index(group, 0, waiter);
    environment_.groups.replica(group).start_linearizable_read({}, waiter);
  }

  // ---- ReplicatedStore
  [[nodiscard]] const RoutingTable& routing_table() const override {
    return environment_.local_member.routing();
  }
  [[nodiscard]] KeyChangeTracker& key_change_tracker() override {
    return environment_.key_change_tracker;
  }
  // Returns whether this node leads the group, or nullopt if no leader is known.
  [[nodiscard]] std::optional<bool> is_leader_of(GroupId group) const override {
    if (placement().leader(group) == NodeId{}) return std::nullopt;
    return environment_.groups[group].raft().is_leader();
  }
  // Returns whether this node may have led the group within the last `window_ms`. Always returns
  // true on the group's preferred leader, which may have led before it restarted.
  [[nodiscard]] bool may_have_led_within(GroupId group, std::uint64_t window_ms) const override {
    return routing_table().find_group(group)->preferred_leader == environment_.local_member.id() ||
           environment_.groups[group].may_have_led_within_ms(window_ms);
  }
  [[nodiscard]] std::uint64_t replica_generation(GroupId group) const override {
    return placement().local_replica_generation(group);
  }
  // Sends an encoded read to the group's leader, which executes it.
  void read_remotely(GroupId group, WriteTicket last_write, std::string encoded_request,
                     Waiter& waiter) override {
    if (!environment_.lifecycle.is_serving() || !waiter.must_be_forwarded())
      return waiter.on_failed(Refusal::kNotLeader);
    request_forwarder_.forward_read_to_leader(group, last_write.forwarded_request_id,
                                              encoded_request, waiter);
  }
  [[nodiscard]] bool should_wait_for_election(GroupId group) const override {
    return pending_elections_.is_awaiting_leader(group);
  }
  // Appends the operation to the group's log, or forwards it to the leader. A read can trigger an
  // internal write, for example to advance the expiry clock. Such a write is forwarded even if the
  // client normally gets a MOVED redirect.
  WriteTicket propose(GroupId group, Operation operation, Waiter& waiter) override {
    operation.origin = {};  // a retry still has that of its last attempt
    name_preceding_message(operation);
    std::string subscribers;
    if (has_scripts(operation.type) && cluster_version() >= ClusterVersion::k2_0) {
      subscribers =
          environment_.pubsub_relay.subscriber_counts().list_for_script(operation.arguments);
      operation.subscribers = subscribers;
    }
    if (!environment_.write_limits.try_fit_to_cluster_limits(operation)) {
      waiter.on_failed(Refusal::kRequestTooLarge);
      return {};
    }
    const bool is_write_triggered_by_read = operation.type == OperationType::kAdvanceClock ||
                                            operation.type == OperationType::kTrackRemovals;
    if ((!environment_.lifecycle.is_stopping || is_transaction_cleanup_step(operation)) &&
        can_forward_to_leader(group) &&
        (is_write_triggered_by_read || waiter.must_be_forwarded())) {
      const bool has_origin = waiter.waits_for_outcome();
      if (has_origin) operation.origin = request_forwarder_.next_write_origin(group);
      return {{},
              request_forwarder_.forward_write(group, codec::encode(operation), waiter,
                                               operation.type, has_origin),
              write_channel(group)};
    }
    if (!placement().has_local_replica(group)) {
      waiter.on_failed(refusal_for_remote_group(group));
      return {};
    }
    return {propose_locally(group, std::move(operation), waiter), 0, write_channel(group)};
  }
  [[nodiscard]] Index known_commit_index(GroupId group) const override {
    return placement().has_local_replica(group) ? environment_.groups[group].raft().commit_index()
                                                : reported_commit_index(group);
  }
  [[nodiscard]] std::uint64_t write_channel(GroupId group) const override {
    const Term term = placement().has_local_replica(group)
                          ? environment_.groups[group].raft().current_term()
                          : placement().find_remote_leadership(group)->term;
    return term.value << 32 ^ request_forwarder_.interruption_count();
  }
  void propose_multi_shard(const Operation& operation, std::uint64_t waited_ms,
                           Waiter& waiter) override {
    Operation operation_within_limits = operation;
    name_preceding_message(operation_within_limits);
    if (!environment_.write_limits.try_fit_to_cluster_limits(operation_within_limits))
      return waiter.on_failed(Refusal::kRequestTooLarge);
    environment_.write_limits.attach_resource_limits(operation_within_limits);  // for its timeout
    // Postpone a retry while this node's shard map may be stale. With a stale map, each attempt
    // would lock keys in one shard and then be refused by another shard.
    const raft::Raft& system_raft = environment_.local_member.raft();
    if (waited_ms != 0 &&
        (system_raft.last_applied() < system_raft.commit_index() || system_raft.disk_stalled()))
      return waiter.on_done({Outcome::Kind::kRetry, 0, codec::encode(operation)});
    transaction_coordinator_.try_commit(operation_within_limits, waited_ms, waiter);
  }
  // Returns the last two-phase commit entry that this node has proposed to `group`.
  [[nodiscard]] WriteTicket last_commit_step_ticket(GroupId group) const override {
    return transaction_coordinator_.last_commit_step_ticket(group);
  }
  // Returns the shard's key ownership and transaction locks.
  [[nodiscard]] const PublishedAccessState& access_state(GroupId group) const override {
    return environment_.groups[group].access_state();
  }
  // Runs `work` when the group's WatchedShardState changes, or at the next tick at the latest.
  void run_on_shard_change_or_tick(GroupId group, std::function<void()> work) override {
    shard_change_waiters_.push_back({group, watched_state_of(group), std::move(work)});
  }
  [[nodiscard]] SlotAndDatabaseBitset recently_moved_slots() const override {
    return environment_.clock.now_ms() < moved_slots_expire_at_ms_ ? recently_moved_slots_
                                                                   : SlotAndDatabaseBitset{};
  }
  [[nodiscard]] bool can_read_now(GroupId group, WriteTicket last_write, bool read_only) override {
    ++client_read_count_;
    return environment_.groups[group].replica().can_read_now(last_write.index) ||
           (read_only && can_serve_stale_read(group, last_write));
  }
  void notify_when_readable(GroupId group, WriteTicket last_write, bool read_only,
                            Waiter& waiter) override {
    if (!placement().has_local_replica(group))
      return waiter.on_failed(refusal_for_remote_group(group));
    const bool may_read_on_follower =
        read_only && environment_.config.client.follower_reads != Config::FollowerReadMode::kOff;
    if (!environment_.lifecycle.is_stopping && can_forward_to_leader(group) &&
        (may_read_on_follower || waiter.must_be_forwarded())) {
      return request_forwarder_.request_read_index(group, last_write.forwarded_request_id, waiter);
    }
    environment_.groups.replica(group).start_linearizable_read(last_write.index, waiter);
  }
  [[nodiscard]] bool would_redirect_write(GroupId group) const override {
    return can_forward_to_leader(group);
  }
  // A follower sends the query as an empty remote read, so that no deposed leader answers.
  void query_replica_progress(GroupId group, const ProgressCallback& done) override {
    if (!can_forward_to_leader(group)) return done(environment_.groups[group].replica_progress());
    read_remotely(group, {}, {}, progress_waiters_.create_waiter([done](const Outcome* outcome) {
      done(outcome != nullptr ? ReplicaProgress::decode(outcome->reply) : std::nullopt);
    }));
  }
  [[nodiscard]] ChangedUsers take_changed_users() override {
    return environment_.groups[kFirstDataGroup].take_changed_users();
  }
  // Returns whether this node knows all ACL users of the cluster. A new node must first learn a
  // current commit index from the leader, and apply its log up to that index.
  [[nodiscard]] bool has_loaded_acl_users() override {
    if (environment_.disk_guard.lacks_user_changes()) return false;
    if (!knows_all_acl_users_) knows_all_acl_users_ = has_current_acl_users();
    return knows_all_acl_users_;
  }
  [[nodiscard]] bool has_current_acl_users() override {
    const raft::Raft& raft = environment_.groups.replica(kFirstDataGroup).raft();
    if (raft.leader() == NodeId{}) acl_catch_up_index_.reset();
    if (!acl_catch_up_index_ && raft.is_current()) acl_catch_up_index_ = raft.commit_index();
    return acl_catch_up_index_ && raft.last_applied() >= *acl_catch_up_index_;
  }
  [[nodiscard]] LiveShard live_shard(GroupId group) override {
    Shard& shard = environment_.groups[group];
    return {&environment_.storage.nonblocking_view(group),
            &environment_.storage.visibility_mutex(group), &shard.database_storage_numbers(),
            &shard.key_access_times(), &shard.rules()};
  }
  [[nodiscard]] ShardView open_view(GroupId group, std::uint32_t database) override {
    return environment_.groups[group].open_view(database);
  }
  [[nodiscard]] std::shared_ptr<const ShardView> hold_view(GroupId group,
                                                           std::uint32_t database) override {
    const auto view = std::make_shared<ShardView>(open_view(group, database));
    view->flushed_bytes = environment_.storage.flushed_bytes();
    held_views_.push_back(view);
    return view;
  }
  // Views share their old rows, so this limits the memory of all views together.
  [[nodiscard]] bool is_too_old(const ShardView& view) const override {
    return environment_.storage.flushed_bytes() - view.flushed_bytes >
           memory_budget().write_behind_mb << 19;
  }
  // A follower may stop applying if its disk is low or stalls, or if its replica is to move away.
  [[nodiscard]] bool can_pause_before_writes(GroupId group) const override {
    const Shard& shard = environment_.groups[group];
    if (shard.raft().is_leader()) return true;
    const ClusterMember& member = environment_.local_member;
    const bool keeps_replica =
        member.membership().member_state(member.id()) == MemberState::kActive &&
        (!shard.replica().is_partially_replicated() ||
         std::ranges::count(routing_table().find_group(group)->replicas, member.id()) != 0);
    return keeps_replica && placement().has_local_replica(group) && shard.is_caught_up() &&
           !shard.raft().disk_stalled() && !environment_.storage.disk_low() &&
           !is_replication_paused(group) && !is_damaged() &&
           !environment_.snapshot_exchange.has_incoming_snapshot(group);
  }
  void pause_before_write(GroupId group, WriteTicket write,
                          ApplyPauses::Callback callback) override {
    environment_.groups[group].replica().pause_before(
        write.index, write.forwarded_request_id, slow_leader_timeout_ms(), std::move(callback));
  }
  // Returns the state machine's time and the leader's time. A read uses both to check key expiry.
  [[nodiscard]] ExpiryCheckTimes expiry_check_times(GroupId group, bool read_only) const override {
    if (group == kSystemGroup) return {};
    const Shard& shard = environment_.groups[group];
    const std::uint64_t applied_time_ms = shard.last_applied_time_ms();
    if (shard.raft().is_leader()) return {applied_time_ms, shard.leader_time_ms()};
    const bool is_stale_read = read_only && allows_stale_reads();
    return {applied_time_ms,
            is_stale_read ? applied_time_ms : request_forwarder_.last_seen_leader_clock_ms(group)};
  }
  [[nodiscard]] ClusterVersion cluster_version() const override {
    return environment_.local_member.membership().cluster_version();
  }
  [[nodiscard]] bool knows_cluster_version() const override {
    return environment_.local_member.membership().record().has_value();
  }
  [[nodiscard]] std::string_view disabled_add_ons() const override {
    return environment_.local_member.membership().disabled_add_ons();
  }
  [[nodiscard]] bool all_nodes_have_lua() const override {
    return environment_.local_member.membership().all_members_support_lua();
  }
  [[nodiscard]] std::string format_refusal_error(GroupId group, std::optional<Slot> slot,
                                                 Refusal refusal, ClientPort port) const override {
    return refusals::error_text({environment_.local_member, environment_.groups.replica(group),
                                 environment_.config.client.moved,
                                 environment_.snapshot_exchange.has_incoming_snapshot(group),
                                 environment_.lifecycle.fatal_error.has_value()},
                                slot, refusal, port);
  }
  void send_admin_request(AdminRequest request,
                          std::function<void(CallReply)> send_reply) override {
    if (request.action == AdminAction::kSnapshot)
      return environment_.snapshot_exchange.snapshot_all_groups(send_reply);
    if (request.action == AdminAction::kCompact) return compact_storage(send_reply);
    environment_.local_member.route_admin_request(request, std::move(send_reply));
  }
  void read_from_disk(GroupId group, DiskReadKind read_kind,
                      std::function<void(const OrderedMap&)> work) override {
    environment_.storage.read_from_disk(group, read_kind, std::move(work));
  }
  void post(std::function<void()> work) override { environment_.post(std::move(work)); }
  // Returns whether the group's voters that work and have disk space are too few for a majority.
  // Returns false on a joining node, which knows no voters yet.
  [[nodiscard]] bool is_disk_full(GroupId group) const override {
    if (placement().is_any_disk_low() && environment_.disk_guard.needs_low_disk(group)) return true;
    const std::vector<NodeId>& voters =
        placement().has_local_replica(group)
            ? environment_.groups[group].raft().configuration().voters
            : routing_table().find_group(group)->replicas;
    const auto voter_with_space_count = std::ranges::count_if(voters, [this](NodeId voter) {
      return voter == environment_.local_member.id() ? !environment_.storage.disk_low()
                                                     : placement().has_disk_space(voter);
    });
    return !voters.empty() &&
           static_cast<std::size_t>(voter_with_space_count) < raft::majority_of(voters.size());
  }
  // Pauses writes to the group if too many are pending, and returns whether it did. On a leader,
  // the limit is the log's size in memory. On a follower, the limit is on forwarded requests.
  [[nodiscard]] bool pause_if_backlog_full(GroupId group) override {
    Shard& shard = environment_.groups[group];
    if (shard.raft().is_leader() || !request_forwarder_.should_delay_writes(group))
      return shard.pause_writes_if_log_full();
    write_paused_groups_.insert(group);
    return true;
  }
  [[nodiscard]] bool pause_for_eviction(GroupId group, std::uint32_t database,
                                        std::span<const std::string_view> args) override {
    return !environment_.groups[kFirstDataGroup].rules().is_default() &&
           std::ranges::any_of(environment_.add_ons, [&](const auto& add_on) {
             return add_on->pause_write(group, database,
                                        TransactionQueue::command_size_bytes(args));
           });
  }

 private:
  static constexpr std::size_t kUnlimitedSize = WriteLimits::kUnlimitedSize;

  [[nodiscard]] const Placement& placement() const { return environment_.local_member.placement(); }
  // Returns how long a write may take if a slow write is ahead of it.
  [[nodiscard]] std::uint64_t slow_leader_timeout_ms() const {
    return environment_.config.limits.request_timeout_secs * 1000 +
           kSlowWriteTimeoutFactor * environment_.write_limits.slow_write_duration_ms();
  }
  // Compacts this node's storage, and passes the result to `send_reply`.
  void compact_storage(const std::function<void(CallReply)>& send_reply) {
    environment_.storage.reclaim_disk_space([this, send_reply](const Result<void>& result) {
      CallReply reply{CallStatus::kAccepted};
      if (!result)
        reply = {CallStatus::kRefused, "the compaction is incomplete: " + result.error().text};
      environment_.post([send_reply, reply] { send_reply(reply); });
    });
  }

  // What run_on_shard_change_or_tick() watches: the routing epoch, the version of the group's locks
  // and key ownership, the group's leader, and whether requests wait for an election.
  using WatchedShardState = std::tuple<std::uint64_t, std::uint64_t, NodeId, bool>;
  // A callback that waits until the state of `group` differs from `watched_state`.
  struct ShardChangeWaiter {
    GroupId group;
    WatchedShardState watched_state;
    std::function<void()> callback;
  };
  [[nodiscard]] WatchedShardState watched_state_of(GroupId group) const {
    return {routing_table().routing_epoch(), access_state(group).current()->version,
            placement().leader(group), should_wait_for_election(group)};
  }

  // ---- RequestForwarder::Host
  RequestForwarder::SendResult send_forwarding_message(NodeId to,
                                                       ForwardedMessage message) override {
    if (environment_.local_member.network() == nullptr ||
        !environment_.local_member.membership().peer_hello(to))
      return RequestForwarder::SendResult::kNotSent;
    return to_send_result(
        environment_.local_member.network()->send_forwarded_message(to, std::move(message)));
  }
  // Decodes and proposes a write that another node has forwarded.
  Index propose_forwarded_write(GroupId group, const std::string& encoded_operation,
                                Waiter& waiter) override {
    Result<Operation> operation = codec::decode_operation(encoded_operation);
    // Sizes are not checked here: the node that forwarded the operation has applied its own limits.
    kv::Limits no_size_limits{kUnlimitedSize, kUnlimitedSize, kUnlimitedSize, kUnlimitedSize,
                              routing_table().database_count()};
    no_size_limits.disabled_add_ons = disabled_add_ons();
    const bool is_valid_operation = operation &&
                                    (!has_scripts(operation->type) || all_nodes_have_lua()) &&
                                    kv::is_proposable(*operation, no_size_limits);
    if (!is_valid_operation) {
      waiter.on_failed(Refusal::kNotLeader);
      return {};
    }
    return propose_locally(group, *std::move(operation), waiter);
  }
  [[nodiscard]] std::uint64_t leader_clock_ms(GroupId group) const override {
    return expiry_check_times(group, false).latest_time_ms();
  }
  [[nodiscard]] bool accepts_forwarded_requests() const override {
    return environment_.lifecycle.is_serving();
  }
  [[nodiscard]] std::optional<Leadership> find_remote_leadership(GroupId group) const override {
    return placement().find_remote_leadership(group);
  }
  [[nodiscard]] bool is_replication_paused(GroupId group) const override {
    return environment_.disk_guard.is_paused(group);
  }
  [[nodiscard]] bool is_damaged() const override { return environment_.lifecycle.is_damaged; }
  [[nodiscard]] Index reported_commit_index(GroupId group) const override {
    return placement().reported_commit_index(group);
  }
  RequestForwarder::SendResult send_rpc(NodeId to, EncodedMessage&& message) override {
    return to_send_result(environment_.local_member.send(to, std::move(message)));
  }
  // Answers a remote read from another node, or its request to an add-on.
  void serve_rpc(EncodedMessageKind kind, GroupId group, const std::string& encoded_request,
                 Waiter& waiter) override {
    if (kind != EncodedMessageKind::kRemoteRead) {
      for (const auto& add_on : environment_.add_ons) {
        if (add_on->try_serve_rpc(kind, encoded_request, waiter)) return;
      }
      return waiter.on_failed(Refusal::kNotLeader);
    }
    if (encoded_request.empty()) return serve_replica_progress(group, waiter);
    remote_read_handler_ != nullptr
        ? remote_read_handler_->execute_read(group, encoded_request, waiter)
        : waiter.on_failed(Refusal::kNotLeader);
  }
  void serve_replica_progress(GroupId group, Waiter& waiter) const {
    const bool is_shard = std::ranges::count(routing_table().shards(), group) != 0;
    const auto progress = is_shard ? environment_.groups[group].replica_progress() : std::nullopt;
    if (!progress) return waiter.on_failed(Refusal::kNotLeader);
    waiter.on_done({Outcome::Kind::kReply, 0, progress->encode()});
  }
  [[nodiscard]] std::size_t max_unsent_reply_bytes() const override {
    return memory_budget().clients_mb << 20;
  }
  [[nodiscard]] bool has_room_for_reply(NodeId to) const override {
    return environment_.local_member.network()->queued_bytes(to, EncodedMessageKind::kRemoteReply) <
           8 << 20;
  }

  [[nodiscard]] MemoryBudget memory_budget() const {
    return seshat::memory_budget(environment_.config.storage.memory_mb);
  }
  // Makes the messages of a script follow the last message that this node has sent directly.
  void name_preceding_message(Operation& operation) const {
    if (operation.type == OperationType::kScripts && operation.preceding_message.number == 0)
      operation.preceding_message = environment_.pubsub_relay.last_sent_message_id();
  }
  [[nodiscard]] static RequestForwarder::SendResult to_send_result(
      PeerLink::PushResult push_result) {
    if (push_result == PeerLink::PushResult::kQueued) return RequestForwarder::SendResult::kQueued;
    return push_result == PeerLink::PushResult::kTooLarge ? RequestForwarder::SendResult::kTooLarge
                                                          : RequestForwarder::SendResult::kNotSent;
  }
  // Adds the CPU and memory limits to `operation` and proposes it. For a script, also records how
  // full the disks are, and the cluster's add-ons.
  Index propose_locally(GroupId group, Operation&& operation, Waiter& waiter) {
    environment_.write_limits.attach_resource_limits(operation);
    std::string add_ons;
    if (has_scripts(operation.type)) {
      operation.add_ons = add_ons = environment_.local_member.membership().add_ons();
      operation.disk_state = operation.type == OperationType::kOutboxScripts
                                 ? DiskSpaceState::kHasRoom
                                 : disk_space_state(group);
    }
    return environment_.groups[group].propose(std::move(operation), waiter);
  }
  // Returns how full the group's disks are, which limits what a script may write. kLow means nearly
  // full: scripts that drain a queue may still run.
  [[nodiscard]] DiskSpaceState disk_space_state(GroupId group) const {
    if (!is_disk_full(group)) return DiskSpaceState::kHasRoom;
    const std::uint64_t free_mb = environment_.storage.stats().free_disk_bytes >> 20;
    const std::uint64_t min_free_mb = environment_.config.limits.min_free_disk_mb;
    return free_mb >= min_free_mb / 2 && free_mb < 2 * min_free_mb ? DiskSpaceState::kLow
                                                                   : DiskSpaceState::kFull;
  }
  [[nodiscard]] bool allows_stale_reads() const {
    return environment_.config.client.follower_reads == Config::FollowerReadMode::kStale;
  }
  // Returns whether this follower may serve a read from its own data under follower_reads =
  // "stale". The data must include `last_write`, the last write of the same connection.
  [[nodiscard]] bool can_serve_stale_read(GroupId group, WriteTicket last_write) const {
    if (!allows_stale_reads()) return false;
    // Serve no stale reads until this replica has applied the latest move of keys between shards.
    // Before that, the moved keys may be incomplete here.
    if (access_state(group).current()->ownership->keys_changed_epoch <
        routing_table().find_group(group)->keys_changed_epoch)
      return false;
    const raft::Raft& raft = environment_.groups.replica(group).raft();
    const bool has_usable_replica = !environment_.lifecycle.fatal_error &&
                                    !environment_.local_member.is_joining() &&
                                    !environment_.snapshot_exchange.has_incoming_snapshot(group) &&
                                    placement().has_local_replica(group);
    const bool was_write_forwarded = last_write.forwarded_request_id != 0;
    const Index last_write_index = std::max(
        last_write.index,
        was_write_forwarded ? request_forwarder_.last_answered_write_index(group) : Index{});
    return has_usable_replica && !raft.is_leader() && raft.last_applied() >= last_write_index &&
           !(was_write_forwarded &&
             request_forwarder_.has_write_in_flight(last_write.forwarded_request_id));
  }
  // Returns whether this node can forward requests to the group's leader: another node is known to
  // lead, and this node has had no fatal error.
  [[nodiscard]] bool can_forward_to_leader(GroupId group) const {
    return !environment_.groups[group].raft().is_leader() &&
           placement().leader(group) != NodeId{} && !environment_.lifecycle.fatal_error;
  }
  // Returns the reason for refusing a request to a group that has no replica on this node.
  [[nodiscard]] Refusal refusal_for_remote_group(GroupId group) const {
    return placement().find_remote_leadership(group)->lacks_quorum ? Refusal::kNoQuorum
                                                                   : Refusal::kNotLeader;
  }

  const Environment environment_;
  CallbackWaiters progress_waiters_;
  TransactionCoordinator transaction_coordinator_;
  RequestForwarder request_forwarder_;
  // Tracks the groups that are about to get a leader, so that requests can wait instead of failing.
  PendingElectionTracker pending_elections_{environment_.config, environment_.clock,
                                            environment_.local_member};
  // The pending calls of run_on_shard_change_or_tick().
  std::vector<ShardChangeWaiter> shard_change_waiters_;
  std::vector<std::weak_ptr<ShardView>> held_views_;
  std::uint64_t client_read_count_ = 0;
  std::vector<GroupInfo> previous_shards_;  // the shards at the last call of on_shard_map_changed()
  // The hash slots that have recently moved away from this node's shards.
  SlotAndDatabaseBitset recently_moved_slots_;
  std::uint64_t moved_slots_expire_at_ms_ = 0;
  RemoteReadHandler* remote_read_handler_ = nullptr;
  bool knows_all_acl_users_ = false;
  // The log index that this node must apply before it knows all ACL users.
  std::optional<Index> acl_catch_up_index_;
  std::set<GroupId> write_paused_groups_;  // groups with too many forwarded writes in flight
};

}  // namespace seshat

#endif  // SESHAT_NODE_CLIENT_STORE_HPP
