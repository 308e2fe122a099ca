// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/joining.hpp - a new node joins an existing cluster.
//
//   join request to ──┬── kAccepted ───────────> this node is a learner
//   cluster.join_addr ├── kNotLeader ──────────> send the request to the leader
//                     └── kNotReady, no reply ─> retry all known addresses every 2 s;
//                                                after 5 attempts: fatal_error()
//
// kDuplicateId, kWrongCluster and kRefused are final: trying again would not help.
// With cluster.auto_join, the node sends its request to all initial members, and the number of
// attempts is unlimited (cluster/auto_join.hpp).
//
// Threads: the loop. No I/O: the owner sends the RPCs.
#ifndef SESHAT_CLUSTER_JOINING_HPP
#define SESHAT_CLUSTER_JOINING_HPP

#include <algorithm>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/cluster/auto_join.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/releases.hpp"
#include "seshat/format/shard_map.hpp"

namespace seshat {

// Sends a new node's join requests to an existing cluster, follows redirects, and retries.
class ClusterJoiner {
 public:
  // Sends the request to the node at `addr`. `on_result` is called once, on the event loop.
  using SendRpc = std::function<void(const std::string& addr, CallRequest request,
                                     std::function<void(Result<CallReply>)> on_result)>;

  ClusterJoiner(std::string addr, SendRpc send_rpc)
      : member_addrs_{std::move(addr)}, send_rpc_(std::move(send_rpc)) {}
  ClusterJoiner(BootstrapDecider decider, SendRpc send_rpc)
      : send_rpc_(std::move(send_rpc)), bootstrap_decider_(std::move(decider)) {}

  // Starts the next attempt to join, if one is due. Call it every tick with this node's handshake.
  void tick(std::uint64_t now_ms, const Hello& hello) {
    now_ms_ = now_ms;
    own_hello_ = hello;
    const bool has_joining_ended =
        membership_ || fatal_error_ || (bootstrap_decider_ && bootstrap_decider_->node_origin());
    if (is_request_in_flight_ || has_joining_ended || now_ms < next_attempt_at_ms_) return;
    tried_addr_count_ = redirect_count_ = 0;
    ++attempt_count_;
    try_next_address();
  }

  // Adds another address to send join requests to.
  void add_member_address(const std::string& addr) {
    if (addr.empty() ||
        std::find(member_addrs_.begin(), member_addrs_.end(), addr) != member_addrs_.end())
      return;
    member_addrs_.push_back(addr);
  }

  // Returns the cluster's members once this node has joined, and nullopt before that.
  [[nodiscard]] const std::optional<ClusterMembership>& membership() const { return membership_; }
  // Returns the cluster's shard map. It is valid once this node has joined.
  [[nodiscard]] const ShardMap& shard_map() const { return shard_map_; }
  // If joining has failed permanently, returns the reason and how to fix it. Otherwise returns
  // nullopt.
  [[nodiscard]] const std::optional<std::string>& fatal_error() const { return fatal_error_; }

  // Returns the state of the automatic bootstrap, or null if cluster.auto_join is off.
  [[nodiscard]] BootstrapDecider* bootstrap_decider() {
    return bootstrap_decider_ ? &*bootstrap_decider_ : nullptr;
  }
  // Returns a description of what this node is waiting for, to be used in log messages.
  [[nodiscard]] std::string wait_reason() const {
    return bootstrap_decider_ ? wait_reason_ : "the node at " + member_addrs_.front();
  }

  static constexpr std::uint64_t kRetryIntervalMs = 2'000;
  // The number of attempts to join the cluster after which this node gives up.
  static constexpr std::size_t kMaxAttempts = 5;
  static constexpr std::uint64_t kAutoJoinRetryIntervalMs = 500;

 private:
  void send_join_request(const std::string& addr) {
    is_request_in_flight_ = true;
    if (bootstrap_decider_) bootstrap_decider_->on_join_request_started();
    send_rpc_(addr,
              {own_hello_.node_id,
               own_hello_.cluster_id,
               JoinRequest{own_hello_, bootstrap_decider_.has_value()},
               {}},
              [this, addr](const Result<CallReply>& reply) {
                is_request_in_flight_ = false;
                on_reply(addr, reply);
              });
  }
  void on_reply(const std::string& addr, const Result<CallReply>& reply) {
    if (!reply) {
      if (!bootstrap_decider_ || last_failure_reason_.empty())
        last_failure_reason_ = reply.error().text;
      return try_next_address();
    }
    if (bootstrap_decider_) bootstrap_decider_->on_join_reply(*reply);
    if (bootstrap_decider_ && bootstrap_decider_->node_origin()) return;
    // The node that replied has no cluster yet either, so try the next address.
    if (reply->initial_member_report && reply->initial_member_report->awaits_bootstrap_or_join)
      return try_next_address();
    switch (reply->status) {
      case CallStatus::kAccepted:
        if (reply->membership && is_too_old(reply->membership->cluster_version())) {
          fatal_error_ = "the cluster has the version " +
                         cluster_version_to_string(reply->membership->cluster_version()) +
                         ". Remove this node again (seshat leave " +
                         std::to_string(own_hello_.node_id.value) + "). " + upgrade_advice();
          return;
        }
        if (reply->membership) membership_ = *reply->membership;
        shard_map_ = reply->shard_map.value_or(initial_shard_map(1));
        if (!membership_)
          fatal_error_ = addr + " accepted this node, but did not send the list of members";
        return;
      case CallStatus::kNotLeader:
        last_failure_reason_ = addr + " replied: " + reply->reason;
        if (bootstrap_decider_ && reply->leader_addr.empty())
          last_failure_reason_ += " (if it has lost its majority for good, see docs/recovery.md)";
        add_member_address(reply->leader_addr);
        // Follow only a few redirects, because two nodes may each report the other as the leader.
        if (!reply->leader_addr.empty() && ++redirect_count_ <= 3)
          return send_join_request(reply->leader_addr);
        return try_next_address();
      case CallStatus::kNotReady:
      case CallStatus::kInProgress:
        last_failure_reason_ = addr + " replied: " + reply->reason;
        return try_next_address();
      case CallStatus::kDuplicateId:
      case CallStatus::kWrongCluster:
      case CallStatus::kRefused:
        fatal_error_ = "the cluster refused this node: " + reply->reason;
        return;
    }
  }
  void try_next_address() {
    if (tried_addr_count_ < member_addrs_.size())
      return send_join_request(member_addrs_[tried_addr_count_++]);
    next_attempt_at_ms_ =
        now_ms_ + (bootstrap_decider_ ? kAutoJoinRetryIntervalMs : kRetryIntervalMs);
    if (bootstrap_decider_) {
      wait_reason_ = bootstrap_decider_->end_join_round(now_ms_);
      if (wait_reason_.empty()) wait_reason_ = "the existing cluster";
      if (!last_failure_reason_.empty())
        wait_reason_ += "; one reason: " + std::exchange(last_failure_reason_, {});
      return;
    }
    if (attempt_count_ < kMaxAttempts) return;
    std::string addr_list;
    for (const std::string& addr : member_addrs_)
      addr_list += (addr_list.empty() ? "" : ", ") + addr;
    fatal_error_ =
        "this node could not join the cluster, after " + std::to_string(kMaxAttempts) +
        " attempts at " + addr_list + ": " + last_failure_reason_ +
        ". Check that a member listens there (its --internal-addr), and that the cluster "
        "has a leader (seshat status)";
  }

  std::vector<std::string> member_addrs_;
  SendRpc send_rpc_;
  std::optional<BootstrapDecider> bootstrap_decider_;
  std::string wait_reason_ = "the other nodes";
  Hello own_hello_;
  std::uint64_t now_ms_ = 0;
  std::uint64_t next_attempt_at_ms_ = 0;
  std::size_t attempt_count_ = 0;
  std::size_t tried_addr_count_ = 0;  // how many of member_addrs_ were asked in this attempt
  std::size_t redirect_count_ = 0;    // the number of redirects in this attempt
  // The shard map from the reply to the join request.
  ShardMap shard_map_;
  bool is_request_in_flight_ = false;
  std::string last_failure_reason_;
  std::optional<ClusterMembership> membership_;
  std::optional<std::string> fatal_error_;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_JOINING_HPP
