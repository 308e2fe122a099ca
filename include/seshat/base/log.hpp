// SPDX-License-Identifier: Apache-2.0
// seshat/base/log.hpp - structured log lines with levels, as text or JSON.
//
//   seshat::Logger log(LogLevel::kInfo, LogFormat::kText);   // writes to stderr
//   seshat::Logger node_log = log.for_component(LogComponent::kNode).with_fields({{"node", 1}});
//   node_log.info("became leader", {{"group", 1}, {"term", 5}});
//
//   text: 2026-11-21T17:04:26.123Z INFO  became leader node=1 group=1 term=5
//   JSON: {"time":"2026-11-21T17:04:26.123Z","level":"info","target":"node","thread":"seshat",
//          "file":"seshat/node.hpp","line":42,"message":"became leader","node":1,"group":1,
//          "term":5}   (one line, wrapped here)
//
// The level can change at any time. After enable_rate_limit(), at
// most kMaxRepeatsPerSecond lines with the same message are written per second. A summary reports
// how many were suppressed:
//
//   repeated lines were left out event="could not accept a client" lines=812
//
// Guarantees: One call writes one line. Text from outside (a key, an error of another node) is
//             escaped, so it cannot start a second line, move the cursor of a terminal, or make
//             JSON invalid.
// Threads:    any. Each line is written with one call, so lines of different threads do not mix.
// Cost:       One comparison if the level is disabled. Writing to stderr may block while nobody
//             reads the pipe; the sink of base/log_queue.hpp never blocks.
// Copy:       with base/bytes.hpp and base/thread.hpp.
#ifndef SESHAT_BASE_LOG_HPP
#define SESHAT_BASE_LOG_HPP

#include <array>
#include <atomic>
#include <chrono>
#include <concepts>
#include <cstddef>
#include <cstdint>
#include <cstdio>
#include <functional>
#include <initializer_list>
#include <map>
#include <memory>
#include <mutex>
#include <source_location>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>
#include <variant>

#include "seshat/base/bytes.hpp"
#include "seshat/base/thread.hpp"

namespace seshat {

enum class LogLevel : std::uint8_t { kDebug, kInfo, kWarn, kError };
enum class LogFormat : std::uint8_t { kText, kJson };

// The component of the program that writes a log line. JSON output shows the component as "target".
enum class LogComponent : std::uint8_t { kServer, kNode, kCluster, kPeer };
inline constexpr std::array<std::string_view, 4> kLogComponentNames = {"server", "node", "cluster",
                                                                       "peer"};

// One `key=value` pair of a log line. The strings are not copied, so they must outlive the logging
// call. Keys are written in snake_case and appear only once per line.
struct LogField {
  std::string_view key;
  std::variant<std::int64_t, std::uint64_t, bool, std::string_view> value;

  template <std::signed_integral T>
  constexpr LogField(std::string_view field_key, T field_value)
      : key(field_key), value(std::int64_t{field_value}) {}
  template <std::unsigned_integral T>
    requires(!std::same_as<T, bool>)
  constexpr LogField(std::string_view field_key, T field_value)
      : key(field_key), value(std::uint64_t{field_value}) {}
  // Constructs a boolean field. This is a template so that a `const char*` does not convert to
  // bool.
  template <std::same_as<bool> T>
  constexpr LogField(std::string_view field_key, T field_value)
      : key(field_key), value(field_value) {}
  constexpr LogField(std::string_view field_key, std::string_view field_value)
      : key(field_key), value(field_value) {}
  // Constructs a field from a strong type such as raft::Term. The type must have an unsigned member
  // named `value`.
  template <class T>
    requires requires(const T& field_value) {
      { field_value.value } -> std::same_as<const std::uint64_t&>;
    }
  constexpr LogField(std::string_view field_key, const T& field_value)
      : key(field_key), value(field_value.value) {}
};

using LogFields = std::initializer_list<LogField>;

// A callback that receives one complete log line with its '\n'. The callback runs on any thread
// that logs, and must not throw.
using LogSink = std::function<void(std::string_view line)>;

// Writes `line` to stderr, ignoring errors. This is the default LogSink.
void write_to_stderr(std::string_view line);

// Formats log lines and passes them to a sink. Copies are cheap, and share their level.
class Logger {
 public:
  // The limit for log lines with the same message; see enable_rate_limit().
  static constexpr std::uint64_t kMaxRepeatsPerSecond = 10;

  explicit Logger(LogLevel level = LogLevel::kInfo, LogFormat format = LogFormat::kText,
                  LogSink sink = write_to_stderr)
      : shared_state_(std::make_shared<SharedState>()), format_(format), sink_(std::move(sink)) {
    set_level(level);
  }

  // Returns a logger that adds `fields` to every line, before the fields of the call.
  [[nodiscard]] Logger with_fields(LogFields fields) const;

  // Returns a copy of this logger whose lines are attributed to the given component.
  [[nodiscard]] Logger for_component(LogComponent component) const {
    Logger logger = *this;
    logger.component_ = component;
    return logger;
  }

  // Returns a copy of this logger that ignores enable_rate_limit(). Use it for lines that are the only
  // record of something.
  [[nodiscard]] Logger without_rate_limit() const {
    Logger logger = *this;
    logger.has_rate_limit_ = false;
    return logger;
  }

  // Sets the level of every copy of this logger, including those made by with_fields() and for_component().
  void set_level(LogLevel level) const {
    shared_state_->level.store(level, std::memory_order_relaxed);
  }

  // Limits each message to kMaxRepeatsPerSecond lines per second. Lines count as repeats even if
  // their fields differ. This affects every copy of this logger.
  void enable_rate_limit() const { shared_state_->is_rate_limit_enabled = true; }
  // Begins each line with its syslog priority, such as "<4>" (sd-daemon(3)). This affects every
  // copy of this logger.
  void enable_priority_prefix() const { shared_state_->has_priority_prefix = true; }
  // Logs how many lines the rate limit suppressed in earlier seconds. Call this function
  // periodically; without it, the count appears only when the next line is logged.
  void report_suppressed_lines() const;

  // Returns whether lines of `level` are logged. Check this before computing a value that only the
  // log needs.
  [[nodiscard]] bool is_enabled(LogLevel level) const {
    return level >= shared_state_->level.load(std::memory_order_relaxed);
  }

  void log(LogLevel level, std::string_view message, LogFields fields = {},
           std::source_location source = std::source_location::current()) const {
    if (is_enabled(level)) write_rate_limited(level, message, fields, source);
  }
  void debug(std::string_view message, LogFields fields = {},
             std::source_location source = std::source_location::current()) const {
    if (is_enabled(LogLevel::kDebug)) write_rate_limited(LogLevel::kDebug, message, fields, source);
  }
  void info(std::string_view message, LogFields fields = {},
            std::source_location source = std::source_location::current()) const {
    if (is_enabled(LogLevel::kInfo)) write_rate_limited(LogLevel::kInfo, message, fields, source);
  }
  void warn(std::string_view message, LogFields fields = {},
            std::source_location source = std::source_location::current()) const {
    if (is_enabled(LogLevel::kWarn)) write_rate_limited(LogLevel::kWarn, message, fields, source);
  }
  void error(std::string_view message, LogFields fields = {},
             std::source_location source = std::source_location::current()) const {
    if (is_enabled(LogLevel::kError)) write_rate_limited(LogLevel::kError, message, fields, source);
  }

 private:
  // How many distinct messages get their own rate-limit counter. All others share one counter.
  static constexpr std::size_t kMaxRepeatCounters = 256;

  struct RepeatCounter {
    std::uint64_t line_count = 0;
    std::uint64_t suppressed_count = 0;
    LogLevel level = LogLevel::kInfo;
    LogComponent component = LogComponent::kServer;
  };
  // The level and the rate-limit counters that all copies of a Logger share.
  struct SharedState {
    std::atomic<LogLevel> level{};
    std::atomic<bool> is_rate_limit_enabled = false;
    std::atomic<bool> has_priority_prefix = false;
    std::mutex mutex;                 // guards the members below
    std::int64_t current_second = 0;  // the current second of the steady clock
    // The counts for `current_second`, keyed by message.
    std::map<std::string, RepeatCounter, std::less<>> counters_by_message;
  };

  // Writes a log line, unless the rate limit for repeated messages suppresses it.
  void write_rate_limited(LogLevel level, std::string_view message, LogFields fields,
                          std::source_location source) const {
    if (!has_rate_limit_ || !shared_state_->is_rate_limit_enabled ||
        passes_rate_limit(level, message)) {
      write_line(level, component_, message, fields, source);
    }
  }
  void write_line(LogLevel level, LogComponent component, std::string_view message,
                  LogFields fields, std::source_location source) const;
  // Counts a log line for rate limiting. Returns false if the line must be suppressed, because too
  // many lines had the same message in the current second.
  [[nodiscard]] bool passes_rate_limit(LogLevel level, std::string_view message) const;

  std::shared_ptr<SharedState> shared_state_;
  LogComponent component_ = LogComponent::kServer;
  bool has_rate_limit_ = true;
  LogFormat format_;
  LogSink sink_;
  std::string preformatted_fields_;  // the fields from with_fields(), already formatted
};

[[nodiscard]] inline std::string_view log_level_name(LogLevel level) {
  constexpr std::array<std::string_view, 4> kLevelNames = {"debug", "info", "warn", "error"};
  return kLevelNames.at(static_cast<std::size_t>(level));
}

// Appends `text` in double quotes, with JSON escapes. Invalid UTF-8 becomes U+FFFD, one per byte.
// Control characters, including U+0080 to U+009F, become \u00XX.
void append_json_string(std::string& out, std::string_view text);

// Returns `text` with the same escapes, so that a terminal can show it. `kept` characters stay as they are.
[[nodiscard]] std::string escape_control_characters(std::string_view text,
                                                    std::string_view kept = "");

// Appends `time` in UTC, such as 2026-11-21T17:04:26.123Z.
void append_timestamp(std::string& out, std::chrono::system_clock::time_point time);

// ---------------------------------------------------------------------------------------------
// Bodies
// ---------------------------------------------------------------------------------------------

namespace log_detail {

// Returns the length of the valid UTF-8 sequence at the start of `text`, or 0. Rejects overlong
// forms, surrogates, and code points above U+10FFFF (RFC 3629, section 4).
[[nodiscard]] inline std::size_t utf8_sequence_length(std::string_view text) {
  const auto byte_at = [text](std::size_t i) {
    return i < text.size() ? static_cast<unsigned char>(text[i]) : 0U;
  };
  const auto is_in_range = [](unsigned value, unsigned low, unsigned high) {
    return value >= low && value <= high;
  };
  const unsigned first_byte = byte_at(0);
  if (first_byte < 0x80) return text.empty() ? 0 : 1;
  if (is_in_range(first_byte, 0xC2, 0xDF)) return is_in_range(byte_at(1), 0x80, 0xBF) ? 2 : 0;
  if (!is_in_range(byte_at(2), 0x80, 0xBF)) return 0;
  if (is_in_range(first_byte, 0xE0, 0xEF)) {
    const bool is_second_byte_valid =
        is_in_range(byte_at(1), first_byte == 0xE0 ? 0xA0 : 0x80, first_byte == 0xED ? 0x9F : 0xBF);
    return is_second_byte_valid ? 3 : 0;
  }
  const bool is_second_byte_valid =
      is_in_range(byte_at(1), first_byte == 0xF0 ? 0x90 : 0x80, first_byte == 0xF4 ? 0x8F : 0xBF);
  return is_in_range(first_byte, 0xF0, 0xF4) && is_second_byte_valid &&
                 is_in_range(byte_at(3), 0x80, 0xBF)
             ? 4
             : 0;
}

// Returns the code point if `utf8_sequence` (valid UTF-8) is a control character, otherwise -1.
[[nodiscard]] inline int control_character_code(std::string_view utf8_sequence) {
  const unsigned last_byte = static_cast<unsigned char>(utf8_sequence.back());
  if (utf8_sequence.size() == 1 && (last_byte < 0x20 || last_byte == 0x7F))
    return static_cast<int>(last_byte);
  if (utf8_sequence.size() == 2 && utf8_sequence.front() == '\xC2' && last_byte < 0xA0) {
    return static_cast<int>(last_byte);
  }
  return -1;
}

// Appends the JSON escape sequence for the control character `code`.
inline void append_control_escape(std::string& out, int code) {
  constexpr std::string_view kCharsWithShortEscape = "\n\r\t";
  const std::size_t escape_index = kCharsWithShortEscape.find(static_cast<char>(code));
  if (escape_index != kCharsWithShortEscape.npos) {
    out += {'\\', "nrt"[escape_index]};
  } else {
    append_hex(out += "\\u00", static_cast<std::uint64_t>(code), 2);
  }
}

// Whether append_escaped() escapes double quotes and backslashes.
enum class QuoteEscaping : std::uint8_t { kEscaped, kUnescaped };

inline void append_escaped(std::string& out, std::string_view text, QuoteEscaping quote_escaping) {
  while (!text.empty()) {
    const std::size_t length = utf8_sequence_length(text);
    const std::string_view utf8_sequence = text.substr(0, length == 0 ? 1 : length);
    text.remove_prefix(utf8_sequence.size());
    if (length == 0) {
      out += "\xEF\xBF\xBD";  // U+FFFD, the replacement character
    } else if (const int control_code = control_character_code(utf8_sequence); control_code >= 0) {
      append_control_escape(out, control_code);
    } else {
      const bool is_quote_or_backslash = utf8_sequence == "\"" || utf8_sequence == "\\";
      if (is_quote_or_backslash && quote_escaping == QuoteEscaping::kEscaped) out += '\\';
      out += utf8_sequence;
    }
  }
}

// Returns whether a plain-text log line can show the field value `text` without quotes.
[[nodiscard]] inline bool can_omit_quotes(std::string_view text) {
  for (const char c : text) {
    if (c <= ' ' || c > '~' || c == '"' || c == '=' || c == '\\') return false;
  }
  return !text.empty();
}

inline void append_field_value(std::string& out, const LogField& field, LogFormat format) {
  const auto append_value = [&out, format](const auto& value) {
    using Type = std::remove_cvref_t<decltype(value)>;
    if constexpr (std::same_as<Type, bool>) {
      out += value ? "true" : "false";
    } else if constexpr (std::same_as<Type, std::string_view>) {
      if (format == LogFormat::kText && can_omit_quotes(value)) {
        out += value;
      } else {
        append_json_string(out, value);
      }
    } else {
      out += std::to_string(value);
    }
  };
  std::visit(append_value, field.value);
}

inline void append_fields(std::string& out, LogFields fields, LogFormat format) {
  for (const LogField& field : fields) {
    if (format == LogFormat::kJson) {
      out += ',';
      append_json_string(out, field.key);
      out += ':';
    } else {
      out += ' ';
      append_escaped(out, field.key, QuoteEscaping::kUnescaped);
      out += '=';
    }
    append_field_value(out, field, format);
  }
}

inline void append_text_line_start(std::string& out, std::chrono::system_clock::time_point time,
                                   LogLevel level, std::string_view message) {
  append_timestamp(out, time);
  constexpr std::array<std::string_view, 4> kPaddedLevelNames = {" DEBUG ", " INFO  ", " WARN  ",
                                                                 " ERROR "};
  out += kPaddedLevelNames.at(static_cast<std::size_t>(level));
  append_escaped(out, message, QuoteEscaping::kUnescaped);
}

inline void append_json_line_start(std::string& out, std::chrono::system_clock::time_point time,
                                   LogLevel level, LogComponent component,
                                   std::source_location source, std::string_view message) {
  out += "{\"time\":\"";
  append_timestamp(out, time);
  out += "\",\"level\":\"";
  out += log_level_name(level);
  out += "\",\"target\":\"";
  out += kLogComponentNames.at(static_cast<std::size_t>(component));
  out += "\",\"thread\":";
  append_json_string(out, this_thread_name());
  constexpr std::string_view kHeaderFolder = "include/";
  const std::string_view file = source.file_name();
  const std::size_t folder_at = file.rfind(kHeaderFolder);
  out += ",\"file\":";
  append_json_string(out, folder_at == std::string_view::npos
                              ? file
                              : file.substr(folder_at + kHeaderFolder.size()));
  out += ",\"line\":" + std::to_string(source.line());
  out += ",\"message\":";
  append_json_string(out, message);
}

}  // namespace log_detail

inline void write_to_stderr(std::string_view line) {
  static_cast<void>(std::fwrite(line.data(), 1, line.size(), stderr));
}

inline Logger Logger::with_fields(LogFields fields) const {
  Logger logger = *this;
  log_detail::append_fields(logger.preformatted_fields_, fields, format_);
  return logger;
}

inline void Logger::report_suppressed_lines() const {
  using std::chrono::steady_clock;
  const std::int64_t now_secs =
      std::chrono::floor<std::chrono::seconds>(steady_clock::now().time_since_epoch()).count();
  std::map<std::string, RepeatCounter, std::less<>> previous_counters;
  {
    const std::lock_guard lock(shared_state_->mutex);
    if (shared_state_->current_second == now_secs) return;
    shared_state_->current_second = now_secs;
    previous_counters.swap(shared_state_->counters_by_message);
  }
  for (const auto& [message, counter] : previous_counters) {
    if (counter.suppressed_count == 0) continue;
    write_line(counter.level, counter.component, "repeated lines were left out",
               {{"event", message}, {"lines", counter.suppressed_count}},
               std::source_location::current());
  }
}

inline bool Logger::passes_rate_limit(LogLevel level, std::string_view message) const {
  report_suppressed_lines();
  const std::lock_guard lock(shared_state_->mutex);
  auto found = shared_state_->counters_by_message.find(message);
  if (found == shared_state_->counters_by_message.end()) {
    const bool has_room = shared_state_->counters_by_message.size() < kMaxRepeatCounters;
    found =
        shared_state_->counters_by_message.try_emplace(has_room ? std::string(message) : "others")
            .first;
  }
  RepeatCounter& counter = found->second;
  counter.level = level;
  counter.component = component_;
  if (++counter.line_count <= kMaxRepeatsPerSecond) return true;
  ++counter.suppressed_count;
  return false;
}

inline void Logger::write_line(LogLevel level, LogComponent component, std::string_view message,
                               LogFields fields, std::source_location source) const {
  const auto now = std::chrono::system_clock::now();
  const bool is_json = format_ == LogFormat::kJson;
  std::string line;
  line.reserve(128);
  if (shared_state_->has_priority_prefix)
    line += std::array{"<7>", "<6>", "<4>", "<3>"}.at(static_cast<std::size_t>(level));
  if (is_json) {
    log_detail::append_json_line_start(line, now, level, component, source, message);
  } else {
    log_detail::append_text_line_start(line, now, level, message);
  }
  line += preformatted_fields_;
  log_detail::append_fields(line, fields, format_);
  line += is_json ? "}\n" : "\n";
  sink_(line);
}

inline std::string escape_control_characters(std::string_view text, std::string_view kept) {
  std::string out;
  while (!text.empty()) {
    const std::string_view part = text.substr(0, text.find_first_of(kept));
    log_detail::append_escaped(out, part, log_detail::QuoteEscaping::kUnescaped);
    const std::string_view separator = text.substr(part.size(), 1);
    out += separator;
    text.remove_prefix(part.size() + separator.size());
  }
  return out;
}

inline void append_json_string(std::string& out, std::string_view text) {
  out += '"';
  log_detail::append_escaped(out, text, log_detail::QuoteEscaping::kEscaped);
  out += '"';
}

inline void append_timestamp(std::string& out, std::chrono::system_clock::time_point time) {
  using std::chrono::milliseconds;
  const auto time_in_ms = std::chrono::floor<milliseconds>(time);
  const auto day = std::chrono::floor<std::chrono::days>(time_in_ms);
  const std::chrono::year_month_day date(day);
  const std::chrono::hh_mm_ss<milliseconds> time_of_day(time_in_ms - day);

  std::array<char, 96> text{};
  std::snprintf(text.data(), text.size(), "%04d-%02u-%02uT%02d:%02d:%02d.%03dZ",
                static_cast<int>(date.year()), static_cast<unsigned>(date.month()),
                static_cast<unsigned>(date.day()), static_cast<int>(time_of_day.hours().count()),
                static_cast<int>(time_of_day.minutes().count()),
                static_cast<int>(time_of_day.seconds().count()),
                static_cast<int>(time_of_day.subseconds().count()));
  out += text.data();
}

}  // namespace seshat

#endif  // SESHAT_BASE_LOG_HPP
