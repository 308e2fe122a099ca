// SPDX-License-Identifier: Apache-2.0
// seshat/server/redis_server.hpp - the implementation of server.hpp: a node that serves Redis
// clients.
//
//   clients ──> listeners ──> Clients ──> Connection ──> LocalNode ──> Raft, RocksDB, peers
//                                └──────── EventLoop ────────┘
//
// One event loop executes the requests of all clients (server/event_loop.hpp). At the end of each
// iteration the node writes to its log and to its peers, and Clients sends the replies.
//
// SIGHUP reloads the configuration and all files that it names. Settings that can change while the
// node runs take effect at once, and connections stay open (config/live_settings.hpp).
//
// If the server handles signals, it also tells systemd when the node is ready, reloading or
// stopping (base/systemd.hpp).
//
// Threads: the caller of run() runs the event loop. Functions for other threads are marked.
#ifndef SESHAT_SERVER_REDIS_SERVER_HPP
#define SESHAT_SERVER_REDIS_SERVER_HPP

#include <algorithm>
#include <asio/error_code.hpp>
#include <asio/ip/tcp.hpp>
#include <asio/signal_set.hpp>
#include <chrono>
#include <csignal>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/clock.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/process.hpp"
#include "seshat/base/random.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/systemd.hpp"
#include "seshat/base/timeouts.hpp"
#include "seshat/cluster/pubsub_relay.hpp"
#include "seshat/config.hpp"
#include "seshat/config/credentials.hpp"
#include "seshat/config/ignored_settings.hpp"
#include "seshat/config/key_event_classes.hpp"
#include "seshat/config/live_settings.hpp"
#include "seshat/config/open_file_budget.hpp"
#include "seshat/node/local_node.hpp"
#include "seshat/node/metrics.hpp"
#include "seshat/node/open.hpp"
#include "seshat/server.hpp"
#include "seshat/server/add_on.hpp"
#include "seshat/server/client_sockets.hpp"
#include "seshat/server/clients.hpp"
#include "seshat/server/commands.hpp"
#include "seshat/server/commands/connection.hpp"
#include "seshat/server/commands/info.hpp"
#include "seshat/server/commands/pubsub.hpp"
#include "seshat/server/control.hpp"
#include "seshat/server/event_loop.hpp"
#include "seshat/server/pubsub/broker.hpp"
#include "seshat/server/pubsub/key_event_setting.hpp"
#include "seshat/server/reload.hpp"
#include "seshat/server/stats.hpp"
#include "seshat/server/subscriptions.hpp"
#include "seshat/server/users.hpp"

namespace seshat {

// The implementation of Server: a node that serves Redis clients from one event loop.
class RedisServer final : public Server, private EventLoop::Owner, private ServerControl {
 public:
  // Opens the node and its ports, and returns a server that is ready for run().
  [[nodiscard]] static Result<std::unique_ptr<RedisServer>> start(const Config& config,
                                                                  const Credentials& credentials,
                                                                  const Logger& logger,
                                                                  SettingsLoader settings_reloader);
  ~RedisServer() override;
  RedisServer(const RedisServer&) = delete;
  RedisServer& operator=(const RedisServer&) = delete;

  // ---- Server
  [[nodiscard]] Result<void> run() override;
  void execute(std::string requests, ReplyCallback on_replies) override {
    loop_.post(
        [this, requests = std::move(requests), on_replies = std::move(on_replies)]() mutable {
          clients_->execute_in_process(std::move(requests), std::move(on_replies));
        });
  }
  void stop() override;

 private:
  static constexpr std::uint64_t kFinalRepliesGracePeriodMs = 500;  // part of the shutdown
  static constexpr std::uint64_t kNotReadyLogIntervalMs = 1000;

  RedisServer(const Config& config, const Credentials& credentials, const Logger& logger,
              SettingsLoader settings_reloader);
  [[nodiscard]] Result<void> bind_client_ports();
  [[nodiscard]] Result<void> open_add_ons();
  // Destroys the node, which waits until all data is on disk.
  void close_node();
  // Sets up tracing, client handling and ACL users, then opens the ports and starts the add-ons.
  [[nodiscard]] Result<void> start_services();

  // Starts an asynchronous loop that accepts connections on `listener`.
  void start_accept_loop(ClientListener& listener);
  void ensure_accepting_clients();
  // Logs that the node is ready for clients, or what it still waits for.
  void report_readiness();
  void arm_signal_handler() {
    signals_.async_wait([this](const asio::error_code& error, int signal) {
      if (error) return;
      arm_signal_handler();
      if (signal != SIGINT && signal != SIGTERM) return reload_config();
      loop_.wrap_in_iteration([this] { begin_shutdown(); })();
    });
  }
  void shut_down_after_in_process_requests();
  void begin_shutdown();
  void tick_shutdown();
  // Wakes the event loop in time to send the batched Raft proposals by `deadline`. A timer that is
  // already set for an earlier time is left unchanged.
  void arm_proposal_batch_timer(std::chrono::steady_clock::time_point deadline) {
    if (is_batch_timer_armed_ && proposal_batch_timer_.expiry() <= deadline) return;
    is_batch_timer_armed_ = true;
    proposal_batch_timer_.start_at(deadline, [this] { is_batch_timer_armed_ = false; });
  }
  // Passes a changed shard map to clients_, and records whether an election is in progress.
  // When the election ends or times out, resumes the requests that waited for a leader.
  void refresh_cluster_state() {
    if (routing().has_shard_map() && applied_routing_epoch_ != routing().routing_epoch())
      clients_->apply_shard_map(live_config_,
                                !std::exchange(applied_routing_epoch_, routing().routing_epoch()));
    const bool was_waiting_for_leader =
        std::exchange(access.should_wait_for_leader, node_->update_pending_elections());
    if (was_waiting_for_leader && !access.should_wait_for_leader) clients_->resume_paused_clients();
  }
  // Disconnects blocked and subscribed clients while this node gets no writes. They send no
  // requests, so they would not notice that otherwise.
  void disconnect_blocked_and_subscribed_clients() {
    Session placeholder_session;
    const std::uint64_t disconnected_count = kill_sessions(
        [](const Session& session) {
          return session.is_blocked || session.subscriber.has_subscriptions();
        },
        placeholder_session);
    if (disconnected_count != 0)
      logger_.warn("disconnects clients that wait or subscribe: it has no leader, or a low disk",
                   {{"clients", disconnected_count}});
  }

  // ---- EventLoop::Owner
  [[nodiscard]] std::uint64_t read_clock_ms() const override {
    return node_->status_view().clock().now_ms();
  }
  void handle_pending_work() override {
    node_->process_events();
    refresh_cluster_state();
    if (node_->pubsub_relay().has_undelivered_messages())
      loop_.schedule_iteration();  // handle_socket_events() delivers the messages
  }
  void handle_socket_events() override {
    clients_->process_socket_events();
    node_->pubsub_relay().deliver_received_messages();
    if (node_->was_removed()) begin_shutdown();
  }
  // Ends an iteration of the event loop: submits the node's pending work and serves the clients.
  void flush() override;
  void on_iteration_end(std::uint64_t duration_us) override {
    stats.longest_loop_iteration_us = std::max(stats.longest_loop_iteration_us, duration_us);
    for (const auto& add_on : add_ons_) add_on->on_iteration_end();
    if (stats.latency_monitor.should_record(duration_us)) {
      stats.latency_monitor.add("event-loop", unix_time_us() / 1'000'000, duration_us);
    }
  }
  void tick() override;
  [[nodiscard]] std::uint64_t tick_interval_ms() const override {
    return node_->tick_interval_ms();
  }
  [[nodiscard]] bool should_exit_loop() const override {
    if (node_->fatal_error()) return true;
    if (!is_shutting_down) return false;
    return read_clock_ms() >= shutdown_deadline_ms_ ||
           (clients_->are_connections_drained() && node_->is_ready_to_stop());
  }
  [[nodiscard]] bool is_stopping() const override {
    return is_shutting_down || node_->fatal_error() || node_->was_removed();
  }

  // ---- ServerControl
  [[nodiscard]] Topology topology() const override { return node_->status_view().topology(); }
  [[nodiscard]] ClusterStatus cluster_status() const override {
    return node_->status_view().cluster_status();
  }
  [[nodiscard]] const RoutingTable& routing() const override {
    return node_->store().routing_table();
  }
  [[nodiscard]] ShardUsage shard_usage(GroupId shard) const override {
    return node_->status_view().shard_usage(shard);
  }
  [[nodiscard]] std::optional<std::size_t> caught_up_replica_count(GroupId group) const override {
    return node_->status_view().caught_up_replica_count(group);
  }
  void append_info(std::string_view section, std::string& out) const override;
  [[nodiscard]] std::uint64_t now_ms() const override { return loop_.now_ms(); }
  [[nodiscard]] std::uint64_t now_us() const override {
    return to_us(std::chrono::steady_clock::now().time_since_epoch());
  }
  [[nodiscard]] std::uint64_t unix_time_us() const override { return wall_clock_us(); }
  [[nodiscard]] std::vector<std::pair<std::string, std::string>> settings() const override {
    auto setting_values = all_setting_values(startup_config_, live_config_);
    ignored_settings_.append_to(setting_values);
    return setting_values;
  }
  [[nodiscard]] std::optional<std::string> change_settings(
      std::span<const std::string_view> names_and_values) override;
  [[nodiscard]] EvictionPolicy eviction_policy(std::uint32_t database) const override {
    return node_->store().live_shard(kFirstDataGroup).latest_rules().policy_of(database);
  }
  void when_key_event_setting_is_shared(const std::function<void(bool)>& done) override {
    key_event_setting_.when_in_effect(done);
  }
  void on_key_event_setting_applied(const std::string& letters) override {
    key_event_setting_.on_applied(letters);
  }
  [[nodiscard]] std::optional<std::string> reload_acl_file() override {
    if (startup_config_.client.acl_file.empty()) return ServerControl::reload_acl_file();
    const Result<void> load_result = load_acl_file_users();
    if (load_result) return std::nullopt;
    return "ERR " + load_result.error().text + "; nothing was changed";
  }
  void shut_down() override { begin_shutdown(); }
  void for_each_session(const std::function<void(const Session&)>& visit) const override {
    clients_->for_each_session(visit);
  }
  std::size_t kill_sessions(const std::function<bool(const Session&)>& matches,
                            Session& calling_session) override {
    return clients_->kill_sessions(matches, calling_session);
  }
  bool unblock_client(std::uint64_t client_id, bool with_error) override {
    return clients_->unblock_client(client_id, with_error);
  }
  // Retries paused requests after a CLIENT PAUSE has begun, changed or ended.
  void on_pause_changed() override { clients_->on_pause_changed(); }
  std::size_t publish(const PublishedMessage& message) override {
    return broker_->publish(message);
  }
  void when_peers_know_subscribers(const std::function<void()>& done) override {
    node_->pubsub_relay().subscriber_counts().when_peers_have_counts(done);
  }
  // Records that the script in the log entry at `entry_index` has published Pub/Sub messages.
  void record_script_publish(GroupId group, Index entry_index) override {
    node_->pubsub_relay().on_script_published(group, entry_index);
  }
  [[nodiscard]] PubSubMessageId last_script_message_id(GroupId group) override {
    return node_->pubsub_relay().last_script_message_id(group);
  }
  [[nodiscard]] bool can_publish_now() const override { return !broker_->has_backlog(); }
  [[nodiscard]] bool try_subscribe_to_peers() override {
    return node_->pubsub_relay().try_resume_all_peers();
  }
  void query_peer_subscriber_counts(
      const std::string& encoded_request,
      const std::function<void(const EncodedPeerResponses&)>& on_responses) override {
    node_->pubsub_relay().query_peer_subscriber_counts(encoded_request, on_responses);
  }
  [[nodiscard]] const SubscriberCountExchange* copied_subscriber_counts() const override {
    return &node_->pubsub_relay().subscriber_counts();
  }

  // ---- Settings
  void apply_live_settings();
  // Lets the cluster's notify-keyspace-events override this node's. Returns whether they differed.
  bool adopt_key_event_setting() {
    return key_event_setting_.update(live_config_.client.notify_keyspace_events);
  }
  // Loads the users of client.acl_file. This blocks the event loop, but the file is short.
  [[nodiscard]] Result<void> load_acl_file_users() {
    if (startup_config_.client.acl_file.empty()) return {};
    const Result<AclFileUsers> users =
        read_acl_file(startup_config_.client.acl_file, all_commands());
    if (!users) return users.error();
    access.users.set_acl_file_users(*users, all_commands());
    clients_->refresh_permissions();
    return {};
  }
  void set_client_limit(std::size_t requested_limit);
  // Reads the configuration again, and applies the settings that can change without a restart.
  void reload_config();
  // Switches to new certificates and secrets. Returns the number of changes.
  std::size_t apply_credentials(Credentials reloaded_credentials) {
    const std::size_t change_count =
        merge_reloaded_credentials(logger_, credentials_, std::move(reloaded_credentials));
    for (const auto& add_on : add_ons_) add_on->on_settings_changed();
    node_->set_peer_security(credentials_.peer_security);
    return change_count;
  }

  const Config& startup_config_;
  Config file_config_;  // configuration as last read from the file
  Config live_config_;  // configuration in effect, including changes by CONFIG SET and SIGHUP
  IgnoredSettings ignored_settings_;
  KeyEventSetting key_event_setting_{*this};
  Logger logger_;
  const SettingsLoader settings_reloader_;
  Credentials credentials_;  // certificates and secrets for new connections

  EventLoop loop_{*this, kMinTickIntervalMs};
  asio::signal_set signals_{loop_.io_context()};
  // Wakes the event loop when writes that were delayed for batching must be sent.
  LoopTimer proposal_batch_timer_{loop_};
  bool is_batch_timer_armed_ = false;
  std::deque<ClientListener> listeners_;  // in the order of Config::client_ports()
  ServerParts parts_{startup_config_, live_config_, credentials_, logger_, loop_, *this, *this};
  std::vector<std::unique_ptr<ServerAddOn>> add_ons_;  // they outlive the node and the clients
  std::unique_ptr<LocalNode> node_;
  std::optional<Clients> clients_;       // all client connections; created by start_services()
  std::optional<MessageBroker> broker_;  // created by start_services()

  std::optional<CpuContentionDetector> cpu_contention_detector_;  // watches the loop's thread
  const std::string run_id_ = random_id();  // run_id in INFO; lets clients detect a restart
  bool is_accepting_clients_ = false;
  bool has_reported_ready_ = false;
  std::optional<std::uint64_t> applied_routing_epoch_;  // epoch of the shard map that clients_ uses
  std::string logged_not_ready_reason_;  // last logged reason why the node is not ready
  std::uint64_t not_ready_logged_at_ms_ = 0;
  std::optional<std::uint64_t> in_process_deadline_ms_;  // set by stop()
  std::uint64_t shutdown_deadline_ms_ = 0;
  // Limits disconnect_blocked_and_subscribed_clients() to one call per second during a network
  // partition.
  RateLimiter disconnect_rate_limiter_{1};
  std::optional<CertificateWatcher> certificate_watcher_;  // reloads changed TLS files during run()
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Starting -----------------------------------------------------------------------------------

inline Result<std::unique_ptr<RedisServer>> RedisServer::start(const Config& config,
                                                               const Credentials& credentials,
                                                               const Logger& logger,
                                                               SettingsLoader settings_reloader) {
  std::unique_ptr<RedisServer> server(
      new RedisServer(config, credentials, logger, std::move(settings_reloader)));
  if (Result<void> bind_result = server->bind_client_ports(); !bind_result)
    return bind_result.error();
  if (Result<void> open_result = server->open_add_ons(); !open_result) return open_result.error();
  EventLoop& loop = server->loop_;
  Result<std::unique_ptr<LocalNode>> node =
      open_node(config, credentials.peer_security, logger,
                {.wake = [&loop] { loop.wake(); },
                 .run_loop_iteration = [&loop] { loop.run_or_delegate_iteration(); }},
                server->parts_.http_addr);
  if (!node) return node.error();
  server->node_ = std::move(*node);
  if (Result<void> start_result = server->start_services(); !start_result)
    return start_result.error();
  return server;
}

inline RedisServer::RedisServer(const Config& config, const Credentials& credentials,
                                const Logger& logger, SettingsLoader settings_reloader)
    : startup_config_(config),
      file_config_(config),
      live_config_(config),
      logger_(logger.with_fields({{"node", config.node.id}})),
      settings_reloader_(std::move(settings_reloader)),
      credentials_(credentials) {
  set_client_limit(config.limits.max_concurrent_client_connections);
  if (open_file_budget(config).store_files < OpenFileBudget::kRecommendedStoreFiles) {
    logger_.warn(
        "the limit of open files is too low for the store, which may fail when it has more data: "
        "raise it (ulimit -n, or LimitNOFILE= of the service)",
        {{"limit", std::uint64_t{open_file_limit()}}});
  }
#ifdef SIGHUP
  asio::error_code ignored_error;
  if (settings_reloader_)
    signals_.add(SIGHUP, ignored_error);  // a SIGHUP before run() stays pending
#endif
}

// The node refers to requests in clients_, so it goes first.
inline RedisServer::~RedisServer() { close_node(); }

inline void RedisServer::close_node() {
  if (!node_) return;
  for (const auto& add_on : add_ons_) add_on->close();
  node_.reset();
}

// Binds the client ports, but does not listen yet. Clients can't connect before start_services().
inline Result<void> RedisServer::bind_client_ports() {
  if (startup_config_.node.client_addr.empty()) return {};
  const std::optional<HostPort> address = split_host_port(startup_config_.node.client_addr);
  if (!address)
    return Error{"node.client_addr " + startup_config_.node.client_addr + " is not an address"};
  for (const auto& [port, number, setting_path] : startup_config_.client_ports()) {
    Result<void> bind_result = listeners_.emplace_back(loop_.io_context(), port)
                                   .bind(address->host, number, std::string(setting_path));
    if (!bind_result) return bind_result;
  }
  return {};
}

inline Result<void> RedisServer::open_add_ons() {
  for (const AddOn& add_on : installed_add_ons()) {
    if (const std::string mistake = find_mistake(add_on); !mistake.empty())
      return Error{"the add-on " + std::string(add_on.name) + " has a mistake: " + mistake};
    auto part = add_on.open_on_server != nullptr ? add_on.open_on_server(parts_) : nullptr;
    if (!part) continue;
    add_on_parts.push_back(part.get());
    if (auto opened = add_ons_.emplace_back(std::move(part))->open(); !opened) return opened;
  }
  return {};
}

inline Result<void> RedisServer::start_services() {
  parts_.started_at_ms = read_clock_ms();
  tracer.set_recorder(node_->raft_recorder());
  clients_.emplace(Clients::Dependencies{loop_, node_->store(), *this, credentials_, logger_},
                   startup_config_);
  parts_.node = node_.get();
  parts_.clients = &*clients_;
  for (const auto& add_on : node_->add_ons()) add_on_parts.push_back(add_on.get());
  apply_live_settings();
  broker_.emplace(*node_, *clients_, key_event_setting_);
  node_->set_remote_read_handler(&clients_->remote_read_handler());
  apply_startup_settings(startup_config_.client, logger_);
  if (Result<void> load_result = load_acl_file_users(); !load_result) return load_result;
  clients_->on_acl_users_changed();  // takes the stored users
  for (ClientListener& listener : listeners_) {
    if (Result<void> listen_result = listener.start_listening(); !listen_result)
      return listen_result;
  }
  for (const auto& add_on : add_ons_) {
    if (Result<void> started = add_on->start(); !started) return started;
  }
  return {};
}

// ---- Running ------------------------------------------------------------------------------------

inline Result<void> RedisServer::run() {
  if (settings_reloader_) {
    asio::error_code ignored_error;
    for (const int signal : {SIGINT, SIGTERM}) signals_.add(signal, ignored_error);
    arm_signal_handler();
    // Tell systemd that the node is ready, without waiting for a quorum. A deployment tool might
    // wait for this signal before it starts the other nodes.
    systemd::notify_ready();
  }
  cpu_contention_detector_.emplace();
  certificate_watcher_.emplace(startup_config_, logger_, [this](Credentials renewed_credentials) {
    loop_.post([this, renewed_credentials]() mutable {
      renewed_credentials.peer_security.secrets = credentials_.peer_security.secrets;
      apply_credentials(std::move(renewed_credentials));
    });
  });
  loop_.run();
  certificate_watcher_.reset();
  if (node_->fatal_error()) {
    // The node has failed. Send the pending replies, so clients learn the results of their writes.
    flush();
    clients_->stop_io_threads();
    flush();
    return Error{*node_->fatal_error()};
  }
  close_node();
  logger_.info("stopped");
  return {};
}

inline void RedisServer::flush() {
  node_->end_loop_iteration();
  refresh_cluster_state();
  const bool has_write_pause_ended = node_->try_end_write_pause();
  const bool has_backlog_drained = broker_->resume_delivery();
  if (node_->pubsub_relay().poll_all_peers_resumed() || has_write_pause_ended ||
      has_backlog_drained)
    clients_->resume_paused_clients();
  clients_->serve();
  node_->pubsub_relay().subscriber_counts().send_changes();
  key_event_setting_.poll(node_->store());
  if (adopt_key_event_setting()) apply_live_settings();
  node_->end_loop_iteration();  // call again: serve() may have started further requests
  clients_->end_iteration();
  if (broker_->has_backlog()) {
    loop_.schedule_iteration();
  } else if (const std::uint64_t dropped_count = broker_->take_dropped_message_count();
             dropped_count != 0) {
    logger_.warn(
        "messages were lost, because comparing them with the patterns of subscribers took "
        "too long; find these clients with CLIENT LIST TYPE pubsub",
        {{"messages", dropped_count}});
  }
  if (tracer.has_pending_traces()) tracer.finish_pending_traces(now_us());
  if (const auto deadline = node_->batch_deadline()) arm_proposal_batch_timer(*deadline);
}

inline void RedisServer::tick() {
  const bool is_busy = node_->tick_interval_ms() <= kMinTickIntervalMs;
  node_->set_cpu_saturated(
      is_busy && cpu_contention_detector_ &&
      cpu_contention_detector_->detect_contention(CpuContentionDetector::Clock::now()));
  node_->tick();
  refresh_cluster_state();
  broker_->announce_leaders_to_sentinel_clients();
  for (const auto& add_on : add_ons_) add_on->tick();
  if (parts_.is_stop_requested) begin_shutdown();
  stats.sample_rates_and_memory(now_ms());
  logger_.report_suppressed_lines();
  clients_->close_expired_lingering_clients();
  if (node_->status_view().is_cut_off() && disconnect_rate_limiter_.try_acquire(now_us()))
    disconnect_blocked_and_subscribed_clients();
  shut_down_after_in_process_requests();
  if (is_shutting_down) tick_shutdown();
  ensure_accepting_clients();
}

// ---- Accepting clients --------------------------------------------------------------------------

// Starts or resumes accepting clients. A single-node cluster first waits briefly to elect itself.
inline void RedisServer::ensure_accepting_clients() {
  const bool has_election_timeout_passed =
      now_ms() - parts_.started_at_ms > startup_config_.raft.election_timeout_max_ms;
  if (!is_accepting_clients_ && !has_election_timeout_passed &&
      node_->status_view().is_awaiting_self_election())
    return;
  if (!std::exchange(is_accepting_clients_, true)) {
    const std::uint64_t anonymous_bytes = process_memory_usage().anonymous_bytes;
    stats.used_memory_startup_bytes =
        anonymous_bytes - std::min(anonymous_bytes, node_->status_view().storage_memory_bytes());
  }
  if (!has_reported_ready_ && !is_shutting_down) report_readiness();
  for (ClientListener& listener : listeners_) {
    if (!listener.is_accepting && listener.acceptor.is_open()) start_accept_loop(listener);
  }
}

// Logs that the node is ready, or what it still waits for. Clients can connect before the node is
// ready, so that tools can query its status. Requests that can't be served yet get an error with
// the reason.
inline void RedisServer::report_readiness() {
  const std::string wait_reason = node_->status_view().startup_wait_reason();
  const bool is_first_report = logged_not_ready_reason_.empty();
  if (wait_reason.empty()) {
    has_reported_ready_ = true;
    const bool has_plaintext_port = !listeners_.empty() && !listeners_.front().port.uses_tls;
    logger_.info("ready for clients",
                 {{"address", has_plaintext_port ? startup_config_.node.client_addr : "none"},
                  {"tls_port", startup_config_.client.tls_port},
                  {"mode", config::kServerModes[static_cast<std::size_t>(main_port_mode)]},
                  {"data", startup_config_.node.data_dir}});
  } else {
    if (wait_reason == logged_not_ready_reason_) return;
    if (now_ms() < std::max(parts_.started_at_ms, not_ready_logged_at_ms_) + kNotReadyLogIntervalMs)
      return;
    logged_not_ready_reason_ = wait_reason;
    not_ready_logged_at_ms_ = now_ms();
    logger_.info("not ready yet: waiting for " + wait_reason);
  }
  if (parts_.http_addr.empty() || !is_first_report) return;
  const std::string scheme = startup_config_.admin.tls ? "https" : "http";
  logger_.info("watch it: " + scheme + "://" + parts_.http_addr + "/");
}

inline void RedisServer::start_accept_loop(ClientListener& listener) {
  using Tcp = asio::ip::tcp;
  listener.is_accepting = true;
  const auto on_listener_ready = [this, &listener](asio::error_code error) {
    if (!listener.acceptor.is_open()) return;
    if (!error) clients_->accept(listener, error);
    if (!error || ClientListener::is_empty_backlog_error(error)) return start_accept_loop(listener);
    // accept() has failed, usually for lack of memory. The next tick starts accepting again.
    logger_.warn("could not accept a client", {{"reason", error.message()}});
    listener.is_accepting = false;
  };
  listener.acceptor.async_wait(Tcp::acceptor::wait_read,
                               loop_.wrap_in_iteration(on_listener_ready));
}

// ---- Stopping -----------------------------------------------------------------------------------

// Finishes the requests that were already passed to execute(), then begins the shutdown. The order
// matters: a request may need further log entries, which a stopping node refuses.
inline void RedisServer::stop() {
  loop_.post([this] {
    in_process_deadline_ms_ = read_clock_ms() + timeouts::kShutdownMs;
    clients_->stop_blocking();
    flush();
    shut_down_after_in_process_requests();
  });
}

inline void RedisServer::shut_down_after_in_process_requests() {
  if (!in_process_deadline_ms_ || is_shutting_down) return;
  if (!clients_->has_in_process_requests()) return begin_shutdown();
  if (now_ms() < *in_process_deadline_ms_) return;
  begin_shutdown();
  shutdown_deadline_ms_ = now_ms() + kFinalRepliesGracePeriodMs;  // do not wait a second time
}

inline void RedisServer::begin_shutdown() {
  if (is_shutting_down) return;
  parts_.is_stop_requested = true;
  const auto must_wait = [](const auto& add_on) { return !add_on->poll_shutdown_preparation(); };
  if (std::ranges::count_if(add_ons_, must_wait) != 0) return;
  logger_.info("stopping");
  if (settings_reloader_) systemd::notify_stopping();
  is_shutting_down = true;
  for (const auto& add_on : add_ons_) add_on->on_stop();
  shutdown_deadline_ms_ = read_clock_ms() + timeouts::kShutdownMs;
  asio::error_code ignored_error;
  for (ClientListener& listener : listeners_) {
    // Accept the clients in the listen backlog. They are connected and may have sent a request.
    asio::error_code error;
    for (int i = 0; i < SOMAXCONN && listener.is_accepting && !error; ++i) {
      clients_->accept(listener, error);
    }
    listener.acceptor.close(ignored_error);
  }
  clients_->begin_shutdown();
  node_->begin_shutdown();
}

// Closes the client connections when the node is ready to stop, or when the shutdown deadline is
// near. In the second case, pending requests first get an error reply. A removed node sends that
// reply at once, because no member will answer it again.
inline void RedisServer::tick_shutdown() {
  const bool is_deadline_near = now_ms() + kFinalRepliesGracePeriodMs >= shutdown_deadline_ms_;
  if (is_deadline_near || node_->was_removed()) node_->fail_pending_requests();
  if (is_deadline_near || node_->is_ready_to_stop()) clients_->drain_connections();
}

// ---- Settings -----------------------------------------------------------------------------------

// Applies live_config_ to the clients, the node and the add-ons.
inline void RedisServer::apply_live_settings() {
  access.default_user_password = live_config_.client.requirepass;
  access.protected_mode = live_config_.client.protected_mode;
  access.accepts_unknown_commands = live_config_.client.accepts_unknown_commands_in_acl;
  stats.slow_log.threshold_us = live_config_.client.slowlog_slower_than_us;
  stats.slow_log.set_max_entries(live_config_.client.slowlog_max_entries);
  stats.latency_monitor.threshold_ms = live_config_.client.latency_monitor_threshold_ms;
  tracer.set_sampling_and_slow_threshold(live_config_.trace.one_in,
                                         live_config_.trace.slower_than_ms);
  clients_->apply_config(live_config_);
  adopt_key_event_setting();
  node_->set_key_event_classes(
      parse_key_event_classes(live_config_.client.notify_keyspace_events).value_or(0));
  node_->set_write_limits(live_config_.limits);
  node_->set_move_rate_limit(live_config_.cluster.move_mb_per_sec,
                             [this] { return stats.all_command_latencies(); });
  for (const auto& add_on : add_ons_) add_on->on_settings_changed();
}

// Sets the connection limit to `requested_limit`, or lower if there are too few file descriptors.
inline void RedisServer::set_client_limit(std::size_t requested_limit) {
  const std::size_t current_limit = clients_ ? clients_->max_clients() : 0;
  const std::size_t achievable_limit =
      requested_limit > current_limit
          ? raise_file_limit_for_clients(startup_config_, requested_limit)
          : requested_limit;
  if (achievable_limit < requested_limit) {
    logger_.warn("the limit of open files is too low for max_concurrent_client_connections",
                 {{"clients", std::uint64_t{achievable_limit}}});
  }
  live_config_.limits.max_concurrent_client_connections = achievable_limit;
}

inline void RedisServer::reload_config() {
  systemd::notify_reloading();
  // Reads files, so it runs without the loop's lock.
  Settings reloaded_settings = settings_reloader_();
  loop_.wrap_in_iteration([&] {
    const ConfigLoadResult& config_result = reloaded_settings.config_result;
    for (const ConfigDiagnostic& problem : config_result.problems) {
      logger_.error("the new configuration is invalid; nothing was changed",
                    {{"reason", problem.text()}});
    }
    if (!config_result.problems.empty()) return;
    for (const ConfigDiagnostic& warning : config_result.warnings) logger_.warn(warning.text());
    ReloadResult reload_result = merge_reloaded_config(
        startup_config_, file_config_, config_result.config, std::move(live_config_));
    file_config_ = config_result.config;
    live_config_ = std::move(reload_result.effective_config);
    log_setting_changes(logger_, live_config_, reload_result);
    set_client_limit(live_config_.limits.max_concurrent_client_connections);
    apply_live_settings();
    node_->set_dial_overrides(live_config_.cluster.dial);
    if (Result<void> load_result = load_acl_file_users(); !load_result) {
      logger_.error("the users of this node were not changed",
                    {{"reason", load_result.error().text}});
    }
    certificate_watcher_->set_config(live_config_);
    const std::size_t change_count = reload_result.changed_settings.size() +
                                     apply_credentials(std::move(reloaded_settings.credentials));
    logger_.info("the configuration was reloaded", {{"changes", std::uint64_t{change_count}}});
    logger_.set_level(live_config_.log.level);
  })();
  systemd::notify_ready();
}

inline std::optional<std::string> RedisServer::change_settings(
    std::span<const std::string_view> names_and_values) {
  IgnoredSettings new_ignored_settings = ignored_settings_;
  std::vector<std::string_view> unignored_names_and_values;
  if (auto problem =
          new_ignored_settings.handle_config_set(names_and_values, unignored_names_and_values))
    return problem;
  Config new_config = live_config_;
  if (auto problem = change_live_settings(new_config, unignored_names_and_values)) return problem;
  const std::size_t client_limit = new_config.limits.max_concurrent_client_connections;
  if (client_limit > clients_->max_clients()) {
    const std::size_t achievable_limit =
        raise_file_limit_for_clients(startup_config_, client_limit);
    if (achievable_limit < client_limit) {
      return format_config_set_error(
          "maxclients",
          "The operating system is not able to handle the specified number of "
          "clients, try with " +
              std::to_string(achievable_limit));
    }
  }
  if (sets_key_events(names_and_values))
    key_event_setting_.change(live_config_.client.notify_keyspace_events,
                              new_config.client.notify_keyspace_events);
  live_config_ = std::move(new_config);
  ignored_settings_ = std::move(new_ignored_settings);
  apply_live_settings();
  logger_.set_level(live_config_.log.level);
  return std::nullopt;
}

// ---- INFO ---------------------------------------------------------------------------------------

inline void RedisServer::append_info(std::string_view section, std::string& out) const {
  if (section == "server") {
    return info_commands::append_process_info(run_id_, clients_->has_io_threads(),
                                              (now_ms() - parts_.started_at_ms) / 1000, out);
  }
  if (section == "clients") clients_->append_info_section(out);
  if (section == "memory") {
    process_info::append_memory_section(
        out, {.peak_bytes = stats.used_memory_peak_bytes,
              .startup_bytes = stats.used_memory_startup_bytes,
              .storage_memory_bytes = node_->status_view().storage_memory_bytes(),
              .client_memory_bytes = clients_->memory_bytes(),
              .limit_bytes = startup_config_.storage.memory_mb << 20});
    node_info::append_field(out, "mem_clients_normal", clients_->memory_bytes());
  }
  if (section == "stats")
    return info_commands::append_stats_section(*this, node_->status_view().expired_key_count(),
                                               out);
  if (section == "cpu") return process_info::append_cpu_section(out);
  if (section == "commandstats") return stats.append_command_stats(out);
  if (section == "errorstats") return stats.append_error_stats(out);
  if (section == "latencystats") return stats.append_latency_stats(out);
  node_->status_view().append_info_section(section, out);
}

}  // namespace seshat

#endif  // SESHAT_SERVER_REDIS_SERVER_HPP
