// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/multi_shard.hpp - a request that is split among several shards.
//
// kv/shards/split_command.hpp splits the command into one sub-request per shard, and merges the
// replies. If one sub-request would have to wait, the whole request waits and then restarts.
//
// MGET, EXISTS and TOUCH read each shard twice (kv/shards/versioned_read.hpp). The result is
// consistent if no key was locked and none changed between the two rounds. Otherwise the request
// locks the keys and reads them again.
//
// Multi-shard writes such as MSET run as transactions instead (node/coordinator.hpp). This file
// handles only the writes that go to every shard and can't run as a transaction, such as SCRIPT
// LOAD. If such a write fails in only some of the shards, the client gets an "outcome unknown"
// error.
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

#include "seshat/base/text.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/scan.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/requests.hpp"
#include "seshat/server/requests/read.hpp"
#include "seshat/server/requests/read_through_log.hpp"
#include "seshat/server/requests/routing.hpp"

namespace seshat {

// A request that is split into one sub-request per shard. It merges the replies of the shards.
class MultiShardRequest final : public Request, private SubRequestReceiver {
 public:
  // A callback that starts the sub-request for one shard. The callback must add exactly one request
  // to the reply queue.
  using SubRequestRunner =
      std::function<void(const Command& command, Args args, const Route& route)>;

  MultiShardRequest(InFlightRequests& connection_requests, const Command* request_command,
                    SubRequestRunner run_sub_request)
      : Request(connection_requests, request_command),
        run_sub_request_(std::move(run_sub_request)) {
    access = Access::kExclusive;
  }

  // Starts the request. `replaced_request` is null, or an earlier request whose keys now span
  // several shards because of resharding. That request then receives the reply. The call may delete
  // this object.
  void begin(Args command_args, Request* replaced_request);

  // ---- Request
  void restart() override {
    if (requests.is_disconnected) return requests.finish(*this);
    if (try_start()) run();
  }
  void on_done(const Outcome& outcome) override {
    if (outcome.kind == Outcome::Kind::kLimitExceeded) fits_in_log_entry_ = false;
    finish_read_through_log(*this, outcome);
  }
  void on_failed(Refusal refusal) override {
    const bool is_transient = refusal == Refusal::kRetry || refusal == Refusal::kNotLeader ||
                              refusal == Refusal::kOutcomeUnknown;
    if (!is_transient) return refuse(refusal);
    retry_later_or_refuse(RetryWaitReason::kKeyLockedOrMoved);
  }
  void on_finish() override {
    if (is_watch_command() && !reply.starts_with('+'))
      requests.session.transaction.mark_watch_failed();
  }

 private:
  // The sub-request that one shard executes.
  struct SubRequest final : SubRequestReceiver {
    SubRequest(MultiShardRequest& parent, GroupId shard)
        : multi_shard_request(parent), group(shard) {}
    [[nodiscard]] Request& parent_request() override { return multi_shard_request; }

    void on_reply(std::string shard_reply, std::optional<Refusal> shard_refusal) override {
      refusal = shard_refusal;
      multi_shard_request.record_shard_reply(*this, std::move(shard_reply));
    }

    MultiShardRequest& multi_shard_request;
    GroupId group;
    std::string reply;
    std::optional<Refusal> refusal;
    KeySet owned_keys;  // writes only: the keys that the shard owned when the write began
  };

  [[nodiscard]] const RoutingTable& routing() const { return requests.routing; }

  // ---- SubRequestReceiver, for the request that this one replaces
  [[nodiscard]] Request& parent_request() override { return *replaced_request_; }
  void on_reply(std::string merged_reply, std::optional<Refusal> refusal) override {
    replaced_request_->reply = std::move(merged_reply);
    replaced_request_->refusal_reason = refusal;
    requests.finish(*replaced_request_);
  }

  [[nodiscard]] bool is_watch_command() const { return command->kind == CommandKind::kWatch; }
  // Returns whether each shard must also return a version of the keys that it reads. The version
  // reveals concurrent changes (kv/shards/versioned_read.hpp).
  [[nodiscard]] bool is_versioned_read() const {
    return command->access_scope == AccessScope::kIndependentKeys;
  }
  // Splits the command by shard, using the current shard map, and runs the sub-requests.
  void run();
  void run_sub_requests();
  // ---- Dividing

  // Returns whether the request covers only the shards that this node leads. This is the case when
  // a Redis Cluster client reads the whole database, because that client sends the command to every
  // master itself. It is never the case for a write, which could then miss a shard whose leader is
  // changing.
  [[nodiscard]] bool targets_only_shards_we_lead() const {
    return command->access_scope == AccessScope::kDatabase && command->is_read() &&
           !requests.should_forward();
  }
  // Returns a shard without a known leader, or nullopt if there is none. Always returns nullopt if
  // targets_only_shards_we_lead() is false.
  [[nodiscard]] std::optional<GroupId> find_leaderless_shard() const {
    for (const GroupId shard : routing().shards()) {
      if (targets_only_shards_we_lead() && !requests.host.store().is_leader_of(shard).has_value())
        return shard;
    }
    return std::nullopt;
  }
  // Returns the Raft groups to which the request is broadcast.
  [[nodiscard]] std::vector<GroupId> broadcast_groups() const;
  [[nodiscard]] std::vector<GroupId> groups_left_to_run() const;
  [[nodiscard]] std::vector<GroupId> choose_shard_to_scan();
  [[nodiscard]] std::optional<Slot> next_slot_to_scan(SlotOrDatabase first_slot) const;
  // Drops the keys beyond the current slot range from a SCAN reply, and corrects its cursor.
  void clamp_scan_to_slot_range();

  // ---- Merging
  void record_shard_reply(SubRequest& sub_request, std::string shard_reply);
  // Counts one shard's sub-request as finished. After the last one, merges the replies or handles
  // the most severe refusal.
  void on_sub_request_done();
  // Handles refused sub-requests. Either queues the whole request for a retry, or fails it.
  // `worst_sub_request` is the sub-request with the most severe refusal.
  void retry_or_refuse(const SubRequest& worst_sub_request);
  // Checks that no shard has changed between the two rounds of a multi-shard read.
  void continue_versioned_read();
  // Merges the replies of all shards, and finishes the request.
  void merge_and_finish(SplitCommand::Replies replies);

  const SubRequestRunner run_sub_request_;
  // The single-shard request that this request replaces, or null. A request is replaced when its
  // keys have moved and now span several shards.
  Request* replaced_request_ = nullptr;
  // The sub-requests, one for each shard that the request uses.
  std::deque<SubRequest> sub_requests_;
  std::optional<SplitCommand> split_command_;
  std::map<GroupId, std::string> first_round_replies_;  // only for two-round reads, such as MGET

  // False once this read has proved too large to run through the Raft log.
  bool fits_in_log_entry_ = true;
  // The keys that each shard owned when it executed this write.
  std::map<GroupId, KeySet> owned_keys_by_written_shard_;
  std::size_t pending_sub_request_count_ = 0;
  std::size_t total_shard_reply_bytes_ = 0;
  // The first slot after the range that SCAN is reading.
  SlotOrDatabase scan_range_end_slot_ = kSlotCount;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline void MultiShardRequest::begin(Args command_args, Request* replaced_request) {
  args.assign(command_args.begin(), command_args.end());
  if (replaced_request != nullptr) {
    replaced_request_ = replaced_request;

    protocol = replaced_request->protocol;
    sub_request_receiver = this;
    requests.order.replace(*replaced_request, *this);
  }
  // The request may use a shard several times, and a later request must not come in between.
  requests.delay_later_requests(*this);
  if (try_start()) run();
}

inline void MultiShardRequest::run() {
  route = {.group = kSystemGroup, .must_forward = true, .routing_epoch = routing().routing_epoch()};
  sub_requests_.clear();
  first_round_replies_.clear();
  if (const auto leaderless_shard = find_leaderless_shard()) {
    route.group = *leaderless_shard;
    if (!requests.try_queue_for_retry(*this, RetryWaitReason::kLeader)) refuse(Refusal::kNoQuorum);
    return;
  }
  const auto make_arg_views = [this] {
    return std::vector<std::string_view>(args.begin(), args.end());
  };
  if (key_scope::can_split_by_shard(*command)) {
    split_command_.emplace(*command, make_arg_views(), routing());
  } else {
    const std::vector<GroupId> groups = command->reply_merge_policy == ReplyMergePolicy::kCursor
                                            ? choose_shard_to_scan()
                                            : groups_left_to_run();
    split_command_.emplace(*command, make_arg_views(), groups);
  }
  for (const auto& [group, shard_args] : split_command_->commands_by_shard()) {
    SubRequest& sub_request = sub_requests_.emplace_back(*this, group);
    if (command->is_write()) sub_request.owned_keys = routing().find_group(group)->owned_keys();
    route.multi_shard_mask |= std::uint64_t{1} << group.value;
  }
  run_sub_requests();
}

inline void MultiShardRequest::run_sub_requests() {
  total_shard_reply_bytes_ = 0;
  // The extra 1 keeps the request from finishing before all sub-requests have been started.
  pending_sub_request_count_ = sub_requests_.size() + 1;
  for (SubRequest& sub_request : sub_requests_) {
    const SplitCommand::Words& shard_args =
        split_command_->commands_by_shard().at(sub_request.group);
    std::vector<std::string_view> sub_args(shard_args.begin(), shard_args.end());
    const Slot slot = key_scope::can_split_by_shard(*command) ? slot_of(sub_args[1]) : 0;
    // The second round of a multi-shard read only checks that the keys are unchanged. An empty
    // command name asks the shard for just their version.
    if (!first_round_replies_.empty()) sub_args[0] = "";
    if (is_versioned_read())
      sub_args.insert(sub_args.begin(), versioned_read::kVersionedReadCommand.name);
    requests.mark_next_as_sub_request(sub_request);
    run_sub_request_(
        is_versioned_read() ? versioned_read::kVersionedReadCommand : *command, sub_args,
        {sub_request.group, slot, 0, {KeyScope::Kind::kNone}, true, route.routing_epoch});
  }
  on_sub_request_done();
}

// ---- Dividing -----------------------------------------------------------------------------------

// Returns the shards that still have to execute the request. A retried write skips the shards that
// have already executed it, unless keys have moved into such a shard since then.
inline std::vector<GroupId> MultiShardRequest::groups_left_to_run() const {
  std::vector<GroupId> groups = broadcast_groups();
  std::erase_if(groups, [this](GroupId group) {
    return owned_keys_by_written_shard_.contains(group) &&
           (command->has_flag(kScripting) ||
            (routing().find_group(group)->owned_keys() - owned_keys_by_written_shard_.at(group))
                .empty());
  });
  if (groups.empty() && command->is_write()) groups.push_back(kFirstDataGroup);
  return groups;
}

// Returns the Raft groups to which the request is broadcast. SCAN also covers shards that this node
// led until recently. Otherwise a client that scans one master after another could miss a shard
// whose leader has changed. Scanning a shard twice is safe, because SCAN may return duplicates.
inline std::vector<GroupId> MultiShardRequest::broadcast_groups() const {
  if (command->group == "scripting") return routing().data_groups();
  std::vector<GroupId> shards = routing().shards();
  if (!targets_only_shards_we_lead()) return shards;
  const ReplicatedStore& store = requests.host.store();
  const std::uint64_t client_slot_map_age_ms =
      requests.host.control().now_ms() -
      std::max(requests.session.connected_at_ms, requests.session.topology_sent_at_ms);
  std::erase_if(shards, [&](GroupId shard) {
    return store.is_leader_of(shard) != true &&
           !(command->reply_merge_policy == ReplyMergePolicy::kCursor &&
             store.may_have_led_within(shard, client_slot_map_age_ms));
  });
  return shards;
}

// Returns the shard in which SCAN continues, and sets scan_range_end_slot_. The result is empty if
// no slot is left. SCAN finishes a slot range that it has begun, even if the shard's leader has
// changed. The cursor is validated later, by the shard.
inline std::vector<GroupId> MultiShardRequest::choose_shard_to_scan() {
  const std::optional<std::uint64_t> cursor = parse_number<std::uint64_t>(args[1]);
  const std::uint64_t cursor_slot =
      key_commands::decode_cursor(cursor.value_or(0)).scan_position >> key_commands::kKeyHashBits;
  const std::optional<Slot> slot =
      cursor == 0U ? next_slot_to_scan(0)
                   : static_cast<Slot>(std::min<std::uint64_t>(cursor_slot, kSlotCount - 1));
  if (!slot) return {};
  if (cursor == 0U) args[1] = std::to_string(key_commands::cursor_at_slot(*slot));
  const GroupId shard = routing().shard_of(0, *slot);
  scan_range_end_slot_ =
      KeySet{routing().find_group(shard)->slots}.find_range_at_or_after(*slot)->last + 1U;
  return {shard};
}

inline std::optional<Slot> MultiShardRequest::next_slot_to_scan(SlotOrDatabase first_slot) const {
  std::uint64_t shard_mask = 0;
  for (const GroupId shard : broadcast_groups()) shard_mask |= std::uint64_t{1} << shard.value;
  const SlotAndDatabaseBitset moved_slots = requests.host.store().recently_moved_slots();
  for (SlotOrDatabase slot = first_slot; slot < kSlotCount; ++slot) {
    if (moved_slots[slot] || (shard_mask >> routing().shard_of(slot).value & 1) != 0)
      return static_cast<Slot>(slot);
  }
  return std::nullopt;
}

// Handles a SCAN reply that has reached the end of the current slot range. Drops the keys beyond
// the range, and points the cursor at the next slot to scan. The shard's own cursor can't be used,
// because it jumps to the shard's next range, past the slots of other shards.
inline void MultiShardRequest::clamp_scan_to_slot_range() {
  resp::ReplyParser parser(resp::Limits::none());
  raft::require(parser.parse(reply) == resp::Status::kComplete,
                "the reply of a part is incomplete");
  resp::Value scan_reply = parser.take();
  const std::uint64_t cursor = parse_number<std::uint64_t>(scan_reply.elements[0].text).value_or(0);
  if (cursor != 0 && key_commands::decode_cursor(cursor).scan_position >>
                         key_commands::kKeyHashBits < scan_range_end_slot_)
    return;
  std::erase_if(scan_reply.elements[1].elements, [this](const resp::Value& key) {
    return slot_of(key.text) >= scan_range_end_slot_;
  });
  const std::optional<Slot> next_slot = next_slot_to_scan(scan_range_end_slot_);
  scan_reply.elements[0].text =
      std::to_string(next_slot ? key_commands::cursor_at_slot(*next_slot) : 0);
  reply.clear();
  resp::Writer reply_writer = writer();
  resp::write(reply_writer, scan_reply);
}

// ---- Merging ------------------------------------------------------------------------------------

inline void MultiShardRequest::record_shard_reply(SubRequest& sub_request,
                                                  std::string shard_reply) {
  if (command->is_write() && !shard_reply.starts_with('-'))
    owned_keys_by_written_shard_[sub_request.group] = sub_request.owned_keys;
  total_shard_reply_bytes_ += shard_reply.size();
  if (total_shard_reply_bytes_ <= requests.host.max_reply_bytes()) {
    sub_request.reply = std::move(shard_reply);
    requests.replies.set_memory_usage(*this, total_shard_reply_bytes_);
  }
  on_sub_request_done();
}

inline void MultiShardRequest::on_sub_request_done() {
  if (--pending_sub_request_count_ != 0) return;
  if (total_shard_reply_bytes_ > requests.host.max_reply_bytes())
    writer().error("ERR reply too large: ask for fewer keys");
  if (!reply.empty() || requests.is_disconnected) return requests.finish(*this);
  // Pick the most severe refusal. An unknown outcome ranks highest, because the other refusals
  // promise that nothing was executed.
  const auto refusal_severity = [](const SubRequest& sub_request) {
    if (!sub_request.refusal) return 0;
    if (sub_request.refusal == Refusal::kRetry) return 1;
    if (sub_request.refusal == Refusal::kNotLeader) return 2;
    return is_outcome_unknown(*sub_request.refusal) ? 4 : 3;
  };
  const auto worst_sub_request = std::ranges::max_element(sub_requests_, {}, refusal_severity);
  if (worst_sub_request != sub_requests_.end() && worst_sub_request->refusal)
    return retry_or_refuse(*worst_sub_request);
  SplitCommand::Replies replies;
  for (const SubRequest& sub_request : sub_requests_)
    replies[sub_request.group] = sub_request.reply;
  const auto is_error = [](const SubRequest& sub_request) {
    return sub_request.reply.starts_with('-');
  };
  if (is_versioned_read() && std::ranges::none_of(sub_requests_, is_error))
    return continue_versioned_read();
  merge_and_finish(std::move(replies));
}

inline void MultiShardRequest::retry_or_refuse(const SubRequest& worst_sub_request) {
  route.group = worst_sub_request.group;
  if (worst_sub_request.refusal == Refusal::kRetry &&
      requests.try_queue_for_retry(*this, RetryWaitReason::kKeyLockedOrMoved))
    return;
  if (should_wait_for_leader(*worst_sub_request.refusal) &&
      requests.try_queue_for_retry(*this, RetryWaitReason::kLeader))
    return;
  refuse(owned_keys_by_written_shard_.empty() ? *worst_sub_request.refusal
                                              : Refusal::kOutcomeUnknown);
}

// Continues a read such as MGET after all shards have replied. The read has two rounds:
//  1. Each shard replies with [version, values]. This function then starts round 2.
//  2. Each shard replies with [version]. If no version has changed, the values are merged.
//     Otherwise the keys are locked and read again.
inline void MultiShardRequest::continue_versioned_read() {
  const auto take_version = [](std::string_view& array_reply) {
    SplitCommand::take_leading_number(array_reply);
    return SplitCommand::take_leading_number(array_reply);
  };
  const auto version_of = [&](const SubRequest& sub_request) {
    std::string_view array_reply = sub_request.reply;
    return take_version(array_reply);
  };
  const auto unversioned_sub_request = std::ranges::find(sub_requests_, 0, version_of);
  if (first_round_replies_.empty() && unversioned_sub_request == sub_requests_.end()) {
    for (SubRequest& sub_request : sub_requests_)
      first_round_replies_[sub_request.group] = std::exchange(sub_request.reply, {});
    return run_sub_requests();
  }
  SplitCommand::Replies value_replies(first_round_replies_.begin(), first_round_replies_.end());
  bool are_versions_unchanged = !value_replies.empty();
  for (const SubRequest& sub_request : sub_requests_)
    are_versions_unchanged =
        are_versions_unchanged &&
        take_version(value_replies.at(sub_request.group)) == version_of(sub_request);
  if (are_versions_unchanged) return merge_and_finish(std::move(value_replies));
  if (fits_in_log_entry_) return propose_read_through_log(*this);
  if (unversioned_sub_request == sub_requests_.end())
    return retry_later_or_refuse(RetryWaitReason::kKeyLockedOrMoved);
  (void)requests.host.store().propose(unversioned_sub_request->group,
                                      {OperationType::kTrackRemovals, 0, {}}, *this);
}

// Merges the replies of all shards and finishes the request. For FUNCTION DELETE, turns "not found"
// into OK if the client may have just deleted the library itself. An earlier attempt may have done
// so, or the same command sent to another master.
inline void MultiShardRequest::merge_and_finish(SplitCommand::Replies replies) {
  resp::Writer reply_writer = writer();
  split_command_->merge_replies(std::move(replies), reply_writer);
  if (command->reply_merge_policy == ReplyMergePolicy::kCursor && !reply.starts_with('-'))
    clamp_scan_to_slot_range();
  if (command->reply_merge_policy == ReplyMergePolicy::kOneSucceeded &&
      SplitCommand::is_library_not_found_reply(reply) &&
      (!requests.should_forward() || !owned_keys_by_written_shard_.empty()))
    reply = "+OK\r\n";
  if (reply.starts_with('-') && !owned_keys_by_written_shard_.empty())
    reply.replace(0, 1,
                  "-ERR outcome unknown: some shards have executed it, but one has answered: ");
  first_round_replies_.clear();
  for (SubRequest& sub_request : sub_requests_) std::string().swap(sub_request.reply);
  requests.finish(*this);
}

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_MULTI_SHARD_HPP
