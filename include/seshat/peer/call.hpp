// SPDX-License-Identifier: Apache-2.0
// seshat/peer/call.hpp - a single request to another node, outside the streams.
//
//   GrpcNetwork::send_rpc ──> OutgoingCall ── CallRequest ──> IncomingCall ──> PeerEvents::on_rpc
//   done <─────────────────────────────────── CallReply ───── answer <──────── now, later, or never
//
// A call uses the unary gRPC method "/seshat.Peer/Call", on its own connection and without a
// handshake. The caller need not be a member, because a new node uses a call to ask to join. The
// request names its sender, and PeerEvents::on_rpc() decides whether to accept the request.
//
// Guarantees: `done` is called exactly once and on time, even if gRPC does not release the call or
//             the GrpcNetwork is destroyed.
// Limits:     a request has at most kMaxCallRequestSizeBytes. At most kMaxIncomingCalls incoming
//             calls run at once, each for at most timeouts::kIncomingCallMs.
// Threads:    see peer.hpp. Needs: peer/core.hpp; libgrpc++.
#ifndef SESHAT_PEER_CALL_HPP
#define SESHAT_PEER_CALL_HPP

#include <grpcpp/support/byte_buffer.h>
#include <grpcpp/support/status.h>

#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <string>
#include <utility>

#include "seshat/base/result.hpp"
#include "seshat/format/records.hpp"
#include "seshat/peer/codec.hpp"
#include "seshat/peer/core.hpp"
#include "seshat/peer/grpc_log.hpp"
#include "seshat/peer/link.hpp"
#include "seshat/peer/reactor.hpp"

namespace seshat::peer_detail {

// ---- Our call to another node -------------------------------------------------------------------

using CallResultCallback = std::function<void(Result<CallReply>)>;

// A single RPC that this node sends to another node, outside the Raft streams.
class OutgoingCall final : public ClientUnaryReactor, public OutgoingRpc {
 public:
  OutgoingCall(std::shared_ptr<NetworkCore> core, std::string addr, std::uint64_t timeout_ms,
               CallResultCallback done)
      : ClientUnaryReactor(core->callback_queue),
        core_(std::move(core)),
        addr_(std::move(addr)),
        timeout_ms_(timeout_ms),
        began_at_ms_(core_->now_ms()),
        on_result_(std::move(done)) {}

  void start(const CallRequest& request) {
    request_buffer_ = to_grpc_buffer(encode_message(request));
    const IpAddresses ips = request.is_by_name_only ? core_->address_book->ips_by_name(addr_)
                                                    : core_->address_book->candidate_ips(addr_);
    const auto channel =
        open_peer_channel(*core_, addr_, ips, context_,
                          make_channel_arguments(kMaxCallMessageBytes, kMaxCallMessageBytes));
    context_.set_deadline(std::chrono::system_clock::now() +
                          std::chrono::milliseconds(timeout_ms_));
    send_request(channel, kCallMethod, request_buffer_);
  }
  // Cancels the call if it has timed out. gRPC has its own deadline, but may fail to end a call if
  // the other node stops reading.
  void tick() override {
    if (core_->now_ms() - began_at_ms_ > timeout_ms_ + 2 * core_->tick_interval_ms) {
      abort_call("no answer within " + std::to_string(timeout_ms_) + " ms");
    }
  }
  // Cancels the call, and passes the error to on_result_ at once.
  void abort_call(std::string reason) override {
    context_.TryCancel();
    deliver_result(make_error(reason));
  }

 private:
  void on_done(const grpc::Status& status) override {
    deliver_result(decode_reply_or_error(status));
    core_->unregister_stream<OutgoingRpc>(core_->outgoing_rpcs, this);
  }
  // Passes `result` to the caller's callback, unless the callback has already run.
  void deliver_result(Result<CallReply> result) {
    core_->run_completion_callback([&] {
      CallResultCallback done;
      {
        const std::lock_guard lock(mutex_);
        done = std::exchange(on_result_, nullptr);
      }
      if (done) done(std::move(result));
    });
  }
  // Returns the decoded reply of the finished gRPC call, or an error if the call has failed.
  [[nodiscard]] Result<CallReply> decode_reply_or_error(const grpc::Status& status) const {
    if (status.error_code() == grpc::StatusCode::DEADLINE_EXCEEDED) {
      return make_error("no answer within " + std::to_string(timeout_ms_) + " ms");
    }
    if (!status.ok())
      return make_error(with_tls_advice(status.error_message(), core_->options.security));
    Result<CallReply> reply = decode_buffer(reply_buffer_, codec::decode_call_reply);
    if (!reply) return make_error(reply.error().text);
    return reply;
  }
  // Returns the error for a failed request, with the node's address, `reason` and any DNS error.
  [[nodiscard]] Error make_error(const std::string& reason) const {
    const std::string dns_error = core_->address_book->dns_error(addr_);
    return {"the request to the node at " + addr_ + " failed: " + reason +
            (dns_error.empty() ? "" : "; " + dns_error)};
  }

  const std::shared_ptr<NetworkCore> core_;
  const std::string addr_;
  const std::uint64_t timeout_ms_;
  const std::uint64_t began_at_ms_;
  grpc::ByteBuffer request_buffer_;

  std::mutex mutex_;
  CallResultCallback on_result_;  // the caller's callback; cleared when the result is delivered
};

// ---- A call to us -------------------------------------------------------------------------------

// Serves a call from another node: reads one request and writes one reply. Several threads may try
// to end the call, with a reply or with an error. Only the first thread to set is_finished_ does
// so.
class IncomingCall final : public ServerStreamReactor,
                           public std::enable_shared_from_this<IncomingCall> {
 public:
  IncomingCall(std::shared_ptr<NetworkCore> core, std::unique_ptr<ServerCall> server_call)
      : ServerStreamReactor(core->callback_queue, std::move(server_call)),
        core_(std::move(core)),
        remote_addr_(context().peer()),
        began_at_ms_(core_->now_ms()) {}

  // Starts to read the request.
  void start_read() { read(read_buffer_); }
  void tick() {
    bool has_request = false;
    {
      const std::lock_guard lock(mutex_);
      has_request = has_request_;
    }
    const std::uint64_t timeout_ms =
        has_request ? timeouts::kIncomingCallMs : core_->options.handshake_timeout_ms;
    if (core_->now_ms() - began_at_ms_ > timeout_ms) {
      end_with_error(has_request ? "this node has no answer yet" : "the request took too long",
                     grpc::StatusCode::DEADLINE_EXCEEDED);
    }
  }
  // Ends the call with an error status. Thread-safe.
  void end_with_error(const std::string& reason, grpc::StatusCode code) {
    if (!try_mark_finished()) return;
    finish({code, reason});
  }

 private:
  void on_read_done(bool ok) override {
    if (!ok) return end_with_error("no request arrived", grpc::StatusCode::INVALID_ARGUMENT);
    Result<CallRequest> request = decode_request();
    read_buffer_.Clear();
    if (!request) {
      core_->log_peer_fault("ended a call: " + request.error().text, {}, remote_addr_);
      return end_with_error(request.error().text, grpc::StatusCode::INVALID_ARGUMENT);
    }
    {
      const std::lock_guard lock(mutex_);
      has_request_ = true;
    }
    if (request->join) core_->record_caller(request->join->hello, auth_method());
    core_->notify_event_handler([&](PeerEvents& events, const Logger&) {
      events.on_rpc(std::move(*request), [weak_self = weak_from_this()](const CallReply& reply) {
        if (const auto self = weak_self.lock()) self->send_reply(reply);
      });
    });
  }
  void on_cancelled() override {
    end_with_error("the caller has disconnected", grpc::StatusCode::CANCELLED);
  }
  void on_done() override { core_->unregister_stream(core_->incoming_calls, this); }
  // Decodes the received request. Fails if it is too large or malformed.
  [[nodiscard]] Result<CallRequest> decode_request() const {
    if (read_buffer_.Length() > kMaxCallRequestSizeBytes) return Error{"its request is too large"};
    return decode_buffer(read_buffer_, codec::decode_call_request);
  }
  // Sends `reply` and finishes the call, unless the call has already finished.
  void send_reply(const CallReply& reply) {
    std::string encoded_reply = encode_message(reply);
    if (!try_mark_finished()) return;
    write_buffer_ = to_grpc_buffer(std::move(encoded_reply));
    write_and_finish(write_buffer_);
  }
  [[nodiscard]] bool try_mark_finished() {
    const std::lock_guard lock(mutex_);
    return !std::exchange(is_finished_, true);
  }

  const std::shared_ptr<NetworkCore> core_;
  const std::string remote_addr_;
  const std::uint64_t began_at_ms_;
  grpc::ByteBuffer read_buffer_;
  grpc::ByteBuffer write_buffer_;  // the reply; used only by the thread that set is_finished_

  std::mutex mutex_;  // guards the members below
  bool has_request_ = false;
  bool is_finished_ = false;
};

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_CALL_HPP
