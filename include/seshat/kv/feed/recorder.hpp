// SPDX-License-Identifier: Apache-2.0
// seshat/kv/feed/recorder.hpp - collects the commands of a log entry, and appends them to the feed.
//
//   Keyspace ── add() ──> FeedRecorder ── end_entry() ──> the pages of format/feed.hpp
//
// A copy runs these commands later, and none of its keys expire by themselves. So a command must
// not depend on the time, on chance or on rounding. Redis 7.4 and Valkey 9 must both have it.
//
// The bytes are part of the replicated state. So a change of any rule needs a new cluster version.
//
// Threads: the thread that applies entries.
#ifndef SESHAT_KV_FEED_RECORDER_HPP
#define SESHAT_KV_FEED_RECORDER_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <initializer_list>
#include <span>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/base/ordered_map.hpp"
#include "seshat/format/feed.hpp"
#include "seshat/resp.hpp"

namespace seshat {

// What a write command adds to the feed.
enum FeedRule : std::uint8_t {
  // The whole new value of each key that it has changed. This is right for every command, but
  // costly for a small change of a large value. For a stream, readers must copy all keys again.
  kFeedResult,
  kFeedExpiry,     // only the new expiry time of each key
  kFeedCommand,    // the command itself, if it has changed something
  kFeedByHandler,  // what its function passes to Keyspace::add_to_feed(), or the commands it calls
};

class FeedRecorder {
 public:
  using Words = std::span<const std::string_view>;

  // The rule of the command that runs now, and whether it has changed anything.
  FeedRule rule = kFeedResult;
  bool has_change = false;

  // Adds a command that consists of `words` and `more_words`.
  void add(std::uint32_t database, std::initializer_list<std::string_view> words,
           Words more_words = {}) {
    select(database);
    resp::Writer out(commands_, resp::Protocol::kResp2);
    out.array(words.size() + more_words.size());
    for (const std::string_view word : words) out.bulk(word);
    for (const std::string_view word : more_words) out.bulk(word);
    ++command_count_;
  }
  // Adds one of the notes that format/feed.hpp lists.
  void add_note(std::string_view text) { add(database_, {"PING", text}); }
  // Reports a change that no command describes. All readers must then copy the keys again.
  void add_gap() { has_gap_ = true; }
  [[nodiscard]] std::size_t size_bytes() const { return commands_.size(); }

  // What the end of a log entry does, besides appending its commands.
  enum class Upkeep : std::uint8_t {
    kNone,
    kTick,           // adds the time, and removes pages after the limit was lowered
    kTickOnLowDisk,  // also gives most of the feed's space back
  };
  // Appends the commands to `feed`, and removes old pages. Returns false after a read error.
  [[nodiscard]] bool end_entry(Batch& rows, Feed& feed, std::uint64_t now_ms, Upkeep upkeep) {
    const std::uint64_t old_end_offset = feed.end_offset;
    if (has_gap_) ++feed.id;
    const bool is_tick_due = upkeep != Upkeep::kNone && now_ms >= feed.time_ms + kMinTickIntervalMs;
    if (feed.is_on() && (command_count_ != 0 || is_tick_due) &&
        !append(rows, feed, take_bytes(std::exchange(feed.time_ms, now_ms), now_ms)))
      return false;
    const std::uint64_t new_page_count = (feed.end_offset - old_end_offset) / Feed::kPageBytes + 1;
    trim(rows, feed, upkeep == Upkeep::kTickOnLowDisk ? Feed::kMinBytes : feed.max_bytes,
         upkeep == Upkeep::kNone ? new_page_count : kMaxPagesTrimmedByTick);
    return true;
  }

 private:
  static constexpr std::uint64_t kMinTickIntervalMs = 500;
  static constexpr std::uint64_t kMaxPagesTrimmedByTick = 1024;

  void select(std::uint32_t database) {
    if (std::exchange(database_, database) != database)
      resp::append_command(commands_, {"SELECT", std::to_string(database)});
  }
  [[nodiscard]] std::string take_bytes(std::uint64_t previous_time_ms, std::uint64_t now_ms) {
    std::string prefix;
    if (now_ms != previous_time_ms) resp::append_command(prefix, {"PING", std::to_string(now_ms)});
    if (command_count_ > 1) {
      resp::append_command(prefix, {"MULTI"});
      resp::append_command(commands_, {"EXEC"});
    }
    select(0);
    return std::move(commands_.insert(0, prefix));
  }
  [[nodiscard]] static bool append(Batch& rows, Feed& feed, std::string_view bytes) {
    for (std::string page; !bytes.empty(); page.clear()) {
      const std::string row_key = Feed::row_key(feed.end_offset);
      const std::size_t used_bytes = feed.end_offset % Feed::kPageBytes;
      if (used_bytes != 0 && rows.get(row_key, page) != Lookup::kFound) return false;
      const std::string_view part = bytes.substr(0, Feed::kPageBytes - used_bytes);
      rows.put(row_key, page.append(part));
      feed.end_offset += part.size();
      bytes.remove_prefix(part.size());
    }
    return true;
  }
  static void trim(Batch& rows, Feed& feed, std::uint64_t kept_bytes, std::uint64_t max_pages) {
    for (; max_pages != 0 && feed.has_page_beyond(kept_bytes); --max_pages) {
      rows.erase(Feed::row_key(feed.first_offset));
      feed.first_offset += Feed::kPageBytes;
    }
    if (!feed.is_on() && !feed.has_page_beyond(0)) feed = {};
  }

  std::string commands_;
  std::size_t command_count_ = 0;  // without SELECT
  std::uint32_t database_ = 0;     // that `commands_` leave selected
  bool has_gap_ = false;
};

}  // namespace seshat

#endif  // SESHAT_KV_FEED_RECORDER_HPP
