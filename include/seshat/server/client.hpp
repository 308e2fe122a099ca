// SPDX-License-Identifier: Apache-2.0
// seshat/server/client.hpp - one client: its socket, its connection, and its memory usage.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_CLIENT_HPP
#define SESHAT_SERVER_CLIENT_HPP

#include <poll.h>

#include <asio/ip/tcp.hpp>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <utility>

#include "seshat/base/log.hpp"
#include "seshat/config/client_limits.hpp"
#include "seshat/node/metrics.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/client_sockets.hpp"
#include "seshat/server/connection.hpp"
#include "seshat/server/control.hpp"

namespace seshat {

// Tracks one client's memory usage, and applies each change to the total for all clients.
class ClientMemoryCounter {
 public:
  // Creates a counter that contributes to `all_clients_bytes`. Only one thread at a time may change
  // that total; any thread may read it.
  explicit ClientMemoryCounter(std::atomic<std::uint64_t>& all_clients_bytes)
      : all_clients_bytes_(all_clients_bytes) {}
  ~ClientMemoryCounter() { set_size_bytes(0); }
  ClientMemoryCounter(const ClientMemoryCounter&) = delete;
  ClientMemoryCounter& operator=(const ClientMemoryCounter&) = delete;

  void set_size_bytes(std::size_t size_bytes) {
    const std::uint64_t other_clients_bytes =
        all_clients_bytes_.load(std::memory_order_relaxed) - size_bytes_;
    size_bytes_ = size_bytes;
    all_clients_bytes_.store(other_clients_bytes + size_bytes, std::memory_order_relaxed);
  }
  [[nodiscard]] std::size_t size_bytes() const { return size_bytes_; }

 private:
  std::atomic<std::uint64_t>& all_clients_bytes_;
  std::size_t size_bytes_ = 0;
};

// The state of one client. Each socket event holds a shared_ptr to it, because the event may arrive
// after the client was removed.
struct Client final : ClientSocket {
  // The limit for buffered input while the client's requests are delayed.
  static constexpr std::size_t kMaxDelayedInputBytes = 4 << 20;

  Client(asio::ip::tcp::socket accepted_socket, IoThread* owner_thread, ConnectionHost& host,
         const resp::Limits& limits, Session session,
         std::atomic<std::uint64_t>& total_memory_bytes)
      : ClientSocket(std::move(accepted_socket), owner_thread),
        connection(host, limits, std::move(session)),
        memory_counter(total_memory_bytes) {}

  [[nodiscard]] std::uint64_t id() const { return connection.session().id; }
  // Returns whether it has sent SHUTDOWN, and has all its replies.
  [[nodiscard]] bool is_awaiting_server_exit() const {
    return connection.session().has_sent_shutdown && connection.are_all_requests_answered() &&
           !has_unsent_output();
  }
  // Returns whether a write to the socket is in progress, or output is waiting to be written.
  [[nodiscard]] bool has_unsent_output() const {
    return is_writing || !connection.peek_output().empty();
  }

  // Returns whether the client has logged in. Always false if protected mode has rejected the
  // client, or if a TLS client has sent no data yet.
  [[nodiscard]] bool has_completed_login() const {
    return !is_in_first_tls_read && !is_denied_by_protected_mode &&
           connection.session().authenticated;
  }

  // Updates `memory_counter` from the sizes of the client's buffers.
  void update_memory_usage() {
    if (!is_reading) input_buffer_bytes = input.size();
    if (!is_writing && !is_in_first_tls_read) send_buffer_bytes = send_buffer.capacity();
    // Do not count the buffers of a closed client. They are about to be freed.
    const std::size_t buffer_bytes = is_closed ? 0 : input_buffer_bytes + send_buffer_bytes;
    memory_counter.set_size_bytes(buffer_bytes + connection.memory_bytes());
    const std::size_t unsent_bytes =
        has_unsent_output() ? connection.output_bytes() + send_buffer_bytes : 0;
    connection.set_buffer_sizes({input_buffer_bytes, unsent_bytes, memory_counter.size_bytes()});
  }
  void free_buffers() {
    shared_message.reset();
    input.resize(0);
    std::string().swap(send_buffer);
  }
  // Frees the buffers that are kept only to make the next reply faster.
  void free_spare_memory() {
    if (!is_writing && !is_in_first_tls_read) std::string().swap(send_buffer);
    connection.free_spare_memory();
    update_memory_usage();
  }
  // Returns whether the unsent output is above the hard limit, or has been above the soft limit for
  // too long.
  [[nodiscard]] bool exceeds_output_limit(const OutputBufferLimit& limit, std::uint64_t now_ms) {
    const std::uint64_t unsent_bytes = connection.output_bytes() + send_buffer_bytes +
                                       (shared_message ? shared_message->size() : 0);
    const bool is_over_soft_limit = limit.soft_bytes != 0 && unsent_bytes > limit.soft_bytes;
    if (!is_over_soft_limit) over_soft_limit_since_ms = 0;
    if (is_over_soft_limit && over_soft_limit_since_ms == 0) over_soft_limit_since_ms = now_ms;
    return (limit.hard_bytes != 0 && unsent_bytes > limit.hard_bytes) ||
           (is_over_soft_limit && now_ms - over_soft_limit_since_ms > limit.soft_secs * 1000);
  }
  // Returns whether the client's next requests must wait because too many replies are unsent.
  // Without this wait, a slow client would exceed its output limit and be disconnected. The node
  // still buffers incoming requests, because some clients send everything before they read a reply.
  //
  // Always returns false for a TLS client on an I/O thread. Waiting requests would stay in the
  // input buffer, which that thread may reallocate at any time.
  [[nodiscard]] bool should_wait_for_output_drain() const {
    constexpr std::size_t kOutputHighWatermarkBytes = 4 << 20;
    const bool io_thread_may_reallocate_input = tls && io_thread != nullptr;
    return is_writing && !io_thread_may_reallocate_input &&
           connection.output_bytes() >= kOutputHighWatermarkBytes &&
           unconsumed_input().size() < kMaxDelayedInputBytes;
  }
  // Returns whether to keep reading from a blocked client (BLPOP). Reading lets the node notice a
  // disconnect. Any further requests wait in the input buffer. The same goes for a client whose
  // reads wait for room, because it may send everything before it reads a reply.
  //
  // For a TLS client on an I/O thread, reading stops as soon as the buffer holds any input. Another
  // read could reallocate the buffer while the event loop uses it. The node then notices a
  // disconnect only after the client is unblocked.
  [[nodiscard]] bool should_read_while_blocked() const {
    if (connection.has_possibly_slow_write() && unconsumed_input().empty()) return true;
    return must_buffer_input() || (connection.is_blocked() && !is_input_full());
  }
  [[nodiscard]] bool must_buffer_input() const {
    return connection.is_waiting_for_client() && !connection.can_process_input();
  }
  [[nodiscard]] bool is_input_full() const {
    const bool io_thread_may_reallocate_input = tls && io_thread != nullptr;
    return unconsumed_input().size() >=
           (io_thread_may_reallocate_input ? 1 : kMaxDelayedInputBytes);
  }

  // Call this only between requests, because their arguments point into the input buffer.
  void free_consumed_input() {
    if (is_reading) return;
    shrink_input_after_large_request(*this);
    input_buffer_bytes = input.size();
  }
  // Prepares the input buffer for a read, and returns whether to start the read. Returns false
  // while the client has too many requests in flight, so that TCP slows the client down. After QUIT
  // or a protocol error, input is still read, but discarded. If the node stopped reading, a client
  // that sends all requests before it reads any reply could hang.
  [[nodiscard]] bool try_begin_read(bool is_memory_scarce) {
    if (is_reading || is_closed || has_received_eof) return false;
    const bool discards_input = is_lingering || connection.is_closing();
    if (discards_input) input_begin = input_end;
    if (!discards_input && must_buffer_input() && is_input_full()) {
      connection.stop_waiting_for_client();
      return false;
    }
    if (!discards_input && !connection.can_process_input() && !should_read_while_blocked())
      return false;
    if (is_memory_scarce && unconsumed_input().empty()) shrink_input_buffer(*this);
    reserve_input_space(*this);
    input_buffer_bytes = input.size();
    is_reading = true;
    return true;
  }
  // Moves the connection's next output into `send_buffer` or `shared_message`, for sending.
  void fill_send_buffer(ServerStats& stats) {
    shared_message = tls ? nullptr : connection.take_large_shared_message();
    if (shared_message) {
      send_buffer.clear();
    } else {
      connection.take_output(send_buffer);
    }
    // With TLS, count the output twice: an encrypted copy exists until the output is sent.
    send_buffer_bytes = send_buffer.capacity() * (tls ? 2 : 1);
    // If the connection is closing, send the EOF together with the last reply. Otherwise, a
    // client's connection pool could reuse the connection for another request.
    half_close_after_write = connection.is_closing() && connection.are_all_requests_answered() &&
                             connection.peek_output().empty();
    stats.bytes_written += shared_message ? shared_message->size() : send_buffer.size();
    ++stats.socket_writes;
    if (io_thread != nullptr) ++stats.threaded_writes;
  }
  // Returns whether the client has closed its sending side. Linux knows it before the input is read.
  [[nodiscard]] bool has_hung_up() {
    if (is_closed || has_received_eof) return true;
#ifdef POLLRDHUP
    pollfd descriptor{socket.native_handle(), POLLRDHUP, 0};
    return poll(&descriptor, 1, 0) == 1;
#else
    return false;
#endif
  }
  // A client that closes without reading its replies causes a reset. All requests that have arrived
  // still run, as in Redis. So after a failed write, the node reads on until the input ends. Returns
  // false if `error` is no reset, or if there can be no such requests.
  [[nodiscard]] bool try_continue_after_reset(const asio::error_code& error, bool has_read_failed) {
    const bool is_reset =
        error == asio::error::connection_reset || error == asio::error::broken_pipe;
    if (!is_reset || is_closed || is_lingering || !has_completed_login() ||
        connection.is_streaming_reply())
      return false;
    has_received_eof = has_received_eof || has_read_failed;
    connection.on_input_eof();
    return true;
  }
  // Returns whether the input buffer or the socket has unprocessed bytes from the client.
  [[nodiscard]] bool has_unprocessed_input() const {
    asio::error_code ignored;
    return !unconsumed_input().empty() || socket.available(ignored) != 0;
  }
  // Returns how long the client has been idle. A client that waits for a reply or for Pub/Sub
  // messages is not idle. A client that has stopped reading its replies counts as idle.
  [[nodiscard]] std::uint64_t idle_ms(std::uint64_t now_ms) {
    if (connection.is_client_awaiting_reply() ||
        connection.session().subscriber.has_subscriptions())
      return 0;
    const std::uint64_t sent_bytes_now = total_sent_bytes.load(std::memory_order_relaxed);
    if (std::exchange(sent_bytes_at_idle_check, sent_bytes_now) != sent_bytes_now)
      last_io_at_ms = now_ms;
    return now_ms - std::min(last_io_at_ms, now_ms);
  }
  void log_tls_failure_if_any(ServerStats& stats, const Logger& logger) const {
    const std::string reason = tls ? tls->failure_reason() : std::string();
    if (!is_closed && !reason.empty()) log_tls_error(reason, stats, logger);
  }
  void log_tls_error(std::string_view reason, ServerStats& stats, const Logger& logger) const {
    const bool is_in_handshake = !tls->is_established();
    if (is_in_handshake) ++stats.tls_handshakes_failed;
    logger.warn(
        is_in_handshake ? "a client's TLS handshake failed" : "a client broke its TLS connection",
        {{"from", connection.session().address}, {"reason", reason}});
  }

  Connection connection;
  // This client's memory usage, excluding messages that it shares with other clients.
  ClientMemoryCounter memory_counter;
  // The cached sizes of the buffers `input` and `send_buffer`. The buffers themselves must not be
  // accessed while a read or write is in flight.
  std::size_t input_buffer_bytes = 0;
  std::size_t send_buffer_bytes = 0;

  bool is_reading = false;
  bool is_writing = false;
  // Whether a TLS client's first read is in flight. That read performs the handshake, which also
  // uses `send_buffer`.
  bool is_in_first_tls_read = false;
  bool is_in_serve_queue = false;  // the client will be served at the end of this loop iteration
  // Too many replies are unsent, so new requests must wait.
  bool is_waiting_for_output_drain = false;
  // Rejected by protected mode; its first request gets an error.
  bool is_denied_by_protected_mode = false;
  // The client is in Clients::unauthenticated_connections_.
  bool is_tracked_as_unauthenticated = false;
  bool has_received_eof = false;  // the client sends nothing more, but may still read
  bool is_lingering = false;  // all replies are sent; the node waits for the client to disconnect
  bool is_closed = false;
  std::uint64_t close_deadline_ms = 0;  // when to close the connection; 0 if there is no deadline
  std::uint64_t last_io_at_ms = 0;      // when the client last sent bytes or read replies
  std::uint64_t sent_bytes_at_idle_check = 0;
  // The time at which the unsent output rose above the soft limit. 0 while the output is within the
  // limit.
  std::uint64_t over_soft_limit_since_ms = 0;
};
using ClientPtr = std::shared_ptr<Client>;

[[nodiscard]] inline kv::Limits make_kv_limits(const Config& config, const RoutingTable& routing) {
  kv::Limits limits;
  limits.max_key_size_bytes = config.limits.max_key_size_bytes;
  // A value must fit in a request, so cap the value limit at the request limit. The value limit can
  // be the larger one if a reload has changed one limit and CONFIG SET the other.
  limits.max_value_size_bytes =
      std::min(config.limits.max_value_size_bytes, config.limits.max_request_size_bytes);
  limits.max_request_size_bytes = config.limits.max_request_size_bytes;
  limits.max_transaction_size_bytes = std::max<std::uint64_t>(
      kv::max_transaction_size(limits.max_value_size_bytes), limits.max_request_size_bytes / 2 * 3);
  limits.max_memory_bytes =
      max_memory_per_write_bytes(config.storage.memory_mb, config.limits.max_memory_per_write_mb);
  limits.max_steps_per_read = std::max(kMinReadStepLimit, config.limits.max_steps_per_write / 4);
  limits.max_steps_in_place_of_write =
      std::max(kMinReadStepLimit, config.limits.max_steps_per_write);
  limits.has_strict_pipeline_order = config.client.pipeline_order == Config::PipelineOrder::kStrict;
  limits.retry_timeout_ms = config.limits.request_timeout_secs * 1000;
  limits.database_count =
      std::min(static_cast<std::uint32_t>(config.client.databases), routing.database_count());
  return limits;
}

inline void append_clients_info(const HashMap<std::uint64_t, ClientPtr>& clients,
                                std::size_t max_clients, std::size_t blocked_client_count,
                                const ServerControl& server, std::string& out) {
  std::size_t max_input_bytes = 0;
  std::size_t max_output_bytes = 0;
  std::size_t subscriber_count = 0;
  std::size_t watching_client_count = 0;
  std::size_t watched_key_count = 0;
  for (const auto& [id, client] : clients) {
    const Session& session = client->connection.session();
    if (session.subscriber.has_subscriptions()) ++subscriber_count;
    if (!session.transaction.watched_keys().empty()) ++watching_client_count;
    watched_key_count += session.transaction.watched_keys().size();
    if (client->connection.is_paused()) ++blocked_client_count;
    max_input_bytes = std::max(max_input_bytes, client->input_buffer_bytes);
    max_output_bytes =
        std::max(max_output_bytes, client->send_buffer_bytes + client->connection.output_bytes());
  }
  node_info::append_field(out, "connected_clients", clients.size());
  node_info::append_field(out, "maxclients", max_clients);
  node_info::append_field(out, "client_recent_max_input_buffer", max_input_bytes);
  node_info::append_field(out, "client_recent_max_output_buffer", max_output_bytes);
  node_info::append_field(out, "blocked_clients", blocked_client_count);
  node_info::append_field(out, "tracking_clients",
                          server.tracked_keys.tracking_client_ids().size());
  node_info::append_field(out, "pubsub_clients", subscriber_count);
  node_info::append_field(out, "watching_clients", watching_client_count);
  node_info::append_field(out, "total_watched_keys", watched_key_count);
}

// Frees the spare memory of `clients`, and sorts them.
[[nodiscard]] inline std::vector<ClientPtr> in_order_of_eviction(std::vector<ClientPtr> clients) {
  for (const ClientPtr& client : clients) client->free_spare_memory();
  // Sort the clients by memory use, largest first. Include messages that several clients share,
  // because disconnecting a message's last recipient frees the message.
  std::ranges::sort(clients, std::greater(), [](const ClientPtr& client) {
    return client->memory_counter.size_bytes() + client->connection.shared_message_bytes();
  });
  return clients;
}

// Returns the clients with a paused request, beginning with the one that has waited longest.
[[nodiscard]] inline std::vector<ClientPtr> paused_longest_first(std::vector<ClientPtr> clients) {
  std::erase_if(clients, [](const ClientPtr& client) { return !client->connection.is_paused(); });
  std::ranges::sort(clients, {}, [](const ClientPtr& client) {
    return std::pair(client->connection.session().last_active_at_ms, client->id());
  });
  return clients;
}

}  // namespace seshat

#endif  // SESHAT_SERVER_CLIENT_HPP
