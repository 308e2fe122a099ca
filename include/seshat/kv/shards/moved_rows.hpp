// SPDX-License-Identifier: Apache-2.0
// seshat/kv/shards/moved_rows.hpp - finds the rows to send when keys move to another shard.
//
//   MovedRowScanner            reads the existing rows: values, their pages, and outbox progress
//   ScriptAndFunctionScanner   reads scripts and functions, which are copied rather than moved
//   MoveChangeRecorder         records the rows that log entries change during the move
//
// A large collection is stored in several rows, called pages. After RENAME, the pages stay under
// the slot of the old name. The scanner therefore finds pages through their Redis key, not by slot.
// Rows of the expiry index are not sent, because the target shard rebuilds them.
//
// Threads: one at a time, except where MoveChangeRecorder says otherwise.
#ifndef SESHAT_KV_SHARDS_MOVED_ROWS_HPP
#define SESHAT_KV_SHARDS_MOVED_ROWS_HPP

#include <atomic>
#include <deque>
#include <map>
#include <mutex>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "seshat/base/bytes.hpp"
#include "seshat/kv/function_store.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/kv/outbox.hpp"
#include "seshat/kv/script_store.hpp"
#include "seshat/kv/shards/access_state.hpp"

namespace seshat {

// A stored row that is sent to another shard when its key moves. In MoveStep::rows, the row is
// encoded as varints and length-prefixed strings.
struct MovedRow {
  std::string key;
  std::optional<std::string> value = {};  // nullopt: the row was erased
  // The row's database, as passed to SELECT. If the row stores a Lua script, this field holds the
  // script's ScriptStore::Origin instead.
  std::uint32_t database = 0;

  [[nodiscard]] std::size_t size_bytes() const {
    return 16 + key.size() + (value ? value->size() : 0);
  }
  // Appends the encoded row to `out`.
  void append_to(std::string& out) const {
    append_varint(out, database);
    append_varint(out, key.size());
    append_varint(out += key, value ? value->size() + 1 : 0);
    if (value) out += *value;
  }
  // Decodes the next row from `in`. Returns false if the bytes are damaged.
  [[nodiscard]] bool decode_from(collections::ByteReader& in) {
    database = in.read_varint32();
    key = in.read_bytes(in.read_varint());
    const std::uint64_t value_size_plus_one = in.read_varint();
    value_size_plus_one == 0 ? value.reset() : void(value = in.read_bytes(value_size_plus_one - 1));
    return !in.failed() && !key.empty() && database < kMaxDatabases;
  }
};
using MovedRows = std::deque<MovedRow>;

// The databases whose keys move. Maps each storage number to the index used by SELECT.
using DatabaseByStorageNumber = std::map<std::uint32_t, std::uint32_t>;

// Returns the databases that contain `keys`, as a map from storage number to SELECT index.
[[nodiscard]] inline DatabaseByStorageNumber databases_containing(const KeySet& keys,
                                                                  const AppliedState& state) {
  DatabaseByStorageNumber databases;
  if (!keys.slots.empty()) databases[state.databases.storage_number(0)] = 0;
  for (const std::uint32_t database : keys.databases)
    databases[state.databases.storage_number(database)] = database;
  return databases;
}

// The byte offset of the database number within the row key of a collection's page.
inline constexpr std::size_t kStorageNumberOffsetInPageKey = 3;

[[nodiscard]] inline bool is_page_or_garbage_row(std::string_view row_key) {
  return row_key.size() >= collections::kRowKeyPrefixBytes &&
         (row_key[0] == collections::kPageRowPrefix ||
          row_key[0] == collections::kGarbageMarkerPrefix);
}

[[nodiscard]] inline std::uint32_t storage_number_of_page(std::string_view row_key) {
  return static_cast<std::uint32_t>(
      read_big_endian(row_key.substr(kStorageNumberOffsetInPageKey, 4)));
}

// Appends the row key prefixes of the value's pages to `prefixes`.
inline void append_page_key_prefixes(const StoredValue& value, std::deque<std::string>& prefixes) {
  if (value.type == ValueType::kString) return;
  for (const std::string_view data :
       {value.data, field_expiry_times(value).encoded_fields_by_expiry}) {
    if (const auto header = collections::decode_tree_header(data))
      prefixes.push_back(collections::row_key_prefix(collections::kPageRowPrefix, header->id));
  }
}

// Reads all rows of the keys that move, in chunks. Each read_next_chunk() may see a later state of
// the data.
class MovedRowScanner {
 public:
  explicit MovedRowScanner(const KeySet& keys)
      : moving_keys_(keys),
        slots_to_scan_(keys.slots.empty() ? KeySet{{{0, kSlotCount - 1}}} : keys) {}

  [[nodiscard]] bool has_read_all_values() const { return next_row_key_ == kImportProgressRowKey; }
  [[nodiscard]] bool has_read_all_pages() const { return unread_collection_prefixes_.empty(); }
  // Returns whether one of the databases was flushed since the first read_next_chunk().
  [[nodiscard]] bool was_database_flushed() const { return was_database_flushed_; }
  // Returns the applied index that the last read_next_chunk() has seen.
  [[nodiscard]] Index last_seen_applied_index() const { return last_seen_applied_index_; }
  // Returns the percentage of the slots that have been scanned.
  [[nodiscard]] std::uint32_t progress_percent() const {
    const std::optional<ValueRowKeyParts> key_parts = parse_value_row_key(next_row_key_);
    if (!key_parts) return next_row_key_.empty() ? 0 : 100;
    const SlotAndDatabaseBitset slots = slots_to_scan_.to_bitset();
    return static_cast<std::uint32_t>(
        100 - 100 * (slots >> (key_parts->slot_and_hash >> 48)).count() / slots.count());
  }
  // Queues the pages of a renamed collection for reading. The scan may already have passed the new
  // name, and would then miss the pages.
  void queue_renamed_collection(const std::string& collection_prefix) {
    if (queued_renamed_prefixes_.insert(collection_prefix).second)
      unread_collection_prefixes_.push_back(collection_prefix);
  }

  // Reads about `target_bytes` from `map` and appends the result to `rows`. Queued pages of
  // collections are read before any further keys. Returns false if `map` can't be read.
  [[nodiscard]] bool read_next_chunk(const OrderedMap& map, std::size_t target_bytes,
                                     MovedRows& rows) {
    std::string row_buffer;
    AppliedState state;
    if (read_applied_state(map, row_buffer, state) != Lookup::kFound) return false;
    last_seen_applied_index_ = state.applied_index;
    if (moving_databases_.empty()) moving_databases_ = databases_containing(moving_keys_, state);
    was_database_flushed_ = moving_databases_ != databases_containing(moving_keys_, state);
    if (was_database_flushed_) return true;
    if (next_row_key_.empty()) next_row_key_ = first_row_key_to_scan(0, 0);
    remaining_chunk_bytes_ = static_cast<std::int64_t>(target_bytes);
    if (has_read_all_pages()) return read_values(map, rows);
    while (!has_read_all_pages() && remaining_chunk_bytes_ > 0) {
      if (!read_pages(map, rows)) return false;
    }
    return true;
  }
  // Appends to `rows` the garbage markers of the collections in `pages`. A garbage marker names
  // pages that await deletion (collections/page_rows.hpp). Returns false if `map` can't be read.
  [[nodiscard]] bool read_garbage_markers(const OrderedMap& map, const MovedRows& pages,
                                          MovedRows& rows) {
    std::string last_marker_prefix;
    for (const MovedRow& page : pages) {
      if (!is_page_or_garbage_row(page.key)) continue;
      const std::string marker_prefix = collections::kGarbageMarkerPrefix +
                                        page.key.substr(1, collections::kRowKeyPrefixBytes - 1);
      if (std::exchange(last_marker_prefix, marker_prefix) == marker_prefix) continue;
      const auto visit = [&](std::string_view row_key, std::string_view value) {
        append_row(row_key, value, page.database, rows);
        return true;
      };
      if (map.scan(marker_prefix, marker_prefix + std::string(9, '\xff'), visit) != Lookup::kFound)
        return false;
    }
    return true;
  }

 private:
  // The fixed amount that each scanned row is charged against `remaining_chunk_bytes_`.
  static constexpr std::int64_t kPerRowOverheadBytes = 128;

  void append_row(std::string_view row_key, std::string_view value, std::uint32_t database,
                  MovedRows& rows) {
    rows.push_back({std::string(row_key), std::string(value), database});
    remaining_chunk_bytes_ -= static_cast<std::int64_t>(rows.back().size_bytes());
  }
  // Returns the first row key at or after the given slot and storage number that can belong to a
  // moving key. The rows with storage number 0 come first, sorted by slot. All other rows follow,
  // sorted by slot and then by storage number.
  [[nodiscard]] std::string first_row_key_to_scan(SlotOrDatabase slot,
                                                  std::uint32_t storage_number) const {
    const SlotRange* slot_range = slots_to_scan_.find_range_at_or_after(slot);
    if (storage_number == 0 && (slot_range == nullptr || !moving_databases_.contains(0)))
      return first_row_key_to_scan(0, 1);
    if (slot_range == nullptr || (storage_number != 0 && moving_databases_.rbegin()->first == 0))
      return {outbox::kProgressRowPrefix};
    if (slot_range->first > slot)
      return first_row_key_to_scan(slot_range->first, std::min(storage_number, 1U));
    const auto next_database = moving_databases_.lower_bound(storage_number);
    return next_database == moving_databases_.end()
               ? first_row_key_to_scan(slot + 1, 1)
               : value_row_key_lower_bound(next_database->first, std::uint64_t{slot} << 48);
  }
  // Continues the scan of stored values, and appends the values of moving keys to `rows`.
  [[nodiscard]] bool read_values(const OrderedMap& map, MovedRows& rows) {
    bool ok = true;
    const auto visit = [&](std::string_view row_key, std::string_view encoded_value,
                           std::string& skip_to) {
      if (remaining_chunk_bytes_ <= 0) {
        next_row_key_ = row_key;
        return false;
      }
      remaining_chunk_bytes_ -= kPerRowOverheadBytes;
      if (const std::optional<ValueRowKeyParts> key_parts = parse_value_row_key(row_key)) {
        const auto slot = static_cast<SlotOrDatabase>(key_parts->slot_and_hash >> 48);
        if (!slots_to_scan_.contains(slot) ||
            !moving_databases_.contains(key_parts->storage_number)) {
          skip_to = first_row_key_to_scan(slot, key_parts->storage_number);
          return true;
        }
        StoredValue value;
        ok = decode_value_row(encoded_value, value) == Lookup::kFound;
        append_page_key_prefixes(value, unread_collection_prefixes_);
        append_row(row_key, encoded_value, moving_databases_.at(key_parts->storage_number), rows);
      } else if (row_key[0] != outbox::kProgressRowPrefix) {
        skip_to = outbox::kProgressRowPrefix;
      } else if (moving_keys_.contains(outbox::parse_slot_or_database(row_key))) {
        append_row(row_key, encoded_value, 0, rows);
      }
      return ok;
    };
    return map.scan_with_skips(std::exchange(next_row_key_, kImportProgressRowKey),
                               kImportProgressRowKey, visit) == Lookup::kFound &&
           ok;
  }
  [[nodiscard]] bool read_pages(const OrderedMap& map, MovedRows& rows) {
    const std::string collection_prefix = unread_collection_prefixes_.front();
    const auto database_entry = moving_databases_.find(storage_number_of_page(collection_prefix));
    if (database_entry == moving_databases_.end()) return false;
    const auto visit = [&](std::string_view row_key, std::string_view page) {
      remaining_chunk_bytes_ > 0
          ? append_row(row_key, page, database_entry->second, rows)
          : void(next_page_key_suffix_ = row_key.substr(collection_prefix.size()));
      return next_page_key_suffix_.empty();
    };
    const Lookup lookup = map.scan(collection_prefix + std::exchange(next_page_key_suffix_, {}),
                                   collection_prefix + std::string(9, '\xff'), visit);
    if (next_page_key_suffix_.empty()) unread_collection_prefixes_.pop_front();
    return lookup == Lookup::kFound;
  }

  const KeySet moving_keys_;
  const KeySet slots_to_scan_;
  DatabaseByStorageNumber moving_databases_;
  std::string next_row_key_;
  std::deque<std::string> unread_collection_prefixes_;
  std::string next_page_key_suffix_;  // the next page to read in the first unread collection
  // Keeps queue_renamed_collection() from queuing a collection twice.
  std::set<std::string> queued_renamed_prefixes_;
  // How many more bytes the current read_next_chunk() may process.
  std::int64_t remaining_chunk_bytes_ = 0;
  Index last_seen_applied_index_;
  bool was_database_flushed_ = false;
};

// Finds the rows to delete after a move. Pages can be found only through their key, so a key's
// pages are returned before the key itself. If the deletion is interrupted, a new scan can then
// still find the remaining pages.
class LeftoverRowScanner {
 public:
  explicit LeftoverRowScanner(const KeySet& keys) : scanner_(keys) {}

  // Returns whether the scanner has read from the shard at least once.
  [[nodiscard]] bool has_started() const { return scanner_.last_seen_applied_index() != Index{}; }
  [[nodiscard]] bool is_finished() const {
    return scanner_.was_database_flushed() ||
           (scanner_.has_read_all_values() && scanner_.has_read_all_pages());
  }

  // Scans about `target_bytes` of `map` for leftover rows, and appends their row keys to `rows`.
  // Returns false if `map` can't be read.
  [[nodiscard]] bool read_next_chunk(const OrderedMap& map, std::size_t target_bytes,
                                     MovedRows& rows) {
    MovedRows scanned_rows;
    if (!scanner_.read_next_chunk(map, target_bytes, scanned_rows)) return false;
    for (MovedRow& row : scanned_rows) {
      StoredValue value;
      const bool is_value_row =
          parse_value_row_key(row.key) && decode_value_row(*row.value, value) == Lookup::kFound;
      if (is_value_row && expiry_index_time_ms(value) != 0)
        build_expiry_row_key(expiry_index_time_ms(value), row.key, rows.emplace_back().key);
      (is_value_row ? deferred_value_rows_ : rows).push_back({std::move(row.key)});
    }
    if (!scanner_.has_read_all_pages()) return true;
    for (MovedRow& row : std::exchange(deferred_value_rows_, {})) rows.push_back(std::move(row));
    return true;
  }

 private:
  MovedRowScanner scanner_;
  // The main rows of keys. Each is deleted only after the pages of its value.
  MovedRows deferred_value_rows_;
};

// Reads the stored scripts and functions, to send them to another shard. A repeated scan returns
// only the new ones.
class ScriptAndFunctionScanner {
 public:
  explicit ScriptAndFunctionScanner(bool with_functions) : includes_functions_(with_functions) {}

  // Starts another scan, to find the scripts and functions that were added since the last one.
  void restart_scan() { has_listed_rows_ = false; }
  [[nodiscard]] bool is_finished() const { return has_listed_rows_ && remaining_rows_.empty(); }

  // Reads about `target_bytes` of the remaining rows from `map`, and appends them to `rows`.
  // Returns false if `map` can't be read.
  [[nodiscard]] bool read_next_chunk(const OrderedMap& map, std::size_t target_bytes,
                                     MovedRows& rows) {
    if (!std::exchange(has_listed_rows_, true)) list_rows_to_send(map);
    for (; !remaining_rows_.empty() && target_bytes != 0; remaining_rows_.pop_front()) {
      MovedRow& row = remaining_rows_.front();
      if (sent_key_origin_pairs_.contains({row.key, row.database})) continue;
      row.value = read_row(map, row.key);
      const bool is_library_list_row = row.key.size() == 1;
      if (!is_library_list_row && !row.value) continue;
      if (!is_library_list_row) sent_key_origin_pairs_.emplace(row.key, row.database);
      target_bytes -= std::min(target_bytes, row.size_bytes());
      rows.push_back(std::move(row));
    }
    return all_reads_ok_;
  }

 private:
  [[nodiscard]] std::optional<std::string> read_row(const OrderedMap& map, const std::string& key) {
    std::string value;
    const Lookup lookup = map.get(key, value);
    all_reads_ok_ = all_reads_ok_ && (lookup == Lookup::kFound || lookup == Lookup::kAbsent);
    return lookup == Lookup::kFound ? std::optional(std::move(value)) : std::nullopt;
  }

  // Fills `remaining_rows_` with the row keys of all scripts and, if wanted, function libraries.
  void list_rows_to_send(const OrderedMap& map) {
    constexpr std::size_t kSha1Bytes = 20;
    remaining_rows_.clear();
    for (const std::uint32_t origin : {0U, 1U}) {
      const std::string sha1_list =
          read_row(map, {kScriptRowPrefix, static_cast<char>(origin)}).value_or("");
      for (std::size_t offset = 0; offset < sha1_list.size(); offset += kSha1Bytes)
        remaining_rows_.push_back(
            {kScriptRowPrefix + sha1_list.substr(offset, kSha1Bytes), {}, origin});
    }
    if (!includes_functions_) return;
    std::vector<FunctionLibrary> libraries;
    all_reads_ok_ = all_reads_ok_ && read_libraries(map, libraries) != Lookup::kFailed;
    for (const FunctionLibrary& library : libraries)
      remaining_rows_.push_back({kFunctionRowPrefix + library.sha1});
    remaining_rows_.push_back({{kFunctionRowPrefix}});
  }

  const bool includes_functions_;
  MovedRows remaining_rows_;  // rows that this scan has yet to read; their values are not set
  std::set<std::pair<std::string, std::uint32_t>> sent_key_origin_pairs_;
  // Whether the current scan has already filled `remaining_rows_`.
  bool has_listed_rows_ = false;
  bool all_reads_ok_ = true;
};

// A Batch wrapper that records changes to the keys that are moving to another shard. It keeps
// only the last value of each row. The move fails if the changes exceed kMaxRecordedBytes. The
// source shard normally blocks access to the keys well before that limit is reached.
class MoveChangeRecorder final : public Batch, public KeyAccessObserver {
 public:
  // The size limit for recorded changes. The key move fails if they exceed it.
  static constexpr std::size_t kMaxRecordedBytes = 32 << 20;
  struct Changes {
    // The changed rows, sorted by row key. This order puts a collection's page before the row that
    // schedules the page's deletion.
    std::map<std::string, MovedRow> rows;
    // The row key prefix of each collection's pages.
    std::deque<std::string> renamed_collection_prefixes;
  };

  // ---- Called on the event loop
  // Starts recording changes for move `move_number`, or stops if that is 0. Must be called before
  // proposing the log entry that starts the move.
  void set_recorded_move(std::uint64_t move_number) {
    const std::lock_guard lock(mutex_);
    restart_recording(move_number);
  }
  // Returns whether changes are being recorded for this move. Recording stops when a snapshot is
  // installed or too many changes accumulate.
  [[nodiscard]] bool is_recording(std::uint64_t move_number) const {
    return recorded_move_number_ == move_number;
  }
  [[nodiscard]] std::size_t size_bytes() const { return published_bytes_; }
  // Removes and returns the row changes that have been published so far.
  [[nodiscard]] Changes take_changes() {
    const std::lock_guard lock(mutex_);
    published_bytes_ = 0;
    return std::exchange(published_changes_, {});
  }

  // ---- Called on the thread that applies entries
  void begin_log_entry(Batch& batch, const Ownership& ownership, const AppliedState& state) {
    wrapped_batch_ = &batch;
    if (std::exchange(batch_move_number_, ownership.move_number) == ownership.move_number) return;
    moving_keys_ = ownership.keys;
    moving_databases_ = databases_containing(moving_keys_, state);
    roll_back();
  }
  // Makes the current batch's recorded changes available to take_changes().
  void publish_batch_changes() {
    if (unpublished_rows_.empty()) return;
    const std::lock_guard lock(mutex_);
    if (published_bytes_ > kMaxRecordedBytes || has_batch_overflowed_) restart_recording(0);
    if (recorded_move_number_ != batch_move_number_) return roll_back();
    for (MovedRow& row : unpublished_rows_) {
      const auto [row_entry, is_new] = published_changes_.rows.try_emplace(row.key);
      published_bytes_ +=
          row.size_bytes() + (is_new ? 2 * sizeof(MovedRow) : 0 - row_entry->second.size_bytes());
      row_entry->second = std::move(row);
    }
    published_changes_.renamed_collection_prefixes.insert(
        published_changes_.renamed_collection_prefixes.end(), unpublished_renamed_prefixes_.begin(),
        unpublished_renamed_prefixes_.end());
    roll_back();
  }

  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    return wrapped_batch_->get(key, value);
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const ScanVisitor& visit) const override {
    return wrapped_batch_->scan_with_skips(from, to, visit);
  }
  [[nodiscard]] SlotBits occupied_slots(std::uint32_t storage_number) const override {
    return wrapped_batch_->occupied_slots(storage_number);
  }
  void put(std::string_view key, std::string_view value) override {
    if (const auto database = find_database_of_moving_row(key))
      record_changed_row({std::string(key), std::string(value), *database});
    wrapped_batch_->put(key, value);
  }
  void erase(std::string_view key) override {
    if (const auto database = find_database_of_moving_row(key))
      record_changed_row({std::string(key), {}, *database});
    wrapped_batch_->erase(key);
  }
  // Forgets the recorded changes that are not published yet. Does not roll back `wrapped_batch_`.
  void roll_back() override {
    unpublished_rows_.clear();
    unpublished_bytes_ = 0;
    has_batch_overflowed_ = false;
    unpublished_renamed_prefixes_.clear();
  }
  void on_key_access(std::uint32_t database, std::string_view key) override {
    is_last_accessed_key_moving_ =
        moving_keys_.contains(slot_or_database_of(database, slot_of(key)));
  }
  // Records the page prefixes of a renamed collection, if its key is moving to another shard.
  void on_rename(const StoredValue& value) override {
    if (is_last_accessed_key_moving_)
      append_page_key_prefixes(value, unpublished_renamed_prefixes_);
  }

 private:
  // Records a changed row. To bound memory, recording stops if one batch of log entries changes too
  // much data. The move then fails.
  void record_changed_row(MovedRow row) {
    has_batch_overflowed_ = unpublished_bytes_ > 4 * kMaxRecordedBytes;
    if (has_batch_overflowed_) return;
    unpublished_bytes_ += row.size_bytes() + sizeof(row);
    unpublished_rows_.push_back(std::move(row));
  }
  // Discards the published changes, and starts recording for the key move `move_number` (0: none).
  void restart_recording(std::uint64_t move_number) {
    recorded_move_number_ = move_number;
    published_changes_ = {};
    published_bytes_ = 0;
  }
  // Returns the row's database if the row is moving to another shard, otherwise nullopt. A
  // collection page counts as moving if the most recently accessed key is moving. That is safe,
  // because no command may transfer a value between a moving and a non-moving slot.
  [[nodiscard]] std::optional<std::uint32_t> find_database_of_moving_row(
      std::string_view row_key) const {
    if (row_key[0] == outbox::kProgressRowPrefix)
      return moving_keys_.contains(outbox::parse_slot_or_database(row_key)) ? std::optional(0U)
                                                                            : std::nullopt;
    const std::optional<ValueRowKeyParts> key_parts = parse_value_row_key(row_key);
    if (!is_last_accessed_key_moving_ || (!key_parts && !is_page_or_garbage_row(row_key)))
      return std::nullopt;
    const auto found = moving_databases_.find(key_parts ? key_parts->storage_number
                                                        : storage_number_of_page(row_key));
    return found == moving_databases_.end() ? std::nullopt : std::optional(found->second);
  }

  // The state of the batch that is being applied
  Batch* wrapped_batch_ = nullptr;
  // Identifies the key move to which `unpublished_rows_` belong.
  std::uint64_t batch_move_number_ = 0;
  // The slots and databases that are moving to another shard.
  KeySet moving_keys_;
  DatabaseByStorageNumber moving_databases_;
  // Whether the key that was accessed last is moving to another shard.
  bool is_last_accessed_key_moving_ = false;
  // The changes that the current batch of log entries has made to moving keys.
  std::vector<MovedRow> unpublished_rows_;
  std::deque<std::string> unpublished_renamed_prefixes_;
  std::size_t unpublished_bytes_ = 0;  // total size of `unpublished_rows_`
  // Whether a batch of log entries changed too many rows to record. The move then fails.
  bool has_batch_overflowed_ = false;

  std::mutex mutex_;  // held while the members below change
  // Identifies the key move whose changes are being recorded; 0: none.
  std::atomic<std::uint64_t> recorded_move_number_{0};
  // The approximate memory usage of `published_changes_`.
  std::atomic<std::size_t> published_bytes_{0};
  Changes published_changes_;
};

}  // namespace seshat

#endif  // SESHAT_KV_SHARDS_MOVED_ROWS_HPP
