// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/read_options.hpp - what one attempt of a read gets, and its special replies.
//
// Threads: none inside.
#ifndef SESHAT_SERVER_REQUESTS_READ_OPTIONS_HPP
#define SESHAT_SERVER_REQUESTS_READ_OPTIONS_HPP

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/kv/replicated_store.hpp"

namespace seshat {

// The reply of a script or transaction that was tried as a read, but needs a log entry.
inline constexpr std::string_view kNeedsLogEntryReply = "-NEEDSLOG\r\n";
// The same, if the script has drawn a random number or read TIME. Nodes of 1.2 do not know it.
inline constexpr std::string_view kHasDrawnReply = "-NEEDSLOG drawn\r\n";
inline constexpr std::string_view kStorageFailureReply = "-ERR storage failure\r\n";

// The parts of a read that only a ReadRequest needs.
struct ReadOptions {
  // May receive the arguments for the next attempt of a blocking command.
  std::vector<std::string>* retry_args = nullptr;
  bool is_blocking_retry = false;  // the command has already blocked
  // A log entry has advanced the shard's clock since the request arrived.
  bool has_shard_clock_advanced = false;
  Index ignore_locks_after_index = ShardAccessState::kMaxLogIndex;
  std::string* call_report = nullptr;  // receives the commands that a script calls, and their keys
  const std::string* acl_rules = nullptr;  // null: those of the session
  std::uint64_t random_seed = 0;           // 0: that of the next ReadRequest
  std::uint64_t deferred_time_ms = 0;      // if not 0, the time at which the read happens
};

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_READ_OPTIONS_HPP
