// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/http/trace_exporter.hpp - sends traces to a collector, by OTLP over HTTP.
//
//   event loop ── add() ──> [ at most kMaxQueuedTraces traces ] ──> own thread ──> POST /v1/traces
//
// The node that served the request sends all spans of its trace. A span that ran on another node
// carries the service.instance.id of that node.
//
// Guarantees: add() never waits. Traces are dropped if the queue is full or the collector does not
//             accept them. A warning is then logged.
// Threads:    any.
// See:        https://opentelemetry.io/docs/specs/otlp/ (JSON Protobuf Encoding)
#ifndef SESHAT_ADD_ONS_HTTP_TRACE_EXPORTER_HPP
#define SESHAT_ADD_ONS_HTTP_TRACE_EXPORTER_HPP

#include <asio/ip/tcp.hpp>
#include <chrono>
#include <condition_variable>
#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <span>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/base/log.hpp"
#include "seshat/base/random.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/server/request_traces.hpp"
#include "seshat/version.hpp"

namespace seshat {

// Encodes traces as an OTLP ExportTraceServiceRequest in JSON. `trace_id_prefix` makes the trace
// ids differ from those of other nodes, and of earlier runs of this node.
[[nodiscard]] std::string encode_otlp_json(std::span<const RequestTrace> traces,
                                           std::uint64_t trace_id_prefix);

class TraceExporter {
 public:
  static constexpr std::size_t kMaxQueuedTraces = 1000;

  TraceExporter(HostPort collector_address, const Logger& logger);
  // Waits up to kExportTimeout for the queued traces to be sent.
  ~TraceExporter();
  TraceExporter(const TraceExporter&) = delete;
  TraceExporter& operator=(const TraceExporter&) = delete;

  // Queues `trace` for export, or drops it if the queue is full.
  void add(RequestTrace trace);

 private:
  // The time limit for a request to the collector. It also limits the destructor's wait.
  static constexpr std::chrono::seconds kExportTimeout{2};
  // The interval between two requests to the collector.
  static constexpr std::chrono::seconds kExportInterval{1};
  static constexpr std::chrono::seconds kPauseAfterFailure{10};

  // The state that the exporter shares with its sending thread.
  struct SharedState {
    HostPort collector_address;
    std::uint64_t trace_id_prefix = 0;
    Logger logger;
    std::mutex mutex;
    std::condition_variable state_changed;
    std::vector<RequestTrace> queued_traces;
    std::uint64_t dropped_trace_count = 0;
    bool is_idle = true;
    bool is_closing = false;
  };

  static void run(SharedState& state);
  // Sends `json` to the collector. Returns an error text, or an empty string on success.
  [[nodiscard]] static std::string post_to_collector(const HostPort& collector_address,
                                                     const std::string& json);

  std::shared_ptr<SharedState> shared_state_;
};

// =================================================================================================
// Bodies
// =================================================================================================

namespace trace_detail {

inline void append_attribute(std::string& out, std::string_view key, std::string_view value) {
  if (!out.empty() && out.back() == '}') out += ',';
  out += "{\"key\":";
  append_json_string(out, key);
  out += ",\"value\":{\"stringValue\":";
  append_json_string(out, value);
  out += "}}";
}

// Returns the OTLP id of the span at `span_index`. The id is unique within its trace.
inline std::string span_id(std::size_t span_index) {
  return to_padded_hex(std::uint64_t{span_index} + 1);
}

// Returns the index of the parent of the span at `span_index`.
// A parent precedes its children in `spans`.
inline std::size_t parent_span_index(const std::vector<TraceSpan>& spans, std::size_t span_index) {
  std::size_t parent_index = span_index;
  while (spans[parent_index].depth >= spans[span_index].depth) --parent_index;
  return parent_index;
}

// Appends the span at `span_index` in `trace` to `out`, in OpenTelemetry's JSON format.
inline void append_span(std::string& out, const RequestTrace& trace, std::size_t span_index,
                        std::uint64_t trace_id_prefix) {
  const TraceSpan& span = trace.spans[span_index];
  const bool is_root = span.depth == 0;
  const std::uint64_t begin_us = trace.started_at_us + span.begin_us;
  if (!out.empty()) out += ',';
  out += "{\"traceId\":\"" + to_padded_hex(trace_id_prefix) + to_padded_hex(trace.id) +
         "\",\"spanId\":\"" + span_id(span_index) + "\"";
  if (!is_root)
    out += ",\"parentSpanId\":\"" + span_id(parent_span_index(trace.spans, span_index)) + "\"";
  out += ",\"name\":";
  append_json_string(out, span.name);
  out += is_root ? ",\"kind\":2" : ",\"kind\":1";  // span kinds SERVER and INTERNAL
  out += ",\"startTimeUnixNano\":\"" + std::to_string(begin_us * 1000) + "\"";
  out += ",\"endTimeUnixNano\":\"" + std::to_string((begin_us + span.duration_us) * 1000) + "\"";
  if (is_root) {
    std::string attributes;
    append_attribute(attributes, "db.system.name", "seshat");
    append_attribute(attributes, "db.operation.name", trace.command);
    if (trace.log_index != Index{}) {
      append_attribute(attributes, "seshat.group", std::to_string(trace.group.value));
      append_attribute(attributes, "seshat.index", std::to_string(trace.log_index.value));
    }
    out += ",\"attributes\":[" + attributes + "]";
    if (trace.has_failed) out += ",\"status\":{\"code\":2}";
  }
  out += '}';
}

}  // namespace trace_detail

inline std::string encode_otlp_json(std::span<const RequestTrace> traces,
                                    std::uint64_t trace_id_prefix) {
  // JSON spans by node; each node is one OTLP resource.
  std::map<NodeId, std::string> spans_json_by_node;
  for (const RequestTrace& trace : traces) {
    for (std::size_t i = 0; i < trace.spans.size(); ++i) {
      trace_detail::append_span(spans_json_by_node[trace.spans[i].node], trace, i, trace_id_prefix);
    }
  }
  std::string out = "{\"resourceSpans\":[";
  for (const auto& [node, spans_json] : spans_json_by_node) {
    if (out.back() == '}') out += ',';
    std::string attributes;
    trace_detail::append_attribute(attributes, "service.name", "seshat");
    trace_detail::append_attribute(attributes, "service.instance.id", std::to_string(node.value));
    out += "{\"resource\":{\"attributes\":[" + attributes + "]},\"scopeSpans\":[{";
    out += "\"scope\":{\"name\":\"seshat\",\"version\":";
    append_json_string(out, kVersion);
    out += "},\"spans\":[" + spans_json + "]}]}";
  }
  return out + "]}";
}

inline TraceExporter::TraceExporter(HostPort collector_address, const Logger& logger)
    : shared_state_(std::make_shared<SharedState>()) {
  shared_state_->collector_address = std::move(collector_address);
  shared_state_->trace_id_prefix = system_random();
  shared_state_->logger = logger;
  // Detach the thread, so that the destructor does not wait for a slow DNS lookup.
  std::thread([state = shared_state_] { run(*state); }).detach();
}

inline TraceExporter::~TraceExporter() {
  std::unique_lock lock(shared_state_->mutex);
  shared_state_->is_closing = true;
  shared_state_->state_changed.notify_all();
  shared_state_->state_changed.wait_for(lock, kExportTimeout,
                                        [&] { return shared_state_->is_idle; });
}

inline void TraceExporter::add(RequestTrace trace) {
  const std::lock_guard lock(shared_state_->mutex);
  if (shared_state_->queued_traces.size() >= kMaxQueuedTraces) {
    ++shared_state_->dropped_trace_count;
    return;
  }
  shared_state_->queued_traces.push_back(std::move(trace));
  shared_state_->is_idle = false;
  shared_state_->state_changed.notify_all();
}

// Sends the queued traces in batches until the exporter closes. Runs on the exporter's thread.
inline void TraceExporter::run(SharedState& state) {
  name_this_thread("seshat-traces");
  std::unique_lock lock(state.mutex);
  while (true) {
    state.state_changed.wait(lock,
                             [&] { return !state.queued_traces.empty() || state.is_closing; });
    if (state.queued_traces.empty()) return;
    const std::vector<RequestTrace> traces = std::exchange(state.queued_traces, {});
    const std::uint64_t dropped_trace_count = std::exchange(state.dropped_trace_count, 0);
    lock.unlock();
    const std::string export_error =
        post_to_collector(state.collector_address, encode_otlp_json(traces, state.trace_id_prefix));
    if (!export_error.empty() || dropped_trace_count != 0) {
      state.logger.warn(
          "traces were lost",
          {{"traces", dropped_trace_count + (export_error.empty() ? 0 : traces.size())},
           {"collector",
            join_host_port(state.collector_address.host, state.collector_address.port)},
           {"reason", export_error.empty() ? "the collector is too slow" : export_error}});
    }
    lock.lock();
    state.is_idle = state.queued_traces.empty();
    state.state_changed.notify_all();
    state.state_changed.wait_for(lock, export_error.empty() ? kExportInterval : kPauseAfterFailure,
                                 [&] { return state.is_closing; });
  }
}

inline std::string TraceExporter::post_to_collector(const HostPort& collector_address,
                                                    const std::string& json) {
  asio::ip::tcp::iostream stream;
  stream.expires_after(kExportTimeout);
  stream.connect(collector_address.host, std::to_string(collector_address.port));
  stream << "POST /v1/traces HTTP/1.1\r\nHost: "
         << join_host_port(collector_address.host, collector_address.port)
         << "\r\nContent-Type: application/json\r\nContent-Length: " << json.size()
         << "\r\nConnection: close\r\n\r\n"
         << json << std::flush;
  std::string http_version;
  std::string status_code;
  stream >> http_version >> status_code;
  if (status_code.starts_with('2')) return {};
  if (!status_code.empty()) return "the collector answered HTTP " + status_code.substr(0, 16);
  return stream.error() ? stream.error().message() : "no answer";
}

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_HTTP_TRACE_EXPORTER_HPP
