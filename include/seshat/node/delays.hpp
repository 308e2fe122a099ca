// SPDX-License-Identifier: Apache-2.0
// seshat/node/delays.hpp - measures apply lag and round-trip times, and batches writes.
//
// Threads: the event loop only.
#ifndef SESHAT_NODE_DELAYS_HPP
#define SESHAT_NODE_DELAYS_HPP

#include <algorithm>
#include <array>
#include <chrono>
#include <cstdint>
#include <deque>
#include <limits>
#include <map>
#include <optional>
#include <variant>

#include "seshat/base/histogram.hpp"
#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// Measures the apply lag: the time since the oldest unapplied entry was committed.
//
//   time              -300 ms    -200 ms    -100 ms    now
//   commit index        100        200        300      400
//   applied                          └─ 230               so the node is 100 ms behind
//
// After a period without a leader, the lag is unknown until the node has caught up.
class ApplyLagTracker {
 public:
  static constexpr std::uint64_t kUnknownLagMs = std::numeric_limits<std::uint64_t>::max();

  // Samples the log's progress; call it every tick. `commit_index` is the highest known commit
  // index.
  void record_sample(std::uint64_t now_ms, bool has_leader, Index commit_index,
                     Index applied_index) {
    if (!has_leader) {
      samples_.clear();
      has_caught_up_ = false;
      return;
    }
    if (!samples_.empty() && now_ms - samples_.back().sampled_at_ms < kSampleIntervalMs) return;
    if (samples_.empty()) catch_up_index_ = commit_index;
    has_caught_up_ = has_caught_up_ || applied_index >= catch_up_index_;
    samples_.push_back({now_ms, commit_index});
    while (now_ms - samples_.front().sampled_at_ms > kSampleRetentionMs) samples_.pop_front();
  }
  // Returns the apply lag. Returns kUnknownLagMs if this node knows no
  // leader, or has not caught up since it found a leader.
  [[nodiscard]] std::uint64_t lag_ms(std::uint64_t now_ms, Index applied_index) const {
    if (samples_.empty() || (!has_caught_up_ && applied_index < catch_up_index_))
      return kUnknownLagMs;
    const auto oldest_unapplied_sample = std::find_if(
        samples_.begin(), samples_.end(),
        [&](const CommitSample& sample) { return sample.commit_index > applied_index; });
    return oldest_unapplied_sample == samples_.end()
               ? 0
               : now_ms - oldest_unapplied_sample->sampled_at_ms;
  }

 private:
  static constexpr std::uint64_t kSampleIntervalMs = 100;
  static constexpr std::uint64_t kSampleRetentionMs = 2000;

  struct CommitSample {
    std::uint64_t sampled_at_ms;
    Index commit_index;
  };
  std::deque<CommitSample> samples_;  // recent samples of the commit index, oldest first
  Index catch_up_index_;              // commit index when the node last found a leader
  bool has_caught_up_ = false;        // the node has applied `catch_up_index_`
};

// Detects a Raft group whose commit index does not advance although writes are pending.
class CommitStallDetector {
 public:
  static constexpr std::uint64_t kStallThresholdMs = 5000;

  // Samples the commit index; call it every tick. `has_pending_writes` means that some entries are
  // not committed yet, or that the log refuses new ones.
  void record_sample(std::uint64_t now_ms, bool has_pending_writes, Index commit_index) {
    if (!has_pending_writes || commit_index != last_commit_index_) no_progress_since_ms_.reset();
    if (has_pending_writes && !no_progress_since_ms_) no_progress_since_ms_ = now_ms;
    last_commit_index_ = commit_index;
  }
  [[nodiscard]] bool is_stalled(std::uint64_t now_ms) const {
    return no_progress_since_ms_ && now_ms - *no_progress_since_ms_ >= kStallThresholdMs;
  }

 private:
  std::optional<std::uint64_t> no_progress_since_ms_;
  Index last_commit_index_;
};

// Measures the round-trip time from a leader to each follower.
//
//   leader ── heartbeat of round 7 ──> follower
//          <── reply of round 7 ──────┘            the time in between is added to the histogram
//
// A follower may send several replies with the same round number. Only the first is measured.
class RoundTripTracker {
 public:
  using TimePoint = std::chrono::steady_clock::time_point;

  // Records when the group's leader sent a round of heartbeats. `round` is 0 before the first one.
  // Calls get_now() only if the round is new.
  template <class GetNow>
  void on_heartbeat_sent(GroupId id, Term term, std::uint64_t round, GetNow get_now) {
    GroupHeartbeats& heartbeats = heartbeats_by_group_[id];
    if (heartbeats.term != term) heartbeats = GroupHeartbeats{.term = term};
    if (heartbeats.last_sent_round == round) return;
    heartbeats.last_sent_round = round;
    heartbeats.recent_rounds[round % heartbeats.recent_rounds.size()] = {round, get_now()};
  }
  // Records a round-trip time if `message` is the peer's first reply to a heartbeat round.
  template <class GetNow>
  void on_message_received(NodeId from, const PeerMessage& message, GetNow get_now) {
    const auto* reply = std::get_if<raft::AppendEntriesReply>(&message.message.body);
    if (reply == nullptr || reply->round == 0) return;
    const auto heartbeats_entry = heartbeats_by_group_.find(message.group);
    if (heartbeats_entry == heartbeats_by_group_.end() ||
        heartbeats_entry->second.term != message.message.term)
      return;
    std::uint64_t& last_answered_round = heartbeats_entry->second.last_answered_round_by_peer[from];
    if (reply->round <= last_answered_round) return;
    last_answered_round = reply->round;
    const HeartbeatRound& round =
        heartbeats_entry->second
            .recent_rounds[reply->round % heartbeats_entry->second.recent_rounds.size()];
    if (round.number != reply->round) return;
    const auto round_trip_time =
        std::chrono::duration_cast<std::chrono::microseconds>(get_now() - round.sent_at);
    histograms_by_peer_[from].add(static_cast<std::uint64_t>(round_trip_time.count()));
  }

  // Returns a histogram of round-trip times in microseconds for each peer.
  [[nodiscard]] const std::map<NodeId, Histogram>& histograms_by_peer() const {
    return histograms_by_peer_;
  }

 private:
  // A heartbeat round, and when the leader sent it.
  struct HeartbeatRound {
    std::uint64_t number = 0;
    TimePoint sent_at;
  };
  // The recent heartbeats of one Raft group, kept to measure round-trip times.
  struct GroupHeartbeats {
    Term term;
    std::uint64_t last_sent_round = 0;
    // Ring buffer of recent heartbeat rounds. Replies to older rounds are not measured.
    std::array<HeartbeatRound, 64> recent_rounds{};
    std::map<NodeId, std::uint64_t> last_answered_round_by_peer = {};
  };

  std::map<GroupId, GroupHeartbeats> heartbeats_by_group_;
  std::map<NodeId, Histogram> histograms_by_peer_;
};

// Delays writes to form larger batches when the CPU is saturated.
//
//   proposed ──> [ waits ] ── nearly all expected writes have arrived, or a timeout ──> replicated
//
// A round of replication needs a message to each peer, a sync on each node, and several thread
// wake-ups. So a round costs as much CPU time for one write as for fifty. When all cores are busy,
// a few large rounds are therefore faster than many small ones. Batches also tend to stay large,
// because clients that get their replies together send their next writes together. When cores are
// idle, waiting only adds latency, so writes wait only after set_enabled(true).
class BatchingPolicy {
 public:
  using Clock = std::chrono::steady_clock;

  // Positions in the leader's log.
  struct LogIndexes {
    std::uint64_t commit_index;
    std::uint64_t last_dispatched_index;  // last index passed to the disk and the network
    std::uint64_t last_index;
  };

  // The longest time that a write waits for its batch. The wait is also limited to twice the
  // average duration of a replication round.
  static constexpr std::chrono::microseconds kMaxBatchDelay{5000};
  // The minimum number of concurrent writes for batching. With fewer writes, waiting for a late
  // client costs more than replicating each write separately.
  static constexpr std::uint64_t kMinConcurrentWrites = 4;

  // Takes effect at the next call of should_wait_for_more_writes().
  void set_enabled(bool is_enabled) { is_enabled_ = is_enabled; }
  [[nodiscard]] bool is_enabled() const { return is_enabled_; }

  // Returns true if new log entries should be held back to form a larger batch. Call it in each
  // iteration of the event loop, before sending entries. If it returns true, call it again by
  // deadline().
  [[nodiscard]] bool should_wait_for_more_writes(const LogIndexes& log_indexes,
                                                 Clock::time_point now) {
    update_average_replication_time(log_indexes.commit_index, now);
    const std::uint64_t waiting_write_count =
        log_indexes.last_index - log_indexes.last_dispatched_index;
    if (waiting_write_count == 0) {
      send_deadline_.reset();
      return false;
    }
    expected_batch_size_ =
        std::max(expected_batch_size_, log_indexes.last_index - log_indexes.commit_index);
    const bool is_batch_full =
        expected_batch_size_ < kMinConcurrentWrites ||
        waiting_write_count >= expected_batch_size_ - expected_batch_size_ / 16;
    const bool is_new_wait = !send_deadline_;
    if (is_new_wait)
      send_deadline_ =
          now + std::min<Clock::duration>(2 * average_replication_time_, kMaxBatchDelay);
    if (is_enabled_ && !is_batch_full && now < *send_deadline_) {
      if (is_new_wait) ++delayed_round_count_;
      return true;
    }
    begin_replication_round(log_indexes, now);
    return false;
  }
  // Returns the time at which the held-back entries must be sent, or nullopt if there are none.
  [[nodiscard]] std::optional<Clock::time_point> deadline() const { return send_deadline_; }
  // Forgets the current batch and all estimates. Call it when leadership changes.
  void reset() {
    send_deadline_.reset();
    round_being_timed_.reset();
    expected_batch_size_ = 0;
    average_replication_time_ = {};  // a stale average would delay the next term's first write
  }

  // Returns how many rounds of replication were delayed to wait for more writes.
  [[nodiscard]] std::uint64_t delayed_round_count() const { return delayed_round_count_; }

 private:
  // A replication round that is being timed, from sending its entries until all are committed.
  struct ReplicationRound {
    std::uint64_t last_index;
    Clock::time_point started_at;
  };

  // Updates the average replication time, if the batch that is being timed has now committed.
  void update_average_replication_time(std::uint64_t commit_index, Clock::time_point now) {
    if (!round_being_timed_ || commit_index < round_being_timed_->last_index) return;
    average_replication_time_ +=
        (now - round_being_timed_->started_at - average_replication_time_) / 8;
    round_being_timed_.reset();
  }
  // Ends the wait for a batch, and starts timing its replication. Also lets `expected_batch_size_`
  // decay, so that batches shrink when fewer clients write.
  void begin_replication_round(const LogIndexes& log_indexes, Clock::time_point now) {
    const std::uint64_t uncommitted_count = log_indexes.last_index - log_indexes.commit_index;
    expected_batch_size_ -= (expected_batch_size_ - uncommitted_count + 7) / 8;
    send_deadline_.reset();
    if (!round_being_timed_) round_being_timed_ = {log_indexes.last_index, now};
  }

  bool is_enabled_ = false;
  // When to send the delayed writes; unset if no write is delayed.
  std::optional<Clock::time_point> send_deadline_;
  std::uint64_t expected_batch_size_ = 0;       // recent peak number of uncommitted writes
  Clock::duration average_replication_time_{};  // moving average of the time to replicate a batch
  // The batch whose replication time is being measured, if any.
  std::optional<ReplicationRound> round_being_timed_;
  std::uint64_t delayed_round_count_ = 0;
};

}  // namespace seshat

#endif  // SESHAT_NODE_DELAYS_HPP
