// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/feed_files.hpp - the files in which `seshat backup --feed` archives the feeds.
//
//   DIR/feed-6b1f03aa/1801360800250417.feed     the suffix of the backups; a rising number
//
// A file has the next part of the feed of every shard (format/feed.hpp):
//
//   seshat feed 1
//   first-file 1801360012000123      the archive has no gap since the file with this number
//   last-file 0                      after a gap in a feed: the last file before it
//   complete-until-ms 1801360799412  all shards are archived up to this time; 0: unknown
//   wal-end 50331744                 with that time: SQL had committed its WAL up to here
//   history ...                      see cluster/history.hpp
//   shard ID FEED-ID OFFSET SIZE TIME-MS OVERLAP STORED-SIZE
//   checksum 2891336453              CRC-32C of the lines above
//   (an empty line, and then one zstd frame with a checksum for each shard)
//
// A section begins and ends between two entries. It first repeats OVERLAP bytes from before OFFSET.
// They differ if a copy of the cluster has written it. Files are never changed, and may repeat each
// other. So several programs can write to one folder without a lock.
//
// Threads: one owner for each object; every function blocks its caller.
#ifndef SESHAT_ADD_ONS_BACKUP_FEED_FILES_HPP
#define SESHAT_ADD_ONS_BACKUP_FEED_FILES_HPP

#include <zstd.h>

#include <cstdint>
#include <filesystem>
#include <fstream>
#include <map>
#include <memory>
#include <span>
#include <sstream>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/backup/file.hpp"
#include "seshat/add_ons/backup/places.hpp"

namespace seshat::backup {

// One shard's part of a file.
struct FeedSection {
  static constexpr std::size_t kMaxOverlapBytes = 256;

  FeedPosition start;
  std::uint64_t size_bytes = 0;  // without the overlap
  std::uint64_t time_ms = 0;     // the feed's time at `start`
  std::uint64_t overlap_bytes = 0;
  std::uint64_t stored_bytes = 0;
  std::uint64_t file_number = 0;  // only FeedFolder sets these two
  std::uint64_t file_offset = 0;

  [[nodiscard]] std::uint64_t end_offset() const { return start.offset + size_bytes; }
};

struct FeedFileHeader {
  std::uint64_t first_file = 0;
  std::uint64_t complete_until_ms = 0;
  std::uint64_t wal_end = 0;
  std::string history = {};
  std::uint64_t last_file_before_gap = 0;
  std::vector<FeedSection> sections = {};
};

// Builds one file in memory.
class FeedFileBuilder {
 public:
  FeedFileHeader header;

  [[nodiscard]] Result<void> add(FeedPosition start, std::uint64_t time_ms,
                                 std::string_view overlap, std::string_view bytes) {
    const std::string contents = std::string(overlap).append(bytes);
    const std::size_t old_size = frames_.size();
    frames_.resize(old_size + ZSTD_compressBound(contents.size()));
    (void)ZSTD_CCtx_setParameter(context_.get(), ZSTD_c_compressionLevel,
                                 detail::kCompressionLevel);
    (void)ZSTD_CCtx_setParameter(context_.get(), ZSTD_c_checksumFlag, 1);
    const std::size_t size =
        ZSTD_compress2(context_.get(), frames_.data() + old_size, frames_.size() - old_size,
                       contents.data(), contents.size());
    if (ZSTD_isError(size) != 0)
      return Error{std::string("the feed could not be compressed: ") + ZSTD_getErrorName(size)};
    frames_.resize(old_size + size);
    header.sections.push_back({start, bytes.size(), time_ms, overlap.size(), size});
    return {};
  }
  [[nodiscard]] std::string bytes() const {
    std::ostringstream lines;
    lines << "seshat feed 1\nfirst-file " << header.first_file << "\nlast-file "
          << header.last_file_before_gap << "\ncomplete-until-ms " << header.complete_until_ms
          << "\nwal-end " << header.wal_end << "\nhistory " << header.history << "\n";
    for (const FeedSection& section : header.sections)
      lines << "shard " << section.start.shard << " " << section.start.feed_id << " "
            << section.start.offset << " " << section.size_bytes << " " << section.time_ms << " "
            << section.overlap_bytes << " " << section.stored_bytes << "\n";
    return lines.str() + "checksum " + std::to_string(crc32c(lines.str())) + "\n\n" + frames_;
  }

 private:
  struct ContextDeleter {
    void operator()(ZSTD_CCtx* context) const { ZSTD_freeCCtx(context); }
  };
  std::unique_ptr<ZSTD_CCtx, ContextDeleter> context_{ZSTD_createCCtx()};
  std::string frames_;
};

// The files of one cluster, in a directory or at a URL.
class FeedFolder {
 public:
  static constexpr std::size_t kFilesPerDownload = 128;

  FeedFolder(const std::string& backup_folder, const std::string& cluster_suffix)
      : location_(join_path(backup_folder, "feed" + cluster_suffix)) {}

  [[nodiscard]] const std::string& location() const { return location_; }
  [[nodiscard]] std::string location_of(std::uint64_t number) const {
    return join_path(location_, name_of(number));
  }
  // Returns the numbers of all files, in ascending order.
  [[nodiscard]] Result<std::vector<std::uint64_t>> list() const {
    const Result<std::vector<std::string>> names = list_folder(location_);
    if (!names) return names.error();
    std::vector<std::uint64_t> numbers;
    for (const std::string& name : *names) {
      if (name == name_of(number_of(name))) numbers.push_back(number_of(name));
    }
    std::ranges::sort(numbers);
    return numbers;
  }
  // Returns false if it can't tell.
  [[nodiscard]] bool lacks(std::uint64_t number) const {
    if (!is_url(location_))
      return ::access(location_of(number).c_str(), F_OK) != 0 && errno == ENOENT;
    const Result<std::vector<std::string>> names = list_folder(location_of(number));
    return names && names->empty();
  }
  // The file appears only when it is complete and durable.
  [[nodiscard]] Result<void> store(std::uint64_t number, std::string_view bytes) const {
    std::error_code ignored;
    if (!is_url(location_) && std::filesystem::create_directory(location_, ignored)) {
      if (Result<void> synced = sync_directory(location_ + "/.."); !synced) return synced;
    }
    Result<OutputFile> file = OutputFile::create(location_of(number), {});
    const Result<void> written = file ? file->write(bytes) : file.error();
    return written ? file->commit() : written;
  }
  // Deletes the files with lower numbers, also unfinished ones.
  [[nodiscard]] Result<void> remove_before(std::uint64_t number) const {
    if (std::error_code ignored;
        !is_url(location_) && std::filesystem::is_symlink(location_, ignored))
      return Error{location_ + " is a link, and nothing is deleted through links"};
    Result<std::vector<std::string>> names = list_folder(location_);
    if (!names) return names.error();
    std::erase_if(*names, [&](const std::string& name) {
      return !name.starts_with(name_of(number_of(name))) || number_of(name) >= number;
    });
    if (is_url(location_)) return run_rclone(*names, "delete");
    for (const std::string& name : *names) {
      if (Result<void> removed = remove_file(join_path(location_, name)); !removed) return removed;
    }
    return {};
  }

  // Makes the files readable. Those of a URL are copied into one temporary file.
  [[nodiscard]] Result<void> download(std::span<const std::uint64_t> numbers) {
    std::vector<std::string> names;
    for (const std::uint64_t number : numbers) {
      if (is_url(location_) && !downloads_.contains(number)) names.push_back(name_of(number));
    }
    return run_rclone(names, "copy", [&](const std::string& path, const std::string& name) {
      return keep_download(path, number_of(name));
    });
  }
  void forget_downloads() {
    downloads_.clear();
    download_file_ = FileHandle();
  }

  [[nodiscard]] Result<FeedFileHeader> read_header(std::uint64_t number) const {
    constexpr std::size_t kMaxHeaderBytes = 16 << 10;
    const Result<std::string> text = read(number, 0, kMaxHeaderBytes);
    if (!text) return text.error();
    const std::size_t end = text->find("\n\n");
    const std::string lines = text->substr(0, text->rfind('\n', end - 1) + 1);
    if (end == text->npos || !lines.starts_with("seshat feed 1\n") ||
        detail::find_numeric_field("checksum", text->substr(0, end)) != crc32c(lines))
      return damage_error(number);
    FeedFileHeader header{detail::find_numeric_field("first-file", lines),
                          detail::find_numeric_field("complete-until-ms", lines),
                          detail::find_numeric_field("wal-end", lines),
                          std::string(detail::find_field_value("history", lines)),
                          detail::find_numeric_field("last-file", lines)};
    FeedSection section{.start = {}, .file_number = number, .file_offset = end + 2};
    for (const std::string_view line : split(lines, "\n")) {
      std::istringstream in{std::string(detail::find_field_value("shard", line))};
      if (!(in >> section.start.shard >> section.start.feed_id >> section.start.offset >>
            section.size_bytes >> section.time_ms >> section.overlap_bytes >> section.stored_bytes))
        continue;
      if (std::max(section.size_bytes, section.stored_bytes) > kMaxSectionBytes ||
          section.overlap_bytes > FeedSection::kMaxOverlapBytes)
        return damage_error(number);
      header.sections.push_back(section);
      section.file_offset += section.stored_bytes;
    }
    return header;
  }
  // Returns the overlap, followed by the section's own bytes.
  [[nodiscard]] Result<std::string> read_section(const FeedSection& section) const {
    Result<std::string> frame =
        read(section.file_number, section.file_offset, section.stored_bytes);
    if (!frame) return frame;
    std::string bytes(section.overlap_bytes + section.size_bytes, '\0');
    if (ZSTD_decompress(bytes.data(), bytes.size(), frame->data(), frame->size()) != bytes.size())
      return damage_error(section.file_number);
    return bytes;
  }
  [[nodiscard]] Error damage_error(std::uint64_t number) const {
    return {location_of(number) + " is damaged"};
  }

 private:
  static constexpr std::uint64_t kMaxSectionBytes = std::uint64_t{4} << 30;
  struct ByteRange {
    std::uint64_t offset = 0;
    std::uint64_t size_bytes = 0;
  };

  [[nodiscard]] static std::string name_of(std::uint64_t number) {
    return std::to_string(number) + ".feed";
  }
  [[nodiscard]] static std::uint64_t number_of(std::string_view name) {
    return parse_number<std::uint64_t>(name.substr(0, name.find('.'))).value_or(0);
  }
  // Returns up to `size_bytes` of a file. Others may write to the folder, so this follows no link.
  [[nodiscard]] Result<std::string> read(std::uint64_t number, std::uint64_t offset,
                                         std::uint64_t size_bytes) const {
    FileHandle file;
    ByteRange range;
    if (const auto found = downloads_.find(number); found != downloads_.end()) {
      range = found->second;
    } else if (is_url(location_)) {
      return Error{location_of(number) + " has disappeared"};
    } else {
      file = FileHandle(
          ::open(location_of(number).c_str(), O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK));
      if (file.fd() < 0) return detail::file_error(location_of(number), "can't be opened");
      range.size_bytes = std::max<off_t>(::lseek(file.fd(), 0, SEEK_END), 0);
    }
    const int fd = is_url(location_) ? download_file_.fd() : file.fd();
    std::string bytes(std::min(size_bytes, range.size_bytes - std::min(offset, range.size_bytes)),
                      '\0');
    ::lseek(fd, static_cast<off_t>(range.offset + offset), SEEK_SET);
    const Result<std::size_t> count =
        read_up_to(fd, bytes.data(), bytes.size(), location_of(number));
    if (!count) return count.error();
    return bytes;
  }
  [[nodiscard]] Result<void> keep_download(const std::string& path, std::uint64_t number) {
    if (download_file_.fd() < 0) {
      Result<FileHandle> file = create_temporary_file();
      if (!file) return file.error();
      download_file_ = *std::move(file);
    }
    std::ifstream in(path, std::ios::binary);
    if (!in) return {};  // read() reports that
    const std::string bytes(std::istreambuf_iterator<char>(in), {});
    const auto offset = static_cast<std::uint64_t>(::lseek(download_file_.fd(), 0, SEEK_END));
    Result<void> written = write_all(download_file_.fd(), bytes, "a temporary file in TMPDIR");
    if (written) downloads_[number] = {offset, bytes.size()};
    return written;
  }
  // Lets one rclone copy or delete many files. `on_copy` gets the path and the name of each copy.
  [[nodiscard]] Result<void> run_rclone(
      const std::vector<std::string>& names, const char* action,
      const std::function<Result<void>(const std::string&, const std::string&)>& on_copy = {})
      const {
    if (names.empty()) return {};
    std::string directory = temporary_directory() + "/seshat-feed-XXXXXX";
    if (::mkdtemp(directory.data()) == nullptr)
      return detail::file_error(directory, "can't be created (set TMPDIR)");
    std::ofstream(directory + "/list") << join_strings(names, "\n") << "\n";
    std::vector<std::string> args = {action,
                                     "--no-traverse",
                                     "--transfers=16",
                                     "--checkers=16",
                                     "--files-from-raw=" + directory + "/list",
                                     location_};
    if (on_copy) args.push_back(directory);
    const Result<std::string> output = Rclone::run(args);
    Result<void> result = output ? Result<void>() : Error{location_ + ": " + output.error().text};
    for (const std::string& name : names) {
      if (result && on_copy) result = on_copy(join_path(directory, name), name);
    }
    std::error_code ignored;
    std::filesystem::remove_all(directory, ignored);
    return result;
  }

  std::string location_;
  FileHandle download_file_;
  std::map<std::uint64_t, ByteRange> downloads_;  // by the file's number
};

}  // namespace seshat::backup

#endif  // SESHAT_ADD_ONS_BACKUP_FEED_FILES_HPP
