// SPDX-License-Identifier: Apache-2.0
// seshat/node/group.hpp - the interface that all kinds of Raft group share.
//
//   GroupKind::kSystem   ClusterMember   node/cluster_member.hpp
//   GroupKind::kData     Shard           node/shard.hpp
//   GroupKind::kSql      SqlGroup        add_ons/sql/sql_group.hpp
//
// To add a kind, derive from Group, and return it from NodeAddOn::find_group(). The leader of the system
// group adds the new group to the shard map (Placement::desired_shard_map). Every node then opens
// the group.
//
// Threads: the event loop only.
#ifndef SESHAT_NODE_GROUP_HPP
#define SESHAT_NODE_GROUP_HPP

#include <memory>
#include <utility>

#include "seshat/cluster/replica.hpp"
#include "seshat/cluster/state_machine.hpp"

namespace seshat {

// The base class of a node's Raft groups: the system group, the shards and the SQL group.
class Group {
 public:
  // The arguments of start().
  struct StartOptions {
    GroupId id;
    raft::Config config;
    raft::Restored restored_raft_state;
    std::uint64_t request_timeout_ms;
    Replica::Dependencies dependencies;
    bool is_joining = false;  // this node is not one of the group's initial voters
  };

  Group() = default;
  Group(const Group&) = delete;
  Group& operator=(const Group&) = delete;
  virtual ~Group() = default;

  // Returns the group's state machine. The node restores it from storage and then calls start(). No
  // other function may be called before that.
  [[nodiscard]] virtual StateMachine& state_machine() = 0;
  virtual void start(StartOptions options) {
    replica_ = std::make_unique<Replica>(options.id, options.config,
                                         std::move(options.restored_raft_state),
                                         options.request_timeout_ms, options.dependencies);
  }
  // Does the group's periodic work.
  virtual void tick() = 0;
  // Passes the Raft output of this loop iteration to the disk and the network. If
  // `may_delay_proposals` is set, new proposals may wait for a larger batch (see BatchingPolicy).
  virtual void end_loop_iteration(bool /*may_delay_proposals*/) { replica_->process_ready(); }
  // Called after the storage has applied entries or installed a snapshot.
  virtual void on_state_machine_changed() {}
  // Begins the shutdown: the group refuses proposals from now on.
  virtual void begin_stop() { is_stopping_ = true; }
  // Sets the fields of `status` that depend on the kind of group.
  virtual void fill_status(GroupStatus& status) const = 0;

  [[nodiscard]] Replica& replica() const { return *replica_; }
  [[nodiscard]] const raft::Raft& raft() const { return replica_->raft(); }

 protected:
  std::unique_ptr<Replica> replica_;
  bool is_stopping_ = false;
};

}  // namespace seshat

#endif  // SESHAT_NODE_GROUP_HPP
