// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/table.hpp - formats replies as tables and as JSON, and shows progress.
//
//   NODE  ADDRESS         ROLE      COMMIT  STATE     Columns are as wide as their widest cell and
//      1  127.0.0.1:6379  leader       100  active    separated by two spaces. Cells contain no
//      2  127.0.0.1:6380  follower      99  active    spaces, so `awk` can read them.
//
//   Value (RESP) ──> {"node": 1, "log_bytes": 4096}     '-' in names becomes '_' in JSON
//
//   45%  12,345,678 keys  1.2GB  118.0MB/s              ProgressLine: one line on a terminal
//
// Threads: any; a ProgressLine has one owner.
#ifndef SESHAT_ADD_ONS_CLI_TABLE_HPP
#define SESHAT_ADD_ONS_CLI_TABLE_HPP

#include <unistd.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <cstdio>
#include <initializer_list>
#include <ostream>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/base/log.hpp"
#include "seshat/resp.hpp"

namespace seshat::cli {

enum class Align : std::uint8_t { kLeft, kRight };

// The value of a field in format_json_line(). A resp::Value is formatted by append_json().
using JsonValue = std::variant<bool, std::uint64_t, std::string, const resp::Value*>;

// Appends a reply as JSON. Maps become objects. Error replies become strings. Bytes that
// are not valid UTF-8 become U+FFFD.
void append_json(std::string& out, const resp::Value& value);

// A text table with aligned columns, for terminal output.
class Table {
 public:
  struct Column {
    std::string_view title;
    Align align = Align::kLeft;
  };

  explicit Table(std::vector<Column> columns) : columns_(std::move(columns)) {}

  // Adds a row with one cell per column. An empty cell becomes "-"; spaces and control characters
  // become '?'.
  void add_row(std::vector<std::string> cells) {
    cells.resize(columns_.size());
    for (std::string& cell : cells) {
      if (cell.empty()) cell = "-";
      for (char& c : cell) c = c > ' ' && c <= '~' ? c : '?';
    }
    rows_.push_back(std::move(cells));
  }

  // Returns the table as text: a line of titles, then one line for each row.
  [[nodiscard]] std::string text() const {
    std::vector<std::size_t> widths;
    for (std::size_t i = 0; i < columns_.size(); ++i) {
      widths.push_back(columns_[i].title.size());
      for (const auto& row : rows_) widths[i] = std::max(widths[i], row[i].size());
    }
    std::string out;
    const auto append_row = [&](auto get_cell) {
      std::string line;
      for (std::size_t i = 0; i < columns_.size(); ++i) {
        const std::string_view cell = get_cell(i);
        const std::string padding(widths[i] - cell.size(), ' ');
        if (i != 0) line += "  ";
        line += columns_[i].align == Align::kRight ? padding + std::string(cell)
                                                   : std::string(cell) + padding;
      }
      line.erase(line.find_last_not_of(' ') + 1);
      out += line + "\n";
    };
    append_row([&](std::size_t i) { return columns_[i].title; });
    for (const auto& row : rows_)
      append_row([&](std::size_t i) { return std::string_view(row[i]); });
    return out;
  }

 private:
  std::vector<Column> columns_;
  std::vector<std::vector<std::string>> rows_;
};

// Formats a size, for example "512B", "4.1kB" or "100.0MB". Units are powers of 1000.
[[nodiscard]] inline std::string format_byte_size(std::uint64_t size_bytes) {
  constexpr std::array<std::string_view, 5> kUnits = {"kB", "MB", "GB", "TB", "PB"};
  if (size_bytes < 1000) return std::to_string(size_bytes) + "B";
  std::uint64_t tenths_of_unit = size_bytes / 100;
  std::size_t unit_index = 0;
  while (tenths_of_unit >= 10'000 && unit_index + 1 < kUnits.size()) {
    tenths_of_unit /= 1000;
    ++unit_index;
  }
  return std::to_string(tenths_of_unit / 10) + "." + std::to_string(tenths_of_unit % 10) +
         std::string(kUnits[unit_index]);
}

// Formats a time, for example "2026-11-21T23:53:01Z". Returns "" for 0.
[[nodiscard]] inline std::string format_iso8601_time(std::uint64_t ms_since_1970) {
  namespace chrono = std::chrono;
  constexpr std::uint64_t kEndOfYear9999Ms = 253'402'300'799'000;
  if (ms_since_1970 == 0 || ms_since_1970 > kEndOfYear9999Ms) return {};
  const chrono::sys_seconds time{chrono::seconds(ms_since_1970 / 1000)};
  const chrono::sys_days day = chrono::floor<chrono::days>(time);
  const chrono::year_month_day date{day};
  const chrono::hh_mm_ss<chrono::seconds> time_of_day{time - day};
  std::array<char, 64> text{};
  std::snprintf(text.data(), text.size(), "%04d-%02u-%02uT%02d:%02d:%02dZ",
                static_cast<int>(date.year()), static_cast<unsigned>(date.month()),
                static_cast<unsigned>(date.day()), static_cast<int>(time_of_day.hours().count()),
                static_cast<int>(time_of_day.minutes().count()),
                static_cast<int>(time_of_day.seconds().count()));
  return text.data();
}

// Formats the time since `event_time_ms`, such as "3 minutes ago". Returns "" if `event_time_ms` is
// 0.
[[nodiscard]] inline std::string format_time_ago(std::uint64_t event_time_ms,
                                                 std::uint64_t now_ms) {
  if (event_time_ms == 0) return {};
  if (event_time_ms > now_ms + 1000) return "in the future: check the clocks";
  const std::uint64_t seconds = now_ms > event_time_ms ? (now_ms - event_time_ms) / 1000 : 0;
  const auto format_ago = [](std::uint64_t number, const char* unit) {
    return std::to_string(number) + " " + unit + (number == 1 ? "" : "s") + " ago";
  };
  if (seconds < 120) return format_ago(seconds, "second");
  if (seconds < 2 * 3600) return format_ago(seconds / 60, "minute");
  return seconds < 48 * 3600 ? format_ago(seconds / 3600, "hour")
                             : format_ago(seconds / 86400, "day");
}

// ---- JSON ---------------------------------------------------------------------------------------

namespace detail {

inline void append_json_elements(std::string& out, const resp::Value& value) {
  const bool is_map = value.kind == resp::Kind::kMap;
  out += is_map ? '{' : '[';
  for (std::size_t i = 0; i < value.elements.size(); ++i) {
    const bool is_map_key = is_map && i % 2 == 0;
    if (i != 0) out += is_map && !is_map_key ? ": " : ", ";
    if (!is_map_key) {
      append_json(out, value.elements[i]);
      continue;
    }
    std::string name = value.elements[i].text;
    std::ranges::replace(name, '-', '_');
    append_json_string(out, name);
  }
  out += is_map ? '}' : ']';
}

}  // namespace detail

inline void append_json(std::string& out, const resp::Value& value) {
  switch (value.kind) {
    case resp::Kind::kInteger:
      out += std::to_string(value.integer);
      return;
    case resp::Kind::kBoolean:
      out += value.integer != 0 ? "true" : "false";
      return;
    case resp::Kind::kNull:
    case resp::Kind::kNullArray:
      out += "null";
      return;
    case resp::Kind::kMap:
    case resp::Kind::kArray:
    case resp::Kind::kSet:
    case resp::Kind::kPush:
      return detail::append_json_elements(out, value);
    default:
      return append_json_string(out, value.text);
  }
}

// Returns `fields` as a JSON object on one line.
[[nodiscard]] inline std::string format_json_line(
    std::initializer_list<std::pair<std::string_view, JsonValue>> fields) {
  std::string line;
  for (const auto& [name, value] : fields) {
    line += line.empty() ? "{" : ", ";
    append_json_string(line, name);
    line += ": ";
    if (const auto* boolean = std::get_if<bool>(&value)) line += *boolean ? "true" : "false";
    if (const auto* number = std::get_if<std::uint64_t>(&value)) line += std::to_string(*number);
    if (const auto* text = std::get_if<std::string>(&value)) append_json_string(line, *text);
    if (const auto* reply = std::get_if<const resp::Value*>(&value)) append_json(line, **reply);
  }
  return line + "}\n";
}

// ---- Progress -----------------------------------------------------------------------------------

// Formats a number with thousands separators, for example "12,345".
[[nodiscard]] inline std::string format_with_commas(std::uint64_t count) {
  std::string text = std::to_string(count);
  for (std::size_t position = text.size(); position > 3;) text.insert(position -= 3, ",");
  return text;
}

// A progress line on standard error. It is printed only on a terminal, so that logs stay readable.
class ProgressLine {
 public:
  explicit ProgressLine(std::ostream& err, bool is_terminal = ::isatty(STDERR_FILENO) == 1)
      : err_(err), is_terminal_(is_terminal) {}
  ProgressLine(const ProgressLine&) = delete;
  ProgressLine& operator=(const ProgressLine&) = delete;
  ~ProgressLine() {
    if (has_drawn_line_) err_ << "\r\x1b[K" << std::flush;
  }

  // Returns whether it is time to call redraw(). Always returns false if the output is not a
  // terminal.
  [[nodiscard]] bool is_redraw_due() const {
    return is_terminal_ && Clock::now() - last_drawn_at_ >= kRedrawInterval;
  }

  // Redraws the line, with `done_amount` as a percentage of `total_amount`. Pass 0 for
  // `total_amount` or `copied_bytes` if the value is unknown.
  void redraw(std::uint64_t done_amount, std::uint64_t total_amount, std::uint64_t key_count,
              std::uint64_t copied_bytes) {
    last_drawn_at_ = Clock::now();
    has_drawn_line_ = true;
    err_ << '\r';
    if (total_amount != 0)
      err_ << std::min<std::uint64_t>(done_amount * 100 / total_amount, 99) << "%  ";
    err_ << format_with_commas(key_count) << " keys";
    if (copied_bytes != 0) {
      const auto elapsed =
          std::chrono::duration_cast<std::chrono::milliseconds>(last_drawn_at_ - started_at_);
      const auto elapsed_ms =
          std::max<std::uint64_t>(1, static_cast<std::uint64_t>(elapsed.count()));
      err_ << "  " << format_byte_size(copied_bytes) << "  "
           << format_byte_size(copied_bytes * 1000 / elapsed_ms) << "/s";
    }
    err_ << "\x1b[K" << std::flush;
  }

 private:
  using Clock = std::chrono::steady_clock;
  static constexpr std::chrono::milliseconds kRedrawInterval{200};

  std::ostream& err_;
  const bool is_terminal_;
  const Clock::time_point started_at_ = Clock::now();
  Clock::time_point last_drawn_at_ = Clock::now();
  bool has_drawn_line_ = false;
};

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_TABLE_HPP
