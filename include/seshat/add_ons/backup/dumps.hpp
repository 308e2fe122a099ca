// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/backup/dumps.hpp - DUMP and RESTORE, which serialize a value in the format of Redis.
//
//   a payload   1 byte: the type       } encoded as in RDB files:
//               the value              } backup/rdb_codec.hpp, backup/rdb_value.hpp
//               2 bytes: the version of the RDB format
//               8 bytes: a CRC-64 of everything before it
//
// RESTORE accepts any RDB version, as long as the value's type is known. The whole payload is
// validated before the key is changed.
//
// Threads: DUMP may run on any thread that may use `call.rows`; RESTORE runs where log entries are
//          applied.
#ifndef SESHAT_ADD_ONS_BACKUP_DUMPS_HPP
#define SESHAT_ADD_ONS_BACKUP_DUMPS_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/add_ons/backup/rdb_codec.hpp"
#include "seshat/add_ons/backup/rdb_value.hpp"
#include "seshat/add_ons/backup/record.hpp"
#include "seshat/add_ons/types/consumer_groups.hpp"
#include "seshat/add_ons/types/stream_feed.hpp"
#include "seshat/base/bytes.hpp"
#include "seshat/base/crc.hpp"
#include "seshat/collections/collection.hpp"
#include "seshat/collections/sorted_set.hpp"
#include "seshat/collections/stream.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv/apply.hpp"
#include "seshat/kv/arguments.hpp"
#include "seshat/kv/command.hpp"
#include "seshat/kv/commands/collection_calls.hpp"
#include "seshat/resp.hpp"

namespace seshat::stream_items {

using backup::serialize_stream_item;
using collections::ConsumerGroup;
using collections::Stream;
using collections::StreamId;

// Restores one item of a backup into `stream`. An item is, for example, an entry or a consumer
// group. Returns false if the item is damaged or inconsistent with the earlier items.
[[nodiscard]] bool restore_backup_item(Stream& stream, std::string_view encoded_item,
                                       std::uint64_t now_ms);

using backup::StreamItem;

// Encodes one stream entry for a backup.
inline std::string encode_entry(const StreamId& id, std::string_view encoded_fields) {
  const std::string id_text = format_stream_id(id);
  StreamItem item = backup::make_stream_entry_item(id_text);
  collections::StreamEntryFields fields(encoded_fields);
  for (std::size_t i = 0; i < fields.field_and_value_count(); ++i) item.push_back(fields.next());
  return serialize_stream_item(item);
}

// Encodes the stream's metadata for a backup: its last id, entries added, and highest deleted id.
inline std::string encode_metadata(Stream& stream) {
  const Stream::Metadata& metadata = stream.metadata();
  return serialize_stream_item(backup::make_stream_metadata_item(
      format_stream_id(metadata.last_id), std::to_string(metadata.entries_added),
      format_stream_id(metadata.max_deleted_id)));
}

// Encodes the consumer group `name` for a backup.
inline std::string encode_consumer_group(Stream& stream, std::string_view name) {
  const ConsumerGroup group(stream, name);
  const auto& entries_read = group.entries_read();
  return serialize_stream_item(
      backup::make_consumer_group_item(name, format_stream_id(group.last_delivered_id()),
                                       entries_read ? std::to_string(*entries_read) : "-1"));
}

// Encodes a consumer or a pending entry of `group` for a backup. Returns an empty string if
// `element` is neither.
inline std::string encode_consumer_or_pending(ConsumerGroup& group,
                                              const collections::Element& element) {
  std::optional<std::string> item;
  ConsumerGroup::decode_consumer_or_pending(
      element,
      [&](std::string_view name, const collections::Consumer& consumer) {
        item = serialize_stream_item(backup::make_stream_consumer_item(
            group.name(), name, std::to_string(consumer.seen_at_ms),
            std::to_string(consumer.active_at_ms)));
      },
      [&](const StreamId& id, const collections::PendingEntry& entry) {
        item = serialize_stream_item(backup::make_pending_entry_item(
            group.name(), group.consumer_name(entry.consumer_number), format_stream_id(id),
            std::to_string(entry.delivered_at_ms), std::to_string(entry.delivery_count)));
      });
  return item.value_or(std::string());
}

// Encodes a stream for a backup as a sequence of items, such as entries and consumer groups. Calls
// visit(item) for each item from `item_index` on, until visit() returns false. Returns the index
// at which to continue, or 0 after the last item.
template <class Visit>
[[nodiscard]] std::uint64_t visit_backup_items(Stream& stream, std::uint64_t item_index,
                                               Visit visit) {
  bool visitor_wants_more = true;
  const std::uint64_t length = stream.length();
  if (item_index < length) {
    stream.visit({item_index, length - item_index}, collections::Direction::kForward,
                 [&](const StreamId& id, std::string_view fields) {
                   ++item_index;
                   return visitor_wants_more = visit(encode_entry(id, fields));
                 });
    if (!visitor_wants_more || stream.failed()) return item_index;
  }
  if (item_index == length) {
    ++item_index;
    if (length == 0)
      visitor_wants_more = visit(serialize_stream_item(backup::make_empty_stream_item()));
    visitor_wants_more = visit(encode_metadata(stream)) && visitor_wants_more;
    if (!visitor_wants_more) return item_index;
  }
  std::map<std::uint32_t, ConsumerGroup> groups_by_number;
  visit_consumer_group_names(stream, [&](std::string_view name) {
    ConsumerGroup group(stream, name);
    groups_by_number.emplace(group.group_number(), group);
    return true;
  });
  const std::uint64_t first_group_record_index = item_index - length - 1;
  stream.visit_consumer_group_records(
      first_group_record_index, [&](const collections::Element& element) {
        ++item_index;
        std::string item;
        if (element.key.starts_with(Stream::kConsumerGroupKeyPrefix)) {
          item = encode_consumer_group(stream, element.key.substr(1));
        } else if (const auto group =
                       groups_by_number.find(ConsumerGroup::group_number_from_key(element.key));
                   group != groups_by_number.end()) {
          item = encode_consumer_or_pending(group->second, element);
        }
        return visitor_wants_more = item.empty() || visit(item);
      });
  return visitor_wants_more ? 0 : item_index;
}

inline std::optional<StreamId> parse_id(std::string_view text) {
  const auto id = backup::parse_entry_id(text);
  return id ? std::optional(StreamId{id->time_ms, id->sequence}) : std::nullopt;
}

// Appends the entry in the XADD command `item` to `stream`. Returns false if `item` is invalid. A
// backup represents an empty stream as an XADD with MAXLEN; such an item adds nothing.
inline bool restore_entry(Stream& stream, const StreamItem& item) {
  if (item[1] == "MAXLEN") return true;
  const auto id = parse_id(item[1]);
  if (!id || *id <= stream.metadata().last_id || item.size() % 2 != 0) return false;
  stream.append(*id, std::span(item).subspan(2));
  return true;
}

inline bool restore_stream_metadata(Stream& stream, const StreamItem& item) {
  if (item.size() != 6) return false;
  const auto last_id = parse_id(item[1]);
  const auto entries_added = parse_number<std::uint64_t>(item[3]);
  const auto max_deleted_id = parse_id(item[5]);
  if (!last_id || !entries_added || !max_deleted_id || *last_id < stream.metadata().last_id)
    return false;
  stream.metadata().last_id = *last_id;
  stream.metadata().entries_added = *entries_added;
  stream.metadata().max_deleted_id = *max_deleted_id;
  return true;
}

// Restores a consumer group's pending entry from `item`. Returns false if `item` is invalid.
inline bool restore_pending_entry(Stream& stream, const StreamItem& item, std::uint64_t now_ms) {
  if (item.size() != 11) return false;
  ConsumerGroup group(stream, item[1]);
  const auto id = parse_id(item[4]);
  const auto delivered_at_ms = parse_number<std::uint64_t>(item[6]);
  const auto delivery_count = parse_number<std::uint64_t>(item[8]);
  if (!group.exists() || !id || !delivered_at_ms || !delivery_count) return false;
  const auto existing_consumer = group.find_consumer(item[2]);
  const std::uint32_t consumer_number =
      existing_consumer ? existing_consumer->number : group.add_or_touch_consumer(item[2], now_ms);
  group.put_pending_entry(*id, {consumer_number, *delivered_at_ms, *delivery_count},
                          group.find_pending_entry(*id));
  return true;
}

inline bool restore_backup_item(Stream& stream, std::string_view encoded_item,
                                std::uint64_t now_ms) {
  const auto item = backup::parse_stream_item(encoded_item);
  if (!item) return false;
  if (item->front() == "XADD") return restore_entry(stream, *item);
  if (item->front() == "XSETID") return restore_stream_metadata(stream, *item);
  if (item->front() == "XCLAIM") return restore_pending_entry(stream, *item, now_ms);
  ConsumerGroup group(stream, (*item)[2]);
  if ((*item)[1] == "CREATECONSUMER") {
    const auto parse_time_argument = [&](std::size_t arg_index) {
      return arg_index < item->size() ? parse_number<std::uint64_t>((*item)[arg_index]).value_or(0)
                                      : now_ms;
    };
    if (group.exists())
      group.add_or_touch_consumer((*item)[3], parse_time_argument(4), parse_time_argument(5));
    return group.exists();
  }
  const auto last_delivered_id = parse_id((*item)[3]);
  if (!last_delivered_id || item->size() != 6 || group.exists()) return false;
  group.create_or_update(*last_delivered_id, parse_number<std::uint64_t>((*item)[5]));
  return true;
}

// Restores an item, and adds what it did to the feed. Redis' commands can't make a deleted entry
// pending, or set impossible counts. Such an item is a gap.
inline void restore_with_feed(const StreamFeed& feed, Stream& stream,
                              std::string_view encoded_item) {
  Keyspace& keyspace = feed.keyspace;
  const StreamId old_max_deleted_id = stream.metadata().max_deleted_id;
  if (!restore_backup_item(stream, encoded_item, keyspace.now_ms())) return;
  const StreamItem item = *backup::parse_stream_item(encoded_item);
  const Stream::Metadata& metadata = stream.metadata();
  if (item[0] == "XADD") {
    if (item[1] != "MAXLEN") feed.add_entry(metadata.last_id, std::span(item).subspan(2));
  } else if (item[0] == "XSETID") {
    if (metadata.entries_added < stream.length() || metadata.entries_added > INT64_MAX ||
        metadata.max_deleted_id > metadata.last_id || metadata.max_deleted_id < old_max_deleted_id)
      return keyspace.feed()->add_gap();
    keyspace.add_to_feed({"XSETID", feed.key, format_stream_id(metadata.last_id), "ENTRIESADDED",
                          std::to_string(metadata.entries_added), "MAXDELETEDID",
                          format_stream_id(metadata.max_deleted_id)});
  } else if (item[0] == "XCLAIM") {
    ConsumerGroup group(stream, item[1]);
    const StreamId id = *parse_id(item[4]);
    const auto entry = group.find_pending_entry(id);
    if (!entry || !stream.contains(id)) return keyspace.feed()->add_gap();
    feed.add_delivery(group, item[2], {&id, 1}, *entry);
  } else if (item[1] == "CREATECONSUMER") {
    keyspace.add_to_feed({"XGROUP", "CREATECONSUMER", feed.key, item[2], item[3]});
  } else {
    const ConsumerGroup group(stream, item[2]);
    if (group.entries_read() > std::uint64_t{INT64_MAX}) return keyspace.feed()->add_gap();
    keyspace.add_to_feed({"XGROUP", "CREATE", feed.key, item[2], "0"});
    feed.add_position(group);
  }
}

}  // namespace seshat::stream_items

namespace seshat {

namespace dump_payloads {

// The RDB version of Redis 7.0, so that Redis 7.0 can restore our payloads.
inline constexpr unsigned kRdbVersion = 10;
// The RDB version of Redis 7.4, used for hashes whose fields have expiry times.
inline constexpr unsigned kFieldExpiryRdbVersion = 12;
// The size of a DUMP payload's footer: the RDB version (2 bytes) and a CRC-64.
inline constexpr std::size_t kFooterBytes = 10;

}  // namespace dump_payloads

// Returns the backup type that corresponds to the value type, or nullopt if there is none.
[[nodiscard]] inline std::optional<backup::RecordType> backup_record_type_of(ValueType type) {
  switch (type) {
    case ValueType::kString:
    case ValueType::kPagedString:
      return backup::RecordType::kString;
    case ValueType::kHash:
      return backup::RecordType::kHash;
    case ValueType::kList:
      return backup::RecordType::kList;
    case ValueType::kSet:
      return backup::RecordType::kSet;
    case ValueType::kSortedSet:
      return backup::RecordType::kSortedSet;
    case ValueType::kStream:
      return backup::RecordType::kStream;
  }
  return std::nullopt;
}

// Converts an element of a collection to its backup form. The result points into `element`.
[[nodiscard]] inline backup::Element to_backup_element(ValueType type,
                                                       const collections::Element& element) {
  using collections::SortedSet;
  if (type == ValueType::kList) return {element.value};
  if (type != ValueType::kSortedSet) return {element.key, element.value};
  return {SortedSet::member_of(element), {}, SortedSet::score_of(element)};
}

// Converts a hash field, with its value and expiry time, to an element of a backup record.
[[nodiscard]] inline backup::Element field_to_backup_element(Hash& hash,
                                                             const collections::Element& field) {
  return {.name = field.key,
          .value = field.value,
          .expires_at_ms = hash.field_expires_at_ms(field.key).value_or(0)};
}

// ---- Payloads -----------------------------------------------------------------------------------

namespace dump_payloads {

// Appends the RDB version and the checksum to a payload.
inline void append_footer(std::string& payload) {
  const bool has_field_expiries =
      payload.starts_with(backup::rdb_type_byte(backup::RecordType::kExpiringHash));
  append_little_endian(payload, has_field_expiries ? kFieldExpiryRdbVersion : kRdbVersion, 2);
  append_little_endian(payload, crc64(payload), 8);
}

// Returns the payload without its version and checksum, or nullopt if the checksum is wrong.
[[nodiscard]] inline std::optional<std::string_view> verify_and_strip_footer(
    std::string_view payload) {
  if (payload.size() < kFooterBytes) return std::nullopt;
  const std::string_view rdb_value = payload.substr(0, payload.size() - kFooterBytes);
  const std::string_view footer = payload.substr(rdb_value.size());
  const std::uint64_t checksum = crc64(payload.substr(0, payload.size() - 8));
  if (read_little_endian(footer.substr(2)) != checksum) return std::nullopt;
  return rdb_value;
}

// Reads a DUMP payload without its footer. A string in the payload may exceed the value size limit,
// because RDB can pack a whole collection into one string.
class PayloadReader {
 public:
  PayloadReader(std::string_view rdb_value, std::uint64_t max_value_size_bytes)
      : input_(backup::RdbInput::make_memory_reader(rdb_value),
               std::max<std::uint64_t>(max_value_size_bytes, max_packed_string_bytes(rdb_value))) {}
  [[nodiscard]] backup::RdbInput& operator*() { return input_; }
  [[nodiscard]] backup::RdbInput* operator->() { return &input_; }

 private:
  // Returns how many bytes to allow for a packed string, such as a listpack.
  [[nodiscard]] static std::uint64_t max_packed_string_bytes(std::string_view rdb_value) {
    constexpr std::uint64_t kDefaultLimitBytes = 1 << 20;
    const bool is_stream = !rdb_value.empty() &&
                           backup::is_rdb_stream_type(static_cast<std::uint8_t>(rdb_value.front()));
    return is_stream ? std::max<std::uint64_t>(rdb_value.size(), kDefaultLimitBytes)
                     : kDefaultLimitBytes;
  }

  backup::RdbInput input_;
};

// Returns whether the payload holds one complete value whose elements have allowed sizes.
//
// Also limits the total size after decompression, to about the memory limit of a log entry.
// Otherwise an 8 MB payload could expand to 700 MB on every node.
inline bool is_valid_payload(PayloadReader& payload_reader, std::size_t payload_bytes,
                             std::uint64_t rdb_version, std::uint64_t max_value_size_bytes) {
  constexpr std::uint64_t kBaseDecompressedLimitBytes = 64ULL << 20;
  constexpr std::size_t kOverheadPerElementBytes = 4;
  const std::uint64_t max_decompressed_bytes =
      kBaseDecompressedLimitBytes + 4 * (payload_bytes + max_value_size_bytes);
  std::uint64_t decompressed_bytes = 0;
  const std::uint8_t rdb_type = payload_reader->read_byte();
  std::uint64_t element_count = 1;
  std::size_t longest_element_bytes = 0;
  if (backup::RdbElementReader::collection_type_of(rdb_type, rdb_version)) {
    backup::RdbElementReader element_reader(*payload_reader, rdb_type, rdb_version);
    element_count = 0;
    for (backup::Element element; element_reader.next(element); ++element_count) {
      longest_element_bytes = std::max(longest_element_bytes, element.longest_argument_bytes());
      decompressed_bytes += element.name.size() + element.value.size() + kOverheadPerElementBytes;
      if (decompressed_bytes > max_decompressed_bytes) return false;
    }
  } else {
    std::string string_value;
    payload_reader->read_string(string_value);
    longest_element_bytes = string_value.size();
    if (rdb_type != 0) return false;
  }
  return payload_reader->is_valid() && payload_reader->reached_end() && element_count > 0 &&
         longest_element_bytes <= max_value_size_bytes;
}

// Returns the work limit for validating a RESTORE payload. The check that runs before the command
// is proposed may give up on a large payload. That is safe, because RESTORE validates the payload
// again when it is applied, within the log entry's work limit.
[[nodiscard]] inline std::uint64_t validation_work_limit(const WriteCall& call) {
  constexpr std::uint64_t kMaxEventLoopWorkUnits = 50'000;
  if (call.command_to_apply == nullptr)
    return call.may_defer_slow_checks ? kMaxEventLoopWorkUnits : Budget::kUnlimited;
  return call.is_validation_only() ? 0 : call.keyspace->rows().remaining_work_units();
}

}  // namespace dump_payloads

// ---- The commands -------------------------------------------------------------------------------

namespace key_commands {

template <ValueType kType>
void dump_elements(const ReadCall& call, CollectionReader& reader, std::string& payload) {
  auto* typed_collection = reader.open<kType>(call.args[1]);
  if (typed_collection == nullptr) return;
  Collection& collection = collection_calls_detail::underlying_collection(*typed_collection);
  const backup::RecordType type = *backup_record_type_of(kType);
  payload.assign(1, backup::rdb_type_byte(type));
  backup::append_rdb_length(collection.size(), payload);
  collection.visit(0, collection.size(), Direction::kForward, [&](const Element& element) {
    backup::append_rdb_element(type, to_backup_element(kType, element), payload);
    return payload.size() <= call.budget.max_memory_bytes;
  });
}

inline void dump_hash(const ReadCall& call, CollectionReader& reader, std::string& payload) {
  Hash* hash = reader.open<ValueType::kHash>(call.args[1]);
  if (hash == nullptr || hash->empty()) return;
  const auto type = hash->expiry_collection() != nullptr ? backup::RecordType::kExpiringHash
                                                         : backup::RecordType::kHash;
  payload.assign(1, backup::rdb_type_byte(type));
  backup::append_rdb_collection_header(type, hash->size(), payload);
  hash->visit(0, hash->size(), Direction::kForward, [&](const Element& field) {
    backup::append_rdb_element(type, field_to_backup_element(*hash, field), payload);
    return payload.size() <= call.budget.max_memory_bytes;
  });
}

// Writes a stream to `payload` in RDB format, and stops after `max_bytes`. Returns false if the
// stream's contents can't be encoded.
inline bool encode_stream(collections::Stream& stream, std::uint64_t now_ms,
                          std::uint64_t max_bytes, std::string& payload) {
  payload.assign(1, static_cast<char>(backup::kRdbTypeStreamRedis7));
  backup::RdbStreamWriter writer(backup::kRdbTypeStreamRedis7, stream.length(), now_ms, payload);
  bool is_valid = true;
  (void)stream_items::visit_backup_items(stream, 0, [&](std::string_view item) {
    is_valid = writer.add(item, payload);
    return is_valid && payload.size() <= max_bytes;
  });
  return payload.size() > max_bytes || (is_valid && writer.finish(payload));
}

inline bool dump_stream(const ReadCall& call, CollectionReader& reader, std::string& payload) {
  collections::Stream* stream = reader.open<ValueType::kStream>(call.args[1]);
  return stream == nullptr || encode_stream(*stream, call.expiry_check_times().latest_time_ms(),
                                            call.budget.max_memory_bytes, payload);
}

inline Lookup dump(const ReadCall& call, resp::Writer& reply) {
  return answer_from_collections(call, reply, [&](CollectionReader& reader) {
    const std::optional<ValueType> type = reader.type_of(call.args[1]);
    if (!type) return reply.null();
    std::string payload;
    switch (*type) {
      case ValueType::kString:
      case ValueType::kPagedString:
        if (const auto text = reader.read_string(call.args[1])) {
          payload.assign(1, '\0');
          backup::append_rdb_string(*text, payload);
        }
        break;
      case ValueType::kHash:
        dump_hash(call, reader, payload);
        break;
      case ValueType::kList:
        dump_elements<ValueType::kList>(call, reader, payload);
        break;
      case ValueType::kSet:
        dump_elements<ValueType::kSet>(call, reader, payload);
        break;
      case ValueType::kSortedSet:
        dump_elements<ValueType::kSortedSet>(call, reader, payload);
        break;
      case ValueType::kStream:
        if (!dump_stream(call, reader, payload)) return reply.error("ERR storage failure");
        break;
    }
    // The payload is empty if the key can't be read, or was deleted after the type_of() call.
    if (payload.empty()) return reply.null();
    dump_payloads::append_footer(payload);
    reply.bulk(payload);
    (void)reader.is_within_memory_limit();
  });
}

struct RestoreOptions {
  bool replaces_existing_key = false;
  bool is_ttl_absolute = false;  // ABSTTL: `ttl_ms` is a Unix time
  std::int64_t ttl_ms = 0;
};

// Parses the TTL and options of RESTORE. If they are invalid, writes an error and returns nullopt.
inline std::optional<RestoreOptions> parse_restore_options(const WriteCall& call) {
  RestoreOptions options;
  const auto fail_with_error = [&](std::string_view error) -> std::optional<RestoreOptions> {
    call.reply.error(error);
    return std::nullopt;
  };
  for (std::size_t i = 4; i < call.args.size(); ++i) {
    const std::string_view option = call.args[i];
    const bool has_option_value = i + 1 < call.args.size();
    if (equals_ignoring_case(option, "replace")) {
      options.replaces_existing_key = true;
    } else if (equals_ignoring_case(option, "absttl")) {
      options.is_ttl_absolute = true;
    } else if (has_option_value && equals_ignoring_case(option, "idletime")) {
      const auto idle_seconds = arguments::parse_integer_or_reply(call.reply, call.args[++i]);
      if (!idle_seconds) return std::nullopt;
      if (*idle_seconds < 0) return fail_with_error("ERR Invalid IDLETIME value, must be >= 0");
    } else if (has_option_value && equals_ignoring_case(option, "freq")) {
      const auto frequency = arguments::parse_integer_or_reply(call.reply, call.args[++i]);
      if (!frequency) return std::nullopt;
      if (*frequency < 0 || *frequency > 255) {
        return fail_with_error("ERR Invalid FREQ value, must be >= 0 and <= 255");
      }
    } else {
      return fail_with_error(arguments::kSyntaxError);
    }
  }
  const auto ttl_ms = arguments::parse_integer_or_reply(call.reply, call.args[2]);
  if (!ttl_ms) return std::nullopt;
  if (*ttl_ms < 0) return fail_with_error("ERR Invalid TTL value, must be >= 0");
  options.ttl_ms = *ttl_ms;
  return options;
}

// Adds the next batch of elements to a hash, list or set. Returns false after the last batch.
inline bool restore_element_batch(Collection& collection, ValueType type,
                                  backup::RdbElementReader& element_reader) {
  constexpr std::size_t kMaxBatchElements = 4096;
  constexpr std::size_t kMaxBatchBytes = 1 << 20;
  std::size_t batch_bytes = 0;
  std::deque<std::string> owned_strings;
  std::vector<std::string_view> list_values;
  std::vector<Element> fields_or_members;
  bool has_more = true;
  for (backup::Element element;
       owned_strings.size() < 2 * kMaxBatchElements && batch_bytes < kMaxBatchBytes;) {
    has_more = element_reader.next(element);
    if (!has_more) break;
    batch_bytes += element.name.size() + element.value.size();
    list_values.push_back(owned_strings.emplace_back(element.name));
    fields_or_members.push_back({list_values.back(), owned_strings.emplace_back(element.value)});
  }
  type == ValueType::kList ? collection.insert_many_at(collection.size(), list_values)
                           : (void)collection.put_many(fields_or_members);
  return has_more;
}

template <ValueType kType>
void restore_elements(WriteCall& call, backup::RdbElementReader& element_reader,
                      std::optional<std::uint64_t> expires_at_ms) {
  WritableCollection<kType> collection(call, call.args[1],
                                       typename WritableCollection<kType>::DiscardOldValueTag{});
  if constexpr (kType == ValueType::kSortedSet) {
    for (backup::Element element; !collection->failed() && element_reader.next(element);) {
      collection->put(element.name, element.score, collection->score(element.name));
    }
  } else {
    while (!collection->failed() &&
           restore_element_batch(collection_calls_detail::underlying_collection(*collection), kType,
                                 element_reader)) {
    }
  }
  collection.set_expiry_time_ms(expires_at_ms);
  collection.save();
}

inline void restore_hash_with_field_ttls(WriteCall& call, backup::RdbElementReader& field_reader,
                                         std::optional<std::uint64_t> expires_at_ms) {
  WritableCollection<ValueType::kHash> hash(
      call, call.args[1], WritableCollection<ValueType::kHash>::DiscardOldValueTag{});
  std::map<std::string, std::pair<std::string, std::uint64_t>> fields_by_name;
  for (backup::Element field; field_reader.next(field);) {
    if (!call.keyspace->rows().try_charge_work(collections::kWorkPerElementSort)) return;
    if (field.expires_at_ms != 0 && field.expires_at_ms <= call.keyspace->expiry_cutoff_ms())
      continue;
    fields_by_name[std::string(field.name)] = {
        std::string(field.value),
        std::min(field.expires_at_ms, collections::kLatestFieldExpiryTimeMs)};
  }
  std::vector<Element> fields_with_values;
  std::vector<SortedSet::ScoredMember> field_expiries;
  for (const auto& [name, value_and_expiry] : fields_by_name) {
    fields_with_values.push_back({name, value_and_expiry.first});
    if (value_and_expiry.second != 0)
      field_expiries.push_back({name, static_cast<double>(value_and_expiry.second)});
  }
  hash->put_many(fields_with_values);
  hash->add_field_expiries(field_expiries);
  hash.set_expiry_time_ms(expires_at_ms);
  hash.save();
}

// SESHAT.XRESTORE key part ...
// Restores a stream from a backup. Each `part` is a serialized StreamItem, such as an entry or a
// consumer group (backup/record.hpp). It is safe to send a part twice. This command exists because
// standard Redis commands can't restore a pending entry that was deleted from its stream.
inline void xrestore(WriteCall& call) {
  // The cost of each argument in a stream item. It counts towards the log entry's work limit.
  constexpr std::uint64_t kWorkPerArgument = 20;
  for (const std::string_view item : call.args.subspan(2)) {
    const auto item_args = backup::parse_stream_item(item);
    if (!item_args) return call.reply.error("ERR Bad data format");
    if (!call.try_charge_work(kWorkPerArgument * item_args->size())) return;
    if (!arguments::check_value_size_or_reply(
            call, backup::Element{.name = item, .is_stream_item = true}.longest_argument_bytes()))
      return;
  }
  if (call.is_validation_only()) return;
  Keyspace& keyspace = *call.keyspace;
  const std::string_view key = call.args[1];
  if (keyspace.feed() != nullptr && keyspace.get(key) == nullptr) {  // this makes an empty stream
    keyspace.add_to_feed({"XGROUP", "CREATE", key, "new", "0", "MKSTREAM"});
    keyspace.add_to_feed({"XGROUP", "DESTROY", key, "new"});
  }
  WritableCollection<ValueType::kStream> stream(call, key);
  if (stream.failed_to_open()) return;
  for (const std::string_view item : call.args.subspan(2)) {
    if (keyspace.feed() != nullptr) {
      stream_items::restore_with_feed({keyspace, key}, *stream, item);
    } else {
      (void)stream_items::restore_backup_item(*stream, item, keyspace.now_ms());
    }
  }
  stream.save();
  call.reply.simple_string("OK");
}

// Adds a whole stream to the feed. Only RESTORE can make a deleted entry pending. The client's
// payload may have a format that only Redis or only Valkey reads.
inline void add_stream_to_feed(const WriteCall& call, collections::Stream& stream,
                               std::optional<std::uint64_t> expires_at_ms) {
  std::string payload;
  if (!encode_stream(stream, call.keyspace->now_ms(), Budget::kUnlimited, payload))
    return call.keyspace->feed()->add_gap();
  dump_payloads::append_footer(payload);
  call.keyspace->add_to_feed({"RESTORE", call.args[1], std::to_string(expires_at_ms.value_or(0)),
                              payload, "REPLACE", "ABSTTL"});
}

inline void restore_stream(WriteCall& call, backup::RdbElementReader& element_reader,
                           std::optional<std::uint64_t> expires_at_ms) {
  WritableCollection<ValueType::kStream> stream(
      call, call.args[1], WritableCollection<ValueType::kStream>::DiscardOldValueTag{});
  for (backup::Element element; element_reader.next(element);) {
    // The result can be ignored, because restore() has already validated the payload.
    (void)stream_items::restore_backup_item(*stream, element.name, call.keyspace->now_ms());
  }
  stream.set_expiry_time_ms(expires_at_ms);
  FeedRecorder* const feed = call.keyspace->feed();
  if (feed != nullptr) feed->rule = kFeedByHandler;
  stream.save();
  if (feed != nullptr) add_stream_to_feed(call, *stream, expires_at_ms);
}

// Decodes the value of a DUMP payload, and stores it under the key that RESTORE names.
inline void restore_value(WriteCall& call, std::string_view rdb_value,
                          std::optional<std::uint64_t> expires_at_ms) {
  dump_payloads::PayloadReader payload_reader(rdb_value, call.max_value_size_bytes);
  const std::uint8_t rdb_type = payload_reader->read_byte();
  const std::uint64_t rdb_version = backup::dump_payload_rdb_version(call.args[3]);
  const auto collection_type = backup::RdbElementReader::collection_type_of(rdb_type, rdb_version);
  if (!collection_type) {
    std::string string_value;
    payload_reader->read_string(string_value);
    return call.keyspace->put(call.args[1], string_value, expires_at_ms);
  }
  backup::RdbElementReader element_reader(*payload_reader, rdb_type, rdb_version);
  switch (*collection_type) {
    case backup::RecordType::kHash:
      return restore_elements<ValueType::kHash>(call, element_reader, expires_at_ms);
    case backup::RecordType::kExpiringHash:
      return restore_hash_with_field_ttls(call, element_reader, expires_at_ms);
    case backup::RecordType::kList:
      return restore_elements<ValueType::kList>(call, element_reader, expires_at_ms);
    case backup::RecordType::kSet:
      return restore_elements<ValueType::kSet>(call, element_reader, expires_at_ms);
    case backup::RecordType::kSortedSet:
      return restore_elements<ValueType::kSortedSet>(call, element_reader, expires_at_ms);
    case backup::RecordType::kStream:
      return restore_stream(call, element_reader, expires_at_ms);
    case backup::RecordType::kString:
    case backup::RecordType::kLibrary:
    case backup::RecordType::kUser:
    case backup::RecordType::kBudget:
    case backup::RecordType::kEventStream:
    case backup::RecordType::kSparseString:
      return;
  }
}

inline void restore_key(WriteCall& call, const RestoreOptions& options,
                        std::string_view rdb_value) {
  if (!options.replaces_existing_key && call.keyspace->get(call.args[1]) != nullptr) {
    return call.reply.error("BUSYKEY Target key name already exists.");
  }
  std::optional<std::uint64_t> expires_at_ms;
  if (options.ttl_ms != 0) {
    const std::uint64_t base_time_ms = options.is_ttl_absolute ? 0 : call.keyspace->now_ms();
    expires_at_ms = std::min(base_time_ms + static_cast<std::uint64_t>(options.ttl_ms),
                             backup::kLatestExpiryMs);
  }
  (void)call.keyspace->erase(call.args[1]);
  if (!expires_at_ms || *expires_at_ms > call.keyspace->expiry_cutoff_ms()) {
    restore_value(call, rdb_value, expires_at_ms);
  }
  call.reply.simple_string("OK");
}

// RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]
// Creates a key from a DUMP payload. The work that counts against the log entry's limit is that of
// validating the payload or that of storing it, whichever is larger.
inline void restore(WriteCall& call) {
  constexpr std::uint64_t kWorkPerPayload = 5000;
  const auto options = parse_restore_options(call);
  if (!options) return;
  const auto rdb_value = dump_payloads::verify_and_strip_footer(call.args[3]);
  if (!rdb_value) return call.reply.error("ERR DUMP payload version or checksum are wrong");
  const std::uint64_t max_work_units = dump_payloads::validation_work_limit(call);
  dump_payloads::PayloadReader payload_reader(*rdb_value, call.max_value_size_bytes);
  payload_reader->set_work_limit(max_work_units);
  payload_reader->charge_work(kWorkPerPayload + rdb_value->size());
  const bool is_valid = dump_payloads::is_valid_payload(
      payload_reader, rdb_value->size(), backup::dump_payload_rdb_version(call.args[3]),
      call.max_value_size_bytes);
  if (!is_valid && payload_reader->used_work_units() <= max_work_units)
    call.reply.error("ERR Bad data format");
  if (call.is_validation_only()) return;
  const BudgetedBatch& rows = call.keyspace->rows();
  const std::uint64_t work_units_after_validation =
      rows.used_work_units() + payload_reader->used_work_units();
  if (is_valid) restore_key(call, *options, *rdb_value);
  (void)call.try_charge_work(work_units_after_validation -
                             std::min(work_units_after_validation, rows.used_work_units()));
}

// ---- The table ----------------------------------------------------------------------------------

// clang-format off
inline constexpr auto kDumpRestoreCommands = with_default_docs_group("generic", std::to_array<Command>({
    {.name = "dump", .read = &dump, .arity = 2, .flags = kReadOnly | kReturnsValues,
     .keys = {1, 1, 1, "RO access"}, .since = "2.6.0",
     .complexity = "O(N) where N is the size of the value",
     .summary = "Returns a value as bytes for RESTORE, in the format of Redis", .syntax = "key"},
    {.name = "restore", .write = &restore, .feed = kFeedResult, .arity = -4,
     .flags = kWrite | kDangerous | kDenyOom | kChecksOwnSizes, .keys = {1, 1, 1, "OW update"},
     .since = "2.6.0", .complexity = "O(N) where N is the size of the value",
     .summary = "Creates a key from the bytes that DUMP has returned",
     .syntax = "key ttl serialized-value [REPLACE@3.0.0] [ABSTTL@5.0.0] [IDLETIME@5.0.0 "
         "seconds] [FREQ@5.0.0 frequency=integer]"},
    {.name = "seshat.xrestore", .write = &xrestore, .feed = kFeedByHandler, .arity = -3,
     .flags = kWrite | kDangerous | kDenyOom | kChecksOwnSizes, .keys = {1, 1, 1, "RW update"},
     .since = "1.0.0", .complexity = "O(N) where N is the number of parts",
     .summary = "Adds entries, groups and consumers from a backup to a stream",
     .syntax = "key part ..."},
}));
// clang-format on

}  // namespace key_commands

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_BACKUP_DUMPS_HPP
