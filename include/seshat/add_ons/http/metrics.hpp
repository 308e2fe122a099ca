// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/http/metrics.hpp - the page /metrics: all metrics of a node, with their names and labels.
//
//   event loop ── ServerMetrics ──> render_metrics_page() ──> Prometheus
//
// The page has at most kMaxSeries time series. Clients can't add series by inventing command names,
// because only real commands get a label. If there are many Raft groups, peers or commands, only
// the busiest get their own label. The rest are added up as "other".
//
// docs/monitoring.md explains the metrics.
//
// Threads: a published ServerMetrics never changes, so any thread may call render_metrics_page().
// Needs:   base/histogram.hpp, node/metrics.hpp.
#ifndef SESHAT_ADD_ONS_HTTP_METRICS_HPP
#define SESHAT_ADD_ONS_HTTP_METRICS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <cstdio>
#include <functional>
#include <initializer_list>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#if __has_include(<sys/resource.h>)
#include <sys/resource.h>
#endif

#include "seshat/add_on.hpp"
#include "seshat/add_ons/sql/metrics.hpp"
#include "seshat/base/histogram.hpp"
#include "seshat/base/process.hpp"
#include "seshat/node/metrics.hpp"
#include "seshat/version.hpp"

namespace seshat {

struct CommandMetrics {
  std::string_view name;  // points into the command table, which is never freed
  Histogram durations;
  std::uint64_t failed_calls = 0;  // number of calls that replied with an error

  void add(const CommandMetrics& other) {
    durations.add(other.durations);
    failed_calls += other.failed_calls;
  }
};

// The metrics of a node and its clients at one moment.
struct ServerMetrics {
  NodeMetrics node;
  std::optional<sql::Metrics> sql;  // for the probes; nullopt if SQL is disabled
  std::vector<Metric> of_add_ons;
  bool is_stopping = false;
  std::uint64_t started_at_secs = 0;  // Unix time
  std::uint64_t memory_limit_bytes = 0;
  // When the certificates of this node expire, as Unix time; 0: no certificate.
  std::int64_t client_certificate_expires_at_secs = 0;
  std::int64_t peer_certificate_expires_at_secs = 0;

  std::vector<CommandMetrics> commands;
  // Requests that were refused before execution, e.g. for an unknown command.
  std::uint64_t refused_request_count = 0;
  std::uint64_t requests_in_flight = 0;
  std::uint64_t keyspace_hits = 0;
  std::uint64_t keyspace_misses = 0;
  std::uint64_t subscribed_channels_and_patterns = 0;  // includes SSUBSCRIBE channels
  std::uint64_t messages_delivered = 0;  // Pub/Sub messages sent to clients of this node

  std::uint64_t connected_clients = 0;
  std::uint64_t blocked_clients = 0;
  std::uint64_t client_memory_bytes = 0;
  std::uint64_t connections_received = 0;
  std::uint64_t connections_rejected = 0;
  // Number of requests that each limit has refused, keyed by the name of the limit's setting.
  std::map<std::string_view, std::uint64_t> refusal_counts_by_limit;
  std::uint64_t bytes_read = 0;
  std::uint64_t bytes_written = 0;
};

// The maximum number of Prometheus time series on the /metrics page.
inline constexpr std::size_t kMaxSeries = 5000;

[[nodiscard]] std::string render_metrics_page(const ServerMetrics& metrics);

// =================================================================================================
// Bodies
// =================================================================================================

namespace admin_detail {

// Appends a label value, escaping backslashes, quotes and newlines.
inline void append_escaped_label_value(std::string& out, std::string_view text) {
  for (const char c : text) {
    if (c == '\\' || c == '"') out += '\\';
    c == '\n' ? out += "\\n" : out += c;
  }
}

inline std::string format_sample_value(double value) {
  std::array<char, 32> text{};
  (void)std::snprintf(text.data(), text.size(), "%.9g", value);
  return text.data();
}

// Writes the text format of Prometheus (prometheus.io/docs/instrumenting/exposition_formats):
//
//   # HELP requests_total Completed requests
//   # TYPE requests_total counter
//   requests_total{command="get"} 42
class PrometheusWriter {
 public:
  struct Label {
    std::string_view name;
    std::string_view value;
  };
  using Labels = std::initializer_list<Label>;

  // Upper bounds of the histogram buckets, from 16 µs to 8.4 s. An entry n means 2^n µs.
  static constexpr std::array<std::size_t, 16> kBucketBoundsLog2Us = {
      4, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 19, 21, 23};
  static constexpr std::size_t kSeriesPerHistogram = kBucketBoundsLog2Us.size() + 3;

  explicit PrometheusWriter(std::string& out) : out_(out) {}

  // Begins a metric, to which the following samples belong. `type` is counter, gauge or histogram.
  // `name` must stay valid until begin_metric() is called again.
  void begin_metric(std::string_view name, std::string_view type, std::string_view help) {
    metric_name_ = name;
    out_.append("# HELP ").append(name).append(" ").append(help).append("\n");
    out_.append("# TYPE ").append(name).append(" ").append(type).append("\n");
  }
  void write_sample(Labels labels, std::uint64_t value) {
    write_sample_line("", labels, "", std::to_string(value));
  }
  void write_sample(Labels labels, double value) {
    write_sample_line("", labels, "", format_sample_value(value));
  }

  // Writes a histogram in seconds: one series for each bucket, plus the sum and the count.
  void write_histogram(Labels labels, const Histogram& durations) {
    for (const std::size_t exponent : kBucketBoundsLog2Us) {
      const double upper_bound_secs = static_cast<double>(std::uint64_t{1} << exponent) / 1e6;
      write_sample_line("_bucket", labels, format_sample_value(upper_bound_secs),
                        std::to_string(durations.count_below_pow2(exponent)));
    }
    const std::string count_text = std::to_string(durations.count());
    write_sample_line("_bucket", labels, "+Inf", count_text);
    write_sample_line("_sum", labels, "",
                      format_sample_value(static_cast<double>(durations.sum_us()) / 1e6));
    write_sample_line("_count", labels, "", count_text);
  }

  // Writes a metric that has one sample and no labels.
  template <class Value>
  void write_unlabeled_metric(std::string_view name, std::string_view type, std::string_view help,
                              Value value) {
    begin_metric(name, type, help);
    write_sample({}, value);
  }

 private:
  // Writes one Prometheus sample. `bucket_bound` is the "le" label of a histogram bucket, or empty.
  void write_sample_line(std::string_view suffix, Labels labels, std::string_view bucket_bound,
                         std::string_view value) {
    out_.append(metric_name_).append(suffix);
    char separator = '{';
    const auto append_label = [&](std::string_view name, std::string_view text) {
      out_ += separator;
      out_.append(name).append("=\"");
      append_escaped_label_value(out_, text);
      out_ += '"';
      separator = ',';
    };
    for (const Label& label : labels) append_label(label.name, label.value);
    if (!bucket_bound.empty()) append_label("le", bucket_bound);
    if (separator == ',') out_ += '}';
    out_.append(" ").append(value).append("\n");
  }

  std::string& out_;
  std::string_view metric_name_;
};

inline double process_cpu_secs() {
#if __has_include(<sys/resource.h>)
  rusage usage{};
  if (getrusage(RUSAGE_SELF, &usage) != 0) return 0;
  const auto to_secs = [](const timeval& time) {
    return static_cast<double>(time.tv_sec) + static_cast<double>(time.tv_usec) / 1e6;
  };
  return to_secs(usage.ru_utime) + to_secs(usage.ru_stime);
#else
  return 0;
#endif
}

// The maximum numbers of Raft groups, peers and commands that get their own Prometheus label. The
// busiest are chosen, and the rest are added up as "other".
inline constexpr std::size_t kMaxLabeledGroups = 10;
inline constexpr std::size_t kMaxLabeledPeers = 50;
inline constexpr std::size_t kMaxLabeledCommands = 150;

// Check that the page stays below kMaxSeries time series. Each command has two counters and a
// histogram, each peer has a histogram, and each Raft group has six gauges. All other metrics
// together have fewer than 200 series.
static_assert((kMaxLabeledCommands + 2) * (2 + PrometheusWriter::kSeriesPerHistogram) +
                  (kMaxLabeledPeers + 1) * PrometheusWriter::kSeriesPerHistogram +
                  (kMaxLabeledGroups + 1) * 6 + 200 <
              kMaxSeries);

// The metrics for one value of a Prometheus label, such as one command or one peer.
template <class Metrics>
struct LabeledMetrics {
  std::string label;
  Metrics metrics;
};

// Returns the `max_count` items with the largest `activity_of()`. The rest are added up into one
// extra item, labeled "other".
template <class Metrics, class ActivityOf>
std::vector<LabeledMetrics<Metrics>> keep_busiest_and_sum_rest(
    std::vector<LabeledMetrics<Metrics>> items, std::size_t max_count, ActivityOf activity_of) {
  if (items.size() <= max_count) return items;
  std::ranges::stable_sort(items, std::greater(), [&](const LabeledMetrics<Metrics>& item) {
    return activity_of(item.metrics);
  });
  LabeledMetrics<Metrics> other_items_sum{"other", {}};
  for (std::size_t i = max_count; i < items.size(); ++i)
    other_items_sum.metrics.add(items[i].metrics);
  items.resize(max_count);
  items.push_back(std::move(other_items_sum));
  return items;
}

// Writes a node's metrics in the Prometheus text format.
class MetricsPageWriter {
 public:
  MetricsPageWriter(const ServerMetrics& metrics, std::string& out)
      : metrics_(metrics),
        node_metrics_(metrics.node),
        node_id_label_(std::to_string(node_metrics_.id.value)),
        writer_(out) {
    for (const GroupMetrics& group : node_metrics_.groups) {
      labeled_group_metrics_.push_back({std::to_string(group.id.value), group});
    }
    labeled_group_metrics_ =
        keep_busiest_and_sum_rest(std::move(labeled_group_metrics_), kMaxLabeledGroups,
                                  [](const GroupMetrics& group) { return group.commit_index; });
  }

  void write() {
    write_raft_group_metrics();
    write_request_metrics();
    write_cluster_metrics();
    write_proposal_metrics();
    write_storage_metrics();
    write_client_metrics();
    write_add_on_metrics();
    write_process_metrics();
  }

 private:
  void write_add_on_metrics() {
    std::string_view last_name;
    for (const Metric& metric : metrics_.of_add_ons) {
      if (std::exchange(last_name, metric.name) != metric.name)
        writer_.begin_metric(metric.name, metric.type, metric.help);
      if (metric.database) {
        writer_.write_sample({{"db", std::to_string(*metric.database)}}, metric.value);
      } else {
        writer_.write_sample({}, metric.value);
      }
    }
  }
  void write_raft_group_metrics() {
    write_metric_per_group("raft_term", "gauge", "The current term", &GroupMetrics::term);
    write_metric_per_group("raft_is_leader", "gauge", "1 if this node leads the group",
                           &GroupMetrics::is_leader);
    write_metric_per_group("raft_commit_index", "gauge", "The last committed log entry",
                           &GroupMetrics::commit_index);
    write_metric_per_group("raft_applied_index", "gauge",
                           "The last log entry that this node has applied",
                           &GroupMetrics::applied_index);
    write_metric_per_group("raft_log_size_bytes", "gauge", "The size of the log on disk",
                           &GroupMetrics::log_size_bytes);
    writer_.begin_metric("storage_num_keys", "gauge",
                         "Keys, including expired ones that were not removed yet");
    for (const auto& [label, group] : labeled_group_metrics_) {
      if (label != "0")
        writer_.write_sample({{"node_id", node_id_label_}, {"shard", label}}, group.key_count);
    }
  }

  void write_request_metrics() {
    std::vector<LabeledMetrics<CommandMetrics>> commands;
    commands.reserve(metrics_.commands.size());
    for (const CommandMetrics& command : metrics_.commands) {
      commands.push_back({std::string(command.name), command});
    }
    commands = keep_busiest_and_sum_rest(
        std::move(commands), kMaxLabeledCommands,
        [](const CommandMetrics& command) { return command.durations.count(); });
    writer_.begin_metric(
        "requests_total", "counter",
        "Answered requests; those refused before a command ran count as command=unknown");
    for (const auto& [label, command] : commands) {
      writer_.write_sample({{"node_id", node_id_label_}, {"command", label}, {"status", "ok"}},
                           command.durations.count() - command.failed_calls);
      writer_.write_sample({{"node_id", node_id_label_}, {"command", label}, {"status", "error"}},
                           command.failed_calls);
    }
    writer_.write_sample({{"node_id", node_id_label_}, {"command", "unknown"}, {"status", "error"}},
                         metrics_.refused_request_count);
    writer_.begin_metric("request_duration_seconds", "histogram",
                         "From the arrival of a request to its reply; writes wait for a majority");
    for (const auto& [label, command] : commands) {
      writer_.write_histogram({{"node_id", node_id_label_}, {"command", label}}, command.durations);
    }
    writer_.begin_metric("requests_in_flight", "gauge",
                         "Requests that wait for the disk or for other nodes");
    writer_.write_sample({{"node_id", node_id_label_}}, metrics_.requests_in_flight);
    write_counter("seshat_keyspace_hits_total", "Keys that reads have found",
                  metrics_.keyspace_hits);
    write_counter("seshat_keyspace_misses_total", "Keys that reads have not found",
                  metrics_.keyspace_misses);
    write_gauge("seshat_subscribed_names", "Channels and patterns with subscribers on this node",
                metrics_.subscribed_channels_and_patterns);
    write_counter("seshat_messages_delivered_total",
                  "Published messages, for each client that got one", metrics_.messages_delivered);
    write_counter("seshat_keys_expired_total",
                  "Expired keys that this node has removed as the leader",
                  node_metrics_.expired_key_count);
  }

  void write_cluster_metrics() {
    write_gauge("cluster_nodes_healthy", "Members that this node reaches, and this node",
                node_metrics_.reachable_member_count);
    write_gauge("seshat_cluster_nodes", "Members of the cluster", node_metrics_.member_count);
    write_gauge("cluster_shards_healthy", "Shards that have a leader",
                node_metrics_.shard_with_leader_count);
    write_gauge("seshat_cluster_shards", "Shards that have keys", node_metrics_.shard_count);
    write_gauge("seshat_move_active", "1 while a reshard or a move of keys is under way",
                node_metrics_.move_status.is_active ? 1 : 0);
    write_gauge("seshat_move_waiting", "1 while it waits; seshat shards says why",
                node_metrics_.move_status.problem.empty() ? 0 : 1);
    write_gauge("seshat_move_done_percent", "How many of its slots and databases have moved",
                node_metrics_.move_status.percent_done);
    write_gauge("seshat_move_sent_bytes", "What its current step has copied",
                node_metrics_.move_status.sent_bytes);
    write_gauge("seshat_prepared_transactions",
                "Transactions over several shards that lock keys on this node",
                node_metrics_.prepared_transaction_count);
    write_gauge("seshat_has_leader", "1 if this node knows a leader for each of its groups",
                sum_over_groups(&GroupMetrics::has_leader) == node_metrics_.groups.size() ? 1 : 0);
    write_counter("seshat_leader_changes_seen_total", "New leaders, of all groups together",
                  sum_over_groups(&GroupMetrics::leader_change_count));
    write_counter("seshat_state_differences_total",
                  "How often other nodes had written other data than this node",
                  node_metrics_.digest_mismatch_count);
    write_gauge("seshat_history_conflicts",
                "Groups in which another node has committed other writes",
                node_metrics_.halted_group_count);
    std::vector<LabeledMetrics<Histogram>> round_trips_by_peer;
    round_trips_by_peer.reserve(node_metrics_.round_trip_histograms.size());
    for (const auto& [peer, durations] : node_metrics_.round_trip_histograms) {
      round_trips_by_peer.push_back({std::to_string(peer.value), durations});
    }
    round_trips_by_peer =
        keep_busiest_and_sum_rest(std::move(round_trips_by_peer), kMaxLabeledPeers,
                                  [](const Histogram& histogram) { return histogram.count(); });
    writer_.begin_metric("seshat_peer_round_trip_time_seconds", "histogram",
                         "From a heartbeat of this leader to the reply of a peer");
    for (const auto& [label, durations] : round_trips_by_peer)
      writer_.write_histogram({{"to", label}}, durations);
  }

  void write_proposal_metrics() {
    write_counter("seshat_proposals_committed_total", "Committed log entries of all groups",
                  sum_over_groups(&GroupMetrics::commit_index));
    write_counter("seshat_proposals_applied_total", "Applied log entries of all groups",
                  sum_over_groups(&GroupMetrics::applied_index));
    write_gauge("seshat_proposals_pending", "Writes that wait to be committed and applied",
                sum_over_groups(&GroupMetrics::pending_proposal_count));
    write_counter("seshat_proposals_failed_total",
                  "Writes that were refused, have timed out, or have an unknown outcome",
                  sum_over_groups(&GroupMetrics::failed_proposal_count));
    std::optional<std::uint64_t> lease_left_ms;
    for (const GroupMetrics& group : node_metrics_.groups) {
      if (group.is_leader == 0) continue;
      lease_left_ms = std::min(lease_left_ms.value_or(group.lease_left_ms), group.lease_left_ms);
    }
    writer_.write_unlabeled_metric(
        "seshat_lease_remaining_seconds", "gauge",
        "How long this leader may answer reads alone; the shortest of its groups; 0: it may "
        "not, or leads none",
        static_cast<double>(lease_left_ms.value_or(0)) / 1000);
  }

  void write_storage_metrics() {
    const StoreStats& store_stats = node_metrics_.store_stats;
    writer_.begin_metric("storage_db_size_bytes", "gauge",
                         "The size of all data, logs and snapshots");
    writer_.write_sample({{"node_id", node_id_label_}}, store_stats.rocksdb_size_bytes);
    const auto write_histogram = [&](std::string_view name, std::string_view help,
                                     const Histogram& durations) {
      writer_.begin_metric(name, "histogram", help);
      writer_.write_histogram({}, durations);
    };
    write_histogram("storage_snapshot_duration_seconds", "Building a snapshot",
                    store_stats.snapshot_build_durations);
    write_histogram("seshat_wal_fsync_duration_seconds", "An fsync of the log",
                    store_stats.wal_sync_durations);
    write_histogram("seshat_apply_duration_seconds", "Applying a batch of committed entries",
                    store_stats.apply_durations);
    write_gauge("seshat_live_bytes", "The estimated disk space of current data",
                store_stats.live_bytes);
    write_gauge("seshat_dead_bytes", "The estimated disk space of deleted and overwritten data",
                store_stats.dead_bytes);
    write_gauge("seshat_disk_free_bytes", "Free disk space", store_stats.free_disk_bytes);
    write_gauge("seshat_disk_low", "1 if less than limits.min_free_disk_mb is free",
                node_metrics_.disk_low ? 1 : 0);
    write_gauge("seshat_disk_paused", "1 if the node gets no writes until its disk has room",
                node_metrics_.disk_paused ? 1 : 0);
    write_gauge("seshat_last_backup_timestamp_seconds",
                "The moment of the last complete backup, since 1970; 0: none",
                node_metrics_.last_backup_unix_secs);
    write_counter("seshat_damaged_reads_total", "Reads that have found damaged or missing data",
                  store_stats.damaged_read_count);
    write_counter("seshat_disk_read_errors_total",
                  "Other errors of reads, also if a retry succeeded", store_stats.read_error_count);
    write_counter("seshat_rocksdb_compactions_total", "Compactions that have ended",
                  store_stats.compaction_count);
    writer_.write_unlabeled_metric(
        "seshat_rocksdb_stall_seconds_total", "counter",
        "How long writes to RocksDB had to wait for compactions",
        static_cast<double>(store_stats.write_stall_us + store_stats.apply_throttle_delay_us) /
            1e6);
    write_counter("seshat_rocksdb_block_cache_hits_total", "Blocks that were found in memory",
                  store_stats.block_cache_hits);
    write_counter("seshat_rocksdb_block_cache_misses_total", "Blocks that were read from disk",
                  store_stats.block_cache_misses);
  }

  void write_client_metrics() {
    write_gauge("seshat_clients", "Connected clients", metrics_.connected_clients);
    write_gauge("seshat_blocked_clients", "Clients that wait for elements, as after BLPOP",
                metrics_.blocked_clients);
    write_counter("seshat_connections_received_total", "Clients that have connected",
                  metrics_.connections_received);
    write_counter("seshat_connections_rejected_total", "Clients that were refused",
                  metrics_.connections_rejected);
    writer_.begin_metric("seshat_limit_refusals_total", "counter",
                         "Requests that a limit has refused");
    for (const auto& [setting, count] : metrics_.refusal_counts_by_limit)
      writer_.write_sample({{"setting", setting}}, count);
    write_counter("seshat_received_bytes_total", "Received from clients", metrics_.bytes_read);
    write_counter("seshat_sent_bytes_total", "Sent to clients", metrics_.bytes_written);
  }

  void write_process_metrics() {
    const StoreStats& store_stats = node_metrics_.store_stats;
    write_gauge("seshat_memory_limit_bytes", "storage.memory_mb", metrics_.memory_limit_bytes);
    writer_.begin_metric("seshat_memory_bytes", "gauge",
                         "Memory by use; the rest is the program itself");
    writer_.write_sample({{"use", "row_cache"}}, store_stats.row_cache_bytes);
    writer_.write_sample({{"use", "block_cache"}}, store_stats.block_cache_bytes);
    writer_.write_sample({{"use", "write_buffers"}}, store_stats.memtable_bytes);
    writer_.write_sample({{"use", "write_behind"}}, store_stats.write_behind_bytes);
    writer_.write_sample({{"use", "raft_log"}}, sum_over_groups(&GroupMetrics::log_memory_bytes));
    writer_.write_sample({{"use", "clients"}}, metrics_.client_memory_bytes);
    const ProcessMemoryUsage memory = process_memory_usage();
    write_gauge("seshat_memory_used_bytes", "Memory of this process, without cached files",
                memory.anonymous_bytes);
    write_gauge("process_resident_memory_bytes", "Memory of this process, with cached files",
                memory.resident_bytes);
    writer_.write_unlabeled_metric("process_cpu_seconds_total", "counter",
                                   "CPU time of this process", process_cpu_secs());
    write_gauge("process_start_time_seconds", "When this process started, since 1970",
                metrics_.started_at_secs);
    writer_.begin_metric("seshat_certificate_expiry_timestamp_seconds", "gauge",
                         "When a certificate of this node or its authority expires, since 1970");
    const auto write_certificate_expiry = [&](std::string_view certificate_use,
                                              std::int64_t expires_at_secs) {
      if (expires_at_secs == 0) return;
      writer_.write_sample({{"use", certificate_use}}, static_cast<std::uint64_t>(expires_at_secs));
    };
    write_certificate_expiry("clients", metrics_.client_certificate_expires_at_secs);
    write_certificate_expiry("peers", metrics_.peer_certificate_expires_at_secs);
    writer_.begin_metric("seshat_build_info", "gauge", "Always 1; the label is the version");
    writer_.write_sample({{"version", kVersion}}, std::uint64_t{1});
  }

  // Writes a metric that has one sample for each Raft group.
  void write_metric_per_group(std::string_view name, std::string_view type, std::string_view help,
                              std::uint64_t GroupMetrics::* field) {
    writer_.begin_metric(name, type, help);
    for (const auto& [label, group] : labeled_group_metrics_) {
      writer_.write_sample({{"node_id", node_id_label_}, {"raft_group", label}}, group.*field);
    }
  }

  [[nodiscard]] std::uint64_t sum_over_groups(std::uint64_t GroupMetrics::* field) const {
    std::uint64_t sum = 0;
    for (const GroupMetrics& group : node_metrics_.groups) sum += group.*field;
    return sum;
  }

  // Writes a Prometheus counter without labels.
  void write_counter(std::string_view name, std::string_view help, std::uint64_t value) {
    writer_.write_unlabeled_metric(name, "counter", help, value);
  }
  void write_gauge(std::string_view name, std::string_view help, std::uint64_t value) {
    writer_.write_unlabeled_metric(name, "gauge", help, value);
  }

  const ServerMetrics& metrics_;
  const NodeMetrics& node_metrics_;
  const std::string node_id_label_;
  std::vector<LabeledMetrics<GroupMetrics>> labeled_group_metrics_;
  PrometheusWriter writer_;
};

}  // namespace admin_detail

inline std::string render_metrics_page(const ServerMetrics& metrics) {
  std::string out;
  admin_detail::MetricsPageWriter(metrics, out).write();
  return out;
}

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_HTTP_METRICS_HPP
