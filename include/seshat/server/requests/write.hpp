// seshat/server/requests/write.hpp - SET and other commands that need a log entry.
//
//   run() ──> check the arguments ──> propose() ──> Raft, state machine ──> done() ──> reply
//                                         ^             └─> failed(): no leader has accepted it
//                                         └── run_again() <──────┘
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

#include "seshat/cluster/replica.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/kv/transaction.hpp"
#include "seshat/raft.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/blocked_clients.hpp"
#include "seshat/server/requests.hpp"
#include "seshat/server/requests/read.hpp"

namespace seshat {

inline constexpr std::string_view kDiskFull =
    "ERR disk full: less than limits.min_free_disk_mb is left on a majority of the nodes; "
    "free some space there";

// A request with a log entry.
class LoggedRequest : public Request {
 public:
  LoggedRequest(Requests& of_connection, const Command* its_command)
      : Request(of_connection, its_command), may_be_slow_(SlowWrites::may_be_slow(*command)) {
    requests.slow_writes.begin(may_be_slow_);
  }

  // The request may be deleted when this returns.
  void propose(Operation operation) {
    Requests& all = requests;
    const GroupId group = route.group;
    if (repeats != 0 && all.is_overtaken(*this)) return refuse(Refusal::kNotLeader);
    keep_to_repeat(operation);
    const WriteMark mark_of_entry = all.host.store().propose(group, std::move(operation), *this);
    if (mark_of_entry.was_refused()) return;
    mark = mark_of_entry;
    all.note_write(group, mark_of_entry);
  }

  // ---- Request
  void done(const Outcome& outcome) override {
    requests.slow_writes.learn(may_be_slow_, outcome.was_slow);
    if (!outcome.called.empty()) note_called(requests.host.control(), outcome.called);
    const bool is_reply = outcome.kind == Outcome::Kind::kReply;
    const bool was_undone =
        outcome.kind == Outcome::Kind::kNone || outcome.kind == Outcome::Kind::kTooLarge;
    if (is_reply && outcome.integer > 0) {
      requests.host.control().published_in(route.group,
                                           Index{static_cast<std::uint64_t>(outcome.integer)});
    }
    if (!was_undone && (requests.is_disconnected || !is_reply)) lost_replies();
    if (requests.is_disconnected) return requests.finish(*this);
    if (requests.session.tracking.skips_own && mark.forwarded_id == 0) {
      requests.host.control().tracked_keys.note_write(route.group, mark.index, requests.session.id);
    }
    if (mark.forwarded_id != 0 && !may_be(outcome)) return failed(Refusal::kUnknown);
    if (may_wait() && is_reply && is_null(outcome.reply)) return begin_waiting();
    answer(outcome);
  }
  void failed(Refusal refusal) override {
    if (refusal == Refusal::kUnknown && mark.forwarded_id == 0) {
      requests.forget_write(route.group, mark);
    }
    if (keep_waiting(refusal)) return;
    const bool may_repeat =
        refusal == Refusal::kNotLeader && !to_repeat_.empty() && !requests.is_overtaken(*this);
    if (!requests.repeat_later(*this, may_repeat)) refuse(refusal);
  }
  void run_again() override {
    if (requests.is_disconnected) return requests.finish(*this);
    const std::string bytes = std::exchange(to_repeat_, {});
    requests.replies.set_memory(*this, memory_bytes - bytes.size());
    Result<Operation> operation = codec::decode_operation(bytes);
    raft::require(static_cast<bool>(operation), "a write that is repeated can't be decoded");
    propose(*std::move(operation));
  }
  void ending() override {
    requests.slow_writes.end(may_be_slow_);
    std::string().swap(to_repeat_);
  }

 protected:
  // Writes the reply and finishes the request.
  virtual void answer(const Outcome& outcome) = 0;
  // Whether the operation can have this outcome. Another node may have sent a wrong one.
  [[nodiscard]] virtual bool may_be(const Outcome& outcome) const {
    return kv::is_outcome(outcome, false, 1);
  }
  // It was executed, but the client does not get the replies of its commands.
  virtual void lost_replies() {}

 private:
  // The node may forward this write to a node that no longer leads. It is then repeated; see
  // Requests::repeat_all().
  void keep_to_repeat(const Operation& operation) {
    constexpr std::size_t kMaxBytes = 1 << 20;
    if (!requests.forwards(route)) return;
    if (TransactionQueue::size_of(operation.arguments) > kMaxBytes) return;
    const std::size_t other_bytes = memory_bytes - to_repeat_.size();
    to_repeat_ = codec::encode(operation);
    requests.replies.set_memory(*this, other_bytes + to_repeat_.size());
  }

  const bool may_be_slow_;
  std::string to_repeat_;  // the operation
};

// A request of one command.
class WriteRequest : public LoggedRequest {
 public:
  using LoggedRequest::LoggedRequest;
  // A request that waits for keys has found none so far, so its operation is made again.
  void run_again() override {
    if (!may_wait() || requests.is_disconnected) return LoggedRequest::run_again();
    const std::vector<std::string_view> words(args.begin(), args.end());
    Operation operation = kv::operation_of(*command, words, requests.host.limits(), route.database);
    operation.has_waited = has_waited();
    propose(std::move(operation));
  }
  void ending() override {
    std::vector<std::string>().swap(args);
    LoggedRequest::ending();
  }

 protected:
  void answer(const Outcome& outcome) override {
    if (outcome.kind == Outcome::Kind::kReply && outcome.reply == kv::kValueTooLargeReply) {
      writer().error(kv::too_large_text(kv::TooLarge::kValue, requests.host.limits()));
    } else if (outcome.kind == Outcome::Kind::kTooLarge) {
      const bool is_script = command->has(kScripting);
      if (outcome.integer == Outcome::kOutOfSteps) {
        writer().error(is_script ? kScriptTooSlow : kv::kCommandTooSlow);
      } else {
        writer().error(is_script ? kScriptStopped : kv::kCommandTooLarge);
      }
    } else {
      resp::Writer to = writer();
      kv::reply_outcome(outcome, command, to);
    }
    requests.finish(*this);
  }
  [[nodiscard]] bool may_be(const Outcome& outcome) const override {
    return kv::is_outcome(outcome, command->has(kScripting), 1);
  }
};

// Executes the writes of one connection, except transactions.
class Writes {
 public:
  Writes(Requests& requests, Reads& reads) : requests_(requests), reads_(reads) {}
  // Scripts are run by server/requests/transaction.hpp.
  void run(const Command& command, Args args, const Route& to) {
    const bool has_old_nodes =
        args.size() > kv::kMaxPlainKeys && !requests_.is_known_to_all(OperationType::kCommand);
    Operation operation =
        kv::operation_of(command, args, requests_.host.limits(), to.database, has_old_nodes);
    if (!requests_.check_known_to_all(operation.type)) return;
    const std::size_t args_bytes = TransactionQueue::size_of(args);
    const std::size_t values = values_in_reply(command, args);
    if (const std::optional<std::uint64_t> wait_ms = wait_ms_of(requests_, command, args)) {
      auto& request = requests_.add<WaitingRequest<WriteRequest>>(&command, args_bytes, values);
      request.route = to;
      request.args.assign(args.begin(), args.end());
      request.begin(*wait_ms);
      if (check_absent(request)) return request.begin_waiting();
      request.propose(std::move(operation));
    } else {
      auto& request = requests_.add<WriteRequest>(&command, args_bytes, values);
      request.route = to;
      requests_.keep_before_messages(request);
      request.propose(std::move(operation));
    }
    wake_clients(command, args);
  }

 private:
  // Whether a log entry would change nothing. Changed keys must be reported since before the
  // lookup, so that no later element is missed.
  [[nodiscard]] bool check_absent(const WriteRequest& request) {
    ReplicatedStore& store = requests_.host.store();
    const GroupId group = request.route.group;
    const bool is_reported = store.reports().report_gained_keys(group);  // asks for them, too
    const std::vector<std::string_view> words(request.args.begin(), request.args.end());
    return request.command->shares_with == nullptr &&  // XREADGROUP may fail
           is_reported && store.readable(group, requests_.last_write(group), false) &&
           reads_.are_absent(request.route, awaited_keys(*request.command, words));
  }
  // The command may add elements to its keys. Clients don't wait for strings: they would only get
  // WRONGTYPE.
  void wake_clients(const Command& command, Args args) {
    BlockedClients* clients = requests_.host.blocked_clients();
    if (clients == nullptr || clients->count() == 0 || !command.has(kDenyOom)) return;
    if (command.group == "string") return;
    for_each_key(command, args,
                 [&](std::string_view key) { clients->expect(requests_.session.database, key); });
  }

  Requests& requests_;
  Reads& reads_;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_WRITE_HPP
