// seshat/postgres/outbox.hpp - executes the commands that committed transactions have left in seshat.outbox.
//
//   1. Give some rows a batch number, and commit. That waits for the log, so these rows and their
//      number survive any change of the leader.
//   2. Send them to their shards, which execute each row once (kv/outbox.hpp).
//   3. Delete them. A row whose command has failed stays, with its error.
//
// Only one batch exists at a time in each database, and its number is a transaction id, which rises.
// at_commit locks its keys until the commit, so the rows of a key have ids in the order of commits.
//
// DROP DATABASE waits while the outbox has a connection to that database. So a database is watched
// from a call of at_commit until its outbox is empty, once at the start, and at no other time.
//
// Threads: a thread of its own does the work, on the primary.
#ifndef SESHAT_POSTGRES_OUTBOX_HPP
#define SESHAT_POSTGRES_OUTBOX_HPP

#include <algorithm>
#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstddef>
#include <cstdint>
#include <future>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/postgres/connection.hpp"
#include "seshat/postgres/home.hpp"
#include "seshat/postgres/settings.hpp"
#include "seshat/sql/keys.hpp"

namespace seshat::postgres {

// In the database `keys`, where no client can run SQL. The outbox holds it except between batches,
// so a backup that gets it finds each command either executed and deleted, or not begun.
inline constexpr std::string_view kOutboxLock = "(1936028520, 1)";

// The result of seshat.encoded(), split at its spaces: "x4745" ──> "GE".
[[nodiscard]] inline std::vector<std::string> decoded(std::span<const std::string_view> words) {
  const auto digit = [](char c) { return c <= '9' ? c - '0' : c - 'a' + 10; };
  std::vector<std::string> all;
  for (const std::string_view word : words) {
    std::string& bytes = all.emplace_back();
    for (std::size_t i = 1; i + 1 < word.size(); i += 2) {
      bytes += static_cast<char>(digit(word[i]) * 16 + digit(word[i + 1]));
    }
  }
  return all;
}

class Outbox {
 public:
  struct Counts {
    std::atomic<std::uint64_t> executed{0};
    std::atomic<std::uint64_t> failed{0};
  };
  struct Environment {
    const Home& home;
    sql::Keys& keys;
    Counts& counts;
    Logger logger;
    sql::Token database;
  };

  // Takes kOutboxLock before it returns: an earlier leader may have left a batch half done.
  [[nodiscard]] static Result<std::unique_ptr<Outbox>> start(Environment environment) {
    auto control = Connection::open(environment.home, {Port::kServer, std::string(kKeysDatabase),
                                                       false, std::chrono::seconds(15)});
    if (!control) return control.error();
    const auto databases = (*control)->query("SELECT oid FROM pg_database, pg_advisory_lock" +
                                             std::string(kOutboxLock) + " WHERE datallowconn");
    if (!databases) return databases.error();
    (*control)->socket().set_timeout({});
    return std::make_unique<Outbox>(std::move(environment), *std::move(control), *databases);
  }
  Outbox(Environment environment, std::unique_ptr<Connection> control,
         const Connection::Rows& databases)
      : environment_(std::move(environment)), control_(std::move(control)) {
    for (const Connection::Row& row : databases) announced_.try_emplace(row.at(0));
    thread_ = std::thread([this] { run(); });
  }
  ~Outbox() {
    {
      const std::lock_guard lock(mutex_);
      is_stopping_ = true;
      control_->socket().close();
      if (in_use_) in_use_->close();
    }
    changed_.notify_all();
    thread_.join();
  }
  Outbox(const Outbox&) = delete;
  Outbox& operator=(const Outbox&) = delete;

  // A transaction in the database with this oid has called at_commit. The result says whether the
  // outbox has connected to that database. Any thread.
  [[nodiscard]] std::shared_future<bool> announce(const std::string& oid) {
    const std::lock_guard lock(mutex_);
    const std::uint64_t now_ms = clock_.now_ms();
    Announced& announced = announced_[oid];
    const bool was_slow = now_ms - std::exchange(announced.at_ms, now_ms) > kEagerMs;
    has_news_ = has_news_ || was_slow;
    if (was_slow) changed_.notify_all();
    return announced.connected;
  }

 private:
  static constexpr std::uint64_t kEagerMs = 20;  // most transactions commit within this time
  static constexpr std::uint64_t kQuietMs = 1000;
  static constexpr std::size_t kMaxEntryBytes = 512 << 10;
  static constexpr std::string_view kClaim =
      "UPDATE seshat.outbox SET batch = pg_current_xact_id()::text::bigint WHERE id = ANY (ARRAY("
      "SELECT id FROM (SELECT id, sum(size) OVER (ORDER BY id) - size AS before FROM "
      "(SELECT id, size FROM seshat.outbox WHERE error IS NULL ORDER BY id LIMIT 500) AS oldest) "
      "AS sums "
      "WHERE before < 4000000)) RETURNING id, batch, database, seshat.encoded(command)";
  // CREATE DATABASE copies the rows of its template, which are executed there.
  static constexpr std::string_view kLeftOver =
      "SET enable_seqscan = off; SET enable_bitmapscan = off; SET jit = off; SET lock_timeout = "
      "'5s'; "
      "DELETE FROM seshat.outbox WHERE error IS NULL AND origin <> seshat.origin(); "
      "SELECT id, batch, database, seshat.encoded(command) FROM seshat.outbox "
      "WHERE error IS NULL AND batch IS NOT NULL";
  static constexpr std::string_view kWriters =
      "SELECT FROM pg_locks WHERE relation = 'seshat.outbox'::regclass AND mode = "
      "'RowExclusiveLock' "
      "AND database = seshat.origin()";

  using Errors = std::map<std::uint64_t, std::string>;
  enum class Round : std::uint8_t { kWorked, kWaiting, kDone };
  struct Announced {
    ~Announced() { settle(false); }
    void settle(bool is_connected) {
      if (connecting) connecting->set_value(is_connected);
      connecting.reset();
    }
    std::uint64_t at_ms = 0;
    std::optional<std::promise<bool>> connecting{std::in_place};
    std::shared_future<bool> connected = connecting->get_future();
  };
  // A connection that has failed stays until it is replaced, so that nobody drops its database.
  struct Link {
    std::unique_ptr<Connection> connection;
    bool is_usable = false;
  };

  void run();
  [[nodiscard]] Result<Round> visit(const std::string& oid, bool may_be_done);
  [[nodiscard]] Result<void> complete(const std::string& oid, Connection& connection,
                                      const Connection::Rows& rows);
  [[nodiscard]] Result<void> execute(sql::Keys::Batch batch, Errors& errors);
  // Returns false if the outbox is stopping.
  [[nodiscard]] bool use(const std::string& oid, const Connection& connection) {
    const std::lock_guard lock(mutex_);
    announced_[oid].settle(true);
    in_use_ = connection.shared_socket();
    return !is_stopping_;
  }

  const Environment environment_;
  const std::unique_ptr<Connection> control_;
  std::map<std::string, Link> links_;  // by oid
  BootClock clock_;

  std::mutex mutex_;  // guards changes of the next four
  std::atomic<bool> is_stopping_{false};
  std::shared_ptr<Socket> in_use_;
  std::map<std::string, Announced> announced_;  // by oid
  bool has_news_ = false;
  std::condition_variable changed_;
  std::thread thread_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline void Outbox::run() {
  name_this_thread("seshat-outbox");
  const std::string lock_name(kOutboxLock);
  const std::string yield =
      "SELECT pg_advisory_unlock" + lock_name + ", pg_advisory_lock" + lock_name;
  std::unique_lock lock(mutex_);
  while (!is_stopping_) {
    std::map<std::string, std::uint64_t> announced;
    for (const auto& [oid, each] : announced_) announced[oid] = each.at_ms;
    has_news_ = false;
    lock.unlock();
    std::uint64_t wait_ms = 100;
    bool is_whole = true;
    for (const auto& [oid, at_ms] : announced) {
      const std::uint64_t age_ms = clock_.now_ms() - at_ms;
      const Result<Round> round = visit(oid, age_ms > kQuietMs);
      if (!round) {
        if (!is_stopping_)
          environment_.logger.warn("commands of at_commit have to wait",
                                   {{"reason", round.error().text}});
        links_[oid].is_usable = false;
        is_whole = false;
      } else if (*round == Round::kDone) {
        const std::lock_guard guard(mutex_);
        if (announced_[oid].at_ms != at_ms) continue;
        announced_.erase(oid);
        links_.erase(oid);
        in_use_.reset();
      } else {
        wait_ms = std::min(wait_ms, *round == Round::kWorked ? 0 : 2 + age_ms / 10);
      }
    }
    if (is_whole) (void)control_->run(yield);
    lock.lock();
    if (!is_whole) wait_ms = kQuietMs;
    changed_.wait_for(lock, std::chrono::milliseconds(wait_ms),
                      [this] { return is_stopping_ || has_news_; });
  }
}

// Writers are looked for first: one that commits afterwards was seen, or announces itself later.
inline Result<Outbox::Round> Outbox::visit(const std::string& oid, bool may_be_done) {
  auto& [connection, is_usable] = links_[oid];
  const bool is_new = !is_usable;
  if (is_new) {
    const auto names = control_->query(
        "SELECT datname FROM pg_database WHERE datallowconn AND "
        "datconnlimit <> -2 AND oid = " +
        in_quotes(oid));
    if (!names) return names.error();
    if (names->empty()) return Round::kDone;
    auto opened = Connection::open(environment_.home, {Port::kServer, names->front().at(0)});
    if (!opened) return opened.error();
    connection = *std::move(opened);
    is_usable = true;
  }
  if (!use(oid, *connection)) return Round::kWaiting;
  if (may_be_done) {
    const auto writers = connection->query(kWriters);
    if (!writers) return writers.error();
    may_be_done = writers->empty();
  }
  auto rows = is_new ? connection->query(kLeftOver) : Connection::Rows();
  if (rows && rows->empty()) rows = connection->query(kClaim);
  if (!rows) return rows.error();
  if (rows->empty()) return may_be_done ? Round::kDone : Round::kWaiting;
  if (Result<void> done = complete(oid, *connection, *rows); !done) return done.error();
  return Round::kWorked;
}

// If the deletion is lost in a crash, the batch is only sent again. So it need not wait for the log.
inline Result<void> Outbox::complete(const std::string& oid, Connection& connection,
                                     const Connection::Rows& rows) {
  const auto number = [](const std::string& text) {
    return parse_number<std::uint64_t>(text).value_or(0);
  };
  std::map<std::uint64_t, sql::KeyCommand> commands;
  for (const Connection::Row& row : rows) {
    commands[number(row.at(0))] = {static_cast<std::uint32_t>(number(row.at(2))),
                                   decoded(split(row.at(3), " "))};
  }
  const std::string source = std::to_string(environment_.database) + "/" + oid;
  std::map<raft::GroupId, std::vector<sql::Keys::Row>> by_shard;
  Errors errors;
  std::string ids;
  for (auto& [id, command] : commands) {
    ids += (ids.empty() ? "" : ",") + std::to_string(id);
    const Result<sql::Keys::Place> place = environment_.keys.check(command);
    if (place) by_shard[place->shard].push_back({id, std::move(command)});
    if (!place) errors[id] = place.error().text;
  }
  for (auto& [shard, of_shard] : by_shard) {
    Result<void> done =
        execute({shard, source, number(rows.front().at(1)), std::move(of_shard)}, errors);
    if (!done) return done;
  }
  std::string statements = "BEGIN; SET LOCAL synchronous_commit = off; ";
  for (auto& [id, error] : errors) {
    std::ranges::replace_if(error, [](char c) { return c < ' ' || c > '~'; }, '?');
    environment_.logger.warn("a command of at_commit has failed; it stays in seshat.outbox",
                             {{"id", id}, {"reason", error}});
    statements += "UPDATE seshat.outbox SET error = " + in_quotes(error) +
                  " WHERE id = " + std::to_string(id) + "; ";
  }
  Result<void> done = connection.run(
      statements + "DELETE FROM seshat.outbox WHERE error IS NULL AND id IN (" + ids + "); COMMIT");
  if (!done) return done;
  environment_.counts.executed += commands.size() - std::min(errors.size(), commands.size());
  environment_.counts.failed += errors.size();
  return {};
}

// Rows that are too much for one log entry are sent in halves.
inline Result<void> Outbox::execute(sql::Keys::Batch batch, Errors& errors) {
  using Executed = sql::Keys::Executed;
  constexpr std::chrono::milliseconds kPause{50};
  constexpr int kAttempts = 100;
  std::size_t size_bytes = 0;
  for (const sql::Keys::Row& row : batch.rows) {
    for (const std::string& word : row.command.words) size_bytes += word.size() + 8;
  }
  Executed executed;
  if (size_bytes > kMaxEntryBytes && batch.rows.size() > 1)
    executed.status = Executed::Status::kTooLarge;
  for (int attempt = 0; executed.status == Executed::Status::kTryAgain; ++attempt) {
    if (attempt == kAttempts)
      return Error{"shard " + std::to_string(batch.shard.value) + " takes no writes"};
    if (attempt != 0) std::this_thread::sleep_for(kPause);
    const auto promise = std::make_shared<std::promise<Executed>>();
    std::future<Executed> future = promise->get_future();
    environment_.keys.execute(
        batch, [promise](Executed result) { promise->set_value(std::move(result)); });
    while (!is_stopping_ && future.wait_for(kPause) != std::future_status::ready) {
    }
    if (is_stopping_) return Error{"this node is not the primary any more"};
    executed = future.get();
  }
  errors.merge(executed.errors);
  if (executed.status == Executed::Status::kDone) return {};
  if (batch.rows.size() == 1) {
    errors[batch.rows.front().id] = "ERR command too large; nothing was done";
    return {};
  }
  sql::Keys::Batch second = batch;
  const auto half = static_cast<std::ptrdiff_t>(batch.rows.size() / 2);
  batch.rows.erase(batch.rows.begin() + half, batch.rows.end());
  second.rows.erase(second.rows.begin(), second.rows.begin() + half);
  const Result<void> first = execute(std::move(batch), errors);
  return first ? execute(std::move(second), errors) : first;
}

}  // namespace seshat::postgres

#endif  // SESHAT_POSTGRES_OUTBOX_HPP
