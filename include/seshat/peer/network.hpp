// SPDX-License-Identifier: Apache-2.0
// seshat/peer/network.hpp - the connections to other nodes: the interface between node.hpp and
// peer.hpp.
//
//   Node ──> Network ──┬── GrpcNetwork (peer.hpp): gRPC
//                      └── the simulator's network (tests/sim/streams.hpp)
//
// Threads: the event loop only, except for send_encoded_message_now(). Messages from peers are
//          reported to PeerEvents (peer/link.hpp).
// Needs:   cluster/replica.hpp, cluster/snapshot_io.hpp, peer/link.hpp. Not gRPC.
#ifndef SESHAT_PEER_NETWORK_HPP
#define SESHAT_PEER_NETWORK_HPP

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/cluster/replica_io.hpp"
#include "seshat/cluster/snapshot_io.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/config/peer_security.hpp"
#include "seshat/format/records.hpp"
#include "seshat/peer/link.hpp"

namespace seshat {

// The interface through which a node talks to the other nodes.
class Network : public Transport, public SnapshotTransport {
 public:
  // Sets the handshake message for new streams; existing streams stay up. Dialing begins when this
  // function is first called.
  virtual void set_hello(Hello hello) = 0;
  // Sets the certificates and secrets for new streams, calls and snapshots; existing ones stay up.
  // TLS can't be switched on or off.
  virtual void set_security(PeerSecurity security) = 0;
  // Replaces the set of nodes to dial, and their addresses; this node itself is ignored. New peers
  // are dialed at once. The streams to and from removed peers are closed, and on_peer_down is
  // called for each stream that was up. If a peer's address has changed, the new address is dialed
  // once the old stream has ended. That peer's statistics are reset. The set does not restrict
  // which nodes may connect; only on_hello decides that.
  virtual void set_peers(const std::map<NodeId, std::string>& peer_addrs) = 0;

  // Queues a forwarded request or reply; flush() sends it. Returns kDropped if the stream is down
  // or its queue is full, and kTooLarge if the message exceeds the size limit. Queued messages may
  // be lost when on_peer_down is called. Unlike Raft messages, they are not sent again.
  virtual PeerLink::PushResult send_forwarded_message(NodeId to,
                                                      ForwardedMessage forwarded_message) = 0;
  // Queues an encoded message, with the same results as send_forwarded_message(). Messages of one
  // kind keep their order.
  virtual PeerLink::PushResult send_encoded_message(NodeId to, EncodedMessage message) = 0;
  // Sends an encoded message without waiting for flush(). Thread-safe.
  virtual void send_encoded_message_now(NodeId to, EncodedMessage message) {
    send_encoded_message(to, std::move(message));
    flush();
  }
  [[nodiscard]] virtual std::size_t queued_bytes(NodeId to, EncodedMessageKind kind) const = 0;
  // Queues a Pub/Sub message for flush() to send. The message is lost if the stream breaks or the
  // queue is full.
  virtual void send_pubsub_message(NodeId /*to*/, PubSubMessage&& /*pubsub_message*/) {}
  // Sets this node's status. It is sent to all peers with the next flush(), with every keepalive,
  // and on every new stream.
  virtual void set_node_status(NodeStatus status) = 0;
  // Starts to send the queued messages to each peer. If a write to a peer is in progress, that
  // peer's messages are sent after the write.
  virtual void flush() = 0;
  // Stops repeating the heartbeats of `group`. Call it when this node no longer leads the group.
  virtual void stop_repeating_heartbeats(GroupId group) = 0;

  // Ends the streams to and from `peer`; on_peer_down is called for each stream that was up. The
  // peer may reconnect at any time. This node dials the peer after a second, or as soon as the peer
  // reconnects.
  virtual void disconnect(NodeId peer, std::string reason) = 0;
  // Returns whether the streams to and from `peer` are both up.
  [[nodiscard]] virtual bool is_connected(NodeId peer) const = 0;
  // Returns a count that rises while entries or other bulk data reach `peer`, even in the middle of
  // a large entry. It falls to 0 when the stream ends or is idle.
  [[nodiscard]] virtual std::uint64_t delivered_bytes(NodeId peer) const = 0;
  // Returns the connected peers that have acknowledged none of this node's data for `timeout_ms`.
  [[nodiscard]] virtual std::vector<NodeId> stalled_peers(std::uint64_t timeout_ms) const = 0;

  // Sends a request to the node at `addr` over a separate connection. That node need not be a peer.
  // `done` is called exactly once, with the reply or an error. A request that is still unanswered
  // fails soon after `timeout_ms`, or at shutdown. `done` may run on any thread, even before
  // send_rpc() returns, and must not block. After an error, the request may still have been
  // executed.
  virtual void send_rpc(const std::string& addr, const CallRequest& request,
                        std::uint64_t timeout_ms, std::function<void(Result<CallReply>)> done) = 0;
};

// What the network needs to know about the node.
struct NetworkSettings {
  NodeId self;
  std::map<NodeId, std::string> peer_addrs;  // the peers known so far, and their addresses
  std::size_t max_operation_size_bytes{};  // size of the largest operation that a message must hold
};

// Opens the peer port of the daemon. The body is in peer.hpp.
[[nodiscard]] Result<std::unique_ptr<Network>> open_network(const Config& config,
                                                            const PeerSecurity& security,
                                                            const Logger& logger,
                                                            const NetworkSettings& settings,
                                                            PeerEvents& events);

// ---- For a program that is not a node itself ----------------------------------------------------

// The arguments of call_nodes(): one request, and the nodes to send it to.
//
//   call_nodes({.addrs = {"10.0.0.2:7379"}, .request = request}, security)[0]    reply or error
struct MultiNodeCall {
  std::vector<std::string> addrs;
  CallRequest request;
  std::uint64_t timeout_ms = 3000;
};

// Sends a request to the peer ports of other nodes, and blocks until all have answered or timed
// out. Returns one result for each address, in the same order.
[[nodiscard]] std::vector<Result<CallReply>> call_nodes(const MultiNodeCall& call,
                                                        const PeerSecurity& security);

}  // namespace seshat

#endif  // SESHAT_PEER_NETWORK_HPP
