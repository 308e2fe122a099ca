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

// Returns the timeout of a blocking command (0: forever), or nullopt if it does not block.
[[nodiscard]] inline std::optional<std::uint64_t> blocking_timeout_ms(const Requests& requests,
                                                                      const Command& command,
                                                                      Args args) {
  if (requests.host.blocked_clients() == nullptr || command.block_timeout == nullptr)
    return std::nullopt;
  return command.block_timeout(args);
}

// A request that waits if it finds nothing, such as BLPOP.
//
//   begin() ──> the read or write runs ──> it finds something ───────────> reply
//                     ^                └─> begin_waiting()
//                     └── wake() <── server/blocked_clients.hpp: one of its keys has changed
//
// `Type` is ReadRequest or WriteRequest.
template <class Type>
class WaitingRequest final : public Type, private BlockedRequest {
 public:
  using Type::args;
  using Type::command;
  using Type::requests;
  using Type::route;
  using Type::Type;

  // Registers the request with BlockedClients. Call it before the first attempt.
  void begin(std::uint64_t wait_ms) {
    const std::vector<std::string_view> words(args.begin(), args.end());
    AwaitedKeys awaited{route.group, route.database, awaited_keys(*command, words)};
    if (wait_ms != 0) awaited.until_ms = requests.host.control().now_ms() + wait_ms;
    awaited.takes_elements = !this->is_read();
    awaited.shares_with = command->group;
    if (command->shares_with != nullptr) awaited.shares_with += command->shares_with(words);
    if (moves_element(*command)) awaited.destination = words[2];
    blocked_client_id_ = clients().add(*this, std::move(awaited));
    requests.blocked = this;
    if (requests.has_input_ended) stop_waiting();
  }

  // ---- Request
  void on_finish() override {
    requests.blocked = nullptr;
    requests.session.is_blocked = false;
    clients().remove(blocked_client_id_, this->reply, may_have_missed_key_change());
    if (this->is_read()) prevent_client_caching();
    Type::on_finish();
  }
  [[nodiscard]] bool may_wait() const override { return true; }
  [[nodiscard]] bool has_waited() const override { return has_waited_; }
  // Blocks the request after an attempt has found no data.
  void begin_waiting() override {
    has_waited_ = requests.session.is_blocked = true;
    this->set_state(Request::State::kBlocked);
    requests.retry_queued_soon();
    clients().on_attempt_found_nothing(blocked_client_id_, may_have_missed_key_change());
  }
  // Keeps a blocked request waiting after a transient refusal, and schedules a retry. Returns false
  // if the caller must handle the refusal instead.
  bool keep_waiting(Refusal refusal) override {
    constexpr std::uint64_t kRetryDelayMs = 100;
    const bool is_transient = refusal == Refusal::kNotLeader || refusal == Refusal::kNoQuorum ||
                              refusal == Refusal::kRetry || refusal == Refusal::kLogFull ||
                              refusal == Refusal::kBusy;
    if (!is_transient || !has_waited_ || must_redirect() || requests.is_disconnected) return false;
    this->set_state(Request::State::kBlocked);
    requests.retry_queued_soon();
    clients().retry_at(blocked_client_id_, requests.host.control().now_ms() + kRetryDelayMs);
    return true;
  }
  void on_rerouted() override { clients().set_group(blocked_client_id_, route.group); }
  void stop_waiting() override { clients().end(blocked_client_id_, WaitEnd::kTimeout); }

 private:
  // ---- BlockedRequest
  void wake() override {
    if (this->timer) this->timer->restart(requests.host.control().now_us());
    this->mark = {};
    this->set_state(Request::State::kRunning);
    // The user may have lost permissions since the last attempt.
    const std::vector<std::string_view> words(args.begin(), args.end());
    const Session& session = requests.session;
    const Verdict verdict =
        session.permissions ? session.permissions->check(*command, words) : Verdict{};
    if (verdict.is_allowed()) return this->restart();
    acl_commands::log_denial(requests.host.control(), session, verdict, *command, words,
                             "toplevel");
    this->writer().error(acl_commands::no_permission_text(session, verdict, command->name));
    requests.finish(*this);
  }
  // Ends the wait of a blocked request, and replies with a null or an error, depending on `why`.
  void give_up(WaitEnd why) override {
    if (this->timer) this->timer->restart(requests.host.control().now_us());
    switch (why) {
      case WaitEnd::kTimeout:
        this->writer().null_array();
        break;
      case WaitEnd::kUnblocked:
        this->writer().error("UNBLOCKED client unblocked via CLIENT UNBLOCK");
        break;
      case WaitEnd::kRedirected:
        this->writer().error(requests.refusal_text(route, Refusal::kNotLeader));
        break;
      case WaitEnd::kStopping:  // the error makes the client connect to another node
        requests.refuse_while_stopping(this->writer());
        break;
    }
    requests.finish(*this);
  }
  [[nodiscard]] std::uint64_t client_id() const override { return requests.session.id; }
  [[nodiscard]] bool must_redirect() const override {
    const bool reads_here = this->is_read() && requests.session.read_only &&
                            requests.host.store().replica_number(route.group) != 0;
    return !reads_here && !route.is_forwarded &&
           requests.host.store().redirects(route.group, requests.session.follows_moved);
  }

  // Returns the server's registry of blocked clients.
  [[nodiscard]] BlockedClients& clients() const { return *requests.host.blocked_clients(); }
  // Returns whether the last attempt may have missed a key change that was already reported.
  [[nodiscard]] bool may_have_missed_key_change() const {
    return this->is_read() || this->mark.forwarded_id != 0;
  }
  // Sends invalidations right after the reply, so that a tracking client does not cache the reply.
  void prevent_client_caching();

  BlockedClients::Id blocked_client_id_ = 0;
  // Whether the request has blocked at least once.
  bool has_waited_ = false;
};

// Sends invalidations for the keys of a blocking read (XREAD) right after its reply, so that the
// client does not cache the reply. A cached reply could stay stale: invalidations are sent even
// while a request blocks, so the invalidation for a later change may have arrived before the reply.
template <class Type>
void WaitingRequest<Type>::prevent_client_caching() {
  if (!requests.session.tracking.is_on()) return;
  requests.replies.order_before_messages(*this);
  const std::vector<std::string_view> words(args.begin(), args.end());
  for (std::string& key : awaited_keys(*command, words)) {
    requests.host.control().tracked_keys.uncacheable_keys.emplace_back(requests.session.id,
                                                                       std::move(key));
  }
}

}  // namespace seshat

#endif  // SESHAT_SERVER_REQUESTS_WAITING_HPP
