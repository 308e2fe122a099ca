// SPDX-License-Identifier: Apache-2.0
// seshat/peer/heartbeats.hpp - a second connection to a peer, so that load never delays heartbeats.
//
//   main stream          entries, entries, heartbeat, entries ──> IncomingPeerStream ──> on_frame
//   this connection                        its copy ────────────────^
//
// TCP delivers in order, so on a slow or lossy link a heartbeat can wait seconds behind entries.
// While the main stream is busy, this connection carries copies of heartbeats, acknowledgements,
// votes and the status (PeerLink::take_urgent_duplicates). Raft accepts duplicates, in any order.
//
// The first frame identifies the main stream, with a token from that stream's handshake. This
// connection closes when the main stream ends. If only this connection fails, it is dialed again.
//
// Threads: see peer.hpp. Needs: peer/core.hpp; libgrpc++.
#ifndef SESHAT_PEER_HEARTBEATS_HPP
#define SESHAT_PEER_HEARTBEATS_HPP

#include <memory>
#include <mutex>
#include <string>
#include <utility>

#include "seshat/peer/core.hpp"

namespace seshat::peer_detail {

// The sending side of a second connection to a peer. The connection carries copies of heartbeats,
// so that heartbeats do not wait behind log entries.
class OutgoingHeartbeatStream final : public ClientStreamReactor, public OutgoingRpc {
 public:
  OutgoingHeartbeatStream(std::shared_ptr<NetworkCore> core, std::shared_ptr<Peer> peer)
      : ClientStreamReactor(core->callback_queue), core_(std::move(core)), peer_(std::move(peer)) {}

  // Opens the heartbeat connection. `stream_token` tells the peer which main stream this connection
  // belongs to.
  void start(std::uint64_t stream_token) {
    Frame frame;
    frame.stream_token = stream_token;
    write_buffer_ = to_grpc_buffer(encode_message(frame));
    // Keep this object alive for writes from other threads. on_read_done() or on_write_done()
    // releases the reference.
    add_ref();
    open_stream(open_peer_channel(
                    *core_, peer_->addr, core_->address_book->candidate_ips(peer_->addr), context_,
                    make_channel_arguments(kMaxHelloSizeBytes,
                                           max_frame_size_bytes(core_->options.limits))),
                kHeartbeatsMethod, write_buffer_, read_buffer_);
  }
  // Sends the pending duplicates of heartbeats, votes and replies. On an idle connection, sends
  // an empty frame now and then, so that firewalls keep the connection open. Thread-safe.
  void tick() override {
    std::unique_lock lock(peer_->mutex);
    if (is_writing_ || has_ended_) return;
    const std::uint64_t now_ms = core_->now_ms();
    std::optional<Frame> frame = peer_->link.take_urgent_duplicates(now_ms);
    if (!frame && now_ms - last_write_at_ms_ >= kGrpcKeepaliveIntervalMs) frame.emplace();
    if (!frame) return;
    is_writing_ = true;
    last_write_at_ms_ = now_ms;
    lock.unlock();
    write_buffer_ = to_grpc_buffer(encode_message(*frame));
    write(write_buffer_);
  }
  void abort_call(std::string /*reason*/) override {
    {
      const std::lock_guard lock(peer_->mutex);
      has_ended_ = true;
    }
    context_.TryCancel();
  }
  [[nodiscard]] bool is_established() const override {
    const std::lock_guard lock(peer_->mutex);
    return !has_ended_;
  }

 private:
  // Handles the end of the call. The peer never sends on this connection, so a completed read means
  // that the call has ended.
  void on_read_done(bool /*ok*/) override {
    abort_call({});
    std::unique_lock lock(peer_->mutex);
    has_read_ended_ = true;
    if (is_writing_) return;
    lock.unlock();
    release_ref();
  }
  void on_write_done(bool /*ok*/) override {
    std::unique_lock lock(peer_->mutex);
    is_writing_ = false;
    if (!has_read_ended_) return;
    lock.unlock();
    release_ref();
  }
  void on_done(const grpc::Status& /*status*/) override {
    core_->unregister_stream<OutgoingRpc>(core_->outgoing_rpcs, this);
  }

  const std::shared_ptr<NetworkCore> core_;
  const std::shared_ptr<Peer> peer_;
  grpc::ByteBuffer read_buffer_;
  grpc::ByteBuffer write_buffer_;
  // The peer's mutex guards the members below.
  bool is_writing_ = true;  // a write is in progress; initially true, because start() writes
  bool has_ended_ = false;
  bool has_read_ended_ = false;  // on_read_done() was called, so the call is over
  std::uint64_t last_write_at_ms_ = core_->now_ms();
};

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_HEARTBEATS_HPP
