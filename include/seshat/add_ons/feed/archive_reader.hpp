// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/feed/archive_reader.hpp - finds the archived feeds that continue a backup, and reads them.
//
//   FeedFolder ──> ArchiveIndex: the sections of each shard, without a gap ──> ShardReader ──> Entry
//
// Memory:  about 100 bytes for each section, and one section for each reader.
// Threads: none inside; every function blocks its caller.
#ifndef SESHAT_ADD_ONS_FEED_ARCHIVE_READER_HPP
#define SESHAT_ADD_ONS_FEED_ARCHIVE_READER_HPP

#include <algorithm>
#include <cstdint>
#include <map>
#include <memory>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "seshat/add_ons/backup/feed_files.hpp"
#include "seshat/add_ons/feed/entry.hpp"
#include "seshat/base/calendar.hpp"

namespace seshat::feed {

inline constexpr std::uint64_t kLatestMs = ~std::uint64_t{0} / 1000;
// At the end of an archive, the parts of a transaction or a move may lag by this much.
inline constexpr std::uint64_t kMaxLagMs = 10'000;

struct ArchiveIndex {
  struct Shard {
    backup::FeedPosition start;
    bool is_in_backup = false;
    std::vector<backup::FeedSection> sections = {};
    std::uint64_t end_offset = start.offset;
    std::uint64_t known_offset = 0;  // how far any file reaches; beyond `end_offset` after a gap
  };

  const backup::FeedFolder* folder = nullptr;
  std::map<std::uint64_t, Shard> shards = {};
  std::uint64_t complete_until_ms = 0;  // all shards are there up to this time
  std::uint64_t wal_end = 0;            // see backup/feed_files.hpp
  std::uint64_t last_file = 0;          // the last one before a gap
  std::string gap = {};                 // why later files can't be used; empty if there is no gap
  bool is_gap_reported = false;         // the archive's writer has noticed it, and has begun again

  // Lists the sections from the file `first_file` on, up to a little after `until_ms`. `files` is
  // the result of FeedFolder::list(). A gap is no error.
  [[nodiscard]] static Result<ArchiveIndex> build(backup::FeedFolder& folder,
                                                  std::span<const std::uint64_t> files,
                                                  std::uint64_t first_file,
                                                  const std::vector<backup::FeedPosition>& starts,
                                                  std::uint64_t until_ms) {
    // A transaction ends within seconds of its decision. A second writer may lag, and fill a gap.
    constexpr std::uint64_t kMarginMs = 60'000;
    ArchiveIndex index{.folder = &folder, .last_file = first_file};
    for (const backup::FeedPosition& start : starts) index.shards[start.shard] = {start, true};
    files = {std::ranges::lower_bound(files, first_file), files.end()};
    if (files.empty() || files.front() != first_file) {
      index.gap = folder.location_of(first_file) + " is missing";
      return index;
    }
    std::uint64_t gap_file = 0;
    for (std::size_t i = 0; i < files.size() && index.complete_until_ms < until_ms + kMarginMs;
         ++i) {
      if (!index.gap.empty() && files[i] > gap_file + 1000 * kMarginMs) break;
      if (i % folder.kFilesPerDownload == 0) {
        const auto next = files.subspan(i, std::min(folder.kFilesPerDownload, files.size() - i));
        if (Result<void> downloaded = folder.download(next); !downloaded) return downloaded.error();
      }
      if (index.gap.empty()) gap_file = files[i];
      index.add_file(files[i], i == 0);
    }
    return index;
  }

 private:
  void add_file(std::uint64_t number, bool is_first) {
    const Result<backup::FeedFileHeader> header = folder->read_header(number);
    if (!header) {
      if (gap.empty()) gap = header.error().text;
      return;
    }
    for (const backup::FeedSection& section : header->sections) add_section(section, is_first);
    const auto behind = std::ranges::find_if(shards, [](const auto& shard) {
      return shard.second.end_offset < shard.second.known_offset;
    });
    if (behind != shards.end()) {
      if (!gap.empty()) return;
      is_gap_reported =
          header->last_file_before_gap != 0 && header->last_file_before_gap <= last_file;
      gap = is_gap_reported ? "the feed had lost changes, as `seshat backup` has reported, before "
                            : "a file with changes of shard " + std::to_string(behind->first) +
                                  " is missing before ";
      gap += folder->location_of(number);
      return;
    }
    gap.clear();
    is_gap_reported = false;
    last_file = number;
    complete_until_ms = std::max(complete_until_ms, header->complete_until_ms);
    if (header->complete_until_ms != 0) wal_end = std::max(wal_end, header->wal_end);
  }
  void add_section(const backup::FeedSection& section, bool is_in_first_file) {
    // The backup lacks a shard that had no keys. One that is added later begins at offset 0.
    backup::FeedPosition start = section.start;
    if (!is_in_first_file) start.offset = 0;
    Shard& shard = shards.try_emplace(start.shard, Shard{start}).first->second;
    if (start.feed_id < shard.start.feed_id) return;
    if (start.feed_id > shard.start.feed_id) {
      shard.known_offset = ~std::uint64_t{0};
      return;
    }
    shard.known_offset = std::max(shard.known_offset, section.end_offset());
    if (section.start.offset > shard.end_offset || section.end_offset() <= shard.end_offset) return;
    shard.sections.push_back(section);
    shard.end_offset = section.end_offset();
  }
};

// Reads the entries of one shard. A copy reads on independently, and is cheap.
class ShardReader {
 public:
  // Call advance() for the first entry.
  ShardReader(const backup::FeedFolder& folder, const ArchiveIndex::Shard& shard)
      : folder_(&folder), sections_(shard.sections), next_offset_(shard.start.offset) {}

  [[nodiscard]] bool is_at_end() const { return is_at_end_; }
  [[nodiscard]] const Entry& entry() const { return entry_; }
  // Returns where entry() begins. At the end, returns where the archive ends.
  [[nodiscard]] std::uint64_t offset() const { return offset_; }

  [[nodiscard]] Result<void> advance() {
    offset_ = next_offset_;
    is_at_end_ = rest_.empty() && sections_.empty();
    if (is_at_end_) return {};
    if (rest_.empty()) {
      if (Result<void> loaded = load_next_section(); !loaded) return loaded;
    }
    const std::size_t old_size = rest_.size();
    if (!entry_.take_from(rest_)) return folder_->damage_error(file_number_);
    next_offset_ += old_size - rest_.size();
    return {};
  }

 private:
  // Loads a section, and skips the entries that the backup or an earlier section has.
  [[nodiscard]] Result<void> load_next_section() {
    const backup::FeedSection& section = sections_.front();
    sections_ = sections_.subspan(1);
    Result<std::string> bytes = folder_->read_section(section);
    if (!bytes) return bytes.error();
    const std::size_t known_size = section.overlap_bytes + (offset_ - section.start.offset);
    const std::size_t common_size = bytes_ ? std::min(known_size, bytes_->size()) : 0;
    if (bytes_ &&
        !bytes_->ends_with(std::string_view(*bytes).substr(known_size - common_size, common_size)))
      return Error{folder_->location_of(section.file_number) + " does not continue " +
                   folder_->location_of(file_number_) +
                   ": a copy of the cluster has written one of them"};
    file_number_ = section.file_number;
    bytes_ = std::make_shared<const std::string>(*std::move(bytes));
    rest_ = std::string_view(*bytes_).substr(section.overlap_bytes);
    entry_.time_ms = section.time_ms;
    const std::size_t new_size = bytes_->size() - known_size;
    while (rest_.size() > new_size && entry_.take_from(rest_)) {
    }
    if (rest_.size() == new_size) return {};
    return Error{folder_->location_of(file_number_) + " does not continue this backup"};
  }

  const backup::FeedFolder* folder_;
  std::span<const backup::FeedSection> sections_;  // not loaded yet
  std::uint64_t file_number_ = 0;
  std::shared_ptr<const std::string> bytes_;
  std::string_view rest_;
  Entry entry_;
  std::uint64_t offset_ = 0;
  std::uint64_t next_offset_;
  bool is_at_end_ = false;
};

}  // namespace seshat::feed

#endif  // SESHAT_ADD_ONS_FEED_ARCHIVE_READER_HPP
