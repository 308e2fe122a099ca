// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/replica_wait.hpp - WAIT and WAITAOF.
//
//   begin() ──> wake(): ask each shard's leader ──> enough replicas, or a timeout ──> end_wait()
//                 ^                             └─> too few ─┐
//                 └──────── a timer of BlockedClients ───────┘
//
// The request starts after the client's earlier writes were answered. So the first answer of a
// leader names an index that covers them, and later writes of other clients don't prolong the wait.
//
// Cost:    the request polls, so that replication pays nothing for it. The interval is a quarter of
//          the time waited so far.
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_REPLICA_WAIT_HPP
#define SESHAT_SERVER_REQUESTS_REPLICA_WAIT_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <utility>
#include <vector>

#include "seshat/cluster/replica_progress.hpp"
#include "seshat/server/blocked_clients.hpp"
#include "seshat/server/commands/operator.hpp"
#include "seshat/server/requests.hpp"

namespace seshat {

class ReplicaWaitRequest final : public Request, private BlockedRequest {
 public:
  using Request::Request;

  // Starts to wait. This object may be deleted before the call returns.
  void begin(Args command_args) {
    const auto parsed = operator_commands::parse_wait_or_reply(
        {*command, command_args, requests.session, server(), reply});
    if (!parsed) return requests.finish(*this);
    wanted_replica_count_ = parsed->replica_count;
    began_at_ms_ = server().now_ms();
    for (const GroupId id :
         operator_commands::shards_to_wait_for(requests.routing, requests.session))
      shards_.push_back({id, operator_commands::known_replica_count(server(), id)});
    WaitSpec wait_spec{kFirstDataGroup, 0, {}};
    if (parsed->timeout_ms != 0) wait_spec.deadline_ms = began_at_ms_ + parsed->timeout_ms;
    blocked_request_id_ = blocked_clients().add(*this, std::move(wait_spec));
    requests.session.is_blocked = true;
    requests.delay_later_requests(*this);
    wake();
  }

 private:
  static constexpr std::uint64_t kMaxPollIntervalMs = 100;

  struct AwaitedShard {
    GroupId id;
    std::size_t replica_count = 0;  // how many followers are known to have the client's writes
    std::size_t max_replica_count = SIZE_MAX;  // waiting can't raise the count above this
    Index awaited_index{UINT64_MAX};
    bool has_query_in_flight = false;
  };

  // ---- BlockedRequest
  void wake() override {
    for (AwaitedShard& shard : shards_) {
      if (!has_enough_replicas(shard) && !shard.has_query_in_flight) query_leader(shard);
    }
    if (can_reply() || requests.has_input_ended) return end_wait(UnblockReason::kTimeout);
    const std::uint64_t now_ms = server().now_ms();
    const auto interval_ms =
        std::clamp<std::uint64_t>((now_ms - began_at_ms_) / 4, 1, kMaxPollIntervalMs);
    blocked_clients().retry_at(blocked_request_id_, now_ms + interval_ms);
  }
  void end_wait(UnblockReason reason) override {
    if (reason == UnblockReason::kClientUnblockError) {
      writer().error("UNBLOCKED client unblocked via CLIENT UNBLOCK");
    } else {
      const AwaitedShard slowest = std::ranges::min(shards_, {}, &AwaitedShard::replica_count);
      operator_commands::write_wait_reply(*command, slowest.replica_count, writer());
    }
    if (timer) timer->restart(server().now_us());
    requests.session.is_blocked = false;
    blocked_clients().remove(blocked_request_id_, reply, false);
    lifetime_token_.reset();
    requests.finish(*this);
  }
  [[nodiscard]] std::uint64_t client_id() const override { return requests.session.id; }
  [[nodiscard]] bool must_redirect() const override { return false; }

  void query_leader(AwaitedShard& shard) {
    if (std::ranges::count(requests.routing.shards(), shard.id) == 0) {
      shard.max_replica_count = 0;  // resharding has removed the shard
      return;
    }
    shard.has_query_in_flight = true;
    const auto on_answer = [this, &shard, token = std::weak_ptr(lifetime_token_)](
                               const std::optional<ReplicaProgress>& progress) {
      if (token.expired()) return;
      record_progress(shard, progress);
      // During wake(), BlockedClients does not end the request.
      if (can_reply())
        blocked_clients().unblock_request(blocked_request_id_, UnblockReason::kTimeout);
    };
    requests.host.store().query_replica_progress(shard.id, on_answer);
  }
  void record_progress(AwaitedShard& shard, const std::optional<ReplicaProgress>& progress) const {
    shard.has_query_in_flight = false;
    if (progress) {
      shard.awaited_index = std::min(shard.awaited_index, progress->acknowledged_index);
      shard.replica_count = progress->count_replicas_with(shard.awaited_index);
      shard.max_replica_count = progress->match_indexes.size();
    }
  }
  [[nodiscard]] bool has_enough_replicas(const AwaitedShard& shard) const {
    return shard.replica_count >= std::min(wanted_replica_count_, shard.max_replica_count);
  }
  [[nodiscard]] bool can_reply() const {
    return std::ranges::all_of(
        shards_, [this](const AwaitedShard& shard) { return has_enough_replicas(shard); });
  }
  [[nodiscard]] ServerControl& server() const { return requests.host.control(); }
  [[nodiscard]] BlockedClients& blocked_clients() const { return *requests.host.blocked_clients(); }

  std::vector<AwaitedShard> shards_;
  std::size_t wanted_replica_count_ = 0;
  std::uint64_t began_at_ms_ = 0;
  BlockedClients::Id blocked_request_id_ = 0;
  // Lets a late answer of a leader detect that the request has ended.
  std::shared_ptr<bool> lifetime_token_ = std::make_shared<bool>();
};

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_REPLICA_WAIT_HPP
