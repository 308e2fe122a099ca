// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/copy.hpp - this node's copy of the SQL database, and the roles that it can take.
//
// A replica gets all its WAL from the Raft log, so it never diverges from that log. A primary can
// diverge, because it writes its WAL and tables to disk before the WAL reaches the Raft log. If
// another server takes over, the old primary must undo the changes that never reached the log.
//
// Threads: none inside.
#ifndef SESHAT_ADD_ONS_SQL_COPY_HPP
#define SESHAT_ADD_ONS_SQL_COPY_HPP

#include <cstdint>

#include "seshat/add_ons/sql/wal_log.hpp"

namespace seshat::sql {

// The metadata of this node's copy of the SQL database, stored next to PostgreSQL's files.
struct LocalCopyMetadata {
  using Message = proto::SqlCopy;
  // The PostgreSQL role of the data directory. The values are stored on disk and must not change.
  enum class Kind : std::uint8_t { kNone = 0, kReplica = 1, kPrimary = 2 };

  Kind kind = Kind::kNone;
  RandomId database_id = 0;         // random id of the database
  RandomId timeline_random_id = 0;  // id of the WAL timeline that a primary has begun or will begin
  std::uint64_t next_piece = 0;  // first WAL piece (chunk in the Raft log) not yet synced to pg_wal
  std::uint32_t version = kSqlRecordVersion;

  friend bool operator==(const LocalCopyMetadata&, const LocalCopyMetadata&) = default;
};

// What this node's copy of the SQL database can be used for.
enum class CopyRole : std::uint8_t {
  kUnknown,  // not known yet: the restarted node must first apply more of its Raft log
  kNone,     // the node has no usable database files, and must copy them from the primary
  // A former primary that was replaced; it needs pg_rewind or a fresh copy of the new primary's
  // files.
  kFormerPrimary,
  kReplica,
  kPrimary,  // PostgreSQL may run as the primary and continue its WAL timeline
};

// Returns the role that a node's copy of the SQL database can take, given the WAL in the Raft log.
[[nodiscard]] inline CopyRole eligible_role(const LocalCopyMetadata& copy,
                                            const WalMetadata& wal_metadata) {
  if (copy.kind == LocalCopyMetadata::Kind::kNone) return CopyRole::kNone;
  if (wal_metadata.next_piece_number < copy.next_piece) return CopyRole::kUnknown;
  const bool is_primary = copy.kind == LocalCopyMetadata::Kind::kPrimary;
  const bool is_same_database = copy.database_id == wal_metadata.database.random_id;
  if (is_primary && !wal_metadata.has_timeline(copy.timeline_random_id)) {
    // This primary has not begun its timeline yet. It may do so only if no WAL was added to the
    // Raft log after `copy` was saved. If WAL was added, another server may already have used the
    // same timeline number, and pg_rewind would confuse the two timelines.
    const bool may_begin_timeline = wal_metadata.next_piece_number == copy.next_piece &&
                                    (is_same_database || !wal_metadata.is_database_established);
    return may_begin_timeline ? CopyRole::kPrimary : CopyRole::kNone;
  }
  if (is_primary && copy.timeline_random_id != wal_metadata.current_timeline().random_id)
    return CopyRole::kFormerPrimary;
  if (!is_same_database || copy.next_piece < wal_metadata.first_piece_number)
    return CopyRole::kNone;
  return is_primary ? CopyRole::kPrimary : CopyRole::kReplica;
}

}  // namespace seshat::sql

#endif  // SESHAT_ADD_ONS_SQL_COPY_HPP
