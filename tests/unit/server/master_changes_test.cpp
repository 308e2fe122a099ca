// The messages that clients of Redis Sentinel get when another node leads.
#include "seshat/base/glob.hpp"
#include "seshat/server/subscriptions.hpp"

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "support/catch.hpp"

namespace seshat::master_changes_test {
namespace {

using Texts = std::vector<std::string>;

ClusterNode node(std::uint64_t id, std::uint16_t tls_port) {
  ClusterNode node;
  node.id = NodeId{id};
  node.host = "10.0.0." + std::to_string(id);
  node.port = 6379;
  node.tls_port = tls_port;
  return node;
}

SwitchMasterAnnouncer::Announcements lead(SwitchMasterAnnouncer& changes,
                                          const ClusterNode& leader) {
  return changes.record_new_leader(RoutingTable(), kFirstDataGroup, leader);
}

}  // namespace

TEST_CASE("each known name gets a message with the old and the new address", "[sentinel]") {
  SwitchMasterAnnouncer changes;
  for (const std::string_view name : split("mymaster, orders,", ", "))
    changes.add_master_name(name);
  changes.add_master_name("orders");
  CHECK(lead(changes, node(1, 0)).plain_messages.empty());  // the first leader replaces none
  CHECK(changes.last_known_leader(kFirstDataGroup) == NodeId{1});
  const SwitchMasterAnnouncer::Announcements texts = lead(changes, node(2, 6390));
  CHECK(texts.plain_messages ==
        Texts{"mymaster 10.0.0.1 6379 10.0.0.2 6379", "orders 10.0.0.1 6379 10.0.0.2 6379"});
  CHECK(texts.tls_messages ==
        Texts{"mymaster 10.0.0.1 6379 10.0.0.2 6390", "orders 10.0.0.1 6379 10.0.0.2 6390"});
}

TEST_CASE("clients can't make a node remember any number of names", "[sentinel]") {
  SwitchMasterAnnouncer changes;
  changes.add_master_name(std::string(SwitchMasterAnnouncer::kMaxMasterNameBytes + 1, 'n'));
  (void)lead(changes, node(1, 0));
  CHECK(lead(changes, node(2, 0)).plain_messages.empty());
  for (std::size_t i = 0; i < 2 * SwitchMasterAnnouncer::kMaxMasterNames; ++i) {
    changes.add_master_name(std::to_string(i));
  }
  (void)lead(changes, node(1, 0));
  CHECK(lead(changes, node(2, 0)).plain_messages.size() == SwitchMasterAnnouncer::kMaxMasterNames);
}

}  // namespace seshat::master_changes_test
