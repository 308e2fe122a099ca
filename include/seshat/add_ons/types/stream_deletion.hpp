// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/stream_deletion.hpp - XDELEX and XACKDEL, which delete stream entries.
//
// An option says what happens to an entry that consumer groups still refer to:
//
//   KEEPREF   the entry is deleted, but its id stays pending in the groups, as with XDEL
//   DELREF    the entry is deleted, and its id is removed from every group's pending list
//   ACKED     the entry is deleted only if all groups have read and acknowledged it
//
// Replies and errors are those of Redis 8.2.
//
// Threads: both commands run where log entries are applied.
#ifndef SESHAT_ADD_ONS_TYPES_STREAM_DELETION_HPP
#define SESHAT_ADD_ONS_TYPES_STREAM_DELETION_HPP

#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/types/stream_group.hpp"

namespace seshat::stream_group_commands {

// The parsed arguments of XDELEX or XACKDEL.
struct DeletionArguments {
  std::string reference_policy;  // "KEEPREF", "DELREF" or "ACKED"; empty means KEEPREF
  std::vector<StreamId> ids;
};

// Parses the options and ids of XDELEX or XACKDEL.
// On failure, writes an error reply and returns nullopt.
inline std::optional<DeletionArguments> parse_deletion_arguments(Args args, resp::Writer& reply) {
  const auto fail_with_error = [&](std::string_view error) {
    reply.error(error);
    return std::nullopt;
  };
  DeletionArguments deletion_arguments;
  for (std::size_t i = 0; i < args.size(); ++i) {
    const std::string option_name = to_upper(args[i]);
    if (deletion_arguments.reference_policy.empty() &&
        (option_name == "KEEPREF" || option_name == "DELREF" || option_name == "ACKED")) {
      deletion_arguments.reference_policy = option_name;
      continue;
    }
    if (option_name != "IDS" || ++i == args.size()) return fail_with_error(arguments::kSyntaxError);
    const auto id_count = static_cast<std::size_t>(
        arguments::parse_integer_at_least(reply, args[i], 1,
                                          "ERR Number of IDs must be a positive integer")
            .value_or(0));
    if (id_count == 0) return std::nullopt;
    if (id_count >= args.size() - i)
      return fail_with_error("ERR The `numids` parameter must match the number of arguments");
    const auto ids = stream_arguments::parse_ids_or_reply(reply, args.subspan(i + 1, id_count));
    if (!ids) return std::nullopt;
    deletion_arguments.ids = *ids;
    i += id_count;
  }
  return deletion_arguments;
}

// Implements XACKDEL (if `is_xackdel`) and XDELEX. Replies with one number for each id:
//    1  the entry was deleted
//    2  a consumer group still needs the entry
//   -1  the entry does not exist (XDELEX) or is not pending (XACKDEL)
inline void delete_entries(WriteCall& call, bool is_xackdel) {
  const auto deletion_arguments =
      parse_deletion_arguments(call.args.subspan(is_xackdel ? 3 : 2), call.reply);
  if (!deletion_arguments || call.is_validation_only()) return;
  WritableStream stream(call, call.args[1]);
  if (stream.failed_to_open()) return;
  std::optional<ConsumerGroup> acking_group;
  if (is_xackdel) acking_group.emplace(*stream, call.args[2]);
  const bool deletes_references = deletion_arguments->reference_policy == "DELREF";
  std::vector<ConsumerGroup> groups;
  if (deletes_references || deletion_arguments->reference_policy == "ACKED") {
    visit_consumer_group_names(*stream, [&](std::string_view name) {
      return groups.emplace_back(*stream, name).exists();
    });
  }
  const std::uint64_t old_entry_count = stream->length();
  const std::uint64_t old_stored_record_count = stream->collection().size();
  const StreamFeed feed{*call.keyspace, call.args[1]};
  const auto delete_entry = [&](const StreamId& id) {
    if (stream->failed() ||
        (acking_group && !(acking_group->exists() && feed.acknowledge(*acking_group, id))))
      return -1;
    for (ConsumerGroup& group : groups) {
      if (deletes_references) feed.acknowledge(group, id);
      if (!deletes_references && (id > group.last_delivered_id() || group.find_pending_entry(id)))
        return 2;
    }
    if (!stream->erase(id)) return is_xackdel ? 1 : -1;
    feed.add_deletion(id);
    return 1;
  };
  call.reply.array(deletion_arguments->ids.size());
  for (const StreamId& id : deletion_arguments->ids) call.reply.integer(delete_entry(id));
  if (stream->length() != old_entry_count) call.keyspace->set_write_event_names("xdel");
  if (stream->collection().size() != old_stored_record_count) stream.save();
}

// clang-format off
inline constexpr auto kEntryDeletionCommands = with_default_docs_group("stream", std::to_array<Command>({
    {.name = "xackdel", .write = &bound_write_handler<delete_entries, true>, .feed = kFeedByHandler,
     .arity = -6, .flags = kWrite | kFast, .keys = {1, 1, 1, "RW update delete"}, .since = "8.2.0",
     .complexity = "O(N*M) where N is the number of ids and M the number of groups",
     .summary = "Acknowledges entries and deletes them",
     .syntax = "key group [condition: KEEPREF | DELREF | ACKED] (IDS ids: numids id ...)"},
    {.name = "xdelex", .write = &bound_write_handler<delete_entries, false>, .feed = kFeedByHandler,
     .arity = -5, .flags = kWrite | kFast, .keys = {1, 1, 1, "RW delete"}, .since = "8.2.0",
     .complexity = "O(N*M) where N is the number of ids and M the number of groups",
     .summary = "Deletes entries, with regard to consumer groups",
     .syntax = "key [condition: KEEPREF | DELREF | ACKED] (IDS ids: numids id ...)"},
}));
// clang-format on

}  // namespace seshat::stream_group_commands

#endif  // SESHAT_ADD_ONS_TYPES_STREAM_DELETION_HPP
