// SPDX-License-Identifier: Apache-2.0
// seshat/sql/group.hpp - the Raft group for SQL, as the threads that run PostgreSQL see it.
//
// node/sql_group.hpp implements this interface.
//
// Threads: any. Callbacks run on the event loop, and must not block. After the loop has ended, they
//          are destroyed without being called.
#ifndef SESHAT_SQL_GROUP_HPP
#define SESHAT_SQL_GROUP_HPP

#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/format/raft_types.hpp"
#include "seshat/format/records.hpp"
#include "seshat/sql/wal_log.hpp"

namespace seshat::sql {

using raft::NodeId;
using raft::Term;

// What this node knows at one moment.
struct View {
  NodeId self;
  NodeId leader;  // 0: unknown
  Term term;
  // This node is the leader, and has applied all entries of earlier leaders.
  bool leads = false;
  std::vector<NodeId> members;  // of the cluster
  std::vector<NodeId> voters;
  bool disk_low = false;
  bool is_stopping = false;
  std::optional<NodeId> transfer_to;  // a planned handover is requested; 0: to any node
  WalLog log;
  bool may_create = false;  // a leader without a copy may create the first database
  std::optional<std::uint64_t>
      history;  // see ClusterMembership::sql_history; nullopt: not known yet

  // Returns the name under which positions in the WAL and ids of transactions are unique.
  [[nodiscard]] std::string history_name() const {
    return std::to_string(log.database.token) +
           (history.value_or(0) == 0 ? "" : "-" + std::to_string(*history));
  }

  friend bool operator==(const View&, const View&) = default;
};

class Group {
 public:
  // Called on threads of the node, one call at a time. They must not block, nor call listen().
  class Listener {
   public:
    virtual void view_changed() = 0;  // but not for each piece on the leader
    virtual void received(NodeId from, const EncodedMessage& message) = 0;
    // Before the event loop has checked the sender, and perhaps before received() has got earlier
    // messages. False: received() must get this one, too.
    [[nodiscard]] virtual bool received_early(NodeId from, const EncodedMessage& message) = 0;
    virtual void disconnected(NodeId node) = 0;

   protected:
    ~Listener() = default;
  };
  using Done = std::function<void(bool)>;

  // Null: none. When this returns, the previous listener is not called any more.
  virtual void listen(Listener* listener) = 0;
  [[nodiscard]] virtual View view() const = 0;

  // Proposes an encoded Entry if this node leads in `term`. done(true): it is committed, and it
  // counts. done(false): it does not count, or that is unknown. Callbacks may run in this call, so hold no lock.
  virtual void propose(Term term, std::string entry, Done done) = 0;
  // Calls `done` when a majority of the voters has a copy, and has on disk all entries that are
  // committed now. It is dropped when `term` ends, and may be dropped in favour of a later one.
  virtual void await_copies(Term term, std::function<void()> done) = 0;
  // The other nodes that count for await_copies().
  virtual void set_replicas(Term term, std::vector<NodeId> replicas) = 0;
  // Some pieces from `first` on; none if that one is not kept. Blocks on the disk.
  [[nodiscard]] virtual Result<std::vector<Piece>> read(std::uint64_t first) = 0;

  // Whether this node leads in `term`, and no other node can lead before this call returns.
  [[nodiscard]] virtual bool has_lease(Term term) = 0;
  // Without a lease, asks a majority. done(true): no other node has led until this call.
  virtual void confirm(Term term, Done done) = 0;
  // Sets View::transfer_to for a few seconds, so that the keeper stops its server first.
  virtual void request_transfer(std::optional<NodeId> to) = 0;
  // `seshat transfer-leader` waits until its node is one of these.
  virtual void set_candidates(std::vector<NodeId> candidates) = 0;
  virtual void transfer_leadership(NodeId to) = 0;

  // A new node becomes a voter only when it has a copy of the database. A node leaves only when a
  // majority of the others has one.
  virtual void set_has_copy(bool has_copy) = 0;
  // On the leader: makes Raft write to the disk. If that has stalled, Raft notices it and hands
  // over.
  virtual void probe_disk() = 0;
  // Messages of one kind keep their order, but they may be lost.
  virtual void send(NodeId to, EncodedMessage message) = 0;

 protected:
  ~Group() = default;
};

}  // namespace seshat::sql

#endif  // SESHAT_SQL_GROUP_HPP
