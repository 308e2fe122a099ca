// Messages for which the search for subscribers takes long.
#include "seshat/server/pubsub/message_backlog.hpp"

#include <cstddef>
#include <string>
#include <vector>

#include "support/catch.hpp"

namespace seshat::message_backlog_test {
namespace {

using Texts = std::vector<std::string>;

struct Server {
  // Each of these patterns needs about a million steps for `slow_channel`, and matches it.
  explicit Server(int slow_patterns) {
    for (int i = 0; i < slow_patterns; ++i) {
      const std::string pattern = "*" + std::string(100 + i, 'a') + "b";
      subscriptions.add(1, subscriber, SubscriptionKind::kPattern, pattern);
    }
    subscriptions.add(1, subscriber, SubscriptionKind::kChannel, "news");
  }
  [[nodiscard]] int finish() {
    int turns = 0;
    for (; backlog.must_queue_messages(); ++turns) backlog.resume_delivery();
    return turns;
  }

  const std::string slow_channel = std::string(10'000, 'a') + "b";
  Subscriptions subscriptions;
  Subscriber subscriber;
  Texts sent;
  MessageBacklog backlog{subscriptions,
                         [this](const PublishedMessage& message, const auto*, const auto& ids) {
                           sent.emplace_back(message.text.substr(0, 10));
                           return ids.size();
                         }};
};

}  // namespace

TEST_CASE("a message is sent at once while patterns take little time", "[pubsub]") {
  Server server(2);
  CHECK(server.backlog.count_receivers({"news", "one"}) == 1);
  CHECK(server.backlog.deliver_or_enqueue({server.slow_channel, "two"}) == 2);
  CHECK(server.sent == Texts{"two", "two"});
  CHECK_FALSE(server.backlog.must_queue_messages());
}

TEST_CASE("slow patterns take several turns, and later messages wait behind them", "[pubsub]") {
  Server server(12);
  CHECK(server.backlog.deliver_or_enqueue({server.slow_channel, "first"}) < 6);
  CHECK(server.backlog.deliver_or_enqueue({"news", "second"}) == 1);
  CHECK(server.sent.size() < 6);
  CHECK(server.finish() >= 2);
  Texts expected(12, "first");
  expected.emplace_back("second");
  CHECK(server.sent == expected);
}

TEST_CASE("many messages for many patterns take several turns", "[pubsub]") {
  Server server(100);
  for (int i = 0; i < 5000; ++i) (void)server.backlog.deliver_or_enqueue({"news", "text"});
  CHECK(server.sent.size() < 5000);
  CHECK(server.finish() >= 1);
  CHECK(server.sent.size() == 5000);
}

TEST_CASE("messages beyond the bound of the backlog are lost, and counted", "[pubsub]") {
  Server server(5);
  (void)server.backlog.deliver_or_enqueue({server.slow_channel, "first"});
  const std::string large(MessageBacklog::kMaxQueuedBytes / 2, 'x');
  for (int i = 0; i < 3; ++i) (void)server.backlog.deliver_or_enqueue({"news", large});
  CHECK(server.backlog.take_dropped_message_count() == 1);
  (void)server.finish();
  CHECK(server.sent.size() == 5 + 2);
}

}  // namespace seshat::message_backlog_test
