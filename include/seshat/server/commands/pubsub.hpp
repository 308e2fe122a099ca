// SPDX-License-Identifier: Apache-2.0
// seshat/server/commands/pubsub.hpp - SUBSCRIBE, PUBLISH, PUBSUB and the commands like them.
//
//   SUBSCRIBE a b   ──> Subscriptions ──> a confirmation for each name
//   PUBLISH a text  ──> ServerControl::publish() ──> the subscribers of all nodes
//   PUBSUB NUMSUB a ─┬─> this node:   count_local_subscribers() ─────┬─> reply_subscriber_counts()
//                    └─> other nodes: handle_subscriber_count_rpc() ─┘
//
// Messages never enter the Raft log, so they reach only the clients that are subscribed at that
// time (docs/consistency.md). Replies and errors are those of Redis 7.4. PUBLISH and PUBSUB count
// the subscribers of all nodes for a client whose commands are forwarded. For other clients, they
// count only this node's, as in Redis Cluster.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_COMMANDS_PUBSUB_HPP
#define SESHAT_SERVER_COMMANDS_PUBSUB_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/glob.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/server/control.hpp"
#include "seshat/server/subscriptions.hpp"
#include "seshat/slots.hpp"

namespace seshat::pubsub_commands {

// The number of subscribers of each channel or pattern.
using SubscriberCounts = std::map<std::string, std::uint64_t, std::less<>>;

namespace detail {

// Returns the subscription count for a reply to SUBSCRIBE or UNSUBSCRIBE. Channels and patterns are
// counted together, shard channels separately.
inline std::int64_t subscription_count_for_reply(const Subscriber& subscriber,
                                                 SubscriptionKind kind) {
  const std::size_t count = kind == SubscriptionKind::kShardChannel
                                ? subscriber.subscription_count(SubscriptionKind::kShardChannel)
                                : subscriber.subscription_count(SubscriptionKind::kChannel) +
                                      subscriber.subscription_count(SubscriptionKind::kPattern);
  return static_cast<std::int64_t>(count);
}

// Writes the confirmation of a subscribe or unsubscribe command. `channel_or_pattern` is
// nullopt if the client unsubscribes from everything but has no subscriptions.
inline void write_subscription_reply(const LocalCall& call, SubscriptionKind kind,
                                     std::optional<std::string_view> channel_or_pattern) {
  resp::Writer reply = call.reply();
  reply.push(3);
  reply.bulk(call.command.name);
  channel_or_pattern ? reply.bulk(*channel_or_pattern) : reply.null();
  reply.integer(subscription_count_for_reply(call.session.subscriber, kind));
}

// Returns whether all names hash to the same slot, as Redis Cluster requires within a request.
inline bool are_in_same_slot(Args names) {
  for (const std::string_view name : names) {
    if (slot_of(name) != slot_of(names[0])) return false;
  }
  return true;
}

// Returns an error text if `name` is too long, or is a pattern that would match too slowly.
// Otherwise returns "".
inline std::string_view check_channel_or_pattern(SubscriptionKind kind, std::string_view name) {
  if (name.size() > kMaxChannelNameBytes) return kChannelTooLargeError;
  const bool is_slow_pattern = kind == SubscriptionKind::kPattern && !is_cheap_to_match(name);
  return is_slow_pattern ? "ERR pattern too slow: it may have at most 256 bytes after its first *"
                         : "";
}

inline void subscribe(const LocalCall& call, SubscriptionKind kind) {
  if (!call.session.can_subscribe) {
    return call.reply().error("ERR messages can't be received here; connect to the node instead");
  }
  const Args names = call.args.subspan(1);
  for (const std::string_view name : names) {
    const std::string_view problem = check_channel_or_pattern(kind, name);
    if (!problem.empty()) return call.reply().error(problem);
  }
  if (kind == SubscriptionKind::kShardChannel && !call.session.is_standalone() &&
      !are_in_same_slot(names)) {
    return call.reply().error("CROSSSLOT Keys in request don't hash to the same slot");
  }
  Subscriptions& subscriptions = call.server.subscriptions_for(call.session);
  for (const std::string_view name : names) {
    subscriptions.add(call.session.id, call.session.subscriber, kind, name);
    write_subscription_reply(call, kind, name);
  }
}

inline void unsubscribe(const LocalCall& call, SubscriptionKind kind) {
  Subscriptions& subscriptions = call.server.subscriptions_for(call.session);
  Subscriber& subscriber = call.session.subscriber;
  const auto unsubscribe_from = [&](std::string_view name) {
    subscriptions.remove(call.session.id, subscriber, kind, name);
    write_subscription_reply(call, kind, name);
  };
  for (const std::string_view name : call.args.subspan(1)) unsubscribe_from(name);
  if (call.args.size() > 1) return;
  const std::vector<std::string> names = subscriber.subscribed_names(kind);
  if (names.empty()) return write_subscription_reply(call, kind, std::nullopt);
  for (const std::string& name : names) unsubscribe_from(name);
}

inline void publish(const LocalCall& call, bool is_shard_channel) {
  if (call.args[1].size() > kMaxChannelNameBytes) return call.reply().error(kChannelTooLargeError);
  const std::size_t receiver_count =
      call.server.publish({.channel = call.args[1],
                           .text = call.args[2],
                           .is_sharded = is_shard_channel,
                           .database = call.session.database,
                           .counts_all_nodes = call.session.wants_forwarding,
                           .preceding_shard = std::exchange(call.session.last_message_shard, {})});
  call.reply().integer(receiver_count);
}

// A subcommand of PUBSUB. If `takes_glob_pattern` is set, an optional glob pattern selects the
// channels. Otherwise, the request lists the channels by name.
struct SubcommandSpec {
  std::string_view name;
  SubscriptionKind kind;
  bool takes_glob_pattern;
};

inline constexpr std::array kSubcommandSpecs = {
    SubcommandSpec{"channels", SubscriptionKind::kChannel, true},
    SubcommandSpec{"numpat", SubscriptionKind::kPattern, true},
    SubcommandSpec{"numsub", SubscriptionKind::kChannel, false},
    SubcommandSpec{"shardchannels", SubscriptionKind::kShardChannel, true},
    SubcommandSpec{"shardnumsub", SubscriptionKind::kShardChannel, false},
};

inline const SubcommandSpec* find_pubsub_subcommand(Args args) {
  const auto found = std::ranges::find_if(kSubcommandSpecs, [&](const SubcommandSpec& candidate) {
    return args.size() > 1 && equals_ignoring_case(args[1], candidate.name);
  });
  return found == kSubcommandSpecs.end() ? nullptr : &*found;
}

// Adds another node's subscriber counts to `counts`. `remote_reply` is the result of
// handle_subscriber_count_rpc() on that node. Malformed text is ignored, because that node may run
// a different release.
inline void add_remote_subscriber_counts(std::string_view remote_reply, SubscriberCounts& counts) {
  resp::ReplyParser parser;
  if (parser.parse(remote_reply) != resp::Status::kComplete) return;
  const resp::Value counts_array = parser.take();
  for (std::size_t i = 0; i + 1 < counts_array.elements.size(); i += 2) {
    const std::int64_t subscriber_count = counts_array.elements[i + 1].integer;
    if (subscriber_count > 0) {
      counts[counts_array.elements[i].text] += static_cast<std::uint64_t>(subscriber_count);
    }
  }
}

}  // namespace detail

inline void subscribe(const LocalCall& call) {
  detail::subscribe(call, SubscriptionKind::kChannel);
}
inline void psubscribe(const LocalCall& call) {
  detail::subscribe(call, SubscriptionKind::kPattern);
}
inline void ssubscribe(const LocalCall& call) {
  detail::subscribe(call, SubscriptionKind::kShardChannel);
}
inline void unsubscribe(const LocalCall& call) {
  detail::unsubscribe(call, SubscriptionKind::kChannel);
}
inline void punsubscribe(const LocalCall& call) {
  detail::unsubscribe(call, SubscriptionKind::kPattern);
}
inline void sunsubscribe(const LocalCall& call) {
  detail::unsubscribe(call, SubscriptionKind::kShardChannel);
}

inline void publish(const LocalCall& call) { detail::publish(call, false); }
inline void spublish(const LocalCall& call) { detail::publish(call, true); }

// ---- PUBSUB -------------------------------------------------------------------------------------

// Returns whether `args` is a valid PUBSUB request whose reply can include other nodes' counts.
inline bool is_subscriber_count_query(Args args) {
  const detail::SubcommandSpec* subcommand = detail::find_pubsub_subcommand(args);
  return subcommand != nullptr && !(subcommand->takes_glob_pattern && args.size() > 3);
}

// Returns this node's subscriber count for each channel or pattern that the PUBSUB request `args`
// asks about. Returns nullopt if glob matching takes too long.
inline std::optional<SubscriberCounts> count_local_subscribers(const Subscriptions& subscriptions,
                                                               Args args) {
  SubscriberCounts counts;
  const detail::SubcommandSpec* subcommand = detail::find_pubsub_subcommand(args);
  if (subcommand == nullptr) return counts;
  const auto add_subscriber_count = [&](std::string_view name) {
    counts.emplace(name, subscriptions.subscriber_count(subcommand->kind, name));
  };
  if (subcommand->takes_glob_pattern) {
    const auto pattern = args.size() > 2 ? std::optional(args[2]) : std::nullopt;
    // Allow the glob matcher this many extra steps for each subscribed name. That is about the cost
    // of listing the name anyway.
    constexpr std::uint64_t kGlobStepsPerName = 128;
    GlobMatcher glob_matcher(GlobMatcher::kMaxStepsOnEventLoop +
                             kGlobStepsPerName *
                                 subscriptions.subscribed_name_count(subcommand->kind));
    const std::vector<std::string_view> names =
        subscriptions.subscribed_names(subcommand->kind, pattern, glob_matcher);
    if (glob_matcher.is_over_step_limit()) return std::nullopt;
    std::ranges::for_each(names, add_subscriber_count);
  } else {
    std::ranges::for_each(args.subspan(2), add_subscriber_count);
  }
  return counts;
}

// Writes the reply to PUBSUB, adding up this node's counts and the other nodes' `remote_replies`.
inline void reply_subscriber_counts(Args args, std::optional<SubscriberCounts> local_counts,
                                    std::span<const std::string> remote_replies,
                                    resp::Writer reply) {
  if (!local_counts) return reply.error(kPatternTooSlowError);
  SubscriberCounts& counts = *local_counts;
  for (const std::string& remote_reply : remote_replies)
    detail::add_remote_subscriber_counts(remote_reply, counts);
  const detail::SubcommandSpec& subcommand = *detail::find_pubsub_subcommand(args);
  if (subcommand.kind == SubscriptionKind::kPattern) {
    return reply.integer(counts.size());
  }
  if (subcommand.takes_glob_pattern) {
    reply.array(counts.size());
    for (const auto& [name, subscriber_count] : counts) reply.bulk(name);
    return;
  }
  reply.array(2 * (args.size() - 2));
  for (const std::string_view name : args.subspan(2)) {
    reply.bulk(name);
    reply.integer(counts.find(name)->second);
  }
}

// Adds the other nodes' subscribers to `counts`. Returns false if glob matching takes too long.
inline bool try_add_copied_counts(const SubscriberCountExchange& copy, Args args,
                                  SubscriberCounts& counts) {
  const detail::SubcommandSpec& subcommand = *detail::find_pubsub_subcommand(args);
  if (!subcommand.takes_glob_pattern) {
    for (auto& [name, count] : counts) count += copy.remote_count(subcommand.kind, name);
    return true;
  }
  GlobMatcher glob(GlobMatcher::kMaxStepsOnEventLoop);
  copy.for_each_remote_name(subcommand.kind, [&](std::string_view name) {
    if (args.size() == 2 || glob.matches(args[2], name)) counts.emplace(name, 1);
  });
  return !glob.is_over_step_limit();
}

// Handles any subcommand of PUBSUB without asking other nodes, as inside MULTI.
inline void pubsub(const LocalCall& call) {
  const detail::SubcommandSpec& subcommand = *detail::find_pubsub_subcommand(call.args);
  if (subcommand.takes_glob_pattern && call.args.size() > 3)
    return call.reply_subcommand_arity_error();
  auto counts = count_local_subscribers(call.server.subscriptions, call.args);
  const SubscriberCountExchange* copy = call.server.copied_subscriber_counts();
  if (counts && copy != nullptr && call.session.wants_forwarding &&
      !try_add_copied_counts(*copy, call.args, *counts))
    counts.reset();
  reply_subscriber_counts(call.args, std::move(counts), {}, call.reply());
}

// Returns this node's subscriber counts for another node's PUBSUB request. `encoded_request` comes
// from append_command().
inline std::string handle_subscriber_count_rpc(const Subscriptions& subscriptions,
                                               std::string_view encoded_request) {
  resp::ReplyParser parser;
  if (parser.parse(encoded_request) != resp::Status::kComplete) return {};
  const resp::Value request = parser.take();
  std::vector<std::string_view> args;
  args.reserve(request.elements.size());
  for (const resp::Value& argument : request.elements) args.push_back(argument.text);
  const SubscriberCounts counts =
      count_local_subscribers(subscriptions, args).value_or(SubscriberCounts());
  std::string encoded_reply;
  resp::Writer writer(encoded_reply, resp::Protocol::kResp2);
  writer.array(2 * counts.size());
  for (const auto& [name, subscriber_count] : counts) {
    writer.bulk(name);
    writer.integer(subscriber_count);
  }
  return encoded_reply;
}

// ---- Tables -------------------------------------------------------------------------------------

inline constexpr std::uint32_t kPubSubFlags = kPubSub | kLoading | kStale;
inline constexpr std::uint32_t kPublishFlags = kPubSubFlags | kFast | kPublishes;
inline constexpr std::uint32_t kUnsubscribeFlags = kPubSubFlags | kNoScript | kRepliesWithPush;
inline constexpr std::uint32_t kSubscribeFlags = kUnsubscribeFlags | kSubscribes;

// clang-format off
inline constexpr auto kPubSubSubcommands = std::to_array<Command>({
    {.name = "pubsub|channels", .local = &pubsub, .arity = -2, .flags = kPubSubFlags,
     .group = "pubsub", .since = "2.8.0", .complexity = "O(N) where N is the number of channels",
     .summary = "Lists the channels that have subscribers", .syntax = "[pattern]",
     .kind = CommandKind::kCountSubscribers},
    {.name = "pubsub|numpat", .local = &pubsub, .arity = 2, .flags = kPubSubFlags,
     .group = "pubsub", .since = "2.8.0", .complexity = "O(1)",
     .summary = "Counts the patterns that clients have subscribed to",
     .kind = CommandKind::kCountSubscribers},
    {.name = "pubsub|numsub", .local = &pubsub, .arity = -2, .flags = kPubSubFlags,
     .group = "pubsub", .since = "2.8.0",
     .complexity = "O(N) where N is the number of channels asked for",
     .summary = "Counts the subscribers of channels", .syntax = "[channel ...]",
     .kind = CommandKind::kCountSubscribers},
    {.name = "pubsub|shardchannels", .local = &pubsub, .arity = -2, .flags = kPubSubFlags,
     .group = "pubsub", .since = "7.0.0",
     .complexity = "O(N) where N is the number of shard channels",
     .summary = "Lists the shard channels that have subscribers", .syntax = "[pattern]",
     .kind = CommandKind::kCountSubscribers},
    {.name = "pubsub|shardnumsub", .local = &pubsub, .arity = -2, .flags = kPubSubFlags,
     .group = "pubsub", .since = "7.0.0",
     .complexity = "O(N) where N is the number of shard channels asked for",
     .summary = "Counts the subscribers of shard channels", .syntax = "[shardchannel ...]",
     .kind = CommandKind::kCountSubscribers},
});
inline constexpr auto kCommands = std::to_array<Command>({
    {.name = "psubscribe", .local = &psubscribe, .arity = -2, .flags = kSubscribeFlags,
     .group = "pubsub", .since = "2.0.0", .complexity = "O(N) where N is the number of patterns",
     .summary = "Receives the messages of all channels whose names match patterns",
     .syntax = "pattern ..."},
    {.name = "publish", .local = &publish, .arity = 3, .flags = kPublishFlags, .group = "pubsub",
     .since = "2.0.0",
     .complexity = "O(N+M) where N is the number of subscribers and M the number of patterns",
     .summary = "Sends a message to the subscribers of a channel on all nodes",
     .syntax = "channel message"},
    {.name = "pubsub", .arity = -2, .group = "pubsub", .since = "2.8.0",
     .complexity = "Depends on subcommand.",
     .summary = "A container for commands about subscriptions", .subcommands = kPubSubSubcommands},
    {.name = "punsubscribe", .local = &punsubscribe, .arity = -1, .flags = kUnsubscribeFlags,
     .group = "pubsub", .since = "2.0.0", .complexity = "O(N) where N is the number of patterns",
     .summary = "Ends subscriptions to patterns, or to all of them", .syntax = "[pattern ...]"},
    {.name = "spublish", .local = &spublish, .arity = 3, .flags = kPublishFlags,
     .keys = {1, 1, 1, "not_key"}, .group = "pubsub", .since = "7.0.0",
     .complexity = "O(N) where N is the number of subscribers",
     .summary = "Sends a message to the subscribers of a shard channel",
     .syntax = "shardchannel message"},
    {.name = "ssubscribe", .local = &ssubscribe, .arity = -2, .flags = kSubscribeFlags,
     .keys = {1, -1, 1, "not_key"}, .group = "pubsub", .since = "7.0.0",
     .complexity = "O(N) where N is the number of shard channels",
     .summary = "Receives the messages of shard channels", .syntax = "shardchannel ..."},
    {.name = "subscribe", .local = &subscribe, .arity = -2, .flags = kSubscribeFlags,
     .group = "pubsub", .since = "2.0.0", .complexity = "O(N) where N is the number of channels",
     .summary = "Receives the messages of channels", .syntax = "channel ..."},
    {.name = "sunsubscribe", .local = &sunsubscribe, .arity = -1, .flags = kUnsubscribeFlags,
     .keys = {1, -1, 1, "not_key"}, .group = "pubsub", .since = "7.0.0",
     .complexity = "O(N) where N is the number of shard channels",
     .summary = "Ends subscriptions to shard channels, or to all of them",
     .syntax = "[shardchannel ...]"},
    {.name = "unsubscribe", .local = &unsubscribe, .arity = -1, .flags = kUnsubscribeFlags,
     .group = "pubsub", .since = "2.0.0", .complexity = "O(N) where N is the number of channels",
     .summary = "Ends subscriptions to channels, or to all of them", .syntax = "[channel ...]"},
});
// clang-format on

}  // namespace seshat::pubsub_commands

#endif  // SESHAT_SERVER_COMMANDS_PUBSUB_HPP
