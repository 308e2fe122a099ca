// SPDX-License-Identifier: Apache-2.0
// seshat/service/packets.hpp - what members send each other, and what their entries contain.
//
//   a packet   Envelope (48 bytes) │ Packet        release 1.2 sends no Envelope, and ignores both
//   an entry   'c' │ a command
//              'a' │ a member's id and address; the "address" of the id 0 is the group's Identity
//
// Threads: any.
#ifndef SESHAT_SERVICE_PACKETS_HPP
#define SESHAT_SERVICE_PACKETS_HPP

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <variant>

#include "seshat/service/codec.hpp"
#include "seshat/service/parts.hpp"

namespace seshat::service {

// A piece of a snapshot.
struct Piece {
  raft::Term term;
  Snapshot snapshot;  // with only the bytes of its state from `offset` on
  std::size_t offset = 0;
  std::size_t total_bytes = 0;
  static void fields(auto& self, auto& io) {
    io(self.term, self.snapshot, self.offset, self.total_bytes);
  }
};
// The reply to a Piece.
struct Receipt {
  raft::Index snapshot_index;
  std::optional<std::size_t> next_offset;  // nullopt: the member has all that the snapshot contains
  static void fields(auto& self, auto& io) { io(self.snapshot_index, self.next_offset); }
};
// A member's progress. It goes to the leader, or to all members while no leader is known.
struct Report {
  std::uint64_t started_at_ms = 0;  // tells two processes apart
  raft::Index applied_index;
  bool is_stalled = false;  // its state machine or its disk
  static void fields(auto& self, auto& io) {
    io(self.started_at_ms, self.applied_index, self.is_stalled);
  }
};
// Says that this committed configuration does not include the receiver.
struct Removal {
  raft::Index configuration_index;
  static void fields(auto& self, auto& io) { io(self.configuration_index); }
};
// The reply to a packet whose Envelope was refused. Its own Envelope shows most reasons.
struct Refusal {
  bool expects_data = false;  // the receiver's id belongs to a voter from release 1.2
  static void fields(auto& self, auto& io) { io(self.expects_data); }
};
using Packet = std::variant<raft::Message, Piece, Receipt, Report, Removal, Refusal>;

// Says which folders a packet is from and for (identity.hpp). An id is 0 if it is unknown.
struct Envelope {
  static constexpr std::size_t kBytes = 48;
  static constexpr std::uint64_t kMarker = UINT64_MAX;  // no Packet begins like this

  std::uint64_t group_id = 0;
  std::uint64_t from_folder_id = 0;
  std::uint64_t to_folder_id = 0;
  bool is_from_leader = false;
  bool is_log_empty = false;  // the sender's
  std::uint64_t marker = kMarker;
  static void fields(auto& self, auto& io) {
    io(self.marker, self.group_id, self.from_folder_id, self.to_folder_id, self.is_from_leader,
       self.is_log_empty);
  }
};

// Removes the Envelope from the front of `bytes`, if there is one.
[[nodiscard]] inline std::optional<Envelope> take_envelope(std::string_view& bytes) {
  const std::optional<Envelope> envelope = decode<Envelope>(bytes.substr(0, Envelope::kBytes));
  if (!envelope || envelope->marker != Envelope::kMarker) return std::nullopt;
  bytes.remove_prefix(Envelope::kBytes);
  return envelope;
}

// ---- Entries ------------------------------------------------------------------------------------

[[nodiscard]] inline raft::Payload command_entry(std::string_view command) {
  auto entry = std::make_shared<std::string>(1, 'c');
  entry->append(command);
  return entry;
}
// Returns the command in `entry`, if it has one. The result points into the entry.
[[nodiscard]] inline std::optional<std::string_view> command_of(const raft::Entry& entry) {
  if (!entry.data || !entry.data->starts_with('c')) return std::nullopt;
  return std::string_view(*entry.data).substr(1);
}

[[nodiscard]] inline raft::Payload address_entry(MemberId id, const std::string& address) {
  return std::make_shared<std::string>(std::string(1, 'a').append(encode(std::pair(id, address))));
}
// Returns the id and the address in `entry`, if it has them.
[[nodiscard]] inline std::optional<std::pair<MemberId, std::string>> address_in(
    const raft::Entry& entry) {
  if (!entry.data || !entry.data->starts_with('a')) return std::nullopt;
  return decode<std::pair<MemberId, std::string>>(std::string_view(*entry.data).substr(1));
}

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_PACKETS_HPP
