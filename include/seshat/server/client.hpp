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

#include "seshat/config/client_limits.hpp"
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

}  // namespace seshat

#endif  // SESHAT_SERVER_CLIENT_HPP
