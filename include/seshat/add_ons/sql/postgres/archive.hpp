// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/archive.hpp - archives all committed WAL, for `seshat restore --until`.
//
//   DIR/<history>/node-2/000000020000000100000003   WAL and timeline history files, as in pg_wal
//   DIR/<history>/node-2/next-piece                 number of the first WalPiece not yet synced
//   DIR/<history>/node-2/end                        timeline and position where the synced WAL ends
//   DIR/<history>/node-2/last-piece                 number and checksum of the last synced piece
//   DIR/<history>/node-2/refused                    what next-piece was when a writer was refused
//
// DIR is sql.archive_dir. Each restore or recovery begins a new <history> folder, which is named by
// sql::RaftGroupView::database_history_id().
//
// Each node archives the WAL from the Raft log, independently of its PostgreSQL server. So a
// failover leaves no gap, and the archive never contains WAL that a failover has undone. If a node
// misses some WAL, its files have zeros there. archived_wal.hpp fills such gaps from other nodes'
// folders.
//
// A folder takes WAL only from a writer whose log contains the folder's last piece. So a copy of a
// node can't write into the folder of its original, and does not disturb the original either.
//
// Threads: one thread calls archive_new_wal(), which blocks on the disk. Any may call the rest.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_ARCHIVE_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_ARCHIVE_HPP

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstdint>
#include <mutex>
#include <string>
#include <utility>

#include "seshat/add_ons/sql/group.hpp"
#include "seshat/add_ons/sql/postgres/directory.hpp"
#include "seshat/add_ons/sql/postgres/wal_files.hpp"
#include "seshat/add_ons/sql/reports.hpp"
#include "seshat/base/clock.hpp"
#include "seshat/base/crc.hpp"
#include "seshat/base/log.hpp"
#include "seshat/base/result.hpp"

namespace seshat::postgres {

// Copies all committed WAL to sql.archive_dir, for point-in-time recovery.
class WalArchiver {
 public:
  // How often the archiver's thread runs.
  static constexpr std::chrono::milliseconds kArchiveInterval{500};

  // Creates an archiver that writes to `archive_dir` (sql.archive_dir). An empty path disables
  // archiving.
  WalArchiver(std::string archive_dir, sql::RaftGroup& group, Logger logger)
      : archive_dir_(std::move(archive_dir)),
        group_(group),
        logger_(std::move(logger)),
        next_piece_to_archive_(archive_dir_.empty() ? sql::PostgresReport::kNoWalNeeded : 0) {}

  void archive_new_wal() {
    const sql::RaftGroupView view = group_.view();
    if (!view.wal_metadata.is_database_established || !view.recovery_id ||
        view.wal_metadata.next_piece_number <= next_piece_to_archive_)
      return;
    if (lagging_since_ms_ == 0) lagging_since_ms_ = clock_.now_ms();
    const Result<void> result = write_and_sync_wal(view);
    if (result && next_piece_to_archive_ != 0) lagging_since_ms_ = 0;
    const std::lock_guard lock(mutex_);
    last_error_ =
        result ? "" : "the WAL can't be archived in sql.archive_dir: " + result.error().text;
  }
  [[nodiscard]] std::uint64_t next_piece_to_archive() const { return next_piece_to_archive_; }
  // Returns how long the oldest unarchived WAL has been waiting.
  [[nodiscard]] std::uint64_t lag_secs() const {
    const std::uint64_t since_ms = lagging_since_ms_;
    return since_ms == 0 ? 0 : (clock_.now_ms() - since_ms) / 1000;
  }
  // Returns how often WAL was skipped, leaving a gap in this node's archive.
  [[nodiscard]] std::uint64_t wal_gap_count() const { return wal_gap_count_; }
  // Returns why archiving fails or lags. The string is empty while archiving is healthy.
  [[nodiscard]] std::string unhealthy_reason() const {
    const std::lock_guard lock(mutex_);
    if (!last_error_.empty() || lag_secs() < 20) return last_error_;
    return "WAL has waited for the archive for more than 20 s: sql.archive_dir hangs, is too slow, "
           "or is ahead of this node";
  }

 private:
  [[nodiscard]] static std::string fingerprint_of(const sql::WalPiece& piece) {
    return std::to_string(piece.number) + " " +
           std::to_string(crc64(piece.bytes) ^ piece.timeline_random_id);
  }
  // Returns whether `folder`, which ends before `next_piece`, has WAL that is not this cluster's.
  [[nodiscard]] Result<bool> has_other_history(const Directory& folder, std::uint64_t next_piece,
                                               const sql::RaftGroupView& view) {
    const std::string stored = folder.read_file_or_empty("last-piece");  // may be old or missing
    if (next_piece == 0 || (next_piece == next_piece_to_archive_ && stored == last_fingerprint_))
      return false;
    if (view.is_caught_up_leader && next_piece > view.wal_metadata.next_piece_number) return true;
    // After a gap, there is nothing to compare. 1.2 names its mark of a refusal "set-back".
    if (next_piece < view.wal_metadata.first_piece_number)
      return folder.contains("refused") || folder.contains("set-back");
    if (stored.empty()) return false;
    const auto pieces = group_.read_wal(parse_uint_or_zero(stored.substr(0, stored.find(' '))));
    if (!pieces) return pieces.error();
    return !pieces->empty() && stored != fingerprint_of(pieces->front());
  }
  // Fails unless this node continues the history in `folder`. Marks the folder only once, so that
  // `seshat archive` can tell whether another writer has continued it since.
  [[nodiscard]] Result<void> check_history(const Directory& folder, std::uint64_t next_piece,
                                           const sql::RaftGroupView& view) {
    const Result<bool> is_refused = has_other_history(folder, next_piece, view);
    if (!is_refused) return is_refused.error();
    has_marked_refusal_ =
        *is_refused &&
        (has_marked_refusal_ || bool(folder.write_file_atomically(
                                    "refused", std::to_string(next_piece), Directory::Sync::kYes)));
    if (!*is_refused) return {};
    return Error{
        "it has WAL that this node lacks. If this node is a copy, stop it, and run seshat fork. If "
        "the data directories were set back, move the folder " +
        view.database_history_id() + " out of the archive, and then make a backup"};
  }

  // Writes all new WAL from the Raft log to the archive and syncs it. Opens the folder each time,
  // because its file system may have been remounted. Follows no link inside the archive.
  [[nodiscard]] Result<void> write_and_sync_wal(const sql::RaftGroupView& view) {
    Result<Directory> folder = Directory::open(archive_dir_);
    for (const std::string& name :
         {view.database_history_id(), "node-" + std::to_string(view.self.value)}) {
      if (folder) folder = Directory::open(folder->absolute_path(name), {}, O_NOFOLLOW);
    }
    if (!folder) return folder.error();
    // A new folder has no file "next-piece", so `next_piece` is 0 there.
    std::uint64_t next_piece = parse_uint_or_zero(folder->read_file_or_empty("next-piece"));
    if (Result<void> checked = check_history(*folder, next_piece, view); !checked) return checked;
    if (next_piece > view.wal_metadata.next_piece_number) return {};  // this node is catching up
    const bool has_gap = (next_piece != 0 || next_piece_to_archive_ != 0) &&
                         next_piece < view.wal_metadata.first_piece_number;
    std::string end_position_text;
    std::string fingerprint;
    WalFiles wal_files(*folder, "");
    for (next_piece = std::max(next_piece, view.wal_metadata.first_piece_number);
         next_piece < view.wal_metadata.next_piece_number;) {
      const auto pieces = group_.read_wal(next_piece);
      if (!pieces) return pieces.error();
      if (pieces->empty()) break;
      for (const sql::WalPiece& piece : *pieces) {
        if (Result<void> written = wal_files.write(piece); !written) return written;
      }
      next_piece += pieces->size();
      fingerprint = fingerprint_of(pieces->back());
      end_position_text = std::to_string(pieces->back().timeline_number) + " " +
                          format_lsn(pieces->back().end_lsn());
    }
    Result<void> result = wal_files.sync_and_close_segment();
    if (result)
      result = folder->write_file_atomically("next-piece", std::to_string(next_piece),
                                             Directory::Sync::kYes);
    if (result && !end_position_text.empty())
      result = folder->write_file_atomically("end", end_position_text, Directory::Sync::kNo);
    if (result && !fingerprint.empty())
      result = folder->write_file_atomically("last-piece", fingerprint, Directory::Sync::kNo);
    if (result && !fingerprint.empty()) last_fingerprint_ = fingerprint;
    if (result) next_piece_to_archive_ = next_piece;
    if (result && has_gap) {
      ++wal_gap_count_;
      logger_.warn(
          "this node's archive lacks some WAL; `seshat archive` shows whether other nodes have it, "
          "or else make a new backup");
    }
    return result;
  }

  const std::string archive_dir_;
  sql::RaftGroup& group_;
  const Logger logger_;
  std::atomic<std::uint64_t> next_piece_to_archive_;
  std::string last_fingerprint_;  // what this process has last written to the file "last-piece"
  bool has_marked_refusal_ = false;
  const BootClock clock_{};
  std::atomic<std::uint64_t> lagging_since_ms_{0};  // 0 if all WAL is archived
  std::atomic<std::uint64_t> wal_gap_count_{0};
  mutable std::mutex mutex_;
  // Why the last attempt to archive WAL has failed; empty if it succeeded.
  std::string last_error_;
};

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_ARCHIVE_HPP
