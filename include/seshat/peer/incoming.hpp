// SPDX-License-Identifier: Apache-2.0
// seshat/peer/incoming.hpp - how incoming streams end; shared by peer streams and snapshots.
//
// gRPC requires exactly one call of Finish. No write may be in progress then, and the stream must
// not be used afterwards. To ensure this, a thread calls try_hold_open() before it uses the stream,
// and release_hold() afterwards. Once the stream is ending, the last release_hold() calls Finish.
//
// Threads: see peer.hpp. Needs: peer/core.hpp; libgrpc++.
#ifndef SESHAT_PEER_INCOMING_HPP
#define SESHAT_PEER_INCOMING_HPP

#include <grpcpp/support/byte_buffer.h>
#include <grpcpp/support/status.h>

#include <cstdint>
#include <memory>
#include <mutex>
#include <string>
#include <utility>

#include "seshat/peer/core.hpp"
#include "seshat/peer/reactor.hpp"

namespace seshat::peer_detail {

// The base class of incoming peer and snapshot streams. It lets any thread end the stream safely.
class IncomingStream : public ServerStreamReactor {
 public:
  // Starts to read the next message.
  void start_read() { read(read_buffer_); }
  // Ends the stream with this status. Thread-safe. Only the first reason is kept.
  void end(std::string reason, grpc::StatusCode code) {
    if (!try_hold_open()) return;
    {
      const std::lock_guard lock(mutex_);
      if (!std::exchange(is_end_requested_, true)) {
        end_reason_ = std::move(reason);
        end_status_code_ = code;
      }
    }
    on_end_requested();
    release_hold();
  }

 protected:
  IncomingStream(std::shared_ptr<NetworkCore> core, std::unique_ptr<ServerCall> server_call)
      : ServerStreamReactor(core->callback_queue, std::move(server_call)),
        core_(std::move(core)),
        remote_addr_(context().peer()),
        began_at_ms_(core_->now_ms()) {}

  // Called when the stream begins to end. gRPC's Finish may be called as soon as this returns.
  virtual void on_end_requested() {}

  // Defers gRPC's Finish until release_hold(), so that the caller may use the stream. Returns
  // false if the stream has already finished.
  [[nodiscard]] bool try_hold_open() {
    const std::lock_guard lock(mutex_);
    if (was_grpc_finish_called_) return false;
    ++hold_open_count_;
    return true;
  }
  // Undoes one try_hold_open(). Calls gRPC's Finish if the stream is ending and no other hold
  // remains.
  void release_hold() {
    grpc::Status status;
    {
      const std::lock_guard lock(mutex_);
      if (--hold_open_count_ > 0 || !is_end_requested_ || was_grpc_finish_called_) return;
      was_grpc_finish_called_ = true;
      if (end_status_code_ != grpc::StatusCode::OK) status = {end_status_code_, end_reason_};
    }
    finish(status);
  }
  // Cancels the gRPC call and ends the stream. Use this function instead of end() if the connection
  // may be unable to deliver a final status.
  void cancel(std::string reason) {
    if (!try_hold_open()) return;
    context().TryCancel();
    end(std::move(reason), grpc::StatusCode::CANCELLED);
    release_hold();
  }

  const std::shared_ptr<NetworkCore> core_;
  const std::string remote_addr_;
  grpc::ByteBuffer read_buffer_;
  grpc::ByteBuffer write_buffer_;

  std::mutex mutex_;  // guards the members below, and the marked members of derived classes
  // The number of operations that are using the stream. gRPC's Finish is deferred until this count
  // is 0.
  int hold_open_count_ = 0;
  bool is_writing_ = false;
  // Whether the stream was asked to end. It finishes once `hold_open_count_` drops to 0.
  bool is_end_requested_ = false;
  // Whether gRPC's Finish has been called, or is about to be.
  bool was_grpc_finish_called_ = false;
  std::string end_reason_;
  grpc::StatusCode end_status_code_ = grpc::StatusCode::OK;
  std::uint64_t began_at_ms_;
  std::uint64_t last_received_at_ms_ = 0;
  std::uint64_t last_write_at_ms_ = 0;
};

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_INCOMING_HPP
