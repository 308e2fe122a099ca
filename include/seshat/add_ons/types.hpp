// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types.hpp - hashes, lists, sets, sorted sets, streams, bitmaps, HyperLogLogs and geo indexes.
//
// The core knows how they are stored (collections/), so that it can copy, move and delete any key.
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_TYPES_HPP
#define SESHAT_ADD_ONS_TYPES_HPP

#include "seshat/add_on.hpp"
#include "seshat/add_ons/types/bit.hpp"
#include "seshat/add_ons/types/blocking.hpp"
#include "seshat/add_ons/types/geo.hpp"
#include "seshat/add_ons/types/hash.hpp"
#include "seshat/add_ons/types/hash_expiry.hpp"
#include "seshat/add_ons/types/hyperloglog.hpp"
#include "seshat/add_ons/types/list.hpp"
#include "seshat/add_ons/types/set.hpp"
#include "seshat/add_ons/types/sort.hpp"
#include "seshat/add_ons/types/sorted_set.hpp"
#include "seshat/add_ons/types/sorted_set_algebra.hpp"
#include "seshat/add_ons/types/stream.hpp"
#include "seshat/add_ons/types/stream_deletion.hpp"
#include "seshat/add_ons/types/stream_group.hpp"
#include "seshat/add_ons/types/stream_info.hpp"

namespace seshat::add_ons {

[[nodiscard]] inline AddOn types() {
  return {.name = "types",
          .key_commands = {
              bit_commands::kCommands, hyperloglog_commands::kCommands,
              blocking_commands::kCommands, geo_commands::kCommands, hash_commands::kCommands,
              hash_commands::kHashExpiryCommands, list_commands::kCommands, set_commands::kCommands,
              sort_commands::kCommands, sorted_set_commands::kCommands,
              sorted_set_commands::kSetOperationCommands, stream_commands::kCommands,
              stream_group_commands::kCommands, stream_group_commands::kEntryDeletionCommands,
              stream_group_commands::kStreamInfoCommands}};
}

}  // namespace seshat::add_ons

#endif  // SESHAT_ADD_ONS_TYPES_HPP
