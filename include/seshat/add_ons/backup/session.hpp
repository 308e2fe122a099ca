// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/session.hpp - the backup that one connection reads.
//
// A client can read a backup in two ways:
//
//   SESHAT.BACKUP BEGIN, READ, ..., READ, END   gets records; see server/commands/admin.hpp
//   SYNC                                        gets "$EOF:<mark>\r\n", an RDB file, and <mark>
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
#include "seshat/base/random.hpp"
#include "seshat/base/result.hpp"
#include "seshat/kv/replicated_store.hpp"
#include "seshat/resp.hpp"
#include "seshat/server/commands/admin.hpp"
#include "seshat/server/reply_queue.hpp"

namespace seshat {

// Converts the records of a backup to the bytes that SYNC sends.
class SyncRdbEncoder {
 public:
  explicit SyncRdbEncoder(const backup::BackupInfo& info)
      : pending_output_("$EOF:" + eof_marker_ + "\r\n"),
        rdb_writer_(info, [this](std::string_view bytes) {
          pending_output_ += bytes;
          return Result<void>();
        }) {}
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

// Executes SESHAT.BACKUP and SYNC for one connection.
class BackupSession {
 public:
  // A callback that runs when a reply is complete. It may run synchronously. The caller must keep
  // the QueuedReply alive until the callback has run.
  using DoneCallback = std::function<void()>;

  explicit BackupSession(ReplicatedStore& store) : store_(store) {}

  // Executes one subcommand of SESHAT.BACKUP.
  void run_subcommand(admin_commands::BackupSubcommand subcommand, QueuedReply& reply,
                      const DoneCallback& on_done) {
    switch (subcommand) {
      case admin_commands::BackupSubcommand::kBegin:
        return begin_backup(
            reply,
            [this, &reply](const backup::BackupInfo& info) {
              resp::Writer writer = reply.writer();
              admin_commands::write_backup_info(info, writer, store_.has_sql(),
                                                store_.has_unused_sql_files());
            },
            on_done);
      case admin_commands::BackupSubcommand::kRead:
        return store_.backup_source().read_next_records(
            backup_id_, [&reply, on_done](const Result<std::string>& records) {
              records ? reply.writer().bulk(*records) : reply.writer().error(records.error().text);
              on_done();
            });
      case admin_commands::BackupSubcommand::kUsers:
        store_.backup_source().include_acl_users(backup_id_);
        reply.writer().simple_string("OK");
        return on_done();
      case admin_commands::BackupSubcommand::kDone:
        return record_completed_backup(reply, on_done);
      case admin_commands::BackupSubcommand::kEnd:
        end_backup();
        reply.writer().simple_string("OK");
        return on_done();
    }
  }

  // Starts a backup for SYNC. On success, `reply` stays empty, and the caller must call
  // send_next_rdb_chunk() for as long as is_sending_rdb() returns true.
  void begin_rdb_transfer(QueuedReply& reply, const DoneCallback& on_done) {
    begin_backup(
        reply,
        [this](const backup::BackupInfo& info) {
          rdb_encoder_ = std::make_unique<SyncRdbEncoder>(info);
        },
        on_done);
  }
  // Returns whether the SYNC command is sending an RDB file to the client.
  [[nodiscard]] bool is_sending_rdb() const { return rdb_encoder_ != nullptr; }
  // Puts the next bytes of the RDB file into `reply`. After an error, the file ends without its
  // end-of-file marker, so that the client notices.
  void send_next_rdb_chunk(QueuedReply& reply, const DoneCallback& on_done) {
    store_.backup_source().read_next_records(
        backup_id_, [this, &reply, on_done](const Result<std::string>& records) {
          Result<std::string> rdb_chunk =
              records ? rdb_encoder_->encode_records(*records) : records.error();
          if (!rdb_chunk || records->empty()) {
            end_backup();
            rdb_encoder_.reset();
          }
          if (rdb_chunk) reply.reply = *std::move(rdb_chunk);
          on_done();
        });
  }

  // Ends the backup because the connection has closed.
  void close() {
    is_connection_closed_ = true;
    end_backup();
  }

 private:
  using BeginCallback = std::function<void(const backup::BackupInfo&)>;

  // Ends the connection's current backup and starts a new one. Calls `on_begin` on success, or
  // writes an error to `reply`. Then calls `on_done`.
  void begin_backup(QueuedReply& reply, const BeginCallback& on_begin,
                    const DoneCallback& on_done) {
    end_backup();
    store_.backup_source().begin_backup(
        [this, &reply, on_begin, on_done](const Result<StartedBackup>& started_backup) {
          if (started_backup) {
            end_backup();  // another request may have begun a backup in the meantime
            backup_id_ = started_backup->id;
            backup_taken_at_ms_ = started_backup->info.taken_at_ms;
            on_begin(started_backup->info);
          } else {
            reply.writer().error(started_backup.error().text);
          }
          if (is_connection_closed_) end_backup();
          on_done();
        });
  }
  // Ends this connection's backup. The cluster also records when the
  // backup was taken.
  void record_completed_backup(QueuedReply& reply, const DoneCallback& on_done) {
    const auto reply_and_finish = [&reply, on_done](const CallReply& response) {
      resp::Writer writer = reply.writer();
      admin_commands::write_admin_reply(response, writer);
      on_done();
    };
    if (backup_taken_at_ms_ == 0)
      return reply_and_finish({CallStatus::kRefused, "this connection has begun no backup"});
    end_backup();
    store_.send_admin_request({.action = AdminAction::kRecordBackup,
                               .node = {},
                               .backup_taken_at_ms = backup_taken_at_ms_},
                              reply_and_finish);
  }

  // Ends this connection's current backup, if there is one.
  void end_backup() {
    if (backup_id_ != 0) store_.backup_source().end_backup(std::exchange(backup_id_, 0));
  }

  ReplicatedStore& store_;
  std::uint64_t backup_id_ = 0;                  // id of the current backup, or 0 if none
  std::unique_ptr<SyncRdbEncoder> rdb_encoder_;  // null unless SYNC is sending a file
  std::uint64_t backup_taken_at_ms_ = 0;
  bool is_connection_closed_ = false;
};

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_BACKUP_SESSION_HPP
