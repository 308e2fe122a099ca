// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/feed.hpp - turns the feed of changes on, and sends it to replicas (docs/standby.md).
//
// The core records the feed, because every write takes part in that (format/feed.hpp, kv/feed/).
// This add-on needs the add-on "backup", which makes the first copy of all keys.
//
// Threads: any.
#ifndef SESHAT_ADD_ONS_FEED_HPP
#define SESHAT_ADD_ONS_FEED_HPP

#include "seshat/add_on.hpp"
#include "seshat/add_ons/feed/commands.hpp"
#include "seshat/add_ons/feed/feed_server.hpp"

namespace seshat::add_ons {

[[nodiscard]] inline AddOn feed() {
  return {.name = "feed",
          .key_commands = {feed::kCommands},
          .local_commands = {feed::kReplicaCommands},
          .open_on_server = &make_part<feed::FeedServer>};
}

}  // namespace seshat::add_ons

#endif  // SESHAT_ADD_ONS_FEED_HPP
