// SPDX-License-Identifier: Apache-2.0
// seshat/peer/listener.hpp - accepts gRPC streams, calls and snapshots from other nodes.
//
// Limits:  at most kMaxPendingHandshakes streams may wait for their handshake. A peer has one
//          accepted stream: a newer one replaces the older, whose connection is probably dead.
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
#include "seshat/format/raft_types.hpp"
#include "seshat/format/records.hpp"
#include "seshat/peer/call.hpp"
#include "seshat/peer/credentials.hpp"
#include "seshat/peer/incoming.hpp"
#include "seshat/peer/link.hpp"
#include "seshat/peer/port.hpp"
#include "seshat/peer/reactor.hpp"
#include "seshat/peer/snapshot_receiver.hpp"
#include "seshat/peer/stream.hpp"

namespace seshat::peer_detail {

// ---- A peer's stream to us ----------------------------------------------------------------------

// A stream that a peer has opened to this node. Its states:
//
//   kAwaitingHello ── Hello ──> kAwaitingOwner ── answer() ──> kAccepted or kRefused
//
// A refused stream ends when its reply is sent. Every stream ends with finish(), then on_done().
class Incoming final : public IncomingStream, public std::enable_shared_from_this<Incoming> {
 public:
  Incoming(std::shared_ptr<Core> core, std::unique_ptr<ServerCall> arrival)
      : IncomingStream(std::move(core), std::move(arrival)),
        assembler_(core_->options.limits.max_message_size_bytes) {}

  void tick();
  [[nodiscard]] std::uint64_t token() const { return token_; }
  [[nodiscard]] std::string source_ip() const { return host_port_of(from_).host; }
  // Delivers a frame of the peer's heartbeat connection. Returns false if this stream has ended.
  [[nodiscard]] bool receive_copies(Frame copies) {
    {
      const std::lock_guard lock(mutex_);
      if (state_ != State::kAccepted || ending_) return false;
      copies_received_at_ms_ = core_->now_ms();
    }
    deliver(std::move(copies));
    return true;
  }
  // Returns whether the stream was accepted and is not ending.
  [[nodiscard]] bool is_established() {
    const std::lock_guard lock(mutex_);
    return state_ == State::kAccepted && !ending_;
  }

 private:
  enum class State : std::uint8_t { kAwaitingHello, kAwaitingOwner, kAccepted, kRefused };

  void on_cancelled() override { end("the stream ended", grpc::StatusCode::CANCELLED); }
  void on_read(bool ok) override {
    if (!ok) return on_cancelled();
    if (const std::optional<std::string> fault = receive(in_)) {
      core_->log_fault("ended a stream from a peer: " + *fault, peer_, from_);
      return end(*fault, grpc::StatusCode::INVALID_ARGUMENT);
    }
    if (!claim()) return;
    start();
    release_claim();
  }
  void on_written(bool ok) override;
  void on_done() override;
  // Handles a received frame. Returns an error text if it violates the protocol, or nullopt.
  [[nodiscard]] std::optional<std::string> receive(const grpc::ByteBuffer& in);
  [[nodiscard]] std::optional<std::string> receive_hello(Frame frame);
  void deliver(Frame frame);
  // Acknowledges Frame::sent_bytes to the peer, now or after the current write. If `sent_bytes` is
  // 0, it sends only an earlier acknowledgement that is still pending.
  void confirm(std::uint64_t sent_bytes);
  void note_received() {
    if (const std::uint64_t version = core_->peers_version; version != peers_version_) {
      dialed_ = core_->peer(peer_);
      peers_version_ = version;
    }
    if (!dialed_) return;
    const std::lock_guard lock(dialed_->mutex);
    dialed_->link.note_received();
  }
  // Returns whether this node's outgoing stream has recently confirmed to the peer that the peer's
  // frames arrive. If so, this incoming stream need not send a keepalive.
  [[nodiscard]] bool is_receipt_confirmed() {
    NodeId from;
    {
      const std::lock_guard lock(mutex_);
      from = peer_;
    }
    const std::shared_ptr<Peer> peer = core_->peer(from);
    const std::shared_ptr<Outgoing> ours = peer ? peer->current() : nullptr;
    return ours && ours->has_confirmed_receipt();
  }
  void answer(HelloReply reply);
  void register_accepted();
  // Writes `frame`. The caller must have incremented claims_ and set writing_; on_written() undoes
  // both.
  void send(const Frame& frame) {
    out_ = to_buffer(encoded(frame));
    write(out_);
  }

  FrameAssembler assembler_;  // reassembles large values; used only by read callbacks
  // The state of the outgoing link to the same peer; null if this node does not dial it. It is
  // looked up again when the set of peers changes. Used by read callbacks only.
  std::shared_ptr<Peer> dialed_;
  std::uint64_t peers_version_ = 0;
  // The highest sequence number of a status from the peer. Only read callbacks use it.
  std::uint64_t status_number_ = 0;
  // The random id by which the peer's heartbeat connection refers to this stream.
  const std::uint64_t token_ = system_random() | 1;

  // mutex_ guards the members below.
  State state_ = State::kAwaitingHello;
  NodeId peer_;
  std::uint64_t incarnation_ = 0;
  std::uint64_t copies_received_at_ms_ = 0;
  std::uint64_t to_confirm_bytes_ = 0;  // the Frame::sent_bytes to acknowledge next; 0: none
};

inline void Incoming::tick() {
  const std::uint64_t liveness_ms = core_->options.liveness_timeout_ms;
  const bool is_confirmed = is_receipt_confirmed();
  const char* broken = nullptr;
  {
    const std::lock_guard lock(mutex_);
    const std::uint64_t now_ms = core_->now_ms();
    const bool accepted = state_ == State::kAccepted;
    if (!accepted && now_ms - began_at_ms_ > core_->options.rpc_timeout_ms) {
      broken = "its handshake took too long";
    } else if (accepted && now_ms - received_at_ms_ > core_->max_stall_ms()) {
      broken = "its heartbeats arrive, but its data does not";
    } else if (accepted &&
               now_ms - std::max(received_at_ms_, copies_received_at_ms_) > liveness_ms) {
      broken = "it sent nothing within the liveness timeout";
    } else if (writing_ && now_ms - wrote_at_ms_ > liveness_ms) {
      broken = "a write did not complete within the liveness timeout";
    } else if (!accepted || ending_ || writing_ || is_confirmed ||
               now_ms - wrote_at_ms_ < core_->keepalive_ms) {
      return;
    } else {
      wrote_at_ms_ = now_ms;
      writing_ = true;
      ++claims_;
    }
  }
  broken != nullptr ? cancel(broken) : send({});
}

// Completes a write and sends any pending acknowledgement. A failed write needs no handling,
// because the read fails, too.
inline void Incoming::on_written(bool) {
  {
    const std::lock_guard lock(mutex_);
    writing_ = false;
    if (state_ == State::kRefused) ending_ = true;
  }
  confirm(0);
  release_claim();
}

inline void Incoming::confirm(std::uint64_t sent_bytes) {
  Frame frame;
  {
    const std::lock_guard lock(mutex_);
    to_confirm_bytes_ = std::max(to_confirm_bytes_, sent_bytes);
    if (to_confirm_bytes_ == 0 || ending_ || writing_) return;
    frame.delivered_bytes = std::exchange(to_confirm_bytes_, 0);
    wrote_at_ms_ = core_->now_ms();
    writing_ = true;
    ++claims_;
  }
  send(frame);
}

inline std::optional<std::string> Incoming::receive(const grpc::ByteBuffer& in) {
  State state{};
  {
    const std::lock_guard lock(mutex_);
    received_at_ms_ = core_->now_ms();
    state = state_;
    // Drop the frame if this stream is ending: a newer stream may have delivered later frames.
    if (ending_) return std::nullopt;
  }
  if (state == State::kAwaitingOwner || state == State::kRefused)
    return "a frame before it was accepted";
  if (state == State::kAwaitingHello && in.Length() > kMaxHelloSizeBytes)
    return "a frame before Hello";
  Result<Frame> frame = to_frame(in);
  if (!frame) return frame.error().text;
  if (state == State::kAwaitingHello) return receive_hello(std::move(*frame));
  if (frame->hello || frame->hello_reply) return "a second handshake";
  note_received();
  if (frame->heard && dialed_) {
    if (const std::shared_ptr<Outgoing> ours = dialed_->current()) ours->note_receipt_confirmed();
  }
  if (frame->sent_bytes != 0) confirm(frame->sent_bytes);
  Result<std::optional<Frame>> complete = assembler_.take(std::move(*frame));
  if (!complete) return complete.error().text;
  // A frame with a large value is delivered only when the value's last piece has arrived.
  if (*complete) deliver(**std::move(complete));
  return std::nullopt;
}

inline void Incoming::deliver(Frame frame) {
  if (frame.status_number < status_number_) frame.status.reset();
  status_number_ = std::max(status_number_, frame.status_number);
  core_->drop_misaddressed(peer_, frame);
  if (!has_content(frame)) return;
  core_->notify_owner([&](PeerEvents& events, const Logger&) {
    events.on_frame(peer_, incarnation_, std::move(frame));
  });
}

inline std::optional<std::string> Incoming::receive_hello(Frame frame) {
  const bool only_hello = frame.hello && !frame.hello_reply && frame.messages.empty() &&
                          frame.forwarded.empty() && frame.forwarded_replies.empty();
  if (!only_hello) return "a frame before Hello";
  {
    const std::lock_guard lock(mutex_);
    state_ = State::kAwaitingOwner;
    peer_ = frame.hello->node_id;
    incarnation_ = frame.hello->incarnation;
  }
  // Refuse a Hello that is meant for another node: it would replace its sender's existing stream.
  if (const NodeId to = frame.hello->to; to != NodeId{} && to != core_->options.self) {
    answer({false, "it is meant for node " + std::to_string(to.value), {}});
    return std::nullopt;
  }
  core_->notify_owner([&](PeerEvents& events, const Logger&) {
    events.on_hello(std::move(*frame.hello), [weak = weak_from_this()](HelloReply reply) {
      if (const auto self = weak.lock()) self->answer(std::move(reply));
    });
  });
  return std::nullopt;
}

inline void Incoming::answer(HelloReply reply) {
  {
    const std::lock_guard lock(mutex_);
    if (state_ != State::kAwaitingOwner || ending_) return;
    state_ = reply.accepted ? State::kAccepted : State::kRefused;
    received_at_ms_ = wrote_at_ms_ = core_->now_ms();
    writing_ = true;
    ++claims_;
  }
  if (reply.accepted) register_accepted();
  if (reply.self.node_id == NodeId{}) reply.self = core_->current_hello().value_or(Hello{});
  Frame frame;
  if (reply.accepted) frame.stream_token = token_;
  frame.hello_reply = std::move(reply);
  send(frame);
}

// Registers this stream as the current one from its peer, and ends the previous one. It also dials
// the peer now, because the peer is evidently up. If two processes run on copies of one data
// directory, they keep replacing each other's streams here.
inline void Incoming::register_accepted() {
  std::shared_ptr<Incoming> older;
  {
    const std::lock_guard lock(core_->mutex);
    Incoming*& place = core_->accepted[peer_];
    if (place != nullptr) older = place->shared_from_this();
    place = this;
  }
  if (older) {
    older->end(
        "this node has opened a newer connection. If that repeats, another process uses a copy of "
        "its data directory: stop one of them",
        grpc::StatusCode::ABORTED);
  }
  const std::shared_ptr<Peer> peer = core_->peer(peer_);
  if (!peer) return;
  {
    const std::lock_guard lock(peer->mutex);
    peer->link.dial_at_once();
  }
  core_->wake_timer();
}

inline void Incoming::on_done() {
  bool was_up = false;
  {
    const std::lock_guard lock(core_->mutex);
    const auto place = core_->accepted.find(peer_);
    was_up = place != core_->accepted.end() && place->second == this;
    if (was_up) core_->accepted.erase(place);
  }
  if (was_up) {
    core_->notify_owner([&](PeerEvents& events, const Logger& log) {
      log.debug("a stream from a peer ended", {{"peer", peer_}, {"reason", reason_}});
      events.on_peer_down(peer_, reason_);
    });
  }
  core_->forget(core_->incoming, this);
}

// ---- A peer's heartbeat connection (peer/heartbeats.hpp) ----------------------------------------

class IncomingHeartbeats final : public IncomingStream {
 public:
  IncomingHeartbeats(std::shared_ptr<Core> core, std::unique_ptr<ServerCall> arrival)
      : IncomingStream(std::move(core), std::move(arrival)) {}

  void tick() {
    if (core_->now_ms() - began_at_ms_ > core_->options.rpc_timeout_ms && !stream_with(token_))
      cancel("its stream has ended");
  }

 private:
  [[nodiscard]] std::shared_ptr<Incoming> stream_with(std::uint64_t token) const {
    const std::lock_guard lock(core_->mutex);
    for (const auto& [peer, stream] : core_->accepted) {
      if (stream->token() == token) return stream->shared_from_this();
    }
    return nullptr;
  }
  void on_read(bool ok) override {
    if (!ok) return on_cancelled();
    Result<Frame> frame = to_frame(in_);
    if (frame && token_ == 0) token_ = frame->stream_token;
    const std::shared_ptr<Incoming> stream = frame ? stream_with(token_) : nullptr;
    if (!stream || !stream->receive_copies(*std::move(frame)))
      return end("there is no such stream", grpc::StatusCode::NOT_FOUND);
    if (!claim()) return;
    start();
    release_claim();
  }
  void on_cancelled() override { end("the stream ended", grpc::StatusCode::CANCELLED); }
  void on_done() override { core_->forget(core_->heartbeats, this); }

  std::atomic<std::uint64_t> token_ = 0;
};

// ---- The listener -------------------------------------------------------------------------------

// An incoming call that is rejected immediately.
class RejectedCall final : public AcceptedStream {
 public:
  RejectedCall(std::shared_ptr<CallbackQueue> callbacks, std::unique_ptr<ServerCall> arrival,
               const grpc::Status& why)
      : AcceptedStream(std::move(callbacks), std::move(arrival)) {
    finish(why);
  }

 private:
  void on_done() override { delete this; }
};

class Listener final {
 public:
  explicit Listener(std::shared_ptr<Core> core) : core_(std::move(core)) {}

  // Starts to listen, and creates Core::callbacks. An error says why the address can't be used.
  [[nodiscard]] Result<void> start();
  // Ends all streams and connections, and returns when no new ones can arrive. Callbacks may still
  // run afterwards, but they use only the shared Core, not this Listener.
  void stop();
  [[nodiscard]] int port() const { return port_.number(); }

 private:
  struct StreamLimit {
    std::size_t max_streams;
    const char* error_text;  // the error text when the limit is reached
  };

  void build_server();
  void start_port();
  // Asks gRPC for the next incoming call. Call CallbackQueue::enter() first; the matching leave()
  // happens when the incoming call ends.
  void accept() {
    next_ = std::make_unique<ServerCall>([this](bool ok) { dispatch_call(ok); });
    grpc::ServerCompletionQueue* queue = core_->callbacks->queue();
    service_.RequestCall(&next_->context, &next_->stream, queue, queue, next_->arrived.tag());
  }
  void dispatch_call(bool ok);
  void end_accepting() {
    core_->callbacks->leave();
    const std::lock_guard lock(core_->mutex);
    core_->accepting = false;
    core_->changed.notify_all();
  }
  template <class Stream>
  void take(std::unique_ptr<ServerCall> arrival, std::map<Stream*, std::shared_ptr<Stream>>& kept,
            StreamLimit limit);
  void reject(std::unique_ptr<ServerCall> arrival, const grpc::Status& why) {
    new RejectedCall(core_->callbacks, std::move(arrival), why);  // deletes itself
  }
  [[nodiscard]] std::size_t accepted() const {
    const std::lock_guard lock(core_->mutex);
    return core_->accepted.size();
  }

  const std::shared_ptr<Core> core_;
  grpc::AsyncGenericService service_;
  // The slot for the next incoming call. After start(), only the callback thread uses it.
  std::unique_ptr<ServerCall> next_;
  std::unique_ptr<grpc::experimental::ExternalConnectionAcceptor> acceptor_;
  PeerPort port_;
};

// Initializes gRPC for the lifetime of the process. Otherwise gRPC shuts down when its last object
// is destroyed. That can take 10 s, and the next start would wait for it.
//
// gRPC uses Abseil's mutexes. In a build of Abseil without NDEBUG, such as Debian's, each lock
// updates a global graph to detect deadlocks, under one spin lock. That is slow and only helps
// developers of gRPC, so it is switched off.
inline void initialize_grpc() {
  [[maybe_unused]] static const bool kept = [] {
    absl::SetMutexDeadlockDetectionMode(absl::OnDeadlockCycle::kIgnore);
    grpc_init();
    return true;
  }();
}

inline Result<void> Listener::start() {
  if (Result<void> listens = port_.listen(core_->options.listen_addr); !listens) return listens;
  initialize_grpc();
  collect_grpc_log(core_->options.security);
  build_server();
  if (core_->server == nullptr) {
    core_->callbacks->close();
    core_->callbacks->run();
    return Error{"gRPC gives no reason"};
  }
  core_->accepting = true;
  core_->callbacks->enter();
  accept();
  start_port();
  return {};
}

inline void Listener::build_server() {
  const PeerOptions& options = core_->options;
  grpc::ServerBuilder builder;
  acceptor_ = builder.experimental().AddExternalConnectionAcceptor(
      grpc::ServerBuilder::experimental_type::ExternalConnectionType::FROM_FD,
      server_credentials(core_->security));
  builder.RegisterAsyncGenericService(&service_);
  core_->callbacks = std::make_shared<CallbackQueue>(builder.AddCompletionQueue());
  // gRPC's keepalive closes dead connections. Streams also have a faster liveness check.
  builder.AddChannelArgument(GRPC_ARG_KEEPALIVE_TIME_MS, kKeepaliveTimeMs);
  builder.AddChannelArgument(GRPC_ARG_KEEPALIVE_TIMEOUT_MS, kKeepaliveTimeoutMs);
  builder.AddChannelArgument(GRPC_ARG_HTTP2_MIN_RECV_PING_INTERVAL_WITHOUT_DATA_MS,
                             kKeepaliveTimeMs / 2);
  builder.AddChannelArgument(GRPC_ARG_SERVER_HANDSHAKE_TIMEOUT_MS, kServerHandshakeTimeoutMs);
  for (const auto& [name, value] : kStreamArguments) builder.AddChannelArgument(name, value);
  builder.SetMaxReceiveMessageSize(static_cast<int>(
      std::max(max_frame_size_bytes(options.limits), max_chunk_size_bytes(options.limits))));
  core_->server = builder.BuildAndStart();
}

inline void Listener::start_port() {
  const auto on_accepted = [this](int listener, int connection) {
    grpc::experimental::ExternalConnectionAcceptor::NewConnectionParameters parameters;
    parameters.listener_fd = listener;
    parameters.fd = connection;
    acceptor_->HandleNewConnection(&parameters);
  };
  const auto report = [this](std::string_view what, const std::string& from) {
    core_->log_repeated_fault(what, from);
  };
  port_.start({core_->options.max_connections, kKeepaliveTimeoutMs, on_accepted, report});
}

inline void Listener::stop() {
  port_.stop();
  if (!core_->server) return;
  core_->server->Shutdown(std::chrono::system_clock::now() +
                          std::chrono::milliseconds(kShutdownMs));
  std::unique_lock lock(core_->mutex);
  core_->changed.wait(lock, [&] { return !core_->accepting; });
}

inline void Listener::dispatch_call(bool ok) {
  std::unique_ptr<ServerCall> arrival = std::move(next_);
  if (!ok) return end_accepting();
  core_->callbacks->enter();
  accept();
  const grpc::GenericServerContext& context = arrival->context;
  if (const auto why = why_rejected(context.client_metadata(), *core_->security.get())) {
    core_->log_repeated_fault("refused a node: " + *why, context.peer());
    return reject(std::move(arrival), {grpc::StatusCode::UNAUTHENTICATED, *why});
  }
  port_.trust(context.peer());
  if (context.method() == kMethod) {
    take(std::move(arrival), core_->incoming,
         {accepted() + kMaxPendingHandshakes, "too many streams wait for a handshake"});
  } else if (context.method() == kHeartbeatsMethod) {
    take(std::move(arrival), core_->heartbeats,
         {accepted() + kMaxPendingHandshakes, "too many connections for heartbeats"});
  } else if (context.method() == kCallMethod) {
    take(std::move(arrival), core_->calls, {kMaxCalls, "too many calls are under way there"});
  } else if (context.method() == kSnapshotMethod) {
    take(std::move(arrival), core_->receiving,
         {kMaxIncomingSnapshots, "too many snapshots are being received there"});
  } else {
    reject(std::move(arrival), {grpc::StatusCode::UNIMPLEMENTED, ""});
  }
}

template <class Stream>
void Listener::take(std::unique_ptr<ServerCall> arrival,
                    std::map<Stream*, std::shared_ptr<Stream>>& kept, StreamLimit limit) {
  std::shared_ptr<Stream> stream;
  const char* refusal = nullptr;
  {
    const std::lock_guard lock(core_->mutex);
    if (core_->stopping()) {
      refusal = "the node is stopping";
    } else if (kept.size() >= limit.max_streams) {
      refusal = limit.error_text;
    } else {
      stream = std::make_shared<Stream>(core_, std::move(arrival));
      kept.emplace(stream.get(), stream);
      core_->wake_timer_locked();
    }
  }
  if (!stream) return reject(std::move(arrival), {grpc::StatusCode::UNAVAILABLE, refusal});
  stream->start();
}

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_LISTENER_HPP
