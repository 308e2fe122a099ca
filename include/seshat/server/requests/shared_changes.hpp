// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/shared_changes.hpp - local commands whose effect other nodes must learn.
//
// Such a command takes effect on this node at once. Its reply waits for the other nodes, because
// the application may use another node as soon as it has the reply.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_SHARED_CHANGES_HPP
#define SESHAT_SERVER_REQUESTS_SHARED_CHANGES_HPP

#include "seshat/server/requests.hpp"

namespace seshat {

// Runs SUBSCRIBE, UNSUBSCRIBE or one of their variants.
inline void run_subscription_change(InFlightRequests& requests, const Command& command, Args args) {
  ServerControl& server = requests.host.control();
  Request& request = requests.add(&command, TransactionQueue::command_size_bytes(args));
  request.is_suppressed = false;  // CLIENT REPLY does not suppress confirmations
  command.local({command, args, requests.session, server, request.reply});
  requests.replies.set_memory_usage(request, request.reply.capacity());
  requests.replies.hold_messages_behind(request);
  server.when_peers_know_subscribers([&request] { request.requests.finish(request); });
}

// Runs a CONFIG SET that names notify-keyspace-events.
inline void run_key_event_setting_change(InFlightRequests& requests, const Command& command,
                                         Args args) {
  ServerControl& server = requests.host.control();
  Request& request = requests.add(&command, 0);
  command.local({command, args, requests.session, server, request.reply});
  if (request.reply.starts_with('-')) return requests.finish(request);
  requests.delay_later_requests(request);
  server.when_key_event_setting_is_shared([&request](bool is_shared) {
    if (!is_shared) {
      request.reply.clear();
      request.writer().error(
          "ERR timeout: the other nodes may lack the new notify-keyspace-events; set it again");
    }
    request.requests.finish(request);
  });
}

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_SHARED_CHANGES_HPP
