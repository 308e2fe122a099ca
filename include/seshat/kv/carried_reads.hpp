// SPDX-License-Identifier: Apache-2.0
// seshat/kv/carried_reads.hpp - the reads that release 1.2 puts into the log entry of a write.
//
// This release proposes no such entry (server/requests/deferred_reads.hpp). But it must apply them
// as 1.2 does, and answer a node of 1.2 that has forwarded one.
//
// Each carried read is an encoded Operation: a transaction or a script. Every replica runs them. If
// they exceed a limit, or a script writes, the shard refuses the whole entry with kRetry.
//
// Threads: any.
#ifndef SESHAT_KV_CARRIED_READS_HPP
#define SESHAT_KV_CARRIED_READS_HPP

#include <cstddef>
#include <cstdint>
#include <string>

#include "seshat/base/bytes.hpp"
#include "seshat/cluster/replica_io.hpp"

namespace seshat::carried_reads {

// Limits on the reply of one read, and of all reads in an entry. They decide what an entry does, so
// they can change only with the cluster's version.
inline constexpr std::size_t kMaxReplyBytes = 512 << 10;
inline constexpr std::size_t kMaxTotalReplyBytes = 1 << 20;

// Appends the outcome of one read to Outcome::carried_replies: the reply and the called commands,
// each after its size in four bytes.
inline void append_outcome(std::string& carried_replies, const Outcome& outcome) {
  for (const std::string* text : {&outcome.reply, &outcome.called_commands}) {
    append_big_endian(carried_replies, text->size(), 4);
    carried_replies += *text;
  }
}

// Appends how many keys the reads have found and missed, in four bytes each. They follow the last
// outcome.
inline void append_lookup_counts(std::string& carried_replies, std::uint64_t hits,
                                 std::uint64_t misses) {
  append_big_endian(carried_replies, hits, 4);
  append_big_endian(carried_replies, misses, 4);
}

}  // namespace seshat::carried_reads

#endif  // SESHAT_KV_CARRIED_READS_HPP
