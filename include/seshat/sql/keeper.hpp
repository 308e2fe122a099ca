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
// 4. A copy is replaced only while a primary serves, or while no client has used the database.
// 5. Clients are admitted, and pieces are deleted, only if a majority has a copy.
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

class Keeper {
 public:
  struct Options {
    std::function<std::uint64_t()> random;
    std::uint64_t max_kept_bytes = 512 << 20;  // see Reports::trim_point
  };

  Keeper(Group& group, Postgres& postgres, Options options)
      : group_(group),
        postgres_(postgres),
        options_(std::move(options)),
        copy_(postgres.load()),
        next_piece_(copy_.next_piece) {}

  // Call it when the view has changed, and every few milliseconds while is_busy().
  void step(std::uint64_t now_ms);
  [[nodiscard]] bool is_busy() const {
    return (activity_ != Activity::kStopped && activity_ != Activity::kReplica && !is_serving_) ||
           (view_.leads && !is_serving_ && problem_.empty()) || is_writing_;
  }

  // Of the other nodes.
  [[nodiscard]] Reports& reports() { return reports_; }
  // For the other nodes.
  [[nodiscard]] Report report() const;
  [[nodiscard]] const View& view() const { return view_; }
  [[nodiscard]] std::uint64_t failures() const { return all_failures_; }
  // Replaces the copy of a replica as soon as a primary serves.
  void ask_for_clone() { wants_clone_ = true; }

 private:
  using Activity = Postgres::Activity;
  using Method = Postgres::Method;

  static constexpr std::uint64_t kSaveIntervalMs = 500;
  static constexpr std::uint64_t kHandOverIntervalMs = 250;
  static constexpr std::uint64_t kDeclineMs = 5'000;  // after a failure, others should lead
  static constexpr std::uint64_t kStuckMs = 30'000;
  static constexpr std::uint64_t kFailuresUntilClone = 5;

  [[nodiscard]] bool has_copy() const {
    return standing_ == Standing::kReplica || standing_ == Standing::kPrimary;
  }
  [[nodiscard]] bool may_start() const {
    return activity_ == Activity::kStopped && now_ms_ >= retry_at_ms_;
  }
  [[nodiscard]] Token new_token() const { return options_.random() | 1; }

  void notice(const Postgres::Status& status);
  void lead();
  void follow();
  void run_replica();
  void promote();
  void run_primary();
  void begin_feed();
  void tend_log();
  void watch_replay();
  void make_copy(Method method);
  void adopt_copy(Lsn copied_to);
  [[nodiscard]] bool write_wal();
  [[nodiscard]] bool save(const Copy& copy);
  void save_progress();

  // Returns whether there is a node to hand over to.
  bool give_way(bool needs_room = false) {
    const NodeId to = reports_.successor(view_, needs_room, now_ms_);
    if (to != NodeId{} && now_ms_ >= hand_over_at_ms_) {
      hand_over_at_ms_ = now_ms_ + kHandOverIntervalMs;
      group_.hand_over(to);
    }
    return to != NodeId{};
  }
  void stop() {
    if (feed_) feed_->break_off();
    feed_.reset();
    is_serving_ = false;
    primary_in_ = {};
    if (activity_ == Activity::kStopped || activity_ == Activity::kStopping) return;
    postgres_.stop();
    activity_ = Activity::kStopping;
  }
  void fail(const Error& error) {
    stop();
    problem_ = error.text;
    ++all_failures_;
    retry_at_ms_ = now_ms_ + (std::uint64_t{50} << std::min<std::uint64_t>(failures_++, 7));
    declines_until_ms_ = now_ms_ + kDeclineMs;
  }
  void succeed() {
    problem_.clear();
    failures_ = 0;
    declines_until_ms_ = 0;
  }

  Group& group_;
  Postgres& postgres_;
  const Options options_;
  Reports reports_;

  // As of this step
  std::uint64_t now_ms_ = 0;
  View view_;
  Result<Database> own_ = Database{};  // see Postgres::check
  Activity activity_ = Activity::kStopped;
  Standing standing_ = Standing::kUnknown;
  bool is_writing_ = false;

  Copy copy_;                 // as on disk
  std::uint64_t next_piece_;  // to write
  std::uint64_t save_at_ms_ = 0;

  // While a copy is made
  Method method_ = Method::kClone;
  Copy coming_;
  Term creates_in_;
  bool wants_clone_ = false;
  bool has_tried_clone_ = false;  // as the cure for failures

  // A replica
  Lsn replayed_ = 0;
  std::uint64_t lag_bytes_ = 0;
  std::uint64_t watch_at_ms_ = 0;
  std::uint64_t progress_at_ms_ = 0;

  // A primary
  Term primary_in_;  // 0: the server does not run as one
  std::shared_ptr<WalFeed> feed_;
  std::uint64_t feed_at_ms_ = 0;
  Lsn serves_from_ = 0;
  bool is_serving_ = false;
  bool is_read_only_ = false;
  std::uint64_t tend_at_ms_ = 0;
  std::uint64_t hand_over_at_ms_ = 0;
  std::uint64_t waits_since_ms_ = 0;  // as the leader, for a server that serves

  std::string problem_;
  std::uint64_t failures_ = 0;  // in a row
  std::uint64_t all_failures_ = 0;
  std::uint64_t retry_at_ms_ = 0;
  std::uint64_t declines_until_ms_ = 0;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline void Keeper::step(std::uint64_t now_ms) {
  now_ms_ = now_ms;
  view_ = group_.view();
  is_writing_ = false;
  own_ = postgres_.check(view_.log.database);
  notice(postgres_.poll());
  standing_ = own_ ? standing_of(copy_, view_.log) : Standing::kUnknown;
  if (primary_in_ != Term{} && (!view_.leads || view_.term != primary_in_)) stop();
  if (!view_.leads || is_serving_ || waits_since_ms_ == 0) waits_since_ms_ = now_ms_;
  if (!own_) {
    stop();
    if (view_.leads) give_way();
  } else {
    view_.leads ? lead() : follow();
    standing_ = standing_of(copy_, view_.log);
  }
  group_.set_has_copy(has_copy());
  reports_.heard(view_.self, report(), now_ms_);
}

inline void Keeper::notice(const Postgres::Status& status) {
  activity_ = status.activity;
  if (status.failure) fail(*status.failure);
  if (status.copied_to) adopt_copy(*status.copied_to);
  if (activity_ == Activity::kStopped && copy_.kind == Copy::Kind::kPrimary &&
      postgres_.is_still_replica()) {
    (void)save({Copy::Kind::kReplica, copy_.database, 0, copy_.next_piece});
  }
}

inline Report Keeper::report() const {
  Report report;
  if (!own_) {
    report.state = State::kUnusable;
  } else if (activity_ == Activity::kCopying) {
    constexpr std::array kStates = {State::kCreating, State::kCloning, State::kRewinding};
    report.state = kStates.at(static_cast<std::size_t>(method_));
  } else if (is_serving_) {
    report.state = State::kPrimary;
  } else if (activity_ == Activity::kReplica) {
    report.state = State::kReplica;
  } else if (activity_ == Activity::kStarting || activity_ == Activity::kPrimary) {
    report.state = State::kStarting;
  }
  report.problem = own_ ? problem_ : own_.error().text;
  if (is_serving_ && is_read_only_) {
    report.problem =
        "transactions are read-only, because this node or a majority has less than "
        "limits.min_free_disk_mb of free disk space";
  }
  if (has_copy()) report.database = copy_.database;
  report.needs_from = Report::kNeedsNothing;
  if (has_copy() || (own_ && standing_ == Standing::kUnknown)) report.needs_from = copy_.next_piece;
  if (activity_ == Activity::kCopying) report.needs_from = coming_.next_piece;
  report.can_lead =
      own_ && (has_copy() || !view_.log.is_established) && now_ms_ >= declines_until_ms_;
  report.disk_low = view_.disk_low;
  report.position = is_serving_ ? view_.log.end : replayed_;
  report.lag_bytes = activity_ == Activity::kReplica ? lag_bytes_ : 0;
  if (!is_serving_) return report;
  report.primary_in = primary_in_;
  report.timeline = copy_.timeline;
  report.admits_clients = view_.log.is_established;
  return report;
}

// ---- The leader ---------------------------------------------------------------------------------

inline void Keeper::lead() {
  if (activity_ == Activity::kCopying && method_ == Method::kCreate && creates_in_ == view_.term)
    return;
  if (!has_copy()) {
    stop();
    if (view_.log.is_established) {
      if (give_way()) return;
      problem_ =
          "this node leads, but has no current copy of the database: start a node that has one";
    } else if (!(now_ms_ < declines_until_ms_ && give_way()) && may_start()) {
      make_copy(Method::kCreate);
    }
    return;
  }
  if (now_ms_ - waits_since_ms_ > kStuckMs && !is_serving_) {
    if (problem_.empty()) problem_ = "its server takes long to become the primary; see its log";
    declines_until_ms_ = now_ms_ + kDeclineMs;
    give_way();  // the server continues, in case there is no other one
  } else if (now_ms_ < declines_until_ms_ && primary_in_ == Term{} && give_way()) {
    return;
  }
  if (standing_ == Standing::kPrimary) return run_primary();
  run_replica();
  if (activity_ == Activity::kReplica && next_piece_ == view_.log.next) promote();
}

inline void Keeper::promote() {
  const Result<Postgres::Replay> replay = postgres_.replay(view_.log);
  if (!replay) return fail(replay.error());
  if (!replay->is_complete) return;
  if (!save({Copy::Kind::kPrimary, copy_.database, new_token(), next_piece_})) return;
  postgres_.promote();
  activity_ = Activity::kStarting;
  primary_in_ = view_.term;
}

// The files of a primary have all its WAL, unless the disk has returned from the past.
inline void Keeper::run_primary() {
  const WalLog& log = view_.log;
  if (may_start() && write_wal()) {
    postgres_.start(Copy::Kind::kPrimary);
    activity_ = Activity::kStarting;
    primary_in_ = view_.term;
  }
  if (activity_ != Activity::kPrimary) return;
  if ((!feed_ || feed_->is_broken()) && now_ms_ >= feed_at_ms_) begin_feed();
  if (!feed_ || !log.has(copy_.timeline) || (!is_serving_ && log.end < serves_from_)) return;
  if (!std::exchange(is_serving_, true)) succeed();
  next_piece_ = log.next;
  save_progress();
  if (is_serving_) tend_log();
}

inline void Keeper::begin_feed() {
  constexpr std::uint64_t kRetryMs = 100;
  const WalLog& log = view_.log;
  const Result<Postgres::Origin> origin = postgres_.origin();
  if (!origin) return fail(origin.error());
  Piece first{log.next, copy_.timeline, origin->timeline, log.end};
  if (!log.has(copy_.timeline) && copy_.database == log.database.token) {
    first.offset = origin->fork;
    first.beginning = {log.database, origin->parent, origin->history};
  } else if (!log.has(copy_.timeline)) {
    first.offset = origin->checkpoint;
    first.beginning = Beginning{Database{copy_.database, own_->major, own_->platform}};
  }
  const bool is_new_database = copy_.database != log.database.token;
  const bool continues = first.beginning ? is_new_database || origin->parent != 0
                                         : origin->timeline == log.current().number;
  if (!continues || !log.accepts(first) || origin->flushed < first.offset) {
    wants_clone_ = true;
    return fail({"the WAL of this node's server does not continue the log, so it needs a clone"});
  }
  feed_ = std::make_shared<WalFeed>(group_, primary_in_, std::move(first));
  feed_at_ms_ = now_ms_ + kRetryMs;
  serves_from_ = origin->flushed;
  postgres_.stream(feed_);
}

inline void Keeper::tend_log() {
  const WalLog& log = view_.log;
  is_read_only_ = view_.disk_low || !reports_.majority_has_room(view_);
  postgres_.set_read_only(is_read_only_);
  if (view_.disk_low && reports_.majority_has_room(view_)) give_way(true);
  if (now_ms_ < tend_at_ms_) return;
  Entry entry;
  if (log.is_established) {
    constexpr std::uint64_t kMostPieces = 20'000;  // so that one entry is applied quickly
    entry.trim_before = std::min({reports_.trim_point(view_, options_.max_kept_bytes, now_ms_),
                                  log.first + kMostPieces, copy_.next_piece});
  } else if (reports_.synced_by_majority(view_, now_ms_)) {
    entry.establishes = log.database.token;
  }
  if (entry.trim_before <= log.first && entry.establishes == 0) return;
  tend_at_ms_ = now_ms_ + kSaveIntervalMs;
  group_.propose(primary_in_, encode(entry), [](bool) {});
}

// ---- The other nodes ----------------------------------------------------------------------------

inline void Keeper::follow() {
  if (activity_ == Activity::kCopying) {
    if (method_ == Method::kCreate) stop();
    return;
  }
  const Report* primary = reports_.of_primary(view_, now_ms_);
  const bool can_copy = primary != nullptr && view_.leader != view_.self &&
                        primary->timeline == view_.log.current().token;
  const bool may_be_damaged = failures_ >= kFailuresUntilClone && !has_tried_clone_ && has_copy();
  const bool needs_copy = standing_ == Standing::kNone || standing_ == Standing::kDeposed ||
                          (standing_ == Standing::kReplica && (wants_clone_ || may_be_damaged));
  if (needs_copy && can_copy && !view_.disk_low) {
    stop();
    if (!may_start()) return;
    has_tried_clone_ = has_tried_clone_ || may_be_damaged;
    const bool rewinds = standing_ == Standing::kDeposed && !wants_clone_;
    return make_copy(rewinds ? Method::kRewind : Method::kClone);
  }
  if (needs_copy && view_.disk_low) {
    problem_ =
        "this node needs a new copy of the database, but has less than "
        "limits.min_free_disk_mb of free disk space";
  }
  standing_ == Standing::kReplica ? run_replica() : stop();
}

// After a crash, the missing WAL is written first: the tables may be ahead of the WAL files.
inline void Keeper::run_replica() {
  if (now_ms_ < retry_at_ms_) return;
  if (write_wal() && may_start()) {
    postgres_.start(Copy::Kind::kReplica);
    activity_ = Activity::kStarting;
  }
  save_progress();
  if (activity_ != Activity::kReplica) progress_at_ms_ = now_ms_;
  if (activity_ == Activity::kReplica && now_ms_ >= watch_at_ms_) watch_replay();
}

inline void Keeper::watch_replay() {
  watch_at_ms_ = now_ms_ + kSaveIntervalMs;
  const Result<Postgres::Replay> replay = postgres_.replay(view_.log);
  if (!replay) return fail(replay.error());
  const bool has_moved = std::exchange(replayed_, replay->position) != replay->position;
  lag_bytes_ = replay->is_complete ? 0 : view_.log.end - replayed_;
  if (has_moved || replay->is_complete) succeed();
  if (has_moved || replay->is_complete || !replay->is_waiting || is_writing_)
    progress_at_ms_ = now_ms_;
  if (now_ms_ - progress_at_ms_ < kStuckMs) return;
  wants_clone_ = true;
  fail({"this node's server does not replay its WAL files, so it needs a clone"});
}

// ---- Files --------------------------------------------------------------------------------------

inline void Keeper::make_copy(Method method) {
  if (!save({})) return;
  method_ = method;
  coming_ = {Copy::Kind::kReplica, view_.log.database.token, 0, view_.log.next};
  if (method == Method::kCreate) {
    coming_ = {Copy::Kind::kPrimary, new_token(), new_token(), view_.log.next};
    creates_in_ = view_.term;
  }
  postgres_.make_copy(method, view_.log.current().number);
  activity_ = Activity::kCopying;
  replayed_ = 0;
}

// While a large database was copied, pieces may have been deleted that the copy contains anyway.
inline void Keeper::adopt_copy(Lsn copied_to) {
  const WalLog& log = view_.log;
  if (method_ != Method::kCreate && coming_.next_piece < log.first) {
    const bool is_covered = log.start <= copied_to && log.current().begins_at < log.start;
    if (!is_covered) return fail({"the primary has written WAL faster than this node could copy"});
    coming_.next_piece = log.first;
  }
  if (!save(coming_)) return;
  wants_clone_ = false;
  succeed();
}

// Returns whether the files have all pieces of the log now.
inline bool Keeper::write_wal() {
  if (next_piece_ >= view_.log.next) return true;
  const Result<std::vector<Piece>> pieces = group_.read(next_piece_);
  Result<void> written = pieces ? Result<void>() : pieces.error();
  for (std::size_t i = 0; written && i < pieces->size() && next_piece_ < view_.log.next; ++i) {
    written = postgres_.write((*pieces)[i]);
    if (written) ++next_piece_;
  }
  if (!written) fail(written.error());
  is_writing_ = written && next_piece_ < view_.log.next;
  return next_piece_ == view_.log.next;
}

// After a failed sync, what was written may be lost, although the next sync succeeds.
inline bool Keeper::save(const Copy& copy) {
  const Result<void> saved = postgres_.save(copy);
  if (saved) copy_ = copy;
  if (!saved) fail(saved.error());
  next_piece_ = copy_.next_piece;
  return static_cast<bool>(saved);
}

inline void Keeper::save_progress() {
  if (next_piece_ == copy_.next_piece || now_ms_ < save_at_ms_) return;
  save_at_ms_ = now_ms_ + kSaveIntervalMs;
  (void)save({copy_.kind, copy_.database, copy_.timeline, next_piece_});
}

}  // namespace seshat::sql

#endif  // SESHAT_SQL_KEEPER_HPP
