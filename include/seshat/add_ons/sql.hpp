// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql.hpp - PostgreSQL, replicated by the cluster (docs/sql.md).
//
//   sql/on_node.hpp            the Raft group that replicates the WAL
//   sql/server.hpp             PostgreSQL and the ports for its clients
//   sql/sql_redis_bridge.hpp   how SQL reaches the keys
//
// Build:   with SESHAT_SEPARATE_UNITS, src/units/node.cpp and sql.cpp compile the first two.
// Threads: the event loop.
#ifndef SESHAT_ADD_ONS_SQL_HPP
#define SESHAT_ADD_ONS_SQL_HPP

#include <algorithm>
#include <filesystem>
#include <iterator>
#include <memory>
#include <optional>

#include "seshat/add_ons/sql/server.hpp"
#include "seshat/add_ons/sql/settings_text.hpp"
#include "seshat/add_ons/sql/sql_redis_bridge.hpp"
#include "seshat/config/rules.hpp"
#include "seshat/server/add_on.hpp"
#include "seshat/server/clients.hpp"
#include "seshat/server/commands/admin.hpp"
#include "seshat/server/requests.hpp"
#ifndef SESHAT_SEPARATE_UNITS
#include "seshat/add_ons/sql/on_node.hpp"
#endif

namespace seshat {

class SqlOnServer final : public ServerAddOn, public sql::MetricsSource {
 public:
  explicit SqlOnServer(ServerParts& server) : server_(server) {}

  [[nodiscard]] Result<void> start() override {
    auto* owner = find_part<sql::RaftGroupOwner>(server_.node->add_ons());
    if (owner == nullptr) {
      std::error_code ignored_error;
      if (std::filesystem::exists(server_.config.node.data_dir + "/sql", ignored_error))
        server_.logger.warn(
            "the data directory has an SQL database, but sql.enabled is not set; if no node has "
            "that setting, backups leave the database out");
      return {};
    }
    bridge_.emplace(server_.server, server_.node->store(), server_.clients->limits(),
                    server_.config);
    auto opened = open_sql_server(
        {server_.config, owner->raft_group(), *bridge_, server_.credentials.sql_tls_context},
        server_.logger);
    if (!opened) return opened.error();
    sql_ = *std::move(opened);
    return {};
  }
  void tick() override {
    if (sql_) bridge_->refresh_cluster_state(acl_status());
  }
  void on_settings_changed() override {
    if (sql_) sql_->set_tls_context(server_.credentials.sql_tls_context);
  }
  [[nodiscard]] bool poll_shutdown_preparation() override {
    return !sql_ || sql_->poll_shutdown_preparation();
  }
  void close() override { sql_.reset(); }
  [[nodiscard]] std::optional<sql::Metrics> sql_metrics() const override {
    return sql_ ? std::optional(sql_->metrics()) : std::nullopt;
  }
  void append_metrics(std::vector<Metric>& out) const override {
    if (sql_) std::ranges::copy(sql_->metrics().for_prometheus, std::back_inserter(out));
  }

  // Executes SESHAT.SQL.
  static void run_command(InFlightRequests& requests, const Command& command, Args args) {
    if (const auto access_error = admin_commands::check_admin_access(command, requests.session))
      return requests.reply_error(*access_error);
    const auto* self = find_part<SqlOnServer>(requests.host.control().add_on_parts);
    if (self == nullptr || !self->sql_)
      return requests.reply_error("ERR this node has no SQL: start it with sql.enabled = true");
    Request& request = requests.add(&command, TransactionQueue::command_size_bytes(args));
    ReplicatedStore& store = requests.host.store();
    self->sql_->run_admin_command({args.begin() + 1, args.end()}, [&](std::string reply) {
      store.post([&request, reply = std::move(reply)] {
        resp::Writer writer = request.writer();
        kv::reply_in_client_protocol(reply, nullptr, writer);
        request.requests.finish(request);
      });
    });
  }

 private:
  [[nodiscard]] sql::RedisBridge::AclStatus acl_status() const {
    using enum sql::RedisBridge::AclStatus;
    const Config::Client& client = server_.config.client;
    const AccessControl& access = server_.control.access;
    const bool requires_certificate =
        client.tls_only && client.tls_auth_clients == Config::TlsClientAuthMode::kYes;
    if (access.requires_authentication() || requires_certificate ||
        access.users.default_account().permissions != nullptr)
      return kRestricted;
    return server_.node->store().has_loaded_acl_users() ? kOpen : kUnknown;
  }

  ServerParts& server_;
  std::optional<SqlRedisBridge> bridge_;
  std::unique_ptr<SqlServer> sql_;  // null unless sql.enabled is set
};

// clang-format off
inline constexpr auto kSqlCommands = std::to_array<Command>({
    {.name = "seshat.sql", .request = &SqlOnServer::run_command, .arity = -2,
     .flags = admin_commands::kClusterAdminFlags | kNoMulti | kSkipSlowlog,
     .group = "server", .since = "1.0.0", .complexity = "Depends on the action",
     .summary = "Shows the PostgreSQL servers of the cluster",
     .syntax = "action [argument...]", .kind = CommandKind::kRequest},
});
// clang-format on

namespace config {

inline constexpr Choices<3> kSqlTlsModes = {"no", "optional", "required"};
inline constexpr auto kSqlSettings = std::to_array<SettingDefinition>({
    define_setting<&Config::Sql::enabled>("sql.enabled",
                                          "run PostgreSQL, replicated by the cluster"),
    define_secret<&Config::Sql::admin_password>(
        "sql.admin_password", "the password of the superuser postgres, or its SCRAM hash"),
    define_optional_text<&Config::Sql::admin_password_file>("sql.admin_password_file",
                                                            "a file that contains it"),
    define_setting<&Config::Sql::addr>("sql.addr", "the address for PostgreSQL clients",
                                       SettingType::kListenAddress, "--sql-addr"),
    define_optional_text<&Config::Sql::replica_addr>("sql.replica_addr",
                                                     "an address for reading this node's own copy",
                                                     SettingType::kListenAddress),
    define_setting<&Config::Sql::tls, kSqlTlsModes>(
        "sql.tls", "TLS with client.tls_cert_file and client.tls_key_file"),
    define_integer<&Config::Sql::max_connections>("sql.max_connections", 1, 5000, "connections",
                                                  "of PostgreSQL clients; the same on all nodes"),
    define_integer<&Config::Sql::max_replica_delay_ms>(
        "sql.max_replica_delay_ms", 0, 86'400'000, "ms",
        "how long a query may delay this node's replica"),
    define_integer<&Config::Sql::max_process_memory_mb>(
        "sql.max_process_memory_mb", 0, kMaxMemoryMb, "MB",
        "for one process; 0: from the container's limit"),
    define_integer<&Config::Sql::max_log_mb>("sql.max_log_mb", 1, kMaxMemoryMb, "MB",
                                             "of PostgreSQL's log, in two files"),
    define_optional_text<&Config::Sql::archive_dir>("sql.archive_dir",
                                                    "keeps the WAL for seshat restore --until"),
    define_optional_text<&Config::Sql::postgres_dir>(
        "sql.postgres_dir", "the directory with postgres and initdb; empty: search"),
    define_optional_text<&Config::Sql::user>("sql.user",
                                             "who runs PostgreSQL if this node runs as root"),
    define_optional_text<&Config::Sql::settings>("sql.settings",
                                                 "for PostgreSQL: name = value; name = value"),
});

inline void check_sql_settings(ConfigValidator& validator) {
  const Config::Sql& sql = validator.config().sql;
  if (const auto parsed = parse_sql_settings(sql.settings); !parsed)
    validator.add_error("sql.settings", "", parsed.error().text);
  if (sql.enabled) {
    validator.claim_port("sql.addr");
    validator.claim_port("sql.replica_addr");
  } else if (validator.is_given("sql.addr") && !validator.is_given("sql.enabled")) {
    validator.add_warning("sql.addr", "sql.enabled", "has no effect without sql.enabled = true");
  }
}

}  // namespace config

namespace add_ons {

[[nodiscard]] inline AddOn sql() {
  return {.name = "sql",
          .local_commands = {kSqlCommands},
          .settings = config::kSqlSettings,
          .check_settings = &config::check_sql_settings,
          .open_on_node = &seshat::sql::open_group,
          .open_on_server = &make_part<SqlOnServer>};
}

}  // namespace add_ons

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_SQL_HPP
