// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/wal_files.hpp - writes WAL from the Raft log into a replica's pg_wal.
//
//   pg_wal/00000002 00000001 0000003A    16 MB of timeline 2, from position 1/3A000000 on
//   pg_wal/00000002.history              where timeline 2 and its ancestors have forked
//
// A file consists of 8 KB pages, each with a header. A record begins with its length, and may span
// pages. The first file of a new timeline begins with the parent timeline's WAL, up to the fork.
//
// Guarantees: Writing a WalPiece again changes nothing, and no file is ever truncated.
// Threads:    one owner.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_WAL_FILES_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_WAL_FILES_HPP

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <format>
#include <map>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/add_ons/backup/disk_file.hpp"
#include "seshat/add_ons/sql/postgres/connection.hpp"
#include "seshat/add_ons/sql/postgres/home.hpp"
#include "seshat/add_ons/sql/wal_log.hpp"
#include "seshat/base/bytes.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"

namespace seshat::postgres {

using sql::kWalSegmentBytes;
using sql::Lsn;

inline constexpr Lsn kWalPageBytes = 8192;
inline constexpr std::size_t kRecordHeaderBytes = 24;
inline constexpr std::string_view kWalDirectory = "data/pg_wal/";

[[nodiscard]] inline std::string segment_file_name(std::uint32_t timeline, Lsn position) {
  return std::format("{:08X}{:08X}{:08X}", timeline, position >> 32,
                     (position & 0xffffffff) / kWalSegmentBytes);
}
[[nodiscard]] inline std::string history_file_name(std::uint32_t timeline) {
  return std::format("{:08X}.history", timeline);
}

// The WAL position at which each ancestor of a timeline ends, by timeline number.
using TimelineSwitchPoints = std::map<std::uint32_t, Lsn>;

// Parses a timeline history file. Each line has a timeline, its end position, and a reason.
[[nodiscard]] inline TimelineSwitchPoints parse_timeline_history(std::string_view history) {
  TimelineSwitchPoints switch_points;
  for (const std::string_view line : split(history, "\n")) {
    const std::vector<std::string_view> fields = split(line, "\t");
    const auto timeline = fields.size() < 2 ? std::nullopt : parse_number<std::uint32_t>(fields[0]);
    if (timeline) switch_points[*timeline] = parse_lsn(fields[1]);
  }
  return switch_points;
}

// If `position` is the start of a page, returns the end of the page header. Otherwise returns
// `position`.
[[nodiscard]] constexpr Lsn skip_page_header(Lsn position) {
  if (position % kWalPageBytes != 0) return position;
  return position + (position % kWalSegmentBytes == 0 ? 40 : 24);
}
// Returns where a record ends, given its start and its length in bytes. Padding is not included.
[[nodiscard]] constexpr Lsn wal_record_end_lsn(Lsn position, std::uint64_t length_bytes) {
  while (length_bytes > 0) {
    position = skip_page_header(position);
    const std::uint64_t bytes_in_page =
        std::min(length_bytes, kWalPageBytes - position % kWalPageBytes);
    position += bytes_in_page;
    length_bytes -= bytes_in_page;
  }
  return position;
}

// Writes WAL from the Raft log into PostgreSQL's WAL files, where a replica finds it.
class WalFiles {
 public:
  // Accesses the WAL files in `wal_subdirectory`, which is relative to `base_directory` and must
  // end with a slash.
  explicit WalFiles(const Directory& base_directory,
                    std::string_view wal_subdirectory = kWalDirectory)
      : base_directory_(base_directory), wal_subdirectory_(wal_subdirectory) {}

  // Writes `piece` into the segment files at its WAL position.
  [[nodiscard]] Result<void> write(const sql::WalPiece& piece) {
    if (piece.timeline_start && piece.timeline_start->parent_timeline != 0) {
      if (Result<void> created = create_timeline_files(piece); !created) return created;
    }
    Lsn position = piece.start_lsn;
    for (std::string_view unwritten_bytes = piece.bytes; !unwritten_bytes.empty();) {
      if (Result<void> opened = open_segment(segment_path(piece.timeline_number, position));
          !opened)
        return opened;
      const Lsn segment_offset = position % kWalSegmentBytes;
      const ssize_t written_bytes =
          ::pwrite(open_segment_file_.fd(), unwritten_bytes.data(),
                   std::min<std::size_t>(unwritten_bytes.size(), kWalSegmentBytes - segment_offset),
                   static_cast<off_t>(segment_offset));
      if (written_bytes <= 0)
        return base_directory_.file_error(open_segment_path_, "can't be written");
      unwritten_bytes.remove_prefix(static_cast<std::size_t>(written_bytes));
      position += static_cast<Lsn>(written_bytes);
    }
    return {};
  }

  // Syncs and closes the open WAL file. The file must not stay open, because PostgreSQL may remove
  // it, or a new copy of the database may replace the whole data directory.
  [[nodiscard]] Result<void> sync_and_close_segment() {
    const FileHandle file = std::exchange(open_segment_file_, FileHandle());
    const std::string segment_file_path = std::exchange(open_segment_path_, {});
    if (file.fd() < 0 || backup::sync_file(file.fd())) return {};
    return base_directory_.file_error(segment_file_path, "can't be synced");
  }

  // Returns whether the WAL record at `position` extends beyond `end_lsn`.
  // Returns false if in doubt.
  [[nodiscard]] bool is_record_incomplete(std::uint32_t timeline, Lsn position, Lsn end_lsn) const {
    if (wal_record_end_lsn(position, kRecordHeaderBytes) > end_lsn) return true;
    const std::string length_field = read_file_range(
        segment_path(timeline, position), skip_page_header(position) % kWalSegmentBytes, 4);
    if (length_field.size() != 4 ||
        wal_record_end_lsn(position, read_little_endian(length_field)) <= end_lsn)
      return false;
    // Check that each later page header has the flag for a continued record. The flag is missing if
    // a primary has abandoned the record after a crash, and written new records in its place.
    for (Lsn page_start_lsn = position - position % kWalPageBytes + kWalPageBytes;
         skip_page_header(page_start_lsn) <= end_lsn; page_start_lsn += kWalPageBytes) {
      const std::string page_flags = read_file_range(segment_path(timeline, page_start_lsn),
                                                     page_start_lsn % kWalSegmentBytes + 2, 2);
      if (page_flags.empty() || (read_little_endian(page_flags) & 1) == 0) return false;
    }
    return true;
  }

  // Returns whether all WAL files from `start_lsn` up to `end_lsn` exist, on `timeline` or its
  // ancestors. If the timeline changes in the middle of a file, only the newest timeline's version
  // of that file is required.
  [[nodiscard]] bool has_all_segments(std::uint32_t timeline, Lsn start_lsn, Lsn end_lsn) const {
    const TimelineSwitchPoints switch_points = parse_timeline_history(
        base_directory_.read_file_or_empty(wal_subdirectory_ + history_file_name(timeline)));
    for (Lsn position = start_lsn - start_lsn % kWalSegmentBytes; position < end_lsn;
         position += kWalSegmentBytes) {
      const auto ancestor = std::ranges::find_if(switch_points, [&](const auto& switch_point) {
        return switch_point.second >= position + kWalSegmentBytes;
      });
      if (!base_directory_.contains(
              segment_path(ancestor == switch_points.end() ? timeline : ancestor->first, position)))
        return false;
    }
    return true;
  }

  // Removes the WAL files of timelines without a history file. An interrupted promotion can leave
  // such WAL files behind. They must go, because another server may reuse their timeline number for
  // a different fork.
  void remove_aborted_timelines() const {
    for (const std::string& file_name : base_directory_.list(wal_subdirectory_)) {
      const auto timeline = static_cast<std::uint32_t>(parse_leading_hex(file_name.substr(0, 8)));
      if (file_name.size() != 24 || timeline <= 1) continue;
      if (!base_directory_.contains(wal_subdirectory_ + history_file_name(timeline))) {
        base_directory_.remove_all(wal_subdirectory_ + file_name);
      }
    }
  }

 private:
  // Returns the path of the WAL file that contains `position` on `timeline`.
  [[nodiscard]] std::string segment_path(std::uint32_t timeline, Lsn position) const {
    return wal_subdirectory_ + segment_file_name(timeline, position);
  }
  // Reads `size_bytes` bytes at `offset` of the file at `relative_path`. Returns "" on failure.
  [[nodiscard]] std::string read_file_range(const std::string& relative_path, Lsn offset,
                                            std::size_t size_bytes) const {
    const FileHandle file = base_directory_.open_file(relative_path, O_RDONLY);
    return read_range(file, static_cast<off_t>(offset), size_bytes);
  }

  // Opens the WAL file at `segment_file_path` for writing, and creates it if needed. Syncs the
  // previous file first.
  [[nodiscard]] Result<void> open_segment(const std::string& segment_file_path) {
    if (segment_file_path == open_segment_path_) return {};
    if (Result<void> synced = sync_and_close_segment(); !synced) return synced;
    if (!base_directory_.contains(segment_file_path)) {
      if (Result<void> created = base_directory_.write_file_atomically(
              segment_file_path, {}, PostgresHome::Sync::kYes, kWalSegmentBytes);
          !created)
        return created;
    }
    open_segment_file_ = base_directory_.open_file(segment_file_path, O_WRONLY);
    if (open_segment_file_.fd() < 0)
      return base_directory_.file_error(segment_file_path, "can't be opened");
    open_segment_path_ = segment_file_path;
    return {};
  }

  // Creates the first WAL file and the history file of the timeline that `piece` begins. The
  // history file comes last, because PostgreSQL switches timelines as soon as it sees that file.
  // The new WAL file begins with a copy of the parent timeline's WAL. If PostgreSQL has already
  // removed the parent's file, zeros take the place of that copy.
  [[nodiscard]] Result<void> create_timeline_files(const sql::WalPiece& piece) {
    const std::string segment_file_path = segment_path(piece.timeline_number, piece.start_lsn);
    if (!base_directory_.contains(segment_file_path)) {
      const std::string parent_segment_path =
          segment_path(piece.timeline_start->parent_timeline, piece.start_lsn);
      const std::size_t prefix_size_bytes =
          base_directory_.contains(parent_segment_path) ? piece.start_lsn % kWalSegmentBytes : 0;
      const std::string parent_segment_prefix =
          read_file_range(parent_segment_path, 0, prefix_size_bytes);
      if (parent_segment_prefix.size() != prefix_size_bytes)
        return base_directory_.file_error(parent_segment_path, "can't be read");
      if (Result<void> created = base_directory_.write_file_atomically(
              segment_file_path, parent_segment_prefix, PostgresHome::Sync::kYes, kWalSegmentBytes);
          !created)
        return created;
    }
    return base_directory_.write_file_atomically(
        wal_subdirectory_ + history_file_name(piece.timeline_number),
        piece.timeline_start->history_file_text, PostgresHome::Sync::kYes);
  }

  const Directory& base_directory_;
  const std::string wal_subdirectory_;
  FileHandle open_segment_file_;
  std::string open_segment_path_;  // path of `open_segment_file_`, relative to `base_directory_`
};

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_WAL_FILES_HPP
