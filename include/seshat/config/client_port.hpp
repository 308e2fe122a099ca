// SPDX-License-Identifier: Apache-2.0
// seshat/config/client_port.hpp - the ports for Redis clients, and the kind of server that each is.
//
//   port of node.client_addr          what client.mode says
//   + client.cluster_port_offset      a Redis Cluster
//   + client.sentinel_port_offset     a Redis Sentinel
//
// The offsets are also added to client.tls_port, and to the ports that a node advertises. The kind
// of server never depends on a client's commands, because clients send commands only to probe.
//
// Threads: plain values.
#ifndef SESHAT_CONFIG_CLIENT_PORT_HPP
#define SESHAT_CONFIG_CLIENT_PORT_HPP

#include <cstdint>
#include <string_view>

namespace seshat {

// The kind of Redis server that clients find at a port.
enum class ServerMode : std::uint8_t {
  kCluster,     // followers answer MOVED
  kStandalone,  // followers forward commands, and every node calls itself the master
  kReplicated,  // the same, but only one node calls itself the master
  kSentinel,    // it names the leader, and serves no keys
};

// Returns the mode as INFO and HELLO show it.
[[nodiscard]] constexpr std::string_view redis_mode_name(ServerMode mode) {
  if (mode == ServerMode::kCluster) return "cluster";
  return mode == ServerMode::kSentinel ? "sentinel" : "standalone";
}

inline constexpr std::string_view kAdviceForClusterClients =
    "Clients of Redis Cluster must use the port that client.cluster_port_offset opens";
inline constexpr std::string_view kAdviceForPlainClients =
    "Followers answer MOVED, which only clients of Redis Cluster follow. To serve other clients "
    "too, use client.mode = \"standalone\" and client.cluster_port_offset. While you may still go "
    "back to 1.2, follow docs/upgrade.md instead";

// Identifies one of a node's ports. Replies name the same port of other nodes.
struct ClientPort {
  enum class Kind : std::uint8_t { kMain, kCluster, kSentinel };
  Kind kind = Kind::kMain;
  bool uses_tls = false;
};

}  // namespace seshat

#endif  // SESHAT_CONFIG_CLIENT_PORT_HPP
