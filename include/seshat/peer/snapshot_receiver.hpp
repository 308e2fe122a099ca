// SPDX-License-Identifier: Apache-2.0
// seshat/peer/snapshot_receiver.hpp - receives snapshots from other nodes.
//
// An incoming snapshot stream goes through these states, in this order:
//
//   kAwaitingOffer     until the sender's SnapshotOffer arrives
//   kAwaitingApproval  until this node accepts or declines the offer
//   kAwaitingWriter    until no other stream uses the SnapshotWriter
//   kReceiving         until the last chunk is written
//   kFinishing         until the writer has finished
//   kComplete          until the node's final reply ends the stream
//
// The stream may also break in any state.
//
// Flow:     the next chunk is read from gRPC after the previous one was written, so a slow disk
//           slows down the sender.
// Writer:   only one stream and one thread use a SnapshotWriter at a time. Rows are never written
//           on a gRPC thread. A new stream that needs the same writer ends the old stream, and
//           waits for the writer.
// Limits:   at most kMaxIncomingSnapshots streams run at once. A stream ends if a chunk comes
//           before the offer or out of order. A wrong checksum or an invalid row also ends it.
// Threads:  see peer.hpp. Needs: peer/core.hpp, format/snapshot_rows.hpp; libgrpc++.
#ifndef SESHAT_PEER_SNAPSHOT_RECEIVER_HPP
#define SESHAT_PEER_SNAPSHOT_RECEIVER_HPP

#include <grpcpp/support/byte_buffer.h>
#include <grpcpp/support/status.h>

#include <cstddef>
#include <cstdint>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <variant>

#include "seshat/base/hash.hpp"
#include "seshat/base/result.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/snapshot_rows.hpp"
#include "seshat/peer/codec.hpp"
#include "seshat/peer/core.hpp"
#include "seshat/peer/incoming.hpp"
#include "seshat/peer/link.hpp"
#include "seshat/peer/reactor.hpp"

namespace seshat::peer_detail {

// The size limit of a SnapshotOffer. The limit is large because an offer contains the membership
// record.
inline constexpr std::size_t kMaxOfferSizeBytes = 1 << 20;

class IncomingSnapshotStream final : public IncomingStream,
                                     public std::enable_shared_from_this<IncomingSnapshotStream> {
 public:
  IncomingSnapshotStream(std::shared_ptr<NetworkCore> core, std::unique_ptr<ServerCall> server_call)
      : IncomingStream(std::move(core), std::move(server_call)) {}

  // Runs the stream's periodic work, such as checking its timeouts and retrying to acquire the
  // snapshot writer.
  void tick();
  // Ends this stream because a newer stream needs its SnapshotWriter. PeerEvents is not notified.
  void end_as_replaced();

 private:
  void on_read_done(bool ok) override {
    if (!ok) return end("the stream ended", grpc::StatusCode::CANCELLED);
    bool has_received_offer = false;
    {
      const std::lock_guard lock(mutex_);
      last_received_at_ms_ = core_->now_ms();
      has_received_offer = state_ != State::kAwaitingOffer;
    }
    const auto protocol_violation = has_received_offer ? receive_chunk() : receive_offer();
    if (protocol_violation) refuse_protocol_violation(*protocol_violation);
  }
  void on_write_done(bool ok) override;
  void on_cancelled() override { end("the sender has disconnected", grpc::StatusCode::CANCELLED); }
  void on_done() override { core_->unregister_stream(core_->incoming_snapshots, this); }
  enum class State : std::uint8_t {
    kAwaitingOffer,
    kAwaitingApproval,
    kAwaitingWriter,
    kReceiving,
    kFinishing,
    kComplete
  };

  void on_end_requested() override { release_writer_if_ending(); }
  void refuse_protocol_violation(const std::string& protocol_violation) {
    core_->log_peer_fault("ended a snapshot's stream: " + protocol_violation, {}, remote_addr_);
    send_refusal(protocol_violation);
  }

  // Validates the stream's first frame, a snapshot offer, and passes it to PeerEvents. Returns an
  // error text if the frame is invalid.
  [[nodiscard]] std::optional<std::string> receive_offer();
  // Handles this node's decision on the snapshot offer: starts receiving rows, or declines the
  // offer.
  void apply_offer_decision(SnapshotOfferDecision decision) {
    const bool is_accepted = decision.reply.status == SnapshotReply::Status::kContinue;
    {
      const std::lock_guard lock(mutex_);
      if (state_ != State::kAwaitingApproval) return;
      state_ = is_accepted && decision.writer ? State::kAwaitingWriter : State::kComplete;
      if (is_accepted) writer_ = decision.writer;
    }
    if (!is_accepted) return send_reply(std::move(decision.reply));
    if (!decision.writer) return send_refusal("it can't store the snapshot");
    decision.writer = nullptr;
    release_writer_if_ending();  // in case the stream has ended in the meantime
    maybe_begin_receiving();
  }
  void maybe_begin_receiving();
  // Decodes the chunk in read_buffer_, and passes the chunk to a disk thread for storing. Returns
  // an error text if the chunk violates the protocol.
  [[nodiscard]] std::optional<std::string> receive_chunk();

  // The result of try_acquire_writer(). kBusy means that another stream still uses the writer, and
  // kClosed that the writer has finished or failed.
  enum class AcquireWriterResult : std::uint8_t { kAcquired, kBusy, kClosed };
  // Tries to give this stream exclusive use of `writer`. Ends any other stream that uses the
  // writer.
  [[nodiscard]] AcquireWriterResult try_acquire_writer(
      const std::shared_ptr<SnapshotWriter>& writer);
  // Gives up this stream's exclusive use of `writer`. Returns whether the writer can be used again.
  [[nodiscard]] bool release_writer(const std::shared_ptr<SnapshotWriter>& writer) {
    const std::lock_guard lock(core_->mutex);
    const auto claim = core_->snapshot_writer_claims.find(writer);
    if (claim == core_->snapshot_writer_claims.end()) return true;
    if (claim->second.owning_stream.lock().get() == this) claim->second.owning_stream.reset();
    return !claim->second.is_writer_closed;
  }
  // Marks `writer` as unusable, after the writer has finished or failed.
  void mark_writer_closed(const std::shared_ptr<SnapshotWriter>& writer) {
    const std::lock_guard lock(core_->mutex);
    core_->snapshot_writer_claims[writer].is_writer_closed = true;
  }

  // Writes a chunk, then reads the next one or finishes the snapshot. Runs on a disk thread. The
  // caller must have incremented hold_open_count_ and set is_writer_busy_.
  void store_chunk(const SnapshotChunk& chunk) {
    const bool were_rows_written = try_write_rows(chunk);
    if (were_rows_written && chunk.is_last) finish_snapshot();
    mark_writer_idle();
    if (were_rows_written && !chunk.is_last) acknowledge_chunk(chunk.number);
    release_hold();
  }
  // Validates `chunk` and passes its rows to the snapshot writer. A chunk marked `is_partial` is
  // only buffered, until the rest of its rows arrive. Returns false on failure.
  [[nodiscard]] bool try_write_rows(const SnapshotChunk& chunk);
  void acknowledge_chunk(std::uint64_t chunk_number) {
    {
      const std::lock_guard lock(mutex_);
      if (is_end_requested_) return;
      received_chunk_count_ = chunk_number;
    }
    send_reply({SnapshotReply::Status::kContinue, "", "", {}, chunk_number});
    start_read();
  }
  // Completes the snapshot after its last chunk, and calls PeerEvents::on_snapshot_received().
  void finish_snapshot();
  // Tells this node and the sender that the snapshot could not be stored.
  void report_write_failure(const std::string& reason) {
    std::shared_ptr<SnapshotWriter> writer;
    {
      const std::lock_guard lock(mutex_);
      writer = std::move(writer_);
    }
    mark_writer_closed(writer);
    core_->notify_event_handler([&](PeerEvents& events, const Logger&) {
      events.on_snapshot_write_failed(group_, std::move(writer), reason);
    });
    send_refusal("it could not store the snapshot: " + reason);
  }
  void mark_writer_idle() {
    {
      const std::lock_guard lock(mutex_);
      is_writer_busy_ = false;
      // Restart the idle timeout. Time spent waiting for the disk must not count against the
      // sender.
      last_received_at_ms_ = core_->now_ms();
    }
    release_writer_if_ending();
  }

  // Releases the snapshot writer if the stream is ending and no thread uses the writer.
  void release_writer_if_ending();
  // Sends a reply to the sender. Any status but kContinue ends the stream.
  void send_reply(SnapshotReply reply) {
    {
      const std::lock_guard lock(mutex_);
      if (has_sent_final_reply_) return;
      has_sent_final_reply_ = reply.status != SnapshotReply::Status::kContinue;
      if (has_sent_final_reply_) end_reason_ = reply.reason;
      pending_reply_ = std::move(reply);
    }
    write_next_reply();
  }
  void send_refusal(std::string reason) {
    SnapshotReply refusal;
    refusal.reason = std::move(reason);
    send_reply(std::move(refusal));
  }
  void write_next_reply() {
    std::string encoded_reply;
    {
      const std::lock_guard lock(mutex_);
      if (is_end_requested_ || is_writing_ || !pending_reply_) return;
      encoded_reply = encode_message(*pending_reply_);
      pending_reply_.reset();
      is_writing_ = true;
      last_write_at_ms_ = core_->now_ms();
      ++hold_open_count_;
    }
    write_buffer_ = to_grpc_buffer(std::move(encoded_reply));
    write(write_buffer_);
  }

  // The bytes of partial chunks that are not written yet. Only the thread that has set
  // is_writer_busy_ uses them.
  std::string unwritten_rows_;

  // mutex_ guards the members below.
  State state_ = State::kAwaitingOffer;
  GroupId group_;
  std::shared_ptr<SnapshotWriter> writer_;  // null once the outcome was reported to PeerEvents
  bool is_writer_busy_ = false;             // a thread is using the writer
  // Whether a newer stream has taken over this snapshot transfer.
  bool is_replaced_ = false;
  std::uint64_t received_chunk_count_ = 0;
  std::optional<SnapshotReply> pending_reply_;
  bool has_sent_final_reply_ = false;  // the final reply has been queued or sent
};

// Returns what is wrong with `encoded_rows`, or nullopt. `previous_key` is the key of the row that
// precedes these rows.
[[nodiscard]] inline std::optional<std::string> why_rows_are_invalid(
    std::string_view encoded_rows, std::string_view previous_key) {
  std::string_view key;
  std::string_view value;
  while (take_snapshot_row(encoded_rows, key, value)) {
    if (key <= previous_key) return "rows are not in the order of their keys";
    previous_key = key;
  }
  if (!encoded_rows.empty()) return "a row is incomplete";
  return std::nullopt;
}

// ---- The stream ---------------------------------------------------------------------------------

inline void IncomingSnapshotStream::end_as_replaced() {
  {
    const std::lock_guard lock(mutex_);
    is_replaced_ = true;
  }
  end("it was replaced by a newer stream", grpc::StatusCode::ABORTED);
}

inline void IncomingSnapshotStream::tick() {
  const PeerOptions& options = core_->options;
  const char* failure_reason = nullptr;
  bool is_awaiting_writer = false;
  {
    const std::lock_guard lock(mutex_);
    const std::uint64_t now_ms = core_->now_ms();
    if (is_end_requested_) return;
    const bool has_begun_receiving = state_ >= State::kReceiving;
    const bool is_awaiting_chunk = state_ == State::kReceiving && !is_writer_busy_;
    is_awaiting_writer = state_ == State::kAwaitingWriter;
    if (!has_begun_receiving && !has_sent_final_reply_ &&
        now_ms - began_at_ms_ > options.handshake_timeout_ms) {
      failure_reason = "its offer took too long";
    } else if (is_awaiting_chunk &&
               now_ms - last_received_at_ms_ > core_->snapshot_chunk_timeout_ms()) {
      failure_reason = "nothing was heard from it in time";
    } else if (is_writing_ && now_ms - last_write_at_ms_ > options.liveness_timeout_ms) {
      failure_reason = "a write did not complete within the liveness timeout";
    } else if (has_begun_receiving && !is_writing_ && !pending_reply_ && !has_sent_final_reply_ &&
               now_ms - last_write_at_ms_ >= core_->keepalive_interval_ms) {
      pending_reply_ =
          SnapshotReply{SnapshotReply::Status::kContinue, "", "", {}, received_chunk_count_};
    }
  }
  if (failure_reason != nullptr) return cancel(failure_reason);
  is_awaiting_writer ? maybe_begin_receiving() : write_next_reply();
}

// ---- Replies ------------------------------------------------------------------------------------

// Completes a write and sends the next reply, if any. on_cancelled() handles a failed write.
inline void IncomingSnapshotStream::on_write_done(bool) {
  {
    const std::lock_guard lock(mutex_);
    is_writing_ = false;
    if (has_sent_final_reply_ && !pending_reply_) is_end_requested_ = true;
  }
  write_next_reply();
  release_writer_if_ending();
  release_hold();
}

// ---- The offer ----------------------------------------------------------------------------------

inline std::optional<std::string> IncomingSnapshotStream::receive_offer() {
  if (read_buffer_.Length() > kMaxOfferSizeBytes) return "no offer, or one that is too large";
  Result<SnapshotFrame> frame = decode_buffer(read_buffer_, codec::decode_snapshot_frame);
  read_buffer_.Clear();
  if (!frame) return frame.error().text;
  auto* offer = std::get_if<SnapshotOffer>(&*frame);
  if (offer == nullptr) return "a chunk before the offer";
  const PeerMessage& message = offer->message;
  if (message.message.to != core_->options.self) return "an offer to another node";
  if (message.group != offer->metadata.group) return "an offer for two groups";
  {
    const std::lock_guard lock(mutex_);
    state_ = State::kAwaitingApproval;
    group_ = message.group;
  }
  core_->notify_event_handler([&](PeerEvents& events, const Logger&) {
    events.on_snapshot_offer(std::move(*offer),
                             [weak_self = weak_from_this()](SnapshotOfferDecision decision) {
                               if (const auto self = weak_self.lock())
                                 self->apply_offer_decision(std::move(decision));
                             });
  });
  return std::nullopt;
}

// Acquires the writer, and asks the sender for the rows that follow the writer's last key. Returns
// early if another stream still uses the writer.
inline void IncomingSnapshotStream::maybe_begin_receiving() {
  std::shared_ptr<SnapshotWriter> writer;
  {
    const std::lock_guard lock(mutex_);
    if (state_ != State::kAwaitingWriter || is_end_requested_) return;
    writer = writer_;
  }
  const AcquireWriterResult acquire_result = try_acquire_writer(writer);
  if (acquire_result == AcquireWriterResult::kBusy) return;  // tick() tries again
  if (acquire_result == AcquireWriterResult::kClosed) {
    return end("the snapshot has already arrived: try again", grpc::StatusCode::UNAVAILABLE);
  }
  bool is_stream_ending = false;
  {
    const std::lock_guard lock(mutex_);
    if (state_ != State::kAwaitingWriter) return;
    is_stream_ending = is_end_requested_;
    if (!is_stream_ending) {
      state_ = State::kReceiving;
      is_writer_busy_ = true;
      ++hold_open_count_;
    }
  }
  if (is_stream_ending) return static_cast<void>(release_writer(writer));
  // Accept the offer, and tell the sender after which key to continue.
  SnapshotReply accept_reply;
  accept_reply.status = SnapshotReply::Status::kContinue;
  accept_reply.after_key = writer->last_key();
  accept_reply.accepts_partial_chunks = true;
  writer = nullptr;
  mark_writer_idle();
  send_reply(std::move(accept_reply));
  start_read();
  release_hold();
}

// ---- Exclusive use of a SnapshotWriter ----------------------------------------------------------

inline IncomingSnapshotStream::AcquireWriterResult IncomingSnapshotStream::try_acquire_writer(
    const std::shared_ptr<SnapshotWriter>& writer) {
  std::shared_ptr<IncomingSnapshotStream> owning_stream;
  {
    const std::lock_guard lock(core_->mutex);
    std::erase_if(core_->snapshot_writer_claims,
                  [](const auto& writer_claim) { return writer_claim.first.expired(); });
    SnapshotWriterClaim& claim = core_->snapshot_writer_claims[writer];
    if (claim.is_writer_closed) return AcquireWriterResult::kClosed;
    owning_stream = claim.owning_stream.lock();
    if (!owning_stream) claim.owning_stream = weak_from_this();
  }
  if (!owning_stream || owning_stream.get() == this) return AcquireWriterResult::kAcquired;
  owning_stream->end_as_replaced();
  return AcquireWriterResult::kBusy;
}

// ---- Chunks -------------------------------------------------------------------------------------

inline std::optional<std::string> IncomingSnapshotStream::receive_chunk() {
  Result<SnapshotFrame> frame = decode_buffer(read_buffer_, codec::decode_snapshot_frame);
  read_buffer_.Clear();
  if (!frame) return frame.error().text;
  auto* chunk = std::get_if<SnapshotChunk>(&*frame);
  if (chunk == nullptr) return "a second offer";
  {
    const std::lock_guard lock(mutex_);
    if (chunk->number != received_chunk_count_ + 1) return "a chunk out of order";
    if (is_end_requested_ || has_sent_final_reply_) return std::nullopt;
    is_writer_busy_ = true;
    ++hold_open_count_;
  }
  const bool was_posted = core_->try_post_disk_work(
      [self = shared_from_this(), chunk = std::move(*chunk)] { self->store_chunk(chunk); });
  if (was_posted) return std::nullopt;
  mark_writer_idle();
  release_hold();
  return std::nullopt;
}

inline bool IncomingSnapshotStream::try_write_rows(const SnapshotChunk& chunk) {
  // No lock is needed: no other thread uses writer_ while is_writer_busy_ is set.
  SnapshotWriter& writer = *writer_;
  unwritten_rows_ += chunk.rows;
  std::optional<std::string> protocol_violation;
  if (fnv1a(chunk.rows) != chunk.checksum) protocol_violation = "a chunk has a wrong checksum";
  if (unwritten_rows_.size() > max_snapshot_chunk_bytes(core_->options.limits))
    protocol_violation = "a row is too large";
  if (!protocol_violation && chunk.is_partial && !chunk.is_last) return true;
  if (!protocol_violation)
    protocol_violation = why_rows_are_invalid(unwritten_rows_, writer.last_key());
  if (protocol_violation) {
    refuse_protocol_violation(*protocol_violation);
    return false;
  }
  if (unwritten_rows_.empty()) return true;
  const Result<void> write_result = writer.write(std::exchange(unwritten_rows_, {}));
  if (!write_result) report_write_failure(write_result.error().text);
  return static_cast<bool>(write_result);
}

// Calls the writer's finish() after the last chunk, and passes the writer to
// PeerEvents::on_snapshot_received(). The writer is passed on even if the stream breaks during this
// call.
inline void IncomingSnapshotStream::finish_snapshot() {
  std::shared_ptr<SnapshotWriter> writer;
  {
    const std::lock_guard lock(mutex_);
    if (is_end_requested_) return;
    state_ = State::kFinishing;
    ++received_chunk_count_;
    writer = writer_;
  }
  if (Result<void> finish_result = writer->finish(); !finish_result)
    return report_write_failure(finish_result.error().text);
  mark_writer_closed(writer);
  {
    const std::lock_guard lock(mutex_);
    state_ = State::kComplete;
    writer_ = nullptr;
  }
  core_->notify_event_handler([&](PeerEvents& events, const Logger&) {
    events.on_snapshot_received(group_, std::move(writer),
                                [weak_self = weak_from_this()](SnapshotReply final_reply) {
                                  if (const auto self = weak_self.lock())
                                    self->send_reply(std::move(final_reply));
                                });
  });
}

// Releases the writer once the stream is ending and no thread uses the writer.
inline void IncomingSnapshotStream::release_writer_if_ending() {
  std::shared_ptr<SnapshotWriter> writer;
  bool should_report_interruption = false;
  std::string reason;
  {
    const std::lock_guard lock(mutex_);
    if (!is_end_requested_ || is_writer_busy_ || !writer_) return;
    writer = std::move(writer_);
    should_report_interruption = !is_replaced_;
    reason = end_reason_;
  }
  if (!release_writer(writer) || !should_report_interruption)
    return core_->destroy_on_disk_thread(std::move(writer));
  core_->notify_event_handler([&](PeerEvents& events, const Logger&) {
    events.on_snapshot_interrupted(group_, std::move(writer), reason);
  });
}

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_SNAPSHOT_RECEIVER_HPP
