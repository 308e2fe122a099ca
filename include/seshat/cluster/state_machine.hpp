// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/state_machine.hpp - the interface through which the storage applies log entries.
//
//   Storage ──> StateMachine <── KeyValueMachine, SystemMachine (kv/), SqlMachine (node/)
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

struct ApplyOptions {
  // Replies of other entries are not needed and not kept.
  AwaitedEntries awaited = {};
  // The limit for the replies and rows of one batch. The entry that exceeds it is the last one.
  std::uint64_t max_batch_bytes = 8U << 20;
  // Exceeding the limit is an error, because the calling thread must not take long.
  bool is_urgent = false;
};

class StateMachine {
 public:
  virtual ~StateMachine() = default;
  // Applies the entries that follow the last applied one, or the first few of them, and returns an
  // Outcome for each; at least one. After an error, the state is unchanged and the batch must be
  // discarded. The same entries would fail again on every replica with the same data, unless the
  // batch could not be read or was urgent.
  [[nodiscard]] virtual Result<std::vector<Outcome>> apply(Batch& batch,
                                                           const std::vector<raft::Entry>& entries,
                                                           const ApplyOptions& options) = 0;
  [[nodiscard]] Result<std::vector<Outcome>> apply(Batch& batch,
                                                   const std::vector<raft::Entry>& entries) {
    return apply(batch, entries, {});
  }
  // The state that `map` contains; all zero if the map is empty. Call committed() when readers use
  // this map.
  [[nodiscard]] virtual Result<MachineState> restore(const OrderedMap& map) = 0;
  // Readers can now see what was applied.
  virtual void committed() {}
  // The keys of rows that `entries` will probably read. It may be called while apply() reads.
  [[nodiscard]] virtual std::vector<std::string> rows_to_read(
      const std::vector<raft::Entry>& /*entries*/) const {
    return {};
  }
};

// ---- Reads --------------------------------------------------------------------------------------

inline constexpr std::string_view kSystemStateKey = "applied";
inline constexpr std::string_view kMembershipKey = "membership";
inline constexpr std::string_view kShardMapKey = "shardmap";

namespace detail {

inline Error unreadable(std::string_view key, const std::string& why) {
  return Error{"record '" + std::string(key) + "' can't be read: " + why};
}

inline Result<MachineState> read_state(const OrderedMap& map, std::string_view key) {
  std::string bytes;
  switch (map.get(key, bytes)) {
    case Lookup::kFound:
      return codec::decode_machine_state(bytes);
    case Lookup::kAbsent:
      return MachineState{};
    default:
      return unreadable("applied state", "the disk failed");
  }
}

template <class Record, class Decode>
Result<std::optional<Record>> read_record(const OrderedMap& map, std::string_view key,
                                          Decode decode) {
  std::string bytes;
  const Lookup lookup = map.get(key, bytes);
  if (lookup == Lookup::kAbsent) return std::optional<Record>{};
  if (lookup != Lookup::kFound) return unreadable(key, "the disk failed");
  Result<Record> record = decode(bytes);
  if (!record) return unreadable(key, record.error().text);
  return std::optional<Record>{std::move(*record)};
}

}  // namespace detail

// nullopt: there is no such record. An error: it can't be read.
[[nodiscard]] inline Result<std::optional<ClusterMembership>> read_membership(
    const OrderedMap& map) {
  return detail::read_record<ClusterMembership>(map, kMembershipKey, codec::decode_membership);
}

[[nodiscard]] inline Result<std::optional<ShardMap>> read_shard_map(const OrderedMap& map) {
  return detail::read_record<ShardMap>(map, kShardMapKey, codec::decode_shard_map);
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_STATE_MACHINE_HPP
