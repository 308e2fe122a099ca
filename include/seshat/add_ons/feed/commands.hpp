// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/feed/commands.hpp - SESHAT.FEED. SET and DEL run in all shards, like FLUSHALL.
//
// Threads: reads run on any thread; writes run where log entries are applied.
#ifndef SESHAT_ADD_ONS_FEED_COMMANDS_HPP
#define SESHAT_ADD_ONS_FEED_COMMANDS_HPP

#include <array>
#include <cstdint>
#include <optional>

#include "seshat/config/client_limits.hpp"
#include "seshat/kv/command.hpp"

namespace seshat::feed {

inline void set_limit(WriteCall& call) {
  const std::optional<std::uint64_t> max_bytes = parse_memory_size(call.args[2]);
  if (!max_bytes || *max_bytes < Feed::kMinBytes || *max_bytes > std::uint64_t{1} << 50)
    return call.reply.error(
        "ERR the size must be a whole number with mb or gb, such as 500mb, and at least 1mb");
  if (call.is_validation_only()) return;
  call.keyspace->set_feed_limit(*max_bytes);
  call.reply.simple_string("OK");
}

inline void turn_off(WriteCall& call) {
  if (call.is_validation_only()) return;
  call.keyspace->set_feed_limit(0);
  call.reply.simple_string("OK");
}

// Implements ARCHIVED until-ms has-gap, which SESHAT.ARCHIVE DONE proposes to shard 1.
inline void record_archive(WriteCall& call) {
  if (call.is_validation_only()) return;
  if (Feed& feed = call.keyspace->rules().feed; feed.is_on()) {
    feed.archived_until_ms =
        std::max(feed.archived_until_ms, parse_number<std::uint64_t>(call.args[2]).value_or(0));
    if (call.args[3] == "1") feed.archive_gap_at_ms = feed.time_ms;
  }
  call.reply.simple_string("OK");
}

inline std::string_view refuse_from_clients(const ReplicatedStore& /*store*/, Args /*args*/) {
  return "ERR only the cluster itself runs this command";
}

inline Lookup reply_offset(const ReadCall& call, resp::Writer& reply) {
  AppliedState state;
  const Lookup lookup = read_applied_state(call.rows, call.scratch.encoded_row, state);
  if (lookup != Lookup::kFound && lookup != Lookup::kAbsent) return lookup;
  reply.integer(state.rules.feed.is_on() ? state.rules.feed.end_offset : 0);
  return Lookup::kFound;
}

inline constexpr std::uint32_t kFlags = kAdmin | kNoScript | kNoMulti;
inline constexpr std::uint32_t kWriteFlags = kFlags | kWrite | kAllowedInImport;

// clang-format off
inline constexpr auto kSubcommands = with_default_docs_group("server", std::to_array<Command>({
    {.name = "seshat.feed|archived", .write = &record_archive, .feed = kFeedByHandler, .arity = 4,
     .flags = kWriteFlags, .since = "2.0.0", .complexity = "O(1)",
     .summary = "Internal: records how far the archive has come", .syntax = "until-ms has-gap",
     .find_refusal = &refuse_from_clients, .access_scope = AccessScope::kIndependentKeys,
     .min_cluster_version = ClusterVersion::k2_0},
    {.name = "seshat.feed|del", .write = &turn_off, .feed = kFeedByHandler, .arity = 2,
     .flags = kWriteFlags, .since = "2.0.0", .complexity = "O(1)",
     .summary = "Turns the feed of changes off, and frees its space",
     .access_scope = AccessScope::kEverything, .min_cluster_version = ClusterVersion::k2_0},
    {.name = "seshat.feed|offset", .read = &reply_offset, .arity = 2, .flags = kFlags,
     .since = "2.0.0", .complexity = "O(1)",
     .summary = "Returns the offset at which a replica has all writes so far",
     .access_scope = AccessScope::kEverything, .reply_merge_policy = ReplyMergePolicy::kSum,
     .min_cluster_version = ClusterVersion::k2_0},
    {.name = "seshat.feed|set", .write = &set_limit, .feed = kFeedByHandler, .arity = 3,
     .flags = kWriteFlags, .since = "2.0.0", .complexity = "O(1)",
     .summary = "Makes each shard keep its latest changes for replicas, up to a size such as 1gb",
     .syntax = "size", .access_scope = AccessScope::kEverything,
     .min_cluster_version = ClusterVersion::k2_0},
}));
inline constexpr auto kCommands = std::to_array<Command>({
    {.name = "seshat.feed", .arity = -2, .group = "server", .since = "2.0.0",
     .complexity = "Depends on subcommand.",
     .summary = "A container for commands about the feed of changes", .subcommands = kSubcommands,
     .min_cluster_version = ClusterVersion::k2_0},
});
// clang-format on

}  // namespace seshat::feed

#endif  // SESHAT_ADD_ONS_FEED_COMMANDS_HPP
