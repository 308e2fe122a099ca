// SPDX-License-Identifier: Apache-2.0
// seshat/peer/codec.hpp - encodes and decodes the messages between nodes: frames, calls and
// snapshots.
//
// The records inside these messages are encoded by format/codec.hpp, in the same style. Input is
// untrusted: malformed bytes give an error, and no length is trusted. All encode() functions append
// to `out`.
//
// Threads: any. Needs: format/codec.hpp.
#ifndef SESHAT_PEER_CODEC_HPP
#define SESHAT_PEER_CODEC_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <tuple>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/fields.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/snapshot_rows.hpp"
#include "seshat/raft.hpp"

namespace seshat::codec {

// ---- Fields -------------------------------------------------------------------------------------

// The maximum number of forwarded, published or encoded messages in a frame. Without a limit, a
// frame of empty requests would be small on the wire but huge in memory.
inline constexpr std::size_t kMaxMessagesPerFrameField = 65'536;
inline constexpr std::size_t kMaxTraceSpans = 256;  // ample: a typical trace has about 20 spans

// Passes each field of `request` to the visitor `field`, for protobuf encoding or decoding.
void describe(auto& field, SameIgnoringConst<ForwardedRequest> auto& request) {
  proto::ForwardedRequest::describe(field, request);
}

void describe(auto& field, SameIgnoringConst<TraceSpan> auto& span) {
  proto::TraceSpan::describe(field, span);
}

void describe(auto& field, SameIgnoringConst<ForwardedReply> auto& reply) {
  proto::ForwardedReply::describe(field, reply, kMaxTraceSpans);
}

void describe(auto& field, SameIgnoringConst<PubSubMessage> auto& pubsub_message) {
  proto::PubSubMessage::describe(field, pubsub_message);
}

// ---- Raft messages: one struct per type in memory, one flat layout for all types on the wire ----

// The type of a Raft message on the wire. These numbers must never change.
enum class RaftMessageType : std::uint8_t {
  kUnknown = 0,
  kRequestVote = 1,
  kRequestVoteReply = 2,
  kAppendEntries = 3,
  kAppendEntriesReply = 4,
  kTimeoutNow = 5,
  kInstallSnapshot = 6,
};

// The scalar fields of all types of Raft messages.
struct RaftMessageScalarFields {
  RaftMessageType type = RaftMessageType::kUnknown;
  GroupId group;
  NodeId from;
  NodeId to;
  Term term;
  Index log_index;  // last_log_index, prev_log_index, match_index or rejected_index
  Term log_term;    // last_log_term, prev_log_term or conflict_term
  Index commit_index;
  std::uint64_t heartbeat_round = 0;   // heartbeat round number (raft::AppendEntries::round)
  std::uint32_t vote_withhold_ms = 0;  // how long the follower promises not to vote
  Index conflict_index;
  bool success = false;  // AppendEntriesReply::success or RequestVoteReply::granted
  bool pre_vote = false;
  bool is_leadership_transfer = false;  // the election is part of a leadership transfer
  Index compactable_index;
  Index configuration_index;
  // The leader requests reply_delay_us and disk_sync_us, for tracing.
  bool wants_follower_timings = false;
  std::uint32_t reply_delay_us = 0;  // how long the follower took to reply
  std::uint32_t disk_sync_us = 0;    // how long the follower's disk sync took
  // The index that a follower must reach after it has lost log entries. Until then, the follower
  // does not count towards commits. 0 if nothing was lost.
  Index catch_up_index;
  bool is_replica_empty = false;  // the follower has no data and needs a snapshot
};

// A Raft message in its wire layout. A message that is being encoded only points to its entries and
// configuration. A decoded message owns them.
template <class Entries, class Configuration>
struct WireRaftMessage : RaftMessageScalarFields {
  Entries entries = {};
  Configuration configuration = {};
};
using WireRaftMessageView =
    WireRaftMessage<std::span<const raft::Entry>, const raft::Configuration*>;
using OwnedWireRaftMessage = WireRaftMessage<std::vector<raft::Entry>, raft::Configuration>;

template <class Message>
  requires SameIgnoringConst<Message, WireRaftMessageView> ||
           SameIgnoringConst<Message, OwnedWireRaftMessage>
void describe(auto& field, Message& message) {
  proto::RaftMessage::describe(field, message);
}

namespace detail {

// Calls visit_pair(field, member) for each scalar member of the Raft message `body`. `field` is the
// member's counterpart in the wire layout `wire_message`. Returns the type of the message.
template <class Body>
RaftMessageType visit_wire_and_body_fields([[maybe_unused]] auto visit_pair,
                                           RaftMessageScalarFields& wire_message, Body& body) {
  if constexpr (SameIgnoringConst<Body, raft::RequestVote>) {
    visit_pair(wire_message.log_index, body.last_log_index);
    visit_pair(wire_message.log_term, body.last_log_term);
    visit_pair(wire_message.pre_vote, body.pre_vote);
    visit_pair(wire_message.is_leadership_transfer, body.transfer);
    return RaftMessageType::kRequestVote;
  } else if constexpr (SameIgnoringConst<Body, raft::RequestVoteReply>) {
    visit_pair(wire_message.success, body.granted);
    visit_pair(wire_message.pre_vote, body.pre_vote);
    return RaftMessageType::kRequestVoteReply;
  } else if constexpr (SameIgnoringConst<Body, raft::AppendEntries>) {
    visit_pair(wire_message.log_index, body.prev_log_index);
    visit_pair(wire_message.log_term, body.prev_log_term);
    visit_pair(wire_message.commit_index, body.commit_index);
    visit_pair(wire_message.heartbeat_round, body.round);
    visit_pair(wire_message.compactable_index, body.compactable_index);
    visit_pair(wire_message.wants_follower_timings, body.asks_for_times);
    visit_pair(wire_message.catch_up_index, body.catch_up_index);
    return RaftMessageType::kAppendEntries;
  } else if constexpr (SameIgnoringConst<Body, raft::AppendEntriesReply>) {
    visit_pair(wire_message.success, body.success);
    visit_pair(wire_message.log_index, body.success ? body.match_index : body.rejected_index);
    visit_pair(wire_message.log_term, body.conflict_term);
    visit_pair(wire_message.heartbeat_round, body.round);
    visit_pair(wire_message.vote_withhold_ms, body.withhold_ms);
    visit_pair(wire_message.conflict_index, body.conflict_index);
    visit_pair(wire_message.reply_delay_us, body.times.held_us);
    visit_pair(wire_message.disk_sync_us, body.times.sync_us);
    visit_pair(wire_message.is_replica_empty, body.is_empty);
    return RaftMessageType::kAppendEntriesReply;
  } else if constexpr (SameIgnoringConst<Body, raft::InstallSnapshot>) {
    visit_pair(wire_message.log_index, body.snapshot.last_included_index);
    visit_pair(wire_message.log_term, body.snapshot.last_included_term);
    visit_pair(wire_message.configuration_index, body.snapshot.configuration_index);
    return RaftMessageType::kInstallSnapshot;
  }
  return RaftMessageType::kTimeoutNow;
}

// Converts `message` to its wire layout. The result refers to `message`.
inline WireRaftMessageView to_wire_message(const PeerMessage& message) {
  const auto& [from, to, term, body] = message.message;
  WireRaftMessageView wire_message;
  std::tie(wire_message.group, wire_message.from, wire_message.to, wire_message.term) =
      std::tie(message.group, from, to, term);
  const auto copy_to_wire = [](auto& field, const auto& member) { field = member; };
  wire_message.type = std::visit(
      [&](const auto& typed_body) {
        return visit_wire_and_body_fields(copy_to_wire, wire_message, typed_body);
      },
      body);
  if (const auto* append = std::get_if<raft::AppendEntries>(&body))
    wire_message.entries = append->entries;
  if (const auto* install = std::get_if<raft::InstallSnapshot>(&body))
    wire_message.configuration = &install->snapshot.configuration;
  return wire_message;
}

// Converts a wire message to a Raft message of type Body.
template <class Body>
bool from_wire_message_as(OwnedWireRaftMessage& wire_message, PeerMessage& message) {
  auto& [from, to, term, body_variant] = message.message;
  std::tie(message.group, from, to, term) =
      std::tie(wire_message.group, wire_message.from, wire_message.to, wire_message.term);
  Body& body = body_variant.emplace<Body>();
  visit_wire_and_body_fields([](const auto& field, auto& member) { member = field; }, wire_message,
                             body);
  if constexpr (SameIgnoringConst<Body, raft::AppendEntries>)
    body.entries = std::move(wire_message.entries);
  if constexpr (SameIgnoringConst<Body, raft::InstallSnapshot>)
    body.snapshot.configuration = wire_message.configuration;
  return true;
}

// Moves a decoded message into `message`. Returns false if this release does not know its type.
inline bool try_from_wire_message(OwnedWireRaftMessage& wire_message, PeerMessage& message) {
  switch (wire_message.type) {
    case RaftMessageType::kRequestVote:
      return from_wire_message_as<raft::RequestVote>(wire_message, message);
    case RaftMessageType::kRequestVoteReply:
      return from_wire_message_as<raft::RequestVoteReply>(wire_message, message);
    case RaftMessageType::kAppendEntries:
      return from_wire_message_as<raft::AppendEntries>(wire_message, message);
    case RaftMessageType::kAppendEntriesReply:
      return from_wire_message_as<raft::AppendEntriesReply>(wire_message, message);
    case RaftMessageType::kTimeoutNow:
      return from_wire_message_as<raft::TimeoutNow>(wire_message, message);
    case RaftMessageType::kInstallSnapshot:
      return from_wire_message_as<raft::InstallSnapshot>(wire_message, message);
    default:
      return false;
  }
}

}  // namespace detail

// ---- Frames -------------------------------------------------------------------------------------

// Returns `message` in the flat form that is written as protobuf.
template <class Out>
WireRaftMessageView as_encodable_record(const PeerMessage& message,
                                        const FieldWriter<Out>& /*writer*/) {
  return detail::to_wire_message(message);
}

// Decodes a Raft message and appends it to `messages`. Returns false if `bytes` is malformed.
// Unknown message types from newer nodes are skipped.
inline bool decode_list_element(std::vector<PeerMessage>& messages, std::string_view bytes,
                                const FieldReader& /*reader*/) {
  OwnedWireRaftMessage wire_message;
  if (!read_record(bytes, wire_message)) return false;
  if (!detail::try_from_wire_message(wire_message, messages.emplace_back())) messages.pop_back();
  return true;
}

// Encodes an optional field of a frame with nanopb. The next overload decodes it.
template <class Message, class Out>
void visit_nanopb_field(FieldWriter<Out>& field, std::uint32_t field_number,
                        const auto& optional_record) {
  if (optional_record) field.encoded(field_number, protobuf::encode<Message>(*optional_record));
}

template <class Message>
void visit_nanopb_field(FieldReader& field, std::uint32_t field_number, auto& optional_record) {
  field.encoded(field_number, field_number, [&](std::uint32_t, std::string_view bytes) {
    return protobuf::decode<Message>(bytes, optional_record.emplace());
  });
}

template <SameIgnoringConst<Frame> Record>
void describe(auto& field, Record& frame) {
  visit_nanopb_field<proto::Hello>(field, 1, frame.hello);
  visit_nanopb_field<proto::HelloReply>(field, 2, frame.hello_reply);
  field(3, frame.messages);
  visit_nanopb_field<proto::NodeStatus>(field, 4, frame.status);
  field(5, frame.forwarded, kMaxMessagesPerFrameField);
  field(6, frame.forwarded_replies, kMaxMessagesPerFrameField);
  field(7, frame.confirms_receipt);
  field(8, frame.body_size_bytes);
  field(9, frame.body_chunk);
  field(10, frame.pubsub_messages, kMaxMessagesPerFrameField);
  if constexpr (std::is_const_v<Record>) {
    for (const auto& [kind, bytes] : frame.encoded) field.encoded(to_uint64(kind), bytes);
  } else {
    using enum EncodedMessageKind;
    const auto add_message = [&](std::uint32_t field_number, std::string_view bytes) {
      frame.encoded.push_back({static_cast<EncodedMessageKind>(field_number), std::string(bytes)});
      return frame.encoded.size() <= kMaxMessagesPerFrameField;
    };
    field.encoded(to_uint64(kFirst), to_uint64(kLast), add_message);
    field.encoded(to_uint64(kKeyAccesses), to_uint64(kKeyAccesses), add_message);
  }
  field(18, frame.stream_token);
  field(19, frame.status_sequence_number);
  field(20, frame.sent_bytes);
  field(21, frame.acked_bytes);
}

namespace detail {

[[nodiscard]] inline bool is_valid(const Frame& frame) {
  const auto has_id = [](const auto& forwarded) { return forwarded.id != 0; };
  const auto has_valid_role = [](const GroupStatus& group) {
    return group.role <= raft::Role::kLeader;
  };
  return std::ranges::all_of(frame.forwarded, has_id) &&
         std::ranges::all_of(frame.forwarded_replies, has_id) &&
         (!frame.status || std::ranges::all_of(frame.status->groups, has_valid_role));
}

}  // namespace detail

inline void encode(const Frame& frame, std::string& out) { append_record(out, frame); }

inline Result<Frame> decode_frame(std::string_view bytes) {
  Frame frame;
  if (!read_record(bytes, frame) || !detail::is_valid(frame)) {
    return detail::damaged_record_error("Frame", "it is incomplete or damaged");
  }
  // Skip published messages of kinds that only newer releases know.
  std::erase_if(frame.pubsub_messages, [](const PubSubMessage& message) {
    return message.kind > PubSubMessageKind::kCountsMissed;
  });
  return frame;
}

// ---- Calls --------------------------------------------------------------------------------------

inline void encode(const CallRequest& request, std::string& out) {
  out += protobuf::encode<proto::CallRequest>(request);
}

inline Result<CallRequest> decode_call_request(std::string_view bytes) {
  CallRequest request;
  if (!protobuf::decode<proto::CallRequest>(bytes, request)) {
    return detail::damaged_record_error("CallRequest", "it is incomplete or damaged");
  }
  const AdminAction action = request.admin ? request.admin->action : AdminAction::kLeave;
  if (action < AdminAction::kLeave || action > AdminAction::kRecordBackup ||
      action == AdminAction::kCompact) {
    return detail::damaged_record_error("CallRequest", "its action is unknown");
  }
  return request;
}

inline void encode(const CallReply& reply, std::string& out) {
  out += protobuf::encode<proto::CallReply>(reply);
}

inline Result<CallReply> decode_call_reply(std::string_view bytes) {
  CallReply reply;
  if (!protobuf::decode<proto::CallReply>(bytes, reply) ||
      (reply.shard_map && !is_valid(*reply.shard_map)) ||
      (reply.membership && !is_valid(*reply.membership))) {
    return detail::damaged_record_error("CallReply", "it is incomplete or damaged");
  }
  if (reply.status <= CallStatus::kInProgress) return reply;
  return detail::damaged_record_error("CallReply", "its status is unknown");
}

// ---- Snapshots ----------------------------------------------------------------------------------

// A snapshot offer in its wire layout.
struct WireSnapshotOffer {
  WireRaftMessage<std::vector<std::string_view>, std::optional<raft::Configuration>> message;
  std::string cluster_id;
  SnapshotMetadata metadata;
};

// A frame of a snapshot transfer in its wire layout: either the offer or a chunk of rows.
struct WireSnapshotFrame {
  std::optional<WireSnapshotOffer> offer;
  std::optional<SnapshotChunk> chunk;
};

inline void encode(const SnapshotOffer& offer, std::string& out) {
  const WireRaftMessageView message = detail::to_wire_message(offer.message);
  WireSnapshotOffer wire_offer{{message}, offer.cluster_id, offer.metadata};
  if (message.configuration != nullptr) wire_offer.message.configuration = *message.configuration;
  out += protobuf::encode<proto::SnapshotFrame>(WireSnapshotFrame{std::move(wire_offer), {}});
}

inline void encode(const SnapshotChunk& chunk, std::string& out) {
  out += protobuf::encode<proto::SnapshotFrame>(WireSnapshotFrame{{}, chunk});
}

inline Result<SnapshotFrame> decode_snapshot_frame(std::string_view bytes) {
  WireSnapshotFrame wire_frame;
  if (!protobuf::decode<proto::SnapshotFrame>(bytes, wire_frame))
    return detail::damaged_record_error("SnapshotFrame", "it is incomplete or damaged");
  if (wire_frame.offer.has_value() == wire_frame.chunk.has_value()) {
    return detail::damaged_record_error("SnapshotFrame",
                                        "it must contain either an offer or a chunk");
  }
  if (wire_frame.chunk) return SnapshotFrame(*std::move(wire_frame.chunk));
  SnapshotOffer offer{
      {}, std::move(wire_frame.offer->cluster_id), std::move(wire_frame.offer->metadata)};
  OwnedWireRaftMessage message{
      wire_frame.offer->message,
      {},
      wire_frame.offer->message.configuration.value_or(raft::Configuration{})};
  if (message.type != RaftMessageType::kInstallSnapshot ||
      !detail::try_from_wire_message(message, offer.message)) {
    return detail::damaged_record_error("SnapshotFrame", "its offer is not an InstallSnapshot");
  }
  const auto metadata_error = detail::check_decoded_record(
      "SnapshotMetadata", offer.metadata.version, is_valid(offer.metadata));
  if (metadata_error) return *metadata_error;
  return SnapshotFrame(std::move(offer));
}

inline void encode(const SnapshotReply& reply, std::string& out) {
  out += protobuf::encode<proto::SnapshotReply>(reply);
}

inline Result<SnapshotReply> decode_snapshot_reply(std::string_view bytes) {
  SnapshotReply reply;
  if (!protobuf::decode<proto::SnapshotReply>(bytes, reply)) {
    return detail::damaged_record_error("SnapshotReply", "it is incomplete or damaged");
  }
  if (reply.status <= SnapshotReply::Status::kRefused) return reply;
  return detail::damaged_record_error("SnapshotReply", "its status is unknown");
}

}  // namespace seshat::codec

#endif  // SESHAT_PEER_CODEC_HPP
