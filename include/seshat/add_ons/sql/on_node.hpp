// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/on_node.hpp - connects the Raft group for SQL to a node.
//
// Threads: see NodeAddOn.
#ifndef SESHAT_ADD_ONS_SQL_ON_NODE_HPP
#define SESHAT_ADD_ONS_SQL_ON_NODE_HPP

#include "seshat/add_ons/sql/sql_group.hpp"
#include "seshat/node/add_on.hpp"
#include "seshat/node/cluster_member.hpp"
#include "seshat/node/disks/guard.hpp"

namespace seshat {

class SqlOnNode final : public NodeAddOn, public sql::RaftGroupOwner {
 public:
  explicit SqlOnNode(NodeParts node) : node_(std::move(node)) {}

  [[nodiscard]] sql::RaftGroup& raft_group() override { return group_; }
  [[nodiscard]] Group* find_group(GroupKind kind) override {
    return kind == GroupKind::kSql ? &group_ : nullptr;
  }
  void tick() override {
    const Membership& membership = node_.local_member.membership();
    // A new fork must not write to the WAL archive under the name of the original.
    if (membership.is_record_inherited()) return;
    group_.update_cluster_view(membership.desired_configuration(), membership.record(),
                               node_.storage.disk_low(), node_.disk_guard.sql_needs_low_disk());
  }
  [[nodiscard]] bool try_receive_at_once(NodeId from, const EncodedMessage& message) override {
    return is_own(message) && group_.try_receive_off_event_loop(from, message);
  }
  void receive(NodeId from, const EncodedMessage& message) override {
    if (is_own(message)) group_.receive(from, message);
  }
  void on_peer_down(NodeId peer) override { group_.on_peer_down(peer); }

 private:
  [[nodiscard]] static bool is_own(const EncodedMessage& message) {
    return message.kind == EncodedMessageKind::kSqlReport ||
           message.kind == EncodedMessageKind::kSqlTunnel;
  }

  const NodeParts node_;
  SqlGroup group_{{node_.local_member.id(), node_.clock, node_.post,
                   [this](GroupId group, auto work) {
                     node_.storage.read_from_disk(group, DiskReadKind::kManyLookups,
                                                  std::move(work));
                   },
                   node_.send_now, node_.run_or_post}};
};

inline std::unique_ptr<NodeAddOn> sql::open_group(const NodeParts& node) {
  return node.config.sql.enabled ? std::make_unique<SqlOnNode>(node) : nullptr;
}

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_SQL_ON_NODE_HPP
