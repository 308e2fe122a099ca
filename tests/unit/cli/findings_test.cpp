// Every finding of `seshat doctor`, and what it advises.
#include "seshat/add_ons/cli/findings.hpp"

#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/cli/upgrade_findings.hpp"
#include "support/catch.hpp"

namespace seshat::findings_test {
namespace {

using cli::Findings;
using cli::Severity;

// "PROBLEM what -> advice", one line for each finding.
std::string shown(const Findings& findings) {
  std::string text = cli::format_doctor_report(findings);
  return text.substr(0, text.rfind('\n', text.size() - 2) + 1);
}

cli::DiskProbeResult healthy_disk() {
  return {.dir = "/data",
          .error = std::nullopt,
          .fsync_durations_us = {900, 1'000, 1'100},
          .free_bytes = std::uint64_t{500} << 30,
          .capacity_bytes = std::uint64_t{1000} << 30};
}

cli::LocalNodeInfo node_1() { return {NodeId{1}, "c1", 0xab}; }
cli::PeerProbeResult peer(std::uint64_t id, std::string error = {}) {
  return {NodeId{id}, "node-" + std::to_string(id) + ":7379", std::move(error)};
}

StoppedNodeSummary stopped(std::string written_by) {
  StoppedNodeSummary node;
  node.data_dir = "/data";
  node.identity.id = NodeId{1};
  node.identity.cluster_id = "c1";
  node.identity.last_writer_version = std::move(written_by);
  return node;
}

}  // namespace

TEST_CASE("findings are printed with the worst first, and counted", "[cli][doctor]") {
  CHECK(cli::format_doctor_report({{Severity::kNote, "n"},
                                   {Severity::kWarning, "w", "do this"},
                                   {Severity::kProblem, "p"},
                                   {Severity::kWarning, "v"}}) ==
        "PROBLEM  p\n"
        "WARNING  w\n"
        "         -> do this\n"
        "WARNING  v\n"
        "note     n\n"
        "1 problem, 2 warnings\n");
  CHECK(cli::format_doctor_report({}) == "0 problems, 0 warnings\n");
}

TEST_CASE("a disk that is full, slow, missing or no disk is found", "[cli][doctor]") {
  const Config config;
  CHECK(cli::diagnose(healthy_disk(), config).empty());

  cli::DiskProbeResult disk = healthy_disk();
  disk.free_bytes = 100'000'000;
  CHECK_THAT(shown(cli::diagnose(disk, config)),
             StartsWith("PROBLEM  the disk of /data has 100.0MB left; below 536.8MB, nodes refuse "
                        "new data\n         -> free some space"));
  disk.free_bytes = std::uint64_t{50} << 30;
  CHECK_THAT(shown(cli::diagnose(disk, config)),
             StartsWith("WARNING  the disk of /data has 53.6GB left of 1.0TB"));

  disk = healthy_disk();
  disk.fsync_durations_us = {11'000, 12'000, 90'000};
  CHECK_THAT(shown(cli::diagnose(disk, config)),
             StartsWith("WARNING  an fsync on the disk of /data takes 12 ms, and up to 90 ms"));
  disk.fsync_durations_us = {1, 1, 200};
  CHECK_THAT(shown(cli::diagnose(disk, config)),
             StartsWith("WARNING  an fsync in /data takes no time: this is memory"));

  disk.error = "Permission denied";
  CHECK_THAT(shown(cli::diagnose(disk, config)),
             StartsWith("PROBLEM  the data directory /data can't be written: Permission denied\n"
                        "         -> give it to the user that runs the node"));
  disk.free_bytes = 0;
  disk.error = "No space left on device";
  CHECK_THAT(shown(cli::diagnose(disk, config)),
             StartsWith("PROBLEM  the data directory /data can't be written: No space left on "
                        "device\n         -> free some space"));
}

TEST_CASE("a limit of open files that is too low for the clients is found", "[cli][doctor]") {
  const Config config;
  CHECK(
      cli::check_open_file_limit(config.limits.max_concurrent_client_connections, config).empty());
  CHECK_THAT(shown(cli::check_open_file_limit(512, config)),
             StartsWith("WARNING  the limit of open files allows only 512 of 10000"));
}

TEST_CASE("clocks that are not synchronized, or differ, are found", "[cli][doctor]") {
  cli::ClockProbeResult clock;
  CHECK(cli::diagnose(clock).empty());
  clock.is_synchronized = true;
  clock.peer_clocks = {{"a:6379", 900, 0}, {"b:6379", -1'500, 600}};
  CHECK(cli::diagnose(clock).empty());
  clock.peer_clocks.push_back({"c:6379", -5'000, 10});
  CHECK_THAT(shown(cli::diagnose(clock)),
             StartsWith("WARNING  the clock of the node at c:6379 is 5 s behind this one"));
  clock.peer_clocks.clear();
  clock.is_synchronized = false;
  CHECK_THAT(shown(cli::diagnose(clock)), StartsWith("WARNING  the clock of this machine is not"));
}

TEST_CASE("an address that can't be used is found", "[cli][doctor]") {
  CHECK(cli::diagnose(cli::PortProbeResult{"node.client_addr", "a:1", ""}).empty());
  CHECK_THAT(
      shown(
          cli::diagnose(cli::PortProbeResult{"node.client_addr", "a:1", "Address already in use"})),
      StartsWith("PROBLEM  this node can't listen on node.client_addr a:1: Address already"));
}

TEST_CASE("a data directory that does not fit the node is found", "[cli][doctor]") {
  const Config config;
  const std::string now(kVersion);
  CHECK_THAT(shown(cli::diagnose(Result<StoppedNodeSummary>(Error{"it is damaged"}), config)),
             StartsWith("PROBLEM  it is damaged\n"));
  StoppedNodeSummary node = stopped(now);
  node.identity.id = NodeId{7};
  CHECK_THAT(shown(cli::diagnose(Result<StoppedNodeSummary>(node), config)),
             StartsWith("PROBLEM  /data belongs to node 7, but node.id is 1\n"));
  node = stopped(now);
  node.identity.was_removed = true;
  CHECK_THAT(shown(cli::diagnose(Result<StoppedNodeSummary>(node), config)),
             StartsWith("PROBLEM  this node was removed from its cluster, c1\n"));
}

TEST_CASE("before an upgrade, it is said whether there is a way back", "[cli][doctor]") {
  const std::string now(kVersion);
  CHECK_THAT(shown(cli::check_data_version("1.2.0")), ContainsSubstring("cluster.auto_upgrade"));
  CHECK(cli::check_data_version(now).empty());
  CHECK_THAT(shown(cli::check_data_version("99.0.0")),
             StartsWith("PROBLEM  the data was written by seshat 99.0.0, and this program is"));
  const Config config;
  CHECK_THAT(shown(cli::diagnose(Result<StoppedNodeSummary>(stopped("1.2.0")), config)),
             ContainsSubstring("You can go back until"));
}

TEST_CASE("other nodes that can't be reached are found, and a lost majority", "[cli][doctor]") {
  CHECK(cli::diagnose(std::vector{peer(2), peer(3)}, node_1()).empty());
  std::string text = shown(cli::diagnose(std::vector{peer(2, "refused"), peer(3)}, node_1()));
  CHECK_THAT(text, StartsWith("WARNING  node 2 at node-2:7379 can't be reached: refused\n"));
  CHECK_THAT(text, !ContainsSubstring("majority"));
  text = shown(cli::diagnose(std::vector{peer(2, "refused"), peer(3, "refused")}, node_1()));
  CHECK_THAT(text, StartsWith("PROBLEM  only 1 of 3 members can be reached, and a majority is 2"));
  CHECK_THAT(text, ContainsSubstring("seshat recover"));
}

TEST_CASE("nodes with another secret do not count as a lost majority", "[cli][doctor]") {
  const std::string error = GENERATE("certificate verify failed", "do not have the same secret",
                                     "perhaps it speaks TLS: then this node needs the secret");
  const std::string text =
      shown(cli::diagnose(std::vector{peer(2, error), peer(3, error)}, node_1()));
  CHECK_THAT(text, StartsWith("PROBLEM  this node reaches no majority, perhaps because"));
  CHECK_THAT(text, !ContainsSubstring("seshat recover") && !ContainsSubstring("start it"));
  const std::vector five = {peer(2, error), peer(3, "refused"), peer(4, "refused"),
                            peer(5, "refused")};
  CHECK_THAT(shown(cli::diagnose(five, node_1())), StartsWith("PROBLEM  only 1 of 5 members"));
}

TEST_CASE("nodes of another cluster are found", "[cli][doctor]") {
  cli::PeerProbeResult other = peer(2);
  other.is_in_other_cluster = true;
  CHECK_THAT(
      shown(cli::diagnose(std::vector{other, peer(3)}, node_1())),
      StartsWith("PROBLEM  node 2 at node-2:7379 belongs to another cluster than this node"));
  cli::LocalNodeInfo self = node_1();
  self.cluster_id.clear();
  CHECK_THAT(
      shown(cli::diagnose(std::vector{other, peer(3)}, self)),
      StartsWith("PROBLEM  node 2 at node-2:7379 already has a cluster, and this node has no"));
}

TEST_CASE("what other nodes say about this one is found", "[cli][doctor]") {
  const auto said = [](std::string state, std::string incarnation) {
    cli::PeerProbeResult told = peer(2);
    told.local_node_entry = {std::move(state), std::move(incarnation)};
    return shown(cli::diagnose(std::vector{told, told}, node_1()));
  };
  CHECK(said("active", "00000000000000ab").empty());
  CHECK_THAT(said("removed", "00000000000000ab"),
             StartsWith("PROBLEM  node 2 at node-2:7379 says that node 1 was removed"));
  CHECK_THAT(said("", ""), StartsWith("PROBLEM  node 2 at node-2:7379 says that node 1 is not a"));
  CHECK_THAT(
      said("active", "00000000000000cd"),
      StartsWith("PROBLEM  node 2 at node-2:7379 says that node 1 had another data directory"));
}

TEST_CASE("a node of 1.2 hears only of the changes that concern it", "[cli][doctor]") {
  cli::OldNodeReplies node{
      "seshat_version:1.2.0\r\nraft_cluster_version:1.2\r\nraft_shards:1\r\n",
      {"user web on +@all -@dangerous +sentinel|myid", "user backups on -@all +seshat.backup",
       "user ops on -@all +@admin", "user ready on +@all -@dangerous +sentinel"}};
  Config config;
  CHECK(cli::diagnose(node, config).size() == 1);  // there is a way back
  config.client.mode = ServerMode::kStandalone;
  CHECK_THAT(shown(cli::diagnose(node, config)), StartsWith("WARNING  in 2.0, the user backups ") &&
                                                     ContainsSubstring("note     2.0 refuses") &&
                                                     ContainsSubstring("user ops") &&
                                                     !ContainsSubstring("user web"));
  node.info += "cmdstat_cluster|slots:calls=1\r\ncmdstat_sentinel|masters:calls=1\r\n";
  CHECK_THAT(shown(cli::diagnose(node, config)),
             StartsWith("WARNING  2.0 refuses") && ContainsSubstring("ACL SETUSER web +sentinel") &&
                 !ContainsSubstring("user ready"));
  config.client.cluster_port_offset = 100;
  config.sql.enabled = true;
  config.sql.admin_password = "5 \xc2\xb5s";
  CHECK_THAT(shown(cli::diagnose(node, config)),
             ContainsSubstring("SCRAM hash") && !ContainsSubstring("2.0 refuses"));
  node.info = "seshat_version:1.2.0\r\nraft_cluster_version:1.1\r\n";
  CHECK_THAT(shown(cli::diagnose(node, config)), StartsWith("PROBLEM  this program upgrades only"));
}

}  // namespace seshat::findings_test
