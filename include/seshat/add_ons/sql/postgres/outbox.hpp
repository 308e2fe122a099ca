// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/outbox.hpp - runs the Redis commands that seshat.at_commit() has queued.
//
//   at_commit() ── register_call() ──> the worker of its database ──> OutboxDelivery
//   COMMIT ────── await_commands() <──────────────┘
//
// The outbox runs on the primary's node. Each database is served by a worker thread. The worker
// stays connected from a call of at_commit() until the database's outbox is empty. This connection
// blocks DROP DATABASE, which would otherwise destroy the queued commands.
//
// An initial scan starts a worker for every database, to run the commands left over from the
// previous primary. A client's DROP DATABASE is delayed until this scan has ended.
//
// Bounds:  at most max_workers databases at a time, each with kMaxPendingTransactions pending
//          transactions. At these limits, at_commit() waits for room, and fails after a timeout.
// Threads: any. The scan and each worker have a thread, so a slow database delays no other.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_OUTBOX_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_OUTBOX_HPP

#include <algorithm>
#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <string>
#include <system_error>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/postgres/databases.hpp"
#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/add_ons/sql/postgres/outbox_delivery.hpp"
#include "seshat/add_ons/sql/redis_bridge.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/base/wakeup.hpp"

namespace seshat::postgres {

using Oid = std::uint64_t;  // object id of a database
using Pid = std::uint64_t;  // process id of a session's backend

// A transactional outbox. SQL transactions queue Redis commands with at_commit(), and this class
// runs the commands after the commit.
class Outbox {
 public:
  // The numbers of at_commit commands that have succeeded and failed, for metrics.
  struct CommandCounts {
    std::atomic<std::uint64_t> executed_count{0};
    std::atomic<std::uint64_t> failed_count{0};
  };
  struct Environment {
    const PostgresHome& home;
    sql::RedisBridge& redis_bridge;
    CommandCounts& command_counts;
    Logger logger;
    // Identifies the SQL data since its last restore or recovery; see
    // sql::RaftGroupView::database_history_id().
    std::string database_history_id;
    std::size_t max_workers;
  };
  // One call of the SQL function seshat.at_commit().
  struct AtCommitCall {
    Oid database_oid = 0;  // the database in which the function was called
    Xid xid = 0;
    Pid pid = 0;
    // Whether COMMIT waits for the command (the setting seshat.wait).
    bool should_commit_wait = true;
  };

  Outbox(Environment environment, const std::set<Oid>& database_oids)
      : environment_(std::move(environment)),
        unscanned_databases_(database_oids),
        scan_thread_([this] { run_initial_scan(); }) {}
  ~Outbox() { stop(); }
  Outbox(const Outbox&) = delete;
  Outbox& operator=(const Outbox&) = delete;
  // Wakes all waiting callers, and joins the threads. Only one thread at a time may call it.
  void stop();

  // Registers a call of seshat.at_commit(). Blocks until a worker thread is connected to the call's
  // database. That connection keeps the database from being dropped.
  [[nodiscard]] Result<void> register_call(const AtCommitCall& call);
  // Waits until the Redis commands from the committed transactions of session `pid` have run. A
  // `pid` of 0 means all sessions. Call this function when the session may have committed. Returns
  // a warning for the client, which is empty if all went well.
  // Returns nullopt if the outbox has stopped.
  [[nodiscard]] std::optional<std::string> await_commands(Oid database_oid, Pid pid);
  // Returns whether await_commands(database_oid, pid) would return at once, without a warning.
  [[nodiscard]] bool are_session_commands_done(Oid database_oid, Pid pid) const {
    const std::lock_guard lock(mutex_);
    const auto found = workers_.find(database_oid);
    return !is_stopping_ && (found == workers_.end() || !found->second->sessions.contains(pid));
  }

  [[nodiscard]] bool is_initial_scan_done() const { return is_initial_scan_done_; }
  // Waits for the initial scan of all databases. Returns false if the outbox has stopped.
  [[nodiscard]] bool await_initial_scan() {
    std::unique_lock lock(mutex_);
    state_changed_.wait(lock, [this] { return is_initial_scan_done_ || is_stopping_; });
    return !is_stopping_;
  }
  // Makes a worker thread look for pending Redis commands in the database `database_oid`, and
  // repair Seshat's schema there. Does nothing if that database was already scanned.
  [[nodiscard]] Result<void> scan_for_pending_commands(Oid database_oid) {
    std::unique_lock lock(mutex_);
    return unscanned_databases_.contains(database_oid) ? ensure_worker_connected(lock, database_oid)
                                                       : Result<void>();
  }

  // Pauses command delivery, so that a backup sees no half-delivered command. Until resume(), each
  // command has either not started or is recorded as done. Returns false after a timeout or stop().
  // The caller must call resume() whatever the result.
  [[nodiscard]] bool pause_and_await_batches() {
    std::unique_lock lock(mutex_);
    state_changed_.wait(lock, [this] { return is_initial_scan_done_ || is_stopping_; });
    ++pause_count_;
    const auto may_have_batch = [](const auto& entry) {
      return entry.second->may_have_batch_in_flight;
    };
    return state_changed_.wait_for(lock, kWorkerWaitTimeout, [&] {
      return is_stopping_ || std::ranges::none_of(workers_, may_have_batch);
    }) && !is_stopping_;
  }
  // Undoes one pause_and_await_batches(), and wakes the delivery threads.
  void resume() {
    const std::lock_guard lock(mutex_);
    --pause_count_;
    for (const auto& [database_oid, worker] : workers_) worker->wakeup->wake();
  }

  // Returns the number of committed transactions whose at_commit commands have not run yet.
  [[nodiscard]] std::uint64_t pending_transaction_count() const {
    const std::lock_guard lock(mutex_);
    std::uint64_t count = 0;
    for (const auto& [database_oid, worker] : workers_) count += worker->undelivered_xids.size();
    return count;
  }
  // Returns the error of any failing worker, or "" if none is failing.
  [[nodiscard]] std::string any_worker_error() const {
    const std::lock_guard lock(mutex_);
    return errors_by_database_.empty() ? "" : errors_by_database_.begin()->second;
  }

 private:
  // The time limit for waiting on a worker thread. It is also how long the initial scan pauses
  // before it retries a database that could not be opened.
  static constexpr std::chrono::seconds kWorkerWaitTimeout{10};
  static constexpr std::chrono::milliseconds kPollInterval{100};
  // await_commands() gives up if the shards make no progress for this long.
  static constexpr std::uint64_t kShardProgressTimeoutMs = 5'000;
  static constexpr std::uint64_t kWorkerIdleTimeoutMs = 1'000;
  static constexpr std::uint64_t kFailuresPerRepair = 25;  // about five seconds
  // The maximum number of committed transactions per database that may wait for delivery.
  static constexpr std::size_t kMaxPendingTransactions = 1'000'000;

  using Lock = std::unique_lock<std::mutex>;

  // The state of one SQL session that has called at_commit.
  struct SessionState {
    // For each pending transaction of the session: true if COMMIT waits until the transaction's
    // Redis commands have run.
    std::map<Xid, bool> should_wait_by_xid;
    std::string error;  // error of a failed command, to be reported to the session
  };
  // The thread that delivers the outbox of one database, and its state.
  struct Worker {
    // Returns the time of the latest progress in the shards that transaction `xid` waits for. A
    // shard makes progress whenever it completes a batch of commands.
    [[nodiscard]] std::uint64_t last_progress_at_ms(Xid xid) {
      std::uint64_t latest_ms = 0;
      if (!pending_shards_by_xid.contains(xid)) return latest_ms;
      for (const raft::GroupId shard : pending_shards_by_xid[xid])
        latest_ms = std::max(latest_ms, last_progress_ms_by_shard[shard]);
      return latest_ms;
    }

    std::set<Xid> open_xids;  // transactions that have called at_commit and may still be running
    std::set<Xid> undelivered_xids;  // ended transactions that still have commands to run
    std::map<Pid, SessionState> sessions;
    // For each committed transaction, the shards that still have to execute some of its commands.
    std::map<Xid, std::set<raft::GroupId>> pending_shards_by_xid;
    std::map<raft::GroupId, std::uint64_t> last_progress_ms_by_shard;
    std::uint64_t last_used_at_ms = 0;
    // queue_ended_transactions() takes PostgreSQL snapshots to see which transactions have ended.
    // These fields count the snapshots, so that await_commands() can wait for one that was taken
    // after its call.
    std::uint64_t requested_snapshot_count = 0;
    std::uint64_t processed_snapshot_count = 0;
    std::uint64_t failure_count = 0;
    std::optional<std::uint64_t> failing_since_ms;
    bool is_connected = false;
    std::uint64_t connection_count = 0;
    bool may_have_batch_in_flight = false;  // a batch of commands may be in flight to a shard
    bool has_ended = false;
    std::shared_ptr<Socket> socket;
    // Wakes the worker thread. The pointer is shared with reply callbacks, which may outlive the
    // worker.
    std::shared_ptr<Wakeup> wakeup = std::make_shared<Wakeup>();
    std::thread thread;
  };

  void run_initial_scan();
  // Starts a worker for the database `database_oid` if it has none, and waits until the worker is
  // connected. Also registers `call` with the worker, unless `call` is null.
  [[nodiscard]] Result<void> ensure_worker_connected(Lock& lock, Oid database_oid,
                                                     const AtCommitCall* call = nullptr);
  // Returns null if the database was dropped, or has no outbox.
  [[nodiscard]] Result<std::unique_ptr<Connection>> open_database(Oid oid,
                                                                  bool should_repair) const;
  void run_worker(Oid database_oid, Worker& worker);
  // Delivers the queued Redis commands of the database `database_oid` to their shards.
  [[nodiscard]] Result<void> deliver_commands(Lock& lock, Oid database_oid, Worker& worker,
                                              Connection& connection);
  // Finds the SQL transactions that have ended, and queues their outbox rows for delivery.
  [[nodiscard]] Result<void> queue_ended_transactions(Lock& lock, Worker& worker,
                                                      OutboxDelivery& delivery);
  void record_delivery_progress(Worker& worker, const OutboxDelivery::Progress& progress);
  template <class Work>
  static auto run_unlocked(Lock& lock, Work work) {
    lock.unlock();
    auto result = work();
    lock.lock();
    return result;
  }

  const Environment environment_;
  const BootClock clock_{};
  std::atomic<bool> is_initial_scan_done_{false};

  mutable std::mutex mutex_;  // guards the members below, and each Worker
  std::condition_variable state_changed_;
  bool is_stopping_ = false;
  // The number of active pauses. Workers begin new batches only while this count is 0.
  std::size_t pause_count_ = 0;
  // The databases that must still be checked for commands left over from the previous primary.
  std::set<Oid> unscanned_databases_;
  std::map<Oid, std::string> errors_by_database_;
  std::map<Oid, std::shared_ptr<Worker>> workers_;
  std::vector<std::shared_ptr<Worker>> ended_workers_;  // workers whose threads are not joined yet
  std::thread scan_thread_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline void Outbox::stop() {
  Lock lock(mutex_);
  is_stopping_ = true;
  for (const auto& [database_oid, worker] : workers_) {
    if (worker->socket) worker->socket->close();
    worker->wakeup->wake();
  }
  state_changed_.notify_all();
  state_changed_.wait(lock, [this] { return workers_.empty(); });
  for (const auto& worker : std::exchange(ended_workers_, {})) worker->thread.join();
  lock.unlock();
  if (scan_thread_.joinable()) scan_thread_.join();
}

// Starts a worker for each database, to deliver the commands that the previous primary has left in
// the outbox. Keeps retrying any database that can't be opened.
inline void Outbox::run_initial_scan() {
  name_this_thread("seshat-outbox");
  for (Lock lock(mutex_); !is_stopping_;) {
    for (const Oid database_oid : std::set(unscanned_databases_)) {
      if (unscanned_databases_.contains(database_oid))
        (void)ensure_worker_connected(lock, database_oid);
    }
    is_initial_scan_done_ = !is_stopping_;
    state_changed_.notify_all();
    if (unscanned_databases_.empty()) return;
    state_changed_.wait_for(lock, kWorkerWaitTimeout, [this] { return is_stopping_; });
  }
}

// ---- Sessions -----------------------------------------------------------------------------------

inline Result<void> Outbox::register_call(const AtCommitCall& call) {
  Lock lock(mutex_);
  const auto has_room = [&] {
    const auto found = workers_.find(call.database_oid);
    return is_stopping_ || (found == workers_.end()
                                ? workers_.size() < environment_.max_workers
                                : found->second->undelivered_xids.size() < kMaxPendingTransactions);
  };
  if (!state_changed_.wait_for(lock, kWorkerWaitTimeout, has_room))
    return Error{"too many commands wait for their shards"};
  return ensure_worker_connected(lock, call.database_oid, &call);
}

inline Result<void> Outbox::ensure_worker_connected(Lock& lock, Oid database_oid,
                                                    const AtCommitCall* call) {
  if (is_stopping_) return Error{"the primary is changing"};
  for (const auto& ended_worker : std::exchange(ended_workers_, {})) ended_worker->thread.join();
  if (!workers_.contains(database_oid)) {
    const auto new_worker = std::make_shared<Worker>();
    try {
      new_worker->thread = std::thread(
          [this, database_oid, &worker = *new_worker] { run_worker(database_oid, worker); });
    } catch (const std::system_error&) {
      return Error{"the node can't start another thread"};
    }
    workers_[database_oid] = new_worker;
  }
  const std::shared_ptr<Worker> worker = workers_[database_oid];
  if (call != nullptr) {
    worker->last_used_at_ms = clock_.now_ms();
    worker->open_xids.insert(call->xid);
    SessionState& session = worker->sessions[call->pid];
    session.should_wait_by_xid[call->xid] |= call->should_commit_wait;
  }
  const std::uint64_t failure_count = worker->failure_count;
  // A failing worker is connected only for moments, which this thread can miss.
  const auto has_connected = [&, earlier_count = worker->connection_count] {
    return worker->is_connected ||
           (!worker->has_ended && worker->connection_count != earlier_count);
  };
  state_changed_.wait_for(lock, kWorkerWaitTimeout, [&] {
    return has_connected() || worker->has_ended || worker->failure_count != failure_count;
  });
  if (has_connected() ||
      (call == nullptr && !is_stopping_ && !unscanned_databases_.contains(database_oid)))
    return {};
  return Error{errors_by_database_.contains(database_oid)
                   ? errors_by_database_[database_oid]
                   : "the node can't connect to this database"};
}

// Waits until the Redis commands from a session's committed transactions have run. Gives up with a
// warning after kShardProgressTimeoutMs without progress.
inline std::optional<std::string> Outbox::await_commands(Oid database_oid, Pid pid) {
  Lock lock(mutex_);
  if (is_stopping_) return std::nullopt;
  const auto found = workers_.find(database_oid);
  if (found == workers_.end()) return "";
  const std::shared_ptr<Worker> worker = found->second;
  if (pid != 0 && !worker->sessions.contains(pid)) return "";
  SessionState awaited_session = pid != 0 ? worker->sessions[pid] : SessionState();
  for (const auto* xids : {&worker->open_xids, &worker->undelivered_xids}) {
    for (auto it = xids->begin(); pid == 0 && it != xids->end(); ++it)
      awaited_session.should_wait_by_xid[*it] = true;
  }
  worker->wakeup->wake();
  const std::uint64_t snapshot_count_at_call = worker->requested_snapshot_count;
  const auto must_wait_for = [&](const auto& entry) {
    return entry.second && (worker->undelivered_xids.contains(entry.first) ||
                            (worker->processed_snapshot_count <= snapshot_count_at_call &&
                             worker->open_xids.contains(entry.first)));
  };
  std::string warning;
  for (std::uint64_t latest_progress_at_ms = clock_.now_ms();
       warning.empty() && std::ranges::any_of(awaited_session.should_wait_by_xid, must_wait_for);) {
    if (is_stopping_) return std::nullopt;
    state_changed_.wait_for(lock, kPollInterval);
    for (const auto& [xid, should_wait] : awaited_session.should_wait_by_xid)
      latest_progress_at_ms = std::max(latest_progress_at_ms, worker->last_progress_at_ms(xid));
    // If the worker is failing, the timeout counts from its first failure. Later statements are warned at once.
    const auto failing_since_ms = worker->is_connected ? std::nullopt : worker->failing_since_ms;
    if (clock_.now_ms() <
        failing_since_ms.value_or(latest_progress_at_ms) + kShardProgressTimeoutMs)
      continue;
    warning =
        "the transaction has ended, but commands of at_commit have not run yet, because their "
        "shard takes no writes or a backup begins; they will run later";
  }
  SessionState& session_state = worker->sessions[pid];
  if (warning.empty()) warning = std::exchange(session_state.error, {});
  std::erase_if(session_state.should_wait_by_xid,
                [&](const auto& entry) { return !worker->open_xids.contains(entry.first); });
  if (session_state.should_wait_by_xid.empty()) worker->sessions.erase(pid);
  return warning;
}

// ---- Workers ------------------------------------------------------------------------------------

inline Result<std::unique_ptr<Connection>> Outbox::open_database(Oid oid,
                                                                 bool should_repair) const {
  const auto control_connection = open_control_connection(environment_.home);
  if (!control_connection) return control_connection.error();
  auto connection = open_database_by_oid(environment_.home, **control_connection, oid);
  if (!connection || !*connection) return connection;
  const Result<void> adjusted = should_repair ? adjust_privileges(**connection) : Result<void>();
  const Result<bool> has_outbox = adjusted ? has_schema(**connection) : adjusted.error();
  if (!has_outbox)
    return Error{"the database with the oid " + std::to_string(oid) +
                 " can't be opened: " + has_outbox.error().text};
  if (*has_outbox && should_repair) repair_schema(**connection, environment_.logger);
  (*connection)->socket().set_timeout({});
  if (!*has_outbox) connection->reset();
  return connection;
}

// Runs a worker's thread: connects to the database, delivers its outbox, and retries after errors.
// After an error, the old connection stays open until a new one replaces it, so that nobody can
// drop the database in between.
inline void Outbox::run_worker(Oid database_oid, Worker& worker) {
  name_this_thread("seshat-outbox");
  std::unique_ptr<Connection> connection;
  Lock lock(mutex_);
  while (!is_stopping_) {
    const bool should_repair = unscanned_databases_.contains(database_oid) ||
                               worker.failure_count % kFailuresPerRepair == 1;
    auto new_connection =
        run_unlocked(lock, [&] { return open_database(database_oid, should_repair); });
    Result<void> result = new_connection ? Result<void>() : new_connection.error();
    if (new_connection) connection = *std::move(new_connection);
    if (result && connection && !is_stopping_)
      result = deliver_commands(lock, database_oid, worker, *connection);
    if (result || is_stopping_) {
      unscanned_databases_.erase(database_oid);
      errors_by_database_.erase(database_oid);
      break;
    }
    errors_by_database_[database_oid] = result.error().text;
    worker.is_connected = false;
    ++worker.failure_count;
    if (!worker.failing_since_ms) worker.failing_since_ms = clock_.now_ms();
    state_changed_.notify_all();
    if (!connection && worker.open_xids.empty()) break;
    lock.unlock();
    std::this_thread::sleep_for(2 * kPollInterval);
    lock.lock();
  }
  worker.has_ended = true;
  worker.socket.reset();
  ended_workers_.push_back(workers_.extract(database_oid).mapped());
  state_changed_.notify_all();
}

// Delivers the at_commit commands of one database to their shards. Returns when the outbox is empty
// and has been idle for kWorkerIdleTimeoutMs.
inline Result<void> Outbox::deliver_commands(Lock& lock, Oid database_oid, Worker& worker,
                                             Connection& connection) {
  worker.socket = connection.shared_socket();
  OutboxDelivery delivery({connection, environment_.redis_bridge,
                           environment_.database_history_id + "/" + std::to_string(database_oid),
                           [wakeup = worker.wakeup] { wakeup->wake(); }});
  worker.is_connected = true;
  ++worker.connection_count;
  worker.may_have_batch_in_flight = true;  // until the table shows that there is none
  unscanned_databases_.erase(database_oid);
  state_changed_.notify_all();
  Result<std::set<Xid>> pending_xids =
      run_unlocked(lock, [&] { return delivery.load_pending_xids(); });
  if (!pending_xids) return pending_xids.error();
  errors_by_database_.erase(database_oid);
  worker.failing_since_ms.reset();
  worker.open_xids.merge(*pending_xids);
  worker.open_xids.insert(worker.undelivered_xids.begin(), worker.undelivered_xids.end());
  while (!is_stopping_) {
    if (Result<void> result = queue_ended_transactions(lock, worker, delivery); !result)
      return result;
    const bool may_claim_batches = pause_count_ == 0;
    worker.may_have_batch_in_flight = worker.may_have_batch_in_flight || may_claim_batches;
    const auto progress =
        run_unlocked(lock, [&] { return delivery.advance_batches(may_claim_batches); });
    if (!progress) return progress.error();
    worker.may_have_batch_in_flight = delivery.has_unfinished_batch();
    record_delivery_progress(worker, *progress);
    state_changed_.notify_all();
    if (worker.open_xids.empty() && worker.undelivered_xids.empty() &&
        clock_.now_ms() > worker.last_used_at_ms + kWorkerIdleTimeoutMs)
      break;
    lock.unlock();
    worker.wakeup->wait_until(std::chrono::steady_clock::now() + kPollInterval);
    lock.lock();
  }
  return {};
}

// Finds the transactions in `worker.open_xids` that have ended, and queues their outbox rows. Takes
// the PostgreSQL snapshot first, and reads `open_xids` second. Otherwise a transaction could begin
// and end between the two steps, and would be missed.
inline Result<void> Outbox::queue_ended_transactions(Lock& lock, Worker& worker,
                                                     OutboxDelivery& delivery) {
  if (worker.open_xids.empty()) return {};
  ++worker.requested_snapshot_count;
  const Result<MvccSnapshot> snapshot =
      run_unlocked(lock, [&] { return delivery.query_mvcc_snapshot(); });
  if (!snapshot) return snapshot.error();
  std::vector<Xid> ended_xids;
  std::erase_if(worker.open_xids, [&](Xid xid) {
    if (snapshot->has_transaction_ended(xid)) ended_xids.push_back(xid);
    return snapshot->has_transaction_ended(xid);
  });
  worker.undelivered_xids.insert(ended_xids.begin(), ended_xids.end());
  worker.processed_snapshot_count = worker.requested_snapshot_count;
  return run_unlocked(lock, [&] { return delivery.enqueue_transactions(ended_xids); });
}

inline void Outbox::record_delivery_progress(Worker& worker,
                                             const OutboxDelivery::Progress& progress) {
  environment_.command_counts.executed_count +=
      progress.completed_row_count - progress.errors.size();
  environment_.command_counts.failed_count += progress.errors.size();
  for (const raft::GroupId shard : progress.shards_with_completed_batch)
    worker.last_progress_ms_by_shard[shard] = clock_.now_ms();
  for (const auto& [xid, shard] : progress.queued_xid_shard_pairs)
    worker.pending_shards_by_xid[xid].insert(shard);
  for (const auto& [xid, shard] : progress.finished_xid_shard_pairs)
    worker.pending_shards_by_xid[xid].erase(shard);
  for (const auto& [xid, error] : progress.errors) {
    const std::string message = "a command of at_commit has failed; it stays in seshat.outbox";
    environment_.logger.warn(message, {{"xid", xid}, {"reason", error}});
    // Keeps the worker alive, so that the session can still fetch the error.
    worker.last_used_at_ms = clock_.now_ms();
    for (auto& [pid, session] : worker.sessions) {
      if (session.should_wait_by_xid.contains(xid) && session.should_wait_by_xid[xid])
        session.error = message + ": " += error;
    }
  }
  for (const Xid xid : progress.finished_xids) {
    worker.undelivered_xids.erase(xid);
    worker.pending_shards_by_xid.erase(xid);
    for (auto& [pid, session] : worker.sessions) session.should_wait_by_xid.erase(xid);
  }
  std::erase_if(worker.sessions, [](const auto& entry) {
    return entry.second.should_wait_by_xid.empty() && entry.second.error.empty();
  });
}

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_OUTBOX_HPP
