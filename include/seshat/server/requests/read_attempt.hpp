// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/read_attempt.hpp - tries a script or a transaction as a read.
//
// The attempt takes the place of its request. After any trouble, it replies kNeedsLogEntryReply,
// and the request continues as a write. A damaged value is the exception: the read fails, because
// a log entry that met the value would stop the replica.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_READ_ATTEMPT_HPP
#define SESHAT_SERVER_REQUESTS_READ_ATTEMPT_HPP

#include <deque>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "seshat/kv/shards/transaction_parts.hpp"
#include "seshat/server/requests/read.hpp"

namespace seshat {

class ReadAttempt final : public ReadRequest {
 public:
  using ReadRequest::ReadRequest;

  void restart() override {
    if (try_resume()) return;
    if (route.routing_epoch != requests.routing.routing_epoch()) return on_failed(Refusal::kRetry);
    begin();
  }
  void on_failed(Refusal refusal) override {
    if (refusal == Refusal::kTimeout) return refuse(refusal);
    reply = kNeedsLogEntryReply;
    requests.finish(*this);
  }
  void on_finish() override {
    if (reply == kNeedsLogEntryReply || reply == kHasDrawnReply) script_tracking_epoch.reset();
    ReadRequest::on_finish();
  }
};

// The attempt of a transaction over several shards. As for MGET (multi_shard.hpp), each shard first
// gives its replies with a version of its keys, and then the version again. If none has changed, all
// replies were true at one moment between the two rounds.
class MultiShardReadAttempt final : public Request {
 public:
  MultiShardReadAttempt(InFlightRequests& connection_requests, const Command* request_command,
                        ReadExecutor& read_executor, const Operation& operation)
      : Request(connection_requests, request_command),
        read_executor_(read_executor),
        transaction_(operation, requests.routing) {
    access = Access::kExclusive;
    route = {.group = kFirstDataGroup,
             .scope = {KeyScope::Kind::kNone},
             .must_forward = true,
             .routing_epoch = requests.routing.routing_epoch()};
    for (const auto& [shard, part] : transaction_.parts_by_shard())
      shards_.emplace_back(*this, shard);
  }

  // The call may delete this object.
  void begin_round() {
    missing_reply_count_ = shards_.size() + 1;
    for (Shard& shard : shards_) {
      requests.mark_next_as_sub_request(shard);
      auto& read = requests.add<ReadAttempt>(command, 0, 0, read_executor_);
      read.args = arguments_for(transaction_.parts_by_shard().at(shard.id));
      read.route = route;
      read.route.group = shard.id;
      read.protocol = resp::Protocol::kResp3;
      read.begin();
    }
    count_reply();
  }
  void on_done(const Outcome& /*outcome*/) override { give_up(); }
  void on_failed(Refusal /*refusal*/) override { give_up(); }

 private:
  struct Shard final : SubRequestReceiver {
    Shard(MultiShardReadAttempt& attempt, GroupId id) : attempt(attempt), id(id) {}
    [[nodiscard]] Request& parent_request() override { return attempt; }
    void on_reply(std::string replies, std::optional<Refusal> refusal) override {
      if (refusal) attempt.refusal_reason = refusal;
      attempt.take_replies(id, std::move(replies));
      attempt.count_reply();
    }

    MultiShardReadAttempt& attempt;
    GroupId id;
  };

  [[nodiscard]] std::vector<std::string> arguments_for(
      const SplitTransaction::ShardPart& part) const {
    DecodedTransaction decoded;
    std::deque<std::vector<std::string_view>> views;
    for (const WatchedKey& watched : part.watched_keys)
      decoded.watched_keys.emplace_back(watched.key, watched.token);
    for (const auto& words : part.commands)
      decoded.commands.push_back({0, views.emplace_back(words.begin(), words.end())});
    std::vector<std::string> arguments = encode_read_only_transaction(decoded);
    if (is_second_round_) arguments.resize(2 + std::stoul(arguments[1]));  // only the keys
    arguments.insert(arguments.end(), {"1", ""});
    return arguments;
  }
  void take_replies(GroupId shard, std::string replies) {
    SplitTransaction::ShardPart& part = transaction_.parts_by_shard().at(shard);
    has_storage_failed_ = has_storage_failed_ || replies == kStorageFailureReply;
    if (is_second_round_) {
      has_failed_ =
          has_failed_ || !replies.starts_with(':') || !part.encoded_replies.ends_with(replies);
      if (replies == ":0\r\n") unversioned_shard_ = shard;
      return;
    }
    reply_bytes_ += replies.size();
    Outcome outcome{Outcome::Kind::kReply, 0, std::move(replies)};
    has_failed_ = has_failed_ || reply_bytes_ > requests.host.limits().max_transaction_size_bytes ||
                  !kv::is_valid_outcome(outcome, true, part.commands.size() + 1);
    if (has_failed_) return;
    part.encoded_replies = std::move(outcome.reply);
    requests.replies.set_memory_usage(*this, reply_bytes_);
  }
  void count_reply() {
    if (--missing_reply_count_ != 0) return;
    if (has_failed_ || refusal_reason || requests.is_disconnected) return give_up();
    if (!std::exchange(is_second_round_, true)) return begin_round();
    if (unversioned_shard_) {  // its absent keys get versions for the next time
      route.group = *unversioned_shard_;
      (void)requests.host.store().propose(route.group, {OperationType::kTrackRemovals, 0, {}},
                                          *this);
      return;
    }
    reply = transaction_.merged_outcome().reply;
    requests.finish(*this);
  }
  void give_up() {
    reply = has_storage_failed_ ? kStorageFailureReply : kNeedsLogEntryReply;
    requests.finish(*this);
  }

  ReadExecutor& read_executor_;
  SplitTransaction transaction_;
  std::deque<Shard> shards_;
  std::size_t missing_reply_count_ = 0;
  std::size_t reply_bytes_ = 0;
  bool is_second_round_ = false;
  bool has_failed_ = false;
  bool has_storage_failed_ = false;
  std::optional<GroupId> unversioned_shard_;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_READ_ATTEMPT_HPP
