// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/http.hpp - metrics, health probes, the live page, and the export of traces.
//
// The port opens before the node loads its data, so that liveness probes succeed during the load.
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
#include "seshat/config/rules.hpp"
#include "seshat/server/add_on.hpp"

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

namespace config {

inline constexpr auto kHttpSettings = std::to_array<SettingDefinition>({
    define_optional_text<&Config::Admin::http_addr>("admin.http_addr",
                                                    "the address for metrics, probes and live page",
                                                    SettingType::kListenAddress, "--http-addr"),
    define_optional_text<&Config::Admin::advertise_http_addr>(
        "admin.advertise_http_addr", "where browsers find this node, if not http_addr",
        SettingType::kDialAddress),
    define_optional_text<&Config::Admin::page_addr>(
        "admin.page_addr", "another server of the live page, which may read events",
        SettingType::kDialAddress),
    define_setting<&Config::Admin::tls>("admin.tls",
                                        "HTTPS with client.tls_cert_file and client.tls_key_file"),
    define_optional_text<&Config::Trace::otlp_addr>(
        "trace.otlp_addr", "a collector that gets the traces (OTLP over HTTP, JSON)",
        SettingType::kDialAddress),
});

inline void check_http_settings(ConfigValidator& validator) {
  constexpr std::string_view kPath = "admin.http_addr";
  const Config& config = validator.config();
  const auto address = split_host_port(config.admin.http_addr);
  if (!address || (!kHasHttp && !validator.is_given(kPath))) return;
  if (!kHasHttp)
    return validator.add_error(
        kPath, "",
        "has no effect, because this seshat was built without libmicrohttpd: install it "
        "(`make deps`) and build again, or set \"\"");
  validator.claim_port(kPath);
  const bool requires_certificate =
      config.admin.tls && config.client.tls_auth_clients == Config::TlsClientAuthMode::kYes;
  if (!is_loopback_host(address->host) && !requires_certificate &&
      config.client.requirepass.empty())
    validator.add_warning(
        kPath, "client.requirepass",
        "the metrics are readable without a password: set client.requirepass, or keep the port in "
        "a private network");
}

}  // namespace config

namespace add_ons {

[[nodiscard]] inline AddOn http() {
  return {.name = "http",
          .settings = config::kHttpSettings,
          .check_settings = &config::check_http_settings,
          .open_on_server = &make_part<HttpOnServer>};
}

}  // namespace add_ons

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_HTTP_HPP
