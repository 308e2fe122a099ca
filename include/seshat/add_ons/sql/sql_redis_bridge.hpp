// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/sql_redis_bridge.hpp - gives SQL access to Redis keys.
// It implements sql/redis_bridge.hpp.
//
// A Redis command from an SQL query runs through an in-process client, and is forwarded to the
// leader of its shard. The SQL function seshat.at_commit() instead stores its command as a row in
// an outbox table, to be run after the SQL transaction commits. A batch of these rows becomes one
// log entry per shard (kv/outbox.hpp).
//
// Threads: see sql/redis_bridge.hpp. The event loop makes all other calls.
#ifndef SESHAT_ADD_ONS_SQL_SQL_REDIS_BRIDGE_HPP
#define SESHAT_ADD_ONS_SQL_SQL_REDIS_BRIDGE_HPP

#include <algorithm>
#include <array>
#include <atomic>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/sql/redis_bridge.hpp"
#include "seshat/base/result.hpp"
#include "seshat/cluster/callback_waiters.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/key_scope.hpp"
#include "seshat/kv/outbox.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/resp.hpp"
#include "seshat/server.hpp"

namespace seshat {

// Executes Redis commands on behalf of SQL queries and seshat.at_commit().
class SqlRedisBridge final : public sql::RedisBridge {
 public:
  SqlRedisBridge(Server& server, ReplicatedStore& store, const kv::Limits& limits,
                 const Config& config)
      : server_(server),
        store_(store),
        configured_database_count_(static_cast<std::uint32_t>(config.client.databases)),
        limits_(limits) {
    // Use the size limit that all nodes share. Any node may have to execute the Redis commands of a
    // committed SQL transaction, and must not refuse them as too large.
    limits_.max_request_size_bytes = config.cluster_max_request_bytes();
  }

  // Refreshes this object's copies of the routing table, the access rules and the cluster's version
  // and features, and the list of shards whose disks are low.
  void refresh_cluster_state(AclStatus access) {
    const std::lock_guard lock(mutex_);
    if (routing_table_.shard_map().epoch != store_.routing_table().shard_map().epoch) {
      routing_table_ = store_.routing_table();
      outbox_routing_table_ = make_outbox_routing_table(routing_table_);
    }
    limits_.database_count = std::min(configured_database_count_, routing_table_.database_count());
    full_shards_.clear();
    for (const GroupId shard : store_.routing_table().shards()) {
      if (store_.is_disk_full(shard)) full_shards_.insert(shard);
    }
    acl_status_ = access;
    cluster_version_ = store_.cluster_version();
    disabled_add_ons_ = store_.disabled_add_ons();
    all_nodes_have_lua_ = store_.all_nodes_have_lua();
  }
  // Returns whether Redis clients are subject to access control.
  [[nodiscard]] AclStatus acl_status() const override { return acl_status_; }
  [[nodiscard]] bool needs_unavailable_lua(const sql::RedisCommand& redis_command) const override {
    return !all_nodes_have_lua_ && is_script(redis_command);
  }
  // Every script counts as adding data, because it must not fail for lack of space after the commit.
  [[nodiscard]] bool lacks_disk_space(const sql::RedisCommand& redis_command) const override {
    const std::lock_guard lock(mutex_);
    if (full_shards_.empty()) return false;
    const std::vector<std::string_view> args(redis_command.args.begin(), redis_command.args.end());
    const Command* command = kv::find(args);
    return command != nullptr && (command->has_flag(kDenyOom) || command->has_flag(kScripting)) &&
           full_shards_.contains(
               routing_table_.shard_of(redis_command.database, outbox::slot_of_command(args)));
  }

  void run_command(sql::RedisCommand redis_command, bool may_write,
                   std::function<void(std::string)> done) override {
    const std::vector<std::string_view> args(redis_command.args.begin(), redis_command.args.end());
    std::unique_lock lock(mutex_);
    const Result<const Command*> command = find_allowed_command(redis_command.database, args);
    lock.unlock();
    std::string error_text = command ? "" : command.error().text;
    if (command && (*command)->is_write() && !may_write) {
      error_text =
          "ERR '" + std::string((*command)->name) + "' changes keys: use seshat.at_commit()";
    }
    std::string resp_bytes;
    if (!error_text.empty()) {
      resp::Writer(resp_bytes, resp::Protocol::kResp2).error(error_text);
      return done(std::move(resp_bytes));
    }
    resp::append_command(resp_bytes, {"SESHAT.FORWARD"});
    resp::append_command(resp_bytes, {"SELECT", std::to_string(redis_command.database)});
    resp::append_command(resp_bytes, args);
    server_.execute(std::move(resp_bytes), [done = std::move(done)](std::string replies) {
      constexpr std::string_view kSetupReplies = "+OK\r\n+OK\r\n";
      const bool has_setup_succeeded = replies.starts_with(kSetupReplies);
      replies.erase(0, has_setup_succeeded ? kSetupReplies.size() : replies.find('-'));
      done(std::move(replies));
    });
  }

  [[nodiscard]] Result<GroupId> validate_outbox_command(
      const sql::RedisCommand& redis_command) const override {
    const std::lock_guard lock(mutex_);
    const std::vector<std::string_view> args(redis_command.args.begin(), redis_command.args.end());
    if (TransactionQueue::command_size_bytes(args) > limits_.max_request_size_bytes) {
      return Error{"ERR request too large: see limits.max_request_size_bytes"};
    }
    if (outbox::is_publish_command(args) && redis_command.database < limits_.database_count) {
      if (args[1].size() > kMaxChannelNameBytes) return Error{std::string(kChannelTooLargeError)};
      return outbox_routing_table_.shard_of(redis_command.database, slot_of(args[1]));
    }
    const Result<const Command*> allowed_command =
        find_allowed_command(redis_command.database, args);
    if (!allowed_command) return allowed_command.error();
    const Command& command = **allowed_command;
    const std::vector<std::string_view> keys = kv::keys_of(args);
    const bool runs_script =
        command.has_flag(kScripting) && command.access_scope == AccessScope::kKeys;
    if (!command.is_write() || (keys.empty() && !runs_script)) {
      return Error{"ERR at_commit takes commands that name and change keys, scripts, and PUBLISH"};
    }
    const kv::OversizedArgument oversized_argument = kv::oversized_argument(command, args, limits_);
    if (oversized_argument != kv::OversizedArgument::kNothing)
      return Error{kv::too_large_error_text(oversized_argument, limits_)};
    const std::string error_reply =
        kv::check_write(command, args, limits_, redis_command.database, true);
    if (!error_reply.empty()) return Error{error_reply.substr(1, error_reply.size() - 3)};
    const Slot slot = keys.empty() ? 0 : slot_of(keys.front());
    if (routing_table_.key_scope_in_database(redis_command.database) != KeyScope::Kind::kAll) {
      const std::string_view cross_shard_error = key_scope::find_cross_shard_error(
          command, args, !routing_table_.is_database_sharded(redis_command.database));
      if (!cross_shard_error.empty()) return Error{std::string(cross_shard_error)};
      if (routing_table_.is_database_sharded(redis_command.database) &&
          !key_scope::are_keys_in_slot(command, args, slot)) {
        return Error{
            "CROSSSLOT the keys have different slots: call at_commit for each, give them a hash "
            "tag, or set seshat.database to a single-shard database"};
      }
    }
    return outbox_routing_table_.shard_of(redis_command.database, slot);
  }

  void execute_batch(OutboxBatch batch, std::function<void(BatchResult)> done) override {
    store_.post([this, batch = std::move(batch), done = std::move(done)] {
      refresh_cluster_state(acl_status_);
      if (std::ranges::any_of(batch.rows, [this](const OutboxRow& row) {
            return needs_newer_cluster_version(row) || lacks_disk_space(row.command);
          }))
        return done({});
      const auto result_and_pending_count = std::make_shared<std::pair<BatchResult, std::size_t>>(
          BatchResult{BatchResult::Status::kDone}, 1);
      const auto add_shard_result = [result_and_pending_count, done](BatchResult shard_result) {
        if (shard_result.status != BatchResult::Status::kDone &&
            result_and_pending_count->first.status != BatchResult::Status::kTooLarge)
          result_and_pending_count->first.status = shard_result.status;
        result_and_pending_count->first.errors_by_row_id.merge(shard_result.errors_by_row_id);
        if (--result_and_pending_count->second == 0)
          done(std::move(result_and_pending_count->first));
      };
      std::map<GroupId, std::vector<OutboxRow>> rows_by_shard;
      for (const OutboxRow& row : batch.rows) {
        const std::vector<std::string_view> args(row.command.args.begin(), row.command.args.end());
        const Result<GroupId> validated_shard =
            routing_table_.routing_epoch() == 0
                ? batch.shard
                : validate_outbox_command(row.command);  // keys may have moved
        if (validated_shard)
          rows_by_shard[routing_table_.shard_of(row.command.database,
                                                outbox::slot_of_command(args))]
              .push_back(row);
        if (!validated_shard)
          result_and_pending_count->first.errors_by_row_id[row.id] = validated_shard.error().text;
      }
      result_and_pending_count->second += rows_by_shard.size();
      for (auto& [shard, rows] : rows_by_shard)
        propose_outbox_batch({shard, batch.source_table_id, batch.sequence_number, std::move(rows)},
                             add_shard_result);
      add_shard_result({BatchResult::Status::kDone});
    });
  }

 private:
  // Returns the table that maps keys to outbox queues. These queues hold the Redis commands of SQL
  // transactions. There is one queue for each of the cluster's initial shards. A key keeps its
  // queue when it moves to another shard, so its commands stay in order.
  [[nodiscard]] static RoutingTable make_outbox_routing_table(const RoutingTable& routing) {
    return RoutingTable(initial_shard_map(initial_shard_count(routing.shard_map())));
  }
  // Proposes a batch of outbox commands to its shard, and passes the result to `done`.
  void propose_outbox_batch(const OutboxBatch& batch,
                            const std::function<void(BatchResult)>& done) {
    const std::vector<std::string> arguments = encode_outbox_batch(batch);
    Operation operation;
    operation.type = OperationType::kOutbox;
    if (std::ranges::any_of(batch.rows, is_script, &OutboxRow::command)) {
      if (!store_.all_nodes_have_lua()) return done({});
      operation.type = OperationType::kOutboxScripts;
      operation.max_key_size_bytes = limits_.max_key_size_bytes;
      operation.max_transaction_size_bytes = limits_.max_transaction_size_bytes;
      operation.scope.kind = routing_table_.is_database_sharded(0)
                                 ? KeyScope::Kind::kSlotPerScript
                                 : routing_table_.key_scope_in_database(0);
    }
    operation.max_value_size_bytes = limits_.max_value_size_bytes;
    operation.extra_database_count = limits_.extra_database_count();
    operation.routing_epoch = routing_table_.routing_epoch();
    operation.may_wait_for_locks = !routing_table_.is_unsharded_cluster();
    operation.arguments.assign(arguments.begin(), arguments.end());
    (void)store_.propose(
        batch.shard, std::move(operation),
        waiters_.create_waiter([done](const Outcome* outcome) { done(batch_result_of(outcome)); }));
  }
  [[nodiscard]] static bool is_script(const sql::RedisCommand& redis_command) {
    const std::vector<std::string_view> args(redis_command.args.begin(), redis_command.args.end());
    const Command* command = kv::find(args);
    return command != nullptr && command->has_flag(kScripting);
  }
  // Looks up the Redis command in `args`. Returns an error if the call is invalid, or if SQL may
  // not run that command.
  [[nodiscard]] Result<const Command*> find_allowed_command(std::uint32_t database,
                                                            Args args) const {
    if (database >= limits_.database_count) {
      return Error{"ERR DB index is out of range: see seshat.database and client.databases"};
    }
    const Command* command = kv::find(args);
    if (command == nullptr || !command->accesses_keys() || command->has_flag(kAdmin) ||
        command->kind == CommandKind::kWatch) {
      const std::string_view name = args.empty() ? "" : args[0].substr(0, 64);
      return Error{"ERR '" + std::string(name) + "' is not a command about keys"};
    }
    if (command->min_cluster_version > cluster_version_)
      return Error{command_too_new_error(*command)};
    if (auto error_text = disabled_command_error(*command, disabled_add_ons_); !error_text.empty())
      return Error{error_text};
    const std::string name(command->name);
    if (!has_valid_arity(*command, args.size())) {
      return Error{"ERR wrong number of arguments for '" + name + "' command"};
    }
    if (command->block_timeout_of != nullptr && command->block_timeout_of(args)) {
      return Error{"ERR '" + name + "' may wait for keys, which SQL can't do"};
    }
    return command;
  }

  // Returns whether the command in an outbox row needs a newer cluster version than this node knows
  // of. If so, this node is only lagging behind, and the caller can retry later. The cluster
  // already has that version, or an earlier SQL primary would not have accepted the command.
  [[nodiscard]] bool needs_newer_cluster_version(const OutboxRow& row) const {
    const std::vector<std::string_view> args(row.command.args.begin(), row.command.args.end());
    const Command* command = kv::find(args);
    return command != nullptr && (command->min_cluster_version > cluster_version_ ||
                                  !disabled_command_error(*command, disabled_add_ons_).empty());
  }
  // Encodes a batch of outbox commands as the arguments of a log entry.
  [[nodiscard]] static std::vector<std::string> encode_outbox_batch(const OutboxBatch& batch) {
    std::vector<std::string> arguments = {batch.source_table_id,
                                          std::to_string(batch.sequence_number)};
    for (const auto& [id, command] : batch.rows) {
      for (const std::uint64_t number :
           std::array<std::uint64_t, 3>{id, command.database, command.args.size()}) {
        arguments.push_back(std::to_string(number));
      }
      arguments.insert(arguments.end(), command.args.begin(), command.args.end());
    }
    return arguments;
  }
  [[nodiscard]] static BatchResult batch_result_of(const Outcome* outcome) {
    if (outcome == nullptr || outcome->kind == Outcome::Kind::kRetry)
      return {BatchResult::Status::kTryAgain};
    if (outcome->kind != Outcome::Kind::kReply) return {BatchResult::Status::kTooLarge};
    return {BatchResult::Status::kDone, outbox::parse_errors_by_row_id(outcome->reply)};
  }

  Server& server_;
  ReplicatedStore& store_;
  // Guards the members down to disabled_add_ons_. The event loop writes them, and other threads read them.
  mutable std::mutex mutex_;
  RoutingTable routing_table_ = store_.routing_table();
  // Maps each key to its outbox queue; see make_outbox_routing_table().
  RoutingTable outbox_routing_table_ = make_outbox_routing_table(routing_table_);
  const std::uint32_t configured_database_count_;
  kv::Limits limits_;
  std::set<GroupId> full_shards_;
  std::string disabled_add_ons_{store_.disabled_add_ons()};
  CallbackWaiters waiters_;
  // Whether Redis clients are subject to access control.
  std::atomic<AclStatus> acl_status_{AclStatus::kUnknown};
  std::atomic<bool> all_nodes_have_lua_{false};
  std::atomic<ClusterVersion> cluster_version_{ClusterVersion::kPrevious};
};

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_SQL_SQL_REDIS_BRIDGE_HPP
