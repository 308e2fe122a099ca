// SPDX-License-Identifier: Apache-2.0
// seshat/cluster/copies.hpp - keeps copies of a data directory out of the original's cluster.
//
// A copy has the member's id, its incarnation and the addresses of its peers. Raft would count the
// two as one node, and could lose writes that only one of them has.
//
//   the copy starts ...                          who notices it
//   with another address in its settings         the copy, before it opens a port
//   while the member runs                        the peers: the member still answers at its name
//   without entries that the member had          the peers: it does not answer at the member's name
//   on a machine that does not have the name     the same; the copy asks them for that check
//   under the name that the member has left      the peers: they know a later relocation
//
// The operator then says what the directory is:
//
//   seshat relocate   it is the member, which has moved
//   seshat fork       it becomes part of a new cluster, together with the other copies
//
// A node's name is its node.advertise_addr. A process that answers at that name is the member,
// whatever its IP address. If its data is old, see "Lost entries" in raft.hpp. Neither a host name
// nor the node's own view of DNS ever stops a node.
//
// A node without peers can harm only its original's backups and WAL archive. Both check that a
// writer continues their history (cli/backup_schedule.hpp, sql/postgres/archive.hpp). A copy that
// writes before its original does passes that check, so it is also refused if it is plainly a copy.
// If its name has changed or leads to another machine, it asks who answers at that name.
//
// Threads: the loop. No I/O, so the simulator runs the same code.
#ifndef SESHAT_CLUSTER_COPIES_HPP
#define SESHAT_CLUSTER_COPIES_HPP

#include <algorithm>
#include <functional>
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

// What a data directory says about its node.
struct DirectoryFacts {
  const NodeIdentity& identity;
  const ClusterMembership& record;  // may be empty
  bool has_raft_state = true;       // the node has voted, or stored an entry
  bool has_original = false;        // it was copied from identity.data_dir, which still exists

  // Returns the node's address in the membership record, or "" if it is not listed.
  [[nodiscard]] std::string listed_addr() const {
    const auto self = record.members.find(identity.id);
    const bool is_listed =
        self != record.members.end() && self->second.incarnation == identity.incarnation;
    return is_listed ? self->second.addr : "";
  }
  [[nodiscard]] bool has_peers() const {
    if (record.members.empty())
      return identity.origin.has_join_address() || identity.origin.initial_members.size() > 1;
    return std::ranges::any_of(record.members, [this](const auto& member) {
      return member.first != identity.id && member.second.state != MemberState::kRemoved;
    });
  }
  [[nodiscard]] bool is_unused() const { return identity.cluster_id.empty() && !has_raft_state; }
  // Returns whether the settings `node` differ from the last start at most by the machine's name.
  [[nodiscard]] bool has_guessed_host(const Config::Node& node) const {
    return node.is_advertise_addr_guessed &&
           split_host_port(node.advertise_addr).value_or(HostPort{}).port ==
               split_host_port(identity.addr).value_or(HostPort{}).port;
  }
};

// Returns the address for peers under which a node starts. A guess from the host name replaces the
// last address only if that was no founder's setting, and DNS no longer knows it. That happens in a
// container with a random host name. If the name leads to another machine, this may be its clone.
[[nodiscard]] inline std::string choose_own_addr(
    const DirectoryFacts& directory, const Config::Node& node,
    const std::function<bool(const std::string& addr)>& is_known_to_dns) {
  const std::string& last_addr = directory.identity.addr;
  if (!directory.has_guessed_host(node) || node.advertise_addr == last_addr)
    return node.advertise_addr;
  if (is_short_form_of(node.advertise_addr, last_addr)) return last_addr;
  if (!directory.has_peers() || directory.is_unused()) return node.advertise_addr;
  const std::map<NodeId, std::string>& founders = directory.identity.origin.initial_members;
  const bool was_configured = founders.size() > 1 && founders.contains(directory.identity.id) &&
                              founders.at(directory.identity.id) == last_addr;
  return was_configured || is_known_to_dns(last_addr) ? last_addr : node.advertise_addr;
}

// Returns why a directory may be a copy, and must not start with the settings `config`. Returns
// nullopt if it may start.
[[nodiscard]] inline std::optional<std::string> why_directory_may_be_copy(
    const DirectoryFacts& directory, const Config& config) {
  const NodeIdentity& identity = directory.identity;
  const Config::Node& node = config.node;
  const std::string node_name = "node " + std::to_string(identity.id.value);
  if (identity.is_copy)
    return "the cluster has refused " + node.data_dir + ", because another directory serves as " +
           node_name;
  if (directory.is_unused()) return std::nullopt;
  const std::optional<HostPort> last_addr = split_host_port(identity.addr);
  if (!directory.has_peers()) {
    if (directory.record.last_backup_at_ms == 0 && config.sql.archive_dir.empty())
      return std::nullopt;
    if (directory.has_original)
      return node.data_dir + " is a copy of " + identity.data_dir +
             ", and could spoil its backups or its WAL archive";
    if (last_addr && is_loopback_host(last_addr->host)) return std::nullopt;  // its first real name
  }
  if (!last_addr || node.advertise_addr.empty() || node.advertise_addr == identity.addr ||
      node.advertise_addr == directory.listed_addr() || directory.has_guessed_host(node))
    return std::nullopt;
  return node.data_dir + " belongs to " + node_name + " at " + identity.addr +
         ", but this process is at " + node.advertise_addr + " (node.advertise_addr)";
}

// Returns whether two handshakes come from different processes with the same data directory id.
[[nodiscard]] inline bool are_different_runs(const Hello& a, const Hello& b) {
  // A handshake from before the first election has no cluster id.
  const bool is_fork =
      !a.cluster_id.empty() && !b.cluster_id.empty() && a.cluster_id != b.cluster_id;
  return !is_fork && a.incarnation == b.incarnation && a.run_id != b.run_id;
}

// Returns how much of its log the process that sent `hello` had committed and synced at `status`.
[[nodiscard]] inline ReportedLog reported_log(const Hello& hello, const NodeStatus& status) {
  ReportedLog log{hello.node_id, hello.incarnation, hello.run_id};
  for (const GroupStatus& group : status.groups)
    log.length += std::min(group.commit_index, group.durable_index).value;
  return log;
}

// Returns whether the process that sent `hello` has started without entries that its member had.
[[nodiscard]] inline bool has_older_data(const Hello& hello, const ReportedLog& earlier) {
  return hello.incarnation == earlier.incarnation && hello.run_id != earlier.run_id &&
         hello.log_length < earlier.length;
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
