// SPDX-License-Identifier: Apache-2.0
// seshat/server/pubsub/broker.hpp - connects this node's subscribers to all publishers.
//
//   PUBLISH ──> publish() ──┬──> PubSubRelay ──> other nodes
//                           v
//   PubSubRelay ─────> MessageBacklog ──> Clients
//   a new leader ───────────^
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_PUBSUB_BROKER_HPP
#define SESHAT_SERVER_PUBSUB_BROKER_HPP

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

#include "seshat/node/local_node.hpp"
#include "seshat/server/clients.hpp"
#include "seshat/server/commands/pubsub.hpp"
#include "seshat/server/pubsub/key_event_setting.hpp"
#include "seshat/server/pubsub/message_backlog.hpp"

namespace seshat {

class MessageBroker final : private LocalSubscribers {
 public:
  // No subscription may change after `node` was destroyed.
  MessageBroker(LocalNode& node, Clients& clients, const KeyEventSetting& key_event_setting)
      : node_(node),
        clients_(clients),
        server_(clients.control()),
        key_event_setting_(key_event_setting) {
    node.pubsub_relay().set_subscribers(this);
    server_.subscriptions.on_count_changed = [&node](auto kind, auto name, std::size_t count) {
      node.pubsub_relay().subscriber_counts().set_local_count(kind, name, count);
    };
  }
  MessageBroker(const MessageBroker&) = delete;
  MessageBroker& operator=(const MessageBroker&) = delete;

  // Sends a message to the subscribers of all nodes. Returns the number of receivers.
  std::size_t publish(const PublishedMessage& message) {
    const GroupId shard = message.database == 0 || message.preceding_shard != GroupId{}
                              ? message.preceding_shard
                              : server_.routing().shard_of(message.database, 0);
    const bool must_deliver_now = node_.pubsub_relay().publish_to_peers(
        message.is_sharded, message.channel, message.text, shard);
    const bool may_match_patterns = !has_backlog();
    const std::size_t local_count = must_deliver_now ? message_backlog_.deliver_or_enqueue(message)
                                                     : message_backlog_.count_receivers(message);
    if (!message.counts_all_nodes) return local_count;
    return local_count + message_backlog_.count_remote_receivers(
                             message, node_.pubsub_relay().subscriber_counts(), may_match_patterns);
  }
  // Announces new leaders to Sentinel clients. Skips a leader until its address is known.
  void announce_leaders_to_sentinel_clients() {
    for (const GroupId shard : server_.routing().shards()) {
      const NodeId leader = node_.status_view().leader(shard);
      if (leader == NodeId{} || leader == server_.switch_master_announcer.last_known_leader(shard))
        continue;
      const Topology topology = node_.status_view().topology();
      const ClusterNode* leader_node = topology.find_node(leader);
      if (leader_node == nullptr || leader_node->host.empty()) continue;
      clients_.unsubscribe_moved_shard_channels();
      const SwitchMasterAnnouncer::Announcements announcements =
          server_.switch_master_announcer.record_new_leader(server_.routing(), shard, *leader_node);
      for (const bool uses_tls : {false, true}) {
        for (const std::string& text :
             uses_tls ? announcements.tls_messages : announcements.plain_messages) {
          const PublishedMessage message{kSwitchMasterChannel, text, false, uses_tls};
          (void)message_backlog_.deliver_or_enqueue(message);
          (void)sentinel_backlog_.deliver_or_enqueue(message);
        }
      }
    }
  }

  [[nodiscard]] bool has_backlog() const { return message_backlog_.must_queue_messages(); }
  // Delivers queued messages, and returns whether that has ended a backlog. Call it once in each
  // iteration of the event loop.
  [[nodiscard]] bool resume_delivery() {
    const bool had_backlog = has_backlog();
    message_backlog_.resume_delivery();
    sentinel_backlog_.resume_delivery();
    return had_backlog && !has_backlog();
  }
  [[nodiscard]] std::uint64_t take_dropped_message_count() {
    return message_backlog_.take_dropped_message_count();
  }

 private:
  // ---- LocalSubscribers
  void deliver(bool is_sharded, std::string_view channel, std::string_view text,
               bool skips_cluster_clients) override {
    (void)message_backlog_.deliver_or_enqueue(
        {channel, text, is_sharded, {}, skips_cluster_clients});
  }
  [[nodiscard]] bool has_subscribers() const override { return !server_.subscriptions.empty(); }
  // Returns this node's answer to an encoded PUBSUB request, or to a query of KeyEventSetting.
  [[nodiscard]] std::string answer_subscriber_count_query(
      std::string_view encoded_request) const override {
    if (encoded_request == kKeyEventSettingName) return key_event_setting_.answer_for_peer();
    return pubsub_commands::handle_subscriber_count_rpc(server_.subscriptions, encoded_request);
  }

  LocalNode& node_;
  Clients& clients_;
  ServerControl& server_;
  const KeyEventSetting& key_event_setting_;
  const MessageBacklog::SendCallback send_to_clients_ = [this](const auto&... message_and_clients) {
    return clients_.send_to_subscribers(message_and_clients...);
  };
  MessageBacklog message_backlog_{server_.subscriptions, send_to_clients_};
  MessageBacklog sentinel_backlog_{server_.sentinel_subscriptions, send_to_clients_};
};

}  // namespace seshat

#endif  // SESHAT_SERVER_PUBSUB_BROKER_HPP
