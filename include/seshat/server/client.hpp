// SPDX-License-Identifier: Apache-2.0
// seshat/server/client.hpp - one client: its socket, its connection, and its memory usage.
//
// Threads: the event loop.
#ifndef SESHAT_SERVER_CLIENT_HPP
#define SESHAT_SERVER_CLIENT_HPP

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

// The bytes that one client adds to a total.
class CountedBytes {
 public:
  // One thread at a time writes `total`; any thread may read it.
  explicit CountedBytes(std::atomic<std::uint64_t>& total) : total_(total) {}
  ~CountedBytes() { set(0); }
  CountedBytes(const CountedBytes&) = delete;
  CountedBytes& operator=(const CountedBytes&) = delete;

  void set(std::size_t size_bytes) {
    const std::uint64_t others = total_.load(std::memory_order_relaxed) - size_bytes_;
    size_bytes_ = size_bytes;
    total_.store(others + size_bytes, std::memory_order_relaxed);
  }
  [[nodiscard]] std::size_t size_bytes() const { return size_bytes_; }

 private:
  std::atomic<std::uint64_t>& total_;
  std::size_t size_bytes_ = 0;
};

// Shared with the events of its socket, which may arrive after the client was removed from Clients.
struct Client final : ClientSocket {
  // The most input that may wait in memory while its requests are delayed.
  static constexpr std::size_t kMaxInputBytes = 4 << 20;

  Client(asio::ip::tcp::socket accepted, IoThread* owner, ConnectionHost& host,
         const resp::Limits& limits, Session session,
         std::atomic<std::uint64_t>& total_memory_bytes)
      : ClientSocket(std::move(accepted), owner),
        connection(host, limits, std::move(session)),
        memory(total_memory_bytes) {}

  [[nodiscard]] std::uint64_t id() const { return connection.session().id; }
  [[nodiscard]] bool is_sending() const { return writing || !connection.output().empty(); }

  // Whether it has logged in or need not do so. With TLS, it must also have sent something.
  [[nodiscard]] bool is_admitted() const {
    return !in_first_read && !is_refused && connection.session().authenticated;
  }

  // Updates `memory`.
  void count_memory() {
    if (!reading) input_bytes = input.size();
    if (!writing && !in_first_read) sending_bytes = sending.capacity();
    // The buffers of a closed client are freed as soon as its last read and write have ended.
    const std::size_t buffers = closed ? 0 : input_bytes + sending_bytes;
    memory.set(buffers + connection.memory_bytes());
  }
  void free_buffers() {
    shared.reset();
    input.resize(0);
    std::string().swap(sending);
  }
  // Frees what only makes the next reply of an idle client faster.
  void free_spare_memory() {
    if (!writing && !in_first_read) std::string().swap(sending);
    connection.give_back_memory();
    count_memory();
  }
  // Returns whether what waits is above the hard limit, or has been above the soft limit for too
  // long.
  [[nodiscard]] bool check_output(const OutputLimit& limit, std::uint64_t now_ms) {
    const std::uint64_t waiting_bytes =
        connection.output_bytes() + sending_bytes + (shared ? shared->size() : 0);
    const bool is_over_soft = limit.soft_bytes != 0 && waiting_bytes > limit.soft_bytes;
    if (!is_over_soft) over_soft_since_ms = 0;
    if (is_over_soft && over_soft_since_ms == 0) over_soft_since_ms = now_ms;
    return (limit.hard_bytes != 0 && waiting_bytes > limit.hard_bytes) ||
           (is_over_soft && now_ms - over_soft_since_ms > limit.soft_secs * 1000);
  }
  // Further requests must wait until replies have been sent. Small requests may cause large
  // replies. A client that reads them slowly must not be disconnected for that, so its next
  // requests wait until the write under way has ended. The node still reads from the client,
  // because it may send all of its requests before it reads a reply. With TLS, such a read on an
  // I/O thread may reallocate the input, so that requests can't wait in it.
  [[nodiscard]] bool has_too_much_output() const {
    constexpr std::size_t kMaxOutputBytes = 4 << 20;
    const bool may_reallocate = tls && thread != nullptr;
    return writing && !may_reallocate && connection.output_bytes() >= kMaxOutputBytes &&
           unconsumed().size() < kMaxInputBytes;
  }
  // The client waits for keys. A read must be under way, so that the node notices when it leaves.
  // Its next requests wait in the input. With TLS on an I/O thread, the client is not read from
  // while a request waits there (see above), so the node notices only after the wait that it has
  // left.
  [[nodiscard]] bool may_leave() const {
    const bool may_reallocate = tls && thread != nullptr;
    return connection.is_blocked() && unconsumed().size() < (may_reallocate ? 1 : kMaxInputBytes);
  }

  // Does not read while the client has too many requests under way, so that TCP slows it down. After
  // the last request that is executed (QUIT, or an error of the protocol), what the client sends is
  // discarded: it may send everything before it reads a reply.
  [[nodiscard]] bool begin_read(bool saves_memory) {
    if (reading || closed || has_ended) return false;
    const bool discards = is_lingering || connection.closing();
    if (discards) input_begin = input_end;
    if (!discards && !connection.may_consume() && !may_leave()) return false;
    if (saves_memory && unconsumed().empty()) shrink_input(*this);
    make_room(*this);
    input_bytes = input.size();
    reading = true;
    return true;
  }
  void take_output(ServerStats& stats) {
    shared = tls ? nullptr : connection.take_shared_output();
    if (shared) {
      sending.clear();
    } else {
      connection.take_output(sending);
    }
    // TLS holds a second, encrypted copy until it is sent.
    sending_bytes = sending.capacity() * (tls ? 2 : 1);
    // A client that pools connections must see the end together with the last reply. Otherwise it may
    // send another request on this connection.
    finishes = connection.closing() && connection.idle() && connection.output().empty();
    stats.bytes_written += shared ? shared->size() : sending.size();
    ++stats.writes;
    if (thread != nullptr) ++stats.threaded_writes;
  }
  [[nodiscard]] bool has_input() const {
    asio::error_code ignored;
    return !unconsumed().empty() || socket.available(ignored) != 0;
  }
  // A client that waits for a reply or for messages is not idle. One that does not read its replies is.
  [[nodiscard]] std::uint64_t idle_ms(std::uint64_t now_ms) {
    if (connection.is_awaited() || connection.session().subscriber.has_any()) return 0;
    const std::uint64_t total = total_sent_bytes.load(std::memory_order_relaxed);
    if (std::exchange(seen_sent_bytes, total) != total) last_io_ms = now_ms;
    return now_ms - std::min(last_io_ms, now_ms);
  }
  void log_tls_problem(std::string_view what, ServerStats& stats, const Logger& logger) const {
    const bool in_handshake = !tls->is_established();
    if (in_handshake) ++stats.tls_handshakes_failed;
    logger.warn(
        in_handshake ? "a client's TLS handshake failed" : "a client broke its TLS connection",
        {{"from", connection.session().address}, {"reason", what}});
  }

  Connection connection;
  CountedBytes memory;  // without text that is shared with other clients
  // The buffer sizes before the current read or write, which owns the buffer.
  std::size_t input_bytes = 0;
  std::size_t sending_bytes = 0;

  bool reading = false;
  bool writing = false;
  bool in_first_read = false;     // with TLS, this includes the handshake, which uses `sending`
  bool is_queued = false;         // to be served at the end of this iteration
  bool is_delayed = false;        // see has_too_much_output()
  bool is_refused = false;        // gets an error in place of its first reply
  bool awaits_admission = false;  // it is in Clients::unauthenticated_
  bool has_ended = false;         // sends nothing more, but may still read
  bool is_lingering = false;      // see Clients::linger()
  bool closed = false;
  std::uint64_t lingers_until_ms = 0;    // 0: the connection is not to be closed
  std::uint64_t last_io_ms = 0;          // when the client last sent bytes or read replies
  std::uint64_t seen_sent_bytes = 0;     // total_sent_bytes at the last check for idle clients
  std::uint64_t over_soft_since_ms = 0;  // 0: replies are below the soft limit
};
using ClientPtr = std::shared_ptr<Client>;

[[nodiscard]] inline kv::Limits client_limits(const Config& config, const RoutingTable& routing) {
  kv::Limits limits;
  limits.max_key_size_bytes = config.limits.max_key_size_bytes;
  // SIGHUP may have changed one, and CONFIG SET the other.
  limits.max_value_size_bytes =
      std::min(config.limits.max_value_size_bytes, config.limits.max_request_size_bytes);
  limits.max_request_size_bytes = config.limits.max_request_size_bytes;
  limits.max_transaction_size_bytes = std::max<std::uint64_t>(
      kv::max_transaction_size(limits.max_value_size_bytes), limits.max_request_size_bytes / 2 * 3);
  limits.max_memory_bytes =
      write_memory_bytes(config.storage.memory_mb, config.limits.max_memory_per_write_mb);
  limits.max_steps_per_read = std::max(kMinStepsOfRead, config.limits.max_steps_per_write / 4);
  limits.max_retry_ms = config.limits.request_timeout_secs * 1000;
  limits.databases =
      std::min(static_cast<std::uint32_t>(config.client.databases), routing.databases());
  return limits;
}

inline void append_clients_info(const HashMap<std::uint64_t, ClientPtr>& clients, std::size_t most,
                                std::size_t blocked, const ServerControl& server,
                                std::string& out) {
  std::size_t input_bytes = 0;
  std::size_t output_bytes = 0;
  for (const auto& [id, client] : clients) {
    if (client->connection.is_paused()) ++blocked;
    input_bytes = std::max(input_bytes, client->input_bytes);
    output_bytes =
        std::max(output_bytes, client->sending_bytes + client->connection.output_bytes());
  }
  node_info::line(out, "connected_clients", clients.size());
  node_info::line(out, "maxclients", most);
  node_info::line(out, "client_recent_max_input_buffer", input_bytes);
  node_info::line(out, "client_recent_max_output_buffer", output_bytes);
  node_info::line(out, "blocked_clients", blocked);
  node_info::line(out, "tracking_clients", server.tracked_keys.clients().size());
}

}  // namespace seshat

#endif  // SESHAT_SERVER_CLIENT_HPP
