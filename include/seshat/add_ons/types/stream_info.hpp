// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/stream_info.hpp - XPENDING and XINFO: inspect streams and consumer groups.
//
// Replies and errors are those of Redis 7.4. Idle times are computed with the clock of the node
// that answers.
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_TYPES_STREAM_INFO_HPP
#define SESHAT_ADD_ONS_TYPES_STREAM_INFO_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/add_ons/types/consumer_groups.hpp"
#include "seshat/add_ons/types/stream.hpp"
#include "seshat/add_ons/types/stream_group.hpp"
#include "seshat/collections/stream.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/collection_calls.hpp"

namespace seshat::stream_group_commands {

// ---- XPENDING -----------------------------------------------------------------------------------

// The arguments of XPENDING after the group name.
struct XpendingQuery {
  std::uint64_t min_idle_ms = 0;
  StreamId first_id = {};
  StreamId last_id = {};
  std::uint64_t max_entries = 0;
  std::optional<std::string_view> consumer_name = {};
};

// Parses the extended form of XPENDING. On failure, writes an error reply and returns nullopt.
inline std::optional<XpendingQuery> parse_xpending_query(Args args, resp::Writer& reply) {
  const auto fail_with_syntax_error = [&reply] {
    reply.error(arguments::kSyntaxError);
    return std::nullopt;
  };
  if (args.size() < 6 || args.size() > 9) return fail_with_syntax_error();
  XpendingQuery query;
  std::size_t start_id_arg_index = 3;
  if (equals_ignoring_case(args[3], "idle")) {
    const auto min_idle_ms = arguments::parse_integer_or_reply(reply, args[4]);
    if (!min_idle_ms) return std::nullopt;
    if (args.size() < 8) return fail_with_syntax_error();
    query.min_idle_ms = static_cast<std::uint64_t>(std::max<std::int64_t>(*min_idle_ms, 0));
    start_id_arg_index = 5;
  }
  const auto count = arguments::parse_integer_or_reply(reply, args[start_id_arg_index + 2]);
  if (!count) return std::nullopt;
  query.max_entries = static_cast<std::uint64_t>(std::max<std::int64_t>(*count, 0));
  const auto first_id = stream_arguments::parse_range_bound(reply, args[start_id_arg_index],
                                                            stream_arguments::RangeSide::kFirst);
  if (!first_id) return std::nullopt;
  const auto last_id = stream_arguments::parse_range_bound(reply, args[start_id_arg_index + 1],
                                                           stream_arguments::RangeSide::kLast);
  if (!last_id) return std::nullopt;
  query.first_id = *first_id;
  query.last_id = *last_id;
  if (start_id_arg_index + 3 < args.size()) query.consumer_name = args[start_id_arg_index + 3];
  return query;
}

// Translates consumer numbers to names. Caches the most recent name, because consecutive pending
// entries often have the same consumer.
class ConsumerNameCache {
 public:
  explicit ConsumerNameCache(ConsumerGroup& group) : group_(group) {}
  [[nodiscard]] const std::string& name_of(std::uint32_t consumer_number) {
    if (consumer_number != cached_consumer_number_)
      cached_name_ = group_.consumer_name(consumer_number);
    cached_consumer_number_ = consumer_number;
    return cached_name_;
  }

 private:
  ConsumerGroup& group_;
  std::uint32_t cached_consumer_number_ = 0;  // 0: nothing is cached yet
  std::string cached_name_;
};

// Writes the reply to the summary form of XPENDING.
inline void reply_pending_summary(ConsumerGroup& group, resp::Writer& reply) {
  reply.array(4);
  reply_count(reply, group.pending_count());
  const std::size_t reply_size_before_ids = reply.size();
  for (const Direction direction : {Direction::kForward, Direction::kBackward}) {
    group.visit_pending_entries(
        {}, kMaxStreamId, {},
        [&](const StreamId& id, const PendingEntry&) {
          reply_id(reply, id);
          return false;
        },
        direction);
  }
  if (reply.size() == reply_size_before_ids) {
    reply.null();
    reply.null();
    return reply.null_array();
  }
  ArrayReplyBuffer consumers_reply(reply);
  group.visit_consumers([&](std::string_view name, const collections::Consumer& consumer) {
    const std::uint64_t pending_count = group.pending_count(consumer.number);
    if (pending_count == 0) return true;
    resp::Writer& element_writer = consumers_reply.begin_element();
    element_writer.array(2);
    element_writer.bulk(name);
    element_writer.bulk(std::to_string(pending_count));
    return true;
  });
  consumers_reply.write_to(reply);
}

inline void reply_pending_entries(const ReadCall& call, ConsumerGroup& group,
                                  const XpendingQuery& query, resp::Writer& reply) {
  ConsumerGroup::ConsumerFilter consumer_filter;
  if (query.consumer_name) {
    const auto consumer_state = group.find_consumer(*query.consumer_name);
    if (!consumer_state) return reply.array(0);
    consumer_filter = consumer_state->number;
  }
  const std::uint64_t now_ms = call.expiry_check_times().latest_time_ms();
  ConsumerNameCache consumer_names(group);
  ArrayReplyBuffer entries_reply(reply);
  const auto append_entry = [&](const StreamId& id, const PendingEntry& entry) {
    const std::uint64_t idle_ms = elapsed_ms(entry.delivered_at_ms, now_ms);
    if (idle_ms < query.min_idle_ms) return true;
    resp::Writer& element_writer = entries_reply.begin_element();
    element_writer.array(4);
    reply_id(element_writer, id);
    element_writer.bulk(consumer_names.name_of(entry.consumer_number));
    reply_count(element_writer, idle_ms);
    reply_count(element_writer, entry.delivery_count);
    return entries_reply.count() < query.max_entries &&
           entries_reply.size_bytes() <= call.budget.max_memory_bytes;
  };
  if (query.max_entries > 0)
    group.visit_pending_entries(query.first_id, query.last_id, consumer_filter, append_entry);
  entries_reply.write_to(reply);
}

inline Lookup xpending(const ReadCall& call, resp::Writer& reply) {
  const bool is_summary_form = call.args.size() == 3;
  std::optional<XpendingQuery> query;
  if (!is_summary_form) query = parse_xpending_query(call.args, reply);
  if (!is_summary_form && !query) return Lookup::kFound;
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    Stream* stream = reader.open<ValueType::kStream>(call.args[1]);
    std::optional<ConsumerGroup> group;
    if (stream != nullptr) group.emplace(*stream, call.args[2]);
    if (!group || !group->exists()) {
      return reply.error(missing_key_or_group_error(call.args[1], call.args[2]));
    }
    query ? reply_pending_entries(call, *group, *query, reply)
          : reply_pending_summary(*group, reply);
  });
}

// ---- XINFO --------------------------------------------------------------------------------------

inline void reply_count_or_null(resp::Writer& reply, const std::optional<std::uint64_t>& count) {
  count ? reply_count(reply, *count) : reply.null();
}

// Replies with the number of entries not yet delivered to the group, or null if that number is
// unknown.
inline void reply_group_lag(Stream& stream, const ConsumerGroup& group, ClusterVersion version,
                            resp::Writer& reply) {
  const std::uint64_t entries_added = stream.metadata().entries_added;
  if (entries_added == 0) return reply.integer(0);
  ConsumerGroup::EntriesRead entries_read = group.entries_read();
  // ENTRIESREAD accepts any number, but the lag must not be negative.
  if (entries_read > entries_added && version >= ClusterVersion::k2_0) entries_read.reset();
  if (!entries_read || stream.has_deletions_at_or_after(group.last_delivered_id()))
    entries_read = stream.entries_added_up_to(group.last_delivered_id());
  if (!entries_read) return reply.null();
  reply.integer(static_cast<std::int64_t>(entries_added - *entries_read));
}

// Writes the fields that XINFO STREAM and XINFO STREAM FULL have in common. The radix-tree fields
// only estimate what Redis would report, because Seshat has no radix tree.
inline void describe_stream_metadata(Stream& stream, resp::Writer& reply) {
  const Stream::Metadata& metadata = stream.metadata();
  const std::uint64_t radix_tree_key_count =
      (metadata.length + Stream::kEntriesPerTrimBlock - 1) / Stream::kEntriesPerTrimBlock;
  reply.field("length", metadata.length);
  reply.field("radix-tree-keys", radix_tree_key_count);
  reply.field("radix-tree-nodes", radix_tree_key_count + 1);
  reply.bulk("last-generated-id");
  reply_id(reply, metadata.last_id);
  reply.bulk("max-deleted-entry-id");
  reply_id(reply, metadata.max_deleted_id);
  reply.field("entries-added", metadata.entries_added);
  reply.bulk("recorded-first-entry-id");
  reply_id(reply, stream.first_entry_id());
}

inline void describe_stream_summary(Stream& stream, resp::Writer& reply) {
  reply.map(10);
  describe_stream_metadata(stream, reply);
  reply.field("groups", consumer_group_count(stream));
  for (const bool is_first : {true, false}) {
    reply.bulk(is_first ? "first-entry" : "last-entry");
    const std::size_t reply_size_before_entry = reply.size();
    const Stream::Range single_entry_range{is_first ? 0 : stream.length() - 1,
                                           stream.length() > 0 ? 1U : 0U};
    stream.visit(single_entry_range, Direction::kForward,
                 [&](const StreamId& id, std::string_view encoded_fields) {
                   reply_entry(reply, id, encoded_fields);
                   return false;
                 });
    if (reply.size() == reply_size_before_entry) reply.null();
  }
}

// Writes the "pel-count" and "pending" fields of XINFO STREAM FULL for a group or one consumer.
// Lists up to `max_entries` entries, or all if `max_entries` is 0.
inline void describe_pending_entries(CollectionReader& reader, ConsumerGroup& group,
                                     ConsumerGroup::ConsumerFilter consumer_filter,
                                     std::uint64_t max_entries, resp::Writer& reply) {
  reply.field("pel-count", group.pending_count(consumer_filter));
  reply.bulk("pending");
  ConsumerNameCache consumer_names(group);
  ArrayReplyBuffer entries_reply(reply);
  group.visit_pending_entries(
      {}, kMaxStreamId, consumer_filter, [&](const StreamId& id, const PendingEntry& entry) {
        resp::Writer& element_writer = entries_reply.begin_element();
        element_writer.array(consumer_filter ? 3 : 4);
        reply_id(element_writer, id);
        if (!consumer_filter) element_writer.bulk(consumer_names.name_of(entry.consumer_number));
        reply_count(element_writer, entry.delivered_at_ms);
        reply_count(element_writer, entry.delivery_count);
        return entries_reply.count() != max_entries && reader.charge_buffered_element(0);
      });
  entries_reply.write_to(reply);
}

// Writes a consumer group's XINFO fields "last-delivered-id", "entries-read" and "lag".
inline void describe_group_progress(Stream& stream, ConsumerGroup& group, ClusterVersion version,
                                    resp::Writer& reply) {
  reply.bulk("last-delivered-id");
  reply_id(reply, group.last_delivered_id());
  reply.bulk("entries-read");
  reply_count_or_null(reply, group.entries_read());
  reply.bulk("lag");
  reply_group_lag(stream, group, version, reply);
}

inline void describe_group(CollectionReader& reader, Stream& stream, std::string_view group_name,
                           std::uint64_t max_entries, resp::Writer& reply) {
  ConsumerGroup group(stream, group_name);
  reply.map(7);
  reply.field("name", group_name);
  describe_group_progress(stream, group, reader.cluster_version(), reply);
  describe_pending_entries(reader, group, {}, max_entries, reply);
  reply.bulk("consumers");
  ArrayReplyBuffer consumers_reply(reply);
  group.visit_consumers(
      [&](std::string_view consumer_name, const collections::Consumer& consumer_state) {
        resp::Writer& element_writer = consumers_reply.begin_element();
        element_writer.map(5);
        element_writer.field("name", consumer_name);
        element_writer.field("seen-time", consumer_state.seen_at_ms);
        element_writer.field("active-time",
                             consumer_state.active_at_ms == 0
                                 ? -1
                                 : static_cast<std::int64_t>(consumer_state.active_at_ms));
        describe_pending_entries(reader, group, consumer_state.number, max_entries, element_writer);
        return reader.is_within_memory_limit();
      });
  consumers_reply.write_to(reply);
}

inline void describe_stream_full(CollectionReader& reader, Stream& stream,
                                 std::uint64_t max_entries, resp::Writer& reply) {
  reply.map(9);
  describe_stream_metadata(stream, reply);
  reply.bulk("entries");
  const std::uint64_t entry_count =
      max_entries == 0 ? stream.length() : std::min(stream.length(), max_entries);
  stream_commands::reply_entries(reply, stream, {0, entry_count}, Direction::kForward, reader);
  reply.bulk("groups");
  reply.array(static_cast<std::size_t>(consumer_group_count(stream)));
  visit_consumer_group_names(stream, [&](std::string_view group_name) {
    describe_group(reader, stream, group_name, max_entries, reply);
    return reader.is_within_memory_limit();
  });
}

// Parses `XINFO STREAM key FULL [COUNT count]` and returns the count.
// On failure, writes an error reply and returns nullopt.
inline std::optional<std::uint64_t> parse_xinfo_full_count(Args args, resp::Writer& reply) {
  constexpr std::uint64_t kDefaultCount = 10;
  const bool has_count = args.size() == 6 && equals_ignoring_case(args[4], "count");
  if (!equals_ignoring_case(args[3], "full") || (args.size() != 4 && !has_count)) {
    reply.error(subcommand_syntax_error("XINFO", args[1]));
    return std::nullopt;
  }
  if (!has_count) return kDefaultCount;
  const auto count = arguments::parse_integer_or_reply(reply, args[5]);
  if (!count) return std::nullopt;
  return *count < 0 ? kDefaultCount : static_cast<std::uint64_t>(*count);
}

// Implements XINFO STREAM. As in Redis, a missing key is reported before invalid options.
inline Lookup xinfo_stream(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    Stream* stream = reader.open<ValueType::kStream>(call.args[2]);
    if (stream == nullptr) return reply.error("ERR no such key");
    if (call.args.size() == 3) return describe_stream_summary(*stream, reply);
    if (const auto count = parse_xinfo_full_count(call.args, reply)) {
      describe_stream_full(reader, *stream, *count, reply);
    }
  });
}

inline Lookup xinfo_groups(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    Stream* stream = reader.open<ValueType::kStream>(call.args[2]);
    if (stream == nullptr) return reply.error("ERR no such key");
    reply.array(static_cast<std::size_t>(consumer_group_count(*stream)));
    visit_consumer_group_names(*stream, [&](std::string_view group_name) {
      ConsumerGroup group(*stream, group_name);
      reply.map(6);
      reply.field("name", group_name);
      reply.field("consumers", group.consumer_count());
      reply.field("pending", group.pending_count());
      describe_group_progress(*stream, group, call.cluster_version, reply);
      return reader.is_within_memory_limit();
    });
  });
}

inline Lookup xinfo_consumers(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    Stream* stream = reader.open<ValueType::kStream>(call.args[2]);
    if (stream == nullptr) return reply.error("ERR no such key");
    ConsumerGroup group(*stream, call.args[3]);
    if (!group.exists()) return reply.error(missing_group_error(call.args[3], call.args[2]));
    const std::uint64_t now_ms = call.expiry_check_times().latest_time_ms();
    reply.array(static_cast<std::size_t>(group.consumer_count()));
    group.visit_consumers([&](std::string_view name, const collections::Consumer& consumer) {
      reply.map(4);
      reply.field("name", name);
      reply.field("pending", group.pending_count(consumer.number));
      reply.field("idle", elapsed_ms(consumer.seen_at_ms, now_ms));
      reply.bulk("inactive");
      consumer.active_at_ms == 0 ? reply.integer(-1)
                                 : reply_count(reply, elapsed_ms(consumer.active_at_ms, now_ms));
      return reader.is_within_memory_limit();
    });
  });
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kXinfoSubcommands = with_default_docs_group("stream", std::to_array<Command>({
    {.name = "xinfo|consumers", .read = &xinfo_consumers, .arity = 4,
     .flags = kReadOnly | kReturnsValues, .keys = {2, 2, 1, "RO access"}, .since = "5.0.0",
     .complexity = "O(N) where N is the number of consumers",
     .summary = "Lists the consumers of a consumer group", .syntax = "key groupname"},
    {.name = "xinfo|groups", .read = &xinfo_groups, .arity = 3, .flags = kReadOnly | kReturnsValues,
     .keys = {2, 2, 1, "RO access"}, .since = "5.0.0",
     .complexity = "O(N) where N is the number of groups",
     .summary = "Lists the consumer groups of a stream", .syntax = "key"},
    {.name = "xinfo|stream", .read = &xinfo_stream, .arity = -3,
     .flags = kReadOnly | kReturnsValues, .keys = {2, 2, 1, "RO access"}, .since = "5.0.0",
     .complexity = "O(1), with FULL O(N) where N is the number of elements returned",
     .summary = "Describes a stream", .syntax = "key [full: FULL [COUNT count]]"},
}));

inline constexpr auto kStreamInfoCommands = with_default_docs_group("stream", std::to_array<Command>({
    {.name = "xinfo", .arity = -2, .since = "5.0.0", .complexity = "Depends on subcommand.",
     .summary = "A container for commands that describe streams", .subcommands = kXinfoSubcommands},
    {.name = "xpending", .read = &xpending, .arity = -3, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "5.0.0",
     .complexity = "O(N) where N is the number of entries looked at, or of consumers",
     .summary = "Lists entries that a consumer group was given and has not acknowledged",
     .syntax = "key group [filters: [IDLE@6.2.0 min-idle-time=integer] start=string end=string "
         "count [consumer]]", .resp2_conversion = Resp2Conversion::kEndsWithNullArray},
}));
// clang-format on

}  // namespace seshat::stream_group_commands

#endif  // SESHAT_ADD_ONS_TYPES_STREAM_INFO_HPP
