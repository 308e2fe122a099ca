// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/budgets/event_streams.hpp - appends keyspace events to the stream of their database.
//
//   a key expires ──> XADD events * event expired key session:7      in the same log entry
//
// So the stream has each event exactly once. An event is lost only if the stream is full before a
// consumer group has acknowledged it, or if its key holds something else. Both are counted.
//
// Threads: the thread that applies entries.
#ifndef SESHAT_ADD_ONS_BUDGETS_EVENT_STREAMS_HPP
#define SESHAT_ADD_ONS_BUDGETS_EVENT_STREAMS_HPP

#include <algorithm>
#include <array>
#include <cstdint>
#include <optional>
#include <span>
#include <string_view>
#include <vector>

#include "seshat/add_ons/types/consumer_groups.hpp"
#include "seshat/add_ons/types/stream_feed.hpp"
#include "seshat/collections/stream.hpp"
#include "seshat/kv/keyspace.hpp"

namespace seshat::budgets {

namespace event_stream_detail {

using collections::Stream;
using collections::StreamId;

// Returns how many of the oldest `count` entries the slowest consumer group still needs.
inline std::uint64_t count_needed_entries(Stream& stream, std::uint64_t count) {
  std::vector<std::string> names;
  collections::visit_consumer_group_names(stream, [&](std::string_view name) {
    names.emplace_back(name);
    return true;
  });
  const StreamId first_id = stream.first_entry_id();
  StreamId last_id;
  stream.visit({count - 1, 1}, collections::Direction::kForward,
               [&](const StreamId& id, std::string_view) {
                 last_id = id;
                 return false;
               });
  std::uint64_t max_needed_count = 0;
  for (const std::string& name : names) {
    collections::ConsumerGroup group(stream, name);
    std::uint64_t needed_count =
        count - std::min(count, stream.range_between({}, group.last_delivered_id()).count);
    group.visit_pending_entries(first_id, last_id, {}, [&](const StreamId&, const auto&) {
      return ++needed_count < count;
    });
    max_needed_count = std::max(max_needed_count, std::min(needed_count, count));
  }
  return max_needed_count;
}

// Removes the oldest entries in blocks, as MAXLEN ~ does. Returns how many events are lost.
inline std::uint64_t trim(Stream& stream, std::uint64_t max_length, const StreamFeed& feed) {
  if (stream.length() < max_length + std::min(max_length, Stream::kEntriesPerTrimBlock)) return 0;
  const std::uint64_t excess_count = stream.length() - max_length;
  const std::uint64_t lost_count = count_needed_entries(stream, excess_count);
  stream.erase_oldest(excess_count);
  feed.add_trim(stream);
  return lost_count;
}

// Appends `events`, which belong to the selected database. Returns how many events are lost.
inline std::uint64_t append(Keyspace& keyspace, const EventStream& settings,
                            std::span<const KeyEvent* const> events) {
  const StoredValue* value = keyspace.get(settings.key);
  if (value != nullptr && value->type != ValueType::kStream) return events.size();
  const auto expires_at_ms = value != nullptr ? value->expires_at_ms : std::nullopt;
  Stream stream(keyspace.rows(), value != nullptr ? value->data : "",
                [&] { return keyspace.new_collection_id(settings.key); });
  const StreamFeed feed{keyspace, settings.key};
  std::uint64_t lost_count = 0;
  for (const KeyEvent* event : events) {
    if (const std::optional<StreamId> next_id = next_stream_id(stream.metadata().last_id)) {
      const StreamId id = std::max(*next_id, StreamId{keyspace.now_ms(), 0});
      const std::array<std::string_view, 4> fields{"event", event->name, "key", event->key};
      stream.append(id, fields);
      feed.add_entry(id, fields);
    } else {
      ++lost_count;
    }
  }
  lost_count += trim(stream, settings.max_length, feed);
  const std::string encoded_stream = stream.encoded();
  if (stream.failed()) keyspace.mark_read_failed();
  keyspace.set_event_names_for_command(std::array<std::string_view, 1>{"xadd"});
  keyspace.put(settings.key, encoded_stream, expires_at_ms, ValueType::kStream);
  return lost_count;
}

}  // namespace event_stream_detail

// Implements AddOn::append_to_event_streams.
inline void append_to_event_streams(Keyspace& keyspace, const std::vector<KeyEvent>& events) {
  for (EventStream& settings : keyspace.rules().event_streams) {
    std::vector<const KeyEvent*> own_events;
    for (const KeyEvent& event : events) {
      if (event.database == settings.database) own_events.push_back(&event);
    }
    if (own_events.empty()) continue;
    keyspace.select(settings.database);
    settings.lost_event_count += event_stream_detail::append(keyspace, settings, own_events);
  }
}

}  // namespace seshat::budgets

#endif  // SESHAT_ADD_ONS_BUDGETS_EVENT_STREAMS_HPP
