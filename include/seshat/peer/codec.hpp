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

inline constexpr std::size_t kMaxReason = 1000;
// Limits for one frame: empty requests would use far more memory than bytes on the wire.
inline constexpr std::size_t kMaxForwarded = 65'536;
inline constexpr std::size_t kMaxSteps = 256;  // a trace has about twenty

void describe(auto& field, Is<Hello> auto& hello) {
  field(1, hello.min_protocol_version);
  field(2, hello.cluster_id, kMaxClusterId);
  field.fixed(3, hello.members_hash);
  field(4, hello.node_id);
  field(5, hello.incarnation);
  field(6, hello.empty);
  field(7, hello.client_addr, kMaxAddr);
  field(8, hello.max_record_version);
  field(9, hello.max_operation_version);
  field(10, hello.max_protocol_version);
  field(11, hello.addr, kMaxAddr);
  field(12, hello.membership_version);
  field(13, hello.client_tls_port);
  field(14, hello.to);
  field(15, hello.log_is_empty);
  field(16, hello.http_addr, kMaxAddr);
  field(17, hello.shards);
  field(18, hello.zone, kMaxAddr);
}

void describe(auto& field, Is<HelloReply> auto& reply) {
  field(1, reply.accepted);
  field.reason(2, reply.reason, kMaxReason);
  field(3, reply.self);
  field(4, reply.removed);
}

void describe(auto& field, Is<StateDigest> auto& digest) {
  field(1, digest.first);
  field(2, digest.last);
  field.fixed(3, digest.hash);
}

void describe(auto& field, Is<ShardUsage> auto& usage) {
  field(1, usage.keys);
  field(2, usage.size_bytes);
  field(3, usage.writes_per_sec);
}

void describe(auto& field, Is<GroupStatus> auto& status) {
  field(1, status.group);
  field(2, status.role);
  field(3, status.term);
  field(4, status.leader);
  field(5, status.commit_index);
  field(6, status.applied_index);
  field(7, status.first_index);
  field(8, status.last_index);
  field(9, status.log_size_bytes);
  field(10, status.snapshot_index);
  field(11, status.restoring);
  field(12, status.digests, kMaxIds);
  field(13, status.has_forgotten);
  field(14, status.members);
  field(15, status.usage);
  field(16, status.lacks_replica);
  field(17, status.wants_gained_keys);
  field(18, status.wants_changed_keys);
}

void describe(auto& field, Is<NodeStatus> auto& status) {
  field(1, status.disk_low);
  field(2, status.version, kMaxVersionText);
  field(3, status.groups, kMaxIds);
  field(4, status.max_script_memory_bytes);
  field(5, status.declines_to_lead);
}

void describe(auto& field, Is<ForwardedRequest> auto& request) {
  field(1, request.id);
  field(2, request.group);
  field(3, request.operation);
  field(4, request.after_id);
  field(5, request.term);
  field(6, request.steps_from_us);
  field(7, request.is_question);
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

void describe(auto& field, Is<JoinRequest> auto& request) { field(1, request.hello); }

void describe(auto& field, Is<AdminRequest> auto& request) {
  field(1, request.action);
  field(2, request.node);
  field(3, request.force);
  field(4, request.shard);
}

void describe(auto& field, Is<CallRequest> auto& request) {
  field(1, request.from);
  field(2, request.cluster_id, kMaxClusterId);
  field(3, request.join);
  field(4, request.admin);
}

void describe(auto& field, Is<SnapshotChunk> auto& chunk) {
  field(1, chunk.number);
  field(2, chunk.rows);
  field.fixed(3, chunk.checksum);
  field(4, chunk.last);
}

void describe(auto& field, Is<SnapshotReply> auto& reply) {
  field(1, reply.status);
  field.reason(2, reply.reason, kMaxReason);
  field(3, reply.after_key);
  field(4, reply.index);
  field(5, reply.received_chunk);
}

// On the wire, each field that is left out is 0.
template <>
inline Hello blank() {
  Hello hello;
  hello.min_protocol_version = hello.max_protocol_version = 0;
  hello.max_record_version = hello.max_operation_version = 0;
  return hello;
}
template <>
inline HelloReply blank() {
  HelloReply reply;
  reply.self = blank<Hello>();
  return reply;
}
template <>
inline JoinRequest blank() {
  return {blank<Hello>()};
}
template <>
inline AdminRequest blank() {
  return {AdminAction{0}, {}, false};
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
struct FlatMessage {
  MessageNumbers numbers;
  Entries entries = {};
  Configuration configuration = {};
};
using WrittenMessage = FlatMessage<std::span<const raft::Entry>, const raft::Configuration*>;
using ReadMessage = FlatMessage<std::vector<raft::Entry>, raft::Configuration>;

template <class Message>
  requires Is<Message, WrittenMessage> || Is<Message, ReadMessage>
void describe(auto& field, Message& message) {
  auto& numbers = message.numbers;
  field(1, numbers.type);
  field(2, numbers.group);
  field(3, numbers.from);
  field(4, numbers.to);
  field(5, numbers.term);
  field(6, numbers.log_index);
  field(7, numbers.log_term);
  field(8, numbers.commit_index);
  field(9, numbers.round);
  field(10, numbers.withhold_ms);
  field(11, numbers.conflict_index);
  field(12, numbers.success);
  field(13, numbers.pre_vote);
  field(14, numbers.transfer);
  field(15, message.entries);
  field(16, numbers.compactable_index);
  field(17, message.configuration);
  field(18, numbers.configuration_index);
  field(19, numbers.asks_for_times);
  field(20, numbers.held_us);
  field(21, numbers.sync_us);
  field(22, numbers.catch_up_index);
  field(23, numbers.is_empty);
}

namespace detail {

// Version 0.1 supports a single version of the protocol, and names it as the lowest one.
inline void complete(Hello& hello) {
  hello.max_protocol_version = std::max(hello.min_protocol_version, hello.max_protocol_version);
}

inline void fill(WrittenMessage& out, const raft::RequestVote& body) {
  out.numbers.type = MessageType::kRequestVote;
  out.numbers.log_index = body.last_log_index;
  out.numbers.log_term = body.last_log_term;
  out.numbers.pre_vote = body.pre_vote;
  out.numbers.transfer = body.transfer;
}

inline void fill(WrittenMessage& out, const raft::RequestVoteReply& body) {
  out.numbers.type = MessageType::kRequestVoteReply;
  out.numbers.success = body.granted;
  out.numbers.pre_vote = body.pre_vote;
}

inline void fill(WrittenMessage& out, const raft::AppendEntries& body) {
  out.numbers.type = MessageType::kAppendEntries;
  out.numbers.log_index = body.prev_log_index;
  out.numbers.log_term = body.prev_log_term;
  out.numbers.commit_index = body.commit_index;
  out.numbers.round = body.round;
  out.entries = body.entries;
  out.numbers.compactable_index = body.compactable_index;
  out.numbers.asks_for_times = body.asks_for_times;
  out.numbers.catch_up_index = body.catch_up_index;
}

inline void fill(WrittenMessage& out, const raft::AppendEntriesReply& body) {
  out.numbers.type = MessageType::kAppendEntriesReply;
  out.numbers.success = body.success;
  out.numbers.log_index = body.success ? body.match_index : body.rejected_index;
  out.numbers.log_term = body.conflict_term;
  out.numbers.round = body.round;
  out.numbers.withhold_ms = body.withhold_ms;
  out.numbers.conflict_index = body.conflict_index;
  out.numbers.held_us = body.times.held_us;
  out.numbers.sync_us = body.times.sync_us;
  out.numbers.is_empty = body.is_empty;
}

inline void fill(WrittenMessage& out, const raft::TimeoutNow&) {
  out.numbers.type = MessageType::kTimeoutNow;
}

inline void fill(WrittenMessage& out, const raft::InstallSnapshot& body) {
  out.numbers.type = MessageType::kInstallSnapshot;
  out.numbers.log_index = body.snapshot.last_included_index;
  out.numbers.log_term = body.snapshot.last_included_term;
  out.configuration = &body.snapshot.configuration;
  out.numbers.configuration_index = body.snapshot.configuration_index;
}

// The result refers to `message`.
inline WrittenMessage flat(const PeerMessage& message) {
  WrittenMessage out;
  out.numbers.group = message.group;
  out.numbers.from = message.message.from;
  out.numbers.to = message.message.to;
  out.numbers.term = message.message.term;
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

inline bool set_body(ReadMessage& message, raft::Message& out) {
  const MessageNumbers& in = message.numbers;
  switch (in.type) {
    case MessageType::kRequestVote:
      out.body = raft::RequestVote{in.log_index, in.log_term, in.pre_vote, in.transfer};
      return true;
    case MessageType::kRequestVoteReply:
      out.body = raft::RequestVoteReply{in.success, in.pre_vote};
      return true;
    case MessageType::kAppendEntries:
      out.body =
          raft::AppendEntries{in.log_index,      in.log_term,          in.commit_index,
                              in.round,          in.compactable_index, std::move(message.entries),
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
          {in.log_index, in.log_term, std::move(message.configuration), in.configuration_index}};
      return true;
    default:
      return false;
  }
}

// False: the type is unknown to this program.
inline bool take_message(ReadMessage& in, PeerMessage& message) {
  message.group = in.numbers.group;
  message.message.from = in.numbers.from;
  message.message.to = in.numbers.to;
  message.message.term = in.numbers.term;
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

void describe(auto& field, Is<Frame> auto& frame) {
  field(1, frame.hello);
  field(2, frame.hello_reply);
  field(3, frame.messages);
  field(4, frame.status);
  field(5, frame.forwarded, kMaxForwarded);
  field(6, frame.forwarded_replies, kMaxForwarded);
  field(7, frame.heard);
  field(8, frame.body_size_bytes);
  field(9, frame.piece);
  field(10, frame.published, kMaxForwarded);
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
                [](const PublishedPart& part) { return part.kind > PublishedKind::kSql; });
  return frame;
}

// ---- Calls --------------------------------------------------------------------------------------

void describe(auto& field, Is<CallReply> auto& reply) {
  field(1, reply.status);
  field.reason(2, reply.reason, kMaxReason);
  field(3, reply.leader_addr, kMaxAddr);
  field(4, reply.client_addr, kMaxAddr);
  field(5, reply.membership);
  field(6, reply.shards);
}

inline void encode(const CallRequest& request, std::string& out) { append(out, request); }

inline Result<CallRequest> decode_call_request(std::string_view bytes) {
  CallRequest request;
  if (!read(bytes, request)) {
    return detail::undecodable("CallRequest", "it is incomplete or damaged");
  }
  const AdminAction action = request.admin ? request.admin->action : AdminAction::kLeave;
  if (action < AdminAction::kLeave || action > AdminAction::kPreferLeader) {
    return detail::undecodable("CallRequest", "its action is unknown");
  }
  if (request.join) detail::complete(request.join->hello);
  return request;
}

inline void encode(const CallReply& reply, std::string& out) { append(out, reply); }

inline Result<CallReply> decode_call_reply(std::string_view bytes) {
  CallReply reply;
  reply.status = CallStatus::kAccepted;
  if (!read(bytes, reply) || (reply.membership && !is_valid(*reply.membership))) {
    return detail::undecodable("CallReply", "it is incomplete or damaged");
  }
  if (reply.status <= CallStatus::kUnderWay) return reply;
  return detail::undecodable("CallReply", "its status is unknown");
}

// ---- Snapshots ----------------------------------------------------------------------------------

void describe(auto& field, const SnapshotOffer& offer) {
  const WrittenMessage message = detail::flat(offer.message);
  field(1, message);
  field(2, offer.cluster_id, kMaxClusterId);
  field(3, offer.metadata);
}

struct ReadOffer {
  ReadMessage message;
  std::string cluster_id;
  std::string_view metadata;
};

void describe(auto& field, ReadOffer& offer) {
  field(1, offer.message);
  field(2, offer.cluster_id, kMaxClusterId);
  field(3, offer.metadata);
}

struct ReadSnapshotFrame {
  std::optional<ReadOffer> offer;
  std::optional<SnapshotChunk> chunk;
};

void describe(auto& field, ReadSnapshotFrame& frame) {
  field(1, frame.offer);
  field(2, frame.chunk);
}

inline void encode(const SnapshotOffer& offer, std::string& out) {
  wire::Writer writer(out, 0);
  FieldWriter<wire::Writer> field(writer);
  field(1, offer);
}

inline void encode(const SnapshotChunk& chunk, std::string& out) {
  wire::Writer writer(out, chunk.rows.size());
  FieldWriter<wire::Writer> field(writer);
  field(2, chunk);
}

inline Result<SnapshotFrame> decode_snapshot_frame(std::string_view bytes) {
  ReadSnapshotFrame in;
  if (!read(bytes, in)) return detail::undecodable("SnapshotFrame", "it is incomplete or damaged");
  if (in.offer.has_value() == in.chunk.has_value()) {
    return detail::undecodable("SnapshotFrame", "it must contain either an offer or a chunk");
  }
  if (in.chunk) return SnapshotFrame(*std::move(in.chunk));
  SnapshotOffer offer;
  const bool is_known = detail::take_message(in.offer->message, offer.message);
  if (!is_known || !std::holds_alternative<raft::InstallSnapshot>(offer.message.message.body)) {
    return detail::undecodable("SnapshotFrame", "its offer is not an InstallSnapshot");
  }
  Result<SnapshotMetadata> metadata = decode_snapshot_metadata(in.offer->metadata);
  if (!metadata) return metadata.error();
  offer.cluster_id = std::move(in.offer->cluster_id);
  offer.metadata = *std::move(metadata);
  return SnapshotFrame(std::move(offer));
}

inline void encode(const SnapshotReply& reply, std::string& out) { append(out, reply); }

inline Result<SnapshotReply> decode_snapshot_reply(std::string_view bytes) {
  SnapshotReply reply;
  reply.status = SnapshotReply::Status::kGoOn;
  if (!read(bytes, reply)) {
    return detail::undecodable("SnapshotReply", "it is incomplete or damaged");
  }
  if (reply.status <= SnapshotReply::Status::kRefused) return reply;
  return detail::undecodable("SnapshotReply", "its status is unknown");
}

}  // namespace seshat::codec

#endif  // SESHAT_PEER_CODEC_HPP
