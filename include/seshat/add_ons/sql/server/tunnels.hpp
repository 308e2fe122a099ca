// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server/tunnels.hpp - carries SQL connections from any node to the leader.
//
// A tunnel is a Pipe that runs over the existing connections between nodes. So it needs no port of
// its own, and relies on the authentication and TLS of those connections. Messages between nodes
// may get lost. Each message therefore has a sequence number, and a gap in the numbers closes the
// tunnel.
//
// Bounds:  a writer waits while kFlowControlWindowBytes are unread at the other end.
// Threads: any. The event loop calls receive() and on_node_disconnected().
#ifndef SESHAT_ADD_ONS_SQL_SERVER_TUNNELS_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_TUNNELS_HPP

#include <condition_variable>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/add_ons/sql/group.hpp"
#include "seshat/add_ons/sql/postgres/pipe.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/base/random.hpp"

namespace seshat::sql_server {

using sql::NodeId;
using sql::Term;

// The kind of client on a connection. Nodes send each other these numbers: never change them.
enum class ClientKind : std::uint8_t {
  kRegularClient = 0,
  kLocalClient = 1,     // a client on this machine; used only while Redis clients need no password
  kInternalClient = 2,  // Seshat itself, or a program that it runs
};

// A message between the two ends of a tunnel. The values of Kind are part of the wire format: never
// change them.
struct TunnelMessage {
  // kHalfClose ends only the sender's direction, like a TCP half-close.
  // kClose ends both directions.
  enum class Kind : std::uint8_t { kOpen = 1, kData = 2, kHalfClose = 3, kClose = 4 };

  Kind kind = Kind::kData;
  std::uint64_t tunnel_id = 0;         // id of the tunnel
  std::uint64_t sequence_number = 0;   // sequence number, counted per tunnel and direction
  std::uint64_t total_read_bytes = 0;  // total bytes that the sender has read, for flow control
  // The payload, possibly empty; in a kOpen message, the client's host.
  std::string bytes = {};
  Term term = {};  // in a kOpen message, the term in which the receiver leads
  // In a kOpen message, the kind of client that opens the tunnel.
  ClientKind client_kind = ClientKind::kRegularClient;
};

// One end of an SQL connection that is forwarded to the leader over the peer network.
class Tunnel final : public postgres::Pipe {
 public:
  // The flow control window: at most this many sent bytes may be unread at the other end.
  static constexpr std::size_t kFlowControlWindowBytes = 256 << 10;
  static constexpr std::uint64_t kPingIntervalMs = 1'000;
  static constexpr std::uint64_t kPeerTimeoutMs = 10'000;

  Tunnel(sql::RaftGroup& group, NodeId peer, std::uint64_t id, const Clock& clock)
      : group_(group), peer_(peer), id_(id), clock_(clock), last_received_at_ms_(clock.now_ms()) {}

  // Asks the peer to open its end of the tunnel for a client at `host`. The peer must be the leader
  // in `term`.
  void open(Term term, ClientKind client_kind, const std::string& host) {
    const std::lock_guard lock(mutex_);
    send({.kind = TunnelMessage::Kind::kOpen,
          .bytes = host,
          .term = term,
          .client_kind = client_kind});
  }

  [[nodiscard]] std::string_view read() override {
    std::unique_lock lock(mutex_);
    state_changed_.wait(lock, [this] { return is_readable(); });
    lock.unlock();
    return try_read().value_or("");
  }
  [[nodiscard]] bool write(std::string_view bytes) override {
    while (try_write(bytes)) {
      if (bytes.empty()) return true;
      std::unique_lock lock(mutex_);
      state_changed_.wait(lock, [this] { return is_writable(); });
    }
    return false;
  }
  // Half-closes the tunnel: tells the other end that no more bytes follow.
  void half_close() override {
    const std::lock_guard lock(mutex_);
    send({TunnelMessage::Kind::kHalfClose});
  }
  // Closes the tunnel. Bytes that have already arrived can still be read.
  void close() override {
    const std::lock_guard lock(mutex_);
    close_locked();
  }

  [[nodiscard]] std::optional<std::string_view> try_read() override {
    const std::lock_guard lock(mutex_);
    if (!is_readable()) return std::nullopt;
    last_read_buffer_ = std::exchange(receive_buffer_, {});
    total_read_bytes_ += last_read_buffer_.size();
    if (total_read_bytes_ - read_bytes_reported_to_peer_ >= kMaxPayloadBytes)
      send({TunnelMessage::Kind::kData});
    return last_read_buffer_;
  }
  [[nodiscard]] bool try_write(std::string_view& bytes) override {
    const std::lock_guard lock(mutex_);
    while (!bytes.empty() && !is_closed_ && is_writable()) {
      const std::string_view payload_chunk = bytes.substr(0, kMaxPayloadBytes);
      total_written_bytes_ += payload_chunk.size();
      send({.kind = TunnelMessage::Kind::kData, .bytes = std::string(payload_chunk)});
      bytes.remove_prefix(payload_chunk.size());
    }
    return !is_closed_;
  }
  void notify_when_ready(postgres::PipeEvent event, postgres::PipeWatcher& watcher) override {
    const std::lock_guard lock(mutex_);
    (event == postgres::PipeEvent::kReadable ? read_watcher_ : write_watcher_) = &watcher;
    wake_readers_and_writers();
  }

  // Handles a message from the tunnel's other end. A close message or an unexpected message closes
  // the tunnel.
  void receive(const TunnelMessage& message) {
    const std::lock_guard lock(mutex_);
    if (!can_accept_message(message) || message.kind == TunnelMessage::Kind::kClose)
      return close_locked();
    accept_message(message);
  }
  // Handles `message` on the calling thread, bypassing the event loop. This works only for the next
  // data message in sequence. For any other message, does nothing and returns false. For a small
  // payload, this thread also runs the tunnel's reader, which saves a thread wake-up.
  [[nodiscard]] bool try_receive_on_this_thread(const TunnelMessage& message) {
    constexpr std::size_t kMaxInlineDeliveryBytes = 8 << 10;
    std::unique_lock lock(mutex_);
    if (!can_accept_message(message) || message.kind != TunnelMessage::Kind::kData ||
        message.bytes.empty())
      return false;
    postgres::PipeWatcher* read_watcher = std::exchange(read_watcher_, nullptr);
    accept_message(message);
    lock.unlock();
    if (read_watcher != nullptr)
      read_watcher->on_pipe_ready(message.bytes.size() <= kMaxInlineDeliveryBytes);
    return true;
  }
  // Closes the tunnel if the peer has timed out. Sends a ping if the tunnel is idle. The ping's
  // sequence number lets the peer detect a lost message. Returns false if the tunnel is closed.
  [[nodiscard]] bool ping_or_time_out() {
    const std::lock_guard lock(mutex_);
    const std::uint64_t now_ms = clock_.now_ms();
    if (now_ms - last_received_at_ms_ > kPeerTimeoutMs) close_locked();
    if (now_ms - last_sent_at_ms_ >= kPingIntervalMs) send({TunnelMessage::Kind::kData});
    return !is_closed_;
  }

 private:
  static constexpr std::size_t kMaxPayloadBytes = kFlowControlWindowBytes / 4;

  // The functions below require that `mutex_` is held.
  [[nodiscard]] bool is_readable() const {
    return !receive_buffer_.empty() || has_peer_finished_writing_ || is_closed_;
  }
  [[nodiscard]] bool is_writable() const {
    return is_closed_ ||
           total_written_bytes_ + kMaxPayloadBytes - bytes_read_by_peer_ <= kFlowControlWindowBytes;
  }
  [[nodiscard]] bool can_accept_message(const TunnelMessage& message) const {
    return !is_closed_ && message.sequence_number == next_receive_sequence_ &&
           receive_buffer_.size() + message.bytes.size() <= kFlowControlWindowBytes;
  }
  void accept_message(const TunnelMessage& message) {
    ++next_receive_sequence_;
    last_received_at_ms_ = clock_.now_ms();
    if (message.kind == TunnelMessage::Kind::kData) receive_buffer_ += message.bytes;
    bytes_read_by_peer_ = message.total_read_bytes;
    has_peer_finished_writing_ =
        has_peer_finished_writing_ || message.kind == TunnelMessage::Kind::kHalfClose;
    wake_readers_and_writers();
  }
  // Wakes blocked readers and writers, and notifies each watcher whose direction is ready.
  void wake_readers_and_writers() {
    state_changed_.notify_all();
    if (read_watcher_ != nullptr && is_readable())
      std::exchange(read_watcher_, nullptr)->on_pipe_ready(false);
    if (write_watcher_ != nullptr && is_writable())
      std::exchange(write_watcher_, nullptr)->on_pipe_ready(false);
  }
  void send(TunnelMessage message) {
    if (is_closed_) return;
    message.tunnel_id = id_;
    message.sequence_number = next_send_sequence_++;
    message.total_read_bytes = read_bytes_reported_to_peer_ = total_read_bytes_;
    last_sent_at_ms_ = clock_.now_ms();
    group_.send(peer_,
                {EncodedMessageKind::kSqlTunnel, protobuf::encode<proto::SqlTunnel>(message)});
  }
  void close_locked() {
    send({TunnelMessage::Kind::kClose});
    is_closed_ = true;
    wake_readers_and_writers();
  }

  sql::RaftGroup& group_;
  const NodeId peer_;
  const std::uint64_t id_;
  const Clock& clock_;
  std::string last_read_buffer_;  // owns the bytes that the last read() or try_read() returned

  std::mutex mutex_;  // guards the members below
  std::condition_variable state_changed_;
  postgres::PipeWatcher* read_watcher_ = nullptr;
  postgres::PipeWatcher* write_watcher_ = nullptr;
  std::string receive_buffer_;
  std::uint64_t next_send_sequence_ = 0;
  std::uint64_t next_receive_sequence_ = 0;
  // The total bytes read from the tunnel. Each message reports this count to the peer.
  std::uint64_t total_read_bytes_ = 0;
  // The value of `total_read_bytes_` that was last sent to the other end, for flow control.
  std::uint64_t read_bytes_reported_to_peer_ = 0;
  std::uint64_t total_written_bytes_ = 0;
  std::uint64_t bytes_read_by_peer_ = 0;
  std::uint64_t last_received_at_ms_;
  std::uint64_t last_sent_at_ms_ = 0;
  bool has_peer_finished_writing_ = false;
  bool is_closed_ = false;
};

// Manages this node's tunnels, which forward SQL connections to the leader.
class TunnelRegistry {
 public:
  TunnelRegistry(sql::RaftGroup& group, const Clock& clock) : group_(group), clock_(clock) {}

  [[nodiscard]] std::shared_ptr<Tunnel> open(NodeId leader, Term term, ClientKind client_kind,
                                             const std::string& host) {
    const std::uint64_t tunnel_id = system_random();
    auto tunnel = std::make_shared<Tunnel>(group_, leader, tunnel_id, clock_);
    const std::lock_guard lock(mutex_);
    tunnels_[{leader, tunnel_id}] = tunnel;
    tunnel->open(term, client_kind, host);
    return tunnel;
  }

  // Passes a message to its tunnel. If the message opens a new tunnel, returns that tunnel;
  // otherwise returns null.
  [[nodiscard]] std::shared_ptr<Tunnel> receive(NodeId from, const TunnelMessage& message) {
    const std::lock_guard lock(mutex_);
    const std::pair key(from, message.tunnel_id);
    const bool is_new = !tunnels_.contains(key);
    if (is_new && message.kind == TunnelMessage::Kind::kClose) return nullptr;
    std::shared_ptr<Tunnel>& tunnel = tunnels_[key];
    // Create a tunnel if the id is unknown. If the message is not a kOpen, the new tunnel rejects
    // it as out of sequence and tells the peer to close.
    if (is_new) tunnel = std::make_shared<Tunnel>(group_, from, message.tunnel_id, clock_);
    tunnel->receive(message);
    return is_new && message.kind == TunnelMessage::Kind::kOpen ? tunnel : nullptr;
  }
  // Passes a message to its tunnel before the event loop has validated the sending node. That is
  // safe, because only a validated node knows the id of an open tunnel. Returns whether the message
  // was handled. See sql::RaftGroup::Listener::try_fast_path_receive().
  [[nodiscard]] bool try_receive_on_this_thread(NodeId from, const TunnelMessage& message) {
    std::unique_lock lock(mutex_);
    const auto found = tunnels_.find({from, message.tunnel_id});
    if (found == tunnels_.end()) return false;
    const std::shared_ptr<Tunnel> tunnel = found->second;
    lock.unlock();
    return tunnel->try_receive_on_this_thread(message);
  }
  // Closes all tunnels to `node`, because the connection to that node has ended.
  void on_node_disconnected(NodeId node) {
    const std::lock_guard lock(mutex_);
    for (const auto& [peer_and_id, tunnel] : tunnels_) {
      if (peer_and_id.first == node) tunnel->close();
    }
  }
  void tick() {
    const std::lock_guard lock(mutex_);
    std::erase_if(tunnels_, [](const auto& key_and_tunnel) {
      return !key_and_tunnel.second->ping_or_time_out();
    });
  }

 private:
  sql::RaftGroup& group_;
  const Clock& clock_;
  std::mutex mutex_;
  std::map<std::pair<NodeId, std::uint64_t>, std::shared_ptr<Tunnel>> tunnels_;
};

}  // namespace seshat::sql_server

#endif  // SESHAT_ADD_ONS_SQL_SERVER_TUNNELS_HPP
