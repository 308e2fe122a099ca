// seshat/postgres/server.hpp - the PostgreSQL server of this node. It implements sql/postgres.hpp.
//
// Threads: the keeper's; see sql/postgres.hpp.
#ifndef SESHAT_POSTGRES_SERVER_HPP
#define SESHAT_POSTGRES_SERVER_HPP

#include <sys/utsname.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <chrono>
#include <csignal>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/postgres/connection.hpp"
#include "seshat/postgres/copy_maker.hpp"
#include "seshat/postgres/early_commits.hpp"
#include "seshat/postgres/home.hpp"
#include "seshat/postgres/installation.hpp"
#include "seshat/postgres/program.hpp"
#include "seshat/postgres/settings.hpp"
#include "seshat/postgres/wal_files.hpp"
#include "seshat/postgres/wal_stream.hpp"
#include "seshat/sql/postgres.hpp"

namespace seshat::postgres {

// The level at which the node logs a line of the server.
[[nodiscard]] inline LogLevel level_of(std::string_view line) {
  // What a server says at each start and promotion, or while it waits for WAL.
  constexpr auto kRoutine =
      std::to_array<std::string_view>({"invalid record length",
                                       "invalid magic number",
                                       "unexpected pageaddr",
                                       "invalid resource manager",
                                       "incorrect prev-link",
                                       "incorrect resource manager",
                                       "contrecord",
                                       "the database system is",
                                       "database system ",
                                       "starting PostgreSQL",
                                       "listening on",
                                       "standby mode",
                                       "redo ",
                                       "consistent recovery state",
                                       "timeline",
                                       "promote request",
                                       "archive recovery complete",
                                       "last completed transaction",
                                       "shutdown request",
                                       "aborting any active",
                                       "shutting down",
                                       "primary_conninfo",
                                       "will regularly poll",
                                       "standby \"seshat\"",
                                       "on standby connection",
                                       "_REPLICATION",
                                       "replication slot \"seshat\"",
                                       "logical replication launcher",
                                       "backup recovery",
                                       "If this has occurred more than once"});
  const auto has = [&](std::string_view part) { return line.find(part) != std::string_view::npos; };
  if (line.starts_with("PANIC:")) return LogLevel::kError;
  if (line.starts_with("FATAL:") && !has("the database system is")) return LogLevel::kWarn;
  return std::ranges::any_of(kRoutine, has) ? LogLevel::kDebug : LogLevel::kInfo;
}

class Server final : public sql::Postgres {
 public:
  Server(const Config::Sql& config, Home& home, EarlyCommits& early_commits, Logger logger)
      : config_(config), home_(home), early_commits_(early_commits), logger_(std::move(logger)) {}
  // A clean shutdown spares the next start a recovery.
  ~Server() override {
    early_commits_.watch(nullptr);
    maker_.reset();
    stream_.reset();
    control_.reset();
    for (const int signal : {SIGINT, SIGQUIT}) {
      if (!program_) return;
      program_->send(signal);
      if (program_->wait(std::chrono::seconds(10))) return;
    }
  }
  Server(const Server&) = delete;
  Server& operator=(const Server&) = delete;

  [[nodiscard]] const Result<Installation>& installation() const { return installation_; }

  [[nodiscard]] Result<sql::Database> check(const sql::Database& database) override;
  [[nodiscard]] Status poll() override;

  [[nodiscard]] sql::Copy load() override {
    const Result<sql::Copy> copy = sql::decode<sql::Copy>(home_.read("copy"));
    return copy && home_.has("data/PG_VERSION") ? *copy : sql::Copy{};
  }
  [[nodiscard]] Result<void> save(const sql::Copy& copy) override {
    if (Result<void> synced = files_.sync(); !synced) return synced;
    return home_.write("copy", sql::encode(copy), Home::Sync::kYes);
  }
  [[nodiscard]] Result<void> write(const sql::Piece& piece) override { return files_.write(piece); }
  // A promotion removes this file before it writes any WAL.
  [[nodiscard]] bool is_still_replica() override {
    if (!home_.has("data/standby.signal")) return false;
    files_.remove_unborn_timelines();
    return true;
  }

  void make_copy(Method method, std::uint32_t timeline) override {
    maker_.emplace(CopyMaker::Environment{config_, home_, *installation_, logger_}, method,
                   timeline);
    activity_ = Activity::kCopying;
  }
  void start(sql::Copy::Kind as) override;
  [[nodiscard]] Result<Replay> replay(const sql::WalLog& log) override;
  void promote() override {
    goal_ = Activity::kPrimary;
    activity_ = Activity::kStarting;
    const auto asked =
        ask("SELECT count(pg_terminate_backend(pid)), pg_promote(false) FROM pg_stat_activity "
            "WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()",
            2);
    if (!asked) fail(asked.error());
  }
  [[nodiscard]] Result<Origin> origin() override;
  void stream(std::shared_ptr<sql::WalFeed> feed) override {
    stream_.reset();
    auto connection = Connection::open(home_, {Port::kServer, "postgres", true, kTimeout});
    if (!connection) return fail(connection.error());
    stream_.emplace(*std::move(connection), std::move(feed));
  }
  // On a full disk, this may need several attempts.
  void set_read_only(bool is_read_only) override {
    if (is_read_only == is_read_only_ || !program_ ||
        !write_settings(config_, home_, minimums_, is_read_only))
      return;
    is_read_only_ = is_read_only;
    program_->send(SIGHUP);
  }
  void stop() override;

 private:
  static constexpr std::chrono::seconds kTimeout{15};
  static constexpr std::uint64_t kSearchIntervalMs = 3'000;
  static constexpr std::uint64_t kKillAfterMs = 8'000;

  void fail(const Error& error) {
    stop();
    failure_ = error;
  }
  [[nodiscard]] Result<Connection::Row> ask(std::string_view query, std::size_t columns) {
    if (!control_) {
      auto opened = Connection::open(home_, {Port::kServer, "postgres", false, kTimeout});
      if (!opened) return opened.error();
      control_ = *std::move(opened);
    }
    return control_->row(query, columns);
  }
  void take_line(std::string_view line);
  [[nodiscard]] Minimums needed_by_replica() const;
  void watch_start();

  const Config::Sql& config_;
  Home& home_;
  EarlyCommits& early_commits_;
  const Logger logger_;
  BootClock clock_;
  Result<Installation> installation_ = Error{};
  std::uint32_t searched_major_ = 0;
  std::uint64_t search_at_ms_ = 0;
  WalFiles files_{home_};

  Activity activity_ = Activity::kStopped;
  Activity goal_ = Activity::kReplica;  // while it starts
  std::uint64_t kill_at_ms_ = 0;
  bool is_read_only_ = false;
  Minimums minimums_;
  std::string awaited_;        // the last line in which the server has said that it waits for WAL
  std::atomic<int> waits_{0};  // how often it has repeated that line
  std::optional<Error> failure_;
  std::optional<CopyMaker> maker_;
  std::optional<Program> program_;
  std::unique_ptr<Connection> control_;
  std::optional<WalStream> stream_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Result<sql::Database> Server::check(const sql::Database& database) {
  const bool is_new_version = database.major != 0 && database.major != searched_major_;
  if (is_new_version || (!installation_ && clock_.now_ms() >= search_at_ms_)) {
    installation_ = find_installation(config_.postgres_dir, database.major);
    searched_major_ = database.major;
    search_at_ms_ = clock_.now_ms() + kSearchIntervalMs;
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
  const bool was_wanted = activity_ != Activity::kStopping;
  std::optional<Lsn> copied_to;
  if (const auto made = maker_ ? maker_->take_result() : std::nullopt) {
    maker_.reset();
    if (was_wanted && *made) copied_to = **made;
    if (was_wanted && !*made) failure_ = made->error();
  }
  if (const auto ended = program_ ? program_->wait({}) : std::nullopt) {
    stream_.reset();
    control_.reset();
    early_commits_.watch(nullptr);
    program_.reset();
    if (was_wanted) failure_ = *ended ? Error{"something has stopped PostgreSQL"} : ended->error();
  }
  if (!maker_ && !program_) {
    activity_ = Activity::kStopped;
    return {activity_, std::exchange(failure_, std::nullopt), copied_to};
  }
  if (activity_ == Activity::kStarting) watch_start();
  if (!was_wanted && program_ && clock_.now_ms() >= kill_at_ms_) program_->send(SIGKILL);
  return {activity_};
}

// No program of the server runs, so its lock files are old. A process that nobody has reaped would
// seem to hold them. A slot on a replica would keep its WAL for ever.
inline void Server::start(sql::Copy::Kind as) {
  for (const std::string& file :
       {std::string("data/postmaster.pid"), Home::socket(Port::kServer) + ".lock",
        std::string("data/promote")}) {
    home_.remove(file);
  }
  goal_ = as == sql::Copy::Kind::kPrimary ? Activity::kPrimary : Activity::kReplica;
  is_read_only_ = false;
  minimums_ = goal_ == Activity::kReplica ? needed_by_replica() : Minimums{};
  Result<void> prepared = write_settings(config_, home_, minimums_);
  if (prepared && goal_ == Activity::kReplica) {
    home_.remove("data/pg_replslot/seshat");
    if (!home_.has("data/standby.signal"))
      prepared = Error{home_.name_of("data/standby.signal") + " is missing"};
  }
  if (!prepared) return fail(prepared.error());
  waits_ = 0;
  program_.emplace(
      home_, Program::Options{{installation_->bin + "/postgres", "-D", home_.their_path("data")},
                              {},
                              -1,
                              [this](std::string_view line) { take_line(line); }});
  early_commits_.watch(&*program_);
  activity_ = Activity::kStarting;
}

inline void Server::take_line(std::string_view line) {
  early_commits_.note(line);
  if (!line.starts_with("LOG:  waiting for WAL"))
    return logger_.log(level_of(line), "PostgreSQL", {{"text", line}});
  waits_ = std::exchange(awaited_, line) == line ? waits_ + 1 : 0;
}

// A replica needs at least the limits that its primary has, which its control file records.
inline Minimums Server::needed_by_replica() const {
  constexpr std::array<std::pair<std::string_view, const char*>, 4> kNames = {
      {{"max_connections setting:", "max_connections"},
       {"max_locks_per_xact setting:", "max_locks_per_transaction"},
       {"max_prepared_xacts setting:", "max_prepared_transactions"},
       {"max_worker_processes setting:", "max_worker_processes"}}};
  Minimums needed;
  const auto take = [&](std::string_view line) {
    for (const auto& [label, name] : kNames) {
      if (line.starts_with(label))
        needed[name] = parse_number<std::uint64_t>(split(line, " ").back()).value_or(0);
    }
  };
  (void)run(home_,
            {{installation_->bin + "/pg_controldata", home_.their_path("data")}, {}, -1, take},
            false);
  return needed;
}

// The last line of postmaster.pid says when the server takes connections.
inline void Server::watch_start() {
  constexpr int kMaxWaits = 500;  // ten seconds
  if (!control_ && waits_ > kMaxWaits)
    return fail({"the replica lacks WAL that it needs to start"});
  if (!control_ && home_.read("data/postmaster.pid").find("\nready") == std::string::npos) return;
  const auto row = ask("SELECT pg_is_in_recovery()", 1);
  if (!row) return fail(row.error());
  if ((*row)[0] == (goal_ == Activity::kReplica ? "t" : "f")) activity_ = goal_;
}

inline void Server::stop() {
  activity_ = Activity::kStopping;
  kill_at_ms_ = clock_.now_ms() + kKillAfterMs;
  if (maker_) maker_->cancel();
  if (program_) {
    program_->send(SIGQUIT);
    program_->send(SIGCONT);
  }
  stream_.reset();
  control_.reset();
}

// A server that is promoted does not look for WAL again. So it is not enough that the files are
// complete: it must have replayed them, up to a record that the log has only a part of.
inline Result<Server::Replay> Server::replay(const sql::WalLog& log) {
  const auto row =
      ask("SELECT pg_last_wal_replay_lsn(), EXISTS (SELECT FROM pg_stat_get_activity(NULL) WHERE "
          "backend_type = 'startup' AND wait_event = 'RecoveryRetrieveRetryInterval'), "
          "pg_is_wal_replay_paused()",
          3);
  if (!row) return row.error();
  if ((*row)[2] == "t") return Error{"the replica restarts, because the primary has higher limits"};
  Replay replay{lsn_of((*row)[0]), (*row)[1] == "t"};
  replay.is_complete = replay.position >= log.end ||
                       (replay.is_waiting && replay.position > log.current().begins_at &&
                        files_.is_incomplete(log.current().number, replay.position, log.end));
  return replay;
}

inline Result<Server::Origin> Server::origin() {
  const auto row = ask(
      "SELECT pg_walfile_name(pg_current_wal_insert_lsn()), pg_current_wal_flush_lsn(), redo_lsn "
      "FROM pg_control_checkpoint()",
      3);
  if (!row) return row.error();
  Origin origin;
  origin.timeline = static_cast<std::uint32_t>(from_hex((*row)[0].substr(0, 8)));
  origin.flushed = lsn_of((*row)[1]);
  origin.checkpoint = lsn_of((*row)[2]);
  origin.history = home_.read(std::string(kWalDirectory) + history_name(origin.timeline));
  const Forks forks = forks_of(origin.history);
  if (!forks.empty()) std::tie(origin.parent, origin.fork) = *forks.rbegin();
  return origin;
}

}  // namespace seshat::postgres

#endif  // SESHAT_POSTGRES_SERVER_HPP
