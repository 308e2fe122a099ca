// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/postgres/backup_unpacker.hpp - unpacks the tar archives of an SQL backup.
//
// A backup is input, and somebody may have changed it. So the unpacker takes only data:
//
// - It creates only directories and regular files, only inside its folder, with its own permissions.
//   Any other member, such as a link, is an error.
// - It skips the files at the top of the data directory, except for kTopLevelFiles. The others
//   instruct PostgreSQL: postgresql.auto.conf can name shell commands, recovery.signal makes it run
//   them, and tablespace_map makes it create links.
//
// A member is a header of 512 bytes (ustar), and its contents, padded to a multiple of 512:
//
//   offset 0: name   124: size   156: type   345: the first part of a long name
//
// Threads: one owner; it blocks on the disk.
#ifndef SESHAT_ADD_ONS_SQL_POSTGRES_BACKUP_UNPACKER_HPP
#define SESHAT_ADD_ONS_SQL_POSTGRES_BACKUP_UNPACKER_HPP

#include <algorithm>
#include <array>
#include <charconv>
#include <cstdint>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/backup/sql_file.hpp"
#include "seshat/add_ons/sql/postgres/directory.hpp"
#include "seshat/base/text.hpp"

namespace seshat::postgres {

// Makes a data directory without settings from the bytes of a backup (backup/sql_file.hpp).
class BackupUnpacker {
 public:
  // Creates `folder` in `home`, which must outlive this object.
  BackupUnpacker(const Directory& home, std::string folder)
      : home_(home), folder_(std::move(folder)) {
    home_.make_directory(folder_);
  }

  // Unpacks the next bytes, which may end anywhere.
  [[nodiscard]] Result<void> add(std::string_view bytes);
  // Fails if the last member is incomplete. Syncs nothing.
  [[nodiscard]] Result<void> finish() {
    file_ = FileHandle();
    if (!header_.empty() || content_bytes_left_ != 0) return refusal("an incomplete file");
    // PostgreSQL complains at each start if this file is missing.
    return home_.write_file_atomically(folder_ + "/pg_ident.conf", {}, Directory::Sync::kNo);
  }

 private:
  static constexpr std::size_t kBlockBytes = 512;
  static constexpr std::array<std::string_view, 3> kTopLevelFiles = {"PG_VERSION", "backup_label",
                                                                     backup::kWalOriginFileName};

  [[nodiscard]] static Error refusal(const std::string& what) {
    return {"the SQL database in this backup contains " + what + ", so the backup was changed"};
  }
  [[nodiscard]] static Error write_error(const Error& cause) {
    return {"the SQL database can't be unpacked: " + cause.text};
  }
  [[nodiscard]] Result<void> begin_member(std::string_view header);
  [[nodiscard]] Result<void> create(const std::string& name, bool is_directory);

  const Directory& home_;
  const std::string folder_;
  std::string header_;  // the received part of the next header
  std::string path_;    // of the current member, in `home_`
  FileHandle file_;     // closed if the contents are skipped
  std::uint64_t content_bytes_left_ = 0;
  std::uint64_t padding_bytes_left_ = 0;
};

// =================================================================================================
// Bodies
// =================================================================================================

inline Result<void> BackupUnpacker::add(std::string_view bytes) {
  const auto take = [&](std::uint64_t max_bytes) {
    const std::string_view part = bytes.substr(0, max_bytes);
    bytes.remove_prefix(part.size());
    return part;
  };
  while (!bytes.empty()) {
    const std::string_view contents = take(content_bytes_left_);
    content_bytes_left_ -= contents.size();
    if (file_.fd() >= 0) {
      const Result<void> written =
          backup::write_all(file_.fd(), contents, home_.absolute_path(path_));
      if (!written) return write_error(written.error());
    }
    padding_bytes_left_ -= take(padding_bytes_left_).size();
    header_ += take(kBlockBytes - header_.size());
    if (header_.size() < kBlockBytes) break;
    if (Result<void> begun = begin_member(header_); !begun) return begun;
    header_.clear();
  }
  return {};
}

inline Result<void> BackupUnpacker::begin_member(std::string_view header) {
  file_ = FileHandle();
  if (header.find_first_not_of('\0') == header.npos) return {};  // the end of one archive
  const auto field = [&](std::size_t offset, std::size_t size) {
    const std::string_view text = header.substr(offset, size);
    return std::string(text.substr(0, text.find('\0')));
  };
  // Octal sizes end at 8 GB. PostgreSQL's files have at most 1 GB.
  const std::string size = field(124, 12);
  if (std::from_chars(size.data(), size.data() + size.size(), content_bytes_left_, 8).ec !=
      std::errc())
    return refusal("a file without a valid size");
  padding_bytes_left_ = (kBlockBytes - content_bytes_left_ % kBlockBytes) % kBlockBytes;
  const bool is_directory = header[156] == '5';
  if (!is_directory && header[156] != '0') return refusal("a link or a special file");
  const std::string prefix = field(345, 155);
  return create((prefix.empty() ? "" : prefix + "/") + field(0, 100), is_directory);
}

inline Result<void> BackupUnpacker::create(const std::string& name, bool is_directory) {
  std::vector<std::string_view> parts = split(name, "/");
  std::erase(parts, ".");
  if (name.starts_with('/') || std::ranges::count(parts, std::string_view("..")) != 0)
    return refusal("a path that leaves its directory");
  if (parts.empty()) return {};
  // No directory at the top has a dot in its name. PostgreSQL obeys a directory "standby.signal".
  const bool is_data = is_directory || parts.size() > 1
                           ? parts[0].find('.') == std::string_view::npos
                           : std::ranges::count(kTopLevelFiles, parts[0]) != 0;
  if (!is_data) return {};
  path_ = folder_ + "/" + name;
  if (is_directory) {
    home_.make_directory(path_);
    if (home_.contains(path_)) return {};
    return write_error({home_.absolute_path(path_) + " can't be created; is its disk full?"});
  }
  file_ = home_.open_file(path_, O_WRONLY | O_CREAT | O_TRUNC);
  if (file_.fd() >= 0) return {};
  return write_error(home_.file_error(path_, "can't be created"));
}

}  // namespace seshat::postgres

#endif  // SESHAT_ADD_ONS_SQL_POSTGRES_BACKUP_UNPACKER_HPP
