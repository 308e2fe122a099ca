// SPDX-License-Identifier: Apache-2.0
// seshat/kv/shards/access_state_writer.hpp - updates and stores a shard's key locks and ownership.
//
// Threads: the thread that applies entries. Other threads may use only published_state().
#ifndef SESHAT_KV_SHARDS_ACCESS_STATE_WRITER_HPP
#define SESHAT_KV_SHARDS_ACCESS_STATE_WRITER_HPP

#include <memory>
#include <string>
#include <utility>

#include "seshat/base/result.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/releases.hpp"
#include "seshat/kv/shards/read_write_sets.hpp"

namespace seshat {

// Changes a ShardAccessState, both in memory and in the stored rows.
class AccessStateWriter {
 public:
  [[nodiscard]] const ShardAccessState* operator->() const { return state_.get(); }
  // Returns the object through which readers see the shard's key locks and ownership.
  [[nodiscard]] const PublishedAccessState& published_state() const { return published_state_; }

  // Loads the shard's key ownership, locks and open transactions from its stored rows.
  [[nodiscard]] Result<void> load_from_rows(const OrderedMap& map) {
    ShardAccessState state;
    Ownership ownership;
    ClusterVersion oldest_version = ClusterVersion::kNewest;
    if (!read_ownership(map, ownership) || !read_abort_and_refusal_row(map, state) ||
        !read_transactions(map, state, oldest_version))
      return Error{"the locks and the ownership of a shard can't be read"};
    if (is_too_old(oldest_version))
      return Error{"a transaction is not finished yet, and " + old_rules_problem(oldest_version)};
    const bool is_initial_state =
        ownership.move_number == 0 && state.prepared_transactions.empty() &&
        state.committed_transactions.empty() && state.max_aborted_timestamp == 0 &&
        state.last_refused_index_by_bucket == ShardAccessState{}.last_refused_index_by_bucket;
    if (is_initial_state && last_state_version_ == 0) return {};
    state.ownership = std::make_shared<const Ownership>(std::move(ownership));
    state.version = ++last_state_version_;
    state_ = std::make_shared<const ShardAccessState>(std::move(state));
    return {};
  }

  // ---- Batches
  // Begins a batch of log entries. undo_batch() restores the state as of this call.
  void begin_batch() { state_before_batch_.reset(); }
  // Restores the key locks and key ownership from before the current batch.
  void undo_batch() {
    if (state_before_batch_) state_ = std::exchange(state_before_batch_, nullptr);
  }
  // Makes the current key locks and key ownership visible to readers.
  void publish() { published_state_.publish(state_); }

  // ---- Entries
  // Returns whether the log entry may run: the entry's keys must belong to this shard and must not
  // be locked. Once an entry is refused, the later pipelined entries of the same client are refused
  // too, so that they can't overtake it.
  [[nodiscard]] bool try_admit_entry(const Operation& operation, Index index, Batch& rows) {
    const std::uint32_t connection_bucket =
        operation.connection_bucket % ShardAccessState::kConnectionBucketCount;
    const bool would_overtake_refused_write =
        operation.order_check_from_index != Index{} &&
        state_->last_refused_index_by_bucket[connection_bucket] >= operation.order_check_from_index;
    if (would_overtake_refused_write) return false;
    if (state_->can_skip_key_checks(operation.routing_epoch) ||
        state_->check_access(read_write_set_of(operation), operation.routing_epoch) ==
            ShardAccessState::AccessDecision::kAllowed)
      return true;
    refuse_later_entries(operation, index, rows);
    return false;
  }
  // Records that the entry at `index` was refused, so that the entries behind it are refused too.
  void refuse_later_entries(const Operation& operation, Index index, Batch& rows) {
    if (operation.connection_bucket == 0) return;
    mutable_state().last_refused_index_by_bucket[operation.connection_bucket %
                                                 ShardAccessState::kConnectionBucketCount] = index;
    write_abort_and_refusal_row(rows);
  }
  void set_ownership(Ownership new_ownership, Batch& rows) {
    rows.put(kOwnershipRowKey, protobuf::encode<proto::Ownership>(new_ownership));
    mutable_state().ownership = std::make_shared<const Ownership>(std::move(new_ownership));
  }
  // Stores a transaction that is prepared or committed, but not yet finished. For a committed
  // transaction, `operation` omits the Redis commands.
  void store_open_transaction(const CommitStep& step, const Operation& operation, Index index,
                              const AppliedState& applied_state, Batch& rows) {
    rows.put(transaction_row_key(step.id),
             protobuf::encode<proto::TransactionRow>(
                 TransactionRow{index, applied_state.time_ms, codec::encode(operation),
                                applied_state.rules.feed.end_offset}));
    add_transaction_to_state(mutable_state(), step, operation, index);
  }
  // Deletes the records of these transactions and releases their key locks.
  void erase_open_transactions(std::span<const TransactionId> ids, Batch& rows) {
    const auto should_erase = [&](const auto& transaction) {
      return std::ranges::find(ids, transaction->step.id) != ids.end();
    };
    ShardAccessState& state = mutable_state();
    std::erase_if(state.prepared_transactions, should_erase);
    std::erase_if(state.committed_transactions, should_erase);
    for (const TransactionId id : ids) rows.erase(transaction_row_key(id));
  }
  // Records that transactions whose TransactionId::timestamp is at most `timestamp` can no longer
  // commit.
  void abort_transactions_up_to(std::uint64_t timestamp, Batch& rows) {
    if (timestamp <= state_->max_aborted_timestamp) return;
    mutable_state().max_aborted_timestamp = timestamp;
    write_abort_and_refusal_row(rows);
  }

 private:
  // Returns the state for modification. The first call in a batch makes a copy, because readers may
  // still hold the old state.
  [[nodiscard]] ShardAccessState& mutable_state() {
    if (!state_before_batch_) {
      const auto copy = std::make_shared<ShardAccessState>(*state_);
      unpublished_state_ = copy.get();
      state_before_batch_ = std::exchange(state_, copy);
    }
    unpublished_state_->version = ++last_state_version_;
    return *unpublished_state_;
  }
  static const OpenTransaction& add_transaction_to_state(ShardAccessState& state,
                                                         const CommitStep& step,
                                                         const Operation& operation, Index index) {
    ShardAccessState::Transactions& transactions = step.kind == CommitStep::Kind::kPrepare
                                                       ? state.prepared_transactions
                                                       : state.committed_transactions;
    return *transactions.emplace_back(std::make_shared<const OpenTransaction>(
        OpenTransaction{step, index, read_write_set_of(operation)}));
  }
  // Persists `max_aborted_timestamp` and `last_refused_index_by_bucket`, because they affect how
  // later log entries are applied.
  void write_abort_and_refusal_row(Batch& rows) const {
    std::string row;
    append_big_endian(row, state_->max_aborted_timestamp, 8);
    for (const Index index : state_->last_refused_index_by_bucket)
      append_big_endian(row, index.value, 8);
    rows.put(kAbortAndRefusalRowKey, row);
  }
  // Loads the record of aborted transactions and refused log entries into `state`. Returns false if
  // the row is unreadable or damaged.
  [[nodiscard]] static bool read_abort_and_refusal_row(const OrderedMap& map,
                                                       ShardAccessState& state) {
    std::string row;
    const Lookup lookup = map.get(kAbortAndRefusalRowKey, row);
    if (lookup != Lookup::kFound) return lookup == Lookup::kAbsent;
    if (row.size() != 8 * (1 + state.last_refused_index_by_bucket.size())) return false;
    state.max_aborted_timestamp = read_big_endian(row.substr(0, 8));
    for (std::size_t i = 0; i < ShardAccessState::kConnectionBucketCount; ++i)
      state.last_refused_index_by_bucket[i].value = read_big_endian(row.substr(8 + 8 * i, 8));
    return true;
  }
  // Lowers `oldest_version` to that of each prepared transaction.
  [[nodiscard]] static bool read_transactions(const OrderedMap& map, ShardAccessState& state,
                                              ClusterVersion& oldest_version) {
    bool ok = true;
    const Lookup lookup = map.scan(std::string(1, kTransactionRowPrefix), kAbortAndRefusalRowKey,
                                   [&](std::string_view, std::string_view bytes) {
                                     TransactionRow row;
                                     Operation operation;
                                     ok = protobuf::decode<proto::TransactionRow>(bytes, row) &&
                                          codec::decode_operation_into(operation, row.operation) &&
                                          decode_commit_step(operation);
                                     if (!ok) return false;
                                     const CommitStep step = *decode_commit_step(operation);
                                     if (step.kind == CommitStep::Kind::kPrepare)
                                       oldest_version =
                                           std::min(oldest_version, operation.cluster_version);
                                     add_transaction_to_state(state, step, operation, row.index);
                                     return true;
                                   });
    return ok && lookup != Lookup::kFailed;
  }

  std::shared_ptr<const ShardAccessState> state_ = std::make_shared<const ShardAccessState>();
  // The state that undo_batch() restores; null if this batch has changed nothing.
  std::shared_ptr<const ShardAccessState> state_before_batch_;
  // The working copy that the current batch of log entries changes. publish() shows it to readers.
  ShardAccessState* unpublished_state_ = nullptr;
  // The last version number that was given to a ShardAccessState.
  std::uint64_t last_state_version_ = 0;
  PublishedAccessState published_state_;
};

}  // namespace seshat

#endif  // SESHAT_KV_SHARDS_ACCESS_STATE_WRITER_HPP
