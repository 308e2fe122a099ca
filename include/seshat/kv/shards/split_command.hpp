// SPDX-License-Identifier: Apache-2.0
// seshat/kv/shards/split_command.hpp - splits a command among shards, and merges their replies.
//
//   MGET a b c ──> shard 2: MGET a c ──> 1 3 ──┐
//              └─> shard 5: MGET b ────> 2 ────┴──> 1 2 3
//
// A command's AccessScope and ReplyMergePolicy (kv/command.hpp) say how to split and merge.
//
// Threads: none inside.
#ifndef SESHAT_KV_SHARDS_SPLIT_COMMAND_HPP
#define SESHAT_KV_SHARDS_SPLIT_COMMAND_HPP

#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/random.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/kv/shards/read_write_sets.hpp"

namespace seshat {

// Splits a command among shards, and merges their replies.
class SplitCommand {
 public:
  using Words = TransactionQueue::Words;
  using Replies = std::map<GroupId, std::string_view>;

  // Splits a command in database 0, so that each shard gets its own keys. A command that can't be
  // split goes to the shard of its first key.
  SplitCommand(const Command& command, Args args, const RoutingTable& routing)
      : merge_policy_(command.reply_merge_policy) {
    const auto add_to_shard_of_key = [&](std::string_view key, Args words) {
      const GroupId shard = shards_in_key_order_.emplace_back(routing.shard_of(0, slot_of(key)));
      Words& shard_command =
          commands_by_shard_.try_emplace(shard, 1, std::string(args[0])).first->second;
      shard_command.insert(shard_command.end(), words.begin(), words.end());
    };
    const auto args_per_key = static_cast<std::size_t>(command.keys.step);
    if (!key_scope::can_split_by_shard(command)) {
      const std::vector<std::string_view> keys = kv::keys_of(args);
      add_to_shard_of_key(keys.empty() ? "" : keys.front(), args.subspan(1));
    } else if ((args.size() - 1) % args_per_key !=
               0) {  // MSET lacks a value: let one shard refuse it
      add_to_shard_of_key(args[1], std::array{args[1], args[2], args[1]});
    } else {
      for (std::size_t position = 1; position < args.size(); position += args_per_key)
        add_to_shard_of_key(args[position], args.subspan(position, args_per_key));
    }
  }

  // Gives each of `shards` a copy of the whole command.
  SplitCommand(const Command& command, Args args, const std::vector<GroupId>& shards)
      : merge_policy_(command.reply_merge_policy) {
    for (const GroupId shard : shards) commands_by_shard_[shard].assign(args.begin(), args.end());
  }

  // Returns whether the command affects all keys or all scripts. Such a command goes to every
  // shard.
  [[nodiscard]] static bool is_broadcast_command(const Command& command) {
    return command.access_scope == AccessScope::kDatabase ||
           command.access_scope >= AccessScope::kStoredScripts;
  }
  // Returns whether the reply says that a shard lacks a function library. That is not a failure:
  // FUNCTION DELETE succeeds if any shard has the library.
  [[nodiscard]] static bool is_library_not_found_reply(std::string_view reply) {
    return reply == "-ERR Library not found\r\n";
  }

  // Returns the command that each shard must execute.
  [[nodiscard]] std::map<GroupId, Words>& commands_by_shard() { return commands_by_shard_; }
  [[nodiscard]] const std::map<GroupId, Words>& commands_by_shard() const {
    return commands_by_shard_;
  }

  // Returns whether this reply from one shard makes the whole command fail.
  [[nodiscard]] static bool is_fatal_error_reply(std::string_view reply) {
    return reply.starts_with('-') && !is_library_not_found_reply(reply);
  }

  // Merges the shards' replies into the reply of the whole command. `replies` may be empty only for
  // a read.
  void merge_replies(Replies replies, resp::Writer& out) const {
    for (const auto& [shard, reply] : replies) {
      if (is_fatal_error_reply(reply)) return out.raw(reply);
    }
    if (replies.size() == 1) return out.raw(replies.begin()->second);
    switch (merge_policy_) {
      case ReplyMergePolicy::kAllSucceeded:
      case ReplyMergePolicy::kOneSucceeded: {
        const auto first_success = std::ranges::find_if(
            replies, [](const auto& shard_reply) { return !shard_reply.second.starts_with('-'); });
        return out.raw((first_success != replies.end() ? first_success : replies.begin())->second);
      }
      case ReplyMergePolicy::kSum:
        return out.integer(take_and_sum_leading_numbers(replies));
      case ReplyMergePolicy::kConcatenate:
        out.array(static_cast<std::size_t>(take_and_sum_leading_numbers(replies)));
        for (const auto& [shard, elements] : replies) out.raw(elements);
        return;
      case ReplyMergePolicy::kInKeyOrder:
        out.array(static_cast<std::size_t>(take_and_sum_leading_numbers(replies)));
        for (const GroupId shard : shards_in_key_order_) out.raw(take_first_reply(replies[shard]));
        return;
      case ReplyMergePolicy::kLogicalAnd:
        return merge_with_logical_and(replies, out);
      case ReplyMergePolicy::kRandom:
        return pick_random_reply(replies, out);
      case ReplyMergePolicy::kCursor:  // SCAN has no shard left to visit
        return out.raw("*2\r\n$1\r\n0\r\n*0\r\n");
    }
  }

  // Removes the first line of a RESP reply, and returns the number in that line. The number is the
  // value of an integer, or the size of an array.
  static std::int64_t take_leading_number(std::string_view& reply) {
    const std::int64_t number =
        resp::parse_integer(reply.substr(1, reply.find('\r') - 1)).value_or(0);
    reply.remove_prefix(reply.find('\n') + 1);
    return number;
  }

 private:
  // Removes the first line of each reply, and returns the sum of the numbers in those lines.
  static std::int64_t take_and_sum_leading_numbers(Replies& replies) {
    std::int64_t sum = 0;
    for (auto& [shard, reply] : replies) sum += take_leading_number(reply);
    return sum;
  }

  // Merges the shards' arrays of 0s and 1s. An element is 1 only if it is 1 in every array.
  static void merge_with_logical_and(Replies& replies, resp::Writer& out) {
    const std::int64_t element_count = take_and_sum_leading_numbers(replies) / std::ssize(replies);
    out.array(static_cast<std::size_t>(element_count));
    for (std::int64_t i = 0; i < element_count; ++i)
      out.integer(take_and_sum_leading_numbers(replies) == std::ssize(replies) ? 1 : 0);
  }

  // Merges the shards' replies to RANDOMKEY: writes one of the returned keys at random, or null if
  // there is none.
  static void pick_random_reply(const Replies& replies, resp::Writer& out) {
    std::vector<std::string_view> random_key_candidates;
    for (const auto& [shard, reply] : replies) {
      if (reply.starts_with('$') && !reply.starts_with("$-"))
        random_key_candidates.push_back(reply);
    }
    if (random_key_candidates.empty()) return out.null();
    out.raw(random_key_candidates[system_random() % random_key_candidates.size()]);
  }

  ReplyMergePolicy merge_policy_;
  std::map<GroupId, Words> commands_by_shard_;
  std::vector<GroupId> shards_in_key_order_;
};

}  // namespace seshat

#endif  // SESHAT_KV_SHARDS_SPLIT_COMMAND_HPP
