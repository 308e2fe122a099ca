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
  std::size_t store_files = 0;
  std::size_t peer_files = 0;            // connections from and to other nodes
  std::size_t http_files = 0;            // HTTP connections
  std::size_t closing_client_files = 0;  // connections that are closing after a refusal or QUIT
  std::size_t sql_files = 0;  // connections from SQL clients and to the PostgreSQL server
  // The file descriptors that remain for Redis client connections.
  std::size_t client_files = 0;

  [[nodiscard]] std::size_t total_without_clients() const {
    return store_files + peer_files + http_files + closing_client_files + sql_files;
  }
};

namespace open_file_budget_detail {

inline constexpr OpenFileBudget kMaxOpenFileBudget{
    .store_files = 1024, .peer_files = 256, .http_files = 256, .closing_client_files = 512};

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

// Divides `max_open_files` file descriptors among the parts of a node. Every part gets a small
// minimum, even if the total then exceeds a very low limit.
[[nodiscard]] inline OpenFileBudget open_file_budget(
    const Config& config, std::size_t max_open_files = open_file_limit()) {
  using open_file_budget_detail::kMaxOpenFileBudget;
  constexpr std::size_t kMinFilesPerComponent = 4;
  const std::size_t available_files =
      max_open_files -
      std::min(max_open_files, open_file_budget_detail::base_descriptor_count(config));
  OpenFileBudget budget;
  const std::size_t min_store_files =
      std::min(OpenFileBudget::kRecommendedStoreFiles, available_files / 5 * 3 + 2);
  budget.store_files =
      std::clamp(available_files / 8 * 3, min_store_files, kMaxOpenFileBudget.store_files);
  if (config.listens_for_peers())
    budget.peer_files =
        std::clamp(available_files / 8, 3 * kMinFilesPerComponent, kMaxOpenFileBudget.peer_files);
  budget.http_files =
      std::clamp(available_files / 16, kMinFilesPerComponent, kMaxOpenFileBudget.http_files);
  budget.closing_client_files = std::clamp(available_files / 16, kMinFilesPerComponent,
                                           kMaxOpenFileBudget.closing_client_files);
  budget.sql_files =
      std::min(open_file_budget_detail::sql_descriptor_count(config), available_files / 4);
  budget.client_files =
      std::max(available_files - std::min(available_files, budget.total_without_clients()),
               kMinFilesPerComponent);
  return budget;
}

// Tries to raise the process's limit of open files to fit `client_files` connections. The system
// may grant less. Returns how many of these connections fit.
[[nodiscard]] inline std::size_t raise_file_limit_for_clients(const Config& config,
                                                              std::size_t client_files) {
  raise_open_file_limit(open_file_budget_detail::base_descriptor_count(config) +
                        open_file_budget_detail::sql_descriptor_count(config) +
                        open_file_budget_detail::kMaxOpenFileBudget.total_without_clients() +
                        client_files);
  return std::min(client_files, open_file_budget(config).client_files);
}

}  // namespace seshat

#endif  // SESHAT_CONFIG_OPEN_FILE_BUDGET_HPP
