// SPDX-License-Identifier: Apache-2.0
// seshat/service/snapshot_transfers.hpp - sends and receives snapshots in pieces (Figure 13).
//
// The next piece follows the receipt for the last one, so heartbeats get through between them. After a
// break, a transfer continues where it was.
//
// Threads: the event loop of its Driver.
#ifndef SESHAT_SERVICE_SNAPSHOT_TRANSFERS_HPP
#define SESHAT_SERVICE_SNAPSHOT_TRANSFERS_HPP

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "seshat/service/packets.hpp"

namespace seshat::service {

class SnapshotTransfers {
 public:
  static constexpr std::size_t kPieceBytes = 256 << 10;
  using Send = std::function<void(raft::NodeId to, const Packet& packet)>;

  SnapshotTransfers(raft::Raft& raft, Send send) : raft_(raft), send_(std::move(send)) {}

  // ---- The leader
  void begin(std::uint64_t now_ms, raft::NodeId to, const Snapshot& snapshot) {
    raft_.sending_snapshot(to, snapshot.index());
    send_piece(now_ms, to, transfers_[to] = {raft_.current_term(), snapshot});
  }
  void take(std::uint64_t now_ms, raft::NodeId from, const Receipt& receipt);
  // Ends the transfers without a receipt. Raft asks for a new one when the peer answers.
  void tick(std::uint64_t now_ms) {
    std::erase_if(transfers_, [&](const auto& transfer) {
      if (now_ms < transfer.second.deadline_ms) return false;
      raft_.snapshot_ended(now_ms, transfer.first, {});
      return true;
    });
  }

  // ---- A follower
  // Returns the snapshot if `piece` completes it.
  [[nodiscard]] std::optional<Snapshot> take(std::uint64_t now_ms, raft::NodeId from,
                                             const Piece& piece);

 private:
  static constexpr std::uint64_t kReceiptTimeoutMs = 3'000;

  struct Transfer {
    raft::Term term;
    Snapshot snapshot;
    std::optional<std::size_t> offset = {};  // from the last receipt
    std::uint64_t deadline_ms = 0;
  };

  void send_piece(std::uint64_t now_ms, raft::NodeId to, Transfer& transfer);

  raft::Raft& raft_;
  Send send_;
  std::map<raft::NodeId, Transfer> transfers_;
  raft::Position incoming_id_;  // the sender's term, and the snapshot's index
  std::string incoming_state_;
};

// =================================================================================================
// Bodies
// =================================================================================================

// The first piece is empty, and only asks where to continue.
inline void SnapshotTransfers::send_piece(std::uint64_t now_ms, raft::NodeId to,
                                          Transfer& transfer) {
  transfer.deadline_ms = now_ms + kReceiptTimeoutMs;
  const raft::Payload state = transfer.snapshot.state;
  const std::size_t offset = transfer.offset.value_or(0);
  if (!state || offset > state->size()) return;  // the peer has asked for nonsense
  Piece piece{transfer.term, transfer.snapshot, offset, state->size()};
  piece.snapshot.state =
      std::make_shared<std::string>(*state, offset, transfer.offset ? kPieceBytes : 0);
  send_(to, piece);
}

inline void SnapshotTransfers::take(std::uint64_t now_ms, raft::NodeId from,
                                    const Receipt& receipt) {
  const auto found = transfers_.find(from);
  if (found == transfers_.end() || found->second.snapshot.index() != receipt.snapshot_index) return;
  if (!receipt.next_offset) {
    transfers_.erase(found);
    raft_.snapshot_ended(now_ms, from, receipt.snapshot_index);
  } else if (std::exchange(found->second.offset, *receipt.next_offset) != *receipt.next_offset) {
    send_piece(now_ms, from, found->second);
  }
}

inline std::optional<Snapshot> SnapshotTransfers::take(std::uint64_t now_ms, raft::NodeId from,
                                                       const Piece& piece) {
  Snapshot snapshot = piece.snapshot;
  const raft::Message offer{from, raft_.id(), piece.term, raft::InstallSnapshot{snapshot.position}};
  if (!snapshot.state || !codec_detail::is_valid(offer)) return std::nullopt;
  raft_.step(now_ms, offer);
  if (piece.term != raft_.current_term() || raft_.is_installing()) return std::nullopt;
  if (!raft_.needs(snapshot.position)) {
    send_(from, Receipt{snapshot.index(), {}});
    return std::nullopt;
  }
  const raft::Position id{piece.term, snapshot.index()};
  if (std::exchange(incoming_id_, id) != id) incoming_state_.clear();
  if (piece.offset == incoming_state_.size()) incoming_state_ += *snapshot.state;
  if (incoming_state_.size() < piece.total_bytes) {
    send_(from, Receipt{snapshot.index(), incoming_state_.size()});
    return std::nullopt;
  }
  snapshot.state = std::make_shared<std::string>(std::exchange(incoming_state_, {}));
  return snapshot;
}

}  // namespace seshat::service

#endif  // SESHAT_SERVICE_SNAPSHOT_TRANSFERS_HPP
