// The fast encoder writes the same bytes as nanopb, and reads what nanopb has written.
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <initializer_list>
#include <memory>
#include <optional>
#include <ostream>
#include <random>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/format/protobuf.hpp"
#include "seshat/peer/codec.hpp"
#include "support/catch.hpp"

namespace seshat::wire_codec_test {
namespace {

template <class Record>
std::string by_hand(const Record& record) {
  if constexpr (requires(std::string out) { codec::encode(record, out); }) {
    std::string out;
    codec::encode(record, out);
    return out;
  } else {
    return codec::encode(record);
  }
}

// ---- Random records -----------------------------------------------------------------------------

class Random {
 public:
  explicit Random(std::uint64_t seed) : raw_(seed) {}

  [[nodiscard]] std::uint64_t below(std::uint64_t end) { return raw_() % end; }
  [[nodiscard]] bool one_in(std::uint64_t n) { return below(n) == 0; }
  // Of any length as a varint; often 0.
  [[nodiscard]] std::uint64_t number() { return one_in(5) ? 0 : raw_() >> below(64); }
  [[nodiscard]] std::uint32_t number_32() { return static_cast<std::uint32_t>(number()); }
  // Mostly short; once in a while longer than nanopb's own sizes reach.
  [[nodiscard]] std::string text() {
    std::string text(one_in(500) ? 70'000 : below(one_in(5) ? 300 : 12), '\0');
    for (char& byte : text) byte = static_cast<char>(raw_());
    return text;
  }
  [[nodiscard]] std::vector<NodeId> ids() {
    std::vector<NodeId> ids(below(4));
    for (NodeId& id : ids) id = NodeId{number()};
    return ids;
  }
  [[nodiscard]] raft::Configuration configuration() { return {ids(), ids(), ids()}; }

  [[nodiscard]] raft::Entry entry() {
    raft::Entry entry{Term{number()}, Index{number()}, static_cast<raft::EntryType>(below(3)),
                      nullptr};
    if (entry.type != raft::EntryType::kConfigChange) {
      if (!one_in(4)) entry.data = std::make_shared<const std::string>(text());
      return entry;
    }
    raft::Configuration all = configuration();
    all.voters.push_back(NodeId{number()});
    entry.configuration = std::make_shared<const raft::Configuration>(std::move(all));
    return entry;
  }

  // As they follow each other in a log.
  [[nodiscard]] std::vector<raft::Entry> entries() {
    std::vector<raft::Entry> entries(1 + below(4));
    const Index first{number()};
    for (std::size_t i = 0; i < entries.size(); ++i) {
      entries[i] = entry();
      entries[i].index = first + i;
    }
    return entries;
  }

  [[nodiscard]] AppliedState applied_state() {
    AppliedState state{Index{number()}, Term{number()}, number(), number()};
    if (one_in(2)) state.configuration_index = Index{number()};
    if (state.configuration_index != Index{}) state.configuration = configuration();
    for (std::size_t i = below(4); i > 0; --i) {
      state.databases[below(one_in(2) ? kStandardDatabaseCount : kMaxDatabases)] = {
          static_cast<std::uint32_t>(number()), number(), number()};
      state.next_storage_number = 1 + static_cast<std::uint32_t>(below(1000));
      state.last_key_creation_index = Index{number()};
      state.creation_index_before_flush = Index{number()};
    }
    return state;
  }

  [[nodiscard]] raft::Message message() {
    raft::Message message{NodeId{number()}, NodeId{number()}, Term{number()}, raft::TimeoutNow{}};
    switch (below(9)) {
      case 0:
        message.body = raft::RequestVote{Index{number()}, Term{number()}, one_in(2), one_in(2)};
        break;
      case 1:
        message.body = raft::RequestVoteReply{one_in(2), one_in(2)};
        break;
      case 2:
        message.body = raft::InstallSnapshot{
            {Index{number()}, Term{number()}, configuration(), Index{number()}}};
        break;
      case 3:
        break;
      case 4:
      case 5:
        message.body = append_reply();
        break;
      default:
        message.body = append();
    }
    return message;
  }

  [[nodiscard]] Frame frame() {
    Frame frame;
    if (one_in(8)) frame.hello = hello();
    if (one_in(8)) frame.hello_reply = HelloReply{one_in(2), "because", hello(), one_in(2)};
    if (one_in(8)) frame.status = NodeStatus{one_in(2), "0.2.0", {GroupStatus{}}};
    for (std::uint64_t i = below(4); i > 0; --i) {
      frame.messages.push_back({GroupId{number()}, message()});
    }
    for (std::uint64_t i = one_in(2) ? below(3) : 0; i > 0; --i) {
      frame.forwarded.push_back(
          {number() | 1, GroupId{number()}, text(), number(), Term{number()}, number_32()});
    }
    for (std::uint64_t i = one_in(2) ? below(3) : 0; i > 0; --i) {
      const auto integer = static_cast<std::int64_t>(number()) * (one_in(2) ? 1 : -1);
      frame.forwarded_replies.push_back(
          {number() | 1, number_32(), Index{number()}, number(), number_32(), integer, text()});
      for (std::uint64_t j = one_in(4) ? below(3) : 0; j > 0; --j) {
        frame.forwarded_replies.back().spans.push_back(
            {text(), NodeId{number()}, number_32(), number(), number()});
      }
    }
    if (one_in(4)) frame.body_size_bytes = number();
    if (one_in(4)) frame.body_chunk = text();
    for (std::uint64_t i = one_in(4) ? below(3) : 0; i > 0; --i) {
      const auto kind = static_cast<PubSubMessageKind>(below(7));
      frame.pubsub_messages.push_back(
          {kind, number(), number(), text(), Index{number()}, GroupId{number()}});
    }
    if (one_in(2))
      frame.encoded.push_back({static_cast<EncodedMessageKind>(11 + below(7)), text()});
    return frame;
  }

 private:
  [[nodiscard]] raft::AppendEntries append() {
    raft::AppendEntries append{Index{number()}, Term{number()},  Index{number()},
                               number(),        Index{number()}, {}};
    for (std::uint64_t i = below(4); i > 0; --i) append.entries.push_back(entry());
    append.asks_for_times = one_in(4);
    if (one_in(4)) append.catch_up_index = Index{number()};
    return append;
  }

  [[nodiscard]] raft::AppendEntriesReply append_reply() {
    raft::AppendEntriesReply reply;
    reply.success = one_in(2);
    (reply.success ? reply.match_index : reply.rejected_index) = Index{number()};
    reply.round = number();
    reply.withhold_ms = number_32();
    reply.conflict_index = Index{number()};
    reply.conflict_term = Term{number()};
    if (one_in(4)) reply.times = {number_32(), number_32()};
    return reply;
  }

  [[nodiscard]] Hello hello() {
    Hello hello;
    hello.min_protocol_version = 1;
    hello.max_protocol_version = 2;
    hello.cluster_id = std::string(below(65), 'c');
    hello.bootstrap_settings_hash = number();
    hello.node_id = NodeId{number()};
    hello.addr = "kv-3:7379";
    hello.shard_count = static_cast<std::uint32_t>(below(33));
    return hello;
  }

  std::mt19937_64 raw_;
};

// Views into texts that live as long as the call.
template <class Then>
auto with_value(Random& random, Then then) {
  const std::string data = random.text();
  const auto type = static_cast<ValueType>(random.below(6));
  StoredValue value{type, data, random.number(), {}, Index{random.number()}};
  if (random.one_in(3)) value.expires_at_ms = random.number();
  return then(value);
}

template <class Then>
auto with_operation(Random& random, Then then) {
  std::vector<std::string> arguments(random.below(5));
  constexpr std::uint8_t kTypes[] = {1, 2, 3, 4, 7, 9, 15, 16, 17, 18, 19};
  const std::uint8_t type = kTypes[random.below(std::size(kTypes))];
  Operation operation{static_cast<OperationType>(type), random.number(), {}};
  for (std::string& argument : arguments) {
    argument = random.text();
    operation.arguments.push_back(argument);
  }
  const std::string permissions = random.one_in(3) ? random.text() : "";
  operation.permissions = permissions;
  operation.database = random.number_32();
  operation.extra_database_count = random.number_32();
  operation.is_blocking_retry = random.one_in(3);
  for (std::uint64_t* number :
       {&operation.max_value_size_bytes, &operation.max_transaction_size_bytes,
        &operation.max_key_size_bytes, &operation.max_steps,
        &operation.preceding_message.source.value, &operation.preceding_message.number,
        &operation.max_memory_bytes})
    *number = random.number();
  operation.scope = {static_cast<KeyScope::Kind>(random.below(4)),
                     static_cast<Slot>(random.below(kSlotCount))};
  return then(operation);
}

// ---- The records in the shape of proto/seshat.proto ---------------------------------------------

template <class Record>
struct Versioned : Record {
  std::uint32_t version = 1;
};

std::string nanopb_field(const raft::HardState& state) {
  return protobuf::encode<proto::RaftHardState>(Versioned<raft::HardState>{state});
}

std::string nanopb_field(const StoredValue& value) {
  return protobuf::encode<proto::StoredValue>(
      Versioned<StoredValue>{value, value.type == ValueType::kString ? 1U : 6U});
}

std::string nanopb_field(const Operation& operation) {
  return protobuf::encode<proto::Operation>(
      Versioned<Operation>{operation, operation_format_version(operation.cluster_version)});
}

std::string nanopb_field(const std::vector<raft::Entry>& entries) {
  const raft::Entry& first = entries.front();
  struct Row : Versioned<raft::Entry> {
    std::string data = {};
    std::vector<std::string> following_entries = {};
  } row{{first, entries.size() > 1 ? 6 : codec::record_version_of(first)}};
  if (first.data) row.data = *first.data;
  if (first.configuration)
    row.data = protobuf::encode<proto::RaftConfiguration>(*first.configuration);
  for (std::size_t i = 1; i < entries.size(); ++i)
    row.following_entries.push_back(nanopb_field(std::vector{entries[i]}));
  return protobuf::encode<proto::VersionedLogEntry>(row);
}

std::string nanopb_field(const AppliedState& state) {
  struct Flat : Versioned<AppliedState> {
    std::optional<raft::Configuration> configuration = {};
    std::vector<codec::DatabaseStateWithIndex> databases = {};
    std::optional<DatabaseRules> rules = {};
  } flat{{state}};
  if (!state.rules.is_default()) flat.rules = state.rules;
  if (state.configuration_index != Index{}) flat.configuration = state.configuration;
  flat.version = 6;
  state.databases.for_each([&](std::uint32_t i, const DatabaseState& database) {
    if (database != DatabaseState{DatabaseStates::initial_storage_number(i)})
      flat.databases.push_back({i, database});
  });
  if (!must_store_database_states(state)) flat.next_storage_number = 0;
  return protobuf::encode<proto::AppliedState>(flat);
}

std::string nanopb_field(const Frame& frame) {
  struct Flat : Frame {
    std::vector<
        codec::WireRaftMessage<std::vector<std::string>, std::optional<raft::Configuration>>>
        messages = {};
    std::vector<std::string> remote_reads{}, remote_replies{}, backup_requests{}, backup_replies{},
        shard_reports{}, sql_reports{}, sql_tunnels{}, key_accesses{};
  } flat{frame};
  for (const PeerMessage& message : frame.messages) {
    const codec::WireRaftMessageView written = codec::detail::to_wire_message(message);
    flat.messages.push_back({written});
    for (const raft::Entry& entry : written.entries)
      flat.messages.back().entries.push_back(nanopb_field(std::vector{entry}));
    if (written.configuration != nullptr)
      flat.messages.back().configuration = *written.configuration;
  }
  const std::map<EncodedMessageKind, std::vector<std::string>*> fields = {
      {EncodedMessageKind::kRemoteRead, &flat.remote_reads},
      {EncodedMessageKind::kRemoteReply, &flat.remote_replies},
      {EncodedMessageKind::kBackupRequest, &flat.backup_requests},
      {EncodedMessageKind::kBackupReply, &flat.backup_replies},
      {EncodedMessageKind::kShardReport, &flat.shard_reports},
      {EncodedMessageKind::kSqlReport, &flat.sql_reports},
      {EncodedMessageKind::kSqlTunnel, &flat.sql_tunnels},
      {EncodedMessageKind::kKeyAccesses, &flat.key_accesses}};
  for (const auto& [kind, bytes] : frame.encoded) fields.at(kind)->push_back(bytes);
  return protobuf::encode<proto::Frame>(flat);
}

// The fields of a message, by their numbers.
std::map<std::uint32_t, std::string> fields_of(std::string_view bytes) {
  std::map<std::uint32_t, std::string> fields;
  for (wire::Reader in(bytes); in.next();
       bytes.remove_prefix(bytes.size() - in.remaining_bytes())) {
    fields[in.field_number()] += bytes.substr(0, bytes.size() - in.remaining_bytes());
  }
  return fields;
}

// Calls check(record, its fast decoder) for random records of each kind.
void for_random_records(const auto& check) {
  Random random(1);
  for (int round = 0; round < 3000; ++round) {
    const auto number = [&] { return random.number(); };
    check(raft::HardState{{number()}, {number()}, {number()}, {{number()}, {number()}}},
          codec::decode_hard_state);
    check(random.entries(), codec::decode_entries);
    check(random.applied_state(), codec::decode_applied_state);
    check(random.frame(), codec::decode_frame);
    with_value(random, [&](const auto& value) { check(value, codec::decode_stored_value); });
    with_operation(random,
                   [&](const auto& operation) { check(operation, codec::decode_operation); });
  }
}

}  // namespace

TEST_CASE("the fast encoder writes the bytes that nanopb writes", "[codec][wire]") {
  for_random_records(
      [](const auto& record, auto) { REQUIRE(by_hand(record) == nanopb_field(record)); });
}

TEST_CASE("the fast decoder reads nanopb's fields in any order, and skips unknown ones",
          "[codec][wire]") {
  for_random_records([](const auto& record, auto decode) {
    const std::string bytes = nanopb_field(record);
    std::string reversed;
    for (const auto& [number, field] : fields_of(bytes)) reversed.insert(0, field + "\xf8\x07\x01");
    for (const std::string& input : {bytes, reversed}) {
      const auto read = decode(input);
      REQUIRE(read);
      REQUIRE(nanopb_field(*read) == bytes);
    }
  });
}

}  // namespace seshat::wire_codec_test
