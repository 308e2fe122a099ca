// seshat/peer/codec.hpp - encodes and decodes the messages between nodes: frames, calls and
// snapshots.
//
// It works like format/codec.hpp, which encodes the records inside. Input is untrusted: malformed
// bytes give an error, and no length is trusted.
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
#include <utility>
#include <variant>
#include <vector>

#include "seshat/base/result.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/fields.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/wire.hpp"
#include "seshat/raft.hpp"

namespace seshat::codec {

// All encode() functions append to `out`.
void encode(const Frame& frame, std::string& out);
[[nodiscard]] Result<Frame> decode_frame(std::string_view bytes);

void encode(const CallRequest& request, std::string& out);
[[nodiscard]] Result<CallRequest> decode_call_request(std::string_view bytes);
void encode(const CallReply& reply, std::string& out);
[[nodiscard]] Result<CallReply> decode_call_reply(std::string_view bytes);

// These write a SnapshotFrame with one of its two parts.
void encode(const SnapshotOffer& offer, std::string& out);
void encode(const SnapshotChunk& chunk, std::string& out);
[[nodiscard]] Result<SnapshotFrame> decode_snapshot_frame(std::string_view bytes);
void encode(const SnapshotReply& reply, std::string& out);
[[nodiscard]] Result<SnapshotReply> decode_snapshot_reply(std::string_view bytes);

// ---- Fields -------------------------------------------------------------------------------------

// Limits for one frame: empty requests would use far more memory than bytes on the wire.
inline constexpr std::size_t kMaxForwarded = 65'536;
inline constexpr std::size_t kMaxSteps = 256;  // a trace has about twenty

void describe(auto& field, Is<ForwardedRequest> auto& request) {
  field(1, request.id);
  field(2, request.group);
  field(3, request.operation);
  field(4, request.after_id);
  field(5, request.term);
  field(6, request.steps_from_us);
}

void describe(auto& field, Is<TraceStep> auto& step) {
  field(1, step.name);
  field(2, step.node);
  field(3, step.depth);
  field(4, step.begin_us);
  field(5, step.took_us);
}

void describe(auto& field, Is<ForwardedReply> auto& reply) {
  field(1, reply.id);
  field(2, reply.refusal);
  field(3, reply.index);
  field(4, reply.time_ms);
  field(5, reply.outcome);
  field(6, reply.integer);
  field(7, reply.reply);
  field(8, reply.steps, kMaxSteps);
  field(9, reply.was_slow);
}

void describe(auto& field, Is<PublishedPart> auto& published) {
  field(1, published.kind);
  field(2, published.number);
  field(3, published.channel_size_bytes);
  field(4, published.size_bytes);
  field(5, published.offset);
  field(6, published.part);
  field(7, published.after_entry);
  field(8, published.after_group);
}

// =================================================================================================
// Bodies
// =================================================================================================

// ---- Raft messages: a struct for each on our side, one flat message on the wire -----------------

// These numbers must never change.
enum class MessageType : std::uint8_t {
  kUnknown = 0,
  kRequestVote = 1,
  kRequestVoteReply = 2,
  kAppendEntries = 3,
  kAppendEntriesReply = 4,
  kTimeoutNow = 5,
  kInstallSnapshot = 6,
};

// The numbers of all messages.
struct MessageNumbers {
  MessageType type = MessageType::kUnknown;
  GroupId group;
  NodeId from;
  NodeId to;
  Term term;
  Index log_index;  // last_log_index, prev_log_index, match_index or rejected_index
  Term log_term;    // last_log_term, prev_log_term or conflict_term
  Index commit_index;
  std::uint64_t round = 0;
  std::uint32_t withhold_ms = 0;
  Index conflict_index;
  bool success = false;  // or granted
  bool pre_vote = false;
  bool transfer = false;
  Index compactable_index;
  Index configuration_index;
  bool asks_for_times = false;
  std::uint32_t held_us = 0;
  std::uint32_t sync_us = 0;
  Index catch_up_index;
  bool is_empty = false;
};

// Written: std::span<const raft::Entry> and a pointer. Read: a vector and a configuration.
template <class Entries, class Configuration>
struct FlatMessage : MessageNumbers {
  Entries entries = {};
  Configuration configuration = {};
};
using WrittenMessage = FlatMessage<std::span<const raft::Entry>, const raft::Configuration*>;
using ReadMessage = FlatMessage<std::vector<raft::Entry>, raft::Configuration>;

template <class Message>
  requires Is<Message, WrittenMessage> || Is<Message, ReadMessage>
void describe(auto& field, Message& message) {
  field(1, message.type);
  field(2, message.group);
  field(3, message.from);
  field(4, message.to);
  field(5, message.term);
  field(6, message.log_index);
  field(7, message.log_term);
  field(8, message.commit_index);
  field(9, message.round);
  field(10, message.withhold_ms);
  field(11, message.conflict_index);
  field(12, message.success);
  field(13, message.pre_vote);
  field(14, message.transfer);
  field(15, message.entries);
  field(16, message.compactable_index);
  field(17, message.configuration);
  field(18, message.configuration_index);
  field(19, message.asks_for_times);
  field(20, message.held_us);
  field(21, message.sync_us);
  field(22, message.catch_up_index);
  field(23, message.is_empty);
}

namespace detail {

// Version 0.1 supports a single version of the protocol, and names it as the lowest one.
inline void complete(Hello& hello) {
  hello.max_protocol_version = std::max(hello.min_protocol_version, hello.max_protocol_version);
}

inline void fill(WrittenMessage& out, const raft::RequestVote& body) {
  out.type = MessageType::kRequestVote;
  out.log_index = body.last_log_index;
  out.log_term = body.last_log_term;
  out.pre_vote = body.pre_vote;
  out.transfer = body.transfer;
}

inline void fill(WrittenMessage& out, const raft::RequestVoteReply& body) {
  out.type = MessageType::kRequestVoteReply;
  out.success = body.granted;
  out.pre_vote = body.pre_vote;
}

inline void fill(WrittenMessage& out, const raft::AppendEntries& body) {
  out.type = MessageType::kAppendEntries;
  out.log_index = body.prev_log_index;
  out.log_term = body.prev_log_term;
  out.commit_index = body.commit_index;
  out.round = body.round;
  out.entries = body.entries;
  out.compactable_index = body.compactable_index;
  out.asks_for_times = body.asks_for_times;
  out.catch_up_index = body.catch_up_index;
}

inline void fill(WrittenMessage& out, const raft::AppendEntriesReply& body) {
  out.type = MessageType::kAppendEntriesReply;
  out.success = body.success;
  out.log_index = body.success ? body.match_index : body.rejected_index;
  out.log_term = body.conflict_term;
  out.round = body.round;
  out.withhold_ms = body.withhold_ms;
  out.conflict_index = body.conflict_index;
  out.held_us = body.times.held_us;
  out.sync_us = body.times.sync_us;
  out.is_empty = body.is_empty;
}

inline void fill(WrittenMessage& out, const raft::TimeoutNow&) {
  out.type = MessageType::kTimeoutNow;
}

inline void fill(WrittenMessage& out, const raft::InstallSnapshot& body) {
  out.type = MessageType::kInstallSnapshot;
  out.log_index = body.snapshot.last_included_index;
  out.log_term = body.snapshot.last_included_term;
  out.configuration = &body.snapshot.configuration;
  out.configuration_index = body.snapshot.configuration_index;
}

// The result refers to `message`.
inline WrittenMessage flat(const PeerMessage& message) {
  WrittenMessage out;
  out.group = message.group;
  out.from = message.message.from;
  out.to = message.message.to;
  out.term = message.message.term;
  std::visit([&](const auto& body) { fill(out, body); }, message.message.body);
  return out;
}

inline raft::AppendEntriesReply append_reply_of(const MessageNumbers& in) {
  raft::AppendEntriesReply reply;
  reply.success = in.success;
  (in.success ? reply.match_index : reply.rejected_index) = in.log_index;
  reply.round = in.round;
  reply.withhold_ms = in.withhold_ms;
  reply.conflict_index = in.conflict_index;
  reply.conflict_term = in.log_term;
  reply.times = {in.held_us, in.sync_us};
  reply.is_empty = in.is_empty;
  return reply;
}

inline bool set_body(ReadMessage& in, raft::Message& out) {
  switch (in.type) {
    case MessageType::kRequestVote:
      out.body = raft::RequestVote{in.log_index, in.log_term, in.pre_vote, in.transfer};
      return true;
    case MessageType::kRequestVoteReply:
      out.body = raft::RequestVoteReply{in.success, in.pre_vote};
      return true;
    case MessageType::kAppendEntries:
      out.body = raft::AppendEntries{in.log_index,      in.log_term,          in.commit_index,
                                     in.round,          in.compactable_index, std::move(in.entries),
                                     in.asks_for_times, in.catch_up_index};
      return true;
    case MessageType::kAppendEntriesReply:
      out.body = append_reply_of(in);
      return true;
    case MessageType::kTimeoutNow:
      out.body = raft::TimeoutNow{};
      return true;
    case MessageType::kInstallSnapshot:
      out.body = raft::InstallSnapshot{
          {in.log_index, in.log_term, std::move(in.configuration), in.configuration_index}};
      return true;
    default:
      return false;
  }
}

// False: the type is unknown to this program.
inline bool take_message(ReadMessage& in, PeerMessage& message) {
  message.group = in.group;
  message.message.from = in.from;
  message.message.to = in.to;
  message.message.term = in.term;
  return set_body(in, message.message);
}

}  // namespace detail

// ---- Frames -------------------------------------------------------------------------------------

template <class Out>
WrittenMessage written(const PeerMessage& message, const FieldWriter<Out>& /*by*/) {
  return detail::flat(message);
}

// Unknown types from newer nodes are skipped. The protocol version says which types both nodes know.
inline bool read_into(std::vector<PeerMessage>& messages, std::string_view bytes,
                      const FieldReader& /*by*/) {
  ReadMessage in;
  if (!read(bytes, in)) return false;
  if (!detail::take_message(in, messages.emplace_back())) messages.pop_back();
  return true;
}

// A field of a frame that nanopb converts.
template <class Message, class Out>
void by_nanopb(FieldWriter<Out>& field, std::uint32_t number, const auto& record) {
  if (record) field.encoded(number, protobuf::encode<Message>(*record));
}

template <class Message>
void by_nanopb(FieldReader& field, std::uint32_t number, auto& record) {
  field.encoded(number, number, [&](std::uint32_t, std::string_view bytes) {
    return protobuf::decode<Message>(bytes, record.emplace());
  });
}

template <Is<Frame> Record>
void describe(auto& field, Record& frame) {
  by_nanopb<proto::Hello>(field, 1, frame.hello);
  by_nanopb<proto::HelloReply>(field, 2, frame.hello_reply);
  field(3, frame.messages);
  by_nanopb<proto::NodeStatus>(field, 4, frame.status);
  field(5, frame.forwarded, kMaxForwarded);
  field(6, frame.forwarded_replies, kMaxForwarded);
  field(7, frame.heard);
  field(8, frame.body_size_bytes);
  field(9, frame.piece);
  field(10, frame.published, kMaxForwarded);
  if constexpr (std::is_const_v<Record>) {
    for (const auto& [kind, bytes] : frame.encoded) field.encoded(number_of(kind), bytes);
  } else {
    field.encoded(number_of(MessageKind::kFirst), number_of(MessageKind::kLast),
                  [&](std::uint32_t number, std::string_view bytes) {
                    frame.encoded.push_back({static_cast<MessageKind>(number), std::string(bytes)});
                    return frame.encoded.size() <= kMaxForwarded;
                  });
  }
}

namespace detail {

[[nodiscard]] inline bool is_valid(const Frame& frame) {
  const auto has_id = [](const auto& forwarded) { return forwarded.id != 0; };
  const auto has_role = [](const GroupStatus& group) { return group.role <= raft::Role::kLeader; };
  return std::ranges::all_of(frame.forwarded, has_id) &&
         std::ranges::all_of(frame.forwarded_replies, has_id) &&
         (!frame.status || std::ranges::all_of(frame.status->groups, has_role));
}

}  // namespace detail

// Its parts are appended one by one, because counting the bytes of all of them first would be slow.
inline void encode(const Frame& frame, std::string& out) {
  wire::Writer writer(out, 0);
  FieldWriter<wire::Writer> fields(writer);
  describe(fields, frame);
}

inline Result<Frame> decode_frame(std::string_view bytes) {
  Frame frame;
  if (!read(bytes, frame) || !detail::is_valid(frame)) {
    return detail::undecodable("Frame", "it is incomplete or damaged");
  }
  for (Hello* hello : {frame.hello ? &*frame.hello : nullptr,
                       frame.hello_reply ? &frame.hello_reply->self : nullptr}) {
    if (hello != nullptr) detail::complete(*hello);
  }
  // Kinds that only newer nodes know are skipped.
  std::erase_if(frame.published,
                [](const PublishedPart& part) { return part.kind > PublishedKind::kCountReply; });
  return frame;
}

// ---- Calls --------------------------------------------------------------------------------------

inline void encode(const CallRequest& request, std::string& out) {
  out += protobuf::encode<proto::CallRequest>(request);
}

inline Result<CallRequest> decode_call_request(std::string_view bytes) {
  CallRequest request;
  if (!protobuf::decode<proto::CallRequest>(bytes, request)) {
    return detail::undecodable("CallRequest", "it is incomplete or damaged");
  }
  const AdminAction action = request.admin ? request.admin->action : AdminAction::kLeave;
  if (action < AdminAction::kLeave || action > AdminAction::kPreferLeader) {
    return detail::undecodable("CallRequest", "its action is unknown");
  }
  if (request.join) detail::complete(request.join->hello);
  return request;
}

inline void encode(const CallReply& reply, std::string& out) {
  out += protobuf::encode<proto::CallReply>(reply);
}

inline Result<CallReply> decode_call_reply(std::string_view bytes) {
  CallReply reply;
  if (!protobuf::decode<proto::CallReply>(bytes, reply) || (reply.map && !is_valid(*reply.map)) ||
      (reply.membership && !is_valid(*reply.membership))) {
    return detail::undecodable("CallReply", "it is incomplete or damaged");
  }
  if (reply.status <= CallStatus::kUnderWay) return reply;
  return detail::undecodable("CallReply", "its status is unknown");
}

// ---- Snapshots ----------------------------------------------------------------------------------

struct FlatOffer {
  FlatMessage<std::vector<std::string_view>, std::optional<raft::Configuration>> message;
  std::string cluster_id;
  SnapshotMetadata metadata;
};

struct FlatSnapshotFrame {
  std::optional<FlatOffer> offer;
  std::optional<SnapshotChunk> chunk;
};

inline void encode(const SnapshotOffer& offer, std::string& out) {
  const WrittenMessage message = detail::flat(offer.message);
  FlatOffer flat{{message}, offer.cluster_id, offer.metadata};
  if (message.configuration != nullptr) flat.message.configuration = *message.configuration;
  out += protobuf::encode<proto::SnapshotFrame>(FlatSnapshotFrame{std::move(flat), {}});
}

inline void encode(const SnapshotChunk& chunk, std::string& out) {
  out += protobuf::encode<proto::SnapshotFrame>(FlatSnapshotFrame{{}, chunk});
}

inline Result<SnapshotFrame> decode_snapshot_frame(std::string_view bytes) {
  FlatSnapshotFrame in;
  if (!protobuf::decode<proto::SnapshotFrame>(bytes, in))
    return detail::undecodable("SnapshotFrame", "it is incomplete or damaged");
  if (in.offer.has_value() == in.chunk.has_value()) {
    return detail::undecodable("SnapshotFrame", "it must contain either an offer or a chunk");
  }
  if (in.chunk) return SnapshotFrame(*std::move(in.chunk));
  SnapshotOffer offer{{}, std::move(in.offer->cluster_id), std::move(in.offer->metadata)};
  ReadMessage message{
      in.offer->message, {}, in.offer->message.configuration.value_or(raft::Configuration{})};
  if (message.type != MessageType::kInstallSnapshot ||
      !detail::take_message(message, offer.message)) {
    return detail::undecodable("SnapshotFrame", "its offer is not an InstallSnapshot");
  }
  const auto fault =
      detail::fault_of("SnapshotMetadata", offer.metadata.version, is_valid(offer.metadata));
  if (fault) return *fault;
  return SnapshotFrame(std::move(offer));
}

inline void encode(const SnapshotReply& reply, std::string& out) {
  out += protobuf::encode<proto::SnapshotReply>(reply);
}

inline Result<SnapshotReply> decode_snapshot_reply(std::string_view bytes) {
  SnapshotReply reply;
  if (!protobuf::decode<proto::SnapshotReply>(bytes, reply)) {
    return detail::undecodable("SnapshotReply", "it is incomplete or damaged");
  }
  if (reply.status <= SnapshotReply::Status::kRefused) return reply;
  return detail::undecodable("SnapshotReply", "its status is unknown");
}

}  // namespace seshat::codec

#endif  // SESHAT_PEER_CODEC_HPP
