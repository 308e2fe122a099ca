// SPDX-License-Identifier: Apache-2.0
// seshat/add_ons/sql/sql_machine.hpp - the state machine of the SQL group: stores the WAL as rows.
//
//   row key (hex)                value
//   00                           AppliedState
//   80                           WalMetadata
//   81  NN NN NN NN NN NN NN NN  the sql::SqlLogEntry with WAL piece number NN (big-endian)
//
// Because the WAL is stored as rows, log compaction and snapshots work as in every other group.
//
// Threads: see StateMachine.
#ifndef SESHAT_ADD_ONS_SQL_SQL_MACHINE_HPP
#define SESHAT_ADD_ONS_SQL_SQL_MACHINE_HPP

#include <cstddef>
#include <cstdint>
#include <functional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/add_ons/sql/wal_log.hpp"
#include "seshat/base/bytes.hpp"
#include "seshat/base/ordered_map.hpp"
#include "seshat/base/result.hpp"
#include "seshat/kv/state_digests.hpp"
#include "seshat/kv/state_machine.hpp"

namespace seshat {

// The state machine of the SQL group. It stores PostgreSQL's WAL as rows.
class SqlStateMachine final : public StateMachine {
 public:
  // A callback that runs when applied entries become visible to readers. It receives the state of
  // the replicated WAL and the term of the last applied entry.
  using EntriesVisibleCallback = std::function<void(const sql::WalMetadata&, Term)>;

  explicit SqlStateMachine(EntriesVisibleCallback on_entries_visible)
      : on_entries_visible_(std::move(on_entries_visible)) {}

  // Applies entries. An entry's Outcome is the integer 1 if the entry took effect, and 0 otherwise.
  using StateMachine::apply;
  [[nodiscard]] Result<std::vector<Outcome>> apply(Batch& batch,
                                                   const std::vector<raft::Entry>& entries,
                                                   const ApplyOptions& options) override {
    sql::WalMetadata wal_metadata = wal_metadata_;
    const auto apply_and_hash_entry = [&](const raft::Entry& entry, BatchCost&) -> Result<Outcome> {
      HashingBatch hashing_batch(batch);
      const Result<bool> took_effect =
          apply_entry(hashing_batch, detail::entry_payload(entry), wal_metadata);
      if (!took_effect) return took_effect.error();
      digest_tracker_.set_entry_changes_hash(hashing_batch.changes_hash());
      return Outcome{Outcome::Kind::kInteger, *took_effect ? 1 : 0};
    };
    auto outcomes = detail::apply_entry_batch(batch, entries, state_, digest_tracker_,
                                              kAppliedStateRowKey, options, apply_and_hash_entry);
    if (!outcomes) return outcomes;
    batch.put(kWalMetadataRowKey, sql::encode(wal_metadata));
    wal_metadata_ = std::move(wal_metadata);
    return outcomes;
  }
  // Loads the AppliedState and the WAL metadata from `rows`.
  [[nodiscard]] Result<AppliedState> load_state(const OrderedMap& rows) override {
    Result<AppliedState> state = detail::read_applied_state(rows, kAppliedStateRowKey);
    if (!state) return state;
    const auto wal_metadata = detail::read_record<sql::WalMetadata>(rows, kWalMetadataRowKey,
                                                                    sql::decode<sql::WalMetadata>);
    if (!wal_metadata) return wal_metadata.error();
    state_ = *state;
    wal_metadata_ = wal_metadata->value_or(sql::WalMetadata{});
    digest_tracker_.reset_to_state(state_);
    return state;
  }
  void on_batch_visible() override {
    digest_tracker_.publish_batch();
    on_entries_visible_(wal_metadata_, state_.applied_term);
  }
  // Returns the hashes of recent writes, which replicas compare to detect divergence.
  [[nodiscard]] const StateDigestTracker& digest_tracker() const { return digest_tracker_; }

  // Returns consecutive pieces of PostgreSQL's WAL, starting at `first_piece_number`. Stops at a
  // missing piece, or when the total size reaches `max_bytes`.
  [[nodiscard]] static Result<std::vector<sql::WalPiece>> read_wal(const OrderedMap& rows,
                                                                   std::uint64_t first_piece_number,
                                                                   std::size_t max_bytes) {
    std::vector<sql::WalPiece> pieces;
    std::size_t size_bytes = 0;
    do {
      auto entry = detail::read_record<sql::SqlLogEntry>(
          rows, wal_piece_key(first_piece_number + pieces.size()), sql::decode<sql::SqlLogEntry>);
      if (!entry) return Error{"a piece of the WAL can't be read"};
      if (!*entry || !(*entry)->piece) break;
      size_bytes += pieces.emplace_back(*std::move((*entry)->piece)).bytes.size();
    } while (size_bytes < max_bytes);
    return pieces;
  }

  // Deletes all stored WAL and resets the WAL metadata, so that a PostgreSQL database can begin a
  // new log.
  static void reset_wal(Batch& batch, const sql::WalMetadata& wal_metadata) {
    for (std::uint64_t piece_number = wal_metadata.first_piece_number;
         piece_number < wal_metadata.next_piece_number; ++piece_number)
      batch.erase(wal_piece_key(piece_number));
    batch.put(kWalMetadataRowKey, sql::encode(sql::WalMetadata{}));
  }

 private:
  static constexpr std::string_view kWalMetadataRowKey = "\x80";

  [[nodiscard]] static std::string wal_piece_key(std::uint64_t piece_number) {
    std::string key = "\x81";
    append_big_endian(key, piece_number, 8);
    return key;
  }

  // Applies one log entry. The entry appends WAL, trims old WAL, or marks the database as
  // established (copied to a majority of the nodes). Returns false if the entry is rejected.
  [[nodiscard]] static Result<bool> apply_entry(Batch& batch, std::string_view encoded_entry,
                                                sql::WalMetadata& wal_metadata) {
    const Result<sql::SqlLogEntry> entry = sql::decode<sql::SqlLogEntry>(encoded_entry);
    if (!entry) return entry.error();
    if (entry->piece) {
      if (!wal_metadata.can_append(*entry->piece)) return false;
      wal_metadata.update_after_append(*entry->piece);
      batch.put(wal_piece_key(entry->piece->number), encoded_entry);
      return true;
    }
    if (entry->established_database_id == 0)
      return trim_wal(batch, entry->first_piece_to_keep, wal_metadata);
    wal_metadata.is_database_established =
        wal_metadata.is_database_established ||
        entry->established_database_id == wal_metadata.database.random_id;
    return wal_metadata.is_database_established;
  }

  // Deletes the WAL pieces with numbers below `first_kept_piece`. Returns false if there are no
  // such pieces, or if `first_kept_piece` is beyond the log's end.
  [[nodiscard]] static Result<bool> trim_wal(Batch& batch, std::uint64_t first_kept_piece,
                                             sql::WalMetadata& wal_metadata) {
    if (first_kept_piece <= wal_metadata.first_piece_number ||
        first_kept_piece > wal_metadata.next_piece_number)
      return false;
    wal_metadata.start_lsn = wal_metadata.end_lsn;
    if (first_kept_piece < wal_metadata.next_piece_number) {
      const Result<std::vector<sql::WalPiece>> oldest_kept_pieces =
          read_wal(batch, first_kept_piece, 0);
      if (!oldest_kept_pieces || oldest_kept_pieces->empty())
        return Error{"a piece of the WAL is missing"};
      wal_metadata.start_lsn = oldest_kept_pieces->front().start_lsn;
    }
    for (; wal_metadata.first_piece_number < first_kept_piece; ++wal_metadata.first_piece_number)
      batch.erase(wal_piece_key(wal_metadata.first_piece_number));
    return true;
  }

  const EntriesVisibleCallback on_entries_visible_;
  AppliedState state_;
  // Hashes of the recently applied changes, which replicas compare to detect differences.
  StateDigestTracker digest_tracker_;
  sql::WalMetadata wal_metadata_;
};

}  // namespace seshat

#endif  // SESHAT_ADD_ONS_SQL_SQL_MACHINE_HPP
