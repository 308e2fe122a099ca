// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/remote_read_messages.hpp - a remote read and its reply (remote_reads.hpp).
//
// Threads: any.
#ifndef SESHAT_SERVER_REQUESTS_REMOTE_READ_MESSAGES_HPP
#define SESHAT_SERVER_REQUESTS_REMOTE_READ_MESSAGES_HPP

#include <cstdint>
#include <string>
#include <vector>

#include "seshat/format/records.hpp"
#include "seshat/slots.hpp"

namespace seshat {

// A read that a node forwards to the shard's leader, because the node has no replica of the shard.
struct RemoteRead {
  std::string command_name;  // full name of the command
  std::vector<std::string> args;
  bool is_resp3 = false;
  std::uint32_t database = 0;
  Slot slot = 0;
  // The keys that a script may use.
  KeyScope scope;
  std::string acl_rules;             // the user's ACL rules; set only for scripts
  bool is_blocking_command = false;  // the command may block, like XREAD BLOCK
  bool is_blocking_retry = false;    // this is a retry of a blocked read
  // The version of the routing table with which the read was routed.
  std::uint64_t routing_epoch = 0;
  // Whether to report the keys that a script reads, for CLIENT TRACKING.
  bool reports_read_keys = false;
};

// The leader's answer to a RemoteRead. An empty `reply` means that a blocking read has found
// nothing. `args` then holds the arguments for the next attempt.
struct RemoteReply {
  std::string reply;
  std::vector<std::string> args;
  // Commands and keys that a script used; see RemoteRead::reports_read_keys.
  std::string script_call_report = {};
};

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_REMOTE_READ_MESSAGES_HPP
