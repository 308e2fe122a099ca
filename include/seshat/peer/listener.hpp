// SPDX-License-Identifier: Apache-2.0
// seshat/peer/listener.hpp - accepts gRPC streams, calls and snapshots from other nodes.
//
// Limits:  at most kMaxPendingHandshakes streams may wait for their handshake. Each peer has at
//          most one accepted stream. A new stream replaces the old one, which is probably dead.
// Threads: see peer.hpp. peer/stream.hpp has the rules that apply to all streams.
// Needs:   peer/incoming.hpp, peer/call.hpp, peer/port.hpp, peer/snapshot_receiver.hpp; libgrpc++.
#ifndef SESHAT_PEER_LISTENER_HPP
#define SESHAT_PEER_LISTENER_HPP

#include <absl/synchronization/mutex.h>
#include <grpc/grpc.h>
#include <grpcpp/generic/async_generic_service.h>
#include <grpcpp/server_builder.h>
#include <grpcpp/support/status.h>

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <utility>

#include "seshat/base/log.hpp"
#include "seshat/base/random.hpp"
#include "seshat/base/result.hpp"
#include "seshat/format/records.hpp"
#include "seshat/peer/call.hpp"
#include "seshat/peer/credentials.hpp"
#include "seshat/peer/grpc_log.hpp"
#include "seshat/peer/incoming.hpp"
#include "seshat/peer/link.hpp"
#include "seshat/peer/port.hpp"
#include "seshat/peer/reactor.hpp"
#include "seshat/peer/snapshot_receiver.hpp"
#include "seshat/peer/stream.hpp"
#include "seshat/raft.hpp"

namespace seshat::peer_detail {

// ---- A peer's stream to us ----------------------------------------------------------------------

// A stream that a peer has opened to this node. Its states:
//
//   kAwaitingHello ── Hello ──> kAwaitingApproval ── send_hello_reply() ──> kAccepted or kRefused
//
// A refused stream ends when its reply is sent. Every stream ends with finish(), then on_done().
class IncomingPeerStream final : public IncomingStream,
                                 public std::enable_shared_from_this<IncomingPeerStream> {
 public:
  IncomingPeerStream(std::shared_ptr<NetworkCore> core, std::unique_ptr<ServerCall> server_call)
      : IncomingStream(std::move(core), std::move(server_call)),
        frame_assembler_(core_->options.limits.max_message_size_bytes) {}

  void tick();
  // Returns the random id by which the peer's heartbeat connection refers to this stream.
  [[nodiscard]] std::uint64_t stream_token() const { return stream_token_; }
  [[nodiscard]] std::string source_ip() const { return parse_grpc_address(remote_addr_).host; }
  // Delivers copies of urgent Raft messages, which the peer has sent on its separate heartbeat
  // connection. Returns false if this stream has ended.
  [[nodiscard]] bool receive_urgent_duplicates(Frame duplicates_frame) {
    {
      const std::lock_guard lock(mutex_);
      if (handshake_state_ != HandshakeState::kAccepted || is_end_requested_) return false;
      last_heartbeat_frame_at_ms_ = core_->now_ms();
    }
    deliver_frame(std::move(duplicates_frame));
    return true;
  }
  // Returns whether the stream was accepted and is not ending.
  [[nodiscard]] bool is_established() {
    const std::lock_guard lock(mutex_);
    return handshake_state_ == HandshakeState::kAccepted && !is_end_requested_;
  }

 private:
  enum class HandshakeState : std::uint8_t {
    kAwaitingHello,
    kAwaitingApproval,
    kAccepted,
    kRefused
  };

  void on_cancelled() override { end("the stream ended", grpc::StatusCode::CANCELLED); }
  void on_read_done(bool ok) override {
    if (!ok) return on_cancelled();
    if (const std::optional<std::string> protocol_violation = receive_frame(read_buffer_)) {
      core_->log_peer_fault("ended a stream from a peer: " + *protocol_violation, peer_id_,
                            remote_addr_);
      return end(*protocol_violation, grpc::StatusCode::INVALID_ARGUMENT);
    }
    if (!try_hold_open()) return;
    start_read();
    release_hold();
  }
  void on_write_done(bool ok) override;
  void on_done() override;
  // Handles a received frame. Returns an error text if the frame violates the protocol, and nullopt
  // otherwise.
  [[nodiscard]] std::optional<std::string> receive_frame(const grpc::ByteBuffer& buffer);
  // Handles the first frame, which must be a handshake. Returns an error text for any other frame.
  [[nodiscard]] std::optional<std::string> receive_hello(Frame frame);
  // Passes `frame` to PeerEvents::on_frame().
  // First removes misaddressed messages and any stale status.
  void deliver_frame(Frame frame);
  // Tells the peer that `total_received_bytes` have arrived so far. The acknowledgement is
  // postponed while a write is in progress. Pass 0 to send a postponed acknowledgement, if any.
  void acknowledge_bytes(std::uint64_t total_received_bytes);
  // Records in the peer's PeerLink that a frame has arrived.
  void record_frame_receipt() {
    if (const std::uint64_t version = core_->peers_version; version != cached_peers_version_) {
      cached_peer_ = core_->find_peer(peer_id_);
      cached_peers_version_ = version;
    }
    if (!cached_peer_) return;
    const std::lock_guard lock(cached_peer_->mutex);
    cached_peer_->link.on_frame_received();
  }
  // Returns whether this node's outgoing stream has recently told the peer that the peer's frames
  // arrive (Frame::confirms_receipt). If so, this incoming stream need not send a keepalive.
  [[nodiscard]] bool has_recently_confirmed_receipt() {
    NodeId peer_id;
    {
      const std::lock_guard lock(mutex_);
      peer_id = peer_id_;
    }
    const std::shared_ptr<Peer> peer = core_->find_peer(peer_id);
    const std::shared_ptr<OutgoingPeerStream> outgoing_stream =
        peer ? peer->current_stream() : nullptr;
    return outgoing_stream && outgoing_stream->has_recently_confirmed_receipt();
  }
  // Sends the handshake reply, which accepts or refuses the stream.
  void send_hello_reply(HelloReply reply);
  void register_accepted_stream();
  // Writes `frame`. The caller must have incremented hold_open_count_ and set is_writing_;
  // on_write_done() undoes both.
  void send_frame(const Frame& frame) {
    write_buffer_ = to_grpc_buffer(encode_message(frame));
    write(write_buffer_);
  }

  FrameAssembler frame_assembler_;  // reassembles large values; used only by gRPC's read callbacks
  // The state of the outgoing link to the same peer; null if this node does not dial that peer. The
  // pointer is refreshed when the set of peers changes. Used only by gRPC's read callbacks.
  std::shared_ptr<Peer> cached_peer_;
  std::uint64_t cached_peers_version_ = 0;
  // The sequence number of the peer's newest status report; older reports are dropped. Used only by
  // gRPC's read callbacks.
  std::uint64_t newest_status_sequence_number_ = 0;
  // The random id by which the peer's heartbeat connection refers to this stream.
  const std::uint64_t stream_token_ = system_random() | 1;

  // mutex_ guards the members below.
  HandshakeState handshake_state_ = HandshakeState::kAwaitingHello;
  NodeId peer_id_;
  // The random id of the peer's data directory, from the peer's handshake.
  std::uint64_t peer_incarnation_ = 0;
  // When a frame last arrived on the peer's heartbeat connection.
  std::uint64_t last_heartbeat_frame_at_ms_ = 0;
  std::uint64_t pending_ack_total_bytes_ = 0;  // the Frame::sent_bytes to acknowledge next; 0: none
};

inline void IncomingPeerStream::tick() {
  const std::uint64_t liveness_timeout_ms = core_->options.liveness_timeout_ms;
  const bool can_skip_keepalive = has_recently_confirmed_receipt();
  const char* failure_reason = nullptr;
  {
    const std::lock_guard lock(mutex_);
    const std::uint64_t now_ms = core_->now_ms();
    const bool is_accepted = handshake_state_ == HandshakeState::kAccepted;
    if (!is_accepted && now_ms - began_at_ms_ > core_->options.handshake_timeout_ms) {
      failure_reason = "its handshake took too long";
    } else if (is_accepted && now_ms - last_received_at_ms_ > core_->stream_stall_timeout_ms()) {
      failure_reason = "its heartbeats arrive, but its data does not";
    } else if (is_accepted && now_ms - std::max(last_received_at_ms_, last_heartbeat_frame_at_ms_) >
                                  liveness_timeout_ms) {
      failure_reason = "it sent nothing within the liveness timeout";
    } else if (is_writing_ && now_ms - last_write_at_ms_ > liveness_timeout_ms) {
      failure_reason = "a write did not complete within the liveness timeout";
    } else if (!is_accepted || is_end_requested_ || is_writing_ || can_skip_keepalive ||
               now_ms - last_write_at_ms_ < core_->keepalive_interval_ms) {
      return;
    } else {
      last_write_at_ms_ = now_ms;
      is_writing_ = true;
      ++hold_open_count_;
    }
  }
  failure_reason != nullptr ? cancel(failure_reason) : send_frame({});
}

// Completes a write and sends any pending acknowledgement. A failed write needs no handling,
// because the read fails, too.
inline void IncomingPeerStream::on_write_done(bool) {
  {
    const std::lock_guard lock(mutex_);
    is_writing_ = false;
    if (handshake_state_ == HandshakeState::kRefused) is_end_requested_ = true;
  }
  acknowledge_bytes(0);
  release_hold();
}

inline void IncomingPeerStream::acknowledge_bytes(std::uint64_t total_received_bytes) {
  Frame frame;
  {
    const std::lock_guard lock(mutex_);
    pending_ack_total_bytes_ = std::max(pending_ack_total_bytes_, total_received_bytes);
    if (pending_ack_total_bytes_ == 0 || is_end_requested_ || is_writing_) return;
    frame.acked_bytes = std::exchange(pending_ack_total_bytes_, 0);
    last_write_at_ms_ = core_->now_ms();
    is_writing_ = true;
    ++hold_open_count_;
  }
  send_frame(frame);
}

inline std::optional<std::string> IncomingPeerStream::receive_frame(
    const grpc::ByteBuffer& buffer) {
  HandshakeState state{};
  {
    const std::lock_guard lock(mutex_);
    last_received_at_ms_ = core_->now_ms();
    state = handshake_state_;
    // Drop the frame if this stream is ending: a newer stream may have delivered later frames.
    if (is_end_requested_) return std::nullopt;
  }
  if (state == HandshakeState::kAwaitingApproval || state == HandshakeState::kRefused)
    return "a frame before it was accepted";
  if (state == HandshakeState::kAwaitingHello && buffer.Length() > kMaxHelloSizeBytes)
    return "a frame before Hello";
  Result<Frame> frame = frame_from_buffer(buffer);
  if (!frame) return frame.error().text;
  if (state == HandshakeState::kAwaitingHello) return receive_hello(std::move(*frame));
  if (frame->hello || frame->hello_reply) return "a second handshake";
  record_frame_receipt();
  if (frame->confirms_receipt && cached_peer_) {
    if (const std::shared_ptr<OutgoingPeerStream> outgoing_stream = cached_peer_->current_stream())
      outgoing_stream->on_peer_confirmed_receipt();
  }
  if (frame->sent_bytes != 0) acknowledge_bytes(frame->sent_bytes);
  Result<std::optional<Frame>> complete_frame = frame_assembler_.add_frame(std::move(*frame));
  if (!complete_frame) return complete_frame.error().text;
  // A frame with a large value is delivered only when the value's last piece has arrived.
  if (*complete_frame) deliver_frame(**std::move(complete_frame));
  return std::nullopt;
}

inline void IncomingPeerStream::deliver_frame(Frame frame) {
  if (frame.status_sequence_number < newest_status_sequence_number_) frame.status.reset();
  newest_status_sequence_number_ =
      std::max(newest_status_sequence_number_, frame.status_sequence_number);
  core_->drop_misaddressed_messages(peer_id_, frame);
  if (!has_messages_or_status(frame)) return;
  core_->notify_event_handler([&](PeerEvents& events, const Logger&) {
    events.on_frame(peer_id_, peer_incarnation_, std::move(frame));
  });
}

inline std::optional<std::string> IncomingPeerStream::receive_hello(Frame frame) {
  const bool has_only_hello = frame.hello && !frame.hello_reply && frame.messages.empty() &&
                              frame.forwarded.empty() && frame.forwarded_replies.empty();
  if (!has_only_hello) return "a frame before Hello";
  {
    const std::lock_guard lock(mutex_);
    handshake_state_ = HandshakeState::kAwaitingApproval;
    peer_id_ = frame.hello->node_id;
    peer_incarnation_ = frame.hello->incarnation;
  }
  // Refuse a Hello that is meant for another node. Accepting such a Hello would replace the
  // sender's existing stream to this node.
  if (const NodeId to = frame.hello->to; to != NodeId{} && to != core_->options.self) {
    send_hello_reply({false, "it is meant for node " + std::to_string(to.value), {}});
    return std::nullopt;
  }
  core_->record_caller(*frame.hello, auth_method());
  core_->notify_event_handler([&](PeerEvents& events, const Logger&) {
    events.on_hello(std::move(*frame.hello), [weak_self = weak_from_this()](HelloReply reply) {
      if (const auto self = weak_self.lock()) self->send_hello_reply(std::move(reply));
    });
  });
  return std::nullopt;
}

inline void IncomingPeerStream::send_hello_reply(HelloReply reply) {
  {
    const std::lock_guard lock(mutex_);
    if (handshake_state_ != HandshakeState::kAwaitingApproval || is_end_requested_) return;
    handshake_state_ = reply.accepted ? HandshakeState::kAccepted : HandshakeState::kRefused;
    last_received_at_ms_ = last_write_at_ms_ = core_->now_ms();
    is_writing_ = true;
    ++hold_open_count_;
  }
  if (reply.accepted) register_accepted_stream();
  if (reply.receiver_hello.node_id == NodeId{})
    reply.receiver_hello = core_->current_hello().value_or(Hello{});
  Frame frame;
  if (reply.accepted) frame.stream_token = stream_token_;
  frame.hello_reply = std::move(reply);
  send_frame(frame);
}

// Makes this stream the peer's current incoming stream, and ends the previous stream. Also dials
// the peer at once, because the peer is evidently up. Two processes that run on copies of one data
// directory count as the same peer, so they keep replacing each other's streams.
inline void IncomingPeerStream::register_accepted_stream() {
  std::shared_ptr<IncomingPeerStream> previous_stream;
  {
    const std::lock_guard lock(core_->mutex);
    IncomingPeerStream*& current_stream = core_->accepted_streams[peer_id_];
    if (current_stream != nullptr) previous_stream = current_stream->shared_from_this();
    current_stream = this;
  }
  if (previous_stream) {
    previous_stream->end(
        "this node has opened a newer connection. If that repeats, another process uses a copy of "
        "its data directory: stop one of them",
        grpc::StatusCode::ABORTED);
  }
  const std::shared_ptr<Peer> peer = core_->find_peer(peer_id_);
  if (!peer) return;
  {
    const std::lock_guard lock(peer->mutex);
    peer->link.clear_dial_delay();
  }
  core_->wake_timer();
}

inline void IncomingPeerStream::on_done() {
  bool was_current_stream = false;
  {
    const std::lock_guard lock(core_->mutex);
    const auto found = core_->accepted_streams.find(peer_id_);
    was_current_stream = found != core_->accepted_streams.end() && found->second == this;
    if (was_current_stream) core_->accepted_streams.erase(found);
  }
  if (was_current_stream) {
    core_->notify_event_handler([&](PeerEvents& events, const Logger& log) {
      log.debug("a stream from a peer ended", {{"peer", peer_id_}, {"reason", end_reason_}});
      events.on_peer_down(peer_id_, end_reason_);
    });
  }
  core_->unregister_stream(core_->incoming_streams, this);
}

// ---- A peer's heartbeat connection (peer/heartbeats.hpp) ----------------------------------------

class IncomingHeartbeatStream final : public IncomingStream {
 public:
  IncomingHeartbeatStream(std::shared_ptr<NetworkCore> core,
                          std::unique_ptr<ServerCall> server_call)
      : IncomingStream(std::move(core), std::move(server_call)) {}

  void tick() {
    if (core_->now_ms() - began_at_ms_ > core_->options.handshake_timeout_ms &&
        !find_stream_by_token(stream_token_))
      cancel("its stream has ended");
  }

 private:
  [[nodiscard]] std::shared_ptr<IncomingPeerStream> find_stream_by_token(
      std::uint64_t token) const {
    const std::lock_guard lock(core_->mutex);
    for (const auto& [peer_id, stream] : core_->accepted_streams) {
      if (stream->stream_token() == token) return stream->shared_from_this();
    }
    return nullptr;
  }
  void on_read_done(bool ok) override {
    if (!ok) return on_cancelled();
    Result<Frame> frame = frame_from_buffer(read_buffer_);
    if (frame && stream_token_ == 0) stream_token_ = frame->stream_token;
    const std::shared_ptr<IncomingPeerStream> stream =
        frame ? find_stream_by_token(stream_token_) : nullptr;
    if (!stream || !stream->receive_urgent_duplicates(*std::move(frame)))
      return end("there is no such stream", grpc::StatusCode::NOT_FOUND);
    if (!try_hold_open()) return;
    start_read();
    release_hold();
  }
  void on_cancelled() override { end("the stream ended", grpc::StatusCode::CANCELLED); }
  void on_done() override { core_->unregister_stream(core_->incoming_heartbeat_streams, this); }

  // The id of the peer stream to which this heartbeat connection belongs; 0 until the first frame.
  std::atomic<std::uint64_t> stream_token_ = 0;
};

// ---- The listener -------------------------------------------------------------------------------

// An incoming call that is rejected immediately.
class RejectedCall final : public ServerStreamReactor {
 public:
  RejectedCall(std::shared_ptr<CallbackQueue> callback_queue,
               std::unique_ptr<ServerCall> server_call, const grpc::Status& status)
      : ServerStreamReactor(std::move(callback_queue), std::move(server_call)) {
    finish(status);
  }

 private:
  void on_done() override { delete this; }
};

// The gRPC server that accepts streams and calls from other nodes.
class GrpcListener final {
 public:
  explicit GrpcListener(std::shared_ptr<NetworkCore> core) : core_(std::move(core)) {}

  // Starts to listen, and creates NetworkCore::callback_queue. An error says why the address can't
  // be used.
  [[nodiscard]] Result<void> start();
  // Ends all streams and connections, and returns when no new ones can arrive. Callbacks may still
  // run afterwards, but they use only the shared NetworkCore, not this GrpcListener.
  void stop();
  [[nodiscard]] int port_number() const { return peer_port_.port_number(); }

 private:
  struct StreamLimit {
    std::size_t max_streams;
    const char* error_text;  // sent to the caller when the limit is reached
  };

  void build_server();
  void start_accepting_connections();
  // Passes a connection to gRPC, or closes it if it lacks TLS but needs it.
  void serve_connection(const PeerPort::NewConnection& connection);
  // Sets the call's auth_method, or returns the status with which to refuse the call.
  [[nodiscard]] grpc::Status authenticate(ServerCall& call);
  // Asks gRPC for the next incoming RPC. CallbackQueue::register_call() must run first. The
  // matching unregister_call() runs when that RPC ends.
  void accept_next_call() {
    next_call_ = std::make_unique<ServerCall>([this](bool ok) { dispatch_call(ok); });
    grpc::ServerCompletionQueue* queue = core_->callback_queue->completion_queue();
    service_.RequestCall(&next_call_->context, &next_call_->stream, queue, queue,
                         next_call_->arrival_callback.completion_queue_tag());
  }
  void dispatch_call(bool ok);
  // Records that the listener accepts no more gRPC calls, and wakes the threads that wait for this.
  void on_accept_loop_ended() {
    core_->callback_queue->unregister_call();
    const std::lock_guard lock(core_->mutex);
    core_->is_accepting_calls = false;
    core_->state_changed.notify_all();
  }
  // Starts a Stream for an incoming call, and stores the stream in `streams`. Refuses the call if
  // the node is stopping or `limit` is reached.
  template <class Stream>
  void start_or_reject_stream(std::unique_ptr<ServerCall> server_call,
                              std::map<Stream*, std::shared_ptr<Stream>>& streams,
                              StreamLimit limit);
  void reject_call(std::unique_ptr<ServerCall> server_call, const grpc::Status& status) {
    new RejectedCall(core_->callback_queue, std::move(server_call), status);  // deletes itself
  }
  [[nodiscard]] std::size_t accepted_stream_count() const {
    const std::lock_guard lock(core_->mutex);
    return core_->accepted_streams.size();
  }

  const std::shared_ptr<NetworkCore> core_;
  grpc::AsyncGenericService service_;
  // gRPC stores the next incoming call here. After start(), only the callback thread uses this
  // member.
  std::unique_ptr<ServerCall> next_call_;
  std::unique_ptr<grpc::experimental::ExternalConnectionAcceptor> plaintext_acceptor_;
  std::unique_ptr<grpc::experimental::ExternalConnectionAcceptor> tls_acceptor_;  // null: no TLS
  PeerPort peer_port_;
};

// Initializes gRPC for the lifetime of the process. Otherwise gRPC shuts down when its last object
// is destroyed. That shutdown can take 10 s, and would delay the next start.
//
// gRPC uses Abseil's mutexes. In a build of Abseil without NDEBUG, such as Debian's, each lock
// updates a global graph to detect deadlocks, under one spin lock. That is slow and only helps
// developers of gRPC, so this function turns the detection off.
inline void initialize_grpc() {
  [[maybe_unused]] static const bool is_initialized = [] {
    absl::SetMutexDeadlockDetectionMode(absl::OnDeadlockCycle::kIgnore);
    grpc_init();
    return true;
  }();
}

inline Result<void> GrpcListener::start() {
  if (Result<void> listen_result = peer_port_.listen(core_->options.listen_addr); !listen_result)
    return listen_result;
  initialize_grpc();
  start_grpc_log_capture(core_->options.security);
  build_server();
  if (core_->server == nullptr) {
    core_->callback_queue->close();
    core_->callback_queue->run();
    return Error{"gRPC gives no reason"};
  }
  core_->is_accepting_calls = true;
  core_->callback_queue->register_call();
  accept_next_call();
  start_accepting_connections();
  return {};
}

inline void GrpcListener::build_server() {
  const PeerOptions& options = core_->options;
  grpc::ServerBuilder builder;
  const auto add_acceptor = [&](std::shared_ptr<grpc::ServerCredentials> credentials) {
    return builder.experimental().AddExternalConnectionAcceptor(
        grpc::ServerBuilder::experimental_type::ExternalConnectionType::FROM_FD,
        std::move(credentials));
  };
  plaintext_acceptor_ = add_acceptor(grpc::InsecureServerCredentials());
  if (options.security.has_tls())
    tls_acceptor_ = add_acceptor(tls_server_credentials(core_->server_certificates));
  builder.RegisterAsyncGenericService(&service_);
  core_->callback_queue = std::make_shared<CallbackQueue>(builder.AddCompletionQueue());
  // gRPC's keepalive closes dead connections. Streams also have a faster liveness check.
  builder.AddChannelArgument(GRPC_ARG_KEEPALIVE_TIME_MS, kGrpcKeepaliveIntervalMs);
  builder.AddChannelArgument(GRPC_ARG_KEEPALIVE_TIMEOUT_MS, kGrpcKeepaliveTimeoutMs);
  builder.AddChannelArgument(GRPC_ARG_HTTP2_MIN_RECV_PING_INTERVAL_WITHOUT_DATA_MS,
                             kGrpcKeepaliveIntervalMs / 2);
  builder.AddChannelArgument(GRPC_ARG_SERVER_HANDSHAKE_TIMEOUT_MS, kServerHandshakeTimeoutMs);
  for (const auto& [name, value] : kCommonChannelArguments) builder.AddChannelArgument(name, value);
  builder.SetMaxReceiveMessageSize(static_cast<int>(
      std::max(max_frame_size_bytes(options.limits), max_snapshot_chunk_bytes(options.limits))));
  core_->server = builder.BuildAndStart();
}

inline void GrpcListener::start_accepting_connections() {
  const auto on_accepted = std::bind_front(&GrpcListener::serve_connection, this);
  const auto report_problem = [this](std::string_view problem, const std::string& remote_addr) {
    core_->log_repeated_fault(problem, remote_addr);
  };
  peer_port_.start(
      {core_->options.max_connections, kGrpcKeepaliveTimeoutMs, on_accepted, report_problem});
}

inline void GrpcListener::serve_connection(const PeerPort::NewConnection& connection) {
  grpc::experimental::ExternalConnectionAcceptor::NewConnectionParameters parameters;
  parameters.listener_fd = connection.listener_fd;
  parameters.fd = connection.fd;
  if (connection.is_tls && tls_acceptor_) return tls_acceptor_->HandleNewConnection(&parameters);
  if (connection.is_tls) {  // gRPC's answer shows the caller that this node has no TLS
    core_->log_repeated_fault(
        "refused a node: it speaks TLS, but this node has neither a secret nor peer_tls",
        connection.remote_addr);
  }
  if (core_->credentials.get()->allows(AuthMethod::kNone))
    return plaintext_acceptor_->HandleNewConnection(&parameters);
  core_->log_repeated_fault("refused a node: " + std::string(kNoTlsAdvice), connection.remote_addr);
  ::close(connection.fd);
}

inline grpc::Status GrpcListener::authenticate(ServerCall& call) {
  const Caller caller = identify_caller(call.context);
  const auto credentials = core_->credentials.get();
  const Result<AuthMethod> method = credentials->authenticate(caller);
  if (!method) {
    core_->log_repeated_fault("refused a node: " + method.error().text, call.context.peer());
    return {grpc::StatusCode::UNAUTHENTICATED, method.error().text};
  }
  call.auth_method = *method;
  return grpc::Status::OK;
}

inline void GrpcListener::stop() {
  peer_port_.stop();
  if (!core_->server) return;
  core_->server->Shutdown(std::chrono::system_clock::now() +
                          std::chrono::milliseconds(kShutdownTimeoutMs));
  std::unique_lock lock(core_->mutex);
  core_->state_changed.wait(lock, [&] { return !core_->is_accepting_calls; });
}

inline void GrpcListener::dispatch_call(bool ok) {
  std::unique_ptr<ServerCall> server_call = std::move(next_call_);
  if (!ok) return on_accept_loop_ended();
  core_->callback_queue->register_call();
  accept_next_call();
  const grpc::GenericServerContext& context = server_call->context;
  if (const grpc::Status status = authenticate(*server_call); !status.ok())
    return reject_call(std::move(server_call), status);
  peer_port_.mark_authenticated(context.peer());
  if (context.method() == kStreamMethod) {
    start_or_reject_stream(
        std::move(server_call), core_->incoming_streams,
        {accepted_stream_count() + kMaxPendingHandshakes, "too many streams wait for a handshake"});
  } else if (context.method() == kHeartbeatsMethod) {
    start_or_reject_stream(
        std::move(server_call), core_->incoming_heartbeat_streams,
        {accepted_stream_count() + kMaxPendingHandshakes, "too many connections for heartbeats"});
  } else if (context.method() == kCallMethod) {
    start_or_reject_stream(std::move(server_call), core_->incoming_calls,
                           {kMaxIncomingCalls, "too many calls are under way there"});
  } else if (context.method() == kSnapshotMethod) {
    start_or_reject_stream(std::move(server_call), core_->incoming_snapshots,
                           {kMaxIncomingSnapshots, "too many snapshots are being received there"});
  } else {
    reject_call(std::move(server_call), {grpc::StatusCode::UNIMPLEMENTED, ""});
  }
}

template <class Stream>
void GrpcListener::start_or_reject_stream(std::unique_ptr<ServerCall> server_call,
                                          std::map<Stream*, std::shared_ptr<Stream>>& streams,
                                          StreamLimit limit) {
  std::shared_ptr<Stream> stream;
  const char* refusal_reason = nullptr;
  {
    const std::lock_guard lock(core_->mutex);
    if (core_->is_stopping()) {
      refusal_reason = "the node is stopping";
    } else if (streams.size() >= limit.max_streams) {
      refusal_reason = limit.error_text;
    } else {
      stream = std::make_shared<Stream>(core_, std::move(server_call));
      streams.emplace(stream.get(), stream);
      core_->wake_timer_locked();
    }
  }
  if (!stream)
    return reject_call(std::move(server_call), {grpc::StatusCode::UNAVAILABLE, refusal_reason});
  stream->start_read();
}

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_LISTENER_HPP
