// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/http.hpp - metrics, health probes, the live page, and the export of traces.
//
// The port opens before the node loads its data, so that liveness probes succeed meanwhile.
//
// Threads: the event loop; see add_ons/http/endpoint.hpp.
#ifndef SESHAT_ADD_ONS_HTTP_HPP
#define SESHAT_ADD_ONS_HTTP_HPP

#include <memory>
#include <optional>

#include "seshat/add_ons/http/endpoint.hpp"
#include "seshat/add_ons/http/http_port.hpp"
#include "seshat/add_ons/http/live_events.hpp"
#include "seshat/add_ons/http/trace_exporter.hpp"
#include "seshat/server/add_on.hpp"
#include "seshat/server/event_loop.hpp"

namespace seshat {

class HttpOnServer final : public ServerAddOn {
 public:
  explicit HttpOnServer(ServerParts& server) : server_(server) {}

  [[nodiscard]] Result<void> open() override {
    HttpEndpoint::Options options;
    options.https_credentials = https_credentials_;
    options.request_metrics = [this] {
      server_.loop.post([this] { endpoint_->publish_metrics(collect_metrics()); });
    };
    options.set_events_enabled = [this](bool enabled) {
      server_.loop.post([this, enabled] { publisher_->set_enabled(enabled, now_ms()); });
    };
    Result<BoundHttpEndpoint> bound = open_http_port(server_.config, server_.loop.io_context(),
                                                     std::move(options), server_.logger);
    if (!bound) return bound.error();
    endpoint_ = std::move(bound->endpoint);
    server_.http_addr = bound->advertised_addr;
    return {};
  }
  [[nodiscard]] Result<void> start() override {
    ServerControl& control = server_.control;
    if (const auto collector_address = split_host_port(server_.config.trace.otlp_addr)) {
      trace_exporter_.emplace(*collector_address, server_.logger);
      control.tracer.on_trace_complete = [this](const auto& trace) { trace_exporter_->add(trace); };
    }
    if (!endpoint_) return {};
    publisher_.emplace(MetricsAndEventPublisher::Dependencies{
        *endpoint_, *server_.node, control.stats, *server_.clients, NodeId{server_.config.node.id},
        server_.config.admin.page_addr, [this] { return sql_metrics(); }});
    return {};
  }
  void on_settings_changed() override {
    if (!endpoint_) return;
    endpoint_->set_password(server_.live_config.client.requirepass);
    if (https_credentials_ != server_.credentials.https_credentials)
      endpoint_->set_https_credentials(https_credentials_ = server_.credentials.https_credentials);
  }
  void on_iteration_end() override {
    if (publisher_) publisher_->on_iteration_end(server_.control.access.users, now_ms());
  }
  void tick() override {
    if (publisher_) publisher_->tick(now_ms());
  }
  void on_stop() override {
    if (publisher_) publisher_->write_stop_event();
  }

 private:
  [[nodiscard]] std::uint64_t now_ms() const { return server_.loop.now_ms(); }
  [[nodiscard]] std::optional<sql::Metrics> sql_metrics() const {
    const auto* source = find_part<sql::MetricsSource>(server_.control.add_on_parts);
    return source != nullptr ? source->sql_metrics() : std::nullopt;
  }
  [[nodiscard]] std::shared_ptr<const ServerMetrics> collect_metrics() const {
    auto metrics = std::make_shared<ServerMetrics>(
        collect_server_metrics(*server_.node, server_.control, *server_.clients));
    metrics->sql = sql_metrics();
    for (const AddOnPart* part : server_.control.add_on_parts)
      part->append_metrics(metrics->of_add_ons);
    metrics->is_stopping = server_.is_stop_requested;
    metrics->memory_limit_bytes = server_.config.storage.memory_mb << 20;
    if (const auto& tls_context = server_.credentials.client_tls_context)
      metrics->client_certificate_expires_at_secs = tls_context->certificate_expires_at_secs();
    metrics->peer_certificate_expires_at_secs = server_.credentials.peer_cert_expires_at_secs;
    metrics->started_at_secs = (wall_clock_us() / 1000 - (now_ms() - server_.started_at_ms)) / 1000;
    return metrics;
  }

  ServerParts& server_;
  HttpsCredentials https_credentials_ = server_.credentials.https_credentials;
  std::optional<TraceExporter> trace_exporter_;  // nullopt if traces are not exported
  std::unique_ptr<HttpEndpoint> endpoint_;       // null if the node serves no HTTP
  std::optional<MetricsAndEventPublisher> publisher_;
};

namespace add_ons {

template <class = void>
[[nodiscard]] AddOn http() {
  return {.name = "http", .open_on_server = &make_part<HttpOnServer>};
}

}  // namespace add_ons

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_HTTP_HPP
