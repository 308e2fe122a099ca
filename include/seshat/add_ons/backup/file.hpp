// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/file.hpp - reads and writes backup files.
//
//   Record, ... ──> Writer ──> blocks: compressed, with checksums ──> Reader ──> Record, ...
//
//   the file      "seshat backup 1\n"     16 bytes; the digit is the version of the format
//                 SQL blocks              only in version 2: the SQL database (backup/sql_file.hpp)
//                 an INFO block           text: where and when the records were read
//                 DATA blocks             records (backup/record.hpp); a record may span blocks
//                 an END block            text: how many records there are
//
//   a block   0   "SQL ", "INFO", "DATA" or "END "
//             4   size of the contents before compression: at most 1 MiB
//             8   size of the compressed contents
//            12   CRC-32C of everything in the file up to the end of this block, except checksums
//            16   the contents, compressed with zstd
//
// Numbers are little-endian. INFO and END have lines with a name and a value. Readers ignore names
// that they don't know.
//
//   cluster, version          the cluster's id, and the program's version
//   index, term               the last log entry that is included
//   shard NUMBER INDEX TERM   the same for each shard, if there are several
//   taken-at-ms               in milliseconds since 1970
//   keys                      about as many records follow
//   keep-database-0 yes       database 0 was in one shard
//   high-databases yes        databases above 15 are allowed
//   history                   identifies the log (cluster/history.hpp)
//   feed SHARD ID OFFSET      where a shard's feed continues
//   sql yes                   only from 1.0: the SQL database is in a second file
//   records                   in END: the number of records. Nothing may follow that block
//
// Guarantees: the reader detects every truncation. The running CRC-32C detects changed, missing,
//             repeated and reordered blocks. Every size in the file is checked before it is used.
// Memory:     4 MB, plus twice the size of the largest record.
// Threads:    none inside; one owner for each object.
// Needs:      backup/record.hpp, base/crc.hpp; zstd.
#ifndef SESHAT_ADD_ONS_BACKUP_FILE_HPP
#define SESHAT_ADD_ONS_BACKUP_FILE_HPP

#include <zstd.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <sstream>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/add_ons/backup/record.hpp"
#include "seshat/base/bytes.hpp"
#include "seshat/base/crc.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"

namespace seshat::backup {

inline constexpr std::size_t kBlockSizeBytes = 1 << 20;

// Writes a backup file, as compressed blocks of records.
class Writer final : public RecordSink {
 public:
  using WriteCallback = std::function<Result<void>(std::string_view bytes)>;

  Writer(const BackupInfo& info, WriteCallback write);
  // Appends a chunk of the SQL database. Must be called before add().
  [[nodiscard]] Result<void> add_sql_chunk(std::string_view bytes);
  // Replaces the metadata given to the constructor. A backup with SQL needs this, because its
  // metadata is known only after the SQL data was written. Must be called before add().
  void set_info(const BackupInfo& info);
  [[nodiscard]] Result<void> add(const Record& record) override;
  // Writes the buffered records and the END block. The backup is complete only after this.
  [[nodiscard]] Result<void> finish() override;

 private:
  // Compresses and writes one block. The first call also writes the file header. The first call for
  // a non-SQL block also writes the INFO block ahead of it.
  [[nodiscard]] Result<void> write_block(std::string_view tag, std::string_view contents);

  struct ContextDeleter {
    void operator()(ZSTD_CCtx* context) const { ZSTD_freeCCtx(context); }
  };

  WriteCallback write_callback_;
  std::unique_ptr<ZSTD_CCtx, ContextDeleter> zstd_context_{ZSTD_createCCtx()};
  std::string unwritten_info_text_;  // contents of the INFO block; empty once the block is written
  std::string unwritten_records_;    // encoded records that don't fill a block yet
  std::string block_buffer_;         // reusable buffer for one compressed block
  std::uint32_t running_checksum_ = 0;
  std::uint64_t record_count_ = 0;
  bool has_written_header_ = false;
};

// Reads the records of a backup file, and verifies its checksums.
class Reader final : public RecordSource {
 public:
  // Reads up to `size` bytes, and returns how many were read. A short read means end of file.
  using ReadCallback = std::function<Result<std::size_t>(char* buffer, std::size_t size)>;

  // Opens a backup and reads it up to the first record. If the backup has an SQL database,
  // `on_sql_chunk` receives that database in chunks. Error messages don't name the file, so the
  // caller must add the file name.
  [[nodiscard]] static Result<std::unique_ptr<Reader>> open(
      ReadCallback read, Writer::WriteCallback on_sql_chunk = {}) {
    std::unique_ptr<Reader> reader(new Reader(std::move(read)));
    reader->on_sql_chunk_ = std::move(on_sql_chunk);
    if (Result<void> header_result = reader->read_header(); !header_result)
      return header_result.error();
    return reader;
  }

  [[nodiscard]] const BackupInfo& info() const override { return info_; }
  // Reads the next record. Returns false only at the end of a complete, undamaged file.
  [[nodiscard]] Result<bool> next(Record& record) override;

 private:
  explicit Reader(ReadCallback read) : read_callback_(std::move(read)) {}
  [[nodiscard]] Result<void> read_header();
  // Reads the next block. Appends its contents to decompressed_records_ if it is a DATA block.
  [[nodiscard]] Result<void> read_block();
  [[nodiscard]] Result<void> check_end_block(std::string_view contents);
  // Reads the next `size` bytes of the file into `block_buffer_`. Fails if the file ends earlier.
  [[nodiscard]] Result<void> fill_block_buffer(std::size_t size) {
    const Result<bool> has_all_bytes = try_fill_block_buffer(size);
    if (!has_all_bytes) return has_all_bytes.error();
    if (!*has_all_bytes) return incomplete_file_error();
    return {};
  }
  // Reads up to `size` bytes into `block_buffer_`. Returns false if the file ends earlier.
  [[nodiscard]] Result<bool> try_fill_block_buffer(std::size_t size) {
    block_buffer_.resize(size);
    const Result<std::size_t> filled_bytes = read_callback_(block_buffer_.data(), size);
    if (!filled_bytes) return filled_bytes.error();
    bytes_read_ += *filled_bytes;
    return *filled_bytes == size;
  }
  [[nodiscard]] Error incomplete_file_error() const {
    return Error{
        "the file is incomplete: it ends after " + std::to_string(bytes_read_) +
        " bytes, before the end of the backup; use another copy of it, or an older backup"};
  }
  [[nodiscard]] Result<void> decompress_block(std::size_t expected_bytes, std::string& out) {
    const std::size_t out_size_before = out.size();
    out.resize(out_size_before + expected_bytes);
    const std::size_t decompressed_bytes =
        ZSTD_decompressDCtx(zstd_context_.get(), out.data() + out_size_before, expected_bytes,
                            block_buffer_.data(), block_buffer_.size());
    if (ZSTD_isError(decompressed_bytes) == 0 && decompressed_bytes == expected_bytes) return {};
    return corruption_error("a block can't be decompressed");
  }
  [[nodiscard]] Error corruption_error(std::string_view reason) const {
    return Error{"the file is damaged near byte " + std::to_string(bytes_read_) + ": " +
                 std::string(reason) + "; use another copy of it, or an older backup"};
  }

  struct ContextDeleter {
    void operator()(ZSTD_DCtx* context) const { ZSTD_freeDCtx(context); }
  };

  ReadCallback read_callback_;
  // The optional callback that receives the backup's SQL database in chunks.
  Writer::WriteCallback on_sql_chunk_;
  std::unique_ptr<ZSTD_DCtx, ContextDeleter> zstd_context_{ZSTD_createDCtx()};
  BackupInfo info_;
  std::string decompressed_records_;  // decompressed contents of DATA blocks
  std::size_t parsed_bytes_ = 0;      // bytes of `decompressed_records_` that were already parsed
  std::string block_buffer_;
  std::uint32_t running_checksum_ = 0;
  std::uint64_t record_count_ = 0;
  std::uint64_t bytes_read_ = 0;
  bool has_read_end_block_ = false;
  bool has_read_info_block_ = false;
};

// =================================================================================================
// Bodies
// =================================================================================================

namespace detail {

inline constexpr std::string_view kMagic = "seshat backup ";
inline constexpr std::string_view kFileHeader = "seshat backup 1\n";
inline constexpr std::string_view kFileHeaderWithSql = "seshat backup 2\n";
// The four-byte tags that identify the kinds of blocks in a backup file.
inline constexpr std::string_view kSqlBlockTag = "SQL ";
inline constexpr std::string_view kInfoBlockTag = "INFO";
inline constexpr std::string_view kDataBlockTag = "DATA";
inline constexpr std::string_view kEndBlockTag = "END ";
inline constexpr std::size_t kBlockHeaderBytes = 16;
// A fast zstd level, because compression competes with client writes for the CPU.
inline constexpr int kCompressionLevel = 1;

// Appends a line "name value", the format of INFO and END blocks.
inline void append_field(std::string_view name, std::string_view value, std::string& out) {
  out.append(name).append(" ").append(value) += '\n';
}

// Finds the line "name value" in `lines` and returns the value, or "" if there is no such line.
inline std::string_view find_field_value(std::string_view name, std::string_view lines) {
  while (!lines.empty()) {
    const std::size_t line_end = std::min(lines.find('\n'), lines.size());
    const std::string_view line = lines.substr(0, line_end);
    lines.remove_prefix(std::min(line_end + 1, lines.size()));
    const std::size_t space_index = std::min(line.find(' '), line.size());
    if (line.substr(0, space_index) == name)
      return line.substr(std::min(space_index + 1, line.size()));
  }
  return {};
}

// Finds the line "<name> <number>" in `lines` and returns the number, or 0 if there is none.
inline std::uint64_t find_numeric_field(std::string_view name, std::string_view lines) {
  return parse_number<std::uint64_t>(find_field_value(name, lines)).value_or(0);
}

// Returns the text of the backup file's INFO block.
inline std::string format_info_block(const BackupInfo& info) {
  std::string lines;
  append_field("cluster", info.cluster_id, lines);
  append_field("index", std::to_string(info.last_included_index), lines);
  append_field("term", std::to_string(info.last_included_term), lines);
  append_field("taken-at-ms", std::to_string(info.taken_at_ms), lines);
  append_field("keys", std::to_string(info.key_count), lines);
  append_field("version", info.server_version, lines);
  if (info.is_database_0_unsharded) append_field("keep-database-0", "yes", lines);
  if (info.has_separate_sql_file) append_field("sql", "yes", lines);
  if (info.has_databases_above_15) append_field("high-databases", "yes", lines);
  if (!info.history.empty()) append_field("history", info.history, lines);
  for (const auto& [shard, index, term] : info.shard_log_positions) {
    append_field("shard",
                 std::to_string(shard) + " " + std::to_string(index) + " " + std::to_string(term),
                 lines);
  }
  for (const auto& [shard, id, offset] : info.feed_positions) {
    append_field("feed",
                 std::to_string(shard) + " " + std::to_string(id) + " " + std::to_string(offset),
                 lines);
  }
  return lines;
}

// Parses a backup's metadata from its text form.
inline BackupInfo parse_info_block(std::string_view lines) {
  BackupInfo info;
  info.cluster_id = find_field_value("cluster", lines);
  info.last_included_index = find_numeric_field("index", lines);
  info.last_included_term = find_numeric_field("term", lines);
  info.taken_at_ms = find_numeric_field("taken-at-ms", lines);
  info.key_count = find_numeric_field("keys", lines);
  info.server_version = find_field_value("version", lines);
  info.is_database_0_unsharded = find_field_value("keep-database-0", lines) == "yes";
  info.has_separate_sql_file = find_field_value("sql", lines) == "yes";
  info.has_databases_above_15 = find_field_value("high-databases", lines) == "yes";
  info.history = find_field_value("history", lines);
  std::istringstream line_stream{std::string(lines)};
  for (std::string line; std::getline(line_stream, line);) {
    std::istringstream shard_fields{std::string(find_field_value("shard", line))};
    ShardLogPosition position;
    if (shard_fields >> position.shard >> position.index >> position.term)
      info.shard_log_positions.push_back(position);
    std::istringstream feed_fields{std::string(find_field_value("feed", line))};
    if (FeedPosition feed; feed_fields >> feed.shard >> feed.feed_id >> feed.offset)
      info.feed_positions.push_back(feed);
  }
  return info;
}

}  // namespace detail

// ---- Writer -------------------------------------------------------------------------------------

inline Writer::Writer(const BackupInfo& info, WriteCallback write)
    : write_callback_(std::move(write)), unwritten_info_text_(detail::format_info_block(info)) {}

inline Result<void> Writer::write_block(std::string_view tag, std::string_view contents) {
  if (!std::exchange(has_written_header_, true)) {
    const std::string_view file_header =
        tag == detail::kSqlBlockTag ? detail::kFileHeaderWithSql : detail::kFileHeader;
    running_checksum_ = crc32c(file_header);
    if (Result<void> write_result = write_callback_(file_header); !write_result)
      return write_result;
  }
  if (tag != detail::kSqlBlockTag && !unwritten_info_text_.empty()) {
    if (Result<void> write_result =
            write_block(detail::kInfoBlockTag, std::exchange(unwritten_info_text_, {}));
        !write_result)
      return write_result;
  }
  const std::size_t max_compressed_bytes = ZSTD_compressBound(contents.size());
  block_buffer_.resize(detail::kBlockHeaderBytes + max_compressed_bytes);
  const std::size_t compressed_bytes = ZSTD_compressCCtx(
      zstd_context_.get(), block_buffer_.data() + detail::kBlockHeaderBytes, max_compressed_bytes,
      contents.data(), contents.size(), detail::kCompressionLevel);
  if (ZSTD_isError(compressed_bytes) != 0) {
    return Error{std::string("the data could not be compressed: ") +
                 ZSTD_getErrorName(compressed_bytes)};
  }
  block_buffer_.resize(detail::kBlockHeaderBytes + compressed_bytes);
  std::string block_header(tag);
  append_little_endian(block_header, contents.size(), 4);
  append_little_endian(block_header, compressed_bytes, 4);
  running_checksum_ = crc32c(std::string_view(block_buffer_).substr(detail::kBlockHeaderBytes),
                             crc32c(block_header, running_checksum_));
  append_little_endian(block_header, running_checksum_, 4);
  block_buffer_.replace(0, block_header.size(), block_header);
  return write_callback_(block_buffer_);
}

inline void Writer::set_info(const BackupInfo& info) {
  unwritten_info_text_ = detail::format_info_block(info);
}

inline Result<void> Writer::add_sql_chunk(std::string_view bytes) {
  for (std::size_t offset = 0; offset < bytes.size(); offset += kBlockSizeBytes) {
    if (Result<void> write_result =
            write_block(detail::kSqlBlockTag, bytes.substr(offset, kBlockSizeBytes));
        !write_result)
      return write_result;
  }
  return {};
}

inline Result<void> Writer::add(const Record& record) {
  append_record(record, unwritten_records_);
  ++record_count_;
  std::string_view remaining_records = unwritten_records_;
  for (; remaining_records.size() >= kBlockSizeBytes;
       remaining_records.remove_prefix(kBlockSizeBytes)) {
    Result<void> write_result =
        write_block(detail::kDataBlockTag, remaining_records.substr(0, kBlockSizeBytes));
    if (!write_result) return write_result;
  }
  if (remaining_records.size() < unwritten_records_.size())
    unwritten_records_.erase(0, unwritten_records_.size() - remaining_records.size());
  return {};
}

inline Result<void> Writer::finish() {
  if (!unwritten_records_.empty()) {
    if (Result<void> write_result = write_block(detail::kDataBlockTag, unwritten_records_);
        !write_result)
      return write_result;
  }
  std::string end_block_text;
  detail::append_field("records", std::to_string(record_count_), end_block_text);
  return write_block(detail::kEndBlockTag, end_block_text);
}

// ---- Reader -------------------------------------------------------------------------------------

inline Result<void> Reader::read_header() {
  const Result<bool> has_all_bytes = try_fill_block_buffer(detail::kFileHeader.size());
  if (!has_all_bytes) return has_all_bytes.error();
  if (!block_buffer_.starts_with(detail::kMagic))
    return Error{"this is not a backup made by seshat"};
  if (!*has_all_bytes) return incomplete_file_error();
  if (block_buffer_ != detail::kFileHeader && block_buffer_ != detail::kFileHeaderWithSql) {
    return Error{
        "the backup has a format that this version of seshat does not know: use the version "
        "that made it, or a newer one"};
  }
  running_checksum_ = crc32c(block_buffer_);
  Result<void> result;
  while (result && !has_read_info_block_) result = read_block();
  return result;
}

inline Result<void> Reader::read_block() {
  if (Result<void> result = fill_block_buffer(detail::kBlockHeaderBytes); !result) return result;
  const std::string tag = block_buffer_.substr(0, 4);
  const auto uint32_at = [this](std::size_t offset) {
    return read_little_endian(std::string_view(block_buffer_).substr(offset, 4));
  };
  const std::size_t uncompressed_bytes = uint32_at(4);
  const std::size_t compressed_bytes = uint32_at(8);
  const std::uint64_t stored_checksum = uint32_at(12);
  if (uncompressed_bytes > kBlockSizeBytes ||
      compressed_bytes > ZSTD_compressBound(kBlockSizeBytes)) {
    return corruption_error("a block has an impossible size");
  }
  running_checksum_ = crc32c(std::string_view(block_buffer_).substr(0, 12), running_checksum_);
  if (Result<void> result = fill_block_buffer(compressed_bytes); !result) return result;
  running_checksum_ = crc32c(block_buffer_, running_checksum_);
  if (running_checksum_ != stored_checksum) return corruption_error("a checksum is wrong");
  if (has_read_info_block_ == (tag == detail::kInfoBlockTag || tag == detail::kSqlBlockTag))
    return corruption_error("its blocks are in the wrong order");
  if (tag == detail::kDataBlockTag)
    return decompress_block(uncompressed_bytes, decompressed_records_);
  std::string contents;
  if (Result<void> result = decompress_block(uncompressed_bytes, contents); !result) return result;
  if (tag == detail::kSqlBlockTag) return on_sql_chunk_ ? on_sql_chunk_(contents) : Result<void>();
  if (tag == detail::kEndBlockTag) return check_end_block(contents);
  if (tag != detail::kInfoBlockTag) return corruption_error("it contains an unknown kind of block");
  info_ = detail::parse_info_block(contents);
  has_read_info_block_ = true;
  return {};
}

inline Result<void> Reader::check_end_block(std::string_view contents) {
  has_read_end_block_ = true;
  if (parse_number<std::uint64_t>(detail::find_field_value("records", contents)) != record_count_ ||
      parsed_bytes_ != decompressed_records_.size()) {
    return corruption_error("some records are missing");
  }
  char extra_byte = 0;
  const Result<std::size_t> extra_byte_count = read_callback_(&extra_byte, 1);
  if (!extra_byte_count) return extra_byte_count.error();
  return *extra_byte_count == 0 ? Result<void>()
                                : corruption_error("something follows the end of the backup");
}

inline Result<bool> Reader::next(Record& record) {
  while (!has_read_end_block_) {
    std::string_view unparsed_records =
        std::string_view(decompressed_records_).substr(parsed_bytes_);
    const ParseStatus status = take_record(unparsed_records, record);
    if (status == ParseStatus::kDamaged) return corruption_error("a record can't be read");
    if (status == ParseStatus::kUnknownType) {
      return Error{
          "the backup contains a type of value that this version of seshat does not know: use "
          "the version that made it, or a newer one"};
    }
    if (status == ParseStatus::kRecord) {
      parsed_bytes_ = decompressed_records_.size() - unparsed_records.size();
      ++record_count_;
      return true;
    }
    decompressed_records_.erase(0, std::exchange(parsed_bytes_, 0));
    if (Result<void> result = read_block(); !result) return result.error();
  }
  return false;
}

}  // namespace seshat::backup

#endif  // SESHAT_ADD_ONS_BACKUP_FILE_HPP
