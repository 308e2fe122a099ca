// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/service.hpp - the implementation of add_ons/sql/server.hpp.
//
//   sql::RaftGroup ── view, reports ──> supervisor thread ──> postgres::Server, PrimaryServices
//                                              │ SharedStatus
//   ports, tunnels ───────────────────> SessionRegistry       SESHAT.SQL ──> AdminCommands
//
// Threads: the supervisor thread may block on the disk or on PostgreSQL. While it is blocked, a
//          watchdog thread publishes the status instead. HealthProbe, SessionWatchdog, Upkeep and
//          WalArchiver have a thread each. The event loop only delivers messages to this class.
#ifndef SESHAT_ADD_ONS_SQL_SERVER_SERVICE_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_SERVICE_HPP

#include <atomic>
#include <chrono>
#include <cstdint>
#include <functional>
#include <list>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <thread>
#include <tuple>
#include <utility>
#include <vector>

#include "seshat/add_ons/sql/postgres/archive.hpp"
#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/add_ons/sql/postgres/outbox.hpp"
#include "seshat/add_ons/sql/postgres/server.hpp"
#include "seshat/add_ons/sql/postgres/watchdog.hpp"
#include "seshat/add_ons/sql/server.hpp"
#include "seshat/add_ons/sql/server/commands.hpp"
#include "seshat/add_ons/sql/server/gate.hpp"
#include "seshat/add_ons/sql/server/logins.hpp"
#include "seshat/add_ons/sql/server/primary.hpp"
#include "seshat/add_ons/sql/server/sessions.hpp"
#include "seshat/add_ons/sql/server/status.hpp"
#include "seshat/add_ons/sql/server/tunnels.hpp"
#include "seshat/add_ons/sql/supervisor.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/random.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/base/thread_pool.hpp"
#include "seshat/base/timeouts.hpp"
#include "seshat/base/wakeup.hpp"

namespace seshat::sql_server {

// A node's SQL service: it manages the local PostgreSQL server and serves SQL clients.
class Service final : public SqlServer, private sql::RaftGroup::Listener {
 public:
  Service(Environment environment, postgres::PostgresHome home, const Logger& logger)
      : environment_(std::move(environment)),
        home_(std::move(home)),
        logger_(logger.for_component(LogComponent::kNode)) {}
  ~Service() override;
  Service(const Service&) = delete;
  Service& operator=(const Service&) = delete;

  [[nodiscard]] Result<void> start() {
    if (Result<void> listening = session_registry_.listen(); !listening) return listening;
    environment_.group.set_listener(this);
    admin_thread_pool_.start(2, "seshat-sql-ask");
    supervisor_thread_ = std::thread([this] { run_supervisor_loop(); });
    start_periodic_threads();
    return {};
  }

  void run_admin_command(std::vector<std::string> args,
                         std::function<void(std::string)> done) override {
    if (equals_ignoring_case(args.at(0), "status")) return done(admin_commands_.run(args));
    admin_thread_pool_.post([this, args = std::move(args), done = std::move(done)] {
      done(admin_commands_.run(args));
    });
  }
  [[nodiscard]] sql::Metrics metrics() const override;
  [[nodiscard]] bool poll_shutdown_preparation() override;
  void set_tls_context(std::shared_ptr<const tls::Context> tls) override {
    session_registry_.set_tls_context(std::move(tls));
  }

 private:
  // The pause between two calls of sql::PostgresSupervisor::step() while the supervisor is busy.
  static constexpr std::chrono::milliseconds kBusySupervisorStepInterval{4};
  // The normal pause between two calls of sql::PostgresSupervisor::step(). WAL accumulates during
  // the pause, and is then written in one batch.
  static constexpr std::chrono::milliseconds kSupervisorStepInterval{10};
  // The longest wait for a wake-up before sql::PostgresSupervisor::step() runs anyway.
  static constexpr std::chrono::milliseconds kMaxSupervisorStepInterval{100};

  // ---- sql::RaftGroup::Listener
  void on_view_changed() override { supervisor_wakeup_.wake(); }
  // Handles a message from the SQL service of another node.
  void on_message(NodeId from, const EncodedMessage& encoded_message) override {
    if (sql::PostgresReport report; encoded_message.kind == EncodedMessageKind::kSqlReport) {
      if (protobuf::decode<proto::SqlReport>(encoded_message.bytes, report))
        update_peer_report(from, report);
      return;
    }
    TunnelMessage message;
    if (!protobuf::decode<proto::SqlTunnel>(encoded_message.bytes, message)) return;
    if (auto tunnel = tunnel_registry_.receive(from, message)) {
      const std::string host =
          message.client_kind == ClientKind::kInternalClient ? "" : "via a node: " + message.bytes;
      session_registry_.start_session({std::move(tunnel), Session::EndpointKind::kTunnel,
                                       message.client_kind, host, /*port=*/0, message.term});
    }
  }
  // Tries to handle an SQL tunnel message without the event loop. Returns whether it was handled.
  bool try_fast_path_receive(NodeId from, const EncodedMessage& encoded_message) override {
    TunnelMessage message;
    return encoded_message.kind == EncodedMessageKind::kSqlTunnel &&
           protobuf::decode<proto::SqlTunnel>(encoded_message.bytes, message) &&
           tunnel_registry_.try_receive_on_this_thread(from, message);
  }
  // Handles a lost connection to `node`: ends its tunnels and discards its status report.
  void on_peer_disconnected(NodeId node) override {
    tunnel_registry_.on_node_disconnected(node);
    update_peer_report(node, std::nullopt);
  }
  void update_peer_report(NodeId node, const std::optional<sql::PostgresReport>& report) {
    const std::lock_guard lock(supervisor_mutex_);
    report ? peer_reports_.record_report(node, *report, clock_.now_ms())
           : peer_reports_.on_node_disconnected(node);
    has_new_reports_ = true;
    supervisor_wakeup_.wake();
  }

  // ---- The supervisor thread
  void run_supervisor_loop();
  // Runs one sql::PostgresSupervisor::step(), and publishes the new SQL status.
  void step_supervisor(sql::PostgresSupervisor& supervisor, postgres::Server& server);
  // Fills `report` with PostgreSQL's version and the installed locales.
  void add_installation_to_report(sql::PostgresReport& report,
                                  const postgres::Installation& installation);

  // ---- The supervisor thread or the watchdog thread
  void start_periodic_threads();
  // Shares the current status with the SQL sessions, and sends this node's report to its peers.
  void publish_status();
  void fail_over_if_postgres_hangs(const ServiceStatus& status,
                                   const sql::PostgresReportTable& reports,
                                   sql::PostgresReport& own_report);
  // Writes a log line when SQL has a new problem or PostgreSQL changes state. Also logs when SQL
  // first becomes ready for clients.
  void log_status_changes(const sql::PostgresReport& report, const ServiceStatus& status);

  const Environment environment_;
  postgres::PostgresHome home_;
  const Logger logger_;
  const BootClock clock_{};
  postgres::Outbox::CommandCounts outbox_command_counts_;
  SharedStatus shared_status_;
  TunnelRegistry tunnel_registry_{environment_.group, clock_};
  // Counts the commits that PostgreSQL has made visible without waiting for replication.
  postgres::EarlyCommitCounter early_commit_counter_;
  ReplyGate reply_gate_{environment_.group, home_, early_commit_counter_};
  LoginAuthorizer login_authorizer_{home_, environment_.config.sql.max_connections};
  postgres::SessionWatchdog session_watchdog_{
      home_, environment_.config.limits.min_free_disk_mb << 20, logger_};
  postgres::WalArchiver wal_archiver_{environment_.config.sql.archive_dir, environment_.group,
                                      logger_};
  // Whether an operator has asked this node to copy the database from the primary again.
  std::atomic<bool> is_clone_requested_{false};
  std::atomic<bool> should_restart_primary_{false};
  std::atomic<bool> is_preparing_to_stop_{false};
  std::atomic<bool> refuses_clients_{false};
  // Used only by poll_shutdown_preparation().
  std::uint64_t stop_began_at_ms_ = 0;
  std::uint64_t leader_transfer_deadline_ms_ = 0;
  RelayEventLoopPool relay_loop_pool_;
  const Session::Environment session_environment_{
      environment_.config,       home_,           shared_status_,    tunnel_registry_,  reply_gate_,
      environment_.redis_bridge, clock_,          login_authorizer_, session_watchdog_, logger_,
      refuses_clients_,          relay_loop_pool_};
  SessionRegistry session_registry_{session_environment_, environment_.tls};
  AdminCommands admin_commands_{
      {home_, shared_status_, clock_, [this] { is_clone_requested_ = true; }}};
  ThreadPool admin_thread_pool_;

  // Only the supervisor thread uses the members from here to the next blank line.
  std::shared_ptr<PrimaryServices> primary_services_;
  // The names of the locales installed on this machine, separated by spaces.
  std::string installed_locales_;
  std::uint64_t next_locale_scan_at_ms_ = 0;

  std::mutex publish_mutex_;  // guards the members of this block
  // The status after the last sql::PostgresSupervisor::step(). It contains only this node's report.
  ServiceStatus last_supervisor_status_;
  std::atomic<std::uint64_t> last_supervisor_step_at_ms_{0};
  std::atomic<std::uint64_t> last_served_at_ms_{clock_.now_ms()};
  sql::PostgresReport last_sent_report_;
  std::uint64_t next_report_at_ms_ = 0;
  std::string last_logged_problem_;
  bool has_logged_readiness_ = false;

  std::mutex supervisor_mutex_;  // guards the next two members
  sql::PostgresReportTable peer_reports_;
  bool has_new_reports_ = false;
  std::atomic<bool> should_stop_supervisor_{false};
  // Makes the supervisor thread wake up and call sql::PostgresSupervisor::step().
  Wakeup supervisor_wakeup_;
  std::thread supervisor_thread_;
  std::list<PeriodicThread> periodic_threads_;
};

// =================================================================================================
// Bodies
// =================================================================================================

// Shuts the service down. PostgreSQL is stopped first, to unblock any session or command that is
// waiting for PostgreSQL.
inline Service::~Service() {
  environment_.group.set_listener(nullptr);
  is_preparing_to_stop_ = refuses_clients_ = true;
  shared_status_.close();
  should_stop_supervisor_ = true;
  supervisor_wakeup_.wake();
  if (supervisor_thread_.joinable()) supervisor_thread_.join();
  session_registry_.close();
  periodic_threads_.clear();
  admin_thread_pool_.stop();
}

//   the probes fail ──> new clients are refused, and open transactions finish ──> the primary moves
inline bool Service::poll_shutdown_preparation() {
  constexpr std::uint64_t kProbeGraceMs = 1'000;  // for a load balancer to notice
  if (!is_preparing_to_stop_.exchange(true)) stop_began_at_ms_ = clock_.now_ms();
  if (leader_transfer_deadline_ms_ == 0) {
    const SharedStatus::StatusPtr status = shared_status_.current();
    const std::uint64_t elapsed_ms = clock_.now_ms() - stop_began_at_ms_;
    if (elapsed_ms < kProbeGraceMs && status->is_accepting_clients() &&
        status->group_view.members.size() > 1)
      return false;
    refuses_clients_ = true;
    if (!session_registry_.drain(Session::Drain::kOwnClients) && elapsed_ms < timeouts::kSqlDrainMs)
      return false;
    const auto can_become_leader = [&](NodeId voter) {
      return voter != status->group_view.self && status->report_of(voter).can_lead;
    };
    if (!status->group_view.wal_metadata.is_database_established ||
        std::ranges::none_of(status->group_view.voters, can_become_leader))
      return true;
    leader_transfer_deadline_ms_ = clock_.now_ms() + timeouts::kSqlTransferMs;
    environment_.group.request_leadership_transfer(NodeId{});
    on_view_changed();
  }
  return !environment_.group.view().transfer_target ||
         clock_.now_ms() >= leader_transfer_deadline_ms_;
}

inline void Service::start_periodic_threads() {
  periodic_threads_.emplace_back().start("seshat-watchdog", kMaxSupervisorStepInterval, [this] {
    if (last_supervisor_step_at_ms_ != 0 &&
        clock_.now_ms() > last_supervisor_step_at_ms_ + 2 * kMaxSupervisorStepInterval.count())
      publish_status();
  });
  periodic_threads_.emplace_back().start(
      "seshat-probe", postgres::HealthProbe::kProbeInterval, [this] {
        if (const auto primary_services = shared_status_.current()->primary_services)
          primary_services->health_probe.run();
      });
  periodic_threads_.emplace_back().start(
      "seshat-guard", postgres::SessionWatchdog::kCheckInterval, [this] {
        const SharedStatus::StatusPtr status = shared_status_.current();
        if (status->own_report().state == sql::PostgresState::kReplica) {
          if (session_registry_.has_replica_port_clients())
            session_watchdog_.free_locks_for_replay();
          session_watchdog_.end_offending_sessions(false);
        }
        if (!status->primary_services) return;
        postgres::HealthProbe& probe = status->primary_services->health_probe;
        if (probe.is_late() && session_watchdog_.is_overloaded()) probe.record_overload();
        if (session_watchdog_.end_offending_sessions(probe.take_lock_table_full_flag()))
          probe.restart_hang_timers();
      });
  periodic_threads_.emplace_back().start("seshat-upkeep", Upkeep::kInterval, [this] {
    if (const auto primary_services = shared_status_.current()->primary_services)
      primary_services->repair();
  });
  if (environment_.config.sql.archive_dir.empty()) return;
  periodic_threads_.emplace_back().start("seshat-archive", postgres::WalArchiver::kArchiveInterval,
                                         [this] { wal_archiver_.archive_new_wal(); });
}

inline void Service::run_supervisor_loop() {
  name_this_thread("seshat-keeper");
  postgres::Server server(
      environment_.config, home_, environment_.group, early_commit_counter_,
      [this] { return session_registry_.drain(Session::Drain::kAllClients); }, logger_);
  sql::PostgresSupervisor supervisor(environment_.group, server, {system_random});
  while (!should_stop_supervisor_) {
    if (const std::lock_guard lock(supervisor_mutex_); std::exchange(has_new_reports_, false)) {
      supervisor.node_reports() = peer_reports_;
      supervisor.node_reports().record_report(supervisor.group_view().self, supervisor.own_report(),
                                              clock_.now_ms());
    }
    step_supervisor(supervisor, server);
    std::this_thread::sleep_for(supervisor.needs_frequent_steps() ? kBusySupervisorStepInterval
                                                                  : kSupervisorStepInterval);
    if (!supervisor.needs_frequent_steps())
      supervisor_wakeup_.wait_until(std::chrono::steady_clock::now() + kMaxSupervisorStepInterval);
  }
  if (primary_services_) primary_services_->outbox.stop();
}

// Calls `supervisor.step()` once, and publishes the new status. In between, creates or destroys
// `primary_services_` to match PostgreSQL's role. The order matters: the new status lets clients
// in, and the outbox must already be running to see their calls of seshat.at_commit().
inline void Service::step_supervisor(sql::PostgresSupervisor& supervisor,
                                     postgres::Server& server) {
  if (is_clone_requested_.exchange(false)) supervisor.request_clone();
  if (should_restart_primary_.exchange(false) && primary_services_)
    supervisor.stop_postgres_for_restart({"the primary has stopped serving"});
  if (primary_services_ && primary_services_->upkeep->needs_restart()) {
    server.request_repair();
    supervisor.stop_postgres_for_restart({"a superuser has locked the node out"});
  }
  supervisor.set_first_unarchived_piece(wal_archiver_.next_piece_to_archive());
  if (supervisor.own_report().state == sql::PostgresState::kReplica &&
      session_registry_.has_replica_port_clients())
    session_watchdog_.free_locks_for_replay();
  supervisor.step(clock_.now_ms());
  const sql::RaftGroupView& group_view = supervisor.group_view();
  if (supervisor.own_report().primary_term != Term{} && !primary_services_) {
    const std::size_t max_outbox_workers =
        environment_.config.sql.max_connections + postgres::kFairShareExtraConnections;
    bool needs_repair = false;
    auto new_primary_services =
        PrimaryServices::start({home_, environment_.redis_bridge, outbox_command_counts_, logger_,
                                group_view.database_history_id(), max_outbox_workers},
                               clock_, environment_.config.sql, needs_repair);
    if (needs_repair) server.request_repair();
    if (!new_primary_services)
      supervisor.stop_postgres_for_restart(
          {"the primary is not ready: " + new_primary_services.error().text});
    if (new_primary_services) primary_services_ = *std::move(new_primary_services);
  }
  sql::PostgresReport report = supervisor.own_report();
  const auto old_primary_services =
      report.primary_term == Term{} ? std::exchange(primary_services_, nullptr) : nullptr;
  if (server.installation()) add_installation_to_report(report, *server.installation());
  {
    const std::lock_guard lock(publish_mutex_);
    last_supervisor_status_ = {group_view,
                               {{group_view.self, report}},
                               server.installation() ? server.installation()->bin_dir : "",
                               supervisor.total_failure_count(),
                               supervisor.are_commits_blocked(),
                               primary_services_};
    last_supervisor_step_at_ms_ = clock_.now_ms();
  }
  publish_status();
  if (old_primary_services) old_primary_services->outbox.stop();
  admin_commands_.drop_idle_backups();
}

inline void Service::add_installation_to_report(sql::PostgresReport& report,
                                                const postgres::Installation& installation) {
  if (clock_.now_ms() >= next_locale_scan_at_ms_) {
    next_locale_scan_at_ms_ = clock_.now_ms() + 10'000;
    installed_locales_.clear();
    const auto add_locale = [this](std::string_view name) {
      installed_locales_ += postgres::normalize_locale(name) + " ";
    };
    if (!postgres::run_program(home_, {{"/usr/bin/locale", "-a"}, add_locale}))
      installed_locales_.clear();
  }
  report.version = installation.version;
  report.locales = installed_locales_;
}

// Publishes the current status to the sessions, and sends this node's report to the other nodes. It
// never waits for the disk or for PostgreSQL.
inline void Service::publish_status() {
  const std::lock_guard lock(publish_mutex_);
  const std::uint64_t now_ms = clock_.now_ms();
  const sql::PostgresReportTable reports = [this] {
    const std::lock_guard reports_lock(supervisor_mutex_);
    return peer_reports_;
  }();
  ServiceStatus status = last_supervisor_status_;
  status.group_view = environment_.group.view();
  sql::PostgresReport& own_report = status.reports[status.group_view.self];
  if (!status.group_view.is_caught_up_leader || own_report.primary_term != status.group_view.term)
    own_report.primary_term = {};
  fail_over_if_postgres_hangs(status, reports, own_report);
  own_report.can_lead = own_report.can_lead && !is_preparing_to_stop_;
  if (own_report.problem.empty()) own_report.problem = wal_archiver_.unhealthy_reason();
  if (own_report.problem.empty() && status.primary_services)
    own_report.problem = status.primary_services->outbox.any_worker_error();
  // A leader that is leaving is no longer a member. It needs reports to commit, and to choose its
  // successor.
  std::set<NodeId> nodes(status.group_view.members.begin(), status.group_view.members.end());
  if (status.group_view.leader != NodeId{}) nodes.insert(status.group_view.leader);
  std::vector<NodeId> transfer_candidates;
  for (const NodeId node : nodes) {
    if (const sql::PostgresReport* report = reports.fresh_report_of(node, now_ms))
      status.reports[node] = *report;
    if (status.report_of(node).can_lead && status.report_of(node).is_caught_up)
      transfer_candidates.push_back(node);
  }
  environment_.group.set_transfer_candidates(std::move(transfer_candidates));
  session_registry_.close_stale_sessions(status);
  log_status_changes(own_report, status);
  shared_status_.publish(status);
  if (status.is_accepting_clients()) last_served_at_ms_ = now_ms;
  const auto fields_sent_on_change = [](const sql::PostgresReport& report) {
    return std::tie(report.state, report.problem, report.database_id, report.can_lead,
                    report.primary_term, report.admits_clients, report.replica_term,
                    report.clone_source_term, report.is_caught_up);
  };
  if (now_ms < next_report_at_ms_ &&
      fields_sent_on_change(own_report) == fields_sent_on_change(last_sent_report_))
    return;
  next_report_at_ms_ = now_ms + sql::PostgresReportTable::kReportIntervalMs;
  last_sent_report_ = own_report;
  for (const NodeId node : nodes) {
    if (node != status.group_view.self)
      environment_.group.send(
          node, {EncodedMessageKind::kSqlReport, protobuf::encode<proto::SqlReport>(own_report)});
  }
  tunnel_registry_.tick();
}

// Transfers leadership if this node's PostgreSQL hangs. A primary counts as hung if its health
// probe keeps failing. A server that is not the primary counts as hung if it blocks
// sql::PostgresSupervisor::step(). A hung primary is also restarted: at once if another node can
// take over, otherwise after kMaxHangBeforeRestartMs.
inline void Service::fail_over_if_postgres_hangs(const ServiceStatus& status,
                                                 const sql::PostgresReportTable& reports,
                                                 sql::PostgresReport& own_report) {
  constexpr std::uint64_t kMaxHangBeforeRestartMs = 20'000;
  const std::uint64_t now_ms = clock_.now_ms();
  const bool is_primary = own_report.primary_term != Term{};
  const postgres::HealthProbe::FailureStatus failure_status =
      is_primary ? status.primary_services->health_probe.poll_failure_status(
                       status.group_view.wal_metadata.end_lsn)
                 : postgres::HealthProbe::FailureStatus{now_ms - last_supervisor_step_at_ms_,
                                                        "it or its disk does not answer"};
  // A stalled disk may be the cause. It can look like overload, and a restart of PostgreSQL would
  // not cure it. So let Raft test the disk.
  if (failure_status.duration_ms >= postgres::HealthProbe::kHangTimeoutMs)
    environment_.group.probe_disk();
  if (failure_status.duration_ms < failure_status.timeout_ms) return;
  own_report.problem = "PostgreSQL does not serve: " + failure_status.reason;
  own_report.admits_clients = own_report.can_lead = own_report.is_caught_up = false;
  const NodeId successor = reports.best_next_leader(status.group_view, false, now_ms);
  const bool has_successor =
      successor != NodeId{} &&
      (!is_primary || reports.majority_has_database_copy(status.group_view, 0, now_ms));
  if (has_successor && status.group_view.leader == status.group_view.self)
    environment_.group.transfer_leadership(successor);
  if (is_primary && (has_successor || failure_status.duration_ms > kMaxHangBeforeRestartMs))
    should_restart_primary_ = true;
}

inline void Service::log_status_changes(const sql::PostgresReport& report,
                                        const ServiceStatus& status) {
  if (report.problem != last_logged_problem_ && !report.problem.empty()) {
    logger_.warn("SQL has a problem on this node", {{"reason", report.problem}});
  }
  last_logged_problem_ = report.problem;
  const bool should_log_as_debug = report.state == sql::PostgresState::kWaiting ||
                                   report.state == sql::PostgresState::kStarting ||
                                   report.state == sql::PostgresState::kUnusable;
  if (report.state != last_sent_report_.state) {
    logger_.log(should_log_as_debug ? LogLevel::kDebug : LogLevel::kInfo,
                "PostgreSQL has a new state", {{"state", name_of(report.state)}});
  }
  if (status.is_accepting_clients() && !std::exchange(has_logged_readiness_, true)) {
    logger_.info("ready for SQL clients", {{"address", environment_.config.sql.addr}});
  }
}

inline sql::Metrics Service::metrics() const {
  const SharedStatus::StatusPtr status = shared_status_.current();
  const sql::WalMetadata& wal_metadata = status->group_view.wal_metadata;
  const auto has_database_copy = [&](const sql::PostgresReport& report) {
    return report.database_id != 0 && report.database_id == wal_metadata.database.random_id;
  };
  sql::Metrics metrics;
  metrics.not_serving_reason = status->why_not_serving();
  metrics.is_primary = status->own_report().state == sql::PostgresState::kPrimary;
  metrics.primary_node_id = status->is_accepting_clients() ? status->group_view.leader.value : 0;
  // Make a rolling restart wait while this node's SQL database is missing or out of date. The
  // exception is Raft term 0, when SQL is still being enabled and no database exists yet. If SQL
  // stays down, no node may have a current copy, and the keys must still have ready nodes.
  constexpr std::uint64_t kMaxFailoverMs = 15'000;
  if (clock_.now_ms() < last_served_at_ms_ + kMaxFailoverMs &&
      (status->group_view.self == NodeId{} ||
       (status->group_view.term != Term{} && !status->own_report().is_caught_up))) {
    metrics.restart_blocked_reason =
        "this node has no current copy of the SQL database; see seshat sql status";
  }
  metrics.are_commits_blocked = status->are_commits_blocked;
  metrics.has_database_copy = has_database_copy(status->own_report());
  std::uint64_t copy_count = 0;
  for (const auto& [node, report] : status->reports)
    copy_count += has_database_copy(report) ? 1 : 0;
  const auto& primary = status->primary_services;
  metrics.for_prometheus = {
      {"seshat_sql_serving", "gauge", "1 if SQL clients of this node reach a primary",
       metrics.not_serving_reason.empty() ? 1U : 0U},
      {"seshat_sql_is_primary", "gauge", "1 if this node's PostgreSQL is the primary",
       metrics.is_primary ? 1U : 0U},
      {"seshat_sql_primary_node", "gauge", "The id of the node with the primary; 0: none",
       metrics.primary_node_id},
      {"seshat_sql_commits_wait", "gauge", "1 if commits wait here until a majority has a copy",
       metrics.are_commits_blocked ? 1U : 0U},
      {"seshat_sql_archive_fails", "gauge", "1 if this node can't archive WAL",
       wal_archiver_.unhealthy_reason().empty() ? 0U : 1U},
      {"seshat_sql_archive_lag_seconds", "gauge",
       "How long committed WAL has waited for this node's archive", wal_archiver_.lag_secs()},
      {"seshat_sql_archive_gaps_total", "counter", "Gaps that this node has left in its archive",
       wal_archiver_.wal_gap_count()},
      {"seshat_sql_has_copy", "gauge", "1 if this node has a copy of the database",
       metrics.has_database_copy ? 1U : 0U},
      {"seshat_sql_copies", "gauge", "Nodes that report a copy of the database", copy_count},
      {"seshat_sql_wal_bytes_total", "counter", "The end of the committed WAL",
       wal_metadata.end_lsn},
      {"seshat_sql_kept_wal_bytes", "gauge", "WAL that some node still needs",
       wal_metadata.retained_bytes()},
      {"seshat_sql_replay_lag_bytes", "gauge", "Committed WAL that this replica has not replayed",
       status->own_report().replay_lag_bytes},
      {"seshat_sql_connections", "gauge", "Connected SQL clients",
       session_registry_.client_session_count()},
      {"seshat_sql_failures_total", "counter",
       "Failures of PostgreSQL, and of attempts to get a copy", status->postgres_failure_count},
      {"seshat_sql_outbox_fails", "gauge", "1 if this node can't read an outbox",
       primary && !primary->outbox.any_worker_error().empty() ? 1U : 0U},
      {"seshat_sql_outbox_waiting", "gauge",
       "Transactions whose commands of at_commit have not run",
       primary ? primary->outbox.pending_transaction_count() : 0},
      {"seshat_sql_outbox_executed_total", "counter", "Commands of at_commit that were executed",
       outbox_command_counts_.executed_count},
      {"seshat_sql_outbox_failed_total", "counter",
       "Commands of at_commit that ended with an error", outbox_command_counts_.failed_count},
  };
  return metrics;
}

}  // namespace seshat::sql_server

inline seshat::Result<std::unique_ptr<seshat::SqlServer>> seshat::open_sql_server(
    SqlServer::Environment environment, const Logger& logger) {
  auto home =
      postgres::PostgresHome::open(environment.config.node.data_dir, environment.config.sql.user);
  if (!home) return home.error();
  auto service =
      std::make_unique<sql_server::Service>(std::move(environment), *std::move(home), logger);
  if (Result<void> started = service->start(); !started) return started.error();
  return std::unique_ptr<SqlServer>(std::move(service));
}

#endif  // SESHAT_ADD_ONS_SQL_SERVER_SERVICE_HPP
