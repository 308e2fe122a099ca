// SPDX-License-Identifier: Apache-2.0
// seshat/kv/shards/transaction_parts.hpp - splits a transaction by shard, and merges the replies.
//
//   MULTI  INCR a  MSET b 1 c 2  EXEC  ──>  shard 2:  INCR a  MSET c 2
//                                           shard 5:  MSET b 1
//
// Threads: none inside.
#ifndef SESHAT_KV_SHARDS_TRANSACTION_PARTS_HPP
#define SESHAT_KV_SHARDS_TRANSACTION_PARTS_HPP

#include <map>
#include <string>
#include <vector>

#include "seshat/kv/shards/split_command.hpp"

namespace seshat {

// Splits a transaction or command among the shards of its keys, and merges the shards' replies.
class SplitTransaction {
 public:
  // One shard's share of the transaction.
  struct ShardPart {
    std::vector<WatchedKey> watched_keys;
    std::vector<TransactionQueue::Words> commands;
    bool has_writes = false;  // at least one of `commands` is a write
    std::string encoded_replies;
  };

  // Splits `operation` by shard. Four kinds of operation are accepted: a transaction in database 0,
  // MSETNX, a command that splits by key, and a command for all shards.
  SplitTransaction(const Operation& operation, const RoutingTable& routing) {
    if (operation.type == OperationType::kDelete || operation.type == OperationType::kCommand) {
      std::vector<std::string_view> args = operation.arguments;
      if (operation.type == OperationType::kDelete) args.insert(args.begin(), "del");
      is_msetnx_ = equals_ignoring_case(args[0], "msetnx");
      if (is_msetnx_) args[0] = "mset";
      split_and_add_command(args, routing);
      return;
    }
    const DecodedTransaction transaction =
        decode_transaction(operation.arguments).value_or(DecodedTransaction{});
    for (const auto& [key, token] : transaction.watched_keys)
      parts_by_shard_[routing.shard_of(0, slot_of(key))].watched_keys.push_back(
          {std::string(key), token});
    for (const auto& command : transaction.commands) split_and_add_command(command.args, routing);
  }

  [[nodiscard]] std::map<GroupId, ShardPart>& parts_by_shard() { return parts_by_shard_; }
  // Returns whether the operation is an MSETNX, which runs only if none of its keys exists.
  [[nodiscard]] bool is_msetnx() const { return is_msetnx_; }
  // Returns whether the operation is one command for all shards, such as FLUSHALL.
  [[nodiscard]] bool is_broadcast() const { return is_broadcast_; }
  // Returns whether an error in one shard's `encoded_replies` aborts the operation in all shards.
  // An error aborts a broadcast command such as FLUSHALL, but it does not abort an EXEC.
  [[nodiscard]] bool should_abort_all_shards(std::string_view encoded_replies) const {
    return is_broadcast_ && SplitCommand::is_fatal_error_reply(encoded_replies);
  }

  // Returns the outcome for the client when a shard has refused its share of the transaction. A
  // shard refuses if a watched key has changed, a key of MSETNX exists, or an import is running.
  [[nodiscard]] Outcome make_abort_outcome(const Outcome& part_outcome) const {
    if (std::holds_alternative<Outcome::ReadOnlyDuringImport>(part_outcome.detail)) {
      Outcome refusal{Outcome::Kind::kReply};
      for (std::size_t i = 0; i < split_commands_.size(); ++i)
        refusal.reply += kImportInProgressReply;
      return refusal;
    }
    return {is_msetnx_ ? Outcome::Kind::kInteger : Outcome::Kind::kAborted};
  }
  // Returns the merged replies of all commands. Every shard must have replied.
  [[nodiscard]] Outcome merged_outcome() const {
    std::map<GroupId, std::string_view> unmerged_replies_by_shard;
    for (const auto& [shard, part] : parts_by_shard_)
      unmerged_replies_by_shard[shard] = part.encoded_replies;
    Outcome outcome{Outcome::Kind::kReply};
    resp::Writer out(outcome.reply, resp::Protocol::kResp3);
    for (const SplitCommand& command : split_commands_) {
      SplitCommand::Replies replies;
      for (const auto& [shard, words] : command.commands_by_shard())
        replies[shard] = take_first_reply(unmerged_replies_by_shard[shard]);
      command.merge_replies(std::move(replies), out);
    }
    if (is_msetnx_ && outcome.reply.starts_with('+')) return {Outcome::Kind::kInteger, 1};
    return outcome;
  }

 private:
  // Splits one command by shard, and adds the resulting commands to `parts_by_shard_`.
  void split_and_add_command(Args args, const RoutingTable& routing) {
    const Command& command = *kv::find(args);
    is_broadcast_ = SplitCommand::is_broadcast_command(command);
    split_commands_.push_back(is_broadcast_ ? SplitCommand(command, args, routing.data_groups())
                                            : SplitCommand(command, args, routing));
    for (auto& [shard, words] : split_commands_.back().commands_by_shard()) {
      parts_by_shard_[shard].commands.push_back(std::move(words));
      parts_by_shard_[shard].has_writes |= command.is_write();
    }
  }

  std::map<GroupId, ShardPart> parts_by_shard_;
  std::vector<SplitCommand> split_commands_;
  // Whether the command goes to every shard, instead of being split by its keys.
  bool is_broadcast_ = false;
  bool is_msetnx_ = false;
};

}  // namespace seshat

#endif  // SESHAT_KV_SHARDS_TRANSACTION_PARTS_HPP
