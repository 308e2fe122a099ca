// SPDX-License-Identifier: Apache-2.0
// seshat/database/embedded_node.hpp - the node behind a Database: a server on its own thread.
//
//   any thread ── execute(requests) ──> Server's event loop ──> replies ──> the caller's callback
//
// src/library/database.cpp compiles this once, for the library `seshat`.
//
// Guarantees: each callback is called exactly once, even if the node fails or is closed.
// Bounds:     operations in flight use at most kMaxInFlightBytes. The excess fails with kBusy.
// Threads:    any thread may call execute().
#ifndef SESHAT_DATABASE_EMBEDDED_NODE_HPP
#define SESHAT_DATABASE_EMBEDDED_NODE_HPP

#include <atomic>
#include <cstddef>
#include <functional>
#include <memory>
#include <mutex>
#include <string>
#include <string_view>
#include <thread>
#include <utility>
#include <vector>

#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/config/credentials.hpp"
#include "seshat/database.hpp"
#include "seshat/raft.hpp"
#include "seshat/resp.hpp"
#include "seshat/server.hpp"

namespace seshat {

namespace database_detail {

// Converts the options of a Database to server settings. The options pass through the daemon's
// command-line parser, so the same rules and error messages apply.
inline Settings to_server_settings(const Database::Options& options) {
  Arguments arguments;
  const auto add_flag = [&](const std::string& key, const std::string& value) {
    if (!value.empty()) arguments.push_back("--" + key + "=" + value);
  };
  std::string members_text;
  for (const auto& [id, addr] : options.members) {
    if (!members_text.empty()) members_text += ',';
    members_text.append(std::to_string(id)).append("=").append(addr);
  }
  add_flag("node.data_dir", options.data_dir);
  add_flag("node.id", std::to_string(options.id));
  add_flag("node.client_addr", options.client_addr);
  add_flag("node.internal_addr", options.internal_addr);
  add_flag("cluster.initial_members", members_text);
  add_flag("cluster.join_addr", options.join_addr);
  add_flag("client.mode", "standalone");
  arguments.emplace_back("--admin.http_addr=");  // no HTTP port, unless `options.settings` sets one
  add_flag("storage.memory_mb", std::to_string(options.memory_mb));
  if (options.client_addr.empty()) {
    add_flag("node.client_addr", "localhost:1");  // a placeholder to pass validation; cleared below
    add_flag("node.threads", "1");
    add_flag("limits.max_concurrent_client_connections", "1");
  }
  for (const auto& [key, value] : options.settings) arguments.push_back("--" + key + "=" + value);
  Settings settings = load_server_settings(arguments, {});
  for (std::vector<ConfigDiagnostic>* diagnostics :
       {&settings.config_result.problems, &settings.config_result.warnings}) {
    for (ConfigDiagnostic& diagnostic : *diagnostics) {
      // The options were converted to command-line flags internally. Keep those flags out of the
      // error message, because the caller has never seen them.
      if (!diagnostic.setting_path.empty()) diagnostic.source.clear();
      if (diagnostic.message != "unknown flag; --help lists all") continue;
      diagnostic.source.erase(0, 2);
      diagnostic.message = "unknown setting; seshat.toml.example lists all";
    }
  }
  if (options.client_addr.empty()) {  // the node opens no client port
    settings.config_result.config.node.client_addr.clear();
    settings.config_result.config.node.advertise_client_addr.clear();
  }
  return settings;
}

}  // namespace database_detail

// The node behind a Database: an in-process server that runs on its own thread.
class EmbeddedNode final : public Database::Node {
 public:
  [[nodiscard]] static Result<std::unique_ptr<EmbeddedNode>> start(Database::Options options) {
    if (options.data_dir.empty()) return Error{"data_dir must name a directory for the data"};
    Settings settings = database_detail::to_server_settings(options);
    std::string error_text;
    for (const ConfigDiagnostic& problem : settings.config_result.problems) {
      error_text += (error_text.empty() ? "" : "\n") + problem.text();
    }
    if (!error_text.empty()) return Error{error_text};
    settings.config_result.config.log.level = options.log_level;
    if (!options.log) options.log = [](std::string_view) {};
    const Logger logger(options.log_level, settings.config_result.config.log.format,
                        std::move(options.log));
    logger.enable_rate_limit();
    for (const ConfigDiagnostic& warning : settings.config_result.warnings)
      logger.warn(warning.text());
    std::unique_ptr<EmbeddedNode> node(
        new EmbeddedNode(std::move(settings), std::move(options.on_failure)));
    auto server = open_server(node->settings_.config_result.config, node->settings_.credentials,
                              logger, nullptr);
    if (!server) return server.error();
    node->server_ = std::move(*server);
    node->thread_ = std::thread([self = node.get()] { self->run_server(); });
    return node;
  }

  ~EmbeddedNode() override { close(); }
  EmbeddedNode(const EmbeddedNode&) = delete;
  EmbeddedNode& operator=(const EmbeddedNode&) = delete;

  void execute(std::string requests, RepliesCallback done) override {
    const auto operation = std::make_shared<Operation>(*this, requests.size(), std::move(done));
    if (operation->is_too_large()) {
      return operation->fail(
          {DatabaseError::Reason::kRefused, "an operation must be smaller than " +
                                                std::to_string(kMaxInFlightBytes >> 20) +
                                                " MB; nothing was done"});
    }
    if (in_flight_bytes_ > kMaxInFlightBytes) {
      return operation->fail(
          {DatabaseError::Reason::kBusy, "too many operations are in progress; nothing was done"});
    }
    std::unique_lock lock(mutex_);
    if (server_ && !is_closing_) {
      return server_->execute(std::move(requests), [operation](const std::string& replies) {
        operation->deliver_replies(replies);
      });
    }
    std::string error_text = "the node has stopped: " + stop_reason_ + "; nothing was done";
    lock.unlock();
    operation->fail({DatabaseError::Reason::kStopped, std::move(error_text)});
  }

  [[nodiscard]] bool is_in_callback() const override {
    return callback_thread_ == std::this_thread::get_id();
  }

  void close() override {
    raft::require(!is_in_callback(), "a callback must not destroy its Database");
    {
      const std::lock_guard lock(mutex_);
      is_closing_ = true;
      if (server_) {
        stop_reason_ = "the database was closed";
        server_->stop();
      }
    }
    if (thread_.joinable()) thread_.join();
  }

 private:
  static constexpr std::size_t kMaxInFlightBytes = 256U << 20;

  // An operation in progress. If the server destroys the operation without replying, the callback
  // gets an error.
  class Operation {
   public:
    Operation(EmbeddedNode& node, std::size_t request_bytes, RepliesCallback done)
        : node_(node),
          estimated_memory_bytes_(request_bytes + kOverheadBytes),
          on_done_(std::move(done)) {
      node_.in_flight_bytes_ += estimated_memory_bytes_;
    }
    ~Operation();
    Operation(const Operation&) = delete;
    Operation& operator=(const Operation&) = delete;

    [[nodiscard]] bool is_too_large() const { return estimated_memory_bytes_ > kMaxInFlightBytes; }
    void deliver_replies(std::string_view replies);
    void fail(DatabaseError error);

   private:
    static constexpr std::size_t kOverheadBytes = 4096;  // estimated memory cost per operation
    EmbeddedNode& node_;
    const std::size_t estimated_memory_bytes_;
    RepliesCallback on_done_;  // the callback; empty after it was called
  };

  EmbeddedNode(Settings settings, std::function<void(const std::string&)> on_failure)
      : settings_(std::move(settings)), on_failure_(std::move(on_failure)) {}

  // Runs the server until it stops, then destroys it. The server's destructor runs the remaining
  // callbacks, which may call execute(). So mutex_ must not be held at that point, or they would
  // deadlock.
  void run_server() {
    name_this_thread("seshat");
    const Result<void> run_result = server_->run();
    std::unique_ptr<Server> server;
    bool was_closed = false;
    {
      const std::lock_guard lock(mutex_);
      server = std::move(server_);
      was_closed = is_closing_;
      if (!run_result) {
        stop_reason_ = run_result.error().text;
      } else if (!was_closed) {
        stop_reason_ = "it was removed from its cluster, or told to shut down";
      }
    }
    server.reset();
    if (was_closed || !on_failure_) return;
    callback_thread_ = std::this_thread::get_id();
    on_failure_(stop_reason_);
    callback_thread_ = std::thread::id();
  }

  Settings settings_;
  std::function<void(const std::string&)> on_failure_;
  std::atomic<std::size_t> in_flight_bytes_{0};
  std::atomic<std::thread::id> callback_thread_;  // the thread that is running a callback, if any
  std::mutex mutex_;                              // guards the next three members
  std::unique_ptr<Server> server_;                // null: the node has stopped
  bool is_closing_ = false;
  std::string stop_reason_;
  std::thread thread_;
};

// ---- Operations ---------------------------------------------------------------------------------

inline EmbeddedNode::Operation::~Operation() {
  node_.in_flight_bytes_ -= estimated_memory_bytes_;
  if (on_done_) {
    fail({DatabaseError::Reason::kUnknown,
          "the node stopped while the operation was in progress; it may or may not have happened"});
  }
}

inline void EmbeddedNode::Operation::fail(DatabaseError error) {
  std::exchange(on_done_, nullptr)(std::move(error));
}

inline void EmbeddedNode::Operation::deliver_replies(std::string_view replies) {
  resp::ReplyParser parser(resp::Limits::none());
  std::vector<resp::Value> values;
  while (parser.parse(replies) == resp::Status::kComplete) {
    replies.remove_prefix(parser.consumed());
    values.push_back(parser.take());
  }
  if (values.empty()) values.emplace_back();  // SHUTDOWN has no reply, so report a null
  node_.callback_thread_ = std::this_thread::get_id();
  std::exchange(on_done_, nullptr)(std::move(values));
  node_.callback_thread_ = std::thread::id();
}

}  // namespace seshat

#endif  // SESHAT_DATABASE_EMBEDDED_NODE_HPP
