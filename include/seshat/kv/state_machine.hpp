// SPDX-License-Identifier: Apache-2.0
// seshat/kv/state_machine.hpp - applies committed entries: the deterministic part of a replica.
//
//   entries, in order ──> StateMachine::apply(batch, entries) ──> one Outcome for each entry
//                         (kv/apply.hpp)
//                              │
//                         OrderedMap, Batch (kv/keyspace.hpp): RocksDB or a simulated disk
//
// Every replica applies the same entries to the same state. The result never depends on a node's
// own clock, settings or random numbers. No entry is applied twice or skipped after a crash,
// because the applied index is written atomically with the data.
//
// The rows of a data group (column family data_kv) are described in format/row_keys.hpp.
//
// Threads: apply() runs on the thread that owns the batch. The accessors return results that are
//          published for other threads.
#ifndef SESHAT_KV_STATE_MACHINE_HPP
#define SESHAT_KV_STATE_MACHINE_HPP

#include <algorithm>
#include <array>
#include <atomic>
#include <bit>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "seshat/base/ordered_map.hpp"
#include "seshat/base/result.hpp"
#include "seshat/cluster/replica_io.hpp"
#include "seshat/format/codec.hpp"
#include "seshat/format/old_entries.hpp"
#include "seshat/format/records.hpp"
#include "seshat/kv/applied_reports.hpp"
#include "seshat/kv/apply.hpp"
#include "seshat/kv/budgets/quota.hpp"
#include "seshat/kv/carried_reads.hpp"
#include "seshat/kv/entry_batch.hpp"
#include "seshat/kv/key_access_times.hpp"
#include "seshat/kv/key_events.hpp"
#include "seshat/kv/keyspace.hpp"
#include "seshat/kv/outbox.hpp"
#include "seshat/kv/shards/commit_steps.hpp"
#include "seshat/kv/shards/move_steps.hpp"
#include "seshat/kv/state_digests.hpp"
#include "seshat/kv/transaction.hpp"
#include "seshat/kv/users.hpp"
#include "seshat/raft.hpp"
#include "seshat/resp.hpp"

namespace seshat {

// The state machine of a data group, which holds keys and values.
class KeyValueStateMachine final : public StateMachine {
 public:
  KeyValueStateMachine() = default;
  // The shards of a node share one record of access times.
  explicit KeyValueStateMachine(std::shared_ptr<KeyAccessTimes> key_access_times)
      : key_access_times_(std::move(key_access_times)) {}

  using StateMachine::apply;
  [[nodiscard]] Result<std::vector<Outcome>> apply(Batch& batch,
                                                   const std::vector<raft::Entry>& entries,
                                                   const ApplyOptions& options) override;
  [[nodiscard]] Result<AppliedState> load_state(const OrderedMap& map) override;
  // Makes the results of the applied batch visible to other threads, and reports its key events.
  void on_batch_visible() override {
    publish_applied_state();
    move_change_recorder_.publish_batch_changes();
    access_state_writer_.publish();
    digest_tracker_.publish_batch();
    ready_key_reports_.publish_batch_report(state_.applied_index);
    changed_key_reports_.publish_batch_report(state_.applied_index);
    user_change_queue_.publish();
    if (!key_event_collector_.empty() && key_event_handler_)
      key_event_handler_(key_event_collector_.take_all());
  }
  // Returns the row keys to prefetch before `entries` are applied.
  [[nodiscard]] std::vector<RowToPrefetch> rows_to_prefetch(
      const std::vector<raft::Entry>& entries) const override;
  // Returns digests of the applied writes, to compare replicas. Thread-safe.
  [[nodiscard]] const StateDigestTracker& digest_tracker() const { return digest_tracker_; }
  // Returns the shard's key locks and key ownership.
  [[nodiscard]] const PublishedAccessState& access_state() const {
    return access_state_writer_.published_state();
  }
  // Returns the recorder of rows that change while their keys move to another shard.
  [[nodiscard]] MoveChangeRecorder& move_change_recorder() { return move_change_recorder_; }
  // Returns the reports of keys that have gained elements. The reports wake blocked clients.
  [[nodiscard]] ReadyKeyReports& ready_key_reports() { return ready_key_reports_; }
  // Returns the reports of changed keys, used to invalidate client-side caches.
  [[nodiscard]] ChangedKeyReports& changed_key_reports() { return changed_key_reports_; }
  [[nodiscard]] UserChangeQueue& user_change_queue() { return user_change_queue_; }
  // Both are thread-safe.
  [[nodiscard]] KeyAccessTimes& key_access_times() { return *key_access_times_; }
  [[nodiscard]] const PublishedRules& rules() const { return published_rules_; }
  // Sets the callback for keyspace notifications. The callback runs on the thread that applies
  // entries, once the changes are visible. It must be set before the first entry is applied.
  void set_key_event_handler(std::function<void(std::vector<KeyEvent>)> on_events) {
    key_event_handler_ = std::move(on_events);
  }
  // Sets the enabled classes of keyspace notifications. Thread-safe.
  void set_enabled_event_classes(KeyEventClasses classes) {
    key_event_collector_.set_enabled_event_classes(classes);
  }
  [[nodiscard]] KeyEventClasses enabled_event_classes() const {
    return key_event_collector_.enabled_event_classes();
  }
  // The next two getters return the state machine's clock, and whether any key may expire. Both are
  // thread-safe. Their values change only after a batch's rows are visible. Otherwise a reader
  // could compare a key's old expiry time with the new clock, and treat a live key as expired.
  [[nodiscard]] std::uint64_t applied_time_ms() const { return applied_time_ms_; }
  [[nodiscard]] bool may_have_expiring_keys() const { return may_have_expiring_keys_; }
  // Returns the highest cluster version of all visible entries. Thread-safe.
  [[nodiscard]] ClusterVersion applied_version() const { return applied_cluster_version_; }
  // Returns the last entry that has been executed. It rises before the rows are visible.
  [[nodiscard]] const std::atomic<std::uint64_t>& executed_index() const { return executed_index_; }
  // Returns whether this node has deleted the shard's keys because the replica moved to another
  // node. May be called only before any entry is applied.
  [[nodiscard]] bool is_replica_dropped() const { return state_.is_replica_dropped; }
  // Returns the storage number of each database, as of the last visible batch. Thread-safe.
  [[nodiscard]] const DatabaseStorageNumbers& database_storage_numbers() const {
    return database_storage_numbers_;
  }
  // Returns the earliest expiry time that any key was given since the last call.
  [[nodiscard]] std::uint64_t take_earliest_new_expiry_ms() {
    return earliest_new_expiry_ms_.exchange(Keyspace::kNeverExpires);
  }
  // Returns how many expiry times were set since the last call.
  [[nodiscard]] std::uint64_t take_new_expiry_count() { return new_expiry_count_.exchange(0); }
  // Returns and resets the largest number of bytes that one entry wrote. Thread-safe.
  [[nodiscard]] std::uint64_t take_peak_entry_written_bytes() {
    return peak_entry_written_bytes_.exchange(0);
  }
  // Returns the CPU cost of all log entries since startup, measured in Lua instructions. Includes
  // entries that were rolled back. Thread-safe.
  [[nodiscard]] std::uint64_t total_work_in_lua_steps() const {
    return total_work_units_ / kWorkPerLuaInstruction;
  }

 private:
  // The log entry that is being applied.
  struct EntryContext {
    const Operation& operation;
    Keyspace& keyspace;
    const ApplyOptions& options;
    bool is_reply_awaited;          // a client waits for the entry's reply
    bool is_first_in_batch = true;  // the entry is the first of its batch
  };
  // Applies one entry, and adds its memory and work to `cost`.
  [[nodiscard]] Result<Outcome> apply_entry(Batch& batch, const raft::Entry& entry,
                                            const ApplyOptions& options, BatchCost& cost);
  [[nodiscard]] Result<Outcome> apply_decoded_entry(Batch& batch, const raft::Entry& entry,
                                                    const ApplyOptions& options, BatchCost& cost);
  // Adds a log entry's memory use and work to `cost`, and decides whether more log entries fit into
  // the current batch. Also sets `outcome.was_slow`.
  static void add_entry_cost(Keyspace& keyspace, Outcome& outcome, const ApplyOptions& options,
                             BatchCost& cost);
  [[nodiscard]] Result<Outcome> apply_operation(const EntryContext& context);
  [[nodiscard]] Result<Outcome> apply_with_carried_reads(const EntryContext& context);
  void attach_observers(Keyspace& keyspace);
  void undo_side_effects(Index index);
  void append_to_event_streams(Keyspace& keyspace);
  void append_to_feed(Keyspace& keyspace, Term term);
  // Turns the exceeded limit of the last entry into kRetry, if another attempt may succeed.
  void allow_retry(Outcome& outcome, const raft::Entry& entry, const ApplyOptions& options,
                   Batch& batch);
  // Applies a SET without options.
  [[nodiscard]] Outcome apply_set(const Operation& operation, Keyspace& keyspace);
  [[nodiscard]] Outcome apply_delete(const Operation& operation, Keyspace& keyspace);
  // Executes one command and appends its reply to `reply`.
  [[nodiscard]] Result<void> execute_command(const EntryContext& context,
                                             std::span<const std::string_view> args,
                                             std::string& reply, const Budget* budget = nullptr);
  [[nodiscard]] Result<Outcome> run_single_command(const EntryContext& context);
  [[nodiscard]] Result<Outcome> run_transaction(const EntryContext& context);
  [[nodiscard]] Result<Outcome> run_transaction_commands(const EntryContext& context,
                                                         const DecodedTransaction& transaction);
  // Runs the Redis commands that committed SQL transactions have queued (kv/outbox.hpp).
  [[nodiscard]] Result<Outcome> run_outbox_commands(const EntryContext& context);
  // Applies one two-phase commit step of a multi-shard transaction.
  [[nodiscard]] Result<Outcome> apply_commit_step(const EntryContext& context);
  [[nodiscard]] Result<Outcome> remove_expired_keys(const Operation& operation, Keyspace& keyspace);
  [[nodiscard]] Result<Outcome> apply_acl_user_change(const Operation& operation,
                                                      Keyspace& keyspace);
  // Rolls back the changes to key locks and key ownership, and the rows recorded for a key move.
  void roll_back_lock_and_move_state() {
    access_state_writer_.undo_batch();
    move_change_recorder_.roll_back();
  }
  // Makes the databases' storage numbers, the current time and the expiry state visible to other
  // threads.
  void publish_applied_state();
  void free_large_buffers();

  // free_large_buffers() frees the argument vector if its capacity exceeds this.
  static constexpr std::size_t kMaxRetainedArgumentCapacity = 1024;
  // An entry with more work is the last of its batch.
  static constexpr std::uint64_t kBatchEndingWorkThreshold = 2ULL << 20;
  static constexpr std::uint64_t kMaxBatchWorkUnits = 32ULL << 20;
  // The work limit for a batch of log entries that is applied on the event loop.
  static constexpr std::uint64_t kEventLoopBatchWorkLimit = 16ULL << 20;
  // The work charged for each RESP value in a transaction's replies. The charge covers parsing the
  // replies after the entry is applied.
  static constexpr std::uint64_t kWorkUnitsPerReplyValue = 200;
  // Returns how many values a transaction's replies may contain, given their size limit.
  static constexpr std::uint64_t max_reply_value_count(std::uint64_t max_reply_bytes) {
    return std::max<std::uint64_t>(1 << 20, max_reply_bytes / 128);
  }
  // Longest error reply, except from scripts.
  static constexpr std::size_t kMaxShortErrorBytes = 256;
  AppliedState state_;
  std::uint64_t counted_reply_bytes_ = 0;  // of the last transaction; the same on all replicas
  // Buffers that are kept between entries to reuse their memory
  Operation decoded_operation_;
  std::string discarded_reply_buffer_;
  Keyspace::ScratchBuffers scratch_buffers_;
  KeyEventCollector key_event_collector_;
  FeedRecorder feed_recorder_;
  std::function<void(std::vector<KeyEvent>)> key_event_handler_;
  // The cost of all entries applied since startup, in the unit of Budget::max_work_units.
  std::atomic<std::uint64_t> total_work_units_{0};
  std::atomic<std::uint64_t> executed_index_{0};
  // A copy of `state_.time_ms` for other threads.
  std::atomic<std::uint64_t> applied_time_ms_{0};
  std::atomic<bool> may_have_expiring_keys_{false};
  std::atomic<ClusterVersion> applied_cluster_version_{};
  DatabaseStorageNumbers database_storage_numbers_;
  // Digests of the applied writes, used to compare replicas.
  StateDigestTracker digest_tracker_;
  // Reports the keys that have gained elements, so that blocked clients (BLPOP) can be woken.
  ReadyKeyReports ready_key_reports_;
  // Reports the changed keys, to invalidate client-side caches.
  ChangedKeyReports changed_key_reports_;
  std::shared_ptr<KeyAccessTimes> key_access_times_ = std::make_shared<KeyAccessTimes>();
  PublishedRules published_rules_;
  UserChangeQueue user_change_queue_;
  // Maintains the shard's key locks and key ownership.
  AccessStateWriter access_state_writer_;
  // Records the rows that change while their keys move to another shard.
  MoveChangeRecorder move_change_recorder_;
  std::uint64_t earliest_expiry_in_batch_ms_ = Keyspace::kNeverExpires;
  std::atomic<std::uint64_t> earliest_new_expiry_ms_{Keyspace::kNeverExpires};
  // How many expiry times were set since the last take_new_expiry_count().
  std::atomic<std::uint64_t> new_expiry_count_{0};
  // The most bytes that one log entry has written since the last take_peak_entry_written_bytes().
  std::atomic<std::uint64_t> peak_entry_written_bytes_{0};
};

// =================================================================================================
// Bodies
// =================================================================================================

// ---- KeyValueStateMachine -----------------------------------------------------------------------

inline Result<AppliedState> KeyValueStateMachine::load_state(const OrderedMap& map) {
  Result<AppliedState> state = detail::read_applied_state(map, kAppliedStateRowKey);
  if (!state) return state;
  if (Result<void> loaded = load_stored_users(map, user_change_queue_); !loaded)
    return loaded.error();
  if (Result<void> loaded = access_state_writer_.load_from_rows(map); !loaded)
    return loaded.error();
  move_change_recorder_.set_recorded_move(0);
  user_change_queue_.publish();
  state_ = *state;
  digest_tracker_.reset_to_state(state_);
  earliest_expiry_in_batch_ms_ = Keyspace::kNeverExpires;
  ready_key_reports_.begin_batch();
  ready_key_reports_.mark_all_changed();
  changed_key_reports_.begin_batch();
  changed_key_reports_.batch_report().mark_all_changed();
  return state;
}

inline void KeyValueStateMachine::publish_applied_state() {
  database_storage_numbers_.publish(state_.databases);
  published_rules_.publish(state_.rules);
  applied_time_ms_ = state_.time_ms;
  applied_cluster_version_.store(state_.cluster_version, std::memory_order_release);
  may_have_expiring_keys_ = state_.key_count != 0 && !state_.is_importing_all_databases();
  const std::uint64_t batch_earliest_expiry_ms =
      std::exchange(earliest_expiry_in_batch_ms_, Keyspace::kNeverExpires);
  std::uint64_t published_earliest_expiry_ms = earliest_new_expiry_ms_;
  while (batch_earliest_expiry_ms < published_earliest_expiry_ms &&
         !earliest_new_expiry_ms_.compare_exchange_weak(published_earliest_expiry_ms,
                                                        batch_earliest_expiry_ms)) {
  }
}

inline Result<std::vector<Outcome>> KeyValueStateMachine::apply(
    Batch& batch, const std::vector<raft::Entry>& entries, const ApplyOptions& options) {
  std::uint64_t work_units = 0;
  const auto apply_and_count_work = [&](const raft::Entry& entry, BatchCost& cost) {
    const std::uint64_t work_units_before = cost.work_units;
    Result<Outcome> outcome = apply_entry(batch, entry, options, cost);
    work_units += cost.work_units - work_units_before;
    return outcome;
  };
  ready_key_reports_.begin_batch();
  changed_key_reports_.begin_batch();
  user_change_queue_.begin_batch();
  access_state_writer_.begin_batch();
  auto outcomes = detail::apply_entry_batch(batch, entries, state_, digest_tracker_,
                                            kAppliedStateRowKey, options, apply_and_count_work);
  if (outcomes && outcomes->size() == 1 && outcomes->front().kind == Outcome::Kind::kLimitExceeded)
    allow_retry(outcomes->front(), entries.front(), options, batch);
  executed_index_ = state_.applied_index.value;
  if (!outcomes) roll_back_lock_and_move_state();
  total_work_units_ += work_units;
  free_large_buffers();
  return outcomes;
}

inline void KeyValueStateMachine::allow_retry(Outcome& outcome, const raft::Entry& entry,
                                              const ApplyOptions& options, Batch& batch) {
  const Operation& operation = decoded_operation_;
  const bool has_reads = !operation.carried_reads.empty();
  const bool needs_more_steps = operation.step_budget == StepBudget::kSmall &&
                                operation.max_steps > Operation::kDefaultMaxSteps &&
                                outcome.detail_as<Outcome::Limit>() == Outcome::kOutOfSteps;
  if (!has_reads && !needs_more_steps && !operation.must_not_publish) return;
  const bool is_awaited = options.awaited_entries.includes(entry.index) ||
                          options.awaited_entries.includes(operation.origin);
  outcome = {.kind = Outcome::Kind::kRetry,
             .reply = std::string(is_awaited ? detail::entry_payload(entry) : ""),
             .was_slow = !has_reads && needs_more_steps,
             .detail = entry.index,
             .origin = outcome.origin};
  access_state_writer_.refuse_later_entries(operation, entry.index, batch);
}

// Returns the rows to prefetch for `entries`: the main row of each key that their commands name,
// and the value of a large string unless the command usually ignores it.
inline std::vector<StateMachine::RowToPrefetch> KeyValueStateMachine::rows_to_prefetch(
    const std::vector<raft::Entry>& entries) const {
  constexpr std::size_t kMaxPrefetchRows = 4096;  // more rows could overflow the caches
  std::vector<RowToPrefetch> row_keys;
  const auto add_row_keys = [&](std::uint32_t database, Args keys, Args command = {}) {
    const auto has_prefix = [&](std::string_view prefix) {
      return command.empty() || equals_ignoring_case(command[0].substr(0, prefix.size()), prefix);
    };
    const bool ignores_value = std::ranges::any_of(
        std::array{"set", "pset", "mset", "del", "unlink", "expire", "pexpire", "rename"},
        has_prefix);
    if (database >= kMaxDatabases) return;
    for (const std::string_view key :
         keys.first(std::min(keys.size(), kMaxPrefetchRows - row_keys.size()))) {
      build_value_row_key(database_storage_numbers_.storage_number(database), slot_of(key), key,
                          row_keys.emplace_back().key);
      if (!ignores_value) row_keys.back().next_key = &separate_string_row_key;
    }
  };
  Operation operation;
  for (const raft::Entry& entry : entries) {
    if (row_keys.size() == kMaxPrefetchRows) break;
    if (entry.type != raft::EntryType::kNormal) continue;
    if (!codec::decode_operation_into(operation, detail::entry_payload(entry))) continue;
    const std::span<const std::string_view> args = operation.arguments;
    const OperationType type = operation.type;
    if (type == OperationType::kSet && !args.empty()) add_row_keys(0, args.first(1));
    if (type == OperationType::kDelete) add_row_keys(0, args);
    if (type == OperationType::kCommand) add_row_keys(operation.database, kv::keys_of(args), args);
    if (type != OperationType::kTransaction && type != OperationType::kScripts) continue;
    const DecodedTransaction transaction = decode_transaction(args).value_or(DecodedTransaction{});
    for (const auto& command : transaction.commands) {
      add_row_keys(command.database, kv::keys_of(command.args), command.args);
    }
  }
  return row_keys;
}

// Frees the reusable buffers if a large operation has made them grow.
inline void KeyValueStateMachine::free_large_buffers() {
  if (decoded_operation_.arguments.capacity() > kMaxRetainedArgumentCapacity)
    std::vector<std::string_view>().swap(decoded_operation_.arguments);
  if (discarded_reply_buffer_.capacity() > Keyspace::ScratchBuffers::kMaxRetainedCapacityBytes)
    std::string().swap(discarded_reply_buffer_);
  scratch_buffers_.free_large_buffers();
}

inline Result<Outcome> KeyValueStateMachine::apply_entry(Batch& batch, const raft::Entry& entry,
                                                         const ApplyOptions& options,
                                                         BatchCost& cost) {
  const auto decoded =
      codec::decode_operation_into(decoded_operation_, detail::entry_payload(entry));
  if (!decoded) return decoded.error();
  state_.time_ms = std::max(state_.time_ms, decoded_operation_.time_ms);
  // Never lower the cluster's version. An entry may carry an older version if its leader had not
  // yet learned of an upgrade.
  state_.cluster_version = decoded_operation_.cluster_version =
      std::max(state_.cluster_version, decoded_operation_.cluster_version);
  if (is_too_old(state_.cluster_version)) return Error{old_rules_problem(state_.cluster_version)};
  return apply_decoded_entry(batch, entry, options, cost);
}

// Each `return` names `outcome`, so that the compiler need not move it.
inline Result<Outcome> KeyValueStateMachine::apply_decoded_entry(Batch& batch,
                                                                 const raft::Entry& entry,
                                                                 const ApplyOptions& options,
                                                                 BatchCost& cost) {
  const std::string_view payload = detail::entry_payload(entry);
  const bool has_stored_access_state = access_state_writer_->version != 0;
  const bool is_recording_key_move =
      has_stored_access_state &&
      access_state_writer_->ownership->role == Ownership::Role::kSending &&
      move_change_recorder_.is_recording(access_state_writer_->ownership->move_number);
  if (is_recording_key_move)
    move_change_recorder_.begin_log_entry(batch, *access_state_writer_->ownership, state_);
  Keyspace keyspace(is_recording_key_move ? move_change_recorder_ : batch, state_, entry.index,
                    scratch_buffers_,
                    detail::budget_for_operation(decoded_operation_, payload.size(),
                                                 options.must_finish_quickly, cost.is_first_entry));
  if (is_recording_key_move) keyspace.attach_observer(move_change_recorder_);
  if (has_stored_access_state)
    keyspace.set_collection_id_prefix(access_state_writer_->ownership->collection_id_prefix);
  attach_observers(keyspace);
  const bool is_origin_awaited = options.awaited_entries.includes(decoded_operation_.origin);
  const bool is_reply_awaited = is_origin_awaited || options.awaited_entries.includes(entry.index);
  Result<Outcome> outcome =
      !has_stored_access_state || access_state_writer_.try_admit_entry(
                                      decoded_operation_, entry.index, keyspace.unbudgeted_rows())
          ? apply_with_carried_reads(
                {decoded_operation_, keyspace, options, is_reply_awaited, cost.is_first_entry})
          : Outcome{.kind = Outcome::Kind::kRetry,
                    .reply = std::string(is_reply_awaited ? payload : ""),
                    .detail = entry.index};
  if (key_event_collector_.has_stream_events() && outcome &&
      outcome->kind != Outcome::Kind::kLimitExceeded)
    append_to_event_streams(keyspace);
  if (state_.rules.feed.id != 0 && outcome && outcome->kind != Outcome::Kind::kLimitExceeded)
    append_to_feed(keyspace, entry.term);
  if (keyspace.is_over_budget() && options.must_finish_quickly) {
    outcome = detail::too_slow_for_event_loop_error();
  } else if (keyspace.is_over_budget()) {
    outcome = Outcome{Outcome::Kind::kLimitExceeded, 0, {}};
  } else if (keyspace.failed()) {
    outcome = Error{"the disk failed"};
  }
  if (!outcome) return outcome;
  if (is_origin_awaited) outcome->origin = decoded_operation_.origin;
  if (outcome->kind == Outcome::Kind::kLimitExceeded) {
    if (keyspace.rows().remaining_work_units() == 0) outcome->detail = Outcome::kOutOfSteps;
    undo_side_effects(entry.index);
  } else {
    digest_tracker_.set_entry_changes_hash(keyspace.changes_hash());
    if (keyspace.written_bytes() > peak_entry_written_bytes_)
      peak_entry_written_bytes_ = keyspace.written_bytes();
  }
  add_entry_cost(keyspace, *outcome, options, cost);
  if (options.must_finish_quickly && cost.must_end_batch) {
    outcome = detail::too_slow_for_event_loop_error();
    return outcome;
  }
  earliest_expiry_in_batch_ms_ =
      std::min(earliest_expiry_in_batch_ms_, keyspace.earliest_new_expiry_ms());
  if (keyspace.new_expiry_count() != 0) new_expiry_count_ += keyspace.new_expiry_count();
  return outcome;
}

inline void KeyValueStateMachine::attach_observers(Keyspace& keyspace) {
  keyspace.attach_observer(ready_key_reports_);
  keyspace.attach_observer(changed_key_reports_);
  keyspace.attach_observer(*key_access_times_);
  key_event_collector_.begin_log_entry(keyspace.entry_index(), decoded_operation_.preceding_message,
                                       &state_.rules.event_streams);
  keyspace.attach_observer(key_event_collector_);
  // A move may turn the feed of a new shard on.
  if (state_.rules.feed.id != 0 || decoded_operation_.type == OperationType::kMoveStep)
    keyspace.attach_observer(feed_recorder_ = {});
}

inline void KeyValueStateMachine::undo_side_effects(Index index) {
  // Undo the side effects of the batch. apply_entry_batch() then applies the earlier entries
  // again.
  key_event_collector_.drop_events_from_index(index);
  ready_key_reports_.discard_batch_report();
  changed_key_reports_.discard_batch_report();
  roll_back_lock_and_move_state();
  user_change_queue_.begin_batch();
}

// The events do not count against the entry's limits, because they must not make it fail. An import
// adds none: it brings the stream of its source.
inline void KeyValueStateMachine::append_to_event_streams(Keyspace& keyspace) {
  const std::vector<KeyEvent> events = key_event_collector_.take_stream_events();
  if (keyspace.is_over_budget() || keyspace.failed() || keyspace.is_import_batch()) return;
  keyspace.rows().set_budget({Budget::kUnlimited});
  feed_recorder_.rule = kFeedByHandler;
  for (const AddOn& add_on : installed_add_ons()) {
    if (add_on.append_to_event_streams != nullptr) add_on.append_to_event_streams(keyspace, events);
  }
}

inline void KeyValueStateMachine::append_to_feed(Keyspace& keyspace, Term term) {
  using Upkeep = FeedRecorder::Upkeep;
  if (keyspace.is_over_budget() || keyspace.failed()) return;
  if (Feed& feed = state_.rules.feed; feed.term != term.value) {
    std::uint64_t seed = (state_.time_ms + term.value * kSplitmix64Step) ^
                         std::rotl(decoded_operation_.random_seed, 32);
    feed.begin_epoch(term.value, splitmix64(seed));
  }
  if (keyspace.feed() == nullptr) return;  // this entry has turned the feed on
  Upkeep upkeep = Upkeep::kNone;
  if (decoded_operation_.type == OperationType::kAdvanceClock)
    upkeep = decoded_operation_.disk_state == DiskSpaceState::kHasRoom ? Upkeep::kTick
                                                                       : Upkeep::kTickOnLowDisk;
  keyspace.add_written_bytes(feed_recorder_.size_bytes());  // this limits the size of a batch
  if (!feed_recorder_.end_entry(keyspace.unbudgeted_rows(), state_.rules.feed, state_.time_ms,
                                upkeep))
    keyspace.mark_read_failed();
}

inline void KeyValueStateMachine::add_entry_cost(Keyspace& keyspace, Outcome& outcome,
                                                 const ApplyOptions& options, BatchCost& cost) {
  const BudgetedBatch& budgeted_rows = keyspace.rows();
  const std::uint64_t charged_work_units =
      std::min(budgeted_rows.used_work_units(), budgeted_rows.budget().max_work_units);
  const std::uint64_t work_units =
      charged_work_units + keyspace.script_compile_tracker().uncharged_work_units;
  outcome.was_slow = charged_work_units > detail::kSlowEntryWorkThreshold;
  cost.size_bytes += outcome.reply.size() + outcome.called_commands.size() +
                     outcome.carried_replies.size() + keyspace.written_bytes();
  cost.work_units += work_units;
  const bool is_too_much_work =
      options.must_finish_quickly
          ? cost.work_units > kEventLoopBatchWorkLimit
          : cost.work_units > kMaxBatchWorkUnits || work_units > kBatchEndingWorkThreshold;
  cost.must_end_batch = is_too_much_work || cost.size_bytes > options.max_batch_bytes;
}

inline Result<Outcome> KeyValueStateMachine::apply_with_carried_reads(const EntryContext& context) {
  if (context.operation.carried_reads.empty()) return apply_operation(context);
  Keyspace& keyspace = context.keyspace;
  const auto initial_changes_hash = keyspace.changes_hash();
  std::string carried_replies;
  std::size_t total_reply_bytes = 0;
  for (const std::string_view encoded_read : context.operation.carried_reads) {
    Result<Operation> read = codec::decode_operation(encoded_read);
    if (!read) return read.error();
    read->max_transaction_size_bytes = carried_reads::kMaxReplyBytes;
    read->max_memory_bytes = context.operation.max_memory_bytes;
    const Result<Outcome> outcome =
        apply_operation({*read, keyspace, context.options, context.is_reply_awaited});
    if (!outcome) return outcome.error();
    total_reply_bytes += counted_reply_bytes_;
    if (outcome->kind != Outcome::Kind::kReply ||
        total_reply_bytes > carried_reads::kMaxTotalReplyBytes ||
        keyspace.changes_hash() != initial_changes_hash ||
        key_event_collector_.has_published_message()) {
      if (context.options.must_finish_quickly) return detail::too_slow_for_event_loop_error();
      return Outcome{Outcome::Kind::kLimitExceeded};
    }
    if (context.is_reply_awaited) carried_reads::append_outcome(carried_replies, *outcome);
  }
  const auto [hits, misses] = keyspace.lookup_counts();
  if (context.is_reply_awaited) carried_reads::append_lookup_counts(carried_replies, hits, misses);
  keyspace.select(0);
  Result<Outcome> outcome = apply_operation(context);
  if (outcome) outcome->carried_replies = std::move(carried_replies);
  return outcome;
}

inline Result<Outcome> KeyValueStateMachine::apply_operation(const EntryContext& context) {
  const auto& [operation, keyspace, options, is_reply_awaited, is_first_in_batch] = context;
  if (operation.may_use_quota_reserve) keyspace.allow_quota_reserve();
  switch (operation.type) {
    case OperationType::kSet:
      if (operation.arguments.size() != 2) return Error{"SET needs a key and a value"};
      return apply_set(operation, keyspace);
    case OperationType::kDelete:
      return apply_delete(operation, keyspace);
    case OperationType::kCommand:
      if (operation.database >= kMaxDatabases) return Error{"its database does not exist"};
      keyspace.select(operation.database);
      return run_single_command(context);
    case OperationType::kTransaction:
      return run_transaction(context);
    case OperationType::kScripts: {
      ScriptCallRecorder recorder(operation.is_monitored, operation.tracks_read_keys);
      if (is_reply_awaited) keyspace.attach_observer(recorder);
      Result<Outcome> outcome = run_transaction(context);
      keyspace.detach_script_call_recorder();
      if (outcome) outcome->called_commands = recorder.encode_report();
      return outcome;
    }
    case OperationType::kOutbox:
    case OperationType::kOutboxScripts:
      return run_outbox_commands(context);
    case OperationType::kCommitStep:
    case OperationType::kCommitScripts:
      return apply_commit_step(context);
    case OperationType::kMoveStep:
      if (options.must_finish_quickly) return detail::too_slow_for_event_loop_error();
      return MoveStepApplier(keyspace, state_, access_state_writer_).apply(operation);
    case OperationType::kAdvanceClock:
    case OperationType::kDropSlowWrites:
      return Outcome{};
    case OperationType::kRemoveExpired:
      return remove_expired_keys(operation, keyspace);
    case OperationType::kTrackRemovals:
      if (state_.removal_tracking_start_index == Index{})
        state_.removal_tracking_start_index = keyspace.entry_index();
      return Outcome{};
    case OperationType::kChangeAclUsers:
      return apply_acl_user_change(operation, keyspace);
    default:
      return Error{"operation type " + std::to_string(static_cast<int>(operation.type)) +
                   " does not belong to a data group"};
  }
}

inline Outcome KeyValueStateMachine::apply_set(const Operation& operation, Keyspace& keyspace) {
  if (keyspace.is_locked_by_import())
    return {Outcome::Kind::kReply, 0, std::string(kImportInProgressReply)};
  if (keyspace.is_quota_reached() &&
      is_refused_by_quota(
          keyspace, "set",
          std::array<std::string_view, 3>{"set", operation.arguments[0], operation.arguments[1]}))
    return {Outcome::Kind::kReply, 0, "-" + std::string(kQuotaError) + "\r\n"};
  static constexpr std::array<std::string_view, 1> kSetCommandName = {"set"};
  keyspace.set_event_names_for_command(kSetCommandName);
  keyspace.put(operation.arguments[0], operation.arguments[1], std::nullopt);
  return Outcome{};
}

inline Outcome KeyValueStateMachine::apply_delete(const Operation& operation, Keyspace& keyspace) {
  if (keyspace.is_locked_by_import())
    return {Outcome::Kind::kReply, 0, std::string(kImportInProgressReply)};
  Outcome outcome{Outcome::Kind::kInteger, 0, {}};
  for (const std::string_view key : operation.arguments) {
    if (keyspace.is_over_budget()) break;
    outcome.integer += keyspace.erase(key) ? 1 : 0;
  }
  return outcome;
}

inline Result<void> KeyValueStateMachine::execute_command(const EntryContext& context,
                                                          std::span<const std::string_view> args,
                                                          std::string& reply,
                                                          const Budget* budget) {
  const std::uint64_t max_value_size_bytes = context.operation.max_value_size_bytes;
  const bool is_known_command =
      !args.empty() &&
      kv::apply_command(
          {context.keyspace, args, max_value_size_bytes, reply, budget,
           context.is_reply_awaited || budget != nullptr, context.operation.max_key_size_bytes,
           resp::Protocol::kResp3, context.operation.permissions,
           context.operation.is_blocking_retry, context.operation.max_memory_bytes,
           key_scope_of_command(context.operation.scope, context.keyspace.selected_database(),
                                args),
           context.operation.disk_state,
           std::min(kMaxDatabases, kStandardDatabaseCount + context.operation.extra_database_count),
           context.operation.subscribers, context.operation.add_ons});
  if (is_known_command) return {};
  return Error{"this program does not know the command '" +
               std::string(args.empty() ? std::string_view() : args[0]) +
               "': use the newer version that wrote it, with all its add-ons"};
}

inline Result<Outcome> KeyValueStateMachine::run_single_command(const EntryContext& context) {
  Outcome outcome{Outcome::Kind::kReply, 0, {}};
  discarded_reply_buffer_.clear();
  std::string& reply = context.is_reply_awaited ? outcome.reply : discarded_reply_buffer_;
  const Result<void> executed = execute_command(context, context.operation.arguments, reply);
  if (!executed) return executed.error();
  return outcome;
}

inline Result<Outcome> KeyValueStateMachine::run_transaction(const EntryContext& context) {
  const auto transaction = decode_transaction(context.operation.arguments);
  if (!transaction) return Error{"a transaction is damaged"};
  for (const auto& [key, token] : transaction->watched_keys) {
    if (!context.keyspace.is_watched_key_unchanged(key, token))
      return Outcome{Outcome::Kind::kAborted, 0, {}};
  }
  return run_transaction_commands(context, *transaction);
}

// Runs the commands of a transaction. The replies count towards the transaction's size limit. All
// replicas must compute the same size, so a replica builds the replies even if no client waits.
// Short error replies are not counted, because their texts may differ between releases.
inline Result<Outcome> KeyValueStateMachine::run_transaction_commands(
    const EntryContext& context, const DecodedTransaction& transaction) {
  std::uint64_t max_reply_bytes = context.operation.max_transaction_size_bytes;
  if (context.options.must_finish_quickly)
    max_reply_bytes = std::min(max_reply_bytes, context.options.max_batch_bytes);
  const std::uint64_t max_transaction_memory_bytes =
      context.keyspace.memory_limit_bytes(max_reply_bytes, context.operation.max_memory_bytes);
  if (const std::uint64_t seed = context.operation.random_seed)
    context.keyspace.use_random_seed(seed);
  Outcome outcome{Outcome::Kind::kReply, 0, {}};
  std::uint64_t reply_bytes = 0;
  std::uint64_t reply_value_count = 0;
  for (const auto& [database, args] : transaction.commands) {
    context.keyspace.select(database);
    discarded_reply_buffer_.clear();
    std::string& reply = context.is_reply_awaited ? outcome.reply : discarded_reply_buffer_;
    const std::size_t reply_size_before_command = reply.size();
    const std::uint64_t reply_bytes_left = max_reply_bytes - reply_bytes;
    const Budget budget{reply_bytes_left, reply_bytes_left * Keyspace::kWriteToCopyCostRatio};
    const Result<void> executed = execute_command(context, args, reply, &budget);
    if (!executed) return executed.error();
    const std::string_view command_reply =
        std::string_view(reply).substr(reply_size_before_command);
    if (!command_reply.starts_with('-') || command_reply.size() > kMaxShortErrorBytes)
      reply_bytes += command_reply.size();
    const std::uint64_t value_count = count_resp_values(command_reply);
    (void)context.keyspace.rows().try_charge_work(kWorkUnitsPerReplyValue * value_count);
    reply_value_count += value_count;
    if (reply_bytes > max_reply_bytes || reply_value_count > max_reply_value_count(max_reply_bytes))
      context.keyspace.mark_limit_exceeded(Outcome::kReplyTooLarge);
    const bool is_over_limit =
        context.keyspace.has_exceeded_limit() || context.keyspace.is_over_budget();
    if (!is_over_limit &&
        reply_bytes + context.keyspace.written_bytes() <= max_transaction_memory_bytes)
      continue;
    if (context.options.must_finish_quickly) return detail::too_slow_for_event_loop_error();
    return Outcome{.kind = Outcome::Kind::kLimitExceeded,
                   .detail = context.keyspace.exceeded_limit()};
  }
  counted_reply_bytes_ = reply_bytes;
  if (!context.keyspace.has_published()) return outcome;
  outcome.detail = context.keyspace.entry_index();
  if (!context.operation.must_not_publish) return outcome;
  if (context.options.must_finish_quickly) return detail::too_slow_for_event_loop_error();
  return Outcome{Outcome::Kind::kLimitExceeded};  // allow_retry() makes it a refusal
}

inline Result<Outcome> KeyValueStateMachine::apply_commit_step(const EntryContext& context) {
  const auto run_shard_transaction = [&](const Operation& operation,
                                         const DecodedTransaction& shard_transaction,
                                         Keyspace& keyspace) {
    return run_transaction_commands(
        {operation, keyspace, context.options, context.is_reply_awaited}, shard_transaction);
  };
  const auto compute_budget = [&](const Operation& operation, std::size_t size_bytes) {
    return detail::budget_for_operation(operation, size_bytes, context.options.must_finish_quickly,
                                        context.is_first_in_batch);
  };
  return CommitStepApplier{context.keyspace, state_, access_state_writer_, run_shard_transaction,
                           compute_budget}
      .apply(context.operation);
}

inline Result<Outcome> KeyValueStateMachine::run_outbox_commands(const EntryContext& context) {
  const std::optional<outbox::CommandBatch> outbox_batch =
      outbox::decode_command_batch(context.operation.arguments);
  if (!outbox_batch) return Error{"the commands of an outbox are damaged"};
  context.keyspace.ignore_quotas();  // their SQL transactions have committed
  std::map<std::string, outbox::DeliveryProgress> progress_by_key;
  const auto load_delivery_progress = [&](const std::string& key) -> outbox::DeliveryProgress& {
    const auto [progress_entry, is_new] = progress_by_key.try_emplace(key);
    std::string row;
    const Lookup lookup = is_new ? context.keyspace.rows().get(key, row) : Lookup::kAbsent;
    if (lookup == Lookup::kFound) progress_entry->second = outbox::DeliveryProgress(row);
    if (lookup != Lookup::kFound && lookup != Lookup::kAbsent) context.keyspace.mark_read_failed();
    return progress_entry->second;
  };
  std::uint64_t max_script_reply_bytes = context.operation.max_transaction_size_bytes;
  if (context.options.must_finish_quickly)
    max_script_reply_bytes = std::min(max_script_reply_bytes, context.options.max_batch_bytes);
  const Budget script_budget{
      max_script_reply_bytes,
      max_script_reply_bytes * Keyspace::kWriteToCopyCostRatio};  // limits for scripts
  std::string rows_for_feed;
  const auto note_row = [&](std::uint64_t id, bool has_failed) {
    if (context.keyspace.feed() != nullptr)
      rows_for_feed += (has_failed ? " -" : " ") + std::to_string(id);
  };
  for (const auto& [id, database, args] : outbox_batch->rows) {
    outbox::DeliveryProgress& progress = load_delivery_progress(outbox::delivery_progress_row_key(
        outbox::slot_or_database_of_command(database, args), outbox_batch->source_table));
    if (context.keyspace.is_over_budget() ||
        !progress.try_mark_executed(outbox_batch->batch_number, id))
      continue;
    if (outbox::is_publish_command(args)) {
      context.keyspace.publish(equals_ignoring_case(args[0], "spublish"), args[1], args[2]);
      note_row(id, false);
      continue;
    }
    context.keyspace.select(database);
    discarded_reply_buffer_.clear();
    const Result<void> executed = execute_command(
        {context.operation, context.keyspace, context.options, true}, args, discarded_reply_buffer_,
        has_scripts(context.operation.type) ? &script_budget : nullptr);
    if (!executed) return executed.error();
    if (context.keyspace.has_exceeded_limit()) {
      if (context.options.must_finish_quickly) return detail::too_slow_for_event_loop_error();
      return Outcome{Outcome::Kind::kLimitExceeded, 0, {}};
    }
    if (has_scripts(context.operation.type))
      (void)context.keyspace.rows().try_charge_work(kWorkUnitsPerReplyValue *
                                                    count_resp_values(discarded_reply_buffer_));
    progress.record_if_error(discarded_reply_buffer_);
    note_row(id, discarded_reply_buffer_.starts_with('-'));
  }
  if (!rows_for_feed.empty())
    feed_recorder_.add_note("outbox " + std::to_string(outbox_batch->batch_number) + rows_for_feed);
  Outcome outcome{Outcome::Kind::kReply};
  for (const auto& [key, progress] : progress_by_key) {
    context.keyspace.rows().put(key, progress.serialize());
    outcome.reply += progress.errors_of_batch(outbox_batch->batch_number);
  }
  return outcome;
}

// Removes the listed keys that have expired by the state machine's clock. Skips a key if its
// database was flushed in the meantime. Stops at kMaxBatchWorkUnits and leaves the remaining keys
// to a later entry.
inline Result<Outcome> KeyValueStateMachine::remove_expired_keys(const Operation& operation,
                                                                 Keyspace& keyspace) {
  Outcome outcome{Outcome::Kind::kInteger, 0, {}};
  ArgumentReader in(operation.arguments);
  while (!in.at_end() && keyspace.rows().used_work_units() <= kMaxBatchWorkUnits) {
    const auto storage_number = in.take_number<std::uint32_t>();
    const auto key_argument = in.take_arguments(1);
    if (in.failed()) return Error{"an expired key has no database"};
    if (!keyspace.select_by_storage_number(storage_number) || keyspace.is_locked_by_import())
      continue;
    constexpr std::uint64_t kAnyRoutingEpoch = ~std::uint64_t{0};
    if (access_state_writer_->version != 0 &&
        access_state_writer_->check_access(
            {{lock_id_of(keyspace.selected_database(), key_argument[0])}, false, true},
            kAnyRoutingEpoch) != ShardAccessState::AccessDecision::kAllowed) {
      keyspace.postpone_expired_key_removal(key_argument[0]);
      continue;
    }
    outcome.integer += keyspace.remove_if_expired(key_argument[0]) ? 1 : 0;
    while (keyspace.rows().used_work_units() <= kMaxBatchWorkUnits &&
           keyspace.remove_expired_fields(key_argument[0])) {
    }
  }
  return outcome;
}

inline Result<Outcome> KeyValueStateMachine::apply_acl_user_change(const Operation& operation,
                                                                   Keyspace& keyspace) {
  if (!is_valid_user_change(operation.arguments)) return Error{"a change of users is damaged"};
  Outcome outcome{Outcome::Kind::kReply, 0, {}};
  resp::Writer reply(outcome.reply, resp::Protocol::kResp3);
  if (apply_user_change(keyspace.rows(), operation.arguments, user_change_queue_, reply))
    return outcome;
  return Error{"the users can't be read"};
}

}  // namespace seshat

#endif  // SESHAT_KV_STATE_MACHINE_HPP
