// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/http/http_server.hpp - serves the pages of add_ons/http/pages.hpp with libmicrohttpd.
//
//   accept ──> read the request ──> refuse, or show the page ──> send ──> close
//                                        │         ^
//                                        v         │ publish_metrics(), or kMetricsTimeoutMs
//                                   wait for metrics
//
// Bounds:  a client is disconnected if it stays too long or sends an oversized request.
//          Near the connection limit, a new connection evicts an older one, so that health probes
//          always get through (base/unauthenticated.hpp). Event streams are never evicted, but may
//          use only half of the limit.
// Threads: the server's own thread makes all calls to libmicrohttpd. The functions of HttpEndpoint
//          only store values and wake that thread.
// Needs:   add_ons/http/endpoint.hpp, base/clock.hpp; libmicrohttpd 0.9.73 or newer, with GnuTLS.
#ifndef SESHAT_ADD_ONS_HTTP_HTTP_SERVER_HPP
#define SESHAT_ADD_ONS_HTTP_HTTP_SERVER_HPP

#include "seshat/add_ons/http/endpoint.hpp"

#ifdef SESHAT_WITH_HTTP
#include <gnutls/gnutls.h>
#include <microhttpd.h>
#include <netinet/in.h>
#include <sys/socket.h>
#include <unistd.h>
#include <seshat/add_ons/http/page.hpp>

#if __has_include(<sys/eventfd.h>)
#include <poll.h>
#include <sys/eventfd.h>
#endif

#include <algorithm>
#include <array>
#include <atomic>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <list>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/add_ons/http/browser_access.hpp"
#include "seshat/add_ons/http/event_feed.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/base/unauthenticated.hpp"
#endif

namespace seshat {

#ifdef SESHAT_WITH_HTTP

// The open event streams: one for each browser that reads GET /events.
//
//   open() ──> MHD_Response ── on_stream_read() ──> browser
//                                │ ^
//           nothing left to send │ │ deliver_events(): new events, or a keepalive
//                                v │
//                             suspended
//
// The events are server-sent events
// (https://html.spec.whatwg.org/multipage/server-sent-events.html). A browser that reads nothing
// for kStallTimeout is disconnected. Until then, its stream stays open but may miss events
// (add_ons/http/event_feed.hpp).
class EventStreams {
 public:
  using Clock = std::chrono::steady_clock;
  static constexpr std::size_t kMaxStreams = 100;

  // `set_events_enabled` starts (true) or stops (false) the flow of events into feed().
  explicit EventStreams(std::function<void(bool)> set_events_enabled)
      : set_events_enabled_(std::move(set_events_enabled)) {}
  EventStreams(const EventStreams&) = delete;
  EventStreams& operator=(const EventStreams&) = delete;

  [[nodiscard]] EventFeed& feed() { return feed_; }

  [[nodiscard]] std::size_t count() const { return streams_.size(); }

  // Opens an event stream. Returns its HTTP response, or null if libmicrohttpd is out of memory.
  // Whenever the browser reads, the stream postpones `deadline`, the time at which the connection
  // is closed. So the reference must stay valid for as long as the connection is open.
  [[nodiscard]] MHD_Response* open(MHD_Connection* connection, MHD_socket socket,
                                   Clock::time_point& deadline) {
    if (!std::exchange(are_events_enabled_, true)) {
      feed_.clear();
      last_event_or_keepalive_at_ = Clock::now();
      set_events_enabled_(true);
    }
    (void)::setsockopt(socket, SOL_SOCKET, SO_SNDBUF, &kSendBufferBytes, sizeof(kSendBufferBytes));
    Stream& stream =
        streams_.emplace_back(Stream{*this, connection, deadline, feed_.make_cursor()});
    MHD_Response* response = MHD_create_response_from_callback(
        MHD_SIZE_UNKNOWN, kStreamChunkBytes, &EventStreams::on_stream_read, &stream,
        &EventStreams::on_stream_closed);
    if (response == nullptr) streams_.pop_back();
    return response;
  }

  // Delivers new events to the streams. Call it no later than next_delivery_time().
  void deliver_events() {
    const Clock::time_point now = Clock::now();
    if (!are_events_enabled_ || now < last_delivery_at_ + kDeliveryInterval) return;
    last_delivery_at_ = now;
    if (streams_.empty() && now > last_stream_closed_at_ + kDisableEventsDelay) {
      are_events_enabled_ = false;
      return set_events_enabled_(false);
    }
    if (feed_.collect_new_events()) {
      last_event_or_keepalive_at_ = now;
    } else if (now > last_event_or_keepalive_at_ + kKeepaliveInterval) {
      last_event_or_keepalive_at_ = now;
      feed_.add_keepalive();
    } else {
      return;
    }
    resume_suspended_streams();
  }

  [[nodiscard]] std::optional<Clock::time_point> next_delivery_time() const {
    if (!are_events_enabled_) return std::nullopt;
    return last_delivery_at_ + kDeliveryInterval;
  }

  // Sets the deadline of every stream to now, so that the server disconnects them.
  void expire_all_streams() {
    resume_suspended_streams();
    for (Stream& stream : streams_) stream.deadline = Clock::now();
  }

  // Resumes all suspended connections. libmicrohttpd requires this before its daemon stops.
  void resume_suspended_streams() {
    for (Stream& stream : streams_) {
      if (std::exchange(stream.is_suspended, false)) MHD_resume_connection(stream.connection);
    }
  }

 private:
  // How often new events are sent to browsers. Batching them saves CPU when many are connected.
  static constexpr std::chrono::milliseconds kDeliveryInterval{100};
  // How long events stay enabled after the last stream has closed. This avoids disabling and
  // enabling them whenever a browser reconnects.
  static constexpr std::chrono::milliseconds kDisableEventsDelay{2000};
  static constexpr std::chrono::milliseconds kKeepaliveInterval{10'000};
  // A client that reads nothing from its event stream for this long is disconnected.
  static constexpr std::chrono::milliseconds kStallTimeout{60'000};
  // How many bytes of an event stream libmicrohttpd requests at a time.
  static constexpr std::size_t kStreamChunkBytes = 8 * 1024;
  // Size of the kernel's send buffer for one stream. By default, the buffer can grow to several MB.
  static constexpr int kSendBufferBytes = 64 * 1024;

  // One HTTP client's stream of server-sent events.
  struct Stream {
    EventStreams& owner;
    MHD_Connection* connection;
    Clock::time_point& deadline;
    EventFeed::Cursor cursor;
    bool has_sent_reconnect_delay = false;
    bool is_suspended = false;
  };

  // Copies the next bytes of a stream to `out`, or suspends the connection if there are none.
  // libmicrohttpd calls this when it can send more.
  static ssize_t on_stream_read(void* opaque_stream, std::uint64_t /*position*/, char* out,
                                std::size_t size) {
    // Browsers reconnect after 1 s.
    constexpr std::string_view kReconnectDelayField = "retry: 1000\n\n";
    auto& event_stream = *static_cast<Stream*>(opaque_stream);
    event_stream.deadline = Clock::now() + kStallTimeout;
    if (!std::exchange(event_stream.has_sent_reconnect_delay, true)) {
      return static_cast<ssize_t>(kReconnectDelayField.copy(out, size));
    }
    const std::size_t bytes_read =
        event_stream.owner.feed_.read(event_stream.cursor, std::span(out, size));
    if (bytes_read == 0) {
      event_stream.is_suspended = true;
      MHD_suspend_connection(event_stream.connection);
    }
    return static_cast<ssize_t>(bytes_read);
  }

  // Destroys `stream`. libmicrohttpd calls this function when it frees the stream's response.
  static void on_stream_closed(void* opaque_stream) {
    EventStreams& owner = static_cast<Stream*>(opaque_stream)->owner;
    owner.streams_.remove_if([&](const Stream& candidate) { return &candidate == opaque_stream; });
    owner.last_stream_closed_at_ = Clock::now();
  }

  const std::function<void(bool)> set_events_enabled_;
  EventFeed feed_;
  std::list<Stream> streams_;
  bool are_events_enabled_ = false;
  Clock::time_point last_delivery_at_;
  Clock::time_point last_event_or_keepalive_at_;
  Clock::time_point last_stream_closed_at_;
};

// Serves the admin pages (add_ons/http/pages.hpp) over HTTP, using libmicrohttpd.
class HttpServer final : public HttpEndpoint {
 public:
  explicit HttpServer(Options options)
      : listener_fd_(options.listener_fd),
        request_metrics_(std::move(options.request_metrics)),
        max_connection_lifetime_(options.max_connection_lifetime),
        max_connections_(options.max_connections),
        access_rules_(std::move(options.access_rules)),
        https_credentials_(std::move(options.https_credentials)),
        streams_(std::move(options.set_events_enabled)) {
    access_rules_.requires_client_certificate = !https_credentials_.ca_certificate.empty();
  }

  ~HttpServer() override {
    is_stopping_ = true;
    wake();
    if (thread_.joinable()) thread_.join();
    for (const Client* client : clients_awaiting_metrics_)
      MHD_resume_connection(client->connection);
    streams_.resume_suspended_streams();
    if (daemon_ != nullptr) MHD_stop_daemon(daemon_);
    if (wake_fd_ >= 0) ::close(wake_fd_);
  }

  HttpServer(const HttpServer&) = delete;
  HttpServer& operator=(const HttpServer&) = delete;

  [[nodiscard]] Result<void> start() {
    if (Result<void> start_result = start_daemon(); !start_result) {
      ::close(listener_fd_);
      return start_result;
    }
#if __has_include(<sys/eventfd.h>)
    wake_fd_ = ::eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
#endif
    thread_ = std::thread([this] { run(); });
    return {};
  }

  // ---- Any thread

  void publish_metrics(std::shared_ptr<const ServerMetrics> metrics) override {
    PublishedMetrics published_metrics{std::move(metrics), Clock::now()};
    {
      const std::lock_guard lock(mutex_);
      std::swap(incoming_metrics_, published_metrics);
    }
    wake();
  }

  void record_loop_activity(std::uint64_t now_ms) override {
    last_loop_activity_at_ms_.store(now_ms, std::memory_order_relaxed);
  }

  void set_password(std::string password) override {
    const std::lock_guard lock(mutex_);
    if (!password.empty() && password != access_rules_.password) has_password_changed_ = true;
    access_rules_.password = std::move(password);
    wake();
  }

  void set_metrics_users(PasswordCheck is_metrics_user) override {
    const std::lock_guard lock(mutex_);
    access_rules_.is_metrics_user = std::move(is_metrics_user);
  }

  void set_member_http_addresses(std::vector<std::string> addresses) override {
    const std::lock_guard lock(mutex_);
    access_rules_.member_http_addresses = std::move(addresses);
  }

  void set_https_credentials(HttpsCredentials https_credentials) override {
    {
      const std::lock_guard lock(mutex_);
      pending_https_credentials_ = std::move(https_credentials);
    }
    wake();
  }

  [[nodiscard]] EventFeed& event_feed() override { return streams_.feed(); }

 private:
  using Clock = std::chrono::steady_clock;

  static constexpr std::size_t kMaxRequestBytes = 16 * 1024;

  // The state of one HTTP connection.
  struct Client {
    UnauthenticatedConnections::Id id;
    MHD_Connection* connection;
    MHD_socket socket;
    Clock::time_point deadline;  // when the server will disconnect the client
    std::optional<Clock::time_point> metrics_wait_started_at = {};
  };
  struct ResponseDeleter {
    void operator()(MHD_Response* response) const { MHD_destroy_response(response); }
  };
  struct PreparedResponse {
    unsigned status = 0;
    std::unique_ptr<MHD_Response, ResponseDeleter> response;
  };
  // The metrics that the event loop has published, and the time of publication.
  struct PublishedMetrics {
    std::shared_ptr<const ServerMetrics> metrics;
    Clock::time_point published_at;
  };

  // ---- The server's thread

  [[nodiscard]] Result<void> start_daemon() {
    const bool has_epoll = MHD_is_feature_supported(MHD_FEATURE_EPOLL) == MHD_YES;
    const bool has_tls = !https_credentials_.certificate.empty();
    unsigned flags = MHD_ALLOW_SUSPEND_RESUME;
    if (has_epoll) flags |= MHD_USE_EPOLL;
    if (has_tls) flags |= MHD_USE_TLS;
    std::vector<MHD_OptionItem> tls_options;
    const auto add_tls_option = [&](MHD_OPTION option, std::string& pem) {
      if (!pem.empty()) tls_options.push_back({option, 0, pem.data()});
    };
    add_tls_option(MHD_OPTION_HTTPS_MEM_CERT, https_credentials_.certificate);
    add_tls_option(MHD_OPTION_HTTPS_MEM_KEY, https_credentials_.private_key);
    add_tls_option(MHD_OPTION_HTTPS_MEM_TRUST, https_credentials_.ca_certificate);
    tls_options.push_back({MHD_OPTION_END, 0, nullptr});
    daemon_ = MHD_start_daemon(flags, 0, nullptr, nullptr, &HttpServer::on_request, this,  //
                               MHD_OPTION_LISTEN_SOCKET, listener_fd_,                     //
                               MHD_OPTION_NOTIFY_CONNECTION, &HttpServer::on_connection_event, this,
                               MHD_OPTION_CONNECTION_LIMIT, static_cast<unsigned>(max_connections_),
                               MHD_OPTION_CONNECTION_MEMORY_LIMIT, kMaxRequestBytes,
                               MHD_OPTION_ARRAY, tls_options.data(), MHD_OPTION_END);
    if (daemon_ != nullptr) return {};
    return Error{has_tls ? "libmicrohttpd could not start with the files of client.tls_*"
                         : "libmicrohttpd could not start; are there enough file descriptors "
                           "(ulimit -n)?"};
  }

  // Restarts libmicrohttpd if set_https_credentials() has supplied new TLS files. The files are
  // already validated. If the restart fails anyway, the endpoint stops.
  void apply_pending_https_credentials() {
    {
      const std::lock_guard lock(mutex_);
      if (!pending_https_credentials_) return;
      https_credentials_ = *std::exchange(pending_https_credentials_, std::nullopt);
      access_rules_.requires_client_certificate = !https_credentials_.ca_certificate.empty();
    }
    for (const Client* client : clients_awaiting_metrics_)
      MHD_resume_connection(client->connection);
    clients_awaiting_metrics_.clear();
    streams_.resume_suspended_streams();
    listener_fd_ = MHD_quiesce_daemon(daemon_);
    MHD_stop_daemon(daemon_);
    if (start_daemon()) return;
    ::close(listener_fd_);
    is_stopping_ = true;
  }

  void run() {
    name_this_thread("seshat-http");
    while (!is_stopping_) {
      const bool has_waited = try_wait_for_activity();
      apply_pending_https_credentials();
      if (is_stopping_) return;
      update_latest_metrics();
      resume_waiting_clients();
      if (has_password_changed_.exchange(false)) close_event_streams();
      streams_.deliver_events();
      // Run libmicrohttpd after resuming connections, so that it serves them at once.
      const unsigned wait_ms = has_waited ? 0 : std::min(max_wait_ms(), 20U);
      (void)MHD_run_wait(daemon_, static_cast<std::int32_t>(wait_ms));
      disconnect_overdue_clients();
      evict_excess_clients();
    }
  }

  // Waits for socket activity, wake() or a deadline. Returns false at once if epoll is not
  // available. The caller must then wait inside libmicrohttpd, where wake() can't interrupt the
  // wait.
  [[nodiscard]] bool try_wait_for_activity() {
#if __has_include(<sys/eventfd.h>)
    const MHD_DaemonInfo* epoll_info = MHD_get_daemon_info(daemon_, MHD_DAEMON_INFO_EPOLL_FD);
    if (epoll_info == nullptr || epoll_info->epoll_fd < 0 || wake_fd_ < 0) return false;
    std::array<pollfd, 2> poll_fds = {pollfd{epoll_info->epoll_fd, POLLIN, 0},
                                      pollfd{wake_fd_, POLLIN, 0}};
    (void)::poll(poll_fds.data(), poll_fds.size(), static_cast<int>(max_wait_ms()));
    eventfd_t ignored = 0;
    (void)::eventfd_read(wake_fd_, &ignored);
    return true;
#else
    return false;
#endif
  }

  // Returns how long the server's thread may sleep before its next deadline.
  [[nodiscard]] unsigned max_wait_ms() {
    constexpr unsigned kMaxWaitMs = 60'000;
    MHD_UNSIGNED_LONG_LONG wait_ms = kMaxWaitMs;
    (void)MHD_get_timeout(daemon_, &wait_ms);  // leaves `wait_ms` unchanged if there is no timeout
    const auto limit_wait_to = [&](Clock::time_point deadline) {
      const auto remaining_ms =
          std::chrono::ceil<std::chrono::milliseconds>(deadline - Clock::now()).count();
      wait_ms = std::min(
          wait_ms, static_cast<MHD_UNSIGNED_LONG_LONG>(std::max<std::int64_t>(remaining_ms, 0)));
    };
    for (const Client& client : clients_) limit_wait_to(client.deadline);
    if (const auto deadline = streams_.next_delivery_time()) limit_wait_to(*deadline);
    if (!clients_awaiting_metrics_.empty()) {
      limit_wait_to(*clients_awaiting_metrics_.front()->metrics_wait_started_at +
                    std::chrono::milliseconds(kMetricsTimeoutMs));
    }
    return static_cast<unsigned>(std::min<MHD_UNSIGNED_LONG_LONG>(wait_ms, kMaxWaitMs));
  }

  // Wakes the HTTP thread from its wait for socket events.
  void wake() const {
#if __has_include(<sys/eventfd.h>)
    (void)::eventfd_write(wake_fd_, 1);
#endif
  }

  void update_latest_metrics() {
    const std::lock_guard lock(mutex_);
    if (incoming_metrics_.metrics == nullptr) return;
    latest_metrics_ = std::exchange(incoming_metrics_, {});
    is_metrics_request_pending_ = false;
    cached_responses_.clear();
  }

  void resume_waiting_clients() {
    const Clock::time_point now = Clock::now();
    std::erase_if(clients_awaiting_metrics_, [&](const Client* client) {
      const bool has_timed_out =
          now >= *client->metrics_wait_started_at + std::chrono::milliseconds(kMetricsTimeoutMs);
      if (!has_timed_out && !has_fresh_metrics_for(*client, now)) return false;
      MHD_resume_connection(client->connection);
      return true;
    });
  }

  void disconnect_overdue_clients() {
    const Clock::time_point now = Clock::now();
    for (Client& client : clients_) {
      if (client.deadline <= now) disconnect(client);
    }
  }

  void close_event_streams() {
    streams_.expire_all_streams();
    disconnect_overdue_clients();
  }

  // Disconnects clients until at most three quarters of the allowed connections are in use. This
  // leaves room for new connections, such as health probes.
  void evict_excess_clients() {
    while (evictable_clients_.size() + streams_.count() > max_connections_ - max_connections_ / 4) {
      const std::optional<UnauthenticatedConnections::Id> id = evictable_clients_.next_to_close();
      if (!id) return;
      disconnect(*std::ranges::find(clients_, *id, &Client::id));
    }
  }

  // Shuts the client's socket down. libmicrohttpd then reads EOF and closes the connection.
  void disconnect(Client& client) {
    (void)::shutdown(client.socket, SHUT_RDWR);
    client.deadline = Clock::now() + max_connection_lifetime_;
    evictable_clients_.remove(client.id);
    if (std::erase(clients_awaiting_metrics_, &client) != 0)
      MHD_resume_connection(client.connection);
  }

  // ---- Requests

  // Adds or removes a client. libmicrohttpd calls this when a connection opens or closes.
  static void on_connection_event(void* self, MHD_Connection* connection, void** socket_context,
                                  MHD_ConnectionNotificationCode code) {
    auto& server = *static_cast<HttpServer*>(self);
    if (code == MHD_CONNECTION_NOTIFY_STARTED) {
      *socket_context = &server.add_client(connection);
    } else if (*socket_context != nullptr) {
      server.remove_client(static_cast<const Client*>(*socket_context)->id);
    }
  }

  [[nodiscard]] Client& add_client(MHD_Connection* connection) {
    const MHD_socket socket =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_CONNECTION_FD)->connect_fd;
    const sockaddr* client_address =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_CLIENT_ADDRESS)->client_addr;
    evictable_clients_.add(++last_client_id_, raw_ip_address(client_address));
    return clients_.emplace_back(
        Client{last_client_id_, connection, socket, Clock::now() + max_connection_lifetime_});
  }

  void remove_client(UnauthenticatedConnections::Id id) {
    // At the connection limit, libmicrohttpd stops accepting connections. Wake the server's thread,
    // so that libmicrohttpd runs again and notices the free slot.
    if (clients_.size() >= max_connections_) wake();
    evictable_clients_.remove(id);
    clients_.remove_if([&](const Client& client) { return client.id == id; });
  }

  // Returns the raw bytes of the IPv4 or IPv6 address, without the port.
  [[nodiscard]] static std::string_view raw_ip_address(const sockaddr* address) {
    const auto as_bytes = [](const auto& host) {
      return std::string_view(reinterpret_cast<const char*>(&host), sizeof(host));
    };
    return address->sa_family == AF_INET6
               ? as_bytes(reinterpret_cast<const sockaddr_in6*>(address)->sin6_addr)
               : as_bytes(reinterpret_cast<const sockaddr_in*>(address)->sin_addr);
  }

  // Handles a request. libmicrohttpd calls this first with the headers, then with each chunk of the
  // body, and finally to get the response. The body is ignored.
  static MHD_Result on_request(void* self, MHD_Connection* connection, const char* url,
                               const char* method, const char* /*version*/, const char* /*upload*/,
                               std::size_t* body_chunk_bytes, void** request_context) {
    const bool is_first_call = std::exchange(*request_context, self) == nullptr;
    if (is_first_call && std::string_view(method) == "GET") return MHD_YES;
    if (!is_first_call && std::exchange(*body_chunk_bytes, 0) != 0) return MHD_YES;
    const auto header_value = [&](const char* name) {
      const char* value = MHD_lookup_connection_value(connection, MHD_HEADER_KIND, name);
      return value == nullptr ? std::string_view() : std::string_view(value);
    };
    const char* token = MHD_lookup_connection_value(connection, MHD_GET_ARGUMENT_KIND, "token");
    // Read `socket_context` at once. In libmicrohttpd 1.0 and later, each call of
    // MHD_get_connection_info() overwrites the result of the previous call.
    auto& client = *static_cast<Client*>(
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_SOCKET_CONTEXT)->socket_context);
    return static_cast<HttpServer*>(self)->handle_request(
        client,
        {.method = method,
         .path = url,
         .host = header_value("Host"),
         .origin = header_value("Origin"),
         .authorization = header_value("Authorization"),
         .has_valid_client_certificate = has_valid_client_certificate(connection),
         .sec_fetch_site = header_value("Sec-Fetch-Site")},
        token == nullptr ? "" : token);
  }

  [[nodiscard]] static bool has_valid_client_certificate(MHD_Connection* connection) {
    const MHD_ConnectionInfo* info =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_GNUTLS_SESSION);
    if (info == nullptr || info->tls_session == nullptr) return false;
    unsigned verify_status = 0;
    auto* session = static_cast<gnutls_session_t>(info->tls_session);
    return gnutls_certificate_verify_peers2(session, &verify_status) == 0 && verify_status == 0;
  }

  // Queues the response to `request`, or suspends the connection until fresh metrics arrive.
  [[nodiscard]] MHD_Result handle_request(Client& client, HttpRequest request,
                                          std::string_view token) {
    const Page* page = find_page(request.path);
    HttpAccessRules access_rules;
    {
      const std::lock_guard lock(mutex_);
      access_rules = access_rules_;
    }
    if (page != nullptr && page->is_event_stream() && !token.empty()) {
      request.has_valid_token = access_tokens_.is_valid(token, access_rules.password, now_secs());
    }
    if (const std::optional<PageResponse> refusal =
            check_page_access(request, page, access_rules)) {
      return queue_response(client, make_response(*refusal, pages::kTextContentType));
    }
    if (page->required_input != Page::RequiredInput::kMetrics) {
      const PreparedResponse response = page->is_event_stream()
                                            ? open_stream(client)
                                            : render_without_metrics(*page, access_rules);
      if (response.response == nullptr) return MHD_NO;
      if (page->access_level == Page::AccessLevel::kAuthenticatedCrossOrigin)
        add_cors_headers(response, request.origin);
      return queue_response(client, response);
    }
    const bool has_fresh_metrics = has_fresh_metrics_for(client, Clock::now());
    if (!has_fresh_metrics && !client.metrics_wait_started_at) {
      client.metrics_wait_started_at = Clock::now();
      clients_awaiting_metrics_.push_back(&client);
      MHD_suspend_connection(client.connection);
      if (!std::exchange(is_metrics_request_pending_, true)) request_metrics_();
      return MHD_YES;
    }
    return queue_response(client, render_with_metrics(*page, has_fresh_metrics));
  }

  [[nodiscard]] static MHD_Result queue_response(const Client& client,
                                                 const PreparedResponse& response) {
    return MHD_queue_response(client.connection, response.status, response.response.get());
  }

  [[nodiscard]] PreparedResponse open_stream(Client& client) {
    if (streams_.count() >= std::min(EventStreams::kMaxStreams, max_connections_ / 2)) {
      return make_response({503, "too many event streams are open\n"}, pages::kTextContentType);
    }
    evictable_clients_.remove(client.id);
    PreparedResponse response{200, {}};
    response.response.reset(streams_.open(client.connection, client.socket, client.deadline));
    if (response.response != nullptr) add_common_headers(response, pages::kEventStreamContentType);
    return response;
  }

  // Returns whether the cached metrics are recent enough to answer the request of `client`.
  [[nodiscard]] bool has_fresh_metrics_for(const Client& client, Clock::time_point now) const {
    return latest_metrics_.metrics != nullptr &&
           latest_metrics_.published_at + std::chrono::milliseconds(kMaxMetricsAgeMs) >=
               client.metrics_wait_started_at.value_or(now);
  }

  // Returns the response for a page that needs metrics. The response is cached until new metrics
  // arrive.
  [[nodiscard]] const PreparedResponse& render_with_metrics(const Page& page,
                                                            bool has_fresh_metrics) {
    PageContext context;
    context.metrics = has_fresh_metrics ? latest_metrics_.metrics.get() : nullptr;
    context.has_event_loop_started = last_loop_activity_at_ms_.load(std::memory_order_relaxed) != 0;
    if (!has_fresh_metrics) {
      return metrics_timeout_response_ = make_response(page.render(context), page.content_type);
    }
    PreparedResponse& response = cached_responses_[&page];
    if (response.response == nullptr) {
      response = make_response(page.render(context), page.content_type);
    }
    return response;
  }

  [[nodiscard]] PreparedResponse render_without_metrics(const Page& page,
                                                        const HttpAccessRules& access_rules) {
    PageContext context;
    const std::uint64_t loop_ran_at_ms = last_loop_activity_at_ms_.load(std::memory_order_relaxed);
    context.has_event_loop_started = loop_ran_at_ms != 0;
    context.event_loop_inactive_ms = clock_.now_ms() - std::min(loop_ran_at_ms, clock_.now_ms());
    if (page.required_input == Page::RequiredInput::kToken && !access_rules.password.empty()) {
      context.access_token = access_tokens_.issue(access_rules.password, now_secs());
    }
    if (page.required_input == Page::RequiredInput::kClusterPage) {
      context.cluster_page_html = kRaftPage;
      context.content_security_policy =
          content_security_policy(script_hashes_, access_rules.member_http_addresses,
                                  !https_credentials_.certificate.empty());
    }
    return make_response(page.render(context), page.content_type);
  }

  [[nodiscard]] static std::uint64_t now_secs() { return wall_clock_us() / 1'000'000; }

  [[nodiscard]] static PreparedResponse make_response(const PageResponse& page_response,
                                                      std::string_view content_type) {
    std::string body = page_response.body;
    PreparedResponse response{page_response.status, {}};
    response.response.reset(
        MHD_create_response_from_buffer(body.size(), body.data(), MHD_RESPMEM_MUST_COPY));
    add_common_headers(response,
                       page_response.status == 200 ? content_type : pages::kTextContentType);
    if (page_response.status == 401)
      add_header(response, "WWW-Authenticate", "Basic realm=\"seshat\"");
    if (page_response.status == 405) add_header(response, "Allow", "GET");
    if (!page_response.content_security_policy.empty()) {
      add_header(response, "Content-Security-Policy", page_response.content_security_policy);
    }
    return response;
  }

  static void add_header(const PreparedResponse& response, const char* name,
                         std::string_view value) {
    (void)MHD_add_response_header(response.response.get(), name, std::string(value).c_str());
  }

  // Adds the headers that all responses have. Keep-alive is off, so that the lifetime of a
  // connection can be limited.
  static void add_common_headers(const PreparedResponse& response, std::string_view content_type) {
    add_header(response, "Content-Type", content_type);
    add_header(response, "Cache-Control", "no-store");
    add_header(response, "X-Content-Type-Options", "nosniff");
    add_header(response, "Connection", "close");
  }

  // Adds the CORS headers that let `origin` read the response. The caller must have checked the
  // origin. Allow-Credentials is needed for browsers that present a client certificate.
  static void add_cors_headers(const PreparedResponse& response, std::string_view origin) {
    if (origin.empty()) return;
    add_header(response, "Access-Control-Allow-Origin", origin);
    add_header(response, "Access-Control-Allow-Credentials", "true");
  }

  int listener_fd_;
  const std::function<void()> request_metrics_;
  const std::chrono::milliseconds max_connection_lifetime_;
  const std::size_t max_connections_;
  MHD_Daemon* daemon_ = nullptr;
  int wake_fd_ = -1;
  std::thread thread_;
  std::atomic<bool> is_stopping_{false};
  std::atomic<bool> has_password_changed_{false};
  std::atomic<std::uint64_t> last_loop_activity_at_ms_{0};  // 0: the event loop has not started yet

  std::mutex mutex_;  // guards the next three members
  HttpAccessRules access_rules_;
  // Newly published metrics that have not been moved to `latest_metrics_` yet.
  PublishedMetrics incoming_metrics_;
  std::optional<HttpsCredentials> pending_https_credentials_;

  // Only the server's thread uses the members below.
  HttpsCredentials https_credentials_;
  BootClock clock_;
  std::list<Client> clients_;
  UnauthenticatedConnections evictable_clients_;  // excludes event streams and disconnected clients
  UnauthenticatedConnections::Id last_client_id_ = 0;
  std::vector<Client*> clients_awaiting_metrics_;  // oldest first
  PublishedMetrics latest_metrics_;
  bool is_metrics_request_pending_ = false;  // metrics were requested and have not arrived
  // Responses rendered from `latest_metrics_`.
  std::map<const Page*, PreparedResponse> cached_responses_;
  PreparedResponse metrics_timeout_response_;
  EventStreams streams_;
  AccessTokens access_tokens_;
  const std::string script_hashes_ = format_script_hashes(kRaftPage);
};

inline Result<std::unique_ptr<HttpEndpoint>> open_http_endpoint(HttpEndpoint::Options options) {
  auto server = std::make_unique<HttpServer>(std::move(options));
  if (Result<void> start_result = server->start(); !start_result) return start_result.error();
  return std::unique_ptr<HttpEndpoint>(std::move(server));
}

#else

inline Result<std::unique_ptr<HttpEndpoint>> open_http_endpoint(HttpEndpoint::Options) {
  return Error{"this seshat was built without libmicrohttpd"};
}

#endif

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_HTTP_HTTP_SERVER_HPP
