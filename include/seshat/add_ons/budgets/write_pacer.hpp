// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/budgets/write_pacer.hpp - keeps the writers of a cache from outrunning its eviction.
//
// An eviction waits in the log behind all writes in flight, and these may exceed a small budget. So
// a node admits writes to a cache in windows of 1/32 of the budget:
//
//   open ── the window is used up ──> draining ── its writes are applied ──> waiting ──> open
//
// A window waits while the cache is too large and has not shrunk, but at most for a second. So no
// write is refused, and a cache whose budget was just lowered stays usable.
//
// Threads: the event loop.
#ifndef SESHAT_ADD_ONS_BUDGETS_WRITE_PACER_HPP
#define SESHAT_ADD_ONS_BUDGETS_WRITE_PACER_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <map>
#include <utility>

#include "seshat/node/add_on.hpp"
#include "seshat/node/client_store.hpp"

namespace seshat::budgets {

class WritePacer {
 public:
  explicit WritePacer(const NodeParts& node) : node_(node) {}

  // Returns whether a write of `size_bytes` to the cache `database` must wait. Otherwise counts it.
  [[nodiscard]] bool pause_write(GroupId shard, std::uint32_t database, std::size_t size_bytes) {
    Window& window = windows_[{shard, database}];
    if (window.state != State::kOpen) return true;
    const DatabaseBudget budget = budget_of(shard, database);
    // Small requests can write much, as scripts do.
    const bool has_grown =
        budget.size.bytes > std::max(budget.limit_bytes(), window.first_size_bytes) +
                                budget.limit_bytes() / kToleranceDivisor;
    if (window.admitted_bytes <= budget.limit_bytes() / kWindowDivisor && !has_grown) {
      window.admitted_bytes += size_bytes;
      return false;
    }
    window.state = State::kDraining;
    const auto on_drained = [this, &window](const Outcome*) {
      window.state = State::kWaiting;
      window.wait_until_ms = node_.clock.now_ms() + kMaxWaitMs;
    };
    // This entry changes no key. It only follows the window's writes through the log.
    (void)node_.client_store.propose(shard, {.type = OperationType::kAdvanceClock, .arguments = {}},
                                     waiters_.create_waiter(on_drained));
    return true;
  }

  // Returns whether a window has opened.
  [[nodiscard]] bool try_end_pause() {
    bool has_opened = false;
    for (auto& [shard_and_database, window] : windows_) {
      if (window.state != State::kWaiting) continue;
      const DatabaseBudget budget = budget_of(shard_and_database.first, shard_and_database.second);
      const std::uint64_t tolerated_bytes = std::max(
          window.first_size_bytes, budget.limit_bytes() + budget.limit_bytes() / kToleranceDivisor);
      if (budget.needs_eviction() && budget.size.bytes > tolerated_bytes &&
          node_.clock.now_ms() < window.wait_until_ms)
        continue;
      window = {.first_size_bytes = budget.size.bytes};
      has_opened = true;
    }
    return has_opened;
  }

 private:
  static constexpr std::uint64_t kWindowDivisor = 32;
  static constexpr std::uint64_t kToleranceDivisor = 16;
  static constexpr std::uint64_t kMaxWaitMs = 1000;

  enum class State : std::uint8_t { kOpen, kDraining, kWaiting };
  struct Window {
    State state = State::kOpen;
    std::uint64_t first_size_bytes = 0;  // of the cache, when the window opened
    std::uint64_t admitted_bytes = 0;
    std::uint64_t wait_until_ms = 0;
  };

  // A node without a replica of the shard knows only the settings, which group 1 has too.
  [[nodiscard]] DatabaseBudget budget_of(GroupId shard, std::uint32_t database) const {
    const bool has_replica = node_.client_store.replica_generation(shard) != 0;
    const DatabaseRules rules =
        node_.groups[has_replica ? shard : kFirstDataGroup].rules().latest();
    const DatabaseBudget* budget = find_by_database(rules.budgets, database);
    if (budget == nullptr) return {.max_bytes = kNoLimitBytes};
    return has_replica ? *budget : DatabaseBudget{.max_bytes = budget->max_bytes};
  }
  static constexpr std::uint64_t kNoLimitBytes = std::uint64_t{1} << 62;

  const NodeParts& node_;
  CallbackWaiters waiters_;
  std::map<std::pair<GroupId, std::uint32_t>, Window> windows_;
};

}  // namespace seshat::budgets

#endif  // SESHAT_ADD_ONS_BUDGETS_WRITE_PACER_HPP
