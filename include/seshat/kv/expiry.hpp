// SPDX-License-Identifier: Apache-2.0
// seshat/kv/expiry.hpp - finds expired keys, so that their rows are removed.
//
//   a key is due ──> the leader scans the expiry index ─┬─> expired keys ──> removal log entries
//                                                       └─> the time at which the next key is due
//
// The expiry index has one row for each key that can expire (format/row_keys.hpp). It has two
// parts: one for the database with storage number 0, and one for all other databases. Each part is
// sorted by expiry time, so the next key to expire is in the first row of one of the parts.
//
// Each scan starts where the previous one ended, to avoid the tombstones of removed rows. If a
// write adds a row before that position, a later scan starts further back.
//
// A round is a series of back-to-back scans. It removes all keys that had expired when the round
// began. Rounds start at least kMinRoundIntervalMs apart, because their log entries force a disk
// write. When clients set many expiry times, the scans grow larger to keep up.
//
// Reads never return an expired key, even if its row still exists (kv/keyspace.hpp). A removal
// entry lists keys and their databases. Each replica removes a listed key only if the key has
// expired according to the state machine's clock.
//
// Threads: the event loop; find_expired_keys() runs on the thread pool.
#ifndef SESHAT_KV_EXPIRY_HPP
#define SESHAT_KV_EXPIRY_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/cluster/replica_io.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/kv/shards/access_state.hpp"

namespace seshat {

// A position in each of the expiry index's two parts. A position is a row key without its prefix
// byte.
using ExpiryCursor = std::array<std::string, 2>;

// The parameters of one scan of the expiry index.
struct ExpiryScanRequest {
  static constexpr std::size_t kKeysPerLogEntry = 512;
  // The size limit for the keys that one scan takes from each part of the index (see ExpiryCursor).
  static constexpr std::size_t kMaxKeyBytesPerIndexPart = 1 << 20;

  ExpiryCursor start_cursor = {};      // index position at which the scan starts
  std::uint64_t expiry_cutoff_ms = 0;  // the scan finds keys that expire up to this time
  // Limit for each of the expiry index's two parts.
  std::size_t max_keys_per_index_part = kKeysPerLogEntry;
  DiskReadKind disk_read_kind = DiskReadKind::kScan;
};

// The result of one scan of the expiry index.
struct ExpiryScanResult {
  std::vector<std::string> keys;
  // The earliest time at which a further key may expire; 0 if the scan has failed.
  std::uint64_t next_expiry_at_ms = 0;
  // For each of `keys`, the storage number of its database (DatabaseState::storage_number).
  std::vector<std::uint32_t> database_storage_numbers = {};
  ExpiryCursor first_key_cursor = {};  // index position of the first key found
  ExpiryCursor end_cursor = {};        // index position after the last key found

  // Returns how many log entries are needed to remove `keys`; see make_removal_operation().
  [[nodiscard]] std::size_t removal_log_entry_count() const {
    return (keys.size() + ExpiryScanRequest::kKeysPerLogEntry - 1) /
           ExpiryScanRequest::kKeysPerLogEntry;
  }
};

// Returns the position in the expiry index just before all rows with this expiry time.
[[nodiscard]] inline std::string expiry_index_position(std::uint64_t time_ms) {
  std::string position;
  append_big_endian(position, time_ms, 8);
  return position;
}

// Decides when the leader scans the expiry index, and tracks the removal of expired keys.
//
//   kIdle ── begin_scan_if_due() ──> kScanning ── on_scan_result() ──> kRemoving ──> kIdle
//                                      ^                                       │
//                                      └── begin_scan_if_due() ── kHasMore <───┘
//
// kRemoving ends when all removal entries have completed. kHasMore follows if the round has more
// keys to remove.
class ExpiryScheduler final : public Waiter {
 public:
  // Records that log entries have added rows to the expiry index. `row_count` is their number, and
  // `earliest_expiry_ms` is their earliest expiry time.
  void on_index_rows_added(std::uint64_t earliest_expiry_ms, std::uint64_t row_count) {
    earliest_added_expiry_ms_ = std::min(earliest_added_expiry_ms_, earliest_expiry_ms);
    index_rows_added_since_scan_ += row_count;
  }
  // Makes the next round of scans read the expiry index from its beginning.
  void request_full_rescan() { earliest_added_expiry_ms_ = 0; }

  // Returns the scan to run now, or nullopt if none is due. `leader_time_ms` is the leader's clock.
  [[nodiscard]] std::optional<ExpiryScanRequest> begin_scan_if_due(std::uint64_t now_ms,
                                                                   std::uint64_t leader_time_ms) {
    if (state_ == State::kScanning || state_ == State::kRemoving) return std::nullopt;
    const std::uint64_t added_row_count = std::exchange(index_rows_added_since_scan_, 0);
    if (state_ == State::kHasMore) {
      scan_request_.disk_read_kind = DiskReadKind::kManyLookups;
      scan_request_.max_keys_per_index_part =
          ExpiryScanRequest::kKeysPerLogEntry + 2 * added_row_count;
    } else {
      if (now_ms < next_round_at_ms_ ||
          std::min(next_expiry_at_ms_, earliest_added_expiry_ms_) > leader_time_ms)
        return std::nullopt;
      const std::string earliest_added_position =
          expiry_index_position(std::exchange(earliest_added_expiry_ms_, Keyspace::kNeverExpires));
      scan_request_ = {{std::min(scan_request_.start_cursor[0], earliest_added_position),
                        std::min(scan_request_.start_cursor[1], earliest_added_position)},
                       leader_time_ms};
      next_round_at_ms_ = now_ms + kMinRoundIntervalMs;
    }
    state_ = State::kScanning;
    return scan_request_;
  }
  // Accepts the result of a scan. The caller must then propose the log entries that remove the
  // found keys, with this object as their Waiter.
  void on_scan_result(const ExpiryScanResult& expired_keys) {
    state_ = State::kRemoving;
    next_expiry_at_ms_ = expired_keys.next_expiry_at_ms;
    if (next_expiry_at_ms_ != 0) scan_request_.start_cursor = expired_keys.first_key_cursor;
    scan_end_cursor_ = expired_keys.end_cursor;
    removal_proposals_in_flight_ = expired_keys.removal_log_entry_count();
    unremoved_key_count_ = expired_keys.keys.size();
    was_removal_slow_ = false;
    if (removal_proposals_in_flight_ == 0) end_scan();
  }
  // Returns whether more expired keys remain. If so, call begin_scan_if_due() at once.
  [[nodiscard]] bool has_more_expired_keys() const { return state_ == State::kHasMore; }
  // Returns how many expired keys this node has removed as the leader.
  [[nodiscard]] std::uint64_t removed_key_count() const { return removed_key_count_; }

  // Records the outcome of a log entry that removed expired keys.
  void on_done(const Outcome& outcome) override {
    removed_key_count_ += static_cast<std::uint64_t>(outcome.integer);
    unremoved_key_count_ -= static_cast<std::size_t>(outcome.integer);
    was_removal_slow_ = was_removal_slow_ || outcome.was_slow;
    if (--removal_proposals_in_flight_ == 0) end_scan();
  }
  // Does nothing, because this waiter waits only for proposals, never for reads.
  void on_read_allowed() override {}
  void on_failed(Refusal refusal) override {
    next_expiry_at_ms_ = 0;
    // If the log is full, retry at once. Otherwise client writes would take all the log space that
    // becomes free.
    if (refusal == Refusal::kLogFull) next_round_at_ms_ = 0;
    if (--removal_proposals_in_flight_ == 0) end_scan();
  }

 private:
  // The minimum time between the starts of two rounds of removing expired keys.
  static constexpr std::uint64_t kMinRoundIntervalMs = 200;
  // The phase of key expiry. kHasMore means that another scan should follow at once.
  enum class State : std::uint8_t { kIdle, kScanning, kRemoving, kHasMore };

  // Ends a scan of the expiry index, and decides whether the next scan starts at once. If a removal
  // entry failed or ran out of time, the cursor does not advance, so that a later scan finds the
  // remaining keys again.
  void end_scan() {
    if (was_removal_slow_ && unremoved_key_count_ != 0) next_expiry_at_ms_ = next_round_at_ms_ = 0;
    if (next_expiry_at_ms_ != 0) scan_request_.start_cursor = scan_end_cursor_;
    const bool has_more_keys =
        next_expiry_at_ms_ != 0 && next_expiry_at_ms_ <= scan_request_.expiry_cutoff_ms;
    state_ = has_more_keys ? State::kHasMore : State::kIdle;
  }

  State state_ = State::kIdle;
  ExpiryScanRequest scan_request_;
  std::uint64_t next_round_at_ms_ = 0;
  std::uint64_t earliest_added_expiry_ms_ = Keyspace::kNeverExpires;  // reset by each new round
  std::uint64_t index_rows_added_since_scan_ = 0;
  std::uint64_t removed_key_count_ = 0;

  // The result of the last scan, and the progress in removing its keys.
  std::uint64_t next_expiry_at_ms_ = 0;
  ExpiryCursor scan_end_cursor_;
  std::size_t removal_proposals_in_flight_ = 0;
  std::size_t unremoved_key_count_ = 0;
  bool was_removal_slow_ = false;
};

namespace expiry_detail {

// A scan of the expiry index stops after skipping this many obsolete rows, such as those of a
// flushed database. The scan then reports the time of the row at which it stopped as the next
// expiry time. No live key expires before that time, so at worst the next scan runs too early.
inline constexpr std::size_t kMaxObsoleteRowsPerScan = 1024;

// Scans one part of the expiry index, and adds its expired keys to `expired_keys`. Part 0 covers
// the database with the
// storage number 0, and part 1 covers all others. `unowned_keys` holds the slots and databases that
// this shard does not own; their keys are skipped.
inline Lookup scan_index_part(std::size_t part_number, const OrderedMap& map,
                              const ExpiryScanRequest& scan_request,
                              const AppliedState& applied_state, const KeySet& unowned_keys,
                              ExpiryScanResult& expired_keys) {
  const char row_key_prefix = part_number == 0 ? kExpiryRowPrefix : kDatabaseExpiryRowPrefix;
  const std::size_t initial_key_count = expired_keys.keys.size();
  std::size_t obsolete_row_count = 0;
  std::size_t found_key_bytes = 0;
  expired_keys.end_cursor[part_number] = expiry_index_position(scan_request.expiry_cutoff_ms + 1);
  const auto stop_scan_at = [&](std::string_view row_key) {
    expired_keys.next_expiry_at_ms =
        std::min(expired_keys.next_expiry_at_ms,
                 std::max<std::uint64_t>(parse_row_key_expiry_ms(row_key), 1));
    if (parse_row_key_expiry_ms(row_key) <= scan_request.expiry_cutoff_ms)
      expired_keys.end_cursor[part_number] = row_key.substr(1);
    return false;
  };
  const auto visit_index_row = [&](std::string_view row_key, std::string_view, std::string&) {
    if (row_key.size() < kExpiryRowKeyHeaderBytes) return true;
    const std::string value_row_key = expiry_to_value_row_key(row_key);
    const std::optional<ValueRowKeyParts> key_parts = parse_value_row_key(value_row_key);
    if (!key_parts) return true;
    const auto database = applied_state.databases.find_by_storage_number(key_parts->storage_number);
    if (!database || applied_state.is_importing_database(*database) ||
        unowned_keys.contains(
            slot_or_database_of(*database, static_cast<Slot>(key_parts->slot_and_hash >> 48))))
      return ++obsolete_row_count <= kMaxObsoleteRowsPerScan || stop_scan_at(row_key);
    const std::size_t found_key_count = expired_keys.keys.size() - initial_key_count;
    if (parse_row_key_expiry_ms(row_key) > scan_request.expiry_cutoff_ms ||
        found_key_count == scan_request.max_keys_per_index_part ||
        found_key_bytes >= ExpiryScanRequest::kMaxKeyBytesPerIndexPart)
      return stop_scan_at(row_key);
    if (found_key_count == 0) expired_keys.first_key_cursor[part_number] = row_key.substr(1);
    found_key_bytes += key_parts->key.size();
    expired_keys.keys.emplace_back(key_parts->key);
    expired_keys.database_storage_numbers.push_back(key_parts->storage_number);
    return true;
  };
  const Lookup lookup = map.scan_with_tombstone_callback(
      row_key_prefix + scan_request.start_cursor[part_number],
      std::string(1, static_cast<char>(row_key_prefix + 1)), visit_index_row, stop_scan_at);
  if (expired_keys.keys.size() == initial_key_count)
    expired_keys.first_key_cursor[part_number] = expired_keys.end_cursor[part_number];
  return lookup;
}

}  // namespace expiry_detail

[[nodiscard]] inline ExpiryScanResult find_expired_keys(const OrderedMap& map,
                                                        const ExpiryScanRequest& scan_request) {
  ExpiryScanResult expired_keys;
  expired_keys.next_expiry_at_ms = Keyspace::kNeverExpires;
  std::string row_buffer;
  AppliedState applied_state;
  Lookup lookup = read_applied_state(map, row_buffer, applied_state);
  if (lookup == Lookup::kAbsent) lookup = Lookup::kFound;
  Ownership ownership;
  if (!read_ownership(map, ownership)) lookup = Lookup::kFailed;
  for (std::size_t part_number = 0; part_number < scan_request.start_cursor.size(); ++part_number) {
    if (lookup == Lookup::kFound) {
      lookup = expiry_detail::scan_index_part(part_number, map, scan_request, applied_state,
                                              ownership.unowned_keys, expired_keys);
    }
  }
  if (lookup != Lookup::kFound) expired_keys.next_expiry_at_ms = 0;
  return expired_keys;
}

// Returns an operation that removes expired keys. `expired_keys` may need several log entries,
// and `removal_entry_number` selects one of them, counting from 0. `storage_number_texts` is a
// buffer that receives the storage numbers of the keys' databases. The operation's arguments point
// into
// `expired_keys` and `storage_number_texts`.
[[nodiscard]] inline Operation make_removal_operation(
    const ExpiryScanResult& expired_keys, std::vector<std::string>& storage_number_texts,
    std::size_t removal_entry_number = 0) {
  Operation operation;
  operation.type = OperationType::kRemoveExpired;
  storage_number_texts.clear();
  storage_number_texts.reserve(ExpiryScanRequest::kKeysPerLogEntry);
  const std::size_t end_key_index = std::min(
      expired_keys.keys.size(), (removal_entry_number + 1) * ExpiryScanRequest::kKeysPerLogEntry);
  for (std::size_t i = removal_entry_number * ExpiryScanRequest::kKeysPerLogEntry;
       i < end_key_index; ++i) {
    operation.arguments.push_back(storage_number_texts.emplace_back(
        std::to_string(expired_keys.database_storage_numbers[i])));
    operation.arguments.push_back(expired_keys.keys[i]);
  }
  return operation;
}

}  // namespace seshat

#endif  // SESHAT_KV_EXPIRY_HPP
