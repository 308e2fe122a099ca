// SPDX-License-Identifier: Apache-2.0
// seshat/kv/shards/moved_rows.hpp - finds the rows to send when keys move to another shard.
//
//   MovedRowScanner   reads the existing rows: values, their pages, and outbox progress rows
//   LuaCodeScanner    reads scripts and functions; these are copied, so the source keeps them
//   ChangeRecorder    records the rows that log entries change during the move
//
// After RENAME, a collection's pages are still stored under the slot of the old name. So the
// scanner finds pages through their key, not by slot. Rows of the expiry index are not sent,
// because the target shard rebuilds them.
//
// Threads: one at a time, except where ChangeRecorder says otherwise.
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
    collections::append_varint(out, database);
    collections::append_varint(out, key.size());
    collections::append_varint(out += key, value ? value->size() + 1 : 0);
    if (value) out += *value;
  }
  // Decodes the next row from `in`. Returns false if the bytes are damaged.
  [[nodiscard]] bool decode_from(collections::ByteReader& in) {
    database = in.read_varint32();
    key = in.read_bytes(in.read_varint());
    const std::uint64_t size = in.read_varint();
    size == 0 ? value.reset() : void(value = in.read_bytes(size - 1));
    return !in.failed() && !key.empty() && database < kMaxDatabases;
  }
};
using MovedRows = std::deque<MovedRow>;

// The databases whose keys move. Maps each internal database number to the index used by SELECT.
using MovedDatabases = std::map<std::uint32_t, std::uint32_t>;

// Returns the databases that contain `keys`, as a map from internal number to SELECT index.
[[nodiscard]] inline MovedDatabases databases_of(const KeySet& keys, const MachineState& state) {
  MovedDatabases databases;
  if (!keys.slots.empty()) databases[state.databases.storage_number(0)] = 0;
  for (const std::uint32_t database : keys.databases)
    databases[state.databases.storage_number(database)] = database;
  return databases;
}

// The byte offset of the database number within the row key of a collection's page.
inline constexpr std::size_t kPageDatabaseOffset = 3;

[[nodiscard]] inline bool is_collection_row(std::string_view row) {
  return row.size() >= collections::kRowKeyPrefixBytes &&
         (row[0] == collections::kPagePrefix || row[0] == collections::kGarbagePrefix);
}

[[nodiscard]] inline std::uint32_t database_number_of_page(std::string_view row) {
  return static_cast<std::uint32_t>(read_big_endian(row.substr(kPageDatabaseOffset, 4)));
}

// Appends the row key prefixes of the value's pages to `prefixes`.
inline void add_page_prefixes(const StoredValue& value, std::deque<std::string>& prefixes) {
  if (value.type == ValueType::kString) return;
  for (const std::string_view data : {value.data, field_expiry_times(value).sorted_set}) {
    if (const auto header = collections::decode_tree_header(data))
      prefixes.push_back(collections::row_key_prefix(collections::kPagePrefix, header->id));
  }
}

// Reads all rows of the keys that move, in chunks. Each read() may see a later state of the data.
class MovedRowScanner {
 public:
  explicit MovedRowScanner(const KeySet& keys)
      : moving_keys_(keys),
        slots_to_scan_(keys.slots.empty() ? KeySet{{{0, kSlotCount - 1}}} : keys) {}

  [[nodiscard]] bool has_read_all_values() const { return next_row_key_ == kImportProgressRowKey; }
  [[nodiscard]] bool has_read_all_pages() const { return unread_collections_.empty(); }
  // Returns whether one of the databases was flushed since the first read().
  [[nodiscard]] bool was_flushed() const { return was_flushed_; }
  // Returns the applied index that the last read() has seen.
  [[nodiscard]] Index last_read_index() const { return last_read_index_; }
  // Returns the percentage of the slots that have been scanned.
  [[nodiscard]] std::uint32_t progress_percent() const {
    const std::optional<ValueRowKeyParts> place = parse_value_row_key(next_row_key_);
    if (!place) return next_row_key_.empty() ? 0 : 100;
    const KeyUnits all = slots_to_scan_.to_bitset();
    return static_cast<std::uint32_t>(100 - 100 * (all >> (place->slot_and_hash >> 48)).count() /
                                                all.count());
  }
  // Queues the pages of a renamed collection for reading, because the scan may already have passed
  // the collection's new name.
  void add_renamed_collection(const std::string& collection) {
    if (renamed_collections_.insert(collection).second) unread_collections_.push_back(collection);
  }

  // Appends about `size_bytes` of rows to `rows`: queued pages of collections if there are any,
  // otherwise the next keys. Returns false if `map` can't be read.
  [[nodiscard]] bool read(const OrderedMap& map, std::size_t size_bytes, MovedRows& rows) {
    std::string storage;
    MachineState state;
    if (read_machine_state(map, storage, state) != Lookup::kFound) return false;
    last_read_index_ = state.applied_index;
    if (databases_.empty()) databases_ = databases_of(moving_keys_, state);
    was_flushed_ = databases_ != databases_of(moving_keys_, state);
    if (was_flushed_) return true;
    if (next_row_key_.empty()) next_row_key_ = first_row_key_from(0, 0);
    read_budget_bytes_ = static_cast<std::int64_t>(size_bytes);
    if (has_read_all_pages()) return read_values(map, rows);
    while (!has_read_all_pages() && read_budget_bytes_ > 0) {
      if (!read_pages(map, rows)) return false;
    }
    return true;
  }
  // Appends the garbage rows (lists of pages that await deletion) of the collections to which
  // `pages` belong. Returns false if `map` can't be read.
  [[nodiscard]] bool read_garbage_rows(const OrderedMap& map, const MovedRows& pages,
                                       MovedRows& rows) {
    std::string last;
    for (const MovedRow& page : pages) {
      if (!is_collection_row(page.key)) continue;
      const std::string prefix =
          collections::kGarbagePrefix + page.key.substr(1, collections::kRowKeyPrefixBytes - 1);
      if (std::exchange(last, prefix) == prefix) continue;
      const auto visit = [&](std::string_view row, std::string_view value) {
        append_row(row, value, page.database, rows);
        return true;
      };
      if (map.scan(prefix, prefix + std::string(9, '\xff'), visit) != Lookup::kFound) return false;
    }
    return true;
  }

 private:
  // The fixed amount that each scanned row is charged against `read_budget_bytes_`.
  static constexpr std::int64_t kRowCostBytes = 128;

  void append_row(std::string_view row, std::string_view value, std::uint32_t database,
                  MovedRows& rows) {
    rows.push_back({std::string(row), std::string(value), database});
    read_budget_bytes_ -= static_cast<std::int64_t>(rows.back().size_bytes());
  }
  // Returns the first row key to scan at or after `slot` and the internal database `number`. The
  // rows of database number 0 come first, sorted by slot. All other rows follow, sorted by slot and
  // then by database number.
  [[nodiscard]] std::string first_row_key_from(KeyUnit slot, std::uint32_t number) const {
    const SlotRange* range = slots_to_scan_.first_range_from(slot);
    if (number == 0 && (range == nullptr || !databases_.contains(0)))
      return first_row_key_from(0, 1);
    if (range == nullptr || (number != 0 && databases_.rbegin()->first == 0))
      return {outbox::kProgressKeyPrefix};
    if (range->first > slot) return first_row_key_from(range->first, std::min(number, 1U));
    const auto next = databases_.lower_bound(number);
    return next == databases_.end() ? first_row_key_from(slot + 1, 1)
                                    : first_row_key_at(next->first, std::uint64_t{slot} << 48);
  }
  // Continues the scan of value rows, and appends those of the moving keys to `rows`.
  [[nodiscard]] bool read_values(const OrderedMap& map, MovedRows& rows) {
    bool ok = true;
    const auto visit = [&](std::string_view row, std::string_view record, std::string& skip_to) {
      if (read_budget_bytes_ <= 0) {
        next_row_key_ = row;
        return false;
      }
      read_budget_bytes_ -= kRowCostBytes;
      if (const std::optional<ValueRowKeyParts> place = parse_value_row_key(row)) {
        const auto slot = static_cast<KeyUnit>(place->slot_and_hash >> 48);
        if (!slots_to_scan_.contains(slot) || !databases_.contains(place->database_number)) {
          skip_to = first_row_key_from(slot, place->database_number);
          return true;
        }
        StoredValue value;
        ok = decode_value_row(record, value) == Lookup::kFound;
        add_page_prefixes(value, unread_collections_);
        append_row(row, record, databases_.at(place->database_number), rows);
      } else if (row[0] != outbox::kProgressKeyPrefix) {
        skip_to = outbox::kProgressKeyPrefix;
      } else if (moving_keys_.contains(outbox::unit_of_progress_key(row))) {
        append_row(row, record, 0, rows);
      }
      return ok;
    };
    return map.scan_with_skips(std::exchange(next_row_key_, kImportProgressRowKey),
                               kImportProgressRowKey, visit) == Lookup::kFound &&
           ok;
  }
  [[nodiscard]] bool read_pages(const OrderedMap& map, MovedRows& rows) {
    const std::string prefix = unread_collections_.front();
    const auto database = databases_.find(database_number_of_page(prefix));
    if (database == databases_.end()) return false;
    const auto visit = [&](std::string_view row, std::string_view page) {
      read_budget_bytes_ > 0 ? append_row(row, page, database->second, rows)
                             : void(next_page_ = row.substr(prefix.size()));
      return next_page_.empty();
    };
    const Lookup lookup =
        map.scan(prefix + std::exchange(next_page_, {}), prefix + std::string(9, '\xff'), visit);
    if (next_page_.empty()) unread_collections_.pop_front();
    return lookup == Lookup::kFound;
  }

  const KeySet moving_keys_;
  const KeySet slots_to_scan_;
  MovedDatabases databases_;
  std::string next_row_key_;
  std::deque<std::string> unread_collections_;  // row key prefixes of the unread collections
  std::string next_page_;  // the next page to read in the first unread collection
  // The collections that add_renamed_collection() has queued, to avoid duplicates.
  std::set<std::string> renamed_collections_;
  // How many more bytes the current read() may process.
  std::int64_t read_budget_bytes_ = 0;
  Index last_read_index_;
  bool was_flushed_ = false;
};

// Finds the rows to delete after a move. It returns a key only after its pages, so that a restarted
// scan can still find the remaining pages through the key.
class PurgeScanner {
 public:
  explicit PurgeScanner(const KeySet& keys) : scanner_(keys) {}

  // Returns whether the scanner has read from the shard at least once.
  [[nodiscard]] bool has_begun() const { return scanner_.last_read_index() != Index{}; }
  [[nodiscard]] bool is_finished() const {
    return scanner_.was_flushed() ||
           (scanner_.has_read_all_values() && scanner_.has_read_all_pages());
  }

  // Scans about `size_bytes` of `map`, and appends the keys of the rows that must be deleted to
  // `rows`. Returns false if `map` can't be read.
  [[nodiscard]] bool read(const OrderedMap& map, std::size_t size_bytes, MovedRows& rows) {
    MovedRows found;
    if (!scanner_.read(map, size_bytes, found)) return false;
    for (MovedRow& row : found) {
      StoredValue value;
      const bool is_key =
          parse_value_row_key(row.key) && decode_value_row(*row.value, value) == Lookup::kFound;
      if (is_key && expiry_index_time_ms(value) != 0)
        build_expiry_row_key(expiry_index_time_ms(value), row.key, rows.emplace_back().key);
      (is_key ? deferred_key_rows_ : rows).push_back({std::move(row.key)});
    }
    if (!scanner_.has_read_all_pages()) return true;
    for (MovedRow& row : std::exchange(deferred_key_rows_, {})) rows.push_back(std::move(row));
    return true;
  }

 private:
  MovedRowScanner scanner_;
  MovedRows deferred_key_rows_;  // held back until read() has returned the keys' pages
};

// Reads the stored scripts and functions, to send them to another shard. Each pass returns the
// scripts and functions that exist at its start, except those that an earlier pass has returned.
class LuaCodeScanner {
 public:
  explicit LuaCodeScanner(bool with_functions) : includes_functions_(with_functions) {}

  // Starts another scan, to find the scripts and functions that were added since the last one.
  void begin_pass() { has_listed_rows_ = false; }
  [[nodiscard]] bool is_finished() const { return has_listed_rows_ && remaining_rows_.empty(); }

  // Reads about `size_bytes` of the remaining rows from `map`, and appends them to `rows`. Returns
  // false if `map` can't be read.
  [[nodiscard]] bool read(const OrderedMap& map, std::size_t size_bytes, MovedRows& rows) {
    if (!std::exchange(has_listed_rows_, true)) list_rows_to_send(map);
    for (; !remaining_rows_.empty() && size_bytes != 0; remaining_rows_.pop_front()) {
      MovedRow& row = remaining_rows_.front();
      if (sent_rows_.contains({row.key, row.database})) continue;
      row.value = read_row(map, row.key);
      const bool is_list = row.key.size() == 1;
      if (!is_list && !row.value) continue;
      if (!is_list) sent_rows_.emplace(row.key, row.database);
      size_bytes -= std::min(size_bytes, row.size_bytes());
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
    for (const std::uint32_t source : {0U, 1U}) {
      const std::string all =
          read_row(map, {kScriptPrefix, static_cast<char>(source)}).value_or("");
      for (std::size_t at = 0; at < all.size(); at += kSha1Bytes)
        remaining_rows_.push_back({kScriptPrefix + all.substr(at, kSha1Bytes), {}, source});
    }
    if (!includes_functions_) return;
    std::vector<FunctionLibrary> libraries;
    all_reads_ok_ = all_reads_ok_ && read_libraries(map, libraries) != Lookup::kFailed;
    for (const FunctionLibrary& library : libraries)
      remaining_rows_.push_back({kFunctionPrefix + library.sha1});
    remaining_rows_.push_back({{kFunctionPrefix}});
  }

  const bool includes_functions_;
  MovedRows remaining_rows_;  // rows that this pass has yet to read; their values are not set
  std::set<std::pair<std::string, std::uint32_t>> sent_rows_;
  // Whether the current pass has already filled `remaining_rows_`.
  bool has_listed_rows_ = false;
  bool all_reads_ok_ = true;
};

// A Batch wrapper that records writes to keys while this node sends them to another shard. It keeps
// only the last value of each row. The move fails at kMaxRecordedBytes of changes, but the sender
// blocks access to the keys long before that.
class ChangeRecorder final : public Batch, public KeyObserver {
 public:
  // The size limit for recorded changes. The key move fails if they exceed it.
  static constexpr std::size_t kMaxRecordedBytes = 32 << 20;
  struct Changes {
    // The changed rows, sorted by row key. This order puts a collection's page before the row that
    // schedules the page's deletion.
    std::map<std::string, MovedRow> rows;
    std::deque<std::string> renamed_collections;  // the row key prefixes of their pages
  };

  // ---- Called on the event loop
  // Starts recording changes for the move with this number, or stops if `move` is 0. Call it before
  // proposing the log entry that starts the move.
  void set_recorded_move(std::uint64_t move) {
    const std::lock_guard lock(mutex_);
    restart_recording(move);
  }
  // Returns whether changes are being recorded for `move`. Recording stops when a snapshot is
  // installed or too many changes accumulate.
  [[nodiscard]] bool is_recording(std::uint64_t move) const { return move_number_ == move; }
  [[nodiscard]] std::size_t size_bytes() const { return size_bytes_; }
  // Removes and returns the row changes that have been published so far.
  [[nodiscard]] Changes take_changes() {
    const std::lock_guard lock(mutex_);
    size_bytes_ = 0;
    return std::exchange(published_changes_, {});
  }

  // ---- Called on the thread that applies entries
  void begin_entry(Batch& batch, const Ownership& ownership, const MachineState& state) {
    batch_ = &batch;
    if (std::exchange(batch_move_number_, ownership.move) == ownership.move) return;
    moving_keys_ = ownership.keys;
    databases_ = databases_of(moving_keys_, state);
    roll_back();
  }
  // Makes the current batch's recorded changes available to take_changes().
  void publish_batch_changes() {
    if (batch_rows_.empty()) return;
    const std::lock_guard lock(mutex_);
    if (size_bytes_ > kMaxRecordedBytes || has_dropped_rows_) restart_recording(0);
    if (move_number_ != batch_move_number_) return roll_back();
    for (MovedRow& row : batch_rows_) {
      const auto [at, is_new] = published_changes_.rows.try_emplace(row.key);
      size_bytes_ +=
          row.size_bytes() + (is_new ? 2 * sizeof(MovedRow) : 0 - at->second.size_bytes());
      at->second = std::move(row);
    }
    published_changes_.renamed_collections.insert(published_changes_.renamed_collections.end(),
                                                  renamed_collections_.begin(),
                                                  renamed_collections_.end());
    roll_back();
  }

  [[nodiscard]] Lookup get(std::string_view key, std::string& value) const override {
    return batch_->get(key, value);
  }
  [[nodiscard]] Lookup scan_with_skips(std::string_view from, std::string_view to,
                                       const VisitOrSkip& visit) const override {
    return batch_->scan_with_skips(from, to, visit);
  }
  void put(std::string_view key, std::string_view value) override {
    if (const auto database = database_if_moving(key))
      record_changed_row({std::string(key), std::string(value), *database});
    batch_->put(key, value);
  }
  void erase(std::string_view key) override {
    if (const auto database = database_if_moving(key))
      record_changed_row({std::string(key), {}, *database});
    batch_->erase(key);
  }
  // Forgets the changes recorded for this batch. The caller must undo the wrapped batch itself.
  void roll_back() override {
    batch_rows_.clear();
    batch_bytes_ = 0;
    has_dropped_rows_ = false;
    renamed_collections_.clear();
  }
  void on_key_access(std::uint32_t database, std::string_view key) override {
    is_current_key_moving_ = moving_keys_.contains(key_unit_of(database, slot_of(key)));
  }
  // Records the page prefixes of a renamed collection, if its key is moving to another shard.
  void on_rename(const StoredValue& value) override {
    if (is_current_key_moving_) add_page_prefixes(value, renamed_collections_);
  }

 private:
  // Records a changed row, or drops it if this batch has exceeded its size limit. The limit exists
  // because one write can change pages millions of times. After a drop, the move copies the keys
  // again.
  void record_changed_row(MovedRow row) {
    has_dropped_rows_ = batch_bytes_ > 4 * kMaxRecordedBytes;
    if (has_dropped_rows_) return;
    batch_bytes_ += row.size_bytes() + sizeof(row);
    batch_rows_.push_back(std::move(row));
  }
  // Discards the published changes, and starts recording for the key move `move` (0: none).
  void restart_recording(std::uint64_t move) {
    move_number_ = move;
    published_changes_ = {};
    size_bytes_ = 0;
  }
  // Returns the database of a row that moves, or nullopt if the row does not move. A collection's
  // page is assumed to belong to the key that was accessed last. The assumption is safe, because no
  // command may carry a value between a slot that moves and one that does not.
  [[nodiscard]] std::optional<std::uint32_t> database_if_moving(std::string_view row) const {
    if (row[0] == outbox::kProgressKeyPrefix)
      return moving_keys_.contains(outbox::unit_of_progress_key(row)) ? std::optional(0U)
                                                                      : std::nullopt;
    const std::optional<ValueRowKeyParts> place = parse_value_row_key(row);
    if (!is_current_key_moving_ || (!place && !is_collection_row(row))) return std::nullopt;
    const auto found =
        databases_.find(place ? place->database_number : database_number_of_page(row));
    return found == databases_.end() ? std::nullopt : std::optional(found->second);
  }

  // The state of the batch that is being applied
  Batch* batch_ = nullptr;
  // The number of the key move for which this batch's changes are recorded.
  std::uint64_t batch_move_number_ = 0;
  // The slots and databases that are moving to another shard.
  KeySet moving_keys_;
  MovedDatabases databases_;
  // Whether the key that was accessed last is moving to another shard.
  bool is_current_key_moving_ = false;
  // The rows of moving keys that this batch has changed.
  std::vector<MovedRow> batch_rows_;
  std::deque<std::string> renamed_collections_;
  std::size_t batch_bytes_ = 0;  // total size of `batch_rows_`
  // Whether changes were dropped because the batch was too large. The move must then copy the keys
  // again.
  bool has_dropped_rows_ = false;

  std::mutex mutex_;  // held while the members below change
  // The number of the key move whose changes are being recorded; 0: none.
  std::atomic<std::uint64_t> move_number_{0};
  // The approximate memory usage of `published_changes_`.
  std::atomic<std::size_t> size_bytes_{0};
  Changes published_changes_;
};

}  // namespace seshat

#endif  // SESHAT_KV_SHARDS_MOVED_ROWS_HPP
