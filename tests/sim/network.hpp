// The network between the machines: packets that are late, lost, doubled, out of order, or cut off.
//
// Each direction of each link has its own random numbers, so that an event on one link does not change
// the others.
//
// Each Raft message is a packet of its own that may be lost, duplicated or reordered. That is worse
// than a TCP stream, but Raft must tolerate it. Packets that are `reliable` arrive once and in order,
// or their connection breaks and both ends are told.
#ifndef SESHAT_TESTS_SIM_NETWORK_HPP
#define SESHAT_TESTS_SIM_NETWORK_HPP

#include <algorithm>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/format/records.hpp"
#include "seshat/peer/codec.hpp"
#include "sim/scenario.hpp"
#include "sim/world.hpp"

namespace seshat::sim {

struct StreamEnd {};  // the other end has closed the stream

struct Packet {
  NodeId from;
  NodeId to;
  std::uint64_t number = 0;  // of the stream, the call or the transfer that it belongs to
  std::variant<Frame, StreamEnd, CallRequest, CallReply, SnapshotFrame, SnapshotReply> body;
  bool reliable = false;
  std::uint64_t serial = 0;    // among all packets of the run
  std::size_t size_bytes = 0;  // not 0: it waits for its turn on a link with a limited rate
};

// The machines, as the network sees them.
class PacketReceiver {
 public:
  // False: nobody listens there.
  virtual bool deliver(Packet packet) = 0;
  // The connection of `packet` has broken. Both ends are told, if they still run.
  virtual void connection_broke(const Packet& packet) = 0;

 protected:
  ~PacketReceiver() = default;
};

class PacketNetwork {
 public:
  PacketNetwork(World& world, const Scenario& scenario, PacketReceiver& receiver)
      : world_(world), scenario_(scenario), receiver_(receiver) {
    for (std::size_t i = 0; i < scenario.nodes * scenario.nodes; ++i) {
      links_.push_back({world.random(0x11e7 + i)});
    }
  }

  void cut(NodeId from, NodeId to) { ++link(from, to).cuts; }
  void mend(NodeId from, NodeId to) { --link(from, to).cuts; }
  [[nodiscard]] bool is_cut(NodeId from, NodeId to) { return link(from, to).cuts > 0; }
  void lossy(NodeId from, NodeId to, int change) { link(from, to).lossy += change; }
  void slow(NodeId from, NodeId to, int change) { link(from, to).slow += change; }
  void lose_large(NodeId from, int change) {
    for (NodeId to{1}; to.value <= scenario_.nodes; ++to) link(from, to).loses_large += change;
  }
  // Only on links with a limited rate, because the others have no second connection.
  void stall_streams(NodeId from, bool stalls = true) {
    for (NodeId to{1}; to.value <= scenario_.nodes; ++to) link(from, to).stalls_next = stalls;
  }
  // The packet with this number will arrive, even if it would have been lost.
  void save(std::uint64_t serial) { saved_ = serial; }
  // Call it after cut() or mend(), for the recording of the run.
  void note_partition();
  // A packet did not reach its node.
  void lose(const Packet& packet, const char* why) const {
    const auto* frame = std::get_if<Frame>(&packet.body);
    if (world_.recording() == nullptr || frame == nullptr) return;
    for (const PeerMessage& message : frame->messages) {
      world_.recording()->lost(world_.now_us(), message, packet.serial, why);
    }
  }

  void send(Packet packet) {
    ++world_.counters().messages;
    packet.serial = ++sent_;
    Link& on = link(packet.from, packet.to);
    if (is_stuck(on, packet)) return lose(packet, "partition");
    if (scenario_.encode) recode(packet);
    const NetworkWeather& weather = scenario_.network;
    const bool lost =
        on.random.chance(weather.loss_permille) || (on.lossy > 0 && on.random.chance(600));
    const bool doubled = on.random.chance(weather.duplicate_permille);
    if (packet.reliable) {  // a lost packet is sent again
      return post(on, std::make_shared<Packet>(std::move(packet)),
                  lost ? on.random.scattered(20 * kMillisecond, kSecond) : 0);
    }
    const auto shared = std::make_shared<Packet>(std::move(packet));
    if (lost) ++world_.counters().lost_messages;
    if (lost && shared->serial == saved_) {
      const Random random = on.random;  // all others fare as before
      post(on, shared, 0);
      on.random = random;
    } else if (lost && !doubled) {
      lose(*shared, "random");
    }
    if (!lost) post(on, shared, 0);
    if (doubled) post(on, shared, 0);
  }

 private:
  struct Link {
    Random random;
    int cuts = 0;
    int lossy = 0;
    int slow = 0;
    int loses_large = 0;
    bool stalls_next = false;
    std::uint64_t stalled_stream = 0;
    std::uint64_t last_arrival_us = 0;
    std::uint64_t last_reliable_us = 0;
    std::uint64_t busy_until_us = 0;
  };

  [[nodiscard]] Link& link(NodeId from, NodeId to) {
    return links_.at((from.value - 1) * scenario_.nodes + to.value - 1);
  }

  // Values are small here, so each entry with data counts as large.
  [[nodiscard]] static bool is_large(const Packet& packet) {
    const auto* frame = std::get_if<Frame>(&packet.body);
    return frame != nullptr && std::ranges::any_of(frame->messages, [](const PeerMessage& message) {
             const auto* append = std::get_if<raft::AppendEntries>(&message.message.body);
             return append != nullptr &&
                    std::ranges::count(append->entries, raft::EntryType::kNormal,
                                       &raft::Entry::type) != 0;
           });
  }
  // As in TCP, nothing in a stream passes a lost packet. The nodes give such a stream up after 15 s.
  [[nodiscard]] bool is_stuck(Link& on, const Packet& packet) {
    const bool is_too_large = on.loses_large > 0 && is_large(packet);
    if (packet.size_bytes == 0) return is_too_large;
    if ((std::exchange(on.stalls_next, false) || is_too_large) &&
        on.stalled_stream != packet.number) {
      on.stalled_stream = packet.number;
      world_.after(15 * kSecond, [this, packet] { receiver_.connection_broke(packet); });
    }
    return on.stalled_stream == packet.number;
  }

  void post(Link& on, const std::shared_ptr<Packet>& packet, std::uint64_t delay_us) {
    const NetworkWeather& weather = scenario_.network;
    delay_us += on.random.between(weather.min_delay_us, weather.max_delay_us);
    if (on.random.chance(weather.straggler_permille)) {
      delay_us += on.random.scattered(kMillisecond, 500 * kMillisecond);
    }
    if (on.slow > 0) delay_us += on.random.between(50, 250) * kMillisecond;
    if (packet->size_bytes != 0 && weather.bytes_per_ms != 0) {
      on.busy_until_us = std::max(on.busy_until_us, world_.now_us()) +
                         packet->size_bytes * kMillisecond / weather.bytes_per_ms;
      delay_us += on.busy_until_us - world_.now_us();
    }
    std::uint64_t arrival_us = world_.now_us() + delay_us;
    if (weather.in_order) arrival_us = std::max(arrival_us, on.last_arrival_us + 1);
    if (packet->reliable) {
      arrival_us = std::max(arrival_us, on.last_reliable_us + 1);
      on.last_reliable_us = arrival_us;
    }
    on.last_arrival_us = std::max(on.last_arrival_us, arrival_us);
    world_.at(arrival_us, [this, packet] { arrive(packet); });
  }

  // A packet is also lost if its link was cut in the meantime.
  void arrive(const std::shared_ptr<Packet>& packet) {
    const bool cut = is_cut(packet->from, packet->to) && packet->serial != saved_;
    if (cut) ++world_.counters().lost_messages;
    if (cut && !packet->reliable) lose(*packet, "partition");
    const bool is_last = packet.use_count() == 1;
    const bool reliable = packet->reliable;
    if (!cut && !reliable) {
      (void)receiver_.deliver(is_last ? std::move(*packet) : Packet(*packet));
    } else if (cut || !receiver_.deliver(Packet(*packet))) {
      if (!reliable) return;
      Random& random = link(packet->from, packet->to).random;
      world_.after(random.scattered(kMillisecond, kSecond),
                   [this, packet] { receiver_.connection_broke(*packet); });
    }
  }

  template <class Body, class Decode>
  static void recode(Body& body, Decode decode) {
    std::string bytes;
    codec::encode(body, bytes);
    auto decoded = decode(bytes);
    must(bool(decoded), "codec", "a message can't be read back");
    body = std::move(*decoded);
  }
  static void recode(Packet& packet) {
    if (auto* frame = std::get_if<Frame>(&packet.body)) recode(*frame, codec::decode_frame);
    if (auto* call = std::get_if<CallRequest>(&packet.body)) {
      recode(*call, codec::decode_call_request);
    }
    if (auto* reply = std::get_if<CallReply>(&packet.body)) {
      recode(*reply, codec::decode_call_reply);
    }
    if (auto* reply = std::get_if<SnapshotReply>(&packet.body)) {
      recode(*reply, codec::decode_snapshot_reply);
    }
  }

  World& world_;
  const Scenario& scenario_;
  PacketReceiver& receiver_;
  std::vector<Link> links_;
  std::uint64_t sent_ = 0;
  std::uint64_t saved_ = 0;  // 0: none
};

// Nodes that reach each other in both directions, perhaps through others, are on the same side.
inline void PacketNetwork::note_partition() {
  if (world_.recording() == nullptr) return;
  Recording::Sides sides;
  std::vector<bool> is_placed(scenario_.nodes + 1, false);
  for (std::uint64_t first = 1; first <= scenario_.nodes; ++first) {
    if (is_placed[first]) continue;
    std::vector<NodeId>& side = sides.emplace_back(1, NodeId{first});
    is_placed[first] = true;
    for (std::size_t i = 0; i < side.size(); ++i) {
      for (std::uint64_t other = 1; other <= scenario_.nodes; ++other) {
        const NodeId node{other};
        if (is_placed[other] || is_cut(side[i], node) || is_cut(node, side[i])) continue;
        is_placed[other] = true;
        side.push_back(node);
      }
    }
    std::sort(side.begin(), side.end());
  }
  world_.recording()->partition(world_.now_us(), sides);
}

}  // namespace seshat::sim

#endif  // SESHAT_TESTS_SIM_NETWORK_HPP
