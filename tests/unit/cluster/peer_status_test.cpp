// What the nodes that a node dials say of themselves.
#include "seshat/cluster/topology.hpp"

#include "support/catch.hpp"

namespace seshat::peer_status_test {
namespace {

using seshat::NodeId;
using seshat::PeerStatuses;

}  // namespace

TEST_CASE("what is known of nodes that stay is kept when the set of dialed nodes changes",
          "[peer_status]") {
  PeerStatuses nodes;
  CHECK(nodes.set_peer_addrs({{{2}, "b:1"}, {{3}, "c:1"}}));
  CHECK_FALSE(nodes.set_peer_addrs({{{2}, "b:1"}, {{3}, "c:1"}}));
  nodes.on_peer_status({2}, {.version = "2"}, 0);
  nodes.on_peer_status({3}, {.version = "3"}, 0);
  CHECK(nodes.set_peer_addrs({{{2}, "b:2"}, {{4}, "d:1"}}));
  REQUIRE(nodes.last_status_report({2}) != nullptr);
  CHECK(nodes.last_status_report({2})->status.version == "2");
  CHECK(nodes.last_status_report({3}) == nullptr);
}

TEST_CASE("a status is fresh for five seconds, and remembered for longer", "[peer_status]") {
  PeerStatuses nodes;
  nodes.set_peer_addrs({{{2}, "b:1"}});
  CHECK_FALSE(nodes.recent_status_of({2}, 0));
  nodes.on_peer_status({2}, {.disk_low = true}, 1000);
  CHECK(nodes.recent_status_of({2}, 6000)->disk_low);
  CHECK_FALSE(nodes.recent_status_of({2}, 6001));
  CHECK(nodes.last_status_report({2})->received_at_ms == 1000);
  nodes.on_peer_status({5}, {}, 1000);  // is not dialed
  CHECK(nodes.last_status_report({5}) == nullptr);
}

TEST_CASE("a refusal is news when its reason is new, and after both had accepted each other",
          "[peer_status]") {
  PeerStatuses nodes;
  nodes.set_peer_addrs({{{2}, "b:1"}});
  CHECK(nodes.record_refusal_reason_if_new({2}, "wiped"));
  CHECK_FALSE(nodes.record_refusal_reason_if_new({2}, "wiped"));
  CHECK(nodes.record_refusal_reason_if_new({2}, "another cluster"));
  nodes.on_handshake_accepted({2});
  CHECK(nodes.record_refusal_reason_if_new({2}, "another cluster"));
  CHECK(nodes.record_refusal_reason_if_new({9}, "no member"));
  CHECK_FALSE(nodes.record_refusal_reason_if_new({9}, "no member"));
}

}  // namespace seshat::peer_status_test
