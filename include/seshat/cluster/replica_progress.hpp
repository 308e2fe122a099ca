// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/replica_progress.hpp - how much of a leader's log the other voters have, for WAIT.
//
// Between nodes, it is a list of big-endian numbers of 8 bytes: the acknowledged index, and then
// the match indexes.
//
// Threads: none inside.
#ifndef SESHAT_CLUSTER_REPLICA_PROGRESS_HPP
#define SESHAT_CLUSTER_REPLICA_PROGRESS_HPP

#include <algorithm>
#include <cstddef>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/bytes.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

struct ReplicaProgress {
  Index acknowledged_index;               // no acknowledged write has a higher index
  std::vector<Index> match_indexes = {};  // one for each voter except the leader

  // Returns how many of the other voters have the entry `index` on disk.
  [[nodiscard]] std::size_t count_replicas_with(Index index) const {
    return static_cast<std::size_t>(std::ranges::count_if(
        match_indexes, [&](Index match_index) { return match_index >= index; }));
  }

  [[nodiscard]] std::string encode() const {
    std::string bytes;
    append_big_endian(bytes, acknowledged_index.value, 8);
    for (const Index index : match_indexes) append_big_endian(bytes, index.value, 8);
    return bytes;
  }
  [[nodiscard]] static std::optional<ReplicaProgress> decode(std::string_view bytes) {
    if (bytes.empty() || bytes.size() % 8 != 0) return std::nullopt;
    ReplicaProgress progress{Index{read_big_endian(bytes.substr(0, 8))}};
    for (std::size_t offset = 8; offset < bytes.size(); offset += 8)
      progress.match_indexes.push_back(Index{read_big_endian(bytes.substr(offset, 8))});
    return progress;
  }
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_REPLICA_PROGRESS_HPP
