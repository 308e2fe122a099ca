// seshat/sql_server/service.hpp - the implementation of sql_server.hpp.
//
//   sql::Group ── view, reports ──> the keeper's thread ──> postgres::Server, Outbox
//                                         │ Board
//   ports, tunnels ─────────────────> Sessions              SESHAT.SQL ──> Commands
//
// Threads: the keeper's thread makes all decisions, and may wait for the disk and for PostgreSQL. The
//          event loop only leaves messages here.
#ifndef SESHAT_SQL_SERVER_SERVICE_HPP
#define SESHAT_SQL_SERVER_SERVICE_HPP

#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <functional>
#include <future>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <thread>
#include <tuple>
#include <utility>
#include <vector>

#include "seshat/backup/sql_file.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/random.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/base/work_pool.hpp"
#include "seshat/postgres/home.hpp"
#include "seshat/postgres/outbox.hpp"
#include "seshat/postgres/server.hpp"
#include "seshat/sql/keeper.hpp"
#include "seshat/sql_server.hpp"
#include "seshat/sql_server/board.hpp"
#include "seshat/sql_server/commands.hpp"
#include "seshat/sql_server/gate.hpp"
#include "seshat/sql_server/sessions.hpp"
#include "seshat/sql_server/tunnels.hpp"

namespace seshat::sql_server {

class Service final : public SqlServer, private sql::Group::Listener {
 public:
  Service(Environment environment, postgres::Home home, const Logger& logger)
      : environment_(std::move(environment)),
        home_(std::move(home)),
        logger_(logger.of(LogPart::kNode)) {}
  ~Service() override;
  Service(const Service&) = delete;
  Service& operator=(const Service&) = delete;

  [[nodiscard]] Result<void> start() {
    if (Result<void> listening = sessions_.listen(); !listening) return listening;
    environment_.group.listen(this);
    operators_.start(2, "seshat-sql-ask");
    thread_ = std::thread([this] { run(); });
    return {};
  }

  void administer(std::vector<std::string> words, std::function<void(std::string)> done) override {
    if (equals_ignoring_case(words.at(0), "status")) return done(commands_.run(words));
    operators_.post(
        [this, words = std::move(words), done = std::move(done)] { done(commands_.run(words)); });
  }
  [[nodiscard]] sql::Metrics metrics() const override;
  void set_tls(std::shared_ptr<const tls::Context> tls) override {
    sessions_.set_tls(std::move(tls));
  }

 private:
  // A report of another node; nullopt: the connection to it has ended.
  using News = std::pair<NodeId, std::optional<sql::Report>>;

  static constexpr std::chrono::milliseconds kShortestStep{4};  // so that WAL is written in batches
  static constexpr std::chrono::milliseconds kLongestStep{100};

  // ---- sql::Group::Listener
  void view_changed() override {
    const std::lock_guard lock(mutex_);
    if (!std::exchange(has_changed_, true)) changed_.notify_one();
  }
  void received(NodeId from, std::string_view bytes) override {
    Result<Message> message = sql::decode<Message>(bytes);
    if (!message) return;
    if (message->kind == Message::Kind::kReport) return leave({from, std::move(message->report)});
    if (auto tunnel = tunnels_.receive(from, *message)) {
      const std::string host =
          message->caller == Caller::kNode ? "" : "node " + std::to_string(from.value);
      sessions_.add({std::move(tunnel), Session::Entrance::kTunnel, message->caller, message->term},
                    host);
    }
  }
  void disconnected(NodeId node) override {
    tunnels_.disconnected(node);
    leave({node, std::nullopt});
  }
  void leave(News news) {
    const std::lock_guard lock(mutex_);
    news_[news.first] = std::move(news.second);
    has_changed_ = true;
    changed_.notify_one();
  }

  // ---- The keeper's thread
  void run();
  void step(sql::Keeper& keeper, const postgres::Server& server);
  [[nodiscard]] sql::Report own_report(const sql::Keeper& keeper, const postgres::Server& server);
  void keep_outbox(sql::Report& report, const sql::View& view);
  void log_changes(const sql::Report& report, const Situation& now);

  // It waits for the outbox's connection, so that DROP DATABASE can't discard the command.
  [[nodiscard]] bool announce(const std::string& oid) {
    std::unique_lock lock(outbox_mutex_);
    if (!outbox_) return false;
    const std::shared_future<bool> connected = outbox_->announce(oid);
    lock.unlock();
    return connected.wait_for(std::chrono::seconds(10)) == std::future_status::ready &&
           connected.get();
  }

  const Environment environment_;
  postgres::Home home_;
  const Logger logger_;
  const BootClock clock_{};
  Board board_;
  Tunnels tunnels_{environment_.group, clock_};
  postgres::EarlyCommits early_commits_;
  Gate gate_{environment_.group, home_, early_commits_};
  postgres::Outbox::Counts counts_;
  std::mutex outbox_mutex_;  // guards changes of outbox_
  std::unique_ptr<postgres::Outbox> outbox_;
  std::atomic<std::uint64_t> has_users_in_{0};
  std::atomic<bool> wants_clone_{false};
  const Session::Environment for_sessions_{environment_.config,
                                           home_,
                                           board_,
                                           tunnels_,
                                           gate_,
                                           environment_.keys,
                                           clock_,
                                           [this](const std::string& oid) { return announce(oid); },

                                           has_users_in_};
  Sessions sessions_{for_sessions_, environment_.tls};
  Commands commands_{{home_, board_, clock_, [this] { wants_clone_ = true; }}};
  WorkPool operators_;

  // Used by the keeper's thread
  sql::Report sent_;
  std::uint64_t report_at_ms_ = 0;
  std::string extensions_;
  std::uint64_t extensions_at_ms_ = 0;
  std::string logged_problem_;
  bool was_ready_ = false;

  std::mutex mutex_;  // guards the next three
  std::map<NodeId, std::optional<sql::Report>> news_;
  bool has_changed_ = false;
  bool is_stopping_ = false;
  std::condition_variable changed_;
  std::thread thread_;
};

// =================================================================================================
// Bodies
// =================================================================================================

// Sessions and commands that wait for PostgreSQL end when it has stopped.
inline Service::~Service() {
  environment_.group.listen(nullptr);
  board_.close();
  sessions_.close();
  {
    const std::lock_guard lock(mutex_);
    is_stopping_ = true;
  }
  changed_.notify_one();
  if (thread_.joinable()) thread_.join();
  operators_.stop();
}

inline void Service::run() {
  name_this_thread("seshat-keeper");
  postgres::Server server(environment_.config.sql, home_, early_commits_, logger_);
  sql::Keeper keeper(environment_.group, server, {system_random});
  std::unique_lock lock(mutex_);
  while (!is_stopping_) {
    has_changed_ = false;
    for (auto& [node, report] : std::exchange(news_, {})) {
      report ? keeper.reports().heard(node, *std::move(report), clock_.now_ms())
             : keeper.reports().disconnected(node);
    }
    lock.unlock();
    step(keeper, server);
    std::this_thread::sleep_for(kShortestStep);
    lock.lock();
    if (!keeper.is_busy())
      changed_.wait_for(lock, kLongestStep, [this] { return has_changed_ || is_stopping_; });
  }
  lock.unlock();
  sql::Report none;
  keep_outbox(none, {});
}

inline void Service::step(sql::Keeper& keeper, const postgres::Server& server) {
  if (wants_clone_.exchange(false)) keeper.ask_for_clone();
  keeper.step(clock_.now_ms());
  const std::uint64_t now_ms = clock_.now_ms();
  Situation now{keeper.view(),
                {},
                server.installation() ? server.installation()->bin : "",
                keeper.failures()};
  for (const NodeId node : now.view.members) {
    if (const sql::Report* report = keeper.reports().of(node, now_ms)) now.reports[node] = *report;
  }
  sql::Report& own = now.reports[now.view.self] = own_report(keeper, server);
  keep_outbox(own, now.view);
  sessions_.check(now);
  log_changes(own, now);
  board_.publish(now);
  const auto essence = [](const sql::Report& report) {
    return std::tie(report.state, report.database, report.can_lead, report.primary_in,
                    report.admits_clients);
  };
  if (now_ms < report_at_ms_ && essence(own) == essence(sent_)) return;
  report_at_ms_ = now_ms + sql::Reports::kIntervalMs;
  sent_ = own;
  for (const NodeId node : now.view.members) {
    if (node != now.view.self) environment_.group.send(node, sql::encode(Message{.report = own}));
  }
  tunnels_.tick();
  commands_.drop_idle_backups();
  if (now.view.log.is_established && own.state == sql::State::kPrimary)
    home_.remove(backup::kRestoredSqlFile);
}

inline sql::Report Service::own_report(const sql::Keeper& keeper, const postgres::Server& server) {
  sql::Report report = keeper.report();
  if (!server.installation()) return report;
  if (clock_.now_ms() >= extensions_at_ms_) {
    extensions_at_ms_ = clock_.now_ms() + 4 * sql::Reports::kIntervalMs;
    extensions_ = postgres::extensions_of(*server.installation());
  }
  report.version = server.installation()->version;
  report.extensions = extensions_;
  return report;
}

// A primary serves only while its outbox runs, because that must hear of every at_commit.
inline void Service::keep_outbox(sql::Report& report, const sql::View& view) {
  std::unique_ptr<postgres::Outbox> next;
  if ((report.primary_in != Term{}) == (outbox_ != nullptr)) return;
  if (report.primary_in != Term{}) {
    auto started = postgres::Outbox::start(
        {home_, environment_.keys, counts_, logger_, view.log.database.token});
    if (started) {
      next = *std::move(started);
    } else {
      report.problem = "the outbox can't start: " + started.error().text;
      report.primary_in = {};
    }
  }
  const std::lock_guard lock(outbox_mutex_);
  outbox_.swap(next);
}

inline void Service::log_changes(const sql::Report& report, const Situation& now) {
  if (report.problem != logged_problem_ && !report.problem.empty()) {
    logger_.warn("SQL has a problem on this node", {{"reason", report.problem}});
  }
  logged_problem_ = report.problem;
  const bool is_step = report.state == sql::State::kWaiting ||
                       report.state == sql::State::kStarting ||
                       report.state == sql::State::kUnusable;
  if (report.state != sent_.state) {
    logger_.log(is_step ? LogLevel::kDebug : LogLevel::kInfo, "PostgreSQL has a new state",
                {{"state", name_of(report.state)}});
  }
  if (now.admits_clients() && !std::exchange(was_ready_, true)) {
    logger_.info("ready for SQL clients", {{"address", environment_.config.sql.addr}});
  }
}

inline sql::Metrics Service::metrics() const {
  const Board::Now now = board_.now();
  const sql::WalLog& log = now->view.log;
  const auto has_copy = [&](const sql::Report& report) {
    return report.database != 0 && report.database == log.database.token;
  };
  sql::Metrics metrics;
  metrics.not_serving = now->why_not_serving();
  metrics.is_primary = now->own().state == sql::State::kPrimary;
  metrics.has_copy = has_copy(now->own());
  for (const auto& [node, report] : now->reports) metrics.copies += has_copy(report) ? 1 : 0;
  metrics.wal_end_bytes = log.end;
  metrics.kept_wal_bytes = log.kept_bytes();
  metrics.replay_lag_bytes = now->own().lag_bytes;
  metrics.connections = sessions_.count();
  metrics.failures = now->failures;
  metrics.outbox_executed = counts_.executed;
  metrics.outbox_failed = counts_.failed;
  return metrics;
}

}  // namespace seshat::sql_server

template <class>
seshat::Result<std::unique_ptr<seshat::SqlServer>> seshat::open_sql_server(
    SqlServer::Environment environment, const Logger& logger) {
  auto home = postgres::Home::open(environment.config.node.data_dir, environment.config.sql.user);
  if (!home) return home.error();
  auto service =
      std::make_unique<sql_server::Service>(std::move(environment), *std::move(home), logger);
  if (Result<void> started = service->start(); !started) return started.error();
  return std::unique_ptr<SqlServer>(std::move(service));
}

#endif  // SESHAT_SQL_SERVER_SERVICE_HPP
