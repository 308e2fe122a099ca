// Messages between nodes: the test plays their clocks, their connections and their subscribers.
#include "seshat/cluster/pubsub_relay.hpp"

#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "support/catch.hpp"

namespace seshat::pubsub_relay_test {
namespace {

using Texts = std::vector<std::string>;

struct ManualClock final : Clock {
  [[nodiscard]] std::uint64_t now_ms() const override { return now; }
  std::uint64_t now = 1'000'000;
};

class Cluster;

struct Node final : PubSubRelay::Host, LocalSubscribers {
  Node(Cluster& owner, std::uint64_t number);
  void send_pubsub_message(NodeId to, PubSubMessage published) override;
  [[nodiscard]] bool is_connected(NodeId node) const override;
  [[nodiscard]] const std::map<NodeId, std::string>& other_nodes() const override { return others; }
  void deliver(bool is_sharded, std::string_view channel, std::string_view text,
               bool /*skips_cluster_clients*/) override {
    received.push_back(std::string(is_sharded ? "shard " : "") + std::string(channel) + ": " +
                       std::string(text));
  }
  [[nodiscard]] bool has_subscribers() const override { return listens; }
  [[nodiscard]] std::string answer_subscriber_count_query(
      std::string_view question) const override {
    return std::to_string(id.value) + " heard " + std::string(question);
  }
  [[nodiscard]] Texts take() {
    publishing.deliver_received_messages();
    return std::exchange(received, {});
  }

  Cluster& cluster;
  NodeId id;
  std::map<NodeId, std::string> others;
  PubSubRelay publishing;
  bool listens = false;
  Texts received;
};

class Cluster {
 public:
  Cluster() {
    for (const std::uint64_t number : {1, 2, 3}) {
      nodes_.push_back(std::make_unique<Node>(*this, number));
    }
  }
  [[nodiscard]] Node& node(std::uint64_t number) { return *nodes_.at(number - 1); }
  void publish(std::uint64_t from, std::string_view channel, std::string_view text,
               bool is_sharded = false) {
    node(from).publishing.publish_to_peers(is_sharded, channel, text);
  }
  // Everything that was sent arrives, unless it is lost.
  void settle() {
    while (!wire.empty()) {
      const Packet packet = std::move(wire.front());
      wire.pop_front();
      if (loses) continue;
      node(packet.to.value).publishing.receive(packet.from, packet.published);
      node(packet.to.value).publishing.deliver_received_messages();
    }
  }
  void run_for(std::uint64_t ms) {
    for (const std::uint64_t end = clock.now + ms; clock.now < end; clock.now += 50) {
      for (const auto& each : nodes_) each->publishing.tick();
      settle();
    }
  }
  // So many messages that nodes without subscribers want no more.
  void publish_many(std::uint64_t from) {
    for (std::uint64_t i = 0; i <= PubSubRelay::kMaxUnwantedMessagesPerSec; ++i)
      publish(from, "a", "many");
    settle();
  }
  // The second node gets a subscriber.
  void subscribe() {
    while (!node(2).publishing.try_resume_all_peers()) run_for(50);
    node(2).listens = true;
  }

  struct Packet {
    NodeId from;
    NodeId to;
    PubSubMessage published;
  };
  ManualClock clock;
  std::deque<Packet> wire;
  bool loses = false;
  bool is_connected = true;

 private:
  std::vector<std::unique_ptr<Node>> nodes_;
};

Node::Node(Cluster& owner, std::uint64_t number)
    : cluster(owner), id{number}, publishing(id, owner.clock, *this) {
  publishing.set_subscribers(this);
  for (const std::uint64_t other : {1, 2, 3}) {
    if (other != number) others[NodeId{other}] = "";
  }
}
void Node::send_pubsub_message(NodeId to, PubSubMessage published) {
  cluster.wire.push_back({id, to, std::move(published)});
}
bool Node::is_connected(NodeId) const { return cluster.is_connected; }

}  // namespace

TEST_CASE("the subscribers of all other nodes get a message, once and in order", "[publishing]") {
  Cluster cluster;
  cluster.node(2).listens = cluster.node(3).listens = true;
  cluster.publish(1, "a", "one");
  cluster.publish(1, "", "");
  cluster.publish(1, "a", "two", true);
  cluster.settle();
  const Texts expected = {"a: one", ": ", "shard a: two"};
  CHECK(cluster.node(2).take() == expected);
  CHECK(cluster.node(3).take() == expected);
  CHECK(cluster.node(1).take().empty());
}

TEST_CASE("a node without subscribers gets many messages, and then no more", "[publishing]") {
  Cluster cluster;
  cluster.node(3).listens = true;
  cluster.publish_many(1);
  cluster.publish(1, "a", "two");
  REQUIRE(cluster.wire.size() == 1);
  CHECK(cluster.wire.front().to == NodeId{3});
}

TEST_CASE("a few messages that nobody wants do not make a later subscription wait",
          "[publishing]") {
  Cluster cluster;
  for (int i = 0; i < 10; ++i) {
    for (std::uint64_t k = 0; k < PubSubRelay::kMaxUnwantedMessagesPerSec; ++k)
      cluster.publish(1, "a", "some");
    cluster.settle();
    cluster.run_for(1'000);
  }
  CHECK(cluster.node(2).publishing.try_resume_all_peers());
}

TEST_CASE("a subscription waits until the nodes that were paused send messages again",
          "[publishing]") {
  Cluster cluster;
  cluster.publish_many(1);
  PubSubRelay& publishing = cluster.node(2).publishing;
  CHECK_FALSE(publishing.poll_all_peers_resumed());
  CHECK_FALSE(publishing.try_resume_all_peers());
  CHECK_FALSE(publishing.poll_all_peers_resumed());
  cluster.settle();
  CHECK(publishing.poll_all_peers_resumed());
  CHECK_FALSE(publishing.poll_all_peers_resumed());
  CHECK(publishing.try_resume_all_peers());
  cluster.node(2).listens = true;
  cluster.publish(1, "a", "two");
  cluster.settle();
  CHECK(cluster.node(2).take() == Texts{"a: two"});
}

TEST_CASE("a subscription does not wait where nobody was paused, or nobody answers",
          "[publishing]") {
  Cluster cluster;
  CHECK(cluster.node(2).publishing.try_resume_all_peers());
  cluster.run_for(PubSubRelay::kLingerAfterLastSubscriberMs);
  cluster.publish_many(1);
  cluster.loses = true;
  CHECK_FALSE(cluster.node(2).publishing.try_resume_all_peers());
  cluster.run_for(PubSubRelay::kResumeTimeoutMs);
  CHECK(cluster.node(2).publishing.poll_all_peers_resumed());
  CHECK(cluster.node(2).publishing.try_resume_all_peers());
}

TEST_CASE("a node that has gone keeps no subscription waiting", "[publishing]") {
  Cluster cluster;
  cluster.publish_many(1);
  cluster.is_connected = false;
  CHECK(cluster.node(2).publishing.try_resume_all_peers());
}

TEST_CASE("a lost answer is asked for again, so that no node stays paused", "[publishing]") {
  Cluster cluster;
  cluster.node(3).listens = true;
  cluster.publish_many(1);
  cluster.loses = true;
  cluster.subscribe();  // after the timeout
  cluster.publish(1, "a", "two");
  CHECK(cluster.wire.size() == 1);  // to node 3
  cluster.loses = false;
  cluster.run_for(2 * PubSubRelay::kPauseResumeRetryIntervalMs);
  cluster.publish(1, "a", "three");
  cluster.settle();
  CHECK(cluster.node(2).take() == Texts{"a: three"});
}

TEST_CASE("a node that forgot its subscriptions gets messages again", "[publishing]") {
  Cluster cluster;
  cluster.publish_many(1);
  cluster.node(1).publishing.on_peer_down(NodeId{2});  // it was restarted
  cluster.node(2).listens = true;
  cluster.publish(1, "a", "two");
  cluster.settle();
  CHECK(cluster.node(2).take() == Texts{"a: two"});
}

TEST_CASE("messages still come for a while after the last subscriber has left", "[publishing]") {
  Cluster cluster;
  cluster.subscribe();
  cluster.run_for(1'000);
  cluster.node(2).listens = false;
  cluster.publish_many(1);
  CHECK(cluster.node(2).publishing.try_resume_all_peers());  // nobody was paused
  cluster.run_for(PubSubRelay::kLingerAfterLastSubscriberMs);
  cluster.run_for(PubSubRelay::kLingerAfterLastSubscriberMs);
  cluster.publish_many(1);
  CHECK_FALSE(cluster.node(2).publishing.try_resume_all_peers());
}

TEST_CASE("a question is answered by all connected nodes, or until the time is up",
          "[publishing]") {
  Cluster cluster;
  std::vector<Texts> answers;
  const auto query_peers = [&](std::string question) {
    cluster.node(1).publishing.query_peer_subscriber_counts(
        std::move(question), [&](const Texts& all) { answers.push_back(all); });
  };
  const Texts both = {"2 heard who?", "3 heard who?"};
  query_peers("who?");
  CHECK(answers.empty());
  cluster.settle();
  CHECK(answers == std::vector<Texts>{both});

  query_peers("who?");
  cluster.node(1).publishing.on_peer_down(NodeId{3});
  cluster.settle();
  CHECK(answers.back() == Texts{"2 heard who?"});

  cluster.loses = true;
  query_peers("who?");
  cluster.run_for(PubSubRelay::kSubscriberCountTimeoutMs / 2);
  CHECK(answers.size() == 2);
  cluster.run_for(PubSubRelay::kSubscriberCountTimeoutMs);
  CHECK(answers.back().empty());

  cluster.is_connected = false;
  query_peers("who?");
  CHECK(answers.size() == 4);
}

TEST_CASE("a message whose channel is longer than its body is ignored", "[publishing]") {
  Cluster cluster;
  cluster.node(2).listens = true;
  cluster.node(2).publishing.receive(NodeId{1}, {PubSubMessageKind::kMessage, 0, 4, "abc"});
  cluster.node(2).publishing.receive(NodeId{1}, {PubSubMessageKind::kMessage, 0, 1, "abc"});
  CHECK(cluster.node(2).take() == Texts{"a: bc"});
}

TEST_CASE("a message waits for that of an earlier script, on every node", "[publishing]") {
  Cluster cluster;
  cluster.node(1).listens = cluster.node(2).listens = true;
  cluster.node(1).publishing.on_script_published(kFirstDataGroup, Index{40});
  CHECK_FALSE(cluster.node(1).publishing.publish_to_peers(false, "a", "plain"));
  cluster.settle();
  for (Node* node : {&cluster.node(1), &cluster.node(2)}) {
    node->publishing.deliver_message_from_log(kFirstDataGroup, Index{39}, {}, false, "a", "other");
    CHECK(node->take() == Texts{"a: other"});
    node->publishing.deliver_message_from_log(kFirstDataGroup, Index{40}, {}, false, "a", "script");
    CHECK(node->publishing.has_undelivered_messages());
    CHECK(node->take() == Texts{"a: script", "a: plain"});
  }
}

TEST_CASE("the message of a script waits for an earlier one of its node", "[publishing]") {
  Cluster cluster;
  Node& second = cluster.node(2);
  second.listens = true;
  cluster.publish(1, "a", "plain");
  const PubSubMessageId sent = cluster.node(1).publishing.last_sent_message_id();
  second.publishing.deliver_message_from_log(kFirstDataGroup, Index{40}, sent, false, "a",
                                             "script");
  second.publishing.deliver_message_from_log(kFirstDataGroup, Index{41}, {}, false, "a", "next");
  CHECK(second.take().empty());
  cluster.settle();
  CHECK(second.take() == Texts{"a: plain", "a: script", "a: next"});
}

TEST_CASE("a lost message delays others only once, and not for long", "[publishing]") {
  Cluster cluster;
  Node& second = cluster.node(2);
  second.listens = true;
  cluster.publish(1, "a", "lost");
  cluster.wire.clear();
  const PubSubMessageId sent = cluster.node(1).publishing.last_sent_message_id();
  second.publishing.deliver_message_from_log(kFirstDataGroup, Index{40}, sent, false, "a",
                                             "script");
  cluster.run_for(MessageReorderBuffer::kMaxWaitMs + 50);
  second.publishing.deliver_message_from_log(kFirstDataGroup, Index{41}, sent, false, "a", "next");
  CHECK(second.received == Texts{"a: script", "a: next"});
  CHECK(cluster.node(1).publishing.last_sent_message_id() == PubSubMessageId{});
}

TEST_CASE("messages stop waiting when they need too much memory", "[publishing]") {
  Cluster cluster;
  Node& second = cluster.node(2);
  second.listens = true;
  const std::string half(MessageReorderBuffer::kMaxQueuedBytes / 2, 'x');
  second.publishing.deliver_message_from_log(kFirstDataGroup, Index{40}, {NodeId{1}, 1}, false, "a",
                                             half);
  CHECK(second.take().empty());
  second.publishing.deliver_message_from_log(kFirstDataGroup, Index{41}, {NodeId{1}, 2}, false, "a",
                                             half);
  CHECK(second.take().size() == 1);
}

TEST_CASE("a node learns the subscriber counts that it has missed or forgotten", "[publishing]") {
  Cluster cluster;
  cluster.loses = GENERATE(false, true);
  cluster.node(2).publishing.subscriber_counts().set_local_count(SubscriptionKind::kPattern, "a*",
                                                                 3);
  cluster.node(2).publishing.subscriber_counts().send_changes();
  cluster.settle();
  if (!std::exchange(cluster.loses, false)) cluster.node(1).publishing.on_peer_down(NodeId{2});
  const SubscriberCountExchange& counts = cluster.node(1).publishing.subscriber_counts();
  CHECK(counts.count_remote_receivers(SubscriptionKind::kChannel, "ab", 1000).count == 0);
  cluster.run_for(2 * SubscriberCountExchange::kKeepaliveIntervalMs);
  CHECK(counts.count_remote_receivers(SubscriptionKind::kChannel, "ab", 1000).count == 3);
}

TEST_CASE("a silent peer delays only the first subscription", "[publishing]") {
  Cluster cluster;
  cluster.loses = true;
  SubscriberCountExchange& counts = cluster.node(1).publishing.subscriber_counts();
  int confirmed_count = 0;
  counts.set_local_count(SubscriptionKind::kChannel, "a", 1);
  counts.when_peers_have_counts([&] { ++confirmed_count; });
  counts.send_changes();
  CHECK(confirmed_count == 0);
  cluster.run_for(2 * SubscriberCountExchange::kConfirmationTimeoutMs);
  counts.set_local_count(SubscriptionKind::kChannel, "a", 2);
  counts.when_peers_have_counts([&] { ++confirmed_count; });
  CHECK(confirmed_count == 2);
}

}  // namespace seshat::pubsub_relay_test
