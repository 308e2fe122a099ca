// SPDX-License-Identifier: Apache-2.0
// seshat/server/connection.hpp - the protocol side of one client: requests in, replies out.
//
//   bytes ──> parse ─────> check ─────────> execute ───────> reply ──> bytes
//             resp.hpp     commands.hpp     executor.hpp     reply_queue.hpp
//                          admission.hpp
//
// RequestExecutor routes each request to the Raft group that holds the request's keys. A request
// that must wait (server/requests/admission.hpp) stays in the input and is parsed again later.
//
// Bounds:  the number of requests in flight and the expected size of their replies are limited. The
//          server stops reading from a client that reaches a limit. This class does not limit
//          unsent output; the server does, using memory_bytes().
// Threads: the event loop. This class never touches a socket; server/clients.hpp does the I/O.
#ifndef SESHAT_SERVER_CONNECTION_HPP
#define SESHAT_SERVER_CONNECTION_HPP

#include <cstddef>
#include <cstdint>
#include <initializer_list>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/config/profile.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/access.hpp"
#include "seshat/server/commands.hpp"
#include "seshat/server/commands/connection.hpp"
#include "seshat/server/control.hpp"
#include "seshat/server/reply_queue.hpp"
#include "seshat/server/requests.hpp"
#include "seshat/server/requests/admission.hpp"
#include "seshat/server/requests/executor.hpp"
#include "seshat/server/subscriptions.hpp"

namespace seshat {

// The protocol side of one client connection: parses requests, executes them and queues the
// replies.
class Connection {
 public:
  Connection(ConnectionHost& host, const resp::Limits& limits, Session session)
      : host_(host),
        server_control_(host.control()),
        access_control_(server_control_.access),
        parser_(limits),
        session_(std::move(session)),
        in_flight_requests_(host, session_, reply_queue_),
        executor_(in_flight_requests_) {}
  Connection(const Connection&) = delete;
  Connection& operator=(const Connection&) = delete;

  // ---- Input
  void set_parser_limits(const resp::Limits& limits) { parser_.set_limits(limits); }
  // Executes the complete requests at the front of `input`. Stops early if too many requests are in
  // flight, too much output is buffered, or the time slice ends. Returns the number of bytes
  // consumed. The caller must drop those bytes and pass the remaining input to the next call.
  [[nodiscard]] std::size_t process_input(std::string_view input) {
    if (is_streaming_reply()) {
      if (can_process_input()) in_flight_requests_.reply_stream.source->send_next_chunk();
      return 0;
    }
    std::size_t consumed_bytes = 0;
    needs_input_ = false;
    std::uint64_t now_us = server_control_.now_us();
    const std::uint64_t time_slice_end_us = now_us + kTimeSliceUs;
    while (can_process_input()) {
      // Stop after a full block of output, or when the time slice is over. The server can then
      // serve other clients and check this client's memory use.
      if (reply_queue_.seal_output_block_if_full() || now_us > time_slice_end_us) break;
      parser_.set_trusted(session_.authenticated);
      const resp::Status status = parser_.parse(input.substr(consumed_bytes));
      if (status == resp::Status::kError) close_with_error(explain_parser_error(parser_.error()));
      if (status == resp::Status::kComplete && !try_handle_request(parser_.args(), now_us)) break;
      consumed_bytes += parser_.consumed();
      needs_input_ = status == resp::Status::kIncomplete;
      if (status != resp::Status::kComplete) break;
    }
    // A blocking command such as BLPOP can end the loop above before it has set `needs_input_`.
    if (is_blocked() && consumed_bytes == input.size()) needs_input_ = true;
    return consumed_bytes;
  }
  // Returns whether process_input() can process another request now.
  [[nodiscard]] bool can_process_input() const {
    return !is_closing() && !must_delay_next_request() && reply_queue_.has_room();
  }
  // Returns whether process_input() has consumed every complete request. If not, call
  // process_input() again as soon as can_process_input() is true.
  [[nodiscard]] bool needs_input() const { return needs_input_ && !is_streaming_reply(); }
  // Returns whether a blocking command such as BLPOP, or a retry, is pending. The server must keep
  // reading from a blocked client in order to notice a disconnect.
  [[nodiscard]] bool is_blocked() const {
    return in_flight_requests_.has_blocking_request() || in_flight_requests_.order.is_recovering();
  }
  // Returns whether a read waits until the client has taken earlier replies.
  [[nodiscard]] bool is_waiting_for_client() const {
    return in_flight_requests_.is_waiting_for_client();
  }
  // Ends that wait at the next tick. Call it if the node takes no more input from the client.
  void stop_waiting_for_client() { in_flight_requests_.stop_waiting_for_client(); }

  [[nodiscard]] bool is_streaming_reply() const {
    return in_flight_requests_.reply_stream.source != nullptr;
  }
  // Returns whether a write is in flight that may turn out to be slow. It then matters whether the
  // client is still there.
  [[nodiscard]] bool has_possibly_slow_write() const {
    return in_flight_requests_.slow_write_limiter.has_possibly_slow_write();
  }

  // ---- Output
  // Returns the next replies to send, or an empty string if there are none.
  [[nodiscard]] const std::string& peek_output() const { return reply_queue_.peek_output(); }
  // Removes the replies that peek_output() shows, and assigns them to `destination`.
  void take_output(std::string& destination) {
    reply_queue_.take_output(destination);
    in_flight_requests_.resume_deferred_read();
  }
  // If the next output is a long Pub/Sub message, removes the message and returns it without
  // copying. Returns null otherwise.
  [[nodiscard]] SharedText take_large_shared_message() {
    return reply_queue_.take_large_shared_message();
  }

  // ---- Memory
  [[nodiscard]] std::size_t output_bytes() const { return reply_queue_.output_bytes(); }
  // Returns how many bytes of pending output are Pub/Sub messages shared with other clients.
  [[nodiscard]] std::size_t shared_message_bytes() const {
    return reply_queue_.shared_message_bytes();
  }
  // Returns the memory used by output, requests in flight, queued commands and subscriptions. Text
  // that is shared with other clients is not counted.
  [[nodiscard]] std::size_t memory_bytes() const {
    return reply_queue_.memory_bytes() + session_.transaction.memory_bytes() +
           session_.subscriber.memory_bytes() + session_.tracking.memory_bytes;
  }
  void set_buffer_sizes(const Session::BufferSizes& sizes) { session_.buffer_sizes = sizes; }
  void free_spare_memory() { reply_queue_.free_spare_memory(); }

  // ---- State
  [[nodiscard]] const Session& session() const { return session_; }
  // Unsubscribes the client from shard channels that now belong to another node. As in Redis, the
  // "sunsubscribe" message tells the client to subscribe again on the new master.
  void unsubscribe_moved_shard_channels() {
    constexpr SubscriptionKind kShardChannelKind = SubscriptionKind::kShardChannel;
    for (const std::string& channel : session_.subscriber.subscribed_names(kShardChannelKind)) {
      if (is_closing() ||
          !must_redirect_shard_channel(in_flight_requests_.host.store(), session_, channel))
        continue;
      const std::array<std::string_view, 2> args = {"sunsubscribe", channel};
      in_flight_requests_.add_complete_reply(
          [&](std::string& out) {
            pubsub_commands::sunsubscribe(
                {*lookup_command(args), args, session_, in_flight_requests_.host.control(), out});
          },
          true);
      in_flight_requests_.host.schedule_connection(session_.id);
    }
  }
  [[nodiscard]] bool are_all_requests_answered() const { return reply_queue_.empty(); }
  // Returns how many requests have entered the reply queue. Requests that are answered at once
  // bypass the queue.
  [[nodiscard]] std::uint64_t enqueued_request_count() const { return reply_queue_.added_count(); }
  // Returns how many requests have been answered and removed from the reply queue.
  [[nodiscard]] std::uint64_t answered_request_count() const {
    return reply_queue_.answered_count();
  }
  // Returns whether the oldest unanswered request is blocked on keys, as BLPOP can be.
  [[nodiscard]] bool is_oldest_request_blocked() const {
    return in_flight_requests_.is_oldest_request_blocked();
  }
  // Returns whether the connection has stopped accepting requests, for example after QUIT or a
  // protocol error. The caller closes the socket once are_all_requests_answered() is true and all
  // output is sent.
  [[nodiscard]] bool is_closing() const { return is_closing_ || session_.close_after_reply; }
  // Returns whether the next request is held back. The cause may be CLIENT PAUSE, a full Raft log,
  // or an election.
  [[nodiscard]] bool is_paused() const { return admission_control_.is_paused(); }
  // Returns whether the client is waiting for a reply from this node.
  [[nodiscard]] bool is_client_awaiting_reply() const {
    return is_paused() || (!reply_queue_.empty() && !reply_queue_.front().is_complete);
  }

  // ---- Called by the server
  // Lets paused requests be tried again. Must be called when CLIENT PAUSE has changed, the Raft log
  // has room again, or a leader was elected.
  void resume_paused_requests() { admission_control_.end_pause(); }
  // Updates the session after ACL users or the password requirement have changed. If the client's
  // user was deleted, the connection closes after its pending replies. The same happens if the user
  // has lost the permission for an ongoing command, such as SUBSCRIBE or MONITOR.
  void refresh_permissions() {
    if (!access_control_.requires_authentication()) session_.authenticated = true;
    if (!connection_commands::try_refresh_permissions(session_, access_control_)) {
      connection_commands::reset_to_default_user(session_, access_control_);
      session_.close_after_reply = true;
    }
    if (session_.permissions != nullptr && !acl_allows_ongoing_commands())
      session_.close_after_reply = true;
  }
  // Rechecks the client's login. Must be called once the node has loaded the cluster's ACL users,
  // after Users::mark_cluster_users_loaded().
  void recheck_login_after_acl_load() {
    connection_commands::recheck_login_after_acl_load(session_, access_control_);
  }
  // Closes the connection after its pending replies, unless its user is from client.acl_file.
  void close_if_cluster_user() {
    if (!access_control_.users.is_from_acl_file(session_.user)) session_.close_after_reply = true;
  }
  // Records that the client has shut down its sending side or has disconnected.
  void on_input_eof() { in_flight_requests_.on_end_of_input(); }
  // Sends MONITOR output, after all pending replies. Leaves out the databases that the user may not see.
  void send_monitor_output(std::string_view lines) {
    std::string allowed_lines;
    if (session_.has_database_limits()) {
      allowed_lines = MonitorFeed::filter_lines(lines, [this](std::uint32_t database) {
        return session_.permissions->may_monitor(database);
      });
      if (allowed_lines.empty()) return;
      lines = allowed_lines;
    }
    in_flight_requests_.add_complete_reply([&](std::string& out) { out += lines; });
  }
  // Sends a Pub/Sub or invalidation message. A message caused by the client's own command is sent
  // after that command's reply.
  void send_push_message(SharedText message) {
    if (is_executing_request_) return deferred_push_messages_.push_back(std::move(message));
    reply_queue_.add_push_message(std::move(message));
  }
  // Records that the target of CLIENT TRACKING REDIRECT has disconnected. If this client uses
  // RESP3, also sends it a notification.
  void on_tracking_redirect_broken() {
    session_.tracking.is_redirect_broken = true;
    if (session_.protocol != resp::Protocol::kResp3) return;
    std::string encoded_message;
    resp::Writer writer(encoded_message, session_.protocol);
    writer.push(2);
    writer.bulk("tracking-redir-broken");
    writer.integer(redirect_id_for_reply(session_.tracking));
    send_push_message(std::make_shared<const std::string>(std::move(encoded_message)));
  }
  // Replies with `error` and accepts no further requests on this connection.
  void close_with_error(std::string_view error) {
    server_control_.record_if_limit_error(session_, "unknown", error);
    in_flight_requests_.reply_error(error);
    is_closing_ = true;
  }
  // Stops accepting requests, because the node is shutting down. A client that has sent SHUTDOWN
  // stays connected until the node exits, because that client takes a disconnect to mean that the
  // shutdown is complete.
  void mark_closing_for_shutdown() { is_closing_ = is_closing_ || !session_.has_sent_shutdown; }
  // Cleans up after the socket was closed. Further replies are discarded.
  void on_disconnected() {
    is_closing_ = true;
    server_control_.subscriptions_for(session_).remove_all(session_.id, session_.subscriber);
    server_control_.tracked_keys.disable_tracking(session_.id, session_.tracking);
    executor_.on_disconnect();
    reply_queue_.discard_output();
  }

 private:
  // How long one client's pipeline may occupy the event loop before other clients are served.
  static constexpr std::uint64_t kTimeSliceUs = 5000;

  // Returns whether the connection must wait before it starts its next request.
  [[nodiscard]] bool must_delay_next_request() const {
    return is_streaming_reply() ? !reply_queue_.empty() : admission_control_.must_wait();
  }
  // Returns whether the user is still allowed to run the connection's ongoing commands: MONITOR,
  // CLIENT TRACKING, SYNC and subscriptions.
  [[nodiscard]] bool acl_allows_ongoing_commands() const {
    if (session_.is_monitor && !is_allowed_by_acl({"monitor"})) return false;
    if (session_.tracking.is_on() && !is_allowed_by_acl({"client", "tracking", "on"})) return false;
    if (session_.tracking.mode == ClientTracking::Mode::kBroadcast &&
        !is_allowed_by_acl({"client", "tracking", "on", "bcast"}))
      return false;
    if (is_streaming_reply() &&
        !is_allowed_by_acl({in_flight_requests_.reply_stream.command->name}))
      return false;
    if (!session_.subscriber.has_subscriptions()) return true;
    for (const auto& [kind, subscribe_command] :
         {std::pair(SubscriptionKind::kChannel, "subscribe"),
          std::pair(SubscriptionKind::kPattern, "psubscribe"),
          std::pair(SubscriptionKind::kShardChannel, "ssubscribe")}) {
      for (const std::string& subscribed_name : session_.subscriber.subscribed_names(kind)) {
        if (!is_allowed_by_acl({subscribe_command, subscribed_name})) return false;
      }
    }
    return true;
  }
  // Returns whether the user's ACL rules allow the command in `command_args`.
  [[nodiscard]] bool is_allowed_by_acl(std::initializer_list<std::string_view> command_args) const {
    const Args args(command_args.begin(), command_args.size());
    return in_flight_requests_.check_acl(*lookup_command(args), args, session_.database)
        .is_allowed();
  }
  // Executes or refuses one request. Returns false if the request has to wait.
  [[nodiscard]] bool try_handle_request(Args args, std::uint64_t& now_us) {
    // Close the connection if the request looks like HTTP, as Redis does. An attacker can make a
    // browser send an HTTP request to this port, with Redis commands in its body.
    if (equals_ignoring_case(args[0], "post") || equals_ignoring_case(args[0], "host:")) {
      is_closing_ = true;
      return true;
    }
    if (admission_control_.decide_admission(args) == AdmissionControl::Decision::kWait)
      return false;
    const Command* const command = admission_control_.admitted_command();
    session_.skips_current_reply = std::exchange(session_.skips_next_reply, false);
    session_.last_active_at_ms = server_control_.now_ms();
    ++server_control_.stats.commands_processed;
    // CLIENT REPLY may suppress this request's reply. If the reply queue is empty, the reply can go
    // straight to the output buffer. Save the buffer's size, so that the reply can be removed.
    const bool can_reply_directly = reply_queue_.empty();
    const std::size_t output_size_before = reply_queue_.output_buffer().size();
    is_executing_request_ = true;
    if (command != nullptr) {
      execute_and_record_stats(*command, args, now_us);
    } else {
      session_.next_trace_id = 0;
      executor_.send_refusal_reply(args, admission_control_.refusal_reply());
    }
    const bool is_push_reply = command != nullptr && command->has_flag(kRepliesWithPush) &&
                               !session_.should_queue(*command);
    if (can_reply_directly && session_.is_reply_suppressed() && !is_push_reply) {
      reply_queue_.output_buffer().resize(output_size_before);
    }
    is_executing_request_ = false;
    if (!deferred_push_messages_.empty()) send_deferred_push_messages();
    session_.tracking.on_command_finished(command != nullptr ? command->name : "",
                                          session_.transaction.is_in_multi());
    return true;
  }
  // Executes a command and records its statistics and trace. If the command finishes later, a
  // CommandTimer does the recording at that time.
  void execute_and_record_stats(const Command& command, Args args, std::uint64_t& now_us) {
    if (session_.should_queue(command)) return executor_.execute(command, args);
    const std::uint64_t began_at_us = now_us;
    if (server_control_.tracer.is_enabled() || session_.next_trace_id != 0)
      maybe_begin_trace(command);
    const std::size_t queue_size_before = reply_queue_.size();
    const std::size_t output_size_before = reply_queue_.output_buffer().size();
    executor_.execute(command, args);
    Request* queued_request =
        reply_queue_.size() > queue_size_before ? &reply_queue_.back() : nullptr;
    if (queued_request != nullptr && queued_request->sub_request_receiver != nullptr)
      queued_request = &queued_request->sub_request_receiver->parent_request();
    if (queued_request != nullptr && !queued_request->is_complete) {
      queued_request->timer.emplace(command, args, began_at_us);
      ++server_control_.stats.requests_in_flight;
      queued_request->timer->trace_handle = std::exchange(session_.current_trace, {});
      // Update `now_us`, because a read or script may have run on the event loop for a while before
      // it was handed to another thread.
      if (command.is_read() || command.has_flag(kScripting)) now_us = server_control_.now_us();
      return;
    }
    now_us = server_control_.now_us();
    const std::string_view reply =
        reply_queue_.empty()
            ? std::string_view(reply_queue_.output_buffer()).substr(output_size_before)
            : std::string_view(
                  (queued_request != nullptr ? *queued_request : reply_queue_.back()).reply);
    record_command_stats(server_control_, session_, command, now_us - began_at_us, reply,
                         [&] { return format_arguments_for_log(args); });
    if (!session_.current_trace) return;
    server_control_.tracer.on_request_answered(std::exchange(session_.current_trace, {}),
                                               {.command = command.name,
                                                .began_at_us = began_at_us,
                                                .ended_at_us = now_us,
                                                .has_failed = reply.starts_with('-'),
                                                .is_read = command.is_read()},
                                               server_control_.unix_time_us());
  }
  // Starts tracing the request. Skips MULTI, because a transaction is traced as its EXEC.
  void maybe_begin_trace(const Command& command) {
    if (command.name == "multi") return;
    session_.current_trace =
        server_control_.tracer.maybe_begin_trace(std::exchange(session_.next_trace_id, 0));
  }
  // Sends the Pub/Sub and invalidation messages that were held back while the client's command ran.
  // The client receives them after the command's reply.
  void send_deferred_push_messages() {
    if (!reply_queue_.empty()) reply_queue_.hold_messages_behind(reply_queue_.back());
    for (SharedText& message : deferred_push_messages_)
      reply_queue_.add_push_message(std::move(message));
    deferred_push_messages_.clear();
  }
  // Returns the error text for a request that the parser has rejected. For "request too large",
  // names the setting that limits the size.
  [[nodiscard]] std::string explain_parser_error(std::string_view parser_error) const {
    std::string error_text(parser_error);
    if (error_text != "ERR request too large") return error_text;
    return error_text + ": " +
           config::describe_exceeded_limit("limits.max_request_size_bytes",
                                           host_.limits().max_request_size_bytes);
  }

  ConnectionHost& host_;
  ServerControl& server_control_;
  AccessControl& access_control_;
  resp::RequestParser parser_;
  Session session_;
  ReplyQueue<Request> reply_queue_;
  InFlightRequests in_flight_requests_;
  // Decides whether each request runs now, waits, or is refused.
  AdmissionControl admission_control_{in_flight_requests_};
  RequestExecutor executor_;
  // Pub/Sub and invalidation messages for this client, held back until its running command has
  // replied.
  std::vector<SharedText> deferred_push_messages_;
  bool needs_input_ = true;
  // Whether a request is executing. If so, messages for the client go to deferred_push_messages_.
  bool is_executing_request_ = false;
  bool is_closing_ = false;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_CONNECTION_HPP
