// SPDX-License-Identifier: Apache-2.0
// seshat/sql/reports.hpp - what the nodes tell each other about their servers, and what follows from it.
//
// Threads: none inside.
#ifndef SESHAT_SQL_REPORTS_HPP
#define SESHAT_SQL_REPORTS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

#include "seshat/sql/group.hpp"
#include "seshat/sql/wal_log.hpp"

namespace seshat::sql {

// Nodes send each other these numbers: never change them.
enum class State : std::uint8_t {
  kWaiting = 0,  // for a leader, or for a primary to copy from
  kUnusable = 1,
  kCreating = 2,
  kCloning = 3,
  kRewinding = 4,
  kStarting = 5,
  kReplica = 6,
  kPrimary = 7,
};

[[nodiscard]] inline std::string_view name_of(State state) {
  constexpr std::array<std::string_view, 8> kNames = {
      "waiting", "unusable", "creating", "cloning", "rewinding", "starting", "replica", "primary"};
  const auto place = static_cast<std::size_t>(state);
  return place < kNames.size() ? kNames[place] : "unknown";
}

struct Report {
  static constexpr std::uint64_t kNeedsNothing = ~std::uint64_t{0};

  State state = State::kWaiting;
  std::string problem = {};
  Token database = 0;            // of which it has a copy that could lead; 0: none
  std::uint64_t needs_from = 0;  // the first piece that its files may lack
  bool can_lead = false;
  bool disk_low = false;
  Term primary_in = {};  // its server is the primary in this term; 0: it is not
  Token timeline = 0;    // the current one, as far as it knows
  bool admits_clients = false;
  Term replica_in = {};     // in this term, its copy can follow any new timeline; 0: it can't
  Term source_in = {};      // it leads in this term, and others may clone its replica
  bool can_resume = false;  // its copy is a primary that needs no promotion
  bool is_current = false;  // its server runs, and has caught up
  std::uint64_t archives_from = 0;  // the first piece that its archive lacks
  // For operators
  Lsn position = 0;             // that it has replayed, or logged as the primary
  std::uint64_t lag_bytes = 0;  // of committed WAL that it had not replayed then
  std::string version = {};     // of PostgreSQL
  std::string extensions = {};  // of which it has the files, separated by spaces
  std::string locales = {};     // the same

  friend bool operator==(const Report&, const Report&) = default;
};

class Reports {
 public:
  static constexpr std::uint64_t kIntervalMs = 500;
  static constexpr std::uint64_t kFreshMs = 4 * kIntervalMs;

  void heard(NodeId from, Report report, std::uint64_t now_ms) {
    heard_[from] = {std::move(report), now_ms + kFreshMs};
  }
  void disconnected(NodeId node) {
    if (const auto found = heard_.find(node); found != heard_.end())
      found->second.fresh_until_ms = 0;
  }
  // Null: the node is silent.
  [[nodiscard]] const Report* of(NodeId node, std::uint64_t now_ms) const {
    const auto found = heard_.find(node);
    const bool is_fresh = found != heard_.end() && now_ms < found->second.fresh_until_ms;
    return is_fresh ? &found->second.report : nullptr;
  }
  // Null: the leader's server is not the primary yet.
  [[nodiscard]] const Report* of_primary(const View& view, std::uint64_t now_ms) const {
    const Report* leader = of(view.leader, now_ms);
    return leader != nullptr && leader->primary_in == view.term ? leader : nullptr;
  }

  // The other voters that have a replica with all pieces before `first`. A report of an earlier
  // term does not count, because that node may have been promoted since.
  [[nodiscard]] std::vector<NodeId> replicas(const View& view, std::uint64_t first,
                                             std::uint64_t now_ms) const {
    std::vector<NodeId> found = view.voters;
    std::erase_if(found, [&](NodeId voter) {
      const Report* report = of(voter, now_ms);
      return voter == view.self || report == nullptr || report->replica_in != view.term ||
             report->database != view.log.database.token || report->needs_from < first;
    });
    return found;
  }
  // Whether these replicas and `more` copies are a majority.
  [[nodiscard]] bool has_majority(const View& view, std::size_t more, std::uint64_t now_ms) const {
    return replicas(view, view.log.first, now_ms).size() + more >=
           raft::majority_of(view.voters.size());
  }
  // Another voter whose report passes `test`. 0: there is none.
  template <class Test>
  [[nodiscard]] NodeId find(const View& view, std::uint64_t now_ms, Test test) const {
    for (const NodeId voter : view.voters) {
      const Report* report = of(voter, now_ms);
      if (voter != view.self && report != nullptr && test(*report)) return voter;
    }
    return {};
  }

  // A majority of the voters has a copy with all pieces before this one. nullopt: with none.
  [[nodiscard]] std::optional<std::uint64_t> synced_by_majority(const View& view,
                                                                std::uint64_t now_ms) const {
    std::vector<std::uint64_t> synced;
    for (const NodeId voter : view.voters) {
      const Report* report = of(voter, now_ms);
      if (report == nullptr || report->database == 0) continue;
      if (voter != view.self && report->replica_in != view.term) continue;
      if (report->database == view.log.database.token) synced.push_back(report->needs_from);
    }
    const std::size_t majority = raft::majority_of(view.voters.size());
    if (synced.size() < majority) return std::nullopt;
    std::ranges::sort(synced, std::greater());
    return synced[majority - 1];
  }

  // The pieces before this one may be deleted. No commit may depend on a minority of the disks. The
  // other members get `max_kept_bytes` to catch up; then they need a clone.
  [[nodiscard]] std::uint64_t trim_point(const View& view, std::uint64_t max_kept_bytes,
                                         std::uint64_t now_ms) const {
    const WalLog& log = view.log;
    std::uint64_t needed = log.next;
    for (const NodeId member : view.members) {
      const auto found = heard_.find(member);
      const Report* report = found == heard_.end() ? nullptr : &found->second.report;
      needed =
          report == nullptr ? 0 : std::min({needed, report->needs_from, report->archives_from});
    }
    if (log.kept_bytes() > max_kept_bytes) {
      const std::uint64_t piece_bytes =
          log.kept_bytes() / std::max<std::uint64_t>(log.next - log.first, 1) + 1;
      needed = std::max(needed, log.first + (log.kept_bytes() - max_kept_bytes) / piece_bytes);
    }
    return std::min(needed, synced_by_majority(view, now_ms).value_or(0));
  }

  // Another voter that could lead, if possible with room on its disk. 0: there is none.
  [[nodiscard]] NodeId successor(const View& view, bool needs_room, std::uint64_t now_ms) const {
    NodeId best;
    std::tuple<bool, bool, Lsn> best_rank;
    for (const NodeId voter : view.voters) {
      const Report* report = of(voter, now_ms);
      if (voter == view.self || report == nullptr || !report->can_lead) continue;
      const std::tuple rank(!report->disk_low, report->is_current, report->position);
      if ((needs_room && report->disk_low) || (best != NodeId{} && rank <= best_rank)) continue;
      best = voter;
      best_rank = rank;
    }
    return best;
  }

  // A node counts as having room until it reports otherwise.
  [[nodiscard]] bool majority_has_room(const View& view) const {
    const auto with_room = std::ranges::count_if(view.voters, [this](NodeId voter) {
      const auto found = heard_.find(voter);
      return found == heard_.end() || !found->second.report.disk_low;
    });
    return static_cast<std::size_t>(with_room) >= raft::majority_of(view.voters.size());
  }

 private:
  struct Heard {
    Report report;
    std::uint64_t fresh_until_ms = 0;
  };

  std::map<NodeId, Heard> heard_;
};

}  // namespace seshat::sql

#endif  // SESHAT_SQL_REPORTS_HPP
