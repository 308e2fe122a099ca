// SPDX-License-Identifier: Apache-2.0
// seshat/peer/snapshot_sender.hpp - sends a snapshot to another node, on its own connection.
//
//   OutgoingSnapshotTransfer             OutgoingSnapshotStream: one attempt
//     tick() ── dials or redials ──────>   ── SnapshotOffer ─────────────>
//                                          <─ kContinue after_key ────────
//     schedule_disk_read() ── rows ────>   ── SnapshotChunk 1, 2, 3 ... ─>  at most 4 MB are
//                                          <─ kContinue, chunk number ────  unacknowledged
//     done <────────────────────────────   <─ kInstalled or kRefused ─────
//
// Retries:  after a broken connection, the next attempt starts 100 ms to 1 s later and continues
//           after the last row that the receiver has.
// Reader:   one disk thread at a time uses the SnapshotReader; a gRPC thread never does.
// Memory:   each transfer holds at most kMaxRowBatchesInFlight + 1 batches of rows.
// Liveness: once the offer is accepted, the receiver sends a reply about twice per liveness
//           timeout. A sender that has to wait (slow disk, rate limit) sends empty chunks.
// Threads:  see peer.hpp. Needs: peer/core.hpp, format/snapshot_rows.hpp; libgrpc++.
#ifndef SESHAT_PEER_SNAPSHOT_SENDER_HPP
#define SESHAT_PEER_SNAPSHOT_SENDER_HPP

#include <grpcpp/support/byte_buffer.h>
#include <grpcpp/support/status.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <utility>

#include "seshat/base/hash.hpp"
#include "seshat/base/result.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/snapshot_rows.hpp"
#include "seshat/peer/codec.hpp"
#include "seshat/peer/core.hpp"
#include "seshat/peer/link.hpp"

namespace seshat::peer_detail {

inline constexpr std::size_t kMaxRowBatchesInFlight = 4;
// A batch of rows is split into chunks of this size, so that both ends see progress on a
// slow link.
inline constexpr std::size_t kPartialChunkSizeBytes = 128 << 10;
// The size limit of a SnapshotReply. A reply may contain the last key that the receiver has stored.
inline constexpr std::size_t kMaxSnapshotReplySizeBytes = 256 * 1024;

using SnapshotResultCallback = std::function<void(Result<Index>)>;

class OutgoingSnapshotStream;

// The transfer of a snapshot to another node. Each attempt uses a new OutgoingSnapshotStream.
class OutgoingSnapshotTransfer final
    : public SnapshotTransfer,
      public std::enable_shared_from_this<OutgoingSnapshotTransfer> {
 public:
  OutgoingSnapshotTransfer(std::shared_ptr<NetworkCore> core, std::string addr,
                           const SnapshotOffer& offer, std::shared_ptr<SnapshotReader> reader,
                           SnapshotTransferOptions options, SnapshotResultCallback done);

  void cancel() override { fail_transfer("it was cancelled"); }
  [[nodiscard]] SnapshotTransferProgress progress() const override {
    const std::lock_guard lock(mutex_);
    return progress_;
  }

  // Dials the receiver if an attempt is due. Fails the transfer if there has been no progress for
  // too long.
  void tick();
  // Ends the snapshot transfer, and reports `reason` as its error.
  void fail_transfer(const std::string& reason) { finish_transfer(make_error(reason)); }

  // ---- called by OutgoingSnapshotStream
  // Records the key after which the receiver wants to resume. A higher key than before counts as
  // progress.
  void record_resume_key(const std::string& after_key);
  // Records that the transfer has advanced, and resets the count of failed attempts.
  void record_progress() {
    const std::lock_guard lock(mutex_);
    last_progress_at_ms_ = core_->now_ms();
    failed_attempt_count_ = 0;
  }
  void record_sent_bytes(std::size_t size_bytes) {
    const std::lock_guard lock(mutex_);
    progress_.sent_bytes += size_bytes;
  }
  // Ends the transfer and passes `result` to its callback. Only the first result is reported.
  void finish_transfer(Result<Index> result);
  void on_stream_lost(const OutgoingSnapshotStream& stream, const std::string& reason);
  // Reads the next rows on a disk thread, unless too many chunks are unacknowledged or the rate
  // limit is reached.
  void schedule_disk_read();

 private:
  // Reads the batch of rows that follows `after_key`, and queues the rows on `stream`.
  void read_and_enqueue_rows(const std::shared_ptr<OutgoingSnapshotStream>& stream,
                             const std::string& after_key);
  // Marks the read as finished. If the transfer has ended, destroys the reader on this thread.
  void on_disk_read_ended() {
    std::shared_ptr<SnapshotReader> reader;
    const std::lock_guard lock(mutex_);
    is_reading_rows_ = false;
    if (is_finished_) reader = std::move(reader_);
  }
  // Refills the token bucket of the rate limit. The bucket holds two ticks' worth of bytes, so that
  // a late tick does not lower the average rate.
  void refill_token_bucket() {
    const std::uint64_t bytes_per_second = options_.max_bytes_per_second;
    const std::uint64_t now_ms = core_->now_ms();
    const std::uint64_t bucket_capacity_bytes =
        std::max<std::uint64_t>(bytes_per_second * 2 * core_->tick_interval_ms / 1000, 1);
    token_bucket_bytes_ +=
        static_cast<std::int64_t>(bytes_per_second * (now_ms - bucket_refilled_at_ms_) / 1000);
    token_bucket_bytes_ =
        std::min(token_bucket_bytes_, static_cast<std::int64_t>(bucket_capacity_bytes));
    bucket_refilled_at_ms_ = now_ms;
  }
  [[nodiscard]] Error make_error(const std::string& reason) const {
    return {"sending a snapshot to the node at " + receiver_addr_ + " failed: " + reason};
  }

  const std::shared_ptr<NetworkCore> core_;
  const std::string receiver_addr_;
  const std::string encoded_offer_;
  const SnapshotTransferOptions options_;
  const std::size_t row_batch_bytes_;

  // Guards the members below. The mutex of `stream_` may be locked while this one is held.
  mutable std::mutex mutex_;
  SnapshotResultCallback on_result_;  // the caller's callback; cleared when the result is delivered
  std::shared_ptr<SnapshotReader> reader_;
  bool is_finished_ = false;
  bool is_reading_rows_ = false;
  std::shared_ptr<OutgoingSnapshotStream> stream_;  // the stream of the current attempt, or null
  std::uint64_t next_dial_at_ms_ = 0;
  std::uint64_t failed_attempt_count_ = 0;  // failed attempts since the last progress
  std::uint64_t last_progress_at_ms_;
  std::string highest_resume_key_;  // the receiver's furthest resume point; detects progress
  // The reason to report if the transfer times out without progress.
  std::string last_failure_reason_ = "nothing was heard from it";
  std::int64_t token_bucket_bytes_;  // how many bytes the rate limit allows now
  std::uint64_t bucket_refilled_at_ms_;
  SnapshotTransferProgress progress_;
};

// The gRPC stream of one attempt to send a snapshot. A failed read means that the stream has ended.
class OutgoingSnapshotStream final : public ClientStreamReactor, public OutgoingRpc {
 public:
  OutgoingSnapshotStream(std::shared_ptr<NetworkCore> core,
                         std::shared_ptr<OutgoingSnapshotTransfer> transfer)
      : ClientStreamReactor(core->callback_queue),
        core_(std::move(core)),
        transfer_(std::move(transfer)),
        began_at_ms_(core_->now_ms()) {}

  void start(const std::string& addr, std::string encoded_offer);
  void tick() override;
  void abort_call(std::string reason) override;

  // Returns the key after which the next rows must be read, or nullopt if none are needed now.
  [[nodiscard]] std::optional<std::string> next_read_cursor() const {
    const std::lock_guard lock(mutex_);
    const bool needs_rows =
        is_offer_accepted_ && !ended_at_ms_ && !are_all_rows_queued_ &&
        inflight_chunk_count() <= (kMaxRowBatchesInFlight - 1) * chunks_per_row_batch();
    return needs_rows ? std::optional(last_queued_key_) : std::nullopt;
  }
  // Queues `row_batch` for sending, as one or more chunks.
  void enqueue_rows(SnapshotRows row_batch);

 private:
  void on_read_done(bool ok) override {
    if (!ok) return on_stream_lost();
    Result<SnapshotReply> reply = decode_buffer(read_buffer_, codec::decode_snapshot_reply);
    reply ? handle_reply(*reply) : abort_call(reply.error().text);
    read(read_buffer_);  // fails at once if the stream was canceled
  }
  void on_write_done(bool ok) override;
  void on_done(const grpc::Status& status) override {
    const std::string& reason = status.error_message();
    report_attempt_ended(reason.empty() ? "it ended the stream" : reason);
    core_->unregister_stream<OutgoingRpc>(core_->outgoing_rpcs, this);
  }
  // Sends the next queued chunk, unless a write is in progress or the stream has ended.
  void write_next_chunk();
  void handle_reply(const SnapshotReply& reply) {
    if (reply.status == SnapshotReply::Status::kInstalled)
      return transfer_->finish_transfer(reply.index);
    if (reply.status == SnapshotReply::Status::kRefused) {
      return transfer_->fail_transfer(reply.reason.empty() ? "it gave no reason" : reply.reason);
    }
    if (!handle_acknowledgement(reply))
      return abort_call("it acknowledged a chunk that was not sent");
    write_next_chunk();
    transfer_->schedule_disk_read();
  }
  // Handles a kContinue reply. Returns false if it acknowledges a chunk that was not sent.
  [[nodiscard]] bool handle_acknowledgement(const SnapshotReply& reply);
  void on_stream_lost() {
    bool should_release_ref = false;
    {
      const std::lock_guard lock(mutex_);
      has_read_failed_ = true;
      if (!ended_at_ms_) ended_at_ms_ = core_->now_ms();
      should_release_ref = !is_writing_;
    }
    context_.TryCancel();  // ends a write that is still in progress
    if (should_release_ref) release_ref();
  }
  // Tells the transfer that this attempt has ended. The transfer may then retry. Later calls do
  // nothing.
  void report_attempt_ended(const std::string& reason) {
    std::string reason_to_report;
    {
      const std::lock_guard lock(mutex_);
      if (std::exchange(is_end_reported_, true)) return;
      reason_to_report = end_reason_.empty() ? reason : end_reason_;
      unsent_chunks_.clear();
    }
    transfer_->on_stream_lost(*this, reason_to_report);
  }
  // Returns how many chunks the rows of one disk read normally fill.
  [[nodiscard]] static std::size_t chunks_per_row_batch() {
    return kSnapshotChunkSizeBytes / kPartialChunkSizeBytes;
  }
  [[nodiscard]] std::size_t inflight_chunk_count() const {
    return unsent_chunks_.size() + sent_chunk_count_ - acknowledged_chunk_count_;
  }

  const std::shared_ptr<NetworkCore> core_;
  const std::shared_ptr<OutgoingSnapshotTransfer> transfer_;
  grpc::ByteBuffer read_buffer_;
  grpc::ByteBuffer write_buffer_;

  mutable std::mutex mutex_;  // guards everything below
  bool is_offer_accepted_ = false;
  bool is_writing_ = true;  // true at first, because start() writes the offer
  bool has_read_failed_ = false;
  bool is_end_reported_ = false;
  std::string end_reason_;
  std::optional<std::uint64_t> ended_at_ms_;
  std::uint64_t began_at_ms_;
  std::uint64_t last_received_at_ms_ = 0;
  std::uint64_t last_write_at_ms_ = 0;
  std::string last_queued_key_;              // the next read of rows starts after this key
  bool are_all_rows_queued_ = false;         // the last rows are queued or sent
  std::deque<SnapshotChunk> unsent_chunks_;  // a chunk gets its number when it is sent
  std::uint64_t sent_chunk_count_ = 0;
  std::uint64_t acknowledged_chunk_count_ = 0;
};

// ---- A transfer ---------------------------------------------------------------------------------

// Returns how many bytes of rows to read at once. Reads are smaller under a rate limit, so that the
// data flows steadily.
inline std::size_t choose_row_batch_bytes(const SnapshotTransferOptions& options) {
  const std::uint64_t bytes_per_second = options.max_bytes_per_second;
  if (bytes_per_second == 0) return kSnapshotChunkSizeBytes;
  return std::clamp<std::uint64_t>(bytes_per_second / 4, 16 * 1024, kSnapshotChunkSizeBytes);
}

inline OutgoingSnapshotTransfer::OutgoingSnapshotTransfer(std::shared_ptr<NetworkCore> core,
                                                          std::string addr,
                                                          const SnapshotOffer& offer,
                                                          std::shared_ptr<SnapshotReader> reader,
                                                          SnapshotTransferOptions options,
                                                          SnapshotResultCallback done)
    : core_(std::move(core)),
      receiver_addr_(std::move(addr)),
      encoded_offer_(encode_message(offer)),
      options_(options),
      row_batch_bytes_(choose_row_batch_bytes(options)),
      on_result_(std::move(done)),
      reader_(std::move(reader)),
      last_progress_at_ms_(core_->now_ms()),
      token_bucket_bytes_(static_cast<std::int64_t>(row_batch_bytes_)),
      bucket_refilled_at_ms_(core_->now_ms()) {}

inline void OutgoingSnapshotTransfer::tick() {
  std::shared_ptr<OutgoingSnapshotStream> new_stream;
  std::optional<std::string> stall_reason;
  {
    const std::lock_guard lock(mutex_);
    const std::uint64_t now_ms = core_->now_ms();
    if (is_finished_) return;
    refill_token_bucket();
    if (now_ms - last_progress_at_ms_ > options_.progress_timeout_ms)
      stall_reason = last_failure_reason_;
    if (!stall_reason && !stream_ && now_ms >= next_dial_at_ms_) {
      new_stream = stream_ = std::make_shared<OutgoingSnapshotStream>(core_, shared_from_this());
      ++progress_.connection_attempt_count;
    }
  }
  if (stall_reason) {
    const std::string timeout_text = std::to_string(options_.progress_timeout_ms) + " ms";
    return fail_transfer("no progress within " + timeout_text + ": " + *stall_reason);
  }
  if (new_stream && core_->try_register_outgoing_rpc(new_stream))
    new_stream->start(receiver_addr_, encoded_offer_);
  schedule_disk_read();
}

inline void OutgoingSnapshotTransfer::schedule_disk_read() {
  std::shared_ptr<OutgoingSnapshotStream> stream;
  std::optional<std::string> after_key;
  {
    const std::lock_guard lock(mutex_);
    if (is_finished_ || is_reading_rows_ || !stream_) return;
    if (options_.max_bytes_per_second != 0 && token_bucket_bytes_ <= 0) return;
    after_key = stream_->next_read_cursor();
    if (!after_key) return;
    is_reading_rows_ = true;
    stream = stream_;
  }
  const bool was_posted =
      core_->try_post_disk_work([self = shared_from_this(), stream, key = *after_key] {
        self->read_and_enqueue_rows(stream, key);
      });
  if (!was_posted) on_disk_read_ended();
}

inline void OutgoingSnapshotTransfer::read_and_enqueue_rows(
    const std::shared_ptr<OutgoingSnapshotStream>& stream, const std::string& after_key) {
  std::shared_ptr<SnapshotReader> reader;
  {
    const std::lock_guard lock(mutex_);
    reader = reader_;
  }
  Result<SnapshotRows> row_batch = reader->read(after_key, row_batch_bytes_);
  reader = nullptr;
  {
    const std::lock_guard lock(mutex_);
    if (row_batch) token_bucket_bytes_ -= static_cast<std::int64_t>(row_batch->rows.size());
    progress_.is_snapshot_unreadable = !row_batch;
  }
  if (row_batch) stream->enqueue_rows(std::move(*row_batch));  // ignored if the stream has ended
  // Allow the next disk read only now, because enqueue_rows() records where that read must start.
  on_disk_read_ended();
  row_batch ? schedule_disk_read()
            : fail_transfer("its rows can't be read: " + row_batch.error().text);
}

inline void OutgoingSnapshotTransfer::record_resume_key(const std::string& after_key) {
  const std::lock_guard lock(mutex_);
  if (after_key <= highest_resume_key_) return;
  highest_resume_key_ = after_key;
  last_progress_at_ms_ = core_->now_ms();
  failed_attempt_count_ = 0;
}

inline void OutgoingSnapshotTransfer::on_stream_lost(const OutgoingSnapshotStream& stream,
                                                     const std::string& reason) {
  {
    const std::lock_guard lock(mutex_);
    if (stream_.get() != &stream) return;
    const std::uint64_t backoff_ms = PeerLink::kMinDialDelayMs
                                     << std::min<std::uint64_t>(failed_attempt_count_, 10);
    next_dial_at_ms_ = core_->now_ms() + std::min(PeerLink::kMaxDialDelayMs, backoff_ms);
    ++failed_attempt_count_;
    last_failure_reason_ = reason;
    stream_ = nullptr;
  }
}

inline void OutgoingSnapshotTransfer::finish_transfer(Result<Index> result) {
  std::shared_ptr<OutgoingSnapshotStream> stream;
  std::shared_ptr<SnapshotReader> reader;
  core_->run_completion_callback([&] {
    SnapshotResultCallback done;
    {
      const std::lock_guard lock(mutex_);
      if (std::exchange(is_finished_, true)) return;
      done = std::exchange(on_result_, nullptr);
      stream = std::move(stream_);
      if (!is_reading_rows_) reader = std::move(reader_);
    }
    if (done) done(std::move(result));
  });
  if (stream) stream->abort_call("its transfer has ended");
  if (reader) core_->destroy_on_disk_thread(std::move(reader));
  const std::lock_guard lock(core_->mutex);
  core_->outgoing_snapshots.erase(this);
}

// ---- An attempt ---------------------------------------------------------------------------------

inline void OutgoingSnapshotStream::start(const std::string& addr, std::string encoded_offer) {
  const auto channel =
      open_peer_channel(*core_, addr, core_->address_book->candidate_ips(addr), context_,
                        make_channel_arguments(kMaxSnapshotReplySizeBytes,
                                               max_snapshot_chunk_bytes(core_->options.limits)));
  write_buffer_ = to_grpc_buffer(std::move(encoded_offer));
  // Keep this object alive for writes from other threads. on_stream_lost() or on_write_done()
  // releases the reference.
  add_ref();
  open_stream(channel, kSnapshotMethod, write_buffer_, read_buffer_);
}

inline void OutgoingSnapshotStream::tick() {
  const char* failure_reason = nullptr;
  bool should_report_end = false;
  {
    const std::lock_guard lock(mutex_);
    const std::uint64_t now_ms = core_->now_ms();
    if (ended_at_ms_) {
      should_report_end = now_ms - *ended_at_ms_ >= 2 * core_->tick_interval_ms;
    } else if (!is_offer_accepted_) {
      const bool is_overdue = now_ms - began_at_ms_ > core_->options.handshake_timeout_ms;
      if (is_overdue) failure_reason = "no answer to the offer";
    } else if (now_ms - last_received_at_ms_ > core_->options.liveness_timeout_ms) {
      failure_reason = "it sent nothing within the liveness timeout";
    } else if (!is_writing_ && !are_all_rows_queued_ && inflight_chunk_count() == 0 &&
               now_ms - last_write_at_ms_ >= core_->keepalive_interval_ms) {
      unsent_chunks_.push_back({0, "", kFnv1aOffsetBasis, false});
    }
  }
  if (should_report_end) return report_attempt_ended("it broke");
  failure_reason != nullptr ? abort_call(failure_reason) : write_next_chunk();
}

inline void OutgoingSnapshotStream::abort_call(std::string reason) {
  {
    const std::lock_guard lock(mutex_);
    if (end_reason_.empty()) end_reason_ = std::move(reason);
    if (!ended_at_ms_) ended_at_ms_ = core_->now_ms();
  }
  context_.TryCancel();
}

inline void OutgoingSnapshotStream::enqueue_rows(SnapshotRows row_batch) {
  std::vector<SnapshotChunk> chunks;
  std::string_view remaining_data = row_batch.rows;
  do {
    const std::string_view chunk_data = remaining_data.substr(0, kPartialChunkSizeBytes);
    remaining_data.remove_prefix(chunk_data.size());
    chunks.push_back({0, std::string(chunk_data), fnv1a(chunk_data),
                      row_batch.is_last_chunk && remaining_data.empty(), !remaining_data.empty()});
  } while (!remaining_data.empty());
  {
    const std::lock_guard lock(mutex_);
    if (ended_at_ms_) return;
    if (!row_batch.last_key.empty()) last_queued_key_ = std::move(row_batch.last_key);
    are_all_rows_queued_ = row_batch.is_last_chunk;
    std::ranges::move(chunks, std::back_inserter(unsent_chunks_));
  }
  write_next_chunk();
}

inline void OutgoingSnapshotStream::write_next_chunk() {
  SnapshotChunk chunk;
  {
    const std::lock_guard lock(mutex_);
    if (ended_at_ms_ || is_writing_ || unsent_chunks_.empty()) return;
    chunk = std::move(unsent_chunks_.front());
    unsent_chunks_.pop_front();
    chunk.number = ++sent_chunk_count_;
    is_writing_ = true;
    last_write_at_ms_ = core_->now_ms();
  }
  std::string encoded_chunk = encode_message(chunk, chunk.rows.size() + 64);
  transfer_->record_sent_bytes(encoded_chunk.size());
  write_buffer_ = to_grpc_buffer(std::move(encoded_chunk));
  write(write_buffer_);
}

// Continues with the next chunk. A failed write needs no handling, because the read fails, too.
inline void OutgoingSnapshotStream::on_write_done(bool) {
  bool should_release_ref = false;
  {
    const std::lock_guard lock(mutex_);
    is_writing_ = false;
    should_release_ref = has_read_failed_;
  }
  should_release_ref ? release_ref() : write_next_chunk();
}

// Handles a kContinue reply. Returns false if it acknowledges a chunk that was not sent.
inline bool OutgoingSnapshotStream::handle_acknowledgement(const SnapshotReply& reply) {
  bool is_first_reply = false;
  bool has_progressed = false;
  {
    const std::lock_guard lock(mutex_);
    last_received_at_ms_ = core_->now_ms();
    if (reply.received_chunk_number > sent_chunk_count_) return false;
    is_first_reply = !std::exchange(is_offer_accepted_, true);
    if (is_first_reply) last_queued_key_ = reply.after_key;
    // Once the last chunk is acknowledged, count every reply as progress. Otherwise the transfer
    // could time out while the receiver installs the snapshot.
    has_progressed = reply.received_chunk_number > acknowledged_chunk_count_ ||
                     (are_all_rows_queued_ && inflight_chunk_count() == 0);
    acknowledged_chunk_count_ = std::max(acknowledged_chunk_count_, reply.received_chunk_number);
  }
  if (is_first_reply) transfer_->record_resume_key(reply.after_key);
  if (has_progressed) transfer_->record_progress();
  return true;
}

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_SNAPSHOT_SENDER_HPP
