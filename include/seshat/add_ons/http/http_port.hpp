// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/http/http_port.hpp - finds a port for the HTTP endpoint, and opens it.
//
// Threads: call it before the event loop runs.
#ifndef SESHAT_ADD_ONS_HTTP_HTTP_PORT_HPP
#define SESHAT_ADD_ONS_HTTP_HTTP_PORT_HPP

#include <memory>
#include <string>

#include "seshat/add_ons/http/endpoint.hpp"
#include "seshat/base/log.hpp"
#include "seshat/config.hpp"
#include "seshat/config/open_file_budget.hpp"
#include "seshat/server/client_sockets.hpp"

namespace seshat {

// Returns the host names by which HTTP requests may address this node.
[[nodiscard]] inline std::vector<std::string> allowed_host_names(const Config& config) {
  std::vector<std::string> host_names = {"localhost", local_host_name()};
  for (const std::string* configured_addr :
       {&config.admin.http_addr, &config.admin.advertise_http_addr, &config.node.client_addr,
        &config.node.advertise_addr, &config.node.advertise_client_addr}) {
    if (const auto host_port = split_host_port(*configured_addr))
      host_names.push_back(host_port->host);
  }
  return host_names;
}

struct BoundHttpEndpoint {
  std::unique_ptr<HttpEndpoint> endpoint;  // null if the node does not serve HTTP
  std::string advertised_addr;             // address at which browsers reach the endpoint
};

// Opens the HTTP endpoint at admin.http_addr. `options` supplies the certificate and the callbacks.
// If the default port is taken, the node uses the next free port, unless the user has configured an
// HTTP address. In that case, or if no port is free, the node logs a warning and runs without HTTP.
// Failing to open any other configured address is an error.
[[nodiscard]] inline Result<BoundHttpEndpoint> open_http_port(const Config& config,
                                                              asio::io_context& io_context,
                                                              HttpEndpoint::Options options,
                                                              const Logger& logger) {
  constexpr int kPortsToTry = 100;
  const std::optional<HostPort> address = split_host_port(config.admin.http_addr);
  if (!address || !kHasHttp) return BoundHttpEndpoint{};
  options.access_rules = {allowed_host_names(config), config.client.requirepass};
  if (!config.admin.page_addr.empty())
    options.access_rules.member_http_addresses = {config.admin.page_addr};
  options.max_connections = open_file_budget(config).http_files;
  const auto open_endpoint_on_port =
      [&](std::uint16_t port, const std::string& advertised_addr) -> Result<BoundHttpEndpoint> {
    ClientListener listener(io_context);
    Result<void> listen_result = listener.bind(address->host, port, "admin.http_addr");
    if (listen_result) listen_result = listener.start_listening();
    if (!listen_result) return listen_result.error();
    options.listener_fd = listener.acceptor.release();
    auto endpoint = open_http_endpoint(options);
    if (!endpoint) return endpoint.error();
    return BoundHttpEndpoint{*std::move(endpoint), advertised_addr};
  };

  Result<BoundHttpEndpoint> configured_port_result =
      open_endpoint_on_port(address->port, config.admin.advertise_http_addr);
  if (configured_port_result || config.admin.http_addr != Config().admin.http_addr)
    return configured_port_result;
  for (int i = 1; i < kPortsToTry && config.admin.can_use_fallback_port(); ++i) {
    const auto port = static_cast<std::uint16_t>(address->port + i);
    // Skip the ports that this node uses for other services. The OS would not report a conflict,
    // because those sockets are not listening yet.
    const std::string port_suffix = ":" + std::to_string(port);
    if (config.node.internal_addr.ends_with(port_suffix) ||
        std::ranges::count(config.client_ports(), port, &Config::ClientListenPort::number) != 0)
      continue;
    if (Result<BoundHttpEndpoint> fallback_endpoint =
            open_endpoint_on_port(port, join_host_port(address->host, port)))
      return fallback_endpoint;
  }
  logger.warn("no metrics and health probes", {{"reason", configured_port_result.error().text}});
  return BoundHttpEndpoint{};
}

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_HTTP_HTTP_PORT_HPP
