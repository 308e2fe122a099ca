// SPDX-License-Identifier: Apache-2.0
// seshat/format/codec.hpp - converts records and operations to bytes and back.
//
// The format is Protocol Buffers, defined in proto/seshat.proto. nanopb converts most records
// (format/protobuf.hpp). Records on the hot path of requests use a faster encoder
// (format/fields.hpp), and describe() lists their fields. peer/codec.hpp encodes peer messages.
//
// A log entry with two bytes of data:
//
//   08 01         version     1
//   10 07         term        7
//   18 2a         index       42
//   2a 02 4f 4b   data        "OK"  (type normal = 0 is left out)
//
// Decoding accepts any bytes: it never throws, never trusts a length, and reports what it could not
// read. A record with a newer version is refused with an explanation. A decoded std::string_view
// refers to the input.
//
// The lists of fields are generated from proto/seshat.proto. tests/unit/format/wire_codec_test.cpp
// compares the bytes with those of nanopb.
//
// Threads: any.
#ifndef SESHAT_FORMAT_CODEC_HPP
#define SESHAT_FORMAT_CODEC_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/format/add_on_list.hpp"
#include "seshat/format/fields.hpp"
#include "seshat/format/protobuf.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/shard_map.hpp"
#include "seshat/raft.hpp"

namespace seshat::codec {

// ---- Fields -------------------------------------------------------------------------------------

inline constexpr std::size_t kMaxNodesInRaftConfiguration = 1024;
// The space that is reserved for the numeric fields of an encoded value or operation.
inline constexpr std::size_t kRecordOverheadBytes = 64;

// Passes each field of `configuration` to the visitor `field`, which is an encoder or a decoder.
void describe(auto& field, SameIgnoringConst<raft::Configuration> auto& configuration) {
  proto::RaftConfiguration::describe(field, configuration, kMaxNodesInRaftConfiguration);
}

void describe(auto& field, SameIgnoringConst<raft::HardState> auto& state) {
  field.version(1);
  proto::RaftHardState::describe(field, state);
}

void describe(auto& field, SameIgnoringConst<StoredValue> auto& value) {
  field.version(value.type == ValueType::kString ? 1 : kFirstReleaseRecordVersion);
  proto::StoredValue::describe(field, value);
}

void describe(auto& field, SameIgnoringConst<Operation> auto& operation) {
  field.version(operation.cluster_version == ClusterVersion{}
                    ? kUnversionedOperationVersion
                    : operation_format_version(operation.cluster_version));
  proto::Operation::describe(field, operation);
}

[[nodiscard]] inline bool is_valid(const ClusterMembership& membership) {
  return std::ranges::all_of(membership.members, [](const auto& member) {
    const auto& [id, info] = member;
    return id != NodeId{} && info.id == id && info.state <= MemberState::kRemoved;
  });
}
[[nodiscard]] inline bool is_valid(const SnapshotMetadata& metadata) {
  return is_valid(metadata.membership);
}
[[nodiscard]] inline bool is_valid(const NodeIdentity& identity) {
  return !identity.origin.initial_members.contains(NodeId{}) && identity.shard_count <= kMaxShards;
}

namespace detail {

inline Error damaged_record_error(const char* record_name, const char* why) {
  return Error{std::string(record_name) + " is damaged: " + why};
}

// Returns an error if a record is too new or damaged. `ok` is true if parsing succeeded. The
// version is checked first, so that a record in a newer format is not reported as damaged.
inline std::optional<Error> check_decoded_record(
    const char* record_name, std::uint32_t version, bool ok,
    std::uint32_t max_supported_version = kNewestRecordVersion) {
  if (version > max_supported_version) {
    return Error{std::string(record_name) + " has version " + std::to_string(version) +
                 ", but this version of seshat supports only up to " +
                 std::to_string(max_supported_version) + ": use the newer version that wrote it"};
  }
  if (!ok) return damaged_record_error(record_name, "it is incomplete or damaged");
  if (version == 0) return damaged_record_error(record_name, "it has no version");
  return std::nullopt;
}

template <class Record>
[[nodiscard]] std::string encode_to_string(const Record& record) {
  std::string out;
  append_record(out, record);
  return out;
}

// Decodes a Record from the protobuf `bytes`, and checks its contents and version.
template <class Message, class Record>
Result<Record> decode_and_validate(std::string_view bytes) {
  Record record;
  const bool ok = protobuf::decode<Message>(bytes, record) && is_valid(record);
  if (auto error = check_decoded_record(Message::kName, record.version, ok)) return *error;
  return record;
}

}  // namespace detail

// ---- Log entries and hard state -----------------------------------------------------------------

// Returns the record format version with which `entry` is encoded.
inline std::uint32_t record_version_of(const raft::Entry& entry) {
  return entry.type == raft::EntryType::kConfigChange ? kRaftConfigRecordVersion : 1;
}

// One row of the stored Raft log, ready for encoding. A row holds one or more consecutive entries.
struct LogEntryRow {
  const raft::Entry& first_entry;
  std::uint32_t version = record_version_of(first_entry);
  // The later entries that are stored in the same row.
  std::span<const raft::Entry> following_entries = {};
};

void describe(auto& field, const LogEntryRow& row) {
  field.version(row.version);
  const raft::Entry& entry = row.first_entry;
  const auto write_with = [&]<class Data>(const Data& data) {
    const struct {
      Term term;
      Index index;
      raft::EntryType type;
      const Data& data;
      std::span<const raft::Entry> following_entries;
    } fields{entry.term, entry.index, entry.type, data, row.following_entries};
    proto::VersionedLogEntry::describe(field, fields);
  };
  if (entry.configuration) return write_with(*entry.configuration);
  write_with(entry.data ? std::string_view(*entry.data) : std::string_view());
}

// Wraps a log entry in a LogEntryRow, so that the entry can be encoded as a list element.
template <class Out>
LogEntryRow as_encodable_record(const raft::Entry& entry, const FieldWriter<Out>& /*writer*/) {
  return {entry};
}

// The decoded fields of a log entry, before they are validated.
struct DecodedEntryFields {
  Term term;
  Index index;
  raft::EntryType type = raft::EntryType::kNormal;
  std::string_view data;
  std::vector<std::string_view> following_entries;
};

void describe(auto& field, DecodedEntryFields& entry) {
  field.version(1);
  proto::VersionedLogEntry::describe(field, entry);
}

namespace detail {

inline Result<raft::Entry> entry_from_fields(const DecodedEntryFields& fields,
                                             std::uint32_t version, bool ok) {
  if (auto error = check_decoded_record("VersionedLogEntry", version, ok)) return *error;
  if (fields.type > raft::EntryType::kNoOp) {
    return damaged_record_error("VersionedLogEntry", "its entry type is unknown");
  }
  raft::Entry entry{fields.term, fields.index, fields.type, nullptr};
  if (entry.type != raft::EntryType::kConfigChange) {
    if (!fields.data.empty()) entry.data = std::make_shared<const std::string>(fields.data);
    return entry;
  }
  raft::Configuration configuration;
  if (!read_record(fields.data, configuration) || configuration.voters.empty()) {
    return damaged_record_error("VersionedLogEntry", "it contains no configuration");
  }
  entry.configuration = std::make_shared<const raft::Configuration>(std::move(configuration));
  return entry;
}

}  // namespace detail

// Appends `entry` to `out` as a VersionedLogEntry. The record's version is at least `min_version`.
// Pass a higher `min_version` to make older releases refuse the entry.
inline void encode(const raft::Entry& entry, std::string& out, std::uint32_t min_version = 1) {
  append_record(out, LogEntryRow{entry, std::max(record_version_of(entry), min_version)},
                entry.size_bytes());
}

inline Result<raft::Entry> decode_entry(std::string_view bytes) {
  std::uint32_t version = 0;
  DecodedEntryFields fields;
  const bool ok = read_record_and_version(bytes, fields, version);
  return detail::entry_from_fields(fields, version, ok);
}

// Decodes one log entry and appends it to `entries`. Returns false if it can't be decoded.
inline bool decode_list_element(std::vector<raft::Entry>& entries, std::string_view bytes,
                                const FieldReader& /*reader*/) {
  Result<raft::Entry> entry = decode_entry(bytes);
  if (!entry) return false;
  entries.push_back(*std::move(entry));
  return true;
}

// Appends consecutive log entries to `out`, encoded as one VersionedLogEntry.
inline void encode(std::span<const raft::Entry> entries, std::string& out) {
  if (entries.size() == 1) return encode(entries.front(), out);
  std::size_t size_hint_bytes = 0;
  for (const raft::Entry& entry : entries) size_hint_bytes += entry.size_bytes();
  append_record(out, LogEntryRow{entries.front(), kFirstReleaseRecordVersion, entries.subspan(1)},
                size_hint_bytes);
}

inline Result<std::vector<raft::Entry>> decode_entries(std::string_view bytes) {
  std::uint32_t version = 0;
  DecodedEntryFields row;
  const bool ok = read_record_and_version(bytes, row, version);
  Result<raft::Entry> entry = detail::entry_from_fields(row, version, ok);
  if (!entry) return entry.error();
  std::vector<raft::Entry> entries{*std::move(entry)};
  for (const std::string_view encoded_entry : row.following_entries) {
    entry = decode_entry(encoded_entry);
    if (!entry) return entry.error();
    if (entry->index != entries.back().index + 1) {
      return detail::damaged_record_error("VersionedLogEntry",
                                          "its entries do not follow each other");
    }
    entries.push_back(*std::move(entry));
  }
  return entries;
}

inline std::string encode(const raft::HardState& state) { return detail::encode_to_string(state); }

inline Result<raft::HardState> decode_hard_state(std::string_view bytes) {
  std::uint32_t version = 0;
  raft::HardState state;
  const bool ok = read_record_and_version(bytes, state, version);
  if (auto error = detail::check_decoded_record("RaftHardState", version, ok)) return *error;
  return state;
}

// ---- Values and state machines ------------------------------------------------------------------

inline void encode(const StoredValue& value, std::string& out) {
  out.clear();
  append_record(out, value, kRecordOverheadBytes + value.data.size());
}

inline Result<StoredValue> decode_stored_value(std::string_view bytes) {
  std::uint32_t version = 0;
  StoredValue value;
  const bool ok = read_record_and_version(bytes, value, version);
  if (auto error = detail::check_decoded_record("StoredValue", version, ok)) return *error;
  if (value.type <= ValueType::kPagedString) return value;
  return detail::damaged_record_error("StoredValue", "its type is unknown");
}

// The index and state of one Redis database in an encoded AppliedState. The encoding omits a
// database that is still in its initial state (format/databases.hpp).
struct DatabaseStateWithIndex {
  std::uint32_t database = 0;  // the index that clients pass to SELECT
  DatabaseState state;
};

void describe(auto& field, SameIgnoringConst<DatabaseStateWithIndex> auto& indexed_state) {
  proto::DatabaseState::describe(field, indexed_state);
}

void describe(auto& field, SameIgnoringConst<DatabaseBudget> auto& budget) {
  proto::DatabaseBudget::describe(field, budget);
}

void describe(auto& field, SameIgnoringConst<EventStream> auto& stream) {
  proto::EventStream::describe(field, stream);
}

void describe(auto& field, SameIgnoringConst<FeedEpoch> auto& epoch) {
  proto::FeedEpoch::describe(field, epoch);
}

void describe(auto& field, SameIgnoringConst<Feed> auto& feed) {
  proto::Feed::describe(field, feed);
}

void describe(auto& field, SameIgnoringConst<DatabaseRules> auto& rules) {
  proto::DatabaseRules::describe(field, rules, kMaxDatabases);
}

[[nodiscard]] inline bool is_valid(const DatabaseRules& rules) {
  const auto is_valid_budget = [](const DatabaseBudget& budget) {
    return budget.database < kMaxDatabases && budget.policy <= EvictionPolicy::kVolatileLru;
  };
  const auto is_valid_stream = [](const EventStream& stream) {
    return stream.database < kMaxDatabases;
  };
  return std::ranges::all_of(rules.budgets, is_valid_budget) &&
         std::ranges::all_of(rules.event_streams, is_valid_stream);
}

inline std::string encode(const DatabaseRules& rules) { return detail::encode_to_string(rules); }

[[nodiscard]] inline std::optional<DatabaseRules> decode_database_rules(std::string_view bytes) {
  DatabaseRules rules;
  if (!read_record(bytes, rules) || !is_valid(rules)) return std::nullopt;
  return rules;
}

void describe(auto& field, const AppliedState& state) {
  const bool stores_databases = must_store_database_states(state);
  // Writes each field of the schema. It leaves out what the decoder can derive.
  auto write_field = [&]<class T>(std::uint32_t number, const T& value, auto... /*max_elements*/) {
    if constexpr (std::is_same_v<T, DatabaseStates>) {
      if (!stores_databases) return;
      value.for_each([&](std::uint32_t i, const DatabaseState& database) {
        if (database != DatabaseState{DatabaseStates::initial_storage_number(i)})
          field(number, DatabaseStateWithIndex{i, database});
      });
    } else if constexpr (std::is_same_v<T, raft::Configuration>) {
      if (state.configuration_index != Index{}) field(number, value);
    } else if constexpr (std::is_same_v<T, DatabaseRules>) {
      if (!value.is_default()) field(number, value);
    } else if (stores_databases || number != seshat_proto_AppliedState_next_storage_number_tag) {
      field(number, value);
    }
  };
  field.version(record_format_version(state.cluster_version));
  proto::AppliedState::describe(write_field, state);
}

// The stored form of an AppliedState, in which the databases are a list.
struct AppliedStateFields : AppliedState {
  std::vector<DatabaseStateWithIndex> databases;
};

void describe(auto& field, AppliedStateFields& fields) {
  field.version(1);
  proto::AppliedState::describe(field, fields);
}

inline std::string encode(const AppliedState& state) { return detail::encode_to_string(state); }

inline Result<AppliedState> decode_applied_state(std::string_view bytes) {
  std::uint32_t version = 0;
  AppliedStateFields fields;
  bool ok = read_record_and_version(bytes, fields, version) && is_valid(fields.rules);
  AppliedState& state = fields;
  for (const DatabaseStateWithIndex& indexed_state : fields.databases) {
    ok = ok && indexed_state.database < kMaxDatabases;
    if (ok) state.databases[indexed_state.database] = indexed_state.state;
  }
  if (auto error = detail::check_decoded_record("AppliedState", version, ok)) return *error;
  if (state.next_storage_number == 0) state.next_storage_number = kStandardDatabaseCount;
  state.cluster_version = cluster_version_of_record(version);
  return std::move(state);
}

// ---- The cluster --------------------------------------------------------------------------------

inline std::string encode(const ClusterMembership& membership) {
  return protobuf::encode<proto::ClusterMembership>(membership);
}

inline Result<ClusterMembership> decode_membership(std::string_view bytes) {
  return detail::decode_and_validate<proto::ClusterMembership, ClusterMembership>(bytes);
}

inline std::string encode(const ShardMap& shard_map) {
  return protobuf::encode<proto::ShardMap>(shard_map);
}

inline Result<ShardMap> decode_shard_map(std::string_view bytes) {
  return detail::decode_and_validate<proto::ShardMap, ShardMap>(bytes);
}

inline std::string encode(const NodeIdentity& identity) {
  return protobuf::encode<proto::NodeIdentity>(identity);
}

inline Result<NodeIdentity> decode_node_identity(std::string_view bytes) {
  return detail::decode_and_validate<proto::NodeIdentity, NodeIdentity>(bytes);
}

// ---- Operations ---------------------------------------------------------------------------------

inline std::string encode(const Operation& operation) {
  constexpr std::size_t kArgumentOverheadBytes = 6;
  std::size_t size_hint_bytes = kRecordOverheadBytes + operation.permissions.size();
  for (const std::string_view argument : operation.arguments) {
    size_hint_bytes += kArgumentOverheadBytes + argument.size();
  }
  std::string out;
  append_record(out, operation, size_hint_bytes);
  return out;
}

// Decodes `bytes` into `operation`, reusing the memory of its argument list.
inline Result<void> decode_operation_into(Operation& operation, std::string_view bytes) {
  std::uint32_t version = 0;
  operation.arguments.clear();
  operation = Operation{.type = {}, .arguments = std::move(operation.arguments)};
  const bool ok = read_record_and_version(bytes, operation, version);
  if (auto error = detail::check_decoded_record(
          "Operation", version, ok, operation_format_version(ClusterVersion::kNewest))) {
    return *error;
  }
  if (!is_known(operation.type))
    return detail::damaged_record_error("Operation", "its type is unknown");
  if (has_scripts(operation.type) && lacks_lua(kThisBuildCapabilities))
    return Error{"Operation has a script, but this build of seshat has no Lua"};
  if (has_scripts(operation.type)) {
    const std::string problem = add_on_list::find_problem(add_on_list::own(), operation.add_ons);
    if (!problem.empty()) return Error{problem};
  }
  operation.cluster_version =
      static_cast<ClusterVersion>(version - std::min(version, kFirstReleaseOperationVersion));
  return {};
}

inline Result<Operation> decode_operation(std::string_view bytes) {
  Operation operation;
  if (Result<void> decode_result = decode_operation_into(operation, bytes); !decode_result)
    return decode_result.error();
  return operation;
}

}  // namespace seshat::codec

#endif  // SESHAT_FORMAT_CODEC_HPP
