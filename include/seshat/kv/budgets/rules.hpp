// SPDX-License-Identifier: Apache-2.0
// seshat/kv/budgets/rules.hpp - changes the budgets, event streams and feed in a shard's state.
//
// Threads: the thread that applies entries.
#ifndef SESHAT_KV_BUDGETS_RULES_HPP
#define SESHAT_KV_BUDGETS_RULES_HPP

#include <utility>
#include <vector>

#include "seshat/format/records.hpp"

namespace seshat {

// Sets the size and the policy of a database's budget. A new budget must count the existing keys.
inline void set_budget(AppliedState& state, const DatabaseBudget& settings) {
  const bool is_new = find_by_database(state.rules.budgets, settings.database) == nullptr;
  DatabaseBudget& budget = find_or_add_by_database(state.rules.budgets, settings.database);
  budget.max_bytes = settings.max_bytes;
  budget.policy = settings.policy;
  if (is_new) budget.restart_count(database_state_of(state, settings.database).key_count == 0);
}

// Sets the limit of the shard's feed. 0 turns it off; later entries then remove its pages.
inline void set_feed_limit(AppliedState& state, std::uint64_t max_bytes) {
  Feed& feed = state.rules.feed;
  // No earlier feed had this id, because gaps raise an id at most once in each log entry.
  if (!feed.is_on() && max_bytes != 0) feed.id = (state.time_ms << 20) + state.applied_index.value;
  feed.max_bytes = max_bytes;
  if (max_bytes == 0) feed.archived_until_ms = feed.archive_gap_at_ms = 0;
}

// Replaces all settings in `state.rules` by those of another shard.
inline void adopt_rules(AppliedState& state, const DatabaseRules& rules) {
  std::erase_if(state.rules.budgets, [&](const DatabaseBudget& budget) {
    return find_by_database(rules.budgets, budget.database) == nullptr;
  });
  for (const DatabaseBudget& budget : rules.budgets) set_budget(state, budget);
  std::vector<EventStream> streams = rules.event_streams;
  for (EventStream& stream : streams) {
    const EventStream* old_stream = find_by_database(state.rules.event_streams, stream.database);
    stream.lost_event_count = old_stream != nullptr ? old_stream->lost_event_count : 0;
  }
  state.rules.event_streams = std::move(streams);
  state.rules.has_chosen_budgets = rules.has_chosen_budgets;
  set_feed_limit(state, rules.feed.max_bytes);
}

}  // namespace seshat

#endif  // SESHAT_KV_BUDGETS_RULES_HPP
