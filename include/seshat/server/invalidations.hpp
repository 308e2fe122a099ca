// SPDX-License-Identifier: Apache-2.0
// seshat/server/invalidations.hpp - tells clients which of the keys that they cache have changed.
//
//   ReplicatedStore ──> TrackedKeys ──────────> Connection::send_push_message()
//   (changed keys)      (who caches them)
//
// Every node notifies its own clients when it applies a log entry, so it does not matter which node
// received the write.
//
// The reply to an earlier read may contain a key's old value, so the invalidation must be sent
// after that reply. On one connection, the reply queue ensures this order. With REDIRECT, another
// connection gets the invalidation. This class then delays the invalidation until the earlier reads
// are answered.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_INVALIDATIONS_HPP
#define SESHAT_SERVER_INVALIDATIONS_HPP

#include <algorithm>
#include <array>
#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "seshat/format/records.hpp"
#include "seshat/kv/applied_reports.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/connection.hpp"
#include "seshat/server/subscriptions.hpp"
#include "seshat/server/tracking.hpp"

namespace seshat {

// Tells clients with CLIENT TRACKING which of their cached keys have changed.
class InvalidationSender {
 public:
  // The server functions that InvalidationSender needs to send messages to clients.
  class Host {
   public:
    // Returns the client's connection, or null if the client has disconnected.
    [[nodiscard]] virtual Connection* find_connection(std::uint64_t client_id) = 0;
    // Tells the server that the client's connection has output to send.
    virtual void schedule_connection(std::uint64_t client_id) = 0;
    // Wraps `text` so that several clients can send it without copies.
    [[nodiscard]] virtual SharedText make_shared_text(std::string text) = 0;

   protected:
    ~Host() = default;
  };

  InvalidationSender(TrackedKeys& tracked_keys, Host& host)
      : tracked_keys_(tracked_keys), host_(host) {}

  // Sends invalidation messages for the keys that log entries have changed since the last call.
  // Call it after the requests that waited for those entries have been answered.
  void send_pending_invalidations(ReplicatedStore& store) {
    const std::vector<GroupId>& shards = store.routing_table().shards();
    if (!held_messages_.empty()) send_held_messages();
    if (tracked_keys_.tracking_client_ids().empty()) {
      tracked_keys_.clear_log_entry_writers();
      tracked_keys_.untrack_all_keys();
      last_seen_routing_epoch_ = store.routing_table().routing_epoch();
      tracked_keys_.uncacheable_keys.clear();
      if (tracked_keys_.awaits_key_change_reports) return;
      for (const GroupId shard : shards)
        store.key_change_tracker().stop_tracking_changed_keys(shard);
      return;
    }
    // After a change of the shard map, a cached key may be in a shard that does not report changed
    // keys yet. So turn those reports on in every shard, and then invalidate all cached keys.
    const auto try_start_key_tracking = [&](GroupId shard) {
      return store.key_change_tracker().start_tracking_changed_keys(shard);
    };
    if (last_seen_routing_epoch_ != store.routing_table().routing_epoch() &&
        std::ranges::all_of(shards, try_start_key_tracking)) {
      last_seen_routing_epoch_ = store.routing_table().routing_epoch();
      invalidate_all();
    }
    for (const GroupId shard : shards)
      invalidate_changed_keys(shard, store.key_change_tracker().take_changed_keys(shard));
    tracked_keys_.clear_log_entry_writers();
    for (const auto& [client_id, key] : std::exchange(keys_to_track_again_, {}))
      tracked_keys_.track_key(client_id, key);
    if (!tracked_keys_.uncacheable_keys.empty()) invalidate_uncacheable_keys();
  }

 private:
  // One invalidation message in two encodings: a RESP3 push and a RESP2 channel message. An
  // encoding stays null until a client needs it.
  using MessageByEncoding = std::array<SharedText, 2>;

  void invalidate_changed_keys(GroupId shard, const ChangedKeys& changed_keys) {
    const auto notify_clients = [&](const StaleKeys& stale_keys,
                                    const TrackedKeys::ClientIds& client_ids) {
      send_invalidation(shard, stale_keys, client_ids);
    };
    if (changed_keys.all_keys_changed()) {
      invalidate_all();
    } else if (!changed_keys.empty()) {
      tracked_keys_.invalidate_keys(changed_keys, notify_clients);
    }
    tracked_keys_.evict_excess_keys(notify_clients);
  }
  void invalidate_all() {
    tracked_keys_.untrack_all_keys();
    MessageByEncoding message_by_encoding;
    for (const std::uint64_t id : tracked_keys_.tracking_client_ids()) {
      Connection* const client = host_.find_connection(id);
      if (client != nullptr) send_or_hold_message(*client, nullptr, message_by_encoding);
    }
  }
  // Sends an invalidation of `stale_keys` to the clients in `client_ids`. Skips a client that has
  // turned tracking off, or toggled BCAST, after it read the keys.
  void send_invalidation(GroupId group, const StaleKeys& stale_keys,
                         const TrackedKeys::ClientIds& client_ids) {
    using Mode = ClientTracking::Mode;
    MessageByEncoding message_by_encoding;
    for (const std::uint64_t id : client_ids) {
      Connection* const client = host_.find_connection(id);
      if (client == nullptr) continue;
      const ClientTracking& tracking = client->session().tracking;
      if (!tracking.is_on() || (tracking.mode == Mode::kBroadcast) != stale_keys.is_prefix_match)
        continue;
      const StaleKeys changed_by_others =
          tracking.skips_own_writes ? keys_changed_by_others(group, stale_keys, id) : StaleKeys{};
      if (!tracking.skips_own_writes || changed_by_others.keys.size() == stale_keys.keys.size()) {
        send_or_hold_message(*client, &stale_keys, message_by_encoding);
        continue;
      }
      if (!stale_keys.is_prefix_match)
        keys_to_track_again_.emplace_back(id, stale_keys.keys.front().first);
      MessageByEncoding filtered_message_by_encoding;
      if (!changed_by_others.keys.empty())
        send_or_hold_message(*client, &changed_by_others, filtered_message_by_encoding);
    }
  }
  // Returns those `stale_keys` that the client has not changed itself, for NOLOOP.
  [[nodiscard]] StaleKeys keys_changed_by_others(GroupId group, const StaleKeys& stale_keys,
                                                 std::uint64_t client_id) const {
    StaleKeys changed_by_others = stale_keys;
    std::erase_if(changed_by_others.keys, [&](const auto& key_and_log_index) {
      return tracked_keys_.did_client_write_log_entry(group, key_and_log_index.second, client_id);
    });
    return changed_by_others;
  }
  // Sends an invalidation to `client` or to its REDIRECT target. A null `stale_keys` invalidates
  // all keys. A RESP2 connection gets the message only if it is a REDIRECT target and
  // has a subscription.
  void send_or_hold_message(Connection& client, const StaleKeys* stale_keys,
                            MessageByEncoding& message_by_encoding) {
    const std::uint64_t redirect_client_id = client.session().tracking.redirect_client_id;
    Connection* const receiver =
        redirect_client_id == 0 ? &client : host_.find_connection(redirect_client_id);
    if (receiver == nullptr) {
      client.on_tracking_redirect_broken();
      return host_.schedule_connection(client.session().id);
    }
    const bool uses_resp3_push = receiver->session().protocol == resp::Protocol::kResp3;
    const bool is_subscribed_redirect_target =
        redirect_client_id != 0 && receiver->session().subscriber.has_subscriptions();
    if (!uses_resp3_push && !is_subscribed_redirect_target) return;
    SharedText& encoded_message = message_by_encoding[uses_resp3_push ? 0 : 1];
    if (!encoded_message) {
      const auto encoding =
          uses_resp3_push ? InvalidationEncoding::kPush : InvalidationEncoding::kChannel;
      encoded_message = host_.make_shared_text(encode_invalidation(stale_keys, encoding));
    }
    // With REDIRECT, the invalidation goes to another connection, and could overtake a reply with
    // the old value. So delay it until the client's pending requests are answered. Don't wait for a
    // blocked request such as BLPOP, which may never end.
    const bool must_hold = redirect_client_id != 0 && !client.are_all_requests_answered() &&
                           !client.is_oldest_request_blocked();
    if (must_hold)
      return held_messages_.push_back({client.session().id, client.enqueued_request_count(),
                                       redirect_client_id, encoded_message});
    receiver->send_push_message(encoded_message);
    host_.schedule_connection(receiver->session().id);
  }
  // Sends the delayed invalidation messages that no longer have to wait for earlier replies.
  void send_held_messages() {
    std::erase_if(held_messages_, [this](const HeldMessage& held_message) {
      const Connection* const client = host_.find_connection(held_message.client_id);
      const bool must_hold = client != nullptr &&
                             client->answered_request_count() < held_message.required_reply_count &&
                             !client->is_oldest_request_blocked();
      if (must_hold) return false;
      Connection* const receiver = host_.find_connection(held_message.receiver_id);
      if (receiver != nullptr) {
        receiver->send_push_message(held_message.text);
        host_.schedule_connection(held_message.receiver_id);
      }
      return true;
    });
  }
  // Sends invalidations for the keys that clients have read but must not cache.
  void invalidate_uncacheable_keys() {
    for (const auto& [id, key] : std::exchange(tracked_keys_.uncacheable_keys, {})) {
      Connection* const client = host_.find_connection(id);
      if (client == nullptr) continue;
      StaleKeys stale_keys;
      if (key) stale_keys.keys.emplace_back(*key, Index{});
      MessageByEncoding message_by_encoding;
      send_or_hold_message(*client, key ? &stale_keys : nullptr, message_by_encoding);
    }
  }

  // A delayed invalidation for a REDIRECT target.
  struct HeldMessage {
    std::uint64_t client_id;  // id of the client that caches the keys
    // The message waits until `client_id` has this many replies.
    std::uint64_t required_reply_count;
    std::uint64_t receiver_id;  // id of the REDIRECT target
    SharedText text;
  };

  TrackedKeys& tracked_keys_;
  Host& host_;
  // The last routing epoch that was seen. When the epoch changes, all cached keys are invalidated.
  std::uint64_t last_seen_routing_epoch_ = 0;
  std::vector<HeldMessage> held_messages_;
  // Pairs of client id and key that must be tracked again. The client changed the key itself under
  // NOLOOP, so it got no invalidation and still caches the key.
  std::vector<std::pair<std::uint64_t, std::string>> keys_to_track_again_;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_INVALIDATIONS_HPP
