// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/wal_log.hpp - PostgreSQL's write-ahead log (WAL), as replicated by the SQL group.
//
//   piece       7       8       9      10      11
//   WAL     ├───────┼───────┼─────┬─╴                  timeline 1
//                                 ╰────────┼───────┤   timeline 2
//           ^ start               ^ fork           ^ end
//
// The primary streams its WAL to its node, which proposes the WAL to Raft in pieces. A piece is
// accepted only if it begins exactly where the WAL ends, or begins a new timeline. Only accepted
// pieces are acknowledged to PostgreSQL.
//
// A promoted server begins a new timeline. Two servers may choose the same timeline number, so each
// timeline also has a random id. If the old timeline ends with an incomplete record, the new one
// forks before that record. This loses nothing, because no commit depends on an incomplete record.
//
// A piece is kept until enough nodes have written it to PostgreSQL's WAL files
// (sql/supervisor.hpp).
//
// Threads: none inside.
#ifndef SESHAT_ADD_ONS_SQL_WAL_LOG_HPP
#define SESHAT_ADD_ONS_SQL_WAL_LOG_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/format/protobuf.hpp"

namespace seshat::sql {

// A position in the WAL, in bytes: PostgreSQL's log sequence number.
using Lsn = std::uint64_t;
// A random number other than 0 that identifies a database or a timeline.
using RandomId = std::uint64_t;

inline constexpr std::uint32_t kSqlRecordVersion = 1;
inline constexpr Lsn kWalSegmentBytes = 16 << 20;  // size of one WAL file

// The identity of a PostgreSQL database cluster, as initdb or a restore has created it.
struct DatabaseIdentity {
  RandomId random_id = 0;           // random id of the database; 0: there is no database yet
  std::uint32_t major_version = 0;  // major version of PostgreSQL
  std::string platform = {};        // the processor architecture

  friend bool operator==(const DatabaseIdentity&, const DatabaseIdentity&) = default;
};

// A PostgreSQL timeline: the WAL that one primary has written since its promotion.
struct Timeline {
  RandomId random_id = 0;
  // PostgreSQL's timeline id. Unlike `random_id`, it may be the same for two timelines.
  std::uint32_t number = 0;
  Lsn start_lsn = 0;  // the WAL position at which the timeline begins

  friend bool operator==(const Timeline&, const Timeline&) = default;
};

// Describes a new WAL timeline. Only the timeline's first WalPiece carries this record.
struct TimelineStart {
  DatabaseIdentity database;
  std::uint32_t parent_timeline = 0;   // number of the parent timeline; 0: the database is new
  std::string history_file_text = {};  // contents of PostgreSQL's timeline history file
};

// A chunk of PostgreSQL's WAL, which one Raft log entry carries.
struct WalPiece {
  std::uint64_t number = 0;         // sequence number of the piece
  RandomId timeline_random_id = 0;  // random id of the piece's timeline
  std::uint32_t timeline_number = 0;
  // The WAL position at which `bytes` begins.
  Lsn start_lsn = 0;
  std::string bytes = {};
  std::optional<TimelineStart> timeline_start = {};  // set only in the first piece of a timeline

  [[nodiscard]] Lsn end_lsn() const { return start_lsn + bytes.size(); }
};

// An entry of the SQL group's Raft log. One of `piece`, `first_piece_to_keep` and
// `established_database_id` is set.
struct SqlLogEntry {
  using Message = proto::SqlEntry;
  std::optional<WalPiece> piece = {};
  std::uint64_t first_piece_to_keep = 0;  // deletes the WAL pieces with a lower number than this
  // If not 0, announces that a majority of the nodes now has a copy of the database with this id.
  RandomId established_database_id = 0;
  std::uint32_t version = kSqlRecordVersion;
};

// The metadata of the replicated WAL. The WAL bytes are stored separately, as WalPiece records.
struct WalMetadata {
  using Message = proto::SqlWalLog;
  // How many PostgreSQL timelines are remembered. Beyond that, the oldest is dropped.
  static constexpr std::size_t kMaxTimelines = 64;

  DatabaseIdentity database;
  // Whether a majority of the nodes has ever had a copy of the database. While this is false, no
  // client has used the database yet, so a leader that lacks it may safely create a new one.
  bool is_database_established = false;
  std::vector<Timeline> timelines;       // the most recent timelines; the current one is last
  std::uint64_t first_piece_number = 0;  // sequence number of the oldest WAL piece that is kept
  std::uint64_t next_piece_number = 0;   // sequence number that the next WAL piece must have
  Lsn start_lsn = 0;                     // WAL position of the oldest kept piece
  Lsn end_lsn = 0;                       // the WAL position just after the newest piece
  std::uint32_t version = kSqlRecordVersion;

  // Returns the current WAL timeline, or an empty Timeline if there is none yet.
  [[nodiscard]] Timeline current_timeline() const {
    return timelines.empty() ? Timeline{} : timelines.back();
  }
  // Returns whether `timelines` contains the timeline with this id.
  [[nodiscard]] bool has_timeline(RandomId timeline_random_id) const {
    return std::ranges::count(timelines, timeline_random_id, &Timeline::random_id) != 0;
  }
  // Returns the size of the WAL that this log still stores.
  [[nodiscard]] std::uint64_t retained_bytes() const {
    return end_lsn - std::min(start_lsn, end_lsn);
  }

  // Returns whether `piece` may be appended: it must continue the WAL, or begin a valid timeline.
  [[nodiscard]] bool can_append(const WalPiece& piece) const {
    if (piece.number != next_piece_number) return false;
    if (!piece.timeline_start)
      return piece.timeline_random_id == current_timeline().random_id && piece.start_lsn == end_lsn;
    if (piece.timeline_start->parent_timeline == 0) return !is_database_established;
    // Allow a new timeline to begin after `end_lsn`, up to the end of the current WAL file. Such a
    // gap is valid, because PostgreSQL can skip the rest of a file (a segment switch).
    const Lsn segment_end_lsn =
        (end_lsn + kWalSegmentBytes - 1) / kWalSegmentBytes * kWalSegmentBytes;
    return piece.timeline_start->database == database &&
           piece.timeline_start->parent_timeline == current_timeline().number &&
           piece.timeline_number > current_timeline().number &&
           piece.start_lsn > current_timeline().start_lsn && piece.start_lsn <= segment_end_lsn;
  }
  // Updates the metadata for an appended piece. Requires can_append(piece).
  void update_after_append(const WalPiece& piece) {
    if (piece.timeline_start) {
      if (piece.timeline_start->parent_timeline == 0) timelines.clear();
      if (timelines.size() == kMaxTimelines) timelines.erase(timelines.begin());
      database = piece.timeline_start->database;
      timelines.push_back({piece.timeline_random_id, piece.timeline_number, piece.start_lsn});
    }
    if (first_piece_number == next_piece_number) start_lsn = piece.start_lsn;
    end_lsn = piece.end_lsn();
    ++next_piece_number;
  }

  friend bool operator==(const WalMetadata&, const WalMetadata&) = default;
};

// Serializes a sql::SqlLogEntry, sql::WalMetadata or sql::LocalCopyMetadata record as protobuf.
template <class Record>
[[nodiscard]] std::string encode(const Record& record) {
  return protobuf::encode<typename Record::Message>(record);
}

template <class Record>
[[nodiscard]] Result<Record> decode(std::string_view bytes) {
  Record record;
  const bool ok = protobuf::decode<typename Record::Message>(bytes, record);
  if (std::exchange(record.version, kSqlRecordVersion) > kSqlRecordVersion) {
    return Error{
        "a newer version of seshat has written a record of the SQL group: use that version"};
  }
  if (!ok) return Error{"a record of the SQL group is damaged"};
  return record;
}

}  // namespace seshat::sql

#endif  // SESHAT_ADD_ONS_SQL_WAL_LOG_HPP
