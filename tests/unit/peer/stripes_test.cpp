// The frames of a stream travel on several gRPC calls in turn.
#include "seshat/peer/stripes.hpp"

#include <memory>
#include <string>
#include <thread>
#include <vector>

#include "unit/peer/nodes.hpp"

namespace seshat::peer_tests::stripes_test {
namespace {

// A node with an accepted stream that has asked for stripes.
struct Striped {
  static PeerOptions patient() {
    PeerOptions options = options_of(1, 0, {});
    options.liveness_timeout_ms = options.rpc_timeout_ms = 60'000;
    return options;
  }
  Striped() {
    stream->greet(2);
    REQUIRE(stream->wait_received(1));
  }
  std::unique_ptr<RawStream> send(std::uint64_t stripe, const std::string& text,
                                  std::uint64_t token) const {
    const std::map<std::string, std::string> metadata = {
        {peer_detail::kTokenName, std::to_string(token)},
        {peer_detail::kStripeName, std::to_string(stripe)}};
    auto call =
        std::make_unique<RawStream>(node.peers->port(), peer_detail::kStripeMethod, metadata);
    Frame frame;
    frame.encoded = {{MessageKind::kSqlTunnel, text}};
    call->send(frame);
    return call;
  }
  std::unique_ptr<RawStream> send(std::uint64_t stripe, const std::string& text) const {
    return send(stripe, text, stream->stripe_token());
  }
  bool receives(const std::vector<std::string>& texts) {
    return node.events.wait([&](const Heard& heard) { return heard.encoded == texts; });
  }

  Node node{1, patient()};
  std::unique_ptr<RawStream> stream = std::make_unique<RawStream>(
      node.peers->port(), peer_detail::kMethod,
      std::map<std::string, std::string>{{peer_detail::kStripesName, "16"}});
};

TEST_CASE("frames arrive in the order of their stripes, and stripes end with their stream") {
  Striped striped;
  const auto second = striped.send(1, "second");
  const auto first = striped.send(0, "first");
  CHECK(striped.receives({"first", "second"}));
  striped.stream.reset();
  CHECK(first->wait_ended());
  CHECK(striped.node.events.wait([](const Heard& heard) { return heard.downs.size() == 1; }));
}

TEST_CASE("a stripe needs the token of its stream, and a number that is free") {
  Striped striped;
  CHECK(striped.send(0, "wrong token", striped.stream->stripe_token() + 1)->wait_ended());
  CHECK(striped.send(16, "wrong number")->wait_ended());
  const auto first = striped.send(0, "first");
  CHECK(striped.receives({"first"}));
  CHECK(striped.send(0, "taken")->wait_ended());
  CHECK(striped.node.events.heard().downs.empty());
}

TEST_CASE("a broken stripe ends its stream") {
  Striped striped;
  std::vector<std::unique_ptr<RawStream>> stripes;
  while (stripes.size() < 16) stripes.push_back(striped.send(stripes.size(), "x"));
  REQUIRE(striped.receives(std::vector<std::string>(16, "x")));
  stripes[0].reset();
  CHECK(striped.stream->wait_ended());
}

TEST_CASE("several threads send at once, and the messages of each keep their order") {
  constexpr std::size_t kCount = 2000;
  const Pair pair;
  const auto send = [&](char name) {
    for (std::size_t i = 0; i < kCount; ++i)
      pair.a->peers->send_now({2}, {MessageKind::kSqlTunnel, name + std::to_string(i)});
  };
  std::thread other(send, 'a');
  send('b');
  other.join();
  REQUIRE(
      pair.b->events.wait([](const Heard& heard) { return heard.encoded.size() == 2 * kCount; }));
  std::map<char, std::size_t> next;
  for (const std::string& text : pair.b->events.heard().encoded)
    REQUIRE(text.substr(1) == std::to_string(next[text[0]]++));
}

}  // namespace
}  // namespace seshat::peer_tests::stripes_test
