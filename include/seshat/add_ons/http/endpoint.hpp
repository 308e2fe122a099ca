// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/http/endpoint.hpp - the HTTP endpoint of a node: metrics for Prometheus, health probes, and a page
// that shows the cluster at work.
//
//   event loop                                        the endpoint's thread
//     record_loop_activity() ── time ───────────────> /live
//     publish_metrics() <────── request_metrics() ─── /metrics, /health, /ready
//         └──────────────────── ServerMetrics ──────> the response, or 503 after a timeout
//     event_feed() <──────── set_events_enabled() ─── /events
//         └──────────────────── lines of JSON ──────> all streams; slow streams miss events
//
// HTTP clients can't slow the event loop down, because the endpoint never touches the loop's state.
// The endpoint requests metrics only when a client needs them, and at most every kMaxMetricsAgeMs.
// It requests events only while a client reads them.
//
// Build:   with SESHAT_SEPARATE_UNITS, only src/units/server.cpp includes libmicrohttpd.
//          Without SESHAT_WITH_HTTP there is no endpoint (kHasHttp).
// Threads: see HttpEndpoint. Needs: add_ons/http/pages.hpp; libmicrohttpd.
#ifndef SESHAT_ADD_ONS_HTTP_ENDPOINT_HPP
#define SESHAT_ADD_ONS_HTTP_ENDPOINT_HPP

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "seshat/add_ons/http/event_feed.hpp"
#include "seshat/add_ons/http/metrics.hpp"
#include "seshat/add_ons/http/pages.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/peer_security.hpp"

namespace seshat {

// A node's HTTP server for Prometheus metrics, health probes and the cluster's web page.
class HttpEndpoint {
 public:
  struct Options {
    int listener_fd = -1;  // a listening socket; the endpoint closes it
    HttpAccessRules access_rules;
    HttpsCredentials https_credentials;
    // Callback that asks the event loop to call publish_metrics() soon. It runs on the HTTP thread.
    std::function<void()> request_metrics;
    // Callback that tells the event loop to start (true) or stop (false) writing to event_feed().
    // It runs on the HTTP thread.
    std::function<void(bool)> set_events_enabled = [](bool) {};
    // Time limit of a connection, from accept to close. Event streams are exempt.
    std::chrono::milliseconds max_connection_lifetime{10'000};
    std::size_t max_connections = 256;  // limit on open connections; must be at least 4
  };

  virtual ~HttpEndpoint() = default;

  // ---- Any thread may call these functions. None of them waits for a client.
  // Passes fresh metrics to the endpoint, so that it can answer the waiting HTTP requests.
  virtual void publish_metrics(std::shared_ptr<const ServerMetrics> metrics) = 0;
  // Records that the event loop ran at `now_ms` (BootClock), so that /live can detect a hang.
  virtual void record_loop_activity(std::uint64_t now_ms) = 0;
  // Sets the password that HTTP clients must send. Changing it to a non-empty password closes all
  // event streams, so that browsers must authenticate again.
  virtual void set_password(std::string password) = 0;
  // Sets the users who may read /metrics with a password of their own.
  virtual void set_metrics_users(PasswordCheck is_metrics_user) = 0;
  // Sets the HTTP addresses of all nodes. A web page loaded from one of these addresses may read
  // this node's event stream.
  virtual void set_member_http_addresses(std::vector<std::string> addresses) = 0;
  // Switches to new TLS files. Requests in flight are aborted.
  virtual void set_https_credentials(HttpsCredentials https_credentials) = 0;
  // Returns the feed to which the event loop writes the events for /events.
  [[nodiscard]] virtual EventFeed& event_feed() = 0;

  // Maximum age of cached metrics that may still be served.
  static constexpr std::uint64_t kMaxMetricsAgeMs = 100;
  // How long an HTTP request waits for metrics from the event loop. This is below Kubernetes' probe
  // timeout of one second.
  static constexpr std::uint64_t kMetricsTimeoutMs = 800;
};

// Creates the HTTP server for the admin pages.
[[nodiscard]] Result<std::unique_ptr<HttpEndpoint>> open_http_endpoint(
    HttpEndpoint::Options options);

}  // namespace seshat

#ifndef SESHAT_SEPARATE_UNITS
#include "seshat/add_ons/http/http_server.hpp"
#endif

#endif  // SESHAT_ADD_ONS_HTTP_ENDPOINT_HPP
