// SPDX-License-Identifier: Apache-2.0
// seshat/kv/called_commands.hpp - the commands that scripts called, for MONITOR and commandstats.
//
// A script's calls are collected in a report, which is returned along with the script's reply. The
// calls can't be added to the statistics as they happen: the script may run on another thread or
// node, and it may be stopped and run again. A report has these kinds of lines:
//
//   set 2 0               for each command: how often it was called, and how often it failed
//   0 "set" "k" "v"       for each call, if MONITOR is on: the database and the arguments
//   @6b                   for each key that was read, if CLIENT TRACKING is on: the key in hex
//
// Threads: none inside.
#ifndef SESHAT_KV_CALLED_COMMANDS_HPP
#define SESHAT_KV_CALLED_COMMANDS_HPP

#include <algorithm>
#include <charconv>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/bytes.hpp"
#include "seshat/base/text.hpp"

namespace seshat {

// Records the Redis commands that a script has called, for MONITOR and INFO commandstats.
class ScriptCallRecorder {
 public:
  // How often scripts called one command, and how many of those calls failed.
  struct CommandCallStats {
    std::string_view command;
    std::uint64_t call_count = 0;
    std::uint64_t failure_count = 0;
  };

  explicit ScriptCallRecorder(bool is_monitored, bool tracks_keys = false)
      : is_monitored_(is_monitored), is_tracking_keys_(tracks_keys) {}

  // Records that a script has called `command`. The name is not copied, so it must point into the
  // command table.
  void record_call(std::string_view command, std::uint32_t database,
                   std::span<const std::string_view> args, bool has_failed) {
    auto stats = std::ranges::find(call_stats_, command, &CommandCallStats::command);
    if (stats == call_stats_.end()) stats = call_stats_.insert(stats, {command});
    ++stats->call_count;
    stats->failure_count += has_failed ? 1 : 0;
    if (!is_monitored_ || monitor_lines_.size() >= kMaxMonitorOutputBytes) return;
    monitor_lines_ += std::to_string(database);
    for (const std::string_view argument :
         args.first(std::min(args.size(), kMaxMonitorArguments))) {
      append_quoted_string(monitor_lines_ += ' ', argument.substr(0, kMaxMonitorArgumentBytes));
      if (argument.size() > kMaxMonitorArgumentBytes)
        monitor_lines_.insert(monitor_lines_.size() - 1, "...");
    }
    monitor_lines_ += args.size() > kMaxMonitorArguments ? " \"...\"\n" : "\n";
    if (monitor_lines_.size() >= kMaxMonitorOutputBytes)
      monitor_lines_ += "0 \"... (further calls are not shown)\"\n";
  }

  // Returns whether this recorder collects the keys read by scripts. CLIENT TRACKING needs them.
  [[nodiscard]] bool is_tracking_keys() const { return is_tracking_keys_; }
  // Records that the script has read `key`, for CLIENT TRACKING. Stops tracking if there are too
  // many keys.
  void record_key_read(std::string_view key) {
    is_tracking_keys_ = is_tracking_keys_ && tracked_key_lines_.size() < kMaxTrackedKeysBytes;
    if (!is_tracking_keys_ || !tracked_keys_.emplace(key).second) return;
    tracked_key_lines_ += '@';
    for (const char byte : key) append_hex(tracked_key_lines_, static_cast<unsigned char>(byte), 2);
    tracked_key_lines_ += '\n';
  }
  // Returns the keys that a script has read, according to its `report`. Returns nullopt if keys
  // were not tracked, or if there were too many.
  [[nodiscard]] static std::optional<std::vector<std::string>> tracked_keys_in_report(
      std::string_view report) {
    if (!report.starts_with(kTrackedKeysHeaderLine)) return std::nullopt;
    std::vector<std::string> keys;
    for (const std::string_view line : split(report, "\n")) {
      if (!line.starts_with('@')) continue;
      std::string& key = keys.emplace_back();
      for (std::size_t i = 1; i + 2 <= line.size(); i += 2) {
        unsigned char byte = 0;
        (void)std::from_chars(line.data() + i, line.data() + i + 2, byte, 16);
        key += static_cast<char>(byte);
      }
    }
    return keys;
  }

  // These markers say that a script would break if the cluster were sharded. encode_report() lists
  // them as if they were called commands. kCrossSlotMarker means that the script would fail if
  // database 0 were sharded. kCrossDatabaseMarker means that the script would fail in any cluster
  // with several shards.
  static constexpr std::string_view kCrossSlotMarker = "!slots";
  static constexpr std::string_view kCrossDatabaseMarker = "!databases";
  // Records the marker `marker`, unless it is already recorded.
  void record_cross_shard_marker(std::string_view marker) {
    if (std::ranges::count(call_stats_, marker, &CommandCallStats::command) == 0)
      call_stats_.push_back({marker, 1});
  }

  // Serializes the script's activity as text: the tracked keys, the call counts of each command,
  // and the lines for MONITOR.
  [[nodiscard]] std::string encode_report() const {
    std::string text =
        is_tracking_keys_ ? std::string(kTrackedKeysHeaderLine) + tracked_key_lines_ : "";
    for (const auto& [command, call_count, failure_count] : call_stats_) {
      text.append(command)
          .append(" ")
          .append(std::to_string(call_count))
          .append(" ")
          .append(std::to_string(failure_count)) += '\n';
    }
    return text + monitor_lines_;
  }

  // Parses a result of encode_report(). Calls on_stats(CommandCallStats) for each command's call
  // counts, and on_monitored_call(database, quoted arguments) for each call recorded for MONITOR.
  template <class OnStats, class OnMonitoredCall>
  static void parse_report(std::string_view report, OnStats on_stats,
                           OnMonitoredCall on_monitored_call) {
    for (const std::string_view line : split(report, "\n")) {
      const std::string_view first_word = line.substr(0, line.find(' '));
      if (const auto database = parse_number<std::uint32_t>(first_word)) {
        on_monitored_call(*database, line.substr(first_word.size()));
      } else if (const std::size_t last_space = line.rfind(' ');
                 last_space != line.npos && last_space > first_word.size()) {
        const std::string_view call_count_text =
            line.substr(0, last_space).substr(first_word.size() + 1);
        on_stats(
            CommandCallStats{first_word, parse_number<std::uint64_t>(call_count_text).value_or(0),
                             parse_number<std::uint64_t>(line.substr(last_space + 1)).value_or(0)});
      }
    }
  }

 private:
  // The first line of encode_report() if the report lists the keys that were read.
  static constexpr std::string_view kTrackedKeysHeaderLine = "!keys\n";
  static constexpr std::size_t kMaxTrackedKeysBytes = 256 << 10;
  static constexpr std::size_t kMaxMonitorOutputBytes = 64 << 10;
  static constexpr std::size_t kMaxMonitorArguments = 32;
  static constexpr std::size_t kMaxMonitorArgumentBytes = 128;

  // Whether the called commands are reported for MONITOR.
  bool is_monitored_;
  bool is_tracking_keys_;
  std::set<std::string> tracked_keys_;
  std::string tracked_key_lines_;  // the report's lines for the keys in `tracked_keys_`
  std::vector<CommandCallStats> call_stats_;
  std::string monitor_lines_;
};

}  // namespace seshat

#endif  // SESHAT_KV_CALLED_COMMANDS_HPP
