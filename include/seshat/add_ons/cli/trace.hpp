// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/trace.hpp - `seshat trace SET k v`: runs a command and shows where its time went.
//
//   OK
//
//   STEP                     NODE  START-MS   TOOK-MS
//   set                         1     0.000     1.420  ########################################
//     execute                   1     0.000     0.031  #
//     replicate                 1     0.050     1.200   ##################################
//       write and fsync         1     0.051     0.800   #######################
//
// Threads: any; functions that take a Client block their caller.
#ifndef SESHAT_ADD_ONS_CLI_TRACE_HPP
#define SESHAT_ADD_ONS_CLI_TRACE_HPP

#include <algorithm>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <ostream>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/add_ons/cli/client.hpp"
#include "seshat/add_ons/cli/table.hpp"
#include "seshat/base/result.hpp"
#include "seshat/resp.hpp"

namespace seshat::cli {

struct TracedReply {
  resp::Value reply;  // the reply to the traced command
  resp::Value trace;  // kNull if the node has no trace of the command
};

// Runs the command `words` with tracing on, and returns its reply and its trace. Polls until the
// trace is complete. The server may wait up to a second for the timings of other nodes.
[[nodiscard]] inline Result<TracedReply> run_command_with_trace(
    Client& client, const std::vector<std::string>& words, Client::Deadline deadline) {
  constexpr std::chrono::milliseconds kPollInterval{5};
  const Result<resp::Value> trace_id_reply = client.call({"SESHAT.TRACE", "NEXT"}, deadline);
  if (!trace_id_reply) return trace_id_reply.error();
  if (trace_id_reply->kind != resp::Kind::kInteger)
    return TracedReply{*trace_id_reply, {}};  // tracing was refused
  Result<resp::Value> reply = client.call(words, deadline);
  if (!reply) return reply.error();
  const std::vector<std::string> trace_request = {"SESHAT.TRACE", "GET",
                                                  std::to_string(trace_id_reply->integer)};
  const auto poll_deadline =
      std::min(deadline, std::chrono::steady_clock::now() + std::chrono::seconds(3));
  while (true) {
    Result<resp::Value> traces_reply = client.call(trace_request, deadline);
    if (!traces_reply) return traces_reply.error();
    if (!traces_reply->elements.empty())
      return TracedReply{*std::move(reply), traces_reply->elements.front()};
    const bool should_give_up = traces_reply->kind == resp::Kind::kNull ||
                                std::chrono::steady_clock::now() >= poll_deadline;
    if (should_give_up) return TracedReply{*std::move(reply), {}};
    std::this_thread::sleep_for(kPollInterval);
  }
}

namespace trace_detail {

// One span of a trace, shown as one row of the table.
struct SpanRow {
  std::string name;
  std::uint64_t node = 0;
  std::size_t depth = 0;
  std::uint64_t begin_us = 0;
  std::uint64_t duration_us = 0;
};

inline std::uint64_t number_field_or_zero(const resp::Value& map, std::string_view name) {
  return detail::field_as_number(map, name).value_or(0);
}

// Replaces unprintable characters with '?', so that text from a node can't control the terminal.
inline std::string replace_unprintable(std::string text) {
  for (char& c : text) c = c >= ' ' && c <= '~' ? c : '?';
  return text;
}

// Converts each span of a trace to a row of the printed table.
inline std::vector<SpanRow> parse_span_rows(const resp::Value& trace) {
  constexpr std::size_t kMaxDepth = 8;
  std::vector<SpanRow> rows;
  const resp::Value* spans = detail::find_field(trace, "steps");
  if (spans == nullptr) return rows;
  for (const resp::Value& span : spans->elements) {
    rows.push_back({replace_unprintable(detail::field_as_text(span, "name")),
                    number_field_or_zero(span, "node"),
                    std::min<std::size_t>(number_field_or_zero(span, "depth"), kMaxDepth),
                    number_field_or_zero(span, "begin-us"), number_field_or_zero(span, "took-us")});
  }
  return rows;
}

// Formats microseconds as milliseconds: 1420 becomes "1.420".
inline std::string format_us_as_ms(std::uint64_t us) {
  const std::string fraction = std::to_string(us % 1000);
  return std::to_string(us / 1000) + "." + std::string(3 - fraction.size(), '0') + fraction;
}

// Returns the bar of '#' characters for `row`, on a time axis that ends at `trace_end_us`. A bar
// has at least one character.
inline std::string format_timeline_bar(const SpanRow& row, std::uint64_t trace_end_us) {
  constexpr std::uint64_t kTimelineWidth = 40;
  const auto column_at = [&](std::uint64_t us) {
    return us * kTimelineWidth / std::max<std::uint64_t>(trace_end_us, 1);
  };
  const std::uint64_t begin_column = std::min(column_at(row.begin_us), kTimelineWidth - 1);
  const std::uint64_t end_column =
      std::max(column_at(row.begin_us + row.duration_us), begin_column + 1);
  return std::string(begin_column, ' ') + std::string(end_column - begin_column, '#');
}

inline std::string pad_to_width(const std::string& text, std::size_t width, Align align) {
  const std::string padding(width - std::min(width, text.size()), ' ');
  return align == Align::kRight ? padding + text : text + padding;
}

}  // namespace trace_detail

// Formats the spans of a trace as a table with a bar for each span.
[[nodiscard]] inline std::string format_trace_timeline(const resp::Value& trace) {
  using trace_detail::format_us_as_ms;
  using trace_detail::pad_to_width;
  const std::vector<trace_detail::SpanRow> rows = trace_detail::parse_span_rows(trace);
  std::size_t name_column_width = 4;
  std::uint64_t trace_end_us = 0;
  for (const trace_detail::SpanRow& row : rows) {
    name_column_width = std::max(name_column_width, 2 * row.depth + row.name.size());
    trace_end_us = std::max(trace_end_us, row.begin_us + row.duration_us);
  }
  const std::size_t time_column_width =
      std::max<std::size_t>(format_us_as_ms(trace_end_us).size(), 8);
  std::string out = pad_to_width("STEP", name_column_width, Align::kLeft) + "  NODE  " +
                    pad_to_width("START-MS", time_column_width, Align::kRight) + "  " +
                    pad_to_width("TOOK-MS", time_column_width, Align::kRight) + "\n";
  for (const trace_detail::SpanRow& row : rows) {
    out +=
        pad_to_width(std::string(2 * row.depth, ' ') + row.name, name_column_width, Align::kLeft) +
        "  " + pad_to_width(std::to_string(row.node), 4, Align::kRight) + "  " +
        pad_to_width(format_us_as_ms(row.begin_us), time_column_width, Align::kRight) + "  " +
        pad_to_width(format_us_as_ms(row.duration_us), time_column_width, Align::kRight) + "  " +
        trace_detail::format_timeline_bar(row, trace_end_us) + "\n";
  }
  return out;
}

// Formats the reply to a command as human-readable text.
[[nodiscard]] inline std::string format_reply_for_display(const resp::Value& reply) {
  if (reply.kind == resp::Kind::kSimpleString) return trace_detail::replace_unprintable(reply.text);
  if (reply.kind == resp::Kind::kError)
    return "(error) " + trace_detail::replace_unprintable(reply.text);
  std::string json;
  append_json(json, reply);
  return json;
}

inline std::string format_traced_reply(const Options& options, const TracedReply& traced_reply) {
  if (options.prints_json)
    return format_json_line({{"reply", &traced_reply.reply}, {"trace", &traced_reply.trace}});
  if (traced_reply.trace.kind == resp::Kind::kNull) {
    return format_reply_for_display(traced_reply.reply) +
           "\n\nThe node has no trace of this command.\n";
  }
  return format_reply_for_display(traced_reply.reply) + "\n\n" +
         format_trace_timeline(traced_reply.trace);
}

// Runs `seshat trace`, and returns the exit code. Follows MOVED redirections to the leader.
inline int run_trace(const Options& given_options, std::ostream& out, std::ostream& err) {
  Options options = given_options;
  constexpr int kMaxRedirections = 5;
  for (int redirection_count = 0;; ++redirection_count) {
    std::unique_ptr<Client> client;
    detail::CommandOutcome outcome = detail::connect(options, client);
    if (outcome.exit_code != kDone) return detail::report_failure(options, outcome, out, err);
    const Result<TracedReply> traced_reply = run_command_with_trace(
        *client, options.command_words, detail::deadline_after_ms(options.reply_timeout_ms));
    if (!traced_reply) {
      outcome.exit_code = kInProgress;
      outcome.error_message = "no answer from " +
                              join_host_port(options.address.host, options.address.port) + ": " +
                              traced_reply.error().text;
      return detail::report_failure(options, outcome, out, err);
    }
    const resp::Value& reply = traced_reply->reply;
    const bool is_error = reply.kind == resp::Kind::kError;
    const std::optional<HostPort> leader_address =
        is_error && detail::error_code_of(reply) == "MOVED"
            ? detail::parse_host_port(reply.text.substr(reply.text.rfind(' ') + 1))
            : std::nullopt;
    if (!leader_address || redirection_count == kMaxRedirections) {
      out << format_traced_reply(options, *traced_reply);
      return is_error ? kRefused : kDone;
    }
    options.address = *leader_address;
  }
}

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_TRACE_HPP
