// SPDX-License-Identifier: Apache-2.0
// seshat/format/feed.hpp - the feed of a shard: what its log entries did, as plain Redis commands.
//
// The feed is one sequence of bytes, and every replica has the same. Its latest part is stored in
// pages of a fixed size, so readers and writers find a page without a search:
//
//   row key                        row value
//   7d  NN NN NN NN NN NN NN NN    the bytes from offset N * kPageBytes on; the last page is shorter
//
// One log entry adds this, in RESP. It begins and ends in database 0:
//
//   PING 1700000000000     the entry's time, if the last one differs. An idle shard adds only these
//   MULTI                  if there are several commands
//   SELECT 2, commands ...
//   EXEC
//   SELECT 0
//
// Among its commands, an entry may have notes. Each is a PING with a text, which a replica ignores.
// A restore needs them to merge the feeds of several shards (add_ons/feed/merge.hpp):
//
//   commit ID SHARD...      it decides a transaction that also writes to these shards
//   finish ID SHARD OFFSET  it is a part of a transaction that SHARD has decided. The keys were
//                           locked since OFFSET of this feed
//   after SHARD OFFSET      keys arrive from SHARD, whose feed has their changes up to OFFSET
//   moved                   a move has ended
//   outbox BATCH ROW...     it runs these commands of at_commit. One with "-" in front has failed
//   rule COMMAND            it changes a budget or an event stream. COMMAND is in RESP
//
// If all nodes return from old copies of their disks, the feed repeats offsets with other bytes. To
// notice that, each leader begins an *epoch*, and a reader names the newest one that it has heard of:
//
//   offset    0         500       900
//   reader    A ─────── B ─────── ──>      "B, 900": lost, because the feed has no epoch B
//   feed      A ──── C ─────────── ──>     "A, 480": lost, because A ended at 400
//
// Threads: none inside.
#ifndef SESHAT_FORMAT_FEED_HPP
#define SESHAT_FORMAT_FEED_HPP

#include <algorithm>
#include <cstdint>
#include <iterator>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/bytes.hpp"
#include "seshat/base/ordered_map.hpp"
#include "seshat/base/text.hpp"

namespace seshat {

// The part of a feed that one leader has written.
struct FeedEpoch {
  std::uint64_t id = 0;  // random, because terms and times repeat on old disks
  std::uint64_t first_offset = 0;

  friend bool operator==(const FeedEpoch&, const FeedEpoch&) = default;
};

// Exists since cluster version 2.0.
struct Feed {
  static constexpr char kRowPrefix = '\x7d';
  static constexpr std::uint64_t kPageBytes = 4096;
  static constexpr std::uint64_t kMinBytes = 1 << 20;
  // A replication id has 40 digits: for the cluster, for `id`, and for an epoch.
  static constexpr std::size_t kClusterDigits = 18;
  static constexpr std::size_t kEpochDigits = 13;
  static constexpr std::size_t kMaxEpochs = 32;
  // The value of `archived_until_ms` while an archive is wanted, but has no file.
  static constexpr std::uint64_t kNotArchivedYet = 1;

  std::uint64_t max_bytes = 0;  // 0: the feed is off
  // Changes after a gap. A reader must then copy all keys again.
  std::uint64_t id = 0;
  std::uint64_t first_offset = 0;  // of the oldest stored page
  std::uint64_t end_offset = 0;
  std::uint64_t time_ms = 0;  // of the last PING
  // What `seshat backup --feed` has reported. Only shard 1 has these Unix times.
  std::uint64_t archived_until_ms = 0;
  std::uint64_t archive_gap_at_ms = 0;
  std::vector<FeedEpoch> epochs = {};  // the latest ones, oldest first
  std::uint64_t term = 0;              // of the last epoch

  [[nodiscard]] bool is_on() const { return max_bytes != 0; }
  // Returns whether the feed would still have its last `kept_bytes` without its oldest page.
  [[nodiscard]] bool has_page_beyond(std::uint64_t kept_bytes) const {
    return first_offset + (is_on() ? kPageBytes + kept_bytes : 1) <= end_offset;
  }
  void begin_epoch(std::uint64_t new_term, std::uint64_t random_number) {
    term = new_term;
    epochs.push_back({random_number % 10'000'000'000'000, end_offset});  // kEpochDigits
    if (epochs.size() > kMaxEpochs) epochs.erase(epochs.begin());
  }
  [[nodiscard]] std::uint64_t last_epoch() const { return epochs.empty() ? 0 : epochs.back().id; }

  // What the feed can tell a reader, who has the bytes before `offset`.
  enum class Verdict : std::uint8_t {
    kContinues,  // the feed has the next bytes
    kBehind,     // they are gone
    kLost,       // the reader has bytes that the feed has lost, or its epoch is forgotten
  };
  [[nodiscard]] Verdict judge(std::uint64_t epoch, std::uint64_t offset) const {
    const auto found = std::ranges::find(epochs, epoch, &FeedEpoch::id);
    if (found == epochs.end()) return Verdict::kLost;
    const auto next = std::next(found);
    if (offset > (next == epochs.end() ? end_offset : next->first_offset)) return Verdict::kLost;
    return offset >= first_offset ? Verdict::kContinues : Verdict::kBehind;
  }
  // Splits a replication id into its epoch, and the digits before it.
  [[nodiscard]] static std::uint64_t epoch_of(std::string_view replication_id) {
    return parse_number<std::uint64_t>(replication_id.substr(without_epoch(replication_id).size()))
        .value_or(0);
  }
  [[nodiscard]] static std::string_view without_epoch(std::string_view replication_id) {
    return replication_id.substr(0, 40 - kEpochDigits);
  }

  // Returns the key of the page that has the byte at `offset`.
  [[nodiscard]] static std::string row_key(std::uint64_t offset) {
    std::string key(1, kRowPrefix);
    append_big_endian(key, offset / kPageBytes, 8);
    return key;
  }
  // Appends about `size_bytes` from `offset` on to `out`, or fewer at the end. Returns false if
  // those bytes are gone, or can't be read.
  [[nodiscard]] bool read(const OrderedMap& rows, std::uint64_t offset, std::uint64_t size_bytes,
                          std::string& out) const {
    if (offset < first_offset || offset > end_offset) return false;
    const std::uint64_t end = offset + std::min(size_bytes, end_offset - offset);
    for (std::string page; offset < end; offset += page.size() - offset % kPageBytes) {
      if (rows.get(row_key(offset), page) != Lookup::kFound || page.size() <= offset % kPageBytes)
        return false;
      out.append(page, offset % kPageBytes);
    }
    return true;
  }

  friend bool operator==(const Feed&, const Feed&) = default;
};

}  // namespace seshat

#endif  // SESHAT_FORMAT_FEED_HPP
