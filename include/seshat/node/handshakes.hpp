// SPDX-License-Identifier: Apache-2.0
// seshat/node/handshakes.hpp - answers the handshakes of peers, and handles their answers.
//
//   Hello ──> a second process, or one with old data? ──> Membership ──> HelloReply
//                 └── ask who answers at the member's name (cluster/copies.hpp)
//
// Threads: the event loop only.
#ifndef SESHAT_NODE_HANDSHAKES_HPP
#define SESHAT_NODE_HANDSHAKES_HPP

#include <functional>
#include <map>
#include <optional>
#include <string>
#include <utility>

#include "seshat/base/timeouts.hpp"
#include "seshat/cluster/copies.hpp"
#include "seshat/node/cluster_member.hpp"

namespace seshat {

// Decides which peers a ClusterMember talks to.
class Handshakes {
 public:
  using SendReply = std::function<void(HelloReply)>;

  explicit Handshakes(ClusterMember& member) : member_(member) {}

  // Accepts or refuses a peer's handshake, and passes the reply to `send_reply`.
  void on_hello(const Hello& hello, const SendReply& send_reply);
  // Handles a peer's acceptance of this node's handshake. Disconnects the peer if this node does
  // not accept the peer in return.
  void on_peer_up(NodeId peer, const Hello& hello);
  // Handles a peer's refusal of this node's handshake.
  void on_peer_refused(NodeId peer, const HelloReply& refusal_reply);
  // Stops a node without peers if its original answers at its name. Call it once, at the start.
  void look_for_original();

 private:
  // Returns whether the sender of `hello` has old data, or has asked to be checked.
  [[nodiscard]] bool is_outdated(const Hello& hello) const;
  // Returns the last report of `peer` to this node, or else to a node that has passed it on.
  [[nodiscard]] std::optional<ReportedLog> last_reported_log(NodeId peer) const;
  void answer(const Hello& hello, const SendReply& send_reply);
  void refuse_outdated(const Hello& hello, const SendReply& send_reply);
  void refuse_copy(const Hello& hello, const SendReply& send_reply);
  void stop_as_copy(const std::string& reason);
  void reconnect_as_outdated(NodeId refusing_peer);
  void log_refused_peer(const Hello& hello, const std::string& reason);

  ClusterMember& member_;
  const ClusterMember::Environment& environment_ = member_.environment_;
  Membership& membership_ = member_.membership_;
  const Logger& logger_ = member_.logger_;
  std::map<NodeId, ReportedLog> passed_on_logs_;
};

// A new process of a connected member is either a copy, or a restart that the old connection has
// not noticed yet. It is a copy if another process answers a request that is sent now.
// A process with old data must answer that request itself, which shows that the name leads to it.
// A node that has really moved has all its entries, so `seshat relocate` is no excuse.
inline void Handshakes::on_hello(const Hello& hello, const SendReply& send_reply) {
  const std::optional<Hello> known = membership_.peer_hello(hello.node_id);
  const bool must_answer = is_outdated(hello);
  const bool is_second =
      known && are_different_runs(*known, hello) && member_.is_connected(hello.node_id);
  if (!must_answer && !is_second) return answer(hello, send_reply);
  const auto on_reply = [this, hello, send_reply, must_answer](const Result<CallReply>& reply) {
    const bool is_copy = reply && reply->hello && !reply->hello->is_outdated &&
                         are_different_runs(*reply->hello, hello);
    const bool lacks_name =
        must_answer && !(reply && reply->hello && reply->hello->run_id == hello.run_id);
    environment_.post([this, hello, send_reply, is_copy, lacks_name] {
      if (is_copy) return refuse_copy(hello, send_reply);
      if (lacks_name) return refuse_outdated(hello, send_reply);
      answer(hello, send_reply);
    });
  };
  member_.network()->send_rpc(
      member_.dial_addr(hello.node_id),
      {member_.id(), membership_.cluster_id(), {}, {}, must_answer && !is_second},
      timeouts::kCopyCheckMs, on_reply);
}

inline void Handshakes::look_for_original() {
  if (member_.own_name_.addr_of_original().empty() || member_.network() == nullptr) return;
  const auto on_reply = [this, self = membership_.self()](const Result<CallReply>& reply) {
    if (!reply || !reply->hello || !are_different_runs(*reply->hello, self)) return;
    environment_.post([this] {
      stop_as_copy("another process already runs as this node at " +
                   member_.own_name_.addr_of_original());
    });
  };
  member_.network()->send_rpc(member_.own_name_.addr_of_original(),
                              {member_.id(), membership_.cluster_id(), {}, {}, true},
                              timeouts::kCopyCheckMs, on_reply);
}

inline bool Handshakes::is_outdated(const Hello& hello) const {
  if (membership_.why_peer_is_refused(hello)) return false;
  const std::optional<ReportedLog> earlier = last_reported_log(hello.node_id);
  return hello.is_outdated || (earlier && has_older_data(hello, *earlier));
}

inline std::optional<ReportedLog> Handshakes::last_reported_log(NodeId peer) const {
  const std::optional<Hello> known = membership_.peer_hello(peer);
  const auto* report = member_.peer_statuses_.last_status_report(peer);
  if (known && report != nullptr) return reported_log(*known, report->status);
  const auto passed_on = passed_on_logs_.find(peer);
  return passed_on == passed_on_logs_.end() ? std::nullopt : std::optional(passed_on->second);
}

inline void Handshakes::refuse_outdated(const Hello& hello, const SendReply& send_reply) {
  const std::string id = std::to_string(hello.node_id.value);
  const std::string reason =
      "this process does not answer at " + membership_.peer_addr(hello.node_id) +
      ", and has an old copy of the data of node " + id +
      ", or is a clone. `seshat fork` makes a copy part of a new cluster. If it is node " + id +
      ", let that name lead to it. If that node has moved without its newest data, remove it "
      "(seshat leave " +
      id + "), and let it join with an empty data directory";
  // This node may have accepted the process before another peer found it out. Its word that the
  // member has moved must not count against the member.
  if (const auto known = membership_.peer_hello(hello.node_id);
      known && known->run_id == hello.run_id)
    membership_.forget_peer(hello.node_id);
  log_refused_peer(hello, reason);
  send_reply(
      {.reason = reason, .receiver_hello = member_.make_local_hello(), .is_dialer_outdated = true});
}

inline void Handshakes::refuse_copy(const Hello& hello, const SendReply& send_reply) {
  const std::string reason =
      "another process already runs as node " + std::to_string(hello.node_id.value) + " at " +
      membership_.peer_addr(hello.node_id) + ", so this one has a copy of its data";
  log_refused_peer(hello, reason);
  send_reply(
      {.reason = reason, .receiver_hello = member_.make_local_hello(), .is_dialer_copy = true});
}

inline void Handshakes::answer(const Hello& hello, const SendReply& send_reply) {
  // A joining node can't check the peer until it knows the cluster id, so the reply is deferred
  // until then. The reply must not wait for the end of the join, because the join may depend on a
  // connection to this peer.
  if (ClusterJoiner* joiner = member_.joiner_.get();
      joiner != nullptr && membership_.cluster_id().empty()) {
    // Remember this peer as another address to join through. This node may have to repeat its join
    // request, and the original address may no longer answer.
    if (hello.to == member_.id()) joiner->add_member_address(hello.addr);
    if (hello.to == member_.id() && !hello.cluster_id.empty() &&
        joiner->bootstrap_decider() != nullptr)
      joiner->bootstrap_decider()->note_cluster_exists();
    member_.deferred_handshakes_[hello.node_id] = [this, hello, send_reply] {
      answer(hello, send_reply);
    };
    return;
  }
  HelloReply reply;
  const auto refusal_reason = membership_.why_peer_is_refused(hello);
  reply.accepted = !refusal_reason.has_value();
  reply.reason = refusal_reason.value_or("");
  reply.receiver_hello = member_.make_local_hello();
  reply.is_dialer_removed = membership_.is_from_removed_member(hello);
  reply.is_dialer_copy = membership_.is_from_before_relocation(hello);
  if (refusal_reason) log_refused_peer(hello, *refusal_reason);
  if (!refusal_reason) {
    membership_.on_peer_accepted(hello);
    for (const auto& [peer, addr] : member_.peer_dial_addrs()) {
      if (const std::optional<ReportedLog> log = last_reported_log(peer);
          log && peer != hello.node_id)
        reply.receiver_hello.reported_logs.push_back(*log);
    }
  }
  member_.refresh_peers();  // the peer may be a new member that this node does not dial yet
  send_reply(std::move(reply));
}

inline void Handshakes::on_peer_up(NodeId peer, const Hello& hello) {
  // The peer has accepted this node. This node must also accept the peer.
  if (const auto refusal_reason = membership_.why_peer_is_refused(hello)) {
    log_refused_peer(hello, *refusal_reason);
    member_.network()->disconnect(peer, *refusal_reason);
    return;
  }
  membership_.on_peer_accepted(hello);
  membership_.on_accepted_by_peer(peer);
  for (const ReportedLog& log : hello.reported_logs) {
    ReportedLog& kept = passed_on_logs_[log.node_id];
    if (kept.incarnation != log.incarnation || kept.length < log.length) kept = log;
  }
  // That peer has now found this process at the member's name.
  member_.own_name_.end_doubt();
  if (member_.refused_as_outdated_by_.contains(peer)) member_.refused_as_outdated_by_.clear();
  member_.peer_statuses_.on_handshake_accepted(peer);
  logger_.debug("peer is up", {{"peer", peer}});
}

inline void Handshakes::on_peer_refused(NodeId peer, const HelloReply& refusal_reply) {
  if (refusal_reply.is_dialer_copy &&
      refusal_reply.receiver_hello.cluster_id == membership_.cluster_id())
    return stop_as_copy(refusal_reply.reason);
  member_.own_name_.record_refusal_by_peer();
  if (refusal_reply.is_dialer_outdated) reconnect_as_outdated(peer);
  if (refusal_reply.receiver_hello.node_id == peer)
    membership_.on_refused_by_peer(refusal_reply.receiver_hello);
  if (refusal_reply.is_dialer_removed && !std::exchange(member_.was_removed_, true)) {
    environment_.storage.mark_node_removed();
    logger_.info(
        "stopping: this node was removed from its cluster, which no longer needs its data "
        "directory",
        {{"told_by", peer}, {"data_dir", environment_.config.node.data_dir}});
    member_.change_coordinator_->on_self_removed();
  }
  if (refusal_reply.is_dialer_removed) return;
  if (membership_.peer_record_predates_our_join(refusal_reply.receiver_hello))
    return logger_.debug("a peer does not know yet that this node has joined", {{"peer", peer}});
  if (member_.peer_statuses_.record_refusal_reason_if_new(peer, refusal_reply.reason))
    logger_.error("a peer refuses this node", {{"peer", peer}, {"reason", refusal_reply.reason}});
}

// A peer that has restarted does not know how far the member's log went, and may have accepted this
// process. So this process repeats all its handshakes, and says itself that its data is old.
inline void Handshakes::reconnect_as_outdated(NodeId refusing_peer) {
  const bool was_outdated = member_.is_outdated();
  member_.refused_as_outdated_by_.insert(refusing_peer);
  if (was_outdated) return;
  member_.refresh_hello_and_voting();
  for (const auto& [peer, addr] : member_.peer_dial_addrs())
    member_.network()->disconnect(peer, "this node has started with old data");
}

// Marks the directory first. Otherwise it could take the member's place when that restarts.
inline void Handshakes::stop_as_copy(const std::string& reason) {
  NodeIdentity identity = environment_.storage.identity();
  identity.is_copy = true;
  const Result<void> recorded = environment_.storage.record_identity(identity);
  environment_.stop_on_fatal_error(
      reason + ". " + (recorded ? std::string(kCopyAdvice) : recorded.error().text),
      "stopping: this node runs on a copy of a member's data");
}

inline void Handshakes::log_refused_peer(const Hello& hello, const std::string& reason) {
  if (membership_.is_from_unlisted_new_member(hello))
    return logger_.debug("a peer is not in the list of members yet", {{"peer", hello.node_id}});
  if (!member_.peer_statuses_.record_refusal_reason_if_new(hello.node_id, reason)) return;
  if (membership_.is_from_removed_member(hello))
    return logger_.info("told a node that it has left the cluster", {{"peer", hello.node_id}});
  logger_.warn("refused a peer", {{"peer", hello.node_id}, {"reason", reason}});
}

}  // namespace seshat

#endif  // SESHAT_NODE_HANDSHAKES_HPP
