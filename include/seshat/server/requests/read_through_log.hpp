// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/read_through_log.hpp - runs a read of locked keys as a transaction.
//
// ReadRequest (read.hpp) and MultiShardRequest (multi_shard.hpp) use this when the keys of a read
// keep changing or stay locked.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_READ_THROUGH_LOG_HPP
#define SESHAT_SERVER_REQUESTS_READ_THROUGH_LOG_HPP

#include <algorithm>
#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "seshat/format/records.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/transaction.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/requests.hpp"

namespace seshat {

// Proposes a read to the Raft log as a transaction, so that it waits in line for the locks on its
// keys. An ordinary read would starve if its keys were constantly locked. The request's on_done()
// must call finish_read_through_log().
inline void propose_read_through_log(Request& request) {
  ConnectionHost& host = request.requests.host;
  // Owns the numeric strings that the operation's arguments point to.
  std::vector<std::string> number_arg_storage;
  Operation operation{.type = OperationType::kTransaction,
                      .arguments = encode_transaction({}, {{request.route.database, &request.args}},
                                                      number_arg_storage),
                      .max_transaction_size_bytes = std::min<std::uint64_t>(
                          host.limits().max_transaction_size_bytes, host.max_reply_bytes()),
                      .routing_epoch = request.route.routing_epoch,
                      .may_wait_for_locks = true};
  request.route.must_forward = true;
  if (request.route.multi_shard_mask != 0)
    return host.store().propose_multi_shard(operation, request.retry_wait_ms(), request);
  (void)host.store().propose(request.route.group, std::move(operation), request);
}

// Replies to a read that was executed through the Raft log.
inline void finish_read_through_log(Request& request, const Outcome& outcome) {
  // Retry unless the outcome is a valid reply. A retry can help even if the read was too large for
  // the Raft log: if its keys are unlocked by then, it does not need the log.
  if (outcome.kind != Outcome::Kind::kReply || !kv::is_valid_outcome(outcome, true, 1))
    return request.on_failed(Refusal::kRetry);
  resp::Writer reply_writer = request.writer();
  kv::reply_outcome(outcome, request.command, reply_writer);
  request.requests.finish(request);
}

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_READ_THROUGH_LOG_HPP
