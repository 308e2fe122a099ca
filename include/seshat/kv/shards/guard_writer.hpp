// SPDX-License-Identifier: Apache-2.0
// seshat/kv/shards/guard_writer.hpp - changes the guard of a shard, together with its rows.
//
// Threads: the thread that applies entries, except shared().
#ifndef SESHAT_KV_SHARDS_GUARD_WRITER_HPP
#define SESHAT_KV_SHARDS_GUARD_WRITER_HPP

#include <memory>
#include <string>
#include <utility>

#include "seshat/base/result.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/kv/shards/read_write_sets.hpp"

namespace seshat {

// Changes a shard's Guard (its key locks and ownership), both in memory and in the stored rows.
class GuardWriter {
 public:
  [[nodiscard]] const Guard* operator->() const { return guard_.get(); }
  // Returns the object through which readers see the shard's key locks and ownership.
  [[nodiscard]] const SharedGuard& shared() const { return shared_guard_; }

  // Loads the shard's key ownership, locks and open transactions from its stored rows.
  [[nodiscard]] Result<void> restore(const OrderedMap& map) {
    Guard guard;
    Ownership ownership;
    if (!read_ownership(map, ownership) || !read_refusals(map, guard) ||
        !read_transactions(map, guard))
      return Error{"the locks and the ownership of a shard can't be read"};
    const bool is_unused = ownership.move == 0 && guard.prepared.empty() &&
                           guard.committed.empty() && guard.max_aborted_stamp == 0 &&
                           guard.last_refused_index == Guard{}.last_refused_index;
    if (is_unused && version_ == 0) return {};
    guard.ownership = std::make_shared<const Ownership>(std::move(ownership));
    guard.version = ++version_;
    guard_ = std::make_shared<const Guard>(std::move(guard));
    shared_guard_.announce_move(version_);
    return {};
  }

  // ---- Batches
  // Begins a batch of log entries. undo() restores the Guard to its state at this call.
  void begin_batch() { guard_before_batch_.reset(); }
  // Restores the key locks and key ownership from before the current batch.
  void undo() {
    if (guard_before_batch_) guard_ = std::exchange(guard_before_batch_, nullptr);
  }
  // Makes the current key locks and key ownership visible to readers.
  void publish() { shared_guard_.publish(guard_); }

  // ---- Entries
  // Returns whether the log entry may run: the shard must own its keys, and they must not be
  // locked. After a refusal, later pipelined entries of the same client are refused too, to keep
  // their order.
  [[nodiscard]] bool admit(const Operation& operation, Index index, Batch& rows) {
    const std::uint32_t pipeline = operation.pipeline % Guard::kPipelineBuckets;
    const bool would_overtake = operation.ordered_since != Index{} &&
                                guard_->last_refused_index[pipeline] >= operation.ordered_since;
    if (would_overtake) return false;
    if (guard_->admits_all_keys(operation.routing_epoch) ||
        guard_->check(read_write_set_of(operation), operation.routing_epoch) ==
            Guard::Verdict::kFree)
      return true;
    if (operation.pipeline == 0) return false;
    mutable_guard().last_refused_index[pipeline] = index;
    write_refusals(rows);
    return false;
  }
  void set_ownership(Ownership next, Batch& rows) {
    const Ownership& before = *guard_->ownership;
    const bool affects_readers = next.role != before.role || next.is_closed != before.is_closed;
    rows.put(kOwnershipKey, protobuf::encode<proto::Ownership>(next));
    mutable_guard().ownership = std::make_shared<const Ownership>(std::move(next));
    if (affects_readers) shared_guard_.announce_move(version_);
  }
  // Stores a prepared transaction with its locks, or a commit decision. `operation` is the prepare
  // operation, or the commit operation without its commands.
  void open_transaction(const CommitStep& step, const Operation& operation, Index index,
                        std::uint64_t time_ms, Batch& rows) {
    rows.put(transaction_key(step.id), protobuf::encode<proto::TransactionRow>(TransactionRow{
                                           index, time_ms, codec::encode(operation)}));
    const ReadWriteSet& locks = add_transaction(mutable_guard(), step, operation, index).locks;
    if (locks.writes) shared_guard_.announce_locks(locks, version_);
  }
  // Deletes the records of these prepared or committed transactions, which releases any key locks
  // that they hold.
  void close_transactions(std::span<const TransactionId> ids, Batch& rows) {
    const auto is_closed = [&](const auto& each) {
      return std::ranges::find(ids, each->step.id) != ids.end();
    };
    Guard& guard = mutable_guard();
    std::erase_if(guard.prepared, is_closed);
    std::erase_if(guard.committed, is_closed);
    for (const TransactionId id : ids) rows.erase(transaction_key(id));
  }
  // Records that transactions with a TransactionId::stamp up to `stamp` can no longer commit.
  void abort_up_to_stamp(std::uint64_t stamp, Batch& rows) {
    if (stamp <= guard_->max_aborted_stamp) return;
    mutable_guard().max_aborted_stamp = stamp;
    write_refusals(rows);
  }

 private:
  // Returns the Guard for modification. The first call in a batch makes a copy, because readers may
  // still hold the old Guard.
  [[nodiscard]] Guard& mutable_guard() {
    if (!guard_before_batch_) {
      const auto copy = std::make_shared<Guard>(*guard_);
      unpublished_guard_ = copy.get();
      guard_before_batch_ = std::exchange(guard_, copy);
    }
    unpublished_guard_->version = ++version_;
    return *unpublished_guard_;
  }
  static const OpenTransaction& add_transaction(Guard& guard, const CommitStep& step,
                                                const Operation& operation, Index index) {
    Guard::Transactions& list =
        step.kind == CommitStep::Kind::kPrepare ? guard.prepared : guard.committed;
    return *list.emplace_back(std::make_shared<const OpenTransaction>(
        OpenTransaction{step, index, read_write_set_of(operation)}));
  }
  // Stores the state that decides which later entries are refused: the highest aborted transaction
  // timestamp, and the last refused log index of each bucket of client connections.
  void write_refusals(Batch& rows) const {
    std::string row;
    append_big_endian(row, guard_->max_aborted_stamp, 8);
    for (const Index index : guard_->last_refused_index) append_big_endian(row, index.value, 8);
    rows.put(kRefusalsKey, row);
  }
  // Loads the record of aborted transactions and refused log entries into `guard`. Returns false if
  // the row is unreadable or damaged.
  [[nodiscard]] static bool read_refusals(const OrderedMap& map, Guard& guard) {
    std::string row;
    const Lookup lookup = map.get(kRefusalsKey, row);
    if (lookup != Lookup::kFound) return lookup == Lookup::kAbsent;
    if (row.size() != 8 * (1 + guard.last_refused_index.size())) return false;
    guard.max_aborted_stamp = read_big_endian(row.substr(0, 8));
    for (std::size_t i = 0; i < Guard::kPipelineBuckets; ++i)
      guard.last_refused_index[i].value = read_big_endian(row.substr(8 + 8 * i, 8));
    return true;
  }
  [[nodiscard]] static bool read_transactions(const OrderedMap& map, Guard& guard) {
    bool ok = true;
    const Lookup lookup = map.scan(
        std::string(1, kTransactionPrefix), kRefusalsKey,
        [&](std::string_view, std::string_view bytes) {
          TransactionRow row;
          Operation operation;
          ok = protobuf::decode<proto::TransactionRow>(bytes, row) &&
               codec::decode_operation_into(operation, row.operation) && commit_step_of(operation);
          if (ok) add_transaction(guard, *commit_step_of(operation), operation, row.index);
          return ok;
        });
    return ok && lookup != Lookup::kFailed;
  }

  std::shared_ptr<const Guard> guard_ = std::make_shared<const Guard>();
  // The Guard that undo() restores; null if this batch has not changed the Guard.
  std::shared_ptr<const Guard> guard_before_batch_;
  // This batch's modifiable copy of the Guard, which readers can't see until publish().
  Guard* unpublished_guard_ = nullptr;
  // The last version number that was given to a Guard.
  std::uint64_t version_ = 0;
  SharedGuard shared_guard_;
};

}  // namespace seshat

#endif  // SESHAT_KV_SHARDS_GUARD_WRITER_HPP
