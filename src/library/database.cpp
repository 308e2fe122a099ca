// The library `seshat`: the node that runs behind database.hpp, compiled once, so that programs
// which include that header build in seconds.
#include "seshat/database.hpp"

#include <chrono>
#include <utility>

#include "seshat/add_ons.hpp"
#include "seshat/database/embedded_node.hpp"

namespace seshat {

Result<Database> Database::open(Options options) {
  install_add_ons(add_ons::all());
  const bool is_alone = options.members.size() <= 1 && options.join_addr.empty();
  const std::chrono::milliseconds leader_timeout = options.leader_timeout;
  auto node = EmbeddedNode::start(std::move(options));
  if (!node) return node.error();
  Database database(std::move(*node), leader_timeout);
  if (is_alone) (void)database.exists("");  // until it leads
  return database;
}

}  // namespace seshat
