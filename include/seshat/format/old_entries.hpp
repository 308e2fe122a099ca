// SPDX-License-Identifier: Apache-2.0
// seshat/format/old_entries.hpp - finds log entries whose rules this release does not have.
//
// A cluster of 1.2 has started at the version 1.0, so its log can begin with such entries. They are
// never applied here:
//
//   an old entry is            so
//   sent by a leader           the replica asks for a snapshot instead (raft::Raft::refuse_entry)
//   in this node's own log     the node does not start (store/old_data.hpp)
//   committed nevertheless     the state machine fails, and the node stops
//
// To avoid such entries, a founder does not elect a node of 1.2 as the first leader (node/inbox.hpp).
//
// Threads: any.
#ifndef SESHAT_FORMAT_OLD_ENTRIES_HPP
#define SESHAT_FORMAT_OLD_ENTRIES_HPP

#include <optional>
#include <vector>

#include "seshat/format/codec.hpp"

namespace seshat {

// Returns the first of `entries` after `commit_index` that may be too old to apply. An entry runs
// with at least `applied_version`, the version of its shard's state.
[[nodiscard]] inline std::optional<Index> find_too_old_entry(
    const std::vector<raft::Entry>& entries, Index commit_index, ClusterVersion applied_version) {
  if (!is_too_old(applied_version)) return std::nullopt;
  for (const raft::Entry& entry : entries) {
    if (entry.index <= commit_index || entry.type != raft::EntryType::kNormal || !entry.data)
      continue;
    const Result<Operation> operation = codec::decode_operation(*entry.data);
    if (operation && is_too_old(operation->cluster_version)) return entry.index;
  }
  return std::nullopt;
}

}  // namespace seshat

#endif  // SESHAT_FORMAT_OLD_ENTRIES_HPP
