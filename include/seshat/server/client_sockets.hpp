// SPDX-License-Identifier: Apache-2.0
// seshat/server/client_sockets.hpp - accepts clients, and reads and writes their sockets, with and
// without TLS.
//
//   read(client), write(client) ──> ClientSockets ──> poll_events(): completed reads and writes
//
// A ClientSocket is a socket with its buffers. The class ClientSockets does the I/O for all such
// sockets of one event loop. Each completed read or write is reported as a SocketEvent.
//
// With TLS, bytes are decrypted before they are reported and encrypted before they are sent. The
// first read includes the handshake.
//
// Ownership: from a call of read() until the resulting SocketEvent, only ClientSockets may use the
//            client's `input`. The same holds for write() and `send_buffer`.
// Threads:   one at a time.
#ifndef SESHAT_SERVER_CLIENT_SOCKETS_HPP
#define SESHAT_SERVER_CLIENT_SOCKETS_HPP

#include <algorithm>
#include <asio/buffer.hpp>
#include <asio/error.hpp>
#include <asio/error_code.hpp>
#include <asio/io_context.hpp>
#include <asio/ip/tcp.hpp>
#include <atomic>
#include <cerrno>
#include <cstddef>
#include <cstdint>
#include <iterator>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/bytes.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/server/socket_watch.hpp"
#include "seshat/tls.hpp"

namespace seshat {

// A port that clients connect to.
struct ClientListener {
  explicit ClientListener(asio::io_context& io, ClientPort client_port = {})
      : port(client_port), acceptor(io), reserved_fd_socket_(io) {}

  // Binds to the address. Clients can connect only after start_listening(). `setting_name` is the
  // setting that holds the address, for error messages.
  [[nodiscard]] Result<void> bind(const std::string& host, std::uint64_t port,
                                  const std::string& setting_name);
  // Starts listening on the bound socket. Does nothing if no socket is bound.
  [[nodiscard]] Result<void> start_listening() {
    asio::error_code error;
    if (!acceptor.is_open()) return {};
    reserve_file_descriptor();
    acceptor.listen(asio::socket_base::max_listen_connections, error);
    return explain_listen_error(error);
  }

  // Accepts the next client without waiting, and creates its socket in `context`.
  [[nodiscard]] asio::ip::tcp::socket accept(asio::io_context& context, asio::error_code& error) {
    asio::ip::tcp::socket socket(context);
    acceptor.accept(socket, error);
    return socket;
  }
  // Returns whether accept() failed only because no client is waiting any more.
  [[nodiscard]] static bool is_empty_backlog_error(const asio::error_code& error) {
    return error == asio::error::would_block || error == asio::error::connection_aborted;
  }
  [[nodiscard]] static bool is_out_of_descriptors_error(const asio::error_code& error) {
    return error == asio::error::no_descriptors ||
           error == asio::error_code(ENFILE, asio::system_category());
  }
  // Accepts the next client, sends it `error_reply` and disconnects it. Works even if the process
  // has no file descriptor left, so that the client does not hang.
  // Returns false if accepting failed.
  [[nodiscard]] bool refuse_next_client(std::string_view error_reply) {
    asio::error_code error;
    reserved_fd_socket_.close(error);
    acceptor.accept(reserved_fd_socket_, error);
    const bool is_accepted = !error;
    if (is_accepted) reserved_fd_socket_.write_some(asio::buffer(error_reply), error);
    reserved_fd_socket_.close(error);
    reserve_file_descriptor();
    return is_accepted;
  }

  const ClientPort port;
  asio::ip::tcp::acceptor acceptor;
  bool is_accepting = false;
  // The setting's name and value, such as "node.client_addr 127.0.0.1:6379", for error messages.
  std::string address_description;

 private:
  // Converts the error code of a listening operation to a Result with advice for the operator.
  [[nodiscard]] Result<void> explain_listen_error(const asio::error_code& error) const {
    if (!error) return {};
    return Error{"can't listen on " + address_description + ": " + error.message() +
                 "; choose another address, or stop the program that uses it"};
  }
  void reserve_file_descriptor() {
    asio::error_code ignored;
    reserved_fd_socket_.open(asio::ip::tcp::v4(), ignored);
  }

  asio::ip::tcp::socket reserved_fd_socket_;  // reserves a file descriptor for refuse_next_client()
};

class IoThread;  // server/io_threads.hpp

// A client's socket, with its input and output buffers.
struct ClientSocket : WatchedSocket {
  explicit ClientSocket(asio::ip::tcp::socket accepted_socket, IoThread* owner_thread = nullptr)
      : WatchedSocket(std::move(accepted_socket)), io_thread(owner_thread) {}

  // Returns the input bytes that were read from the socket but not consumed yet.
  [[nodiscard]] std::string_view unconsumed_input() const {
    return {input.data() + input_begin, input_end - input_begin};
  }

  IoThread* io_thread;  // the thread that does this socket's I/O; null if the event loop does
  InputBuffer input;
  // The unconsumed bytes of `input` are the range [input_begin, input_end).
  std::size_t input_begin = 0;
  std::size_t input_end = 0;
  std::string send_buffer;
  // A message that many clients share. If set, it is sent instead of `send_buffer`. It is never set
  // for a TLS client, because TLS encrypts the output in place.
  std::shared_ptr<const std::string> shared_message;
  std::size_t write_offset = 0;  // bytes of `send_buffer` or `shared_message` that were sent so far
  // Bytes sent since the client connected. Any thread may read this.
  std::atomic<std::uint64_t> total_sent_bytes{0};
  std::unique_ptr<tls::Session> tls;  // null if the client does not use TLS
  // Whether to shut down the sending side once the next write() has sent everything.
  bool half_close_after_write = false;

  // Only ClientSockets uses the fields below.
  bool is_readable = false;  // the socket may have unread bytes
  bool must_read_until_empty = false;
  bool is_read_pending = false;
  bool is_write_pending = false;
  bool is_half_closed = false;        // ClientSockets::half_close() has shut down the sending side
  bool is_writing_handshake = false;  // the write in flight is part of the TLS handshake
};

// Makes room in the input buffer for a read. Keeps unconsumed bytes, such as a partial request.
void reserve_input_space(ClientSocket& client);
// Shrinks the input buffer to its initial size. All input must have been consumed.
void shrink_input_buffer(ClientSocket& client);
// Shrinks a large input buffer in which little input is left. Otherwise a large request would count
// twice while it runs: there, and in its log entry.
void shrink_input_after_large_request(ClientSocket& client);

// A completed read, write or close.
struct SocketEvent {
  enum class Kind : std::uint8_t { kRead, kWritten, kClosed };
  Kind kind = Kind::kRead;
  std::shared_ptr<ClientSocket> client;
  asio::error_code error = {};
  std::size_t bytes_read = 0;  // number of bytes read; only for read events
};

// Reads and writes the client sockets of one event loop, and reports each completed read or write
// as a SocketEvent.
class ClientSockets {
 public:
  // Attaches to the event loop's context `io`. The loop is woken whenever poll_events() has I/O to
  // do.
  explicit ClientSockets(asio::io_context& io) : socket_poller_(io) {}

  // Returns the io_context in which to create accepted sockets. The sockets must be non-blocking.
  [[nodiscard]] asio::io_context& io_context() { return socket_poller_.io_context(); }

  // Starts a read into the client's input buffer. Call reserve_input_space() first. poll_events()
  // returns a read event when bytes have arrived at input_end, or when the read has failed. After a
  // TLS protocol error, the event's error is invalid_argument, and tls->failure_reason() has the
  // details.
  void read(ClientSocket& client);
  // Sends the client's output (`send_buffer` or `shared_message`). Returns true if the write has
  // already completed, or has failed with `error`. Otherwise poll_events() returns an event when
  // the write ends.
  [[nodiscard]] bool write(ClientSocket& client, asio::error_code& error);
  // Shuts down the sending side of the connection. The client can still send.
  void half_close(ClientSocket& client);
  // Closes the socket. A read or write in flight ends with an error.
  void close(ClientSocket& client);

  // Performs the reads and writes that are possible now, and appends the completed ones to
  // `events`.
  void poll_events(std::vector<SocketEvent>& events);
  // Returns whether poll_events() has queued reads or events to process. Call this function before
  // blocking, because queued work might not wake the event loop.
  [[nodiscard]] bool has_pending_work() const {
    return !readable_sockets_.empty() || !completed_events_.empty();
  }
  [[nodiscard]] const SocketPoller& socket_poller() const { return socket_poller_; }
  // Queues an event for the next poll_events() to return.
  void queue_completed_event(SocketEvent event) { completed_events_.push_back(std::move(event)); }

 private:
  // One call of poll_events() reads from at most this many of the readable_sockets_.
  static constexpr std::size_t kMaxReadsPerPoll = 256;

  // Reads from the client's socket once, if a read is pending.
  void continue_read(ClientSocket& client);
  void handle_received_bytes(ClientSocket& client, std::size_t received_bytes);
  void continue_handshake(ClientSocket& client);
  void continue_write(ClientSocket& client);
  // Asks the poller to report when the socket is ready. If that fails, ends the pending read or
  // write with the error.
  void watch_for_readiness(ClientSocket& client, SocketInterest interest) {
    const asio::error_code error = socket_poller_.watch_socket(client, interest);
    if (!error) return;
    interest == SocketInterest::kReadable ? complete_read(client, error)
                                          : complete_write(client, error);
  }
  // Completes the client's pending read, and queues an event with the result for poll_events().
  void complete_read(ClientSocket& client, const asio::error_code& error,
                     std::size_t received_bytes = 0);
  // Completes a socket write: queues a kWritten event, or continues the TLS handshake.
  void complete_write(ClientSocket& client, const asio::error_code& error);

  SocketPoller socket_poller_;
  std::vector<std::shared_ptr<ClientSocket>> readable_sockets_;
  // The sockets that poll_events() is reading from. Swapped with `readable_sockets_`, to reuse the
  // vectors' memory.
  std::vector<std::shared_ptr<ClientSocket>> sockets_being_read_;
  std::vector<SocketEvent> completed_events_;
};

// =================================================================================================
// Bodies
// =================================================================================================

namespace client_sockets_detail {

// Input buffers start small, because many clients send little. A buffer grows once it is filled.
inline constexpr std::size_t kInitialInputBufferBytes = 1024;
inline constexpr std::size_t kNormalInputBufferBytes = 16 * 1024;
// Buffers larger than this are freed when they are empty.
inline constexpr std::size_t kMaxRetainedBufferBytes = 64 * 1024;

}  // namespace client_sockets_detail

inline void reserve_input_space(ClientSocket& client) {
  namespace detail = client_sockets_detail;
  const std::size_t old_buffer_bytes = client.input.size();
  const bool was_buffer_full = old_buffer_bytes > 0 && client.input_end == old_buffer_bytes;
  if (client.input_begin == client.input_end) {
    client.input_begin = client.input_end = 0;
    if (client.input.size() > detail::kMaxRetainedBufferBytes) client.input.resize(0);
  }
  if (client.input.empty()) client.input.resize(detail::kInitialInputBufferBytes);
  if (was_buffer_full && client.input.size() < detail::kNormalInputBufferBytes) {
    client.input.resize(detail::kNormalInputBufferBytes);
  }
  if (client.input_end < client.input.size()) return;
  // The buffer is full: move the unconsumed bytes to the front, and grow the buffer so that at
  // least half of it is free.
  client.input.move_to_front(client.input_begin, client.input_end);
  client.input_end -= client.input_begin;
  client.input_begin = 0;
  client.input.resize(std::max(client.input.size(), 2 * client.input_end));
}

inline void shrink_input_after_large_request(ClientSocket& client) {
  constexpr std::size_t kLargeBufferBytes = 4 << 20;
  const std::size_t left_bytes = client.input_end - client.input_begin;
  if (client.input.size() < kLargeBufferBytes || left_bytes > client.input.size() / 64) return;
  client.input.move_to_front(client.input_begin, client.input_end);
  client.input_begin = 0;
  client.input_end = left_bytes;
  client.input.resize(std::max(2 * left_bytes, client_sockets_detail::kNormalInputBufferBytes));
}

inline void shrink_input_buffer(ClientSocket& client) {
  client.input_begin = client.input_end = 0;
  client.input.resize(client_sockets_detail::kInitialInputBufferBytes);
}

namespace client_sockets_detail {

inline std::shared_ptr<ClientSocket> shared_ptr_to(ClientSocket& client) {
  return std::static_pointer_cast<ClientSocket>(client.shared_from_this());
}

// Ends the TLS session. Sends its close_notify or alert only if that is possible without blocking.
inline void close_tls_session(ClientSocket& client) {
  if (client.write_offset < client.send_buffer.size()) return;  // a TLS record is only partly sent
  client.tls->close();
  if (client.tls->pending_output().empty()) return;
  asio::error_code ignored;
  client.socket.write_some(asio::buffer(client.tls->pending_output()), ignored);
  client.tls->pending_output().clear();
}

// Sends as much as the socket takes without blocking. Returns whether everything is sent.
inline bool try_send_all_output(ClientSocket& client, asio::error_code& error) {
  const std::string& output = client.shared_message ? *client.shared_message : client.send_buffer;
  const std::size_t bytes_written = client.socket.write_some(
      asio::buffer(output.data() + client.write_offset, output.size() - client.write_offset),
      error);
  if (error == asio::error::would_block) error.clear();
  client.write_offset += bytes_written;
  client.total_sent_bytes.fetch_add(bytes_written, std::memory_order_relaxed);
  if (client.write_offset < output.size()) return false;
  if (client.send_buffer.capacity() > kMaxRetainedBufferBytes) {
    std::string().swap(client.send_buffer);
    client.write_offset = 0;
  }
  return true;
}

}  // namespace client_sockets_detail

inline void ClientSockets::read(ClientSocket& client) {
  client.is_read_pending = true;
  // Do not wait for the socket if the previous read has already ended the TLS session.
  const bool has_tls_ended = client.tls && client.tls->has_ended();
  if (!client.is_readable && !has_tls_ended)
    return watch_for_readiness(client, SocketInterest::kReadable);
  readable_sockets_.push_back(client_sockets_detail::shared_ptr_to(client));
}

inline bool ClientSockets::write(ClientSocket& client, asio::error_code& error) {
  client.write_offset = 0;
  if (client.tls && !client.tls->encrypt(client.send_buffer)) {
    error = asio::error::invalid_argument;
    client.write_offset = client.send_buffer.size();  // discard the output
    return true;
  }
  const bool is_all_sent = client_sockets_detail::try_send_all_output(client, error);
  if (is_all_sent && !error && client.half_close_after_write) half_close(client);
  if (is_all_sent || error) return true;
  client.is_write_pending = true;
  watch_for_readiness(client, SocketInterest::kWritable);
  return false;
}

inline void ClientSockets::half_close(ClientSocket& client) {
  if (std::exchange(client.is_half_closed, true)) return;  // closing a TLS session twice fails
  asio::error_code ignored;
  if (client.tls) client_sockets_detail::close_tls_session(client);
  client.socket.shutdown(asio::ip::tcp::socket::shutdown_send, ignored);
}

inline void ClientSockets::close(ClientSocket& client) {
  asio::error_code ignored;
  if (client.tls) client_sockets_detail::close_tls_session(client);
  socket_poller_.unwatch_socket(client);
  client.socket.shutdown(asio::ip::tcp::socket::shutdown_both, ignored);
  client.socket.close(ignored);
  if (client.is_write_pending) complete_write(client, asio::error::operation_aborted);
  if (client.is_read_pending) complete_read(client, asio::error::operation_aborted);
}

inline void ClientSockets::poll_events(std::vector<SocketEvent>& events) {
  std::swap(readable_sockets_, sockets_being_read_);
  const std::size_t socket_count = std::min(sockets_being_read_.size(), kMaxReadsPerPoll);
  for (std::size_t i = 0; i < socket_count; ++i) continue_read(*sockets_being_read_[i]);
  readable_sockets_.insert(readable_sockets_.begin(),
                           sockets_being_read_.begin() + static_cast<std::ptrdiff_t>(socket_count),
                           sockets_being_read_.end());
  sockets_being_read_.clear();
  socket_poller_.take_ready_sockets(
      [this](WatchedSocket& socket, const SocketReadiness& readiness) {
        auto& client = static_cast<ClientSocket&>(socket);
        client.is_readable = client.is_readable || readiness.is_readable;
        client.must_read_until_empty = client.must_read_until_empty || readiness.must_read_again;
        if (readiness.is_writable && client.is_write_pending) continue_write(client);
        if (client.is_readable) continue_read(client);
      });
  events.insert(events.end(), std::make_move_iterator(completed_events_.begin()),
                std::make_move_iterator(completed_events_.end()));
  completed_events_.clear();
}

// Reads from the socket once. One read per poll_events() keeps a busy client from starving the
// others.
inline void ClientSockets::continue_read(ClientSocket& client) {
  if (!client.is_read_pending || client.is_writing_handshake) return;
  if (client.tls && client.tls->has_ended()) return complete_read(client, asio::error::eof);
  const std::size_t free_bytes = client.input.size() - client.input_end;
  asio::error_code error;
  const std::size_t bytes_read = client.socket.read_some(
      asio::buffer(client.input.data() + client.input_end, free_bytes), error);
  const bool was_socket_empty = error == asio::error::would_block;
  // If the read did not fill the buffer, the socket is usually empty. The kernel reports any bytes
  // that come later.
  client.is_readable =
      !was_socket_empty && (bytes_read == free_bytes || client.must_read_until_empty);
  if (was_socket_empty) return watch_for_readiness(client, SocketInterest::kReadable);
  error ? complete_read(client, error) : handle_received_bytes(client, bytes_read);
}

// Handles the `received_bytes` that were just read at input_end. With TLS, decrypts them in place.
inline void ClientSockets::handle_received_bytes(ClientSocket& client, std::size_t received_bytes) {
  if (!client.tls) return complete_read(client, {}, received_bytes);
  using Status = tls::Session::Status;
  const bool was_established = client.tls->is_established();
  std::size_t plaintext_end = client.input_end;
  const std::string_view ciphertext(client.input.data() + plaintext_end, received_bytes);
  const Status status = client.tls->decrypt(ciphertext, client.input, plaintext_end);
  const std::size_t decrypted_bytes = plaintext_end - client.input_end;
  if (decrypted_bytes > 0) return complete_read(client, {}, decrypted_bytes);
  if (status == Status::kClosed) return complete_read(client, asio::error::eof);
  if (status == Status::kFailed) return complete_read(client, asio::error::invalid_argument);
  // Continue the handshake even if this very read has established the session. With TLS 1.2, the
  // server must then still send its last handshake message.
  was_established ? read(client) : continue_handshake(client);
}

// Sends the next message of the TLS handshake. The handshake can borrow the send buffer, because no
// request has been read or answered yet.
inline void ClientSockets::continue_handshake(ClientSocket& client) {
  if (client.tls->pending_output().empty()) return read(client);
  std::swap(client.send_buffer, client.tls->pending_output());
  client.write_offset = 0;
  client.is_write_pending = client.is_writing_handshake = true;
  continue_write(client);
}

inline void ClientSockets::continue_write(ClientSocket& client) {
  asio::error_code error;
  const bool is_all_sent = client_sockets_detail::try_send_all_output(client, error);
  if (is_all_sent && !error && client.half_close_after_write) half_close(client);
  const bool has_write_ended = is_all_sent || error;
  has_write_ended ? complete_write(client, error)
                  : watch_for_readiness(client, SocketInterest::kWritable);
}

inline void ClientSockets::complete_read(ClientSocket& client, const asio::error_code& error,
                                         std::size_t received_bytes) {
  client.is_read_pending = false;
  queue_completed_event({SocketEvent::Kind::kRead, client_sockets_detail::shared_ptr_to(client),
                         error, received_bytes});
}

inline void ClientSockets::complete_write(ClientSocket& client, const asio::error_code& error) {
  client.is_write_pending = false;
  if (!std::exchange(client.is_writing_handshake, false)) {
    return queue_completed_event(
        {SocketEvent::Kind::kWritten, client_sockets_detail::shared_ptr_to(client), error});
  }
  // This write was part of the TLS handshake, so resume the read that started the handshake.
  client.send_buffer.clear();
  error ? complete_read(client, error) : read(client);
}

// ---- Accepting ----------------------------------------------------------------------------------

inline Result<void> ClientListener::bind(const std::string& host, std::uint64_t port,
                                         const std::string& setting_name) {
  using Tcp = asio::ip::tcp;
  address_description = setting_name + " " + join_host_port(host, static_cast<std::uint16_t>(port));
  asio::error_code error;
  Tcp::resolver resolver(acceptor.get_executor());
  const auto endpoints =
      resolver.resolve(host, std::to_string(port), Tcp::resolver::passive, error);
  if (!error && endpoints.empty()) error = asio::error::host_not_found;
  const Tcp::endpoint endpoint = error ? Tcp::endpoint() : endpoints.begin()->endpoint();
  if (!error) acceptor.open(endpoint.protocol(), error);
  if (!error) acceptor.set_option(Tcp::acceptor::reuse_address(true), error);
  if (!error) acceptor.bind(endpoint, error);
  // accept() must never wait, not even if the client has just disconnected.
  if (!error) acceptor.non_blocking(true, error);
  if (!error) acceptor.set_option(asio::socket_base::enable_connection_aborted(true), error);
  return explain_listen_error(error);
}

struct ConnectionAddresses {
  std::string remote;
  std::string local;
};

// Returns the addresses of a connection, or nullopt if the client has already disconnected.
[[nodiscard]] inline std::optional<ConnectionAddresses> addresses_of(
    const asio::ip::tcp::socket& socket) {
  const auto format_endpoint = [](const asio::ip::tcp::endpoint& endpoint) {
    asio::ip::address address = endpoint.address();
    // Convert an IPv4-mapped address back to plain IPv4. Dual-stack ports report such addresses.
    if (address.is_v6() && address.to_v6().is_v4_mapped()) {
      address = asio::ip::make_address_v4(asio::ip::v4_mapped, address.to_v6());
    }
    return join_host_port(address.to_string(), endpoint.port());
  };
  asio::error_code error;  // checked after each call, because a successful call clears it
  const asio::ip::tcp::endpoint remote = socket.remote_endpoint(error);
  if (error) return std::nullopt;
  const asio::ip::tcp::endpoint local = socket.local_endpoint(error);
  if (error) return std::nullopt;
  return ConnectionAddresses{format_endpoint(remote), format_endpoint(local)};
}

// Turns on TCP keepalive, so that the system detects dead clients. Redis does the same.
inline void enable_tcp_keepalive(asio::ip::tcp::socket& socket) {
  asio::error_code ignored;
  socket.set_option(asio::socket_base::keep_alive(true), ignored);
#if __has_include(<netinet/tcp.h>) && defined(TCP_KEEPIDLE)
  constexpr int kKeepaliveIdleSecs = 300;
  socket.set_option(
      asio::detail::socket_option::integer<IPPROTO_TCP, TCP_KEEPIDLE>(kKeepaliveIdleSecs), ignored);
#endif
}

}  // namespace seshat

#endif  // SESHAT_SERVER_CLIENT_SOCKETS_HPP
