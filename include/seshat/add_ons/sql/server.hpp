// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/server.hpp - SQL on one node: a PostgreSQL server, and the ports for its clients.
//
//   psql ──> Session ──> on the leader: its PostgreSQL ── WAL ──> sql::RaftGroup ──> all nodes
//                   └──> elsewhere: a tunnel to the leader
//
// sql/ has the replication logic, sql/postgres/ handles PostgreSQL's programs and files, and
// sql/server/ connects both to clients. See docs/sql.md.
//
// Threads: the SQL service runs on its own threads. The event loop calls the functions below. They
//          don't block, but the destructor waits for PostgreSQL to stop.
// Build:   with SESHAT_SEPARATE_UNITS, src/units/sql.cpp has the implementation.
#ifndef SESHAT_ADD_ONS_SQL_SERVER_HPP
#define SESHAT_ADD_ONS_SQL_SERVER_HPP

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "seshat/add_ons/sql/group.hpp"
#include "seshat/add_ons/sql/metrics.hpp"
#include "seshat/add_ons/sql/redis_bridge.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"
#include "seshat/config/keys.hpp"
#include "seshat/tls.hpp"

namespace seshat {

// A node's SQL service: its PostgreSQL server and the ports for SQL clients.
class SqlServer {
 public:
  // The server's dependencies. The referenced objects must outlive the server.
  struct Environment {
    const Config& config;
    sql::RaftGroup& group;
    sql::RedisBridge& redis_bridge;
    std::shared_ptr<const tls::Context> tls;  // may be null if sql.tls is "no"
  };

  virtual ~SqlServer() = default;
  // Executes SESHAT.SQL with `args`. `done` gets the reply in RESP3, on any thread.
  virtual void run_admin_command(std::vector<std::string> args,
                                 std::function<void(std::string)> done) = 0;
  [[nodiscard]] virtual sql::Metrics metrics() const = 0;
  // Prepares for shutdown. Lets open transactions finish. If this node runs the PostgreSQL primary, transfers that role to another
  // node. Call it repeatedly until it returns true. That takes at most 35 seconds.
  [[nodiscard]] virtual bool poll_shutdown_preparation() = 0;
  // Sets the TLS context for new connections.
  virtual void set_tls_context(std::shared_ptr<const tls::Context> tls) = 0;
};

// Creates the SQL server and opens its ports.
[[nodiscard]] Result<std::unique_ptr<SqlServer>> open_sql_server(SqlServer::Environment environment,
                                                                 const Logger& logger);

}  // namespace seshat

#ifndef SESHAT_SEPARATE_UNITS
#include "seshat/add_ons/sql/server/service.hpp"
#endif

#endif  // SESHAT_ADD_ONS_SQL_SERVER_HPP
