// Which clients get a message, and what they receive. The layout of messages is that of Redis 7.0.
#include "seshat/server/subscriptions.hpp"

#include <algorithm>
#include <cstdint>
#include <random>
#include <set>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <vector>

#include "support/catch.hpp"

namespace seshat::subscriptions_test {
namespace {

using Kind = SubscriptionKind;
// A client, and the pattern that matched; "" for none.
using Receiver = std::pair<std::uint64_t, std::string>;

std::vector<Receiver> receivers(const Subscriptions& subscriptions, std::string_view channel,
                                bool is_sharded = false) {
  std::vector<Receiver> found;
  Subscriptions::MatchCursor cursor;
  (void)subscriptions.visit_receivers({channel, "text", is_sharded}, cursor,
                                      GlobMatcher::kUnlimited,
                                      [&](const std::string* pattern, auto& ids) {
                                        for (const std::uint64_t id : ids)
                                          found.emplace_back(id, pattern ? *pattern : "");
                                      });
  std::ranges::sort(found);
  return found;
}

}  // namespace

TEST_CASE("a message goes to the subscribers of its channel and of each pattern that matches",
          "[pubsub]") {
  Subscriptions subscriptions;
  Subscriber one;
  Subscriber two;
  CHECK(subscriptions.add(1, one, Kind::kChannel, "news"));
  CHECK(subscriptions.add(1, one, Kind::kPattern, "n*"));
  CHECK(subscriptions.add(1, one, Kind::kPattern, "*s"));
  CHECK(subscriptions.add(2, two, Kind::kChannel, "news"));
  CHECK(receivers(subscriptions, "news") ==
        std::vector<Receiver>{{1, ""}, {1, "*s"}, {1, "n*"}, {2, ""}});
  CHECK(receivers(subscriptions, "new") == std::vector<Receiver>{{1, "n*"}});
  CHECK(receivers(subscriptions, "other").empty());
}

TEST_CASE("shard channels have names of their own, and patterns do not match them", "[pubsub]") {
  Subscriptions subscriptions;
  Subscriber one;
  Subscriber two;
  subscriptions.add(1, one, Kind::kChannel, "news");
  subscriptions.add(1, one, Kind::kPattern, "*");
  subscriptions.add(2, two, Kind::kShardChannel, "news");
  CHECK(receivers(subscriptions, "news", true) == std::vector<Receiver>{{2, ""}});
  CHECK(receivers(subscriptions, "news") == std::vector<Receiver>{{1, ""}, {1, "*"}});
}

TEST_CASE("a second subscription to the same name changes nothing", "[pubsub]") {
  Subscriptions subscriptions;
  Subscriber one;
  CHECK(subscriptions.add(1, one, Kind::kChannel, "news"));
  CHECK_FALSE(subscriptions.add(1, one, Kind::kChannel, "news"));
  CHECK(one.subscription_count(Kind::kChannel) == 1);
  CHECK(receivers(subscriptions, "news").size() == 1);
  CHECK(subscriptions.remove(1, one, Kind::kChannel, "news"));
  CHECK_FALSE(subscriptions.remove(1, one, Kind::kChannel, "news"));
  CHECK(subscriptions.empty());
}

TEST_CASE("a client that leaves costs the others nothing, and leaves no name behind", "[pubsub]") {
  Subscriptions subscriptions;
  Subscriber one;
  Subscriber two;
  for (const Kind kind : {Kind::kChannel, Kind::kPattern, Kind::kShardChannel}) {
    subscriptions.add(1, one, kind, "mine");
    subscriptions.add(1, one, kind, "ours");
    subscriptions.add(2, two, kind, "ours");
  }
  subscriptions.remove_all(1, one);
  CHECK_FALSE(one.has_subscriptions());
  CHECK(one.memory_bytes() == 0);
  CHECK(receivers(subscriptions, "ours") == std::vector<Receiver>{{2, ""}, {2, "ours"}});
  for (const Kind kind : {Kind::kChannel, Kind::kPattern, Kind::kShardChannel}) {
    GlobMatcher glob;
    CHECK(subscriptions.subscribed_names(kind, std::nullopt, glob) ==
          std::vector<std::string_view>{"ours"});
    CHECK(subscriptions.subscriber_count(kind, "ours") == 1);
    CHECK(subscriptions.subscriber_count(kind, "mine") == 0);
  }
}

TEST_CASE("the names of one kind are listed in order, also if they are removed in between",
          "[pubsub]") {
  Subscriptions subscriptions;
  Subscriber one;
  for (const std::string_view name : {"c", "", "a", "b"}) {
    subscriptions.add(1, one, Kind::kChannel, name);
    subscriptions.add(1, one, Kind::kShardChannel, name);
  }
  subscriptions.add(1, one, Kind::kPattern, "p");
  const std::vector<std::string> names = one.subscribed_names(Kind::kChannel);
  CHECK(names == std::vector<std::string>{"", "a", "b", "c"});
  for (const std::string& name : names) subscriptions.remove(1, one, Kind::kChannel, name);
  CHECK(one.subscribed_names(Kind::kChannel).empty());
  CHECK(one.subscription_count(Kind::kShardChannel) == 4);
  GlobMatcher glob;
  CHECK(subscriptions.subscribed_names(Kind::kShardChannel, "[ab]", glob) ==
        std::vector<std::string_view>{"a", "b"});
}

TEST_CASE("subscribers receive an array in RESP2 and a push in RESP3", "[pubsub]") {
  const PublishedMessage message{"news", "hello"};
  const std::string pattern = "n*";
  CHECK(encode_pubsub_message(message, nullptr, resp::Protocol::kResp2) ==
        "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$5\r\nhello\r\n");
  CHECK(encode_pubsub_message(message, &pattern, resp::Protocol::kResp3) ==
        ">4\r\n$8\r\npmessage\r\n$2\r\nn*\r\n$4\r\nnews\r\n$5\r\nhello\r\n");
  CHECK(encode_pubsub_message({"news", "", true}, nullptr, resp::Protocol::kResp3) ==
        ">3\r\n$8\r\nsmessage\r\n$4\r\nnews\r\n$0\r\n\r\n");
}

TEST_CASE("after any sequence of changes, a message reaches exactly the subscribers of its channel",
          "[pubsub]") {
  constexpr std::size_t kClients = 5;
  const std::vector<std::string> names = {"a", "b", "c", "d"};
  std::mt19937 random(26);
  Subscriptions subscriptions;
  std::vector<Subscriber> clients(kClients);
  std::set<std::pair<std::string, std::uint64_t>> expected;
  for (int step = 0; step < 5'000; ++step) {
    const std::uint64_t id = random() % kClients;
    const std::string& name = names[random() % names.size()];
    const auto choice = random() % 20;
    if (choice == 0) {
      subscriptions.remove_all(id, clients[id]);
      std::erase_if(expected, [&](const auto& each) { return each.second == id; });
    } else if (choice < 10) {
      const bool was_new = expected.emplace(name, id).second;
      REQUIRE(subscriptions.add(id, clients[id], Kind::kChannel, name) == was_new);
    } else {
      const bool was_there = expected.erase({name, id}) == 1;
      REQUIRE(subscriptions.remove(id, clients[id], Kind::kChannel, name) == was_there);
    }
    std::vector<Receiver> wanted;
    for (const auto& [channel, client] : expected) {
      if (channel == name) wanted.emplace_back(client, "");
    }
    REQUIRE(receivers(subscriptions, name) == wanted);
    REQUIRE(subscriptions.empty() == expected.empty());
  }
}

}  // namespace seshat::subscriptions_test
