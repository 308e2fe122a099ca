// SPDX-License-Identifier: Apache-2.0
// seshat/server/subscriptions.hpp - which clients of this node have subscribed to which channels.
//
//   SUBSCRIBE news      add()             ──> channels   "news" ──> clients 7, 9
//   PSUBSCRIBE n*       add()             ──> patterns   "n*"   ──> client 8
//   PUBLISH news hello  visit_receivers() ──> visit(null, [7, 9]), visit("n*", [8])
//
// The caller sends the messages. It encodes a message once for each protocol and pattern, and all
// clients share that text.
//
// Cost:    a message is compared with every pattern, as in Redis (see message_backlog.hpp).
//          Leaving a channel takes time in proportion to the number of its subscribers.
// Threads: one at a time (the event loop).
// Needs:   base/glob.hpp, cluster/, resp.hpp. No other part of the server.
#ifndef SESHAT_SERVER_SUBSCRIPTIONS_HPP
#define SESHAT_SERVER_SUBSCRIPTIONS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/glob.hpp"
#include "seshat/base/text.hpp"
#include "seshat/cluster/pubsub/subscriber_counts.hpp"
#include "seshat/cluster/topology.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/resp.hpp"

namespace seshat {

// Text that is sent to several clients without a copy for each.
using SharedText = std::shared_ptr<const std::string>;

struct PublishedMessage {
  std::string_view channel;
  std::string_view text;
  bool is_sharded = false;  // sent with SPUBLISH
  // If set, only TLS clients (true) or only non-TLS clients (false) get the message.
  std::optional<bool> tls_filter = {};
  bool skips_cluster_clients = false;  // only clients whose commands are forwarded get it
  std::uint32_t database = 0;          // database that the publisher has selected
  bool counts_all_nodes = false;       // the publisher wants the number of receivers on all nodes
  GroupId preceding_shard = {};        // see Session::last_message_shard

  [[nodiscard]] SubscriptionKind subscription_kind() const {
    return is_sharded ? SubscriptionKind::kShardChannel : SubscriptionKind::kChannel;
  }
  // Returns the database that a keyspace notification is about, or nullopt for other messages. It
  // is read from the channel's name, because other nodes forward nothing else.
  [[nodiscard]] std::optional<std::uint32_t> notified_database() const {
    if (is_sharded || !(channel.starts_with("__keyspace@") || channel.starts_with("__keyevent@")))
      return std::nullopt;
    const std::string_view rest = channel.substr(channel.find('@') + 1);
    const auto number = resp::parse_integer(rest.substr(0, rest.find("__:")));
    if (!number || !std::in_range<std::uint32_t>(*number)) return std::nullopt;
    return static_cast<std::uint32_t>(*number);
  }
};

// Encodes a message for a subscriber: an array in RESP2, a push in RESP3. `pattern` is the pattern
// that matched, or null if the client has subscribed to the channel itself.
[[nodiscard]] inline std::string encode_pubsub_message(const PublishedMessage& message,
                                                       const std::string* pattern,
                                                       resp::Protocol protocol) {
  constexpr std::size_t kRespOverheadBytes = 96;
  std::string out;
  out.reserve(message.channel.size() + message.text.size() + kRespOverheadBytes +
              (pattern == nullptr ? 0 : pattern->size()));
  resp::Writer writer(out, protocol);
  writer.push(pattern == nullptr ? 3 : 4);
  if (pattern != nullptr) {
    writer.bulk("pmessage");
    writer.bulk(*pattern);
  } else {
    writer.bulk(message.is_sharded ? "smessage" : "message");
  }
  writer.bulk(message.channel);
  writer.bulk(message.text);
  return out;
}

// The subscriptions of one client, owned by the client's session.
class Subscriber {
 public:
  [[nodiscard]] bool has_subscriptions() const { return !subscribed_names_.empty(); }
  [[nodiscard]] std::size_t subscription_count(SubscriptionKind kind) const {
    return counts_by_kind_[static_cast<std::size_t>(kind)];
  }
  // Returns the client's channels or patterns in alphabetical order. The strings are copies, so the
  // caller can unsubscribe while iterating.
  [[nodiscard]] std::vector<std::string> subscribed_names(SubscriptionKind kind) const {
    std::vector<std::string> names;
    names.reserve(subscription_count(kind));
    for (auto it = subscribed_names_.lower_bound({kind, {}});
         it != subscribed_names_.end() && it->first == kind; ++it) {
      names.emplace_back(it->second);
    }
    return names;
  }
  // Returns the estimated memory of this client's subscriptions, including their entries in
  // Subscriptions.
  [[nodiscard]] std::size_t memory_bytes() const { return memory_bytes_; }

 private:
  friend class Subscriptions;
  // The client's channels and patterns. The views point into the map keys of Subscriptions.
  std::set<std::pair<SubscriptionKind, std::string_view>> subscribed_names_;
  std::array<std::size_t, 3> counts_by_kind_{};
  std::size_t memory_bytes_ = 0;
};

class Subscriptions {
 public:
  using ClientIds = std::vector<std::uint64_t>;

  // If set, it is called with the new number of subscribers of a channel or pattern.
  std::function<void(SubscriptionKind, std::string_view name, std::size_t count)> on_count_changed;

  // Subscribes a client to `name`. Returns false if the client was already subscribed.
  bool add(std::uint64_t client_id, Subscriber& subscriber, SubscriptionKind kind,
           std::string_view name) {
    if (subscriber.subscribed_names_.contains({kind, name})) return false;
    SubscribersByName& subscribers = subscribers_by_kind_[static_cast<std::size_t>(kind)];
    auto found = subscribers.find(name);
    if (found == subscribers.end())
      found = subscribers.emplace(std::string(name), ClientIds{}).first;
    found->second.push_back(client_id);
    if (on_count_changed) on_count_changed(kind, name, found->second.size());
    subscriber.subscribed_names_.emplace(kind, found->first);
    ++subscriber.counts_by_kind_[static_cast<std::size_t>(kind)];
    subscriber.memory_bytes_ += name.size() + kSubscriptionOverheadBytes;
    return true;
  }
  // Unsubscribes a client from `name`. Returns false if the client was not subscribed.
  bool remove(std::uint64_t client_id, Subscriber& subscriber, SubscriptionKind kind,
              std::string_view name) {
    if (subscriber.subscribed_names_.erase({kind, name}) == 0) return false;
    --subscriber.counts_by_kind_[static_cast<std::size_t>(kind)];
    subscriber.memory_bytes_ -= name.size() + kSubscriptionOverheadBytes;
    remove_subscriber(client_id, kind, name);
    return true;
  }
  // Removes all subscriptions of a client. Call it before the client is destroyed.
  void remove_all(std::uint64_t client_id, Subscriber& subscriber) {
    for (const auto& [kind, name] : subscriber.subscribed_names_)
      remove_subscriber(client_id, kind, name);
    subscriber = Subscriber();
  }

  // The progress of visit_receivers() for one message, so that matching can pause and resume.
  struct MatchCursor {
    std::optional<std::string> next_pattern;  // nullopt: matching has not begun
    bool is_finished = false;
  };
  // The cost of delivering a message to one client, in units of pattern-matching work (steps).
  static constexpr std::uint64_t kMatchStepsPerDelivery = 100;

  // Finds the receivers of `message`. Calls visit(nullptr, clients) for the channel's subscribers,
  // and visit(pattern, clients) for each matching pattern. A client gets the message once per
  // visit. `visit` must not change subscriptions. Returns the work done, in pattern-matching steps.
  // Stops after `max_steps`; call again with the same `cursor` to resume.
  template <class Visit>
  std::uint64_t visit_receivers(const PublishedMessage& message, MatchCursor& cursor,
                                std::uint64_t max_steps, Visit visit) const {
    if (!cursor.next_pattern) {
      const auto found = subscribers_by_name(message.subscription_kind()).find(message.channel);
      if (found != subscribers_by_name(message.subscription_kind()).end()) {
        visit(static_cast<const std::string*>(nullptr), found->second);
      }
    }
    const SubscribersByName& subscribers_by_pattern =
        subscribers_by_name(SubscriptionKind::kPattern);
    auto pattern_entry = cursor.next_pattern
                             ? subscribers_by_pattern.lower_bound(*cursor.next_pattern)
                             : subscribers_by_pattern.begin();
    if (message.is_sharded)
      pattern_entry = subscribers_by_pattern.end();  // sharded Pub/Sub has no patterns
    std::uint64_t step_count = 0;
    for (; pattern_entry != subscribers_by_pattern.end() && step_count < max_steps;
         ++pattern_entry) {
      step_count += visit_if_pattern_matches(message, *pattern_entry, visit);
    }
    cursor.is_finished = pattern_entry == subscribers_by_pattern.end();
    if (!cursor.is_finished) cursor.next_pattern = pattern_entry->first;
    return step_count;
  }

  [[nodiscard]] bool empty() const {
    return std::ranges::all_of(subscribers_by_kind_, [](const SubscribersByName& subscribers) {
      return subscribers.empty();
    });
  }
  // Returns how many channels or patterns of this kind have subscribers.
  [[nodiscard]] std::size_t subscribed_name_count(SubscriptionKind kind) const {
    return subscribers_by_name(kind).size();
  }
  // Returns how many clients have subscribed to `name`.
  [[nodiscard]] std::size_t subscriber_count(SubscriptionKind kind, std::string_view name) const {
    const auto found = subscribers_by_name(kind).find(name);
    return found == subscribers_by_name(kind).end() ? 0 : found->second.size();
  }
  // Returns the subscribed names that match `pattern`, or all names if `pattern` is nullopt. The
  // views are valid until a subscription is removed.
  [[nodiscard]] std::vector<std::string_view> subscribed_names(
      SubscriptionKind kind, std::optional<std::string_view> pattern, GlobMatcher& glob) const {
    std::vector<std::string_view> names;
    for (const auto& [name, client_ids] : subscribers_by_name(kind)) {
      if (!pattern || glob.matches(*pattern, name)) names.emplace_back(name);
    }
    return names;
  }

 private:
  // Maps each channel or pattern to its subscribers. It is not a hash table, because clients could
  // slow one down with colliding names.
  using SubscribersByName = std::map<std::string, ClientIds, std::less<>>;

  // The estimated memory of one subscription, in addition to its name.
  static constexpr std::size_t kSubscriptionOverheadBytes = 200;

  // Calls `visit` for the subscribers of one pattern if it matches the channel. Returns the work
  // done, in pattern-matching steps.
  template <class Visit>
  static std::uint64_t visit_if_pattern_matches(const PublishedMessage& message,
                                                const SubscribersByName::value_type& entry,
                                                Visit& visit) {
    constexpr std::uint64_t kMatchStepsPerPattern = 8;
    constexpr std::uint64_t kCopiedBytesPerMatchStep = 8;
    const auto& [pattern, client_ids] = entry;
    GlobMatcher glob;
    if (!glob.matches(pattern, message.channel)) return kMatchStepsPerPattern + glob.steps_used();
    visit(&pattern, client_ids);
    const std::uint64_t copied_bytes =
        pattern.size() + message.channel.size() + message.text.size();
    return glob.steps_used() + copied_bytes / kCopiedBytesPerMatchStep +
           client_ids.size() * kMatchStepsPerDelivery;
  }
  [[nodiscard]] const SubscribersByName& subscribers_by_name(SubscriptionKind kind) const {
    return subscribers_by_kind_[static_cast<std::size_t>(kind)];
  }
  // Removes `client_id` from the subscribers of `name`. `name` may point into the map key that this
  // call frees.
  void remove_subscriber(std::uint64_t client_id, SubscriptionKind kind, std::string_view name) {
    SubscribersByName& subscribers = subscribers_by_kind_[static_cast<std::size_t>(kind)];
    const auto found = subscribers.find(name);
    ClientIds& client_ids = found->second;
    const auto client_entry = std::ranges::find(client_ids, client_id);
    *client_entry = client_ids.back();
    client_ids.pop_back();
    if (on_count_changed) on_count_changed(kind, name, client_ids.size());
    if (client_ids.empty()) subscribers.erase(found);
  }

  std::array<SubscribersByName, 3> subscribers_by_kind_;  // indexed by SubscriptionKind
};

inline constexpr std::string_view kSwitchMasterChannel = "+switch-master";

// Builds the +switch-master messages that announce a new leader to Redis Sentinel clients. An
// example is "orders 10.0.0.1 6379 10.0.0.2 6379". Each master name gets its own message, because a
// client listens for only one name. The names come from the configuration and from client requests.
//
// Bounds: remembers at most kMaxMasterNames names, each at most kMaxMasterNameBytes long.
class SwitchMasterAnnouncer {
 public:
  // The limits for the Sentinel master names that are remembered.
  static constexpr std::size_t kMaxMasterNames = 256;
  static constexpr std::size_t kMaxMasterNameBytes = 256;

  // Adds a master name to announce, unless the name is too long or there are too many names.
  void add_master_name(std::string_view name) {
    if (master_names_.size() < kMaxMasterNames && name.size() <= kMaxMasterNameBytes)
      master_names_.emplace(name);
  }
  // Makes all names stand for the first shard, because only its leader calls itself a master.
  void use_one_master() { has_one_master_ = true; }
  // Returns the shard for a Sentinel master name. "db3" means the shard of database 3. A name of
  // any other form means the first shard.
  [[nodiscard]] GroupId shard_for_master_name(const RoutingTable& routing,
                                              std::string_view name) const {
    const auto database = name.starts_with("db") && !has_one_master_
                              ? parse_number<std::uint32_t>(name.substr(2))
                              : std::nullopt;
    return routing.shard_of(database.value_or(0), 0);
  }
  // Returns the node that was last passed to record_new_leader() for `shard`.
  [[nodiscard]] NodeId last_known_leader(GroupId shard) const {
    return last_known_leaders_[shard.value].id;
  }

  // The +switch-master messages for one change of leader, with plain ports and with TLS ports.
  struct Announcements {
    std::vector<std::string> plain_messages;
    std::vector<std::string> tls_messages;
  };
  // Records the new leader of `shard` and returns the +switch-master messages to publish. Returns
  // no messages if the shard had no known leader before.
  [[nodiscard]] Announcements record_new_leader(const RoutingTable& routing, GroupId shard,
                                                const ClusterNode& new_leader) {
    const ClusterNode old_leader = std::exchange(last_known_leaders_[shard.value], new_leader);
    Announcements announcements;
    if (old_leader.id == NodeId{}) return announcements;
    const auto format_address = [](const ClusterNode& master, bool uses_tls) {
      return " " + master.host + " " + std::to_string(master.client_port({.uses_tls = uses_tls}));
    };
    for (const std::string& name : master_names_) {
      if (shard_for_master_name(routing, name) != shard) continue;
      announcements.plain_messages.push_back(name + format_address(old_leader, false) +
                                             format_address(new_leader, false));
      announcements.tls_messages.push_back(name + format_address(old_leader, true) +
                                           format_address(new_leader, true));
    }
    return announcements;
  }

 private:
  std::set<std::string, std::less<>> master_names_;
  bool has_one_master_ = false;
  std::array<ClusterNode, kMaxGroups> last_known_leaders_;  // indexed by group id
};

}  // namespace seshat

#endif  // SESHAT_SERVER_SUBSCRIPTIONS_HPP
