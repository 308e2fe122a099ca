// Publish/subscribe between processes: any node to any node, slow subscribers, and nodes that die.
#include <string>
#include <vector>

#include "harness.hpp"

namespace seshat::tests::pubsub_test {
namespace {

std::string message(const std::string& channel, const std::string& text) {
  return "message " + channel + " " + text;
}

std::string subscribed(const std::string& channel) { return "subscribe " + channel + " :1"; }

}  // namespace

TEST_CASE("a message published on any node reaches the subscribers of every node") {
  Cluster cluster;
  (void)cluster.leader();
  std::vector<Client> subscribers;
  for (const int node : cluster.nodes()) {
    subscribers.push_back(cluster.client(node));
    REQUIRE(subscribers.back().ask("SUBSCRIBE", "news") == subscribed("news"));
  }
  const std::string large(3 << 20, 'x');  // longer than a frame between nodes
  for (const int node : cluster.nodes()) {
    Client publisher = cluster.client(node);
    for (const std::string& text : {std::string("one"), large, std::string()}) {
      CHECK(publisher.ask("PUBLISH", "news", text) == ":1");  // it counts its own node's clients
      for (Client& subscriber : subscribers) {
        CHECK(subscriber.receive() == message("news", text));
      }
    }
  }
}

TEST_CASE("a message that is published after a subscription was confirmed arrives") {
  Cluster cluster;
  (void)cluster.leader();
  Client publisher = cluster.client(1);
  // The other nodes have no subscribers, and tell the first one.
  for (int i = 0; i < 100; ++i) CHECK(publisher.ask("PUBLISH", "nobody", "x") == ":0");
  for (const int node : cluster.others(1)) {
    Client subscriber = cluster.client(node);
    REQUIRE(subscriber.ask("SUBSCRIBE", "a") == subscribed("a"));
    CHECK(publisher.ask("PUBLISH", "a", "hi") == ":0");
    CHECK(subscriber.receive() == message("a", "hi"));
  }
}

// Many programs do this, because one Redis server always executes the SUBSCRIBE first.
TEST_CASE("a message arrives although its publisher did not wait for the reply to SUBSCRIBE") {
  Cluster cluster({.settings = {{"node.threads", "1"}}});
  const std::vector<int> others = cluster.others(cluster.leader());
  Client subscriber = cluster.client(others.at(0));
  Client publisher = cluster.client(others.at(1));
  // Until a new node knows the users of its cluster, SUBSCRIBE waits. So does PUBLISH.
  for (Client* client : {&subscriber, &publisher}) {
    REQUIRE(client->ask("PUBLISH", "nobody", "hi") == ":0");
  }
  for (int i = 0; i < 200; ++i) {
    const std::string channel = std::to_string(i);
    subscriber.send({"SUBSCRIBE", channel});
    REQUIRE(publisher.ask("PUBLISH", channel, "hi") == ":0");
    (void)subscriber.receive();
    REQUIRE(subscriber.receive() == message(channel, "hi"));
  }
}

TEST_CASE("for applications, PUBSUB counts the subscribers of all nodes") {
  Cluster cluster({.settings = {{"client.mode", "\"standalone\""}}});
  (void)cluster.leader();
  std::vector<Client> subscribers;
  for (const int node : cluster.nodes()) {
    subscribers.push_back(cluster.client(node));
    REQUIRE(subscribers.back().ask("SUBSCRIBE", "a") == subscribed("a"));
  }
  for (const int node : cluster.nodes()) {
    CHECK(cluster.client(node).ask("PUBSUB", "NUMSUB", "a", "b") == "a :3 b :0");
  }
  cluster.kill(1);
  Client client = cluster.client(2);
  CHECK(eventually(20s, [&] { return client.ask("PUBSUB", "NUMSUB", "a") == "a :2"; }));
}

TEST_CASE("the messages of one publisher arrive in order, and elections do not end subscriptions") {
  Cluster cluster;
  REQUIRE(cluster.settled());
  const int leader = cluster.leader();
  const std::vector<int> followers = cluster.others(leader);
  Client subscriber = cluster.client(followers.at(0));
  Client publisher = cluster.client(followers.at(1));
  REQUIRE(subscriber.ask("SUBSCRIBE", "a") == subscribed("a"));
  const auto publish = [&](int from, int to) {
    std::vector<Arguments> requests;
    for (int i = from; i < to; ++i) requests.push_back({"PUBLISH", "a", std::to_string(i)});
    (void)publisher.pipeline(requests);
    int wrong = 0;
    for (int i = from; i < to; ++i) {
      wrong += subscriber.receive() == message("a", std::to_string(i)) ? 0 : 1;
    }
    return wrong;
  };
  CHECK(publish(0, 5'000) == 0);
  cluster.kill(leader);
  CHECK(publish(5'000, 10'000) == 0);  // publishing needs no leader
  REQUIRE(cluster.cluster_client().ask("SET", "k", "v") == "+OK");
  CHECK(publish(10'000, 10'100) == 0);
}

TEST_CASE("a subscriber that does not read is disconnected, and the others miss nothing") {
  Cluster cluster;
  (void)cluster.leader();
  Client slow = cluster.client(1);
  Client fast = cluster.client(1);
  Client publisher = cluster.client(2);
  REQUIRE(slow.ask("SUBSCRIBE", "a") == subscribed("a"));
  REQUIRE(fast.ask("SUBSCRIBE", "a") == subscribed("a"));
  const std::string text(65'536, 'x');
  int wrong = 0;
  const auto was_disconnected = [&] {
    for (int i = 0; i < 100; ++i) {
      (void)publisher.ask("PUBLISH", "a", text);
      wrong += fast.receive() == message("a", text) ? 0 : 1;
    }
    return cluster.figure(1, "stats", "client_output_buffer_limit_disconnections") == 1;
  };
  CHECK(eventually(30s, was_disconnected));
  CHECK(wrong == 0);
  CHECK(cluster.figure(1, "stats", "pubsub_channels") == 1);
}

TEST_CASE("a message of a transaction is sent once, although every node applies the entry") {
  Cluster cluster;
  const int leader = cluster.leader();
  std::vector<Client> subscribers;
  for (const int node : cluster.nodes()) {
    subscribers.push_back(cluster.client(node));
    REQUIRE(subscribers.back().ask("SUBSCRIBE", "a") == subscribed("a"));
  }
  Client client = cluster.client(leader);
  REQUIRE(client.ask("MULTI") == "+OK");
  REQUIRE(client.ask("SET", "k", "v") == "+QUEUED");
  REQUIRE(client.ask("PUBLISH", "a", "once") == "+QUEUED");
  CHECK(client.ask("EXEC") == "+OK :1");
  CHECK(client.ask("PUBLISH", "a", "end") == ":1");
  for (Client& subscriber : subscribers) {
    CHECK(subscriber.receive() == message("a", "once"));
    CHECK(subscriber.receive() == message("a", "end"));
  }
}

TEST_CASE("a message of a script is sent once by each node, after what the script wrote") {
  Cluster cluster({.settings = {{"client.mode", "\"standalone\""}}});
  // The count needs the cluster's version, which comes with its members.
  REQUIRE(cluster.settled());
  std::vector<Client> subscribers;
  for (const int node : cluster.nodes()) {
    subscribers.push_back(cluster.client(node));
    REQUIRE(subscribers.back().ask("SUBSCRIBE", "a") == subscribed("a"));
  }
  const std::string body = "redis.call('incr', KEYS[1]) return redis.call('publish', 'a', ARGV[1])";
  for (const int node : cluster.nodes()) {
    const std::string text = "from " + std::to_string(node);
    CHECK(cluster.client(node).ask("EVAL", body, "1", "n", text) == ":3");
    for (Client& subscriber : subscribers) CHECK(subscriber.receive() == message("a", text));
  }
}

TEST_CASE("messages of scripts, transactions and PUBLISH arrive in the order of their requests") {
  Cluster cluster({.settings = {{"client.mode", "\"standalone\""}}});
  (void)cluster.leader();
  std::vector<Client> subscribers;
  for (const int node : cluster.nodes()) {
    subscribers.push_back(cluster.client(node));
    REQUIRE(subscribers.back().ask("SUBSCRIBE", "a") == subscribed("a"));
  }
  const std::string body = "return redis.call('publish', 'a', ARGV[1])";
  for (const int node : cluster.nodes()) {
    std::string pipeline;
    for (int i = 0; i < 30; i += 3) {
      pipeline += Client::encoded({"EVAL", body, "0", std::to_string(i)});
      pipeline += "PUBLISH a " + std::to_string(i + 1) + "\r\n";
      pipeline += "MULTI\r\nINCR n\r\nPUBLISH a " + std::to_string(i + 2) + "\r\nEXEC\r\n";
    }
    Client publisher = cluster.client(node);
    publisher.send_raw(pipeline);
    for (Client& subscriber : subscribers) {
      for (int i = 0; i < 30; ++i) REQUIRE(subscriber.receive() == message("a", std::to_string(i)));
    }
  }
}

TEST_CASE("clients of Redis Sentinel hear of a new leader on every node") {
  Cluster cluster;
  REQUIRE(cluster.settled());
  const int leader = cluster.leader();
  std::vector<Client> subscribers;
  for (const int node : cluster.others(leader)) {
    subscribers.push_back(cluster.client(node));
    REQUIRE(subscribers.back().ask("SUBSCRIBE", "+switch-master") == subscribed("+switch-master"));
  }
  cluster.kill(leader);
  const int next = cluster.leader_after(leader, 30s);
  const auto address = [&](int node) { return " 127.0.0.1 " + std::to_string(cluster.port(node)); };
  for (Client& subscriber : subscribers) {
    CHECK(subscriber.receive() ==
          message("+switch-master", "mymaster" + address(leader) + address(next)));
  }
}

TEST_CASE("every node reports the changes of keys to its own subscribers") {
  Cluster cluster({.settings = {{"client.notify_keyspace_events", "\"KEA\""}}});
  (void)cluster.leader();
  std::vector<Client> subscribers;
  for (const int node : cluster.nodes()) {
    subscribers.push_back(cluster.client(node));
    REQUIRE(subscribers.back().ask("PSUBSCRIBE", "__key*__:*") == "psubscribe __key*__:* :1");
  }
  REQUIRE(cluster.cluster_client().ask("SET", "k", "v", "PX", "50") == "+OK");
  for (Client& subscriber : subscribers) {
    for (const std::string event : {"set", "expire", "expired"}) {
      CHECK(subscriber.receive() == "pmessage __key*__:* __keyspace@0__:k " + event);
      CHECK(subscriber.receive() == "pmessage __key*__:* __keyevent@0__:" + event + " k");
    }
  }
}

}  // namespace seshat::tests::pubsub_test
