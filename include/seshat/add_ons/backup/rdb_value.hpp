// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/rdb_value.hpp - reads hashes, lists, sets, sorted sets and streams from RDB files
// and from payloads of DUMP.
//
// A type byte (0 to 239) identifies both the type of a value and its encoding. Most values are a
// series of strings and scores, or one string into which these are packed (backup/rdb_codec.hpp).
//
// A stream is laid out as follows. "[a, b]" means a count, followed by that many pairs of a and b.
//
//   nodes      [id of the first entry (16 bytes), a listpack of entries]
//   metadata   entry count, last id; since Redis 7: first id, highest deleted id, entries added
//   groups     a count, then for each consumer group:
//                name, last id; since Redis 7: entries read
//                pending entries: [id (16 bytes), delivery time (8 bytes), delivery count]
//                consumers: [name, seen time (8 bytes), active time (since 7.2), [pending id]]
//                since Redis 8.8, pending entries without a consumer (XNACK): [id]
//   producers  since Redis 8.6, the state of XADD IDMP; the reader skips it
//
// A stream node is a run of consecutive entries. Its listpack contains:
//
//   header     entry count, count of deleted entries, [shared field name], 0
//   each entry flags, its id minus the node's first id (two numbers)
//              with kUsesSharedFields: a value for each shared field; otherwise: [field, value]
//              the number of listpack elements in this entry
//
// A hash with expiring fields has one of these type bytes. A time of 0 (Valkey: -1) means never.
//
//   24            base time (8 bytes), [time - base + 1, field, value]
//   25            base time (8 bytes), a listpack of fields, values and times
//   22, 23        like 24 and 25, but without a base time (release candidates of Redis 7.4)
//   22 in Valkey  [field, value, time (8 bytes)]
//
// The encoding of a type differs between releases of Redis and Valkey, so all encodings are read.
// Every length is checked. A damaged value makes the RdbInput fail.
//
// Memory:  the stream reader holds one node and the pending entries of one consumer group. The
//          writer holds the pending entries of all groups. The reader creates StreamItems
//          (backup/record.hpp) only on demand. Thousands of items may repeat the same long name, so
//          creating them all at once could take far more memory than the input.
// Threads: none inside; one owner.
#ifndef SESHAT_ADD_ONS_BACKUP_RDB_VALUE_HPP
#define SESHAT_ADD_ONS_BACKUP_RDB_VALUE_HPP

#include <algorithm>
#include <array>
#include <bit>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <limits>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <system_error>
#include <utility>
#include <vector>

#include "seshat/add_ons/backup/rdb_codec.hpp"
#include "seshat/add_ons/backup/record.hpp"
#include "seshat/base/doubles.hpp"

namespace seshat::backup {

// ---- Streams ------------------------------------------------------------------------------------

// The RDB type numbers of streams, named after the Redis release that introduced each.
enum RdbStreamType : std::uint8_t {
  kRdbTypeStreamRedis5 = 15,
  kRdbTypeStreamRedis7 = 19,
  kRdbTypeStreamRedis72 = 21,
  kRdbTypeStreamRedis86 = 26,
  kRdbTypeStreamRedis88 = 27,
};
[[nodiscard]] constexpr bool is_rdb_stream_type(std::uint8_t type) {
  return type == kRdbTypeStreamRedis5 || type == kRdbTypeStreamRedis7 ||
         type == kRdbTypeStreamRedis72 || type == kRdbTypeStreamRedis86 ||
         type == kRdbTypeStreamRedis88;
}

namespace rdb_stream_detail {

// A cursor over the listpack elements of a stream node. Reading past the end returns empty strings
// and sets has_failed().
class StreamNodeCursor {
 public:
  explicit StreamNodeCursor(std::vector<std::string> elements) : elements_(std::move(elements)) {}
  [[nodiscard]] bool has_failed() const { return has_failed_; }
  [[nodiscard]] bool is_at_end() const { return next_index_ >= elements_.size(); }
  [[nodiscard]] std::string_view next() {
    if (!is_at_end()) return elements_[next_index_++];
    has_failed_ = true;
    return {};
  }
  // Reads an integer. Negative ones (id deltas) wrap modulo 2^64, as in Redis.
  [[nodiscard]] std::uint64_t read_integer() {
    const std::string_view text = next();
    const bool is_negative = text.starts_with('-');
    const auto number = parse_number<std::uint64_t>(text.substr(is_negative ? 1 : 0));
    has_failed_ = has_failed_ || !number;
    return is_negative ? 0 - number.value_or(0) : number.value_or(0);
  }
  // Reads a count, and fails if it exceeds the number of elements in the listpack.
  [[nodiscard]] std::uint64_t read_count() {
    const std::uint64_t count = read_integer();
    if (count <= elements_.size()) return count;
    has_failed_ = true;
    return 0;
  }

 private:
  std::vector<std::string> elements_;
  std::size_t next_index_ = 0;
  bool has_failed_ = false;
};

enum EntryFlag : std::uint8_t { kDeleted = 1, kUsesSharedFields = 2 };

inline void append_raw_entry_id(const StreamEntryId& id, std::string& out) {
  append_big_endian(out, id.time_ms, 8);
  append_big_endian(out, id.sequence, 8);
}

// Parses a stream entry id that is stored as two 8-byte big-endian numbers.
inline StreamEntryId parse_raw_entry_id(std::string_view bytes) {
  return {read_big_endian(bytes.substr(0, 8)),
          read_big_endian(bytes.substr(std::min<std::size_t>(8, bytes.size()), 8))};
}

inline void append_length_encoded_id(const StreamEntryId& id, std::string& out) {
  append_rdb_length(id.time_ms, out);
  append_rdb_length(id.sequence, out);
}

}  // namespace rdb_stream_detail

// ---- Reading ------------------------------------------------------------------------------------

// Reads a Redis stream from RDB, one StreamItem at a time. An item is, for example, an entry or a
// consumer group. The reader checks that the entry ids ascend, and that no two consumer groups have
// the same name.
class RdbStreamReader {
 public:
  RdbStreamReader(RdbInput& input, std::uint8_t type_byte)
      : input_(input), rdb_type_(type_byte), stream_nodes_left_(input.read_length()) {}

  // Reads the next StreamItem into `serialized_item`. Returns false at the end of the stream or
  // after an error.
  [[nodiscard]] bool next(std::string& serialized_item) {
    while (queued_items_.empty() && input_.is_valid()) {
      if (node_cursor_ && !node_cursor_->is_at_end()) {
        read_entry(*node_cursor_);
      } else if (stream_nodes_left_ > 0) {
        --stream_nodes_left_;
        read_stream_node();
      } else if (!has_read_metadata_) {
        read_metadata();
      } else if (pending_ids_left_ > 0) {
        --pending_ids_left_;
        read_pending_entry();
      } else if (consumers_left_ > 0) {
        --consumers_left_;
        read_consumer();
      } else if (std::exchange(has_xnack_list_to_read_, false)) {
        consumer_name_.clear();  // entries released by XNACK have no consumer name, as in XPENDING
        pending_ids_left_ = input_.read_length();
      } else if (groups_left_ > 0) {
        --groups_left_;
        read_consumer_group();
      } else if (std::exchange(has_idempotency_state_to_skip_, false)) {
        skip_idempotent_producers();
      } else {
        return false;
      }
    }
    if (!input_.is_valid()) return false;
    serialized_item = std::move(queued_items_.front());
    queued_items_.pop_front();
    return true;
  }

 private:
  // Reads the stream's next node (a listpack of entries), and parses the node's header.
  void read_stream_node() {
    std::string bytes;
    input_.read_string(bytes);
    node_first_entry_id_ = rdb_stream_detail::parse_raw_entry_id(bytes);
    input_.read_string(bytes);
    std::vector<std::string> elements;
    if (!input_.unpack_elements(unpack_listpack, bytes, elements)) return report_corruption();
    rdb_stream_detail::StreamNodeCursor& cursor = node_cursor_.emplace(std::move(elements));
    (void)cursor.read_integer();  // skip the number of entries
    (void)cursor.read_integer();  // skip the number of deleted entries
    shared_field_names_.resize(cursor.read_count());
    for (std::string_view& field : shared_field_names_) field = cursor.next();
    (void)cursor.read_integer();
    if (cursor.has_failed()) report_corruption();
  }

  void read_entry(rdb_stream_detail::StreamNodeCursor& cursor) {
    const std::uint64_t flags = cursor.read_integer();
    const std::uint64_t time_delta_ms = cursor.read_integer();
    const StreamEntryId id{node_first_entry_id_.time_ms + time_delta_ms,
                           node_first_entry_id_.sequence + cursor.read_integer()};
    const std::string id_text = format_entry_id(id);
    StreamItem item = make_stream_entry_item(id_text);
    const bool uses_shared_fields = (flags & rdb_stream_detail::kUsesSharedFields) != 0;
    const std::uint64_t field_count =
        uses_shared_fields ? shared_field_names_.size() : cursor.read_count();
    for (std::uint64_t i = 0; i < field_count; ++i) {
      item.push_back(uses_shared_fields ? shared_field_names_[i] : cursor.next());
      item.push_back(cursor.next());
    }
    (void)cursor.read_integer();  // skip the number of listpack elements in this entry
    if (cursor.has_failed()) return report_corruption();
    if ((flags & rdb_stream_detail::kDeleted) != 0) return;
    if (id <= last_entry_id_ || item.size() < 4) return report_corruption();
    enqueue_stream_item(item);
    last_entry_id_ = id;
    ++entry_count_;
  }

  // Reads the fields that follow a stream's entries, such as its length and last id.
  void read_metadata() {
    has_read_metadata_ = true;
    const std::uint64_t length = input_.read_length();
    const StreamEntryId last_id = read_length_encoded_id();
    std::string max_deleted_id = "0-0";
    std::uint64_t entries_added = length;
    if (rdb_type_ != kRdbTypeStreamRedis5) {
      (void)read_length_encoded_id();  // skip the id of the first entry
      max_deleted_id = format_entry_id(read_length_encoded_id());
      entries_added = input_.read_length();
    }
    groups_left_ = input_.read_length();
    if (!input_.is_valid()) return;
    if (length != entry_count_ || last_id < last_entry_id_) return report_corruption();
    if (length == 0) enqueue_stream_item(make_empty_stream_item());
    enqueue_stream_item(make_stream_metadata_item(format_entry_id(last_id),
                                                  std::to_string(entries_added), max_deleted_id));
  }

  // Reads a consumer group: its name, position, pending entries and number of consumers.
  void read_consumer_group() {
    input_.read_string(group_name_);
    const std::string last_delivered_id = format_entry_id(read_length_encoded_id());
    std::string entries_read = "-1";
    if (rdb_type_ != kRdbTypeStreamRedis5) {
      entries_read = std::to_string(static_cast<std::int64_t>(input_.read_length()));
    }
    if (!seen_group_names_.insert(group_name_).second) return report_corruption();
    enqueue_stream_item(make_consumer_group_item(group_name_, last_delivered_id, entries_read));
    pending_entries_.clear();
    for (std::uint64_t entries_left = input_.read_length(); entries_left > 0 && input_.is_valid();
         --entries_left) {
      const StreamEntryId id = read_raw_entry_id();
      const std::uint64_t delivered_at_ms = input_.read_little_endian(8);
      pending_entries_[id] = {delivered_at_ms, input_.read_length()};
    }
    consumers_left_ = input_.read_length();
    has_xnack_list_to_read_ = rdb_type_ >= kRdbTypeStreamRedis88;
  }

  void read_consumer() {
    input_.read_string(consumer_name_);
    const std::string seen_at_ms = read_timestamp_as_text();
    enqueue_stream_item(make_stream_consumer_item(
        group_name_, consumer_name_, seen_at_ms,
        rdb_type_ >= kRdbTypeStreamRedis72 ? read_timestamp_as_text() : seen_at_ms));
    pending_ids_left_ = input_.read_length();
  }

  void read_pending_entry() {
    const StreamEntryId id = read_raw_entry_id();
    const auto entry = pending_entries_.find(id);
    if (entry == pending_entries_.end()) return report_corruption();
    enqueue_stream_item(make_pending_entry_item(group_name_, consumer_name_, format_entry_id(id),
                                                std::to_string(entry->second.delivered_at_ms),
                                                std::to_string(entry->second.delivery_count)));
  }

  // Skips the stream's state for idempotent producers (XADD IDMP). This state consists of two
  // limits, a list of producers, and two counters. Each producer has a name and a list of (string,
  // entry id) pairs.
  void skip_idempotent_producers() {
    (void)read_length_encoded_id();
    for (std::uint64_t producers_left = input_.read_length();
         producers_left > 0 && input_.is_valid(); --producers_left) {
      input_.skip_string();
      for (std::uint64_t ids_left = input_.read_length(); ids_left > 0 && input_.is_valid();
           --ids_left) {
        input_.skip_string();
        (void)read_length_encoded_id();
      }
    }
    (void)read_length_encoded_id();
  }

  // Reads a 64-bit timestamp and returns it as decimal text. A negative timestamp becomes "0".
  [[nodiscard]] std::string read_timestamp_as_text() {
    return std::to_string(
        std::max<std::int64_t>(0, static_cast<std::int64_t>(input_.read_little_endian(8))));
  }
  void enqueue_stream_item(const StreamItem& item) {
    queued_items_.push_back(serialize_stream_item(item));
    input_.charge_work(RdbInput::kWorkUnitsPerElement * item.size() + queued_items_.back().size());
  }
  [[nodiscard]] StreamEntryId read_length_encoded_id() {
    return {input_.read_length(), input_.read_length()};
  }

  // Reads a stream entry id in its fixed-size, 16-byte encoding.
  [[nodiscard]] StreamEntryId read_raw_entry_id() {
    std::string bytes;
    input_.read_bytes(16, bytes);
    return rdb_stream_detail::parse_raw_entry_id(bytes);
  }

  void report_corruption() { input_.report_corruption("a stream can't be read"); }

  // A stream entry that was delivered to a consumer, but not acknowledged.
  struct PendingEntry {
    std::uint64_t delivered_at_ms;
    std::uint64_t delivery_count;
  };

  RdbInput& input_;
  const std::uint8_t rdb_type_;
  // The number of stream nodes (listpacks of entries) that are still unread.
  std::uint64_t stream_nodes_left_;
  // The stream node (a listpack of entries) that is being read
  std::optional<rdb_stream_detail::StreamNodeCursor> node_cursor_;
  StreamEntryId node_first_entry_id_;
  std::vector<std::string_view> shared_field_names_;  // views into `node_cursor_`
  std::uint64_t entry_count_ = 0;
  StreamEntryId last_entry_id_;
  std::set<std::string> seen_group_names_;
  bool has_read_metadata_ = false;
  bool has_idempotency_state_to_skip_ = rdb_type_ >= kRdbTypeStreamRedis86;  // XADD's IDMP option
  // Whether the consumer group's XNACK list (pending entries without a consumer) is still unread.
  bool has_xnack_list_to_read_ = false;
  std::uint64_t groups_left_ = 0;
  // State of the consumer group and the consumer that are being read
  std::string group_name_;
  std::map<StreamEntryId, PendingEntry> pending_entries_;
  std::uint64_t consumers_left_ = 0;
  std::string consumer_name_;
  std::uint64_t pending_ids_left_ = 0;
  std::deque<std::string> queued_items_;  // serialized StreamItems that next() has yet to return
};

// ---- Writing ------------------------------------------------------------------------------------

// Encodes a Redis stream as an RDB value. The input is a series of StreamItems: the stream's
// entries, metadata and consumer groups. The caller writes the type byte and the key.
class RdbStreamWriter {
 public:
  // Begins a stream of `length` entries. `seen_at_ms` becomes every consumer's last-seen time.
  RdbStreamWriter(RdbStreamType type, std::uint64_t length, std::uint64_t seen_at_ms,
                  std::string& out)
      : rdb_type_(type), stream_length_(length), consumer_seen_at_ms_(seen_at_ms) {
    append_rdb_length((length + kEntriesPerStreamNode - 1) / kEntriesPerStreamNode, out);
  }

  // Adds one serialized StreamItem. Entries are buffered, and appended to `out` whenever a listpack
  // is complete. Returns false if `bytes` is damaged.
  [[nodiscard]] bool add(std::string_view bytes, std::string& out) {
    const std::optional<StreamItem> item = parse_stream_item(bytes);
    if (!item) return false;
    if (item->front() == "XADD") return (*item)[1] == "MAXLEN" || add_entry(*item, out);
    if (item->front() == "XSETID") return add_metadata_item(*item);
    return add_consumer_group_item(*item);
  }

  // Appends the stream's metadata and consumer groups to `out`. Must be called after the last
  // add(). Returns false if the stream is incomplete.
  [[nodiscard]] bool finish(std::string& out) {
    if (!last_id_) return false;
    append_rdb_length(stream_length_, out);
    rdb_stream_detail::append_length_encoded_id(*last_id_, out);
    if (rdb_type_ != kRdbTypeStreamRedis5) {
      rdb_stream_detail::append_length_encoded_id(first_id_, out);
      rdb_stream_detail::append_length_encoded_id(max_deleted_id_, out);
      append_rdb_length(entries_added_, out);
    }
    append_rdb_length(consumer_groups_.size(), out);
    for (const auto& [name, group] : consumer_groups_) write_consumer_group(name, group, out);
    return true;
  }

 private:
  // The maximum number of stream entries in one stream node (a listpack).
  static constexpr std::uint64_t kEntriesPerStreamNode = 100;

  struct PendingEntry {
    std::uint64_t delivered_at_ms = 0;
    std::uint64_t delivery_count = 0;
  };
  struct ConsumerGroup {
    StreamEntryId last_delivered_id;
    std::uint64_t entries_read = 0;  // 2^64 - 1: unknown
    std::map<StreamEntryId, PendingEntry> pending_entries;
    std::map<std::string, std::vector<StreamEntryId>, std::less<>> pending_ids_by_consumer;
  };

  [[nodiscard]] bool add_entry(const StreamItem& item, std::string& out) {
    const std::optional<StreamEntryId> id = parse_entry_id(item[1]);
    if (!id || item.size() % 2 != 0 || entry_count_ == stream_length_ || last_id_) return false;
    if (entry_count_ == 0) first_id_ = *id;
    if (buffered_entry_count_ == 0) node_first_entry_id_ = *id;
    const std::uint64_t field_count = item.size() / 2 - 1;
    buffered_entries_.add_integer(0);  // flags
    buffered_entries_.add_integer(
        static_cast<std::int64_t>(id->time_ms - node_first_entry_id_.time_ms));
    buffered_entries_.add_integer(
        static_cast<std::int64_t>(id->sequence - node_first_entry_id_.sequence));
    buffered_entries_.add_integer(static_cast<std::int64_t>(field_count));
    for (std::size_t i = 2; i < item.size(); ++i) buffered_entries_.add_string(item[i]);
    buffered_entries_.add_integer(static_cast<std::int64_t>(4 + 2 * field_count));
    ++entry_count_;
    if (++buffered_entry_count_ == kEntriesPerStreamNode || entry_count_ == stream_length_)
      write_stream_node(out);
    return true;
  }

  // Appends the buffered entries to `out` as one stream node (a listpack). The listpack's header
  // holds the entry count; its other fields are zero.
  void write_stream_node(std::string& out) {
    ListpackBuilder listpack;
    listpack.add_integer(static_cast<std::int64_t>(buffered_entry_count_));
    for (int i = 0; i < 3; ++i) listpack.add_integer(0);
    listpack.append(std::exchange(buffered_entries_, {}));
    std::string raw_first_id;
    rdb_stream_detail::append_raw_entry_id(node_first_entry_id_, raw_first_id);
    append_rdb_string(raw_first_id, out);
    append_rdb_string(listpack.serialize(), out);
    buffered_entry_count_ = 0;
  }

  [[nodiscard]] bool add_metadata_item(const StreamItem& item) {
    if (item.size() != 6 || entry_count_ != stream_length_) return false;
    last_id_ = parse_entry_id(item[1]);
    const auto entries_added = parse_number<std::uint64_t>(item[3]);
    const auto max_deleted_id = parse_entry_id(item[5]);
    entries_added_ = entries_added.value_or(0);
    max_deleted_id_ = max_deleted_id.value_or(StreamEntryId{});
    return last_id_ && entries_added && max_deleted_id;
  }

  // Adds a consumer group, a consumer or a pending entry. Returns false if `item` is invalid.
  [[nodiscard]] bool add_consumer_group_item(const StreamItem& item) {
    const bool is_pending_entry = item.front() == "XCLAIM";
    if (!is_pending_entry && item[1] == "CREATE") {
      const auto last_delivered_id = parse_entry_id(item[3]);
      if (!last_delivered_id || item.size() != 6) return false;
      const auto entries_read = parse_number<std::uint64_t>(item[5]);
      consumer_groups_[std::string(item[2])] = {
          *last_delivered_id, entries_read.value_or(~std::uint64_t{0}), {}, {}};
      return true;
    }
    const auto group = consumer_groups_.find(item[is_pending_entry ? 1 : 2]);
    if (group == consumer_groups_.end()) return false;
    const std::string consumer(item[is_pending_entry ? 2 : 3]);
    std::vector<StreamEntryId>& pending_ids = group->second.pending_ids_by_consumer[consumer];
    if (!is_pending_entry) return true;
    if (item.size() != 11) return false;
    const auto id = parse_entry_id(item[4]);
    const auto delivered_at_ms = parse_number<std::uint64_t>(item[6]);
    const auto delivery_count = parse_number<std::uint64_t>(item[8]);
    if (!id || !delivered_at_ms || !delivery_count) return false;
    group->second.pending_entries[*id] = {*delivered_at_ms, *delivery_count};
    pending_ids.push_back(*id);
    return true;
  }

  void write_consumer_group(const std::string& name, const ConsumerGroup& group,
                            std::string& out) const {
    append_rdb_string(name, out);
    rdb_stream_detail::append_length_encoded_id(group.last_delivered_id, out);
    if (rdb_type_ != kRdbTypeStreamRedis5) append_rdb_length(group.entries_read, out);
    append_rdb_length(group.pending_entries.size(), out);
    for (const auto& [id, entry] : group.pending_entries) {
      rdb_stream_detail::append_raw_entry_id(id, out);
      append_little_endian(out, entry.delivered_at_ms, 8);
      append_rdb_length(entry.delivery_count, out);
    }
    append_rdb_length(group.pending_ids_by_consumer.size(), out);
    for (const auto& [consumer, pending_ids] : group.pending_ids_by_consumer) {
      append_rdb_string(consumer, out);
      append_little_endian(out, consumer_seen_at_ms_, 8);
      if (rdb_type_ == kRdbTypeStreamRedis72) append_little_endian(out, consumer_seen_at_ms_, 8);
      append_rdb_length(pending_ids.size(), out);
      for (const StreamEntryId& id : pending_ids) rdb_stream_detail::append_raw_entry_id(id, out);
    }
  }

  const RdbStreamType rdb_type_;
  const std::uint64_t stream_length_;
  const std::uint64_t consumer_seen_at_ms_;
  std::uint64_t entry_count_ = 0;  // number of entries added so far
  ListpackBuilder buffered_entries_;
  StreamEntryId node_first_entry_id_;  // id of the first entry in `buffered_entries_`
  std::uint64_t buffered_entry_count_ = 0;
  StreamEntryId first_id_;
  // Set by add_metadata_item().
  std::optional<StreamEntryId> last_id_;
  StreamEntryId max_deleted_id_;
  std::uint64_t entries_added_ = 0;
  std::map<std::string, ConsumerGroup, std::less<>> consumer_groups_;
};

// ---- All types ----------------------------------------------------------------------------------

// One of the ways in which Redis encodes a value type in RDB.
struct RdbEncoding {
  std::uint8_t type_byte;
  RecordType type;
  // The decoder for a compact encoding such as a listpack. Null if each element is a separate
  // string.
  void (*unpack)(ByteCursor& in, std::vector<std::string>& out) = nullptr;
};

// The type bytes of values in an RDB file.
inline constexpr std::uint8_t kRdbTypeZsetTextScores = 3;
inline constexpr std::uint8_t kRdbTypeZsetBinaryScores = 5;
inline constexpr std::uint8_t kRdbTypeQuicklist = 14;
inline constexpr std::uint8_t kRdbTypeQuicklist2 = 18;
inline constexpr std::uint8_t kRdbTypeHashWithFieldTtls = 22;
// Hashes with this RDB type byte or a higher one store field expiry times relative to a base time.
inline constexpr std::uint8_t kFirstRdbTypeWithExpiryBase = 24;
// The highest RDB type byte that means the same in Redis and Valkey.
inline constexpr std::uint8_t kLastRdbTypeSharedWithValkey = 21;
// RDB format versions from this number on belong to Valkey.
inline constexpr std::uint64_t kFirstValkeyRdbVersion = 80;
inline constexpr auto kRdbEncodings = std::to_array<RdbEncoding>({
    {1, RecordType::kList},
    {2, RecordType::kSet},
    {kRdbTypeZsetTextScores, RecordType::kSortedSet},
    {4, RecordType::kHash},
    {kRdbTypeZsetBinaryScores, RecordType::kSortedSet},
    {9, RecordType::kHash, unpack_zipmap},
    {10, RecordType::kList, unpack_ziplist},
    {11, RecordType::kSet, unpack_intset},
    {12, RecordType::kSortedSet, unpack_ziplist},
    {13, RecordType::kHash, unpack_ziplist},
    {kRdbTypeQuicklist, RecordType::kList, unpack_ziplist},
    {kRdbTypeStreamRedis5, RecordType::kStream},
    {16, RecordType::kHash, unpack_listpack},
    {17, RecordType::kSortedSet, unpack_listpack},
    {kRdbTypeQuicklist2, RecordType::kList, unpack_listpack},
    {kRdbTypeStreamRedis7, RecordType::kStream},
    {20, RecordType::kSet, unpack_listpack},
    {kRdbTypeStreamRedis72, RecordType::kStream},
    {kRdbTypeHashWithFieldTtls, RecordType::kExpiringHash},
    {23, RecordType::kExpiringHash, unpack_listpack},
    {24, RecordType::kExpiringHash},
    {25, RecordType::kExpiringHash, unpack_listpack},
    {kRdbTypeStreamRedis86, RecordType::kStream},
    {kRdbTypeStreamRedis88, RecordType::kStream},
});

// Reads the elements of an RDB collection or stream, one at a time.
class RdbElementReader {
 public:
  // Begins to read the next value in `input`. `type_byte` is the value's RDB type, and
  // `rdb_version` is the version of the file format.
  RdbElementReader(RdbInput& input, std::uint8_t type_byte, std::uint64_t rdb_version)
      : input_(input),
        encoding_(find_encoding(type_byte).value_or(RdbEncoding{type_byte, RecordType::kString})),
        is_valkey_format_(rdb_version >= kFirstValkeyRdbVersion) {
    if (encoding_.type == RecordType::kStream) {
      stream_reader_.emplace(input, type_byte);
      return;
    }
    if (type_byte >= kFirstRdbTypeWithExpiryBase) expiry_base_ms_ = input_.read_little_endian(8);
    const bool has_count_prefix = encoding_.unpack == nullptr || type_byte == kRdbTypeQuicklist ||
                                  type_byte == kRdbTypeQuicklist2;
    elements_or_containers_left_ = has_count_prefix ? input_.read_length() : 1;
  }

  // Returns the collection type for an RDB type byte, or nullopt for strings and unknown types.
  [[nodiscard]] static std::optional<RecordType> collection_type_of(std::uint8_t type_byte,
                                                                    std::uint64_t rdb_version) {
    if (rdb_version >= kFirstValkeyRdbVersion && type_byte > kLastRdbTypeSharedWithValkey &&
        type_byte != kRdbTypeHashWithFieldTtls)
      return std::nullopt;
    const std::optional<RdbEncoding> encoding = find_encoding(type_byte);
    return encoding ? std::optional(encoding->type) : std::nullopt;
  }

  [[nodiscard]] RecordType type() const { return encoding_.type; }

  // Reads the next element. The string views in `element` are valid until next() is called again.
  // Returns false at the end of the value or after an error.
  [[nodiscard]] bool next(Element& element) {
    if (stream_reader_) {
      if (!stream_reader_->next(element_name_)) return false;
      element = {element_name_};
      element.is_stream_item = true;
      return true;
    }
    const bool has_field_expiry = type() == RecordType::kExpiringHash;
    const bool is_expiry_before_field =
        has_field_expiry && encoding_.unpack == nullptr && !is_valkey_format_;
    const std::uint64_t expiry_offset_ms =
        is_expiry_before_field && elements_or_containers_left_ > 0 ? input_.read_length() : 0;
    if (!next_string(element_name_)) return false;
    element = {element_name_};
    if (is_hash(type())) {
      if (!next_string(element_value_)) report_corruption();
      element.value = element_value_;
    }
    if (expiry_offset_ms != 0) element.expires_at_ms = expiry_base_ms_ + expiry_offset_ms - 1;
    if (has_field_expiry && !is_expiry_before_field) element.expires_at_ms = read_field_expiry_ms();
    if (type() == RecordType::kSortedSet) element.score = next_score();
    if (std::isnan(element.score)) report_corruption();
    return input_.is_valid();
  }

  // Encodes the next batch of elements into `value`, in the format of Record::value. Returns false
  // after an error, or if this batch is the last one. The last batch may be empty.
  [[nodiscard]] bool encode_next_batch(std::string& value) {
    value.clear();
    append_elements_header(elements_read_, 0, value);
    for (Element element; value.size() < kTargetRecordSizeBytes; ++elements_read_) {
      if (!next(element)) return false;
      append_element(type(), element, value);
    }
    return true;
  }

  // Returns how many elements encode_next_batch() has read so far.
  [[nodiscard]] std::uint64_t elements_read() const { return elements_read_; }

 private:
  [[nodiscard]] static std::optional<RdbEncoding> find_encoding(std::uint8_t type_byte) {
    const auto found = std::ranges::find(kRdbEncodings, type_byte, &RdbEncoding::type_byte);
    return found == kRdbEncodings.end() ? std::nullopt : std::optional(*found);
  }
  // Reads the collection's next string into `out`. Returns false at the end or after an error.
  [[nodiscard]] bool next_string(std::string& out) {
    while (input_.is_valid()) {
      if (next_unpacked_index_ < unpacked_elements_.size()) {
        out = std::move(unpacked_elements_[next_unpacked_index_++]);
        return true;
      }
      if (elements_or_containers_left_ == 0) return false;
      if (encoding_.unpack == nullptr) {
        const bool is_hash_field_name = is_hash(type()) && &out == &element_name_;
        if (!is_hash_field_name)
          --elements_or_containers_left_;  // a field and its value are one element
        input_.read_string(out);
        return input_.is_valid();
      }
      --elements_or_containers_left_;
      unpack_next_container();
    }
    return false;
  }

  [[nodiscard]] std::uint64_t read_field_expiry_ms() {
    if (is_valkey_format_) {
      const auto expires_at_ms = static_cast<std::int64_t>(input_.read_little_endian(8));
      return expires_at_ms == -1
                 ? 0
                 : static_cast<std::uint64_t>(std::max<std::int64_t>(expires_at_ms, 1));
    }
    std::string text;
    const auto expires_at_ms = next_string(text) ? parse_number<std::uint64_t>(text) : std::nullopt;
    if (!expires_at_ms) report_corruption();
    return expires_at_ms.value_or(0);
  }

  [[nodiscard]] double next_score() {
    if (encoding_.type_byte == kRdbTypeZsetBinaryScores)
      return std::bit_cast<double>(input_.read_little_endian(8));
    if (encoding_.type_byte == kRdbTypeZsetTextScores) {
      constexpr std::uint8_t kNanMarker = 253;
      constexpr std::uint8_t kInfinityMarker = 254;
      const std::uint8_t length_or_marker = input_.read_byte();
      if (length_or_marker == kNanMarker) report_corruption();
      if (length_or_marker >= kInfinityMarker) {
        const double infinity = std::numeric_limits<double>::infinity();
        return length_or_marker == kInfinityMarker ? infinity : -infinity;
      }
      element_value_.clear();
      input_.read_bytes(length_or_marker, element_value_);
    } else if (!next_string(element_value_)) {
      report_corruption();
    }
    double score = 0;
    const char* const end = element_value_.data() + element_value_.size();
    const auto [parsed_end, error] = read_double(element_value_, score);
    if (error != std::errc() || parsed_end != end) report_corruption();
    return score;
  }

  // Reads the next packed string, such as a listpack, and puts its elements into
  // `unpacked_elements_`.
  void unpack_next_container() {
    next_unpacked_index_ = 0;
    unpacked_elements_.clear();
    constexpr std::uint64_t kPlainQuicklistNode = 1;
    const bool is_single_element_node =
        encoding_.type_byte == kRdbTypeQuicklist2 && input_.read_length() == kPlainQuicklistNode;
    input_.read_string(element_value_);
    if (is_single_element_node) return unpacked_elements_.push_back(element_value_);
    if (!input_.unpack_elements(encoding_.unpack, element_value_, unpacked_elements_))
      report_corruption();
  }

  void report_corruption() { input_.report_corruption("a value can't be read"); }

  RdbInput& input_;
  const RdbEncoding encoding_;
  const bool is_valkey_format_;
  // The expiry times of hash fields are stored relative to this time.
  std::uint64_t expiry_base_ms_ = 1;
  // Number of items still to be read from `input_`. An item is one element, or a container of
  // elements such as a listpack.
  std::uint64_t elements_or_containers_left_ = 0;
  std::uint64_t elements_read_ = 0;
  // The decoded elements of the current listpack, ziplist, intset or zipmap
  std::vector<std::string> unpacked_elements_;
  std::size_t next_unpacked_index_ = 0;
  std::string element_name_;
  std::string element_value_;
  std::optional<RdbStreamReader> stream_reader_;
};

// Returns the RDB format version of a DUMP payload (add_ons/backup/dumps.hpp), or 0 if the payload is too
// short.
[[nodiscard]] inline std::uint64_t dump_payload_rdb_version(std::string_view payload) {
  return payload.size() < 10 ? 0 : read_little_endian(payload.substr(payload.size() - 10, 2));
}

// Returns `key` quoted, escaped and shortened, for error messages.
[[nodiscard]] inline std::string quoted_key(std::string_view key) {
  constexpr std::size_t kMaxShownBytes = 60;
  std::string text;
  append_quoted_string(text, key.substr(0, kMaxShownBytes));
  return key.size() > kMaxShownBytes ? text.insert(text.size() - 1, "...") : text;
}

// Counts the keys of each unsupported type. An import skips these keys.
class UnsupportedKeyCounts {
 public:
  void add(std::string_view type, std::string_view key) {
    const auto found = skipped_by_type_.find(type);
    if (found == skipped_by_type_.end()) {
      skipped_by_type_.emplace(type, SkippedKeys{1, quoted_key(key)});
    } else {
      ++found->second.count;
    }
  }

  [[nodiscard]] bool empty() const { return skipped_by_type_.empty(); }

  // Returns a summary for users: each type with its number of keys and an example key.
  [[nodiscard]] std::string summary() const {
    std::string text;
    for (const auto& [type, skipped] : skipped_by_type_) {
      if (!text.empty()) text += ", ";
      text += type + " (" + std::to_string(skipped.count) +
              (skipped.count == 1 ? " key" : " keys") + ", such as " + skipped.example_key + ")";
    }
    return text;
  }

 private:
  // The number of skipped keys of one type, and the name of one of them.
  struct SkippedKeys {
    std::uint64_t count = 0;
    std::string example_key;
  };
  std::map<std::string, SkippedKeys, std::less<>> skipped_by_type_;
};

}  // namespace seshat::backup

#endif  // SESHAT_ADD_ONS_BACKUP_RDB_VALUE_HPP
