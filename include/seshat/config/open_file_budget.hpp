// SPDX-License-Identifier: Apache-2.0
// seshat/config/open_file_budget.hpp - divides the limit of open files among the parts of a node.
//
// Each part has a fixed budget. Otherwise connections could use up all file descriptors, and the
// node would exit when its store can't open a file. Redis clients get what is left:
//
//   limit of the process    64    256   1,024   12,068 (the default, for 10,000 clients)
//   program                 20     20      20       20
//   store                   26    128     375    1,024
//   HTTP                     4     14      62      256
//   closing clients          4     14      62      512
//   clients                 10     80     505   10,256
//
// The table is for a node with one I/O thread and no peer port. If there is a peer port, its
// connections get an eighth of the files, at most 256.
//
// Threads: any.
#ifndef SESHAT_CONFIG_OPEN_FILE_BUDGET_HPP
#define SESHAT_CONFIG_OPEN_FILE_BUDGET_HPP

#include <algorithm>
#include <cstddef>

#include "seshat/base/process.hpp"
#include "seshat/config/keys.hpp"

namespace seshat {

// How many file descriptors each part of a node may use.
struct OpenFileBudget {
  // The number of open files that the store needs. With fewer, a large compaction or a snapshot may
  // fail.
  static constexpr std::size_t kRecommendedStoreFiles = 128;

  // The number of files that the RocksDB store may open.
  std::size_t store = 0;
  std::size_t peers = 0;            // connections from and to other nodes
  std::size_t http = 0;             // HTTP connections
  std::size_t closing_clients = 0;  // connections that are closing after a refusal or QUIT
  std::size_t sql = 0;              // connections from SQL clients and to the PostgreSQL server
  // The file descriptors that remain for Redis client connections.
  std::size_t clients = 0;

  [[nodiscard]] std::size_t total_without_clients() const {
    return store + peers + http + closing_clients + sql;
  }
};

namespace open_file_budget_detail {

inline constexpr OpenFileBudget kMaxOpenFileBudget{
    .store = 1024, .peers = 256, .http = 256, .closing_clients = 512};

// Returns how many files the process itself needs: standard streams, listening sockets, and the
// descriptors of event loops and gRPC.
[[nodiscard]] inline std::size_t base_descriptor_count(const Config& config) {
  return 16 + 4 * config.node.threads + (config.listens_for_peers() ? 10 : 0);
}

// Returns how many file descriptors to reserve for SQL. The result includes a margin: a SQL
// connection uses two descriptors, or three if it reads Redis keys.
[[nodiscard]] inline std::size_t sql_descriptor_count(const Config& config) {
  return config.sql.enabled ? 4 * config.sql.max_connections + 256 : 0;
}

}  // namespace open_file_budget_detail

// Divides `limit` file descriptors among the parts of a node. Every part gets a small minimum, even
// if the total then exceeds a very low `limit`.
[[nodiscard]] inline OpenFileBudget open_file_budget(const Config& config,
                                                     std::size_t limit = open_file_limit()) {
  using open_file_budget_detail::kMaxOpenFileBudget;
  constexpr std::size_t kMinFilesPerComponent = 4;
  const std::size_t available =
      limit - std::min(limit, open_file_budget_detail::base_descriptor_count(config));
  OpenFileBudget shares;
  const std::size_t min_store_files =
      std::min(OpenFileBudget::kRecommendedStoreFiles, available / 5 * 3 + 2);
  shares.store = std::clamp(available / 8 * 3, min_store_files, kMaxOpenFileBudget.store);
  if (config.listens_for_peers())
    shares.peers = std::clamp(available / 8, 3 * kMinFilesPerComponent, kMaxOpenFileBudget.peers);
  shares.http = std::clamp(available / 16, kMinFilesPerComponent, kMaxOpenFileBudget.http);
  shares.closing_clients =
      std::clamp(available / 16, kMinFilesPerComponent, kMaxOpenFileBudget.closing_clients);
  shares.sql = std::min(open_file_budget_detail::sql_descriptor_count(config), available / 4);
  shares.clients = std::max(available - std::min(available, shares.total_without_clients()),
                            kMinFilesPerComponent);
  return shares;
}

// Tries to raise the process's limit of open files to fit `clients` connections. The system may
// grant less. Returns how many of these connections fit.
[[nodiscard]] inline std::size_t reserve_client_descriptors(const Config& config,
                                                            std::size_t clients) {
  raise_open_file_limit(open_file_budget_detail::base_descriptor_count(config) +
                        open_file_budget_detail::sql_descriptor_count(config) +
                        open_file_budget_detail::kMaxOpenFileBudget.total_without_clients() +
                        clients);
  return std::min(clients, open_file_budget(config).clients);
}

}  // namespace seshat

#endif  // SESHAT_CONFIG_OPEN_FILE_BUDGET_HPP
