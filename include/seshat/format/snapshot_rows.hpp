// SPDX-License-Identifier: Apache-2.0
// seshat/format/snapshot_rows.hpp - the rows of a snapshot, and interfaces to read and write them.
//
//   a view ──> SnapshotReader ── rows ──> network ──> SnapshotWriter ──> new data
//
//   one row:   4 bytes  length of the key, little-endian
//              4 bytes  length of the value
//              the key, the value
//
// Rows are ordered by key, so a transfer that was interrupted continues after the last key
// received.
//
// Threads: implementations define which threads may call them.
#ifndef SESHAT_FORMAT_SNAPSHOT_ROWS_HPP
#define SESHAT_FORMAT_SNAPSHOT_ROWS_HPP

#include <cstddef>
#include <string>
#include <string_view>
#include <variant>

#include "seshat/base/bytes.hpp"
#include "seshat/base/result.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

inline constexpr std::size_t kSnapshotChunkSizeBytes = 1 << 20;

// A chunk of consecutive, encoded rows of a snapshot.
struct SnapshotRows {
  // The rows, encoded by append_snapshot_row().
  std::string rows;
  std::string last_key;
  bool is_last_chunk = false;
};

// Reads a snapshot of this node. Calls may block and overlap.
class SnapshotReader {
 public:
  virtual ~SnapshotReader() = default;
  // Returns about `max_size_bytes` of the rows that follow `after_key`. An empty `after_key` starts
  // at the beginning. The first row is returned even if it exceeds the limit.
  [[nodiscard]] virtual Result<SnapshotRows> read(std::string_view after_key,
                                                  std::size_t max_size_bytes) = 0;
};

// Writes an incoming snapshot to a temporary place. The destructor deletes the snapshot unless it
// was installed. Calls may block, and must not overlap.
class SnapshotWriter {
 public:
  virtual ~SnapshotWriter() = default;
  [[nodiscard]] virtual const SnapshotMetadata& metadata() const = 0;
  // Adds the next rows. After an error, only the destructor may be called.
  [[nodiscard]] virtual Result<void> write(std::string_view rows) = 0;
  // Returns the last key written, or "" if there is none yet.
  [[nodiscard]] virtual const std::string& last_key() const = 0;
  // Checks all rows against the metadata, and makes them durable. Call finish() after writing the
  // last row.
  [[nodiscard]] virtual Result<void> finish() = 0;
};

// ---- Rows ---------------------------------------------------------------------------------------

void append_snapshot_row(std::string_view key, std::string_view value, std::string& rows);

// Removes the first row from `rows`. Returns false if `rows` is empty, or if the first row is
// incomplete. In that case, `rows` is unchanged.
[[nodiscard]] bool take_snapshot_row(std::string_view& rows, std::string_view& key,
                                     std::string_view& value);

// =================================================================================================
// Bodies
// =================================================================================================

inline void append_snapshot_row(std::string_view key, std::string_view value, std::string& rows) {
  append_little_endian(rows, key.size(), 4);
  append_little_endian(rows, value.size(), 4);
  rows.append(key).append(value);
}

inline bool take_snapshot_row(std::string_view& rows, std::string_view& key,
                              std::string_view& value) {
  constexpr std::size_t kRowHeaderBytes = 8;
  if (rows.size() < kRowHeaderBytes) return false;
  const std::size_t key_size_bytes = read_little_endian(rows.substr(0, 4));
  const std::size_t value_size_bytes = read_little_endian(rows.substr(4, 4));
  if (rows.size() - kRowHeaderBytes < key_size_bytes + value_size_bytes) return false;
  key = rows.substr(kRowHeaderBytes, key_size_bytes);
  value = rows.substr(kRowHeaderBytes + key_size_bytes, value_size_bytes);
  rows.remove_prefix(kRowHeaderBytes + key_size_bytes + value_size_bytes);
  return true;
}

// ---- Snapshots in transfer ----------------------------------------------------------------------

// The first message of a snapshot transfer.
struct SnapshotOffer {
  PeerMessage message;  // Raft's InstallSnapshot message
  std::string cluster_id;
  SnapshotMetadata metadata;
};

// Consecutive rows of a snapshot, ordered by key.
struct SnapshotChunk {
  std::uint64_t number = 0;    // sequence number within one transfer, from 1
  std::string rows;            // rows encoded by append_snapshot_row()
  std::uint64_t checksum = 0;  // checksum of `rows`
  bool is_last = false;        // this is the last chunk
  bool is_partial = false;     // since 1.1: the chunk's last row may continue in the next chunk

  friend bool operator==(const SnapshotChunk&, const SnapshotChunk&) = default;
};

// A message from the sender of a snapshot: first one offer, then chunks.
using SnapshotFrame = std::variant<SnapshotOffer, SnapshotChunk>;

// A message from the receiver of a snapshot. The receiver answers the offer, acknowledges chunks,
// and finally reports that the snapshot is installed.
struct SnapshotReply {
  enum class Status : std::uint8_t {
    kContinue = 0,   // send the rows after `after_key`
    kInstalled = 1,  // the receiver has everything up to `index`, so the transfer ends
    kRefused = 2,    // the receiver rejects the snapshot; `reason` says why
  };
  Status status = Status::kRefused;
  std::string reason = {};
  std::string after_key = {};  // reply to an offer: the last key already received, if any
  // For kInstalled: the log index up to which the receiver has all data.
  Index index = {};
  std::uint64_t received_chunk_number = 0;  // number of the last chunk that was received
  // Whether the receiver accepts rows that span chunks. It is set in each reply to an offer. Only
  // release 1.2 reads it.
  bool accepts_partial_chunks = false;

  friend bool operator==(const SnapshotReply&, const SnapshotReply&) = default;
};

}  // namespace seshat

#endif  // SESHAT_FORMAT_SNAPSHOT_ROWS_HPP
