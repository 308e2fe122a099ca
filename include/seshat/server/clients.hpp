// SPDX-License-Identifier: Apache-2.0
// seshat/server/clients.hpp - all clients of a node, from accept() to the end of their connections.
//
//   accept() ──> read ──> Connection::process_input() ──> write ──> half-close ──> close()
//                 ^                                         │
//                 └─────────────────────────────────────────┘
//
// During an iteration, the event loop reads from clients and executes their requests. At the end of
// the iteration, serve() sends each client all of its replies in one write.
//
// Bounds:  there are limits on the number of clients, their memory, each client's unsent replies,
//          and the duration of a TLS handshake. Clients that exceed a limit are refused or
//          disconnected, and INFO counts them. At the client limit, a new client replaces one that
//          has not logged in (base/unauthenticated.hpp).
// Threads: the event loop, except memory_bytes().
#ifndef SESHAT_SERVER_CLIENTS_HPP
#define SESHAT_SERVER_CLIENTS_HPP

#include <algorithm>
#include <array>
#include <asio/buffer.hpp>
#include <asio/error.hpp>
#include <asio/error_code.hpp>
#include <asio/ip/tcp.hpp>
#include <atomic>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <optional>
#include <ranges>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/keyed_hash.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/unauthenticated.hpp"
#include "seshat/config/client_limits.hpp"
#include "seshat/config/credentials.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/config/live_settings.hpp"
#include "seshat/config/open_file_budget.hpp"
#include "seshat/kv.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/access.hpp"
#include "seshat/server/blocked_clients.hpp"
#include "seshat/server/client.hpp"
#include "seshat/server/client_sockets.hpp"
#include "seshat/server/commands.hpp"
#include "seshat/server/commands/connection.hpp"
#include "seshat/server/connection.hpp"
#include "seshat/server/control.hpp"
#include "seshat/server/event_loop.hpp"
#include "seshat/server/in_process.hpp"
#include "seshat/server/invalidations.hpp"
#include "seshat/server/io_threads.hpp"
#include "seshat/server/requests/remote_reads.hpp"
#include "seshat/server/subscriptions.hpp"
#include "seshat/tls.hpp"

namespace seshat {

// Manages the connections of all Redis clients of a node, from accept() until they close.
class Clients final : public ConnectionHost, private InvalidationSender::Host {
 public:
  struct Dependencies {
    EventLoop& loop;
    ReplicatedStore& store;
    ServerControl& control;
    const Credentials& credentials;  // TLS settings for new connections
    const Logger& logger;
  };

  Clients(Dependencies dependencies, const Config& config);
  ~Clients() override;
  Clients(const Clients&) = delete;
  Clients& operator=(const Clients&) = delete;

  // Applies the limits in `config` that can change while the node runs.
  void apply_config(const Config& config);
  // Applies a new shard map. If it is the node's first map and has several shards, disconnects all
  // clients. Without a map, the node may have given them wrong information about databases and
  // slots.
  void apply_shard_map(const Config& config, bool is_first_map) {
    kv_limits_ = make_kv_limits(config, store().routing_table());
    if (!is_first_map || store().routing_table().is_unsharded_cluster())
      return unsubscribe_moved_shard_channels();
    for (const ClientPtr& client : connected_clients()) close(client);
  }
  // Unsubscribes all clients from shard channels (SSUBSCRIBE) that now belong to another node. Must
  // be called when the leader has changed.
  void unsubscribe_moved_shard_channels() {
    for (const ClientPtr& client : connected_clients())
      client->connection.unsubscribe_moved_shard_channels();
  }
  // Updates each client's permissions from the current ACL rules of its user.
  void refresh_permissions();

  // ---- Iterations of the event loop
  void accept(ClientListener& listener, asio::error_code& error);
  // Executes requests of the program that embeds the server.
  void execute_in_process(std::string requests, InProcessClients::ReplyCallback on_replies) {
    in_process_clients_.submit_requests(std::move(requests), resp_limits_, std::move(on_replies));
  }
  [[nodiscard]] RemoteReadHandler& remote_read_handler() { return remote_read_executor_; }
  void process_socket_events() { io_threads_.serve_event_loop_sockets(); }
  // Executes the buffered requests of the queued clients, and sends their replies.
  void serve();
  // Retries blocked requests and sends cache invalidations. Must be the last call in each loop
  // iteration.
  void end_iteration();
  // Closes half-closed connections whose clients have not disconnected by their deadline.
  void close_expired_lingering_clients() {
    while (!lingering_clients_.empty() &&
           lingering_clients_.front()->close_deadline_ms <= now_ms()) {
      close(ClientPtr(lingering_clients_.front()));
    }
  }
  // Retries paused requests. A request may be paused by CLIENT PAUSE, by a full Raft log, or while
  // waiting for other nodes.
  void resume_paused_clients();
  // Sends a Pub/Sub message to the clients in `subscriber_ids`. Returns the number of recipients.
  std::size_t send_to_subscribers(const PublishedMessage& message, const std::string* pattern,
                                  const Subscriptions::ClientIds& subscriber_ids);

  // ---- For commands; see ServerControl
  void for_each_session(const std::function<void(const Session&)>& visit) const {
    std::vector<ClientPtr> clients = connected_clients();
    std::ranges::sort(clients, {}, &Client::id);
    for (const ClientPtr& client : clients) visit(client->connection.session());
  }
  std::size_t kill_sessions(const std::function<bool(const Session&)>& should_kill,
                            Session& calling_session);
  bool unblock_client(std::uint64_t client_id, bool with_error) {
    return blocked_clients_.unblock_client(
        client_id, with_error ? UnblockReason::kClientUnblockError : UnblockReason::kTimeout);
  }
  // Handles a change of CLIENT PAUSE: retries paused requests, and sets the timer that ends the
  // pause.
  void on_pause_changed();
  // Appends the "clients" section of INFO.
  void append_info_section(std::string& out) const {
    append_clients_info(clients_, max_clients_, blocked_clients_.blocked_request_count(),
                        dependencies_.control, out);
  }
  [[nodiscard]] std::size_t max_clients() const { return max_clients_; }
  [[nodiscard]] std::size_t count() const { return clients_.size(); }
  [[nodiscard]] std::size_t blocked_client_count() const {
    return blocked_clients_.blocked_request_count();
  }
  [[nodiscard]] bool has_io_threads() const { return io_threads_.thread_count() > 0; }

  // Returns the memory usage of all clients. Any thread may call it.
  [[nodiscard]] std::uint64_t memory_bytes() const {
    return memory_bytes_.load(std::memory_order_relaxed);
  }

  // ---- Stopping
  [[nodiscard]] bool has_in_process_requests() const { return !in_process_clients_.is_idle(); }
  // Refuses commands such as BLPOP that are blocked now, or that would block later.
  void stop_blocking() { blocked_clients_.stop(); }
  // Starts the shutdown. Requests are still served, but those that would wait are refused.
  void begin_shutdown() {
    is_stopping_ = true;
    timeout_check_timer_.stop();
    blocked_clients_.stop();
    resume_paused_clients();
  }
  // Closes each connection after its next reply, or after kShutdownIdleTimeoutMs of inactivity.
  // Closing at once could leave a client unsure of a request's outcome. During shutdown, call this
  // function on each tick, starting when the node has no work left.
  void drain_connections() {
    is_draining_ = true;
    for (const ClientPtr& client : connected_clients()) {
      const bool has_pending_requests =
          client->is_waiting_for_output_drain || !client->connection.needs_input();
      if (has_pending_requests || !exceeds_shutdown_idle_timeout(*client)) continue;
      client->connection.mark_closing_for_shutdown();
      add_to_serve_queue(client);
    }
  }
  // Returns whether all requests are answered, and all clients had time to read their replies.
  [[nodiscard]] bool are_connections_drained() const {
    const auto is_idle_too_long = [this](const ClientPtr& client) {
      return exceeds_shutdown_idle_timeout(*client);
    };
    return std::ranges::all_of(clients_ | std::views::values, &Client::is_awaiting_server_exit) &&
           std::ranges::all_of(lingering_clients_, is_idle_too_long) &&
           in_process_clients_.is_idle();
  }
  // Stops the I/O threads. The event loop takes over their sockets.
  void stop_io_threads() {
    io_threads_.stop();
    for (const auto& [id, client] : clients_) client->io_thread = nullptr;
    for (const ClientPtr& client : lingering_clients_) client->io_thread = nullptr;
  }

  // ---- ConnectionHost
  [[nodiscard]] ReplicatedStore& store() override { return dependencies_.store; }
  [[nodiscard]] ServerControl& control() override { return dependencies_.control; }
  [[nodiscard]] const kv::Limits& limits() const override { return kv_limits_; }
  void schedule_connection(std::uint64_t connection_id) override {
    const auto found = clients_.find(connection_id);
    if (found != clients_.end()) add_to_serve_queue(found->second);
  }
  [[nodiscard]] bool has_hung_up(std::uint64_t connection_id) const override {
    const auto found = clients_.find(connection_id);
    return found != clients_.end() && found->second->has_hung_up();
  }
  [[nodiscard]] bool is_under_client_memory_limit() const override {
    return client_memory_limit_bytes_ == 0 || memory_bytes() <= client_memory_limit_bytes_;
  }
  [[nodiscard]] bool is_client_memory_scarce() const override {
    return client_memory_limit_bytes_ != 0 && memory_bytes() > client_memory_limit_bytes_ / 4;
  }
  [[nodiscard]] std::size_t max_reply_bytes() const override { return max_reply_bytes_; }
  // Applies the latest changes to the cluster's ACL users, and updates the clients' permissions.
  void on_acl_users_changed() override;
  [[nodiscard]] BlockedClients* blocked_clients() override { return &blocked_clients_; }

 private:
  using Tcp = asio::ip::tcp;

  static constexpr std::uint64_t kTlsHandshakeTimeoutMs = 10'000;  // measured from accept()
  // A refused TLS client gets an error reply only if fewer than this many handshakes are pending.
  // Sending the error requires a handshake, which is expensive.
  static constexpr std::size_t kMaxHandshakesForErrorReply = 64;
  // How long a graceful close of a connection may take. After that, the node closes it by force.
  static constexpr std::uint64_t kLingerTimeoutMs = 10'000;
  // During shutdown, a client is disconnected once it has been idle for this long.
  static constexpr std::uint64_t kShutdownIdleTimeoutMs = 200;
  static constexpr std::string_view kMaxClientsError = "ERR max number of clients reached";
  static constexpr std::size_t kMaxReplyBytes = 256U << 20;
  // How long requests may wait for this node to load the cluster's ACL users. The time starts again
  // after an election.
  static constexpr std::uint64_t kAclUsersLoadTimeoutMs = 3000;

  // Accepting connections
  void add_client(Tcp::socket socket, IoThread* io_thread, ClientPort port);
  void refuse_client(Tcp::socket socket, IoThread* io_thread, Session session,
                     std::string_view error_text);
  void remove_from_unauthenticated(Client& client) {
    if (std::exchange(client.is_tracked_as_unauthenticated, false))
      unauthenticated_connections_.remove(client.id());
  }
  // Creates the client's TLS session, and starts the handshake timeout. The handshake itself
  // happens during the first read.
  void start_tls_handshake(const ClientPtr& client) {
    client->tls = std::make_unique<tls::Session>(*dependencies_.credentials.client_tls_context);
    client->is_in_first_tls_read = true;
    handshake_deadlines_.emplace_back(now_ms() + kTlsHandshakeTimeoutMs, client->id());
    if (handshake_deadlines_.size() == 1) schedule_handshake_timeout();
  }
  void schedule_handshake_timeout() {
    handshake_timer_.start(dependencies_.loop.time_until(handshake_deadlines_.front().first),
                           [this] { expire_tls_handshakes(); });
  }
  // Disconnects clients whose TLS handshake has timed out, and schedules the next check.
  void expire_tls_handshakes();

  // Reading requests and sending replies
  void handle_socket_event(SocketEvent& event);
  void start_next_read(const ClientPtr& client) {
    // If memory is scarce, shrink an empty input buffer to leave room for other clients' requests.
    if (client->try_begin_read(is_client_memory_scarce())) io_threads_.read(client);
  }
  void handle_read(const ClientPtr& client, const asio::error_code& error, std::size_t bytes_read);
  // Completes a write that had to wait for the client, or was made by an I/O thread.
  void handle_write_completion(const ClientPtr& client, const asio::error_code& error) {
    client->is_writing = false;
    client->shared_message.reset();
    if (error) return handle_io_error(client, error);
    add_to_serve_queue(client);
  }
  // Parses and executes the client's buffered requests, unless the client has too much unsent
  // output.
  void execute_buffered_requests(const ClientPtr& client) {
    client->is_waiting_for_output_drain = client->should_wait_for_output_drain();
    if (!client->is_waiting_for_output_drain) {
      client->input_begin += client->connection.process_input(client->unconsumed_input());
      if (is_draining_ && !client->has_unprocessed_input())
        client->connection.mark_closing_for_shutdown();
    }
    if (client->is_tracked_as_unauthenticated && client->has_completed_login())
      remove_from_unauthenticated(*client);
    enforce_memory_limits(client);
  }
  void serve(const ClientPtr& client);
  void write_output(const ClientPtr& client);
  void send_monitor_output();
  // Queues `client` for the next serve(), unless the client is already queued.
  void add_to_serve_queue(const ClientPtr& client) {
    client->update_memory_usage();  // large replies may pile up before serve() runs
    if (std::exchange(client->is_in_serve_queue, true)) return;
    serve_queue_.push_back(client);
  }

  // ---- InvalidationSender::Host
  [[nodiscard]] Connection* find_connection(std::uint64_t client_id) override {
    const auto found = clients_.find(client_id);
    const bool is_closing_or_unknown =
        found == clients_.end() || found->second->connection.is_closing();
    return is_closing_or_unknown ? nullptr : &found->second->connection;
  }
  // Wraps `text` for sending to many clients. The text counts only once in memory_bytes().
  [[nodiscard]] SharedText make_shared_text(std::string text) override;

  // Closing connections
  void close_outdated_logins(const ChangedUsers& changes);
  void lock_out_cluster_users();
  [[nodiscard]] bool exceeds_shutdown_idle_timeout(const Client& client) const {
    return now_ms() >= client.last_io_at_ms + kShutdownIdleTimeoutMs;
  }
  // Half-closes a connection whose replies are all sent, and waits for the client to disconnect.
  void begin_lingering_close(const ClientPtr& client);
  // Ends a connection after a failed read or write.
  void handle_io_error(const ClientPtr& client, const asio::error_code& error,
                       bool has_read_failed = false) {
    if (client->try_continue_after_reset(error, has_read_failed)) return add_to_serve_queue(client);
    client->log_tls_failure_if_any(control().stats, dependencies_.logger);
    close(client);
  }
  void close(const ClientPtr& client);

  // Enforcing memory limits and timeouts
  void enforce_memory_limits(const ClientPtr& client);
  void evict_largest_clients();
  void evict_client(const ClientPtr& client, std::string_view limit_name) {
    const std::size_t size_bytes = client->memory_counter.size_bytes();
    close(client);
    dependencies_.control.on_client_evicted(client->connection.session(), size_bytes, limit_name);
  }
  void schedule_client_timeout_check();
  [[nodiscard]] bool retry_blocked_requests();

  [[nodiscard]] std::uint64_t now_ms() const { return dependencies_.loop.now_ms(); }
  [[nodiscard]] std::vector<ClientPtr> connected_clients() const {
    std::vector<ClientPtr> clients;
    for (const auto& [id, client] : clients_) {
      if (!client->is_closed) clients.push_back(client);
    }
    return clients;
  }

  const Dependencies dependencies_;
  AccessControl& access_control_;
  kv::Limits kv_limits_;
  resp::Limits resp_limits_;
  // What to do if a write may or may not have committed. True: disconnect the client. False: reply
  // with an error.
  bool disconnects_on_unknown_outcome_ = false;
  const std::size_t max_lingering_clients_;

  // The time at which requests stop waiting for the cluster's ACL users. 0 before the wait begins.
  std::uint64_t acl_users_load_deadline_ms_ = 0;
  bool are_users_current_ = false;  // the last result of has_current_acl_users()

  // Limits from the configuration that can change while the node runs
  std::size_t max_clients_ = 0;
  std::uint64_t client_memory_limit_bytes_ = 0;  // 0: no limit
  std::size_t max_reply_bytes_ = 0;
  std::uint64_t idle_timeout_ms_ = 0;  // 0: no timeout
  OutputBufferLimits output_limits_;

  std::atomic<std::uint64_t> memory_bytes_{0};
  IoThreads io_threads_;
  HashMap<std::uint64_t, ClientPtr> clients_;  // all clients, by session id
  std::uint64_t next_client_id_ = 1;
  UnauthenticatedConnections unauthenticated_connections_;  // clients that have not logged in yet
  std::vector<ClientPtr> serve_queue_;           // clients to serve at the end of this iteration
  std::vector<ClientPtr> clients_being_served_;  // clients that serve() is serving now
  std::deque<ClientPtr> lingering_clients_;  // half-closed clients, oldest first; not in clients_
  // The deadline (in ms) and client id of each TLS handshake, oldest first.
  std::deque<std::pair<std::uint64_t, std::uint64_t>> handshake_deadlines_;

  InProcessClients in_process_clients_{*this};
  RemoteReadExecutor remote_read_executor_{*this};
  BlockedClients blocked_clients_;
  InvalidationSender invalidation_sender_{dependencies_.control.tracked_keys, *this};
  std::optional<std::uint64_t> next_blocked_request_deadline_ms_;

  LoopTimer handshake_timer_;
  LoopTimer unpause_timer_;
  LoopTimer timeout_check_timer_;
  // Wakes the event loop at the next deadline of a blocked request, such as BLPOP.
  LoopTimer blocked_request_timer_;
  bool is_stopping_ = false;
  // Whether drain_connections() was called. Each connection then closes once its input is
  // processed.
  bool is_draining_ = false;
  bool is_any_client_over_soft_limit_ = false;  // some client's output may be above its soft limit
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Clients::Clients(Dependencies dependencies, const Config& config)
    : dependencies_(dependencies),
      access_control_(dependencies.control.access),
      max_lingering_clients_(open_file_budget(config).closing_client_files),
      io_threads_(dependencies.loop, [this](SocketEvent& event) { handle_socket_event(event); }),
      handshake_timer_(dependencies.loop),
      unpause_timer_(dependencies.loop),
      timeout_check_timer_(dependencies.loop),
      blocked_request_timer_(dependencies.loop) {
  disconnects_on_unknown_outcome_ =
      config.client.on_unknown_outcome == Config::UnknownOutcomePolicy::kDisconnect;
  if (!dependencies_.store.has_loaded_acl_users()) {
    access_control_.users.restrict_until_cluster_users_loaded(all_commands());
    access_control_.should_wait_for_acl_users = true;
  }
  // Behind a load balancer, CLIENT KILL may reach another node than CLIENT ID did. So each node has
  // its own range of ids. They stay below 2^53, because some clients parse them as doubles.
  constexpr std::uint64_t kIdsPerNode = 1'000'000'000'000;
  constexpr std::uint64_t kIdRangeCount = 9'000;
  if (config.client.mode != ServerMode::kCluster)
    next_client_id_ += (config.node.id - 1) % kIdRangeCount * kIdsPerNode;
  io_threads_.start(config.node.threads - 1);
}

// Closes all sockets. The node is already destroyed, so no request may be executed any more.
inline Clients::~Clients() {
  io_threads_.stop_without_handling_events();
  asio::error_code ignored;
  for (auto& [id, client] : clients_) client->socket.close(ignored);
  for (const ClientPtr& client : lingering_clients_) client->socket.close(ignored);
}

inline void Clients::apply_config(const Config& config) {
  resp_limits_ = resp::Limits::for_size(config.limits.max_request_size_bytes);
  for (const auto& [id, client] : clients_) client->connection.set_parser_limits(resp_limits_);
  kv_limits_ = make_kv_limits(config, store().routing_table());
  max_clients_ = config.limits.max_concurrent_client_connections;
  client_memory_limit_bytes_ = max_total_client_memory_bytes(config);
  output_limits_ = output_buffer_limits(config);
  idle_timeout_ms_ = config.client.timeout * 1000;
  // While a reply is being built, its string can allocate twice the reply's size. So limit replies
  // to half of the clients' memory limit, and to half of the output buffer limit.
  max_reply_bytes_ = kMaxReplyBytes;
  for (const std::uint64_t limit_bytes :
       {client_memory_limit_bytes_, output_limits_.normal.hard_bytes}) {
    if (limit_bytes != 0)
      max_reply_bytes_ = std::min<std::size_t>(max_reply_bytes_, limit_bytes / 2);
  }
  refresh_permissions();
  schedule_client_timeout_check();
}

inline void Clients::on_acl_users_changed() {
  const bool is_awaiting_users = access_control_.users.is_awaiting_cluster_users();
  const bool are_users_loaded = dependencies_.store.has_loaded_acl_users();
  const bool were_users_current =
      std::exchange(are_users_current_, dependencies_.store.has_current_acl_users());
  ChangedUsers changed_users = dependencies_.store.take_changed_users();
  if (!changed_users.empty()) {
    if (changed_users.key_event_letters)
      control().on_key_event_setting_applied(*changed_users.key_event_letters);
    if (!were_users_current && !is_awaiting_users) close_outdated_logins(changed_users);
    access_control_.users.apply_cluster_user_changes(std::move(changed_users), all_commands());
    refresh_permissions();
  }
  if (!is_awaiting_users) {
    if (!are_users_loaded) lock_out_cluster_users();
    return;
  }
  if (are_users_loaded) {
    access_control_.users.mark_cluster_users_loaded();
    for (const ClientPtr& client : connected_clients())
      client->connection.recheck_login_after_acl_load();
  }
  if (access_control_.should_wait_for_leader || acl_users_load_deadline_ms_ == 0) {
    acl_users_load_deadline_ms_ = now_ms() + kAclUsersLoadTimeoutMs;
  }
  const bool was_waiting_for_users =
      std::exchange(access_control_.should_wait_for_acl_users,
                    !are_users_loaded && now_ms() < acl_users_load_deadline_ms_);
  if (was_waiting_for_users && !access_control_.should_wait_for_acl_users) resume_paused_clients();
}

// Closes the connections of users that lost a password while this node was behind. A client may
// have logged in with it after the cluster had removed it.
inline void Clients::close_outdated_logins(const ChangedUsers& changes) {
  for (const ClientPtr& client : connected_clients()) {
    const std::string& name = client->connection.session().user;
    const auto changed = changes.users.find(name);
    const Account* account = access_control_.users.find(name);
    if (changed != changes.users.end() && changed->second && account != nullptr &&
        !changed->second->accepts_all_logins_of(account->user))
      client->connection.close_if_cluster_user();
  }
}

// Disconnects and refuses the cluster's users, because their rights may have been revoked.
inline void Clients::lock_out_cluster_users() {
  dependencies_.logger.warn("refuses clients until it has caught up, because users have changed");
  access_control_.users.restrict_until_cluster_users_loaded(all_commands());
  for (const ClientPtr& client : connected_clients()) client->connection.close_if_cluster_user();
  refresh_permissions();
}

inline void Clients::refresh_permissions() {
  for (const ClientPtr& client : connected_clients()) {
    client->connection.refresh_permissions();
    if (client->has_completed_login()) remove_from_unauthenticated(*client);
    if (!client->connection.is_closing()) continue;
    (void)blocked_clients_.unblock_client(client->id(), UnblockReason::kClientUnblockError);
    add_to_serve_queue(client);
  }
}

// ---- Accepting ----------------------------------------------------------------------------------

// Accepts the next client, or refuses it if no file descriptor is left. Descriptors can run out
// before the client limit is reached. For example, a program that embeds the server may have opened
// many files.
inline void Clients::accept(ClientListener& listener, asio::error_code& error) {
  IoThread* io_thread = io_threads_.thread_for_new_client(clients_.size());
  Tcp::socket socket = listener.accept(io_threads_.io_context_for(io_thread), error);
  if (!error) return add_client(std::move(socket), io_thread, listener.port);
  if (!ClientListener::is_out_of_descriptors_error(error)) return;
  const std::string error_reply = "-" + std::string(kMaxClientsError) + "\r\n";
  if (!listener.refuse_next_client(listener.port.uses_tls ? "" : error_reply)) return;
  ++dependencies_.control.stats.connections_rejected;
  dependencies_.logger.warn("refused a client", {{"reason", error.message()}});
  error.clear();
}

inline void Clients::add_client(Tcp::socket socket, IoThread* io_thread, ClientPort port) {
  ++dependencies_.control.stats.connections_received;
  const std::optional<ConnectionAddresses> addresses = addresses_of(socket);
  if (!addresses) return;  // the client has disconnected
  asio::error_code ignored;
  socket.non_blocking(true, ignored);
  socket.set_option(Tcp::no_delay(true), ignored);
  enable_tcp_keepalive(socket);
  Session session = control().new_session(port);
  session.id = next_client_id_++;
  session.address = addresses->remote;
  session.local_address = addresses->local;
  session.database_count = kv_limits_.database_count;
  session.closes_on_unknown_outcome = disconnects_on_unknown_outcome_;
  session.connected_at_ms = session.last_active_at_ms = now_ms();
  const bool is_denied =
      access_control_.is_denied_by_protected_mode(session.address, session.local_address);
  const bool must_make_room = clients_.size() >= max_clients_ && !is_denied;
  if (const auto unauthenticated_id =
          must_make_room ? unauthenticated_connections_.next_to_close() : std::nullopt) {
    ++control().stats.connections_rejected;
    close(ClientPtr(clients_.at(*unauthenticated_id)));
  }
  // Refuse the new client if there are too many clients or they use too much memory. Eviction alone
  // may not free enough, because an evicted client holds memory until its requests finish.
  const bool is_overloaded = clients_.size() >= max_clients_ || !is_under_client_memory_limit();
  const bool must_refuse = is_overloaded || is_denied;
  if (must_refuse) ++dependencies_.control.stats.connections_rejected;
  if (must_refuse && !port.uses_tls) {
    return refuse_client(std::move(socket), io_thread, std::move(session),
                         is_overloaded ? kMaxClientsError : kProtectedModeError);
  }
  // If the node is overloaded, disconnect a TLS client without an error reply, as Redis does. The
  // reply would require an expensive handshake.
  if (is_overloaded || (must_refuse && handshake_deadlines_.size() >= kMaxHandshakesForErrorReply))
    return;
  connection_commands::reset_to_default_user(session, access_control_);
  auto client = std::make_shared<Client>(std::move(socket), io_thread, *this, resp_limits_,
                                         std::move(session), memory_bytes_);
  client->last_io_at_ms = now_ms();
  client->is_denied_by_protected_mode = must_refuse;
  clients_.emplace(client->id(), client);
  if (io_thread != nullptr) io_thread->increment_client_count();
  if (port.uses_tls) start_tls_handshake(client);
  client->is_tracked_as_unauthenticated = !client->has_completed_login();
  if (client->is_tracked_as_unauthenticated) {
    unauthenticated_connections_.add(client->id(),
                                     host_of_address(client->connection.session().address));
  }
  start_next_read(client);
}

// Sends `error_text` as an error reply, and ends the connection without waiting for a request, as
// Redis does.
inline void Clients::refuse_client(Tcp::socket socket, IoThread* io_thread, Session session,
                                   std::string_view error_text) {
  const std::string error_reply = "-" + std::string(error_text) + "\r\n";
  asio::error_code error;
  socket.write_some(asio::buffer(error_reply), error);
  if (error) return;
  if (io_thread != nullptr) io_thread->increment_client_count();
  begin_lingering_close(std::make_shared<Client>(std::move(socket), io_thread, *this, resp_limits_,
                                                 std::move(session), memory_bytes_));
}

inline void Clients::expire_tls_handshakes() {
  while (!handshake_deadlines_.empty()) {
    const auto [deadline_ms, id] = handshake_deadlines_.front();
    const auto found = clients_.find(id);
    const ClientPtr client = found == clients_.end() ? nullptr : found->second;
    const bool is_handshake_over =
        !client || client->is_closed ||
        (client->tls->is_established() && !client->is_denied_by_protected_mode);
    if (!is_handshake_over && deadline_ms > now_ms()) return schedule_handshake_timeout();
    if (!is_handshake_over && !client->is_denied_by_protected_mode)
      client->log_tls_error("the handshake timed out", control().stats, dependencies_.logger);
    if (!is_handshake_over) close(client);
    handshake_deadlines_.pop_front();
  }
}

// ---- Reading and executing ----------------------------------------------------------------------

inline void Clients::handle_socket_event(SocketEvent& event) {
  const ClientPtr client = std::static_pointer_cast<Client>(std::move(event.client));
  switch (event.kind) {
    case SocketEvent::Kind::kRead:
      return handle_read(client, event.error, event.bytes_read);
    case SocketEvent::Kind::kWritten:
      return handle_write_completion(client, event.error);
    case SocketEvent::Kind::kClosed:
      return client->free_buffers();
  }
}

inline void Clients::handle_read(const ClientPtr& client, const asio::error_code& error,
                                 std::size_t bytes_read) {
  client->is_reading = client->is_in_first_tls_read = false;
  if (client->is_closed) return;
  // Keep the connection open after EOF, because a half-closed client still waits for replies.
  const bool needs_handshake = client->tls && !client->tls->is_established();
  client->has_received_eof = error == asio::error::eof && !needs_handshake;
  if (client->has_received_eof) client->connection.on_input_eof();
  const bool is_past_close_deadline = !client->has_received_eof && client->close_deadline_ms != 0 &&
                                      now_ms() > client->close_deadline_ms;
  if (error && !client->has_received_eof) return handle_io_error(client, error, true);
  if (is_past_close_deadline) return close(client);
  if (client->is_lingering)
    return client->has_received_eof ? close(client) : start_next_read(client);
  client->input_end += bytes_read;
  client->last_io_at_ms = now_ms();
  dependencies_.control.stats.bytes_read += bytes_read;
  ++dependencies_.control.stats.socket_reads;
  if (client->io_thread != nullptr) ++dependencies_.control.stats.threaded_reads;
  client->is_denied_by_protected_mode ? client->connection.close_with_error(kProtectedModeError)
                                      : execute_buffered_requests(client);
  add_to_serve_queue(client);
}

// ---- Replying -----------------------------------------------------------------------------------

// Retries blocked requests, such as BLPOP, and sets the timer for their next deadline. Returns
// whether any request was retried.
inline bool Clients::retry_blocked_requests() {
  const bool has_retried = blocked_clients_.run_wakeups_and_timeouts(dependencies_.store, now_ms());
  if (const auto deadline_ms = blocked_clients_.next_deadline_ms();
      deadline_ms != next_blocked_request_deadline_ms_) {
    next_blocked_request_deadline_ms_ = deadline_ms;
    blocked_request_timer_.stop();
    if (deadline_ms) {
      blocked_request_timer_.start(dependencies_.loop.time_until(*deadline_ms),
                                   [this] { next_blocked_request_deadline_ms_.reset(); });
    }
  }
  return has_retried;
}

inline void Clients::serve() {
  on_acl_users_changed();
  (void)retry_blocked_requests();
  invalidation_sender_.send_pending_invalidations(dependencies_.store);
  if (std::exchange(dependencies_.control.tracked_keys.awaits_key_change_reports, false))
    resume_paused_clients();
  in_process_clients_.serve();
  remote_read_executor_.free_answered_reads();
  std::swap(serve_queue_, clients_being_served_);
  for (const ClientPtr& client : clients_being_served_) serve(client);
  clients_being_served_.clear();
  if (dependencies_.control.monitor_feed.has_clients()) send_monitor_output();
  io_threads_.submit_tasks();
}

inline void Clients::end_iteration() {
  const bool has_retried = retry_blocked_requests();
  invalidation_sender_.send_pending_invalidations(dependencies_.store);
  if (has_retried || !serve_queue_.empty()) dependencies_.loop.schedule_iteration();
}

inline void Clients::serve(const ClientPtr& client) {
  client->is_in_serve_queue = false;
  if (client->is_closed) {
    if (client->connection.are_all_requests_answered()) clients_.erase(client->id());
    return;
  }
  if (client->is_lingering) return;
  Connection& connection = client->connection;
  if (client->is_waiting_for_output_drain || !connection.needs_input())
    execute_buffered_requests(client);
  if (!client->is_closed) client->free_consumed_input();
  if (!client->is_closed) write_output(client);
  if (!client->is_closed) enforce_memory_limits(client);
  if (client->is_closed) return;
  const bool is_closing = connection.is_closing();
  if (is_closing && client->close_deadline_ms == 0) {
    client->close_deadline_ms = now_ms() + kLingerTimeoutMs;
  }
  const bool is_input_done = is_closing || (client->has_received_eof && connection.needs_input());
  if (is_input_done && connection.are_all_requests_answered() && !client->has_unsent_output()) {
    return client->has_received_eof ? close(client) : begin_lingering_close(client);
  }
  if (!client->is_writing && !connection.peek_output().empty()) add_to_serve_queue(client);
  const bool should_read_more = client->is_waiting_for_output_drain || connection.needs_input() ||
                                client->should_read_while_blocked();
  if (is_closing || should_read_more) return start_next_read(client);
  if (connection.can_process_input()) add_to_serve_queue(client);
}

inline void Clients::write_output(const ClientPtr& client) {
  if (client->is_writing || client->connection.peek_output().empty()) return;
  client->fill_send_buffer(dependencies_.control.stats);
  asio::error_code error;
  client->is_writing = true;
  client->is_writing = !io_threads_.write(client, error);
  if (!client->is_writing) client->shared_message.reset();
  if (error) handle_io_error(client, error);
}

// ---- Messages

inline std::size_t Clients::send_to_subscribers(const PublishedMessage& message,
                                                const std::string* pattern,
                                                const Subscriptions::ClientIds& subscriber_ids) {
  std::size_t receiver_count = 0;
  std::array<SharedText, 2> encoded_messages;  // the message, encoded in RESP2 and in RESP3
  for (const std::uint64_t id : subscriber_ids) {
    const auto found = clients_.find(id);
    if (found == clients_.end() || found->second->connection.is_closing()) continue;
    Connection& connection = found->second->connection;
    const Session& session = connection.session();
    if (!session.is_in_audience_of(message, pattern)) continue;
    const resp::Protocol protocol = session.protocol;
    SharedText& encoded_message = encoded_messages[protocol == resp::Protocol::kResp3 ? 1 : 0];
    if (!encoded_message)
      encoded_message = make_shared_text(encode_pubsub_message(message, pattern, protocol));
    connection.send_push_message(encoded_message);
    add_to_serve_queue(found->second);
    ++receiver_count;
  }
  dependencies_.control.stats.messages_delivered += receiver_count;
  return receiver_count;
}

// Wraps `text` in a shared pointer. The text counts towards memory_bytes_ until it is freed, which
// must happen on the event loop.
inline SharedText Clients::make_shared_text(std::string text) {
  auto owned_text = std::make_unique<const std::string>(std::move(text));
  const std::size_t size_bytes = owned_text->capacity();
  memory_bytes_.fetch_add(size_bytes, std::memory_order_relaxed);
  return SharedText(owned_text.release(), [this, size_bytes](const std::string* text_to_free) {
    memory_bytes_.fetch_sub(size_bytes, std::memory_order_relaxed);
    delete text_to_free;
  });
}

// Sends new lines to MONITOR clients. Disconnects clients that read too slowly, to bound their
// memory usage.
inline void Clients::send_monitor_output() {
  constexpr std::size_t kMaxMonitorBacklogBytes = 8 << 20;
  const std::string monitor_lines = dependencies_.control.monitor_feed.take_lines();
  if (monitor_lines.empty()) return;
  std::erase_if(dependencies_.control.monitor_feed.client_ids, [&](std::uint64_t id) {
    const auto found = clients_.find(id);
    if (found == clients_.end()) return true;
    const ClientPtr client = found->second;
    const Connection& connection = client->connection;
    if (connection.is_closing() || !connection.session().is_monitor) return true;
    client->connection.send_monitor_output(monitor_lines);
    add_to_serve_queue(client);
    if (client->memory_counter.size_bytes() <= kMaxMonitorBacklogBytes) return false;
    ++dependencies_.control.stats.clients_over_output_limit;
    evict_client(client, "8 MB for MONITOR");
    return true;
  });
}

// ---- Ending -------------------------------------------------------------------------------------

// Half-closes a connection whose replies are all sent, then reads and discards further input.
// Closing with unread bytes would reset the connection, and the client could lose its last replies.
inline void Clients::begin_lingering_close(const ClientPtr& client) {
  remove_from_unauthenticated(*client);
  clients_.erase(client->id());
  if (lingering_clients_.size() >= max_lingering_clients_)
    close(ClientPtr(lingering_clients_.front()));
  client->is_lingering = true;
  client->close_deadline_ms = now_ms() + kLingerTimeoutMs;
  lingering_clients_.push_back(client);
  io_threads_.half_close(client);
  start_next_read(client);
}

// Closes the socket. The Client object stays in clients_ until its requests in flight finish,
// because they point to it.
inline void Clients::close(const ClientPtr& client) {
  if (client->is_closed) return;
  client->is_closed = true;
  remove_from_unauthenticated(*client);
  client->connection.on_disconnected();
  if (io_threads_.close(client)) client->free_buffers();
  client->update_memory_usage();
  if (client->is_lingering) std::erase(lingering_clients_, client);
  if (client->connection.are_all_requests_answered()) clients_.erase(client->id());
}

// ---- Limits -------------------------------------------------------------------------------------

inline void Clients::enforce_memory_limits(const ClientPtr& client) {
  client->update_memory_usage();
  const bool is_pubsub = client->connection.session().subscriber.has_subscriptions();
  if (client->exceeds_output_limit(is_pubsub ? output_limits_.pubsub : output_limits_.normal,
                                   now_ms())) {
    ++dependencies_.control.stats.clients_over_output_limit;
    evict_client(client, "client-output-buffer-limit");
  } else if (client->over_soft_limit_since_ms != 0 &&
             !std::exchange(is_any_client_over_soft_limit_, true)) {
    schedule_client_timeout_check();
  }
  if (!is_under_client_memory_limit()) evict_largest_clients();
}

// Disconnects the clients that use the most memory, as Redis does. Continues until a sixteenth of
// the limit is free, so that eviction is needed less often.
inline void Clients::evict_largest_clients() {
  const std::vector<ClientPtr> clients = in_order_of_eviction(connected_clients());
  const std::uint64_t target_memory_bytes =
      client_memory_limit_bytes_ - client_memory_limit_bytes_ / 16;
  for (const ClientPtr& client : clients) {
    if (memory_bytes() <= target_memory_bytes) return;
    ++dependencies_.control.stats.clients_evicted;
    evict_client(client, "maxmemory-clients");
  }
}

// Starts a timer that checks every second for clients that are idle or above their soft output
// limit. The timer runs only while there is something to check.
inline void Clients::schedule_client_timeout_check() {
  timeout_check_timer_.stop();
  if ((idle_timeout_ms_ == 0 && !is_any_client_over_soft_limit_) || is_stopping_) return;
  timeout_check_timer_.start(std::chrono::seconds(1), [this] {
    // enforce_memory_limits() may set this again.
    is_any_client_over_soft_limit_ = false;
    for (const ClientPtr& client : connected_clients()) {
      if (idle_timeout_ms_ != 0 && client->idle_ms(now_ms()) > idle_timeout_ms_) close(client);
      if (!client->is_closed && client->over_soft_limit_since_ms != 0)
        enforce_memory_limits(client);
    }
    schedule_client_timeout_check();
  });
}

// ---- Commands -----------------------------------------------------------------------------------

inline std::size_t Clients::kill_sessions(const std::function<bool(const Session&)>& should_kill,
                                          Session& calling_session) {
  std::vector<ClientPtr> clients_to_kill = connected_clients();
  std::erase_if(clients_to_kill,
                [&](const auto& c) { return !should_kill(c->connection.session()); });
  for (const ClientPtr& client : clients_to_kill) {
    if (client->id() == calling_session.id) calling_session.close_after_reply = true;
    if (client->id() != calling_session.id) close(client);
  }
  return clients_to_kill.size();
}

inline void Clients::on_pause_changed() {
  resume_paused_clients();
  unpause_timer_.stop();
  if (!access_control_.are_clients_paused()) return;
  unpause_timer_.start(dependencies_.loop.time_until(access_control_.paused_until_ms()), [this] {
    if (now_ms() >= access_control_.paused_until_ms()) access_control_.unpause_clients();
    on_pause_changed();
  });
}

// Resumes all paused clients, starting with the one that has waited longest. In any other order,
// that client could starve when the Raft log has room for only a few requests. A request that still
// has to wait is paused again.
inline void Clients::resume_paused_clients() {
  in_process_clients_.on_pause_changed();
  for (const ClientPtr& client : paused_longest_first(connected_clients())) {
    client->connection.resume_paused_requests();
    add_to_serve_queue(client);
  }
}

}  // namespace seshat

#endif  // SESHAT_SERVER_CLIENTS_HPP
