// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/http/pages.hpp - the pages of the HTTP endpoint, and who may see them.
//
//   HttpRequest ──> find_page() ──> check_page_access() ──> Page::render() ──> PageResponse
//
//   /live      Does this process work? 503 means that the event loop hangs: restart the process.
//   /health    Does this node reach a majority?
//   /keys      Can this node serve Redis clients now?
//   /ready     The same, and may a rolling restart continue with the next node?
//   /sql       Can this node serve SQL clients now?
//   /metrics   for Prometheus (add_ons/http/metrics.hpp)
//   /          a web page with a live view of the cluster
//   /events    the stream of events that feeds this web page (add_ons/http/http_server.hpp)
//   /token     a one-minute token for the event streams of all nodes (add_ons/http/browser_access.hpp)
//
// To add a page, write one function and add a row to kPages.
//
// Browsers: a hostile web site can make the operator's browser send requests to this endpoint.
// - The site can't read the responses. Only this node's own web page can; the pages of other
//   members can also read /events and /token.
// - The site can't use DNS rebinding, because the Host header must be an IP address or a name of
//   this node.
// - The site can't embed the web page in a frame (clickjacking).
// - The site can use up connections and, in old browsers, event streams. Both are bounded, so
//   database clients are not affected. Health probes may fail during such an attack.
//
// Threads: any; these are pure functions.
// Needs:   add_ons/http/metrics.hpp, config/keys.hpp, base/crypto.hpp.
#ifndef SESHAT_ADD_ONS_HTTP_PAGES_HPP
#define SESHAT_ADD_ONS_HTTP_PAGES_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/http/metrics.hpp"
#include "seshat/base/crypto.hpp"
#include "seshat/base/glob.hpp"
#include "seshat/config/keys.hpp"

namespace seshat {

struct PageResponse {
  unsigned status = 200;
  std::string body;
  std::string content_security_policy = {};  // empty: the header is not sent
};

struct HttpRequest {
  std::string_view method;
  std::string_view path;
  // Values of request headers; empty if the header is absent.
  std::string_view host = {};
  std::string_view origin = {};
  std::string_view authorization = {};
  bool has_valid_client_certificate = false;  // the client presented a certificate signed by the CA
  bool has_valid_token = false;               // the URL has a valid access token
  // The Sec-Fetch-Site header, which tells whether another site caused the request. Old browsers
  // omit this header.
  std::string_view sec_fetch_site = {};
};

// Returns whether the password is that of the user. Any thread may call it.
using PasswordCheck = std::function<bool(std::string_view user, std::string_view password)>;

// The access rules of the HTTP endpoint. They can change while the node runs.
struct HttpAccessRules {
  std::vector<std::string> allowed_hosts;  // names allowed in the Host header, besides IP addresses
  std::string password;                    // empty: no password is required
  bool requires_client_certificate = false;
  std::vector<std::string> member_http_addresses = {};  // the HTTP addresses of all nodes, if known
  PasswordCheck is_metrics_user = {};                   // further users, who may read only /metrics
};

// The data from which pages are rendered.
struct PageContext {
  const ServerMetrics* metrics = nullptr;  // null: the event loop has not answered in time
  bool has_event_loop_started = true;
  std::uint64_t event_loop_inactive_ms = 0;  // time since the event loop last ran
  // The next three fields are set only for pages that need them (Page::required_input).
  std::string access_token = {};
  std::string_view cluster_page_html = {};
  std::string content_security_policy = {};
};

// One path of the HTTP endpoint: who may request it, and how its response is rendered.
struct Page {
  // Who may request a page.
  enum class AccessLevel : std::uint8_t {
    kEveryone,
    kAuthenticated,  // clients that pass the configured password and certificate checks
    kMetricsUsers,   // like kAuthenticated, but HttpAccessRules::is_metrics_user counts, too
    // Like kAuthenticated, but the web pages of other nodes are allowed too (CORS).
    kAuthenticatedCrossOrigin,
  };
  // The input that a page needs for rendering. Only pages that need metrics wait for the event
  // loop.
  enum class RequiredInput : std::uint8_t { kNothing, kMetrics, kToken, kClusterPage };

  std::string_view path;
  AccessLevel access_level;
  RequiredInput required_input;  // the part of PageContext that this page needs
  std::string_view content_type;
  PageResponse (*render)(const PageContext& context);  // null for an event stream

  [[nodiscard]] bool is_event_stream() const { return render == nullptr; }
};

// /live fails if the event loop has not run for this long. Normally it runs at least once a second.
inline constexpr std::uint64_t kEventLoopHangTimeoutMs = 10'000;
// /ready fails if the node's replication lag reaches this limit.
inline constexpr std::uint64_t kReadinessLagLimitMs = 1000;
// How long an access token for event streams is valid.
inline constexpr std::uint64_t kTokenLifetimeSecs = 60;

// =================================================================================================
// Pages
// =================================================================================================

namespace pages {

inline constexpr std::string_view kTextContentType = "text/plain; charset=utf-8";
inline constexpr std::string_view kPrometheusContentType =
    "text/plain; version=0.0.4; charset=utf-8";
inline constexpr std::string_view kHtmlContentType = "text/html; charset=utf-8";
inline constexpr std::string_view kJsonContentType = "application/json";
inline constexpr std::string_view kEventStreamContentType = "text/event-stream";

inline PageResponse unavailable_response(const std::string& reason) { return {503, reason + "\n"}; }

inline PageResponse no_metrics_response(const PageContext& context) {
  return unavailable_response(context.has_event_loop_started
                                  ? "the event loop of this node does not answer"
                                  : "this node is starting");
}

// Answers /live: 503 if the event loop hangs. A starting node counts as alive, because loading its
// data may take long and a restart would not help.
inline PageResponse render_liveness(const PageContext& context) {
  if (!context.has_event_loop_started || context.event_loop_inactive_ms < kEventLoopHangTimeoutMs)
    return {200, "alive\n"};
  return unavailable_response("the event loop of this node has not run for " +
                              std::to_string(context.event_loop_inactive_ms / 1000) + " s");
}

// Answers /health: succeeds if this node can reach a majority.
inline PageResponse render_health(const PageContext& context) {
  if (context.metrics == nullptr) return no_metrics_response(context);
  const std::string& reason = context.metrics->node.no_majority_reason;
  return reason.empty() ? PageResponse{200, "a majority is reachable\n"}
                        : unavailable_response(reason);
}

// Answers /keys: 200 if this node can serve Redis clients.
inline PageResponse render_key_readiness(const PageContext& context) {
  if (context.metrics == nullptr) return no_metrics_response(context);
  const NodeMetrics& node = context.metrics->node;
  if (context.metrics->is_stopping) return unavailable_response("this node is stopping");
  if (!node.not_serving_reason.empty()) return unavailable_response(node.not_serving_reason);
  const std::string lag_text = std::to_string(node.unapplied_entry_count) + " entries behind";
  if (node.apply_lag_ms < kReadinessLagLimitMs) return {200, "ready, " + lag_text + "\n"};
  return unavailable_response("this node is catching up: " + lag_text);
}

// Answers /ready: like /keys, but also waits for this node's copy of the SQL database.
inline PageResponse render_readiness(const PageContext& context) {
  PageResponse response = render_key_readiness(context);
  if (response.status != 200 || !context.metrics->sql) return response;
  const std::string& reason = context.metrics->sql->restart_blocked_reason;
  return reason.empty() ? response : unavailable_response(reason);
}

// Answers /sql: 200 if this node can serve SQL clients. The response omits the details of a
// failure, because this page needs no password. `seshat sql status` shows the details.
inline PageResponse render_sql_readiness(const PageContext& context) {
  if (context.metrics == nullptr) return no_metrics_response(context);
  if (context.metrics->is_stopping) return unavailable_response("this node is stopping");
  const auto& sql = context.metrics->sql;
  if (!sql) return unavailable_response("sql.enabled is not set");
  if (!sql->not_serving_reason.empty())
    return unavailable_response("no primary; see seshat sql status");
  return {200, sql->is_primary ? "ready, primary\n" : "ready\n"};
}

inline PageResponse render_metrics(const PageContext& context) {
  if (context.metrics == nullptr) return no_metrics_response(context);
  return {200, render_metrics_page(*context.metrics)};
}

inline PageResponse render_cluster_page(const PageContext& context) {
  return {200, std::string(context.cluster_page_html), context.content_security_policy};
}

inline PageResponse render_access_token(const PageContext& context) {
  return {200, "{\"token\":\"" + context.access_token +
                   "\",\"seconds\":" + std::to_string(kTokenLifetimeSecs) + "}\n"};
}

}  // namespace pages

// All pages of the HTTP endpoint. Public pages (AccessLevel::kEveryone) need no password, so they
// must not show secrets.
inline constexpr std::array kPages = {
    Page{"/live", Page::AccessLevel::kEveryone, Page::RequiredInput::kNothing,
         pages::kTextContentType, &pages::render_liveness},
    Page{"/health", Page::AccessLevel::kEveryone, Page::RequiredInput::kMetrics,
         pages::kTextContentType, &pages::render_health},
    Page{"/ready", Page::AccessLevel::kEveryone, Page::RequiredInput::kMetrics,
         pages::kTextContentType, &pages::render_readiness},
    Page{"/keys", Page::AccessLevel::kEveryone, Page::RequiredInput::kMetrics,
         pages::kTextContentType, &pages::render_key_readiness},
    Page{"/sql", Page::AccessLevel::kEveryone, Page::RequiredInput::kMetrics,
         pages::kTextContentType, &pages::render_sql_readiness},
    Page{"/metrics", Page::AccessLevel::kMetricsUsers, Page::RequiredInput::kMetrics,
         pages::kPrometheusContentType, &pages::render_metrics},
    Page{"/", Page::AccessLevel::kAuthenticated, Page::RequiredInput::kClusterPage,
         pages::kHtmlContentType, &pages::render_cluster_page},
    Page{"/events", Page::AccessLevel::kAuthenticatedCrossOrigin, Page::RequiredInput::kNothing,
         pages::kEventStreamContentType, nullptr},
    Page{"/token", Page::AccessLevel::kAuthenticatedCrossOrigin, Page::RequiredInput::kToken,
         pages::kJsonContentType, &pages::render_access_token},
};

// Returns the page at `path`, or null if there is none.
[[nodiscard]] inline const Page* find_page(std::string_view path) {
  const auto found = std::ranges::find(kPages, path, &Page::path);
  return found == kPages.end() ? nullptr : &*found;
}

namespace admin_detail {

// Returns a Host header without its port. An IPv6 address keeps its brackets.
inline std::string_view host_without_port(std::string_view header) {
  if (header.starts_with('[')) return header.substr(0, header.find(']') + 1);
  return header.substr(0, std::min(header.rfind(':'), header.size()));
}

// Returns whether a Host header names an IP address or one of `allowed_names`.
inline bool is_allowed_host_header(std::string_view header,
                                   const std::vector<std::string>& allowed_names) {
  const std::string_view host = host_without_port(header);
  const bool is_ip_address = host.starts_with('[') || config::detail::is_ipv4(host);
  return is_ip_address || std::ranges::any_of(allowed_names, [&](const std::string& name) {
           return equals_ignoring_case(host, name);
         });
}

// Returns whether `origin` names `host`. The scheme, such as "http://", is ignored.
inline bool is_same_origin(std::string_view origin, std::string_view host) {
  const std::size_t scheme_end = origin.find("://");
  return scheme_end != std::string_view::npos &&
         equals_ignoring_case(origin.substr(scheme_end + 3), host);
}

// Parses an origin such as "http://host:port". The port defaults to 80, or 443 for HTTPS.
inline std::optional<HostPort> parse_origin(std::string_view origin) {
  const std::size_t scheme_end = origin.find("://");
  if (scheme_end == std::string_view::npos) return std::nullopt;
  const std::string address(origin.substr(scheme_end + 3));
  if (auto host_and_port = split_host_port(address)) return host_and_port;
  return split_host_port(address + (origin.starts_with("https:") ? ":443" : ":80"));
}

// Returns whether `origin` names one of `member_http_addresses`, the HTTP addresses of all nodes.
// All loopback hosts count as equal.
inline bool is_member_origin(std::string_view origin,
                             const std::vector<std::string>& member_http_addresses) {
  const std::optional<HostPort> origin_address = parse_origin(origin);
  return origin_address &&
         std::ranges::any_of(member_http_addresses, [&](const std::string& member) {
           const std::optional<HostPort> address = split_host_port(member);
           return address && address->port == origin_address->port &&
                  (equals_ignoring_case(address->host, origin_address->host) ||
                   (is_loopback_host(address->host) && is_loopback_host(origin_address->host)));
         });
}

// Returns whether another site caused the request without CORS, for example with an <img> tag. Such
// a request has no Origin header, and the site can't read the response.
inline bool is_cross_site_without_cors(const HttpRequest& request) {
  return request.origin.empty() &&
         (request.sec_fetch_site == "cross-site" || request.sec_fetch_site == "same-site");
}

// Decodes "user:password" from a header such as "Basic dXNlcjpwYXNzd29yZA==" (RFC 7617). Returns an
// empty string for other headers.
inline std::string decode_basic_auth(std::string_view header) {
  constexpr std::string_view kScheme = "basic ";
  constexpr std::string_view kBase64Alphabet =
      "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
  if (!equals_ignoring_case(header.substr(0, kScheme.size()), kScheme)) return {};
  std::string credentials;
  std::uint32_t pending_bits = 0;
  int pending_bit_count = 0;
  for (const char c : header.substr(kScheme.size())) {
    const std::size_t digit_value = kBase64Alphabet.find(c);
    if (digit_value == std::string_view::npos) break;  // base64 padding
    pending_bits = pending_bits << 6 | static_cast<std::uint32_t>(digit_value);
    pending_bit_count += 6;
    if (pending_bit_count < 8) continue;
    pending_bit_count -= 8;
    credentials += static_cast<char>(pending_bits >> pending_bit_count & 0xff);
  }
  return credentials;
}

inline bool has_password_for(const HttpRequest& request, const Page* page,
                             const HttpAccessRules& access_rules) {
  const std::string credentials = decode_basic_auth(request.authorization);
  if (!access_rules.password.empty() &&
      constant_time_equals(credentials, "default:" + access_rules.password))
    return true;
  const std::size_t colon = credentials.find(':');
  return page != nullptr && page->access_level == Page::AccessLevel::kMetricsUsers &&
         colon != std::string::npos && access_rules.is_metrics_user &&
         access_rules.is_metrics_user(credentials.substr(0, colon), credentials.substr(colon + 1));
}

}  // namespace admin_detail

// Checks a request against the access rules. Returns the error response, or nullopt if the request
// is allowed.
//
// The Host header is checked to prevent DNS rebinding, an attack through a browser. This check is
// skipped in two cases:
// - The request has no Host header. Browsers always send one.
// - The request has the password. Browsers send a password only to the site where it was entered.
[[nodiscard]] inline std::optional<PageResponse> check_page_access(
    const HttpRequest& request, const Page* page, const HttpAccessRules& access_rules) {
  if (request.method != "GET") return PageResponse{405, "only GET is allowed\n"};
  const bool has_correct_password = admin_detail::has_password_for(request, page, access_rules);
  if (!has_correct_password && !request.host.empty() &&
      !admin_detail::is_allowed_host_header(request.host, access_rules.allowed_hosts)) {
    return PageResponse{403,
                        "the request names a host that is not known as this node: use its address, "
                        "or the host of node.advertise_addr or node.advertise_client_addr\n"};
  }
  const bool allows_member_origins =
      page != nullptr && page->access_level == Page::AccessLevel::kAuthenticatedCrossOrigin;
  const bool is_origin_allowed =
      request.origin.empty() || admin_detail::is_same_origin(request.origin, request.host) ||
      (allows_member_origins &&
       admin_detail::is_member_origin(request.origin, access_rules.member_http_addresses));
  if (!is_origin_allowed ||
      (allows_member_origins && admin_detail::is_cross_site_without_cors(request))) {
    return PageResponse{403, "pages of other web sites may not use this endpoint\n"};
  }
  if (page == nullptr) {
    std::string not_found_message = "there is no such page; there are:";
    for (const Page& known_page : kPages) not_found_message.append(" ").append(known_page.path);
    return PageResponse{404, not_found_message + "\n"};
  }
  if (page->access_level == Page::AccessLevel::kEveryone) return std::nullopt;
  if (access_rules.requires_client_certificate && !request.has_valid_client_certificate) {
    return PageResponse{403, "needs a client certificate signed by client.tls_ca_file\n"};
  }
  if (access_rules.password.empty() || has_correct_password) return std::nullopt;
  if (page->is_event_stream() && request.has_valid_token) return std::nullopt;
  return PageResponse{401,
                      "needs the user default and the password of client.requirepass; /metrics "
                      "also accepts ACL users who may run INFO\n"};
}

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_HTTP_PAGES_HPP
