// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/multi_shard.hpp - a request that several shards execute, each its own part.
//
//   MGET a b c ──> MGET a c ──> shard 2 ──┐
//              └─> MGET b ────> shard 5 ──┴──> one reply, after the last part
//
// The table of commands says how each is split and merged (Reach and Merge in kv/command.hpp).
//
// MGET, EXISTS and TOUCH read each shard twice (kv/shards/versioned_read.hpp). If no key was locked
// or has changed, the values are those of a moment between both rounds. Otherwise they lock the keys.
// Writes of keys do not come here; see node/coordinator.hpp.
//
// Commands for all keys or scripts, such as FLUSHALL, are not atomic: a part may fail while the others
// succeed. The error is then "ERR partly done", and names the shards.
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
#include "seshat/server/requests/read.hpp"
#include "seshat/server/requests/routing.hpp"

namespace seshat {

class MultiShardRequest final : public Request, private RequestPart {
 public:
  // Begins a part, which must add one request to the queue of replies.
  using RunPart = std::function<void(const Command& command, Args args, const Route& route)>;

  MultiShardRequest(Requests& of_connection, const Command* its_command, RunPart run_part)
      : Request(of_connection, its_command), run_part_(std::move(run_part)) {
    if (is_read()) ++requests.reads_under_way;
    if (is_watch()) ++requests.watches_under_way;
  }

  // `replaced` gets the reply, unless it is null. The request may be deleted when this returns.
  void begin(Args words, Request* replaced);

  // ---- Request
  bool retry() override {
    if (!goes_alone) return false;
    run();
    return true;
  }
  void done(const Outcome& outcome) override {
    if (outcome.kind == Outcome::Kind::kTooLarge) fits_log_ = false;
    take_logged_read(*this, outcome);
  }
  void failed(Refusal refusal) override {
    const bool may_pass = refusal == Refusal::kRetry || refusal == Refusal::kNotLeader ||
                          refusal == Refusal::kUnknown;
    may_pass ? requests.hold(*this) : refuse(refusal);
  }
  void ending() override {
    if (is_read()) --requests.reads_under_way;
    if (is_watch()) --requests.watches_under_way;
    if (is_watch() && !reply.starts_with('+')) requests.session.transaction.fail_watch();
  }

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
    KeySet keys;  // of its shard, for a write
  };
  using Replies = std::vector<resp::Value>;  // of the parts, in their order

  [[nodiscard]] const RoutingTable& routing() const { return requests.routing; }
  // Whether the connection waits for nothing but this request and its parts.
  [[nodiscard]] bool is_alone() const override {
    return &requests.replies.front() == this && requests.replies.size() <= 1 + parts_.size();
  }

  // ---- RequestPart, for the request that this one replaces
  [[nodiscard]] Request& whole() const override { return *replaced_; }
  [[nodiscard]] bool may_retry() const override { return true; }
  void done(std::string its_reply, std::optional<Refusal> refusal) override {
    replaced_->reply = std::move(its_reply);
    replaced_->refused = refusal;
    requests.finish(*replaced_);
  }

  [[nodiscard]] bool is_watch() const { return command->kind == CommandKind::kWatch; }
  [[nodiscard]] bool is_versioned() const { return command->reach == Reach::kEachKey; }
  void run();
  void run_parts();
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
  [[nodiscard]] std::optional<Slot> next_slot_to_scan(KeyUnit from) const;
  void end_scan_of_range(resp::Value& page) const;
  [[nodiscard]] std::vector<std::string_view> arguments_of(const Part& part, Args words) const;

  // ---- Merging
  void part_done(Part& part, std::string its_reply);
  void end_one();
  [[nodiscard]] Replies take_replies();
  void compare_versions(Replies replies);
  void merge(Replies replies);
  [[nodiscard]] std::string error_of(const Replies& replies) const;
  [[nodiscard]] resp::Value merged(Replies replies) const;
  [[nodiscard]] resp::Value merged_values(Replies replies) const;
  void ignore_repetition(Replies& replies) const;

  const RunPart run_part_;
  Request* replaced_ = nullptr;
  std::deque<Part> parts_;
  Replies first_round_;
  bool fits_log_ = true;
  std::map<GroupId, KeySet> written_;  // the shards that have executed a write, with their keys
  std::size_t unfinished_ = 0;
  std::size_t reply_bytes_ = 0;    // of all parts
  KeyUnit scan_end_ = kSlotCount;  // after the range of slots that SCAN reads
};

// =================================================================================================
// Bodies
// =================================================================================================

inline void MultiShardRequest::begin(Args words, Request* replaced) {
  args.assign(words.begin(), words.end());
  if (replaced != nullptr) {
    replaced_ = replaced;
    replaced->is_held = goes_alone = true;
    protocol = replaced->protocol;
    part = this;
  }
  if (command->is_write()) requests.delay_later(*this);
  command->is_write() && !requests.may_go_alone(*this) ? requests.hold(*this) : run();
}

inline void MultiShardRequest::run() {
  route = {.group = kSystemGroup, .is_forwarded = true, .layout = routing().layout()};
  parts_.clear();
  first_round_.clear();
  if (key_scope::is_divisible(*command)) {
    divide_keys(std::vector<std::string_view>(args.begin(), args.end()));
  } else if (const auto shard = shard_without_master()) {
    route.group = *shard;
    return refuse(Refusal::kNoQuorum);
  } else if (command->merge == Merge::kCursor) {
    choose_shard_to_scan(args[1]);
  } else {
    for (const GroupId group : groups_for_copies()) {
      const KeySet keys = command->is_write() ? routing().find(group)->keys() : KeySet{};
      const auto written = written_.find(group);
      const bool has_all = written != written_.end() &&
                           (command->has(kScripting) || (keys - written->second).empty());
      if (!has_all) parts_.emplace_back(*this, group).keys = keys;
    }
    if (parts_.empty() && command->is_write()) parts_.emplace_back(*this, kFirstDataGroup);
  }
  run_parts();
}

inline void MultiShardRequest::run_parts() {
  const std::vector<std::string_view> words(args.begin(), args.end());
  reply_bytes_ = 0;
  unfinished_ = parts_.size() + 1;  // a part may be done before the next one has begun
  for (Part& each : parts_) {
    const Slot slot = each.positions.empty() ? 0 : slot_of(words[each.positions.front()]);
    requests.begin_part(each);
    run_part_(is_versioned() ? versioned_read::kCommand : *command, arguments_of(each, words),
              {each.group, slot, 0, {KeyScope::Kind::kNone}, true, route.layout});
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
    route.groups |= std::uint64_t{1} << shard.value;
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

// A range of slots that was begun is scanned to its end, even if another node leads it by now. The
// shard itself refuses a wrong cursor.
inline void MultiShardRequest::choose_shard_to_scan(std::string_view cursor) {
  const std::optional<std::uint64_t> number = parse_number<std::uint64_t>(cursor);
  const std::uint64_t at =
      key_commands::place_of(number.value_or(0)).position >> key_commands::kHashBits;
  const std::optional<Slot> slot =
      number == 0U ? next_slot_to_scan(0)
                   : static_cast<Slot>(std::min<std::uint64_t>(at, kSlotCount - 1));
  if (!slot) return;
  if (number == 0U) args[1] = std::to_string(key_commands::cursor_at(*slot));
  const GroupId shard = parts_.emplace_back(*this, routing().shard_of(0, *slot)).group;
  scan_end_ = KeySet{routing().find(shard)->slots}.range_from(*slot)->last + 1U;
}

inline std::optional<Slot> MultiShardRequest::next_slot_to_scan(KeyUnit from) const {
  std::uint64_t shards = 0;
  for (const GroupId shard : groups_for_copies()) shards |= std::uint64_t{1} << shard.value;
  const KeyUnits former = requests.host.store().former_slots();
  for (KeyUnit slot = from; slot < kSlotCount; ++slot) {
    if (former[slot] || (shards >> routing().shard_of(slot).value & 1) != 0)
      return static_cast<Slot>(slot);
  }
  return std::nullopt;
}

// The shard may have continued in its next range, but other shards have the slots in between.
inline void MultiShardRequest::end_scan_of_range(resp::Value& page) const {
  const std::uint64_t cursor = parse_number<std::uint64_t>(page.elements[0].text).value_or(0);
  if (cursor != 0 && key_commands::place_of(cursor).position >> key_commands::kHashBits < scan_end_)
    return;
  std::erase_if(page.elements[1].elements,
                [this](const resp::Value& key) { return slot_of(key.text) >= scan_end_; });
  const std::optional<Slot> next = next_slot_to_scan(scan_end_);
  page.elements[0].text = std::to_string(next ? key_commands::cursor_at(*next) : 0);
}

inline std::vector<std::string_view> MultiShardRequest::arguments_of(const Part& part,
                                                                     Args words) const {
  if (part.positions.empty()) return {words.begin(), words.end()};
  std::vector<std::string_view> own = {words[0]};
  if (is_versioned()) own = {versioned_read::kCommand.name, first_round_.empty() ? words[0] : ""};
  for (const std::size_t at : part.positions) own.push_back(words[at]);
  return own;
}

// ---- Merging ------------------------------------------------------------------------------------

inline void MultiShardRequest::part_done(Part& part, std::string its_reply) {
  if (command->is_write() && !its_reply.starts_with('-')) written_[part.group] = part.keys;
  reply_bytes_ += its_reply.size();
  if (reply_bytes_ <= requests.host.max_reply_bytes()) {
    part.reply = std::move(its_reply);
    requests.replies.set_memory(*this, reply_bytes_);
  }
  end_one();
}

inline void MultiShardRequest::end_one() {
  if (--unfinished_ != 0) return;
  if (reply_bytes_ > requests.host.max_reply_bytes())
    writer().error("ERR reply too large: ask for fewer keys");
  if (!reply.empty() || requests.is_disconnected) return requests.finish(*this);
  Replies replies = take_replies();
  const auto must_retry = [](const Part& each) { return each.refusal == Refusal::kRetry; };
  const auto has_failed = [&](const Part& each) { return each.refusal && !must_retry(each); };
  const bool has_time = retries == 0 || requests.host.control().now_ms() < retry_until_ms;
  if (std::ranges::any_of(parts_, must_retry) && std::ranges::none_of(parts_, has_failed) &&
      has_time && !requests.host.control().is_shutting_down)
    return requests.hold(*this);
  is_versioned() && error_of(replies).empty() ? compare_versions(std::move(replies))
                                              : merge(std::move(replies));
}

inline MultiShardRequest::Replies MultiShardRequest::take_replies() {
  Replies replies;
  for (Part& each : parts_) {
    resp::ReplyParser parser(resp::Limits::none());
    const resp::Status status = parser.parse(std::exchange(each.reply, {}));
    raft::require(status == resp::Status::kComplete, "the reply of a part is incomplete");
    replies.push_back(parser.take());
  }
  return replies;
}

inline void MultiShardRequest::compare_versions(Replies replies) {
  const auto version_of = [](const resp::Value& each) { return each.elements.at(0).integer; };
  if (first_round_.empty() && std::ranges::all_of(replies, version_of)) {
    first_round_ = std::move(replies);
    return run_parts();
  }
  if (!std::ranges::equal(first_round_, replies, {}, version_of, version_of)) {
    if (fits_log_) return read_through_log(*this);
    const auto without = std::ranges::find(replies, 0, version_of);
    if (without == replies.end()) return requests.hold(*this);
    return void(requests.host.store().propose((parts_.begin() + (without - replies.begin()))->group,
                                              {OperationType::kKeepRemovals, 0, {}}, *this));
  }
  std::ranges::transform(std::exchange(first_round_, {}), replies.begin(),
                         [](resp::Value& each) { return std::move(each.elements.at(1)); });
  merge(std::move(replies));
}

inline void MultiShardRequest::merge(Replies replies) {
  if (command->merge == Merge::kOneSucceeded) ignore_repetition(replies);
  resp::Writer to = writer();
  const std::string error = replies.empty() ? "" : error_of(replies);
  error.empty() ? resp::write(to, merged(std::move(replies))) : to.error(error);
  requests.finish(*this);
}

// Some shards may have done it already, in an earlier attempt. All of them may, if a client of Redis
// Cluster has sent the command to another master before.
inline void MultiShardRequest::ignore_repetition(Replies& replies) const {
  const auto is_missing = [](const auto& reply) { return reply.text.ends_with(" not found"); };
  if (requests.forwards() && written_.empty() && std::ranges::all_of(replies, is_missing)) return;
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
  if (written_.empty()) return first->text;
  std::vector<std::string> failed;
  for (std::size_t i = 0; i < parts_.size(); ++i) {
    if (replies[i].kind != resp::Kind::kError) continue;
    failed.push_back("shard " + std::to_string(parts_[i].group.value));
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
      end_scan_of_range(all);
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
