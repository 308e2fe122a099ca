// SPDX-License-Identifier: Apache-2.0
// seshat/server/slow_log.hpp - what operators see of requests: SLOWLOG, LATENCY and MONITOR.
//
//   SlowLog          the last commands that took longer than a threshold, newest first
//   LatencyMonitor   the highest latency of each second, for each kind of event
//   MonitorFeed      the requests of this node's clients, as they arrive
//
// Passwords are never logged. The numbers of entries and samples, and their sizes, are bounded as
// in Redis 7.4.
//
// Threads: one at a time. There is no clock: callers pass the time.
// Copy:    needs base/bytes.hpp and base/glob.hpp.
#ifndef SESHAT_SERVER_SLOW_LOG_HPP
#define SESHAT_SERVER_SLOW_LOG_HPP

#include <algorithm>
#include <array>
#include <charconv>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <deque>
#include <functional>
#include <map>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/bytes.hpp"
#include "seshat/base/glob.hpp"
#include "seshat/base/text.hpp"

namespace seshat {

// Returns whether logs must hide the value that CONFIG SET gives to `setting`. This includes
// settings that only Redis has, such as "masterauth".
[[nodiscard]] inline bool may_be_secret_setting(std::string_view setting) {
  const std::string name = to_lower(setting);
  return std::ranges::any_of(std::array{"pass", "secret", "auth", "token"},
                             [&](const char* keyword) { return name.find(keyword) != name.npos; });
}

// Returns the arguments as the slow log shows them. Keeps at most 32 arguments and 128 bytes of
// each. Secrets are redacted.
[[nodiscard]] std::vector<std::string> format_arguments_for_log(
    std::span<const std::string_view> args);

// The arguments of a request in flight, saved in case the request turns out to be slow. Saving is
// cheap: formatting is deferred, and a short request needs no allocation.
class SlowLogArguments {
 public:
  explicit SlowLogArguments(std::span<const std::string_view> args);
  // Returns the saved arguments in the format of format_arguments_for_log().
  [[nodiscard]] std::vector<std::string> format_for_log() const;

 private:
  // Storage for the size and the first bytes of each argument. `heap_buffer_` is used instead of
  // `inline_buffer_` if the data does not fit.
  std::array<char, 256> inline_buffer_;
  std::string heap_buffer_;
  std::size_t argument_count_;
};

class SlowLog {
 public:
  struct Entry {
    std::int64_t id = 0;
    std::uint64_t at_secs = 0;  // Unix time
    std::uint64_t took_us = 0;
    std::vector<std::string> arguments;
    std::string client_address;  // the client's address
    std::string client_name;     // the client's name
  };

  std::int64_t threshold_us = 10'000;  // 0 logs every command; a negative value logs none

  [[nodiscard]] bool should_record(std::uint64_t took_us) const {
    return threshold_us >= 0 && max_entries_ > 0 &&
           took_us >= static_cast<std::uint64_t>(threshold_us);
  }
  void set_max_entries(std::size_t max_entries) {
    max_entries_ = max_entries;
    if (entries_.size() > max_entries) entries_.resize(max_entries);
  }
  // Adds `entry` with the next id, and removes the oldest entry if the log is full.
  void add(Entry entry) {
    entry.id = next_id_++;
    entries_.push_front(std::move(entry));
    if (entries_.size() > max_entries_) entries_.pop_back();
  }
  void clear() { entries_.clear(); }
  // Returns the entries, newest first.
  [[nodiscard]] const std::deque<Entry>& entries() const { return entries_; }

 private:
  std::size_t max_entries_ = 128;
  std::deque<Entry> entries_;
  std::int64_t next_id_ = 0;
};

// Records latency spikes for the LATENCY command, by kind of event.
class LatencyMonitor {
 public:
  struct Sample {
    std::uint64_t at_secs = 0;  // Unix time
    std::uint64_t took_ms = 0;
  };
  // The latency history of one kind of event.
  struct EventHistory {
    std::deque<Sample> samples;  // the highest latency of each second, oldest first
    std::uint64_t max_latency_ms = 0;
  };
  static constexpr std::size_t kMaxSamples = 160;

  std::uint64_t threshold_ms = 0;  // 0: no samples are taken

  [[nodiscard]] bool should_record(std::uint64_t took_us) const {
    return threshold_ms > 0 && took_us / 1000 >= threshold_ms;
  }
  // Records a latency sample. `event` must be one of a few fixed names.
  void add(std::string_view event, std::uint64_t at_secs, std::uint64_t took_us) {
    const std::uint64_t took_ms = took_us / 1000;
    EventHistory& history = history_by_event_[std::string(event)];
    history.max_latency_ms = std::max(history.max_latency_ms, took_ms);
    if (!history.samples.empty() && history.samples.back().at_secs == at_secs) {
      history.samples.back().took_ms = std::max(history.samples.back().took_ms, took_ms);
      return;
    }
    history.samples.push_back({at_secs, took_ms});
    if (history.samples.size() > kMaxSamples) history.samples.pop_front();
  }
  // Deletes the samples of `event`. Returns whether there were any.
  bool reset_event_history(std::string_view event) {
    return history_by_event_.erase(std::string(event)) != 0;
  }
  [[nodiscard]] const std::map<std::string, EventHistory, std::less<>>& history_by_event() const {
    return history_by_event_;
  }

 private:
  std::map<std::string, EventHistory, std::less<>> history_by_event_;
};

namespace monitor_detail {

inline void append_line_prefix(std::string& out, std::uint64_t unix_time_us,
                               std::string_view client_address, std::uint32_t database = 0) {
  const std::string micros_text = std::to_string(unix_time_us % 1'000'000);
  out += "+" + std::to_string(unix_time_us / 1'000'000) + ".";
  out.append(6 - micros_text.size(), '0').append(micros_text);
  out.append(" [").append(std::to_string(database)).append(" ").append(client_address).append("]");
}

}  // namespace monitor_detail

// Collects the output of MONITOR, in the format of Redis:
//   +1700000000.123456 [0 127.0.0.1:50000] "set" "key" "value"
//
// Bounds: one event loop iteration buffers kMaxBufferedBytes of output. Requests beyond that
//         are counted, but not shown.
// Cost:   one comparison for each request while nobody watches.
class MonitorFeed {
 public:
  static constexpr std::size_t kMaxBufferedBytes = 1 << 20;

  // The ids of the sessions that have sent MONITOR. The class Clients removes ended sessions.
  std::vector<std::uint64_t> client_ids;

  [[nodiscard]] bool has_clients() const { return !client_ids.empty(); }
  // Queues a line that shows the request to MONITOR clients. Drops the line if the buffer is full.
  void record_request(std::uint64_t unix_time_us, std::string_view client_address,
                      std::span<const std::string_view> args, std::uint32_t database = 0) {
    last_request_at_us_ = unix_time_us;
    if (buffered_lines_.size() >= kMaxBufferedBytes) {
      ++dropped_line_count_;
      return;
    }
    monitor_detail::append_line_prefix(buffered_lines_, unix_time_us, client_address, database);
    for (const std::string& argument : format_arguments_for_log(args)) {
      buffered_lines_ += ' ';
      append_quoted_string(buffered_lines_, argument);
    }
    buffered_lines_ += "\r\n";
  }
  // Adds a line for a command that a script has called. In `quoted_arguments`, each argument is
  // already quoted and preceded by a space.
  void record_script_call(std::uint64_t unix_time_us, std::uint32_t database,
                          std::string_view quoted_arguments) {
    if (buffered_lines_.size() >= kMaxBufferedBytes) return (void)++dropped_line_count_;
    monitor_detail::append_line_prefix(buffered_lines_, unix_time_us, "lua", database);
    buffered_lines_.append(quoted_arguments).append("\r\n");
  }

  // Returns and clears the buffered MONITOR lines, encoded in RESP. If lines were dropped, a last
  // line gives their number. That line is formatted like a request, because clients parse it.
  [[nodiscard]] std::string take_lines() {
    if (dropped_line_count_ > 0) {
      monitor_detail::append_line_prefix(buffered_lines_, last_request_at_us_, "127.0.0.1:0");
      buffered_lines_ += " \"... (" + std::to_string(std::exchange(dropped_line_count_, 0)) +
                         " more requests)\"\r\n";
    }
    return std::exchange(buffered_lines_, std::string());
  }
  // Returns those `lines` of take_lines() for which is_visible(database) is true, and the line that
  // counts dropped requests. Arguments are quoted, so they can't contain the end of a line.
  template <class IsVisible>
  [[nodiscard]] static std::string filter_lines(std::string_view lines, IsVisible is_visible) {
    std::string visible_lines;
    for (const std::string_view line : split(lines, "\n")) {
      const std::string_view origin = line.substr(line.find('[') + 1);  // "0 127.0.0.1:50000] ..."
      std::uint32_t database = 0;
      std::from_chars(origin.data(), origin.data() + origin.size(), database);
      const bool counts_dropped_lines = origin.starts_with("0 127.0.0.1:0] \"... (");
      if (counts_dropped_lines || is_visible(database)) visible_lines.append(line).append("\n");
    }
    return visible_lines;
  }

 private:
  // The MONITOR output that take_lines() has not returned yet.
  std::string buffered_lines_;
  std::uint64_t last_request_at_us_ = 0;
  std::uint64_t dropped_line_count_ = 0;
};

// =================================================================================================
// Bodies
// =================================================================================================

namespace slow_log_detail {

inline constexpr std::size_t kMaxLoggedArguments = 32;
inline constexpr std::size_t kMaxLoggedArgumentBytes = 128;
inline constexpr std::string_view kRedacted = "(redacted)";

inline bool argument_equals(std::span<const std::string_view> args, std::size_t index,
                            std::string_view expected) {
  return index < args.size() && equals_ignoring_case(args[index], expected);
}

// Returns whether args[index] is a credential in AUTH, HELLO ... AUTH, ACL SETUSER or CONFIG SET.
inline bool is_secret_argument(std::span<const std::string_view> args, std::size_t index) {
  if (index == 0) return false;
  if (argument_equals(args, 0, "auth")) return true;
  if (argument_equals(args, 0, "hello")) {
    return argument_equals(args, index - 1, "auth") ||
           (index > 1 && argument_equals(args, index - 2, "auth"));
  }
  if (argument_equals(args, 0, "acl") && argument_equals(args, 1, "setuser")) return index > 1;
  if (!argument_equals(args, 0, "config") || !argument_equals(args, 1, "set") || index < 3)
    return false;
  // Unless an argument is missing, only every second one is a value.
  const bool may_be_setting_value = index % 2 == 1 || args.size() % 2 == 1;
  return may_be_setting_value && may_be_secret_setting(args[index - 1]);
}

// Truncates the arguments of a request, and redacts secrets. `argument_count` is the original
// number of arguments, and `original_size_of(i)` the original size of argument i. `args` may
// already be truncated to the first kMaxLoggedArguments.
template <class OriginalSizeOf>
std::vector<std::string> truncate_and_redact(std::span<const std::string_view> args,
                                             std::size_t argument_count,
                                             OriginalSizeOf original_size_of) {
  // If there are too many arguments, the last element says how many were omitted.
  const std::size_t shown_count =
      argument_count > kMaxLoggedArguments ? kMaxLoggedArguments - 1 : argument_count;
  std::vector<std::string> shown_arguments;
  for (std::size_t i = 0; i < shown_count; ++i) {
    const bool is_hidden = is_secret_argument(args, i);
    shown_arguments.emplace_back(is_hidden ? kRedacted
                                           : args[i].substr(0, kMaxLoggedArgumentBytes));
    if (is_hidden || original_size_of(i) <= kMaxLoggedArgumentBytes) continue;
    shown_arguments.back() +=
        "... (" + std::to_string(original_size_of(i) - kMaxLoggedArgumentBytes) + " more bytes)";
  }
  if (argument_count > shown_count)
    shown_arguments.push_back("... (" + std::to_string(argument_count - shown_count) +
                              " more arguments)");
  return shown_arguments;
}

}  // namespace slow_log_detail

inline std::vector<std::string> format_arguments_for_log(std::span<const std::string_view> args) {
  return slow_log_detail::truncate_and_redact(args, args.size(),
                                              [&](std::size_t i) { return args[i].size(); });
}

inline SlowLogArguments::SlowLogArguments(std::span<const std::string_view> args)
    : argument_count_(args.size()) {
  namespace detail = slow_log_detail;
  args = args.first(std::min(argument_count_, detail::kMaxLoggedArguments));
  std::size_t buffer_size_bytes = 0;
  for (const std::string_view arg : args) {
    buffer_size_bytes +=
        sizeof(std::size_t) + std::min(arg.size(), detail::kMaxLoggedArgumentBytes);
  }
  if (buffer_size_bytes > inline_buffer_.size()) heap_buffer_.resize(buffer_size_bytes);
  char* cursor = heap_buffer_.empty() ? inline_buffer_.data() : heap_buffer_.data();
  for (const std::string_view arg : args) {
    const std::size_t size_bytes = arg.size();
    std::memcpy(cursor, &size_bytes, sizeof(size_bytes));
    cursor += sizeof(size_bytes);
    cursor += arg.copy(cursor, detail::kMaxLoggedArgumentBytes);
  }
}

inline std::vector<std::string> SlowLogArguments::format_for_log() const {
  namespace detail = slow_log_detail;
  std::vector<std::size_t> original_sizes(std::min(argument_count_, detail::kMaxLoggedArguments));
  std::vector<std::string_view> args;
  const char* cursor = heap_buffer_.empty() ? inline_buffer_.data() : heap_buffer_.data();
  for (std::size_t& size_bytes : original_sizes) {
    std::memcpy(&size_bytes, cursor, sizeof(size_bytes));
    cursor += sizeof(size_bytes);
    cursor +=
        args.emplace_back(cursor, std::min(size_bytes, detail::kMaxLoggedArgumentBytes)).size();
  }
  return detail::truncate_and_redact(args, argument_count_,
                                     [&](std::size_t i) { return original_sizes[i]; });
}

}  // namespace seshat

#endif  // SESHAT_SERVER_SLOW_LOG_HPP
