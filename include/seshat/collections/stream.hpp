// SPDX-License-Identifier: Apache-2.0
// seshat/collections/stream.hpp - Stream: entries in the order of their ids.
//
//   stream.append({1700000000000, 0}, fields)   stream.visit(stream.between(first, last), ...)
//
// Entries and consumer groups share one collection. The first byte of a key says what an element
// is; numbers in keys are big-endian, and numbers in values are varints:
//
//   01 ...  02 ...           consumer groups: see collections/consumer_groups.hpp
//   03 time(8) sequence(8)   an entry: the number of its fields and values, then the size and the
//                            bytes of each
//
// Entries come last, so that an append only touches the end of the tree, and leaves full pages
// behind. What every command needs is stored in the row of the key (Collection::head()): the last
// id, the highest id that was deleted, how many entries were ever added, how many there are, and
// the next number for a group or a consumer.
//
// Errors:  after the last call, check failed(); see collections/page_rows.hpp.
// Threads: as PageRows.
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
inline constexpr StreamId kLastStreamId{std::numeric_limits<std::uint64_t>::max(),
                                        std::numeric_limits<std::uint64_t>::max()};

// next() and previous() return the id directly after or before `id`, or nullopt if there is none.
[[nodiscard]] inline std::optional<StreamId> next(const StreamId& id) {
  if (id == kLastStreamId) return std::nullopt;
  if (id.sequence == kLastStreamId.sequence) return StreamId{id.time_ms + 1, 0};
  return StreamId{id.time_ms, id.sequence + 1};
}
[[nodiscard]] inline std::optional<StreamId> previous(const StreamId& id) {
  if (id == StreamId{}) return std::nullopt;
  if (id.sequence == 0) return StreamId{id.time_ms - 1, kLastStreamId.sequence};
  return StreamId{id.time_ms, id.sequence - 1};
}
[[nodiscard]] inline std::string text_of(const StreamId& id) {
  return std::to_string(id.time_ms) + "-" + std::to_string(id.sequence);
}

// A reader for the fields and values of a stream entry, which alternate.
class Fields {
 public:
  explicit Fields(std::string_view value)
      : reader_(value), count_(std::min<std::uint64_t>(reader_.number(), value.size())) {}
  [[nodiscard]] std::size_t count() const { return static_cast<std::size_t>(count_); }
  // Returns the next field or value as a view into the encoded entry, or an empty view at the end.
  [[nodiscard]] std::string_view next() { return reader_.bytes(reader_.number()); }
  // Encodes the fields and values of a stream entry: their count, then each with its length.
  [[nodiscard]] static std::string write(std::span<const std::string_view> fields);

 private:
  ByteReader reader_;
  std::uint64_t count_;
};

class Stream {
 public:
  // Approximate trimming (~) removes entries in blocks of this size. Redis removes whole nodes of
  // its tree, which have 100 entries by default.
  static constexpr std::uint64_t kTrimBlockEntries = 100;

  // The metadata of a stream, which is stored in the row of its Redis key.
  struct Head {
    StreamId last_id = {};     // the highest id ever added, unless XSETID has changed it
    StreamId deleted_id = {};  // the highest id that XDEL has removed
    std::uint64_t added = 0;   // number of entries ever added
    std::uint64_t length = 0;
    std::uint32_t next_number = 1;  // id for the next consumer group or consumer that is created

    friend bool operator==(const Head&, const Head&) = default;
  };

  Stream(const OrderedMap& map, std::string_view data) : elements_(map, data, Order::kKey) {
    read_head();
  }
  Stream(Batch& batch, std::string_view data, Collection::NewId new_id)
      : elements_(batch, data, Order::kKey, std::move(new_id)) {
    read_head();
  }

  [[nodiscard]] Collection& collection() { return elements_; }
  [[nodiscard]] bool failed() const { return elements_.failed(); }
  // Returns the stream's metadata, such as its length and last id.
  [[nodiscard]] Head& head() { return head_; }
  // Returns whether the stream has changed in a way that should wake blocked readers.
  [[nodiscard]] bool is_dirty() const { return is_dirty_; }
  void set_dirty() { is_dirty_ = true; }
  // Returns the encoded stream, to be stored as the value of its Redis key. Unlike other
  // collections, a stream is stored even if it is empty.
  [[nodiscard]] std::string encoded();

  // ---- Entries
  [[nodiscard]] std::uint64_t length() const { return head_.length; }
  // first_id() returns the id of the first entry, and last_entry_id() returns the id of the last.
  // Both return 0-0 if the stream is empty.
  [[nodiscard]] StreamId first_id() { return id_at(0); }
  [[nodiscard]] StreamId last_entry_id() { return id_at(head_.length - 1); }
  // Returns the position of the first entry with this id or a higher one. The common cases, reading
  // from the beginning and reading only new entries, need no search.
  [[nodiscard]] std::uint64_t position_of(const StreamId& id) {
    if (id == StreamId{} || head_.length == 0) return 0;
    if (id > head_.last_id) return head_.length;
    const std::uint64_t rank = elements_.find(key_of(id)).rank;
    return rank - std::min(rank, group_element_count());
  }
  [[nodiscard]] bool contains(const StreamId& id) { return elements_.find(key_of(id)).found; }
  // Returns an entry's encoded fields (see Fields), or nullopt if there is no such entry. The next
  // operation on this stream invalidates the returned view.
  [[nodiscard]] std::optional<std::string_view> fields_of(const StreamId& id) {
    if (!contains(id)) return std::nullopt;
    return elements_.value();
  }

  // A range of consecutive elements, given by position.
  struct Range {
    std::uint64_t first = 0;  // position of the first element
    std::uint64_t count = 0;
  };
  // Returns the range of entries with ids from `first` to `last`, inclusive.
  [[nodiscard]] Range between(const StreamId& first, const StreamId& last) {
    if (first > last) return {};
    const std::uint64_t from = position_of(first);
    const std::optional<StreamId> after_last = next(last);
    const std::uint64_t to = after_last ? position_of(*after_last) : head_.length;
    return {from, to - std::min(from, to)};
  }
  // Calls visit(id, fields) for each entry in `range`, until it returns false.
  template <class Visit>
  bool visit(const Range& range, Direction direction, Visit visit) {
    return elements_.visit(group_element_count() + range.first, range.count, direction,
                           [&](const Element& element) {
                             if (!element.key.starts_with(kEntryKeyPrefix)) return false;
                             return visit(read_id(element.key.substr(1)), element.value);
                           });
  }

  // Appends an entry. Its id must be higher than the stream's last id.
  void append(const StreamId& id, std::span<const std::string_view> fields) {
    elements_.insert_at(elements_.size(), key_of(id), Fields::write(fields));
    head_.last_id = id;
    ++head_.added;
    ++head_.length;
    is_dirty_ = true;
  }
  bool erase(const StreamId& id) {
    if (!elements_.erase(key_of(id))) return false;
    --head_.length;
    head_.deleted_id = std::max(head_.deleted_id, id);
    return true;
  }
  void erase_first(std::uint64_t count) {
    count = std::min(count, head_.length);
    if (count == 0) return;
    elements_.erase_range(group_element_count(), count);
    head_.length -= count;
  }

  // ---- How far a reader has come
  // Returns whether XDEL has left a gap at or after `id`. Gaps before the first entry do not count.
  // With a gap, a consumer group's lag can't be computed from its entries-read counter.
  [[nodiscard]] bool has_gap_from(const StreamId& id) {
    return head_.length > 0 && head_.deleted_id != StreamId{} && id <= head_.deleted_id &&
           first_id() <= head_.deleted_id;
  }
  // Returns how many entries were ever added with this id or a lower one, or nullopt if unknown.
  [[nodiscard]] std::optional<std::uint64_t> entries_added_up_to(const StreamId& id);

  // Calls visit(element) for the stored records of all consumer groups (groups, consumers, pending
  // entries), from position `first` on, until visit() returns false.
  template <class Visit>
  bool visit_group_elements(std::uint64_t first, Visit visit) {
    return elements_.visit(first, group_element_count() - std::min(first, group_element_count()),
                           Direction::kForward, visit);
  }

  // ---- For ConsumerGroup
  // Returns the range of all elements whose keys begin with `prefix`.
  [[nodiscard]] Range range_with_prefix(std::string prefix) {
    const std::uint64_t first = elements_.find(prefix).rank;
    while (prefix.back() == '\xff') prefix.pop_back();
    ++prefix.back();  // `prefix` is now greater than every matching key
    const std::uint64_t end = elements_.find(prefix).rank;
    return {first, end - std::min(first, end)};
  }
  static constexpr char kGroupKeyPrefix = '\x01';
  // The first key byte of a consumer group's consumers and pending entries.
  static constexpr char kGroupElementKeyPrefix = '\x02';
  static constexpr char kEntryKeyPrefix = '\x03';
  static constexpr std::size_t kIdBytes = 16;
  static void append_id(std::string& key, const StreamId& id) {
    append_big_endian(key, id.time_ms, 8);
    append_big_endian(key, id.sequence, 8);
  }
  [[nodiscard]] static StreamId read_id(std::string_view bytes) {
    if (bytes.size() < kIdBytes) return {};
    return {read_big_endian(bytes.substr(0, 8)), read_big_endian(bytes.substr(8, 8))};
  }

 private:
  // Decodes the stream's metadata, such as its last id and its length, into `head_`.
  void read_head();
  [[nodiscard]] StreamId id_at(std::uint64_t position);
  // Returns how many elements of the collection hold consumer group data. These elements sort
  // before the stream's entries.
  [[nodiscard]] std::uint64_t group_element_count() const {
    return elements_.size() - std::min(elements_.size(), head_.length);
  }
  // Returns the key under which the entry `id` is stored. The result points into `key_buffer_`.
  [[nodiscard]] std::string_view key_of(const StreamId& id) {
    key_buffer_.assign(1, kEntryKeyPrefix);
    append_id(key_buffer_, id);
    return key_buffer_;
  }

  Collection elements_;
  Head head_;
  bool is_dirty_ = false;
  std::string key_buffer_;  // buffer for key_of()
};

// =================================================================================================
// Bodies
// =================================================================================================

inline std::string Fields::write(std::span<const std::string_view> fields) {
  std::size_t size = varint_bytes(fields.size());
  for (const std::string_view field : fields) size += varint_bytes(field.size()) + field.size();
  std::string value;
  value.reserve(size);
  append_varint(value, fields.size());
  for (const std::string_view field : fields) {
    append_varint(value, field.size());
    value += field;
  }
  return value;
}

// ---- The head -----------------------------------------------------------------------------------

inline void Stream::read_head() {
  if (elements_.head().empty()) return;
  ByteReader in(elements_.head());
  head_.last_id = {in.number(), in.number()};
  head_.deleted_id = {in.number(), in.number()};
  head_.added = in.number();
  head_.length = in.number();
  head_.next_number = in.number32();
}

inline std::string Stream::encoded() {
  std::string head;
  for (const std::uint64_t number :
       {head_.last_id.time_ms, head_.last_id.sequence, head_.deleted_id.time_ms,
        head_.deleted_id.sequence, head_.added, head_.length, std::uint64_t{head_.next_number}}) {
    append_varint(head, number);
  }
  elements_.set_head(std::move(head));
  return elements_.encoded();
}

// ---- Entries ------------------------------------------------------------------------------------

// Returns the id of the entry at `position`, or 0-0 if `position` is out of range.
inline StreamId Stream::id_at(std::uint64_t position) {
  StreamId found;
  if (position >= head_.length) return found;
  visit({position, 1}, Direction::kForward, [&](const StreamId& id, std::string_view) {
    found = id;
    return false;
  });
  return found;
}

// Returns how many entries were ever added up to `id`, or nullopt if that is unknown. The results
// match those of Redis. Redis stores the stream's first id, whereas this function looks it up.
inline std::optional<std::uint64_t> Stream::entries_added_up_to(const StreamId& id) {
  if (head_.added == 0) return 0;
  if (head_.length == 0 && id <= head_.last_id) return head_.added;
  if (id >= head_.last_id) return id == head_.last_id ? std::optional(head_.added) : std::nullopt;
  const StreamId first = first_id();
  const bool has_gap = head_.deleted_id != StreamId{} && head_.deleted_id >= first;
  if (has_gap || id > first) return std::nullopt;
  return head_.added - head_.length + (id == first ? 1 : 0);
}

}  // namespace seshat::collections

#endif  // SESHAT_COLLECTIONS_STREAM_HPP
