// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/supervisor.hpp - keeps this node's PostgreSQL in the role that the SQL group gives it.
//
// The action depends on this node's copy of the database (CopyRole), and on its Raft role:
//
//   copy             on the Raft leader                                    on another node
//   none             creates the first database, or transfers leadership   clones the primary
//   former primary   transfers leadership                                  runs pg_rewind
//   replica          replays all WAL, then is promoted                     replays the WAL
//   primary          starts, streams its WAL to Raft, admits clients       stays stopped
//
// Each step() derives the next action from the current state of the Raft log and of PostgreSQL. So
// a restart of the node needs no special code.
//
// Guarantees:
// 1. A server is promoted only after it has replayed every complete WAL record in the Raft log.
// 2. A primary serves only in the term in which it was started. Before it serves, all its existing
//    WAL must be in the Raft log. So no client sees a row that a failover could lose.
// 3. A new role is stored on disk (LocalCopyMetadata) before the server acts in that role.
// 4. A copy is kept until its replacement is complete. It is deleted earlier only if the disk has
//    no room for both, and the other nodes with a copy form a majority.
// 5. Commits are acknowledged only while a majority of the voters has a copy of the database. The
//    same condition applies to deleting old WAL from the Raft log.
// 6. A server is promoted only if a majority of the voters has a replica. The old primary's copy
//    does not count, because the promotion invalidates it. With too few replicas, the old primary
//    leads again, or other nodes first clone the leader's copy.
// 7. In a planned leadership transfer, the primary sends all its WAL to Raft and becomes a replica.
//
// Threads: one owner. The simulator runs this code with a model of PostgreSQL.
#ifndef SESHAT_ADD_ONS_SQL_SUPERVISOR_HPP
#define SESHAT_ADD_ONS_SQL_SUPERVISOR_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "seshat/add_ons/sql/copy.hpp"
#include "seshat/add_ons/sql/group.hpp"
#include "seshat/add_ons/sql/postgres.hpp"
#include "seshat/add_ons/sql/reports.hpp"
#include "seshat/add_ons/sql/wal_feed.hpp"
#include "seshat/add_ons/sql/wal_log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/timeouts.hpp"

namespace seshat::sql {

// Keeps this node's PostgreSQL server in the role that the Raft group requires: primary or standby.
class PostgresSupervisor {
 public:
  struct Options {
    std::function<std::uint64_t()> generate_random;
    std::uint64_t max_retained_wal_bytes = 512 << 20;  // limit on the WAL kept for lagging nodes
  };

  PostgresSupervisor(RaftGroup& group, Postgres& postgres, Options options)
      : group_(group),
        postgres_(postgres),
        options_(std::move(options)),
        local_copy_metadata_(postgres.load_copy_metadata()),
        next_wal_piece_to_write_(local_copy_metadata_.next_piece) {}

  // Takes the next action that makes PostgreSQL a primary or a standby, as the Raft group requires.
  // Call step() when RaftGroup::view() has changed, and every few milliseconds while
  // needs_frequent_steps() is true.
  void step(std::uint64_t now_ms);
  [[nodiscard]] bool needs_frequent_steps() const {
    return (postgres_state_ != LifecycleState::kStopped &&
            postgres_state_ != LifecycleState::kReplica && !is_serving_as_primary_) ||
           (group_view_.is_caught_up_leader && !is_serving_as_primary_ && last_error_.empty()) ||
           has_wal_to_write_ || leadership_transfer_;
  }

  // Returns the latest status reports of all nodes.
  [[nodiscard]] PostgresReportTable& node_reports() { return node_reports_; }
  // Returns this node's status report, to be sent to the other nodes.
  [[nodiscard]] PostgresReport own_report() const;
  // Returns the last known state of the Raft group for SQL.
  [[nodiscard]] const RaftGroupView& group_view() const { return group_view_; }
  // Returns how often this node's PostgreSQL has failed in total.
  [[nodiscard]] std::uint64_t total_failure_count() const { return total_failure_count_; }
  // Makes this node copy the database from the primary again, as soon as a primary is serving.
  void request_clone() { is_clone_requested_ = true; }
  // Sets the number of the first piece (WAL chunk) that this node has not archived yet.
  void set_first_unarchived_piece(std::uint64_t piece_number) {
    first_unarchived_piece_ = piece_number;
  }
  // Stops a PostgreSQL server that does not respond. A later step() starts it again.
  void stop_postgres_for_restart(const Error& error) { stop_and_back_off(error); }
  [[nodiscard]] bool are_commits_blocked() const {
    return is_serving_as_primary_ && group_view_.wal_metadata.is_database_established &&
           !majority_has_database_copy();
  }

 private:
  using LifecycleState = Postgres::LifecycleState;
  using CopyMethod = Postgres::CopyMethod;

  // How often the supervisor saves its progress, checks the WAL replay, and maintains the log.
  static constexpr std::uint64_t kMaintenanceIntervalMs = 500;
  // The minimum time between two attempts to transfer leadership.
  static constexpr std::uint64_t kLeaderTransferRetryMs = 250;
  // How long this node declines to lead after a failure.
  static constexpr std::uint64_t kLeadershipCooldownMs = 5'000;
  // How long to wait for a primary to start serving, or for a standby's replay to progress.
  static constexpr std::uint64_t kStallTimeoutMs = 30'000;
  static constexpr std::uint64_t kFailuresBeforeReclone = 5;
  static constexpr std::uint64_t kFailuresBeforeFailover = 3;

  // The state of a planned leadership transfer.
  struct LeadershipTransfer {
    enum class Phase : std::uint8_t { kCheckpoint, kShutdown, kElection };
    NodeId target;
    Term term;
    Phase phase = Phase::kCheckpoint;
    std::uint64_t deadline_ms = 0;  // deadline of the current phase
  };

  [[nodiscard]] bool has_database_copy() const {
    return local_copy_role_ == CopyRole::kReplica || local_copy_role_ == CopyRole::kPrimary;
  }
  // Returns whether a majority of the voters has a copy of the database, counting this node.
  [[nodiscard]] bool majority_has_database_copy() const {
    return node_reports_.majority_has_database_copy(
        group_view_, std::ranges::count(group_view_.voters, group_view_.self), now_ms_);
  }
  [[nodiscard]] bool can_start_postgres() const {
    return postgres_state_ == LifecycleState::kStopped && now_ms_ >= restart_backoff_until_ms_;
  }
  [[nodiscard]] bool may_create_database() const {
    return group_view_.may_create_database && !group_view_.wal_metadata.is_database_established;
  }
  [[nodiscard]] RandomId new_random_id() const { return options_.generate_random() | 1; }

  // Reacts to PostgreSQL's latest status: a shutdown, a failure, or a finished database copy.
  void handle_postgres_status(const Postgres::Status& status);
  void step_as_leader();
  void handle_too_few_replicas();
  // Starts a leadership transfer if one was requested or disk space is low. Does nothing until
  // another node is ready to lead.
  void maybe_begin_leader_transfer();
  // Advances the leadership transfer. Returns whether PostgreSQL must stay out of service.
  [[nodiscard]] bool advance_leader_transfer();
  // Describes this node's current SQL problem for its status report, or returns "" if there is
  // none.
  [[nodiscard]] std::string describe_problem() const;
  void step_as_follower();
  // Writes new WAL to pg_wal, and runs PostgreSQL as a standby.
  void run_replica();
  // Promotes the local standby to primary, if it has replayed all WAL and a majority of the voters
  // has a replica. Only the leader may call this function.
  void promote_if_ready();
  void run_primary();
  // Starts to stream the WAL of the PostgreSQL primary into the Raft log.
  void start_wal_feed();
  // Does the primary's periodic work. Sets read-only mode if disk space is low, and trims old WAL
  // from the Raft log. Once a majority has a copy of a new database, records that in the Raft log
  // (WalMetadata::is_database_established).
  void run_primary_maintenance();
  // Measures the standby's replay lag. If WAL replay has stalled, marks the database files as
  // damaged.
  void check_wal_replay_progress();
  // Starts to create, clone or rewind the local PostgreSQL database, as `plan` says.
  void begin_database_copy(const Postgres::CopyPlan& plan);
  void install_database_copy(Lsn copy_end_lsn);
  [[nodiscard]] bool write_next_wal_batch();
  // Syncs the WAL files, and stores `metadata` as the data directory's metadata.
  [[nodiscard]] bool save_copy_metadata(const LocalCopyMetadata& metadata);
  void reload_copy_metadata() {
    local_copy_metadata_ = postgres_.load_copy_metadata();
    next_wal_piece_to_write_ = local_copy_metadata_.next_piece;
  }
  void save_wal_progress_if_due();

  // Transfers leadership to `target`, at most once per kLeaderTransferRetryMs. Returns false if
  // `target` is 0.
  bool try_transfer_leadership(NodeId target) {
    if (target != NodeId{} && now_ms_ >= leader_transfer_retry_at_ms_) {
      leader_transfer_retry_at_ms_ = now_ms_ + kLeaderTransferRetryMs;
      group_.transfer_leadership(target);
    }
    return target != NodeId{};
  }
  // Transfers leadership to the best successor. Returns false if there is none.
  bool try_transfer_leadership() {
    return try_transfer_leadership(node_reports_.best_next_leader(group_view_, false, now_ms_));
  }
  // Ends the streaming of WAL, and stops PostgreSQL.
  void stop_postgres() {
    if (wal_feed_) wal_feed_->mark_broken();
    wal_feed_.reset();
    is_serving_as_primary_ = false;
    term_as_primary_ = {};
    if (postgres_state_ == LifecycleState::kStopped || postgres_state_ == LifecycleState::kStopping)
      return;
    postgres_.stop_immediately();
    postgres_state_ = LifecycleState::kStopping;
  }
  // Stops PostgreSQL after `error`, and schedules a retry with exponential backoff. Depending on
  // the cause, also marks the data as damaged or makes this node decline leadership for a while.
  void stop_and_back_off(const Error& error) {
    const Postgres::FailureCause cause = postgres_.failure_cause();
    stop_postgres();
    last_error_ = error.text;
    ++total_failure_count_;
    restart_backoff_until_ms_ =
        now_ms_ + (std::uint64_t{50} << std::min<std::uint64_t>(consecutive_failure_count_++, 7));
    is_data_dir_damaged_ =
        is_data_dir_damaged_ || (cause == Postgres::FailureCause::kDataCorruption &&
                                 consecutive_failure_count_ >= kFailuresBeforeReclone);
    if ((cause == Postgres::FailureCause::kBackendCrash ||
         cause == Postgres::FailureCause::kNeedsRepair) &&
        consecutive_failure_count_ < kFailuresBeforeFailover)
      return;
    leadership_cooldown_until_ms_ = now_ms_ + kLeadershipCooldownMs;
  }
  void clear_failures() {
    last_error_.clear();
    consecutive_failure_count_ = 0;
    is_data_dir_damaged_ = false;
    leadership_cooldown_until_ms_ = 0;
  }

  RaftGroup& group_;
  Postgres& postgres_;
  const Options options_;
  // The latest PostgreSQL status report of each node, including this one.
  PostgresReportTable node_reports_;

  // State that each step() refreshes.
  std::uint64_t now_ms_ = 0;
  // The SQL group's state, as this node knows it.
  RaftGroupView group_view_;
  Result<DatabaseIdentity> compatible_postgres_build_ = DatabaseIdentity{};
  // What the local PostgreSQL server is currently doing.
  LifecycleState postgres_state_ = LifecycleState::kStopped;
  CopyRole local_copy_role_ = CopyRole::kUnknown;
  bool has_wal_to_write_ = false;

  LocalCopyMetadata local_copy_metadata_;  // metadata of the local database, as stored on disk
  std::uint64_t next_wal_piece_to_write_;  // number of the next WAL piece to write to pg_wal
  std::uint64_t next_progress_save_at_ms_ = 0;
  // The number of the first WAL piece that this node still has to archive.
  std::uint64_t first_unarchived_piece_ = PostgresReport::kNoWalNeeded;

  // State while the local database is being created, cloned or rewound.
  CopyMethod database_copy_method_ = CopyMethod::kClone;
  LocalCopyMetadata pending_copy_metadata_;
  // The Raft term in which this node began to create a new database.
  Term database_creation_term_;
  // Whether request_clone() has asked for a fresh copy of the database.
  bool is_clone_requested_ = false;
  bool is_data_dir_damaged_ = false;
  // Whether the clone may have deleted the old copy to make room, even if it fails or is cancelled.
  bool may_have_deleted_data_dir_ = false;

  // State while PostgreSQL runs as a standby.
  Lsn replayed_lsn_ = 0;
  bool has_replica_caught_up_ = false;
  // The Raft term in which this leader lets other nodes clone its PostgreSQL replica; 0: none.
  Term term_as_clone_source_;
  std::uint64_t replay_lag_bytes_ = 0;
  std::uint64_t next_replay_check_at_ms_ = 0;
  std::uint64_t last_replay_progress_at_ms_ = 0;

  // State while PostgreSQL runs as the primary.
  Term term_as_primary_;  // Raft term in which PostgreSQL became the primary; 0: not the primary
  std::shared_ptr<WalFeed> wal_feed_;
  std::uint64_t wal_feed_retry_at_ms_ = 0;
  // The WAL position that the Raft log must reach before a new primary serves clients.
  Lsn min_lsn_before_serving_ = 0;
  bool is_serving_as_primary_ = false;
  bool is_read_only_ = false;
  std::uint64_t next_log_maintenance_at_ms_ = 0;
  // This leader has proposed to delete all WAL pieces below this number from the Raft log.
  std::uint64_t proposed_first_piece_to_keep_ = 0;
  std::optional<LeadershipTransfer> leadership_transfer_;
  std::uint64_t leader_transfer_retry_at_ms_ = 0;
  // When this leader began to wait for its PostgreSQL server to serve as the primary.
  std::uint64_t awaiting_primary_since_ms_ = 0;

  // The last problem with the local PostgreSQL server, or empty if there is none.
  std::string last_error_;
  std::uint64_t consecutive_failure_count_ = 0;  // sets the backoff before the next retry
  std::uint64_t total_failure_count_ = 0;
  std::uint64_t restart_backoff_until_ms_ = 0;
  std::uint64_t leadership_cooldown_until_ms_ = 0;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline void PostgresSupervisor::step(std::uint64_t now_ms) {
  now_ms_ = now_ms;
  // Poll PostgreSQL before reading the group's view, so that the view includes the last WAL that
  // PostgreSQL has sent.
  const Postgres::Status status = postgres_.poll();
  group_view_ = group_.view();
  group_view_.is_disk_low = group_view_.is_disk_low || postgres_.is_disk_low();
  has_wal_to_write_ = false;
  compatible_postgres_build_ = postgres_.check_compatibility(group_view_.wal_metadata.database);
  handle_postgres_status(status);
  if (!group_view_.is_caught_up_leader) proposed_first_piece_to_keep_ = 0;
  if (leadership_transfer_ &&
      (!group_view_.is_caught_up_leader || group_view_.term != leadership_transfer_->term))
    leadership_transfer_.reset();
  local_copy_role_ = compatible_postgres_build_
                         ? eligible_role(local_copy_metadata_, group_view_.wal_metadata)
                         : CopyRole::kUnknown;
  if (term_as_primary_ != Term{} &&
      (!group_view_.is_caught_up_leader || group_view_.term != term_as_primary_))
    stop_postgres();
  if (!group_view_.is_caught_up_leader || is_serving_as_primary_ || leadership_transfer_ ||
      awaiting_primary_since_ms_ == 0)
    awaiting_primary_since_ms_ = now_ms_;
  if (!compatible_postgres_build_) {
    stop_postgres();
    if (group_view_.is_caught_up_leader) try_transfer_leadership();
  } else {
    group_view_.is_caught_up_leader ? step_as_leader() : step_as_follower();
    local_copy_role_ = eligible_role(local_copy_metadata_, group_view_.wal_metadata);
  }
  has_replica_caught_up_ = has_replica_caught_up_ && postgres_state_ == LifecycleState::kReplica;
  group_.set_has_database_copy(has_database_copy() && !is_data_dir_damaged_);
  node_reports_.record_report(group_view_.self, own_report(), now_ms_);
}

inline void PostgresSupervisor::handle_postgres_status(const Postgres::Status& status) {
  const LifecycleState previous_state = std::exchange(postgres_state_, status.lifecycle_state);
  if (previous_state == LifecycleState::kShuttingDown &&
      postgres_state_ == LifecycleState::kStopped) {
    stop_postgres();
    if (local_copy_metadata_.timeline_random_id ==
        group_view_.wal_metadata.current_timeline().random_id)
      postgres_.try_demote_to_standby(group_view_.wal_metadata);
  }
  if (status.failure) stop_and_back_off(*status.failure);
  if (status.failure && previous_state == LifecycleState::kCopying) is_clone_requested_ = false;
  if (postgres_state_ == LifecycleState::kStopped &&
      std::exchange(may_have_deleted_data_dir_, false))
    reload_copy_metadata();
  if (status.copy_end_lsn) install_database_copy(*status.copy_end_lsn);
  if (postgres_state_ == LifecycleState::kStopped &&
      local_copy_metadata_.kind == LocalCopyMetadata::Kind::kPrimary &&
      postgres_.is_still_standby()) {
    (void)save_copy_metadata({LocalCopyMetadata::Kind::kReplica, local_copy_metadata_.database_id,
                              0, local_copy_metadata_.next_piece});
  }
}

inline PostgresReport PostgresSupervisor::own_report() const {
  PostgresReport report;
  if (!compatible_postgres_build_) {
    report.state = PostgresState::kUnusable;
  } else if (postgres_state_ == LifecycleState::kCopying) {
    constexpr std::array kStateByCopyMethod = {PostgresState::kCreating, PostgresState::kCloning,
                                               PostgresState::kRewinding};
    report.state = kStateByCopyMethod.at(static_cast<std::size_t>(database_copy_method_));
  } else if (is_serving_as_primary_) {
    report.state = PostgresState::kPrimary;
  } else if (postgres_state_ == LifecycleState::kReplica) {
    report.state = PostgresState::kReplica;
  } else if (postgres_state_ == LifecycleState::kStarting ||
             postgres_state_ == LifecycleState::kPrimary) {
    report.state = PostgresState::kStarting;
  }
  report.problem = describe_problem();
  const bool has_usable_copy = has_database_copy() && !is_data_dir_damaged_;
  if (has_usable_copy) report.database_id = local_copy_metadata_.database_id;
  if (has_usable_copy && local_copy_role_ == CopyRole::kReplica)
    report.replica_term = group_view_.term;
  if (group_view_.is_caught_up_leader && postgres_state_ == LifecycleState::kReplica)
    report.clone_source_term = term_as_clone_source_;
  report.can_resume_as_primary = has_usable_copy && local_copy_role_ == CopyRole::kPrimary;
  report.is_caught_up = is_serving_as_primary_ || has_replica_caught_up_;
  report.first_unarchived_piece = first_unarchived_piece_;
  report.first_needed_piece = PostgresReport::kNoWalNeeded;
  if (postgres_state_ == LifecycleState::kCopying)
    report.first_needed_piece = pending_copy_metadata_.next_piece;
  const bool has_unverified_copy = local_copy_role_ == CopyRole::kUnknown &&
                                   local_copy_metadata_.kind != LocalCopyMetadata::Kind::kNone;
  if (has_database_copy() || has_unverified_copy)
    report.first_needed_piece = local_copy_metadata_.next_piece;
  report.can_lead = compatible_postgres_build_ && (has_database_copy() || may_create_database()) &&
                    !group_view_.is_stopping && !group_view_.is_disk_stalled &&
                    now_ms_ >= leadership_cooldown_until_ms_;
  report.disk_low = group_view_.is_disk_low;
  report.wal_lsn = is_serving_as_primary_ ? group_view_.wal_metadata.end_lsn : replayed_lsn_;
  report.replay_lag_bytes = postgres_state_ == LifecycleState::kReplica ? replay_lag_bytes_ : 0;
  report.timeline_random_id = group_view_.wal_metadata.current_timeline().random_id;
  if (!is_serving_as_primary_) return report;
  report.primary_term = term_as_primary_;
  report.admits_clients = group_view_.wal_metadata.is_database_established;
  return report;
}

inline std::string PostgresSupervisor::describe_problem() const {
  if (!compatible_postgres_build_) return compatible_postgres_build_.error().text;
  std::string problem;
  if (is_serving_as_primary_ && is_read_only_)
    problem =
        "transactions are read-only, because this node or a majority has less than "
        "limits.min_free_disk_mb of free disk space";
  if (are_commits_blocked())
    problem.append(problem.empty() ? "" : "; ") +=
        "commits wait until a majority of the nodes has a copy of the database";
  if (!problem.empty()) return problem;
  if (group_view_.is_caught_up_leader && term_as_clone_source_ == group_view_.term &&
      last_error_.empty()) {
    return "its server becomes the primary when a majority of the nodes has a copy of the database";
  }
  return last_error_;
}

// ---- The leader ---------------------------------------------------------------------------------

inline void PostgresSupervisor::step_as_leader() {
  if (postgres_state_ == LifecycleState::kCopying && database_copy_method_ == CopyMethod::kCreate &&
      database_creation_term_ == group_view_.term)
    return;
  if (!has_database_copy()) {
    stop_postgres();
    if (!may_create_database()) {
      if (try_transfer_leadership()) return;
      last_error_ =
          "this node leads, but has no current copy of the database: start a node that has one";
    } else if (!(now_ms_ < leadership_cooldown_until_ms_ && try_transfer_leadership()) &&
               can_start_postgres()) {
      begin_database_copy({CopyMethod::kCreate});
    }
    return;
  }
  if (postgres_state_ == LifecycleState::kCopying) stop_postgres();
  if ((leadership_transfer_ && advance_leader_transfer()) || group_view_.is_stopping) return;
  const bool can_other_node_take_over = node_reports_.majority_has_database_copy(
      group_view_, local_copy_role_ == CopyRole::kReplica ? 1 : 0, now_ms_);
  if (now_ms_ - awaiting_primary_since_ms_ > kStallTimeoutMs && !is_serving_as_primary_ &&
      can_other_node_take_over) {
    if (last_error_.empty())
      last_error_ = "its server takes long to become the primary; see its log";
    leadership_cooldown_until_ms_ = now_ms_ + kLeadershipCooldownMs;
    try_transfer_leadership();  // PostgreSQL keeps running, in case no node takes over
  } else if (now_ms_ < leadership_cooldown_until_ms_ && term_as_primary_ == Term{} &&
             (can_other_node_take_over || consecutive_failure_count_ >= kFailuresBeforeFailover) &&
             try_transfer_leadership()) {
    return;
  }
  if (local_copy_role_ == CopyRole::kPrimary) return run_primary();
  run_replica();
  if (postgres_state_ == LifecycleState::kReplica &&
      next_wal_piece_to_write_ == group_view_.wal_metadata.next_piece_number)
    promote_if_ready();
}

// Runs when this leader can't promote its PostgreSQL server, because too few nodes have a replica.
// 1. Waits briefly, because the other nodes' status reports may still be in flight.
// 2. Tries to transfer leadership to the old primary, unless a node is cloning from this one.
// 3. Lets the other nodes clone this node's replica, if the old primary does not take over soon.
inline void PostgresSupervisor::handle_too_few_replicas() {
  constexpr std::uint64_t kOldPrimaryTimeoutMs = 3'000;
  if (term_as_clone_source_ != group_view_.term &&
      now_ms_ - awaiting_primary_since_ms_ < 2 * PostgresReportTable::kReportIntervalMs)
    return;
  const auto is_cloning = [](const PostgresReport& report) {
    return report.state == PostgresState::kCloning;
  };
  const auto can_resume_as_primary = [](const PostgresReport& report) {
    return report.can_resume_as_primary && report.can_lead;
  };
  const bool is_being_cloned =
      term_as_clone_source_ == group_view_.term &&
      node_reports_.find_other_voter(group_view_, now_ms_, is_cloning) != NodeId{};
  const bool is_transferring =
      !is_being_cloned && try_transfer_leadership(node_reports_.find_other_voter(
                              group_view_, now_ms_, can_resume_as_primary));
  if (is_transferring && now_ms_ - awaiting_primary_since_ms_ < kOldPrimaryTimeoutMs) return;
  term_as_clone_source_ = group_view_.term;
  awaiting_primary_since_ms_ = now_ms_;
}

inline void PostgresSupervisor::maybe_begin_leader_transfer() {
  const bool should_transfer_for_disk_space =
      group_view_.is_disk_low && node_reports_.majority_has_disk_space(group_view_);
  if (leadership_transfer_ || (!group_view_.transfer_target && !should_transfer_for_disk_space) ||
      !majority_has_database_copy())
    return;
  NodeId target = group_view_.transfer_target.value_or(NodeId{});
  if (target == NodeId{})
    target = node_reports_.best_next_leader(group_view_, !group_view_.transfer_target, now_ms_);
  const PostgresReport* target_report = node_reports_.fresh_report_of(target, now_ms_);
  if (target_report == nullptr || target_report->replica_term != group_view_.term ||
      !target_report->can_lead || !target_report->is_caught_up)
    return;
  leadership_transfer_ =
      LeadershipTransfer{target, group_view_.term, LeadershipTransfer::Phase::kCheckpoint,
                         now_ms_ + timeouts::kSqlCheckpointMs};
}

// Advances the leadership transfer. Returns whether PostgreSQL must stay out of service.
inline bool PostgresSupervisor::advance_leader_transfer() {
  auto& [target, term, phase, deadline_ms] = *leadership_transfer_;
  const bool is_past_deadline = now_ms_ >= deadline_ms;
  group_.request_leadership_transfer(target);
  if (phase == LeadershipTransfer::Phase::kCheckpoint && is_serving_as_primary_) {
    if (!postgres_.start_or_poll_checkpoint() && !is_past_deadline) return false;
    postgres_.shut_down_cleanly();
    postgres_state_ = LifecycleState::kShuttingDown;
    is_serving_as_primary_ = false;
    phase = LeadershipTransfer::Phase::kShutdown;
    deadline_ms = now_ms_ + timeouts::kSqlShutdownMs;
    return true;
  }
  if (phase == LeadershipTransfer::Phase::kShutdown) {
    if (postgres_state_ == LifecycleState::kShuttingDown && !is_past_deadline) return true;
    stop_postgres();
    phase = LeadershipTransfer::Phase::kElection;
    deadline_ms = now_ms_ + timeouts::kSqlElectionMs;
  }
  if (phase == LeadershipTransfer::Phase::kElection && now_ms_ < deadline_ms)
    return try_transfer_leadership(target);
  group_.request_leadership_transfer(std::nullopt);
  leadership_transfer_.reset();
  return false;
}

inline void PostgresSupervisor::promote_if_ready() {
  raft::require(group_view_.is_caught_up_leader && local_copy_role_ == CopyRole::kReplica &&
                    next_wal_piece_to_write_ == group_view_.wal_metadata.next_piece_number,
                "only the current replica of the leader may be promoted (guarantee 1)");
  const Result<Postgres::ReplayProgress> replay_progress =
      postgres_.replay_progress(group_view_.wal_metadata);
  if (!replay_progress) return stop_and_back_off(replay_progress.error());
  if (!replay_progress->has_replayed_all_wal) return postgres_.terminate_sessions();
  if (group_view_.wal_metadata.is_database_established && !majority_has_database_copy())
    return handle_too_few_replicas();
  if (!save_copy_metadata({LocalCopyMetadata::Kind::kPrimary, local_copy_metadata_.database_id,
                           new_random_id(), next_wal_piece_to_write_}))
    return;
  term_as_clone_source_ = {};
  postgres_.promote();
  postgres_state_ = LifecycleState::kStarting;
  term_as_primary_ = group_view_.term;
}

// Starts PostgreSQL as the primary, streams its WAL to the Raft log, and then admits clients.
// Before PostgreSQL starts, any WAL that pg_wal lacks is copied from the Raft log. A primary's
// pg_wal lacks WAL only if its disk was reverted to an older state.
inline void PostgresSupervisor::run_primary() {
  const WalMetadata& wal_metadata = group_view_.wal_metadata;
  if (can_start_postgres() && write_next_wal_batch()) {
    postgres_.start(LocalCopyMetadata::Kind::kPrimary);
    postgres_state_ = LifecycleState::kStarting;
    term_as_primary_ = group_view_.term;
  }
  if (postgres_state_ != LifecycleState::kPrimary) return;
  if ((!wal_feed_ || wal_feed_->is_broken()) && now_ms_ >= wal_feed_retry_at_ms_) start_wal_feed();
  if (!wal_feed_ || !wal_metadata.has_timeline(local_copy_metadata_.timeline_random_id) ||
      (!is_serving_as_primary_ && wal_metadata.end_lsn < min_lsn_before_serving_))
    return;
  if (!std::exchange(is_serving_as_primary_, true)) clear_failures();
  next_wal_piece_to_write_ = wal_metadata.next_piece_number;
  save_wal_progress_if_due();
  if (!is_serving_as_primary_) return;
  run_primary_maintenance();
  maybe_begin_leader_transfer();
}

inline void PostgresSupervisor::start_wal_feed() {
  constexpr std::uint64_t kWalFeedRetryIntervalMs = 100;
  const WalMetadata& wal_metadata = group_view_.wal_metadata;
  const Result<Postgres::PrimaryWalState> primary_wal_state = postgres_.primary_wal_state();
  if (!primary_wal_state) return stop_and_back_off(primary_wal_state.error());
  WalPiece first_piece{wal_metadata.next_piece_number, local_copy_metadata_.timeline_random_id,
                       primary_wal_state->timeline, wal_metadata.end_lsn};
  if (!wal_metadata.has_timeline(local_copy_metadata_.timeline_random_id) &&
      local_copy_metadata_.database_id == wal_metadata.database.random_id) {
    first_piece.start_lsn = primary_wal_state->fork_lsn;
    first_piece.timeline_start = {wal_metadata.database, primary_wal_state->parent_timeline,
                                  primary_wal_state->timeline_history};
  } else if (!wal_metadata.has_timeline(local_copy_metadata_.timeline_random_id)) {
    first_piece.start_lsn = primary_wal_state->redo_lsn;
    first_piece.timeline_start = TimelineStart{DatabaseIdentity{
        local_copy_metadata_.database_id, compatible_postgres_build_->major_version,
        compatible_postgres_build_->platform}};
  }
  const bool is_new_database = local_copy_metadata_.database_id != wal_metadata.database.random_id;
  const bool continues_timeline =
      first_piece.timeline_start
          ? is_new_database || primary_wal_state->parent_timeline != 0
          : primary_wal_state->timeline == wal_metadata.current_timeline().number;
  if (!continues_timeline || !wal_metadata.can_append(first_piece) ||
      primary_wal_state->flushed_lsn < first_piece.start_lsn) {
    is_data_dir_damaged_ = true;
    return stop_and_back_off(
        {"the WAL of this node's server does not continue the log, so it needs a clone"});
  }
  wal_feed_ = std::make_shared<WalFeed>(group_, term_as_primary_, std::move(first_piece));
  wal_feed_retry_at_ms_ = now_ms_ + kWalFeedRetryIntervalMs;
  min_lsn_before_serving_ = primary_wal_state->flushed_lsn;
  postgres_.stream_wal(wal_feed_);
}

inline void PostgresSupervisor::run_primary_maintenance() {
  raft::require(group_view_.is_caught_up_leader && term_as_primary_ == group_view_.term &&
                    group_view_.wal_metadata.has_timeline(local_copy_metadata_.timeline_random_id),
                "a primary serves outside of its term (guarantee 2)");
  raft::require(local_copy_metadata_.kind == LocalCopyMetadata::Kind::kPrimary,
                "a primary serves without its record (guarantee 3)");
  const WalMetadata& wal_metadata = group_view_.wal_metadata;
  is_read_only_ = group_view_.is_disk_low || group_view_.needs_low_disk ||
                  !node_reports_.majority_has_disk_space(group_view_);
  postgres_.set_read_only(is_read_only_);
  const auto update_group_replica_list = [&] {
    group_.set_replicas(
        term_as_primary_,
        node_reports_.voters_with_usable_replica(
            group_view_, std::max(wal_metadata.first_piece_number, proposed_first_piece_to_keep_),
            now_ms_));
  };
  update_group_replica_list();
  if (now_ms_ < next_log_maintenance_at_ms_) return;
  SqlLogEntry maintenance_entry;
  if (wal_metadata.is_database_established) {
    // Limit how many WAL pieces one log entry deletes, so that the entry is applied quickly.
    constexpr std::uint64_t kMaxPiecesPerTrim = 20'000;
    maintenance_entry.first_piece_to_keep = std::min(
        {node_reports_.first_piece_to_keep(group_view_, options_.max_retained_wal_bytes, now_ms_),
         wal_metadata.first_piece_number + kMaxPiecesPerTrim, local_copy_metadata_.next_piece});
  } else if (node_reports_.piece_count_synced_by_majority(group_view_, now_ms_)) {
    maintenance_entry.established_database_id = wal_metadata.database.random_id;
  }
  if (maintenance_entry.first_piece_to_keep <= wal_metadata.first_piece_number &&
      maintenance_entry.established_database_id == 0)
    return;
  next_log_maintenance_at_ms_ = now_ms_ + kMaintenanceIntervalMs;
  proposed_first_piece_to_keep_ =
      std::max(proposed_first_piece_to_keep_, maintenance_entry.first_piece_to_keep);
  update_group_replica_list();
  group_.propose(term_as_primary_, encode(maintenance_entry), [](bool) {});
}

// ---- The other nodes ----------------------------------------------------------------------------

inline void PostgresSupervisor::step_as_follower() {
  if (postgres_state_ == LifecycleState::kCopying) {
    if (database_copy_method_ == CopyMethod::kCreate) stop_postgres();
    return;
  }
  const PostgresReport* leader_report =
      group_view_.leader == group_view_.self
          ? nullptr
          : node_reports_.fresh_report_of(group_view_.leader, now_ms_);
  const bool is_leader_offering_replica =
      leader_report != nullptr && leader_report->clone_source_term == group_view_.term;
  const bool can_copy_from_leader =
      leader_report != nullptr &&
      (is_leader_offering_replica || leader_report->primary_term == group_view_.term) &&
      leader_report->timeline_random_id == group_view_.wal_metadata.current_timeline().random_id;
  const bool is_local_database_unusable = local_copy_role_ == CopyRole::kNone ||
                                          local_copy_role_ == CopyRole::kFormerPrimary ||
                                          (has_database_copy() && is_data_dir_damaged_);
  if (can_copy_from_leader && (is_local_database_unusable ||
                               (local_copy_role_ == CopyRole::kReplica && is_clone_requested_))) {
    stop_postgres();
    if (!can_start_postgres()) return;
    const bool should_rewind = local_copy_role_ == CopyRole::kFormerPrimary &&
                               !is_clone_requested_ && !is_data_dir_damaged_ &&
                               !is_leader_offering_replica;
    return begin_database_copy(
        {should_rewind ? CopyMethod::kRewind : CopyMethod::kClone,
         group_view_.wal_metadata.current_timeline(), is_leader_offering_replica,
         is_local_database_unusable && !is_leader_offering_replica &&
             node_reports_.majority_has_database_copy(group_view_, 1, now_ms_)});
  }
  local_copy_role_ == CopyRole::kReplica ? run_replica() : stop_postgres();
}

// Writes new WAL to pg_wal, and runs PostgreSQL as a standby. PostgreSQL is started only when
// pg_wal has caught up with the Raft log, because a crash may have lost WAL that PostgreSQL needs
// for its recovery.
inline void PostgresSupervisor::run_replica() {
  if (now_ms_ < restart_backoff_until_ms_) return;
  if (write_next_wal_batch() && can_start_postgres()) {
    postgres_.start(LocalCopyMetadata::Kind::kReplica);
    postgres_state_ = LifecycleState::kStarting;
  }
  save_wal_progress_if_due();
  if (postgres_state_ != LifecycleState::kReplica) last_replay_progress_at_ms_ = now_ms_;
  if (postgres_state_ == LifecycleState::kReplica && now_ms_ >= next_replay_check_at_ms_)
    check_wal_replay_progress();
}

inline void PostgresSupervisor::check_wal_replay_progress() {
  next_replay_check_at_ms_ =
      now_ms_ + (has_replica_caught_up_ ? kMaintenanceIntervalMs : kMaintenanceIntervalMs / 10);
  const Result<Postgres::ReplayProgress> replay_progress =
      postgres_.replay_progress(group_view_.wal_metadata);
  if (!replay_progress) return stop_and_back_off(replay_progress.error());
  const bool has_replay_advanced =
      std::exchange(replayed_lsn_, replay_progress->replayed_lsn) != replay_progress->replayed_lsn;
  replay_lag_bytes_ =
      replay_progress->has_replayed_all_wal ? 0 : group_view_.wal_metadata.end_lsn - replayed_lsn_;
  const PostgresReport* primary_report = node_reports_.primary_report(group_view_, now_ms_);
  has_replica_caught_up_ =
      has_replica_caught_up_ ||
      (primary_report != nullptr && replayed_lsn_ + kWalSegmentBytes >= primary_report->wal_lsn);
  if (has_replay_advanced || replay_progress->has_replayed_all_wal) clear_failures();
  if (!replay_progress->problem.empty()) last_error_ = replay_progress->problem;
  if (has_replay_advanced || replay_progress->has_replayed_all_wal ||
      !replay_progress->is_waiting_for_wal || has_wal_to_write_)
    last_replay_progress_at_ms_ = now_ms_;
  if (now_ms_ - last_replay_progress_at_ms_ < kStallTimeoutMs) return;
  is_data_dir_damaged_ = true;
  stop_and_back_off({"this node's server does not replay its WAL files, so it needs a clone"});
}

// ---- Files --------------------------------------------------------------------------------------

inline void PostgresSupervisor::begin_database_copy(const Postgres::CopyPlan& plan) {
  database_copy_method_ = plan.method;
  pending_copy_metadata_ = {LocalCopyMetadata::Kind::kReplica,
                            group_view_.wal_metadata.database.random_id, 0,
                            group_view_.wal_metadata.next_piece_number};
  if (database_copy_method_ == CopyMethod::kCreate) {
    pending_copy_metadata_ = {LocalCopyMetadata::Kind::kPrimary, new_random_id(), new_random_id(),
                              group_view_.wal_metadata.next_piece_number};
    database_creation_term_ = group_view_.term;
  }
  may_have_deleted_data_dir_ = plan.may_delete_old_data_dir;
  postgres_.begin_database_copy(plan);
  postgres_state_ = LifecycleState::kCopying;
  replayed_lsn_ = 0;
}

// Installs a newly made copy of the database, which contains the WAL up to `copy_end_lsn`. Fails
// if the Raft log has since dropped WAL that the copy lacks.
inline void PostgresSupervisor::install_database_copy(Lsn copy_end_lsn) {
  const WalMetadata& wal_metadata = group_view_.wal_metadata;
  if (database_copy_method_ != CopyMethod::kCreate &&
      pending_copy_metadata_.next_piece < wal_metadata.first_piece_number) {
    const bool copy_covers_trimmed_wal =
        wal_metadata.start_lsn <= copy_end_lsn &&
        wal_metadata.current_timeline().start_lsn < wal_metadata.start_lsn;
    if (!copy_covers_trimmed_wal)
      return stop_and_back_off({"the primary has written WAL faster than this node could copy"});
    pending_copy_metadata_.next_piece = wal_metadata.first_piece_number;
  }
  const Result<void> installed = postgres_.install_database_copy(pending_copy_metadata_);
  reload_copy_metadata();
  if (!installed) return stop_and_back_off(installed.error());
  is_clone_requested_ = false;
  clear_failures();
}

// Copies the next batch of WAL from the Raft log to pg_wal. Returns whether pg_wal has caught up.
inline bool PostgresSupervisor::write_next_wal_batch() {
  if (next_wal_piece_to_write_ >= group_view_.wal_metadata.next_piece_number) return true;
  const Result<std::vector<WalPiece>> pieces = group_.read_wal(next_wal_piece_to_write_);
  Result<void> written = pieces ? Result<void>() : pieces.error();
  for (std::size_t i = 0; written && i < pieces->size() &&
                          next_wal_piece_to_write_ < group_view_.wal_metadata.next_piece_number;
       ++i) {
    written = postgres_.write_wal((*pieces)[i]);
    if (written) ++next_wal_piece_to_write_;
  }
  if (!written) stop_and_back_off(written.error());
  has_wal_to_write_ =
      written && next_wal_piece_to_write_ < group_view_.wal_metadata.next_piece_number;
  return next_wal_piece_to_write_ == group_view_.wal_metadata.next_piece_number;
}

// Syncs the WAL files and stores `metadata`. Returns false on failure. After a failure, the
// unsynced WAL is written again. Repeating only the fsync would not be safe, because the failed
// fsync may have discarded the data.
inline bool PostgresSupervisor::save_copy_metadata(const LocalCopyMetadata& metadata) {
  const Result<void> saved = postgres_.save_copy_metadata(metadata);
  if (saved) local_copy_metadata_ = metadata;
  if (!saved) stop_and_back_off(saved.error());
  next_wal_piece_to_write_ = local_copy_metadata_.next_piece;
  return static_cast<bool>(saved);
}

inline void PostgresSupervisor::save_wal_progress_if_due() {
  if (next_wal_piece_to_write_ == local_copy_metadata_.next_piece ||
      now_ms_ < next_progress_save_at_ms_)
    return;
  next_progress_save_at_ms_ = now_ms_ + kMaintenanceIntervalMs;
  (void)save_copy_metadata({local_copy_metadata_.kind, local_copy_metadata_.database_id,
                            local_copy_metadata_.timeline_random_id, next_wal_piece_to_write_});
}

}  // namespace seshat::sql

#endif  // SESHAT_ADD_ONS_SQL_SUPERVISOR_HPP
