// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/server_log.hpp - the file sql/postgresql.log, with all that PostgreSQL logs.
//
//   2027-01-05T06:21:03.120Z [4711] LOG:  statement: DROP TABLE t
//
// The node must read this log itself (early_commits.hpp), so PostgreSQL can't write the file.
//
// Bounds:  a full file becomes postgresql.log.1, and replaces the previous one. While the disk
//          stalls, kMaxQueuedBytes wait in memory. A notice counts the lines beyond that.
// Threads: any. No call waits for the disk.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_SERVER_LOG_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_SERVER_LOG_HPP

#include <chrono>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/add_ons/sql/postgres/directory.hpp"
#include "seshat/add_ons/sql/postgres/log_line.hpp"
#include "seshat/base/log_queue.hpp"

namespace seshat::postgres {

class ServerLog {
 public:
  static constexpr std::string_view kFileName = "postgresql.log";

  // Both files together have about `max_bytes`.
  ServerLog(std::shared_ptr<const Directory> directory, std::uint64_t max_bytes)
      : queue_(
            LogFormat::kText,
            [directory = std::move(directory), max_bytes](std::string_view text) {
              return append(*directory, text, max_bytes / 2);
            },
            kMaxQueuedBytes) {}

  void write(const LogLine& line) const {
    std::string text;
    if (!line.pid.empty()) {
      append_timestamp(text, std::chrono::system_clock::now());
      text.append(" [").append(line.pid).append("] ");
    }
    sink_(text.append(line.text) += '\n');
  }

 private:
  static constexpr std::size_t kMaxQueuedBytes = 32 << 20;

  // Opens the file each time, so that the operator may move or delete it.
  static std::size_t append(const Directory& directory, std::string_view text,
                            std::uint64_t max_file_bytes) {
    const FileHandle file = directory.open_file(kFileName, O_WRONLY | O_CREAT | O_APPEND);
    const std::size_t written_bytes = log_detail::write_to_fd(file.fd(), text);
    if (std::cmp_greater_equal(::lseek(file.fd(), 0, SEEK_END), max_file_bytes))
      (void)directory.rename(kFileName, std::string(kFileName) + ".1", Directory::Sync::kNo);
    return written_bytes;
  }

  const LogQueue queue_;
  const LogSink sink_ = queue_.sink();
};

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_SERVER_LOG_HPP
