// SPDX-License-Identifier: Apache-2.0
// seshat/node/add_on.hpp - the state of an add-on inside a node, for one that needs Raft or peers.
//
// Threads: the event loop, unless a function says otherwise.
#ifndef SESHAT_NODE_ADD_ON_HPP
#define SESHAT_NODE_ADD_ON_HPP

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "seshat/add_on.hpp"
#include "seshat/base/log.hpp"
#include "seshat/cluster/replica_io.hpp"
#include "seshat/config/values.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

class ClientStore;
class ClusterMember;
class DiskGuard;
class Group;
class LocalGroups;
class NodeClock;
class Storage;

// What an add-on may use of its node, until AddOnPart::close(). The node has not loaded its data yet.
struct NodeParts {
  const Config& config;
  const NodeClock& clock;
  Logger logger;
  Storage& storage;
  ClusterMember& local_member;
  const LocalGroups& groups;
  ClientStore& client_store;
  const DiskGuard& disk_guard;
  // Any thread may call these three. `post` runs work on the event loop. With `run_or_post`, the
  // calling thread may run an iteration of that loop itself.
  std::function<void(std::function<void()>)> post;
  std::function<void(std::function<void()>)> run_or_post;
  std::function<void(NodeId, EncodedMessage)> send_now;
};

// Each add-on is offered all messages that the core does not handle, and picks its own kinds.
class NodeAddOn : public AddOnPart {
 public:
  // Returns its Raft group of this kind, or null.
  [[nodiscard]] virtual Group* find_group(GroupKind /*kind*/) { return nullptr; }
  // Offers a message on the network's thread, before its sender was checked. If no add-on returns
  // true, all get it through receive(). Such messages are never dropped, so limit them yourself.
  [[nodiscard]] virtual bool try_receive_at_once(NodeId, const EncodedMessage&) { return false; }
  virtual void receive(NodeId /*from*/, const EncodedMessage& /*message*/) {}
  // Answers a peer's request through the waiter. Returns false for a kind that it does not know.
  [[nodiscard]] virtual bool try_serve_rpc(EncodedMessageKind, const std::string&, Waiter&) {
    return false;
  }
  virtual void on_peer_down(NodeId /*peer*/) {}
  // Returns whether a client's write must wait, until try_end_write_pause() returns true. These two
  // are called only in a cluster that has had budgets or event streams.
  [[nodiscard]] virtual bool pause_write(GroupId /*shard*/, std::uint32_t /*database*/,
                                         std::size_t /*size_bytes*/) {
    return false;
  }
  [[nodiscard]] virtual bool try_end_write_pause() { return false; }
};
using NodeAddOns = std::vector<std::unique_ptr<NodeAddOn>>;

}  // namespace seshat

#endif  // SESHAT_NODE_ADD_ON_HPP
