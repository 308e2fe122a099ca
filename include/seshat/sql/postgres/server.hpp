// SPDX-License-Identifier: Apache-2.0
// seshat/sql/postgres/server.hpp - the PostgreSQL server of this node. It implements sql/postgres.hpp.
//
// Threads: the keeper's; see sql/postgres.hpp.
#ifndef SESHAT_SQL_POSTGRES_SERVER_HPP
#define SESHAT_SQL_POSTGRES_SERVER_HPP

#include <sys/utsname.h>

#include <atomic>
#include <chrono>
#include <csignal>
#include <cstddef>
#include <cstdint>
#include <future>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>

#include "seshat/base/clock.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/sql/postgres.hpp"
#include "seshat/sql/postgres/connection.hpp"
#include "seshat/sql/postgres/copy_maker.hpp"
#include "seshat/sql/postgres/early_commits.hpp"
#include "seshat/sql/postgres/home.hpp"
#include "seshat/sql/postgres/installation.hpp"
#include "seshat/sql/postgres/log_line.hpp"
#include "seshat/sql/postgres/program.hpp"
#include "seshat/sql/postgres/settings.hpp"
#include "seshat/sql/postgres/wal_files.hpp"
#include "seshat/sql/postgres/wal_stream.hpp"

namespace seshat::postgres {

// Runs and controls the PostgreSQL server of this node.
class Server final : public sql::Postgres {
 public:
  Server(const Config& config, Home& home, const sql::Group& group, EarlyCommits& early_commits,
         Logger logger)
      : config_(config.sql),
        min_free_disk_bytes_(config.limits.min_free_disk_mb << 20),
        home_(home),
        group_(group),
        early_commits_(early_commits),
        logger_(std::move(logger)) {}
  // Stops PostgreSQL, cleanly if possible, so that the next start needs no crash recovery.
  ~Server() override {
    early_commits_.watch(nullptr);
    copy_maker_.reset();
    wal_stream_.reset();
    control_connection_.reset();
    for (const int signal : {SIGINT, SIGQUIT}) {
      if (!program_) return;
      program_->send(signal);
      if (program_->wait(std::chrono::seconds(10))) return;
    }
  }
  Server(const Server&) = delete;
  Server& operator=(const Server&) = delete;

  [[nodiscard]] const Result<Installation>& installation() const { return installation_; }

  // Returns the version and platform of the PostgreSQL installation for `database`, or an error if
  // this node can't run the database.
  [[nodiscard]] Result<sql::Database> check(const sql::Database& database) override;
  // Checks the progress of the PostgreSQL process and of any database copy, and returns the status.
  [[nodiscard]] Status poll() override;
  // Returns why PostgreSQL has failed, according to its log output.
  [[nodiscard]] FailureCause cause() override {
    if (program_) (void)program_->drain_output();
    return failure_cause_;
  }
  [[nodiscard]] bool is_disk_low() override { return home_.free_bytes() < min_free_disk_bytes_; }

  // Returns the stored metadata of the data directory. First swaps in a new data directory, if one
  // is ready.
  [[nodiscard]] sql::Copy load() override {
    if (!swap_in_new_data_dir()) return {};
    const Result<sql::Copy> copy = sql::decode<sql::Copy>(home_.read("copy"));
    return copy && home_.has("data/PG_VERSION") ? *copy : sql::Copy{};
  }
  // Syncs the WAL files, and then durably stores `copy`, the metadata of this node's database
  // files.
  [[nodiscard]] Result<void> save(const sql::Copy& copy) override {
    if (Result<void> synced = wal_files_.sync(); !synced) return synced;
    return home_.write("copy", sql::encode(copy), Home::Sync::kYes);
  }
  [[nodiscard]] Result<void> write(const sql::Piece& piece) override {
    return wal_files_.write(piece);
  }
  // Returns whether the stopped server is still a replica, that is, whether standby.signal exists.
  // A promotion removes that file before writing any WAL.
  [[nodiscard]] bool is_still_replica() override {
    if (!home_.has("data/standby.signal")) return false;
    wal_files_.remove_aborted_timelines();
    return true;
  }

  void make_copy(const CopyPlan& plan) override {
    failure_cause_ = FailureCause::kOther;
    if (Result<void> finished = swap_in_new_data_dir(); !finished) return fail(finished.error());
    copy_maker_.emplace(CopyMaker::Environment{config_, home_, *installation_, logger_, group_,
                                               min_free_disk_bytes_},
                        plan);
    activity_ = Activity::kCopying;
  }
  [[nodiscard]] Result<void> install_copy(const sql::Copy& copy) override {
    (void)wal_files_.sync();  // closes the open WAL file in the old data directory
    const Result<void> decided = home_.write("next-copy", sql::encode(copy), Home::Sync::kYes);
    return decided ? swap_in_new_data_dir() : decided;
  }
  void demote(const sql::WalLog& log) override;
  void start(sql::Copy::Kind as) override;
  [[nodiscard]] Result<Replay> replay(const sql::WalLog& log) override;
  void end_queries() override {
    (void)query_row(
        "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_get_activity(NULL) "
        "WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()",
        1);
  }
  void promote() override {
    target_activity_ = Activity::kPrimary;
    activity_ = Activity::kStarting;
    end_queries();
    const auto requested = query_row("SELECT pg_promote(false)", 1);
    if (!requested) fail(requested.error());
  }
  // Queries the primary's timeline and WAL positions.
  [[nodiscard]] Result<PrimaryWalState> origin() override;
  void stream(std::shared_ptr<sql::WalFeed> feed) override {
    wal_stream_.reset();
    auto connection = Connection::open(home_, {Port::kServer, "postgres", true, kTimeout});
    if (!connection) return fail(connection.error());
    wal_stream_.emplace(*std::move(connection), std::move(feed));
  }
  // Sets whether transactions are read-only by default. Call it repeatedly, because writing the
  // configuration file may fail on a full disk.
  void set_read_only(bool is_read_only) override {
    if (is_read_only == is_read_only_ || !program_ ||
        !write_settings(config_, home_, "data", minimum_settings_, is_read_only))
      return;
    is_read_only_ = is_read_only;
    program_->send(SIGHUP);
  }
  // Starts or polls a checkpoint. Returns true once it has ended, or if it can't be started.
  [[nodiscard]] bool checkpoint() override {
    if (checkpoint_connection_) return checkpoint_connection_->socket().is_readable({});
    auto opened = Connection::open(home_, {});
    if (!opened) return true;
    checkpoint_connection_ = *std::move(opened);
    return !checkpoint_connection_->socket().write(pgwire::Body().text("CHECKPOINT").message('Q'));
  }
  void shut_down() override {
    control_connection_.reset();
    checkpoint_connection_.reset();
    activity_ = Activity::kShuttingDown;
    if (program_) program_->send(SIGINT);
  }
  void stop() override;

 private:
  // The timeout for each answer of PostgreSQL on this class's connections.
  static constexpr std::chrono::seconds kTimeout{15};
  static constexpr std::uint64_t kInstallationSearchIntervalMs = 3'000;
  static constexpr std::uint64_t kSigkillDelayMs = 8'000;

  // Stops PostgreSQL, and records `error` as the reason.
  void fail(const Error& error) {
    stop();
    failure_ = error;
  }
  [[nodiscard]] Result<Connection::Row> query_row(std::string_view query, std::size_t columns) {
    if (!control_connection_) {
      auto opened = Connection::open(home_, {Port::kServer, "postgres", false, kTimeout});
      if (!opened) return opened.error();
      control_connection_ = *std::move(opened);
    }
    return control_connection_->row(query, columns);
  }
  void handle_line(std::string_view line);
  [[nodiscard]] Result<void> swap_in_new_data_dir();
  [[nodiscard]] std::map<std::string, std::string> read_control_file();
  // Returns the lowest values that a replica may use for settings such as max_connections.
  [[nodiscard]] MinimumSettings replica_minimum_settings();
  void poll_startup();

  const Config::Sql& config_;
  const std::uint64_t min_free_disk_bytes_;
  // The directory <data_dir>/sql, which holds PostgreSQL's files.
  Home& home_;
  const sql::Group& group_;
  // Counts the commits that PostgreSQL has made visible without waiting for replication.
  EarlyCommits& early_commits_;
  const Logger logger_;
  BootClock clock_;
  Result<Installation> installation_ = Error{};
  // PostgreSQL's major version in the data directory when this node started. It selects the
  // installation while the Raft log records no version yet, as after a restore.
  const std::uint32_t initial_major_version_ =
      detail::leading_number(home_.read("data/PG_VERSION"));
  std::uint32_t searched_major_version_ = 0;  // version passed to the last find_installation()
  std::uint64_t next_installation_search_ms_ = 0;
  // Writes the WAL from the Raft log to PostgreSQL's WAL files.
  WalFiles wal_files_{home_};

  Activity activity_ = Activity::kStopped;
  Activity target_activity_ = Activity::kReplica;  // the role that the starting server should reach
  std::uint64_t sigkill_deadline_ms_ = 0;
  bool is_read_only_ = false;
  // Lower bounds for numeric settings in postgresql.conf.
  MinimumSettings minimum_settings_;
  std::string wal_wait_line_;           // the server's last "waiting for WAL" log line
  std::atomic<int> wal_wait_count_{0};  // how often the server has repeated `wal_wait_line_`
  // Whether the remaining lines of the current log message are dropped: they may contain a
  // password.
  bool is_redacting_message_ = false;
  std::atomic<FailureCause> failure_cause_{FailureCause::kOther};
  std::future<void> old_data_deletion_;  // background deletion of a replaced data directory
  std::optional<Error> failure_;
  std::optional<CopyMaker> copy_maker_;
  // The `postgres` child process.
  std::optional<Program> program_;
  std::unique_ptr<Connection> control_connection_;
  std::unique_ptr<Connection> checkpoint_connection_;
  std::optional<WalStream> wal_stream_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Result<sql::Database> Server::check(const sql::Database& database) {
  const std::uint32_t major = database.major != 0 ? database.major : initial_major_version_;
  const bool is_new_version = major != 0 && major != searched_major_version_;
  if (is_new_version || (!installation_ && clock_.now_ms() >= next_installation_search_ms_)) {
    installation_ = find_installation(config_.postgres_dir, major);
    searched_major_version_ = major;
    next_installation_search_ms_ = clock_.now_ms() + kInstallationSearchIntervalMs;
  }
  if (!installation_) return installation_.error();
  if (!home_.try_lock()) {
    return Error{"programs of an earlier start still run; `fuser " + home_.name_of("lock") +
                 "` shows them"};
  }
  utsname system{};
  ::uname(&system);
  const std::string platform = system.machine;
  if (database.token == 0 || database.platform == platform)
    return sql::Database{0, installation_->major, platform};
  return Error{"the database was made on " + database.platform + ", and can't run on " + platform};
}

inline Server::Status Server::poll() {
  const bool should_run = activity_ != Activity::kStopping;
  std::optional<Lsn> copied_to_lsn;
  if (const auto made = copy_maker_ ? copy_maker_->take_result() : std::nullopt) {
    copy_maker_.reset();
    if (should_run && *made) copied_to_lsn = **made;
    if (should_run && !*made) failure_ = made->error();
  }
  if (const auto ended = program_ ? program_->wait({}) : std::nullopt) {
    wal_stream_.reset();
    control_connection_.reset();
    early_commits_.watch(nullptr);
    program_.reset();
    checkpoint_connection_.reset();
    const bool is_planned = activity_ == Activity::kShuttingDown && *ended;
    if (should_run && !is_planned)
      failure_ = *ended ? Error{"something has stopped PostgreSQL"} : ended->error();
  }
  if (!copy_maker_ && !program_) {
    activity_ = Activity::kStopped;
    return {activity_, std::exchange(failure_, std::nullopt), copied_to_lsn};
  }
  if (activity_ == Activity::kStarting) poll_startup();
  if (!should_run && program_ && clock_.now_ms() >= sigkill_deadline_ms_) program_->send(SIGKILL);
  return {activity_};
}

// Starts PostgreSQL as a primary or a replica. It first removes stale lock files, because
// PostgreSQL would take a zombie process for their live owner. On a replica it also removes the
// replication slot, which would retain WAL forever.
inline void Server::start(sql::Copy::Kind as) {
  for (const std::string& file :
       {std::string("data/postmaster.pid"), Home::socket(Port::kServer) + ".lock",
        std::string("data/promote")}) {
    home_.remove(file);
  }
  target_activity_ = as == sql::Copy::Kind::kPrimary ? Activity::kPrimary : Activity::kReplica;
  is_read_only_ = false;
  failure_cause_ = home_.has("data/PG_VERSION") ? FailureCause::kOther : FailureCause::kData;
  home_.remove("next");
  minimum_settings_ =
      target_activity_ == Activity::kReplica ? replica_minimum_settings() : MinimumSettings{};
  Result<void> setup_result = write_settings(config_, home_, "data", minimum_settings_);
  if (setup_result && target_activity_ == Activity::kReplica) {
    home_.remove("data/pg_replslot/seshat");
    if (!home_.has("data/standby.signal")) {
      failure_cause_ = FailureCause::kData;
      setup_result = Error{home_.name_of("data/standby.signal") + " is missing"};
    }
  }
  if (!setup_result) return fail(setup_result.error());
  wal_wait_count_ = 0;
  program_.emplace(
      home_, Program::Options{{installation_->bin + "/postgres", "-D", home_.child_path("data")},
                              {},
                              -1,
                              [this](std::string_view line) { handle_line(line); }});
  early_commits_.watch(&*program_);
  activity_ = Activity::kStarting;
}

inline void Server::handle_line(std::string_view line) {
  const LogLine parsed = parse_log_line(line);
  early_commits_.note_log_line(parsed);
  if (parsed.shows_damage()) failure_cause_ = FailureCause::kData;
  if (parsed.shows_crashed_backend() && failure_cause_ == FailureCause::kOther)
    failure_cause_ = FailureCause::kBackend;
  if (parsed.process == "startup" && parsed.text.starts_with("LOG:  waiting for WAL")) {
    wal_wait_count_ = std::exchange(wal_wait_line_, line) == line ? wal_wait_count_ + 1 : 0;
    return;
  }
  if (parsed.pid.empty() && is_redacting_message_) return;
  std::string text(truncate_before_secrets(parsed.text));
  is_redacting_message_ = text.size() < parsed.text.size();
  if (is_redacting_message_) text += "...";
  logger_.log(level_of(text), "PostgreSQL", {{"text", text}, {"pid", parsed.pid}});
}

// Replaces the data directory with the new one in sql/next, if install_copy() has marked the new
// one as complete. The function can be repeated after a crash at any point.
inline Result<void> Server::swap_in_new_data_dir() {
  if (old_data_deletion_.valid() && !home_.has("next-copy")) return {};
  Result<void> done;
  if (home_.has("next-copy")) {
    if (home_.has("next") && home_.has("data")) done = home_.rename("data", "old");
    if (done && home_.has("next")) done = home_.rename("next", "data");
    if (done) done = home_.rename("next-copy", "copy");
  }
  if (done) old_data_deletion_ = std::async(std::launch::async, [this] { home_.remove("old"); });
  return done;
}

// Turns a stopped primary into a replica, if it has shut down cleanly and `log` has all its WAL.
// `log` has all the WAL if it has the shutdown checkpoint, which is the last record.
inline void Server::demote(const sql::WalLog& log) {
  auto control = read_control_file();
  const Lsn last = lsn_of(control["Latest checkpoint location"]);
  if (control["Database cluster state"] != "shut down" || last >= log.end ||
      wal_files_.is_record_incomplete(log.current().number, last, log.end))
    return;
  // Ignore a write error. If standby.signal is missing, pg_rewind later makes the server a replica.
  (void)home_.write("data/standby.signal", {}, Home::Sync::kYes);
}

// Runs pg_controldata, and returns the values that it prints, by label.
inline std::map<std::string, std::string> Server::read_control_file() {
  std::map<std::string, std::string> values;
  const auto take = [&](std::string_view line) {
    const auto has = [&](const char* part) { return line.find(part) != std::string_view::npos; };
    if (has("CRC checksum") || has("global/pg_control")) failure_cause_ = FailureCause::kData;
    const std::size_t colon = line.find(':');
    const std::size_t value = line.find_first_not_of(": ", colon);
    if (value != std::string_view::npos) values.emplace(line.substr(0, colon), line.substr(value));
  };
  (void)run(home_,
            {{installation_->bin + "/pg_controldata", home_.child_path("data")}, {}, -1, take},
            false);
  return values;
}

// Returns the primary's limits, such as max_connections, from PostgreSQL's control file. A
// replica's limits must be at least as high.
inline MinimumSettings Server::replica_minimum_settings() {
  auto control = read_control_file();
  return {{"max_connections", number_of(control["max_connections setting"])},
          {"max_locks_per_transaction", number_of(control["max_locks_per_xact setting"])},
          {"max_prepared_transactions", number_of(control["max_prepared_xacts setting"])},
          {"max_worker_processes", number_of(control["max_worker_processes setting"])}};
}

// Checks whether the starting server has reached `target_activity_`, and updates `activity_`. The
// last line of postmaster.pid says when the server accepts connections.
inline void Server::poll_startup() {
  constexpr int kMaxWalWaits = 500;  // ten seconds, at one retry every 20 ms
  if (!control_connection_ && wal_wait_count_ > kMaxWalWaits) {
    failure_cause_ = FailureCause::kData;
    return fail({"the replica lacks WAL that it needs to start"});
  }
  if (!control_connection_ &&
      home_.read("data/postmaster.pid").find("\nready") == std::string::npos)
    return;
  const auto row = query_row("SELECT pg_is_in_recovery()", 1);
  if (!row) return fail(row.error());
  if ((*row)[0] == (target_activity_ == Activity::kReplica ? "t" : "f"))
    activity_ = target_activity_;
}

inline void Server::stop() {
  activity_ = Activity::kStopping;
  sigkill_deadline_ms_ = clock_.now_ms() + kSigkillDelayMs;
  if (copy_maker_) copy_maker_->cancel();
  if (program_) {
    program_->send(SIGQUIT);
    program_->send(SIGCONT);
  }
  wal_stream_.reset();
  control_connection_.reset();
}

// Returns how far the PostgreSQL replica has replayed the WAL. The replay is complete when at
// most a partial record is left in `log`. A promotion must wait for a complete replay, because a
// promoted server does not look for more WAL in its files.
inline Result<Server::Replay> Server::replay(const sql::WalLog& log) {
  const auto row = query_row(
      "SELECT pg_last_wal_replay_lsn(), EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE "
      "backend_type = 'startup' AND wait_event = 'RecoveryRetrieveRetryInterval'), "
      "pg_is_wal_replay_paused()",
      3);
  if (!row) return row.error();
  if ((*row)[2] == "t") return Error{"the replica restarts, because the primary has higher limits"};
  Replay replay{lsn_of((*row)[0]), (*row)[1] == "t"};
  replay.is_complete =
      replay.position >= log.end ||
      (replay.is_waiting && replay.position > log.current().begins_at &&
       wal_files_.is_record_incomplete(log.current().number, replay.position, log.end));
  return replay;
}

inline Result<Server::PrimaryWalState> Server::origin() {
  const auto row = query_row(
      "SELECT pg_walfile_name(pg_current_wal_insert_lsn()), pg_current_wal_flush_lsn(), redo_lsn "
      "FROM pg_control_checkpoint()",
      3);
  if (!row) return row.error();
  PrimaryWalState origin;
  origin.timeline = static_cast<std::uint32_t>(from_hex((*row)[0].substr(0, 8)));
  origin.flushed = lsn_of((*row)[1]);
  origin.checkpoint = lsn_of((*row)[2]);
  origin.history = home_.read(std::string(kWalDirectory) + history_name(origin.timeline));
  const Forks forks = parse_timeline_history(origin.history);
  if (!forks.empty()) std::tie(origin.parent, origin.fork) = *forks.rbegin();
  return origin;
}

}  // namespace seshat::postgres

#endif  // SESHAT_SQL_POSTGRES_SERVER_HPP
