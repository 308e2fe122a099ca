// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/outbox_delivery.hpp - runs the commands in one database's seshat.outbox.
//
//   1. When a transaction has committed, its rows join the queues of their shards.
//   2. In a transaction of its own, the node claims the first rows of a queue: it gives them a
//      batch number. That commit waits for the Raft log, so the batch survives any failover.
//   3. The shard executes each row of the batch once (kv/outbox.hpp).
//   4. The rows are deleted. A row whose command has failed stays, with its error.
//
// Each shard works on one batch at a time, and does not wait for other shards. The batch number is
// the id of the transaction in step 2, so batch numbers increase.
//
// Queues are in commit order. Just before it commits, a client's transaction stores a sequence
// number in seshat.commits. Queues are sorted by that number, so a transaction comes after all
// others whose changes it has seen or waited for.
//
// Only load_pending_xids() scans the table. Later queries look rows up by transaction id. Scans can
// be slow, because deleted rows pile up while an old snapshot holds back VACUUM.
//
// Threads: one owner; every function blocks on the server. After an error, make a new object.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_OUTBOX_DELIVERY_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_OUTBOX_DELIVERY_HPP

#include <algorithm>
#include <chrono>
#include <cstdint>
#include <deque>
#include <format>
#include <functional>
#include <future>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/redis_bridge.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"

namespace seshat::postgres {

using Xid = std::uint64_t;  // a 64-bit PostgreSQL transaction id, which does not wrap around

// A PostgreSQL snapshot: it tells which transactions had ended at one moment.
struct MvccSnapshot {
  Xid xmax = 0;  // no transaction with this id or a higher one had ended
  // The transactions that were in progress when the snapshot was taken.
  std::set<Xid> running_xids = {};

  // Returns whether transaction `xid` had committed or aborted when this snapshot was taken.
  [[nodiscard]] bool has_transaction_ended(Xid xid) const {
    return xid < xmax && !running_xids.contains(xid);
  }
};

// Sends the Redis commands in one SQL database's table seshat.outbox to the shards that run them.
class OutboxDelivery {
 public:
  struct Environment {
    Connection& connection;
    sql::RedisBridge& redis_bridge;
    // Identifies this outbox to the shards; see sql::RedisBridge::OutboxBatch.
    std::string source_table_id;
    // Called when a shard has replied. The call may come on any thread, even after the
    // OutboxDelivery is destroyed.
    std::function<void()> wake_worker;
  };
  // What the delivery has achieved since the previous call of advance_batches().
  struct Progress {
    std::vector<Xid> finished_xids;  // transactions that have no pending rows left
    std::vector<std::pair<Xid, std::string>> errors;
    std::set<raft::GroupId> shards_with_completed_batch;  // shards that have completed a batch
    // Number of outbox rows completed, including failed ones.
    std::uint64_t completed_row_count = 0;
    // The (transaction, shard) pairs whose outbox rows were queued.
    std::vector<std::pair<Xid, raft::GroupId>> queued_xid_shard_pairs;
    // The (transaction, shard) pairs whose outbox rows are now all executed.
    std::vector<std::pair<Xid, raft::GroupId>> finished_xid_shard_pairs;
  };

  explicit OutboxDelivery(Environment environment)
      : environment_(std::move(environment)), connection_(environment_.connection) {}

  // Scans the outbox table. Returns the transactions that have pending rows there, and the prepared
  // (two-phase) transactions. Call it before any other function.
  [[nodiscard]] Result<std::set<Xid>> load_pending_xids();
  // Returns PostgreSQL's current snapshot. PostgreSQL sends it as text such as "10:20:10,14": the
  // oldest running transaction id, the next id, and the list of running ids.
  [[nodiscard]] Result<MvccSnapshot> query_mvcc_snapshot() {
    const auto row = connection_.query_row("SELECT pg_current_snapshot()");
    if (!row) return row.error();
    const std::vector<std::string_view> fields = split(row->front(), ":,");
    MvccSnapshot snapshot{parse_uint_or_zero(fields.at(1))};
    for (std::size_t i = 2; i < fields.size(); ++i)
      snapshot.running_xids.insert(parse_uint_or_zero(fields[i]));
    return snapshot;
  }
  // Appends the outbox rows of the transactions in `ended_xids` to the queues of their shards. If a
  // PostgreSQL snapshot shows that several transactions have ended, pass them all in one call.
  // Separate calls would lose the commit order.
  [[nodiscard]] Result<void> enqueue_transactions(const std::vector<Xid>& ended_xids);
  // Groups queued outbox rows into batches, sends the batches to their shards, and deletes
  // executed rows. Does not wait for any shard. Forms new batches only if `may_claim_batches`.
  [[nodiscard]] Result<Progress> advance_batches(bool may_claim_batches);
  // Returns whether some shard has a batch of outbox commands whose delivery is unfinished.
  [[nodiscard]] bool has_unfinished_batch() const {
    return std::ranges::any_of(deliveries_by_shard_, [](const auto& entry) {
      return !entry.second.batch_rows_by_position.empty();
    });
  }

 private:
  using BatchResult = sql::RedisBridge::BatchResult;

  static constexpr std::uint64_t kMaxBatchRows = 500;
  static constexpr std::uint64_t kTargetBatchBytes = 512 << 10;
  // The rows of a batch are sorted by a 64-bit position. The low kRowIdBits bits hold the row id.
  // The high bits hold the column `part`, which orders the batch's transactions.
  static constexpr int kRowIdBits = 48;
  // The SQL column list for reading rows of the outbox table.
  // This session is a superuser's, so it must run no code of users. It uses only two tables that
  // the superuser owns, and nothing of the schema `seshat`, whose name a user could take.
  static constexpr std::string_view kOutboxColumnsSql =
      R"sql( shard, batch, part, id, xid, database,
    array_to_string(ARRAY(SELECT ' x' || encode(convert_to(word, 'UTF8'), 'hex') FROM unnest(command) AS word), '') )sql";

  // One transaction's outbox rows for one shard. They are not in a batch yet.
  struct QueuedRowGroup {
    Xid xid;
    std::uint64_t row_count;
    std::uint64_t largest_row_bytes;
    std::uint64_t last_claimed_row_id = 0;
  };
  // An outbox row that was assigned to a batch.
  struct ClaimedRow {
    Xid xid;
    std::uint64_t id;
    sql::RedisCommand command;
    std::string error = {};
  };
  // The state of the delivery to one shard.
  struct ShardDelivery {
    std::deque<QueuedRowGroup> queue;
    std::uint64_t batch_number = 0;  // number of the current batch
    // The rows of the current batch.
    std::map<std::uint64_t, ClaimedRow> batch_rows_by_position;
    // Rows of `batch_rows_by_position` that have not run yet.
    std::deque<std::uint64_t> unexecuted_positions;
    std::size_t rows_per_request = kMaxBatchRows;
    // The promise behind `pending_reply`. Holding it here prevents a broken_promise error when a
    // stopping node drops the reply callback.
    std::shared_ptr<std::promise<BatchResult>> promise;
    std::future<BatchResult> pending_reply;
    std::uint64_t retry_at_ms = 0;
  };

  // Parses a shard id from a column of a query result.
  [[nodiscard]] static raft::GroupId parse_shard_id(const std::string& text) {
    return raft::GroupId{static_cast<std::uint32_t>(parse_uint_or_zero(text))};
  }
  // Decodes the Redis command and its database from a row of the outbox table.
  [[nodiscard]] static sql::RedisCommand decode_command(const Connection::Row& row) {
    return {static_cast<std::uint32_t>(parse_uint_or_zero(row.at(5))),
            decode_hex_words(split(row.at(6), " "))};
  }
  // Returns a WHERE clause for the pending rows of `xid` and `shard`. The clause ends with "id ",
  // so the caller must append a comparison.
  [[nodiscard]] static std::string pending_rows_where_prefix(Xid xid, raft::GroupId shard) {
    return " WHERE xid = " + std::to_string(xid) + " AND shard = " + std::to_string(shard.value) +
           " AND error IS NULL AND id ";
  }
  [[nodiscard]] static std::string sql_array_of(const std::vector<std::uint64_t>& numbers) {
    return std::format("('{{{:n}}}'::bigint[])", numbers);
  }

  // The worker is a superuser, and finds the tables by name. So it first checks that no user can
  // have put something else there.
  static constexpr const char* kCheckTablesSql =
      R"sql(DO $$ BEGIN IF (SELECT count(*) FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
      WHERE nspname = 'information_schema' AND relname IN ('seshat_outbox', 'seshat_commits') AND relowner = 10 AND nspowner = 10) <> 2
    THEN RAISE 'in the database %, the outbox''s tables are missing, or a user has had them. End prepared transactions that lock them. If they have no user''s code, give them to seshat_admin', current_database(); END IF; END $$; )sql";
  [[nodiscard]] Result<Connection::Rows> query(const std::string& statements) {
    return connection_.query(kCheckTablesSql + statements);
  }
  // Updates the shard of each pending outbox row, and adds the row's transaction to `pending_xids`.
  [[nodiscard]] Result<void> recompute_row_shards(std::set<Xid>& pending_xids);
  // Assigns queued rows to a new batch for each idle shard, and commits that assignment.
  [[nodiscard]] Result<void> claim_batches();
  // Adds outbox rows that already have a batch number to the batches of their shards.
  void add_claimed_rows(const Connection::Rows& rows);
  void receive_reply(ShardDelivery& delivery);
  // Sends the next unexecuted outbox rows to the shard. Does nothing while waiting for a reply or a
  // retry.
  void send_batch(raft::GroupId shard_id, ShardDelivery& delivery);
  [[nodiscard]] std::string complete_batch(raft::GroupId shard_id, ShardDelivery& delivery);

  const Environment environment_;
  Connection& connection_;
  const BootClock clock_{};
  std::map<raft::GroupId, ShardDelivery> deliveries_by_shard_;
  // For each transaction, the number of its outbox rows that are not delivered yet.
  std::map<Xid, std::uint64_t> pending_row_count_by_xid_;
  // Whether delivery must wait for replication before sending a batch. Set if load_pending_xids()
  // has found existing batches, because the commit that formed them may not be in the Raft log yet.
  bool may_have_unreplicated_batch_ = false;
  // The progress that the next advance_batches() will return.
  Progress unreported_progress_;
};

// =================================================================================================
// Bodies
// =================================================================================================

// Scans the outbox table, and returns the pending transactions. First deletes any pending rows that
// CREATE DATABASE copied from a template. The template's own outbox executes those rows, so they
// would run twice.
inline Result<std::set<Xid>> OutboxDelivery::load_pending_xids() {
  Result<std::set<Xid>> pending_xids = connection_.query_ids(
      std::string(kCheckTablesSql) +
      R"sql(SET jit = off; SET max_parallel_workers_per_gather = 0; SET synchronous_commit = off;
      DELETE FROM information_schema.seshat_outbox WHERE error IS NULL AND origin <> (SELECT oid FROM pg_database WHERE datname = current_database());
      DELETE FROM information_schema.seshat_commits c WHERE NOT EXISTS (SELECT FROM information_schema.seshat_outbox WHERE xid = c.xid);
      SELECT x FROM pg_snapshot_xip(pg_current_snapshot()) AS x, pg_prepared_xacts WHERE x::xid = transaction AND database = current_database())sql");
  if (!pending_xids) return pending_xids;
  if (Result<void> result = recompute_row_shards(*pending_xids); !result) return result.error();
  const auto claimed_rows =
      query("SELECT" + std::string(kOutboxColumnsSql) +
            "FROM information_schema.seshat_outbox WHERE error IS NULL AND batch IS NOT NULL; SET "
            "enable_seqscan = off; SET enable_bitmapscan = off; SET enable_sort = off");
  if (!claimed_rows) return claimed_rows.error();
  add_claimed_rows(*claimed_rows);
  for (const Connection::Row& row : *claimed_rows)
    ++pending_row_count_by_xid_[parse_uint_or_zero(row.at(4))];
  may_have_unreplicated_batch_ = !claimed_rows->empty();
  return pending_xids;
}

// Recomputes the shard of each pending row, and adds the row's transaction to `pending_xids`. A
// restored cluster may have different shards than the cluster that wrote the rows.
inline Result<void> OutboxDelivery::recompute_row_shards(std::set<Xid>& pending_xids) {
  std::string statements = "BEGIN; DECLARE waiting CURSOR FOR SELECT" +
                           std::string(kOutboxColumnsSql) +
                           "FROM information_schema.seshat_outbox WHERE error IS NULL; ";
  for (;;) {
    const auto rows = query(std::exchange(statements, {}) + "FETCH 16 FROM waiting");
    if (!rows) return rows.error();
    if (rows->empty()) return connection_.execute("COMMIT");
    for (const Connection::Row& row : *rows) {
      pending_xids.insert(parse_uint_or_zero(row.at(4)));
      const Result<raft::GroupId> shard =
          environment_.redis_bridge.validate_outbox_command(decode_command(row));
      if (!shard || *shard == parse_shard_id(row[0])) continue;
      statements +=
          "UPDATE information_schema.seshat_outbox SET shard = " + std::to_string(shard->value) +
          pending_rows_where_prefix(parse_uint_or_zero(row[4]), parse_shard_id(row[0])) + "= " +
          std::to_string(parse_uint_or_zero(row[3])) + "; ";
    }
  }
}

inline Result<void> OutboxDelivery::enqueue_transactions(const std::vector<Xid>& ended_xids) {
  if (ended_xids.empty()) return {};
  const auto row_group_summaries = query(
      "SELECT xid, shard, count(*), max(size) FROM information_schema.seshat_outbox o WHERE xid = "
      "ANY " +
      sql_array_of(ended_xids) +
      R"sql( AND batch IS NULL GROUP BY xid, shard
      ORDER BY (SELECT max(turn) FROM information_schema.seshat_commits WHERE xid = o.xid) NULLS FIRST, xid)sql");
  if (!row_group_summaries) return row_group_summaries.error();
  for (const Connection::Row& row : *row_group_summaries) {
    const QueuedRowGroup row_group{parse_uint_or_zero(row.at(0)), parse_uint_or_zero(row.at(2)),
                                   parse_uint_or_zero(row.at(3)) + 1};
    deliveries_by_shard_[parse_shard_id(row[1])].queue.push_back(row_group);
    pending_row_count_by_xid_[row_group.xid] += row_group.row_count;
    unreported_progress_.queued_xid_shard_pairs.emplace_back(row_group.xid, parse_shard_id(row[1]));
  }
  for (const Xid xid : ended_xids) {
    if (!pending_row_count_by_xid_.contains(xid)) unreported_progress_.finished_xids.push_back(xid);
  }
  return {};
}

// Processes the shards' replies, deletes executed outbox rows, and sends the next batches. The
// deletion does not wait for replication. If a crash undoes the deletion, the batch is sent again,
// and the shard ignores the duplicate.
inline Result<OutboxDelivery::Progress> OutboxDelivery::advance_batches(bool may_claim_batches) {
  std::string deletion_sql;
  for (auto& [shard_id, delivery] : deliveries_by_shard_) {
    receive_reply(delivery);
    if (!delivery.batch_rows_by_position.empty() && delivery.unexecuted_positions.empty())
      deletion_sql += complete_batch(shard_id, delivery);
  }
  Result<void> result;
  if (std::exchange(may_have_unreplicated_batch_, false)) {
    result = connection_.execute(
        "SET LOCAL synchronous_commit = on; SELECT pg_logical_emit_message(true, 'seshat', '')");
  }
  if (result && !deletion_sql.empty()) {
    result = connection_.execute(kCheckTablesSql + deletion_sql +
                                 "DELETE FROM information_schema.seshat_commits WHERE xid = ANY " +
                                 sql_array_of(unreported_progress_.finished_xids));
    // Return without forming new batches, so that waiting SQL clients get their replies sooner.
    // wake_worker() schedules another call, which forms the batches.
    environment_.wake_worker();
  } else if (result && may_claim_batches) {
    result = claim_batches();
  }
  if (!result) return result.error();
  for (auto& [shard_id, delivery] : deliveries_by_shard_) send_batch(shard_id, delivery);
  return std::exchange(unreported_progress_, {});
}

inline Result<void> OutboxDelivery::claim_batches() {
  std::string statements;
  for (auto& [shard_id, delivery] : deliveries_by_shard_) {
    std::uint64_t batch_row_count = 0;
    std::uint64_t batch_size_bytes = 0;
    while (delivery.batch_rows_by_position.empty() && !delivery.queue.empty() &&
           batch_row_count < kMaxBatchRows && batch_size_bytes < kTargetBatchBytes) {
      QueuedRowGroup& row_group = delivery.queue.front();
      const std::uint64_t rows_to_claim =
          std::min({row_group.row_count, kMaxBatchRows - batch_row_count,
                    (kTargetBatchBytes - batch_size_bytes) / row_group.largest_row_bytes + 1});
      const std::string unclaimed_rows_where_clause =
          pending_rows_where_prefix(row_group.xid, shard_id) + "> " +
          std::to_string(row_group.last_claimed_row_id) + " AND batch IS NULL";
      statements +=
          "UPDATE information_schema.seshat_outbox SET batch = pg_current_xact_id()::text::bigint, "
          "part = " +
          std::to_string(batch_row_count) + unclaimed_rows_where_clause;
      if (rows_to_claim < row_group.row_count) {
        statements += " AND id < (SELECT id FROM information_schema.seshat_outbox" +
                      unclaimed_rows_where_clause + " ORDER BY id LIMIT 1 OFFSET " +
                      std::to_string(rows_to_claim) + ")";
      }
      statements.append(" RETURNING").append(kOutboxColumnsSql).append("; ");
      batch_row_count += rows_to_claim;
      batch_size_bytes += rows_to_claim * row_group.largest_row_bytes;
      row_group.row_count -= rows_to_claim;
      if (row_group.row_count == 0) delivery.queue.pop_front();
    }
  }
  if (statements.empty()) return {};
  const auto claimed_rows = query("SET LOCAL synchronous_commit = on; " + statements);
  if (!claimed_rows) return claimed_rows.error();
  add_claimed_rows(*claimed_rows);
  return {};
}

// Adds claimed outbox rows (those with a batch number) to their shards' batches. Validates each
// command again, because limits may have changed since seshat.at_commit() queued it.
inline void OutboxDelivery::add_claimed_rows(const Connection::Rows& rows) {
  for (const Connection::Row& row : rows) {
    ShardDelivery& delivery = deliveries_by_shard_[parse_shard_id(row.at(0))];
    ClaimedRow claimed_row{parse_uint_or_zero(row.at(4)), parse_uint_or_zero(row.at(3)),
                           decode_command(row)};
    const std::uint64_t position = parse_uint_or_zero(row[2]) << kRowIdBits | claimed_row.id;
    if (!delivery.queue.empty() && delivery.queue.front().xid == claimed_row.xid) {
      delivery.queue.front().last_claimed_row_id =
          std::max(delivery.queue.front().last_claimed_row_id, claimed_row.id);
    }
    if (const auto validation =
            environment_.redis_bridge.validate_outbox_command(claimed_row.command);
        validation) {
      delivery.unexecuted_positions.insert(
          std::ranges::upper_bound(delivery.unexecuted_positions, position), position);
    } else {
      claimed_row.error = validation.error().text;
    }
    delivery.batch_number = parse_uint_or_zero(row[1]);
    delivery.batch_rows_by_position.emplace(position, std::move(claimed_row));
  }
}

inline void OutboxDelivery::send_batch(raft::GroupId shard_id, ShardDelivery& delivery) {
  if (delivery.unexecuted_positions.empty() || delivery.pending_reply.valid() ||
      clock_.now_ms() < delivery.retry_at_ms)
    return;
  delivery.rows_per_request =
      std::min(delivery.rows_per_request, delivery.unexecuted_positions.size());
  sql::RedisBridge::OutboxBatch batch{
      shard_id, environment_.source_table_id, delivery.batch_number, {}};
  for (std::size_t i = 0; i < delivery.rows_per_request; ++i) {
    batch.rows.push_back(
        {delivery.unexecuted_positions[i],
         delivery.batch_rows_by_position.at(delivery.unexecuted_positions[i]).command});
  }
  delivery.promise = std::make_shared<std::promise<BatchResult>>();
  delivery.pending_reply = delivery.promise->get_future();
  environment_.redis_bridge.execute_batch(
      std::move(batch),
      [promise = delivery.promise, wake_worker = environment_.wake_worker](BatchResult result) {
        promise->set_value(std::move(result));
        wake_worker();
      });
}

// Processes the shard's reply, if it has arrived. If the rows were too large for one log entry, the
// next attempt sends half as many.
inline void OutboxDelivery::receive_reply(ShardDelivery& delivery) {
  constexpr std::uint64_t kRetryDelayMs = 50;
  if (!delivery.pending_reply.valid() ||
      delivery.pending_reply.wait_for(std::chrono::seconds(0)) != std::future_status::ready)
    return;
  BatchResult result = delivery.pending_reply.get();
  if (result.status == BatchResult::Status::kTryAgain) {
    delivery.retry_at_ms = clock_.now_ms() + kRetryDelayMs;
    return;
  }
  if (result.status == BatchResult::Status::kTooLarge) {
    if (delivery.rows_per_request > 1) return void(delivery.rows_per_request /= 2);
    result.errors_by_row_id[delivery.unexecuted_positions.front()] =
        "ERR command too large; nothing was done";
  }
  for (auto& [position, error] : result.errors_by_row_id) {
    if (delivery.batch_rows_by_position.contains(position))
      delivery.batch_rows_by_position.at(position).error = std::move(error);
  }
  for (std::size_t i = 0; i < delivery.rows_per_request; ++i)
    delivery.unexecuted_positions.pop_front();
}

// Marks the shard's current batch of outbox rows as done. Returns SQL that deletes the successful
// rows and stores the errors of the failed rows.
inline std::string OutboxDelivery::complete_batch(raft::GroupId shard_id, ShardDelivery& delivery) {
  std::string statements;
  std::map<Xid, std::vector<std::uint64_t>> row_ids_by_xid;
  for (auto& [position, row] : std::exchange(delivery.batch_rows_by_position, {})) {
    ++unreported_progress_.completed_row_count;
    row_ids_by_xid[row.xid].push_back(row.id);
    if (--pending_row_count_by_xid_[row.xid] == 0) {
      pending_row_count_by_xid_.erase(row.xid);
      unreported_progress_.finished_xids.push_back(row.xid);
    }
    if (row.error.empty()) continue;
    std::ranges::replace_if(row.error, [](char c) { return c < ' ' || c > '~'; }, '?');
    statements += "UPDATE information_schema.seshat_outbox SET error = " + quote_sql(row.error) +
                  pending_rows_where_prefix(row.xid, shard_id) + "= " + std::to_string(row.id) +
                  "; ";
    unreported_progress_.errors.emplace_back(row.xid, row.error);
  }
  for (const auto& [xid, row_ids] : row_ids_by_xid) {
    if (delivery.queue.empty() || delivery.queue.front().xid != xid)
      unreported_progress_.finished_xid_shard_pairs.emplace_back(xid, shard_id);
    statements += "DELETE FROM information_schema.seshat_outbox" +
                  pending_rows_where_prefix(xid, shard_id) + "BETWEEN " +
                  std::to_string(row_ids.front()) + " AND " + std::to_string(row_ids.back()) + "; ";
  }
  delivery.rows_per_request = kMaxBatchRows;
  unreported_progress_.shards_with_completed_batch.insert(shard_id);
  return statements;
}

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_OUTBOX_DELIVERY_HPP
