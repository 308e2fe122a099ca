// SPDX-License-Identifier: Apache-2.0
// seshat/server/stats.hpp - what a node counts and measures, for INFO, SLOWLOG and LATENCY.
//
// Threads: one at a time.
#ifndef SESHAT_SERVER_STATS_HPP
#define SESHAT_SERVER_STATS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <cstdio>
#include <deque>
#include <functional>
#include <map>
#include <string>
#include <string_view>
#include <utility>

#if __has_include(<sys/resource.h>)
#include <sys/resource.h>
#endif
#if __has_include(<sys/utsname.h>)
#include <sys/utsname.h>
#endif

#include "seshat/base/histogram.hpp"
#include "seshat/base/process.hpp"
#include "seshat/node/metrics.hpp"
#include "seshat/server/slow_log.hpp"

namespace seshat::process_info {

// Formats a size as Redis does, for example "1.47M".
[[nodiscard]] inline std::string format_human_size(std::uint64_t size_bytes) {
  constexpr std::string_view kUnits = "BKMGTP";
  if (size_bytes < 1024) return std::to_string(size_bytes) + "B";
  std::size_t unit_index = 0;
  auto size = static_cast<double>(size_bytes);
  while (size >= 1024 && unit_index + 1 < kUnits.size()) {
    size /= 1024;
    ++unit_index;
  }
  std::array<char, 32> text{};
  (void)std::snprintf(text.data(), text.size(), "%.2f%c", size, kUnits[unit_index]);
  return text.data();
}

// Formats `hundredths` / 100 with two decimal places: 150 becomes "1.50".
[[nodiscard]] inline std::string format_hundredths(std::uint64_t hundredths) {
  const std::string fraction = std::to_string(hundredths % 100);
  return std::to_string(hundredths / 100) + (fraction.size() == 1 ? ".0" : ".") + fraction;
}

// Formats a size in KiB with two decimal places: 1536 becomes "1.50".
[[nodiscard]] inline std::string format_kilobytes(std::uint64_t size_bytes) {
  return format_hundredths(size_bytes / 1024 * 100 + size_bytes % 1024 * 100 / 1024);
}

// The memory figures that the caller supplies to append_memory_section().
struct MemoryUse {
  std::uint64_t peak_bytes = 0;     // highest memory usage so far
  std::uint64_t startup_bytes = 0;  // memory usage after startup, excluding storage_memory_bytes
  std::uint64_t storage_memory_bytes = 0;  // caches, write buffers and Raft logs
  std::uint64_t client_memory_bytes = 0;
  // The memory limit, which INFO shows as maxmemory.
  std::uint64_t limit_bytes = 0;
};

// Appends this process's lines of INFO memory. Fragmentation is estimated as all memory that
// MemoryUse does not account for. Asking malloc for the real figure would stop all threads for up
// to a second.
inline void append_memory_section(std::string& out, const MemoryUse& memory_use) {
  const ProcessMemoryUsage process_memory = process_memory_usage();
  const std::uint64_t storage_memory_bytes =
      std::min(memory_use.storage_memory_bytes, process_memory.anonymous_bytes);
  const std::uint64_t accounted_bytes =
      std::min(memory_use.startup_bytes + storage_memory_bytes + memory_use.client_memory_bytes,
               process_memory.anonymous_bytes);
  const auto append_size = [&](const std::string& name, std::uint64_t size_bytes) {
    node_info::append_field(out, name, size_bytes);
    node_info::append_field(out, name + "_human", format_human_size(size_bytes));
  };
  append_size("used_memory", process_memory.anonymous_bytes);
  append_size("used_memory_rss", process_memory.resident_bytes);
  const auto append_percent = [&](std::string_view name, std::uint64_t part, std::uint64_t whole) {
    node_info::append_field(out, name,
                            format_hundredths(whole == 0 ? 0 : part * 10'000 / whole) + "%");
  };
  const std::uint64_t peak_bytes = std::max(memory_use.peak_bytes, process_memory.anonymous_bytes);
  append_size("used_memory_peak", peak_bytes);
  append_percent("used_memory_peak_perc", process_memory.anonymous_bytes, peak_bytes);
  append_percent("used_memory_dataset_perc", storage_memory_bytes, process_memory.anonymous_bytes);
  node_info::append_field(out, "used_memory_startup", memory_use.startup_bytes);
  node_info::append_field(out, "used_memory_dataset", storage_memory_bytes);
  node_info::append_field(out, "used_memory_overhead",
                          process_memory.anonymous_bytes - storage_memory_bytes);
  append_size("total_system_memory", usable_memory_bytes());
  append_size("maxmemory", memory_use.limit_bytes);
  if (accounted_bytes == 0) return;
  node_info::append_field(
      out, "mem_fragmentation_ratio",
      format_hundredths(process_memory.anonymous_bytes * 100 / accounted_bytes));
  node_info::append_field(out, "mem_fragmentation_bytes",
                          process_memory.anonymous_bytes - accounted_bytes);
}

// Appends the operating system, as "os:Linux 6.1.0 x86_64".
inline void append_os_line(std::string& out) {
#if __has_include(<sys/utsname.h>)
  utsname system_info{};
  if (uname(&system_info) != 0) return;
  const auto as_string = [](const char* field) { return std::string(field); };
  node_info::append_field(out, "os",
                          as_string(system_info.sysname) + " " + as_string(system_info.release) +
                              " " + as_string(system_info.machine));
#else
  (void)out;
#endif
}

// Appends the section "cpu" of INFO. Call it on the event loop, because the calling thread is
// reported as the main thread.
inline void append_cpu_section(std::string& out) {
#if __has_include(<sys/resource.h>)
  const auto format_seconds = [](const timeval& time) {
    std::string micros_text = std::to_string(time.tv_usec);
    micros_text.insert(0, 6 - std::min<std::size_t>(micros_text.size(), 6), '0');
    return std::to_string(time.tv_sec) + "." + micros_text;
  };
  const auto append_cpu_times = [&](int rusage_target, const std::string& suffix) {
    rusage usage{};
    if (getrusage(rusage_target, &usage) != 0) return;
    node_info::append_field(out, "used_cpu_sys" + suffix, format_seconds(usage.ru_stime));
    node_info::append_field(out, "used_cpu_user" + suffix, format_seconds(usage.ru_utime));
  };
  append_cpu_times(RUSAGE_SELF, "");
  append_cpu_times(RUSAGE_CHILDREN, "_children");
#ifdef RUSAGE_THREAD
  append_cpu_times(RUSAGE_THREAD, "_main_thread");
#endif
#else
  (void)out;
#endif
}

// Measures events per second over the last one or two seconds. If samples are further apart than
// that, the rate covers the time since the last sample.
class RateMeter {
 public:
  // Records `event_count`, the total number of events so far. Calls need not be evenly spaced.
  void sample(std::uint64_t now_ms, std::uint64_t event_count) {
    if (!samples_.empty() && now_ms - samples_.back().at_ms < kSampleIntervalMs) return;
    samples_.push_back({now_ms, event_count});
    while (samples_.size() > 1 && now_ms - samples_.front().at_ms > kWindowMs) samples_.pop_front();
  }
  // Returns the events per second. `event_count` is the total number of events so far.
  [[nodiscard]] std::uint64_t rate_per_sec(std::uint64_t now_ms, std::uint64_t event_count) const {
    if (samples_.empty() || now_ms <= samples_.front().at_ms) return 0;
    return (event_count - samples_.front().event_count) * 1000 / (now_ms - samples_.front().at_ms);
  }

 private:
  static constexpr std::uint64_t kSampleIntervalMs = 100;
  static constexpr std::uint64_t kWindowMs = 1600;
  // The counter's value at one point in time.
  struct Sample {
    std::uint64_t at_ms;
    std::uint64_t event_count;
  };
  std::deque<Sample> samples_;  // oldest first
};

}  // namespace seshat::process_info

namespace seshat {

// The node's counters and measurements for INFO, SLOWLOG and LATENCY.
class ServerStats {
 public:
  struct CommandStats {
    Histogram latencies;
    std::uint64_t failed_calls = 0;    // calls that returned an error
    std::uint64_t rejected_calls = 0;  // calls refused before they ran; not timed
    std::uint64_t nested_calls = 0;    // calls inside transactions and scripts; not timed
  };
  struct RequestSummary {
    std::string_view client_address;
    std::string_view client_name;
    std::string_view command;
    bool is_write = false;
    std::uint64_t took_us = 0;
    std::string_view error;  // the error reply; empty on success
  };

  // Counters since the start of the node, or since CONFIG RESETSTAT.
  std::uint64_t commands_processed = 0;
  std::uint64_t connections_received = 0;
  std::uint64_t connections_rejected = 0;
  std::uint64_t tls_handshakes_failed = 0;
  std::uint64_t clients_over_output_limit = 0;  // clients disconnected by the output buffer limit
  std::uint64_t clients_evicted = 0;            // clients disconnected by maxmemory-clients
  std::uint64_t messages_delivered = 0;         // Pub/Sub messages, counted once per receiver
  std::uint64_t bytes_read = 0;
  std::uint64_t bytes_written = 0;
  std::uint64_t longest_loop_iteration_us = 0;
  std::uint64_t socket_reads = 0;    // number of reads from client sockets
  std::uint64_t socket_writes = 0;   // number of writes to client sockets
  std::uint64_t threaded_reads = 0;  // reads by I/O threads; included in socket_reads
  std::uint64_t threaded_writes = 0;
  std::uint64_t keyspace_hits = 0;  // key lookups by read commands that found the key
  std::uint64_t keyspace_misses = 0;
  // The number of requests that would fail if database 0 were sharded. They are counted even if
  // database 0 is not sharded.
  std::uint64_t cross_slot_commands = 0;
  // The number of requests that use several databases. Such requests fail if the cluster has more
  // than one shard.
  std::uint64_t cross_database_commands = 0;
  process_info::RateMeter command_rate;
  process_info::RateMeter input_byte_rate;  // bytes per second
  process_info::RateMeter output_byte_rate;
  // The number of requests refused by each limit, keyed by the name of its setting.
  std::map<std::string_view, std::uint64_t> refusal_counts_by_limit = {
      {"limits.max_key_size_bytes", 0},
      {"limits.max_memory_per_write_mb", 0},
      {"limits.max_request_size_bytes", 0},
      {"limits.max_steps_per_write", 0},
      {"limits.max_value_size_bytes", 0},
      {"limits.min_free_disk_mb", 0},
      {"maxmemory-clients", 0},
      {"client-output-buffer-limit", 0}};
  std::map<std::uint32_t, std::uint64_t> quota_refusals_by_database;

  // Values that CONFIG RESETSTAT keeps.
  std::uint64_t requests_in_flight = 0;         // number of requests that await their reply
  std::uint64_t used_memory_startup_bytes = 0;  // memory usage after startup, excluding data
  std::uint64_t used_memory_peak_bytes = 0;
  std::uint64_t memory_sampled_at_ms = 0;

  SlowLog slow_log;
  LatencyMonitor latency_monitor;
  // An optional callback that is called for each answered request.
  std::function<void(const RequestSummary&)> on_request_answered;

  // Samples the rates. Also samples the memory usage once a second. Call this on each tick.
  void sample_rates_and_memory(std::uint64_t now_ms) {
    command_rate.sample(now_ms, commands_processed);
    input_byte_rate.sample(now_ms, bytes_read);
    output_byte_rate.sample(now_ms, bytes_written);
    if (now_ms - memory_sampled_at_ms < 1000) return;
    memory_sampled_at_ms = now_ms;
    used_memory_peak_bytes =
        std::max(used_memory_peak_bytes, process_memory_usage().anonymous_bytes);
  }
  // Resets the counters, for CONFIG RESETSTAT.
  void reset() {
    ServerStats fresh_stats;
    fresh_stats.requests_in_flight = requests_in_flight;
    fresh_stats.used_memory_startup_bytes = used_memory_startup_bytes;
    fresh_stats.used_memory_peak_bytes = used_memory_peak_bytes;
    fresh_stats.memory_sampled_at_ms = memory_sampled_at_ms;
    fresh_stats.slow_log = std::move(slow_log);
    fresh_stats.latency_monitor = std::move(latency_monitor);
    fresh_stats.on_request_answered = std::move(on_request_answered);
    *this = std::move(fresh_stats);
  }

  // ---- Requests
  // Counts one call of a command. `command` must point into the command table, which is never
  // freed.
  void record_call(std::string_view command, std::uint64_t took_us, bool has_failed) {
    if (last_command_stats_ == nullptr || last_command_name_.data() != command.data()) {
      last_command_name_ = command;
      last_command_stats_ = &stats_by_command_[command];
    }
    last_command_stats_->latencies.add(took_us);
    last_command_stats_->failed_calls += has_failed ? 1 : 0;
  }
  [[nodiscard]] const std::map<std::string_view, CommandStats>& stats_by_command() const {
    return stats_by_command_;
  }
  [[nodiscard]] Histogram all_command_latencies() const {
    Histogram all_latencies;
    for (const auto& [name, stats] : stats_by_command_) all_latencies.add(stats.latencies);
    return all_latencies;
  }
  // Counts calls inside a transaction or script. Their time is attributed to EXEC or to the script.
  void record_nested_calls(std::string_view command, std::uint64_t call_count,
                           std::uint64_t failed_count) {
    CommandStats& stats = stats_by_command_[command];
    stats.nested_calls += call_count;
    stats.failed_calls += failed_count;
  }

  // Counts a request that was refused before its command ran. `command` must point into the command
  // table, or be empty for an unknown command.
  void record_refused_request(std::string_view command) {
    ++refused_request_count_;
    if (!command.empty()) ++stats_by_command_[command].rejected_calls;
  }
  // Returns how many requests were refused before their command ran.
  [[nodiscard]] std::uint64_t refused_request_count() const { return refused_request_count_; }
  // Counts errors by their first word, such as "ERR". The number of different words is bounded.
  void record_error(std::string_view error_text) {
    ++error_count_;
    const std::string_view error_prefix =
        error_text.substr(0, std::min(error_text.find_first_of(" \r\n"), error_text.size()));
    const auto found = error_counts_by_prefix_.find(error_prefix);
    if (found != error_counts_by_prefix_.end()) {
      ++found->second;
    } else if (error_counts_by_prefix_.size() < kMaxErrorPrefixes && error_prefix.size() <= 32) {
      error_counts_by_prefix_.emplace(error_prefix, 1);
    }
  }
  // Returns the total number of error replies.
  [[nodiscard]] std::uint64_t error_count() const { return error_count_; }

  // ---- Sections of INFO
  // Appends one line for each command:
  // "cmdstat_get:calls=2,usec=11,usec_per_call=5.50,rejected_calls=0,failed_calls=0".
  void append_command_stats(std::string& out) const {
    for (const auto& [name, stats] : stats_by_command_) {
      const std::uint64_t call_count = stats.latencies.count() + stats.nested_calls;
      const std::uint64_t total_us = stats.latencies.sum_us();
      out.append("cmdstat_").append(name);
      out += ":calls=" + std::to_string(call_count) + ",usec=" + std::to_string(total_us) +
             ",usec_per_call=" +
             process_info::format_hundredths(call_count == 0 ? 0 : total_us * 100 / call_count) +
             ",rejected_calls=" + std::to_string(stats.rejected_calls) +
             ",failed_calls=" + std::to_string(stats.failed_calls) + "\r\n";
    }
  }
  // Appends one line for each error prefix: "errorstat_ERR:count=2".
  void append_error_stats(std::string& out) const {
    for (const auto& [error_prefix, count] : error_counts_by_prefix_) {
      out += "errorstat_" + error_prefix + ":count=" + std::to_string(count) + "\r\n";
    }
  }
  // Appends one line for each command:
  // "latency_percentiles_usec_get:p50=8.000,p99=16.000,p99.9=64.000".
  void append_latency_stats(std::string& out) const {
    for (const auto& [name, stats] : stats_by_command_) {
      if (stats.latencies.count() == 0) continue;
      const auto format_percentile = [&histogram = stats.latencies](std::uint64_t per_mille) {
        return std::to_string(histogram.percentile_us(per_mille)) + ".000";
      };
      out.append("latency_percentiles_usec_").append(name);
      out += ":p50=" + format_percentile(500) + ",p99=" + format_percentile(990) +
             ",p99.9=" + format_percentile(999) + "\r\n";
    }
  }

 private:
  static constexpr std::size_t kMaxErrorPrefixes = 128;

  std::map<std::string_view, CommandStats> stats_by_command_;
  // The name of the command that was counted last. `last_command_stats_` points to its statistics.
  std::string_view last_command_name_;
  CommandStats* last_command_stats_ = nullptr;
  std::map<std::string, std::uint64_t, std::less<>> error_counts_by_prefix_;
  std::uint64_t error_count_ = 0;
  std::uint64_t refused_request_count_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_SERVER_STATS_HPP
