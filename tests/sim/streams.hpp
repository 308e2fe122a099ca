// The channel of one process to its peers: seshat::Network over simulated packets.
//
//   dial ── Hello ──> on_hello ── HelloReply ──> on_peer_up: messages go that way
//   call ── CallRequest ──> on_rpc ── CallReply ──> done
//   send_snapshot: transfers.hpp
//
// As in peer.hpp, each node dials every other node. A stream ends when the other node closes it, when
// the connection breaks, or after three seconds of silence.
//
// On links with a limited rate, Raft's messages pass a real PeerLink. Its frames wait for each other,
// as in TCP, and its copies of heartbeats do not.
#ifndef SESHAT_TESTS_SIM_STREAMS_HPP
#define SESHAT_TESTS_SIM_STREAMS_HPP

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/node/environment.hpp"
#include "seshat/peer/network.hpp"
#include "sim/disk.hpp"
#include "sim/machine.hpp"
#include "sim/network.hpp"
#include "sim/transfers.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

// The process of a copy (clone.hpp) has this number of lives.
inline constexpr std::uint64_t kCloneLife = 100'000;
// Returns the number after which a process counts its streams and calls.
constexpr std::uint64_t first_number(NodeId node, std::uint64_t life) {
  return (life * 16 + node.value) * 10'000'000;
}

// For the checks.
class NetworkObserver {
 public:
  // These messages are about to be sent.
  virtual void sending(const std::vector<PeerMessage>& messages) = 0;
  // The node will handle this frame in its next iteration.
  virtual void arrived(NodeId from, std::uint64_t incarnation, const Frame& frame) = 0;
  virtual void begins_transfer(const SnapshotOffer& offer) = 0;
  virtual void ended_transfer(const SnapshotOffer& offer) = 0;

 protected:
  ~NetworkObserver() = default;
};

class SimulatedNetwork final : public Network {
 public:
  struct Environment {
    World& world;
    const Scenario& scenario;
    PacketNetwork& packets;
    const MachineClock& clock;
    LifePtr life;
    NetworkObserver& observer;
  };
  // `life_number`: how many processes this machine has had.
  SimulatedNetwork(Environment environment, Random random, std::uint64_t life_number,
                   const NetworkSettings& settings, PeerEvents& events);

  // ---- Network
  void set_hello(Hello hello) override;
  void set_security(PeerSecurity /*security*/) override {}
  void set_peers(const std::map<NodeId, std::string>& dial) override;
  void send(GroupId group, raft::Message message) override;
  PeerLink::PushResult send_forwarded_message(NodeId to, ForwardedMessage forwarded) override;
  PeerLink::PushResult send_encoded_message(NodeId to, EncodedMessage message) override {
    Peer& peer = peers_[to];
    if (peer.out == 0) return PeerLink::PushResult::kDropped;
    peer.has_forwarded = true;
    peer.forwarded.encoded.push_back(std::move(message));
    return PeerLink::PushResult::kQueued;
  }
  [[nodiscard]] std::size_t queued_bytes(NodeId, EncodedMessageKind) const override { return 0; }
  void set_node_status(NodeStatus status) override;
  void flush() override;
  void stop_repeating_heartbeats(GroupId /*group*/) override {}
  void disconnect(NodeId peer, std::string reason) override;
  [[nodiscard]] bool is_connected(NodeId peer) const override;
  [[nodiscard]] std::uint64_t delivered_bytes(NodeId id) const override {
    const auto peer = peers_.find(id);
    return peer != peers_.end() && peer->second.link ? peer->second.link->delivered_bytes() : 0;
  }
  [[nodiscard]] std::vector<NodeId> stalled_peers(std::uint64_t timeout_ms) const override {
    std::vector<NodeId> stalled;
    for (const auto& [id, peer] : peers_) {
      if (peer.link && peer.link->time_without_ack_ms(now_ms()) >= timeout_ms)
        stalled.push_back(id);
    }
    return stalled;
  }
  void send_rpc(const std::string& addr, const CallRequest& request, std::uint64_t timeout_ms,
                std::function<void(Result<CallReply>)> done) override;
  std::shared_ptr<SnapshotTransfer> send_snapshot(const std::string& addr,
                                                  const SnapshotOffer& offer,
                                                  std::shared_ptr<SnapshotReader> reader,
                                                  SnapshotTransferOptions options,
                                                  std::function<void(Result<Index>)> done) override;

  // ---- from PacketNetwork
  void deliver(Packet packet);
  void connection_broke(const Packet& packet);
  // All connections with `peer` have broken.
  void break_off(NodeId peer, const std::string& reason);

 private:
  static constexpr std::uint64_t kTickUs = 100 * kMillisecond;
  static constexpr std::uint64_t kDialMinMs = 100;
  static constexpr std::uint64_t kDialMaxMs = 1000;
  static constexpr std::uint64_t kLivenessMs = 3000;
  static constexpr std::uint64_t kSignOfLifeMs = 1000;
  static constexpr std::uint64_t kMaxCallMs = 10'000;

  struct Peer {
    bool is_dialed = false;
    // The stream from this node to the peer; 0: none
    std::uint64_t dialing = 0;
    std::uint64_t out = 0;
    std::uint64_t dial_at_ms = 0;
    std::uint64_t dial_delay_ms = kDialMinMs;
    std::uint64_t answer_due_ms =
        0;  // over a long link, the next attempt must not replace this one
    // The stream from the peer to this node
    std::uint64_t asking = 0;        // the newest handshake
    std::uint64_t clone_asking = 0;  // the same for a copy of the peer
    std::uint64_t in = 0;
    std::uint64_t incarnation = 0;
    std::uint64_t heard_at_ms = 0;
    std::uint64_t spoke_at_ms = 0;
    std::vector<PeerMessage> messages = {};
    Frame forwarded = {};
    bool has_forwarded = false;
    bool status_due = false;
    // With a limited rate
    std::unique_ptr<PeerLink> link = nullptr;                         // of `out`
    std::unique_ptr<peer_detail::FrameAssembler> assembly = nullptr;  // of `in`

    std::uint64_t& newest_handshake(std::uint64_t number) {
      return number >= first_number({}, kCloneLife) ? clone_asking : asking;
    }
  };

  void after(std::uint64_t delay_us, std::function<void()> work) {
    environment_.world.after(
        delay_us, [life = environment_.life, work = std::move(work)] { life->run(work); });
  }
  [[nodiscard]] std::uint64_t now_ms() const { return environment_.clock.now_ms(); }
  // Tells the recording of the run that a message can't be sent.
  void lose(const PeerMessage& message) const {
    Recording* recording = environment_.world.recording();
    if (recording == nullptr) return;
    recording->lost(environment_.world.now_us(), message, 0, "no connection");
  }
  void lose_unsent(Peer& peer) const {
    for (const PeerMessage& message : peer.messages) lose(message);
    peer.messages.clear();
  }
  void tick();
  void send_from_link(NodeId id, Peer& peer);
  void dial(NodeId id, Peer& peer);
  void send_frame(NodeId to, std::uint64_t number, Frame frame, bool reliable = false) {
    environment_.packets.send({self_, to, number, std::move(frame), reliable});
  }
  void end_stream(NodeId to, std::uint64_t number) {
    if (number != 0) environment_.packets.send({self_, to, number, StreamEnd{}, true});
  }

  void receive(const Packet& packet, Frame& frame);
  void receive(const Packet& packet, const StreamEnd& end);
  void receive(const Packet& packet, const CallRequest& request);
  void receive(const Packet& packet, const CallReply& reply) { settle(packet.number, reply); }
  void receive(const Packet& packet, const SnapshotFrame& frame) {
    transfers_.receive(packet, frame);
  }
  void receive(const Packet& packet, const SnapshotReply& reply) {
    transfers_.receive(packet, reply);
  }
  void greet(const Packet& packet, const Hello& hello);
  void answer(NodeId to, std::uint64_t number, std::uint64_t incarnation, HelloReply reply);
  void hear_answer(const Packet& packet, const HelloReply& reply);
  void settle(std::uint64_t number, Result<CallReply> result);

  Environment environment_;
  Random random_;
  NodeId self_;
  PeerEvents& events_;
  std::uint64_t last_number_;  // of streams and calls; unique among all processes
  Transfers transfers_;
  std::optional<Hello> hello_;
  std::optional<NodeStatus> status_;
  std::map<NodeId, Peer> peers_;
  std::map<std::uint64_t, std::function<void(Result<CallReply>)>> calls_;
};

inline SimulatedNetwork::SimulatedNetwork(Environment environment, Random random,
                                          std::uint64_t life_number,
                                          const NetworkSettings& settings, PeerEvents& events)
    : environment_(environment),
      random_(random),
      self_(settings.self),
      events_(events),
      last_number_(first_number(self_, life_number)),
      transfers_(
          {environment.world, environment.scenario, environment.life, self_, events,
           [&packets = environment.packets](Packet packet) { packets.send(std::move(packet)); }},
          random_.fork(1), last_number_ + 5'000'000) {
  set_peers(settings.peer_addrs);
  after(kTickUs, [this] { tick(); });
}

// ---- Streams

inline void SimulatedNetwork::set_hello(Hello hello) {
  const bool is_first = !hello_;
  hello_ = std::move(hello);
  if (!is_first) return;
  for (auto& [id, peer] : peers_) {
    if (peer.is_dialed && peer.out == 0) dial(id, peer);
  }
}

inline void SimulatedNetwork::set_peers(const std::map<NodeId, std::string>& dial) {
  for (auto& [id, peer] : peers_) {
    if (peer.is_dialed && !dial.contains(id)) {
      peer.is_dialed = false;
      disconnect(id, "it is no peer any more");
    }
  }
  for (const auto& [id, addr] : dial) {
    must(node_at(addr) == id, "address", addr);
    Peer& peer = peers_[id];
    if (std::exchange(peer.is_dialed, true)) continue;
    peer.dial_at_ms = 0;
    peer.dial_delay_ms = kDialMinMs;
    if (hello_ && peer.out == 0) this->dial(id, peer);
  }
}

inline void SimulatedNetwork::tick() {
  const std::uint64_t now = now_ms();
  for (auto& [id, peer] : peers_) {
    const bool is_up = peer.out != 0 || peer.in != 0;
    if (is_up && now > peer.heard_at_ms + kLivenessMs) break_off(id, "nothing was heard from it");
    if (hello_ && peer.is_dialed && peer.out == 0 && now >= peer.dial_at_ms) dial(id, peer);
    if (peer.link) peer.link->tick(now);
    send_from_link(id, peer);
    if (peer.in == 0 || now < peer.spoke_at_ms + kSignOfLifeMs) continue;
    peer.spoke_at_ms = now;  // on the stream that it dialed
    send_frame(id, peer.in, {});
  }
  after(kTickUs, [this] { tick(); });
}

inline void SimulatedNetwork::dial(NodeId id, Peer& peer) {
  if (peer.dialing != 0 && now_ms() < peer.answer_due_ms) return;
  const NetworkWeather& weather = environment_.scenario.network;
  if (weather.min_delay_us > 5 * kMillisecond)
    peer.answer_due_ms = now_ms() + 3 * weather.max_delay_us / kMillisecond;
  peer.dial_at_ms = now_ms() + random_.between(peer.dial_delay_ms / 2, peer.dial_delay_ms);
  peer.dial_delay_ms = std::min(kDialMaxMs, peer.dial_delay_ms * 2);
  peer.dialing = ++last_number_;
  Frame frame;
  frame.hello = *hello_;
  frame.hello->to = id;
  send_frame(id, peer.dialing, std::move(frame));
}

inline void SimulatedNetwork::deliver(Packet packet) {
  std::visit([&](auto& body) { receive(packet, body); }, packet.body);
  events_.on_frame_batch_end();
}

inline void SimulatedNetwork::receive(const Packet& packet, Frame& frame) {
  if (frame.hello) return greet(packet, *frame.hello);
  if (frame.hello_reply) return hear_answer(packet, *frame.hello_reply);
  Peer& peer = peers_[packet.from];
  const bool is_known = packet.number == peer.in || packet.number == peer.out;
  if (packet.number != peer.in) environment_.packets.lose(packet, "no connection");
  if (!is_known) return end_stream(packet.from, packet.number);
  peer.heard_at_ms = now_ms();
  if (frame.acked_bytes != 0 && packet.number == peer.out) {
    peer.link->on_bytes_acked(frame.acked_bytes, now_ms());
    send_from_link(packet.from, peer);
  }
  if (packet.number != peer.in) return;  // a sign of life
  if (frame.sent_bytes != 0) {
    Frame confirmation;
    confirmation.acked_bytes = frame.sent_bytes;
    send_frame(packet.from, peer.in, std::move(confirmation), true);
  }
  if (packet.size_bytes != 0) {
    auto whole = peer.assembly->add_frame(std::move(frame));
    if (!whole) return disconnect(packet.from, "a cut link has lost a piece");
    if (!*whole) return;
    frame = **std::move(whole);
  }
  environment_.observer.arrived(packet.from, peer.incarnation, frame);
  events_.on_frame(packet.from, peer.incarnation, std::move(frame));
}

inline void SimulatedNetwork::greet(const Packet& packet, const Hello& hello) {
  Peer& peer = peers_[packet.from];
  if (packet.number <= peer.newest_handshake(packet.number)) return;  // a straggler
  peer.newest_handshake(packet.number) = packet.number;
  events_.on_hello(hello,
                   [this, life = environment_.life, from = packet.from, number = packet.number,
                    incarnation = hello.incarnation](HelloReply reply) {
                     if (!life->over()) answer(from, number, incarnation, std::move(reply));
                   });
}

// An accepted stream replaces an older one, and this node dials the peer at once.
inline void SimulatedNetwork::answer(NodeId to, std::uint64_t number, std::uint64_t incarnation,
                                     HelloReply reply) {
  Peer& peer = peers_[to];
  if (peer.newest_handshake(number) != number) return;
  if (reply.receiver_hello.node_id == NodeId{}) reply.receiver_hello = *hello_;
  const bool accepted = reply.accepted;
  if (accepted) {
    peer.in = number;
    peer.assembly = std::make_unique<peer_detail::FrameAssembler>(SIZE_MAX);
    peer.incarnation = incarnation;
    peer.heard_at_ms = peer.spoke_at_ms = now_ms();
  }
  Frame frame;
  frame.hello_reply = std::move(reply);
  send_frame(to, number, std::move(frame));
  if (!accepted || !peer.is_dialed || peer.out != 0) return;
  peer.dial_delay_ms = kDialMinMs;
  dial(to, peer);
}

inline void SimulatedNetwork::hear_answer(const Packet& packet, const HelloReply& reply) {
  Peer& peer = peers_[packet.from];
  if (peer.dialing != packet.number) return;
  peer.dialing = 0;
  peer.heard_at_ms = now_ms();
  if (!reply.accepted) {
    // A node with an old disk is refused until its peer's request to its name gets through.
    const bool may_be_outdated = environment_.scenario.plot == std::string_view("old-disk") ||
                                 environment_.scenario.plot == std::string_view("clones");
    must(environment_.scenario.members_change() || reply.is_dialer_copy ||
             (reply.is_dialer_outdated && may_be_outdated),
         "handshake", reply.reason);
    peer.dial_at_ms = now_ms() + kDialMaxMs;
    return events_.on_peer_refused(packet.from, reply);
  }
  peer.out = packet.number;
  if (environment_.scenario.network.bytes_per_ms != 0) {
    peer.link = std::make_unique<PeerLink>(PeerQueueLimits{}, 1);
    peer.link->on_connected(now_ms());
    peer.link->enable_send_window();
  }
  peer.dial_delay_ms = kDialMinMs;
  events_.on_peer_up(packet.from, reply.receiver_hello);
  if (!status_) return;
  Frame frame;
  frame.status = status_;
  send_frame(packet.from, peer.out, std::move(frame));
}

inline void SimulatedNetwork::receive(const Packet& packet, const StreamEnd& /*end*/) {
  Peer& peer = peers_[packet.from];
  const bool was_up = packet.number == peer.out || packet.number == peer.in;
  if (peer.dialing == packet.number) peer.dialing = 0;
  if (!was_up) return;
  if (peer.out == packet.number) {
    peer.out = 0;
    lose_unsent(peer);
    peer.dial_at_ms = now_ms() + random_.between(kDialMinMs / 2, kDialMinMs);
  } else {
    peer.in = 0;
  }
  events_.on_peer_down(packet.from, "it ended the stream");
}

inline void SimulatedNetwork::break_off(NodeId id, const std::string& reason) {
  Peer& peer = peers_[id];
  transfers_.peer_ended(id);
  const bool was_up = peer.out != 0 || peer.in != 0;
  peer.out = peer.in = peer.dialing = 0;
  lose_unsent(peer);
  peer.forwarded = {};
  peer.has_forwarded = false;
  if (!was_up) return;
  peer.dial_at_ms = now_ms() + random_.between(kDialMinMs / 2, kDialMinMs);
  events_.on_peer_down(id, reason);
  events_.on_frame_batch_end();
}

inline void SimulatedNetwork::disconnect(NodeId id, std::string reason) {
  Peer& peer = peers_[id];
  end_stream(id, peer.out);
  end_stream(id, peer.in);
  break_off(id, reason);
  peer.dial_at_ms = now_ms() + kDialMaxMs;
}

inline bool SimulatedNetwork::is_connected(NodeId id) const {
  const auto peer = peers_.find(id);
  return peer != peers_.end() && peer->second.out != 0 && peer->second.in != 0;
}

// ---- Messages

inline void SimulatedNetwork::send(GroupId group, raft::Message message) {
  const auto peer = peers_.find(message.to);
  if (peer == peers_.end() || peer->second.out == 0) return lose({group, std::move(message)});
  peer->second.messages.push_back({group, std::move(message)});
}

inline PeerLink::PushResult SimulatedNetwork::send_forwarded_message(NodeId to,
                                                                     ForwardedMessage forwarded) {
  Peer& peer = peers_[to];
  if (peer.out == 0) return PeerLink::PushResult::kDropped;
  peer.has_forwarded = true;
  if (auto* request = std::get_if<ForwardedRequest>(&forwarded)) {
    peer.forwarded.forwarded.push_back(std::move(*request));
  } else {
    peer.forwarded.forwarded_replies.push_back(std::get<ForwardedReply>(std::move(forwarded)));
  }
  return PeerLink::PushResult::kQueued;
}

inline void SimulatedNetwork::set_node_status(NodeStatus status) {
  status_ = std::move(status);
  for (auto& [id, peer] : peers_) peer.status_due = peer.out != 0;
}

inline void SimulatedNetwork::flush() {
  for (auto& [id, peer] : peers_) {
    if (std::exchange(peer.status_due, false)) {
      Frame frame;
      frame.status = status_;
      send_frame(id, peer.out, std::move(frame));
    }
    if (std::exchange(peer.has_forwarded, false)) {
      send_frame(id, peer.out, std::exchange(peer.forwarded, {}), true);
    }
    if (!peer.messages.empty()) environment_.observer.sending(peer.messages);
    if (peer.link) {
      for (PeerMessage& message : std::exchange(peer.messages, {}))
        peer.link->push(std::move(message));
    }
    send_from_link(id, peer);
    // In separate packets, so that each may be lost, duplicated or reordered.
    for (PeerMessage& message : std::exchange(peer.messages, {})) {
      const auto frame =
          std::make_unique<Frame>();  // on the stack, g++ 16 warns wrongly of its move
      frame->messages.push_back(std::move(message));
      send_frame(id, peer.out, std::move(*frame));
    }
  }
}

inline void SimulatedNetwork::send_from_link(NodeId id, Peer& peer) {
  if (!peer.link || peer.out == 0) return;
  for (std::size_t size_bytes = 0;
       std::optional<Frame> frame = peer.link->take_next_frame(size_bytes);)
    environment_.packets.send({self_, id, peer.out, *std::move(frame), true, 0, size_bytes});
  if (std::optional<Frame> copies = peer.link->take_urgent_duplicates(now_ms()))
    send_frame(id, peer.out, *std::move(copies));
}

// ---- Calls

inline void SimulatedNetwork::send_rpc(const std::string& addr, const CallRequest& request,
                                       std::uint64_t timeout_ms,
                                       std::function<void(Result<CallReply>)> done) {
  const std::uint64_t number = ++last_number_;
  calls_[number] = std::move(done);
  const NodeId to = node_at(addr);
  if (to == self_ || to == NodeId{}) {
    return after(100, [this, number] { settle(number, Error{"nobody listens there"}); });
  }
  environment_.packets.send({self_, to, number, request, true});
  after(std::min(timeout_ms, kMaxCallMs) * kMillisecond,
        [this, number] { settle(number, Error{"no answer in time"}); });
}

inline void SimulatedNetwork::settle(std::uint64_t number, Result<CallReply> result) {
  const auto found = calls_.find(number);
  if (found == calls_.end()) return;
  const auto done = std::move(found->second);
  calls_.erase(found);
  done(std::move(result));
}

inline void SimulatedNetwork::receive(const Packet& packet, const CallRequest& request) {
  events_.on_rpc(request, [this, life = environment_.life, to = packet.from,
                           number = packet.number](CallReply reply) {
    if (!life->over()) environment_.packets.send({self_, to, number, std::move(reply), true});
  });
}

inline std::shared_ptr<SnapshotTransfer> SimulatedNetwork::send_snapshot(
    const std::string& addr, const SnapshotOffer& offer, std::shared_ptr<SnapshotReader> reader,
    SnapshotTransferOptions options, std::function<void(Result<Index>)> done) {
  environment_.observer.begins_transfer(offer);
  const auto ended = [this, offer, done = std::move(done)](const Result<Index>& outcome) {
    environment_.observer.ended_transfer(offer);
    done(outcome);
  };
  return transfers_.send(node_at(addr), offer, std::move(reader), options, ended);
}

// Called on the sender and on the receiver of the packet.
inline void SimulatedNetwork::connection_broke(const Packet& packet) {
  const NodeId peer = packet.from == self_ ? packet.to : packet.from;
  if (std::holds_alternative<Frame>(packet.body)) {
    const Peer& of = peers_[peer];
    if (packet.number == of.out || packet.number == of.in) break_off(peer, "the connection broke");
  }
  settle(packet.number, Error{"the connection broke"});
  transfers_.connection_broke(packet.number);
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_STREAMS_HPP
