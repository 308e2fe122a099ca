// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/wal_stream.hpp - receives the WAL of the primary, as a synchronous standby
// would.
//
//   PostgreSQL ─── XLogData ───────────────> WalFeed::propose_wal()
//   PostgreSQL <── standby status update ─── WalFeed
//
// See https://www.postgresql.org/docs/current/protocol-replication.html. A replication slot makes
// PostgreSQL keep the WAL that is not in the Raft log yet.
//
// Threads: a dedicated thread reads the stream. The event loop sends the acknowledgements.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_WAL_STREAM_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_WAL_STREAM_HPP

#include <atomic>
#include <chrono>
#include <memory>
#include <string>
#include <thread>
#include <utility>

#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/wal_feed.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/thread.hpp"
#include "seshat/pgwire.hpp"

namespace seshat::postgres {

// Receives the WAL of the PostgreSQL primary, as a synchronous standby would.
class WalStream {
 public:
  // Starts streaming WAL from the replication `connection` into `feed`. On any error, the stream
  // ends and marks `feed` as broken.
  WalStream(std::unique_ptr<Connection> connection, std::shared_ptr<sql::WalFeed> feed)
      : connection_(std::move(connection)), feed_(std::move(feed)), thread_([this] {
          name_this_thread("seshat-wal");
          if (start_replication()) receive_wal();
          feed_->mark_broken();
        }) {}
  ~WalStream() {
    feed_->mark_broken();
    connection_->socket().close();
    thread_.join();
  }
  WalStream(const WalStream&) = delete;
  WalStream& operator=(const WalStream&) = delete;

 private:
  static constexpr std::chrono::milliseconds kPingInterval{1000};
  static constexpr int kMaxUnansweredPings = 15;

  [[nodiscard]] static std::string standby_status_message(sql::Lsn acknowledged_lsn,
                                                          bool wants_reply) {
    pgwire::MessageBuilder body;
    // Report `acknowledged_lsn` as the written, the flushed and the applied WAL position.
    body.add_bytes("r")
        .add_integer(acknowledged_lsn, 8)
        .add_integer(acknowledged_lsn, 8)
        .add_integer(acknowledged_lsn, 8);
    return body.add_integer(0, 8).add_integer(wants_reply ? 1 : 0, 1).to_message('d');
  }

  [[nodiscard]] bool start_replication() {
    next_lsn_ = feed_->first_piece().start_lsn;
    // Errors are ignored, because the slot may already exist.
    (void)connection_->execute("CREATE_REPLICATION_SLOT seshat PHYSICAL RESERVE_WAL");
    const Result<void> started =
        connection_->execute("START_REPLICATION SLOT seshat PHYSICAL " + format_lsn(next_lsn_) +
                             " TIMELINE " + std::to_string(feed_->first_piece().timeline_number));
    if (!started) return false;
    feed_->set_acknowledge_callback([this](sql::Lsn acknowledged_lsn) {
      connection_->socket().write_or_close(
          standby_status_message(acknowledged_lsn, should_request_reply_.exchange(false)));
    });
    return true;
  }

  // Passes the WAL from PostgreSQL's replication stream to `feed_`, until the stream ends, fails or
  // times out.
  void receive_wal() {
    PgMessageReader& message_reader = connection_->message_reader();
    for (int unanswered_ping_count = 0;
         !feed_->is_broken() && unanswered_ping_count < kMaxUnansweredPings;) {
      if (!feed_->wait_for_capacity(kPingInterval)) continue;
      if (message_reader.unread_bytes().empty() &&
          !connection_->socket().wait_until_readable(kPingInterval)) {
        ++unanswered_ping_count;
        should_request_reply_ = true;
        feed_->repeat_acknowledgement();
        continue;
      }
      unanswered_ping_count = 0;
      if (!message_reader.read_next() || message_reader.type() == 'E' ||
          message_reader.type() == 'c')
        return;
      pgwire::Reader in(message_reader.body());
      if (message_reader.type() != 'd' || in.read_bytes(1) != "w") continue;
      if (in.read_integer(8) != next_lsn_) return;
      in.read_bytes(16);  // skips two fields: the end of the server's WAL, and the send time
      next_lsn_ += in.unread_bytes().size();
      if (!in.unread_bytes().empty()) feed_->propose_wal(in.unread_bytes());
    }
  }

  const std::unique_ptr<Connection> connection_;
  const std::shared_ptr<sql::WalFeed> feed_;
  // The WAL position of the next byte expected from PostgreSQL.
  sql::Lsn next_lsn_ = 0;
  // Whether the next status update asks PostgreSQL for a reply, as a ping.
  std::atomic<bool> should_request_reply_{false};
  std::thread thread_;
};

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_WAL_STREAM_HPP
