// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/read_rules.hpp - how much a read may do, and which locks concern it.
//
// Threads: any.
#ifndef SESHAT_SERVER_REQUESTS_READ_RULES_HPP
#define SESHAT_SERVER_REQUESTS_READ_RULES_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

#include "seshat/kv.hpp"
#include "seshat/kv/shards/access_state.hpp"
#include "seshat/kv/shards/versioned_read.hpp"
#include "seshat/server/requests/routing.hpp"

namespace seshat {

namespace read_detail {

// The maximum number of bytes that a request may read or return on the event loop (a few
// milliseconds of work). Larger reads run on the thread pool.
inline constexpr std::size_t kMaxEventLoopReadBytes = 1 << 20;
// The maximum bytes that a read may process on the thread pool. A read of this size can delay other
// reads for a second or two. Limits::max_steps_per_read can raise the limit.
inline constexpr std::uint64_t kMaxThreadPoolReadBytes = 2ULL << 30;

// Frees a large buffer, so that a connection does not keep it forever after reading one large
// value.
inline void free_large_buffer(ReadScratch& scratch) {
  constexpr std::size_t kMaxRetainedBytes = 4096;
  if (scratch.encoded_row.capacity() > kMaxRetainedBytes) std::string().swap(scratch.encoded_row);
}

inline int first_key_position(const Command& command) {
  return command.keys.first > 0 ? command.keys.first : kNoKeyPosition;
}

// Returns whether the read must see several keys atomically. Such a read must also wait for locks
// that were taken after it arrived. Otherwise it could miss a transaction, but see a later write.
inline bool needs_atomic_read(const Command& command, const ReadWriteSet& read_write_set) {
  return !read_write_set.uses_exactly_one_key() && !read_write_set.uses_all_keys &&
         command.kind != CommandKind::kWatch && command.block_timeout_of == nullptr &&
         &command != &versioned_read::kVersionedReadCommand;
}

}  // namespace read_detail

// Returns how many stored values the reply may contain. Memory for them is reserved before the
// request runs.
[[nodiscard]] inline std::size_t max_values_in_reply(const Command& command, Args args) {
  const auto is_get_option = [](std::string_view arg) { return equals_ignoring_case(arg, "get"); };
  const bool has_get_option = command.has_flag(kReturnsValueWithGet) && args.size() > 3 &&
                              std::any_of(args.begin() + 3, args.end(), is_get_option);
  if (!command.has_flag(kReturnsValues)) return has_get_option || command.is_read() ? 1 : 0;
  std::size_t key_count = 0;
  for_each_key(command, args, [&](std::string_view) { ++key_count; });
  return std::max<std::size_t>(key_count, 1);
}

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_READ_RULES_HPP
