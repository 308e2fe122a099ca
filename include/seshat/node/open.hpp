// SPDX-License-Identifier: Apache-2.0
// seshat/node/open.hpp - opens the daemon's node, with RocksDB, gRPC and the system's clocks.
//
//   Config ──> open_node() ──> open_storage()  store.hpp: RocksDB ┐
//                              open_network()  peer.hpp: gRPC     ├──> Node::start
//                              SystemClock                        ┘
//
// Build:   with SESHAT_SEPARATE_UNITS, this header does not include node.hpp, RocksDB and gRPC;
//          src/units compiles these parts in parallel. Without the macro, everything is compiled
//          where this header is included.
// Threads: the loop that will own the node.
// Needs:   node/local_node.hpp; without SESHAT_SEPARATE_UNITS also node.hpp, store.hpp, peer.hpp.
#ifndef SESHAT_NODE_OPEN_HPP
#define SESHAT_NODE_OPEN_HPP

#include <memory>
#include <string>

#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/peer_security.hpp"
#include "seshat/node/local_node.hpp"

namespace seshat {

// Opens the data directory and the peer port, and starts a node. `config` must outlive the node.
// `http_addr` is the HTTP address to advertise to peers, or empty. After an error, no thread is
// left running.
[[nodiscard]] Result<std::unique_ptr<LocalNode>> open_node(const Config& config,
                                                           const PeerSecurity& security,
                                                           const Logger& logger,
                                                           LocalNode::EventLoopCallbacks callbacks,
                                                           std::string http_addr);

}  // namespace seshat

#ifndef SESHAT_SEPARATE_UNITS
#include "seshat/node/open_node.hpp"
#include "seshat/peer.hpp"
#include "seshat/store.hpp"
#endif

#endif  // SESHAT_NODE_OPEN_HPP
