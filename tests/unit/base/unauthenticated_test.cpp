// Which connection is closed when a port is full.
#include "seshat/base/unauthenticated.hpp"

#include <vector>

#include "support/catch.hpp"

namespace seshat::unauthenticated_test {

TEST_CASE("the oldest stranger of the host with most strangers is closed first", "[base]") {
  UnauthenticatedConnections strangers;
  UnauthenticatedConnections::Id id = 0;
  for (const char* host : {"peer", "flood", "flood", "probe", "flood", "flood"}) {
    strangers.add(++id, host);
  }
  strangers.remove(3);  // it has authenticated
  strangers.remove(3);
  std::vector<UnauthenticatedConnections::Id> closed;
  while (const auto next = strangers.next_to_close()) strangers.remove(closed.emplace_back(*next));
  CHECK(closed == std::vector<UnauthenticatedConnections::Id>{2, 5, 1, 4, 6});
  CHECK(strangers.size() == 0);
}

}  // namespace seshat::unauthenticated_test
