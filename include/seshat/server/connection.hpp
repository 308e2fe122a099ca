// SPDX-License-Identifier: Apache-2.0
// seshat/server/connection.hpp - the protocol side of one client: requests in, replies out.
//
//   bytes ──> parse ──> check ──> execute ──────────────> reply ──> bytes
//             │         │         │                       │
//             resp.hpp  commands.hpp, and may it run now? reply_queue.hpp
//                                 executor.hpp: routes the request to the group that has its keys
//
// A request that may not run yet (server/requests/admission.hpp) stays in the input and is parsed again
// later.
//
// Bounds:  the requests under way and the size of their possible replies. The server does not read
//          from a client that exceeds a bound. Output that a client does not read has no bound
//          here: the server looks at memory_bytes().
// Threads: the event loop. This never touches a socket: server/clients.hpp moves the bytes.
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

class Connection {
 public:
  Connection(ConnectionHost& host, const resp::Limits& limits, Session session)
      : host_(host),
        server_(host.control()),
        access_(server_.access),
        parser_(limits),
        session_(std::move(session)),
        requests_(host, session_, replies_),
        executor_(requests_) {}
  Connection(const Connection&) = delete;
  Connection& operator=(const Connection&) = delete;

  // ---- Input
  void set_limits(const resp::Limits& limits) { parser_.set_limits(limits); }
  // Executes the complete requests at the front of `input`, as far as the bounds allow. Returns how
  // many bytes it used. The caller drops these and passes the rest again.
  [[nodiscard]] std::size_t consume(std::string_view input) {
    if (executor_.is_syncing()) {
      if (may_consume()) executor_.continue_sync();
      return 0;
    }
    std::size_t used = 0;
    needs_input_ = false;
    std::uint64_t now_us = server_.now_us();
    const std::uint64_t turn_ends_us = now_us + kTurnUs;
    while (may_consume()) {
      // After a full block, other clients are served, and the server checks how much memory this
      // one takes.
      if (replies_.end_full_block() || now_us > turn_ends_us) break;
      parser_.set_trusted(session_.authenticated);
      const resp::Status status = parser_.parse(input.substr(used));
      if (status == resp::Status::kError) reject(explained(parser_.error()));
      if (status == resp::Status::kComplete && !take(parser_.args(), now_us)) break;
      used += parser_.consumed();
      needs_input_ = status == resp::Status::kIncomplete;
      if (status != resp::Status::kComplete) break;
    }
    // If the reply of the waiting request has reserved all the room, the loop has ended before it
    // could set this.
    if (is_blocked() && used == input.size()) needs_input_ = true;
    return used;
  }
  [[nodiscard]] bool may_consume() const {
    return !closing() && !must_wait() && replies_.has_room();
  }
  // Whether every complete request was consumed. If not, and if may_consume(), consume() can
  // continue without further bytes.
  [[nodiscard]] bool needs_input() const { return needs_input_ && !executor_.is_syncing(); }
  // Whether the client waits for keys. Only a read from its socket shows that it has left.
  [[nodiscard]] bool is_blocked() const { return requests_.is_blocked(); }

  // ---- Output
  // The next replies to send; empty: there are none.
  [[nodiscard]] const std::string& output() const { return replies_.output(); }
  // Moves output() to `into`, whose memory is reused.
  void take_output(std::string& into) { replies_.take_output(into); }
  // Returns output() if it is a long message, which then need not be copied; otherwise null.
  [[nodiscard]] SharedText take_shared_output() { return replies_.take_shared_output(); }

  // ---- Memory
  [[nodiscard]] std::size_t output_bytes() const { return replies_.output_bytes(); }
  // The part of output_bytes() that is shared with other clients.
  [[nodiscard]] std::size_t shared_bytes() const { return replies_.shared_bytes(); }
  // Output, requests under way, queued commands and subscriptions, without shared text.
  [[nodiscard]] std::size_t memory_bytes() const {
    return replies_.memory_bytes() + session_.transaction.memory_bytes() +
           session_.subscriber.memory_bytes() + session_.tracking.memory_bytes;
  }
  void give_back_memory() { replies_.free_spare_memory(); }

  // ---- State
  [[nodiscard]] const Session& session() const { return session_; }
  // Tells the client to subscribe to these shard channels on their new master, as Redis does.
  void end_moved_subscriptions() {
    constexpr SubscriptionKind kKind = SubscriptionKind::kShardChannel;
    for (const std::string& channel : session_.subscriber.names(kKind)) {
      if (closing() || !is_channel_elsewhere(requests_.host.store(), session_, channel)) continue;
      const std::array<std::string_view, 2> args = {"sunsubscribe", channel};
      requests_.reply_at_once(
          [&](std::string& out) {
            pubsub_commands::sunsubscribe(
                {*named_command(args), args, session_, requests_.host.control(), out});
          },
          true);
      requests_.host.wants_attention(session_.id);
    }
  }
  // Whether every request is answered.
  [[nodiscard]] bool idle() const { return replies_.empty(); }
  // How many requests could not be answered at once, and how many of these are answered now.
  [[nodiscard]] std::uint64_t begun() const { return replies_.added(); }
  [[nodiscard]] std::uint64_t answered() const { return replies_.answered(); }
  // Whether the next reply belongs to a request that waits for keys. All before it are answered.
  [[nodiscard]] bool waits_for_keys() const { return requests_.waits_for_keys(); }
  // The client sent QUIT or violated the protocol. No further requests are consumed. When the
  // connection is idle() and all output is sent, close the socket.
  [[nodiscard]] bool closing() const { return closing_ || session_.close_after_reply; }
  // Whether requests wait for the end of a pause, for room in the Raft log, or for a leader.
  [[nodiscard]] bool is_paused() const { return admission_.is_paused(); }
  // Whether the client waits for a reply of this node.
  [[nodiscard]] bool is_awaited() const {
    return is_paused() || (!replies_.empty() && !replies_.front().is_complete);
  }

  // ---- Calls of the server
  // Call it when the pause has changed, the Raft log has room, or there is a leader: what has
  // waited is tried again.
  void pause_changed() { admission_.end_pause(); }
  // Call it when users have changed, or whether they need a password.
  // A connection is closed, after the replies that are under way, if its user was deleted or may no
  // longer receive something that it has asked for earlier.
  void renew_permissions() {
    if (!access_.needs_password()) session_.authenticated = true;
    if (!connection_commands::renew_permissions(session_, access_)) {
      connection_commands::begin_as_default(session_, access_);
      session_.close_after_reply = true;
    }
    if (session_.permissions != nullptr && !may_keep_listening()) session_.close_after_reply = true;
  }
  // Call it after Users::end_waiting().
  void users_known() { connection_commands::users_known(session_, access_); }
  // The client has shut down its sending side, or is gone.
  void input_ended() { requests_.input_ended(); }
  // Sends lines of MONITOR after the replies so far.
  void send_monitored(std::string_view lines) {
    requests_.reply_at_once([&](std::string& out) { out += lines; });
  }
  // Sends a message of a channel. Those that a client sends to itself follow the reply of PUBLISH.
  void send_message(SharedText message) {
    if (is_executing_) return own_messages_.push_back(std::move(message));
    replies_.add_message(std::move(message));
  }
  // The client that gets the messages about changed keys for this one is gone.
  void lose_redirect() {
    session_.tracking.is_redirect_broken = true;
    if (session_.protocol != resp::Protocol::kResp3) return;
    std::string text;
    resp::Writer message(text, session_.protocol);
    message.push(2);
    message.bulk("tracking-redir-broken");
    message.integer(redirect_of(session_.tracking));
    send_message(std::make_shared<const std::string>(std::move(text)));
  }
  void reject(std::string_view error) {
    server_.note_limit(session_, "unknown", error);
    requests_.reply_error(error);
    closing_ = true;
  }
  // No further requests are consumed; see closing(). A client that has sent SHUTDOWN stays, because
  // the end of its connection tells it that the node has stopped.
  void end_for_shutdown() { closing_ = closing_ || !session_.awaits_exit; }
  // The socket is closed. Further replies are discarded.
  void disconnected() {
    closing_ = true;
    server_.subscriptions.remove_all(session_.id, session_.subscriber);
    server_.tracked_keys.stop(session_.id, session_.tracking);
    executor_.disconnected();
    replies_.discard();
  }

 private:
  // How long a client may keep the event loop busy with a pipeline before others get their turn.
  static constexpr std::uint64_t kTurnUs = 5000;

  [[nodiscard]] bool must_wait() const {
    return executor_.is_syncing() ? !replies_.empty() : admission_.must_wait();
  }
  // Whether the user could repeat the commands whose effect lasts.
  [[nodiscard]] bool may_keep_listening() const {
    if (session_.is_monitor && !may_run({"monitor"})) return false;
    if (session_.tracking.is_on() && !may_run({"client", "tracking", "on"})) return false;
    if (executor_.is_syncing() && !may_run({"sync"})) return false;
    if (!session_.subscriber.has_any()) return true;
    for (const auto& [kind, command] : {std::pair(SubscriptionKind::kChannel, "subscribe"),
                                        std::pair(SubscriptionKind::kPattern, "psubscribe"),
                                        std::pair(SubscriptionKind::kShardChannel, "ssubscribe")}) {
      for (const std::string& name : session_.subscriber.names(kind)) {
        if (!may_run({command, name})) return false;
      }
    }
    return true;
  }
  [[nodiscard]] bool may_run(std::initializer_list<std::string_view> words) const {
    const Args args(words.begin(), words.size());
    return session_.permissions->check(*named_command(args), args).is_allowed();
  }
  // Returns false if the request has to wait.
  [[nodiscard]] bool take(Args args, std::uint64_t& now_us) {
    // A browser that was tricked into talking to this port sends HTTP, and its next lines may be
    // commands. As Redis does, the connection is closed.
    if (equals_ignoring_case(args[0], "post") || equals_ignoring_case(args[0], "host:")) {
      closing_ = true;
      return true;
    }
    if (admission_.admit(args) == Admission::Answer::kWait) return false;
    const Command* const command = admission_.command();
    session_.skips_reply = std::exchange(session_.skips_next_reply, false);
    session_.last_active_ms = server_.now_ms();
    ++server_.stats.commands_processed;
    // A muted reply is removed from the output again. In the queue it is marked instead.
    const bool is_direct = replies_.empty();
    const std::size_t output_size = replies_.direct_output().size();
    is_executing_ = true;
    if (command != nullptr) {
      run(*command, args, now_us);
    } else {
      session_.next_trace = 0;
      executor_.refuse(args, admission_.reply());
    }
    const bool is_notice =
        command != nullptr && command->has(kNotice) && !session_.queues(*command);
    if (is_direct && session_.is_muted() && !is_notice) {
      replies_.direct_output().resize(output_size);
    }
    is_executing_ = false;
    if (!own_messages_.empty()) send_own_messages();
    session_.tracking.end_command(command != nullptr ? command->name : "",
                                  session_.transaction.active());
    return true;
  }
  // Commands that are answered at once are counted here, others when their reply is complete.
  void run(const Command& command, Args args, std::uint64_t& now_us) {
    if (session_.queues(command)) return executor_.execute(command, args);
    const std::uint64_t began_us = now_us;
    if (server_.traces.is_on() || session_.next_trace != 0) begin_trace(command);
    const std::size_t waiting = replies_.size();
    const std::size_t output_size = replies_.direct_output().size();
    executor_.execute(command, args);
    Request* begun = replies_.size() > waiting ? &replies_.back() : nullptr;
    if (begun != nullptr && begun->part != nullptr) begun = &begun->part->whole();
    if (begun != nullptr && !begun->is_complete) {
      begun->timer.emplace(command, args, began_us);
      ++server_.stats.in_flight;
      begun->timer->traced = std::exchange(session_.traced, {});
      // It may have used its time on the event loop before it went to another thread.
      if (command.is_read() || command.has(kScripting)) now_us = server_.now_us();
      return;
    }
    now_us = server_.now_us();
    const std::string_view reply =
        replies_.empty() ? std::string_view(replies_.direct_output()).substr(output_size)
                         : std::string_view((begun != nullptr ? *begun : replies_.back()).reply);
    count_command(server_, session_, command, now_us - began_us, reply,
                  [&] { return logged_arguments(args); });
    if (!session_.traced) return;
    server_.traces.end(std::exchange(session_.traced, {}),
                       {.command = command.name,
                        .began_us = began_us,
                        .ended_us = now_us,
                        .has_failed = reply.starts_with('-'),
                        .is_read = command.is_read()},
                       server_.wall_us());
  }
  // A transaction has one trace, that of EXEC.
  void begin_trace(const Command& command) {
    if (command.name == "multi") return;
    session_.traced = server_.traces.begin(std::exchange(session_.next_trace, 0));
  }
  // Messages that this client has published to itself.
  void send_own_messages() {
    if (!replies_.empty()) replies_.precedes_messages(replies_.back());
    for (SharedText& message : own_messages_) replies_.add_message(std::move(message));
    own_messages_.clear();
  }
  // The parser knows no settings.
  [[nodiscard]] std::string explained(std::string_view parser_error) const {
    std::string text(parser_error);
    if (text != "ERR request too large") return text;
    return text + ": " +
           config::explain_limit("limits.max_request_size_bytes",
                                 host_.limits().max_request_size_bytes);
  }

  ConnectionHost& host_;
  ServerControl& server_;
  AccessControl& access_;
  resp::RequestParser parser_;
  Session session_;
  ReplyQueue<Request> replies_;
  Requests requests_;
  Admission admission_{requests_};
  Executor executor_;
  std::vector<SharedText> own_messages_;  // see send_message()
  bool needs_input_ = true;
  bool is_executing_ = false;
  bool closing_ = false;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_CONNECTION_HPP
