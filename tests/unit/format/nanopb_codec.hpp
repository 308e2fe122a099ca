// tests/unit/format/nanopb_codec.hpp - nanopb's word on the records that Seshat writes and reads by hand.
//
// As Seshat had it before wire.hpp: what codec.hpp writes must be these bytes, and what it reads
// must mean the same. Each decode_*() stands beside the one of codec.hpp that has its name, and
// encoded() beside encode().
#ifndef SESHAT_TESTS_UNIT_FORMAT_NANOPB_CODEC_HPP
#define SESHAT_TESTS_UNIT_FORMAT_NANOPB_CODEC_HPP

#include <pb_decode.h>
#include <pb_encode.h>
#include <seshat.pb.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <variant>
#include <vector>

#include "seshat/peer/codec.hpp"

namespace seshat::tests::reference {

namespace detail {

using codec::detail::fault_of;
using codec::detail::undecodable;
using codec::detail::unreleased;

// ---- nanopb streams over std::string and std::string_view

inline bool append_to_string(pb_ostream_t* stream, const pb_byte_t* bytes, std::size_t count) {
  static_cast<std::string*>(stream->state)->append(reinterpret_cast<const char*>(bytes), count);
  return true;
}

// Encoding fails only if a text is longer than its field, which is a bug.
inline void append_message(std::string& out, const pb_msgdesc_t* fields, const void* message) {
  pb_ostream_t stream{};
  stream.callback = &append_to_string;
  stream.state = &out;
  stream.max_size = SIZE_MAX;
  raft::require(pb_encode(&stream, fields, message), "a record could not be encoded");
}

inline bool decode_message(std::string_view bytes, const pb_msgdesc_t* fields, void* message) {
  pb_istream_t stream =
      pb_istream_from_buffer(reinterpret_cast<const pb_byte_t*>(bytes.data()), bytes.size());
  return pb_decode(&stream, fields, message);
}

// A C enum from outside may have any value, but C++ allows only those that it names.
template <class Enum>
std::uint32_t number_of(const Enum& value) {
  static_assert(sizeof(Enum) == sizeof(std::uint32_t));
  std::uint32_t number = 0;
  std::memcpy(&number, &value, sizeof(number));
  return number;
}

// ---- Fields of any length, through callbacks

// Returns the rest of the field. A stream over a buffer keeps its position in `state`.
inline std::string_view take_rest(pb_istream_t* stream) {
  const std::string_view rest(static_cast<const char*>(stream->state), stream->bytes_left);
  if (!pb_read(stream, nullptr, rest.size())) return {};
  return rest;
}

// The destination of views, and the input they must refer to. If a number is sent in place of
// bytes, nanopb passes a temporary buffer, which must not be kept.
template <class Views>
struct ViewTarget {
  std::string_view whole;
  Views& into;

  [[nodiscard]] bool take(pb_istream_t* stream, std::string_view& view) const {
    view = take_rest(stream);
    const std::less_equal<> not_after;
    return view.empty() || (not_after(whole.data(), view.data()) &&
                            not_after(view.data() + view.size(), whole.data() + whole.size()));
  }
};

inline bool encode_view(pb_ostream_t* stream, const pb_field_t* field, void* const* arg) {
  const auto& view = *static_cast<const std::string_view*>(*arg);
  if (view.empty()) return true;
  return pb_encode_tag_for_field(stream, field) &&
         pb_encode_string(stream, reinterpret_cast<const pb_byte_t*>(view.data()), view.size());
}

inline bool decode_view(pb_istream_t* stream, const pb_field_t*, void** arg) {
  const auto& target = *static_cast<const ViewTarget<std::string_view>*>(*arg);
  return target.take(stream, target.into);
}

template <class T>
pb_callback_t encoder(bool (*encode)(pb_ostream_t*, const pb_field_t*, void* const*), const T& of) {
  pb_callback_t callback{};
  callback.funcs.encode = encode;
  callback.arg = const_cast<T*>(&of);  // `encode` only reads it
  return callback;
}

template <class T>
pb_callback_t decoder(bool (*decode)(pb_istream_t*, const pb_field_t*, void**), T& into) {
  pb_callback_t callback{};
  callback.funcs.decode = decode;
  callback.arg = &into;
  return callback;
}

template <std::size_t N>
void copy_text(const std::string& from, char (&to)[N]) {
  raft::require(from.size() < N, "a text is longer than its field in proto/seshat.options");
  std::copy(from.begin(), from.end(), to);
  to[from.size()] = '\0';
}

// ---- Node ids and configurations

// Far more nodes than any cluster has. Limits the memory that a message can take.
inline constexpr std::size_t kMaxIds = 1024;

inline bool encode_ids(pb_ostream_t* stream, const pb_field_t* field, void* const* arg) {
  for (const NodeId node : *static_cast<const std::vector<NodeId>*>(*arg)) {
    if (!pb_encode_tag(stream, PB_WT_VARINT, field->tag)) return false;
    if (!pb_encode_varint(stream, node.value)) return false;
  }
  return true;
}

// Numbers may be sent one by one or packed; nanopb passes a stream in both cases.
inline bool decode_ids(pb_istream_t* stream, const pb_field_t*, void** arg) {
  if (stream->bytes_left == 0) return true;  // packed and empty
  std::uint64_t id = 0;
  if (!pb_decode_varint(stream, &id)) return false;
  auto& ids = *static_cast<std::vector<NodeId>*>(*arg);
  ids.push_back(NodeId{id});
  return ids.size() <= kMaxIds;
}

// The result refers to `configuration`, which must stay until the message is encoded.
inline seshat_proto_RaftConfiguration to_proto(const raft::Configuration& configuration) {
  seshat_proto_RaftConfiguration out = seshat_proto_RaftConfiguration_init_zero;
  out.voters = encoder(&encode_ids, configuration.voters);
  out.outgoing = encoder(&encode_ids, configuration.outgoing);
  out.learners = encoder(&encode_ids, configuration.learners);
  return out;
}

// Returns a message that decodes into `configuration`.
inline seshat_proto_RaftConfiguration configuration_decoder(raft::Configuration& configuration) {
  seshat_proto_RaftConfiguration in = seshat_proto_RaftConfiguration_init_zero;
  in.voters = decoder(&decode_ids, configuration.voters);
  in.outgoing = decoder(&decode_ids, configuration.outgoing);
  in.learners = decoder(&decode_ids, configuration.learners);
  return in;
}

inline std::string_view data_of(const raft::Entry& entry, std::string& scratch) {
  if (!entry.configuration) return entry.data ? std::string_view(*entry.data) : std::string_view();
  const seshat_proto_RaftConfiguration record = to_proto(*entry.configuration);
  append_message(scratch, seshat_proto_RaftConfiguration_fields, &record);
  return scratch;
}

// ---- Membership and shard map

inline bool encode_members(pb_ostream_t* stream, const pb_field_t* field, void* const* arg) {
  for (const auto& [id, info] : *static_cast<const std::map<NodeId, NodeInfo>*>(*arg)) {
    seshat_proto_ClusterMembership_MembersEntry out =
        seshat_proto_ClusterMembership_MembersEntry_init_zero;
    out.key = id.value;
    out.has_value = true;
    out.value.id = info.id.value;
    out.value.incarnation = info.incarnation;
    copy_text(info.addr, out.value.addr);
    copy_text(info.client_addr, out.value.client_addr);
    out.value.client_tls_port = info.client_tls_port;
    copy_text(info.http_addr, out.value.http_addr);
    copy_text(info.zone, out.value.zone);
    out.value.state = static_cast<seshat_proto_MemberState>(info.state);
    out.value.joined_at = info.joined_at_ms;
    out.value.promoted_at = info.promoted_at_ms;
    out.value.max_record_version = info.max_record_version;
    out.value.max_operation_version = info.max_operation_version;
    if (!pb_encode_tag_for_field(stream, field)) return false;
    if (!pb_encode_submessage(stream, seshat_proto_ClusterMembership_MembersEntry_fields, &out)) {
      return false;
    }
  }
  return true;
}

inline bool decode_members(pb_istream_t* stream, const pb_field_t*, void** arg) {
  seshat_proto_ClusterMembership_MembersEntry in =
      seshat_proto_ClusterMembership_MembersEntry_init_zero;
  if (!pb_decode(stream, seshat_proto_ClusterMembership_MembersEntry_fields, &in)) return false;
  const std::uint32_t state = number_of(in.value.state);
  if (in.key == 0 || in.value.id != in.key) return false;
  if (state > seshat_proto_MemberState_MEMBER_REMOVED) return false;
  if (in.value.client_tls_port > 65'535) return false;
  NodeInfo info;
  info.id = NodeId{in.value.id};
  info.incarnation = in.value.incarnation;
  info.addr = in.value.addr;
  info.client_addr = in.value.client_addr;
  info.client_tls_port = static_cast<std::uint16_t>(in.value.client_tls_port);
  info.http_addr = in.value.http_addr;
  info.zone = in.value.zone;
  info.state = static_cast<MemberState>(state);
  info.joined_at_ms = in.value.joined_at;
  info.promoted_at_ms = in.value.promoted_at;
  info.max_record_version = in.value.max_record_version;
  info.max_operation_version = in.value.max_operation_version;
  (*static_cast<std::map<NodeId, NodeInfo>*>(*arg))[NodeId{in.key}] = std::move(info);
  return true;
}

inline bool encode_founders(pb_ostream_t* stream, const pb_field_t* field, void* const* arg) {
  for (const auto& [id, addr] : *static_cast<const std::map<NodeId, std::string>*>(*arg)) {
    seshat_proto_Founder out = seshat_proto_Founder_init_zero;
    out.id = id.value;
    copy_text(addr, out.addr);
    if (!pb_encode_tag_for_field(stream, field)) return false;
    if (!pb_encode_submessage(stream, seshat_proto_Founder_fields, &out)) return false;
  }
  return true;
}

inline bool decode_founders(pb_istream_t* stream, const pb_field_t*, void** arg) {
  seshat_proto_Founder in = seshat_proto_Founder_init_zero;
  if (!pb_decode(stream, seshat_proto_Founder_fields, &in)) return false;
  (*static_cast<std::map<NodeId, std::string>*>(*arg))[NodeId{in.id}] = in.addr;
  return in.id != 0;
}

// The result refers to `membership`.
inline seshat_proto_ClusterMembership to_proto(const ClusterMembership& membership) {
  seshat_proto_ClusterMembership out = seshat_proto_ClusterMembership_init_zero;
  out.version = 1;
  out.members = encoder(&encode_members, membership.members);
  out.membership_version = membership.membership_version;
  copy_text(membership.cluster_id, out.cluster_id);
  copy_text(membership.recovered_from, out.recovered_from);
  out.sql_founder = membership.sql_founder;
  return out;
}

inline bool encode_slots(pb_ostream_t* stream, const pb_field_t* field, void* const* arg) {
  for (const SlotRange& range : *static_cast<const std::vector<SlotRange>*>(*arg)) {
    const seshat_proto_SlotRange out{range.first, range.last};
    if (!pb_encode_tag_for_field(stream, field)) return false;
    if (!pb_encode_submessage(stream, seshat_proto_SlotRange_fields, &out)) return false;
  }
  return true;
}

inline bool decode_slots(pb_istream_t* stream, const pb_field_t*, void** arg) {
  seshat_proto_SlotRange in = seshat_proto_SlotRange_init_zero;
  if (!pb_decode(stream, seshat_proto_SlotRange_fields, &in)) return false;
  if (in.first > in.last || in.last >= kSlotCount) return false;
  static_cast<std::vector<SlotRange>*>(*arg)->push_back(
      {static_cast<Slot>(in.first), static_cast<Slot>(in.last)});
  return true;
}

inline bool encode_shards(pb_ostream_t* stream, const pb_field_t* field, void* const* arg) {
  for (const ShardInfo& shard : *static_cast<const std::vector<ShardInfo>*>(*arg)) {
    seshat_proto_ShardInfo out = seshat_proto_ShardInfo_init_zero;
    out.id = shard.id.value;
    out.slots = encoder(&encode_slots, shard.slots);
    out.replicas = encoder(&encode_ids, shard.replicas);
    out.state = static_cast<seshat_proto_ShardState>(shard.state);
    out.preferred_leader = shard.preferred_leader.value;
    if (!pb_encode_tag_for_field(stream, field)) return false;
    if (!pb_encode_submessage(stream, seshat_proto_ShardInfo_fields, &out)) return false;
  }
  return true;
}

inline bool decode_shards(pb_istream_t* stream, const pb_field_t*, void** arg) {
  seshat_proto_ShardInfo in = seshat_proto_ShardInfo_init_zero;
  ShardInfo shard;
  in.slots = decoder(&decode_slots, shard.slots);
  in.replicas = decoder(&decode_ids, shard.replicas);
  if (!pb_decode(stream, seshat_proto_ShardInfo_fields, &in)) return false;
  shard.id = GroupId{in.id};
  shard.preferred_leader = NodeId{in.preferred_leader};
  if (number_of(in.state) != seshat_proto_ShardState_SHARD_ACTIVE) return false;
  static_cast<std::vector<ShardInfo>*>(*arg)->push_back(std::move(shard));
  return true;
}

// ---- Snapshots

// The result refers to `metadata`.
inline seshat_proto_SnapshotMetadata to_proto(const SnapshotMetadata& metadata) {
  seshat_proto_SnapshotMetadata out = seshat_proto_SnapshotMetadata_init_zero;
  out.version = kConfigurationRecordVersion;
  out.last_included_index = metadata.snapshot.last_included_index.value;
  out.last_included_term = metadata.snapshot.last_included_term.value;
  out.has_membership = true;
  out.membership = to_proto(metadata.membership);
  out.created_at = metadata.created_at_ms;
  out.size_bytes = metadata.size_bytes;
  out.group = metadata.group.value;
  out.has_configuration = true;
  out.configuration = to_proto(metadata.snapshot.configuration);
  out.configuration_index = metadata.snapshot.configuration_index.value;
  out.row_count = metadata.row_count;
  out.checksum = metadata.checksum;
  return out;
}

// Decoding has two steps: callbacks write directly into `metadata`, and from_proto() adds the rest.
inline seshat_proto_SnapshotMetadata metadata_decoder(SnapshotMetadata& metadata) {
  seshat_proto_SnapshotMetadata in = seshat_proto_SnapshotMetadata_init_zero;
  in.membership.members = decoder(&decode_members, metadata.membership.members);
  in.configuration = configuration_decoder(metadata.snapshot.configuration);
  return in;
}

inline void from_proto(const seshat_proto_SnapshotMetadata& in, SnapshotMetadata& metadata) {
  metadata.snapshot.last_included_index = Index{in.last_included_index};
  metadata.snapshot.last_included_term = Term{in.last_included_term};
  metadata.snapshot.configuration_index = Index{in.configuration_index};
  metadata.membership.membership_version = in.membership.membership_version;
  metadata.membership.cluster_id = in.membership.cluster_id;
  metadata.membership.recovered_from = in.membership.recovered_from;
  metadata.membership.sql_founder = in.membership.sql_founder;
  metadata.created_at_ms = in.created_at;
  metadata.size_bytes = in.size_bytes;
  metadata.group = GroupId{in.group};
  metadata.row_count = in.row_count;
  metadata.checksum = in.checksum;
}

// Reasons are for people; one that is too long for its field is cut.
template <std::size_t N>
void copy_beginning(const std::string& from, char (&to)[N]) {
  copy_text(from.substr(0, N - 1), to);
}

// ---- Raft messages: a struct for each on our side, one flat message on the wire

inline void fill(seshat_proto_RaftMessage& out, const raft::RequestVote& body) {
  out.type = seshat_proto_RaftMessageType_RAFT_REQUEST_VOTE;
  out.log_index = body.last_log_index.value;
  out.log_term = body.last_log_term.value;
  out.pre_vote = body.pre_vote;
  out.transfer = body.transfer;
}

inline void fill(seshat_proto_RaftMessage& out, const raft::RequestVoteReply& body) {
  out.type = seshat_proto_RaftMessageType_RAFT_REQUEST_VOTE_REPLY;
  out.success = body.granted;
  out.pre_vote = body.pre_vote;
}

inline void fill(seshat_proto_RaftMessage& out, const raft::AppendEntries& body) {
  out.type = seshat_proto_RaftMessageType_RAFT_APPEND_ENTRIES;
  out.log_index = body.prev_log_index.value;
  out.log_term = body.prev_log_term.value;
  out.commit_index = body.commit_index.value;
  out.round = body.round;
  out.compactable_index = body.compactable_index.value;
  out.asks_for_times = body.asks_for_times;
  out.catch_up_index = body.catch_up_index.value;
}

inline void fill(seshat_proto_RaftMessage& out, const raft::AppendEntriesReply& body) {
  out.type = seshat_proto_RaftMessageType_RAFT_APPEND_ENTRIES_REPLY;
  out.success = body.success;
  out.log_index = body.success ? body.match_index.value : body.rejected_index.value;
  out.log_term = body.conflict_term.value;
  out.round = body.round;
  out.withhold_ms = body.withhold_ms;
  out.conflict_index = body.conflict_index.value;
  out.held_us = body.times.held_us;
  out.sync_us = body.times.sync_us;
  out.is_empty = body.is_empty;
}

inline void fill(seshat_proto_RaftMessage& out, const raft::TimeoutNow&) {
  out.type = seshat_proto_RaftMessageType_RAFT_TIMEOUT_NOW;
}

inline void fill(seshat_proto_RaftMessage& out, const raft::InstallSnapshot& body) {
  out.type = seshat_proto_RaftMessageType_RAFT_INSTALL_SNAPSHOT;
  out.log_index = body.snapshot.last_included_index.value;
  out.log_term = body.snapshot.last_included_term.value;
  out.has_configuration = true;
  out.configuration = to_proto(body.snapshot.configuration);
  out.configuration_index = body.snapshot.configuration_index.value;
}

// Everything except entries. The result has pointers into `message`.
inline seshat_proto_RaftMessage to_proto(const PeerMessage& message) {
  seshat_proto_RaftMessage out = seshat_proto_RaftMessage_init_zero;
  out.group = message.group.value;
  out.from = message.message.from.value;
  out.to = message.message.to.value;
  out.term = message.message.term.value;
  std::visit([&](const auto& body) { fill(out, body); }, message.message.body);
  return out;
}

inline raft::AppendEntriesReply to_append_reply(const seshat_proto_RaftMessage& in) {
  raft::AppendEntriesReply reply;
  reply.success = in.success;
  (in.success ? reply.match_index : reply.rejected_index) = Index{in.log_index};
  reply.round = in.round;
  reply.withhold_ms = in.withhold_ms;
  reply.conflict_index = Index{in.conflict_index};
  reply.conflict_term = Term{in.log_term};
  reply.times = {in.held_us, in.sync_us};
  reply.is_empty = in.is_empty;
  return reply;
}

// The parts of a RaftMessage that are not numbers.
struct RaftMessageParts {
  std::vector<raft::Entry> entries;
  raft::Configuration configuration;
};

// Prepares nanopb to fill `parts`. Entries are skipped.
inline seshat_proto_RaftMessage message_decoder(RaftMessageParts& parts) {
  seshat_proto_RaftMessage in = seshat_proto_RaftMessage_init_zero;
  in.configuration = configuration_decoder(parts.configuration);
  return in;
}

// False: the type is unknown to this program.
inline bool from_proto(const seshat_proto_RaftMessage& in, RaftMessageParts parts,
                       PeerMessage& out) {
  out.group = GroupId{in.group};
  out.message.from = NodeId{in.from};
  out.message.to = NodeId{in.to};
  out.message.term = Term{in.term};
  switch (number_of(in.type)) {
    case seshat_proto_RaftMessageType_RAFT_REQUEST_VOTE:
      out.message.body =
          raft::RequestVote{Index{in.log_index}, Term{in.log_term}, in.pre_vote, in.transfer};
      return true;
    case seshat_proto_RaftMessageType_RAFT_REQUEST_VOTE_REPLY:
      out.message.body = raft::RequestVoteReply{in.success, in.pre_vote};
      return true;
    case seshat_proto_RaftMessageType_RAFT_APPEND_ENTRIES:
      out.message.body = raft::AppendEntries{Index{in.log_index},         Term{in.log_term},
                                             Index{in.commit_index},      in.round,
                                             Index{in.compactable_index}, std::move(parts.entries),
                                             in.asks_for_times,           Index{in.catch_up_index}};
      return true;
    case seshat_proto_RaftMessageType_RAFT_APPEND_ENTRIES_REPLY:
      out.message.body = to_append_reply(in);
      return true;
    case seshat_proto_RaftMessageType_RAFT_TIMEOUT_NOW:
      out.message.body = raft::TimeoutNow{};
      return true;
    case seshat_proto_RaftMessageType_RAFT_INSTALL_SNAPSHOT:
      out.message.body =
          raft::InstallSnapshot{{Index{in.log_index}, Term{in.log_term},
                                 std::move(parts.configuration), Index{in.configuration_index}}};
      return true;
    default:
      return false;
  }
}

// ---- Handshakes

inline seshat_proto_Hello to_proto(const Hello& hello) {
  seshat_proto_Hello out = seshat_proto_Hello_init_zero;
  out.min_protocol_version = hello.min_protocol_version;
  out.max_protocol_version = hello.max_protocol_version;
  copy_text(hello.cluster_id, out.cluster_id);
  out.members_hash = hello.members_hash;
  out.node_id = hello.node_id.value;
  out.incarnation = hello.incarnation;
  out.empty = hello.empty;
  copy_text(hello.client_addr, out.client_addr);
  copy_text(hello.addr, out.addr);
  out.membership_version = hello.membership_version;
  out.max_record_version = hello.max_record_version;
  out.max_operation_version = hello.max_operation_version;
  out.client_tls_port = hello.client_tls_port;
  copy_text(hello.http_addr, out.http_addr);
  out.shards = hello.shards;
  copy_text(hello.zone, out.zone);
  out.to = hello.to.value;
  out.log_is_empty = hello.log_is_empty;
  return out;
}

inline Hello from_proto(const seshat_proto_Hello& in) {
  Hello hello;
  hello.min_protocol_version = in.min_protocol_version;
  // Version 0.1 supports a single version and puts it there.
  hello.max_protocol_version = std::max(in.min_protocol_version, in.max_protocol_version);
  hello.cluster_id = in.cluster_id;
  hello.members_hash = in.members_hash;
  hello.node_id = NodeId{in.node_id};
  hello.incarnation = in.incarnation;
  hello.empty = in.empty;
  hello.client_addr = in.client_addr;
  hello.addr = in.addr;
  hello.membership_version = in.membership_version;
  hello.max_record_version = in.max_record_version;
  hello.max_operation_version = in.max_operation_version;
  hello.client_tls_port =
      in.client_tls_port > 65'535 ? 0 : static_cast<std::uint16_t>(in.client_tls_port);
  hello.http_addr = in.http_addr;
  hello.shards = in.shards;
  hello.zone = in.zone;
  hello.to = NodeId{in.to};
  hello.log_is_empty = in.log_is_empty;
  return hello;
}

// ---- The status of a node

inline bool encode_digests(pb_ostream_t* stream, const pb_field_t* field, void* const* arg) {
  for (const StateDigest& digest : *static_cast<const std::vector<StateDigest>*>(*arg)) {
    const seshat_proto_StateDigest out{digest.first.value, digest.last.value, digest.hash};
    if (!pb_encode_tag_for_field(stream, field)) return false;
    if (!pb_encode_submessage(stream, seshat_proto_StateDigest_fields, &out)) return false;
  }
  return true;
}

inline bool decode_digests(pb_istream_t* stream, const pb_field_t*, void** arg) {
  seshat_proto_StateDigest in = seshat_proto_StateDigest_init_zero;
  if (!pb_decode(stream, seshat_proto_StateDigest_fields, &in)) return false;
  auto& digests = *static_cast<std::vector<StateDigest>*>(*arg);
  digests.push_back({Index{in.first}, Index{in.last}, in.hash});
  return digests.size() <= kMaxIds;
}

inline bool encode_group_statuses(pb_ostream_t* stream, const pb_field_t* field, void* const* arg) {
  for (const GroupStatus& status : *static_cast<const std::vector<GroupStatus>*>(*arg)) {
    seshat_proto_GroupStatus out = seshat_proto_GroupStatus_init_zero;
    out.group = status.group.value;
    out.role = static_cast<seshat_proto_RaftRole>(status.role);
    out.term = status.term.value;
    out.leader = status.leader.value;
    out.commit_index = status.commit_index.value;
    out.applied_index = status.applied_index.value;
    out.first_index = status.first_index.value;
    out.last_index = status.last_index.value;
    out.log_size_bytes = status.log_size_bytes;
    out.snapshot_index = status.snapshot_index.value;
    out.restoring = status.restoring;
    out.has_forgotten = status.has_forgotten;
    out.has_members = status.members.has_value();
    if (status.members) out.members = to_proto(*status.members);
    out.has_usage = status.usage.has_value();
    if (const auto& usage = status.usage) {
      out.usage = {usage->keys, usage->size_bytes, usage->writes_per_sec};
    }
    out.lacks_replica = status.lacks_replica;
    out.wants_gained_keys = status.wants_gained_keys;
    out.wants_changed_keys = status.wants_changed_keys;
    out.digests = encoder(&encode_digests, status.digests);
    if (!pb_encode_tag_for_field(stream, field)) return false;
    if (!pb_encode_submessage(stream, seshat_proto_GroupStatus_fields, &out)) return false;
  }
  return true;
}

inline bool decode_group_statuses(pb_istream_t* stream, const pb_field_t*, void** arg) {
  seshat_proto_GroupStatus in = seshat_proto_GroupStatus_init_zero;
  GroupStatus status;
  in.digests = decoder(&decode_digests, status.digests);
  raft::Configuration members;
  in.members = configuration_decoder(members);
  if (!pb_decode(stream, seshat_proto_GroupStatus_fields, &in)) return false;
  if (number_of(in.role) > seshat_proto_RaftRole_ROLE_LEADER) return false;
  status.group = GroupId{in.group};
  status.role = static_cast<raft::Role>(number_of(in.role));
  status.term = Term{in.term};
  status.leader = NodeId{in.leader};
  status.commit_index = Index{in.commit_index};
  status.applied_index = Index{in.applied_index};
  status.first_index = Index{in.first_index};
  status.last_index = Index{in.last_index};
  status.log_size_bytes = in.log_size_bytes;
  status.snapshot_index = Index{in.snapshot_index};
  status.restoring = in.restoring;
  status.has_forgotten = in.has_forgotten;
  if (in.has_members) status.members = std::move(members);
  if (in.has_usage) status.usage = {in.usage.keys, in.usage.size_bytes, in.usage.writes_per_sec};
  status.lacks_replica = in.lacks_replica;
  status.wants_gained_keys = in.wants_gained_keys;
  status.wants_changed_keys = in.wants_changed_keys;
  auto& statuses = *static_cast<std::vector<GroupStatus>*>(*arg);
  statuses.push_back(std::move(status));
  return statuses.size() <= kMaxIds;
}

inline seshat_proto_NodeStatus to_proto(const NodeStatus& status) {
  seshat_proto_NodeStatus out = seshat_proto_NodeStatus_init_zero;
  out.disk_low = status.disk_low;
  out.max_script_memory_bytes = status.max_script_memory_bytes;
  out.declines_to_lead = status.declines_to_lead;
  copy_text(status.version, out.version);
  out.groups = encoder(&encode_group_statuses, status.groups);
  return out;
}

}  // namespace detail

// ---- Views and entries --------------------------------------------------------------------------

inline bool encode_views(pb_ostream_t* stream, const pb_field_t* field, void* const* arg) {
  for (const std::string_view view : *static_cast<const std::vector<std::string_view>*>(*arg)) {
    if (!pb_encode_tag_for_field(stream, field)) return false;
    const auto* bytes = reinterpret_cast<const pb_byte_t*>(view.data());
    if (!pb_encode_string(stream, bytes, view.size())) return false;
  }
  return true;
}

inline bool decode_views(pb_istream_t* stream, const pb_field_t*, void** arg) {
  const auto& target = *static_cast<const detail::ViewTarget<std::vector<std::string_view>>*>(*arg);
  return target.take(stream, target.into.emplace_back());
}

template <class Record>
std::optional<Error> decode_record(const char* name, std::string_view bytes,
                                   const pb_msgdesc_t* fields, Record& record,
                                   std::uint32_t newest = kRecordVersion,
                                   bool was_released(std::uint32_t) = was_record_released) {
  const bool whole = detail::decode_message(bytes, fields, &record);
  return detail::fault_of(name, record.version, whole, newest, was_released);
}

inline seshat_proto_VersionedLogEntry to_proto(const raft::Entry& entry,
                                               const std::string_view& data) {
  seshat_proto_VersionedLogEntry record = seshat_proto_VersionedLogEntry_init_zero;
  record.version = codec::version_of(entry);
  record.term = entry.term.value;
  record.index = entry.index.value;
  record.entry_type = static_cast<seshat_proto_EntryType>(entry.type);
  record.data = detail::encoder(&detail::encode_view, data);
  return record;
}

inline std::string encoded(const raft::Entry& entry) {
  std::string scratch;
  const std::string_view data = detail::data_of(entry, scratch);
  const seshat_proto_VersionedLogEntry record = to_proto(entry, data);
  std::string out;
  detail::append_message(out, seshat_proto_VersionedLogEntry_fields, &record);
  return out;
}

inline Result<raft::Entry> decode_entry(std::string_view bytes) {
  seshat_proto_VersionedLogEntry record = seshat_proto_VersionedLogEntry_init_zero;
  std::string_view data;
  detail::ViewTarget<std::string_view> target{bytes, data};
  record.data = detail::decoder(&detail::decode_view, target);
  if (auto error = decode_record("VersionedLogEntry", bytes, seshat_proto_VersionedLogEntry_fields,
                                 record)) {
    return *error;
  }
  const std::uint32_t type = detail::number_of(record.entry_type);
  if (type > seshat_proto_EntryType_ENTRY_NO_OP) {
    return detail::undecodable("VersionedLogEntry", "its entry type is unknown");
  }
  raft::Entry entry{Term{record.term}, Index{record.index}, static_cast<raft::EntryType>(type),
                    nullptr};
  if (entry.type != raft::EntryType::kConfigChange) {
    if (!data.empty()) entry.data = std::make_shared<const std::string>(data);
    return entry;
  }
  raft::Configuration configuration;
  seshat_proto_RaftConfiguration in = detail::configuration_decoder(configuration);
  if (!detail::decode_message(data, seshat_proto_RaftConfiguration_fields, &in) ||
      configuration.voters.empty()) {
    return detail::undecodable("VersionedLogEntry", "it contains no configuration");
  }
  entry.configuration = std::make_shared<const raft::Configuration>(std::move(configuration));
  return entry;
}

inline std::string encoded(const std::vector<raft::Entry>& entries) {
  std::string scratch;
  const std::string_view data = detail::data_of(entries.front(), scratch);
  seshat_proto_VersionedLogEntry record = to_proto(entries.front(), data);
  std::vector<std::string> rest;
  for (std::size_t i = 1; i < entries.size(); ++i) rest.push_back(encoded(entries[i]));
  const std::vector<std::string_view> followed_by(rest.begin(), rest.end());
  if (!rest.empty()) record.version = 6;
  record.followed_by = detail::encoder(&encode_views, followed_by);
  std::string out;
  detail::append_message(out, seshat_proto_VersionedLogEntry_fields, &record);
  return out;
}

inline Result<std::vector<raft::Entry>> decode_joined_entries(std::string_view bytes) {
  Result<raft::Entry> first = decode_entry(bytes);
  if (!first) return first.error();
  std::vector<raft::Entry> entries{std::move(*first)};
  std::vector<std::string_view> followed_by;
  detail::ViewTarget<std::vector<std::string_view>> target{bytes, followed_by};
  seshat_proto_VersionedLogEntry record = seshat_proto_VersionedLogEntry_init_zero;
  record.followed_by = detail::decoder(&decode_views, target);
  if (!detail::decode_message(bytes, seshat_proto_VersionedLogEntry_fields, &record)) {
    return detail::undecodable("VersionedLogEntry", "it is incomplete or damaged");
  }
  for (const std::string_view following : followed_by) {
    Result<raft::Entry> entry = decode_entry(following);
    if (!entry) return entry.error();
    if (entry->index != entries.back().index + 1) {
      return detail::undecodable("VersionedLogEntry", "its entries do not follow each other");
    }
    entries.push_back(std::move(*entry));
  }
  return entries;
}

// ---- Hard state, values, state machines, operations ---------------------------------------------

inline std::string encoded(const raft::HardState& state) {
  seshat_proto_RaftHardState record = seshat_proto_RaftHardState_init_zero;
  record.version = 1;
  record.term = state.term.value;
  record.vote = state.vote.value;
  record.commit = state.commit.value;
  record.catch_up_term = state.catch_up_to.term.value;
  record.catch_up_index = state.catch_up_to.index.value;
  std::string out;
  detail::append_message(out, seshat_proto_RaftHardState_fields, &record);
  return out;
}

inline Result<raft::HardState> decode_hard_state(std::string_view bytes) {
  seshat_proto_RaftHardState record = seshat_proto_RaftHardState_init_zero;
  if (auto error =
          decode_record("RaftHardState", bytes, seshat_proto_RaftHardState_fields, record)) {
    return *error;
  }
  return raft::HardState{Term{record.term},
                         NodeId{record.vote},
                         Index{record.commit},
                         {Term{record.catch_up_term}, Index{record.catch_up_index}}};
}

inline std::string encoded(const StoredValue& value) {
  seshat_proto_StoredValue record = seshat_proto_StoredValue_init_zero;
  record.version = value.type == ValueType::kString ? 1 : 6;
  record.type = static_cast<seshat_proto_ValueType>(value.type);
  record.data = detail::encoder(&detail::encode_view, value.data);
  record.created_at = value.created_at_ms;
  record.has_expires_at = value.expires_at_ms.has_value();
  record.expires_at = value.expires_at_ms.value_or(0);
  record.mod_index = value.mod_index.value;
  std::string out;
  detail::append_message(out, seshat_proto_StoredValue_fields, &record);
  return out;
}

inline Result<StoredValue> decode_stored_value(std::string_view bytes) {
  seshat_proto_StoredValue record = seshat_proto_StoredValue_init_zero;
  StoredValue value;
  detail::ViewTarget<std::string_view> target{bytes, value.data};
  record.data = detail::decoder(&detail::decode_view, target);
  if (auto error = decode_record("StoredValue", bytes, seshat_proto_StoredValue_fields, record)) {
    return *error;
  }
  const auto type = detail::number_of(record.type);
  if (type > seshat_proto_ValueType_VALUE_STREAM) {
    return detail::undecodable("StoredValue", "its type is unknown");
  }
  value.type = static_cast<ValueType>(type);
  value.created_at_ms = record.created_at;
  if (record.has_expires_at) value.expires_at_ms = record.expires_at;
  value.mod_index = Index{record.mod_index};
  return value;
}

inline bool encode_databases(pb_ostream_t* stream, const pb_field_t* field, void* const* arg) {
  const auto& databases = *static_cast<const DatabaseStates*>(*arg);
  for (std::uint32_t i = 0; i < kMaxDatabases; ++i) {
    if (databases[i] == DatabaseState{DatabaseStates::first_number(i)}) continue;
    const seshat_proto_DatabaseState record{i, databases[i].number, databases[i].key_count,
                                            databases[i].expiring_count};
    if (!pb_encode_tag_for_field(stream, field)) return false;
    if (!pb_encode_submessage(stream, seshat_proto_DatabaseState_fields, &record)) return false;
  }
  return true;
}

inline bool decode_databases(pb_istream_t* stream, const pb_field_t*, void** arg) {
  const auto& target = *static_cast<const detail::ViewTarget<DatabaseStates>*>(*arg);
  std::string_view bytes;
  if (!target.take(stream, bytes)) return false;
  seshat_proto_DatabaseState record = seshat_proto_DatabaseState_init_zero;
  if (!detail::decode_message(bytes, seshat_proto_DatabaseState_fields, &record)) return false;
  if (record.database >= kMaxDatabases) return false;
  target.into[record.database] = {record.number, record.key_count, record.expiring_count};
  return true;
}

inline std::string encoded(const MachineState& state) {
  seshat_proto_MachineState record = seshat_proto_MachineState_init_zero;
  const bool configured = state.configuration_index != Index{};
  record.version = state.is_extended ? 6 : configured ? 2 : 1;
  record.applied_index = state.applied_index.value;
  record.applied_term = state.applied_term.value;
  record.key_count = state.key_count;
  record.time_ms = state.time_ms;
  record.configuration_index = state.configuration_index.value;
  record.has_configuration = configured;
  if (configured) record.configuration = detail::to_proto(state.configuration);
  record.expiring_count = state.expiring_count;
  record.removals_since = state.removals_since.value;
  record.last_creation = state.last_creation.value;
  record.creation_before_flush = state.creation_before_flush.value;
  record.is_dropped = state.is_dropped;
  if (has_databases(state)) {
    record.databases = detail::encoder(&encode_databases, state.databases);
    record.next_database_number = state.next_database_number;
  }
  std::string out;
  detail::append_message(out, seshat_proto_MachineState_fields, &record);
  return out;
}

inline Result<MachineState> decode_machine_state(std::string_view bytes) {
  seshat_proto_MachineState record = seshat_proto_MachineState_init_zero;
  MachineState state;
  record.configuration = detail::configuration_decoder(state.configuration);
  detail::ViewTarget<DatabaseStates> databases{bytes, state.databases};
  record.databases = detail::decoder(&decode_databases, databases);
  if (auto error = decode_record("MachineState", bytes, seshat_proto_MachineState_fields, record)) {
    return *error;
  }
  if (record.next_database_number != 0) state.next_database_number = record.next_database_number;
  state.applied_index = Index{record.applied_index};
  state.applied_term = Term{record.applied_term};
  state.key_count = record.key_count;
  state.time_ms = record.time_ms;
  state.configuration_index = Index{record.configuration_index};
  state.expiring_count = record.expiring_count;
  state.removals_since = Index{record.removals_since};
  state.last_creation = Index{record.last_creation};
  state.creation_before_flush = Index{record.creation_before_flush};
  state.is_dropped = record.is_dropped;
  state.is_extended = record.version == 6;
  return state;
}

inline std::string encoded(const Operation& operation) {
  seshat_proto_Operation record = seshat_proto_Operation_init_zero;
  record.version = operation_version_of(operation.type);
  record.type = static_cast<std::uint32_t>(operation.type);
  record.time_ms = operation.time_ms;
  record.arguments = detail::encoder(&encode_views, operation.arguments);
  record.max_value_size_bytes = operation.max_value_size_bytes;
  record.max_transaction_size_bytes = operation.max_transaction_size_bytes;
  record.max_key_size_bytes = operation.max_key_size_bytes;
  record.permissions = detail::encoder(&detail::encode_view, operation.permissions);
  record.database = operation.database;
  record.has_waited = operation.has_waited;
  record.max_script_memory_bytes = operation.max_script_memory_bytes;
  record.scope = static_cast<std::uint32_t>(operation.scope.kind);
  record.scope_slot = operation.scope.slot;
  record.max_steps = operation.max_steps;
  record.after_message_source = operation.after_message.source.value;
  record.after_message_number = operation.after_message.number;
  std::string out;
  detail::append_message(out, seshat_proto_Operation_fields, &record);
  return out;
}

inline Result<Operation> decode_operation(std::string_view bytes) {
  seshat_proto_Operation record = seshat_proto_Operation_init_zero;
  Operation operation;
  detail::ViewTarget<std::vector<std::string_view>> target{bytes, operation.arguments};
  record.arguments = detail::decoder(&decode_views, target);
  detail::ViewTarget<std::string_view> permissions{bytes, operation.permissions};
  record.permissions = detail::decoder(&detail::decode_view, permissions);
  if (auto error = decode_record("Operation", bytes, seshat_proto_Operation_fields, record,
                                 kOperationVersion, was_operation_released)) {
    return *error;
  }
  operation.type = static_cast<OperationType>(record.type);
  if (record.type > 0xff || operation_version_of(operation.type) == 0) {
    return detail::unreleased("Operation");
  }
  operation.time_ms = record.time_ms;
  operation.max_value_size_bytes = record.max_value_size_bytes;
  operation.max_transaction_size_bytes = record.max_transaction_size_bytes;
  operation.max_key_size_bytes = record.max_key_size_bytes;
  operation.database = record.database;
  operation.has_waited = record.has_waited;
  operation.max_script_memory_bytes = record.max_script_memory_bytes;
  if (record.scope_slot > 0xffff) {
    return detail::undecodable("Operation", "it is incomplete or damaged");
  }
  operation.scope = {static_cast<KeyScope::Kind>(std::min(record.scope, 0xffU)),
                     static_cast<Slot>(record.scope_slot)};
  operation.max_steps = record.max_steps;
  operation.after_message = {NodeId{record.after_message_source}, record.after_message_number};
  return operation;
}

// ---- Frames -------------------------------------------------------------------------------------

inline bool encode_entries(pb_ostream_t* stream, const pb_field_t* field, void* const* arg) {
  for (const raft::Entry& entry : *static_cast<const std::vector<raft::Entry>*>(*arg)) {
    std::string scratch;
    const std::string_view data = detail::data_of(entry, scratch);
    const seshat_proto_VersionedLogEntry record = to_proto(entry, data);
    if (!pb_encode_tag_for_field(stream, field)) return false;
    if (!pb_encode_submessage(stream, seshat_proto_VersionedLogEntry_fields, &record)) return false;
  }
  return true;
}

inline bool decode_entries(pb_istream_t* stream, const pb_field_t*, void** arg) {
  Result<raft::Entry> entry = decode_entry(detail::take_rest(stream));
  if (!entry) return false;
  static_cast<std::vector<raft::Entry>*>(*arg)->push_back(std::move(*entry));
  return true;
}

inline bool encode_messages(pb_ostream_t* stream, const pb_field_t* field, void* const* arg) {
  for (const PeerMessage& message : *static_cast<const std::vector<PeerMessage>*>(*arg)) {
    seshat_proto_RaftMessage out = detail::to_proto(message);
    if (const auto* append = std::get_if<raft::AppendEntries>(&message.message.body)) {
      out.entries = detail::encoder(&encode_entries, append->entries);
    }
    if (!pb_encode_tag_for_field(stream, field)) return false;
    if (!pb_encode_submessage(stream, seshat_proto_RaftMessage_fields, &out)) return false;
  }
  return true;
}

inline bool decode_messages(pb_istream_t* stream, const pb_field_t*, void** arg) {
  detail::RaftMessageParts parts;
  seshat_proto_RaftMessage in = detail::message_decoder(parts);
  in.entries = detail::decoder(&decode_entries, parts.entries);
  if (!pb_decode(stream, seshat_proto_RaftMessage_fields, &in)) return false;
  PeerMessage message;
  if (detail::from_proto(in, std::move(parts), message)) {
    static_cast<std::vector<PeerMessage>*>(*arg)->push_back(std::move(message));
  }
  return true;
}

inline bool encode_text(pb_ostream_t* stream, const pb_field_t* field, void* const* arg) {
  const auto& text = *static_cast<const std::string*>(*arg);
  if (text.empty()) return true;
  return pb_encode_tag_for_field(stream, field) &&
         pb_encode_string(stream, reinterpret_cast<const pb_byte_t*>(text.data()), text.size());
}

inline bool decode_text(pb_istream_t* stream, const pb_field_t*, void** arg) {
  const auto& target = *static_cast<const detail::ViewTarget<std::string>*>(*arg);
  std::string_view text;
  if (!target.take(stream, text)) return false;
  target.into = text;
  return true;
}

inline bool encode_forwarded(pb_ostream_t* stream, const pb_field_t* field, void* const* arg) {
  for (const auto& request : *static_cast<const std::vector<ForwardedRequest>*>(*arg)) {
    seshat_proto_ForwardedRequest out = seshat_proto_ForwardedRequest_init_zero;
    out.id = request.id;
    out.group = request.group.value;
    out.operation = detail::encoder(&encode_text, request.operation);
    out.after_id = request.after_id;
    out.term = request.term.value;
    out.steps_from_us = request.steps_from_us;
    out.is_question = request.is_question;
    if (!pb_encode_tag_for_field(stream, field)) return false;
    if (!pb_encode_submessage(stream, seshat_proto_ForwardedRequest_fields, &out)) return false;
  }
  return true;
}

inline bool decode_forwarded(pb_istream_t* stream, const pb_field_t*, void** arg) {
  const auto& target = *static_cast<const detail::ViewTarget<std::vector<ForwardedRequest>>*>(*arg);
  ForwardedRequest request;
  detail::ViewTarget<std::string> operation{target.whole, request.operation};
  seshat_proto_ForwardedRequest in = seshat_proto_ForwardedRequest_init_zero;
  in.operation = detail::decoder(&decode_text, operation);
  if (!pb_decode(stream, seshat_proto_ForwardedRequest_fields, &in)) return false;
  request.id = in.id;
  request.group = GroupId{in.group};
  request.after_id = in.after_id;
  request.term = Term{in.term};
  request.steps_from_us = in.steps_from_us;
  request.is_question = in.is_question;
  if (request.id == 0) return false;
  target.into.push_back(std::move(request));
  return true;
}

inline bool encode_steps(pb_ostream_t* stream, const pb_field_t* field, void* const* arg) {
  for (const TraceStep& step : *static_cast<const std::vector<TraceStep>*>(*arg)) {
    seshat_proto_TraceStep out = seshat_proto_TraceStep_init_zero;
    out.name = detail::encoder(&encode_text, step.name);
    out.node = step.node.value;
    out.depth = step.depth;
    out.begin_us = step.begin_us;
    out.took_us = step.took_us;
    if (!pb_encode_tag_for_field(stream, field)) return false;
    if (!pb_encode_submessage(stream, seshat_proto_TraceStep_fields, &out)) return false;
  }
  return true;
}

inline bool decode_steps(pb_istream_t* stream, const pb_field_t*, void** arg) {
  const auto& target = *static_cast<const detail::ViewTarget<std::vector<TraceStep>>*>(*arg);
  TraceStep step;
  detail::ViewTarget<std::string> name{target.whole, step.name};
  seshat_proto_TraceStep in = seshat_proto_TraceStep_init_zero;
  in.name = detail::decoder(&decode_text, name);
  if (!pb_decode(stream, seshat_proto_TraceStep_fields, &in)) return false;
  step.node = NodeId{in.node};
  step.depth = in.depth;
  step.begin_us = in.begin_us;
  step.took_us = in.took_us;
  target.into.push_back(std::move(step));
  return true;
}

inline bool encode_forwarded_replies(pb_ostream_t* stream, const pb_field_t* field,
                                     void* const* arg) {
  for (const auto& reply : *static_cast<const std::vector<ForwardedReply>*>(*arg)) {
    seshat_proto_ForwardedReply out = seshat_proto_ForwardedReply_init_zero;
    out.id = reply.id;
    out.refusal = reply.refusal;
    out.index = reply.index.value;
    out.time_ms = reply.time_ms;
    out.outcome = reply.outcome;
    out.was_slow = reply.was_slow;
    out.integer = static_cast<std::uint64_t>(reply.integer);
    out.reply = detail::encoder(&encode_text, reply.reply);
    out.steps = detail::encoder(&encode_steps, reply.steps);
    if (!pb_encode_tag_for_field(stream, field)) return false;
    if (!pb_encode_submessage(stream, seshat_proto_ForwardedReply_fields, &out)) return false;
  }
  return true;
}

inline bool decode_forwarded_replies(pb_istream_t* stream, const pb_field_t*, void** arg) {
  const auto& target = *static_cast<const detail::ViewTarget<std::vector<ForwardedReply>>*>(*arg);
  ForwardedReply reply;
  detail::ViewTarget<std::string> text{target.whole, reply.reply};
  seshat_proto_ForwardedReply in = seshat_proto_ForwardedReply_init_zero;
  in.reply = detail::decoder(&decode_text, text);
  detail::ViewTarget<std::vector<TraceStep>> steps{target.whole, reply.steps};
  in.steps = detail::decoder(&decode_steps, steps);
  if (!pb_decode(stream, seshat_proto_ForwardedReply_fields, &in)) return false;
  reply.id = in.id;
  reply.refusal = in.refusal;
  reply.index = Index{in.index};
  reply.time_ms = in.time_ms;
  reply.outcome = in.outcome;
  reply.was_slow = in.was_slow;
  reply.integer = static_cast<std::int64_t>(in.integer);
  if (reply.id == 0) return false;
  target.into.push_back(std::move(reply));
  return true;
}

inline bool encode_published(pb_ostream_t* stream, const pb_field_t* field, void* const* arg) {
  for (const auto& published : *static_cast<const std::vector<PublishedPart>*>(*arg)) {
    seshat_proto_PublishedPart out = seshat_proto_PublishedPart_init_zero;
    out.kind = static_cast<std::uint32_t>(published.kind);
    out.number = published.number;
    out.channel_size_bytes = published.channel_size_bytes;
    out.size_bytes = published.size_bytes;
    out.offset = published.offset;
    out.after_entry = published.after_entry.value;
    out.after_group = published.after_group.value;
    out.part = detail::encoder(&encode_text, published.part);
    if (!pb_encode_tag_for_field(stream, field)) return false;
    if (!pb_encode_submessage(stream, seshat_proto_PublishedPart_fields, &out)) return false;
  }
  return true;
}

inline bool decode_published(pb_istream_t* stream, const pb_field_t*, void** arg) {
  const auto& target = *static_cast<const detail::ViewTarget<std::vector<PublishedPart>>*>(*arg);
  PublishedPart published;
  detail::ViewTarget<std::string> part{target.whole, published.part};
  seshat_proto_PublishedPart in = seshat_proto_PublishedPart_init_zero;
  in.part = detail::decoder(&decode_text, part);
  if (!pb_decode(stream, seshat_proto_PublishedPart_fields, &in)) return false;
  if (in.kind > static_cast<std::uint32_t>(PublishedKind::kSql)) return true;  // of a newer node
  published.kind = static_cast<PublishedKind>(in.kind);
  published.number = in.number;
  published.channel_size_bytes = in.channel_size_bytes;
  published.size_bytes = in.size_bytes;
  published.offset = in.offset;
  published.after_entry = Index{in.after_entry};
  published.after_group = GroupId{in.after_group};
  target.into.push_back(std::move(published));
  return true;
}

inline std::string encoded(const Frame& frame) {
  seshat_proto_Frame record = seshat_proto_Frame_init_zero;
  record.has_hello = frame.hello.has_value();
  if (frame.hello) record.hello = detail::to_proto(*frame.hello);
  record.has_hello_reply = frame.hello_reply.has_value();
  if (frame.hello_reply) {
    record.hello_reply.accepted = frame.hello_reply->accepted;
    detail::copy_beginning(frame.hello_reply->reason, record.hello_reply.reason);
    record.hello_reply.removed = frame.hello_reply->removed;
    record.hello_reply.has_self = true;
    record.hello_reply.self = detail::to_proto(frame.hello_reply->self);
  }
  record.messages = detail::encoder(&encode_messages, frame.messages);
  record.has_status = frame.status.has_value();
  if (frame.status) record.status = detail::to_proto(*frame.status);
  record.heard = frame.heard;
  record.forwarded = detail::encoder(&encode_forwarded, frame.forwarded);
  record.forwarded_replies = detail::encoder(&encode_forwarded_replies, frame.forwarded_replies);
  record.body_size_bytes = frame.body_size_bytes;
  record.piece = detail::encoder(&encode_text, frame.piece);
  record.published = detail::encoder(&encode_published, frame.published);
  std::string out;
  detail::append_message(out, seshat_proto_Frame_fields, &record);
  return out;
}

inline Result<Frame> decode_frame(std::string_view bytes) {
  seshat_proto_Frame record = seshat_proto_Frame_init_zero;
  Frame frame;
  record.messages = detail::decoder(&decode_messages, frame.messages);
  detail::ViewTarget<std::vector<ForwardedRequest>> requests{bytes, frame.forwarded};
  detail::ViewTarget<std::vector<ForwardedReply>> replies{bytes, frame.forwarded_replies};
  record.forwarded = detail::decoder(&decode_forwarded, requests);
  record.forwarded_replies = detail::decoder(&decode_forwarded_replies, replies);
  detail::ViewTarget<std::string> piece{bytes, frame.piece};
  record.piece = detail::decoder(&decode_text, piece);
  detail::ViewTarget<std::vector<PublishedPart>> published{bytes, frame.published};
  record.published = detail::decoder(&decode_published, published);
  NodeStatus status;
  record.status.groups = detail::decoder(&detail::decode_group_statuses, status.groups);
  if (!detail::decode_message(bytes, seshat_proto_Frame_fields, &record)) {
    return detail::undecodable("Frame", "it is incomplete or damaged");
  }
  if (record.has_hello) frame.hello = detail::from_proto(record.hello);
  if (record.has_hello_reply) {
    frame.hello_reply =
        HelloReply{record.hello_reply.accepted, record.hello_reply.reason,
                   detail::from_proto(record.hello_reply.self), record.hello_reply.removed};
  }
  if (record.has_status) {
    status.disk_low = record.status.disk_low;
    status.max_script_memory_bytes = record.status.max_script_memory_bytes;
    status.declines_to_lead = record.status.declines_to_lead;
    status.version = record.status.version;
    frame.status = std::move(status);
  }
  frame.heard = record.heard;
  frame.body_size_bytes = record.body_size_bytes;
  return frame;
}

// ---- The cluster --------------------------------------------------------------------------------

inline std::string encoded(const ClusterMembership& membership) {
  const seshat_proto_ClusterMembership record = detail::to_proto(membership);
  std::string out;
  detail::append_message(out, seshat_proto_ClusterMembership_fields, &record);
  return out;
}

inline Result<ClusterMembership> decode_membership(std::string_view bytes) {
  seshat_proto_ClusterMembership record = seshat_proto_ClusterMembership_init_zero;
  ClusterMembership membership;
  record.members = detail::decoder(&detail::decode_members, membership.members);
  if (auto error = decode_record("ClusterMembership", bytes, seshat_proto_ClusterMembership_fields,
                                 record)) {
    return *error;
  }
  membership.membership_version = record.membership_version;
  membership.cluster_id = record.cluster_id;
  membership.recovered_from = record.recovered_from;
  membership.sql_founder = record.sql_founder;
  return membership;
}

inline std::string encoded(const ShardMap& shard_map) {
  seshat_proto_ShardMap record = seshat_proto_ShardMap_init_zero;
  record.version = 1;
  record.shards = detail::encoder(&detail::encode_shards, shard_map.shards);
  record.replication_factor = shard_map.replication_factor;
  record.leaving = detail::encoder(&detail::encode_ids, shard_map.leaving);
  std::string out;
  detail::append_message(out, seshat_proto_ShardMap_fields, &record);
  return out;
}

inline Result<ShardMap> decode_shard_map(std::string_view bytes) {
  seshat_proto_ShardMap record = seshat_proto_ShardMap_init_zero;
  ShardMap shard_map;
  record.shards = detail::decoder(&detail::decode_shards, shard_map.shards);
  record.leaving = detail::decoder(&detail::decode_ids, shard_map.leaving);
  if (auto error = decode_record("ShardMap", bytes, seshat_proto_ShardMap_fields, record)) {
    return *error;
  }
  shard_map.replication_factor = record.replication_factor;
  return shard_map;
}

inline std::string encoded(const SnapshotMetadata& metadata) {
  const seshat_proto_SnapshotMetadata record = detail::to_proto(metadata);
  std::string out;
  detail::append_message(out, seshat_proto_SnapshotMetadata_fields, &record);
  return out;
}

inline Result<SnapshotMetadata> decode_snapshot_metadata(std::string_view bytes) {
  SnapshotMetadata metadata;
  seshat_proto_SnapshotMetadata record = detail::metadata_decoder(metadata);
  if (auto error =
          decode_record("SnapshotMetadata", bytes, seshat_proto_SnapshotMetadata_fields, record)) {
    return *error;
  }
  detail::from_proto(record, metadata);
  return metadata;
}

inline std::string encoded(const NodeIdentity& identity) {
  seshat_proto_NodeIdentity record = seshat_proto_NodeIdentity_init_zero;
  record.version = 1;
  record.id = identity.id.value;
  record.incarnation = identity.incarnation;
  detail::copy_text(identity.cluster_id, record.cluster_id);
  record.founders = detail::encoder(&detail::encode_founders, identity.origin.founders);
  detail::copy_text(identity.origin.join_addr, record.join_addr);
  record.removed = identity.removed;
  detail::copy_text(identity.written_by, record.written_by);
  record.shards = identity.shards;
  std::string out;
  detail::append_message(out, seshat_proto_NodeIdentity_fields, &record);
  return out;
}

inline Result<NodeIdentity> decode_identity(std::string_view bytes) {
  NodeIdentity identity;
  seshat_proto_NodeIdentity record = seshat_proto_NodeIdentity_init_zero;
  record.founders = detail::decoder(&detail::decode_founders, identity.origin.founders);
  if (auto error = decode_record("NodeIdentity", bytes, seshat_proto_NodeIdentity_fields, record)) {
    return *error;
  }
  identity.id = NodeId{record.id};
  identity.incarnation = record.incarnation;
  identity.cluster_id = record.cluster_id;
  identity.origin.join_addr = record.join_addr;
  identity.removed = record.removed;
  identity.written_by = record.written_by;
  identity.shards = record.shards;
  return identity;
}

// ---- Calls --------------------------------------------------------------------------------------

inline std::string encoded(const CallRequest& request) {
  std::string out;
  seshat_proto_CallRequest record = seshat_proto_CallRequest_init_zero;
  record.from = request.from.value;
  detail::copy_text(request.cluster_id, record.cluster_id);
  record.has_join = request.join.has_value();
  if (request.join) {
    record.join.has_hello = true;
    record.join.hello = detail::to_proto(request.join->hello);
  }
  record.has_admin = request.admin.has_value();
  if (request.admin) {
    record.admin.action = static_cast<std::uint32_t>(request.admin->action);
    record.admin.node = request.admin->node.value;
    record.admin.force = request.admin->force;
    record.admin.shard = request.admin->shard.value;
  }
  detail::append_message(out, seshat_proto_CallRequest_fields, &record);
  return out;
}

inline Result<CallRequest> decode_call_request(std::string_view bytes) {
  seshat_proto_CallRequest record = seshat_proto_CallRequest_init_zero;
  if (!detail::decode_message(bytes, seshat_proto_CallRequest_fields, &record)) {
    return detail::undecodable("CallRequest", "it is incomplete or damaged");
  }
  CallRequest request;
  request.from = NodeId{record.from};
  request.cluster_id = record.cluster_id;
  if (record.has_join) request.join = JoinRequest{detail::from_proto(record.join.hello)};
  if (record.has_admin) {
    const std::uint32_t action = record.admin.action;
    if (action == 0 || action > static_cast<std::uint32_t>(AdminAction::kPreferLeader)) {
      return detail::undecodable("CallRequest", "its action is unknown");
    }
    request.admin = AdminRequest{static_cast<AdminAction>(action), NodeId{record.admin.node},
                                 record.admin.force, GroupId{record.admin.shard}};
  }
  return request;
}

inline std::string encoded(const CallReply& reply) {
  std::string out;
  seshat_proto_CallReply record = seshat_proto_CallReply_init_zero;
  record.status = static_cast<seshat_proto_CallStatus>(reply.status);
  detail::copy_beginning(reply.reason, record.reason);
  detail::copy_text(reply.leader_addr, record.leader_addr);
  record.shards = reply.shards;
  detail::copy_text(reply.client_addr, record.client_addr);
  record.has_membership = reply.membership.has_value();
  if (reply.membership) record.membership = detail::to_proto(*reply.membership);
  detail::append_message(out, seshat_proto_CallReply_fields, &record);
  return out;
}

inline Result<CallReply> decode_call_reply(std::string_view bytes) {
  seshat_proto_CallReply record = seshat_proto_CallReply_init_zero;
  ClusterMembership membership;
  record.membership.members = detail::decoder(&detail::decode_members, membership.members);
  if (!detail::decode_message(bytes, seshat_proto_CallReply_fields, &record)) {
    return detail::undecodable("CallReply", "it is incomplete or damaged");
  }
  if (detail::number_of(record.status) > seshat_proto_CallStatus_CALL_UNDER_WAY) {
    return detail::undecodable("CallReply", "its status is unknown");
  }
  CallReply reply;
  reply.status = static_cast<CallStatus>(detail::number_of(record.status));
  reply.reason = record.reason;
  reply.leader_addr = record.leader_addr;
  reply.shards = record.shards;
  reply.client_addr = record.client_addr;
  if (record.has_membership) {
    membership.membership_version = record.membership.membership_version;
    membership.cluster_id = record.membership.cluster_id;
    membership.recovered_from = record.membership.recovered_from;
    membership.sql_founder = record.membership.sql_founder;
    reply.membership = std::move(membership);
  }
  return reply;
}

// ---- Snapshots ----------------------------------------------------------------------------------

inline std::string encoded(const SnapshotOffer& offer) {
  std::string out;
  seshat_proto_SnapshotFrame record = seshat_proto_SnapshotFrame_init_zero;
  record.has_offer = true;
  record.offer.has_message = true;
  record.offer.message = detail::to_proto(offer.message);
  detail::copy_text(offer.cluster_id, record.offer.cluster_id);
  record.offer.has_metadata = true;
  record.offer.metadata = detail::to_proto(offer.metadata);
  detail::append_message(out, seshat_proto_SnapshotFrame_fields, &record);
  return out;
}

inline std::string encoded(const SnapshotChunk& chunk) {
  std::string out;
  const std::string_view rows = chunk.rows;
  seshat_proto_SnapshotFrame record = seshat_proto_SnapshotFrame_init_zero;
  record.has_chunk = true;
  record.chunk.number = chunk.number;
  record.chunk.rows = detail::encoder(&detail::encode_view, rows);
  record.chunk.checksum = chunk.checksum;
  record.chunk.last = chunk.last;
  detail::append_message(out, seshat_proto_SnapshotFrame_fields, &record);
  return out;
}

inline Result<SnapshotFrame> decode_snapshot_frame(std::string_view bytes) {
  seshat_proto_SnapshotFrame record = seshat_proto_SnapshotFrame_init_zero;
  SnapshotOffer offer;
  detail::RaftMessageParts parts;
  record.offer.message = detail::message_decoder(parts);
  record.offer.metadata = detail::metadata_decoder(offer.metadata);
  std::string_view rows;
  detail::ViewTarget<std::string_view> target{bytes, rows};
  record.chunk.rows = detail::decoder(&detail::decode_view, target);
  if (!detail::decode_message(bytes, seshat_proto_SnapshotFrame_fields, &record)) {
    return detail::undecodable("SnapshotFrame", "it is incomplete or damaged");
  }
  if (record.has_offer == record.has_chunk) {
    return detail::undecodable("SnapshotFrame", "it must contain either an offer or a chunk");
  }
  if (record.has_chunk) {
    return SnapshotFrame(SnapshotChunk{record.chunk.number, std::string(rows),
                                       record.chunk.checksum, record.chunk.last});
  }
  const bool known = detail::from_proto(record.offer.message, std::move(parts), offer.message);
  if (!known || !std::holds_alternative<raft::InstallSnapshot>(offer.message.message.body)) {
    return detail::undecodable("SnapshotFrame", "its offer is not an InstallSnapshot");
  }
  if (record.offer.metadata.version > kRecordVersion) {
    return Error{"SnapshotMetadata has version " + std::to_string(record.offer.metadata.version) +
                 ", but this version of seshat supports only up to " +
                 std::to_string(kRecordVersion) + ": update it first"};
  }
  offer.cluster_id = record.offer.cluster_id;
  detail::from_proto(record.offer.metadata, offer.metadata);
  return SnapshotFrame(std::move(offer));
}

inline std::string encoded(const SnapshotReply& reply) {
  std::string out;
  const std::string_view after_key = reply.after_key;
  seshat_proto_SnapshotReply record = seshat_proto_SnapshotReply_init_zero;
  record.status = static_cast<seshat_proto_SnapshotStatus>(reply.status);
  detail::copy_beginning(reply.reason, record.reason);
  record.after_key = detail::encoder(&detail::encode_view, after_key);
  record.index = reply.index.value;
  record.received_chunk = reply.received_chunk;
  detail::append_message(out, seshat_proto_SnapshotReply_fields, &record);
  return out;
}

inline Result<SnapshotReply> decode_snapshot_reply(std::string_view bytes) {
  seshat_proto_SnapshotReply record = seshat_proto_SnapshotReply_init_zero;
  std::string_view after_key;
  detail::ViewTarget<std::string_view> target{bytes, after_key};
  record.after_key = detail::decoder(&detail::decode_view, target);
  if (!detail::decode_message(bytes, seshat_proto_SnapshotReply_fields, &record)) {
    return detail::undecodable("SnapshotReply", "it is incomplete or damaged");
  }
  if (detail::number_of(record.status) > seshat_proto_SnapshotStatus_SNAPSHOT_REFUSED) {
    return detail::undecodable("SnapshotReply", "its status is unknown");
  }
  SnapshotReply reply;
  reply.status = static_cast<SnapshotReply::Status>(detail::number_of(record.status));
  reply.reason = record.reason;
  reply.after_key = after_key;
  reply.index = Index{record.index};
  reply.received_chunk = record.received_chunk;
  return reply;
}

}  // namespace seshat::tests::reference

#endif  // SESHAT_TESTS_UNIT_FORMAT_NANOPB_CODEC_HPP
