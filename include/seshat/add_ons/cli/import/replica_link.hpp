// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/cli/import/replica_link.hpp - receives what a Redis master sends to its replicas.
//
//   PSYNC ? -1         ──> +FULLRESYNC id offset, an RDB file, and the writes after it
//   PSYNC id offset+1  ──> +CONTINUE id, and the writes after that offset
//
// An offset is a byte position in the replication stream. The master would disconnect a slow
// reader, so a receiver thread reads the stream as fast as it arrives, and spools it to temporary
// files.
//
// Memory:  1 MB, plus twice the largest command. The RDB file and unapplied writes are on disk.
// Threads: one owner makes all calls; the link starts its own receiver thread.
#ifndef SESHAT_ADD_ONS_CLI_IMPORT_REPLICA_LINK_HPP
#define SESHAT_ADD_ONS_CLI_IMPORT_REPLICA_LINK_HPP

#include <algorithm>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <mutex>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <thread>
#include <utility>

#include "seshat/add_ons/backup/disk_file.hpp"
#include "seshat/add_ons/cli/import/source.hpp"
#include "seshat/base/result.hpp"
#include "seshat/resp.hpp"

namespace seshat::cli {

// Connects to a Redis master as a replica (PSYNC), and stores the master's RDB file and later
// writes in temporary files.
class ReplicaLink {
 public:
  // The progress of the replication from the source server.
  struct Status {
    std::optional<ReplicationPosition> start_position;  // nullopt until the write stream begins
    std::uint64_t received_rdb_bytes = 0;
    // Why the replication link has ended; nullopt while it runs. The exit code kNotReachable means
    // that reconnecting may help. kInProgress means that all keys must be copied again.
    std::optional<detail::CommandOutcome> end_reason;
  };

  ReplicaLink(MasterConnection master, const ReplicationPosition& position)
      : master_(std::move(master)), receiver_thread_([this, position] {
          detail::CommandOutcome end_reason = run_replication(position);
          const std::lock_guard lock(mutex_);
          status_.end_reason = std::move(end_reason);
        }) {}
  ~ReplicaLink() {
    is_stopping_ = true;
    receiver_thread_.join();
  }
  ReplicaLink(const ReplicaLink&) = delete;
  ReplicaLink& operator=(const ReplicaLink&) = delete;

  [[nodiscard]] const HostPort& master_address() const { return master_.address; }
  [[nodiscard]] Status status() const {
    const std::lock_guard lock(mutex_);
    return status_;
  }
  // Returns the received RDB file. Do not use it until Status::start_position is set: before that,
  // the file is still being written.
  [[nodiscard]] backup::TempFileBuffer& rdb_file() { return rdb_file_; }

  struct ReplicatedCommand {
    std::vector<std::string> words;
    std::uint64_t size_bytes = 0;  // in the replication stream
  };
  // Returns the next command, or all from MULTI to EXEC. The result is empty until they have arrived.
  [[nodiscard]] Result<std::vector<ReplicatedCommand>> next_commands() {
    for (;;) {
      const auto args = next_command(unreported_bytes_);
      if (!args) return args.error();
      if (args->empty()) return std::vector<ReplicatedCommand>();
      commands_.push_back({{args->begin(), args->end()}, std::exchange(unreported_bytes_, 0)});
      if (!equals_ignoring_case(commands_.front().words[0], "multi") ||
          equals_ignoring_case(args->front(), "exec"))
        return std::exchange(commands_, {});
    }
  }

 private:
  // Returns the next replicated command and advances `offset` past it. The result is empty if no
  // complete command has arrived. The returned views stay valid until next_command() is called
  // again.
  [[nodiscard]] Result<std::span<const std::string_view>> next_command(std::uint64_t& offset) {
    for (;;) {
      const resp::Status parse_status =
          parser_.parse(std::string_view(command_parse_buffer_).substr(parsed_bytes_));
      parsed_bytes_ += parser_.consumed();
      offset += parser_.consumed();
      if (parse_status == resp::Status::kComplete) return parser_.args();
      if (parse_status == resp::Status::kError)
        return Error{master_.address_text() + " has sent a damaged write"};
      const std::lock_guard lock(mutex_);
      if (spool_files_.size() > 1 && spool_files_.front().unread_bytes() == 0)
        spool_files_.pop_front();
      const std::size_t read_size_bytes =
          spool_files_.empty()
              ? 0
              : std::min<std::uint64_t>(spool_files_.front().unread_bytes(), 1 << 20);
      if (read_size_bytes == 0) return std::span<const std::string_view>();
      command_parse_buffer_.erase(0, std::exchange(parsed_bytes_, 0)).append(read_size_bytes, '\0');
      if (const auto read_result = spool_files_.front().read(
              &command_parse_buffer_[command_parse_buffer_.size() - read_size_bytes],
              read_size_bytes);
          !read_result)
        return read_result.error();
    }
  }

  static constexpr std::uint64_t kIdleTimeoutMs = 60'000;  // a master sends PING every 10 seconds
  static constexpr int kAckIntervalMs = 100;
  static constexpr std::uint64_t kMaxSpoolFileBytes = 128 << 20;

  // ---- The receiver thread. A function that returns false stores the error in `link_error_`.

  [[nodiscard]] detail::CommandOutcome run_replication(ReplicationPosition position) {
    const bool needs_full_sync = position.replication_id.empty();
    // Announce version 9 to Valkey. Otherwise Valkey would not send hash fields that have an expiry
    // time. The reply is ignored, because Valkey 7 rejects this command.
    if (!master_.info_field("valkey_version").empty())
      (void)master_.call({"REPLCONF", "version", "9.0.0"}, 3000);
    std::string line;
    if (!send_command({"REPLCONF", "capa", "eof", "capa", "psync2"}) || !read_line(line))
      return link_error_;
    if (!send_command({"PSYNC", needs_full_sync ? "?" : position.replication_id,
                       needs_full_sync ? "-1" : std::to_string(position.offset + 1)}) ||
        !read_line(line))
      return link_error_;
    const std::vector<std::string_view> words = split(line, " ");
    if (!needs_full_sync && !line.starts_with("+CONTINUE"))
      return {kInProgress, master_.address_text() + " no longer has all writes"};
    if (words.size() > 1) position.replication_id = words[1];
    if (needs_full_sync) {
      const auto offset = words.size() == 3 ? parse_number<std::uint64_t>(words[2]) : std::nullopt;
      if (!offset) return {kRefused, master_.address_text() + " has answered PSYNC with " + line};
      position.offset = *offset;
      if (!read_line(line) || !receive_rdb_file(line)) return link_error_;
    }
    {
      const std::lock_guard lock(mutex_);
      status_.start_position = std::move(position);
    }
    for (detail::Deadline next_ack_at; spool_input_to_disk() && receive_more_input();) {
      if (detail::SteadyClock::now() < next_ack_at) continue;
      next_ack_at = detail::deadline_after_ms(kAckIntervalMs);
      // Send an ACK to keep the link alive, but always report offset 0. With the real offset, Redis
      // would treat the importer as an up-to-date replica: WAIT would count it, and FAILOVER could
      // promote it.
      if (!send_command({"REPLCONF", "ACK", "0"})) break;
    }
    return link_error_;
  }

  // Receives the RDB file into `rdb_file_`. `header_line` is the line before the file: "$<size>" or
  // "$EOF:<delimiter>". In the second form, the same 40-byte delimiter follows the file.
  [[nodiscard]] bool receive_rdb_file(const std::string& header_line) {
    const std::string eof_delimiter = header_line.starts_with("$EOF:") ? header_line.substr(5) : "";
    const std::uint64_t rdb_size_bytes =
        parse_number<std::uint64_t>(std::string_view(header_line).substr(1)).value_or(0);
    for (;;) {
      const std::size_t chunk_bytes =
          eof_delimiter.empty()
              ? std::min<std::uint64_t>(receive_buffer_.size(),
                                        rdb_size_bytes - rdb_file_.size_bytes())
              : receive_buffer_.size() - std::min(receive_buffer_.size(), eof_delimiter.size());
      if (!check_and_save_error(
              rdb_file_.append(std::string_view(receive_buffer_).substr(0, chunk_bytes)), kRefused))
        return false;
      receive_buffer_.erase(0, chunk_bytes);
      if (eof_delimiter.empty() ? rdb_file_.size_bytes() == rdb_size_bytes
                                : receive_buffer_ == eof_delimiter)
        break;
      if (!receive_more_input()) return false;
      const std::lock_guard lock(mutex_);
      status_.received_rdb_bytes = rdb_file_.size_bytes();
    }
    receive_buffer_.erase(0, eof_delimiter.size());
    return true;
  }

  // Moves the received bytes of the replication stream to a temporary file.
  [[nodiscard]] bool spool_input_to_disk() {
    const std::lock_guard lock(mutex_);
    if (spool_files_.empty() || spool_files_.back().size_bytes() >= kMaxSpoolFileBytes)
      spool_files_.emplace_back();
    return check_and_save_error(spool_files_.back().append(std::exchange(receive_buffer_, {})),
                                kRefused);
  }

  // Reads the next non-empty reply line. The master sends empty lines while it prepares the RDB
  // file. Returns false after an error reply or a broken connection.
  [[nodiscard]] bool read_line(std::string& line) {
    constexpr std::size_t kMaxLineBytes = 4096;
    while (receive_buffer_.erase(0, receive_buffer_.find_first_not_of("\r\n")).find("\r\n") ==
               std::string::npos &&
           receive_buffer_.size() < kMaxLineBytes) {
      if (!receive_more_input()) return false;
    }
    line = receive_buffer_.substr(0, std::min(receive_buffer_.find("\r\n"), kMaxLineBytes));
    receive_buffer_.erase(0, line.size() + 2);
    if (!line.starts_with('-')) return true;
    const bool is_permanent_error = line.starts_with("-NOPERM") || line.starts_with("-ERR unknown");
    return check_and_save_error(Error{"--follow needs PSYNC and REPLCONF: " + line.substr(1)},
                                is_permanent_error ? kRefused : kNotReachable);
  }

  // Waits briefly for bytes from the master, and appends them to `receive_buffer_`. Returns false
  // if the link is stopping, has failed, or has been silent for too long.
  [[nodiscard]] bool receive_more_input() {
    const std::size_t previous_size_bytes = receive_buffer_.size();
    if (is_stopping_ ||
        !check_and_save_error(master_.client->receive_raw_bytes(receive_buffer_, kAckIntervalMs)))
      return false;
    if (receive_buffer_.size() > previous_size_bytes)
      idle_deadline_ = detail::deadline_after_ms(kIdleTimeoutMs);
    return detail::SteadyClock::now() < idle_deadline_ ||
           check_and_save_error(Error{"it has sent nothing for a minute"});
  }

  [[nodiscard]] bool send_command(std::initializer_list<std::string_view> words) {
    std::string request;
    resp::append_command(request, words);
    const auto sent =
        master_.client->send_pipeline(request, 0, detail::deadline_after_ms(kIdleTimeoutMs));
    return sent || check_and_save_error(sent.error());
  }

  // Returns whether `result` is a success. On failure, stores the error and `exit_code` in
  // `link_error_`.
  [[nodiscard]] bool check_and_save_error(const Result<void>& result,
                                          ExitCode exit_code = kNotReachable) {
    if (!result)
      link_error_ = {exit_code, "the replication from " + master_.address_text() +
                                    " has ended: " + result.error().text};
    return static_cast<bool>(result);
  }

  // State of the receiver thread.
  const MasterConnection master_;
  std::string receive_buffer_;
  detail::CommandOutcome link_error_;
  detail::Deadline idle_deadline_ = detail::deadline_after_ms(kIdleTimeoutMs);
  backup::TempFileBuffer rdb_file_;
  // State of the thread that calls next_command().
  resp::RequestParser parser_{resp::Limits::none()};
  std::string command_parse_buffer_;
  std::size_t parsed_bytes_ = 0;
  std::vector<ReplicatedCommand> commands_;  // of a transaction whose EXEC has not arrived
  std::uint64_t unreported_bytes_ = 0;       // were parsed, but belong to no command yet
  // State shared by both threads.
  std::atomic<bool> is_stopping_ = false;
  mutable std::mutex mutex_;  // guards `status_` and `spool_files_`
  Status status_;
  std::deque<backup::TempFileBuffer> spool_files_;  // the replicated writes, oldest first
  std::thread receiver_thread_;
};

}  // namespace seshat::cli

#endif  // SESHAT_ADD_ONS_CLI_IMPORT_REPLICA_LINK_HPP
