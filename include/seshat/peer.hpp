// SPDX-License-Identifier: Apache-2.0
// seshat/peer.hpp - the channel between nodes: long-lived gRPC streams that carry Raft messages.
//
//   node A                                                                node B
//   send() ─> queue ─ flush() ─> [ A's stream to B ] ── frames ────────> on_frame()
//                                [                 ] <── keepalive
//   on_frame() <──────────────── [ B's stream to A ] <─ flush() ─ queue <─ send()
//
// Each node dials every other node. A stream starts with a handshake: the dialing node sends Hello,
// and the listening node accepts or refuses it (PeerEvents::on_hello). The stream then carries the
// messages of all groups, from the dialing node to the listening node. Messages travel in batches
// called frames: all messages that are queued while one frame is being written go into the next
// frame.
//
// Three things use separate connections: calls, which have one request and one reply
// (peer/call.hpp), snapshots (peer/snapshot_sender.hpp), and extra copies of heartbeats
// (peer/heartbeats.hpp).
//
// Order:    messages of one kind and group arrive in order. They are lost if their queue is full,
//           or if the stream is down or breaks. Only Raft messages without entries can overtake
//           others, or arrive twice.
// Liveness: both ends of a stream send something about twice per liveness timeout. They cancel a
//           stream that is silent for the whole timeout, whatever TCP reports. While the peer's
//           heartbeats keep arriving, a frame may take up to five timeouts.
// Dialing:  attempts are 100 ms to 1 s apart. A peer that connects to this node is dialed at once.
//           One line is logged when a peer comes up, goes down, refuses this node or stays
//           unreachable.
// Security: a shared secret or certificates enable mutual TLS (peer/authentication.hpp).
//           It protects streams, calls and snapshots. Input is untrusted, so a malformed or
//           oversized frame ends its stream. At most one such fault is logged per second. At most
//           16 streams may wait for their handshake, and connections are limited (peer/port.hpp).
// Threads:  any thread may call set_hello, set_security, disconnect, send_encoded_message_now,
//           send_rpc, send_snapshot, stats and port. Only the owner thread may call the other
//           functions. Only start() and the destructor block, and neither may be called from
//           PeerEvents or a `done` callback. flush() encodes frames and may write to sockets, but
//           never waits for them.
// Needs:    the peer/ folder, cluster/replica.hpp (Transport); libgrpc++.
//
//   auto peers = seshat::GrpcNetwork::start({.self = {1}, .listen_addr = "0.0.0.0:7379",
//                                            .peer_addrs = {{{2}, "kv-2:7379"}}}, events, log);
//   if (!peers) return report(peers.error());
//   (*peers)->set_hello(hello);              // dialing begins
//   (*peers)->set_peers(addresses);          // whenever the members change
//   (*peers)->send(group, message);          // queues a message
//   (*peers)->flush();                       // at the end of each event loop iteration
#ifndef SESHAT_PEER_HPP
#define SESHAT_PEER_HPP

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <future>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/base/thread_pool.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/config/open_file_budget.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/snapshot_rows.hpp"
#include "seshat/peer/call.hpp"
#include "seshat/peer/credentials.hpp"
#include "seshat/peer/grpc_log.hpp"
#include "seshat/peer/link.hpp"
#include "seshat/peer/listener.hpp"
#include "seshat/peer/network.hpp"
#include "seshat/peer/snapshot_sender.hpp"
#include "seshat/peer/stream.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// The gRPC implementation of Network: this node's connections to all other nodes.
class GrpcNetwork final : public Network {
 public:
  // Starts to listen. Connects to peers only after set_hello(). `events` must outlive the result.
  // An error says why the address can't be used.
  static Result<std::unique_ptr<GrpcNetwork>> start(PeerOptions options, PeerEvents& events,
                                                    const Logger& log);
  // Delivers the last messages and status, ends all streams, and waits until gRPC has released
  // them. That usually takes tens of milliseconds, or up to 1.5 s if a peer does not respond. Also
  // waits for running snapshot I/O and PeerEvents callbacks. No callback is made afterwards.
  ~GrpcNetwork() override;
  GrpcNetwork(const GrpcNetwork&) = delete;
  GrpcNetwork& operator=(const GrpcNetwork&) = delete;

  // ---- See Network (peer/network.hpp) and its base classes
  void set_hello(Hello hello) override;
  void set_security(PeerSecurity security) override;
  void set_peers(const std::map<NodeId, std::string>& peer_addrs) override;
  // Queues a Raft message. If the queue is full or the stream is down, the message is dropped and
  // counted.
  void send(GroupId group, raft::Message message) override;
  PeerLink::PushResult send_forwarded_message(NodeId to,
                                              ForwardedMessage forwarded_message) override {
    return enqueue_message(to, std::move(forwarded_message));
  }
  PeerLink::PushResult send_encoded_message(NodeId to, EncodedMessage message) override {
    return enqueue_message(to, std::move(message));
  }
  void send_encoded_message_now(NodeId to, EncodedMessage message) override {
    const std::shared_ptr<peer_detail::Peer> peer = core_->find_peer(to);
    if (!peer) return;
    {
      const std::lock_guard lock(peer->mutex);
      peer->link.push(std::move(message));
    }
    if (const auto stream = peer->current_stream()) stream->write_queued_frames();
  }
  [[nodiscard]] std::size_t queued_bytes(NodeId to, EncodedMessageKind kind) const override {
    const auto found = peers_->find(to);
    if (found == peers_->end()) return 0;
    const std::lock_guard lock(found->second->mutex);
    return found->second->link.queued_bytes(kind);
  }
  void send_pubsub_message(NodeId to, PubSubMessage&& pubsub_message) override {
    enqueue_message(to, std::move(pubsub_message));
  }
  void set_node_status(NodeStatus status) override;
  void flush() override {
    for (const auto& [id, peer] : *peers_) {
      if (const auto stream = peer->current_stream()) stream->write_queued_frames();
    }
  }
  void stop_repeating_heartbeats(GroupId group) override {
    for (const auto& [id, peer] : *peers_) {
      const std::lock_guard lock(peer->mutex);
      peer->link.stop_repeating_heartbeat(group);
    }
  }
  void disconnect(NodeId peer, std::string reason) override;
  void send_rpc(const std::string& addr, const CallRequest& request, std::uint64_t timeout_ms,
                std::function<void(Result<CallReply>)> done) override;
  // Starts to send a snapshot to the node at `addr`. The reader is called on a disk thread, and is
  // released soon after the transfer ends. Several transfers may run at once, each with its own
  // reader.
  std::shared_ptr<SnapshotTransfer> send_snapshot(const std::string& addr,
                                                  const SnapshotOffer& offer,
                                                  std::shared_ptr<SnapshotReader> reader,
                                                  SnapshotTransferOptions options,
                                                  std::function<void(Result<Index>)> done) override;
  [[nodiscard]] bool is_connected(NodeId peer) const override;
  [[nodiscard]] std::vector<NodeId> stalled_peers(std::uint64_t timeout_ms) const override {
    std::vector<NodeId> stalled;
    for (const auto& [id, peer] : *peers_) {
      const std::lock_guard lock(peer->mutex);
      if (peer->link.time_without_ack_ms(core_->now_ms()) >= timeout_ms) stalled.push_back(id);
    }
    return stalled;
  }
  [[nodiscard]] std::uint64_t delivered_bytes(NodeId peer) const override {
    const auto found = peers_->find(peer);
    if (found == peers_->end()) return 0;
    const std::lock_guard lock(found->second->mutex);
    return found->second->link.delivered_bytes();
  }

  // ---- For reports
  [[nodiscard]] std::map<NodeId, PeerStats> stats() const;
  // Returns the listening port. If listen_addr had port 0, this is the port that the system chose.
  [[nodiscard]] int port() const { return listener_->port_number(); }

 private:
  PeerLink::PushResult enqueue_message(NodeId to, auto message) {
    const auto found = peers_->find(to);
    if (found == peers_->end()) return PeerLink::PushResult::kDropped;
    const std::lock_guard lock(found->second->mutex);
    return found->second->link.push(std::move(message));
  }

  explicit GrpcNetwork(std::shared_ptr<peer_detail::NetworkCore> core)
      : core_(std::move(core)),
        listener_(std::make_unique<peer_detail::GrpcListener>(core_)),
        peers_(core_->current_peers()) {
    set_peers(core_->options.peer_addrs);
  }
  void mark_removed_and_disconnect(peer_detail::Peer& peer, const std::string& reason) {
    {
      const std::lock_guard lock(peer.mutex);
      peer.is_removed = true;
    }
    if (const auto stream = peer.current_stream()) stream->abort_call(reason);
  }
  void end_incoming_stream(NodeId id, const std::string& reason) {
    std::shared_ptr<peer_detail::IncomingPeerStream> stream;
    {
      const std::lock_guard lock(core_->mutex);
      const auto found = core_->accepted_streams.find(id);
      if (found != core_->accepted_streams.end())
        stream = core_->incoming_streams.at(found->second);
    }
    if (stream) stream->end(reason, grpc::StatusCode::ABORTED);
  }
  // Waits until the peers have read what this node has sent, but not for long. If a stream is
  // canceled instead, gRPC discards what the peer has not yet read.
  void close_outgoing_streams() {
    std::vector<std::shared_ptr<peer_detail::OutgoingPeerStream>> closing;
    for (const auto& [id, peer] : *peers_) {
      if (auto stream = peer->current_stream(); stream && stream->try_close())
        closing.push_back(std::move(stream));
    }
    std::unique_lock lock(core_->mutex);
    const std::chrono::milliseconds timeout(peer_detail::kShutdownTimeoutMs);
    core_->state_changed.wait_for(lock, timeout, [&] {
      return std::ranges::none_of(
          closing, [&](const auto& stream) { return core_->outgoing_rpcs.contains(stream.get()); });
    });
  }
  // Closes the callback queue and joins its thread. If a peer has stopped reading, gRPC can't
  // finish that peer's call, and the thread does not end in time. The thread is then detached. That
  // is safe, because it uses only the NetworkCore, of which it shares ownership.
  void stop_callback_thread() {
    core_->callback_queue->close();
    std::unique_lock lock(core_->mutex);
    const std::chrono::milliseconds timeout(peer_detail::kShutdownTimeoutMs);
    const bool has_callback_thread_ended = core_->state_changed.wait_for(
        lock, timeout, [&] { return core_->has_callback_thread_ended; });
    lock.unlock();
    has_callback_thread_ended ? callback_thread_.join() : callback_thread_.detach();
  }
  // Stops the disk threads. Afterwards, no snapshot reader or writer is called or held.
  void stop_disk_threads() {
    std::shared_ptr<ThreadPool> disk_thread_pool;
    {
      const std::lock_guard lock(core_->mutex);
      disk_thread_pool = std::move(core_->disk_thread_pool);
    }
    if (disk_thread_pool) disk_thread_pool->stop();
  }

  const std::shared_ptr<peer_detail::NetworkCore> core_;
  const std::unique_ptr<peer_detail::GrpcListener> listener_;
  std::thread timer_thread_;
  std::thread callback_thread_;

  // The members below are used only by the thread that calls send() and flush().
  std::shared_ptr<const peer_detail::PeerMap> peers_;  // core_->peers, cached to avoid locking
  std::optional<NodeStatus> last_sent_status_;
};

// =================================================================================================
// Bodies
// =================================================================================================

namespace peer_detail {

// ---- The timer's thread: ticks and dials --------------------------------------------------------

// Returns the IP address that the peer's accepted stream comes from, or "" if there is no stream.
[[nodiscard]] inline std::string peer_source_ip(NetworkCore& core, NodeId peer) {
  const std::lock_guard lock(core.mutex);
  const auto found = core.accepted_streams.find(peer);
  return found == core.accepted_streams.end() ? "" : found->second->source_ip();
}

// Records a failed connection attempt to a peer whose host name has no known IP address.
inline void record_dns_failure(NetworkCore& core, Peer& peer) {
  {
    const std::lock_guard lock(peer.mutex);
    peer.link.on_dial_started(core.now_ms());
    if (!peer.link.on_dial_failed(core.now_ms(), core.options.liveness_timeout_ms)) return;
  }
  core.notify_event_handler([&](PeerEvents&, const Logger& log) {
    log.warn("can't reach peer; still trying",
             {{"peer", peer.id},
              {"addr", peer.addr},
              {"reason", core.address_book->dns_error(peer.addr)}});
  });
}

// Opens an outgoing stream to `peer`, and sends `hello` as the handshake.
inline void dial(NetworkCore& core, const std::shared_ptr<Peer>& peer, const Hello& hello) {
  const IpAddresses candidate_ips =
      core.address_book->candidate_ips(peer->addr, peer_source_ip(core, peer->id));
  if (candidate_ips.empty()) return record_dns_failure(core, *peer);
  std::shared_ptr<OutgoingPeerStream> stream;
  {
    const std::lock_guard lock(peer->mutex);
    if (peer->is_removed) return;
    stream = peer->stream = std::make_shared<OutgoingPeerStream>(core.shared_from_this(), peer);
    peer->link.on_dial_started(core.now_ms());
  }
  if (core.try_register_outgoing_rpc(stream)) return stream->start(hello, candidate_ips);
  const std::lock_guard lock(peer->mutex);
  peer->stream = nullptr;
}

// Returns whether `peer` has no stream and its next connection attempt is due.
[[nodiscard]] inline bool is_dial_due(NetworkCore& core, const Peer& peer) {
  const std::lock_guard lock(peer.mutex);
  return !peer.stream && peer.link.is_dial_due(core.now_ms());
}

// Dials each peer whose next attempt is due. If a peer's address has changed, the old stream must
// end first. That way, the old stream's on_peer_down comes before the new stream's on_peer_up.
inline void dial_due_peers(NetworkCore& core) {
  const std::optional<Hello> hello = core.current_hello();
  if (!hello) return;
  const std::shared_ptr<const PeerMap> peers = core.current_peers();
  for (const auto& [id, peer] : *peers) {
    if (!is_dial_due(core, *peer)) continue;
    bool has_old_stream = false;
    for (const auto& stream : core.list_streams(core.outgoing_rpcs))
      has_old_stream |= stream->is_current_stream_to(id);
    if (!has_old_stream) dial(core, peer, *hello);
  }
}

// Forwards gRPC's log lines to the node's log, and runs the periodic work of all streams, calls and
// snapshot transfers.
inline void tick_all_streams(NetworkCore& core) {
  for (const GrpcLogLine& line : take_grpc_log_lines())
    core.log_repeated_fault(line.text, line.remote_addr);
  // Tick outgoing streams first. If one has just sent a keepalive to a peer, the incoming stream
  // from that peer can skip its own.
  for (const auto& stream : core.list_streams(core.outgoing_rpcs)) stream->tick();
  for (const auto& stream : core.list_streams(core.incoming_streams)) stream->tick();
  for (const auto& stream : core.list_streams(core.incoming_heartbeat_streams)) stream->tick();
  for (const auto& call : core.list_streams(core.incoming_calls)) call->tick();
  for (const auto& transfer : core.list_streams(core.outgoing_snapshots)) transfer->tick();
  for (const auto& stream : core.list_streams(core.incoming_snapshots)) stream->tick();
}

// Returns whether the timer can tick less often. It can if every peer stream is up, and no call or
// snapshot is in progress. Always returns false if the timer must repeat heartbeats.
[[nodiscard]] inline bool can_timer_slow_down(NetworkCore& core) {
  if (core.options.should_repeat_heartbeats) return false;
  {
    const std::lock_guard lock(core.mutex);
    if (!core.incoming_calls.empty()) return false;
    if (!core.outgoing_snapshots.empty() || !core.incoming_snapshots.empty()) return false;
  }
  const std::shared_ptr<const PeerMap> peers = core.current_peers();
  if (!std::ranges::all_of(*peers, [](const auto& id_and_peer) {
        return id_and_peer.second->current_stream() != nullptr;
      }))
    return false;
  const auto is_established = [](const auto& stream) { return stream->is_established(); };
  return std::ranges::all_of(core.list_streams(core.outgoing_rpcs), is_established) &&
         std::ranges::all_of(core.list_streams(core.incoming_streams), is_established);
}

inline void load_security(NetworkCore& core, PeerSecurity security) {
  if (const Result<void> loaded = core.credentials.load(std::move(security)); !loaded)
    core.log_repeated_fault("keeps its old secrets and certificates: " + loaded.error().text, {});
}

// Runs the timer thread, which ticks all streams and dials peers, until GrpcNetwork is destroyed.
inline void run_timer_thread(NetworkCore& core) {
  name_this_thread("peer-timer");
  using SteadyClock = std::chrono::steady_clock;
  auto last_tick_at = SteadyClock::now();
  bool is_idle = false;
  std::unique_lock lock(core.mutex);
  while (!core.is_stopping()) {
    const auto next_tick_at =
        last_tick_at + std::chrono::milliseconds(is_idle
                                                     ? kIdleTimerPeriodTicks * core.tick_interval_ms
                                                     : core.tick_interval_ms);
    core.state_changed.wait_until(lock, next_tick_at,
                                  [&] { return core.should_wake_timer || core.is_stopping(); });
    core.should_wake_timer = false;
    std::optional<PeerSecurity> security = std::exchange(core.security_to_load, std::nullopt);
    lock.unlock();
    if (security) load_security(core, *std::move(security));
    // Read the clock even when idle. Otherwise now_ms() would mistake the long gap between calls
    // for a pause of the process.
    (void)core.now_ms();
    if (const auto now = SteadyClock::now(); now >= next_tick_at) {
      last_tick_at = now;
      if (!core.is_stopping()) tick_all_streams(core);
    }
    if (!core.is_stopping()) dial_due_peers(core);
    is_idle = can_timer_slow_down(core);
    lock.lock();
  }
}

// ---- The callback thread ------------------------------------------------------------------------

inline void run_callback_thread(NetworkCore& core) {
  name_this_thread("seshat-peers");
  core.callback_queue->run([&core] {
    core.notify_event_handler(
        [](PeerEvents& events, const Logger&) { events.on_frame_batch_end(); });
  });
  const std::lock_guard lock(core.mutex);
  core.has_callback_thread_ended = true;
  core.state_changed.notify_all();
}

}  // namespace peer_detail

// ---- GrpcNetwork --------------------------------------------------------------------------------

inline Result<std::unique_ptr<GrpcNetwork>> GrpcNetwork::start(PeerOptions options,
                                                               PeerEvents& events,
                                                               const Logger& log) {
  std::unique_ptr<GrpcNetwork> network(
      new GrpcNetwork(std::make_shared<peer_detail::NetworkCore>(std::move(options), events, log)));
  const Result<void> loaded = network->core_->credentials.load(network->core_->options.security);
  if (!loaded) return loaded.error();
  if (const Result<void> listen_result = network->listener_->start(); !listen_result) {
    return Error{"can't listen on " + network->core_->options.listen_addr +
                 " for peers: " + listen_result.error().text +
                 "; choose another address, or stop the program that uses it"};
  }
  network->callback_thread_ =
      std::thread([core = network->core_] { peer_detail::run_callback_thread(*core); });
  network->core_->disk_thread_pool->start(peer_detail::kDiskThreadCount, "peer-slow");
  network->timer_thread_ =
      std::thread([core = network->core_] { peer_detail::run_timer_thread(*core); });
  return network;
}

inline GrpcNetwork::~GrpcNetwork() {
  core_->stop_event_callbacks();
  for (const auto& transfer : core_->list_streams(core_->outgoing_snapshots)) {
    transfer->fail_transfer("this node is stopping");
  }
  if (timer_thread_.joinable()) timer_thread_.join();
  close_outgoing_streams();
  for (const auto& stream : core_->list_streams(core_->outgoing_rpcs))
    stream->abort_call("stopped");
  for (const auto& stream : core_->list_streams(core_->incoming_streams)) {
    stream->end("the node is stopping", grpc::StatusCode::UNAVAILABLE);
  }
  for (const auto& stream : core_->list_streams(core_->incoming_heartbeat_streams)) {
    stream->end("the node is stopping", grpc::StatusCode::UNAVAILABLE);
  }
  for (const auto& call : core_->list_streams(core_->incoming_calls)) {
    call->end_with_error("the node is stopping", grpc::StatusCode::UNAVAILABLE);
  }
  for (const auto& stream : core_->list_streams(core_->incoming_snapshots)) {
    stream->end("the node is stopping", grpc::StatusCode::UNAVAILABLE);
  }
  stop_disk_threads();
  listener_->stop();
  core_->wait_for_running_callbacks();
  if (callback_thread_.joinable()) stop_callback_thread();
}

inline void GrpcNetwork::set_hello(Hello hello) {
  {
    const std::lock_guard lock(core_->mutex);
    core_->own_hello = std::move(hello);
  }
  core_->wake_timer();
}

inline void GrpcNetwork::set_peers(const std::map<NodeId, std::string>& peer_addrs) {
  auto new_peers = std::make_shared<peer_detail::PeerMap>();
  for (const auto& [id, addr] : peer_addrs) {
    if (id == core_->options.self) continue;
    const auto existing_peer = peers_->find(id);
    std::shared_ptr<peer_detail::Peer>& peer = (*new_peers)[id];
    if (existing_peer != peers_->end() && existing_peer->second->addr == addr) {
      peer = existing_peer->second;
    } else {
      peer = std::make_shared<peer_detail::Peer>(id, addr, core_->options);
      if (last_sent_status_) peer->link.set_node_status(*last_sent_status_);
    }
  }
  const std::shared_ptr<const peer_detail::PeerMap> old_peers = std::exchange(peers_, new_peers);
  {
    const std::lock_guard lock(core_->mutex);
    core_->peers = peers_;
  }
  ++core_->peers_version;
  for (const auto& [id, peer] : *old_peers) {
    const auto peer_in_new_map = new_peers->find(id);
    if (peer_in_new_map == new_peers->end()) {
      mark_removed_and_disconnect(*peer, peer_detail::kPeerRemovedReason);
      end_incoming_stream(id, "it removed this node from its peers");
    } else if (peer_in_new_map->second != peer) {
      mark_removed_and_disconnect(*peer, "its address has changed");
    }
  }
  core_->wake_timer();
}

inline void GrpcNetwork::send(GroupId group, raft::Message message) {
  const auto found = peers_->find(message.to);
  if (found == peers_->end()) return;
  peer_detail::Peer& peer = *found->second;
  PeerLink::PushResult push_result{};
  {
    const std::lock_guard lock(peer.mutex);
    push_result = peer.link.push({group, std::move(message)});
  }
  if (push_result == PeerLink::PushResult::kTooLarge) {
    core_->log_peer_fault("dropped a message that exceeds the size limit", peer.id, "");
  }
}

inline void GrpcNetwork::set_node_status(NodeStatus status) {
  for (const auto& [id, peer] : *peers_) {
    const std::lock_guard lock(peer->mutex);
    peer->link.set_node_status(status);
  }
  last_sent_status_ = std::move(status);
}

inline void GrpcNetwork::disconnect(NodeId id, std::string reason) {
  end_incoming_stream(id, reason);
  const std::shared_ptr<peer_detail::Peer> peer = core_->find_peer(id);
  if (!peer) return;
  if (const auto stream = peer->current_stream()) stream->abort_and_back_off(std::move(reason));
}

inline void GrpcNetwork::send_rpc(const std::string& addr, const CallRequest& request,
                                  std::uint64_t timeout_ms,
                                  std::function<void(Result<CallReply>)> done) {
  const auto call =
      std::make_shared<peer_detail::OutgoingCall>(core_, addr, timeout_ms, std::move(done));
  if (!core_->try_register_outgoing_rpc(call)) return call->abort_call("this node is stopping");
  call->start(request);
}

inline std::shared_ptr<SnapshotTransfer> GrpcNetwork::send_snapshot(
    const std::string& addr, const SnapshotOffer& offer, std::shared_ptr<SnapshotReader> reader,
    SnapshotTransferOptions options, std::function<void(Result<Index>)> done) {
  auto transfer = std::make_shared<peer_detail::OutgoingSnapshotTransfer>(
      core_, addr, offer, std::move(reader), options, std::move(done));
  bool is_stopping = false;
  {
    const std::lock_guard lock(core_->mutex);
    is_stopping = core_->is_stopping();
    if (!is_stopping) core_->outgoing_snapshots.emplace(transfer.get(), transfer);
    core_->wake_timer_locked();
  }
  is_stopping ? transfer->fail_transfer("this node is stopping") : transfer->tick();
  return transfer;
}

inline void GrpcNetwork::set_security(PeerSecurity security) {
  const std::lock_guard lock(core_->mutex);
  core_->security_to_load = std::move(security);
  core_->wake_timer_locked();
}

inline bool GrpcNetwork::is_connected(NodeId id) const {
  const auto found = peers_->find(id);
  if (found == peers_->end()) return false;
  {
    const std::lock_guard lock(found->second->mutex);
    if (!found->second->link.stats().is_up) return false;
  }
  const std::lock_guard lock(core_->mutex);
  return core_->accepted_streams.contains(id);
}

inline std::map<NodeId, PeerStats> GrpcNetwork::stats() const {
  std::map<NodeId, PeerStats> stats_by_peer;
  const std::shared_ptr<const peer_detail::PeerMap> peers = core_->current_peers();
  for (const auto& [id, peer] : *peers) {
    const std::lock_guard lock(peer->mutex);
    stats_by_peer.emplace(id, peer->link.stats());
  }
  return stats_by_peer;
}

// ---- The peer port of a daemon ------------------------------------------------------------------

namespace peer_detail {

inline PeerOptions make_peer_options(const Config& config, const PeerSecurity& security,
                                     const NetworkSettings& settings) {
  // Copying a value above this size takes so long that heartbeats may be late. If such values are
  // allowed, the timer thread repeats the heartbeats.
  constexpr std::size_t kLargeValueBytes = 1 << 20;
  PeerOptions options;
  options.self = settings.self;
  options.listen_addr = config.node.internal_addr;
  options.security = security;
  options.handshake_timeout_ms = config.limits.raft_rpc_timeout_secs * 1000;
  options.limits.max_configured_message_bytes = std::max<std::size_t>(
      options.limits.max_configured_message_bytes, settings.max_operation_size_bytes + (1U << 16));
  options.should_repeat_heartbeats = config.limits.max_value_size_bytes > kLargeValueBytes;
  options.peer_addrs = settings.peer_addrs;
  // Leave a quarter of the file descriptors for outgoing connections.
  options.max_connections = open_file_budget(config).peer_files / 4 * 3;
  return options;
}

}  // namespace peer_detail

inline Result<std::unique_ptr<Network>> open_network(const Config& config,
                                                     const PeerSecurity& security,
                                                     const Logger& logger,
                                                     const NetworkSettings& settings,
                                                     PeerEvents& events) {
  Result<std::unique_ptr<GrpcNetwork>> network = GrpcNetwork::start(
      peer_detail::make_peer_options(config, security, settings), events, logger);
  if (!network) return network.error();
  return std::unique_ptr<Network>(*std::move(network));
}

// ---- Requests from other programs ---------------------------------------------------------------

namespace peer_detail {

// Ignores all events, for a program that makes only outgoing calls.
class NullPeerEvents final : public PeerEvents {
 public:
  void on_hello(Hello, std::function<void(HelloReply)>) override {}
  void on_frame(NodeId, std::uint64_t, Frame) override {}
  void on_peer_up(NodeId, Hello) override {}
  void on_peer_refused(NodeId, HelloReply) override {}
  void on_peer_down(NodeId, std::string) override {}
  void on_rpc(CallRequest, std::function<void(CallReply)>) override {}
  void on_snapshot_offer(SnapshotOffer, std::function<void(SnapshotOfferDecision)>) override {}
  void on_snapshot_received(GroupId, std::shared_ptr<SnapshotWriter>,
                            std::function<void(SnapshotReply)>) override {}
  void on_snapshot_interrupted(GroupId, std::shared_ptr<SnapshotWriter>, std::string) override {}
  void on_snapshot_write_failed(GroupId, std::shared_ptr<SnapshotWriter>, std::string) override {}
};

}  // namespace peer_detail

inline std::vector<Result<CallReply>> call_nodes(const MultiNodeCall& call,
                                                 const PeerSecurity& security) {
  PeerOptions options;
  options.self = call.request.from;
  options.listen_addr = "127.0.0.1:0";  // any free port; nobody connects to it
  options.security = security;
  peer_detail::NullPeerEvents events;
  const Logger silent_logger(LogLevel::kError, LogFormat::kText, [](std::string_view) {});
  const Result<std::unique_ptr<GrpcNetwork>> network =
      GrpcNetwork::start(std::move(options), events, silent_logger);
  if (!network) return {call.addrs.size(), Result<CallReply>(network.error())};
  std::vector<std::future<Result<CallReply>>> reply_futures;
  for (const std::string& addr : call.addrs) {
    const auto promise = std::make_shared<std::promise<Result<CallReply>>>();
    reply_futures.push_back(promise->get_future());
    (*network)->send_rpc(addr, call.request, call.timeout_ms, [promise](Result<CallReply> reply) {
      promise->set_value(std::move(reply));
    });
  }
  std::vector<Result<CallReply>> results;
  results.reserve(reply_futures.size());
  for (std::future<Result<CallReply>>& reply_future : reply_futures)
    results.push_back(reply_future.get());
  return results;
}

}  // namespace seshat

#endif  // SESHAT_PEER_HPP
