// SPDX-License-Identifier: Apache-2.0
// seshat/kv/shards/transaction_parts.hpp - divides an operation among the shards of its keys, and merges their replies.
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

#include "seshat/format/shard_map.hpp"
#include "seshat/kv/shards/footprints.hpp"

namespace seshat {

class TransactionParts {
 public:
  struct Part {
    std::vector<WatchedKey> watched;
    std::vector<TransactionQueue::Words> commands;
    bool writes = false;
    std::string replies;
  };

  // `operation`: a transaction in database 0, or one command that is_divisible(), or MSETNX.
  TransactionParts(const Operation& operation, const RoutingTable& routing) {
    if (operation.type == OperationType::kDelete || operation.type == OperationType::kCommand) {
      std::vector<std::string_view> args = operation.arguments;
      if (operation.type == OperationType::kDelete) args.insert(args.begin(), "del");
      needs_absent_keys_ = equals_ignoring_case(args[0], "msetnx");
      if (needs_absent_keys_) args[0] = "mset";
      add(args, routing);
      return;
    }
    const TransactionRecord record =
        read_transaction(operation.arguments).value_or(TransactionRecord{});
    for (const auto& [key, token] : record.watched)
      parts_[routing.shard_of(0, slot_of(key))].watched.push_back({std::string(key), token});
    for (const auto& command : record.commands) add(command.args, routing);
  }

  [[nodiscard]] std::map<GroupId, Part>& parts() { return parts_; }
  [[nodiscard]] bool needs_absent_keys() const { return needs_absent_keys_; }

  // The outcome if a condition has failed.
  [[nodiscard]] Outcome not_executed(const Outcome& of_part) const {
    if (of_part.integer == CommitStep::kImporting) {
      Outcome refusal{Outcome::Kind::kReply};
      for (std::size_t i = 0; i < commands_.size(); ++i) refusal.reply += kImportingReply;
      return refusal;
    }
    return {needs_absent_keys_ ? Outcome::Kind::kInteger : Outcome::Kind::kNone};
  }
  // When all parts have their replies.
  [[nodiscard]] Outcome merged() const {
    std::map<GroupId, std::string_view> left;
    for (const auto& [shard, part] : parts_) left[shard] = part.replies;
    Outcome outcome{Outcome::Kind::kReply};
    for (const Divided& command : commands_) {
      std::map<GroupId, std::string_view> replies;
      for (const GroupId shard : command.shards) {
        if (!replies.contains(shard)) replies[shard] = take_first_reply(left[shard]);
      }
      merge(command, replies, outcome.reply);
    }
    if (needs_absent_keys_ && outcome.reply.starts_with('+')) return {Outcome::Kind::kInteger, 1};
    return outcome;
  }

 private:
  struct Divided {
    Merge merge;
    std::vector<GroupId> shards = {};  // of each key; only one if it was not divided
  };

  void add(Args args, const RoutingTable& routing) {
    const Command& command = *kv::find(args);
    Divided& divided = commands_.emplace_back(Divided{command.merge});
    std::map<GroupId, TransactionQueue::Words> of_shard;
    const auto add_words = [&](std::string_view key, Args words) {
      const GroupId shard = divided.shards.emplace_back(routing.shard_of(0, slot_of(key)));
      TransactionQueue::Words& own =
          of_shard.try_emplace(shard, 1, std::string(args[0])).first->second;
      own.insert(own.end(), words.begin(), words.end());
    };
    const auto step = static_cast<std::size_t>(command.keys.step);
    if (command.reach != Reach::kEachKey) {
      const std::vector<std::string_view> keys = kv::keys_of(args);
      add_words(keys.empty() ? "" : keys.front(), args.subspan(1));
    } else if ((args.size() - 1) % step != 0) {  // one shard replies the error of MSET
      add_words(args[1], std::array{args[1], args[2], args[1]});
    } else {
      for (std::size_t at = 1; at < args.size(); at += step)
        add_words(args[at], args.subspan(at, step));
    }
    for (auto& [shard, words] : of_shard) {
      parts_[shard].commands.push_back(std::move(words));
      parts_[shard].writes |= command.is_write();
    }
  }

  static void merge(const Divided& command, std::map<GroupId, std::string_view>& replies,
                    std::string& out) {
    resp::Writer writer(out, resp::Protocol::kResp3);
    for (const auto& [shard, reply] : replies) {
      if (reply.starts_with('-')) return writer.raw(reply);
    }
    if (replies.size() == 1 || command.merge == Merge::kAllSucceeded)
      return writer.raw(replies.begin()->second);
    std::int64_t sum = 0;  // of integers, or of the sizes of arrays
    for (auto& [shard, reply] : replies) {
      sum += resp::parse_integer(reply.substr(1, reply.find('\r') - 1)).value_or(0);
      reply.remove_prefix(reply.find('\n') + 1);
    }
    if (command.merge == Merge::kSum) return writer.integer(sum);
    writer.array(command.shards.size());
    for (const GroupId shard : command.shards) writer.raw(take_first_reply(replies[shard]));
  }

  std::map<GroupId, Part> parts_;
  std::vector<Divided> commands_;
  bool needs_absent_keys_ = false;
};

}  // namespace seshat

#endif  // SESHAT_KV_SHARDS_TRANSACTION_PARTS_HPP
