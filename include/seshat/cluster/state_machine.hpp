// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/state_machine.hpp - the interface through which the storage applies log entries.
//
//   Storage ──> StateMachine <──┬── KeyValueStateMachine, SystemStateMachine (kv/)
//                               └── SqlStateMachine (node/)
//
// Threads: one thread at a time applies entries.
#ifndef SESHAT_CLUSTER_STATE_MACHINE_HPP
#define SESHAT_CLUSTER_STATE_MACHINE_HPP

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "seshat/base/ordered_map.hpp"
#include "seshat/cluster/replica_io.hpp"
#include "seshat/format/codec.hpp"

namespace seshat {

// The options for applying one batch of log entries.
struct ApplyOptions {
  // The log entries for which a client awaits a reply. All other replies are discarded.
  AwaitedEntries awaited_entries = {};
  // The limit on the bytes of replies and rows that one apply() call produces. apply() stops after
  // the log entry that exceeds the limit.
  std::uint64_t max_batch_bytes = 8U << 20;
  // Whether apply() must return quickly. If true, apply() fails instead of doing slow
  // work or exceeding max_batch_bytes.
  bool must_finish_quickly = false;
};

// The interface through which the storage applies a Raft group's committed log entries.
class StateMachine {
 public:
  virtual ~StateMachine() = default;
  // Applies `entries`, which follow the last applied entry, and returns an Outcome for
  // each applied entry. The call may stop early, but applies at least one entry. After an
  // error, the state is unchanged and the batch must be discarded. Errors are
  // deterministic, and so occur on every replica. The exceptions are a failed disk read
  // and an error caused by ApplyOptions::must_finish_quickly.
  [[nodiscard]] virtual Result<std::vector<Outcome>> apply(Batch& batch,
                                                           const std::vector<raft::Entry>& entries,
                                                           const ApplyOptions& options) = 0;
  [[nodiscard]] Result<std::vector<Outcome>> apply(Batch& batch,
                                                   const std::vector<raft::Entry>& entries) {
    return apply(batch, entries, {});
  }
  // Loads and returns the AppliedState stored in `map`, or a zeroed state if `map` is empty. Call
  // on_batch_visible() after readers have switched to `map`.
  [[nodiscard]] virtual Result<AppliedState> load_state(const OrderedMap& map) = 0;
  // Notifies the state machine that readers can now see what was applied.
  virtual void on_batch_visible() {}
  struct RowToPrefetch {
    std::string key;
    // If not null, returns the key of a further row that the row's value points to, or "".
    std::string (*next_key)(std::string_view value) = nullptr;
    friend bool operator==(const RowToPrefetch&, const RowToPrefetch&) = default;
  };
  // Returns the rows that apply() will probably read for `entries`. This function may
  // be called while apply() is reading a row.
  [[nodiscard]] virtual std::vector<RowToPrefetch> rows_to_prefetch(
      const std::vector<raft::Entry>& /*entries*/) const {
    return {};
  }
};

// ---- Reads --------------------------------------------------------------------------------------

inline constexpr std::string_view kSystemAppliedStateKey = "applied";
inline constexpr std::string_view kMembershipKey = "membership";
inline constexpr std::string_view kShardMapKey = "shardmap";

namespace detail {

// Builds the error for a stored record that can't be read.
inline Error unreadable_record_error(std::string_view key, const std::string& reason) {
  return Error{"record '" + std::string(key) + "' can't be read: " + reason};
}

inline Result<AppliedState> read_applied_state(const OrderedMap& map, std::string_view key) {
  std::string bytes;
  switch (map.get(key, bytes)) {
    case Lookup::kFound:
      return codec::decode_applied_state(bytes);
    case Lookup::kAbsent:
      return AppliedState{};
    default:
      return unreadable_record_error("applied state", "the disk failed");
  }
}

template <class Record, class Decode>
Result<std::optional<Record>> read_record(const OrderedMap& map, std::string_view key,
                                          Decode decode) {
  std::string bytes;
  const Lookup lookup = map.get(key, bytes);
  if (lookup == Lookup::kAbsent) return std::optional<Record>{};
  if (lookup != Lookup::kFound) return unreadable_record_error(key, "the disk failed");
  Result<Record> record = decode(bytes);
  if (!record) return unreadable_record_error(key, record.error().text);
  return std::optional<Record>{std::move(*record)};
}

}  // namespace detail

// Returns the membership record, nullopt if there is none, or an error if it can't be read.
[[nodiscard]] inline Result<std::optional<ClusterMembership>> read_membership(
    const OrderedMap& map) {
  return detail::read_record<ClusterMembership>(map, kMembershipKey, codec::decode_membership);
}

[[nodiscard]] inline Result<std::optional<ShardMap>> read_shard_map(const OrderedMap& map) {
  return detail::read_record<ShardMap>(map, kShardMapKey, codec::decode_shard_map);
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_STATE_MACHINE_HPP
