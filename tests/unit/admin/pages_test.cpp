// Which requests the HTTP endpoint answers, and what its probes say.
#include "seshat/add_ons/http/pages.hpp"

#include <string>
#include <string_view>

#include "support/catch.hpp"

namespace seshat::admin_pages_test {
namespace {

// The status of the refusal; 0: the request may see the page.
unsigned refusal(const HttpRequest& request,
                 const HttpAccessRules& access = {{"localhost", "node1"}, ""}) {
  return check_page_access(request, find_page(request.path), access)
      .value_or(PageResponse{0, ""})
      .status;
}

PageResponse show(std::string_view path, const PageContext& view) {
  return find_page(path)->render(view);
}

}  // namespace

TEST_CASE("only GET of a page that exists is answered", "[admin]") {
  CHECK(refusal({.method = "GET", .path = "/live"}) == 0);
  CHECK(refusal({.method = "POST", .path = "/live"}) == 405);
  CHECK(refusal({.method = "GET", .path = "/x"}) == 404);
  CHECK(refusal({.method = "GET", .path = "/live/"}) == 404);
}

TEST_CASE("a request must name an address or a host name of the node", "[admin]") {
  for (const char* host :
       {"127.0.0.1:9090", "10.1.2.3", "[::1]:9090", "localhost:9090", "NODE1:80"}) {
    INFO(host);
    CHECK(refusal({.method = "GET", .path = "/metrics", .host = host}) == 0);
  }
  for (const char* host :
       {"evil.example:9090", "node1.evil.example", "127.0.0.1.evil.example", "x"}) {
    INFO(host);
    CHECK(refusal({.method = "GET", .path = "/metrics", .host = host}) == 403);
  }
}

TEST_CASE("pages of other web sites are refused", "[admin]") {
  const auto from = [](const char* origin) {
    return refusal(
        {.method = "GET", .path = "/metrics", .host = "localhost:9090", .origin = origin});
  };
  CHECK(from("http://localhost:9090") == 0);
  CHECK(from("http://localhost:9091") == 403);
  CHECK(from("http://evil.example") == 403);
  CHECK(from("null") == 403);
}

TEST_CASE("pages of other members may only read events", "[admin]") {
  const HttpAccessRules access{
      {"localhost"}, "", false, {"kv-2:9090", "kv-3:80", "127.0.0.1:9091"}};
  const auto from = [&](const char* origin, const char* path = "/events") {
    return refusal({.method = "GET", .path = path, .host = "localhost:9090", .origin = origin},
                   access);
  };
  for (const char* origin : {"http://kv-2:9090", "https://KV-2:9090", "http://kv-3",
                             "http://localhost:9091", "http://[::1]:9091"}) {
    INFO(origin);
    CHECK(from(origin) == 0);
    CHECK(from(origin, "/token") == 0);
    CHECK(from(origin, "/metrics") == 403);
    CHECK(from(origin, "/") == 403);
  }
  for (const char* origin :
       {"http://kv-2:9091", "http://kv-2", "https://kv-3", "http://kv-2.evil:9090",
        "http://10.0.0.1:9091", "null", "kv-2:9090"}) {
    INFO(origin);
    CHECK(from(origin) == 403);
  }
}

// Such a request has no Origin: it comes from an <img>, for example.
TEST_CASE("other web sites can't open streams that they can't read", "[admin]") {
  const auto stream = [](const char* sec_fetch_site) {
    return refusal({.method = "GET",
                    .path = "/events",
                    .host = "localhost",
                    .sec_fetch_site = sec_fetch_site});
  };
  CHECK(stream("") == 0);
  CHECK(stream("none") == 0);
  CHECK(stream("same-origin") == 0);
  CHECK(stream("same-site") == 403);
  CHECK(stream("cross-site") == 403);
}

TEST_CASE("with a password, metrics need it and probes do not", "[admin]") {
  const HttpAccessRules access{{"localhost"}, "s3cret"};
  const auto metrics = [&](const char* authorization, const char* host = "localhost") {
    return refusal({"GET", "/metrics", host, "", authorization}, access);
  };
  CHECK(refusal({.method = "GET", .path = "/ready", .host = "localhost"}, access) == 0);
  CHECK(metrics("") == 401);
  CHECK(metrics("Basic ZGVmYXVsdDpzM2NyZXQ=") == 0);                 // default:s3cret
  CHECK(metrics("basic ZGVmYXVsdDpzM2NyZXQ=", "any.example") == 0);  // no browser sends it there
  CHECK(metrics("Basic ZGVmYXVsdDpzM2NyZXR0") == 401);               // default:s3crett
  CHECK(metrics("Basic Ym9iOnMzY3JldA==") == 401);                   // bob:s3cret
  CHECK(metrics("Bearer ZGVmYXVsdDpzM2NyZXQ=") == 401);
  CHECK(metrics("Basic") == 401);
}

TEST_CASE("with HTTPS, metrics may need a client certificate", "[admin]") {
  const HttpAccessRules access{{"localhost"}, "", true};
  HttpRequest request{.method = "GET", .path = "/metrics", .host = "localhost"};
  CHECK(refusal(request, access) == 403);
  request.has_valid_client_certificate = true;
  CHECK(refusal(request, access) == 0);
  CHECK(refusal({.method = "GET", .path = "/live", .host = "localhost"}, access) == 0);
}

TEST_CASE("/live fails only while the event loop hangs", "[admin]") {
  CHECK(show("/live", {.event_loop_inactive_ms = 1000}).status == 200);
  CHECK(show("/live", {.has_event_loop_started = false, .event_loop_inactive_ms = 3'600'000})
            .status == 200);
  const PageResponse hangs = show("/live", {.event_loop_inactive_ms = 12'000});
  CHECK(hangs.status == 503);
  CHECK(hangs.body == "the event loop of this node has not run for 12 s\n");
}

TEST_CASE("/health says why no majority is reachable", "[admin]") {
  ServerMetrics metrics;
  CHECK(show("/health", {.metrics = &metrics}).status == 200);
  metrics.node.no_majority_reason = "no answer from nodes 2, 3";
  CHECK(show("/health", {.metrics = &metrics}).status == 503);
  CHECK(show("/health", {.metrics = &metrics}).body == "no answer from nodes 2, 3\n");
  CHECK(show("/health", {}).status == 503);
}

TEST_CASE("/ready says how many entries a node is behind", "[admin]") {
  ServerMetrics metrics;
  metrics.node.unapplied_entry_count = 12;
  metrics.node.apply_lag_ms = 999;
  CHECK(show("/ready", {.metrics = &metrics}).status == 200);
  CHECK(show("/ready", {.metrics = &metrics}).body == "ready, 12 entries behind\n");
  metrics.node.apply_lag_ms = 1000;
  CHECK(show("/ready", {.metrics = &metrics}).status == 503);
  CHECK(show("/ready", {.metrics = &metrics}).body ==
        "this node is catching up: 12 entries behind\n");
  metrics.node.not_serving_reason = "group 1 has no leader";
  CHECK(show("/ready", {.metrics = &metrics}).body == "group 1 has no leader\n");
  metrics.is_stopping = true;
  CHECK(show("/ready", {.metrics = &metrics}).body == "this node is stopping\n");
}

}  // namespace seshat::admin_pages_test
