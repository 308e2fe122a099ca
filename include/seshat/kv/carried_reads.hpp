// SPDX-License-Identifier: Apache-2.0
// seshat/kv/carried_reads.hpp - reads that run between two writes of a pipeline.
//
//   SET a 1; GET b; SET c 2   ──>   entry 7: SET a 1     entry 8: (GET b) SET c 2
//
// GET can't run before entry 7 is applied, and must not see entry 8. So entry 8 carries it, and both
// entries share a sync. Each carried read is an encoded Operation: a transaction or a script.
//
// Every replica runs the reads. If they exceed a limit, or a script writes, the shard refuses the
// whole entry with kRetry. The client's node then runs the requests one by one.
//
// Threads: any.
#ifndef SESHAT_KV_CARRIED_READS_HPP
#define SESHAT_KV_CARRIED_READS_HPP

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/bytes.hpp"
#include "seshat/cluster/replica_io.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv/transaction.hpp"

namespace seshat::carried_reads {

// Limits on the size of a read that is carried, and of the write that carries it.
inline constexpr std::size_t kMaxRequestBytes = 8 << 10;
inline constexpr std::size_t kMaxWriteBytes = 256 << 10;
// Limits on the reply of one read, and of all reads in an entry. They decide what an entry does, so
// they can change only with the cluster's version.
inline constexpr std::size_t kMaxReplyBytes = 512 << 10;
inline constexpr std::size_t kMaxTotalReplyBytes = 1 << 20;

[[nodiscard]] inline std::string encode_command(std::uint32_t database,
                                                const TransactionQueue::Words& words) {
  std::vector<std::string> number_texts;
  return codec::encode(
      Operation{.type = OperationType::kTransaction,
                .arguments = encode_transaction({}, {{database, &words}}, number_texts),
                .max_transaction_size_bytes = kMaxReplyBytes});
}

// Appends the outcome of one read to Outcome::carried_replies: the reply and the called commands,
// each after its size in four bytes.
inline void append_outcome(std::string& carried_replies, const Outcome& outcome) {
  for (const std::string* text : {&outcome.reply, &outcome.called_commands}) {
    append_big_endian(carried_replies, text->size(), 4);
    carried_replies += *text;
  }
}

// Removes the first outcome from `carried_replies`. Returns nullopt if it is missing or damaged.
[[nodiscard]] inline std::optional<Outcome> take_outcome(std::string_view& carried_replies) {
  Outcome outcome{Outcome::Kind::kReply};
  for (std::string* text : {&outcome.reply, &outcome.called_commands}) {
    const std::uint64_t size = read_big_endian(carried_replies.substr(0, 4));
    if (carried_replies.size() < 4 + size) return std::nullopt;
    *text = carried_replies.substr(4, size);
    carried_replies.remove_prefix(4 + size);
  }
  return outcome;
}

// Appends how many keys the reads have found and missed, in four bytes each. They follow the last
// outcome.
inline void append_lookup_counts(std::string& carried_replies, std::uint64_t hits,
                                 std::uint64_t misses) {
  append_big_endian(carried_replies, hits, 4);
  append_big_endian(carried_replies, misses, 4);
}

// Adds these counts to `hits` and `misses`. `rest` is what take_outcome() has left.
inline void add_lookup_counts(std::string_view rest, std::uint64_t& hits, std::uint64_t& misses) {
  if (rest.size() != 8) return;
  hits += read_big_endian(rest.substr(0, 4));
  misses += read_big_endian(rest.substr(4));
}

}  // namespace seshat::carried_reads

#endif  // SESHAT_KV_CARRIED_READS_HPP
