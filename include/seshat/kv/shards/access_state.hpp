// SPDX-License-Identifier: Apache-2.0
// seshat/kv/shards/access_state.hpp - checks a shard's key ownership and locks for a request.
//
//   a log entry or a read ──> its ReadWriteSet ──> ShardAccessState
//                                                    ├─> kAllowed: the request runs
//                                                    ├─> kWait:    a lock or a move blocks a key
//                                                    └─> kReroute: the request must be routed again
//
// A request that was routed by a stale shard map is detected here and retried. The check is
// reliable because each change of ownership is an entry in the shard's own log. Every replica thus
// knows which writes come before the change and which come after it.
//
//   row key (hex)         value
//   7a                    Ownership (format/shard_steps.hpp)
//   7b  timestamp token   TransactionRow: a prepared transaction, or a commit decision
//   7c                    max_aborted_timestamp, then last_refused_index_by_bucket;
//                         8 bytes per number
//
// Cost:    no ReadWriteSet is computed while can_skip_key_checks() is true.
// Threads: a ShardAccessState is immutable once PublishedAccessState shares it between threads.
#ifndef SESHAT_KV_SHARDS_ACCESS_STATE_HPP
#define SESHAT_KV_SHARDS_ACCESS_STATE_HPP

#include <algorithm>
#include <array>
#include <atomic>
#include <cstdint>
#include <memory>
#include <mutex>
#include <string>
#include <string_view>
#include <vector>

#include "seshat/format/row_keys.hpp"
#include "seshat/format/shard_steps.hpp"

namespace seshat {

// The key of the row that stores which Redis keys the shard owns.
inline constexpr std::string_view kOwnershipRowKey = "\x7a";
// The first key byte of the rows that store multi-shard transactions.
inline constexpr char kTransactionRowPrefix = '\x7b';
// The key of the row that stores `max_aborted_timestamp` and `last_refused_index_by_bucket`.
inline constexpr std::string_view kAbortAndRefusalRowKey = "\x7c";

[[nodiscard]] inline std::string transaction_row_key(TransactionId id) {
  std::string key(1, kTransactionRowPrefix);
  append_big_endian(key, id.timestamp, 8);
  append_big_endian(key, id.coordinator_token, 8);
  return key;
}

// Reads the shard's Ownership row, if there is one. Returns false if it can't be read.
[[nodiscard]] inline bool read_ownership(const OrderedMap& map, Ownership& ownership) {
  std::string row;
  const Lookup lookup = map.get(kOwnershipRowKey, row);
  return lookup == Lookup::kAbsent ||
         (lookup == Lookup::kFound && protobuf::decode<proto::Ownership>(row, ownership));
}

// The keys that a request uses (kv/shards/read_write_sets.hpp). Keys with the same hash share a
// lock.
struct ReadWriteSet {
  struct LockId {
    SlotOrDatabase
        slot_or_database;    // the key's location: a slot of database 0, or another database
    std::uint32_t hash = 0;  // hash of the key; 0 stands for all keys of `slot_or_database`

    friend auto operator<=>(const LockId&, const LockId&) = default;
  };

  std::vector<LockId> keys = {};  // the keys that the request uses, sorted
  bool uses_all_keys = false;     // the request uses all keys of the shard
  bool may_write = false;         // the request may change its keys

  [[nodiscard]] bool empty() const { return keys.empty() && !uses_all_keys; }
  [[nodiscard]] bool uses_exactly_one_key() const {
    return !uses_all_keys && keys.size() == 1 && keys[0].hash != 0;
  }
  [[nodiscard]] bool conflicts_with(const ReadWriteSet& other) const {
    if (empty() || other.empty() || (!may_write && !other.may_write)) return false;
    if (uses_all_keys || other.uses_all_keys) return true;
    if (keys.size() > other.keys.size()) return other.conflicts_with(*this);
    return std::ranges::any_of(keys, [&](LockId lock_id) {
      const auto first_candidate_lock =
          std::ranges::lower_bound(other.keys, LockId{lock_id.slot_or_database});
      if (first_candidate_lock == other.keys.end() ||
          first_candidate_lock->slot_or_database != lock_id.slot_or_database)
        return false;
      return lock_id.hash == 0 || first_candidate_lock->hash == 0 ||
             std::binary_search(first_candidate_lock, other.keys.end(), lock_id);
    });
  }
};

// A shard's record of a multi-shard transaction: either a prepared transaction or a commit
// decision.
struct OpenTransaction {
  // The two-phase commit step that prepared or committed the transaction.
  CommitStep step;
  // The log index of `step`.
  Index index;
  ReadWriteSet locks;
};

// A shard's record of which keys it owns and which of them are locked by transactions.
struct ShardAccessState {
  // Whether a request may run now, must wait for its keys, or must be routed again.
  enum class AccessDecision : std::uint8_t { kAllowed, kWait, kReroute };
  using Transactions = std::vector<std::shared_ptr<const OpenTransaction>>;
  // The number of buckets into which `last_refused_index_by_bucket` groups the client connections.
  static constexpr std::uint32_t kConnectionBucketCount = 64;
  // A log index above all real ones. Passing it to is_locked() checks the locks of all prepared
  // transactions.
  static constexpr Index kMaxLogIndex{~std::uint64_t{0}};

  std::shared_ptr<const Ownership> ownership = std::make_shared<const Ownership>();
  Transactions prepared_transactions;   // prepared transactions, which hold locks
  Transactions committed_transactions;  // transactions whose commit decision this shard stores
  // Transactions whose TransactionId::timestamp is at most this value can no longer commit.
  std::uint64_t max_aborted_timestamp = 0;
  // The index of the last refused log entry, for each bucket of client connections. After a
  // refusal, the connection's later pipelined writes are refused too, so that they can't overtake
  // the refused write.
  std::array<Index, kConnectionBucketCount> last_refused_index_by_bucket{};
  std::uint64_t version = 0;  // counts the changes of this state since the process started

  // Returns whether a request can skip the check of its keys. That is the case if no key is locked
  // or blocked by a move, and the request's routing is still valid. `routing_epoch` is the epoch of
  // the shard map that routed the request.
  [[nodiscard]] bool can_skip_key_checks(std::uint64_t routing_epoch) const {
    return version == 0 ||
           (prepared_transactions.empty() && !ownership->are_keys_closed &&
            ownership->role != Ownership::Role::kReceiving &&
            routing_epoch >= std::max(ownership->keys_changed_epoch, ownership->min_routing_epoch));
  }
  // Checks whether this shard serves the keys in `read_write_set`. Returns kReroute if the request
  // must be routed again, kWait if a move blocks the keys, and otherwise kAllowed.
  [[nodiscard]] AccessDecision check_ownership(const ReadWriteSet& read_write_set,
                                               std::uint64_t routing_epoch) const {
    const Ownership& current_ownership = *ownership;
    if (read_write_set.empty()) return AccessDecision::kAllowed;
    if (routing_epoch < current_ownership.min_routing_epoch ||
        (read_write_set.uses_all_keys && routing_epoch < current_ownership.keys_changed_epoch))
      return AccessDecision::kReroute;
    if (read_write_set.uses_all_keys && current_ownership.are_keys_closed)
      return AccessDecision::kWait;
    for (const ReadWriteSet::LockId lock_id : read_write_set.keys) {
      if (current_ownership.are_keys_closed &&
          current_ownership.keys.contains(lock_id.slot_or_database))
        return AccessDecision::kWait;
      if (current_ownership.unowned_keys.contains(lock_id.slot_or_database))
        return AccessDecision::kReroute;
    }
    return AccessDecision::kAllowed;
  }
  // Returns whether `read_write_set` conflicts with a transaction that was prepared at
  // or before `max_prepare_index`.
  [[nodiscard]] bool is_locked(const ReadWriteSet& read_write_set,
                               Index max_prepare_index = kMaxLogIndex) const {
    return std::ranges::any_of(prepared_transactions, [&](const auto& transaction) {
      return transaction->index <= max_prepare_index &&
             transaction->locks.conflicts_with(read_write_set);
    });
  }
  // Returns whether a request may use the keys in `read_write_set` now: this shard must own them,
  // and they must not be locked. Ignores locks that were taken after `max_prepare_index`.
  [[nodiscard]] AccessDecision check_access(const ReadWriteSet& read_write_set,
                                            std::uint64_t routing_epoch,
                                            Index max_prepare_index = kMaxLogIndex) const {
    const AccessDecision decision = check_ownership(read_write_set, routing_epoch);
    return decision == AccessDecision::kAllowed && is_locked(read_write_set, max_prepare_index)
               ? AccessDecision::kWait
               : decision;
  }
  // Returns the log index of the newest prepared transaction, or 0 if there is none.
  [[nodiscard]] Index last_prepare_log_index() const {
    Index newest_index;
    for (const auto& transaction : prepared_transactions)
      newest_index = std::max(newest_index, transaction->index);
    return newest_index;
  }
  // Returns the transaction `id` in `transactions`, or null if it is not there.
  [[nodiscard]] static const OpenTransaction* find_transaction(const Transactions& transactions,
                                                               TransactionId id) {
    const auto found = std::ranges::find(
        transactions, id, [](const auto& transaction) { return transaction->step.id; });
    return found == transactions.end() ? nullptr : found->get();
  }
};

// Shares a ShardAccessState between its writer (the thread that applies entries) and its readers.
// The state changes together with the rows, under Storage::visibility_mutex().
class PublishedAccessState {
 public:
  // ---- Called on the event loop
  [[nodiscard]] const std::shared_ptr<const ShardAccessState>& current() const {
    if (published_version_ != event_loop_state_->version) event_loop_state_ = latest();
    return event_loop_state_;
  }

  // ---- Called on any thread
  [[nodiscard]] std::shared_ptr<const ShardAccessState> latest() const {
    const std::lock_guard lock(mutex_);
    return published_state_;
  }

  // ---- Called on the thread that applies entries
  // Makes a new state visible to other threads.
  void publish(const std::shared_ptr<const ShardAccessState>& state) {
    if (published_version_ == state->version) return;
    const std::lock_guard lock(mutex_);
    published_state_ = state;
    published_version_ = state->version;
  }

 private:
  mutable std::shared_ptr<const ShardAccessState> event_loop_state_ =
      std::make_shared<const ShardAccessState>();
  std::atomic<std::uint64_t> published_version_{0};
  mutable std::mutex mutex_;  // protects `published_state_`
  std::shared_ptr<const ShardAccessState> published_state_ = event_loop_state_;
};

}  // namespace seshat

#endif  // SESHAT_KV_SHARDS_ACCESS_STATE_HPP
