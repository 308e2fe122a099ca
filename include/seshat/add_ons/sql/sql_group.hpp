// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/sql_group.hpp - the Raft group for SQL on one node. It implements sql/group.hpp.
//
// Every node with sql.enabled is a member. The group starts without members, because SQL may be
// enabled long after the cluster was created. The system group names one node to start the SQL
// group as its only voter. ClusterChangeCoordinator then adds the other nodes.
//
// Threads: the event loop only; any thread may call the functions of sql::RaftGroup.
// Needs:   cluster/replica.hpp, add_ons/sql/sql_machine.hpp. The SQL simulator also uses this header.
#ifndef SESHAT_ADD_ONS_SQL_SQL_GROUP_HPP
#define SESHAT_ADD_ONS_SQL_SQL_GROUP_HPP

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <future>
#include <memory>
#include <mutex>
#include <string>
#include <utility>
#include <vector>

#include "seshat/add_ons/sql/group.hpp"
#include "seshat/add_ons/sql/sql_machine.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/base/result.hpp"
#include "seshat/cluster/callback_waiters.hpp"
#include "seshat/cluster/replica.hpp"
#include "seshat/format/records.hpp"
#include "seshat/node/group.hpp"

namespace seshat {

// This node's part of the Raft group that replicates PostgreSQL's WAL.
class SqlGroup final : public Group, public sql::RaftGroup {
 public:
  // The services of the node that the SQL group uses. Any thread may call these functions.
  struct Environment {
    NodeId self;
    const Clock& clock;
    std::function<void(std::function<void()>)> post;  // runs work on the event loop
    // Passes the group's stored rows to a callback, on a thread that may wait for the disk.
    std::function<void(GroupId, std::function<void(const OrderedMap&)>)> read_from_disk;
    std::function<void(NodeId, EncodedMessage)> send;
    // Runs work on the event loop, like `post`. The calling thread may execute the loop's iteration
    // itself, instead of waking another thread.
    std::function<void(std::function<void()>)> run_or_post = post;
  };

  explicit SqlGroup(Environment environment) : environment_(std::move(environment)) {
    group_view_.self = environment_.self;
  }

  [[nodiscard]] SqlStateMachine& state_machine() override { return state_machine_; }
  void start(StartOptions options) override {
    constexpr std::size_t kMaxLogMemoryBytes = 16 << 20;
    options.config.voters.clear();
    options.config.max_log_memory_size_bytes = kMaxLogMemoryBytes;
    options.config.applied_tail_size_bytes = kMaxLogMemoryBytes / 4;
    options.dependencies.listener = nullptr;  // the live web page does not show the SQL group
    id_ = options.id;
    seshat::Group::start(std::move(options));
    replica_->set_leader_transfer_hooks(
        {[this](NodeId to) { request_leadership_transfer(to); },
         [this] { return view().transfer_target.has_value(); },
         [this](NodeId node) { return can_receive_leadership(node); }});
    publish_leader_and_lease();
  }

  // ---- the event loop
  void tick() override;
  // Copies the cluster's state into the sql::RaftGroupView that other threads read. `configuration`
  // lists the voters and learners of the cluster. Call this function every tick,
  // even before start().
  void update_cluster_view(const raft::Configuration& configuration,
                           const std::optional<ClusterMembership>& membership_record,
                           bool is_disk_low, bool needs_low_disk = false);
  // Lets the Raft replica do its pending work, and updates the sql::RaftGroupView that other
  // threads read. The view is updated both before and after Raft's work. Raft may send a message
  // that lets another node lead, and other threads must first see that this node's lease has ended.
  void end_loop_iteration(bool /*may_delay_proposals*/) override {
    if (was_lease_used_.exchange(false)) (void)replica_->can_read_now({});  // keeps the lease alive
    publish_leader_and_lease();
    replica_->process_ready();
    publish_leader_and_lease();
    notify_replication_waiters();
  }
  void begin_stop() override {
    const std::lock_guard lock(mutex_);
    group_view_.is_stopping = is_stopping_ = true;
  }
  void receive(NodeId from, const EncodedMessage& message) {
    notify_listener([&](Listener& listener) { listener.on_message(from, message); });
  }
  // Offers a message to the listener without waiting for the event loop. Returns false if the
  // listener declines. The caller must then pass the message to receive(). Any thread may call this
  // function.
  [[nodiscard]] bool try_receive_off_event_loop(NodeId from, const EncodedMessage& message) {
    bool was_accepted = false;
    notify_listener(
        [&](Listener& listener) { was_accepted = listener.try_fast_path_receive(from, message); });
    return was_accepted;
  }
  // Tells the group's listener that `peer` has disconnected.
  void on_peer_down(NodeId peer) {
    notify_listener([&](Listener& listener) { listener.on_peer_disconnected(peer); });
  }
  // Adds the SQL group's hashes of recent writes to `status`. Also sets `restoring` if the cluster
  // has a PostgreSQL database, but this node has no copy yet.
  void fill_status(GroupStatus& status) const override {
    status.digests = state_machine_.digest_tracker().recent_digests();
    const std::lock_guard lock(mutex_);
    status.is_restoring_snapshot =
        status.is_restoring_snapshot ||
        (group_view_.wal_metadata.database.random_id != 0 && !has_postgres_copy_);
  }

  // ---- sql::RaftGroup
  void set_listener(Listener* listener) override {
    const std::lock_guard lock(listener_mutex_);
    listener_ = listener;
  }
  [[nodiscard]] sql::RaftGroupView view() const override {
    const std::lock_guard lock(mutex_);
    sql::RaftGroupView view = group_view_;
    view.is_caught_up_leader = is_caught_up_leader();
    return view;
  }
  void propose(Term term, std::string entry, DoneCallback on_done) override {
    environment_.run_or_post(
        [this, term, entry = std::move(entry), on_done = std::move(on_done)]() mutable {
          if (is_stopping_ || !replica_ || raft().current_term() != term) return on_done(false);
          (void)replica_->propose(
              std::move(entry), callback_waiters_.create_waiter([on_done](const Outcome* outcome) {
                on_done(outcome != nullptr && outcome->integer == 1);
              }));
        });
  }
  // Reads up to about 4 MB of PostgreSQL's WAL, starting at `first_piece_number`.
  // Blocks on the disk.
  [[nodiscard]] Result<std::vector<sql::WalPiece>> read_wal(
      std::uint64_t first_piece_number) override {
    if (id_.load() == GroupId{}) return std::vector<sql::WalPiece>();
    constexpr std::size_t kMaxReadBytes = 4 << 20;
    const auto pieces_promise =
        std::make_shared<std::promise<Result<std::vector<sql::WalPiece>>>>();
    auto pieces_future = pieces_promise->get_future();
    environment_.read_from_disk(id_, [pieces_promise, first_piece_number](const OrderedMap& rows) {
      pieces_promise->set_value(SqlStateMachine::read_wal(rows, first_piece_number, kMaxReadBytes));
    });
    return pieces_future.get();
  }
  [[nodiscard]] bool has_lease(Term term) override {
    was_lease_used_ = true;
    const std::lock_guard lock(mutex_);
    return group_view_.term == term && environment_.clock.now_ms() < lease_until_ms_;
  }
  // Checks with a linearizable read that this node leads in `term`. `on_done` gets the result.
  void confirm_leadership(Term term, DoneCallback on_done) override {
    environment_.post([this, term, on_done = std::move(on_done)] {
      if (!replica_ || raft().current_term() != term) return on_done(false);
      replica_->start_linearizable_read(
          {}, callback_waiters_.create_waiter(
                  [on_done](const Outcome* outcome) { on_done(outcome != nullptr); }));
    });
  }
  // Queues `on_replicated` until the committed entries are
  // replicated; see sql::RaftGroup::await_replica_majority().
  void await_replica_majority(Term term, std::function<void()> on_replicated) override {
    constexpr std::size_t kMaxReplicationWaiters = 1024;
    const std::lock_guard lock(mutex_);
    if (term != group_view_.term) return;
    if (replication_waiters_.size() == kMaxReplicationWaiters) replication_waiters_.pop_back();
    replication_waiters_.push_back({{}, std::move(on_replicated)});
  }
  // Records which other nodes have a copy of the SQL database, if `term` is the current term.
  void set_replicas(Term term, std::vector<NodeId> replicas) override {
    const std::lock_guard lock(mutex_);
    if (term == group_view_.term) postgres_replicas_ = std::move(replicas);
  }
  void set_transfer_candidates(std::vector<NodeId> candidates) override {
    const std::lock_guard lock(mutex_);
    transfer_candidates_ = std::move(candidates);
  }
  void request_leadership_transfer(std::optional<NodeId> to) override {
    constexpr std::uint64_t kTransferTimeoutMs = 5'000;
    const std::lock_guard lock(mutex_);
    if (group_view_.leader == group_view_.self) group_view_.transfer_target = to;
    leader_transfer_deadline_ms_ = environment_.clock.now_ms() + kTransferTimeoutMs;
  }
  void transfer_leadership(NodeId to) override {
    environment_.post([this, to] {
      if (replica_) replica_->transfer_leadership_now(to);
    });
  }
  void set_has_database_copy(bool has_copy) override { has_postgres_copy_ = has_copy; }
  // Makes an idle leader write to its disk, to detect a stalled disk.
  void probe_disk() override {
    environment_.post([this] {
      if (replica_) replica_->probe_disk_for_stall();
    });
  }
  void send(NodeId to, EncodedMessage message) override {
    environment_.send(to, std::move(message));
  }

 private:
  // A pending call of await_replica_majority().
  struct ReplicationWaiter {
    Index awaited_commit_index;  // the commit index to wait for; 0 until the event loop sets it
    std::function<void()> on_replicated;
  };

  // Returns whether this node leads and has applied an entry of its own term. The node has then
  // also applied all entries of earlier leaders. The caller must hold mutex_.
  [[nodiscard]] bool is_caught_up_leader() const {
    return group_view_.leader == group_view_.self && applied_term_ == group_view_.term;
  }
  [[nodiscard]] bool can_receive_leadership(NodeId node) const {
    const std::lock_guard lock(mutex_);
    return !group_view_.wal_metadata.is_database_established || node == group_view_.leader ||
           std::ranges::count(transfer_candidates_, node) != 0;
  }
  template <class Notify>
  void notify_listener(const Notify& notify) {
    const std::lock_guard lock(listener_mutex_);
    if (listener_ != nullptr) notify(*listener_);
  }
  // Copies the leader, term and lease from Raft, so that other threads can read them.
  void publish_leader_and_lease();
  // Runs the callbacks of await_replica_majority() that need not wait any longer.
  void notify_replication_waiters();
  // Updates the view after entries were applied, and notifies the listener. A leader skips the
  // notification if the entries only added WAL to the current timeline.
  void on_entries_applied(const sql::WalMetadata& wal_metadata, Term applied_term) {
    std::unique_lock lock(mutex_);
    const bool only_appended_wal =
        is_caught_up_leader() &&
        wal_metadata.current_timeline() == group_view_.wal_metadata.current_timeline() &&
        wal_metadata.is_database_established == group_view_.wal_metadata.is_database_established;
    group_view_.wal_metadata = wal_metadata;
    applied_term_ = applied_term;
    lock.unlock();
    if (!only_appended_wal) notify_listener([](Listener& listener) { listener.on_view_changed(); });
  }

  const Environment environment_;
  SqlStateMachine state_machine_{[this](const sql::WalMetadata& wal_metadata, Term term) {
    on_entries_applied(wal_metadata, term);
  }};
  CallbackWaiters callback_waiters_;
  Index last_sent_commit_index_;  // the last commit index that tick() sent to the followers

  std::atomic<GroupId> id_{GroupId{}};  // 0: the group is not open
  // Whether the leader lease was used recently, and so should be kept alive.
  std::atomic<bool> was_lease_used_{false};
  std::atomic<bool> has_postgres_copy_{false};

  mutable std::mutex mutex_;  // guards the members from group_view_ to replication_waiters_
  sql::RaftGroupView group_view_;
  Term applied_term_;
  std::uint64_t lease_until_ms_ = 0;
  std::uint64_t leader_transfer_deadline_ms_ = 0;
  std::vector<NodeId> postgres_replicas_;
  std::vector<NodeId> transfer_candidates_;
  std::deque<ReplicationWaiter> replication_waiters_;

  std::mutex listener_mutex_;
  Listener* listener_ = nullptr;
};

// =================================================================================================
// Bodies
// =================================================================================================

// Sends a new commit index to the followers. Followers replay only committed WAL, and would
// otherwise not learn of the latest commit until the next heartbeat.
inline void SqlGroup::tick() {
  if (raft().is_leader() && last_sent_commit_index_ != raft().commit_index()) {
    last_sent_commit_index_ = raft().commit_index();
    for (const raft::PeerStatus& peer : raft().peers()) replica_->send_commit_index(peer.id);
  }
}

inline void SqlGroup::update_cluster_view(const raft::Configuration& configuration,
                                          const std::optional<ClusterMembership>& membership_record,
                                          bool is_disk_low, bool needs_low_disk) {
  const std::lock_guard lock(mutex_);
  group_view_.voters = group_view_.members = configuration.voters;
  group_view_.members.insert(group_view_.members.end(), configuration.learners.begin(),
                             configuration.learners.end());
  group_view_.is_disk_low = is_disk_low;
  group_view_.needs_low_disk = needs_low_disk;
  group_view_.is_disk_stalled = replica_ && raft().disk_stalled();
  group_view_.may_create_database = membership_record && !membership_record->has_restored_sql;
  if (membership_record) group_view_.recovery_id = membership_record->sql_recovery_id;
  if (environment_.clock.now_ms() >= leader_transfer_deadline_ms_)
    group_view_.transfer_target.reset();
}

// Completes the calls of await_replica_majority() whose log entries have reached a majority. A
// follower counts only if it has a PostgreSQL database. The leader counts without waiting, because
// its PostgreSQL has already synced the WAL.
inline void SqlGroup::notify_replication_waiters() {
  std::unique_lock lock(mutex_);
  if (replication_waiters_.empty() || !raft().is_leader()) return;
  for (auto waiter = replication_waiters_.rbegin();
       waiter != replication_waiters_.rend() && waiter->awaited_commit_index == Index{}; ++waiter) {
    waiter->awaited_commit_index = raft().commit_index();
  }
  const std::vector<raft::PeerStatus> peers = raft().peers();
  while (!replication_waiters_.empty()) {
    const auto has_replicated_entry = [&](const raft::PeerStatus& peer) {
      return std::ranges::count(postgres_replicas_, peer.id) != 0 &&
             peer.match_index >= replication_waiters_.front().awaited_commit_index;
    };
    const auto caught_up_copy_count = std::ranges::count(group_view_.voters, group_view_.self) +
                                      std::ranges::count_if(peers, has_replicated_entry);
    if (static_cast<std::size_t>(caught_up_copy_count) <
        raft::majority_of(group_view_.voters.size()))
      return;
    const std::function<void()> on_replicated =
        std::move(replication_waiters_.front().on_replicated);
    replication_waiters_.pop_front();
    lock.unlock();
    on_replicated();
    lock.lock();
  }
}

// Copies the leader, term and lease from Raft for other threads. A sole voter's lease never ends.
inline void SqlGroup::publish_leader_and_lease() {
  constexpr std::uint64_t kNeverExpiresMs = ~std::uint64_t{0};
  const std::uint64_t now_ms = environment_.clock.now_ms();
  std::uint64_t lease_end_ms = 0;
  if (raft().has_lease(now_ms)) {
    lease_end_ms = raft().has_lease(kNeverExpiresMs) ? kNeverExpiresMs : raft().lease_until_ms();
  }
  std::unique_lock lock(mutex_);
  const bool has_leadership_changed =
      group_view_.leader != raft().leader() || group_view_.term != raft().current_term();
  group_view_.leader = raft().leader();
  group_view_.term = raft().current_term();
  lease_until_ms_ = lease_end_ms;
  if (has_leadership_changed) {
    group_view_.transfer_target.reset();
    postgres_replicas_.clear();
    replication_waiters_.clear();
  }
  lock.unlock();
  if (has_leadership_changed)
    notify_listener([](Listener& listener) { listener.on_view_changed(); });
}

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_SQL_SQL_GROUP_HPP
