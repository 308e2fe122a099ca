// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/wal_feed.hpp - proposes the primary's WAL to Raft, and acknowledges it once safe.
//
//   PostgreSQL ──> propose_wal() ── WalPiece ──> RaftGroup::propose()
//       ^                                                    │ committed
//       └────────── acknowledge_when_replicated() <──────────┘
//
// PostgreSQL treats the feed as its synchronous standby: a commit waits for the acknowledgement. If
// a proposal fails or is rejected, the feed is broken, and PostgresSupervisor creates a new feed.
//
// Threads: any. One thread at a time calls propose_wal().
#ifndef SESHAT_ADD_ONS_SQL_WAL_FEED_HPP
#define SESHAT_ADD_ONS_SQL_WAL_FEED_HPP

#include <chrono>
#include <condition_variable>
#include <cstddef>
#include <functional>
#include <mutex>
#include <string_view>
#include <utility>

#include "seshat/add_ons/sql/group.hpp"
#include "seshat/add_ons/sql/wal_log.hpp"

namespace seshat::sql {

// Proposes the primary's WAL to the Raft log, and acknowledges replicated WAL to PostgreSQL as a
// synchronous standby does.
class WalFeed : public std::enable_shared_from_this<WalFeed> {
 public:
  // The limit on WAL bytes that are proposed but not yet committed. With a higher limit, an SQL
  // bulk load would delay Raft heartbeats and Redis writes.
  static constexpr std::size_t kMaxUncommittedBytes = 1 << 20;

  // Creates a feed that proposes WAL to `group` in `term`. `initial_piece` gives the number,
  // timeline and WAL position of the first piece (WAL chunk) to propose; its `bytes` must be empty.
  WalFeed(RaftGroup& group, Term term, WalPiece initial_piece)
      : group_(group),
        term_(term),
        next_piece_(std::move(initial_piece)),
        committed_end_lsn_(next_piece_.start_lsn) {}

  // Returns the number, timeline and WAL position at which the feed starts. Call this function only
  // before the first propose_wal().
  [[nodiscard]] const WalPiece& first_piece() const { return next_piece_; }
  // Sets the callback that receives the position up to which the WAL is safely replicated. The
  // callback must not block. Call this function before propose_wal().
  void set_acknowledge_callback(std::function<void(Lsn)> callback) {
    const std::lock_guard lock(mutex_);
    acknowledge_callback_ = std::move(callback);
    // Acknowledge the WAL that is already in the Raft log: commits may still be waiting for that.
    acknowledge_when_replicated();
  }

  // Proposes the next `bytes` of the WAL to Raft, as one log entry.
  void propose_wal(std::string_view bytes) {
    std::unique_lock lock(mutex_);
    SqlLogEntry entry{next_piece_};
    entry.piece->bytes = bytes;
    next_piece_ = {next_piece_.number + 1, next_piece_.timeline_random_id,
                   next_piece_.timeline_number, entry.piece->end_lsn()};
    const Lsn end_lsn = next_piece_.start_lsn;
    lock.unlock();
    group_.propose(term_, encode(entry), [self = shared_from_this(), end_lsn](bool took_effect) {
      self->on_proposal_done(took_effect, end_lsn);
    });
  }
  // Waits up to `timeout` until more WAL may be added. Returns false on timeout or if the feed is
  // broken.
  [[nodiscard]] bool wait_for_capacity(std::chrono::milliseconds timeout) {
    std::unique_lock lock(mutex_);
    const auto is_broken_or_has_capacity = [this] {
      return is_broken_ || next_piece_.start_lsn - committed_end_lsn_ < kMaxUncommittedBytes;
    };
    return (is_broken_or_has_capacity() ||
            proposal_done_.wait_for(lock, timeout, is_broken_or_has_capacity)) &&
           !is_broken_;
  }
  // Repeats the last acknowledgement to PostgreSQL.
  void repeat_acknowledgement() {
    const std::lock_guard lock(mutex_);
    if (!is_broken_) acknowledge_callback_(acknowledged_end_lsn_);
  }

  // Marks the feed as broken. After this returns, the feed sends no more acknowledgements.
  void mark_broken() { on_proposal_done(false, 0); }
  [[nodiscard]] bool is_broken() const {
    const std::lock_guard lock(mutex_);
    return is_broken_;
  }

 private:
  // Handles the result of proposing the WAL up to `end_lsn`. `took_effect` is true if the entry was
  // committed and took effect; otherwise the feed is marked as broken.
  void on_proposal_done(bool took_effect, Lsn end_lsn) {
    const std::lock_guard lock(mutex_);
    is_broken_ = is_broken_ || !took_effect;
    proposal_done_.notify_all();
    if (is_broken_) return;
    committed_end_lsn_ = end_lsn;
    acknowledge_when_replicated();
  }
  // Acknowledges the committed WAL to PostgreSQL once a majority of the voters has both that WAL
  // and a copy of the database. Only the acknowledgement waits. The feed keeps proposing WAL,
  // because other nodes need it to finish cloning the database. Requires that `mutex_` is held.
  void acknowledge_when_replicated() {
    group_.await_replica_majority(term_, [self = shared_from_this(), end_lsn = committed_end_lsn_] {
      const std::lock_guard lock(self->mutex_);
      if (!self->is_broken_) self->acknowledge_callback_(self->acknowledged_end_lsn_ = end_lsn);
    });
  }

  RaftGroup& group_;
  const Term term_;
  mutable std::mutex mutex_;
  std::condition_variable proposal_done_;
  // The number, timeline and WAL position of the next piece to propose.
  WalPiece next_piece_;
  // The position up to which the WAL is in the Raft log.
  Lsn committed_end_lsn_;
  Lsn acknowledged_end_lsn_ = 0;
  bool is_broken_ = false;
  std::function<void(Lsn)> acknowledge_callback_;
};

}  // namespace seshat::sql

#endif  // SESHAT_ADD_ONS_SQL_WAL_FEED_HPP
