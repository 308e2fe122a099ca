// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/doctor.hpp - `seshat doctor`: checks everything that a node needs, even if the
// node does not start.
//
//   the node's own flags ──> settings, certificates
//                        ──> disk, open files, clock, ports        this machine
//                        ──> data directory                        if the node does not run
//                        ──> what an upgrade changes               if it runs an older release
//                        ──> the other nodes                       reachability, membership
//                                     └──> Findings (cli/findings.hpp), the worst first
//
// The checks change nothing.
//
// Threads: any; it blocks for some seconds.
#ifndef SESHAT_ADD_ONS_CLI_DOCTOR_HPP
#define SESHAT_ADD_ONS_CLI_DOCTOR_HPP

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <asio/io_context.hpp>
#include <asio/ip/tcp.hpp>
#include <cerrno>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <filesystem>
#include <map>
#include <optional>
#include <ostream>
#include <string>
#include <string_view>
#include <system_error>
#include <utility>
#include <vector>

#if __has_include(<sys/timex.h>)
#include <sys/timex.h>
#endif

#include "seshat/add_ons/backup/disk_file.hpp"
#include "seshat/add_ons/cli/archive.hpp"
#include "seshat/add_ons/cli/client.hpp"
#include "seshat/add_ons/cli/findings.hpp"
#include "seshat/add_ons/cli/options.hpp"
#include "seshat/add_ons/cli/upgrade_findings.hpp"
#include "seshat/add_ons/sql/postgres/installation.hpp"
#include "seshat/add_ons/sql/postgres/settings_check.hpp"
#include "seshat/base/process.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/credentials.hpp"
#include "seshat/config/open_file_budget.hpp"
#include "seshat/kv/leader_clock.hpp"
#include "seshat/peer/network.hpp"
#include "seshat/resp.hpp"
#include "seshat/server.hpp"
#include "seshat/store/stopped_node.hpp"

namespace seshat::cli {

// ---- The data directory -------------------------------------------------------------------------

// Returns whether the data directory is absent or empty. Ignores LOCK, and the lost+found directory
// of a new file system.
[[nodiscard]] inline bool is_data_dir_empty(const std::string& data_dir) {
  std::error_code error;
  const std::filesystem::directory_iterator files(data_dir, error);
  if (error) return !std::filesystem::exists(data_dir, error);
  return std::all_of(begin(files), end(files), [](const std::filesystem::directory_entry& file) {
    return file.path().filename() == "lost+found" || file.path().filename() == "LOCK";
  });
}

// Returns whether the current user lacks permission to read and write the data directory.
[[nodiscard]] inline bool is_data_dir_access_denied(const std::string& data_dir) {
  return ::faccessat(AT_FDCWD, data_dir.c_str(), R_OK | W_OK | X_OK, AT_EACCESS) != 0 &&
         errno == EACCES;
}

// Returns whether a running node holds the lock on the data directory.
[[nodiscard]] inline bool is_data_dir_locked(const std::string& data_dir) {
  const int lock_fd = ::open((data_dir + "/LOCK").c_str(), O_RDWR | O_CLOEXEC);
  if (lock_fd < 0) return false;
  struct flock lock{};
  lock.l_type = F_WRLCK;
  lock.l_whence = SEEK_SET;
  const bool is_locked = ::fcntl(lock_fd, F_GETLK, &lock) == 0 && lock.l_type != F_UNLCK;
  ::close(lock_fd);
  return is_locked;
}

// ---- The machine --------------------------------------------------------------------------------

// Measures free space and fsync latency by writing a few blocks to a temporary file in `dir`. If
// `dir` does not exist, its nearest existing ancestor is used.
[[nodiscard]] inline DiskProbeResult probe_disk(const std::string& dir) {
  DiskProbeResult probe;
  std::error_code error;
  std::filesystem::path path = std::filesystem::absolute(dir, error);
  while (!std::filesystem::exists(path, error) && path.has_relative_path()) {
    path = path.parent_path();
  }
  probe.dir = path.string();
  const std::filesystem::space_info space = std::filesystem::space(path, error);
  if (!error) probe.free_bytes = space.available;
  if (!error) probe.capacity_bytes = space.capacity;
  std::string temp_file_path = probe.dir + "/seshat-doctor-XXXXXX";
  const int fd = ::mkstemp(temp_file_path.data());
  if (fd < 0) {
    probe.error = std::strerror(errno);
    return probe;
  }
  ::unlink(temp_file_path.c_str());  // unlink now, so that even a crash leaves no file behind
  using Clock = std::chrono::steady_clock;
  constexpr std::size_t kSampleWriteCount = 20;
  const auto deadline = Clock::now() + std::chrono::seconds(2);
  const std::array<char, 4096> block{};
  while (probe.fsync_durations_us.size() < kSampleWriteCount && Clock::now() < deadline) {
    const auto started_at = Clock::now();
    const auto written_bytes = ::write(fd, block.data(), block.size());
    if (written_bytes != static_cast<ssize_t>(block.size()) || !backup::sync_file(fd)) {
      probe.error = std::strerror(errno);
      break;
    }
    const auto fsync_duration =
        std::chrono::duration_cast<std::chrono::microseconds>(Clock::now() - started_at);
    probe.fsync_durations_us.push_back(static_cast<std::uint64_t>(fsync_duration.count()));
  }
  ::close(fd);
  return probe;
}

// Tries to listen on `addr`, and returns the outcome. `setting_name` is the address's setting.
[[nodiscard]] inline PortProbeResult probe_listen_address(std::string_view setting_name,
                                                          const std::string& addr) {
  using Tcp = asio::ip::tcp;
  PortProbeResult probe{setting_name, addr, {}};
  const std::optional<HostPort> address = split_host_port(addr);
  if (!address) return probe;  // check_settings() reports invalid addresses
  asio::io_context io;
  asio::error_code error;
  Tcp::resolver resolver(io);
  const auto endpoints =
      resolver.resolve(address->host, std::to_string(address->port), Tcp::resolver::passive, error);
  Tcp::acceptor acceptor(io);
  if (!error && endpoints.empty()) error = asio::error::host_not_found;
  if (!error) acceptor.open(endpoints.begin()->endpoint().protocol(), error);
  if (!error) acceptor.set_option(Tcp::acceptor::reuse_address(true), error);
  if (!error) acceptor.bind(endpoints.begin()->endpoint(), error);
  if (!error) acceptor.listen(1, error);
  if (error) probe.error = error.message();
  return probe;
}

// Runs the checks of `seshat doctor` and collects their findings.
class Doctor {
 public:
  explicit Doctor(const Settings& settings)
      : settings_(settings), config_(settings.config_result.config) {}

  // Runs all checks of `seshat doctor`, and returns their results.
  [[nodiscard]] Findings run_checks() {
    local_node_.id = NodeId{config_.node.id};
    local_node_.is_joining = config_.has_join_address() || config_.cluster.auto_join;
    is_data_dir_access_denied_ = is_data_dir_access_denied(config_.node.data_dir);
    is_node_running_ = !is_data_dir_access_denied_ && is_data_dir_locked(config_.node.data_dir);
    check_settings();
    check_data_dir();
    if (is_node_running_) check_upgrade();
    check_ports();
    check_postgres();
    if (!is_data_unreadable_) check_peers();  // only the data knows the members
    check_wal_archive();
    check_leader_is_known();
    check_machine();
    return std::move(findings_);
  }
  // Returns a description of each check that run_checks() has run.
  [[nodiscard]] const std::vector<std::string>& completed_checks() const {
    return completed_checks_;
  }

 private:
  static constexpr std::chrono::seconds kRequestTimeout{3};

  void add_findings(Findings findings) {
    for (Finding& finding : findings) findings_.push_back(std::move(finding));
  }

  void check_settings() {
    completed_checks_.emplace_back("the settings, and the files that they name");
    for (const ConfigDiagnostic& problem : settings_.config_result.problems) {
      findings_.push_back({Severity::kProblem, problem.text(), "correct this setting"});
    }
    for (const ConfigDiagnostic& warning : settings_.config_result.warnings) {
      findings_.push_back({Severity::kWarning, warning.text()});
    }
  }

  // Checks this host's disk, open file limit and clock.
  void check_machine() {
    if (!is_data_dir_access_denied_) {
      completed_checks_.emplace_back("the disk: free space, and the time of an fsync");
      add_findings(diagnose(probe_disk(config_.node.data_dir), config_));
    }
    completed_checks_.emplace_back("the limit of open files, and the clock");
    add_findings(check_open_file_limit(
        raise_file_limit_for_clients(config_, config_.limits.max_concurrent_client_connections),
        config_));
#if __has_include(<sys/timex.h>)
    timex ntp_parameters{};
    const int ntp_clock_state = ntp_adjtime(&ntp_parameters);
    if (ntp_clock_state >= 0) clock_probe_result_.is_synchronized = ntp_clock_state != TIME_ERROR;
#endif
    add_findings(diagnose(clock_probe_result_));
  }

  // ---- The data directory

  void check_data_dir() {
    if (is_data_dir_access_denied_) {
      findings_.push_back({Severity::kProblem,
                           "this user can't read and write " + config_.node.data_dir +
                               ", so the node's files and ports were not checked",
                           "run this command as the user that runs the node. If you did, give the "
                           "directory to that user"});
      return;
    }
    if (is_node_running_) {
      findings_.push_back({Severity::kNote, "the node is running, so its files were not checked"});
      const Result<resp::Value> members_reply =
          send_request(config_.node.client_addr, {"SESHAT.MEMBERS"});
      if (members_reply) return set_members_from_reply(*members_reply);
      findings_.push_back({Severity::kProblem,
                           "the node is running, but does not answer clients at " +
                               config_.node.client_addr + ": " + members_reply.error().text,
                           "run this command with the flags of the node, and see its log"});
      return;
    }
    if (is_data_dir_empty(config_.node.data_dir)) {
      findings_.push_back(
          {Severity::kNote, config_.node.data_dir + " contains no data: this is a new node"});
      return;
    }
    const Result<StoppedNodeSummary> node_summary = examine_stopped_node(config_.node.data_dir);
    completed_checks_.push_back("the data in " + config_.node.data_dir);
    add_findings(diagnose(node_summary, config_));
    is_data_unreadable_ = !node_summary;
    if (!node_summary) return;
    if (is_older_release(node_summary->identity.last_writer_version))
      findings_.push_back({Severity::kNote, "the node's clients and users were not checked",
                           "before the upgrade, also run this command while the old program runs"});
    local_node_.cluster_id = node_summary->identity.cluster_id;
    local_node_.incarnation = node_summary->identity.incarnation;
    local_node_.is_joining = node_summary->identity.origin.has_join_address() &&
                             node_summary->identity.cluster_id.empty();
    members_ = node_summary->membership.members;
  }

  [[nodiscard]] static bool is_older_release(std::string_view version) {
    return is_older_version(version, kVersion) && !have_same_formats(version, kVersion);
  }
  void check_upgrade() {
    const std::string& addr = config_.node.client_addr;
    const Result<resp::Value> info = send_request(addr, {"INFO", "everything"});
    if (!info) return report_unchecked_upgrade(info.error());
    OldNodeReplies node{info->text};
    if (!is_older_release(node.field("seshat_version"))) return;
    const Result<resp::Value> acl_list = send_request(addr, {"ACL", "LIST"});
    const Result<resp::Value> sql_users =
        config_.sql.enabled ? send_request(addr, {"SESHAT.SQL", "USERS"}) : resp::Value{};
    if (!acl_list || !sql_users)
      return report_unchecked_upgrade(acl_list ? sql_users.error() : acl_list.error());
    for (const resp::Value& line : acl_list->elements) node.acl_list.push_back(line.text);
    for (const resp::Value& user : sql_users->elements) {
      if (detail::field_as_text(user, "kind") == "operator")
        node.sql_operators.push_back(detail::field_as_text(user, "name"));
    }
    completed_checks_.emplace_back("what the upgrade changes for this node (docs/upgrade.md)");
    add_findings(diagnose(node, config_));
  }
  void report_unchecked_upgrade(const Error& error) {
    findings_.push_back(
        {Severity::kWarning, "what an upgrade would change was not checked: " + error.text});
  }

  void check_postgres() {
    if (!config_.sql.enabled) return;
    const std::uint32_t major_version =
        postgres::data_directory_major_version(config_.node.data_dir + "/sql/data");
    const auto installation = postgres::find_installation(config_.sql.postgres_dir, major_version);
    if (!installation) return add_findings({{Severity::kProblem, installation.error().text}});
    completed_checks_.push_back("PostgreSQL " + installation->version + " in " +
                                installation->bin_dir);
    const auto account = postgres::find_postgres_account(config_.sql.user);
    if (!account) return add_findings({{Severity::kProblem, account.error().text}});
    const Result<std::string> settings_error = postgres::find_sql_settings_error(config_);
    if (!settings_error) return add_findings({{Severity::kWarning, settings_error.error().text}});
    if (!settings_error->empty()) add_findings({{Severity::kProblem, *settings_error}});
  }

  // Checks the WAL archive for gaps and damage. Does not read the files if the running node already
  // reports an archive problem: the file system may be hung, and reading would then block.
  void check_wal_archive() {
    if (!config_.sql.enabled || config_.sql.archive_dir.empty()) return;
    completed_checks_.push_back("the archive in " + config_.sql.archive_dir);
    if (const auto sql_status =
            is_node_running_ ? send_request(config_.node.client_addr, {"SESHAT.SQL", "STATUS"})
                             : Error{}) {
      for (const resp::Value& node : sql_status->elements) {
        const std::string problem =
            escape_control_characters(detail::field_as_text(node, "problem"));
        if (problem.find("sql.archive_dir") != problem.npos)
          return add_findings({{Severity::kProblem,
                                "node " + detail::field_as_text(node, "node") + ": " + problem}});
      }
    }
    const Result<ArchiveReport> report = check_archive(config_.sql.archive_dir);
    for (const std::string& problem : report ? report->problems : std::vector{report.error().text})
      add_findings(
          {{Severity::kProblem, problem, "seshat archive shows the times that can be restored"}});
  }

  void check_ports() {
    if (is_node_running_ || is_data_dir_access_denied_) return;
    completed_checks_.emplace_back("whether the node's ports are free");
    for (const Config::ClientListenPort& port : config_.client_ports()) {
      const std::string address = join_host_port(split_host_port(config_.node.client_addr)->host,
                                                 static_cast<std::uint16_t>(port.number));
      add_findings(diagnose(probe_listen_address(port.setting_path, address)));
    }
    if (config_.listens_for_peers()) {
      add_findings(
          diagnose(probe_listen_address("node.internal_addr", config_.node.internal_addr)));
    }
    if (config_.sql.enabled) {
      add_findings(diagnose(probe_listen_address("sql.addr", config_.sql.addr)));
      add_findings(diagnose(probe_listen_address("sql.replica_addr", config_.sql.replica_addr)));
    }
    if (!kHasHttp || config_.admin.can_use_fallback_port()) return;
    Findings http_findings =
        diagnose(probe_listen_address("admin.http_addr", config_.admin.http_addr));
    // Only warn if the default HTTP port is in use: the node still starts, but serves no metrics.
    const bool is_default_address = config_.admin.http_addr == Config().admin.http_addr;
    for (Finding& finding : http_findings) {
      finding.severity = is_default_address ? Severity::kWarning : Severity::kProblem;
    }
    add_findings(std::move(http_findings));
  }

  // ---- The other nodes

  void check_peers() {
    if (members_.empty()) {
      for (const Config::Member& member : config_.cluster.initial_members) {
        members_[NodeId{member.id}].addr = member.addr;
      }
    }
    std::vector<PeerProbeResult> peers;
    std::vector<std::string> client_addrs;
    for (const auto& [id, info] : members_) {
      if (id == local_node_.id || info.state == MemberState::kRemoved) continue;
      const auto address_override = config_.cluster.dial.find(id.value);
      peers.push_back(
          {id,
           address_override == config_.cluster.dial.end() ? info.addr : address_override->second,
           {}});
      client_addrs.push_back(info.client_addr);
    }
    if (peers.empty() && local_node_.is_joining && config_.has_join_address()) {
      peers.push_back({{}, config_.cluster.join_addr, {}});
      client_addrs.emplace_back();
    }
    if (peers.empty()) return;
    if (lacks_peer_credentials()) {
      findings_.push_back({Severity::kWarning,
                           "the other nodes were not checked, because the secret or the "
                           "certificates were not loaded",
                           "correct the settings, and run seshat doctor again"});
      return;
    }
    completed_checks_.emplace_back("the other nodes: whether they answer and accept this one");
    probe_peers(peers);
    for (std::size_t i = 0; i < peers.size(); ++i) {
      if (!peers[i].error.empty()) continue;
      probe_clock_and_membership(peers[i], client_addrs[i]);
      check_peer_has_password(peers[i], client_addrs[i]);
    }
    add_findings(diagnose(peers, local_node_));
  }

  // Returns whether a wrong setting has kept the secret or the certificates from being loaded.
  // Without them, healthy nodes would seem to be down.
  [[nodiscard]] bool lacks_peer_credentials() const {
    const PeerSecurity& security = settings_.credentials.peer_security;
    return (config_.has_cluster_secret() && security.secrets.empty()) ||
           (config_.has_peer_tls() && !security.has_certificate());
  }

  // Reports a problem if the running node knows no leader. This catches faults that other checks
  // miss, such as peers that reject the node.
  void check_leader_is_known() {
    if (!is_node_running_) return;
    completed_checks_.emplace_back("whether the node answers clients and knows a leader");
    const Result<resp::Value> shards = send_request(config_.node.client_addr, {"SESHAT.SHARDS"});
    const auto has_leader = [](const resp::Value& shard) {
      return !detail::field_as_text(shard, "leader").empty();
    };
    if (!shards || std::ranges::any_of(shards->elements, has_leader)) return;
    if (shards->elements.size() > 1) {
      findings_.push_back({Severity::kProblem,
                           "some shards have no leader, so their keys can't be used",
                           "seshat shards lists them and their nodes"});
      return;
    }
    findings_.push_back({Severity::kProblem,
                         "the node is running, but knows no leader, so it can't serve clients",
                         "see the other findings, and its log"});
  }

  // Fills `members_` from the local node's reply to SESHAT.MEMBERS.
  void set_members_from_reply(const resp::Value& members_reply) {
    local_node_.is_joining = false;
    for (const resp::Value& member : members_reply.elements) {
      NodeInfo info;
      info.id = NodeId{detail::field_as_number(member, "id").value_or(0)};
      info.addr = detail::field_as_text(member, "addr");
      info.client_addr = detail::field_as_text(member, "client-addr");
      if (detail::field_as_text(member, "state") == "removed") info.state = MemberState::kRemoved;
      members_[info.id] = std::move(info);
    }
  }

  [[nodiscard]] Result<resp::Value> send_request(const std::string& client_addr,
                                                 const std::vector<std::string>& words) const {
    return send_request(client_addr, words, config_.client.requirepass);
  }
  [[nodiscard]] Result<resp::Value> send_request(const std::string& client_addr,
                                                 const std::vector<std::string>& words,
                                                 const std::string& password) const {
    const std::optional<HostPort> address = split_host_port(client_addr);
    if (!address) return Error{"its address for clients is unknown"};
    HostPort target_address = detail::replace_wildcard_with_loopback(*address);
    Client client;
    const Config::Client& client_settings = config_.client;
    if (client_settings.tls_only) {
      const Result<void> tls_setup_result =
          client.enable_tls(detail::tls_files_from_config(client_settings), "");
      if (!tls_setup_result) return tls_setup_result.error();
      target_address.port = static_cast<std::uint16_t>(client_settings.tls_port);
    }
    const auto deadline = std::chrono::steady_clock::now() + kRequestTimeout;
    if (Result<void> connected = client.connect(target_address, deadline, {password}); !connected) {
      return connected.error();
    }
    Result<resp::Value> reply = client.call(words, deadline);
    if (reply && reply->kind == resp::Kind::kError) return Error{reply->text};
    return reply;
  }

  // Sends an empty RPC to each peer, and records the outcome in `peers`. A reply proves that the
  // address, the certificates and the secret are right. The reply also shows whether the peer
  // belongs to the same cluster.
  void probe_peers(std::vector<PeerProbeResult>& peers) const {
    MultiNodeCall multi_node_call;
    multi_node_call.request.from = local_node_.id;
    multi_node_call.request.cluster_id = local_node_.cluster_id;
    for (const PeerProbeResult& peer : peers) multi_node_call.addrs.push_back(peer.addr);
    const PeerSecurity& security = settings_.credentials.peer_security;
    std::vector<Result<CallReply>> replies = call_nodes(multi_node_call, security);
    if (security.is_in_transition) {
      PeerSecurity only_secrets;
      only_secrets.secrets = security.secrets;
      const auto second_replies = call_nodes(multi_node_call, only_secrets);
      for (std::size_t i = 0; i < peers.size(); ++i) {
        if (second_replies[i]) replies[i] = second_replies[i];
      }
    }
    for (std::size_t i = 0; i < peers.size(); ++i) {
      if (!replies[i]) peers[i].error = replies[i].error().text;
      peers[i].is_in_other_cluster =
          replies[i] && replies[i]->status == CallStatus::kWrongCluster && !is_node_running_ &&
          !is_data_dir_access_denied_ && !local_node_.is_joining;
    }
  }

  // Reads a peer's clock, and looks this node up in the peer's member list. Both requests use the
  // peer's client port. Failures are ignored, because that port may be closed to other machines.
  void probe_clock_and_membership(PeerProbeResult& peer, const std::string& client_addr) {
    const auto now_ms = [] { return static_cast<std::int64_t>(LeaderClock::system_time_ms()); };
    const std::int64_t request_sent_ms = now_ms();
    const Result<resp::Value> time_reply = send_request(client_addr, {"TIME"});
    const std::int64_t reply_received_ms = now_ms();
    if (!time_reply || time_reply->elements.size() != 2) return;
    const auto seconds = resp::parse_integer(time_reply->elements[0].text);
    const auto micros = resp::parse_integer(time_reply->elements[1].text);
    if (!seconds || !micros) return;
    clock_probe_result_.peer_clocks.push_back({client_addr,
                                               *seconds * 1000 + *micros / 1000 - reply_received_ms,
                                               static_cast<std::uint64_t>(std::max<std::int64_t>(
                                                   reply_received_ms - request_sent_ms, 0))});
    const Result<resp::Value> members_reply = send_request(client_addr, {"SESHAT.MEMBERS"});
    if (!members_reply || members_reply->elements.empty()) return;
    peer.local_node_entry.emplace();
    for (const resp::Value& member : members_reply->elements) {
      if (detail::field_as_number(member, "id") != local_node_.id.value) continue;
      peer.local_node_entry = {detail::field_as_text(member, "state"),
                               detail::field_as_text(member, "incarnation")};
    }
  }

  // Warns if this node has a password for clients and the peer has none. Such a peer either answers
  // without a login, or refuses clients from other machines with DENIED.
  void check_peer_has_password(const PeerProbeResult& peer, const std::string& client_addr) {
    if (config_.client.requirepass.empty()) return;
    const Result<resp::Value> reply = send_request(client_addr, {"PING"}, "");
    if (!reply && !reply.error().text.starts_with("DENIED")) return;
    findings_.push_back({Severity::kWarning,
                         detail::describe_peer(peer) +
                             " has no password for clients, so all data can be used without one",
                         "give every node the same client.requirepass"});
  }

  const Settings& settings_;
  const Config& config_;
  Findings findings_;
  std::vector<std::string> completed_checks_;
  bool is_node_running_ = false;
  bool is_data_dir_access_denied_ = false;
  bool is_data_unreadable_ = false;
  LocalNodeInfo local_node_;
  std::map<NodeId, NodeInfo> members_;
  ClockProbeResult clock_probe_result_;
};

// Runs `seshat doctor`, and returns the exit code. `arguments` are the flags with which the node is
// started.
[[nodiscard]] inline int run_doctor(const Options& options, std::ostream& out,
                                    std::ostream& /*err*/) {
  const Settings settings = load_server_settings(options.node_arguments, options.environment);
  Doctor doctor(settings);
  const Findings findings = doctor.run_checks();
  out << format_doctor_report(findings, doctor.completed_checks());
  const bool has_problem = std::ranges::any_of(
      findings, [](const Finding& finding) { return finding.severity == Severity::kProblem; });
  return has_problem ? kRefused : kDone;
}

}  // namespace seshat::cli

#ifndef SESHAT_SEPARATE_UNITS
#include "seshat/add_ons/cli/recovery/store.hpp"
#include "seshat/peer.hpp"
#endif

#endif  // SESHAT_ADD_ONS_CLI_DOCTOR_HPP
