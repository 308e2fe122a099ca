// SPDX-License-Identifier: Apache-2.0
// seshat/sql/keeper.hpp - keeps this node's PostgreSQL server in the role that the SQL group gives it.
//
//   the copy is    on the leader                               on another node
//   none           creates the first database, or hands over   clones the primary
//   deposed        hands over                                  rewinds
//   a replica      replays all WAL, then is promoted           replays the WAL
//   a primary      starts, logs its WAL, admits clients        stays stopped
//
// Each step looks at the log and the server, and does the next thing. So a restart needs no code of
// its own.
//
// Guarantees:
// 1. A server is promoted only when it has replayed every complete record of the log.
// 2. A primary serves only in the term in which it was started, and only after the log has all WAL
//    that it had then. So no client sees a row that another primary could lack.
// 3. The record of the copy is on disk before the server does what it says.
// 4. A copy stays until its replacement is complete, unless the disk has no room for both and a
//    majority has a copy without it.
// 5. Commits are acknowledged, and pieces are deleted, only if a majority has a copy.
// 6. A promotion deposes the old primary, so it needs a majority of replicas. Without one, the old
//    primary leads again, or the other nodes clone the leader's replica first.
// 7. In a planned handover, the primary logs all its WAL and becomes a replica.
//
// Threads: one owner. The simulator runs this code with a model of PostgreSQL.
#ifndef SESHAT_SQL_KEEPER_HPP
#define SESHAT_SQL_KEEPER_HPP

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

#include "seshat/base/result.hpp"
#include "seshat/sql/copy.hpp"
#include "seshat/sql/group.hpp"
#include "seshat/sql/postgres.hpp"
#include "seshat/sql/reports.hpp"
#include "seshat/sql/wal_feed.hpp"
#include "seshat/sql/wal_log.hpp"

namespace seshat::sql {

// Keeps this node's PostgreSQL server in the role that the Raft group requires: primary or standby.
class Keeper {
 public:
  struct Options {
    std::function<std::uint64_t()> random;
    std::uint64_t max_kept_bytes = 512 << 20;  // most WAL bytes retained for lagging nodes
  };

  Keeper(Group& group, Postgres& postgres, Options options)
      : group_(group),
        postgres_(postgres),
        options_(std::move(options)),
        copy_(postgres.load()),
        next_piece_(copy_.next_piece) {}

  // Takes the next action that makes PostgreSQL a primary or a standby, as the Raft group requires.
  // Call it when the group's View has changed, and every few milliseconds while is_busy().
  void step(std::uint64_t now_ms);
  [[nodiscard]] bool is_busy() const {
    return (activity_ != Activity::kStopped && activity_ != Activity::kReplica && !is_serving_) ||
           (view_.leads && !is_serving_ && problem_.empty()) || has_wal_to_write_ || transfer_;
  }

  // Returns the latest status reports of all nodes.
  [[nodiscard]] Reports& reports() { return reports_; }
  // Returns this node's status report, to be sent to the other nodes.
  [[nodiscard]] Report report() const;
  // Returns the last known state of the Raft group for SQL.
  [[nodiscard]] const View& view() const { return view_; }
  // Returns how often this node's PostgreSQL has failed in total.
  [[nodiscard]] std::uint64_t failures() const { return total_failures_; }
  // Requests that this node's PostgreSQL standby be cloned afresh as soon as a primary serves.
  void request_clone() { wants_clone_ = true; }
  // Sets the number of the first piece (WAL chunk) that this node has not archived yet.
  void set_first_unarchived_piece(std::uint64_t piece) { first_unarchived_piece_ = piece; }
  // Stops a PostgreSQL server that does not respond. A later step() starts it again.
  void restart(const Error& why) { fail(why); }
  [[nodiscard]] bool are_commits_blocked() const {
    return is_serving_ && view_.log.is_established && !has_majority();
  }

 private:
  using Activity = Postgres::Activity;
  using CopyMethod = Postgres::CopyMethod;

  // How often the keeper saves its progress, checks the WAL replay, and maintains the log.
  static constexpr std::uint64_t kSaveIntervalMs = 500;
  // The minimum time between two attempts to transfer leadership.
  static constexpr std::uint64_t kTransferIntervalMs = 250;
  // How long this node declines to lead after a failure.
  static constexpr std::uint64_t kDeclineLeadershipMs = 5'000;
  // How long to wait for a primary to start serving, or for a standby's replay to progress.
  static constexpr std::uint64_t kStallTimeoutMs = 30'000;
  static constexpr std::uint64_t kFailuresUntilClone = 5;
  static constexpr std::uint64_t kFailuresUntilFailover = 3;

  // The state of a planned leadership transfer.
  struct Transfer {
    enum class Phase : std::uint8_t { kCheckpoint, kShutdown, kElection };
    NodeId to;
    Term term;
    Phase phase = Phase::kCheckpoint;
    std::uint64_t deadline_ms = 0;  // deadline of the current phase
  };

  // Returns whether this node has a copy of the SQL database.
  [[nodiscard]] bool has_copy() const {
    return role_ == CopyRole::kReplica || role_ == CopyRole::kPrimary;
  }
  // Returns whether a majority of the voters has a copy of the database, counting this node.
  [[nodiscard]] bool has_majority() const {
    return reports_.has_majority(view_, std::ranges::count(view_.voters, view_.self), now_ms_);
  }
  [[nodiscard]] bool may_start_postgres() const {
    return activity_ == Activity::kStopped && now_ms_ >= retry_at_ms_;
  }
  [[nodiscard]] bool may_create_database() const {
    return view_.may_create_database && !view_.log.is_established;
  }
  [[nodiscard]] Token new_random_token() const { return options_.random() | 1; }

  // Reacts to PostgreSQL's latest status: a shutdown, a failure, or a finished database copy.
  void handle_status(const Postgres::Status& status);
  void step_as_leader();
  void await_replicas();
  // Starts a leadership transfer if one was requested or disk space is low, once a target is ready.
  void plan_transfer();
  // Advances the leadership transfer. Returns whether PostgreSQL must stay out of service.
  [[nodiscard]] bool continue_transfer();
  // Describes this node's current SQL problem for its status report, or returns "" if there is
  // none.
  [[nodiscard]] std::string problem() const;
  void step_as_follower();
  // Writes new WAL to pg_wal, and runs PostgreSQL as a standby.
  void run_replica();
  // Promotes the local standby to primary, if it has replayed all WAL. Only the leader may call it.
  void promote();
  void run_primary();
  // Starts to stream the WAL of the PostgreSQL primary into the Raft log.
  void start_wal_feed();
  // Does the primary's periodic work: sets read-only mode if disk space is low, records that a
  // majority has the database, and trims old WAL from the Raft log.
  void maintain_log();
  // Measures the standby's replay lag. If WAL replay has stalled, marks the database files as
  // damaged.
  void check_replay();
  // Starts to create, clone or rewind the local PostgreSQL database, as `plan` says.
  void make_copy(const Postgres::CopyPlan& plan);
  void install_database_copy(Lsn copied_to_lsn);
  [[nodiscard]] bool write_wal();
  // Syncs the WAL files, and stores `copy` as the data directory's metadata.
  [[nodiscard]] bool save(const Copy& copy);
  void save_progress();

  // Transfers leadership to `to`, at most once per kTransferIntervalMs. Returns false if `to` is 0.
  bool transfer_leadership(NodeId to) {
    if (to != NodeId{} && now_ms_ >= next_transfer_attempt_ms_) {
      next_transfer_attempt_ms_ = now_ms_ + kTransferIntervalMs;
      group_.transfer_leadership(to);
    }
    return to != NodeId{};
  }
  // Transfers leadership to the best successor. Returns false if there is none.
  bool transfer_leadership() {
    return transfer_leadership(reports_.successor(view_, false, now_ms_));
  }
  // Ends the streaming of WAL, and stops PostgreSQL.
  void stop() {
    if (wal_feed_) wal_feed_->break_off();
    wal_feed_.reset();
    is_serving_ = false;
    primary_term_ = {};
    if (activity_ == Activity::kStopped || activity_ == Activity::kStopping) return;
    postgres_.stop();
    activity_ = Activity::kStopping;
  }
  // Stops PostgreSQL after `error`, and schedules a retry with exponential backoff. Depending on
  // the cause, also marks the data as damaged or makes this node decline leadership for a while.
  void fail(const Error& error) {
    const Postgres::FailureCause cause = postgres_.cause();
    stop();
    problem_ = error.text;
    ++total_failures_;
    retry_at_ms_ =
        now_ms_ + (std::uint64_t{50} << std::min<std::uint64_t>(consecutive_failures_++, 7));
    is_data_damaged_ = is_data_damaged_ || (cause == Postgres::FailureCause::kData &&
                                            consecutive_failures_ >= kFailuresUntilClone);
    if (cause == Postgres::FailureCause::kBackend && consecutive_failures_ < kFailuresUntilFailover)
      return;
    declines_leadership_until_ms_ = now_ms_ + kDeclineLeadershipMs;
  }
  void clear_failures() {
    problem_.clear();
    consecutive_failures_ = 0;
    is_data_damaged_ = false;
    declines_leadership_until_ms_ = 0;
  }

  Group& group_;
  Postgres& postgres_;
  const Options options_;
  // The latest PostgreSQL status report of each node, including this one.
  Reports reports_;

  // State that each step() refreshes.
  std::uint64_t now_ms_ = 0;
  // The SQL group's state, as this node knows it.
  View view_;
  Result<Database> postgres_build_ = Database{};  // version and platform of the local PostgreSQL
  // What the local PostgreSQL server is currently doing.
  Activity activity_ = Activity::kStopped;
  CopyRole role_ = CopyRole::kUnknown;
  bool has_wal_to_write_ = false;

  Copy copy_;                 // metadata of the local database, as stored on disk
  std::uint64_t next_piece_;  // number of the next WAL chunk to write to pg_wal
  std::uint64_t next_progress_save_ms_ = 0;
  // The number of the first WAL chunk that this node still has to archive.
  std::uint64_t first_unarchived_piece_ = Report::kNeedsNothing;

  // State while the local database is being created, cloned or rewound.
  CopyMethod copy_method_ = CopyMethod::kClone;
  Copy pending_copy_metadata_;
  // The Raft term in which this node began to create a new database.
  Term creation_term_;
  // Whether request_clone() has asked for a fresh copy of the database.
  bool wants_clone_ = false;
  bool is_data_damaged_ = false;

  // State while PostgreSQL runs as a standby.
  Lsn replayed_lsn_ = 0;
  bool has_caught_up_ = false;
  // The Raft term in which this leader lets other nodes clone its PostgreSQL replica; 0: none.
  Term clone_source_term_;
  std::uint64_t lag_bytes_ = 0;
  std::uint64_t next_replay_check_ms_ = 0;
  std::uint64_t last_replay_progress_ms_ = 0;

  // State while PostgreSQL runs as the primary.
  Term primary_term_;  // Raft term in which PostgreSQL became the primary; 0 if it is not
  std::shared_ptr<WalFeed> wal_feed_;
  std::uint64_t next_feed_attempt_ms_ = 0;
  // The WAL position that the Raft log must reach before a new primary serves clients.
  Lsn min_lsn_to_serve_ = 0;
  bool is_serving_ = false;
  bool is_read_only_ = false;
  std::uint64_t next_log_maintenance_ms_ = 0;
  // The number of the first WAL chunk (piece) to keep. This leader has proposed to delete all
  // earlier ones from the Raft log.
  std::uint64_t proposed_trim_point_ = 0;
  std::optional<Transfer> transfer_;
  std::uint64_t next_transfer_attempt_ms_ = 0;
  std::uint64_t primary_wait_start_ms_ =
      0;  // when this leader began to wait for PostgreSQL to serve

  // The last problem with the local PostgreSQL server, or empty if there is none.
  std::string problem_;
  std::uint64_t consecutive_failures_ = 0;  // sets the backoff before the next retry
  std::uint64_t total_failures_ = 0;
  std::uint64_t retry_at_ms_ = 0;
  std::uint64_t declines_leadership_until_ms_ = 0;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline void Keeper::step(std::uint64_t now_ms) {
  now_ms_ = now_ms;
  // Poll PostgreSQL before reading the group's view, so that the view includes the last WAL that
  // PostgreSQL has sent.
  const Postgres::Status status = postgres_.poll();
  view_ = group_.view();
  view_.disk_low = view_.disk_low || postgres_.is_disk_low();
  has_wal_to_write_ = false;
  postgres_build_ = postgres_.check(view_.log.database);
  handle_status(status);
  if (!view_.leads) proposed_trim_point_ = 0;
  if (transfer_ && (!view_.leads || view_.term != transfer_->term)) transfer_.reset();
  role_ = postgres_build_ ? role_of(copy_, view_.log) : CopyRole::kUnknown;
  if (primary_term_ != Term{} && (!view_.leads || view_.term != primary_term_)) stop();
  if (!view_.leads || is_serving_ || transfer_ || primary_wait_start_ms_ == 0)
    primary_wait_start_ms_ = now_ms_;
  if (!postgres_build_) {
    stop();
    if (view_.leads) transfer_leadership();
  } else {
    view_.leads ? step_as_leader() : step_as_follower();
    role_ = role_of(copy_, view_.log);
  }
  has_caught_up_ = has_caught_up_ && activity_ == Activity::kReplica;
  group_.set_has_copy(has_copy() && !is_data_damaged_);
  reports_.record_report(view_.self, report(), now_ms_);
}

inline void Keeper::handle_status(const Postgres::Status& status) {
  const Activity before = std::exchange(activity_, status.activity);
  if (before == Activity::kShuttingDown && activity_ == Activity::kStopped) {
    stop();
    if (copy_.timeline == view_.log.current().token) postgres_.demote(view_.log);
  }
  if (status.failure) fail(*status.failure);
  if (status.failure && before == Activity::kCopying) wants_clone_ = false;
  if (status.copied_to_lsn) install_database_copy(*status.copied_to_lsn);
  if (activity_ == Activity::kStopped && copy_.kind == Copy::Kind::kPrimary &&
      postgres_.is_still_replica()) {
    (void)save({Copy::Kind::kReplica, copy_.database, 0, copy_.next_piece});
  }
}

inline Report Keeper::report() const {
  Report report;
  if (!postgres_build_) {
    report.state = State::kUnusable;
  } else if (activity_ == Activity::kCopying) {
    constexpr std::array kStates = {State::kCreating, State::kCloning, State::kRewinding};
    report.state = kStates.at(static_cast<std::size_t>(copy_method_));
  } else if (is_serving_) {
    report.state = State::kPrimary;
  } else if (activity_ == Activity::kReplica) {
    report.state = State::kReplica;
  } else if (activity_ == Activity::kStarting || activity_ == Activity::kPrimary) {
    report.state = State::kStarting;
  }
  report.problem = problem();
  const bool is_usable = has_copy() && !is_data_damaged_;
  if (is_usable) report.database = copy_.database;
  if (is_usable && role_ == CopyRole::kReplica) report.replica_in = view_.term;
  if (view_.leads && activity_ == Activity::kReplica) report.source_in = clone_source_term_;
  report.can_resume = is_usable && role_ == CopyRole::kPrimary;
  report.is_current = is_serving_ || has_caught_up_;
  report.archives_from = first_unarchived_piece_;
  report.needs_from = Report::kNeedsNothing;
  if (activity_ == Activity::kCopying) report.needs_from = pending_copy_metadata_.next_piece;
  const bool may_have_copy = role_ == CopyRole::kUnknown && copy_.kind != Copy::Kind::kNone;
  if (has_copy() || may_have_copy) report.needs_from = copy_.next_piece;
  report.can_lead = postgres_build_ && (has_copy() || may_create_database()) &&
                    !view_.is_stopping && now_ms_ >= declines_leadership_until_ms_;
  report.disk_low = view_.disk_low;
  report.position = is_serving_ ? view_.log.end : replayed_lsn_;
  report.lag_bytes = activity_ == Activity::kReplica ? lag_bytes_ : 0;
  report.timeline = view_.log.current().token;
  if (!is_serving_) return report;
  report.primary_in = primary_term_;
  report.admits_clients = view_.log.is_established;
  return report;
}

inline std::string Keeper::problem() const {
  if (!postgres_build_) return postgres_build_.error().text;
  if (is_serving_ && is_read_only_) {
    return "transactions are read-only, because this node or a majority has less than "
           "limits.min_free_disk_mb of free disk space";
  }
  if (are_commits_blocked())
    return "commits wait until a majority of the nodes has a copy of the database";
  if (view_.leads && clone_source_term_ == view_.term && problem_.empty()) {
    return "its server becomes the primary when a majority of the nodes has a copy of the database";
  }
  return problem_;
}

// ---- The leader ---------------------------------------------------------------------------------

inline void Keeper::step_as_leader() {
  if (activity_ == Activity::kCopying && copy_method_ == CopyMethod::kCreate &&
      creation_term_ == view_.term)
    return;
  if (!has_copy()) {
    stop();
    if (!may_create_database()) {
      if (transfer_leadership()) return;
      problem_ =
          "this node leads, but has no current copy of the database: start a node that has one";
    } else if (!(now_ms_ < declines_leadership_until_ms_ && transfer_leadership()) &&
               may_start_postgres()) {
      make_copy({CopyMethod::kCreate});
    }
    return;
  }
  if (activity_ == Activity::kCopying) stop();
  if ((transfer_ && continue_transfer()) || view_.is_stopping) return;
  const bool others_can_serve =
      reports_.has_majority(view_, role_ == CopyRole::kReplica ? 1 : 0, now_ms_);
  if (now_ms_ - primary_wait_start_ms_ > kStallTimeoutMs && !is_serving_ && others_can_serve) {
    if (problem_.empty()) problem_ = "its server takes long to become the primary; see its log";
    declines_leadership_until_ms_ = now_ms_ + kDeclineLeadershipMs;
    transfer_leadership();  // PostgreSQL keeps running, in case no node takes over
  } else if (now_ms_ < declines_leadership_until_ms_ && primary_term_ == Term{} &&
             (others_can_serve || consecutive_failures_ >= kFailuresUntilFailover) &&
             transfer_leadership()) {
    return;
  }
  if (role_ == CopyRole::kPrimary) return run_primary();
  run_replica();
  if (activity_ == Activity::kReplica && next_piece_ == view_.log.next) promote();
}

// Waits for more nodes to have a PostgreSQL standby, which this leader needs before it promotes its
// own standby. At first it only waits, because the nodes' status reports are usually in flight.
// Then it tries to transfer leadership to the old primary, unless that would abort a clone. If
// there is no transfer, it lets the other nodes clone this node's standby.
inline void Keeper::await_replicas() {
  if (clone_source_term_ != view_.term &&
      now_ms_ - primary_wait_start_ms_ < 2 * Reports::kIntervalMs)
    return;
  const auto is_cloning = [](const Report& other) { return other.state == State::kCloning; };
  const auto can_resume = [](const Report& other) { return other.can_resume && other.can_lead; };
  const bool is_needed =
      clone_source_term_ == view_.term && reports_.find(view_, now_ms_, is_cloning) != NodeId{};
  if (!is_needed && transfer_leadership(reports_.find(view_, now_ms_, can_resume))) return;
  clone_source_term_ = view_.term;
  primary_wait_start_ms_ = now_ms_;
}

// Starts a leadership transfer if one was requested or the disk is low, but only when the target
// node could take over at once.
inline void Keeper::plan_transfer() {
  constexpr std::uint64_t kCheckpointTimeoutMs = 12'000;
  const bool needs_disk_space = view_.disk_low && reports_.majority_has_disk_space(view_);
  if (transfer_ || (!view_.transfer_to && !needs_disk_space) || !has_majority()) return;
  NodeId to = view_.transfer_to.value_or(NodeId{});
  if (to == NodeId{}) to = reports_.successor(view_, !view_.transfer_to, now_ms_);
  const Report* next = reports_.of(to, now_ms_);
  if (next == nullptr || next->replica_in != view_.term || !next->can_lead || !next->is_current)
    return;
  transfer_ =
      Transfer{to, view_.term, Transfer::Phase::kCheckpoint, now_ms_ + kCheckpointTimeoutMs};
}

// Advances the leadership transfer. Returns whether PostgreSQL must stay out of service.
inline bool Keeper::continue_transfer() {
  constexpr std::uint64_t kShutdownTimeoutMs = 8'000;
  // How long to wait for the transfer's target to be elected.
  constexpr std::uint64_t kElectionWaitMs = 2'000;
  auto& [to, term, phase, deadline_ms] = *transfer_;
  const bool is_late = now_ms_ >= deadline_ms;
  group_.request_transfer(to);
  if (phase == Transfer::Phase::kCheckpoint && is_serving_) {
    if (!postgres_.checkpoint() && !is_late) return false;
    postgres_.shut_down();
    activity_ = Activity::kShuttingDown;
    is_serving_ = false;
    phase = Transfer::Phase::kShutdown;
    deadline_ms = now_ms_ + kShutdownTimeoutMs;
    return true;
  }
  if (phase == Transfer::Phase::kShutdown) {
    if (activity_ == Activity::kShuttingDown && !is_late) return true;
    stop();
    phase = Transfer::Phase::kElection;
    deadline_ms = now_ms_ + kElectionWaitMs;
  }
  if (phase == Transfer::Phase::kElection && now_ms_ < deadline_ms) return transfer_leadership(to);
  group_.request_transfer(std::nullopt);
  transfer_.reset();
  return false;
}

inline void Keeper::promote() {
  raft::require(view_.leads && role_ == CopyRole::kReplica && next_piece_ == view_.log.next,
                "only the current replica of the leader may be promoted (guarantee 1)");
  const Result<Postgres::Replay> replay = postgres_.replay(view_.log);
  if (!replay) return fail(replay.error());
  if (!replay->is_complete) return postgres_.end_queries();
  if (view_.log.is_established && !has_majority()) return await_replicas();
  if (!save({Copy::Kind::kPrimary, copy_.database, new_random_token(), next_piece_})) return;
  clone_source_term_ = {};
  postgres_.promote();
  activity_ = Activity::kStarting;
  primary_term_ = view_.term;
}

// Starts PostgreSQL as the primary, streams its WAL to the Raft log, and then admits clients.
// Before the start, write_wal() restores any missing WAL from the Raft log. WAL is missing only if
// the disk was reverted to an older state.
inline void Keeper::run_primary() {
  const WalLog& log = view_.log;
  if (may_start_postgres() && write_wal()) {
    postgres_.start(Copy::Kind::kPrimary);
    activity_ = Activity::kStarting;
    primary_term_ = view_.term;
  }
  if (activity_ != Activity::kPrimary) return;
  if ((!wal_feed_ || wal_feed_->is_broken()) && now_ms_ >= next_feed_attempt_ms_) start_wal_feed();
  if (!wal_feed_ || !log.has(copy_.timeline) || (!is_serving_ && log.end < min_lsn_to_serve_))
    return;
  if (!std::exchange(is_serving_, true)) clear_failures();
  next_piece_ = log.next;
  save_progress();
  if (!is_serving_) return;
  maintain_log();
  plan_transfer();
}

inline void Keeper::start_wal_feed() {
  constexpr std::uint64_t kRetryMs = 100;
  const WalLog& log = view_.log;
  const Result<Postgres::PrimaryWalState> origin = postgres_.origin();
  if (!origin) return fail(origin.error());
  Piece first{log.next, copy_.timeline, origin->timeline, log.end};
  if (!log.has(copy_.timeline) && copy_.database == log.database.token) {
    first.offset = origin->fork;
    first.beginning = {log.database, origin->parent, origin->history};
  } else if (!log.has(copy_.timeline)) {
    first.offset = origin->checkpoint;
    first.beginning =
        TimelineStart{Database{copy_.database, postgres_build_->major, postgres_build_->platform}};
  }
  const bool is_new_database = copy_.database != log.database.token;
  const bool continues = first.beginning ? is_new_database || origin->parent != 0
                                         : origin->timeline == log.current().number;
  if (!continues || !log.accepts(first) || origin->flushed < first.offset) {
    is_data_damaged_ = true;
    return fail({"the WAL of this node's server does not continue the log, so it needs a clone"});
  }
  wal_feed_ = std::make_shared<WalFeed>(group_, primary_term_, std::move(first));
  next_feed_attempt_ms_ = now_ms_ + kRetryMs;
  min_lsn_to_serve_ = origin->flushed;
  postgres_.stream(wal_feed_);
}

inline void Keeper::maintain_log() {
  raft::require(view_.leads && primary_term_ == view_.term && view_.log.has(copy_.timeline),
                "a primary serves outside of its term (guarantee 2)");
  raft::require(copy_.kind == Copy::Kind::kPrimary,
                "a primary serves without its record (guarantee 3)");
  const WalLog& log = view_.log;
  is_read_only_ = view_.disk_low || !reports_.majority_has_disk_space(view_);
  postgres_.set_read_only(is_read_only_);
  const auto count_replicas = [&] {
    group_.set_replicas(
        primary_term_,
        reports_.replicas(view_, std::max(log.first, proposed_trim_point_), now_ms_));
  };
  count_replicas();
  if (now_ms_ < next_log_maintenance_ms_) return;
  Entry entry;
  if (log.is_established) {
    // Limit the WAL pieces that one log entry deletes, so that the entry is applied quickly.
    constexpr std::uint64_t kMaxPiecesPerTrim = 20'000;
    entry.trim_before = std::min({reports_.trim_point(view_, options_.max_kept_bytes, now_ms_),
                                  log.first + kMaxPiecesPerTrim, copy_.next_piece});
  } else if (reports_.synced_by_majority(view_, now_ms_)) {
    entry.establishes = log.database.token;
  }
  if (entry.trim_before <= log.first && entry.establishes == 0) return;
  next_log_maintenance_ms_ = now_ms_ + kSaveIntervalMs;
  proposed_trim_point_ = std::max(proposed_trim_point_, entry.trim_before);
  count_replicas();
  group_.propose(primary_term_, encode(entry), [](bool) {});
}

// ---- The other nodes ----------------------------------------------------------------------------

inline void Keeper::step_as_follower() {
  if (activity_ == Activity::kCopying) {
    if (copy_method_ == CopyMethod::kCreate) stop();
    return;
  }
  const Report* leader = view_.leader == view_.self ? nullptr : reports_.of(view_.leader, now_ms_);
  const bool from_replica = leader != nullptr && leader->source_in == view_.term;
  const bool can_copy = leader != nullptr && (from_replica || leader->primary_in == view_.term) &&
                        leader->timeline == view_.log.current().token;
  const bool is_useless =
      role_ == CopyRole::kNone || role_ == CopyRole::kDeposed || (has_copy() && is_data_damaged_);
  if (can_copy && (is_useless || (role_ == CopyRole::kReplica && wants_clone_))) {
    stop();
    if (!may_start_postgres()) return;
    const bool rewinds =
        role_ == CopyRole::kDeposed && !wants_clone_ && !is_data_damaged_ && !from_replica;
    return make_copy({rewinds ? CopyMethod::kRewind : CopyMethod::kClone, view_.log.current(),
                      from_replica,
                      is_useless && !from_replica && reports_.has_majority(view_, 1, now_ms_)});
  }
  role_ == CopyRole::kReplica ? run_replica() : stop();
}

// Writes new WAL to pg_wal, and runs PostgreSQL as a standby. PostgreSQL starts only after all
// missing WAL is written, because after a crash the tables may be ahead of the WAL files.
inline void Keeper::run_replica() {
  if (now_ms_ < retry_at_ms_) return;
  if (write_wal() && may_start_postgres()) {
    postgres_.start(Copy::Kind::kReplica);
    activity_ = Activity::kStarting;
  }
  save_progress();
  if (activity_ != Activity::kReplica) last_replay_progress_ms_ = now_ms_;
  if (activity_ == Activity::kReplica && now_ms_ >= next_replay_check_ms_) check_replay();
}

inline void Keeper::check_replay() {
  next_replay_check_ms_ = now_ms_ + (has_caught_up_ ? kSaveIntervalMs : kSaveIntervalMs / 10);
  const Result<Postgres::Replay> replay = postgres_.replay(view_.log);
  if (!replay) return fail(replay.error());
  const bool has_moved = std::exchange(replayed_lsn_, replay->position) != replay->position;
  lag_bytes_ = replay->is_complete ? 0 : view_.log.end - replayed_lsn_;
  const Report* primary = reports_.primary_report(view_, now_ms_);
  has_caught_up_ =
      has_caught_up_ || (primary != nullptr && replayed_lsn_ + kSegmentBytes >= primary->position);
  if (has_moved || replay->is_complete) clear_failures();
  if (has_moved || replay->is_complete || !replay->is_waiting || has_wal_to_write_)
    last_replay_progress_ms_ = now_ms_;
  if (now_ms_ - last_replay_progress_ms_ < kStallTimeoutMs) return;
  is_data_damaged_ = true;
  fail({"this node's server does not replay its WAL files, so it needs a clone"});
}

// ---- Files --------------------------------------------------------------------------------------

inline void Keeper::make_copy(const Postgres::CopyPlan& plan) {
  copy_method_ = plan.method;
  pending_copy_metadata_ = {Copy::Kind::kReplica, view_.log.database.token, 0, view_.log.next};
  if (copy_method_ == CopyMethod::kCreate) {
    pending_copy_metadata_ = {Copy::Kind::kPrimary, new_random_token(), new_random_token(),
                              view_.log.next};
    creation_term_ = view_.term;
  }
  postgres_.make_copy(plan);
  activity_ = Activity::kCopying;
  replayed_lsn_ = 0;
}

// Installs a newly made copy of the database, which contains the WAL up to `copied_to_lsn`. Fails if
// the Raft log has meanwhile dropped WAL that the copy lacks.
inline void Keeper::install_database_copy(Lsn copied_to_lsn) {
  const WalLog& log = view_.log;
  if (copy_method_ != CopyMethod::kCreate && pending_copy_metadata_.next_piece < log.first) {
    const bool is_covered = log.start <= copied_to_lsn && log.current().begins_at < log.start;
    if (!is_covered) return fail({"the primary has written WAL faster than this node could copy"});
    pending_copy_metadata_.next_piece = log.first;
  }
  const Result<void> installed = postgres_.install_copy(pending_copy_metadata_);
  copy_ = postgres_.load();
  next_piece_ = copy_.next_piece;
  if (!installed) return fail(installed.error());
  wants_clone_ = false;
  clear_failures();
}

// Copies the next batch of WAL from the Raft log to pg_wal. Returns whether pg_wal has caught up.
inline bool Keeper::write_wal() {
  if (next_piece_ >= view_.log.next) return true;
  const Result<std::vector<Piece>> pieces = group_.read(next_piece_);
  Result<void> written = pieces ? Result<void>() : pieces.error();
  for (std::size_t i = 0; written && i < pieces->size() && next_piece_ < view_.log.next; ++i) {
    written = postgres_.write((*pieces)[i]);
    if (written) ++next_piece_;
  }
  if (!written) fail(written.error());
  has_wal_to_write_ = written && next_piece_ < view_.log.next;
  return next_piece_ == view_.log.next;
}

// Syncs the WAL files and stores the metadata `copy`. On failure, returns false and resets
// next_piece_ so that the unsynced WAL is written again: a failed fsync may lose data even if the
// next one succeeds.
inline bool Keeper::save(const Copy& copy) {
  const Result<void> saved = postgres_.save(copy);
  if (saved) copy_ = copy;
  if (!saved) fail(saved.error());
  next_piece_ = copy_.next_piece;
  return static_cast<bool>(saved);
}

inline void Keeper::save_progress() {
  if (next_piece_ == copy_.next_piece || now_ms_ < next_progress_save_ms_) return;
  next_progress_save_ms_ = now_ms_ + kSaveIntervalMs;
  (void)save({copy_.kind, copy_.database, copy_.timeline, next_piece_});
}

}  // namespace seshat::sql

#endif  // SESHAT_SQL_KEEPER_HPP
