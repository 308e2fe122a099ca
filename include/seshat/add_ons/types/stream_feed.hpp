// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/stream_feed.hpp - describes the changes of a stream in the feed.
//
// Ids, delivery times and trimming depend on the time, or on how a server stores its entries. So the
// feed has their results. Each function does nothing while the feed is off.
//
// Threads: the thread that applies entries.
#ifndef SESHAT_ADD_ONS_TYPES_STREAM_FEED_HPP
#define SESHAT_ADD_ONS_TYPES_STREAM_FEED_HPP

#include <algorithm>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/types/consumer_groups.hpp"
#include "seshat/collections/stream.hpp"
#include "seshat/kv/keyspace.hpp"

namespace seshat {

struct StreamFeed {
  using ConsumerGroup = collections::ConsumerGroup;
  using Stream = collections::Stream;
  using StreamId = collections::StreamId;

  Keyspace& keyspace;
  std::string_view key;

  void add_entry(const StreamId& id, std::span<const std::string_view> fields) const {
    if (is_on()) keyspace.add_to_feed({"XADD", key, format_stream_id(id)}, fields);
  }
  void add_deletion(const StreamId& id) const {
    if (is_on()) keyspace.add_to_feed({"XDEL", key, format_stream_id(id)});
  }
  // Call it after the oldest entries were removed. If a trim has skipped entries that are pending,
  // pass the removed `ids`.
  void add_trim(Stream& stream, std::span<const StreamId> ids = {}) const {
    if (!is_on()) return;
    const auto first_gap = ids.empty() || stream.length() == 0
                               ? ids.end()
                               : std::ranges::upper_bound(ids, stream.first_entry_id());
    std::for_each(first_gap, ids.end(), [this](const StreamId& id) { add_deletion(id); });
    keyspace.add_to_feed({"XTRIM", key, "MAXLEN", std::to_string(stream.length())});
    if (first_gap == ids.end()) return;
    // Undo XDEL's change of the highest deleted id. No command can set it back to 0-0.
    const Stream::Metadata& metadata = stream.metadata();
    keyspace.add_to_feed({"XSETID", key, format_stream_id(metadata.last_id), "MAXDELETEDID",
                          format_stream_id(std::max(metadata.max_deleted_id, StreamId{0, 1}))});
  }

  // Adds how far `group` has read.
  void add_position(const ConsumerGroup& group) const {
    if (!is_on()) return;
    keyspace.add_to_feed({"XGROUP", "SETID", key, group.name(),
                          format_stream_id(group.last_delivered_id()), "ENTRIESREAD",
                          group.entries_read() ? std::to_string(*group.entries_read()) : "-1"});
  }
  // Adds that the entries `ids`, which the stream must still have, are pending for `consumer`.
  void add_delivery(const ConsumerGroup& group, std::string_view consumer,
                    std::span<const StreamId> ids, const collections::PendingEntry& entry) const {
    constexpr std::size_t kMaxIdsPerCommand = 1000;
    for (std::size_t first = 0; is_on() && first < ids.size(); first += kMaxIdsPerCommand) {
      std::vector<std::string> words;
      for (const StreamId& id : ids.subspan(first, std::min(kMaxIdsPerCommand, ids.size() - first)))
        words.push_back(format_stream_id(id));
      words.insert(words.end(),
                   {"TIME", std::to_string(entry.delivered_at_ms), "RETRYCOUNT",
                    std::to_string(std::min<std::uint64_t>(entry.delivery_count, INT64_MAX)),
                    "FORCE", "JUSTID"});
      keyspace.add_to_feed({"XCLAIM", key, group.name(), consumer, "0"},
                           std::vector<std::string_view>(words.begin(), words.end()));
    }
  }
  // Acknowledges an entry, as ConsumerGroup::acknowledge() does, and adds that.
  bool acknowledge(ConsumerGroup& group, const StreamId& id) const {
    if (!group.acknowledge(id)) return false;
    if (is_on()) keyspace.add_to_feed({"XACK", key, group.name(), format_stream_id(id)});
    return true;
  }

 private:
  [[nodiscard]] bool is_on() const { return keyspace.feed() != nullptr; }
};

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_TYPES_STREAM_FEED_HPP
