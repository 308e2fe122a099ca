// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/forwarding/recent_outcomes.hpp - keeps the outcomes of writes from nodes without a replica.
//
// Such a node does not apply the log. If its leader fails, it asks the next leader what became of its
// writes (cluster/forwarding.hpp). Any replica may be that leader, so all of them keep the outcomes.
//
// Bounds:  a write's origin says which earlier outcomes its node no longer needs. Beyond kMaxBytes,
//          or after kMaxIdleMs, outcomes are dropped although they may be needed.
// Threads: the loop.
#ifndef SESHAT_CLUSTER_FORWARDING_RECENT_OUTCOMES_HPP
#define SESHAT_CLUSTER_FORWARDING_RECENT_OUTCOMES_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <utility>

#include "seshat/cluster/replica_io.hpp"

namespace seshat {

// Request ids start at a random number. Ids that differ by more than this are from two processes.
inline constexpr std::uint64_t kMaxRequestIdDistance = std::uint64_t{1} << 32;

struct AppliedOutcome {
  Index index;
  Outcome outcome;
};

class RecentOutcomes {
 public:
  static constexpr std::size_t kMaxBytes = 32 << 20;
  static constexpr std::uint64_t kMaxIdleMs = 60'000;

  void add(GroupId group, Index index, const Outcome& outcome, std::uint64_t now_ms) {
    const WriteOrigin& origin = outcome.origin;
    OfNode& kept = by_node_[{group, origin.node}];
    const std::uint64_t first_needed_id = origin.request_id + 1 - origin.unanswered_id_count;
    erase(kept, first_needed_id - std::min(first_needed_id, kMaxRequestIdDistance),
          first_needed_id);
    kept.last_index = index;
    kept.added_at_ms = now_ms;
    if (size_bytes_ + size_of(outcome) > kMaxBytes) return drop(kept);
    if (kept.by_id.try_emplace(origin.request_id, AppliedOutcome{index, outcome}).second)
      size_bytes_ += size_of(outcome);
  }
  void tick(std::uint64_t now_ms) {
    for (auto& [key, kept] : by_node_) {
      if (now_ms > kept.added_at_ms + kMaxIdleMs) drop(kept);
    }
  }

  // Returns the outcome of a write, or null.
  [[nodiscard]] const AppliedOutcome* find(GroupId group, NodeId node, std::uint64_t request_id) {
    const OfNode& kept = by_node_[{group, node}];
    const auto found = kept.by_id.find(request_id);
    return found == kept.by_id.end() ? nullptr : &found->second;
  }
  // Returns the last index whose outcome may have been dropped too early.
  [[nodiscard]] Index last_dropped_index(GroupId group, NodeId node) {
    return by_node_[{group, node}].last_dropped_index;
  }

 private:
  struct OfNode {
    std::map<std::uint64_t, AppliedOutcome> by_id;
    Index last_index;
    Index last_dropped_index;
    std::uint64_t added_at_ms = 0;
  };

  [[nodiscard]] static std::size_t size_of(const Outcome& outcome) {
    return sizeof(AppliedOutcome) + outcome.reply.size() + outcome.called_commands.size() +
           outcome.carried_replies.size();
  }
  void erase(OfNode& kept, std::uint64_t first_id, std::uint64_t end_id) {
    auto position = kept.by_id.lower_bound(first_id);
    while (position != kept.by_id.end() && position->first < end_id) {
      size_bytes_ -= size_of(position->second.outcome);
      position = kept.by_id.erase(position);
    }
  }
  void drop(OfNode& kept) {
    erase(kept, 0, UINT64_MAX);
    kept.last_dropped_index = kept.last_index;
  }

  std::map<std::pair<GroupId, NodeId>, OfNode> by_node_;
  std::size_t size_bytes_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_FORWARDING_RECENT_OUTCOMES_HPP
