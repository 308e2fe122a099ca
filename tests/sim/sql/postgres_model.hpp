// A model of PostgreSQL behind sql/postgres.hpp.
//
// The WAL is a text of records with 8 characters each; a zero was never written. The tables are the
// records that were applied to them. A server whose tables contradict its WAL is corrupt.
#ifndef SESHAT_TESTS_SIM_SQL_POSTGRES_MODEL_HPP
#define SESHAT_TESTS_SIM_SQL_POSTGRES_MODEL_HPP

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <random>
#include <stdexcept>
#include <string>
#include <utility>

#include "seshat/add_ons/sql/postgres.hpp"
#include "seshat/base/bytes.hpp"

namespace seshat::sql_sim {

using sql::Lsn;

inline constexpr std::size_t kRecordBytes = 8;

struct Violation : std::runtime_error {
  using runtime_error::runtime_error;
};

// What all parts of a run share.
struct World {
  std::mt19937_64 random;
  std::uint64_t now_ms = 1;
  std::uint64_t records = 0;

  std::uint64_t below(std::uint64_t limit) { return random() % limit; }
  bool one_in(std::uint64_t count) { return below(count) == 0; }
  // No two are equal.
  std::string record(char type) {
    std::string text(1, type);
    append_hex(text, ++records, kRecordBytes - 1);
    return text;
  }
};

class PostgresModel final : public sql::Postgres {
 public:
  // `find_primary`: the server that a tunnel would reach now; null: none.
  // `log`: as this node has applied it.
  PostgresModel(World& world, std::function<PostgresModel*()> find_primary,
                std::function<sql::WalMetadata()> log)
      : world_(world), find_primary_(std::move(find_primary)), log_(std::move(log)) {}

  // ---- for the simulation
  [[nodiscard]] LifecycleState activity() const { return activity_; }
  [[nodiscard]] const std::string& tables() const { return files_.tables; }
  // Of a primary: what its clients see.
  [[nodiscard]] std::string_view visible() const {
    return std::string_view(files_.tables).substr(0, visible_to_ - visible_to_ % kRecordBytes);
  }
  // Returns the end of the record. A primary syncs its WAL before it streams it.
  Lsn append(char type) {
    const std::string record = world_.record(type);
    files_.tables += record;
    wal() += record;
    synced_wal_[timeline()] = wal();
    return wal().size();
  }
  // Whether these files, with the pieces that `log` keeps, give the whole database.
  [[nodiscard]] bool can_rebuild(const sql::WalMetadata& log) const {
    sql::LocalCopyMetadata copy = copy_;
    if (copy.kind == sql::LocalCopyMetadata::Kind::kPrimary && files_.is_replica)
      copy.kind = sql::LocalCopyMetadata::Kind::kReplica;
    const sql::CopyRole standing = eligible_role(copy, log);
    return !files_.tables.empty() &&
           (standing == sql::CopyRole::kReplica || standing == sql::CopyRole::kPrimary);
  }
  // The end of the last commit that a feed has acknowledged since the last call; 0: none.
  [[nodiscard]] Lsn take_acknowledged() { return std::exchange(acknowledged_, 0); }
  void lose_files() {
    files_ = {};
    synced_wal_ = {};
    copy_ = {};
  }
  void crash() {
    cause_ = world_.one_in(2) ? FailureCause::kBackendCrash : FailureCause::kOther;
    if (activity_ != LifecycleState::kStopped && activity_ != LifecycleState::kStopping)
      fail("it has crashed");
  }
  void end_with_node(bool loses_power) {
    stop_immediately();
    activity_ = LifecycleState::kStopped;
    status_ = {};
    if (loses_power) files_.wal = synced_wal_;
  }
  void tick();

  // ---- sql::Postgres
  Result<sql::DatabaseIdentity> check_compatibility(
      const sql::DatabaseIdentity& /*database*/) override {
    return sql::DatabaseIdentity{};
  }
  Status poll() override {
    return activity_ == LifecycleState::kStopped ? std::exchange(status_, {}) : Status{activity_};
  }
  FailureCause failure_cause() override { return cause_; }
  bool is_disk_low() override { return false; }
  // As in the real server, the metadata counts only while its files exist.
  sql::LocalCopyMetadata load_copy_metadata() override {
    return files_.tables.empty() ? sql::LocalCopyMetadata{} : copy_;
  }
  Result<void> save_copy_metadata(const sql::LocalCopyMetadata& copy) override {
    synced_wal_ = files_.wal;
    copy_ = copy;
    return {};
  }
  Result<void> write_wal(const sql::WalPiece& piece) override {
    if (piece.timeline_start && piece.timeline_start->parent_timeline != 0 &&
        !files_.forks.contains(piece.timeline_number)) {
      files_.forks[piece.timeline_number] = {piece.timeline_start->parent_timeline,
                                             piece.start_lsn};
      files_.wal[piece.timeline_number] =
          files_.wal[piece.timeline_start->parent_timeline].substr(0, piece.start_lsn);
      synced_wal_[piece.timeline_number] = files_.wal[piece.timeline_number];
    }
    std::string& file = files_.wal[piece.timeline_number];
    file.resize(std::max<std::size_t>(file.size(), piece.end_lsn()));
    file.replace(piece.start_lsn, piece.bytes.size(), piece.bytes);
    return {};
  }
  bool is_still_standby() override { return files_.is_replica; }
  void begin_database_copy(const CopyPlan& plan) override {
    plan_ = plan;
    source_ = nullptr;
    if (plan.may_delete_old_data_dir && world_.one_in(4)) files_ = {};
    begin(LifecycleState::kCopying, 1200);
  }
  Result<void> install_database_copy(const sql::LocalCopyMetadata& copy) override {
    files_ = next_;
    return save_copy_metadata(copy);
  }
  void try_demote_to_standby(const sql::WalMetadata& log) override {
    files_.is_replica = log.end_lsn >= wal().size();
  }
  void terminate_sessions() override {}
  bool start_or_poll_checkpoint() override { return world_.one_in(10); }
  void shut_down_cleanly() override {
    append('x');
    begin(LifecycleState::kShuttingDown, 50);
  }
  void start(sql::LocalCopyMetadata::Kind as) override {
    if ((as == sql::LocalCopyMetadata::Kind::kReplica) != files_.is_replica) {
      throw Violation("a server was started in another role than its files have");
    }
    begin(LifecycleState::kStarting, 100);
  }
  Result<ReplayProgress> replay_progress(const sql::WalMetadata& log) override {
    const Lsn position = files_.tables.size();
    return ReplayProgress{position, true, position + kRecordBytes > log.end_lsn};
  }
  void promote() override {
    begin(LifecycleState::kStarting, 100);
    is_promoting_ = true;
  }
  Result<PrimaryWalState> primary_wal_state() override {
    const auto [parent, fork] = files_.forks.rbegin()->second;
    return PrimaryWalState{timeline(), parent, fork, {}, 0, wal().size()};
  }
  void stream_wal(std::shared_ptr<sql::WalFeed> feed) override {
    feed_ = std::move(feed);
    sent_to_ = feed_->first_piece().start_lsn;
    feed_->set_acknowledge_callback([this](Lsn safe) {
      acknowledged_ = safe;
      visible_to_ = std::max(visible_to_, safe);
    });
  }
  void set_read_only(bool /*is_read_only*/) override {}
  void stop_immediately() override {
    if (feed_) feed_->mark_broken();
    feed_.reset();
    is_promoting_ = false;
    begin(LifecycleState::kStopping, 30);
  }

 private:
  struct Files {
    std::map<std::uint32_t, std::pair<std::uint32_t, Lsn>> forks = {{1, {}}};  // parent, position
    std::map<std::uint32_t, std::string> wal;  // by timeline, each from position 0 on
    std::string tables;
    bool is_replica = false;
  };

  [[nodiscard]] std::uint32_t timeline() const { return files_.forks.rbegin()->first; }
  [[nodiscard]] std::string& wal() { return files_.wal[timeline()]; }
  void begin(LifecycleState activity, std::uint64_t longest_ms) {
    activity_ = activity;
    due_ms_ = world_.now_ms + world_.below(longest_ms);
    ++runs_;
  }
  void fail(std::string why) {
    stop_immediately();
    status_.failure = Error{std::move(why)};
  }
  // The records that can be replayed.
  [[nodiscard]] std::string_view valid_wal() {
    const std::string_view written = std::string_view(wal()).substr(0, wal().find('\0'));
    const std::string_view whole =
        written.substr(0, written.size() - written.size() % kRecordBytes);
    if (!whole.starts_with(files_.tables) && !std::string_view(files_.tables).starts_with(whole)) {
      throw Violation("the tables of a server contradict its WAL");
    }
    return whole;
  }
  void finish_start();
  void finish_copy();
  [[nodiscard]] Lsn divergence_from(const Files& source) const;

  World& world_;
  const std::function<PostgresModel*()> find_primary_;
  const std::function<sql::WalMetadata()> log_;
  Files files_;
  Files next_;  // the copy that is being made
  std::map<std::uint32_t, std::string> synced_wal_;
  sql::LocalCopyMetadata copy_;

  LifecycleState activity_ = LifecycleState::kStopped;
  Status status_;
  std::uint64_t due_ms_ = 0;
  std::uint64_t runs_ = 0;  // changes with the activity
  bool is_promoting_ = false;
  std::shared_ptr<sql::WalFeed> feed_;
  Lsn sent_to_ = 0;
  Lsn visible_to_ = 0;

  Lsn acknowledged_ = 0;
  FailureCause cause_ = FailureCause::kOther;

  CopyPlan plan_;
  PostgresModel* source_ = nullptr;  // its files were copied, and it has to commit once more
  std::uint64_t source_runs_ = 0;
  Lsn source_commit_ = 0;
};

inline void PostgresModel::tick() {
  const bool is_due = world_.now_ms >= due_ms_;
  if (activity_ == LifecycleState::kStopping && is_due) activity_ = LifecycleState::kStopped;
  if (activity_ == LifecycleState::kStarting && is_due) return finish_start();
  if (activity_ == LifecycleState::kCopying && is_due) return finish_copy();
  if (activity_ == LifecycleState::kReplica && world_.one_in(8)) {
    const std::string_view replayed =
        valid_wal().substr(0, files_.tables.size() + kRecordBytes * world_.below(40));
    if (replayed.size() > files_.tables.size()) files_.tables = replayed;
  }
  const bool is_shutting_down = activity_ == LifecycleState::kShuttingDown;
  if (is_shutting_down && is_due && visible_to_ == wal().size())
    activity_ = LifecycleState::kStopped;
  if ((activity_ != LifecycleState::kPrimary && !is_shutting_down) || !feed_ ||
      sent_to_ >= wal().size() || !feed_->wait_for_capacity({}))
    return;
  // Only the first piece of a timeline is sure to end with a record.
  const bool is_first = feed_->first_piece().timeline_start.has_value();
  const std::string piece =
      wal().substr(sent_to_, is_first ? std::string::npos : 1 + world_.below(3 * kRecordBytes));
  sent_to_ += piece.size();
  feed_->propose_wal(piece);
}

// A promoted server replays no more. A primary that restarts shows all that it has.
inline void PostgresModel::finish_start() {
  if (valid_wal().size() < files_.tables.size()) return;  // it waits for WAL
  activity_ =
      files_.is_replica && !is_promoting_ ? LifecycleState::kReplica : LifecycleState::kPrimary;
  if (std::exchange(is_promoting_, false)) {
    const std::uint32_t parent = timeline();
    files_.forks[parent + 1] = {parent, files_.tables.size()};
    wal() = files_.tables;
    files_.is_replica = false;
  }
  if (activity_ != LifecycleState::kPrimary) return;
  files_.tables = valid_wal();
  visible_to_ = append('s');
}

inline void PostgresModel::finish_copy() {
  if (plan_.method == CopyMethod::kCreate) {
    next_ = {};
    next_.wal[1] = next_.tables = world_.record('c');
  } else if (source_ == nullptr) {
    source_ = find_primary_();
    if (source_ == nullptr || source_->timeline() != plan_.timeline.number ||
        source_->files_.is_replica != plan_.is_source_standby)
      return fail("no primary");
    const Lsn kept = plan_.method == CopyMethod::kRewind ? divergence_from(source_->files_) : 0;
    next_ = source_->files_;
    next_.tables.replace(0, kept, files_.tables.substr(0, kept));
    next_.is_replica = true;
    source_runs_ = source_->runs_;
    source_commit_ = plan_.is_source_standby ? 0 : source_->append('m');
    return;
  } else if (source_->runs_ != source_runs_ || find_primary_() != source_ ||
             log_().current_timeline() != plan_.timeline) {
    return fail("the primary is gone");
  } else if (log_().end_lsn < source_commit_) {
    return;
  }
  status_.copy_end_lsn = next_.wal[next_.forks.rbegin()->first].size();
  activity_ = LifecycleState::kStopped;
}

// As pg_rewind, this believes that timelines with the same number and fork are the same.
inline Lsn PostgresModel::divergence_from(const Files& source) const {
  Lsn end = std::min(files_.tables.size(), source.tables.size());
  const auto [own, theirs] = std::ranges::mismatch(files_.forks, source.forks);
  if (own != files_.forks.end()) end = std::min(end, own->second.second);
  if (theirs != source.forks.end()) end = std::min(end, theirs->second.second);
  return end;
}

}  // namespace seshat::sql_sim

#endif  // SESHAT_TESTS_SIM_SQL_POSTGRES_MODEL_HPP
