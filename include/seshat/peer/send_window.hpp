// SPDX-License-Identifier: Apache-2.0
// seshat/peer/send_window.hpp - flow control for the stream to a peer.
//
//   this node ── Frame::sent_bytes: the total sent so far, several times per window ──> the peer
//             <── Frame::acked_bytes: that total, as an acknowledgement ────────────────┘
//
// The send window limits how many bytes may be unacknowledged. Without it, gRPC and the kernel
// would buffer megabytes, and heartbeats would have to wait behind that data. With the window, the
// data waits in PeerLink, where groups and kinds of messages take turns. While the link has spare
// capacity, the window doubles with each round trip.
//
// Threads: none inside. The caller passes the time, in milliseconds.
#ifndef SESHAT_PEER_SEND_WINDOW_HPP
#define SESHAT_PEER_SEND_WINDOW_HPP

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <optional>
#include <utility>

namespace seshat::peer_detail {

// Limits how many bytes are in flight to a peer. The limit is the amount that the link delivers in
// half a second.
class SendWindow {
 public:
  explicit SendWindow(std::size_t min_size_bytes) : min_size_bytes_(min_size_bytes) {}

  [[nodiscard]] std::size_t size_bytes() const {
    return std::max(min_size_bytes_, recently_acked_bytes_);
  }
  [[nodiscard]] std::uint64_t total_acked_bytes() const { return total_acked_bytes_; }
  // Returns whether unacknowledged bytes fill the send window.
  [[nodiscard]] bool is_full() const {
    return ack_requested_total_bytes_ - total_acked_bytes_ >= size_bytes();
  }
  // Returns whether a requested acknowledgement from the peer is still outstanding.
  [[nodiscard]] bool is_awaiting_ack() const {
    return total_acked_bytes_ < ack_requested_total_bytes_;
  }
  // Returns how long sent bytes have been waiting without any acknowledgement from the peer.
  [[nodiscard]] std::uint64_t time_without_ack_ms(std::uint64_t now_ms) const {
    return now_ms - ack_awaited_since_ms_.value_or(now_ms);
  }

  // Counts a frame as sent. Returns the byte total that the peer should acknowledge, or 0 if no
  // acknowledgement is due. An acknowledgement is due every `ack_interval_bytes`.
  [[nodiscard]] std::uint64_t on_bytes_sent(std::size_t size_bytes,
                                            std::size_t ack_interval_bytes) {
    total_sent_bytes_ += size_bytes;
    if (total_sent_bytes_ - ack_requested_total_bytes_ < ack_interval_bytes) return 0;
    return ack_requested_total_bytes_ = total_sent_bytes_;
  }
  // Records that the peer has acknowledged `total_bytes` in total. Ignores a total that is outdated
  // or impossibly high.
  void on_bytes_acked(std::uint64_t total_bytes, std::uint64_t now_ms) {
    if (total_bytes <= total_acked_bytes_ || total_bytes > ack_requested_total_bytes_) return;
    recent_acks_.push_back({now_ms, total_bytes - std::exchange(total_acked_bytes_, total_bytes)});
    recently_acked_bytes_ += recent_acks_.back().newly_acked_bytes;
    ack_awaited_since_ms_.reset();
    tick(now_ms);
  }
  // Forgets acknowledgements older than kThroughputPeriodMs, and records when the wait for an
  // acknowledgement began.
  void tick(std::uint64_t now_ms) {
    for (; !recent_acks_.empty() && recent_acks_.front().acked_at_ms + kThroughputPeriodMs < now_ms;
         recent_acks_.pop_front())
      recently_acked_bytes_ -= recent_acks_.front().newly_acked_bytes;
    if (is_awaiting_ack() && !ack_awaited_since_ms_) ack_awaited_since_ms_ = now_ms;
  }

 private:
  // The window's size is the number of bytes acknowledged within this period. The period spans
  // several round trips, so that TCP has data to send while it repairs a loss.
  static constexpr std::uint64_t kThroughputPeriodMs = 500;

  // How many bytes the peer has newly acknowledged, and when.
  struct Acknowledgement {
    std::uint64_t acked_at_ms;
    std::size_t newly_acked_bytes;
  };

  std::size_t min_size_bytes_;
  std::uint64_t total_sent_bytes_ = 0;
  // The last total that the peer was asked to acknowledge.
  std::uint64_t ack_requested_total_bytes_ = 0;
  std::uint64_t total_acked_bytes_ = 0;
  std::deque<Acknowledgement> recent_acks_;  // those within the last kThroughputPeriodMs
  std::size_t recently_acked_bytes_ = 0;
  std::optional<std::uint64_t> ack_awaited_since_ms_;
};

}  // namespace seshat::peer_detail

#endif  // SESHAT_PEER_SEND_WINDOW_HPP
