// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/pubsub/subscriber_counts.hpp - shares the numbers of subscribers between nodes.
//
// PUBLISH replies with the number of receivers on all nodes. Asking the nodes would cost a round
// trip for each message. So each node keeps a copy of the others' counts, and SUBSCRIBE pays for
// the round trip instead.
//
//   set_local_count(), send_changes() ── kChangedCounts{version} ──> updates its copy
//   when_peers_have_counts() is done <── kCountsReceived{version} ───┤
//                                  ┌──── kCountsMissed ──────────────┘ a version is missing
//   a peer connects ───────────────┴──── kAllCounts{version} ──────> replaces its copy
//
// A body is a list in the format of format/subscriber_list.hpp.
//
// Guarantees: A node that has ever had subscribers sends a new version each second, so a peer
//             notices a lost message. A late peer is not awaited again until it answers.
// Bounds:     A node's counts take at most kMaxTableBytes. Further names wait for room.
// Threads:    the loop.
#ifndef SESHAT_CLUSTER_PUBSUB_SUBSCRIBER_COUNTS_HPP
#define SESHAT_CLUSTER_PUBSUB_SUBSCRIBER_COUNTS_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <span>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/base/clock.hpp"
#include "seshat/base/glob.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/subscriber_list.hpp"

namespace seshat {

// The services that Pub/Sub needs from its node.
class PubSubHost {
 public:
  // Queues a message for node `to`. The message may be lost.
  virtual void send_pubsub_message(NodeId to, PubSubMessage message) = 0;
  [[nodiscard]] virtual bool is_connected(NodeId node) const = 0;
  // Returns the other nodes and their addresses.
  [[nodiscard]] virtual const std::map<NodeId, std::string>& other_nodes() const = 0;

 protected:
  ~PubSubHost() = default;
};

class SubscriberCountExchange {
 public:
  static constexpr std::size_t kMaxTableBytes = 8 << 20;
  static constexpr std::uint64_t kConfirmationTimeoutMs = 500;
  static constexpr std::uint64_t kKeepaliveIntervalMs = 1'000;

  SubscriberCountExchange(const Clock& clock, PubSubHost& host) : clock_(clock), host_(host) {}

  // ---- The subscribers of this node
  void set_local_count(SubscriptionKind kind, std::string_view name, std::uint64_t count) {
    const std::string key = subscriber_list::key_of(kind, name);
    waiting_counts_.erase(key);
    if (!try_share(key, count) && count != 0) waiting_counts_[key] = count;
    for (auto next = waiting_counts_.begin();
         next != waiting_counts_.end() && try_share(next->first, next->second);)
      next = waiting_counts_.erase(next);
  }
  // Sends what has changed since the last call. Call it in each iteration of the loop.
  void send_changes() {
    if (!unsent_changes_.empty()) send_next_version();
  }
  // Calls `done` when the connected peers have the current counts, or after kConfirmationTimeoutMs.
  // `done` may run before this function returns.
  void when_peers_have_counts(std::function<void()> done) {
    send_all_counts_to_new_peers();
    const std::uint64_t version = local_table_.version + (unsent_changes_.empty() ? 0 : 1);
    if (is_confirmed(version)) return done();
    waits_.push_back({version, clock_.now_ms() + kConfirmationTimeoutMs, std::move(done)});
  }

  // ---- The subscribers of other nodes
  struct Receivers {
    std::size_t count = 0;
    std::uint64_t match_steps = 0;  // the work of comparing patterns
  };
  // Counts the clients of other nodes that get a message to `channel`. Leaves out the remaining
  // patterns after `max_match_steps`.
  [[nodiscard]] Receivers count_remote_receivers(SubscriptionKind kind, std::string_view channel,
                                                 std::uint64_t max_match_steps) const {
    Receivers receivers;
    for (const auto& [node, table] : remote_tables_) {
      const auto found = table.counts.find(subscriber_list::key_of(kind, channel));
      if (found != table.counts.end()) receivers.count += found->second;
      if (kind == SubscriptionKind::kChannel)
        table.match_patterns(channel, max_match_steps, receivers);
    }
    return receivers;
  }
  [[nodiscard]] std::uint64_t remote_count(SubscriptionKind kind, std::string_view name) const {
    return count_remote_receivers(kind, name, 0).count;
  }
  // Calls `visit(name)` for each name of this kind on each other node.
  template <class Visit>
  void for_each_remote_name(SubscriptionKind kind, Visit visit) const {
    for (const auto& [node, table] : remote_tables_) {
      for (const auto& [key, count] : table.counts) {
        if (key.starts_with(static_cast<char>(kind))) visit(std::string_view(key).substr(1));
      }
    }
  }

  // ---- The subscribers of all nodes
  // Returns the list for the entry of a script with these `arguments`. It is empty if nobody listens.
  [[nodiscard]] std::string list_for_script(std::span<const std::string_view> arguments) const {
    std::size_t total_bytes = 0;
    bool is_any_table_full = !waiting_counts_.empty();
    for_each_table([&](const Table& table) {
      total_bytes += table.size_bytes;
      is_any_table_full =
          is_any_table_full ||
          table.size_bytes + 2 * subscriber_list::kMaxArgumentBytes > kMaxTableBytes;
    });
    std::string list;
    if (total_bytes <= kMaxFullyListedBytes) {
      for_each_table([&](const Table& table) {
        for (const auto& [key, count] : table.counts)
          subscriber_list::append_count(list, key, count);
      });
      return list;
    }
    const bool covers_arguments =
        try_append_patterns(list) && arguments.size() <= kMaxListedArguments && !is_any_table_full;
    append_channels(list, arguments.first(std::min(arguments.size(), kMaxListedArguments)));
    subscriber_list::append_coverage(list, covers_arguments ? subscriber_list::Coverage::kArguments
                                                            : subscriber_list::Coverage::kNone);
    return list;
  }

  // ---- Events
  void receive(NodeId from, const PubSubMessage& message) {
    if (message.kind == PubSubMessageKind::kCountsMissed) return send_all_counts(from);
    if (message.kind != PubSubMessageKind::kCountsReceived) return update_copy(from, message);
    const auto peer = peers_.find(from);
    if (peer != peers_.end()) peer->second = {.confirmed_version = message.number};
    finish_waits();
  }
  void on_peer_down(NodeId peer) {
    peers_.erase(peer);
    remote_tables_.erase(peer);
    finish_waits();
  }
  void tick() {
    if (local_table_.version != 0) {
      send_all_counts_to_new_peers();
      if (clock_.now_ms() >= sent_at_ms_ + kKeepaliveIntervalMs) send_next_version();
    }
    std::erase_if(remote_tables_,
                  [this](const auto& entry) { return !host_.other_nodes().contains(entry.first); });
    if (waits_.empty() || clock_.now_ms() < waits_.front().deadline_ms) return;
    for (auto& [node, peer] : peers_) {
      if (peer.confirmed_version < waits_.front().version) peer.is_late = true;
    }
    finish_waits();
  }

 private:
  // These limit what each script pays for its list. In a Table, a name costs 64 more bytes.
  static constexpr std::size_t kMaxFullyListedBytes = 1024;
  static constexpr std::size_t kMaxListedPatternBytes = 512;
  static constexpr std::size_t kMaxListedArguments = 128;

  // The subscribers of one node.
  struct Table {
    std::map<std::string, std::uint64_t, std::less<>> counts;  // by key_of()
    std::size_t size_bytes = 0;
    std::uint64_t version = 0;
    std::uint64_t next_request_at_ms = 0;  // limits how often kCountsMissed is sent

    // Returns false if the key is absent, and either needs no entry or does not fit.
    bool try_set(std::string_view key, std::uint64_t count) {
      constexpr std::size_t kEntryOverheadBytes = 64;
      const std::size_t entry_bytes = key.size() + kEntryOverheadBytes;
      const auto found = counts.find(key);
      if (found == counts.end()) {
        if (count == 0 || size_bytes + entry_bytes > kMaxTableBytes) return false;
        counts.emplace(key, count);
        size_bytes += entry_bytes;
      } else if (count == 0) {
        counts.erase(found);
        size_bytes -= entry_bytes;
      } else {
        found->second = count;
      }
      return true;
    }
    void match_patterns(std::string_view channel, std::uint64_t max_steps,
                        Receivers& receivers) const {
      constexpr std::uint64_t kStepsPerPattern = 8;
      const std::string prefix = subscriber_list::key_of(SubscriptionKind::kPattern, {});
      for (auto entry = counts.lower_bound(prefix); entry != counts.end(); ++entry) {
        if (!entry->first.starts_with(prefix) || receivers.match_steps >= max_steps) return;
        GlobMatcher glob(max_steps);
        if (glob.matches(std::string_view(entry->first).substr(1), channel))
          receivers.count += entry->second;
        receivers.match_steps += kStepsPerPattern + glob.steps_used();
      }
    }
  };
  // A node to which this node sends its changes.
  struct Peer {
    std::uint64_t confirmed_version = 0;
    bool is_late = false;
  };
  struct Wait {
    std::uint64_t version;
    std::uint64_t deadline_ms;
    std::function<void()> done;
  };

  [[nodiscard]] bool try_share(std::string_view key, std::uint64_t count) {
    if (!local_table_.try_set(key, count)) return false;
    subscriber_list::append_count(unsent_changes_, key, count);
    return true;
  }
  template <class Visit>
  void for_each_table(Visit visit) const {
    visit(local_table_);
    for (const auto& [node, table] : remote_tables_) visit(table);
  }
  // Appends the patterns of all nodes. Returns false if some did not fit.
  [[nodiscard]] bool try_append_patterns(std::string& list) const {
    const std::string prefix = subscriber_list::key_of(SubscriptionKind::kPattern, {});
    bool do_all_fit = true;
    for_each_table([&](const Table& table) {
      for (auto entry = table.counts.lower_bound(prefix);
           do_all_fit && entry != table.counts.end() && entry->first.starts_with(prefix); ++entry) {
        do_all_fit = list.size() + entry->first.size() <= kMaxListedPatternBytes;
        if (do_all_fit) subscriber_list::append_count(list, entry->first, entry->second);
      }
    });
    return do_all_fit;
  }
  // Appends the channels and shard channels that have one of these names.
  void append_channels(std::string& list, std::span<const std::string_view> names) const {
    std::string key;
    for (auto name = names.begin(); name != names.end(); ++name) {
      if (name->size() > subscriber_list::kMaxArgumentBytes) continue;
      for (const auto kind : {SubscriptionKind::kChannel, SubscriptionKind::kShardChannel}) {
        key.assign(1, static_cast<char>(kind)).append(*name);
        std::uint64_t count = 0;
        for_each_table([&](const Table& table) {
          if (const auto found = table.counts.find(key); found != table.counts.end())
            count += found->second;
        });
        if (count != 0 && std::find(names.begin(), name, *name) == name)
          subscriber_list::append_count(list, key, count);
      }
    }
  }

  void send_next_version() {
    send_all_counts_to_new_peers();
    sent_at_ms_ = clock_.now_ms();
    const PubSubMessage message{PubSubMessageKind::kChangedCounts, ++local_table_.version, 0,
                                std::exchange(unsent_changes_, {})};
    for (const auto& [node, peer] : peers_) host_.send_pubsub_message(node, message);
  }
  void send_all_counts_to_new_peers() {
    for (const auto& [node, address] : host_.other_nodes()) {
      if (!peers_.contains(node) && host_.is_connected(node)) send_all_counts(node);
    }
  }
  // The counts may include unsent changes. That is harmless, because a change can be applied twice.
  void send_all_counts(NodeId to) {
    peers_.try_emplace(to);
    PubSubMessage message{PubSubMessageKind::kAllCounts, local_table_.version};
    for (const auto& [key, count] : local_table_.counts)
      subscriber_list::append_count(message.body, key, count);
    host_.send_pubsub_message(to, std::move(message));
  }
  void update_copy(NodeId from, const PubSubMessage& message) {
    Table& table = remote_tables_[from];
    if (message.kind == PubSubMessageKind::kAllCounts) {
      table = {};
    } else if (message.number != table.version + 1) {
      if (clock_.now_ms() < table.next_request_at_ms) return;
      table.next_request_at_ms = clock_.now_ms() + kKeepaliveIntervalMs;
      return host_.send_pubsub_message(from, {PubSubMessageKind::kCountsMissed});
    }
    subscriber_list::for_each_count(message.body, [&](std::string_view key, std::uint64_t count) {
      table.try_set(key, count);
    });
    table.version = message.number;
    host_.send_pubsub_message(from, {PubSubMessageKind::kCountsReceived, message.number});
  }
  [[nodiscard]] bool is_confirmed(std::uint64_t version) const {
    return std::ranges::all_of(peers_, [&](const auto& entry) {
      return entry.second.is_late || entry.second.confirmed_version >= version;
    });
  }
  void finish_waits() {
    while (!waits_.empty() && is_confirmed(waits_.front().version)) {
      const Wait wait = std::move(waits_.front());
      waits_.pop_front();
      wait.done();
    }
  }

  const Clock& clock_;
  PubSubHost& host_;
  Table local_table_;
  // What does not fit into `local_table_`. The clients' memory limit bounds their subscriptions.
  std::map<std::string, std::uint64_t> waiting_counts_;
  std::string unsent_changes_;
  std::uint64_t sent_at_ms_ = 0;
  std::map<NodeId, Peer> peers_;
  std::deque<Wait> waits_;  // oldest first; each is a request in flight, and those are limited
  std::map<NodeId, Table> remote_tables_;
};

}  // namespace seshat

#endif  // SESHAT_CLUSTER_PUBSUB_SUBSCRIBER_COUNTS_HPP
