// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/types/consumer_groups.hpp - ConsumerGroup: the consumers of a stream, and the
// entries that they have not acknowledged.
//
//   ConsumerGroup group(stream, "mailers");       if (!group.exists()) ...
//   group.record_delivery(ids, group.add_or_touch_consumer("ann", now_ms), now_ms);
//   group.acknowledge(ids[0]);
//
// A group is stored as elements of the stream's collection (collections/stream.hpp). Below, keys
// are on the left and values on the right. G is the group's number, and C is the consumer's. In a
// key, each takes 4 bytes.
//
//   01 name             a group: G, last id, entries read + 1 (0: not known)
//   02 G 01 name        a consumer: C, when it was last seen, when it last got an entry
//   02 G 02 C           the name of a consumer
//   02 G 03 id          a pending entry: C, when it was last delivered, how often
//   02 G 04 C id        the same entry, by consumer
//
// The number of pending entries is not stored. It is computed by subtracting the ranks (positions
// in the collection) at the two ends of the entries' key range.
//
// Errors:  after the last call, check Stream::failed().
// Threads: the same rules as for Stream.
#ifndef SESHAT_ADD_ONS_TYPES_CONSUMER_GROUPS_HPP
#define SESHAT_ADD_ONS_TYPES_CONSUMER_GROUPS_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/collections/collection.hpp"
#include "seshat/collections/page.hpp"
#include "seshat/collections/stream.hpp"
#include "seshat/collections/tree.hpp"

namespace seshat::collections {

struct Consumer {
  std::uint32_t number = 0;        // id of the consumer, unique within its stream
  std::uint64_t seen_at_ms = 0;    // when the consumer was last seen, as in XINFO CONSUMERS
  std::uint64_t active_at_ms = 0;  // when the consumer last received an entry; 0: never

  [[nodiscard]] static Consumer decode(std::string_view value) {
    ByteReader in(value);
    return {in.read_varint32(), in.read_varint(), in.at_end() ? 0 : in.read_varint()};
  }
};

// A stream entry that was delivered to a consumer and is not acknowledged yet.
struct PendingEntry {
  // The id (Consumer::number) of the consumer that owns the entry.
  std::uint32_t consumer_number = 0;
  std::uint64_t delivered_at_ms = 0;
  std::uint64_t delivery_count = 0;

  [[nodiscard]] static PendingEntry decode(std::string_view value) {
    ByteReader in(value);
    return {in.read_varint32(), in.read_varint(), in.read_varint()};
  }
  // Returns the pending entry in its storage format.
  [[nodiscard]] std::string encoded() const {
    std::string value;
    append_varint(value, consumer_number);
    append_varint(value, delivered_at_ms);
    append_varint(value, delivery_count);
    return value;
  }
};

// Reads and changes one consumer group of a stream: its consumers and their unacknowledged entries.
class ConsumerGroup {
 public:
  // The entries-read counter of XINFO GROUPS; nullopt if it is not known.
  using EntriesRead = std::optional<std::uint64_t>;

  // Looks up a group by name. The stream must outlive this object.
  ConsumerGroup(Stream& stream, std::string_view name);

  [[nodiscard]] bool exists() const { return group_number_ != 0; }
  [[nodiscard]] const std::string& name() const { return name_; }
  // Returns the group's number, which is part of the keys of its consumers and pending entries.
  [[nodiscard]] std::uint32_t group_number() const { return group_number_; }
  // Extracts the consumer group's number from the key of a consumer or a pending entry.
  [[nodiscard]] static std::uint32_t group_number_from_key(std::string_view key) {
    const std::string_view encoded_group_number =
        key.substr(std::min<std::size_t>(1, key.size()), 4);
    return static_cast<std::uint32_t>(read_big_endian(encoded_group_number));
  }
  [[nodiscard]] const StreamId& last_delivered_id() const { return last_delivered_id_; }
  [[nodiscard]] const EntriesRead& entries_read() const { return entries_read_; }
  // Stores the group's last delivered id and entries-read counter. Creates the group if needed.
  void create_or_update(const StreamId& last_id, const EntriesRead& entries_read);
  // Erases the group with all its consumers and pending entries.
  void erase();

  // ---- Consumers, sorted by name
  [[nodiscard]] std::optional<Consumer> find_consumer(std::string_view name) {
    if (!stream_collection_.find(record_key(kConsumer, name)).found) return std::nullopt;
    return Consumer::decode(stream_collection_.last_found_value());
  }
  // Creates the consumer if needed, records that it was seen at `now_ms`, and returns its number.
  // `active_at_ms` is when the consumer last received an entry; 0 keeps the stored time.
  std::uint32_t add_or_touch_consumer(std::string_view name, std::uint64_t now_ms,
                                      std::uint64_t active_at_ms = 0);
  // Erases a consumer and its pending entries. Returns the number of these entries.
  std::uint64_t erase_consumer(std::string_view name);
  [[nodiscard]] std::uint64_t consumer_count() {
    return stream_.range_with_prefix(key_prefix(kConsumer)).count;
  }
  [[nodiscard]] std::string consumer_name(std::uint32_t consumer_number) {
    if (!stream_collection_.find(key_prefix(kConsumerName, consumer_number)).found) return {};
    return std::string(stream_collection_.last_found_value());
  }
  // Calls visit(name, consumer) for each consumer, until the callback returns false.
  template <class Visit>
  void visit_consumers(Visit visit);

  // ---- Pending entries, of the group or of one consumer
  using ConsumerFilter = std::optional<std::uint32_t>;
  // Returns the pending (delivered but unacknowledged) entry `id`, or nullopt if there is none.
  [[nodiscard]] std::optional<PendingEntry> find_pending_entry(const StreamId& id) {
    if (!stream_collection_.find(pending_entry_key(id)).found) return std::nullopt;
    return PendingEntry::decode(stream_collection_.last_found_value());
  }
  [[nodiscard]] std::uint64_t pending_count(ConsumerFilter consumer_filter = {});
  // Calls visit(id, entry) for the pending entries with ids from `first_id` to `last_id`, until the
  // callback returns false. visit() may read the stream, but must not change it.
  template <class Visit>
  void visit_pending_entries(const StreamId& first_id, const StreamId& last_id,
                             ConsumerFilter consumer_filter, Visit visit,
                             Direction direction = Direction::kForward);

  // Records the entries `ids` as pending for the given consumer, and removes them from any other
  // consumer. The ids must ascend.
  void record_delivery(std::span<const StreamId> ids, std::uint32_t consumer_number,
                       std::uint64_t now_ms);
  // Adds or changes one pending entry. `old_entry` must be the current result of
  // find_pending_entry(id).
  void put_pending_entry(const StreamId& id, const PendingEntry& entry,
                         const std::optional<PendingEntry>& old_entry) {
    stream_collection_.put(pending_entry_key(id), entry.encoded());
    if (old_entry && old_entry->consumer_number == entry.consumer_number) return;
    if (old_entry) stream_collection_.erase(pending_entry_key(id, old_entry->consumer_number));
    stream_collection_.put(pending_entry_key(id, entry.consumer_number), {});
  }
  // Removes an entry from the pending entries. Returns whether it was pending.
  bool acknowledge(const StreamId& id) {
    const std::optional<PendingEntry> entry = find_pending_entry(id);
    if (!entry) return false;
    stream_collection_.erase(pending_entry_key(id));
    stream_collection_.erase(pending_entry_key(id, entry->consumer_number));
    return true;
  }

  // Decodes one stored record of a consumer group, and calls on_consumer(name, consumer) or
  // on_pending(id, entry). Skips the records that serve only as indexes: a consumer's name by
  // number, and pending entries by consumer.
  template <class OnConsumer, class OnPending>
  static void decode_consumer_or_pending(const Element& element, OnConsumer on_consumer,
                                         OnPending on_pending);

 private:
  enum RecordKind : char {
    kConsumer = '\x01',
    kConsumerName = '\x02',
    kPending = '\x03',
    kPendingByConsumer = '\x04'
  };

  // Returns the key prefix of this consumer group's records of type `kind`.
  [[nodiscard]] std::string key_prefix(RecordKind kind) const { return key_prefix(kind, {}); }
  [[nodiscard]] std::string record_key(RecordKind kind, std::string_view key_suffix) const {
    return key_prefix(kind, {}).append(key_suffix);
  }
  [[nodiscard]] std::string pending_entry_key(const StreamId& id,
                                              ConsumerFilter consumer_filter = {}) const {
    std::string key = key_prefix(consumer_filter ? kPendingByConsumer : kPending, consumer_filter);
    Stream::append_id_to_key(key, id);
    return key;
  }
  // Returns the key prefix of this group's records of `kind`, optionally for only one consumer.
  [[nodiscard]] std::string key_prefix(RecordKind kind, ConsumerFilter consumer_filter) const {
    std::string key(1, Stream::kConsumerStateKeyPrefix);
    append_big_endian(key, group_number_, 4);
    key += static_cast<char>(kind);
    if (consumer_filter) append_big_endian(key, *consumer_filter, 4);
    return key;
  }
  // Removes the entries `ids` from the pending lists of their current consumers.
  void unassign_pending_entries(std::span<const StreamId> ids);

  Stream& stream_;
  Collection& stream_collection_;
  std::string name_;
  std::uint32_t group_number_ = 0;
  StreamId last_delivered_id_;
  EntriesRead entries_read_;
};

// Calls visit(name) for each consumer group of a stream, in order of name. Stops early if the
// callback returns false.
template <class Visit>
void visit_consumer_group_names(Stream& stream, Visit visit) {
  const Stream::Range group_range = stream.range_with_prefix({Stream::kConsumerGroupKeyPrefix});
  stream.collection().visit(group_range.first_position, group_range.count, Direction::kForward,
                            [&](const Element& element) { return visit(element.key.substr(1)); });
}
[[nodiscard]] inline std::uint64_t consumer_group_count(Stream& stream) {
  return stream.range_with_prefix({Stream::kConsumerGroupKeyPrefix}).count;
}

// =================================================================================================
// Bodies
// =================================================================================================

inline ConsumerGroup::ConsumerGroup(Stream& stream, std::string_view name)
    : stream_(stream), stream_collection_(stream.collection()), name_(name) {
  if (!stream_collection_.find(Stream::kConsumerGroupKeyPrefix + name_).found) return;
  ByteReader in(stream_collection_.last_found_value());
  group_number_ = in.read_varint32();
  last_delivered_id_ = {in.read_varint(), in.read_varint()};
  const std::uint64_t entries_read_plus_one = in.read_varint();
  if (entries_read_plus_one != 0) entries_read_ = entries_read_plus_one - 1;
}

inline void ConsumerGroup::create_or_update(const StreamId& last_id,
                                            const EntriesRead& entries_read) {
  last_delivered_id_ = last_id;
  entries_read_ = entries_read;
  if (!exists()) group_number_ = stream_.metadata().next_group_or_consumer_number++;
  std::string encoded_group;
  append_varint(encoded_group, group_number_);
  append_varint(encoded_group, last_delivered_id_.time_ms);
  append_varint(encoded_group, last_delivered_id_.sequence);
  append_varint(encoded_group, entries_read_ ? *entries_read_ + 1 : 0);
  stream_collection_.put(Stream::kConsumerGroupKeyPrefix + name_, encoded_group);
}

inline void ConsumerGroup::erase() {
  std::string group_prefix = key_prefix(kConsumer);
  group_prefix.pop_back();
  const Stream::Range range = stream_.range_with_prefix(std::move(group_prefix));
  stream_collection_.erase_range(range.first_position, range.count);
  stream_collection_.erase(Stream::kConsumerGroupKeyPrefix + name_);
  stream_.request_reader_wakeup();  // wakes clients that are blocked in XREADGROUP on this group
  group_number_ = 0;
}

// ---- Consumers ----------------------------------------------------------------------------------

inline std::uint32_t ConsumerGroup::add_or_touch_consumer(std::string_view name,
                                                          std::uint64_t now_ms,
                                                          std::uint64_t active_at_ms) {
  const std::optional<Consumer> existing_consumer = find_consumer(name);
  if (existing_consumer && active_at_ms == 0) active_at_ms = existing_consumer->active_at_ms;
  if (existing_consumer && existing_consumer->seen_at_ms == now_ms &&
      existing_consumer->active_at_ms == active_at_ms)
    return existing_consumer->number;
  const std::uint32_t consumer_number = existing_consumer
                                            ? existing_consumer->number
                                            : stream_.metadata().next_group_or_consumer_number++;
  std::string encoded_consumer;
  append_varint(encoded_consumer, consumer_number);
  append_varint(encoded_consumer, now_ms);
  append_varint(encoded_consumer, active_at_ms);
  stream_collection_.put(record_key(kConsumer, name), encoded_consumer);
  if (!existing_consumer) stream_collection_.put(key_prefix(kConsumerName, consumer_number), name);
  return consumer_number;
}

inline std::uint64_t ConsumerGroup::erase_consumer(std::string_view name) {
  const std::optional<Consumer> existing_consumer = find_consumer(name);
  if (!existing_consumer) return 0;
  const Stream::Range consumer_pending_range =
      stream_.range_with_prefix(key_prefix(kPendingByConsumer, existing_consumer->number));
  std::vector<std::string> pending_keys;
  stream_collection_.visit(
      consumer_pending_range.first_position, consumer_pending_range.count, Direction::kForward,
      [&](const Element& element) {
        const std::size_t id_offset =
            element.key.size() - std::min(element.key.size(), Stream::kEncodedIdBytes);
        pending_keys.push_back(record_key(kPending, element.key.substr(id_offset)));
        return true;
      });
  stream_collection_.erase_range(consumer_pending_range.first_position,
                                 consumer_pending_range.count);
  stream_collection_.erase_many(
      std::vector<std::string_view>(pending_keys.begin(), pending_keys.end()));
  stream_collection_.erase(key_prefix(kConsumerName, existing_consumer->number));
  stream_collection_.erase(record_key(kConsumer, name));
  return consumer_pending_range.count;
}

template <class Visit>
void ConsumerGroup::visit_consumers(Visit visit) {
  const std::string prefix = key_prefix(kConsumer);
  const Stream::Range range = stream_.range_with_prefix(prefix);
  stream_collection_.visit(
      range.first_position, range.count, Direction::kForward, [&](const Element& element) {
        return visit(element.key.substr(prefix.size()), Consumer::decode(element.value));
      });
}

// ---- Elements -----------------------------------------------------------------------------------

template <class OnConsumer, class OnPending>
void ConsumerGroup::decode_consumer_or_pending(const Element& element, OnConsumer on_consumer,
                                               OnPending on_pending) {
  constexpr std::size_t kRecordKindOffset = 5;
  if (element.key.size() <= kRecordKindOffset) return;
  const std::string_view key_suffix = element.key.substr(kRecordKindOffset + 1);
  if (element.key[kRecordKindOffset] == kConsumer)
    on_consumer(key_suffix, Consumer::decode(element.value));
  if (element.key[kRecordKindOffset] != kPending) return;
  on_pending(Stream::decode_id(key_suffix), PendingEntry::decode(element.value));
}

// ---- Pending entries ----------------------------------------------------------------------------

inline std::uint64_t ConsumerGroup::pending_count(ConsumerFilter consumer_filter) {
  return stream_
      .range_with_prefix(
          key_prefix(consumer_filter ? kPendingByConsumer : kPending, consumer_filter))
      .count;
}

template <class Visit>
void ConsumerGroup::visit_pending_entries(const StreamId& first_id, const StreamId& last_id,
                                          ConsumerFilter consumer_filter, Visit visit,
                                          Direction direction) {
  if (first_id > last_id) return;
  const std::uint64_t first_rank =
      stream_collection_.find(pending_entry_key(first_id, consumer_filter)).rank;
  const Tree::SearchResult last_id_search =
      stream_collection_.find(pending_entry_key(last_id, consumer_filter));
  const std::uint64_t end_rank = last_id_search.rank + (last_id_search.found ? 1 : 0);
  stream_collection_.visit(first_rank, end_rank - std::min(first_rank, end_rank), direction,
                           [&](const Element& element) {
                             const std::size_t id_offset =
                                 element.key.size() -
                                 std::min(element.key.size(), Stream::kEncodedIdBytes);
                             const StreamId id = Stream::decode_id(element.key.substr(id_offset));
                             if (!consumer_filter)
                               return visit(id, PendingEntry::decode(element.value));
                             const std::optional<PendingEntry> entry = find_pending_entry(id);
                             return entry && visit(id, *entry);
                           });
}

inline void ConsumerGroup::record_delivery(std::span<const StreamId> ids,
                                           std::uint32_t consumer_number, std::uint64_t now_ms) {
  if (ids.empty()) return;
  // Some ids may already be pending if XGROUP SETID has moved the group backwards.
  unassign_pending_entries(ids);
  const std::string value = PendingEntry{consumer_number, now_ms, 1}.encoded();
  std::vector<std::string> keys;
  keys.reserve(2 * ids.size());
  std::vector<Element> elements;
  elements.reserve(ids.size());
  for (const StreamId& id : ids)
    elements.push_back({keys.emplace_back(pending_entry_key(id)), value});
  stream_collection_.put_many(elements);
  elements.clear();
  for (const StreamId& id : ids)
    elements.push_back({keys.emplace_back(pending_entry_key(id, consumer_number)), {}});
  stream_collection_.put_many(elements);
}

inline void ConsumerGroup::unassign_pending_entries(std::span<const StreamId> ids) {
  std::vector<std::string> keys_to_erase;
  const auto collect_key = [&](const StreamId& id, const PendingEntry& entry) {
    if (std::ranges::binary_search(ids, id))
      keys_to_erase.push_back(pending_entry_key(id, entry.consumer_number));
    return true;
  };
  if (ids.size() > 1) {
    visit_pending_entries(ids.front(), ids.back(), {}, collect_key);
  } else if (const auto entry = find_pending_entry(ids.front())) {
    collect_key(ids.front(), *entry);
  }
  for (const std::string& key : keys_to_erase) stream_collection_.erase(key);
}

}  // namespace seshat::collections

#endif  // SESHAT_ADD_ONS_TYPES_CONSUMER_GROUPS_HPP
