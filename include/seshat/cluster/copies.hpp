// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/copies.hpp - keeps copies of a data directory out of the original's cluster.
//
// A copy has the member's id, its incarnation and the addresses of its peers. Raft would count the
// two as one node, and could lose writes that only one of them has.
//
//   the copy starts ...                          who notices it
//   under another name                           the copy, before it opens a port
//   on a machine that does not have the name     the copy, by DNS (peer/own_address.hpp)
//   under the same name, while the member runs   the peers: the member still answers at that name
//   under the same name, while it is down        the peers: old data, and no answer at that name
//   under the name that the member has left      the peers: they know a later relocation
//
// The directory then does not start until the operator has said what it is:
//
//   seshat relocate   it is the member, which has moved
//   seshat fork       it becomes part of a new cluster, together with the other copies
//
// A node's name is its node.advertise_addr. A process that has the name to itself is the member,
// whatever its IP address. If its data is old, see "Lost entries" in raft.hpp.
//
// Threads: the loop. No I/O, so the simulator runs the same code.
#ifndef SESHAT_CLUSTER_COPIES_HPP
#define SESHAT_CLUSTER_COPIES_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>

#include "seshat/config/keys.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

inline constexpr std::string_view kCopyAdvice =
    "If the node has moved, and its old process will never run again, run `seshat relocate`. If "
    "this is a copy, `seshat fork` makes it part of a new cluster. Both need this node's --config "
    "FILE";

// Returns whether `addr` is a short form of `full_addr`, as "a:7379" is of "a.example.com:7379".
[[nodiscard]] inline bool is_short_form_of(const std::string& addr, const std::string& full_addr) {
  const std::optional<HostPort> short_form = split_host_port(addr);
  const std::optional<HostPort> full_form = split_host_port(full_addr);
  return short_form && full_form && full_form->port == short_form->port &&
         full_form->host.starts_with(short_form->host + ".");
}

// Returns why a directory may be a copy, and must not start with the settings `node`. Returns
// nullopt if it may start. `record` is the directory's membership record, which may be empty.
// `has_raft_state` is whether the node has ever voted or stored an entry.
[[nodiscard]] inline std::optional<std::string> why_directory_may_be_copy(
    const NodeIdentity& identity, const ClusterMembership& record, bool has_raft_state,
    const Config::Node& node) {
  const std::string node_name = "node " + std::to_string(identity.id.value);
  if (identity.is_copy)
    return "the cluster has refused " + node.data_dir + ", because another directory serves as " +
           node_name;
  const auto self = record.members.find(identity.id);
  const bool is_listed =
      self != record.members.end() && self->second.incarnation == identity.incarnation;
  const auto is_other_member = [&](const auto& member) {
    return member.first != identity.id && member.second.state != MemberState::kRemoved;
  };
  const bool is_alone =
      record.members.empty()
          ? !identity.origin.has_join_address() && identity.origin.initial_members.size() == 1
          : is_listed && std::ranges::none_of(record.members, is_other_member);
  // Before release 1.2, only the membership record had the name. A recovered node may take any.
  const bool is_recovered = is_alone && !record.previous_cluster_id.empty();
  const std::string& name =
      identity.addr.empty() && is_listed && !is_recovered ? self->second.addr : identity.addr;
  const std::optional<HostPort> host_port = split_host_port(name);
  if (!host_port || node.advertise_addr.empty() || node.advertise_addr == name ||
      (identity.cluster_id.empty() && !has_raft_state))
    return std::nullopt;
  if (node.is_advertise_addr_guessed && is_short_form_of(node.advertise_addr, name))
    return std::nullopt;
  // A single node has no peers to harm. It may get its first real name, or run in a container whose
  // host name changes with each start.
  if (is_alone && (is_loopback_host(host_port->host) || node.is_advertise_addr_guessed))
    return std::nullopt;
  return node.data_dir + " belongs to " + node_name + " at " + name + ", but this process is at " +
         node.advertise_addr + " (node.advertise_addr)";
}

// Returns whether two handshakes come from different processes with the same data directory id.
[[nodiscard]] inline bool are_different_runs(const Hello& a, const Hello& b) {
  // A handshake from before the first election has no cluster id.
  const bool is_fork =
      !a.cluster_id.empty() && !b.cluster_id.empty() && a.cluster_id != b.cluster_id;
  return !is_fork && a.incarnation == b.incarnation && a.run_id != b.run_id;
}

// Returns whether the process that sent `hello` has started without entries that its member had
// already committed and synced, according to `earlier_status`.
[[nodiscard]] inline bool has_older_data(const Hello& hello, const NodeStatus& earlier_status) {
  std::uint64_t log_length = 0;
  for (const GroupStatus& group : earlier_status.groups)
    log_length += std::min(group.commit_index, group.durable_index).value;
  return hello.run_id != 0 && hello.log_length < log_length;
}

// Turns a membership record of the original cluster into that of its fork, whose members
// have `addrs`. No address of the original remains, so neither nodes nor clients are sent there.
[[nodiscard]] inline ClusterMembership forked_record(ClusterMembership record,
                                                     const std::string& cluster_id,
                                                     const std::map<NodeId, std::string>& addrs) {
  record.cluster_id = cluster_id;
  record.last_backup_at_ms = 0;
  for (auto& [id, member] : record.members) {
    member.addr = addrs.contains(id) ? addrs.at(id) : "";
    member.client_addr = member.http_addr = "";
    member.relocated_at_ms = 0;
  }
  return record;
}

}  // namespace seshat

#endif  // SESHAT_CLUSTER_COPIES_HPP
