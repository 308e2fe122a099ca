// SPDX-License-Identifier: Apache-2.0
// seshat/format/snapshot_rows.hpp - the rows of a snapshot, and interfaces to read and write them.
//
//   a checkpoint ──> SnapshotReader ── rows ──> network ──> SnapshotWriter ──> new data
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
#include "seshat/base/hash.hpp"
#include "seshat/base/result.hpp"
#include "seshat/format/records.hpp"

namespace seshat {

inline constexpr std::size_t kSnapshotChunkSizeBytes = 1 << 20;

struct SnapshotRows {
  std::string rows;
  std::string last_key;
  bool last = false;  // these are the last rows
};

// A complete snapshot on this node's disk. Calls may wait for the disk. One call at a time.
class SnapshotReader {
 public:
  virtual ~SnapshotReader() = default;
  // Returns rows that follow `after_key` (empty: from the beginning) until `max_size_bytes` is
  // reached, but at least one row if there is any.
  [[nodiscard]] virtual Result<SnapshotRows> read(std::string_view after_key,
                                                  std::size_t max_size_bytes) = 0;
};

// An incoming snapshot in a temporary place. The destructor deletes it unless it was installed.
// Calls may wait for the disk. One call at a time.
class SnapshotWriter {
 public:
  virtual ~SnapshotWriter() = default;
  [[nodiscard]] virtual const SnapshotMetadata& metadata() const = 0;
  // Adds the next rows. After an error, only the destructor may be called.
  [[nodiscard]] virtual Result<void> write(std::string_view rows) = 0;
  // The last key written; empty: none yet.
  [[nodiscard]] virtual const std::string& last_key() const = 0;
  // Call this after the last row: checks all rows against the metadata, and makes them durable.
  [[nodiscard]] virtual Result<void> finish() = 0;
};

// ---- Rows ---------------------------------------------------------------------------------------

void append_row(std::string_view key, std::string_view value, std::string& rows);

// Removes the first row from `rows`. Returns false if `rows` is empty, or if the first row is
// incomplete (then `rows` keeps it).
[[nodiscard]] bool take_row(std::string_view& rows, std::string_view& key, std::string_view& value);

// =================================================================================================
// Bodies
// =================================================================================================

inline void append_row(std::string_view key, std::string_view value, std::string& rows) {
  append_little_endian(rows, key.size(), 4);
  append_little_endian(rows, value.size(), 4);
  rows.append(key).append(value);
}

inline bool take_row(std::string_view& rows, std::string_view& key, std::string_view& value) {
  constexpr std::size_t kLengthsSizeBytes = 8;
  if (rows.size() < kLengthsSizeBytes) return false;
  const std::size_t key_size = read_little_endian(rows.substr(0, 4));
  const std::size_t value_size = read_little_endian(rows.substr(4, 4));
  if (rows.size() - kLengthsSizeBytes < key_size + value_size) return false;
  key = rows.substr(kLengthsSizeBytes, key_size);
  value = rows.substr(kLengthsSizeBytes + key_size, value_size);
  rows.remove_prefix(kLengthsSizeBytes + key_size + value_size);
  return true;
}

// ---- Snapshots in transfer ----------------------------------------------------------------------

// The first message.
struct SnapshotOffer {
  PeerMessage message;  // an InstallSnapshot
  std::string cluster_id;
  SnapshotMetadata metadata;
};

// Some of its rows, ordered by key.
struct SnapshotChunk {
  std::uint64_t number = 0;    // 1, 2, 3 ... within one call
  std::string rows;            // encoded as in format/snapshot_rows.hpp
  std::uint64_t checksum = 0;  // of `rows`
  bool last = false;           // this is the last chunk
  bool is_partial = false;     // since 1.1: its last row may continue in the next chunk

  friend bool operator==(const SnapshotChunk&, const SnapshotChunk&) = default;
};

// The sender sends one offer, then chunks.
using SnapshotFrame = std::variant<SnapshotOffer, SnapshotChunk>;

// The receiver answers the offer and each chunk, and reports when the snapshot is installed.
struct SnapshotReply {
  enum class Status : std::uint8_t {
    kGoOn = 0,       // send the rows after `after_key`
    kInstalled = 1,  // done, or not needed: the receiver has everything up to `index`
    kRefused = 2,    // see `reason`
  };
  Status status = Status::kRefused;
  std::string reason = {};
  std::string after_key = {};  // answers the offer: the last key that is already there; empty: none
  Index index = {};
  std::uint64_t received_chunk = 0;   // number of the last chunk that was received
  bool takes_partial_chunks = false;  // since 1.1; answers the offer

  friend bool operator==(const SnapshotReply&, const SnapshotReply&) = default;
};

}  // namespace seshat

#endif  // SESHAT_FORMAT_SNAPSHOT_ROWS_HPP
