// SPDX-License-Identifier: Apache-2.0
// seshat/peer/stream.hpp - the gRPC stream from this node to a peer.
//
//   OutgoingPeerStream (here)        IncomingPeerStream (peer/listener.hpp)
//         ── Hello ──────────────────────> on_hello
//         <───────────── HelloReply ────── answer
//         ── Frame{messages} ────────────> on_frame       one frame for everything that is queued
//         <──────────── Frame{} ──────────                keepalive, unless the
//                                                         peer's own stream confirms receipt
//
// Writes:   each stream has one write at a time, whose buffer lives until on_write_done(). No lock
//           is held while a frame is encoded, or during calls to gRPC or PeerEvents.
// Dialing:  each attempt opens a new gRPC channel, to an IP address from peer/address_book.hpp. A
//           reused channel could hold a dead connection, or delay the attempt by gRPC's backoff (up
//           to 120 s).
// Liveness: timeouts use PauseIgnoringClock, so that a suspended process does not mistake its own
//           pause for silence of its peers. The timer ticks less often while the network is idle,
//           which saves power and CPU time.
// Threads:  see peer.hpp.
// Needs:    peer/core.hpp; libgrpc++.
#ifndef SESHAT_PEER_STREAM_HPP
#define SESHAT_PEER_STREAM_HPP

#include <cstdint>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <utility>

#include "seshat/peer/core.hpp"
#include "seshat/peer/grpc_log.hpp"
#include "seshat/peer/heartbeats.hpp"
#include "seshat/peer/port.hpp"
#include "seshat/peer/reactor.hpp"

namespace seshat {

namespace peer_detail {

// ---- Our stream to a peer -----------------------------------------------------------------------

// The stream from this node to a peer. Its states:
//
//   start ──> dialing ── accepted ──> up ──┐
//                └── refused, silent ──────┴──> a read fails ──> on_done: the end is reported
//
// The stream always has a read pending, and ends when that read fails. After abort_call(), gRPC may
// take a long time to fail the read. An aborted stream is therefore reported as closed within two
// ticks, without waiting for gRPC.
class OutgoingPeerStream final : public ClientStreamReactor, public OutgoingRpc {
 public:
  OutgoingPeerStream(std::shared_ptr<NetworkCore> core, std::shared_ptr<Peer> peer)
      : ClientStreamReactor(core->callback_queue),
        core_(std::move(core)),
        shared_peer_(std::move(peer)),
        peer_(*shared_peer_),
        began_at_ms_(core_->now_ms()) {}

  void start(const Hello& hello, const IpAddresses& candidate_ips);
  // Writes the queued frames, unless a write is in progress. Thread-safe.
  void write_queued_frames();
  // Checks the stream's timeouts, and requests a keepalive if one is due.
  void tick() override;
  void abort_call(std::string reason) override;
  // Writes the queued frames, and asks the peer to end the stream once it has read them. Returns
  // false, and does nothing, if the stream is not up. Thread-safe.
  [[nodiscard]] bool try_close() {
    {
      const std::lock_guard lock(peer_.mutex);
      if (state_ != State::kUp || ended_at_ms_) return false;
      is_closing_ = true;
    }
    write_queued_frames();
    return true;
  }
  // Cancels the stream, and delays the next dial by a second.
  void abort_and_back_off(std::string reason);
  // Records the peer's confirmation that this stream's frames are arriving. The peer sends the
  // confirmation on its own stream to this node.
  void on_peer_confirmed_receipt() {
    const std::lock_guard lock(peer_.mutex);
    last_received_at_ms_ = core_->now_ms();
  }
  // Returns whether this stream has recently told the peer that the peer's frames arrive
  // (Frame::confirms_receipt). Returns false while this stream is busy with bulk data, which may
  // delay that confirmation.
  [[nodiscard]] bool has_recently_confirmed_receipt() const {
    const std::lock_guard lock(peer_.mutex);
    return !peer_.link.is_carrying_bulk_data() && confirmation_sent_at_ms_ &&
           core_->now_ms() - *confirmation_sent_at_ms_ < core_->keepalive_interval_ms;
  }
  [[nodiscard]] bool is_established() const override {
    const std::lock_guard lock(peer_.mutex);
    return state_ == State::kUp && !ended_at_ms_;
  }
  // Returns whether this is the current stream to `peer`. A peer with a current stream is not
  // dialed again.
  [[nodiscard]] bool is_current_stream_to(NodeId peer) const override {
    return peer_.id == peer && peer_.current_stream().get() == this;
  }

 private:
  void on_read_done(bool ok) override;
  void on_write_done(bool ok) override;
  void on_done(const grpc::Status& status) override;

  // The state of the handshake. kRefused means that the peer refused the Hello, and
  // kSecretRejected that the peer rejected the cluster secret.
  enum class State : std::uint8_t { kDialing, kUp, kRefused, kSecretRejected };

  void on_hello_reply(const HelloReply& reply, std::uint64_t stream_token);
  void ensure_heartbeat_stream();
  void on_stream_lost() {
    bool should_release_ref = false;
    {
      const std::lock_guard lock(peer_.mutex);
      has_read_failed_ = true;
      if (!ended_at_ms_) ended_at_ms_ = core_->now_ms();
      if (state_ == State::kUp && !is_end_reported_) peer_.link.on_disconnected(core_->now_ms());
      should_release_ref = !is_writing_;
    }
    core_->wake_timer();
    context_.TryCancel();  // ends a write that is still in progress
    if (should_release_ref) release_ref();
  }
  void report_stream_ended(const std::string& reason);
  // Schedules the next dial after this stream has ended. Returns whether the failure should be
  // logged. The caller holds the peer's mutex.
  [[nodiscard]] bool schedule_redial() {
    const std::uint64_t now_ms = core_->now_ms();
    bool should_log = true;
    if (state_ == State::kUp && !has_read_failed_) peer_.link.on_disconnected(now_ms);
    if (state_ == State::kRefused || state_ == State::kSecretRejected) {
      should_log = peer_.link.on_handshake_refused(now_ms, end_reason_);
    }
    if (state_ == State::kDialing) {
      should_log = peer_.link.on_dial_failed(now_ms, core_->options.liveness_timeout_ms);
    }
    if (should_delay_redial_) peer_.link.delay_next_dial(now_ms);
    return should_log && (state_ == State::kUp || !peer_.is_removed);
  }

  const std::shared_ptr<NetworkCore> core_;
  const std::shared_ptr<Peer> shared_peer_;
  Peer& peer_;
  grpc::ByteBuffer read_buffer_;
  grpc::ByteBuffer write_buffer_;

  // The peer's mutex guards the members below.
  State state_ = State::kDialing;
  bool is_writing_ = true;  // true at first, because start() writes the Hello
  bool is_closing_ = false;
  bool has_read_failed_ = false;
  bool is_end_reported_ = false;
  bool should_delay_redial_ = false;
  std::string end_reason_;             // why the stream ended; the first reason is kept
  HelloReply hello_reply_;             // the peer's handshake reply, kept for on_peer_refused()
  bool has_claimed_outdated_ = false;  // the Hello::is_outdated of this stream
  std::optional<std::uint64_t> ended_at_ms_;
  std::uint64_t began_at_ms_;
  std::uint64_t last_received_at_ms_ = 0;
  std::uint64_t last_write_at_ms_ = 0;
  // When this stream last told the peer that the peer's frames arrive (Frame::confirms_receipt).
  std::optional<std::uint64_t> confirmation_sent_at_ms_;
  // The id by which the heartbeat connection refers to this stream. The id is 0 if the peer accepts
  // no heartbeat connection.
  std::uint64_t stream_token_ = 0;
  std::weak_ptr<OutgoingHeartbeatStream> heartbeat_stream_;
  std::uint64_t next_heartbeat_dial_at_ms_ = 0;
};

inline void OutgoingPeerStream::start(const Hello& hello, const IpAddresses& candidate_ips) {
  const std::size_t max_frame_bytes = max_frame_size_bytes(core_->options.limits);
  const auto channel =
      open_peer_channel(*core_, peer_.addr, candidate_ips, context_,
                        make_channel_arguments(kMaxHelloSizeBytes, max_frame_bytes));
  Frame frame;
  frame.hello = hello;
  has_claimed_outdated_ = hello.is_outdated;
  frame.hello->to = peer_.id;
  write_buffer_ = to_grpc_buffer(encode_message(frame));
  // Keep this object alive for writes from other threads. on_stream_lost() or on_write_done()
  // releases the reference.
  add_ref();
  open_stream(channel, kStreamMethod, write_buffer_, read_buffer_);
}

inline void OutgoingPeerStream::ensure_heartbeat_stream() {
  std::unique_lock lock(peer_.mutex);
  if (stream_token_ == 0 || ended_at_ms_ || !heartbeat_stream_.expired() ||
      core_->now_ms() < next_heartbeat_dial_at_ms_)
    return;
  next_heartbeat_dial_at_ms_ = core_->now_ms() + PeerLink::kMaxDialDelayMs;
  const auto heartbeat_stream = std::make_shared<OutgoingHeartbeatStream>(core_, shared_peer_);
  heartbeat_stream_ = heartbeat_stream;
  lock.unlock();
  if (core_->try_register_outgoing_rpc(heartbeat_stream)) heartbeat_stream->start(stream_token_);
}

inline void OutgoingPeerStream::write_queued_frames() {
  std::unique_lock lock(peer_.mutex);
  if (auto heartbeat_stream =
          peer_.link.has_urgent_duplicates() ? heartbeat_stream_.lock() : nullptr) {
    lock.unlock();
    std::exchange(heartbeat_stream, nullptr)->tick();
    lock.lock();
  }
  for (int inline_write_count = 0; state_ == State::kUp && !ended_at_ms_ && !is_writing_;) {
    std::size_t frame_size_bytes = 0;
    const std::optional<Frame> frame = peer_.link.take_next_frame(frame_size_bytes);
    if (!frame && (!is_closing_ || peer_.link.is_send_window_full())) return;
    is_writing_ = true;
    if (!frame) {
      ended_at_ms_ = core_->now_ms();
      lock.unlock();
      return half_close();
    }
    last_write_at_ms_ = core_->now_ms();
    if (frame->confirms_receipt) confirmation_sent_at_ms_ = last_write_at_ms_;
    lock.unlock();
    write_buffer_ = to_grpc_buffer(encode_message(*frame, frame_size_bytes));
    if (!try_write_inline(write_buffer_)) return;
    lock.lock();
    // Write only a few frames on this thread, then let the callback thread continue. Otherwise this
    // thread could be stuck here for as long as other threads queue frames.
    constexpr int kMaxInlineFrameWrites = 4;
    is_writing_ = has_read_failed_ || ++inline_write_count == kMaxInlineFrameWrites;
    if (!is_writing_) continue;
    lock.unlock();
    return post_write_completion();
  }
}

// Writes the next frame. A failed write is ignored here, because the stream's pending read then
// fails too.
inline void OutgoingPeerStream::on_write_done(bool) {
  bool should_release_ref = false;
  {
    const std::lock_guard lock(peer_.mutex);
    is_writing_ = false;
    should_release_ref = has_read_failed_;
  }
  should_release_ref ? release_ref() : write_queued_frames();
}

inline void OutgoingPeerStream::tick() {
  const std::uint64_t liveness_timeout_ms = core_->options.liveness_timeout_ms;
  const char* failure_reason = nullptr;
  bool should_report_end = false;
  {
    const std::lock_guard lock(peer_.mutex);
    const std::uint64_t now_ms = core_->now_ms();
    if (ended_at_ms_) {
      should_report_end = now_ms - *ended_at_ms_ >= 2 * core_->tick_interval_ms;
    } else if (state_ != State::kUp) {
      const bool is_overdue = now_ms - began_at_ms_ > core_->options.handshake_timeout_ms;
      if (is_overdue) failure_reason = "no answer to the handshake";
    } else if (now_ms - last_received_at_ms_ > liveness_timeout_ms) {
      failure_reason = "it sent nothing within the liveness timeout";
    } else if (std::max(is_writing_ ? now_ms - last_write_at_ms_ : 0,
                        peer_.link.time_without_ack_ms(now_ms)) >
               core_->stream_stall_timeout_ms()) {
      failure_reason = "it answers, but no data has reached it for a long time";
    } else if (now_ms - last_write_at_ms_ >= core_->keepalive_interval_ms) {
      peer_.link.request_keepalive();
    }
    peer_.link.tick(now_ms);
    if (core_->options.should_repeat_heartbeats) peer_.link.repeat_heartbeats(now_ms);
  }
  if (should_report_end) return report_stream_ended("it broke");
  if (failure_reason != nullptr) return abort_call(failure_reason);
  ensure_heartbeat_stream();
  write_queued_frames();
}

inline void OutgoingPeerStream::abort_call(std::string reason) {
  {
    const std::lock_guard lock(peer_.mutex);
    if (end_reason_.empty()) end_reason_ = std::move(reason);
    if (!ended_at_ms_) ended_at_ms_ = core_->now_ms();
  }
  core_->wake_timer();  // if gRPC is slow to end the call, tick() reports the stream as closed
  context_.TryCancel();
}

inline void OutgoingPeerStream::abort_and_back_off(std::string reason) {
  {
    const std::lock_guard lock(peer_.mutex);
    should_delay_redial_ = true;
  }
  abort_call(std::move(reason));
}

inline void OutgoingPeerStream::on_read_done(bool ok) {
  if (!ok) return on_stream_lost();
  State state{};
  {
    const std::lock_guard lock(peer_.mutex);
    last_received_at_ms_ = core_->now_ms();
    state = state_;
  }
  const Result<Frame> frame = frame_from_buffer(read_buffer_);
  if (!frame) {
    abort_call(frame.error().text);
  } else if ((state == State::kDialing) != frame->hello_reply.has_value()) {
    abort_call(frame->hello_reply ? "it answered the handshake twice"
                                  : "its first message is not an answer to the handshake");
  } else if (frame->hello_reply) {
    on_hello_reply(*frame->hello_reply, frame->stream_token);
  } else if (frame->acked_bytes != 0) {
    {
      const std::lock_guard lock(peer_.mutex);
      if (!ended_at_ms_) peer_.link.on_bytes_acked(frame->acked_bytes, core_->now_ms());
    }
    write_queued_frames();
  }
  read(read_buffer_);  // fails at once if the stream was canceled
}

inline void OutgoingPeerStream::on_hello_reply(const HelloReply& reply,
                                               std::uint64_t stream_token) {
  const std::string ip = parse_grpc_address(context_.peer()).host;
  if (reply.receiver_hello.node_id != peer_.id && !core_->address_book->resolves_to(peer_.addr, ip))
    return abort_call("another node answers at " + ip);
  std::string refusal_reason = reply.reason.empty() ? "it gave no reason" : reply.reason;
  if (reply.receiver_hello.node_id != peer_.id) {
    const std::string peer_id_text = std::to_string(peer_.id.value);
    refusal_reason = "node " + std::to_string(reply.receiver_hello.node_id.value) +
                     " answers at this address, not node " + peer_id_text +
                     ": check node.id and node.advertise_addr there; only if node " + peer_id_text +
                     " is gone for good, remove it (seshat leave " + peer_id_text + ")";
  } else if (reply.accepted) {
    refusal_reason.clear();
  }
  {
    const std::lock_guard lock(peer_.mutex);
    if (!end_reason_.empty()) return;  // the stream was canceled during the handshake
    end_reason_ = refusal_reason;
    hello_reply_ = reply;
    // An echo of this node's own claim is no evidence, and the node may have withdrawn the claim.
    if (has_claimed_outdated_) hello_reply_.is_dialer_outdated = false;
    if (!refusal_reason.empty()) ended_at_ms_ = core_->now_ms();
    state_ = refusal_reason.empty() ? State::kUp : State::kRefused;
    last_write_at_ms_ = core_->now_ms();
    if (state_ == State::kUp) {
      peer_.link.on_connected(core_->now_ms());
      stream_token_ = stream_token;
      if (stream_token != 0) peer_.link.enable_send_window();
    }
  }
  if (!refusal_reason.empty()) return context_.TryCancel();
  core_->address_book->record_dial_success(peer_.addr, ip);
  core_->notify_event_handler([&](PeerEvents& events, const Logger& log) {
    log.info("peer is up", {{"peer", peer_.id}, {"addr", peer_.addr}});
    events.on_peer_up(peer_.id, reply.receiver_hello);
  });
  ensure_heartbeat_stream();
  write_queued_frames();
}

inline void OutgoingPeerStream::on_done(const grpc::Status& status) {
  bool was_dialing = false;
  {
    const std::lock_guard lock(peer_.mutex);
    was_dialing = state_ == State::kDialing && !is_end_reported_;
    const bool is_secret_rejected = status.error_code() == grpc::StatusCode::UNAUTHENTICATED;
    if (was_dialing && is_secret_rejected) state_ = State::kSecretRejected;
  }
  const std::string& reason = status.error_message();
  if (reason.empty()) {
    report_stream_ended("it ended the stream");
  } else {
    report_stream_ended(was_dialing ? with_tls_advice(reason, core_->options.security) : reason);
  }
  core_->unregister_stream<OutgoingRpc>(core_->outgoing_rpcs, this);
}

// The reason for ending the stream to a node that has left the cluster. This is not a fault.
inline constexpr const char* kPeerRemovedReason = "it is no longer a peer";

// Reports how the stream ended, and allows the next dial. Later calls do nothing.
inline void OutgoingPeerStream::report_stream_ended(const std::string& reason) {
  State state{};
  bool should_log = false;
  std::shared_ptr<OutgoingHeartbeatStream> heartbeat_stream;
  {
    const std::lock_guard lock(peer_.mutex);
    if (std::exchange(is_end_reported_, true)) return;
    if (end_reason_.empty()) end_reason_ = reason;
    state = state_;
    should_log = schedule_redial();
    heartbeat_stream = heartbeat_stream_.lock();
  }
  if (heartbeat_stream) heartbeat_stream->abort_call(reason);
  if (state != State::kUp) core_->address_book->record_dial_failure(peer_.addr);
  const std::string dns_error =
      state == State::kDialing ? core_->address_book->dns_error(peer_.addr) : "";
  core_->notify_event_handler([&](PeerEvents& events, const Logger& log) {
    const char* log_message = state == State::kUp ? "peer is down"
                              : state == State::kDialing
                                  ? "can't reach peer; still trying"
                                  : "a peer refuses this node; trying again each second";
    // A refused handshake is logged by the PeerEvents handler, which knows whether the refusal is
    // temporary.
    if (should_log && state != State::kRefused && end_reason_ != kPeerRemovedReason) {
      log.warn(log_message,
               {{"peer", peer_.id},
                {"addr", peer_.addr},
                {"reason", dns_error.empty() ? end_reason_ : end_reason_ + "; " + dns_error}});
    }
    if (state == State::kUp) events.on_peer_down(peer_.id, end_reason_);
    if (state != State::kRefused) return;
    hello_reply_.reason = end_reason_;
    events.on_peer_refused(peer_.id, hello_reply_);
  });
  const std::lock_guard lock(peer_.mutex);
  peer_.stream = nullptr;  // NetworkCore still keeps this object alive
}

}  // namespace peer_detail

}  // namespace seshat

#endif  // SESHAT_PEER_STREAM_HPP
