// seshat/server/requests/multi_shard.hpp - a request that several shards execute, each its own part.
//
//   MGET a b c ──> MGET a c ──> shard 2 ──┐
//              └─> MGET b ────> shard 5 ──┴──> one reply, after the last part
//
// The table of commands says how each is split and merged (Reach and Merge in kv/command.hpp).
//
// Each part is an ordinary request, and is atomic. The whole request is not: a part may fail while
// the others succeed. The error is then "ERR partly done", and names what has failed.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_MULTI_SHARD_HPP
#define SESHAT_SERVER_REQUESTS_MULTI_SHARD_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <iterator>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/random.hpp"
#include "seshat/base/text.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/scan.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/requests.hpp"
#include "seshat/server/requests/routing.hpp"

namespace seshat {

class MultiShardRequest final : public Request {
 public:
  // Begins a part, which must add one request to the queue of replies.
  using RunPart = std::function<void(Args args, const Route& route)>;

  using Request::Request;

  // Whether this request is executed in parts.
  [[nodiscard]] static bool is_needed(const Requests& requests, const Command& command, Args args);
  // The groups that such a request may use.
  [[nodiscard]] static std::vector<GroupId> possible_groups(const RoutingTable& routing,
                                                            const Command& command, Args args);
  // The request may be deleted when this returns.
  void run(Args words, const RunPart& run_part);

 private:
  struct Part final : RequestPart {
    Part(MultiShardRequest& of, GroupId its_group) : request(of), group(its_group) {}
    [[nodiscard]] Request& whole() const override { return request; }
    [[nodiscard]] bool is_alone() const override { return request.is_alone(); }
    void done(std::string its_reply, std::optional<Refusal> its_refusal) override {
      refusal = its_refusal;
      request.part_done(*this, std::move(its_reply));
    }

    MultiShardRequest& request;
    GroupId group;
    std::vector<std::size_t> positions;  // of its keys among the arguments; empty: it is a copy
    std::string reply;
    std::optional<Refusal> refusal;
  };
  using Replies = std::vector<resp::Value>;  // of the parts, in their order

  [[nodiscard]] const RoutingTable& routing() const { return requests.routing; }
  // Whether the connection waits for nothing but this request and its parts.
  [[nodiscard]] bool is_alone() const {
    return &requests.replies.front() == this && requests.replies.size() <= 1 + parts_.size();
  }

  // ---- Dividing
  void divide_keys(Args words);
  // A client of Redis Cluster reads from every master, so each answers only for its own shards.
  // Writes go to all shards, because one could be missed while its leader changes.
  [[nodiscard]] bool is_for_own_shards() const {
    return command->reach == Reach::kDatabase && command->is_read() && !requests.forwards();
  }
  [[nodiscard]] std::optional<GroupId> shard_without_master() const {
    for (const GroupId shard : routing().shards()) {
      if (is_for_own_shards() && !requests.host.store().leads(shard).has_value()) return shard;
    }
    return std::nullopt;
  }
  [[nodiscard]] std::vector<GroupId> groups_for_copies() const;
  void choose_shard_to_scan(std::string_view cursor);
  [[nodiscard]] std::vector<std::string_view> arguments_of(const Part& part, Args words) const;

  // ---- Merging
  void part_done(Part& part, std::string its_reply);
  void end_one();
  void merge();
  [[nodiscard]] std::string error_of(const Replies& replies) const;
  [[nodiscard]] resp::Value merged(Replies replies) const;
  [[nodiscard]] resp::Value merged_values(Replies replies) const;
  void ignore_repetition(Replies& replies) const;

  std::deque<Part> parts_;
  std::size_t unfinished_ = 0;
  std::size_t reply_bytes_ = 0;    // of all parts
  std::uint64_t next_cursor_ = 0;  // of SCAN, after the last key of its shard
};

// =================================================================================================
// Bodies
// =================================================================================================

inline bool MultiShardRequest::is_needed(const Requests& requests, const Command& command,
                                         Args args) {
  if (command.reach == Reach::kKeys || requests.routing.scope_of(0) == KeyScope::Kind::kAll)
    return false;
  const bool is_sharded = requests.routing.is_sharded(requests.session.database);
  switch (command.reach) {
    case Reach::kEachKey:
      return is_sharded && args.size() > 2 && requests.forwards() &&
             !key_scope::is_in_slot(command, args, slot_of(args[1]));
    case Reach::kDatabase:
      return is_sharded;
    case Reach::kCode:
      return is_sharded || command.is_write();
    case Reach::kEverything:
      return true;
    default:
      return false;
  }
}

inline std::vector<GroupId> MultiShardRequest::possible_groups(const RoutingTable& routing,
                                                               const Command& command, Args args) {
  if (command.reach != Reach::kEachKey) return routing.data_groups();
  std::vector<GroupId> shards;
  for_each_key(command, args, [&](std::string_view key) {
    const GroupId shard = routing.shard_of(0, slot_of(key));
    if (std::ranges::find(shards, shard) == shards.end()) shards.push_back(shard);
  });
  return shards;
}

inline void MultiShardRequest::run(Args words, const RunPart& run_part) {
  if (command->reach == Reach::kEachKey) {
    divide_keys(words);
  } else if (const auto shard = shard_without_master()) {
    writer().error(
        requests.refusal_text({.group = *shard, .is_forwarded = true}, Refusal::kNoQuorum));
    return requests.finish(*this);
  } else if (command->merge == Merge::kCursor) {
    choose_shard_to_scan(words[1]);
  } else {
    for (const GroupId group : groups_for_copies()) parts_.emplace_back(*this, group);
  }
  unfinished_ = parts_.size() + 1;  // a part may be done before the next one has begun
  for (Part& part : parts_) {
    const Slot slot = part.positions.empty() ? 0 : slot_of(words[part.positions.front()]);
    requests.begin_part(part);
    run_part(arguments_of(part, words), {part.group, slot, 0, {KeyScope::Kind::kNone}, true});
  }
  end_one();
}

// ---- Dividing -----------------------------------------------------------------------------------

inline void MultiShardRequest::divide_keys(Args words) {
  std::map<GroupId, Part*> of_shard;
  for_each_key_position(*command, words, [&](std::size_t at) {
    const GroupId shard = routing().shard_of(0, slot_of(words[at]));
    Part*& part = of_shard[shard];
    if (part == nullptr) part = &parts_.emplace_back(*this, shard);
    part->positions.push_back(at);
    if (command->is_write()) args.emplace_back(words[at]);  // for an error
  });
}

// A scan over all masters takes a while, and may return a key twice. So it includes the shards that
// this node has handed over lately: the client may have passed their new leader, or not know it.
inline std::vector<GroupId> MultiShardRequest::groups_for_copies() const {
  if (command->group == "scripting") return routing().data_groups();
  std::vector<GroupId> shards = routing().shards();
  if (!is_for_own_shards()) return shards;
  const ReplicatedStore& store = requests.host.store();
  const std::uint64_t unaware_ms =
      requests.host.control().now_ms() -
      std::max(requests.session.connected_at_ms, requests.session.told_masters_ms);
  std::erase_if(shards, [&](GroupId shard) {
    return store.leads(shard) != true &&
           !(command->merge == Merge::kCursor && store.was_master(shard, unaware_ms));
  });
  return shards;
}

// A shard that was begun is scanned to its end, even if another node leads it by now. The shard
// itself refuses a wrong cursor.
inline void MultiShardRequest::choose_shard_to_scan(std::string_view cursor) {
  const std::vector<GroupId> shards = groups_for_copies();
  const std::uint64_t number = parse_number<std::uint64_t>(cursor).value_or(0);
  const std::uint64_t slot = key_commands::place_of(number).position >> key_commands::kHashBits;
  const bool has_begun = number != 0 && slot < kSlotCount;
  if (!has_begun && shards.empty()) return;
  const GroupId shard = has_begun ? routing().shard_of(0, static_cast<Slot>(slot)) : shards.front();
  parts_.emplace_back(*this, shard);
  const auto next = std::ranges::upper_bound(shards, shard);
  if (next != shards.end())
    next_cursor_ = key_commands::cursor_at(routing().find(*next)->slots.front().first);
}

inline std::vector<std::string_view> MultiShardRequest::arguments_of(const Part& part,
                                                                     Args words) const {
  if (part.positions.empty()) return {words.begin(), words.end()};
  std::vector<std::string_view> own = {words[0]};
  for (const std::size_t at : part.positions) {
    const Args key_and_value = words.subspan(at, static_cast<std::size_t>(command->keys.step));
    own.insert(own.end(), key_and_value.begin(), key_and_value.end());
  }
  return own;
}

// ---- Merging ------------------------------------------------------------------------------------

inline void MultiShardRequest::part_done(Part& part, std::string its_reply) {
  reply_bytes_ += its_reply.size();
  if (reply_bytes_ <= requests.host.max_reply_bytes()) {
    part.reply = std::move(its_reply);
    requests.replies.set_memory(*this, reply_bytes_);
  }
  end_one();
}

inline void MultiShardRequest::end_one() {
  if (--unfinished_ != 0) return;
  if (reply_bytes_ > requests.host.max_reply_bytes()) {
    writer().error("ERR reply too large: ask for fewer keys");
  } else if (!requests.is_disconnected) {
    merge();
  }
  for (Part& part : parts_) std::string().swap(part.reply);
  requests.finish(*this);
}

inline void MultiShardRequest::merge() {
  Replies replies;
  for (const Part& part : parts_) {
    resp::ReplyParser parser(resp::Limits::none());
    const resp::Status status = parser.parse(part.reply);
    raft::require(status == resp::Status::kComplete, "the reply of a part is incomplete");
    replies.push_back(parser.take());
  }
  if (command->merge == Merge::kOneSucceeded) ignore_repetition(replies);
  resp::Writer to = writer();
  const std::string error = replies.empty() ? "" : error_of(replies);
  error.empty() ? resp::write(to, merged(std::move(replies))) : to.error(error);
}

// Some shards may have done it already, in an earlier attempt. All of them may, if a client of Redis
// Cluster has sent the command to another master before.
inline void MultiShardRequest::ignore_repetition(Replies& replies) const {
  const auto is_missing = [](const auto& reply) { return reply.text.ends_with(" not found"); };
  if (requests.forwards() && std::ranges::all_of(replies, is_missing)) return;
  std::ranges::replace_if(replies, is_missing,
                          resp::Value{.kind = resp::Kind::kSimpleString, .text = "OK"});
}

// Empty: all parts have succeeded. Most errors promise that nothing was done, so one that leaves the
// outcome open comes first. Other refusals come next, because a client may repeat the request.
inline std::string MultiShardRequest::error_of(const Replies& replies) const {
  constexpr std::size_t kMostNamed = 12;
  const auto is_error = [](const resp::Value& reply) { return reply.kind == resp::Kind::kError; };
  const auto urgency = [](const Part& part) {
    return part.refusal ? 1 + static_cast<int>(leaves_outcome_open(*part.refusal)) : 0;
  };
  const auto worst = std::ranges::max_element(parts_, {}, urgency);
  const auto first = worst->refusal ? replies.begin() + (worst - parts_.begin())
                                    : std::ranges::find_if(replies, is_error);
  if (first == replies.end()) return {};
  if (!command->is_write() || std::ranges::all_of(replies, is_error)) return first->text;
  std::vector<std::string> failed;
  for (std::size_t i = 0; i < parts_.size(); ++i) {
    if (replies[i].kind != resp::Kind::kError) continue;
    if (parts_[i].positions.empty())
      failed.push_back("shard " + std::to_string(parts_[i].group.value));
    for (const std::size_t at : parts_[i].positions) {
      failed.push_back(shown(args[(at - 1) / static_cast<std::size_t>(command->keys.step)]));
    }
  }
  std::string text = "ERR partly done: the command has succeeded, except for ";
  for (std::size_t i = 0; i < std::min(failed.size(), kMostNamed); ++i) {
    text.append(i == 0 ? "" : ", ").append(failed[i]);
  }
  if (failed.size() > kMostNamed)
    text += " and " + std::to_string(failed.size() - kMostNamed) + " more";
  return text + ". One part has answered: " + first->text;
}

// A master without shards has no replies.
inline resp::Value MultiShardRequest::merged(Replies replies) const {
  resp::Value all{.kind = resp::Kind::kArray};
  switch (command->merge) {
    case Merge::kAllSucceeded:
    case Merge::kOneSucceeded:
      return std::move(replies.front());
    case Merge::kByKey:
      return merged_values(std::move(replies));
    case Merge::kRandom:
      std::erase_if(replies,
                    [](const auto& reply) { return reply.kind != resp::Kind::kBulkString; });
      return replies.empty() ? resp::Value{} : std::move(replies[system_random() % replies.size()]);
    case Merge::kSum:
      all.kind = resp::Kind::kInteger;
      for (const resp::Value& reply : replies) all.integer += reply.integer;
      break;
    case Merge::kConcatenate:
      for (resp::Value& reply : replies)
        std::ranges::move(reply.elements, std::back_inserter(all.elements));
      break;
    case Merge::kLogicalAnd:
      all = replies.front();
      for (const resp::Value& reply : replies) {
        for (std::size_t i = 0; i < all.elements.size(); ++i)
          all.elements[i].integer &= reply.elements[i].integer;
      }
      break;
    case Merge::kCursor:
      all.elements = {{.kind = resp::Kind::kBulkString, .text = "0"}, {.kind = resp::Kind::kArray}};
      if (!replies.empty()) all = std::move(replies.front());
      if (all.elements[0].text == "0") all.elements[0].text = std::to_string(next_cursor_);
  }
  return all;
}

// In the order of the keys.
inline resp::Value MultiShardRequest::merged_values(Replies replies) const {
  resp::Value all{.kind = resp::Kind::kArray};
  for (std::size_t i = 0; i < parts_.size(); ++i) {
    const std::vector<std::size_t>& positions = parts_[i].positions;
    all.elements.resize(std::max(all.elements.size(), positions.back()));
    auto value = replies[i].elements.begin();
    for (const std::size_t at : positions) all.elements[at - 1] = std::move(*value++);
  }
  return all;
}

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_MULTI_SHARD_HPP
