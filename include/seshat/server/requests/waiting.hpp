// SPDX-License-Identifier: Apache-2.0
// seshat/server/requests/waiting.hpp - reads and writes that wait until a key has elements.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_REQUESTS_WAITING_HPP
#define SESHAT_SERVER_REQUESTS_WAITING_HPP

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "seshat/server/requests.hpp"

namespace seshat {

// Returns the command's timeout, where 0 means forever. Returns nullopt if the command does not
// block.
[[nodiscard]] inline std::optional<std::uint64_t> blocking_timeout_ms(
    const InFlightRequests& requests, const Command& command, Args args) {
  if (requests.host.blocked_clients() == nullptr || command.block_timeout_of == nullptr)
    return std::nullopt;
  return command.block_timeout_of(args);
}

// A request that waits if it finds nothing, such as BLPOP.
//
//   register_awaited_keys() ──> the read or write runs ──> it finds something ──> reply
//                                  ^                   └─> it finds nothing ──> block_on_keys()
//                                  └── wake() <── a key has changed (server/blocked_clients.hpp)
//
// `BaseRequest` is ReadRequest or WriteRequest.
template <class BaseRequest>
class BlockingRequest final : public BaseRequest, private BlockedRequest {
 public:
  using BaseRequest::args;
  using BaseRequest::BaseRequest;
  using BaseRequest::command;
  using BaseRequest::requests;
  using BaseRequest::route;

  // Registers the request with BlockedClients. Call it before the first attempt.
  void register_awaited_keys(std::uint64_t timeout_ms) {
    const std::vector<std::string_view> arg_views(args.begin(), args.end());
    WaitSpec wait_spec{route.group, route.database, keys_to_block_on(*command, arg_views)};
    if (timeout_ms != 0) wait_spec.deadline_ms = requests.host.control().now_ms() + timeout_ms;
    wait_spec.consumes_elements = !this->is_read();
    wait_spec.wait_queue_name = command->group;
    if (command->consumer_group_of != nullptr)
      wait_spec.wait_queue_name += command->consumer_group_of(arg_views);
    if (pushes_to_destination(*command)) wait_spec.destination_key = arg_views[2];
    blocked_request_id_ = blocked_clients().add(*this, std::move(wait_spec));
    requests.blocking_request = this;
    requests.delay_later_requests(*this);
    if (requests.has_input_ended) unblock_as_timed_out();
  }

  // ---- Request
  void on_finish() override {
    requests.blocking_request = nullptr;
    requests.session.is_blocked = false;
    blocked_clients().remove(blocked_request_id_, this->reply, may_have_missed_key_change());
    if (this->is_read()) prevent_client_caching();
    BaseRequest::on_finish();
  }
  [[nodiscard]] bool is_blocking_command() const override { return true; }
  [[nodiscard]] bool has_ever_blocked() const override { return has_ever_blocked_; }
  // Blocks the request after an attempt has found no data.
  void block_on_keys() override {
    has_ever_blocked_ = requests.session.is_blocked = true;
    this->set_state(Request::State::kBlocked);
    blocked_clients().on_attempt_found_nothing(blocked_request_id_, may_have_missed_key_change());
  }
  // Keeps a blocked request waiting after a transient refusal, and schedules a retry. Returns false
  // if the caller must handle the refusal instead.
  bool try_stay_blocked(Refusal refusal) override {
    constexpr std::uint64_t kRetryDelayMs = 100;
    const bool is_transient = refusal == Refusal::kNotLeader || refusal == Refusal::kNoQuorum ||
                              refusal == Refusal::kRetry || refusal == Refusal::kLogFull ||
                              refusal == Refusal::kBusy;
    if (!is_transient || !has_ever_blocked_ || must_redirect() || requests.is_disconnected)
      return false;
    this->set_state(Request::State::kBlocked);
    blocked_clients().retry_at(blocked_request_id_,
                               requests.host.control().now_ms() + kRetryDelayMs);
    return true;
  }
  void on_rerouted() override {
    blocked_clients().set_raft_group(blocked_request_id_, route.group);
  }
  void unblock_as_timed_out() override {
    blocked_clients().unblock_request(blocked_request_id_, UnblockReason::kTimeout);
  }

 private:
  // ---- BlockedRequest
  void wake() override {
    if (this->timer) this->timer->restart(requests.host.control().now_us());
    this->write_ticket = {};
    this->set_state(Request::State::kRunning);
    // The user may have lost permissions since the last attempt.
    const std::vector<std::string_view> arg_views(args.begin(), args.end());
    const Session& session = requests.session;
    const AclCheckResult acl_result = requests.check_acl(*command, arg_views, route.database);
    if (acl_result.is_allowed()) return this->restart();
    acl_commands::add_denial_to_acl_log(requests.host.control(), session, acl_result, *command,
                                        arg_views, "toplevel");
    this->writer().error(acl_commands::format_noperm_error(session, acl_result, command->name));
    requests.finish(*this);
  }
  // Ends the wait of a blocked request, and replies with a null or an error, depending on `reason`.
  void end_wait(UnblockReason reason) override {
    if (this->timer) this->timer->restart(requests.host.control().now_us());
    switch (reason) {
      case UnblockReason::kTimeout:
        this->writer().null_array();
        break;
      case UnblockReason::kClientUnblockError:
        this->writer().error("UNBLOCKED client unblocked via CLIENT UNBLOCK");
        break;
      case UnblockReason::kRedirected:
        this->writer().error(requests.refusal_text(route, Refusal::kNotLeader));
        break;
      case UnblockReason::kNodeStopping:  // the error makes the client connect to another node
        requests.refuse_while_stopping(this->writer());
        break;
    }
    requests.finish(*this);
  }
  [[nodiscard]] std::uint64_t client_id() const override { return requests.session.id; }
  [[nodiscard]] bool must_redirect() const override {
    const bool can_read_locally = this->is_read() && requests.session.read_only &&
                                  requests.host.store().replica_generation(route.group) != 0;
    return !can_read_locally && !requests.should_forward(route) &&
           requests.host.store().would_redirect_write(route.group);
  }

  [[nodiscard]] BlockedClients& blocked_clients() const { return *requests.host.blocked_clients(); }
  // Returns whether the command's last attempt may have run too early to see the latest key change.
  // This can happen to reads and to forwarded writes.
  [[nodiscard]] bool may_have_missed_key_change() const {
    return this->is_read() || this->write_ticket.forwarded_request_id != 0;
  }
  // Sends invalidations right after the reply, so that a tracking client does not cache the reply.
  void prevent_client_caching();

  BlockedClients::Id blocked_request_id_ = 0;
  bool has_ever_blocked_ = false;
};

// Keeps the client from caching the result of a blocking read (XREAD), by sending an invalidation
// right after the reply. Normal tracking is not enough, because invalidations do not wait for a
// blocked request. One could arrive before the reply, and the client would then cache a stale
// value.
template <class BaseRequest>
void BlockingRequest<BaseRequest>::prevent_client_caching() {
  if (!requests.session.tracking.is_on()) return;
  requests.replies.hold_messages_behind(*this);
  const std::vector<std::string_view> arg_views(args.begin(), args.end());
  for (std::string& key : keys_to_block_on(*command, arg_views)) {
    requests.host.control().tracked_keys.uncacheable_keys.emplace_back(requests.session.id,
                                                                       std::move(key));
  }
}

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_WAITING_HPP
