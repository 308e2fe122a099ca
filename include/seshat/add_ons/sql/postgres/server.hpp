// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/server.hpp - the PostgreSQL server of this node. It implements
// sql/postgres.hpp.
//
// A superuser can lock the node out of its own server, and the replicas replay that change. So the
// node can run and promote a replica without logging in. The primary then repairs it (repairs.hpp).
//
// Threads: called on the thread of sql::PostgresSupervisor; see sql/postgres.hpp.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_SERVER_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_SERVER_HPP

#include <sys/utsname.h>

#include <atomic>
#include <chrono>
#include <csignal>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <future>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

#include "seshat/add_ons/sql/postgres.hpp"
#include "seshat/add_ons/sql/postgres/archived_wal.hpp"
#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/postgres/control_file.hpp"
#include "seshat/add_ons/sql/postgres/data_directory_builder.hpp"
#include "seshat/add_ons/sql/postgres/early_commits.hpp"
#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/add_ons/sql/postgres/installation.hpp"
#include "seshat/add_ons/sql/postgres/log_line.hpp"
#include "seshat/add_ons/sql/postgres/repairs.hpp"
#include "seshat/add_ons/sql/postgres/server_log.hpp"
#include "seshat/add_ons/sql/postgres/settings.hpp"
#include "seshat/add_ons/sql/postgres/subprocess.hpp"
#include "seshat/add_ons/sql/postgres/wal_files.hpp"
#include "seshat/add_ons/sql/postgres/wal_stream.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/config/memory_budget.hpp"

namespace seshat::postgres {

// Runs and controls the PostgreSQL server of this node.
class Server final : public sql::Postgres {
 public:
  // Before a planned shutdown of the primary, `end_idle_sessions` is called until it returns true
  // because no session is left, for at most kDrainTimeoutMs.
  Server(const Config& config, PostgresHome& home, const sql::RaftGroup& group,
         EarlyCommitCounter& early_commit_counter, std::function<bool()> end_idle_sessions,
         Logger logger)
      : config_(config.sql),
        min_free_disk_bytes_(config.limits.min_free_disk_mb << 20),
        max_process_memory_bytes_(max_sql_process_memory_bytes(config.storage.memory_mb,
                                                               config.sql.max_process_memory_mb,
                                                               cgroup_memory_limit_bytes())),
        home_(home),
        group_(group),
        early_commit_counter_(early_commit_counter),
        end_idle_sessions_(std::move(end_idle_sessions)),
        logger_(std::move(logger)) {
    // Otherwise autovacuum reserves maintenance_work_mem, and could fail for good.
    if (max_process_memory_bytes_ != 0) config_.settings.insert(0, "autovacuum_work_mem = 64MB\n");
  }
  // Stops PostgreSQL. Tries a clean shutdown first, so that the next start needs no crash recovery.
  ~Server() override {
    early_commit_counter_.set_server_process(nullptr);
    data_dir_builder_.reset();
    wal_stream_.reset();
    control_connection_.reset();
    for (const int signal : {SIGINT, SIGQUIT}) {
      if (!postgres_process_) return;
      postgres_process_->send_signal(signal);
      if (postgres_process_->wait_for_exit(std::chrono::seconds(10))) return;
    }
  }
  Server(const Server&) = delete;
  Server& operator=(const Server&) = delete;

  [[nodiscard]] const Result<Installation>& installation() const { return installation_; }
  // Makes the next start as the primary begin with a repair in single-user mode.
  void request_repair() {
    needs_repair_ = true;
    failure_cause_ = FailureCause::kNeedsRepair;
  }

  // Returns the version and platform of the PostgreSQL installation for `database_identity`, or an
  // error if this node can't run the database.
  [[nodiscard]] Result<sql::DatabaseIdentity> check_compatibility(
      const sql::DatabaseIdentity& database_identity) override;
  // Checks the progress of the PostgreSQL process and of any database copy, and returns the status.
  [[nodiscard]] Status poll() override;
  // Returns why PostgreSQL has failed, according to its log output.
  [[nodiscard]] FailureCause failure_cause() override {
    if (postgres_process_) (void)postgres_process_->drain_output_and_check_alive();
    return failure_cause_;
  }
  [[nodiscard]] bool is_disk_low() override {
    return home_.free_disk_bytes() < min_free_disk_bytes_;
  }

  // Returns the stored metadata of the data directory. First swaps in a new data directory, if one
  // is ready.
  [[nodiscard]] sql::LocalCopyMetadata load_copy_metadata() override {
    if (!swap_in_new_data_dir()) return {};
    const Result<sql::LocalCopyMetadata> metadata =
        sql::decode<sql::LocalCopyMetadata>(home_.read_file_or_empty("copy"));
    return metadata && home_.contains("data/PG_VERSION") ? *metadata : sql::LocalCopyMetadata{};
  }
  // Syncs the WAL files, and then durably stores `metadata`, the metadata of this node's database
  // files.
  [[nodiscard]] Result<void> save_copy_metadata(const sql::LocalCopyMetadata& metadata) override {
    if (Result<void> synced = wal_files_.sync_and_close_segment(); !synced) return synced;
    return home_.write_file_atomically("copy", sql::encode(metadata), PostgresHome::Sync::kYes);
  }
  [[nodiscard]] Result<void> write_wal(const sql::WalPiece& piece) override {
    wal_waits_after_last_write_.reset();
    return wal_files_.write(piece);
  }
  // Returns whether the stopped server is still a replica. A replica has the file standby.signal.
  // A promotion removes that file before writing any WAL.
  [[nodiscard]] bool is_still_standby() override {
    if (!home_.contains("data/standby.signal")) return false;
    wal_files_.remove_aborted_timelines();
    return true;
  }

  void begin_database_copy(const CopyPlan& plan) override {
    failure_cause_ = FailureCause::kOther;
    drop_replication_slots();
    if (Result<void> swap_result = swap_in_new_data_dir(); !swap_result)
      return stop_with_error(swap_result.error());
    data_dir_builder_.emplace(
        DataDirectoryBuilder::Environment{config_, home_, *installation_, logger_, group_,
                                          min_free_disk_bytes_},
        plan);
    state_ = LifecycleState::kCopying;
  }
  [[nodiscard]] Result<void> install_database_copy(
      const sql::LocalCopyMetadata& metadata) override {
    (void)wal_files_.sync_and_close_segment();  // the open WAL file is about to be replaced
    const Result<void> metadata_write_result =
        home_.write_file_atomically("next-copy", sql::encode(metadata), PostgresHome::Sync::kYes);
    return metadata_write_result ? swap_in_new_data_dir() : metadata_write_result;
  }
  void try_demote_to_standby(const sql::WalMetadata& wal_metadata) override;
  void start(sql::LocalCopyMetadata::Kind role) override;
  [[nodiscard]] Result<ReplayProgress> replay_progress(
      const sql::WalMetadata& wal_metadata) override;
  void terminate_sessions() override {
    (void)query_row(
        "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_get_activity(NULL) "
        "WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()",
        1);
  }
  void promote() override {
    target_state_ = LifecycleState::kPrimary;
    state_ = LifecycleState::kStarting;
    terminate_sessions();
    control_connection_.reset();
    const Result<void> written =
        home_.write_file_atomically("data/promote", {}, PostgresHome::Sync::kNo);
    if (!written) return stop_with_error(written.error());
    postgres_process_->send_signal(SIGUSR1);
  }
  // Queries the primary's timeline and WAL positions.
  [[nodiscard]] Result<PrimaryWalState> primary_wal_state() override;
  void stream_wal(std::shared_ptr<sql::WalFeed> feed) override {
    wal_stream_.reset();
    auto connection = connect(true);
    if (!connection && is_locked_out_) request_repair();
    if (!connection) return stop_with_error(connection.error());
    wal_stream_.emplace(*std::move(connection), std::move(feed));
  }
  // Sets whether transactions are read-only by default. On a full disk, writing the configuration
  // file may fail silently, so the caller must repeat the call periodically.
  void set_read_only(bool is_read_only) override {
    if (is_read_only == is_read_only_ || !postgres_process_ ||
        !write_config_files(config_, home_, "data", minimum_settings_, is_read_only))
      return;
    is_read_only_ = is_read_only;
    postgres_process_->send_signal(SIGHUP);
  }
  // Starts or polls a checkpoint. Returns true if the checkpoint has ended or can't be started.
  [[nodiscard]] bool start_or_poll_checkpoint() override {
    if (checkpoint_connection_ && checkpoint_connection_->socket().wait_until_readable({}))
      return end_idle_sessions_() || clock_.now_ms() >= drain_deadline_ms_;
    drain_deadline_ms_ = clock_.now_ms() + kDrainTimeoutMs;
    if (checkpoint_connection_) return false;
    auto connection = Connection::open(home_, {});
    if (!connection) return true;
    checkpoint_connection_ = *std::move(connection);
    return !checkpoint_connection_->socket().write(
        pgwire::MessageBuilder().add_cstring("CHECKPOINT").to_message('Q'));
  }
  void shut_down_cleanly() override {
    control_connection_.reset();
    checkpoint_connection_.reset();
    state_ = LifecycleState::kShuttingDown;
    if (postgres_process_) postgres_process_->send_signal(SIGINT);
  }
  void stop_immediately() override;

 private:
  // The timeout for each answer of PostgreSQL on this class's connections.
  static constexpr std::chrono::seconds kReplyTimeout{15};
  static constexpr std::uint64_t kInstallationSearchIntervalMs = 3'000;
  static constexpr std::uint64_t kSigkillDelayMs = 8'000;
  static constexpr std::uint64_t kDrainTimeoutMs = 500;

  // Stops PostgreSQL, and records `error` as the reason.
  void stop_with_error(const Error& error) {
    stop_immediately();
    unreported_failure_ = error;
  }
  [[nodiscard]] Result<std::unique_ptr<Connection>> connect(bool is_for_replication) {
    std::string sqlstate;
    auto connection = Connection::open(
        home_, {UnixSocketPort::kLocalServer, "postgres", is_for_replication, kReplyTimeout},
        &sqlstate);
    is_locked_out_ = !connection && is_lockout(sqlstate, connection.error().text);
    return connection;
  }
  [[nodiscard]] Result<Connection::Row> query_row(std::string_view query,
                                                  std::size_t min_column_count) {
    if (!control_connection_) {
      auto connection = connect(false);
      if (!connection) return connection.error();
      control_connection_ = *std::move(connection);
    }
    return control_connection_->query_row(query, min_column_count);
  }
  void handle_log_line(std::string_view line);
  [[nodiscard]] Result<void> swap_in_new_data_dir();
  [[nodiscard]] ControlFile read_control_file() {
    ControlFile file = postgres::read_control_file(home_, installation_->bin_dir);
    if (file.is_damaged) failure_cause_ = FailureCause::kDataCorruption;
    return file;
  }
  void drop_replication_slots();
  // Starts the next attempt of a repair, or else the server.
  void spawn();
  [[nodiscard]] ReplayProgress replay_progress_without_login();
  void poll_startup();

  Config::Sql config_;
  const std::uint64_t min_free_disk_bytes_;
  const std::uint64_t max_process_memory_bytes_;
  // The directory <data_dir>/sql, which holds PostgreSQL's files.
  PostgresHome& home_;
  const sql::RaftGroup& group_;
  // Counts the commits that PostgreSQL has made visible without waiting for replication.
  EarlyCommitCounter& early_commit_counter_;
  const std::function<bool()> end_idle_sessions_;
  std::uint64_t drain_deadline_ms_ = 0;
  const Logger logger_;
  const ServerLog server_log_{home_.share(), config_.max_log_mb << 20};
  BootClock clock_;
  Result<Installation> installation_ = Error{};
  // The PostgreSQL major version of the data directory at startup. The node runs this version if
  // the Raft log does not specify one yet, for example after a restore.
  const std::uint32_t initial_major_version_ =
      detail::parse_leading_number(home_.read_file_or_empty("data/PG_VERSION"));
  std::uint32_t last_searched_major_version_ = 0;  // version passed to the last find_installation()
  std::uint64_t installation_search_due_at_ms_ = 0;
  // Writes the WAL from the Raft log to PostgreSQL's WAL files.
  WalFiles wal_files_{home_};

  LifecycleState state_ = LifecycleState::kStopped;
  LifecycleState target_state_ = LifecycleState::kReplica;  // the state to enter after startup
  std::uint64_t sigkill_deadline_ms_ = 0;
  bool is_read_only_ = false;
  // Lower bounds for numeric settings in postgresql.conf.
  MinimumSettings minimum_settings_;
  std::string last_wal_wait_message_;             // the server's last "waiting for WAL" log line
  std::atomic<int> wal_wait_message_repeats_{0};  // repetitions of `last_wal_wait_message_`
  std::atomic<std::uint64_t> wal_wait_count_{0};  // all of those lines
  std::optional<std::uint64_t> wal_waits_after_last_write_;  // their count just after write_wal()
  Lsn replayed_lsn_ = 0;  // as last seen in this run of the server
  std::atomic<bool> has_left_recovery_{false};
  std::atomic<bool> is_replay_paused_{false};
  bool is_locked_out_ = false;  // the last login has failed, and needs a repair
  bool needs_repair_ = false;
  bool is_repairing_ = false;  // postgres_process_ runs in single-user mode
  std::vector<std::string_view> untried_repair_databases_;
  std::atomic<FailureCause> failure_cause_{FailureCause::kOther};
  std::future<void> old_data_deletion_;  // background deletion of a replaced data directory
  std::optional<Error> unreported_failure_;
  std::optional<DataDirectoryBuilder> data_dir_builder_;
  std::optional<Subprocess> postgres_process_;
  std::unique_ptr<Connection> control_connection_;
  std::unique_ptr<Connection> checkpoint_connection_;
  std::optional<WalStream> wal_stream_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Result<sql::DatabaseIdentity> Server::check_compatibility(
    const sql::DatabaseIdentity& database_identity) {
  const std::uint32_t major_version = database_identity.major_version != 0
                                          ? database_identity.major_version
                                          : initial_major_version_;
  const bool needs_other_version =
      major_version != 0 && major_version != last_searched_major_version_;
  if (needs_other_version ||
      (!installation_ && clock_.now_ms() >= installation_search_due_at_ms_)) {
    installation_ = find_installation(config_.postgres_dir, major_version);
    last_searched_major_version_ = major_version;
    installation_search_due_at_ms_ = clock_.now_ms() + kInstallationSearchIntervalMs;
  }
  home_.set_major_version(major_version == 0 && installation_ ? installation_->major_version
                                                              : major_version);
  if (!installation_) return installation_.error();
  if (!home_.try_lock()) {
    return Error{"programs of an earlier start still run; `fuser " + home_.absolute_path("lock") +
                 "` shows them"};
  }
  utsname system_info{};
  ::uname(&system_info);
  const std::string platform = system_info.machine;
  if (database_identity.random_id == 0 || database_identity.platform == platform)
    return sql::DatabaseIdentity{0, installation_->major_version, platform};
  return Error{"the database was made on " + database_identity.platform + ", and can't run on " +
               platform};
}

inline Server::Status Server::poll() {
  const bool is_expected_to_run = state_ != LifecycleState::kStopping;
  std::optional<Lsn> copy_end_lsn;
  if (const auto build_result =
          data_dir_builder_ ? data_dir_builder_->take_result() : std::nullopt) {
    data_dir_builder_.reset();
    if (is_expected_to_run && *build_result) copy_end_lsn = **build_result;
    if (is_expected_to_run && !*build_result) unreported_failure_ = build_result->error();
  }
  if (const auto exit_result =
          postgres_process_ ? postgres_process_->wait_for_exit({}) : std::nullopt) {
    wal_stream_.reset();
    control_connection_.reset();
    early_commit_counter_.set_server_process(nullptr);
    postgres_process_.reset();
    checkpoint_connection_.reset();
    const bool is_clean_shutdown = state_ == LifecycleState::kShuttingDown && *exit_result;
    if (is_expected_to_run && is_repairing_) {
      if (*exit_result) untried_repair_databases_.clear();
      spawn();
    } else if (is_expected_to_run && !is_clean_shutdown) {
      unreported_failure_ =
          *exit_result ? Error{"something has stopped PostgreSQL"} : exit_result->error();
    }
  }
  if (!data_dir_builder_ && !postgres_process_) {
    state_ = LifecycleState::kStopped;
    return {state_, std::exchange(unreported_failure_, std::nullopt), copy_end_lsn};
  }
  if (state_ == LifecycleState::kStarting && !is_repairing_) poll_startup();
  if (!is_expected_to_run && postgres_process_ && clock_.now_ms() >= sigkill_deadline_ms_)
    postgres_process_->send_signal(SIGKILL);
  return {state_};
}

// Starts PostgreSQL as a primary or a replica. First removes stale lock files. Such a file may name
// a zombie process, which PostgreSQL would mistake for a running server.
inline void Server::start(sql::LocalCopyMetadata::Kind role) {
  for (const std::string& file :
       {std::string("data/postmaster.pid"),
        PostgresHome::socket_file_name(UnixSocketPort::kLocalServer) + ".lock",
        std::string("data/promote")}) {
    home_.remove_all(file);
  }
  target_state_ = role == sql::LocalCopyMetadata::Kind::kPrimary ? LifecycleState::kPrimary
                                                                 : LifecycleState::kReplica;
  is_read_only_ = false;
  failure_cause_ =
      home_.contains("data/PG_VERSION") ? FailureCause::kOther : FailureCause::kDataCorruption;
  home_.remove_all("next");
  block_local_changes(home_);
  // A primary must have room for its prepared transactions, even after a restore with other settings.
  minimum_settings_ =
      target_state_ == LifecycleState::kReplica
          ? read_control_file().limits()
          : MinimumSettings{{"max_prepared_transactions", home_.list("data/pg_twophase").size()}};
  Result<void> setup_result = write_config_files(config_, home_, "data", minimum_settings_);
  if (setup_result && target_state_ == LifecycleState::kReplica) {
    drop_replication_slots();
    if (!home_.contains("data/standby.signal")) {
      failure_cause_ = FailureCause::kDataCorruption;
      setup_result = Error{home_.absolute_path("data/standby.signal") + " is missing"};
    }
  }
  if (!setup_result) return stop_with_error(setup_result.error());
  wal_wait_message_repeats_ = 0;
  wal_waits_after_last_write_.reset();
  replayed_lsn_ = 0;
  has_left_recovery_ = is_replay_paused_ = false;
  untried_repair_databases_.clear();
  if (std::exchange(needs_repair_, false) && target_state_ == LifecycleState::kPrimary) {
    logger_.warn(
        "restarts PostgreSQL in single-user mode, and repairs the role seshat_admin and the "
        "database postgres if they are damaged");
    untried_repair_databases_.assign(kDatabasesForRepair.rbegin(), kDatabasesForRepair.rend());
  }
  spawn();
  state_ = LifecycleState::kStarting;
}

inline void Server::spawn() {
  Subprocess::Options options{
      .arguments = {installation_->bin_dir + "/postgres", "-D", home_.path_for_subprocess("data")},
      .on_output_line = [this](std::string_view line) { handle_log_line(line); },
      .max_private_bytes = max_process_memory_bytes_};
  is_repairing_ = !untried_repair_databases_.empty();
  if (is_repairing_) {
    const std::string database(untried_repair_databases_.back());
    untried_repair_databases_.pop_back();
    options.stdin_file = "script";
    (void)home_.write_file_atomically(options.stdin_file, regain_access_script(database),
                                      PostgresHome::Sync::kNo);
    // A prepared transaction may lock this database for good.
    options.arguments.insert(options.arguments.begin() + 1,
                             {"--single", "-j", "--lock_timeout=5s"});
    options.arguments.push_back(database);
  }
  postgres_process_.emplace(home_, std::move(options));
  if (!is_repairing_) early_commit_counter_.set_server_process(&*postgres_process_);
}

// Deletes the slots of a server that is no primary any more. They would keep WAL for ever.
inline void Server::drop_replication_slots() {
  for (const std::string& name : home_.list("data/pg_replslot")) {
    if (name != "seshat")
      logger_.warn("drops a replication slot, because this node does not have the primary",
                   {{"slot", name}});
    home_.remove_all("data/pg_replslot/" + name);
  }
}

inline void Server::handle_log_line(std::string_view line) {
  const LogLine parsed = parse_log_line(line);
  if (parsed.reports_early_commit()) early_commit_counter_.count_early_commit();
  if (parsed.reports_corruption()) failure_cause_ = FailureCause::kDataCorruption;
  if (parsed.reports_backend_crash() && failure_cause_ == FailureCause::kOther)
    failure_cause_ = FailureCause::kBackendCrash;
  if (parsed.backend_type == "postmaster" &&
      parsed.text == "LOG:  database system is ready to accept connections")
    has_left_recovery_ = true;
  if (parsed.backend_type == "startup" && parsed.text == "LOG:  recovery has paused")
    is_replay_paused_ = true;
  // A replica repeats this line 50 times a second.
  if (parsed.backend_type == "startup" && parsed.text.starts_with("LOG:  waiting for WAL")) {
    ++wal_wait_count_;
    wal_wait_message_repeats_ =
        std::exchange(last_wal_wait_message_, line) == line ? wal_wait_message_repeats_ + 1 : 0;
    return;
  }
  if (!parsed.reports_end_of_wal()) server_log_.write(parsed);
  if (parsed.reports_server_failure())
    logger_.warn("PostgreSQL", {{"text", parsed.text}, {"pid", parsed.pid}});
}

// Replaces the data directory with sql/next. Does so only after install_database_copy() has marked
// sql/next as complete. The function can be repeated after a crash at any point.
inline Result<void> Server::swap_in_new_data_dir() {
  if (old_data_deletion_.valid() && !home_.contains("next-copy")) return {};
  Result<void> result;
  if (home_.contains("next-copy")) {
    if (home_.contains("next") && home_.contains("data")) result = home_.rename("data", "old");
    if (result && home_.contains("next")) result = home_.rename("next", "data");
    if (result) result = home_.rename("next-copy", "copy");
  }
  if (result)
    old_data_deletion_ = std::async(std::launch::async, [this] { home_.remove_all("old"); });
  return result;
}

// Turns a stopped primary into a replica. Does nothing unless the shutdown was clean and
// `wal_metadata` covers the shutdown checkpoint. That checkpoint is the primary's last WAL record.
inline void Server::try_demote_to_standby(const sql::WalMetadata& wal_metadata) {
  auto control_file_values = read_control_file().values_by_label;
  const Lsn checkpoint_lsn = parse_lsn(control_file_values["Latest checkpoint location"]);
  if (control_file_values["Database cluster state"] != "shut down" ||
      checkpoint_lsn >= wal_metadata.end_lsn ||
      wal_files_.is_record_incomplete(wal_metadata.current_timeline().number, checkpoint_lsn,
                                      wal_metadata.end_lsn))
    return;
  // Ignore a write error. If standby.signal is missing, pg_rewind later makes the server a replica.
  (void)home_.write_file_atomically("data/standby.signal", {}, PostgresHome::Sync::kYes);
}

// Checks whether the starting server has reached `target_state_`, and updates `state_`. The
// last line of postmaster.pid says when the server accepts connections.
inline void Server::poll_startup() {
  constexpr int kMaxWalWaitMessageRepeats = 500;  // ten seconds, at one retry every 20 ms
  const bool is_primary = target_state_ == LifecycleState::kPrimary;
  if (!is_primary && wal_wait_message_repeats_ > kMaxWalWaitMessageRepeats) {
    failure_cause_ = FailureCause::kDataCorruption;
    return stop_with_error({"the replica lacks WAL that it needs to start"});
  }
  if ((is_primary && !has_left_recovery_) ||
      home_.read_file_or_empty("data/postmaster.pid").find("\nready") == std::string::npos)
    return;
  const auto row = query_row("SELECT pg_is_in_recovery()", 1);
  if (!row && is_locked_out_ && is_primary) request_repair();
  if (!row && (is_primary || !is_locked_out_)) return stop_with_error(row.error());
  if (!row || (*row)[0] == (is_primary ? "f" : "t")) state_ = target_state_;
}

inline void Server::stop_immediately() {
  state_ = LifecycleState::kStopping;
  sigkill_deadline_ms_ = clock_.now_ms() + kSigkillDelayMs;
  if (data_dir_builder_) data_dir_builder_->cancel();
  if (postgres_process_) {
    postgres_process_->send_signal(SIGQUIT);
    postgres_process_->send_signal(SIGCONT);
  }
  wal_stream_.reset();
  control_connection_.reset();
}

// Returns how far the PostgreSQL replica has replayed the WAL. The replay is complete when at
// most a partial record is left before the end given by `wal_metadata`. A promotion must wait for a
// complete replay, because a promoted server does not look for more WAL in its files.
inline Result<Server::ReplayProgress> Server::replay_progress(
    const sql::WalMetadata& wal_metadata) {
  const std::uint64_t began_at_ms = clock_.now_ms();
  const auto row = query_row(
      "SELECT pg_last_wal_replay_lsn(), EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE "
      "backend_type = 'startup' AND wait_event = 'RecoveryRetrieveRetryInterval'), "
      "current_setting('data_directory')",  // this fails if the node is no superuser any more
      2);
  if (!home_.contains("data/standby.signal")) return Error{"something has promoted the replica"};
  if (is_replay_paused_)
    return Error{"the replica restarts, because the primary has higher limits"};
  // The replay of a superuser's statement can end the node's session, or lock the node out. A
  // restart would not help: the repair comes later in the WAL.
  const bool has_timed_out =
      std::chrono::milliseconds(clock_.now_ms() - began_at_ms) >= kReplyTimeout;
  if (!row && (has_timed_out || (!control_connection_ && !is_locked_out_))) return row.error();
  if (!row) control_connection_.reset();
  ReplayProgress progress = row ? ReplayProgress{parse_lsn((*row)[0]), (*row)[1] == "t"}
                                : replay_progress_without_login();
  if (!row && is_locked_out_) progress.problem = "the node can't log in: " + row.error().text;
  replayed_lsn_ = progress.replayed_lsn;
  progress.has_replayed_all_wal =
      progress.replayed_lsn >= wal_metadata.end_lsn ||
      (progress.is_waiting_for_wal &&
       progress.replayed_lsn > wal_metadata.current_timeline().start_lsn &&
       wal_files_.is_record_incomplete(wal_metadata.current_timeline().number,
                                       progress.replayed_lsn, wal_metadata.end_lsn));
  return progress;
}

// A replica logs each time that it has looked for more WAL in vain. If it has done so after the last
// write, it has replayed all valid records in its files.
inline Server::ReplayProgress Server::replay_progress_without_login() {
  constexpr std::uint64_t kWaitsForFreshSearch = 3;  // two may follow a search that began earlier
  (void)postgres_process_->drain_output_and_check_alive();
  if (!wal_waits_after_last_write_) wal_waits_after_last_write_ = wal_wait_count_;
  if (wal_wait_count_ < *wal_waits_after_last_write_ + kWaitsForFreshSearch) return {replayed_lsn_};
  ReplayProgress progress{replayed_lsn_, true};
  if (progress.replayed_lsn == 0)
    progress.replayed_lsn =
        parse_lsn(read_control_file().values_by_label["Latest checkpoint's REDO location"]);
  const ScopedFilesystemUser impersonation = home_.impersonate_owner();
  Result<WalArchiveReader> reader = WalArchiveReader::open({home_.syscall_path("data/pg_wal")});
  while (const auto record = reader ? reader->read_record(progress.replayed_lsn) : std::nullopt)
    progress.replayed_lsn = record->next_record_lsn;
  return progress;
}

inline Result<Server::PrimaryWalState> Server::primary_wal_state() {
  const auto row = query_row(
      "SELECT pg_walfile_name(pg_current_wal_insert_lsn()), pg_current_wal_flush_lsn(), redo_lsn "
      "FROM pg_control_checkpoint()",
      3);
  if (!row) return row.error();
  PrimaryWalState wal_state;
  wal_state.timeline = static_cast<std::uint32_t>(parse_leading_hex((*row)[0].substr(0, 8)));
  wal_state.flushed_lsn = parse_lsn((*row)[1]);
  wal_state.redo_lsn = parse_lsn((*row)[2]);
  wal_state.timeline_history =
      home_.read_file_or_empty(std::string(kWalDirectory) + history_file_name(wal_state.timeline));
  const TimelineSwitchPoints switch_points = parse_timeline_history(wal_state.timeline_history);
  if (!switch_points.empty())
    std::tie(wal_state.parent_timeline, wal_state.fork_lsn) = *switch_points.rbegin();
  return wal_state;
}

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_SERVER_HPP
