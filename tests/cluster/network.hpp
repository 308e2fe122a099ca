// tests/cluster/network.hpp - a proxy between the nodes of a test that injects network faults.
//
//   node 1 ──connects──> a port of the proxy ══ delays, holds back ══> the port of node 2
//
// Every node connects to every other one through a separate port of the proxy (`cluster.dial`). Faults
// apply to a link: everything that one node sends to another, whichever of them has connected. A cut link
// holds data back and delivers it, late and in order, when it is repaired, like TCP when all packets are
// lost. A lost packet delays the data behind it by kRetransmission. `tc netem` could do the same, but not
// every kernel has it, and it needs root.
//
// On separate hosts (hosts.hpp), nodes do not use the proxy, and the faults apply to their packets.
//
// Threads: an internal thread moves the data. The public functions can be called from any thread. The
// change is in effect when they return.
#ifndef SESHAT_TESTS_CLUSTER_NETWORK_HPP
#define SESHAT_TESTS_CLUSTER_NETWORK_HPP

#include <array>
#include <asio.hpp>
#include <cstddef>
#include <deque>
#include <functional>
#include <future>
#include <map>
#include <memory>
#include <random>
#include <set>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "client.hpp"
#include "hosts/links.hpp"
#include "process.hpp"

namespace seshat::tests {

// The state of one direction between two nodes.
struct Link {
  bool cut = false;
  Milliseconds delay{0};
  int loss_permille = 0;  // per read from a socket
};

class PeerNetwork {
 public:
  // `ports`: the port of each node for other nodes.
  explicit PeerNetwork(std::map<int, Port> ports);
  PeerNetwork(const PeerNetwork&) = delete;
  PeerNetwork& operator=(const PeerNetwork&) = delete;
  ~PeerNetwork();

  // The port to which node `from` must connect in order to reach node `to`.
  [[nodiscard]] Port dial_port(int from, int to) const { return dial_ports_.at({from, to})->port; }

  void set_link(int from, int to, Link link);
  void set_all(Link link);
  void heal() { set_all({}); }
  void cut(int from, int to) { set_link(from, to, {.cut = true}); }
  void cut_pair(int one, int other);
  // Cuts one node off from all others: what it receives, what it sends, or both.
  void cut_incoming(int node);
  void cut_outgoing(int node);
  void isolate(int node);
  // Separates these nodes from all others, but not from each other.
  void split_off(const std::set<int>& side);
  // Resets all connections between two nodes. They may connect again.
  void reset(int one, int other);

 private:
  using Tcp = asio::ip::tcp;
  using Name = std::pair<int, int>;  // from, to

  class Tunnel;
  struct DialPort {
    explicit DialPort(asio::io_context& loop)
        : acceptor(loop, {asio::ip::address_v4::loopback(), 0}) {
      port = acceptor.local_endpoint().port();
    }
    Tcp::acceptor acceptor;
    Port port;
  };

  void accept(Name name);
  // Runs `change` on the internal thread, and waits for it.
  void apply(const std::function<void()>& change);
  void wake_all();

  std::map<int, Port> ports_;
  asio::io_context loop_;
  std::map<Name, std::unique_ptr<DialPort>> dial_ports_;
  // Used by the internal thread only.
  std::map<Name, Link> links_;
  std::set<std::shared_ptr<Tunnel>> tunnels_;
  std::mt19937_64 random_{1};
  std::thread thread_;
};

// =================================================================================================
// Bodies
// =================================================================================================

// One connection between two nodes.
class PeerNetwork::Tunnel : public std::enable_shared_from_this<Tunnel> {
 public:
  Tunnel(PeerNetwork& network, Name name, Tcp::socket dialer)
      : network_(network),
        name_(name),
        dialer_(std::move(dialer)),
        listener_(network.loop_),
        directions_{Direction(network.loop_, dialer_, listener_, name),
                    Direction(network.loop_, listener_, dialer_, Name(name.second, name.first))} {}

  [[nodiscard]] bool is_between(int one, int other) const {
    return name_ == Name(one, other) || name_ == Name(other, one);
  }

  // Continues after a change of the links.
  void wake() {
    if (!connecting_) return connect();
    for (Direction& direction : directions_) deliver(direction);
  }

  void end(bool with_reset) {
    for (Tcp::socket* socket : {&dialer_, &listener_}) {
      asio::error_code ignored;
      // Closing a socket with a linger time of 0 sends a reset.
      if (with_reset) socket->set_option(asio::socket_base::linger(true, 0), ignored);
      socket->close(ignored);
    }
    for (Direction& direction : directions_) direction.timer.cancel();
    network_.tunnels_.erase(shared_from_this());
  }

 private:
  static constexpr std::size_t kMaxHeldBytes = 4 << 20;  // then the sender has to wait
  static constexpr Milliseconds kRetransmission = 200ms;

  struct Piece {
    SteadyClock::time_point due;
    std::string bytes;  // empty: the connection was closed here
  };
  struct Direction {
    Direction(asio::io_context& loop, Tcp::socket& in_socket, Tcp::socket& out_socket,
              Name link_name)
        : in(in_socket), out(out_socket), link(link_name), timer(loop) {}
    Tcp::socket& in;
    Tcp::socket& out;
    Name link;
    asio::steady_timer timer;
    std::deque<Piece> held = {};
    std::size_t held_bytes = 0;
    bool reading = false;
    bool writing = false;
    bool ended = false;
    std::array<char, 65'536> buffer;
  };

  // A new connection needs both directions.
  void connect() {
    read(directions_[0]);  // notices if the other side gives up
    if (network_.links_[directions_[0].link].cut || network_.links_[directions_[1].link].cut)
      return;
    connecting_ = true;
    const Tcp::endpoint target(asio::ip::address_v4::loopback(), network_.ports_.at(name_.second));
    listener_.async_connect(target, [self = shared_from_this()](const asio::error_code& error) {
      if (error) return self->end(true);
      asio::error_code ignored;
      self->listener_.set_option(Tcp::no_delay(true), ignored);
      self->dialer_.set_option(Tcp::no_delay(true), ignored);
      self->connected_ = true;
      self->read(self->directions_[1]);
      self->deliver(self->directions_[0]);
    });
  }

  void read(Direction& direction) {
    if (direction.reading || direction.ended || direction.held_bytes > kMaxHeldBytes) return;
    direction.reading = true;
    direction.in.async_read_some(
        asio::buffer(direction.buffer),
        [self = shared_from_this(), &direction](const asio::error_code& error, std::size_t size) {
          direction.reading = false;
          direction.ended = static_cast<bool>(error);
          self->hold(direction, std::string(direction.buffer.data(), error ? 0 : size));
          self->deliver(direction);
          self->read(direction);
        });
  }

  void hold(Direction& direction, std::string bytes) {
    const Link& link = network_.links_[direction.link];
    const bool lost = static_cast<int>(network_.random_() % 1000) < link.loss_permille;
    auto due = SteadyClock::now() + link.delay + (lost ? kRetransmission : 0ms);
    if (!direction.held.empty()) due = std::max(due, direction.held.back().due);
    direction.held_bytes += bytes.size();
    direction.held.push_back({due, std::move(bytes)});
  }

  void deliver(Direction& direction) {
    if (!connected_) return direction.ended ? end(true) : void();
    if (direction.writing || direction.held.empty() || network_.links_[direction.link].cut) return;
    const Piece& next = direction.held.front();
    if (next.due > SteadyClock::now()) {
      direction.timer.expires_at(next.due);
      direction.timer.async_wait(
          [self = shared_from_this(), &direction](const asio::error_code& error) {
            if (!error) self->deliver(direction);
          });
      return;
    }
    if (next.bytes.empty()) return end(false);
    direction.writing = true;
    asio::async_write(
        direction.out, asio::buffer(next.bytes),
        [self = shared_from_this(), &direction](const asio::error_code& error, std::size_t) {
          direction.writing = false;
          if (error) return self->end(true);
          direction.held_bytes -= direction.held.front().bytes.size();
          direction.held.pop_front();
          self->read(direction);
          self->deliver(direction);
        });
  }

  PeerNetwork& network_;
  Name name_;
  Tcp::socket dialer_;
  Tcp::socket listener_;
  std::array<Direction, 2> directions_;
  bool connecting_ = false;
  bool connected_ = false;
};

inline PeerNetwork::PeerNetwork(std::map<int, Port> ports) : ports_(std::move(ports)) {
  for (const auto& [from, ignored] : ports_) {
    for (const auto& [to, same] : ports_) {
      if (from == to) continue;
      links_[{from, to}] = {};
      dial_ports_[{from, to}] = std::make_unique<DialPort>(loop_);
      accept({from, to});
    }
  }
  thread_ = std::thread([this] { loop_.run(); });
}

inline PeerNetwork::~PeerNetwork() {
  if (hosts::are_used()) heal();
  loop_.stop();
  thread_.join();
}

inline void PeerNetwork::accept(Name name) {
  dial_ports_.at(name)->acceptor.async_accept([this, name](const asio::error_code& error,
                                                           Tcp::socket dialer) {
    if (error) {
      std::this_thread::sleep_for(1ms);  // out of file descriptors: wait before the next attempt
    } else {
      const auto tunnel = std::make_shared<Tunnel>(*this, name, std::move(dialer));
      tunnels_.insert(tunnel);
      tunnel->wake();
    }
    accept(name);
  });
}

inline void PeerNetwork::apply(const std::function<void()>& change) {
  std::promise<void> done;
  asio::post(loop_, [&] {
    change();
    done.set_value();
  });
  done.get_future().wait();
}

inline void PeerNetwork::wake_all() {
  if (hosts::are_used()) {
    const HostLinks table(hosts::folder() + "/links");
    for (const auto& [name, link] : links_) {
      HostLink& real = table.between(name.first, name.second);
      real.delay_us = static_cast<std::uint32_t>(link.delay.count() * 1000);
      real.loss_permille = static_cast<std::uint32_t>(link.cut ? 1000 : link.loss_permille);
    }
  }
  const auto tunnels = tunnels_;  // a copy, because a tunnel that ends removes itself from the set
  for (const auto& tunnel : tunnels) tunnel->wake();
}

inline void PeerNetwork::set_link(int from, int to, Link link) {
  apply([&] {
    links_.at({from, to}) = link;
    wake_all();
  });
}

inline void PeerNetwork::set_all(Link link) {
  apply([&] {
    for (auto& [name, each] : links_) each = link;
    wake_all();
  });
}

inline void PeerNetwork::cut_pair(int one, int other) {
  cut(one, other);
  cut(other, one);
}

inline void PeerNetwork::cut_incoming(int node) {
  for (const auto& [other, port] : ports_) {
    if (other != node) cut(other, node);
  }
}

inline void PeerNetwork::cut_outgoing(int node) {
  for (const auto& [other, port] : ports_) {
    if (other != node) cut(node, other);
  }
}

inline void PeerNetwork::isolate(int node) {
  cut_incoming(node);
  cut_outgoing(node);
}

inline void PeerNetwork::split_off(const std::set<int>& side) {
  for (const auto& [name, dial_port] : dial_ports_) {
    if (side.contains(name.first) != side.contains(name.second)) cut(name.first, name.second);
  }
}

inline void PeerNetwork::reset(int one, int other) {
  if (hosts::are_used())
    (void)run({hosts::enter(one), "ss", "--kill", "--tcp", "dst", hosts::ip(other)}, 10s);
  apply([&] {
    const auto tunnels = tunnels_;
    for (const auto& tunnel : tunnels) {
      if (tunnel->is_between(one, other)) tunnel->end(true);
    }
  });
}

}  // namespace seshat::tests

#endif  // SESHAT_TESTS_CLUSTER_NETWORK_HPP
