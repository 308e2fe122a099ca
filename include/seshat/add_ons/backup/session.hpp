// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/session.hpp - the commands that read a backup: SESHAT.BACKUP, SYNC and BGSAVE.
//
//   SESHAT.BACKUP BEGIN   replies with a map that describes the backup
//                 USERS   includes the ACL users
//                 READ    replies with the next records as one string (docs/backup.md), or with ""
//                 DONE    tells the cluster that the client has stored a complete backup
//                 END     ends the backup early
//                 HISTORY replies with a HistorySummary (cluster/history.hpp)
//   SYNC                  sends "$EOF:<mark>\r\n", an RDB file, and <mark>; then it disconnects
//
// A connection reads one backup at a time. A new BEGIN or SYNC ends the current backup, and so does
// a disconnect.
//
// Threads: the event loop.
#ifndef SESHAT_ADD_ONS_BACKUP_SESSION_HPP
#define SESHAT_ADD_ONS_BACKUP_SESSION_HPP

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/add_ons/backup/rdb_file.hpp"
#include "seshat/add_ons/backup/record.hpp"
#include "seshat/add_ons/backup/source.hpp"
#include "seshat/base/random.hpp"
#include "seshat/base/result.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/commands/admin.hpp"
#include "seshat/server/requests.hpp"

namespace seshat::backup_commands {

[[nodiscard]] inline BackupSource& backups_of(const ServerControl& server) {
  return *find_part<BackupSource>(server.add_on_parts);
}

// Converts the records of a backup to the bytes that SYNC sends.
class SyncRdbEncoder {
 public:
  explicit SyncRdbEncoder(const backup::BackupInfo& info, backup::RdbWriter::Options options = {})
      : pending_output_("$EOF:" + eof_marker_ + "\r\n"),
        rdb_writer_(
            info,
            [this](std::string_view bytes) {
              pending_output_ += bytes;
              return Result<void>();
            },
            options) {}
  SyncRdbEncoder(const SyncRdbEncoder&) = delete;
  SyncRdbEncoder& operator=(const SyncRdbEncoder&) = delete;

  // Converts `encoded_records` and returns the next bytes to send.
  // Pass an empty string to end the file.
  [[nodiscard]] Result<std::string> encode_records(std::string_view encoded_records) {
    const bool is_end_of_file = encoded_records.empty();
    for (backup::Record record; !encoded_records.empty();) {
      if (backup::take_record(encoded_records, record) != backup::ParseStatus::kRecord) {
        return Error{"a record can't be read"};
      }
      if (Result<void> add_result = rdb_writer_.add(record); !add_result) return add_result.error();
    }
    if (is_end_of_file) {
      if (Result<void> finish_result = rdb_writer_.finish(); !finish_result)
        return finish_result.error();
      pending_output_ += eof_marker_;
    }
    return std::exchange(pending_output_, {});
  }

 private:
  // The end-of-file marker. It is random, so that no stored value contains it. Such a value would
  // make the file appear to end early.
  const std::string eof_marker_ = random_id();
  std::string pending_output_;  // output that encode_records() has not returned yet
  backup::RdbWriter rdb_writer_;
};

// Writes a backup's metadata as a RESP map.
inline void write_backup_info(const backup::BackupInfo& info, resp::Writer& reply,
                              BackupSource::SqlState sql_state) {
  const bool has_sql_database = sql_state == BackupSource::SqlState::kInUse;
  const bool has_unused_sql_files = sql_state == BackupSource::SqlState::kUnused;
  reply.map(6 + (info.shard_log_positions.empty() ? 0 : 2) + (has_sql_database ? 1 : 0) +
            (has_unused_sql_files ? 1 : 0) + (info.has_databases_above_15 ? 1 : 0) +
            (info.feed_positions.empty() ? 0 : 1));
  if (!info.feed_positions.empty()) {
    reply.bulk("feeds");
    reply.array(info.feed_positions.size());
  }
  for (const backup::FeedPosition& position : info.feed_positions) {
    reply.map(3);
    reply.field("shard", position.shard);
    reply.field("id", position.feed_id);
    reply.field("offset", position.offset);
  }
  if (info.has_databases_above_15)
    admin_commands::detail::write_boolean_field(reply, "high-databases", true);
  if (has_sql_database) admin_commands::detail::write_boolean_field(reply, "sql", true);
  if (has_unused_sql_files) admin_commands::detail::write_boolean_field(reply, "unused-sql", true);
  reply.field("cluster", info.cluster_id);
  reply.field("index", info.last_included_index);
  reply.field("term", info.last_included_term);
  reply.field("taken-at-ms", info.taken_at_ms);
  reply.field("keys", info.key_count);
  reply.field("version", info.server_version);
  if (info.shard_log_positions.empty()) return;
  admin_commands::detail::write_boolean_field(reply, "keep-database-0",
                                              info.is_database_0_unsharded);
  reply.bulk("shards");
  reply.array(info.shard_log_positions.size());
  for (const backup::ShardLogPosition& position : info.shard_log_positions) {
    reply.map(3);
    reply.field("shard", position.shard);
    reply.field("index", position.index);
    reply.field("term", position.term);
  }
}

// The backup of one connection. Each function finishes its request, perhaps before it returns.
class BackupSession final : public ConnectionAddOn {
 public:
  explicit BackupSession(InFlightRequests& requests) : requests_(requests) {}

  void run_step(std::string_view step, Request& request) {
    resp::Writer reply = request.writer();
    if (equals_ignoring_case(step, "begin")) {
      return begin_backup(request, [this, &request](const backup::BackupInfo& info) {
        resp::Writer writer = request.writer();
        write_backup_info(info, writer, backups_.sql_state());
      });
    }
    if (equals_ignoring_case(step, "read")) {
      return backups_.read_next_records(backup_id_, [&request](const Result<std::string>& records) {
        records ? request.writer().bulk(*records) : request.writer().error(records.error().text);
        request.requests.finish(request);
      });
    }
    if (equals_ignoring_case(step, "done")) return record_completed_backup(request);
    if (equals_ignoring_case(step, "users")) {
      backups_.include_acl_users(backup_id_);
      reply.simple_string("OK");
    } else if (equals_ignoring_case(step, "end")) {
      end_backup();
      reply.simple_string("OK");
    } else if (equals_ignoring_case(step, "history")) {
      std::string summary;
      requests_.host.control().append_info("history", summary);
      reply.bulk(summary);
    } else {
      reply.error("ERR syntax error at " + quote_for_error(step) +
                  ": SESHAT.BACKUP BEGIN | USERS | READ | DONE | END | HISTORY");
    }
    requests_.finish(request);
  }
  void begin_rdb_transfer(Request& request) {
    begin_backup(request, [this, &request](const backup::BackupInfo& info) {
      rdb_encoder_ = std::make_unique<SyncRdbEncoder>(info);
      requests_.reply_stream = {this, request.command};
    });
  }

  // After an error, the file ends without its end-of-file marker, so that the client notices.
  void send_next_chunk() override {
    Request& request = requests_.add(nullptr, requests_.host.limits().max_value_size_bytes);
    backups_.read_next_records(backup_id_, [this, &request](const Result<std::string>& records) {
      Result<std::string> rdb_chunk =
          records ? rdb_encoder_->encode_records(*records) : records.error();
      if (!rdb_chunk || records->empty()) {
        end_backup();
        rdb_encoder_.reset();
        requests_.reply_stream = {};
        requests_.session.close_after_reply = true;
      }
      if (rdb_chunk) request.reply = *std::move(rdb_chunk);
      requests_.finish(request);
    });
  }
  void on_disconnect() override {
    is_connection_closed_ = true;
    end_backup();
  }

 private:
  // Ends the connection's current backup and starts a new one. Calls `on_begin` on success.
  void begin_backup(Request& request,
                    const std::function<void(const backup::BackupInfo&)>& on_begin) {
    end_backup();
    backups_.begin_backup([this, &request, on_begin](const Result<StartedBackup>& started_backup) {
      if (started_backup) {
        end_backup();  // another request may have begun a backup in the meantime
        backup_id_ = started_backup->id;
        backup_taken_at_ms_ = started_backup->info.taken_at_ms;
        on_begin(started_backup->info);
      } else {
        request.writer().error(started_backup.error().text);
      }
      if (is_connection_closed_) end_backup();
      requests_.finish(request);
    });
  }
  // Ends this connection's backup. The cluster also records when the backup was taken.
  void record_completed_backup(Request& request) {
    const auto reply_and_finish = [&request](const CallReply& response) {
      resp::Writer writer = request.writer();
      admin_commands::write_admin_reply(response, writer);
      request.requests.finish(request);
    };
    if (backup_taken_at_ms_ == 0)
      return reply_and_finish({CallStatus::kRefused, "this connection has begun no backup"});
    end_backup();
    requests_.host.store().send_admin_request({.action = AdminAction::kRecordBackup,
                                               .node = {},
                                               .backup_taken_at_ms = backup_taken_at_ms_},
                                              reply_and_finish);
  }
  void end_backup() {
    if (backup_id_ != 0) backups_.end_backup(std::exchange(backup_id_, 0));
  }

  InFlightRequests& requests_;
  BackupSource& backups_ = backups_of(requests_.host.control());
  std::uint64_t backup_id_ = 0;                  // id of the current backup, or 0 if none
  std::unique_ptr<SyncRdbEncoder> rdb_encoder_;  // null unless SYNC is sending a file
  std::uint64_t backup_taken_at_ms_ = 0;
  bool is_connection_closed_ = requests_.is_disconnected;
};

inline void run_backup_step(InFlightRequests& requests, const Command& command, Args args) {
  requests.add_on_state<BackupSession>().run_step(
      args[1], requests.add(&command, requests.host.limits().max_value_size_bytes));
}

// Handles SYNC. A Redis replica expects a stream of writes after the file. Only PSYNC sends that.
inline void send_rdb_file(InFlightRequests& requests, const Command& command, Args /*args*/) {
  if (requests.session.replica.wants_rdb_only)
    return requests.add_on_state<BackupSession>().begin_rdb_transfer(requests.add(&command, 0));
  requests.reply_error(
      "ERR a replica must use PSYNC, and needs SESHAT.FEED SET; for one copy of the keys, "
      "use redis-cli --rdb FILE of Redis 7, or seshat backup FILE.rdb");
}

// Handles BGSAVE [SCHEDULE]. SCHEDULE has no effect: a save always begins at once.
inline void save_in_background(const LocalCall& call) {
  if (call.args.size() > 2 ||
      (call.args.size() == 2 && !equals_ignoring_case(call.args[1], "schedule"))) {
    return call.reply().error("ERR syntax error");
  }
  if (backups_of(call.server).save_status().is_running) {
    return call.reply().error("ERR Background save already in progress");
  }
  backups_of(call.server).start_bgsave();
  const BgsaveStatus& status = backups_of(call.server).save_status();
  if (!status.is_running && !status.last_error.empty())
    return call.reply().error(status.last_error);
  call.reply().simple_string("Background saving started");
}

inline void last_save(const LocalCall& call) {
  call.reply().integer(backups_of(call.server).save_status().last_saved_at_secs);
}

// Handles REPLCONF, which a replica sends before SYNC or PSYNC, and for acknowledgements. "rdb-only
// 1" means that the client wants only the RDB file. Only Valkey sends "version".
inline void replconf(const LocalCall& call) {
  Session::Replica& replica = call.session.replica;
  for (std::size_t i = 1; i + 1 < call.args.size(); i += 2) {
    const std::string option = to_lower(call.args[i].substr(0, 32));
    const std::string_view value = call.args[i + 1];
    if (option == "ack") {
      replica.acknowledged_offset = parse_number<std::uint64_t>(value).value_or(0);
      return;  // without a reply, as in Redis
    }
    if (option == "rdb-only") {
      replica.wants_rdb_only = value == "1";
    } else if (option == "version") {
      replica.valkey_major_version = parse_number<int>(value.substr(0, value.find('.')));
    } else if (option != "capa" && option != "listening-port" && option != "ip-address") {
      return call.reply().error("ERR Unrecognized REPLCONF option: " + option);
    }
  }
  call.reply().simple_string("OK");
}

// clang-format off
inline constexpr auto kCommands = std::to_array<Command>({
    {.name = "bgsave", .local = &save_in_background, .arity = -1, .flags = kAdmin | kNoScript,
     .group = "server", .since = "1.0.0",
     .complexity = "O(N) where N is the number of keys, in the background",
     .summary = "Writes all keys to dump.rdb in the data directory of the node",
     .syntax = "[SCHEDULE@3.2.2]"},
    {.name = "lastsave", .local = &last_save, .arity = 1, .flags = kLoading | kStale | kFast,
     .group = "server", .since = "1.0.0", .complexity = "O(1)",
     .summary = "Returns when the last BGSAVE succeeded, in seconds since 1970"},
    {.name = "replconf", .local = &replconf, .arity = -1,
     .flags = kDangerous | kNoScript | kAdminCommandFlags | kAllowBusy, .group = "server",
     .since = "3.0.0", .complexity = "O(1)", .summary = "Prepares SYNC and PSYNC"},
    {.name = "sync", .request = &send_rdb_file, .arity = 1,
     .flags = kAdmin | kDangerous | kNoScript | kNoMulti | kWaitsForEarlierReplies, .group = "server",
     .since = "1.0.0", .complexity = "O(N) where N is the number of keys",
     .summary = "Sends all keys as an RDB file, to redis-cli --rdb", .kind = CommandKind::kRequest},
    {.name = "seshat.backup", .request = &run_backup_step, .arity = 2,
     .flags = admin_commands::kClusterAdminFlags | kNoMulti,
     .group = "server", .since = "1.0.0",
     .complexity = "O(N) where N is the number of keys, for all calls together",
     .summary = "Reads all keys as they were at one moment, in several steps",
     .syntax = "(step: BEGIN | USERS | READ | DONE | END | HISTORY)", .kind = CommandKind::kRequest},
});
// clang-format on

}  // namespace seshat::backup_commands

#endif  // SESHAT_ADD_ONS_BACKUP_SESSION_HPP
