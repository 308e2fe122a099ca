// SPDX-License-Identifier: Apache-2.0
// seshat/kv/entry_batch.hpp - applies a batch of entries in order, for any state machine.
//
// Threads: the thread that applies entries.
#ifndef SESHAT_KV_ENTRY_BATCH_HPP
#define SESHAT_KV_ENTRY_BATCH_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/budget.hpp"
#include "seshat/base/result.hpp"
#include "seshat/cluster/state_machine.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv/state_digests.hpp"

namespace seshat {

// The memory and work that the entries of a batch have used so far.
struct BatchCost {
  bool is_first_entry = true;    // no entry of the batch was applied yet
  std::uint64_t size_bytes = 0;  // total size of the replies and the written rows
  // The total CPU cost of the batch's entries, in the unit of base/budget.hpp.
  std::uint64_t work_units = 0;
  bool must_end_batch = false;  // the batch must end after the current entry
};

namespace detail {

// Applying a log entry may use this much memory, plus room for copies of its arguments. The
// limit must be the same on every replica.
inline constexpr std::uint64_t kBaseEntryMemoryLimitBytes = 64ULL << 20;
inline constexpr std::uint64_t kOverheadPerChangedRowBytes = 100;
// The memory limit for an entry that is applied on the event loop.
inline constexpr std::uint64_t kEventLoopMemoryLimitBytes = 4ULL << 20;
// Work limits (base/budget.hpp). Log entries are applied in batches, so one slow entry would
// delay the replies to all others. An entry above kSlowEntryWorkThreshold therefore starts a new
// batch.
inline constexpr std::uint64_t kSlowEntryWorkThreshold = 8ULL << 20;
// The work limit for one entry that is applied on the event loop.
inline constexpr std::uint64_t kEventLoopEntryWorkLimit = 4ULL << 20;

// Returns a log entry's limits for memory and work. An entry that exceeds them is retried at the
// start of the next batch. If it was already first in its batch, it fails.
// `must_finish_quickly` means that the entry is applied on the event loop.
[[nodiscard]] inline Budget budget_for_operation(const Operation& operation,
                                                 std::size_t entry_bytes, bool must_finish_quickly,
                                                 bool is_first_in_batch) {
  if (must_finish_quickly) return {kEventLoopMemoryLimitBytes, kEventLoopEntryWorkLimit, true};
  Budget budget{kBaseEntryMemoryLimitBytes + 4 * (entry_bytes + operation.max_value_size_bytes)};
  // SET and DEL are too small to need a work limit. remove_expired_keys() limits itself.
  const bool has_work_limit =
      (!is_set_or_delete(operation.type) || !operation.carried_reads.empty()) &&
      operation.type != OperationType::kRemoveExpired;
  if (has_work_limit) {
    budget.max_memory_bytes = std::max(budget.max_memory_bytes, operation.max_memory_bytes);
    budget.changed_row_overhead_bytes = kOverheadPerChangedRowBytes;
  }
  if (!is_first_in_batch) {
    budget.max_work_units = kSlowEntryWorkThreshold;
  } else if (has_work_limit) {
    constexpr std::uint64_t kMaxValueCopies = 8;  // allow copying a maximum-size value 8 times
    std::uint64_t max_lua_steps =
        operation.max_steps != 0 ? operation.max_steps : Operation::kDefaultMaxSteps;
    if (operation.step_budget == StepBudget::kSmall)
      max_lua_steps = std::min(max_lua_steps, Operation::kDefaultMaxSteps);
    budget.max_work_units = std::max(max_lua_steps * kWorkPerLuaInstruction,
                                     kMaxValueCopies * operation.max_value_size_bytes);
  }
  return budget;
}

inline std::string_view entry_payload(const raft::Entry& entry) {
  return entry.data ? std::string_view(*entry.data) : std::string_view();
}

inline Error too_slow_for_event_loop_error() {
  return Error{"it would take too long on this thread"};
}

inline Result<Outcome> apply_config_change(const raft::Entry& entry, AppliedState& state) {
  if (entry.configuration == nullptr)
    return Error{"it is a configuration change without a configuration"};
  state.configuration_index = entry.index;
  state.configuration = *entry.configuration;
  return Outcome{};
}

// Applies `entries`, and writes the updated `state` to `batch`. Checks the entries' order, skips
// no-ops, and records configuration changes. Calls `apply_entry` for each normal entry; that
// callback also updates the BatchCost.
template <class ApplyEntry>
Result<std::vector<Outcome>> apply_entry_batch(Batch& batch, std::span<const raft::Entry> entries,
                                               AppliedState& state,
                                               StateDigestTracker& digest_tracker,
                                               std::string_view state_row_key,
                                               const ApplyOptions& options,
                                               ApplyEntry apply_entry) {
  digest_tracker.begin_batch();
  AppliedState state_before_batch = state;
  BatchCost cost;
  std::vector<Outcome> outcomes;
  outcomes.reserve(entries.size());
  for (const raft::Entry& entry : entries) {
    if (entry.index != state.applied_index + 1) {
      const AppliedState state_at_error = std::exchange(state, std::move(state_before_batch));
      return Error{"log entry " + std::to_string(entry.index.value) + " came after entry " +
                   std::to_string(state_at_error.applied_index.value) +
                   " was applied: out of order"};
    }
    Result<Outcome> outcome =
        entry.type == raft::EntryType::kNormal ? apply_entry(entry, cost) : Outcome{};
    if (entry.type == raft::EntryType::kConfigChange) outcome = apply_config_change(entry, state);
    if (!outcome) {
      state = std::move(state_before_batch);
      return Error{"log entry " + std::to_string(entry.index.value) +
                   " can't be applied: " + outcome.error().text};
    }
    const bool has_exceeded_limit = outcome->kind == Outcome::Kind::kLimitExceeded;
    if (has_exceeded_limit) {
      batch.roll_back();
      state = state_before_batch;
      // roll_back() has also undone the earlier log entries of this batch, so apply them again. The
      // oversized log entry is left for the next batch.
      if (!outcomes.empty()) {
        return apply_entry_batch(batch, entries.first(outcomes.size()), state, digest_tracker,
                                 state_row_key, options, apply_entry);
      }
    }
    outcomes.push_back(*std::move(outcome));
    state.applied_index = entry.index;
    state.applied_term = entry.term;
    digest_tracker.add_entry_to_digest(state);
    cost.is_first_entry = false;
    if (has_exceeded_limit || cost.must_end_batch) break;
  }
  batch.put(state_row_key, codec::encode(state));
  return outcomes;
}

}  // namespace detail

}  // namespace seshat

#endif  // SESHAT_KV_ENTRY_BATCH_HPP
