// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/findings.hpp - what `seshat doctor` concludes from its measurements, and what to do.
//
//   DiskProbeResult, PortProbeResult, ... ── diagnose() ──> Finding {severity, description, advice}
//
//   PROBLEM  the disk of /data has 100.0MB left; below 536.8MB, nodes refuse new data
//            -> free some space: delete keys, or enlarge the disk
//
// Threads: any; these are pure functions. cli/doctor.hpp takes the measurements.
#ifndef SESHAT_ADD_ONS_CLI_FINDINGS_HPP
#define SESHAT_ADD_ONS_CLI_FINDINGS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <cstdlib>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/cli/table.hpp"
#include "seshat/base/bytes.hpp"
#include "seshat/base/result.hpp"
#include "seshat/cluster/copies.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/releases.hpp"
#include "seshat/raft.hpp"
#include "seshat/store/stopped_node.hpp"

namespace seshat::cli {

enum class Severity : std::uint8_t {
  kProblem,  // the node can't start or can't serve, or data is at risk
  kWarning,
  kNote,
};

// One result of the checks of `seshat doctor`.
struct Finding {
  Severity severity;
  std::string description;
  std::string advice = {};  // how to fix the problem; may be empty
};
using Findings = std::vector<Finding>;

// Formats the report of `seshat doctor`. It lists the findings, the completed checks and a summary.
// The most severe findings come first.
[[nodiscard]] inline std::string format_doctor_report(
    Findings findings, const std::vector<std::string>& completed_checks = {}) {
  std::ranges::stable_sort(findings, {}, &Finding::severity);
  constexpr std::array kSeverityLabels = {"PROBLEM  ", "WARNING  ", "note     "};
  std::string text;
  for (const Finding& finding : findings) {
    text +=
        kSeverityLabels.at(static_cast<std::size_t>(finding.severity)) + finding.description + "\n";
    if (!finding.advice.empty()) text += "         -> " + finding.advice + "\n";
  }
  for (const std::string& check : completed_checks) text += "checked  " + check + "\n";
  const auto format_finding_count = [&](Severity severity, const std::string& noun) {
    const auto finding_count = std::ranges::count(findings, severity, &Finding::severity);
    return std::to_string(finding_count) + " " + noun + (finding_count == 1 ? "" : "s");
  };
  return text + format_finding_count(Severity::kProblem, "problem") + ", " +
         format_finding_count(Severity::kWarning, "warning") + "\n";
}

// ---- The machine --------------------------------------------------------------------------------

// What `seshat doctor` has measured about the disk of the data directory.
struct DiskProbeResult {
  std::string dir;
  std::optional<std::string> error;               // why `dir` can't be written
  std::vector<std::uint64_t> fsync_durations_us;  // how long each of several writes with fsync took
  std::uint64_t free_bytes = 0;
  std::uint64_t capacity_bytes = 0;
};

// Returns the problems of the data disk, such as failed writes, low free space or slow fsync.
[[nodiscard]] inline Findings diagnose(const DiskProbeResult& disk, const Config& config) {
  const std::uint64_t min_free_bytes = config.limits.min_free_disk_mb << 20;
  const bool is_below_min_free_space = disk.capacity_bytes != 0 && disk.free_bytes < min_free_bytes;
  if (disk.error) {
    return {
        {Severity::kProblem, "the data directory " + disk.dir + " can't be written: " + *disk.error,
         is_below_min_free_space ? "free some space"
                                 : "give it to the user that runs the node, or set node.data_dir"}};
  }
  Findings findings;
  const std::string free_space_text =
      "the disk of " + disk.dir + " has " + format_byte_size(disk.free_bytes) + " left";
  if (is_below_min_free_space) {
    findings.push_back({Severity::kProblem,
                        free_space_text + "; below " + format_byte_size(min_free_bytes) +
                            ", nodes refuse new data",
                        "free some space: delete keys, or enlarge the disk"});
  } else if (disk.free_bytes < std::max(2 * min_free_bytes, disk.capacity_bytes / 10)) {
    findings.push_back({Severity::kWarning,
                        free_space_text + " of " + format_byte_size(disk.capacity_bytes),
                        "free some space, or use a larger disk"});
  }
  if (disk.fsync_durations_us.empty()) return findings;
  std::vector<std::uint64_t> sorted_durations_us = disk.fsync_durations_us;
  std::sort(sorted_durations_us.begin(), sorted_durations_us.end());
  const std::uint64_t median_us = sorted_durations_us[sorted_durations_us.size() / 2];
  constexpr std::uint64_t kSlowFsyncThresholdUs = 10'000;
  constexpr std::uint64_t kMinPlausibleFsyncUs = 5;
  if (median_us >= kSlowFsyncThresholdUs) {
    findings.push_back({Severity::kWarning,
                        "an fsync on the disk of " + disk.dir + " takes " +
                            std::to_string(median_us / 1000) + " ms, and up to " +
                            std::to_string(sorted_durations_us.back() / 1000) +
                            " ms; every write of a client waits for one",
                        "use an SSD, and no other program that writes much to the same disk"});
  } else if (median_us < kMinPlausibleFsyncUs) {
    findings.push_back({Severity::kWarning,
                        "an fsync in " + disk.dir +
                            " takes no time: this is memory, or a disk that ignores it. A power "
                            "failure would lose acknowledged writes",
                        "set node.data_dir to a directory on a real disk"});
  }
  return findings;
}

// Warns if the open-file limit is too low for the configured number of client connections.
// `allowed_connection_count` is the number of connections that the limit allows.
[[nodiscard]] inline Findings check_open_file_limit(std::size_t allowed_connection_count,
                                                    const Config& config) {
  const std::uint64_t max_connection_count = config.limits.max_concurrent_client_connections;
  if (allowed_connection_count >= max_connection_count) return {};
  return {{Severity::kWarning,
           "the limit of open files allows only " + std::to_string(allowed_connection_count) +
               " of " + std::to_string(max_connection_count) + " client connections",
           "raise it (ulimit -n, or LimitNOFILE= of the service), or lower "
           "limits.max_concurrent_client_connections"}};
}

// What `seshat doctor` has measured about the local clock and the clocks of the other nodes.
struct ClockProbeResult {
  std::optional<bool> is_synchronized;  // whether NTP keeps the clock in sync; nullopt: unknown
  struct PeerClock {
    std::string addr;
    std::int64_t ahead_ms = 0;        // the other node's clock minus ours
    std::uint64_t round_trip_ms = 0;  // round-trip time of the TIME request
  };
  std::vector<PeerClock> peer_clocks;
};

[[nodiscard]] inline Findings diagnose(const ClockProbeResult& clock) {
  constexpr std::int64_t kMaxClockSkewMs = 1000;
  Findings findings;
  if (clock.is_synchronized == false) {
    findings.push_back({Severity::kWarning, "the clock of this machine is not synchronized",
                        "run an NTP client, such as chrony: keys expire by the leader's clock"});
  }
  for (const ClockProbeResult::PeerClock& peer_clock : clock.peer_clocks) {
    const std::int64_t skew_ms = std::abs(peer_clock.ahead_ms);
    if (skew_ms <= kMaxClockSkewMs + static_cast<std::int64_t>(peer_clock.round_trip_ms)) continue;
    findings.push_back(
        {Severity::kWarning,
         "the clock of the node at " + peer_clock.addr + " is " + std::to_string(skew_ms / 1000) +
             " s " + (peer_clock.ahead_ms > 0 ? "ahead of" : "behind") +
             " this one: after a change of leader, keys expire earlier or later by that",
         "run an NTP client, such as chrony, on both machines"});
  }
  return findings;
}

// The result of trying to listen on one of the node's configured addresses.
struct PortProbeResult {
  std::string_view setting_name;  // such as "node.client_addr"
  std::string addr;
  std::string error;  // why listening on `addr` failed; empty on success
};

[[nodiscard]] inline Findings diagnose(const PortProbeResult& port) {
  if (port.error.empty()) return {};
  return {{Severity::kProblem,
           "this node can't listen on " + std::string(port.setting_name) + " " + port.addr + ": " +
               port.error,
           "stop the program that uses it, or choose another address"}};
}

// ---- The data directory -------------------------------------------------------------------------

// Checks that this program can read the data directory, which was written by release
// `data_version`. Also checks whether running this program would prevent a downgrade to that
// release.
[[nodiscard]] inline Findings check_data_version(std::string_view data_version) {
  const std::string program_version(kVersion);
  const std::string data_version_text(data_version);
  if (is_older_version(program_version, data_version)) {
    if (have_same_formats(program_version, data_version)) return {};
    return {{Severity::kProblem,
             "the data was written by seshat " + data_version_text + ", and this program is " +
                 program_version + ", which may be too old to read it",
             "use seshat " + data_version_text + " or a newer version"}};
  }
  if (!is_older_version(data_version, program_version)) return {};  // the same version
  if (have_same_formats(data_version, program_version)) {
    return {{Severity::kNote, "the data was written by seshat " + data_version_text +
                                  ", and this program is " + program_version +
                                  ". You can go back: both use the same formats"}};
  }
  return {{Severity::kNote, "the data was written by seshat " + data_version_text +
                                ", and this program is " + program_version +
                                ". You can go back until all nodes are upgraded, and with "
                                "cluster.auto_upgrade = false also after that"}};
}

// Checks the data directory of a stopped node.
[[nodiscard]] inline Findings diagnose(const Result<StoppedNodeSummary>& node_summary,
                                       const Config& config) {
  if (!node_summary) return {{Severity::kProblem, node_summary.error().text}};
  const NodeIdentity& identity = node_summary->identity;
  Findings findings;
  if (identity.id != NodeId{config.node.id}) {
    findings.push_back({Severity::kProblem,
                        node_summary->data_dir + " belongs to node " +
                            std::to_string(identity.id.value) + ", but node.id is " +
                            std::to_string(config.node.id),
                        "give each node its own data directory, or correct node.id"});
  }
  if (identity.was_removed) {
    findings.push_back({Severity::kProblem,
                        "this node was removed from its cluster, " + identity.cluster_id,
                        "to return, start it with an empty data directory and let it join "
                        "(seshat join)"});
  }
  const DirectoryFacts directory{identity, node_summary->membership,
                                 node_summary->has_received_shard_data(),
                                 is_copy_of(node_summary->data_dir, identity.data_dir)};
  if (const auto reason = why_directory_may_be_copy(directory, config))
    findings.push_back({Severity::kProblem, *reason, std::string(kCopyAdvice)});
  for (Finding& finding : check_data_version(identity.last_writer_version)) {
    findings.push_back(std::move(finding));
  }
  return findings;
}

// ---- The other nodes ----------------------------------------------------------------------------

// What `seshat doctor` has learned by contacting another node.
struct PeerProbeResult {
  NodeId id;  // the peer's node id; 0: unknown
  std::string addr;
  std::string error;  // why the peer did not answer; empty: it answered
  bool is_in_other_cluster = false;
  // The local node's entry in the peer's member list.
  struct MemberEntry {
    std::string state;        // membership state, such as "active"; empty: not a member
    std::string incarnation;  // random id of the node's data directory, as 16 hex digits
  };
  std::optional<MemberEntry> local_node_entry = {};  // nullopt: unknown
};

// What this node knows about itself.
struct LocalNodeInfo {
  NodeId id;
  std::string cluster_id;         // empty: the node belongs to no cluster yet
  std::uint64_t incarnation = 0;  // random id of the node's data directory; 0: unknown
  bool is_joining = false;        // whether the node is about to join a cluster
};

namespace detail {

inline std::string describe_peer(const PeerProbeResult& peer) {
  return (peer.id == NodeId{} ? "the node" : "node " + std::to_string(peer.id.value)) + " at " +
         peer.addr;
}

// Returns whether the call to the peer may have failed only because of a secret or a certificate.
inline bool may_have_other_credentials(const PeerProbeResult& peer) {
  return peer.error.find("certificate") != std::string::npos ||
         peer.error.find("secret") != std::string::npos;
}

// Returns a finding if the peer does not list the local node as a current member. Also returns a
// finding if the peer expects the local node to have a different data directory.
inline std::optional<Finding> check_local_membership(const PeerProbeResult& peer,
                                                     const LocalNodeInfo& local_node) {
  if (!peer.local_node_entry || local_node.is_joining) return std::nullopt;
  const std::string description_prefix = describe_peer(peer) + " says that ";
  const std::string local_node_text = "node " + std::to_string(local_node.id.value);
  const std::string rejoin_advice =
      "start this node with an empty data directory, and let it join (seshat join)";
  if (peer.local_node_entry->state.empty()) {
    return Finding{Severity::kProblem,
                   description_prefix + local_node_text + " is not a member of its cluster",
                   rejoin_advice};
  }
  if (peer.local_node_entry->state == "removed") {
    return Finding{Severity::kProblem,
                   description_prefix + local_node_text + " was removed from the cluster",
                   rejoin_advice};
  }
  const bool has_incarnation_mismatch =
      local_node.incarnation != 0 && !peer.local_node_entry->incarnation.empty() &&
      peer.local_node_entry->incarnation != to_padded_hex(0) &&
      peer.local_node_entry->incarnation != to_padded_hex(local_node.incarnation);
  if (!has_incarnation_mismatch) return std::nullopt;
  return Finding{Severity::kProblem,
                 description_prefix + local_node_text + " had another data directory",
                 "put the old directory back (node.data_dir), or run `seshat leave " +
                     std::to_string(local_node.id.value) + "` and let it join again"};
}

}  // namespace detail

// Checks that the other members (`peers`) are reachable, belong to the same cluster and accept this
// node. Also checks that a majority is available.
[[nodiscard]] inline Findings diagnose(const std::vector<PeerProbeResult>& peers,
                                       const LocalNodeInfo& local_node) {
  Findings findings;
  std::size_t reachable_member_count = 1;  // starts at 1 to count this node
  std::size_t refusing_member_count = 0;
  bool has_membership_finding = false;
  for (const PeerProbeResult& peer : peers) {
    if (!peer.error.empty()) {
      findings.push_back({Severity::kWarning,
                          detail::describe_peer(peer) + " can't be reached: " + peer.error,
                          detail::may_have_other_credentials(peer)
                              ? "check that it runs, and that both nodes have the same credentials"
                              : "start it, and check its address, the network and the firewall"});
      if (detail::may_have_other_credentials(peer)) ++refusing_member_count;
      continue;
    }
    if (peer.is_in_other_cluster) {
      findings.push_back(
          local_node.cluster_id.empty()
              ? Finding{Severity::kProblem,
                        detail::describe_peer(peer) +
                            " already has a cluster, and this node has no data",
                        "let this node join (seshat join). If it lost its data, remove it first "
                        "(seshat leave)"}
              : Finding{Severity::kProblem,
                        detail::describe_peer(peer) +
                            " belongs to another cluster than this node (" + local_node.cluster_id +
                            ")",
                        "check its address, and the data directories of both"});
      continue;
    }
    ++reachable_member_count;
    if (has_membership_finding) continue;
    if (auto finding = detail::check_local_membership(peer, local_node)) {
      has_membership_finding = true;
      findings.push_back(*std::move(finding));
    }
  }
  const std::size_t majority_count = raft::majority_of(peers.size() + 1);
  if (local_node.is_joining || reachable_member_count >= majority_count) return findings;
  if (reachable_member_count + refusing_member_count >= majority_count) {
    findings.push_back({Severity::kProblem,
                        "this node reaches no majority, perhaps because of a secret or certificate",
                        "check the credentials first, because the other nodes may be working"});
  } else {
    findings.push_back({Severity::kProblem,
                        "only " + std::to_string(reachable_member_count) + " of " +
                            std::to_string(peers.size() + 1) +
                            " members can be reached, and a majority is " +
                            std::to_string(majority_count) + ": the cluster accepts no writes",
                        "start the other nodes. If they are gone for good, see `seshat recover`"});
  }
  return findings;
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_FINDINGS_HPP
