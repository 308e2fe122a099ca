// SPDX-License-Identifier: Apache-2.0
// seshat/format/subscriber_list.hpp - numbers of subscribers, for other nodes and for log entries.
//
// A list consists of protobuf fields. Field 1 is a SubscriptionKind byte and a name. Field 2
// follows it, and is the number of subscribers. A name may appear once for each node.
//
// PUBLISH in a script must give the same reply on all replicas, although they have different
// subscribers. So the client's node puts a list into the script's entry. If the cluster has many
// subscriptions, that list has only some of them, and field 3 says which.
//
// Threads: none inside.
#ifndef SESHAT_FORMAT_SUBSCRIBER_LIST_HPP
#define SESHAT_FORMAT_SUBSCRIBER_LIST_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>

#include "seshat/base/glob.hpp"
#include "seshat/format/wire.hpp"

namespace seshat {

// The numbers are stored in logs, and must never change.
enum class SubscriptionKind : std::uint8_t {
  kChannel = 0,       // SUBSCRIBE
  kPattern = 1,       // PSUBSCRIBE
  kShardChannel = 2,  // SSUBSCRIBE; a separate namespace from kChannel
};

namespace subscriber_list {

// The channels for which a list is complete. The numbers are stored in logs.
enum class Coverage : std::uint8_t {
  kAllChannels = 0,
  kArguments = 1,  // those that are an argument of the entry, with up to kMaxArgumentBytes
  kNone = 2,
};
inline constexpr std::size_t kMaxArgumentBytes = 256;

[[nodiscard]] inline std::string key_of(SubscriptionKind kind, std::string_view name) {
  std::string key(1, static_cast<char>(kind));
  key += name;
  return key;
}

inline void append_count(std::string& list, std::string_view key, std::uint64_t count) {
  wire::Writer out(list, key.size());
  out.bytes(1, key);
  out.number(2, std::optional(count));
}

inline void append_coverage(std::string& list, Coverage coverage) {
  wire::Writer(list, 0).number(3, static_cast<std::uint64_t>(coverage));
}

// Calls visit(key, count) for each name in `list`. Returns the list's coverage.
template <class Visit>
Coverage for_each_count(std::string_view list, Visit visit) {
  std::string_view key;
  std::uint32_t coverage = 0;
  for (wire::Reader in(list); in.next();) {
    if (in.field_number() == 1) in.read_value(key);
    if (in.field_number() == 2 && !key.empty())
      in.for_each_number([&](std::uint64_t count) { visit(key, count); });
    if (in.field_number() == 3) in.read_value(coverage);
  }
  return static_cast<Coverage>(coverage);
}

// Returns the number of clients that get a message to `channel`. The result is at least 1 if the
// list does not cover the channel, or if `glob` reaches its limit. `arguments` are the script's.
[[nodiscard]] inline std::uint64_t count_receivers(std::string_view list, SubscriptionKind kind,
                                                   std::string_view channel,
                                                   std::span<const std::string_view> arguments,
                                                   GlobMatcher& glob) {
  std::uint64_t total = 0;
  const Coverage coverage = for_each_count(list, [&](std::string_view key, std::uint64_t count) {
    const auto listed_kind = static_cast<SubscriptionKind>(key[0]);
    const bool is_match =
        listed_kind == SubscriptionKind::kPattern
            ? kind == SubscriptionKind::kChannel && glob.matches(key.substr(1), channel)
            : listed_kind == kind && key.substr(1) == channel;
    if (is_match) total += count;
  });
  const bool is_covered =
      coverage == Coverage::kAllChannels ||
      (coverage == Coverage::kArguments && channel.size() <= kMaxArgumentBytes &&
       std::ranges::count(arguments, channel) != 0);
  return is_covered && !glob.is_over_step_limit() ? total : std::max<std::uint64_t>(total, 1);
}

}  // namespace subscriber_list

}  // namespace seshat

#endif  // SESHAT_FORMAT_SUBSCRIBER_LIST_HPP
