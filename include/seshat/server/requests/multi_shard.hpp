// seshat/server/requests/multi_shard.hpp - a request that several shards execute, each its own part.
//
//   MGET a b c ──> MGET a c ──> shard 2 ──┐
//              └─> MGET b ────> shard 5 ──┴──> one reply, after the last part
//
//   in parts   MGET, MSET, DEL, UNLINK, EXISTS, TOUCH   if the client's commands are forwarded
//   a copy     DBSIZE, KEYS, RANDOMKEY, FLUSHDB         in database 0
//              FLUSHALL, and changes of scripts and functions
//   one shard  SCAN                                     the cursor says which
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
#include "seshat/format/shard_layout.hpp"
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

  // Whether a cluster with many shards executes this request in parts.
  [[nodiscard]] static bool is_needed(const Requests& requests, const Command& command, Args args);
  // The groups that such a request may use.
  [[nodiscard]] static std::vector<GroupId> possible_groups(ShardLayout layout,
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

  [[nodiscard]] bool is(std::string_view name) const { return command->name == name; }
  [[nodiscard]] ShardLayout layout() const { return requests.layout; }
  // Whether the connection waits for nothing but this request and its parts.
  [[nodiscard]] bool is_alone() const {
    return &requests.replies.front() == this && requests.replies.size() <= 1 + parts_.size();
  }

  // ---- Dividing
  void divide_keys(Args words);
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
  void allow_missing_library(Replies& replies) const;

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
  const bool is_multi_shard = requests.session.database == 0;
  switch (command.reach) {
    case Reach::kEachKey:
      return is_multi_shard && args.size() > 2 && requests.forwards() &&
             !key_scope::is_in_slot(command, args, slot_of(args[1]));
    case Reach::kDatabase:
      return is_multi_shard;
    case Reach::kCode:
      return is_multi_shard || command.is_write();
    case Reach::kEverything:
      return true;
    default:
      return false;
  }
}

inline std::vector<GroupId> MultiShardRequest::possible_groups(ShardLayout layout,
                                                               const Command& command, Args args) {
  if (command.reach != Reach::kEachKey) return layout.data_groups();
  std::vector<GroupId> shards;
  for_each_key(command, args, [&](std::string_view key) {
    const GroupId shard = layout.shard_of(0, slot_of(key));
    if (std::ranges::find(shards, shard) == shards.end()) shards.push_back(shard);
  });
  return shards;
}

inline void MultiShardRequest::run(Args words, const RunPart& run_part) {
  if (command->reach == Reach::kEachKey) {
    divide_keys(words);
  } else if (is("scan")) {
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
    const GroupId shard = layout().shard_of(0, slot_of(words[at]));
    Part*& part = of_shard[shard];
    if (part == nullptr) part = &parts_.emplace_back(*this, shard);
    part->positions.push_back(at);
    if (command->is_write()) args.emplace_back(words[at]);  // for an error
  });
}

// A client of Redis Cluster reads from every master, so each answers for the shards that it leads.
// Writes go to all shards, because one could be missed while its leader changes.
inline std::vector<GroupId> MultiShardRequest::groups_for_copies() const {
  if (command->group == "scripting") return layout().data_groups();
  std::vector<GroupId> shards = layout().shards();
  const auto is_led_here = [this](GroupId shard) { return requests.host.store().leads(shard); };
  if (command->is_write() || requests.forwards() || std::ranges::none_of(shards, is_led_here)) {
    return shards;
  }
  std::erase_if(shards, std::not_fn(is_led_here));
  return shards;
}

// A shard that was begun is scanned to its end, even if another node leads it by now. The shard
// itself refuses a wrong cursor.
inline void MultiShardRequest::choose_shard_to_scan(std::string_view cursor) {
  const std::vector<GroupId> shards = groups_for_copies();
  const std::uint64_t number = parse_number<std::uint64_t>(cursor).value_or(0);
  const std::uint64_t slot = key_commands::place_of(number).position >> key_commands::kHashBits;
  const bool has_begun = number != 0 && slot < kSlotCount;
  const GroupId shard = has_begun ? layout().shard_of(0, static_cast<Slot>(slot)) : shards.front();
  parts_.emplace_back(*this, shard);
  const auto next = std::ranges::upper_bound(shards, shard);
  if (next != shards.end()) next_cursor_ = key_commands::cursor_at(layout().slots_of(*next).first);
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
  if (is("function|delete")) allow_missing_library(replies);
  resp::Writer to = writer();
  const std::string error = error_of(replies);
  error.empty() ? resp::write(to, merged(std::move(replies))) : to.error(error);
}

// Some shards may lack the library, if an earlier attempt has failed. All of them may, if a client
// of Redis Cluster has sent the command to another master before.
inline void MultiShardRequest::allow_missing_library(Replies& replies) const {
  const auto is_missing = [](const auto& reply) { return reply.text == "ERR Library not found"; };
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

inline resp::Value MultiShardRequest::merged(Replies replies) const {
  if (is("randomkey")) {
    std::erase_if(replies, [](const auto& reply) { return reply.kind != resp::Kind::kBulkString; });
    return replies.empty() ? resp::Value{} : std::move(replies[system_random() % replies.size()]);
  }
  if (is("mget")) return merged_values(std::move(replies));
  resp::Value all = std::move(replies.front());
  if (is("scan") && all.elements[0].text == "0")
    all.elements[0].text = std::to_string(next_cursor_);
  for (std::size_t i = 1; i < replies.size(); ++i) {
    all.integer += replies[i].integer;
    if (is("keys")) std::ranges::move(replies[i].elements, std::back_inserter(all.elements));
    if (!is("script|exists")) continue;
    for (std::size_t at = 0; at < all.elements.size(); ++at) {
      all.elements[at].integer &= replies[i].elements[at].integer;
    }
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
