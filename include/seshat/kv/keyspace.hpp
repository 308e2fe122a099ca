// SPDX-License-Identifier: Apache-2.0
// seshat/kv/keyspace.hpp - keys, values and expiry times, stored as rows of an ordered map.
//
//   Batch, AppliedState ──> Keyspace: get, put, erase; updates counts and expiry index
//
// Rows:    see format/row_keys.hpp.
// Time:    the state machine's clock is the highest timestamp of all applied log entries. At a
//          given log index, the clock is the same on every replica. It never goes back. A key that
//          has expired by this clock counts as absent, and a later entry removes its rows.
//
// Threads: a Keyspace belongs to the thread that applies entries. read_watch_token() may run on any
//          thread that may use its `map` argument.
#ifndef SESHAT_KV_KEYSPACE_HPP
#define SESHAT_KV_KEYSPACE_HPP

#include <algorithm>
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>

#include "seshat/base/budget.hpp"
#include "seshat/base/bytes.hpp"
#include "seshat/base/ordered_map.hpp"
#include "seshat/base/random.hpp"
#include "seshat/cluster/replica_io.hpp"
#include "seshat/collections/collection.hpp"
#include "seshat/collections/hash.hpp"
#include "seshat/collections/page_rows.hpp"
#include "seshat/collections/string.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/records.hpp"
#include "seshat/format/row_keys.hpp"
#include "seshat/kv/applied_reports.hpp"
#include "seshat/kv/budgets/key_size.hpp"
#include "seshat/kv/budgets/rules.hpp"
#include "seshat/kv/called_commands.hpp"
#include "seshat/kv/feed/values.hpp"
#include "seshat/kv/key_access_times.hpp"
#include "seshat/kv/key_events.hpp"
#include "seshat/kv/script_compile_tracker.hpp"
#include "seshat/kv/values.hpp"
#include "seshat/raft.hpp"
#include "seshat/slots.hpp"

namespace seshat {

// The error reply to a client's write while `seshat import --follow` runs.
inline constexpr std::string_view kImportInProgressReply =
    "-READONLY `seshat import --follow` writes to this cluster: end it with `seshat import "
    "--finish`. If this cluster was switched over to its standby, use that one\r\n";

// The error for a write that would add to a full database. It begins as that of Redis does.
inline constexpr std::string_view kQuotaError =
    "OOM command not allowed: the database has reached its quota; delete keys, or raise it with "
    "SESHAT.BUDGET SET";

// An observer of the keys that a log entry uses (kv/shards/moved_rows.hpp).
class KeyAccessObserver {
 public:
  // Called when a key is accessed, before its value or its pages change.
  virtual void on_key_access(std::uint32_t database, std::string_view key) = 0;
  // Called before the key that holds `value` is renamed.
  virtual void on_rename(const StoredValue& value) = 0;

 protected:
  ~KeyAccessObserver() = default;
};

// Reads and writes Redis keys while a log entry is applied. It also keeps the key counts, the sizes
// of databases with a budget, and the expiry index up to date.
class Keyspace {
 public:
  static constexpr std::uint64_t kNeverExpires = ~std::uint64_t{0};
  // A command may read this many bytes for each byte that its reply may have.
  static constexpr std::uint64_t kWriteToCopyCostRatio = 32;
  // Buffers that are reused for every log entry, to avoid allocations.
  struct ScratchBuffers {
    std::string key;
    std::string row_key;
    std::string encoded_row;
    std::string expiry_row_key;
    std::string value_buffer;

    static constexpr std::size_t kMaxRetainedCapacityBytes = 65'536;
    void free_large_buffers() {
      for (std::string* buffer : {&key, &row_key, &encoded_row, &expiry_row_key, &value_buffer}) {
        if (buffer->capacity() > kMaxRetainedCapacityBytes) std::string().swap(*buffer);
      }
    }
  };

  // Creates the view through which the log entry `entry_index` reads and changes keys.
  // `state.time_ms` must already include the entry's timestamp.
  Keyspace(Batch& batch, AppliedState& state, Index entry_index, ScratchBuffers& scratch,
           const Budget& budget = {Budget::kUnlimited})
      : unbudgeted_rows_(batch),
        budgeted_rows_(unbudgeted_rows_, budget),
        applied_state_(state),
        entry_index_(entry_index),
        loaded_key_(scratch.key),
        loaded_row_key_(scratch.row_key),
        loaded_encoded_row_(scratch.encoded_row),
        expiry_key_buffer_(scratch.expiry_row_key),
        value_buffer_(scratch.value_buffer),
        database_storage_number_(state.databases[0].storage_number) {}
  Keyspace(const Keyspace&) = delete;
  Keyspace& operator=(const Keyspace&) = delete;

  [[nodiscard]] Index entry_index() const { return entry_index_; }
  [[nodiscard]] std::uint64_t now_ms() const { return applied_state_.time_ms; }
  [[nodiscard]] ClusterVersion cluster_version() const { return applied_state_.cluster_version; }
  // Returns the expiry cutoff: keys and fields that expire at this time or earlier are absent.
  [[nodiscard]] std::uint64_t expiry_cutoff_ms() const {
    return is_import_batch_ ? 0 : applied_state_.time_ms;
  }
  // Marks this log entry as part of an import (add_ons/backup/import_commands.hpp). No key expires while the
  // entry is applied. `database` is the only database that the import changes, or nullopt if it may
  // change any.
  void begin_import_batch(bool is_last_batch, std::optional<std::uint32_t> database) {
    is_import_batch_ = true;
    applied_state_.is_importing = !is_last_batch;
    applied_state_.imported_database_plus_one = database && !is_last_batch ? *database + 1 : 0;
    if (is_last_batch)
      schedule_expiry_scan(0);  // find expired keys that were skipped during the import
  }
  // Returns the database to which the running import is limited, if there is one.
  [[nodiscard]] std::optional<std::uint32_t> database_being_imported() const {
    return applied_state_.imported_database_plus_one != 0
               ? std::optional(applied_state_.imported_database_plus_one - 1)
               : std::nullopt;
  }
  [[nodiscard]] bool is_import_batch() const { return is_import_batch_; }
  // Returns whether a running import blocks writes to the selected database. Always false for the
  // import's own log entries.
  [[nodiscard]] bool is_locked_by_import() const {
    return applied_state_.is_importing_database(selected_database_) && !is_import_batch_;
  }
  // Returns read-only access to the stored rows. Lookups fail once the current log entry has done
  // too much work.
  [[nodiscard]] const Batch& read_only_rows() const { return budgeted_rows_; }
  // Returns the writable rows, such as pages of collections. Access counts towards the log entry's
  // work and memory limits.
  [[nodiscard]] BudgetedBatch& rows() { return budgeted_rows_; }
  // Returns whether the log entry has exceeded its work or memory limit. All its changes must then
  // be undone (Outcome::Kind::kLimitExceeded).
  [[nodiscard]] bool is_over_budget() const { return budgeted_rows_.is_over_budget(); }
  // Records that a command has exceeded a limit. The enclosing transaction or script will be
  // undone.
  void mark_limit_exceeded(Outcome::Limit limit = Outcome::kOutOfMemory) {
    if (!exceeded_limit_) exceeded_limit_ = limit;
  }
  [[nodiscard]] bool has_exceeded_limit() const { return exceeded_limit_.has_value(); }
  // Returns the first limit that was passed to mark_limit_exceeded().
  [[nodiscard]] Outcome::Limit exceeded_limit() const {
    return exceeded_limit_.value_or(Outcome::kOutOfMemory);
  }

  // ---- Databases
  // Selects the database on which get(), put() and the others work. The default is database 0.
  void select(std::uint32_t database);
  // Selects a database by its storage number. That number is part of the database's row
  // keys, and changes with each flush. Returns false if no database has this number any more.
  [[nodiscard]] bool select_by_storage_number(std::uint32_t storage_number);
  [[nodiscard]] std::uint32_t selected_database() const { return selected_database_; }
  // Returns the number that identifies the selected database in row keys.
  [[nodiscard]] std::uint32_t database_storage_number() const { return database_storage_number_; }
  // Returns the number of keys in the selected database.
  [[nodiscard]] std::uint64_t key_count() const {
    return database_state_of(applied_state_, selected_database_).key_count;
  }
  // flush() empties the selected database, and flush_all() all databases. Both take constant time.
  void flush();
  void flush_all();
  // Exchanges the keys of two databases, in constant time. Both or neither must have a budget.
  void swap_databases(std::uint32_t first_database, std::uint32_t second_database);

  // ---- Budgets and event streams (format/database_rules.hpp)
  [[nodiscard]] DatabaseRules& rules() { return applied_state_.rules; }
  void set_budget(const DatabaseBudget& settings) { seshat::set_budget(applied_state_, settings); }
  // Returns the budget of the selected database, or null.
  [[nodiscard]] DatabaseBudget* database_budget() {
    return find_by_database(applied_state_.rules.budgets, selected_database_);
  }
  // Returns whether the selected database refuses writes that add data. A full database has a
  // reserve as large as its quota, so that workers can finish their jobs. An entry may use the
  // reserve after it has removed something, or after allow_quota_reserve(). One command may
  // ask for a larger reserve.
  [[nodiscard]] bool is_quota_reached(unsigned reserve_percent = 0) {
    const DatabaseBudget* budget = database_budget();
    return budget != nullptr && !ignores_quotas_ &&
           budget->unevictable_bytes() >
               budget->limit_bytes() +
                   budget->limit_bytes() / 100 * std::max(quota_reserve_percent_, reserve_percent);
  }
  void allow_quota_reserve(unsigned percent = 100) {
    quota_reserve_percent_ = std::max(quota_reserve_percent_, percent);
  }
  // For writes that were promised earlier, and must not fail now.
  void ignore_quotas() { ignores_quotas_ = true; }
  // Stores the size of a large collection in its header, and returns the size of the key. Clients
  // see no change. The key must lie after DatabaseBudget::counted_position.
  [[nodiscard]] DataSize measure_uncounted_key(std::string_view key);

  // ---- Keys of the selected database
  // Returns the value of `key`, or null if the key is absent or has expired. The result is valid
  // until the next call of get(), put() or erase().
  [[nodiscard]] const StoredValue* get(std::string_view key);
  // Returns the value of `key`, as get() does. If the value is a large string stored in pages,
  // returns its first `needed_bytes` bytes as a plain string.
  [[nodiscard]] const StoredValue* get_string(std::string_view key,
                                              std::uint64_t needed_bytes = Budget::kUnlimited);
  // Sets the value and the expiry time of `key`. If that time has passed, removes the key. `data`
  // must not point into a result of get(). The pages of the old value are deleted in the
  // background, unless `data` still refers to them.
  void put(std::string_view key, std::string_view data, std::optional<std::uint64_t> expires_at_ms,
           ValueType type = ValueType::kString);
  // Changes the expiry time of a key that exists, as put() does.
  void set_expiry(std::string_view key, std::optional<std::uint64_t> expires_at_ms) {
    load_key(key);
    put(key, std::string(loaded_value_.data), expires_at_ms, loaded_value_.type);
  }
  // Removes `key` and returns whether it existed. The rows of an expired key are removed, too.
  bool erase(std::string_view key) { return erase(key, PageHandling::kDrop); }
  // Renames a key, keeping its value and expiry time. Returns false if `source_key` is absent.
  bool rename(std::string_view source_key, std::string_view destination_key);
  // Removes the key if it has expired, and returns whether it was removed.
  bool remove_if_expired(std::string_view key);
  // Removes some expired fields of a hash. Returns false if the hash has none. During an import,
  // only checks for expired fields.
  bool remove_expired_fields(std::string_view key);
  // Returns whether a watched key is unchanged since WATCH created `token`.
  [[nodiscard]] bool is_watched_key_unchanged(std::string_view key, const struct WatchToken& token);
  // Returns the earliest expiry time that this log entry has set, or kNeverExpires.
  [[nodiscard]] std::uint64_t earliest_new_expiry_ms() const { return earliest_new_expiry_ms_; }
  // Returns how many expiry times this log entry has set (calls of schedule_expiry_scan()).
  [[nodiscard]] std::uint64_t new_expiry_count() const { return new_expiry_count_; }
  // Returns the size of the values and pages that the log entry has written.
  [[nodiscard]] std::uint64_t written_bytes() const {
    return written_value_bytes_ + budgeted_rows_.changed_value_bytes();
  }
  // Returns how much memory this log entry may use. `max_reply_bytes` is the size limit for the
  // entry's replies, and `max_memory_bytes` is the configured memory limit for one write.
  [[nodiscard]] std::uint64_t memory_limit_bytes(std::uint64_t max_reply_bytes,
                                                 std::uint64_t max_memory_bytes) const {
    if (budgeted_rows_.budget().must_finish_quickly) return max_reply_bytes;
    return std::max(max_reply_bytes, max_memory_bytes);
  }
  // How many keys the entry's read commands have found and missed, for INFO.
  struct LookupCounts {
    std::uint64_t hits = 0;
    std::uint64_t misses = 0;
  };
  [[nodiscard]] LookupCounts& lookup_counts() { return lookup_counts_; }
  void add_written_bytes(std::uint64_t bytes) { written_value_bytes_ += bytes; }
  void raise_written_bytes_to(std::uint64_t total_bytes) {
    add_written_bytes(total_bytes - std::min(total_bytes, written_bytes()));
  }
  // Returns a hash of everything that the log entry has written.
  [[nodiscard]] std::uint64_t changes_hash() const { return unbudgeted_rows_.changes_hash(); }

  // ---- For collections
  // Returns a collection id that was never used before. It contains the current log index.
  [[nodiscard]] collections::CollectionId new_collection_id(std::string_view key);
  // Sets where to report keys that gain elements, so that blocked clients can be woken.
  void attach_observer(ReadyKeyReports& reports) {
    if (reports.should_report_batch()) ready_key_reports_ = &reports;
  }
  // Keeps the next put() of a stream from waking blocked clients. Call it if the write does not
  // affect those clients.
  void skip_next_stream_wakeup() { skips_next_stream_wakeup_ = true; }
  // Returns the next pseudo-random number. Every replica gets the same sequence.
  [[nodiscard]] std::uint64_t next_random();

  // ---- For moves and transactions over several shards (kv/shards/)
  // Returns the writable rows. Unlike with rows(), access is exempt from the log entry's work and
  // memory limits.
  [[nodiscard]] Batch& unbudgeted_rows() { return unbudgeted_rows_; }
  void attach_observer(KeyAccessObserver& observer) { key_access_observer_ = &observer; }
  // Sets the high bits of each new collection id to `prefix`, which is this shard's group id. New
  // ids then can't collide with the ids of collections that were moved here from another shard.
  void set_collection_id_prefix(std::uint64_t prefix) { collection_id_prefix_ = prefix; }
  // Seeds next_random() with a log index, so that all replicas draw the same numbers.
  void seed_random_from(Index entry_index) { random_seed_ = entry_index.value; }
  // Makes next_random() depend only on `seed`, and not on the entry's index or time.
  void use_random_seed(std::uint64_t seed) { fixed_random_seed_ = seed; }
  // Makes sure that the scan for expired keys finds keys that expire at `expires_at_ms` or later,
  // even if the scan has already passed that time (kv/expiry.hpp).
  void schedule_expiry_scan(std::uint64_t expires_at_ms) {
    earliest_new_expiry_ms_ = std::min(earliest_new_expiry_ms_, expires_at_ms);
    ++new_expiry_count_;
  }
  // Leaves the removal of an expired key to a later scan. The key's expiry time does not change.
  void postpone_expired_key_removal(std::string_view key) {
    load_key(key);
    if (loaded_row_exists_ && has_expiry(loaded_value_))
      schedule_expiry_scan(expiry_index_time_ms(loaded_value_));
  }
  void report_all_keys_changed() {
    if (ready_key_reports_ != nullptr) ready_key_reports_->mark_all_changed();
    if (changed_keys_ != nullptr) changed_keys_->mark_all_changed();
  }
  // Gives the selected database a new storage number. Row keys contain that number, so the
  // database's existing rows become unreachable. The caller must have subtracted the database's
  // keys from the total counts.
  void assign_new_storage_number() {
    applied_state_.creation_index_before_flush = applied_state_.last_key_creation_index;
    applied_state_.databases[selected_database_] = {applied_state_.next_storage_number++, 0, 0};
    if (DatabaseBudget* budget = database_budget()) budget->restart_count(true);
    select(selected_database_);
  }
  // Adds `delta` to the total key count and to the selected database's key count. Database 0
  // stores no count: its count is the total minus all other databases.
  void adjust_key_count(std::int64_t delta) {
    applied_state_.key_count += static_cast<std::uint64_t>(delta);
    if (selected_database_ == 0) return;
    applied_state_.databases[selected_database_].key_count += static_cast<std::uint64_t>(delta);
  }
  void adjust_expiring_key_count(std::int64_t delta) {
    applied_state_.expiring_key_count += static_cast<std::uint64_t>(delta);
    if (selected_database_ == 0) return;
    applied_state_.databases[selected_database_].expiring_key_count +=
        static_cast<std::uint64_t>(delta);
  }

  // ---- For scripts
  [[nodiscard]] ScriptCompileTracker& script_compile_tracker() { return script_compile_tracker_; }
  void attach_observer(ScriptCallRecorder& recorder) { script_call_recorder_ = &recorder; }
  void detach_script_call_recorder() { script_call_recorder_ = nullptr; }
  // Returns the recorder of a script's commands, or null if no client waits for this log entry.
  [[nodiscard]] ScriptCallRecorder* script_call_recorder() const { return script_call_recorder_; }

  // ---- For clients that cache values (kv/applied_reports.hpp)
  void attach_observer(ChangedKeyReports& reports) {
    if (reports.should_report_batch()) changed_keys_ = &reports.batch_report();
  }

  // ---- For eviction and OBJECT IDLETIME
  void attach_observer(KeyAccessTimes& access_times) {
    if (access_times.is_recording()) key_access_times_ = &access_times;
  }
  // Returns the recorder of key access times, or null if they are not recorded.
  [[nodiscard]] KeyAccessTimes* key_access_times() const { return key_access_times_; }

  // ---- For subscribers (kv/key_events.hpp)
  // Sets where to report keyspace events and the messages that scripts publish.
  void attach_observer(KeyEventCollector& collector) { key_event_collector_ = &collector; }
  [[nodiscard]] bool are_key_events_on() const {
    return key_event_collector_ != nullptr && key_event_collector_->are_notifications_on();
  }
  // Chooses the event names for the command that is about to run; see
  // KeyEventCollector::begin_command().
  void set_event_names_for_command(std::span<const std::string_view> args) {
    if (are_key_events_on()) key_event_collector_->begin_command(args);
  }
  // Sets the event names of a command whose events depend on the data. Call it before put() or
  // erase().
  void set_write_event_names(std::string_view write_event,
                             std::string_view second_write_event = {}) {
    if (are_key_events_on())
      key_event_collector_->set_write_event_names(write_event, second_write_event);
  }
  // Reports an extra keyspace event. Call it after put() or erase(), which report their own events.
  void add_key_event(KeyEventClass event_class, std::string_view event_name, std::string_view key) {
    if (are_key_events_on())
      key_event_collector_->add_if_enabled(event_class, event_name, selected_database_, key);
  }
  // Publishes a message for a script. After applying this entry, each node delivers the message to
  // its own subscribers.
  void publish(bool is_sharded, std::string_view channel, std::string_view message);
  [[nodiscard]] bool has_published() const { return has_published_; }

  // ---- For the feed of changes (kv/feed/recorder.hpp)
  void attach_observer(FeedRecorder& feed) { feed_ = &feed; }
  // Returns null while the feed is off.
  [[nodiscard]] FeedRecorder* feed() const { return feed_; }
  void set_feed_limit(std::uint64_t max_bytes) {
    seshat::set_feed_limit(applied_state_, max_bytes);
  }
  // Adds a command for the selected database, if the feed is on. See kFeedByHandler.
  void add_to_feed(std::initializer_list<std::string_view> words,
                   FeedRecorder::Words more_words = {}) {
    if (feed_ != nullptr) feed_->add(selected_database_, words, more_words);
  }
  // The feed must be on.
  [[nodiscard]] KeyFeed feed_of(std::string_view key) const {
    return {*feed_, selected_database_, key};
  }

  // Records that a read has failed. The changes of this log entry must then be discarded.
  void mark_read_failed() { has_read_failed_ = true; }
  [[nodiscard]] bool failed() const { return has_read_failed_; }

 private:
  // The work charged for each byte of a key. It covers hashing the key several times.
  static constexpr std::uint64_t kWorkPerKeyByte = 10;

  // Reads the row of a key, expired or not, unless it is loaded already.
  void load_key(std::string_view key);
  [[nodiscard]] bool is_loaded_key_expired() const {
    return loaded_row_exists_ && has_expired(loaded_value_, expiry_cutoff_ms());
  }
  // Updates the expiry index and the count of expiring keys for a change to the loaded key.
  // `new_value` is null if the key is being removed.
  void update_expiry_index(const StoredValue* new_value);
  // Updates the size of the database likewise.
  void update_database_size(DatabaseBudget& budget, const StoredValue* new_value);
  // Reports the keyspace events for the expiry of the loaded key, or of all its hash fields.
  void add_expiry_events();
  // Records the keyspace notifications for a write to the loaded key.
  void add_write_events(std::optional<std::uint64_t> expires_at_ms);
  // Applies the running command's FeedRule to a change of the loaded key. Null: it is removed.
  void add_change_to_feed(const StoredValue* new_value);
  // Whether erase() also deletes the pages of the key's value. A rename keeps them.
  enum class PageHandling : std::uint8_t { kDrop, kKeep };
  bool erase(std::string_view key, PageHandling page_handling);
  // Schedules the loaded key's old pages for deletion. Keeps them if `new_value` still uses them.
  void mark_old_pages_as_garbage(const StoredValue& new_value);
  // Reports the loaded key's new value to blocked clients. If the key was removed, pass kString as
  // `type`, because no client blocks on a string.
  void report_to_blocked_clients(ValueType type, std::string_view data);
  // Writes the new value of the loaded key to a separate row (collections/string.hpp), and sets
  // `header`. Returns false if the value must stay in the row of its key.
  [[nodiscard]] bool try_write_separate_string(std::string_view data, std::string& header) {
    constexpr std::uint64_t kMaxNewIds = 1 << 15;  // half of the ids of a log entry
    auto old_header = loaded_row_exists_ ? separate_string_header(loaded_value_) : std::nullopt;
    if (!old_header && new_collection_count_ >= kMaxNewIds) return false;
    if (!old_header) old_header.emplace().id = new_collection_id(loaded_key_);
    header = collections::write_separate_string(unbudgeted_rows_, *old_header, data, value_buffer_);
    return true;
  }
  // Returns what a value adds to written_bytes().
  [[nodiscard]] static std::uint64_t counted_bytes(const StoredValue& value) {
    const auto header = separate_string_header(value);
    return header ? header->root.count : value.data.size();
  }
  // Subtracts the loaded key's old value from written_bytes() if this log entry wrote that value. A
  // key that is written several times then counts only once.
  void subtract_overwritten_bytes() {
    if (loaded_row_exists_ && loaded_value_.mod_index == entry_index_)
      written_value_bytes_ -= counted_bytes(loaded_value_);
  }
  // Returns the log index of the last recorded removal of any key in the loaded key's hash bucket,
  // or 0. EXEC uses this index to check watched keys that are absent.
  [[nodiscard]] Index last_removal_index();
  void record_key_removal(Index removal_index);
  // Records that the current log entry has created a key. EXEC needs this to check watched keys
  // that are absent.
  void record_key_creation() {
    if (applied_state_.removal_tracking_start_index != Index{})
      applied_state_.last_key_creation_index = entry_index_;
  }

  HashingBatch unbudgeted_rows_;
  BudgetedBatch budgeted_rows_;
  AppliedState& applied_state_;
  const Index entry_index_;
  KeyEventCollector* key_event_collector_ = nullptr;  // may be null
  FeedRecorder* feed_ = nullptr;
  std::uint64_t written_value_bytes_ = 0;
  LookupCounts lookup_counts_;
  bool has_read_failed_ = false;
  std::uint64_t earliest_new_expiry_ms_ = kNeverExpires;
  std::uint64_t new_expiry_count_ = 0;
  // The key that load_key() has read last, with its row and value
  bool is_key_loaded_ = false;
  std::string& loaded_key_;
  // The storage row key under which the value of `loaded_key_` is stored.
  std::string& loaded_row_key_;
  std::string& loaded_encoded_row_;
  // A reusable buffer for row keys of the expiry index.
  std::string& expiry_key_buffer_;
  std::string& value_buffer_;
  // Whether the key that was loaded last exists in storage, even if it has expired.
  bool loaded_row_exists_ = false;
  StoredValue loaded_value_;
  // Holds the result of get_string() for a string that is stored in pages.
  std::optional<StoredValue> assembled_paged_string_;
  std::uint64_t new_collection_count_ = 0;
  std::uint64_t random_call_count_ = 0;
  std::uint64_t random_seed_ = entry_index_.value;
  std::optional<std::uint64_t> fixed_random_seed_;
  bool has_published_ = false;
  // The high bits of new collection ids, which keep the ids unique across shards.
  std::uint64_t collection_id_prefix_ = 0;
  KeyAccessObserver* key_access_observer_ = nullptr;
  // The selected database's index for SELECT, and its storage number for row keys.
  std::uint32_t selected_database_ = 0;
  std::uint32_t database_storage_number_;
  ReadyKeyReports* ready_key_reports_ = nullptr;  // null until a client blocks on a key
  ChangedKeys* changed_keys_ = nullptr;
  KeyAccessTimes* key_access_times_ = nullptr;  // null until they are recorded
  ScriptCallRecorder* script_call_recorder_ = nullptr;
  std::optional<Outcome::Limit> exceeded_limit_;
  bool is_import_batch_ = false;
  bool skips_next_stream_wakeup_ = false;
  unsigned quota_reserve_percent_ = 0;  // by how much this entry may exceed a quota
  bool ignores_quotas_ = false;
  ScriptCompileTracker script_compile_tracker_;
};

// What WATCH remembers about a key. When EXEC is applied, the key is compared with this token.
struct WatchToken {
  Index mod_index;           // the log entry that last wrote the key; 0: the key was not stored
  bool key_existed = false;  // the key existed and had not expired
  // The applied log index at the time of WATCH. EXEC uses it to detect that an absent key was
  // created and deleted in between. 0 if the key existed, or if the shard was not yet tracking
  // deletions.
  Index applied_index_at_watch;
  std::uint32_t database = 0;
  // The database's storage number, which changes when the database is flushed or swapped.
  std::uint32_t storage_number = 0;

  friend bool operator==(const WatchToken&, const WatchToken&) = default;
};
// Reads what WATCH must remember about `key` into `token`, and returns kFound on success.
// `storage_number` identifies the database. The caller must set `token.database`.
[[nodiscard]] Lookup read_watch_token(const OrderedMap& map, std::string_view key,
                                      const ExpiryCheckTimes& expiry_check_times, WatchToken& token,
                                      std::uint32_t storage_number = 0);

// =================================================================================================
// Bodies
// =================================================================================================

inline Lookup read_watch_token(const OrderedMap& map, std::string_view key,
                               const ExpiryCheckTimes& expiry_check_times, WatchToken& token,
                               std::uint32_t storage_number) {
  std::string row_buffer;
  StoredValue value;
  token = {};
  token.storage_number = storage_number;
  // Read the AppliedState before the value. In the opposite order, a key created between the two
  // reads would seem older than the WATCH, and EXEC could miss the change.
  AppliedState state;
  Lookup lookup = read_applied_state(map, row_buffer, state);
  if (lookup != Lookup::kFound && lookup != Lookup::kAbsent) return lookup;
  lookup = read_value(map, key, row_buffer, value, storage_number);
  if (lookup != Lookup::kFound && lookup != Lookup::kAbsent) return lookup;
  if (lookup == Lookup::kFound) {
    token.mod_index = value.mod_index;
    lookup = check_expiry(value, expiry_check_times);
    if (lookup == Lookup::kExpiryPending) return lookup;
    token.key_existed = lookup == Lookup::kFound;
  }
  if (token.key_existed) return Lookup::kFound;
  if (state.removal_tracking_start_index != Index{})
    token.applied_index_at_watch = state.applied_index;
  return Lookup::kFound;
}

// ---- Keyspace -----------------------------------------------------------------------------------

inline void Keyspace::load_key(std::string_view key) {
  if (key_access_observer_ != nullptr) key_access_observer_->on_key_access(selected_database_, key);
  if (is_key_loaded_ && loaded_key_ == key) return;
  if (key_access_times_ != nullptr && key_access_times_->records(selected_database_))
    key_access_times_->record_hash(KeyAccessTimes::hash_of(key));
  loaded_key_.assign(key);
  build_value_row_key(database_storage_number_, slot_of(key), key, loaded_row_key_);
  const Lookup lookup =
      is_over_budget() ? Lookup::kNotInMemory
                       : values_detail::read_and_decode_row(unbudgeted_rows_, loaded_row_key_,
                                                            loaded_encoded_row_, loaded_value_);
  loaded_row_exists_ = lookup == Lookup::kFound;
  if (!loaded_row_exists_ && lookup != Lookup::kAbsent) has_read_failed_ = true;
  const bool was_written_by_entry = loaded_row_exists_ && loaded_value_.mod_index == entry_index_;
  (void)budgeted_rows_.try_charge_work(
      (was_written_by_entry ? kWorkPerLookup : work_to_read_stored_row(lookup)) +
      kWorkPerKeyByte * key.size());
  if (loaded_row_exists_) {
    // Charge only half the value's size, because a read makes fewer copies than put().
    (void)budgeted_rows_.try_charge_work(loaded_value_.data.size() / 2);
    // A copy would still see the key. An import may yet extend its life.
    if (feed_ != nullptr && is_loaded_key_expired() && !is_locked_by_import())
      add_to_feed({"DEL", key});
  }
  is_key_loaded_ = true;
}

inline const StoredValue* Keyspace::get(std::string_view key) {
  load_key(key);
  return loaded_row_exists_ && !is_loaded_key_expired() ? &loaded_value_ : nullptr;
}

inline const StoredValue* Keyspace::get_string(std::string_view key, std::uint64_t needed_bytes) {
  const StoredValue* value = get(key);
  if (value == nullptr || value->type != ValueType::kPagedString) return value;
  collections::String paged_string(budgeted_rows_, value->data, true);
  assembled_paged_string_ = *value;
  assembled_paged_string_->type = ValueType::kString;
  assembled_paged_string_->data = value_buffer_ = paged_string.read_prefix(needed_bytes);
  has_read_failed_ = has_read_failed_ || paged_string.read_status() != Lookup::kFound;
  return &*assembled_paged_string_;
}

inline void Keyspace::update_expiry_index(const StoredValue* new_value) {
  if (loaded_row_exists_ && loaded_value_.expires_at_ms) adjust_expiring_key_count(-1);
  if (new_value != nullptr && new_value->expires_at_ms) adjust_expiring_key_count(1);
  const std::uint64_t old_expiry_ms = loaded_row_exists_ ? expiry_index_time_ms(loaded_value_) : 0;
  const std::uint64_t new_expiry_ms = new_value != nullptr ? expiry_index_time_ms(*new_value) : 0;
  if (old_expiry_ms == new_expiry_ms) return;
  if (old_expiry_ms != 0) {
    build_expiry_row_key(old_expiry_ms, loaded_row_key_, expiry_key_buffer_);
    unbudgeted_rows_.erase(expiry_key_buffer_);
  }
  if (new_expiry_ms == 0) return;
  build_expiry_row_key(new_expiry_ms, loaded_row_key_, expiry_key_buffer_);
  unbudgeted_rows_.put(expiry_key_buffer_, {});
  budgeted_rows_.charge_row_overhead(expiry_key_buffer_);
  (void)budgeted_rows_.try_charge_work(kWorkPerChangedRow);
  schedule_expiry_scan(new_expiry_ms);
}

inline void Keyspace::update_database_size(DatabaseBudget& budget, const StoredValue* new_value) {
  const DataSize old_size =
      loaded_row_exists_ ? size_of_key(loaded_key_, loaded_value_) : DataSize{};
  const DataSize new_size =
      new_value != nullptr ? size_of_key(loaded_key_, *new_value) : DataSize{};
  if (new_size.bytes < old_size.bytes) allow_quota_reserve();
  if (!budget.is_counted() &&
      parse_value_row_key(loaded_row_key_)->slot_and_hash >= budget.counted_position)
    return;
  budget.size.subtract(old_size);
  budget.size.add(new_size);
}

inline DataSize Keyspace::measure_uncounted_key(std::string_view key) {
  load_key(key);
  if (!loaded_row_exists_) return {};
  StoredValue value = loaded_value_;
  std::string header;
  if (!measure_if_needed(budgeted_rows_, value, header)) mark_read_failed();
  codec::encode(value, value_buffer_);
  unbudgeted_rows_.put(loaded_row_key_, value_buffer_);
  is_key_loaded_ = false;
  return size_of_key(key, value);
}

inline void Keyspace::add_expiry_events() {
  if (loaded_value_.expires_at_ms.value_or(kNeverExpires) <= expiry_cutoff_ms())
    return key_event_collector_->on_key_expired(selected_database_, loaded_key_);
  add_key_event(kHashEvents, "hexpired", loaded_key_);
  add_key_event(kGenericEvents, "del", loaded_key_);
}

inline void Keyspace::put(std::string_view key, std::string_view data,
                          std::optional<std::uint64_t> expires_at_ms, ValueType type) {
  if (expires_at_ms && *expires_at_ms <= expiry_cutoff_ms()) {
    (void)erase(key);
    record_key_creation();
    record_key_removal(entry_index_);  // WATCH must notice that the key briefly existed
    return;
  }
  load_key(key);
  if (!loaded_row_exists_ || is_loaded_key_expired()) record_key_creation();
  if (are_key_events_on()) add_write_events(expires_at_ms);
  if (changed_keys_ != nullptr) changed_keys_->add(key, entry_index_);
  if (ready_key_reports_ != nullptr) report_to_blocked_clients(type, data);
  StoredValue new_value;
  new_value.type = type;
  new_value.data = data;
  new_value.written_at_ms = applied_state_.time_ms;
  new_value.expires_at_ms = expires_at_ms;
  new_value.mod_index = entry_index_;
  if (feed_ != nullptr) add_change_to_feed(&new_value);
  std::string header;
  if (type == ValueType::kString && data.size() >= collections::kMinSeparateStringBytes &&
      try_write_separate_string(data, header)) {
    new_value.type = ValueType::kPagedString;
    new_value.data = header;
  }
  if (DatabaseBudget* budget = database_budget()) {
    if (!measure_if_needed(budgeted_rows_, new_value, header)) mark_read_failed();
    update_database_size(*budget, &new_value);
  }
  mark_old_pages_as_garbage(new_value);
  codec::encode(new_value, value_buffer_);
  if (!loaded_row_exists_) adjust_key_count(1);
  if (has_expiry(new_value) || (loaded_row_exists_ && has_expiry(loaded_value_)))
    update_expiry_index(&new_value);
  unbudgeted_rows_.put(loaded_row_key_, value_buffer_);
  budgeted_rows_.charge_row_overhead(key);
  (void)budgeted_rows_.try_charge_work(kWorkPerChangedRow);
  (void)budgeted_rows_.try_charge_work(2 * data.size());
  written_value_bytes_ += counted_bytes(new_value);
  subtract_overwritten_bytes();
  is_key_loaded_ = false;
}

// Records the keyspace events for a write to the loaded key. Call it before the value changes.
inline void Keyspace::add_write_events(std::optional<std::uint64_t> expires_at_ms) {
  using ExpiryChange = KeyEventCollector::ExpiryChange;
  const bool existed = loaded_row_exists_ && !is_loaded_key_expired();
  if (loaded_row_exists_ && !existed) add_expiry_events();
  const bool has_same_expiry = existed && loaded_value_.expires_at_ms == expires_at_ms;
  const ExpiryChange expiry_change =
      has_same_expiry ? ExpiryChange::kSameTime : ExpiryChange::kNewTime;
  key_event_collector_->on_key_written(selected_database_, loaded_key_, !existed,
                                       expires_at_ms ? expiry_change : ExpiryChange::kNoExpiry);
}

inline void Keyspace::add_change_to_feed(const StoredValue* new_value) {
  feed_->has_change = true;
  if (feed_->rule != kFeedResult && feed_->rule != kFeedExpiry) return;
  if (new_value == nullptr) return add_to_feed({"DEL", loaded_key_});
  if (feed_->rule == kFeedExpiry) return feed_of(loaded_key_).add_expiry(new_value->expires_at_ms);
  if (!feed_of(loaded_key_).add_value(unbudgeted_rows_, *new_value)) mark_read_failed();
}

inline void Keyspace::publish(bool is_sharded, std::string_view channel, std::string_view message) {
  add_written_bytes(channel.size() + message.size());
  has_published_ = true;
  budgeted_rows_.charge_row_overhead({});
  (void)budgeted_rows_.try_charge_work(kWorkPerChangedRow);
  if (key_event_collector_ != nullptr)
    key_event_collector_->on_message_published(is_sharded, channel, message);
}

inline bool Keyspace::erase(std::string_view key, PageHandling page_handling) {
  load_key(key);
  if (!loaded_row_exists_) return false;
  if (changed_keys_ != nullptr) changed_keys_->add(key, entry_index_);
  if (ready_key_reports_ != nullptr) report_to_blocked_clients(ValueType::kString, {});
  if (page_handling == PageHandling::kDrop) mark_old_pages_as_garbage({});
  const bool existed = !is_loaded_key_expired();
  if (feed_ != nullptr && existed) add_change_to_feed(nullptr);
  if (are_key_events_on()) {
    existed ? key_event_collector_->on_key_removed(selected_database_, key) : add_expiry_events();
  }
  update_expiry_index(nullptr);
  if (DatabaseBudget* budget = database_budget()) update_database_size(*budget, nullptr);
  unbudgeted_rows_.erase(loaded_row_key_);
  budgeted_rows_.charge_row_overhead(key);
  (void)budgeted_rows_.try_charge_work(kWorkPerChangedRow);
  subtract_overwritten_bytes();
  adjust_key_count(-1);
  // Record the removal for WATCH. Clients already see an expired key as absent, so removing it must
  // not count as a new change. Such a removal gets the log index of the key's last write.
  record_key_removal(existed ? entry_index_ : loaded_value_.mod_index);
  is_key_loaded_ = false;
  return existed;
}

inline bool Keyspace::remove_if_expired(std::string_view key) {
  load_key(key);
  if (!is_loaded_key_expired()) return false;
  (void)erase(key);
  return true;
}

// ---- Collections

inline bool Keyspace::remove_expired_fields(std::string_view key) {
  const StoredValue* value = get(key);
  if (value == nullptr || !has_field_expiry_times(*value) ||
      field_expiry_times(*value).first_expiry_ms > expiry_cutoff_ms())
    return false;
  if (is_locked_by_import()) return true;
  collections::Hash hash(budgeted_rows_, value->data, expiry_cutoff_ms(),
                         [&] { return new_collection_id(key); });
  const std::vector<std::string> fields = hash.remove_some_expired_fields();
  const std::string encoded_hash = hash.encoded();
  has_read_failed_ = has_read_failed_ || hash.failed();
  if (has_read_failed_) return false;
  if (feed_ != nullptr) feed_of(key).add_in_parts("HDEL", fields);
  FeedRecorder* const feed = std::exchange(feed_, nullptr);
  put(key, encoded_hash, value->expires_at_ms, ValueType::kHash);
  feed_ = feed;
  add_key_event(kHashEvents, "hexpired", key);
  return true;
}

inline void Keyspace::mark_old_pages_as_garbage(const StoredValue& new_value) {
  if (!loaded_row_exists_ || loaded_value_.type == ValueType::kString) return;
  const auto drop_pages_if_replaced = [this](std::string_view old_data, std::string_view new_data) {
    const auto old_header = collections::decode_tree_header(old_data);
    if (!old_header) return;
    const auto new_header = collections::decode_tree_header(new_data);
    if (new_header && new_header->id == old_header->id) return;
    if (separate_string_header(loaded_value_))
      return unbudgeted_rows_.erase(page_key(collections::kPageRowPrefix, old_header->id, 0));
    collections::mark_pages_as_garbage(unbudgeted_rows_, old_header->id);
  };
  drop_pages_if_replaced(loaded_value_.data,
                         new_value.type == ValueType::kString ? "" : new_value.data);
  if (has_field_expiry_times(loaded_value_))
    drop_pages_if_replaced(field_expiry_times(loaded_value_).encoded_fields_by_expiry,
                           field_expiry_times(new_value).encoded_fields_by_expiry);
}

// Reports how many of the clients that are blocked on the loaded key should be woken. Removing a
// stream wakes all of them, because a blocked XREADGROUP must then fail.
inline void Keyspace::report_to_blocked_clients(ValueType type, std::string_view data) {
  const bool skips_stream_wakeup = std::exchange(skips_next_stream_wakeup_, false);
  if (type == ValueType::kStream) {
    if (!skips_stream_wakeup)
      ready_key_reports_->add_ready_key(selected_database_, loaded_key_, {1, true});
  } else if (loaded_row_exists_ && loaded_value_.type == ValueType::kStream) {
    ready_key_reports_->add_ready_key(selected_database_, loaded_key_,
                                      {KeyWakeup::kWakeAllWaiters});
  } else if (type == ValueType::kList || type == ValueType::kSortedSet) {
    ready_key_reports_->add_ready_key(selected_database_, loaded_key_,
                                      {collections::decode_element_count(data)});
  } else if (loaded_row_exists_ && !is_string(loaded_value_.type)) {
    ready_key_reports_->add_ready_key(selected_database_, loaded_key_, {0});
  }
}

// Builds the id from collection_id_prefix_, the log entry's index and a 16-bit counter. If the
// counter overflows, the log entry counts as too large and will be undone.
inline collections::CollectionId Keyspace::new_collection_id(std::string_view key) {
  constexpr int kCounterBits = 16;
  constexpr int kIdPrefixShift = 58;
  if (new_collection_count_ >> kCounterBits != 0) budgeted_rows_.mark_over_budget();
  if (key_access_observer_ != nullptr) key_access_observer_->on_key_access(selected_database_, key);
  return {slot_of(key), database_storage_number_,
          collection_id_prefix_ << kIdPrefixShift | entry_index_.value << kCounterBits |
              new_collection_count_++};
}

// Returns a pseudo-random number derived from the log entry's index and time, and a call counter.
inline std::uint64_t Keyspace::next_random() {
  std::uint64_t random_state =
      fixed_random_seed_.value_or(random_seed_ * kSplitmix64Step ^ applied_state_.time_ms);
  random_state += random_call_count_++ * kSplitmix64Step;
  return splitmix64(random_state);
}

// Renames a key by moving only its main row. The pages of a large collection are not moved, even if
// the new name hashes to another slot.
inline bool Keyspace::rename(std::string_view source_key, std::string_view destination_key) {
  const StoredValue* value = get(source_key);
  if (value == nullptr) return false;
  if (key_access_observer_ != nullptr) key_access_observer_->on_rename(*value);
  const std::string data(value->data);
  const std::optional<std::uint64_t> expires_at_ms = value->expires_at_ms;
  const ValueType type = value->type;
  (void)erase(source_key, PageHandling::kKeep);
  put(destination_key, data, expires_at_ms, type);
  return true;
}

// ---- Databases

inline void Keyspace::select(std::uint32_t database) {
  selected_database_ = database;
  const std::uint32_t storage_number = applied_state_.databases.storage_number(database);
  if (std::exchange(database_storage_number_, storage_number) != storage_number)
    is_key_loaded_ = false;
}

inline bool Keyspace::select_by_storage_number(std::uint32_t storage_number) {
  const std::optional<std::uint32_t> database =
      applied_state_.databases.find_by_storage_number(storage_number);
  if (database) select(*database);
  return database.has_value();
}

// Empties the selected database by giving it a new storage number. An empty database keeps its
// number.
inline void Keyspace::flush() {
  if (feed_ != nullptr) feed_->has_change = true;
  // Invalidate all client-side caches. Redis does so even if the database is empty.
  if (changed_keys_ != nullptr) changed_keys_->mark_all_changed();
  const DatabaseState database_state = database_state_of(applied_state_, selected_database_);
  if (database_state.key_count == 0) return;
  applied_state_.key_count -= database_state.key_count;
  applied_state_.expiring_key_count -= database_state.expiring_key_count;
  if (ready_key_reports_ != nullptr) ready_key_reports_->mark_all_changed();
  assign_new_storage_number();
}

inline void Keyspace::flush_all() {
  const std::uint32_t original_database = selected_database_;
  DatabaseStates(applied_state_.databases)
      .for_each([this](std::uint32_t database, const DatabaseState&) {
        select(database);
        flush();
      });
  select(original_database);
}

inline void Keyspace::swap_databases(std::uint32_t first_database, std::uint32_t second_database) {
  DatabaseState first_state = database_state_of(applied_state_, first_database);
  DatabaseState second_state = database_state_of(applied_state_, second_database);
  // Database 0 stores no key counts, because they are derived from the totals.
  if (first_database == 0) second_state.key_count = second_state.expiring_key_count = 0;
  if (second_database == 0) first_state.key_count = first_state.expiring_key_count = 0;
  report_all_keys_changed();
  if (feed_ != nullptr) feed_->has_change = true;
  record_key_creation();  // WATCH must treat the swapped keys as newly created
  applied_state_.creation_index_before_flush = applied_state_.last_key_creation_index;
  applied_state_.databases[first_database] = second_state;
  applied_state_.databases[second_database] = first_state;
  DatabaseBudget* first_budget = find_by_database(rules().budgets, first_database);
  DatabaseBudget* second_budget = find_by_database(rules().budgets, second_database);
  if (first_budget != nullptr && second_budget != nullptr) {
    std::swap(first_budget->size, second_budget->size);
    std::swap(first_budget->counted_position, second_budget->counted_position);
  }
  select(selected_database_);
}

// ---- Watched keys

inline Index Keyspace::last_removal_index() {
  const Lookup lookup = unbudgeted_rows_.get(
      last_removal_row_key(database_storage_number_, loaded_row_key_), value_buffer_);
  if (lookup == Lookup::kAbsent) return {};
  has_read_failed_ =
      has_read_failed_ || lookup != Lookup::kFound || value_buffer_.size() != sizeof(std::uint64_t);
  return has_read_failed_ ? Index{} : Index{read_big_endian(value_buffer_)};
}

// Records the removal of the currently loaded key, so that WATCH can detect it. `removal_index` is
// a log entry at which the key still existed.
inline void Keyspace::record_key_removal(Index removal_index) {
  if (applied_state_.removal_tracking_start_index == Index{}) return;
  if (removal_index != entry_index_ && last_removal_index() >= removal_index) return;
  value_buffer_.clear();
  append_big_endian(value_buffer_, removal_index.value, 8);
  unbudgeted_rows_.put(last_removal_row_key(database_storage_number_, loaded_row_key_),
                       value_buffer_);
}

// Returns whether a watched key is unchanged since WATCH created `token`. A key that was absent at
// WATCH may have been created and then flushed, which leaves no trace. To be safe, such a key
// counts as changed if any key at all was created between the WATCH and the flush.
inline bool Keyspace::is_watched_key_unchanged(std::string_view key, const WatchToken& token) {
  select(token.database);
  const bool was_flushed_or_swapped = database_storage_number_ != token.storage_number;
  if (was_flushed_or_swapped && (token.key_existed || applied_state_.creation_index_before_flush >
                                                          token.applied_index_at_watch))
    return false;
  const bool is_present = get(key) != nullptr;
  const Index mod_index = loaded_row_exists_ ? loaded_value_.mod_index : Index{};
  if (is_present != token.key_existed) return false;
  // An expired hash field counts as a change, because it may have expired after WATCH. The field is
  // removed here, so that the client's retry can succeed.
  if (is_present) return mod_index == token.mod_index && !remove_expired_fields(key);
  const bool are_removals_tracked =
      token.applied_index_at_watch != Index{} &&
      applied_state_.removal_tracking_start_index <= token.applied_index_at_watch;
  return are_removals_tracked && mod_index <= token.applied_index_at_watch &&
         last_removal_index() <= token.applied_index_at_watch;
}

}  // namespace seshat

#endif  // SESHAT_KV_KEYSPACE_HPP
