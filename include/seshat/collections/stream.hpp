// SPDX-License-Identifier: Apache-2.0
// seshat/collections/stream.hpp - Stream: entries in the order of their ids.
//
//   stream.append({1700000000000, 0}, fields);
//   stream.visit(stream.range_between(first, last), ...);
//
// Entries and consumer groups share one collection. The first byte of a key says what an element
// is; numbers in keys are big-endian, and numbers in values are varints:
//
//   01 ...  02 ...           consumer groups: see add_ons/types/consumer_groups.hpp
//   03 time(8) sequence(8)   an entry: the number of its fields and values, then the size and the
//                            bytes of each
//
// Entries sort last, so an append touches only the end of the tree, and earlier pages stay full.
// The values that every command needs, such as the length and the last id, are stored in the row of
// the Redis key (Stream::Metadata).
//
// Errors:  after the last call, check failed(); see collections/page_rows.hpp.
// Threads: the same rules as for PageRows.
#ifndef SESHAT_COLLECTIONS_STREAM_HPP
#define SESHAT_COLLECTIONS_STREAM_HPP

#include <algorithm>
#include <compare>
#include <cstddef>
#include <cstdint>
#include <limits>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/base/ordered_map.hpp"
#include "seshat/collections/collection.hpp"
#include "seshat/collections/page.hpp"
#include "seshat/collections/tree.hpp"

namespace seshat::collections {

// The id of a stream entry. Clients write it as 1700000000000-0.
struct StreamId {
  std::uint64_t time_ms = 0;
  std::uint64_t sequence = 0;

  friend auto operator<=>(const StreamId&, const StreamId&) = default;
};
inline constexpr StreamId kMaxStreamId{std::numeric_limits<std::uint64_t>::max(),
                                       std::numeric_limits<std::uint64_t>::max()};

// These two functions return the id directly after or before `id`, or nullopt if there is none.
[[nodiscard]] inline std::optional<StreamId> next_stream_id(const StreamId& id) {
  if (id == kMaxStreamId) return std::nullopt;
  if (id.sequence == kMaxStreamId.sequence) return StreamId{id.time_ms + 1, 0};
  return StreamId{id.time_ms, id.sequence + 1};
}
[[nodiscard]] inline std::optional<StreamId> previous_stream_id(const StreamId& id) {
  if (id == StreamId{}) return std::nullopt;
  if (id.sequence == 0) return StreamId{id.time_ms - 1, kMaxStreamId.sequence};
  return StreamId{id.time_ms, id.sequence - 1};
}
[[nodiscard]] inline std::string format_stream_id(const StreamId& id) {
  return std::to_string(id.time_ms) + "-" + std::to_string(id.sequence);
}

// Reads the contents of a stream entry in order: field, value, field, value, and so on.
class StreamEntryFields {
 public:
  explicit StreamEntryFields(std::string_view encoded_fields)
      : reader_(encoded_fields),
        field_and_value_count_(
            std::min<std::uint64_t>(reader_.read_varint(), encoded_fields.size())) {}
  [[nodiscard]] std::size_t field_and_value_count() const {
    return static_cast<std::size_t>(field_and_value_count_);
  }
  // Returns the next field or value as a view into the encoded entry, or an empty view at the end.
  [[nodiscard]] std::string_view next() { return reader_.read_bytes(reader_.read_varint()); }
  // Encodes the fields and values of a stream entry: their count, then each with its length.
  [[nodiscard]] static std::string encode(std::span<const std::string_view> fields);

 private:
  ByteReader reader_;
  std::uint64_t field_and_value_count_;
};

class Stream {
 public:
  // Approximate trimming (~) removes entries in blocks of this size. Redis does the same with its
  // default stream-node-max-entries.
  static constexpr std::uint64_t kEntriesPerTrimBlock = 100;

  // The metadata of a stream, which is stored in the row of its Redis key.
  struct Metadata {
    StreamId last_id = {};            // the highest id ever added, unless XSETID has changed it
    StreamId max_deleted_id = {};     // the highest id that XDEL has removed
    std::uint64_t entries_added = 0;  // number of entries ever added
    std::uint64_t length = 0;
    std::uint32_t next_group_or_consumer_number = 1;

    friend bool operator==(const Metadata&, const Metadata&) = default;
  };

  Stream(const OrderedMap& map, std::string_view encoded_stream)
      : elements_(map, encoded_stream, ElementOrder::kKey) {
    decode_metadata();
  }
  Stream(Batch& batch, std::string_view encoded_stream, Collection::IdAllocator allocate_id)
      : elements_(batch, encoded_stream, ElementOrder::kKey, std::move(allocate_id)) {
    decode_metadata();
  }

  [[nodiscard]] Collection& collection() { return elements_; }
  [[nodiscard]] bool failed() const { return elements_.failed(); }
  [[nodiscard]] Metadata& metadata() { return metadata_; }
  // Returns whether the stream has changed in a way that should wake blocked readers.
  [[nodiscard]] bool should_wake_readers() const { return should_wake_readers_; }
  void request_reader_wakeup() { should_wake_readers_ = true; }
  // Returns the encoded stream, to be stored as the value of its Redis key. Unlike other
  // collections, a stream is stored even if it is empty.
  [[nodiscard]] std::string encoded();

  // ---- Entries
  [[nodiscard]] std::uint64_t length() const { return metadata_.length; }
  // Both functions return 0-0 if the stream is empty.
  [[nodiscard]] StreamId first_entry_id() { return entry_id_at(0); }
  [[nodiscard]] StreamId last_entry_id() { return entry_id_at(metadata_.length - 1); }
  // Returns the position of the first entry with this id or a higher one. Needs no search in the
  // two common cases: `id` is 0-0, or is above the last id.
  [[nodiscard]] std::uint64_t lower_bound_position(const StreamId& id) {
    if (id == StreamId{} || metadata_.length == 0) return 0;
    if (id > metadata_.last_id) return metadata_.length;
    const std::uint64_t rank = elements_.find(entry_key(id)).rank;
    return rank - std::min(rank, consumer_group_record_count());
  }
  [[nodiscard]] bool contains(const StreamId& id) { return elements_.find(entry_key(id)).found; }
  // Returns an entry's encoded fields (see StreamEntryFields), or nullopt if there is no such
  // entry. The next operation on this stream invalidates the returned view.
  [[nodiscard]] std::optional<std::string_view> find_encoded_fields(const StreamId& id) {
    if (!contains(id)) return std::nullopt;
    return elements_.last_found_value();
  }

  // A range of consecutive elements, given by position.
  struct Range {
    std::uint64_t first_position = 0;  // position of the first element
    std::uint64_t count = 0;
  };
  // Returns the range of entries with ids from `first_id` to `last_id`, inclusive.
  [[nodiscard]] Range range_between(const StreamId& first_id, const StreamId& last_id) {
    if (first_id > last_id) return {};
    const std::uint64_t first_position = lower_bound_position(first_id);
    const std::optional<StreamId> id_after_last = next_stream_id(last_id);
    const std::uint64_t end_position =
        id_after_last ? lower_bound_position(*id_after_last) : metadata_.length;
    return {first_position, end_position - std::min(first_position, end_position)};
  }
  // Calls visit(id, fields) for each entry in `range`, until the callback returns false.
  template <class Visit>
  bool visit(const Range& range, Direction direction, Visit visit) {
    return elements_.visit(consumer_group_record_count() + range.first_position, range.count,
                           direction, [&](const Element& element) {
                             if (!element.key.starts_with(kEntryKeyPrefix)) return false;
                             return visit(decode_id(element.key.substr(1)), element.value);
                           });
  }

  // Appends an entry. Its id must be higher than the stream's last id.
  void append(const StreamId& id, std::span<const std::string_view> fields) {
    elements_.insert_at(elements_.size(), entry_key(id), StreamEntryFields::encode(fields));
    metadata_.last_id = id;
    ++metadata_.entries_added;
    ++metadata_.length;
    should_wake_readers_ = true;
  }
  bool erase(const StreamId& id) {
    if (!elements_.erase(entry_key(id))) return false;
    --metadata_.length;
    metadata_.max_deleted_id = std::max(metadata_.max_deleted_id, id);
    return true;
  }
  void erase_oldest(std::uint64_t count) {
    count = std::min(count, metadata_.length);
    if (count == 0) return;
    elements_.erase_range(consumer_group_record_count(), count);
    metadata_.length -= count;
  }

  // ---- The lag of consumer groups
  // Returns whether XDEL has left a gap at or after `id`. Gaps before the first entry do not count.
  // With a gap, a consumer group's lag can't be computed from its entries-read counter.
  [[nodiscard]] bool has_deletions_at_or_after(const StreamId& id) {
    return metadata_.length > 0 && metadata_.max_deleted_id != StreamId{} &&
           id <= metadata_.max_deleted_id && first_entry_id() <= metadata_.max_deleted_id;
  }
  // Returns how many entries were ever added with this id or a lower one, or nullopt if unknown.
  [[nodiscard]] std::optional<std::uint64_t> entries_added_up_to(const StreamId& id);

  // Calls visit(element) for the stored records of consumer groups, consumers and pending entries.
  // Starts at position `first_position`, and stops when the callback returns false.
  template <class Visit>
  bool visit_consumer_group_records(std::uint64_t first_position, Visit visit) {
    return elements_.visit(
        first_position,
        consumer_group_record_count() - std::min(first_position, consumer_group_record_count()),
        Direction::kForward, visit);
  }

  // ---- For ConsumerGroup
  // Returns the range of all elements whose keys begin with `prefix`.
  [[nodiscard]] Range range_with_prefix(std::string prefix) {
    const std::uint64_t first_rank = elements_.find(prefix).rank;
    while (prefix.back() == '\xff') prefix.pop_back();
    ++prefix.back();  // `prefix` is now greater than every matching key
    const std::uint64_t end_rank = elements_.find(prefix).rank;
    return {first_rank, end_rank - std::min(first_rank, end_rank)};
  }
  static constexpr char kConsumerGroupKeyPrefix = '\x01';
  // The keys of consumers and pending entries begin with this byte.
  static constexpr char kConsumerStateKeyPrefix = '\x02';
  static constexpr char kEntryKeyPrefix = '\x03';
  static constexpr std::size_t kEncodedIdBytes = 16;
  static void append_id_to_key(std::string& key, const StreamId& id) {
    append_big_endian(key, id.time_ms, 8);
    append_big_endian(key, id.sequence, 8);
  }
  [[nodiscard]] static StreamId decode_id(std::string_view bytes) {
    if (bytes.size() < kEncodedIdBytes) return {};
    return {read_big_endian(bytes.substr(0, 8)), read_big_endian(bytes.substr(8, 8))};
  }

 private:
  void decode_metadata();
  [[nodiscard]] StreamId entry_id_at(std::uint64_t position);
  // Returns how many elements of the collection hold consumer group data. These elements sort
  // before the stream's entries.
  [[nodiscard]] std::uint64_t consumer_group_record_count() const {
    return elements_.size() - std::min(elements_.size(), metadata_.length);
  }
  // Returns the key under which the entry `id` is stored. The result points into `key_buffer_`.
  [[nodiscard]] std::string_view entry_key(const StreamId& id) {
    key_buffer_.assign(1, kEntryKeyPrefix);
    append_id_to_key(key_buffer_, id);
    return key_buffer_;
  }

  Collection elements_;
  Metadata metadata_;
  bool should_wake_readers_ = false;
  std::string key_buffer_;  // buffer for entry_key()
};

// =================================================================================================
// Bodies
// =================================================================================================

inline std::string StreamEntryFields::encode(std::span<const std::string_view> fields) {
  std::size_t size = varint_size_bytes(fields.size());
  for (const std::string_view field : fields)
    size += varint_size_bytes(field.size()) + field.size();
  std::string encoded_fields;
  encoded_fields.reserve(size);
  append_varint(encoded_fields, fields.size());
  for (const std::string_view field : fields) {
    append_varint(encoded_fields, field.size());
    encoded_fields += field;
  }
  return encoded_fields;
}

// ---- Metadata -----------------------------------------------------------------------------------

inline void Stream::decode_metadata() {
  if (elements_.metadata().empty()) return;
  ByteReader in(elements_.metadata());
  metadata_.last_id = {in.read_varint(), in.read_varint()};
  metadata_.max_deleted_id = {in.read_varint(), in.read_varint()};
  metadata_.entries_added = in.read_varint();
  metadata_.length = in.read_varint();
  metadata_.next_group_or_consumer_number = in.read_varint32();
}

inline std::string Stream::encoded() {
  std::string encoded_metadata;
  for (const std::uint64_t number :
       {metadata_.last_id.time_ms, metadata_.last_id.sequence, metadata_.max_deleted_id.time_ms,
        metadata_.max_deleted_id.sequence, metadata_.entries_added, metadata_.length,
        std::uint64_t{metadata_.next_group_or_consumer_number}}) {
    append_varint(encoded_metadata, number);
  }
  elements_.set_metadata(std::move(encoded_metadata));
  return elements_.encoded();
}

// ---- Entries ------------------------------------------------------------------------------------

// Returns the id of the entry at `position`, or 0-0 if `position` is out of range.
inline StreamId Stream::entry_id_at(std::uint64_t position) {
  StreamId found_id;
  if (position >= metadata_.length) return found_id;
  visit({position, 1}, Direction::kForward, [&](const StreamId& id, std::string_view) {
    found_id = id;
    return false;
  });
  return found_id;
}

// Returns how many entries were ever added up to `id`, or nullopt if that is unknown. The results
// match those of Redis.
inline std::optional<std::uint64_t> Stream::entries_added_up_to(const StreamId& id) {
  if (metadata_.entries_added == 0) return 0;
  if (metadata_.length == 0 && id <= metadata_.last_id) return metadata_.entries_added;
  if (id >= metadata_.last_id)
    return id == metadata_.last_id ? std::optional(metadata_.entries_added) : std::nullopt;
  const StreamId first_id = first_entry_id();
  const bool has_gap =
      metadata_.max_deleted_id != StreamId{} && metadata_.max_deleted_id >= first_id;
  if (has_gap || id > first_id) return std::nullopt;
  return metadata_.entries_added - metadata_.length + (id == first_id ? 1 : 0);
}

}  // namespace seshat::collections

#endif  // SESHAT_COLLECTIONS_STREAM_HPP
