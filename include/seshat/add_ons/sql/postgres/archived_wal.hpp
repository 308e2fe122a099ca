// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/archived_wal.hpp - reads archived WAL from the folders of all nodes.
//
//   node-1   ██████████X█████░░░░░░░░      X: damaged   ░: the node was offline
//   node-2   ░░░░░███████████████████
//   read     111111111122222222222222
//
// Each record is read from a folder in which its checksum is valid. The formats are those of
// PostgreSQL's xlog_internal.h, xlogrecord.h and xact.h. The header fields, with sizes in bytes:
//
//   page     magic 2, flags 2, timeline 4, position 8, remaining length of a continued record 4
//   record   length 4, transaction 4, previous record 8, info 1, resource manager 1, unused 2,
//            CRC-32C 4
//
// Threads: one owner; it blocks on the disk.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_ARCHIVED_WAL_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_ARCHIVED_WAL_HPP

#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "seshat/add_ons/backup/places.hpp"
#include "seshat/add_ons/sql/postgres/wal_files.hpp"
#include "seshat/base/crc.hpp"

namespace seshat::postgres {

// Returns the position at which a WAL file begins, or nullopt if `name` is not a WAL file name.
[[nodiscard]] inline std::optional<Lsn> parse_segment_start_lsn(std::string_view name) {
  if (name.size() != 24 || name.find_first_not_of("0123456789ABCDEF") != name.npos)
    return std::nullopt;
  return (parse_leading_hex(name.substr(8, 8)) << 32) +
         parse_leading_hex(name.substr(16)) * kWalSegmentBytes;
}

// Returns the paths of the per-node folders in the archive's `history_folder`.
[[nodiscard]] inline Result<std::vector<std::string>> list_node_archive_folders(
    const std::string& history_folder) {
  Result<std::vector<std::string>> paths = backup::list_folder(history_folder);
  if (!paths) return paths;
  for (std::string& name : *paths) name = backup::join_path(history_folder, name);
  std::erase_if(*paths, [](const std::string& path) {
    std::error_code ignored;
    return !std::filesystem::is_directory(path, ignored);
  });
  return paths;
}

// Returns up to 1 MB of a file in the archive, or "" if it can't be read. Others may write there,
// so this follows no link, and waits for no pipe.
[[nodiscard]] inline std::string read_small_archive_file(const std::string& path) {
  const FileHandle file(::open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK));
  std::string text(std::clamp<off_t>(::lseek(file.fd(), 0, SEEK_END), 0, 1 << 20), '\0');
  text.resize(std::max<ssize_t>(::pread(file.fd(), text.data(), text.size(), 0), 0));
  return text;
}

// A reader of archived PostgreSQL WAL. It combines the archive folders of all nodes to bridge gaps
// and damage.
class WalArchiveReader {
 public:
  // The position and kind of one WAL record.
  struct Record {
    Lsn start_lsn = 0;
    Lsn next_record_lsn = 0;  // start of the next record, or of the page header preceding it
    std::uint64_t committed_at_us = 0;  // Unix time of the commit; 0 if the record is not a commit
    bool is_prepare = false;            // the record is a PREPARE TRANSACTION
    std::uint32_t xid = 0;  // the low bits of the id of the transaction that wrote a commit
  };

  [[nodiscard]] static Result<WalArchiveReader> open(const std::vector<std::string>& folders);

  // Returns the record at `position`, or nullopt if no folder has it complete and undamaged.
  [[nodiscard]] std::optional<Record> read_record(Lsn position);
  // Returns the first record that can be found after `position`.
  [[nodiscard]] std::optional<Record> find_record_after(Lsn position);
  // Returns whether the archive extends past the unreadable record at `position`. If so, the record
  // is damaged or missing, and is not just the unfinished end of the WAL.
  [[nodiscard]] bool has_wal_after(Lsn position);
  // Assembles the WAL file that begins at `start_lsn`. Each record comes from the folder where
  // read_record() found it.
  [[nodiscard]] std::string assemble_segment(Lsn start_lsn);
  // Returns the files that are damaged between `begin_lsn` and `end_lsn`. Each file is compared
  // with the valid records that read_record() found.
  [[nodiscard]] std::set<std::string> find_damaged_files(Lsn begin_lsn, Lsn end_lsn);

  [[nodiscard]] std::uint32_t timeline_at(Lsn position) const {
    const auto found = std::ranges::find_if(timeline_switch_points_, [&](const auto& switch_point) {
      return position < switch_point.second;
    });
    return found == timeline_switch_points_.end() ? latest_timeline_ : found->first;
  }
  // Returns the name of the WAL file that contains `position`.
  [[nodiscard]] std::string segment_name_at(Lsn position) const {
    return segment_file_name(timeline_at(position), position);
  }
  // Returns the contents of PostgreSQL's history file for `timeline`.
  [[nodiscard]] std::string timeline_history_text(std::uint32_t timeline) const {
    std::string text;
    for (const auto& [parent, end_lsn] : timeline_switch_points_) {
      if (parent < timeline)
        text += std::to_string(parent) + "\t" + format_lsn(end_lsn) + "\tarchived\n";
    }
    return text;
  }

 private:
  // One node's archive folder, with its open file and cached page. The last element of
  // source_folders_ is not a real folder: each of its pages is merged from that page in all
  // folders. The merging recovers records that no single folder has in full.
  struct SourceFolder {
    std::string path;
    std::string open_file_name = {};  // name of the open `file`
    FileHandle file{};
    std::pair<std::uint32_t, Lsn> cached_page_position = {};
    std::string cached_page = {};
  };

  // Returns where the timeline at `position` ends. The latest timeline has no end.
  [[nodiscard]] Lsn timeline_end_at(Lsn position) const {
    const auto switch_point = timeline_switch_points_.find(timeline_at(position));
    return switch_point == timeline_switch_points_.end() ? ~Lsn{0} : switch_point->second;
  }
  // Returns the page that contains `position`. Missing bytes are zero.
  [[nodiscard]] std::string_view read_page(SourceFolder& source, Lsn position);
  // Reads the WAL record at `position` from `source`. Returns nullopt if the record is missing or
  // damaged.
  [[nodiscard]] std::optional<Record> read_record_from(SourceFolder& source, Lsn position);
  [[nodiscard]] bool has_valid_page_header(std::string_view page, Lsn page_lsn) const;
  static void parse_record_prefix(std::string_view record_prefix, Record& record);
  [[nodiscard]] static std::uint64_t read_uint(std::string_view bytes, std::size_t offset,
                                               std::size_t size_bytes) {
    return read_little_endian(bytes.substr(std::min(offset, bytes.size()), size_bytes));
  }
  // Rounds `position` up to a multiple of `alignment`.
  [[nodiscard]] static Lsn align_up(Lsn position, Lsn alignment = 8) {
    return (position + alignment - 1) / alignment * alignment;
  }

  std::vector<SourceFolder> source_folders_;
  std::size_t current_source_index_ = 0;
  // The folder from which each range of the WAL was read, by the start of the range.
  std::map<Lsn, std::size_t> source_index_by_start_lsn_ = {{0, 0}};
  // The WAL positions at which the available segment files begin.
  std::set<Lsn> segment_start_lsns_;
  std::uint32_t latest_timeline_ = 0;
  // The WAL position at which each earlier timeline ends, by timeline number.
  TimelineSwitchPoints timeline_switch_points_;
  // The end of the archived WAL: the highest (timeline, position) in any node's file "end". The
  // value is zero for archives of Seshat 1.0, which have no such file.
  std::pair<std::uint64_t, Lsn> archive_end_position_;
  std::uint64_t page_magic_ = 0;  // page magic number, which depends on PostgreSQL's version
};

// =================================================================================================
// Bodies
// =================================================================================================

// Indexes the WAL files in `folders`. If the copies of a timeline history file differ, the most
// common one wins. These files have no checksum that could identify a damaged copy.
inline Result<WalArchiveReader> WalArchiveReader::open(const std::vector<std::string>& folders) {
  WalArchiveReader reader;
  std::map<std::uint32_t, std::map<TimelineSwitchPoints, int>> history_votes_by_timeline;
  std::set<std::uint32_t> timelines;
  for (const std::string& folder : folders) {
    const std::string end_marker_text = read_small_archive_file(folder + "/end");
    if (const auto words = split(end_marker_text, " "); words.size() == 2)
      reader.archive_end_position_ = std::max(reader.archive_end_position_,
                                              {parse_uint_or_zero(words[0]), parse_lsn(words[1])});
    const auto file_names = backup::list_folder(folder);
    if (!file_names) return file_names.error();
    for (const std::string& name : *file_names) {
      const auto timeline = static_cast<std::uint32_t>(parse_leading_hex(name.substr(0, 8)));
      if (const auto start_lsn = parse_segment_start_lsn(name)) {
        reader.segment_start_lsns_.insert(*start_lsn);
        timelines.insert(timeline);
      }
      const TimelineSwitchPoints switch_points =
          name == history_file_name(timeline)
              ? parse_timeline_history(read_small_archive_file(backup::join_path(folder, name)))
              : TimelineSwitchPoints();
      if (!switch_points.empty()) ++history_votes_by_timeline[timeline][switch_points];
    }
    reader.source_folders_.push_back({folder});
  }
  reader.source_folders_.push_back({});
  if (!timelines.empty()) reader.latest_timeline_ = *timelines.begin();
  if (history_votes_by_timeline.empty()) return reader;
  reader.latest_timeline_ = history_votes_by_timeline.rbegin()->first;
  reader.timeline_switch_points_ =
      std::ranges::max_element(history_votes_by_timeline.rbegin()->second, {},
                               [](const auto& candidate) { return candidate.second; })
          ->first;
  return reader;
}

inline std::string_view WalArchiveReader::read_page(SourceFolder& source, Lsn position) {
  const std::pair page_position(timeline_at(position), position - position % kWalPageBytes);
  if (std::exchange(source.cached_page_position, page_position) == page_position &&
      !source.cached_page.empty())
    return source.cached_page;
  source.cached_page.assign(kWalPageBytes, '\0');
  if (source.path.empty()) {
    for (SourceFolder& other_source : std::span(source_folders_).first(source_folders_.size() - 1))
      std::ranges::transform(source.cached_page, read_page(other_source, position),
                             source.cached_page.begin(),
                             [](char a, char b) { return a != 0 ? a : b; });
    return source.cached_page;
  }
  if (const std::string name = segment_name_at(position); name != source.open_file_name) {
    source.open_file_name = name;
    source.file = FileHandle(
        ::open((source.path + "/" + name).c_str(), O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK));
  }
  if (::pread(source.file.fd(), source.cached_page.data(), kWalPageBytes,
              static_cast<off_t>(page_position.second % kWalSegmentBytes)) < 0)
    source.cached_page.assign(kWalPageBytes, '\0');
  return source.cached_page;
}

inline bool WalArchiveReader::has_valid_page_header(std::string_view page, Lsn page_lsn) const {
  constexpr std::uint64_t kLongHeaderFlag = 2;
  const bool is_segment_start = page_lsn % kWalSegmentBytes == 0;
  if (is_segment_start &&
      (read_uint(page, 32, 4) != kWalSegmentBytes || read_uint(page, 36, 4) != kWalPageBytes))
    return false;
  return read_uint(page, 8, 8) == page_lsn && read_uint(page, 4, 4) == timeline_at(page_lsn) &&
         read_uint(page, 2, 2) < 16 &&
         ((read_uint(page, 2, 2) & kLongHeaderFlag) != 0) == is_segment_start &&
         (page_magic_ == 0 || read_uint(page, 0, 2) == page_magic_);
}

inline std::optional<WalArchiveReader::Record> WalArchiveReader::read_record_from(
    SourceFolder& source, Lsn position) {
  constexpr std::uint64_t kContinuationFlag = 1;
  // Page flag: a crash left the previous record unfinished.
  constexpr std::uint64_t kAbortedRecordFlag = 8;
  constexpr std::size_t kRecordPrefixBytes = 64;
  const std::uint64_t record_length =
      read_uint(read_page(source, position), skip_page_header(position) % kWalPageBytes, 4);
  if (record_length < kRecordHeaderBytes) return std::nullopt;
  std::string record_prefix;
  std::uint32_t checksum = 0;
  Lsn lsn = position;
  for (std::uint64_t bytes_read = 0; bytes_read < record_length;) {
    std::string_view page_bytes = read_page(source, lsn);
    if (lsn % kWalPageBytes == 0) {
      const std::uint64_t page_flags = read_uint(page_bytes, 2, 2);
      if (!has_valid_page_header(page_bytes, lsn)) return std::nullopt;
      if (bytes_read != 0 &&
          (page_flags & (kAbortedRecordFlag | kContinuationFlag)) == kAbortedRecordFlag)
        return Record{skip_page_header(position), lsn};
      if (((page_flags & kContinuationFlag) != 0) != (bytes_read != 0) ||
          (bytes_read != 0 && read_uint(page_bytes, 16, 4) != record_length - bytes_read))
        return std::nullopt;
      lsn = skip_page_header(lsn);
    }
    page_bytes = page_bytes.substr(lsn % kWalPageBytes, record_length - bytes_read);
    record_prefix += page_bytes.substr(0, kRecordPrefixBytes - record_prefix.size());
    checksum = crc32c(page_bytes.substr(bytes_read < kRecordHeaderBytes
                                            ? std::min<std::size_t>(kRecordHeaderBytes - bytes_read,
                                                                    page_bytes.size())
                                            : 0),
                      checksum);
    bytes_read += page_bytes.size();
    lsn += page_bytes.size();
  }
  if (crc32c(std::string_view(record_prefix).substr(0, 20), checksum) !=
      read_uint(record_prefix, 20, 4))
    return std::nullopt;
  if (page_magic_ == 0) page_magic_ = read_uint(source.cached_page, 0, 2);
  Record record{skip_page_header(position), align_up(lsn)};
  parse_record_prefix(record_prefix, record);
  return record;
}

// Sets the fields of `record` that depend on its type. `record_prefix` holds the first bytes of the
// WAL record. For a commit record, they include the commit time.
inline void WalArchiveReader::parse_record_prefix(std::string_view record_prefix, Record& record) {
  constexpr std::uint64_t kPostgresEpochUs = 946'684'800'000'000;
  enum : std::uint8_t { kXlogResourceManager = 0, kXactResourceManager = 1 };
  enum : std::uint8_t {
    kCommit = 0x00,
    kPrepare = 0x10,
    kCommitPrepared = 0x30,
    kSegmentSwitch = 0x40
  };
  enum : std::uint8_t { kTopLevelXidBlock = 252, kOriginBlock = 253, kShortDataBlock = 255 };
  const std::uint64_t info_flags = read_uint(record_prefix, 16, 1);
  if (read_uint(record_prefix, 17, 1) == kXlogResourceManager &&
      (info_flags & 0xf0) == kSegmentSwitch)
    record.next_record_lsn = align_up(record.next_record_lsn, kWalSegmentBytes);
  if (read_uint(record_prefix, 17, 1) != kXactResourceManager) return;
  record.is_prepare = (info_flags & 0x70) == kPrepare;
  if ((info_flags & 0x70) != kCommit && (info_flags & 0x70) != kCommitPrepared) return;
  record.xid = static_cast<std::uint32_t>(read_uint(record_prefix, 4, 4));
  std::size_t offset = kRecordHeaderBytes;
  if (read_uint(record_prefix, offset, 1) == kOriginBlock) offset += 3;
  if (read_uint(record_prefix, offset, 1) == kTopLevelXidBlock) offset += 5;
  record.committed_at_us =
      kPostgresEpochUs +
      read_uint(record_prefix,
                offset + (read_uint(record_prefix, offset, 1) == kShortDataBlock ? 2 : 5), 8);
}

inline std::optional<WalArchiveReader::Record> WalArchiveReader::read_record(Lsn position) {
  const std::size_t first_source_index =
      current_source_index_ + 1 == source_folders_.size() ? 0 : current_source_index_;
  for (std::size_t i = 0; i < source_folders_.size(); ++i) {
    const std::size_t source_index = (first_source_index + i) % source_folders_.size();
    const std::optional<Record> record = read_record_from(source_folders_[source_index], position);
    if (!record) continue;
    if (std::exchange(current_source_index_, source_index) != source_index)
      source_index_by_start_lsn_[position] = source_index;
    return record;
  }
  return std::nullopt;
}

// Searches page by page for the first readable record after `position`. Stops at
// archive_end_position_, because nodes may still be writing beyond it. If a node began archiving in
// the middle of a page, that page has no header. In such a page, the search starts at the first
// nonzero byte.
inline std::optional<WalArchiveReader::Record> WalArchiveReader::find_record_after(Lsn position) {
  for (const Lsn start_lsn : segment_start_lsns_) {
    for (Lsn page_lsn = std::max(start_lsn, position - position % kWalPageBytes);
         page_lsn < start_lsn + kWalSegmentBytes; page_lsn += kWalPageBytes) {
      if (archive_end_position_.second != 0 && page_lsn >= archive_end_position_.second)
        return std::nullopt;
      const std::string_view page = read_page(source_folders_.back(), page_lsn);
      const std::size_t first_nonzero_offset = page.find_first_not_of('\0');
      if (first_nonzero_offset == page.npos) continue;
      const Lsn first_record_lsn =
          has_valid_page_header(page, page_lsn)
              ? align_up(wal_record_end_lsn(page_lsn, read_uint(page, 16, 4)))
              : page_lsn + first_nonzero_offset / 8 * 8;
      if (first_record_lsn <= position || first_record_lsn >= page_lsn + kWalPageBytes) continue;
      if (const std::optional<Record> record = read_record(first_record_lsn)) return record;
    }
  }
  return std::nullopt;
}

// Returns whether the archive extends past the unreadable record at `position`. The record's length
// field may be damaged, so this function also searches for a later record.
inline bool WalArchiveReader::has_wal_after(Lsn position) {
  for (Lsn lsn = skip_page_header(position) + 8;
       lsn % kWalPageBytes != 0 && lsn < archive_end_position_.second; lsn += 8) {
    if (read_record(lsn)) return true;
  }
  const std::uint64_t record_length = read_uint(read_page(source_folders_.back(), position),
                                                skip_page_header(position) % kWalPageBytes, 4);
  return wal_record_end_lsn(position, std::max<std::uint64_t>(record_length, kRecordHeaderBytes)) <=
             archive_end_position_.second ||
         find_record_after(position);
}

inline std::string WalArchiveReader::assemble_segment(Lsn start_lsn) {
  std::string segment;
  segment.reserve(kWalSegmentBytes);
  for (Lsn lsn = start_lsn; lsn < start_lsn + kWalSegmentBytes; lsn = start_lsn + segment.size()) {
    const auto next_source_range = source_index_by_start_lsn_.upper_bound(lsn);
    Lsn range_end_lsn = next_source_range == source_index_by_start_lsn_.end()
                            ? lsn + kWalPageBytes
                            : next_source_range->first;
    range_end_lsn = std::min(range_end_lsn, timeline_end_at(lsn));
    segment += read_page(source_folders_[std::prev(next_source_range)->second], lsn)
                   .substr(lsn % kWalPageBytes, range_end_lsn - lsn);
  }
  return segment;
}

inline std::set<std::string> WalArchiveReader::find_damaged_files(Lsn begin_lsn, Lsn end_lsn) {
  std::set<std::string> damaged_paths;
  std::string reference_segment;
  for (Lsn lsn = begin_lsn; lsn < end_lsn && source_folders_.size() > 2;) {
    if (reference_segment.empty() || lsn % kWalSegmentBytes == 0)
      reference_segment = assemble_segment(lsn - lsn % kWalSegmentBytes);
    const Lsn bytes_to_compare =
        std::min({end_lsn, align_up(lsn + 1, kWalPageBytes), timeline_end_at(lsn)}) - lsn;
    const std::string_view expected =
        std::string_view(reference_segment).substr(lsn % kWalSegmentBytes, bytes_to_compare);
    for (SourceFolder& source : std::span(source_folders_).first(source_folders_.size() - 1)) {
      const std::string_view actual =
          read_page(source, lsn).substr(lsn % kWalPageBytes, bytes_to_compare);
      if (actual != expected &&
          !std::ranges::equal(actual, expected, [](char a, char b) { return a == 0 || a == b; }))
        damaged_paths.insert(source.path + "/" + segment_name_at(lsn));
    }
    lsn += bytes_to_compare;
  }
  return damaged_paths;
}

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_ARCHIVED_WAL_HPP
