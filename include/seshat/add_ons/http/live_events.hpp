// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/http/live_events.hpp - what this node tells its HTTP endpoint: metrics, and events as
// they happen.
//
//   Raft groups ── EventWriter ── wants_event()? ──┬──> EventFeed ──> browsers
//   client requests ───────────── wants_event()? ──┤
//   members, statistics ───────── once a second ───┘
//
// docs/page.md describes the events. They never contain keys or values.
//
// Frequent kinds of events are rate-limited, because a busy node produces more than anyone can
// read. Only the first kMaxEventsPerKindPerWindow of each kind are written in a 250 ms window. All
// nodes align these windows to the wall clock, so that their events cover the same log entries.
// Events about elections, members and snapshots are never dropped.
//
// Cost:    without listeners, only a check for changed member addresses once a second.
// Threads: the event loop.
#ifndef SESHAT_ADD_ONS_HTTP_LIVE_EVENTS_HPP
#define SESHAT_ADD_ONS_HTTP_LIVE_EVENTS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/http/endpoint.hpp"
#include "seshat/add_ons/http/event_line.hpp"
#include "seshat/add_ons/http/event_writer.hpp"
#include "seshat/add_ons/http/metrics.hpp"
#include "seshat/add_ons/sql/metrics.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/base/histogram.hpp"
#include "seshat/cluster/topology.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/node/local_node.hpp"
#include "seshat/server/clients.hpp"
#include "seshat/server/control.hpp"
#include "seshat/server/stats.hpp"
#include "seshat/server/users.hpp"

namespace seshat {

[[nodiscard]] inline ServerMetrics collect_server_metrics(const LocalNode& node,
                                                          const ServerControl& server,
                                                          const Clients& clients) {
  const ServerStats& stats = server.stats;
  ServerMetrics metrics;
  metrics.node = node.status_view().metrics();
  metrics.commands.reserve(stats.stats_by_command().size());
  for (const auto& [name, command_stats] : stats.stats_by_command()) {
    if (command_stats.latencies.count() == 0) continue;  // every call of this command was refused
    metrics.commands.push_back({name, command_stats.latencies, command_stats.failed_calls});
  }
  metrics.refused_request_count = stats.refused_request_count();
  metrics.blocked_clients = clients.blocked_client_count();
  metrics.requests_in_flight =
      stats.requests_in_flight -
      std::min<std::uint64_t>(stats.requests_in_flight, metrics.blocked_clients);
  metrics.keyspace_hits = stats.keyspace_hits;
  metrics.keyspace_misses = stats.keyspace_misses;
  for (const SubscriptionKind kind :
       {SubscriptionKind::kChannel, SubscriptionKind::kPattern, SubscriptionKind::kShardChannel}) {
    metrics.subscribed_channels_and_patterns += server.subscriptions.subscribed_name_count(kind);
  }
  metrics.messages_delivered = stats.messages_delivered;
  metrics.connected_clients = clients.count();
  metrics.client_memory_bytes = clients.memory_bytes();
  metrics.connections_received = stats.connections_received;
  metrics.connections_rejected = stats.connections_rejected;
  metrics.refusal_counts_by_limit = stats.refusal_counts_by_limit;
  metrics.bytes_read = stats.bytes_read;
  metrics.bytes_written = stats.bytes_written;
  return metrics;
}

// Returns a check with its own copy of the ACL users who have a password and may run INFO. It
// leaves out the default user, for whom client.requirepass counts.
[[nodiscard]] inline PasswordCheck copy_metrics_users(const Users& users, CommandTable commands) {
  constexpr std::array<std::string_view, 1> kRequest = {"info"};
  const Command& info = *find_command(commands, kRequest[0]);
  auto allowed = std::make_shared<std::map<std::string, acl::User, std::less<>>>();
  for (const std::string& name : users.names()) {
    const Account* account = users.find(name);
    if (name == acl::kDefaultUserName || !account->user.is_enabled) continue;
    if (!account->permissions || account->permissions->check(info, kRequest, {}).is_allowed())
      (*allowed)[name].password_hashes = account->user.password_hashes;
  }
  return [allowed](std::string_view name, std::string_view password) {
    const auto found = allowed->find(name);
    return (found == allowed->end() ? acl::User() : found->second).accepts_password(password);
  };
}

// Supplies the node's HTTP endpoint with metrics, and with events as they happen.
class MetricsAndEventPublisher final : private EventSink {
 public:
  // The parts of the server that MetricsAndEventPublisher uses.
  struct Dependencies {
    HttpEndpoint& endpoint;
    LocalNode& node;
    ServerStats& stats;
    const Clients& clients;
    NodeId node_id;
    std::string admin_page_addr;  // the setting admin.page_addr
    // Returns the metrics of the SQL server, or nullopt if sql.enabled is off.
    std::function<std::optional<sql::Metrics>()> get_sql_metrics;
  };
  explicit MetricsAndEventPublisher(Dependencies dependencies)
      : dependencies_(std::move(dependencies)) {}
  MetricsAndEventPublisher(const MetricsAndEventPublisher&) = delete;
  MetricsAndEventPublisher& operator=(const MetricsAndEventPublisher&) = delete;

  // Starts or stops producing events. `has_listeners` says whether any HTTP client reads them.
  void set_enabled(bool has_listeners, std::uint64_t now_ms) {
    if (has_listeners == event_writer_.has_value()) return;
    if (!has_listeners) {
      dependencies_.node.raft_recorder().forward_events_to(nullptr);
      dependencies_.stats.on_request_answered = {};
      return event_writer_.reset();
    }
    const Clock& clock = dependencies_.node.status_view().clock();
    EventSink& sink = *this;
    event_writer_.emplace(
        dependencies_.node_id,
        [&clock] { return EventWriter::ClockReadings{wall_clock_us(), clock.now_ms()}; }, sink);
    dependencies_.node.raft_recorder().forward_events_to(&*event_writer_);
    dependencies_.stats.on_request_answered = [this](const ServerStats::RequestSummary& request) {
      write_request_events(request);
    };
    baseline_totals_ = request_totals();
    last_overview_at_ms_ = now_ms;
    const Topology topology = dependencies_.node.status_view().topology();
    update_member_http_addrs(topology);
    write_overview_events(topology, 0);
  }
  // Tells the endpoint that the event loop runs, and copies changed users to it. With 10,000 users,
  // it copies them only once a second.
  void on_iteration_end(const Users& users, std::uint64_t now_ms) {
    dependencies_.endpoint.record_loop_activity(now_ms);
    if (users.change_count() == copied_users_change_count_ || now_ms < next_users_copy_at_ms_)
      return;
    dependencies_.endpoint.set_metrics_users(copy_metrics_users(users, all_commands()));
    copied_users_change_count_ = users.change_count();
    next_users_copy_at_ms_ = now_ms + users.names().size() / 10;
  }
  void tick(std::uint64_t now_ms) {
    const std::uint64_t elapsed_ms = now_ms - last_overview_at_ms_;
    if (elapsed_ms < kOverviewIntervalMs) return;
    last_overview_at_ms_ = now_ms;
    const Topology topology = dependencies_.node.status_view().topology();
    update_member_http_addrs(topology);
    if (event_writer_) write_overview_events(topology, elapsed_ms);
  }
  // Writes the event that announces the end of the process.
  void write_stop_event() {
    if (event_writer_) write(EventKind::kStop, begin_event_line(EventKind::kStop).finish());
  }

 private:
  // The minimum time between two calls of write_overview_events() by tick(). The goal is one call
  // per second, and ticks can be a second apart. With a full second here, a tick that came a little
  // early would skip its call.
  static constexpr std::uint64_t kOverviewIntervalMs = 900;
  static constexpr std::uint64_t kRateLimitWindowUs = 250'000;
  // The rate limit for frequent events: at most this many of each kind per kRateLimitWindowUs.
  static constexpr unsigned kMaxEventsPerKindPerWindow = 20;

  // Counts of successful requests, and request latencies, since the node started.
  struct RequestTotals {
    std::uint64_t read_count = 0;
    std::uint64_t write_count = 0;
    Histogram latencies;
  };

  // ---- EventSink
  [[nodiscard]] bool wants_event(EventKind kind) override {
    if (!is_rate_limited(kind)) return true;
    const std::uint64_t window_index = wall_clock_us() / kRateLimitWindowUs;
    if (std::exchange(rate_limit_window_index_, window_index) != window_index) {
      event_counts_in_window_ = {};
      report_dropped_events();
    }
    if (++event_counts_in_window_[static_cast<std::size_t>(kind)] <= kMaxEventsPerKindPerWindow)
      return true;
    ++dropped_event_count_;
    return false;
  }
  void write(EventKind /*kind*/, std::string_view line) override {
    dependencies_.endpoint.event_feed().write(line);
  }

  [[nodiscard]] static bool is_rate_limited(EventKind kind) {
    switch (kind) {
      case EventKind::kSent:
      case EventKind::kReceived:
      case EventKind::kAppended:
      case EventKind::kDurable:
      case EventKind::kCommitted:
      case EventKind::kApplied:
      case EventKind::kPeerProgress:
      case EventKind::kLease:
      case EventKind::kElectionTimer:
      case EventKind::kRequest:
        return true;
      default:
        return false;
    }
  }
  // Returns the error's code if it is a known one, such as "MOVED". Returns "ERR" for any other
  // code, to keep user data out of events. An error text may contain such data, and a script can
  // even put it into the code.
  [[nodiscard]] static std::string_view sanitized_error_code(std::string_view error) {
    for (const std::string_view code : {"MOVED", "CLUSTERDOWN", "NOQUORUM", "LOADING"}) {
      if (error.starts_with(code)) return code;
    }
    return "ERR";
  }
  // Excludes a read by one of Seshat's own tools from the next statistics event.
  void exclude_read_from_statistics(const ServerStats::RequestSummary& request) {
    if (request.is_write || find_command(kv::commands(), request.command) == nullptr) return;
    // Hide the read by adding it to the baseline, which the next statistics event subtracts.
    if (request.error.empty()) ++baseline_totals_.read_count;
    baseline_totals_.latencies.add(request.took_us);
  }
  // Writes an arrival event and a reply event for an answered request. The arrival event is
  // backdated to the start of the request.
  void write_request_events(const ServerStats::RequestSummary& request) {
    if (request.client_name.starts_with(kToolClientNamePrefix))
      return exclude_read_from_statistics(request);
    if (!wants_event(EventKind::kRequest)) return;
    const std::uint64_t request_id = next_request_id_++;
    const std::uint64_t now_us = wall_clock_us();
    const auto write_event = [&](std::uint64_t time_us, EventKind kind, auto add_details) {
      EventLine line(time_us, {.node = dependencies_.node_id}, kind);
      line.add("client", request.client_address).add("request", request_id);
      add_details(line);
      this->write(kind, line.finish());
    };
    write_event(now_us - request.took_us, EventKind::kRequest, [&](EventLine& line) {
      line.add("text", request.command).add("write", request.is_write);
    });
    write_event(now_us, EventKind::kReply, [&](EventLine& line) {
      line.add("ok", request.error.empty());
      if (!request.error.empty()) line.add("text", sanitized_error_code(request.error));
      line.add_time_as_ms("took", request.took_us);
    });
  }
  // Begins the JSON line of an event that happens now on this node.
  [[nodiscard]] EventLine begin_event_line(EventKind kind) const {
    return {wall_clock_us(), {.node = dependencies_.node_id}, kind};
  }
  // Passes the members' HTTP addresses and admin.page_addr to the endpoint. Web pages from these
  // addresses may read this node's events.
  void update_member_http_addrs(const Topology& topology) {
    std::vector<std::string> http_addrs;
    for (const ClusterNode& node : topology.nodes) {
      if (!node.http_addr.empty()) http_addrs.push_back(node.http_addr);
    }
    if (!dependencies_.admin_page_addr.empty()) http_addrs.push_back(dependencies_.admin_page_addr);
    if (http_addrs == member_http_addrs_) return;
    member_http_addrs_ = http_addrs;
    dependencies_.endpoint.set_member_http_addresses(std::move(http_addrs));
  }
  // Writes the periodic overview: members, Raft states and statistics. `elapsed_ms` is the time
  // since the previous overview, or 0 for the first.
  void write_overview_events(const Topology& topology, std::uint64_t elapsed_ms) {
    report_dropped_events();
    dependencies_.endpoint.event_feed().begin_state_dump();
    write_cluster_event(topology);
    dependencies_.node.status_view().for_each_group([&](GroupId group, const raft::Raft& raft) {
      event_writer_->start_reporting_group(group, raft);
    });
    if (elapsed_ms != 0) write_statistics_event(elapsed_ms);
  }
  void write_cluster_event(const Topology& topology) {
    std::string nodes_json = "[";
    for (const ClusterNode& node : topology.nodes) {
      if (nodes_json.size() > 1) nodes_json += ',';
      nodes_json += "{\"node\":" + std::to_string(node.id.value) + ",\"http\":";
      append_json_string(nodes_json, node.http_addr);
      nodes_json += ",\"client\":";
      append_json_string(nodes_json, node.host.empty() ? "" : join_host_port(node.host, node.port));
      nodes_json += '}';
    }
    EventLine line = this->begin_event_line(EventKind::kClusterTopology);
    line.add_json("nodes", nodes_json + "]");
    if (topology.shards.size() > 1 || topology.move_status.is_active)
      line.add_json("shards", shards_json(topology));
    if (const KeyMoveStatus& move_status = topology.move_status; move_status.is_active) {
      std::string move_json = "{\"percent\":" + std::to_string(move_status.percent_done);
      append_json_string(move_json += ",\"goal\":", move_status.request_description);
      append_json_string(move_json += ",\"step\":", move_status.current_step);
      append_json_string(move_json += ",\"problem\":", move_status.problem);
      line.add_json("move", move_json + "}");
    }
    write(EventKind::kClusterTopology, line.finish());
  }
  [[nodiscard]] static std::string shards_json(const Topology& topology) {
    std::string json;
    for (const ClusterShard& shard : topology.shards) {
      std::string replica_ids_json;
      for (const NodeId node : shard.replicas) {
        replica_ids_json += (replica_ids_json.empty() ? "" : ",") + std::to_string(node.value);
      }
      json += (json.empty() ? "[{\"shard\":" : ",{\"shard\":") + std::to_string(shard.id.value) +
              ",\"leader\":" + std::to_string(shard.has_leader ? shard.leader.value : 0) +
              ",\"replicas\":[" + replica_ids_json + "]}";
    }
    return json + "]";
  }
  // Emits a statistics event with the request rates and latencies of the last `elapsed_ms`.
  void write_statistics_event(std::uint64_t elapsed_ms) {
    const RequestTotals previous_totals = std::exchange(baseline_totals_, request_totals());
    // Converts two readings of a counter to a rate. CONFIG RESETSTAT may have reset the counter
    // between the readings.
    const auto rate_per_sec = [&](std::uint64_t current_count, std::uint64_t previous_count) {
      return (current_count < previous_count ? current_count : current_count - previous_count) *
             1000 / elapsed_ms;
    };
    const Histogram recent_latencies =
        baseline_totals_.latencies.delta_since(previous_totals.latencies);
    EventLine line = this->begin_event_line(EventKind::kRequestStats);
    line.add("writes", rate_per_sec(baseline_totals_.write_count, previous_totals.write_count));
    line.add("reads", rate_per_sec(baseline_totals_.read_count, previous_totals.read_count));
    line.add_time_as_ms("p50", recent_latencies.percentile_us(500))
        .add_time_as_ms("p99", recent_latencies.percentile_us(990));
    std::uint64_t client_count = 0;
    dependencies_.clients.for_each_session([&](const Session& session) {
      client_count += session.name.starts_with(kToolClientNamePrefix) ? 0 : 1;
    });
    line.add("clients", client_count);
    line.add("lag", dependencies_.node.status_view().metrics().unapplied_entry_count);
    line.add("all_writes", baseline_totals_.write_count);
    if (const auto sql_metrics = dependencies_.get_sql_metrics()) {
      line.add("sql", sql_role_name(*sql_metrics)).add("sql_primary", sql_metrics->primary_node_id);
      line.add("sql_commits_wait", sql_metrics->are_commits_blocked);
    }
    write(EventKind::kRequestStats, line.finish());
  }
  [[nodiscard]] static std::string_view sql_role_name(const sql::Metrics& metrics) {
    if (metrics.is_primary) return "primary";
    return metrics.has_database_copy ? "replica" : "no copy";
  }
  // Writes an event that says how many events were dropped, if any, and resets that count.
  void report_dropped_events() {
    if (dropped_event_count_ == 0) return;
    const std::uint64_t dropped_count = std::exchange(dropped_event_count_, 0);
    write(EventKind::kMissedEvents,
          begin_event_line(EventKind::kMissedEvents).add("count", dropped_count).finish());
  }
  // Returns the read count, write count and latencies, summed over all commands that access keys.
  [[nodiscard]] RequestTotals request_totals() const {
    RequestTotals totals;
    for (const auto& [name, stats] : dependencies_.stats.stats_by_command()) {
      const Command* command = find_command(kv::commands(), name);
      if (command == nullptr) continue;  // count only commands on keys
      const bool is_write = (command->flags & kWrite) != 0;
      (is_write ? totals.write_count : totals.read_count) +=
          stats.latencies.count() - stats.failed_calls;
      totals.latencies.add(stats.latencies);
    }
    return totals;
  }

  const Dependencies dependencies_;
  std::optional<EventWriter> event_writer_;  // set while an HTTP client reads the events
  std::uint64_t copied_users_change_count_ = 0;
  std::uint64_t next_users_copy_at_ms_ = 0;
  std::uint64_t last_overview_at_ms_ = 0;       // time of the last periodic update in tick()
  std::vector<std::string> member_http_addrs_;  // as last passed to the HTTP endpoint
  RequestTotals baseline_totals_;               // totals at the time of the last statistics event
  std::uint64_t next_request_id_ = 1;

  // The number of the current rate limit window: the Unix time divided by kRateLimitWindowUs.
  std::uint64_t rate_limit_window_index_ = 0;
  std::array<unsigned, kEventKindNames.size()> event_counts_in_window_{};  // indexed by EventKind
  std::uint64_t dropped_event_count_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_HTTP_LIVE_EVENTS_HPP
