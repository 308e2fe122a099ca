// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/sql_file.hpp - the backup of the SQL database.
//
// The backup is a series of three tar archives:
//   1. a file that says where the backup's WAL begins (kWalOriginFileName)
//   2. a PostgreSQL base backup
//   3. the WAL up to the moment when the Redis keys were backed up
// `tar --ignore-zeros -x` unpacks them into a PostgreSQL data directory.
//
// Release 1.0 wrote the Redis keys to FILE and the SQL backup to FILE.sql.tar. FILE.sql.tar ends
// with a trailer, which holds a checksum and identifies the matching FILE by its timestamp.
//
// Threads: every function blocks its caller.
#ifndef SESHAT_ADD_ONS_BACKUP_SQL_FILE_HPP
#define SESHAT_ADD_ONS_BACKUP_SQL_FILE_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <string>
#include <string_view>

#include "seshat/add_ons/backup/places.hpp"
#include "seshat/add_ons/backup/record.hpp"
#include "seshat/base/crc.hpp"
#include "seshat/base/result.hpp"

namespace seshat::backup {

inline constexpr std::string_view kSqlBackupFileSuffix = ".sql.tar";
// Name of the last file in the tar archive of an SQL backup. That file holds the checksum.
inline constexpr std::string_view kSqlTrailerFileName = "seshat-backup";
// Name of the first file in an SQL backup. The file says where the backup's WAL begins: a folder of
// the WAL archive, and a WAL position.
inline constexpr std::string_view kWalOriginFileName = "seshat-origin";

// Returns one file of a tar archive, in the ustar format. `name` must be shorter than 100 bytes.
[[nodiscard]] inline std::string encode_tar_member(std::string_view name,
                                                   std::string_view contents) {
  constexpr std::size_t kBlockBytes = 512;
  std::string tar_member(kBlockBytes, '\0');
  const auto put_octal = [&](std::size_t offset, std::size_t digit_count, std::uint64_t number) {
    for (std::size_t i = digit_count; i-- > 0; number /= 8)
      tar_member[offset + i] = static_cast<char>('0' + number % 8);
  };
  tar_member.replace(0, name.size(), name);
  put_octal(100, 7, 0600);  // file mode
  put_octal(108, 7, 0);     // user id
  put_octal(116, 7, 0);     // group id
  put_octal(124, 11, contents.size());
  put_octal(136, 11, 1);                    // modification time
  tar_member.replace(148, 9, "        0");  // blank checksum field, then type '0': a regular file
  tar_member.replace(257, 8, std::string_view("ustar\00000", 8));
  std::uint64_t header_checksum = 0;
  for (const char c : tar_member) header_checksum += static_cast<unsigned char>(c);
  put_octal(148, 7, header_checksum);
  tar_member += contents;
  tar_member.resize((tar_member.size() + kBlockBytes - 1) / kBlockBytes * kBlockBytes);
  return tar_member;
}

// Returns the contents of the file kWalOriginFileName, or "" unless `first_chunk` begins with it.
[[nodiscard]] inline std::string_view find_wal_origin(std::string_view first_chunk) {
  if (!first_chunk.starts_with(kWalOriginFileName) || first_chunk.size() < 1024) return {};
  const std::string_view rest = first_chunk.substr(512);
  return rest.substr(0,
                     rest.find_first_not_of("0123456789ABCDEFabcdefghijklmnopqrstuvwxyz=/-, \n"));
}
// Adds `line` to the file kWalOriginFileName at the beginning of `first_chunk`.
inline void append_to_wal_origin(std::string& first_chunk, const std::string& line) {
  const std::string contents(find_wal_origin(first_chunk));
  if (contents.empty()) return;
  first_chunk.replace(0, encode_tar_member(kWalOriginFileName, contents).size(),
                      encode_tar_member(kWalOriginFileName, contents + line + "\n"));
}

// Returns the fixed-size trailer of an SQL backup file. The trailer holds the file's checksum and
// the time of the matching key-value backup (`kv_backup_info`).
[[nodiscard]] inline std::string encode_sql_file_trailer(const BackupInfo& kv_backup_info,
                                                         std::uint32_t checksum) {
  const std::string text = "keys taken at " + std::to_string(kv_backup_info.taken_at_ms) +
                           " ms, crc32c " + std::to_string(checksum) + "\n";
  return encode_tar_member(kSqlTrailerFileName, text) + std::string(1024, '\0');
}

// Reads a whole SQL backup file, and passes its bytes to `write`. Returns an error if the file is
// damaged, or does not belong to the key-value backup that `kv_backup_info` describes.
[[nodiscard]] inline Result<void> copy_and_verify_sql_file(
    InputFile& file, const BackupInfo& kv_backup_info,
    const std::function<Result<void>(std::string_view)>& write) {
  const std::size_t trailer_bytes = encode_sql_file_trailer(kv_backup_info, 0).size();
  std::uint32_t checksum = 0;
  std::string chunk;
  for (bool is_trailer = false; !is_trailer;) {
    const std::uint64_t remaining_bytes = file.size_bytes() - file.bytes_read();
    is_trailer = remaining_bytes <= trailer_bytes;
    chunk.resize(is_trailer ? remaining_bytes
                            : std::min<std::uint64_t>(remaining_bytes - trailer_bytes, 1 << 20));
    const Result<std::size_t> read_result = file.read(chunk.data(), chunk.size());
    if (!read_result) return read_result.error();
    if (*read_result != chunk.size()) return Error{file.name() + " has changed while it was read"};
    if (!is_trailer) checksum = crc32c(chunk, checksum);
    if (Result<void> write_result = write(chunk); !write_result) return write_result;
  }
  if (chunk == encode_sql_file_trailer(kv_backup_info, checksum)) return {};
  return Error{file.name() + " is damaged or incomplete, or it belongs to another backup"};
}

}  // namespace seshat::backup

#endif  // SESHAT_ADD_ONS_BACKUP_SQL_FILE_HPP
