// seshat/cluster/preferred_leaders.hpp - spreads the leaders of many shards over the nodes.
//
//   voters change ──> spread_leaders() ──> the map of shards names a preferred leader for each
//   another node leads a shard ──> PreferredLeaders::tick() ──> it hands over
//
// Only the number of shards counts, not their load: a leader that follows the load moves back and
// forth. An operator can change a preference (`seshat transfer-leader ID --shard N`). It stays until
// the voters change.
//
// Threads: the loop.
// Needs:   cluster/replica.hpp, format/records.hpp.
#ifndef SESHAT_CLUSTER_PREFERRED_LEADERS_HPP
#define SESHAT_CLUSTER_PREFERRED_LEADERS_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <utility>
#include <vector>

#include "seshat/cluster/replica.hpp"
#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// Changes as few preferences as possible, so that only `voters` are preferred, and none of them for
// two shards more than another.
inline void spread_leaders(std::vector<ShardInfo>& shards, const std::vector<NodeId>& voters) {
  if (voters.empty()) return;
  const auto count = [&](NodeId node) {
    return std::ranges::count(shards, node, &ShardInfo::preferred_leader);
  };
  for (ShardInfo& shard : shards) {
    const bool is_voter = std::ranges::count(voters, shard.preferred_leader) != 0;
    if (!is_voter) shard.preferred_leader = std::ranges::min(voters, {}, count);
  }
  for (;;) {
    const NodeId most = std::ranges::max(voters, {}, count);
    const NodeId least = std::ranges::min(voters, {}, count);
    if (count(most) - count(least) < 2) return;
    std::ranges::find(shards, most, &ShardInfo::preferred_leader)->preferred_leader = least;
  }
}

class PreferredLeaders {
 public:
  // A node that has just returned may fail again, and its caches are empty.
  static constexpr std::uint64_t kSteadyMs = 10'000;

  // The last status of a connected node; nullopt: there is no fresh one.
  using StatusOf = std::function<std::optional<NodeStatus>(NodeId)>;

  explicit PreferredLeaders(StatusOf status_of) : status_of_(std::move(status_of)) {}

  // Call it every tick, for each shard. `is_unused`: no client has written to the shard, so a
  // handover disturbs nobody.
  void tick(Replica& replica, NodeId preferred, bool is_unused, std::uint64_t now_ms) {
    const raft::Raft& raft = replica.raft();
    if (!raft.is_leader()) {
      leading_.erase(replica.group());
      return;
    }
    Leading& leading =
        leading_.try_emplace(replica.group(), Leading{preferred, now_ms}).first->second;
    if (std::exchange(leading.preferred, preferred) != preferred) leading.is_new_choice = true;
    if (preferred == raft.id() || raft.transferring() || now_ms < leading.next_check_ms) return;
    leading.next_check_ms = now_ms + kCheckIntervalMs;
    if (!may_lead(replica, leading, now_ms)) {
      leading.steady_since_ms = now_ms;
      return;
    }
    const bool is_due =
        is_unused || leading.is_new_choice || now_ms - leading.steady_since_ms >= kSteadyMs;
    if (!is_due) return;
    replica.transfer_leadership(preferred);
    leading = {preferred, now_ms, now_ms + kSteadyMs};  // in case it fails
  }

 private:
  static constexpr std::uint64_t kCheckIntervalMs = 100;
  // Nodes report once a second what they have applied.
  static constexpr std::uint64_t kMaxLagMs = 2'000;

  struct Leading {
    NodeId preferred;
    std::uint64_t steady_since_ms = 0;
    std::uint64_t next_check_ms = 0;
    bool is_new_choice = false;
    // The preferred node must have applied `required`. That was committed at least kMaxLagMs ago.
    std::optional<Index> required = {};
    Index required_next = {};
    std::uint64_t require_at_ms = 0;
  };

  [[nodiscard]] bool may_lead(const Replica& replica, Leading& leading,
                              std::uint64_t now_ms) const {
    const raft::Raft& raft = replica.raft();
    if (now_ms >= leading.require_at_ms) {
      leading.required = leading.required ? leading.required_next : raft.commit_index();
      leading.required_next = raft.commit_index();
      leading.require_at_ms = now_ms + kMaxLagMs;
    }
    const std::vector<raft::PeerStatus> peers = raft.peers();
    const auto peer = std::ranges::find(peers, leading.preferred, &raft::PeerStatus::id);
    if (peer == peers.end() || !peer->reachable || peer->needs_snapshot) return false;
    const std::optional<NodeStatus> status = status_of_(leading.preferred);
    if (!status || status->declines_to_lead || status->disk_low) return false;
    const auto group = std::ranges::find(status->groups, replica.group(), &GroupStatus::group);
    return group != status->groups.end() && !group->has_forgotten && !group->restoring &&
           group->applied_index >= *leading.required && raft.configuration().is_voter(peer->id);
  }

  const StatusOf status_of_;
  std::map<GroupId, Leading> leading_;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_PREFERRED_LEADERS_HPP
