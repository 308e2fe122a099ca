// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/write.hpp - SET and other commands that need a log entry.
//
//   run() ──> check the arguments ──> propose() ──> Raft, state machine ──> done() ──> reply
//                                         ^             └─> no leader, or a locked key
//                                         └── restart() <────────┘ the queue of server/requests.hpp
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_WRITE_HPP
#define SESHAT_SERVER_REQUESTS_WRITE_HPP

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/cluster/replica_io.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/raft_types.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/kv/transaction.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/blocked_clients.hpp"
#include "seshat/server/requests.hpp"
#include "seshat/server/requests/read.hpp"

namespace seshat {

// A request that is executed through a Raft log entry.
class LoggedRequest : public Request {
 public:
  LoggedRequest(Requests& connection_requests, const Command* request_command)
      : Request(connection_requests, request_command),
        may_be_slow_(SlowWriteLimiter::may_be_slow(*command)) {
    requests.slow_write_limiter.begin(may_be_slow_);
  }

  // Proposes `operation` to the shards of the route. This object may be deleted before the call
  // returns.
  void propose(Operation operation) {
    Requests& all = requests;
    const GroupId group = route.group;

    if ((route.routing_epoch != 0 || !all.routing.has_one_owner()) && !order_in_pipeline(operation))
      return wait_to_retry(codec::encode(operation), WaitReason::kEarlierRequest);
    save_for_retry(operation);
    if (route.groups != 0)
      return all.host.store().propose_multi_shard(operation, waited_ms(), *this);
    const WriteMark mark_of_entry = all.host.store().propose(group, std::move(operation), *this);
    if (mark_of_entry.was_refused()) return;
    mark = mark_of_entry;
    all.note_write(group, mark_of_entry);
  }

  // ---- Request
  void done(const Outcome& outcome) override {
    if (outcome.kind == Outcome::Kind::kRetry) return retry_after_shard_refusal(outcome);
    if (route.groups != 0) record_multi_shard_commit();
    requests.slow_write_limiter.learn(may_be_slow_, outcome.was_slow);
    if (!outcome.called.empty())
      record_script_calls(requests.host.control(), outcome.called, &requests.session);
    const bool is_reply = outcome.kind == Outcome::Kind::kReply;
    const bool was_undone =
        outcome.kind == Outcome::Kind::kNone || outcome.kind == Outcome::Kind::kTooLarge;
    if (outcome.get<Index>() != Index{})
      requests.host.control().note_script_published(route.group, outcome.get<Index>());
    if (!was_undone && (requests.is_disconnected || !is_reply)) on_replies_lost();
    if (requests.is_disconnected) return requests.finish(*this);
    if (!was_undone) requests.remember_script_keys(script_tracking, outcome.called);
    if (requests.session.tracking.skips_own_writes && mark.index != Index{}) {
      requests.host.control().tracked_keys.note_write(route.group, mark.index, requests.session.id);
    }
    if (mark.forwarded_id != 0 && !is_possible_outcome(outcome)) return failed(Refusal::kUnknown);
    if (may_wait() && is_reply && is_null(outcome.reply)) return begin_waiting();
    answer(outcome);
  }
  void failed(Refusal refusal) override {
    if (refusal == Refusal::kUnknown && mark.forwarded_id == 0) {
      requests.forget_write(route.group, mark);
    }
    if (keep_waiting(refusal)) return;
    if (refusal != Refusal::kNotLeader || retry_operation_.empty()) return refuse(refusal);
    mark = {};
    wait_for(WaitReason::kLeader);
  }

  void on_finish() override {
    requests.slow_write_limiter.end(may_be_slow_);
    std::string().swap(retry_operation_);
  }

 protected:
  // Retries the write with its saved operation.
  void restart() override {
    const std::string bytes = retry_operation_;
    restart_with(*codec::decode_operation(bytes));
  }

  // Retries the write `operation`, after routing it again with the current shard map.
  void restart_with(Operation operation) {
    if (requests.is_disconnected) return requests.finish(*this);
    set_retry_operation({});
    if (operation.type == OperationType::kUsers) {
      route.routing_epoch = requests.routing.routing_epoch();
      return propose(std::move(operation));
    }
    Router router(requests.routing, requests.session, route.database);
    const bool is_exec = command->kind == CommandKind::kExec;
    const std::vector<std::string_view> words =
        is_exec ? operation.arguments : command_args_of(operation);
    if (!reroute(is_exec ? router.add(*read_transaction(words)) : router.add(*command, words)))
      return;
    if (Router::is_for_all_shards(requests.routing, *command, route.database)) {
      if (!runs_alone())
        return wait_to_retry(codec::encode(operation), WaitReason::kEarlierRequest);
      const std::optional<Route> to = Router::atomic_route(requests.host.store(), *command);
      if (!to) {
        set_state(State::kReplaced);
        return requests.rerun_as_multi_shard(*this, words);
      }
      route = *to;
    }
    if (route.groups != 0 && !runs_alone())
      return wait_to_retry(codec::encode(operation), WaitReason::kEarlierRequest);
    if (has_scripts(operation.type)) operation.scope = route.scope;
    if (may_wait()) (void)requests.host.store().reports().report_gained_keys(route.group);
    propose(std::move(operation));
  }

  // Writes the reply and finishes the request.
  virtual void answer(const Outcome& outcome) = 0;
  // Returns whether `outcome` is valid for this operation. The outcome of a forwarded write comes
  // from another node, and so must be checked.
  [[nodiscard]] virtual bool is_possible_outcome(const Outcome& outcome) const {
    return kv::is_valid_outcome(outcome, false, 1);
  }
  // Called if the operation was executed, but the client will not get the replies of its commands.
  virtual void on_replies_lost() {}

 private:
  // Saves the operation for a retry, in case it is forwarded to a node that no longer leads.
  void save_for_retry(const Operation& operation) {
    constexpr std::size_t kMaxBytes = 1 << 20;
    if (!requests.forwards(route)) return;
    if (TransactionQueue::size_of(operation.arguments) > kMaxBytes) return;
    set_retry_operation(codec::encode(operation));
  }
  void set_retry_operation(std::string operation) {
    requests.replies.set_memory_usage(*this,
                                      memory_bytes - retry_operation_.size() + operation.size());
    retry_operation_ = std::move(operation);
  }

  // ---- Many shards
  // Keeps pipelined writes in order: marks `operation` so that the shard refuses it if an earlier
  // write of the connection was refused. Returns false if the write must wait for earlier requests.
  [[nodiscard]] bool order_in_pipeline(Operation& operation) {
    if (operation.type == OperationType::kUsers) return true;
    const bool is_first = part != nullptr || requests.is_first(*this);
    if (requests.has_queued_before(*this) || (route.groups != 0 && !is_first)) return false;
    operation.routing_epoch = route.routing_epoch;
    operation.awaits_locks = runs_alone() || part != nullptr;
    operation.ordered_since = is_first ? Index{} : requests.last_refused_index[route.group] + 1;
    operation.pipeline =
        operation.awaits_locks || route.groups != 0
            ? 0
            : 1 + static_cast<std::uint32_t>(requests.session.id % Guard::kPipelineBuckets);
    if (route.groups == 0) return true;
    requests.delay_later_requests(*this);
    if (operation.max_transaction_size_bytes == 0)
      operation.max_transaction_size_bytes = requests.host.limits().max_transaction_size_bytes;
    return true;
  }
  void retry_after_shard_refusal(const Outcome& outcome) {
    if (!codec::decode_operation(outcome.reply)) return refuse(Refusal::kRetry);
    Index& last = requests.last_refused_index[route.group];
    last = std::max(last, outcome.get<Index>());
    wait_to_retry(outcome.reply, WaitReason::kGuard);
  }
  // Saves the encoded `operation`, and queues the request for a retry.
  void wait_to_retry(std::string operation, WaitReason reason) {
    set_retry_operation(std::move(operation));
    mark = {};
    wait_for(reason);
  }
  // Records each involved shard's last transaction entry as a write of this client, so that the
  // client's later reads see the transaction.
  void record_multi_shard_commit() {
    (void)route.any_group([this](GroupId group) {
      requests.note_write(group, requests.host.store().last_commit_step(group));
      return false;
    });
  }
  // Returns the command name and arguments of an operation that holds a single command.
  [[nodiscard]] std::vector<std::string_view> command_args_of(const Operation& operation) const {
    const Args all = has_scripts(operation.type)
                         ? read_transaction(operation.arguments)->commands.at(0).args
                         : operation.arguments;
    std::vector<std::string_view> words(all.begin(), all.end());
    if (is_set_or_delete(operation.type)) words.insert(words.begin(), command->name);
    return words;
  }

  const bool may_be_slow_;
  std::string retry_operation_;  // the encoded operation, kept for a retry
};

// A write that consists of a single command.
class WriteRequest : public LoggedRequest {
 public:
  using LoggedRequest::LoggedRequest;
  // Retries the write. A blocking write rebuilds its operation from `args`.
  void restart() override {
    if (!may_wait()) return LoggedRequest::restart();
    const std::vector<std::string_view> words(args.begin(), args.end());
    Operation operation = kv::operation_of(*command, words, requests.host.limits(), route.database);
    operation.has_waited = has_waited();
    restart_with(std::move(operation));
  }
  void on_finish() override {
    std::vector<std::string>().swap(args);
    LoggedRequest::on_finish();
  }

 protected:
  void answer(const Outcome& outcome) override {
    if (outcome.kind == Outcome::Kind::kReply && outcome.reply == kv::kValueTooLargeReply) {
      writer().error(kv::too_large_text(kv::TooLarge::kValue, requests.host.limits()));
    } else if (route.groups != 0 && command->merge == ReplyMerge::kOneSucceeded &&
               !requests.forwards() && SplitCommand::is_library_not_found(outcome.reply)) {
      // A Redis Cluster client sends FUNCTION DELETE to every master. The first master deletes the
      // library in all shards, so "not found" counts as success.
      writer().simple_string("OK");
    } else {
      resp::Writer to = writer();
      kv::reply_outcome(outcome, command, to, requests.host.limits());
    }
    requests.finish(*this);
  }
  [[nodiscard]] bool is_possible_outcome(const Outcome& outcome) const override {
    return kv::is_valid_outcome(outcome, command->has(kScripting), 1);
  }
};

// Executes the writes of one connection, except transactions.
class Writes {
 public:
  Writes(Requests& requests, Reads& reads) : requests_(requests), reads_(reads) {}
  // Executes a write command. Scripts are run by server/requests/transaction.hpp instead.
  void run(const Command& command, Args args, const Route& to) {
    Operation operation = kv::operation_of(command, args, requests_.host.limits(), to.database);
    const std::size_t args_bytes = TransactionQueue::size_of(args);
    const std::size_t values = values_in_reply(command, args);
    if (const std::optional<std::uint64_t> wait_ms =
            blocking_timeout_ms(requests_, command, args)) {
      auto& request = requests_.add<WaitingRequest<WriteRequest>>(&command, args_bytes, values);
      request.route = to;
      request.args.assign(args.begin(), args.end());
      request.begin(*wait_ms);
      if (are_awaited_keys_absent(request)) return request.begin_waiting();
      request.propose(std::move(operation));
    } else {
      auto& request = requests_.add<WriteRequest>(&command, args_bytes, values);
      request.route = to;
      requests_.order_before_invalidations(request);
      request.propose(std::move(operation));
    }
    wake_blocked_clients(command, args);
  }

 private:
  // Returns whether all keys of a blocking write (BLPOP) are absent, so that it can block without a
  // log entry. Returns false if the store was not yet reporting key changes, because the client
  // could then miss its wake-up.
  [[nodiscard]] bool are_awaited_keys_absent(const WriteRequest& request) {
    ReplicatedStore& store = requests_.host.store();
    const GroupId group = request.route.group;
    // This call turns on the reporting of keys that gain elements, if it was off.
    const bool is_reported = store.reports().report_gained_keys(group);
    const std::vector<std::string_view> words(request.args.begin(), request.args.end());
    return request.command->shares_with == nullptr &&  // not XREADGROUP: it fails on absent keys
           is_reported && store.readable(group, requests_.last_write(group), false) &&
           reads_.are_keys_absent(request.route, awaited_keys(*request.command, words));
  }
  // Wakes clients that are blocked on keys to which the command may add elements. String commands
  // are skipped, because the woken clients would only get WRONGTYPE.
  void wake_blocked_clients(const Command& command, Args args) {
    BlockedClients* clients = requests_.host.blocked_clients();
    if (clients == nullptr || clients->count() == 0 || !command.has(kDenyOom)) return;
    if (command.group == "string") return;
    for_each_key(command, args, [&](std::string_view key) {
      clients->expect_elements(requests_.session.database, key);
    });
  }

  Requests& requests_;
  Reads& reads_;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_WRITE_HPP
