// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/top.hpp - `seshat top`: shows a cluster's activity, refreshed once a second.
//
//   NODE  ADDRESS         ROLE       OPS/S     P50     P99  LAG  CLIENTS  MEMORY
//      1  127.0.0.1:6379  leader    21,450  <2.1ms  <8.2ms    0       51  92.4MB
//      2  127.0.0.1:6380  follower       0       -       -   12        1  80.1MB
//
//   any node ── SESHAT.STATUS ──────────────> nodes and their roles
//   any node ── SESHAT.SQL STATUS ──────────> the primary and its replicas, if there is SQL
//   each node ── INFO, LATENCY HISTOGRAM ───> the commands served since the last refresh
//   the leader ── SCAN, MEMORY USAGE ───────> the largest keys; scans kKeysPerBatch per refresh
//
// Threads: run_top_subcommand() blocks its caller.
#ifndef SESHAT_ADD_ONS_CLI_TOP_HPP
#define SESHAT_ADD_ONS_CLI_TOP_HPP

#include <poll.h>
#include <sys/ioctl.h>
#include <termios.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <csignal>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <iterator>
#include <map>
#include <memory>
#include <optional>
#include <ostream>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/add_ons/cli/client.hpp"
#include "seshat/add_ons/cli/running_cluster.hpp"
#include "seshat/add_ons/cli/shard_tables.hpp"
#include "seshat/add_ons/cli/sql.hpp"
#include "seshat/add_ons/cli/table.hpp"
#include "seshat/base/bytes.hpp"
#include "seshat/base/text.hpp"
#include "seshat/resp.hpp"

namespace seshat::cli {

// Runs `seshat top`: redraws the cluster's statistics until the user presses q. If the output is
// not a terminal, prints the statistics once. Returns the exit code.
[[nodiscard]] int run_top_subcommand(const Options& options, std::ostream& out, std::ostream& err);

namespace top_detail {

inline constexpr std::uint64_t kRefreshIntervalMs = 1000;
inline constexpr std::uint64_t kReplyTimeoutMs = 1000;
inline constexpr std::size_t kMaxTableRows = 5;  // row limit of the command table and the key table

// ---- Calls and their durations ------------------------------------------------------------------

// The number of command calls and their latencies.
struct CallStats {
  std::uint64_t count = 0;
  // Latency histogram: the number of calls in each bucket, by the bucket's upper limit.
  std::map<std::uint64_t, std::uint64_t> latency_histogram = {};

  void add(const CallStats& other) {
    count += other.count;
    for (const auto& [bucket_limit_us, call_count] : other.latency_histogram)
      latency_histogram[bucket_limit_us] += call_count;
  }
  // Returns the calls made since `earlier_stats`. Returns all calls if the counters were reset in
  // between, by CONFIG RESETSTAT or a restart.
  [[nodiscard]] CallStats delta_since(CallStats earlier_stats) const {
    if (count < earlier_stats.count) return *this;
    CallStats delta{count - earlier_stats.count};
    for (const auto& [bucket_limit_us, call_count] : latency_histogram) {
      delta.latency_histogram[bucket_limit_us] =
          call_count - std::min(call_count, earlier_stats.latency_histogram[bucket_limit_us]);
    }
    return delta;
  }
  // Formats a latency percentile, for example "<2.1ms". Returns "" if there were no calls.
  [[nodiscard]] std::string format_latency_percentile(std::uint64_t percent) const {
    std::uint64_t total_count = 0;
    for (const auto& [bucket_limit_us, call_count] : latency_histogram) total_count += call_count;
    std::uint64_t cumulative_count = 0;
    for (const auto& [bucket_limit_us, call_count] : latency_histogram) {
      cumulative_count += call_count;
      if (cumulative_count == 0 || cumulative_count * 100 < total_count * percent) continue;
      if (bucket_limit_us < 1000) return "<" + std::to_string(bucket_limit_us) + "us";
      const bool shows_seconds = bucket_limit_us >= 1'000'000;
      const std::uint64_t tenths_of_unit =
          (bucket_limit_us - 1) / (shows_seconds ? 100'000 : 100) + 1;
      return "<" + std::to_string(tenths_of_unit / 10) + "." + std::to_string(tenths_of_unit % 10) +
             (shows_seconds ? "s" : "ms");
    }
    return {};
  }
};
using CallStatsByCommand = std::map<std::string, CallStats>;

// Parses a reply of LATENCY HISTOGRAM. The bucket counts in the reply are cumulative.
inline CallStatsByCommand parse_latency_histograms(const resp::Value& reply) {
  CallStatsByCommand calls_by_command;
  for (std::size_t i = 0; i + 1 < reply.elements.size(); i += 2) {
    CallStats& call_stats = calls_by_command[reply.elements[i].text];
    call_stats.count = detail::field_as_number(reply.elements[i + 1], "calls").value_or(0);
    const resp::Value* buckets = detail::find_field(reply.elements[i + 1], "histogram_usec");
    std::uint64_t previous_cumulative_count = 0;
    for (std::size_t j = 0; buckets != nullptr && j + 1 < buckets->elements.size(); j += 2) {
      const auto cumulative_count = static_cast<std::uint64_t>(buckets->elements[j + 1].integer);
      call_stats.latency_histogram[static_cast<std::uint64_t>(buckets->elements[j].integer)] =
          cumulative_count - previous_cumulative_count;
      previous_cumulative_count = cumulative_count;
    }
  }
  return calls_by_command;
}

// Returns the number after "name:" in a reply of INFO, or 0 if there is none.
inline std::uint64_t parse_info_number(std::string_view info, const std::string& name) {
  const std::size_t position = info.find("\n" + name + ":");
  if (position == std::string_view::npos) return 0;
  info.remove_prefix(position + name.size() + 2);
  return parse_number<std::uint64_t>(info.substr(0, info.find('\r'))).value_or(0);
}

// ---- One node -----------------------------------------------------------------------------------

// Sends requests to one node, and reconnects after a failure. The poller counts its own requests,
// so that they can be subtracted from the node's statistics.
class NodePoller {
 public:
  explicit NodePoller(Options options) : options_(std::move(options)) {
    options_.retry_timeout_ms = 0;
  }

  // Sends `requests` as a pipeline and returns the replies. If the node does not answer, the
  // result is empty and last_error() says why. `command_stats_name` is the command's name in
  // the node's statistics.
  [[nodiscard]] std::vector<resp::Value> send_pipeline(
      const std::string& command_stats_name,
      const std::vector<std::vector<std::string>>& requests) {
    if (client_ == nullptr) {
      const detail::CommandOutcome connect_outcome = detail::connect(options_, client_);
      if (connect_outcome.exit_code != kDone)
        return disconnect_with_error(connect_outcome.error_message);
    }
    std::string encoded_requests;
    for (const std::vector<std::string>& words : requests) {
      resp::append_command(encoded_requests,
                           std::vector<std::string_view>(words.begin(), words.end()));
    }
    auto replies = client_->send_pipeline(std::move(encoded_requests), requests.size(),
                                          detail::deadline_after_ms(kReplyTimeoutMs));
    if (!replies) return disconnect_with_error(replies.error().text);
    own_call_counts_[command_stats_name] += requests.size();
    for (const resp::Value& reply : *replies) {
      if (reply.kind == resp::Kind::kError) last_error_ = reply.text;
    }
    return *std::move(replies);
  }
  // Sends one command and returns its reply. Returns nullopt for no reply or an error reply.
  [[nodiscard]] std::optional<resp::Value> send_command(const std::string& command_stats_name,
                                                        const std::vector<std::string>& words) {
    std::vector<resp::Value> replies = send_pipeline(command_stats_name, {words});
    if (replies.empty() || replies.front().kind == resp::Kind::kError) return std::nullopt;
    return std::move(replies.front());
  }
  [[nodiscard]] const std::string& last_error() const { return last_error_; }

  // The statistics from one poll of the node.
  struct Sample {
    std::string info;               // the node's reply to INFO
    CallStatsByCommand calls = {};  // calls since the last sample; `count` is per second
  };
  // Fetches the node's INFO, and its call rates since the last sample. Returns nullopt if a request
  // fails.
  [[nodiscard]] std::optional<Sample> take_sample() {
    const auto info = send_command("info", {"INFO", "clients", "memory", "raft", "keyspace"});
    const auto histograms =
        info ? send_command("latency|histogram", {"LATENCY", "HISTOGRAM"}) : info;
    if (!histograms) return std::nullopt;
    Sample sample{info->text};
    const auto now = detail::SteadyClock::now();
    const auto elapsed = std::chrono::ceil<std::chrono::milliseconds>(now - sampled_at_);
    CallStatsByCommand cumulative_stats = parse_latency_histograms(*histograms);
    for (const auto& [name, cumulative_calls] : cumulative_stats) {
      if (!previous_cumulative_stats_ || is_monitoring_command(name)) continue;
      CallStats calls = cumulative_calls.delta_since((*previous_cumulative_stats_)[name]);
      if (calls.count <= own_call_counts_[name]) continue;
      const auto elapsed_ms = static_cast<std::uint64_t>(elapsed.count()) + 1;
      calls.count = ((calls.count - own_call_counts_[name]) * 1000 + elapsed_ms / 2) / elapsed_ms;
      sample.calls[name] = std::move(calls);
    }
    previous_cumulative_stats_ = std::move(cumulative_stats);
    sampled_at_ = now;
    own_call_counts_.clear();
    return sample;
  }

 private:
  [[nodiscard]] static bool is_monitoring_command(std::string_view command) {
    constexpr std::array<std::string_view, 7> kMonitoringCommands = {
        "hello",         "client|setname", "info",         "latency|histogram",
        "seshat.status", "seshat.sql",     "cluster|nodes"};
    return std::ranges::find(kMonitoringCommands, command) != kMonitoringCommands.end();
  }
  std::vector<resp::Value> disconnect_with_error(std::string problem) {
    client_.reset();
    last_error_ = std::move(problem);
    return {};
  }

  Options options_;
  std::unique_ptr<Client> client_;  // null: not connected
  std::string last_error_;
  // The node's counters at the last sample.
  std::optional<CallStatsByCommand> previous_cumulative_stats_;
  detail::SteadyClock::time_point sampled_at_;
  std::map<std::string, std::uint64_t> own_call_counts_;  // this tool's calls since the last sample
};

// ---- The largest keys ---------------------------------------------------------------------------

// Finds the largest keys by scanning all databases, a batch at a time, in repeated passes.
class LargestKeyScanner {
 public:
  static constexpr std::size_t kKeysPerBatch = 1000;
  static constexpr std::size_t kMaxScanCallsPerBatch = 8;

  void scan_next_batch(NodePoller& leader_poller,
                       const std::vector<detail::DatabaseSize>& databases) {
    total_key_count_ = 0;
    last_error_.clear();
    for (const detail::DatabaseSize& database_size : databases)
      total_key_count_ += database_size.key_count;
    const std::uint64_t scanned_count_goal = scanned_key_count_ + kKeysPerBatch;
    for (const detail::DatabaseSize& database_size : databases) {
      if (database_size.database < current_database_) continue;
      if (database_size.database > current_database_) cursor_ = "0";
      current_database_ = database_size.database;
      if (scanned_key_count_ >= scanned_count_goal) return;
      // SCAN stops at the end of a slot range, so one batch may need several calls.
      for (std::size_t page_count = 0; page_count < kMaxScanCallsPerBatch; ++page_count) {
        if (!scan_next_page(leader_poller)) last_error_ = leader_poller.last_error();
        if (!last_error_.empty() || cursor_ == "0" ||
            scanned_key_count_ + kKeysPerBatch / 2 >= scanned_count_goal)
          break;
      }
      if (!last_error_.empty() || cursor_ != "0") return;
      ++current_database_;
    }
    last_scan_largest_keys_ = std::exchange(current_scan_largest_keys_, {});
    current_database_ = 0;
    cursor_ = "0";
    scanned_key_count_ = 0;
  }

  // Formats the table of the largest keys, or a line that says why there is no table.
  [[nodiscard]] std::string format_table() const {
    const std::vector<ScannedKey>& largest_keys =
        last_scan_largest_keys_.empty() ? current_scan_largest_keys_ : last_scan_largest_keys_;
    if (!last_error_.empty()) return "The largest keys are unknown: " + last_error_ + "\n";
    if (total_key_count_ == 0) return "There are no keys.\n";
    Table table({{"LARGEST-KEY"}, {"DB", Align::kRight}, {"TYPE"}, {"SIZE", Align::kRight}});
    for (const ScannedKey& key : largest_keys) {
      constexpr std::size_t kMaxKeyNameWidth = 48;
      table.add_row(
          {key.name.substr(0, kMaxKeyNameWidth) + (key.name.size() > kMaxKeyNameWidth ? "..." : ""),
           std::to_string(key.database), key.type, format_byte_size(key.size_bytes)});
    }
    if (!last_scan_largest_keys_.empty()) return table.text();
    return table.text() + "These are the largest among the first " +
           format_with_commas(scanned_key_count_) + " of " + format_with_commas(total_key_count_) +
           " keys.\n";
  }

 private:
  // A Redis key that the scan has found, with its size.
  struct ScannedKey {
    std::string name;
    std::uint32_t database = 0;
    std::uint64_t size_bytes = 0;
    std::string type = {};
  };

  // Scans the next page of keys and records the largest ones. Returns false on failure.
  [[nodiscard]] bool scan_next_page(NodePoller& leader_poller) {
    if (!leader_poller.send_command("select", {"SELECT", std::to_string(current_database_)}))
      return false;
    const auto page = leader_poller.send_command(
        "scan", {"SCAN", cursor_, "COUNT", std::to_string(kKeysPerBatch)});
    if (!page || page->elements.size() != 2) {
      cursor_ = "0";  // an invalid cursor may have caused the failure
      return false;
    }
    std::vector<std::vector<std::string>> requests;
    for (const resp::Value& key : page->elements[1].elements) {
      requests.push_back({"MEMORY", "USAGE", key.text});
    }
    const std::vector<resp::Value> size_replies =
        leader_poller.send_pipeline("memory|usage", requests);
    if (size_replies.size() != requests.size()) return false;
    for (std::size_t i = 0; i < size_replies.size(); ++i) {
      if (size_replies[i].kind == resp::Kind::kError) return false;
      if (size_replies[i].kind != resp::Kind::kInteger) continue;  // the key was deleted after SCAN
      record_if_among_largest({requests[i].back(), current_database_,
                               static_cast<std::uint64_t>(size_replies[i].integer)});
    }
    for (ScannedKey& key : current_scan_largest_keys_) {
      if (!key.type.empty() || key.database != current_database_) continue;
      key.type =
          leader_poller.send_command("type", {"TYPE", key.name}).value_or(resp::Value{}).text;
    }
    scanned_key_count_ += size_replies.size();
    cursor_ = page->elements[0].text;
    return true;
  }

  void record_if_among_largest(ScannedKey key) {
    std::erase_if(current_scan_largest_keys_, [&](const ScannedKey& other) {
      return other.database == key.database && other.name == key.name;
    });
    const auto first_smaller_key = std::ranges::find_if(
        current_scan_largest_keys_,
        [&](const ScannedKey& other) { return other.size_bytes < key.size_bytes; });
    current_scan_largest_keys_.insert(first_smaller_key, std::move(key));
    if (current_scan_largest_keys_.size() > kMaxTableRows) current_scan_largest_keys_.pop_back();
  }

  std::uint64_t total_key_count_ = 0;
  std::string last_error_;                          // the error of the last batch; empty: none
  std::vector<ScannedKey> last_scan_largest_keys_;  // empty until a scan has completed
  // State of the scan that is in progress
  std::vector<ScannedKey> current_scan_largest_keys_;  // sorted by size, largest first
  std::uint32_t current_database_ = 0;
  std::string cursor_ = "0";
  std::uint64_t scanned_key_count_ = 0;
};

// ---- The screen ---------------------------------------------------------------------------------

inline std::string format_busiest_commands(const CallStatsByCommand& calls_by_command) {
  if (calls_by_command.empty()) return "Clients have sent no commands in the last second.\n";
  std::multimap<std::uint64_t, const CallStatsByCommand::value_type*, std::greater<>>
      commands_by_rate;
  for (const auto& command : calls_by_command)
    commands_by_rate.emplace(command.second.count, &command);
  while (commands_by_rate.size() > kMaxTableRows)
    commands_by_rate.erase(std::prev(commands_by_rate.end()));
  Table table({{"BUSIEST-COMMAND"},
               {"OPS/S", Align::kRight},
               {"P50", Align::kRight},
               {"P99", Align::kRight}});
  for (const auto& [calls_per_sec, command] : commands_by_rate) {
    const auto& [name, call_stats] = *command;
    table.add_row({name, format_with_commas(calls_per_sec),
                   call_stats.format_latency_percentile(50),
                   call_stats.format_latency_percentile(99)});
  }
  return table.text();
}

// Builds the text that `seshat top` shows at each refresh.
class ScreenBuilder {
 public:
  explicit ScreenBuilder(const Options& options) : options_(options) {
    (void)get_or_create_poller(options.address);
  }

  // Queries the cluster and returns the text of the next screen. The first screen shows no request
  // rates, because a rate needs two samples.
  [[nodiscard]] std::string build_next_screen() {
    const std::optional<resp::Value> status = fetch_status();
    if (!status)
      return "No node answers: " + get_or_create_poller(options_.address).last_error() + "\n";
    const bool is_sharded = has_multiple_shards(*status);
    Table table({{"NODE", Align::kRight},
                 {"ADDRESS"},
                 {is_sharded ? "LEADS" : "ROLE"},
                 {"OPS/S", Align::kRight},
                 {"P50", Align::kRight},
                 {"P99", Align::kRight},
                 {"LAG", Align::kRight},
                 {"CLIENTS", Align::kRight},
                 {"MEMORY", Align::kRight}});
    calls_by_command_.clear();
    error_lines_.clear();
    leader_sample_ = {};
    // Query the leader before the followers. Otherwise, writes committed between the queries would
    // make the followers appear to lag.
    std::map<std::uint64_t, std::vector<std::string>> cells_by_node;
    for (const bool is_leader_pass : {true, false}) {
      for (const resp::Value& row : status->elements) {
        if (detail::field_as_number(row, "group") != kFirstDataGroup.value) continue;
        if ((detail::field_as_text(row, "role") == "leader") != is_leader_pass) continue;
        const std::uint64_t id = detail::field_as_number(row, "node").value_or(0);
        std::vector<std::string>& cells = cells_by_node[id] = fetch_node_table_row(row);
        if (is_sharded && cells[2] != "down") cells[2] = format_led_shard_count(*status, id);
      }
    }
    for (auto& [id, cells] : cells_by_node) table.add_row(std::move(cells));
    std::string screen_text = table.text() + error_lines_ + fetch_sql_status_table(*status);
    if (!calls_by_command_.empty() || error_lines_.empty())
      screen_text += "\n" + format_busiest_commands(calls_by_command_);
    if (leader_sample_.poller == nullptr)
      return screen_text + "\nThe keys are unknown: no leader has answered.\n";
    if (is_sharded) (void)leader_sample_.poller->send_command("seshat.forward", {"SESHAT.FORWARD"});
    largest_key_scanner_.scan_next_batch(*leader_sample_.poller,
                                         detail::parse_keyspace_info(leader_sample_.info));
    return screen_text + "\n" + largest_key_scanner_.format_table();
  }

 private:
  [[nodiscard]] NodePoller& get_or_create_poller(const HostPort& address) {
    Options options = options_;
    options.address = address;
    return pollers_by_address_.try_emplace(join_host_port(address.host, address.port), options)
        .first->second;
  }

  [[nodiscard]] static std::string format_led_shard_count(const resp::Value& status,
                                                          std::uint64_t node) {
    return std::to_string(std::ranges::count_if(status.elements, [node](const resp::Value& row) {
      return detail::is_shard_row(row) && detail::field_as_number(row, "node") == node &&
             detail::field_as_text(row, "role") == "leader";
    }));
  }

  // Returns a reply of SESHAT.STATUS. Tries the node that answered last, then all known nodes.
  [[nodiscard]] std::optional<resp::Value> fetch_status() {
    std::vector<NodePoller*> pollers = {last_status_responder_};
    for (auto& [address, poller] : pollers_by_address_) pollers.push_back(&poller);
    for (NodePoller* poller : pollers) {
      auto status = poller != nullptr ? poller->send_command("seshat.status", {"SESHAT.STATUS"})
                                      : std::nullopt;
      if (!status || status->elements.empty()) continue;
      last_status_responder_ = poller;
      return status;
    }
    return std::nullopt;
  }

  // Returns the table of the nodes' SQL status, or "" if the cluster has no SQL.
  [[nodiscard]] std::string fetch_sql_status_table(const resp::Value& status) {
    const bool has_sql = std::ranges::any_of(status.elements, [](const resp::Value& row) {
      return detail::field_as_text(row, "kind") == "sql";
    });
    if (!has_sql) return {};
    const auto sql_status =
        last_status_responder_->send_command("seshat.sql", {"SESHAT.SQL", "STATUS"});
    if (!sql_status)
      return "\nThe state of SQL is unknown: " + last_status_responder_->last_error() + "\n";
    return "\n" + format_sql_status_table(*sql_status);
  }

  // Returns the client address of the node in a row of SESHAT.STATUS.
  [[nodiscard]] HostPort resolve_client_address(const resp::Value& row) {
    HostPort address =
        split_host_port(detail::field_as_text(row, "address")).value_or(options_.address);
    if (!options_.tls_files) return address;
    std::optional<std::uint64_t> tls_port = detail::field_as_number(row, "tls-port");
    if (!tls_port) tls_port = fetch_tls_port_from_1_2(*detail::field_as_number(row, "node"));
    if (*tls_port != 0) address.port = static_cast<std::uint16_t>(*tls_port);
    return address;
  }

  // Release 1.2 names a node's TLS port only in CLUSTER NODES ("...ID HOST:PORT@"). Returns 0 if it
  // is not there.
  [[nodiscard]] std::uint16_t fetch_tls_port_from_1_2(std::uint64_t node) {
    const std::string text =
        last_status_responder_->send_command("cluster|nodes", {"CLUSTER", "NODES"})
            .value_or(resp::Value{})
            .text;
    const std::size_t port_end = text.find('@', text.find(to_padded_hex(node) + " "));
    if (port_end == std::string::npos) return 0;
    const std::size_t port_begin = text.rfind(':', port_end) + 1;
    return parse_number<std::uint16_t>(text.substr(port_begin, port_end - port_begin)).value_or(0);
  }

  // Fetches the statistics of the node that `row` describes, and returns the node's table cells.
  [[nodiscard]] std::vector<std::string> fetch_node_table_row(const resp::Value& row) {
    using detail::field_as_text;
    std::vector<std::string> cells = {field_as_text(row, "node"), field_as_text(row, "address"),
                                      field_as_text(row, "role")};
    cells.resize(9);
    const std::string state = field_as_text(row, "state");
    if (state == "down") cells[2] = state;
    if (state == "down" || !detail::field_as_number(row, "node")) return cells;
    NodePoller& poller = get_or_create_poller(resolve_client_address(row));
    const std::optional<NodePoller::Sample> sample = poller.take_sample();
    if (!sample) {
      error_lines_ += "Node " + cells[0] + ": " + poller.last_error() + "\n";
      return cells;
    }
    CallStats node_call_stats;
    for (const auto& [name, calls] : sample->calls) {
      node_call_stats.add(calls);
      calls_by_command_[name].add(calls);
    }
    cells[3] = format_with_commas(node_call_stats.count);
    cells[4] = node_call_stats.format_latency_percentile(50);
    cells[5] = node_call_stats.format_latency_percentile(99);
    const std::uint64_t client_count = parse_info_number(sample->info, "connected_clients");
    // Do not count the connection of `seshat top` itself.
    cells[7] = format_with_commas(std::max<std::uint64_t>(client_count, 1) - 1);
    cells[8] = format_byte_size(parse_info_number(sample->info, "used_memory"));
    if (cells[2] == "leader") leader_sample_ = {&poller, sample->info};
    const std::uint64_t applied_index =
        parse_info_number(sample->info, "raft_group_1_applied_index");
    const std::uint64_t leader_commit_index =
        parse_info_number(leader_sample_.info, "raft_group_1_commit_index");
    if (leader_sample_.poller != nullptr)
      cells[6] =
          format_with_commas(leader_commit_index - std::min(leader_commit_index, applied_index));
    if (state != "active") cells[2] += "," + state;
    return cells;
  }

  const Options& options_;
  std::map<std::string, NodePoller> pollers_by_address_;  // the key is "host:port"
  NodePoller* last_status_responder_ = nullptr;  // the node that last answered SESHAT.STATUS
  LargestKeyScanner largest_key_scanner_;
  // Data collected during the current call of build_next_screen()
  CallStatsByCommand calls_by_command_;
  // One line of output for each node that has a problem.
  std::string error_lines_;
  struct LeaderSample {
    NodePoller* poller = nullptr;  // null: no leader has answered
    std::string info;              // the leader's reply to INFO
  } leader_sample_;
};

// ---- The terminal -------------------------------------------------------------------------------

// Puts the terminal in raw mode for the lifetime of this object: key presses arrive at once,
// without echo. Ctrl-C is read as a key, and SIGTERM is blocked. Otherwise Ctrl-C or SIGTERM would
// end the process before the destructor restores the terminal.
class RawTerminal {
 public:
  RawTerminal() : is_stdin_terminal_(::tcgetattr(STDIN_FILENO, &saved_settings_) == 0) {
    termios raw_settings = saved_settings_;
    raw_settings.c_lflag &= ~static_cast<tcflag_t>(ICANON | ECHO | ISIG);
    if (is_stdin_terminal_) (void)::tcsetattr(STDIN_FILENO, TCSANOW, &raw_settings);
    sigemptyset(&blocked_signals_);
    sigaddset(&blocked_signals_, SIGTERM);
    (void)::pthread_sigmask(SIG_BLOCK, &blocked_signals_, nullptr);
  }
  ~RawTerminal() {
    if (is_stdin_terminal_) (void)::tcsetattr(STDIN_FILENO, TCSANOW, &saved_settings_);
    (void)::pthread_sigmask(SIG_UNBLOCK, &blocked_signals_, nullptr);
  }
  RawTerminal(const RawTerminal&) = delete;
  RawTerminal& operator=(const RawTerminal&) = delete;

  // Draws `screen_text` over the old contents. Clearing the screen first would cause flicker.
  static void draw_screen(std::string_view screen_text, std::ostream& out) {
    winsize window_size{};
    const bool is_size_known =
        ::ioctl(STDOUT_FILENO, TIOCGWINSZ, &window_size) == 0 && window_size.ws_row != 0;
    const std::size_t column_count = is_size_known ? window_size.ws_col : screen_text.size();
    std::string terminal_output = "\x1b[H";
    for (std::size_t row = 1; !screen_text.empty() && (!is_size_known || row < window_size.ws_row);
         ++row) {
      const std::size_t line_end = std::min(screen_text.find('\n'), screen_text.size() - 1);
      terminal_output.append("\x1b[K").append(
          screen_text.substr(0, std::min(line_end, column_count))) += '\n';
      screen_text.remove_prefix(line_end + 1);
    }
    out << terminal_output << "\x1b[J" << std::flush;
  }

  // Waits for one refresh interval or a key press. Returns false if the user wants to quit.
  [[nodiscard]] bool wait_for_refresh_or_quit() const {
    sigset_t pending_signals;
    if (::sigpending(&pending_signals) == 0 && sigismember(&pending_signals, SIGTERM) == 1)
      return false;
    pollfd stdin_poll{is_stdin_terminal_ ? STDIN_FILENO : -1, POLLIN, 0};
    if (::poll(&stdin_poll, 1, static_cast<int>(kRefreshIntervalMs)) <= 0) return true;
    char pressed_key = 0;
    constexpr std::string_view kQuitKeys = "qQ\x03\x04";  // q, Q, Ctrl-C and Ctrl-D
    return ::read(STDIN_FILENO, &pressed_key, 1) == 1 &&
           kQuitKeys.find(pressed_key) == std::string_view::npos;
  }

 private:
  termios saved_settings_{};
  sigset_t blocked_signals_{};
  bool is_stdin_terminal_;
};

}  // namespace top_detail

inline int run_top_subcommand(const Options& options, std::ostream& out, std::ostream& err) {
  std::unique_ptr<Client> client;
  const detail::CommandOutcome outcome =
      detail::call_with_retries(options, {"SESHAT.STATUS"}, client, err);
  if (outcome.exit_code != kDone) return detail::report_failure(options, outcome, out, err);
  client.reset();
  top_detail::ScreenBuilder screen_builder(options);
  if (::isatty(STDOUT_FILENO) != 1) {
    (void)screen_builder.build_next_screen();
    std::this_thread::sleep_for(std::chrono::milliseconds(top_detail::kRefreshIntervalMs));
    out << screen_builder.build_next_screen();
    return kDone;
  }
  const top_detail::RawTerminal terminal;
  do {
    top_detail::RawTerminal::draw_screen(
        "seshat top: press q to quit\n\n" + screen_builder.build_next_screen(), out);
  } while (out.good() && terminal.wait_for_refresh_or_quit());
  return kDone;
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_TOP_HPP
