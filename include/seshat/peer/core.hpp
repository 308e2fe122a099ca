// SPDX-License-Identifier: Apache-2.0
// seshat/peer/core.hpp - the state that all streams and calls of a node share.
//
// Streams and calls use gRPC's generic API with the encoding of peer/codec.hpp, and no generated
// code. Each stream or call is an object (peer/reactor.hpp) that gRPC uses until the object's
// on_done() runs. NetworkCore keeps the object alive until then, and outlives all such objects.
//
// Threads: see peer.hpp. Needs: peer/link.hpp, peer/reactor.hpp; libgrpc++.
#ifndef SESHAT_PEER_CORE_HPP
#define SESHAT_PEER_CORE_HPP

#include <grpcpp/server.h>
#include <grpcpp/support/byte_buffer.h>
#include <grpcpp/support/channel_arguments.h>
#include <grpcpp/support/slice.h>
#include <grpcpp/support/status.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <condition_variable>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread_pool.hpp"
#include "seshat/base/timeouts.hpp"
#include "seshat/config/peer_security.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/snapshot_rows.hpp"
#include "seshat/peer/address_book.hpp"
#include "seshat/peer/codec.hpp"
#include "seshat/peer/credentials.hpp"
#include "seshat/peer/link.hpp"
#include "seshat/peer/reactor.hpp"
#include "seshat/raft.hpp"

namespace seshat::peer_detail {

inline constexpr const char* kStreamMethod = "/seshat.Peer/Stream";
inline constexpr const char* kCallMethod = "/seshat.Peer/Call";
inline constexpr const char* kSnapshotMethod = "/seshat.Peer/Snapshot";
inline constexpr const char* kHeartbeatsMethod = "/seshat.Peer/Heartbeats";
inline constexpr std::size_t kMaxHelloSizeBytes = 16 * 1024;
// The maximum number of incoming streams that have not finished their handshake.
inline constexpr std::size_t kMaxPendingHandshakes = 16;
inline constexpr std::size_t kMaxIncomingCalls = 16;  // calls served at the same time
inline constexpr std::size_t kMaxCallRequestSizeBytes = 16 * 1024;
// The size limit of a call's messages. The limit is large because a reply may contain the
// membership record.
inline constexpr std::size_t kMaxCallMessageBytes = 1 << 20;
inline constexpr std::size_t kMaxIncomingSnapshots = 8;
inline constexpr std::size_t kDiskThreadCount = 2;
inline constexpr int kConnectTimeoutMs = 1500;  // for three round trips: TCP, TLS and HTTP/2
inline constexpr int kServerHandshakeTimeoutMs = 10'000;  // gRPC's default is 2 minutes
inline constexpr int kGrpcKeepaliveIntervalMs = 10'000;
inline constexpr int kGrpcKeepaliveTimeoutMs = 5000;
inline constexpr std::uint64_t kShutdownTimeoutMs = 500;
// How many ticks the timer thread sleeps while the network is idle.
inline constexpr std::uint64_t kIdleTimerPeriodTicks = 8;

// ---- Frames in gRPC's buffers -------------------------------------------------------------------

// Wraps `bytes` in a gRPC buffer without copying. gRPC frees the string after its last use.
inline grpc::ByteBuffer to_grpc_buffer(std::string bytes) {
  auto* heap_string = new std::string(std::move(bytes));
  const auto delete_string = [](void* string_pointer) {
    delete static_cast<std::string*>(string_pointer);
  };
  const grpc::Slice slice(heap_string->data(), heap_string->size(), delete_string, heap_string);
  return {&slice, 1};
}

template <class Message>
std::string encode_message(const Message& message, std::size_t size_hint_bytes = 0) {
  std::string bytes;
  bytes.reserve(size_hint_bytes);
  codec::encode(message, bytes);
  return bytes;
}

// Calls `decode` with the bytes in `buffer` and returns the result. The result must not point into
// those bytes.
template <class Decode>
auto decode_buffer(const grpc::ByteBuffer& buffer, Decode decode) -> decltype(decode("")) {
  grpc::Slice slice;
  if (!buffer.TrySingleSlice(&slice).ok() && !buffer.DumpToSingleSlice(&slice).ok()) {
    return Error{"a message can't be read from its buffer"};
  }
  return decode({reinterpret_cast<const char*>(slice.begin()), slice.size()});
}

inline Result<Frame> frame_from_buffer(const grpc::ByteBuffer& buffer) {
  return decode_buffer(buffer, codec::decode_frame);
}

inline std::size_t max_frame_size_bytes(const PeerQueueLimits& limits) {
  const std::size_t size_bytes = limits.max_message_size_bytes + limits.target_frame_size_bytes;
  return std::min<std::size_t>(size_bytes, std::numeric_limits<int>::max());
}

// Returns the size limit of a snapshot chunk. A chunk may contain a row as large as a log entry.
inline std::size_t max_snapshot_chunk_bytes(const PeerQueueLimits& limits) {
  const std::size_t size_bytes = limits.max_message_size_bytes + kSnapshotChunkSizeBytes;
  return std::min<std::size_t>(size_bytes, std::numeric_limits<int>::max());
}

// ---- What the streams share ---------------------------------------------------------------------

class IncomingPeerStream;
class IncomingCall;
class IncomingHeartbeatStream;
class IncomingSnapshotStream;
class OutgoingPeerStream;
class OutgoingSnapshotTransfer;

// An outgoing stream or call. It stays alive for as long as gRPC may use it.
class OutgoingRpc {
 public:
  virtual ~OutgoingRpc() = default;
  virtual void tick() = 0;
  // Cancels the stream or call. Thread-safe. Only the first reason is kept.
  virtual void abort_call(std::string reason) = 0;
  // Returns whether the stream is up. The timer thread may tick less often while all streams are
  // up.
  [[nodiscard]] virtual bool is_established() const { return false; }
  // Returns whether this is a stream to `peer` that has not yet been reported as closed. Such a
  // stream prevents a new dial to `peer`.
  [[nodiscard]] virtual bool is_current_stream_to(NodeId /*peer*/) const { return false; }
};

// The state of the outgoing connection to one peer. If the address changes, a new Peer is created.
struct Peer {
  Peer(NodeId peer_id, std::string address, const PeerOptions& options)
      : id(peer_id),
        addr(std::move(address)),
        link(options.limits, options.self.value << 32 ^ peer_id.value) {}

  const NodeId id;
  const std::string addr;
  mutable std::mutex mutex;  // guards everything below, and the state of `stream`
  PeerLink link;
  std::shared_ptr<OutgoingPeerStream> stream;  // null unless connecting or connected
  bool is_removed = false;  // the peer was removed or replaced, and is never dialed again

  [[nodiscard]] std::shared_ptr<OutgoingPeerStream> current_stream() const {
    const std::lock_guard lock(mutex);
    return stream;
  }
};

// Records which stream uses a SnapshotWriter.
struct SnapshotWriterClaim {
  std::weak_ptr<IncomingSnapshotStream> owning_stream;
  bool is_writer_closed = false;  // the writer has finished or failed, and can't be used again
};

// How a node has authenticated its latest handshake or join request.
struct RecentCaller {
  // A node that is refused, or wants to join, calls again within this time.
  static constexpr std::uint64_t kLifetimeMs = 3000;

  AuthMethod method;
  std::string addr;  // the address that the node advertises
  std::uint64_t called_at_ms;
};

using PeerMap = std::map<NodeId, std::shared_ptr<Peer>>;

// The state that all streams and calls share. This object can outlive the GrpcNetwork. It stays
// alive while gRPC holds a call, or while the node holds an `answer` callback of PeerEvents.
struct NetworkCore : std::enable_shared_from_this<NetworkCore> {
  NetworkCore(PeerOptions peer_options, PeerEvents& events, const Logger& logger);

  const PeerOptions options;  // as at startup; the next member is current
  ReloadablePeerCredentials credentials;
  ServerCertificates server_certificates{credentials};
  const std::shared_ptr<AddressBook> address_book = std::make_shared<AddressBook>();
  const std::uint64_t tick_interval_ms;
  // The idle time after which a stream sends a keepalive: just under half the liveness timeout.
  const std::uint64_t keepalive_interval_ms;
  // A counter that grows whenever `peers` is replaced, so that streams know when to look up their
  // Peer again.
  std::atomic<std::uint64_t> peers_version = 1;
  // The gRPC completion queue, created by GrpcListener. The queue outlives the GrpcNetwork if
  // gRPC can't release a call.
  std::shared_ptr<CallbackQueue> callback_queue;
  // Incoming calls use the gRPC server until they end. The server must be destroyed before the
  // completion queue.
  std::unique_ptr<grpc::Server> server;

  // Guards everything below. It is never held together with the mutex of a peer or a stream.
  std::mutex mutex;
  std::condition_variable state_changed;
  bool should_wake_timer = false;   // the timer thread must wake up, to dial or to tick more often
  bool is_accepting_calls = false;  // true while the listener accepts gRPC calls
  bool has_callback_thread_ended = false;
  std::optional<Hello> own_hello;
  std::shared_ptr<const PeerMap> peers;  // the peers to dial; the map is replaced, never modified
  // These maps keep streams and calls alive until gRPC has released them.
  std::map<OutgoingRpc*, std::shared_ptr<OutgoingRpc>> outgoing_rpcs;
  std::map<IncomingPeerStream*, std::shared_ptr<IncomingPeerStream>> incoming_streams;
  std::map<IncomingHeartbeatStream*, std::shared_ptr<IncomingHeartbeatStream>>
      incoming_heartbeat_streams;
  std::map<IncomingCall*, std::shared_ptr<IncomingCall>> incoming_calls;
  std::map<OutgoingSnapshotTransfer*, std::shared_ptr<OutgoingSnapshotTransfer>> outgoing_snapshots;
  std::map<IncomingSnapshotStream*, std::shared_ptr<IncomingSnapshotStream>> incoming_snapshots;
  std::map<std::weak_ptr<SnapshotWriter>, SnapshotWriterClaim, std::owner_less<>>
      snapshot_writer_claims;
  std::shared_ptr<ThreadPool> disk_thread_pool;  // threads for disk I/O; null after shutdown
  std::map<NodeId, IncomingPeerStream*> accepted_streams;  // each peer's newest stream
  // An entry counts for RecentCaller::kLifetimeMs, and while the node has an accepted stream.
  std::map<NodeId, RecentCaller> recent_callers;
  std::optional<PeerSecurity> security_to_load;  // for the timer thread, because loading is slow
  // When a fault was last logged. Further faults within a second are only counted.
  std::optional<std::uint64_t> fault_logged_at_ms;
  // How many faults were not logged since `fault_logged_at_ms`.
  std::uint64_t suppressed_fault_count = 0;
  std::map<std::string, std::uint64_t> repeated_fault_logged_at_ms;

  [[nodiscard]] std::shared_ptr<const PeerMap> current_peers() {
    const std::lock_guard lock(mutex);
    return peers;
  }
  // Returns the peer with this id, or null if there is none.
  [[nodiscard]] std::shared_ptr<Peer> find_peer(NodeId id) {
    const std::shared_ptr<const PeerMap> peer_map = current_peers();
    const auto found = peer_map->find(id);
    return found == peer_map->end() ? nullptr : found->second;
  }
  // Returns this node's handshake message, or nullopt if none has been set yet.
  [[nodiscard]] std::optional<Hello> current_hello() {
    const std::lock_guard lock(mutex);
    return own_hello;
  }
  // Records how the sender of `hello` has authenticated.
  void record_caller(const Hello& hello, AuthMethod method) {
    const std::lock_guard lock(mutex);
    forget_silent_callers();
    recent_callers[hello.node_id] = {method, hello.addr, now_ms()};
  }
  // Returns the method with which the node at `addr` calls this node, if `own` still allows it.
  // Otherwise returns the preferred method (peer/authentication.hpp).
  [[nodiscard]] AuthMethod auth_method_for(const std::string& addr, const PeerCredentials& own) {
    const std::lock_guard lock(mutex);
    forget_silent_callers();
    for (const auto& [id, caller] : recent_callers) {
      const bool is_at_addr =
          caller.addr == addr || (peers->contains(id) && peers->at(id)->addr == addr);
      if (is_at_addr && own.allows(caller.method)) return caller.method;
    }
    return own.preferred_method();
  }
  // Returns the monotonic time, excluding pauses of the process. Any thread may call this function,
  // even while holding a lock. Times that are read under the same lock never decrease.
  [[nodiscard]] std::uint64_t now_ms() { return clock_.now_ms(); }
  void wake_timer() {
    const std::lock_guard lock(mutex);
    wake_timer_locked();
  }
  // Wakes the timer thread. The caller holds `mutex`.
  void wake_timer_locked() {
    should_wake_timer = true;
    state_changed.notify_all();
  }
  // Keeps an outgoing stream or call alive until unregister_stream(). Returns false during
  // shutdown.
  [[nodiscard]] bool try_register_outgoing_rpc(const std::shared_ptr<OutgoingRpc>& rpc);
  // Erases a finished stream from its map. This may destroy the stream, so call this function only
  // after gRPC has released the stream.
  template <class Stream>
  void unregister_stream(std::map<Stream*, std::shared_ptr<Stream>>& streams, Stream* ended_stream);
  // Runs `work` on a thread that may block on the disk. Returns false during shutdown.
  [[nodiscard]] bool try_post_disk_work(ThreadPool::Work work) {
    const std::lock_guard lock(mutex);
    if (!disk_thread_pool) return false;
    disk_thread_pool->post(std::move(work));
    return true;
  }
  // Releases `object` on a disk thread, because the object's destructor may block.
  void destroy_on_disk_thread(std::shared_ptr<void> object) {
    static_cast<void>(try_post_disk_work([object_to_destroy = std::move(object)] {}));
  }
  // Returns the timeout for a stream that delivers no data, although the peer still sends
  // heartbeats.
  [[nodiscard]] std::uint64_t stream_stall_timeout_ms() const {
    return 5 * options.liveness_timeout_ms;
  }
  // Returns how long a snapshot's sender may be silent: the liveness timeout, plus the time to send
  // a value of maximum size at 4 MB/s.
  [[nodiscard]] std::uint64_t snapshot_chunk_timeout_ms() const {
    return options.liveness_timeout_ms + options.limits.max_configured_message_bytes / 4096;
  }
  // Logs a fault of another node, at most one line a second.
  void log_peer_fault(std::string_view fault_text, NodeId peer, std::string_view remote_addr);
  // Logs a fault that recurs until an operator acts. Each combination of fault and host is logged
  // at most once a minute.
  void log_repeated_fault(std::string_view fault_text, const std::string& remote_addr);
  // Removes the Raft messages that name the wrong sender or receiver. `from` is the peer that sent
  // the frame.
  void drop_misaddressed_messages(NodeId from, Frame& frame) {
    const std::size_t dropped_count =
        std::erase_if(frame.messages, [&](const PeerMessage& message) {
          return message.message.from != from || message.message.to != options.self;
        });
    if (dropped_count != 0)
      log_peer_fault("dropped messages that are not this peer's to us", from, "");
  }

  // Returns the streams in `streams`, which is a map such as `outgoing_rpcs`. Locks `mutex` to copy
  // them.
  template <class Stream>
  std::vector<std::shared_ptr<Stream>> list_streams(
      const std::map<Stream*, std::shared_ptr<Stream>>& streams);
  // Calls `notify` with the PeerEvents handler and the logger. Does nothing during shutdown.
  template <class Notify>
  void notify_event_handler(Notify notify);
  // Calls work(), which reports the result of a call or snapshot transfer. Unlike
  // notify_event_handler(), this function also works during shutdown. Shutdown waits until work()
  // returns.
  template <class Work>
  void run_completion_callback(Work work);
  [[nodiscard]] bool is_stopping() const { return is_stopping_; }
  // Begins the shutdown: disables notify_event_handler(), and waits for the callbacks that are
  // running.
  void stop_event_callbacks();
  // Waits until no notify_event_handler() or run_completion_callback() is running. Call
  // stop_event_callbacks() first.
  void wait_for_running_callbacks() {
    std::unique_lock lock(mutex);
    state_changed.wait(lock, [&] { return running_callback_count_ == 0; });
  }

 private:
  // The caller holds `mutex`.
  void forget_silent_callers() {
    std::erase_if(recent_callers, [this](const auto& entry) {
      return !accepted_streams.contains(entry.first) &&
             now_ms() - entry.second.called_at_ms > RecentCaller::kLifetimeMs;
    });
  }
  // Records that a PeerEvents callback has returned. During shutdown, the last callback wakes the
  // waiting thread.
  void on_callback_returned() {
    if (--running_callback_count_ > 0 || !is_stopping_) return;
    const std::lock_guard lock(mutex);
    state_changed.notify_all();
  }

  PauseIgnoringClock clock_;
  PeerEvents& event_handler_;
  const Logger logger_;
  std::atomic<bool> is_stopping_ = false;
  // The number of notify_event_handler() and run_completion_callback() calls in progress. Shutdown
  // waits for them.
  std::atomic<int> running_callback_count_ = 0;
};

template <class Stream>
std::vector<std::shared_ptr<Stream>> NetworkCore::list_streams(
    const std::map<Stream*, std::shared_ptr<Stream>>& streams) {
  std::vector<std::shared_ptr<Stream>> stream_list;
  const std::lock_guard lock(mutex);
  stream_list.reserve(streams.size());
  for (const auto& [key, stream] : streams) stream_list.push_back(stream);
  return stream_list;
}

template <class Notify>
void NetworkCore::notify_event_handler(Notify notify) {
  ++running_callback_count_;
  if (!is_stopping_) notify(event_handler_, logger_);
  on_callback_returned();
}

template <class Work>
void NetworkCore::run_completion_callback(Work work) {
  ++running_callback_count_;
  work();
  on_callback_returned();
}

inline NetworkCore::NetworkCore(PeerOptions peer_options, PeerEvents& events, const Logger& logger)
    : options(std::move(peer_options)),
      tick_interval_ms(std::clamp<std::uint64_t>(options.liveness_timeout_ms / 30, 5, 100)),
      keepalive_interval_ms(options.liveness_timeout_ms / 2 - tick_interval_ms),
      peers(std::make_shared<const PeerMap>()),
      disk_thread_pool(std::make_shared<ThreadPool>()),
      clock_(kIdleTimerPeriodTicks * tick_interval_ms),
      event_handler_(events),
      logger_(logger) {}

inline bool NetworkCore::try_register_outgoing_rpc(const std::shared_ptr<OutgoingRpc>& rpc) {
  const std::lock_guard lock(mutex);
  if (is_stopping()) return false;
  outgoing_rpcs.emplace(rpc.get(), rpc);
  wake_timer_locked();
  return true;
}

template <class Stream>
void NetworkCore::unregister_stream(std::map<Stream*, std::shared_ptr<Stream>>& streams,
                                    Stream* ended_stream) {
  // Keep this NetworkCore alive, because the erased stream may hold the last reference to it.
  const std::shared_ptr<NetworkCore> self = shared_from_this();
  std::shared_ptr<Stream> stream_to_destroy;
  const std::lock_guard lock(mutex);
  const auto found = streams.find(ended_stream);
  stream_to_destroy = std::move(found->second);
  streams.erase(found);
  wake_timer_locked();
}

inline void NetworkCore::stop_event_callbacks() {
  {
    const std::lock_guard lock(mutex);
    is_stopping_ = true;
    state_changed.notify_all();
  }
  wait_for_running_callbacks();
}

inline void NetworkCore::log_peer_fault(std::string_view fault_text, NodeId peer,
                                        std::string_view remote_addr) {
  std::uint64_t suppressed_count = 0;
  {
    const std::lock_guard lock(mutex);
    const std::uint64_t time_ms = now_ms();
    if (fault_logged_at_ms && time_ms < *fault_logged_at_ms + 1000) {
      ++suppressed_fault_count;
      return;
    }
    fault_logged_at_ms = time_ms;
    suppressed_count = std::exchange(suppressed_fault_count, 0);
  }
  notify_event_handler([&](PeerEvents&, const Logger& log) {
    log.warn(fault_text, {{"peer", peer}, {"from", remote_addr}, {"withheld", suppressed_count}});
  });
}

inline void NetworkCore::log_repeated_fault(std::string_view fault_text,
                                            const std::string& remote_addr) {
  constexpr std::uint64_t kMinLogIntervalMs = 60'000;
  constexpr std::size_t kMaxRememberedFaults = 64;
  const std::string host = remote_addr.substr(0, remote_addr.rfind(':'));  // without the port
  {
    const std::lock_guard lock(mutex);
    const std::uint64_t time_ms = now_ms();
    std::erase_if(repeated_fault_logged_at_ms, [&](const auto& logged_fault) {
      return time_ms >= logged_fault.second + kMinLogIntervalMs;
    });
    if (repeated_fault_logged_at_ms.size() >= kMaxRememberedFaults) return;
    if (!repeated_fault_logged_at_ms.emplace(host + " " + std::string(fault_text), time_ms).second)
      return;
  }
  notify_event_handler([&](PeerEvents&, const Logger& log) {
    remote_addr.empty() ? log.warn(fault_text) : log.warn(fault_text, {{"from", remote_addr}});
  });
}

// ---- Connections --------------------------------------------------------------------------------

// The gRPC settings for both ends of a connection. They turn off work that gRPC does for each
// message by default: pings to estimate the bandwidth, compression checks and statistics. Our few
// streams have fixed limits and need none of that.
inline constexpr std::array<std::pair<const char*, int>, 6> kCommonChannelArguments{{
    {GRPC_ARG_HTTP2_BDP_PROBE, 0},
    {GRPC_ARG_HTTP2_STREAM_LOOKAHEAD_BYTES, 4 << 20},
    {GRPC_ARG_HTTP2_MAX_FRAME_SIZE, 1 << 20},
    {GRPC_ARG_ENABLE_PER_MESSAGE_COMPRESSION, 0},
    {GRPC_ARG_ENABLE_PER_MESSAGE_DECOMPRESSION, 0},
    {GRPC_ARG_ENABLE_CHANNELZ, 0},
}};

inline grpc::ChannelArguments make_channel_arguments(std::size_t max_receive_size_bytes,
                                                     std::size_t max_send_size_bytes) {
  grpc::ChannelArguments arguments;
  arguments.SetInt(GRPC_ARG_USE_LOCAL_SUBCHANNEL_POOL, 1);  // never reuse a connection
  arguments.SetInt(GRPC_ARG_ENABLE_HTTP_PROXY, 0);          // peers are never behind a proxy
  arguments.SetInt(GRPC_ARG_ENABLE_RETRIES, 0);
  arguments.SetInt(GRPC_ARG_SERVICE_CONFIG_DISABLE_RESOLUTION, 1);
  // gRPC also uses the minimum backoff as its connect timeout, which is 20 s by default.
  arguments.SetInt(GRPC_ARG_MIN_RECONNECT_BACKOFF_MS, kConnectTimeoutMs);
  arguments.SetInt(GRPC_ARG_INITIAL_RECONNECT_BACKOFF_MS, PeerLink::kMinDialDelayMs);
  arguments.SetInt(GRPC_ARG_MAX_RECONNECT_BACKOFF_MS, PeerLink::kMaxDialDelayMs);
  // Keepalive closes connections that no longer accept data (with TCP_USER_TIMEOUT if available).
  arguments.SetInt(GRPC_ARG_KEEPALIVE_TIME_MS, kGrpcKeepaliveIntervalMs);
  arguments.SetInt(GRPC_ARG_KEEPALIVE_TIMEOUT_MS, kGrpcKeepaliveTimeoutMs);
  for (const auto& [name, value] : kCommonChannelArguments) arguments.SetInt(name, value);
  arguments.SetMaxReceiveMessageSize(static_cast<int>(max_receive_size_bytes));
  arguments.SetMaxSendMessageSize(static_cast<int>(max_send_size_bytes));
  return arguments;
}

// Opens a gRPC channel to the node at `addr`, and adds this node's credentials to `client_context`.
// The channel tries `candidate_ips` in order. If there are none, gRPC resolves the host name.
[[nodiscard]] inline std::shared_ptr<grpc::Channel> open_peer_channel(
    NetworkCore& core, const std::string& addr, const IpAddresses& candidate_ips,
    grpc::ClientContext& client_context, const grpc::ChannelArguments& arguments) {
  const auto credentials = core.credentials.get();
  const AuthMethod method = core.auth_method_for(addr, *credentials);
  add_call_metadata(client_context, *credentials, method);
  const std::optional<HostPort> host_port = split_host_port(addr);
  if (!host_port || candidate_ips.empty() || candidate_ips == IpAddresses{host_port->host})
    return open_channel(addr, {}, *credentials, method, arguments);
  const bool are_all_ipv4 = std::ranges::all_of(candidate_ips, config::detail::is_ipv4);
  std::string grpc_target_uri = are_all_ipv4 ? "ipv4:" : "ipv6:";
  for (const std::string& ip : candidate_ips) {
    const bool needs_ipv6_mapping = !are_all_ipv4 && config::detail::is_ipv4(ip);
    grpc_target_uri +=
        join_host_port(needs_ipv6_mapping ? "::ffff:" + ip : ip, host_port->port) + ",";
  }
  grpc_target_uri.pop_back();
  // Verify the certificate against the host name, not the IP address.
  return open_channel(grpc_target_uri, host_port->host, *credentials, method, arguments);
}

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_CORE_HPP
