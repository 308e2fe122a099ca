// SPDX-License-Identifier: Apache-2.0
// seshat/kv/state_digests.hpp - hashes the writes of log entries, to detect a diverged replica.
//
//   log      ... 97 98 | 99 100 101 102 | 103 104     each |: timestamps cross a multiple of 5 s
//   digests            [ 99 to 102     ][ 103 to 104  the last interval grows with each entry
//
// All replicas apply the same entries to the same data, so they must write the same rows and get
// the same digests. node/divergence_detector.hpp compares them. A digest is not affected by how a
// replica batches its entries, or by rows that are removed in the background.
//
// After a restart or a snapshot, a replica usually starts in the middle of an interval. The
// replica's digest of that partial interval is not compared with those of other replicas.
//
// Threads: the thread that applies entries; any thread may call recent_digests().
#ifndef SESHAT_KV_STATE_DIGESTS_HPP
#define SESHAT_KV_STATE_DIGESTS_HPP

#include <cstddef>
#include <cstdint>
#include <deque>
#include <mutex>
#include <utility>
#include <vector>

#include "seshat/base/hash.hpp"
#include "seshat/format/records.hpp"
#include "seshat/raft.hpp"

namespace seshat {

// Hashes what the applied log entries have written, so that a replica with different data can be
// detected.
class StateDigestTracker {
 public:
  // Each digest covers an interval of this length, measured by the log entries' timestamps.
  static constexpr std::uint64_t kDigestIntervalMs = 5'000;
  static constexpr std::size_t kMaxRetainedDigests = 12;  // keeps the digests of the last minute

  // Restarts the digests at `state`. Called after the data is loaded from disk or from a snapshot.
  void reset_to_state(const AppliedState& state) {
    const Index applied_index = state.applied_index;
    interval_before_batch_ = {{applied_index + 1, applied_index, 0},
                              end_of_interval_ms(state.time_ms)};
    begin_batch();
    const std::lock_guard lock(mutex_);
    published_finished_digests_.clear();
    published_unfinished_digest_ = interval_before_batch_.digest;
  }
  // Starts a batch of log entries. Discards the digests of entries applied after the last
  // publish_batch().
  void begin_batch() {
    current_interval_ = interval_before_batch_;
    digests_finished_in_batch_.clear();
    entry_changes_hash_ = 0;
  }
  // Sets the hash of what the current entry has written.
  void set_entry_changes_hash(std::uint64_t changes_hash) { entry_changes_hash_ = changes_hash; }
  // Adds the log entry that was just applied to the digest. Also hashes the key counts in `state`,
  // to detect a replica that has lost a key.
  void add_entry_to_digest(const AppliedState& state) {
    StateDigest& digest = current_interval_.digest;
    if (state.time_ms >= current_interval_.end_ms) {
      if (!is_empty(digest)) digests_finished_in_batch_.push_back(digest);
      digest = {state.applied_index, {}, 0};
      current_interval_.end_ms = end_of_interval_ms(state.time_ms);
    }
    constexpr std::uint64_t kGoldenRatio = 0x9e3779b97f4a7c15;
    const std::uint64_t packed_counts_and_time =
        state.key_count << 32 ^ state.expiring_key_count ^ state.time_ms << 8;
    digest.hash =
        folded_multiply(digest.hash + std::exchange(entry_changes_hash_, 0) + kGoldenRatio,
                        packed_counts_and_time ^ kGoldenRatio);
    digest.last = state.applied_index;
  }
  // Makes the digests of the batch visible to recent_digests(). Called once the batch is committed.
  void publish_batch() {
    interval_before_batch_ = current_interval_;
    const std::lock_guard lock(mutex_);
    published_unfinished_digest_ = current_interval_.digest;
    if (digests_finished_in_batch_.empty()) return;
    published_finished_digests_.insert(published_finished_digests_.end(),
                                       digests_finished_in_batch_.begin(),
                                       digests_finished_in_batch_.end());
    while (published_finished_digests_.size() > kMaxRetainedDigests)
      published_finished_digests_.pop_front();
    digests_finished_in_batch_.clear();
  }

  // Returns the digests of the most recent intervals, oldest first.
  [[nodiscard]] std::vector<StateDigest> recent_digests() const {
    const std::lock_guard lock(mutex_);
    std::vector<StateDigest> digests(published_finished_digests_.begin(),
                                     published_finished_digests_.end());
    if (!is_empty(published_unfinished_digest_)) digests.push_back(published_unfinished_digest_);
    return digests;
  }

 private:
  // The digest of the writes in one time interval, and the time at which the interval ends.
  struct DigestInterval {
    StateDigest digest;
    std::uint64_t end_ms = 0;
  };

  [[nodiscard]] static std::uint64_t end_of_interval_ms(std::uint64_t time_ms) {
    return (time_ms / kDigestIntervalMs + 1) * kDigestIntervalMs;
  }
  [[nodiscard]] static bool is_empty(const StateDigest& digest) {
    return digest.last < digest.first;
  }

  // The unfinished digest interval as of the last committed batch.
  DigestInterval interval_before_batch_{{Index{1}, Index{}, 0}};
  // The next three members describe the batch of log entries that is being applied.
  DigestInterval current_interval_;
  std::vector<StateDigest> digests_finished_in_batch_;
  // The hash of what the current log entry has written.
  std::uint64_t entry_changes_hash_ = 0;

  mutable std::mutex mutex_;  // guards the members below
  std::deque<StateDigest> published_finished_digests_;
  StateDigest published_unfinished_digest_{Index{1}, Index{}, 0};
};

}  // namespace seshat

#endif  // SESHAT_KV_STATE_DIGESTS_HPP
