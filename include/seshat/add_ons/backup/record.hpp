// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/record.hpp - the keys and functions of a backup; their sources and sinks.
//
//   RecordSource ─── Record, Record, ... ──> RecordSink
//   a backup file (add_ons/backup/file.hpp)               a backup file
//   a running cluster                        a running cluster, or a new data directory
//
// copy_records() copies a source to a sink, and calls finish() only if every record has arrived.
//
// Records hold the data as a client sees it, independent of the storage format. So every later
// release can restore them. A release refuses a backup with a RecordType that it does not know.
// Libraries and users come before all keys.
//
//   size of the rest | type, 1 byte | database | expiry in ms since 1970, or 0 | key's size | key | value
//   16                 01             00         80 a0 f1 c2 b1 34               08     greeting  hello
//
// Numbers are varints: 7 bits in a byte, the lowest first; 80 means "more". A large collection has
// several records, one directly after the other. The value of each is:
//
//   elements in earlier records | all elements (of a stream: its entries), or 0 if unknown | elements
//
// Each field, value, member and list element follows its size. A score is a little-endian double.
// In a kExpiringHash, each value is followed by its field's expiry, or 0. A stream's elements are the
// commands that create it, without the key: XADD, XSETID, XGROUP CREATE, XGROUP CREATECONSUMER and
// XCLAIM. Each has its size, the number of its words, and each word after its size. A kSparseString
// has its size, and then the offset, the size and the bytes of each piece.
//
// Threads: none inside; one owner for each object.
// Copy:    this file and the three that it includes from base/.
#ifndef SESHAT_ADD_ONS_BACKUP_RECORD_HPP
#define SESHAT_ADD_ONS_BACKUP_RECORD_HPP

#include <algorithm>
#include <bit>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/base/bytes.hpp"
#include "seshat/base/result.hpp"
#include "seshat/base/text.hpp"

namespace seshat::backup {

// The type of a record. These numbers are stored in backups and must never change.
enum class RecordType : std::uint8_t {
  kString = 1,
  kHash = 2,
  kList = 3,
  kSet = 4,
  kSortedSet = 5,
  kStream = 6,
  kLibrary = 7,        // a function library: the key is empty, and the value is the code
  kExpiringHash = 8,   // a hash in which some fields expire
  kUser = 9,           // an ACL user: the key is the name, and the value has one rule per line
  kSparseString = 10,  // since 1.2: a string that is mostly zeros; see SparseString
  // Since 2.0. The key of a budget is its policy, and the value its size in decimal.
  kBudget = 11,
  kEventStream = 12,  // the key is the stream's; the value is "classes max-length"
};

[[nodiscard]] constexpr bool is_hash(RecordType type) {
  return type == RecordType::kHash || type == RecordType::kExpiringHash;
}

[[nodiscard]] constexpr bool is_database_rule(RecordType type) {
  return type == RecordType::kBudget || type == RecordType::kEventStream;
}

// Returns whether records of this type hold a Redis key, rather than a function library, an ACL user
// or a rule of a database.
[[nodiscard]] constexpr bool holds_redis_key(RecordType type) {
  return type != RecordType::kLibrary && type != RecordType::kUser && !is_database_rule(type);
}
// Returns whether values of `type` consist of elements. Streams count as collections.
[[nodiscard]] constexpr bool is_collection(RecordType type) {
  return type != RecordType::kString && type != RecordType::kSparseString && holds_redis_key(type);
}

inline constexpr std::uint32_t kMaxDatabaseCount = 1024;
// The latest expiry time that a command can name. RESTORE of release 1.1 could store a later one.
inline constexpr std::uint64_t kLatestExpiryMs = (std::uint64_t{1} << 63) - 1;

// One item of a backup: a key, a chunk of a large collection, a function library or an ACL user. A
// Record does not own its bytes. See RecordSource::next() and take_record() for their lifetime.
struct Record {
  std::uint32_t database = 0;
  RecordType type = RecordType::kString;
  std::string_view key;
  // A string's bytes, or a collection's encoded elements (see ElementReader).
  std::string_view value;
  std::optional<std::uint64_t> expires_at_ms = {};  // Unix time

  // Returns whether this record continues a collection that began in an earlier record.
  [[nodiscard]] bool is_continuation() const {
    return is_collection(type) && !value.empty() && value.front() != '\0';
  }
  // Returns whether this is the first or only record of a Redis key.
  [[nodiscard]] bool is_first_record_of_key() const {
    return holds_redis_key(type) && !is_continuation();
  }
  friend bool operator==(const Record&, const Record&) = default;
};

// The position of a backup in one shard's Raft log: the last entry that the backup includes.
struct ShardLogPosition {
  std::uint64_t shard = 0;
  std::uint64_t index = 0;
  std::uint64_t term = 0;

  friend bool operator==(const ShardLogPosition&, const ShardLogPosition&) = default;
};

// Where the feed of one shard continues a backup (format/feed.hpp).
struct FeedPosition {
  std::uint64_t shard = 0;
  std::uint64_t feed_id = 0;
  std::uint64_t offset = 0;

  friend bool operator==(const FeedPosition&, const FeedPosition&) = default;
};

// The metadata of a backup: where and when it was taken. Unknown values are 0 or empty.
struct BackupInfo {
  std::string cluster_id = {};
  std::uint64_t last_included_index = 0;  // index of the last log entry that the backup includes
  std::uint64_t last_included_term = 0;
  std::uint64_t taken_at_ms = 0;    // Unix time
  std::uint64_t key_count = 0;      // approximate number of keys
  std::string server_version = {};  // version of the program that made the backup
  // The log position of each shard. A sharded cluster uses these positions instead of
  // `last_included_index` and `last_included_term`.
  std::vector<ShardLogPosition> shard_log_positions = {};
  // Whether the SQL database is in a separate file, as in backups of release 1.0
  // (backup/sql_file.hpp).
  bool has_separate_sql_file = false;
  // Whether database 0 is kept in one shard although the cluster has several shards.
  bool is_database_0_unsharded = false;
  bool has_databases_above_15 = false;
  std::string history = {};  // only in regular backups, since 2.0: see cluster/history.hpp
  std::vector<FeedPosition> feed_positions = {};  // since 2.0; empty while the feed is off

  friend bool operator==(const BackupInfo&, const BackupInfo&) = default;
};

// A producer of backup records, such as a backup file or a running cluster.
class RecordSource {
 public:
  virtual ~RecordSource() = default;
  [[nodiscard]] virtual const BackupInfo& info() const = 0;
  // Reads the next record. The string views in `record` are valid until next() is called again.
  // Returns false after the last record. After an error, the records read so far are not a complete
  // backup.
  [[nodiscard]] virtual Result<bool> next(Record& record) = 0;
  // Makes next() skip keys of types that Seshat does not support. By default, such keys make next()
  // return an error at the end of the input.
  void skip_unsupported_types() { should_skip_unsupported_types_ = true; }
  // Describes the keys of unsupported types seen so far, for users. Returns "" if there are none.
  [[nodiscard]] virtual std::string describe_unsupported_keys() const { return {}; }

 protected:
  // Returns the final result of next(): false, or an error if the source had unsupported types.
  // skip_unsupported_types() suppresses that error.
  [[nodiscard]] Result<bool> end_of_input_result() const {
    if (should_skip_unsupported_types_ || describe_unsupported_keys().empty()) return false;
    return Error{"there are types of values that seshat lacks: " + describe_unsupported_keys() +
                 "; --skip-unsupported leaves these keys out"};
  }

 private:
  bool should_skip_unsupported_types_ = false;
};

// A consumer of backup records, such as a backup file or a new data directory.
class RecordSink {
 public:
  virtual ~RecordSink() = default;
  [[nodiscard]] virtual Result<void> add(const Record& record) = 0;
  // Completes the output file or data directory, and makes it durable. Must be called after the
  // last record.
  [[nodiscard]] virtual Result<void> finish() = 0;
};

// Copies all records from `source` to `sink`, finishes the sink, and returns the number of keys.
// `on_record` is called after each record, with the number of keys so far.
[[nodiscard]] inline Result<std::uint64_t> copy_records(
    RecordSource& source, RecordSink& sink,
    const std::function<void(std::uint64_t)>& on_record = nullptr) {
  std::uint64_t key_count = 0;
  for (Record record;;) {
    const Result<bool> has_record = source.next(record);
    if (!has_record) return has_record.error();
    if (!*has_record) break;
    if (Result<void> add_result = sink.add(record); !add_result) return add_result.error();
    if (record.is_first_record_of_key()) ++key_count;
    if (on_record) on_record(key_count);
  }
  if (Result<void> finish_result = sink.finish(); !finish_result) return finish_result.error();
  return key_count;
}

// ---- Records as bytes ---------------------------------------------------------------------------

// A larger record counts as damaged. This limit leaves room for Redis' largest value, 512 MB.
inline constexpr std::size_t kMaxRecordSizeBytes = std::size_t{1} << 30;

enum class ParseStatus : std::uint8_t { kRecord, kIncomplete, kDamaged, kUnknownType };

// The value of a record of type kSparseString. It is stored as the size, and then for each piece
// its offset and its size-prefixed bytes. Numbers are varints. All bytes outside the pieces are
// zero.
struct SparseString {
  static constexpr std::uint64_t kMaxSizeBytes = 512 << 20;

  struct Piece {
    std::uint64_t offset;
    std::string_view bytes;
  };

  std::uint64_t size_bytes = 0;
  std::vector<Piece> pieces = {};

  // Returns nullopt if `value` is damaged. The pieces point into `value`.
  [[nodiscard]] static std::optional<SparseString> parse(std::string_view value) {
    constexpr std::size_t kMaxPieceCount = 1 << 20;
    SparseString string{take_varint(value).value_or(0)};
    if (string.size_bytes == 0 || string.size_bytes > kMaxSizeBytes) return std::nullopt;
    while (!value.empty()) {
      const auto offset = take_varint(value);
      const auto size = take_varint(value);
      if (!offset || !size || *size > value.size() || *offset > string.size_bytes ||
          *size > string.size_bytes - *offset || string.pieces.size() == kMaxPieceCount)
        return std::nullopt;
      string.pieces.push_back({*offset, value.substr(0, *size)});
      value.remove_prefix(*size);
    }
    return string;
  }
  // Returns the string of a record that take_record() has accepted.
  [[nodiscard]] static SparseString of(const Record& record) {
    return parse(record.value).value_or(SparseString{});
  }

  [[nodiscard]] std::string all_bytes() const {
    std::string bytes(size_bytes, '\0');
    for (const Piece& piece : pieces) bytes.replace(piece.offset, piece.bytes.size(), piece.bytes);
    return bytes;
  }
};

namespace detail {

// Parses the bytes of a record that follow its size prefix. `body` must not be empty.
inline ParseStatus parse_record(std::string_view body, Record& record) {
  record.type = static_cast<RecordType>(body.front());
  if (record.type < RecordType::kString || record.type > RecordType::kEventStream)
    return ParseStatus::kUnknownType;
  body.remove_prefix(1);
  const auto database = take_varint(body);
  const auto expires_at_ms = take_varint(body);
  const auto key_size = take_varint(body);
  if (!database || *database >= kMaxDatabaseCount || !expires_at_ms) return ParseStatus::kDamaged;
  if (!key_size || *key_size > body.size()) return ParseStatus::kDamaged;
  record.database = static_cast<std::uint32_t>(*database);
  record.expires_at_ms = *expires_at_ms == 0 ? std::nullopt : expires_at_ms;
  record.key = body.substr(0, *key_size);
  record.value = body.substr(*key_size);
  if (record.type == RecordType::kSparseString && !SparseString::parse(record.value))
    return ParseStatus::kDamaged;
  return ParseStatus::kRecord;
}

}  // namespace detail

// Appends the encoding of `record`. An expiry time of 0 is written as 1, because 0 means "never".
inline void append_record(const Record& record, std::string& out) {
  const std::uint64_t expires_at_ms =
      record.expires_at_ms ? *record.expires_at_ms + (*record.expires_at_ms == 0 ? 1 : 0) : 0;
  append_varint(out, 1 + varint_size_bytes(record.database) + varint_size_bytes(expires_at_ms) +
                         varint_size_bytes(record.key.size()) + record.key.size() +
                         record.value.size());
  out += static_cast<char>(record.type);
  append_varint(out, record.database);
  append_varint(out, expires_at_ms);
  append_length_prefixed(record.key, out);
  out += record.value;
}

// Parses the first record in `bytes` and advances `bytes` past it. An incomplete record is left in
// `bytes`. The views in `record` point into the same memory as `bytes`.
[[nodiscard]] inline ParseStatus take_record(std::string_view& bytes, Record& record) {
  std::string_view after_size_prefix = bytes;
  const auto size = take_varint(after_size_prefix);
  if (!size)
    return bytes.size() < kMaxVarintSizeBytes ? ParseStatus::kIncomplete : ParseStatus::kDamaged;
  if (*size == 0 || *size > kMaxRecordSizeBytes) return ParseStatus::kDamaged;
  if (after_size_prefix.size() < *size) return ParseStatus::kIncomplete;
  const ParseStatus status = detail::parse_record(after_size_prefix.substr(0, *size), record);
  bytes = after_size_prefix.substr(*size);
  return status;
}

// ---- The value of a record with a collection or a stream ----------------------------------------

//   before     varint: how many elements of the key were in earlier records; 0: the key begins here
//   total      varint: how many elements (for a stream: entries) the key has; 0: unknown
//   elements   hash: field, value    list: element    set: member    sorted set: member, score
//              stream: an item       expiring hash: field, value, expiry time (varint; 0: never)
//
// Each string is prefixed with its size as a varint. A score is a little-endian double of 8 bytes.
// A large collection is split into consecutive records, so it never has to fit into memory.
//
// A stream is stored as items: the commands that recreate the stream, each without the key:
//
//   XADD id field value ...                                    an entry
//   XSETID last-id ENTRIESADDED number MAXDELETEDID id
//   XGROUP CREATE group id ENTRIESREAD number                  -1: unknown
//   XGROUP CREATECONSUMER group consumer [seen-ms active-ms]   0: never active
//   XCLAIM group consumer 0 id TIME ms RETRYCOUNT number FORCE JUSTID      a pending entry
//
// The items come in this order. XSETID can't create a stream, so an empty stream begins with a
// dummy XADD (see make_empty_stream_item()). SESHAT.XRESTORE creates a stream from its items.
// An item is serialized as a varint word count, followed by the size-prefixed words.
// ---- Items of streams ---------------------------------------------------------------------------

// One item of a Redis stream, such as an entry or a consumer group. The strings are the words of
// the command that recreates the item. A StreamItem does not own its strings.
using StreamItem = std::vector<std::string_view>;

// Returns the first words of the XADD command that recreates a stream entry. The caller appends the
// entry's fields and values.
[[nodiscard]] inline StreamItem make_stream_entry_item(std::string_view id) { return {"XADD", id}; }
// Returns the XADD command that creates an empty stream. The command adds a dummy entry, and MAXLEN
// 0 removes that entry at once.
[[nodiscard]] inline StreamItem make_empty_stream_item() {
  return {"XADD", "MAXLEN", "0", "0-1", "", ""};
}
[[nodiscard]] inline StreamItem make_stream_metadata_item(std::string_view last_id,
                                                          std::string_view entries_added,
                                                          std::string_view max_deleted_id) {
  return {"XSETID", last_id, "ENTRIESADDED", entries_added, "MAXDELETEDID", max_deleted_id};
}
[[nodiscard]] inline StreamItem make_consumer_group_item(std::string_view group,
                                                         std::string_view last_delivered_id,
                                                         std::string_view entries_read) {
  return {"XGROUP", "CREATE", group, last_delivered_id, "ENTRIESREAD", entries_read};
}
// Returns the command that recreates a consumer of a stream's consumer group.
[[nodiscard]] inline StreamItem make_stream_consumer_item(std::string_view group,
                                                          std::string_view consumer,
                                                          std::string_view seen_at_ms,
                                                          std::string_view active_at_ms) {
  return {"XGROUP", "CREATECONSUMER", group, consumer, seen_at_ms, active_at_ms};
}
[[nodiscard]] inline StreamItem make_pending_entry_item(std::string_view group,
                                                        std::string_view consumer,
                                                        std::string_view id,
                                                        std::string_view delivered_at_ms,
                                                        std::string_view delivery_count) {
  return {"XCLAIM",        group,        consumer,       "0",     id,      "TIME",
          delivered_at_ms, "RETRYCOUNT", delivery_count, "FORCE", "JUSTID"};
}

[[nodiscard]] inline std::string serialize_stream_item(const StreamItem& item) {
  std::string bytes;
  append_varint(bytes, item.size());
  for (const std::string_view word : item) append_length_prefixed(word, bytes);
  return bytes;
}

// Parses a serialized StreamItem. The result points into `bytes`. Returns nullopt if `bytes` is
// damaged.
[[nodiscard]] inline std::optional<StreamItem> parse_stream_item(std::string_view bytes) {
  constexpr std::size_t kMinWordCount = 4;
  const auto word_count = take_varint(bytes);
  if (!word_count || *word_count < kMinWordCount || *word_count > bytes.size()) return std::nullopt;
  StreamItem item;
  item.reserve(*word_count);
  for (std::uint64_t i = 0; i < *word_count; ++i) {
    const auto size = take_varint(bytes);
    if (!size || *size > bytes.size()) return std::nullopt;
    item.push_back(bytes.substr(0, *size));
    bytes.remove_prefix(*size);
  }
  return bytes.empty() ? std::optional(item) : std::nullopt;
}

// The id of a stream entry, such as 1700000000000-0.
struct StreamEntryId {
  std::uint64_t time_ms = 0;
  std::uint64_t sequence = 0;

  friend auto operator<=>(const StreamEntryId&, const StreamEntryId&) = default;
};

[[nodiscard]] inline std::string format_entry_id(const StreamEntryId& id) {
  return std::to_string(id.time_ms) + "-" + std::to_string(id.sequence);
}

// Parses a stream entry id of the form "time-sequence". Returns nullopt for anything else.
[[nodiscard]] inline std::optional<StreamEntryId> parse_entry_id(std::string_view text) {
  const std::size_t dash_index = std::min(text.find('-'), text.size());
  const auto time_ms = parse_number<std::uint64_t>(text.substr(0, dash_index));
  const auto sequence =
      parse_number<std::uint64_t>(text.substr(std::min(dash_index + 1, text.size())));
  if (!time_ms || !sequence) return std::nullopt;
  return StreamEntryId{*time_ms, *sequence};
}

// ---- Elements -----------------------------------------------------------------------------------

// Once a record reaches this size, further elements of the collection go to a new record.
inline constexpr std::size_t kTargetRecordSizeBytes = 64 << 10;

// One element of a collection or stream.
struct Element {
  std::string_view name;        // a hash field, set member, list element or serialized StreamItem
  std::string_view value = {};  // value of a hash field
  double score = 0;
  bool is_stream_item = false;      // `name` is a serialized StreamItem
  std::uint64_t expires_at_ms = 0;  // expiry time of a hash field; 0: never

  // Returns the size of the longest argument that a client would send to create this element.
  [[nodiscard]] std::size_t longest_argument_bytes() const {
    if (!is_stream_item) return std::max(name.size(), value.size());
    std::size_t longest_bytes = 0;
    for (const std::string_view word : parse_stream_item(name).value_or(StreamItem())) {
      longest_bytes = std::max(longest_bytes, word.size());
    }
    return longest_bytes;
  }
  friend bool operator==(const Element&, const Element&) = default;
};

// Appends the header that precedes the elements in a record. `first_element_index` is how many
// elements of the collection were in earlier records. `total_elements` is the size of the
// collection, or 0 if unknown.
inline void append_elements_header(std::uint64_t first_element_index, std::uint64_t total_elements,
                                   std::string& out) {
  append_varint(out, first_element_index);
  append_varint(out, total_elements);
}

inline void append_element(RecordType type, const Element& element, std::string& out) {
  append_length_prefixed(element.name, out);
  if (is_hash(type)) append_length_prefixed(element.value, out);
  if (type == RecordType::kExpiringHash) append_varint(out, element.expires_at_ms);
  if (type != RecordType::kSortedSet) return;
  append_little_endian(out, std::bit_cast<std::uint64_t>(element.score), sizeof(double));
}

// A bounds-checked cursor over encoded bytes. Reading past the end returns nothing and sets
// is_damaged().
class ByteCursor {
 public:
  // Reads from `packed`. To bound the work, read_bytes() fails after `max_read_calls` calls.
  explicit ByteCursor(std::string_view packed, std::uint64_t max_read_calls = ~std::uint64_t{0})
      : unread_bytes_(packed), max_read_calls_(max_read_calls) {}
  // Returns how often read_bytes() was called, as a measure of work.
  [[nodiscard]] std::uint64_t read_call_count() const { return read_call_count_; }
  [[nodiscard]] bool is_damaged() const { return is_damaged_; }
  [[nodiscard]] bool is_at_end() const { return unread_bytes_.empty(); }
  void mark_damaged() { is_damaged_ = true; }

  // Consumes and returns the next `size` bytes. On failure, returns "" and marks the input as
  // damaged.
  [[nodiscard]] std::string_view read_bytes(std::uint64_t size) {
    is_damaged_ =
        is_damaged_ || size > unread_bytes_.size() || ++read_call_count_ > max_read_calls_;
    if (is_damaged_) return {};
    const std::string_view bytes = unread_bytes_.substr(0, size);
    unread_bytes_.remove_prefix(size);
    return bytes;
  }
  // Reads one byte. Returns 0 at the end of the input.
  [[nodiscard]] std::uint8_t read_byte() {
    const std::string_view byte = read_bytes(1);
    return byte.empty() ? std::uint8_t{0} : static_cast<std::uint8_t>(byte.front());
  }
  [[nodiscard]] std::uint64_t read_varint() {
    const auto number = take_varint(unread_bytes_);
    is_damaged_ = is_damaged_ || !number;
    return number.value_or(0);
  }
  // Reads a signed little-endian integer, and returns it as decimal text.
  [[nodiscard]] std::string read_integer_as_text(std::size_t size_bytes) {
    const std::size_t unused_bits = 64 - 8 * size_bytes;
    const std::uint64_t left_aligned_bits = read_little_endian(read_bytes(size_bytes))
                                            << unused_bits;
    return std::to_string(static_cast<std::int64_t>(left_aligned_bits) >> unused_bits);
  }

 private:
  std::string_view unread_bytes_;
  // Limits the work of parsing. The input is treated as damaged if `read_call_count_` exceeds this.
  std::uint64_t max_read_calls_;
  std::uint64_t read_call_count_ = 0;
  bool is_damaged_ = false;
};

// Decodes the collection elements in one backup record.
class ElementReader {
 public:
  explicit ElementReader(const Record& record)
      : type_(record.type),
        cursor_(record.value),
        first_element_index_(cursor_.read_varint()),
        total_elements_(cursor_.read_varint()) {}

  // Returns how many elements of the collection were in earlier records.
  [[nodiscard]] std::uint64_t first_element_index() const { return first_element_index_; }
  [[nodiscard]] std::uint64_t total_elements() const { return total_elements_; }
  [[nodiscard]] bool is_damaged() const { return cursor_.is_damaged(); }

  // Reads the next element, whose views point into the record. Returns false at the end, or if the
  // record is damaged.
  [[nodiscard]] bool next(Element& element) {
    if (cursor_.is_at_end() || is_damaged()) return false;
    element = {cursor_.read_bytes(cursor_.read_varint())};
    element.is_stream_item = type_ == RecordType::kStream;
    if (is_hash(type_)) element.value = cursor_.read_bytes(cursor_.read_varint());
    if (type_ == RecordType::kExpiringHash) element.expires_at_ms = cursor_.read_varint();
    if (type_ == RecordType::kSortedSet) {
      element.score = std::bit_cast<double>(read_little_endian(cursor_.read_bytes(sizeof(double))));
    }
    return !is_damaged();
  }

 private:
  RecordType type_;
  ByteCursor cursor_;
  std::uint64_t first_element_index_;
  std::uint64_t total_elements_;
};

// ---- Record statistics --------------------------------------------------------------------------

// Statistics about the records of a backup: counts and maximum sizes.
struct RecordStats {
  std::uint64_t key_count = 0;
  std::size_t longest_key_bytes = 0;
  std::size_t longest_value_bytes = 0;  // longest string value or collection element
  std::uint32_t highest_database = 0;
  std::size_t longest_library_bytes = 0;
  std::uint64_t user_count = 0;
  // Size of the largest record of a stream. A stream entry can contain many values, so
  // `longest_value_bytes` does not limit the size of the request that restores it.
  std::size_t longest_stream_record_bytes = 0;
  std::set<std::uint32_t> databases_with_keys = {};
  std::map<std::uint32_t, std::string> policy_by_database = {};  // of those with a budget
  bool has_database_rules = false;
};

inline void add_to_record_stats(const Record& record, RecordStats& stats) {
  if (record.type == RecordType::kUser) {
    ++stats.user_count;
    return;
  }
  if (record.type == RecordType::kBudget) stats.policy_by_database[record.database] = record.key;
  if (is_database_rule(record.type)) {
    stats.has_database_rules = true;
    return;
  }
  if (record.type == RecordType::kStream)
    stats.longest_stream_record_bytes =
        std::max(stats.longest_stream_record_bytes, record.value.size());
  if (record.type == RecordType::kLibrary) {
    stats.longest_library_bytes = std::max(stats.longest_library_bytes, record.value.size());
    return;
  }
  stats.longest_key_bytes = std::max(stats.longest_key_bytes, record.key.size());
  stats.highest_database = std::max(stats.highest_database, record.database);
  stats.databases_with_keys.insert(record.database);
  std::size_t longest_bytes = record.value.size();
  if (record.type == RecordType::kSparseString) longest_bytes = SparseString::of(record).size_bytes;
  if (is_collection(record.type)) {
    ElementReader elements(record);
    longest_bytes = 0;
    for (Element element; elements.next(element);) {
      longest_bytes = std::max(longest_bytes, element.longest_argument_bytes());
    }
  }
  stats.longest_value_bytes = std::max(stats.longest_value_bytes, longest_bytes);
  if (record.is_first_record_of_key()) ++stats.key_count;
}

// Reads all records and returns their statistics. Use this to validate a backup before restoring
// it. A separate pass is needed because some damage shows only at the end of the file. `on_record`
// is called after each record, with the number of keys so far.
[[nodiscard]] inline Result<RecordStats> collect_record_stats(
    RecordSource& source, const std::function<void(std::uint64_t)>& on_record = nullptr) {
  RecordStats stats;
  for (Record record;;) {
    const Result<bool> has_record = source.next(record);
    if (!has_record) return has_record.error();
    if (!*has_record) return stats;
    add_to_record_stats(record, stats);
    if (on_record) on_record(stats.key_count);
  }
}

}  // namespace seshat::backup

#endif  // SESHAT_ADD_ONS_BACKUP_RECORD_HPP
