// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/membership.hpp - which nodes are members, which may vote, and which are refused.
//
//   initial_members ─┐                 ┌─> why_peer_is_refused(): whether to accept a peer
//   handshakes ──────┼──> Membership ──┼─> may_vote(): whether this node may vote
//   system group ────┘                 ├─> next_record_to_propose(): the next membership record
//                                      └─> desired_configuration(): the voters and learners
//
// The system group stores the membership record, which has the desired state of each member. Each
// group's leader changes its Raft configuration to match the record (cluster/cluster_changes.hpp):
//
//   join ──> joining ── caught up ──> active ── leave ──> leaving ── out of all groups ──> removed
//            (learner)                (voter)
//
// A removed node may join again under the same id, with an empty data directory.
//
// Every data directory has a random id, its incarnation. The membership record stores the
// incarnation of each node (NodeInfo). A node that returns with another incarnation has lost its
// log and its votes, and is refused.
//
// Guarantees: a node that lost its data never votes under its old id.
// Threads:    none inside; the loop.
// Needs:      format/records.hpp. No clock, no I/O, so the simulator runs the same code.
#ifndef SESHAT_CLUSTER_MEMBERSHIP_HPP
#define SESHAT_CLUSTER_MEMBERSHIP_HPP

#include <algorithm>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>

#include "seshat/cluster/copies.hpp"
#include "seshat/cluster/origin.hpp"
#include "seshat/cluster/topology.hpp"
#include "seshat/config/address.hpp"
#include "seshat/format/add_on_list.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// Tracks the cluster's members, and decides which nodes may vote and which peers are refused.
class Membership {
 public:
  // This node's handshake message, plus whether the node started with neither a log nor a vote.
  struct LocalNodeInfo : Hello {
    bool started_empty = false;
    std::map<NodeId, std::string> fork_addrs = {};  // see NodeIdentity
  };

  // Creates the membership state of the node `self`. `initial_member_addrs` is
  // cluster.initial_members, including this node. The map is empty on a joining node.
  Membership(LocalNodeInfo self, std::map<NodeId, std::string> initial_member_addrs)
      : self_(std::move(self)) {
    set_bootstrap_members(std::move(initial_member_addrs));
  }

  // Sets the initial members' addresses and data directory ids, which come from the NodeOrigin.
  void set_bootstrap_members(std::map<NodeId, std::string> initial_member_addrs,
                             std::map<NodeId, std::uint64_t> incarnations = {}) {
    initial_member_incarnations_ = std::move(incarnations);
    joins_existing_cluster_ = !initial_member_addrs.contains(self_.node_id);
    set_initial_members(std::move(initial_member_addrs));
  }

  // Sets this node's address for peers. Call it before the first handshake.
  void set_own_addr(std::string addr) { self_.addr = std::move(addr); }

  // ---- handshakes
  // Returns the handshake message that describes this node to its peers.
  [[nodiscard]] Hello make_hello(bool log_is_empty, bool voted_for_another) const;
  // Returns why a peer must be refused and how to fix that, or nullopt to accept the peer.
  [[nodiscard]] std::optional<std::string> why_peer_is_refused(const Hello& hello) const;
  // Returns whether the sender of `hello` was removed and still has its old data directory.
  [[nodiscard]] bool is_from_removed_member(const Hello& hello) const {
    if (is_incarnation_fenced(hello.incarnation)) return true;
    if (!stored_membership_) return false;
    const auto member = stored_membership_->members.find(hello.node_id);
    return member != stored_membership_->members.end() &&
           member->second.state == MemberState::kRemoved &&
           member->second.incarnation == hello.incarnation;
  }
  // Returns whether `hello` comes from a directory that a member has left behind when it moved.
  [[nodiscard]] bool is_from_before_relocation(const Hello& hello) const {
    const auto is_later = [&](const auto& nodes) {
      const auto known = nodes.find(hello.node_id);
      return known != nodes.end() && known->second.incarnation == hello.incarnation &&
             known->second.addr != hello.addr &&
             known->second.relocated_at_ms > hello.relocated_at_ms;
    };
    return is_from_this_cluster(hello) &&
           (is_later(peer_hellos_) ||
            (stored_membership_ && is_later(stored_membership_->members)));
  }
  // Returns whether the data directory with the id `incarnation` is fenced: banned from the
  // cluster, because the recovery of a shard declared its node lost.
  [[nodiscard]] bool is_incarnation_fenced(std::uint64_t incarnation) const {
    return std::ranges::count(fenced_incarnations_, incarnation) != 0;
  }
  void update_from_shard_map(const ShardMap& map) {
    fenced_incarnations_ = map.fenced_incarnations;
    self_.shard_count = initial_shard_count(map);
    set_initial_members(initial_members_);
  }
  // Returns whether the sender of `hello` has joined so recently that this node does not list it
  // yet. The peer's cluster id proves the join: only a member could have given it that id.
  [[nodiscard]] bool is_from_unlisted_new_member(const Hello& hello) const {
    return is_from_this_cluster(hello) && !is_from_removed_member(hello) &&
           !member_addrs().contains(hello.node_id);
  }
  // Returns whether the peer's membership record is from before this node joined. Two nodes that
  // join at the same time refuse each other until they have received the newer record.
  [[nodiscard]] bool peer_record_predates_our_join(const Hello& hello) const {
    return is_from_this_cluster(hello) && hello.membership_version < membership_version_at_join_;
  }
  // Records that this node has accepted the peer that sent `hello`.
  void on_peer_accepted(const Hello& hello) {
    peer_hellos_[hello.node_id] = hello;
    reset_peer_silence_timer(hello);
  }
  // Records that the peer that sent `hello` has refused this node.
  void on_refused_by_peer(const Hello& hello);
  void on_accepted_by_peer(NodeId id) { peers_that_refused_us_.erase(id); }
  void forget_peer(NodeId id) { peer_hellos_.erase(id); }
  // Forgets peers that have been silent for some seconds. Otherwise a misconfigured peer would keep
  // the cluster from forming, even after being shut down. Call this every second until this node
  // has a log entry or has voted.
  void forget_silent_peers(const std::function<bool(NodeId)>& is_connected);
  // Returns whether peer `id` was last accepted with the data directory id `incarnation`.
  [[nodiscard]] bool peer_incarnation_matches(NodeId id, std::uint64_t incarnation) const {
    const auto found = peer_hellos_.find(id);
    return found != peer_hellos_.end() && found->second.incarnation == incarnation;
  }
  // Returns the last accepted handshake of peer `id`, or nullopt if there is none.
  [[nodiscard]] std::optional<Hello> peer_hello(NodeId id) const {
    const auto found = peer_hellos_.find(id);
    return found == peer_hellos_.end() ? std::nullopt : std::optional(found->second);
  }
  // Returns the peer whose last accepted handshake has this Hello::run_id, or 0.
  [[nodiscard]] NodeId peer_with_run_id(std::uint64_t run_id) const {
    for (const auto& [id, hello] : peer_hellos_) {
      if (hello.run_id == run_id) return id;
    }
    return {};
  }

  // ---- the system group
  // Adopts a record from the system group. The log of a fork begins with records of the original
  // cluster. The copies translate them, and nodes that join later skip them.
  void set_record(ClusterMembership record) {
    if (self_.cluster_id.empty()) self_.cluster_id = record.cluster_id;
    is_record_inherited_ = record.cluster_id != self_.cluster_id;
    if (!is_record_inherited_) {
      stored_membership_ = std::move(record);
    } else if (!self_.fork_addrs.empty()) {
      if (!stored_membership_) awaited_copies_ = self_.fork_addrs;
      awaited_copies_.erase(self_.node_id);
      stored_membership_ = forked_record(std::move(record), self_.cluster_id, self_.fork_addrs);
    }
    update_disabled_add_ons();
  }
  // Returns whether a record of another cluster in this node's log can be explained by a fork.
  [[nodiscard]] bool may_inherit_records() const {
    return joins_existing_cluster_ || !self_.fork_addrs.empty();
  }
  // Returns whether this cluster is a fork that has not stored a record of its own yet.
  [[nodiscard]] bool is_record_inherited() const { return is_record_inherited_; }
  // Returns the nodes of a new fork whose status is missing. This node votes only when it has heard
  // from all: the copies were made at different times, and the newest one must lead.
  [[nodiscard]] const std::map<NodeId, std::string>& awaited_copies() const {
    return awaited_copies_;
  }
  void on_peer_status(NodeId id) { awaited_copies_.erase(id); }
  [[nodiscard]] const std::optional<ClusterMembership>& record() const {
    return stored_membership_;
  }
  // Returns the membership record that the leader should propose, or nullopt if the current one is
  // up to date. A new cluster gets the id `fresh_cluster_id`.
  [[nodiscard]] std::optional<ClusterMembership> next_record_to_propose(
      const std::string& fresh_cluster_id, std::uint64_t time_ms) const;

  // ---- the cluster version (format/cluster_version.hpp)
  // Returns the version whose rules this node follows. A node that replays the log sees older
  // records, or none. All its peers run at least the previous release, so that version is safe.
  [[nodiscard]] ClusterVersion cluster_version() const {
    return std::max(stored_membership_ ? stored_membership_->cluster_version() : ClusterVersion{},
                    ClusterVersion::kPrevious);
  }
  // Returns a copy of the membership record with a higher cluster version. Returns nullopt if any
  // member does not accept that version. Also returns nullopt while a member is down, because it
  // may restart with an older release.
  [[nodiscard]] std::optional<ClusterMembership> membership_with_upgraded_version(
      const std::function<bool(NodeId)>& is_connected) const;

  // ---- members
  // Returns the peer addresses of all members that are not removed, including this node.
  [[nodiscard]] std::map<NodeId, std::string> member_addrs() const;
  [[nodiscard]] std::optional<MemberState> member_state(NodeId id) const {
    if (!stored_membership_) return std::nullopt;
    const auto member = stored_membership_->members.find(id);
    return member == stored_membership_->members.end() ? std::nullopt
                                                       : std::optional(member->second.state);
  }
  // Returns the voters and learners that the groups should have according to the membership record.
  [[nodiscard]] raft::Configuration desired_configuration() const;
  // Returns whether every initial member has started, or is being removed.
  [[nodiscard]] bool have_initial_members_started() const {
    return stored_membership_ &&
           std::ranges::none_of(stored_membership_->members, [](const auto& member) {
             return has_never_started(member.second);
           });
  }
  // Returns whether all members can run Lua scripts. Ignores initial members that never started.
  [[nodiscard]] bool all_members_support_lua() const {
    return !stored_membership_ ||
           std::ranges::none_of(stored_membership_->members, [](const auto& member) {
             return is_active_or_joining(member.second) && lacks_lua(member.second.capabilities);
           });
  }
  // Returns the add-ons whose commands may enter a log (format/add_on_list.hpp).
  [[nodiscard]] std::string add_ons() const {
    return stored_membership_ ? stored_membership_->add_ons : add_ons_of_founders();
  }
  // Returns the names of this program's other add-ons, with spaces between. Usually there are none.
  [[nodiscard]] const std::string& disabled_add_ons() const {
    if (!stored_membership_) update_disabled_add_ons();
    return disabled_add_ons_;
  }
  // Returns the reply to a node that asks to join. Call it on the leader of the system group.
  [[nodiscard]] CallReply make_join_reply(const Hello& hello) const;
  // Returns a copy of the membership record with the sender of `hello` added as a learner. Returns
  // nullopt if the sender is already a member.
  [[nodiscard]] std::optional<ClusterMembership> membership_with_new_member(
      const Hello& hello, std::uint64_t time_ms) const;
  // Returns a copy of the membership record in which member `id` has `state`.
  [[nodiscard]] ClusterMembership membership_with_member_state(NodeId id, MemberState state,
                                                               std::uint64_t time_ms) const;
  // Takes the cluster id and the peers from the reply to a successful join request. This node uses
  // them until the membership record arrives through the log.
  void on_join_accepted(const ClusterMembership& membership);

  // ---- voting
  // Returns whether this node may vote in `group`. `has_voted` says whether this process has
  // already cast a vote.
  [[nodiscard]] bool may_vote(GroupId group, bool has_voted) const;
  // Returns a peer that keeps this empty node from voting. Such a peer has data or has refused this
  // node. Either may mean that this node has lost its data. Returns nullopt if there is no such
  // peer, or if a membership record exists.
  [[nodiscard]] std::optional<NodeId> peer_blocking_our_vote() const;
  // Returns whether the membership record lists this node with its current data directory.
  [[nodiscard]] bool is_self_recorded_as_member() const {
    if (!stored_membership_) return false;
    const auto member = stored_membership_->members.find(self_.node_id);
    return member != stored_membership_->members.end() &&
           member->second.state != MemberState::kRemoved &&
           member->second.incarnation == self_.incarnation;
  }
  // Returns whether this node has lost its data: the membership record lists its node id with a
  // different data directory.
  [[nodiscard]] bool has_lost_own_data() const {
    if (!stored_membership_) return false;
    const auto member = stored_membership_->members.find(self_.node_id);
    return member != stored_membership_->members.end() && member->second.incarnation != 0 &&
           member->second.incarnation != self_.incarnation;
  }

  // ---- addresses
  // Returns the address at which node `id` accepts peers, or "" if the address is unknown.
  [[nodiscard]] std::string peer_addr(NodeId id) const {
    const auto addrs = member_addrs();
    const auto found = addrs.find(id);
    return found == addrs.end() ? std::string() : found->second;
  }
  // Returns the address at which node `id` accepts clients, or "" if the address is unknown.
  [[nodiscard]] std::string client_addr(NodeId id) const {
    return node_attribute(id, &Hello::client_addr, &NodeInfo::client_addr);
  }
  // Returns the TLS port of node `id`, on the host of client_addr(), or 0 if the port is unknown.
  [[nodiscard]] std::uint16_t client_tls_port(NodeId id) const {
    return node_attribute(id, &Hello::client_tls_port, &NodeInfo::client_tls_port);
  }
  // Returns the host and the ports at which node `id` accepts clients. The offsets of a node that
  // has sent no handshake are taken to equal this node's.
  [[nodiscard]] ClusterNode addresses_for_clients(NodeId id) const {
    const HostPort address = split_host_port(client_addr(id)).value_or(HostPort{});
    const auto peer = peer_hellos_.find(id);
    const Hello& hello =
        peer != peer_hellos_.end() ? peer->second : static_cast<const Hello&>(self_);
    return {.id = id,
            .host = address.host,
            .port = address.port,
            .tls_port = client_tls_port(id),
            .http_addr = http_addr(id),
            .cluster_port_offset = hello.cluster_port_offset,
            .sentinel_port_offset = hello.sentinel_port_offset};
  }
  // Returns the address of the HTTP endpoint of node `id`, or "" if it is unknown.
  [[nodiscard]] std::string http_addr(NodeId id) const {
    return node_attribute(id, &Hello::http_addr, &NodeInfo::http_addr);
  }
  [[nodiscard]] const std::map<NodeId, std::string>& initial_members() const {
    return initial_members_;
  }
  [[nodiscard]] const LocalNodeInfo& self() const { return self_; }
  // Returns the cluster's id as 32 hex digits, or "" if it is not known yet.
  [[nodiscard]] const std::string& cluster_id() const { return self_.cluster_id; }

 private:
  [[nodiscard]] bool peer_shard_count_differs(const Hello& hello) const {
    return hello.shard_count != 0 && self_.shard_count != 0 &&
           hello.shard_count != self_.shard_count;
  }
  // Returns the highest version that the sender of `hello` lets the cluster have.
  [[nodiscard]] static ClusterVersion version_allowed_by(const Hello& hello) {
    return hello.blocks_version_upgrade ? ClusterVersion::kPrevious : hello.max_cluster_version();
  }
  // Sets the initial members and their addresses, and updates their hash for the handshake.
  void set_initial_members(std::map<NodeId, std::string> addresses) {
    initial_members_ = std::move(addresses);
    self_.bootstrap_settings_hash = hash_bootstrap_settings(initial_members_, self_.shard_count);
  }
  // Returns the add-ons that this node shares with the peers that it has met. Those that release 1.2
  // lacks wait for the last founder. That release knows no list, so its version has exactly its own.
  [[nodiscard]] std::string add_ons_of_founders() const {
    std::string list = self_.add_ons;
    ClusterVersion version = version_allowed_by(self_);
    for (const auto& [id, hello] : peer_hellos_) {
      list = add_on_list::common(list, hello.add_ons);
      version = std::min(version, version_allowed_by(hello));
    }
    if (version == ClusterVersion::kPrevious) return "";
    return peer_hellos_.size() + 1 < initial_members_.size() ? add_on_list::common(list, "") : list;
  }
  void update_disabled_add_ons() const {
    disabled_add_ons_ = add_on_list::missing_in(add_ons(), self_.add_ons);
  }
  // Copies the attributes that a node reports in its handshake into its membership entry `info`.
  static void copy_from_hello(const Hello& hello, NodeInfo& info) {
    info.incarnation = hello.incarnation;
    info.client_addr = hello.client_addr;
    info.client_tls_port = hello.client_tls_port;
    info.http_addr = hello.http_addr;
    info.zone = hello.zone;
    if (!hello.addr.empty()) info.addr = hello.addr;
    info.max_record_version = hello.max_record_version;
    info.capabilities = hello.capabilities;
    info.relocated_at_ms = hello.relocated_at_ms;
  }
  // Returns one attribute of node `id`, from its last handshake or else from the membership record.
  template <class Value>
  [[nodiscard]] Value node_attribute(NodeId id, Value Hello::* hello_field,
                                     Value NodeInfo::* record_field) const;
  [[nodiscard]] static bool is_active_or_joining(const NodeInfo& info) {
    return info.state == MemberState::kActive || info.state == MemberState::kJoining;
  }
  // Returns whether an active or joining member has no data directory id recorded yet.
  [[nodiscard]] static bool has_never_started(const NodeInfo& info) {
    return is_active_or_joining(info) && info.incarnation == 0;
  }
  // Returns the data directory id of node `id`, or 0 if it is unknown.
  [[nodiscard]] std::uint64_t known_incarnation(NodeId id) const {
    if (stored_membership_) {
      const auto member = stored_membership_->members.find(id);
      if (member != stored_membership_->members.end() && member->second.incarnation != 0) {
        return member->second.incarnation;
      }
    }
    if (initial_member_incarnations_.contains(id)) return initial_member_incarnations_.at(id);
    const auto peer = peer_hellos_.find(id);
    return peer == peer_hellos_.end() ? 0 : peer->second.incarnation;
  }
  [[nodiscard]] std::optional<std::string> why_peer_release_is_too_old(const Hello& hello) const {
    if (hello.max_cluster_version() >= cluster_version()) return std::nullopt;
    return "node " + std::to_string(hello.node_id.value) +
           " runs a release of seshat that is older than the cluster's version, " +
           cluster_version_to_string(cluster_version()) + ": upgrade it";
  }
  [[nodiscard]] std::optional<CallReply> refusal_if_address_taken(const Hello& hello) const;
  // Returns an error text if the sender of `hello` belongs to another cluster, otherwise nullopt.
  [[nodiscard]] std::optional<std::string> describe_cluster_mismatch(const Hello& hello) const;
  [[nodiscard]] bool is_from_this_cluster(const Hello& hello) const {
    return !hello.cluster_id.empty() && hello.cluster_id == self_.cluster_id;
  }
  // Returns whether the peer has data of the old cluster that `seshat recover` has replaced.
  [[nodiscard]] bool is_from_replaced_cluster(const Hello& hello) const {
    return stored_membership_ && !hello.cluster_id.empty() &&
           hello.cluster_id == stored_membership_->previous_cluster_id;
  }
  // Returns whether the peer has a newer membership record of this cluster. Such a peer is accepted
  // without the membership checks, because a leader has already admitted it. Refusing the peer
  // could keep this node from ever receiving the newer record.
  [[nodiscard]] bool peer_has_newer_record(const Hello& hello) const {
    const std::uint64_t own_membership_version =
        stored_membership_ ? stored_membership_->membership_version : 0;
    return hello.membership_version > own_membership_version && !describe_cluster_mismatch(hello);
  }
  // Restarts the timer after which forget_silent_peers() forgets the peer. A peer is never
  // forgotten if it already belongs to a cluster with our initial members. Otherwise this node
  // could create a second cluster while that peer is down.
  void reset_peer_silence_timer(const Hello& hello) {
    if (!hello.cluster_id.empty() &&
        hello.bootstrap_settings_hash == self_.bootstrap_settings_hash) {
      peer_silence_secs_.erase(hello.node_id);
    } else {
      peer_silence_secs_[hello.node_id] = 0;
    }
  }

  // This node's own identity and addresses.
  LocalNodeInfo self_;
  bool joins_existing_cluster_ = false;  // this node joins a cluster instead of creating it
  std::uint64_t membership_version_at_join_ = 0;
  std::map<NodeId, std::string> initial_members_;
  // The ids of the initial members' data directories, as agreed through cluster.auto_join.
  std::map<NodeId, std::uint64_t> initial_member_incarnations_;
  std::map<NodeId, Hello> peer_hellos_;  // the last accepted handshake of each peer
  // The peers that have refused this node. A peer stays here until it accepts this node or is
  // forgotten.
  std::set<NodeId> peers_that_refused_us_;
  // How long each peer has been silent. forget_silent_peers() ignores peers that are not listed.
  std::map<NodeId, std::uint64_t> peer_silence_secs_;
  // The data directory ids of nodes that a shard recovery declared lost. These nodes are refused.
  std::vector<std::uint64_t> fenced_incarnations_;
  // The cluster's member list, as stored in the system group; nullopt: not known yet.
  std::optional<ClusterMembership> stored_membership_;
  mutable std::string disabled_add_ons_;
  bool is_record_inherited_ = false;
  std::map<NodeId, std::string> awaited_copies_;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Hello Membership::make_hello(bool log_is_empty, bool voted_for_another) const {
  Hello hello = self_;
  // A node's vote for itself does not count as data. If it did, one failed election could block all
  // later ones: the candidate would have data, and empty nodes may not vote while a peer has data.
  hello.has_no_log_or_vote = log_is_empty && !voted_for_another;
  hello.log_is_empty = log_is_empty;
  hello.membership_version = stored_membership_ ? stored_membership_->membership_version : 0;
  return hello;
}

inline std::optional<std::string> Membership::why_peer_is_refused(const Hello& hello) const {
  const std::string node_name = "node " + std::to_string(hello.node_id.value);
  if (hello.min_protocol_version > kMaxPeerProtocolVersion ||
      hello.max_protocol_version < kMinPeerProtocolVersion) {
    return node_name + " speaks peer protocol " + std::to_string(hello.min_protocol_version) +
           " to " + std::to_string(hello.max_protocol_version) + ", this node " +
           std::to_string(kMinPeerProtocolVersion) + " to " +
           std::to_string(kMaxPeerProtocolVersion) +
           ": use versions of seshat that are at most one release apart";
  }
  if (hello.node_id == self_.node_id) {
    return node_name + " has the same node.id as this node: give each node its own node.id";
  }
  if (peer_shard_count_differs(hello)) {
    return node_name + " has " + format_shard_count(hello.shard_count) + ", this node " +
           format_shard_count(self_.shard_count) +
           ": give all initial members the same cluster.shards, and an empty data directory to "
           "those "
           "that had another number";
  }
  if (is_from_before_relocation(hello))
    return node_name + " has moved away from " + hello.addr +
           ", so the directory there is an old copy";
  if (peer_has_newer_record(hello)) return std::nullopt;
  if (is_from_removed_member(hello)) {
    return node_name +
           " was removed from this cluster: to return, it must join with an empty data directory " +
           "(seshat join)";
  }
  if (is_from_replaced_cluster(hello)) {
    return node_name + " has the data of cluster " + hello.cluster_id +
           ", which lost its majority and was replaced by this cluster (seshat recover): start " +
           "it with an empty data directory, and let it join (seshat join)";
  }
  if (!member_addrs().contains(hello.node_id)) {
    return node_name + " is not a member of this cluster: let it join (seshat join), or check " +
           "cluster.initial_members";
  }
  if (auto problem = describe_cluster_mismatch(hello)) return problem;
  if (auto problem = why_peer_release_is_too_old(hello)) return problem;
  const std::uint64_t expected_incarnation = known_incarnation(hello.node_id);
  if (expected_incarnation == 0 || expected_incarnation == hello.incarnation) return std::nullopt;
  return node_name +
         " does not have the data directory that this cluster knows: it was wiped or replaced, "
         "so " +
         "votes and log entries that the cluster relies on are lost. Either put its old data "
         "directory back (node.data_dir), or remove the node (seshat leave " +
         std::to_string(hello.node_id.value) + ") and let it join again";
}

inline std::optional<std::string> Membership::describe_cluster_mismatch(const Hello& hello) const {
  const std::string node_name = "node " + std::to_string(hello.node_id.value);
  if (!self_.cluster_id.empty() && !hello.cluster_id.empty()) {
    if (self_.cluster_id == hello.cluster_id) return std::nullopt;
    return node_name + " belongs to cluster " + hello.cluster_id + ", this node to cluster " +
           self_.cluster_id + ": check addresses and data directories";
  }
  if (hello.bootstrap_settings_hash == self_.bootstrap_settings_hash) return std::nullopt;
  // The hashes may differ within one cluster. A node that has joined hashes the members at the time
  // of its join, but an initial member that starts late hashes the initial members. So accept the
  // sender if it has the same cluster id as a peer that is already accepted.
  const bool shares_cluster_with_accepted_peer =
      !hello.cluster_id.empty() &&
      std::any_of(peer_hellos_.begin(), peer_hellos_.end(),
                  [&](const auto& peer) { return peer.second.cluster_id == hello.cluster_id; });
  if (shares_cluster_with_accepted_peer) return std::nullopt;
  return node_name + " has other cluster.initial_members than this node: use the same list " +
         "on every node";
}

// Records that a peer has refused this node, which usually means that this node has lost its data.
// Ignores the refusal if the peer has no data and merely has a different list of initial members.
inline void Membership::on_refused_by_peer(const Hello& hello) {
  const bool is_bootstrapping_other_cluster =
      hello.has_no_log_or_vote && hello.cluster_id.empty() &&
      hello.bootstrap_settings_hash != self_.bootstrap_settings_hash;
  if (is_bootstrapping_other_cluster) return on_accepted_by_peer(hello.node_id);
  peers_that_refused_us_.insert(hello.node_id);
  reset_peer_silence_timer(hello);
}

// Forgets the peers that have been disconnected for more than kMaxSilentSecs. The delay allows for
// a restart or a brief network failure.
inline void Membership::forget_silent_peers(const std::function<bool(NodeId)>& is_connected) {
  if (stored_membership_) return;
  for (auto& [id, silent_secs] : peer_silence_secs_)
    silent_secs = is_connected(id) ? 0 : silent_secs + 1;
  std::erase_if(peer_silence_secs_, [this](const auto& peer) {
    constexpr std::uint64_t kMaxSilentSecs = 5;
    if (peer.second <= kMaxSilentSecs) return false;
    peer_hellos_.erase(peer.first);
    peers_that_refused_us_.erase(peer.first);
    return true;
  });
}

inline std::optional<ClusterMembership> Membership::next_record_to_propose(
    const std::string& fresh_cluster_id, std::uint64_t time_ms) const {
  ClusterMembership next_record = stored_membership_.value_or(ClusterMembership{});
  if (next_record.cluster_id.empty()) next_record.cluster_id = fresh_cluster_id;
  if (!stored_membership_) {
    for (const auto& [id, addr] : initial_members_) {
      NodeInfo& info = next_record.members[id];
      info.id = id;
      info.addr = addr;
      if (initial_member_incarnations_.contains(id))
        info.incarnation = initial_member_incarnations_.at(id);
      info.joined_at_ms = time_ms;
    }
    // A new cluster has the newest version, unless a founder that has started can't follow.
    ClusterVersion version = version_allowed_by(self_);
    for (const auto& [id, hello] : peer_hellos_)
      version = std::min(version, version_allowed_by(hello));
    next_record.version = record_format_version(version);
    next_record.add_ons = add_ons_of_founders();
  }
  for (auto& [id, info] : next_record.members) {
    const auto peer = peer_hellos_.find(id);
    const bool is_self = id == self_.node_id;
    if ((!is_self && peer == peer_hellos_.end()) || info.state == MemberState::kRemoved) continue;
    const Hello hello = is_self ? make_hello(false, false) : peer->second;
    if (info.incarnation != 0 && info.incarnation != hello.incarnation) continue;
    copy_from_hello(hello, info);
  }
  // A fork gets its own folder in the WAL archive.
  if (is_record_inherited_) next_record.sql_recovery_id = fnv1a(fresh_cluster_id) >> 32 | 1;
  if (stored_membership_ && next_record == *stored_membership_) return std::nullopt;
  ++next_record.membership_version;
  return next_record;
}

inline std::optional<ClusterMembership> Membership::membership_with_upgraded_version(
    const std::function<bool(NodeId)>& is_connected) const {
  ClusterVersion max_common_version = version_allowed_by(self_);
  if (!stored_membership_ ||
      (max_common_version <= stored_membership_->cluster_version() && disabled_add_ons_.empty()))
    return std::nullopt;
  std::string common_add_ons = self_.add_ons;
  bool is_held = self_.blocks_version_upgrade;
  for (const auto& [id, info] : stored_membership_->members) {
    if (id == self_.node_id || info.state == MemberState::kRemoved) continue;
    const auto peer = peer_hellos_.find(id);
    if (peer == peer_hellos_.end() || !is_connected(id)) return std::nullopt;
    max_common_version = std::min(max_common_version, version_allowed_by(peer->second));
    common_add_ons = add_on_list::common(common_add_ons, peer->second.add_ons);
    is_held = is_held || peer->second.blocks_version_upgrade;
  }
  ClusterMembership next_record = *stored_membership_;
  if (max_common_version > next_record.cluster_version())
    next_record.version = record_format_version(max_common_version);
  if (!is_held && add_on_list::missing_in(common_add_ons, next_record.add_ons).empty())
    next_record.add_ons = common_add_ons;
  if (next_record == *stored_membership_) return std::nullopt;
  ++next_record.membership_version;
  return next_record;
}

// ---- Members ------------------------------------------------------------------------------------

inline std::map<NodeId, std::string> Membership::member_addrs() const {
  std::map<NodeId, std::string> addrs_by_node;
  if (!stored_membership_) {
    addrs_by_node = initial_members_;
  } else {
    for (const auto& [id, info] : stored_membership_->members) {
      if (info.state != MemberState::kRemoved) addrs_by_node[id] = info.addr;
    }
  }
  for (const auto& [id, hello] : peer_hellos_) {
    if (peer_has_newer_record(hello) && !hello.addr.empty()) addrs_by_node[id] = hello.addr;
  }
  return addrs_by_node;
}

inline raft::Configuration Membership::desired_configuration() const {
  raft::Configuration configuration;
  if (!stored_membership_) return configuration;
  for (const auto& [id, info] : stored_membership_->members) {
    if (info.state == MemberState::kActive) configuration.voters.push_back(id);
    if (info.state == MemberState::kJoining) configuration.learners.push_back(id);
  }
  return configuration;
}

// Returns a refusal if another member already has the address of the joining node.
inline std::optional<CallReply> Membership::refusal_if_address_taken(const Hello& hello) const {
  for (const auto& [id, info] : stored_membership_->members) {
    const bool is_same_addr = id != hello.node_id && info.addr == hello.addr;
    if (!is_same_addr || info.state == MemberState::kRemoved) continue;
    const std::string other_id_text = std::to_string(id.value);
    std::string problem = hello.addr + " is the address of node " + other_id_text;
    if (info.state == MemberState::kLeaving) {
      return CallReply{CallStatus::kNotReady, problem + ", which is still leaving: try again"};
    }
    problem.append(": if that node no longer exists, remove it first (seshat leave ")
        .append(other_id_text)
        .append("); otherwise give node ")
        .append(std::to_string(hello.node_id.value))
        .append(" its own node.advertise_addr");
    return CallReply{CallStatus::kRefused, std::move(problem)};
  }
  return std::nullopt;
}

inline CallReply Membership::make_join_reply(const Hello& hello) const {
  const std::string node_name = "node " + std::to_string(hello.node_id.value);
  if (!stored_membership_) return {CallStatus::kNotReady, "the cluster is still being created"};
  if (!hello.cluster_id.empty() && hello.cluster_id != stored_membership_->cluster_id) {
    return {CallStatus::kWrongCluster, node_name + " has data of cluster " + hello.cluster_id +
                                           ", this is cluster " + stored_membership_->cluster_id +
                                           ": start it with an empty node.data_dir"};
  }
  if (hello.addr.empty() || hello.node_id == NodeId{} || hello.incarnation == 0) {
    return {CallStatus::kRefused, node_name + " has no address for peers: set " +
                                      "node.internal_addr or node.advertise_addr"};
  }
  if (is_from_removed_member(hello)) {
    return {CallStatus::kRefused, node_name + " was removed from this cluster and still has its " +
                                      "old data: start it with an empty node.data_dir"};
  }
  const auto member = stored_membership_->members.find(hello.node_id);
  if (member != stored_membership_->members.end() &&
      member->second.state != MemberState::kRemoved &&
      member->second.incarnation != hello.incarnation) {
    return {CallStatus::kDuplicateId,
            "the cluster has a " + node_name + " already, at " + member->second.addr +
                ": use another node.id, or remove that node first (seshat leave " +
                std::to_string(hello.node_id.value) + ")"};
  }
  if (auto refusal = refusal_if_address_taken(hello)) return *std::move(refusal);
  if (auto problem = why_peer_release_is_too_old(hello))
    return {CallStatus::kRefused, *std::move(problem)};
  if (peer_shard_count_differs(hello)) {
    return {.status = CallStatus::kRefused,
            .reason = "the cluster has " + format_shard_count(self_.shard_count) + ", but " +
                      node_name + " has " + format_shard_count(hello.shard_count) +
                      ": start it with the same version of seshat, and "
                      "with an empty node.data_dir"};
  }
  if (auto problem = add_on_list::find_problem(hello.add_ons, add_ons()); !problem.empty())
    return {CallStatus::kRefused, node_name + ": " + problem};
  if (lacks_lua(hello.capabilities) && all_members_support_lua()) {
    return {CallStatus::kRefused,
            node_name +
                " was built without Lua, but the logs of this cluster may contain scripts: `make "
                "help` says how to build Seshat with Lua"};
  }
  for (const auto& [id, info] : stored_membership_->members) {
    if (!has_never_started(info)) continue;
    return {CallStatus::kNotReady,
            "node " + std::to_string(id.value) +
                " has never been seen: start it, or remove it (seshat leave " +
                std::to_string(id.value) + ")"};
  }
  return {.status = CallStatus::kAccepted, .membership = stored_membership_};
}

inline std::optional<ClusterMembership> Membership::membership_with_new_member(
    const Hello& hello, std::uint64_t time_ms) const {
  const auto member = stored_membership_->members.find(hello.node_id);
  if (member != stored_membership_->members.end() &&
      member->second.state != MemberState::kRemoved) {
    return std::nullopt;
  }
  ClusterMembership next_record = *stored_membership_;
  NodeInfo& info = next_record.members[hello.node_id];
  info.id = hello.node_id;
  copy_from_hello(hello, info);
  info.state = MemberState::kJoining;
  info.joined_at_ms = time_ms;
  info.promoted_at_ms = 0;
  ++next_record.membership_version;
  return next_record;
}

inline ClusterMembership Membership::membership_with_member_state(NodeId id, MemberState state,
                                                                  std::uint64_t time_ms) const {
  ClusterMembership next_record = *stored_membership_;
  NodeInfo& info = next_record.members.at(id);
  const bool is_or_becomes_voter =
      info.state == MemberState::kActive || state == MemberState::kActive;
  if (is_or_becomes_voter && info.promoted_at_ms == 0) info.promoted_at_ms = time_ms;
  info.state = state;
  ++next_record.membership_version;
  return next_record;
}

inline void Membership::on_join_accepted(const ClusterMembership& membership) {
  membership_version_at_join_ = membership.membership_version;
  if (stored_membership_) return;
  self_.cluster_id = membership.cluster_id;
  std::map<NodeId, std::string> addresses;
  for (const auto& [id, info] : membership.members) {
    if (info.state != MemberState::kRemoved) addresses[id] = info.addr;
  }
  addresses[self_.node_id] = self_.addr;
  set_initial_members(std::move(addresses));
}

// ---- Voting -------------------------------------------------------------------------------------

// Returns whether this node may vote in `group`, by the following rules.
//
// With a membership record:
// - A node that is listed with its current data directory may vote in the system group.
// - In a data group, the node may vote only after its promotion to voter. The reason is that an
//   earlier member with the same id may once have been the only voter. While replaying that part of
//   the log, the node would otherwise elect itself.
// - A node that is not listed may not vote. A leader exists and will add the node.
//
// Without a membership record:
// - A node that joins a cluster may not vote. A leader exists and will accept the node.
// - An initial member may vote if it has data, or if all initial members have agreed on its data
//   directory id.
// - An initial member without data may vote unless a known peer has data or has refused it.
inline bool Membership::may_vote(GroupId group, bool has_voted) const {
  if (!awaited_copies_.empty()) return false;
  if (stored_membership_) {
    const auto member = stored_membership_->members.find(self_.node_id);
    if (member == stored_membership_->members.end()) return false;
    const NodeInfo& info = member->second;
    const bool was_promoted = info.state == MemberState::kActive || info.promoted_at_ms != 0;
    return info.incarnation == self_.incarnation && (group == kSystemGroup || was_promoted);
  }
  if (joins_existing_cluster_) return false;
  if (!self_.started_empty || has_voted || !initial_member_incarnations_.empty()) return true;
  if (!self_.cluster_id.empty()) return false;
  return !peer_blocking_our_vote();
}

inline std::optional<NodeId> Membership::peer_blocking_our_vote() const {
  if (stored_membership_) return std::nullopt;
  if (!peers_that_refused_us_.empty()) return *peers_that_refused_us_.begin();
  // Exception: if no initial member has a log entry, there has never been a leader. This node may
  // then vote safely, even if it has lost an earlier vote. Without the exception, an initial
  // member's stored vote would count as data, and would keep the members that start later from
  // voting.
  const bool never_had_leader = std::all_of(
      initial_members_.begin(), initial_members_.end(), [&](const auto& initial_member) {
        const auto peer = peer_hellos_.find(initial_member.first);
        return initial_member.first == self_.node_id ||
               (peer != peer_hellos_.end() && peer->second.log_is_empty);
      });
  if (never_had_leader) return std::nullopt;
  for (const auto& [id, hello] : peer_hellos_) {
    if (!hello.has_no_log_or_vote) return id;
  }
  return std::nullopt;
}

// Returns one attribute of node `id`, from its last handshake or else from the membership record.
template <class Value>
Value Membership::node_attribute(NodeId id, Value Hello::* hello_field,
                                 Value NodeInfo::* record_field) const {
  if (id == self_.node_id) return self_.*hello_field;
  const auto peer = peer_hellos_.find(id);
  if (peer != peer_hellos_.end()) return peer->second.*hello_field;
  if (!stored_membership_) return {};
  const auto member = stored_membership_->members.find(id);
  return member == stored_membership_->members.end() ? Value{} : member->second.*record_field;
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_MEMBERSHIP_HPP
