// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/group.hpp - the Raft group for SQL, as the threads that run PostgreSQL see it.
//
// add_ons/sql/sql_group.hpp implements this interface.
//
// Threads: any. Callbacks run on the event loop, and must not block. After the loop has ended, they
//          are destroyed without being called.
#ifndef SESHAT_ADD_ONS_SQL_GROUP_HPP
#define SESHAT_ADD_ONS_SQL_GROUP_HPP

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "seshat/add_on.hpp"
#include "seshat/add_ons/sql/wal_log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"

namespace seshat::sql {

using raft::NodeId;
using raft::Term;

// A snapshot of the SQL group's state, as this node knows it.
struct RaftGroupView {
  NodeId self;
  NodeId leader;  // 0: unknown
  Term term;
  // Whether this node is the leader and has applied all entries of earlier leaders.
  bool is_caught_up_leader = false;
  std::vector<NodeId> members;  // all members of the cluster
  std::vector<NodeId> voters;
  bool is_disk_low = false;
  bool needs_low_disk = false;  // each commit needs a node whose disk is low (node/disks/guard.hpp)
  bool is_disk_stalled = false;  // Raft can't save a vote, so this node can't be elected
  bool is_stopping = false;
  std::optional<NodeId> transfer_target;  // target of a requested leadership transfer; 0: any node
  // The metadata of PostgreSQL's replicated WAL.
  WalMetadata wal_metadata;
  bool may_create_database = false;  // as leader, this node may create the initial database
  // Id of the last `seshat recover`, or 0 if there was none; nullopt if unknown.
  std::optional<std::uint64_t> recovery_id;

  // Returns the id of the database's history. The id changes with each restore or recovery. WAL
  // positions and transaction ids are unique only within one history.
  [[nodiscard]] std::string database_history_id() const {
    return std::to_string(wal_metadata.database.random_id) +
           (recovery_id.value_or(0) == 0 ? "" : "-" + std::to_string(*recovery_id));
  }

  friend bool operator==(const RaftGroupView&, const RaftGroupView&) = default;
};

// The interface through which the threads that manage PostgreSQL use the Raft group for SQL.
class RaftGroup {
 public:
  // Receives the group's events on threads of the node, one call at a time. The listener's
  // functions must not block or call set_listener().
  class Listener {
   public:
    // Called when view() has changed. On the leader, new WAL alone does not cause a call.
    virtual void on_view_changed() = 0;
    virtual void on_message(NodeId from, const EncodedMessage& message) = 0;
    // Offers a message on a fast path that bypasses the event loop. The event loop has not
    // validated the sending node yet, and the message may overtake earlier ones. Returns false if
    // the message must also be passed to on_message().
    [[nodiscard]] virtual bool try_fast_path_receive(NodeId from,
                                                     const EncodedMessage& message) = 0;
    virtual void on_peer_disconnected(NodeId node) = 0;

   protected:
    ~Listener() = default;
  };
  using DoneCallback = std::function<void(bool)>;

  // Sets the listener; null removes it. After this returns, the previous listener is not called.
  virtual void set_listener(Listener* listener) = 0;
  [[nodiscard]] virtual RaftGroupView view() const = 0;

  // Proposes an encoded SqlLogEntry if this node leads in `term`. `done` gets true if the entry was
  // committed and took effect. It gets false if the entry failed or its outcome is unknown.
  // Callbacks may run inside this call, so hold no lock.
  virtual void propose(Term term, std::string entry, DoneCallback done) = 0;
  // Calls `done` when a majority of the voters has stored all log entries committed so far. Only
  // voters with a copy of the SQL database count. `done` may never run: it is dropped when `term`
  // ends. If too many callbacks are waiting, a later call replaces the newest one.
  virtual void await_replica_majority(Term term, std::function<void()> done) = 0;
  // Tells await_replica_majority() which other nodes have a copy of the SQL database.
  virtual void set_replicas(Term term, std::vector<NodeId> replicas) = 0;
  // Reads a batch of WAL pieces (chunks of WAL) from the Raft log, starting at piece number
  // `first_piece`. The batch is empty if the log lacks that piece. Blocks on the disk.
  [[nodiscard]] virtual Result<std::vector<WalPiece>> read_wal(std::uint64_t first_piece) = 0;

  // Returns whether this node leads in `term` and holds a lease. The lease guarantees that no other
  // node can become leader before this call returns.
  [[nodiscard]] virtual bool has_lease(Term term) = 0;
  // Confirms that this node leads in `term`, by its lease or by asking a majority. `done` gets true
  // if no other node had taken over before this call.
  virtual void confirm_leadership(Term term, DoneCallback done) = 0;
  // Requests a leadership transfer by setting RaftGroupView::transfer_target for a few seconds.
  // PostgresSupervisor then stops PostgreSQL and performs the transfer. nullopt cancels the
  // request.
  virtual void request_leadership_transfer(std::optional<NodeId> target) = 0;
  // Sets the nodes that are ready to become the primary. `seshat transfer-leader` waits until its
  // target is among them.
  virtual void set_transfer_candidates(std::vector<NodeId> candidates) = 0;
  virtual void transfer_leadership(NodeId target) = 0;

  // Reports whether this node has a copy of the SQL database. A new node needs a copy to become a
  // voter. A node may leave the cluster only when a majority of the other nodes has a copy.
  virtual void set_has_database_copy(bool has_copy) = 0;
  // Makes the Raft leader write to its disk, to find out whether the disk still works. If the disk
  // has stalled, the leader notices and transfers leadership.
  virtual void probe_disk() = 0;
  // Sends a message to another node. Messages of one kind keep their order, but may be lost.
  virtual void send(NodeId to, EncodedMessage message) = 0;

 protected:
  ~RaftGroup() = default;
};

// The add-on's part in a node, as its part in the server finds it.
class RaftGroupOwner {
 public:
  [[nodiscard]] virtual RaftGroup& raft_group() = 0;

 protected:
  ~RaftGroupOwner() = default;
};

// Returns null unless sql.enabled is set. add_ons/sql/on_node.hpp has the body.
[[nodiscard]] std::unique_ptr<NodeAddOn> open_group(const NodeParts& node);

}  // namespace seshat::sql

#endif  // SESHAT_ADD_ONS_SQL_GROUP_HPP
