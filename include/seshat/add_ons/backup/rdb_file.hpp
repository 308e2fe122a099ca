// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/rdb_file.hpp - reads and writes the keys and functions of an RDB file of Redis.
//
//   "REDIS0010" or "VALKEY080"             the digits are the version of the format
//   250 name value                         an aux field: metadata, such as the creation time
//   254 length                             the following keys are in this database
//   253 4 bytes, or 252 8 bytes            the next key expires at this time, in seconds or ms
//   0 to 239, key, value                   the type of the value, and its contents
//   245 code                               a library of functions
//   255 8 bytes                            the end, and a CRC-64 of everything before it (0: none)
//
// Seshat does not support arrays and module types. RdbReader skips and counts such keys. When it
// reaches the end of the file, it returns an error that lists their types. So no key is dropped
// silently, and users see all problems at once. The reader ignores table size hints, eviction
// hints, and module data that belongs to no key.
//
// RdbWriter writes a file that Redis 7.0 or newer can load at startup. It does not write older
// formats, because they can't store functions or stream counters. Strings are not compressed,
// because Redis reads both forms.
//
// Memory:  the reader holds a 64 kB buffer, one key, and one string or batch of elements.
//          The writer holds a 64 kB buffer and one record. For a stream, it also holds up to 100
//          entries and the pending entries of all consumer groups.
// Threads: none inside; one owner.
#ifndef SESHAT_ADD_ONS_BACKUP_RDB_FILE_HPP
#define SESHAT_ADD_ONS_BACKUP_RDB_FILE_HPP

#include <algorithm>
#include <charconv>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <limits>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/add_ons/backup/rdb_codec.hpp"
#include "seshat/add_ons/backup/rdb_value.hpp"
#include "seshat/add_ons/backup/record.hpp"
#include "seshat/base/crc.hpp"
#include "seshat/base/result.hpp"

namespace seshat::backup {

// Returns whether `first_bytes` is the start of an RDB file. Pass at least six bytes.
[[nodiscard]] inline bool has_rdb_magic(std::string_view first_bytes) {
  return first_bytes.starts_with("REDIS") || first_bytes.starts_with("VALKEY");
}

// ---- Values that are skipped --------------------------------------------------------------------

namespace detail {

enum RdbOpcode : std::uint8_t {
  kFirstOpcode = 240,  // smaller codes are value types
  kSlotInfo = 244,
  kFunctionLibrary = kRdbFunctionLibraryOpcode,
  kModuleAux = 247,
  kIdleTime = 248,
  kLfuFrequency = 249,
  kAuxField = 250,
  kHashTableSizes = 251,
  kExpiryMs = 252,
  kExpirySecs = 253,
  kSelectDatabase = 254,
  kEndOfFile = 255,
};

// RDB type numbers of the value types that Seshat does not support.
inline constexpr std::uint8_t kRdbTypeModule = 7;
inline constexpr std::uint8_t kRdbTypeArray = 28;

// Skips `count` integers in RDB's length encoding.
inline void skip_length_encoded_ints(RdbInput& input, int count) {
  for (; count > 0; --count) (void)input.read_length();
}

// Skips the data of a Redis module. The data is a series of (opcode, value) pairs that ends with
// opcode 0.
inline void skip_module_data(RdbInput& input) {
  while (input.is_valid()) {
    switch (input.read_length()) {
      case 0:
        return;
      case 1:
      case 2:
        skip_length_encoded_ints(input, 1);
        break;
      case 3:
        input.skip_bytes(sizeof(float));
        break;
      case 4:
        input.skip_bytes(sizeof(double));
        break;
      case 5:
        input.skip_string();
        break;
      default:
        input.report_corruption("data of a module can't be read");
    }
  }
}

// Returns the name of a module's type. `id` packs the name as nine 6-bit characters, followed by a
// 10-bit version.
inline std::string module_type_name(std::uint64_t id) {
  constexpr std::string_view kModuleNameAlphabet =
      "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
  std::string name;
  for (int shift = 58; shift >= 10; shift -= 6) name += kModuleNameAlphabet[id >> shift & 63];
  return name;
}

// Skips an array value. The value begins with a count and an optional cursor. Each element then has
// an index, a kind, and either an 8-byte number or a string.
inline void skip_array(RdbInput& input) {
  std::uint64_t elements_left = input.read_length();
  if (input.read_length() != 0) skip_length_encoded_ints(input, 1);
  for (; elements_left > 0 && input.is_valid(); --elements_left) {
    skip_length_encoded_ints(input, 1);
    const std::uint64_t element_kind = input.read_length();
    element_kind == 1 || element_kind == 2 ? input.skip_bytes(8) : input.skip_string();
  }
}

// Converts a signed expiry time from the file to Unix milliseconds. Negative times become 0.
inline std::uint64_t to_expiry_ms(std::int64_t unix_time, std::int64_t ms_per_unit) {
  return static_cast<std::uint64_t>(std::max<std::int64_t>(unix_time, 0) * ms_per_unit);
}

}  // namespace detail

class RdbReader final : public RecordSource {
 public:
  // Opens an RDB file and reads its header. Error messages don't name the file, so the caller must
  // add the file name.
  [[nodiscard]] static Result<std::unique_ptr<RdbReader>> open(RdbInput::ReadCallback read) {
    std::unique_ptr<RdbReader> reader(new RdbReader(std::move(read)));
    reader->read_header();
    if (!reader->input_.is_valid()) return reader->input_.first_error();
    return reader;
  }

  // Returns the dump's creation time and server version. An RDB header has no log position or key
  // count.
  [[nodiscard]] const BackupInfo& info() const override { return info_; }

  // Reads the next record. Returns false only at the end of a complete, undamaged file. If the file
  // had keys of unsupported types, the last call returns an error instead. skip_unsupported_types()
  // suppresses that error.
  [[nodiscard]] Result<bool> next(Record& record) override {
    while (input_.is_valid() && !has_read_eof_opcode_) {
      if (element_reader_) {
        if (read_element_batch(record)) return true;
        continue;
      }
      const std::uint8_t opcode_or_type =
          peeked_byte_ ? *std::exchange(peeked_byte_, std::nullopt) : input_.read_byte();
      if (!input_.is_valid()) break;
      if (opcode_or_type == detail::kFunctionLibrary) {
        input_.read_string(current_value_);
        if (!input_.is_valid()) break;
        record = {0, RecordType::kLibrary, {}, current_value_};
        return true;
      }
      if (opcode_or_type >= detail::kFirstOpcode) {
        read_opcode_data(opcode_or_type);
        continue;
      }
      input_.read_string(current_key_);
      const std::optional<std::uint64_t> expires_at_ms =
          std::exchange(next_key_expires_at_ms_, std::nullopt);
      if (RdbElementReader::collection_type_of(opcode_or_type, rdb_version_)) {
        element_reader_.emplace(input_, opcode_or_type, rdb_version_);
        collection_expires_at_ms_ = expires_at_ms;
        continue;
      }
      if (opcode_or_type != 0) {
        skip_unsupported_value(opcode_or_type);
        continue;
      }
      input_.read_string(current_value_);
      if (!input_.is_valid()) break;
      record = {current_database_, RecordType::kString, current_key_, current_value_,
                expires_at_ms};
      return true;
    }
    if (!input_.is_valid()) return input_.first_error();
    return end_of_input_result();
  }
  // Describes the keys of unsupported types seen so far. Returns "" if there are none.
  [[nodiscard]] std::string describe_unsupported_keys() const override {
    return unsupported_key_counts_.summary();
  }

 private:
  explicit RdbReader(RdbInput::ReadCallback read) : input_(std::move(read)) {}

  void read_header() {
    constexpr std::size_t kHeaderBytes = 9;
    std::string header;
    input_.read_bytes(kHeaderBytes, header);
    if (!has_rdb_magic(header)) {
      return input_.fail(Error{"this is not a dump of Redis"});
    }
    if (!input_.is_valid()) return;
    const char* end = header.data() + header.size();
    const auto version_parse_result =
        std::from_chars(end - (header.starts_with('R') ? 4 : 3), end, rdb_version_);
    if (version_parse_result.ptr != end)
      return input_.report_corruption("the version of the format is not a number");
    while (input_.is_valid()) {
      const std::uint8_t opcode_or_type = input_.read_byte();
      if (opcode_or_type != detail::kAuxField) {
        peeked_byte_ = opcode_or_type;
        return;
      }
      read_aux_field();
    }
  }

  void read_aux_field() {
    input_.read_string(current_key_);
    input_.read_string(current_value_);
    if (current_key_ == "redis-ver" || current_key_ == "valkey-ver" || current_key_ == "seshat-ver")
      info_.server_version = current_value_;
    if (current_key_ != "ctime") return;
    constexpr std::uint64_t kMaxTimestampSecs = std::uint64_t{1} << 40;
    std::uint64_t created_at_secs = 0;
    (void)std::from_chars(current_value_.data(), current_value_.data() + current_value_.size(),
                          created_at_secs);
    if (created_at_secs < kMaxTimestampSecs) info_.taken_at_ms = created_at_secs * 1000;
  }

  // Reads the data that follows the opcode `opcode`, such as an expiry time or a database number.
  void read_opcode_data(std::uint8_t opcode) {
    switch (opcode) {
      case detail::kAuxField:
        return read_aux_field();
      case detail::kSelectDatabase: {
        const std::uint64_t database = input_.read_length();
        if (database > std::numeric_limits<std::int32_t>::max()) {
          return input_.report_corruption("a database has an impossible number");
        }
        current_database_ = static_cast<std::uint32_t>(database);
        return;
      }
      case detail::kExpirySecs: {
        const auto expires_at_secs = static_cast<std::int32_t>(input_.read_little_endian(4));
        next_key_expires_at_ms_ = detail::to_expiry_ms(expires_at_secs, 1000);
        return;
      }
      case detail::kExpiryMs: {
        const auto expires_at_ms = static_cast<std::int64_t>(input_.read_little_endian(8));
        next_key_expires_at_ms_ = detail::to_expiry_ms(expires_at_ms, 1);
        return;
      }
      case detail::kHashTableSizes:
        return detail::skip_length_encoded_ints(input_, 2);
      case detail::kSlotInfo:
        return detail::skip_length_encoded_ints(input_, 3);
      case detail::kIdleTime:
        return detail::skip_length_encoded_ints(input_, 1);
      case detail::kLfuFrequency:
        return input_.skip_bytes(1);
      case detail::kModuleAux:
        detail::skip_length_encoded_ints(input_,
                                         3);  // module id and load phase
        return detail::skip_module_data(input_);
      case detail::kEndOfFile:
        return verify_trailer();
      default:
        input_.fail(Error{"the file has a part of kind " + std::to_string(opcode) +
                          ", which this version of seshat does not know: copy the running server "
                          "with `seshat import`"});
    }
  }

  // Verifies the checksum at the end of the RDB file, and checks that no bytes follow.
  void verify_trailer() {
    constexpr unsigned kFirstVersionWithChecksum = 5;
    has_read_eof_opcode_ = true;
    if (rdb_version_ >= kFirstVersionWithChecksum) {
      const std::uint64_t computed_checksum = input_.checksum();
      const std::uint64_t stored_checksum = input_.read_little_endian(8);
      if (input_.is_valid() && stored_checksum != 0 && stored_checksum != computed_checksum) {
        return input_.report_corruption("its checksum is wrong");
      }
    }
    if (input_.is_valid() && !input_.reached_end()) {
      input_.report_corruption("something follows the end of the dump");
    }
  }

  // Sets `record` to the next elements of the current key. Returns false if there are no more.
  // Empty collections are skipped, as in Redis.
  [[nodiscard]] bool read_element_batch(Record& record) {
    const std::uint64_t elements_read_before = element_reader_->elements_read();
    const bool has_more = element_reader_->encode_next_batch(current_value_);
    const bool has_elements = element_reader_->elements_read() != elements_read_before;
    record = {current_database_, element_reader_->type(), current_key_, current_value_,
              collection_expires_at_ms_};
    if (!has_more) element_reader_.reset();
    return input_.is_valid() && has_elements;
  }

  void skip_unsupported_value(std::uint8_t type_byte) {
    if (type_byte == detail::kRdbTypeModule) {
      unsupported_key_counts_.add(detail::module_type_name(input_.read_length()), current_key_);
      return detail::skip_module_data(input_);
    }
    if (type_byte == detail::kRdbTypeArray && rdb_version_ < kFirstValkeyRdbVersion) {
      unsupported_key_counts_.add("array", current_key_);
      return detail::skip_array(input_);
    }
    input_.fail(Error{
        "the value of " + quoted_key(current_key_) + " has type " + std::to_string(type_byte) +
        ", which this version of seshat does not know: delete such keys in Redis, and "
        "make a new dump"});
  }

  RdbInput input_;
  BackupInfo info_;
  unsigned rdb_version_ = 0;
  std::optional<std::uint8_t> peeked_byte_;  // an opcode or type byte that was read ahead
  std::uint32_t current_database_ = 0;
  std::optional<std::uint64_t> next_key_expires_at_ms_;
  std::string current_key_;
  std::string current_value_;
  std::optional<RdbElementReader> element_reader_;  // set while the current key has unread elements
  std::optional<std::uint64_t> collection_expires_at_ms_;
  UnsupportedKeyCounts unsupported_key_counts_;
  bool has_read_eof_opcode_ = false;
};

struct RdbWriterOptions {
  // Valkey 9 has its own format for hash fields that expire, and Redis can't read that.
  bool is_for_valkey = false;
  // A server with fewer databases refuses the file, unless this is at most the usual 16.
  std::uint32_t needed_database_count = 0;
};

class RdbWriter final : public RecordSink {
 public:
  using Options = RdbWriterOptions;
  using WriteCallback = std::function<Result<void>(std::string_view bytes)>;

  RdbWriter(const BackupInfo& info, WriteCallback write, Options options = {})
      : write_callback_(std::move(write)),
        buffer_(options.is_for_valkey ? "VALKEY080" : "REDIS0010"),
        is_for_valkey_(options.is_for_valkey),
        backup_taken_at_ms_(info.taken_at_ms) {
    append_aux_field("seshat-ver", info.server_version);
    append_aux_field("ctime", std::to_string(info.taken_at_ms / 1000));
    if (options.needed_database_count > 16) select_database(options.needed_database_count - 1);
  }

  [[nodiscard]] Result<void> add(const Record& record) override {
    if (record.type == RecordType::kUser || is_database_rule(record.type)) return {};
    if (record.type == RecordType::kSparseString)
      return add({record.database, RecordType::kString, record.key,
                  SparseString::of(record).all_bytes(), record.expires_at_ms});
    if (!record.is_continuation()) {
      if (Result<void> end_key_result = end_key(); !end_key_result) return end_key_result;
    }
    if (record.type == RecordType::kLibrary) {
      append_rdb_function_library(record.value, buffer_);
    } else if (record.type == RecordType::kStream) {
      if (Result<void> add_result = add_stream_items(record); !add_result) return add_result;
    } else if (is_collection(record.type)) {
      if (Result<void> add_result = add_elements(record); !add_result) return add_result;
    } else {
      begin_key(record);
      append_rdb_string(record.value, buffer_);
    }
    return buffer_.size() < kBufferSizeBytes ? Result<void>() : flush();
  }

  [[nodiscard]] Result<void> finish() override {
    if (Result<void> end_key_result = end_key(); !end_key_result) return end_key_result;
    buffer_ += '\xff';
    if (Result<void> write_result = flush(); !write_result) return write_result;
    append_little_endian(buffer_, checksum_, 8);
    return flush();
  }

 private:
  static constexpr std::size_t kBufferSizeBytes = 65'536;

  static constexpr char kValkeyExpiringHashType = 22;

  void select_database(std::uint32_t database) {
    current_database_ = database;
    buffer_ += '\xfe';
    append_rdb_length(database, buffer_);
  }
  [[nodiscard]] bool needs_valkey_format(const Record& record) const {
    return is_for_valkey_ && record.type == RecordType::kExpiringHash;
  }

  // Writes the expiry time, type and name of a key. If the database has changed, its number is
  // written first.
  void begin_key(const Record& record) {
    if (current_database_ != record.database) select_database(record.database);
    if (record.expires_at_ms) {
      buffer_ += '\xfc';
      append_little_endian(buffer_, std::min(*record.expires_at_ms, kLatestExpiryMs), 8);
    }
    buffer_ += needs_valkey_format(record) ? kValkeyExpiringHashType : rdb_type_byte(record.type);
    append_rdb_string(record.key, buffer_);
  }

  // Writes the collection elements that `record` contains. The first record of a key must state the
  // total number of elements, because RDB stores that count before the elements.
  [[nodiscard]] Result<void> add_elements(const Record& record) {
    ElementReader elements(record);
    const RecordType type = needs_valkey_format(record) ? RecordType::kHash : record.type;
    if (!record.is_continuation()) {
      begin_key(record);
      elements_left_ = elements.total_elements();
      append_rdb_collection_header(type, elements.total_elements(), buffer_);
    }
    for (Element element; elements.next(element); --elements_left_) {
      if (elements_left_ == 0) return Error{"a key has more elements than its first record says"};
      append_rdb_element(type, element, buffer_);
      if (needs_valkey_format(record))
        append_little_endian(buffer_, element.expires_at_ms != 0 ? element.expires_at_ms : ~0ULL,
                             8);
    }
    if (elements.is_damaged()) return Error{"a record is damaged"};
    return {};
  }

  [[nodiscard]] Result<void> add_stream_items(const Record& record) {
    ElementReader items(record);
    if (!record.is_continuation()) {
      begin_key(record);
      stream_writer_.emplace(kRdbTypeStreamRedis7, items.total_elements(), backup_taken_at_ms_,
                             buffer_);
    }
    for (Element item; items.next(item);) {
      if (!stream_writer_ || !stream_writer_->add(item.name, buffer_))
        return Error{"a part of a stream is wrong"};
    }
    if (items.is_damaged()) return Error{"a record is damaged"};
    return {};
  }

  // Finishes the current key. Returns an error if some of its elements are missing.
  [[nodiscard]] Result<void> end_key() {
    if (elements_left_ != 0) return Error{"a key has too few elements"};
    if (stream_writer_ && !stream_writer_->finish(buffer_))
      return Error{"a stream has too few entries"};
    stream_writer_.reset();
    return {};
  }

  void append_aux_field(std::string_view name, std::string_view value) {
    buffer_ += '\xfa';
    append_rdb_string(name, buffer_);
    append_rdb_string(value, buffer_);
  }

  [[nodiscard]] Result<void> flush() {
    checksum_ = crc64(buffer_, checksum_);
    Result<void> write_result = write_callback_(buffer_);
    buffer_.clear();
    return write_result;
  }

  WriteCallback write_callback_;
  std::string buffer_;
  const bool is_for_valkey_;
  std::uint64_t checksum_ = 0;  // CRC-64 of all flushed bytes
  std::optional<std::uint32_t> current_database_;
  std::uint64_t elements_left_ = 0;               // elements still expected for the current key
  std::optional<RdbStreamWriter> stream_writer_;  // set if the current key is a stream
  const std::uint64_t backup_taken_at_ms_;
};

}  // namespace seshat::backup

#endif  // SESHAT_ADD_ONS_BACKUP_RDB_FILE_HPP
