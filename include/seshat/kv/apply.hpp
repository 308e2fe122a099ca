// SPDX-License-Identifier: Apache-2.0
// seshat/kv/apply.hpp - declares the functions of kv.hpp that the state machine calls.
//
// Threads: see kv/state_machine.hpp.
#ifndef SESHAT_KV_APPLY_HPP
#define SESHAT_KV_APPLY_HPP

#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/cluster/state_machine.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/kv/transaction.hpp"
#include "seshat/resp.hpp"

namespace seshat {

struct Command;

// A command of a log entry, with everything that kv::apply_command() needs to run it.
struct CommandToApply {
  Keyspace& keyspace;
  std::span<const std::string_view> args;  // the command's name, followed by its arguments
  std::uint64_t max_value_size_bytes = 0;
  std::string& reply;
  const Budget* budget = nullptr;  // the limits of the enclosing transaction, if any
  bool is_reply_awaited = true;    // whether anyone waits for the reply
  // The remaining fields are mainly for scripts.
  std::uint64_t max_key_size_bytes = 0;
  resp::Protocol protocol = resp::Protocol::kResp3;
  std::string_view permissions = {};   // the script's ACL rules; empty: no restrictions
  bool is_blocking_retry = false;      // this is a retry of a blocking command
  std::uint64_t max_memory_bytes = 0;  // the script's memory limit, as in Operation
  KeyScope scope = {};                 // the keys that the script may use
  DiskSpaceState disk_state = {};      // decides whether the script may add data
  std::uint32_t database_count = kStandardDatabaseCount;  // for MOVE, SWAPDB and COPY
  std::string_view subscribers = {};                      // see Operation::subscribers
  std::string_view add_ons = {};                          // see Operation::add_ons
};

namespace kv {

// Executes one command of a committed entry, and appends its reply or error to `to_apply.reply`.
// Returns false if the command is unknown to this node or has the wrong arity. May return true
// without a reply if the log entry has exceeded its work limit.
[[nodiscard]] bool apply_command(const CommandToApply& to_apply);
// Returns the keys that a command names, or none if this node does not know the command.
[[nodiscard]] std::vector<std::string_view> keys_of(std::span<const std::string_view> args);
// Checks the key and value sizes of a command that a script calls. Returns an error text, or "".
// The text is part of the script's result, so it must be the same on every replica.
[[nodiscard]] std::string_view argument_size_error(const Command& command,
                                                   std::span<const std::string_view> args,
                                                   const CommandToApply& to_apply);
// Rolls back the transaction or script if `reply` is an error about a limit that only Seshat has.
// Programs written for Redis do not expect such errors, so without a rollback their work would stay
// half done.
void undo_if_limit_error(const CommandToApply& to_apply, std::string_view reply);

}  // namespace kv

}  // namespace seshat

#endif  // SESHAT_KV_APPLY_HPP
