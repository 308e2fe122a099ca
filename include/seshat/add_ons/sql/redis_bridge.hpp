// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/redis_bridge.hpp - access to Redis keys, for SQL queries and for seshat.at_commit().
//
// add_ons/sql/sql_redis_bridge.hpp implements this interface.
//
// Threads: any. Callbacks run on the event loop, and must not block. After the loop has ended,
//          callbacks are destroyed without being called.
#ifndef SESHAT_ADD_ONS_SQL_REDIS_BRIDGE_HPP
#define SESHAT_ADD_ONS_SQL_REDIS_BRIDGE_HPP

#include <cstdint>
#include <functional>
#include <map>
#include <string>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/raft.hpp"

namespace seshat::sql {

// A Redis command issued from SQL, and the Redis database in which it runs.
struct RedisCommand {
  std::uint32_t database = 0;
  // The command's name and arguments.
  std::vector<std::string> args;
};

// The interface through which SQL queries and seshat.at_commit() access the Redis keys.
class RedisBridge {
 public:
  // A row of the table seshat.outbox, in which seshat.at_commit() queues Redis commands.
  struct OutboxRow {
    std::uint64_t id = 0;
    RedisCommand command;
  };
  // A batch of outbox rows (queued Redis commands) for one shard, sorted by id. See kv/outbox.hpp.
  struct OutboxBatch {
    raft::GroupId shard;
    std::string source_table_id;        // identifies the outbox table that holds the rows
    std::uint64_t sequence_number = 0;  // sequence number of the batch
    std::vector<OutboxRow> rows;
  };
  struct BatchResult {
    enum class Status : std::uint8_t { kDone, kTryAgain, kTooLarge };
    Status status = Status::kTryAgain;
    std::map<std::uint64_t, std::string> errors_by_row_id = {};  // error text by row id
  };
  // Whether Redis clients are subject to access control. kOpen means that a local client needs no
  // password and no certificate, and may do everything.
  enum class AclStatus : std::uint8_t { kUnknown, kOpen, kRestricted };

  // Runs a Redis command that accesses keys. `done` gets the reply in RESP2.
  virtual void run_command(RedisCommand command, bool may_write,
                           std::function<void(std::string)> done) = 0;
  // Validates a Redis command that an SQL transaction wants to run at commit. Returns an error, or
  // the id of the outbox queue that the command's keys select. There is one queue for each shard
  // that the cluster began with; resharding does not change the queues.
  [[nodiscard]] virtual Result<raft::GroupId> validate_outbox_command(
      const RedisCommand& command) const = 0;
  // Returns whether `command` is a script and some node can't run scripts now.
  [[nodiscard]] virtual bool needs_unavailable_lua(const RedisCommand& command) const = 0;
  // Returns whether `command` may add data to a shard whose disks are low.
  [[nodiscard]] virtual bool lacks_disk_space(const RedisCommand& command) const = 0;
  // Executes the Redis commands in `batch`, skipping those that were already executed.
  virtual void execute_batch(OutboxBatch batch, std::function<void(BatchResult)> done) = 0;
  // Returns whether Redis clients are subject to access control.
  [[nodiscard]] virtual AclStatus acl_status() const = 0;

 protected:
  ~RedisBridge() = default;
};

}  // namespace seshat::sql

#endif  // SESHAT_ADD_ONS_SQL_REDIS_BRIDGE_HPP
