// The HTTP endpoint with real sockets, and a test in the place of the event loop.
#include "seshat/add_ons/http/http_server.hpp"

#ifdef SESHAT_WITH_HTTP
#include <arpa/inet.h>
#include <netinet/in.h>
#include <poll.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <unistd.h>

#include <atomic>
#include <chrono>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/base/process.hpp"
#include "support/catch.hpp"
#include "support/eventually.hpp"

namespace seshat::http_server_test {
namespace {

using namespace std::chrono_literals;
using tests::eventually;
using Clock = std::chrono::steady_clock;

sockaddr_in local(const char* host, std::uint16_t port) {
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_port = htons(port);
  REQUIRE(inet_pton(AF_INET, host, &address.sin_addr) == 1);
  return address;
}

// A connection to the endpoint. `from`: an address of this machine.
class Browser {
 public:
  explicit Browser(std::uint16_t port, const char* from = "127.0.0.1")
      : socket_(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0)) {
    const timeval patience{20, 0};
    ::setsockopt(socket_, SOL_SOCKET, SO_RCVTIMEO, &patience, sizeof(patience));
    const sockaddr_in here = local(from, 0);
    const sockaddr_in there = local("127.0.0.1", port);
    REQUIRE(::bind(socket_, reinterpret_cast<const sockaddr*>(&here), sizeof(here)) == 0);
    REQUIRE(::connect(socket_, reinterpret_cast<const sockaddr*>(&there), sizeof(there)) == 0);
  }
  Browser(Browser&& other) noexcept : socket_(std::exchange(other.socket_, -1)) {}
  Browser& operator=(Browser&&) = delete;
  ~Browser() {
    if (socket_ >= 0) ::close(socket_);
  }

  // Returns false if the endpoint has closed the connection.
  bool send(std::string_view bytes) const {
    return ::send(socket_, bytes.data(), bytes.size(), MSG_NOSIGNAL) ==
           static_cast<ssize_t>(bytes.size());
  }
  // Call it only while no answer is expected.
  [[nodiscard]] bool is_disconnected_within(std::chrono::milliseconds time) const {
    pollfd file{socket_, POLLIN, 0};  // the end of the stream counts as input
    return ::poll(&file, 1, static_cast<int>(time.count())) != 0;
  }
  // Everything until the endpoint closes the connection.
  [[nodiscard]] std::string receive() const {
    std::string all;
    char buffer[4096];
    while (true) {
      const ssize_t size = ::recv(socket_, buffer, sizeof(buffer), 0);
      if (size <= 0) return all;
      all.append(buffer, static_cast<std::size_t>(size));
    }
  }
  [[nodiscard]] std::string get(std::string_view path, std::string_view headers = "") const {
    ask(path, headers);
    return receive();
  }
  // `headers`: each with its line break.
  void ask(std::string_view path, std::string_view headers = "") const {
    send("GET " + std::string(path) + " HTTP/1.1\r\nHost: localhost\r\n" + std::string(headers) +
         "\r\n");
  }
  // Everything up to and including `end`, which has to come.
  [[nodiscard]] std::string receive_until(std::string_view end) const {
    std::string all;
    char byte = 0;
    while (!all.ends_with(end) && ::recv(socket_, &byte, 1, 0) == 1) all += byte;
    INFO(all);
    REQUIRE(all.ends_with(end));
    return all;
  }

 private:
  int socket_;
};

// An endpoint whose event loop is this test.
class Endpoint {
 public:
  enum class Loop : std::uint8_t { kAnswers, kHangs };

  explicit Endpoint(Loop loop = Loop::kAnswers,
                    std::chrono::milliseconds max_connection_lifetime = 20s) {
    const int listener = ::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    sockaddr_in address = local("127.0.0.1", 0);
    socklen_t size = sizeof(address);
    REQUIRE(::bind(listener, reinterpret_cast<const sockaddr*>(&address), size) == 0);
    REQUIRE(::listen(listener, 1024) == 0);
    REQUIRE(::getsockname(listener, reinterpret_cast<sockaddr*>(&address), &size) == 0);
    port_ = ntohs(address.sin_port);
    HttpEndpoint::Options options;
    options.listener_fd = listener;
    options.access_rules.allowed_hosts = {"localhost"};
    options.max_connection_lifetime = max_connection_lifetime;
    options.request_metrics = [this, loop] {
      ++requests_;
      if (loop == Loop::kAnswers) server_->publish_metrics(std::make_shared<ServerMetrics>());
    };
    options.set_events_enabled = [this](bool listens) { is_listening_ = listens; };
    server_ = std::make_unique<HttpServer>(std::move(options));
    server_->record_loop_activity(BootClock().now_ms());
    REQUIRE(server_->start());
  }

  [[nodiscard]] Browser connect(const char* from = "127.0.0.1") const {
    return Browser(port_, from);
  }
  [[nodiscard]] HttpServer& server() { return *server_; }
  [[nodiscard]] int requests() const { return requests_; }
  // Whether the event loop should write events.
  [[nodiscard]] bool is_listening() const { return is_listening_; }

 private:
  std::uint16_t port_ = 0;
  std::atomic<int> requests_{0};  // for metrics, to the event loop
  std::atomic<bool> is_listening_{false};
  std::unique_ptr<HttpServer> server_;
};

}  // namespace

TEST_CASE("the endpoint answers with a page and closes the connection", "[admin]") {
  Endpoint endpoint;
  const std::string live = endpoint.connect().get("/live");
  CHECK_THAT(live, StartsWith("HTTP/1.1 200 OK\r\n") && EndsWith("\r\n\r\nalive\n"));
  CHECK(endpoint.requests() == 0);  // /live asks nobody
  const std::string metrics = endpoint.connect().get("/metrics");
  CHECK_THAT(metrics, ContainsSubstring("Content-Type: text/plain; version=0.0.4; charset=utf-8") &&
                          ContainsSubstring("\nseshat_build_info{version="));
  CHECK(endpoint.requests() == 1);
}

TEST_CASE("clients that ask often share the metrics", "[admin]") {
  Endpoint endpoint;
  const Clock::time_point began = Clock::now();
  for (int i = 0; i < 100; ++i) {
    REQUIRE_THAT(endpoint.connect().get("/health"), StartsWith("HTTP/1.1 200 OK\r\n"));
  }
  const auto took = std::chrono::duration_cast<std::chrono::milliseconds>(Clock::now() - began);
  const auto most = 1 + took.count() / static_cast<long>(HttpEndpoint::kMaxMetricsAgeMs);
  CHECK(endpoint.requests() <= most);
}

TEST_CASE("while the event loop hangs, probes get an answer within a second", "[admin][waits]") {
  Endpoint endpoint(Endpoint::Loop::kHangs);
  const Clock::time_point began = Clock::now();
  const Browser health = endpoint.connect();
  REQUIRE(health.send("GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n"));
  CHECK_THAT(endpoint.connect().get("/live"), StartsWith("HTTP/1.1 200 OK\r\n"));
  CHECK_THAT(health.receive(), StartsWith("HTTP/1.1 503 ") &&
                                   EndsWith("the event loop of this node does not answer\n"));
  CHECK(Clock::now() - began < 5s);  // kMetricsTimeoutMs, with time for a busy machine
  CHECK_THAT(endpoint.connect().get("/metrics"), StartsWith("HTTP/1.1 503 "));
  CHECK(endpoint.requests() == 1);  // the event loop has not answered the first request yet
  endpoint.server().record_loop_activity(BootClock().now_ms() - 11'000);
  CHECK_THAT(endpoint.connect().get("/live"),
             StartsWith("HTTP/1.1 503 ") && ContainsSubstring("has not run for 11 s"));
}

TEST_CASE("a request with a large header is refused", "[admin]") {
  Endpoint endpoint;
  const Browser browser = endpoint.connect();
  browser.send("GET /live HTTP/1.1\r\nHost: localhost\r\nCookie: " + std::string(100'000, 'x'));
  const std::string answer = browser.receive();
  CHECK((answer.empty() || answer.starts_with("HTTP/1.1 4")));  // the connection may be reset first
  CHECK_THAT(endpoint.connect().get("/live"), StartsWith("HTTP/1.1 200 OK\r\n"));
}

TEST_CASE("other methods, hosts and origins are refused", "[admin]") {
  Endpoint endpoint;
  const auto ask = [&](std::string_view request) {
    const Browser browser = endpoint.connect();
    browser.send(request);
    return browser.receive();
  };
  CHECK_THAT(ask("POST /live HTTP/1.1\r\nHost: localhost\r\nContent-Length: 3\r\n\r\nabc"),
             StartsWith("HTTP/1.1 405 ") && ContainsSubstring("\r\nAllow: GET\r\n"));
  CHECK_THAT(ask("GET /metrics HTTP/1.1\r\nHost: evil.example\r\n\r\n"),
             StartsWith("HTTP/1.1 403 "));
  CHECK_THAT(ask("GET /metrics HTTP/1.1\r\nHost: localhost\r\nOrigin: http://evil.example\r\n\r\n"),
             StartsWith("HTTP/1.1 403 "));
  endpoint.server().set_password("s3cret");
  CHECK_THAT(ask("GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n"),
             StartsWith("HTTP/1.1 401 ") && ContainsSubstring("\r\nWWW-Authenticate: Basic "));
}

// The time from accept to close is limited, not only the time between two bytes.
TEST_CASE("slow clients are disconnected and do not keep others away", "[admin][waits]") {
  Endpoint endpoint(Endpoint::Loop::kAnswers, 1s);
  std::vector<Browser> idle;
  for (int i = 0; i < 150; ++i) idle.push_back(endpoint.connect());
  CHECK_THAT(endpoint.connect("127.0.0.2").get("/live"), StartsWith("HTTP/1.1 200 OK\r\n"));
  const Clock::time_point began = Clock::now();
  const Browser slow = endpoint.connect("127.0.0.3");
  REQUIRE(slow.send("GET /live HTTP/1.1\r\n"));
  while (!slow.is_disconnected_within(50ms) && Clock::now() - began < 30s) slow.send("X: y\r\n");
  CHECK(Clock::now() - began > 900ms);
  CHECK(Clock::now() - began < 10s);
  for (const Browser& browser : idle) CHECK(browser.receive().empty());
  CHECK_THAT(endpoint.connect().get("/live"), StartsWith("HTTP/1.1 200 OK\r\n"));
}

TEST_CASE("probes get through while more slow clients connect than fit", "[admin]") {
  const Endpoint endpoint(Endpoint::Loop::kAnswers, 1h);
  const Browser early = endpoint.connect("127.0.0.9");
  std::vector<Browser> slow;
  for (int i = 0; i < 300; ++i) {
    slow.push_back(endpoint.connect(i % 2 == 0 ? "127.0.0.2" : "127.0.0.3"));
    slow.back().send("GET / HTTP/1.1\r\nX: ");
  }
  CHECK_THAT(endpoint.connect("127.0.0.2").get("/live"), StartsWith("HTTP/1.1 200 OK\r\n"));
  CHECK_THAT(early.get("/live"), StartsWith("HTTP/1.1 200 OK\r\n"));
  CHECK(slow.front().is_disconnected_within(20s));
}

TEST_CASE("another password ends the streams", "[admin]") {
  Endpoint endpoint;
  const Browser browser = endpoint.connect();
  browser.ask("/events");
  (void)browser.receive_until("retry: 1000\n\n");
  endpoint.server().set_password("s3cret");
  CHECK(eventually([&] { return !browser.send(" "); }));
}

TEST_CASE("a stream continues until the browser leaves", "[admin][waits]") {
  Endpoint endpoint(Endpoint::Loop::kAnswers, 1s);
  EventFeed& events = endpoint.server().event_feed();
  {
    const Browser browser = endpoint.connect();
    browser.ask("/events");
    CHECK_THAT(browser.receive_until("retry: 1000\n\n"),
               StartsWith("HTTP/1.1 200 OK\r\n") &&
                   ContainsSubstring("\r\nContent-Type: text/event-stream\r\n"));
    CHECK(endpoint.is_listening());
    const Clock::time_point began = Clock::now();
    while (Clock::now() - began < 1500ms) {  // longer than other connections may take
      events.write("{}");
      (void)browser.receive_until("data: {}\n\n");
    }
  }
  CHECK(eventually([&] {  // the endpoint notices that the browser left when it writes to it
    events.write("{}");
    return !endpoint.is_listening();
  }));
}

TEST_CASE("a hundred streams that nobody reads cost little, and probes are answered",
          "[admin][waits]") {
  Endpoint endpoint;
  std::vector<Browser> idle;
  for (std::size_t i = 0; i < EventStreams::kMaxStreams; ++i) {
    idle.push_back(endpoint.connect());
    idle.back().ask("/events");
    (void)idle.back().receive_until("retry: 1000\n\n");
  }
  CHECK_THAT(endpoint.connect().get("/events"),
             StartsWith("HTTP/1.1 503 ") && EndsWith("too many event streams are open\n"));
  const std::uint64_t before_bytes = process_memory_usage().anonymous_bytes;
  const std::string line(1000, 'x');
  for (int i = 0; i < 100'000; ++i) endpoint.server().event_feed().write(line);  // 100 MB for each
  CHECK_THAT(endpoint.connect().get("/live"), StartsWith("HTTP/1.1 200 OK\r\n"));
  CHECK_THAT(endpoint.connect().get("/health"), StartsWith("HTTP/1.1 200 OK\r\n"));
  CHECK(process_memory_usage().anonymous_bytes < before_bytes + 50'000'000);
  idle.pop_back();
  CHECK(eventually([&] {  // the endpoint notices it when it writes to the stream
    endpoint.server().event_feed().write(line);
    const Browser next = endpoint.connect();
    next.ask("/events");
    return next.receive_until("\r\n").starts_with("HTTP/1.1 200 OK");
  }));
}

TEST_CASE("with a password, a token opens a stream, and nothing else", "[admin]") {
  Endpoint endpoint;
  endpoint.server().set_password("s3cret");
  CHECK_THAT(endpoint.connect().get("/token"), StartsWith("HTTP/1.1 401 "));
  CHECK_THAT(endpoint.connect().get("/events?token=1.2"), StartsWith("HTTP/1.1 401 "));
  const std::string answer = endpoint.connect().get(
      "/token", "Authorization: Basic ZGVmYXVsdDpzM2NyZXQ=\r\n");  // default:s3cret
  const std::string begin = "{\"token\":\"";
  const std::size_t at = answer.find(begin) + begin.size();
  const std::string token = answer.substr(at, answer.find('"', at) - at);
  INFO(answer);
  const Browser browser = endpoint.connect();
  browser.ask("/events?token=" + token);
  (void)browser.receive_until("retry: 1000\n\n");
  CHECK_THAT(endpoint.connect().get("/metrics?token=" + token), StartsWith("HTTP/1.1 401 "));
}

TEST_CASE("pages of other members may read events, and those of other sites may not", "[admin]") {
  Endpoint endpoint;
  endpoint.server().set_member_http_addresses({"kv-2:9090"});
  const Browser browser = endpoint.connect();
  browser.ask("/events", "Origin: http://kv-2:9090\r\nSec-Fetch-Site: cross-site\r\n");
  CHECK_THAT(browser.receive_until("retry: 1000\n\n"),
             StartsWith("HTTP/1.1 200 OK\r\n") &&
                 ContainsSubstring("\r\nAccess-Control-Allow-Origin: http://kv-2:9090\r\n"));
  const std::string refused = endpoint.connect().get("/events", "Origin: http://evil:9090\r\n");
  CHECK_THAT(refused, StartsWith("HTTP/1.1 403 "));
  CHECK(refused.find("Access-Control") == std::string::npos);
}

}  // namespace seshat::http_server_test
#endif
